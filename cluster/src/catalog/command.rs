//! The log entries of the meta group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::ledger::Terms;
use proffer_engine::budget::loans::LentTotals;
use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::budget::pacing::Timetable;
use proffer_engine::catalog::{self, Op};
use proffer_engine::keys::ShardId;
use proffer_engine::level::Level;
use proffer_engine::profile::command::Leader;
use proffer_engine::time::Timestamp;

use crate::catalog::roster::{Configured, NodeInfo, NodeStanding, Recover};
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::sharding::MapStep;

/// A command in the meta group's log: an operation, with its time and the leader that proposed it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct MetaCommand {
    /// Cluster time at the proposer.
    pub now: Timestamp,
    /// The leader that proposed the command. `apply` refuses the command if another leader wrote its entry.
    pub leader: Leader,
    /// The operation to apply.
    pub op: MetaOp,
}

impl MetaCommand {
    /// Returns true if the command changes a tenant's catalog.
    pub(crate) fn is_change(&self) -> bool {
        matches!(self.op, MetaOp::Change(_))
    }
}

/// An operation on the meta group's state.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum MetaOp {
    /// Create the cluster with its permanent parameters. This is the first command of a cluster.
    Found(Founding),
    /// Change a tenant's catalog. The entry's index is the revision.
    Change(catalog::Command),
    /// Open accounts of global caps, and grant each shard a first share. An open account only gets the timetable.
    Open(Vec<Opened>),
    /// Record a shard's escrow reports, and grant the units that it asks for.
    Settle {
        /// The shard's generation (number of forced recoveries). Reports from any other generation are ignored.
        generation: u64,
        /// The reporting shard.
        shard: ShardId,
        /// The shard's totals, one report for each account.
        reports: Vec<EscrowReport>,
    },
    /// Close the budget accounts whose periods are over.
    EndPeriods,
    /// Admit a new node, or record the restart of a known one.
    Enroll(NodeInfo),
    /// Set a group's target members and leader.
    Retarget {
        /// The group to change.
        group: Group,
        /// Nodes whose replicas vote.
        voters: BTreeSet<u64>,
        /// Nodes whose replicas receive the log but do not vote.
        learners: BTreeSet<u64>,
        /// The node that should lead.
        leader: Option<u64>,
        /// True if an operator chose the leader.
        pinned: bool,
    },
    /// Record a group's current members.
    Configured(Configured),
    /// Set a node's intended state: up, draining or being removed.
    SetStanding {
        /// The node's id.
        node: u64,
        /// The node's new intended state.
        standing: NodeStanding,
    },
    /// Delete a removed node from the roster, once it holds no replicas.
    Forget {
        /// The node's id.
        node: u64,
    },
    /// Replace the replicas that a node has abandoned with new replicas on the same node.
    Replace {
        /// The id of the node's disk.
        disk: u128,
        /// The affected groups, each with the highest replica id that the node has abandoned.
        given_up: BTreeMap<Group, u64>,
    },
    /// Re-create a group that lost its majority, from its surviving replica. No node decides until it has applied this.
    Recover(Recover),
    /// Record the highest feature level that a node supports.
    Able {
        /// The id of the node's disk.
        disk: u128,
        /// The highest feature level that the node supports.
        level: Level,
    },
    /// Raise the cluster's feature level. The new level applies to all later entries.
    Level(Level),
    /// Update the price that pacing puts on one unit of each paced budget.
    Pace,
    /// Add shards. They have no slots until handovers bring them some.
    Scale {
        /// The new number of shards.
        shards: u16,
        /// For each new shard, the nodes of its voters and the node that should lead.
        placed: Vec<(BTreeSet<u64>, Option<u64>)>,
    },
    /// Record a step of the handover with this epoch.
    Handover(u64, MapStep),
    /// Set the number of shards up to which the cluster scales by itself.
    Autoscale(u16),
    /// Record the units of rolling caps that a shard has lent in merges.
    Lend(ShardId, LentTotals),
}

/// A budget account to open: its id, its terms, and its timetable if it is paced.
pub type Opened = (AccountId, Terms, Option<Timetable>);

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum MetaOutcome {
    /// The result of a catalog change.
    Changed(Box<Change>),
    /// The catalog refused the change. Nothing changed.
    Refused(catalog::Refusal),
    /// The command was applied. Holds the budget totals to send to shards, if any.
    Notices(Vec<(ShardId, EscrowMessage)>),
    /// The command was proposed under another leader, and was ignored.
    WrongLeader,
    /// A node was admitted or its restart was recorded, or its replicas were replaced.
    Enrolled {
        /// The node's id.
        node: u64,
        /// The id of the node's replica of the meta group.
        replica: u64,
    },
    /// The roster change is not allowed. Nothing changed.
    Barred(String),
}

/// The result of a catalog change, with its effects on the ledger.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Change {
    /// The result that the catalog returned.
    pub changed: catalog::Changed,
    /// The budget totals to send to shards, because limits were lowered or caps were removed.
    pub notices: Vec<(ShardId, EscrowMessage)>,
    /// The budget accounts in which shards hold more units than the new limit allows.
    pub over: Vec<AccountId>,
}

/// Returns true for an emergency exclusion or an API key change. Once such a change is acknowledged, no node decides
/// or authenticates under an older catalog, and no shard reserves budget under an older catalog.
pub(crate) fn is_exclusion(command: &catalog::Command) -> bool {
    match &command.op {
        Op::Update { .. } => command.op.excludes_offer(),
        // A new one is to work at every node when it is told of.
        Op::CreateApiKey(_) | Op::RotateApiKey { .. } | Op::RevokeApiKey { .. } | Op::RevokeAdminKeys => true,
        Op::CreateTenant
        | Op::Create { .. }
        | Op::Delete { .. }
        | Op::PublishFlow { .. }
        | Op::RestoreFlow { .. }
        | Op::RollbackFlow { .. }
        | Op::PutRows { .. }
        | Op::PutModelFile { .. }
        | Op::PutRow { .. }
        | Op::AddCodes { .. }
        | Op::PutCodes { .. }
        | Op::ReserveKeys { .. }
        | Op::AuditSuppressionRemoval
        | Op::DeleteRows { .. }
        | Op::UpdateSettings { .. }
        | Op::UpdateQuotas { .. }
        | Op::ChangeSet { .. }
        | Op::Transaction { .. } => false,
    }
}

/// A meta command, shared between the leader, its log and its state machine.
pub(crate) type Command = Arc<MetaCommand>;

#[cfg(test)]
mod tests {
    use proffer_engine::codec;
    use proffer_engine::keys::CapKey;
    use proffer_engine::profile::command::Position;
    use proffer_engine::time::Span;

    use super::*;
    use crate::catalog::roster::Members;

    #[test]
    fn commands_keep_their_bytes() {
        let account = AccountId { tenant: 1, cap: CapKey(2), ordinal: 3 };
        let span = Span { from: Timestamp(0), until: Timestamp(1) };
        let report = EscrowReport {
            account,
            granted_seen: 10,
            returned: 1,
            free: 2,
            reserved: 3,
            spent: 4,
            wish: 0,
            minted: 5,
            version: 6,
            soft: Some(7),
            as_of: Timestamp(8),
            pacing: None,
            net_loans: 0,
        };
        let members = Members { voters: [2].into(), learners: [3].into() };
        let at = Position { leader: Leader { term: 4, replica: 5 }, index: 6 };
        let group = Group::Shard(ShardId(1));
        let info = NodeInfo {
            disk: 1,
            boots: 2,
            peer_address: "a:1".to_owned(),
            http_address: "b:2".to_owned(),
            zone: "z".to_owned(),
        };
        let last = Position { leader: Leader { term: 2, replica: 3 }, index: 4 };
        let recover = Recover { group, generation: 1, survivor: 5, last, by: "me".to_owned() };
        let golden: [(MetaOp, &[u8]); 15] = [
            (MetaOp::Found(Founding::new([9; 16], 16)), &[0, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 9, 16, 0]),
            (
                MetaOp::Open(vec![(
                    account,
                    Terms {
                        limit: 100,
                        span,
                        unit: 1,
                        cooling_ms: 0,
                        soft: true,
                        kind: Default::default(),
                        edition: 0,
                    },
                    None,
                )]),
                &[2, 1, 1, 2, 3, 100, 0, 2, 1, 0, 1, 0, 0, 0],
            ),
            (
                MetaOp::Settle { generation: 0, shard: ShardId(5), reports: vec![report] },
                &[3, 0, 5, 1, 1, 2, 3, 10, 1, 2, 3, 8, 0, 5, 6, 1, 7, 16, 0, 0],
            ),
            (MetaOp::EndPeriods, &[4]),
            (MetaOp::Enroll(info), &[5, 1, 2, 3, b'a', b':', b'1', 3, b'b', b':', b'2', 1, b'z']),
            (
                MetaOp::Retarget { group, voters: [1, 2].into(), learners: [3].into(), leader: Some(2), pinned: true },
                &[6, 1, 1, 2, 1, 2, 1, 3, 1, 2, 1],
            ),
            (MetaOp::Configured(Configured { group, members, at, targets: 7 }), &[7, 1, 1, 1, 2, 1, 3, 4, 5, 6, 7]),
            (MetaOp::SetStanding { node: 3, standing: NodeStanding::Draining }, &[8, 3, 1]),
            (MetaOp::Forget { node: 3 }, &[9, 3]),
            (MetaOp::Replace { disk: 3, given_up: [(group, 9)].into() }, &[10, 3, 1, 1, 1, 9]),
            (MetaOp::Recover(recover), &[11, 1, 1, 1, 5, 2, 3, 4, 2, b'm', b'e']),
            (
                MetaOp::Settle { generation: 8, shard: ShardId(5), reports: vec![report] },
                &[3, 8, 5, 1, 1, 2, 3, 10, 1, 2, 3, 8, 0, 5, 6, 1, 7, 16, 0, 0],
            ),
            (MetaOp::Able { disk: 3, level: Level(2) }, &[12, 3, 2]),
            (MetaOp::Level(Level(2)), &[13, 2]),
            (MetaOp::Pace, &[14]),
        ];
        for (op, bytes) in golden {
            let leader = Leader { term: 7, replica: 3 };
            let command = MetaCommand { now: Timestamp(1), leader, op };
            let expected = [&[2, 7, 3][..], bytes].concat();
            assert_eq!(codec::encode(&command), expected, "{command:?}");
            assert_eq!(codec::decode::<MetaCommand>("command", &expected).unwrap(), command);
        }
    }
}
