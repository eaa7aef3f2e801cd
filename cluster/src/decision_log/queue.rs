//! The records of a stream that wait for the disk. The queue gives each record its position and its time.

use std::ops::Range;

use proffer_engine::keys::TenantId;
use proffer_engine::profile::command::Position;
use proffer_engine::profile::records::{LogOffset, LogRecord, RecordBody};
use proffer_engine::profile::slots::SlotKey;
use proffer_engine::time::{Span, Timestamp};

use super::frame::Frame;

/// The size at which a block is written without waiting for the next interval, in bytes.
const BLOCK_BYTES: usize = 256 << 10;
/// The size at which a queue drops further records, in bytes.
pub(super) const QUEUE_BYTES_MAX: usize = 16 << 20;

/// A block that is not written yet.
pub(super) struct QueuedBlock {
    pub(super) from: LogOffset,
    pub(super) to: LogOffset,
    pub(super) time: Timestamp,
    pub(super) frames: Vec<u8>,
}

/// The result of adding records to a queue.
pub(super) enum Queued {
    Waiting,
    BlockFull,
    /// The queue was full, and has dropped this many records.
    Dropped(u64),
}

#[derive(Default)]
pub(super) struct Queue {
    /// The position after the last record or entry.
    pub(super) next: LogOffset,
    /// No later record gets an earlier time.
    pub(super) time: Timestamp,
    /// The end of the stream on disk when the node started. A replay of the Raft log adds nothing before it.
    recovered: LogOffset,
    /// The first position of this run, until a record or a mark has reached it.
    run: Option<LogOffset>,
    /// The start of a loss in the spool that no record reports yet.
    lost_since: Option<Timestamp>,
    blocks: Vec<QueuedBlock>,
    bytes: usize,
    /// The emptied buffer of a written block. Fresh memory would cost more than encoding the records does.
    spare: Vec<u8>,
    scratch: Vec<u8>,
}

impl Queue {
    /// Returns the queue of a stream that ends at this position and time on disk.
    pub(super) fn after(end: LogOffset, time: Timestamp) -> Self {
        Queue { next: end, time, recovered: end, ..Queue::default() }
    }

    /// Starts a run of a node's own stream. `lost_since` is the time from which the last run may have lost records.
    pub(super) fn begin_run(&mut self, number: u64, lost_since: Option<Timestamp>) {
        (self.run, self.lost_since) = (Some(LogOffset { term: number, index: 0, item: 0 }), lost_since);
    }

    /// Continues a shard's stream at `next`. Positions that this skips are a hole.
    pub(super) fn continue_at(&mut self, next: LogOffset, time: Timestamp) {
        // An actor that restarts replays entries too.
        self.recovered = self.recovered.max(self.next);
        (self.next, self.time) = (next, self.time.max(time));
    }

    /// Adds the records of a shard's next entry.
    pub(super) fn push_entry(
        &mut self,
        entry: Position,
        time: Timestamp,
        records: &[LogRecord],
        key: &SlotKey,
    ) -> Queued {
        let to = LogOffset::after(entry);
        let from = std::mem::replace(&mut self.next, to).max(self.recovered);
        if to <= from {
            return Queued::Waiting;
        }
        self.time = self.time.max(time);
        if self.bytes >= QUEUE_BYTES_MAX {
            return Queued::Dropped(records.len() as u64);
        }
        let first = LogOffset { term: entry.leader.term, index: entry.index, item: 0 };
        self.write(from..to, first, records.iter().map(|record| (record, record.at)), key)
    }

    /// Adds a record to a node's own stream.
    pub(super) fn push(&mut self, record: &LogRecord, key: &SlotKey) -> Queued {
        if self.bytes >= QUEUE_BYTES_MAX {
            if !matches!(record.body, RecordBody::Trace { .. }) {
                self.lost_since.get_or_insert(record.at);
            }
            return Queued::Dropped(1);
        }
        self.advance(record.at, key);
        self.push_own(Some(record), key)
    }

    /// Adds a position without a record, so that the disk has the time.
    pub(super) fn mark(&mut self, now: Timestamp, key: &SlotKey) {
        if self.advance(now, key) {
            self.push_own(None, key);
        }
    }

    /// Promises that no later record is older than `time`, after reporting any loss. Returns false if the queue is full.
    pub(super) fn advance(&mut self, time: Timestamp, key: &SlotKey) -> bool {
        if self.bytes >= QUEUE_BYTES_MAX {
            return false;
        }
        self.time = self.time.max(time);
        if let Some(from) = self.lost_since.take() {
            let body = RecordBody::Gap(Span { from: from.min(self.time), until: self.time });
            self.push_own(Some(&LogRecord { tenant: TenantId::new(""), customer: None, at: self.time, body }), key);
        }
        true
    }

    fn push_own(&mut self, record: Option<&LogRecord>, key: &SlotKey) -> Queued {
        let offset = self.run.take().unwrap_or(self.next);
        let time = self.time;
        let from = std::mem::replace(&mut self.next, LogOffset { index: offset.index + 1, ..offset });
        self.write(from..self.next, offset, record.map(|record| (record, time)).into_iter(), key)
    }

    fn write<'a>(
        &mut self,
        Range { start: from, end: to }: Range<LogOffset>,
        mut offset: LogOffset,
        records: impl Iterator<Item = (&'a LogRecord, Timestamp)>,
        key: &SlotKey,
    ) -> Queued {
        if self.blocks.last().is_none_or(|last| last.to != from || last.frames.len() >= BLOCK_BYTES) {
            self.blocks.push(QueuedBlock { from, to, time: self.time, frames: std::mem::take(&mut self.spare) });
        }
        let block = self.blocks.last_mut().expect("added above");
        let before = block.frames.len();
        (block.to, block.time) = (to, self.time);
        for (record, time) in records {
            Frame::write(record, (offset, time), key, &mut self.scratch, &mut block.frames);
            offset.item += record.items();
        }
        self.bytes += block.frames.len() - before;
        if block.frames.len() >= BLOCK_BYTES { Queued::BlockFull } else { Queued::Waiting }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn has_unreported_gap(&self) -> bool {
        self.lost_since.is_some()
    }

    /// Returns the position from which records are still to be written.
    pub(super) fn first_unwritten(&self) -> LogOffset {
        self.blocks.first().map_or(self.next, |block| block.from)
    }

    /// Removes all blocks, for writing.
    pub(super) fn take(&mut self) -> Vec<QueuedBlock> {
        self.bytes = 0;
        std::mem::take(&mut self.blocks)
    }

    /// Takes back the result of [`Queue::take`], of which the first `written` blocks are on disk.
    pub(super) fn put_back(&mut self, mut blocks: Vec<QueuedBlock>, written: usize) {
        self.bytes += blocks[written..].iter().map(|block| block.frames.len()).sum::<usize>();
        self.blocks.splice(..0, blocks.drain(written..));
        // A stream that has become quiet gives its memory back.
        let is_well_used = |frames: &Vec<u8>| frames.capacity() <= frames.len().min(BLOCK_BYTES) * 4;
        self.spare = blocks.into_iter().map(|block| block.frames).find(is_well_used).unwrap_or_default();
        self.spare.clear();
    }
}
