//! The events of a profile that report no order, for as long as a metric counts them.

use std::sync::Arc;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec;
use crate::keys::{CategoryKey, ChannelKey, OfferKey};
use crate::model::settings::currency::Amount;
use crate::profile::ledger::facts::Source;
use crate::profile::packed::timed_log::{Timed, TimedLog};
use crate::profile::state::metrics::Feed;
use crate::time::Timestamp;
use crate::value::Value;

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

/// The events of a profile, in the order of their arrival.
pub type EventLog = TimedLog<EventFact>;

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
}

impl Timed for EventFact {
    fn at(&self) -> Timestamp {
        self.at
    }

    fn until(&self) -> Timestamp {
        self.lasts_ms.map_or(Timestamp::FOREVER, |ms| self.at.plus_ms(ms))
    }
}
