//! A score by an expression (method `expression`).

use crate::expr::{self, Namespace};
use crate::fields::record::{choice, record};
use crate::model::flow::{ImpactBlend, Relevance};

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
