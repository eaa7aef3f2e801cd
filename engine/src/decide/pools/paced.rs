//! The short lists of surviving offers that have a paced cap. Ranking scores these offers separately.

use std::cell::RefCell;

use crate::decide::context::SlotScope;
use crate::snapshot::offers::stock::{Stock, Stocked};
use crate::snapshot::{Part, bitset};

/// The remaining offers whose scores pacing reduces, because their cap units have a worth (price) above 0.
pub(crate) struct ShortLists<'b> {
    /// The stock caches of the snapshot's base block and delta block.
    pub(crate) stock: &'b RefCell<[Option<Stock>; 2]>,
    pub(crate) lists: Vec<ShortList>,
}

/// The paced offers that remain in one part of the snapshot, for one channel and placement.
pub(crate) struct ShortList {
    pub(crate) slot_scope: SlotScope,
    pub(crate) part: usize,
    /// True if the list also includes the remaining offers that the stock cache marks as paced.
    pub(crate) has_cached: bool,
    /// The list's offers that are not in the cache, ordered by position.
    pub(crate) uncached: Vec<(u32, Stocked)>,
}

impl ShortList {
    /// Returns the part's stock cache and its bitset of paced offers; `None` if this list does not use the cache.
    pub(crate) fn cached<'s>(&self, stocks: &'s [Option<Stock>; 2]) -> Option<(&'s Stock, &'s [u64])> {
        let stock = stocks[self.part].as_ref().filter(|_| self.has_cached)?;
        Some((stock, stock.paced()?))
    }

    /// Returns a paced offer's most expensive cap and total unit worth, or `None` if the offer is not paced.
    pub(crate) fn find(&self, stocks: &[Option<Stock>; 2], part: &Part, position: u32) -> Option<Stocked> {
        if let Some((stock, _)) = self.cached(stocks).filter(|(_, paced)| bitset::has(paced, position)) {
            return Some(stock.get(&part.block, position));
        }
        let index = self.uncached.binary_search_by_key(&position, |(position, _)| *position).ok()?;
        Some(self.uncached[index].1)
    }
}
