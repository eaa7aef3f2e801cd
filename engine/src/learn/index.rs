//! A lookup table by offer. It is read once for each offer of a decision.

use crate::keys::OfferKey;
use crate::profile::tallies::evidence::Tally;

/// A value that an [`Index`] can store. One value of the type is reserved to mark a free slot.
pub(super) trait Entry: Copy {
    const FREE: Self;

    fn is_free(&self) -> bool;
}

impl Entry for Tally {
    const FREE: Self = Tally { shown: 0, positive: 0 };

    /// Returns true if the tally has no impressions, which marks a free slot.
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

/// An open-addressing hash table keyed by offer. At least half of its slots are free.
#[derive(Clone, Debug, Default)]
pub(super) struct Index<T> {
    /// The table's slots. Their number is zero or a power of two.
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

    /// Returns the index of the offer's slot, or of the free slot where the offer belongs. The table is never full.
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
