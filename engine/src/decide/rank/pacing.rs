//! Paced offers: the worth of a unit is subtracted from their score (docs/reference/pacing.md).
//!
//! Paced offers are ranked from a separate short list: chunk bounds ignore the worth, and would delay the early stop.
//! They are scored in the order of their bounds after pacing, whether the cache has sorted them or not.
//! So the cache never changes which rules a decision evaluates, and a replay spends the same work.

use std::collections::BinaryHeap;

use smallvec::SmallVec;

use crate::budget::worth::Worth;
use crate::decide::context::Scratch;
use crate::decide::pools::paced::ShortList;
use crate::decide::rank::scorer::{Ranked, Scorer};
use crate::primitives::score;
use crate::profile::command::decision::{PacedScore, Proposition};
use crate::profile::state::view::{EscrowView, Free};
use crate::snapshot::offers::columns::BOUND_SLACK;
use crate::snapshot::offers::stock::{Bounded, Stocked};
use crate::snapshot::{Part, Snapshot, bitset};
use crate::time::Timestamp;

impl Scorer<'_, '_, '_> {
    /// Returns the short lists of this slot scope, each with its part.
    fn short_lists(&self) -> impl Iterator<Item = (&Part, &ShortList)> {
        let here = self.paced.lists.iter().filter(|list| list.slot_scope == self.slot.slot_scope);
        here.map(|list| (&self.slot.ctx.snapshot.parts[list.part], list))
    }

    /// Calls `visit` for each paced offer of `left`, by position in the whole snapshot.
    fn each_paced(&self, left: &[u64], mut visit: impl FnMut(u32, Stocked)) {
        let stocks = self.paced.stock.borrow();
        for (part, list) in self.short_lists() {
            for position in bitset::ones(&left[part.range()]) {
                if let Some(stocked) = list.find(&stocks, part, position) {
                    visit(part.first() + position, stocked);
                }
            }
        }
    }

    /// Returns the best `want` offers in `left` after pacing. Omits offers whose score pacing cancels entirely.
    #[inline(never)]
    pub(crate) fn best_with_paced(&self, left: &[u64], want: usize, scratch: &mut Scratch) -> SmallVec<Ranked, 8> {
        let mut unpaced = scratch.blank();
        unpaced.extend_from_slice(left);
        for (part, list) in self.short_lists() {
            let words = &mut unpaced[part.range()];
            if let Some((_, paced)) = list.cached(&self.paced.stock.borrow()) {
                bitset::and_not(words, paced);
            }
            list.uncached.iter().for_each(|(position, _)| bitset::clear(words, *position));
        }
        let mut best = self.best_unpaced(&unpaced, want);
        scratch.give(unpaced);

        if want == usize::MAX {
            self.each_paced(left, |offer_index, (_, worth)| best.extend(self.after_pacing(offer_index, worth)));
            self.sort(&mut best);
        } else {
            for (part, list) in self.short_lists() {
                self.add_best(part, list, &left[part.range()], &mut best, want);
            }
        }
        best
    }

    /// Merges a short list's offers into the `want` best. `left` is the bitset of the survivors in `part`.
    fn add_best(&self, part: &Part, list: &ShortList, left: &[u64], best: &mut SmallVec<Ranked, 8>, want: usize) {
        // A score below this cannot enter.
        let floor = |best: &[Ranked]| best.get(want - 1).map_or(0.0, |last| score::score(last.log_score - BOUND_SLACK));
        let block = &*part.block;
        let mut min_score = floor(best);
        let columns = &block.plans[self.plan_number];
        let lift = libm::exp(self.lift(block, columns) + BOUND_SLACK);

        let bounded = |(position, (_, worth)): (u32, Stocked)| {
            Bounded::new(&columns.linear, lift, position, worth).filter(|offer| offer.max_score() >= min_score)
        };
        let uncached = list.uncached.iter().copied().filter(|(position, _)| bitset::has(left, *position));
        let mut unsorted: Vec<_> = uncached.filter_map(bounded).collect();

        let mut stocks = self.paced.stock.borrow_mut();
        let mut sorted = &[][..];
        if let Some(stock) = stocks[list.part].as_mut().filter(|_| list.has_cached) {
            match stock.sort(block, &columns.linear, lift) {
                Some(number) => sorted = stock.order(number),
                None => unsorted.extend(stock.paced_among(block, left).filter_map(bounded)),
            }
        }

        let mut unsorted = BinaryHeap::from(unsorted);
        while let Some(offer) = take_highest(&mut sorted, left, &mut unsorted, min_score) {
            if let Some(ranked) = self.after_pacing(part.first() + offer.position, offer.worth) {
                self.insert(best, want, ranked);
                min_score = floor(best);
            }
        }
    }

    #[inline(never)]
    fn before_pacing(&self, offer_index: u32) -> f64 {
        let (part, position) = self.slot.ctx.locate(offer_index);
        self.log_score(&part.block, &part.block.plans[self.plan_number], offer_index, position)
    }

    fn after_pacing(&self, offer_index: u32, worth: Worth) -> Option<Ranked> {
        let log_score = score::after_pacing(self.before_pacing(offer_index), worth.score())?;
        let (part, position) = self.slot.ctx.locate(offer_index);
        Some(Ranked::new(log_score, offer_index, part.block.standings[position as usize]))
    }

    fn describe(&self, offer_index: u32, (cap, unit_worth): Stocked) -> PacedScore {
        PacedScore { cap, before: score::score(self.before_pacing(offer_index)), unit_worth }
    }

    /// Returns an offer's most expensive paced cap and its total unit worth in this slot; `None` if it is not paced.
    fn stocked(&self, offer_index: u32) -> Option<Stocked> {
        let stocks = self.paced.stock.borrow();
        self.short_lists().find_map(|(part, list)| list.find(&stocks, part, part.position(offer_index)?))
    }

    /// Returns the effect of pacing on an offer's score in this slot; `None` if the offer is not paced.
    pub(crate) fn paced_score(&self, offer_index: u32) -> Option<PacedScore> {
        Some(self.describe(offer_index, self.stocked(offer_index)?))
    }

    /// Scores one offer as ranking does; `None` if pacing cancels its score.
    pub(crate) fn rank_one(&self, offer_index: u32) -> Option<Ranked> {
        if let Some((_, worth)) = self.stocked(offer_index) {
            return self.after_pacing(offer_index, worth);
        }
        let (part, position) = self.slot.ctx.locate(offer_index);
        Some(Ranked::new(self.before_pacing(offer_index), offer_index, part.block.standings[position as usize]))
    }

    /// Calls `note` for each competitor that pacing kept out of a slot: it has no score left, or it would have beaten
    /// `last`, the score of the slot's last pick.
    pub(crate) fn each_paced_out(&self, competitors: &[u64], last: Option<f64>, mut note: impl FnMut(u32, PacedScore)) {
        self.each_paced(competitors, |offer_index, stocked| {
            let described = self.describe(offer_index, stocked);
            let after =
                self.after_pacing(offer_index, described.unit_worth).map(|ranked| score::score(ranked.log_score));
            if after.is_none_or(|after| last.is_some_and(|last| after <= last && last < described.before)) {
                note(offer_index, described);
            }
        });
    }
}

/// Takes the offer with the highest bound from an ascending list or a heap, unless that bound is below `min_score`.
/// Offers of the list count only if they are in `left`.
fn take_highest(
    sorted: &mut &[Bounded],
    left: &[u64],
    heap: &mut BinaryHeap<Bounded>,
    min_score: f64,
) -> Option<Bounded> {
    let end = sorted.iter().rposition(|offer| offer.max_score() < min_score || bitset::has(left, offer.position));
    *sorted = &sorted[..end.map_or(0, |last| last + 1)];
    let highest = if sorted.last() > heap.peek() { sorted.split_off_last().copied() } else { heap.pop() };
    highest.filter(|offer| offer.max_score() >= min_score)
}

/// Returns the total worth, as selected by `read`, of the paced caps that a proposition takes a unit of.
pub(crate) fn worth_of(
    snapshot: &Snapshot,
    escrow: &dyn EscrowView,
    proposition: &Proposition,
    now: Timestamp,
    read: fn(&Free) -> Worth,
) -> Worth {
    let paced = snapshot.caps(proposition.offer).iter().filter(|cap| cap.paced && cap.counts_in(proposition.placement));
    paced.filter_map(|cap| escrow.free(cap.cap, now)).fold(Worth::ZERO, |sum, free| sum.plus(read(&free)))
}

/// Returns a regular proposition's score before pacing. `escrow` must be the escrow that the decision used.
pub(crate) fn score_before(
    snapshot: &Snapshot,
    escrow: &dyn EscrowView,
    proposition: &Proposition,
    now: Timestamp,
) -> f64 {
    if !snapshot.has_paced_caps() {
        return proposition.score;
    }
    proposition.score + worth_of(snapshot, escrow, proposition, now, |free| free.worth).score()
}
