//! The forecast for a paced account, for display. Decisions never read it.

use super::{Pacer, QUOTE_STEPS, Size, Timetable};
use crate::budget::worth::Worth;
use crate::time::{Span, Timestamp};

/// The recent pace is measured over the period divided by this number: 3 hours of a day, or a day of a week.
const RECENT_PARTS: usize = 7;
/// Minimum number of units, used or due, for a verdict other than "on plan".
const UNITS_MIN: f64 = 10.0;
/// Minimum share of the budget, ahead of the plan or left over, for a verdict other than "on plan".
const SHARE_MIN: f64 = 0.1;
/// Minimum share of the budget that must have been due recently before the recent pace is trusted.
const EVIDENT: f64 = 0.02;
/// A budget ends early if it runs out with more than 1/`EARLY_PARTS` of its time left: 2 hours of a day.
const EARLY_PARTS: i64 = 12;

/// The state of a paced account's spending, compared with its plan. The worst verdict comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// The budget has run out, or will run out, hours early.
    EndsEarly,
    /// Demand is too low: a tenth or more of the budget will be left over.
    StaysUnused,
    /// The budget will neither run out early nor leave much over.
    OnPlan,
}

/// The state and the prospects of a paced account. Amounts are units, or micro-units of money.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// The reserved and spent amount.
    pub used: u64,
    /// The amount that the plan allows by now.
    pub planned: u64,
    /// The current pacing price of one unit.
    pub worth: Worth,
    /// The time at which the budget ran out, or will run out at the recent pace. `None` if units will be left over.
    pub lasts_until: Option<Timestamp>,
    /// The amount that will be left over at the recent pace.
    pub left_over: u64,
    /// The state of the account's spending, compared with its plan.
    pub verdict: Verdict,
}

impl Pacer {
    /// Returns the amount that the plan allows by `at`.
    pub fn planned(&self, at: Timestamp) -> u64 {
        self.size.limit - self.planned_for_later(at)
    }

    /// Returns the cumulative amount used at the start of the plan and at the end of each slice up to `now`. O(slices).
    pub fn history(&self, now: Timestamp) -> impl Iterator<Item = (Timestamp, u64)> {
        let since_start = self.plan.history(now).filter(|(at, _)| *at > self.began.at);
        let later = since_start.map(|(at, later)| (at, self.stepped.used.saturating_sub_signed(later)));
        std::iter::once((self.began.at, self.began.used)).chain(later)
    }

    /// Returns the account's unspent units × the morning's price, a term of the day's pacing certificate. Returns 0 for
    /// a period longer than a day, which keeps its unspent units.
    pub fn left_over_worth(&self, day: Span, spent: u64) -> f64 {
        let is_of_the_day = self.plan.timetable.period == day && (spent > 0 || self.is_running(day.from));
        let units = if is_of_the_day { self.size.limit.saturating_sub(spent) / self.size.unit } else { 0 };
        units as f64 * self.quote.morning.score()
    }

    /// Returns true if `now` is in the account's period, and the offer is open at some time in that period.
    pub fn is_running(&self, now: Timestamp) -> bool {
        let Timetable { period, open, .. } = self.plan.timetable;
        period.contains(now) && open.from < open.until
    }

    /// Returns the recent usage as a multiple of the planned usage, or `None` if too little was planned to tell.
    fn recent_pace(&self, now: Timestamp) -> Option<f64> {
        let (since, used) =
            self.plan.recent(now, (self.plan.timetable.open_percent.len() / RECENT_PARTS).saturating_sub(1));
        let used = if since < self.began.at { self.stepped.used as f64 - self.began.used as f64 } else { used as f64 };
        let due = self.planned(now).saturating_sub(self.planned(since)) as f64;
        (due >= (EVIDENT * self.size.limit as f64).max(self.size.unit as f64)).then(|| used.max(0.0) / due)
    }

    /// Projects the recent pace, relative to the plan, to the end of the period. O(slices + log time).
    pub fn outlook(&self, now: Timestamp) -> Outlook {
        let Size { limit, unit } = self.size;
        let open = self.plan.timetable.open;
        let planned = self.planned(now);
        let left = limit.saturating_sub(self.used);
        let pace = self.recent_pace(now);
        let start = open.from.max(self.first_day.from);
        let before_end = |parts: i64| open.until.plus_ms(-open.until.since_ms(start) / parts);
        let used_by = |at| pace.unwrap_or(1.0) * self.planned(at).saturating_sub(planned) as f64;

        // With a worth above 0 there is more demand than the plan admits. In the first half, a quiet night would pass for a lack of demand.
        let may_be_used = self.worth.0 > self.mean_score.0 / QUOTE_STEPS || pace.is_none() || now < before_end(2);
        let left_over = if may_be_used && now < open.until {
            0
        } else {
            left.saturating_sub(used_by(open.until) as u64) / unit * unit
        };

        let is_gone = |at| used_by(at) >= left as f64 && self.held_back(at) < unit;
        let ends = || (left_over == 0).then(|| first_instant(now.min(open.until), open.until, is_gone));
        let lasts_until = self.used_up_at.filter(|_| left < unit).or_else(ends);

        let units_min = UNITS_MIN * unit as f64;
        let is_significant = |amount: u64| amount as f64 >= (SHARE_MIN * limit as f64).max(units_min);
        let missed_after = |at| limit as f64 * self.plan.rest(at) as f64 / self.plan.rest(start) as f64;
        let is_early = |at| at < before_end(EARLY_PARTS) && missed_after(at) >= units_min;
        let verdict = if (left < unit || is_significant(self.used.saturating_sub(planned)))
            && lasts_until.is_some_and(is_early)
        {
            Verdict::EndsEarly
        } else if is_significant(left_over) {
            Verdict::StaysUnused
        } else {
            Verdict::OnPlan
        };

        let worth = if self.quote.worth == Worth::HELD { self.worth } else { self.quote.worth };
        Outlook { used: self.used, planned, worth, lasts_until, left_over, verdict }
    }
}

/// Returns the first instant from `from` on for which `holds` is true, or `until`. `holds` must be monotonic.
fn first_instant(mut from: Timestamp, mut until: Timestamp, holds: impl Fn(Timestamp) -> bool) -> Timestamp {
    while from < until {
        let middle = from.plus_ms(until.since_ms(from) / 2);
        if holds(middle) { until = middle } else { from = middle.plus_ms(1) }
    }
    until
}
