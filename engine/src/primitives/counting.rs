//! The time windows in which caps and contact policies count, and their limits.

use bincode::{Decode, Encode};

use crate::model::offer::{CapPer, CapWindow};
use crate::time::{CalendarFrame, DAY_MS, HOUR_MS, Period, Span, Timestamp};

/// Returns the time window in which a cap counts now. `frame` gives the current day, week and month.
pub fn cap_window(per: CapPer, window: CapWindow, frame: &CalendarFrame) -> Window {
    match per {
        CapPer::Lifetime => Window::Lifetime,
        CapPer::Day => period_window(Period::Day, window, frame),
        CapPer::Week => period_window(Period::Week, window, frame),
        CapPer::Month => period_window(Period::Month, window, frame),
        CapPer::Hours(hours) => Window::Rolling { ms: i64::from(hours) * HOUR_MS },
    }
}

/// Returns the window for a limit per `period`. A calendar window is the current day, week or month, as `frame` gives
/// it. A rolling window is the last 24 hours, 7 days or 30 days.
pub fn period_window(period: Period, window: CapWindow, frame: &CalendarFrame) -> Window {
    match window {
        CapWindow::Calendar => Window::Calendar(frame.span(period)),
        CapWindow::Rolling => Window::Rolling { ms: rolling_ms(period) },
    }
}

/// Returns the length of the rolling window that corresponds to a calendar period.
pub fn rolling_ms(period: Period) -> i64 {
    match period {
        Period::Day => DAY_MS,
        Period::Week => 7 * DAY_MS,
        Period::Month => 30 * DAY_MS,
    }
}

/// Returns the length of a window in milliseconds, if it rolls.
pub fn rolling_length(per: CapPer, window: CapWindow) -> Option<i64> {
    let period = match per {
        CapPer::Lifetime => return None,
        CapPer::Hours(hours) => return Some(i64::from(hours) * HOUR_MS),
        CapPer::Day => Period::Day,
        CapPer::Week => Period::Week,
        CapPer::Month => Period::Month,
    };
    (window == CapWindow::Rolling).then(|| rolling_ms(period))
}

/// Returns the longest that a cap's window can be, in milliseconds; 0 for a lifetime.
pub(crate) fn longest_window_ms(per: CapPer, window: CapWindow) -> i64 {
    rolling_length(per, window).unwrap_or(match per {
        CapPer::Day => longest_period_ms(Period::Day),
        CapPer::Week => longest_period_ms(Period::Week),
        CapPer::Month => longest_period_ms(Period::Month),
        CapPer::Lifetime | CapPer::Hours(_) => 0,
    })
}

/// Returns the longest that a calendar period can be, in milliseconds. A change of the clocks adds an hour.
pub(crate) fn longest_period_ms(period: Period) -> i64 {
    let days = match period {
        Period::Day => 1,
        Period::Week => 7,
        Period::Month => 31,
    };
    days * DAY_MS + HOUR_MS
}

/// Converts days of 24 hours to milliseconds, rounding and saturating.
pub fn days_ms(days: f64) -> i64 {
    libm::round(days * DAY_MS as f64) as i64
}

/// Converts hours to milliseconds, rounding and saturating.
pub fn hours_ms(hours: f64) -> i64 {
    libm::round(hours * HOUR_MS as f64) as i64
}

/// The time window over which a profile's counter counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Window {
    /// All time, without expiry.
    Lifetime,
    /// A calendar period, `[from, until)`.
    Calendar(Span),
    /// A window of fixed length that ends now.
    Rolling {
        /// The window's length, in milliseconds.
        ms: i64,
    },
}

impl Window {
    /// Returns the items from the window's start on. `items` must be sorted by the time that `at` returns. O(log items).
    pub(crate) fn skip_earlier<T>(self, items: &[T], at: impl Fn(&T) -> Timestamp, now: Timestamp) -> &[T] {
        &items[items.partition_point(|item| at(item) < now && !self.contains(at(item), now))..]
    }

    /// Returns the earliest time that is inside the window at time `now`; `None` for a lifetime.
    pub(crate) fn start(self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Window::Lifetime => None,
            Window::Calendar(span) => Some(span.from),
            Window::Rolling { ms } => Some(now.plus_ms(1_i64.saturating_sub(ms))),
        }
    }

    /// Returns the window's length in milliseconds; `None` for a lifetime.
    pub(crate) fn length_ms(self) -> Option<i64> {
        match self {
            Window::Lifetime => None,
            Window::Calendar(span) => Some(span.until.since_ms(span.from)),
            Window::Rolling { ms } => Some(ms),
        }
    }

    /// Like [`Window::contains`], for a stored window, whose calendar period may have ended by `now`.
    pub(crate) fn still_counts(self, at: Timestamp, now: Timestamp) -> bool {
        self.contains(at, now) && self.contains(now, now)
    }

    /// Returns true if an event at time `at` is inside the window at time `now`.
    #[inline]
    pub fn contains(self, at: Timestamp, now: Timestamp) -> bool {
        match self {
            Window::Lifetime => true,
            Window::Calendar(span) => span.contains(at),
            Window::Rolling { ms } => now.since_ms(at) < ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::{Span, Timestamp};

    fn frame() -> CalendarFrame {
        let span = |from, until| Span { from: Timestamp(from), until: Timestamp(until) };
        let day = span(4, 5);
        let week = span(3, 10);
        let month = span(1, 31);
        CalendarFrame { valid: day, weekday: 0, minute_of_day: 0, day, week, month }
    }

    #[test]
    fn caps_count_in_calendar_periods_or_the_last_hours() {
        let frame = frame();
        assert_eq!(cap_window(CapPer::Week, CapWindow::Calendar, &frame), Window::Calendar(frame.week));
        assert_eq!(cap_window(CapPer::Month, CapWindow::Rolling, &frame), Window::Rolling { ms: 30 * DAY_MS });
        assert_eq!(cap_window(CapPer::Hours(6), CapWindow::Rolling, &frame), Window::Rolling { ms: 6 * HOUR_MS });
        assert_eq!(cap_window(CapPer::Lifetime, CapWindow::Calendar, &frame), Window::Lifetime);
    }

    #[test]
    fn fractions_of_days_are_milliseconds() {
        assert_eq!(days_ms(0.5), 12 * HOUR_MS);
        assert_eq!(hours_ms(1.0 / 3.0), 1_200_000);
        assert_eq!(days_ms(1e300), i64::MAX);
    }
}
