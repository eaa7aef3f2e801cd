//! The compact forms in which a profile keeps its values and its history (docs/adr/0080).

pub(super) mod derived;
pub mod fact_list;
pub mod impressions;
pub(super) mod runs;
pub mod shared_list;
pub(super) mod sparse;
#[cfg(test)]
mod tests;
pub mod timed_log;
pub mod values;

use integer_encoding::VarInt;

/// The length of the longest varint of 64 bits, in bytes.
const VARINT_BYTES_MAX: usize = 10;

/// Appends a number as a varint of Protocol Buffers. bincode's own varint takes 3 bytes from 251, and 5 from 65,536.
#[inline]
fn write_varint(number: impl VarInt, bytes: &mut Vec<u8>) {
    // The number is encoded in place, because copying bytes that were just written one by one stalls the processor.
    let start = bytes.len();
    bytes.extend_from_slice(&[0; VARINT_BYTES_MAX]);
    let length = number.encode_var(&mut bytes[start..]);
    bytes.truncate(start + length);
}

/// Reads a varint, and advances `bytes` past it. Returns `None` at the end, and for damaged bytes.
#[inline(always)]
fn read_varint<T: VarInt>(bytes: &mut &[u8]) -> Option<T> {
    // Most varints have one byte. With that length known, the compiler removes the loop.
    if let [first @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return T::decode_var(&[*first]).map(|(number, _)| number);
    }

    let (number, length) = T::decode_var(bytes)?;
    *bytes = bytes.get(length..)?;
    Some(number)
}
