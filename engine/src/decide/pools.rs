//! The offers that survive the stages. They are computed once per slot scope, because slots of one scope differ only in their collection, which is applied
//! last.

use smallvec::SmallVec;

use crate::budget::worth::Worth;
use crate::decide::candidates::{CandidateSet, Show, SlotContext};
use crate::decide::case::{Case, Scratch, SlotScope};
use crate::decide::explain::funnel::Counters;
use crate::decide::qualify::FlowEvaluation;
use crate::decide::rank::pacing::{ShortList, ShortLists};
use crate::decide::slots::OpenSlot;
use crate::decide::suppress::{self, Suppression};
use crate::decide::{contact, screen};
use crate::primitives::score::uplift_base;
use crate::snapshot::flows::Plan;
use crate::snapshot::offers::stock::Stock;
use crate::snapshot::{Binding, bitset};

/// Survivors of one slot scope, for all slots there.
struct Pool {
    slot_scope: SlotScope,
    /// Number of slots that the pool serves.
    slots: usize,
    left: Vec<u64>,
}

/// The offers that survive the stages, for each slot scope.
pub(crate) struct Pools<'a, 'b> {
    case: &'b Case<'a>,
    evaluation: &'b FlowEvaluation<'a>,
    /// The offers that pass the status, schedule and emergency exclusion checks.
    pub(crate) available: Vec<u64>,
    pub(crate) counters: Counters,
    /// True if a global cap has run out.
    pub(crate) budget_limited: bool,
    /// The survivors whose units cost score. A control group that is ranked by priority has none.
    pub(crate) paced: ShortLists<'b>,
    suppression: Suppression,
    /// Offers evaluated by late rules, and those that failed; empty until one is.
    evaluated: Vec<u64>,
    failed: Vec<u64>,
    pools: SmallVec<[Pool; 2]>,
}

impl<'a, 'b> Pools<'a, 'b> {
    /// No pools yet, for a request of so many slots.
    pub(crate) fn new(
        case: &'b Case<'a>,
        evaluation: &'b FlowEvaluation<'a>,
        slots: usize,
        binding: &'b Binding,
        scratch: &mut Scratch,
    ) -> Self {
        let mut available = scratch.blank();
        for (number, part) in case.snapshot.parts.iter().enumerate() {
            bitset::extend_both_except(&mut available, &part.live.0, binding.open.of(number), &part.excluded.0);
        }
        Pools {
            case,
            evaluation,
            available,
            counters: Counters::new(case.request.counters, slots, case.snapshot.words(), scratch),
            budget_limited: false,
            paced: ShortLists { stock: &binding.stock, lists: Vec::new() },
            suppression: suppress::find_suppressed(case, scratch),
            evaluated: scratch.blank(),
            failed: scratch.blank(),
            pools: SmallVec::new(),
        }
    }

    /// Gives the buffers back.
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        let buffers = [self.available, self.evaluated, self.failed];
        buffers.into_iter().for_each(|buffer| scratch.give(buffer));
        self.pools.into_iter().for_each(|pool| scratch.give(pool.left));
        self.counters.recycle(scratch);
        self.suppression.recycle(scratch);
    }

    /// Finds the survivors of each slot scope that an active slot is for. Mandatory offers are no part of them.
    pub(crate) fn fill(&mut self, lanes: &[OpenSlot], mandatory: &[u32], scratch: &mut Scratch) {
        let mut pools = SmallVec::<[Pool; 2]>::new();
        for lane in lanes.iter().filter(|lane| lane.active) {
            let admitted = |into: &mut Vec<u64>| lane.candidate_set.copy_admitted(self.case, &self.available, into);
            match pools.iter_mut().find(|pool| pool.slot_scope == lane.slot_scope) {
                Some(pool) => {
                    pool.slots += 1;
                    lane.candidate_set.or_admitted(self.case, &self.available, &mut pool.left);
                }
                None => {
                    let mut left = scratch.blank();
                    admitted(&mut left);
                    pools.push(Pool { slot_scope: lane.slot_scope, slots: 1, left });
                }
            }
        }
        for pool in &mut pools {
            mandatory.iter().for_each(|global| bitset::clear(&mut pool.left, *global));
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
        lane.candidate_set.copy_admitted(self.case, &pool.left, &mut left);
        Some(left)
    }

    /// Leaves the offers of a pool that compete there: the stages in their order, counting what each leaves.
    fn survive(&mut self, pool: &mut Pool, scratch: &mut Scratch) {
        let (case, evaluation, slot_scope, left) = (self.case, self.evaluation, pool.slot_scope, &mut pool.left[..]);
        let context = &SlotContext::new(case, evaluation, slot_scope, CandidateSet::All);
        context.narrow(left);
        self.counters.reach(0, left, None);
        if evaluation.is_barred(slot_scope) {
            left.fill(0);
        }
        bitset::and_not(left, &evaluation.fail);
        let mut lost_to_request = SmallVec::<[u32; 8]>::new();
        for global in evaluation.recheck.iter().filter(|global| bitset::has(left, **global)) {
            match context.show(*global) {
                Show::Creative(_) | Show::Nothing => {}
                Show::LostToRule => lost_to_request.push(*global | LOST_TO_RULE),
                Show::LostToRequest => lost_to_request.push(*global),
            }
        }
        for global in &lost_to_request {
            if global & LOST_TO_RULE != 0 {
                bitset::clear(left, global & !LOST_TO_RULE);
            }
        }
        self.qualify_late(context, left);
        if !evaluation.late_tests.is_empty() {
            screen::screen_late(case, evaluation, left);
        }
        let qualified = self.counters.reach(1, left, None);
        let mut idle = lost_to_request.is_empty() && self.suppression.is_idle(case, slot_scope, left);
        if !idle {
            self.suppression.suppress(case, slot_scope, left);
            lost_to_request.iter().for_each(|global| bitset::clear(left, global & !LOST_TO_RULE));
        }
        for (number, part) in case.snapshot.parts.iter().enumerate() {
            idle &= part.segment.global_caps.is_none() || self.check_units(number, slot_scope, left);
        }
        let unsuppressed = self.counters.reach(2, left, qualified.filter(|_| idle));
        let idle = contact::is_idle(evaluation, slot_scope);
        if !idle {
            contact::restrain(case, evaluation, context, left, scratch);
        }
        self.counters.reach(3, left, unsuppressed.filter(|_| idle));
        let number = evaluation.plan_on(case, slot_scope);
        for part in &case.snapshot.parts {
            if let Some(zero) = &part.segment.plans[number].zero {
                bitset::and_not(&mut left[part.range()], &zero.0);
            }
        }
        self.spare(&case.shared.parts.plans.values()[number], left);
    }

    /// Clears the offers of a part that have no unit of a global cap, and notes those that are paced. Returns true if it cleared none.
    #[inline(never)]
    fn check_units(&mut self, number: usize, slot_scope: SlotScope, left: &mut [u64]) -> bool {
        let part = &self.case.snapshot.parts[number];
        let (case, segment, mut all_stay, mut stocks) =
            (self.case, &*part.segment, true, self.paced.stock.borrow_mut());
        let Some(capped) = &segment.global_caps else { return true };
        let slot = &mut stocks[number];
        let stamp = case.escrow.stamp().filter(|_| case.request.spared_caps.is_empty());
        let mut stock = stamp.and_then(|stamp| Stock::follow(slot, segment, stamp, case.tenant_frame.valid));
        let pays = segment.has_paced_caps && !self.evaluation.by_priority;
        let (left, mut uncached) = (&mut left[part.range()], Vec::new());
        if stock.as_ref().is_none_or(|stock| bitset::any_both_except(left, &capped.0, stock.known())) {
            for (index, (word, mask)) in
                left.iter_mut().zip(&capped.0).enumerate().filter(|(_, (word, mask))| **word & **mask != 0)
            {
                let known = stock.as_ref().map_or(0, |stock| stock.known()[index]);
                for position in bitset::ones_of(*word & mask & !known, index as u32 * 64) {
                    let units = suppress::units(case, segment.caps.of(position), slot_scope);
                    match (units, &mut stock) {
                        (None, _) => (*word, all_stay) = (*word & !(1 << (position % 64)), false),
                        (Some((stocked, true)), Some(stock)) => stock.put(segment, position, stocked),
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

    /// Clears offers that do this customer so much harm that their factor is 0. O(such offers).
    fn spare(&self, plan: &Plan, left: &mut [u64]) {
        let Some(harm) = plan.harm() else { return };
        let uplift = self.evaluation.facts.uplift();
        for global in uplift.harmful(harm).filter_map(|offer| self.case.snapshot.global(offer)) {
            let (part, position) = self.case.locate(global);
            let (segment, position) = (&part.segment, position as usize);
            let weights = plan.weights(&segment.offers[position].body, segment.categories[position]).uplift();
            let tau = uplift.tau(segment.keys[position]);
            if weights.is_some_and(|weights| uplift_base(tau, weights.uplift_scale) <= 0.0) {
                bitset::clear(left, global);
            }
        }
    }

    /// Clears what fails rules that are evaluated offer by offer.
    fn qualify_late(&mut self, context: &SlotContext<'a, 'b>, left: &mut [u64]) {
        let (case, evaluation, slot_scope) = (self.case, self.evaluation, context.slot_scope);
        let Some(rules) = evaluation.flow.rules else { return };
        let everywhere = !evaluation.late_everywhere.is_empty();
        for part in &case.snapshot.parts {
            let late = part.segment.rule_columns[rules].late.as_ref();
            if late.is_none() && !everywhere {
                continue;
            }
            self.evaluated.resize(left.len(), 0);
            self.failed.resize(left.len(), 0);
            for (index, word) in part.range().enumerate() {
                let asked = if everywhere { left[word] } else { left[word] & late.map_or(0, |late| late.0[index]) };
                for global in bitset::ones_of(asked & !self.evaluated[word], word as u32 * 64) {
                    bitset::set(&mut self.evaluated, global);
                    bitset::put(&mut self.failed, global, evaluation.fails_late(case, global));
                }
                left[word] &= !(asked & self.failed[word]);
            }
        }
        if evaluation.is_late_in(case, slot_scope) {
            for word in 0..left.len() {
                for global in bitset::ones_of(left[word], word as u32 * 64) {
                    if evaluation.fails_in_slot(case, global, slot_scope) {
                        bitset::clear(left, global);
                    }
                }
            }
        }
    }
}

/// Marks a position in a list of lost ones: positions stay below it.
const LOST_TO_RULE: u32 = 1 << 31;
