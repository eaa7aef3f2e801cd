//! `GET /algorithm-models/{id}/uplift`: the effect of offers by customer group, as decisions on this node currently see it.

use std::sync::Arc;

use proffer_engine::learn::{Bucket, Effect, LEAST, Surfaces};
use proffer_engine::limits::STRATA_PER_TENANT;
use proffer_engine::model::algorithm::{Learner, ModelConfig, UpliftModel};
use proffer_engine::profile::tallies::strata::{Cohort, Cohorts, StratumKey};

use super::number;
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::in_path;
use crate::handlers::pages::Page;
use crate::response::json_ok;
use crate::wire::value::Number;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "Uplift")]
#[serde(rename_all = "camelCase")]
pub(super) struct UpliftReport<'a> {
    model_id: &'a str,
    learner: &'static str,
    outcome: &'a str,
    /// Minimum number of customers that each arm of an offer or stratum needs for an estimate.
    least_customers: u64,
    /// Number of further combinations of offer and customer stratum that the tenant's uplift models can track.
    room_left: usize,
    /// The estimate over all offers. A customer who was proposed several offers counts once for each.
    overall: Estimate,
    offers: Vec<OfOffer<'a>>,
    next_cursor: Option<&'a str>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "UpliftOffer")]
#[serde(rename_all = "camelCase")]
struct OfOffer<'a> {
    offer_id: &'a str,
    offer_name: &'a str,
    #[serde(flatten)]
    estimate: Estimate,
    strata: Vec<OfStratum>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct OfStratum {
    /// The stratum's bin for each feature, counted from 0. Null means that the value is in no bin.
    bins: Vec<Option<usize>>,
    #[serde(flatten)]
    estimate: Estimate,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "UpliftEstimate")]
struct Estimate {
    /// The estimated effect on the outcome rate. Null while there is no estimate; decisions then use 0.
    tau: Option<Number>,
    interval: Option<Ends>,
    bucket: &'static str,
    treatment: Arm,
    control: Arm,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "UpliftEnds")]
struct Ends {
    lower: Number,
    upper: Number,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "UpliftArm")]
struct Arm {
    customers: u64,
    converted: u64,
    /// The arm's conversion rate, weighted so that both arms have the same mix of holdout percentages. If the
    /// percentage never changed, the rate is `converted` / `customers`.
    rate: Option<Number>,
}

impl From<Cohort> for Arm {
    fn from(cohort: Cohort) -> Self {
        Arm { customers: cohort.customers, converted: cohort.converted, rate: cohort.rate().map(number) }
    }
}

impl Estimate {
    /// Creates an uplift estimate. `mean` is the overall conversion rate of the control arm.
    fn new(effect: Option<Effect>, cohorts: Cohorts, mean: Option<f64>) -> Self {
        let control = cohorts.control.rate().or(mean).unwrap_or(0.0);
        Estimate {
            tau: effect.map(|effect| number(effect.tau)),
            interval: effect
                .map(|Effect { interval, .. }| Ends { lower: number(interval.lower), upper: number(interval.upper) }),
            bucket: bucket_name(effect.map_or(Bucket::Uncertain, |effect| effect.bucket(control, mean.unwrap_or(0.0)))),
            treatment: cohorts.treated.into(),
            control: cohorts.control.into(),
        }
    }
}

fn bucket_name(bucket: Bucket) -> &'static str {
    match bucket {
        Bucket::Persuadable => "persuadable",
        Bucket::SureThing => "sure_thing",
        Bucket::LostCause => "lost_cause",
        Bucket::SleepingDog => "sleeping_dog",
        Bucket::Uncertain => "uncertain",
    }
}

fn sum<'s>(counted: impl IntoIterator<Item = &'s (StratumKey, Cohorts)>) -> Cohorts {
    let mut sum = Cohorts::default();
    counted.into_iter().for_each(|(_, cohorts)| sum.add(cohorts));
    sum
}

/// Returns the bin of each feature for the stratum with this number.
fn bins_of(model: &UpliftModel, stratum: u8) -> Vec<Option<usize>> {
    let mut left = usize::from(stratum);
    let bins = model.features.iter().map(|feature| {
        let radix = feature.bins.len() + 1;
        let place = left % radix;
        left /= radix;
        (place < feature.bins.len()).then_some(place)
    });
    bins.collect()
}

/// `GET /api/v1/algorithm-models/{id}/uplift`: returns a model's uplift estimates for a page of offers.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let page = Page::read(&ctx)?;
    let catalog = &*ctx.view.catalog;
    let row = in_path(&ctx, catalog.models(), "algorithm model")?;

    // Of a model that says a propensity: what flows learned that name no uplift model.
    let (model, of) = match row.body.typed() {
        Some(ModelConfig::Uplift(model)) => (model, Some(row.key)),
        Some(_) | None => {
            (UpliftModel { learner: Learner::T, outcome: "conversion".to_owned(), features: Vec::new() }, None)
        }
    };

    let learned = ctx.handle().learned(ctx.tenant());
    let model_strata = learned.tallies().strata_of(of);
    let all = sum(model_strata);
    let mean = all.control.rate();
    let effect = Surfaces::new([all].iter()).map(|surfaces| surfaces.overall());

    let (offers, has_more) = page.of(catalog, model_strata, |(place, _)| place.offer);
    let offers: Vec<OfOffer<'_>> = offers
        .into_iter()
        .map(|(offer, counted)| OfOffer::new(&offer.id, &offer.body.name, &model, counted, mean))
        .collect();

    let answer = UpliftReport {
        model_id: &row.id,
        learner: model.learner.as_str(),
        outcome: &model.outcome,
        least_customers: LEAST,
        room_left: STRATA_PER_TENANT.saturating_sub(learned.tallies().strata.len()),
        overall: Estimate::new(effect, all, mean),
        next_cursor: offers.last().filter(|_| has_more).map(|last| last.offer_id),
        offers,
    };
    Ok(json_ok(&answer))
}

impl<'a> OfOffer<'a> {
    fn new(
        id: &'a str,
        name: &'a str,
        model: &UpliftModel,
        counted: &[(StratumKey, Cohorts)],
        mean: Option<f64>,
    ) -> Self {
        let all = sum(counted);
        let surfaces = Surfaces::new(counted.iter().map(|(_, cohorts)| cohorts));
        let strata = counted.iter().map(|(place, cohorts)| OfStratum {
            bins: bins_of(model, place.stratum),
            estimate: Estimate::new(
                surfaces.map(|surfaces| surfaces.effect(model.learner, cohorts)),
                *cohorts,
                all.control.rate(),
            ),
        });
        OfOffer {
            offer_id: id,
            offer_name: name,
            estimate: Estimate::new(surfaces.map(|surfaces| surfaces.overall()), all, mean),
            strata: strata.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::model::algorithm::{StratumBin, StratumFeature, strata};

    use super::*;

    #[test]
    fn the_number_of_a_stratum_says_which_bins_it_is_made_of() {
        let feature = |bins| StratumFeature {
            expression: "customer.x".to_owned(),
            bins: vec![StratumBin { from: None, to: None, values: Vec::new() }; bins],
        };
        let model =
            UpliftModel { learner: Learner::X, outcome: "click".to_owned(), features: vec![feature(1), feature(2)] };
        let found: Vec<_> = (0..strata(&model.features) as u8).map(|stratum| bins_of(&model, stratum)).collect();
        let [none, first, second] = [None, Some(0), Some(1)];
        assert_eq!(
            found,
            [[first, first], [none, first], [first, second], [none, second], [first, none], [none, none]]
        );
    }
}
