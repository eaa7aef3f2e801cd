//! The binary format of log entries, snapshots and peer messages (bincode 2, docs/adr/0003).

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use bincode::config::{Configuration, Fixint, Limit, LittleEndian, Varint};
use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::write::{SizeWriter, Writer};
use bincode::enc::{Encode, EncoderImpl};
use bincode::error::EncodeError;
use bincode::{BorrowDecode, Decode};
use xxhash_rust::xxh3::xxh3_64;

use crate::limits::{DECODED_LEVELS_MAX, RECENT_TEXTS, SHARED_TEXT_BYTES};

/// Maximum size in bytes of an encoded value, equal to the size of one peer frame. [`decode`] counts the size in memory
/// ([`decoded_size`], plus the space reserved for list items), so it may reject a smaller encoding too.
pub const MAX_ENCODED_BYTES: usize = 16 * 1024 * 1024;

const CONFIG: Configuration<LittleEndian, Varint, Limit<MAX_ENCODED_BYTES>> =
    bincode::config::standard().with_limit::<MAX_ENCODED_BYTES>();

/// A configuration with fixed-width integers, which gives the size that [`decode`] counts against its limit.
const FULL_WIDTH: Configuration<LittleEndian, Fixint> = bincode::config::standard().with_fixed_int_encoding();

/// Maximum factor by which a list item grows when decoded. For example, a `Value::Null` takes 24 bytes instead of 4.
const ITEM_GROWTH_MAX: usize = 8;

/// The reason why bytes could not be decoded as the requested type.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode {what}: {reason}")]
pub struct DecodeError {
    what: &'static str,
    reason: String,
}

impl DecodeError {
    /// Creates an error for bytes that decode into an inconsistent value.
    pub fn new(what: &'static str, reason: String) -> Self {
        DecodeError { what, reason }
    }
}

/// Encodes `value`. Encoding cannot fail for any of Proffer's types.
pub fn encode<T: Encode>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(encoded_len(value));
    encode_onto(value, &mut bytes);
    bytes
}

/// Like [`encode`], for a large value. It copies the bytes to their exact size afterward, instead of measuring `value` first.
pub(crate) fn encode_in_one_pass<T: Encode>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_onto(value, &mut bytes);
    bytes.as_slice().into()
}

/// Appends the encoding of `value` to `bytes`.
pub fn encode_onto<T: Encode>(value: &T, bytes: &mut Vec<u8>) {
    write(value, Some(bytes));
}

/// Returns the length of the bytes that [`encode`] gives for `value`. O(size), without allocating.
pub fn encoded_len<T: Encode>(value: &T) -> usize {
    write(value, None)
}

/// Appends the encoding of `value` to `bytes`, if there are any, and returns its length.
fn write<T: Encode>(value: &T, bytes: Option<&mut Vec<u8>>) -> usize {
    let mut encoder = EncoderImpl::new(Output { bytes, length: 0 }, CONFIG);
    value.encode(&mut encoder).expect("all stored types are encodable");
    encoder.into_writer().length
}

/// The one writer for encoding and measuring. Each further type of writer would compile every `Encode` again.
struct Output<'a> {
    bytes: Option<&'a mut Vec<u8>>,
    length: usize,
}

impl Writer for Output<'_> {
    #[inline]
    fn write(&mut self, part: &[u8]) -> Result<(), EncodeError> {
        self.length += part.len();
        if let Some(bytes) = &mut self.bytes {
            bytes.extend_from_slice(part);
        }
        Ok(())
    }
}

/// Encodes a piece of stored state, and checks that it can be decoded again.
///
/// # Panics
/// Panics if [`decode`] would reject the result. Callers keep each piece far below the limit.
/// An unreadable snapshot would stop the node at its next start, while without a snapshot the log is kept.
pub fn encode_stored<T: Encode + Decode<()>>(what: &'static str, value: &T) -> Vec<u8> {
    let bytes = encode(value);
    // At full width, no number takes more than this many times its encoded bytes.
    if bytes.len() <= MAX_ENCODED_BYTES / ITEM_GROWTH_MAX / size_of::<u128>() {
        return bytes;
    }

    let size = decoded_size(value);
    assert!(size <= MAX_ENCODED_BYTES, "{what} of {size} bytes is too large to be read back; report this as a bug");
    if size > MAX_ENCODED_BYTES / ITEM_GROWTH_MAX
        && let Err(error) = decode::<T>(what, &bytes)
    {
        panic!("{error}, although it was just encoded; report this as a bug");
    }
    bytes
}

/// Returns the bytes that [`decode`] counts against its size limit for `value`. O(size), without allocating.
pub fn decoded_size<T: Encode>(value: &T) -> usize {
    let mut encoder = EncoderImpl::new(SizeWriter::default(), FULL_WIDTH);
    value.encode(&mut encoder).expect("all stored types are encodable");
    encoder.into_writer().bytes_written
}

/// Decodes a `T` from all of `bytes`. Never panics on corrupt input.
///
/// # Errors
/// Fails if the bytes are corrupt, are left over, or exceed [`MAX_ENCODED_BYTES`]. The error names `what`.
pub fn decode<T: Decode<()>>(what: &'static str, bytes: &[u8]) -> Result<T, DecodeError> {
    whole(what, bytes, bincode::decode_from_slice(bytes, CONFIG))
}

/// Like [`decode`], for a `T` that borrows its texts or bytes from `bytes`.
///
/// # Errors
/// As [`decode`].
pub fn decode_borrowed<'a, T: BorrowDecode<'a, ()>>(what: &'static str, bytes: &'a [u8]) -> Result<T, DecodeError> {
    whole(what, bytes, bincode::borrow_decode_from_slice(bytes, CONFIG))
}

/// Decodes a `T` from the start of `bytes`, and advances `bytes` past it. Returns `None` at the end, and for corrupt bytes.
pub fn decode_next<'a, T: BorrowDecode<'a, ()>>(bytes: &mut &'a [u8]) -> Option<T> {
    let (value, used) = bincode::borrow_decode_from_slice(bytes, CONFIG).ok()?;
    *bytes = &bytes[used..];
    Some(value)
}

/// Returns a decoded value if it took all of `bytes`.
fn whole<T>(
    what: &'static str,
    bytes: &[u8],
    decoded: Result<(T, usize), bincode::error::DecodeError>,
) -> Result<T, DecodeError> {
    let (value, used) = decoded.map_err(|error| DecodeError { what, reason: error.to_string() })?;
    if used == bytes.len() {
        Ok(value)
    } else {
        Err(DecodeError {
            what,
            reason: format!("{} unexpected bytes follow the end of the value", bytes.len() - used),
        })
    }
}

/// Decodes a text into an `Arc` with at most one allocation. bincode's own decoder builds a `String` first.
///
/// A short text shares the memory of an equal one that this thread has decoded recently. Many profiles have the same
/// country or tier, and such a text would otherwise take as much memory as the rest of its attribute.
pub(crate) fn decode_text<D: Decoder>(decoder: &mut D) -> Result<Arc<str>, bincode::error::DecodeError> {
    use bincode::error::DecodeError::{UnexpectedEnd, Utf8};

    let length = usize::decode(decoder)?;
    decoder.claim_bytes_read(length)?;
    let bytes = decoder.reader().peek_read(length).ok_or(UnexpectedEnd { additional: length })?;

    let allocate = || str::from_utf8(bytes).map(Arc::from).map_err(|inner| Utf8 { inner });
    let text = if length > SHARED_TEXT_BYTES {
        allocate()?
    } else {
        RECENT.with_borrow_mut(|recent| match &mut recent[xxh3_64(bytes) as usize % RECENT_TEXTS] {
            Some(known) if known.as_bytes() == bytes => Ok(Arc::clone(known)),
            place => allocate().map(|text| Arc::clone(place.insert(text))),
        })?
    };

    decoder.reader().consume(length);
    Ok(text)
}

/// Implements `Encode` and `Decode` for a wrapper `$name<T>` that takes no bytes, and decodes as its default.
macro_rules! skipped_encoding {
    ($name:ident) => {
        impl<T> bincode::Encode for $name<T> {
            fn encode<E: bincode::enc::Encoder>(&self, _: &mut E) -> Result<(), bincode::error::EncodeError> {
                Ok(())
            }
        }

        impl<C, T: Default> bincode::Decode<C> for $name<T> {
            fn decode<D: bincode::de::Decoder>(_: &mut D) -> Result<Self, bincode::error::DecodeError> {
                Ok(Self::default())
            }
        }

        impl<'de, C, T: Default> bincode::BorrowDecode<'de, C> for $name<T> {
            fn borrow_decode<D: bincode::de::BorrowDecoder<'de>>(
                _: &mut D,
            ) -> Result<Self, bincode::error::DecodeError> {
                Ok(Self::default())
            }
        }
    };
}
pub(crate) use skipped_encoding;

thread_local! {
    static LEVELS: Cell<usize> = const { Cell::new(0) };
    /// The short texts that [`decode_text`] has read last, by their hash.
    static RECENT: RefCell<Vec<Option<Arc<str>>>> = RefCell::new(vec![None; RECENT_TEXTS]);
}

/// A guard for one level of nesting while a recursive type is decoded. It keeps hostile bytes from overflowing the
/// stack. The depth is a thread-local, because bincode's decoders cannot carry it.
pub(crate) struct Nesting(());

impl Nesting {
    /// Enters one level of nesting until the guard is dropped.
    ///
    /// # Errors
    /// Fails beyond [`DECODED_LEVELS_MAX`] levels.
    pub(crate) fn enter() -> Result<Nesting, bincode::error::DecodeError> {
        let levels = LEVELS.get();
        if levels == DECODED_LEVELS_MAX {
            return Err(bincode::error::DecodeError::Other("the value is nested too deeply"));
        }
        LEVELS.set(levels + 1);
        Ok(Nesting(()))
    }
}

impl Drop for Nesting {
    fn drop(&mut self) {
        LEVELS.set(LEVELS.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::filter::{Combinator, FilterGroup, FilterTerm};
    use crate::model::flow::branch::{CallFlow, Conditional};
    use crate::model::flow::{FlowNode, Node};
    use crate::value::Value;

    #[test]
    fn equal_short_texts_share_their_memory_and_others_keep_their_content() {
        let read = |text: &str| {
            let Ok(Value::Text(read)) = decode("a text", &encode(&Value::text(text))) else {
                panic!("{text} is no text")
            };
            assert_eq!(*read, *text);
            read
        };
        assert!(Arc::ptr_eq(&read("gold"), &read("gold")));
        // These collide in the table of recent texts.
        (0..2 * RECENT_TEXTS).for_each(|number| _ = read(&format!("{number:05}")));
    }

    /// A later release marks a changed layout with this byte, so an older one must refuse it (docs/adr/0073).
    #[test]
    fn no_number_length_or_tag_begins_with_the_byte_255() {
        assert!([250, 251, 255, 65_535, u64::MAX].iter().all(|number| encode(number)[0] != 255));
        let marked = [&[255][..], &[0; 16]].concat();
        fn is_refused<T: Decode<()>>(bytes: &[u8]) -> bool {
            bincode::decode_from_slice::<T, _>(bytes, CONFIG).is_err()
        }
        assert!(is_refused::<u16>(&marked) && is_refused::<i64>(&marked) && is_refused::<u128>(&marked));
        assert!(is_refused::<bool>(&marked) && is_refused::<Option<u8>>(&marked));
        assert!(is_refused::<String>(&marked) && is_refused::<Vec<u8>>(&marked) && is_refused::<Value>(&marked));
    }

    #[test]
    fn decoded_size_is_what_reading_counts() {
        // A list of one-byte numbers is counted item by item, so the largest readable one tells what is counted.
        let length = size_of::<u64>();
        let largest = vec![7_u8; MAX_ENCODED_BYTES - length];
        assert_eq!(decoded_size(&largest), MAX_ENCODED_BYTES);
        assert!(decode::<Vec<u8>>("bytes", &encode(&largest)).is_ok());
        let larger = vec![7_u8; largest.len() + 1];
        assert!(decode::<Vec<u8>>("bytes", &encode(&larger)).is_err());
        let numbers = vec![(1_u64, 2_u32, Some(3_u16)); 5];
        assert_eq!(decoded_size(&numbers), length + 5 * (8 + 4 + 1 + 2));
    }

    #[test]
    fn values_nested_deeper_than_any_that_is_written_are_refused_before_they_take_the_stack() {
        let nested = |depth| (0..depth).fold(Value::Null, |inner, _| Value::list([inner]));
        let deepest = nested(DECODED_LEVELS_MAX);
        assert_eq!(decode::<Value>("value", &encode(&deepest)).unwrap(), deepest);
        assert!(decode::<Value>("value", &encode(&nested(DECODED_LEVELS_MAX + 1))).is_err());
        let list_of_one: &[u8] = &[4, 1];
        let map_of_one: &[u8] = &[5, 1, 0];
        for open in [list_of_one, map_of_one] {
            assert!(decode::<Value>("value", &open.repeat(1_000_000)).is_err());
        }
    }

    #[test]
    fn filters_nested_deeper_than_any_that_is_written_are_refused_before_they_take_the_stack() {
        let group = |conditions| FilterGroup { combinator: Combinator::Or, conditions };
        let nested = |depth| (0..depth).fold(group(Vec::new()), |inner, _| group(vec![FilterTerm::Group(inner)]));
        let deepest = nested(DECODED_LEVELS_MAX);
        assert_eq!(decode::<FilterGroup>("filter", &encode(&deepest)).unwrap(), deepest);
        assert!(decode::<FilterGroup>("filter", &encode(&nested(DECODED_LEVELS_MAX + 1))).is_err());
        let group_of_one: &[u8] = &[1, 1, 1];
        assert!(decode::<FilterTerm>("filter", &group_of_one.repeat(1_000_000)).is_err());
    }

    #[test]
    fn flows_nested_deeper_than_any_that_is_written_are_refused_before_they_take_the_stack() {
        let node = |node| FlowNode { id: "n".to_owned(), phase: 1, position: 0, node };
        let call = node(Node::CallFlow(CallFlow { flow_key: "other".to_owned() }));
        let conditional = |inner| Node::Conditional(Conditional { branches: Vec::new(), otherwise: vec![inner] });
        let nested = |depth| (1..depth).fold(call.clone(), |inner, _| node(conditional(inner)));
        let deepest = nested(DECODED_LEVELS_MAX);
        assert_eq!(decode::<FlowNode>("flow", &encode(&deepest)).unwrap(), deepest);
        assert!(decode::<FlowNode>("flow", &encode(&nested(DECODED_LEVELS_MAX + 1))).is_err());
        let node_with_one: &[u8] = &[0, 1, 0, 11, 0, 1];
        let shallow = [node_with_one, &encode(&call)].concat();
        assert_eq!(decode::<FlowNode>("flow", &shallow).unwrap().node, conditional(call));
        assert!(decode::<FlowNode>("flow", &node_with_one.repeat(1_000_000)).is_err());
    }

    #[test]
    #[should_panic(expected = "just encoded")]
    fn what_could_not_be_read_again_is_not_stored() {
        // 1 MB encoded, 4 MB read, and 24 MB of room before that.
        let nulls = Value::list(vec![Value::Null; 1_000_000]);
        encode_stored("nulls", &nulls);
    }

    #[test]
    fn what_can_be_read_again_is_stored_as_it_is() {
        let nulls = Value::list(vec![Value::Null; 500_000]);
        assert_eq!(encode_stored("nulls", &nulls), encode(&nulls));
    }
}
