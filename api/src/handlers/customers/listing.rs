//! `GET /profiles`: lists all profiles of a tenant.

use std::sync::Arc;

use futures_util::future::try_join_all;
use proffer_cluster::requests::{Found, Listing, ProfileView};
use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::{IMPRESSION, OPT_OUT};
use proffer_engine::keys::CustomerId;
use proffer_engine::limits::{INTERACTIONS_PER_PROFILE, PAST_RECORDS_PER_PROFILE};
use xxhash_rust::xxh3::xxh3_64;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::customers::profiles::{Rows, Values, rows};
use crate::limits::{LISTED_BYTES_MAX, PROFILES_READ_AT_ONCE};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::value::Number;

/// A page of a tenant's profiles. It may be empty although more pages follow.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ProfilePage<'a> {
    /// The profiles of this page, in no useful order.
    items: Vec<ListedProfile<'a>>,
    /// Cursor of the next page; null on the last page.
    next_cursor: Option<String>,
    /// The cluster's time just before the page was read.
    read_at: String,
}

/// A profile without its opt-outs.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedProfile<'a> {
    customer_id: &'a str,
    /// True for the temporary profile of a site's visitor.
    visitor: bool,
    attributes: Values<'a>,
    segments: &'a [Arc<str>],
    rows: Rows<'a>,
    /// With `history=true`: the impressions and outcomes of offers that still exist.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    history: Vec<ListedRecord<'a>>,
}

/// An impression or outcome, as a line of an import of history without its `customerId`.
#[derive(Clone, Default, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedRecord<'a> {
    timestamp: String,
    outcome: &'a str,
    offer_id: &'a str,
    /// Identifies this tenant and its cluster, which refuses to import the record again.
    exported_by: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    creative_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    placement_id: Option<&'a str>,
    /// The value in the reporting currency, before partial refunds.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Number>,
}

/// Returns an id of the tenant that no other cluster has. A restored cluster keeps the id, as it keeps the profiles.
pub(crate) fn exporter_id(ctx: &RequestContext) -> String {
    // The number tells a tenant from a deleted one of the same name.
    let name = CustomerId::new(format!("exporter {}", ctx.view.number));
    format!("{:016x}", ctx.handle().customer_hash(ctx.tenant(), &name))
}

/// Returns the impressions and outcomes of a profile that caps and policies count.
fn history<'a>(catalog: &'a TenantCatalog, profile: &ProfileView, exported_by: &'a str) -> Vec<ListedRecord<'a>> {
    let record = |at, outcome, offer| {
        let outcome = catalog.outcomes().word(outcome)?;
        let offer_id = catalog.offers().id_of(offer)?;
        Some(ListedRecord { timestamp: iso(at), outcome, offer_id, exported_by, ..ListedRecord::default() })
    };

    let impressions = profile.exposures.iter().filter_map(|seen| {
        let record = record(seen.at(), IMPRESSION, seen.offer)?;
        let creative = catalog.creatives().get(seen.creative).filter(|row| row.body.offer_id.0 == record.offer_id);
        let channel = catalog.channels().id_of(seen.channel);
        let placement_id = catalog.placements().id_of(seen.placement());
        Some(ListedRecord { creative_id: creative.map(|row| &*row.id), channel, placement_id, ..record })
    });

    let outcomes = profile.interactions.iter().flat_map(|history| &history.outcomes);
    let counted = outcomes.filter(|of| !of.repeat && !of.is_refund && ![IMPRESSION, OPT_OUT].contains(&of.outcome));
    let outcomes = counted.filter_map(|of| {
        let value = of.value.map(|amount| Number(amount.value.0 as f64 / 1e6));
        let times = (of.times.saturating_sub(of.refunded) as usize).min(INTERACTIONS_PER_PROFILE);
        Some(std::iter::repeat_n(ListedRecord { value, ..record(of.at, of.outcome, of.offer)? }, times))
    });

    impressions.chain(outcomes.flatten()).take(PAST_RECORDS_PER_PROFILE).collect()
}

impl<'a> ListedProfile<'a> {
    /// Returns `None` if the profile was deleted after its id was listed.
    fn of(found: &'a Found, exporter: &'a str) -> Option<Self> {
        let profile = found.profile.as_ref()?;
        Some(ListedProfile {
            customer_id: &found.customer.0,
            visitor: profile.last_visit.is_some(),
            attributes: Values(&profile.attributes),
            segments: &profile.segments,
            rows: rows(&found.view.catalog, profile),
            history: history(&found.view.catalog, profile, exporter),
        })
    }
}

/// Splits a cursor into its hash slots and, if a page ended inside them, the hash of that page's last id.
fn parse_cursor(cursor: &str) -> Option<(Listing, Option<u64>)> {
    match cursor.split_once('-') {
        Some((slot, last)) => Some((Listing::parse(slot)?, Some(u64::from_str_radix(last, 16).ok()?))),
        None => Some((Listing::parse(cursor)?, None)),
    }
}

/// Cursors end up in access logs, so they hold a hash instead of the customer id.
fn hash_of(customer: &CustomerId) -> u64 {
    xxh3_64(customer.0.as_bytes())
}

/// `GET /profiles?cursor&history`: lists a page of all profiles. The cursor names hash slots, so it stays valid while shards split.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let handle = ctx.handle();
    let tenant = ctx.tenant();
    let has_history = ctx.query.flag("history")?;
    let cursor = ctx.query.get("cursor").map_or(Some((Listing::WHOLE, None)), parse_cursor);
    let (at, last) =
        cursor.ok_or_else(|| Problem::invalid("/query/cursor", "must be the nextCursor of an earlier page"))?;

    let read_at = iso(handle.time()?);
    let exporter = exporter_id(&ctx);
    let (customers, next) = handle.customers(tenant, None, true, at, ctx.deadline).await?;
    // If the last id is gone, the slots are read from their start: a repeated profile is better than a lost one.
    let done = last.and_then(|last| customers.iter().position(|customer| hash_of(customer) == last));
    let mut remaining = &customers[done.map_or(0, |index| index + 1)..];

    let mut found = Vec::new();
    let mut bytes = 0;
    let mut next_cursor = next.map(Listing::cursor);
    while !remaining.is_empty() {
        let (chunk, rest) = remaining.split_at(remaining.len().min(PROFILES_READ_AT_ONCE));
        let reads = chunk.iter().map(|customer| handle.find_profile(tenant, customer, ctx.deadline));
        for mut one in try_join_all(reads).await? {
            if let Some(profile) = one.profile.as_mut().filter(|_| !has_history) {
                (profile.exposures, profile.interactions) = (Vec::new(), None);
            }
            bytes += serde_json::to_vec(&ListedProfile::of(&one, &exporter)).map_or(0, |json| json.len());
            found.push(one);
        }

        remaining = rest;
        if bytes >= LISTED_BYTES_MAX && !remaining.is_empty() {
            next_cursor = chunk.last().map(|last| format!("{}-{:x}", at.cursor(), hash_of(last)));
            break;
        }
    }

    let items = found.iter().filter_map(|one| ListedProfile::of(one, &exporter)).collect();
    Ok(json_ok(&ProfilePage { items, next_cursor, read_at }))
}
