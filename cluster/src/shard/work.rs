//! The state of a batch: work to do, commands on their way into the log, answers that wait for it.

use std::sync::Arc;

use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::{ShardCommand, ShardCommandV1, ShardOp};
use proffer_engine::profile::overlay::Sequence;

use crate::inbox::dry_run::Draft;
use crate::inbox::shard_request::{DecideRequest, ReadRequest, RecordRequest, ShardRequest};
use crate::shard::tally::Tally;
use crate::types::error::Error;
use crate::types::shard_command::Command;

/// A command on its way into the log.
pub(super) struct PendingCommand {
    pub(super) sequence: Sequence,
    pub(super) command: Command,
    pub(super) bytes: usize,
    /// The result of the leader's own `apply`.
    pub(super) expected: Outcome,
    pub(super) origin: Origin,
    /// Stands in the same entry as the one after it: one cannot be applied without the other.
    pub(super) joined: bool,
}

/// The caller that waits for a command.
pub(super) enum Origin {
    Decide(Box<DecideRequest>, Box<Draft>),
    Respond(Box<RecordRequest>),
    Write(Arc<Tally>),
    /// No caller: ticks and escrow.
    Own,
    /// No caller any more: the caller was informed that the outcome is unknown. The command may still be applied and is not started again.
    Doubted,
}

/// A finished answer that waits for what it has read to commit.
pub(super) struct Waiter {
    pub(super) until: Sequence,
    pub(super) answer: Answer,
}

pub(super) enum Answer {
    Decide(Box<DecideRequest>, Box<Draft>),
    /// Read again when it is time: cheaper than to keep what it would have said.
    Read(ReadRequest),
    /// Refused for what is pending.
    Refused(Work, Error),
}

impl Answer {
    /// Returns whether the caller has stopped waiting for the answer.
    pub(super) fn is_abandoned(&self) -> bool {
        match self {
            Answer::Decide(request, _) => request.reply.is_abandoned(),
            Answer::Read(read) => read.is_abandoned(),
            Answer::Refused(work, _) => work.is_abandoned(),
        }
    }
}

/// Something to do.
pub(super) enum Work {
    ShardRequest(ShardRequest),
    Op(ShardOp, Arc<Tally>),
    Own(ShardOp),
}

impl Work {
    /// Returns whether the caller has stopped waiting for the work.
    pub(super) fn is_abandoned(&self) -> bool {
        match self {
            Work::ShardRequest(request) => request.is_abandoned(),
            Work::Op(_, tally) => tally.is_abandoned(),
            Work::Own(_) => false,
        }
    }
}

impl Origin {
    /// Doing it twice does no harm: it names its result, or carries a key.
    pub(super) fn may_be_repeated(&self) -> bool {
        match self {
            Origin::Decide(request, _) => request.call.idempotency.is_some(),
            Origin::Respond(request) => request.call.idempotency.is_some(),
            Origin::Write(_) | Origin::Own => true,
            Origin::Doubted => false,
        }
    }

    /// Returns whether a caller waits for the command's result.
    pub(super) fn is_awaited(&self) -> bool {
        match self {
            Origin::Decide(..) | Origin::Respond(_) | Origin::Write(_) => true,
            Origin::Own | Origin::Doubted => false,
        }
    }

    /// Counts one more attempt and says how many there were.
    pub(super) fn count_try(&mut self) -> u8 {
        let tries = match self {
            Origin::Decide(request, _) => &mut request.proposed,
            Origin::Respond(request) => &mut request.proposed,
            Origin::Write(tally) => return tally.count_try(),
            Origin::Own | Origin::Doubted => return 1,
        };
        *tries = tries.saturating_add(1);
        *tries
    }

    /// The same from the beginning, if it is to be begun again.
    pub(super) fn into_work(self, command: &Command) -> Option<Work> {
        let ShardCommand::V1(ShardCommandV1 { op, .. }) = &**command;
        Some(match self {
            Origin::Decide(request, _) => Work::ShardRequest(ShardRequest::Decide(request)),
            Origin::Respond(request) => Work::ShardRequest(ShardRequest::Respond(request)),
            Origin::Write(tally) => Work::Op(op.clone(), tally),
            Origin::Own => Work::Own(op.clone()),
            Origin::Doubted => return None,
        })
    }

    /// It may have been applied, and is tried again.
    pub(super) fn doubt(&mut self) {
        match self {
            Origin::Decide(request, _) => request.reply.doubt(),
            Origin::Respond(request) => request.reply.doubt(),
            Origin::Write(tally) => tally.doubt(),
            Origin::Own | Origin::Doubted => {}
        }
    }
}
