//! Encodes a list whose neighbors share most of their fields, such as the propositions of one decision.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

/// Writes the `length` of a list. For each item, writes its shared fields unless the previous item has the same ones, and then its own.
pub(crate) fn encode<'a, T: 'a, Shared: Encode + PartialEq, Own: Encode>(
    length: usize,
    items: impl Iterator<Item = &'a T>,
    split: impl Fn(&T) -> (Shared, Own),
    encoder: &mut impl Encoder,
) -> Result<(), EncodeError> {
    length.encode(encoder)?;

    let mut previous = None;
    for item in items {
        let (shared, own) = split(item);
        let changed = Some(&shared).filter(|shared| previous.as_ref() != Some(*shared));
        changed.encode(encoder)?;
        own.encode(encoder)?;
        previous = Some(shared);
    }
    Ok(())
}

/// Reads a list that [`encode`] has written.
pub(crate) fn decode<T, Shared: Decode<D::Context> + Copy, Own: Decode<D::Context>, D: Decoder>(
    join: impl Fn(Shared, Own) -> T,
    decoder: &mut D,
) -> Result<Vec<T>, DecodeError> {
    let length = usize::decode(decoder)?;
    decoder.claim_container_read::<T>(length)?;

    let mut items = Vec::with_capacity(length);
    let mut previous = None;
    for _ in 0..length {
        // The fields claim their own bytes, as in bincode's lists.
        decoder.unclaim_bytes_read(size_of::<T>());
        previous = Option::decode(decoder)?.or(previous);
        let shared = previous.ok_or(DecodeError::Other("the first item of a list lacks some fields"))?;
        items.push(join(shared, Own::decode(decoder)?));
    }
    Ok(items)
}
