//! Connects openraft to the actor that owns a group's state. Entries and snapshots are sent to the actor as messages
//! and awaited. The actor never waits for openraft.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::Position;

use super::marks::Marks;
use super::store::Applied;
use super::stored::{decode_meta, encode_meta};
use super::types::{Commands, Kind, LogId, Payload, Results, SnapshotMeta, StoredMembership, Types, position_of};
use crate::catalog::command::{Command as MetaEntry, MetaOutcome};
use crate::ports::BoxFuture;
use crate::ports::offload::{self, Offload, Pool};
use crate::ports::propose::{Gone, InstallError, Pieces, ReplayTime, Replicated, StoredPieces};
use crate::storage::log::GroupId;
use crate::storage::snapshots::{Snapshot, SnapshotError, Snapshots};
use crate::types::remedy::REPLACE_OR_RESTORE;
use crate::types::shard_command::Command as ShardEntry;

/// The state machine of either a shard or the meta group.
#[derive(Clone)]
pub(crate) enum AnyStateMachine {
    Meta(Arc<dyn Replicated<MetaEntry, MetaOutcome>>),
    Shard(Arc<dyn Replicated<ShardEntry, Outcome>>),
}

impl AnyStateMachine {
    fn kind(&self) -> Kind {
        match self {
            AnyStateMachine::Meta(_) => Kind::Meta,
            AnyStateMachine::Shard(_) => Kind::Shard,
        }
    }

    /// Returns true for the meta group, whose log is synced in every durability mode so that no assigned id is lost.
    pub(super) fn is_meta(&self) -> bool {
        self.kind() == Kind::Meta
    }

    async fn apply(&self, position: Position, commands: Commands) -> io::Result<Results> {
        match (self, commands) {
            (AnyStateMachine::Meta(machine), Commands::Meta(commands)) => {
                machine.apply(position, commands).await.map(Results::Meta).map_err(io::Error::other)
            }
            (AnyStateMachine::Shard(machine), Commands::Shard(commands)) => {
                machine.apply(position, commands).await.map(Results::Shard).map_err(io::Error::other)
            }
            (AnyStateMachine::Meta(_), Commands::Shard(_)) | (AnyStateMachine::Shard(_), Commands::Meta(_)) => {
                Err(io::Error::other(
                    "a shard received a catalog entry, or the catalog a shard entry; report this as a bug",
                ))
            }
        }
    }

    async fn share(&self) -> Result<Pieces, Gone> {
        match self {
            AnyStateMachine::Meta(machine) => machine.share().await,
            AnyStateMachine::Shard(machine) => machine.share().await,
        }
    }

    fn prepare_snapshot(&self, position: Position) -> BoxFuture<'static, ()> {
        match self {
            AnyStateMachine::Meta(machine) => machine.prepare_snapshot(position),
            AnyStateMachine::Shard(machine) => machine.prepare_snapshot(position),
        }
    }

    pub(super) fn replay_time(&self) -> ReplayTime {
        match self {
            AnyStateMachine::Meta(machine) => machine.replay_time(),
            AnyStateMachine::Shard(machine) => machine.replay_time(),
        }
    }

    pub(super) fn abandon(&self, reason: &str) {
        match self {
            AnyStateMachine::Meta(machine) => machine.abandon(reason),
            AnyStateMachine::Shard(machine) => machine.abandon(reason),
        }
    }

    async fn install(&self, position: Position, pieces: StoredPieces) -> Result<(), InstallError> {
        match self {
            AnyStateMachine::Meta(machine) => machine.install(position, pieces).await,
            AnyStateMachine::Shard(machine) => machine.install(position, pieces).await,
        }
    }
}

/// A snapshot file of this node.
#[derive(Clone, Debug)]
pub(super) struct SnapshotFile {
    pub(super) group: GroupId,
    pub(super) index: u64,
    pub(super) snapshots: Snapshots,
}

/// The storage for a replica's snapshots.
#[derive(Clone)]
pub(super) struct SnapshotStore {
    pub(super) group: GroupId,
    pub(super) snapshots: Snapshots,
    pub(super) offload: Arc<dyn Offload>,
    /// Limits the node to building one snapshot at a time.
    pub(super) building: Arc<tokio::sync::Mutex<()>>,
    /// The error of the last snapshot write, if it failed.
    pub(super) failed: Arc<Mutex<Option<String>>>,
    /// The size of the newest snapshot, or 0.
    pub(super) bytes: Arc<AtomicU64>,
}

impl SnapshotStore {
    pub(super) fn newest_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn kept(&self, meta: &SnapshotMeta) -> SnapshotOf<Types, SnapshotFile> {
        let index = meta.last_log_id.map_or(0, |last| last.index);
        let kept = SnapshotFile { group: self.group, index, snapshots: self.snapshots.clone() };
        openraft::Snapshot { meta: meta.clone(), snapshot: kept }
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.failed.lock().expect("no holder panics").clone()
    }

    pub(super) fn forget_failure(&self) {
        *self.failed.lock().expect("no holder panics") = None;
    }

    /// Returns the pieces of a snapshot, to be read later.
    pub(super) fn pieces_of(&self, snapshot: Snapshot) -> StoredPieces {
        StoredPieces::new(snapshot.chunks.map(|chunk| chunk.map_err(io::Error::other)), Arc::clone(&self.offload))
    }

    /// Finds the newest valid snapshot.
    pub(super) async fn load(&self) -> io::Result<Option<(SnapshotMeta, Snapshot)>> {
        let snapshots = self.snapshots.clone();
        let group = self.group;
        let load = move || -> io::Result<Option<(SnapshotMeta, Snapshot)>> {
            let loaded = snapshots.load(group).map_err(io::Error::other)?;
            for rejected in &loaded.rejected {
                tracing::error!(
                    replica = %group,
                    %rejected,
                    "a snapshot is corrupt and was set aside, so the node tries an older snapshot or the log; \
                     check the disk for errors"
                );
            }
            let Some(snapshot) = loaded.snapshot else { return Ok(None) };
            let meta = decode_meta(&snapshot.info.meta).map_err(io::Error::other)?;
            Ok(Some((meta, snapshot)))
        };
        offload::call(&*self.offload, Pool::Bulk, load).await.map_err(io::Error::other)?
    }

    /// Saves an incoming snapshot in this store, and returns its pieces.
    async fn take_in(
        &self,
        meta: &SnapshotMeta,
        SnapshotFile { group, index, snapshots }: SnapshotFile,
    ) -> io::Result<StoredPieces> {
        let own = self.snapshots.clone();
        let own_group = self.group;
        let bytes = encode_meta(meta);
        let save = move || -> Result<Snapshot, SnapshotError> {
            if !own.kept(own_group)?.contains(&index) {
                let mut draft = own.begin(own_group, index, &bytes)?;
                snapshots.chunks(group, index)?.try_for_each(|piece| draft.push(&piece?))?;
                draft.keep()?;
            }
            own.read(own_group, index)
        };

        let saved = offload::call(&*self.offload, Pool::Bulk, save).await.map_err(io::Error::other)?;
        let snapshot = saved.map_err(io::Error::other)?;
        self.bytes.store(snapshot.info.bytes, Ordering::Relaxed);
        Ok(self.pieces_of(snapshot))
    }

    async fn keep_only(&self, meta: &SnapshotMeta) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let group = self.group;
        let index = meta.last_log_id.map_or(0, |last| last.index);
        let remove = move || snapshots.remove_before(group, index).map_err(io::Error::other);
        offload::call(&*self.offload, Pool::Bulk, remove).await.map_err(io::Error::other)?
    }

    pub(super) async fn write(&self, meta: &SnapshotMeta, pieces: Pieces) -> io::Result<()> {
        let _one = self.building.lock().await;
        let snapshots = self.snapshots.clone();
        let group = self.group;
        let bytes = encode_meta(meta);
        let index = meta.last_log_id.map_or(0, |last| last.index);
        let write = move || {
            let mut draft = snapshots.begin(group, index, &bytes)?;
            pieces.encode().try_for_each(|piece| draft.push(&piece))?;
            // While the copy lives, the group's writes must copy what they change. The last sync and the removals do not need it.
            drop(pieces);
            draft.keep()
        };

        let written = offload::call(&*self.offload, Pool::Bulk, write)
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)?;
        self.bytes.store(written.bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// The state machine as openraft sees it.
pub(super) struct RaftMachine {
    machine: AnyStateMachine,
    snapshot_store: SnapshotStore,
    applied: Option<LogId>,
    /// The applied index, shared with the log store.
    progress: Arc<Applied>,
    members: StoredMembership,
    current: Arc<Mutex<Option<SnapshotMeta>>>,
    /// The number of snapshots installed from other replicas.
    installs: u64,
    marks: Arc<Marks>,
}

impl RaftMachine {
    /// Wraps a state machine whose state matches `snapshot`, the newest in the store.
    pub(super) fn new(
        machine: AnyStateMachine,
        snapshot_store: SnapshotStore,
        snapshot: Option<SnapshotMeta>,
        progress: Arc<Applied>,
        marks: Arc<Marks>,
    ) -> Self {
        let (applied, members) =
            snapshot.as_ref().map_or_else(Default::default, |meta| (meta.last_log_id, meta.last_membership.clone()));
        progress.note(applied);
        let current = Arc::new(Mutex::new(snapshot));
        RaftMachine { machine, snapshot_store, applied, progress, members, current, installs: 0, marks }
    }

    /// Returns the last applied position, the state at that position, and the number of snapshots installed so far.
    pub(super) async fn examine(&mut self) -> Result<(Position, Pieces, u64), Gone> {
        let position = self.applied.as_ref().map(position_of).unwrap_or_default();
        Ok((position, self.machine.share().await?, self.installs))
    }
}

/// A snapshot builder for openraft, holding a captured state that is not written yet.
pub(super) struct Build {
    snapshot_store: SnapshotStore,
    meta: SnapshotMeta,
    /// The state to encode, and the work that must end first. The lock only makes the builder `Sync`, as openraft requires.
    pieces: Mutex<Option<(Result<Pieces, Gone>, BoxFuture<'static, ()>)>>,
    current: Arc<Mutex<Option<SnapshotMeta>>>,
    replay_time: ReplayTime,
    /// The part of `replay_time` that the snapshot saves.
    covered: Duration,
}

impl RaftSnapshotBuilder<Types> for Build {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotFile>> {
        let current = self.current.lock().expect("no holder panics").clone();
        if let Some(current) = current.filter(|current| current.last_log_id == self.meta.last_log_id) {
            return Ok(self.snapshot_store.kept(&current));
        }

        let pieces = self.pieces.lock().expect("no holder panics").take();
        let (pieces, prepared) =
            pieces.ok_or_else(|| io::Error::other("the same snapshot was built twice; report this as a bug"))?;
        prepared.await;
        if let Err(error) = self.snapshot_store.write(&self.meta, pieces.map_err(io::Error::other)?).await {
            // An error would end the replica, and all that is wrong is that the log keeps growing: the one there was stays the newest.
            *self.snapshot_store.failed.lock().expect("no holder panics") = Some(error.to_string());
            let current = self.current.lock().expect("no holder panics").clone();
            return Ok(self.snapshot_store.kept(&current.unwrap_or_default()));
        }

        self.replay_time.subtract(self.covered);
        *self.current.lock().expect("no holder panics") = Some(self.meta.clone());
        Ok(self.snapshot_store.kept(&self.meta))
    }
}

impl RaftStateMachine<Types> for RaftMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Build;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let log_id = entry.log_id;
            let results = match entry.payload {
                Payload::Blank => Results::None,
                Payload::Normal(proposal) => {
                    // What cannot be read was written by a later release: this replica must not go on.
                    let commands = match proposal.commands(self.machine.kind()) {
                        Ok(commands) => commands,
                        Err(error) => {
                            let reason = format!(
                                "log entry {} is corrupt or comes from a different release: {error}; start the newest \
                                 release that the cluster has run; if this is that release, the entry is corrupt: \
                                 {REPLACE_OR_RESTORE}",
                                log_id.index
                            );
                            self.machine.abandon(&reason);
                            return Err(io::Error::other(reason));
                        }
                    };
                    if commands.is_none() {
                        self.marks.keep(position_of(&log_id), self.machine.share().await.map_err(io::Error::other)?);
                        Results::None
                    } else {
                        self.machine.apply(position_of(&log_id), commands).await?
                    }
                }
                Payload::Membership(membership) => {
                    self.members = StoredMembership::new(Some(log_id), membership);
                    Results::None
                }
            };

            self.applied = Some(log_id);
            self.progress.note(self.applied);
            if let Some(responder) = responder {
                responder.send(results);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Build {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.members.clone() };
        // No entry is applied before this returns, so state and description belong together.
        let position = self.applied.as_ref().map(position_of).unwrap_or_default();
        let pieces = Mutex::new(Some((self.machine.share().await, self.machine.prepare_snapshot(position))));
        let replay_time = self.machine.replay_time();
        let current = Arc::clone(&self.current);
        Build {
            snapshot_store: self.snapshot_store.clone(),
            meta,
            pieces,
            current,
            covered: replay_time.total(),
            replay_time,
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let pieces = self.snapshot_store.take_in(meta, snapshot).await?;
        if let Some(last) = &meta.last_log_id {
            self.machine.install(position_of(last), pieces).await.map_err(io::Error::other)?;
        }
        self.installs += 1;
        self.machine.replay_time().subtract(Duration::MAX);
        self.applied = meta.last_log_id;
        self.progress.note(self.applied);
        self.members = meta.last_membership.clone();
        // The log ends here and goes on from here: an older snapshot could not be fallen back to.
        self.snapshot_store.keep_only(meta).await?;
        *self.current.lock().expect("no holder panics") = Some(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, SnapshotFile>>> {
        Ok(self.current.lock().expect("no holder panics").as_ref().map(|meta| self.snapshot_store.kept(meta)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::ports::memory_disk::MemoryDisk;
    use crate::ports::offload::{Running, Step};
    use crate::ports::testing::{InlineOffload, RecordedFatal};

    /// Takes a while, and counts how many jobs do at the same time.
    #[derive(Default)]
    struct Counted {
        now: Arc<AtomicUsize>,
        most: Arc<AtomicUsize>,
    }

    impl Offload for Counted {
        fn run(&self, lane: Pool, steps: Vec<Step>) -> Running {
            let now = Arc::clone(&self.now);
            let most = Arc::clone(&self.most);
            Box::pin(async move {
                most.fetch_max(now.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(10)).await;
                InlineOffload.run(lane, steps).await;
                now.fetch_sub(1, Ordering::Relaxed);
            })
        }
    }

    #[tokio::test]
    async fn stored_pieces_are_read_on_demand_and_a_failed_read_is_no_end() {
        let reads = Arc::new(AtomicUsize::new(0));
        let stored = || {
            let reads = Arc::clone(&reads);
            let pieces = (0..9).map(|number| if number < 3 { Ok(vec![number]) } else { Err(io::Error::other("lost")) });
            let counted = pieces.inspect(move |_| _ = reads.fetch_add(1, Ordering::Relaxed));
            StoredPieces::new(counted, Arc::new(InlineOffload))
        };

        assert_eq!(stored().read(|pieces| pieces.next()).await.unwrap(), Some(vec![0]));
        assert_eq!(reads.load(Ordering::Relaxed), 1);
        assert_eq!(stored().read(|pieces| pieces.count()).await.unwrap_err().to_string(), "lost");
    }

    #[tokio::test(start_paused = true)]
    async fn one_snapshot_is_built_at_a_time() {
        let disk = Arc::new(MemoryDisk::new());
        let fatal = Arc::new(RecordedFatal::default());
        let snapshots = Snapshots::open(disk, fatal).unwrap();
        let counted = Arc::new(Counted::default());
        let building = Arc::default();
        let snapshot_store = |id| SnapshotStore {
            group: GroupId(id),
            snapshots: snapshots.clone(),
            offload: Arc::<Counted>::clone(&counted),
            building: Arc::clone(&building),
            failed: Arc::default(),
            bytes: Arc::default(),
        };
        let stores: Vec<SnapshotStore> = (1..=3).map(snapshot_store).collect();
        let meta = SnapshotMeta::default();
        let writes = stores.iter().map(|snapshot_store| snapshot_store.write(&meta, Box::new(vec![b"piece".to_vec()])));
        for written in futures_util::future::join_all(writes).await {
            written.unwrap();
        }
        assert_eq!(counted.most.load(Ordering::Relaxed), 1);
        for snapshot_store in &stores {
            let (_, snapshot) = snapshot_store.load().await.unwrap().unwrap();
            let pieces = snapshot_store.pieces_of(snapshot).read(|pieces| Vec::from_iter(pieces)).await.unwrap();
            assert_eq!(pieces, [b"piece".to_vec()], "each is whole");
        }
    }
}
