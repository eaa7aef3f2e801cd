//! `GET /profiles`: lists all profiles of a tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use proffer_cluster::requests::{Found, Listing, ProfileView};
use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::IMPRESSION;
use proffer_engine::keys::{CapKey, CategoryKey, CustomerId, Micros, OfferKey};
use proffer_engine::profile::apply::visitors::Visitors;
use proffer_engine::profile::command::summary::{CapOwners, Reconciliation, RecordId};
use proffer_engine::profile::ledger::event_log::EventBody;
use proffer_engine::profile::ledger::facts::{Basis, Candidate, Fact, RefundId, Source};
use proffer_engine::profile::ledger::readings::{ExportPosition, MergedIds};
use proffer_engine::profile::ledger::record_keys::{ExportKeys, Mark};
use proffer_engine::profile::state::Profile;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::customers::export::instant_of;
use crate::handlers::customers::moved_orders::{self, ListedMovedOrders};
use crate::handlers::customers::profiles::{Rows, Values, rows};
use crate::limits::{
    EXPIRED_IDS_PER_EXPORT, EXPIRED_IDS_PER_LINE, EXPIRED_ORDERS_PER_EXPORT, EXPIRED_ORDERS_PER_LINE, LISTED_BYTES_MAX,
    PROFILES_READ_AT_ONCE,
};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::history::expired_orders::{self, ListedExpiredOrder};
use crate::wire::history::record_keys::{ListedIdentity, ListedPeriod};
use crate::wire::history::summary::ListedSummary;
use crate::wire::history::write_position;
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
    /// With `history=true`: all impressions, events, orders and refunds, the outcomes of offers that still exist, and summaries.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    history: Vec<ListedRecord<'a>>,
    /// With `history=true`: a line for the customer if it has no history, and one for each id that was merged into it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    empty_histories: Vec<EmptyHistory<'a>>,
    /// With `history=true`: lines for the orders that the profile's ids remember from their merges.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    moved_orders: &'a [ListedMovedOrders],
}

/// A line of an import of history that has no record. It removes the records that earlier exports have brought for an id.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct EmptyHistory<'a> {
    customer_id: &'a str,
    /// A time at which the id had no records.
    timestamp: String,
    /// Always true.
    empty: bool,
    /// True if an earlier export may have had records of the id. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    had_history: bool,
    /// Present if the id is an alias of this customer.
    #[serde(skip_serializing_if = "Option::is_none")]
    merged_into: Option<&'a str>,
    exported_by: &'a str,
    exported_at: String,
    export_position: String,
}

/// An impression, outcome, event, order or refund, as a line of an import of history without its `customerId`.
#[derive(Clone, Default, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedRecord<'a> {
    timestamp: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'a str>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    event_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offer_id: Option<&'a str>,
    /// Identifies this tenant and its cluster, which refuses to import the record again.
    exported_by: &'a str,
    /// The page's `readAt`, by which an import tells a later export from an earlier one.
    exported_at: &'a str,
    /// The place of the record among those of its profile, by which an import tells a filtered file from a complete one.
    export_position: String,
    /// The offer's category at the time of the record.
    #[serde(skip_serializing_if = "Option::is_none")]
    category_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    creative_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    placement_id: Option<&'a str>,
    /// The value in `currency`, or else in the reporting currency. That of a refund is negative.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    currency: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    converted_value: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    order_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refund_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(flatten)]
    identity: ListedIdentity,
    #[serde(skip_serializing_if = "Option::is_none")]
    properties: Option<Properties>,
    /// True if a holdout kept the outcome's offer from the customer. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    withheld: bool,
    /// `server` or `page`: the sender for whom reports have counted the order. Absent for imported history.
    #[serde(skip_serializing_if = "Option::is_none")]
    reported_by: Option<&'static str>,
    /// For an impression that an outcome has implied: the time until which a view replaces it.
    #[serde(skip_serializing_if = "Option::is_none")]
    implied_until: Option<String>,
    /// True for the conversion of a redemption, whose value rises with that of its order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    follows_order: bool,
    /// `contact` or `order`: the fact without which this conversion or refund does not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<&'static str>,
    /// For one of an order's several redemptions, and for its refund: a hash of the id that has redeemed.
    #[serde(skip_serializing_if = "Option::is_none")]
    redeemer: Option<u32>,
    /// The periods of the calendar caps that began to count in a former time zone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cap_periods: Vec<ListedCapPeriod<'a>>,
    /// The keys of the offer's profile caps that have not counted the record.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exempt_caps: Vec<&'a str>,
    /// The metrics that select the record, but have not counted it in this form.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exempt_metrics: Vec<&'a str>,
    /// In place of a record: a total that the records do not explain, because some have aged or have lost their offer.
    #[serde(skip_serializing_if = "Option::is_none")]
    summary: Option<ListedSummary<'a>>,
    /// With `summary`: the expired orders that the customer's summaries count.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired_orders: Option<Vec<ListedExpiredOrder>>,
    /// With `summary`: the period of the records with an id that the customer's summaries count.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired_ids: Option<ListedPeriod>,
}

/// The period in which a calendar cap counts a record.
#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
struct ListedCapPeriod<'a> {
    /// The `key` of one of the offer's profile caps.
    cap: &'a str,
    from: String,
    until: String,
}

/// The properties of an event, by name.
#[derive(Clone, schemars::JsonSchema)]
#[schemars(inline)]
pub(super) struct Properties(#[schemars(with = "Values<'static>")] pub(super) Vec<(Arc<str>, Value)>);

impl serde::Serialize for Properties {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde::Serialize::serialize(&Values(&self.0), serializer)
    }
}

/// Returns an id of the tenant that no other cluster has. A restored cluster keeps the id, as it keeps the profiles.
pub(crate) fn exporter_id(ctx: &RequestContext) -> String {
    // The number tells a tenant from a deleted one of the same name.
    let name = CustomerId::new(format!("exporter {}", ctx.view.number));
    format!("{:016x}", ctx.handle().customer_hash(ctx.tenant(), &name))
}

/// Returns the impressions, outcomes, events, orders and refunds of a profile.
fn records<'a>(
    catalog: &'a TenantCatalog,
    profile: &ProfileView,
    stored: &Profile,
    keys: &mut ExportKeys,
) -> Vec<(RecordId, ListedRecord<'a>)> {
    let record = |at, outcome, offer, category| {
        let outcome = Some(catalog.outcomes().word(outcome)?);
        let offer_id = catalog.offers().id_of(offer);
        let category_id = category_id(catalog, category);
        Some(ListedRecord { timestamp: iso(at), outcome, offer_id, category_id, ..ListedRecord::default() })
    };

    let mut implied = stored.implied_impressions();
    let impressions = profile.impressions().enumerate().filter_map(|(index, (seen, value))| {
        let record = record(seen.at(), IMPRESSION, seen.offer, seen.category())?;
        let creative =
            catalog.creatives().get(seen.creative).filter(|row| Some(&*row.body.offer_id.0) == record.offer_id);
        let channel = catalog.channels().id_of(seen.channel);
        let placement_id = catalog.placements().id_of(seen.placement());
        let marks =
            [Mark::of_outcome(seen.at(), IMPRESSION, seen.offer, None), Mark::of_implied(seen.at(), seen.offer)];
        let identity = marks.into_iter().find_map(|mark| keys.take(seen.at(), mark)).into();
        let value = value.map(money);
        let creative_id = creative.map(|row| &*row.id);
        let implied_until = implied.remove(&(seen.offer, seen.at())).map(iso);
        Some((
            RecordId::Impression(index),
            ListedRecord { creative_id, channel, placement_id, value, implied_until, identity, ..record },
        ))
    });
    let impressions = Vec::from_iter(impressions);

    let outcomes = profile.interactions.iter().flat_map(|history| &history.outcomes);
    let outcomes = outcomes.enumerate().filter(|(_, of)| of.is_exported()).filter_map(|(index, of)| {
        let record = record(of.at, of.outcome, of.offer, of.category).filter(|record| record.offer_id.is_some())?;
        let channel = catalog.channels().id_of(of.channel);
        let placement_id = catalog.placements().id_of(of.placement);
        let value = of.value.map(|amount| amount.value);
        let identity = keys.take(of.at, Mark::of_outcome(of.at, of.outcome, of.offer, value)).into();
        let value = value.map(money);
        let withheld = of.withheld;
        Some((RecordId::Outcome(index), ListedRecord { channel, placement_id, value, withheld, identity, ..record }))
    });
    let outcomes = Vec::from_iter(outcomes);

    let mut of_orders = Vec::new();
    for order in profile.interactions.iter().flat_map(|history| history.orders.iter()) {
        // Without its offer, the refund of a code would cancel the whole order.
        let has_offer = |fact: &Fact| fact.message.offer.is_some_and(|offer| catalog.offers().get(offer).is_some());
        let facts =
            order.for_export().into_iter().enumerate().filter(|(_, fact)| !order.is_redemption() || has_offer(fact));
        let has_several = order.has_several_redemptions();
        for (number, fact) in facts {
            let waits_for = order.awaits_order(&fact).then_some("order");
            let redeemer = has_several.then_some(fact.message.redeemer);
            let follows_order = fact.follows_order();
            let identity = keys.take_of_fact(&order, &fact).into();
            let line = ListedRecord { waits_for, redeemer, follows_order, identity, ..line_of(catalog, fact, number) };
            let line = match order.id.is_empty() {
                true => ListedRecord { id: Some(format!("{:016x}", order.hash)), ..line },
                false => ListedRecord { order_id: Some(order.id.clone()), ..line },
            };
            of_orders.push((RecordId::Order(order.hash, number), line));
        }
    }

    let events = profile.interactions.iter().flat_map(|history| history.events.iter());
    let events = events.enumerate().map(|(index, event)| {
        let identity = keys.take(event.at, Mark::of_event(event.at, &event.body)).into();
        (RecordId::Event(index), ListedRecord { identity, ..line_of_event(catalog, event.at, event.body) })
    });

    of_orders.into_iter().chain(events).chain(impressions).chain(outcomes).collect()
}

/// Returns the conversions that a coupon, a product or a redemption points to, but that do not count yet.
fn waiting_claims<'a>(catalog: &'a TenantCatalog, profile: &Profile, keys: &mut ExportKeys) -> Vec<ListedRecord<'a>> {
    let mut lines = Vec::new();
    for order in profile.interactions.iter().flat_map(|history| history.orders.iter()) {
        for Candidate { claim, message, .. } in profile.waiting_claims(&order) {
            let (at, awaited) = match claim.basis {
                Basis::Redemption(at) => (Some(at), "order"),
                Basis::Named | Basis::Mention => (order.facts.first().map(|first| first.at), "contact"),
            };
            let Some(at) = at.filter(|_| catalog.offers().get(claim.shown.offer).is_some()) else { continue };

            let fact =
                Fact { source: Source::Server, at, message: message.clone(), claim: Some(*claim), feeds: Vec::new() };
            let identity = keys.take_of_fact(&order, &fact).into();
            let line = line_of(catalog, fact, 0);
            let id = Some(format!("{awaited}-{}", at.0));
            lines.push(ListedRecord {
                order_id: Some(order.id.clone()),
                id,
                waits_for: Some(awaited),
                withheld: false,
                identity,
                ..line
            });
        }
    }
    lines
}

/// Returns the lines from which an import gets the profile's records and counts. The profile has all records from `since` on.
fn history<'a>(
    catalog: &'a TenantCatalog,
    profile: &ProfileView,
    export: &'a Export,
    (since, now): (Timestamp, Timestamp),
) -> Vec<ListedRecord<'a>> {
    let at = instant_of(catalog, profile, now);
    let stored = profile.history();
    let Reconciliation { summaries, exemptions } = Reconciliation::of((catalog, &export.cap_owners), &stored, &at);

    let exempt = |(id, mut line): (RecordId, ListedRecord<'a>)| {
        let Some(from) = exemptions.get(&id) else { return line };
        let is_summary = line.summary.is_some();
        let offer_id = line.offer_id;
        let key_of = |&(offer, key): &(OfferKey, CapKey)| {
            let cap = catalog.caps(offer).iter().find(|cap| cap.cap == key)?;
            (is_summary || catalog.offers().id_of(offer) == offer_id).then_some(&*cap.key)
        };
        line.exempt_caps.extend(from.caps.iter().filter_map(key_of));
        for (cap, period) in from.periods.iter().filter_map(|(cap, period)| Some((key_of(cap)?, period))) {
            line.cap_periods.push(ListedCapPeriod { cap, from: iso(period.from), until: iso(period.until) });
        }

        let metrics = from.metrics.iter().filter_map(|key| catalog.metrics().get(*key));
        line.exempt_metrics.extend(metrics.map(|row| &*row.body.name));
        line
    };

    let mut keys = stored.interactions.as_ref().map(|history| history.export_keys()).unwrap_or_default();
    let records = records(catalog, profile, &stored, &mut keys);
    let waiting = waiting_claims(catalog, &stored, &mut keys);

    // Each summary names the orders and the ids, because an import may get any of them alone.
    let expired = stored.interactions.as_ref().map(|history| history.orders_without_facts()).unwrap_or_default();
    let limit = EXPIRED_ORDERS_PER_LINE.min(EXPIRED_ORDERS_PER_EXPORT / summaries.len().max(1));
    let expired = expired_orders::write(&expired.shortened(limit));

    let limit = EXPIRED_IDS_PER_LINE.min(EXPIRED_IDS_PER_EXPORT / summaries.len().max(1));
    let ids = keys.summarized_ids(since).into_iter().take(limit);
    let expired_ids = keys.expired(since).map(|period| ListedPeriod::new(period, ids));

    let summarize = |(index, (at, summary))| {
        let summary = Some(ListedSummary::of(catalog, summary)?);
        let expired_orders = Some(expired.clone());
        let expired_ids = expired_ids.clone();
        let line = ListedRecord { timestamp: iso(at), summary, expired_orders, expired_ids, ..ListedRecord::default() };
        Some((RecordId::Summary(index), line))
    };

    let summaries = summaries.into_iter().enumerate().filter_map(summarize);
    let lines = records.into_iter().chain(summaries).map(exempt).chain(waiting);
    lines.map(|line| ListedRecord { exported_by: &export.by, exported_at: &export.at, ..line }).collect()
}

/// Numbers the records of a profile, kind by kind. The profile has all of its records from the time `since` on.
fn set_positions(history: &mut [ListedRecord<'_>], since: Timestamp, merged: Option<MergedIds>) {
    let total = history.len() as u32;
    let mut kinds = BTreeMap::<_, Vec<usize>>::new();
    for (index, record) in history.iter().enumerate() {
        let kind = (record.outcome, record.event_type.clone(), record.offer_id, record.refund_id.is_some());
        kinds.entry(kind).or_default().push(index);
    }

    let mut kind = 0..0;
    for indexes in kinds.into_values() {
        kind = kind.end..kind.end + indexes.len() as u32;
        for (index, line) in indexes.into_iter().zip(kind.clone()) {
            let position = ExportPosition { line, kind: kind.clone(), total, since, merged };
            history[index].export_position = write_position(&position);
        }
    }
}

fn category_id(catalog: &TenantCatalog, category: Option<CategoryKey>) -> Option<&str> {
    catalog.categories().id_of(category?)
}

fn money(micros: Micros) -> Number {
    Number(micros.0 as f64 / 1e6)
}

fn line_of_event(catalog: &TenantCatalog, at: Timestamp, event: EventBody) -> ListedRecord<'_> {
    let EventBody { name, offer, category, channel, amount, properties } = event;
    let currency = amount.and_then(|amount| amount.currency);
    ListedRecord {
        timestamp: iso(at),
        event_type: Some(name),
        offer_id: offer.and_then(|offer| catalog.offers().id_of(offer)),
        category_id: category_id(catalog, category),
        channel: channel.and_then(|channel| catalog.channels().id_of(channel)),
        value: amount.map(|amount| money(amount.original)),
        currency: currency.map(|currency| currency.to_string()),
        converted_value: currency.and(amount).map(|amount| money(amount.value)),
        properties: (!properties.is_empty()).then_some(Properties(properties)),
        ..ListedRecord::default()
    }
}

/// Returns the line for the fact with this `number` in its order. An outcome whose type is gone becomes an event.
fn line_of(catalog: &TenantCatalog, fact: Fact, number: usize) -> ListedRecord<'_> {
    let line = line_of_event(catalog, fact.at, fact.event());
    let claim = fact.claim;
    let outcome = claim.and_then(|claim| catalog.outcomes().word(claim.outcome));

    let (refund_id, id) = match fact.message.refund {
        Some(RefundId::Given(id)) => (Some(id), None),
        Some(RefundId::Key(key)) => (None, Some(key)),
        // Two ids can have reported one order. With their times, the reports stay apart if the importer merges those ids.
        None => (None, Some(format!("{number}-{}", fact.at.0))),
    };

    ListedRecord {
        outcome,
        event_type: line.event_type.filter(|_| outcome.is_none()),

        placement_id: claim.and_then(|claim| catalog.placements().id_of(claim.shown.placement)),
        refund_id,
        id,
        withheld: outcome.and(claim).is_some_and(|claim| claim.is_withheld()),
        reported_by: fact.message.reported_by.map(|source| if source.is_page() { "page" } else { "server" }),
        ..line
    }
}

/// The `exportedBy` and the `exportedAt` of a page's history, and the caps that it may summarize.
struct Export {
    by: String,
    at: String,
    cap_owners: CapOwners,
}

impl Export {
    fn empty_history<'a>(&'a self, customer: &'a CustomerId, at: String, since: Timestamp) -> EmptyHistory<'a> {
        EmptyHistory {
            customer_id: &customer.0,
            timestamp: at.clone(),
            empty: true,
            had_history: true,
            merged_into: None,
            exported_by: &self.by,
            exported_at: at,
            export_position: write_position(&ExportPosition { line: 0, kind: 0..1, total: 1, since, merged: None }),
        }
    }
}

impl<'a> ListedProfile<'a> {
    /// Returns `None` if the profile was deleted after its id was listed.
    fn of(
        (found, moved_orders): &'a (Found, Vec<ListedMovedOrders>),
        export: Option<&'a Export>,
        now: Timestamp,
    ) -> Option<Self> {
        let profile = found.profile.as_ref().filter(|_| found.exists())?;

        // Orders may have expired under a shorter history than today's.
        let start = now.plus_ms(-found.view.catalog.quotas().history_ms());
        let last_expired = profile.interactions.as_ref().and_then(|history| history.expired_orders.last());
        let since = last_expired.map_or(start, |at| start.max(at.plus_ms(1)));

        let mut records = Vec::new();
        let mut empty_histories = Vec::new();
        if let Some(export) = export {
            records = history(&found.view.catalog, profile, export, (since, now));
            let merges = profile.interactions.iter().map(|history| &history.merges);
            set_positions(&mut records, since, MergedIds::of(merges.clone().flat_map(|merges| merges.joined())));

            // A merged id's line has the time of the merge, so it spares the records that the id has got since.
            let merged = merges.flat_map(|merges| merges.joined().map(|arrival| (arrival, merges.parent_of(arrival))));
            let merged = merged.map(|(arrival, parent)| EmptyHistory {
                merged_into: arrival.is_alias.then_some(&parent.map_or(&found.customer, |parent| &parent.from).0),
                ..export.empty_history(&arrival.from, iso(arrival.at), since)
            });
            let own = records.is_empty().then(|| EmptyHistory {
                had_history: profile.interactions.is_some(),
                ..export.empty_history(&found.customer, export.at.clone(), since)
            });
            empty_histories.extend(own.into_iter().chain(merged));
        }

        Some(ListedProfile {
            customer_id: &found.customer.0,
            visitor: profile.last_visit.is_some(),
            attributes: Values(&profile.attributes),
            segments: &profile.segments,
            rows: rows(&found.view.catalog, profile),
            history: records,
            empty_histories,
            moved_orders,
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

/// `GET /profiles?cursor&history&customerId`: lists a page of all profiles. The cursor names hash slots, so it stays valid while shards split.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let handle = ctx.handle();
    let tenant = ctx.tenant();
    let has_history = ctx.query.flag("history")?;
    let cursor = ctx.query.get("cursor").map_or(Some((Listing::WHOLE, None)), parse_cursor);
    let (at, last) =
        cursor.ok_or_else(|| Problem::invalid("/query/cursor", "must be the nextCursor of an earlier page"))?;

    let read_at = iso(handle.time()?);
    let export = has_history.then(|| Export {
        by: exporter_id(&ctx),
        at: read_at.clone(),
        cap_owners: CapOwners::of(&ctx.view.catalog),
    });
    let (customers, next) = match ctx.query.get("customerId") {
        Some(id) => (vec![CustomerId::new(id)], None),
        None => handle.customers(tenant, None, Visitors::All, at, ctx.deadline).await?,
    };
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
                profile.exposures = Default::default();
                profile.interactions = None;
            }
            let moved_orders = moved_orders::lines_of(&ctx, &one).await?;
            let one = (one, moved_orders);
            let listed = ListedProfile::of(&one, export.as_ref(), ctx.now());
            bytes += serde_json::to_vec(&listed).map_or(0, |json| json.len());
            found.push(one);
        }

        remaining = rest;
        if bytes >= LISTED_BYTES_MAX && !remaining.is_empty() {
            next_cursor = chunk.last().map(|last| format!("{}-{:x}", at.cursor(), hash_of(last)));
            break;
        }
    }

    let now = handle.time()?;
    let items = found.iter().filter_map(|one| ListedProfile::of(one, export.as_ref(), now)).collect();
    Ok(json_ok(&ProfilePage { items, next_cursor, read_at }))
}
