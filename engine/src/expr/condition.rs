//! Conditions: the tests that rules, filters, policies and metrics apply to one attribute
//! (docs/reference/conditions.md).

use std::cmp::Ordering;

use super::compare::{all, any_value, contains, equal, fold_case, is_listed, not, order};
use crate::calendar::Calendar;
use crate::expr::operator::{OnMissing, Operator};
use crate::value::Value;

/// A test of one attribute, such as `not_in ["self_excluded"]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    /// The comparison operator.
    pub operator: Operator,
    /// The value to compare the attribute with. Null for `exists` and `not_exists`.
    pub expected: Value,
    /// The result for a missing attribute.
    pub on_missing: OnMissing,
    /// True if texts that differ only in case count as equal.
    pub ignore_case: bool,
}

impl Condition {
    /// Creates a case-sensitive condition that fails for a missing attribute.
    pub fn new(operator: Operator, expected: &Value) -> Self {
        Condition { operator, expected: expected.clone(), on_missing: OnMissing::Fail, ignore_case: false }
    }

    /// Returns true if `actual` is known to meet the condition.
    #[inline]
    pub fn holds(&self, actual: &Value, calendar: &Calendar) -> bool {
        self.test(actual, calendar) == Some(true)
    }

    /// Tests `actual` against the condition. Returns `None` (unknown) if the value is missing or has another type.
    pub fn test(&self, actual: &Value, calendar: &Calendar) -> Option<bool> {
        if !matches!(self.operator, Operator::Exists | Operator::NotExists) {
            if actual.is_missing() {
                return (self.on_missing == OnMissing::Pass).then_some(true);
            }
            if self.ignore_case {
                return apply(self.operator, &folded(actual), &folded(&self.expected), calendar);
            }
        }
        apply(self.operator, actual, &self.expected, calendar)
    }
}

fn apply(operator: Operator, actual: &Value, expected: &Value, calendar: &Calendar) -> Option<bool> {
    let has = |wanted: &Value| any_value(actual, |item| equal(item, wanted, calendar));
    let ordered = |bound| order(actual, bound, calendar);
    match operator {
        Operator::Exists => Some(!actual.is_missing()),
        Operator::NotExists => Some(actual.is_missing()),
        Operator::Eq => has(expected),
        Operator::Neq => not(has(expected)),
        Operator::Gt => ordered(expected).map(Ordering::is_gt),
        Operator::Gte => ordered(expected).map(Ordering::is_ge),
        Operator::Lt => ordered(expected).map(Ordering::is_lt),
        Operator::Lte => ordered(expected).map(Ordering::is_le),
        Operator::Between => {
            let [low, high] = expected.as_list()? else { return None };
            Some(ordered(low)?.is_ge() && ordered(high)?.is_le())
        }
        Operator::In | Operator::AnyOf => is_listed(actual, expected.as_list()?, calendar),
        Operator::NotIn => not(is_listed(actual, expected.as_list()?, calendar)),
        Operator::AllOf => all(expected.as_list()?.iter().map(has)),
        Operator::Contains => contains(actual, expected, calendar),
        Operator::NotContains => not(contains(actual, expected, calendar)),
        Operator::StartsWith => any_value(actual, |item| Some(item.as_text()?.starts_with(expected.as_text()?))),
        Operator::EndsWith => any_value(actual, |item| Some(item.as_text()?.ends_with(expected.as_text()?))),
    }
}

fn folded(value: &Value) -> Value {
    match value {
        Value::Text(text) => Value::text(fold_case(text)),
        Value::List(items) => Value::list(items.iter().map(folded)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Map(_) => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calendar::{IsoDate, UTC};

    fn number(number: f64) -> Value {
        Value::Number(number)
    }

    fn words(words: &[&str]) -> Value {
        Value::list(words.iter().map(|word| Value::from(*word)))
    }

    fn holds(actual: impl Into<Value>, operator: Operator, expected: impl Into<Value>) -> bool {
        Condition::new(operator, &expected.into()).holds(&actual.into(), &UTC)
    }

    #[test]
    fn eq_and_neq_compare_without_coercion() {
        assert!(holds("gold", Operator::Eq, "gold"));
        assert!(!holds("gold", Operator::Eq, "Gold"));
        assert!(!holds("5", Operator::Eq, 5.0));
        assert!(holds(true, Operator::Eq, true));
        assert!(!holds("5", Operator::Neq, 5.0));
        assert!(!holds(5.0, Operator::Neq, 5.0));
        assert!(holds(words(&["a", "b"]), Operator::Eq, "b"));
    }

    #[test]
    fn order_operators_are_strict_or_inclusive() {
        for (operator, below, same, above) in [
            (Operator::Gt, false, false, true),
            (Operator::Gte, false, true, true),
            (Operator::Lt, true, false, false),
            (Operator::Lte, true, true, false),
        ] {
            let found = [9.0, 10.0, 11.0].map(|actual| holds(actual, operator, 10.0));
            assert_eq!(found, [below, same, above], "{operator:?}");
            assert!(!holds("9", operator, 10.0), "{operator:?} does not coerce");
            assert!(!holds(true, operator, false), "{operator:?} does not order booleans");
        }
        assert!(holds("b", Operator::Gt, "a"));
    }

    #[test]
    fn dates_compare_as_instants() {
        assert!(holds("2026-03-01T00:30:00+02:00", Operator::Lt, "2026-03-01"));
        assert!(holds("2026-03-01T02:00+02:00", Operator::Eq, "2026-03-01T00:00:00Z"));
        assert!(!holds("2026-03-01T02:00+02:00", Operator::Neq, "2026-03-01T00:00:00Z"));
        assert!(holds("2026-03-01T02:00+02:00", Operator::In, words(&["2026-03-01"])));
        assert!(holds("2026-03-02", Operator::Between, words(&["2026-03-01T00:00:00Z", "2026-03-02T00:00"])));
        assert!(!holds("2026-03-01x", Operator::Eq, "2026-03-01"));
    }

    #[test]
    fn in_and_not_in_are_membership() {
        let list = || words(&["a", "b"]);
        assert!(holds("a", Operator::In, list()));
        assert!(!holds("c", Operator::In, list()));
        assert!(!holds("a", Operator::NotIn, list()));
        assert!(holds("c", Operator::NotIn, list()));
        assert!(!holds("a", Operator::In, "a"));
        assert!(!holds("c", Operator::NotIn, "a"));
    }

    #[test]
    fn contains_is_substring_or_member() {
        assert!(holds("premium", Operator::Contains, "emi"));
        assert!(!holds("premium", Operator::Contains, "x"));
        assert!(holds(words(&["a", "b"]), Operator::Contains, "b"));
        assert!(!holds(words(&["ab"]), Operator::Contains, "b"));
        assert!(!holds(12.0, Operator::Contains, 1.0));
    }

    #[test]
    fn starts_with_is_a_prefix_of_a_string() {
        assert!(holds("premium", Operator::StartsWith, "pre"));
        assert!(!holds("premium", Operator::StartsWith, "mium"));
        assert!(holds(words(&["premium"]), Operator::StartsWith, "pre"));
    }

    #[test]
    fn between_includes_both_ends() {
        let range = || Value::list([number(1.0), number(3.0)]);
        let found = [0.9, 1.0, 2.0, 3.0, 3.1].map(|actual| holds(actual, Operator::Between, range()));
        assert_eq!(found, [false, true, true, true, false]);
        assert!(!holds(2.0, Operator::Between, Value::list([number(1.0)])));
        assert!(!holds("2", Operator::Between, range()));
    }

    #[test]
    fn missing_fails_everything_but_not_exists() {
        let expected = Value::list([number(1.0), number(2.0)]);
        for operator in Operator::ALL.iter().copied() {
            let missing =
                |on_missing| Condition { on_missing, ..Condition::new(operator, &expected) }.holds(&Value::Null, &UTC);
            assert_eq!(missing(OnMissing::Fail), operator == Operator::NotExists, "{operator:?}");
            assert_eq!(missing(OnMissing::Pass), operator != Operator::Exists, "{operator:?}");
        }
        assert!(holds(false, Operator::Exists, Value::Null));
        assert!(!holds(false, Operator::NotExists, Value::Null));
    }

    #[test]
    fn nothing_compares_with_a_null_expectation() {
        for operator in Operator::ALL.iter().copied().filter(|operator| *operator != Operator::Exists) {
            assert!(!holds("a", operator, Value::Null), "{operator:?}");
        }
    }

    #[test]
    fn instants_are_read_from_iso_dates_only() {
        for text in ["2026-01-31", "2026-01-31T09:30", "2026-01-31T09:30:15.25Z", "2026-01-31T09:30-05:00"] {
            assert!(IsoDate::parse(text).is_some(), "{text}");
        }
        for text in
            ["", "2026-1-31", "20260131", "2026-02-30", "2026-01-31T09:30[Europe/Berlin]", "2026-01-31 x", "größe-10-1"]
        {
            assert!(IsoDate::parse(text).is_none(), "{text}");
        }
    }
}
