//! Counts the units that one shard has spent of a global cap, in all and on each recent day. A new period starts from these totals.

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::time::{DAY_MS, Day, HOUR_MS, Span, Timestamp};

/// The time for which a day's total is kept. It exceeds the longest calendar period.
const KEPT_MS: i64 = 33 * DAY_MS;
/// In every time zone, days begin at a multiple of this time.
const QUARTER_HOUR_MS: i64 = HOUR_MS / 4;

/// Spent units, net of refunds. An amount is negative if the shard has refunded what another shard has spent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct DailyTotals {
    lifetime: i128,
    /// The tenant's date, as the latest command has stated it.
    today: Option<Day>,
    /// The total of `today`. It is kept apart, so that a decision copies no list.
    current: Option<Total>,
    earlier: Option<Arc<Vec<Total>>>,
}

/// The amount of some quarter hours of one day. `apply` has no calendar, and so does not know where a day begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Total {
    span: Span,
    amount: i128,
}

fn quarter_hour_of(at: Timestamp) -> Span {
    let from = at.plus_ms(-at.0.rem_euclid(QUARTER_HOUR_MS));
    Span { from, until: from.plus_ms(QUARTER_HOUR_MS) }
}

impl DailyTotals {
    pub(super) fn set_today(&mut self, today: Day) {
        if self.today.replace(today) != Some(today)
            && let Some(ended) = self.current.take()
        {
            self.keep(ended);
        }
    }

    /// Adds an amount that is spent today.
    pub(super) fn spend(&mut self, amount: i128, now: Timestamp) {
        self.lifetime = self.lifetime.saturating_add(amount);

        let span = quarter_hour_of(now);
        let current = self.current.get_or_insert(Total { span, amount: 0 });
        current.span.until = span.until;
        current.amount = current.amount.saturating_add(amount);
    }

    /// Changes the amount that was spent at the time `at`.
    pub(super) fn correct(&mut self, amount: i128, at: Timestamp) {
        self.lifetime = self.lifetime.saturating_add(amount);
        self.keep(Total { span: quarter_hour_of(at), amount });
    }

    pub(super) fn take_in(&mut self, other: &DailyTotals) {
        self.lifetime = self.lifetime.saturating_add(other.lifetime);
        other.totals().for_each(|total| self.keep(*total));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.totals().next().is_none()
    }

    /// Returns the amount of a lifetime, or of a period that has not ended.
    pub(super) fn within(&self, span: Span) -> i128 {
        if span.from == Span::ALWAYS.from {
            return self.lifetime;
        }

        let inside = self.totals().filter(|total| total.span.overlaps(&span));
        inside.map(|total| total.amount).fold(0, i128::saturating_add)
    }

    fn totals(&self) -> impl Iterator<Item = &Total> {
        self.earlier.iter().flat_map(|totals| totals.iter()).chain(&self.current)
    }

    fn keep(&mut self, total: Total) {
        let earlier = Arc::make_mut(self.earlier.get_or_insert_default());
        let covers = |known: &&mut Total| known.span.from <= total.span.from && total.span.until <= known.span.until;
        match self.current.iter_mut().chain(earlier.iter_mut()).find(covers) {
            Some(known) => known.amount = known.amount.saturating_add(total.amount),
            None => earlier.push(total),
        }

        earlier.retain(|known| total.span.from.since_ms(known.span.until) < KEPT_MS);
    }
}
