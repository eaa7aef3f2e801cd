//! Orders a replica's writes. One operation at a time goes to the node's log, and entries appended meanwhile are batched.
//!
//! On a full disk the writer waits, because openraft treats any storage error as fatal to the replica. No write is
//! acknowledged before it has happened.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::recent::Recent;
use super::types::Types;
use crate::storage::log::{GroupId, Log, LogError};
use crate::types::limits::{APPENDS_WAITING_MAX, LOG_BATCH_BYTES_MAX, LOG_FULL_PROBE_MS};
use crate::types::task;

/// An operation that a replica submits to its writer.
pub(super) enum Op {
    /// Append entries with ascending indices. The waiter is notified when they are durable. `is_synced`: sync them regardless of the log's durability
    /// setting.
    Append { first: u64, payloads: Vec<Vec<u8>>, is_synced: bool, flushed: IOFlushed<Types> },
    /// Drop the entries from an index on.
    Truncate { from: u64, done: oneshot::Sender<io::Result<()>> },
    /// Save the replica's vote and last purged entry, encoded in `head`.
    Head { head: Vec<u8>, done: oneshot::Sender<io::Result<()>> },
    /// Save the replica's metadata, then drop the entries up to and including an index.
    Purge { head: Vec<u8>, through: u64, done: oneshot::Sender<io::Result<()>> },
}

/// A handle to a replica's writer. The writer ends when all handles are dropped and everything is written.
#[derive(Clone)]
pub(super) struct Appender {
    queue: mpsc::Sender<Op>,
    waits_for_room: Arc<AtomicBool>,
}

/// One write to the log.
enum Write {
    Append(u64, Vec<Vec<u8>>, bool),
    Truncate(u64),
    Head(Vec<u8>),
    Purge(u64),
}

struct Task {
    log: Log,
    group: GroupId,
    recent: Arc<Mutex<Recent>>,
    queue: mpsc::Receiver<Op>,
    /// An operation that was taken from the queue but not executed yet.
    next: Option<Op>,
    waits_for_room: Arc<AtomicBool>,
}

impl Appender {
    /// Starts the writer as a task of the current runtime. The writer reports durable entries to `recent`. A caller that ends the task early must let
    /// the log [finish what was submitted](Log::wait_for_submitted) afterward.
    pub(super) fn start(log: Log, group: GroupId, recent: Arc<Mutex<Recent>>) -> (Self, JoinHandle<()>) {
        let (sender, queue) = mpsc::channel(APPENDS_WAITING_MAX);
        let appender = Appender { queue: sender, waits_for_room: Arc::default() };
        let waits_for_room = Arc::clone(&appender.waits_for_room);
        (appender, task::spawn(Task { log, group, recent, queue, next: None, waits_for_room }.run()))
    }

    /// Returns true while a write waits for space on a full disk.
    pub(super) fn waits_for_room(&self) -> bool {
        self.waits_for_room.load(Ordering::Relaxed)
    }

    /// Submits an operation. Waits while the queue is full.
    pub(super) async fn hand_over(&self, op: Op) -> io::Result<()> {
        self.queue.send(op).await.map_err(|_| {
            io::Error::other(
                "the replica's log writer has stopped; \
                 the node restarts the replica if it is still needed, so no action is needed unless this persists",
            )
        })
    }

    /// Submits an operation and waits until it is done.
    pub(super) async fn finish(&self, op: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Op) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.hand_over(op(done)).await?;
        answer.await.map_err(|_| {
            io::Error::other(
                "the replica's log writer has stopped; \
                 the node restarts the replica if it is still needed, so no action is needed unless this persists",
            )
        })?
    }
}

impl Task {
    async fn run(mut self) {
        loop {
            let op = match self.next.take() {
                Some(op) => op,
                None => match self.queue.recv().await {
                    Some(op) => op,
                    None => return,
                },
            };
            match op {
                Op::Append { first, payloads, is_synced, flushed } => {
                    self.append(first, payloads, is_synced, flushed).await;
                }
                Op::Truncate { from, done } => {
                    let _ = done.send(self.write_when_room(Write::Truncate(from)).await);
                }
                Op::Head { head, done } => {
                    let _ = done.send(self.write_when_room(Write::Head(head)).await);
                }
                Op::Purge { head, through, done } => {
                    // In this order: a head that says too much is made true at the next start.
                    let mut result = self.write_when_room(Write::Head(head)).await;
                    if result.is_ok() {
                        result = self.write_when_room(Write::Purge(through)).await;
                    }
                    let _ = done.send(result);
                }
            }
        }
    }

    async fn append(&mut self, first: u64, mut payloads: Vec<Vec<u8>>, mut is_synced: bool, flushed: IOFlushed<Types>) {
        let mut waiting = vec![flushed];
        let mut bytes: usize = payloads.iter().map(Vec::len).sum();
        while let Ok(op) = self.queue.try_recv() {
            let Op::Append { first: at, payloads: more, is_synced: also, flushed } = op else {
                self.next = Some(op);
                break;
            };
            let more_bytes: usize = more.iter().map(Vec::len).sum();
            if at != first + payloads.len() as u64 || bytes + more_bytes > LOG_BATCH_BYTES_MAX / 2 {
                self.next = Some(Op::Append { first: at, payloads: more, is_synced: also, flushed });
                break;
            }

            bytes += more_bytes;
            is_synced |= also;
            payloads.extend(more);
            waiting.push(flushed);
        }

        let next = first + payloads.len() as u64;
        let result = self.write_when_room(Write::Append(first, payloads, is_synced)).await;
        if result.is_ok() {
            self.recent.lock().expect("no holder panics").durable(next);
        }

        for flushed in waiting {
            // An error ends the replica; its words are the same for all who wait.
            flushed.io_completed(result.as_ref().copied().map_err(|error| io::Error::other(error.to_string())));
        }
    }

    /// Performs a write. While the disk is full, it waits and tries again.
    async fn write_when_room(&self, write: Write) -> io::Result<()> {
        loop {
            let log = &self.log;
            let group = self.group;
            let result = match &write {
                Write::Append(first, payloads, false) => log.append_all(group, *first, payloads.clone()).await,
                Write::Append(first, payloads, true) => log.append_synced(group, *first, payloads.clone()).await,
                Write::Truncate(from) => log.truncate(group, *from).await,
                Write::Head(head) => log.save_state(group, head.clone()).await,
                Write::Purge(through) => log.purge(group, *through).await,
            };
            self.waits_for_room.store(matches!(result, Err(LogError::Full)), Ordering::Relaxed);
            match result {
                Ok(()) => return Ok(()),
                Err(LogError::Full) => tokio::time::sleep(Duration::from_millis(LOG_FULL_PROBE_MS)).await,
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}
