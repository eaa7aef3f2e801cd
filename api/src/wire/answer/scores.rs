//! The factors of a score, as an explanation shows them.

use std::collections::BTreeMap;

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::keys::OfferKey;
use proffer_engine::profile::command::decision::{Factors, PropensitySource};

use crate::wire::pacing::PacingEntry;
use crate::wire::value::{Number, round_significant};

/// The factors of a score.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RankingScores<'a> {
    /// Estimated probability that the customer responds.
    pub propensity: Number,
    propensity_source: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shadow: Option<Shadow<'a>>,
    /// Relevance of the offer to the request.
    pub relevance: Number,
    /// Factor for the offer's business value.
    pub impact: Number,
    /// Factor for the offer's priority.
    pub emphasis: Number,
    /// The uplift factor of the score.
    uplift: Number,
    /// The estimated effect of the offer on the customer's outcome rate.
    tau: Number,
    /// Multiplier for how well the offer matches the customer.
    #[serde(rename = "match")]
    pub matching: Number,
    /// Multiplier for earlier exposures to the offer.
    pub fatigue: Number,
    /// Multiplier from boosts.
    pub boost: Number,
    weights: Weights,
    #[serde(skip_serializing_if = "Option::is_none")]
    optimized: Option<Number>,
    /// The effect of a paced budget on the score.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pacing: Option<PacingEntry<'a>>,
    /// The value of each model that the score formula reads as `model.KEY`; null if the model could not score.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    model_values: BTreeMap<String, Option<Number>>,
    /// The features that moved the value of each tree model most, largest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub features: Vec<FeatureEffect<'a>>,
    /// True if the score node explored, so that chance and not the score gave the offer its rank.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub explored: bool,
}

/// The effect of one feature on the value of a tree model.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct FeatureEffect<'a> {
    /// The key of the model.
    model: Option<&'a str>,
    /// The feature's expression.
    pub feature: String,
    /// The change of the model's raw score against its mean in training. For a probability, the unit is log-odds.
    pub effect: Number,
}

/// The propensity from the champion or challenger model that ran for comparison only, and did not affect the score.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Shadow<'a> {
    model: &'a str,
    propensity: Number,
}

#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Weights {
    propensity: Number,
    relevance: Number,
    impact: Number,
    emphasis: Number,
    uplift: Number,
}

impl<'a> RankingScores<'a> {
    pub(super) fn new(factors: &Factors, catalog: &'a TenantCatalog, offer: OfferKey) -> Self {
        let number = |factor| Number(round_significant(factor));
        let name = |model| catalog.models().get(model).and_then(|row| row.body.key.as_deref());
        let [propensity, relevance, impact, emphasis, uplift] = factors.weights.map(number);

        RankingScores {
            propensity: number(factors.propensity),
            propensity_source: word_of(factors.source),
            model: factors.model.and_then(name),
            shadow: factors.shadow.and_then(|(model, p)| Some(Shadow { model: name(model)?, propensity: number(p) })),
            relevance: number(factors.relevance),
            impact: number(factors.impact),
            emphasis: number(factors.emphasis),
            uplift: number(factors.uplift),
            tau: number(factors.tau),
            matching: number(factors.matching),
            fatigue: number(factors.fatigue),
            // A product of boosts can overflow, and JSON has no infinity.
            boost: number(factors.boost.min(f64::MAX)),
            weights: Weights { propensity, relevance, impact, emphasis, uplift },
            optimized: factors.optimized.map(number),
            pacing: factors.pacing.map(|paced| PacingEntry::new(catalog, offer, paced)),
            features: factors
                .features
                .iter()
                .map(|one| FeatureEffect {
                    model: name(one.model),
                    feature: one.expression.to_string(),
                    effect: number(one.effect),
                })
                .collect(),
            explored: factors.is_explored,
            model_values: factors
                .model_values
                .iter()
                .filter_map(|(model, value)| Some((name(*model)?.to_owned(), value.map(number))))
                .collect(),
        }
    }
}

/// Returns the name of a propensity's source.
pub fn word_of(source: PropensitySource) -> &'static str {
    match source {
        PropensitySource::Offer => "offer",
        PropensitySource::Category => "category",
        PropensitySource::Global => "global",
        PropensitySource::Default => "default",
        PropensitySource::Model => "model",
    }
}
