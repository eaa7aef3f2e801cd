//! Converts between JSON and [`Value`]. The reader refuses, with line and column, numbers that an `f64` cannot hold,
//! duplicate fields and too deep nesting. The writer prints whole numbers without a fraction.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::sync::Arc;

use proffer_engine::value::{Members, Value};
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::limits::JSON_DEPTH_MAX;
use crate::problem::Problem;

/// Parses all of `bytes` as one JSON document. O(bytes).
///
/// # Errors
/// [`Problem::Malformed`] with line and column.
pub fn read(bytes: &[u8]) -> Result<Value, Problem> {
    read_nested(bytes, JSON_DEPTH_MAX)
}

/// Parses a JSON document like [`read`], but allows up to `levels` levels of nesting.
///
/// # Errors
/// [`Problem::Malformed`] with line and column.
pub fn read_nested(bytes: &[u8], levels: usize) -> Result<Value, Problem> {
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let has_large_number = Cell::new(false);
    let nested = Nested { left: levels, max_depth: levels, has_large_number: &has_large_number };
    let read = nested.deserialize(&mut reader).and_then(|value| reader.end().map(|()| value));
    let value = read.map_err(|error| malformed(&error))?;
    if has_large_number.get() { check_digits(bytes).map(|()| value) } else { Ok(value) }
}

/// Refuses valid JSON with a number whose whole part an `f64` cannot hold. Rounding a 20-digit card number would name
/// another card. A number with an exponent is a measurement, and may be rounded. The parser hides a number's digits.
fn check_digits(json: &[u8]) -> Result<(), Problem> {
    for (text, line) in String::from_utf8_lossy(json).split('\n').zip(1..) {
        // With the escapes blanked, each quote begins or ends a string.
        let text = text.replace(r"\\", "__").replace(r#"\""#, "__");
        let outside_strings = text.split('"').step_by(2);
        for literal in
            outside_strings.flat_map(|part| part.split(|of: char| !of.is_ascii_alphanumeric() && !"+-.".contains(of)))
        {
            let digits = literal.split('.').next().unwrap_or(literal);
            let held =
                literal.parse::<f64>().ok().filter(|held| held.abs() >= WHOLE_MAX && !literal.contains(['e', 'E']));
            // JavaScript prints the shortest digits that identify the number, padded with zeros. Those read back the same.
            if held.is_some_and(|held| format!("{held:.0}") != digits && held.to_string() != digits) {
                let column = literal.as_ptr().addr() - text.as_ptr().addr() + literal.len();
                let message = format!("the number {literal} would lose digits; send it as a string");
                return Err(Problem::Malformed { line, column, message });
            }
        }
    }
    Ok(())
}

/// Maximum nesting depth of a response. It exceeds that of a request, because responses wrap stored documents.
pub const ANSWER_DEPTH_MAX: usize = 128;

/// A part of a response that a client passes on as untyped JSON, such as an entity of any kind.
///
/// Unlike `serde_json::Value`, this type also accepts the field names that `serde_json` reserves for itself.
#[derive(Debug, serde::Deserialize)]
pub struct Opaque(#[serde(deserialize_with = "read_opaque")] pub serde_json::Value);

/// Reads the content of an [`Opaque`].
pub(crate) fn read_opaque<'de, D: Deserializer<'de>>(deserializer: D) -> Result<serde_json::Value, D::Error> {
    let nested = Nested { left: ANSWER_DEPTH_MAX, max_depth: ANSWER_DEPTH_MAX, has_large_number: &Cell::new(false) };
    let value = nested.deserialize(deserializer)?;
    serde_json::to_value(Json(&value)).map_err(D::Error::custom)
}

/// Estimated size of a parsed object: one B-tree node, which holds up to 11 fields.
const OBJECT_BYTES: usize = 512;

/// Returns true if `json` takes at most about `limit` bytes of memory once parsed. O(bytes), no allocation.
pub fn fits_when_parsed(json: &[u8], limit: usize) -> bool {
    let at_most = memchr::memchr_iter(b'{', json).count() * OBJECT_BYTES + json.len() * size_of::<Value>();
    at_most <= limit || parsed_bytes(json) <= limit
}

/// Estimates the bytes of memory that `json` takes once parsed, excluding string contents.
pub(crate) fn parsed_bytes(json: &[u8]) -> usize {
    let mut bytes = json.iter();
    let mut total = 0;
    while let Some(byte) = bytes.next() {
        total += match byte {
            b'{' => OBJECT_BYTES,
            b'[' | b',' | b':' | b'"' => size_of::<Value>(),
            _ => 0,
        };
        // A line break ends a text too: the next line of NDJSON is parsed whatever was wrong with this one.
        while *byte == b'"' && bytes.find(|inner| matches!(inner, b'"' | b'\\' | b'\n')) == Some(&b'\\') {
            if bytes.next() == Some(&b'\n') {
                break;
            }
        }
    }
    total
}

/// Returns the names and texts of an object's fields, or the texts of a list's items, without parsing them. Other values
/// have no parts. Keeps at most `limit + 1` parts. O(bytes).
pub(crate) fn split(json: &[u8], limit: usize) -> Result<Vec<(String, &[u8])>, Problem> {
    if !matches!(json.trim_ascii_start().first(), Some(b'{' | b'[')) {
        return read(json).map(|_| Vec::new());
    }
    let mut reader = serde_json::Deserializer::from_slice(json);
    let parts = Deserializer::deserialize_any(&mut reader, Parts { limit });
    parts.and_then(|parts| reader.end().map(|()| parts)).map_err(|error| malformed(&error))
}

/// The reader of [`split`].
struct Parts {
    limit: usize,
}

impl<'de> Visitor<'de> for Parts {
    type Value = Vec<(String, &'de [u8])>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut parts = Vec::new();
        while let Some(item) = items.next_element::<&'de RawValue>()? {
            parts.push((String::new(), item.get().as_bytes()));
            parts.truncate(self.limit + 1);
        }
        Ok(parts)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut parts = Vec::new();
        while let Some((name, value)) = members.next_entry::<String, &'de RawValue>()? {
            parts.push((name, value.get().as_bytes()));
            parts.truncate(self.limit + 1);
        }
        Ok(parts)
    }
}

fn malformed(error: &serde_json::Error) -> Problem {
    let line = error.line().max(1);
    let column = error.column().max(1);
    let text = error.to_string();
    let message = text.strip_suffix(&format!(" at line {} column {}", error.line(), error.column())).unwrap_or(&text);
    Problem::Malformed { line, column, message: message.to_owned() }
}

/// Deserializes a JSON value within a remaining nesting depth.
#[derive(Clone, Copy)]
struct Nested<'a> {
    left: usize,
    max_depth: usize,
    /// Set once a number is read that may have lost whole digits.
    has_large_number: &'a Cell<bool>,
}

impl Nested<'_> {
    fn inner<E: serde::de::Error>(self) -> Result<Self, E> {
        let left = self.left.checked_sub(1);
        let inner = left.map(|left| Nested { left, ..self });
        inner.ok_or_else(|| {
            E::custom(format!("objects and lists are nested deeper than the limit of {} levels", self.max_depth))
        })
    }
}

impl<'de> DeserializeSeed<'de> for Nested<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Nested<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value, E> {
        Ok(Value::Bool(flag))
    }

    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_f64<E: serde::de::Error>(self, number: f64) -> Result<Value, E> {
        self.has_large_number.update(|has| has || number.abs() >= WHOLE_MAX);
        // Adding 0 makes 0 of -0, which is written as 0: what is read again is what was kept.
        if number.is_finite() { Ok(Value::Number(number + 0.0)) } else { Err(E::custom("number out of range")) }
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(Arc::from(text)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let inner = self.inner()?;
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(inner)? {
            list.push(item);
        }
        Ok(Value::List(list.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let inner = self.inner()?;
        let mut map: Members = BTreeMap::new();
        while let Some(name) = members.next_key_seed(Name)? {
            match map.entry(name) {
                Entry::Vacant(place) => place.insert(members.next_value_seed(inner)?),
                Entry::Occupied(known) => {
                    return Err(A::Error::custom(format!("the field {:?} appears twice in one object", known.key())));
                }
            };
        }
        Ok(Value::Map(Arc::new(map)))
    }
}

/// Reads a field's name without an intermediate `String`.
struct Name;

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Arc<str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Arc<str>, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Arc<str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E>(self, text: &str) -> Result<Arc<str>, E> {
        Ok(Arc::from(text))
    }
}

/// Serializes a [`Value`] as JSON, without rounding its numbers.
#[derive(Clone, Copy, Debug)]
pub struct Json<'a>(pub &'a Value);

/// Implements `JsonSchema` for types with a hand-written `Serialize`.
macro_rules! looks_like {
    ($($ty:ty => $schema:tt),+ $(,)?) => {$(
        impl schemars::JsonSchema for $ty {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($ty).into()
            }

            fn inline_schema() -> bool {
                true
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!($schema)
            }
        }
    )+};
}
pub(crate) use looks_like;

looks_like! {
    Json<'_> => {},
    Computed<'_> => {},
    Number => {"type": "number"},
}

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Rounded(self.0, |number| number).serialize(serializer)
    }
}

/// Serializes a computed [`Value`] as JSON, with its numbers rounded to 12 significant digits.
#[derive(Clone, Copy, Debug)]
pub struct Computed<'a>(pub &'a Value);

impl Serialize for Computed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Rounded(self.0, round_significant).serialize(serializer)
    }
}

/// Serializes a [`Value`] as JSON, and passes each of its numbers through a rounding function.
struct Rounded<'a>(&'a Value, fn(f64) -> f64);

impl Serialize for Rounded<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Rounded(value, round) = *self;
        match value {
            Value::Null => serializer.serialize_unit(),
            Value::Bool(flag) => serializer.serialize_bool(*flag),
            Value::Number(number) => Number(round(*number)).serialize(serializer),
            Value::Text(text) => serializer.serialize_str(text),
            Value::List(items) => serializer.collect_seq(items.iter().map(|item| Rounded(item, round))),
            Value::Map(map) => serializer.collect_map(map.iter().map(|(name, item)| (name, Rounded(item, round)))),
        }
    }
}

/// A number that prints without a fraction when it is whole.
#[derive(Clone, Copy, Debug, PartialEq, serde::Deserialize)]
pub struct Number(pub f64);

/// The largest whole number up to which an `f64` is exact. Numbers up to it print as integers.
pub(crate) const WHOLE_MAX: f64 = 9_007_199_254_740_992.0;

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let number = self.0;
        if number.fract() == 0.0 && number.abs() <= WHOLE_MAX {
            serializer.serialize_i64(number as i64)
        } else {
            serializer.serialize_f64(number)
        }
    }
}

/// Rounds `score` to 6 decimals, with halves away from zero.
pub fn round_score(score: f64) -> f64 {
    let scaled = score * 1e6;
    if scaled.abs() < WHOLE_MAX { scaled.round() / 1e6 } else { score }
}

/// Formats a score for display, with two significant digits: `0.35`, `0.0041`, `1200`.
pub fn about(score: f64) -> String {
    format!("{score:.1e}").parse::<f64>().unwrap_or(score).to_string()
}

/// Rounds `number` to 12 significant digits.
pub fn round_significant(number: f64) -> f64 {
    if number.fract() == 0.0 && number.abs() < 1e12 {
        return number;
    }
    format!("{number:.11e}").parse().unwrap_or(number)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn place(text: &str) -> (usize, usize, String) {
        match read(text.as_bytes()) {
            Err(Problem::Malformed { line, column, message }) => (line, column, message),
            other => panic!("{text} was read as {other:?}"),
        }
    }

    #[test]
    fn whole_numbers_keep_their_digits_or_are_refused() {
        for exact in [
            "9007199254740992",
            "-9007199254740992",
            "18446744073709549568",
            "0",
            "-0",
            "9007199254740992.0",
            "6.02e23",
            "-123456789012300000000",
            r#"[1e20, "\\", "\" 9007199254740993"]"#,
        ] {
            assert!(read(exact.as_bytes()).is_ok(), "{exact}");
        }
        for inexact in [
            "9007199254740993",
            "-9007199254740993",
            "18446744073709551615",
            "9007199254740993.0",
            "89490200001234567891",
        ] {
            let refused = read(format!("{{\"account\": {inexact}}}").as_bytes());
            let Err(Problem::Malformed { line: 1, message, .. }) = refused else { panic!("{inexact}: {refused:?}") };
            assert!(message.contains("lose digits"), "{message}");
        }
    }

    #[test]
    fn malformed_json_names_line_and_column() {
        let (line, column, _) = place("[\"a\\\"\",\n 9007199254740993]");
        assert_eq!((line, column), (2, 17));
        assert_eq!((place("{\n  \"a\": x\n}").0, place("{\n  \"a\": x\n}").1), (2, 8));
        assert_eq!(place("").0, 1);
        assert_eq!(place("{} x"), (1, 4, "trailing characters".to_owned()));
    }

    #[test]
    fn a_member_named_twice_is_refused() {
        let (line, _, message) = place("{\"a\": 1,\n \"a\": 2}");
        assert_eq!((line, message.as_str()), (2, "the field \"a\" appears twice in one object"));
    }

    #[test]
    fn numbers_that_no_f64_holds_are_refused() {
        for text in ["1e999", "-1e999", "NaN", "Infinity", "[1e400]"] {
            place(text);
        }
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert!(read(nested(JSON_DEPTH_MAX).as_bytes()).is_ok());
        assert!(place(&nested(JSON_DEPTH_MAX + 1)).2.starts_with("objects and lists are nested deeper"));
        place(&"[".repeat(100_000));
    }

    #[test]
    fn whole_numbers_print_without_a_fraction() {
        let printed = |number: f64| serde_json::to_string(&Number(number)).unwrap();
        assert_eq!(printed(80.0), "80");
        assert_eq!(printed(-3.0), "-3");
        assert_eq!(printed(0.79), "0.79");
        assert_eq!(printed(1e20), "1e+20");
    }

    #[test]
    fn computed_numbers_have_twelve_significant_digits() {
        assert_eq!(round_significant(12.5 * (1.0 - 80.0 * 0.01)), 2.5);
        assert_eq!(round_significant(1.0 / 3.0), 0.333_333_333_333);
        assert_eq!(round_score(0.745_251_9), 0.745_252);
    }

    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::Bool),
            any::<f64>().prop_filter("finite", |n| n.is_finite()).prop_map(Value::Number),
            ".{0,8}".prop_map(Value::text),
        ];
        leaf.prop_recursive(4, 32, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::list),
                prop::collection::btree_map(".{0,4}", inner, 0..4).prop_map(Value::map),
            ]
        })
    }

    proptest! {
        #[test]
        fn what_is_written_reads_back(value in values()) {
            let written = serde_json::to_vec(&Json(&value)).unwrap();
            prop_assert_eq!(read(&written).unwrap(), value);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let _ = read(&bytes);
        }
    }
}
