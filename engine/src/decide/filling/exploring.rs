//! Exploration by a score node's `epsilon`: a share of the decisions ranks its offers in uniformly random order.

use smallvec::SmallVec;

use crate::decide::filling::state::Filling;
use crate::decide::rank::{Ranked, Scorer};
use crate::learn::{Draws, Purpose};
use crate::snapshot::bitset;

impl Filling<'_, '_> {
    /// Returns the share of such decisions that explore. A control group that is ranked by priority never does.
    pub(super) fn epsilon(&self) -> f64 {
        if self.evaluation.by_priority { 0.0 } else { self.evaluation.flow.epsilon }
    }

    /// Returns true if this decision explores.
    #[inline]
    pub(crate) fn explores(&self) -> bool {
        self.epsilon() > 0.0 && Draws::of_decision(self.ctx.seed, Purpose::Shuffles).uniform() < self.epsilon()
    }

    /// Returns `want` offers of `left` in random order, without those whose score pacing cancels. Each `round` has an
    /// order of its own, so that the slots of an answer are independent.
    #[cold]
    pub(super) fn shuffled(&self, scorer: &Scorer, left: &[u64], want: usize, round: usize) -> SmallVec<Ranked, 8> {
        let seed = self.ctx.seed.wrapping_add(round as u64);
        let draw = |offer_index| Draws::of_offer(seed, Purpose::Shuffled, self.ctx.offer(offer_index)).uniform();
        let mut order: Vec<(f64, u32)> =
            bitset::ones(left).map(|offer_index| (draw(offer_index), offer_index)).collect();
        order.sort_unstable_by(|left, right| left.0.total_cmp(&right.0));
        order.into_iter().filter_map(|(_, offer_index)| scorer.rank_one(offer_index)).take(want).collect()
    }
}
