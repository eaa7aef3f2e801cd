//! The `optimize` node, which scores offers by a weighted sum of objectives.

use crate::fields::record::record;
use crate::fields::shape::Limit::Range;

record! {
    /// The settings of an `optimize` node.
    pub struct Optimize {
        /// The weight of each objective, from 0 to 1. The weights must sum to 1.
        pub objectives: Objectives => "objectives",
    }
}

record! {
    /// The weights of the objectives whose weighted sum replaces an offer's score. They must sum to 1.
    pub struct Objectives {
        /// The weight of the `score` node's result, before match multipliers, fatigue and boosts.
        pub score: f64 => "score" = 0.0; Range(0.0, 1.0),
        /// The weight of propensity, the chance of a positive response.
        pub propensity: f64 => "propensity" = 0.0; Range(0.0, 1.0),
        /// The weight of relevance, as the `score` node defines it.
        pub relevance: f64 => "relevance" = 0.0; Range(0.0, 1.0),
        /// The weight of impact, as the `score` node defines it.
        pub impact: f64 => "impact" = 0.0; Range(0.0, 1.0),
        /// The weight of the offer's priority.
        pub priority: f64 => "priority" = 0.0; Range(0.0, 1.0),
        /// The weight of the offer's business value.
        pub business_value: f64 => "businessValue" = 0.0; Range(0.0, 1.0),
        /// The weight of the offer's margin, relative to the largest margin among active general offers.
        pub margin: f64 => "margin" = 0.0; Range(0.0, 1.0),
        /// The weight of the offer's revenue value, relative to the largest among active general offers.
        pub revenue_value: f64 => "revenueValue" = 0.0; Range(0.0, 1.0),
    }
}

impl Objectives {
    /// Returns each objective's wire name and weight, in the order in which they are summed.
    pub fn weights(&self) -> [(&'static str, f64); 8] {
        let Objectives { score, propensity, relevance, impact, priority, business_value, margin, revenue_value } = self;
        [
            ("score", *score),
            ("propensity", *propensity),
            ("relevance", *relevance),
            ("impact", *impact),
            ("priority", *priority),
            ("businessValue", *business_value),
            ("margin", *margin),
            ("revenueValue", *revenue_value),
        ]
    }

    /// Returns true if an objective depends on the largest margin or revenue value among the offers.
    pub fn is_relative(&self) -> bool {
        self.margin != 0.0 || self.revenue_value != 0.0
    }
}
