//! Counts wrong promotion codes in memory, so that guessing is slow and writes nothing (docs/adr/0068).

use std::collections::{BTreeMap, VecDeque};

use proffer_engine::time::Timestamp;

use crate::types::limits::{FAILED_TRIES_KEPT, FAILED_TRIES_MAX, FAILED_TRIES_MS};

/// The recent wrong codes of customers or carts, by a keyed hash of tenant and id.
#[derive(Debug, Default)]
pub(crate) struct FailedTries {
    /// The number of wrong codes, and the time when the count ends.
    counts: BTreeMap<u64, (u32, Timestamp)>,
    /// The hashes, oldest count first.
    order: VecDeque<u64>,
}

impl FailedTries {
    /// Returns the end of the block, if `hash` has had too many wrong codes.
    pub(crate) fn blocked_until(&self, hash: u64, now: Timestamp) -> Option<Timestamp> {
        let (count, until) = *self.counts.get(&hash)?;
        (count >= FAILED_TRIES_MAX && now < until).then_some(until)
    }

    /// Counts a wrong code. Forgets the counts that have ended, and the oldest one if there is no room.
    pub(crate) fn count(&mut self, hash: u64, now: Timestamp) {
        while let Some(oldest) =
            self.order.pop_front_if(|oldest| self.counts.len() > FAILED_TRIES_KEPT || self.counts[oldest].1 <= now)
        {
            self.counts.remove(&oldest);
        }
        let (count, _) = self.counts.entry(hash).or_insert_with(|| {
            self.order.push_back(hash);
            (0, now.plus_ms(FAILED_TRIES_MS))
        });
        *count = count.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_ends_with_its_count_and_memory_is_bounded() {
        let mut tries = FailedTries::default();
        let start = Timestamp(5);
        let end = Timestamp(5 + FAILED_TRIES_MS);
        for _ in 0..FAILED_TRIES_MAX {
            assert_eq!(tries.blocked_until(1, start), None);
            tries.count(1, start);
        }
        assert_eq!([1, 2].map(|hash| tries.blocked_until(hash, start)), [Some(end), None]);
        tries.count(1, end);
        assert_eq!(tries.blocked_until(1, end), None);

        (0..2 * FAILED_TRIES_KEPT as u64).for_each(|hash| tries.count(hash, end));
        assert_eq!([tries.counts.len(), tries.order.len()], [FAILED_TRIES_KEPT + 1; 2]);
    }
}
