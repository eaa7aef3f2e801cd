//! The functions of the expression language: their names, signatures and implementations.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use jiff::civil::Date;

use super::check::Type;
use super::compare;
use super::formatting;
use super::limits::TEXT_BYTES_MAX;
use super::numbers;
use crate::calendar::{Calendar, IsoDate};
use crate::fields::record::choice;
use crate::time::{DAY_MS, Timestamp};
use crate::value::Value;

choice! {
    /// A function that expressions can call.
    pub enum Function {
        /// `min(a, …)`: the smallest number.
        Min => "min",
        /// `max(a, …)`: the largest number.
        Max => "max",
        /// `round(x[, digits])`: rounds half away from zero.
        Round => "round",
        /// `floor(x)`: rounds down to an integer.
        Floor => "floor",
        /// `ceil(x)`: rounds up to an integer.
        Ceil => "ceil",
        /// `abs(x)`: the absolute value.
        Abs => "abs",
        /// `coalesce(a, …)`: the first argument that is not null.
        Coalesce => "coalesce",
        /// `concat(a, …)`: joins strings, numbers and booleans into one string, and skips nulls.
        Concat => "concat",
        /// `lower(text)`: the text in lower case.
        Lower => "lower",
        /// `upper(text)`: the text in upper case.
        Upper => "upper",
        /// `contains(text, part)` or `contains(list, item)`: tests for a substring or a list member.
        Contains => "contains",
        /// `startsWith(text, prefix)`: true if the text begins with the prefix.
        StartsWith => "startsWith",
        /// `endsWith(text, suffix)`: true if the text ends with the suffix.
        EndsWith => "endsWith",
        /// `size(x)`: the number of characters in a text, or of items in a list.
        Size => "size",
        /// `isNull(x)`: true if the value is null.
        IsNull => "isNull",
        /// `exists(x)`: true if the value is not null.
        Exists => "exists",
        /// `daysSince(date)`: whole days from the date to now.
        DaysSince => "daysSince",
        /// `pow(base, exponent)`: the base raised to the exponent.
        Pow => "pow",
        /// `ln(x)`: the natural logarithm.
        Ln => "ln",
        /// `exp(x)`: e raised to the power x.
        Exp => "exp",
        /// `trim(text)`: the text without leading and trailing white space.
        Trim => "trim",
        /// `titleCase(text)`: `ANN-MARIE o'neil` gives `Ann-Marie O'Neil`.
        TitleCase => "titleCase",
        /// `urlEncode(x)`: percent-encoded, for a path segment or a query value.
        UrlEncode => "urlEncode",
        /// `formatNumber(x, decimals[, locale])`: `formatNumber(1234.5, 2, "de")` gives `1.234,50`.
        FormatNumber => "formatNumber",
        /// `today()`: the date in the tenant's zone.
        Today => "today",
        /// `day(date)`: the day of the month, 1 to 31.
        Day => "day",
        /// `month(date)`: the month, 1 to 12.
        Month => "month",
        /// `year(date)`: the year of the date.
        Year => "year",
    }
}

/// The types that one argument accepts.
pub(super) type Accepts = &'static [Type];

const ANYTHING: Accepts = &[Type::Any];
const NUMBER: Accepts = &[Type::Number];
const TEXT: Accepts = &[Type::Text];
const SCALAR: Accepts = &[Type::Text, Type::Number, Type::Bool];
const SIZED: Accepts = &[Type::Text, Type::List];

impl Function {
    /// Returns the allowed number of arguments, the types that they accept, and the type of the result.
    /// The last entry of the accepted types also applies to all further arguments.
    fn signature(self) -> (RangeInclusive<usize>, &'static [Accepts], Option<Type>) {
        match self {
            Self::Min | Self::Max => (1..=usize::MAX, &[NUMBER], Some(Type::Number)),
            Self::Round => (1..=2, &[NUMBER], Some(Type::Number)),
            Self::Floor | Self::Ceil | Self::Abs | Self::Ln | Self::Exp => (1..=1, &[NUMBER], Some(Type::Number)),
            Self::Pow => (2..=2, &[NUMBER], Some(Type::Number)),
            Self::Coalesce => (1..=usize::MAX, &[ANYTHING], None),
            Self::Concat => (1..=usize::MAX, &[SCALAR], Some(Type::Text)),
            Self::Lower | Self::Upper | Self::Trim | Self::TitleCase => (1..=1, &[TEXT], Some(Type::Text)),
            Self::Contains => (2..=2, &[SIZED, ANYTHING], Some(Type::Bool)),
            Self::StartsWith | Self::EndsWith => (2..=2, &[TEXT], Some(Type::Bool)),
            Self::Size => (1..=1, &[SIZED], Some(Type::Number)),
            Self::IsNull | Self::Exists => (1..=1, &[ANYTHING], Some(Type::Bool)),
            Self::DaysSince | Self::Day | Self::Month | Self::Year => (1..=1, &[TEXT], Some(Type::Number)),
            Self::UrlEncode => (1..=1, &[SCALAR], Some(Type::Text)),
            Self::FormatNumber => (2..=3, &[NUMBER, NUMBER, TEXT], Some(Type::Text)),
            Self::Today => (0..=0, &[ANYTHING], Some(Type::Text)),
        }
    }

    /// Returns the allowed number of arguments.
    pub fn arity(self) -> RangeInclusive<usize> {
        let (arity, _, _) = self.signature();
        arity
    }

    /// Returns the types that argument `index` accepts. Null is always accepted.
    pub(super) fn accepts(self, index: usize) -> Accepts {
        let (_, arguments, _) = self.signature();
        arguments[index.min(arguments.len() - 1)]
    }

    /// Returns the type of the result, which may also be null. `None` for `coalesce`, which has its arguments' type.
    pub(super) fn result_type(self) -> Option<Type> {
        let (_, _, result) = self.signature();
        result
    }

    /// Returns true if the function reads the time of the decision, so that equal arguments may give different results.
    pub(super) fn reads_time(self) -> bool {
        matches!(self, Function::DaysSince | Function::Today)
    }

    /// Calls the function. A missing or mistyped argument gives null. Only functions that build text allocate.
    pub(super) fn apply(self, arguments: &[Cow<'_, Value>], now: Timestamp, calendar: &Calendar) -> Value {
        let first = || arguments.first().map(|argument| &**argument);
        let second = || arguments.get(1).map(|argument| &**argument);
        let number = |apply: fn(f64) -> f64| match first() {
            Some(Value::Number(number)) => numbers::value(apply(*number)),
            _ => Value::Null,
        };
        let text = |apply: fn(&str) -> String| match first() {
            Some(Value::Text(text)) => short(apply(text)),
            _ => Value::Null,
        };
        let texts = |apply: fn(&str, &str) -> bool| match (first(), second()) {
            (Some(Value::Text(text)), Some(Value::Text(part))) => Value::Bool(apply(text, part)),
            _ => Value::Null,
        };
        let date = || IsoDate::parse(first()?.as_text()?);
        let date_part =
            |part: fn(Date) -> f64| date().map_or(Value::Null, |date| Value::Number(part(calendar.day_of(date))));

        match self {
            Function::Min => extreme(arguments, f64::min),
            Function::Max => extreme(arguments, f64::max),
            Function::Round => round(first(), second()),
            Function::Floor => number(libm::floor),
            Function::Ceil => number(libm::ceil),
            Function::Abs => number(f64::abs),
            Function::Coalesce => {
                arguments.iter().find(|argument| !argument.is_null()).map_or(Value::Null, |found| (**found).clone())
            }
            Function::Concat => concat(arguments),
            Function::Lower => text(str::to_lowercase),
            Function::Upper => text(str::to_uppercase),
            Function::Contains => match (first(), second()) {
                (Some(whole), Some(part)) if !part.is_null() => {
                    compare::contains(whole, part, calendar).map_or(Value::Null, Value::Bool)
                }
                _ => Value::Null,
            },
            Function::StartsWith => texts(|text, prefix| text.starts_with(prefix)),
            Function::EndsWith => texts(|text, suffix| text.ends_with(suffix)),
            Function::Size => match first() {
                Some(Value::Text(text)) => numbers::value(text.chars().count() as f64),
                Some(Value::List(items)) => numbers::value(items.len() as f64),
                _ => Value::Null,
            },
            Function::IsNull => Value::Bool(first().is_none_or(Value::is_null)),
            Function::Exists => Value::Bool(first().is_some_and(|argument| !argument.is_null())),
            Function::DaysSince => {
                date().map_or(Value::Null, |date| numbers::value(days_since(date, now, calendar) as f64))
            }
            Function::Pow => match (first(), second()) {
                (Some(Value::Number(base)), Some(Value::Number(exponent))) => {
                    numbers::value(libm::pow(*base, *exponent))
                }
                _ => Value::Null,
            },
            Function::Ln => number(libm::log),
            Function::Exp => number(libm::exp),
            Function::Trim => text(|text| text.trim().to_owned()),
            Function::TitleCase => text(formatting::title_case),
            Function::UrlEncode => first().and_then(formatting::url_encode).map_or(Value::Null, short),
            Function::FormatNumber => formatting::format_number(arguments).map_or(Value::Null, short),
            Function::Today => Value::text(calendar.day_of(IsoDate::Instant(now)).to_string()),
            Function::Day => date_part(|date| date.day().into()),
            Function::Month => date_part(|date| date.month().into()),
            Function::Year => date_part(|date| date.year().into()),
        }
    }
}

fn extreme(arguments: &[Cow<'_, Value>], choose: fn(f64, f64) -> f64) -> Value {
    let mut found: Option<f64> = None;
    for argument in arguments {
        let Value::Number(number) = **argument else { return Value::Null };
        found = Some(found.map_or(number, |so_far| choose(so_far, number)));
    }
    found.map_or(Value::Null, numbers::value)
}

/// The bound to which `round` clamps its decimal places. Larger values, positive or negative, give the same result.
const PLACES_MAX: f64 = 400.0;

fn round(number: Option<&Value>, places: Option<&Value>) -> Value {
    let places = match places {
        None => 0.0,
        Some(Value::Number(places)) if places.fract() == 0.0 => places.clamp(-PLACES_MAX, PLACES_MAX),
        Some(_) => return Value::Null,
    };
    match number {
        Some(Value::Number(number)) => numbers::value(numbers::round(*number, places as i32)),
        _ => Value::Null,
    }
}

fn concat(arguments: &[Cow<'_, Value>]) -> Value {
    let mut whole = String::new();
    for argument in arguments {
        match &**argument {
            Value::Null => {}
            Value::Bool(flag) => whole.push_str(if *flag { "true" } else { "false" }),
            Value::Number(number) => {
                let written = numbers::write_readable(*number, &mut whole);
                debug_assert!(written.is_ok(), "a String takes everything");
            }
            Value::Text(text) => whole.push_str(text),
            Value::List(_) | Value::Map(_) => return Value::Null,
        }
        if whole.len() > TEXT_BYTES_MAX {
            return Value::Null;
        }
    }
    Value::text(whole)
}

/// Returns `text` as a value, or null if it exceeds the length limit for results.
fn short(text: String) -> Value {
    if text.len() > TEXT_BYTES_MAX { Value::Null } else { Value::text(text) }
}

/// Returns the calendar days since a date, or the whole 24-hour periods since a date with a time.
fn days_since(date: IsoDate, now: Timestamp, calendar: &Calendar) -> i64 {
    match date {
        IsoDate::Day(day) => calendar.day_of(IsoDate::Instant(now)).duration_since(day).as_hours() / 24,
        IsoDate::Local(_) | IsoDate::Instant(_) => now.since_ms(calendar.start_of(date)).div_euclid(DAY_MS),
    }
}
