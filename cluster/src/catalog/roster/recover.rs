//! Recovery of a group that permanently lost its majority: one new replica replaces all its replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_engine::keys::Revision;
use proffer_engine::time::Timestamp;

use super::{Members, NodeStanding, Recover, Recovery, ReplicaRecord, Roster, SurvivingReplica};
use crate::types::group::Group;
use crate::types::limits::{RECOVERED_BY_BYTES_MAX, REMOVED_NODES_MAX};

impl Roster {
    /// Re-creates a group with one new replica on the survivor's node. All earlier replicas leave the group.
    pub(crate) fn recover(&mut self, recover: &Recover, at: Timestamp, revision: Revision) -> Result<(), String> {
        if recover.group == Group::Meta {
            return Err(
                "the catalog cannot be recovered on a running node; stop the node and use `proffer recover-meta`"
                    .to_owned(),
            );
        }
        let node = self.check_recover(recover)?;
        self.recreate_group(node, recover, at, revision);
        Ok(())
    }

    fn recreate_group(&mut self, node: u64, recover: &Recover, at: Timestamp, revision: Revision) {
        let group = recover.group;
        let founder = self.next_id(revision.0);
        self.replicas.retain(|_, of| of.group != group);
        self.replicas.insert(founder, ReplicaRecord { group, node });
        let record = self.groups.get_mut(&group).expect("checked above");
        record.now = Members { voters: [founder].into(), learners: BTreeSet::new() };
        (record.at, record.target) = (None, None);
        // Who led before knew of fewer.
        record.targets += 1;
        (record.leader, record.pinned) = (Some(node), false);
        self.recovered.insert(group, Recovery { of: recover.clone(), founder, at, revision });
    }

    /// Re-creates every group on the only surviving node of the cluster. The other nodes' disks can never rejoin.
    pub(in crate::catalog) fn begin_alone(
        &mut self,
        surviving: &SurvivingReplica,
        at: Timestamp,
        revision: Revision,
    ) -> Result<(), String> {
        let SurvivingReplica { node, found, by } = surviving;
        let record = self.nodes.get_mut(node).ok_or_else(|| {
            format!(
                "the catalog in this data directory does not list its own node n{node}; \
                 use another node's data directory, or restore a backup"
            )
        })?;
        record.standing = NodeStanding::Up;

        let groups: Vec<Group> = self.groups.keys().copied().collect();
        let mut recoveries = Vec::new();
        for group in groups {
            let generation = self.generation(group) + 1;
            let (survivor, last) = found.get(&group).copied().unwrap_or_default();
            let recover = Recover { group, generation, survivor, last, by: by.clone() };
            let has_no_slots = |shard| self.scaled.as_ref().is_some_and(|map| map.slots_of(shard).is_empty());
            match (found.contains_key(&group), group) {
                // A new shard has no data yet, and may not have reached this node.
                (false, Group::Shard(shard)) if has_no_slots(shard) => {}
                (false, _) => {
                    return Err(format!(
                        "this data directory has no data of {group}; \
                         use another node's data directory, or restore a backup"
                    ));
                }
                (true, _) if self.check_recover(&recover)? != *node => {
                    return Err(format!(
                        "replica {survivor} of {group} belongs to another node; \
                         use another node's data directory, or restore a backup"
                    ));
                }
                (true, _) => {}
            }
            recoveries.push(recover);
        }

        for recover in &recoveries {
            self.recreate_group(*node, recover, at, revision);
        }
        self.scaled.iter_mut().for_each(|map| Arc::make_mut(map).end_handover());

        for (other, record) in std::mem::take(&mut self.nodes) {
            if other == *node {
                self.nodes.insert(other, record);
            } else {
                self.removed.insert(other, record.info.disk);
            }
        }
        while self.removed.len() > REMOVED_NODES_MAX {
            self.removed.pop_first();
        }
        Ok(())
    }

    /// Checks that a group may be recovered from the surviving replica, and returns that replica's node.
    ///
    /// # Errors
    /// The reason why the group cannot be recovered.
    pub(crate) fn check_recover(&self, recover: &Recover) -> Result<u64, String> {
        let Recover { group, generation, survivor, by, .. } = recover;
        if !self.groups.contains_key(group) {
            return Err(format!("{group} does not exist; `proffer cluster shards` lists the shards"));
        }
        if *generation != self.generation(*group) + 1 {
            return Err(format!(
                "another request has just recovered {group}; check the result with `proffer cluster shards`"
            ));
        }
        if by.len() > RECOVERED_BY_BYTES_MAX {
            return Err(format!(
                "the name of the caller who requests a recovery must be at most {RECOVERED_BY_BYTES_MAX} bytes long; \
                 send the request with an API key instead of a token"
            ));
        }
        let held = self.replica(*survivor).filter(|of| of.group == *group);
        held.map(|of| of.node).ok_or_else(|| {
            format!(
                "replica {survivor} is no longer a member of {group}; \
                 run `proffer cluster recover` again, which chooses another replica"
            )
        })
    }
}
