//! The periods of the records that still count after their keys have aged (docs/adr/0084).
//!
//! Law: a record is refused if another route may have delivered it in such a period, unless its sender says that it is distinct.

use bincode::{Decode, Encode};

use crate::profile::ledger::readings::Export;
use crate::profile::ledger::record_keys::{KeyedLine, OrderRole, SAME_CALL_MS};
use crate::time::{Span, Timestamp};

/// The length of a full list of periods. Any further export is then added to the period of [`Route::AnyExport`].
const PERIODS_MAX: usize = 16;

/// The route by which a record with a key has reached its profile.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) enum Route {
    Call,
    /// A file that no export has written.
    File,
    /// The exports of one profile. See [`Export`] for the fields.
    Export {
        exporter: u16,
        source: u32,
    },
    /// The exports of an unknown profile, or of several.
    AnyExport,
}

/// The period of one or more records that have come by one route.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct KeyedPeriod {
    pub(crate) route: Route,
    /// True if each of the records has an `orderId` from its sender.
    pub(crate) has_order: bool,
    pub(crate) period: IdPeriod,
}

/// The time of some records with an id. The summaries of an export carry it as `expiredIds`.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct IdPeriod {
    /// A span that contains the time of each record.
    pub span: Span,
    /// True if each record is a live call, here or at an exporter.
    pub has_only_calls: bool,
}

/// The periods of a profile's aged keys. Each route has one for the records with an order, and one for the others.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ExpiredKeys(Vec<KeyedPeriod>);

impl Route {
    /// Returns the route of a line that belongs to this `export`; [`Route::AnyExport`] if that is unknown.
    pub(crate) fn of_export(export: Option<Export>) -> Self {
        export.map_or(Route::AnyExport, |Export { exporter, source, .. }| Route::Export { exporter, source })
    }
}

impl IdPeriod {
    /// Returns the shortest period that has the records of both.
    pub(crate) fn with(self, other: IdPeriod) -> Self {
        IdPeriod { span: self.span.with(&other.span), has_only_calls: self.has_only_calls && other.has_only_calls }
    }
}

impl KeyedPeriod {
    /// Returns the period of a live call with the time `at`.
    pub(crate) fn of_call(role: OrderRole, at: Timestamp) -> Self {
        let period = IdPeriod { span: Span { from: at, until: at.plus_ms(1) }, has_only_calls: true };
        KeyedPeriod { route: Route::Call, has_order: role.has_order_id(), period }
    }

    /// Returns the period of a `line` with the time `at`, which belongs to this `export` or to none.
    pub(crate) fn of_line(export: Option<Export>, line: KeyedLine, at: Timestamp) -> Self {
        // The key of a call always comes from some export.
        let has_only_calls = line.identity.is_of_call;
        let route = if export.is_some() || has_only_calls { Route::of_export(export) } else { Route::File };

        let call = KeyedPeriod::of_call(line.role, at);
        KeyedPeriod { route, period: IdPeriod { has_only_calls, ..call.period }, ..call }
    }

    /// Returns true if only their keys could show whether the two periods have a record in common.
    ///
    /// Idempotency keys, receipts and exporters tell the records of one route apart, and the hashes of orders do so for two orders.
    /// `has_merged` says whether an exporter has merged the two profiles that the periods come from.
    pub(crate) fn may_repeat(&self, other: &KeyedPeriod, has_merged: impl Fn(u16) -> bool) -> bool {
        let are_calls = self.period.has_only_calls && other.period.has_only_calls;
        let are_apart = match (self.route, other.route) {
            // The calls of two profiles are different records, but only a merge compares their lines.
            (Route::Export { exporter: one, .. }, Route::Export { exporter: two, .. }) if one == two => {
                self.route == other.route || are_calls || has_merged(one)
            }
            (Route::AnyExport, _) => false,
            (one, two) => one == two,
        };

        // Two systems can stamp one record with different times.
        let Span { from, until } = self.period.span;
        let around = Span { from: from.plus_ms(-SAME_CALL_MS), until: until.plus_ms(SAME_CALL_MS) };
        !(are_apart || self.has_order && other.has_order) && around.overlaps(&other.period.span)
    }
}

impl ExpiredKeys {
    /// The largest weight, in bytes. Calls, files and the further exports can each add two periods to a full list.
    pub(crate) const BYTES_MAX: usize = size_of::<Self>() + (PERIODS_MAX + 6) * size_of::<KeyedPeriod>();

    pub(crate) fn iter(&self) -> impl Iterator<Item = KeyedPeriod> {
        self.0.iter().copied()
    }

    /// Extends the period of the route of `more`, so that it contains `more`.
    pub(crate) fn add(&mut self, more: KeyedPeriod) {
        let is_alike = |known: &KeyedPeriod| (known.route, known.has_order) == (more.route, more.has_order);
        if let Some(known) = self.0.iter_mut().find(|known| is_alike(known)) {
            known.period = known.period.with(more.period);
        } else if self.0.len() >= PERIODS_MAX && matches!(more.route, Route::Export { .. }) {
            self.add(KeyedPeriod { route: Route::AnyExport, ..more });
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
        let record = |exporter, day: u16| KeyedPeriod {
            route: Route::Export { exporter, source: 0 },
            ..KeyedPeriod::of_call(OrderRole::None, Timestamp(i64::from(day) * 9 * DAY_MS))
        };

        let mut expired = ExpiredKeys::default();
        (0..100).for_each(|exporter| expired.add(record(exporter, exporter)));
        assert!(expired.weight() <= ExpiredKeys::BYTES_MAX);

        let may_repeat = |record| expired.iter().any(|period| period.may_repeat(&record, |_| false));
        assert!((0..100).all(|day| may_repeat(record(100, day))));
        assert!(!may_repeat(record(1, 1)));
    }
}
