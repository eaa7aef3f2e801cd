//! Paced offers: the worth of a unit is subtracted from their score (docs/reference/pacing.md).
//!
//! They leave the block order for a short list. Their bounds in the blocks ignore the worth, and would delay the early stop.

use std::cmp::Reverse;

use smallvec::SmallVec;

use crate::budget::worth::Worth;
use crate::decide::case::SlotScope;
use crate::decide::explain::Reasons;
use crate::decide::filling::Filled;
use crate::decide::rank::{Ranked, Scorer};
use crate::keys::CapKey;
use crate::primitives::score;
use crate::profile::decision::{PacedScore, Proposition, PropositionKind};
use crate::profile::view::{EscrowView, Free};
use crate::snapshot::columns::BOUND_SLACK;
use crate::snapshot::{Part, Snapshot, bitset};
use crate::time::Timestamp;

/// The short list of one part of the snapshot in one slot scope.
#[derive(Clone, Debug)]
pub(crate) struct Paced {
    pub(crate) slot_scope: SlotScope,
    pub(crate) part: usize,
    pub(crate) offers: Vec<PacedOffer>,
}

/// A surviving offer whose units are worth more than 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PacedOffer {
    pub(crate) position: u32,
    /// Its dearest cap.
    pub(crate) cap: CapKey,
    /// The sum over its paced caps.
    pub(crate) worth: Worth,
}

impl Scorer<'_, '_, '_> {
    /// Returns the short lists of this slot scope, each with its part.
    fn short_lists(&self) -> impl Iterator<Item = (&Part, &[PacedOffer])> {
        let here = self.paced.iter().filter(|paced| paced.slot_scope == self.context.slot_scope);
        here.map(|paced| (&self.context.case.snapshot.parts[paced.part], &paced.offers[..]))
    }

    /// Returns the paced offers of this slot scope, each with its position in the whole snapshot.
    fn paced_offers(&self) -> impl Iterator<Item = (u32, &PacedOffer)> {
        self.short_lists().flat_map(|(part, offers)| offers.iter().map(|offer| (part.first() + offer.position, offer)))
    }

    /// Returns the best `want` of `left` after pacing. Offers of whose score nothing is left are not among them.
    #[inline(never)]
    pub(super) fn best_with_paced(&self, left: &[u64], want: usize) -> SmallVec<[Ranked; 8]> {
        let mut unpaced = left.to_vec();
        self.paced_offers().for_each(|(global, _)| bitset::clear(&mut unpaced, global));
        let mut best = self.best_unpaced(&unpaced, want);
        if want == usize::MAX {
            let competing = self.paced_offers().filter(|(global, _)| bitset::has(left, *global));
            best.extend(competing.filter_map(|(global, offer)| self.after_pacing(global, offer.worth)));
            best.sort_by(|left, right| self.compare(left, right));
            return best;
        }
        // A score below this cannot enter.
        let floor = |best: &[Ranked]| best.get(want - 1).map_or(0.0, |last| score::score(last.log_score - BOUND_SLACK));
        let mut least = floor(&best);
        for (part, offers) in self.short_lists() {
            let mut bounds = self.bounds(part, offers, left, least);
            // Those with the highest bounds go first. They raise the floor so far that few others need their score.
            let first = want.min(bounds.len());
            if first < bounds.len() {
                bounds.select_nth_unstable_by_key(first, |(most, _)| Reverse(most.to_bits()));
            }
            for (number, (most, index)) in bounds.into_iter().enumerate() {
                let offer = offers[index];
                if most >= least
                    && let Some(ranked) = self.after_pacing(part.first() + offer.position, offer.worth)
                {
                    self.insert(&mut best, want, ranked);
                    if number + 1 >= first {
                        least = floor(&best);
                    }
                }
            }
        }
        best
    }

    /// Returns the offers of `left` that may score `least` or more after pacing: a bound of that score, and the index in `offers`.
    fn bounds(&self, part: &Part, offers: &[PacedOffer], left: &[u64], least: f64) -> Vec<(f64, usize)> {
        let (columns, left) = (&part.segment.plans[self.plan_number], &left[part.range()]);
        let lift = libm::exp(self.lift(&part.segment, columns) + BOUND_SLACK);
        // Half of the offers may stay, so a branch would be mispredicted all the time.
        let (mut bounds, mut count) = (vec![(0.0, 0); offers.len()], 0);
        for (index, offer) in offers.iter().enumerate() {
            // `min` turns 0 × ∞, which bounds nothing, into ∞.
            let most = (columns.linear[offer.position as usize] * lift).min(f64::INFINITY) - offer.worth.score();
            bounds[count] = (most, index);
            count += usize::from((most >= least) & bitset::has(left, offer.position));
        }
        bounds.truncate(count);
        bounds
    }

    fn before_pacing(&self, global: u32) -> f64 {
        let (part, position) = self.context.case.locate(global);
        self.log_score(&part.segment, &part.segment.plans[self.plan_number], global, position)
    }

    fn after_pacing(&self, global: u32, worth: Worth) -> Option<Ranked> {
        Some(Ranked { log_score: score::after_pacing(self.before_pacing(global), worth.score())?, global })
    }

    fn describe(&self, global: u32, offer: &PacedOffer) -> PacedScore {
        PacedScore { cap: offer.cap, before: score::score(self.before_pacing(global)), unit_worth: offer.worth }
    }

    /// Returns the effect of pacing on an offer's score here, if it has any.
    pub(super) fn paced_score(&self, global: u32) -> Option<PacedScore> {
        self.paced_offers().find(|(paced, _)| *paced == global).map(|(_, offer)| self.describe(global, offer))
    }

    /// Notes the competitors of a filled slot that pacing kept out: nothing was left of their score, or they would have beaten its last pick.
    pub(super) fn explain_paced(&self, competitors: &[u64], filled: &Filled, reasons: &mut Reasons) {
        let regular = filled.picks.iter().filter(|pick| pick.kind == PropositionKind::Regular);
        let last = regular.map(|pick| pick.score).reduce(f64::min);
        for (global, offer) in self.paced_offers().filter(|(global, _)| bitset::has(competitors, *global)) {
            let described = self.describe(global, offer);
            let after = self.after_pacing(global, offer.worth).map(|ranked| score::score(ranked.log_score));
            if after.is_none_or(|after| last.is_some_and(|last| after <= last && last < described.before)) {
                reasons.note_paced(global, described);
            }
        }
    }
}

/// Returns the sum of one worth over the paced caps that a proposition takes a unit of.
pub(super) fn worth_of(
    snapshot: &Snapshot,
    escrow: &dyn EscrowView,
    proposition: &Proposition,
    now: Timestamp,
    read: fn(&Free) -> Worth,
) -> Worth {
    let paced = snapshot.caps(proposition.offer).iter().filter(|cap| cap.paced && cap.counts_in(proposition.placement));
    paced.filter_map(|cap| escrow.free(cap.cap, now)).fold(Worth::ZERO, |sum, free| sum.plus(read(&free)))
}

/// Returns the score that a regular proposition had before pacing. `escrow` is the one that it was decided on.
pub(super) fn score_before(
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
