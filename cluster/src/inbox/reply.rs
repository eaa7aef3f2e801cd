//! Waits for the reply to a request in an inbox.

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::types::error::Error;

/// Waits for an answer. Returns [`Error::Unknown`] if the deadline passes or the sender is dropped.
pub(crate) async fn answered<T>(deadline: Instant, answer: oneshot::Receiver<Result<T, Error>>) -> Result<T, Error> {
    match timeout_at(deadline, answer).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) | Err(_) => Err(Error::Unknown),
    }
}
