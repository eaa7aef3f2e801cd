//! Compiled models (docs/adr/0021). `estimator` sums features into a propensity (P); `tails` precomputes the offers'
//! share of each sum. `selection` picks a customer's model, `scoring` applies it, and `contests` records test sides.
//! `parting` groups customers for online learners and uplift `strata`; `learner` reads what was learned per group.
//! `trees` scores with boosted trees, by the leaf `masks` if it can. `training` lists the features that decisions log.

mod contests;
mod estimator;
mod learner;
mod masks;
mod parting;
mod scoring;
mod selection;
mod strata;
pub(super) mod tails;
mod training;
mod trees;

use smallvec::SmallVec;

use super::shared::ComputedField;
use super::slots::Names;
use crate::catalog::TenantCatalog;
use crate::keys::ModelKey;
use crate::model::Status;
use crate::model::algorithm::ModelConfig;

pub use estimator::Estimator;
pub use masks::Masks;
pub use parting::Parting;
pub use selection::Models;
pub use strata::Strata;
pub use tails::Tails;
pub(crate) use tails::tails;
pub(crate) use training::TrainingFeatures;
pub use trees::{AbsentFeatures, Trees};

/// A compiled model.
#[derive(Clone, Debug, PartialEq)]
pub struct Model {
    /// The key of the model.
    pub key: ModelKey,
    /// The name by which flows and offers refer to the model.
    pub name: String,
    /// True if the model is active. An inactive model cannot score.
    pub active: bool,
    /// The version of the model's configuration, if outcomes calibrate the model's output.
    pub calibrated: Option<u16>,
    /// The method by which the model computes propensity.
    pub kind: ModelKind,
}

/// The method by which a model computes propensity (P).
#[derive(Clone, Debug, PartialEq)]
pub enum ModelKind {
    /// Computes P from features: a scorecard, a logistic regression or naive Bayes.
    Estimator(Estimator),
    /// Computes a value with boosted trees. It is P only if it is a probability.
    Trees(Trees),
    /// Thompson sampling: draws P from the posterior distribution of observed outcomes.
    Thompson {
        /// The weight of the prior, as a number of propositions (0.1–1,000).
        prior_weight: f64,
    },
    /// Uses the learned P, except in a share of decisions that explore at random.
    EpsilonGreedy {
        /// The share of decisions that explore (0–1).
        epsilon: f64,
    },
    /// A champion/challenger test: assigns each customer to one of two models.
    Versus {
        /// Index of the model that scores the customers not assigned to the challenger.
        champion: usize,
        /// Index of the model that scores `percent` of customers.
        challenger: usize,
        /// The percentage of customers that the challenger scores (0–100).
        percent: f64,
    },
    /// An online learner: estimates P from the outcomes of similar customers.
    Learner(Parting),
    /// An uplift model: estimates how much an offer changes a customer's behavior. It provides no propensity.
    Uplift(Strata),
}

/// Compiles all models of a catalog, sorted by key.
pub(crate) fn compile(catalog: &TenantCatalog, names: &mut Names, computed: &[ComputedField]) -> Box<[Model]> {
    let rows = || catalog.models().iter();
    let place = |key: &str| rows().position(|row| row.body.key.as_deref() == Some(key));

    let compiled = rows().map(|row| {
        let kind = row.body.typed().and_then(|config| {
            Some(match &config {
                ModelConfig::Scorecard(config) => ModelKind::Estimator(estimator::scorecard(catalog, names, config)),
                ModelConfig::LogisticRegression(config) => {
                    ModelKind::Estimator(estimator::regression(catalog, names, config))
                }
                ModelConfig::Bayesian(config) => ModelKind::Estimator(estimator::bayesian(catalog, names, config)),
                ModelConfig::BoostedTrees(config) => ModelKind::Trees(Trees::new(catalog, names, computed, config)?),
                ModelConfig::ThompsonBandit(config) => ModelKind::Thompson { prior_weight: config.prior_weight },
                ModelConfig::EpsilonGreedy(config) => ModelKind::EpsilonGreedy { epsilon: config.epsilon },
                ModelConfig::ChampionChallenger(config) => ModelKind::Versus {
                    champion: place(&config.champion)?,
                    challenger: place(&config.challenger)?,
                    percent: config.percent,
                },
                ModelConfig::OnlineLearner(config) => ModelKind::Learner(Parting::new(names, &config.features)),
                ModelConfig::Uplift(config) => ModelKind::Uplift(strata::strata(catalog, names, config)),
            })
        });

        Model {
            key: row.key,
            name: row.body.key.clone().unwrap_or_default(),
            active: row.body.status == Status::Active,
            calibrated: row.body.calibrated_version(),
            kind: kind.expect("a stored model can be read, and so exist those that it names"),
        }
    });
    compiled.collect()
}

/// Returns the models that may score for `model`: its champion and challenger, or else the model itself.
fn members(models: &[Model], model: ModelKey) -> SmallVec<&Model, 2> {
    let Ok(place) = models.binary_search_by_key(&model, |model| model.key) else { return SmallVec::new() };
    match &models[place].kind {
        ModelKind::Versus { champion, challenger, .. } => [&models[*champion], &models[*challenger]].into(),
        _ => [&models[place]].into(),
    }
}
