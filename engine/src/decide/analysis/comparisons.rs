//! The values that a rule, filter, guardrail or policy compared when it removed an offer.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};

use crate::catalog::TenantCatalog;
use crate::collections::CollectByInsert;
use crate::decide::situation::Situation;
use crate::expr::meter::condition_steps;
use crate::expr::operator::Operator;
use crate::expr::{
    self, Ast, BinaryOperator, Condition, Environment, Name, NodeId, NodeKind, Resolver, Source, compare,
};
use crate::limits::COMPARISONS_MAX;
use crate::model::filter::FilterCondition;
use crate::model::flow::Node;
use crate::model::policy::PolicyConfig;
use crate::model::rule::RuleConfig;
use crate::profile::command::decision::{RemovalReason, Removed};
use crate::profile::store::attributes::AttributeType;
use crate::snapshot::Binding;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::slots::Names;
use crate::value::Value;

/// The evaluation of one test, such as `customer.age gte 18`, for one customer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Comparison {
    /// The test, as it was authored.
    pub test: Test,
    /// The names that the test read, each with its value.
    pub inputs: Vec<(Name, Value)>,
    /// The result of the test. `None` means unknown.
    pub result: Option<bool>,
    /// The types of the two operands, if the result is unknown because they differ.
    pub mismatch: Option<(AttributeType, AttributeType)>,
}

/// The test of a [`Comparison`], as it was authored.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Test {
    /// A condition: the operator's name and the expected value.
    Condition(String, Value),
    /// The source text of one operand of an expression's `&&` and `||` operators.
    Expression(String),
    /// A test for membership of the named segment.
    Segment(String),
}

impl Situation<'_> {
    /// Returns the comparisons that removed each offer in `removed`, if any. `catalog` must match the snapshot.
    pub fn comparisons(&self, catalog: &TenantCatalog, removed: &[Removed]) -> Vec<Vec<Comparison>> {
        self.examine(&mut Binding::new(), None, |ctx, evaluation, _| {
            let of_one = |removed: &Removed| {
                let (part, position) = ctx.locate(ctx.snapshot.offer_index(removed.offer)?);
                let at = OfferFacts::new(&evaluation.facts, ctx.shared, &part.block, position);
                Probe { at: &at, names: &ctx.snapshot.names }.removal(catalog, removed)
            };
            removed
                .iter()
                .map(|removed| of_one(removed).filter(|_| !evaluation.facts.meter.is_exceeded()).unwrap_or_default())
                .collect()
        })
    }
}

/// Evaluates authored tests for one offer.
#[derive(Clone, Copy)]
struct Probe<'p, 'a, 'b> {
    at: &'p OfferFacts<'a, 'b>,
    names: &'p Names,
}

impl Resolver for Probe<'_, '_, '_> {
    fn resolve(&mut self, name: &Name) -> Source {
        Source::Constant(self.value(name))
    }
}

impl Probe<'_, '_, '_> {
    fn removal(self, catalog: &TenantCatalog, removed: &Removed) -> Option<Vec<Comparison>> {
        match removed.reason {
            RemovalReason::Rule(rule) => match &**catalog.rule_config(rule)? {
                RuleConfig::AttributeCondition(config) => Some(vec![self.condition(config.condition())]),
                RuleConfig::OfferAttribute(config) => Some(vec![self.condition(config.condition())]),
                RuleConfig::MetricCondition(config) => Some(vec![self.condition(config.condition())]),
                RuleConfig::Expression(config) => self.expression(&config.expression),
                RuleConfig::AnyCondition(config) => {
                    let tests = config.conditions.iter().map(|test| self.condition(test.condition()));
                    Some(tests.chain(self.segments(&config.segments, false)).take(COMPARISONS_MAX).collect())
                }
                RuleConfig::SegmentRequired(config) => Some(self.segments(&config.required_segments, false)),
                RuleConfig::PropensityThreshold(_) | RuleConfig::RecencyCheck(_) => None,
            },
            RemovalReason::Eligibility => {
                Some(self.segments(&catalog.offers().get(removed.offer)?.body.eligibility.required_segments, false))
            }
            RemovalReason::Guardrail(guardrail) => {
                self.expression(&catalog.guardrails().get(guardrail)?.body.expression)
            }
            RemovalReason::Filter { flow, node } => {
                let nodes = catalog.current_version(flow)?.config.all_nodes();
                let Node::Filter(filter) = &nodes.get(usize::from(node))?.node else { return None };
                Some(
                    filter
                        .conditions()
                        .into_iter()
                        .take(COMPARISONS_MAX)
                        .map(|condition| self.filter(condition))
                        .collect(),
                )
            }
            RemovalReason::Policy(policy) => match &**catalog.policy_config(policy)? {
                PolicyConfig::MetricCondition(config) => Some(vec![self.condition(config.condition())]),
                PolicyConfig::SegmentExclusion(config) => Some(self.segments(&config.exclude_segments, true)),
                _ => None,
            },
            _ => None,
        }
    }

    fn value(self, name: &Name) -> Value {
        match self.names.clone().resolve(name) {
            Source::Fact(slot) if usize::from(slot.0) < self.at.facts.facts.len() => self.at.fact(slot).clone(),
            Source::Offer(field) if usize::from(field) < self.at.block.fields.len() => self.at.offer(field),
            Source::Fact(_) | Source::Offer(_) | Source::Constant(_) => Value::Null,
        }
    }

    /// Lists the segments that removed the offer: the customer's own if `is_member`, or else the missing segments.
    fn segments(self, segments: &[String], is_member: bool) -> Vec<Comparison> {
        let is_in = |name: &str| self.names.find_segment(name).is_some_and(|segment| self.at.facts.is_in(segment));
        let decisive = segments.iter().filter(|name| is_in(name) == is_member).take(COMPARISONS_MAX);
        decisive
            .map(|name| Comparison {
                test: Test::Segment(name.clone()),
                inputs: Vec::new(),
                result: Some(is_member),
                mismatch: None,
            })
            .collect()
    }

    fn condition(self, (name, condition): (Name, Condition)) -> Comparison {
        let actual = self.value(&name);
        let is_paid = self.at.facts.meter.spend(condition_steps(&actual, &condition.expected));
        let result = is_paid.then(|| condition.test(&actual, self.at.calendar())).flatten();

        let orders = matches!(
            condition.operator,
            Operator::Gt | Operator::Gte | Operator::Lt | Operator::Lte | Operator::Between
        );
        let left = if orders { std::slice::from_ref(&actual) } else { members(&actual) };
        let mismatch = mismatch(left, members(&condition.expected)).filter(|_| result.is_none());

        Comparison {
            test: Test::Condition(condition.operator.as_str().to_owned(), condition.expected),
            inputs: vec![(name, actual)],
            result,
            mismatch,
        }
    }

    fn filter(self, authored: &FilterCondition) -> Comparison {
        let name = authored.name();
        let test = Test::Condition(authored.operator.as_str().to_owned(), authored.value.clone());
        if let Some(condition) = authored.condition() {
            return Comparison { test, ..self.condition((name, condition)) };
        }
        let actual = self.value(&name);
        let pattern = self.at.shared.parts.patterns.get(&authored.pattern_text());
        let result = pattern.map(|pattern| self.at.facts.meter.matches(pattern, &actual));
        Comparison { test, inputs: vec![(name, actual)], result, mismatch: None }
    }

    fn expression(self, source: &str) -> Option<Vec<Comparison>> {
        let ast = expr::parse(source).ok()?;
        let mut open = vec![ast.root()];
        let mut terms = Vec::new();
        while let Some(id) = open.pop().filter(|_| terms.len() < COMPARISONS_MAX) {
            if let NodeKind::Binary(BinaryOperator::And | BinaryOperator::Or, left, right) = ast.node(id).kind {
                open.extend([right, left]);
            } else {
                terms.extend(self.term(ast.source_of(id)));
            }
        }
        Some(terms)
    }

    fn term(self, source: String) -> Option<Comparison> {
        let ast = expr::parse(&source).ok()?;
        let result = compare::equal(&self.evaluate(&ast, ast.root())?, &Value::Bool(true), self.at.calendar());

        let mut operations = ast.nodes().iter().filter_map(|node| {
            if let NodeKind::Binary(operator, left, right) = node.kind { Some((operator, left, right)) } else { None }
        });
        let mismatch = operations.next_back().filter(|_| result.is_none()).and_then(|(operator, left, right)| {
            let left = self.evaluate(&ast, left)?;
            let right = self.evaluate(&ast, right)?;
            if operator == BinaryOperator::In {
                mismatch(members(&left), members(&right))
            } else {
                mismatch(&[left], &[right])
            }
        });

        let names: BTreeSet<&Name> = ast.names().take(COMPARISONS_MAX).collect_by_insert();
        let inputs = names.into_iter().map(|name| (name.clone(), self.value(name))).collect();
        Some(Comparison { test: Test::Expression(source), inputs, result, mismatch })
    }

    fn evaluate(mut self, ast: &Ast, id: NodeId) -> Option<Value> {
        Some(expr::compile(&expr::parse(&ast.source_of(id)).ok()?, &mut self).eval(self.at))
    }
}

fn members(value: &Value) -> &[Value] {
    value.as_list().unwrap_or(std::slice::from_ref(value))
}

/// Returns the actual and expected types if a value in `left` differs in type from the first typed value in `right`.
fn mismatch(left: &[Value], right: &[Value]) -> Option<(AttributeType, AttributeType)> {
    let expected = right.iter().find_map(AttributeType::of)?;
    left.iter().filter_map(AttributeType::of).find(|actual| *actual != expected).map(|actual| (actual, expected))
}
