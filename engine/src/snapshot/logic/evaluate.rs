//! Evaluates checks and predicates against the facts of a request and an offer.

use std::cell::RefCell;

use super::facts::{OfferFacts, RequestFacts};
use super::predicate::{Check, Predicate, is_true};
use crate::expr::{Environment, Source, compare};
use crate::keys::OfferKey;
use crate::limits::CELL_STEPS_MAX;
use crate::time::{DAY_MS, Timestamp};

/// Looks up the time at which the customer last saw an offer.
pub(crate) type LastShown<'a> = &'a dyn Fn(OfferKey) -> Option<Timestamp>;

/// A [`LastShown`] lookup for a customer who has seen no offer.
pub(crate) const NEVER_SHOWN: LastShown<'static> = &|_| None;

impl Check {
    /// Evaluates the check for a request. A check that depends on a hidden fact does not hold.
    #[inline]
    pub(crate) fn holds(&self, facts: &RequestFacts<'_>) -> bool {
        self.appears_to_hold(facts) && (facts.hidden.is_none() || !self.is_hidden(facts))
    }

    /// Returns true for a comparison or an expression that depends on a hidden fact.
    #[cold]
    pub(crate) fn is_hidden(&self, facts: &RequestFacts<'_>) -> bool {
        match self {
            Check::Condition { slot, .. } | Check::Matches { slot, .. } => facts.hides(*slot),
            Check::Program(program) => {
                program.depends_on(facts, &|source| matches!(source, Source::Fact(slot) if facts.hides(slot)))
            }
            Check::Segments(_) | Check::Any(_) | Check::Constant(_) => false,
        }
    }

    /// Returns true if a comparison holds, or depends on a hidden fact.
    pub(crate) fn may_hold(&self, facts: &RequestFacts<'_>) -> bool {
        self.appears_to_hold(facts) || facts.hidden.is_some() && self.is_hidden(facts)
    }

    /// Evaluates a comparison or an expression as if the profile lacked its hidden parts.
    fn appears_to_hold(&self, facts: &RequestFacts<'_>) -> bool {
        match self {
            Check::Condition { slot, condition } => facts.meter.holds(condition, facts.value(*slot), facts.calendar),
            Check::Matches { slot, pattern } => facts.meter.matches(pattern, facts.value(*slot)),
            Check::Segments(segments) => segments.iter().all(|segment| facts.is_in(*segment)),
            Check::Program(program) => is_true(&program.eval(facts)),
            Check::Any(checks) => Check::any_holds(checks, facts),
            Check::Constant(answer) => *answer,
        }
    }

    /// This is out of line, so that the recursion does not keep [`Check::holds`] from being inlined.
    #[inline(never)]
    fn any_holds(checks: &[Check], facts: &RequestFacts<'_>) -> bool {
        checks.iter().any(|check| check.holds(facts))
    }
}

impl Predicate {
    /// Evaluates the predicate for one offer. A predicate that depends on a hidden fact does not hold.
    #[inline]
    pub(crate) fn holds(&self, at: &OfferFacts<'_, '_>, last_shown: LastShown<'_>) -> bool {
        self.appears_to_hold(at, last_shown) && (at.facts.hidden.is_none() || !self.is_hidden(at))
    }

    /// Returns true for a comparison or an expression that depends on a hidden fact.
    #[cold]
    pub(crate) fn is_hidden(&self, at: &OfferFacts<'_, '_>) -> bool {
        match self {
            Self::Request(check) => check.is_hidden(at.facts),
            Self::Program(program) => at.hides_result(program, &RefCell::default()),
            Self::Field { field, .. } | Self::Matches { field, .. } => at.hides_field(*field, &RefCell::default()),
            Self::Propensity { model, .. } => at.hides_propensity(model.as_deref()),
            Self::Recency { .. } | Self::All(_) | Self::Any(_) => false,
        }
    }

    fn appears_to_hold(&self, at: &OfferFacts<'_, '_>, last_shown: LastShown<'_>) -> bool {
        let facts = at.facts;
        match self {
            Self::Request(check) => check.appears_to_hold(facts),
            Self::Program(program) => is_true(&program.eval(at)),
            Self::Field { field, condition } => facts.meter.holds(condition, &at.offer(*field), facts.calendar),
            Self::Matches { field, pattern } => facts.meter.matches(pattern, &at.offer(*field)),
            Self::Recency { days } => {
                let last = last_shown(at.block.keys[at.position as usize]);
                last.is_none_or(|last| facts.now.since_ms(last) as f64 >= days * DAY_MS as f64)
            }
            Self::Propensity { least, model } => at.threshold_propensity(model.as_deref()) >= *least,
            Self::All(parts) => parts.iter().all(|part| part.holds(at, last_shown)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(at, last_shown)),
        }
    }

    /// Evaluates a predicate that reads no offer, once for all offers.
    pub(crate) fn holds_for_all(&self, facts: &RequestFacts<'_>) -> bool {
        match self {
            Self::Request(check) => check.holds(facts),
            Self::Recency { .. } => false,
            Self::Program(_) | Self::Field { .. } | Self::Matches { .. } | Self::Propensity { .. } => false,
            Self::All(parts) => parts.iter().all(|part| part.holds_for_all(facts)),
            Self::Any(parts) => parts.iter().any(|part| part.holds_for_all(facts)),
        }
    }

    /// Returns the result if the offer's stored fields alone determine it, whatever the facts, time and history.
    pub(crate) fn answer_from_offer(&self, at: &OfferFacts<'_, '_>) -> Option<bool> {
        let is_stored = |field: &u16| at.block.fields[usize::from(*field)].is_stored(at.position);
        let answer = |part: &Predicate| part.answer_from_offer(at);
        let settled = match self {
            Self::Request(Check::Constant(_)) => true,
            Self::Request(_) | Self::Recency { .. } | Self::Propensity { .. } => false,
            Self::Program(program) => {
                program.facts().is_empty() && !program.reads_time() && program.offer_fields().iter().all(is_stored)
            }
            Self::Field { field, .. } | Self::Matches { field, .. } => is_stored(field),
            Self::All(parts) => return compare::all(parts.iter().map(answer)),
            Self::Any(parts) => return compare::any(parts.iter().map(answer)),
        };
        settled.then(|| at.facts.meter.lend(CELL_STEPS_MAX, || self.holds(at, NEVER_SHOWN)))?
    }
}
