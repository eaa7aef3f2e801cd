//! Compresses the commands of a shard's log entry (docs/adr/0082).
//!
//! The commands of one entry have most of their bytes in common. The first byte of the result says how the rest is
//! stored: as it is, or in Snappy's raw format.

use std::borrow::Cow;

use proffer_engine::codec::{DecodeError, MAX_ENCODED_BYTES};

const PLAIN: u8 = 0;
const SNAPPY: u8 = 1;

/// The size from which an entry is compressed, in bytes. A single usual command is smaller, and has little to save.
const COMPRESSED_FROM_BYTES: usize = 1_024;

/// Returns the stored form of `plain`. It is at most one byte longer.
pub(crate) fn compress(plain: &[u8]) -> Vec<u8> {
    let is_worthwhile = plain.len() >= COMPRESSED_FROM_BYTES;
    let compressed = is_worthwhile.then(|| snap::raw::Encoder::new().compress_vec(plain));

    match compressed {
        Some(Ok(compressed)) if compressed.len() < plain.len() => [&[SNAPPY], &compressed[..]].concat(),
        Some(_) | None => [&[PLAIN], plain].concat(),
    }
}

/// Reverses [`compress`].
///
/// # Errors
/// If the bytes are damaged, or would grow beyond [`MAX_ENCODED_BYTES`].
pub(crate) fn decompress(stored: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
    let damaged = |reason: String| DecodeError::new("shard commands", reason);

    match stored {
        [PLAIN, plain @ ..] => Ok(Cow::Borrowed(plain)),
        [SNAPPY, compressed @ ..] => {
            let length = snap::raw::decompress_len(compressed).map_err(|error| damaged(error.to_string()))?;
            if length > MAX_ENCODED_BYTES {
                return Err(damaged(format!(
                    "they claim to have {length} bytes, which is more than an entry can have"
                )));
            }
            let plain = snap::raw::Decoder::new().decompress_vec(compressed);
            plain.map(Cow::Owned).map_err(|error| damaged(error.to_string()))
        }
        _ => Err(damaged("their kind of compression is unknown".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_short_entry_stays_plain_and_a_repetitive_one_shrinks() {
        assert_eq!(compress(&[7, 8]), [0, 7, 8]);

        let stored = compress(&[7; 1_024]);
        assert_eq!(stored[..5], [1, 128, 8, 0, 7]);
        assert!(stored.len() < 64);
    }

    #[test]
    fn a_length_beyond_the_limit_is_refused_before_it_is_allocated() {
        let error = decompress(&[1, 0xff, 0xff, 0xff, 0xff, 0x0f]).unwrap_err().to_string();
        assert!(error.contains("more than an entry can have"), "{error}");
    }

    proptest! {
        #[test]
        fn an_entry_comes_back_and_grows_by_at_most_one_byte(part in vec(any::<u8>(), 0..2_000), times in 1..4_usize) {
            let plain = part.repeat(times);
            let stored = compress(&plain);
            prop_assert!(stored.len() <= plain.len() + 1);
            prop_assert_eq!(decompress(&stored).unwrap(), &plain[..]);
        }

        #[test]
        fn a_truncated_compressed_entry_is_refused(part in vec(any::<u8>(), 100..200), cut in any::<prop::sample::Index>()) {
            let stored = compress(&part.repeat(20));
            prop_assert!(decompress(&stored[..cut.index(stored.len())]).is_err());
        }
    }
}
