//! Learning from outcomes: the combined tallies of all shards, and the propensities and effects derived from them.
//!
//! This module only computes. docs/adr/0020 describes how nodes count and exchange the tallies.

mod calibration;
mod draws;
mod experiment;
mod index;
pub mod off_policy;
mod online_regression;
mod propensity;
pub mod statistics;
mod tallies;
#[cfg(test)]
mod tests;
mod uplift;

pub use calibration::{Calibrations, calibration_step};
pub use draws::{Draws, Purpose};
pub use experiment::{ArmResult, ExperimentResult};
pub use online_regression::{FeatureEffects, OnlineRegressions, Regression, shift_log_odds};
pub use propensity::{Learned, NOTHING, Propensity};
pub use tallies::Tallies;
pub use uplift::{Bucket, Effect, LEAST, Surfaces, Uplift, Uplifts};
