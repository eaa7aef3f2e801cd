//! Fills all slots at once, maximizing their total score. Assignments that earlier choices of the same response
//! block are dropped, and the resulting gaps are filled slot by slot.

use crate::decide::context::Scratch;
use crate::decide::explain;
use crate::decide::filling::assignment::{self, CHOSEN_MAX, Candidate, RankedSlot};
use crate::decide::filling::state::{Filled, Filling};
use crate::decide::request::Duplicates;
use crate::decide::slots::OpenSlot;
use crate::expr::Spender;
use crate::model::flow::Arbitration;
use crate::primitives::score;
use crate::profile::command::decision::EmptyReason;
use crate::snapshot::bitset;

impl Filling<'_, '_> {
    /// Returns true if the slots are filled together, unless the decision explores.
    pub(crate) fn is_shared(&self, lanes: &[OpenSlot]) -> bool {
        self.ctx.request.arbitration.unwrap_or(self.evaluation.flow.arbitration) == Arbitration::Optimal
            && lanes.len() > 1
    }

    /// Fills all slots together for the highest total score. Slots that stay empty get their fallback offers.
    pub(crate) fn share(&mut self, lanes: &[OpenSlot], outcomes: &mut [Filled], scratch: &mut Scratch) {
        let ctx = self.ctx;
        let mut remaining: Vec<Option<Vec<u64>>> = Vec::with_capacity(lanes.len());
        for lane in lanes {
            let mut left = self.pools.competing(lane, scratch);
            if let Some(left) = &mut left {
                if let Some(mut reasons) = self.reasons.take() {
                    let slot = self.slot_context(lane);
                    explain::explain_slot(&slot, &self.pools.available, &self.mandatory, left, &mut reasons);
                    self.reasons = Some(reasons);
                }
                self.clear_barred(lane, left);
            }
            remaining.push(left);
        }

        if scratch.notes_selections {
            for (filled, left) in outcomes.iter_mut().zip(&remaining) {
                let Some(left) = left else { continue };
                filled.competitors.insert(scratch.blank()).extend_from_slice(left);
            }
        }
        let competitors = if self.reasons.is_some() { remaining.clone() } else { Vec::new() };

        let room = |filled: &Filled, lane: &OpenSlot| lane.limit.saturating_sub(filled.picks.len());
        let open = lanes.iter().zip(&*outcomes).zip(&remaining).filter(|(_, left)| left.is_some());
        let max_picks: usize = open.map(|((lane, filled), _)| room(filled, lane)).sum();
        let max_picks = max_picks.min(self.max_propositions.saturating_sub(self.filled)).min(CHOSEN_MAX);

        let mut ranked = Vec::with_capacity(lanes.len());
        let mut places = Vec::with_capacity(lanes.len());
        for ((lane, left), (filled, slot)) in lanes.iter().zip(&remaining).zip(outcomes.iter().zip(0u16..)) {
            let best = left
                .as_ref()
                .map(|left| self.scorer(&self.slot_context(lane)).best(left, max_picks, scratch))
                .unwrap_or_default();
            let copy = if ctx.request.duplicates == Duplicates::Never { 0 } else { slot };
            let candidates = best.iter().map(|ranked| Candidate {
                thing: (ctx.offer(ranked.offer_index), copy),
                score: score::score(ranked.log_score),
            });
            places.push(RankedSlot { slot, room: room(filled, lane), candidates: candidates.collect() });
            ranked.push(best);
        }

        let meter = &self.evaluation.facts.meter;
        let assigned = meter.charge(Spender::Arbitration, || assignment::assign(&places, max_picks, meter));

        for (number, lane) in lanes.iter().enumerate() {
            let Some(left) = &mut remaining[number] else { continue };
            let slot = self.slot_context(lane);
            for index in &assigned[number] {
                let candidate = ranked[number][*index];
                self.consider(lane, &slot, candidate, &mut outcomes[number]);
                bitset::clear(left, candidate.offer_index);
            }
        }

        for ((lane, left), filled) in lanes.iter().zip(&mut remaining).zip(outcomes.iter_mut()) {
            if let Some(left) = left.as_mut().filter(|left| !bitset::is_empty(left)) {
                self.pick(lane, &self.slot_context(lane), left, filled, scratch);
            }
        }

        for ((lane, competitors), filled) in lanes.iter().zip(&competitors).zip(&*outcomes) {
            competitors.iter().for_each(|competitors| self.explain_paced(lane, competitors, filled));
        }

        for ((lane, left), filled) in lanes.iter().zip(remaining).zip(outcomes) {
            match left {
                None => filled.empty = Some(EmptyReason::Inactive),
                Some(left) => {
                    scratch.give(left);
                    if filled.picks.is_empty() {
                        let has_room = self.filled < self.max_propositions;
                        self.fall_back(lane, &self.slot_context(lane), filled, has_room);
                    }
                }
            }
        }
    }
}
