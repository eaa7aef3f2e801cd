//! Dates as spreadsheets write them.

use jiff::civil::{Date, Time};

use super::number::is_digits;

/// A year that has every day, for dates without a full year.
const LEAP_YEAR: i16 = 2000;

/// The order of day and month in a date that ends with the year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DateOrder {
    Dmy,
    Mdy,
}

/// Returns true for a valid date such as `2026-12-24`, which needs no conversion.
pub(crate) fn is_iso(cell: &str) -> bool {
    let &[y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] = cell.as_bytes() else { return false };
    let digits = [y1, y2, y3, y4, m1, m2, d1, d2];
    if !digits.iter().all(u8::is_ascii_digit) {
        return false;
    }

    let [y1, y2, y3, y4, m1, m2, d1, d2] = digits.map(|digit| (digit - b'0') as i8);
    let year = i16::from(y1 * 10 + y2) * 100 + i16::from(y3 * 10 + y4);
    Date::new(year, m1 * 10 + m2, d1 * 10 + d2).is_ok()
}

/// A cell that has the form of a date. The date may be invalid, such as February 31.
pub(crate) struct WrittenDate<'a> {
    /// The year, if it is written with four digits.
    year: Option<i16>,
    is_year_first: bool,
    /// Day and month, in the order of the cell.
    pair: (i8, i8),
    time: &'a str,
}

impl<'a> WrittenDate<'a> {
    pub fn parse(cell: &'a str) -> Option<Self> {
        let mark =
            cell.chars().find(|letter| !letter.is_ascii_digit()).filter(|mark| matches!(mark, '.' | '/' | '-'))?;
        let (day, time) =
            cell.split_once([' ', 'T']).map_or((cell, ""), |(day, time)| (day.trim_end_matches(','), time.trim()));
        let (first, rest) = day.split_once(mark)?;
        let (second, third) = rest.split_once(mark)?;

        let is_year_first = first.len() == 4;
        let (year, pair) = if is_year_first { (first, (second, third)) } else { (third, (first, second)) };
        let small = |part: &str| part.parse().ok().filter(|number| part.len() <= 2 && (1..=31).contains(number));
        let pair: (i8, i8) = (small(pair.0)?, small(pair.1)?);

        // `1.2.10` is a version.
        let has_short_year = year.len() == 2 && (mark == '/' || mark == '.' && day.len() == "24.12.26".len());
        let is_date = [first, second, third].into_iter().all(is_digits)
            && (year.len() == 4 || has_short_year)
            && pair.0.min(pair.1) <= 12
            && (time.is_empty() || time.split_once(':').is_some_and(|(hour, _)| is_digits(hour)));
        is_date.then(|| WrittenDate { year: year.parse().ok().filter(|_| !has_short_year), is_year_first, pair, time })
    }

    /// Returns true if day-first and month-first order give different dates.
    pub fn needs_order(&self) -> bool {
        !self.is_year_first && self.pair.0 != self.pair.1
    }

    /// Returns the order of day and month if a number above 12 reveals it, as in `24/12/2026`.
    pub fn order(&self) -> Option<DateOrder> {
        match self.pair {
            (13.., _) => Some(DateOrder::Dmy),
            (_, 13..) => Some(DateOrder::Mdy),
            _ => None,
        }
    }

    /// Returns true if no order of day and month gives a real day, as in `02/30/2026`.
    pub fn is_impossible(&self) -> bool {
        let (first, second) = self.pair;
        let year = self.year.unwrap_or(LEAP_YEAR);
        Date::new(year, first, second).is_err() && Date::new(year, second, first).is_err()
    }

    /// Returns the date in ISO 8601 format, or the reason why the date is invalid.
    pub fn to_iso(&self, order: DateOrder) -> Result<String, &'static str> {
        let year = self.year.ok_or("needs a year of four digits")?;
        let (first, second) = self.pair;
        let date = if self.is_year_first || order == DateOrder::Mdy {
            Date::new(year, first, second).map_err(|_| "is not a valid date with the month before the day")?
        } else {
            Date::new(year, second, first).map_err(|_| "is not a valid date with the day before the month")?
        };

        if self.time.is_empty() {
            return Ok(date.to_string());
        }
        if !self.time.ends_with('Z')
            && let Some(time) = parse_time(self.time)
        {
            return Ok(format!("{date}T{time}"));
        }

        let instant = format!("{date}T{}", self.time.replace("UTC", "Z").replace(' ', ""));
        if instant.parse::<jiff::Timestamp>().is_ok() { Ok(instant) } else { Err("has no valid time of day") }
    }
}

fn parse_time(text: &str) -> Option<Time> {
    let text = text.replace([' ', '\u{202f}'], "");
    let formats = if text.ends_with(['m', 'M']) { ["%I:%M:%S%p", "%I:%M%p"] } else { ["%H:%M:%S%.f", "%H:%M"] };
    formats.into_iter().find_map(|format| Time::strptime(format, &text).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_iso_date_is_exactly_one_that_the_conversion_leaves_as_it_is() {
        for year in [0, 1900, 2024, 2027, 9999] {
            for (month, day) in (0..15).flat_map(|month| (0..34).map(move |day| (month, day))) {
                let cell = format!("{year:04}-{month:02}-{day:02}");
                let converted = WrittenDate::parse(&cell).and_then(|date| date.to_iso(DateOrder::Dmy).ok());
                assert_eq!(is_iso(&cell), converted.as_ref() == Some(&cell), "{cell}");
            }
        }
    }
}
