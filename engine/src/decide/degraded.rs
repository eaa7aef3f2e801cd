//! Detects degraded decisions: answers, empty ones included, that depend on a model that could not score.

use crate::decide::candidates::SlotContext;
use crate::decide::context::{DecisionContext, SlotScope};
use crate::decide::explain;
use crate::decide::filling::Filled;
use crate::decide::qualify::FlowEvaluation;
use crate::decide::slots::OpenSlot;
use crate::keys::RuleKey;
use crate::profile::command::decision::{EmptyReason, PropositionKind, RemovalReason};
use crate::snapshot::bitset;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::logic::rules::Effect;

/// Returns true if any slot's answer depends on a model that could not score. `available` holds the offers that pass
/// the status, schedule and emergency exclusion checks. `mandatory` lists the offers that do not compete.
pub(crate) fn is_degraded<'a>(
    ctx: &DecisionContext<'a>,
    evaluation: &FlowEvaluation<'a>,
    (available, mandatory): (&[u64], &[u32]),
    lanes: &[OpenSlot],
    outcomes: &[Filled],
) -> bool {
    !ctx.shared.models.is_empty()
        && lanes.iter().zip(outcomes).any(|(lane, filled)| {
            let mut regular = filled.picks.iter().filter(|pick| pick.kind == PropositionKind::Regular);
            regular.any(|pick| rests_on_silence(ctx, evaluation, lane.slot_scope, pick.offer_index))
                || found_nothing(filled) && is_emptied_by_silence(ctx, evaluation, available, mandatory, lane)
        })
}

/// Returns true if no offer was left for a slot that had room.
fn found_nothing(filled: &Filled) -> bool {
    let fell_back = filled.picks.iter().any(|pick| pick.kind == PropositionKind::Fallback);
    fell_back || matches!(filled.empty, Some(EmptyReason::NoCandidate | EmptyReason::FallbackUnavailable))
}

/// Returns true if the offer was scored or qualified with a propensity that its model could not supply.
fn rests_on_silence(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    slot_scope: SlotScope,
    offer_index: u32,
) -> bool {
    let (part, position) = ctx.locate(offer_index);
    let block = &part.block;
    let plan = &ctx.shared.parts.plans.values()[evaluation.plan_on(ctx, slot_scope)];
    let set = plan.weights(&block.offers[position as usize].body, block.categories[position as usize]);
    let at = OfferFacts::new(&evaluation.facts, ctx.shared, block, position);
    plan.reads_propensity(set) && at.is_unscored(set.model)
        || plan.formula_models.iter().any(|model| at.model_value(*model).is_none())
        || evaluation.flow.rules.is_some()
            && (at.is_gated_blindly()
                || at.is_expected_blindly() && is_compared(ctx, evaluation, slot_scope, offer_index))
}

/// Returns true if a rule compares the offer's propensity with a threshold. Creative rules are ignored.
fn is_compared(
    ctx: &DecisionContext<'_>,
    evaluation: &FlowEvaluation<'_>,
    slot_scope: SlotScope,
    offer_index: u32,
) -> bool {
    let (part, position) = ctx.locate(offer_index);
    let own = part.block.own_rules(position);
    let wide =
        ctx.shared.wide_rules.iter().filter(|(_, scopes)| evaluation.binds(ctx, scopes, offer_index, slot_scope));
    own.chain(wide.map(|(rule, _)| rule)).any(|rule| {
        matches!(rule.predicate, Predicate::Propensity { .. })
            && (rule.effect == Effect::Hard || !evaluation.by_priority)
            && evaluation.selects(ctx, rule.key)
    })
}

/// Returns true if a threshold removed an offer from a slot using a propensity that its model could not supply.
/// Checks only offers that may have a threshold. O(offers).
fn is_emptied_by_silence<'a>(
    ctx: &DecisionContext<'a>,
    evaluation: &FlowEvaluation<'a>,
    available: &[u64],
    mandatory: &[u32],
    lane: &OpenSlot,
) -> bool {
    let Some(rules) = evaluation.flow.rules else { return false };
    let slot = SlotContext::new(ctx, evaluation, lane.slot_scope, lane.candidate_set);
    let may_ask_all = !evaluation.late_everywhere.is_empty() || !evaluation.late_by_slot.is_empty();

    ctx.snapshot.parts.iter().any(|part| {
        let block = &part.block;
        let columns = &part.block.rule_columns[rules];
        let asks = |position: u32| {
            may_ask_all
                || columns.late.as_ref().is_some_and(|late| late.has(position))
                || columns.late_creatives.binary_search(&position).is_ok()
        };

        let competing = bitset::ones(&part.present.0).filter(|position| block.general.has(*position));
        competing.filter(|position| asks(*position)).any(|position| {
            let offer_index = part.first() + position;
            let at = OfferFacts::new(&evaluation.facts, ctx.shared, block, position);
            let by_rule = at.is_expected_blindly();
            let by_own = at.is_gated_blindly();
            if !(by_rule || by_own) || mandatory.contains(&offer_index) {
                return false;
            }
            match explain::reason(&slot, available, offer_index) {
                RemovalReason::Rule(rule) => by_rule && is_threshold(ctx, rule),
                RemovalReason::Eligibility => {
                    by_own && !evaluation.is_eligible(ctx, offer_index, Predicate::looks_at_offers)
                }
                _ => false,
            }
        })
    })
}

/// Returns true if a rule compares the propensity with a threshold.
fn is_threshold(ctx: &DecisionContext<'_>, rule: RuleKey) -> bool {
    let of_offers = ctx.snapshot.parts.iter().flat_map(|part| part.block.rules.iter());
    let mut all = of_offers.chain(ctx.shared.wide_rules.iter().map(|(rule, _)| rule));
    all.any(|known| known.key == rule && matches!(known.predicate, Predicate::Propensity { .. }))
}
