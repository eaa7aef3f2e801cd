//! The requests to the meta group's leader, and its answers. Both are plain data: the same value crosses the network and waits in the inbox.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::holdings::{Grants, Holdings};
use proffer_engine::budget::ledger::Totals;
use proffer_engine::budget::message::AccountId;
use proffer_engine::budget::pacing::Pacer;
use proffer_engine::catalog::Command;
use proffer_engine::codec;
use proffer_engine::keys::{OfferKey, Revision, ShardId, TenantId};
use proffer_engine::level::Level;
use proffer_engine::time::Span;

use crate::catalog::roster::{Configured, NodeInfo, Recover};
use crate::catalog::view::TenantSet;
use crate::lease::{Grant, Renew, Report};
use crate::requests::{Changed, Operation, Spending};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::ENTRY_OVERHEAD_BYTES;

/// A request to the leader of the meta group.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum MetaRequest {
    /// Books a shard's totals. Safe to lose.
    Report { shard: ShardId, generation: u64, reports: Vec<EscrowReport> },
    /// Changes the catalog. The commands apply in order, each wholly or not at all.
    Change(Vec<Command>),
    /// Reads the ledger's side of an offer's accounts.
    Budget { tenant: TenantId, offer: OfferKey },
    /// Admits a node, or records another start of one.
    Enroll(NodeInfo),
    /// Gives a node new replicas. For each group, it names the last replica that the node has given up.
    Replace { disk: u128, given_up: BTreeMap<Group, u64> },
    /// Records the highest feature level that a node supports. Safe to lose.
    Able { disk: u128, level: Level },
    /// Records a group's members, as its leader reports them. Safe to lose.
    Configured(Configured),
    /// Carries out an operator's request.
    Operate(Operation),
    /// Renews a node's catalog lease.
    Renew(Renew),
    /// Records the revision that is in force on a node. Safe to lose.
    InForce(Report),
    /// Answers when a revision is applied on every node that holds a catalog lease, and compiled there for these tenants.
    Everywhere(Revision, TenantSet),
    /// Reads the units that shards were granted and have not counted.
    Grants,
    /// Sums all global accounts.
    Holdings,
    /// Sums the amounts by which these accounts exceed their limits.
    Over(Vec<AccountId>),
    /// Starts a new generation of a group from its surviving replica.
    Recover(Recover),
    /// Reads how much of each of a tenant's budgets is spent.
    Spending(TenantId),
}

/// The answer to a [`MetaRequest`].
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum MetaAnswer {
    /// The request has arrived, or its wait is over.
    Noted,
    /// The result of each change.
    Changed(Vec<Result<Changed, Error>>),
    /// The ledger's rows.
    Rows(Vec<LedgerRow>),
    /// The node's id, and the id of its replica of the meta group.
    Enrolled { node: u64, replica: u64 },
    /// The reason for a refusal that a retry does not change.
    Barred(String),
    /// A description of an operation's effect.
    Operated(String),
    /// The renewed lease.
    Granted(Grant),
    /// The units that shards were granted and have not counted.
    Grants(Grants),
    /// The sums over all global accounts.
    Holdings(Holdings),
    /// The amount by which the accounts exceed their limits.
    Over(u64),
    /// The open accounts of a tenant.
    Spending(Vec<Spending>),
}

impl MetaRequest {
    /// Estimates the bytes of memory that the request holds while it waits. O(size of the request).
    pub(crate) fn bytes(&self) -> usize {
        if let MetaRequest::Change(commands) = self {
            return commands.iter().map(|command| codec::encode(command).len() + ENTRY_OVERHEAD_BYTES).sum();
        }
        // The other requests are small, and must get in beside a large change.
        if let MetaRequest::Configured(report) = self { codec::encode(report).len() } else { 0 }
    }
}

impl MetaAnswer {
    /// Returns the description of an operation's effect, or the reason for its refusal.
    pub(crate) fn into_verdict(self) -> Result<Result<String, String>, Error> {
        if let MetaAnswer::Barred(reason) = self {
            return Ok(Err(reason));
        }
        if let MetaAnswer::Operated(effect) = self { Ok(Ok(effect)) } else { Err(Error::Unknown) }
    }
}

/// The ledger's side of one account.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct LedgerRow {
    pub(crate) account: AccountId,
    pub(crate) span: Span,
    pub(crate) limit: u64,
    pub(crate) pool: i64,
    pub(crate) pacer: Option<Pacer>,
    /// The ledger's totals for each shard.
    pub(crate) totals: BTreeMap<ShardId, Totals>,
    /// The last report of each shard.
    pub(crate) reports: BTreeMap<ShardId, EscrowReport>,
}
