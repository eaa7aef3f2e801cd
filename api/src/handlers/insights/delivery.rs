//! `GET /offers/{id}/delivery`: how often an offer is proposed, why it is not, and how long its budgets last.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_cluster::delivery::{Bucket, Count, DeliveryQuery, Fate, Window};
use proffer_cluster::requests::{AccountReport, Spending};
use proffer_engine::budget::escrow::units;
use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::keys::OfferKey;
use proffer_engine::profile::command::decision::{RemovalReason, Removed};
use proffer_engine::time::Timestamp;

use super::forecast::{Forecast, forecasts};
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::in_path;
use crate::response::json_ok;
use crate::wire::answer::Words;
use crate::wire::node::NodeName;
use crate::wire::value::Number;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Delivery<'a> {
    offer_id: &'a str,
    offer_name: &'a str,
    /// The exact time of the offer's last proposition. A node forgets it after a week.
    last_proposed_at: Option<String>,
    hour: DeliveryWindow,
    day: DeliveryWindow,
    week: DeliveryWindow,
    budgets: Vec<Forecast>,
    /// Nodes that did not answer. Their decisions are missing.
    unreachable_nodes: Vec<NodeName>,
}

/// An offer's delivery in a window of time. All numbers except `sample` are estimates from the sample.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct DeliveryWindow {
    /// The time of the first sampled decision.
    since: Option<String>,
    /// The number of sampled decisions made while the offer existed.
    sample: u32,
    /// The number of decisions made while the offer existed.
    decisions: u64,
    /// The number of decisions in which the offer was a candidate: active, in the inventory, and with a creative.
    candidate: u64,
    /// The number of decisions that proposed the offer.
    proposed: u64,
    /// The reasons why the other decisions did not propose the offer, most frequent first.
    reasons: Vec<DeliveryReason>,
    /// The number of propositions in each time bucket, oldest first. The last bucket is still incomplete.
    series: Vec<DeliveryBucket>,
}

/// A reason why an offer was not proposed.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeliveryReason {
    /// The stage that removed the offer, as in `explain`, or else `holdout` or `other`.
    stage: String,
    rule_id: Option<String>,
    /// The name of the responsible rule, policy or cap, or else a short explanation.
    detail: String,
    /// False if this reason kept the offer from becoming a candidate.
    is_candidate: bool,
    sample: u32,
    decisions: u64,
    /// The share of the window's decisions that had this reason, from 0 to 1.
    share: Number,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct DeliveryBucket {
    from: String,
    proposed: u64,
}

/// `GET /api/v1/offers/{id}/delivery`: reports how often an offer was proposed, and why it was left out.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &*ctx.view.catalog;
    let now = ctx.now();
    let offer = in_path(&ctx, catalog.offers(), "offer")?;

    let query = DeliveryQuery { tenant: ctx.tenant().clone(), now, offer: Some(offer.key) };
    let (gathered, budget) = tokio::join!(
        biased;
        ctx.handle().delivery(query, ctx.deadline),
        ctx.handle().budget(ctx.tenant(), offer.key, false, ctx.deadline)
    );
    let mut accounts: Vec<_> = budget?.accounts.iter().map(spending).collect();
    accounts.sort_dyn_by_key(|account| account.cap);

    let reports = || gathered.answers.iter().map(|(_, report)| report);
    let window = |window| {
        let buckets = reports().flat_map(|report| &report.buckets).filter(|bucket| bucket.window == window);
        describe(catalog, offer.key, window, &buckets.collect::<Vec<_>>(), now)
    };

    let answer = Delivery {
        offer_id: &offer.id,
        offer_name: &offer.body.name,
        last_proposed_at: reports().flat_map(|report| &report.last_proposed).map(|(_, at)| *at).max().map(iso),
        hour: window(Window::Hour),
        day: window(Window::Day),
        week: window(Window::Week),
        budgets: forecasts(&ctx.view, offer, &accounts, now),
        unreachable_nodes: gathered.unreachable.iter().copied().map(NodeName).collect(),
    };
    Ok(json_ok(&answer))
}

fn spending(account: &AccountReport) -> Spending {
    let spent = units(account.shards.iter().map(|shard| shard.spent).sum());
    let used = account.shards.iter().fold(spent, |sum, shard| shard.reserved.saturating_add(sum));
    Spending { cap: account.cap, span: account.span, limit: account.limit, spent, used, pacer: account.pacer.clone() }
}

fn describe(
    catalog: &TenantCatalog,
    offer: OfferKey,
    window: Window,
    buckets: &[&Bucket],
    now: Timestamp,
) -> DeliveryWindow {
    let starts = (window.start(now).0..=now.0).step_by(window.bucket_ms() as usize);
    let mut series: BTreeMap<_, _> = starts.map(|start| (Timestamp(start), 0.0)).collect_by_insert();
    for bucket in buckets {
        let proposed = sum(bucket.of(offer), |fate| fate == Fate::Proposed);
        *series.entry(window.bucket_start(bucket.since)).or_default() += proposed.decisions;
    }

    let all = Bucket::sum(buckets.iter().copied());
    let counts = all.as_ref().map_or(&[][..], |all| all.of(offer));
    let total = sum(counts, |_| true);
    DeliveryWindow {
        since: all.as_ref().map(|all| iso(all.since)),
        sample: total.samples,
        decisions: total.decisions as u64,
        candidate: sum(counts, is_candidate).decisions as u64,
        proposed: sum(counts, |fate| fate == Fate::Proposed).decisions as u64,
        reasons: reasons(catalog, counts),
        series: series
            .into_iter()
            .map(|(from, proposed)| DeliveryBucket { from: iso(from), proposed: proposed as u64 })
            .collect(),
    }
}

/// Sums an offer's decision counts over the results (proposed, removed and so on) that `wanted` selects.
pub(super) fn sum(counts: &[((OfferKey, Fate), Count)], wanted: impl Fn(Fate) -> bool) -> Count {
    let mut sum = Count::default();
    counts.iter().filter(|((_, fate), _)| wanted(*fate)).for_each(|(_, count)| sum += *count);
    sum
}

/// Returns false if the offer was inactive, outside its schedule, or under an emergency exclusion.
pub(super) fn is_running(fate: Fate) -> bool {
    !matches!(fate, Fate::Removed(RemovalReason::Status | RemovalReason::Schedule | RemovalReason::EmergencyExcluded))
}

/// Returns true if the offer counted toward the funnel's `totalCandidates`.
fn is_candidate(fate: Fate) -> bool {
    is_running(fate) && !matches!(fate, Fate::Removed(RemovalReason::Inventory | RemovalReason::Creative))
}

/// Returns the reasons why an offer was not proposed, with their counts, most frequent first.
pub(super) fn reasons(catalog: &TenantCatalog, counts: &[((OfferKey, Fate), Count)]) -> Vec<DeliveryReason> {
    let words = Words { catalog, compact: false };
    let total = sum(counts, |_| true);
    let describe = |&((offer, fate), count): &((OfferKey, Fate), Count)| {
        let entry = match fate {
            Fate::Proposed => None,
            Fate::Withheld => words.with_reason(offer, "holdout", "the customer is in a holdout".into()),
            Fate::Removed(reason) => words.removed_entry(&Removed { offer, reason, pacing: None }),
            Fate::Other => words.with_reason(
                offer,
                "other",
                "other rules, caps or policies, which were too many to count separately".into(),
            ),
        }?;
        Some(DeliveryReason {
            stage: entry.stage.to_owned(),
            rule_id: entry.rule_id.map(str::to_owned),
            detail: entry.detail.into_owned(),
            is_candidate: is_candidate(fate),
            sample: count.samples,
            decisions: count.decisions as u64,
            share: super::number(f64::from(count.decisions) / f64::from(total.decisions)),
        })
    };

    let mut reasons: Vec<_> = counts.iter().filter_map(describe).collect();
    reasons.sort_dyn_by_key(|reason| std::cmp::Reverse(reason.decisions));
    reasons
}
