//! The cluster's internal messages between nodes, and their encoding. Versioned by the peer protocol, like all messages between nodes.

use bincode::{Decode, Encode};
use proffer_engine::codec;
use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::profile::command::Position;
use proffer_engine::profile::records::LogOffset;

use crate::decision_log::Stream;
use crate::decision_log::reading::StreamAnswer;
use crate::delivery::{DaysReport, DeliveryReport};
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::shard_request::{ShardAnswer, ShardRequest};
use crate::learning::{Counted, Mark};
use crate::raft::ReplicaSurvey;
use crate::requests::{Decided, Progress};
use crate::routing::directory::LeadershipGossip;
use crate::routing::{PeerCall, ToLeader, ToNode};
use crate::storage::identity::Reach;
use crate::traces::{KeptTrace, TraceSummary};
use crate::types::error::Error;
use crate::types::group::Group;

/// A message from one node to another.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Message {
    /// The groups that the sender leads, and the announcements that it has heard from other nodes.
    Leading(Vec<LeadershipGossip>),
    /// A request to the shard's leader.
    Shard(ShardId, ShardRequest),
    /// A request to the meta group's leader.
    Meta(MetaRequest),
    /// An encoded message to pass on, from a sender that has no link to its recipient. A message passes through one relay at most.
    Relay { to: Recipient, message: Vec<u8> },
    /// A request to the receiving node itself.
    Node(ToNode),
    /// Asks the meta group's leader to re-create a shard by forced recovery.
    Recover(ToRecover),
    /// The log positions that the sender's replicas have made durable. The message is safe to lose.
    Reached(Vec<(u64, Reach)>),
    /// Asks for the shard tallies that are newer than the given versions.
    Learn(Vec<(ShardId, Mark)>),
    /// A request to the leader of any group.
    Leader(Group, ToLeader),
    /// A client's call about a customer, to the leader of the customer's shard.
    Call(ShardId, PeerCall),
    /// Fetches a large answer by the number from [`PeerAnswer::Kept`].
    Fetch(u64),
}

/// The recipient of a relayed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Recipient {
    /// The node with this id.
    Node(u64),
    /// The leader of this group, as known to the relay node.
    Leader(Group),
}

/// An operator's request to re-create a shard by forced recovery.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ToRecover {
    pub(crate) shard: ShardId,
    /// True to accept losing data that only the lost replicas had. If false, the possible loss is only reported.
    pub(crate) accept_loss: bool,
    /// The name of whoever requested the recovery.
    pub(crate) by: String,
}

/// A node's answer to a [`Message`].
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum PeerAnswer {
    /// The message was received.
    Heard,
    /// The answer of the meta group.
    Meta(MetaAnswer),
    /// The state of the node's replica of a group, for a forced recovery; `None` if the node has no replica.
    ReplicaSurvey(Option<ReplicaSurvey>),
    /// The shards' tallies, and true if more tallies remain than fit into the answer.
    Learned(Vec<Counted>, bool),
    /// The leader has captured the group's state for a backup, at this log position.
    Cut {
        node: u64,
        position: Position,
    },
    /// Pieces of a state that was captured for a backup, and the number of pieces that remain.
    Pieces(Vec<Vec<u8>>, u64),
    /// The node's health.
    Condition(Condition),
    /// The log position of a new mark: an entry after which replicas hash their state for comparison.
    Marked(Position),
    /// The hash of a replica's state at the requested log position.
    Hash(u128),
    /// The answer of a shard.
    Shard(ShardAnswer),
    /// The decision for a client's call, with the revision of the catalog that renders it.
    Decided(Box<Decided<Revision>>),
    /// The answer to a client's call other than a decision, with the leader's catalog revision.
    Called(ShardAnswer, Revision),
    /// The traces of a profile.
    Traces(Vec<KeptTrace>),
    /// The answer is too large for the control lane. [`Message::Fetch`] retrieves it by this number.
    Kept(u64),
    /// Summaries of a tenant's newest traces.
    TraceSummaries(Vec<TraceSummary>),
    /// The node's delivery statistics: the results of sampled decisions, by offer.
    Delivery(DeliveryReport),
    Days(DaysReport),
    /// The URL of the node's Studio, if it serves one.
    Console(Option<String>),
    /// The progress of a group's replicas.
    Progress(Progress),
    /// Records of the decision log, with a catalog revision that knows their keys.
    Log(StreamAnswer, Revision),
    /// A segment of a stream, with its first position.
    LogSegment(Option<(LogOffset, Vec<u8>)>),
    /// True if the node still copies records from other nodes.
    IsCopyingLog(bool),
    /// The streams that only the answering node has, with their ends.
    UnreplicatedLog(Vec<(Stream, LogOffset)>),
}

impl TryFrom<PeerAnswer> for ShardAnswer {
    type Error = ();

    fn try_from(answer: PeerAnswer) -> Result<Self, ()> {
        if let PeerAnswer::Shard(answer) = answer { Ok(answer) } else { Err(()) }
    }
}

impl TryFrom<PeerAnswer> for MetaAnswer {
    type Error = ();

    fn try_from(answer: PeerAnswer) -> Result<Self, ()> {
        if let PeerAnswer::Meta(answer) = answer { Ok(answer) } else { Err(()) }
    }
}

/// Encodes an answer, or an error, for sending to another node.
pub(crate) fn encode_answer(answer: Result<PeerAnswer, Error>) -> Vec<u8> {
    codec::encode(&answer)
}

/// Decodes another node's answer or error. Unreadable bytes give [`Error::Unknown`].
pub(super) fn decode_answer(bytes: &[u8]) -> Result<PeerAnswer, Error> {
    codec::decode("an answer of another node", bytes).unwrap_or_else(|error| {
        tracing::warn!(%error, "could not decode another node's answer; check that all nodes run compatible releases");
        Err(Error::Unknown)
    })
}

/// A node's health, as reported by the node itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Condition {
    /// Milliseconds by which the node's clock is ahead of cluster time; `None` if it does not know cluster time.
    pub clock_ahead_ms: Option<i64>,
    /// The free space on the node's disk, in bytes; `None` if it has no disk or cannot tell.
    pub free_bytes: Option<u64>,
    /// The problems that keep the node from doing its work, and the violated invariants that it has found.
    pub trouble: Vec<String>,
}
