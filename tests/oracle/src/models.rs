//! The estimates of models, written out: every feature is evaluated for every offer, whatever it reads.

use std::sync::Arc;

use super::case::{Case, OfferRow};
use super::rules::RuleRow;
use super::slots::Slot;
use proffer_engine::calendar::Calendar;
use proffer_engine::expr::{self, Namespace, compare};
use proffer_engine::keys::ModelKey;
use proffer_engine::learn::{Draws, Propensity, Purpose};
use proffer_engine::model::algorithm::{
    AlgorithmModel, Bayesian, LogisticRegression, ModelConfig, Predictor, Scorecard,
};
use proffer_engine::model::metric::Dimension;
use proffer_engine::model::rule::{RuleConfig, RuleStage};
use proffer_engine::model::{Entity, Status};
use proffer_engine::primitives::stable_hash::draw;
use proffer_engine::profile::command::decision::{FeatureEffect, PropensitySource, RemovalReason};
use proffer_engine::value::Value;

pub(super) type ModelRow = Arc<Entity<ModelKey, AlgorithmModel>>;

impl Case<'_> {
    /// The model of this key; of one that leaves it to others, the one that scores this customer.
    pub(super) fn model(&self, key: &str) -> Option<&ModelRow> {
        let found = self.row(key)?;
        match self.split(found) {
            Some((scores, _)) => self.row(&scores),
            None => Some(found),
        }
    }

    pub(super) fn row(&self, key: &str) -> Option<&ModelRow> {
        self.catalog.models().iter().find(|row| row.body.key.as_deref() == Some(key))
    }

    /// Of a model that leaves it to others: which of them scores this customer, and which does not.
    fn split(&self, model: &ModelRow) -> Option<(String, String)> {
        let in_force = model.body.status == Status::Active;
        let Some(ModelConfig::ChampionChallenger(config)) = model.body.typed().filter(|_| in_force) else {
            return None;
        };
        let tenant = &self.request.tenant;
        let customer = self.bucketing_id();
        let drawn = draw(tenant, "challenger", model.body.key.as_deref().unwrap_or_default(), customer);
        Some(match config.percent >= 100.0 || drawn * 100.0 < config.percent {
            true => (config.challenger, config.champion),
            false => (config.champion, config.challenger),
        })
    }

    /// The model that scores `offer` in `slot` for this customer, and the one that does for others with its P.
    pub(super) fn explained_models(
        &self,
        offer: &OfferRow,
        slot: &Slot,
    ) -> (Option<ModelKey>, Option<(ModelKey, f64)>) {
        let named = self.scoring_key(offer, Some(slot));
        let scores = named.and_then(|key| self.model(key)).map(|row| row.key);
        let split = named.and_then(|key| self.row(key)).and_then(|row| self.split(row));
        let shadow = split.and_then(|(_, shadow)| self.row(&shadow).cloned());
        (scores, shadow.map(|row| (row.key, self.propensity_of(&row, offer).value)))
    }

    /// The model that scores `offer` in `slot`; without a slot, whatever the channel.
    pub(super) fn scoring_model(&self, offer: &OfferRow, slot: Option<&Slot>) -> Option<&ModelRow> {
        self.model(self.scoring_key(offer, slot)?)
    }

    fn scoring_key(&self, offer: &OfferRow, slot: Option<&Slot>) -> Option<&str> {
        if let Some(formula) = &self.flow.formula {
            return formula.model_key.as_deref();
        }
        let score = &self.flow.score;
        let applying = score.overrides.iter().find(|other| {
            let on_channel = match (&other.channel, slot) {
                (None, _) => true,
                (Some(_), None) => false,
                (Some(id), Some(slot)) => self.catalog.channels().key_of(&id.0) == Some(slot.channel),
            };
            on_channel
                && other.category.as_ref().is_none_or(|id| Some(id) == offer.body.category_id.as_ref())
                && other.product_type.as_ref().is_none_or(|product_type| *product_type == offer.body.product_type)
        });
        let swapped = applying.and_then(|other| other.model_key.as_deref());
        swapped.or(score.model_key.as_deref())
    }

    /// P as it ranks `offer` in `slot`.
    pub(super) fn propensity(&self, offer: &OfferRow, slot: &Slot) -> Propensity {
        match self.scoring_model(offer, Some(slot)) {
            Some(model) => self.propensity_of(model, offer),
            None => self.learned(offer),
        }
    }

    /// P by a model that scores itself.
    fn propensity_of(&self, model: &ModelRow, offer: &OfferRow) -> Propensity {
        if model.body.status != Status::Active {
            return self.learned(offer);
        }
        let drawn = |value: f64| Propensity { value: value.clamp(1e-9, 1.0 - 1e-9), source: PropensitySource::Model };
        match model.body.typed() {
            Some(ModelConfig::ThompsonBandit(config)) => {
                let tally = self.tallies.offers.iter().find(|(key, _)| *key == offer.key);
                let tally = tally.map(|(_, tally)| *tally).unwrap_or_default();
                let good = tally.positive.min(tally.shown);
                let weight = config.prior_weight;
                let prior = self.without_own(offer).value;
                let a = good as f64 + weight * prior;
                let b = (tally.shown - good) as f64 + weight * (1.0 - prior);
                drawn(Draws::of_offer(self.seed, Purpose::Posterior, offer.key).beta(a, b))
            }
            Some(ModelConfig::EpsilonGreedy(config)) => {
                if Draws::of_decision(self.seed, Purpose::Explores).uniform() < config.epsilon {
                    return drawn(Draws::of_offer(self.seed, Purpose::Explored, offer.key).uniform());
                }
                self.learned(offer)
            }
            Some(
                ModelConfig::Scorecard(_)
                | ModelConfig::LogisticRegression(_)
                | ModelConfig::Bayesian(_)
                | ModelConfig::BoostedTrees(_)
                | ModelConfig::ChampionChallenger(_)
                | ModelConfig::OnlineLearner(_)
                | ModelConfig::Uplift(_),
            )
            | None => self.expected_of(model, offer),
        }
    }

    /// P as rules look at it: expected, not drawn.
    pub(super) fn expected(&self, offer: &OfferRow) -> Propensity {
        self.scoring_model(offer, None).map_or_else(|| self.learned(offer), |model| self.expected_of(model, offer))
    }

    /// Returns the value that a formula reads as `model.KEY`.
    pub(super) fn formula_value(&self, key: &str, offer: &OfferRow) -> Option<f64> {
        let model = self.model(key).filter(|model| model.body.status == Status::Active)?;
        match self.tree_value(model, offer) {
            Some((value, false)) => Some(value),
            _ => (!self.is_silent(model, offer)).then(|| self.expected_of(model, offer).value),
        }
    }

    /// Returns the keys of the models that the flow's formula reads, in the order of their first use.
    pub(super) fn formula_models(&self) -> Vec<String> {
        let mut keys = Vec::new();
        for ast in self.flow.formula.iter().filter_map(|score| expr::parse(&score.formula).ok()) {
            for name in
                ast.names().filter(|name| name.namespace.prefix() == Some("model") && self.row(&name.path).is_some())
            {
                keys.extend((!keys.contains(&name.path)).then(|| name.path.clone()));
            }
        }
        keys
    }

    /// Returns the effects of features in each tree model that the score of `offer` reads.
    pub(super) fn explained_features(&self, offer: &OfferRow, slot: &Slot) -> Vec<FeatureEffect> {
        let read = self.formula_models();
        let own = self
            .scoring_key(offer, Some(slot))
            .filter(|key| self.reads_propensity(offer, slot) && !read.iter().any(|read| read == key));
        let models = own.into_iter().chain(read.iter().map(String::as_str)).filter_map(|key| self.model(key));
        models.flat_map(|model| self.feature_effects(model, offer)).collect()
    }

    /// Returns a model's expectation. A learner uses the offer's outcomes among similar customers; an estimator uses its value.
    fn expected_of(&self, model: &ModelRow, offer: &OfferRow) -> Propensity {
        let estimated = self.estimate(model, offer).map(|value| Propensity { value, source: PropensitySource::Model });
        estimated.or_else(|| self.learned_of_alike(model, offer)).unwrap_or_else(|| self.learned(offer))
    }

    /// Returns true if the offer's own `eligibility` finds it likely enough.
    pub(super) fn is_likely_enough(&self, least: f64, offer: &OfferRow) -> bool {
        let named = offer.body.eligibility.model_reference.as_ref().and_then(|key| self.model(key));
        let Some(model) = named else { return self.meets_threshold(least, offer) };
        let likely = match goes_by_outcomes(model) {
            true => self.expected_of(model, offer).value,
            false => self.estimate(model, offer).unwrap_or(0.5),
        };
        least <= 0.0 || likely >= least && !self.hides_model(model, offer)
    }

    /// Returns true if the flow's model finds the offer likely enough, without a hidden value.
    pub(super) fn meets_threshold(&self, least: f64, offer: &OfferRow) -> bool {
        let is_hidden = self.scoring_model(offer, None).is_some_and(|model| self.hides_model(model, offer));
        least <= 0.0 || self.expected(offer).value >= least && !is_hidden
    }

    /// Returns true if a P that `offer` was scored or admitted by in `slot` is one that a model should have given, and could not.
    pub(super) fn rests_on_silence(&self, offer: &OfferRow, slot: &Slot, by_priority: bool) -> bool {
        let unscored = |model: &ModelRow| model.body.status != Status::Active || self.is_silent(model, offer);
        let is_scored_blindly = !by_priority
            && self.reads_propensity(offer, slot)
            && self.scoring_model(offer, Some(slot)).is_some_and(unscored);
        let compares = |rule: &RuleRow| {
            let is_hard = matches!(rule.body.effective_stage(), RuleStage::Eligibility | RuleStage::Fit);
            self.is_threshold(rule) && (is_hard || !by_priority) && self.binds(rule, offer, slot)
        };
        is_scored_blindly
            || !by_priority && self.formula_models().iter().any(|key| self.formula_value(key, offer).is_none())
            || self.is_gated_blindly(offer)
            || self.is_expected_blindly(offer) && self.rules().iter().any(compares)
    }

    /// Returns true if a threshold removed `offer` for this reason by a P that a model should have given, and could not.
    pub(super) fn is_removed_by_silence(&self, offer: &OfferRow, reason: RemovalReason) -> bool {
        if let RemovalReason::Rule(key) = reason {
            let rule = self.catalog.rules().get(key);
            return rule.is_some_and(|rule| self.is_threshold(rule)) && self.is_expected_blindly(offer);
        }
        let least = offer.body.eligibility.propensity_threshold;
        reason == RemovalReason::Eligibility
            && self.is_gated_blindly(offer)
            && least.is_some_and(|least| !self.is_likely_enough(least, offer))
    }

    /// Returns true if a model could say nothing of what is expected of `offer`; of those that go by outcomes nobody asks that.
    fn is_silent(&self, model: &ModelRow, offer: &OfferRow) -> bool {
        !goes_by_outcomes(model) && self.estimate(model, offer).is_none()
    }

    /// The same of the one that rules go by.
    fn is_expected_blindly(&self, offer: &OfferRow) -> bool {
        self.scoring_model(offer, None).is_some_and(|model| self.is_silent(model, offer))
    }

    /// The same of the one that the offer's own `eligibility` goes by.
    fn is_gated_blindly(&self, offer: &OfferRow) -> bool {
        let eligibility = &offer.body.eligibility;
        if self.flow.qualify.is_empty() || eligibility.propensity_threshold.is_none_or(|least| least <= 0.0) {
            return false;
        }
        match eligibility.model_reference.as_ref().and_then(|key| self.model(key)) {
            Some(model) => self.is_silent(model, offer),
            None => self.is_expected_blindly(offer),
        }
    }

    /// Returns true if a rule compares P with more than 0.
    fn is_threshold(&self, rule: &RuleRow) -> bool {
        matches!(self.config(rule), RuleConfig::PropensityThreshold(config) if config.min_propensity > 0.0)
    }

    /// Returns an estimator's P for `offer`; `None` if it cannot score.
    fn estimate(&self, model: &ModelRow, offer: &OfferRow) -> Option<f64> {
        Some(self.calibrated(model, offer, self.model_value(model, offer)?))
    }

    /// Returns an estimator's value before calibration.
    pub(super) fn model_value(&self, model: &ModelRow, offer: &OfferRow) -> Option<f64> {
        if model.body.status != Status::Active {
            return None;
        }
        let z = match model.body.typed()? {
            ModelConfig::Scorecard(config) => self.points(&config, offer)?,
            ModelConfig::LogisticRegression(config) => self.log_odds(&config, offer)?,
            ModelConfig::Bayesian(config) => self.posterior(&config, offer)?,
            ModelConfig::BoostedTrees(_) => {
                let (value, is_probability) = self.tree_value(model, offer)?;
                return is_probability.then(|| value.clamp(1e-9, 1.0 - 1e-9));
            }
            ModelConfig::ThompsonBandit(_)
            | ModelConfig::EpsilonGreedy(_)
            | ModelConfig::ChampionChallenger(_)
            | ModelConfig::OnlineLearner(_)
            | ModelConfig::Uplift(_) => return None,
        };
        z.is_finite().then(|| (1.0 / (1.0 + libm::exp(-z))).clamp(1e-9, 1.0 - 1e-9))
    }

    fn points(&self, config: &Scorecard, offer: &OfferRow) -> Option<f64> {
        let sum = self.sum(
            config.base_points,
            &config.characteristics,
            offer,
            |one| &one.expression,
            |one, value| {
                if is_none(value) {
                    return one.missing;
                }
                let bin = one.bins.iter().find(|bin| is_in(value, bin.from, bin.to, &bin.values, &self.calendar));
                Some(bin.map_or(one.otherwise, |bin| bin.points))
            },
        )?;
        let slope = core::f64::consts::LN_2 / config.points_to_double_odds;
        Some((sum - config.target_points) * slope + libm::log(config.target_odds))
    }

    fn log_odds(&self, config: &LogisticRegression, offer: &OfferRow) -> Option<f64> {
        self.sum(
            config.intercept,
            &config.features,
            offer,
            |one| &one.expression,
            |one, value| Some(one.coefficient * (number(value).or(one.missing)? - one.mean) / one.scale),
        )
    }

    fn posterior(&self, config: &Bayesian, offer: &OfferRow) -> Option<f64> {
        let prior = libm::log(config.prior) - libm::log(1.0 - config.prior);
        let evidence = |one: &Predictor, value: &Value| {
            if let Some(normals) = &one.gaussian {
                let Some(x) = number(value) else { return 0.0 };
                let good = &normals.positive;
                let bad = &normals.negative;
                let far = |mean: f64, deviation: f64| (x - mean) / deviation;
                let to_good = far(good.mean, good.deviation);
                let to_bad = far(bad.mean, bad.deviation);
                let spread = libm::log(bad.deviation) - libm::log(good.deviation);
                return spread + 0.5 * (to_bad * to_bad - to_good * to_good);
            }
            if is_none(value) {
                return 0.0;
            }
            let bin = one.bins.iter().find(|bin| is_in(value, bin.from, bin.to, &bin.values, &self.calendar));
            let likely = bin.map(|bin| (bin.positive, bin.negative));
            let likely = likely.or(one.otherwise.as_ref().map(|one| (one.positive, one.negative)));
            likely.map_or(0.0, |(positive, negative)| libm::log(positive) - libm::log(negative))
        };
        self.sum(prior, &config.predictors, offer, |one| &one.expression, |one, value| Some(evidence(one, value)))
    }

    /// (constant + what features of the request add) + what features of the offer add, each in order.
    fn sum<T>(
        &self,
        constant: f64,
        features: &[T],
        offer: &OfferRow,
        expression: impl Fn(&T) -> &str,
        adds: impl Fn(&T, &Value) -> Option<f64>,
    ) -> Option<f64> {
        let mut of_request = constant;
        let mut of_offer = 0.0;
        for feature in features {
            let text = expression(feature);
            let added = adds(feature, &self.evaluate(text, offer))?;
            if self.reads_offer(text) { of_offer += added } else { of_request += added }
        }
        Some(of_request + of_offer)
    }

    /// Returns true if a feature is one of the offer: by what it reads, not by what it is worth.
    fn reads_offer(&self, text: &str) -> bool {
        let Ok(ast) = expr::parse(text) else { return false };
        ast.names().any(|name| match name.namespace {
            Namespace::Bare | Namespace::Offer => true,
            Namespace::Metric => {
                let metric = name.path.split('.').next();
                let row = self.catalog.metrics().iter().find(|row| Some(row.body.name.as_str()) == metric);
                let by = |one: &Dimension| matches!(one, Dimension::Offer | Dimension::Category);
                row.is_some_and(|row| row.body.group_by.iter().any(by))
            }
            Namespace::Customer | Namespace::Attributes | Namespace::Context | Namespace::Other(_) => false,
        })
    }
}

fn goes_by_outcomes(model: &ModelRow) -> bool {
    let config = model.body.typed();
    matches!(
        config,
        Some(ModelConfig::ThompsonBandit(_) | ModelConfig::EpsilonGreedy(_) | ModelConfig::OnlineLearner(_))
    )
}

/// Returns true if a value is none that bins hold.
fn is_none(value: &Value) -> bool {
    matches!(value, Value::Null | Value::List(_) | Value::Map(_))
}

pub(super) fn is_in(value: &Value, from: Option<f64>, to: Option<f64>, values: &[Value], calendar: &Calendar) -> bool {
    let in_range = match (value, from, to) {
        (Value::Number(number), Some(from), Some(to)) => from <= *number && *number < to,
        (Value::Number(number), Some(from), None) => from <= *number,
        (Value::Number(number), None, Some(to)) => *number < to,
        _ => false,
    };
    in_range || values.iter().any(|listed| compare::equal(listed, value, calendar) == Some(true))
}

/// A number as it is, a boolean as 1 or 0.
fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => Some(*number),
        Value::Bool(true) => Some(1.0),
        Value::Bool(false) => Some(0.0),
        Value::Null | Value::Text(_) | Value::List(_) | Value::Map(_) => None,
    }
}
