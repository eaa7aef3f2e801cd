//! The records of the decision log as JSON. Each type of record always has the same fields.

use std::collections::HashMap;
use std::sync::Arc;

use proffer_cluster::catalog::view::TenantView;
use proffer_cluster::client::decision_log::pages::LogEntry;
use proffer_engine::keys::{CustomerId, Micros, OfferKey};
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::command::decision::PropositionKind;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::records::{
    BudgetAlert, Dimensions, LogRecord, LoggedDecision, LoggedFeatures, LoggedOutcome, LoggedProposition, OutcomeKind,
    RecordBody,
};
use proffer_engine::time::{Day, SECOND_MS, Timestamp};
use proffer_engine::value::Value;
use serde::{Serialize, Serializer};

use crate::context::app::App;
use crate::tokens::recommendation::{Token, TokenArm, TokenProposition, customer_hash};
use crate::wire::answer::empty_reason;
use crate::wire::value::{Json, Number, looks_like};

/// The values of a record's `type`.
pub const TYPES: [&str; 9] =
    ["proposition", "outcome", "release", "merge", "erasure", "alert", "watermark", "gap", "rejection"];

/// The type of a column in a table of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// Text with few distinct values.
    Label,
    /// Text that differs in most records.
    Text,
    /// An ISO 8601 instant with milliseconds.
    Time,
    /// A whole number.
    Integer,
    /// A floating-point number.
    Float,
    /// A number with at most six decimals.
    Decimal,
    /// True or false.
    Boolean,
    /// A list or an object.
    Json,
}

/// The fields of all types of record except `day`, as the columns of one table.
pub const COLUMNS: &[(ColumnType, &[&str])] = &[
    (ColumnType::Text, &["id"]),
    (ColumnType::Label, &["type"]),
    (ColumnType::Time, &["time"]),
    (ColumnType::Text, &["customerId", "customerHash", "decisionId", "recommendationId"]),
    (ColumnType::Integer, &["rank"]),
    (ColumnType::Label, &["offerId", "offerName", "categoryId", "creativeId", "channelId", "channel", "placementId"]),
    (ColumnType::Label, &["placement", "source", "siteId", "sourceDay", "kind"]),
    (ColumnType::Float, &["score", "propensity", "probability"]),
    (ColumnType::Label, &["model", "decisionFlowKey", "experiment", "arm", "emptyReason"]),
    (ColumnType::Integer, &["catalogRevision"]),
    (ColumnType::Text, &["traceId"]),
    (ColumnType::Json, &["attributes", "features", "withheldOfferIds"]),
    (ColumnType::Label, &["outcome", "linkedOutcome", "notCountedReason", "ignoredReason", "currency"]),
    (ColumnType::Time, &["clientTime"]),
    (ColumnType::Text, &["orderId"]),
    (ColumnType::Decimal, &["value", "ignoredValue", "revenue", "spend"]),
    (ColumnType::Boolean, &["counted", "implied", "repeat", "late", "overCap", "exceedsOrder"]),
    (ColumnType::Json, &["ranks"]),
    (ColumnType::Integer, &["units"]),
    (ColumnType::Text, &["fromCustomerId", "fromCustomerHash"]),
    (ColumnType::Label, &["alert", "cap", "unit"]),
    (ColumnType::Float, &["limit", "spent"]),
    (ColumnType::Time, &["from", "until"]),
    (ColumnType::Boolean, &["affectsOutcomes"]),
    (ColumnType::Text, &["messageId"]),
    (ColumnType::Label, &["event", "reason"]),
];

/// One record of the decision log.
#[derive(schemars::JsonSchema)]
#[schemars(rename = "DecisionLogRecord")]
#[expect(dead_code, reason = "only the schema is used")]
pub struct LogItem<'a> {
    /// A unique id, which is the same in every delivery of the record.
    id: &'a str,
    #[schemars(flatten)]
    head: Head<'a>,
}

#[derive(schemars::JsonSchema, Serialize)]
struct Head<'a> {
    /// The time of the record. In a watermark, the time before which all records have been delivered.
    time: &'a str,
    /// The day of the record in the tenant's time zone. Reports count the record on this day.
    day: &'a str,
    #[serde(flatten)]
    content: Content<'a>,
}

#[derive(schemars::JsonSchema, Serialize)]
#[schemars(inline)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
#[expect(
    clippy::large_enum_variant,
    reason = "an item lives only until it is written, and a box would allocate for each"
)]
enum Content<'a> {
    /// One offer of a decision, or a decision without an offer.
    Proposition(#[schemars(with = "Proposition")] Decision<'a>),
    /// An impression, a click, a conversion, a refund or another outcome.
    Outcome(Outcome<'a>),
    /// A caller has released the reserved units of a decision.
    Release {
        #[serde(flatten)]
        customer: Customer<'a>,
        decision_id: Hex,
        /// The ranks that the caller named. An empty list stands for all propositions that were not shown.
        ranks: &'a [u16],
        /// The number of released reservations.
        units: u32,
    },
    /// The profile `fromCustomerId` was merged into the profile `customerId`.
    Merge {
        #[serde(flatten)]
        customer: Customer<'a>,
        from_customer_id: &'a str,
        from_customer_hash: Hex,
    },
    /// A customer was erased. Delete your copies of the records with this hash that are later than `from` and not later
    /// than `until`. The other records with this hash belong to other users of the same device.
    Erasure { customer_hash: Hex, from: String, until: String },
    /// A budget or another global cap is spent or at risk.
    Alert {
        /// `budgetSpent`, `budgetLow`, `budgetEndsEarly` or `budgetStaysUnused`.
        alert: &'static str,
        offer_id: Option<&'a str>,
        offer_name: Option<&'a str>,
        /// The key of the cap.
        cap: &'a str,
        /// The unit of `limit` and `spent`: `money` or `count`.
        unit: &'static str,
        limit: Number,
        spent: Number,
    },
    /// All records before this record's time have been delivered.
    Watermark,
    /// Records of a period may be missing.
    Gap {
        /// The start of the period; null if it is not known.
        from: Option<String>,
        until: String,
        /// True if counted outcomes may be among them. Otherwise only decisions that took nothing may be.
        affects_outcomes: bool,
    },
    /// A message from Segment's or RudderStack's SDK was rejected, in whole or in part.
    Rejection {
        #[serde(flatten)]
        customer: Customer<'a>,
        message_id: &'a str,
        /// The name of a `track` message's event, or else the type of the message. Null if neither could be read.
        event: Option<&'a str>,
        /// The `order_id` of a server's message; otherwise null.
        order_id: Option<&'a str>,
        reason: &'a str,
    },
}

#[derive(Clone, Copy, schemars::JsonSchema, Serialize)]
#[serde(rename_all = "camelCase")]
struct Customer<'a> {
    /// The id of the customer's profile. Null for a web page's call that reached no profile.
    customer_id: Option<&'a str>,
    /// A keyed hash of `customerId`. An `erasure` record names a customer by it.
    customer_hash: Option<Hex>,
}

#[derive(schemars::JsonSchema, Serialize)]
#[schemars(inline)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Source<'a> {
    /// The kind of caller: `server` with an API key, `token` for a web page with a token, or `anonymous` for any other page.
    pub(crate) source: &'static str,
    /// The site of a web page. Null for a server.
    pub(crate) site_id: Option<&'a str>,
}

/// An offer and the place where it is shown. Names come from the current catalog, and are null for deleted entities.
#[derive(Default, schemars::JsonSchema, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OfferPlace<'a> {
    pub(crate) offer_id: Option<&'a str>,
    pub(crate) offer_name: Option<&'a str>,
    pub(crate) category_id: Option<&'a str>,
    pub(crate) creative_id: Option<&'a str>,
    pub(crate) channel_id: Option<&'a str>,
    /// The name of the channel.
    pub(crate) channel: Option<&'a str>,
    pub(crate) placement_id: Option<&'a str>,
    /// The key of the placement, or else its name.
    pub(crate) placement: Option<&'a str>,
}

/// The parts of a proposition. They are written one by one, because the first two repeat in many records.
#[derive(schemars::JsonSchema)]
#[schemars(inline, description = "")]
#[expect(dead_code, reason = "only the schema is used")]
struct Proposition<'a> {
    #[schemars(flatten)]
    decision: Decision<'a>,
    #[schemars(flatten)]
    place: OfferPlace<'a>,
    #[schemars(flatten)]
    choice: Choice<'a>,
}

#[derive(schemars::JsonSchema, Serialize)]
#[serde(rename_all = "camelCase")]
struct Decision<'a> {
    #[serde(flatten)]
    customer: Customer<'a>,
    #[serde(flatten)]
    source: Source<'a>,
    /// The id of the decision. With `rank`, it joins a proposition and its outcomes.
    decision_id: Option<Hex>,
    /// The `recommendationId` of the decision's answer.
    recommendation_id: Option<String>,
    decision_flow_key: Option<&'a str>,
    /// The key of the customer's experiment.
    experiment: Option<&'a str>,
    /// The customer's arm in the experiment: `treatment` or `control`.
    arm: Option<&'static str>,
    catalog_revision: u64,
    /// The id for `GET /traces/{id}`, if the decision was traced.
    trace_id: Option<Hex>,
    /// The values of the tenant's `loggedAttributes` at the time of the decision.
    attributes: Attributes<'a>,
}

#[derive(schemars::JsonSchema, Serialize)]
#[serde(rename_all = "camelCase")]
struct Choice<'a> {
    /// The rank in the answer, from 1. Null in a record without an offer.
    rank: Option<u16>,
    /// `regular`, `mandatory` or `fallback`; `empty` or `holdout` in a record without an offer.
    kind: &'static str,
    /// The score that ranking used.
    score: Option<f64>,
    /// The estimated chance that the customer responds.
    propensity: Option<f64>,
    /// The chance that this offer gets this rank, given the offers before it. Null under Thompson sampling.
    probability: Option<f64>,
    /// The key of the model that gave the propensity.
    model: Option<&'a str>,
    /// The values of the features in the tenant's `trainingData`, by expression. Null if none were logged.
    features: Option<Features<'a>>,
    /// The reason why the answer has no offer.
    empty_reason: Option<&'static str>,
    /// The offers that a held-out customer would have got.
    withheld_offer_ids: Option<Vec<&'a str>>,
    /// The money that the proposition took from the offer's budget.
    spend: Number,
}

#[derive(schemars::JsonSchema, Serialize)]
#[schemars(inline)]
#[serde(rename_all = "camelCase")]
struct Outcome<'a> {
    #[serde(flatten)]
    customer: Customer<'a>,
    /// The decision of the proposition. Null if the caller named only an offer.
    decision_id: Option<Hex>,
    rank: Option<u16>,
    #[serde(flatten)]
    place: OfferPlace<'a>,
    #[serde(flatten)]
    source: Source<'a>,
    /// The day on which `source` reported the outcome. A refund or correction has the source and day of the order that it changes.
    source_day: String,
    /// The key of the outcome, `refund`, `value_ignored`, or a later change: `correction`, `linked`, `unlinked`,
    /// `impression_withdrawn`, `conversion_withdrawn` or `refund_withdrawn`.
    outcome: Option<&'a str>,
    /// In a `linked` or `unlinked` record, the outcome type that the proposition has gained or lost.
    linked_outcome: Option<&'a str>,
    /// The reason why reports do not count the outcome.
    not_counted_reason: Option<&'static str>,
    /// The currency of `value`.
    currency: Option<String>,
    /// The `timestamp` that the caller sent.
    client_time: Option<String>,
    order_id: Option<&'a str>,
    /// The value that the caller sent. It is negative for a refund.
    value: Option<Number>,
    /// The value that a limit of the site kept out of `revenue`, in the reporting currency.
    ignored_value: Option<Number>,
    /// That limit: `maxValue`, `ordersPerDay`, or `capShare` for the caller's share of a global cap.
    ignored_reason: Option<&'static str>,
    /// The change of the offer's revenue, in the reporting currency.
    revenue: Number,
    /// The change of the money that the offer's budget has spent.
    spend: Number,
    /// True if reports count the outcome.
    counted: bool,
    /// True for an impression that a decision or another outcome implied.
    implied: bool,
    /// True if the proposition or the order already had this outcome.
    repeat: bool,
    /// True if the proposition's reservation had expired or been released.
    late: bool,
    /// True if a cap had no unit left.
    over_cap: bool,
    /// True if a refund exceeded the rest of its order.
    exceeds_order: bool,
}

/// A 64-bit number as 16 hexadecimal digits, because many readers of JSON round large numbers.
#[derive(Clone, Copy)]
struct Hex(u64);

struct Attributes<'a>(&'a [(Arc<str>, Value)]);

/// The logged features of a decision, for one of its offers.
struct Features<'a>(&'a LoggedFeatures, OfferKey);

looks_like! {
Features<'_> => {"type": "object"},
    Hex => {"type": "string", "pattern": "^[0-9a-f]{16}$"},
    Attributes<'_> => {"type": "object"},
}

impl Serialize for Hex {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let digits: [u8; 16] =
            std::array::from_fn(|place| b"0123456789abcdef"[(self.0 >> (60 - 4 * place)) as usize & 15]);
        serializer.serialize_str(str::from_utf8(&digits).expect("the digits are ASCII"))
    }
}

impl Serialize for Attributes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, Json(value))))
    }
}

impl Serialize for Features<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer
            .collect_map(self.0.of(self.1).into_iter().flatten().map(|(expression, value)| (expression, Json(value))))
    }
}

/// Converts micro-units to currency units.
pub(crate) fn money(Micros(micros): Micros) -> Number {
    Number(micros as f64 / 1e6)
}

/// Formats an instant in UTC, always with three decimals, so that the texts sort by time.
fn instant(at: Timestamp) -> String {
    let at = jiff::Timestamp::from_millisecond(at.0).unwrap_or(jiff::Timestamp::MAX);
    jiff::fmt::temporal::DateTimePrinter::new().precision(Some(3)).timestamp_to_string(&at)
}

impl<'a> OfferPlace<'a> {
    pub(crate) fn new(view: &'a TenantView, of: Dimensions) -> Self {
        let catalog = &*view.catalog;
        let placement = catalog.placements().get(of.placement).map(|row| &row.body);
        OfferPlace {
            offer_id: catalog.offers().id_ever(of.offer),
            offer_name: offer_name(view, of.offer),
            category_id: of.category.and_then(|key| catalog.categories().id_ever(key)),
            creative_id: catalog.creatives().id_ever(of.creative),
            channel_id: catalog.channels().id_ever(of.channel),
            channel: catalog.channels().get(of.channel).map(|row| row.body.name.as_str()),
            placement_id: catalog.placements().id_ever(of.placement),
            placement: placement.map(|body| body.key.as_deref().unwrap_or(&body.name)),
        }
    }
}

impl<'a> Source<'a> {
    pub(crate) fn new(view: &'a TenantView, source: Trust) -> Self {
        let site_id = source.site().and_then(|site| view.catalog.sites().id_ever(site));
        Source { source: source.kind().as_str(), site_id }
    }
}

fn offer_name(view: &TenantView, offer: OfferKey) -> Option<&str> {
    Some(&view.catalog.offers().get(offer)?.body.name)
}

/// Appends the fields of an object to `json`, each after a comma.
fn push_members(object: &impl Serialize, json: &mut Vec<u8>) {
    let start = json.len();
    serde_json::to_writer(&mut *json, object).expect("records can be written");
    json[start] = b',';
    json.pop();
}

/// Writes the entries of a page as [`LogItem`]s.
pub(super) struct Renderer<'a> {
    pub(super) app: &'a App,
    pub(super) view: &'a TenantView,
}

impl<'a> Renderer<'a> {
    /// Appends each item to `json` on a new line, followed by a comma.
    pub(super) fn write(&self, entries: &'a [LogEntry], json: &mut Vec<u8>) {
        let mut date = (Day(0), Day(0).date().to_string());
        let mut head = Vec::new();
        let mut places = HashMap::<Dimensions, Vec<u8>>::new();

        for entry @ LogEntry { id, record, items, .. } in entries {
            let Some(content) =
                record.as_ref().map_or(Some(Content::Watermark), |record| self.content(record, entry.is_committed_gap))
            else {
                continue;
            };

            let day = self.day(entry);
            if date.0 != day {
                date = (day, day.date().to_string());
            }
            head.clear();
            push_members(&Head { time: &instant(entry.time), day: &date.1, content }, &mut head);

            for index in items.clone() {
                // An id has no character that needs an escape.
                json.extend_from_slice(b"\n{\"id\":\"");
                json.extend_from_slice(id.as_bytes());
                if index > 0 {
                    json.push(b'-');
                    serde_json::to_writer(&mut *json, &index).expect("numbers can be written");
                }
                json.push(b'"');
                json.extend_from_slice(&head);

                if let Some(LogRecord { body: RecordBody::Decision { decision, spend, .. }, .. }) = record {
                    if let Some(chosen) = decision.propositions.get(index as usize) {
                        let place = places.entry(chosen.dimensions).or_default();
                        if place.is_empty() {
                            push_members(&OfferPlace::new(self.view, chosen.dimensions), place);
                        }
                        json.extend_from_slice(place);
                    } else {
                        push_members(&self.channel_of(decision), json);
                    }
                    push_members(&self.choice(decision, spend, index as usize), json);
                }
                json.extend_from_slice(b"},");
            }
        }
    }

    fn day(&self, entry: &LogEntry) -> Day {
        match entry.record.as_ref().map(|record| &record.body) {
            Some(RecordBody::Decision { day, .. }) => *day,
            Some(RecordBody::Outcome(outcome)) => outcome.day,
            _ => self.view.snapshot.calendar().day_at(entry.time),
        }
    }

    fn hash(&self, customer: &CustomerId) -> Hex {
        Hex(self.app.handle.customer_hash(&self.view.tenant, customer))
    }

    fn customer(&self, record: &'a LogRecord) -> Customer<'a> {
        let customer = record.customer.as_ref();
        Customer { customer_id: customer.map(|id| &*id.0), customer_hash: customer.map(|id| self.hash(id)) }
    }

    /// Returns the content that all items of a record share; `None` for a trace.
    fn content(&self, record: &'a LogRecord, is_committed: bool) -> Option<Content<'a>> {
        let customer = self.customer(record);
        Some(match &record.body {
            RecordBody::Outcome(outcome) => Content::Outcome(self.outcome(customer, outcome)),
            RecordBody::Release { decision, ranks, units } => {
                Content::Release { customer, decision_id: Hex(decision.0), ranks, units: *units }
            }
            RecordBody::Merge(from) => {
                Content::Merge { customer, from_customer_id: &from.0, from_customer_hash: self.hash(from) }
            }
            RecordBody::Erasure(id) => {
                Content::Erasure { customer_hash: Hex(id.hash), from: instant(id.after), until: instant(id.through) }
            }
            RecordBody::Alert(alert) => self.alert(alert),
            RecordBody::Gap(span) => Content::Gap {
                from: (span.from > Timestamp(0)).then(|| instant(span.from)),
                until: instant(span.until),
                affects_outcomes: is_committed,
            },
            RecordBody::Decision { source, decision, .. } => {
                Content::Proposition(self.decision(record, customer, *source, decision))
            }
            RecordBody::Rejected(of) => Content::Rejection {
                customer,
                message_id: &of.message_id,
                event: of.event.as_deref(),
                order_id: of.order.as_deref(),
                reason: &of.reason,
            },
            RecordBody::Trace { .. } => return None,
        })
    }

    fn alert(&self, alert: &'a BudgetAlert) -> Content<'a> {
        let amount = |units: u64| Number(units as f64 / if alert.is_money { 1e6 } else { 1.0 });
        Content::Alert {
            alert: alert.kind.as_str(),
            offer_id: self.view.catalog.offers().id_ever(alert.offer),
            offer_name: offer_name(self.view, alert.offer),
            cap: &alert.cap,
            unit: if alert.is_money { "money" } else { "count" },
            limit: amount(alert.limit),
            spent: amount(alert.spent),
        }
    }

    /// Signs the decision's `recommendationId` again. It is the text that the caller got, unless the signing key has changed.
    fn recommendation_id(&self, record: &LogRecord, decision: &LoggedDecision) -> Option<String> {
        let shown =
            |&LoggedProposition {
                 dimensions: Dimensions { offer, creative, channel, placement, .. }, kind, ..
             }| { TokenProposition { offer, creative, channel, placement, kind } };
        Some(self.app.config.token_keys.seal(Token {
            tenant: record.tenant.clone(),
            customer: decision.facts.alias_hash.unwrap_or(customer_hash(record.customer.as_ref()?)),
            decision: decision.id,
            at: record.at,
            expires_at: record.at.plus_ms(i64::from(decision.facts.window_seconds) * SECOND_MS),
            revision: decision.facts.revision,
            flow: decision.facts.flow,
            arm: TokenArm::new(decision.facts.arm.as_ref().map(|(_, is_control)| *is_control)),
            propositions: decision.propositions.iter().map(shown).collect(),
            ghosts: decision.ghosts.clone(),
            feature_bins: decision.feature_bins.clone(),
            currency: decision.facts.currency,
        }))
    }

    fn decision(
        &self,
        record: &LogRecord,
        customer: Customer<'a>,
        source: Trust,
        decision: &'a LoggedDecision,
    ) -> Decision<'a> {
        let flows = self.view.catalog.flows();
        Decision {
            customer,
            source: Source::new(self.view, source),
            decision_id: customer.customer_id.map(|_| Hex(decision.id.0)),
            recommendation_id: self.recommendation_id(record, decision),
            decision_flow_key: decision.facts.flow.and_then(|(key, _)| Some(flows.get(key)?.body.key.as_str())),
            experiment: decision.facts.arm.as_ref().map(|(key, _)| key.as_str()),
            arm: decision.facts.arm.as_ref().map(|(_, is_control)| if *is_control { "control" } else { "treatment" }),
            catalog_revision: decision.facts.revision.0,
            trace_id: decision.facts.is_traced.then_some(Hex(decision.id.0)),
            attributes: Attributes(&decision.facts.attributes),
        }
    }

    /// Returns the place of an item without an offer.
    fn channel_of(&self, decision: &LoggedDecision) -> OfferPlace<'a> {
        let channels = self.view.catalog.channels();
        OfferPlace {
            channel_id: decision.facts.channel.and_then(|key| channels.id_ever(key)),
            channel: decision.facts.channel.and_then(|key| Some(channels.get(key)?.body.name.as_str())),
            ..OfferPlace::default()
        }
    }

    /// Describes a decision's item number `index`. The item after the last proposition has no offer.
    fn choice(&self, decision: &'a LoggedDecision, spend: &[(u16, Micros)], index: usize) -> Choice<'a> {
        let catalog = &*self.view.catalog;
        let chosen = decision.propositions.get(index);
        let rank = chosen.map(|_| index as u16 + 1);
        let selection = chosen.map(|chosen| chosen.selection);
        let is_holdout = chosen.is_none() && !decision.ghosts.is_empty();
        let withheld = decision.ghosts.iter().filter_map(|ghost| catalog.offers().id_ever(ghost.offer));
        let model =
            |key| catalog.models().get(key).and_then(|row| row.body.key.as_deref()).or(catalog.models().id_ever(key));

        Choice {
            rank,
            kind: match chosen.map(|chosen| chosen.kind) {
                Some(PropositionKind::Regular) => "regular",
                Some(PropositionKind::Mandatory) => "mandatory",
                Some(PropositionKind::Fallback) => "fallback",
                None if is_holdout => "holdout",
                None => "empty",
            },
            score: chosen.map(|chosen| chosen.score),
            propensity: selection.and_then(|selection| selection.propensity),
            probability: selection.map_or(Some(1.0), |selection| selection.probability),
            model: selection.and_then(|selection| model(selection.model?)),
            features: decision.facts.features.as_deref().zip(chosen).and_then(|(logged, chosen)| {
                logged.of(chosen.dimensions.offer).map(|_| Features(logged, chosen.dimensions.offer))
            }),
            empty_reason: decision.facts.empty.filter(|_| chosen.is_none()).map(empty_reason),
            withheld_offer_ids: is_holdout.then(|| withheld.collect()),
            spend: money(spend.iter().find(|(of, _)| Some(*of) == rank).map_or(Micros(0), |(_, spend)| *spend)),
        }
    }

    fn outcome(&self, customer: Customer<'a>, outcome: &'a LoggedOutcome) -> Outcome<'a> {
        let (decision, rank): (Option<DecisionId>, _) = outcome.proposition.unzip();
        let linked = match outcome.kind {
            OutcomeKind::Linked(key) | OutcomeKind::Unlinked(key) => Some(key),
            _ => None,
        };

        Outcome {
            customer,
            decision_id: decision.map(|id| Hex(id.0)),
            rank,
            place: OfferPlace::new(self.view, outcome.dimensions),
            source: Source::new(self.view, outcome.origin.source),
            source_day: outcome.origin.day.date().to_string(),
            outcome: match outcome.kind {
                OutcomeKind::Reported(key) => self.view.catalog.outcomes().word(key),
                OutcomeKind::Refund | OutcomeKind::RedemptionRefund => Some("refund"),
                OutcomeKind::Correction => Some("correction"),
                OutcomeKind::WithdrawnConversion => Some("conversion_withdrawn"),
                OutcomeKind::WithdrawnClick => Some("click_withdrawn"),
                OutcomeKind::WithdrawnRefund => Some("refund_withdrawn"),
                OutcomeKind::WithdrawnImpression => Some("impression_withdrawn"),
                OutcomeKind::Linked(_) => Some("linked"),
                OutcomeKind::Unlinked(_) => Some("unlinked"),
                OutcomeKind::IgnoredValue => Some("value_ignored"),
            },
            linked_outcome: linked.and_then(|key| self.view.catalog.outcomes().word(key)),
            not_counted_reason: outcome.uncounted.map(|reason| reason.as_str()),
            currency: outcome.value.and_then(|value| value.currency).map(|currency| currency.to_string()),
            client_time: outcome.client_time.map(instant),
            order_id: outcome.order.as_deref(),
            value: outcome.value.map(|value| money(value.original)),
            ignored_value: outcome.ignored_by.and(outcome.value).map(|value| money(value.value)),
            ignored_reason: outcome.ignored_by.map(|limit| limit.as_str()),
            revenue: money(outcome.revenue),
            spend: money(outcome.spend),
            counted: outcome.uncounted.is_none() && outcome.kind != OutcomeKind::IgnoredValue && linked.is_none(),
            implied: outcome.is_implied,
            repeat: outcome.flags.repeat,
            late: outcome.flags.late,
            over_cap: outcome.flags.over_cap,
            exceeds_order: outcome.flags.exceeds_order,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_types_and_columns_are_those_of_the_schema() {
        let schema = schemars::schema_for!(LogItem<'_>).to_value();
        let variants = schema["oneOf"].as_array().unwrap();
        let types: Vec<_> =
            variants.iter().map(|variant| variant["properties"]["type"]["const"].as_str().unwrap()).collect();
        assert_eq!(types, TYPES);
        let members =
            variants.iter().chain([&schema]).flat_map(|variant| variant["properties"].as_object().unwrap().keys());
        let columns = COLUMNS.iter().flat_map(|(_, names)| names.iter().copied()).chain(["day"]);
        assert_eq!(members.map(String::as_str).collect::<BTreeSet<_>>(), columns.collect());
    }
}
