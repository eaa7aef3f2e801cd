//! A serde reader for the part of Universal Binary JSON (draft 12) that XGBoost writes. Numbers are big-endian.

use serde::de::value::{BorrowedStrDeserializer, Error};
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};

use super::xgboost::unreadable;

/// The maximum nesting of lists and objects. XGBoost's documents have 8 levels.
const LEVELS_MAX: usize = 32;

/// Reads a whole document. Every value takes at least one byte, so the time is linear in the size of the file.
pub(super) fn from_slice<T: DeserializeOwned>(file: &[u8]) -> Result<T, String> {
    let mut reader = Reader { rest: file, marker: None, levels: 0 };
    let document = T::deserialize(&mut reader).map_err(unreadable)?;
    if reader.rest.is_empty() { Ok(document) } else { Err(unreadable("the file has extra bytes after the model")) }
}

struct Reader<'de> {
    rest: &'de [u8],
    /// The type of the next value, if its list has declared it.
    marker: Option<u8>,
    levels: usize,
}

/// The remaining items of a list.
struct Items<'r, 'de> {
    reader: &'r mut Reader<'de>,
    marker: Option<u8>,
    /// The number of items left; `None` if the list ends with `]`.
    count: Option<usize>,
}

impl Items<'_, '_> {
    /// Moves to the next item. Returns false at the end of the list.
    fn advance(&mut self) -> bool {
        if self.count == Some(0) || self.count.is_none() && self.reader.skips(b']') {
            self.count = Some(0);
            return false;
        }
        self.count = self.count.map(|count| count - 1);
        self.reader.marker = self.marker;
        true
    }
}

fn ended() -> Error {
    Error::custom("the file ends early")
}

impl<'de> Reader<'de> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(ended)?;
        self.rest = rest;
        Ok(*bytes)
    }

    /// Skips the next byte if it is `byte`.
    fn skips(&mut self, byte: u8) -> bool {
        self.rest.strip_prefix(&[byte]).map(|rest| self.rest = rest).is_some()
    }

    /// Returns the type of the next value.
    fn next_marker(&mut self) -> Result<u8, Error> {
        self.marker.take().map_or_else(|| self.take().map(|[marker]| marker), Ok)
    }

    fn integer(&mut self, marker: u8) -> Result<i64, Error> {
        Ok(match marker {
            b'i' => i8::from_be_bytes(self.take()?).into(),
            b'U' => u8::from_be_bytes(self.take()?).into(),
            b'I' => i16::from_be_bytes(self.take()?).into(),
            b'l' => i32::from_be_bytes(self.take()?).into(),
            b'L' => i64::from_be_bytes(self.take()?),
            _ => return Err(Error::custom(format!("the UBJSON marker {:?} is unknown", char::from(marker)))),
        })
    }

    fn length(&mut self) -> Result<usize, Error> {
        let [marker] = self.take()?;
        usize::try_from(self.integer(marker)?).ok().filter(|length| *length <= self.rest.len()).ok_or_else(ended)
    }

    fn text(&mut self) -> Result<&'de str, Error> {
        let length = self.length()?;
        str::from_utf8(self.rest.split_off(..length).ok_or_else(ended)?).map_err(Error::custom)
    }

    /// Reads the head of a list.
    fn items(&mut self) -> Result<Items<'_, 'de>, Error> {
        let marker = if self.skips(b'$') { Some(self.take::<1>()?[0]) } else { None };
        let count = if self.skips(b'#') { Some(self.length()?) } else { None };
        if marker.is_some_and(|marker| count.is_none() || !b"iUIlLdD".contains(&marker)) {
            return Err(Error::custom("a typed UBJSON list must have a count and contain numbers"));
        }
        Ok(Items { reader: self, marker, count })
    }

    fn list<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let mut items = self.items()?;
        let list = visitor.visit_seq(&mut items)?;
        if items.count == Some(0) { Ok(list) } else { Err(Error::custom("a list is too long")) }
    }
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next_marker()? {
            b'Z' => visitor.visit_unit(),
            marker @ (b'T' | b'F') => visitor.visit_bool(marker == b'T'),
            b'd' => visitor.visit_f32(f32::from_be_bytes(self.take()?)),
            b'D' => visitor.visit_f64(f64::from_be_bytes(self.take()?)),
            b'S' => visitor.visit_borrowed_str(self.text()?),
            b'[' | b'{' if self.levels == LEVELS_MAX => Err(Error::custom("the file is nested too deeply")),
            marker @ (b'[' | b'{') => {
                self.levels += 1;
                let value = if marker == b'[' { self.list(visitor) } else { visitor.visit_map(&mut *self) };
                self.levels -= 1;
                value
            }
            marker => visitor.visit_i64(self.integer(marker)?),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.marker.is_none() && self.skips(b'Z') { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

impl<'de> SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.advance() { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }
}

impl<'de> MapAccess<'de> for Reader<'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.skips(b'}') { Ok(None) } else { seed.deserialize(BorrowedStrDeserializer::new(self.text()?)).map(Some) }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }
}
