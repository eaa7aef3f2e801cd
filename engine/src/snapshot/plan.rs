//! Scoring plans: the compiled settings of a flow's score node, for one channel.

use std::sync::Arc;

use super::slots::{FACTORS_FROM, MODELS_FROM, Names};
use crate::catalog::TenantCatalog;
use crate::expr::{self, Name, Namespace, Program, Resolver, Source};
use crate::keys::{CategoryKey, ChannelKey, ModelKey};
use crate::model::flow::objective::Objectives;
use crate::model::flow::scoring::{
    ExpressionScore, FACTOR_NAMES, FormulaWeights, ImpactBlend, MODEL_PREFIX, Relevance, Score, ScoreMethod,
};

/// The scoring method, factor weights and model that apply to an offer.
#[derive(Clone, Debug, PartialEq)]
pub struct WeightSet {
    /// The scoring formula.
    pub method: ScoreMethod,
    /// The exponents of the formula's factors.
    pub weights: FormulaWeights,
    /// The model that provides the propensity (P). Without a model, P is learned from outcomes alone.
    pub model: Option<ModelKey>,
}

impl WeightSet {
    /// Returns the weights if uplift (τ) is part of the score.
    pub fn uplift(&self) -> Option<&FormulaWeights> {
        Some(&self.weights).filter(|weights| self.method == ScoreMethod::Formula && weights.uplift_weight > 0.0)
    }

    /// Returns the exponent of the propensity (P) in the score.
    pub fn propensity_weight(&self) -> f64 {
        match self.method {
            ScoreMethod::PriorityWeighted => 0.0,
            ScoreMethod::Propensity => 1.0,
            ScoreMethod::Formula => self.weights.propensity_weight,
        }
    }
}

/// The scoring settings that a flow uses on one channel: its default weights, and the weights that override them for
/// some offers.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Weights of offers that no override matches.
    pub base: WeightSet,
    /// Weight overrides as (category, product type, weights). The first match wins.
    pub overrides: Vec<(Option<Option<CategoryKey>>, Option<String>, WeightSet)>,
    /// The signals that make up the relevance factor (R).
    pub relevance: Relevance,
    /// The blend of values that makes up the impact factor (I).
    pub impact: Option<ImpactBlend>,
    /// The model that provides uplift (τ). Without one, all customers are treated alike.
    pub uplift: Option<ModelKey>,
    /// A custom scoring formula, which replaces the scoring method.
    pub formula: Option<Arc<Program>>,
    /// The models that the custom formula reads, by field number from `MODELS_FROM`.
    pub formula_models: Vec<ModelKey>,
    /// True if the custom formula reads propensity (P).
    pub formula_reads_propensity: bool,
    /// True if the custom formula reads uplift (τ).
    pub formula_reads_uplift: bool,
    /// The objectives that replace the method's score.
    pub objectives: Option<Objectives>,
    /// True if priority alone gives the score, as a holdout with action `priority_only` does.
    pub priority_only: bool,
}

/// Weights that leave every factor out of the score.
const NO_WEIGHTS: FormulaWeights = FormulaWeights {
    propensity_weight: 0.0,
    relevance_weight: 0.0,
    impact_weight: 0.0,
    emphasis_weight: 0.0,
    uplift_weight: 0.0,
    uplift_scale: 0.1,
};

const NO_RELEVANCE: Relevance =
    Relevance { channel_match: None, freshness: None, segment_match: None, half_life_days: 7.0 };

impl Plan {
    /// Returns the plan that scores by offer priority and creative weight.
    pub fn priority_weighted() -> Self {
        Plan {
            base: WeightSet { method: ScoreMethod::PriorityWeighted, weights: NO_WEIGHTS, model: None },
            overrides: Vec::new(),
            relevance: NO_RELEVANCE,
            impact: None,
            uplift: None,
            formula: None,
            formula_models: Vec::new(),
            formula_reads_propensity: false,
            formula_reads_uplift: false,
            objectives: None,
            priority_only: false,
        }
    }

    /// Returns the plan that scores by offer priority alone.
    pub fn priority_only() -> Self {
        Plan { priority_only: true, ..Plan::priority_weighted() }
    }

    pub(super) fn by_expression(catalog: &TenantCatalog, names: &mut Names, score: &ExpressionScore) -> Self {
        let mut resolver = Factored { catalog, names, models: Vec::new() };
        let formula = expr::parse(&score.formula).ok().map(|ast| expr::compile(&ast, &mut resolver));
        let plain = Plan::priority_weighted();
        Plan {
            base: WeightSet { model: find_model(catalog, score.model_key.as_deref()), ..plain.base },
            relevance: score.relevance.clone(),
            impact: score.impact.clone(),
            uplift: find_model(catalog, score.uplift_model_key.as_deref()),
            // None is published that does not parse.
            formula: formula.map(Arc::new),
            formula_models: resolver.models,
            formula_reads_propensity: score.names_propensity(),
            formula_reads_uplift: score.names_uplift(),
            ..plain
        }
    }

    pub(super) fn new(catalog: &TenantCatalog, score: &Score, channel: Option<ChannelKey>) -> Self {
        let weights = score.formula.clone().unwrap_or(NO_WEIGHTS);
        let model = find_model(catalog, score.model_key.as_deref());
        let base = WeightSet { method: score.method, weights, model };
        let applying = score.overrides.iter().filter(|other| {
            let named = other.channel.as_ref().map(|named| catalog.channels().key_of(&named.0));
            named.is_none_or(|named| named.is_some() && named == channel)
        });
        let overrides = applying.map(|other| {
            let set = WeightSet {
                method: other.method.unwrap_or(base.method),
                weights: other.formula.clone().unwrap_or_else(|| base.weights.clone()),
                model: other.model_key.as_deref().map_or(base.model, |key| find_model(catalog, Some(key))),
            };
            let category = other.category.as_ref().map(|category| catalog.categories().key_of(&category.0));
            (category, other.product_type.clone(), set)
        });
        Plan {
            overrides: overrides.collect(),
            base: base.clone(),
            relevance: score.relevance.clone(),
            impact: score.impact.clone(),
            uplift: find_model(catalog, score.uplift_model_key.as_deref()),
            ..Plan::priority_weighted()
        }
    }
}

/// Returns the model named `key`; `None` if it does not exist, which flows from earlier releases allow.
fn find_model(catalog: &TenantCatalog, key: Option<&str>) -> Option<ModelKey> {
    Some(catalog.model_by_key(key?)?.key)
}

/// Resolves the names in a scoring formula, mapping score factors and models to their reserved field numbers.
struct Factored<'n> {
    catalog: &'n TenantCatalog,
    names: &'n mut Names,
    /// The models that were read so far.
    models: Vec<ModelKey>,
}

impl Resolver for Factored<'_> {
    fn resolve(&mut self, name: &Name) -> Source {
        if name.namespace.prefix() == Some(MODEL_PREFIX)
            && let Some(model) = find_model(self.catalog, Some(&name.path))
        {
            let known = self.models.iter().position(|known| *known == model).unwrap_or(self.models.len());
            self.models.extend((known == self.models.len()).then_some(model));
            return Source::Offer(MODELS_FROM + known as u16);
        }
        let factors = FACTOR_NAMES.iter().zip(FACTORS_FROM..);
        let mut factors = factors.filter(|(factor, _)| name.namespace == Namespace::Bare && name.path == **factor);
        factors.next().map_or_else(|| self.names.resolve(name), |(_, number)| Source::Offer(number))
    }
}
