//! The configuration of a flow's score node: a built-in method, or an expression.

use crate::expr::{self, Namespace};
use crate::fields::record::{choice, default_is_empty, record};
use crate::fields::shape::Limit::{Positive, Range};
use crate::limits::LOOKBACK_DAYS_MAX;
use crate::model::Ref;

record! {
    /// The settings of a `score` node that uses a built-in method.
    pub struct Score {
        /// `priority_weighted` scores by priority and creative weight. `propensity` scores by the chance of a positive
        /// response. `formula` combines propensity, relevance, impact, emphasis and uplift.
        pub method: ScoreMethod => "method" = ScoreMethod::PriorityWeighted,
        /// The key of the model that estimates the propensity, the chance of a positive response.
        pub model_key: Option<String> => "modelKey" = None,
        /// The key of the model that estimates uplift. Without one, an offer has the same uplift for all customers.
        pub uplift_model_key: Option<String> => "upliftModelKey" = None,
        /// With the method `formula`, the weight of each factor.
        pub formula: Option<FormulaWeights> => "formula" = None,
        /// The signals that make up an offer's relevance. Without signals, the relevance is 1.
        pub relevance: Relevance => "relevance" = Relevance::default(),
        /// The blend of business value, margin and revenue that makes up an offer's impact. Default: business value
        /// alone.
        pub impact: Option<ImpactBlend> => "impact" = None,
        /// Different scoring for certain channels, categories or product types. The first override that matches
        /// applies.
        pub overrides: Vec<ScoreOverride> => "overrides" = Vec::new(),
        /// The share of decisions that rank their offers in random order, from 0 to 1. Training and evaluation need it.
        pub epsilon: f64 => "epsilon" = 0.0; Range(0.0, 1.0),
    }
}

impl Score {
    /// Returns the keys of the propensity models that the node and its overrides use.
    pub fn model_keys(&self) -> impl Iterator<Item = &str> {
        let overriding = self.overrides.iter().map(|one| &one.model_key);
        std::iter::once(&self.model_key).chain(overriding).filter_map(|key| key.as_deref())
    }

    /// Returns the number of different channels that the overrides name.
    pub(crate) fn overridden_channels(&self) -> usize {
        self.overrides.iter().filter_map(|one| one.channel.as_ref()).collect::<std::collections::BTreeSet<_>>().len()
    }
}

choice! {
    /// Scoring methods.
    pub enum ScoreMethod {
        /// The score is priority/100 × creative weight/100.
        PriorityWeighted => "priority_weighted",
        /// The score is the propensity.
        Propensity => "propensity",
        /// The score is a weighted product of propensity, relevance, impact, emphasis and uplift (PRIE-U).
        Formula => "formula",
    }
}

record! {
    /// The exponents of the factors in the method `formula`. All but the uplift weight must sum to 1.
    pub struct FormulaWeights {
        /// The weight of propensity, the chance of a positive response. From 0 to 1.
        pub propensity_weight: f64 => "propensityWeight" = 0.0; Range(0.0, 1.0),
        /// The weight of relevance, how well the offer suits the customer and the channel. From 0 to 1.
        pub relevance_weight: f64 => "relevanceWeight" = 0.0; Range(0.0, 1.0),
        /// The weight of impact, the offer's value to the business. From 0 to 1.
        pub impact_weight: f64 => "impactWeight" = 0.0; Range(0.0, 1.0),
        /// The weight of emphasis, the offer's priority. From 0 to 1.
        pub emphasis_weight: f64 => "emphasisWeight" = 0.0; Range(0.0, 1.0),
        /// The weight of uplift, how much the offer changes the chance of an outcome. From 0 to 2.
        pub uplift_weight: f64 => "upliftWeight" = 0.0; Range(0.0, 2.0),
        /// The uplift that counts as 1 after scaling, such as 0.1 for ten percentage points. At most 1.
        pub uplift_scale: f64 => "upliftScale" = 0.1; Positive(1.0),
    }
}

record! {
    /// The weights of the signals whose weighted mean is an offer's relevance. Omit a signal to turn it off.
    pub struct Relevance {
        /// The weight of the offer having an active creative on the request's channel.
        pub channel_match: Option<f64> => "channelMatch" = None; Range(0.0, 1_000.0),
        /// The weight of the customer not having seen the offer recently.
        pub freshness: Option<f64> => "freshness" = None; Range(0.0, 1_000.0),
        /// The weight of the customer being in the offer's preferred segments.
        pub segment_match: Option<f64> => "segmentMatch" = None; Range(0.0, 1_000.0),
        /// The number of days in which an offer regains half of its freshness after an impression. More than 0.
        pub half_life_days: f64 => "halfLifeDays" = 7.0; Positive(LOOKBACK_DAYS_MAX),
    }
}

default_is_empty!(Relevance);

record! {
    /// The weights of the parts of an offer's impact. They must sum to 1.
    pub struct ImpactBlend {
        /// The weight of the offer's business value.
        pub business_value: f64 => "businessValue" = 0.0; Range(0.0, 1.0),
        /// The weight of the offer's margin, relative to the largest margin among active general offers.
        pub margin: f64 => "margin" = 0.0; Range(0.0, 1.0),
        /// The weight of the offer's revenue value, relative to the largest among active general offers.
        pub revenue_value: f64 => "revenueValue" = 0.0; Range(0.0, 1.0),
    }
}

record! {
    /// Different scoring for the requests and offers that meet all of the given conditions.
    pub struct ScoreOverride {
        /// Applies only to requests on this channel, by id or name.
        pub channel: Option<Ref> => "channel" = None,
        /// Applies only to offers in this category, by id or name.
        pub category: Option<Ref> => "category" = None,
        /// Applies only to offers of this product type.
        pub product_type: Option<String> => "productType" = None,
        /// The scoring method to use. Default: the node's method.
        pub method: Option<ScoreMethod> => "method" = None,
        /// The key of the propensity model to use. Default: the node's model.
        pub model_key: Option<String> => "modelKey" = None,
        /// The weights to use. Default: the node's weights.
        pub formula: Option<FormulaWeights> => "formula" = None,
    }
}

record! {
    /// The settings of a `score` node that uses an expression.
    pub struct ExpressionScore {
        /// The scoring method. It must be `expression`.
        pub method: ExpressionMethod => "method",
        /// The expression that gives the score, such as `P * offer.margin`. It can read the offer, the customer, the
        /// request and the factors `P` (propensity), `R` (relevance), `I` (impact), `E` (emphasis) and `tau` (uplift).
        /// `model.KEY` is the value of the model with that key.
        pub formula: String => "formula",
        /// The key of the model that estimates the propensity, the chance of a positive response.
        pub model_key: Option<String> => "modelKey" = None,
        /// The key of the model that estimates uplift. Without one, an offer has the same uplift for all customers.
        pub uplift_model_key: Option<String> => "upliftModelKey" = None,
        /// The signals that make up an offer's relevance. Without signals, the relevance is 1.
        pub relevance: Relevance => "relevance" = Relevance::default(),
        /// The blend of business value, margin and revenue that makes up an offer's impact. Default: business value
        /// alone.
        pub impact: Option<ImpactBlend> => "impact" = None,
        /// The share of decisions that rank their offers in random order, from 0 to 1. Training and evaluation need it.
        pub epsilon: f64 => "epsilon" = 0.0; Range(0.0, 1.0),
    }
}

choice! {
    /// The method of an [`ExpressionScore`].
    pub enum ExpressionMethod {
        /// The score is the result of the formula.
        Expression => "expression",
    }
}

impl ExpressionScore {
    /// Returns true if the formula reads the propensity `P`.
    pub fn names_propensity(&self) -> bool {
        self.names(FACTOR_NAMES[0])
    }

    /// Returns true if the formula reads the uplift `tau`.
    pub fn names_uplift(&self) -> bool {
        self.names(FACTOR_NAMES[4])
    }

    /// Returns the keys of the models that the formula reads as `model.KEY`, sorted.
    pub fn models_read(&self) -> Vec<String> {
        let Ok(formula) = expr::parse(&self.formula) else { return Vec::new() };
        let read = formula.names().filter(|name| name.namespace.prefix() == Some(MODEL_PREFIX));
        read.map(|name| name.path.clone()).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    }

    fn names(&self, factor: &str) -> bool {
        let Ok(formula) = expr::parse(&self.formula) else { return false };
        formula.names().any(|name| name.namespace == Namespace::Bare && name.path == factor)
    }
}

/// The prefix under which a formula reads the values of models.
pub const MODEL_PREFIX: &str = "model";

/// The names by which a formula reads propensity, relevance, impact, emphasis and uplift.
pub const FACTOR_NAMES: [&str; 5] = ["P", "R", "I", "E", "tau"];
