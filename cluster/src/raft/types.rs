//! The openraft configuration, shared by all groups of the node.

use std::fmt;
use std::sync::{Arc, Mutex};

use bincode::{Decode, Encode};
use openraft::impls::leader_id_adv::LeaderId;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use proffer_engine::codec::{self, DecodeError};
use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::{Leader, Position};

use crate::catalog::command::{Command as MetaEntry, MetaOutcome};
use crate::storage::compression::{compress, decompress};
use crate::types::shard_command::Command as ShardEntry;

openraft::declare_raft_types!(
    /// The types that openraft uses. Entries are [`Proposal`]s, and a leader is a term and a replica, as in [`Leader`].
    pub(crate) Types:
        D = Proposal,
        R = Results,
        NodeId = u64,
        Node = ReplicaNode,
        AsyncRuntime = DeterministicRng<TokioRuntime>,
);

/// Openraft's id of a log entry: its index and the leader that wrote it.
pub(super) type LogId = openraft::LogId<LeaderId<u64, u64>>;
/// Openraft's vote type.
pub(super) type Vote = openraft::Vote<LeaderId<u64, u64>>;
/// A membership configuration with its position in the log.
pub(super) type StoredMembership = openraft::StoredMembership<LeaderId<u64, u64>, Membership>;
/// A group's membership configuration.
pub(super) type Membership = openraft::Membership<u64, ReplicaNode>;
/// Openraft's log entry type.
pub(super) type Entry = openraft::type_config::alias::EntryOf<Types>;
/// The payload of a log entry.
pub(super) type Payload = openraft::EntryPayload<Proposal, Membership>;
/// Openraft's snapshot metadata type.
pub(super) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// The node that hosts a replica. It has no address, because addresses change and stored configurations do not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaNode {
    /// The node's id.
    pub node: u64,
}

impl fmt::Display for ReplicaNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.node)
    }
}

/// The kind of state machine that a group runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Kind {
    Meta,
    Shard,
}

/// The commands of one entry.
#[derive(Clone, Debug)]
pub(crate) enum Commands {
    Meta(Vec<MetaEntry>),
    Shard(Vec<ShardEntry>),
}

impl Commands {
    /// Returns an empty list of commands for this kind of group. Such an entry is a mark (see `marks`).
    pub(super) fn none(kind: Kind) -> Self {
        match kind {
            Kind::Meta => Commands::Meta(Vec::new()),
            Kind::Shard => Commands::Shard(Vec::new()),
        }
    }

    pub(super) fn is_none(&self) -> bool {
        match self {
            Commands::Meta(commands) => commands.is_empty(),
            Commands::Shard(commands) => commands.is_empty(),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Commands::Meta(commands) => codec::encode(commands),
            Commands::Shard(commands) => compress(&codec::encode(commands)),
        }
    }

    pub(super) fn decode(kind: Kind, bytes: &[u8]) -> Result<Self, DecodeError> {
        match kind {
            Kind::Meta => codec::decode("meta commands", bytes).map(Commands::Meta),
            Kind::Shard => codec::decode("shard commands", &decompress(bytes)?).map(Commands::Shard),
        }
    }
}

/// The results of applying an entry, one per command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Results {
    /// The entry was internal to openraft and held no commands.
    None,
    Meta(Vec<MetaOutcome>),
    Shard(Vec<Outcome>),
}

/// A command of one kind of group. openraft has one entry type for all groups, so this trait converts to and from it.
pub(crate) trait GroupCommand: Sized + Send + Sync + 'static {
    /// The result of applying one command.
    type Outcome: Send + 'static;

    fn into_entry(commands: Vec<Self>) -> Commands;
    fn outcomes(results: Results) -> Vec<Self::Outcome>;
}

impl GroupCommand for MetaEntry {
    type Outcome = MetaOutcome;

    fn into_entry(commands: Vec<Self>) -> Commands {
        Commands::Meta(commands)
    }

    fn outcomes(results: Results) -> Vec<MetaOutcome> {
        if let Results::Meta(outcomes) = results { outcomes } else { Vec::new() }
    }
}

impl GroupCommand for ShardEntry {
    type Outcome = Outcome;

    fn into_entry(commands: Vec<Self>) -> Commands {
        Commands::Shard(commands)
    }

    fn outcomes(results: Results) -> Vec<Outcome> {
        if let Results::Shard(outcomes) = results { outcomes } else { Vec::new() }
    }
}

/// An entry's commands, encoded once for storage and replication. The proposing replica also keeps them decoded.
#[derive(Clone)]
pub(crate) struct Proposal {
    encoded: Arc<[u8]>,
    /// The decoded commands, until they are applied. Freeing them then is cheap, because they are still in the cache.
    proposed: Option<Arc<Mutex<Option<Commands>>>>,
}

impl Proposal {
    pub(super) fn new(commands: Commands) -> Self {
        Proposal { encoded: commands.encode().into(), proposed: Some(Arc::new(Mutex::new(Some(commands)))) }
    }

    /// Wraps encoded commands that were read from the log or received from another replica.
    pub(super) fn received(encoded: &[u8]) -> Self {
        Proposal { encoded: encoded.into(), proposed: None }
    }

    pub(super) fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// Returns the commands, decoding them unless this replica proposed them.
    pub(super) fn commands(self, kind: Kind) -> Result<Commands, DecodeError> {
        let proposed = self.proposed.and_then(|kept| kept.lock().expect("no holder panics").take());
        proposed.map_or_else(|| Commands::decode(kind, &self.encoded), Ok)
    }
}

impl PartialEq for Proposal {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.encoded.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Converts openraft's leader id to the engine's.
pub(super) fn leader_of(id: LeaderId<u64, u64>) -> Leader {
    Leader { term: id.term, replica: id.node_id }
}

/// Converts the engine's leader id to openraft's.
pub(super) fn leader_id(leader: Leader) -> LeaderId<u64, u64> {
    LeaderId { term: leader.term, node_id: leader.replica }
}

/// Converts openraft's log id to the engine's position.
pub(super) fn position_of(id: &LogId) -> Position {
    Position { leader: leader_of(id.leader_id), index: id.index }
}
