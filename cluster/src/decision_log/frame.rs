//! The format of a segment file: a series of blocks, each a series of frames.
//!
//! A block is its length (4 bytes, little endian), a CRC-32C of the rest (4), the position and the time at its end, and its
//! frames. It covers the positions from the end of the block before it, including those that have no record.

use std::ops::Range;

use bincode::{BorrowDecode, Encode};
use proffer_engine::codec;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::profile::records::state::ErasedSet;
use proffer_engine::profile::records::{LogOffset, LogRecord, RecordBody};
use proffer_engine::profile::slots::SlotKey;
use proffer_engine::time::Timestamp;

/// One record, with the facts by which a reader selects it without decoding it.
#[derive(Debug, Encode, BorrowDecode)]
pub(crate) struct Frame<'a> {
    /// The position of the record's first item.
    pub(crate) offset: LogOffset,
    pub(crate) items: u32,
    /// The record's time in the log. It never falls within a stream.
    pub(crate) time: Timestamp,
    /// Milliseconds by which `time` is later than the record's own time.
    delay_ms: i64,
    pub(crate) tenant: &'a str,
    /// The keyed hashes of the customer ids in the record.
    owners: (Option<u64>, Option<u64>),
    /// The record's customer and body.
    content: &'a [u8],
}

impl Frame<'_> {
    /// Appends the frame of `record` to `frames`. `scratch` is a reusable buffer.
    pub(super) fn write(
        record: &LogRecord,
        (offset, time): (LogOffset, Timestamp),
        key: &SlotKey,
        scratch: &mut Vec<u8>,
        frames: &mut Vec<u8>,
    ) {
        let LogRecord { tenant, customer, at, body } = record;
        let hash = |customer: &CustomerId| key.digest(tenant, &customer.0);
        let merged = if let RecordBody::Merge(from) = body { Some(hash(from)) } else { None };
        scratch.clear();
        codec::encode_onto(&(customer, body), scratch);
        let owners = (customer.as_ref().map(hash), merged);
        let delay_ms = time.since_ms(*at);
        let frame =
            Frame { offset, items: record.items(), time, delay_ms, tenant: &tenant.0, owners, content: scratch };
        codec::encode_onto(&frame, frames);
    }

    /// Returns the position after the record's last item.
    pub(crate) fn end(&self) -> LogOffset {
        LogOffset { item: self.offset.item.saturating_add(self.items), ..self.offset }
    }

    /// Returns the record's own time.
    pub(crate) fn at(&self) -> Timestamp {
        self.time.plus_ms(-self.delay_ms)
    }

    /// Returns the keyed hashes of the customer ids in the record.
    pub(crate) fn owners(&self) -> impl Iterator<Item = u64> {
        self.owners.0.into_iter().chain(self.owners.1)
    }

    /// Returns true if the record names a customer who was erased after it.
    pub(crate) fn is_erased(&self, erased: &ErasedSet) -> bool {
        self.owners().any(|hash| erased.hides(hash, self.at()))
    }

    /// Decodes the record; `None` if a later release wrote it. The record shares `tenant` if it has that name.
    pub(crate) fn record(&self, tenant: &TenantId) -> Option<LogRecord> {
        let (customer, body) = codec::decode("a record of the decision log", self.content).ok()?;
        let tenant = if *tenant.0 == *self.tenant { tenant.clone() } else { TenantId::new(self.tenant) };
        Some(LogRecord { tenant, customer, at: self.at(), body })
    }
}

/// Returns the frames in `bytes`, each with its own bytes.
pub(crate) fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (Frame<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let before = bytes;
        let frame = codec::decode_next(&mut bytes)?;
        Some((frame, &before[..before.len() - bytes.len()]))
    })
}

/// A valid block of a segment.
pub(super) struct Block<'a> {
    /// The position after the block.
    pub(super) to: LogOffset,
    /// No record of the block is later than this time, and no record after it is earlier.
    pub(super) time: Timestamp,
    pub(super) frames: &'a [u8],
    /// The block's place in the bytes that it was read from.
    pub(super) place: Range<usize>,
}

/// Returns the bytes of a block that precede its `frames`.
pub(super) fn block_header(to: LogOffset, time: Timestamp, frames: &[u8]) -> Vec<u8> {
    let end = codec::encode(&(to, time));
    let length = (end.len() + frames.len()) as u32;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&end), frames);
    [&length.to_le_bytes(), &checksum.to_le_bytes(), &end[..]].concat()
}

/// Returns the blocks in `bytes`, up to the first that is incomplete or damaged.
pub(super) fn blocks(bytes: &[u8]) -> impl Iterator<Item = Block<'_>> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (length, rest) = bytes[start..].split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        let content = rest.get(..u32::from_le_bytes(*length) as usize)?;
        let mut frames = (crc32c::crc32c(content) == u32::from_le_bytes(*checksum)).then_some(content)?;
        let (to, time) = codec::decode_next(&mut frames)?;
        let place = start..start + 8 + content.len();
        start = place.end;
        Some(Block { to, time, frames, place })
    })
}
