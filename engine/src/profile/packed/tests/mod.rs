//! The packed forms give the same answers as plain lists.

mod fuzz;

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::impressions::Impressions;
use super::values::{PackedValue, Values};
use crate::codec::{decode, encode, encoded_len};
use crate::keys::{CategoryKey, ChannelKey, CreativeKey, OfferKey, PlacementKey, Symbol};
use crate::primitives::counting::Window;
use crate::profile::state::Exposure;
use crate::profile::store::symbols::TextTable;
use crate::time::{DAY_MS, HOUR_MS, SECOND_MS, Span, Timestamp};
use crate::value::Value;

const START: Timestamp = Timestamp(1_800_000_000_000);

fn value() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<f64>().prop_map(Value::Number),
        prop::sample::select(vec![0.0, -0.0, 0.1 + 0.2, 2e14, 9_007_199_254_740_993.0]).prop_map(Value::Number),
        (any::<i32>(), 0..7).prop_map(|(digits, places)| Value::Number(f64::from(digits) / 10_f64.powi(places))),
        "[0-9+]{4}-[01][0-9]-[0-3][0-9]|.{0,300}".prop_map(Value::text),
    ];
    scalar.prop_recursive(2, 8, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::list),
            prop::collection::btree_map("[a-c]", inner, 0..4).prop_map(Value::map),
        ]
    })
}

/// An edit of a list of impressions. Times are in units after [`START`].
#[derive(Clone, Debug)]
enum Edit {
    /// Appends this many impressions of different offers, this far apart.
    Append(u32, i64),
    Insert(i64, u32),
    /// Removes the impression at this place.
    Remove(prop::sample::Index),
    /// Removes the impressions up to a time, except those of one offer.
    Age(i64, u32),
    Restore,
}

fn edit() -> impl Strategy<Value = Edit> {
    prop_oneof![
        3 => (1..150_u32, 0..9_i64).prop_map(|(count, gap)| Edit::Append(count, gap)),
        3 => (0..900_i64, 0..9_u32).prop_map(|(at, offer)| Edit::Insert(at, offer)),
        3 => any::<prop::sample::Index>().prop_map(Edit::Remove),
        1 => (0..900_i64, 0..30_u32).prop_map(|(at, offer)| Edit::Age(at, offer)),
        1 => Just(Edit::Restore),
    ]
}

fn seen(at: Timestamp, number: u32) -> Exposure {
    let seen =
        Exposure::new(at, OfferKey(number % 7), CreativeKey::NONE, ChannelKey(number as u16 % 2), PlacementKey::NONE);
    seen.in_category(Some(CategoryKey(number % 3)))
}

/// Applies an edit to the packed list and to the plain one.
fn apply(edit: &Edit, unit_ms: i64, packed: &mut Impressions, plain: &mut Vec<Exposure>) {
    let time = |units: i64| START.plus_ms(units * unit_ms);
    let mut insert = |seen: Exposure, plain: &mut Vec<Exposure>| {
        packed.insert(seen);
        plain.insert(plain.partition_point(|known| known.at() <= seen.at()), seen);
    };

    match *edit {
        Edit::Append(count, gap) => {
            for number in 0..count {
                insert(seen(plain.last().map_or(START, Exposure::at).plus_ms(gap * unit_ms), number), plain);
            }
        }
        Edit::Insert(at, number) => insert(seen(time(at), number), plain),
        Edit::Remove(_) if plain.is_empty() => {}
        Edit::Remove(place) => {
            let gone = *place.get(plain);
            assert_eq!(packed.remove(gone.at(), |known| *known == gone), Some(gone));
            plain.remove(plain.iter().position(|known| *known == gone).unwrap());
        }
        Edit::Age(at, kept) => {
            packed.remove_through(time(at), |known| known.offer.0 != kept);
            plain.retain(|known| known.at() > time(at) || known.offer.0 == kept);
        }
        Edit::Restore => *packed = decode("impressions", &encode(packed)).unwrap(),
    }
}

/// Compares every answer of the packed list with a scan of the plain one.
fn compare(packed: &Impressions, plain: &[Exposure], half_life_ms: f64, answered: Timestamp) {
    assert_eq!(Vec::from_iter(packed.iter()), plain);
    assert_eq!(packed.len(), plain.len());
    assert_eq!(packed.first_at(), plain.first().map(Exposure::at));
    assert_eq!(packed.last_at(), plain.last().map(Exposure::at));
    assert_eq!(*packed, plain.iter().copied().collect());

    let uncached: Impressions = decode("impressions", &encode(packed)).unwrap();
    assert_eq!(packed.weight(), uncached.weight());
    let last = packed.last_at().unwrap_or(START);
    let middle = plain.get(plain.len() / 2).map_or(START, Exposure::at);
    for (offer, now) in (0..8).map(OfferKey).zip([last, middle, last.plus_ms(DAY_MS)].into_iter().cycle()) {
        let own = Vec::from_iter(plain.iter().copied().filter(|seen| seen.offer == offer));
        assert_eq!(Vec::from_iter(packed.of_offer(offer)), own);

        let latest = packed.kinds().filter(|kind| kind.last.offer == offer).map(|kind| kind.last.at()).max();
        assert_eq!(latest, own.last().map(Exposure::at));

        let rolling = Window::Rolling { ms: now.since_ms(middle) };
        for window in [Window::Lifetime, rolling, Window::Calendar(Span { from: middle, until: last })] {
            let expected = own.iter().filter(|seen| window.contains(seen.at(), now)).count() as u64;
            assert_eq!(packed.count(window, now, |seen| seen.offer == offer), expected);
        }
        assert!(packed.len_since_max(middle) >= packed.since(middle).count());

        let half_life_ms = half_life_ms * f64::from(1 + offer.0 / 6);
        let after = |offer: OfferKey| if offer.0.is_multiple_of(2) { answered } else { Timestamp(0) };
        let ages = own.iter().filter(|seen| seen.at() > after(offer)).map(|seen| now.since_ms(seen.at()).max(0));
        let expected: f64 = ages.map(|age| 0.5_f64.powf(age as f64 / half_life_ms)).sum();
        let fatigue = packed.fatigue(offer, half_life_ms, after, now);
        assert!((fatigue - expected).abs() <= 1e-12 * (1.0 + expected), "{fatigue} is not {expected}");
        assert_eq!(fatigue, uncached.fatigue(offer, half_life_ms, after, now));
    }
}

proptest! {
    #[test]
    fn packed_values_give_back_the_same_bits(values in prop::collection::btree_map(0..2_000_u32, value(), 0..12)) {
        let values = Vec::from_iter(values.into_iter().map(|(symbol, value)| (Symbol(symbol), value)));
        let packed = Values::from_iter(values.iter().rev().cloned());
        let words = &TextTable::default();
        prop_assert_eq!(encode(&Vec::from_iter(packed.unpacked(words))), encode(&values));
        prop_assert_eq!(packed.len(), values.len());
        prop_assert!(packed.is_sound());

        for ((symbol, value), (_, in_place)) in values.iter().zip(packed.iter()) {
            prop_assert_eq!(packed.get(*symbol, words), Some(value.clone()));
            prop_assert_eq!(in_place.encoded_len(words), encoded_len(value));
        }
    }

    #[test]
    fn a_patch_in_place_equals_a_merge_patch_of_plain_values(
        before in prop::collection::btree_map((0..12_u32).prop_map(Symbol), value(), 0..8),
        patch in prop::collection::btree_map((0..12_u32).prop_map(Symbol), value(), 0..8),
    ) {
        let mut expected: BTreeMap<Symbol, Value> = before.clone();
        for (symbol, change) in &patch {
            let old = expected.remove(symbol).unwrap_or_default();
            expected.extend((!change.is_null()).then(|| (*symbol, old.merge_patch(change))));
        }

        let encoded = Vec::from_iter(patch.values().map(encode));
        let in_place = encoded.iter().map(|bytes| PackedValue::decode_next(&mut bytes.as_slice()).unwrap());
        let changes = Vec::from_iter(patch.keys().copied().zip(in_place));
        prop_assert_eq!(Values::from_iter(before).patched(&changes, false), Values::from_iter(expected));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn packed_impressions_answer_as_a_plain_list(
        edits in prop::collection::vec((edit(), 0..3_i64), 1..24),
        unit_ms in prop::sample::select(vec![1, SECOND_MS, HOUR_MS + 1]),
        half_life in prop::sample::select(vec![2, 500]),
    ) {
        let mut packed = Impressions::default();
        let mut plain = Vec::new();
        for (edit, answered) in &edits {
            let before = (packed.clone(), plain.clone());
            apply(edit, unit_ms, &mut packed, &mut plain);
            compare(&packed, &plain, (half_life * unit_ms) as f64, START.plus_ms(answered / 2 * 200 * unit_ms));
            prop_assert_eq!(Vec::from_iter(before.0.iter()), before.1, "an edit has changed an earlier copy");
        }
    }
}

#[test]
fn common_values_take_a_few_bytes() {
    let bytes = |value: Value| Values::from_iter([(Symbol(0), value)]).weight() - 1;
    assert_eq!(bytes(Value::Bool(true)), 1);
    assert_eq!(bytes(Value::Number(42.0)), 2);
    assert_eq!(bytes(Value::Number(319.99)), 4);
    assert_eq!(bytes(Value::text("2027-01-04")), 4);
}

#[test]
fn a_year_of_impressions_takes_less_than_7_bytes_each() {
    let mut packed = Impressions::default();
    (0..2_000).for_each(|number| packed.insert(seen(START.plus_ms(i64::from(number) * (4 * HOUR_MS + 1)), number)));
    assert!(packed.weight() < 7 * 2_000, "{}", packed.weight());
}
