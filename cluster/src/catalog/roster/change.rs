//! Applies log entries to the roster. Each change is either made completely or refused with a reason. After a refusal the caller keeps the previous
//! roster.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::level::Level;

use super::{Configured, GroupRecord, Members, NodeInfo, NodeRecord, NodeStanding, ReplicaRecord, Roster};
use crate::storage::identity::{FIRST_REPLICA, FOUNDER, first_replicas};
use crate::types::group::Group;
use crate::types::limits::{
    ENTRY_COMMANDS_MAX, NODES_MAX, PEER_ADDRESS_BYTES_MAX, REMOVED_NODES_MAX, SHARDS_MAX, ZONE_BYTES_MAX,
};

/// The number of replica ids reserved for each log entry, which is more than any entry needs.
const IDS_PER_ENTRY: u64 = 65_536;
const _: () = assert!(ENTRY_COMMANDS_MAX <= 4_096 && SHARDS_MAX < 1_024);

/// The range of node ids for each forced recovery of the meta group, so that ids in a lost log are never reused.
const NODE_IDS_PER_GENERATION: u64 = 1_000;

impl Roster {
    /// Returns the id for a joining node: 2, 3, 4 and so on. No id is ever reused, even after its node is removed.
    fn next_node_id(&self) -> u64 {
        let floor = self.generation(Group::Meta).saturating_mul(NODE_IDS_PER_GENERATION);
        self.nodes.keys().chain(self.removed.keys()).copied().fold(floor, u64::max).saturating_add(1)
    }

    /// Allocates a new, unique replica id for the entry at `index`.
    pub(super) fn next_id(&mut self, index: u64) -> u64 {
        self.last_id = index.saturating_mul(IDS_PER_ENTRY).max(self.last_id + 1);
        self.last_id
    }

    /// Admits a new node, or records the restart of a known one. Returns its node id and the id of its meta replica.
    pub(crate) fn enroll(&mut self, info: &NodeInfo, shards: u16, index: u64) -> Result<(u64, u64), String> {
        if let Some((node, _)) = self.removed.iter().find(|(_, disk)| **disk == info.disk) {
            return Err(format!(
                "this data directory belongs to node n{node}, which was removed; \
                 start the node on an empty directory to join as a new node"
            ));
        }
        let Some(node) = self.node_of_disk(info.disk) else {
            return self.admit(info, shards, index);
        };

        check(info, self.nodes.len() == 1)?;
        let replica = self.replica_on(Group::Meta, node);
        let replica = replica.ok_or_else(|| {
            format!(
                "node n{node} is being removed from the cluster; to join again, start it on an empty data directory"
            )
        })?;

        let record = self.nodes.get_mut(&node).expect("found by its disk");
        let last = record.info.boots;
        if info.boots < last {
            return Err(format!(
                "this data directory is an older copy of the disk of node n{node}: it records {} starts, but the \
                 cluster has seen {last}; start the node on an empty directory to join as a new node",
                info.boots
            ));
        }
        if info.boots == last && record.info != *info {
            return Err(format!(
                "start {last} of node n{node} is already registered with other addresses, so its data directory was \
                 copied; start the node on an empty directory to join as a new node"
            ));
        }

        if info.boots > last {
            self.successors.remove(&node);
            // The node may have started with another release. It reports its level again.
            self.able.remove(&node);
        }
        record.info = info.clone();
        Ok((node, replica))
    }

    fn admit(&mut self, info: &NodeInfo, shards: u16, index: u64) -> Result<(u64, u64), String> {
        check(info, self.nodes.is_empty())?;
        let record = NodeRecord { info: info.clone(), standing: NodeStanding::Up };

        if self.nodes.is_empty() && self.last_id == 0 {
            if shards == 0 {
                return Err("the cluster has not been created yet; retry once its first node has started".to_owned());
            }
            self.nodes.insert(FOUNDER, record);
            for (group, replica) in first_replicas(shards) {
                self.last_id = replica;
                self.replicas.insert(replica, ReplicaRecord { group, node: FOUNDER });
                let now = Members { voters: [replica].into(), learners: BTreeSet::new() };
                let leader = (group != Group::Meta).then_some(FOUNDER);
                self.groups.insert(group, GroupRecord { now, leader, ..GroupRecord::default() });
            }
            return Ok((FOUNDER, FIRST_REPLICA));
        }

        if self.nodes.len() >= NODES_MAX {
            return Err(format!("the cluster already has the maximum of {NODES_MAX} nodes; remove a node first"));
        }

        let node = self.next_node_id();
        let replica = self.next_id(index);
        let displaced = self.nodes.iter().filter(|(_, old)| old.info.peer_address == info.peer_address);
        self.successors.extend(displaced.map(|(old, _)| (*old, node)));
        self.nodes.insert(node, record);
        self.replicas.insert(replica, ReplicaRecord { group: Group::Meta, node });

        let meta = self.groups.entry(Group::Meta).or_default();
        let mut target = meta.meant().clone();
        target.learners.insert(replica);
        meta.aim(target);
        Ok((node, replica))
    }

    /// Sets a group's target members, by node. A node that has no replica of the group gets a new one.
    pub(crate) fn retarget(
        &mut self,
        group: Group,
        voters: &BTreeSet<u64>,
        learners: &BTreeSet<u64>,
        (leader, pinned): (Option<u64>, bool),
        index: u64,
    ) -> Result<(), String> {
        if !self.groups.contains_key(&group) {
            return Err(format!("{group} does not exist; `proffer cluster shards` lists the shards"));
        }
        if let Some(unknown) = voters.iter().chain(learners).find(|node| !self.nodes.contains_key(node)) {
            return Err(format!("node n{unknown} does not exist; `proffer cluster status` lists the nodes"));
        }
        if voters.is_empty() || !voters.is_disjoint(learners) {
            return Err(format!(
                "invalid placement for {group}: the voters {voters:?} are empty or overlap the learners {learners:?}; \
                 report this as a bug"
            ));
        }
        if let Some(leader) = leader.filter(|leader| !voters.contains(leader)) {
            return Err(format!(
                "node n{leader} is not a voter of {group}; \
                 choose one of the voters that `proffer cluster shards` lists"
            ));
        }

        let mut replicas = |nodes: &BTreeSet<u64>| nodes.iter().map(|node| self.place(group, *node, index)).collect();
        let target = Members { voters: replicas(voters), learners: replicas(learners) };
        let record = self.groups.get_mut(&group).expect("looked up above");
        (record.leader, record.pinned) = (leader, pinned && leader.is_some());
        record.aim(target);
        Ok(())
    }

    /// Returns the id of a group's replica on a node, and creates the replica if there is none.
    pub(super) fn place(&mut self, group: Group, node: u64, index: u64) -> u64 {
        self.replica_on(group, node).unwrap_or_else(|| {
            let replica = self.next_id(index);
            self.replicas.insert(replica, ReplicaRecord { group, node });
            replica
        })
    }

    /// Replaces the replicas that a node has abandoned. `given_up` has the highest abandoned replica id of each
    /// group. The old replicas leave once their leader reports a configuration without them. Returns the node's id and
    /// the id of its meta replica. Idempotent.
    ///
    /// # Errors
    /// If no replica could be replaced, because the groups have no other voter to copy their data from.
    pub(crate) fn replace(
        &mut self,
        disk: u128,
        given_up: &BTreeMap<Group, u64>,
        index: u64,
    ) -> Result<(u64, u64), String> {
        let node = self.node_of_disk(disk).ok_or(
            "this data directory does not belong to any node of the cluster; \
             start the node on an empty directory to join as a new node",
        )?;

        let mut replaced = 0;
        let mut alone = None;
        for (old, group) in self.given_up(node, given_up).collect::<Vec<_>>() {
            let record = &self.groups[&group];
            let is_alone = |members: &Members| members.voters.iter().eq([&old]);
            if is_alone(&record.now) || is_alone(record.meant()) {
                alone = Some((group, old));
                continue;
            }

            let new = self.next_id(index);
            self.replicas.insert(new, ReplicaRecord { group, node });
            let record = self.groups.get_mut(&group).expect("looked up above");
            let in_place = |replicas: &BTreeSet<u64>| {
                replicas.iter().map(|replica| if *replica == old { new } else { *replica }).collect()
            };
            let meant = record.meant();
            let target = Members { voters: in_place(&meant.voters), learners: in_place(&meant.learners) };
            record.aim(target);
            replaced += 1;
        }

        match (replaced, alone) {
            (0, Some((group, old))) => Err(format!(
                "the discarded replica {old} was the only voter of {group}, so it cannot be rebuilt; restore a backup \
                 into an empty directory with `proffer backup restore`"
            )),
            (_, _) => {
                let replica = self.replica_on(Group::Meta, node);
                Ok((
                    node,
                    replica.ok_or_else(|| {
                        format!(
                            "node n{node} is being removed from the cluster; \
                             to join again, start it on an empty data directory"
                        )
                    })?,
                ))
            }
        }
    }

    /// Records the configuration that a group's leader reports. If that leader knew the newest target, replicas in
    /// neither the configuration nor the target leave the roster.
    pub(crate) fn configure(&mut self, report: &Configured) -> Result<(), String> {
        let Configured { group, members, at, targets } = report;
        let founder = self.recovery(*group).map_or(0, |recovery| recovery.founder);
        if let Some(lost) = members.all().find(|replica| *replica < founder) {
            return Err(format!(
                "ignored an outdated membership report: replica {lost} predates the forced recovery of {group}; \
                 no action is needed"
            ));
        }

        let Some(record) = self.groups.get_mut(group) else {
            return Err(format!("{group} does not exist; `proffer cluster shards` lists the shards"));
        };
        let is_later = record.at < Some(*at) || (record.at == Some(*at) && record.heard < *targets);
        if !is_later || *targets > record.targets {
            return Err(format!(
                "ignored an outdated membership report: the members of {group} are already recorded at {:?}; \
                 no action is needed",
                record.at
            ));
        }
        if members.voters.is_empty() || members.all().count() > 2 * NODES_MAX {
            return Err(format!(
                "the membership report of {group} has no voters or too many members; report this as a bug"
            ));
        }

        (record.now, record.at) = (members.clone(), Some(*at));
        record.heard = record.heard.max(*targets);
        if record.target.as_ref() == Some(&record.now) {
            record.target = None;
        }

        if *targets == record.targets {
            let record = record.clone();
            let is_kept = |replica| record.now.contains(replica) || record.meant().contains(replica);
            self.replicas.retain(|replica, of| of.group != *group || is_kept(*replica));
        }
        self.configure_out(*group);
        Ok(())
    }

    /// Removes replicas that have left the roster from a group's target members.
    fn configure_out(&mut self, group: Group) {
        let Some(record) = self.groups.get_mut(&group) else { return };
        let exists = |replica: &u64| self.replicas.contains_key(replica);
        let existing = |replicas: &BTreeSet<u64>| replicas.iter().copied().filter(exists).collect();
        let meant = record.meant();
        let target = Members { voters: existing(&meant.voters), learners: existing(&meant.learners) };
        if target != *meant && !target.voters.is_empty() {
            record.aim(target);
        }
    }

    /// Records the highest feature level that the node on `disk` supports.
    ///
    /// # Errors
    /// If the cluster is already at a higher level.
    pub(crate) fn enable(&mut self, disk: u128, level: Level) -> Result<(), String> {
        let node = self.node_of_disk(disk).ok_or(
            "this data directory does not belong to any node of the cluster; \
             start the node on an empty directory to join as a new node",
        )?;
        if level < self.level {
            return Err(too_old("this node", level, self.level));
        }
        if level > Level::FIRST {
            self.able.insert(node, level)
        } else {
            self.able.remove(&node)
        };
        Ok(())
    }

    /// Raises the cluster's feature level.
    ///
    /// # Errors
    /// If a node does not support the level.
    pub(in crate::catalog) fn raise(&mut self, level: Level) -> Result<(), String> {
        if let Some(node) = self.nodes.keys().find(|node| self.able(**node) < level) {
            return Err(format!(
                "cannot raise the feature level to {level}, because node n{node} supports only level {}; upgrade it, \
                 or remove its --feature-level option",
                self.able(*node)
            ));
        }
        self.level = self.level.max(level);
        Ok(())
    }

    /// Clears the leaders that operators chose, so that leadership is balanced again.
    pub(in crate::catalog) fn unpin(&mut self) {
        self.groups.values_mut().for_each(|record| record.pinned = false);
    }

    /// Sets a node's intended state. A removal cannot be undone.
    pub(in crate::catalog) fn set_standing(&mut self, node: u64, standing: NodeStanding) -> Result<(), String> {
        let Some(record) = self.nodes.get_mut(&node) else {
            return Err(format!("node n{node} does not exist; `proffer cluster status` lists the nodes"));
        };
        if record.standing == NodeStanding::Removing && standing != NodeStanding::Removing {
            return Err(format!(
                "node n{node} is being removed, which cannot be undone; \
                 to join again, start it on an empty data directory"
            ));
        }
        record.standing = standing;
        Ok(())
    }

    /// Deletes a node that is being removed and holds no replicas. Its disk can never rejoin.
    pub(in crate::catalog) fn forget(&mut self, node: u64) -> Result<(), String> {
        let Some(record) = self.nodes.get(&node) else {
            return Err(format!("node n{node} does not exist; `proffer cluster status` lists the nodes"));
        };
        if record.standing != NodeStanding::Removing {
            return Err(format!(
                "cannot finish the removal of node n{node}, because no removal was requested; report this as a bug"
            ));
        }
        if let Some((replica, group)) = self.replicas_of(node).next() {
            return Err(format!(
                "node n{node} still has replica {replica} of {group}; its removal finishes once that replica has moved"
            ));
        }

        self.removed.insert(node, record.info.disk);
        self.nodes.remove(&node);
        self.able.remove(&node);
        self.successors.retain(|old, new| *old != node && *new != node);
        while self.removed.len() > REMOVED_NODES_MAX {
            self.removed.pop_first();
        }
        Ok(())
    }
}

impl GroupRecord {
    /// Sets the group's target members, or clears the target if the current members already match.
    fn aim(&mut self, target: Members) {
        let target = (target != self.now).then_some(target);
        if target != self.target {
            self.target = target;
            self.targets += 1;
        }
    }
}

/// Returns the reason for refusing a node that supports only level `can` in a cluster at feature level `at`.
/// `node` names the node for the reader, who may be on another one.
pub(crate) fn too_old(node: &str, can: Level, at: Level) -> String {
    format!(
        "the cluster is at feature level {at}, but {node} supports only level {can}; upgrade it, or remove its \
         --feature-level option"
    )
}

/// Checks that a node advertises a usable address. The only node of a cluster needs none.
fn check(info: &NodeInfo, is_alone: bool) -> Result<(), String> {
    for (what, address) in [("peer", &info.peer_address), ("http", &info.http_address)] {
        if address.len() > PEER_ADDRESS_BYTES_MAX {
            return Err(format!(
                "the node's {what} address is longer than {PEER_ADDRESS_BYTES_MAX} bytes; use a shorter host name"
            ));
        }
        if is_alone && address.is_empty() {
            continue;
        }
        let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty()).map(|(_, port)| port.parse::<u16>());
        let is_address = address.chars().all(|char| char.is_ascii_graphic()) && matches!(port, Some(Ok(1..)));
        if !is_address {
            return Err(format!(
                "the node's {what} address must have the form host:port, but is {address:?}; correct --advertise or \
                 --advertise-peer"
            ));
        }
    }
    if info.zone.len() > ZONE_BYTES_MAX || info.zone.chars().any(char::is_control) {
        return Err(format!("--zone must be at most {ZONE_BYTES_MAX} bytes long, without control characters"));
    }
    Ok(())
}
