//! Keyed decisions that have been answered: each counts once, and is answered again the same.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::profile::command::{DecisionId, FirstAnswer};
use crate::time::Timestamp;

/// A keyed decision that has been answered.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Keyed {
    /// Hash of the key.
    pub key: u128,
    /// Hash of the body.
    pub body: u64,
    /// Time when the key expires.
    pub until: Timestamp,
    /// The decision.
    pub decision: DecisionId,
    /// Its time.
    pub at: Timestamp,
    /// The first answer. It is shared, because every change of a profile begins with a copy.
    pub answer: Arc<FirstAnswer>,
}

impl Keyed {
    /// Bytes it counts for: no fewer than it takes in memory, or than reading it claims.
    pub(crate) fn bytes(&self) -> u64 {
        (size_of::<Keyed>() + self.answer.bytes()) as u64
    }
}

/// The keyed calls of a profile, in the order they were answered. Their bytes are counted as they come and go.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyedCalls {
    calls: Vec<Keyed>,
    bytes: u64,
}

impl KeyedCalls {
    /// Remembers one more.
    pub(crate) fn push(&mut self, keyed: Keyed) {
        self.bytes += keyed.bytes();
        self.calls.push(keyed);
    }

    /// Forgets those whose time is over.
    pub(crate) fn lapse(&mut self, now: Timestamp) {
        let bytes = &mut self.bytes;
        self.calls.retain(|keyed| {
            let stays = now < keyed.until;
            if !stays {
                *bytes -= keyed.bytes();
            }
            stays
        });
    }

    /// Bytes they count for. O(1).
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.calls.shrink_to_fit();
    }
}

impl std::ops::Deref for KeyedCalls {
    type Target = [Keyed];

    fn deref(&self) -> &[Keyed] {
        &self.calls
    }
}

impl Encode for KeyedCalls {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.calls.encode(encoder)
    }
}

impl<C> Decode<C> for KeyedCalls {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let calls = Vec::<Keyed>::decode(decoder)?;
        let bytes = calls.iter().map(Keyed::bytes).sum();
        Ok(KeyedCalls { calls, bytes })
    }
}
bincode::impl_borrow_decode!(KeyedCalls);
