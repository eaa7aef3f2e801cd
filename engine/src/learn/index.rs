//! A lookup table by offer. It is read once for each offer of a decision.

use crate::keys::OfferKey;
use crate::profile::tallies::evidence::Tally;

/// An entry of a table. One value is reserved to mark a free position.
pub(super) trait Entry: Copy {
    const FREE: Self;

    fn is_free(&self) -> bool;
}

impl Entry for Tally {
    const FREE: Self = Tally { shown: 0, positive: 0 };

    /// One that was never shown.
    fn is_free(&self) -> bool {
        self.shown == 0
    }
}

impl Entry for f64 {
    const FREE: Self = f64::NAN;

    fn is_free(&self) -> bool {
        self.is_nan()
    }
}

/// Entries by offer, in a table of which at least half is free.
#[derive(Clone, Debug, Default)]
pub(super) struct Index<T> {
    /// A power of two of them, or none.
    slots: Vec<(OfferKey, T)>,
}

impl<T: Entry> Index<T> {
    pub(super) const EMPTY: Self = Index { slots: Vec::new() };

    /// Builds the table from entries, none of which may be the marker of a free position.
    pub(super) fn new(entries: impl Iterator<Item = (OfferKey, T)> + Clone) -> Self {
        let len = entries.clone().count();
        if len == 0 {
            return Index::EMPTY;
        }
        let mut index = Index { slots: vec![(OfferKey::default(), T::FREE); (2 * len).next_power_of_two()] };
        for (offer, entry) in entries {
            let place = index.place(offer);
            index.slots[place] = (offer, entry);
        }
        index
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The offer's slot, or the free one where it belongs. The table is never full, so there is one.
    fn place(&self, offer: OfferKey) -> usize {
        let mask = self.slots.len() - 1;
        // Keys are given one after the other: an odd factor spreads them evenly.
        let mut place = offer.0.wrapping_mul(0x9E37_79B1) as usize & mask;
        while !self.slots[place].1.is_free() && self.slots[place].0 != offer {
            place = (place + 1) & mask;
        }
        place
    }

    pub(super) fn find(&self, offer: OfferKey) -> Option<T> {
        if self.slots.is_empty() {
            return None;
        }
        let (_, entry) = self.slots[self.place(offer)];
        (!entry.is_free()).then_some(entry)
    }
}
