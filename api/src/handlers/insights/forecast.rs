//! Forecasts the end of a budget from its average pace so far. A paced budget has a plan, which says more.

use proffer_cluster::TenantView;
use proffer_cluster::requests::Spending;
use proffer_engine::budget::pacing::Verdict;
use proffer_engine::calendar::iso;
use proffer_engine::catalog::{CapDefinition, CapOrigin};
use proffer_engine::keys::OfferKey;
use proffer_engine::limits::GENERATED_CODES_MAX;
use proffer_engine::model::Entity;
use proffer_engine::model::offer::{CapPer, CapWindow, Offer};
use proffer_engine::time::{DAY_MS, Span, Timestamp};

use super::budgets::amount;
use crate::wire::value::Number;

/// A budget is early if it lasts less than this fraction of its period, and late below this fraction of even spending.
const ON_PACE: f64 = 0.8;
/// Minimum fraction of a budget's period or amount that must be used before its pace is judged.
const EVIDENT: f64 = 0.05;
/// Minimum number of counted events for predicting when a budget runs out.
const EVENTS_MIN: u64 = 10;

/// The forecast of one global cap in its current period.
#[derive(Debug, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Forecast {
    key: String,
    /// The unit of the amounts: `money`, or the event that the cap counts.
    unit: String,
    limit: Number,
    spent: Number,
    /// The budget's start: the latest of the period's start, the offer's start date and the offer's creation time.
    from: String,
    /// The end of the period or the offer's end date, whichever is earlier. Null if there is neither.
    until: Option<String>,
    /// The predicted time at which the budget runs out: at the recent pace if it is paced, else at the average pace.
    runs_out_at: Option<String>,
    pub(super) pace: Pace,
}

impl Forecast {
    /// Returns the share of the limit that is spent, from 0 to 1 or more.
    pub(super) fn share_spent(&self) -> f64 {
        if self.limit.0 > 0.0 { self.spent.0 / self.limit.0 } else { 1.0 }
    }
}

/// A budget's rate of spending, compared with the time that it should last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Pace {
    Spent,
    Early,
    Late,
    Fine,
    Unknown,
}

/// Returns the forecasts of an offer's caps at `now`. `accounts` is sorted by cap. O(caps · log accounts).
pub(super) fn forecasts(
    view: &TenantView,
    offer: &Entity<OfferKey, Offer>,
    accounts: &[Spending],
    now: Timestamp,
) -> Vec<Forecast> {
    let calendar = view.snapshot.calendar();
    let schedule = &offer.body.schedule;

    let forecast = |cap: &CapDefinition| {
        let of_cap = accounts[accounts.partition_point(|account| account.cap < cap.cap)..].iter();
        let account = of_cap.take_while(|account| account.cap == cap.cap).find(|account| account.span.contains(now))?;

        let starts = schedule.start_date.as_ref().map_or(offer.created_at, |start| calendar.resolve(start));
        let ends = schedule.end_date.as_ref().map_or(Timestamp::FOREVER, |end| calendar.resolve_end(end));
        let span =
            Span { from: account.span.from.max(starts).max(offer.created_at), until: account.span.until.min(ends) };
        let cycle_days = if schedule.days_of_week.is_empty() { i64::from(schedule.time_window.is_some()) } else { 7 };
        let progress = Progress {
            span,
            changed_at: offer.updated_at,
            // A rolling window gives units back, so it has no end to predict.
            has_average: cap.window == CapWindow::Calendar && now.since_ms(span.from) >= cycle_days * DAY_MS,
            is_goal: cap.per == CapPer::Lifetime,
            limit: account.limit,
            spent: account.spent,
            cost: cap.cost.max(1),
        };

        let is_money = cap.origin == CapOrigin::BudgetDaily;
        let amount = |units| amount(cap, units);
        let (runs_out_at, pace) = match account.pacer.as_ref() {
            Some(pacer) if pacer.is_running(now) => {
                let outlook = pacer.outlook(now);
                let pace = match outlook.verdict {
                    Verdict::EndsEarly if progress.is_spent() => Pace::Spent,
                    Verdict::EndsEarly => Pace::Early,
                    Verdict::StaysUnused => Pace::Late,
                    Verdict::OnPlan => Pace::Fine,
                };
                (outlook.lasts_until.filter(|until| *until > now), pace)
            }
            Some(_) | None => (progress.runs_out_at(now), progress.pace(now)),
        };

        Some(Forecast {
            key: cap.key.clone(),
            unit: if is_money { "money" } else { cap.count_on.as_str() }.to_owned(),
            limit: amount(account.limit),
            spent: amount(account.spent),
            from: iso(span.from),
            until: (span.until != Timestamp::FOREVER).then(|| iso(span.until)),
            runs_out_at: runs_out_at.map(iso),
            pace,
        })
    };

    let can_run_out = |cap: &&CapDefinition| (cap.origin, cap.limit) != (CapOrigin::Codes, GENERATED_CODES_MAX);
    view.catalog.caps(offer.key).iter().filter(can_run_out).filter_map(forecast).collect()
}

/// The spending progress of a budget. Amounts are counts, or micro-units of money.
#[derive(Clone, Copy)]
struct Progress {
    span: Span,
    /// Time of the offer's last change, which is the latest time at which the budget can have started.
    changed_at: Timestamp,
    /// False if the average pace is misleading, as on the first day of an offer that runs only in the morning.
    has_average: bool,
    /// True for a lifetime budget, which is meant to be used up. Not reaching a periodic limit is no problem.
    is_goal: bool,
    limit: u64,
    spent: u64,
    /// The amount that one counted event uses, at least 1.
    cost: u64,
}

impl Progress {
    fn is_spent(&self) -> bool {
        self.spent.saturating_add(self.cost) > self.limit
    }

    /// Returns the fraction of the time from `start` to the budget's end that has passed at `at`; about 0 if endless.
    fn share_of_time(&self, start: Timestamp, at: Timestamp) -> f64 {
        at.since_ms(start) as f64 / self.span.until.since_ms(start) as f64
    }

    fn runs_out_at(&self, now: Timestamp) -> Option<Timestamp> {
        let is_running = self.span.contains(now) && !self.is_spent();
        let lasts_ms = now.since_ms(self.span.from) as f64 * self.limit as f64 / self.spent as f64;
        let is_predictable =
            self.has_average && self.spent / self.cost >= EVENTS_MIN && lasts_ms < (100 * 365 * DAY_MS) as f64;
        (is_running && is_predictable).then(|| self.span.from.plus_ms(lasts_ms as i64))
    }

    /// Classifies a budget's pace. The budget started between `span.from` and `changed_at`, so it counts as early or
    /// late only if that is true for every start time in this range.
    fn pace(&self, now: Timestamp) -> Pace {
        let used = self.spent as f64 / self.limit as f64;
        let runs_out_at = self.runs_out_at(now);
        let is_early = |at: Timestamp| match self.span.until {
            Timestamp::FOREVER => at.since_ms(now) < DAY_MS,
            _ => self.share_of_time(self.span.from, at) < ON_PACE,
        };
        let due = self.share_of_time(self.span.from.max(self.changed_at), now);
        let is_late =
            used < ON_PACE * due && due >= EVIDENT && due * (self.limit / self.cost) as f64 >= EVENTS_MIN as f64;

        if !self.span.contains(now) {
            Pace::Unknown
        } else if self.is_spent() {
            Pace::Spent
        } else if !self.has_average || self.share_of_time(self.span.from, now) < EVIDENT && used < EVIDENT {
            Pace::Unknown
        } else if runs_out_at.is_some_and(is_early) {
            Pace::Early
        } else if self.is_goal && is_late {
            Pace::Late
        } else if runs_out_at.is_some() {
            Pace::Fine
        } else {
            Pace::Unknown
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_judged_by_its_average_pace() {
        let day = |days: i64| Timestamp(days * DAY_MS);
        let span = Span { from: day(0), until: day(10) };
        let goal =
            Progress { span, changed_at: day(0), has_average: true, is_goal: true, limit: 1_000, spent: 0, cost: 1 };
        let lasting = |until| Progress { span: Span { until, ..span }, ..goal };
        for (budget, today, spent, ends, pace) in [
            (goal, 5, 500, Some(10), Pace::Fine),
            (goal, 2, 500, Some(4), Pace::Early),
            (goal, 5, 100, Some(50), Pace::Late),
            (goal, 5, 0, None, Pace::Late),
            (goal, 5, 1_000, None, Pace::Spent),
            (goal, 11, 100, None, Pace::Unknown),
            (goal, -1, 0, None, Pace::Unknown),
            (Progress { is_goal: false, ..goal }, 5, 100, Some(50), Pace::Fine),
            (Progress { changed_at: day(4), ..goal }, 5, 200, Some(25), Pace::Fine),
            (Progress { has_average: false, ..goal }, 2, 500, None, Pace::Unknown),
            (Progress { limit: 5, ..goal }, 5, 0, None, Pace::Unknown),
            (lasting(day(100)), 1, 20, Some(50), Pace::Unknown),
            (lasting(Timestamp::FOREVER), 5, 500, Some(10), Pace::Fine),
            (lasting(Timestamp::FOREVER), 5, 900, Some(5), Pace::Early),
            (lasting(Timestamp::FOREVER), 5, 0, None, Pace::Unknown),
        ] {
            let progress = Progress { spent, ..budget };
            let found = (progress.runs_out_at(day(today)).map(|at| at.0 / DAY_MS), progress.pace(day(today)));
            assert_eq!(found, (ends, pace), "{spent} on day {today}");
        }
    }
}
