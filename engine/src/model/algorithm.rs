//! Models that estimate propensity or uplift. Their parameters are imported (docs/adr/0021), learned from outcomes
//! (docs/adr/0026) or learned from experiments (docs/adr/0024).

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::codec;
use crate::fields::fault::Faults;
use crate::fields::record::{choice, record};
use crate::fields::shape::Limit::{Items, Key, NotNull, Positive, Range};
use crate::fields::tagged::tagged;
use crate::limits::{MODEL_BINS_MAX, MODEL_FEATURES_MAX, MODEL_NUMBER_MAX};
use crate::model::Status;
use crate::value::Value;

record! {
    /// A model that estimates how likely a customer is to respond to an offer (propensity), or how much the offer
    /// changes that chance (uplift).
    pub struct AlgorithmModel {
        /// Display name, unique in the tenant.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Only active models score. Otherwise the propensity is estimated as if there were no model.
        pub status: Status => "status" = Status::Active,
        /// The unique key by which flows and offers refer to the model. It cannot be changed. Default: derived from the
        /// name.
        pub key: Option<String> => "key" = None; Key,
        /// The type of model. It determines the fields of `config`.
        pub model_type: ModelType => "modelType",
        /// The model's parameters. An update replaces them as a whole: a parameter that it omits returns to its default.
        /// Responses include every default.
        pub config: Value as ModelConfig => "config" = Value::map::<&str>([]),
    }
}

tagged! {
    /// The method by which a model estimates propensity or uplift.
    pub enum ModelType => "modelType";

    /// The typed `config` of a model.
    pub enum ModelConfig {
        /// Adds up points for the customer's characteristics and converts the total to a propensity.
        Scorecard(Scorecard) => "scorecard",
        /// Computes the propensity from a weighted sum of features.
        LogisticRegression(LogisticRegression) => "logistic_regression",
        /// Naive Bayes: combines how much likelier each predictor's value is when the outcome is positive.
        Bayesian(Bayesian) => "bayesian",
        /// Scores with gradient-boosted trees from a LightGBM or XGBoost file.
        BoostedTrees(BoostedTrees) => "boosted_trees",
        /// Draws each offer's propensity at random from the range that its outcomes so far make plausible.
        ThompsonBandit(ThompsonBandit) => "thompson_bandit",
        /// Uses each offer's observed outcomes, and explores at random in a share of the decisions.
        EpsilonGreedy(EpsilonGreedy) => "epsilon_greedy",
        /// Learns the propensity from the outcomes of similar customers.
        OnlineLearner(OnlineLearner) => "online_learner",
        /// Splits the customers between two other models to compare them.
        ChampionChallenger(ChampionChallenger) => "champion_challenger",
        /// Estimates how much an offer changes the chance of an outcome, instead of a propensity.
        Uplift(UpliftModel) => "uplift",
    }
}

record! {
    /// The parameters of a `scorecard` model. The propensity is
    /// `1 / (1 + 2^((targetPoints − points) / pointsToDoubleOdds) / targetOdds)`.
    pub struct Scorecard {
        /// The points that every customer starts with.
        pub base_points: f64 => "basePoints" = 0.0; NotNull,
        /// The characteristics that add or subtract points.
        pub characteristics: Vec<Characteristic> => "characteristics"; Items(1, MODEL_FEATURES_MAX),
        /// The total of points at which the odds equal the target odds.
        pub target_points: f64 => "targetPoints" = 0.0; NotNull,
        /// The odds of a positive outcome at the target points, such as 4 for 4 to 1. More than 0.
        pub target_odds: f64 => "targetOdds" = 1.0; Positive(MODEL_NUMBER_MAX); NotNull,
        /// The number of additional points that double the odds. It must not be 0.
        pub points_to_double_odds: f64 => "pointsToDoubleOdds" = 20.0; NotNull,
        /// Corrects each offer's propensity up or down to match the offer's observed outcomes.
        pub calibrate: bool => "calibrate" = false,
    }
}

record! {
    /// A characteristic that a scorecard gives points for, such as age.
    pub struct Characteristic {
        /// The expression to evaluate, such as `customer.age`. Its result must be a number, a boolean or text.
        pub expression: String => "expression",
        /// The points for each range or list of values. Bins must not overlap.
        pub bins: Vec<PointBin> => "bins"; Items(1, MODEL_BINS_MAX),
        /// The points for a value that is in no bin.
        pub otherwise: f64 => "otherwise" = 0.0; NotNull,
        /// The points for a missing value. If omitted, the model cannot score when the value is missing.
        pub missing: Option<f64> => "missing" = None,
    }
}

record! {
    /// A range or a list of values that earn the same points.
    pub struct PointBin {
        /// The lowest number in the bin. Omit it for no lower bound.
        pub from: Option<f64> => "from" = None,
        /// The upper bound of the bin, which is not included. Omit it for no upper bound.
        pub to: Option<f64> => "to" = None,
        /// The numbers, booleans or texts in the bin, instead of a range.
        pub values: Vec<Value> => "values" = Vec::new(),
        /// The points for a value in this bin.
        pub points: f64 => "points",
    }
}

record! {
    /// The parameters of a `logistic_regression` model. The propensity is `1 / (1 + e^−z)`, where
    /// `z = intercept + Σ coefficient · (x − mean) / scale`.
    pub struct LogisticRegression {
        /// The log-odds when every feature contributes 0.
        pub intercept: f64 => "intercept" = 0.0; NotNull,
        /// The terms of the regression.
        pub features: Vec<Feature> => "features"; Items(1, MODEL_FEATURES_MAX),
        /// Corrects each offer's propensity up or down to match the offer's observed outcomes.
        pub calibrate: bool => "calibrate" = false,
    }
}

record! {
    /// One term of a regression.
    pub struct Feature {
        /// The expression that gives the feature's value: a number, or a boolean that counts as 1 or 0.
        pub expression: String => "expression",
        /// The weight of the feature.
        pub coefficient: f64 => "coefficient",
        /// The number subtracted from the value, to standardize it.
        pub mean: f64 => "mean" = 0.0; NotNull,
        /// The number that divides the value after the mean is subtracted. More than 0.
        pub scale: f64 => "scale" = 1.0; Positive(MODEL_NUMBER_MAX); NotNull,
        /// The number to use for a missing value. If omitted, the model cannot score when the value is missing.
        pub missing: Option<f64> => "missing" = None,
    }
}

record! {
    /// The parameters of a `bayesian` model. The odds are `prior / (1 − prior) · Π p(x | positive) / p(x | negative)`.
    pub struct Bayesian {
        /// The propensity before anything is known about the customer. More than 0 and less than 1.
        pub prior: f64 => "prior" = 0.5; Positive(1.0); NotNull,
        /// The predictors that the model evaluates. A predictor without a value is skipped.
        pub predictors: Vec<Predictor> => "predictors"; Items(1, MODEL_FEATURES_MAX),
        /// Corrects each offer's propensity up or down to match the offer's observed outcomes.
        pub calibrate: bool => "calibrate" = false,
    }
}

record! {
    /// An input of a naive Bayes model, described by bins or by normal distributions.
    pub struct Predictor {
        /// The expression that gives the predictor's value.
        pub expression: String => "expression",
        /// The likelihoods for each range or list of values. Bins must not overlap.
        pub bins: Vec<LikelihoodBin> => "bins" = Vec::new(),
        /// The likelihoods of a value that is in no bin. If omitted, the predictor is skipped for such a value.
        pub otherwise: Option<Likelihood> => "otherwise" = None,
        /// The normal distributions of a numeric value, instead of bins.
        pub gaussian: Option<Gaussian> => "gaussian" = None,
    }
}

record! {
    /// A range or a list of values that have the same likelihoods.
    pub struct LikelihoodBin {
        /// The lowest number in the bin. Omit it for no lower bound.
        pub from: Option<f64> => "from" = None,
        /// The upper bound of the bin, which is not included. Omit it for no upper bound.
        pub to: Option<f64> => "to" = None,
        /// The numbers, booleans or texts in the bin, instead of a range.
        pub values: Vec<Value> => "values" = Vec::new(),
        /// The likelihood of these values when the outcome is positive. More than 0, and at most 1.
        pub positive: f64 => "positive"; Positive(1.0),
        /// The likelihood of these values when the outcome is not positive. More than 0, and at most 1.
        pub negative: f64 => "negative"; Positive(1.0),
    }
}

record! {
    /// The likelihoods of a value, by outcome.
    pub struct Likelihood {
        /// The likelihood when the outcome is positive. More than 0, and at most 1.
        pub positive: f64 => "positive"; Positive(1.0),
        /// The likelihood when the outcome is not positive. More than 0, and at most 1.
        pub negative: f64 => "negative"; Positive(1.0),
    }
}

record! {
    /// The normal distributions of a predictor's value, by outcome.
    pub struct Gaussian {
        /// The distribution when the outcome is positive.
        pub positive: Normal => "positive",
        /// The distribution when the outcome is not positive.
        pub negative: Normal => "negative",
    }
}

record! {
    /// A normal distribution.
    pub struct Normal {
        /// The mean of the distribution.
        pub mean: f64 => "mean",
        /// The standard deviation of the distribution. More than 0.
        pub deviation: f64 => "deviation"; Positive(MODEL_NUMBER_MAX),
    }
}

record! {
    /// The parameters of a `boosted_trees` model.
    pub struct BoostedTrees {
        /// The hash of the model's file, from `POST /model-files`.
        pub file: String => "file",
        /// The expression for each of the file's features, by the feature's name. Default: the name is the expression.
        pub features: BTreeMap<String, String> => "features" = BTreeMap::new(),
        /// Corrects each offer's propensity up or down to match the offer's observed outcomes.
        pub calibrate: bool => "calibrate" = false,
    }
}

/// Returns the hash of the model file that a stored `config` names. Only `boosted_trees` models name one.
pub fn file_named_by(config: &Value) -> Option<&str> {
    config.as_map()?.get("file")?.as_text()
}

record! {
    /// The parameters of a `thompson_bandit` model. For each decision and offer, the propensity is drawn from
    /// `Beta(k + w·prior, n − k + w·(1 − prior))`: k of n propositions succeeded, and w is the prior weight.
    pub struct ThompsonBandit {
        /// The weight of the initial estimate, as a number of propositions from 0.1 to 1,000. With a higher weight,
        /// outcomes change the estimate more slowly.
        pub prior_weight: f64 => "priorWeight" = 10.0; Range(0.1, 1_000.0); NotNull,
    }
}

record! {
    /// The parameters of an `epsilon_greedy` model.
    pub struct EpsilonGreedy {
        /// The share of decisions that explore at random instead of using what was learned, from 0 to 1.
        pub epsilon: f64 => "epsilon" = 0.1; Range(0.0, 1.0); NotNull,
    }
}

record! {
    /// The parameters of a `champion_challenger` model. Each customer is always scored by the same one of the two
    /// models.
    pub struct ChampionChallenger {
        /// The key of the established model. It scores all customers who are not assigned to the challenger.
        pub champion: String => "champion",
        /// The key of the model under test. For the champion's customers, its estimate is only reported.
        pub challenger: String => "challenger",
        /// The percentage of customers that the challenger scores, from 0 to 100.
        pub percent: f64 => "percent" = 0.0; Range(0.0, 100.0); NotNull,
    }
}

record! {
    /// The parameters of an `online_learner` model.
    pub struct OnlineLearner {
        /// The features that divide customers into groups. The model learns a propensity for each group and offer.
        pub features: Vec<StratumFeature> => "features"; Items(1, MODEL_FEATURES_MAX),
    }
}

record! {
    /// The parameters of an `uplift` model, which learns from experiments with a holdout.
    pub struct UpliftModel {
        /// The estimation method. `t` compares treated and held-out customers directly. `x` suits a holdout that is
        /// much smaller than the treated group.
        pub learner: Learner => "learner" = Learner::T,
        /// The key of the outcome whose uplift is estimated. `impression` is not allowed.
        pub outcome: String => "outcome" = "conversion".to_owned(),
        /// The features that divide customers into groups. Leave it empty for one estimate for all customers.
        pub features: Vec<StratumFeature> => "features" = Vec::new(),
    }
}

record! {
    /// A feature that divides customers into groups, such as age.
    pub struct StratumFeature {
        /// An expression over the customer and the request. Its result must be a number, a boolean or text.
        pub expression: String => "expression",
        /// The ranges or lists of values that form the groups. Bins must not overlap. Customers in no bin or without a
        /// value form one more group.
        pub bins: Vec<StratumBin> => "bins"; Items(1, MODEL_BINS_MAX),
    }
}

record! {
    /// A range or a list of values whose customers form one group.
    pub struct StratumBin {
        /// The lowest number in the bin. Omit it for no lower bound.
        pub from: Option<f64> => "from" = None,
        /// The upper bound of the bin, which is not included. Omit it for no upper bound.
        pub to: Option<f64> => "to" = None,
        /// The numbers, booleans or texts in the bin, instead of a range.
        pub values: Vec<Value> => "values" = Vec::new(),
    }
}

choice! {
    /// The method that estimates uplift from the outcomes of treated and held-out customers.
    pub enum Learner {
        /// The expected outcome with the offer minus the expected outcome without it.
        T => "t",
        /// Imputes an effect to each customer. Suits a holdout that is much smaller than the treated group.
        X => "x",
    }
}

/// Returns the number of strata (groups of customers) that the features define together.
pub fn strata(features: &[StratumFeature]) -> usize {
    features.iter().fold(1, |strata, feature| strata.saturating_mul(feature.bins.len() + 1))
}

impl ModelConfig {
    /// Returns the expressions of the model's features, in order. Bandits have none.
    pub fn expressions(&self) -> Vec<&str> {
        match self {
            ModelConfig::Scorecard(config) => {
                config.characteristics.iter().map(|one| one.expression.as_str()).collect()
            }
            ModelConfig::LogisticRegression(config) => {
                config.features.iter().map(|one| one.expression.as_str()).collect()
            }
            ModelConfig::Bayesian(config) => config.predictors.iter().map(|one| one.expression.as_str()).collect(),
            ModelConfig::BoostedTrees(config) => config.features.values().map(String::as_str).collect(),
            ModelConfig::OnlineLearner(OnlineLearner { features })
            | ModelConfig::Uplift(UpliftModel { features, .. }) => {
                features.iter().map(|one| one.expression.as_str()).collect()
            }
            ModelConfig::ThompsonBandit(_) | ModelConfig::EpsilonGreedy(_) | ModelConfig::ChampionChallenger(_) => {
                Vec::new()
            }
        }
    }

    /// Returns the keys of the champion and the challenger, or `None` for other types of model.
    pub fn members(&self) -> Option<[&str; 2]> {
        let ModelConfig::ChampionChallenger(config) = self else { return None };
        Some([&config.champion, &config.challenger])
    }
}

impl AlgorithmModel {
    /// Returns the typed config. It is never `None` for a stored model.
    pub fn typed(&self) -> Option<ModelConfig> {
        ModelConfig::read(self.model_type, &self.config, &mut Faults::new())
    }

    /// Returns a hash of the config if the model is calibrated. Outcomes count for the version that scored, so a
    /// retrained model is calibrated from scratch.
    pub fn calibrated_version(&self) -> Option<u16> {
        let is_calibrated = self.config.as_map()?.get("calibrate") == Some(&Value::Bool(true));
        is_calibrated.then(|| xxh3_64(&codec::encode(&self.config)) as u16)
    }
}
