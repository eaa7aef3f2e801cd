//! The occurrences inside a rolling window, each with its exact time.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::Tally;
use crate::collections::SortDyn;
use crate::keys::Micros;
use crate::time::Timestamp;

/// The most occurrences in one chunk. A write copies one chunk, and a read sums at most one.
const CHUNK_ITEMS: usize = 128;

type Occurrence = (Timestamp, Micros);

/// A sorted list of times and numbers. Its division into chunks is not stored, and no reader can tell it.
#[derive(Clone, Debug, Default)]
pub struct Occurrences(Vec<Chunk>);

/// One or more consecutive occurrences, with their tally.
#[derive(Clone, Debug)]
struct Chunk {
    items: Arc<[Occurrence]>,
    tally: Tally,
}

fn tally_of(items: &[Occurrence]) -> Option<Tally> {
    items.iter().map(|(_, number)| Tally::of(*number)).reduce(Tally::with)
}

/// Divides sorted occurrences into chunks of about equal length.
fn chunks_of(items: &[Occurrence]) -> impl Iterator<Item = Chunk> {
    let count = items.len().div_ceil(CHUNK_ITEMS).max(1);
    let length = items.len().div_ceil(count).max(1);
    items.chunks(length).filter_map(|items| Some(Chunk { items: items.into(), tally: tally_of(items)? }))
}

impl Occurrences {
    pub(super) fn from_sorted(items: &[Occurrence]) -> Self {
        let mut chunks: Vec<_> = chunks_of(items).collect();
        chunks.shrink_to_fit();
        Occurrences(chunks)
    }

    /// Returns each time with its number, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (Timestamp, Micros)> {
        self.0.iter().flat_map(|chunk| chunk.items.iter().copied())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the size of the occurrences, in bytes.
    pub(super) fn weight(&self) -> usize {
        self.0.iter().map(|chunk| size_of_val(&*chunk.items)).sum()
    }

    /// Returns the tally of the occurrences after `start`. O(chunks + one chunk).
    pub(super) fn tally_after(&self, start: Timestamp) -> Option<Tally> {
        let tally = |chunk: &Chunk| match chunk.items[0].0 > start {
            true => Some(chunk.tally),
            false => tally_of(&chunk.items[chunk.items.partition_point(|(at, _)| *at <= start)..]),
        };
        self.0.iter().rev().map_while(tally).reduce(Tally::with)
    }

    pub(super) fn insert(&mut self, item: Occurrence) {
        self.change_chunk_of(item, |items| items.insert(items.partition_point(|known| *known <= item), item));
    }

    /// Removes one occurrence that equals `item`, if there is one.
    pub(super) fn remove(&mut self, item: Occurrence) {
        self.change_chunk_of(item, |items| {
            if let Ok(place) = items.binary_search(&item) {
                items.remove(place);
            }
        });
    }

    /// Drops the occurrences at or before `start`.
    pub(super) fn keep_after(&mut self, start: Timestamp) {
        self.0.retain(|chunk| chunk.items.last().is_some_and(|(at, _)| *at > start));

        let expired = self.iter().next().filter(|(at, _)| *at <= start);
        if let Some(oldest) = expired {
            self.change_chunk_of(oldest, |items| items.retain(|(at, _)| *at > start));
        }
    }

    pub(super) fn take_in(&mut self, other: &Occurrences) {
        let mut all: Vec<_> = self.iter().chain(other.iter()).collect();
        all.sort_dyn_by_key(|item| *item);
        *self = Occurrences::from_sorted(&all);
    }

    /// Changes the chunk in which `item` belongs.
    fn change_chunk_of(&mut self, item: Occurrence, change: impl FnOnce(&mut Vec<Occurrence>)) {
        let place = self.0.partition_point(|chunk| chunk.items[0] <= item).saturating_sub(1);
        let mut items = self.0.get(place).map_or(Vec::new(), |chunk| chunk.items.to_vec());
        change(&mut items);

        let end = self.0.len().min(place + 1);
        self.0.splice(place..end, chunks_of(&items));
    }
}

impl PartialEq for Occurrences {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Encode for Occurrences {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.iter().collect::<Vec<_>>().encode(encoder)
    }
}

impl<C> Decode<C> for Occurrences {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let items = Vec::<Occurrence>::decode(decoder)?;
        if !items.is_sorted() {
            return Err(DecodeError::Other("inconsistent metric series"));
        }

        Ok(Occurrences::from_sorted(&items))
    }
}
bincode::impl_borrow_decode!(Occurrences);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak(4)))]

        #[test]
        fn chunks_read_like_a_plain_list(steps in prop::collection::vec((0..200, 0..30_i64, -2..2_i64), 1_000)) {
            let mut chunked = Occurrences::default();
            let mut plain = Vec::new();
            for (action, at, number) in steps {
                let at = Timestamp(at);
                let item = (at, Micros(number));
                if action == 0 {
                    chunked.keep_after(at);
                    plain.retain(|(time, _)| *time > at);
                } else if action < 40 {
                    chunked.remove(item);
                    if let Ok(place) = plain.binary_search(&item) {
                        plain.remove(place);
                    }
                } else {
                    chunked.insert(item);
                    plain.push(item);
                    plain.sort();
                }

                let inside = &plain[plain.partition_point(|(time, _)| *time <= at)..];
                prop_assert_eq!(chunked.tally_after(at), tally_of(inside));
                prop_assert!(chunked.iter().eq(plain.iter().copied()));
            }
        }
    }
}
