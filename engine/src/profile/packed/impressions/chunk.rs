//! An immutable run of impressions. Each is two varints: the time since the previous one, and the place of its kind.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::CHUNK_MAX;
use crate::profile::packed::{read_varint, write_varint};
use crate::time::{SECOND_MS, Timestamp};

/// One sealed impression.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) at: Timestamp,
    /// The place of the impression's kind.
    pub(super) kind: usize,
}

/// From 1 to [`CHUNK_MAX`] rows, oldest first. A clone shares the bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chunk {
    first_at: Timestamp,
    last_at: Timestamp,
    length: u16,
    /// True if the gaps are in seconds, as in most imported histories. Otherwise they are in milliseconds.
    is_in_seconds: bool,
    bytes: Arc<[u8]>,
}

fn unit_ms(is_in_seconds: bool) -> i64 {
    if is_in_seconds { SECOND_MS } else { 1 }
}

impl Chunk {
    /// Packs rows that are in order; `None` if there are none.
    pub(super) fn of(rows: &[Row]) -> Option<Self> {
        let first_at = rows.first()?.at;
        let is_in_seconds = rows.iter().all(|row| row.at.since_ms(first_at) % SECOND_MS == 0);

        let mut bytes = Vec::with_capacity(6 * rows.len());
        let mut last_at = first_at;
        for row in rows {
            write_varint((row.at.since_ms(last_at) / unit_ms(is_in_seconds)).unsigned_abs(), &mut bytes);
            write_varint(row.kind, &mut bytes);
            last_at = row.at;
        }
        Some(Chunk { first_at, last_at, length: rows.len() as u16, is_in_seconds, bytes: bytes.into() })
    }

    pub(super) fn first_at(&self) -> Timestamp {
        self.first_at
    }

    pub(super) fn last_at(&self) -> Timestamp {
        self.last_at
    }

    pub(super) fn len(&self) -> usize {
        self.length.into()
    }

    /// Returns the size of the chunk in memory, with the counters of its `Arc`, in bytes.
    pub(super) fn weight(&self) -> usize {
        size_of::<Chunk>() + 2 * size_of::<usize>() + self.bytes.len()
    }

    /// Frees this chunk's bytes in favor of those of `other`, if they are equal.
    pub(super) fn share_bytes(&mut self, other: &Chunk) {
        if self.bytes == other.bytes {
            self.bytes = Arc::clone(&other.bytes);
        }
    }

    /// Returns the rows, oldest first. Stops at damaged bytes.
    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        let unit_ms = unit_ms(self.is_in_seconds);
        let mut bytes = &self.bytes[..];
        let mut at = self.first_at;
        std::iter::from_fn(move || {
            let gap = i64::try_from(read_varint::<u64>(&mut bytes)?).ok()?;
            at = at.plus_ms(gap.saturating_mul(unit_ms));
            Some(Row { at, kind: read_varint(&mut bytes)? })
        })
    }
}

impl Encode for Chunk {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (self.first_at, self.is_in_seconds, &*self.bytes).encode(encoder)
    }
}

impl<C> Decode<C> for Chunk {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (first_at, is_in_seconds, bytes) = Decode::decode(decoder)?;
        let read = Chunk { first_at, last_at: first_at, length: 0, is_in_seconds, bytes };

        let rows = Vec::from_iter(read.rows().take(CHUNK_MAX));
        let is_same = |again: &Chunk| again.first_at == first_at && again.bytes == read.bytes;
        Chunk::of(&rows).filter(is_same).ok_or(DecodeError::Other("a chunk of impressions is damaged"))
    }
}
bincode::impl_borrow_decode!(Chunk);
