//! Work that must not run on the async threads: disk calls and long computations.

use std::future::Future;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The thread pool that a job runs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Pool {
    /// The log's writes and syncs: one dedicated thread, jobs strictly in the order in which they were submitted. Nothing
    /// else runs there, so that no snapshot and no compile ever delays an acknowledgment.
    Log,
    /// General blocking work (snapshots, log reads, compiles). Jobs run concurrently, in any order.
    Bulk,
    /// Validating and applying catalog changes. Jobs run concurrently, and the meta actor waits for each.
    Catalog,
    /// Long computations that a tenant requests. Jobs run concurrently, at a low priority.
    Background,
}

/// One blocking step of a job. Returning `Break` skips the remaining steps.
pub type Step = Box<dyn FnOnce() -> ControlFlow<()> + Send>;

/// A future that resolves when a submitted job has ended.
pub type Running = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs jobs made of blocking steps.
///
/// Contract:
/// * the steps of a job run one after the other; the future resolves after the last one that runs;
/// * a job may start before its future is polled, and runs to its end although the future is dropped, as long as the
///   process (in simulation: the host's runtime) lives: never drop one to cancel it;
/// * a step that panics ends its job: the future resolves, the later steps are dropped unrun;
/// * steps may block; they never wait for another job.
///
/// Adapters: the real one (`node`) has a thread for [`Pool::Log`] and a pool for [`Pool::Bulk`], and runs the steps back to
/// back, so that a batch costs one hop between threads. A simulated one sleeps a drawn time (`tokio::time`, paused) **before
/// each step**, then runs it inline on the host's own thread: a crash that falls into such a sleep drops the future, and
/// with it the steps that had not run. This is why append and sync are two steps: between them the bytes are written but
/// not synced, and a power cut there loses them.
pub trait Offload: Send + Sync + 'static {
    /// Submits a job.
    fn run(&self, lane: Pool, steps: Vec<Step>) -> Running;

    /// Returns the number of processors.
    fn processors(&self) -> usize {
        1
    }

    /// Blocks the calling step, to leave its processor to others. Only steps on [`Pool::Background`] may call it.
    /// An adapter that runs steps inline returns at once.
    fn pause(&self, _time: Duration) {}
}

/// The error of an offloaded job that panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a background task panicked; report this as a bug")]
pub struct Lost;

/// Runs a closure in a thread pool, and returns its result.
///
/// # Errors
/// [`Lost`] if the closure panicked.
pub async fn call<T: Send + 'static>(
    offload: &dyn Offload,
    lane: Pool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Lost> {
    let slot = Arc::new(Mutex::new(None));
    let filled = Arc::clone(&slot);
    let step: Step = Box::new(move || {
        let result = work();
        *filled.lock().expect("no holder panics") = Some(result);
        ControlFlow::Continue(())
    });
    offload.run(lane, vec![step]).await;
    slot.lock().expect("no holder panics").take().ok_or(Lost)
}

/// Runs fallible `work` on [`Pool::Bulk`], and returns its result.
///
/// # Errors
/// The text of the work's error, or of [`Lost`].
pub(crate) async fn try_call<T: Send + 'static, E: ToString>(
    offload: &dyn Offload,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    let work = move || work().map_err(|error| error.to_string());
    call(offload, Pool::Bulk, work).await.map_err(|lost| lost.to_string())?
}
