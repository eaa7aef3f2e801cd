//! The state of a response while its slots are filled: the picks of each slot, and the offers chosen so far.

use smallvec::SmallVec;

use crate::decide::candidates::SlotContext;
use crate::decide::context::{Chosen, DecisionContext, Scratch, SlotScope};
use crate::decide::explain::{self, Reasons};
use crate::decide::filling::mandatory;
use crate::decide::pools::Pools;
use crate::decide::qualify::FlowEvaluation;
use crate::decide::rank::{KnownArrivals, Ranked, Scorer};
use crate::decide::request::{EarlierChoice, Explain};
use crate::decide::slots::OpenSlot;
use crate::keys::CreativeKey;
use crate::profile::command::decision::{EmptyReason, Factors, PropositionKind, RemovalReason, SlotOutcome};
use crate::snapshot::bitset;

/// One offer picked for one slot.
pub(crate) struct Pick {
    pub(crate) offer_index: u32,
    pub(crate) creative: CreativeKey,
    pub(crate) kind: PropositionKind,
    pub(crate) score: f64,
    /// The ranking entry of a regular pick, and the number of earlier choices; `None` for mandatory and fallback offers.
    pub(super) ranked: Option<(Ranked, usize)>,
    pub(crate) factors: Option<Box<Factors>>,
}

/// The offers picked for one slot so far, or the reason why the slot is empty.
#[derive(Default)]
pub(crate) struct Filled {
    pub(crate) picks: SmallVec<Pick, 5>,
    pub(crate) empty: Option<EmptyReason>,
    /// A bitset of the offers that competed for the slot, if the decision notes its selections.
    pub(crate) competitors: Option<Vec<u64>>,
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

/// The state that is carried from slot to slot while a response is filled.
pub(crate) struct Filling<'a, 'b> {
    pub(crate) ctx: &'b DecisionContext<'a>,
    pub(crate) evaluation: &'b FlowEvaluation<'a>,
    pub(crate) pools: Pools<'a, 'b>,
    pub(crate) mandatory: Vec<u32>,
    /// A bitset of the offers in the customer's history.
    seen: Vec<u64>,
    arrivals: KnownArrivals,
    pub(super) chosen: SmallVec<Chosen, 8>,
    /// The number of propositions so far, including fallback offers.
    pub(super) filled: usize,
    pub(super) max_propositions: usize,
    pub(crate) budget_limited: bool,
    pub(crate) reasons: Option<Reasons>,
}

impl<'a, 'b> Filling<'a, 'b> {
    /// Creates the state for a response with no offers chosen yet.
    pub(crate) fn new(
        ctx: &'b DecisionContext<'a>,
        evaluation: &'b FlowEvaluation<'a>,
        pools: Pools<'a, 'b>,
        scratch: &mut Scratch,
    ) -> Self {
        let words = ctx.snapshot.words();
        let mut seen = scratch.take(words);
        ctx.history
            .offers()
            .filter_map(|offer| ctx.snapshot.offer_index(offer))
            .for_each(|offer_index| bitset::set(&mut seen, offer_index));
        Filling {
            ctx,
            evaluation,
            pools,
            mandatory: mandatory::now_mandatory(ctx),
            seen,
            arrivals: KnownArrivals::default(),
            chosen: SmallVec::new(),
            filled: 0,
            max_propositions: ctx.request.limit.map_or(usize::MAX, |limit| limit as usize),
            budget_limited: false,
            reasons: match ctx.request.explain {
                Explain::Off => None,
                Explain::Full { .. } => Some(Reasons::new(words * 64)),
            },
        }
    }

    /// Returns the buffers to `scratch` for reuse.
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        scratch.give(self.seen);
        self.pools.recycle(scratch);
    }

    pub(super) fn slot_context(&self, lane: &OpenSlot) -> SlotContext<'a, 'b> {
        SlotContext::new(self.ctx, self.evaluation, lane.slot_scope, lane.candidate_set)
    }

    pub(crate) fn note(&mut self, offer_index: u32, reason: RemovalReason) {
        self.budget_limited |= matches!(reason, RemovalReason::GlobalCap(_));
        if let Some(reasons) = &mut self.reasons {
            reasons.note(offer_index, reason);
        }
    }

    /// Counts an offer that an earlier decision chose for the same response, so that caps and policies see it.
    #[cold]
    pub(crate) fn count_earlier(&mut self, earlier: &EarlierChoice) {
        if let Some(offer_index) = self.ctx.snapshot.offer_index(earlier.offer) {
            let slot_scope = SlotScope { channel: earlier.channel, placement: earlier.placement };
            self.choose(slot_scope, offer_index, earlier.creative, earlier.mandatory);
            // The request's limit is for its own propositions.
            self.filled -= 1;
        }
    }

    pub(super) fn choose(&mut self, slot_scope: SlotScope, offer_index: u32, creative: CreativeKey, mandatory: bool) {
        let ctx = self.ctx;
        self.chosen.push(Chosen {
            offer_index,
            offer: ctx.offer(offer_index),
            category: ctx.category(offer_index),
            sub_category: ctx.sub_category(offer_index),
            creative,
            slot_scope,
            mandatory,
        });
        self.filled += 1;
    }

    /// Builds the pick of a mandatory or fallback offer, which has a fixed score and no rank.
    pub(super) fn unscored(
        &self,
        slot: &SlotContext<'a, 'b>,
        offer_index: u32,
        creative: CreativeKey,
        kind: PropositionKind,
    ) -> Pick {
        let score = if kind == PropositionKind::Mandatory { 1.0 } else { 0.0 };
        let factors = self.reasons.as_ref().map(|_| Box::new(explain::unscored(&self.scorer(slot), offer_index)));
        Pick { offer_index, creative, kind, score, ranked: None, factors }
    }

    pub(super) fn scorer<'c>(&'c self, slot: &'c SlotContext<'a, 'b>) -> Scorer<'a, 'b, 'c> {
        let plan_number = self.evaluation.plan_on(self.ctx, slot.slot_scope);
        let plan = &self.ctx.shared.parts.plans.values()[plan_number];
        Scorer { slot, plan_number, plan, seen: &self.seen, paced: &self.pools.paced, arrivals: &self.arrivals }
    }

    /// Returns true if the request's duplicates setting forbids repeating the offer `chosen` in this slot.
    pub(super) fn bars(&self, chosen: &Chosen, lane: &OpenSlot) -> bool {
        self.ctx.request.duplicates.bar(chosen.slot_scope.placement, lane.slot_scope.placement)
    }

    /// Removes from `left` the already chosen offers that the request's duplicates setting forbids in this slot.
    pub(super) fn clear_barred(&self, lane: &OpenSlot, left: &mut [u64]) {
        let barred = self.chosen.iter().filter(|chosen| self.bars(chosen, lane));
        barred.for_each(|chosen| bitset::clear(left, chosen.offer_index));
    }
}
