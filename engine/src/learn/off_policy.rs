//! Estimates of what a policy would have earned, from the log of another policy (docs/reference/evaluation.md).

use crate::learn::statistics::{Interval, NORMAL_975};

/// The number of standard errors by which the mean weight must fall short of 1 to prove a lack of overlap.
const OVERLAP_ERRORS: f64 = 4.0;

/// One logged choice.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Row {
    /// The candidate's chance of the logged choice, divided by the logged chance.
    pub weight: f64,
    /// The reward that followed the logged choice.
    pub reward: f64,
    /// A reward model's prediction for the logged choice.
    pub predicted: f64,
    /// The same model's prediction for the candidate's choice, or its mean over the candidate's choices.
    pub predicted_for_candidate: f64,
}

/// A mean reward per choice, with its 95 % interval.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    /// The estimated mean.
    pub value: f64,
    /// The normal interval. It is not cut at 0.
    pub interval: Interval,
}

/// The sums over logged choices from which all estimates follow.
#[derive(Clone, Copy, Debug)]
pub struct Log<'a>(pub &'a [Row]);

impl Log<'_> {
    fn sum(self, term: impl Fn(&Row) -> f64) -> f64 {
        self.0.iter().map(term).sum()
    }

    fn mean(self, term: impl Fn(&Row) -> f64) -> f64 {
        self.sum(term) / self.0.len() as f64
    }

    /// Returns `(Σw)² / Σw²`: the number of unweighted rows that would give the same precision (Kish, *Survey Sampling*,
    /// 1965). It is 0 if no row has weight.
    pub fn effective_size(self) -> f64 {
        self.sum(|row| row.weight).powi(2) / self.sum(|row| row.weight.powi(2)).max(f64::MIN_POSITIVE)
    }

    /// Returns the mean weight. It estimates the share of the candidate's choices that the logging policy could make.
    pub fn overlap(self) -> f64 {
        self.mean(|row| row.weight)
    }

    /// Returns true if the mean weight is too far below 1 for chance. Every estimate is then biased.
    pub fn lacks_overlap(self) -> bool {
        let mean = self.overlap();
        let error = libm::sqrt(self.mean(|row| (row.weight - mean).powi(2)) / self.0.len() as f64);
        mean + OVERLAP_ERRORS * error < 1.0 - 1e-9
    }

    /// Returns the mean reward of the logging policy itself.
    pub fn logged(self) -> Estimate {
        let value = self.mean(|row| row.reward);
        estimate(value, self.mean(|row| (row.reward - value).powi(2)) / self.0.len() as f64)
    }

    /// Returns the self-normalized inverse propensity score `Σ w·r / Σ w` (Swaminathan and Joachims, *The Self-Normalized
    /// Estimator for Counterfactual Learning*, NIPS 2015). It is NaN if no row has weight.
    pub fn self_normalized(self) -> Estimate {
        let total = self.sum(|row| row.weight);
        let value = self.sum(|row| row.weight * row.reward) / total;
        let squares = self.sum(|row| (row.weight * (row.reward - value)).powi(2));
        estimate(value, squares.max(self.pooled(|row| row.reward - value)) / total.powi(2))
    }

    /// Returns the doubly robust estimate, the mean of `q(candidate) + w·(r − q(logged))` (Dudík, Langford and Li,
    /// *Doubly Robust Policy Evaluation and Learning*, ICML 2011).
    pub fn doubly_robust(self) -> Estimate {
        let term = |row: &Row| row.predicted_for_candidate + row.weight * (row.reward - row.predicted);
        let value = self.mean(term);
        let squares = self.sum(|row| (term(row) - value).powi(2));
        estimate(value, squares.max(self.pooled(|row| row.reward - row.predicted)) / (self.0.len() as f64).powi(2))
    }

    /// Returns `Σ w²` times the mean squared residual. Unlike `Σ (w · residual)²`, it does not collapse if none of the
    /// few heavy rows happens to have a reward. The mean is the larger of the plain and the weighted one.
    fn pooled(self, residual: impl Fn(&Row) -> f64) -> f64 {
        let weighted = self.sum(|row| row.weight * residual(row).powi(2)) / self.sum(|row| row.weight);
        self.sum(|row| row.weight.powi(2)) * weighted.max(self.mean(|row| residual(row).powi(2)))
    }
}

fn estimate(value: f64, variance: f64) -> Estimate {
    let half = NORMAL_975 * libm::sqrt(variance);
    Estimate { value, interval: Interval { lower: value - half, upper: value + half } }
}
