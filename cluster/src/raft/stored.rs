//! The encoding of a replica's entries, votes and configurations. It does not depend on openraft's own types.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{BorrowDecode, Decode, Encode};
use openraft::entry::RaftEntry;
use openraft::impls::leader_id_adv::LeaderId;
use proffer_engine::codec::{self, DecodeError};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::profile::command::{Leader, Position};

use super::types::{
    Entry, LogId, Membership, Payload, Proposal, ReplicaNode, SnapshotMeta, StoredMembership, Vote, leader_id,
    leader_of, position_of,
};
use crate::storage::identity::Reach;

/// The payload of a stored log entry. The leader that wrote the entry precedes it, and the log record holds the index.
#[derive(Debug, PartialEq, Encode, BorrowDecode)]
enum PayloadBytes<'a> {
    /// The empty entry with which a leader starts its term.
    Blank,
    /// An encoded list of commands.
    Commands(&'a [u8]),
    /// A membership configuration of the group.
    Members(Members),
}

/// A stored configuration: the voters (two sets during a change), and the node of each member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Members {
    voters: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, ReplicaNode>,
}

/// A Raft vote, as it is stored and sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct VoteBytes {
    leader: Leader,
    committed: bool,
}

/// The stored form of a [`Head`].
#[derive(Encode, Decode)]
struct HeadBytes {
    vote: Option<VoteBytes>,
    /// Position of the last entry that was purged.
    purged: Option<Position>,
}

/// A replica's vote and its last purged entry, stored as a small record in the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Head {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<LogId>,
}

/// The stored form of a snapshot's metadata.
#[derive(Encode, Decode)]
struct MetaBytes {
    last: Option<Position>,
    members_at: Option<Position>,
    members: Members,
}

impl Head {
    /// Returns the progress of a replica that has this vote, and whose log ends at `last`.
    pub(super) fn reach(&self, last: Option<Position>) -> Reach {
        let vote = self.vote.map(|vote| leader_of(vote.leader_id)).max(last.map(|last| last.leader));
        Reach { vote: vote.unwrap_or_default(), last }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        codec::encode(&HeadBytes {
            vote: self.vote.as_ref().map(VoteBytes::from),
            purged: self.purged.as_ref().map(position_of),
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let HeadBytes { vote, purged } = codec::decode("a replica's vote", bytes)?;
        Ok(Head { vote: vote.map(Vote::from), purged: purged.map(log_id_of) })
    }
}

impl From<&Vote> for VoteBytes {
    fn from(vote: &Vote) -> Self {
        let LeaderId { term, node_id } = vote.leader_id;
        VoteBytes { leader: Leader { term, replica: node_id }, committed: vote.committed }
    }
}

impl From<VoteBytes> for Vote {
    fn from(bytes: VoteBytes) -> Self {
        Vote { leader_id: leader_id(bytes.leader), committed: bytes.committed }
    }
}

impl From<&Membership> for Members {
    fn from(membership: &Membership) -> Self {
        Members {
            voters: membership.get_joint_config().clone(),
            nodes: membership.nodes().map(|(replica, host)| (*replica, *host)).collect_by_insert(),
        }
    }
}

impl Members {
    fn into_membership(self) -> Result<Membership, DecodeError> {
        if self.voters.is_empty() && self.nodes.is_empty() {
            return Ok(Membership::default());
        }
        let Members { voters, nodes } = self;
        Membership::new(voters, nodes).map_err(|error| DecodeError::new("a group's membership", error.to_string()))
    }
}

/// Converts a position to openraft's log id.
pub(super) fn log_id_of(position: Position) -> LogId {
    LogId::new(leader_id(position.leader), position.index)
}

/// Encodes a log entry for storage.
pub(super) fn encode_entry(entry: &Entry) -> Vec<u8> {
    let payload = match &entry.payload {
        Payload::Blank => PayloadBytes::Blank,
        Payload::Normal(proposal) => PayloadBytes::Commands(proposal.encoded()),
        Payload::Membership(membership) => PayloadBytes::Members(membership.into()),
    };
    codec::encode(&(position_of(&entry.log_id).leader, payload))
}

/// Decodes the stored log entry at `index`.
///
/// # Errors
/// If the bytes are not a valid entry.
pub(super) fn decode_entry(index: u64, bytes: &[u8]) -> Result<Entry, DecodeError> {
    let (leader, payload): (Leader, PayloadBytes) = codec::decode_borrowed("log entry", bytes)?;
    let payload = match payload {
        PayloadBytes::Blank => Payload::Blank,
        PayloadBytes::Commands(encoded) => Payload::Normal(Proposal::received(encoded)),
        PayloadBytes::Members(members) => Payload::Membership(members.into_membership()?),
    };
    Ok(Entry::new(LogId::new(leader_id(leader), index), payload))
}

/// Encodes a snapshot's metadata.
pub(super) fn encode_meta(meta: &SnapshotMeta) -> Vec<u8> {
    codec::encode(&MetaBytes {
        last: meta.last_log_id.as_ref().map(position_of),
        members_at: meta.last_membership.log_id().as_ref().map(position_of),
        members: meta.last_membership.membership().into(),
    })
}

/// Decodes a snapshot's metadata.
///
/// # Errors
/// If the bytes are not valid metadata.
pub(super) fn decode_meta(bytes: &[u8]) -> Result<SnapshotMeta, DecodeError> {
    let MetaBytes { last, members_at, members } = codec::decode("a snapshot's description", bytes)?;
    Ok(SnapshotMeta {
        last_log_id: last.map(log_id_of),
        last_membership: StoredMembership::new(members_at.map(log_id_of), members.into_membership()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: Leader = Leader { term: 7, replica: 300 };

    fn entry(payload: Payload) -> Entry {
        Entry::new(LogId::new(leader_id(LEADER), 9), payload)
    }

    fn members() -> Membership {
        Membership::new(
            vec![[1, 2].into()],
            BTreeMap::from([(1, ReplicaNode { node: 4 }), (2, ReplicaNode { node: 5 })]),
        )
        .unwrap()
    }

    #[test]
    fn entries_are_stored_as_ever() {
        let golden: [(Payload, &[u8]); 3] = [
            (Payload::Blank, &[0]),
            (Payload::Normal(Proposal::received(&[8, 9])), &[1, 2, 8, 9]),
            (Payload::Membership(members()), &[2, 1, 2, 1, 2, 2, 1, 4, 2, 5]),
        ];
        for (payload, bytes) in golden {
            let expected = [&[7, 251, 44, 1][..], bytes].concat();
            assert_eq!(encode_entry(&entry(payload.clone())), expected);
            assert_eq!(decode_entry(9, &expected).unwrap(), entry(payload));
            assert!(decode_entry(9, &expected[..expected.len() - 1]).is_err());
        }
    }

    #[test]
    fn heads_and_descriptions_are_stored_as_ever() {
        let vote = Vote { leader_id: leader_id(LEADER), committed: true };
        let head = Head { vote: Some(vote), purged: Some(LogId::new(leader_id(LEADER), 3)) };
        assert_eq!(head.encode(), [1, 7, 251, 44, 1, 1, 1, 7, 251, 44, 1, 3]);
        assert_eq!(Head::decode(&head.encode()).unwrap(), head);
        assert_eq!(Head::default().encode(), [0, 0]);
        let at = LogId::new(leader_id(LEADER), 3);
        let meta = SnapshotMeta { last_log_id: Some(at), last_membership: StoredMembership::new(Some(at), members()) };
        let bytes = encode_meta(&meta);
        assert_eq!(bytes, [1, 7, 251, 44, 1, 3, 1, 7, 251, 44, 1, 3, 1, 2, 1, 2, 2, 1, 4, 2, 5]);
        assert_eq!(decode_meta(&bytes).unwrap(), meta);
    }
}
