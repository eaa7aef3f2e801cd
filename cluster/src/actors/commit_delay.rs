//! Lets a busy shard collect more calls for its next log entry, as PostgreSQL's `commit_delay` does (docs/adr/0081).
//!
//! An entry costs each replica a sync and several wake-ups, whatever its size.

use proffer_engine::profile::command::ShardOp;
use tokio::time::Instant;

use crate::types::limits::{COMMIT_DELAY_MAX, COMMIT_DELAY_MIN_CALLS};
use crate::types::shard_command::Command;

/// Decides whether a shard's next log entry waits for more commands.
#[derive(Debug, Default)]
pub(super) struct CommitDelay {
    /// The number of decisions, outcomes and events in the last entry.
    calls: usize,
    /// The number of queued commands that the next entry waits for, and the end of that wait.
    awaited: Option<(usize, Instant)>,
}

impl CommitDelay {
    /// Notes the commands of the entry that is being proposed.
    pub(super) fn note_entry(&mut self, commands: &[Command]) {
        let is_call = |op: &ShardOp| matches!(op, ShardOp::Take(_) | ShardOp::Respond(_) | ShardOp::Event(_));
        self.calls = commands.iter().filter(|command| is_call(&command.op)).count();
        self.awaited = None;
    }

    /// Starts the wait when the last entry has ended, with `queued` commands behind it. After a large entry, the next one
    /// waits for half as many further commands. After a small one, it does not wait.
    pub(super) fn begin(&mut self, queued: usize, now: Instant) {
        let calls = std::mem::take(&mut self.calls);
        self.awaited = (calls >= COMMIT_DELAY_MIN_CALLS).then(|| (queued + calls / 2, now + COMMIT_DELAY_MAX));
    }

    /// Returns the time until which an entry of `queued` commands must wait; `None` if it may be proposed now.
    pub(super) fn until(&self, queued: usize, now: Instant) -> Option<Instant> {
        self.awaited.filter(|(wanted, until)| queued < *wanted && now < *until).map(|(_, until)| until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entry_after_a_large_one_waits_and_only_until_it_has_grown() {
        let now = Instant::now();
        let end = now + COMMIT_DELAY_MAX;
        let mut delay = CommitDelay { calls: 40, awaited: None };

        delay.begin(5, now);
        assert_eq!([delay.until(24, now), delay.until(25, now), delay.until(24, end)], [Some(end), None, None]);

        delay.calls = COMMIT_DELAY_MIN_CALLS - 1;
        delay.begin(0, now);
        assert_eq!(delay.until(1, now), None);
    }
}
