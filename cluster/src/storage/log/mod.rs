//! The write-ahead log: one per node, shared by all its groups, whose appends share their syncs.
//!
//! The segments `wal-N.log` hold the records of all groups in write order (`format`). One task writes (`writer`):
//! requests that arrive while a batch is being synced form the next batch. Startup reads all segments (`scan`,
//! `recover`) and rebuilds each group's bounds (`index`). Entries stay on disk until they are requested.
//!
//! * **Torn or rotten.** Every batch begins with a mark: how many bytes of its segment were synced when it was written; an idle
//!   writer appends one within 10 ms of a sync. Bad bytes below the highest mark are corruption, and the log does not open
//!   ([`OpenError::Corrupt`]). From there on, everything after the first bad frame is dropped, even if good ones follow: it was
//!   never acknowledged, or its rot cannot be told from a write that was cut short.
//! * **Zeros** may follow the last batch: the disk writes them ahead, to make syncs cheaper. A start drops them as a torn end.
//!   A segment loses them before the next one begins.
//! * **A failed write or sync** ends the node through [`Fatal`]; nothing is ever synced again, since a second sync may claim
//!   success for bytes that were lost. Waiting callers get [`LogError::Failed`]: the outcome is unknown.
//! * **A full disk** refuses writes with [`LogError::Full`] and serves reads; writing goes on when there is space again.
//! * **Segments go** oldest first, when no group needs an entry in them. Each begins with a checkpoint of every group, so that
//!   the ones before are not needed to know where a group stands.
//!
//! Invariant: the log knows nothing of what entries mean.

mod error;
mod format;
pub(crate) mod gauges;
mod index;
mod plan;
mod recover;
mod scan;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use proffer_engine::collections::CollectByInsert;
use tokio::sync::{Semaphore, mpsc, oneshot};

pub use error::{Corruption, LogError, OpenError};
pub use index::Bounds;
use index::Index;
use writer::{Op, Request, Writer};

use crate::ports::Ports;
use crate::ports::disk::{Disk, DiskError};
use crate::ports::entropy::Entropy;
use crate::ports::fatal::Fatal;
use crate::ports::offload::{self, Offload, Pool};
use crate::storage::log::gauges::LogGauges;
use crate::types::config::{Durability, LogSizes};
use crate::types::limits::{
    LOG_BATCH_BYTES_MAX, LOG_BYTES_PER_SNAPSHOT_BYTE, LOG_QUEUE_BYTES_MAX, LOG_QUEUE_REQUESTS_MAX, LOG_READ_BYTES_MAX,
    LOG_RECORD_BYTES_MAX, LOG_STATE_BYTES_MAX, PURGED_BYTES_PER_SNAPSHOT_BYTE,
};
use crate::types::metrics::Histogram;
use crate::types::task;

/// The id of one replica's log within the node's log. An id is never reused after its group is destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u64);

impl fmt::Display for GroupId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The policy for corruption found at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnCorruption {
    /// Refuse to open the log. A node whose data has no other replicas must use this policy.
    Refuse,
    /// Open the log, and lock the corrupt groups until they are destroyed and rebuilt from other replicas. Refuse to
    /// open if the affected groups cannot be identified.
    Isolate,
}

/// Options for opening a log.
#[derive(Clone, Copy, Debug)]
pub struct LogOptions {
    /// The durability that an acknowledgment guarantees.
    pub durability: Durability,
    /// The policy for corruption.
    pub on_corruption: OnCorruption,
    /// The size limits of the log and its segments.
    pub sizes: LogSizes,
    /// The id of the log that the disk must hold; `None` accepts any log.
    pub expected: Option<u64>,
}

impl Default for LogOptions {
    fn default() -> Self {
        let durability = Durability::Fsync;
        LogOptions { durability, on_corruption: OnCorruption::Refuse, sizes: LogSizes::default(), expected: None }
    }
}

/// The external dependencies of a log.
#[derive(Clone)]
pub struct LogPorts {
    /// The disk that holds the segments. It may hold other files too, if their names do not begin with `wal-`.
    pub disk: Arc<dyn Disk>,
    /// The executor for disk calls.
    pub offload: Arc<dyn Offload>,
    /// The handler that terminates the node when the disk fails.
    pub fatal: Arc<dyn Fatal>,
    /// The source of a new log's random id.
    pub entropy: Arc<dyn Entropy>,
}

impl From<&Ports> for LogPorts {
    fn from(ports: &Ports) -> Self {
        let Ports { disk, offload, fatal, entropy, .. } = ports.clone();
        LogPorts { disk, offload, fatal, entropy }
    }
}

/// The incomplete end of a segment, which recovery cut off because it was not known to be synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DroppedEnd {
    /// The segment's number.
    pub segment: u64,
    /// Offset at which the segment was cut.
    pub offset: u64,
    /// Number of bytes cut off.
    pub bytes: u64,
    /// True if the bytes that were cut off were all zeros: padding that [`Disk::append_padded`] wrote, and not a torn
    /// entry.
    pub is_padding: bool,
}

/// The result of reading the log at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The index range of each group.
    pub groups: BTreeMap<GroupId, Bounds>,
    /// The incomplete end that recovery cut off, if any.
    pub dropped: Option<DroppedEnd>,
    /// The corruption that was found. The affected groups refuse writes until they are destroyed. Always empty with
    /// [`OnCorruption::Refuse`].
    pub corruptions: Vec<Corruption>,
}

/// The status of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStatus {
    /// The number of segments on disk.
    pub segments: usize,
    /// The total size of the segments in bytes.
    pub bytes: u64,
    /// True if the last write found the disk full.
    pub disk_full: bool,
    /// The reason why the log failed, if it did.
    pub failed: Option<String>,
}

/// An entry read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The entry's index in its group.
    pub index: u64,
    /// The appended bytes.
    pub payload: Vec<u8>,
}

/// The state that the clones of [`Log`] share with the task that writes the log.
struct Shared {
    index: Index,
    segments: BTreeMap<u64, u64>,
    /// True if the last write found the disk full. Every batch of every shard reads this flag, without the lock.
    disk_full: Arc<AtomicBool>,
    failed: Option<String>,
    /// Bytes written since the log was opened.
    written_bytes: u64,
    /// Time taken to write and sync a batch.
    syncs: Histogram,
}

/// A shared handle to the log. When the last clone is dropped, the writer finishes its queue, syncs and ends.
///
/// Entries are seen by [`Log::read`] and [`Log::bounds`] once acknowledged.
#[derive(Clone)]
pub struct Log {
    queue: mpsc::Sender<Request>,
    // Bytes that may still wait in the queue: what keeps a burst of large entries from filling the memory.
    room: Arc<Semaphore>,
    // Written by the writer after each batch, read by everyone: locked for lookups only, never across a disk call.
    shared: Arc<Mutex<Shared>>,
    disk_full: Arc<AtomicBool>,
    ports: LogPorts,
    options: LogOptions,
    log_id: u64,
}

impl fmt::Debug for Log {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Log").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl Log {
    /// Opens or creates the log on a disk, and starts its writer on the current tokio runtime. Reads every segment
    /// once, holding one at a time in memory.
    ///
    /// # Errors
    /// See [`OpenError`]. After [`OpenError::Corrupt`] nothing has been changed.
    pub async fn open(options: LogOptions, ports: LogPorts) -> Result<(Log, Recovery), OpenError> {
        let disk = Arc::clone(&ports.disk);
        let recovered =
            offload::call(&*ports.offload, Pool::Log, move || recover::recover(&*disk, options.on_corruption))
                .await??;
        if let Some(expected) = options.expected
            && recovered.log_id != Some(expected)
        {
            return Err(OpenError::Missing { expected, found: recovered.log_id });
        }
        let recovery = Recovery {
            groups: recovered.index.groups.iter().map(|(id, group)| (*id, group.bounds)).collect_by_insert(),
            dropped: recovered.dropped,
            corruptions: recovered.corruptions,
        };
        let log_id = recovered.log_id.unwrap_or_else(|| ports.entropy.u64());
        let active = recovered.segments.last_key_value().map(|(&segment, &len)| (segment, recovered.head_bytes, len));
        let disk_full = Arc::new(AtomicBool::new(false));
        let shared = Arc::new(Mutex::new(Shared {
            index: recovered.index,
            segments: recovered.segments,
            disk_full: Arc::clone(&disk_full),
            failed: None,
            written_bytes: 0,
            syncs: Histogram::default(),
        }));
        let (queue, requests) = mpsc::channel(LOG_QUEUE_REQUESTS_MAX);
        let writer = Writer::start(options, ports.clone(), Arc::clone(&shared), requests, log_id, active).await?;
        task::spawn(writer.run());
        let room = Arc::new(Semaphore::new(LOG_QUEUE_BYTES_MAX));
        Ok((Log { queue, room, shared, disk_full, ports, options, log_id }, recovery))
    }

    /// Appends one entry and waits until it is durable. A group's first entry may have any index. Later indexes must be
    /// consecutive.
    ///
    /// # Errors
    /// See [`LogError`]. After [`LogError::Failed`], or if the future is dropped, the outcome is unknown. After any
    /// other error, nothing was written.
    pub async fn append(&self, group: GroupId, index: u64, payload: Vec<u8>) -> Result<(), LogError> {
        self.append_all(group, index, vec![payload]).await
    }

    /// Appends entries with ascending indices from `first` on, in one batch, and waits until they are durable.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub async fn append_all(&self, group: GroupId, first: u64, payloads: Vec<Vec<u8>>) -> Result<(), LogError> {
        self.submit(group, first, payloads).await?.await
    }

    /// As [`Log::append_all`], but syncs the entries regardless of the log's durability setting.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub async fn append_synced(&self, group: GroupId, first: u64, payloads: Vec<Vec<u8>>) -> Result<(), LogError> {
        self.hand_over(group, first, payloads, true).await?.await
    }

    /// Queues entries for writing, and returns a future that resolves when they are durable. Entries are written in the
    /// order of submission, so a caller can submit more without waiting.
    ///
    /// # Errors
    /// As [`Log::append`], for the errors that can be detected before the write.
    pub async fn submit(
        &self,
        group: GroupId,
        first: u64,
        payloads: Vec<Vec<u8>>,
    ) -> Result<impl Future<Output = Result<(), LogError>> + Send + use<>, LogError> {
        self.hand_over(group, first, payloads, false).await
    }

    async fn hand_over(
        &self,
        group: GroupId,
        first: u64,
        payloads: Vec<Vec<u8>>,
        is_synced: bool,
    ) -> Result<impl Future<Output = Result<(), LogError>> + Send + use<>, LogError> {
        let largest = payloads.iter().map(Vec::len).max().unwrap_or(0);
        check_size(largest, LOG_RECORD_BYTES_MAX)?;
        self.enqueue(Op::Append { group, first, payloads, is_synced }).await
    }

    /// Durably replaces the group's small saved state, such as its vote.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub async fn save_state(&self, group: GroupId, state: Vec<u8>) -> Result<(), LogError> {
        check_size(state.len(), LOG_STATE_BYTES_MAX)?;
        self.enqueue(Op::State { group, state }).await?.await
    }

    /// Removes the group's entries from `from` on.
    ///
    /// # Errors
    /// As [`Log::append`]; [`LogError::OutOfOrder`] if `from` is purged already.
    pub async fn truncate(&self, group: GroupId, from: u64) -> Result<(), LogError> {
        self.enqueue(Op::Truncate { group, from }).await?.await
    }

    /// Discards the group's entries up to and including `through`, and removes segments that are no longer needed. If
    /// `through` is beyond the last entry, the group continues at `through + 1`. Purge only through the **older** of
    /// the two kept snapshots, so that it remains usable as a fallback.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub async fn purge(&self, group: GroupId, through: u64) -> Result<(), LogError> {
        self.enqueue(Op::Purge { group, first: through.saturating_add(1) }).await?.await
    }

    /// Removes the group and all its data, even if the group is locked.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub async fn destroy(&self, group: GroupId) -> Result<(), LogError> {
        self.enqueue(Op::Destroy { group }).await?.await
    }

    /// Waits until all earlier requests have completed, including abandoned ones.
    ///
    /// # Errors
    /// [`LogError::Closed`] or [`LogError::Failed`].
    pub async fn wait_for_submitted(&self) -> Result<(), LogError> {
        self.enqueue(Op::Barrier).await?.await
    }

    /// Begins a new segment, so that the current one can be removed once its entries are purged.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub async fn roll(&self) -> Result<(), LogError> {
        self.enqueue(Op::Roll).await?.await
    }

    /// Returns the log's id, drawn at random when the log was created.
    pub fn id(&self) -> u64 {
        self.log_id
    }

    /// Returns the durability that an acknowledgment guarantees.
    pub fn durability(&self) -> Durability {
        self.options.durability
    }

    /// Writes and syncs all queued requests, and stops the writer. Later writes fail with [`LogError::Closed`].
    ///
    /// # Errors
    /// [`LogError::Failed`] if the final sync fails.
    pub async fn close(&self) -> Result<(), LogError> {
        match self.enqueue(Op::Close).await {
            Ok(done) => done.await,
            Err(LogError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads entries from the start of `from..until`: as many as fit into [`LOG_READ_BYTES_MAX`], and at least one.
    ///
    /// # Errors
    /// [`LogError::NoEntry`], [`LogError::Corrupt`], or a disk error.
    pub async fn read(&self, group: GroupId, from: u64, until: u64) -> Result<Vec<Entry>, LogError> {
        let mut places = Vec::new();
        {
            let shared = self.lock();
            let mut bytes = 0;
            for index in from..until {
                let place = shared.index.groups.get(&group).and_then(|known| known.place(index));
                let place = place.ok_or(LogError::NoEntry { group, index })?;
                bytes += place.frame_bytes as usize;
                if bytes > LOG_READ_BYTES_MAX && !places.is_empty() {
                    break;
                }
                places.push((index, place));
            }
        }

        let disk = Arc::clone(&self.ports.disk);
        let log_id = self.log_id;
        let read = move || {
            places
                .into_iter()
                .map(|(index, place)| {
                    match recover::read_entry(&*disk, log_id, place, (group, index)) {
                        Ok(payload) => Ok(Entry { index, payload }),
                        // Purged, and its segment removed, since it was looked up.
                        Err(LogError::Read(DiskError::NotFound { .. })) => Err(LogError::NoEntry { group, index }),
                        Err(error) => Err(error),
                    }
                })
                .collect()
        };

        offload::call(&*self.ports.offload, Pool::Bulk, read).await?
    }

    /// Returns a group's index range; `None` if the log does not know the group.
    pub fn bounds(&self, group: GroupId) -> Option<Bounds> {
        self.lock().index.groups.get(&group).map(|known| known.bounds)
    }

    /// Returns the state last saved for a group.
    pub fn state(&self, group: GroupId) -> Option<Vec<u8>> {
        self.lock().index.groups.get(&group).and_then(|known| known.state.clone())
    }

    /// Returns the size in bytes of the group's entries after `index` (all for `None`), which a restart would replay.
    /// O(1).
    pub fn bytes_after(&self, group: GroupId, index: Option<u64>) -> u64 {
        self.lock().index.groups.get(&group).map_or(0, |known| known.bytes_after(index))
    }

    /// Returns true if the group's log has outgrown its newest snapshot, which ends at index `newest` and has `snapshot_bytes`. O(1).
    ///
    /// The threshold is twice the snapshot's size, but at least the group's share of [`LogSizes::snapshot`].
    pub fn has_outgrown(&self, group: GroupId, newest: Option<u64>, snapshot_bytes: u64) -> bool {
        let least = self.options.sizes.snapshot / u64::from(self.group_count());
        self.bytes_after(group, newest) >= least.max(snapshot_bytes * LOG_BYTES_PER_SNAPSHOT_BYTE)
    }

    /// Returns the number of groups in the log, and 1 if there is none.
    pub(crate) fn group_count(&self) -> u32 {
        self.lock().index.groups.len().max(1) as u32
    }

    /// Returns true if the log is too long, and this group's entries prevent removing its oldest segment. O(groups).
    ///
    /// The log is too long if it exceeds [`LogSizes::unpinning`], or if purged entries, which startup still reads,
    /// outweigh both the live entries and the cost of the group's snapshot.
    pub fn pins(&self, group: GroupId, snapshot_bytes: u64) -> bool {
        let shared = self.lock();
        let sizes = self.options.sizes;
        let oldest = shared.index.groups.get(&group).and_then(|known| known.oldest_segment());
        let live: u64 = shared.index.groups.values().map(|known| known.bytes_after(None)).sum();
        let tolerated = 2 * (live + sizes.segment) + snapshot_bytes * PURGED_BYTES_PER_SNAPSHOT_BYTE;
        shared.segments.values().sum::<u64>() > tolerated.min(sizes.unpinning)
            && oldest.is_some()
            && oldest == shared.index.oldest_segment()
    }

    /// Returns true if the last write found the disk full. One atomic load.
    pub fn is_full(&self) -> bool {
        self.disk_full.load(Ordering::Acquire)
    }

    /// Returns the status of the log.
    pub fn status(&self) -> LogStatus {
        let shared = self.lock();
        LogStatus {
            segments: shared.segments.len(),
            bytes: shared.segments.values().sum(),
            disk_full: self.is_full(),
            failed: shared.failed.clone(),
        }
    }

    /// Returns the log's current gauges and its statistics since it was opened.
    pub(crate) fn gauges(&self) -> LogGauges {
        let status = self.status();
        let shared = self.lock();
        LogGauges {
            status,
            waiting_bytes: LOG_QUEUE_BYTES_MAX - self.room.available_permits(),
            written_bytes: shared.written_bytes,
            syncs: shared.syncs.spread(),
        }
    }

    async fn enqueue(&self, op: Op) -> Result<impl Future<Output = Result<(), LogError>> + Send + use<>, LogError> {
        let bytes = op.bytes();
        check_size(bytes, LOG_BATCH_BYTES_MAX)?;
        let permits = u32::try_from(bytes).expect("checked against LOG_BATCH_BYTES_MAX");
        let room = Arc::clone(&self.room).acquire_many_owned(permits).await.map_err(|_closed| LogError::Closed)?;

        let (done, outcome) = oneshot::channel();
        let sent = self.queue.send(Request { op, done, room }).await;
        if sent.is_err() {
            return Err(self.ended());
        }

        let shared = Arc::clone(&self.shared);
        Ok(async move {
            let lost = |_| {
                let failed = lock(&shared).failed.clone();
                Err(LogError::Failed(
                    failed.unwrap_or_else(|| "the log's writer stopped unexpectedly; report this as a bug".to_owned()),
                ))
            };
            outcome.await.unwrap_or_else(lost)
        })
    }

    fn ended(&self) -> LogError {
        self.lock().failed.clone().map_or(LogError::Closed, LogError::Failed)
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        lock(&self.shared)
    }
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().expect("no holder panics")
}

fn check_size(bytes: usize, bytes_max: usize) -> Result<(), LogError> {
    if bytes <= bytes_max { Ok(()) } else { Err(LogError::TooLarge { bytes, bytes_max }) }
}
