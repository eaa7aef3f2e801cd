//! Cluster time: the meta leader's clock reading from the newest lease grant, advanced by this node's `boottime`.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_engine::time::Timestamp;

use super::{Clocks, Grant, millis};
use crate::ports::clock::Clock;
use crate::types::limits::CLOCK_OFF_MS;

/// The clock offset before the first lease grant.
const NONE: i64 = i64::MIN;

/// A clock that shows cluster time, taken from the newest lease grant. The meta leader grants itself leases too, once
/// it knows most nodes' clocks. Before the first grant the clock shows the earliest possible time, so log time stands
/// still.
pub(crate) struct ClusterClock {
    own: Arc<dyn Clock>,
    /// Cluster time at boottime 0, in milliseconds.
    ahead: AtomicI64,
    /// Time when the grant that set the clock was requested. An older grant that arrives late is ignored.
    asked_at: Mutex<Option<Duration>>,
    /// The offset of this node's clock from the majority's, in milliseconds; 0 while it is within tolerance.
    off_ms: AtomicI64,
    /// True if the last log message about this node's clock reported it as wrong.
    has_warned: AtomicBool,
}

impl ClusterClock {
    /// Creates a clock that does not know cluster time yet.
    pub(crate) fn new(own: Arc<dyn Clock>) -> Self {
        let (asked_at, off_ms, has_warned) = Default::default();
        ClusterClock { own, ahead: AtomicI64::new(NONE), asked_at, off_ms, has_warned }
    }

    /// Sets the clock from a grant requested at `asked_at`. Ignores a grant whose round trip took longer than its
    /// lease.
    pub(crate) fn granted(&self, asked_at: Duration, grant: Grant) {
        let now = self.own.boottime();
        if now.saturating_sub(asked_at) > Duration::from_millis(u64::from(grant.lease_ms)) {
            return;
        }
        let mut newest = self.asked_at.lock().expect("no holder panics");
        if newest.is_none_or(|newest| newest < asked_at) {
            *newest = Some(asked_at);
            self.ahead.store(grant.wall.0.saturating_sub(millis(now)), Ordering::SeqCst);
            self.log_offset(self.own.wall().since_ms(grant.wall), millis(now.saturating_sub(asked_at)));
        }
    }

    /// Logs when this node's clock becomes wrong, and when it recovers. `offset_ms` is accurate to the grant's round
    /// trip.
    fn log_offset(&self, offset_ms: i64, round_trip_ms: i64) {
        let distance = offset_ms.saturating_abs();
        if distance > CLOCK_OFF_MS + round_trip_ms && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(offset_ms, "this node's clock differs from cluster time; check its time synchronization");
        } else if distance <= CLOCK_OFF_MS / 2 && self.has_warned.swap(false, Ordering::Relaxed) {
            tracing::info!("this node's clock agrees with cluster time again");
        }
    }

    /// Records how this node's clock compares with the other nodes' clocks. This matters only on the meta leader.
    pub(crate) fn judge_own(&self, clocks: Clocks) {
        let off_ms = match clocks {
            Clocks::Right | Clocks::TooFewHeard | Clocks::Disagreeing => 0,
            Clocks::Off(off_ms) => off_ms,
        };
        self.off_ms.store(off_ms, Ordering::SeqCst);
    }

    /// Returns cluster time; `None` before the first lease grant.
    pub(crate) fn known(&self) -> Option<Timestamp> {
        Some(self.wall()).filter(|wall| wall.0 != NONE)
    }

    /// Returns how many milliseconds this node's clock is ahead of cluster time, accurate to a grant's round trip.
    pub(crate) fn own_ahead(&self) -> Option<i64> {
        Some(self.own.wall().since_ms(self.known()?))
    }

    /// Returns the error of this node's clock in milliseconds, if the node leads the meta group and the error is too
    /// large.
    pub(crate) fn off_by(&self) -> Option<i64> {
        Some(self.off_ms.load(Ordering::SeqCst)).filter(|off_ms| *off_ms != 0)
    }
}

impl Clock for ClusterClock {
    fn wall(&self) -> Timestamp {
        let ahead = self.ahead.load(Ordering::SeqCst);
        if ahead == NONE {
            return Timestamp(NONE);
        }
        Timestamp(millis(self.own.boottime()).saturating_add(ahead))
    }

    fn boottime(&self) -> Duration {
        self.own.boottime()
    }

    fn thread_time(&self) -> Duration {
        self.own.thread_time()
    }

    fn process_time(&self) -> Duration {
        self.own.process_time()
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::Revision;

    use super::*;
    use crate::ports::testing::ManualClock;

    const MS: Duration = Duration::from_millis(1);

    fn grant(wall: i64) -> Grant {
        Grant { fence: Revision(0), revision: Revision(0), wall: Timestamp(wall), lease_ms: 2_000 }
    }

    #[test]
    fn the_leaders_time_goes_on_with_boottime_whatever_the_own_wall_does() {
        let own = Arc::new(ManualClock::new(Timestamp(7)));
        let clock = ClusterClock::new(Arc::clone(&own) as _);
        own.advance(100 * MS);
        assert_eq!(clock.wall(), Timestamp(i64::MIN), "whatever its own shows, nobody has said what time it is");
        clock.granted(clock.boottime(), grant(5_000));
        own.set_wall(Timestamp(1));
        own.advance(250 * MS);
        assert_eq!(clock.wall(), Timestamp(5_250));
        assert_eq!(clock.own_ahead(), Some(-4_999));
        assert_eq!(clock.boottime(), own.boottime());
        clock.judge_own(Clocks::Off(-4_999));
        assert_eq!((clock.off_by(), clock.wall()), (Some(-4_999), Timestamp(5_250)));
        clock.judge_own(Clocks::Right);
        assert_eq!((clock.off_by(), clock.wall()), (None, Timestamp(5_250)));
    }

    #[test]
    fn a_wrong_clock_is_logged_but_a_slow_grant_is_not() {
        let own = Arc::new(ManualClock::new(Timestamp(0)));
        let clock = ClusterClock::new(Arc::clone(&own) as _);
        let has_warned_after = |round_trip: u32, offset_ms: i64| {
            let asked_at = clock.boottime();
            let sent = own.wall().0 - offset_ms;
            own.advance(round_trip * MS);
            clock.granted(asked_at, grant(sent));
            clock.has_warned.load(Ordering::Relaxed)
        };
        assert!(!has_warned_after(1_900, 0));
        assert!(has_warned_after(1, -172_800_000));
        assert!(!has_warned_after(1, 0));
    }

    #[test]
    fn a_grant_that_is_late_says_nothing() {
        let own = Arc::new(ManualClock::new(Timestamp(0)));
        let clock = ClusterClock::new(Arc::clone(&own) as _);
        let first = clock.boottime();
        own.advance(10 * MS);
        clock.granted(clock.boottime(), grant(1_000));
        clock.granted(first, grant(900));
        assert_eq!(clock.wall(), Timestamp(1_000), "an older one");
        let stopped = clock.boottime();
        own.advance(3_600_000 * MS);
        clock.granted(stopped + MS, grant(1_001));
        assert_eq!(clock.wall(), Timestamp(3_601_000), "one that lay there while the node was stopped");
    }
}
