//! Derives the inputs to metrics from events and the catalog. The leader plans them; `apply` counts them.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::calendar::Calendar;
use crate::catalog::caps::effective_window;
use crate::catalog::outcomes::IMPRESSION;
use crate::catalog::tenant::TenantCatalog;
use crate::codec::encode;
use crate::expr::meter::condition_steps;
use crate::expr::{Meter, Spender, readable};
use crate::keys::{CategoryKey, ChannelKey, CustomerId, MetricKey, Micros, OfferKey, PlacementKey, TenantId};
use crate::limits::{EVENT_STEPS_MAX, METRIC_GROUP_BYTES};
use crate::model::filter::{Combinator, FilterCondition, FilterGroup, FilterTerm};
use crate::model::metric::{Aggregation, BehavioralMetric, Dimension, PROPERTIES, VALUE};
use crate::model::offer::CapPer;
use crate::model::settings::currency::Amount;
use crate::model::{Entity, Status};
use crate::primitives::counting::{Window, cap_window};
use crate::profile::command::planning::Occurrence;
use crate::profile::command::{Event, Idempotency, Respond, ShardOp, Take};
use crate::profile::ledger::event_log::EventBody;
use crate::profile::ledger::facts::{Message, Order, OrderReport};
use crate::profile::state::Profile;
use crate::profile::state::metrics::{Feed, Group, GroupRef, MetricUpdates, Metrics, Trigger, aggregate};
use crate::profile::state::view::Instant;
use crate::time::{CalendarFrame, DAY_MS, HOUR_MS, Timestamp};
use crate::value::{Members, Value};

/// The largest absolute number that metrics aggregate. An event with a larger number affects only count metrics.
pub const NUMBER_MAX: f64 = 1e12;

/// A customer event as the caller reported it, with names resolved to keys.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct EventRequest {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The event type.
    pub event_type: String,
    /// The event's value; at most [`NUMBER_MAX`] in absolute terms.
    pub value: Option<Amount>,
    /// The offer that the event is about.
    pub offer: Option<OfferKey>,
    /// The channel that the event happened on.
    pub channel: Option<ChannelKey>,
    /// The event's properties, by name.
    pub properties: Members,
    /// The order or refund that the call reports, if any.
    pub order: Option<OrderReport>,
    /// The time of the event by the caller's clock; `None` for now.
    pub at: Option<Timestamp>,
}

/// An event or outcome, with the fields that metrics filter and group by.
pub(super) struct MetricEvent<'a> {
    pub(super) what: EventKind<'a>,
    pub(super) value: Option<Micros>,
    pub(super) offer: Option<OfferKey>,
    pub(super) category: Option<CategoryKey>,
    pub(super) channel: Option<ChannelKey>,
    pub(super) placement: Option<PlacementKey>,
    pub(super) properties: Option<&'a Members>,
}

/// The name under which metrics count an occurrence.
#[derive(Clone, Copy, Debug)]
pub enum EventKind<'a> {
    /// An outcome with this name.
    Outcome(&'a str),
    /// An event of this type.
    Event(&'a str),
}

/// Converts a number to rounded micro-units; `None` if it exceeds [`NUMBER_MAX`].
pub fn micros(number: f64) -> Option<Micros> {
    (libm::fabs(number) <= NUMBER_MAX).then(|| Micros(libm::round(number * 1e6) as i64))
}

/// Returns the `value` that metrics read. A refund without an amount gives 0; `apply` gets its value from the order.
pub(super) fn metric_value(amount: Option<Amount>, order: Option<&Order>) -> Option<Micros> {
    let is_refund = order.is_some_and(Order::is_refund);
    amount.map(|amount| amount.value).or(is_refund.then_some(Micros(0)))
}

/// Returns the operation that records an outcome, with its metric updates. O(metrics).
pub fn measure_respond(catalog: &TenantCatalog, profile: Option<&Profile>, mut respond: Respond) -> ShardOp {
    let value = metric_value(respond.value, respond.order.as_deref());
    let happening = |what| MetricEvent {
        what: EventKind::Outcome(what),
        value,
        offer: Some(respond.offer),
        category: respond.category,
        channel: Some(respond.channel).filter(|channel| *channel != ChannelKey::NONE),
        placement: Some(respond.placement).filter(|placement| *placement != PlacementKey::NONE),
        properties: None,
    };

    // An outcome may imply an impression, and a view may add its value to an implied one. Only `apply` knows.
    let mut feeds = Vec::new();
    if respond.outcome != IMPRESSION || value.is_some() {
        let implied = MetricEvent { value: None, ..happening("impression") };
        feeds_of(catalog, &implied, Trigger::Impression(0), &mut feeds);
    }
    if let Some(word) = catalog.outcomes().word(respond.outcome) {
        feeds_of(catalog, &happening(word), Trigger::Itself, &mut feeds);
    }

    if !feeds.is_empty() {
        respond.metrics = MetricUpdates { feeds, deleted: gone(catalog, profile) };
    }
    ShardOp::Respond(Box::new(respond))
}

/// Returns the metrics that count a stored outcome or an implied impression.
pub(super) fn feeds_of_occurrence(catalog: &TenantCatalog, occurrence: Occurrence) -> Vec<Feed> {
    let Occurrence { shown, outcome, value, follows_order } = occurrence;
    let Some(name) = catalog.outcomes().word(outcome) else { return Vec::new() };
    let happening = MetricEvent {
        what: EventKind::Outcome(name),
        value: value.or(follows_order.then_some(Micros(0))),
        offer: Some(shown.offer),
        category: shown.category,
        channel: Some(shown.channel).filter(|channel| *channel != ChannelKey::NONE),
        placement: Some(shown.placement).filter(|placement| *placement != PlacementKey::NONE),
        properties: None,
    };

    let mut feeds = Vec::new();
    let trigger = if outcome == IMPRESSION { Trigger::Impression(0) } else { Trigger::Itself };
    feeds_of(catalog, &happening, trigger, &mut feeds);
    if !follows_order {
        return feeds;
    }

    // A metric that filters by the value counts only if the order's amount is known.
    let filters = |feed: &Feed| catalog.metrics().get(feed.metric)?.body.filters.as_ref();
    feeds.retain(|feed| {
        value.is_some() || filters(feed).is_none_or(|filters| !filters_by(filters, &|field| field == VALUE))
    });

    feeds.iter_mut().for_each(Feed::follow_order);
    feeds
}

impl Feed {
    /// Lets a feed of the value count the amount of its order, to which the order's contribution limits it.
    pub(super) fn follow_order(&mut self) {
        if self.is_value {
            self.number = Micros(i64::MAX);
        }
    }
}

/// Returns the operation that records a decision, with the metric updates of its implied impressions.
/// O(metrics · propositions).
pub fn measure_take(catalog: &TenantCatalog, profile: Option<&Profile>, mut take: Box<Take>) -> ShardOp {
    let mut feeds = Vec::new();
    for (proposition, rank) in take.propositions.iter().zip(1..).filter(|(shown, _)| shown.implied_impression) {
        let shown = MetricEvent {
            what: EventKind::Outcome("impression"),
            value: None,
            offer: Some(proposition.offer),
            category: proposition.category,
            channel: Some(proposition.channel).filter(|channel| *channel != ChannelKey::NONE),
            placement: Some(proposition.placement).filter(|placement| *placement != PlacementKey::NONE),
            properties: None,
        };
        feeds_of(catalog, &shown, Trigger::Impression(rank), &mut feeds);
    }
    if !feeds.is_empty() {
        take.metrics = MetricUpdates { feeds, deleted: gone(catalog, profile) };
    }
    ShardOp::Take(take)
}

/// Returns the costliest metric if filtering the event's properties would exceed [`EVENT_STEPS_MAX`], else `None`.
pub fn metric_over_budget(catalog: &TenantCatalog, request: &EventRequest) -> Option<Spender> {
    fn pay(meter: &Meter, filters: &FilterGroup, properties: &Members) -> bool {
        filters.conditions.iter().all(|term| match term {
            FilterTerm::Group(group) => pay(meter, group, properties),
            FilterTerm::Condition(condition) => {
                let actual = condition.field.strip_prefix(PROPERTIES).and_then(|name| properties.get(name));
                actual.is_none_or(|actual| meter.spend(condition_steps(actual, &condition.value)))
            }
        })
    }
    let meter = Meter::new(EVENT_STEPS_MAX);
    let mut listening = catalog
        .metrics()
        .iter()
        .filter(|row| row.body.is_counting() && row.body.events.iter().any(|word| **word == *request.event_type));
    let is_paid = listening.all(|row| {
        meter.charge(Spender::Metric(row.key), || {
            row.body.filters.iter().all(|filters| pay(&meter, filters, &request.properties))
        })
    });
    meter.top_spender().filter(|_| !is_paid)
}

/// Returns the command that records an event, with its metric updates. O(metrics).
pub fn measure_event(
    catalog: &TenantCatalog,
    profile: Option<&Profile>,
    request: &EventRequest,
    idempotency: Idempotency,
    at: &Instant,
) -> Box<Event> {
    let category = request.offer.and_then(|offer| catalog.category_of(offer));
    let reported = (&*request.event_type, None, request.value);
    let mut order = request.order.as_ref().map(|report| Order::plan(catalog, report, reported, at.now));
    let happening = MetricEvent {
        what: EventKind::Event(&request.event_type),
        value: metric_value(request.value, order.as_deref()),
        offer: request.offer,
        category,
        channel: request.channel,
        placement: None,
        properties: Some(&request.properties),
    };
    let mut feeds = Vec::new();
    feeds_of(catalog, &happening, Trigger::Itself, &mut feeds);
    if let Some(order) = &mut order {
        order.message.keep_details(catalog, &happening);
    }

    let is_refund = order.as_deref().is_some_and(Order::is_refund);
    let past = request.at.filter(|past| *past < at.now && !is_refund);
    feeds.retain(|feed| past.is_none_or(|past| feed.window.contains(past, at.now)));
    let tenant = request.tenant.clone();
    let customer = request.customer.clone();
    let is_stored = order.is_none() && !feeds.is_empty();
    let body = is_stored.then(|| EventBody::of(catalog, &happening, request.value));
    let metrics = MetricUpdates { feeds, deleted: gone(catalog, profile) };
    Box::new(Event { tenant, customer, idempotency, record_key: None, order, body, metrics, at: past })
}

impl EventBody {
    /// Returns the parts of an event that metrics read, so that an export can print them.
    pub(super) fn of(catalog: &TenantCatalog, event: &MetricEvent<'_>, amount: Option<Amount>) -> Self {
        let (EventKind::Outcome(name) | EventKind::Event(name)) = event.what;
        let listening = || catalog.metrics().iter().filter(|row| row.body.events.iter().any(|own| own == name));
        let properties = event.properties.into_iter().flatten();
        let read = properties.filter(|(name, _)| listening().any(|row| reads_property(&row.body, name)));

        let properties = read.map(|(name, value)| (name.clone(), value.clone())).collect();
        EventBody {
            name: name.to_owned(),
            offer: event.offer,
            category: event.category,
            channel: event.channel,
            amount,
            properties,
        }
    }
}

impl Message {
    /// Adds the parts of an event that metrics read.
    pub(super) fn keep_details(&mut self, catalog: &TenantCatalog, event: &MetricEvent<'_>) {
        EventBody {
            offer: self.offer,
            category: self.category,
            channel: self.channel,
            properties: self.properties,
            ..
        } = EventBody::of(catalog, event, self.amount);
        self.variant = xxh3_64(&encode(&(self.offer, self.channel, &self.properties)));
    }
}

/// Returns true if any condition reads a field for which `is_wanted` returns true.
fn filters_by(filters: &FilterGroup, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    filters.conditions.iter().any(|term| match term {
        FilterTerm::Group(group) => filters_by(group, is_wanted),
        FilterTerm::Condition(condition) => is_wanted(&condition.field),
    })
}

/// Returns true if the metric aggregates, groups or filters by the property `name`.
fn reads_property(metric: &BehavioralMetric, name: &str) -> bool {
    let is_property = |field: &str| field.strip_prefix(PROPERTIES) == Some(name);
    is_property(&metric.field)
        || metric.group_by.iter().any(|by| matches!(by, Dimension::Property(own) if own.as_str() == name))
        || metric.filters.as_ref().is_some_and(|filters| filters_by(filters, &is_property))
}

/// Returns each active metric with its value at the instant `at`: one value, or one for each group that has counts.
pub fn values<'a>(
    catalog: &'a TenantCatalog,
    metrics: Option<&'a Metrics>,
    at: &'a Instant,
) -> impl Iterator<Item = (&'a BehavioralMetric, Vec<(&'a Group, Value)>)> {
    static WHOLE: Group = Group { offer: None, category: None, channel: None, property: None };
    let active = catalog.metrics().iter().filter(|row| row.body.status == Status::Active);
    active.map(move |row| {
        let of = |group: &'a Group| {
            let tally = metrics.and_then(|known| {
                known.tally(row.key, row.body.generation, &GroupRef::of(group), at.now, row.body.window_in(&at.frame))
            });
            (group, tally)
        };
        let worth = |tally| aggregate(row.body.aggregation, tally);
        if row.body.group_by.is_empty() {
            return (&row.body, vec![(&WHOLE, worth(of(&WHOLE).1))]);
        }
        let series = metrics.map_or(&[][..], Metrics::series).iter().filter(|series| series.metric == row.key);
        let counted = series.map(|series| of(&series.group)).filter(|(_, tally)| tally.is_some());
        (&row.body, counted.map(|(group, tally)| (group, worth(tally))).collect())
    })
}

/// Returns the deleted metrics that the profile still has series of. A metric that is newer than `catalog` does not
/// count as deleted.
pub(crate) fn gone(catalog: &TenantCatalog, profile: Option<&Profile>) -> Vec<MetricKey> {
    let series = profile.and_then(Profile::metrics).map_or(&[][..], |metrics| metrics.series());
    let is_known = |metric: &MetricKey| catalog.metrics().next_key().is_none_or(|next| *metric < next);
    let is_gone = |metric: &MetricKey| is_known(metric) && catalog.metrics().get(*metric).is_none();
    let mut gone: Vec<MetricKey> = series.iter().map(|series| series.metric).filter(is_gone).collect();
    gone.dedup();
    gone
}

pub(super) fn feeds_of(catalog: &TenantCatalog, happening: &MetricEvent<'_>, trigger: Trigger, feeds: &mut Vec<Feed>) {
    for row in catalog.metrics().iter().filter(|row| row.body.is_counting()) {
        let metric = &row.body;
        let (listens, word) = match happening.what {
            EventKind::Outcome(word) => (&metric.outcomes, word),
            EventKind::Event(word) => (&metric.events, word),
        };
        if !listens.iter().any(|known| known == word) {
            continue;
        }
        let passes = metric.filters.as_ref().is_none_or(|filters| passes(catalog, happening, filters));
        let Some((number, group)) = number_of(happening, metric).zip(group_of(happening, metric)).filter(|_| passes)
        else {
            continue;
        };
        feeds.push(Feed::of(row, trigger, group, number));
    }
}

impl BehavioralMetric {
    /// Returns the window that the metric's readers see. `frame` gives the customer's current day, week and month.
    pub fn window_in(&self, frame: &CalendarFrame) -> Window {
        cap_window(self.per, effective_window(self.per, self.window), frame)
    }

    /// Returns the window in which the metric keeps occurrences. It holds the current calendar period of every time zone.
    pub(super) fn kept_window(&self) -> Window {
        let days = match (self.kept_ms(), self.per) {
            (Some(ms), _) => return Window::Rolling { ms },
            (None, CapPer::Lifetime | CapPer::Hours(_)) => return Window::Lifetime,
            (None, CapPer::Day) => 1,
            (None, CapPer::Week) => 7,
            (None, CapPer::Month) => 31,
        };
        // A clock change can make a period up to two hours longer.
        Window::Rolling { ms: days * DAY_MS + 2 * HOUR_MS }
    }
}

impl Feed {
    /// Returns the update of one group of a metric by `number`.
    pub(super) fn of(
        row: &Entity<MetricKey, BehavioralMetric>,
        trigger: Trigger,
        group: Group,
        number: Micros,
    ) -> Self {
        let metric = &row.body;
        let window = metric.kept_window();
        let is_value = metric.aggregation != Aggregation::Count && metric.field == VALUE;
        Feed { trigger, metric: row.key, generation: metric.generation, group, number, is_value, window }
    }
}

/// Returns the number that the metric aggregates; `None` if there is no such number.
fn number_of(happening: &MetricEvent<'_>, metric: &BehavioralMetric) -> Option<Micros> {
    if metric.aggregation == Aggregation::Count {
        return Some(Micros(0));
    }
    match metric.field.strip_prefix(PROPERTIES) {
        Some(name) => happening.properties?.get(name)?.as_number().and_then(micros),
        None => happening.value,
    }
}

/// Returns the group that the occurrence counts in; `None` if it lacks a value that the metric groups by.
fn group_of(happening: &MetricEvent<'_>, metric: &BehavioralMetric) -> Option<Group> {
    let mut group = Group::default();
    for by in &metric.group_by {
        match by {
            Dimension::Offer => group.offer = Some(happening.offer?),
            Dimension::Category => group.category = Some(happening.category?),
            Dimension::Channel => group.channel = Some(happening.channel?),
            Dimension::Property(name) => {
                let word = readable(happening.properties?.get(name.as_str())?)?;
                group.property = Some(Some(word).filter(|word| (1..=METRIC_GROUP_BYTES).contains(&word.len()))?.into());
            }
        }
    }
    Some(group)
}

fn passes(catalog: &TenantCatalog, happening: &MetricEvent<'_>, filters: &FilterGroup) -> bool {
    let mut terms = filters.conditions.iter().map(|term| match term {
        FilterTerm::Group(group) => passes(catalog, happening, group),
        FilterTerm::Condition(condition) => holds(catalog, happening, condition),
    });
    match filters.combinator {
        Combinator::And => terms.all(|holds| holds),
        Combinator::Or => terms.any(|holds| holds),
    }
}

fn holds(catalog: &TenantCatalog, happening: &MetricEvent<'_>, condition: &FilterCondition) -> bool {
    let id = |id: Option<&String>| id.map_or(Value::Null, Value::text);
    let actual = match condition.field.as_str() {
        "type" => match happening.what {
            EventKind::Outcome(word) | EventKind::Event(word) => Value::text(word),
        },
        VALUE => happening.value.map_or(Value::Null, |value| Value::Number(value.0 as f64 / 1e6)),
        "offerId" => id(happening.offer.and_then(|key| catalog.offers().get(key)).map(|row| &row.id)),
        "categoryId" => id(happening.category.and_then(|key| catalog.categories().get(key)).map(|row| &row.id)),
        "channel" => id(happening.channel.and_then(|key| catalog.channels().get(key)).map(|row| &row.body.name)),
        "placementId" => id(happening.placement.and_then(|key| catalog.placements().get(key)).map(|row| &row.id)),
        property => {
            let name = property.strip_prefix(PROPERTIES).unwrap_or_default();
            happening.properties.and_then(|properties| properties.get(name)).cloned().unwrap_or_default()
        }
    };
    // The catalog holds no filter of a metric with a regular expression.
    condition.condition().is_some_and(|condition| condition.holds(&actual, &Calendar::of(catalog.settings())))
}
