//! `GET /algorithm-models/{id}/learned`: what an online learner or a calibrated model has learned, as decisions on this node read it now.

use std::sync::Arc;

use proffer_engine::learn::{Regression, shift_log_odds};
use proffer_engine::limits::RECEPTIONS_PER_TENANT;
use proffer_engine::model::algorithm::{ModelConfig, OnlineLearner};
use proffer_engine::profile::tallies::evidence::Tally;
use proffer_engine::profile::tallies::receptions::Reception;

use super::number;
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::in_path;
use crate::handlers::pages::Page;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::value::Number;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "Learned")]
#[serde(rename_all = "camelCase")]
pub(super) struct LearnedValues<'a> {
    model_id: &'a str,
    /// Number of further combinations of offer and customer group that the tenant's online learners can track.
    room_left: usize,
    /// Number of impressions, summed over all offers.
    shown: u64,
    positive: u64,
    offers: Vec<OfOffer<'a>>,
    next_cursor: Option<&'a str>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "LearnedOffer")]
#[serde(rename_all = "camelCase")]
struct OfOffer<'a> {
    offer_id: &'a str,
    offer_name: &'a str,
    shown: u64,
    positive: u64,
    /// The offer's propensity without the model.
    propensity: Number,
    weights: Weights,
    groups: Vec<OfGroup>,
}

/// The weights that an online learner adds to the log-odds of the offer's `propensity`. A calibrated model adds only
/// the weight `everybody`, to the log-odds of its own prediction.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "LearnedWeights")]
struct Weights {
    everybody: Number,
    /// The weights of each feature: one per bin, and a last weight for customers whose value is in no bin.
    features: Vec<Vec<Number>>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct OfGroup {
    /// The group's bin for each feature, counted from 0. Null means that the value is in no bin.
    bins: Vec<Option<u8>>,
    shown: u64,
    positive: u64,
    propensity: Number,
}

fn sum(counted: &[(Reception, Tally)]) -> Tally {
    counted.iter().fold(Tally::default(), |sum, (_, tally)| Tally {
        shown: sum.shown.saturating_add(tally.shown),
        positive: sum.positive.saturating_add(tally.positive),
    })
}

/// `GET /api/v1/algorithm-models/{id}/learned`: returns a model's learned weights for a page of offers.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let page = Page::read(&ctx)?;
    let catalog = &*ctx.view.catalog;
    let row = in_path(&ctx, catalog.models(), "algorithm model")?;
    let version = row.body.calibrated_version();
    let learner = if let Some(ModelConfig::OnlineLearner(model)) = row.body.typed() { Some(model) } else { None };
    if learner.is_none() && version.is_none() {
        return Err(Problem::NotFound(format!(
            "the model {:?} has no learned values; only an online_learner or a calibrated model has them",
            row.id
        )));
    }

    let learned = ctx.handle().learned(ctx.tenant());
    let mut model_tallies = learned.tallies().receptions_of(row.key).to_vec();
    model_tallies.retain(|(place, _)| place.groups.level().map(|level| level.version) == version);
    let Tally { shown, positive } = sum(&model_tallies);

    let (offers, has_more) = page.of(catalog, &model_tallies, |(place, _)| place.offer);
    let offers = offers.into_iter().filter_map(|(offer, counted)| {
        let category = offer.body.category_id.as_ref().and_then(|category| catalog.categories().key_of(&category.0));
        let whole = learned.propensity(offer.key, category).value;
        let (weights, groups) = match &learner {
            Some(model) => of_learner(model, whole, &learned.regressions().regression(row.key, offer.key)?, counted),
            None => {
                let shift = learned.calibrations().shift(row.key, version?, offer.key)?;
                (Weights { everybody: number(shift), features: Vec::new() }, Vec::new())
            }
        };

        let Tally { shown, positive } = sum(counted);
        let propensity = number(whole);
        Some(OfOffer {
            offer_id: &offer.id,
            offer_name: &offer.body.name,
            shown,
            positive,
            propensity,
            weights,
            groups,
        })
    });
    let offers: Vec<OfOffer<'_>> = offers.collect();

    let answer = LearnedValues {
        model_id: &row.id,
        room_left: RECEPTIONS_PER_TENANT.saturating_sub(learned.tallies().receptions.len()),
        shown,
        positive,
        next_cursor: offers.last().filter(|_| has_more).map(|last| last.offer_id),
        offers,
    };
    Ok(json_ok(&answer))
}

/// Returns an online learner's weights and groups for one offer. `whole` is the propensity without the model.
fn of_learner(
    model: &OnlineLearner,
    whole: f64,
    fitted: &Regression,
    counted: &[(Reception, Tally)],
) -> (Weights, Vec<OfGroup>) {
    let features = (0..).zip(&model.features).map(|(place, feature)| {
        let groups = 0..=feature.bins.len() as u8;
        groups.map(|group| number(fitted.of(place, group))).collect()
    });
    let groups = counted.iter().map(|(reception, tally)| OfGroup {
        bins: reception
            .groups
            .iter()
            .zip(&model.features)
            .map(|(group, feature)| Some(group).filter(|group| usize::from(*group) < feature.bins.len()))
            .collect(),
        shown: tally.shown,
        positive: tally.positive,
        propensity: number(shift_log_odds(whole, fitted.offset(reception.groups))),
    });
    (Weights { everybody: number(fitted.everybody()), features: features.collect() }, groups.collect())
}
