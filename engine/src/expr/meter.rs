//! Counts the steps of a decision against its budget (docs/reference/limits.md).
//!
//! A step is one instruction of an expression, or about as much work. An operation pays before it runs. Once the budget is spent,
//! everything yields null at once, and the caller discards the result.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashSet;

use super::compare::{self, any_value, not};
use super::{Condition, Pattern};
use crate::calendar::{Calendar, IsoDate};
use crate::expr::operator::Operator;
use crate::keys::{FlowKey, GuardrailKey, MetricKey, ModelKey, OfferKey, PolicyKey, RuleKey};
use crate::value::Value;

/// Bytes of text that one step compares or copies.
const TEXT_BYTES_PER_STEP: usize = 8;
/// Minimum length of a list that is worth turning into a hash set. Shorter lists are scanned.
const SET_ITEMS_MIN: usize = 8;
/// The cost of hashing a value, as a multiple of the cost of comparing it.
const HASH_FACTOR: u64 = 4;

/// The part of the catalog, or the stage, that a decision's work is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spender {
    /// A flow's filters, conditions or formula; `None` is the base flow.
    Flow(Option<FlowKey>),
    /// A qualification rule.
    Rule(RuleKey),
    /// A guardrail.
    Guardrail(GuardrailKey),
    /// A contact policy.
    Policy(PolicyKey),
    /// A model's features.
    Model(ModelKey),
    /// An offer's computed fields and placeholders.
    Offer(OfferKey),
    /// A behavioral metric's filters.
    Metric(MetricKey),
    /// The search for the best assignment of offers to slots.
    Arbitration,
}

/// The work budget of one decision, counted in steps.
#[derive(Debug)]
pub struct Meter {
    /// The remaining steps. Negative once the budget is exceeded.
    left: Cell<i64>,
    /// The part of the catalog that has probably used the most steps so far, and its lead in steps. The majority vote
    /// algorithm (Boyer and Moore, "MJRTY", 1981) finds it without a counter for each part.
    top: Cell<Option<(Spender, i64)>>,
    /// The long lists searched so far, by memory address. The first search scans a list; the second builds a hash set.
    #[expect(clippy::box_collection, reason = "most decisions have none, and then drop one pointer")]
    lists: RefCell<Option<Box<BTreeMap<usize, Searched>>>>,
}

#[derive(Debug)]
struct Searched {
    /// Keeps the list alive, so that no other list gets its address.
    _list: Arc<[Value]>,
    set: Option<Set>,
}

#[derive(Debug)]
enum Set {
    Texts(HashSet<Arc<str>>),
    Numbers(HashSet<u64>),
    /// The list has dates or mixed types, so it must be scanned with [`compare::equal`].
    Mixed,
}

impl Set {
    fn of(list: &[Value]) -> Set {
        let text = |item: &Value| match item {
            Value::Text(text) if IsoDate::parse(text).is_none() => Some(Arc::clone(text)),
            _ => None,
        };
        let numbers = || list.iter().map(|item| item.as_number().map(bits)).collect::<Option<_>>().map(Set::Numbers);
        list.iter().map(text).collect::<Option<_>>().map(Set::Texts).or_else(numbers).unwrap_or(Set::Mixed)
    }
}

/// Returns a number's bits as a hash key. Adding 0 gives −0 and 0 the same bits.
fn bits(number: f64) -> u64 {
    (number + 0.0).to_bits()
}

/// Returns the number of steps needed to read a whole value.
pub(crate) fn weight(value: &Value) -> u64 {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 1,
        Value::Text(text) => 2 + (text.len() / TEXT_BYTES_PER_STEP) as u64,
        Value::List(items) => 1 + items.iter().map(weight).sum::<u64>(),
        Value::Map(members) => 1 + members.values().map(|member| 1 + weight(member)).sum::<u64>(),
    }
}

/// Returns the steps needed to compare two values: one for different types, the shorter text's weight for texts.
pub(super) fn comparison_steps(left: &Value, right: &Value) -> u64 {
    match (left, right) {
        (Value::Text(_), Value::Text(_)) => weight(left).min(weight(right)),
        (Value::List(_), Value::List(_)) | (Value::Map(_), Value::Map(_)) => weight(left),
        _ => 1,
    }
}

/// Returns the steps needed to test a condition by comparing every member of one side with all of the other.
pub(crate) fn condition_steps(actual: &Value, expected: &Value) -> u64 {
    weight(actual) + actual.as_list().map_or(1, |items| items.len() as u64) * weight(expected)
}

impl Meter {
    /// Swaps the remaining steps and the top spender with `other`. A decision that evaluates a second set of facts uses
    /// this to charge that work to the same budget.
    pub(crate) fn swap(&self, other: &Meter) {
        self.left.swap(&other.left);
        self.top.swap(&other.top);
    }

    /// Creates a budget with the given number of steps.
    pub fn new(steps: u32) -> Self {
        Meter { left: Cell::new(steps.into()), top: Cell::new(None), lists: RefCell::new(None) }
    }

    /// Deducts `steps` from the budget. Returns false if the budget is exceeded.
    #[inline]
    pub(crate) fn spend(&self, steps: u64) -> bool {
        let left = self.left.get().saturating_sub_unsigned(steps);
        self.left.set(left);
        left >= 0
    }

    /// Returns true once the budget is exceeded.
    #[inline]
    pub(crate) fn is_exceeded(&self) -> bool {
        self.left.get() < 0
    }

    /// Runs `work` with a separate budget of `steps`. Returns `None` if the work exceeds that budget.
    pub(crate) fn within<T>(&self, steps: u32, work: impl FnOnce() -> T) -> Option<T> {
        let before = self.left.replace(steps.into());
        let result = work();
        (self.left.replace(before) >= 0).then_some(result)
    }

    /// Runs `work` with at most `steps` of the remaining budget. Returns `None` if the work needs more steps.
    pub(crate) fn lend<T>(&self, steps: u32, work: impl FnOnce() -> T) -> Option<T> {
        let before = self.left.get();
        if before <= 0 {
            return None;
        }
        let lent = before.min(steps.into());
        self.left.set(lent);
        let result = work();
        let unused = self.left.get();
        self.left.set(before - lent + unused.max(0));
        (unused >= 0).then_some(result)
    }

    /// Runs `work`, and attributes the steps that it uses to `spender`.
    #[inline]
    pub(crate) fn charge<T>(&self, spender: Spender, work: impl FnOnce() -> T) -> T {
        let before = self.left.get();
        let result = work();
        if before >= 0 && self.left.get() != before {
            self.vote(spender, before.saturating_sub(self.left.get()));
        }
        result
    }

    fn vote(&self, spender: Spender, steps: i64) {
        self.top.set(Some(match self.top.get() {
            Some((top, lead)) if top == spender => (top, lead.saturating_add(steps)),
            Some((top, lead)) if lead >= steps => (top, lead - steps),
            other => (spender, steps - other.map_or(0, |(_, lead)| lead)),
        }));
    }

    /// Returns the spender that used more than half of the steps. If none did, returns an arbitrary recent spender.
    pub(crate) fn top_spender(&self) -> Option<Spender> {
        self.top.get().map(|(spender, _)| spender)
    }

    /// Searches `list` for `item` like [`compare::has_member`], and charges the steps to the budget. Repeated searches
    /// of a long list take O(1).
    pub(super) fn has_member(&self, list: &Arc<[Value]>, item: &Value, calendar: &Calendar) -> Option<bool> {
        if list.len() >= SET_ITEMS_MIN && !self.is_exceeded() {
            let mut lists = self.lists.borrow_mut();
            let entry = lists.get_or_insert_default().entry(list.as_ptr().addr()).and_modify(|searched| {
                if searched.set.is_none() && self.spend(HASH_FACTOR * list.iter().map(weight).sum::<u64>()) {
                    searched.set = Some(Set::of(list));
                }
            });
            let pay = || self.spend(HASH_FACTOR + weight(item));
            match &entry.or_insert_with(|| Searched { _list: Arc::clone(list), set: None }).set {
                Some(Set::Texts(texts)) => return item.as_text().filter(|_| pay()).map(|text| texts.contains(text)),
                Some(Set::Numbers(numbers)) => {
                    return item.as_number().filter(|_| pay()).map(|number| numbers.contains(&bits(number)));
                }
                Some(Set::Mixed) | None => {}
            }
        }
        let is_paid = list.iter().all(|member| self.spend(comparison_steps(member, item)));
        is_paid.then(|| compare::has_member(list, item, calendar))?
    }

    /// Searches `list` for `value` like [`compare::is_listed`], and charges the steps to the budget.
    pub(super) fn is_listed(&self, value: &Value, list: &Arc<[Value]>, calendar: &Calendar) -> Option<bool> {
        self.spend(value.as_list().map_or(1, |items| items.len() as u64))
            .then(|| any_value(value, |item| self.has_member(list, item, calendar)))?
    }

    /// Tests `condition` like [`Condition::holds`], and charges the steps to the budget.
    pub(crate) fn holds(&self, condition: &Condition, actual: &Value, calendar: &Calendar) -> bool {
        if let (Operator::In | Operator::AnyOf | Operator::NotIn, Value::List(list)) =
            (condition.operator, &condition.expected)
            && !condition.ignore_case
            && !actual.is_missing()
        {
            let listed = self.is_listed(actual, list, calendar);
            return (if condition.operator == Operator::NotIn { not(listed) } else { listed }) == Some(true);
        }
        let factor = if condition.ignore_case { TEXT_BYTES_PER_STEP as u64 } else { 1 };
        !self.is_exceeded()
            && self.spend(factor * condition_steps(actual, &condition.expected))
            && condition.holds(actual, calendar)
    }

    /// Matches `pattern` against `value` like [`Pattern::is_in`], and charges the budget for the worst case, in which
    /// each byte visits each position of the pattern.
    pub(crate) fn matches(&self, pattern: &Pattern, value: &Value) -> bool {
        !self.is_exceeded()
            && self.spend(pattern.positions().saturating_mul(weight(value) * TEXT_BYTES_PER_STEP as u64))
            && pattern.is_in(value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::calendar::UTC;

    #[test]
    fn a_list_is_made_into_a_set_once() {
        let list: Arc<[Value]> = (0..1_000).map(|number| Value::text(format!("w{number}"))).collect();
        let meter = Meter::new(20_000);
        assert!(
            list.iter().all(|item| meter.has_member(&list, item, &UTC) == Some(true)),
            "scans take 2,000,000 steps"
        );
    }

    #[test]
    fn the_spender_of_most_steps_is_named_though_another_spent_the_last() {
        let meter = Meter::new(100);
        let [often, once] = [1, 2].map(|key| Spender::Rule(RuleKey(key)));
        assert!((0..40).all(|_| meter.charge(often, || meter.spend(2))));
        assert!(!meter.charge(once, || meter.spend(30)));
        assert_eq!(meter.top_spender(), Some(often));
    }

    proptest! {
        #[test]
        fn a_set_answers_like_a_scan(first in 0..9_usize, picks in prop::collection::vec(0..3_usize, 0..20)) {
            let values: [Value; 11] = [0.0.into(), (-0.0).into(), 1.0.into(), "a".into(), "".into(), "1".into(),
                "2026-06-01".into(), "2026-06-01T10:00:00Z".into(), Value::Null, true.into(), Value::list([])];
            let list: Arc<[Value]> = picks.iter().map(|pick| values[first + pick].clone()).collect();
            let meter = Meter::new(u32::MAX);
            for item in values.iter().chain(&values) {
                prop_assert_eq!(meter.has_member(&list, item, &UTC), compare::has_member(&list, item, &UTC));
            }
        }
    }
}
