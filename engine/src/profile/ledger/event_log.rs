//! The events of a profile that report no order, for as long as a metric counts them.
//!
//! Only a correction changes such an event, so the log grows at its end. A command shares the chunks, and copies at
//! most the last one.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec;
use crate::keys::{CategoryKey, ChannelKey, OfferKey};
use crate::model::settings::currency::Amount;
use crate::profile::ledger::facts::Source;
use crate::profile::state::metrics::Feed;
use crate::time::Timestamp;
use crate::value::Value;

/// The size from which a chunk takes no further event, in bytes.
const CHUNK_BYTES: usize = 1_024;

/// The parts of an event that metrics read.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct EventBody {
    /// The type of the event.
    pub name: String,
    /// The offer that the event is about.
    pub offer: Option<OfferKey>,
    /// The offer's category at the time of the event.
    pub category: Option<CategoryKey>,
    /// The channel that the event happened on.
    pub channel: Option<ChannelKey>,
    /// The event's `value`.
    pub amount: Option<Amount>,
    /// The properties that a metric reads.
    pub properties: Vec<(Arc<str>, Value)>,
}

/// A stored event.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct EventFact {
    /// The origin of the event.
    pub source: Source,
    /// The time at which metrics count the event.
    pub at: Timestamp,
    /// The milliseconds after which the event has left the window of every metric; `None` if one counts it forever.
    lasts_ms: Option<i64>,
    /// The event, as it was sent.
    pub body: EventBody,
}

/// The events of a profile, in the order of their arrival. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventLog(Option<Arc<Chunks>>);

#[derive(Debug, PartialEq, Eq)]
struct Chunks {
    list: Vec<Chunk>,
    summary: Summary,
}

/// A run of encoded events, with their summary.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Chunk {
    summary: Summary,
    bytes: Arc<[u8]>,
}

/// The earliest times and the size of some events. Expiry and quotas read them, so they need not decode the events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Summary {
    /// The time of the oldest event.
    start: Timestamp,
    /// The earliest time at which an event leaves its last window.
    due: Timestamp,
    bytes: u32,
}

impl EventFact {
    /// Returns the fact for an event at time `at`, or `None` if none of the `feeds` counts it at time `now`.
    pub(crate) fn new(source: Source, at: Timestamp, body: &EventBody, feeds: &[Feed], now: Timestamp) -> Option<Self> {
        let lasts_ms = |feed: &Feed| feed.window.length_ms().unwrap_or(i64::MAX);

        let longest = feeds.iter().filter(|feed| feed.window.contains(at, now)).map(lasts_ms).max()?;
        Some(EventFact { source, at, lasts_ms: (longest < i64::MAX).then_some(longest), body: body.clone() })
    }

    /// Returns a hash that tells the event from others of the same time.
    pub(crate) fn fingerprint(&self) -> u32 {
        xxh3_64(&codec::encode(&(self.source, &self.body))) as u32
    }

    fn until(&self) -> Timestamp {
        self.lasts_ms.map_or(Timestamp::FOREVER, |ms| self.at.plus_ms(ms))
    }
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

    fn has_expired_event(self, now: Timestamp, age_ms: i64) -> bool {
        self.due <= now || self.start <= now.plus_ms(-age_ms)
    }
}

impl Chunk {
    fn of(event: &EventFact) -> Self {
        let bytes: Arc<[u8]> = codec::encode(event).into();
        Chunk { summary: Summary { start: event.at, due: event.until(), bytes: bytes.len() as u32 }, bytes }
    }

    fn events(&self) -> impl Iterator<Item = EventFact> {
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

impl EventLog {
    fn new(mut list: Vec<Chunk>) -> Self {
        list.shrink_to_fit();
        let summary = list.iter().map(|chunk| chunk.summary).reduce(Summary::with);
        EventLog(summary.map(|summary| Arc::new(Chunks { list, summary })))
    }

    fn chunks(&self) -> &[Chunk] {
        self.0.as_ref().map_or(&[], |chunks| &chunks.list)
    }

    fn summary(&self) -> Summary {
        self.0.as_ref().map_or(Summary::EMPTY, |chunks| chunks.summary)
    }

    /// Returns the events, in the order of their arrival. O(events).
    pub fn iter(&self) -> impl Iterator<Item = EventFact> {
        self.chunks().iter().flat_map(Chunk::events)
    }

    /// Adds an event. O(chunks).
    pub(crate) fn push(&mut self, event: &EventFact) {
        self.extend([Chunk::of(event)]);
    }

    /// Adds the events of a merged profile.
    pub(crate) fn take_in(&mut self, other: &EventLog) {
        self.extend(other.chunks().iter().cloned());
    }

    fn extend(&mut self, more: impl IntoIterator<Item = Chunk>) {
        let mut list = self.chunks().to_vec();
        more.into_iter().for_each(|chunk| chunk.append_to(&mut list));
        *self = EventLog::new(list);
    }

    /// Removes one event with this time and fingerprint, if the log still has it. O(events).
    pub(crate) fn remove(&mut self, at: Timestamp, fingerprint: u32) {
        let is_meant = |event: EventFact| event.at == at && event.fingerprint() == fingerprint;
        let mut candidates = self.chunks().iter().enumerate().filter(|(_, chunk)| chunk.summary.start <= at);
        let found = candidates.find_map(|(index, chunk)| Some((index, chunk.events().position(is_meant)?)));
        let Some((index, place)) = found else { return };

        let mut list = self.chunks()[..index].to_vec();
        let others = self.chunks()[index].events().enumerate().filter(|(other, _)| *other != place);
        others.for_each(|(_, event)| Chunk::of(&event).append_to(&mut list));
        list.extend_from_slice(&self.chunks()[index + 1..]);
        *self = EventLog::new(list);
    }

    /// Returns the time of the oldest event. O(1).
    pub(crate) fn start(&self) -> Option<Timestamp> {
        self.0.as_ref().map(|chunks| chunks.summary.start)
    }

    /// Drops the events that no metric counts any more, and those that are at least `age_ms` old. O(1) if there are none.
    pub(crate) fn trim(&mut self, now: Timestamp, age_ms: i64) {
        if !self.summary().has_expired_event(now, age_ms) {
            return;
        }

        let mut list = Vec::new();
        for chunk in self.chunks() {
            if chunk.summary.has_expired_event(now, age_ms) {
                let remaining = chunk.events().map(|event| Chunk::of(&event));
                let remaining = remaining.filter(|event| !event.summary.has_expired_event(now, age_ms));
                remaining.for_each(|event| event.append_to(&mut list));
            } else {
                chunk.clone().append_to(&mut list);
            }
        }
        *self = EventLog::new(list);
    }

    /// Returns the size of the events in memory, in bytes. O(1).
    pub(crate) fn weight(&self) -> usize {
        size_of_val(self.chunks()) + self.summary().bytes as usize
    }
}

impl Encode for EventLog {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.chunks().encode(encoder)
    }
}

impl<C> Decode<C> for EventLog {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(EventLog::new(Vec::decode(decoder)?))
    }
}
bincode::impl_borrow_decode!(EventLog);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn event(source: Source, at: i64, lasts_ms: Option<i64>, name_bytes: usize) -> EventFact {
        let body = EventBody { name: "x".repeat(name_bytes), ..EventBody::default() };
        EventFact { source, at: Timestamp(at), lasts_ms, body }
    }

    fn events() -> impl Strategy<Value = Vec<EventFact>> {
        let source = prop_oneof![Just(Source::Server), Just(Source::Anonymous)];
        let one = (source, 0..100_i64, proptest::option::of(1..100_i64), 0..300_usize);
        proptest::collection::vec(one.prop_map(|(source, at, lasts, bytes)| event(source, at, lasts, bytes)), 0..60)
    }

    fn log_of(events: &[EventFact]) -> EventLog {
        let mut log = EventLog::default();
        events.iter().for_each(|event| log.push(event));
        log
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak(32)))]

        #[test]
        fn a_log_equals_a_plain_list(own in events(), other in events(), now in 100..200_i64, age_ms in 1..200_i64) {
            let mut log = log_of(&own);
            log.take_in(&log_of(&other));
            log.trim(Timestamp(now), age_ms);

            let mut list = [own, other].concat();
            list.retain(|event| now - event.at.0 < event.lasts_ms.unwrap_or(i64::MAX).min(age_ms));
            prop_assert_eq!(log.iter().collect::<Vec<_>>(), &list[..]);
            prop_assert_eq!(log.summary(), log_of(&list).summary());
            prop_assert!(log.chunks().iter().rev().skip(1).all(|chunk| chunk.bytes.len() >= CHUNK_BYTES));
            prop_assert_eq!(codec::decode::<EventLog>("a log", &codec::encode(&log)).unwrap(), log);
        }
    }
}
