//! The types of a profile's export document.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::handlers::customers::listing::Properties;
use crate::handlers::customers::profiles::{Metrics, OptOutEntry, Rows, Values};
use crate::wire::history::expired_orders::ListedExpiredOrder;
use crate::wire::value::Number;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::handlers::customers) struct Export<'a> {
    pub(super) customer_id: &'a str,
    pub(super) exported_at: String,
    /// Time of the last recorded visit of a site's anonymous visitor. Absent for a known customer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_visit_at: Option<String>,
    /// True if the visitor has expired or was evicted, and has only its history and opt-outs left. Absent for a known customer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) dropped: Option<bool>,
    pub(super) attributes: Values<'a>,
    pub(super) segments: &'a [Arc<str>],
    pub(super) rows: Rows<'a>,
    pub(super) opt_outs: Vec<OptOutEntry<'a>>,
    /// Lifetime impression counts per channel, per category and overall, as contact policies use them.
    pub(super) contact_counts: Vec<Count<'a>>,
    pub(super) exposures: Vec<Shown<'a>>,
    /// Older exposures, of which only counts are kept.
    pub(super) earlier_exposures: Option<Earlier<'a>>,
    pub(super) outcomes: Vec<Outcome<'a>>,
    pub(super) last_positive_outcomes: Vec<At<'a>>,
    pub(super) caps: Vec<Cap<'a>>,
    pub(super) reservations: Vec<Held<'a>>,
    pub(super) policy_holds: Vec<PolicyHeld<'a>>,
    pub(super) mandatory: Option<Mandatory<'a>>,
    pub(super) withheld: Vec<At<'a>>,
    pub(super) decisions: Vec<Decision<'a>>,
    pub(super) idempotency_keys: Vec<Key<'a>>,
    /// Current values of the behavioral metrics.
    pub(super) metrics: Metrics<'a>,
    /// The stored aggregates from which the behavioral metrics are computed.
    pub(super) metric_series: Vec<SeriesEntry<'a>>,
    pub(super) experiments: Vec<Experiment<'a>>,
    /// Offers that were proposed in requests with a `pageKey`.
    pub(super) page_offers: Vec<Mark<'a>>,
    /// The ids of the offers for which the customer was given a personal code. This export does not have the code itself.
    pub(super) promotion_codes: Vec<&'a str>,
    /// The customer's recorded orders, with their refunds.
    pub(super) orders: Vec<Order>,
    /// The hashes of the orders that still count although they have expired, so that no import or merge counts them again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) expired_orders: Vec<ListedExpiredOrder>,
    /// The events without an order that a behavioral metric counts.
    pub(super) events: Vec<Event<'a>>,
    /// The customer's earlier ids that still determine experiment arms and creative variants.
    pub(super) bucketing_ids: Vec<&'a str>,
    /// The customer ids that were merged into this profile.
    pub(super) merged: Vec<Merged<'a>>,
    /// The stored traces of the customer's decisions, newest first.
    pub(super) traces: Vec<TraceEntry>,
}

/// Ids of the offer, creative, channel, placement and category of an exported entry. Unused fields are omitted.
#[derive(Default, schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedThing")]
#[serde(rename_all = "camelCase")]
pub(super) struct EntityIds<'a> {
    pub(super) offer_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) creative_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) channel_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) placement_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) category_id: Option<&'a str>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Shown<'a> {
    pub(super) at: String,
    #[serde(flatten)]
    pub(super) ids: EntityIds<'a>,
    /// The value that the impression was reported with, in the reporting currency.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<Number>,
    /// Always 1, because each impression has its own entry.
    pub(super) times: u32,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct At<'a> {
    pub(super) at: String,
    #[serde(flatten)]
    pub(super) ids: EntityIds<'a>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Count<'a> {
    #[serde(flatten)]
    pub(super) of: CountScope<'a>,
    pub(super) times: u64,
}

/// The entity whose impressions are counted, such as a channel or a category.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct CountScope<'a> {
    pub(super) scope: &'static str,
    pub(super) id: Option<&'a str>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Earlier<'a> {
    pub(super) until: String,
    pub(super) counts: Vec<Count<'a>>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outcome<'a> {
    pub(super) at: String,
    /// The time that the client reported, if it differs from `at`.
    pub(super) timestamp: Option<String>,
    pub(super) outcome: Option<&'a str>,
    #[serde(flatten)]
    pub(super) ids: EntityIds<'a>,
    /// The outcome's value in the reporting currency.
    pub(super) conversion_value: Option<Number>,
    /// The reported amount before currency conversion. Absent if its currency is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) original: Option<Original>,
    pub(super) over_cap: bool,
    pub(super) repeat: bool,
    pub(super) times: u32,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CapName<'a> {
    pub(super) cap_id: u32,
    pub(super) offer_id: Option<&'a str>,
    pub(super) key: Option<&'a str>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedCap")]
#[serde(rename_all = "camelCase")]
pub(super) struct Cap<'a> {
    #[serde(flatten)]
    pub(super) name: CapName<'a>,
    /// The confirmed uses, including those that the cap counts from before it was added or changed.
    pub(super) used: u64,
    #[serde(flatten)]
    pub(super) period: Option<Period>,
    /// For a rolling window: the times of the uses since the cap was added or changed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) used_at: Vec<String>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Period {
    pub(super) from: String,
    pub(super) until: String,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Held<'a> {
    #[serde(flatten)]
    pub(super) name: CapName<'a>,
    pub(super) decision: String,
    pub(super) rank: u16,
    pub(super) scope: &'static str,
    pub(super) amount: Number,
    pub(super) count_on: Option<&'a str>,
    pub(super) expires_at: String,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PolicyHeld<'a> {
    #[serde(flatten)]
    pub(super) of: CountScope<'a>,
    pub(super) decision: String,
    pub(super) rank: u16,
    pub(super) expires_at: String,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Mandatory<'a> {
    #[serde(flatten)]
    pub(super) day: Period,
    pub(super) offer_ids: Vec<Option<&'a str>>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Decision<'a> {
    pub(super) decision: String,
    pub(super) at: String,
    pub(super) answerable_until: String,
    /// The proposed offers, in rank order.
    pub(super) offer_ids: Vec<Option<&'a str>>,
    pub(super) outcomes: Vec<DecisionOutcome<'a>>,
    /// Ranks of the propositions whose reserved units were released.
    pub(super) lapsed_ranks: BTreeSet<u16>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedAnswer")]
pub(super) struct DecisionOutcome<'a> {
    pub(super) rank: u16,
    pub(super) outcome: Option<&'a str>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Key<'a> {
    /// XXH3-128 hash of the idempotency key.
    pub(super) key_hash: String,
    /// XXH3-64 hash of the request body.
    pub(super) body_hash: String,
    pub(super) until: String,
    /// Ids of the offers that a retry with this idempotency key returns.
    pub(super) offer_ids: Vec<Option<&'a str>>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SeriesEntry<'a> {
    pub(super) metric: Option<&'a str>,
    #[serde(flatten)]
    pub(super) ids: EntityIds<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) property: Option<&'a str>,
    pub(super) tallies: Vec<TallyEntry>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct TallyEntry {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) at: Option<String>,
    pub(super) count: u64,
    pub(super) sum: Number,
    pub(super) min: Number,
    pub(super) max: Number,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedExperiment")]
#[serde(rename_all = "camelCase")]
pub(super) struct Experiment<'a> {
    /// The experiment's key. Null if no flow was published with the experiment.
    pub(super) experiment_key: Option<&'a str>,
    pub(super) arm: &'static str,
    pub(super) moved: bool,
    /// The experiment's holdout percentage when the customer was enrolled, from 0 to 100.
    pub(super) holdout_percent: Number,
    /// The `champion_challenger` models that scored the customer at enrollment.
    pub(super) models: Vec<Side<'a>>,
    pub(super) offers: Vec<Opened<'a>>,
    pub(super) outcomes: Vec<Reaction<'a>>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedSide")]
#[serde(rename_all = "camelCase")]
pub(super) struct Side<'a> {
    /// The model's id. Null if the model was deleted.
    pub(super) model_id: Option<&'a str>,
    pub(super) champion_id: Option<&'a str>,
    pub(super) challenger_id: Option<&'a str>,
    /// The customer's arm: `champion` or `challenger`.
    pub(super) arm: &'static str,
    pub(super) moved: bool,
    /// The challenger model's percentage of customers when the customer was enrolled, from 0 to 100.
    pub(super) percent: Number,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Opened<'a> {
    pub(super) offer_id: Option<&'a str>,
    pub(super) at: String,
    pub(super) window_days: u16,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reaction<'a> {
    pub(super) offer_id: Option<&'a str>,
    pub(super) outcome: Option<&'a str>,
    pub(super) times: u32,
    pub(super) conversion_value: Number,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Merged<'a> {
    pub(super) customer_id: &'a str,
    pub(super) at: String,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TraceEntry {
    pub(super) id: String,
    pub(super) decided_at: String,
    pub(super) revision: u64,
    /// The signed trace. Null if it exceeds the export's size limit; fetch it with `GET /traces/{id}` instead.
    pub(super) trace: Option<String>,
}

/// An amount in the currency in which it was reported.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "OriginalAmount")]
pub(super) struct Original {
    pub(super) value: Number,
    pub(super) currency: String,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedOrder")]
#[serde(rename_all = "camelCase")]
pub(super) struct Order {
    /// Null for an imported outcome or event that has an `id`, but no order.
    pub(super) order_id: Option<String>,
    /// The order's value in the reporting currency, before refunds.
    pub(super) value: Option<Number>,
    /// The reported amount before currency conversion. Absent if its currency is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) original: Option<Original>,
    /// Empty while refunds wait for their order.
    pub(super) reports: Vec<Report>,
    pub(super) refunds: Vec<Refund>,
    /// The deadline for refunding the order.
    pub(super) until: String,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedRefund")]
#[serde(rename_all = "camelCase")]
pub(super) struct Refund {
    /// The `refundId`, or else the idempotency key.
    pub(super) refund_id: String,
    /// False if the refund waits for its order, does not fit it, or found nothing left to refund.
    pub(super) counted: bool,
    #[serde(flatten)]
    pub(super) report: Report,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedOrderReport")]
pub(super) struct Report {
    /// The outcome, or the type of the event.
    pub(super) name: String,
    /// One of `server`, `import`, `token` and `anonymous`.
    pub(super) source: &'static str,
    pub(super) at: String,
    /// The amount as it was sent. That of a refund is negative, or null for the rest of the order.
    pub(super) amount: Option<Number>,
    /// The properties that a metric reads.
    pub(super) properties: Properties,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedEvent")]
pub(super) struct Event<'a> {
    #[serde(flatten)]
    pub(super) report: Report,
    #[serde(flatten)]
    pub(super) ids: EntityIds<'a>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ExportedMark")]
#[serde(rename_all = "camelCase")]
pub(super) struct Mark<'a> {
    pub(super) hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) offer_id: Option<&'a str>,
    pub(super) until: String,
}
