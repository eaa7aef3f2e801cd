//! Models, compiled (docs/adr/0021): what each is here, how estimators add up in `estimator`, what follows of that from the offers
//! alone in `tails`, what a decision makes of it in `asked`; models that part customers (`parting`) to learn from them: for P in `learner`, for uplift
//! in `strata`.

mod contests;
mod estimator;
mod learner;
mod parting;
mod scoring;
mod selection;
mod strata;
pub(super) mod tails;

use smallvec::{SmallVec, smallvec};

use super::slots::Names;
use crate::catalog::TenantCatalog;
use crate::keys::ModelKey;
use crate::model::Status;
use crate::model::algorithm::ModelConfig;

pub use estimator::Estimator;
pub use parting::Parting;
pub use selection::Models;
pub use strata::Strata;
pub use tails::Tails;
pub(crate) use tails::tails;

/// A model.
#[derive(Clone, Debug, PartialEq)]
pub struct Model {
    /// The key of the model.
    pub key: ModelKey,
    /// The name by which flows and offers refer to the model.
    pub name: String,
    /// Not in force: it cannot score.
    pub active: bool,
    /// The version of its config, if outcomes calibrate its value.
    pub calibrated: Option<u16>,
    /// The method by which the model computes P.
    pub kind: ModelKind,
}

/// The method by which a model computes P.
#[derive(Clone, Debug, PartialEq)]
pub enum ModelKind {
    /// It says what is expected.
    Estimator(Estimator),
    /// It draws from what outcomes leave open, a prior counting as so many propositions.
    Thompson {
        /// 0.1–1,000.
        prior_weight: f64,
    },
    /// It goes by what was learned, or by nothing in so many of one decisions.
    EpsilonGreedy {
        /// 0–1.
        epsilon: f64,
    },
    /// It leaves scoring to one of two, by customer.
    Versus {
        /// Place of the one that scores most.
        champion: usize,
        /// Place of the one that scores so many customers of a hundred.
        challenger: usize,
        /// 0–100.
        percent: f64,
    },
    /// It says what came of propositions to customers who are alike.
    Learner(Parting),
    /// Estimates which customers offers influence, instead of a P.
    Uplift(Strata),
}

/// All models of a catalog, by key.
pub(crate) fn compile(catalog: &TenantCatalog, names: &mut Names) -> Box<[Model]> {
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
                ModelConfig::ThompsonBandit(config) => ModelKind::Thompson { prior_weight: config.prior_weight },
                ModelConfig::EpsilonGreedy(config) => ModelKind::EpsilonGreedy { epsilon: config.epsilon },
                ModelConfig::ChampionChallenger(config) => ModelKind::Versus {
                    champion: place(&config.champion)?,
                    challenger: place(&config.challenger)?,
                    percent: config.percent,
                },
                ModelConfig::OnlineLearner(config) => ModelKind::Learner(Parting::new(names, &config.features)),
                ModelConfig::Uplift(config) => ModelKind::Uplift(strata::strata(catalog, names, config)?),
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

/// The models that may score where this one is named.
fn members(models: &[Model], model: ModelKey) -> SmallVec<[&Model; 2]> {
    let Ok(place) = models.binary_search_by_key(&model, |model| model.key) else { return SmallVec::new() };
    match &models[place].kind {
        ModelKind::Versus { champion, challenger, .. } => {
            smallvec![&models[*champion], &models[*challenger]]
        }
        ModelKind::Estimator(_)
        | ModelKind::Thompson { .. }
        | ModelKind::EpsilonGreedy { .. }
        | ModelKind::Learner(_)
        | ModelKind::Uplift(_) => smallvec![&models[place]],
    }
}
