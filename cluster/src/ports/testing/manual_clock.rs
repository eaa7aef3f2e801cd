//! A clock for tests.

use std::sync::Mutex;
use std::time::Duration;

use proffer_engine::time::Timestamp;

use crate::ports::clock::Clock;

/// A clock that moves only when told to.
#[derive(Debug)]
pub struct ManualClock {
    // One lock for both readings, so that a reader never sees one moved without the other.
    now: Mutex<(Timestamp, Duration)>,
    /// The simulated thread time, and the amount by which each reading advances it.
    thread: Mutex<(Duration, Duration)>,
}

impl ManualClock {
    /// Creates a clock with the wall time `wall` and a boot time of zero.
    pub fn new(wall: Timestamp) -> Self {
        ManualClock { now: Mutex::new((wall, Duration::ZERO)), thread: Mutex::default() }
    }

    /// Advances both the wall time and the boot time.
    pub fn advance(&self, by: Duration) {
        let mut now = self.now.lock().expect("no holder panics");
        now.0 = now.0.plus_ms(i64::try_from(by.as_millis()).unwrap_or(i64::MAX));
        now.1 += by;
    }

    /// Makes all work from now on seem to take `step` of processor time between two readings.
    pub fn set_thread_step(&self, step: Duration) {
        self.thread.lock().expect("no holder panics").1 = step;
    }

    /// Sets the wall time, and leaves the boot time unchanged.
    pub fn set_wall(&self, wall: Timestamp) {
        self.now.lock().expect("no holder panics").0 = wall;
    }
}

impl Clock for ManualClock {
    fn wall(&self) -> Timestamp {
        self.now.lock().expect("no holder panics").0
    }

    fn boottime(&self) -> Duration {
        self.now.lock().expect("no holder panics").1
    }

    fn thread_time(&self) -> Duration {
        let (time, step) = &mut *self.thread.lock().expect("no holder panics");
        *time += *step;
        *time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wall_jump_leaves_boottime_alone() {
        let clock = ManualClock::new(Timestamp(1_000));
        clock.advance(Duration::from_millis(250));
        assert_eq!((clock.wall(), clock.boottime()), (Timestamp(1_250), Duration::from_millis(250)));
        clock.set_wall(Timestamp(5));
        assert_eq!((clock.wall(), clock.boottime()), (Timestamp(5), Duration::from_millis(250)));
    }
}
