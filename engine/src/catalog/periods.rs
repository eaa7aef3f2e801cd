//! Determines the next account of a calendar cap. Periods are contiguous and never overlap. The ledger's leader
//! computes them once and commits them as instants.

use crate::budget::ledger::Terms;
use crate::budget::message::UnitKind;
use crate::budget::pacing::{Pacer, Timetable};
use crate::calendar::Calendar;
use crate::catalog::caps::{CapDefinition, CapOrigin};
use crate::keys::OfferKey;
use crate::limits::{OPEN_AHEAD_MS, PLAN_SLICES_MAX};
use crate::model::offer::{CapPer, CapWindow, Enforcement, Offer, Pacing};
use crate::model::{Entity, Status};
use crate::primitives::counting::rolling_length;
use crate::primitives::schedule::{LocalHours, OpenHours};
use crate::time::{CalendarFrame, DAY_MS, Period, Span, Timestamp};

/// Returns the calendar period of a cap's accounts; `None` for lifetime caps and rolling windows, which have one
/// account.
pub fn period_of(cap: &CapDefinition) -> Option<Period> {
    match (cap.window, cap.per) {
        (CapWindow::Rolling, _) | (CapWindow::Calendar, CapPer::Lifetime | CapPer::Hours(_)) => None,
        (CapWindow::Calendar, CapPer::Day) => Some(Period::Day),
        (CapWindow::Calendar, CapPer::Week) => Some(Period::Week),
        (CapWindow::Calendar, CapPer::Month) => Some(Period::Month),
    }
}

/// Returns the terms with which an account of a global cap is opened.
pub fn terms_of(cap: &CapDefinition, span: Span) -> Terms {
    let cooling_ms = rolling_length(cap.per, cap.window).unwrap_or(0);
    let soft = cap.enforcement == Enforcement::Soft;
    let kind = match cap.origin == CapOrigin::Codes {
        true => UnitKind::Numbered(0),
        false if cap.count_on.is_redemption() => UnitKind::Redemption,
        false => UnitKind::Plain,
    };
    Terms { limit: cap.limit, span, unit: cap.cost, cooling_ms, soft, kind, edition: cap.edition }
}

/// Number of times that an offer's schedule is sampled in each time slice of a pacing timetable.
const SAMPLES_PER_SLICE: usize = 12;
/// Longest period in which pacing follows an offer's weekdays and hours. Longer periods are sampled too coarsely.
const HOURS_KNOWN_MS: i64 = 42 * DAY_MS;

/// Returns the pacing timetable of the cap's account for `span`, or `None` if the cap is not paced. O(slices).
/// A lifetime cap is planned from the day on which pacing began, which is taken from `pacer` if there is one.
pub fn timetable_of(
    calendar: &Calendar,
    offer: &Entity<OfferKey, Offer>,
    cap: &CapDefinition,
    span: Span,
    pacer: Option<&Pacer>,
    now: Timestamp,
) -> Option<Timetable> {
    if cap.pacing == Pacing::Asap {
        return None;
    }

    let hours = OpenHours::of(&offer.body.schedule, calendar);
    let period = match period_of(cap) {
        // After a downtime, an account also spans the periods that were missed.
        Some(period) => Span { from: span.from.max(calendar.span_at(period, span.until.plus_ms(-1)).from), ..span },
        None => {
            let start = pacer.map_or(now, |pacer| pacer.timetable().period.from.min(now));
            let from = calendar.span_at(Period::Day, hours.from.max(start)).from;
            Span { from, until: hours.until.max(from.plus_ms(1)) }
        }
    };

    let from = hours.from.clamp(period.from, period.until);
    let is_offered = offer.body.status == Status::Active && !offer.body.emergency_excluded;
    let dates = Span { from, until: if is_offered { hours.until.clamp(from, period.until) } else { from } };

    let slices = if cap.per == CapPer::Day { 24 } else { PLAN_SLICES_MAX };
    let (open, open_percent) =
        match hours.local == LocalHours::ALWAYS || period.until.since_ms(period.from) > HOURS_KNOWN_MS {
            true => (dates, vec![100; slices]),
            false => sample_open_hours(calendar, &hours, period, dates, slices),
        };

    let learns = cap.pacing == Pacing::Value && matches!(cap.per, CapPer::Day | CapPer::Week);
    Some(Timetable { period, open, open_percent, learns, is_even: cap.pacing == Pacing::Even })
}

/// Samples an offer's scheduled hours, and returns [`Timetable::open`] and [`Timetable::open_percent`].
fn sample_open_hours(
    calendar: &Calendar,
    hours: &OpenHours,
    period: Span,
    dates: Span,
    slices: usize,
) -> (Span, Vec<u8>) {
    let samples = slices * SAMPLES_PER_SLICE;
    let at = |sample: usize| period.from.plus_ms(period.until.since_ms(period.from) * sample as i64 / samples as i64);
    let is_open = |sample| {
        let (weekday, minute) = calendar.wall_clock(at(sample));
        dates.contains(at(sample)) && hours.local.include(weekday, minute)
    };

    let open: Vec<bool> = (0..samples).map(is_open).collect();
    let Some((first, last)) = open.iter().position(|open| *open).zip(open.iter().rposition(|open| *open)) else {
        return (Span { from: dates.from, until: dates.from }, vec![0; slices]);
    };

    let percent = |slice: usize| {
        let within = (slice * SAMPLES_PER_SLICE).max(first)..((slice + 1) * SAMPLES_PER_SLICE).min(last + 1);
        (100 * within.clone().filter(|sample| open[*sample]).count()).checked_div(within.len()).unwrap_or(0) as u8
    };
    (Span { from: at(first), until: at(last + 1).min(dates.until) }, (0..slices).map(percent).collect())
}

/// The position and time span of a cap's account, which counts the cap's units for one period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opening {
    /// The account's position among the cap's accounts, from 0.
    pub ordinal: u32,
    /// The time span that the account covers.
    pub span: Span,
}

/// Returns the account to open at `now`, or `None` while the `last` opened account suffices. `period` is `None` for
/// lifetime caps and rolling windows. An account opens an hour ahead and starts where the last one ends, even after
/// downtime or a calendar change. A new calendar applies from the next period.
pub fn next_opening(
    frame_at: impl Fn(Timestamp) -> CalendarFrame,
    period: Option<Period>,
    last: Option<Opening>,
    now: Timestamp,
) -> Option<Opening> {
    let Some(period) = period else {
        return last.is_none().then_some(Opening { ordinal: 0, span: Span::ALWAYS });
    };
    let Some(last) = last else {
        return Some(Opening { ordinal: 0, span: frame_at(now).span(period) });
    };
    if now.plus_ms(OPEN_AHEAD_MS) < last.span.until {
        return None;
    }
    let until = frame_at(now.max(last.span.until)).span(period).until;
    Some(Opening { ordinal: last.ordinal.checked_add(1)?, span: Span { from: last.span.until, until } })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Days that start `shift` after midnight UTC; weeks and months are not asked for.
    fn frame(shift: i64) -> impl Fn(Timestamp) -> CalendarFrame {
        move |at| {
            let from = (at.0 - shift).div_euclid(DAY_MS) * DAY_MS + shift;
            let day = Span { from: Timestamp(from), until: Timestamp(from + DAY_MS) };
            CalendarFrame { valid: day, weekday: 0, minute_of_day: 0, day, week: day, month: day }
        }
    }

    #[test]
    fn a_cap_without_periods_has_one_account_for_ever() {
        let first = next_opening(frame(0), None, None, Timestamp(5)).unwrap();
        assert_eq!(first, Opening { ordinal: 0, span: Span::ALWAYS });
        assert_eq!(next_opening(frame(0), None, Some(first), Timestamp(i64::MAX)), None);
    }

    #[test]
    fn the_next_period_opens_an_hour_ahead_and_touches_the_last() {
        let first = next_opening(frame(0), Some(Period::Day), None, Timestamp(5)).unwrap();
        let eve = Timestamp(DAY_MS - OPEN_AHEAD_MS);
        assert_eq!(next_opening(frame(0), Some(Period::Day), Some(first), Timestamp(eve.0 - 1)), None);
        let second = next_opening(frame(0), Some(Period::Day), Some(first), eve).unwrap();
        assert_eq!((second.ordinal, second.span.from, second.span.until.0), (1, first.span.until, 2 * DAY_MS));
    }

    #[test]
    fn a_changed_calendar_or_a_long_silence_leaves_neither_gap_nor_overlap() {
        let mut last = next_opening(frame(0), Some(Period::Day), None, Timestamp(5)).unwrap();
        for (shift, now) in [(DAY_MS / 3, DAY_MS), (DAY_MS / 2, 9 * DAY_MS), (1, 9 * DAY_MS + DAY_MS / 2)] {
            let now = Timestamp(now);
            let next = next_opening(frame(shift), Some(Period::Day), Some(last), now).unwrap();
            assert_eq!(next.span.from, last.span.until);
            assert!(next.span.contains(now.max(next.span.from)), "{next:?} at {now:?}");
            last = next;
        }
    }
}
