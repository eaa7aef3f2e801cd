//! Filling slots: the best that nothing bars, each choice counting for the next; mandatory offers before, fallback offers
//! where nothing is left.

pub mod assignment;
pub(super) mod mandatory;
pub(super) mod sharing;

use smallvec::SmallVec;

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::case::{Case, Chosen, Scratch, SlotScope};
use crate::decide::contact::{self, Candidate};
use crate::decide::explain::funnel::STEPS;
use crate::decide::explain::{self, Reasons};
use crate::decide::pools::Pools;
use crate::decide::qualify::FlowEvaluation;
use crate::decide::rank::ties::KnownArrivals;
use crate::decide::rank::{Ranked, Scorer};
use crate::decide::request::{Duplicates, EarlierChoice, Explain};
use crate::decide::slots::OpenSlot;
use crate::decide::suppress;
use crate::keys::{CreativeKey, PolicyKey};
use crate::primitives::score;
use crate::profile::command::decision::{EmptyReason, Factors, PropositionKind, RemovalReason, SlotOutcome, depth};
use crate::snapshot::bitset;

/// One offer picked for one slot.
pub(crate) struct Pick {
    pub(crate) global: u32,
    pub(crate) creative: CreativeKey,
    pub(crate) kind: PropositionKind,
    pub(crate) score: f64,
    /// The place of a regular pick in the ranking.
    ranked: Option<Ranked>,
    pub(crate) factors: Option<Box<Factors>>,
}

/// A slot being filled.
#[derive(Default)]
pub(crate) struct Filled {
    pub(crate) picks: SmallVec<[Pick; 5]>,
    pub(crate) empty: Option<EmptyReason>,
}

impl Filled {
    pub(crate) fn outcome(&self) -> SlotOutcome {
        SlotOutcome {
            count: self.picks.len() as u32,
            fallback: self.picks.iter().any(|pick| pick.kind == PropositionKind::Fallback),
            empty: self.empty,
        }
    }
}

/// The state of choosing, from slot to slot.
pub(crate) struct Filling<'a, 'b> {
    pub(super) case: &'b Case<'a>,
    pub(super) evaluation: &'b FlowEvaluation<'a>,
    pub(crate) pools: Pools<'a, 'b>,
    pub(crate) mandatory: Vec<u32>,
    /// Positions of offers in the history.
    seen: Vec<u64>,
    arrivals: KnownArrivals,
    pub(super) chosen: SmallVec<[Chosen; 8]>,
    /// Propositions so far, fallback offers included.
    pub(super) filled: usize,
    pub(super) most: usize,
    pub(crate) budget_limited: bool,
    pub(crate) reasons: Option<Reasons>,
}

impl<'a, 'b> Filling<'a, 'b> {
    /// Nothing chosen yet.
    pub(crate) fn new(
        case: &'b Case<'a>,
        evaluation: &'b FlowEvaluation<'a>,
        pools: Pools<'a, 'b>,
        scratch: &mut Scratch,
    ) -> Self {
        let words = case.snapshot.words();
        let mut seen = scratch.take(words);
        case.history.seen.iter().filter_map(|seen| seen.global).for_each(|global| bitset::set(&mut seen, global));
        Filling {
            case,
            evaluation,
            pools,
            mandatory: mandatory::now_mandatory(case),
            seen,
            arrivals: KnownArrivals::default(),
            chosen: SmallVec::new(),
            filled: 0,
            most: case.request.limit.map_or(usize::MAX, |limit| limit as usize),
            budget_limited: false,
            reasons: match case.request.explain {
                Explain::Off => None,
                Explain::Full { .. } => Some(Reasons::new(words * 64)),
            },
        }
    }

    /// Gives the buffers back.
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        scratch.give(self.seen);
        self.pools.recycle(scratch);
    }

    pub(super) fn context(&self, lane: &OpenSlot) -> SlotContext<'a, 'b> {
        SlotContext::new(self.case, self.evaluation, lane.slot_scope, lane.candidate_set)
    }

    pub(crate) fn note(&mut self, global: u32, reason: RemovalReason) {
        self.budget_limited |= matches!(reason, RemovalReason::GlobalCap(_));
        if let Some(reasons) = &mut self.reasons {
            reasons.note(global, reason);
        }
    }

    /// Puts mandatory offers into the first slots that admit them.
    pub(crate) fn prepend_mandatory(&mut self, lanes: &[OpenSlot], outcomes: &mut [Filled]) {
        let mandatory = std::mem::take(&mut self.mandatory);
        let mut admitted = Vec::with_capacity(mandatory.len() * lanes.len());
        for lane in lanes {
            let context = self.context(lane);
            for global in &mandatory {
                let standing = lane.active.then(|| mandatory::admit(&context, &self.pools.available, *global, &[]));
                admitted.push(matches!(standing, Some(Ok(_))));
                let Some(standing) = standing else { continue };
                let came = standing.map_or_else(|reason| depth(&reason), |_| u8::MAX);
                self.pools.counters.reach_alone(*global, FIRST_AFTER.map(|first| came >= depth(&first)));
                if let Err(reason) = standing {
                    self.budget_limited |= matches!(reason, RemovalReason::GlobalCap(_));
                    if let Some(reasons) = &mut self.reasons {
                        reasons.keep(*global, reason);
                    }
                }
            }
        }
        for (index, global) in mandatory.iter().enumerate() {
            for (number, (lane, filled)) in lanes.iter().zip(outcomes.iter_mut()).enumerate() {
                if !admitted[number * mandatory.len() + index] {
                    continue;
                }
                if self.filled == self.most || filled.picks.len() == lane.limit {
                    self.note(*global, RemovalReason::Outscored);
                    continue;
                }
                let context = self.context(lane);
                match mandatory::admit(&context, &self.pools.available, *global, &self.chosen) {
                    Ok(creative) => {
                        self.choose(lane.slot_scope, *global, creative, true);
                        let factors = self.unscored(&context, *global);
                        let kind = PropositionKind::Mandatory;
                        filled.picks.push(Pick { global: *global, creative, kind, score: 1.0, ranked: None, factors });
                        break;
                    }
                    Err(reason) => self.note(*global, reason),
                }
            }
        }
        self.mandatory = mandatory;
    }

    /// Counts a choice of an earlier decision for the same answer.
    #[cold]
    pub(crate) fn count_earlier(&mut self, earlier: &EarlierChoice) {
        if let Some(global) = self.case.snapshot.global(earlier.offer) {
            let slot_scope = SlotScope { channel: earlier.channel, placement: earlier.placement };
            self.choose(slot_scope, global, earlier.creative, earlier.mandatory);
            // The request's limit is for its own propositions.
            self.filled -= 1;
        }
    }

    fn choose(&mut self, slot_scope: SlotScope, global: u32, creative: CreativeKey, mandatory: bool) {
        let case = self.case;
        self.chosen.push(Chosen {
            global,
            offer: case.offer(global),
            category: case.category(global),
            sub_category: case.sub_category(global),
            creative,
            slot_scope,
            mandatory,
        });
        self.filled += 1;
    }

    fn unscored(&self, context: &SlotContext<'a, 'b>, global: u32) -> Option<Box<Factors>> {
        self.reasons.as_ref().map(|_| Box::new(explain::unscored(&self.scorer(context), global)))
    }

    pub(super) fn scorer<'c>(&'c self, context: &'c SlotContext<'a, 'b>) -> Scorer<'a, 'b, 'c> {
        let plan_number = self.evaluation.plan_on(self.case, context.slot_scope);
        let plan = &self.case.shared.parts.plans.values()[plan_number];
        Scorer { context, plan_number, plan, seen: &self.seen, paced: &self.pools.paced, arrivals: &self.arrivals }
    }

    /// Fills one slot with the best that nothing bars, else with its fallback offer.
    pub(crate) fn fill(&mut self, lane: &OpenSlot, filled: &mut Filled, scratch: &mut Scratch) {
        let Some(mut left) = self.pools.competing(lane, scratch) else {
            filled.empty = Some(EmptyReason::Inactive);
            return;
        };
        let had_room = self.filled < self.most;
        let context = self.context(lane);
        if let Some(mut reasons) = self.reasons.take() {
            explain::explain_slot(&context, &self.pools.available, &self.mandatory, &left, &mut reasons);
            self.reasons = Some(reasons);
        }
        if !bitset::is_empty(&left) {
            self.pick(lane, &context, &mut left, filled, scratch);
        }
        if self.reasons.is_some() {
            self.explain_paced(lane, &left, filled);
        }
        scratch.give(left);
        if filled.picks.is_empty() {
            self.fall_back(lane, &context, filled, had_room);
        }
    }

    /// Notes the competitors of a filled slot that pacing kept out.
    #[cold]
    pub(super) fn explain_paced(&mut self, lane: &OpenSlot, competitors: &[u64], filled: &Filled) {
        if let Some(mut reasons) = self.reasons.take() {
            self.scorer(&self.context(lane)).explain_paced(competitors, filled, &mut reasons);
            self.reasons = Some(reasons);
        }
    }

    /// Chooses from `left`, best first, each choice counting for the next.
    pub(super) fn pick(
        &mut self,
        lane: &OpenSlot,
        context: &SlotContext<'a, 'b>,
        left: &mut [u64],
        filled: &mut Filled,
        scratch: &mut Scratch,
    ) {
        let case = self.case;
        let explained = self.reasons.is_some();
        let room = |filling: &Self, filled: &Filled| {
            (lane.limit.saturating_sub(filled.picks.len())).min(filling.most.saturating_sub(filling.filled))
        };
        if !explained {
            self.clear_barred(lane, left);
        }
        let mut want = if explained { usize::MAX } else { room(self, filled) };
        let mut examined = 0;
        while want > 0 {
            // An offer that may be chosen again can also run out of a global cap, which the answer must say.
            if !explained
                && case.request.duplicates == Duplicates::Never
                && contact::is_exhausted(case, self.evaluation, &self.chosen)
            {
                return;
            }
            let ranked = self.scorer(context).best(left, want, scratch);
            for candidate in &ranked[examined..] {
                if room(self, filled) == 0 {
                    if !explained {
                        return;
                    }
                    let is_tied =
                        filled.picks.iter().flat_map(|pick| &pick.ranked).any(|pick| pick.ties_with(candidate));
                    self.note(
                        candidate.global,
                        if is_tied { RemovalReason::LostTie } else { RemovalReason::Outscored },
                    );
                } else {
                    self.consider(lane, context, *candidate, filled);
                }
            }
            if ranked.len() < want || room(self, filled) == 0 {
                return;
            }
            examined = ranked.len();
            want = want.saturating_mul(4);
        }
    }

    /// Returns true if an offer that was chosen may not be chosen for this slot as well.
    fn bars(&self, chosen: &Chosen, lane: &OpenSlot) -> bool {
        self.case.request.duplicates.bar(chosen.slot_scope.placement, lane.slot_scope.placement)
    }

    /// Leaves of the offers for a slot those that may be chosen beside earlier choices, caps and policies aside.
    pub(super) fn clear_barred(&self, lane: &OpenSlot, left: &mut [u64]) {
        let barred = self.chosen.iter().filter(|chosen| self.bars(chosen, lane));
        barred.for_each(|chosen| bitset::clear(left, chosen.global));
    }

    /// Chooses a candidate unless earlier choices bar it.
    pub(super) fn consider(
        &mut self,
        lane: &OpenSlot,
        context: &SlotContext<'a, 'b>,
        ranked: Ranked,
        filled: &mut Filled,
    ) {
        let (case, global) = (self.case, ranked.global);
        if self.chosen.iter().any(|chosen| chosen.global == global && self.bars(chosen, lane)) {
            return;
        }
        let again = self.chosen.iter().any(|chosen| chosen.global == global);
        if again && let Some(reason) = suppress::cap_reached(case, global, lane.slot_scope, &self.chosen) {
            return self.note(global, reason);
        }
        let creative = context.creative(global);
        if self.evaluation.contact.counts_choices() {
            let candidate = Candidate { global, offer: case.offer(global), creative, slot_scope: lane.slot_scope };
            if contact::is_barred_by_choices(case, self.evaluation, &candidate, &self.chosen) {
                let policy = contact::blocker(case, self.evaluation, &candidate, &self.chosen, false);
                return policy.map_or((), |policy| self.note(global, RemovalReason::Policy(policy)));
            }
        }
        let factors =
            self.reasons.as_ref().map(|_| Box::new(explain::factors(&self.scorer(context), global, creative)));
        self.choose(lane.slot_scope, global, creative, false);
        let (score, kind) = (score::score(ranked.log_score), PropositionKind::Regular);
        filled.picks.push(Pick { global, creative, kind, score, ranked: Some(ranked), factors });
    }

    /// Puts the fallback offer of an empty slot in, if it may be shown: it obeys status, opt-outs, exclusion and what the request
    /// excludes, nothing else.
    pub(super) fn fall_back(
        &mut self,
        lane: &OpenSlot,
        context: &SlotContext<'a, 'b>,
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
        let case = self.case;
        let shown = case.snapshot.global(fallback).and_then(|global| {
            let (part, position) = case.locate(global);
            let barred = !part.live.has(position)
                || part.excluded.has(position)
                || case.request.exclude_offers.contains(&fallback)
                || suppress::is_opted_out(case, global, lane.slot_scope);
            match context.show_fallback(global) {
                Show::Creative(content) if !barred => Some((global, content.key)),
                Show::Creative(_) | Show::Nothing | Show::LostToRule | Show::LostToRequest => None,
            }
        });
        let Some((global, creative)) = shown else {
            filled.empty = Some(EmptyReason::FallbackUnavailable);
            return;
        };
        let factors = self.unscored(context, global);
        filled.picks.push(Pick {
            global,
            creative,
            kind: PropositionKind::Fallback,
            score: 0.0,
            ranked: None,
            factors,
        });
        self.filled += 1;
    }
}

/// The first reason after each step of the funnel.
const FIRST_AFTER: [RemovalReason; STEPS] =
    [RemovalReason::Eligibility, RemovalReason::OptOut, RemovalReason::Policy(PolicyKey(0)), RemovalReason::ZeroFactor];
