//! The simulator in short: seeds that are always run and some that never were, one of them twice, and faults that are planted and have to
//! be found. `simulate --seeds` and `simulate --planted` run many (docs/testing.md).

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::io::Write as _;
use std::ops::RangeInclusive;
use std::process::{Command, Stdio};
use std::sync::Mutex;

use proffer_cluster::types::fault_injection::InjectedFault;
use serde_json::{Value, json};

/// A minute would take a debug build too long.
const SECONDS: u64 = 5;
/// Always the same: each with other nodes, shards and faults; …
const FIXED: RangeInclusive<u64> = 1..=42;
/// … and those that have found something (docs/testing.md).
const FINDERS: [u64; 10] = [50, 98, 99, 102, 138, 199, 210, 277, 295, 681];
/// So many more that nobody has seen before.
const FRESH: u64 = 10;
/// The seed that runs twice. It draws two shards and fast elections, which keeps the run short.
const TWICE: u64 = 1;
/// Planted faults that one of a few seeds has to find. `simulate --planted` looks for all.
const FOUND_SOON: [InjectedFault; 5] = [
    InjectedFault::WorthAdded,
    InjectedFault::EscrowPerNode,
    InjectedFault::KeysForgottenOnFailover,
    InjectedFault::ExclusionNotAwaited,
    InjectedFault::ReadsWithoutLease,
];
/// So few.
const FEW: u64 = 12;
/// So long.
const SECONDS_TO_FIND: u64 = 15;

fn simulate(seed: u64, seconds: u64, more: &[&str]) -> Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_simulate"));
    command.args(["--json", "--seconds", &seconds.to_string(), "--seed", &seed.to_string()]).args(more);
    let output = command.stdin(Stdio::null()).output().expect("the binary runs");
    let text = String::from_utf8(output.stdout).expect("it writes text");
    let report = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    report.unwrap_or_else(|| panic!("seed {seed}: {}", String::from_utf8_lossy(&output.stderr)))
}

/// Calls `each` with all of these, two at a time.
fn two_at_a_time<T: Copy + Send + Sync>(of: &[T], each: impl Fn(T) + Sync) {
    let rest = Mutex::new(of.iter().copied());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let next = rest.lock().expect("no holder panics").next();
                    match next {
                        Some(next) => each(next),
                        None => break,
                    }
                }
            });
        }
    });
}

#[test]
fn a_seed_is_the_same_clean_run_in_every_process() {
    assert_repeatable("1");
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn a_seed_of_three_nodes_is_the_same_clean_run_in_every_process() {
    assert_repeatable("3");
}

fn assert_repeatable(nodes: &str) {
    let reports = run_clean(&[TWICE; 2], 2, &["--nodes", nodes]);
    assert_eq!(reports[0], reports[1], "with the hash over every byte that crossed the network");
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn whole_clusters_keep_their_promises_under_faults() {
    let fresh = RandomState::new().hash_one(FRESH) % 1_000_000_000;
    let seeds: Vec<u64> = FIXED.chain(FINDERS).chain(fresh..fresh + FRESH).collect();
    tell(&format!("simulate --seconds {SECONDS} --seed each of {seeds:?}"));
    run_clean(&seeds, SECONDS, &[]);
}

/// Uses one node, because each replica repeats the work. `ops/test-long change-sets` runs clusters.
#[test]
fn large_change_sets_are_seen_whole() {
    let report = simulate(1, 1, &["--change-sets", "--nodes", "1"]);
    assert_eq!(report["violations"], json!([]), "simulate --change-sets --nodes 1 --seconds 1 --seed 1");
    assert!(report["exercised"]["decisions checked"].as_u64() > Some(0), "{report}");
}

/// Runs each seed, checks that nothing was violated, and returns the reports.
fn run_clean(seeds: &[u64], seconds: u64, more: &[&str]) -> Vec<Value> {
    let reports = Mutex::new(Vec::new());
    two_at_a_time(seeds, |seed| {
        let report = simulate(seed, seconds, more);
        assert_eq!(report["violations"], json!([]), "simulate --seconds {seconds} --seed {seed} {}", more.join(" "));
        assert!(report["looks"].as_u64().expect("a number") > 20, "states were looked at: {report}");
        reports.lock().expect("no holder panics").push(report);
    });
    let reports = reports.into_inner().expect("no holder panics");
    let sum = |name: &str| reports.iter().filter_map(|report| report[name].as_u64()).sum::<u64>();
    assert!(sum("ok") > 50 * seeds.len() as u64, "clients were answered");
    reports
}

#[test]
#[ignore = "needs the feature `planted`: ops/test-long runs it"]
fn planted_faults_are_found() {
    two_at_a_time(&FOUND_SOON, |bug| {
        let found = (1..=FEW).find_map(|seed| {
            let report = simulate(seed, SECONDS_TO_FIND, &["--bug", &format!("{bug:?}"), "--first"]);
            Some(format!("{bug:?}, seed {seed}: {}", report["violations"][0].as_str()?))
        });
        tell(&found.unwrap_or_else(|| panic!("{bug:?} is not found by {FEW} seeds")));
    });
}

/// Says something that is worth knowing where the test passes, too: what is printed is kept back then.
fn tell(what: &str) {
    let _ = writeln!(std::io::stderr(), "{what}");
}
