//! Proposing commands to a group's log. This is the only way to change replicated state.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_engine::profile::command::{Leader, Position};
use proffer_engine::profile::store::shard::ShardState;
use tokio::sync::watch;

use super::BoxFuture;
use super::offload::{self, Offload, Pool};

/// The result of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposed<R> {
    /// The entry is durable and applied. Holds one result per command, in order.
    Applied(Committed<R>),
    /// Nothing was or will be written, because this replica is not the expected leader. Holds the replica's current
    /// leadership, if it leads.
    Refused(Option<Leader>),
    /// Nothing was or will be written, although the expected leader leads: the disk is full, or the node is closing.
    NotApplied(String),
    /// The entry may have been applied, may be applied later, or may never be applied.
    Unknown,
}

/// An applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed<R> {
    /// The position of the entry in the log.
    pub position: Position,
    /// The result of applying each command.
    pub results: Vec<R>,
}

/// A group's log, as its leader sees it.
///
/// Contract, held by every adapter and checked by `testing::propose_conformance`:
/// * the commands of one call become one entry: applied wholly, in order, or not at all, and at most once;
/// * entries are applied one at a time, at positions that rise strictly, on every replica the same;
/// * `Applied` is answered after the entry is durable (as the configuration understands it) *and* applied here; the position's
///   leader is the `expected` one;
/// * `Refused` and `NotApplied` prove that nothing was or will be written; everything that cannot prove it is `Unknown`;
/// * a call whose future is dropped counts as `Unknown`;
/// * [`Propose::leader`] names this replica while it leads, and nobody otherwise: who leads elsewhere is not for the state machine
///   to know. A proposal under another leader than the current one is never `Applied`, though an entry written before the leader
///   changed may still be applied under its own;
/// * [`Propose::may_read`] is looked at before the state is read for an answer that takes nothing;
/// * [`Propose::confirm`] says `true` only if no other replica was elected before it was called.
///
/// Adapters: `raft` (replicas on several nodes, or on one), and the doubles in `testing`.
pub trait Propose<C, R>: Send + Sync + 'static {
    /// Proposes `commands` as one entry, provided `expected` leads.
    fn propose(&self, commands: Vec<C>, expected: Leader) -> BoxFuture<'_, Proposed<R>>;

    /// Returns a watch of this replica's current leadership, which is `None` while the replica does not lead.
    fn leader(&self) -> watch::Receiver<Option<Leader>>;

    /// Returns the reason that the log currently accepts no proposals. Proposals in flight may still complete.
    fn stuck(&self) -> Option<String>;

    /// Returns true if this replica's state, while it leads, is certain to be the newest.
    fn may_read(&self) -> bool;

    /// Resolves to true if a quorum confirms that this replica still led after this call began. Relies on no clock. May
    /// resolve to false even though the replica leads.
    fn confirm(&self) -> BoxFuture<'_, bool>;
}

/// The state machine under a group's log, as an adapter sees it.
///
/// Contract: called for one entry at a time, in log order, each entry once. [`Gone`] means that the machine did not (or may not)
/// apply it: the adapter calls it no more, answers `Unknown` for what was under way and `NotApplied` from then on; whoever
/// owns the machine recovers it from snapshot and log, and makes a new adapter.
pub trait Machine<C, R>: Send + Sync + 'static {
    /// Applies an entry.
    fn apply(&self, position: Position, commands: Vec<C>) -> BoxFuture<'_, Result<Vec<R>, Gone>>;
}

/// The state machine has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the replica has stopped; the node restarts it if it is still needed, so no action is needed unless this persists"
)]
pub struct Gone;

/// The pieces of a state, each encoded when it is taken.
pub type Encoding<'a> = Box<dyn Iterator<Item = Vec<u8>> + Send + 'a>;

/// A state that can be encoded as byte chunks.
pub trait Captured: Send + Sync {
    /// Encodes the state one piece at a time, so that a large state is never in memory twice.
    fn encode(&self) -> Encoding<'_>;
}

/// Pieces that are encoded already.
impl Captured for Vec<Vec<u8>> {
    fn encode(&self) -> Encoding<'_> {
        Box::new(self.iter().cloned())
    }
}

impl Captured for ShardState {
    fn encode(&self) -> Encoding<'_> {
        Box::new(self.encode_chunks())
    }
}

/// A captured state. It is encoded off the threads that make decisions.
pub type Pieces = Box<dyn Captured>;

/// The pieces of a snapshot that is still on disk.
pub struct StoredPieces {
    pieces: Box<dyn Iterator<Item = io::Result<Vec<u8>>> + Send + Sync>,
    offload: Arc<dyn Offload>,
}

impl StoredPieces {
    /// Wraps an iterator that blocks while it reads each piece.
    pub fn new(
        pieces: impl Iterator<Item = io::Result<Vec<u8>>> + Send + Sync + 'static,
        offload: Arc<dyn Offload>,
    ) -> Self {
        StoredPieces { pieces: Box::new(pieces), offload }
    }

    /// Returns what `decode` makes of the pieces. It runs off the threads that make decisions, and gets one piece at a time,
    /// so a large state is never in memory twice.
    ///
    /// # Errors
    /// A piece cannot be read.
    pub async fn read<T: Send + 'static>(
        self,
        decode: impl FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> T + Send + 'static,
    ) -> io::Result<T> {
        let StoredPieces { pieces, offload } = self;
        let read = move || {
            let mut failure = None;
            let decoded = decode(&mut pieces.map_while(|piece| piece.map_err(|error| failure = Some(error)).ok()));
            failure.map_or(Ok(decoded), Err)
        };
        offload::call(&*offload, Pool::Bulk, read).await.map_err(io::Error::other)?
    }
}

/// A state machine that can export its state and install another replica's state, as replication requires.
///
/// Contract: as [`Machine`]; all calls come one at a time, and between two entries.
pub trait Replicated<C, R>: Machine<C, R> {
    /// Captures the current state, to be encoded later.
    fn share(&self) -> BoxFuture<'_, Result<Pieces, Gone>>;

    /// Replaces the state with the one encoded in `pieces`, which has applied every entry up to `position`.
    fn install(&self, position: Position, pieces: StoredPieces) -> BoxFuture<'_, Result<(), InstallError>>;

    /// Announces a snapshot at `position`, the last applied entry. The snapshot is written once the result has resolved.
    /// The machine uses this to save what it derives from entries and does not keep in its state.
    fn prepare_snapshot(&self, _position: Position) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Signals that the log has stopped for good. The state machine's owner must then recover the machine.
    fn abandon(&self, reason: &str);

    /// Returns the gauge to which the machine adds the time that its commands take. By default, they take none.
    fn replay_time(&self) -> ReplayTime {
        ReplayTime::default()
    }
}

/// The time that the commands since a group's last snapshot took to run. A restart needs about as long to replay them.
#[derive(Clone, Debug, Default)]
pub struct ReplayTime(Arc<Mutex<CommandTimes>>);

#[derive(Debug, Default)]
struct CommandTimes {
    total: Duration,
    /// The time since the last [`ReplayTime::take_recent`].
    recent: Duration,
}

impl ReplayTime {
    /// Adds the time of some commands.
    pub fn add(&self, took: Duration) {
        let CommandTimes { total, recent } = &mut *self.0.lock().expect("no holder panics");
        (*total, *recent) = (*total + took, *recent + took);
    }

    /// Returns the sum.
    pub fn total(&self) -> Duration {
        self.0.lock().expect("no holder panics").total
    }

    /// Returns the time that was added since the previous call.
    pub fn take_recent(&self) -> Duration {
        std::mem::take(&mut self.0.lock().expect("no holder panics").recent)
    }

    /// Subtracts the time of the commands that a new snapshot covers.
    pub fn subtract(&self, covered: Duration) {
        let total = &mut self.0.lock().expect("no holder panics").total;
        *total = total.saturating_sub(covered);
    }
}

/// The reason that a state was not installed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The state machine has stopped.
    #[error(transparent)]
    Gone(#[from] Gone),
    /// A piece cannot be read from disk.
    #[error(transparent)]
    Disk(#[from] io::Error),
    /// The pieces cannot be decoded as a state.
    #[error("{0}")]
    Unreadable(String),
}
