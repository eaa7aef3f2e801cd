//! Wakes an actor once for everything that waits in its inbox. The signal outlives restarts of the actor.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

/// A callback that wakes an actor.
pub(crate) type Waker = Arc<dyn Fn() + Send + Sync>;

/// Wakes the actor that serves one inbox.
#[derive(Default)]
pub(crate) struct WakeSignal {
    // Locked to look at it only, never while it is called.
    waker: Mutex<Option<Waker>>,
    /// The waker to use while there is no actor.
    forwarder: OnceLock<Waker>,
    up: AtomicBool,
    /// True if the actor has been woken and has not gone idle yet.
    woken: AtomicBool,
}

impl WakeSignal {
    /// Returns true if an actor serves the inbox.
    pub(crate) fn is_up(&self) -> bool {
        self.up.load(Ordering::SeqCst)
    }

    /// Attaches an actor to the inbox, and wakes the actor.
    pub(crate) fn open(&self, waker: Waker) {
        *self.lock() = Some(Arc::clone(&waker));
        self.woken.store(true, Ordering::SeqCst);
        self.up.store(true, Ordering::SeqCst);
        waker();
    }

    /// Detaches the actor, which has stopped.
    pub(crate) fn close(&self) {
        self.up.store(false, Ordering::SeqCst);
        *self.lock() = None;
        self.wake_forwarder();
    }

    /// Sets the waker to use while no actor serves the inbox. Only the first call has an effect.
    pub(crate) fn when_closed(&self, forwarder: Waker) {
        // One forwarder serves a node for as long as it runs.
        let _ = self.forwarder.set(forwarder);
    }

    fn wake_forwarder(&self) {
        if let Some(forwarder) = self.forwarder.get() {
            forwarder();
        }
    }

    /// Signals that a request is waiting. Call it after the request is visible in the queue.
    pub(crate) fn ring(&self) {
        let waker = self.lock().clone();
        match waker {
            Some(waker) if !self.woken.swap(true, Ordering::SeqCst) => waker(),
            Some(_) => {}
            None => self.wake_forwarder(),
        }
    }

    /// Re-enables the wake-up of the actor for the next call. Returns true if `waits` reports waiting calls.
    pub(crate) fn rearm(&self, waits: impl FnOnce() -> bool) -> bool {
        // In this order: what comes after the look rings.
        self.woken.store(false, Ordering::SeqCst);
        let waits = waits();
        if waits {
            self.woken.store(true, Ordering::SeqCst);
        }
        waits
    }

    fn lock(&self) -> MutexGuard<'_, Option<Waker>> {
        self.waker.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[test]
    fn it_rings_once_until_the_actor_rests_and_for_an_actor_only() {
        let wake_signal = WakeSignal::default();
        let rung = Arc::new(AtomicUsize::new(0));
        wake_signal.ring();
        assert!(!wake_signal.is_up());
        let counted = Arc::clone(&rung);
        wake_signal.open(Arc::new(move || {
            counted.fetch_add(1, Ordering::SeqCst);
        }));
        assert!(wake_signal.is_up());
        wake_signal.ring();
        wake_signal.ring();
        assert_eq!(rung.load(Ordering::SeqCst), 1, "it was woken when it came");
        assert!(wake_signal.rearm(|| true), "it has to come again");
        wake_signal.ring();
        assert_eq!(rung.load(Ordering::SeqCst), 1, "and knows");
        assert!(!wake_signal.rearm(|| false));
        wake_signal.ring();
        assert_eq!(rung.load(Ordering::SeqCst), 2);
        wake_signal.close();
        wake_signal.rearm(|| false);
        wake_signal.ring();
        assert_eq!(rung.load(Ordering::SeqCst), 2);
    }
}
