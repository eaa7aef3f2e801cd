//! Ranking: finds a slot's best surviving offers by scanning chunks of offers in order of their upper score bounds.
//!
//! The result is exact: a chunk is skipped only if none of its offers can make the list. Equal scores rank by priority,
//! then business value.
//!
//! Each module uses only those before it: `arrivals` caches the tie breakers, `scorer` scores one offer, `ties` orders
//! equal offers, `scan` finds the best unpaced offers, and `pacing` adds the offers with paced caps.

mod arrivals;
pub(super) mod pacing;
mod scan;
mod scorer;
pub(super) mod ties;

use smallvec::SmallVec;

use crate::decide::context::Scratch;

pub(crate) use arrivals::KnownArrivals;
pub(crate) use scorer::{Ranked, Scorer};

impl Scorer<'_, '_, '_> {
    /// Returns the best `want` offers in `left`, best first. `usize::MAX` returns all.
    #[inline]
    pub(crate) fn best(&self, left: &[u64], want: usize, scratch: &mut Scratch) -> SmallVec<Ranked, 8> {
        if self.paced.lists.is_empty() || want == 0 {
            self.best_unpaced(left, want)
        } else {
            self.best_with_paced(left, want, scratch)
        }
    }
}
