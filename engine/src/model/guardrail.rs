//! Guardrails: conditions that apply to every candidate offer of a tenant, in every flow.

use crate::fields::record::{choice, record};
use crate::model::{Percent, Status};

record! {
    /// A condition that every general offer must meet, in every flow.
    pub struct Guardrail {
        /// Display name, unique in the tenant.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Only active guardrails apply.
        pub status: Status => "status" = Status::Active,
        /// The condition that must be true: an expression over the offer, the customer and the request.
        pub expression: String => "expression",
        /// The effect on an offer that fails: `hard` removes it, `soft` lowers its score.
        pub mode: GuardrailMode => "mode" = GuardrailMode::Hard,
        /// In `soft` mode, multiplies the score of an offer that fails. From 0.1 to 1.
        pub multiplier: f64 => "multiplier" = 0.5,
        /// The order in which guardrails are checked, from 0 to 100, highest first. Explanations name the first hard
        /// guardrail that fails.
        pub priority: Percent => "priority" = Percent(50),
    }
}

choice! {
    /// The effect of a guardrail on an offer that does not meet it.
    pub enum GuardrailMode {
        /// Removes the offer.
        Hard => "hard",
        /// Multiplies the offer's score by `multiplier`.
        Soft => "soft",
    }
}
