//! A cache of the offers whose global caps all have a unit in this shard, with the worth of those units.
//!
//! A lookup in the escrow costs as much as ranking an offer, and a decision needs one for each survivor with a global cap.
//! The cache fills as decisions ask. It empties when the escrow's [stamp](crate::profile::state::view::EscrowView::stamp), the minute or the block changes.
//! It also keeps the paced offers sorted by their bounds, so that a decision looks only at the first few.

use std::sync::Arc;

use super::block::OfferBlock;
use crate::budget::worth::Worth;
use crate::keys::CapKey;
use crate::snapshot::bitset::{self, Bits};
use crate::time::Span;

/// An offer's most expensive paced cap, and the total worth of one unit of each cap. At worth 0 the key is unused.
pub(crate) type Stocked = (CapKey, Worth);

/// Maximum number of sort orders in a cache. Decisions that need another order sort their own candidates.
const ORDERS_MAX: usize = 4;

/// A paced offer with an upper bound on its score after pacing. Ordered by the bound, then by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bounded {
    /// The bound, as the bits of a positive `f64`. The bits compare in the same order as the number.
    max_score: u64,
    pub(crate) position: u32,
    pub(crate) worth: Worth,
}

impl Bounded {
    /// Bounds an offer's paced score; `None` if it cannot be positive. `lift` is the largest factor on `linear` scores.
    #[inline]
    pub(crate) fn new(linear: &[f64], lift: f64, position: u32, worth: Worth) -> Option<Self> {
        // `min` turns 0 × ∞, which bounds nothing, into ∞.
        let max_score = (linear[position as usize] * lift).min(f64::INFINITY) - worth.score();
        (max_score > 0.0).then_some(Bounded { max_score: max_score.to_bits(), position, worth })
    }

    /// Returns the upper bound of the offer's score after pacing.
    #[inline]
    pub(crate) fn max_score(self) -> f64 {
        f64::from_bits(self.max_score)
    }
}

/// The cached paced offers, sorted by score bound for one scoring plan and one customer-specific factor (`lift`).
#[derive(Clone, Debug)]
struct Order {
    /// The plan's scores. The pointer identifies the plan.
    linear: Arc<[f64]>,
    lift: f64,
    /// The number of the cache's `arrivals` already merged into `offers`.
    seen: usize,
    /// The paced offers, sorted by ascending bound.
    offers: Vec<Bounded>,
}

impl Order {
    /// Merges `new` into the sorted offers. Each existing offer moves at most once.
    fn add(&mut self, mut new: Vec<Bounded>) {
        new.sort_unstable();
        let mut end = self.offers.len();
        self.offers.extend_from_slice(&new);
        for (before, offer) in new.into_iter().enumerate().rev() {
            let place = self.offers[..end].partition_point(|other| *other < offer);
            self.offers.copy_within(place..end, place + before + 1);
            self.offers[place + before] = offer;
            end = place;
        }
    }
}

/// A cache of the offers of one block whose global caps all have a unit available.
#[derive(Clone, Debug)]
pub(crate) struct Stock {
    /// The block's offers with a global cap. The pointer identifies the block.
    capped: Arc<Bits>,
    /// The escrow's change stamp and the minute for which the cached entries are valid.
    valid: Option<(u64, Span)>,
    /// A bitset of the offers that have a cached entry.
    known: Vec<u64>,
    /// The cached entries. Each offer's entry is stored at the index of its first cap in the block.
    entries: Vec<Stocked>,
    /// The positions whose entry has a worth above 0.
    paced: Vec<u64>,
    /// The positions in `paced`, in insertion order.
    arrivals: Vec<u32>,
    orders: Vec<Order>,
}

impl Stock {
    /// Returns the block's cache in `slot`, emptied first if `stamp` or `minute` changed. O(1), or O(words) to empty.
    /// Returns `None` if the block has no global cap.
    pub(crate) fn follow<'s>(
        slot: &'s mut Option<Stock>,
        block: &OfferBlock,
        stamp: u64,
        minute: Span,
    ) -> Option<&'s mut Stock> {
        let capped = block.global_caps.as_ref()?;
        slot.take_if(|stock| !Arc::ptr_eq(&stock.capped, capped));
        let stock = slot.get_or_insert_with(|| Stock {
            capped: Arc::clone(capped),
            valid: None,
            known: vec![0; capped.0.len()],
            entries: vec![(CapKey(0), Worth::ZERO); block.caps.items().len()],
            paced: vec![0; capped.0.len()],
            arrivals: Vec::new(),
            orders: Vec::new(),
        });
        if stock.valid.replace((stamp, minute)) != Some((stamp, minute)) {
            stock.known.fill(0);
            stock.paced.fill(0);
            stock.arrivals.clear();
            stock.orders.clear();
        }
        Some(stock)
    }

    /// Returns a bitset of the offers that have a cached entry.
    #[inline]
    pub(crate) fn known(&self) -> &[u64] {
        &self.known
    }

    /// Returns the positions whose entry has a worth above 0, if there are any.
    #[inline]
    pub(crate) fn paced(&self) -> Option<&[u64]> {
        (!self.arrivals.is_empty()).then_some(&self.paced)
    }

    /// Returns the cached entry of the offer at `position`, which must have one.
    #[inline]
    pub(crate) fn get(&self, block: &OfferBlock, position: u32) -> Stocked {
        self.entries[block.caps.range(position).start]
    }

    /// Caches that every global cap of an uncached offer has a unit, in all slots and for the whole minute.
    pub(crate) fn put(&mut self, block: &OfferBlock, position: u32, stocked: Stocked) {
        self.entries[block.caps.range(position).start] = stocked;
        bitset::set(&mut self.known, position);
        if stocked.1 != Worth::ZERO {
            bitset::set(&mut self.paced, position);
            self.arrivals.push(position);
        }
    }

    /// Returns the paced offers among `left`, with their entries.
    pub(crate) fn paced_among(&self, block: &OfferBlock, left: &[u64]) -> impl Iterator<Item = (u32, Stocked)> {
        let words = left.iter().zip(&self.paced).enumerate();
        let positions = words.flat_map(|(index, (left, paced))| bitset::ones_of(left & paced, index as u32 * 64));
        positions.map(|position| (position, self.get(block, position)))
    }

    /// Sorts the paced offers by score bound, for the scores `linear` times `lift`. O(1) unless entries were added.
    /// Returns the index to pass to [`Stock::order`], or `None` if the cache has no room for another sort order.
    pub(crate) fn sort(&mut self, block: &OfferBlock, linear: &Arc<[f64]>, lift: f64) -> Option<usize> {
        let fits = |order: &Order| Arc::ptr_eq(&order.linear, linear) && order.lift.to_bits() == lift.to_bits();
        let number = self.orders.iter().position(fits).unwrap_or(self.orders.len());
        if number == ORDERS_MAX {
            return None;
        }
        if number == self.orders.len() {
            self.orders.push(Order { linear: Arc::clone(linear), lift, seen: 0, offers: Vec::new() });
        }

        let seen = std::mem::replace(&mut self.orders[number].seen, self.arrivals.len());
        if seen < self.arrivals.len() {
            let bounded = |position: &u32| Bounded::new(linear, lift, *position, self.get(block, *position).1);
            let new = self.arrivals[seen..].iter().filter_map(bounded).collect();
            self.orders[number].add(new);
        }
        Some(number)
    }

    /// Returns the paced offers in the sort order with this index, highest score bound last.
    #[inline]
    pub(crate) fn order(&self, number: usize) -> &[Bounded] {
        &self.orders[number].offers
    }
}
