//! Lowers every authored form of a condition to a [`Predicate`], so that the kernel evaluates only one form.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::predicate::{Check, Predicate, is_true};
use crate::calendar::UTC;
use crate::expr::{self, Condition, Name, Pattern, Program, Resolver, Source};
use crate::model::filter::{Combinator, FilterCondition, FilterGroup, FilterTerm};
use crate::model::offer::Eligibility;
use crate::model::rule::RuleConfig;
use crate::snapshot::slots::Names;

/// The regular expressions of all filters, by their text. Each is compiled once.
pub type Patterns = BTreeMap<String, Arc<Pattern>>;

pub(crate) const ALWAYS: Predicate = Predicate::Request(Check::Constant(true));
const NEVER: Predicate = Predicate::Request(Check::Constant(false));

/// Lowers the condition of a qualification rule.
pub(crate) fn lower_rule(names: &mut Names, config: &RuleConfig) -> Predicate {
    match config {
        RuleConfig::SegmentRequired(config) => lower_segments(names, &config.required_segments),
        RuleConfig::AttributeCondition(config) => lower_comparison(names, config.condition()),
        RuleConfig::Expression(config) => lower_expression(names, &config.expression),
        RuleConfig::PropensityThreshold(config) => lower_threshold(config.min_propensity, None),
        RuleConfig::RecencyCheck(config) => Predicate::Recency { days: config.min_days },
        RuleConfig::MetricCondition(config) => lower_comparison(names, config.condition()),
        RuleConfig::OfferAttribute(config) => lower_comparison(names, config.condition()),
        RuleConfig::AnyCondition(config) => {
            let mut parts: Vec<_> =
                config.conditions.iter().map(|test| lower_comparison(names, test.condition())).collect();
            parts.extend(config.segments.chunks(1).map(|segment| lower_segments(names, segment)));
            // The kernel applies a rule that reads no offer only if the rule is a single check.
            let as_check =
                |part: &Predicate| if let Predicate::Request(check) = part { Some(check.clone()) } else { None };
            let checks: Option<_> = parts.iter().map(as_check).collect();
            checks.map_or_else(|| Predicate::Any(parts.into()), |checks| Predicate::Request(Check::Any(checks)))
        }
    }
}

/// Lowers an offer's `eligibility` to the predicates that must all hold.
pub(crate) fn lower_eligibility(names: &mut Names, eligibility: &Eligibility) -> impl Iterator<Item = Predicate> {
    let Eligibility { propensity_threshold, recency, required_segments, model_reference } = eligibility;
    let threshold = propensity_threshold.map(|least| lower_threshold(least, model_reference.as_deref()));
    model_reference.iter().filter(|_| threshold.is_some()).for_each(|model| names.gate_by(model));
    let recency = recency.map(|days| Predicate::Recency { days });
    let segments = lower_segments(names, required_segments);
    threshold.into_iter().chain(recency).chain([segments]).filter(|predicate| *predicate != ALWAYS)
}

/// Lowers a filter to the predicates that must all hold. They stay separate, so each runs only as often as it must.
pub(crate) fn lower_filter(names: &mut Names, patterns: &mut Patterns, filter: &FilterGroup) -> Vec<Predicate> {
    let group = lower_group(names, patterns, filter);
    if let Predicate::All(parts) = group { parts.into_vec() } else { vec![group] }
}

fn lower_group(names: &mut Names, patterns: &mut Patterns, group: &FilterGroup) -> Predicate {
    let parts = group.conditions.iter().map(|term| match term {
        FilterTerm::Condition(condition) => lower_condition(names, patterns, condition),
        FilterTerm::Group(group) => lower_group(names, patterns, group),
    });
    match group.combinator {
        Combinator::And => Predicate::All(parts.collect()),
        Combinator::Or => Predicate::Any(parts.collect()),
    }
}

fn lower_condition(names: &mut Names, patterns: &mut Patterns, authored: &FilterCondition) -> Predicate {
    if let Some(condition) = authored.condition() {
        return lower_comparison(names, (authored.name(), condition));
    }
    let source = names.resolve(&authored.name());
    let text = authored.pattern_text();
    // The catalog refuses patterns that do not compile.
    let Some(pattern) = patterns.get(&text).cloned().or_else(|| Pattern::new(&text).ok().map(Arc::new)) else {
        return NEVER;
    };
    patterns.insert(text, Arc::clone(&pattern));
    match source {
        Source::Offer(field) => Predicate::Matches { field, pattern },
        Source::Fact(slot) => Predicate::Request(Check::Matches { slot, pattern }),
        Source::Constant(value) => Predicate::Request(Check::Constant(pattern.is_in(&value))),
    }
}

/// Lowers a boolean expression.
pub(crate) fn lower_expression(names: &mut Names, expression: &str) -> Predicate {
    let Some(program) = program(names, expression) else { return NEVER };
    match program.constant() {
        Some(value) => Predicate::Request(Check::Constant(is_true(value))),
        None if program.reads_offer() => Predicate::Program(Arc::new(program)),
        None => Predicate::Request(Check::Program(Arc::new(program))),
    }
}

/// Lowers the comparison `name operator value`.
pub(crate) fn lower_comparison(names: &mut Names, (name, condition): (Name, Condition)) -> Predicate {
    match names.resolve(&name) {
        Source::Offer(field) => Predicate::Field { field, condition },
        Source::Fact(slot) => Predicate::Request(Check::Condition { slot, condition }),
        // An unknown name is null, in any zone.
        Source::Constant(null) => Predicate::Request(Check::Constant(condition.holds(&null, &UTC))),
    }
}

fn lower_segments(names: &mut Names, segments: &[String]) -> Predicate {
    let numbers = names.segments(segments);
    if numbers.is_empty() { ALWAYS } else { Predicate::Request(Check::Segments(numbers.into())) }
}

fn lower_threshold(least: f64, model: Option<&str>) -> Predicate {
    // No propensity is below 0.
    if least > 0.0 { Predicate::Propensity { least, model: model.map(Box::from) } } else { ALWAYS }
}

/// Compiles an expression. Returns `None` if it does not parse, which the catalog rules out.
pub(crate) fn program(names: &mut Names, text: &str) -> Option<Program> {
    let ast = expr::parse(text).ok()?;
    Some(expr::compile(&ast, names))
}
