//! Refuses the lines of an export that could lose a live call, or count a record twice (docs/adr/0083).
//!
//! An export replaces the earlier ones of its tenant. That needs their receipts, and a summary names none of its records.

use crate::profile::apply::Refusal;
use crate::profile::command::past::{PastRecord, PastRecords};
use crate::profile::ledger::fact_set::FactSet;
use crate::profile::ledger::facts::{Fact, OrderFacts};
use crate::profile::ledger::readings::Export;
use crate::profile::ledger::receipts::{Effects, Stored};
use crate::profile::state::InteractionHistory;
use crate::time::Timestamp;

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

        let is_gone = |hash| !self.orders.contains(hash) && !self.is_erased_order(hash);
        let has_expired = |effects: Effects| {
            now.since_ms(effects.imported_at) >= past.history_ms
                || matches!(effects.stored, Stored::Order(hash) if is_gone(hash))
        };
        for export in exports {
            if readings.have_expired_before(export) || self.effects_before(export).any(has_expired) {
                return Err(Refusal::ExportExpired);
            }
        }
        Ok(())
    }

    /// Checks that the exported summaries of `past` count nothing that the profile keeps. The other records of `past` must
    /// have arrived. O(receipts + orders) if it has such summaries.
    ///
    /// # Errors
    /// An earlier export was too large to be replaced, or a live call is about an order that the summaries may count.
    pub(super) fn check_summaries(&self, past: &PastRecords) -> Result<(), Refusal> {
        let mut readings = Vec::from_iter(past.records.iter().filter_map(PastRecord::summarized_reading));
        readings.dedup();

        for (export, since) in readings {
            if self.receipts.readings().have_forgotten_before(export) {
                return Err(Refusal::ExportForgotten);
            }

            let aged = self.effects_before(export).filter(|effects| effects.start(&self.orders) < since);
            let changed = aged.filter_map(|effects| effects.order(&self.orders)).filter(OrderFacts::has_live_additions);
            let unlisted = self.orders.iter().filter(|order| order.is_live_before(since));
            if let Some(order) = changed.chain(unlisted).next() {
                return Err(Refusal::OrderInSummary(order.id));
            }
        }
        Ok(())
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

impl OrderFacts {
    /// Returns true if the order has no line, and was reported before the time `at`.
    fn is_live_before(&self, at: Timestamp) -> bool {
        !self.facts.iter().any(Fact::is_line) && self.reports().any(|report| report.at < at)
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
