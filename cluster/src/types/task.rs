//! Spawns background tasks.
//!
//! Tokio compiles about a hundred functions for each type of future that it spawns. Boxed futures share one type, and so one copy of
//! these functions (docs/adr/0040). The price is one allocation a task.

use futures_util::FutureExt;
use tokio::task::{JoinHandle, JoinSet};

/// Runs `future` as a task of the current runtime.
pub(crate) fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

/// Runs `future` as a task of `tasks`. Dropping `tasks` aborts it.
pub(crate) fn spawn_in<T: Send + 'static>(tasks: &mut JoinSet<T>, future: impl Future<Output = T> + Send + 'static) {
    tasks.spawn(future.boxed());
}
