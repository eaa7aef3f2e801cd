//! Applies a refund: it lowers the values that its order added, and a full refund returns the order's units
//! (docs/adr/0052).

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::keys::{CapKey, Micros};
use crate::model::settings::currency::{Amount, Currency};
use crate::profile::apply::Responded;
use crate::profile::apply::draft::Draft;
use crate::profile::command::TakeAccount;
use crate::profile::command::trust::Trust;
use crate::profile::records::{LoggedOutcome, OutcomeKind, RecordBody, Uncounted};
use crate::profile::state::metrics::{Feed, Metrics, Tally, Trigger};
use crate::profile::state::orders::{Counter, Entry, Order, OrderRecord, Refund, RefundRecord, Source, share};
use crate::profile::state::{InteractionHistory, OutcomeRecord};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::tallies::experiments::Experiments;
use crate::time::{Day, Timestamp};

/// The reason why a refund, or a further report of an order, does not fit the customer's orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum OrderError {
    /// The profile has no record of the order.
    #[error(
        "this customer has no such order, or its record has expired; \
         check the orderId, but do not report an expired order again, which counts it twice"
    )]
    UnknownOrder,
    /// The refund has an amount, so it may be partial, but the order has no amount to compare it with.
    #[error("the order was reported without a value; to cancel the order, send a refundId and no value")]
    OrderWithoutValue,
    /// The refund is in another currency than its order.
    #[error("must be {0}, the currency of the order")]
    OtherCurrency(Currency),
    /// The offers of one order have different values.
    #[error(
        "another offer has reported this order with another value; send the order's total with each offer, or an orderId for each item"
    )]
    OtherValue,
}

/// The result of a refund.
pub(crate) struct Refunded {
    pub(crate) answer: Responded,
    /// True if the refund also counts as an event or outcome of its own. That is the case for a new refund whose type,
    /// such as `refund`, is not positive and is not a type that reported the order.
    pub(crate) is_occurrence: bool,
    /// True if the refund has a record in the decision log: it is new, and an offer led to its order.
    pub(crate) is_logged: bool,
}

/// The result of a refund that was already counted.
const REPEAT: Refunded = Refunded {
    answer: Responded { duplicate: false, late: false, repeat: true, over_cap: false, exceeds_order: false },
    is_occurrence: false,
    is_logged: false,
};

impl<L: StateReader> Draft<'_, L> {
    /// Applies the refund that `order` reports. O(orders + the order's entries · metric series).
    ///
    /// # Errors
    /// The order is unknown, or the refund's amount cannot be compared with the order's.
    pub(crate) fn refund(
        &mut self,
        id: &ProfileId,
        history: &mut InteractionHistory,
        (order, refund): (&Order, &Refund),
        feeds: &[Feed],
        client_time: Option<Timestamp>,
    ) -> Result<Refunded, OrderError> {
        let now = self.now();
        let record = history.orders.0.iter_mut().find(|record| record.hash == order.hash);
        let record = record.ok_or(OrderError::UnknownOrder)?;
        let asked = requested(record, order.amount)?;
        if record.is_refunded() || record.refunds.iter().any(|known| known.id == refund.id) {
            return Ok(REPEAT);
        }
        let total = record.amount.unwrap_or_default();
        let before = record.left();
        let value_before = record.net(total.value);
        let is_known_way = record.entries.iter().any(|entry| entry.counter == Counter::Report(order.reporter));
        let reporter = (refund.is_keyed && is_known_way).then_some(order.reporter);
        record.is_confirmed |= self.trust == Trust::Key;
        record.refunds.push(RefundRecord { id: refund.id, at: now, amount: asked, reporter });
        let after = record.left();
        if after == before && !record.is_refunded() {
            return Ok(REPEAT);
        }
        let answer = Responded { exceeds_order: record.balance() < 0, ..Responded::default() };
        let value = Micros(record.net(total.value).0 - value_before.0);
        let refunded = Amount { value, original: Micros(after.0 - before.0), ..total };

        let has_order_type = record.entries.iter().any(
            |entry| matches!(entry.counter, Counter::Report(known) if known.event_type == order.reporter.event_type),
        );
        let is_occurrence = !has_order_type && !refund.has_positive_type;
        let feeds = || feeds.iter().filter(|feed| feed.trigger == Trigger::Itself);
        let mut reversals = Reversals::default();
        for entry in &mut record.entries {
            // A property falls by the refund's own negative number for it, and by all of its rest at a full refund.
            let rest = if matches!(entry.counter, Counter::Metric { is_value: false, .. }) && after.0 > 0 {
                let own = feeds().find(|feed| feed.counter() == entry.counter).map_or(0, |feed| feed.number.0.min(0));
                Micros(entry.value.0.saturating_add(own).max(entry.value.0.min(0)))
            } else {
                share(entry.value, after, before)
            };
            reversals.note_revenue(entry, rest);
            lower(entry, rest, (&mut history.metrics, &mut history.experiments), now);
        }
        let has_counted_order = |feed: &Feed| {
            let is_metric =
                |entry: &Entry| matches!(entry.counter, Counter::Metric { metric, .. } if metric == feed.metric);
            record.entries.iter().any(is_metric)
        };
        for feed in feeds().filter(|feed| is_occurrence && !has_counted_order(feed)) {
            let number = if feed.is_value { refunded.value } else { feed.number };
            history.metrics.feed(&Feed { number, ..feed.clone() }, now);
        }

        let source = record.entries.iter().find_map(|entry| entry.source);
        let is_full = record.is_refunded();
        let is_redemption = record.is_redemption();
        let units: Vec<Entry> = record.entries.extract_if(.., |entry| is_full && is_unit(entry)).collect();
        for unit in units {
            // A later order may have been a repeat or past the cap. If it stands, the unit now pays for that order.
            match history.orders.0.iter_mut().find(|order| order.lacks(&unit)) {
                Some(heir) => heir.entries.push(unit),
                None => reversals.note_spend(&unit, self.return_unit(history, unit, &refund.kept_caps)),
            }
        }
        let is_logged = !reversals.0.is_empty();
        let kind = if is_redemption { OutcomeKind::RedemptionRefund } else { OutcomeKind::Refund };
        for reversal in reversals.outcomes(self.day, kind) {
            let value = Some(refunded);
            let order = Some(Arc::clone(&order.id));
            self.log(
                id,
                RecordBody::Outcome(Box::new(LoggedOutcome { client_time, value, order, flags: answer, ..reversal })),
            );
        }
        if let Some(source) = source {
            let outcome = OutcomeRecord::new(now, source.shown.offer, source.outcome);
            history.note_outcome(OutcomeRecord { value: Some(refunded), is_refund: true, ..outcome });
        }
        Ok(Refunded { answer, is_occurrence, is_logged })
    }

    /// After a merge, combines the records of orders that both profiles had, and undoes the double counting.
    /// O(orders · log).
    pub(crate) fn unite_orders(&mut self, id: &ProfileId, history: &mut InteractionHistory) {
        let now = self.now();
        let mut places = BTreeMap::new();
        for mut other in std::mem::take(&mut history.orders.0) {
            let place = *places.entry(other.hash).or_insert(history.orders.0.len());
            let Some(kept) = history.orders.0.get_mut(place) else {
                history.orders.0.push(other);
                continue;
            };
            let is_confirmed = kept.is_confirmed || other.is_confirmed;
            (kept.is_confirmed, other.is_confirmed) = (is_confirmed, is_confirmed);
            // Each profile was granted the discount, so both keep their units. The record of an order that stands is kept.
            if kept.is_redemption() {
                if kept.is_refunded() {
                    *kept = other;
                }
                continue;
            }
            // The record with more refunds, or else with the larger amount, knows more about the order.
            if (other.refunds.len(), other.amount.map(|sum| sum.value))
                > (kept.refunds.len(), kept.amount.map(|sum| sum.value))
            {
                std::mem::swap(kept, &mut other);
            }
            let is_real =
                |entry: &&Entry| entry.counter == Counter::Offer && entry.source.is_some_and(|source| !source.withheld);
            other.entries.iter().filter(is_real).for_each(|real| kept.forget_withheld(real));
            let mut units = Vec::new();
            let mut reversals = Reversals::default();
            let has_revenue = kept.revenue() != 0;
            for mut entry in other.entries {
                let is_twice = kept.entries.iter().any(|known| known.is_same_place(&entry));
                let is_void = is_twice || entry.counter == Counter::Offer && has_revenue;
                let rest = if is_void { Micros(0) } else { kept.net(entry.value) };
                reversals.note_revenue(&entry, rest);
                let tally = lower(&mut entry, rest, (&mut history.metrics, &mut history.experiments), now);
                if let Some(tally) = tally.filter(|tally| is_twice && tally.count > 1) {
                    tally.count -= 1;
                }
                if is_unit(&entry) && (is_twice || kept.is_refunded()) {
                    units.push(entry);
                } else if !is_twice {
                    kept.entries.push(entry);
                }
            }
            units.into_iter().for_each(|unit| reversals.note_spend(&unit, self.return_unit(history, unit, &[])));
            let corrections = reversals.outcomes(self.day, OutcomeKind::Correction);
            for correction in corrections.filter(|correction| correction.revenue.0 != 0 || correction.spend.0 != 0) {
                self.log(id, RecordBody::Outcome(Box::new(correction)));
            }
        }
    }

    /// Returns one unit of an order to its cap, unless the cap is among `kept_caps`. Returns the money that a budget got back.
    fn return_unit(&mut self, history: &mut InteractionHistory, unit: Entry, kept_caps: &[CapKey]) -> Micros {
        let (Some(source), now) = (unit.source, self.now()) else { return Micros(0) };
        match unit.counter {
            Counter::History => history.mark_refunded(source, unit.at),
            Counter::ProfileCap(cap) if !kept_caps.contains(&cap) => history.uncount_use(cap, unit.at),
            Counter::GlobalCap(account, amount) if !kept_caps.contains(&account.cap) => {
                let amount = self.account(account).map_or(0, |held| held.refund(amount, unit.at, now));
                return TakeAccount::Global { account, amount }.spend();
            }
            Counter::ProfileCap(_)
            | Counter::GlobalCap(..)
            | Counter::Report(_)
            | Counter::Offer
            | Counter::Experiment(_)
            | Counter::Metric { .. } => {}
        }
        Micros(0)
    }
}

/// The changes of revenue and spend that undoing a part of an order causes, for each outcome that reported the order.
#[derive(Default)]
struct Reversals(Vec<(Source, Micros, Micros)>);

impl Reversals {
    /// Notes that the value of `entry` falls to `rest`.
    fn note_revenue(&mut self, entry: &Entry, rest: Micros) {
        if let Some(source) = entry.source.filter(|_| entry.counter == Counter::Offer) {
            self.0.push((source, Micros(rest.0.saturating_sub(entry.value.0)), Micros(0)));
        }
    }

    /// Notes that a budget got `money` back for `unit`.
    fn note_spend(&mut self, unit: &Entry, money: Micros) {
        let Some(source) = unit.source.filter(|_| money.0 != 0) else { return };
        match self
            .0
            .iter_mut()
            .find(|(known, ..)| (known.shown.offer, known.outcome) == (source.shown.offer, source.outcome))
        {
            Some((.., spend)) => spend.0 -= money.0,
            None => self.0.push((source, Micros(0), Micros(-money.0))),
        }
    }

    fn outcomes(self, day: Day, kind: OutcomeKind) -> impl Iterator<Item = LoggedOutcome> {
        self.0.into_iter().map(move |(source, revenue, spend)| LoggedOutcome {
            revenue,
            spend,
            uncounted: source.withheld.then_some(Uncounted::Holdout),
            ..LoggedOutcome::new(day, kind, source.shown, source.proposition)
        })
    }
}

/// Lowers an order entry's value to `rest`, and corrects the experiment or metric that counted the value. Returns the
/// metric's tally, if the entry belongs to a metric.
fn lower<'a>(
    entry: &mut Entry,
    rest: Micros,
    (metrics, experiments): (&'a mut Metrics, &mut Experiments),
    now: Timestamp,
) -> Option<&'a mut Tally> {
    let change = rest.0.saturating_sub(std::mem::replace(&mut entry.value, rest).0);
    if let (Counter::Experiment(experiment), Some(source)) = (entry.counter, entry.source) {
        experiments.correct(experiment, source.shown.offer, source.outcome, Micros(change));
    }
    let Counter::Metric { metric, generation, group, .. } = entry.counter else { return None };
    let tally = metrics.tally_at((metric, generation, group), entry.at, now)?;
    tally.sum = tally.sum.saturating_add(change.into());
    Some(tally)
}

/// Returns the amount that a refund asks for, 0 or more, in the order's own currency.
fn requested(record: &OrderRecord, refund: Option<Amount>) -> Result<Micros, OrderError> {
    let Some(refund) = refund else { return Ok(record.left()) };
    let order = record.amount.ok_or(OrderError::OrderWithoutValue)?;
    match (order.currency, refund.currency) {
        (Some(own), Some(other)) if own != other => Err(OrderError::OtherCurrency(own)),
        // An order without a currency is in the reporting currency.
        (None, _) => Ok(Micros(refund.value.0.saturating_abs())),
        (Some(_), _) => Ok(Micros(refund.original.0.saturating_abs())),
    }
}

/// Returns true if a full refund undoes the entry.
fn is_unit(entry: &Entry) -> bool {
    matches!(entry.counter, Counter::History | Counter::ProfileCap(_) | Counter::GlobalCap(..))
}

impl InteractionHistory {
    /// Marks the outcome recorded at time `at` as refunded. In a compacted history, the matching record may have a
    /// later time.
    fn mark_refunded(&mut self, source: Source, at: Timestamp) {
        let record = self.outcomes.iter_mut().find(|record| {
            (record.offer, record.outcome) == (source.shown.offer, source.outcome)
                && record.at >= at
                && !record.repeat
                && !record.is_refund
                && record.refunded < record.times
        });
        if let Some(record) = record {
            record.refunded += 1;
        }
    }
}
