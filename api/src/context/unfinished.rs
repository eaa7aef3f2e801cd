//! The progress of tracking batches that got a 429 or a 503 partway (docs/adr/0070).
//!
//! Applying a message again is harmless, but takes as long as the first time. Without this record, every retry of a long
//! batch would stop at the same message.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use tokio::time::Instant;

use crate::limits::{UNFINISHED_BATCH_LIFETIME, UNFINISHED_BATCHES_MAX};
use crate::problem::Problem;

/// Identifies a batch across its retries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchId {
    /// The tenant's number, and true for a page. Pages have their own room, so they cannot push out a server's batch.
    pub(crate) sender: (u32, bool),
    /// The number of messages. It keeps the indexes of failures valid even if two hashes collide.
    pub(crate) messages: usize,
    /// A hash of the ids of the batch's messages.
    pub(crate) hash: u128,
}

/// A message that was not applied: its index in the batch, and the reason.
pub(crate) type Failure = (usize, Problem);

struct Batch {
    id: BatchId,
    until: Instant,
    failures: Vec<Failure>,
}

/// This node's unfinished batches by sender, oldest first. Losing one costs only time.
#[derive(Default)]
pub(crate) struct UnfinishedBatches(Mutex<BTreeMap<(u32, bool), VecDeque<Batch>>>);

impl UnfinishedBatches {
    /// Keeps the failures of an attempt for the next one.
    pub(crate) fn keep(&self, id: BatchId, failures: Vec<Failure>) {
        let mut senders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let batches = senders.entry(id.sender).or_default();
        if batches.len() == UNFINISHED_BATCHES_MAX {
            batches.pop_front();
        }
        batches.push_back(Batch { id, until: Instant::now() + UNFINISHED_BATCH_LIFETIME, failures });
    }

    /// Removes and returns the failures of the batch's last attempt. Also drops all expired batches.
    pub(crate) fn take(&self, id: BatchId) -> Option<Vec<Failure>> {
        let (mut senders, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        senders.retain(|_, batches| {
            batches.retain(|batch| now < batch.until);
            !batches.is_empty()
        });
        let batches = senders.get_mut(&id.sender)?;
        let place = batches.iter().rposition(|batch| batch.id == id)?;
        batches.remove(place).map(|batch| batch.failures)
    }
}
