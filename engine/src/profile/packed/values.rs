//! [`Values`]: the attributes of a profile or the columns of a row, in one allocation.
//!
//! The bytes are the number of values, and then each value in the order of the symbols. A value starts with a varint whose
//! lowest four bits are its tag. The other bits are the number of symbols that lie between it and the previous value.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};
use integer_encoding::VarInt;

use super::{VARINT_BYTES_MAX, read_varint, write_varint};
use crate::codec;
use crate::keys::Symbol;
use crate::profile::store::symbols::TextTable;
use crate::value::{Scalar, Value};

const TAG_BITS: u32 = 4;

const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
/// A number without decimal places, as a signed varint. Each of the next tags stands for one more place.
const DECIMAL: u8 = 3;
const LAST_DECIMAL: u8 = DECIMAL + SCALES.len() as u8 - 1;
/// Any other number, in 8 bytes.
const FLOAT: u8 = 8;
/// A length, and that many bytes of UTF-8.
const TEXT: u8 = 9;
/// A text such as `2027-01-04`, as the varint of a [`PackedDate`].
const DATE: u8 = 10;
/// A length, and the binary encoding of a list or an object.
const NESTED: u8 = 11;
/// A text in the shard's dictionary, as the varint of its symbol.
const WORD: u8 = 12;

/// The factors that make a number with 0 to 4 decimal places whole.
const SCALES: [f64; 5] = [1.0, 10.0, 100.0, 1_000.0, 10_000.0];

/// From this size on, a varint is no shorter than a float.
const DIGITS_MAX: f64 = (1_u64 << 48) as f64;

/// Values by the symbols of their names. A clone is O(1), and a lookup is O(values).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Values(Option<Arc<[u8]>>);

/// One value, read in place.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum PackedValue<'a> {
    /// See [`Value::Null`].
    Null,
    /// See [`Value::Bool`].
    Bool(bool),
    /// See [`Value::Number`].
    Number(f64),
    /// The UTF-8 bytes of a text.
    Text(&'a [u8]),
    /// A text that has the form of a date.
    Date(PackedDate),
    /// The binary encoding of a list or an object.
    Nested(&'a [u8]),
    /// A text in the shard's dictionary.
    Word(Symbol),
}

/// A text of the form `YYYY-MM-DD`, as a number of days in a calendar whose months all have 31.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PackedDate(u32);

impl PackedDate {
    const TEXT_BYTES: usize = "YYYY-MM-DD".len();

    /// The first number after that of 9999-12-31.
    const END: u32 = 10_000 * 12 * 31;

    fn parse(text: &str) -> Option<Self> {
        let &[y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] = text.as_bytes() else { return None };
        let number = |digits: &[u8]| {
            digits.iter().try_fold(0, |number, digit| Some(number * 10 + char::from(*digit).to_digit(10)?))
        };

        let year = number(&[y1, y2, y3, y4])?;
        let month = number(&[m1, m2]).filter(|month| (1..=12).contains(month))?;
        let day = number(&[d1, d2]).filter(|day| (1..=31).contains(day))?;
        Some(PackedDate((year * 12 + month - 1) * 31 + day - 1))
    }

    fn text(self) -> [u8; Self::TEXT_BYTES] {
        let year = self.0 / 31 / 12;
        let month = self.0 / 31 % 12 + 1;
        let day = self.0 % 31 + 1;

        let digit = |number: u32, unit: u32| b'0' + (number / unit % 10) as u8;
        let [y1, y2, y3, y4] = [1_000, 100, 10, 1].map(|unit| digit(year, unit));
        [y1, y2, y3, y4, b'-', digit(month, 10), digit(month, 1), b'-', digit(day, 10), digit(day, 1)]
    }
}

/// A borrowed [`Value`] that is not a list or an object. It has the binary encoding of that value.
#[derive(BorrowDecode)]
enum Flat<'a> {
    Null,
    Bool(bool),
    Number(f64),
    Text(&'a str),
}

impl<'a> From<&'a Scalar<'_>> for PackedValue<'a> {
    fn from(scalar: &'a Scalar<'_>) -> Self {
        match scalar {
            Scalar::Null => PackedValue::Null,
            Scalar::Bool(flag) => PackedValue::Bool(*flag),
            Scalar::Number(number) => PackedValue::Number(*number),
            Scalar::Text(text) => PackedValue::of_text(text),
        }
    }
}

impl<'a> PackedValue<'a> {
    pub(crate) fn of_text(text: &'a str) -> Self {
        PackedDate::parse(text).map_or(PackedValue::Text(text.as_bytes()), PackedValue::Date)
    }

    /// Returns a text of the dictionary `words` in the form that needs no dictionary.
    pub(crate) fn of_word(word: Symbol, words: &'a TextTable) -> Self {
        words.get(word).map_or(PackedValue::Null, |text| PackedValue::of_text(text))
    }

    /// Returns the value as a word if the dictionary `words` has it.
    pub(crate) fn shortened(self, words: &TextTable) -> Self {
        let PackedValue::Text(bytes) = self else { return self };
        let word = str::from_utf8(bytes).ok().and_then(|text| words.find(text));
        word.map_or(self, PackedValue::Word)
    }

    /// Returns the value's symbol in the dictionary, if it is a word.
    pub(crate) fn word(self) -> Option<Symbol> {
        if let PackedValue::Word(word) = self { Some(word) } else { None }
    }

    /// Returns true if the value is undamaged: unpacking it and packing it again gives the same.
    pub(crate) fn is_sound(self) -> bool {
        match self {
            PackedValue::Null | PackedValue::Bool(_) | PackedValue::Number(_) | PackedValue::Word(_) => true,
            PackedValue::Text(bytes) => str::from_utf8(bytes).is_ok_and(|text| PackedDate::parse(text).is_none()),
            PackedValue::Date(date) => date.0 < PackedDate::END,
            PackedValue::Nested(bytes) => {
                let value = unpack_nested(bytes);
                matches!(value, Value::List(_) | Value::Map(_)) && codec::encode(&value) == bytes
            }
        }
    }

    /// Reads the binary encoding of a [`Value`] in place, and advances `bytes` past it. Returns `None` for damaged bytes.
    pub(crate) fn decode_next(bytes: &mut &'a [u8]) -> Option<Self> {
        let start = *bytes;
        Some(match codec::decode_next(bytes) {
            Some(Flat::Null) => PackedValue::Null,
            Some(Flat::Bool(flag)) => PackedValue::Bool(flag),
            Some(Flat::Number(number)) => PackedValue::Number(number),
            Some(Flat::Text(text)) => PackedValue::of_text(text),
            None => {
                codec::decode_next::<Value>(bytes)?;
                PackedValue::Nested(&start[..start.len() - bytes.len()])
            }
        })
    }

    /// Returns the value. `words` is the dictionary of the profile's shard. Damaged bytes give [`Value::Null`].
    #[inline(always)]
    pub fn unpack(self, words: &TextTable) -> Value {
        match self {
            PackedValue::Null => Value::Null,
            PackedValue::Bool(flag) => Value::Bool(flag),
            PackedValue::Number(number) => Value::Number(number),
            PackedValue::Text(bytes) => unpack_text(bytes),
            PackedValue::Date(date) => unpack_text(&date.text()),
            PackedValue::Nested(bytes) => unpack_nested(bytes),
            PackedValue::Word(word) => unpack_word(word, words),
        }
    }

    /// Returns the length of the unpacked value's binary encoding, in bytes. O(1).
    pub(crate) fn encoded_len(self, words: &TextTable) -> usize {
        let of_text = |length: usize| 1 + codec::encoded_len(&length) + length;
        match self {
            PackedValue::Null => 1,
            PackedValue::Bool(_) => 2,
            PackedValue::Number(_) => 1 + size_of::<f64>(),
            PackedValue::Text(_) | PackedValue::Date(_) | PackedValue::Word(_) => of_text(self.text_len(words)),
            PackedValue::Nested(bytes) => bytes.len(),
        }
    }

    /// Returns the length of a text, in bytes; 0 for any other value.
    pub(crate) fn text_len(self, words: &TextTable) -> usize {
        match self {
            PackedValue::Text(bytes) => bytes.len(),
            PackedValue::Date(_) => PackedDate::TEXT_BYTES,
            PackedValue::Word(word) => words.get(word).map_or(0, |text| text.len()),
            PackedValue::Null | PackedValue::Bool(_) | PackedValue::Number(_) | PackedValue::Nested(_) => 0,
        }
    }

    #[inline(always)]
    fn read(tag: u8, bytes: &mut &'a [u8]) -> Option<Self> {
        let part = |bytes: &mut &'a [u8]| {
            let length: usize = read_varint(bytes)?;
            bytes.split_off(..length)
        };
        Some(match tag {
            NULL => PackedValue::Null,
            FALSE | TRUE => PackedValue::Bool(tag == TRUE),
            DECIMAL..=LAST_DECIMAL => {
                let digits: i64 = read_varint(bytes)?;
                PackedValue::Number(digits as f64 / SCALES[usize::from(tag - DECIMAL)])
            }
            FLOAT => PackedValue::Number(f64::from_le_bytes(*bytes.split_off(..size_of::<f64>())?.first_chunk()?)),
            TEXT => PackedValue::Text(part(bytes)?),
            DATE => PackedValue::Date(PackedDate(read_varint(bytes)?)),
            NESTED => PackedValue::Nested(part(bytes)?),
            WORD => PackedValue::Word(Symbol(read_varint(bytes)?)),
            _ => return None,
        })
    }
}

#[inline(never)]
fn unpack_text(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or(Value::Null, Value::text)
}

#[inline(never)]
fn unpack_word(word: Symbol, words: &TextTable) -> Value {
    words.get(word).map_or(Value::Null, |text| Value::Text(Arc::clone(text)))
}

#[inline(never)]
fn unpack_nested(bytes: &[u8]) -> Value {
    codec::decode("a stored value", bytes).unwrap_or_default()
}

/// Returns the tag and the digits of a number, if those give back exactly that number.
fn as_decimal(number: f64) -> Option<(u8, i64)> {
    SCALES.into_iter().zip(DECIMAL..).find_map(|(scale, tag)| {
        let scaled = Some(number * scale).filter(|scaled| scaled.abs() < DIGITS_MAX)?;
        let digits = (scaled + 0.5_f64.copysign(scaled)) as i64;
        ((digits as f64 / scale).to_bits() == number.to_bits()).then_some((tag, digits))
    })
}

/// Packs values in the order of their distinct symbols.
struct Packer {
    /// Room for the number of values, and then the values.
    bytes: Vec<u8>,
    count: usize,
    /// The lowest symbol that can follow.
    next: u32,
}

impl Packer {
    /// The bytes that a packer reserves for each value. Most values are smaller.
    const VALUE_BYTES: usize = 16;

    fn with_capacity(values: usize) -> Self {
        let mut bytes = Vec::with_capacity(VARINT_BYTES_MAX + Self::VALUE_BYTES * values);
        bytes.resize(VARINT_BYTES_MAX, 0);
        Packer { bytes, count: 0, next: 0 }
    }

    fn add(&mut self, symbol: Symbol, value: &Value) {
        match value {
            Value::Null => self.add_packed(symbol, PackedValue::Null),
            Value::Bool(flag) => self.add_packed(symbol, PackedValue::Bool(*flag)),
            Value::Number(number) => self.add_packed(symbol, PackedValue::Number(*number)),
            Value::Text(text) => self.add_packed(symbol, PackedValue::of_text(text)),
            Value::List(_) | Value::Map(_) => self.add_packed(symbol, PackedValue::Nested(&codec::encode(value))),
        }
    }

    fn add_packed(&mut self, symbol: Symbol, value: PackedValue<'_>) {
        let skipped = symbol.0 - self.next;
        self.next = symbol.0.saturating_add(1);
        self.count += 1;

        let bytes = &mut self.bytes;
        let start = |tag: u8, bytes: &mut Vec<u8>| write_varint(u64::from(skipped) << TAG_BITS | u64::from(tag), bytes);
        match value {
            PackedValue::Null => start(NULL, bytes),
            PackedValue::Bool(flag) => start(if flag { TRUE } else { FALSE }, bytes),
            PackedValue::Number(number) => match as_decimal(number) {
                Some((tag, digits)) => {
                    start(tag, bytes);
                    write_varint(digits, bytes);
                }
                None => {
                    start(FLOAT, bytes);
                    bytes.extend_from_slice(&number.to_le_bytes());
                }
            },
            PackedValue::Date(date) => {
                start(DATE, bytes);
                write_varint(date.0, bytes);
            }
            PackedValue::Word(word) => {
                start(WORD, bytes);
                write_varint(word.0, bytes);
            }
            PackedValue::Text(part) | PackedValue::Nested(part) => {
                start(if matches!(value, PackedValue::Text(_)) { TEXT } else { NESTED }, bytes);
                write_varint(part.len(), bytes);
                bytes.extend_from_slice(part);
            }
        }
    }

    fn finish(mut self) -> Values {
        let start = VARINT_BYTES_MAX - self.count.required_space();
        self.count.encode_var(&mut self.bytes[start..]);
        Values((self.count > 0).then(|| self.bytes[start..].into()))
    }
}

/// Reads packed values in the order of their symbols.
struct Unpacker<'a> {
    bytes: &'a [u8],
    /// The lowest symbol that can follow.
    next: u64,
}

impl<'a> Iterator for Unpacker<'a> {
    type Item = (Symbol, PackedValue<'a>);

    /// Every decision runs this for each attribute. A call would cost more than the work.
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let start: u64 = read_varint(&mut self.bytes)?;
        let symbol = u32::try_from(self.next + (start >> TAG_BITS)).ok()?;
        self.next = u64::from(symbol) + 1;

        let tag = (start % (1 << TAG_BITS)) as u8;
        Some((Symbol(symbol), PackedValue::read(tag, &mut self.bytes)?))
    }
}

impl Values {
    /// Packs values that may come in any order. If a symbol occurs twice, its last value wins.
    pub(crate) fn of_packed(mut values: Vec<(Symbol, PackedValue<'_>)>) -> Self {
        sort_distinct(&mut values);

        let mut packer = Packer::with_capacity(values.len());
        values.into_iter().for_each(|(symbol, value)| packer.add_packed(symbol, value));
        packer.finish()
    }

    /// Applies a JSON Merge Patch (RFC 7386), whose `changes` are sorted by their distinct symbols. Only lists and objects
    /// are unpacked. If `keeps_nulls`, an object is stored as it is given, with its null members.
    #[must_use]
    pub(crate) fn patched(&self, changes: &[(Symbol, PackedValue<'_>)], keeps_nulls: bool) -> Values {
        let mut packer = Packer::with_capacity(self.len() + changes.len());
        let mut known = self.iter().peekable();
        for &(symbol, change) in changes {
            while let Some((earlier, value)) = known.next_if(|(known, _)| *known < symbol) {
                packer.add_packed(earlier, value);
            }

            let before = known.next_if(|(known, _)| *known == symbol).map_or(PackedValue::Null, |(_, value)| value);
            match change {
                PackedValue::Null => {}
                PackedValue::Nested(bytes) if keeps_nulls => packer.add(symbol, &unpack_nested(bytes)),
                PackedValue::Nested(bytes) => {
                    // A merge patch keeps nothing of any other value.
                    let before = if let PackedValue::Nested(old) = before { unpack_nested(old) } else { Value::Null };
                    packer.add(symbol, &before.merge_patch(&unpack_nested(bytes)));
                }
                PackedValue::Bool(_)
                | PackedValue::Number(_)
                | PackedValue::Text(_)
                | PackedValue::Date(_)
                | PackedValue::Word(_) => packer.add_packed(symbol, change),
            }
        }

        known.for_each(|(later, value)| packer.add_packed(later, value));
        packer.finish()
    }

    fn bytes(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Returns the size of the packed values, in bytes.
    pub fn weight(&self) -> usize {
        self.bytes().len()
    }

    /// Returns the number of values. O(1).
    pub fn len(&self) -> usize {
        read_varint(&mut self.bytes()).unwrap_or(0)
    }

    /// Returns true if there are no values.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the values in the order of their symbols, without allocating. Stops at damaged bytes.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (Symbol, PackedValue<'_>)> {
        let mut bytes = self.bytes();
        read_varint::<usize>(&mut bytes);

        Unpacker { bytes, next: 0 }
    }

    /// Returns the unpacked values in the order of their symbols. `words` is the dictionary of the profile's shard.
    pub fn unpacked(&self, words: &TextTable) -> impl Iterator<Item = (Symbol, Value)> {
        self.iter().map(|(symbol, value)| (symbol, value.unpack(words)))
    }

    /// Returns the symbols, in ascending order.
    pub fn symbols(&self) -> impl Iterator<Item = Symbol> {
        self.iter().map(|(symbol, _)| symbol)
    }

    /// Returns the value of `symbol`.
    pub fn get(&self, symbol: Symbol, words: &TextTable) -> Option<Value> {
        let (found, value) = self.iter().find(|(known, _)| *known >= symbol)?;
        (found == symbol).then(|| value.unpack(words))
    }

    /// Returns these values, and those of `more` whose symbols they lack.
    #[must_use]
    pub(crate) fn or(&self, more: &Values) -> Values {
        Values::of_packed(more.iter().chain(self.iter()).collect())
    }

    /// Returns true if the bytes are undamaged: packing their values gives the same bytes. O(size).
    pub(crate) fn is_sound(&self) -> bool {
        self.iter().all(|(_, value)| value.is_sound()) && *self == Values::of_packed(self.iter().collect())
    }
}

/// Sorts values by symbol. If a symbol occurs twice, its last value wins.
pub(crate) fn sort_distinct(values: &mut Vec<(Symbol, PackedValue<'_>)>) {
    if values.is_sorted_by(|one, next| one.0 < next.0) {
        return;
    }

    values.sort_by_key(|(symbol, _)| *symbol);
    values.dedup_by(|later, kept| {
        if later.0 == kept.0 {
            *kept = *later;
        }
        later.0 == kept.0
    });
}

/// If a symbol occurs twice, its last value wins.
impl FromIterator<(Symbol, Value)> for Values {
    fn from_iter<I: IntoIterator<Item = (Symbol, Value)>>(values: I) -> Self {
        let mut sorted = BTreeMap::new();
        sorted.extend(values);

        let mut packer = Packer::with_capacity(sorted.len());
        sorted.iter().for_each(|(symbol, value)| packer.add(*symbol, value));
        packer.finish()
    }
}

impl Encode for Values {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.bytes().encode(encoder)
    }
}

/// Decoding only copies the bytes, because a shard unpacks its own profiles often. A restore checks them with `is_sound`.
impl<C> Decode<C> for Values {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let length = usize::decode(decoder)?;
        decoder.claim_bytes_read(length)?;

        let bytes = decoder.reader().peek_read(length).ok_or(DecodeError::UnexpectedEnd { additional: length })?;
        let values = Values((length > 0).then(|| bytes.into()));
        decoder.reader().consume(length);
        Ok(values)
    }
}
bincode::impl_borrow_decode!(Values);
