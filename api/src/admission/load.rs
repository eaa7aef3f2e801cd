//! Limits the number of concurrent customer calls on a node. When calls wait for a processor, more calls only delay all of them. The node then
//! rejects new calls at once, which is cheap, and answers the admitted calls in time (docs/adr/0038).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use proffer_cluster::types::metrics::Counter;
use proffer_cluster::types::task;
use tokio::time::{Instant, sleep_until};

use crate::limits::{BUSY_RETRY_AFTER_MS, CALLS_AT_ONCE, LATE, LATE_FOR, LOAD_POLL, OVERLOAD_MEMORY};
use crate::problem::Problem;

/// A concurrency limit so high that it is never reached.
const ANY: usize = 1 << 20;

/// Limits the number of calls that the node takes on at a time.
#[derive(Debug, Default)]
pub struct Load {
    open: AtomicUsize,
    /// Number of calls that may be open in addition to [`CALLS_AT_ONCE`].
    more: AtomicUsize,
    is_watched: AtomicBool,
    /// The last time that the concurrency limit was lowered.
    lowered_at: Mutex<Option<Instant>>,
    /// Number of calls refused because of overload.
    pub shed: Counter,
}

/// A permit that an admitted call holds until it is answered.
#[derive(Debug)]
pub struct LoadPermit(Arc<Load>);

impl Drop for LoadPermit {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Load {
    /// Admits a customer call, and returns its concurrency permit.
    ///
    /// # Errors
    /// [`Problem::Busy`] if the node is overloaded.
    pub fn take(self: &Arc<Self>) -> Result<LoadPermit, Problem> {
        let open = self.open.fetch_add(1, Ordering::Relaxed);
        let place = LoadPermit(Arc::clone(self));
        if open < CALLS_AT_ONCE {
            return Ok(place);
        }
        if !self.is_watched.swap(true, Ordering::Relaxed) {
            // Many calls may well be open: most of them wait for a log, or for another node. Until it is known better they may.
            self.more.store(ANY, Ordering::Relaxed);
            task::spawn(watch(Arc::downgrade(self)));
        }
        if open < self.max_open() { Ok(place) } else { Err(self.refuse()) }
    }

    /// Returns true if the node is at its concurrency limit, so that a new call would be refused.
    pub fn is_full(&self) -> bool {
        self.is_watched.load(Ordering::Relaxed) && self.open.load(Ordering::Relaxed) >= self.max_open()
    }

    /// Counts a call that is refused because of overload, and returns its 429 problem.
    pub fn refuse(&self) -> Problem {
        self.shed.add(1);
        let message = "this node is overloaded; retry after a short delay".to_owned();
        Problem::Busy { message, retry_after_ms: BUSY_RETRY_AFTER_MS }
    }

    fn max_open(&self) -> usize {
        CALLS_AT_ONCE + self.more.load(Ordering::Relaxed)
    }

    /// Adapts the limit to a scheduling delay of `late` that has lasted `late_for`. Returns false to stop monitoring.
    fn adapt(&self, late: Duration, late_for: Duration) -> bool {
        let open = self.open.load(Ordering::Relaxed);
        let more = self.more.load(Ordering::Relaxed);
        let mut lowered_at = self.lowered_at.lock().unwrap_or_else(PoisonError::into_inner);
        let was_overloaded = lowered_at.is_some_and(|at| at.elapsed() < OVERLOAD_MEMORY);

        let more = match late > LATE {
            // A burst or a stall of the machine ends by itself.
            true if late_for < LATE_FOR && !was_overloaded => more,
            true => {
                *lowered_at = Some(Instant::now());
                more.min(open.saturating_sub(CALLS_AT_ONCE)) * 3 / 4
            }
            false => (more + more / 16 + 1).min(ANY),
        };

        self.more.store(more, Ordering::Relaxed);
        open >= CALLS_AT_ONCE / 2 || late > LATE
    }
}

/// Measures the scheduling delay of tasks while many calls are open, and adapts the concurrency limit to it.
async fn watch(load: Weak<Load>) {
    let mut late_since = None;
    loop {
        let due = Instant::now() + LOAD_POLL;
        sleep_until(due).await;
        let Some(load) = load.upgrade() else { return };
        let now = Instant::now();
        let late = due.elapsed();
        late_since = (late > LATE).then(|| late_since.unwrap_or(now));
        if !load.adapt(late, late_since.map_or(Duration::ZERO, |since| now - since)) {
            load.is_watched.store(false, Ordering::Relaxed);
            return;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// More calls than a slow node takes on, for as long as they are kept.
    pub(crate) fn overwhelm(load: &Arc<Load>) -> Vec<LoadPermit> {
        let places = (0..10 * CALLS_AT_ONCE).map(|_| load.take().unwrap()).collect();
        for _ in 0..20 {
            assert!(load.adapt(2 * LATE, LATE_FOR));
        }
        places
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_wait_for_others_are_taken_on_in_any_number() {
        let load = Arc::new(Load::default());
        let mut places = Vec::new();
        for _ in 0..20 * CALLS_AT_ONCE {
            places.push(load.take().unwrap());
            tokio::time::sleep(Duration::from_micros(10)).await;
        }
        drop(places);
        tokio::time::sleep(2 * LOAD_POLL).await;
        assert!(!load.is_watched.load(Ordering::Relaxed), "nothing runs while nothing is to be done");
    }

    #[tokio::test(start_paused = true)]
    async fn one_stall_sheds_nothing_and_a_lasting_delay_does() {
        let load = Arc::new(Load::default());
        let _places: Vec<_> = (0..4 * CALLS_AT_ONCE).map(|_| load.take().unwrap()).collect();
        let stall = async |length| {
            tokio::task::yield_now().await;
            tokio::time::advance(length).await;
            tokio::task::yield_now().await;
        };
        for _ in 0..5 {
            stall(3 * LATE_FOR).await;
            assert!(!load.is_full());
            tokio::time::sleep(3 * LOAD_POLL).await;
        }
        for _ in 0..5 {
            stall(LATE_FOR / 2).await;
        }
        assert!(load.is_full());
    }

    #[tokio::test(start_paused = true)]
    async fn soon_after_an_overload_the_first_delay_lowers_the_limit() {
        let load = Arc::new(Load::default());
        let _places = overwhelm(&load);
        for (pause, is_lowered) in [(OVERLOAD_MEMORY / 2, true), (OVERLOAD_MEMORY, false)] {
            tokio::time::sleep(pause).await;
            let before = load.max_open();
            load.adapt(2 * LATE, Duration::ZERO);
            assert_eq!(load.max_open() < before, is_lowered);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn where_calls_wait_for_a_processor_fewer_are_taken_on_and_more_again_afterward() {
        let load = Arc::new(Load::default());
        let mut places = overwhelm(&load);
        places.truncate(CALLS_AT_ONCE + 1);
        assert!(matches!(load.take(), Err(Problem::Busy { .. })));
        assert_eq!((load.shed.get(), load.is_full()), (1, true));
        places.truncate(CALLS_AT_ONCE / 2);
        assert!(!load.is_full());
        for _ in 0..200 {
            load.adapt(Duration::ZERO, Duration::ZERO);
        }
        places.extend((0..5 * CALLS_AT_ONCE).map(|_| load.take().unwrap()));
    }
}
