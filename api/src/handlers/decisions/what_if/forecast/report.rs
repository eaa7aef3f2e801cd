//! The report that ends the response stream of a forecast.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::calendar::iso;
use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::decide::analysis::forecast::{Forecast, Outcome};
use proffer_engine::keys::OfferKey;
use proffer_engine::profile::command::decision::Removed;

use super::Setting;
use crate::limits::{FORECAST_REASONS_MAX, WHAT_IF_OFFERS_MAX};
use crate::wire::answer::Words;
use crate::wire::value::{Number, round_score};

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ForecastReport {
    r#type: &'static str,
    from: String,
    until: String,
    /// The forecast's dates, in the tenant's time zone. The first date covers only the rest of today.
    days: Vec<String>,
    assumptions: Assumptions,
    /// The forecast of each offer, sorted by the effect of the changes and then by delivery, largest first.
    offers: Vec<OfferForecast>,
    /// The total number of offers, including those that are not listed.
    total: usize,
    /// The accuracy of a forecast of yesterday. Null unless every node has statistics for all of yesterday.
    yesterday: Option<Accuracy>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ForecastAssumptions")]
#[serde(rename_all = "camelCase")]
struct Assumptions {
    decisions_per_day: u64,
    /// The number of recorded decisions that the forecast is based on.
    sample: usize,
    returning_percent: Number,
    /// The number of real decisions that one simulated decision stands for.
    weight: u64,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct OfferForecast {
    offer_id: String,
    offer_name: String,
    /// The predicted number of times that the offer is proposed, with the changes applied.
    delivered: u64,
    delivered_by_day: Vec<u64>,
    delivered_without_changes: u64,
    /// The predicted time at which the first of the offer's global caps runs out.
    exhausted_at: Option<String>,
    /// The most frequent reasons why decisions do not propose the offer.
    lost: Vec<Loss>,
    /// The offers that this offer displaces because of the changes.
    taken_from: Vec<Taken>,
    yesterday: Option<Accuracy>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ForecastLoss")]
struct Loss {
    stage: String,
    detail: String,
    decisions: u64,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ForecastTaken")]
#[serde(rename_all = "camelCase")]
struct Taken {
    offer_id: String,
    offer_name: String,
    propositions: u64,
}

/// A forecast of yesterday, compared with yesterday's real delivery.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ForecastAccuracy")]
#[serde(rename_all = "camelCase")]
struct Accuracy {
    forecast: u64,
    delivered: u64,
    /// The sum of the offers' absolute forecast errors, as a percentage of `delivered`. Null if `delivered` is 0.
    off_percent: Option<Number>,
}

fn total(offers: &BTreeMap<OfferKey, Outcome>, offer: OfferKey) -> u64 {
    offers.get(&offer).map_or(0, |outcome| outcome.by_day.iter().sum())
}

impl Accuracy {
    fn new(setting: &Setting, check: &Forecast, offers: impl Iterator<Item = OfferKey>) -> Self {
        let mut forecast = 0;
        let mut delivered = 0;
        let mut off = 0;
        for offer in offers {
            let expected = total(check.in_force(), offer);
            let real = setting.yesterday.proposed.get(&offer).copied().unwrap_or(0);
            (forecast, delivered, off) = (forecast + expected, delivered + real, off + expected.abs_diff(real));
        }
        let off_percent = (delivered > 0).then(|| Number((1e3 * off as f64 / delivered as f64).round() / 10.0));
        Accuracy { forecast, delivered, off_percent }
    }
}

impl ForecastReport {
    /// Builds the report of a forecast. `check` is the finished forecast of yesterday. O(offers · log).
    pub(super) fn new(setting: &Setting, forecast: &Forecast, check: Option<&Forecast>) -> Self {
        let demand = forecast.demand();
        let calendar = setting.variant.both()[1].snapshot.calendar();

        let keys: BTreeSet<OfferKey> =
            forecast.in_force().keys().chain(forecast.changed().keys()).copied().collect_by_insert();
        let mut ranked: Vec<OfferKey> = keys.iter().copied().collect();
        ranked.sort_by_cached_key(|offer| {
            let before = total(forecast.in_force(), *offer);
            let after = total(forecast.changed(), *offer);
            Reverse((after.abs_diff(before), after))
        });

        let describe = |offer: &OfferKey| OfferForecast::new(setting, forecast, check, *offer);
        let checked: BTreeSet<OfferKey> = check
            .iter()
            .flat_map(|check| check.in_force().keys())
            .chain(setting.yesterday.proposed.keys())
            .copied()
            .collect();

        ForecastReport {
            r#type: "report",
            from: iso(setting.span.from),
            until: iso(setting.span.until),
            days: forecast.days().iter().map(|day| calendar.format(day.from)[..10].to_owned()).collect(),
            assumptions: Assumptions {
                decisions_per_day: demand.per_day,
                sample: demand.visitors.len(),
                returning_percent: Number(round_score(100.0 * demand.returning)),
                weight: forecast.weight(),
            },
            offers: ranked.iter().take(WHAT_IF_OFFERS_MAX).filter_map(describe).collect(),
            total: keys.len(),
            yesterday: check.map(|check| Accuracy::new(setting, check, checked.into_iter())),
        }
    }
}

impl OfferForecast {
    fn new(setting: &Setting, forecast: &Forecast, check: Option<&Forecast>, offer: OfferKey) -> Option<Self> {
        let [in_force, changed] = setting.variant.both().map(|under| under.catalog);
        let name = |offer| {
            let row = changed.offers().get(offer).or_else(|| in_force.offers().get(offer))?;
            Some((row.id.to_string(), row.body.name.clone()))
        };

        let Outcome { mut by_day, exhausted_at, lost } = forecast.changed().get(&offer).cloned().unwrap_or_default();
        by_day.resize(forecast.days().len(), 0);

        let loss = |(reason, explained)| {
            let entry =
                Words { catalog: changed, compact: false }.removed_entry(&Removed { offer, reason, pacing: None })?;
            Some(Loss {
                stage: entry.stage.to_owned(),
                detail: entry.detail.into_owned(),
                decisions: forecast.decisions_behind(explained),
            })
        };
        let taken = |(other, propositions)| {
            name(other).map(|(offer_id, offer_name)| Taken { offer_id, offer_name, propositions })
        };

        let (offer_id, offer_name) = name(offer)?;
        Some(OfferForecast {
            offer_id,
            offer_name,
            delivered: by_day.iter().sum(),
            delivered_by_day: by_day,
            delivered_without_changes: total(forecast.in_force(), offer),
            exhausted_at: exhausted_at.map(iso),
            lost: largest(lost).filter_map(loss).collect(),
            taken_from: largest(forecast.taken_by(offer)).filter_map(taken).collect(),
            yesterday: check.map(|check| Accuracy::new(setting, check, std::iter::once(offer))),
        })
    }
}

fn largest<T>(counts: impl IntoIterator<Item = (T, u64)>) -> impl Iterator<Item = (T, u64)> {
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_dyn_by_key(|(_, count)| Reverse(*count));
    counts.into_iter().take(FORECAST_REASONS_MAX)
}
