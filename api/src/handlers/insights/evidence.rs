//! `GET /evidence`: the evidence for learning, by source and day.

use std::cmp::Reverse;
use std::sync::Arc;

use proffer_engine::collections::SortDyn;
use proffer_engine::profile::tallies::evidence_rules::{FULL_WEIGHT, Source};

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::offer_in_query;
use crate::response::json_ok;
use crate::wire::value::Number;

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct EvidencePeriods<'a> {
    /// The periods of evidence, newest first.
    items: Vec<EvidencePeriod<'a>>,
}

/// The impressions and positive outcomes from one source on one day. Older days are combined by month.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct EvidencePeriod<'a> {
    /// The first day of the period, in UTC.
    from: String,
    /// The last day of the period, in UTC.
    to: String,
    /// True for evidence from anonymous visitors, and false for callers with a key or a customer token.
    anonymous: bool,
    /// The site of anonymous evidence; null if the site was deleted.
    site_id: Option<&'a str>,
    /// The period's weight in learning, from 0 to 1. The weight of a dropped period is 0.
    weight: Number,
    /// Number of shown propositions, before weighting.
    shown: u64,
    /// Number of shown propositions with a positive outcome, before weighting.
    positive: u64,
}

/// `GET /api/v1/evidence?offerId`: lists the impressions and positive outcomes for learning, by source and day.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &*ctx.view.catalog;
    let offer = offer_in_query(&ctx, "offerId")?;
    let mut periods = ctx.handle().evidence(ctx.tenant(), offer, ctx.deadline).await?;
    periods.sort_dyn_by_key(|period| Reverse(period.from));

    let items = periods.iter().map(|period| EvidencePeriod {
        from: period.from.date().to_string(),
        to: period.to.date().to_string(),
        anonymous: period.source != Source::Known,
        site_id: match period.source {
            Source::Known => None,
            Source::Site(site) => catalog.sites().id_of(site),
        },
        weight: Number(f64::from(period.weight) / f64::from(FULL_WEIGHT)),
        shown: period.tally.shown,
        positive: period.tally.positive,
    });
    Ok(json_ok(&EvidencePeriods { items: items.collect() }))
}
