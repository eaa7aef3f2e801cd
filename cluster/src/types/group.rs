//! Identifiers of a cluster's Raft groups: one for the catalog, and one for each shard.

use std::fmt;

use bincode::{Decode, Encode};
use proffer_engine::keys::ShardId;

/// Identifies a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Group {
    /// The meta group, which replicates the catalog, the budget ledger and the cluster roster.
    Meta,
    /// The group that replicates one shard of customer profiles.
    Shard(ShardId),
}

impl Group {
    /// Returns the group's name in messages for operators.
    pub fn in_words(self) -> String {
        match self {
            Group::Meta => "the catalog".to_owned(),
            Group::Shard(shard) => format!("shard {}", shard.0),
        }
    }
}

impl From<ShardId> for Group {
    fn from(shard: ShardId) -> Self {
        Group::Shard(shard)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Group::Meta => f.write_str("meta"),
            Group::Shard(shard) => write!(f, "shard-{:02}", shard.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::codec;

    use super::*;

    #[test]
    fn golden_bytes() {
        for (group, bytes) in [(Group::Meta, vec![0]), (Group::Shard(ShardId(300)), vec![1, 251, 44, 1])] {
            assert_eq!(codec::encode(&group), bytes);
            assert_eq!(codec::decode::<Group>("group", &bytes).unwrap(), group);
        }
    }
}
