//! τ, written out: the customer's bins one by one, and the learner asked anew for each offer.

use super::case::Case;
use super::models::is_in;
use proffer_engine::catalog::outcomes::CONVERSION;
use proffer_engine::keys::OfferKey;
use proffer_engine::learn::Surfaces;
use proffer_engine::model::Status;
use proffer_engine::model::algorithm::{Learner, ModelConfig};
use proffer_engine::profile::tallies::strata::Stratum;

impl Case<'_> {
    /// Returns the customer's stratum for uplift, and its learner.
    pub(super) fn stratum(&self) -> Option<(Stratum, Learner)> {
        let named = match &self.flow.formula {
            Some(formula) => formula.uplift_model_key.as_deref(),
            None => self.flow.score.uplift_model_key.as_deref(),
        };
        let Some(named) = named else {
            return Some((Stratum { model: None, number: 0, outcome: CONVERSION }, Learner::T));
        };
        let row = self.row(named).filter(|row| row.body.status == Status::Active)?;
        let Some(ModelConfig::Uplift(config)) = row.body.typed() else { return None };
        let mut number = 0;
        let mut before = 1;
        for feature in &config.features {
            let value = self.evaluate_for_everybody(&feature.expression);
            let bin = feature.bins.iter().position(|bin| is_in(&value, bin.from, bin.to, &bin.values, &self.calendar));
            number += bin.unwrap_or(feature.bins.len()) * before;
            before *= feature.bins.len() + 1;
        }
        let outcome = self.catalog.outcomes().ever(&config.outcome)?;
        Some((Stratum { model: Some(row.key), number: number as u8, outcome }, config.learner))
    }

    /// Returns the uplift of an offer for the customer.
    pub(super) fn tau(&self, offer: OfferKey) -> f64 {
        let Some((Stratum { model, number, .. }, learner)) = self.stratum() else { return 0.0 };
        let strata = self.tallies.strata.iter().filter(|(place, _)| (place.model, place.offer) == (model, offer));
        let Some(surfaces) = Surfaces::new(strata.clone().map(|(_, cohorts)| cohorts)) else { return 0.0 };
        let own = strata.clone().find(|(place, _)| place.stratum == number);
        own.map_or(surfaces.overall(), |(_, cohorts)| surfaces.effect(learner, cohorts)).tau
    }
}
