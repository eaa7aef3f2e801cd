//! The inverted predicate index, which finds failing offers from the value of a fact instead of testing each offer.
//!
//! Each distinct test runs once per request, however many offers have it. Numeric comparisons are sorted by threshold,
//! so failures come from a cumulative bitset and a few single bits. For equalities and segments, the failures are all
//! offers with the test, minus those that the value satisfies. Other tests are evaluated one by one.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;
use multiversion::multiversion;

use crate::calendar::IsoDate;
use crate::expr::Condition;
use crate::expr::operator::{OnMissing, Operator};
use crate::keys::Slot;
use crate::snapshot::bitset::{self, Bits, Members};
use crate::snapshot::logic::facts::RequestFacts;
use crate::snapshot::logic::predicate::Check;
use crate::value::Value;

/// Number of bounds that are compared at once.
const GROUP: usize = 16;
/// Maximum number of buckets in a threshold list. Limits memory to about this many bits per offer and list.
const BUCKETS_MAX: usize = 128;

/// Numeric bounds on one fact, lower and upper ones together.
///
/// As the value grows, each bound flips once, at its key: `t` for `>= t` and `< t`, and the next number after `t` for
/// `> t` and `<= t`. A lower bound fails below its key, and an upper bound fails from its key on. The failures at a
/// value are therefore the lower bounds with greater keys and the upper bounds with keys up to the value. One
/// precomputed row covers all buckets except the value's own, whose bounds are checked one by one.
#[derive(Clone, Debug)]
struct Thresholds {
    slot: Slot,
    missing_passes: bool,
    all: Bits,
    /// The bounds, sorted by key and split into groups.
    groups: Box<[BoundGroup]>,
    /// Number of groups per bucket.
    bucket: usize,
    /// Last key of each bucket.
    last_keys: Box<[f64]>,
    /// Length of a row, in 64-bit words.
    words: usize,
    /// For each bucket, and for values past the last, a bitset of the offers that fail a bound in another bucket.
    rows: Box<[u64]>,
}

/// A numeric bound that the offer at one position requires.
#[derive(Clone, Copy, Debug)]
struct Bound {
    key: f64,
    position: u32,
    is_lower: bool,
}

/// A run of bounds with consecutive keys, which are compared at once.
#[derive(Clone, Copy, Debug)]
struct BoundGroup {
    keys: [f64; GROUP],
    positions: [u32; GROUP],
    /// Bit mask of the keys that are lower bounds.
    lower: u32,
}

impl BoundGroup {
    fn new(bounds: &[Bound]) -> Self {
        // What fills up the last group is an upper bound that no number reaches: it never fails.
        let mut group = BoundGroup { keys: [f64::NAN; GROUP], positions: [0; GROUP], lower: 0 };
        for (index, bound) in bounds.iter().enumerate() {
            group.keys[index] = bound.key;
            group.positions[index] = bound.position;
            group.lower |= u32::from(bound.is_lower) << index;
        }
        group
    }

    /// Sets the bits of the bounds that fail at `value`.
    #[inline(always)]
    fn fail_into(&self, value: f64, into: &mut [u64]) {
        let reached: u32 = self.keys.iter().map(|key| u32::from(*key <= value)).sum();
        let failing = self.lower ^ ((1 << reached) - 1);
        bitset::ones_of(failing.into(), 0).for_each(|index| bitset::set(into, self.positions[index as usize % GROUP]));
    }
}

impl Thresholds {
    fn new(key: ThresholdKey, len: usize, mut bounds: Vec<Bound>) -> Self {
        bounds.sort_unstable_by(|left, right| {
            let order = |bound: &Bound| (bound.is_lower, bound.position);
            left.key.total_cmp(&right.key).then_with(|| order(left).cmp(&order(right)))
        });

        let bucket = bounds.len().div_ceil(BUCKETS_MAX).next_multiple_of(GROUP);
        let words = bitset::words_for(len);
        let count = bounds.len().div_ceil(bucket) + 1;
        let mut rows = vec![0; count * words];
        let row = |number: usize| number * words..(number + 1) * words;

        let mut earlier = vec![0; words];
        for (number, bucket) in bounds.chunks(bucket).enumerate() {
            let upper = bucket.iter().filter(|bound| !bound.is_lower);
            upper.for_each(|bound| bitset::set(&mut earlier, bound.position));
            rows[row(number + 1)].copy_from_slice(&earlier);
        }

        let mut later = vec![0; words];
        for (number, bucket) in bounds.chunks(bucket).enumerate().rev() {
            bitset::or(&mut rows[row(number)], &later);
            let lower = bucket.iter().filter(|bound| bound.is_lower);
            lower.for_each(|bound| bitset::set(&mut later, bound.position));
        }

        Thresholds {
            slot: key.slot,
            missing_passes: key.missing_passes,
            all: Bits::of(len, bounds.iter().map(|bound| bound.position)),
            groups: bounds.chunks(GROUP).map(BoundGroup::new).collect(),
            bucket: bucket / GROUP,
            last_keys: bounds.chunks(bucket).map(|bucket| bucket[bucket.len() - 1].key).collect(),
            words,
            rows: rows.into(),
        }
    }

    /// Returns the positions that fail at `value`.
    #[inline]
    fn failing(&self, value: &Value) -> Failing<'_> {
        let value = match value {
            Value::Number(number) => *number,
            _ if self.missing_passes && value.is_missing() => return Failing::default(),
            _ => return Failing { row: &self.all.0, ..Failing::default() },
        };
        let number = self.last_keys.partition_point(|key| *key <= value);
        let row = &self.rows[number * self.words..(number + 1) * self.words];
        let first = number * self.bucket;
        let end = (number + 1) * self.bucket;
        let groups = self.groups.get(first..end.min(self.groups.len())).unwrap_or(&[]);
        Failing { row, groups, value }
    }
}

/// The offers that fail one fact's numeric bounds: a precomputed bitset, plus groups of bounds still to compare.
#[derive(Clone, Copy, Debug, Default)]
struct Failing<'a> {
    row: &'a [u64],
    groups: &'a [BoundGroup],
    value: f64,
}

/// Sets the bits of the bounds that fail in each fact's groups. AVX2 compares four bounds at once (docs/adr/0009).
#[multiversion(targets("x86_64+avx2+bmi1+bmi2+popcnt"))]
fn fail_groups(failing: &[Failing<'_>], into: &mut [u64]) {
    for Failing { row: _, groups, value } in failing {
        for group in *groups {
            group.fail_into(*value, into);
        }
    }
}

/// Number of facts whose thresholds are looked up before any result is applied.
const AT_ONCE: usize = 24;

/// An index of the equality tests on one fact. An offer with several such tests has each in a separate index.
#[derive(Clone, Debug)]
struct Memberships {
    slot: Slot,
    missing_passes: bool,
    asking: Bits,
    texts: HashMap<Box<str>, Members>,
    numbers: HashMap<u64, Members>,
    flags: [Option<Members>; 2],
}

impl Memberships {
    #[inline]
    fn fail_into(&self, value: &Value, into: &mut [u64], spare: &mut Vec<u64>) {
        if let Value::List(items) = value {
            fail_asking(&self.asking, items.iter().filter_map(|item| self.answered(item)), into, spare);
        } else if !(self.missing_passes && value.is_missing()) {
            fail_asking(&self.asking, self.answered(value).into_iter(), into, spare);
        }
    }

    /// Returns the positions whose equality test accepts `value`.
    #[inline(always)]
    fn answered(&self, value: &Value) -> Option<&Members> {
        match value {
            Value::Null | Value::List(_) | Value::Map(_) => None,
            Value::Text(text) => self.texts.get(&**text),
            Value::Number(number) => self.numbers.get(&number_key(*number)),
            Value::Bool(flag) => self.flags[usize::from(*flag)].as_ref(),
        }
    }
}

/// An index of the segments that offers require. Layer `i` holds the `i`-th required segment of each offer.
#[derive(Clone, Debug)]
struct SegmentLayer {
    asking: Bits,
    members: HashMap<u32, Members>,
}

fn fail_asking<'a>(asking: &Bits, answered: impl Iterator<Item = &'a Members>, into: &mut [u64], spare: &mut Vec<u64>) {
    spare.clear();
    spare.extend_from_slice(&asking.0);
    answered.for_each(|members| members.clear_from(spare));
    bitset::or(into, spare);
}

/// Returns a lookup key for a number. Equal numbers, including 0 and −0, have equal keys.
fn number_key(number: f64) -> u64 {
    if number == 0.0 { 0 } else { number.to_bits() }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ThresholdKey {
    slot: Slot,
    missing_passes: bool,
}

/// An inverted index over the conditions of rules.
/// Built by [`Builder`].
#[derive(Clone, Debug, Default)]
pub struct PredicateIndex {
    thresholds: Arc<[Thresholds]>,
    memberships: Arc<[Memberships]>,
    segments: Arc<[SegmentLayer]>,
    others: Arc<[(Check, Members)]>,
    /// The positions that fail for every request, if there are any.
    failing: Option<Arc<Bits>>,
}

impl PredicateIndex {
    /// Returns true if the index holds no test, so that no offer can fail.
    pub fn is_empty(&self) -> bool {
        self.thresholds.is_empty()
            && self.memberships.is_empty()
            && self.segments.is_empty()
            && self.others.is_empty()
            && self.failing.is_none()
    }

    /// Returns a copy of the index in which `positions` always fail. O(positions), whatever the size of the index.
    #[must_use]
    pub fn with_failing(&self, positions: &Bits) -> Self {
        let mut failing = positions.clone();
        if let Some(known) = &self.failing {
            bitset::or(&mut failing.0, &known.0);
        }
        PredicateIndex { failing: failing.if_any().map(Arc::new), ..self.clone() }
    }

    /// Sets in `into` the bit of every position with a test that fails for `facts`. `spare` is a temporary buffer.
    pub fn fail_into(&self, facts: &RequestFacts<'_>, into: &mut [u64], spare: &mut Vec<u64>) {
        if let Some(failing) = &self.failing {
            bitset::or(into, &failing.0);
        }
        // Looking up waits for memory, and many lookups can wait at once: they come before the work on what they find.
        for thresholds in self.thresholds.chunks(AT_ONCE) {
            let failing = &mut [Failing::default(); AT_ONCE][..thresholds.len()];
            for (failing, thresholds) in failing.iter_mut().zip(thresholds) {
                *failing = thresholds.failing(facts.indexed_value(thresholds.slot));
            }
            bitset::or_all(into, failing.iter().map(|failing| failing.row).filter(|row| !row.is_empty()));
            fail_groups(failing, into);
        }
        for memberships in &*self.memberships {
            memberships.fail_into(facts.indexed_value(memberships.slot), into, spare);
        }
        for layer in &*self.segments {
            let answered = facts.segments().iter().filter_map(|segment| layer.members.get(segment));
            fail_asking(&layer.asking, answered, into, spare);
        }
        for (test, members) in &*self.others {
            if !test.holds(facts) {
                members.or_into(into);
            }
        }
    }
}

/// Builds a [`PredicateIndex`] from tests and the positions that must pass them.
#[derive(Debug, Default)]
pub struct Builder {
    len: usize,
    thresholds: BTreeMap<ThresholdKey, Vec<Bound>>,
    memberships: BTreeMap<(Slot, bool, u32), MembershipDraft>,
    layers: BTreeMap<(Slot, bool), HashMap<u32, u32>>,
    segments: Vec<BTreeMap<u32, Vec<u32>>>,
    segment_layers: HashMap<u32, u32>,
    /// The checks that have no index of their own, by their debug text, which identifies equal checks.
    others: BTreeMap<String, (Check, Vec<u32>)>,
    failing: Option<Bits>,
}

#[derive(Debug, Default)]
struct MembershipDraft {
    asking: Vec<u32>,
    texts: BTreeMap<Box<str>, Vec<u32>>,
    numbers: BTreeMap<u64, Vec<u32>>,
    flags: [Vec<u32>; 2],
}

impl Builder {
    /// Creates a builder for an index over `len` positions.
    pub fn new(len: usize) -> Self {
        Builder { len, ..Builder::default() }
    }

    /// Records that `position` must pass `test`.
    pub fn require(&mut self, test: &Check, position: u32) {
        match test {
            Check::Condition { slot, condition } => self.require_condition(test, *slot, condition, position),
            Check::Segments(segments) => segments.iter().for_each(|segment| self.require_segment(*segment, position)),
            Check::Constant(true) => {}
            Check::Constant(false) => {
                let failing = self.failing.get_or_insert_with(|| Bits::none(self.len));
                bitset::set(&mut failing.0, position);
            }
            Check::Program(_) | Check::Matches { .. } | Check::Any(_) => self.require_other(test, position),
        }
    }

    fn require_condition(&mut self, test: &Check, slot: Slot, condition: &Condition, position: u32) {
        let missing_passes = condition.on_missing == OnMissing::Pass;
        let mut bound = |threshold: f64, past: bool, is_lower: bool| {
            // −0 and 0 are one bound.
            let threshold = if threshold == 0.0 { 0.0 } else { threshold };
            let key = if past { threshold.next_up() } else { threshold };
            let list = self.thresholds.entry(ThresholdKey { slot, missing_passes }).or_default();
            list.push(Bound { key, position, is_lower });
        };
        match (condition.operator, &condition.expected) {
            _ if condition.ignore_case => self.require_other(test, position),
            (Operator::Gt, Value::Number(threshold)) => bound(*threshold, true, true),
            (Operator::Gte, Value::Number(threshold)) => bound(*threshold, false, true),
            (Operator::Lt, Value::Number(threshold)) => bound(*threshold, false, false),
            (Operator::Lte, Value::Number(threshold)) => bound(*threshold, true, false),
            (Operator::Between, Value::List(range)) if let [Value::Number(low), Value::Number(high)] = **range => {
                bound(low, false, true);
                bound(high, true, false);
            }
            (Operator::Eq, value) if is_plain(value) => {
                self.require_membership(slot, missing_passes, std::slice::from_ref(value), position);
            }
            (Operator::In | Operator::AnyOf, Value::List(values)) if values.iter().all(is_plain) => {
                self.require_membership(slot, missing_passes, values, position);
            }
            _ => self.require_other(test, position),
        }
    }

    fn require_membership(&mut self, slot: Slot, missing_passes: bool, values: &[Value], position: u32) {
        let layers = self.layers.entry((slot, missing_passes)).or_default();
        let layer = layers.entry(position).or_insert(0);
        let draft = self.memberships.entry((slot, missing_passes, *layer)).or_default();
        *layer += 1;
        draft.asking.push(position);
        for value in values {
            match value {
                Value::Text(text) => draft.texts.entry(Box::from(&**text)).or_default().push(position),
                Value::Number(number) => draft.numbers.entry(number_key(*number)).or_default().push(position),
                Value::Bool(flag) => draft.flags[usize::from(*flag)].push(position),
                Value::Null | Value::List(_) | Value::Map(_) => {}
            }
        }
    }

    fn require_segment(&mut self, segment: u32, position: u32) {
        let layer = self.segment_layers.entry(position).or_insert(0);
        if self.segments.len() <= *layer as usize {
            self.segments.push(BTreeMap::new());
        }
        self.segments[*layer as usize].entry(segment).or_default().push(position);
        *layer += 1;
    }

    fn require_other(&mut self, test: &Check, position: u32) {
        self.others.entry(format!("{test:?}")).or_insert_with(|| (test.clone(), Vec::new())).1.push(position);
    }

    /// Builds the index from the recorded tests.
    pub fn build(self) -> PredicateIndex {
        let len = self.len;
        let members = |positions: Vec<u32>| Members::new(len, positions);
        let memberships = self.memberships.into_iter().map(|((slot, missing_passes, _), draft)| Memberships {
            slot,
            missing_passes,
            asking: Bits::of(len, draft.asking),
            texts: draft.texts.into_iter().map(|(text, positions)| (text, members(positions))).collect(),
            numbers: draft.numbers.into_iter().map(|(number, positions)| (number, members(positions))).collect(),
            flags: draft.flags.map(|positions| (!positions.is_empty()).then(|| members(positions))),
        });
        let segments = self.segments.into_iter().map(|layer| SegmentLayer {
            asking: Bits::of(len, layer.values().flatten().copied()),
            members: layer.into_iter().map(|(segment, positions)| (segment, members(positions))).collect(),
        });
        PredicateIndex {
            thresholds: self.thresholds.into_iter().map(|(key, list)| Thresholds::new(key, len, list)).collect(),
            memberships: memberships.collect(),
            segments: segments.collect(),
            others: self.others.into_values().map(|(test, positions)| (test, members(positions))).collect(),
            failing: self.failing.map(Arc::new),
        }
    }
}

/// Returns true if `value` equals only identical values. Lists and texts that compare as dates do not qualify.
fn is_plain(value: &Value) -> bool {
    match value {
        Value::Number(_) | Value::Bool(_) => true,
        Value::Text(text) => !text.is_empty() && IsoDate::parse(text).is_none(),
        Value::Null | Value::List(_) | Value::Map(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::calendar::UTC;

    const SLOTS: u16 = 3;
    const SEGMENTS: u32 = 4;

    fn value() -> impl Strategy<Value = Value> {
        prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::Bool),
            (-3i8..4).prop_map(|number| Value::Number(f64::from(number) / 2.0)),
            Just(Value::Number(-0.0)),
            prop::sample::select(vec!["", "A", "a", "b", "ab", "2026-01-31", "2026-01-31T00:00:00Z"])
                .prop_map(Value::text),
            Just(Value::list([Value::Number(1.0), Value::text("a")])),
        ]
    }

    fn check() -> impl Strategy<Value = Check> {
        let expected = prop_oneof![value(), prop::collection::vec(value(), 0..4).prop_map(Value::list)];
        let operator = prop::sample::select(Operator::ALL);
        let on_missing = prop::sample::select(OnMissing::ALL);
        let condition = (0..SLOTS, operator, expected, on_missing, prop::bool::weighted(0.2));
        prop_oneof![
            12 => condition.prop_map(|(slot, operator, expected, on_missing, ignore_case)| Check::Condition {
                slot: Slot(slot),
                condition: Condition { operator, expected, on_missing, ignore_case },
            }),
            2 => prop::collection::vec(0..SEGMENTS, 1..3).prop_map(|segments| Check::Segments(segments.into())),
            1 => any::<bool>().prop_map(Check::Constant),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak(64)))]

        #[test]
        fn index_fails_exactly_what_fails_a_check(
            len in 1u32..300,
            required in prop::collection::vec((any::<u32>(), check()), 0..400),
            requests in prop::collection::vec(
                (prop::collection::vec(value(), SLOTS as usize), prop::collection::btree_set(0..SEGMENTS, 0..3)), 1..8,
            ),
        ) {
            let mut builder = Builder::new(len as usize);
            for (raw, check) in &required {
                builder.require(check, raw % len);
            }
            let index = builder.build();
            let words = bitset::words_for(len as usize);
            let mut spare = vec![0; words];
            for (facts, segments) in requests {
                let facts = RequestFacts {
                    facts: facts.iter().collect(),
                    segments: segments.into_iter().collect(),
                    ..RequestFacts::of_nothing(&UTC)
                };
                let mut failing = vec![0; words];
                index.fail_into(&facts, &mut failing, &mut spare);
                let mut expected = Bits::none(len as usize);
                for (raw, check) in &required {
                    if !check.holds(&facts) {
                        bitset::set(&mut expected.0, raw % len);
                    }
                }
                prop_assert_eq!(
                    bitset::ones(&failing).collect::<Vec<_>>(),
                    bitset::ones(&expected.0).collect::<Vec<_>>()
                );
            }
        }
    }

    #[test]
    fn thresholds_beyond_one_stride_are_found_from_cumulative_bitsets() {
        let len = 5_000;
        let mut builder = Builder::new(len);
        let check = |bound: u32| Check::Condition {
            slot: Slot(0),
            condition: Condition::new(Operator::Gte, &Value::Number(f64::from(bound))),
        };
        (0..len as u32).for_each(|position| builder.require(&check(position), position));
        let index = builder.build();
        let mut spare = vec![0; bitset::words_for(len)];
        for value in [-1, 0, 63, 64, 777, 4_998, 4_999, 6_000] {
            let fact = Value::Number(f64::from(value));
            let facts = RequestFacts { facts: [&fact].into(), segments: Vec::new(), ..RequestFacts::of_nothing(&UTC) };
            let mut failing = vec![0; bitset::words_for(len)];
            index.fail_into(&facts, &mut failing, &mut spare);
            let passing = (0..len as u32).filter(|position| !bitset::has(&failing, *position)).count() as i32;
            assert_eq!(passing, (value + 1).clamp(0, len as i32));
        }
    }
}
