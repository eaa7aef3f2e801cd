//! Comparisons of values, shared by expressions and conditions (docs/reference/conditions.md).
//!
//! A comparison is true, false or unknown (`None`), as in SQL. Nothing is converted: different types give unknown.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::calendar::{Calendar, IsoDate};
use crate::value::Value;

/// Compares two values of one type for equality. Lists and objects are compared member by member.
pub fn equal(left: &Value, right: &Value, calendar: &Calendar) -> Option<bool> {
    let members = |left: &Value, right: &Value| if left == right { Some(true) } else { equal(left, right, calendar) };
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => Some(left == right),
        (Value::Bool(left), Value::Bool(right)) => Some(left == right),
        (Value::Text(left), Value::Text(right)) => {
            let dates = || Some(order_dates(IsoDate::parse(left)?, IsoDate::parse(right)?, calendar));
            Some(left == right || dates().is_some_and(Ordering::is_eq))
        }
        (Value::List(left), Value::List(right)) if left.len() == right.len() => {
            all(left.iter().zip(right.iter()).map(|(left, right)| members(left, right)))
        }
        (Value::Map(left), Value::Map(right)) if left.keys().eq(right.keys()) => {
            all(left.values().zip(right.values()).map(|(left, right)| members(left, right)))
        }
        (Value::List(_), Value::List(_)) | (Value::Map(_), Value::Map(_)) => Some(false),
        _ => None,
    }
}

/// Orders two numbers, two dates, or two other texts (by bytes). A date and another text have no order.
pub fn order(left: &Value, right: &Value, calendar: &Calendar) -> Option<Ordering> {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => left.partial_cmp(right),
        (Value::Text(left), Value::Text(right)) => match (IsoDate::parse(left), IsoDate::parse(right)) {
            (Some(left), Some(right)) => Some(order_dates(left, right, calendar)),
            (None, None) => Some(left.cmp(right)),
            (Some(_), None) | (None, Some(_)) => None,
        },
        _ => None,
    }
}

/// Orders two dates. A date without a time equals every time on that day.
fn order_dates(left: IsoDate, right: IsoDate, calendar: &Calendar) -> Ordering {
    match (left, right) {
        (IsoDate::Day(_), _) | (_, IsoDate::Day(_)) => calendar.day_of(left).cmp(&calendar.day_of(right)),
        _ => calendar.start_of(left).cmp(&calendar.start_of(right)),
    }
}

/// Tests that `list` has a member equal to `item`. Null members are skipped.
pub fn has_member(list: &[Value], item: &Value, calendar: &Calendar) -> Option<bool> {
    any(list.iter().filter(|member| !member.is_null()).map(|member| equal(member, item, calendar)))
}

/// Tests if `value` is in `list`. If `value` is itself a list, any of its members may match. O(members · list).
pub(super) fn is_listed(value: &Value, list: &[Value], calendar: &Calendar) -> Option<bool> {
    any_value(value, |item| has_member(list, item, calendar))
}

/// Tests for a substring of a text, or a member of a list.
pub(super) fn contains(whole: &Value, part: &Value, calendar: &Calendar) -> Option<bool> {
    match (whole, part) {
        (Value::Text(text), Value::Text(part)) => Some(text.contains(&**part)),
        (Value::List(list), part) => has_member(list, part, calendar),
        _ => None,
    }
}

/// Applies `test` to `value`, or to each non-null member of a list until one passes.
#[inline]
pub(super) fn any_value(value: &Value, test: impl Fn(&Value) -> Option<bool>) -> Option<bool> {
    match value.as_list() {
        Some(members) => any(members.iter().filter(|member| !member.is_null()).map(test)),
        None => test(value),
    }
}

/// Three-valued OR: true if any result is true, otherwise unknown (`None`) if any is unknown, otherwise false.
pub(crate) fn any(results: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut found = Some(false);
    for result in results {
        match result {
            Some(true) => return result,
            Some(false) => {}
            None => found = None,
        }
    }
    found
}

/// Three-valued AND: false if any result is false, otherwise unknown (`None`) if any is unknown, otherwise true.
pub(crate) fn all(results: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    not(any(results.map(not)))
}

/// Three-valued NOT: negates a known result, and leaves unknown (`None`) unchanged.
pub(super) fn not(result: Option<bool>) -> Option<bool> {
    result.map(|holds| !holds)
}

/// Returns the case-folded form of `text`, for comparisons: `Straße` and `STRASSE` both give `strasse`.
pub fn fold_case(text: &str) -> Cow<'_, str> {
    if text.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text);
    }
    text.chars().flat_map(char::to_lowercase).flat_map(char::to_uppercase).flat_map(char::to_lowercase).collect()
}
