//! Reads the usual line of an import of profiles without building a [`Value`](proffer_engine::value::Value).
//!
//! This reader accepts only lines that are certainly valid, and reports no faults. The general reader takes all other lines.

use std::borrow::Cow;
use std::fmt;

use proffer_engine::limits::{ATTRIBUTE_BYTES, SEGMENTS_PER_PROFILE};
use proffer_engine::profile::command::table::TableBuilder;
use proffer_engine::value::Scalar;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, Visitor};

use crate::limits::{ATTRIBUTES_MAX, CUSTOMER_ID_BYTES_MAX, EXCLUDES_MAX};
use crate::wire::field::{fits, is_placeholder};
use crate::wire::value::WHOLE_MAX;

/// A line of this size is within the size limits of a profile, because a field's encoding is at most twice as long as its JSON.
const LINE_BYTES_MAX: usize = ATTRIBUTE_BYTES / 2;

/// A valid line whose attributes have no lists or objects.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FlatProfile<'a> {
    customer_id: &'a str,
    /// Sorted by name.
    #[serde(borrow, default, deserialize_with = "read_attributes")]
    attributes: Option<Attributes<'a>>,
    #[serde(default, deserialize_with = "read_segments")]
    segments: Option<Vec<String>>,
}

type Attributes<'a> = Vec<(&'a str, Scalar<'a>)>;

impl<'a> FlatProfile<'a> {
    /// Reads one line; `None` if the line needs the general reader.
    pub fn read(line: &'a [u8]) -> Option<Self> {
        // serde would also read a struct from a list.
        let line = str::from_utf8(line).ok().filter(|line| line.starts_with('{') && line.len() <= LINE_BYTES_MAX)?;
        let profile: Self = serde_json::from_str(line).ok()?;
        let attributes = profile.attributes.as_deref().unwrap_or_default();
        let segments = profile.segments.as_deref().unwrap_or_default();
        let is_valid = profile.customer_id.len() <= CUSTOMER_ID_BYTES_MAX
            && !is_placeholder(profile.customer_id)
            && attributes.len() <= ATTRIBUTES_MAX
            && attributes.iter().all(|(name, _)| fits(name))
            && attributes.windows(2).all(|pair| pair[0].0 != pair[1].0)
            && segments.len() <= SEGMENTS_PER_PROFILE.min(EXCLUDES_MAX)
            && segments.iter().all(|name| fits(name));
        is_valid.then_some(profile)
    }

    /// Returns the value of an attribute.
    pub fn attribute(&self, name: &str) -> Option<&Scalar<'a>> {
        self.attributes.iter().flatten().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    /// Adds the line to a table. Returns false if the table has no room for its names.
    pub fn add_to(&self, table: &mut TableBuilder) -> bool {
        table.add(self.customer_id, self.attributes.as_deref(), self.segments.as_deref())
    }
}

/// Unlike an `Option`, this function refuses null, which empties a part of the profile.
fn read_segments<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    Vec::deserialize(deserializer).map(Some)
}

fn read_attributes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Attributes<'de>>, D::Error> {
    deserializer.deserialize_map(AttributesVisitor).map(Some)
}

struct AttributesVisitor;

impl<'de> Visitor<'de> for AttributesVisitor {
    type Value = Attributes<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut attributes: Attributes<'de> = Vec::with_capacity(16);
        while let Some(name) = members.next_key()? {
            attributes.push((name, members.next_value_seed(ScalarVisitor)?));
        }
        // Most names differ in their first byte, which is quicker to compare.
        attributes.sort_unstable_by_key(|(name, _)| (name.bytes().next(), *name));
        Ok(attributes)
    }
}

struct ScalarVisitor;

impl<'de> DeserializeSeed<'de> for ScalarVisitor {
    type Value = Scalar<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Scalar<'de>, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = Scalar<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a scalar")
    }

    fn visit_unit<E>(self) -> Result<Scalar<'de>, E> {
        Ok(Scalar::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Scalar<'de>, E> {
        Ok(Scalar::Bool(flag))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Scalar<'de>, E> {
        self.visit_f64(number as f64)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Scalar<'de>, E> {
        self.visit_f64(number as f64)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Scalar<'de>, E> {
        // Adding 0 turns -0 into 0.
        if number.abs() < WHOLE_MAX {
            Ok(Scalar::Number(number + 0.0))
        } else {
            Err(E::custom("the number may have lost digits; send it as a string"))
        }
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Scalar<'de>, E> {
        Ok(Scalar::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Scalar<'de>, E> {
        Ok(Scalar::Text(Cow::Owned(text.to_owned())))
    }
}
