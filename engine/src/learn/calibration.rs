//! Calibration: one shift of the log-odds for each model and offer (docs/adr/0054-ties-and-calibration.md).
//!
//! The shift solves `Σ logistic(log-odds + shift) + shift = positive outcomes` over the offer's shown propositions. That is the intercept of a logistic
//! regression with the model's log-odds as its offset and a standard normal prior.

use std::collections::BTreeMap;

use super::index::Index;
use super::online_regression::log_odds;
use super::{Draws, Purpose};
use crate::collections::CollectByInsert;
use crate::keys::{ModelKey, OfferKey};
use crate::profile::tallies::evidence::Tally;
use crate::profile::tallies::receptions::{Level, OTHER_OFFERS, Reception};

/// The width, in log-odds, of the buckets in which a calibrated model's predictions are counted.
const STEP: f64 = 0.25;
/// The precision of a calibration shift, in log-odds.
const RESOLUTION: f64 = 1.0 / 1024.0;
/// The largest shift in either direction, in multiples of [`RESOLUTION`]. Model values span log-odds of ±21.
const SHIFT_MAX: i32 = 64 * 1024;

/// Returns the log-odds bucket in which a proposition with the model's `value` is counted.
/// It rounds up or down at random, so that the mean is the exact log-odds.
pub fn calibration_step(value: f64, offer: OfferKey, seed: u64) -> i8 {
    libm::floor(log_odds(value) / STEP + Draws::of_offer(seed, Purpose::Rounding, offer).uniform()) as i8
}

/// Fits the calibration shift to one offer's counts by bisection. O(17 · steps).
fn fit(counted: &[(i8, Tally)]) -> f64 {
    let sum = |count: fn(&Tally) -> u64| counted.iter().map(|(_, tally)| count(tally) as f64).sum::<f64>();
    let positive = sum(|tally| tally.positive).min(sum(|tally| tally.shown));
    let mut low = -SHIFT_MAX;
    let mut high = SHIFT_MAX;
    while low < high {
        let middle = (low + high) >> 1;
        let shift = (f64::from(middle) + 0.5) * RESOLUTION;
        let expected = counted
            .iter()
            .map(|(step, tally)| tally.shown as f64 / (1.0 + libm::exp(-f64::from(*step) * STEP - shift)));
        if expected.sum::<f64>() + shift > positive { high = middle } else { low = middle + 1 }
    }
    f64::from(low) * RESOLUTION
}

/// The shifts of all calibrated models, by model and version of its config.
#[derive(Clone, Debug)]
pub struct Calibrations(BTreeMap<(ModelKey, u16), Index<f64>>);

impl Calibrations {
    pub(super) const NONE: Self = Calibrations(BTreeMap::new());

    /// Fits the calibration shifts to the counts of all shards. Ignores the counts of online learners.
    pub(super) fn new(counted: &[(Reception, Tally)]) -> Self {
        let mut models = BTreeMap::<_, BTreeMap<OfferKey, Vec<(i8, Tally)>>>::new();
        for (place, tally) in counted {
            if let Some(Level { version, step }) = place.groups.level() {
                models.entry((place.model, version)).or_default().entry(place.offer).or_default().push((step, *tally));
            }
        }
        let fitted = models.into_iter().map(|(model, offers)| {
            let shifts: Vec<_> = offers.into_iter().map(|(offer, counted)| (offer, fit(&counted))).collect();
            (model, Index::new(shifts.into_iter()))
        });
        Calibrations(fitted.collect_by_insert())
    }

    /// Returns the calibration shift of an offer's log-odds. An offer without counts gets the shift that is shared by
    /// the offers that did not fit in the table, if there is one.
    pub fn shift(&self, model: ModelKey, version: u16, offer: OfferKey) -> Option<f64> {
        let shifts = self.0.get(&(model, version))?;
        shifts.find(offer).or_else(|| shifts.find(OTHER_OFFERS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::learn::shift_log_odds;

    #[test]
    fn the_mean_of_calibrated_values_is_the_observed_rate() {
        for (values, rate) in [(&[0.03, 0.806][..], 0.1), (&[0.01, 0.02], 0.6), (&[0.9], 0.02), (&[1e-9, 1e-6], 0.05)] {
            let mut counted = BTreeMap::<i8, Tally>::new();
            for (seed, value) in (0..50_000).zip(values.iter().cycle()) {
                let tally = counted.entry(calibration_step(*value, OfferKey(1), seed)).or_default();
                tally.shown += 1;
                tally.positive += u64::from((seed as f64) < rate * 50_000.0);
            }
            let shift = fit(&counted.into_iter().collect::<Vec<_>>());
            let mean = values.iter().map(|value| shift_log_odds(*value, shift)).sum::<f64>() / values.len() as f64;
            assert!((mean / rate - 1.0).abs() < 0.015, "{values:?}: {mean}, not {rate}");
        }
    }

    #[test]
    fn one_outcome_moves_the_log_odds_by_less_than_one() {
        let shift = |shown, positive| fit(&[(0, Tally { shown, positive })]);
        assert_eq!((shift(0, 0), shift(0, 7), shift(2, 1)), (0.0, 0.0, 0.0));
        // logistic(0.401) + 0.401 = 1.
        assert!((shift(1, 1) - 0.401).abs() < 0.001 && shift(1, 0) == -shift(1, 1));
    }
}
