//! Scores one offer for a slot, and bounds how far a score can exceed its precomputed value.

use std::cmp::Ordering;

use smallvec::SmallVec;

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::pools::paced::ShortLists;
use crate::decide::rank::arrivals::KnownArrivals;
use crate::expr::Spender;
use crate::keys::CreativeKey;
use crate::learn::Propensity;
use crate::model::flow::scoring::ScoreMethod;
use crate::model::offer::Offer;
use crate::primitives::score::{self, Modifiers, Personal, RelevanceSignals};
use crate::snapshot::bitset;
use crate::snapshot::flows::Plan;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::logic::rules::{Effect, Rule};
use crate::snapshot::offers::block::{OfferBlock, Standing};
use crate::snapshot::offers::columns::{BOUND_SLACK, FULL_WEIGHT, PlanColumns};

/// An offer that passed all stages, with the logarithm of its score.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranked {
    pub(crate) log_score: f64,
    pub(crate) offer_index: u32,
    pub(crate) standing: Standing,
    /// The tie breaker: the offer's pseudo-random arrival time divided by its split. NaN until the offer is in a tie.
    pub(crate) turn: f64,
}

impl Ranked {
    pub(crate) fn new(log_score: f64, offer_index: u32, standing: Standing) -> Self {
        Ranked { log_score, offer_index, standing, turn: f64::NAN }
    }

    /// Orders two offers by score, priority and business value, best first.
    pub(crate) fn compare(&self, other: &Ranked) -> Ordering {
        other.log_score.total_cmp(&self.log_score).then(self.standing.cmp(&other.standing))
    }

    pub(crate) fn ties_with(&self, other: &Ranked) -> bool {
        self.compare(other).is_eq()
    }
}

/// Scores the offers that survive for a slot.
pub(crate) struct Scorer<'a, 'b, 'c> {
    pub(crate) slot: &'c SlotContext<'a, 'b>,
    pub(crate) plan_number: usize,
    pub(crate) plan: &'b Plan,
    /// A bitset of the offers in the customer's history.
    pub(crate) seen: &'c [u64],
    /// The remaining offers whose scores pacing reduces, for all slot scopes.
    pub(crate) paced: &'c ShortLists<'b>,
    pub(crate) arrivals: &'c KnownArrivals,
}

impl Scorer<'_, '_, '_> {
    /// Returns the most that boosts, propensity and uplift can add to a precomputed log-score.
    #[inline(always)]
    pub(crate) fn lift(&self, block: &OfferBlock, columns: &PlanColumns) -> f64 {
        let boosts = match self.slot.evaluation.flow.rules {
            Some(rules) if !self.plan.priority_only => block.rule_columns[rules].boost_bound,
            Some(_) | None => 0.0,
        };
        // A sum of scores is a logarithm again, and not every rounding keeps their order.
        let lift = if self.plan.objectives.is_some() { boosts + BOUND_SLACK } else { boosts };
        let lift = if self.is_adapted(columns) { lift + self.plan.lift(self.ceiling(columns)) } else { lift };
        match self.is_uplifted(columns) {
            true => lift + self.plan.uplift_lift(self.slot.evaluation.facts.uplift().highest()),
            false => lift,
        }
    }

    /// Returns true if the precomputed scores are final for every offer without fatigue and without a soft rule of its own.
    pub(crate) fn is_precomputed(&self, block: &OfferBlock, columns: &PlanColumns) -> bool {
        let is_personal = self.plan.formula.is_some()
            || columns.relevant
            || columns.weighted && block.has_weights
            || self.is_adapted(columns)
            || self.is_uplifted(columns);
        let has_modifiers = !self.slot.evaluation.soft.is_empty() || !self.slot.ctx.shared.guardrails.soft.is_empty();
        !is_personal && !has_modifiers && self.paced.lists.is_empty()
    }

    /// Returns true if learned uplift (τ) can change the precomputed scores, which assume τ = 0.
    fn is_uplifted(&self, columns: &PlanColumns) -> bool {
        columns.uplifted && !self.slot.evaluation.facts.uplift().is_empty()
    }

    /// Returns an upper bound of every offer's propensity.
    fn ceiling(&self, columns: &PlanColumns) -> f64 {
        if columns.modeled { 1.0 } else { self.slot.ctx.learned.ceiling() }
    }

    /// Returns true if propensities can change the precomputed scores, which assume a propensity of 0.5.
    fn is_adapted(&self, columns: &PlanColumns) -> bool {
        columns.adaptive && (columns.modeled || !self.slot.ctx.learned.is_neutral())
    }

    /// Returns an offer's log-score before pacing.
    #[inline(always)]
    pub(super) fn log_score(&self, block: &OfferBlock, columns: &PlanColumns, offer_index: u32, position: u32) -> f64 {
        if self.plan.priority_only {
            return columns.scores[position as usize];
        }

        let mut terms = columns.scores[position as usize];
        if self.plan.formula.is_some() {
            terms = self.formula_terms(block, offer_index, position);
            let optimized = self.optimized(block, offer_index, position);
            terms = optimized.map_or(terms, |sum| score::term(1.0, sum));
        } else {
            let is_weighted = columns.weighted && block.has_weights;
            let is_adapted = self.is_adapted(columns);
            let is_uplifted = self.is_uplifted(columns);
            if columns.relevant || is_weighted || is_adapted || is_uplifted {
                let ctx = self.slot.ctx;
                let offer = &block.offers[position as usize].body;
                let category = block.categories[position as usize];

                // What does not matter is not looked up.
                let mut personal = Personal::NEUTRAL;
                if is_adapted {
                    personal.propensity = self.propensity(block, position).value;
                }
                if columns.relevant {
                    personal.relevance = self.relevance(block, offer_index, position);
                }
                if is_uplifted {
                    personal.tau = self.tau(block, position);
                }

                let weight = if is_weighted { self.weight(offer_index) } else { FULL_WEIGHT };
                terms = self.plan.terms(offer, category, personal, weight, &ctx.shared.largest);
            }
        }

        if self.is_plain(block, offer_index, position) {
            return terms;
        }
        self.modifiers(block, offer_index, position, None).apply(terms)
    }

    /// Returns true if no soft rule, soft guardrail or fatigue can modify the offer's score.
    #[inline(always)]
    fn is_plain(&self, block: &OfferBlock, offer_index: u32, position: u32) -> bool {
        let soft = match self.slot.evaluation.flow.rules {
            Some(rules) => block.rule_columns[rules].soft.has(position) || !self.slot.evaluation.soft.is_empty(),
            None => false,
        };
        !soft && self.slot.ctx.shared.guardrails.soft.is_empty() && !bitset::has(self.seen, offer_index)
    }

    fn weight(&self, offer_index: u32) -> u8 {
        match self.slot.show(offer_index) {
            Show::Creative(content) => content.weight,
            Show::Nothing | Show::LostToRule | Show::LostToRequest => FULL_WEIGHT,
        }
    }

    /// Returns the offer's propensity (P) for this customer, from the model that scores the offer.
    #[inline(always)]
    pub(crate) fn propensity(&self, block: &OfferBlock, position: u32) -> Propensity {
        let ctx = self.slot.ctx;
        let evaluation = self.slot.evaluation;
        let set = self.plan.weights(&block.offers[position as usize].body, block.categories[position as usize]);
        OfferFacts::new(&evaluation.facts, ctx.shared, block, position).propensity_by(set.model)
    }

    /// Returns the offer's uplift (τ) for this customer.
    fn tau(&self, block: &OfferBlock, position: u32) -> f64 {
        self.slot.evaluation.facts.uplift().tau(block.keys[position as usize])
    }

    /// Returns the offer's propensity, relevance and uplift for this customer.
    pub(crate) fn personal(&self, block: &OfferBlock, offer_index: u32, position: u32) -> Personal {
        Personal {
            propensity: self.propensity(block, position).value,
            relevance: self.relevance(block, offer_index, position),
            tau: self.tau(block, position),
        }
    }

    /// Returns the offer's relevance (R) for this customer.
    pub(crate) fn relevance(&self, block: &OfferBlock, offer_index: u32, position: u32) -> f64 {
        let ctx = self.slot.ctx;
        let preferred = block.preferred.of(position);
        let signals = RelevanceSignals {
            on_channel: block.is_on_channel(position, self.slot.slot_scope.channel),
            last_shown: bitset::has(self.seen, offer_index)
                .then(|| ctx.last_shown(block.keys[position as usize]))
                .flatten(),
            segments: (
                preferred.iter().filter(|segment| self.slot.evaluation.facts.is_in(**segment)).count(),
                preferred.len(),
            ),
        };
        score::relevance(&self.plan.relevance, &signals, ctx.at.now)
    }

    /// Returns the offer's match, fatigue and boost multipliers. Looks up the creative if `creative` is `None`.
    pub(crate) fn modifiers(
        &self,
        block: &OfferBlock,
        offer_index: u32,
        position: u32,
        creative: Option<CreativeKey>,
    ) -> Modifiers {
        let ctx = self.slot.ctx;
        let mut modifiers = Modifiers::NONE;
        if bitset::has(self.seen, offer_index)
            && let Some(profile) = ctx.profile
        {
            let (half_life, strength) = block.fatigue[position as usize];
            let offer = block.keys[position as usize];
            let value = profile.fatigue(offer, half_life, ctx.at.now);
            modifiers.fatigue = score::fatigue_factor(strength, value);
        }

        if !self.slot.evaluation.facts.meter.spend(self.slot.evaluation.soft.len() as u64) {
            return modifiers;
        }
        for rule in self.soft_rules(block, offer_index, position, creative) {
            match rule.effect {
                Effect::Hard => {}
                Effect::Match { multiplier } => {
                    if !self.slot.evaluation.passes(ctx, rule, offer_index) {
                        modifiers.matching *= multiplier;
                    }
                }
                Effect::Ranking { boost } => {
                    if self.slot.evaluation.passes(ctx, rule, offer_index) {
                        modifiers.boost *= boost;
                    }
                }
            }
        }

        for (key, predicate, multiplier) in &ctx.shared.guardrails.soft {
            if !self.slot.evaluation.holds(ctx, Spender::Guardrail(*key), predicate, offer_index) {
                modifiers.matching *= multiplier;
            }
        }
        modifiers
    }

    /// Returns the distinct soft rules that apply to the offer at `offer_index` in this slot, in order of application.
    fn soft_rules<'s>(
        &'s self,
        block: &'s OfferBlock,
        offer_index: u32,
        position: u32,
        creative: Option<CreativeKey>,
    ) -> SmallVec<&'s Rule, 8> {
        let ctx = self.slot.ctx;
        let evaluation = self.slot.evaluation;
        let mut rules = SmallVec::<&Rule, 8>::new();
        let Some(selection) = evaluation.flow.rules else { return rules };

        if block.rule_columns[selection].soft.has(position) {
            let is_soft = |rule: &&Rule| rule.effect != Effect::Hard && evaluation.selects(ctx, rule.key);
            rules.extend(block.own_rules(position).filter(is_soft));
            let range = block.contents.range(position);
            if range.clone().any(|place| !block.rules_of_content.of(place as u32).is_empty()) {
                let creative = creative.unwrap_or_else(|| self.slot.creative(offer_index));
                if let Some(shown) = range.into_iter().find(|place| block.contents.items()[*place].key == creative) {
                    rules.extend(block.creative_rules(shown).filter(is_soft));
                }
            }
        }

        for number in &evaluation.soft {
            let (rule, scopes) = &ctx.shared.wide_rules[*number];
            if evaluation.binds(ctx, scopes, offer_index, self.slot.slot_scope) {
                rules.push(rule);
            }
        }

        rules.sort_by_key(|rule| rule.order());
        rules.dedup_by_key(|rule| rule.key);
        rules
    }

    /// Returns an offer's log-score under the plan's formula, or negative infinity if the plan has no formula.
    fn formula_terms(&self, block: &OfferBlock, offer_index: u32, position: u32) -> f64 {
        let Some(program) = &self.plan.formula else { return f64::NEG_INFINITY };
        let ctx = self.slot.ctx;
        let evaluation = self.slot.evaluation;
        let offer = &block.offers[position as usize].body;
        let set = self.plan.weights(offer, block.categories[position as usize]);
        let factors = self.plan.factors(offer, set, self.personal(block, offer_index, position), &ctx.shared.largest);
        self.plan.formula_terms(program, &OfferFacts::new(&evaluation.facts, ctx.shared, block, position), &factors)
    }

    /// Returns the score that the objectives give the offer at `offer_index`, if there are any objectives.
    pub(crate) fn optimized(&self, block: &OfferBlock, offer_index: u32, position: u32) -> Option<f64> {
        self.plan.objectives.as_ref()?;
        let offer = &block.offers[position as usize].body;
        let category = block.categories[position as usize];
        let largest = &self.slot.ctx.shared.largest;
        let personal = self.personal(block, offer_index, position);
        let terms = match &self.plan.formula {
            Some(_) => self.formula_terms(block, offer_index, position),
            None => self.plan.method_terms(offer, category, personal, self.weight(offer_index), largest),
        };
        self.plan.optimized(offer, self.plan.weights(offer, category), terms, personal, largest)
    }

    /// Returns the exponents of the five factors in an offer's score.
    pub(crate) fn exponents(&self, offer: &Offer, block: &OfferBlock, position: u32) -> [f64; 5] {
        let set = self.plan.weights(offer, block.categories[position as usize]);
        match set.method {
            _ if self.plan.priority_only => BY_PRIORITY,
            _ if self.plan.formula.is_some() => [0.0; 5],
            ScoreMethod::PriorityWeighted => BY_PRIORITY,
            ScoreMethod::Propensity => BY_PROPENSITY,
            ScoreMethod::Formula => score::exponents(&set.weights),
        }
    }
}

/// The exponents of the five score factors under the scoring method `priority_weighted`.
const BY_PRIORITY: [f64; 5] = [0.0, 0.0, 0.0, 1.0, 0.0];
/// The exponents of the five score factors under the scoring method `propensity`.
const BY_PROPENSITY: [f64; 5] = [1.0, 0.0, 0.0, 0.0, 0.0];
