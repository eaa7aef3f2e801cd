//! A compact table of hashes that expire: idempotency keys of outcomes and events, and erased customers
//! (docs/adr/0043).
//!
//! An entry is a 64-bit digest with a 16-bit tag. Entries with the same expiry form a bucket, which is dropped whole.
//! The digest's slot picks a page of the bucket and is not stored, so an entry takes 9 bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::limits::PIECE_BYTES;
use crate::model::settings::quotas::ShardTable;
use crate::profile::slots::Slot;
use crate::profile::store::by_slot::BySlot;
use crate::time::Timestamp;

/// The key tables that a shard has for each tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum KeyKind {
    /// Idempotency keys of outcomes.
    Outcome,
    /// Idempotency keys of events and patches.
    Event,
    /// Erased customers.
    Erasure,
    /// Idempotency keys of outcomes that pages report without an API key, and the days on which merged visitors have counted.
    SiteOutcome,
    /// Erased visitors.
    VisitorErasure,
}

impl KeyKind {
    pub(crate) const ALL: [KeyKind; 5] =
        [KeyKind::Outcome, KeyKind::Event, KeyKind::Erasure, KeyKind::SiteOutcome, KeyKind::VisitorErasure];

    pub(crate) fn table(self) -> ShardTable {
        match self {
            KeyKind::Outcome => ShardTable::OutcomeKeys,
            KeyKind::Event => ShardTable::EventKeys,
            KeyKind::Erasure => ShardTable::Erasures,
            KeyKind::SiteOutcome => ShardTable::SiteOutcomeKeys,
            KeyKind::VisitorErasure => ShardTable::VisitorErasures,
        }
    }
}

/// One entry of a key table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyEntry {
    /// The hash of the key. It must lie in its customer's slot, and be evenly distributed within the slot.
    pub digest: u64,
    /// The 16-bit value stored for the key.
    pub tag: u16,
    /// The entry's expiry time. Callers round it, because each distinct time becomes a bucket.
    pub until: Timestamp,
}

/// Rounds an expiry up to the end of its bucket, by at most 1/`buckets` of the time from `from` until then.
/// A bucket's length is a power of two, so that similar lifetimes share their buckets.
pub(crate) fn bucket_end(until: Timestamp, from: Timestamp, buckets: i64) -> Timestamp {
    let length: i64 = 1 << (until.since_ms(from) / buckets).max(1).ilog2();
    Timestamp(until.0.saturating_add(length - 1) & !(length - 1))
}

/// A stored entry: the digest without its slot in 7 bytes, then the tag. Both are big-endian.
type Packed = [u8; 9];

/// The size of a stored entry.
pub(super) const KEY_BYTES: u64 = size_of::<Packed>() as u64;

const SUFFIX_BITS: u32 = u64::BITS - Slot::BITS;

fn suffix(&[a, b, c, d, e, f, g, _, _]: &Packed) -> u64 {
    u64::from_be_bytes([0, a, b, c, d, e, f, g])
}

fn tag(&[.., high, low]: &Packed) -> u16 {
    u16::from_be_bytes([high, low])
}

/// The entries that share one expiry time, in one sorted page for each slot.
type Bucket = BySlot<Vec<Packed>>;

/// A table of hashed keys that expire in buckets of time. A clone shares all pages.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyTable {
    buckets: BTreeMap<Timestamp, Arc<Bucket>>,
    len: u64,
}

/// The serialized form of a part of one page of a key table.
#[derive(Debug, Encode, Decode)]
pub(crate) struct StoredKeys {
    until: Timestamp,
    slot: Slot,
    entries: Vec<Packed>,
}

/// Returns the index of a digest in a page, or its insertion point. Scans O(√n) entries from an interpolated index.
fn search(page: &[Packed], digest: u64) -> Result<usize, usize> {
    let wanted = digest & ((1 << SUFFIX_BITS) - 1);
    let mut index = ((u128::from(wanted) * page.len() as u128) >> SUFFIX_BITS) as usize;
    index -= page[..index].iter().rev().take_while(|entry| suffix(entry) >= wanted).count();
    index += page[index..].iter().take_while(|entry| suffix(entry) < wanted).count();
    if page.get(index).is_some_and(|entry| suffix(entry) == wanted) { Ok(index) } else { Err(index) }
}

impl KeyTable {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the tag of a digest that has not expired. It searches one page of each bucket.
    pub(crate) fn get(&self, digest: u64, now: Timestamp) -> Option<u16> {
        self.find(digest, now).map(|(_, tag)| tag)
    }

    /// Returns the latest expiry of a digest and its tag, if that expiry is after `time`.
    fn find(&self, digest: u64, time: Timestamp) -> Option<(Timestamp, u16)> {
        self.buckets.iter().rev().take_while(|(until, _)| time < **until).find_map(|(until, bucket)| {
            let page = bucket.get(Slot::of(digest))?;
            search(page, digest).ok().map(|index| (*until, tag(&page[index])))
        })
    }

    /// Returns the entries of a slot in the newest bucket, which is where a new key goes.
    pub(super) fn newest_page(&self, slot: Slot) -> Option<&Vec<Packed>> {
        self.buckets.values().next_back()?.get(slot)
    }

    /// Adds an entry, or replaces its tag. An entry that expires later keeps its expiry. O(page).
    pub(crate) fn insert(&mut self, entry: KeyEntry) {
        let until = self.find(entry.digest, entry.until).map_or(entry.until, |(later, _)| later);
        let [_, a, b, c, d, e, f, g] = Slot(0).digest(entry.digest).to_be_bytes();
        let [high, low] = entry.tag.to_be_bytes();
        let packed = [a, b, c, d, e, f, g, high, low];
        let page = self.page_mut(until, Slot::of(entry.digest));
        match search(page, entry.digest) {
            Ok(index) => page[index] = packed,
            Err(index) => {
                if page.len() == page.capacity() {
                    // Doubling would leave a third of all memory unused.
                    page.reserve_exact(page.len() / 32 + 4);
                }
                page.insert(index, packed);
                self.len += 1;
            }
        }
    }

    fn page_mut(&mut self, until: Timestamp, slot: Slot) -> &mut Vec<Packed> {
        Arc::make_mut(self.buckets.entry(until).or_default()).change(slot)
    }

    /// Returns the expiry of the oldest bucket.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.buckets.keys().next().copied()
    }

    /// Drops the buckets that have expired.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        while let Some(bucket) = self.buckets.first_entry().filter(|bucket| *bucket.key() <= now) {
            self.len -= bucket.remove().values().map(|page| page.len() as u64).sum::<u64>();
        }
    }

    /// Drops the entries of a slot.
    pub(crate) fn remove_slot(&mut self, slot: Slot) {
        self.buckets.retain(|_, bucket| {
            if let Some(page) = bucket.get(slot) {
                self.len -= page.len() as u64;
                Arc::make_mut(bucket).remove(slot);
            }
            !bucket.is_empty()
        });
    }

    /// Returns the entries of a slot.
    pub(crate) fn in_slot(&self, slot: Slot) -> impl Iterator<Item = KeyEntry> {
        self.buckets.iter().flat_map(move |(&until, bucket)| {
            let entries = bucket.get(slot).into_iter().flat_map(|page| page.iter());
            entries.map(move |entry| KeyEntry { digest: slot.digest(suffix(entry)), tag: tag(entry), until })
        })
    }

    /// Returns the table in pieces of at most twice [`PIECE_BYTES`].
    pub(crate) fn stored(&self) -> impl Iterator<Item = Vec<StoredKeys>> {
        let pages = self.buckets.iter().flat_map(|(&until, bucket)| {
            bucket.slots().into_iter().filter_map(move |slot| Some((until, slot, bucket.get(slot)?)))
        });
        let mut parts = pages.flat_map(|(until, slot, page)| {
            page.chunks(PIECE_BYTES / size_of::<Packed>()).map(move |part| StoredKeys {
                until,
                slot,
                entries: part.to_vec(),
            })
        });
        std::iter::from_fn(move || {
            let mut piece = Vec::new();
            let mut bytes = 0;
            while bytes < PIECE_BYTES
                && let Some(part) = parts.next()
            {
                bytes += size_of::<StoredKeys>() + size_of_val(&*part.entries);
                piece.push(part);
            }
            (!piece.is_empty()).then_some(piece)
        })
    }

    /// Appends deserialized entries to the table. Returns false if there are none, or if they are out of order.
    pub(crate) fn restore(&mut self, StoredKeys { until, slot, entries }: StoredKeys) -> bool {
        self.len += entries.len() as u64;
        let page = self.page_mut(until, slot);
        page.reserve_exact(entries.len());
        page.extend(&entries);
        !entries.is_empty() && page.is_sorted_by(|left, right| suffix(left) < suffix(right))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn a_key_takes_less_than_ten_bytes() {
        let mut table = KeyTable::default();
        for number in 0..100_000_u64 {
            // A sixteenth of all slots.
            table.insert(KeyEntry { digest: xxh3_64(&number.to_le_bytes()) >> 4, tag: 0, until: Timestamp(1) });
        }
        let places: usize = table.buckets[&Timestamp(1)].values().map(|page| page.capacity()).sum();
        assert_eq!(table.len(), 100_000);
        assert!(places * size_of::<Packed>() < 940_000, "{places}");
    }

    #[test]
    fn a_key_that_is_written_again_has_its_last_tag_and_its_latest_expiry() {
        let mut table = KeyTable::default();
        for (tag, until) in [(1, 5), (2, 9), (3, 7)] {
            table.insert(KeyEntry { digest: 4, tag, until: Timestamp(until) });
        }
        assert_eq!([0, 8, 9].map(|now| table.get(4, Timestamp(now))), [Some(3), Some(3), None]);
    }

    proptest! {
        #[test]
        fn a_table_answers_like_a_map_also_after_expiry_and_storage(
            entries in prop::collection::btree_map(prop_oneof![0..1_u64 << 53, 0..9_u64, u64::MAX - 9..], (any::<u16>(), 0..4_i64), 0..200),
            now in 0..4_i64,
        ) {
            let mut table = KeyTable::default();
            let mut restored = KeyTable::default();
            let mut shuffled: Vec<_> = entries.iter().collect();
            shuffled.sort_by_key(|(_, (tag, _))| *tag);
            for (&digest, &(tag, until)) in shuffled {
                table.insert(KeyEntry { digest, tag, until: Timestamp(until) });
            }
            prop_assert!(table.stored().flatten().all(|part| restored.restore(part)));
            restored.expire(Timestamp(now));
            prop_assert_eq!(restored.len(), entries.values().filter(|(_, until)| now < *until).count() as u64);
            for digest in entries.keys().flat_map(|digest| [*digest, digest ^ 1]) {
                let expected = entries.get(&digest).filter(|(_, until)| now < *until).map(|(tag, _)| *tag);
                prop_assert_eq!([&table, &restored].map(|table| table.get(digest, Timestamp(now))), [expected; 2]);
            }
        }
    }
}
