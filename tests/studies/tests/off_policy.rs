//! The product's off-policy estimates against those of the Open Bandit Pipeline, on both logs of the Open Bandit sample.
//!
//! `obp/make.py` wrote the fixtures and describes them. It has the same policies and the same reward model.

use proffer_engine::learn::off_policy::{Log, Row};
use proffer_studies::off_policy::{ITEMS, POSITIONS};

const VISITS: &str = include_str!("../../../node/data/open-bandit-men/visits.csv");
const BTS: &str = include_str!("obp/bts.txt");
const ESTIMATES: &str = include_str!("obp/estimates.csv");

const UNIFORM: f64 = 1.0 / ITEMS as f64;
const PROPENSITY_UNITS: f64 = 200_000.0;
/// The greedy item, by segment and position.
const GREEDY: [[usize; POSITIONS]; 3] = [[5, 8, 1], [23, 0, 27], [13, 17, 30]];

struct Impression {
    segment: usize,
    item: usize,
    position: usize,
    propensity: f64,
    reward: f64,
}

/// Returns the fields of each line below the header.
fn records(text: &str) -> Vec<Vec<&str>> {
    text.lines().skip(1).map(|line| line.split(',').collect()).collect()
}

/// Returns the position, from 0, and the propensity in a line of `obp/bts.txt`.
fn decode(line: &str) -> (usize, f64) {
    let (position, units) = line.split_at(1);
    let position: usize = position.parse().expect("a position is a digit");
    let units = u32::from_str_radix(units, 36).expect("a propensity is in base 36");
    (position - 1, if units == 0 { UNIFORM } else { f64::from(units) / PROPENSITY_UNITS })
}

/// Returns the impressions of the log `random` or `bts`.
fn impressions(log: &str) -> Vec<Impression> {
    let is_bts = log == "bts";
    let placements: Vec<(usize, f64)> = if is_bts {
        BTS.lines().map(decode).collect()
    } else {
        proffer_studies::off_policy::Log::open_bandit().0.iter().map(|row| (row.position, UNIFORM)).collect()
    };
    let mut visits = records(VISITS);
    visits.retain(|fields| (fields[0] == "1") == is_bts);
    assert_eq!((visits.len(), placements.len()), (10_000, 10_000));
    let mut impressions = Vec::new();
    for (fields, (position, propensity)) in visits.iter().zip(placements) {
        let item = fields[2].parse().expect("an item is a number");
        let reward = fields[3].parse().expect("a click is a number");
        let segment = fields[4].parse().expect("a feature is a number");
        impressions.push(Impression { segment, item, position, propensity, reward });
    }
    impressions
}

/// Returns the row for a candidate that draws evenly with the chance `epsilon`, and else shows the greedy item.
fn row(shown: &Impression, epsilon: f64) -> Row {
    let greedy = GREEDY[shown.segment][shown.position];
    let chance = |item: usize| epsilon * UNIFORM + if item == greedy { 1.0 - epsilon } else { 0.0 };
    let predict = |item: usize| 0.002 + 0.0002 * ((3 * shown.segment + 7 * item + 5 * shown.position) % ITEMS) as f64;
    Row {
        weight: chance(shown.item) / shown.propensity,
        reward: shown.reward,
        predicted: predict(shown.item),
        predicted_for_candidate: (0..ITEMS).map(|item| chance(item) * predict(item)).sum(),
    }
}

#[test]
fn the_estimates_equal_those_of_obp() {
    let cases = records(ESTIMATES);
    assert_eq!(cases.len(), 6);
    for case in cases {
        let number = |column: usize| case[column].parse::<f64>().unwrap();
        let epsilon = number(1);
        let rows: Vec<Row> = impressions(case[0]).iter().map(|shown| row(shown, epsilon)).collect();
        let self_normalized = Log(&rows).self_normalized().value;
        let doubly_robust = Log(&rows).doubly_robust().value;
        assert!((self_normalized - number(2)).abs() < 1e-12, "self-normalized {self_normalized}: {case:?}");
        assert!((doubly_robust - number(3)).abs() < 1e-12, "doubly robust {doubly_robust}: {case:?}");
    }
}
