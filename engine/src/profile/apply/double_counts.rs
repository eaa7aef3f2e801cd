//! Refuses the imported lines, the merges and the late calls that could lose a live call or count a record twice (docs/adr/0083).
//!
//! An export replaces the earlier ones of its tenant. That needs their receipts. A summary names its orders, but not their calls.

use crate::keys::CustomerId;
use crate::profile::apply::Refusal;
use crate::profile::apply::merging::{MergeSide, Unmergeable};
use crate::profile::command::past::{PastRecord, PastRecords};
use crate::profile::ledger::contribution::OrderError;
use crate::profile::ledger::expired_orders::{ExpiredOrders, OrderMark};
use crate::profile::ledger::fact_set::FactSet;
use crate::profile::ledger::facts::{Order, OrderFacts};
use crate::profile::ledger::readings::{Export, Reading};
use crate::profile::ledger::receipts::{Effects, Stored};
use crate::profile::state::{InteractionHistory, Profile};
use crate::time::Timestamp;

/// The ids of a profile, and its history.
type Side<'a> = (&'a [&'a CustomerId], &'a InteractionHistory);

/// Checks that a merge counts nothing again that one profile has counted for good. O(orders + receipts) if one of them has
/// expired orders, or has imported summaries or the export of a merged customer.
///
/// # Errors
/// An order has expired in one profile, or one profile would refuse what the other has imported.
pub(super) fn check_merge(source: Side<'_>, target: Side<'_>, now: Timestamp) -> Result<(), Unmergeable> {
    for ((ids, one), (_, other), side) in [(source, target, MergeSide::Target), (target, source, MergeSide::Source)] {
        // Only an `empty` line removes the lines of another id, and it may never come.
        let is_refused = |reading: &Reading| one.check_summarized(reading, |own| reading.is_of_source(own)).is_err();
        if other.readings_with_summaries().any(is_refused) || one.refuses_export_of(ids, other, now) {
            return Err(Unmergeable::RefusedExport(side));
        }

        let expired = &one.expired_orders;
        if expired.may_overlap(&other.expired_orders) || other.orders_among(expired).next().is_some() {
            return Err(Unmergeable::OrderExpired);
        }
    }
    Ok(())
}

/// Checks that a merge can match all the records that both profiles have under one id. O(keys + receipts).
///
/// # Errors
/// They may have such a record, and its key has aged in one of them.
pub(super) fn check_keys(source: Side<'_>, target: Side<'_>) -> Result<(), Unmergeable> {
    let sides = [(source, target), (target, source)];
    let has_merged =
        |exporter| sides.iter().any(|((ids, _), (_, other))| other.receipts.readings().have_merged(exporter, ids));

    for ((_, one), (_, other)) in sides {
        let may_repeat = |period| one.expired_periods().any(|expired| expired.may_repeat(&period, has_merged));
        let has_period = one.expired_keys.is_some() && other.keyed_periods().any(may_repeat);
        if has_period || one.receipts.share_old_line(&other.receipts) || one.has_old_copy_in(other, has_merged) {
            return Err(Unmergeable::KeyExpired);
        }
    }
    Ok(())
}

impl Profile {
    /// Checks a live call that reports or refunds `order`, and that has the time `at`. O(log orders + readings).
    ///
    /// # Errors
    /// The order counts without its facts.
    pub(super) fn check_order_is_open(&self, order: &Order, at: Timestamp) -> Result<(), OrderError> {
        let Some(history) = &self.interactions else { return Ok(()) };
        let has_order = |orders: &ExpiredOrders| orders.may_have_dated(OrderMark { hash: order.hash, at });
        if history.counts_for_good(has_order, None) { Err(OrderError::Expired) } else { Ok(()) }
    }
}

impl InteractionHistory {
    /// Checks that the records of the exports before those of `past` can still be replaced. O(1) for a first export.
    ///
    /// # Errors
    /// Such a record was imported more than the tenant's history ago, or its order has expired.
    pub(super) fn check_earlier_exports(&self, past: &PastRecords, now: Timestamp) -> Result<(), Refusal> {
        let mut exports =
            Vec::from_iter(past.records.iter().filter(|line| !line.is_deleted).filter_map(|line| line.export));
        exports.dedup_by(|one, other| one.is_same_reading(*other));
        let readings = self.receipts.readings();
        exports.retain(|export| readings.exports().any(|known| known.is_of_tenant_before(*export)));

        exports.into_iter().try_for_each(|export| self.check_replaceable(export, now, past.history_ms))
    }

    fn check_replaceable(&self, export: Export, now: Timestamp, history_ms: i64) -> Result<(), Refusal> {
        let is_gone = |hash| !self.orders.contains(hash) && !self.is_erased_order(hash);
        let has_expired = |effects: Effects| {
            now.since_ms(effects.imported_at) >= history_ms
                || matches!(effects.stored, Stored::Order(hash) if is_gone(hash))
        };

        if self.receipts.readings().have_expired_before(export) || self.effects_before(export).any(has_expired) {
            return Err(Refusal::ExportExpired);
        }
        Ok(())
    }

    /// Checks that the exported summaries of `past` count nothing that the profile keeps. The other records of `past` must
    /// have arrived. `added` has the exports whose summaries were new. O(receipts + orders) if `past` has such summaries.
    ///
    /// # Errors
    /// An earlier export was too large to be replaced, or the profile has counted an order of the summaries by itself.
    pub(super) fn check_summaries(&self, past: &PastRecords, added: &[Export]) -> Result<(), Refusal> {
        let mut readings = Vec::from_iter(past.records.iter().filter_map(PastRecord::summarized_reading));
        readings.dedup();
        readings.into_iter().try_for_each(|(export, since)| self.check_aged(export, since))?;

        let is_added = |reading: &&Reading| added.iter().any(|export| reading.is_of(*export));
        let mut readings = self.receipts.readings().iter().filter(is_added);
        readings.try_for_each(|reading| self.check_summarized(reading, |own| reading.may_include(own)))
    }

    /// Checks that the summaries of `export` can replace the records that earlier exports have from before the time `since`.
    fn check_aged(&self, export: Export, since: Timestamp) -> Result<(), Refusal> {
        if self.receipts.readings().have_forgotten_before(export) {
            return Err(Refusal::ExportForgotten);
        }

        let aged = self.effects_before(export).filter(|effects| effects.start(&self.orders) < since);
        let changed = aged.filter_map(|effects| effects.order(&self.orders)).find(OrderFacts::has_live_additions);
        changed.map_or(Ok(()), |order| Err(Refusal::OrderInSummary(order.id)))
    }

    /// Checks that this profile counts none of the orders in the summaries of `reading`, apart from the lines of the
    /// exports that it `replaces`.
    fn check_summarized(&self, reading: &Reading, replaces: impl Fn(Export) -> bool) -> Result<(), Refusal> {
        let orders = &reading.summarized;
        let is_replaced = |order: &OrderFacts| {
            let mut lines = order.facts.iter().filter(|fact| fact.is_line());
            !order.has_live_additions() && lines.all(|line| self.receipts.export_of(line).is_some_and(&replaces))
        };
        if let Some(order) = self.orders_among(orders).find(|order| !is_replaced(order)) {
            return Err(Refusal::OrderInSummary(order.id));
        }

        let mut others = self.readings_with_summaries().filter(|other| !replaces(other.export()));
        if orders.may_overlap(&self.expired_orders) || others.any(|other| orders.may_overlap(&other.summarized)) {
            return Err(Refusal::ExpiredOrderInSummary);
        }
        Ok(())
    }

    /// Returns the profile's orders that may be among the `expired` ones. O(1) if there are none of those.
    /// That includes an imported refund without its order, which could never lower an expired one.
    fn orders_among(&self, expired: &ExpiredOrders) -> impl Iterator<Item = OrderFacts> {
        let orders = (!expired.is_empty()).then(|| self.orders.iter()).into_iter().flatten();
        orders.filter(|order| {
            let mark = OrderMark::of(order).or_else(|| OrderMark::of_imported_refund(order));
            mark.is_some_and(|mark| expired.may_have(mark))
        })
    }

    /// Checks a new line that reports or refunds `order` at the time `at`. An exported line that waits passes, because it counts nothing.
    ///
    /// # Errors
    /// The order counts without its facts. So a report would count it again, and a refund would lower nothing.
    pub(super) fn check_expiry(&self, line: &PastRecord, order: &Order, at: Timestamp) -> Result<(), Refusal> {
        if line.waits_until.is_some() || order.id.is_empty() {
            return Ok(());
        }

        if order.is_refund() {
            // A full set of expired orders matches every refund, including those of the orders that the profile has.
            let can_lower = || self.orders.get(order.hash).is_some_and(|stored| OrderMark::of(&stored).is_some());
            if self.counts_for_good(|orders| orders.may_have(OrderMark::undated(order.hash)), line.export)
                && !can_lower()
            {
                return Err(Refusal::RefundOfExpiredOrder(order.id.to_string()));
            }
        } else if self.counts_for_good(|orders| orders.may_have(OrderMark { hash: order.hash, at }), line.export) {
            return Err(Refusal::OrderExpired(order.id.to_string()));
        }
        Ok(())
    }

    /// Returns true if `has_order` finds an order among those that have expired here, or in the summaries of another
    /// profile than that of `export`.
    fn counts_for_good(&self, has_order: impl Fn(&ExpiredOrders) -> bool, export: Option<Export>) -> bool {
        let is_foreign = |reading: &&Reading| export.is_none_or(|own| !reading.is_of_source(own));
        let mut readings = self.receipts.readings().iter().filter(is_foreign);
        has_order(&self.expired_orders)
            || readings.any(|reading| has_order(&reading.summarized) && self.has_summaries_of(reading))
    }

    /// Returns the orders that count without their facts: those that have expired here, and those of imported summaries.
    pub fn orders_without_facts(&self) -> ExpiredOrders {
        let mut orders = self.expired_orders.clone();
        self.readings_with_summaries().for_each(|reading| orders.take_in(&reading.summarized));
        orders
    }

    /// Returns the readings whose summaries count orders in this profile.
    fn readings_with_summaries(&self) -> impl Iterator<Item = &Reading> {
        let readings = self.receipts.readings().iter();
        readings.filter(|reading| !reading.summarized.is_empty() && self.has_summaries_of(reading))
    }

    fn has_summaries_of(&self, reading: &Reading) -> bool {
        reading.is_final() || self.lines_of(reading).any(|line| line.kind == Export::SUMMARIES)
    }

    /// Returns the export of each line of a reading that can still be removed. O(receipts).
    fn lines_of(&self, reading: &Reading) -> impl Iterator<Item = Export> {
        let exports = self.receipts.indexed().filter_map(|(_, receipt)| receipt.effects?.export);
        exports.filter(|export| reading.is_of(*export))
    }

    /// Returns true if `other` has an export that may count the records of this profile's `ids`, and cannot replace them.
    /// An export has the records of another id only if the exporter has merged that id.
    fn refuses_export_of(&self, ids: &[&CustomerId], other: &InteractionHistory, now: Timestamp) -> bool {
        other.receipts.readings().iter().any(|reading| {
            let Some(export) = reading.after_merge_of(ids) else { return false };
            let has_lines = reading.is_final() || other.lines_of(reading).next().is_some();
            has_lines && self.check_replaceable(export, now, reading.history_ms).is_err()
                || other.has_summaries_of(reading) && self.check_aged(export, reading.since).is_err()
        })
    }

    /// Returns the effects of the records that the same tenant has exported before `export`, under any id.
    fn effects_before(&self, export: Export) -> impl Iterator<Item = Effects> {
        let effects = self.receipts.indexed().filter_map(|(_, receipt)| receipt.effects);
        effects.filter(move |effects| effects.export.is_some_and(|own| own.is_of_tenant_before(export)))
    }
}

impl PastRecord {
    /// Returns the reading of an exported summary, and the time before which it counts records. The same goes for the
    /// `empty` line of an id that had records, because a merge may have moved those into another id's summaries.
    fn summarized_reading(&self) -> Option<(Export, Timestamp)> {
        let export = self.export.filter(|export| self.had_history || export.kind == Export::SUMMARIES)?;
        let position = self.position.as_ref().filter(|_| !self.is_deleted)?;
        Some((export, position.since))
    }
}

impl Effects {
    /// Returns the order that the record belongs to; `None` if it belongs to none, or if that has expired.
    pub(super) fn order(&self, orders: &FactSet) -> Option<OrderFacts> {
        let Stored::Order(hash) = self.stored else { return None };
        orders.get(hash)
    }

    /// Returns the time from which the record ages. An order ages as a whole, so its refunds leave with its first report.
    pub(super) fn start(&self, orders: &FactSet) -> Timestamp {
        let first = |order: OrderFacts| order.facts.into_iter().find(|fact| !fact.message.repeats_import);
        self.order(orders).and_then(first).map_or(self.at, |fact| fact.at)
    }
}
