//! Validates the conditions of filter nodes.

use std::collections::BTreeSet;

use crate::catalog::refusal::shown;
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::validate::common::{condition, metric, text};
use crate::catalog::validate::rule;
use crate::catalog::value_kind::Kind;
use crate::expr::Namespace;
use crate::expr::operator::Operator;
use crate::fields::fault::Faults;
use crate::limits;
use crate::model::filter::{FilterCondition, FilterGroup, FilterOperator, FilterTerm};

/// Checks the filter of a flow with all its groups.
pub(crate) fn check(lookups: &Lookups<'_>, filter: &FilterGroup, faults: &mut Faults) {
    let check = |condition: &FilterCondition, faults: &mut Faults| check_condition(lookups, condition, faults);
    check_group(filter, limits::FILTER_CONDITIONS_MAX, &check, faults);
}

/// Checks that a group has at most `max` conditions and no empty group, and runs `check` for each condition.
pub(crate) fn check_group(
    group: &FilterGroup,
    max: usize,
    check: &dyn Fn(&FilterCondition, &mut Faults),
    faults: &mut Faults,
) {
    if group.conditions().len() > max {
        return faults.add_at("conditions", format!("must have at most {max} conditions"));
    }
    text::check_not_empty("conditions", &group.conditions, faults);
    faults.each_in("conditions", &group.conditions, |term, faults| match term {
        FilterTerm::Condition(condition) => check(condition, faults),
        FilterTerm::Group(group) => check_group(group, max, check, faults),
    });
}

fn check_condition(lookups: &Lookups<'_>, condition: &FilterCondition, faults: &mut Faults) {
    rule::check_attribute("field", &condition.field, faults);
    let tenant = lookups.tenant;
    let name = condition.name();
    let allows_stale = faults.allows_stale();
    let kind = match &name.namespace {
        Namespace::Offer | Namespace::Bare => match condition::kind_of_offer_field(tenant, &name.path, allows_stale) {
            Some(kind) => kind,
            None => {
                return faults.add_at(
                    "field",
                    format!(
                        "no offer has a field {:?}; check the spelling, or add it to a category as a custom field",
                        shown(&name.path)
                    ),
                );
            }
        },
        Namespace::Metric => match metric::reference_error(tenant, &name.path, allows_stale) {
            Some(reason) => return faults.add_at("field", reason),
            None => Kind::Number,
        },
        _ if allows_stale => Kind::Any,
        _ => lookups.kind_of_attribute(&name.to_string()),
    };
    check_comparison(condition, kind, faults);
}

/// Checks that the operator and the value of a condition suit a field of the given kind.
pub(crate) fn check_comparison(condition: &FilterCondition, kind: Kind, faults: &mut Faults) {
    match condition.operator {
        FilterOperator::Compare(Operator::Exists | Operator::NotExists) => {
            if !condition.value.is_null() {
                faults.add_at("value", format!("must be omitted for the operator {}", condition.operator.as_str()));
            }
        }
        FilterOperator::Compare(operator) => condition::check(operator, &condition.value, kind, faults),
        FilterOperator::Regex => check_pattern(condition, kind, faults),
    }
}

fn check_pattern(condition: &FilterCondition, kind: Kind, faults: &mut Faults) {
    if !kind.may_be_text() {
        faults.add_at(
            "operator",
            "applies only to a string, and the compared field has another type; choose another operator",
        );
    }
    match condition.value.as_text() {
        None => faults.add_at("value", format!("must be a regular expression, not {}", condition.value.kind())),
        Some(pattern) if pattern.chars().count() > limits::TEXT_CHARS_MAX => {
            faults.add_at("value", format!("must have at most {} characters", limits::TEXT_CHARS_MAX));
        }
        Some(_) => {
            if let Err(reason) = condition.pattern() {
                faults.add_at("value", reason);
            }
        }
    }
}

/// Returns the names that a filter reads.
pub(crate) fn names_read(filter: &FilterGroup) -> BTreeSet<String> {
    filter.conditions().into_iter().map(|condition| condition.name().to_string()).collect()
}
