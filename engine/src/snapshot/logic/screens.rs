//! Filter conditions on offers, compiled to tests and, over a block, to bitsets. Tests that depend only on stored fields are evaluated once. Tests
//! that depend on no offer are evaluated once per request. Only the rest is evaluated per offer.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::checks::Check;
use super::facts::{OfferFacts, RequestFacts};
use super::rules::{Predicate, compare_name};
use crate::expr::{Environment, Pattern, Resolver, Source, Spender};
use crate::limits::CELL_STEPS_MAX;
use crate::model::filter::{Combinator, FilterCondition, FilterGroup, FilterTerm};
use crate::profile::command::decision::RemovalReason;
use crate::snapshot::bitset::{Bits, put};
use crate::snapshot::offers::block::OfferBlock;
use crate::snapshot::shared::Shared;
use crate::snapshot::slots::Names;

/// One test of one filter, or a hard guardrail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Screen {
    /// Number of the test.
    pub test: usize,
    /// The removal reason reported for an offer that fails the test.
    pub reason: RemovalReason,
}

impl Screen {
    pub(crate) fn spender(&self) -> Spender {
        if let RemovalReason::Guardrail(guardrail) = self.reason {
            return Spender::Guardrail(guardrail);
        }
        Spender::Flow(if let RemovalReason::Filter { flow, .. } = self.reason { Some(flow) } else { None })
    }
}

/// A predicate about offer, customer and request together.
#[derive(Clone, Debug, PartialEq)]
pub enum Test {
    /// One predicate.
    Predicate(Predicate),
    /// A pattern is in a value.
    Matches {
        /// The source of the value.
        source: Source,
        /// The pattern that the value must contain.
        pattern: Arc<Pattern>,
    },
    /// All of these hold.
    All(Vec<Test>),
    /// One of these holds.
    Any(Vec<Test>),
}

/// The regular expressions of all filters, by their text. Each is compiled once.
pub type Patterns = BTreeMap<String, Arc<Pattern>>;

impl Test {
    /// The tests of a filter, all of which must hold: apart, so that each is evaluated no more often than it must be.
    pub(crate) fn conjuncts(names: &mut Names, patterns: &mut Patterns, filter: &FilterGroup) -> Vec<Test> {
        match filter.combinator {
            Combinator::And => filter.conditions.iter().map(|term| Test::of_term(names, patterns, term)).collect(),
            Combinator::Or => vec![Test::of_group(names, patterns, filter)],
        }
    }

    fn of_group(names: &mut Names, patterns: &mut Patterns, group: &FilterGroup) -> Test {
        let parts = group.conditions.iter().map(|term| Test::of_term(names, patterns, term)).collect();
        match group.combinator {
            Combinator::And => Test::All(parts),
            Combinator::Or => Test::Any(parts),
        }
    }

    fn of_term(names: &mut Names, patterns: &mut Patterns, term: &FilterTerm) -> Test {
        match term {
            FilterTerm::Condition(condition) => Test::of_condition(names, patterns, condition),
            FilterTerm::Group(group) => Test::of_group(names, patterns, group),
        }
    }

    fn of_condition(names: &mut Names, patterns: &mut Patterns, condition: &FilterCondition) -> Test {
        if let Some(test) = condition.condition() {
            return Test::Predicate(compare_name(names, (condition.name(), test)));
        }
        let source = names.resolve(&condition.name());
        let text = condition.pattern_text();
        // None is stored that does not compile.
        let Some(pattern) = patterns.get(&text).cloned().or_else(|| Pattern::new(&text).ok().map(Arc::new)) else {
            return Test::Predicate(Predicate::Request(Check::Constant(false)));
        };
        patterns.insert(text, Arc::clone(&pattern));
        Test::Matches { source, pattern }
    }

    /// The answer for one offer.
    pub(crate) fn holds(&self, at: &OfferFacts<'_, '_>) -> bool {
        match self {
            Test::Predicate(predicate) => predicate.holds(at, None),
            Test::Matches { source, pattern } => match source {
                Source::Fact(slot) => at.facts.meter.matches(pattern, at.facts.value(*slot)),
                Source::Offer(field) => at.facts.meter.matches(pattern, &at.offer(*field)),
                Source::Constant(value) => pattern.is_in(value),
            },
            Test::All(parts) => parts.iter().all(|part| part.holds(at)),
            Test::Any(parts) => parts.iter().any(|part| part.holds(at)),
        }
    }

    /// Returns true if the answer can differ from offer to offer.
    pub(crate) fn looks_at_offers(&self) -> bool {
        match self {
            Test::Predicate(predicate) => predicate.looks_at_offers(),
            Test::Matches { source, .. } => matches!(source, Source::Offer(_)),
            Test::All(parts) | Test::Any(parts) => parts.iter().any(Test::looks_at_offers),
        }
    }

    /// The answer for every offer, of a test that looks at none.
    pub(crate) fn holds_for_all(&self, facts: &RequestFacts<'_>) -> bool {
        match self {
            Test::Predicate(Predicate::Request(check)) => check.holds(facts),
            Test::Predicate(
                Predicate::Program(_)
                | Predicate::Field { .. }
                | Predicate::Recency { .. }
                | Predicate::Propensity { .. },
            ) => false,
            Test::Matches { source, pattern } => match source {
                Source::Fact(slot) => facts.meter.matches(pattern, facts.value(*slot)),
                Source::Offer(_) => false,
                Source::Constant(value) => pattern.is_in(value),
            },
            Test::All(parts) => parts.iter().all(|part| part.holds_for_all(facts)),
            Test::Any(parts) => parts.iter().any(|part| part.holds_for_all(facts)),
        }
    }

    /// Returns true if any of these fields of the offer is read, except by computed ones.
    fn reads_any(&self, fields: &[u16]) -> bool {
        match self {
            Test::Predicate(predicate) => predicate.reads_any(fields),
            Test::Matches { source: Source::Offer(field), .. } => fields.contains(field),
            Test::Matches { source: Source::Fact(_) | Source::Constant(_), .. } => false,
            Test::All(parts) | Test::Any(parts) => parts.iter().any(|part| part.reads_any(fields)),
        }
    }

    /// The answer, if offer `at` alone decides it.
    pub(crate) fn answer_from_offer(&self, at: &OfferFacts<'_, '_>) -> Option<bool> {
        match self {
            Test::Predicate(predicate) => predicate.answer_from_offer(at),
            Test::Matches { source, pattern } => match source {
                Source::Fact(_) => None,
                Source::Offer(field) => {
                    let column = &at.block.fields[usize::from(*field)];
                    column.is_stored(at.position).then(|| at.facts.meter.lend(CELL_STEPS_MAX, || self.holds(at)))?
                }
                Source::Constant(value) => Some(pattern.is_in(value)),
            },
            Test::All(parts) => combine_answers(parts.iter().map(|part| part.answer_from_offer(at)), false),
            Test::Any(parts) => combine_answers(parts.iter().map(|part| part.answer_from_offer(at)), true),
        }
    }
}

/// Combines the results of parts. A single part that equals `decisive` determines the result.
fn combine_answers(parts: impl Iterator<Item = Option<bool>>, decisive: bool) -> Option<bool> {
    let mut answer = Some(!decisive);
    for part in parts {
        match part {
            Some(part) if part == decisive => return Some(decisive),
            Some(_) => {}
            None => answer = None,
        }
    }
    answer
}

/// A test that looks at offers, over a block.
#[derive(Clone, Debug)]
pub struct TestColumn {
    /// Positions whose stored fields alone fail it, if there are any.
    pub(crate) failing: Option<Bits>,
    /// Positions it must be evaluated for, if there are any.
    pub(crate) late: Option<Bits>,
}

impl TestColumn {
    fn new(block: &OfferBlock, shared: &Shared, test: &Test) -> Self {
        let facts = RequestFacts::of_column(shared, block);
        let (mut failing, mut late) = (Bits::none(block.len), Bits::none(block.len));
        for position in 0..block.len as u32 {
            match test.answer_from_offer(&OfferFacts::new(&facts, shared, block, position)) {
                Some(true) => {}
                Some(false) => put(&mut failing.0, position, true),
                None => put(&mut late.0, position, true),
            }
        }
        TestColumn { failing: failing.if_any(), late: late.if_any() }
    }
}

/// The columns of all tests of `shared`; of those that look at no offer there is none. Those of `was` are kept whose test is
/// the same and reads none of the fields `changed`.
pub(crate) fn test_columns(
    block: &OfferBlock,
    shared: &Shared,
    was: Option<&Shared>,
    changed: &[u16],
) -> Box<[Option<Arc<TestColumn>>]> {
    let columns = shared.parts.tests.values().iter().map(|test| {
        if !test.looks_at_offers() {
            return None;
        }
        let known = was.and_then(|was| was.parts.tests.values().iter().position(|known| known == test));
        match known.and_then(|known| block.tests[known].as_ref()) {
            Some(known) if !test.reads_any(changed) => Some(Arc::clone(known)),
            Some(_) | None => Some(Arc::new(TestColumn::new(block, shared, test))),
        }
    });
    columns.collect()
}
