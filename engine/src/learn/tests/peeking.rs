//! Simulated experiments with a look after every 100 customers: how often a test declares a winner.
//!
//! `cargo test -p proffer-engine --lib peeking -- --nocapture` prints the rates. The seeds are fixed.

use crate::learn::ExperimentResult;
use crate::learn::statistics::{Share, always_valid, two_proportions};
use crate::profile::tallies::experiment_tally::{ArmTally, ExperimentTally};

const LEVEL: f64 = 0.05;
const LOOK_EVERY: usize = 100;
/// An outcome arrives up to so many looks after its customer, so some arrive in a later phase.
const DELAY: u64 = 4;

/// A stretch of an experiment: its looks, its holdout in percent, and the conversion rates of treatment and control.
type Stretch = (usize, u8, [f64; 2]);

/// Shares of the runs that declared a winner at any look.
#[derive(Debug, Default)]
struct Winners {
    sequential: f64,
    /// The z-test, which is not meant for repeated looks.
    fixed: f64,
    /// The sequential test without phases.
    pooled: f64,
}

/// SplitMix64 (G. L. Steele, D. Lea and C. H. Flood, OOPSLA 2014). It is quick even in a debug build.
fn draw(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Runs one experiment, and calls `look` with the arms of each phase. Stretches with the same holdout are one phase.
fn run(stretches: &[Stretch], seed: &mut u64, mut look: impl FnMut(&[[Share; 2]])) {
    let mut holdouts = Vec::new();
    let mut phases = Vec::new();
    let mut due: [Vec<(usize, usize)>; DELAY as usize] = Default::default();
    for (looks, holdout, rates) in stretches {
        if !holdouts.contains(holdout) {
            holdouts.push(*holdout);
            phases.push([Share { hits: 0, of: 0 }; 2]);
        }
        let phase = holdouts.iter().position(|known| known == holdout).unwrap();
        // One draw gives 24 bits for the arm, 32 for the outcome and 8 for its delay.
        let held = (u64::from(*holdout) << 24) / 100;
        let limits = rates.map(|rate| (rate * 4_294_967_296.0) as u64);
        for _ in 0..*looks {
            for _ in 0..LOOK_EVERY {
                let drawn = draw(seed);
                let arm = usize::from(drawn >> 40 < held);
                phases[phase][arm].of += 1;
                if (drawn >> 8) & 0xffff_ffff < limits[arm] {
                    due[(drawn % DELAY) as usize].push((phase, arm));
                }
            }
            due[0].drain(..).for_each(|(phase, arm)| phases[phase][arm].hits += 1);
            due.rotate_left(1);
            look(&phases);
        }
    }
}

fn winners(runs: u32, stretches: &[Stretch]) -> Winners {
    let mut seed = 53;
    let mut won = [0_u32; 3];
    for _ in 0..runs {
        let mut least = [1.0_f64; 3];
        run(stretches, &mut seed, |phases| {
            let sum = |arm: usize| Share {
                hits: phases.iter().map(|arms| arms[arm].hits).sum(),
                of: phases.iter().map(|arms| arms[arm].of).sum(),
            };
            least[0] = least[0].min(always_valid(phases).map_or(1.0, |test| test.p));
            least[1] = least[1].min(two_proportions(phases).map_or(1.0, |test| test.p));
            least[2] = least[2].min(always_valid(&[[sum(0), sum(1)]]).map_or(1.0, |test| test.p));
        });
        won.iter_mut().zip(least).for_each(|(won, p)| *won += u32::from(p <= LEVEL));
    }
    let [sequential, fixed, pooled] = won.map(|won| f64::from(won) / f64::from(runs));
    let found = Winners { sequential, fixed, pooled };
    println!("{:?}: {found:?}", &stretches[..stretches.len().min(3)]);
    found
}

/// Checks base rates from 0.1 % to 50 % under holdouts from 1 % to 90 %.
fn check_without_an_effect(runs: u32, looks: usize) {
    for rate in [0.001, 0.01, 0.1, 0.5] {
        for holdout in [1, 10, 50, 90] {
            let found = winners(runs, &[(looks, holdout, [rate; 2])]);
            assert!(found.sequential <= LEVEL && found.fixed > LEVEL, "{rate} {holdout}: {found:?}");
        }
    }
}

/// Checks a sale under a smaller holdout, a rollback, phases with an empty arm, and a ramp of 50 steps in a rising market. Each takes 50 · `step` looks.
fn check_phases_without_an_effect(runs: u32, step: usize) {
    let stretch = |steps: usize, holdout, rate| (steps * step, holdout, [rate; 2]);
    for stretches in [
        vec![stretch(25, 50, 0.1), stretch(25, 10, 0.5)],
        vec![stretch(25, 5, 0.002), stretch(25, 50, 0.05)],
        vec![stretch(15, 50, 0.02), stretch(20, 5, 0.3), stretch(15, 50, 0.1)],
        vec![stretch(10, 0, 0.5), stretch(30, 20, 0.1), stretch(10, 100, 0.01)],
        (1..=50).map(|number| stretch(1, 102 - 2 * number, f64::from(number) / 100.0)).collect(),
    ] {
        let found = winners(runs, &stretches);
        assert!(found.sequential <= LEVEL && found.pooled > 0.9, "{stretches:?}: {found:?}");
    }
}

#[test]
fn without_an_effect_the_sequential_test_declares_a_winner_in_at_most_5_percent_of_runs() {
    check_without_an_effect(300, 100);
}

#[test]
fn changes_of_the_holdout_in_a_changing_market_make_no_more_false_winners() {
    check_phases_without_an_effect(300, 1);
}

#[test]
fn phases_of_four_customers_make_no_more_false_winners() {
    let mut seed = 53;
    let mut won = 0;
    for _ in 0..300 {
        let phases: Vec<_> = std::iter::repeat_with(|| {
            let mut arms = [Share { hits: 0, of: 0 }; 2];
            for drawn in [(); 4].map(|()| draw(&mut seed)) {
                let arm = &mut arms[(drawn >> 63) as usize];
                (arm.hits, arm.of) = (arm.hits + (drawn & 1), arm.of + 1);
            }
            arms
        })
        .take(500)
        .collect();
        won += u32::from((1..=20).any(|look| always_valid(&phases[..25 * look]).unwrap().p <= LEVEL));
    }
    assert!(won <= 15, "{won} of 300");
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn false_winners_stay_below_5_percent_over_50_000_customers() {
    check_without_an_effect(1_000, 500);
    check_phases_without_an_effect(1_000, 10);
}

#[test]
fn real_effects_are_found_at_high_and_low_rates_and_across_phases() {
    for stretches in
        [&[(9, 30, [0.27, 0.05])][..], &[(400, 50, [0.016, 0.01])], &[(20, 50, [0.15, 0.1]), (30, 10, [0.6, 0.5])]]
    {
        assert!(winners(100, stretches).sequential >= 0.9, "{stretches:?}");
    }
}

#[test]
fn the_sequential_interval_of_a_result_always_holds_the_true_lift_in_95_percent_of_runs() {
    let mut seed = 53;
    let mut missed = 0;
    for _ in 0..200 {
        let mut misses = false;
        let mut looks = 0;
        run(&[(30, 50, [0.12, 0.1]), (30, 10, [0.52, 0.5])], &mut seed, |phases| {
            let arm = |share: Share| ArmTally { customers: share.of, converted: share.hits, ..ArmTally::default() };
            let tally = |arms: &[Share; 2]| ExperimentTally { treatment: arm(arms[0]), control: arm(arms[1]) };
            let found = ExperimentResult::of(&phases.iter().map(tally).collect::<Vec<_>>());
            let interval = found.always_valid.unwrap().interval;
            looks += 1;
            assert!(looks < 60 || interval.upper - interval.lower < 0.1, "{interval:?}");
            misses |= !(interval.lower..=interval.upper).contains(&0.02);
        });
        missed += u32::from(misses);
    }
    assert!(missed <= 10, "{missed} of 200");
}
