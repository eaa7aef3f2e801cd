//! The values that a cluster is founded with, and that never change.

use std::hash::Hasher;

use bincode::{Decode, Encode};
use proffer_engine::keys::ShardId;
use proffer_engine::profile::slots::SlotKey;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Span;
use siphasher::sip::SipHasher13;

use crate::types::sharding::ShardMap;

/// The parameters that a cluster is created with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Founding {
    /// The secret key of the hash that maps customers to shards.
    pub secret: [u8; 16],
    /// Number of shards at the start. The shard map has the current number.
    pub shards: u16,
    /// The restore that created this cluster from a backup, if any. A restored cluster is distinct from the one that the backup was taken from.
    pub restored: Option<Restored>,
}

/// The most recent restore of a cluster from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Restored {
    /// A random number drawn during the restore.
    pub number: u64,
    /// The time from taking the backup until restoring it. Changes made in this time are lost.
    pub lost: Span,
}

impl Founding {
    /// Creates the parameters of a new, empty cluster.
    pub fn new(secret: [u8; 16], shards: u16) -> Self {
        Founding { secret, shards, restored: None }
    }

    /// Returns the key that maps customers to hash slots.
    pub fn slot_key(&self) -> SlotKey {
        SlotKey(self.secret)
    }

    /// Returns the state that a shard's log starts from. A shard that is added later starts without slots.
    pub(crate) fn empty_shard(&self, shard: ShardId) -> ShardState {
        ShardState::holding(self.slot_key(), ShardMap::even(self.shards).slots_of(shard))
    }

    /// Returns the cluster's id, which distinguishes its nodes from other clusters'. As a SipHash-1-3 keyed with the
    /// secret, the id does not reveal the secret.
    pub fn cluster_id(&self) -> u128 {
        let half = |number: u8| {
            let mut hasher = SipHasher13::new_with_key(&self.secret);
            hasher.write(b"proffer cluster id");
            if let Some(restored) = self.restored {
                hasher.write_u64(restored.number);
            }
            hasher.write_u8(number);
            u128::from(hasher.finish())
        };
        half(0) << 64 | half(1)
    }
}
