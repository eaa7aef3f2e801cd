//! Authored instants and times of day, kept as written; what they mean depends on the tenant's zone.

use std::fmt;

use bincode::{Decode, Encode};

use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::fields::shape::Shape;
use crate::value::Value;

/// An ISO 8601 date or date-time, stored as written. A value without a UTC offset is in the tenant's time zone.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Moment(pub String);

impl Field for Moment {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let text = String::read(value, faults)?;
        let known = text.parse::<jiff::Timestamp>().is_ok()
            || text.parse::<jiff::civil::DateTime>().is_ok()
            || text.parse::<jiff::civil::Date>().is_ok();
        faults.require(known.then_some(Moment(text)), "must be an ISO 8601 date or date-time")
    }

    fn write(&self) -> Value {
        Value::text(&self.0)
    }

    fn shape() -> Shape {
        Shape::matching(r"^-?\d{4,6}-\d{2}-\d{2}")
    }
}

/// A time of day `HH:mm`, as minutes since midnight (0–1439).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct MinuteOfDay(pub u16);

impl fmt::Display for MinuteOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.0 / 60, self.0 % 60)
    }
}

impl Field for MinuteOfDay {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let minute = value.as_text().and_then(|text| {
            let (hours, minutes) = text.split_once(':')?;
            let two_digits = |part: &str| {
                (part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_digit())).then(|| part.parse::<u16>().ok())?
            };
            let hours = two_digits(hours)?;
            let minutes = two_digits(minutes)?;
            (hours < 24 && minutes < 60).then_some(MinuteOfDay(hours * 60 + minutes))
        });
        faults.require(minute, "must be a time of day in the form HH:mm, such as 09:30")
    }

    fn write(&self) -> Value {
        Value::text(self.to_string())
    }

    fn shape() -> Shape {
        Shape::matching(r"^([01]\d|2[0-3]):[0-5]\d$")
    }
}
