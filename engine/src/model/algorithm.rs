//! Models: an offer's propensity as estimated outside (docs/adr/0021), its propensity by customer learned from outcomes (docs/adr/0026), and its
//! uplift by customer (docs/adr/0024).

use xxhash_rust::xxh3::xxh3_64;

use crate::codec;
use crate::fields::fault::Faults;
use crate::fields::record::{choice, record};
use crate::fields::tagged::tagged;
use crate::model::Status;
use crate::value::Value;

record! {
    /// A model that P, or τ, comes from. `config` holds the members that its `model_type` names; the catalog reads it with
    /// [`ModelConfig::read`] and stores it canonical.
    pub struct AlgorithmModel {
        /// Display name, unique in the tenant.
        pub name: String => "name",
        /// Free text.
        pub description: String => "description" = String::new(),
        /// One that is not active cannot score: P is then as without a model.
        pub status: Status => "status" = Status::Active,
        /// The key that flows and offers use; immutable; default: slug of the name; unique in the tenant.
        pub key: Option<String> => "key" = None,
        /// The method by which the model computes the propensity P.
        pub model_type: ModelType => "modelType",
        /// Its parameters.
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
    /// `P = 1 / (1 + 2^((targetPoints − points) / pointsToDoubleOdds) / targetOdds)`.
    pub struct Scorecard {
        /// Points that every customer starts with.
        pub base_points: f64 => "basePoints" = 0.0,
        /// The characteristics that are scored.
        pub characteristics: Vec<Characteristic> => "characteristics",
        /// Points that stand for the target odds.
        pub target_points: f64 => "targetPoints" = 0.0,
        /// Good to bad at the target points, > 0.
        pub target_odds: f64 => "targetOdds" = 1.0,
        /// Number of additional points that double the odds; ≠ 0.
        pub points_to_double_odds: f64 => "pointsToDoubleOdds" = 20.0,
        /// Shifts each offer's log-odds by the offer's observed outcomes.
        pub calibrate: bool => "calibrate" = false,
    }
}

record! {
    /// One thing that a scorecard looks at.
    pub struct Characteristic {
        /// The expression that gives the value: a number, boolean or text.
        pub expression: String => "expression",
        /// Bins that map values to points; they do not overlap.
        pub bins: Vec<PointBin> => "bins",
        /// Points of a value in none of them.
        pub otherwise: f64 => "otherwise" = 0.0,
        /// Points where there is no value; without them the model then cannot score.
        pub missing: Option<f64> => "missing" = None,
    }
}

record! {
    /// Values with the same points: numbers from `from` up to below `to`, or those listed.
    pub struct PointBin {
        /// Least number.
        pub from: Option<f64> => "from" = None,
        /// First number above.
        pub to: Option<f64> => "to" = None,
        /// Numbers, booleans, texts.
        pub values: Vec<Value> => "values" = Vec::new(),
        /// Points for a value in this bin.
        pub points: f64 => "points",
    }
}

record! {
    /// `P = 1 / (1 + e^−z)`, `z = intercept + Σ coefficient · (x − mean) / scale`.
    pub struct LogisticRegression {
        /// Log-odds where every term is 0.
        pub intercept: f64 => "intercept" = 0.0,
        /// Its terms.
        pub features: Vec<Feature> => "features",
        /// Shifts each offer's log-odds by the offer's observed outcomes.
        pub calibrate: bool => "calibrate" = false,
    }
}

record! {
    /// One term of a regression.
    pub struct Feature {
        /// x: a number, or a boolean that counts as 1 or 0.
        pub expression: String => "expression",
        /// Its weight.
        pub coefficient: f64 => "coefficient",
        /// Taken from x.
        pub mean: f64 => "mean" = 0.0,
        /// Divides what is left, > 0.
        pub scale: f64 => "scale" = 1.0,
        /// x where there is none; without it the model then cannot score.
        pub missing: Option<f64> => "missing" = None,
    }
}

record! {
    /// Naive Bayes: `odds = prior / (1 − prior) · Π p(x | positive) / p(x | negative)`. A predictor without a value says nothing.
    pub struct Bayesian {
        /// P before anything is known of the customer, above 0 and below 1.
        pub prior: f64 => "prior" = 0.5,
        /// The predictors that the model evaluates.
        pub predictors: Vec<Predictor> => "predictors",
        /// Shifts each offer's log-odds by the offer's observed outcomes.
        pub calibrate: bool => "calibrate" = false,
    }
}

record! {
    /// One thing that naive Bayes looks at: by bins, or as normally distributed.
    pub struct Predictor {
        /// The expression that gives the predictor's value.
        pub expression: String => "expression",
        /// Bins that map values to likelihoods; they do not overlap.
        pub bins: Vec<LikelihoodBin> => "bins" = Vec::new(),
        /// Likelihoods of a value in none of the bins; without them it says nothing.
        pub otherwise: Option<Likelihood> => "otherwise" = None,
        /// In place of bins: how a number is distributed.
        pub gaussian: Option<Gaussian> => "gaussian" = None,
    }
}

record! {
    /// Values that are alike: numbers from `from` up to below `to`, or those listed.
    pub struct LikelihoodBin {
        /// Least number.
        pub from: Option<f64> => "from" = None,
        /// First number above.
        pub to: Option<f64> => "to" = None,
        /// Numbers, booleans, texts.
        pub values: Vec<Value> => "values" = Vec::new(),
        /// Likelihood of these values where the outcome is positive, above 0, at most 1.
        pub positive: f64 => "positive",
        /// … where it is not.
        pub negative: f64 => "negative",
    }
}

record! {
    /// The likelihoods of a value, by outcome.
    pub struct Likelihood {
        /// Likelihood when the outcome is positive, above 0, at most 1.
        pub positive: f64 => "positive",
        /// Likelihood when the outcome is not positive.
        pub negative: f64 => "negative",
    }
}

record! {
    /// Two normal distributions.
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
        /// Its mean.
        pub mean: f64 => "mean",
        /// Its standard deviation, > 0.
        pub deviation: f64 => "deviation",
    }
}

record! {
    /// P is drawn from `Beta(k + w·prior, n − k + w·(1 − prior))` for each decision and offer.
    pub struct ThompsonBandit {
        /// w: how many propositions' worth the prior counts, 0.1–1,000.
        pub prior_weight: f64 => "priorWeight" = 10.0,
    }
}

record! {
    /// A share of decisions knows nothing; the others go by what was learned.
    pub struct EpsilonGreedy {
        /// That share, 0–1.
        pub epsilon: f64 => "epsilon" = 0.1,
    }
}

record! {
    /// A share of customers is scored by another model than the rest, always the same ones.
    pub struct ChampionChallenger {
        /// The model, by key, that scores most.
        pub champion: String => "champion",
        /// The one that scores the share, and of the rest only tells what it would say.
        pub challenger: String => "challenger",
        /// That share, 0–100.
        pub percent: f64 => "percent" = 0.0,
    }
}

record! {
    /// Learns P from what came of propositions, for customers who are alike (docs/adr/0026).
    pub struct OnlineLearner {
        /// The features that divide customers into groups.
        pub features: Vec<StratumFeature> => "features",
    }
}

record! {
    /// Learns τ from experiments, for customers who are alike (docs/adr/0024).
    pub struct UpliftModel {
        /// The method that estimates the uplift τ from the counts.
        pub learner: Learner => "learner" = Learner::T,
        /// The target outcome: any outcome but impressions.
        pub outcome: String => "outcome" = "conversion".to_owned(),
        /// The features that divide customers into strata; none: all customers are in one stratum.
        pub features: Vec<StratumFeature> => "features" = Vec::new(),
    }
}

record! {
    /// One thing that customers differ in.
    pub struct StratumFeature {
        /// An expression over customer and request that gives the value: a number, boolean or text.
        pub expression: String => "expression",
        /// Bins that group similar customers; they do not overlap. Customers in no bin or without a value form one more group.
        pub bins: Vec<StratumBin> => "bins",
    }
}

record! {
    /// Values that are alike: numbers from `from` up to below `to`, or those listed.
    pub struct StratumBin {
        /// Least number.
        pub from: Option<f64> => "from" = None,
        /// First number above.
        pub to: Option<f64> => "to" = None,
        /// Numbers, booleans, texts.
        pub values: Vec<Value> => "values" = Vec::new(),
    }
}

choice! {
    /// The method that estimates uplift from the outcomes of treated and held-out customers.
    pub enum Learner {
        /// The expected outcome with the offer minus the expected outcome without it.
        T => "t",
        /// Effects imputed to each customer, for a control that is much smaller.
        X => "x",
    }
}

/// Returns the number of strata (groups of customers) that the features define together.
pub fn strata(features: &[StratumFeature]) -> usize {
    features.iter().fold(1, |strata, feature| strata.saturating_mul(feature.bins.len() + 1))
}

impl ModelConfig {
    /// The expressions of its features, in order; bandits have none.
    pub fn expressions(&self) -> Vec<&str> {
        match self {
            ModelConfig::Scorecard(config) => {
                config.characteristics.iter().map(|one| one.expression.as_str()).collect()
            }
            ModelConfig::LogisticRegression(config) => {
                config.features.iter().map(|one| one.expression.as_str()).collect()
            }
            ModelConfig::Bayesian(config) => config.predictors.iter().map(|one| one.expression.as_str()).collect(),
            ModelConfig::OnlineLearner(OnlineLearner { features })
            | ModelConfig::Uplift(UpliftModel { features, .. }) => {
                features.iter().map(|one| one.expression.as_str()).collect()
            }
            ModelConfig::ThompsonBandit(_) | ModelConfig::EpsilonGreedy(_) | ModelConfig::ChampionChallenger(_) => {
                Vec::new()
            }
        }
    }

    /// The models that it leaves scoring to, by key.
    pub fn members(&self) -> Option<[&str; 2]> {
        let ModelConfig::ChampionChallenger(config) = self else { return None };
        Some([&config.champion, &config.challenger])
    }
}

impl AlgorithmModel {
    /// The typed config; every stored model has one.
    pub fn typed(&self) -> Option<ModelConfig> {
        ModelConfig::read(self.model_type, &self.config, &mut Faults::new())
    }

    /// Returns a hash of the config if the model is calibrated. Outcomes count for the version that scored, so a retrained model starts anew.
    pub fn calibrated_version(&self) -> Option<u16> {
        let is_calibrated = self.config.as_map()?.get("calibrate") == Some(&Value::Bool(true));
        is_calibrated.then(|| xxh3_64(&codec::encode(&self.config)) as u16)
    }
}
