//! Explanations: the factors of what is answered, and why the rest is not. Exhaustive, offer by offer; what is decided stays
//! the same.

pub mod comparisons;
pub(super) mod degraded;
pub(super) mod funnel;

use std::collections::BTreeMap;

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::case::Case;
use crate::decide::contact::{self, Candidate};
use crate::decide::filling::mandatory;
use crate::decide::qualify::covers_slot;
use crate::decide::rank::Scorer;
use crate::decide::{screen, suppress};
use crate::keys::{CreativeKey, OfferKey, RuleKey};
use crate::primitives::score::Modifiers;
use crate::profile::command::decision::{Factors, PacedScore, RemovalReason, Removed, depth, furthest};
use crate::snapshot::bitset;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::logic::rules::{Effect, Rule};
use crate::time::DAY_MS;

/// Steps of finding the reason for one offer, beside one for each wide rule.
const REASON_STEPS: u64 = 10;

/// The reason why each offer is not in the response. It comes from the slot in which the offer got furthest, or the first such slot.
#[derive(Debug)]
pub(crate) struct Reasons {
    by_position: Vec<Option<RemovalReason>>,
    /// Said while choosing: they come after what bars an offer from the start.
    notes: Vec<(u32, RemovalReason)>,
    /// The numbers of the first slot that pacing kept an offer out of.
    paced: BTreeMap<u32, PacedScore>,
}

impl Reasons {
    pub(crate) fn new(positions: usize) -> Self {
        Reasons { by_position: vec![None; positions], notes: Vec::new(), paced: BTreeMap::new() }
    }

    /// Keeps the furthest reason of an offer.
    pub(crate) fn keep(&mut self, global: u32, reason: RemovalReason) {
        let kept = &mut self.by_position[global as usize];
        if kept.is_none_or(|kept| depth(&reason) > depth(&kept)) {
            *kept = Some(reason);
        }
    }

    /// Notes a reason found while choosing.
    pub(crate) fn note(&mut self, global: u32, reason: RemovalReason) {
        self.notes.push((global, reason));
    }

    /// Notes that pacing kept an offer out of a slot.
    pub(crate) fn note_paced(&mut self, global: u32, score: PacedScore) {
        self.paced.entry(global).or_insert(score);
        self.note(global, RemovalReason::Paced(score.cap));
    }

    /// Up to `limit` offers that are not `answered`, by key.
    pub(crate) fn removed(
        mut self,
        case: &Case<'_>,
        answered: impl Fn(OfferKey) -> bool,
        limit: usize,
    ) -> Vec<Removed> {
        for (global, reason) in std::mem::take(&mut self.notes) {
            self.keep(global, reason);
        }
        let mut removed: Vec<(OfferKey, RemovalReason)> = self
            .by_position
            .iter()
            .enumerate()
            .filter_map(|(global, reason)| {
                // Positions are padded to whole words: only those with a reason hold an offer.
                let reason = (*reason)?;
                Some((case.offer(global as u32), reason))
            })
            .filter(|(offer, _)| !answered(*offer))
            .collect();
        // Where there is no room for all, those that came furthest are asked for.
        furthest(&mut removed, limit, |(offer, reason)| (*offer, reason));
        // The numbers of pacing come last. They would make each of thousands of entries several times as large.
        let numbers = |offer| self.paced.get(&case.snapshot.global(offer)?).copied();
        let described = removed.into_iter().map(|(offer, reason)| {
            let pacing = if matches!(reason, RemovalReason::Paced(_)) { numbers(offer) } else { None };
            Removed { offer, reason, pacing }
        });
        described.collect()
    }
}

/// Keeps the reason of every general offer that does not compete in a slot. `left` are those that do.
pub(crate) fn explain_slot(
    context: &SlotContext<'_, '_>,
    available: &[u64],
    mandatory: &[u32],
    left: &[u64],
    reasons: &mut Reasons,
) {
    for part in &context.case.snapshot.parts {
        for position in bitset::ones(&part.present.0) {
            let global = part.first() + position;
            let competes = bitset::has(left, global);
            if part.segment.general.has(position) && !competes && !mandatory.contains(&global) {
                reasons.keep(global, reason(context, available, global));
            }
        }
    }
}

/// The first stage that removes an offer which does not compete.
pub(crate) fn reason(context: &SlotContext<'_, '_>, available: &[u64], global: u32) -> RemovalReason {
    let (case, evaluation, slot_scope) = (context.case, context.evaluation, context.slot_scope);
    if !evaluation.facts.meter.spend(REASON_STEPS + case.shared.wide_rules.len() as u64)
        || !bitset::has(available, global)
    {
        return mandatory::unavailable(case, global);
    }
    let (part, position) = case.locate(global);
    if !part.segment.inventories[evaluation.flow.inventory].has(position) || !context.admits(global) {
        return RemovalReason::Inventory;
    }
    if context.needs_content() && !context.has_content(global) {
        return RemovalReason::Creative;
    }
    if let Some(rule) = failing_rule(context, global) {
        return RemovalReason::Rule(rule);
    }
    if evaluation.flow.rules.is_some() && !is_eligible(context, global) {
        return RemovalReason::Eligibility;
    }
    if let Some(reason) = screen::failing(case, evaluation, global) {
        return reason;
    }
    if suppress::is_opted_out(case, global, slot_scope) {
        return RemovalReason::OptOut;
    }
    let show = context.show(global);
    let lost = match show {
        Show::Creative(_) | Show::Nothing => false,
        Show::LostToRule | Show::LostToRequest => true,
    };
    if lost || case.request.exclude_offers.contains(&case.offer(global)) {
        return RemovalReason::Excluded;
    }
    if let Some(reason) = suppress::cap_reached(case, global, slot_scope, &[]) {
        return reason;
    }
    let creative = match show {
        Show::Creative(content) => content.key,
        Show::Nothing | Show::LostToRule | Show::LostToRequest => CreativeKey::NONE,
    };
    let candidate = Candidate { global, offer: case.offer(global), creative, slot_scope };
    contact::blocker(case, evaluation, &candidate, &[], false).map_or(RemovalReason::ZeroFactor, RemovalReason::Policy)
}

/// The first hard rule, by priority, then key, that removes the offer: it fails and binds it, or it takes its last creative.
fn failing_rule(context: &SlotContext<'_, '_>, global: u32) -> Option<RuleKey> {
    let (case, evaluation) = (context.case, context.evaluation);
    let (part, position) = case.locate(global);
    let segment = &part.segment;
    let numbered = |number: &u32| &segment.rules[*number as usize];
    let wide = case.shared.wide_rules.iter().filter(|(_, scopes)| {
        evaluation.binds(case, scopes, global, context.slot_scope) || covers_slot(scopes, context.slot_scope)
    });
    let is_failing = |rule: &&Rule| {
        rule.effect == Effect::Hard && evaluation.selects(case, rule.key) && !evaluation.passes(case, rule, global)
    };
    // An offer's own rules are in order, so those after the first that fails need no answer.
    let own = segment.rules_of.of(position).iter().map(numbered).find(is_failing);
    let wide = wide.map(|(rule, _)| rule).filter(is_failing).min_by_key(|rule| rule.order());
    // Creatives fall in rule order until none is left that fits.
    let mut of_contents: Vec<&Rule> = segment
        .contents
        .range(position)
        .flat_map(|place| segment.rules_of_content.of(place as u32))
        .map(numbered)
        .filter(is_failing)
        .collect();
    of_contents.sort_by_key(|rule| rule.order());
    of_contents.dedup_by_key(|rule| rule.key);
    let emptying = (1..=of_contents.len()).find_map(|count| {
        let fallen = &of_contents[..count];
        context.is_emptied_by(global, fallen).then(|| of_contents[count - 1])
    });
    [own, wide, emptying].into_iter().flatten().min_by_key(|rule| rule.order()).map(|rule| rule.key)
}

fn is_eligible(context: &SlotContext<'_, '_>, global: u32) -> bool {
    let (case, evaluation) = (context.case, context.evaluation);
    let (part, position) = case.locate(global);
    let eligibility = &part.segment.offers[position as usize].body.eligibility;
    let recent_enough = |days: f64| {
        let last = case.last_shown(case.offer(global));
        last.is_none_or(|last| case.at.now.since_ms(last) as f64 >= days * DAY_MS as f64)
    };
    evaluation.is_likely_enough(case, global)
        && eligibility.recency.is_none_or(recent_enough)
        && part.segment.required.of(position).iter().all(|segment| evaluation.facts.is_in(*segment))
}

/// The factors of a regular proposition.
pub(crate) fn factors(scorer: &Scorer<'_, '_, '_>, global: u32, creative: CreativeKey) -> Factors {
    let (part, position) = scorer.context.case.locate(global);
    let segment = &part.segment;
    let weights = scorer.exponents(&segment.offers[position as usize].body, segment, position);
    let modifiers = if scorer.plan.priority_only {
        Modifiers::NONE
    } else {
        scorer.modifiers(segment, global, position, Some(creative))
    };
    let optimized = scorer.optimized(segment, global, position);
    Factors { optimized, pacing: scorer.paced_score(global), ..assemble(scorer, global, modifiers, weights) }
}

/// The factors of what is not scored: mandatory and fallback offers.
pub(crate) fn unscored(scorer: &Scorer<'_, '_, '_>, global: u32) -> Factors {
    assemble(scorer, global, Modifiers::NONE, [0.0; 5])
}

fn assemble(scorer: &Scorer<'_, '_, '_>, global: u32, modifiers: Modifiers, weights: [f64; 5]) -> Factors {
    let (part, position) = scorer.context.case.locate(global);
    let segment = &part.segment;
    let offer = &segment.offers[position as usize].body;
    let evaluation = scorer.context.evaluation;
    // A control group ranked by priority is still told what the flow's own plan would see.
    let own =
        &scorer.context.case.shared.parts.plans.values()[evaluation.flow.plan_on(scorer.context.slot_scope.channel)];
    let set = own.weights(offer, segment.categories[position as usize]);
    let seen = Scorer { plan: own, ..*scorer };
    let case = scorer.context.case;
    let propensity = seen.propensity(segment, position);
    let models = &evaluation.facts.models;
    let shadow = set.model.and_then(|model| models.shadow(model)).map(|shadow| {
        let at = OfferFacts::new(&evaluation.facts, case.shared, segment, position);
        (shadow, at.propensity_by(Some(shadow)).value)
    });
    let prieu = own.factors(offer, set, seen.personal(segment, global, position), &case.shared.largest);
    Factors {
        propensity: prieu.propensity,
        source: propensity.source,
        model: set.model.map(|model| models.scoring(model)),
        shadow,
        relevance: prieu.relevance,
        impact: prieu.impact,
        emphasis: prieu.emphasis,
        tau: prieu.tau,
        uplift: prieu.uplift,
        matching: modifiers.matching,
        fatigue: modifiers.fatigue,
        boost: modifiers.boost,
        weights,
        optimized: None,
        pacing: None,
    }
}
