//! Score columns: for each scoring plan, the customer-independent log-scores and an upper bound per chunk of offers.

use std::sync::Arc;

use super::block::{OfferBlock, Standing};
use crate::calendar::Calendar;
use crate::expr::{Environment, Meter, Program};
use crate::keys::{CategoryKey, ModelKey, Slot};
use crate::model::flow::objective::Objectives;
use crate::model::flow::scoring::{Relevance, ScoreMethod};
use crate::model::offer::Offer;
use crate::primitives::score::{
    Aims, LargestValues, NEUTRAL_PROPENSITY, Personal, Prieu, exponents, impact, log_priority, log_priority_weighted,
    log_propensity, term, uplift_base, weigh,
};
use crate::snapshot::bitset::Bits;
use crate::snapshot::flows::{Plan, WeightSet};
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::slots::{FACTORS_FROM, MODELS_FROM};
use crate::time::Timestamp;
use crate::value::Value;

/// The number of offers in a chunk, the unit that ranking can skip. A chunk is eight words of a bitset.
pub const CHUNK: usize = 512;

/// A margin that exceeds the rounding error of logarithms and sums in score bounds.
pub(crate) const BOUND_SLACK: f64 = 1e-9;

/// The creative weight, in percent, that leaves a score unchanged.
pub const FULL_WEIGHT: u8 = 100;

impl Plan {
    /// Returns the weights of the first override that matches the offer, or else the plan's base weights.
    #[inline]
    pub fn weights(&self, offer: &Offer, category: Option<CategoryKey>) -> &WeightSet {
        let matching = self.overrides.iter().find(|(of_category, of_type, _)| {
            of_category.is_none_or(|of| of.is_some() && of == category)
                && of_type.as_ref().is_none_or(|of| *of == offer.product_type)
        });
        matching.map_or(&self.base, |(_, _, set)| set)
    }

    /// Returns true if scores depend on the largest margin or revenue value.
    pub fn is_relative(&self) -> bool {
        self.impact.as_ref().is_some_and(|blend| blend.margin != 0.0 || blend.revenue_value != 0.0)
            || self.objectives.as_ref().is_some_and(Objectives::is_relative)
    }

    /// Returns true if relevance (R) differs from customer to customer.
    pub fn is_relevance_on(&self) -> bool {
        let Relevance { channel_match, freshness, segment_match, half_life_days: _ } = &self.relevance;
        channel_match.is_some() || freshness.is_some() || segment_match.is_some()
    }

    /// Returns the models that the plan scores by.
    pub fn models(&self) -> impl Iterator<Item = ModelKey> {
        self.sets().filter_map(|set| set.model).chain(self.formula_models.iter().copied())
    }

    /// Returns the models that the score of an offer with the weights `set` reads.
    pub(crate) fn models_read(&self, set: &WeightSet) -> impl Iterator<Item = ModelKey> {
        let own = set.model.filter(|model| self.reads_propensity(set) && !self.formula_models.contains(model));
        own.into_iter().chain(self.formula_models.iter().copied())
    }

    /// Makes `model` give the propensity of every offer. If no score reads the propensity, it becomes the score.
    pub(crate) fn score_by(&mut self, model: ModelKey) {
        if !self.sets().any(|set| self.reads_propensity(set)) {
            *self = Plan::priority_weighted();
            self.base.method = ScoreMethod::Propensity;
        }
        self.base.model = Some(model);
        self.overrides.iter_mut().for_each(|(_, _, set)| set.model = Some(model));
    }

    /// Returns the models whose propensities affect a score.
    pub(crate) fn ranking_models(&self) -> impl Iterator<Item = ModelKey> {
        self.sets().filter_map(|set| set.model.filter(|_| self.reads_propensity(set)))
    }

    /// Returns the largest gain in log-score from a propensity of at most `ceiling` instead of 0.5. May be negative.
    pub fn lift(&self, ceiling: f64) -> f64 {
        if self.priority_only || self.formula.is_some() {
            return 0.0;
        }
        let ratio = term(1.0, ceiling) - term(1.0, NEUTRAL_PROPENSITY);
        let weights = self.sets().map(WeightSet::propensity_weight);
        if self.objectives.is_some() {
            // A sum of scores rises no more than the term of it that rises most, and one that does not look at P stays.
            return weights.fold(1.0, f64::max) * ratio.max(0.0) + BOUND_SLACK;
        }
        weights.map(|weight| weight * ratio).fold(f64::NEG_INFINITY, f64::max) + BOUND_SLACK
    }

    fn sets(&self) -> impl Iterator<Item = &WeightSet> {
        std::iter::once(&self.base).chain(self.overrides.iter().map(|(_, _, set)| set))
    }

    /// Returns the most that an uplift (τ) up to `highest` ≥ 0 adds to a log-score, relative to τ = 0.
    pub fn uplift_lift(&self, highest: f64) -> f64 {
        let lifts = self.sets().map(|set| {
            let Some(weights) = set.uplift() else { return 0.0 };
            term(weights.uplift_weight, uplift_base(highest, weights.uplift_scale))
        });
        lifts.fold(0.0, f64::max) + BOUND_SLACK
    }

    /// Returns the uplift (τ) at or below which an offer may be removed as harmful; `None` if the plan removes none.
    pub fn harm(&self) -> Option<f64> {
        let weights =
            self.sets().filter(|_| !self.priority_only && self.formula.is_none()).filter_map(WeightSet::uplift);
        weights.map(|weights| BOUND_SLACK - weights.uplift_scale).reduce(f64::max)
    }

    /// Returns true if propensity (P) affects the score of an offer with the weights `set`.
    pub(crate) fn reads_propensity(&self, set: &WeightSet) -> bool {
        let aims = self.objectives.as_ref();
        let method_counts = aims.is_none_or(|objectives| objectives.score != 0.0);
        let method_reads =
            if self.formula.is_some() { self.formula_reads_propensity } else { set.propensity_weight() != 0.0 };
        !self.priority_only
            && (method_counts && method_reads || aims.is_some_and(|objectives| objectives.propensity != 0.0))
    }

    /// Returns true if uplift (τ) affects the score of any offer.
    pub(crate) fn reads_uplift(&self) -> bool {
        if self.formula.is_some() { self.formula_reads_uplift } else { self.sets().any(|set| set.uplift().is_some()) }
    }

    /// Returns the score factors of an offer, given the customer-specific values in `personal`.
    pub fn factors(&self, offer: &Offer, set: &WeightSet, personal: Personal, largest: &LargestValues) -> Prieu {
        let Personal { propensity, relevance, tau } = personal;
        Prieu {
            propensity,
            relevance,
            impact: impact(self.impact.as_ref(), offer.business_value.0, offer.margin, offer.revenue_value, largest),
            emphasis: f64::from(offer.priority.0) / 100.0,
            tau,
            uplift: uplift_base(tau, set.weights.uplift_scale),
        }
    }

    /// Returns an offer's score under the plan's objectives, given its log-score `terms`; `None` without objectives.
    pub fn optimized(
        &self,
        offer: &Offer,
        set: &WeightSet,
        terms: f64,
        personal: Personal,
        largest: &LargestValues,
    ) -> Option<f64> {
        let objectives = self.objectives.as_ref().filter(|_| !self.priority_only)?;
        let aims = Aims {
            method_terms: terms,
            prieu: &self.factors(offer, set, personal, largest),
            business_value: offer.business_value.0,
            margin: offer.margin,
            revenue_value: offer.revenue_value,
        };
        Some(weigh(objectives, &aims, largest))
    }

    /// Returns the log-score of an offer before modifiers, given `personal` and a creative `weight` in percent.
    /// Applies the objectives, if there are any, to the method's score.
    pub fn terms(
        &self,
        offer: &Offer,
        category: Option<CategoryKey>,
        personal: Personal,
        weight: u8,
        largest: &LargestValues,
    ) -> f64 {
        let terms = self.method_terms(offer, category, personal, weight, largest);
        if self.objectives.is_none() {
            return terms;
        }
        let set = self.weights(offer, category);
        self.optimized(offer, set, terms, personal, largest).map_or(terms, |sum| term(1.0, sum))
    }

    /// Returns the log-score from a custom formula. A result that is not a positive number counts as a score of 0.
    pub fn formula_terms(&self, program: &Program, at: &OfferFacts<'_, '_>, factors: &Prieu) -> f64 {
        let scored = Scored { at, models: &self.formula_models, factors: factors.by_name().map(Value::Number) };
        term(1.0, program.eval(&scored).as_number().unwrap_or(0.0).max(0.0))
    }

    /// Returns the scoring method's log-score of an offer, given `personal` and a creative `weight` in percent.
    #[inline]
    pub fn method_terms(
        &self,
        offer: &Offer,
        category: Option<CategoryKey>,
        personal: Personal,
        weight: u8,
        largest: &LargestValues,
    ) -> f64 {
        if self.priority_only {
            return log_priority(offer.priority.0);
        }
        let set = self.weights(offer, category);
        match set.method {
            ScoreMethod::PriorityWeighted => log_priority_weighted(offer.priority.0, weight),
            ScoreMethod::Propensity => log_propensity(personal.propensity),
            ScoreMethod::Formula => self.factors(offer, set, personal, largest).log_score(exponents(&set.weights)),
        }
    }
}

/// The inputs of a custom scoring formula: an offer's facts, its five score factors and the models that it reads.
struct Scored<'x, 'a, 'b> {
    at: &'x OfferFacts<'a, 'b>,
    factors: [Value; 5],
    models: &'x [ModelKey],
}

impl Environment for Scored<'_, '_, '_> {
    fn fact(&self, slot: Slot) -> &Value {
        self.at.fact(slot)
    }

    fn offer(&self, field: u16) -> Value {
        match field.checked_sub(FACTORS_FROM) {
            Some(factor) => self.factors.get(usize::from(factor)).cloned().unwrap_or_else(|| {
                self.at.model_value(self.models[usize::from(field - MODELS_FROM)]).map_or(Value::Null, Value::Number)
            }),
            None => self.at.offer(field),
        }
    }

    fn now(&self) -> Timestamp {
        self.at.now()
    }

    fn calendar(&self) -> &Calendar {
        self.at.calendar()
    }

    fn meter(&self) -> Option<&Meter> {
        self.at.meter()
    }
}

/// The precomputed scores and bounds of one scoring plan for the offers of a block.
#[derive(Clone, Debug)]
pub struct PlanColumns {
    /// Each offer's log-score with R = 1, full creative weight, P = 0.5 and τ = 0; infinite if a custom formula scores.
    /// An upper bound on the real log-score, apart from the effect of P and τ (see [`Plan::lift`]).
    pub scores: Box<[f64]>,
    /// The exponential of `scores`, for the bounds of paced offers. Empty if the block has no paced caps.
    pub linear: Arc<[f64]>,
    /// Offers that are removed because a score factor is 0, if there are any.
    pub zero: Option<Bits>,
    /// True if any offer's score depends on the creative's weight.
    pub weighted: bool,
    /// True if any offer's score depends on relevance (R).
    pub relevant: bool,
    /// True if any offer's score depends on propensity (P).
    pub adaptive: bool,
    /// True if the plan names a model that may provide propensity (P).
    pub modeled: bool,
    /// True if any offer's score depends on uplift (τ).
    pub uplifted: bool,
    /// The highest log-score of each chunk, in the sequence given by `order`.
    pub bounds: Box<[f64]>,
    /// The best standing among the offers that reach each chunk's bound, in the sequence given by `order`.
    pub standings: Box<[Standing]>,
    /// The bitset words whose 64 offers all have the same score, standing and split.
    pub uniform: Bits,
    /// Chunk indexes, sorted by descending bound and then by standing.
    pub order: Box<[u32]>,
}

impl PlanColumns {
    /// Computes the columns of `plan` for a block.
    pub(crate) fn new(plan: &Plan, block: &OfferBlock, largest: &LargestValues) -> Self {
        let len = block.len;
        let mut weighted = false;
        let mut relevant = false;
        let mut adaptive = false;
        let mut uplifted = false;
        let mut zero = Vec::new();
        let mut scores = vec![0.0; len];

        for (position, offer) in block.by_key() {
            let offer = &offer.body;
            let category = block.categories[position as usize];
            if plan.formula.is_some() {
                scores[position as usize] = f64::INFINITY;
                continue;
            }

            let set = plan.weights(offer, category);
            adaptive |= plan.reads_propensity(set);
            let method_counts = plan.objectives.as_ref().is_none_or(|objectives| objectives.score != 0.0);
            let relevance_counts = plan.objectives.as_ref().is_some_and(|objectives| objectives.relevance != 0.0);
            relevant |= relevance_counts && plan.is_relevance_on() && !plan.priority_only;
            match set.method {
                _ if plan.priority_only => {}
                ScoreMethod::PriorityWeighted => weighted |= method_counts,
                ScoreMethod::Propensity => {}
                ScoreMethod::Formula => {
                    relevant |= method_counts && plan.is_relevance_on();
                    uplifted |= method_counts && set.uplift().is_some();
                    if plan.factors(offer, set, Personal::NEUTRAL, largest).is_removed(exponents(&set.weights)) {
                        zero.push(position);
                    }
                }
            }
            scores[position as usize] = plan.terms(offer, category, Personal::NEUTRAL, FULL_WEIGHT, largest);
        }

        let best = |(scores, standings): (&[f64], &[Standing])| {
            let bound = scores.iter().copied().fold(f64::NEG_INFINITY, f64::max);
            let reaching = scores.iter().zip(standings).filter(|(score, _)| **score >= bound);
            (bound, reaching.map(|(_, standing)| *standing).min().unwrap_or(Standing::AFTER_ALL))
        };
        let chunks = scores.chunks(CHUNK).zip(block.standings.chunks(CHUNK));
        let mut chunks: Vec<((f64, Standing), u32)> = chunks.map(best).zip(0..).collect();
        chunks.sort_by(|((left, first), _), ((right, other), _)| right.total_cmp(left).then(first.cmp(other)));

        let class = |position: usize| (scores[position], block.standings[position], block.offers[position].body.split);
        let is_uniform = |word: &usize| (1..64).all(|bit| class(word * 64 + bit) == class(word * 64));
        PlanColumns {
            uniform: Bits::of(len.div_ceil(64), (0..len / 64).filter(is_uniform).map(|word| word as u32)),
            zero: Bits::of(len, zero).if_any(),
            weighted,
            relevant,
            adaptive,
            modeled: plan.models().next().is_some(),
            uplifted,
            bounds: chunks.iter().map(|((bound, _), _)| *bound).collect(),
            standings: chunks.iter().map(|((_, first), _)| *first).collect(),
            order: chunks.iter().map(|chunk| chunk.1).collect(),
            linear: scores.iter().filter(|_| block.has_paced_caps).map(|score| libm::exp(*score)).collect(),
            scores: scores.into(),
        }
    }
}
