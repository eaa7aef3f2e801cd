//! The cluster's internal messages between nodes, and their encoding. Versioned by the peer protocol, like all messages between nodes.

use bincode::{Decode, Encode};
use proffer_engine::codec;
use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::profile::command::Position;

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
    /// The durable progress of the sender's replicas. Safe to lose.
    Reached(Vec<(u64, Reach)>),
    /// Asks for shard counts that are newer than these marks.
    Learn(Vec<(ShardId, Mark)>),
    /// A request to the leader of any group.
    Leader(Group, ToLeader),
    /// A client's call about a customer, to the leader of the customer's shard.
    Call(ShardId, PeerCall),
    /// Asks for the answer that is kept under this number.
    Fetch(u64),
}

/// The recipient of a relayed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Recipient {
    /// The node with this id.
    Node(u64),
    /// The node that the relay knows as the group's leader.
    Leader(Group),
}

/// An operator's request to re-create a shard by forced recovery.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ToRecover {
    pub(crate) shard: ShardId,
    /// Accepts the loss of data that only the lost replicas had. Without it, the request only reports what may be lost.
    pub(crate) accept_loss: bool,
    /// The name of whoever requested the recovery.
    pub(crate) by: String,
}

/// The answer to a message.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Answer {
    /// The message was received.
    Heard,
    /// The answer of the meta group.
    Meta(MetaAnswer),
    /// The survey of the node's replica, if it has one.
    ReplicaSurvey(Option<ReplicaSurvey>),
    /// The shards' counts, and whether there are more than fit in the answer.
    Learned(Vec<Counted>, bool),
    /// The leader has captured the group's state for a backup, at this log position.
    Cut {
        node: u64,
        position: Position,
    },
    /// Pieces of a captured state, and the number of pieces that remain.
    Pieces(Vec<Vec<u8>>, u64),
    /// The node's health.
    Condition(Condition),
    /// The position of the mark that was written to the group's log.
    Marked(Position),
    /// Hash of the state after a mark.
    Hash(u128),
    /// The answer of a shard.
    Shard(ShardAnswer),
    /// The decision for a client's call, with the revision of its view.
    Decided(Box<Decided<Revision>>),
    /// The answer to any other call of a client, with the revision of the leader's view.
    Called(ShardAnswer, Revision),
    /// The traces of a profile.
    Traces(Vec<KeptTrace>),
    /// The answer is too large for the control lane. It is kept under this number.
    Kept(u64),
    /// The newest traces of a tenant.
    TraceSummaries(Vec<TraceSummary>),
    /// The sums of sampled decisions.
    Delivery(DeliveryReport),
    Days(DaysReport),
    /// The URL of the node's console, if it serves one.
    Console(Option<String>),
    /// The progress of a group's replicas.
    Progress(Progress),
}

impl TryFrom<Answer> for ShardAnswer {
    type Error = ();

    fn try_from(answer: Answer) -> Result<Self, ()> {
        if let Answer::Shard(answer) = answer { Ok(answer) } else { Err(()) }
    }
}

impl TryFrom<Answer> for MetaAnswer {
    type Error = ();

    fn try_from(answer: Answer) -> Result<Self, ()> {
        if let Answer::Meta(answer) = answer { Ok(answer) } else { Err(()) }
    }
}

/// Encodes an answer, or an error, for sending to another node.
pub(crate) fn encode_answer(answer: Result<Answer, Error>) -> Vec<u8> {
    codec::encode(&answer)
}

/// Decodes an answer.
pub(super) fn decode_answer(bytes: &[u8]) -> Result<Answer, Error> {
    codec::decode("an answer of another node", bytes).unwrap_or_else(|error| {
        tracing::warn!(%error, "another node's answer cannot be read");
        Err(Error::Unknown)
    })
}

/// A node's health, as reported by the node itself.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Condition {
    /// The lead of the node's clock over cluster time, in milliseconds; `None` if it does not know cluster time.
    pub clock_ahead_ms: Option<i64>,
    /// The free space on the node's disk, in bytes; `None` if it has no disk or cannot tell.
    pub free_bytes: Option<u64>,
    /// The problems that keep the node from doing its work, and the violated invariants that it has found.
    pub trouble: Vec<String>,
}
