//! The periods of the records that still count after their keys have aged (docs/adr/0084).
//!
//! Law: a record is refused if another route may have delivered it in such a period, unless its sender says that it is distinct.

use bincode::{Decode, Encode};

use crate::profile::ledger::readings::Export;
use crate::profile::ledger::record_keys::{Identity, OrderRole, SAME_CALL_MS};
use crate::time::{Span, Timestamp};

/// The number of periods from which further exporters share theirs.
const PERIODS_MAX: usize = 16;

/// The route by which a record with a key has reached its profile.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) enum Route {
    Call,
    /// A file that no export has written.
    File,
    /// The exports of one [exporter](Export::exporter); `None` if it is unknown, or if there are several.
    Export(Option<u16>),
}

/// The period of one or more records that have come by one route.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct KeyedPeriod {
    pub(crate) route: Route,
    /// True if each of the records has an `orderId` from its sender.
    pub(crate) has_order: bool,
    pub(crate) span: Span,
}

/// The periods of a profile's aged keys. Each route has one for the records with an order, and one for the others.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ExpiredKeys(Vec<KeyedPeriod>);

impl Route {
    /// Returns the route of a line that belongs to this `export`, or to none. The key of a call always comes from some export.
    pub(crate) fn of_line(export: Option<Export>, identity: Identity) -> Self {
        match export {
            None if !identity.is_of_call => Route::File,
            export => Route::Export(export.map(|export| export.exporter)),
        }
    }
}

impl KeyedPeriod {
    /// Returns the period of one record with the time `at`.
    pub(crate) fn of_record(route: Route, role: OrderRole, at: Timestamp) -> Self {
        KeyedPeriod { route, has_order: role.has_order_id(), span: Span { from: at, until: at.plus_ms(1) } }
    }

    /// Returns true if only their keys could show whether the two periods have a record in common.
    ///
    /// Idempotency keys, receipts and exporters tell the records of one route apart. The hashes of orders do so for two orders.
    pub(crate) fn may_repeat(&self, other: &KeyedPeriod) -> bool {
        let is_one_route = self.route == other.route && self.route != Route::Export(None);
        let are_orders = self.has_order && other.has_order;

        // Two systems can stamp one record with different times.
        let around = Span { from: self.span.from.plus_ms(-SAME_CALL_MS), until: self.span.until.plus_ms(SAME_CALL_MS) };
        !is_one_route && !are_orders && around.overlaps(&other.span)
    }
}

impl ExpiredKeys {
    /// The largest weight, in bytes. Calls, files and the further exporters can each add two periods to a full list.
    pub(crate) const BYTES_MAX: usize = size_of::<Self>() + (PERIODS_MAX + 6) * size_of::<KeyedPeriod>();

    pub(crate) fn iter(&self) -> impl Iterator<Item = KeyedPeriod> {
        self.0.iter().copied()
    }

    /// Extends the period of the route of `more`, so that it contains `more`.
    pub(crate) fn add(&mut self, more: KeyedPeriod) {
        let is_alike = |known: &KeyedPeriod| (known.route, known.has_order) == (more.route, more.has_order);
        if let Some(known) = self.0.iter_mut().find(|known| is_alike(known)) {
            known.span = known.span.with(&more.span);
        } else if self.0.len() >= PERIODS_MAX && matches!(more.route, Route::Export(Some(_))) {
            self.add(KeyedPeriod { route: Route::Export(None), ..more });
        } else {
            self.0.reserve_exact(1);
            self.0.push(more);
        }
    }

    /// Returns the size in memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        size_of::<Self>() + size_of_val(self.0.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::DAY_MS;

    #[test]
    fn the_periods_of_many_exporters_are_bounded_and_miss_no_record() {
        let record =
            |route, day: u16| KeyedPeriod::of_record(route, OrderRole::None, Timestamp(i64::from(day) * 9 * DAY_MS));
        let of_exporter = |exporter| record(Route::Export(Some(exporter)), exporter);

        let mut expired = ExpiredKeys::default();
        (0..100).map(of_exporter).for_each(|period| expired.add(period));
        assert!(expired.weight() <= ExpiredKeys::BYTES_MAX);

        let may_repeat = |record| expired.iter().any(|period| period.may_repeat(&record));
        assert!((0..100).all(|day| may_repeat(record(Route::Export(Some(100)), day))));
        assert!(!may_repeat(of_exporter(1)));
    }
}
