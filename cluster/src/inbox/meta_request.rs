//! The requests to the meta group's leader, and its answers. Both are plain data: the same value crosses the network and waits in the inbox.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::holdings::{Grants, Holdings};
use proffer_engine::budget::ledger::Totals;
use proffer_engine::budget::ledger::codes::Numbers;
use proffer_engine::budget::loans::LentTotals;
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
use crate::types::sharding::MapStep;

/// A request to the leader of the meta group.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum MetaRequest {
    /// Records a shard's budget totals in the ledger. The request is safe to lose.
    Report { shard: ShardId, generation: u64, reports: Vec<EscrowReport> },
    /// Changes the catalog, wholly or not at all.
    Change(Box<Command>),
    /// Reads the ledger's records of an offer's global caps.
    Budget { tenant: TenantId, offer: OfferKey },
    /// Admits a new node to the cluster, or records the restart of a known node.
    Enroll(NodeInfo),
    /// Replaces the replicas that a node has abandoned. `given_up` has the highest abandoned replica id of each group.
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
    /// Waits until every node with a catalog lease has applied a revision, and compiled it for the given tenants.
    Everywhere(Revision, TenantSet),
    /// Reads the budget units that shards were granted and have not spent.
    Grants,
    /// Reads the totals over all global caps.
    Holdings,
    /// Reads the total amount by which the given budget accounts exceed their limits.
    Over(Vec<AccountId>),
    /// Re-creates a group that lost its majority, from its surviving replica.
    Recover(Recover),
    /// Reads how much of each of a tenant's budgets is spent.
    Spending(TenantId),
    /// Records a step of the handover with this epoch.
    Handover(u64, MapStep),
    /// Record the units of rolling caps that a shard has lent in merges.
    Lend(ShardId, LentTotals),
}

/// The answer to a [`MetaRequest`].
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum MetaAnswer {
    /// An acknowledgment without data: the request was received, or the awaited condition holds.
    Noted,
    /// The result of a catalog command.
    Changed(Box<Result<Changed, Error>>),
    /// The ledger's records of the requested budget accounts.
    Rows(Vec<LedgerRow>),
    /// The node's id, and the id of its replica of the meta group.
    Enrolled { node: u64, replica: u64 },
    /// The request was refused for this reason. A retry does not help.
    Barred(String),
    /// A description of an operation's effect.
    Operated(String),
    /// The renewed lease.
    Granted(Grant),
    /// The budget units that shards were granted and have not spent.
    Grants(Grants),
    /// The totals over all global caps.
    Holdings(Holdings),
    /// The total amount by which the requested budget accounts exceed their limits.
    Over(u64),
    /// The use of each of a tenant's global caps.
    Spending(Vec<Spending>),
}

impl MetaRequest {
    /// Estimates the bytes of memory that the request holds while it waits. O(size of the request).
    pub(crate) fn bytes(&self) -> usize {
        if let MetaRequest::Change(command) = self {
            return codec::encoded_len(&**command) + ENTRY_OVERHEAD_BYTES;
        }
        // The other requests are small, and must get in beside a large change.
        if let MetaRequest::Configured(report) = self { codec::encoded_len(report) } else { 0 }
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

/// The ledger's record of one global cap in one period.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct LedgerRow {
    pub(crate) account: AccountId,
    pub(crate) span: Span,
    pub(crate) limit: u64,
    pub(crate) pool: i64,
    pub(crate) pacer: Option<Pacer>,
    /// The ledger's totals for each shard.
    pub(crate) totals: BTreeMap<ShardId, Totals>,
    /// Each shard's last report about this cap and period.
    pub(crate) reports: BTreeMap<ShardId, EscrowReport>,
    pub(crate) numbers: Numbers,
}
