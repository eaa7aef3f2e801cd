//! The roster's encoding: its rows in order, in pieces of bounded size.

use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::codec::{self, DecodeError};
use proffer_engine::level::Level;

use super::{GroupRecord, NodeRecord, Recovery, ReplicaRecord, Roster};
use crate::catalog::stored::{decode_rows, encode_rows};
use crate::types::group::Group;
use crate::types::sharding::ShardMap;

/// One stored row of the roster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
enum RosterRow {
    Node(u64, NodeRecord),
    Replica(u64, ReplicaRecord),
    Group(Group, GroupRecord),
    Removed(u64, u128),
    Recovered(Group, Recovery),
    /// The feature level, if it is not the first.
    Level(Level),
    Able(u64, Level),
    Successor(u64, u64),
    Scaled(Arc<ShardMap>),
    Autoscale(u16),
}

impl Roster {
    /// Returns the number of rows that the roster is stored as.
    pub(crate) fn len(&self) -> u64 {
        let tables = [self.nodes.len(), self.replicas.len(), self.groups.len(), self.removed.len()];
        let later =
            [self.recovered.len(), usize::from(self.level > Level::FIRST), self.able.len(), self.successors.len()];
        tables
            .into_iter()
            .chain(later)
            .chain([self.scaled.is_some(), self.autoscale.is_some()].map(usize::from))
            .sum::<usize>() as u64
    }

    fn parts(&self) -> impl Iterator<Item = RosterRow> + '_ {
        let nodes = self.nodes.iter().map(|(node, record)| RosterRow::Node(*node, record.clone()));
        let replicas = self.replicas.iter().map(|(replica, record)| RosterRow::Replica(*replica, *record));
        let groups = self.groups.iter().map(|(group, record)| RosterRow::Group(*group, record.clone()));
        let removed = self.removed.iter().map(|(node, disk)| RosterRow::Removed(*node, *disk));
        let recovered = self.recovered.iter().map(|(group, recovery)| RosterRow::Recovered(*group, recovery.clone()));
        let level = (self.level > Level::FIRST).then_some(RosterRow::Level(self.level));
        let able = self.able.iter().map(|(node, level)| RosterRow::Able(*node, *level));
        let successors = self.successors.iter().map(|(old, new)| RosterRow::Successor(*old, *new));

        nodes
            .chain(replicas)
            .chain(groups)
            .chain(removed)
            .chain(recovered)
            .chain(level)
            .chain(able)
            .chain(successors)
            .chain(self.scaled.clone().map(RosterRow::Scaled))
            .chain(self.autoscale.map(RosterRow::Autoscale))
    }

    /// Encodes the roster as pieces, which must be decoded in order.
    pub(in crate::catalog) fn encode_pieces(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        encode_rows("roster", self.parts(), codec::decoded_size)
    }

    /// Decodes a roster of `parts` rows from the next pieces.
    pub(in crate::catalog) fn decode_pieces(
        parts: u64,
        last_id: u64,
        pieces: &mut impl Iterator<Item = Vec<u8>>,
    ) -> Result<Self, DecodeError> {
        let mut roster = Roster { last_id, ..Roster::default() };
        while roster.len() < parts {
            for part in decode_rows("roster", pieces.next())? {
                if !roster.restore(part) {
                    return Err(DecodeError::new(
                        "roster",
                        "the stored cluster membership has a duplicate record; report this as a bug".to_owned(),
                    ));
                }
            }
        }
        Ok(roster)
    }

    fn restore(&mut self, part: RosterRow) -> bool {
        match part {
            RosterRow::Node(node, record) => self.nodes.insert(node, record).is_none(),
            RosterRow::Replica(replica, record) => self.replicas.insert(replica, record).is_none(),
            RosterRow::Group(group, record) => self.groups.insert(group, record).is_none(),
            RosterRow::Removed(node, disk) => self.removed.insert(node, disk).is_none(),
            RosterRow::Recovered(group, recovery) => self.recovered.insert(group, recovery).is_none(),
            RosterRow::Level(level) => std::mem::replace(&mut self.level, level) == Level::FIRST,
            RosterRow::Able(node, level) => self.able.insert(node, level).is_none(),
            RosterRow::Successor(old, new) => self.successors.insert(old, new).is_none(),
            RosterRow::Scaled(map) => self.scaled.replace(map).is_none(),
            RosterRow::Autoscale(shards) => self.autoscale.replace(shards).is_none(),
        }
    }
}
