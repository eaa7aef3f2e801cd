//! [`BySlot`]: a table with one shared value for each slot.

use std::sync::Arc;

use hashbrown::HashTable;

use crate::profile::slots::Slot;

/// An odd number that spreads the low bits of a factor over the high bits of the product (Fibonacci hashing).
pub(super) const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;

/// The values of some slots. Clones share the values, and a write copies only the value that it changes.
///
/// A lookup reads two cache lines of the table. In a tree, it would read about eight.
#[derive(Clone, Debug, Default)]
pub(super) struct BySlot<T>(HashTable<(Slot, Arc<T>)>);

fn hash_of(slot: Slot) -> u64 {
    u64::from(slot.0).wrapping_mul(SPREAD)
}

impl<T: Clone + Default> BySlot<T> {
    pub(super) fn get(&self, slot: Slot) -> Option<&T> {
        self.0.find(hash_of(slot), |(known, _)| *known == slot).map(|(_, value)| &**value)
    }

    /// Returns a slot's value for a change. Creates the value, or copies it if a clone shares it.
    pub(super) fn change(&mut self, slot: Slot) -> &mut T {
        let place = self.0.entry(hash_of(slot), |(known, _)| *known == slot, |(known, _)| hash_of(*known));
        Arc::make_mut(&mut place.or_insert_with(|| (slot, Arc::default())).into_mut().1)
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        if let Ok(place) = self.0.find_entry(hash_of(slot), |(known, _)| *known == slot) {
            place.remove();
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(Slot) -> bool) {
        self.0.retain(|(slot, _)| stays(*slot));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the slots that have a value, in ascending order.
    pub(super) fn slots(&self) -> Vec<Slot> {
        let mut slots = Vec::from_iter(self.0.iter().map(|(slot, _)| *slot));
        slots.sort_unstable();
        slots
    }

    /// Returns the values, in an order that may differ between replicas.
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| &**value)
    }
}
