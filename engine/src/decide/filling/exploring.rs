//! Exploration by a score node's `epsilon`: a share of the decisions ranks its offers in uniformly random order.

use smallvec::SmallVec;

use crate::decide::filling::Filling;
use crate::decide::filling::probability::Step;
use crate::decide::rank::{Ranked, Scorer};
use crate::decide::slots::OpenSlot;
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
    pub(super) fn shuffled(&self, scorer: &Scorer, left: &[u64], want: usize, round: usize) -> SmallVec<[Ranked; 8]> {
        let seed = self.ctx.seed.wrapping_add(round as u64);
        let draw = |offer_index| Draws::of_offer(seed, Purpose::Shuffled, self.ctx.offer(offer_index)).uniform();
        let mut order: Vec<(f64, u32)> =
            bitset::ones(left).map(|offer_index| (draw(offer_index), offer_index)).collect();
        order.sort_unstable_by(|left, right| left.0.total_cmp(&right.0));
        order.into_iter().filter_map(|(_, offer_index)| scorer.rank_one(offer_index)).take(want).collect()
    }

    /// Turns the chances of a slot's picks without exploration into their chances with it. `belief` is the chance that
    /// the decision explores, given the picks so far; each pick updates it by Bayes' rule.
    pub(super) fn mix_in_exploration(
        &self,
        (lane, scorer, left): (&OpenSlot, &Scorer, &[u64]),
        steps: &[Step],
        chances: &mut [f64],
        belief: &mut f64,
    ) {
        let mut open = left.to_vec();
        scorer.each_paced_out(left, None, |offer_index, _| bitset::clear(&mut open, offer_index));
        for (Step { ranked, before }, chance) in steps.iter().zip(chances) {
            // Without a policy that counts choices, only offers that the answer already has can be ruled out.
            let suspects: Vec<u32> = match self.evaluation.contact.counts_choices() && !before.is_empty() {
                true => bitset::ones(&open).collect(),
                false => before.iter().map(|chosen| chosen.offer_index).collect(),
            };
            let out = suspects.into_iter().filter(|offer| self.is_ruled_out(lane, scorer.slot, *offer, before));
            out.for_each(|offer| bitset::clear(&mut open, offer));
            let by_exploring = *belief / f64::from(bitset::count(&open).max(1));
            // After a pick that only exploration makes, the other chances are 0 / 0.
            *chance = by_exploring + (1.0 - *belief) * if chance.is_nan() { 0.0 } else { *chance };
            *belief = by_exploring / *chance;
            bitset::clear(&mut open, ranked.offer_index);
        }
    }
}
