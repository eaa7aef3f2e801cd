//! Scores an offer with a model during a decision: expected propensities (P) and bandit draws.

use std::cell::RefCell;

use super::estimator::LEAST;
use super::{Model, ModelKind};
use crate::expr::{Program, Spender};
use crate::keys::ModelKey;
use crate::learn::{Draws, Propensity, Purpose, calibration_step, shift_log_odds};
use crate::profile::command::decision::PropensitySource;
use crate::profile::tallies::receptions::{FeatureBins, Groups, Level};
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::logic::predicate::Predicate;

impl OfferFacts<'_, '_> {
    /// Returns the offer's calibrated propensity from `model`; `None` if the model is no estimator or cannot score.
    pub(crate) fn estimate(&self, model: ModelKey) -> Option<f64> {
        let place = self.facts.models.place(model)?;
        let Model { key, calibrated, .. } = &self.facts.models.all[place];
        let value = self.value(place)?;
        let shift = calibrated.and_then(|version| self.facts.learned.calibrations().shift(*key, version, self.who().0));
        Some(shift.map_or(value, |shift| modeled(shift_log_odds(value, shift)).value))
    }

    /// Returns the calibration group for a proposition of the offer; `None` unless a calibrated model scores the offer.
    pub(crate) fn calibration_bins(&self, model: ModelKey) -> Option<FeatureBins> {
        let models = &self.facts.models;
        let (offer, _) = self.who();
        let place = models.place(model)?;
        let version = models.all[place].calibrated?;
        let level = Level { version, step: calibration_step(self.value(place)?, offer, models.seed) };
        Some(FeatureBins { model: models.all[place].key, offer: Some(offer), groups: Groups::of_level(level) })
    }

    /// Returns the value of the estimator at `place`, before calibration.
    #[inline(always)]
    fn value(&self, place: usize) -> Option<f64> {
        let models = &self.facts.models;
        let model = &models.all[place];
        let ModelKind::Estimator(estimator) = &model.kind else { return self.tree_probability(place) };
        if !model.active {
            return None;
        }

        let meter = &self.facts.meter;
        let spender = Spender::Model(model.key);
        let head = (*models.found(place).head.get_or_init(|| meter.charge(spender, || estimator.head(self.facts))))?;
        let tail = match &self.block.tails[place] {
            Some(tails) if tails.open.as_ref().is_none_or(|open| !open.has(self.position)) => {
                Some(tails.sums[self.position as usize]).filter(|sum| !sum.is_nan())
            }
            Some(_) | None => meter.charge(spender, || estimator.tail(self)),
        };
        estimator.probability(head + tail?)
    }

    /// Returns the value of the model at `place`, if it is an active tree model that gives a probability.
    #[inline(never)]
    fn tree_probability(&self, place: usize) -> Option<f64> {
        let Model { active: true, kind: ModelKind::Trees(trees), .. } = &self.facts.models.all[place] else {
            return None;
        };
        trees.forest.head.is_probability().then(|| Some(modeled(self.tree_value(place, trees)?).value))?
    }

    /// Returns the propensity used to rank the offer. Bandits draw it at random.
    pub(crate) fn propensity_by(&self, model: Option<ModelKey>) -> Propensity {
        let models = &self.facts.models;
        let found = model.and_then(|model| models.place(model)).map(|place| &models.all[place]);
        let Some(model) = found.filter(|model| model.active) else { return self.expected_by(None) };
        let (offer, category) = self.who();
        match model.kind {
            ModelKind::Thompson { prior_weight } => {
                modeled(self.facts.learned.draw(prior_weight, offer, category, models.seed))
            }
            ModelKind::EpsilonGreedy { epsilon } => {
                let explores = || Draws::of_decision(models.seed, Purpose::Explores).uniform();
                match models.forced.get() {
                    Some((explores, propensity)) if explores < epsilon => modeled(propensity),
                    None if *models.explores.get_or_init(explores) < epsilon => {
                        modeled(Draws::of_offer(models.seed, Purpose::Explored, offer).uniform())
                    }
                    Some(_) | None => self.expected_by(None),
                }
            }
            _ => self.expected_by(Some(model.key)),
        }
    }

    /// Returns the offer's expected propensity, which rules test. Bandit draws do not affect it.
    pub(crate) fn expected_by(&self, model: Option<ModelKey>) -> Propensity {
        let (offer, category) = self.who();
        let learned = self.facts.learned;
        let place = model.and_then(|model| self.facts.models.place(model));
        let effects = place.and_then(|place| self.facts.feature_effects(place));
        if let Some(offset) = effects.and_then(|effects| effects.toward(offer)) {
            return modeled(shift_log_odds(learned.propensity(offer, category).value, offset));
        }
        match model.and_then(|model| self.estimate(model)) {
            Some(value) => Propensity { value, source: PropensitySource::Model },
            None => learned.propensity(offer, category),
        }
    }

    /// Returns the value that a formula reads as `model.KEY`: a tree model's own value if that is no probability, or else
    /// the expected propensity. Returns `None` if the model is inactive or cannot score.
    pub(crate) fn model_value(&self, model: ModelKey) -> Option<f64> {
        let place = self.facts.models.place(model)?;
        let found = Some(&self.facts.models.all[place]).filter(|found| found.active)?;
        match &found.kind {
            ModelKind::Trees(trees) if !trees.forest.head.is_probability() => self.tree_value(place, trees),
            _ => (!self.is_silent(found)).then(|| self.expected_by(Some(found.key)).value),
        }
    }

    /// Returns the propensity that a threshold is compared with: by the model named `model`, else by the flow's model.
    pub(crate) fn threshold_propensity(&self, model: Option<&str>) -> f64 {
        match model.and_then(|name| self.facts.models.named(name)) {
            Some(Model {
                key, kind: ModelKind::Estimator(_) | ModelKind::Trees(_) | ModelKind::Versus { .. }, ..
            }) => self.estimate(*key).unwrap_or(UNKNOWN),
            Some(model) => self.expected_by(Some(model.key)).value,
            None => self.expected_by(self.rules_model()).value,
        }
    }

    /// Returns true if a feature behind [`Self::threshold_propensity`] depends on a hidden fact.
    pub(crate) fn hides_propensity(&self, model: Option<&str>) -> bool {
        let models = &self.facts.models;
        let named = model.and_then(|name| models.named(name));
        let key = named.map(|model| model.key).or_else(|| self.rules_model());

        let seen = RefCell::default();
        let is_hidden = |program: &Program| {
            // A feature without hidden inputs is not evaluated again for each offer.
            let has_hidden_input = program.facts().iter().any(|slot| self.facts.hides(*slot))
                || program.offer_fields().iter().any(|field| self.hides_field(*field, &seen));
            has_hidden_input && self.hides_result(program, &seen)
        };

        key.and_then(|key| models.active_kind(key)).is_some_and(|kind| match kind {
            ModelKind::Estimator(estimator) => estimator.programs().any(is_hidden),
            ModelKind::Trees(trees) => trees.features.iter().any(|feature| is_hidden(&feature.program)),
            ModelKind::Learner(parting) => parting.programs().any(is_hidden),
            ModelKind::Thompson { .. }
            | ModelKind::EpsilonGreedy { .. }
            | ModelKind::Versus { .. }
            | ModelKind::Uplift(_) => false,
        })
    }

    /// Returns true if `model` failed to estimate the offer's propensity. Bandits make no estimate, and an online
    /// learner without data falls back to the default, so neither counts as failing.
    fn is_silent(&self, model: &Model) -> bool {
        match model.kind {
            ModelKind::Estimator(_) | ModelKind::Trees(_) => self.estimate(model.key).is_none(),
            ModelKind::Thompson { .. } | ModelKind::EpsilonGreedy { .. } | ModelKind::Learner(_) => false,
            // One that is in force has left it to another, and none is asked that says no P.
            ModelKind::Versus { .. } | ModelKind::Uplift(_) => true,
        }
    }

    /// Returns true if `model` could not score the offer.
    pub(crate) fn is_unscored(&self, model: Option<ModelKey>) -> bool {
        let models = &self.facts.models;
        let found = model.and_then(|model| models.place(model)).map(|place| &models.all[place]);
        found.is_some_and(|model| !model.active || self.is_silent(model))
    }

    /// Returns true if the model that provides the propensity for rules could not score the offer.
    pub(crate) fn is_expected_blindly(&self) -> bool {
        let models = &self.facts.models;
        let found = self.rules_model().and_then(|model| models.place(model)).map(|place| &models.all[place]);
        found.is_some_and(|model| self.is_silent(model))
    }

    /// Returns true if the offer's own `eligibility` has a propensity threshold whose model could not score the offer.
    pub(crate) fn is_gated_blindly(&self) -> bool {
        self.block.eligibility.of(self.position).iter().any(|predicate| {
            let Predicate::Propensity { model, .. } = predicate else { return false };
            let named = model.as_deref().and_then(|name| self.facts.models.named(name));
            named.map_or_else(|| self.is_expected_blindly(), |model| self.is_silent(model))
        })
    }
}

/// Wraps a model's estimate or draw as a propensity, clamped to stay strictly between 0 and 1.
fn modeled(value: f64) -> Propensity {
    Propensity { value: value.clamp(LEAST, 1.0 - LEAST), source: PropensitySource::Model }
}

/// The propensity that is assumed when a model cannot score an offer.
const UNKNOWN: f64 = crate::primitives::score::NEUTRAL_PROPENSITY;
