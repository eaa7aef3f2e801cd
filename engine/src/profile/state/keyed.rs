//! The stored answers of decisions with an idempotency key, so that a retry gets the same answer and counts once.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::profile::command::{DecisionId, FirstAnswer};
use crate::time::Timestamp;

/// The stored answer of one decision with an idempotency key.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Keyed {
    /// Hash of the idempotency key.
    pub key: u128,
    /// True if `key` is masked with the merged id that the call has named. A further merge must not mask it again.
    pub is_scoped: bool,
    /// Hash of the request body.
    pub body: u64,
    /// Time when the key expires.
    pub until: Timestamp,
    /// The id of the decision.
    pub decision: DecisionId,
    /// The time of the decision.
    pub at: Timestamp,
    /// The answer to the first call. It is in an `Arc`, because every change of a profile copies the profile.
    pub answer: Arc<FirstAnswer>,
}

impl Keyed {
    /// Returns the bytes that the answer counts against limits: an upper bound on its size in memory and when decoded.
    pub(crate) fn bytes(&self) -> u64 {
        (size_of::<Keyed>() + self.answer.bytes()) as u64
    }
}

/// A profile's stored answers for retries, oldest first, with their total size.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyedCalls {
    calls: Vec<Keyed>,
    bytes: u64,
}

impl KeyedCalls {
    /// Appends a stored answer.
    pub(crate) fn push(&mut self, keyed: Keyed) {
        self.bytes += keyed.bytes();
        self.calls.push(keyed);
    }

    /// Drops the answers whose keys have expired.
    pub(crate) fn lapse(&mut self, now: Timestamp) {
        let expired = self.calls.extract_if(.., |keyed| keyed.until <= now);
        self.bytes -= expired.map(|keyed| keyed.bytes()).sum::<u64>();
    }

    /// Returns the total bytes of the stored answers. O(1).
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
