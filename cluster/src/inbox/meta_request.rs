//! Requests to the meta group.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::holdings::{Grants, Holdings};
use proffer_engine::budget::ledger::Totals;
use proffer_engine::budget::message::AccountId;
use proffer_engine::catalog::Command;
use proffer_engine::codec;
use proffer_engine::keys::{OfferKey, Revision, ShardId, TenantId};
use proffer_engine::level::Level;
use proffer_engine::time::Span;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::catalogue::roster::{Configured, NodeInfo, Recover};
use crate::catalogue::view::TenantSet;
use crate::lease::{Grant, Renew, Report};
use crate::requests::{Changed, Operation};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::ENTRY_OVERHEAD_BYTES;

/// The sender for an answer.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// The result of a request, or the reason for its refusal. A retry does not change it.
pub(crate) type Verdict<T> = Result<T, String>;

/// A node that was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Enrolled {
    pub(crate) node: u64,
    /// Its replica of the meta group.
    pub(crate) replica: u64,
}

/// One call to the meta group.
pub(crate) enum MetaRequest {
    /// Change the catalogue: one after the other, each wholly or not at all.
    Change { commands: Vec<Command>, deadline: Instant, reply: Reply<Vec<Result<Changed, Error>>> },
    /// The ledger's side of an offer's accounts.
    Budget { tenant: TenantId, offer: OfferKey, reply: Reply<Vec<LedgerRow>> },
    /// The global accounts all together.
    Holdings(Reply<Holdings>),
    /// Asks for the units that were granted to shards and that they have not counted.
    Grants(Reply<Grants>),
    /// By how much the limits of these accounts are exceeded.
    Over { accounts: Vec<AccountId>, reply: Reply<u64> },
    /// Admit a node, or learn of another start of one.
    Enroll { info: NodeInfo, reply: Reply<Verdict<Enrolled>> },
    /// Give a node new replicas in place of those that it has given up: of which groups, and through which one.
    Replace { disk: u128, given_up: BTreeMap<Group, u64>, reply: Reply<Verdict<Enrolled>> },
    /// A node says which feature level it can.
    Able { disk: u128, level: Level },
    /// A group's leader reports its members.
    Configured(Configured),
    /// An operator's request. The answer describes its effect.
    Operate { operation: Operation, reply: Reply<Verdict<String>> },
    /// Start a new generation of a group from its surviving replica.
    Recover { recover: Recover, reply: Reply<Verdict<String>> },
    /// Answered when every node that holds a catalogue lease has put this revision in force.
    Everywhere { revision: Revision, tenants: TenantSet, reply: Reply<()> },
}

/// A node's request about catalogue leases. It never waits for the log.
pub(crate) enum LeaseRequest {
    /// A lease is asked for.
    Renew { renew: Renew, reply: oneshot::Sender<Grant> },
    /// A node says what is in force there.
    Report(Report),
}

impl MetaRequest {
    /// About how many bytes it keeps in memory while it waits. O(those).
    pub(crate) fn bytes(&self) -> usize {
        match self {
            MetaRequest::Change { commands, .. } => {
                commands.iter().map(|command| codec::encode(command).len() + ENTRY_OVERHEAD_BYTES).sum()
            }
            MetaRequest::Configured(report) => codec::encode(report).len(),
            MetaRequest::Budget { .. }
            | MetaRequest::Holdings(_)
            | MetaRequest::Grants(_)
            | MetaRequest::Over { .. }
            | MetaRequest::Everywhere { .. }
            | MetaRequest::Recover { .. }
            | MetaRequest::Enroll { .. }
            | MetaRequest::Replace { .. }
            | MetaRequest::Able { .. }
            | MetaRequest::Operate { .. } => 0,
        }
    }

    /// Answers the request with an error. The caller may have stopped waiting.
    pub(crate) fn fail(self, error: Error) {
        match self {
            MetaRequest::Change { reply, .. } => drop(reply.send(Err(error))),
            MetaRequest::Budget { reply, .. } => drop(reply.send(Err(error))),
            MetaRequest::Holdings(reply) => drop(reply.send(Err(error))),
            MetaRequest::Grants(reply) => drop(reply.send(Err(error))),
            MetaRequest::Over { reply, .. } => drop(reply.send(Err(error))),
            MetaRequest::Enroll { reply, .. } | MetaRequest::Replace { reply, .. } => drop(reply.send(Err(error))),
            MetaRequest::Recover { reply, .. } => drop(reply.send(Err(error))),
            MetaRequest::Operate { reply, .. } => drop(reply.send(Err(error))),
            MetaRequest::Everywhere { reply, .. } => drop(reply.send(Err(error))),
            // Whoever leads the group, or is that node, says it again.
            MetaRequest::Configured(_) | MetaRequest::Able { .. } => {}
        }
    }
}

/// The ledger's side of one account.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct LedgerRow {
    pub(crate) account: AccountId,
    pub(crate) span: Span,
    pub(crate) limit: u64,
    pub(crate) pool: i64,
    /// The ledger's totals for each shard.
    pub(crate) totals: BTreeMap<ShardId, Totals>,
    /// The last report of each shard.
    pub(crate) reports: BTreeMap<ShardId, EscrowReport>,
}
