//! Spawns background tasks, and joins futures.
//!
//! Tokio compiles about a hundred functions for each type of future that it spawns. Boxed futures share one type, and so one copy of
//! these functions (docs/adr/0040). The price is one allocation a task.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::{JoinHandle, JoinSet};

/// Runs `future` as a task of the current runtime.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

/// Runs `future` as a task of `tasks`. Dropping `tasks` aborts it.
pub fn spawn_in<T: Send + 'static>(tasks: &mut JoinSet<T>, future: impl Future<Output = T> + Send + 'static) {
    tasks.spawn(future.boxed());
}

/// Runs `futures` concurrently, and returns their outputs in order.
///
/// All callers share one copy of [`futures_util::future::join_all`]. Each future is boxed, so use it off the path of a decision.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed = Vec::new();
    for future in futures {
        boxed.push(future.boxed());
    }
    join_boxed(boxed).boxed()
}

async fn join_boxed<T: Send>(futures: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let mut slots: Vec<Option<T>> = Vec::new();
    slots.resize_with(futures.len(), || None);
    let mut filling = Vec::new();
    for (future, slot) in futures.into_iter().zip(&mut slots) {
        filling.push(async move { *slot = Some(future.await) }.boxed());
    }
    futures_util::future::join_all(filling).await;
    let mut outputs = Vec::with_capacity(slots.len());
    for slot in slots {
        outputs.push(slot.expect("every future has ended"));
    }
    outputs
}
