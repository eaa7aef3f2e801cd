//! Picks offers slot by slot: mandatory offers first, then the best allowed offers, or else a fallback offer.

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::contact::{self, Candidate};
use crate::decide::context::Scratch;
use crate::decide::explain;
use crate::decide::filling::mandatory;
use crate::decide::filling::state::{Filled, Filling, Pick};
use crate::decide::pools::funnel::STEPS;
use crate::decide::rank::Ranked;
use crate::decide::request::Duplicates;
use crate::decide::slots::OpenSlot;
use crate::decide::suppress;
use crate::keys::PolicyKey;
use crate::primitives::score;
use crate::profile::command::decision::{EmptyReason, PropositionKind, RemovalReason, depth};
use crate::snapshot::bitset;

impl<'a, 'b> Filling<'a, 'b> {
    /// Puts mandatory offers into the first slots that admit them.
    pub(crate) fn prepend_mandatory(&mut self, lanes: &[OpenSlot], outcomes: &mut [Filled]) {
        let mandatory = std::mem::take(&mut self.mandatory);
        let mut admitted = Vec::with_capacity(mandatory.len() * lanes.len());
        for lane in lanes {
            let slot = self.slot_context(lane);
            for offer_index in &mandatory {
                let standing = lane.active.then(|| mandatory::admit(&slot, &self.pools.available, *offer_index, &[]));
                admitted.push(matches!(standing, Some(Ok(_))));
                let Some(standing) = standing else { continue };
                let depth_reached = standing.map_or_else(|reason| depth(&reason), |_| u8::MAX);
                self.pools.counters.reach_alone(*offer_index, FIRST_AFTER.map(|first| depth_reached >= depth(&first)));
                if let Err(reason) = standing {
                    self.budget_limited |= matches!(reason, RemovalReason::GlobalCap(_));
                    if let Some(reasons) = &mut self.reasons {
                        reasons.keep(*offer_index, reason);
                    }
                }
            }
        }

        for (index, offer_index) in mandatory.iter().enumerate() {
            for (number, (lane, filled)) in lanes.iter().zip(outcomes.iter_mut()).enumerate() {
                if !admitted[number * mandatory.len() + index] {
                    continue;
                }
                if self.filled == self.max_propositions || filled.picks.len() == lane.limit {
                    self.note(*offer_index, RemovalReason::Outscored);
                    continue;
                }
                let slot = self.slot_context(lane);
                match mandatory::admit(&slot, &self.pools.available, *offer_index, &self.chosen) {
                    Ok(creative) => {
                        self.choose(lane.slot_scope, *offer_index, creative, true);
                        filled.picks.push(self.unscored(&slot, *offer_index, creative, PropositionKind::Mandatory));
                        break;
                    }
                    Err(reason) => self.note(*offer_index, reason),
                }
            }
        }
        self.mandatory = mandatory;
    }

    /// Fills one slot with the best allowed offers, or else with its fallback offer.
    pub(crate) fn fill(&mut self, lane: &OpenSlot, filled: &mut Filled, scratch: &mut Scratch) {
        let Some(mut left) = self.pools.competing(lane, scratch) else {
            filled.empty = Some(EmptyReason::Inactive);
            return;
        };

        let had_room = self.filled < self.max_propositions;
        let slot = self.slot_context(lane);
        if let Some(reasons) = &mut self.reasons {
            explain::explain_slot(&slot, &self.pools.available, &self.mandatory, &left, reasons);
        }

        if !bitset::is_empty(&left) {
            self.pick(lane, &slot, &mut left, filled, scratch);
        }
        if self.reasons.is_some() {
            self.explain_paced(lane, &left, filled);
        }

        if scratch.notes_selections {
            filled.competitors = Some(left);
        } else {
            scratch.give(left);
        }
        if filled.picks.is_empty() {
            self.fall_back(lane, &slot, filled, had_room);
        }
    }

    /// Records, for the explanation, the offers that pacing kept out of a filled slot.
    #[cold]
    pub(super) fn explain_paced(&mut self, lane: &OpenSlot, competitors: &[u64], filled: &Filled) {
        if let Some(mut reasons) = self.reasons.take() {
            let regular = filled.picks.iter().filter(|pick| pick.kind == PropositionKind::Regular);
            let last = regular.map(|pick| pick.score).reduce(f64::min);
            let note = |offer_index, score| reasons.note_paced(offer_index, score);
            self.scorer(&self.slot_context(lane)).each_paced_out(competitors, last, note);
            self.reasons = Some(reasons);
        }
    }

    /// Picks offers from `left`, best first. Each pick counts toward the caps and policies of later picks.
    pub(super) fn pick(
        &mut self,
        lane: &OpenSlot,
        slot: &SlotContext<'a, 'b>,
        left: &mut [u64],
        filled: &mut Filled,
        scratch: &mut Scratch,
    ) {
        let ctx = self.ctx;
        let explained = self.reasons.is_some();
        let room = |filling: &Self, filled: &Filled| {
            (lane.limit.saturating_sub(filled.picks.len())).min(filling.max_propositions.saturating_sub(filling.filled))
        };

        if !explained {
            self.clear_barred(lane, left);
        }

        let mut want = if explained { usize::MAX } else { room(self, filled) };
        let mut examined = 0;
        let round = self.filled;
        while want > 0 {
            // An offer that may be chosen again can also run out of a global cap, which the answer must say.
            if !explained
                && ctx.request.duplicates == Duplicates::Never
                && contact::is_exhausted(ctx, self.evaluation, &self.chosen)
            {
                return;
            }

            let scorer = self.scorer(slot);
            let ranked = if self.explores() {
                self.shuffled(&scorer, left, want, round)
            } else {
                scorer.best(left, want, scratch)
            };
            for candidate in &ranked[examined..] {
                if room(self, filled) == 0 {
                    if !explained {
                        return;
                    }
                    let is_tied =
                        filled.picks.iter().flat_map(|pick| &pick.ranked).any(|(pick, _)| pick.ties_with(candidate));
                    self.note(
                        candidate.offer_index,
                        if is_tied { RemovalReason::LostTie } else { RemovalReason::Outscored },
                    );
                } else {
                    self.consider(lane, slot, *candidate, filled);
                }
            }

            if ranked.len() < want || room(self, filled) == 0 {
                return;
            }
            examined = ranked.len();
            want = want.saturating_mul(4);
        }
    }

    /// Picks a candidate for a slot, unless the offers already chosen rule it out as a duplicate, by cap or by policy.
    pub(super) fn consider(
        &mut self,
        lane: &OpenSlot,
        slot: &SlotContext<'a, 'b>,
        ranked: Ranked,
        filled: &mut Filled,
    ) {
        let ctx = self.ctx;
        let offer_index = ranked.offer_index;
        if self.chosen.iter().any(|chosen| chosen.offer_index == offer_index && self.bars(chosen, lane)) {
            return;
        }
        let again = self.chosen.iter().any(|chosen| chosen.offer_index == offer_index);
        if again && let Some(reason) = suppress::cap_reached(ctx, offer_index, lane.slot_scope, &self.chosen) {
            return self.note(offer_index, reason);
        }

        let creative = slot.creative(offer_index);
        if self.evaluation.contact.counts_choices() {
            let candidate =
                Candidate { offer_index, offer: ctx.offer(offer_index), creative, slot_scope: lane.slot_scope };
            if contact::is_barred_by_choices(ctx, self.evaluation, &candidate, &self.chosen) {
                let policy = contact::blocker(ctx, self.evaluation, &candidate, &self.chosen, false);
                return policy.map_or((), |policy| self.note(offer_index, RemovalReason::Policy(policy)));
            }
        }

        let factors = self
            .reasons
            .as_ref()
            .map(|_| Box::new(explain::factors(&self.scorer(slot), offer_index, creative, self.explores())));
        self.choose(lane.slot_scope, offer_index, creative, false);

        let score = score::score(ranked.log_score);
        let kind = PropositionKind::Regular;
        filled.picks.push(Pick {
            offer_index,
            creative,
            kind,
            score,
            ranked: Some((ranked, self.chosen.len() - 1)),
            factors,
        });
    }

    /// Fills an empty slot with its fallback offer, if allowed. Only status, opt-outs, emergency exclusion and the
    /// request's exclusions apply to a fallback offer.
    pub(super) fn fall_back(
        &mut self,
        lane: &OpenSlot,
        slot: &SlotContext<'a, 'b>,
        filled: &mut Filled,
        had_room: bool,
    ) {
        if !had_room {
            filled.empty = Some(EmptyReason::Limit);
            return;
        }
        let Some(fallback) = lane.fallback else {
            filled.empty = Some(EmptyReason::NoCandidate);
            return;
        };

        let ctx = self.ctx;
        let shown = ctx.snapshot.offer_index(fallback).and_then(|offer_index| {
            let (part, position) = ctx.locate(offer_index);
            let barred = !part.live.has(position)
                || part.excluded.has(position)
                || ctx.request.exclude_offers.contains(&fallback)
                || suppress::is_opted_out(ctx, offer_index, lane.slot_scope);
            match slot.show_fallback(offer_index) {
                Show::Creative(content) if !barred => Some((offer_index, content.key)),
                Show::Creative(_) | Show::Nothing | Show::LostToRule | Show::LostToRequest => None,
            }
        });
        let Some((offer_index, creative)) = shown else {
            filled.empty = Some(EmptyReason::FallbackUnavailable);
            return;
        };

        filled.picks.push(self.unscored(slot, offer_index, creative, PropositionKind::Fallback));
        self.filled += 1;
    }
}

/// For each funnel step, the earliest removal reason that an offer can have after passing the step.
const FIRST_AFTER: [RemovalReason; STEPS] =
    [RemovalReason::Eligibility, RemovalReason::OptOut, RemovalReason::Policy(PolicyKey(0)), RemovalReason::ZeroFactor];
