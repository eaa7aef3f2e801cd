//! The one compiled form of rules, filters, guardrails and an offer's `eligibility`.

use std::sync::Arc;

use crate::expr::{Condition, Pattern, Program};
use crate::keys::Slot;
use crate::value::Value;

/// A condition on the customer and the request. Its result is the same for every offer.
#[derive(Clone, Debug, PartialEq)]
pub enum Check {
    /// The fact in `slot` satisfies a comparison.
    Condition { slot: Slot, condition: Condition },
    /// The fact in `slot` matches a regular expression.
    Matches { slot: Slot, pattern: Arc<Pattern> },
    /// The customer is in all of these segments.
    Segments(Box<[u32]>),
    /// An expression that reads no offer is true.
    Program(Arc<Program>),
    /// At least one of these checks holds.
    Any(Box<[Check]>),
    /// The result is known at compile time.
    Constant(bool),
}

/// A condition on an offer, the customer and the request.
#[derive(Clone, Debug, PartialEq)]
pub enum Predicate {
    /// A condition that does not depend on the offer.
    Request(Check),
    /// An expression that reads the offer is true.
    Program(Arc<Program>),
    /// The offer field with this number satisfies a comparison.
    Field { field: u16, condition: Condition },
    /// The offer field with this number matches a regular expression.
    Matches { field: u16, pattern: Arc<Pattern> },
    /// The customer has not seen the offer in the last `days` × 24 hours.
    Recency { days: f64 },
    /// The offer's propensity is at least `least`, according to the named model or else to the flow's model.
    Propensity { least: f64, model: Option<Box<str>> },
    /// All of these predicates hold.
    All(Box<[Predicate]>),
    /// At least one of these predicates holds. In a rule, one of them must read the offer: see [`Check::Any`].
    Any(Box<[Predicate]>),
}

impl Predicate {
    /// Returns true if the result depends on the offer's fields or propensity. The customer's history does not count.
    pub(crate) fn looks_at_offers(&self) -> bool {
        match self {
            Self::Program(_) | Self::Field { .. } | Self::Matches { .. } | Self::Propensity { .. } => true,
            Self::Request(_) | Self::Recency { .. } => false,
            Self::All(parts) | Self::Any(parts) => parts.iter().any(Self::looks_at_offers),
        }
    }

    /// Returns true if the predicate tests when the customer last saw the offer.
    pub(crate) fn is_recency(&self) -> bool {
        matches!(self, Self::Recency { .. })
    }

    /// Returns true if the predicate reads one of these offer fields directly, not through a computed field.
    pub(crate) fn reads_any(&self, fields: &[u16]) -> bool {
        match self {
            Self::Program(program) => program.offer_fields().iter().any(|field| fields.contains(field)),
            Self::Field { field, .. } | Self::Matches { field, .. } => fields.contains(field),
            Self::Request(_) | Self::Recency { .. } | Self::Propensity { .. } => false,
            Self::All(parts) | Self::Any(parts) => parts.iter().any(|part| part.reads_any(fields)),
        }
    }
}

/// Returns true only for the boolean `true`. No other value is converted.
pub(crate) fn is_true(value: &Value) -> bool {
    matches!(value, Value::Bool(true))
}
