//! One replica of a group. It runs openraft, implements the propose port, and answers the other replicas.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::{Config, Raft, ReadPolicy, ServerState, SnapshotPolicy, StepDownPolicy};
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use proffer_engine::profile::command::{Leader, Position};
use tokio::sync::{Mutex as AsyncMutex, OnceCell, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::batching::Batching;
use super::force_recover::ReplicaSurvey;
use super::machine::{AnyStateMachine, RaftMachine, SnapshotStore};
use super::marks::Marks;
use super::network::{Carrier, Network};
use super::pace::Pace;
use super::receiving::Receiving;
use super::store::{Applied, Store};
use super::types::{
    Commands, GroupCommand, Kind, Proposal, ReplicaNode, Results, SnapshotMeta, StoredMembership, Types, leader_id,
    leader_of, position_of,
};
use crate::ports::entropy::Entropy;
use crate::ports::offload::{self, Offload};
use crate::ports::propose::{Committed, Pieces, Propose, Proposed, ReplayTime, StoredPieces};
use crate::ports::{BoxFuture, Ports};
use crate::storage::identity::Reach;
use crate::storage::log::{GroupId, Log};
use crate::storage::snapshots::{SnapshotError, Snapshots};
use crate::types::config::Durability;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{APPEND_ENTRIES_MAX, SNAPSHOT_INSTALL_MS};
use crate::types::remedy::REPLACE_OR_RESTORE;
use crate::types::task;
use crate::types::timing::Timing;

mod compaction;
mod heartbeats;

pub(super) type Running = Raft<Types, RaftMachine>;

/// The dependencies that a replica gets from its node.
#[derive(Clone)]
pub(crate) struct ReplicaPorts {
    pub(crate) log: Log,
    pub(crate) snapshots: Snapshots,
    pub(crate) offload: Arc<dyn Offload>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) carrier: Arc<dyn Carrier>,
    pub(crate) timing: Timing,
    /// The node's start time. All its leaders time their heartbeats from it, so that heartbeats share a network write.
    pub(crate) started: Instant,
    /// True if the last writes of a previous run may have been lost in a power failure.
    pub(crate) was_unsynced: bool,
    /// Limits the node to writing one snapshot at a time.
    pub(crate) building: Arc<AsyncMutex<()>>,
    /// Rate limit for the snapshots that the node sends.
    pub(crate) pace: Arc<Pace>,
}

impl ReplicaPorts {
    /// Opens the node's snapshots, and combines them with its open `log`.
    ///
    /// # Errors
    /// If the disk failed.
    pub(crate) async fn open(
        ports: &Ports,
        log: Log,
        carrier: Arc<dyn Carrier>,
        timing: Timing,
        was_unsynced: bool,
    ) -> Result<Self, String> {
        let Ports { disk, fatal, offload, entropy, .. } = ports.clone();
        let snapshots = offload::try_call(&*offload, move || Snapshots::open(disk, fatal)).await?;
        let started = Instant::now();
        let building = Arc::default();
        let pace = Arc::default();
        Ok(ReplicaPorts { log, snapshots, offload, entropy, carrier, timing, started, was_unsynced, building, pace })
    }

    /// Runs blocking `work` on the node's snapshots, on another thread.
    pub(super) async fn with_snapshots<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Snapshots) -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, String> {
        let snapshots = self.snapshots.clone();
        offload::try_call(&*self.offload, move || work(&snapshots)).await
    }
}

/// The state that a replica finds on disk.
pub(crate) struct Found {
    /// The replica's id.
    pub(crate) replica: u64,
    /// Metadata of the newest valid snapshot.
    pub(super) snapshot: Option<SnapshotMeta>,
    /// Log position of the state that the snapshot's pieces decode to.
    pub(crate) position: Position,
    /// The snapshot's pieces.
    pub(crate) pieces: Option<StoredPieces>,
    /// The size of the snapshot's file, in bytes.
    snapshot_bytes: u64,
}

/// A running replica. Dropping this value does not stop it; call [`Replica::end`].
pub(crate) struct Replica {
    pub(super) id: u64,
    pub(super) ports: ReplicaPorts,
    pub(super) snapshot_store: SnapshotStore,
    raft: OnceCell<Running>,
    store: OnceCell<Store>,
    applied: Arc<Applied>,
    marks: Arc<Marks>,
    pub(super) leader: watch::Sender<Option<Leader>>,
    /// Time when the replica was started from its on-disk state.
    pub(super) began: Instant,
    /// The time before which the replica neither votes nor campaigns, unless it is the only member. This protects a
    /// leader's read lease, which openraft forgets on a restart. A leadership transfer is still accepted.
    pub(super) silent_until: Instant,
    /// Arrival time of the last message from the replica's leader.
    last_contact: Mutex<Option<Instant>>,
    pub(super) receiving: AsyncMutex<Option<Receiving>>,
    /// True during a leadership transfer, when another replica may lead before this one's read lease expires.
    pub(super) is_leaving: AtomicBool,
    /// The index through which the log was last asked to be purged.
    purge_asked: AtomicU64,
    replay_time: ReplayTime,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Replica {
    /// Reads a replica's stored state from disk.
    ///
    /// # Errors
    /// If the data is unreadable, or a gap between snapshot and log shows that acknowledged entries were lost.
    pub(crate) async fn find(id: u64, ports: &ReplicaPorts) -> io::Result<Found> {
        let log = &ports.log;
        let group = GroupId(id);
        let store = snapshot_store(id, ports);
        let (snapshot, file) = store.load().await?.unzip();
        let last = snapshot.as_ref().and_then(|meta| meta.last_log_id);
        let bounds = log.bounds(group).filter(|bounds| bounds.next.is_some());
        let (first, next) = bounds.map_or((0, 0), |bounds| (bounds.first, bounds.next.unwrap_or(0)));

        if last.map_or(0, |last| last.index + 1) < first {
            return Err(io::Error::other(match last {
                None => {
                    format!(
                        "the log begins at entry {first}, and no valid snapshot covers the earlier entries; \
                         {REPLACE_OR_RESTORE}"
                    )
                }
                Some(last) => {
                    format!(
                        "the log begins at entry {first}, but the newest valid snapshot ends at entry {}; \
                         {REPLACE_OR_RESTORE}",
                        last.index
                    )
                }
            }));
        }

        if let (Some(last), Some(snapshot)) = (last, &snapshot)
            && next <= last.index
        {
            // Nobody else can have sent it: it was made here, after all that is in it was written here.
            let is_own = snapshot.last_membership.nodes().count() <= 1;
            match (log.durability(), ports.was_unsynced) {
                (Durability::Fsync, false) if is_own => {
                    return Err(io::Error::other(format!(
                        "a part of the write-ahead log is missing: the snapshot ends at entry {}, but the log ends \
                         before entry {next}; {REPLACE_OR_RESTORE}",
                        last.index
                    )));
                }
                (Durability::Fsync, false) => {}
                (Durability::Memory, _) | (_, true) => tracing::warn!(
                    replica = id,
                    snapshot = last.index,
                    next,
                    "a power loss truncated the unsynced log, so the replica continues from its snapshot; \
                     use --durability fsync to prevent this"
                ),
            }
        }

        let position = last.as_ref().map(position_of).unwrap_or_default();
        let snapshot_bytes = file.as_ref().map_or(0, |file| file.info.bytes);
        let pieces = file.map(|file| store.pieces_of(file));
        Ok(Found { replica: id, snapshot, position, pieces, snapshot_bytes })
    }

    /// Starts a replica whose machine holds the state in `found`. `first_members` initializes a new group.
    pub(crate) fn start(
        id: u64,
        machine: AnyStateMachine,
        found: Found,
        first_members: Option<BTreeMap<u64, ReplicaNode>>,
        ports: ReplicaPorts,
    ) -> Arc<Replica> {
        let snapshot_store =
            SnapshotStore { bytes: Arc::new(found.snapshot_bytes.into()), ..snapshot_store(id, &ports) };
        let replica = Arc::new(Replica {
            id,
            began: Instant::now(),
            silent_until: Instant::now() + silence(ports.timing),
            ports,
            snapshot_store,
            raft: OnceCell::new(),
            store: OnceCell::new(),
            applied: Arc::default(),
            marks: Arc::default(),
            leader: watch::Sender::new(None),
            last_contact: Mutex::default(),
            receiving: AsyncMutex::default(),
            is_leaving: AtomicBool::new(false),
            purge_asked: AtomicU64::new(0),
            replay_time: machine.replay_time(),
            tasks: Mutex::default(),
        });
        let task = task::spawn(Arc::clone(&replica).run(machine, found.snapshot, first_members));
        replica.tasks.lock().expect("no holder panics").push(task);
        replica
    }

    async fn run(
        self: Arc<Self>,
        machine: AnyStateMachine,
        snapshot: Option<SnapshotMeta>,
        first: Option<BTreeMap<u64, ReplicaNode>>,
    ) {
        let raft = match self.build(machine.clone(), snapshot).await {
            Ok(raft) => raft,
            Err(error) => {
                machine.abandon(&format!("could not start the replica: {error}"));
                return;
            }
        };

        if let Some(first) = first
            && let Err(error) = raft.initialize(first).await
        {
            // It has begun before: what it is a member of stands in its log.
            tracing::debug!(replica = self.id, %error, "the group is already initialized");
        }
        let _ = self.raft.set(raft.clone());

        // The metrics lag behind a start, so the core itself is asked.
        let id = self.id;
        let is_alone = raft.with_raft_state(move |state| {
            is_only_member(id, state.membership_state.effective(), state.membership_state.committed())
        });
        let is_alone = is_alone.await.unwrap_or(false);
        let campaign = async {
            if !is_alone {
                tokio::time::sleep_until(self.silent_until).await;
            } else if raft.trigger().elect(false).await.is_err() {
                tracing::debug!(replica = self.id, "the replica has already stopped");
            }
            raft.runtime_config().elect(true);
        };

        // A leadership that is transferred to this replica is served during the silence too.
        tokio::select! {
            biased;
            () = self.follow(&raft) => {}
            _ = futures_util::future::join(campaign, self.keep_time(&raft)) => {}
        }
        let metrics = raft.metrics();
        let cause = metrics.borrow_watched().running_state.as_ref().err().map(|error| format!(": {error}"));
        machine.abandon(&format!("replication has stopped for this replica{}", cause.unwrap_or_default()));
    }

    async fn build(&self, machine: AnyStateMachine, snapshot: Option<SnapshotMeta>) -> Result<Running, String> {
        let (mut store, writer) =
            Store::open(self.ports.log.clone(), GroupId(self.id), Arc::clone(&self.applied), machine.is_meta())
                .await
                .map_err(|error| error.to_string())?;
        self.tasks.lock().expect("no holder panics").push(writer);

        let purged = store.purged();
        let found = snapshot.as_ref().and_then(|snapshot| snapshot.last_log_id);
        if purged > found {
            return Err(format!(
                "entries are missing between the newest valid snapshot and the write-ahead log; {REPLACE_OR_RESTORE}"
            ));
        }
        store.agree_with(found).await.map_err(|error| error.to_string())?;

        // Writers of the catalog wait until every node decides by what they wrote.
        let batching = Batching::new(Arc::clone(&self.applied), !machine.is_meta());
        // It is built once.
        let _ = self.store.set(store.clone());
        let applied = Arc::clone(&self.applied);
        let marks = Arc::clone(&self.marks);
        let machine = RaftMachine::new(machine, self.snapshot_store.clone(), snapshot, applied, marks);
        let ReplicaPorts { carrier, offload, pace, .. } = self.ports.clone();
        let append_within = self.ports.timing.longest_election();
        let network = Network { own: self.id, carrier, offload, pace, append_within, batching };
        let config = config(self.ports.timing).map_err(|error| error.to_string())?;

        // Everything that openraft draws, in this task and those it spawns, comes from this seed.
        let seed = self.ports.entropy.u64();
        let built = Raft::new(self.id, Arc::new(config), network, store, machine);
        DeterministicRng::<TokioRuntime>::scope(seed, built).await.map_err(|error| error.to_string())
    }

    /// Publishes whether this replica leads: it was elected, has applied an entry of its term, and has heard from a
    /// quorum so recently that no other can have been elected. Openraft's own leader status is weaker.
    async fn follow(&self, raft: &Running) {
        // Openraft tells of each entry and each answer; of these two, the second changes only when somebody else leads or belongs.
        let mut data = raft.data_metrics();
        let mut server = raft.server_metrics();
        loop {
            let (is_leader, leads, lapses) = {
                // Marked as seen before the data is read, which is renewed first.
                let server = server.borrow_and_update();
                let data = data.borrow_and_update();
                let own = server.vote.leader_id;
                let is_leader = server.state == ServerState::Leader && server.vote.committed && own.node_id == self.id;
                let leads = is_leader
                    && data.last_applied.is_some_and(|last| last.leader_id == own)
                    && !self.is_leaving.load(Ordering::SeqCst);
                let acknowledged = data.last_quorum_acked.as_ref().map(|at| at.elapsed());
                let lease =
                    self.lease_left(&server.membership_config, acknowledged, self.ports.timing.longest_election());
                (is_leader, (leads && lease.is_some()).then(|| leader_of(own)), lease.flatten())
            };

            self.leader.send_if_modified(|now| {
                let leads = leads.filter(|_| !self.is_leaving.load(Ordering::SeqCst));
                std::mem::replace(now, leads) != leads
            });

            let changed = match (is_leader, leads, lapses) {
                (_, Some(_), Some(lapses)) => {
                    tokio::time::timeout(lapses, server.changed()).await.map_or(Ok(()), |changed| changed.map(drop))
                }
                (false, ..) | (_, Some(_), None) => server.changed().await.map(drop),
                // It waits for its first entry, for answers, or for a handing over to end.
                (true, None, _) => tokio::select! {
                    changed = server.changed() => changed.map(drop),
                    changed = data.changed() => changed.map(drop),
                },
            };
            if changed.is_err() {
                // The core is gone, or has panicked: what it said last does not hold any more.
                self.leader.send_replace(None);
                return;
            }
        }
    }

    /// Returns the time left of a `lease` that began at the last quorum acknowledgment. Returns `None` if the lease has
    /// expired, and `Some(None)` if this replica is the only voter and needs no lease.
    fn lease_left(
        &self,
        members: &StoredMembership,
        acknowledged: Option<Duration>,
        lease: Duration,
    ) -> Option<Option<Duration>> {
        let mut voters = members.membership().get_joint_config().iter().flatten();
        if is(InjectedFault::ReadsWithoutLease) || voters.all(|voter| *voter == self.id) {
            return Some(None);
        }
        lease.checked_sub(acknowledged?).filter(|left| !left.is_zero()).map(Some)
    }

    /// Returns true if this leader holds the read lease, so that it can serve a read without contacting a quorum.
    pub(crate) fn holds_lease(&self) -> bool {
        let Some(raft) = self.raft.get() else { return false };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let acknowledged = metrics.last_quorum_acked.as_ref().map(|at| at.elapsed());
        self.lease_left(&metrics.membership_config, acknowledged, self.ports.timing.read_lease()).is_some()
            && !self.is_leaving.load(Ordering::SeqCst)
    }

    /// Returns true if a quorum confirmed this replica's leadership after this call began.
    pub(crate) async fn confirm(&self) -> bool {
        let Some(raft) = self.raft.get() else { return false };
        let is_confirmed = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.is_ok();
        is_confirmed && self.leader.borrow().is_some()
    }

    /// Stops the replica, and waits until its writes have finished.
    pub(crate) async fn end(&self) {
        self.leader.send_replace(None);
        let tasks = std::mem::take(&mut *self.tasks.lock().expect("no holder panics"));
        // First of all the writer: the core may be waiting for it, and it for room on the disk.
        tasks.iter().for_each(JoinHandle::abort);
        if let Some(raft) = self.raft.get()
            && let Err(error) = raft.shutdown().await
        {
            tracing::error!(
                replica = self.id,
                %error,
                "a replica did not stop cleanly; report this as a bug if it repeats"
            );
        }
        for task in tasks {
            // It is over, whichever way.
            let _ = task.await;
        }
        // What its writer had handed over may still be on its way to the disk: whoever reads there next must find it.
        if let Err(error) = self.ports.log.wait_for_submitted().await {
            tracing::debug!(replica = self.id, %error, "the write-ahead log is already closed");
        }
    }

    /// Returns the reason why the replica must not be restarted, if any.
    pub(crate) fn breach(&self) -> Option<String> {
        self.applied.breach()
    }

    /// Returns the replica's durable progress, if it is known without a read. `before` is its last known progress.
    pub(crate) fn reach(&self, before: Option<Reach>) -> Option<Reach> {
        match self.store.get() {
            Some(store) => store.reach(before),
            None => before,
        }
    }

    /// Returns the last applied position, the state at that position, and the number of snapshots installed so far.
    pub(crate) async fn examine(&self) -> Option<(Position, Pieces, u64)> {
        let examined = self.raft.get()?.with_state_machine(|machine| Box::pin(machine.examine())).await;
        examined.ok()?.ok()
    }

    /// Writes an empty entry at which replicas can be compared, and returns its position, if this replica leads.
    pub(crate) async fn mark(&self, kind: Kind) -> Option<Position> {
        let leader = (*self.leader.borrow())?;
        match self.write(Commands::none(kind), leader, |_| Vec::<()>::new()).await {
            Proposed::Applied(Committed { position, .. }) => Some(position),
            Proposed::Refused(_) | Proposed::NotApplied(_) | Proposed::Unknown => None,
        }
    }

    /// Waits until this replica reaches `mark`, and returns its state there.
    pub(crate) async fn at_mark(&self, mark: Position, deadline: Instant) -> Option<Pieces> {
        self.marks.at(mark, deadline).await
    }

    /// Returns the time when the replica was started from its on-disk state.
    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Returns the index of the last log entry, even if a snapshot has replaced it; `None` before the log is opened.
    pub(crate) fn log_end(&self) -> Option<u64> {
        Some(self.store.get()?.last().map_or(0, |last| last.index))
    }

    /// Returns the replica's id.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Returns true if the replica or its openraft core has stopped.
    pub(crate) fn is_over(&self) -> bool {
        self.raft.get().is_some_and(|raft| raft.metrics().borrow_watched().running_state.is_err())
    }

    /// Returns the replica's last log position, term and known voters, for planning a forced recovery.
    pub(crate) fn survey_replica(&self) -> Option<ReplicaSurvey> {
        let raft = self.raft.get()?;
        let store = self.store.get()?;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        Some(ReplicaSurvey {
            replica: self.id,
            last: store.last(),
            term: metrics.vote.leader_id.term,
            voters: metrics.membership_config.get_joint_config().clone(),
            leads: self.leader.borrow().is_some(),
        })
    }

    pub(super) fn raft(&self) -> Option<&Running> {
        self.raft.get()
    }

    /// Returns a watch that holds the leader while this replica leads.
    pub(crate) fn leads(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.subscribe()
    }

    /// Returns the current term, if this replica leads.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        self.leader.borrow().map(|leader| leader.term)
    }

    /// Returns the reason why nothing can be written at the moment, if any.
    pub(crate) fn stuck(&self) -> Option<String> {
        self.ports.log.is_full().then(|| {
            "the disk is full, so nothing can be written; enlarge the volume, or free space outside the data directory"
                .to_owned()
        })
    }

    /// Returns true while one of this replica's own writes waits for space on a full disk.
    pub(super) fn waits_for_room(&self) -> bool {
        self.store.get().is_some_and(Store::waits_for_room)
    }

    /// Writes commands as one entry if `expected` leads, and waits until it is applied. See the contract of [`Propose`].
    async fn write<R>(&self, commands: Commands, expected: Leader, outcomes: fn(Results) -> Vec<R>) -> Proposed<R> {
        let Some(raft) = self.raft.get() else { return Proposed::Refused(None) };
        if let Some(reason) = self.stuck() {
            return Proposed::NotApplied(reason);
        }

        let (responder, answer) = ProgressResponder::complete_only();
        let proposal = Proposal::new(commands);
        match raft.write(proposal).with_leader(leader_id(expected)).responder(responder).await {
            Ok(()) => {}
            // The core is gone, with or without the message.
            Err(Fatal::Stopped | Fatal::Panicked | Fatal::StorageError(_)) => return Proposed::Unknown,
        }

        match answer.await {
            Ok(Ok(written)) => {
                let position = position_of(&written.log_id);
                Proposed::Applied(Committed { position, results: outcomes(written.data) })
            }
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => {
                // Given only before anything is appended. The core may know before the watch does that this replica does not lead, or
                // not for the moment: the proposer is told when there is something new to tell.
                let mut leader = self.leader.subscribe();
                let news = leader.wait_for(|leader| *leader != Some(expected));
                let _ = tokio::time::timeout(Duration::from_millis(self.ports.timing.heartbeat_ms()), news).await;
                Proposed::Refused(*self.leader.borrow())
            }
            Ok(Err(
                ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ))
            | Err(_) => Proposed::Unknown,
        }
    }

    /// Returns the index of the last entry in the newest snapshot.
    pub(crate) fn snapshot_index(&self) -> Option<u64> {
        let metrics = self.raft.get()?.metrics();
        let snapshot = metrics.borrow_watched().snapshot;
        snapshot.map(|snapshot| snapshot.index)
    }
}

impl<C: GroupCommand> Propose<C, C::Outcome> for Replica {
    fn propose(&self, commands: Vec<C>, expected: Leader) -> BoxFuture<'_, Proposed<C::Outcome>> {
        Box::pin(self.write(C::into_entry(commands), expected, C::outcomes))
    }

    fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leads()
    }

    fn stuck(&self) -> Option<String> {
        Replica::stuck(self)
    }

    fn may_read(&self) -> bool {
        self.holds_lease()
    }

    fn confirm(&self) -> BoxFuture<'_, bool> {
        Box::pin(Replica::confirm(self))
    }
}

/// Returns how long a replica neither votes nor campaigns after it starts.
fn silence(timing: Timing) -> Duration {
    if is(InjectedFault::VotesAfterRestart) { Duration::ZERO } else { timing.silence() }
}

/// Returns true if `replica` is a voter, and the only member of both the effective and the committed configuration.
fn is_only_member(replica: u64, effective: &StoredMembership, committed: &StoredMembership) -> bool {
    effective.nodes().chain(committed.nodes()).all(|(member, _)| *member == replica)
        && effective.voter_ids().next().is_some()
}

pub(super) fn snapshot_store(id: u64, ports: &ReplicaPorts) -> SnapshotStore {
    SnapshotStore {
        group: GroupId(id),
        snapshots: ports.snapshots.clone(),
        offload: Arc::clone(&ports.offload),
        building: Arc::clone(&ports.building),
        failed: Arc::default(),
        bytes: Arc::default(),
    }
}

fn config(timing: Timing) -> Result<Config, openraft::ConfigError> {
    Config {
        cluster_name: "proffer".to_owned(),
        heartbeat_interval: timing.heartbeat_ms(),
        // An entry that a follower has just acknowledged makes a heartbeat needless.
        heartbeat_min_interval: Some(timing.heartbeat_ms() / 3),
        election_timeout_min: timing.election_min_ms(),
        election_timeout_max: timing.election_max_ms(),
        install_snapshot_timeout: SNAPSHOT_INSTALL_MS,
        max_payload_entries: APPEND_ENTRIES_MAX as u64,
        // Snapshots are made and logs purged when we say so.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Until the silence after a start is over.
        enable_elect: false,
        // Leadership is handed over by `hand_over` alone, which withdraws the lease first.
        removed_leader_step_down: StepDownPolicy::Never,
        backoff: Some("10ms ..100ms".to_owned()),
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        ..Config::default()
    }
    .validate()
}
