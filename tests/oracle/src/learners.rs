//! Online learners, written out: the customer's bins one by one, and a regression made anew for each offer.

use super::case::{Case, OfferRow};
use super::models::{ModelRow, is_in};
use proffer_engine::learn::{Propensity, Regression, shift_log_odds};
use proffer_engine::limits::LEARNERS_PER_FLOW;
use proffer_engine::model::Status;
use proffer_engine::model::algorithm::{ModelConfig, StratumFeature};
use proffer_engine::profile::command::decision::PropensitySource;
use proffer_engine::profile::tallies::receptions::{FeatureBins, Groups};

impl Case<'_> {
    /// P of an offer by what came of it among customers like this one; `None` if `model` is no learner, is not in force, or knows nothing of the offer.
    pub(super) fn learned_of_alike(&self, model: &ModelRow, offer: &OfferRow) -> Option<Propensity> {
        let groups = self.bins_of(model)?.groups;
        let of_model = self.tallies.receptions.iter().filter(|(place, _)| place.model == model.key);
        let counted: Vec<_> = of_model.filter(|(place, _)| place.offer == offer.key).copied().collect();
        if counted.is_empty() {
            return None;
        }
        let offset = Regression::fit(self.without_category(offer.key), &counted).offset(groups);
        let value = shift_log_odds(self.learned(offer).value, offset).clamp(1e-9, 1.0 - 1e-9);
        Some(Propensity { value, source: PropensitySource::Model })
    }

    /// The customer as a learner in force sees them.
    fn bins_of(&self, model: &ModelRow) -> Option<FeatureBins> {
        let Some(ModelConfig::OnlineLearner(config)) = model.body.typed() else { return None };
        let group = |feature: &StratumFeature| {
            let value = self.evaluate_for_everybody(&feature.expression);
            let bin = feature.bins.iter().position(|bin| is_in(&value, bin.from, bin.to, &bin.values, &self.calendar));
            bin.unwrap_or(feature.bins.len()) as u8
        };
        let groups = Groups::of(config.features.iter().map(group));
        (model.body.status == Status::Active).then_some(FeatureBins { model: model.key, offer: None, groups })
    }

    /// The customer as the learners see them that the flow scores by, or leaves it to.
    pub(super) fn feature_bins(&self) -> Vec<FeatureBins> {
        let mut named: Vec<String> = match &self.flow.formula {
            Some(formula) => formula.model_key.iter().cloned().chain(self.formula_models()).collect(),
            None => self.flow.score.model_keys().map(str::to_owned).collect(),
        };
        for key in named.clone() {
            if let Some(ModelConfig::ChampionChallenger(config)) = self.row(&key).and_then(|row| row.body.typed()) {
                named.extend([config.champion, config.challenger]);
            }
        }
        let is_learner = |model: &&ModelRow| matches!(model.body.typed(), Some(ModelConfig::OnlineLearner(_)));
        let mut learners: Vec<&ModelRow> = named.iter().filter_map(|key| self.row(key)).filter(is_learner).collect();
        learners.sort_by_key(|model| model.key);
        learners.dedup_by_key(|model| model.key);
        learners.into_iter().take(LEARNERS_PER_FLOW).filter_map(|model| self.bins_of(model)).collect()
    }
}
