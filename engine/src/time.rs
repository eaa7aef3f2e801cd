//! Instants, durations and calendar periods. Nothing here reads a clock: `now` is always an argument.

use bincode::{Decode, Encode};
use jiff::SignedDuration;
use jiff::civil::Date;

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Timestamp(pub i64);

/// One second in milliseconds.
pub const SECOND_MS: i64 = 1_000;
/// One hour in milliseconds.
pub const HOUR_MS: i64 = 3_600 * SECOND_MS;
/// Twenty-four hours in milliseconds (a rolling day; calendar days may be 23 or 25 hours).
pub const DAY_MS: i64 = 24 * HOUR_MS;

impl Timestamp {
    /// An instant later than every instant in use.
    pub const FOREVER: Timestamp = Timestamp(i64::MAX);

    /// Returns this instant plus `ms` milliseconds, saturating.
    pub fn plus_ms(self, ms: i64) -> Self {
        Timestamp(self.0.saturating_add(ms))
    }

    /// Returns the milliseconds from `earlier` to this instant; negative if `earlier` is later.
    pub fn since_ms(self, earlier: Timestamp) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A date, as the number of days since 1970-01-01. It is in UTC unless its source names another time zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Day(pub u16);

impl Day {
    /// Returns the day of an instant, clamped to the years 1970 to 2149.
    pub fn of(at: Timestamp) -> Self {
        Day((at.0 / DAY_MS).clamp(0, u16::MAX.into()) as u16)
    }

    /// Returns the number of days from `earlier` to this day; 0 if `earlier` is later.
    pub fn since(self, earlier: Day) -> u32 {
        self.0.saturating_sub(earlier.0).into()
    }

    /// Returns this day as a calendar date.
    pub fn date(self) -> Date {
        Date::constant(1970, 1, 1).saturating_add(SignedDuration::from_hours(24 * i64::from(self.0)))
    }

    /// Reads a date such as `2026-06-01`; `None` for any other text, and for a date that is out of range.
    pub fn parse(text: &str) -> Option<Self> {
        let date = text.parse::<Date>().ok().filter(|date| date.to_string() == text)?;
        u16::try_from(date.duration_since(Day(0).date()).as_hours() / 24).ok().map(Day)
    }
}

/// Calendar periods that caps, budgets and policies count in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Period {
    /// A day, from midnight to midnight in the tenant's time zone.
    Day,
    /// A week, starting on the tenant's first day of the week.
    Week,
    /// A calendar month in the tenant's time zone.
    Month,
}

/// A half-open interval of time, `[from, until)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Span {
    /// The start of the span, inclusive.
    pub from: Timestamp,
    /// The end of the span, exclusive.
    pub until: Timestamp,
}

impl Span {
    /// The span that covers all time.
    pub const ALWAYS: Span = Span { from: Timestamp(i64::MIN), until: Timestamp::FOREVER };

    /// The empty span after all time.
    pub const NEVER: Span = Span { from: Timestamp::FOREVER, until: Timestamp::FOREVER };

    /// Returns true if the span contains `at`.
    pub fn contains(&self, at: Timestamp) -> bool {
        self.from <= at && at < self.until
    }

    /// Returns true if the two spans have an instant in common.
    pub fn overlaps(&self, other: &Span) -> bool {
        self.from < other.until && other.from < self.until
    }

    /// Returns the shortest span that contains both.
    pub fn with(&self, other: &Span) -> Span {
        Span { from: self.from.min(other.from), until: self.until.max(other.until) }
    }
}

/// The tenant's local time at one instant, with the day, week and month that contain the instant. A decision computes
/// or reuses one frame, so that no rule does calendar arithmetic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CalendarFrame {
    /// The local minute during which this frame is valid.
    pub valid: Span,
    /// The local weekday, from 0 (Sunday) to 6 (Saturday).
    pub weekday: u8,
    /// The local wall-clock time in minutes since midnight, from 0 to 1439.
    pub minute_of_day: u16,
    /// The calendar day that contains the frame's instant.
    pub day: Span,
    /// The calendar week that contains the frame's instant.
    pub week: Span,
    /// The calendar month that contains the frame's instant.
    pub month: Span,
}

impl CalendarFrame {
    /// Returns the day, week or month that contains the frame's instant.
    pub fn span(&self, period: Period) -> Span {
        match period {
            Period::Day => self.day,
            Period::Week => self.week,
            Period::Month => self.month,
        }
    }
}
