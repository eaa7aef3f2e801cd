//! Encodes a structure whose fields are mostly empty, such as a profile's history.

use bincode::Decode;
use bincode::de::Decoder;
use bincode::error::DecodeError;

/// Implements `Encode` and `Decode` for a structure with at most 32 fields, which must all be listed.
///
/// The encoding is a mask with one bit for each field, in the listed order, and then the fields that differ from their
/// default. List the common fields first, because a small mask takes fewer bytes.
macro_rules! sparse_encoding {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        impl bincode::Encode for $name {
            fn encode<E: bincode::enc::Encoder>(&self, encoder: &mut E) -> Result<(), bincode::error::EncodeError> {
                use $crate::profile::packed::sparse::{is_default, mask_of, take_bit};

                let $name { $($field),+ } = self;
                let mut mask = mask_of([$(!is_default($field)),+]);
                mask.encode(encoder)?;
                $(if take_bit(&mut mask) {
                    $field.encode(encoder)?;
                })+
                Ok(())
            }
        }

        impl<C> bincode::Decode<C> for $name {
            fn decode<D: bincode::de::Decoder<Context = C>>(decoder: &mut D) -> Result<Self, bincode::error::DecodeError> {
                use $crate::profile::packed::sparse::decode_field;

                let mut mask = u32::decode(decoder)?;
                let decoded = $name { $($field: decode_field(&mut mask, decoder)?),+ };
                if mask != 0 {
                    return Err(bincode::error::DecodeError::Other("a structure has a field that this build does not know"));
                }
                Ok(decoded)
            }
        }
        bincode::impl_borrow_decode!($name);
    };
}
pub(crate) use sparse_encoding;

pub(crate) fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

/// Returns a mask whose lowest bit stands for the first field.
pub(crate) fn mask_of<const FIELDS: usize>(is_present: [bool; FIELDS]) -> u32 {
    const { assert!(FIELDS <= u32::BITS as usize) };
    is_present.into_iter().rev().fold(0, |mask, is_present| mask << 1 | u32::from(is_present))
}

/// Removes the lowest bit of `mask`, and returns true if it was set.
pub(crate) fn take_bit(mask: &mut u32) -> bool {
    let is_set = *mask & 1 == 1;
    *mask >>= 1;
    is_set
}

/// Decodes the field that the lowest bit of `mask` stands for, and removes that bit.
pub(crate) fn decode_field<T: Default + Decode<D::Context>, D: Decoder>(
    mask: &mut u32,
    decoder: &mut D,
) -> Result<T, DecodeError> {
    if take_bit(mask) { T::decode(decoder) } else { Ok(T::default()) }
}
