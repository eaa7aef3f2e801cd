//! Calibration, written out: each offer's shift is searched for anew, step by step.

use super::case::{Case, OfferRow};
use super::models::ModelRow;
use super::slots::Slot;
use proffer_engine::keys::OfferKey;
use proffer_engine::learn::{Draws, Purpose};
use proffer_engine::profile::tallies::receptions::{FeatureBins, Groups, Level, OTHER_OFFERS};

fn logistic(log_odds: f64) -> f64 {
    1.0 / (1.0 + libm::exp(-log_odds))
}

fn logit(value: f64) -> f64 {
    libm::log(value / (1.0 - value))
}

impl Case<'_> {
    /// Returns a model's `value` for an offer after calibration.
    pub(super) fn calibrated(&self, model: &ModelRow, offer: &OfferRow, value: f64) -> f64 {
        match self.shift(model, offer.key).or_else(|| self.shift(model, OTHER_OFFERS)) {
            Some(shift) => logistic(logit(value) + shift).clamp(1e-9, 1.0 - 1e-9),
            None => value,
        }
    }

    /// Returns the shift with which the expected outcomes plus the shift equal the observed ones, to the nearest 1/1024.
    fn shift(&self, model: &ModelRow, offer: OfferKey) -> Option<f64> {
        let version = model.body.calibrated_version()?;
        let mut rows = Vec::new();
        let mut shown = 0;
        let mut positive = 0;
        for (place, tally) in
            self.tallies.receptions.iter().filter(|(at, _)| (at.model, at.offer) == (model.key, offer))
        {
            if let Some(level) = place.groups.level().filter(|level| level.version == version) {
                rows.push((f64::from(level.step) / 4.0, tally.shown as f64));
                (shown, positive) = (shown + tally.shown, positive + tally.positive);
            }
        }
        if rows.is_empty() {
            return None;
        }
        let is_too_low = |shift: f64| {
            let expected: f64 = rows.iter().map(|(log_odds, shown)| shown * logistic(log_odds + shift)).sum();
            expected + shift <= positive.min(shown) as f64
        };
        let mut shift = -64.0;
        for stride in [4.0, 0.25, 1.0 / 64.0, 1.0 / 1024.0] {
            while is_too_low(shift + stride - 0.5 / 1024.0) {
                shift += stride;
            }
        }
        Some(shift)
    }

    /// Returns the group in which a proposition counts, if a calibrated model scored it.
    pub(super) fn calibration_bins(&self, offer: &OfferRow, slot: &Slot) -> Option<FeatureBins> {
        let model = self.scoring_model(offer, Some(slot))?;
        let version = model.body.calibrated_version()?;
        let rounding = Draws::of_offer(self.seed, Purpose::Rounding, offer.key).uniform();
        let step = (4.0 * logit(self.model_value(model, offer)?) + rounding).floor() as i8;
        Some(FeatureBins {
            model: model.key,
            offer: Some(offer.key),
            groups: Groups::of_level(Level { version, step }),
        })
    }
}
