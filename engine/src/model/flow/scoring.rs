//! The configuration of a flow's score node: a built-in method, or an expression.

use crate::expr::{self, Namespace};
use crate::fields::record::{choice, record};
use crate::model::Ref;

record! {
    /// Scores the candidates.
    pub struct Score {
        /// The scoring method.
        pub method: ScoreMethod => "method" = ScoreMethod::PriorityWeighted,
        /// Model that gives P.
        pub model_key: Option<String> => "modelKey" = None,
        /// Model that gives τ; without one everybody is alike to an offer.
        pub uplift_model_key: Option<String> => "upliftModelKey" = None,
        /// Weights of PRIE-U, for `formula`.
        pub formula: Option<FormulaWeights> => "formula" = None,
        /// Signals of R; none on = R is 1.
        pub relevance: Relevance => "relevance" = Relevance { channel_match: None, freshness: None, segment_match: None, half_life_days: 7.0 },
        /// Blend of I; none = businessValue.
        pub impact: Option<ImpactBlend> => "impact" = None,
        /// Other weights for some requests or offers; first match wins.
        pub overrides: Vec<ScoreOverride> => "overrides" = Vec::new(),
    }
}

impl Score {
    /// Keys of the models that P may come from.
    pub fn model_keys(&self) -> impl Iterator<Item = &str> {
        let overriding = self.overrides.iter().map(|one| &one.model_key);
        std::iter::once(&self.model_key).chain(overriding).filter_map(|key| key.as_deref())
    }
}

choice! {
    /// Scoring methods.
    pub enum ScoreMethod {
        /// priority/100 × creative weight/100.
        PriorityWeighted => "priority_weighted",
        /// P.
        Propensity => "propensity",
        /// PRIE-U.
        Formula => "formula",
    }
}

record! {
    /// Exponents of PRIE-U; the first four sum to 1.
    pub struct FormulaWeights {
        /// Wp.
        pub propensity_weight: f64 => "propensityWeight" = 0.0,
        /// Wr.
        pub relevance_weight: f64 => "relevanceWeight" = 0.0,
        /// Wi.
        pub impact_weight: f64 => "impactWeight" = 0.0,
        /// We.
        pub emphasis_weight: f64 => "emphasisWeight" = 0.0,
        /// Wu, 0–2.
        pub uplift_weight: f64 => "upliftWeight" = 0.0,
        /// τ that counts as 1 after scaling, > 0.
        pub uplift_scale: f64 => "upliftScale" = 0.1,
    }
}

record! {
    /// Weights of the signals of R; absent = off.
    pub struct Relevance {
        /// Active creative on the channel.
        pub channel_match: Option<f64> => "channelMatch" = None,
        /// Not shown lately.
        pub freshness: Option<f64> => "freshness" = None,
        /// Shared preferred segments.
        pub segment_match: Option<f64> => "segmentMatch" = None,
        /// Days in which freshness comes back by half, > 0.
        pub half_life_days: f64 => "halfLifeDays" = 7.0,
    }
}

record! {
    /// Weights of I's parts; they sum to 1.
    pub struct ImpactBlend {
        /// businessValue/100.
        pub business_value: f64 => "businessValue" = 0.0,
        /// margin over the largest.
        pub margin: f64 => "margin" = 0.0,
        /// revenueValue over the largest.
        pub revenue_value: f64 => "revenueValue" = 0.0,
    }
}

record! {
    /// Other weights or method where it matches: all given conditions must hold.
    pub struct ScoreOverride {
        /// The request's channel.
        pub channel: Option<Ref> => "channel" = None,
        /// The offer's category.
        pub category: Option<Ref> => "category" = None,
        /// The offer's productType.
        pub product_type: Option<String> => "productType" = None,
        /// Method; null = the node's.
        pub method: Option<ScoreMethod> => "method" = None,
        /// Model; null = the node's.
        pub model_key: Option<String> => "modelKey" = None,
        /// Weights; null = the node's.
        pub formula: Option<FormulaWeights> => "formula" = None,
    }
}

record! {
    /// A score node whose method is `expression`.
    pub struct ExpressionScore {
        /// The one method that this is.
        pub method: ExpressionMethod => "method",
        /// Over offer, customer and request, and P, R, I, E and tau.
        pub formula: String => "formula",
        /// Model that gives P.
        pub model_key: Option<String> => "modelKey" = None,
        /// Model that gives τ; without one everybody is alike to an offer.
        pub uplift_model_key: Option<String> => "upliftModelKey" = None,
        /// Signals of R; none on = R is 1.
        pub relevance: Relevance => "relevance" = Relevance { channel_match: None, freshness: None, segment_match: None, half_life_days: 7.0 },
        /// Blend of I; none = businessValue.
        pub impact: Option<ImpactBlend> => "impact" = None,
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
    /// Returns true if the formula names P.
    pub fn names_propensity(&self) -> bool {
        self.names(FACTOR_NAMES[0])
    }

    /// Returns true if it names τ.
    pub fn names_uplift(&self) -> bool {
        self.names(FACTOR_NAMES[4])
    }

    fn names(&self, factor: &str) -> bool {
        let Ok(formula) = expr::parse(&self.formula) else { return false };
        formula.names().any(|name| name.namespace == Namespace::Bare && name.path == factor)
    }
}

/// The names that stand for factors in a formula, bare, in the order P, R, I, E, τ.
pub const FACTOR_NAMES: [&str; 5] = ["P", "R", "I", "E", "tau"];
