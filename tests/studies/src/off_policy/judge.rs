//! Estimates of a policy's value from the log of another one.
//!
//! *Inverse propensity scoring* weighs each row by how much likelier the policy shows its item than the log did, π(a | position) / p, and divides
//! by the number of rows; *self-normalized*, by the sum of weights (Swaminathan and Joachims, *The Self-Normalized Estimator for
//! Counterfactual Learning*, NIPS 2015). A policy that learns is judged on each row by what the rows before it taught: the terms' errors are then
//! those of a martingale, and their variance is estimated as if the rows were independent. *Replay* (Li and others, *Unbiased Offline Evaluation
//! of Contextual-bandit-based News Article Recommendation Algorithms*, WSDM 2011) keeps the rows where the policy would have shown what the log did.

use proffer_engine::learn::statistics::{Interval, NORMAL_975, Share};

use super::learner::{Chances, Learner, Memory};
use super::log::{ITEMS, Log};

/// A rate with its 95 % interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    /// Clicks per impression.
    pub rate: f64,
    /// Normal; not cut at 0.
    pub interval: Interval,
}

/// The result of judging a policy by its weights.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Judgment {
    /// Inverse propensity scoring.
    pub weighted: Estimate,
    /// The same, self-normalized.
    pub normalized: Estimate,
    /// The effective sample size: (Σw)² / Σw² (Kish, *Survey Sampling*, 1965).
    pub effective_rows: f64,
    /// Clicked rows of any weight.
    pub clicks: usize,
    /// The gain over the log's policy, by the same rows.
    pub gain: Estimate,
    /// The policy's value on these rows by the rates of [`judge`]'s `truth`.
    pub truth: Option<f64>,
}

/// Rows where a policy would have shown what the log did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Matched(pub Share);

fn estimate(rate: f64, squares: f64, weights: f64) -> Estimate {
    let half = NORMAL_975 * squares.sqrt() / weights;
    Estimate { rate, interval: Interval { lower: rate - half, upper: rate + half } }
}

/// Judges a policy that learns from all earlier rows; what decisions read is renewed after every `renewed` rows. With the `truth`, the rate of
/// each item at each position, it also says what the policy is really worth. O(rows · chances).
pub fn judge(log: &Log, learner: Learner, renewed: usize, seed: u64, truth: Option<&Chances>) -> Judgment {
    let mut memory = Memory::default();
    let mut chances = learner.chances(&memory.learned(), seed);
    let mut weights = Vec::with_capacity(log.0.len());
    let mut worth = 0.0;
    for (number, row) in log.0.iter().enumerate() {
        // Only what earlier rows taught decides.
        if number > 0 && number % renewed == 0 {
            chances = learner.chances(&memory.learned(), seed.wrapping_add((number as u64) << 32));
        }
        let shown = &chances[row.position];
        weights.push(shown[row.item] / (1.0 / ITEMS as f64));
        worth += truth.map_or(0.0, |truth| shown.iter().zip(&truth[row.position]).map(|(p, rate)| p * rate).sum());
        memory.observe(row);
    }
    let count = log.0.len() as f64;
    let sum = |term: &dyn Fn(f64, f64) -> f64| -> f64 {
        weights.iter().zip(&log.0).map(|(weight, row)| term(*weight, f64::from(u8::from(row.clicked)))).sum()
    };
    let total = sum(&|weight, _| weight);
    let earned = sum(&|weight, click| weight * click);
    let weighted = earned / count;
    let normalized = if total > 0.0 { earned / total } else { 0.0 };
    let gained = sum(&|weight, click| (weight - 1.0) * click) / count;
    Judgment {
        weighted: estimate(weighted, sum(&|weight, click| (weight * click - weighted).powi(2)), count),
        normalized: estimate(normalized, sum(&|weight, click| (weight * (click - normalized)).powi(2)), total),
        effective_rows: total * total / sum(&|weight, _| weight * weight),
        clicks: weights.iter().zip(&log.0).filter(|(weight, row)| row.clicked && **weight > 0.0).count(),
        gain: estimate(gained, sum(&|weight, click| ((weight - 1.0) * click - gained).powi(2)), count),
        truth: truth.map(|_| worth / count),
    }
}

/// Replays the log to a policy that learns from nothing but the rows on which it would have shown what the log did. O(rows · items).
pub fn replay(log: &Log, learner: Learner, seed: u64) -> Matched {
    let mut memory = Memory::default();
    let mut learned = memory.learned();
    let mut matched = Share { hits: 0, of: 0 };
    for (number, row) in log.0.iter().enumerate() {
        let page = learner.page(&learned, seed.wrapping_add(number as u64));
        if page[row.position] == row.item {
            matched.of += 1;
            matched.hits += u64::from(row.clicked);
            memory.observe(row);
            learned = memory.learned();
        }
    }
    Matched(matched)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::off_policy::log::{Row, bernoulli_thompson};

    #[test]
    fn the_uniform_policy_earns_the_logged_rate_exactly() {
        let log = Log::open_bandit();
        let judged = judge(&log, Learner::Uniform, 1_000, 1, None);
        assert_eq!((judged.weighted.rate, judged.normalized.rate), (log.rate(), log.rate()));
        assert_eq!((judged.effective_rows, judged.clicks, judged.gain.rate), (10_000.0, 46, 0.0));
    }

    #[test]
    fn the_campaigns_thompson_sampling_judged_by_the_uniform_log_covers_what_it_earned() {
        let judged = judge(&Log::open_bandit(), Learner::Frozen, 10_000, 1, None);
        let (_, earned) = bernoulli_thompson();
        for estimate in [judged.weighted, judged.normalized] {
            let Interval { lower, upper } = estimate.interval;
            assert!(lower < earned && earned < upper, "{earned} is not in {lower} to {upper}");
        }
        assert!((2_000.0..4_000.0).contains(&judged.effective_rows), "{judged:?}");
    }

    fn rows() -> impl Strategy<Value = Vec<Row>> {
        let row = (0..ITEMS, 0..3usize, any::<bool>());
        prop::collection::vec(row.prop_map(|(item, position, clicked)| Row { item, position, clicked }), 1..60)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(60))]

        #[test]
        fn a_row_is_judged_by_what_came_before_it(rows in rows()) {
            // Whether the last row was clicked changes what it adds, and nobody's weight.
            let mut other = rows.clone();
            let last = other.last_mut().expect("there is a row");
            last.clicked = !last.clicked;
            for learner in [Learner::Propensity, Learner::Thompson { draws: 20 }] {
                let judged = [&rows, &other].map(|rows| judge(&Log(rows.clone()), learner, 1, 5, None).effective_rows);
                prop_assert!(judged[0] == judged[1] || judged.iter().all(|rows| rows.is_nan()));
            }
        }
    }
}
