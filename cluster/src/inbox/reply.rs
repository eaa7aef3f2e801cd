//! Waits for the reply to a request in an inbox.

use std::future::Future;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::inbox::shard::ShardInbox;
use crate::types::error::Error;

/// Checks that the shard has the same generation as when `founder` was read. Answers since then came from that generation.
///
/// # Errors
/// [`Error::Unknown`] if the generation changed, because the lost generation's writes may or may not have survived.
pub(crate) fn check_generation(shard: &ShardInbox, founder: u64) -> Result<(), Error> {
    if shard.founder() == founder { Ok(()) } else { Err(Error::Unknown) }
}

/// Waits for an answer. A reply port dropped unanswered, or none in time, leaves the outcome unknown.
pub(crate) async fn answered<T>(
    deadline: Instant,
    answer: impl Future<Output = Result<Result<T, Error>, oneshot::error::RecvError>>,
) -> Result<T, Error> {
    match timeout_at(deadline, answer).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) | Err(_) => Err(Error::Unknown),
    }
}
