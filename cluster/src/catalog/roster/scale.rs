//! Adds shards to the roster, and records the handovers of slots to them (docs/adr/0061).

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_engine::keys::ShardId;

use super::{GroupRecord, Members, Roster};
use crate::types::group::Group;
use crate::types::limits::{AUTOSCALE_SHARDS_MAX, SHARDS_MAX};
use crate::types::sharding::{MapStep, ShardMap};

impl Roster {
    /// Returns the number of shards.
    pub fn shards(&self) -> u16 {
        self.groups.keys().filter(|group| **group != Group::Meta).count() as u16
    }

    /// Returns the number of shards up to which the cluster scales by itself; 0 if it never does.
    pub fn autoscale(&self) -> u16 {
        self.autoscale.unwrap_or(AUTOSCALE_SHARDS_MAX)
    }

    pub(in crate::catalog) fn set_autoscale(&mut self, shards: u16) -> Result<(), String> {
        if shards > SHARDS_MAX {
            return Err(format!("a cluster can have at most {SHARDS_MAX} shards, but {shards} were requested"));
        }
        self.autoscale = Some(shards);
        Ok(())
    }

    /// Checks that the number of shards may be raised to `shards` now.
    ///
    /// # Errors
    /// The reason why the cluster cannot be scaled.
    pub(crate) fn check_scale(&self, shards: u16) -> Result<(), String> {
        let now = self.shards();
        match self.scaled.as_ref().map_or(0, |map| map.slots_to_move()) {
            1.. => Err(format!("the cluster is still scaling to {now} shards; run `proffer cluster wait`, then retry")),
            0 if shards == now => {
                Err(format!("the number of shards is already {now}; give a larger number to add shards"))
            }
            0 if shards < now => Err(format!(
                "the cluster has {now} shards: only `proffer backup restore --shards` can lower that number"
            )),
            0 if shards > SHARDS_MAX => {
                Err(format!("a cluster can have at most {SHARDS_MAX} shards, but {shards} were requested"))
            }
            0 => Ok(()),
        }
    }

    /// Adds one shard without slots for each item of `placed`, which has the nodes of its voters and its first leader.
    pub(in crate::catalog) fn scale(
        &mut self,
        shards: u16,
        placed: &[(BTreeSet<u64>, Option<u64>)],
        index: u64,
    ) -> Result<(), String> {
        self.check_scale(shards)?;

        let before = self.shards();
        let is_possible = |(nodes, _): &(BTreeSet<u64>, _)| {
            !nodes.is_empty() && nodes.iter().all(|node| self.nodes.contains_key(node))
        };
        if placed.len() != usize::from(shards - before) || !placed.iter().all(is_possible) {
            return Err("the cluster's nodes or shards changed while the scaling was planned; try again".to_owned());
        }

        for (shard, (nodes, leader)) in (before..shards).zip(placed) {
            let group = Group::Shard(ShardId(shard));
            let voters = nodes.iter().map(|node| self.place(group, *node, index)).collect();
            let now = Members { voters, learners: BTreeSet::new() };
            self.groups.insert(group, GroupRecord { now, leader: *leader, ..GroupRecord::default() });
        }

        Arc::make_mut(self.scaled.get_or_insert_with(|| Arc::new(ShardMap::even(before)))).grow(shards);
        Ok(())
    }

    /// Applies a step of a handover to the shard map.
    pub(in crate::catalog) fn hand_over(&mut self, epoch: u64, step: &MapStep) -> Result<(), String> {
        let mut map = ShardMap::clone(
            self.scaled
                .as_ref()
                .ok_or("received a step to move hash slots, but the cluster was never scaled; report this as a bug")?,
        );
        map.advance(epoch, step, |shard| self.generation(Group::Shard(shard)))?;
        self.scaled = Some(Arc::new(map));
        Ok(())
    }

    /// Returns a copy with groups that have no members yet, up to `shards` shards, for planning their placement.
    pub(in crate::catalog) fn with_unplaced(&self, shards: u16) -> Roster {
        let mut roster = self.clone();
        roster
            .groups
            .extend((self.shards()..shards).map(|shard| (Group::Shard(ShardId(shard)), GroupRecord::default())));
        roster
    }
}
