//! The clocks of a machine. No other code reads them.

use std::time::Duration;

use proffer_engine::time::Timestamp;

/// The machine's clocks.
///
/// Contract: [`Clock::boottime`] never goes back while the machine is up, and runs on while it sleeps
/// (`CLOCK_BOOTTIME`); two nodes' rates differ by at most 5 % (leases rest on it). [`Clock::wall`] may jump either way.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall clock time. A proposer puts it into a command; it must never be read in `apply`.
    fn wall(&self) -> Timestamp;

    /// Returns the time since the machine booted, including sleep. Only differences between readings are meaningful.
    fn boottime(&self) -> Duration;

    /// Returns the processor time that the calling thread has used. A simulated clock returns zero.
    fn thread_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the processor time that all threads of the process have used, in user and kernel mode.
    fn process_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the number of cores that the process may use: the seconds of processor time that it can get each second.
    fn cores(&self) -> u16 {
        1
    }
}
