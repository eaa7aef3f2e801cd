//! The offers that survive the stages. They are computed once per slot scope (channel and placement), because slots
//! of one scope differ only in their collection, which is applied last.
//!
//! `funnel` counts the survivors of each step, and `paced` lists the survivors whose scores pacing reduces.

pub(super) mod funnel;
pub(super) mod paced;

use smallvec::SmallVec;

use crate::budget::worth::Worth;
use crate::decide::candidates::{Show, SlotContext};
use crate::decide::context::{DecisionContext, Scratch, SlotScope};
use crate::decide::pools::funnel::Counters;
use crate::decide::pools::paced::{ShortList, ShortLists};
use crate::decide::qualify::FlowEvaluation;
use crate::decide::slots::{CandidateSet, OpenSlot};
use crate::decide::suppress::{self, Suppression};
use crate::decide::{contact, screen};
use crate::primitives::score::uplift_base;
use crate::snapshot::flows::Plan;
use crate::snapshot::offers::stock::Stock;
use crate::snapshot::{Binding, bitset};

/// The surviving offers of one slot scope, shared by all slots with that scope.
struct Pool {
    slot_scope: SlotScope,
    /// Number of slots that the pool serves.
    slots: usize,
    left: Vec<u64>,
}

/// The offers that survive the stages, for each slot scope.
pub(crate) struct Pools<'a, 'b> {
    ctx: &'b DecisionContext<'a>,
    evaluation: &'b FlowEvaluation<'a>,
    /// The offers that pass the status, schedule and emergency exclusion checks.
    pub(crate) available: Vec<u64>,
    pub(crate) counters: Counters,
    /// True if a global cap has run out.
    pub(crate) budget_limited: bool,
    /// The surviving offers whose scores pacing reduces. Empty for a control group that is ranked by priority.
    pub(crate) paced: ShortLists<'b>,
    suppression: Suppression,
    /// Bitsets of the offers checked against per-offer rules, and of the failures. Empty until the first check.
    evaluated: Vec<u64>,
    failed: Vec<u64>,
    pools: SmallVec<Pool, 2>,
}

impl<'a, 'b> Pools<'a, 'b> {
    /// Creates empty pools for a request with `slots` slots.
    pub(crate) fn new(
        ctx: &'b DecisionContext<'a>,
        evaluation: &'b FlowEvaluation<'a>,
        slots: usize,
        binding: &'b Binding,
        scratch: &mut Scratch,
    ) -> Self {
        let mut available = scratch.blank();
        for (number, part) in ctx.snapshot.parts.iter().enumerate() {
            bitset::extend_both_except(&mut available, &part.live.0, binding.open.of(number), &part.excluded.0);
        }
        Pools {
            ctx,
            evaluation,
            available,
            counters: Counters::new(ctx.request.counters, slots, ctx.snapshot.words(), scratch),
            budget_limited: false,
            paced: ShortLists { stock: &binding.stock, lists: Vec::new() },
            suppression: suppress::find_suppressed(ctx, scratch),
            evaluated: scratch.blank(),
            failed: scratch.blank(),
            pools: SmallVec::new(),
        }
    }

    /// Returns the buffers to `scratch` for reuse.
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        let buffers = [self.available, self.evaluated, self.failed];
        buffers.into_iter().for_each(|buffer| scratch.give(buffer));
        self.pools.into_iter().for_each(|pool| scratch.give(pool.left));
        self.counters.recycle(scratch);
        self.suppression.recycle(scratch);
    }

    /// Finds the surviving offers for the scope of each active slot. Mandatory offers are left out.
    pub(crate) fn fill(&mut self, lanes: &[OpenSlot], mandatory: &[u32], scratch: &mut Scratch) {
        let mut pools = SmallVec::<Pool, 2>::new();
        for lane in lanes.iter().filter(|lane| lane.active) {
            let admitted = |into: &mut Vec<u64>| lane.candidate_set.copy_admitted(self.ctx, &self.available, into);
            match pools.iter_mut().find(|pool| pool.slot_scope == lane.slot_scope) {
                Some(pool) => {
                    pool.slots += 1;
                    lane.candidate_set.or_admitted(self.ctx, &self.available, &mut pool.left);
                }
                None => {
                    let mut left = scratch.blank();
                    admitted(&mut left);
                    pools.push(Pool { slot_scope: lane.slot_scope, slots: 1, left });
                }
            }
        }
        for pool in &mut pools {
            mandatory.iter().for_each(|offer_index| bitset::clear(&mut pool.left, *offer_index));
            self.survive(pool, scratch);
        }
        self.pools = pools;
    }

    /// Returns the offers that compete for a slot, or `None` if none may. Call it once per slot.
    pub(crate) fn competing(&mut self, lane: &OpenSlot, scratch: &mut Scratch) -> Option<Vec<u64>> {
        let pool = self.pools.iter_mut().find(|pool| lane.active && pool.slot_scope == lane.slot_scope)?;
        if pool.slots == 1 {
            return Some(std::mem::take(&mut pool.left));
        }
        let mut left = scratch.blank();
        lane.candidate_set.copy_admitted(self.ctx, &pool.left, &mut left);
        Some(left)
    }

    /// Runs the stages over a pool in order, removing offers and updating the funnel counters.
    fn survive(&mut self, pool: &mut Pool, scratch: &mut Scratch) {
        let ctx = self.ctx;
        let evaluation = self.evaluation;
        let slot_scope = pool.slot_scope;
        let left = &mut pool.left[..];
        let slot = &SlotContext::new(ctx, evaluation, slot_scope, CandidateSet::All);
        slot.narrow(left);
        self.counters.reach(0, left, None);

        if evaluation.is_barred(slot_scope) {
            left.fill(0);
        }
        bitset::and_not(left, &evaluation.fail);
        let mut lost_to_request = SmallVec::<u32, 8>::new();
        for offer_index in evaluation.recheck.iter().filter(|offer_index| bitset::has(left, **offer_index)) {
            match slot.show(*offer_index) {
                Show::Creative(_) | Show::Nothing => {}
                Show::LostToRule => lost_to_request.push(*offer_index | LOST_TO_RULE),
                Show::LostToRequest => lost_to_request.push(*offer_index),
            }
        }
        for offer_index in &lost_to_request {
            if offer_index & LOST_TO_RULE != 0 {
                bitset::clear(left, offer_index & !LOST_TO_RULE);
            }
        }

        self.qualify_late(slot, left);
        if !evaluation.late_tests.is_empty() {
            screen::screen_late(ctx, evaluation, left);
        }
        let qualified = self.counters.reach(1, left, None);

        let mut idle = lost_to_request.is_empty() && self.suppression.is_idle(ctx, slot_scope, left);
        if !idle {
            self.suppression.suppress(ctx, slot_scope, left);
            lost_to_request.iter().for_each(|offer_index| bitset::clear(left, offer_index & !LOST_TO_RULE));
        }
        for (number, part) in ctx.snapshot.parts.iter().enumerate() {
            idle &= part.block.global_caps.is_none() || self.check_units(number, slot_scope, left);
        }
        let unsuppressed = self.counters.reach(2, left, qualified.filter(|_| idle));

        let idle = contact::is_idle(evaluation, slot_scope);
        if !idle {
            contact::remove_blocked(ctx, evaluation, slot, left, scratch);
        }
        self.counters.reach(3, left, unsuppressed.filter(|_| idle));

        let number = evaluation.plan_on(ctx, slot_scope);
        for part in &ctx.snapshot.parts {
            if let Some(zero) = &part.block.plans[number].zero {
                bitset::and_not(&mut left[part.range()], &zero.0);
            }
        }
        self.spare(&ctx.shared.parts.plans.values()[number], left);
    }

    /// Removes a part's offers whose global cap has no unit left, and lists paced offers. Returns true if all remain.
    #[inline(never)]
    fn check_units(&mut self, number: usize, slot_scope: SlotScope, left: &mut [u64]) -> bool {
        let part = &self.ctx.snapshot.parts[number];
        let ctx = self.ctx;
        let block = &*part.block;
        let mut all_stay = true;
        let mut stocks = self.paced.stock.borrow_mut();
        let Some(capped) = &block.global_caps else { return true };

        let slot = &mut stocks[number];
        let stamp = ctx.escrow.stamp().filter(|_| ctx.request.spared_caps.is_empty());
        let mut stock = stamp.and_then(|stamp| Stock::follow(slot, block, stamp, ctx.tenant_frame.valid));
        let pays = block.has_paced_caps && !self.evaluation.by_priority;
        let left = &mut left[part.range()];

        let mut uncached = Vec::new();
        if stock.as_ref().is_none_or(|stock| bitset::any_both_except(left, &capped.0, stock.known())) {
            for (index, (word, mask)) in
                left.iter_mut().zip(&capped.0).enumerate().filter(|(_, (word, mask))| **word & **mask != 0)
            {
                let known = stock.as_ref().map_or(0, |stock| stock.known()[index]);
                for position in bitset::ones_of(*word & mask & !known, index as u32 * 64) {
                    let units = suppress::units(ctx, block.caps.of(position), slot_scope);
                    match (units, &mut stock) {
                        (None, _) => (*word, all_stay) = (*word & !(1 << (position % 64)), false),
                        (Some((stocked, true)), Some(stock)) => stock.put(block, position, stocked),
                        (Some((stocked, _)), _) if pays && stocked.1 != Worth::ZERO => {
                            uncached.push((position, stocked))
                        }
                        (Some(_), _) => {}
                    }
                }
            }
        }

        let has_cached = pays && stock.is_some_and(|stock| stock.paced().is_some());
        if has_cached || !uncached.is_empty() {
            self.paced.lists.push(ShortList { slot_scope, part: number, has_cached, uncached });
        }
        self.budget_limited |= !all_stay;
        all_stay
    }

    /// Removes the offers whose negative uplift for this customer makes their score 0. O(such offers).
    fn spare(&self, plan: &Plan, left: &mut [u64]) {
        let Some(harm) = plan.harm() else { return };
        let uplift = self.evaluation.facts.uplift();
        for offer_index in uplift.harmful(harm).filter_map(|offer| self.ctx.snapshot.offer_index(offer)) {
            let (part, position) = self.ctx.locate(offer_index);
            let block = &part.block;
            let position = position as usize;
            let weights = plan.weights(&block.offers[position].body, block.categories[position]).uplift();
            let tau = uplift.tau(block.keys[position]);
            if weights.is_some_and(|weights| uplift_base(tau, weights.uplift_scale) <= 0.0) {
                bitset::clear(left, offer_index);
            }
        }
    }

    /// Removes from `left` the offers that fail a rule that is evaluated per offer.
    fn qualify_late(&mut self, slot: &SlotContext<'a, 'b>, left: &mut [u64]) {
        let ctx = self.ctx;
        let evaluation = self.evaluation;
        let slot_scope = slot.slot_scope;
        let Some(rules) = evaluation.flow.rules else { return };

        let everywhere = !evaluation.late_everywhere.is_empty();
        for part in &ctx.snapshot.parts {
            let late = part.block.rule_columns[rules].late.as_ref();
            if late.is_none() && !everywhere {
                continue;
            }
            self.evaluated.resize(left.len(), 0);
            self.failed.resize(left.len(), 0);
            for (index, word) in part.range().enumerate() {
                let asked = if everywhere { left[word] } else { left[word] & late.map_or(0, |late| late.0[index]) };
                for offer_index in bitset::ones_of(asked & !self.evaluated[word], word as u32 * 64) {
                    bitset::set(&mut self.evaluated, offer_index);
                    bitset::put(&mut self.failed, offer_index, evaluation.fails_late(ctx, offer_index));
                }
                left[word] &= !(asked & self.failed[word]);
            }
        }

        if evaluation.is_late_in(ctx, slot_scope) {
            for word in 0..left.len() {
                for offer_index in bitset::ones_of(left[word], word as u32 * 64) {
                    if evaluation.fails_in_slot(ctx, offer_index, slot_scope) {
                        bitset::clear(left, offer_index);
                    }
                }
            }
        }
    }
}

/// A flag bit on an offer index: the offer lost its creatives to a rule, not to the request's exclusions.
const LOST_TO_RULE: u32 = 1 << 31;
