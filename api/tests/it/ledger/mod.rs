//! The four laws (docs/adr/0079): after any history, every number of the HTTP routes equals that of the naive ledger.
//!
//! docs/testing.md describes the variables `LEDGER_FEATURES` and `LEDGER_SEEDS`.

mod catalog;
mod driver;
mod histories;
mod pages;
mod reading;
mod requests;

use std::env;

use proffer_fuzz::soak;

use crate::node::PausedRuntime;
use driver::Driver;
use histories::{FEATURES, Feature, Step};
pub use reading::{all_items, labels_of};

/// Experiment results and exports read all profiles, so a node must not collect too many.
const HISTORIES_PER_NODE: usize = 100;

/// Seeds of rare histories: an order names a later holdout or an erased decision, an erased order meets another id's
/// refund or redemption, and a merge moves a label twice.
const REGRESSIONS: [u32; 10] = [479, 1_305, 1_498, 5_887, 6_124, 11_721, 14_011, 15_419, 16_665, 19_041];

fn seeds() -> Vec<u32> {
    let Ok(range) = env::var("LEDGER_SEEDS") else { return (0..soak(12)).chain(REGRESSIONS).collect() };
    let (start, end) = range.split_once("..").expect("LEDGER_SEEDS must be a range, such as 0..100");
    (start.parse::<u32>().unwrap()..end.parse().unwrap()).collect()
}

/// Returns the features that `LEDGER_FEATURES` lists, or else all.
fn features() -> Vec<Feature> {
    let Ok(names) = env::var("LEDGER_FEATURES") else { return FEATURES.to_vec() };
    let named = |name: &str| {
        let feature = FEATURES.iter().find(|feature| format!("{feature:?}") == name);
        *feature.unwrap_or_else(|| panic!("unknown feature {name:?}; the features are {FEATURES:?}"))
    };
    names.split(',').map(named).collect()
}

/// Removes steps for as long as a number still differs. Describes the steps that remain, and their differences.
async fn shrink(driver: &mut Driver, mut history: Vec<Step>, mut differences: Vec<String>) -> String {
    // A step needs only earlier ones, so one pass from the end removes nearly all that can go.
    for index in (0..history.len()).rev() {
        let Some(shorter) = histories::without(&history, index) else { continue };

        let remaining = driver.differences(&shorter).await;
        if !remaining.is_empty() {
            history = shorter;
            differences = remaining;
        }
    }

    let lines: Vec<_> = history.iter().map(Step::to_string).chain(differences).collect();
    lines.join("\n")
}

/// Runs the histories of some seeds on one node, and describes the first that breaks the law.
/// If `is_cramped`, each profile has room for only a few facts.
async fn first_failure(features: &[Feature], seeds: &[u32], is_cramped: bool) -> Option<String> {
    let mut driver = Driver::start(features.contains(&Feature::ExportAndImport)).await;

    for &seed in seeds {
        if is_cramped {
            driver.limit_facts(500 + seed % 12 * 150).await;
        }

        let history = histories::generate(seed, features);
        let differences = driver.differences(&history).await;
        if !differences.is_empty() {
            let shrunk = shrink(&mut driver, history, differences).await;
            driver.stop().await;
            return Some(format!("LEDGER_SEEDS={seed}..{}\n{shrunk}", seed + 1));
        }
    }

    assert!(driver.refusals != Some(0) || seeds.len() < 10, "no profile has filled up");
    driver.stop().await;
    None
}

fn check_histories(is_cramped: bool) {
    let features = features();
    for seeds in seeds().chunks(HISTORIES_PER_NODE) {
        if let Some(failure) = PausedRuntime::new().block_on(first_failure(&features, seeds, is_cramped)) {
            panic!("{failure}");
        }
    }
}

#[test]
fn every_number_equals_that_of_the_naive_ledger() {
    check_histories(false);
}

#[test]
fn the_calls_that_a_small_quota_accepts_count_as_they_do_without_one() {
    check_histories(true);
}
