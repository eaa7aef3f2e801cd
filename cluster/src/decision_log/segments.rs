//! The files of one stream. Each covers one range of positions. All calls block.
//!
//! The open segment is named `records-STREAM-TERM-INDEX.open`, after its first position. The name of a closed segment also
//! has its end and the times of its first and last block, so a starting node reads only the open segments.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proffer_engine::keys::ShardId;
use proffer_engine::profile::records::LogOffset;
use proffer_engine::time::{DAY_MS, Timestamp};

use super::Stream;
use super::frame::{Frame, block_header, blocks, frames};
use super::queue::QueuedBlock;
use crate::ports::disk::{Disk, DiskError, read_all, replace_file};
use crate::ports::fatal::Fatal;
use crate::types::config::LogRetention;

const PREFIX: &str = "records-";
/// The largest size at which a segment is closed, in bytes.
const SEGMENT_BYTES_MAX: u64 = 4 << 20;
/// A segment is closed at this fraction of the log's size or age, so that dropping one loses little.
const SEGMENTS_PER_LOG: u64 = 64;

/// The facts about one file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) from: LogOffset,
    pub(super) to: LogOffset,
    /// The time of the first block.
    pub(super) oldest: Timestamp,
    /// The time of the last block.
    pub(super) newest: Timestamp,
    bytes: u64,
    is_open: bool,
    /// The version of the erasures at which the file had no erased record.
    scrubbed: u64,
    /// A position, and the byte at which the first block after it starts. A reader that continues skips the rest.
    hint: (LogOffset, u64),
}

impl Segment {
    fn empty(from: LogOffset, time: Timestamp) -> Self {
        Segment { from, to: from, oldest: time, newest: time, bytes: 0, is_open: false, scrubbed: 0, hint: (from, 0) }
    }

    /// Returns false for a segment from before its shard's first command. It has no records and no age, but a reader
    /// would take its absence for a gap.
    fn has_time(&self) -> bool {
        self.newest > Timestamp(0)
    }

    /// Describes the valid blocks at the start of `bytes`; `None` if there are none.
    fn of(from: LogOffset, bytes: &[u8]) -> Option<Self> {
        let mut blocks = blocks(bytes).peekable();
        let first = Segment::empty(from, blocks.peek()?.time);
        blocks.last().map(|last| Segment { to: last.to, newest: last.time, bytes: last.place.end as u64, ..first })
    }
}

/// The segments of one stream, sorted by their start. Segments from other nodes may overlap.
pub(super) struct Segments {
    stream: Stream,
    disk: Arc<dyn Disk>,
    fatal: Arc<dyn Fatal>,
    retention: LogRetention,
    all: Vec<Segment>,
    /// The size of the segments of all streams.
    total_bytes: Arc<AtomicU64>,
    /// True if the open segment has bytes that are not synced.
    has_unsynced_data: bool,
    /// True if the open segment's name is not synced.
    has_unsynced_name: bool,
}

/// Returns the stream that a file belongs to; `None` for any other file.
pub(super) fn stream_of(name: &str) -> Option<Stream> {
    let stream = name.strip_prefix(PREFIX)?.split_once('-')?.0;
    Some(match stream.split_at(stream.find(|c: char| c.is_ascii_digit()).unwrap_or(stream.len())) {
        ("spool", "") => Stream::Spool,
        ("traces", "") => Stream::Traces,
        ("spool", node) => Stream::SpoolOf(node.parse().ok()?),
        ("traces", node) => Stream::TracesOf(node.parse().ok()?),
        ("s", shard) => Stream::Shard(ShardId(shard.parse().ok()?)),
        _ => return None,
    })
}

impl Segments {
    pub(super) fn new(
        stream: Stream,
        (disk, fatal): (&Arc<dyn Disk>, &Arc<dyn Fatal>),
        retention: LogRetention,
        total_bytes: &Arc<AtomicU64>,
    ) -> Self {
        Segments {
            stream,
            disk: Arc::clone(disk),
            fatal: Arc::clone(fatal),
            retention,
            all: Vec::new(),
            total_bytes: Arc::clone(total_bytes),
            has_unsynced_data: false,
            has_unsynced_name: false,
        }
    }

    fn name(&self, Segment { from, to, oldest, newest, is_open, .. }: &Segment) -> String {
        let stream = match self.stream {
            Stream::Shard(shard) => format!("s{}", shard.0),
            Stream::Spool => "spool".to_owned(),
            Stream::SpoolOf(node) => format!("spool{node}"),
            Stream::Traces => "traces".to_owned(),
            Stream::TracesOf(node) => format!("traces{node}"),
        };
        let start = format!("{PREFIX}{stream}-{:x}-{:x}", from.term, from.index);
        if *is_open {
            start + ".open"
        } else {
            format!("{start}-{:x}-{:x}-{:x}-{:x}", to.term, to.index, oldest.0, newest.0)
        }
    }

    /// Finds the stream's segments among the files `names`, and closes the open ones after their last valid block.
    pub(super) fn recover(&mut self, names: &[String]) -> Result<(), DiskError> {
        let stream = self.stream;
        for name in names.iter().filter(|name| stream_of(name) == Some(stream)) {
            let parts = name.trim_end_matches(".open").split('-').skip(2);
            let numbers: Option<Vec<u64>> = parts.map(|part| u64::from_str_radix(part, 16).ok()).collect();
            let offset = |term, index| LogOffset { term, index, item: 0 };
            match numbers.as_deref() {
                Some(&[term, index]) => self.keep_valid_blocks(name, offset(term, index))?,
                Some(&[term, index, end_term, end_index, oldest, newest]) => {
                    let first = Segment::empty(offset(term, index), Timestamp(oldest as i64));
                    let to = offset(end_term, end_index);
                    let newest = Timestamp(newest as i64);
                    let bytes = self.disk.len(name)?;
                    self.disk.close(name);
                    self.insert(Segment { to, newest, bytes, ..first });
                }
                // A crash has interrupted the writing of a copy.
                Some(_) | None => self.disk.remove(name)?,
            }
        }
        Ok(())
    }

    /// Keeps the valid blocks at the start of a file as a closed segment.
    fn keep_valid_blocks(&mut self, name: &str, from: LogOffset) -> Result<(), DiskError> {
        let Some(segment) = Segment::of(from, &read_all(&*self.disk, name, u64::MAX)?) else {
            return self.disk.remove(name);
        };
        self.disk.truncate(name, segment.bytes)?;
        self.check_synced(self.disk.sync_data(name))?;
        let closed = self.name(&segment);
        if closed != name {
            self.disk.rename(name, &closed)?;
        }
        self.disk.close(&closed);
        self.insert(segment);
        Ok(())
    }

    /// Shortens the segment that covers `at` to its valid blocks, after a reader has found a damaged one.
    pub(super) fn repair(&mut self, at: LogOffset) -> Result<(), DiskError> {
        let Some(place) = self.place_of(at) else { return Ok(()) };
        let segment = self.take(place);
        let name = self.name(&segment);
        tracing::error!(
            name,
            "a segment of the decision log is damaged, and only its valid blocks are kept; check the disk for errors"
        );
        self.keep_valid_blocks(&name, segment.from)
    }

    fn insert(&mut self, segment: Segment) {
        if let Some(place) = self.all.iter().position(|known| self.name_is_equal(known, &segment)) {
            self.take(place);
        }
        self.total_bytes.fetch_add(segment.bytes, Ordering::Relaxed);
        self.all.insert(self.all.partition_point(|known| known.from <= segment.from), segment);
    }

    fn name_is_equal(&self, left: &Segment, right: &Segment) -> bool {
        left.from == right.from && self.name(left) == self.name(right)
    }

    fn take(&mut self, place: usize) -> Segment {
        self.total_bytes.fetch_sub(self.all[place].bytes, Ordering::Relaxed);
        self.all.remove(place)
    }

    /// Ends the node if a sync has failed, as [`Disk`] requires.
    fn check_synced(&self, synced: Result<(), DiskError>) -> Result<(), DiskError> {
        synced.inspect_err(|error| self.fatal.stop(&format!("the decision log cannot be synced: {error}")))
    }

    /// Writes blocks up to the first failure, and returns the number of written ones. A node's own streams are synced, because
    /// a reader must not see a record that a crash can take back. A shard's records can be derived again.
    pub(super) fn append(&mut self, blocks: &[QueuedBlock]) -> (usize, Result<(), DiskError>) {
        let failure =
            blocks.iter().enumerate().find_map(|(count, block)| Some((count, Err(self.append_block(block).err()?))));
        let (count, written) = failure.unwrap_or((blocks.len(), Ok(())));
        (count, if matches!(self.stream, Stream::Shard(_)) { written } else { written.and(self.sync()) })
    }

    fn append_block(&mut self, block: &QueuedBlock) -> Result<(), DiskError> {
        let bytes_max = SEGMENT_BYTES_MAX.min(self.retention.bytes / SEGMENTS_PER_LOG);
        let age_max_ms = i64::from(self.retention.days) * DAY_MS / SEGMENTS_PER_LOG as i64;
        let is_over = |open: &Segment| {
            open.to != block.from
                || open.bytes + block.frames.len() as u64 > bytes_max
                || block.time.since_ms(open.oldest) >= age_max_ms
        };
        if self.open_place().is_some_and(|place| is_over(&self.all[place])) {
            self.close()?;
        }

        if self.open_place().is_none() {
            let open = Segment { is_open: true, ..Segment::empty(block.from, block.time) };
            self.disk.create(&self.name(&open))?;
            self.insert(open);
            self.has_unsynced_name = true;
        }

        let place = self.open_place().expect("opened above");
        let header = block_header(block.to, block.time, &block.frames);
        let name = self.name(&self.all[place]);
        let open = &mut self.all[place];
        if let Err(error) = self.disk.append(&name, &header).and_then(|()| self.disk.append(&name, &block.frames)) {
            return self.disk.truncate(&name, open.bytes).and(Err(error));
        }

        (open.to, open.newest, open.scrubbed) = (block.to, block.time, 0);
        let bytes = (header.len() + block.frames.len()) as u64;
        open.bytes += bytes;
        self.total_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.has_unsynced_data = true;
        Ok(())
    }

    fn open_place(&self) -> Option<usize> {
        self.all.iter().rposition(|segment| segment.is_open)
    }

    /// Makes all written blocks durable.
    pub(super) fn sync(&mut self) -> Result<(), DiskError> {
        if let Some(place) = self.open_place().filter(|_| self.has_unsynced_data) {
            self.check_synced(self.disk.sync_data(&self.name(&self.all[place])))?;
        }
        if self.has_unsynced_name {
            self.check_synced(self.disk.sync_dir())?;
        }
        (self.has_unsynced_data, self.has_unsynced_name) = (false, false);
        Ok(())
    }

    /// Closes the open segment. A crash may undo the rename, which costs the next start only a read.
    fn close(&mut self) -> Result<(), DiskError> {
        self.sync()?;
        let Some(place) = self.open_place() else { return Ok(()) };
        let closed = self.name(&Segment { is_open: false, ..self.all[place] });
        self.disk.rename(&self.name(&self.all[place]), &closed)?;
        self.disk.close(&closed);
        self.all[place].is_open = false;
        Ok(())
    }

    /// Stores the valid blocks of `bytes` as a closed segment, in place of one with the same range.
    pub(super) fn store(&mut self, from: LogOffset, bytes: &[u8], scrubbed: u64) -> Result<(), DiskError> {
        let Some(segment) = Segment::of(from, bytes) else { return Ok(()) };
        replace_file(&*self.disk, &self.name(&segment), &bytes[..segment.bytes as usize])?;
        self.insert(Segment { scrubbed, ..segment });
        Ok(())
    }

    /// Returns the position and the time at the stream's end.
    pub(super) fn end(&self) -> (LogOffset, Timestamp) {
        self.all.iter().map(|segment| (segment.to, segment.newest)).max().unwrap_or_default()
    }

    /// Returns the range of each segment, oldest first.
    pub(super) fn ranges(&self) -> Vec<Range<LogOffset>> {
        self.all.iter().map(|segment| segment.from..segment.to).collect()
    }

    fn place_of(&self, at: LogOffset) -> Option<usize> {
        self.all[..self.all.partition_point(|segment| segment.from <= at)].iter().rposition(|segment| at < segment.to)
    }

    /// Returns a segment that has the position `at`.
    pub(super) fn covering(&self, at: LogOffset) -> Option<Segment> {
        self.place_of(at).map(|place| self.all[place])
    }

    /// Returns the first segment that starts after `at`.
    pub(super) fn after(&self, at: LogOffset) -> Option<Segment> {
        self.all.iter().find(|segment| at < segment.from).copied()
    }

    /// Reads a segment from a block at or before the position `at`. Returns the bytes, and their start in the file.
    pub(super) fn load(&self, segment: &Segment, at: LogOffset) -> Result<(Vec<u8>, u64), DiskError> {
        let name = self.name(segment);
        let start = if segment.hint.0 <= at { segment.hint.1 } else { 0 };
        let mut bytes = vec![0; segment.bytes.saturating_sub(start) as usize];
        let read = self.disk.read_at(&name, start, &mut bytes);
        if !segment.is_open {
            self.disk.close(&name);
        }
        bytes.truncate(read?);
        Ok((bytes, start))
    }

    /// Notes that the block with the position `at` starts at the byte `start` of `segment`, unless the file has changed.
    pub(super) fn note_hint(&mut self, segment: &Segment, at: LogOffset, start: u64) {
        let is_same =
            |known: &&mut Segment| (known.from, known.to, known.bytes) == (segment.from, segment.to, segment.bytes);
        self.all.iter_mut().filter(is_same).for_each(|known| known.hint = (at, start));
    }

    fn load_whole(&self, segment: &Segment) -> Result<Vec<u8>, DiskError> {
        Ok(self.load(&Segment { hint: (segment.from, 0), ..*segment }, segment.from)?.0)
    }

    /// Returns the ranges before `end` that no segment covers.
    pub(super) fn holes(&self, end: LogOffset) -> Vec<Range<LogOffset>> {
        let mut holes = Vec::new();
        let mut covered = LogOffset::default();
        for (from, to) in self.all.iter().map(|segment| (segment.from.min(end), segment.to)).chain([(end, end)]) {
            holes.extend((covered < from).then_some(covered..from));
            covered = covered.max(to);
        }
        holes
    }

    /// Returns the start and the bytes of the newest segment that overlaps one of `ranges` and reaches `since`.
    pub(super) fn newest_in(&self, ranges: &[Range<LogOffset>], since: Timestamp) -> Option<(LogOffset, Vec<u8>)> {
        let overlaps =
            |segment: &Segment| ranges.iter().any(|range| segment.from.max(range.start) < segment.to.min(range.end));
        let mut wanted = self
            .all
            .iter()
            .rev()
            .filter(|segment| (segment.newest >= since || !segment.has_time()) && overlaps(segment));
        wanted.find_map(|segment| {
            let bytes = self.load_whole(segment).ok()?;
            Segment::of(segment.from, &bytes).filter(overlaps).map(|_| (segment.from, bytes))
        })
    }

    /// Removes the frames that `should_remove` selects from the segment that has at least `range`, unless that was done at
    /// `version`. If the rest cannot be written, the whole segment is dropped.
    pub(super) fn remove_frames(
        &mut self,
        range: Range<LogOffset>,
        version: Option<u64>,
        should_remove: &dyn Fn(&Frame) -> bool,
    ) -> Result<(), DiskError> {
        let Some(place) = self.all.iter().position(|segment| segment.from == range.start && segment.to >= range.end)
        else {
            return Ok(());
        };
        let segment = self.all[place];
        if version == Some(segment.scrubbed) {
            return Ok(());
        }

        let bytes = self.load_whole(&segment)?;
        let scrubbed = version.unwrap_or(segment.scrubbed);
        let mut rest = Vec::with_capacity(bytes.len());
        let mut kept = Vec::new();
        for block in blocks(&bytes) {
            kept.clear();
            frames(block.frames)
                .filter(|(frame, _)| !should_remove(frame))
                .for_each(|(_, own)| kept.extend_from_slice(own));
            rest.extend(block_header(block.to, block.time, &kept));
            rest.extend(&kept);
        }

        if rest.len() == bytes.len() {
            self.all[place].scrubbed = scrubbed;
            return Ok(());
        }

        if segment.is_open {
            self.close()?;
        }
        let stored = self.store(segment.from, &rest, scrubbed);
        // The old file is still there if the new one has failed, or has a shorter range because blocks were damaged.
        let is_old = |known: &Segment| (known.from, known.to, known.bytes) == (segment.from, segment.to, segment.bytes);
        self.all.iter().position(is_old).map_or(Ok(()), |place| self.remove(place)).and(stored)
    }

    fn remove(&mut self, place: usize) -> Result<(), DiskError> {
        self.disk.remove(&self.name(&self.all[place]))?;
        self.take(place);
        self.disk.sync_dir()
    }

    /// Returns the size of the stream's files, and the time of its oldest segment.
    pub(super) fn usage(&self) -> (u64, Option<Timestamp>) {
        (
            self.all.iter().map(|segment| segment.bytes).sum(),
            self.all.iter().find(|segment| segment.has_time()).map(|segment| segment.newest),
        )
    }

    /// Drops the oldest segment.
    pub(super) fn drop_oldest(&mut self) -> Result<(), DiskError> {
        if self.all.is_empty() { Ok(()) } else { self.remove(0) }
    }
}
