//! A call to a shard, from its admission to its answer.

use std::sync::{Arc, Mutex, MutexGuard};

use proffer_engine::keys::{OfferKey, Revision};
use proffer_engine::profile::command::redemption::Accepted;
use proffer_engine::profile::store::overlay::Sequence;
use proffer_engine::profile::store::shard::ShardState;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::inbox::dry_run::{Draft, Inputs};
use crate::inbox::planned::Offloaded;
use crate::inbox::shard_request::{ShardAnswer, ShardRequest};
use crate::types::error::Error;
use crate::types::metrics::{Stage, StageTimer};

/// A call to a shard that is not answered yet.
pub(crate) struct Pending {
    pub(crate) request: ShardRequest,
    reply: Reply,
    pub(crate) attempts: Attempts,
    pub(crate) stage: CallStage,
    /// The leader does not begin the call after this time.
    pub(crate) deadline: Option<Instant>,
    /// The call's permit under the shard's limit on open calls. It is released with the answer.
    pub(super) place: Option<OwnedSemaphorePermit>,
    /// Times the stages of a decision; `None` for other calls.
    timer: Option<StageTimer>,
}

/// The recipient of a call's result.
enum Reply {
    Caller(oneshot::Sender<Result<Served, Error>>),
    /// One command of a write with several commands: its index, and the state that the commands share.
    Part(usize, Arc<Mutex<SplitWrite>>),
    /// No recipient: the shard's leader created the call for its own upkeep.
    Leader,
}

/// The state that a call keeps between its attempts.
#[derive(Clone, Default)]
pub(crate) struct Attempts {
    /// Number of times that the log rejected the call's command.
    pub(crate) proposed: u8,
    /// True if an earlier attempt may have been applied. Any later error is then reported as an unknown outcome.
    pub(crate) in_doubt: bool,
    /// Number of times that the decision was refused because a concurrent decision used up a cap or contact limit.
    pub(crate) contended: u8,
    /// The offers that were refused in earlier attempts. The next attempt leaves them out.
    pub(crate) masked: Vec<OfferKey>,
    /// True if the call has already waited for budget from the ledger. A call waits only once.
    pub(crate) waited: bool,
    /// The time until which the call's facts may wait for units of global caps; `None` until one has lacked a unit.
    pub(crate) units_until: Option<Instant>,
}

/// The event that a call waits for.
#[derive(Default)]
pub(crate) enum CallStage {
    /// The call waits for its turn on the leader.
    #[default]
    Ready,
    /// The decision was planned on a background thread, and waits for its turn on the leader.
    Planned(Box<Offloaded>),
    /// The call waits for budget units from the ledger, until this time at most.
    AwaitsUnits(Instant),
    /// The call waits for this catalog revision.
    AwaitsCatalog(Revision),
    /// The call waits for the commit of a write that it has read. It then gets this result, or restarts if `None`.
    AwaitsCommit(Sequence, Option<Result<Served, Error>>),
    /// The call waits for the commit of its own command. A decision also carries its unsent answer.
    Proposed(Option<Box<Draft>>),
    /// The call waits for the commit of its hold, redemption or refund. It then gets this answer.
    Accepted(Box<Accepted>),
}

/// The leader's result for a call. Slow work is left to the caller's task, so that it does not hold up the shard.
#[derive(Debug)]
pub(crate) enum Served {
    Answer(ShardAnswer),
    /// A decision that the caller still has to check and explain.
    Decision(Box<Draft>),
    /// The inputs of a dry run.
    DryRun(Box<Inputs>),
    /// A copy of the shard's committed state, for the caller to scan.
    State(Box<ShardState>),
}

impl Served {
    /// Returns the finished answer. Fails with [`Error::Unknown`] for any other kind of result.
    pub(crate) fn into_answer(self) -> Result<ShardAnswer, Error> {
        if let Served::Answer(answer) = self { Ok(answer) } else { Err(Error::Unknown) }
    }

    /// Returns the copy of the shard's state. Fails with [`Error::Unknown`] for any other kind of result.
    pub(crate) fn into_state(self) -> Result<ShardState, Error> {
        if let Served::State(state) = self { Ok(*state) } else { Err(Error::Unknown) }
    }
}

impl Pending {
    /// Returns a new call and the receiver of its result.
    pub(crate) fn new(
        request: ShardRequest,
        deadline: Option<Instant>,
    ) -> (Box<Self>, oneshot::Receiver<Result<Served, Error>>) {
        let (port, result) = oneshot::channel();
        (Pending::with_reply(request, Reply::Caller(port), deadline), result)
    }

    /// Returns an empty write without a caller, for a command that the shard's leader proposes itself.
    pub(crate) fn of_leader() -> Box<Self> {
        Pending::with_reply(ShardRequest::internal_write(Vec::new()), Reply::Leader, None)
    }

    /// Splits a write into one call for each of its `count` commands. The write is answered when the last of them is.
    pub(crate) fn split(self: Box<Self>, count: usize) -> impl Iterator<Item = Box<Self>> {
        let write =
            Arc::new(Mutex::new(SplitWrite { whole: Some(self), count, applied: 0, changes: 0, refused: Vec::new() }));
        (0..count).map(move |index| {
            Pending::with_reply(ShardRequest::internal_write(Vec::new()), Reply::Part(index, Arc::clone(&write)), None)
        })
    }

    fn with_reply(request: ShardRequest, reply: Reply, deadline: Option<Instant>) -> Box<Self> {
        let timer = matches!(&request, ShardRequest::Decide(decide) if !decide.call.dry_run).then(StageTimer::begin);
        let (attempts, stage) = Default::default();
        Box::new(Pending { request, reply, attempts, stage, deadline, place: None, timer })
    }

    /// Returns true if the call has a caller, and false if the shard's leader created it.
    pub(crate) fn has_caller(&self) -> bool {
        !matches!(self.reply, Reply::Leader)
    }

    /// Returns true if the caller has stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        match &self.reply {
            Reply::Caller(port) => port.is_closed(),
            Reply::Part(_, write) => lock(write).whole.as_ref().is_none_or(|whole| whole.is_abandoned()),
            Reply::Leader => false,
        }
    }

    /// Counts a decision's time toward `stage` from now on. Only metrics and spans read the timer.
    pub(crate) fn time(&mut self, stage: Stage) {
        if let Some(timer) = &mut self.timer {
            timer.enter(stage, Instant::now());
        }
    }

    /// Sends the result. The caller may have stopped waiting.
    pub(crate) fn answer(self, mut result: Result<Served, Error>) {
        let in_doubt = self.attempts.in_doubt;
        if let (Ok(Served::Decision(draft)), Some(timer)) = (&mut result, self.timer) {
            draft.took = timer.end();
        }
        match self.reply {
            Reply::Caller(port) => {
                let _ = port.send(result.map_err(|error| if in_doubt { error.in_doubt() } else { error }));
            }
            Reply::Part(index, write) => lock(&write).record(index, result, in_doubt),
            Reply::Leader => {}
        }
    }
}

/// The progress of a write of several commands. One actor holds all its parts, so its lock is never contended.
struct SplitWrite {
    whole: Option<Box<Pending>>,
    count: usize,
    /// The number of commands that were applied.
    applied: usize,
    /// The sum of those commands' [`ShardAnswer::Applied`].
    changes: usize,
    refused: Vec<(usize, Error)>,
}

impl SplitWrite {
    /// Records the result of one command, and answers the write after the last.
    fn record(&mut self, index: usize, result: Result<Served, Error>, in_doubt: bool) {
        match result {
            Ok(served) => {
                self.applied += 1;
                self.changes += if let Served::Answer(ShardAnswer::Applied(changes)) = served { changes } else { 1 };
            }
            Err(error) => self.refused.push((index, error)),
        }
        if let Some(whole) = &mut self.whole {
            whole.attempts.in_doubt |= in_doubt;
        }

        let Some(whole) = self.whole.take_if(|_| self.applied + self.refused.len() == self.count) else { return };
        let applied = self.changes;
        let mut refused = std::mem::take(&mut self.refused);
        refused.sort_by_key(|(index, _)| *index);
        whole.answer(match refused.first().map(|(_, cause)| Box::new(cause.clone())) {
            None => Ok(Served::Answer(ShardAnswer::Applied(applied))),
            Some(cause) => Err(Error::Partial { applied, asked: self.count, refused, cause }),
        });
    }
}

fn lock(write: &Mutex<SplitWrite>) -> MutexGuard<'_, SplitWrite> {
    write.lock().expect("no holder panics")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_write_is_answered_once_and_names_the_refused_commands() {
        let (write, mut result) = Pending::new(ShardRequest::internal_write(Vec::new()), None);
        let mut parts: Vec<_> = write.split(3).collect();
        let invalid = Error::Invalid("too large".to_owned());
        parts.remove(2).answer(Err(Error::KeysFull));
        parts.remove(0).answer(Err(invalid.clone()));
        assert!(result.try_recv().is_err(), "one is open");
        parts.remove(0).answer(Ok(Served::Answer(ShardAnswer::Applied(1))));
        let refused = vec![(0, invalid.clone()), (2, Error::KeysFull)];
        let expected = Error::Partial { applied: 1, asked: 3, refused, cause: Box::new(invalid) };
        assert_eq!(result.try_recv().expect("all are answered").unwrap_err(), expected);
    }
}
