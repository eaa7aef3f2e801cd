//! The outgoing queue of a connection: Raft messages first, the cluster's internal messages next, channels' calls last.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use tokio::sync::Notify;
use tokio::time::Instant;

use super::Class;
use super::framing::Ended;
use super::load::Slot;
use super::wire::{Failure, Message, pack};
use crate::types::limits::{PEER_FRAME_OVERHEAD_BYTES, PEER_REFUSALS_WAITING_MAX};

/// A message that waits to be sent.
#[derive(Debug)]
pub(super) enum Outgoing {
    /// A request to the peer, which is obsolete after `deadline`.
    Request { class: Class, deadline: Instant, body: Vec<u8> },
    /// The local caller has stopped waiting.
    Cancel,
    /// An answer to the peer. Its slot is released when writing begins.
    Answer { body: Vec<u8>, slot: Slot },
    /// A notice that the peer's request failed.
    Failed { why: Failure, slot: Option<Slot> },
}

#[derive(Default)]
pub(super) struct Outbox {
    queues: Mutex<Queues>,
    filled: Notify,
}

#[derive(Default)]
struct Queues {
    by_class: [VecDeque<(u64, Outgoing)>; Class::COUNT],
    // Answers to requests that took no room: bounded here, since nothing else bounds them.
    refusals: usize,
}

impl Outbox {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().expect("no holder panics")
    }

    /// Appends a message to the queue of its class.
    pub(super) fn push(&self, id: u64, class: Class, message: Outgoing) {
        self.lock().by_class[class as usize].push_back((id, message));
        self.filled.notify_one();
    }

    /// Refuses a request.
    ///
    /// # Errors
    /// The peer keeps sending requests without reading the answers.
    pub(super) fn refuse(&self, id: u64, class: Class, why: Failure) -> Result<(), Ended> {
        let mut queues = self.lock();
        if queues.refusals >= PEER_REFUSALS_WAITING_MAX {
            return Err(Ended::Breach(format!(
                "the peer keeps sending requests, but has left {} refusals unread; check its load",
                queues.refusals
            )));
        }
        queues.refusals += 1;
        queues.by_class[class as usize].push_back((id, Outgoing::Failed { why, slot: None }));
        drop(queues);
        self.filled.notify_one();
        Ok(())
    }

    /// Removes the unsent message of request `id`. Returns true if there was one.
    pub(super) fn withdraw(&self, id: u64) -> bool {
        let mut queues = self.lock();
        for queue in &mut queues.by_class {
            let is_target = |(other, message): &(u64, Outgoing)| {
                *other == id
                    && match message {
                        Outgoing::Request { .. } | Outgoing::Answer { .. } => true,
                        Outgoing::Failed { slot, .. } => slot.is_some(),
                        Outgoing::Cancel => false,
                    }
            };
            if let Some(at) = queue.iter().position(is_target) {
                queue.remove(at);
                return true;
            }
        }
        false
    }

    /// Returns the next frame to write, if there is one of at most `room` bytes.
    pub(super) fn next_within(&self, room: usize) -> Option<Vec<u8>> {
        let now = Instant::now();
        let mut queues = self.lock();
        loop {
            let queue = queues.by_class.iter_mut().find(|queue| !queue.is_empty())?;
            if queue.front().is_some_and(|(_, message)| message.bytes() > room) {
                return None;
            }
            let (id, message) = queue.pop_front()?;
            return Some(match message {
                Outgoing::Request { deadline, .. } if deadline <= now => continue,
                Outgoing::Request { class, deadline, body } => {
                    let within_ms = u32::try_from((deadline - now).as_millis()).unwrap_or(u32::MAX);
                    pack(&Message::Request { id, class, within_ms }, &body)
                }
                Outgoing::Cancel => pack(&Message::Cancel { id }, &[]),
                Outgoing::Answer { body, slot } => {
                    drop(slot);
                    pack(&Message::Answer { id }, &body)
                }
                Outgoing::Failed { why, slot } => {
                    if slot.is_none() {
                        queues.refusals -= 1;
                    }
                    pack(&Message::Failed { id, why }, &[])
                }
            });
        }
    }

    /// Waits for the next frame to write. Cancel safe.
    pub(super) async fn next(&self) -> Vec<u8> {
        loop {
            if let Some(frame) = self.next_within(usize::MAX) {
                return frame;
            }
            self.filled.notified().await;
        }
    }
}

impl Outgoing {
    fn bytes(&self) -> usize {
        PEER_FRAME_OVERHEAD_BYTES
            + match self {
                Outgoing::Request { body, .. } | Outgoing::Answer { body, .. } => body.len(),
                Outgoing::Cancel | Outgoing::Failed { .. } => 0,
            }
    }
}
