//! The machine's clocks.

use std::time::{Duration, SystemTime};

use proffer_cluster::ports::clock::Clock;
use proffer_engine::time::Timestamp;
use rustix::time::{ClockId, clock_gettime};

/// The operating system's clocks: wall time, time since boot, and the processor time of the thread and the process.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the clock port")]
    fn wall(&self) -> Timestamp {
        // Unlike a direct system call, this goes through the C library, where `faketime` can shift it.
        let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Timestamp(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
    }

    fn boottime(&self) -> Duration {
        elapsed(ClockId::Boottime)
    }

    fn thread_time(&self) -> Duration {
        elapsed(ClockId::ThreadCPUTime)
    }

    fn process_time(&self) -> Duration {
        elapsed(ClockId::ProcessCPUTime)
    }

    fn cores(&self) -> u16 {
        std::thread::available_parallelism().map_or(1, |cores| u16::try_from(cores.get()).unwrap_or(u16::MAX))
    }
}

fn elapsed(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().expect("these clocks start at zero")
}

/// Lets a test's paused clock advance by a few milliseconds each time that the runtime is idle, and no faster than real time.
///
/// Otherwise the paused clock would jump to the next timeout while a socket is awaited. Unlike the real clock, this one
/// counts neither computation nor the time that the test waits for a processor.
#[cfg(test)]
pub(crate) fn tick_while_idle() {
    const TICK: Duration = Duration::from_millis(5);
    tokio::spawn(async {
        loop {
            tokio::time::sleep(TICK).await;
            std::thread::sleep(TICK);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boottime_never_goes_back_and_the_wall_shows_this_century() {
        let mut last = SystemClock.boottime();
        for _ in 0..1_000 {
            let now = SystemClock.boottime();
            assert!(now >= last);
            last = now;
        }
        assert!(!last.is_zero());
        let year_2025 = Timestamp(1_735_689_600_000);
        let year_2100 = Timestamp(4_102_444_800_000);
        assert!((year_2025..year_2100).contains(&SystemClock.wall()));
    }
}
