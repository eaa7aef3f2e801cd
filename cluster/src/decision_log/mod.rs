//! This node's part of the decision log: one stream for each shard that it has held, its spool, and its traces
//! (docs/adr/0064).
//!
//! A record first waits in its stream's `queue`, so that no decision waits for the disk. A task moves it into the stream's
//! `segments`, in the format of `frame`. `reading` serves readers, and `room` gives up disk space.

pub(crate) mod frame;
mod queue;
pub(crate) mod reading;
mod room;
mod segments;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bincode::{Decode, Encode};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::{CustomerId, ShardId, TenantId};
use proffer_engine::profile::command::Position;
use proffer_engine::profile::records::state::ErasedSet;
use proffer_engine::profile::records::{LogOffset, LogRecord, RecordBody};
use proffer_engine::profile::slots::SlotKey;
use proffer_engine::profile::state::merges::LoggedId;
use proffer_engine::time::{DAY_MS, SECOND_MS, Timestamp};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use self::frame::Frame;
use self::queue::{Queue, Queued};
use self::segments::Segments;
use crate::ports::disk::{Disk, DiskError};
use crate::ports::fatal::Fatal;
use crate::ports::offload::{self, Offload, Pool};
use crate::ports::{BoxFuture, Ports};
use crate::types::config::LogRetention;
use crate::types::error::{Error, StartError};
use crate::types::metrics::Counter;

/// The file that exists while a node runs. If a starting node finds it, the last run may have lost the end of its spool.
const RUNNING: &str = "records-running";
/// The longest time that a record waits in its queue.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between checks for old segments while nothing is written.
const IDLE_TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// A stream of records on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum Stream {
    /// The records that a shard has committed. Every replica has the same records at the same positions.
    Shard(ShardId),
    /// The decisions without a commit that this node has answered, and the outcomes that it has refused.
    Spool,
    /// A copy of the spool of the node with this id, which has left the cluster or is about to.
    SpoolOf(u64),
    /// The traces of the decisions that this node has made.
    Traces,
    /// A copy of the traces of the node with this id.
    TracesOf(u64),
}

impl Stream {
    /// Returns the name under which another node keeps a copy of this stream of `node`.
    pub(crate) fn inherited_from(self, node: u64) -> Stream {
        match self {
            Stream::Spool => Stream::SpoolOf(node),
            Stream::Traces => Stream::TracesOf(node),
            Stream::Shard(_) | Stream::SpoolOf(_) | Stream::TracesOf(_) => self,
        }
    }
}

/// One stream's records, in memory and on disk. Whoever needs both locks takes `segments` first.
struct StreamLog {
    queue: Mutex<Queue>,
    segments: Mutex<Segments>,
}

/// This node's copy of the erasures that the shards have committed.
#[derive(Default)]
pub(crate) struct Erasures {
    pub(crate) set: ErasedSet,
    /// A number that rises with each new erasure.
    pub(crate) version: u64,
    /// For each shard, its generation and the first erasure that has not been fetched, as time and id.
    pub(crate) fetched: BTreeMap<ShardId, (u64, (Timestamp, LoggedId))>,
}

/// The decision log of one node.
pub(crate) struct DecisionLog {
    disk: Arc<dyn Disk>,
    offload: Arc<dyn Offload>,
    fatal: Arc<dyn Fatal>,
    /// The key of the customers' hashes.
    key: SlotKey,
    retention: LogRetention,
    streams: Mutex<BTreeMap<Stream, Arc<StreamLog>>>,
    spool: Arc<StreamLog>,
    /// The size of all segments, in bytes.
    bytes: Arc<AtomicU64>,
    /// Wakes the writing task before its interval ends.
    is_due: Notify,
    erasures: Mutex<Erasures>,
    /// The number of records that were dropped because their queue was full.
    pub(crate) dropped: Counter,
    /// Asks for the spool to be counted in the reports now.
    pub(crate) wants_fold: Notify,
    /// The position up to which the reports include the spool.
    pub(crate) folded: watch::Sender<LogOffset>,
    /// Counts the events that may have left a hole in a shard's stream.
    pub(crate) holes_made: watch::Sender<u64>,
    /// The value of `holes_made` at the start of the last search that found nothing more to copy from other nodes.
    pub(crate) holes_filled: AtomicU64,
}

/// The writing end of a shard's stream, for the shard's replica.
#[derive(Clone)]
pub(crate) struct ShardLog {
    log: Arc<DecisionLog>,
    stream: Arc<StreamLog>,
}

impl DecisionLog {
    /// Recovers the log from the disk, and starts a new run of the spool.
    ///
    /// # Errors
    /// If the disk cannot be read.
    pub(crate) async fn open(ports: &Ports, key: SlotKey, retention: LogRetention) -> Result<Arc<Self>, StartError> {
        let own = ports.clone();
        let opened = offload::try_call(&*ports.offload, move || DecisionLog::recover(own, key, retention)).await;
        opened.map(Arc::new).map_err(|reason| StartError::recovery("the decision log", reason))
    }

    fn recover(ports: Ports, key: SlotKey, retention: LogRetention) -> Result<Self, DiskError> {
        let Ports { disk, offload, fatal, clock, .. } = ports;
        let names = disk.list()?;
        let bytes = Arc::<AtomicU64>::default();
        let has_crashed = names.iter().any(|name| name == RUNNING);
        let found: BTreeSet<Stream> = names.iter().filter_map(|name| segments::stream_of(name)).collect_by_insert();
        let mut streams = BTreeMap::new();
        for stream in found.into_iter().chain([Stream::Spool, Stream::Traces]).collect_by_insert::<BTreeSet<_>>() {
            let mut segments = Segments::new(stream, (&disk, &fatal), retention, &bytes);
            segments.recover(&names)?;
            let (end, newest) = segments.end();
            let mut queue = Queue::after(end, newest);
            if matches!(stream, Stream::Spool | Stream::Traces) {
                // The clock keeps a run's number unique even if the disk has lost the earlier runs.
                let run = (end.term + 1).max(u64::try_from(clock.wall().0 / SECOND_MS).unwrap_or(0));
                queue.begin_run(run, (has_crashed && stream == Stream::Spool).then_some(newest));
            }
            streams.insert(stream, Arc::new(StreamLog { queue: Mutex::new(queue), segments: Mutex::new(segments) }));
        }

        Ok(DecisionLog {
            disk,
            offload,
            fatal,
            key,
            retention,
            spool: Arc::clone(&streams[&Stream::Spool]),
            streams: Mutex::new(streams),
            bytes,
            is_due: Notify::new(),
            erasures: Mutex::default(),
            dropped: Counter::default(),
            wants_fold: Notify::new(),
            folded: watch::Sender::default(),
            holes_made: watch::Sender::default(),
            holes_filled: AtomicU64::new(0),
        })
    }

    /// Notes on the disk that the node runs. Call it before the first record, and after the checks that may refuse a start.
    ///
    /// # Errors
    /// If the disk cannot be written.
    pub(crate) async fn begin(self: &Arc<Self>) -> Result<(), StartError> {
        let disk = self.yielding_disk();
        let noted = offload::try_call(&*self.offload, move || match disk.create(RUNNING) {
            Ok(()) | Err(DiskError::Exists { .. }) => disk.sync_dir(),
            Err(error) => Err(error),
        });
        noted.await.map_err(|reason| StartError::recovery("the decision log", reason))
    }

    fn stream(&self, stream: Stream) -> Arc<StreamLog> {
        let empty = || {
            let segments = Segments::new(stream, (&self.disk, &self.fatal), self.retention, &self.bytes);
            Arc::new(StreamLog { queue: Mutex::default(), segments: Mutex::new(segments) })
        };
        Arc::clone(lock(&self.streams).entry(stream).or_insert_with(empty))
    }

    fn all_streams(&self) -> Vec<(Stream, Arc<StreamLog>)> {
        lock(&self.streams).iter().map(|(stream, log)| (*stream, Arc::clone(log))).collect()
    }

    /// Returns the writing end of a shard's stream.
    pub(crate) fn of_shard(self: &Arc<Self>, shard: ShardId) -> ShardLog {
        ShardLog { log: Arc::clone(self), stream: self.stream(Stream::Shard(shard)) }
    }

    /// Appends a record to the spool, or a trace to the traces. Never waits for the disk.
    pub(crate) fn push(&self, record: &LogRecord) {
        let push = |stream: &StreamLog| self.note(lock(&stream.queue).push(record, &self.key));
        if matches!(record.body, RecordBody::Trace { .. }) {
            push(&self.stream(Stream::Traces))
        } else {
            push(&self.spool)
        }
    }

    fn note(&self, queued: Queued) {
        match queued {
            Queued::Waiting => {}
            Queued::BlockFull => self.is_due.notify_one(),
            Queued::Dropped(records) => self.dropped.add(records),
        }
    }

    /// Writes the time into the spool. After a crash, the gap then begins no earlier than `now`.
    pub(crate) fn mark_time(&self, now: Timestamp) {
        lock(&self.spool.queue).mark(now, &self.key);
    }

    /// Returns the position after the spool's last record.
    pub(crate) fn spool_end(&self) -> LogOffset {
        lock(&self.spool.queue).next
    }

    /// Returns this node's copy of the erasures.
    pub(crate) fn erasures(&self) -> MutexGuard<'_, Erasures> {
        lock(&self.erasures)
    }

    /// Returns the size of the log on disk, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the time before which the log keeps no segment.
    pub(crate) fn kept_since(&self, now: Timestamp) -> Timestamp {
        now.plus_ms(-i64::from(self.retention.days) * DAY_MS)
    }

    /// Runs disk work on a blocking thread.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&DecisionLog) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let log = Arc::clone(self);
        offload::call(&*self.offload, Pool::Bulk, move || work(&log)).await.map_err(|_lost| Error::Poisonous)
    }

    /// Writes the queued records and drops old segments, until the task is dropped. `time` gives cluster time.
    pub(crate) async fn keep_writing(self: Arc<Self>, time: impl Fn() -> Option<Timestamp>) {
        let mut trimmed = Instant::now();
        let mut was_failing = false;
        loop {
            let _ = timeout(FLUSH_INTERVAL, self.is_due.notified()).await;
            let mut due = self.all_streams();
            due.retain(|(_, stream)| !lock(&stream.queue).is_empty());
            if due.is_empty() && trimmed.elapsed() < IDLE_TRIM_INTERVAL {
                continue;
            }

            let now = time();
            let written = self.run_blocking(move |log| {
                let errors: Vec<_> = due.iter().filter_map(|(_, stream)| log.flush(stream).err()).collect();
                log.trim(now);
                errors.into_iter().next()
            });

            let error = written.await.ok().flatten();
            if let Some(error) = error.as_ref().filter(|_| !was_failing) {
                tracing::error!(
                    %error,
                    "the decision log cannot be written, and drops records once its queue is full"
                );
            }
            (trimmed, was_failing) = (Instant::now(), error.is_some());
        }
    }

    /// Writes a stream's queued records. On a full disk, it drops older segments to make room. Blocks.
    fn flush(&self, stream: &StreamLog) -> Result<(), DiskError> {
        loop {
            let written = {
                let mut segments = lock(&stream.segments);
                let blocks = lock(&stream.queue).take();
                let (count, written) = segments.append(&blocks);
                lock(&stream.queue).put_back(blocks, count);
                written
            };
            if !matches!(written, Err(DiskError::Full { .. })) || !self.drop_oldest() {
                return written;
            }
        }
    }

    /// Writes all records at an orderly stop, so that the next start reports no gap.
    pub(crate) async fn close(self: &Arc<Self>, now: Option<Timestamp>) {
        now.into_iter().for_each(|now| self.mark_time(now));
        let closed = self.run_blocking(|log| {
            log.all_streams().iter().try_for_each(|(_, stream)| log.flush(stream))?;
            if !lock(&log.spool.queue).has_unreported_gap() {
                log.disk.remove(RUNNING)?;
            }
            log.disk.sync_dir()
        });
        match closed.await {
            Ok(Ok(()) | Err(DiskError::NotFound { .. })) | Err(_) => {}
            Ok(Err(error)) => {
                tracing::error!(
                    %error,
                    "could not write the last records of the decision log at shutdown, so they may be lost"
                )
            }
        }
    }

    /// Rewrites the segments that have records of erased customers. Blocks. O(log on disk) after a new erasure.
    pub(crate) fn scrub(&self) -> Result<(), DiskError> {
        let (erased, version) = {
            let erasures = self.erasures();
            (erasures.set.clone(), erasures.version)
        };
        let scrub = |(_, stream): &(Stream, Arc<StreamLog>)| {
            self.remove_frames(stream, Some(version), &|frame| frame.is_erased(&erased))
        };
        self.all_streams().iter().map(scrub).fold(Ok(()), Result::and)
    }

    /// Removes the traces of some customers from the disk. Blocks. O(traces on disk).
    pub(crate) fn forget_traces(&self, tenant: &TenantId, customers: &[CustomerId]) -> Result<(), DiskError> {
        let hashes: Vec<u64> = customers.iter().map(|customer| self.key.digest(tenant, &customer.0)).collect();
        let should_remove = |frame: &Frame| frame.owners().any(|hash| hashes.contains(&hash));
        let traces = self.all_streams().into_iter().filter(|(stream, _)| *stream >= Stream::Traces);
        traces.map(|(_, stream)| self.remove_frames(&stream, None, &should_remove)).fold(Ok(()), Result::and)
    }

    /// Removes frames from each segment that was not yet scrubbed at `version`. Locks one segment at a time.
    fn remove_frames(
        &self,
        stream: &StreamLog,
        version: Option<u64>,
        should_remove: &dyn Fn(&Frame) -> bool,
    ) -> Result<(), DiskError> {
        let flushed = self.flush(stream);
        let ranges = lock(&stream.segments).ranges();
        ranges
            .into_iter()
            .map(|range| lock(&stream.segments).remove_frames(range, version, should_remove))
            .fold(flushed, Result::and)
    }

    /// Returns the ranges of a stream that this node lacks, although it has passed them. Blocks.
    pub(crate) fn holes(&self, stream: Stream) -> Vec<Range<LogOffset>> {
        let stream = self.stream(stream);
        let segments = lock(&stream.segments);
        segments.holes(lock(&stream.queue).first_unwritten())
    }

    /// Returns the end of each stream that no other node has, and that would leave the cluster with this node.
    pub(crate) fn unreplicated(&self) -> Vec<(Stream, LogOffset)> {
        let own = self.all_streams().into_iter().filter(|(stream, _)| *stream >= Stream::Spool);
        own.map(|(stream, log)| (stream, lock(&log.queue).next)).collect()
    }

    /// Extends an inherited stream to `end`. The range that this adds is a hole.
    pub(crate) fn extend(&self, stream: Stream, end: LogOffset) {
        let stream = self.stream(stream);
        let mut queue = lock(&stream.queue);
        queue.next = queue.next.max(end);
    }

    /// Returns the newest segment that overlaps one of another node's `holes`, with its start. Blocks.
    pub(crate) fn segment_for(
        &self,
        stream: Stream,
        holes: &[Range<LogOffset>],
        since: Timestamp,
    ) -> Option<(LogOffset, Vec<u8>)> {
        let stream = self.stream(stream);
        let _unwritten = self.flush(&stream);
        lock(&stream.segments).newest_in(holes, since)
    }

    /// Stores a segment from another node. Blocks.
    pub(crate) fn adopt(&self, stream: Stream, from: LogOffset, bytes: &[u8]) -> Result<(), DiskError> {
        lock(&self.stream(stream).segments).store(from, bytes, 0)
    }

    /// Returns true while this node may still copy records from other nodes.
    pub(crate) fn is_copying(&self) -> bool {
        *self.holes_made.borrow() > self.holes_filled.load(Ordering::Relaxed)
    }
}

impl ShardLog {
    /// Continues the stream after the entry at `applied`, when the replica starts or installs a snapshot.
    pub(crate) fn begin_after(&self, applied: Position, time: Timestamp) {
        lock(&self.stream.queue).continue_at(LogOffset::after(applied), time);
        self.log.holes_made.send_modify(|count| *count += 1);
    }

    /// Appends the records of the next applied entry. Never waits for the disk.
    pub(crate) fn append(&self, entry: Position, time: Timestamp, records: &[LogRecord]) {
        self.log.note(lock(&self.stream.queue).push_entry(entry, time, records, &self.log.key));
    }

    /// Extends the stream through `applied`, and returns the work that makes it durable. A snapshot ends the replay that
    /// would derive these records again. If the disk fails, the snapshot goes on, and the stream may get a hole.
    pub(crate) fn sync_through(&self, applied: Position) -> BoxFuture<'static, ()> {
        self.append(applied, Timestamp(0), &[]);
        let ShardLog { log, stream } = self.clone();
        Box::pin(async move {
            let _failed = log.run_blocking(move |log| log.flush(&stream).and(lock(&stream.segments).sync())).await;
        })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
