//! A customer's orders, and where each was counted (docs/adr/0052).
//!
//! The record makes an order count once, however often it is reported. It also tells a refund what to change.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::budget::message::AccountId;
use crate::catalog::outcomes::REDEMPTION;
use crate::keys::{CapKey, MetricKey, Micros, OfferKey, OutcomeKey};
use crate::limits::INTERACTIONS_PER_PROFILE;
use crate::model::settings::currency::Amount;
use crate::profile::command::DecisionId;
use crate::profile::records::Dimensions;
use crate::profile::state::codes::Promise;
use crate::profile::tallies::experiments::ExperimentId;
use crate::time::Timestamp;

/// The order id of an outcome or event, and the refund id if there is one, as sent by the caller.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OrderReport {
    /// The `orderId` that the caller sent.
    pub id: String,
    /// Present if the call is a refund.
    pub refund: Option<RefundId>,
}

/// The id by which a refund is deduplicated.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RefundId {
    /// The call's `refundId`.
    Given(String),
    /// The idempotency key of a call without a `refundId`.
    Key(String),
}

/// The event type, or the outcome type and offer, under which a shop reports an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Reporter {
    /// XXH3-64 of the outcome's key or the event's type.
    pub event_type: u64,
    /// The offer of an outcome.
    pub offer: Option<OfferKey>,
}

/// The part of a command that reports an order or a refund.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Order {
    /// The `orderId`, for the decision log.
    pub id: Arc<str>,
    /// XXH3-64 of the `orderId`.
    pub hash: u64,
    /// Expiry time for the order's record. Used only if this is the first report of the order.
    pub until: Timestamp,
    /// The event type or outcome, and the offer, under which the order was reported.
    pub reporter: Reporter,
    /// The order's amount, or the refund's negative amount. A refund without an amount cancels the rest of the order.
    pub amount: Option<Amount>,
    /// Present if the command is a refund.
    pub refund: Option<Refund>,
    /// The code and the terms of a redemption.
    pub promise: Option<Box<Promise>>,
}

/// The id of a refund, and the information from the catalog that is needed to apply the refund.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Refund {
    /// XXH3-64 of the [`RefundId`].
    pub id: u64,
    /// True if the refund is identified by the call's idempotency key, because the call had no `refundId`.
    pub is_keyed: bool,
    /// True if the refund was sent under the name of a positive outcome, such as `conversion`.
    pub has_positive_type: bool,
    /// The caps of the order's offers that have `returnOnRefund: false`.
    pub kept_caps: Vec<CapKey>,
}

/// One order of a customer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OrderRecord {
    /// XXH3-64 of the `orderId`.
    pub hash: u64,
    /// Expiry time: the end of the outcome window after the first report.
    pub until: Timestamp,
    /// The largest amount above 0 that was reported before the first refund.
    pub amount: Option<Amount>,
    /// The refunds, oldest first.
    pub refunds: Vec<RefundRecord>,
    /// The caps, metrics and experiments that counted the order.
    pub entries: Vec<Entry>,
    /// True if a call with an API key has reported or refunded the order. Anybody may have invented the other orders.
    pub is_confirmed: bool,
    /// The code and the terms of a redemption.
    pub promise: Option<Box<Promise>>,
}

/// One refund of an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RefundRecord {
    /// XXH3-64 of the [`RefundId`].
    pub id: u64,
    /// Log time of the refund.
    pub at: Timestamp,
    /// The requested amount, 0 or more, in the order's own currency.
    pub amount: Micros,
    /// The event type or outcome under which the refund was reported. Set only if the refund has no `refundId`, and its
    /// order was reported under the same type.
    pub reporter: Option<Reporter>,
}

/// The record that one cap, metric or experiment counted an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// The cap, metric or experiment that counted the order.
    pub counter: Counter,
    /// The outcome that reported the order; `None` for [`Counter::Report`] and [`Counter::Metric`].
    pub source: Option<Source>,
    /// Log time at which the order was counted.
    pub at: Timestamp,
    /// The part of the order's value that the counter still includes after refunds, in the reporting currency. For a
    /// metric that aggregates an event property, the value of that property instead.
    pub value: Micros,
}

/// The outcome that reported an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Source {
    /// The offer, and where it was shown.
    pub shown: Dimensions,
    /// True if the offer was withheld from a held-out customer.
    pub withheld: bool,
    /// The outcome type.
    pub outcome: OutcomeKey,
    /// The decision and the rank, if the outcome named a proposition.
    pub proposition: Option<(DecisionId, u16)>,
}

/// A place in which an order is counted, such as a cap, a metric or an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Counter {
    /// An event type or outcome under which the order was reported.
    Report(Reporter),
    /// The offer that the order is attributed to. An order counts once for each offer and outcome type. The entry's value
    /// is the revenue that reports show for the offer.
    Offer,
    /// The profile's history of outcomes. A cap that is added to the offer later counts the orders in this history.
    History,
    /// A unit of a profile cap.
    ProfileCap(CapKey),
    /// Units, or micro-units of money, of a global cap.
    GlobalCap(AccountId, u64),
    /// The revenue of an experiment, once for each outcome type.
    Experiment(ExperimentId),
    /// One group of a metric.
    Metric {
        /// The key of the metric.
        metric: MetricKey,
        /// The version of the metric's definition that was counted.
        generation: u32,
        /// The [digest](crate::profile::state::metrics::Group::digest) of the metric's group.
        group: u64,
        /// True if the metric aggregates `value`, and false if it counts or aggregates a property.
        is_value: bool,
    },
}

impl Counter {
    /// Returns true if `self` equals `other`, or if both refer to the same global cap, whatever their periods and
    /// amounts.
    fn is_same_unit(self, other: Counter) -> bool {
        match (self, other) {
            (Counter::GlobalCap(left, _), Counter::GlobalCap(right, _)) => left.cap == right.cap,
            (left, right) => left == right,
        }
    }
}

impl Entry {
    /// Returns true if `self` and `other` record the same counter, outcome type and offer, so that an order may have
    /// only one of them. For an experiment, the offer is ignored.
    pub(crate) fn is_same_place(&self, other: &Entry) -> bool {
        let scope = |entry: &Entry| {
            entry.source.map(|source| {
                (source.outcome, (!matches!(entry.counter, Counter::Experiment(_))).then_some(source.shown.offer))
            })
        };
        self.counter == other.counter && scope(self) == scope(other)
    }
}

/// Returns `value · part / whole`, rounded toward 0. Returns 0 if `whole` is 0.
pub(crate) fn share(value: Micros, part: Micros, whole: Micros) -> Micros {
    let exact = (i128::from(value.0) * i128::from(part.0)).checked_div(whole.0.into());
    Micros(exact.and_then(|exact| exact.try_into().ok()).unwrap_or(0))
}

impl OrderRecord {
    /// Returns the amount that was not refunded, in the order's own currency.
    pub fn left(&self) -> Micros {
        Micros(self.balance().max(0))
    }

    /// Returns the order's amount minus its refunds, in micro-units of the order's currency. The result is negative if
    /// the refunds exceed the order. A shop may report one refund under several types, such as an event and an outcome.
    /// Refunds without a `refundId` are therefore summed for each of the order's types, and only the largest sum
    /// counts.
    pub(crate) fn balance(&self) -> i64 {
        let mut sums = BTreeMap::<Option<Reporter>, i64>::new();
        for refund in &self.refunds {
            let sum = sums.entry(refund.reporter).or_default();
            *sum = sum.saturating_add(refund.amount.0);
        }
        let refunded = sums.remove(&None).unwrap_or(0).saturating_add(sums.into_values().max().unwrap_or(0));
        self.amount.unwrap_or_default().original.0.saturating_sub(refunded)
    }

    /// Returns true if the order was refunded in full.
    pub fn is_refunded(&self) -> bool {
        !self.refunds.is_empty() && self.left().0 == 0
    }

    /// Returns true if this is the record of a promotion code's redemption. Other reports of the order have a separate record.
    pub(crate) fn is_redemption(&self) -> bool {
        self.entries.iter().any(|entry| entry.source.is_some_and(|source| source.outcome == REDEMPTION))
    }

    /// Returns `value`, scaled by the share of the order that was not refunded.
    pub(crate) fn net(&self, value: Micros) -> Micros {
        if self.refunds.is_empty() {
            value
        } else {
            share(value, self.left(), self.amount.unwrap_or_default().original)
        }
    }

    /// Adds an entry, and returns its value net of refunds. Returns `None` if the entry's counter has already counted
    /// the order, or if the order was refunded in full.
    pub(crate) fn count_once(&mut self, entry: Entry) -> Option<Micros> {
        if self.is_refunded() || self.entries.iter().any(|known| known.is_same_place(&entry)) {
            return None;
        }
        let value = self.net(entry.value);
        self.entries.push(Entry { value, ..entry });
        Some(value)
    }

    /// Raises the value with which `report`'s counter has counted the order to that of `report`, unless the order has
    /// refunds. Returns the time of the count and the increase; `None` if nothing changes.
    pub(crate) fn raise(&mut self, report: &Entry) -> Option<(Timestamp, Micros)> {
        let known = self.entries.iter_mut().find(|known| known.is_same_place(report))?;
        let more = report.value.0.saturating_sub(known.value.0);
        (more > 0 && self.refunds.is_empty()).then(|| {
            known.value = report.value;
            (known.at, Micros(more))
        })
    }

    /// Forgets that the order was reported as withheld for the offer and outcome of `real`. Such a report has counted
    /// nothing for the offer, so `real` is not its repeat.
    pub(crate) fn forget_withheld(&mut self, real: &Entry) {
        self.entries.retain(|known| {
            let is_withheld = known.source.is_some_and(|source| source.withheld);
            !(is_withheld
                && [Counter::Offer, Counter::History]
                    .into_iter()
                    .any(|counter| known.is_same_place(&Entry { counter, ..*real })))
        });
    }

    /// Returns the revenue that reports show for the order, over all of its offers.
    pub(crate) fn revenue(&self) -> i64 {
        self.entries.iter().filter(|entry| entry.counter == Counter::Offer).map(|entry| entry.value.0).sum()
    }

    /// Adds the part of `report.value` that no offer has as revenue yet to the entry of the report's offer, and returns it.
    pub(crate) fn add_revenue(&mut self, report: &Entry) -> Micros {
        let more = self.net(report.value).0.saturating_sub(self.revenue()).max(0);
        let Some(entry) = self.entries.iter_mut().find(|known| known.is_same_place(report)) else { return Micros(0) };
        entry.value.0 += more;
        Micros(more)
    }

    /// Returns true if this order can take over a refunded order's cap `unit`. This order must be later, not refunded,
    /// and without a unit of that cap for the same offer and outcome.
    pub(crate) fn lacks(&self, unit: &Entry) -> bool {
        let outcome = |entry: &Entry| entry.source.map(|source| (source.shown.offer, source.outcome));
        let own = || self.entries.iter().filter(|entry| outcome(entry) == outcome(unit));
        !self.is_refunded()
            && own().any(|entry| entry.counter == Counter::Offer && entry.at >= unit.at)
            && own().all(|entry| !entry.counter.is_same_unit(unit.counter))
    }

    /// Returns true if `report` attributes the order to a new offer, with a different value than earlier offers had.
    /// The caller is then sending item prices instead of the order's total.
    pub(crate) fn contradicts(&self, report: &Order, source: Source) -> bool {
        let offers =
            self.entries.iter().filter(|entry| entry.counter == Counter::Offer).filter_map(|entry| entry.source);
        let mut offers = offers.filter(|known| known.outcome == source.outcome).peekable();
        let has_events =
            self.entries.iter().any(|entry| matches!(entry.counter, Counter::Report(Reporter { offer: None, .. })));
        // An event may have set the order's amount, with tax or in another currency.
        !has_events
            && self.amount.zip(report.amount).is_some_and(|(known, sent)| known.original != sent.original)
            && offers.peek().is_some()
            && offers.all(|known| known.shown.offer != source.shown.offer)
    }

    /// Returns how much of [`INTERACTIONS_PER_PROFILE`] the order takes.
    pub(crate) fn items(&self) -> usize {
        1 + self.refunds.len() + self.entries.len()
    }
}

/// A profile's orders, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Orders(pub(crate) Vec<OrderRecord>);

impl Orders {
    /// Returns all orders, oldest first.
    pub fn records(&self) -> &[OrderRecord] {
        &self.0
    }

    /// Returns the order whose id has this hash. O(orders).
    pub fn get(&self, hash: u64) -> Option<&OrderRecord> {
        self.0.iter().find(|record| record.hash == hash)
    }

    /// Returns the record of a reported order. Creates the record at the first report.
    pub(crate) fn open(&mut self, order: &Order, now: Timestamp) -> &mut OrderRecord {
        let Order { hash, until, reporter, amount, .. } = *order;
        let place = self.0.iter().position(|record| record.hash == hash).unwrap_or_else(|| {
            let (refunds, entries) = Default::default();
            let promise = order.promise.clone();
            self.0.push(OrderRecord { hash, until, amount: None, refunds, entries, is_confirmed: false, promise });
            self.0.len() - 1
        });
        let record = &mut self.0[place];
        if record.refunds.is_empty() && amount.unwrap_or_default().value > record.amount.unwrap_or_default().value {
            record.amount = amount;
        }
        record.count_once(Entry { counter: Counter::Report(reporter), source: None, at: now, value: Micros(0) });
        record
    }

    /// Returns true if a proposition led to orders, and all of them were refunded in full.
    pub(crate) fn are_all_refunded(&self, source: Source) -> bool {
        let key = |of: Source| (of.shown.offer, of.outcome, of.proposition);
        let came_from = |record: &&OrderRecord| {
            record.entries.iter().filter_map(|entry| entry.source).any(|known| key(known) == key(source))
        };
        let mut orders = self.0.iter().filter(came_from).peekable();
        source.proposition.is_some() && orders.peek().is_some() && orders.all(OrderRecord::is_refunded)
    }

    /// Returns the number of orders, entries and refunds together. O(orders).
    pub(crate) fn items(&self) -> usize {
        self.0.iter().map(OrderRecord::items).sum()
    }

    /// Drops the oldest orders until orders, entries and refunds together fit [`INTERACTIONS_PER_PROFILE`]. O(orders).
    /// Unconfirmed orders go first. The newest redemptions are spared, up to half of that room.
    pub(crate) fn make_room(&mut self) {
        let mut items = self.items();
        if items <= INTERACTIONS_PER_PROFILE {
            return;
        }
        // A page's new order must stay here: the leader refuses the write only if it sees that the list has changed.
        let newest = self.0.last().map(|record| record.hash);
        self.0.retain(|record| {
            let stays = record.is_confirmed || Some(record.hash) == newest || items <= INTERACTIONS_PER_PROFILE;
            items -= if stays { 0 } else { record.items() };
            stays
        });
        let redemption_items = |record: &OrderRecord| if record.is_redemption() { record.items() } else { 0 };
        let mut redeemed: usize = self.0.iter().map(redemption_items).sum();
        self.0.retain(|record| {
            let is_spared = record.is_redemption() && redeemed <= INTERACTIONS_PER_PROFILE / 2;
            let stays = is_spared || items <= INTERACTIONS_PER_PROFILE;
            redeemed -= redemption_items(record);
            items -= if stays { 0 } else { record.items() };
            stays
        });
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        for record in &mut self.0 {
            record.refunds.shrink_to_fit();
            record.entries.shrink_to_fit();
        }
        self.0.shrink_to_fit();
    }

    /// Returns the size of the orders in memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let lists = |record: &OrderRecord| size_of_val(&*record.refunds) + size_of_val(&*record.entries);
        let promises = self.0.iter().filter(|record| record.promise.is_some()).count();
        size_of_val(&*self.0) + self.0.iter().map(lists).sum::<usize>() + promises * size_of::<Promise>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::outcomes::CONVERSION;

    #[test]
    fn other_orders_do_not_push_redemptions_out_of_their_half() {
        let record = |hash, outcome| {
            let source = Source { shown: Dimensions::default(), withheld: false, outcome, proposition: None };
            let entry = Entry { counter: Counter::Offer, source: Some(source), at: Timestamp(0), value: Micros(0) };
            let refunds = Vec::new();
            let entries = vec![entry];
            OrderRecord { hash, until: Timestamp(1), amount: None, refunds, entries, is_confirmed: true, promise: None }
        };
        let room = INTERACTIONS_PER_PROFILE as u64 / 2;
        let outcome = |hash| if hash < room { REDEMPTION } else { CONVERSION };
        let mut orders = Orders((0..2 * room).map(|hash| record(hash, outcome(hash))).collect());
        orders.make_room();
        let newest = (room / 2..room).chain(3 * room / 2..2 * room);
        assert!(orders.records().iter().map(|record| record.hash).eq(newest));
    }
}
