//! The tenant's calendar: local times in its time zone, and the boundaries of its days, weeks and months.

use std::sync::LazyLock;

use jiff::civil::{Date, DateTime, Weekday};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{ToSpan, ZonedDateTime};

use crate::fields::fault::{QUOTED_BYTES_MAX, abbreviate};
use crate::fields::moment::Moment;
use crate::fields::record::choice;
use crate::time::{CalendarFrame, DAY_MS, Day, Period, SECOND_MS, Span, Timestamp};

/// A tenant's calendar: an IANA time zone and the first day of the week. Only decisions and validation use a calendar:
/// a shard's commands already carry the instants that `apply` needs.
///
/// A day has 23 or 25 hours when the clocks change.
#[derive(Clone, Debug, PartialEq)]
pub struct Calendar {
    zone: TimeZone,
    week_start: Weekday,
}

/// A time zone name that the bundled database does not know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown time zone {0:?}; use an IANA name such as America/New_York")]
pub struct UnknownZone(pub String);

const MINUTE_MS: i64 = 60 * SECOND_MS;
/// Lower bound for instants in calendar arithmetic. Both bounds leave room for one more period within jiff's range.
const EARLIEST_MS: i64 = -300_000_000_000_000;
const LATEST_MS: i64 = 200_000_000_000_000;

/// The default calendar: UTC, with weeks that start on Monday.
pub static UTC: Calendar = Calendar { zone: TimeZone::UTC, week_start: Weekday::Monday };

/// A date or time, parsed from ISO 8601 text in an attribute or a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsoDate {
    /// A whole day: `2026-01-31`.
    Day(Date),
    /// A time in the tenant's zone: `2026-01-31T09:30`.
    Local(DateTime),
    /// A time with an offset: `2026-01-31T09:30:15.25+01:00`.
    Instant(Timestamp),
}

impl IsoDate {
    /// Parses an ISO 8601 date or time. Most other texts are rejected after checking two bytes.
    #[inline]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = text.as_bytes();
        if bytes.len() >= 10 && bytes[4] == b'-' && bytes[7] == b'-' { Self::parse_candidate(text) } else { None }
    }

    fn parse_candidate(text: &str) -> Option<Self> {
        // A time zone in brackets would be read, and then ignored.
        if text.contains('[') {
            return None;
        }
        if text.len() == 10 {
            return text.parse().ok().map(IsoDate::Day);
        }
        let instant = text.parse().map(|at: jiff::Timestamp| IsoDate::Instant(Timestamp(at.as_millisecond())));
        instant.or_else(|_| text.parse().map(IsoDate::Local)).ok()
    }
}

impl Calendar {
    /// Creates the calendar of an IANA time zone.
    ///
    /// # Errors
    /// If the zone's name is unknown.
    pub fn new(zone_name: &str, week_start: WeekStart) -> Result<Self, UnknownZone> {
        let zone =
            ZONES.get(zone_name).map_err(|_| UnknownZone(abbreviate(zone_name, QUOTED_BYTES_MAX).into_owned()))?;
        // `WeekStart` lists the days in order, from Monday.
        Ok(Calendar { zone, week_start: Weekday::Monday.wrapping_add(week_start as u8) })
    }

    /// Returns the same calendar in another IANA zone; `None` if the name is unknown.
    pub fn in_zone(&self, zone_name: &str) -> Option<Self> {
        Some(Calendar { zone: ZONES.get(zone_name).ok()?, week_start: self.week_start })
    }

    /// Returns the local wall-clock time at `at` and the periods that contain it.
    pub fn frame(&self, at: Timestamp) -> CalendarFrame {
        let local = self.local(at);
        let day = self.span_of(Period::Day, local.date());
        let into_minute = i64::from(local.second()) * SECOND_MS + i64::from(local.millisecond());
        let minute = Timestamp(at.0 - into_minute);
        let valid = Span { from: minute.max(day.from), until: minute.plus_ms(MINUTE_MS).min(day.until) };
        let (weekday, minute_of_day) = wall_clock(&local);

        CalendarFrame {
            valid,
            weekday,
            minute_of_day,
            day,
            week: self.span_of(Period::Week, local.date()),
            month: self.span_of(Period::Month, local.date()),
        }
    }

    /// Returns the local weekday (0 = Sunday) and minute of the day at `at`. Cheaper than [`Calendar::frame`].
    pub fn wall_clock(&self, at: Timestamp) -> (u8, u16) {
        wall_clock(&self.local(at))
    }

    /// Converts a date or time from the catalog to an instant. A time without an offset is in the tenant's zone, and a
    /// date means its midnight. A local time that a clock change skips resolves to the later instant. A local time that
    /// occurs twice resolves to the earlier instant.
    pub fn resolve(&self, moment: &Moment) -> Timestamp {
        let text = moment.0.as_str();
        if let Ok(instant) = text.parse::<jiff::Timestamp>() {
            return Timestamp(instant.as_millisecond());
        }
        if let Ok(local) = text.parse::<DateTime>() {
            return self.instant(local);
        }
        let date = text.parse::<Date>().expect("a moment is an instant, a local date-time or a date");
        self.midnight(date)
    }

    /// Converts an inclusive end date or time to an exclusive instant. A date covers its day, and `:59` its minute.
    pub fn resolve_end(&self, moment: &Moment) -> Timestamp {
        if !moment.0.contains(['T', 't', ' '])
            && let Ok(day) = moment.0.parse()
        {
            return self.span_of(Period::Day, day).until;
        }
        let end = self.resolve(moment);
        let into_minute = end.0.rem_euclid(MINUTE_MS);
        if into_minute >= 59 * SECOND_MS { end.plus_ms(MINUTE_MS - into_minute) } else { end }
    }

    /// Returns the day that `date` falls on in this zone.
    pub fn day_of(&self, date: IsoDate) -> Date {
        match date {
            IsoDate::Day(day) => day,
            IsoDate::Local(local) => local.date(),
            IsoDate::Instant(at) => self.local(at).date(),
        }
    }

    /// Returns the date that `at` falls on in this zone.
    pub fn day_at(&self, at: Timestamp) -> Day {
        Day::of(at.plus_ms(i64::from(self.zone.to_offset(to_jiff(at)).seconds()) * SECOND_MS))
    }

    /// Reads an ISO 8601 date or time, or `today` or `tomorrow` with an optional time: `tomorrow-09:00`.
    pub fn parse_relative(&self, text: &str, now: Timestamp) -> Option<Timestamp> {
        let local = self.local(now);
        let (word, time) = text.split_once(['-', ' ', 'T']).map_or((text, None), |(word, time)| (word, Some(time)));
        let day = match word {
            "today" => local.date(),
            "tomorrow" => local.date().tomorrow().ok()?,
            _ => return IsoDate::parse(text).map(|date| self.start_of(date)),
        };
        let time = time.map_or(Some(local.time()), |time| jiff::civil::Time::strptime("%H:%M", time).ok())?;
        Some(self.instant(day.to_datetime(time)))
    }

    /// Writes an instant as ISO 8601 with this zone's offset.
    pub fn format(&self, at: Timestamp) -> String {
        self.local(at).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
    }

    /// Returns the first instant of `date` in this zone.
    pub fn start_of(&self, date: IsoDate) -> Timestamp {
        match date {
            IsoDate::Day(day) => self.midnight(day),
            IsoDate::Local(local) => self.instant(local),
            IsoDate::Instant(at) => at,
        }
    }

    /// Returns the day, week or month that contains `at`.
    pub fn span_at(&self, period: Period, at: Timestamp) -> Span {
        self.span_of(period, self.local(at).date())
    }

    fn local(&self, at: Timestamp) -> ZonedDateTime {
        to_jiff(at).to_zoned_datetime(self.zone.clone())
    }

    fn span_of(&self, period: Period, date: Date) -> Span {
        let (first, next) = match period {
            Period::Day => (date, date.saturating_add(1.day())),
            Period::Week => {
                let first = date.saturating_sub(i64::from(date.weekday().since(self.week_start)).days());
                (first, first.saturating_add(7.days()))
            }
            Period::Month => (date.first_of_month(), date.first_of_month().saturating_add(1.month())),
        };
        Span { from: self.midnight(first), until: self.midnight(next) }
    }

    /// Returns the first instant of a day: midnight, or the first instant after it if a clock change skips midnight.
    fn midnight(&self, date: Date) -> Timestamp {
        self.instant(date.to_datetime(jiff::civil::Time::midnight()))
    }

    fn instant(&self, local: DateTime) -> Timestamp {
        match self.zone.to_ambiguous_timestamp(local).compatible() {
            Ok(instant) => Timestamp(instant.as_millisecond()),
            // Only the last day of year 9999 has no instant everywhere.
            Err(_) => Timestamp(LATEST_MS + DAY_MS),
        }
    }
}

/// The bundled time zone database. The host's is never used, because all replicas must agree.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// Converts an instant to jiff's type, clamped to the years that jiff supports.
fn to_jiff(at: Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(at.0.clamp(EARLIEST_MS, LATEST_MS)).expect("clamped to years that jiff knows")
}

fn wall_clock(local: &ZonedDateTime) -> (u8, u16) {
    let minute = u16::from(local.hour().unsigned_abs()) * 60 + u16::from(local.minute().unsigned_abs());
    (local.weekday().to_sunday_zero_offset().unsigned_abs(), minute)
}

/// Formats an instant as ISO 8601 in UTC.
pub fn iso(at: Timestamp) -> String {
    jiff::fmt::temporal::DateTimePrinter::new().timestamp_to_string(&to_jiff(at))
}

choice! {
    /// First day of a calendar week.
    pub enum WeekStart {
        /// Monday.
        Monday => "monday",
        /// Tuesday.
        Tuesday => "tuesday",
        /// Wednesday.
        Wednesday => "wednesday",
        /// Thursday.
        Thursday => "thursday",
        /// Friday.
        Friday => "friday",
        /// Saturday.
        Saturday => "saturday",
        /// Sunday.
        Sunday => "sunday",
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::time::HOUR_MS;

    fn at(text: &str) -> Timestamp {
        Timestamp(text.parse::<jiff::Timestamp>().unwrap().as_millisecond())
    }

    fn berlin() -> Calendar {
        Calendar::new("Europe/Berlin", WeekStart::Monday).unwrap()
    }

    #[test]
    fn days_with_a_clock_change_have_23_or_25_hours() {
        let length = |text| {
            let day = berlin().frame(at(text)).day;
            day.until.since_ms(day.from) / HOUR_MS
        };
        assert_eq!(length("2026-03-29T10:00:00Z"), 23);
        assert_eq!(length("2026-10-25T10:00:00Z"), 25);
        assert_eq!(length("2026-10-26T10:00:00Z"), 24);
    }

    #[test]
    fn a_frame_shows_the_clock_on_the_wall() {
        let frame = berlin().frame(at("2026-07-05T22:30:15Z"));
        // Half past midnight on Monday the 6th in Berlin.
        assert_eq!((frame.weekday, frame.minute_of_day), (1, 30));
        assert_eq!(frame.valid, Span { from: at("2026-07-05T22:30:00Z"), until: at("2026-07-05T22:31:00Z") });
        assert_eq!(frame.day.from, at("2026-07-05T22:00:00Z"));
        assert_eq!(frame.week.from, frame.day.from);
        assert_eq!(frame.month, Span { from: at("2026-06-30T22:00:00Z"), until: at("2026-07-31T22:00:00Z") });
    }

    #[test]
    fn weeks_begin_on_the_day_that_the_tenant_says() {
        let sunday = Calendar::new("UTC", WeekStart::Sunday).unwrap();
        let week = sunday.frame(at("2026-07-08T12:00:00Z")).week;
        assert_eq!(week, Span { from: at("2026-07-05T00:00:00Z"), until: at("2026-07-12T00:00:00Z") });
    }

    #[test]
    fn moments_without_offset_are_in_the_zone() {
        let calendar = berlin();
        let resolve = |text: &str| calendar.resolve(&Moment(text.to_owned()));
        assert_eq!(resolve("2026-07-05T12:00:00"), at("2026-07-05T10:00:00Z"));
        assert_eq!(resolve("2026-07-05"), at("2026-07-04T22:00:00Z"));
        assert_eq!(resolve("2026-07-05T12:00:00Z"), at("2026-07-05T12:00:00Z"));
        assert_eq!(resolve("2026-07-05T12:00:00-04:00"), at("2026-07-05T16:00:00Z"));
        // Skipped by the clock change: an hour later by the clock on the wall.
        assert_eq!(resolve("2026-03-29T02:30:00"), at("2026-03-29T01:30:00Z"));
    }

    #[test]
    fn an_end_at_59_seconds_means_the_whole_minute() {
        let calendar = berlin();
        let end = |text: &str| calendar.resolve_end(&Moment(text.to_owned()));
        assert_eq!(end("2026-06-15T23:59:59Z"), at("2026-06-16T00:00:00Z"));
        assert_eq!(end("2026-06-15T23:59:59.999Z"), at("2026-06-16T00:00:00Z"));
        assert_eq!(end("2026-06-15T23:59:58Z"), at("2026-06-15T23:59:58Z"));
    }

    #[test]
    fn unknown_zones_are_refused() {
        assert_eq!(
            Calendar::new("Mars/Olympus", WeekStart::Monday).unwrap_err().to_string(),
            "unknown time zone \"Mars/Olympus\"; use an IANA name such as America/New_York"
        );
    }

    proptest! {
        #[test]
        fn periods_follow_each_other_without_gap(
            ms in any::<i64>(),
            zone in prop::sample::select(vec!["UTC", "Europe/Berlin", "America/St_Johns", "Asia/Kathmandu", "Africa/Cairo"]),
            period in prop::sample::select(vec![Period::Day, Period::Week, Period::Month]),
        ) {
            let calendar = Calendar::new(zone, WeekStart::Wednesday).unwrap();
            let now = Timestamp(ms.clamp(EARLIEST_MS + 400 * DAY_MS, LATEST_MS - 400 * DAY_MS));
            let span = calendar.span_at(period, now);
            prop_assert!(span.contains(now));
            prop_assert_eq!(calendar.frame(now).span(period), span);
            let next = calendar.span_at(period, span.until);
            prop_assert_eq!(next.from, span.until);
            prop_assert!(next.until > next.from);
            prop_assert!(calendar.frame(now).valid.contains(now));
            calendar.frame(Timestamp(ms));
        }
    }
}
