//! A node's Raft groups: recovery of their state, and their propose ports. Tests substitute other implementations.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use proffer_engine::keys::ShardId;
use proffer_engine::profile::apply::{Outcome, apply};
use proffer_engine::profile::command::Position;
use proffer_engine::profile::store::shard::ShardState;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use crate::catalog::command::{Command as MetaEntry, MetaOutcome};
use crate::catalog::state::MetaState;
use crate::ports::BoxFuture;
use crate::ports::offload::{self, Pool};
use crate::ports::propose::{Pieces, Propose, Replicated, StoredPieces};
use crate::raft::gauges::ReplicaGauges;
use crate::raft::types::Commands;
use crate::raft::{
    AnyStateMachine, Found, Kind, RaftAnswer, RaftMessage, RecoverySource, Replica, ReplicaNode, ReplicaPorts,
    ReplicaSurvey,
};
use crate::requests::Examined;
use crate::storage::identity::{FIRST_REPLICAS, Reach};
use crate::storage::identity_store::NodeIdentityStore;
use crate::storage::log::gauges::LogGauges;
use crate::storage::log::{GroupId, LogError};
use crate::types::config::Durability;
use crate::types::error::StartError;
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::remedy;
use crate::types::shard_command::Command as ShardEntry;

/// A shard's propose port.
pub(crate) type ProposeShard = Arc<dyn Propose<ShardEntry, Outcome>>;
/// The meta group's propose port.
pub(crate) type ProposeMeta = Arc<dyn Propose<MetaEntry, MetaOutcome>>;

/// The Raft groups hosted on a node. Each `recover_…` method stops the group's replica, and returns its stored state.
/// The replica that is started next applies all later entries before it leads.
pub(crate) trait Groups: Send + Sync + 'static {
    /// Recovers the meta group's state, with its log position.
    fn recover_meta(&self) -> BoxFuture<'_, Result<(MetaState, Position), StartError>>;
    /// Recovers a shard's state, with its log position.
    fn recover_shard(&self, shard: ShardId) -> BoxFuture<'_, Result<(ShardState, Position), StartError>>;
    /// Creates the meta group's propose port. `machine` must hold the recovered state.
    fn meta(&self, machine: Arc<dyn Replicated<MetaEntry, MetaOutcome>>) -> ProposeMeta;
    /// Creates a shard's propose port. `machine` must hold the recovered state.
    fn shard(&self, shard: ShardId, machine: Arc<dyn Replicated<ShardEntry, Outcome>>) -> ProposeShard;
    /// Returns true if a snapshot of the group is due.
    fn is_snapshot_due(&self, group: Group) -> bool;
    /// Writes a snapshot of the group, unless the newest one is nearly current, and removes obsolete data.
    fn keep(&self, group: Group) -> BoxFuture<'_, Result<(), String>>;
    /// Abandons an unrecoverable replica so that a new one replaces it. Returns false if no other node has its data,
    /// or if `error` says that the data is intact.
    fn give_up(&self, group: Group, error: &StartError) -> BoxFuture<'_, bool>;
    /// Returns true if a replica of the group is assigned to this node.
    fn holds(&self, group: Group) -> bool;
    /// Returns the log position and voters of the group's local replica; `None` if it is not running.
    fn survey_replica(&self, group: Group) -> Option<ReplicaSurvey>;
    /// Returns the state of the group's local replica; `None` if none runs.
    fn examine(&self, group: Group) -> BoxFuture<'_, Option<Examined>>;
    /// Returns the group's state, including everything acknowledged before this call; `None` unless this node leads it.
    fn take_consistent_snapshot(&self, group: Group) -> BoxFuture<'_, Option<ConsistentSnapshot>>;
    /// Writes an empty entry (a mark) to the group's log, at which its replicas can be compared. Returns `None` if this
    /// node does not lead the group, or the write failed.
    fn mark(&self, group: Group) -> BoxFuture<'_, Option<Position>>;
    /// Waits for the local replica to reach `mark`, and returns the hash of its state there. Returns `None` on timeout,
    /// or if the replica skipped the mark.
    fn hash_at(&self, group: Group, mark: Position, deadline: Instant) -> BoxFuture<'_, Option<u128>>;
    /// Returns the lag of each member of a group that is led here, as in [`Progress::lags`](crate::requests::Progress::lags).
    fn lags(&self, group: Group) -> BoxFuture<'_, Option<BTreeMap<u64, Option<u64>>>>;
    /// Returns the current term, if this node leads the group.
    fn term(&self, group: Group) -> Option<u64>;
    /// Returns the groups, with their terms, for which this node holds a read lease.
    fn answers_reads(&self) -> Vec<(Group, u64)>;
    /// Returns the gauges of the replicas that run on this node.
    fn replicas(&self) -> Vec<ReplicaGauges>;
    /// Returns the gauges of the log that the replicas share; `None` if there is no log.
    fn log(&self) -> Option<LogGauges>;
    /// Returns the problem that prevents writes, if any.
    fn trouble(&self) -> Option<String>;
    /// Returns informational notices for the operator, such as the durability mode.
    fn remarks(&self) -> Vec<String>;
    /// Ends all groups and closes the log.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// A group's state, captured between two log entries.
pub(crate) struct ConsistentSnapshot {
    /// The position of the last entry included in the state.
    pub(crate) position: Position,
    /// The leader's term when the state was captured.
    pub(crate) term: u64,
    /// The state, shared with the group until it is encoded.
    pub(crate) pieces: Pieces,
}

/// This node's replicas of groups.
pub(crate) struct RaftGroups {
    node: u64,
    founding: Founding,
    ports: ReplicaPorts,
    /// The id of the replica assigned to this node, by group.
    assigned: Mutex<BTreeMap<Group, u64>>,
    hosted: Mutex<BTreeMap<Group, Hosted>>,
    /// The identity file, which records abandoned replicas; `None` if replicas cannot be abandoned.
    identity_store: Option<Arc<NodeIdentityStore>>,
    given_up: Mutex<GivenUp>,
    /// The progress of each replica as last reported, or when this node started. A replica reports it again while it
    /// opens its log. Anything less would make the disk look like an older copy.
    reported: Mutex<BTreeMap<u64, Reach>>,
}

/// The status of a group hosted on this node.
enum Hosted {
    /// The replica's data has been read from disk, and its state machine is being built.
    Found(Found),
    Running(Arc<Replica>),
}

impl Hosted {
    fn running(&self) -> Option<&Arc<Replica>> {
        if let Hosted::Running(replica) = self { Some(replica) } else { None }
    }
}

impl RaftGroups {
    /// Creates the groups of a node that holds the given replicas.
    pub(crate) fn new(node: u64, founding: Founding, assigned: BTreeMap<Group, u64>, ports: ReplicaPorts) -> Self {
        let assigned = Mutex::new(assigned);
        let hosted = Mutex::default();
        let given_up = Mutex::default();
        RaftGroups {
            node,
            founding,
            ports,
            assigned,
            hosted,
            identity_store: None,
            given_up,
            reported: Mutex::default(),
        }
    }

    /// Allows abandoning unrecoverable replicas. `given_up` lists the replicas that were abandoned at startup.
    pub(crate) fn renewed_by(self, identity_store: Arc<NodeIdentityStore>, given_up: GivenUp) -> Self {
        RaftGroups { identity_store: Some(identity_store), given_up: Mutex::new(given_up), ..self }
    }

    /// Records each replica's progress at the time this node started.
    pub(crate) fn begun_at(self, begun_at: BTreeMap<u64, Reach>) -> Self {
        RaftGroups { reported: Mutex::new(begun_at), ..self }
    }

    /// Returns the durable progress of the local replicas that are synced to disk. Omits replicas whose progress is unknown.
    pub(crate) fn reaches(&self) -> Vec<(u64, Reach)> {
        let is_synced = |group: Group| group == Group::Meta || self.ports.log.durability() == Durability::Fsync;
        let assigned = self.assigned();
        let hosted = self.hosted();
        let mut reported = self.reported.lock().expect("no holder panics");
        let reach = |group, replica| hosted.get(&group)?.running()?.reach(reported.get(&replica).copied());
        let synced = assigned.into_iter().filter(|(group, _)| is_synced(*group));
        let reaches: Vec<_> = synced.filter_map(|(group, replica)| Some((replica, reach(group, replica)?))).collect();
        reported.extend(reaches.iter().copied());
        reaches
    }

    /// Returns the replicas assigned to this node.
    pub(crate) fn assigned(&self) -> BTreeMap<Group, u64> {
        self.lock_assigned().clone()
    }

    /// Assigns a replica to this node, which must have none of that group.
    pub(crate) fn assign(&self, group: Group, replica: u64) {
        self.lock_assigned().insert(group, replica);
        self.given_up.lock().expect("no holder panics").remove(&group);
    }

    /// Stops the group's replica and removes its assignment to this node, so that nothing starts it again.
    pub(crate) async fn unassign(&self, group: Group) {
        self.lock_assigned().remove(&group);
        let running = self.hosted().remove(&group);
        if let Some(Hosted::Running(replica)) = running {
            replica.end().await;
        }
    }

    /// Deletes the stored data of a replica that is no longer assigned.
    ///
    /// # Errors
    /// If the disk failed. The remaining data is deleted later.
    pub(crate) async fn destroy(&self, replica: u64) -> Result<(), String> {
        let group = GroupId(replica);
        self.ports.log.destroy(group).await.map_err(|error| error.to_string())?;
        self.ports.with_snapshots(move |snapshots| snapshots.remove_all(group)).await
    }

    /// Builds the initial state of the shard replica `heir` from the stopped replica `survivor`: applies its whole log,
    /// then `amend_state`. An incomplete earlier attempt is redone.
    ///
    /// # Errors
    /// If the survivor's data is unreadable, or the disk failed. The survivor's data is unchanged.
    pub(crate) async fn force_recover_shard(
        &self,
        shard: ShardId,
        (survivor, heir): (u64, u64),
        term_floor: u64,
        amend_state: impl FnOnce(&mut ShardState),
    ) -> Result<(), String> {
        if RecoverySource::is_handed_on(heir, &self.ports).await? {
            return Ok(());
        }
        let (source, mut state) = self.shard_of(shard, survivor).await?;
        amend_state(&mut state);
        source.hand_on(heir, ReplicaNode { node: self.node }, term_floor, Box::new(state), &self.ports).await
    }

    /// Returns a shard's state from a stopped replica, with its whole log applied.
    ///
    /// # Errors
    /// If the replica's data cannot be read.
    pub(crate) async fn shard_of(&self, shard: ShardId, survivor: u64) -> Result<(RecoverySource, ShardState), String> {
        let mut source = RecoverySource::of(survivor, Kind::Shard, &self.ports).await?;
        let mut state = self.shard_state(shard, source.pieces()).await.map_err(|error| error.to_string())??;
        while let Some((position, commands)) = source.next_commands().await? {
            let Commands::Shard(commands) = commands else {
                return Err("a shard's log contains a catalog entry; report this as a bug".to_owned());
            };
            for command in &commands {
                apply(&mut state, position, command);
            }
        }
        Ok((source, state))
    }

    /// Returns the meta group's state from a stopped replica, with its whole log applied.
    ///
    /// # Errors
    /// If the replica's data cannot be read.
    pub(crate) async fn catalog_of(&self, survivor: u64) -> Result<(RecoverySource, MetaState), String> {
        let mut source = RecoverySource::of(survivor, Kind::Meta, &self.ports).await?;
        let mut state = meta_state(source.pieces()).await.map_err(|error| error.to_string())??;
        while let Some((position, commands)) = source.next_commands().await? {
            let Commands::Meta(commands) = commands else {
                return Err("the catalog's log contains a shard entry; report this as a bug".to_owned());
            };
            for command in &commands {
                state.apply(position, command);
            }
        }
        Ok((source, state))
    }

    /// Returns the last log position of a replica that is not running.
    ///
    /// # Errors
    /// If the replica's data cannot be read.
    pub(crate) async fn last_of(&self, replica: u64, group: Group) -> Result<Option<Position>, String> {
        match group {
            Group::Meta => self.catalog_of(replica).await.map(|(source, _)| source.last()),
            Group::Shard(shard) => self.shard_of(shard, replica).await.map(|(source, _)| source.last()),
        }
    }

    /// Builds the initial state of the meta replica `heir`, as [`RaftGroups::force_recover_shard`] does for a shard.
    ///
    /// # Errors
    /// As [`RaftGroups::force_recover_shard`].
    pub(crate) async fn force_recover_catalog(
        &self,
        source: RecoverySource,
        heir: u64,
        term_floor: u64,
        state: MetaState,
    ) -> Result<(), String> {
        source.hand_on(heir, ReplicaNode { node: self.node }, term_floor, Box::new(state), &self.ports).await
    }

    /// Starts a new log segment. See [`Log::roll`](crate::storage::log::Log::roll).
    pub(crate) async fn roll_log(&self) -> Result<(), LogError> {
        self.ports.log.roll().await
    }

    /// Answers a message to one of the replicas here.
    pub(crate) async fn answer(&self, to: u64, message: RaftMessage) -> RaftAnswer {
        let replica = self.hosted().values().filter_map(Hosted::running).find(|replica| replica.id() == to).cloned();
        match replica {
            Some(replica) => replica.answer(message).await,
            None => RaftAnswer::Failed(format!(
                "replica {to} is not running on the receiving node; the sender retries automatically, so no action is \
                 needed unless this persists"
            )),
        }
    }

    /// Returns the groups that this node leads, each with its term.
    pub(crate) fn led(&self) -> BTreeMap<Group, u64> {
        self.of_running(|group, replica| Some((group, replica.leading_term()?)))
    }

    /// Returns false while the disk is full.
    pub(crate) fn can_write(&self) -> bool {
        !self.ports.log.is_full()
    }

    fn lock_assigned(&self) -> MutexGuard<'_, BTreeMap<Group, u64>> {
        self.assigned.lock().expect("no holder panics")
    }

    fn replica_id(&self, group: Group) -> Result<u64, String> {
        self.lock_assigned().get(&group).copied().ok_or_else(|| {
            format!("this node has no replica of {group}; `proffer cluster shards` lists the nodes that have one")
        })
    }

    fn hosted(&self) -> MutexGuard<'_, BTreeMap<Group, Hosted>> {
        self.hosted.lock().expect("no holder panics")
    }

    /// Returns the group's replica, if one runs on this node.
    pub(crate) fn replica(&self, group: Group) -> Option<Arc<Replica>> {
        self.hosted().get(&group)?.running().cloned()
    }

    /// Collects the values that `read` returns for the running replicas.
    fn of_running<T, C: FromIterator<T>>(&self, read: impl Fn(Group, &Replica) -> Option<T>) -> C {
        self.hosted().iter().filter_map(|(group, hosted)| read(*group, hosted.running()?)).collect()
    }

    /// Stops the group's running replica, and reads its state from disk.
    async fn find(&self, group: Group) -> Result<(Option<StoredPieces>, Position), String> {
        let running = self.hosted().remove(&group);
        if let Some(Hosted::Running(replica)) = running {
            replica.end().await;
            if let Some(reason) = replica.breach() {
                return Err(reason);
            }
        }
        let mut found = Replica::find(self.replica_id(group)?, &self.ports).await.map_err(|error| error.to_string())?;
        let pieces = found.pieces.take();
        let position = found.position;
        self.hosted().insert(group, Hosted::Found(found));
        Ok((pieces, position))
    }

    /// Returns the state that `decode` makes of the group's newest snapshot, with its log position.
    async fn recover<S, F: Future<Output = Decoded<S>>>(
        &self,
        group: Group,
        decode: impl FnOnce(Option<StoredPieces>) -> F,
    ) -> Result<(S, Position), StartError> {
        let read = async {
            let (pieces, position) = self.find(group).await?;
            let decoded = decode(pieces).await.map_err(|error| error.to_string())?;
            Ok::<_, String>((decoded, position))
        };

        match read.await {
            Ok((Ok(state), position)) => Ok((state, position)),
            Ok((Err(reason), _)) => Err(StartError::Undecodable { what: group.to_string(), reason }),
            Err(reason) => {
                let advice = if self.is_only_voter(group).await { remedy::RESTORE } else { remedy::REPLACE_OR_RESTORE };
                Err(StartError::recovery(group, remedy::for_damage(&reason, advice)))
            }
        }
    }

    /// Returns true if this node has the group's only voter, so that no other node can rebuild its data.
    async fn is_only_voter(&self, group: Group) -> bool {
        let Some(identity_store) = &self.identity_store else { return false };
        identity_store.identity().await.notes.alone.contains(&group)
    }

    /// Decodes a shard's state from a snapshot's pieces. Without a snapshot, the state is empty.
    async fn shard_state(&self, shard: ShardId, pieces: Option<StoredPieces>) -> Decoded<ShardState> {
        let Some(pieces) = pieces else { return Ok(Ok(self.founding.empty_shard(shard))) };
        pieces.read(|pieces| ShardState::decode_chunks(pieces).map_err(|error| error.to_string())).await
    }

    fn start(&self, group: Group, machine: AnyStateMachine) -> Arc<Replica> {
        let found = match self.hosted().remove(&group) {
            Some(Hosted::Found(found)) => found,
            Some(Hosted::Running(_)) | None => unreachable!("a group is recovered before its port is made"),
        };
        let id = found.replica;
        let first = (id <= FIRST_REPLICAS).then(|| [(id, ReplicaNode { node: self.node })].into());
        let replica = Replica::start(id, machine, found, first, self.ports.clone());
        self.hosted().insert(group, Hosted::Running(Arc::clone(&replica)));
        replica
    }
}

/// A state, or the reason why pieces are no state. The outer error is that of the disk.
type Decoded<S> = io::Result<Result<S, String>>;

/// Decodes the meta group's state from a snapshot's pieces. Without a snapshot, the state is empty.
async fn meta_state(pieces: Option<StoredPieces>) -> Decoded<MetaState> {
    let Some(pieces) = pieces else { return Ok(Ok(MetaState::new())) };
    pieces.read(|pieces| MetaState::decode_chunks(pieces).map_err(|error| error.to_string())).await
}

impl Groups for RaftGroups {
    fn recover_meta(&self) -> BoxFuture<'_, Result<(MetaState, Position), StartError>> {
        Box::pin(self.recover(Group::Meta, meta_state))
    }

    fn recover_shard(&self, shard: ShardId) -> BoxFuture<'_, Result<(ShardState, Position), StartError>> {
        Box::pin(self.recover(Group::Shard(shard), move |pieces| self.shard_state(shard, pieces)))
    }

    fn meta(&self, machine: Arc<dyn Replicated<MetaEntry, MetaOutcome>>) -> ProposeMeta {
        self.start(Group::Meta, AnyStateMachine::Meta(machine))
    }

    fn shard(&self, shard: ShardId, machine: Arc<dyn Replicated<ShardEntry, Outcome>>) -> ProposeShard {
        self.start(Group::Shard(shard), AnyStateMachine::Shard(machine))
    }

    fn is_snapshot_due(&self, group: Group) -> bool {
        self.replica(group).is_some_and(|replica| replica.is_snapshot_due())
    }

    fn keep(&self, group: Group) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            match self.replica(group) {
                Some(replica) => replica.keep_snapshot().await,
                None => Ok(()),
            }
        })
    }

    fn give_up(&self, group: Group, error: &StartError) -> BoxFuture<'_, bool> {
        // After a rollback of all nodes, each would discard its copy of an intact snapshot.
        let is_intact = matches!(error, StartError::Undecodable { .. });
        let reason = remedy::for_damage(error, remedy::CHECK_DISK);
        Box::pin(async move {
            let Some(identity_store) = &self.identity_store else { return false };
            if is_intact || self.is_only_voter(group).await {
                return false;
            }
            if let Err(error) = identity_store.change_belonging(|cluster| cluster.give_up(group)).await {
                tracing::error!(
                    %group,
                    %error,
                    "could not discard an unrecoverable replica"
                );
                return false;
            }
            tracing::error!(
                %group,
                %reason,
                "discarding an unrecoverable replica, which is rebuilt from other nodes automatically"
            );
            self.given_up.lock().expect("no holder panics").insert(group, reason);
            self.unassign(group).await;
            true
        })
    }

    fn examine(&self, group: Group) -> BoxFuture<'_, Option<Examined>> {
        Box::pin(async move {
            let replica = self.replica(group)?;
            let (position, pieces, installs) = replica.examine().await?;
            let term = replica.leading_term();
            let id = replica.id();
            let began = replica.began();
            let log_end = replica.log_end()?;
            let pieces =
                offload::call(&*self.ports.offload, Pool::Bulk, move || pieces.encode().collect()).await.ok()?;
            Some(Examined { replica: id, began, position, log_end, installs, leads_in_term: term, pieces })
        })
    }

    fn take_consistent_snapshot(&self, group: Group) -> BoxFuture<'_, Option<ConsistentSnapshot>> {
        Box::pin(async move {
            let replica = self.replica(group)?;
            if !replica.confirm().await {
                return None;
            }
            let (position, pieces, _) = replica.examine().await?;
            Some(ConsistentSnapshot { position, term: self.term(group)?, pieces })
        })
    }

    fn mark(&self, group: Group) -> BoxFuture<'_, Option<Position>> {
        Box::pin(async move {
            let kind = match group {
                Group::Meta => Kind::Meta,
                Group::Shard(_) => Kind::Shard,
            };
            self.replica(group)?.mark(kind).await
        })
    }

    fn hash_at(&self, group: Group, mark: Position, deadline: Instant) -> BoxFuture<'_, Option<u128>> {
        Box::pin(async move {
            let pieces = self.replica(group)?.at_mark(mark, deadline).await?;
            let hash = move || {
                let mut hash = Xxh3::new();
                pieces.encode().for_each(|piece| hash.update(&piece));
                hash.digest128()
            };
            offload::call(&*self.ports.offload, Pool::Bulk, hash).await.ok()
        })
    }

    fn lags(&self, group: Group) -> BoxFuture<'_, Option<BTreeMap<u64, Option<u64>>>> {
        Box::pin(async move { self.replica(group)?.lags().await })
    }

    fn term(&self, group: Group) -> Option<u64> {
        self.replica(group)?.leading_term()
    }

    fn answers_reads(&self) -> Vec<(Group, u64)> {
        self.of_running(|group, replica| Some((group, replica.leading_term().filter(|_| replica.holds_lease())?)))
    }

    fn replicas(&self) -> Vec<ReplicaGauges> {
        self.of_running(|group, replica| replica.gauges(group))
    }

    fn log(&self) -> Option<LogGauges> {
        Some(self.ports.log.gauges())
    }

    fn holds(&self, group: Group) -> bool {
        self.lock_assigned().contains_key(&group)
    }

    fn survey_replica(&self, group: Group) -> Option<ReplicaSurvey> {
        self.replica(group)?.survey_replica()
    }

    fn trouble(&self) -> Option<String> {
        let status = self.ports.log.status();
        let full = status.disk_full.then(|| {
            "the disk is full, so nothing can be written; enlarge the volume, or free space outside the data directory"
                .to_owned()
        });
        status
            .failed
            .map(|reason| format!("the write-ahead log has failed, and the node must be restarted: {reason}"))
            .or(full)
    }

    fn remarks(&self) -> Vec<String> {
        let promise = match self.ports.log.durability() {
            Durability::Fsync => "durability fsync: acknowledged writes survive a power loss on all nodes",
            Durability::Memory => {
                "durability memory: acknowledged writes are lost if a majority of a shard's nodes stop at once"
            }
        };
        let given_up = self.given_up.lock().expect("no holder panics");
        let renewed = given_up.iter().map(|(group, why)| {
            format!(
                "this node's replica of {group} is being rebuilt from other nodes, so stop no other node until \
                 `proffer cluster wait` returns: {why}"
            )
        });
        std::iter::once(promise.to_owned()).chain(renewed).collect()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let hosted = std::mem::take(&mut *self.hosted());
            for hosted in hosted.into_values() {
                if let Hosted::Running(replica) = hosted {
                    replica.end().await;
                }
            }
            if let Err(error) = self.ports.log.close().await {
                tracing::error!(
                    %error,
                    "could not close the write-ahead log cleanly"
                );
            }
        })
    }
}

/// The groups whose local replica was abandoned as unrecoverable, each with the reason.
pub(crate) type GivenUp = BTreeMap<Group, String>;
