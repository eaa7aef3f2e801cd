//! A compiled predicate about customer and request, the same for every offer.

use std::sync::Arc;

use super::facts::{RequestFacts, is_true};
use crate::expr::{Condition, Program};
use crate::keys::Slot;

/// A predicate that one request answers once for all offers.
#[derive(Clone, Debug, PartialEq)]
pub enum Check {
    /// `fact operator expected`.
    Condition {
        /// The fact.
        slot: Slot,
        /// The test of it.
        condition: Condition,
    },
    /// The customer is in all of these segments.
    Segments(Box<[u32]>),
    /// An expression that reads no offer is true.
    Program(Arc<Program>),
    /// Known already.
    Constant(bool),
}

impl Check {
    /// The answer.
    pub fn holds(&self, facts: &RequestFacts<'_>) -> bool {
        match self {
            Check::Condition { slot, condition } => facts.meter.holds(condition, facts.value(*slot), facts.calendar),
            Check::Segments(segments) => segments.iter().all(|segment| facts.is_in(*segment)),
            Check::Program(program) => is_true(&program.eval(facts)),
            Check::Constant(answer) => *answer,
        }
    }

    /// Bytes that are equal exactly for checks that always answer alike by construction.
    pub(crate) fn identity(&self) -> Vec<u8> {
        match self {
            Check::Condition { slot, condition } => format!("c{} {condition:?}", slot.0).into_bytes(),
            Check::Segments(segments) => format!("s{segments:?}").into_bytes(),
            Check::Program(program) => format!("p{program:?}").into_bytes(),
            Check::Constant(answer) => format!("k{answer}").into_bytes(),
        }
    }
}
