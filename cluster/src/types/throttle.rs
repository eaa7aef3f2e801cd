//! Gives a tenant's costly work a duty cycle while other tenants are busy (docs/reference/limits.md).
//!
//! Low priority alone does not protect them: such work also takes the log, the shards' batches and the processors' caches.
//! So a pause follows each piece of work. It grows with the work's duration and with the calls that others made meanwhile.
//!
//! Calls about customers differ too much for a threshold: an attacker would stay just below it. So they pay by their processor time.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Mutex as Queue, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until, timeout};

use crate::types::error::Error;
use crate::types::limits::{
    BULK_PAUSE_MAX, BUSY_CALLS_PER_PROCESSOR, CALL_PAUSE_CREDIT, CALL_PAUSE_FACTOR, CALL_PAUSE_MAX, CALL_TIME_FREE,
    COMPUTATION_PAUSE_FACTOR, EDIT_PAUSE_MAX, LOAD_SAMPLE_TIME, PAUSE_PER_FOREIGN_CALL,
};

/// A kind of costly work. Each has its own pauses, so a tenant's import does not delay its decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// An import, a replay or a what-if.
    Bulk,
    /// One part of a bulk write to a shard.
    Part,
    /// A catalog change, or one part of a bulk change.
    Edit,
    /// One decision of a batch.
    Batch,
    /// A long decision, a dry run or an explanation.
    Background,
    /// A call with a large body, or a call that concerns no customer.
    Large,
}

impl Work {
    const COUNT: usize = Work::Large as usize + 1;

    /// Returns the pause as a multiple of the work's duration, and the longest pause. `proffer-chaos --tenants` shows the effect.
    fn pause(self) -> (u32, Duration) {
        match self {
            Work::Bulk => (15, BULK_PAUSE_MAX),
            Work::Edit => (15, EDIT_PAUSE_MAX),
            // These mostly wait for their commit.
            Work::Part => (7, CALL_PAUSE_MAX),
            Work::Batch => (1, CALL_PAUSE_MAX),
            Work::Background => (9, CALL_PAUSE_MAX),
            Work::Large => (19, CALL_PAUSE_MAX),
        }
    }
}

/// The origin of a call about a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A client of this node.
    Client,
    /// Another node, on behalf of its client.
    Peer,
}

/// The throttle of one tenant on one node.
#[derive(Debug)]
pub struct Throttle {
    /// Number of customer calls of all tenants on this node.
    all_calls: Arc<AtomicU64>,
    own_calls: AtomicU64,
    /// True if throttling applies: the tenant's `throttled` quota as of its last call.
    is_on: AtomicBool,
    debts: [Mutex<Debt>; Work::COUNT],
    queues: [Arc<Queue<()>>; Work::COUNT],
    processors: u32,
    call_debt: Mutex<CallDebt>,
    /// The queues of throttled calls, by [`Caller`]. With a single queue, two nodes could wait for each other.
    call_queues: [Arc<Queue<()>>; 2],
}

#[derive(Debug)]
struct CallDebt {
    /// Time at which the pauses that the tenant owes end.
    paid_at: Instant,
    /// The load of other tenants, from 0 to 1. It is 1 from [`BUSY_CALLS_PER_PROCESSOR`] on.
    load: f64,
    /// Time of the last load measurement, and the count of other tenants' calls at that time.
    sampled: (Instant, u64),
}

#[derive(Debug, Default)]
struct Debt {
    paused_until: Option<Instant>,
    /// The count of other tenants' calls up to which pauses have already been charged.
    paid_calls: u64,
}

/// A permit for costly work in progress. Dropping the permit starts the tenant's pause.
#[derive(Debug)]
pub struct Permit {
    throttle: Arc<Throttle>,
    work: Work,
    started: Instant,
    foreign_calls: u64,
    _queued: Option<OwnedMutexGuard<()>>,
}

impl Throttle {
    pub(crate) fn new(all_calls: Arc<AtomicU64>, processors: usize) -> Arc<Self> {
        let (own_calls, debts, queues, call_queues) = Default::default();
        let is_on = true.into();
        let processors = processors.try_into().unwrap_or(u32::MAX);
        let now = Instant::now();
        let call_debt = Mutex::new(CallDebt { paid_at: now, load: 0.0, sampled: (now, all_calls.load(Relaxed)) });
        Arc::new(Throttle { all_calls, own_calls, is_on, debts, queues, processors, call_debt, call_queues })
    }

    /// Turns all pauses on or off.
    pub fn switch(&self, is_on: bool) {
        if self.is_on.load(Relaxed) != is_on {
            self.is_on.store(is_on, Relaxed);
        }
    }

    /// Counts a call of this tenant about a customer.
    pub fn count_call(&self) {
        self.own_calls.fetch_add(1, Relaxed);
        self.all_calls.fetch_add(1, Relaxed);
    }

    /// Waits until a customer call may start. While the tenant's pause exceeds its credit, calls run one at a time.
    ///
    /// Hold the result until the call ends, and pass its processor time to [`Throttle::charge`].
    pub async fn admit_call(&self, caller: Caller) -> Option<OwnedMutexGuard<()>> {
        let mut queued = None;
        if self.calls_paused_until().is_some() {
            queued = Some(Arc::clone(&self.call_queues[caller as usize]).lock_owned().await);
            if let Some(end) = self.calls_paused_until() {
                sleep_until(end).await;
            }
        }
        let mut debt = self.call_debt();
        debt.paid_at = debt.paid_at.checked_sub(self.call_pause(CALL_TIME_FREE, &debt)).unwrap_or(debt.paid_at);
        queued
    }

    /// Adds the pause for `time` of processor time to the pause that the tenant owes.
    pub fn charge(&self, time: Duration) {
        let mut debt = self.call_debt();
        let now = Instant::now();
        let paid_at = debt.paid_at.max(now) + self.call_pause(time, &debt);
        debt.paid_at = paid_at.min(now + CALL_PAUSE_CREDIT + CALL_PAUSE_MAX);
    }

    /// Pauses the tenant's edits for `time` of processor time that checking or compiling them took on this node.
    ///
    /// This pause has no upper limit, and holds also if the caller has left or has called another node.
    pub(crate) fn charge_edit(&self, time: Duration) {
        let pause = (time * COMPUTATION_PAUSE_FACTOR).mul_f64(self.call_debt().load);
        let now = Instant::now();
        let mut debt = self.debt(Work::Edit);
        debt.paused_until = Some(debt.paused_until.map_or(now, |end| end.max(now)) + pause);
    }

    /// Returns the pause that a long computation has to make after `time` of processor time.
    pub fn computation_pause(&self, time: Duration) -> Duration {
        (time * COMPUTATION_PAUSE_FACTOR).mul_f64(self.call_debt().load).min(CALL_PAUSE_MAX)
    }

    fn call_pause(&self, time: Duration, debt: &CallDebt) -> Duration {
        (time * CALL_PAUSE_FACTOR / self.processors).mul_f64(debt.load)
    }

    fn calls_paused_until(&self) -> Option<Instant> {
        self.if_pending(self.call_debt().paid_at.checked_sub(CALL_PAUSE_CREDIT)?)
    }

    /// Waits until the tenant's pause ends. Work that waited runs serially, as bulk parts and edits always do.
    pub async fn acquire(self: Arc<Self>, work: Work) -> Permit {
        let mut queued = None;
        if matches!(work, Work::Part | Work::Edit) || self.paused_until(work).is_some() {
            queued = Some(Arc::clone(&self.queues[work as usize]).lock_owned().await);
            if let Some(end) = self.paused_until(work) {
                sleep_until(end).await;
            }
        }
        Permit { started: Instant::now(), foreign_calls: self.foreign_calls(), throttle: self, work, _queued: queued }
    }

    /// As [`Throttle::acquire`], but leaves half of the time until `deadline` for the work.
    ///
    /// # Errors
    /// [`Error::Overloaded`] if the wait is longer.
    pub(crate) async fn acquire_within(self: Arc<Self>, work: Work, deadline: Instant) -> Result<Permit, Error> {
        let patience = deadline.saturating_duration_since(Instant::now()) / 2;
        timeout(patience, Arc::clone(&self).acquire(work)).await.map_err(|_late| {
            let left = self.paused_until(work).map_or(Duration::ZERO, |end| end - Instant::now());
            Error::Overloaded { retry_after_ms: left.max(CALL_PAUSE_MAX).as_millis().try_into().unwrap_or(u64::MAX) }
        })
    }

    fn paused_until(&self, work: Work) -> Option<Instant> {
        self.if_pending(self.debt(work).paused_until?)
    }

    fn if_pending(&self, end: Instant) -> Option<Instant> {
        (self.is_on.load(Relaxed) && end > Instant::now()).then_some(end)
    }

    /// Locks the record of the pause owed for calls, and refreshes its measurement of other tenants' load.
    fn call_debt(&self) -> MutexGuard<'_, CallDebt> {
        let mut debt = self.call_debt.lock().expect("no holder panics");
        let (then, calls_then) = debt.sampled;
        let now = Instant::now();
        if now - then >= LOAD_SAMPLE_TIME {
            let calls = self.foreign_calls();
            let rate = calls.saturating_sub(calls_then) as f64 / (now - then).as_secs_f64();
            debt.load = (rate / f64::from(self.processors) / BUSY_CALLS_PER_PROCESSOR).min(1.0);
            debt.sampled = (now, calls);
        }
        debt
    }

    /// Returns the number of other tenants' calls. A race can briefly undercount; `paid_calls` prevents repeated
    /// charges.
    fn foreign_calls(&self) -> u64 {
        self.all_calls.load(Relaxed).saturating_sub(self.own_calls.load(Relaxed))
    }

    fn debt(&self, work: Work) -> MutexGuard<'_, Debt> {
        self.debts[work as usize].lock().expect("no holder panics")
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut debt = self.throttle.debt(self.work);
        let calls = self.throttle.foreign_calls();
        let unpaid = calls.saturating_sub(self.foreign_calls.max(debt.paid_calls));
        if unpaid == 0 {
            return;
        }
        let now = Instant::now();
        let (factor, longest) = self.work.pause();
        let pause = ((now - self.started) * factor).min(PAUSE_PER_FOREIGN_CALL * unpaid.try_into().unwrap_or(u32::MAX));
        let owed = debt.paused_until.map_or(now, |end| end.max(now));
        *debt = Debt { paused_until: Some((owed + pause).min(now + longest).max(owed)), paid_calls: calls };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_grows_with_the_calls_of_others_up_to_the_duty_cycle() {
        let all = Arc::default();
        let [own, other] = [(); 2].map(|()| Throttle::new(Arc::clone(&all), 2));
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

    /// Returns the calls that a tenant makes in a second. Each takes `micros` of processor time, and others make `foreign` calls a second.
    async fn rate(micros: u64, foreign: u32, processors: usize) -> f64 {
        let all = Arc::default();
        let [own, other] = [(); 2].map(|()| Throttle::new(Arc::clone(&all), processors));
        let started = Instant::now();
        let mut counted = 0;
        let mut calls = 0;
        while started.elapsed() < Duration::from_secs(12) {
            let _turn = own.admit_call(Caller::Client).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            while f64::from(counted) < f64::from(foreign) * started.elapsed().as_secs_f64() {
                other.count_call();
                counted += 1;
            }
            own.charge(Duration::from_micros(micros));
            calls += u32::from(started.elapsed() > Duration::from_secs(2));
        }
        f64::from(calls) / 10.0
    }

    #[tokio::test(start_paused = true)]
    async fn calls_pause_in_proportion_to_their_processor_time_beyond_the_free_part() {
        const UNTHROTTLED: f64 = 1_000.0;
        for (micros, foreign, processors, expected) in [
            (100, 4_000, 2, UNTHROTTLED),
            (200, 4_000, 2, 167.0),
            (600, 4_000, 2, 33.3),
            (600, 8_000, 2, 33.3),
            (600, 400, 2, 333.0),
            (600, 40, 2, UNTHROTTLED),
            (600, 8_000, 4, 66.7),
        ] {
            let rate = rate(micros, foreign, processors).await;
            assert!((rate / expected - 1.0).abs() < 0.15, "{micros} µs beside {foreign} calls a second: {rate}");
        }
    }
}
