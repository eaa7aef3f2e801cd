//! The roster (docs/adr/0012): the nodes of the cluster, the replicas on them, and the current and target members of each group. It is a pure part of
//! the meta group's state; only that group's entries change it.
//!
//! `change`, `recover` and `scale` apply those entries, and `stored` defines the roster's encoding.

pub(crate) mod change;
mod recover;
mod scale;
mod stored;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::keys::Revision;
use proffer_engine::level::Level;
use proffer_engine::profile::command::Position;
use proffer_engine::time::Timestamp;

use crate::types::group::Group;
use crate::types::limits::TERMS_PER_GENERATION;
use crate::types::sharding::ShardMap;

/// The description that a node gives of itself when it joins and at each start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeInfo {
    /// The unique id of the node's disk.
    pub disk: u128,
    /// The number of times that the node has started with this disk.
    pub boots: u64,
    /// The address for other nodes, as `host:port`. Empty while the node is alone and needs none.
    pub peer_address: String,
    /// The address for clients, as `host:port`. Empty while the node is alone.
    pub http_address: String,
    /// The node's failure zone, which may be empty. Nodes in one zone may fail together.
    pub zone: String,
}

/// The intended state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum NodeStanding {
    /// The node may hold replicas and lead groups.
    Up,
    /// The node's replicas move to other nodes, if there are any to take them.
    Draining,
    /// The node is leaving the cluster permanently.
    Removing,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeRecord {
    /// The description that the node gave at its last start.
    pub info: NodeInfo,
    /// The intended state of the node.
    pub standing: NodeStanding,
}

/// A replica in the roster: its group and its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaRecord {
    /// The replica's group.
    pub group: Group,
    /// The id of the node that hosts the replica.
    pub node: u64,
}

/// The members of one group, as replica ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Members {
    /// The ids of the replicas that vote.
    pub voters: BTreeSet<u64>,
    /// The replicas that receive all entries and do not vote.
    pub learners: BTreeSet<u64>,
}

impl Members {
    /// Returns true if the replica is a voter or a learner.
    pub fn contains(&self, replica: u64) -> bool {
        self.voters.contains(&replica) || self.learners.contains(&replica)
    }

    /// Returns all members, voters first.
    pub fn all(&self) -> impl Iterator<Item = u64> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }
}

/// A group's current and target members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct GroupRecord {
    /// The current members, as the group's leader last reported them.
    pub now: Members,
    /// The log position of the current members' configuration; `None` until a leader has reported one.
    pub at: Option<Position>,
    /// The target members; `None` if the current members match.
    pub target: Option<Members>,
    /// Number of times that the group's target members were changed.
    pub targets: u64,
    /// The value of `targets` that the group's leader knew when it last reported its members.
    pub heard: u64,
    /// The node that should lead.
    pub leader: Option<u64>,
    /// True if an operator chose the leader, so balancing leaves it in place.
    pub pinned: bool,
}

impl GroupRecord {
    /// Returns the group's target members, or its current members if there is no target.
    pub fn meant(&self) -> &Members {
        self.target.as_ref().unwrap_or(&self.now)
    }
}

/// A group leader's report of its committed Raft configuration, outside any joint consensus.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Configured {
    /// The reporting group.
    pub group: Group,
    /// The group's members.
    pub members: Members,
    /// The position of the configuration in the group's log.
    pub at: Position,
    /// The value of [`GroupRecord::targets`] that the leader knew before it read the configuration.
    pub targets: u64,
}

/// A request to re-create a group that permanently lost its majority, from the best surviving replica.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Recover {
    /// The group to recover.
    pub group: Group,
    /// The group's new generation, which counts its forced recoveries. A new cluster starts at 0.
    pub generation: u64,
    /// The surviving replica with the most advanced log.
    pub survivor: u64,
    /// The last position in the survivor's log.
    pub last: Position,
    /// The requester of the recovery: an API key's id, and its tenant.
    pub by: String,
}

/// The only surviving node of a cluster, with the replicas on its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SurvivingReplica {
    /// The node's id.
    pub(crate) node: u64,
    /// For each group, the replica on that node and the last position in its log.
    pub(crate) found: BTreeMap<Group, (u64, Position)>,
    /// The name of whoever requested the recovery.
    pub(crate) by: String,
}

/// The record of a group's latest forced recovery.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// The recovery request, with the surviving replica and the requester.
    pub of: Recover,
    /// The first replica of this generation, on the survivor's node. Replicas of earlier generations have lower ids.
    pub founder: u64,
    /// Time of the recovery, in cluster time.
    pub at: Timestamp,
    /// The catalog revision of the recovery's log entry. No node decides until it has applied this revision.
    pub revision: Revision,
}

impl Recovery {
    /// Returns the Raft term above which the recovered group starts. No leader from before the recovery reaches it.
    pub fn term_floor(&self) -> u64 {
        self.of.generation.saturating_mul(TERMS_PER_GENERATION)
    }
}

/// The cluster's nodes, replicas and groups. Equal rosters encode to equal bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    nodes: BTreeMap<u64, NodeRecord>,
    replicas: BTreeMap<u64, ReplicaRecord>,
    groups: BTreeMap<Group, GroupRecord>,
    /// The disk ids of removed nodes, by node id. These disks can never rejoin.
    removed: BTreeMap<u64, u128>,
    /// The latest recovery of each group that has been recovered.
    recovered: BTreeMap<Group, Recovery>,
    /// The feature level that the cluster is at.
    level: Level,
    /// The highest feature level that each node supports. Nodes that support only the first level are left out.
    able: BTreeMap<u64, Level>,
    /// Maps an old node to the new node that joined at its peer address, until the old node restarts.
    successors: BTreeMap<u64, u64>,
    /// The shard map; `None` while the cluster has the shards that it was founded with.
    scaled: Option<Arc<ShardMap>>,
    /// The number of shards up to which the cluster scales by itself; `None` for the default.
    autoscale: Option<u16>,
    last_id: u64,
}

impl Roster {
    /// Returns a roster with no nodes, and with this roster's feature level and settings.
    pub(super) fn without_nodes(&self) -> Self {
        Roster { level: self.level, autoscale: self.autoscale, ..Roster::default() }
    }

    /// Returns all nodes, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = (u64, &NodeRecord)> {
        self.nodes.iter().map(|(node, record)| (*node, record))
    }

    /// Returns the node with this id.
    pub fn node(&self, node: u64) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    /// Returns the id of the node that owns a disk. O(nodes).
    pub fn node_of_disk(&self, disk: u128) -> Option<u64> {
        self.nodes.iter().find(|(_, record)| record.info.disk == disk).map(|(node, _)| *node)
    }

    /// Returns pairs of an old node and the new node that has taken over its peer address.
    pub fn successions(&self) -> impl Iterator<Item = (u64, u64)> {
        let address = |node| self.node(node).map(|record| &record.info.peer_address);
        let all = self.successors.iter().map(|(old, new)| (*old, *new));
        all.filter(move |(old, new)| address(*old).is_some() && address(*old) == address(*new))
    }

    /// Returns true if the roster has recorded this boot of a disk. If not, it may be older than the roster that
    /// the node acted on before its restart. O(nodes).
    pub fn knows_start(&self, disk: u128, boots: u64) -> bool {
        self.nodes.values().any(|record| (record.info.disk, record.info.boots) == (disk, boots))
    }

    /// Returns all replicas, ordered by id.
    pub fn replicas(&self) -> impl Iterator<Item = (u64, ReplicaRecord)> {
        self.replicas.iter().map(|(replica, record)| (*replica, *record))
    }

    /// Returns the replica with this id.
    pub fn replica(&self, replica: u64) -> Option<ReplicaRecord> {
        self.replicas.get(&replica).copied()
    }

    /// Returns the id and group of each replica that is assigned to a node. O(replicas).
    pub fn replicas_of(&self, node: u64) -> impl Iterator<Item = (u64, Group)> {
        let on_node = move |(_, record): &(&u64, &ReplicaRecord)| record.node == node;
        self.replicas.iter().filter(on_node).map(|(replica, record)| (*replica, record.group))
    }

    /// Returns the id of a group's replica on a node, or of the newest replica if the node has several. O(replicas).
    pub fn replica_on(&self, group: Group, node: u64) -> Option<u64> {
        self.replicas_of(node).filter(|(_, of)| *of == group).last().map(|(replica, _)| replica)
    }

    /// Returns the replicas that a node should hold but has abandoned. `given_up` has the highest such id by group.
    /// O(replicas).
    pub fn given_up(&self, node: u64, given_up: &BTreeMap<Group, u64>) -> impl Iterator<Item = (u64, Group)> {
        self.replicas_of(node).filter(|(replica, group)| {
            let is_meant = self.groups.get(group).is_some_and(|record| record.meant().contains(*replica));
            is_meant && given_up.get(group).is_some_and(|newest| replica <= newest)
        })
    }

    /// Returns the node that hosts a replica.
    pub fn node_of(&self, replica: u64) -> Option<u64> {
        self.replicas.get(&replica).map(|record| record.node)
    }

    /// Returns the nodes that host these replicas. Replicas that have left are skipped.
    pub fn nodes_of(&self, replicas: &BTreeSet<u64>) -> BTreeSet<u64> {
        replicas.iter().filter_map(|replica| self.node_of(*replica)).collect()
    }

    /// Returns true if a replica has left its group permanently, so its node may delete its data. Returns false for a
    /// replica that is newer than this roster.
    pub fn has_left(&self, replica: u64) -> bool {
        replica <= self.last_id && !self.replicas.contains_key(&replica)
    }

    /// Returns all groups with their records.
    pub fn groups(&self) -> impl Iterator<Item = (Group, &GroupRecord)> {
        self.groups.iter().map(|(group, record)| (*group, record))
    }

    /// Returns a group's record.
    pub fn group(&self, group: Group) -> Option<&GroupRecord> {
        self.groups.get(&group)
    }

    /// Returns the groups that had a forced recovery, each with its latest recovery.
    pub fn recoveries(&self) -> impl Iterator<Item = (Group, &Recovery)> {
        self.recovered.iter().map(|(group, recovery)| (*group, recovery))
    }

    /// Returns a group's latest forced recovery; `None` if it never had one.
    pub fn recovery(&self, group: Group) -> Option<&Recovery> {
        self.recovered.get(&group)
    }

    /// Returns a group's generation: the number of its forced recoveries.
    pub fn generation(&self, group: Group) -> u64 {
        self.recovery(group).map_or(0, |recovery| recovery.of.generation)
    }

    /// Returns true if a group was recovered and has had no leader since.
    pub fn is_unborn(&self, group: Group) -> bool {
        self.recovered.contains_key(&group) && self.group(group).is_some_and(|record| record.at.is_none())
    }

    /// Returns the removed nodes with their disk ids. The oldest removals are forgotten.
    pub fn removed(&self) -> impl Iterator<Item = (u64, u128)> {
        self.removed.iter().map(|(node, disk)| (*node, *disk))
    }

    /// Returns the cluster's feature level. Every node supports it, and a node that does not is refused.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Returns the highest feature level that a node has reported to support.
    pub fn able(&self, node: u64) -> Level {
        self.able.get(&node).copied().unwrap_or_default()
    }

    /// Returns the highest feature level that all nodes support. O(nodes).
    pub fn able_all(&self) -> Level {
        self.nodes.keys().map(|node| self.able(*node)).min().unwrap_or_default()
    }

    /// Returns the shard map; `None` while the cluster has the shards that it was founded with.
    pub fn scaled(&self) -> Option<&Arc<ShardMap>> {
        self.scaled.as_ref()
    }

    /// Returns the highest replica id ever assigned.
    pub fn last_id(&self) -> u64 {
        self.last_id
    }
}
