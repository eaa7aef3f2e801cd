//! Conformance tests that every adapter of [`Offload`] must pass.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use crate::ports::offload::{Offload, Pool, Running, Step, call};

/// Runs the conformance tests that every adapter must pass. `make` returns a new adapter. Call it inside a tokio runtime.
///
/// # Panics
/// On the first breach of the contract.
pub async fn offload_conformance(make: impl Fn() -> Arc<dyn Offload>) {
    let offload = make();
    assert_eq!(call(&*offload, Pool::Bulk, || 6 * 7).await, Ok(42), "a job's result comes back");

    let seen = Arc::new(Mutex::new(Vec::new()));
    let note = |what: u32, flow: ControlFlow<()>| -> Step {
        let seen = Arc::clone(&seen);
        Box::new(move || {
            seen.lock().expect("no holder panics").push(what);
            flow
        })
    };
    let go = ControlFlow::Continue(());
    let stop = ControlFlow::Break(());
    offload.run(Pool::Log, vec![note(1, go), note(2, stop), note(3, go)]).await;
    assert_eq!(*seen.lock().expect("no holder panics"), [1, 2], "steps run in order up to the one that breaks");

    seen.lock().expect("no holder panics").clear();
    let jobs: Vec<Running> = (0..100).map(|n| offload.run(Pool::Log, vec![note(n, go)])).collect();
    for job in jobs {
        job.await;
    }
    assert_eq!(*seen.lock().expect("no holder panics"), (0..100).collect::<Vec<_>>(), "the log lane keeps its order");
}
