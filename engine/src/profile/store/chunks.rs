//! A shard's tables of profiles, one for each slot.

use std::collections::VecDeque;

use hashbrown::HashTable;

use crate::profile::slots::Slot;
use crate::profile::store::by_slot::{BySlot, SPREAD};
use crate::profile::store::entry::StoredEntry;
use crate::time::Timestamp;

/// The profiles of one slot.
#[derive(Clone, Debug, Default)]
pub(super) struct Chunk {
    /// The profiles, by hash of tenant and customer. No result may depend on the iteration order.
    pub(super) table: HashTable<StoredEntry>,
    /// The next expiry time and the hash of each profile with data that expires, sorted.
    /// Most changes are near one of the two ends, and a tree would take twice the memory.
    due: VecDeque<(Timestamp, u64)>,
}

/// The chunks by slot. Clones share chunks and profiles.
pub(super) type Chunks = BySlot<Chunk>;

/// Returns a profile's slot, and its hash in the slot's table.
pub(super) fn locate(digest: u64) -> (Slot, u64) {
    // The table tells entries apart by their leading bits, in which the digests of a slot are equal.
    (Slot::of(digest), digest.wrapping_mul(SPREAD))
}

impl Chunks {
    /// Returns all entries, in an order that may differ between replicas.
    pub(super) fn entries(&self) -> impl Iterator<Item = &StoredEntry> {
        self.values().flat_map(|chunk| &chunk.table)
    }
}

impl Chunk {
    pub(super) fn first_due(&self) -> Option<Timestamp> {
        self.due.front().map(|(at, _)| *at)
    }

    pub(super) fn last_due(&self) -> Option<Timestamp> {
        self.due.back().map(|(at, _)| *at)
    }

    /// Returns each pair of expiry time and hash that is due at `now` once, earliest first.
    pub(super) fn due_at(&self, now: Timestamp) -> impl Iterator<Item = (Timestamp, u64)> {
        let mut last = None;
        let due = self.due.iter().copied().take_while(move |(at, _)| *at <= now);
        due.filter(move |pair| last.replace(*pair) != Some(*pair))
    }

    /// Changes the expiry time of the entry with this `hash`.
    pub(super) fn move_due(&mut self, hash: u64, old: Option<Timestamp>, new: Option<Timestamp>) {
        if let Some(place) = old.and_then(|at| self.due.binary_search(&(at, hash)).ok()) {
            self.due.remove(place);
        }

        // Doubling would leave a third of the memory unused.
        let spare = self.due.len() / 8 + 4;
        if self.due.len() == self.due.capacity() {
            self.due.reserve_exact(spare);
        } else if self.due.capacity() > 2 * (self.due.len() + spare) {
            self.due.shrink_to(self.due.len() + spare);
        }

        match new.map(|at| (at, hash)) {
            Some(new) if self.due.back().is_none_or(|last| *last <= new) => self.due.push_back(new),
            Some(new) => self.due.insert(self.due.partition_point(|known| *known <= new), new),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Two entries share each hash.
        #[test]
        fn the_due_list_has_the_last_expiry_of_each_entry(
            moves in prop::collection::vec((0..40_u64, prop::option::of(0..20_i64)), 0..300),
            now in 0..20_i64,
        ) {
            let mut chunk = Chunk::default();
            let mut expiries = BTreeMap::new();
            for (entry, at) in moves {
                let new = at.map(Timestamp);
                chunk.move_due(entry / 2, expiries.insert(entry, new).flatten(), new);
            }

            let all = BTreeSet::from_iter(expiries.iter().filter_map(|(entry, at)| Some(((*at)?, entry / 2))));
            prop_assert_eq!(chunk.first_due(), all.first().map(|(at, _)| *at));
            let due = Vec::from_iter(all.into_iter().filter(|(at, _)| at.0 <= now));
            prop_assert_eq!(Vec::from_iter(chunk.due_at(Timestamp(now))), due);
        }
    }
}
