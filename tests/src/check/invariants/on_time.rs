//! Log time is not ahead of the time, whichever clock on whichever wall was put wrong, as long as most are right (docs/adr/0013): periods
//! would begin and reservations lapse too early.

use proffer_engine::profile::store::access::StateReader;

use crate::check::{Invariant, Seen, State};

/// Maximum clock error that may go unnoticed, including drift and time in transit.
const AHEAD_MS_MAX: i64 = 5_000;

/// The invariant that log time is not ahead of true time, as long as most clocks are correct.
pub struct OnTime;

impl Invariant for OnTime {
    fn sentence(&self) -> &'static str {
        "log time is not ahead of the time"
    }

    fn check(&mut self, seen: &Seen) -> Result<(), String> {
        let log_time = match &*seen.state {
            State::Shard(state) => state.log_time(),
            State::Meta(state) => state.log_time(),
        };
        let ahead_ms = log_time.0.saturating_sub(seen.at.0);
        if ahead_ms > AHEAD_MS_MAX {
            Err(format!("{} on h{}: by {ahead_ms} ms", seen.group, seen.host))
        } else {
            Ok(())
        }
    }
}
