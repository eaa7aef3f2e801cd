//! Plans the import of an impression, outcome or event from another system's history (docs/adr/0071).

use bincode::{Decode, Encode};

use crate::calendar::{Calendar, IsoDate};
use crate::catalog::outcomes::{IMPRESSION, REDEMPTION};
use crate::catalog::tenant::TenantCatalog;
use crate::keys::{
    CapKey, CategoryKey, ChannelKey, CreativeKey, CustomerId, Micros, OfferKey, OutcomeKey, PlacementKey, TenantId,
};
use crate::limits::PAST_PARTS_PER_COMMAND;
use crate::model::offer::CapScope;
use crate::model::settings::Sentiment;
use crate::model::settings::currency::Amount;
use crate::primitives::counting::{Window, cap_window};
use crate::profile::command::measuring::{EventKind, MetricEvent, feeds_of, metric_value};
use crate::profile::command::planning::counted_event;
use crate::profile::command::summary::{Exemptions, Summary};
use crate::profile::command::{CountEvent, Counted};
use crate::profile::ledger::event_log::EventBody;
use crate::profile::ledger::expired_keys::IdPeriod;
use crate::profile::ledger::expired_orders::ExpiredOrders;
use crate::profile::ledger::facts::{Basis, Claim, Order, OrderReport, Source};
use crate::profile::ledger::readings::{Export, ExportPosition};
use crate::profile::ledger::receipts::plain_digest;
use crate::profile::ledger::record_keys::{Identity, SummarizedId};
use crate::profile::records::{Dimensions, Uncounted};
use crate::profile::state::metrics::{Feed, Tally, Trigger};
use crate::profile::state::view::Instant;
use crate::profile::state::{Exposure, OutcomeRecord};
use crate::time::{CalendarFrame, DAY_MS, Day, Span, Timestamp};
use crate::value::Members;

/// The number of a summary's expired orders or ids that take as much room in a command as one record.
const HASHES_PER_PART: usize = 16;

/// One line of a history, with names resolved to keys.
#[derive(Clone, Debug)]
pub struct PastRequest<'a> {
    /// The hash by which a repeated import of the record is recognized.
    pub digest: u64,
    /// True if the line has nothing but a time of day and a place. The digest of such an impression follows from those.
    pub is_plain: bool,
    /// A hash of the fields that a correction can change; `None` if the record has no identity besides them.
    pub content: Option<u32>,
    /// The fingerprint of the customer id that the line names.
    pub scope: u32,
    /// The export that wrote the line.
    pub export: Option<Export>,
    /// The place of the line in that export.
    pub position: Option<ExportPosition>,
    /// True if the line removes its record.
    pub is_deleted: bool,
    /// True if the line has no record, but keeps those of earlier exports out, even of a profile that has none yet.
    pub had_history: bool,
    /// True if the line only says that the customer has no records.
    pub is_empty_history: bool,
    /// The time of the record, or the start of `day` in the tenant's time zone.
    pub at: Timestamp,
    /// The date of a record that has no time of day.
    pub day: Option<Day>,
    /// The order that the record reports or refunds. An empty id stands for a record that has only an `id` of its own.
    pub order: Option<OrderReport>,
    /// The name of the outcome, or the type of the event.
    pub kind: EventKind<'a>,
    /// The offer. An outcome has none only if its offer was deleted.
    pub offer: Option<OfferKey>,
    /// The offer's category at the time of the record; `None` for today's, unless the line has a `position`.
    pub category: Option<CategoryKey>,
    /// The creative that was shown.
    pub creative: Option<CreativeKey>,
    /// The channel.
    pub channel: Option<ChannelKey>,
    /// The placement.
    pub placement: Option<PlacementKey>,
    /// The value of the outcome or event.
    pub value: Option<Amount>,
    /// The properties of an event.
    pub properties: &'a Members,
    /// True if a holdout kept the outcome's offer from the customer.
    pub withheld: bool,
    /// The source for which the reports of the exporting system have counted the order.
    pub reported_by: Option<Source>,
    /// Present for an impression that an outcome has implied at the exporter: the end of that outcome's window.
    pub implied_until: Option<Timestamp>,
    /// True for the conversion of a redemption, which is worth whatever its order is.
    pub follows_order: bool,
    /// Present if the conversion or the refund did not count yet at the time of its export.
    pub waits_for: Option<Awaited>,
    /// Present if an exported order has several redemptions: the fingerprint of the id that has redeemed.
    pub redeemer: Option<u32>,
}

/// The fact without which an exported conversion or refund does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Awaited {
    /// An earlier contact with the offer whose coupon or product the order lists.
    Contact,
    /// A server's report of the order.
    Order,
}

/// A command that adds past records to one profile: all of them, or none. It changes no global cap, report or tally.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PastRecords {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The records, in any order.
    pub records: Vec<PastRecord>,
    /// The age in milliseconds at which the tenant's impressions and outcomes are dropped.
    pub history_ms: i64,

    /// The outcome types that end an offer's fatigue.
    pub(crate) positive_outcomes: Vec<OutcomeKey>,
}

impl PastRecords {
    /// Returns a command with its first record.
    pub fn new(catalog: &TenantCatalog, tenant: TenantId, customer: CustomerId, record: PastRecord) -> Self {
        let history_ms = catalog.quotas().history_ms();
        let positive = catalog.outcomes().iter().filter(|(_, outcome)| outcome.sentiment == Sentiment::Positive);
        let positive_outcomes = positive.map(|(_, outcome)| outcome.key).collect();

        PastRecords { tenant, customer, records: vec![record], history_ms, positive_outcomes }
    }

    /// Returns true if the command is small enough to take another record. O(records).
    pub fn has_room(&self) -> bool {
        let parts = |record: &PastRecord| {
            let hashes = record.summarized.listed().len() + record.summarized_ids.len();
            1 + record.caps.len() + record.feeds.len() + hashes / HASHES_PER_PART
        };
        self.records.iter().map(parts).sum::<usize>() < PAST_PARTS_PER_COMMAND
    }
}

/// An impression, outcome or event of the past, with the caps and metrics that count it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PastRecord {
    /// The time of the record. If it has only a date, the time at which that date begins.
    pub at: Timestamp,
    /// The date of a record that has no time of day. Such a record counts at noon in the customer's time zone.
    pub(crate) day: Option<Day>,
    pub(crate) digest: u64,
    pub(crate) content: Option<u32>,
    pub(crate) scope: u32,
    pub(crate) export: Option<Export>,
    pub(crate) position: Option<ExportPosition>,
    pub(crate) is_deleted: bool,
    pub(crate) had_history: bool,
    pub(crate) is_empty_history: bool,
    pub(crate) entry: PastEntry,
    /// The profile caps that count the record if it is in their window.
    pub(crate) caps: Vec<(CapKey, Window)>,
    /// Those of the `caps` whose period an export has given, so that it does not follow the customer's time zone.
    pub(crate) fixed_caps: Vec<CapKey>,
    /// The metrics that count the record if it is in their window.
    pub(crate) feeds: Vec<Feed>,
    /// The order that the record reports or refunds. Such a record becomes a fact instead of an entry.
    pub(crate) order: Option<Box<Order>>,
    /// The offer and the outcome of an order.
    pub(crate) claim: Option<Claim>,
    /// See [`PastRequest::implied_until`].
    pub(crate) implied_until: Option<Timestamp>,
    /// Present if the record [waits](PastRequest::waits_for): the end of the outcome window of its conversion.
    pub(crate) waits_until: Option<Timestamp>,
    /// True if the line has a [redeemer](PastRequest::redeemer).
    pub(crate) names_redeemer: bool,
    /// For the summary of an export: the orders that the export's summaries count.
    pub summarized: ExpiredOrders,
    /// For the summary of an export: the period of the records with an id that the export's summaries count.
    pub summarized_period: Option<IdPeriod>,
    /// For the summary of an export: the ids of the imported lines among those records.
    pub summarized_ids: Vec<SummarizedId>,
    /// The key by which a live call or another line is the same record; `None` for a line without an id.
    pub identity: Option<Identity>,
    /// True if the sender says that the line repeats none of the records for which it would be refused.
    pub is_distinct: bool,
}

/// The entry that a past record adds to its profile's history.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum PastEntry {
    /// The record is an order, or counts only in metrics.
    None,
    /// An impression, and its value.
    Impression(Exposure, Option<Micros>),
    /// An outcome, and whether it is positive.
    Outcome(OutcomeRecord, bool),
    Event(EventBody),
    Total(Total),
}

/// The numbers of a [`Summary`]. Its record names the cap or the metric.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) enum Total {
    Impressions(Counted, u32),
    CapUses(u32),
    /// The record has a feed with the tally's minimum, and one with its maximum.
    Metric(Tally),
}

impl PastRecord {
    /// Plans the record. `now` has the tenant's calendar. O(caps of the offer + metrics).
    pub fn plan(catalog: &TenantCatalog, request: PastRequest<'_>, now: &Instant) -> Self {
        let PastRequest {
            mut digest,
            is_plain,
            content,
            scope,
            export,
            position,
            is_deleted,
            had_history,
            is_empty_history,
            at,
            day,
            kind,
            offer,
            category,
            creative,
            channel,
            placement,
            value,
            properties,
            order,
            withheld,
            reported_by,
            implied_until,
            follows_order,
            waits_for,
            redeemer,
        } = request;
        // An export names each category.
        let category = category.or_else(|| catalog.category_of(offer.filter(|_| position.is_none())?));
        let mut entry = PastEntry::None;
        let mut claim = None;
        let mut caps = Vec::new();
        let mut feeds = Vec::new();
        if let EventKind::Outcome(word) = kind
            && let Some(outcome) = catalog.outcomes().get(word)
        {
            let offer = offer.unwrap_or(OfferKey::NONE);
            if !withheld {
                caps = profile_caps(catalog, (offer, placement), outcome.key, &now.frame);
            }
            let creative = creative.unwrap_or(CreativeKey::NONE);
            let channel = channel.unwrap_or(ChannelKey::NONE);
            let placement = placement.unwrap_or(PlacementKey::NONE);
            let shown = Dimensions { offer, category, creative, channel, placement };
            entry = if outcome.key == IMPRESSION {
                if is_plain {
                    digest = plain_digest(shown.at(at));
                }
                PastEntry::Impression(shown.at(at), value.map(|amount| amount.value))
            } else if order.is_some() {
                let uncounted = withheld.then_some(Uncounted::Holdout);
                let basis = match waits_for.filter(|_| order.as_ref().is_some_and(|order| order.refund.is_none())) {
                    None => Basis::Named,
                    Some(Awaited::Contact) => Basis::Mention,
                    Some(Awaited::Order) => Basis::Redemption(at),
                };
                claim = Some(Claim { uncounted, basis, ..Claim::new(shown, outcome.key, outcome.sentiment) });
                PastEntry::None
            } else {
                let record = OutcomeRecord { value, withheld, ..OutcomeRecord::new(at, shown, outcome.key) };
                PastEntry::Outcome(record, outcome.sentiment == Sentiment::Positive && !withheld)
            };
        }
        let mut order = order.filter(|_| entry == PastEntry::None).map(|report| {
            let (EventKind::Outcome(name) | EventKind::Event(name)) = kind;
            let offer = offer.filter(|_| matches!(kind, EventKind::Outcome(_)));
            Order::plan(catalog, &report, (name, offer, value), now.now)
        });
        let amount = value;
        let value = metric_value(amount, order.as_deref());
        let properties = Some(properties);
        let happening = MetricEvent { what: kind, value, offer, category, channel, placement, properties };
        feeds_of(catalog, &happening, Trigger::Itself, &mut feeds);
        if let Some(order) = &mut order {
            if claim.is_some_and(|claim| claim.outcome == REDEMPTION) {
                order.message.redeemer = redeemer.unwrap_or(scope);
                // The lines of two redeemers can have the same `refundId`, or the same `id` from an export.
                if order.is_refund() || redeemer.is_some() {
                    digest ^= u64::from(order.message.redeemer);
                }
            }

            order.message.keep_details(catalog, &happening);
            order.message.variant = digest;
            order.message.reported_by = reported_by;
            if follows_order && claim.is_some() && !order.is_refund() {
                order.message.follows_order = true;
                feeds.iter_mut().for_each(Feed::follow_order);
            }
            if order.id.is_empty() {
                order.hash = digest;
            }
        } else if matches!(kind, EventKind::Event(_)) {
            entry = PastEntry::Event(EventBody::of(catalog, &happening, amount));
        }

        let latest = at.plus_ms(if day.is_some() { 2 * DAY_MS } else { 0 }).min(now.now);
        caps.retain(|(_, window)| may_contain(*window, latest, now.now));
        feeds.retain(|feed| may_contain(feed.window, latest, now.now));
        PastRecord {
            digest,
            content,
            scope,
            export,
            position,
            is_deleted,
            had_history,
            is_empty_history,
            at,
            day,
            entry,
            caps,
            fixed_caps: Vec::new(),
            summarized: ExpiredOrders::default(),
            summarized_period: None,
            summarized_ids: Vec::new(),
            identity: None,
            is_distinct: false,
            feeds,
            order,
            claim,
            names_redeemer: redeemer.is_some(),
            implied_until,
            waits_until: waits_for.map(|_| now.now.plus_ms(catalog.outcome_window_ms())),
        }
    }

    /// Keeps the exempt caps and metrics from counting the record, and gives calendar caps their own periods.
    pub fn exempt(&mut self, exemptions: &Exemptions, now: Timestamp) {
        self.caps.retain(|(cap, _)| exemptions.caps.iter().all(|(_, exempt)| exempt != cap));
        self.feeds.retain(|feed| !exemptions.metrics.contains(&feed.metric));

        for (&(_, key), &period) in &exemptions.periods {
            let is_meant = |(cap, window): &mut (CapKey, Window)| *cap == key && matches!(window, Window::Calendar(_));
            let counts_record = self.caps.extract_if(.., is_meant).count() > 0;
            if counts_record && now < period.until {
                self.caps.push((key, Window::Calendar(period)));
                self.fixed_caps.push(key);
            }
        }
    }

    /// Makes a record that counts nothing so far stand for `summary`. O(caps of the offer).
    pub fn summarize(&mut self, catalog: &TenantCatalog, summary: Summary, now: &Instant) {
        let total = match summary {
            Summary::Impressions(counted, count) => Total::Impressions(counted, count),
            Summary::CapUses(offer, cap, count) => {
                let named = catalog.caps(offer).iter().filter(|known| known.cap == cap);
                self.caps = named.map(|cap| (cap.cap, cap_window(cap.per, cap.window, &now.frame))).collect();
                Total::CapUses(count)
            }
            Summary::Metric(metric, group, tally) => {
                let row = catalog.metrics().get(metric).filter(|row| row.body.is_counting());
                let feed = |number| Some(Feed::of(row?, Trigger::Itself, group.clone(), number));
                self.feeds = [tally.least, tally.most].into_iter().filter_map(feed).collect();
                Total::Metric(tally)
            }
        };
        self.entry = PastEntry::Total(total);
    }

    /// Returns the time at which the record counts. It is never after `now`.
    pub(crate) fn counts_at(&self, now: Timestamp) -> Timestamp {
        self.at.plus_ms(if self.day.is_some() { DAY_MS / 2 } else { 0 }).min(now)
    }

    /// Moves the record's date and calendar windows to the customer's `calendar`, whose current periods are `frame`.
    pub fn move_to(&mut self, calendar: &Calendar, frame: &CalendarFrame) {
        self.at = self.day.map_or(self.at, |day| calendar.start_of(IsoDate::Day(day.date())));
        for (_, window) in self.caps.iter_mut().filter(|(cap, _)| !self.fixed_caps.contains(cap)) {
            if let Window::Calendar(span) = window {
                *span = match span.until.since_ms(span.from) / DAY_MS {
                    ..4 => frame.day,
                    4..14 => frame.week,
                    14.. => frame.month,
                };
            }
        }
    }
}

/// Returns the offer's profile caps that count `outcome`, with their windows. Each impression had a decision.
fn profile_caps(
    catalog: &TenantCatalog,
    (offer, placement): (OfferKey, Option<PlacementKey>),
    outcome: OutcomeKey,
    frame: &CalendarFrame,
) -> Vec<(CapKey, Window)> {
    let counting = catalog.caps(offer).iter().filter(|cap| {
        let counted = counted_event(catalog, cap).map(|event| match event {
            CountEvent::Decision | CountEvent::Impression => IMPRESSION,
            CountEvent::Outcome(counted) => counted,
        });
        cap.scope == CapScope::Profile
            && counted == Some(outcome)
            && (cap.placement.is_none() || cap.placement == placement)
    });
    counting.map(|cap| (cap.cap, cap_window(cap.per, cap.window, frame))).collect()
}

/// Returns false if `at` is outside the window in every time zone. A customer can still be in the period before the tenant's.
fn may_contain(window: Window, at: Timestamp, now: Timestamp) -> bool {
    match window {
        Window::Calendar(Span { from, until }) => from.since_ms(at) < until.since_ms(from) + 5 * DAY_MS,
        Window::Lifetime | Window::Rolling { .. } => window.contains(at, now),
    }
}
