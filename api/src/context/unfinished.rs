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
        let mut senders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        senders.retain(|_, batches| {
            batches.retain(|batch| now < batch.until);
            !batches.is_empty()
        });
        let batches = senders.get_mut(&id.sender)?;
        let place = batches.iter().rposition(|batch| batch.id == id)?;
        batches.remove(place).map(|batch| batch.failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: BatchId = BatchId { sender: (1, false), messages: 1, hash: 0 };

    #[tokio::test(start_paused = true)]
    async fn pages_push_out_only_their_own_oldest_batch() {
        let batches = UnfinishedBatches::default();
        let page = |number: usize| BatchId { sender: (1, true), hash: number as u128, ..SERVER };
        batches.keep(SERVER, Vec::new());
        (0..=UNFINISHED_BATCHES_MAX).for_each(|number| batches.keep(page(number), Vec::new()));
        assert_eq!([page(0), page(1), SERVER].map(|id| batches.take(id).is_some()), [false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_forgotten_at_the_end_of_its_lifetime() {
        let batches = UnfinishedBatches::default();
        for (wait, is_kept) in [(UNFINISHED_BATCH_LIFETIME / 2, true), (UNFINISHED_BATCH_LIFETIME, false)] {
            batches.keep(SERVER, Vec::new());
            tokio::time::advance(wait).await;
            assert_eq!(batches.take(SERVER).is_some(), is_kept);
        }
    }
}
