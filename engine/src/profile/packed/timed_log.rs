//! [`TimedLog`]: encoded items in the order of their arrival, which leave by age.
//!
//! The log grows at its end. A command shares the chunks, and copies at most the last one.

use std::marker::PhantomData;
use std::sync::Arc;

use bincode::de::{BorrowDecode, BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::codec;
use crate::time::Timestamp;

/// The size from which a chunk takes no further item, in bytes.
const CHUNK_BYTES: usize = 1_024;

/// An item of a [`TimedLog`].
pub trait Timed: Encode + for<'de> BorrowDecode<'de, ()> {
    /// Returns the time from which the item ages.
    fn at(&self) -> Timestamp;

    /// Returns the time at which the item leaves, unless it is too old before that.
    fn until(&self) -> Timestamp;
}

/// A list of items, in the order of their arrival. A clone is O(1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedLog<T>(Option<Arc<Chunks>>, PhantomData<T>);

#[derive(Debug, PartialEq, Eq)]
struct Chunks {
    list: Vec<Chunk>,
    summary: Summary,
}

/// A run of encoded items, with their summary.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Chunk {
    summary: Summary,
    bytes: Arc<[u8]>,
}

/// The earliest times and the size of some items. Expiry and quotas read them, so they need not decode the items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Summary {
    /// The earliest [`Timed::at`].
    start: Timestamp,
    /// The earliest [`Timed::until`].
    due: Timestamp,
    bytes: u32,
}

impl Summary {
    const EMPTY: Summary = Summary { start: Timestamp::FOREVER, due: Timestamp::FOREVER, bytes: 0 };

    fn with(self, other: Summary) -> Self {
        Summary {
            start: self.start.min(other.start),
            due: self.due.min(other.due),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    fn has_expired_item(self, now: Timestamp, age_ms: i64) -> bool {
        self.due <= now || self.start <= now.plus_ms(-age_ms)
    }
}

impl Chunk {
    fn of(item: &impl Timed) -> Self {
        let bytes: Arc<[u8]> = codec::encode(item).into();
        Chunk { summary: Summary { start: item.at(), due: item.until(), bytes: bytes.len() as u32 }, bytes }
    }

    fn items<T: Timed>(&self) -> impl Iterator<Item = T> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || codec::decode_next(&mut rest))
    }

    /// Appends the chunk to a list, or joins it to the last chunk if that is not full yet.
    fn append_to(self, list: &mut Vec<Chunk>) {
        match list.last_mut().filter(|last| last.bytes.len() < CHUNK_BYTES) {
            Some(last) => {
                last.summary = last.summary.with(self.summary);
                last.bytes = [&last.bytes[..], &self.bytes[..]].concat().into();
            }
            None => list.push(self),
        }
    }
}

impl<T: Timed> TimedLog<T> {
    fn new(mut list: Vec<Chunk>) -> Self {
        list.shrink_to_fit();
        let summary = list.iter().map(|chunk| chunk.summary).reduce(Summary::with);
        TimedLog(summary.map(|summary| Arc::new(Chunks { list, summary })), PhantomData)
    }

    fn chunks(&self) -> &[Chunk] {
        self.0.as_ref().map_or(&[], |chunks| &chunks.list)
    }

    fn summary(&self) -> Summary {
        self.0.as_ref().map_or(Summary::EMPTY, |chunks| chunks.summary)
    }

    /// Returns the items, in the order of their arrival. O(items).
    pub fn iter(&self) -> impl Iterator<Item = T> {
        self.chunks().iter().flat_map(Chunk::items)
    }

    /// Adds an item. O(chunks).
    pub(crate) fn push(&mut self, item: &T) {
        self.extend([Chunk::of(item)]);
    }

    /// Adds the items of another log.
    pub(crate) fn take_in(&mut self, other: &Self) {
        self.extend(other.chunks().iter().cloned());
    }

    fn extend(&mut self, more: impl IntoIterator<Item = Chunk>) {
        let mut list = self.chunks().to_vec();
        more.into_iter().for_each(|chunk| chunk.append_to(&mut list));
        *self = Self::new(list);
    }

    /// Removes the first item with the time `at` that `is_meant` selects, if the log has one. O(items).
    pub(crate) fn remove(&mut self, at: Timestamp, is_meant: impl Fn(&T) -> bool) {
        let is_meant = |item: T| item.at() == at && is_meant(&item);
        let mut candidates = self.chunks().iter().enumerate().filter(|(_, chunk)| chunk.summary.start <= at);
        let found = candidates.find_map(|(index, chunk)| Some((index, chunk.items().position(is_meant)?)));
        let Some((index, place)) = found else { return };

        let mut list = self.chunks()[..index].to_vec();
        let others = self.chunks()[index].items::<T>().enumerate().filter(|(other, _)| *other != place);
        others.for_each(|(_, item)| Chunk::of(&item).append_to(&mut list));
        list.extend_from_slice(&self.chunks()[index + 1..]);
        *self = Self::new(list);
    }

    /// Returns the time of the oldest item. O(1).
    pub(crate) fn start(&self) -> Option<Timestamp> {
        self.0.as_ref().map(|chunks| chunks.summary.start)
    }

    /// Removes and returns the items that are due, or at least `age_ms` old. O(1) if there are none.
    pub(crate) fn trim(&mut self, now: Timestamp, age_ms: i64) -> Vec<T> {
        let mut expired = Vec::new();
        if !self.summary().has_expired_item(now, age_ms) {
            return expired;
        }

        let mut list = Vec::new();
        for chunk in self.chunks() {
            if !chunk.summary.has_expired_item(now, age_ms) {
                chunk.clone().append_to(&mut list);
                continue;
            }
            for item in chunk.items::<T>() {
                let single = Chunk::of(&item);
                match single.summary.has_expired_item(now, age_ms) {
                    true => expired.push(item),
                    false => single.append_to(&mut list),
                }
            }
        }
        *self = Self::new(list);
        expired
    }

    /// Returns the size of the items in memory, in bytes. O(1).
    pub(crate) fn weight(&self) -> usize {
        size_of_val(self.chunks()) + self.summary().bytes as usize
    }
}

impl<T> Default for TimedLog<T> {
    fn default() -> Self {
        TimedLog(None, PhantomData)
    }
}

impl<T: Timed> Encode for TimedLog<T> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.chunks().encode(encoder)
    }
}

impl<C, T: Timed> Decode<C> for TimedLog<T> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self::new(Vec::decode(decoder)?))
    }
}

impl<'de, C, T: Timed> BorrowDecode<'de, C> for TimedLog<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Encode, Decode)]
    struct Item {
        at: Timestamp,
        until: Timestamp,
        text: String,
    }

    impl Timed for Item {
        fn at(&self) -> Timestamp {
            self.at
        }

        fn until(&self) -> Timestamp {
            self.until
        }
    }

    fn items() -> impl Strategy<Value = Vec<Item>> {
        let item = |(at, until, bytes)| Item { at: Timestamp(at), until: Timestamp(until), text: "x".repeat(bytes) };
        proptest::collection::vec((0..100_i64, 100..300_i64, 0..300_usize).prop_map(item), 0..60)
    }

    fn log_of(items: &[Item]) -> TimedLog<Item> {
        let mut log = TimedLog::default();
        items.iter().for_each(|item| log.push(item));
        log
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak(32)))]

        #[test]
        fn a_log_equals_a_plain_list(own in items(), other in items(), now in 100..200_i64, age_ms in 1..200_i64) {
            let mut log = log_of(&own);
            log.take_in(&log_of(&other));
            let expired = log.trim(Timestamp(now), age_ms);

            let mut list = [own, other].concat();
            let gone = Vec::from_iter(list.extract_if(.., |item| item.until.0 <= now || now - item.at.0 >= age_ms));
            prop_assert_eq!(expired, gone);
            prop_assert_eq!(log.iter().collect::<Vec<_>>(), &list[..]);
            prop_assert_eq!(log.summary(), log_of(&list).summary());
            prop_assert!(log.chunks().iter().rev().skip(1).all(|chunk| chunk.bytes.len() >= CHUNK_BYTES));
            prop_assert_eq!(codec::decode::<TimedLog<Item>>("a log", &codec::encode(&log)).unwrap(), log);
        }
    }
}
