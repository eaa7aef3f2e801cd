//! The log's writer task. It batches requests, has them written and synced on another thread, and answers them.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use super::format::{self, HEADER_BYTES, Header, Kind, MARK_BYTES, RECORD_HEADER_BYTES, SegmentId, VERSION};
use super::index::{Checkpoint, FramePosition};
use super::plan::Plan;
use super::recover::segment_name;
use super::{GroupId, LogError, LogOptions, LogPorts, OpenError, Shared, lock};
use crate::ports::disk::{Disk, DiskError};
use crate::ports::offload::{Pool, Step};
use crate::types::config::Durability;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{
    LOG_BATCH_BYTES_MAX, LOG_BATCH_REQUESTS_MAX, LOG_FULL_PROBE_MS, LOG_IDLE_MARK_MS, LOG_PROBE_BYTES,
};

/// A caller's write request.
pub(super) enum Op {
    Append {
        group: GroupId,
        first: u64,
        payloads: Vec<Vec<u8>>,
        /// Sync regardless of the durability setting.
        is_synced: bool,
    },
    State {
        group: GroupId,
        state: Vec<u8>,
    },
    Truncate {
        group: GroupId,
        from: u64,
    },
    Purge {
        group: GroupId,
        first: u64,
    },
    Destroy {
        group: GroupId,
    },
    /// Writes nothing, and is answered after all earlier requests.
    Barrier,
    /// Starts a new segment.
    Roll,
    Close,
}

impl Op {
    /// Returns the size of the operation's records, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Op::Append { payloads, .. } => payloads.iter().map(|payload| RECORD_HEADER_BYTES + payload.len()).sum(),
            Op::State { state, .. } => RECORD_HEADER_BYTES + state.len(),
            Op::Truncate { .. } | Op::Purge { .. } | Op::Destroy { .. } => RECORD_HEADER_BYTES,
            Op::Barrier | Op::Roll | Op::Close => 0,
        }
    }

    /// Returns true if the operation is synced in every durability mode. Votes and membership must never be lost.
    fn is_synced(&self) -> bool {
        match self {
            Op::Append { is_synced, .. } => *is_synced,
            Op::State { .. } => true,
            Op::Truncate { .. } | Op::Purge { .. } | Op::Destroy { .. } | Op::Barrier | Op::Roll | Op::Close => false,
        }
    }
}

pub(super) struct Request {
    pub(super) op: Op,
    pub(super) done: oneshot::Sender<Result<(), LogError>>,
    // Held until the request is answered: queued and batched bytes both count.
    pub(super) room: OwnedSemaphorePermit,
}

/// The segment that is being written.
#[derive(Clone, Copy, Debug)]
struct Active {
    segment: u64,
    /// The size of the segment's header and checkpoints, in bytes.
    head: u64,
    len: u64,
    /// Number of bytes of the segment that are synced.
    synced: u64,
    /// True if the synced length is already recorded on disk, in a mark frame.
    marked: bool,
}

pub(super) struct Writer {
    options: LogOptions,
    ports: LogPorts,
    shared: Arc<Mutex<Shared>>,
    requests: mpsc::Receiver<Request>,
    log_id: u64,
    active: Active,
}

/// Signals that the log has failed and all waiting callers were notified. Nothing more may be written.
struct Stopped;

/// A failed disk call. The later calls of its job were skipped.
struct Failure {
    step: usize,
    error: DiskError,
}

type DiskCall = Box<dyn FnOnce(&dyn Disk) -> Result<(), DiskError> + Send>;

/// The change that a record makes once it is durable.
struct Change {
    group: GroupId,
    index: u64,
    kind: Kind,
    place: FramePosition,
    /// The saved state to keep in memory. Only state records have one.
    state: Vec<u8>,
}

/// A batch under construction: its bytes, and the changes that apply once they are durable.
struct Batch {
    bytes: Vec<u8>,
    changes: Vec<Change>,
    done: Vec<(oneshot::Sender<Result<(), LogError>>, OwnedSemaphorePermit)>,
}

impl Writer {
    /// Starts the writer on the last segment, or creates the first segment.
    pub(super) async fn start(
        options: LogOptions,
        ports: LogPorts,
        shared: Arc<Mutex<Shared>>,
        requests: mpsc::Receiver<Request>,
        log_id: u64,
        active: Option<(u64, u64, u64)>,
    ) -> Result<Writer, OpenError> {
        let (segment, head, len) = active.unwrap_or((0, 0, 0));
        // Recovery has synced what it found, so all of it may be marked.
        let active = Active { segment, head, len, synced: len, marked: false };
        let mut writer = Writer { options, ports, shared, requests, log_id, active };
        if segment == 0 {
            writer.begin_segment().await.map_err(|failure| OpenError::Disk(failure.error))?;
        }
        Ok(writer)
    }

    pub(super) async fn run(mut self) {
        if let Err(Stopped) = self.serve().await {
            self.requests.close();
            while let Some(request) = self.requests.recv().await {
                let reason = lock(&self.shared).failed.clone().unwrap_or_default();
                answer(request.done, Err(LogError::Failed(reason)));
            }
        }
    }

    async fn serve(&mut self) -> Result<(), Stopped> {
        loop {
            let is_full = lock(&self.shared).disk_full.load(Ordering::Acquire);
            let request = if self.active.marked && !is_full {
                self.requests.recv().await
            } else {
                let idle = Duration::from_millis(if self.active.marked { LOG_FULL_PROBE_MS } else { LOG_IDLE_MARK_MS });
                tokio::select! {
                    biased;
                    request = self.requests.recv() => request,
                    () = tokio::time::sleep(idle) => {
                        if self.active.marked { self.probe().await? } else { self.mark().await? }
                        continue;
                    }
                }
            };
            let Some(request) = request else { return self.finish().await };

            // Whoever else is ready to write gets to: their entries share this sync.
            tokio::task::yield_now().await;
            let mut bytes = request.op.bytes();
            let mut requests = vec![request];
            while requests.len() < LOG_BATCH_REQUESTS_MAX && bytes < LOG_BATCH_BYTES_MAX {
                let Ok(request) = self.requests.try_recv() else { break };
                bytes += request.op.bytes();
                requests.push(request);
            }

            let closing = requests.iter().position(|request| matches!(request.op, Op::Close));
            let late = closing.map_or_else(Vec::new, |at| requests.split_off(at));
            self.commit(requests, bytes).await?;

            let mut late = late.into_iter();
            if let Some(close) = late.next() {
                self.requests.close();
                let finished = self.finish().await;
                let failed = lock(&self.shared).failed.clone();
                answer(close.done, failed.map_or(Ok(()), |reason| Err(LogError::Failed(reason))));
                for request in late {
                    answer(request.done, Err(LogError::Closed));
                }
                while let Some(request) = self.requests.recv().await {
                    answer(request.done, Err(LogError::Closed));
                }
                return finished;
            }
        }
    }

    /// Writes one batch, syncs it, and answers.
    async fn commit(&mut self, requests: Vec<Request>, bytes: usize) -> Result<(), Stopped> {
        // A segment with nothing but its head is used whatever its size, or an oversized head would roll for ever.
        let grown = self.active.len + (MARK_BYTES + bytes) as u64;
        let must_roll = requests.iter().any(|request| matches!(request.op, Op::Roll));
        if (must_roll || grown > self.options.sizes.segment) && self.active.len > self.active.head {
            match self.roll().await {
                Ok(()) => {}
                Err(failure) if is_full(&failure.error) => {
                    self.refuse_full(requests);
                    return Ok(());
                }
                Err(failure) => {
                    let waiting = requests.into_iter().map(|request| request.done).collect();
                    return Err(self.fail("cannot create a log segment", &failure.error, waiting));
                }
            }
        }

        let is_synced = match self.options.durability {
            Durability::Fsync => true,
            Durability::Memory => requests.iter().any(|request| request.op.is_synced()),
        };
        let mut batch = self.encode(requests, bytes);
        if batch.changes.is_empty() && !must_roll {
            for (done, _room) in batch.done {
                answer(done, Ok(()));
            }
            return Ok(());
        }

        let written = batch.bytes.len() as u64;
        let name = segment_name(self.active.segment);
        let bytes = std::mem::take(&mut batch.bytes);
        let calls = if is_synced { vec![append_padded(&name, bytes), sync(&name)] } else { vec![append(&name, bytes)] };
        let started = Instant::now();
        if let Err(Failure { step, error }) = self.attempt(calls).await {
            let waiting: Vec<_> = batch.done.into_iter().map(|(done, _room)| done).collect();
            if step > 0 || !is_full(&error) {
                return Err(self.fail("cannot write the log", &error, waiting));
            }
            if let Err(Failure { error, .. }) = self.cut_back().await {
                return Err(self.fail(
                    "cannot undo a partial write to the log after the disk filled up",
                    &error,
                    waiting,
                ));
            }
            lock(&self.shared).disk_full.store(true, Ordering::Release);
            waiting.into_iter().for_each(|done| answer(done, Err(LogError::Full)));
            return Ok(());
        }

        self.active.len += written;
        if is_synced {
            self.active.synced = self.active.len;
            self.active.marked = false;
        }
        self.publish(batch.changes, written, is_synced.then(|| started.elapsed()));

        for (done, _room) in batch.done {
            answer(done, Ok(()));
        }
        self.remove_unneeded().await
    }

    /// Encodes requests, whose records take `bytes`, as a batch. Invalid requests are refused here.
    fn encode(&self, requests: Vec<Request>, bytes: usize) -> Batch {
        let shared = lock(&self.shared);
        let mut plan = Plan::new(&shared.index);
        let segment_id = SegmentId { log_id: self.log_id, segment: self.active.segment };
        let mut batch = Batch { bytes: Vec::with_capacity(MARK_BYTES + bytes), changes: Vec::new(), done: Vec::new() };
        format::write_mark(&mut batch.bytes, segment_id, self.active.len, self.active.synced);

        let mut write = |group, index, kind, payload: &[u8], state| {
            let offset = self.active.len + batch.bytes.len() as u64;
            let start = batch.bytes.len();
            format::write_record(&mut batch.bytes, segment_id, offset, (group, index, kind), payload);
            let frame_bytes = u32::try_from(batch.bytes.len() - start).expect("records are limited");
            let place = FramePosition { segment: segment_id.segment, offset, frame_bytes };
            batch.changes.push(Change { group, index, kind, place, state });
        };

        for Request { op, done, room } in requests {
            if let Err(error) = plan.admit(&op) {
                answer(done, Err(error));
                continue;
            }
            match op {
                Op::Append { group, first, payloads, .. } => {
                    for (index, payload) in (first..).zip(&payloads) {
                        write(group, index, Kind::Entry, payload, Vec::new());
                    }
                }
                Op::State { group, state } => {
                    let kept = state.clone();
                    write(group, 0, Kind::State, &state, kept);
                }
                Op::Truncate { group, from } => write(group, from, Kind::Truncate, &[], Vec::new()),
                Op::Purge { group, first } => write(group, first, Kind::Purge, &[], Vec::new()),
                Op::Destroy { group } => write(group, 0, Kind::Destroy, &[], Vec::new()),
                Op::Barrier | Op::Roll | Op::Close => {}
            }
            batch.done.push((done, room));
        }
        batch
    }

    /// Makes a durable batch visible to readers. `written` is its size in bytes, and `synced` the duration of its sync.
    fn publish(&self, changes: Vec<Change>, written: u64, synced: Option<Duration>) {
        let mut shared = lock(&self.shared);
        shared.written_bytes += written;
        if let Some(took) = synced {
            shared.syncs.note(took);
        }
        shared.disk_full.store(false, Ordering::Release);
        shared.segments.insert(self.active.segment, self.active.len);
        for Change { group, index, kind, place, state } in changes {
            let checked = "admitted by the plan";
            match kind {
                Kind::Entry => shared.index.append(group, index, place).expect(checked),
                Kind::State => shared.index.set_state(group, state),
                Kind::Truncate => shared.index.truncate(group, index).expect(checked),
                Kind::Purge => shared.index.purge(group, index),
                Kind::Destroy => shared.index.destroy(group),
                Kind::Checkpoint => {}
            }
        }
    }

    /// Appends a mark that declares the synced length, without syncing the mark itself.
    async fn mark(&mut self) -> Result<(), Stopped> {
        let mut bytes = Vec::with_capacity(MARK_BYTES);
        let segment_id = SegmentId { log_id: self.log_id, segment: self.active.segment };
        format::write_mark(&mut bytes, segment_id, self.active.len, self.active.synced);
        match self.attempt(vec![append(&segment_name(self.active.segment), bytes)]).await {
            Ok(()) => {
                self.active.len += MARK_BYTES as u64;
                self.active.marked = true;
                lock(&self.shared).segments.insert(self.active.segment, self.active.len);
                Ok(())
            }
            Err(Failure { error, .. }) if is_full(&error) && self.cut_back().await.is_ok() => {
                self.active.marked = true;
                Ok(())
            }
            Err(Failure { error, .. }) => Err(self.fail("cannot write a sync marker to the log", &error, Vec::new())),
        }
    }

    /// Tests whether a full disk has space again, by writing filler and cutting it off. No caller may try a write while
    /// the node reports a full disk.
    async fn probe(&mut self) -> Result<(), Stopped> {
        let tried = self.attempt(vec![append(&segment_name(self.active.segment), vec![0; LOG_PROBE_BYTES])]).await;
        let is_full = match &tried {
            Ok(()) => false,
            Err(Failure { error, .. }) if is_full(error) => true,
            Err(Failure { error, .. }) => return Err(self.fail("cannot write the log", error, Vec::new())),
        };
        if let Err(Failure { error, .. }) = self.cut_back().await {
            return Err(self.fail(
                "cannot undo a partial write to the log after the disk filled up",
                &error,
                Vec::new(),
            ));
        }
        lock(&self.shared).disk_full.store(is_full, Ordering::Release);
        Ok(())
    }

    /// Shuts down cleanly: writes a mark, removes the padding, and syncs.
    async fn finish(&mut self) -> Result<(), Stopped> {
        let name = segment_name(self.active.segment);
        if self.active.synced < self.active.len {
            self.sync_all(&name).await?;
        }
        self.mark().await?;
        self.cut_back().await.map_err(|failure| self.fail("cannot sync the log", &failure.error, Vec::new()))
    }

    async fn sync_all(&mut self, name: &str) -> Result<(), Stopped> {
        let synced = self.attempt(vec![sync(name)]).await;
        synced.map_err(|failure| self.fail("cannot sync the log", &failure.error, Vec::new()))?;
        self.active.synced = self.active.len;
        Ok(())
    }

    /// Cuts the active segment's padding off, syncs it for the last time and begins the next.
    async fn roll(&mut self) -> Result<(), Failure> {
        self.cut_back().await.map_err(|mut failure| {
            // Whatever its kind, a failed sync is not a refusal.
            failure.error = unsyncable(failure.error);
            failure
        })?;
        self.begin_segment().await
    }

    /// Creates and activates the next segment, with a checkpoint of every group. A "full" error leaves the log
    /// unchanged.
    async fn begin_segment(&mut self) -> Result<(), Failure> {
        let segment_id = SegmentId { log_id: self.log_id, segment: self.active.segment + 1 };
        let checkpoints: Vec<_> = lock(&self.shared)
            .index
            .groups
            .iter()
            .map(|(id, group)| ((*id, group.bounds.first, Kind::Checkpoint), Checkpoint::of(group)))
            .collect();

        let records: usize = checkpoints.iter().map(|(_, payload)| RECORD_HEADER_BYTES + payload.len()).sum();
        let len = (HEADER_BYTES + records) as u64;
        let mut head = Vec::new();
        Header { version: VERSION, segment_id, previous_len: self.active.len, head_bytes: len }.write(&mut head);
        for (record, payload) in checkpoints {
            let offset = head.len() as u64;
            format::write_record(&mut head, segment_id, offset, record, &payload);
        }

        let name = segment_name(segment_id.segment);
        let created = name.clone();
        let calls: Vec<DiskCall> = vec![
            Box::new(move |disk| disk.create(&created)),
            append(&name, head),
            sync(&name),
            Box::new(|disk| disk.sync_dir().map_err(unsyncable)),
        ];

        if let Err(mut failure) = self.attempt(calls).await {
            if failure.step == 1 && is_full(&failure.error) {
                // While the file is there, a restart takes the segment before it for finished.
                let undo: Vec<DiskCall> =
                    vec![Box::new(move |disk| disk.remove(&name)), Box::new(|disk| disk.sync_dir())];
                if let Err(undone) = self.attempt(undo).await {
                    failure.error = unsyncable(undone.error);
                }
            }
            return Err(failure);
        }

        self.active = Active { segment: segment_id.segment, head: len, len, synced: len, marked: false };
        lock(&self.shared).segments.insert(segment_id.segment, len);
        Ok(())
    }

    /// Removes the oldest segments that no group needs. Call it after a synced batch, whose mark declares the
    /// checkpoints as synced: recovery without those segments relies on them.
    async fn remove_unneeded(&mut self) -> Result<(), Stopped> {
        let unneeded: Vec<u64> = {
            let shared = lock(&self.shared);
            let needed = shared.index.oldest_segment().unwrap_or(self.active.segment).min(self.active.segment);
            shared.segments.range(..needed).map(|(&segment, _)| segment).collect()
        };
        if unneeded.is_empty() {
            return Ok(());
        }
        if self.active.synced < self.active.len {
            self.sync_all(&segment_name(self.active.segment)).await?;
        }
        for segment in unneeded {
            let name = segment_name(segment);
            // One at a time, or a power cut could leave a gap.
            let calls: Vec<DiskCall> =
                vec![Box::new(move |disk| disk.remove(&name)), Box::new(|disk| disk.sync_dir().map_err(unsyncable))];
            if let Err(Failure { error, .. }) = self.attempt(calls).await {
                return Err(self.fail("cannot remove a log segment", &error, Vec::new()));
            }
            lock(&self.shared).segments.remove(&segment);
        }
        Ok(())
    }

    /// Cuts off padding and the remains of a failed append, and syncs. Otherwise a power failure could bring back
    /// records that were reported as not written.
    async fn cut_back(&mut self) -> Result<(), Failure> {
        let name = segment_name(self.active.segment);
        let len = self.active.len;
        let synced = sync(&name);
        self.attempt(vec![Box::new(move |disk| disk.truncate(&name, len)), synced]).await?;
        self.active.synced = len;
        Ok(())
    }

    fn refuse_full(&self, requests: Vec<Request>) {
        lock(&self.shared).disk_full.store(true, Ordering::Release);
        for request in requests {
            answer(request.done, Err(LogError::Full));
        }
    }

    /// Fails all waiting callers, then terminates the node.
    fn fail(&self, what: &str, error: &DiskError, waiting: Vec<oneshot::Sender<Result<(), LogError>>>) -> Stopped {
        let reason = format!("{what}: {error}");
        lock(&self.shared).failed = Some(reason.clone());
        for done in waiting {
            answer(done, Err(LogError::Failed(reason.clone())));
        }
        self.ports.fatal.stop(&reason);
        Stopped
    }

    /// Runs disk calls in order on the log's thread, each as its own step.
    async fn attempt(&self, calls: Vec<DiskCall>) -> Result<(), Failure> {
        let lost = DiskError::Io {
            operation: "reach",
            name: "the disk".to_owned(),
            reason: "the disk thread has stopped; report this as a bug".to_owned(),
        };
        let count = calls.len();
        let outcome = Arc::new(Mutex::new((0, None)));

        let step = |(number, call): (usize, DiskCall)| -> Step {
            let disk = Arc::clone(&self.ports.disk);
            let outcome = Arc::clone(&outcome);
            Box::new(move || {
                let result = call(&*disk);
                let mut outcome = outcome.lock().expect("no holder panics");
                match result {
                    Ok(()) => {
                        outcome.0 = number + 1;
                        ControlFlow::Continue(())
                    }
                    Err(error) => {
                        outcome.1 = Some(error);
                        ControlFlow::Break(())
                    }
                }
            })
        };

        let steps = calls.into_iter().enumerate().map(step).collect();
        self.ports.offload.run(Pool::Log, steps).await;
        let (done, error) = outcome.lock().expect("no holder panics").clone();
        if done == count { Ok(()) } else { Err(Failure { step: done, error: error.unwrap_or(lost) }) }
    }
}

fn append(name: &str, bytes: Vec<u8>) -> DiskCall {
    let name = name.to_owned();
    Box::new(move |disk| disk.append(&name, &bytes))
}

fn append_padded(name: &str, bytes: Vec<u8>) -> DiskCall {
    let name = name.to_owned();
    Box::new(move |disk| disk.append_padded(&name, &bytes))
}

fn sync(name: &str) -> DiskCall {
    let name = name.to_owned();
    Box::new(move |disk| {
        let retry = |error| if is(InjectedFault::SyncRetried) { disk.sync_data(&name) } else { Err(error) };
        if is(InjectedFault::SyncSkipped) { Ok(()) } else { disk.sync_data(&name).or_else(retry).map_err(unsyncable) }
    })
}

/// Turns a sync's "disk full" error into a fatal one, because the unsynced data may be lost.
fn unsyncable(error: DiskError) -> DiskError {
    match error {
        DiskError::Full { name } => DiskError::Io {
            operation: "sync",
            name,
            reason: "the disk is full; enlarge the volume, or free space outside the data directory".to_owned(),
        },
        DiskError::NotFound { .. } | DiskError::Exists { .. } | DiskError::Name { .. } | DiskError::Io { .. } => error,
    }
}

fn is_full(error: &DiskError) -> bool {
    matches!(error, DiskError::Full { .. })
}

fn answer(done: oneshot::Sender<Result<(), LogError>>, outcome: Result<(), LogError>) {
    // A caller that has gone away needs no answer.
    let _gone = done.send(outcome);
}
