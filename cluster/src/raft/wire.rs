//! Messages between replicas. They do not depend on openraft's own types, and the peer protocol versions them.

use bincode::{Decode, Encode};
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use proffer_engine::codec::DecodeError;
use proffer_engine::profile::command::Position;

use super::parts::Fragments;
use super::stored::{VoteBytes, decode_entry, encode_entry, log_id_of};
use super::types::{Entry, LogId, Types, Vote, position_of};

/// A request from one replica to another.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum RaftMessage {
    /// Carries entries and the commit index. Without entries, it is a heartbeat.
    Append(Append),
    /// Requests a vote.
    Vote(Ballot),
    /// Asks whether the receiver would grant a vote, without starting a new term.
    PreVote(Ballot),
    /// Transfers leadership to the replica `to`.
    Transfer { from: VoteBytes, to: u64, last: Option<Position> },
    /// A part of a snapshot.
    Snapshot(SnapshotPart),
}

/// A Raft leader's request that a replica append log entries. Without entries, the request is a heartbeat.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Append {
    vote: VoteBytes,
    previous: Option<Position>,
    /// Index of the first entry.
    first: u64,
    entries: Vec<Vec<u8>>,
    committed: Option<Position>,
}

/// The body of a vote or pre-vote request.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Ballot {
    vote: VoteBytes,
    last: Option<Position>,
    /// The vote of the leader that has handed its leadership to the candidate, if any.
    transfer_from: Option<VoteBytes>,
}

/// One part of a snapshot. Each part is acknowledged before the next is sent, which bounds memory on both sides.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct SnapshotPart {
    /// The sender's vote.
    pub(super) vote: VoteBytes,
    /// The snapshot's metadata, encoded.
    pub(super) meta: Vec<u8>,
    /// The part number, starting at 0.
    pub(super) number: u64,
    pub(super) fragments: Fragments,
}

/// A replica's answer to a [`RaftMessage`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum RaftAnswer {
    Append(Appended),
    Vote {
        vote: VoteBytes,
        granted: bool,
        last: Option<Position>,
    },
    /// Acknowledges a leadership transfer, or gives the reason why it failed.
    Transfer(Result<(), String>),
    /// Acknowledges one part of a snapshot, and asks for the next.
    Part,
    /// The snapshot is installed, or refused by a newer vote.
    Installed(VoteBytes),
    /// The replica cannot answer now; the sender tries again later.
    Failed(String),
}

/// The result of an append request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Appended {
    /// The replica's log matches the leader's up to this entry.
    Through(Option<Position>),
    /// The replica lacks this entry, which precedes those of the request. The leader then searches for the last common one.
    Conflict(Position),
    /// The replica knows a newer leader.
    HigherVote(VoteBytes),
}

fn position(id: &Option<LogId>) -> Option<Position> {
    id.as_ref().map(position_of)
}

impl Append {
    pub(super) fn new(request: &AppendEntriesRequest<Types>) -> Self {
        Append {
            vote: (&request.vote).into(),
            previous: position(&request.prev_log_id),
            first: request.entries.first().map_or(0, RaftEntry::index),
            entries: request.entries.iter().map(encode_entry).collect(),
            committed: position(&request.leader_commit),
        }
    }

    /// Converts to openraft's request, after checking what openraft assumes: the entries are consecutive, and none is
    /// from a later leader than the sender.
    pub(super) fn read(self) -> Result<AppendEntriesRequest<Types>, DecodeError> {
        let wrong = |reason: &str| Err(DecodeError::new("entries from another replica", reason.to_owned()));
        let expected = self.previous.map_or(0, |previous| previous.index.saturating_add(1));
        if !self.entries.is_empty() && self.first != expected {
            return wrong("the entries do not continue from the previous index; report this as a bug");
        }

        let entries = (self.first..).zip(&self.entries).map(|(index, bytes)| decode_entry(index, bytes));
        let entries: Vec<Entry> = entries.collect::<Result<_, _>>()?;

        let vote = Vote::from(self.vote);
        let mut before = self.previous.map(log_id_of).map(|previous| previous.leader_id);
        for entry in &entries {
            let leader = Some(entry.log_id.leader_id);
            if leader < before || leader > Some(vote.leader_id) {
                return wrong("the entries' leader terms are out of order; report this as a bug");
            }
            before = leader;
        }

        Ok(AppendEntriesRequest {
            vote,
            prev_log_id: self.previous.map(log_id_of),
            entries,
            leader_commit: self.committed.map(log_id_of),
        })
    }
}

impl Appended {
    pub(super) fn new(result: &AppendResult<Types>) -> Self {
        match result {
            Ok(through) => Appended::Through(position(through)),
            Err(AppendError::Conflict { log_id, hint: _ }) => Appended::Conflict(position_of(log_id)),
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.into()),
        }
    }

    pub(super) fn read(self) -> AppendResult<Types> {
        match self {
            Appended::Through(through) => Ok(through.map(log_id_of)),
            Appended::Conflict(missing) => Err(AppendError::Conflict { log_id: log_id_of(missing), hint: None }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        }
    }
}

impl Ballot {
    pub(super) fn new(request: &VoteRequest<Types>) -> Self {
        Ballot {
            vote: (&request.vote).into(),
            last: position(&request.last_log_id),
            transfer_from: request.leadership_transfer_from.as_ref().map(VoteBytes::from),
        }
    }

    pub(super) fn read(self) -> VoteRequest<Types> {
        let mut request = VoteRequest::new(self.vote.into(), self.last.map(log_id_of));
        request.leadership_transfer_from = self.transfer_from.map(Vote::from);
        request
    }
}

impl RaftAnswer {
    pub(super) fn of_vote(response: &VoteResponse<Types>) -> Self {
        RaftAnswer::Vote {
            vote: (&response.vote).into(),
            granted: response.vote_granted,
            last: position(&response.last_log_id),
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::codec::{decode, encode};
    use proffer_engine::profile::command::Leader;

    use super::super::types::leader_id;
    use super::*;

    const LEADER: Leader = Leader { term: 7, replica: 300 };
    const AT: Position = Position { leader: LEADER, index: 9 };

    #[test]
    fn bytes_of_protocol_1() {
        let vote = VoteBytes::from(&Vote { leader_id: leader_id(LEADER), committed: true });
        let last = Some(AT);
        let append = Append { vote, previous: last, first: 10, entries: vec![vec![1, 2]], committed: None };
        let ballot = Ballot { vote, last, transfer_from: Some(vote) };
        let fragments = Fragments { list: vec![vec![5, 6], vec![7]], is_cut: true, is_last: false };
        let part = SnapshotPart { vote, meta: vec![3], number: 4, fragments };
        let messages: [(RaftMessage, &[u8]); 5] = [
            (RaftMessage::Append(append), &[0, 7, 251, 44, 1, 1, 1, 7, 251, 44, 1, 9, 10, 1, 2, 1, 2, 0]),
            (RaftMessage::Vote(ballot.clone()), &[1, 7, 251, 44, 1, 1, 1, 7, 251, 44, 1, 9, 1, 7, 251, 44, 1, 1]),
            (RaftMessage::PreVote(ballot), &[2, 7, 251, 44, 1, 1, 1, 7, 251, 44, 1, 9, 1, 7, 251, 44, 1, 1]),
            (
                RaftMessage::Transfer { from: vote, to: 300, last },
                &[3, 7, 251, 44, 1, 1, 251, 44, 1, 1, 7, 251, 44, 1, 9],
            ),
            (RaftMessage::Snapshot(part), &[4, 7, 251, 44, 1, 1, 1, 3, 4, 2, 2, 5, 6, 1, 7, 1, 0]),
        ];
        for (message, bytes) in messages {
            assert_eq!(encode(&message), bytes, "{message:?}");
            assert_eq!(decode::<RaftMessage>("message", bytes).unwrap(), message);
        }
        let answers: [(RaftAnswer, &[u8]); 9] = [
            (RaftAnswer::Append(Appended::Through(last)), &[0, 0, 1, 7, 251, 44, 1, 9]),
            (RaftAnswer::Append(Appended::Conflict(AT)), &[0, 1, 7, 251, 44, 1, 9]),
            (RaftAnswer::Append(Appended::HigherVote(vote)), &[0, 2, 7, 251, 44, 1, 1]),
            (RaftAnswer::Vote { vote, granted: true, last }, &[1, 7, 251, 44, 1, 1, 1, 1, 7, 251, 44, 1, 9]),
            (RaftAnswer::Transfer(Ok(())), &[2, 0]),
            (RaftAnswer::Transfer(Err("no".to_owned())), &[2, 1, 2, b'n', b'o']),
            (RaftAnswer::Part, &[3]),
            (RaftAnswer::Installed(vote), &[4, 7, 251, 44, 1, 1]),
            (RaftAnswer::Failed("no".to_owned()), &[5, 2, b'n', b'o']),
        ];
        for (answer, bytes) in answers {
            assert_eq!(encode(&answer), bytes, "{answer:?}");
            assert_eq!(decode::<RaftAnswer>("answer", bytes).unwrap(), answer);
        }
    }
}
