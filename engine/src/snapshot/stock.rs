//! A cache of the offers whose global caps all have a unit in this shard, with the worth of those units.
//!
//! A lookup in the escrow costs as much as ranking an offer, and a decision needs one for each survivor with a global cap.
//! The cache fills as decisions ask. It empties when the escrow's [stamp](crate::profile::view::EscrowView::stamp), the minute or the segment changes.

use std::sync::Arc;

use super::bitset::{self, Bits};
use super::segment::Segment;
use crate::budget::worth::Worth;
use crate::keys::CapKey;
use crate::time::Span;

/// The dearest paced cap of an offer, and the worth of one unit of each of its caps together. A worth of 0 names no cap.
pub(crate) type Stocked = (CapKey, Worth);

/// The cache of one segment.
#[derive(Clone, Debug)]
pub(crate) struct Stock {
    /// The segment's offers with a global cap. The pointer identifies the segment.
    capped: Arc<Bits>,
    /// The stamp and the minute for which the entries hold.
    valid: Option<(u64, Span)>,
    /// The positions that have an entry.
    known: Vec<u64>,
    /// An offer's entry has the index of its first cap among the segment's caps.
    entries: Vec<Stocked>,
}

impl Stock {
    /// Returns the cache of a segment in `slot`, empty unless it was filled under the same stamp in this minute. O(1), or O(words) if it empties.
    /// Returns `None` if the segment has no global cap.
    pub(crate) fn follow<'s>(
        slot: &'s mut Option<Stock>,
        segment: &Segment,
        stamp: u64,
        minute: Span,
    ) -> Option<&'s mut Stock> {
        let capped = segment.global_caps.as_ref()?;
        slot.take_if(|stock| !Arc::ptr_eq(&stock.capped, capped));
        let stock = slot.get_or_insert_with(|| Stock {
            capped: Arc::clone(capped),
            valid: None,
            known: vec![0; capped.0.len()],
            entries: vec![(CapKey(0), Worth::ZERO); segment.caps.items().len()],
        });
        if stock.valid.replace((stamp, minute)) != Some((stamp, minute)) {
            stock.known.fill(0);
        }
        Some(stock)
    }

    /// Returns the positions of one word that have an entry.
    #[inline]
    pub(crate) fn known(&self, word: usize) -> u64 {
        self.known[word]
    }

    /// Returns the entry of a position that has one.
    #[inline]
    pub(crate) fn get(&self, segment: &Segment, position: u32) -> Stocked {
        self.entries[segment.caps.range(position).start]
    }

    /// Notes that all global caps of an offer have a unit, in every slot and for the whole minute.
    pub(crate) fn put(&mut self, segment: &Segment, position: u32, stocked: Stocked) {
        self.entries[segment.caps.range(position).start] = stocked;
        bitset::set(&mut self.known, position);
    }
}
