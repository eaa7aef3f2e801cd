//! The study of docs/studies.md with few customers: ranking by what offers change is worth more than not, and intervals hold the truth.

#[path = "../examples/uplift/study.rs"]
mod study;

use study::{BASELINE, LEARNERS, RANKINGS, coverage, mean};

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn ranking_by_uplift_brings_more_and_puts_fewer_off() {
    let runs = [study::run(1, 20_000)];
    let worth = |place: usize| mean(&runs, |run| run.results[place].incremental).0;
    let put_off = |place: usize| mean(&runs, |run| run.results[place].put_off).0;
    for place in LEARNERS {
        let name = RANKINGS[place].0;
        assert!(worth(place) > worth(BASELINE) + 1_000.0 && worth(place) > worth(0), "{name}: {runs:?}");
        assert!(put_off(place) < put_off(BASELINE), "{name}: {runs:?}");
    }
    for of in coverage(&runs) {
        assert!(of.intervals > 0 && of.holding * 100 >= of.intervals * 80, "{of:?}");
    }
}
