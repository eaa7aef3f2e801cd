//! What nodes say to each other for the cluster's own sake, and the bytes of it. Versioned by the peers' protocol, like all they say.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::holdings::Grants;
use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::catalog::Command;
use proffer_engine::codec::{self, DecodeError};
use proffer_engine::keys::{CustomerId, OfferKey, Revision, ShardId, TenantId};
use proffer_engine::level::Level;
use proffer_engine::primitives::challenge::Versus;
use proffer_engine::profile::attributes::AttributeCounts;
use proffer_engine::profile::command::{Position, ShardOp};
use proffer_engine::profile::erasures::Erasure;
use proffer_engine::profile::experiment_tally::ExperimentTally;
use proffer_engine::profile::merging::{Arriving, MergeId, ProfileTransfer};
use proffer_engine::profile::trials::{ExperimentId, Slice};
use proffer_engine::profile::usage::Usage;
use tokio::time::Instant;

use super::failure::Failure;
use crate::catalogue::roster::{Configured, NodeInfo};
use crate::inbox::meta_request::LedgerRow;
use crate::inbox::shard_request::Held;
use crate::learning::{Counted, Mark};
use crate::lease::{Grant, Renew, Report};
use crate::raft::ReplicaSurvey;
use crate::requests::{Changed, Operation};
use crate::routing::consistent_snapshot::ToBackup;
use crate::routing::directory::LeadershipGossip;
use crate::routing::{Local, NodeRequest};
use crate::storage::identity::Reach;
use crate::types::error::Error;
use crate::types::group::Group;

/// One node to another.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Message {
    /// What the sender leads, and what it hears that others do.
    Leading(Vec<LeadershipGossip>),
    /// To whoever leads the shard.
    Shard(ShardId, ToShard),
    /// To whoever leads the meta group.
    Meta(ToMeta),
    /// To a node that the sender has no way to: these are the bytes of a message, which is none of this kind. Whoever has no way
    /// either says so; it goes through one node and not through another.
    Pass { to: u64, message: Vec<u8> },
    /// What is left of a group on the node that is asked.
    ReplicaSurvey(Group),
    /// To whoever leads the meta group: begin a shard anew.
    Recover(ToRecover),
    /// How far the sender's replicas have come, for good. Safe to lose.
    Reached(Vec<(u64, Reach)>),
    /// What others know that is later than these marks of what shards have counted.
    Learn(Vec<(ShardId, Mark)>),
    /// Whoever takes a backup wants a part of it.
    Backup(ToBackup),
    /// Somebody wants to know whether the cluster is well.
    Doctor(ToDoctor),
}

/// What an operator wants who wants a shard begun anew.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ToRecover {
    pub(crate) shard: ShardId,
    /// What the lost replicas alone knew may be lost. Without it nothing is done but telling what that may be.
    pub(crate) accept_loss: bool,
    /// Who wants it.
    pub(crate) by: String,
}

/// What a shard is asked on behalf of another node.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum ToShard {
    /// The ledger's totals. Safe to lose.
    Notice { generation: u64, messages: Vec<EscrowMessage>, booked: Vec<EscrowReport> },
    /// Commands of the cluster's own: fences, recalls.
    Order(Vec<ShardOp>),
    /// A share of a tenant's bulk write.
    Write { tenant: TenantId, ops: Vec<ShardOp> },
    /// What it holds of accounts.
    Held { tenant: TenantId, accounts: Vec<AccountId> },
    /// Whether any profile has an impression or outcome of an offer.
    History { tenant: TenantId, offer: OfferKey },
    /// Whom it has, part by part.
    Customers { tenant: TenantId, segment: Option<String>, part: u16 },
    /// What came of an experiment, or of a slice of it; with two models, of those that they score.
    Experiment { tenant: TenantId, experiment: ExperimentId, slice: Slice, versus: Option<Versus> },
    /// Seal a profile that is merged into another, and say what it holds.
    Seal { tenant: TenantId, customer: CustomerId, into: CustomerId, merge: MergeId },
    /// How far a profile is with a merge into it.
    Arrival { tenant: TenantId, customer: CustomerId, merge: MergeId },
    /// Count the types of a page of attributes.
    Attributes { tenant: TenantId, after: String },
    /// Return those of these names that a profile has.
    KnownNames { tenant: TenantId, names: Vec<String> },
    /// Return a tenant's use of the tables.
    Usage { tenant: TenantId },
    /// List erasures, part by part.
    Erasures { part: u8 },
}

/// What the meta group is asked on behalf of another node.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum ToMeta {
    /// A shard's totals. Safe to lose.
    Report { shard: ShardId, generation: u64, reports: Vec<EscrowReport> },
    /// Change the catalogue.
    Change(Vec<Command>),
    /// The ledger's side of an offer's accounts.
    Budget { tenant: TenantId, offer: OfferKey },
    /// A node joins, or has started again.
    Enroll(NodeInfo),
    /// A node has given up what it held of groups, through these replicas.
    Replace { disk: u128, given_up: BTreeMap<Group, u64> },
    /// A node says which feature level it can. Safe to lose.
    Able { disk: u128, level: Level },
    /// A group's leader says how its members stand. Safe to lose.
    Configured(Configured),
    /// What an operator wants.
    Operate(Operation),
    /// A node wants its catalogue lease renewed. Whoever does not lead passes it on, once.
    Renew { renew: Renew, relayed: bool },
    /// What has come into force on a node. Safe to lose.
    InForce(Report),
    /// When a revision is in force on every node that may decide.
    Everywhere(Revision),
    /// What shards were granted and have not counted.
    Grants,
}

/// The answer to a message.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Answer {
    /// It was heard.
    Heard,
    /// So many were applied.
    Applied(u64),
    /// What the shard holds.
    Held(Vec<Held>),
    /// Whether there is one.
    Seen(bool),
    /// What became of each change.
    Changed(Vec<Result<Changed, Failure>>),
    /// The ledger's rows.
    Rows(Vec<LedgerRow>),
    /// The node is of the cluster.
    Enrolled { node: u64, replica: u64 },
    /// It is refused for good, in words.
    Barred(String),
    /// Done, in words.
    Operated(String),
    /// The lease is renewed.
    Granted(Grant),
    /// What the other node answered: the bytes.
    Passed(Vec<u8>),
    /// What is left there, if anything.
    ReplicaSurvey(Option<ReplicaSurvey>),
    /// Some customers, and the part of the shard to go on with.
    Customers(Vec<CustomerId>, Option<u16>),
    /// What shards have counted, and whether there is more than fits.
    Learned(Vec<Counted>, bool),
    /// What came of an experiment.
    Experiment(ExperimentTally),
    /// What a sealed profile holds.
    ProfileTransfer(Box<ProfileTransfer>),
    /// How far the merge is; `None`: nobody knows of it.
    Arriving(Option<Arriving>),
    /// The group's state is kept as it stood at this entry.
    Cut(Position),
    /// Pieces of that state, and how many come after them.
    Pieces(Vec<Vec<u8>>, u64),
    /// How the node is.
    Condition(Condition),
    /// There is a mark in the group's log.
    Marked(Position),
    /// Hash of the state after a mark.
    Hash(u128),
    /// What shards were granted and have not counted.
    Grants(Grants),
    /// A page of attributes.
    Attributes(AttributeCounts),
    /// The names that are known.
    Names(Vec<String>),
    /// A tenant's use of the tables.
    Usage(Usage),
    /// Some erasures, and the part to go on with.
    Erasures(Vec<Erasure>, Option<u8>),
}

/// An answer's bytes.
pub(crate) fn encode_answer(answer: Result<Answer, Error>) -> Vec<u8> {
    codec::encode(&answer.map_err(|error| Failure::from(&error)))
}

/// What was answered.
pub(super) fn decode_answer(bytes: &[u8]) -> Result<Answer, Error> {
    let read: Result<Result<Answer, Failure>, DecodeError> = codec::decode("an answer of another node", bytes);
    match read {
        Ok(answer) => answer.map_err(Error::from),
        Err(error) => {
            tracing::warn!(%error, "another node's answer cannot be read");
            Err(Error::Unknown)
        }
    }
}

/// How a node is, by its own account.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Condition {
    /// Milliseconds by which its clock is ahead of cluster time; `None`: it does not know what time it is.
    pub clock_ahead_ms: Option<i64>,
    /// Bytes that are left on its disk; `None`: it has none, or cannot tell.
    pub free_bytes: Option<u64>,
    /// Why it cannot do what it is there for, if it cannot.
    pub trouble: Vec<String>,
}

/// What a node is asked for a diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ToDoctor {
    /// How it is.
    Condition,
    /// To who leads a group: write a mark into its log.
    Mark { group: Group },
    /// What its replica holds after that.
    Hash { group: Group, mark: Position },
}

impl NodeRequest for ToDoctor {
    fn message(self) -> Message {
        Message::Doctor(self)
    }

    async fn run(self, local: &Local, deadline: Instant) -> Result<Answer, Error> {
        match self {
            ToDoctor::Condition => {
                let lease = (!local.lease_holder.is_held()).then(|| local.lease_holder.refusal().to_string());
                Ok(Answer::Condition(Condition {
                    clock_ahead_ms: local.lease_holder.clock().own_ahead(),
                    free_bytes: local.disk.free_bytes(),
                    trouble: local.groups.trouble().into_iter().chain(lease).chain(local.memory.trouble()).collect(),
                }))
            }
            ToDoctor::Mark { group } => {
                let mark = local.groups.mark(group).await;
                mark.map(Answer::Marked).ok_or_else(|| Error::NotLed { reason: group.to_string() })
            }
            ToDoctor::Hash { group, mark } => {
                let hash = local.groups.hash_at(group, mark, deadline).await;
                hash.map(Answer::Hash).ok_or(Error::Expired)
            }
        }
    }
}
