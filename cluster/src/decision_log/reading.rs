//! Reads one stream of this node. All calls block.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::TenantId;
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::records::LogOffset;
use proffer_engine::profile::state::merges::LoggedId;
use proffer_engine::time::{Span, Timestamp};

use super::frame::{Block, Frame, blocks, frames};
use super::segments::Segment;
use super::{DecisionLog, Stream, StreamLog, lock};
use crate::ports::disk::DiskError;
use crate::traces::KeptTrace;
use crate::types::limits::TRACE_BYTES_READ;

/// The number of bytes after which a read loads no further segment.
const SCAN_BYTES_MAX: usize = 32 << 20;
/// The [weight](Chunk::weight) at which a chunk takes no further record.
pub(crate) const CHUNK_WEIGHT_MAX: usize = 8 << 20;
/// The time for which a decision may be on its way to the spool without getting a later time there, in milliseconds.
const SPOOL_SLACK_MS: i64 = 1_000;

/// The most by which the times of a decision and of its trace can differ in their streams, in milliseconds.
const TRACE_SLACK_MS: i64 = 10_000;

/// The records that a reader wants.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct RecordFilter {
    /// The tenant; `None` for all tenants.
    pub(crate) tenant: Option<TenantId>,
    /// The ids of one customer. An empty list selects all records.
    pub(crate) customers: Vec<LoggedId>,
    /// The earliest time to include.
    pub(crate) since: Timestamp,
}

impl RecordFilter {
    fn selects(&self, frame: &Frame) -> bool {
        let is_wanted = |id: &LoggedId| id.covers(frame.at()) && frame.owners().any(|own| own == id.hash);
        let is_of_tenant = self.tenant.as_ref().is_none_or(|tenant| *tenant.0 == *frame.tenant);
        // A gap belongs to all tenants.
        frame.time >= self.since
            && (frame.tenant.is_empty()
                || is_of_tenant && (self.customers.is_empty() || self.customers.iter().any(is_wanted)))
    }
}

/// A request for the next records of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StreamRead {
    pub(crate) stream: Stream,
    pub(crate) from: LogOffset,
    pub(crate) filter: RecordFilter,
    /// The maximum number of items, at least 1.
    pub(crate) items: u32,
}

/// Consecutive records of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Chunk {
    /// The selected frames. The first may begin before the requested position, and the last may reach past `next`.
    pub(crate) frames: Vec<u8>,
    /// The size of each frame times its number of items, summed. It estimates the size of the rendered items.
    pub(crate) weight: usize,
    /// The position at which the next read continues.
    pub(crate) next: LogOffset,
    /// No record from `next` on is older than this time.
    pub(crate) time: Timestamp,
    /// True if the stream had no further record on this node.
    pub(crate) is_end: bool,
}

/// A node's answer to a [`StreamRead`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum StreamAnswer {
    Found(Chunk),
    /// The node lacks the records up to this position. None of them is later than the time.
    Missing(LogOffset, Timestamp),
    /// The node has not reached the position, or cannot read or write its disk.
    NotYet,
}

/// The traces of some decisions.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WantedTraces {
    pub(crate) decisions: BTreeSet<DecisionId>,
    /// The times of the first and of the last of these decisions. Segments outside them are not read.
    pub(crate) span: Span,
}

/// A request for the newest traces of a node.
pub(crate) struct TraceRead {
    pub(crate) filter: RecordFilter,
    /// The decisions whose traces are wanted; `None` for any.
    pub(crate) wanted: Option<WantedTraces>,
    pub(crate) limit: usize,
    /// The nodes that have left the cluster. Their traces are included if this node has inherited them.
    pub(crate) removed: Vec<u64>,
}

impl DecisionLog {
    /// Reads records from a position on. `now` is cluster time, if the node knows it.
    pub(crate) fn read(&self, request: &StreamRead, now: Option<Timestamp>) -> StreamAnswer {
        let stream = self.stream(request.stream);
        let (end, end_time) = {
            let mut queue = lock(&stream.queue);
            if let Some(now) = now.filter(|_| request.stream == Stream::Spool) {
                queue.advance(now.plus_ms(-SPOOL_SLACK_MS), &self.key);
            }
            (queue.next, queue.time)
        };

        // What cannot be written stays in the queue, and counts as not yet there.
        let _unwritten = self.flush(&stream);
        let Ok(mut chunk) = self.scan(&stream, request) else { return StreamAnswer::NotYet };
        if request.stream == Stream::Spool && chunk.next >= end {
            (chunk.is_end, chunk.time) = (true, chunk.time.max(end_time));
        }
        if chunk.is_end || chunk.next > request.from {
            return StreamAnswer::Found(chunk);
        }

        let segments = lock(&stream.segments);
        let queue = lock(&stream.queue);
        let unwritten = (queue.first_unwritten(), queue.time);
        let (resumes, time) =
            segments.after(request.from).map_or(unwritten, |next| (next.from, next.oldest).min(unwritten));
        let is_missing = resumes > request.from && segments.covering(request.from).is_none();
        if is_missing { StreamAnswer::Missing(resumes, time) } else { StreamAnswer::NotYet }
    }

    fn scan(
        &self,
        stream: &StreamLog,
        StreamRead { from, filter, items, .. }: &StreamRead,
    ) -> Result<Chunk, DiskError> {
        let mut chunk = Chunk { next: *from, ..Chunk::default() };
        let mut room = *items;
        let mut scanned = 0;

        while scanned < SCAN_BYTES_MAX {
            let segments = lock(&stream.segments);
            let Some(segment) = segments.covering(chunk.next) else { break };
            if segment.newest < filter.since {
                (chunk.next, chunk.time) = (segment.to, segment.newest);
                continue;
            }

            let (bytes, start) = segments.load(&segment, chunk.next)?;
            drop(segments);
            scanned += bytes.len().max(1 << 16);

            let mut resume = 0;
            let is_full = blocks(&bytes).any(|block| {
                let is_full = block.to > chunk.next && chunk.take(&block, filter, &mut room);
                resume = if is_full { block.place.start } else { block.place.end };
                is_full
            });
            lock(&stream.segments).note_hint(&segment, chunk.next, start + resume as u64);

            if is_full {
                break;
            } else if chunk.next < segment.to {
                lock(&stream.segments).repair(chunk.next)?;
                self.holes_made.send_modify(|count| *count += 1);
            }
        }
        Ok(chunk)
    }

    /// Returns this node's newest traces that `request` selects, newest first, up to [`TRACE_BYTES_READ`].
    pub(crate) fn traces(&self, request: &TraceRead) -> Vec<KeptTrace> {
        let streams = request.removed.iter().copied().map(Stream::TracesOf).chain([Stream::Traces]);
        let mut traces: Vec<_> = streams.flat_map(|stream| self.traces_in(&self.stream(stream), request)).collect();
        traces.sort_dyn_by_key(|trace| Reverse(trace.at));
        let mut size = 0;
        let fits = |trace: &KeptTrace| {
            size += trace.record.len();
            size - trace.record.len() < TRACE_BYTES_READ
        };
        traces.into_iter().take(request.limit).take_while(fits).collect()
    }

    fn traces_in(&self, stream: &StreamLog, TraceRead { filter, wanted, limit, .. }: &TraceRead) -> Vec<KeptTrace> {
        let erased = self.erasures().set.clone();
        let _unwritten = self.flush(stream);
        let mut traces = Vec::new();
        let mut size = 0;
        let no_tenant = TenantId::new("");

        let mut starts: Vec<_> = lock(&stream.segments).ranges().into_iter().map(|range| range.start).collect();
        // A segment that was copied twice while it grew is read once.
        starts.dedup();
        for start in starts.into_iter().rev() {
            let segments = lock(&stream.segments);
            let is_near = |span: Span, segment: &Segment| {
                segment.oldest.plus_ms(-TRACE_SLACK_MS) <= span.until
                    && span.from <= segment.newest.plus_ms(TRACE_SLACK_MS)
            };
            let segment =
                segments.covering(start).filter(|own| wanted.as_ref().is_none_or(|wanted| is_near(wanted.span, own)));
            let Some(Ok((bytes, _))) = segment.map(|segment| segments.load(&segment, start)) else {
                continue;
            };
            drop(segments);

            let all = blocks(&bytes).flat_map(|block| frames(block.frames)).map(|(frame, _)| frame);
            let selected: Vec<_> = all.filter(|frame| filter.selects(frame) && !frame.is_erased(&erased)).collect();
            let found = selected.iter().rev().filter_map(|frame| KeptTrace::of(frame.record(&no_tenant)?));
            for trace in
                found.filter(|trace| wanted.as_ref().is_none_or(|wanted| wanted.decisions.contains(&trace.decision)))
            {
                size += trace.record.len();
                traces.push(trace);
                if traces.len() >= *limit || size >= TRACE_BYTES_READ {
                    return traces;
                }
            }
        }
        traces
    }
}

impl Chunk {
    /// Adds the selected frames of a block, with at most `room` items. Returns true if the chunk is full.
    fn take(&mut self, block: &Block, filter: &RecordFilter, room: &mut u32) -> bool {
        for (frame, bytes) in frames(block.frames) {
            if frame.end() <= self.next || !filter.selects(&frame) {
                continue;
            }
            let first = frame.offset.max(self.next);
            let items = (frame.end().item - first.item).min(*room);
            self.frames.extend_from_slice(bytes);
            self.weight += bytes.len() * items as usize;
            *room -= items;
            if *room == 0 || self.weight >= CHUNK_WEIGHT_MAX {
                (self.next, self.time) = (LogOffset { item: first.item + items, ..first }, frame.time);
                return true;
            }
        }
        (self.next, self.time) = (block.to, block.time);
        false
    }
}
