//! Gives a tenant's costly work a duty cycle while other tenants are busy (docs/limits.md).
//!
//! Low priority alone does not protect them: such work also takes the log, the shards' turns and the processors' caches.
//! So a pause follows each piece of work. It grows with the work's duration and with the calls that others made meanwhile.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Mutex as Queue, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

use crate::limits::{BULK_PAUSE_MAX, CALL_PAUSE_MAX, PAUSE_PER_FOREIGN_CALL};

/// A kind of costly work. Each has its own pauses, so a tenant's import does not delay its decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// An import, a replay or a what-if.
    Bulk,
    /// One decision of a batch.
    Batch,
    /// A long decision, a dry run or an explanation.
    Background,
    /// A call with a large body, or one that is about no customer.
    Large,
    /// A call whose large answer is kept for retries.
    Kept,
}

impl Work {
    const COUNT: usize = Work::Kept as usize + 1;

    /// Returns the pause as a multiple of the work's duration, and the longest pause. `proffer-chaos --tenants` shows the effect.
    fn pause(self) -> (u32, Duration) {
        match self {
            Work::Bulk => (15, BULK_PAUSE_MAX),
            // It mostly waits for its commit.
            Work::Batch => (1, CALL_PAUSE_MAX),
            Work::Background | Work::Kept => (9, CALL_PAUSE_MAX),
            Work::Large => (19, CALL_PAUSE_MAX),
        }
    }
}

/// The throttle of one tenant on one node.
#[derive(Debug)]
pub struct Throttle {
    /// Calls about customers, of all tenants.
    all_calls: Arc<AtomicU64>,
    own_calls: AtomicU64,
    debts: [Mutex<Debt>; Work::COUNT],
    queues: [Arc<Queue<()>>; Work::COUNT],
}

#[derive(Debug, Default)]
struct Debt {
    paused_until: Option<Instant>,
    /// Calls of others up to this count have been paid for.
    paid_calls: u64,
}

/// A piece of work under way. Dropping it starts the pause.
#[derive(Debug)]
pub struct Permit {
    throttle: Arc<Throttle>,
    work: Work,
    begun: Instant,
    foreign_calls: u64,
    _queued: Option<OwnedMutexGuard<()>>,
}

impl Throttle {
    pub(crate) fn new(all_calls: Arc<AtomicU64>) -> Arc<Self> {
        Arc::new(Throttle { all_calls, own_calls: 0.into(), debts: Default::default(), queues: Default::default() })
    }

    /// Counts a call of this tenant about a customer.
    pub fn count_call(&self) {
        self.own_calls.fetch_add(1, Relaxed);
        self.all_calls.fetch_add(1, Relaxed);
    }

    /// Waits out a pause, if there is one. Work that had to wait then runs one piece at a time.
    pub async fn acquire(self: Arc<Self>, work: Work) -> Permit {
        let mut queued = None;
        if self.paused_until(work).is_some() {
            queued = Some(Arc::clone(&self.queues[work as usize]).lock_owned().await);
            if let Some(end) = self.paused_until(work) {
                sleep_until(end).await;
            }
        }
        Permit { begun: Instant::now(), foreign_calls: self.foreign_calls(), throttle: self, work, _queued: queued }
    }

    fn paused_until(&self, work: Work) -> Option<Instant> {
        self.debt(work).paused_until.filter(|end| *end > Instant::now())
    }

    /// A race with an own call makes it too small for a moment. `paid_calls` keeps that from being charged again and again.
    fn foreign_calls(&self) -> u64 {
        self.all_calls.load(Relaxed).saturating_sub(self.own_calls.load(Relaxed))
    }

    fn debt(&self, work: Work) -> MutexGuard<'_, Debt> {
        self.debts[work as usize].lock().expect("no holder panics")
    }
}

impl Permit {
    /// Ends work that turned out to be cheap. No pause follows.
    pub fn waive(mut self) {
        self.foreign_calls = u64::MAX;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let (mut debt, calls) = (self.throttle.debt(self.work), self.throttle.foreign_calls());
        let unpaid = calls.saturating_sub(self.foreign_calls.max(debt.paid_calls));
        if unpaid == 0 {
            return;
        }
        let (now, (factor, longest)) = (Instant::now(), self.work.pause());
        let pause = ((now - self.begun) * factor).min(PAUSE_PER_FOREIGN_CALL * unpaid.try_into().unwrap_or(u32::MAX));
        let end = debt.paused_until.map_or(now, |end| end.max(now)) + pause;
        *debt = Debt { paused_until: Some(end.min(now + longest)), paid_calls: calls };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_grows_with_the_calls_of_others_up_to_the_duty_cycle() {
        let all = Arc::default();
        let [own, other] = [(); 2].map(|()| Throttle::new(Arc::clone(&all)));
        for (caller, calls, work_ms, pause_ms) in
            [(&own, 99, 10, 0), (&other, 1, 10, 20), (&other, 99, 10, 90), (&other, 99, 900, 500)]
        {
            let permit = Arc::clone(&own).acquire(Work::Background).await;
            (0..calls).for_each(|_| caller.count_call());
            tokio::time::advance(Duration::from_millis(work_ms)).await;
            drop(permit);
            let ended = Instant::now();
            Arc::clone(&own).acquire(Work::Bulk).await;
            Arc::clone(&other).acquire(Work::Background).await;
            assert_eq!(ended.elapsed(), Duration::ZERO, "other work and other tenants do not wait");
            Arc::clone(&own).acquire(Work::Background).await;
            assert_eq!(ended.elapsed(), Duration::from_millis(pause_ms));
        }
    }
}
