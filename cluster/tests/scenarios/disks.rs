//! Disks that are full, rotten or not whole, and groups that nobody writes to.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_engine::catalog::Op;
use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::profile::apply::{Outcome, apply};
use proffer_engine::profile::command::{Leader, Position, PutProfile, ShardCommand, ShardOp};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;

use super::fixture::*;
use crate::client::handle::Handle;
use crate::node::start::start;
use crate::ports::BoxFuture;
use crate::ports::disk::Disk;
use crate::ports::memory_disk::MemoryDisk;
use crate::ports::offload::{Offload, Pool, Running, Step};
use crate::ports::propose::{Gone, InstallError, Machine, Pieces, Proposed, Replicated, StoredPieces};
use crate::ports::testing::InlineOffload;
use crate::raft::ReplicaPorts;
use crate::raft::groups::{Groups, ProposeShard, RaftGroups};
use crate::routing::{PeerCarrier, PeerLinks};
use crate::storage::identity::{Belonging, FOUNDER};
use crate::storage::log::{GroupId, Log, LogOptions, LogPorts};
use crate::storage::snapshots::Snapshots;
use crate::types::config::{Config, Durability, LogSizes};
use crate::types::error::{Error, StartError};
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::limits::LOG_FULL_PROBE_MS;
use crate::types::shard_command::Command as ShardEntry;
use crate::types::shard_command::LoggedCommand;
use crate::types::timing::Timing;

async fn try_node(disk: &Arc<MemoryDisk>, name: &str) -> Result<Handle, StartError> {
    let (ports, _) = ports(Arc::clone(disk) as _, 7);
    start(Config::founding(name, 2), ports).await
}

/// A disk that a node was shut down on in order, after each of twenty customers got an offer that is given once.
async fn used(name: &str) -> Arc<MemoryDisk> {
    let disk = Arc::new(MemoryDisk::new());
    let handle = try_node(&disk, name).await.unwrap();
    change(&handle, command(Op::CreateTenant)).await;
    change(&handle, offer("one", 50, vec![profile_cap(1)])).await;
    take(&handle, 0..20).await;
    handle.shutdown().await;
    disk
}

async fn take(handle: &Handle, numbers: std::ops::Range<usize>) {
    for number in numbers {
        assert_eq!(decide(handle, number).await.unwrap().decision.propositions.len(), 1);
    }
}

async fn all_is_there(handle: &Handle, numbers: std::ops::Range<usize>) {
    for number in numbers {
        assert!(decide(handle, number).await.unwrap().decision.propositions.is_empty(), "the unit is still held");
    }
}

fn files(disk: &MemoryDisk, prefix: &str) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.starts_with(prefix) && !name.ends_with(".bad")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_node_without_its_log_does_not_start() {
    let disk = used("whole").await;
    for name in files(&disk, "wal-") {
        disk.remove(&name).unwrap();
    }
    // A start closes the open segments of the decision log, which renames them.
    let names = || files(&disk, "").into_iter().filter(|name| !name.starts_with("records-s")).collect::<Vec<_>>();
    let before = names();
    for name in ["first", "second"] {
        let error = try_node(&disk, name).await.unwrap_err().to_string();
        assert!(error.contains("write-ahead log is missing"), "{error}");
        assert_eq!(names(), before, "nothing is founded, nothing is changed");
    }
    // Nor one without its snapshots besides: it would found another cluster.
    for name in files(&disk, "snap-") {
        disk.remove(&name).unwrap();
    }
    assert!(try_node(&disk, "third").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_snapshot_costs_nothing_while_the_log_is_whole() {
    let disk = used("rotting").await;
    for name in files(&disk, "snap-") {
        disk.flip(&name, 30, 1);
    }
    // The second start finds them set aside.
    for name in ["first", "second"] {
        let handle = try_node(&Arc::new(disk.copy()), name).await.unwrap();
        all_is_there(&handle, 0..20).await;
        let handle = try_node(&disk, &format!("{name} again")).await.unwrap();
        all_is_there(&handle, 0..20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_no_sound_snapshot_and_no_log_holds_is_missed_at_every_start() {
    let disk = used("purged").await;
    for round in 1..3 {
        let handle = try_node(&disk, &format!("purged-{round}")).await.unwrap();
        take(&handle, round * 20..round * 20 + 20).await;
        handle.shutdown().await;
    }
    for name in files(&disk, "snap-") {
        disk.flip(&name, 30, 1);
    }
    for name in ["first", "second"] {
        let error = try_node(&disk, name).await.unwrap_err().to_string();
        assert!(error.contains("no valid snapshot"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_makes_the_node_unready_until_there_is_room() {
    let disk = Arc::new(MemoryDisk::new());
    let handle = try_node(&disk, "full").await.unwrap();
    change(&handle, command(Op::CreateTenant)).await;
    change(&handle, offer("one", 50, vec![profile_cap(1)])).await;
    assert!(handle.status().ready);
    disk.set_capacity(Some(0));
    // The one that finds it out has written half of something: it cannot be said that nothing will come of it.
    assert_eq!(decide(&handle, 1).await.unwrap_err(), Error::Unknown);
    for number in 2..6 {
        let started = tokio::time::Instant::now();
        assert!(matches!(decide(&handle, number).await, Err(Error::Unavailable { .. })));
        assert!(started.elapsed() < Duration::from_millis(100), "nobody is kept waiting");
    }
    let status = handle.status();
    assert!(!status.ready && status.reasons[0].contains("disk is full"), "{status:?}");
    assert!(!status.takes_traffic);
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(!handle.status().ready);
    disk.set_capacity(None);
    tokio::time::sleep(Duration::from_millis(LOG_FULL_PROBE_MS + 10)).await;
    assert!(handle.status().ready, "{:?}", handle.status());
    take(&handle, 2..6).await;
    all_is_there(&handle, 1..2).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_disk_is_full_still_shuts_down() {
    let disk = Arc::new(MemoryDisk::new());
    let handle = try_node(&disk, "stuffed").await.unwrap();
    change(&handle, command(Op::CreateTenant)).await;
    change(&handle, offer("one", 50, vec![profile_cap(1)])).await;
    take(&handle, 0..20).await;
    disk.set_capacity(Some(0));
    assert_eq!(decide(&handle, 21).await.unwrap_err(), Error::Unknown);
    tokio::time::timeout(Duration::from_secs(60), handle.shutdown()).await.expect("it does not wait for room");
    assert!(matches!(try_node(&disk, "still stuffed").await, Err(StartError::DiskFull)));
    disk.set_capacity(None);
    let handle = try_node(&disk, "roomy").await.unwrap();
    all_is_there(&handle, 0..20).await;
}

/// Long work takes its time.
struct SlowBulk;

impl Offload for SlowBulk {
    fn run(&self, lane: Pool, steps: Vec<Step>) -> Running {
        let job = InlineOffload.run(lane, steps);
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(if lane == Pool::Bulk { 400 } else { 0 })).await;
            job.await;
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_ends_when_everything_acknowledged_decides() {
    let disk = Arc::new(MemoryDisk::new());
    let handle = try_node(&disk, "abrupt").await.unwrap();
    change(&handle, command(Op::CreateTenant)).await;
    change(&handle, offer("one", 50, vec![profile_cap(1)])).await;
    // No snapshot was made: the catalog is in the log alone.
    disk.cut_power(|_, _| 0);
    let (mut ports, _) = ports(Arc::clone(&disk) as _, 8);
    ports.offload = Arc::new(SlowBulk);
    let handle = start(Config::founding("slow", 2), ports).await.unwrap();
    assert!(handle.tenant(&tenant()).is_some_and(|view| view.catalog.offers().key_of("one").is_some()));
    assert!(handle.status().ready, "{:?}", handle.status());
}

/// A shard without an actor.
#[derive(Default)]
pub(super) struct Bare(Mutex<(ShardState, Position)>);

impl Machine<ShardEntry, Outcome> for Bare {
    fn apply(&self, position: Position, commands: Vec<ShardEntry>) -> BoxFuture<'_, Result<Vec<Outcome>, Gone>> {
        Box::pin(async move {
            let mut held = self.0.lock().unwrap();
            held.1 = position;
            Ok(commands.iter().map(|command| apply(&mut held.0, position, command)).collect())
        })
    }
}

impl Replicated<ShardEntry, Outcome> for Bare {
    fn share(&self) -> BoxFuture<'_, Result<Pieces, Gone>> {
        let state = self.0.lock().unwrap().0.clone();
        let pieces: Pieces = Box::new(state);
        Box::pin(async move { Ok(pieces) })
    }

    fn install(&self, _: Position, _: StoredPieces) -> BoxFuture<'_, Result<(), InstallError>> {
        unreachable!("there is nobody to send a state")
    }

    fn abandon(&self, reason: &str) {
        panic!("{reason}");
    }
}

pub(super) struct Kept {
    pub(super) groups: RaftGroups,
    pub(super) log: Log,
}

impl Kept {
    pub(super) async fn on(disk: &Arc<MemoryDisk>, options: LogOptions) -> Self {
        let (ports, fatal) = ports(Arc::clone(disk) as _, 7);
        let log_ports = LogPorts {
            disk: Arc::clone(&ports.disk),
            offload: Arc::clone(&ports.offload),
            fatal: Arc::clone(&fatal) as _,
            entropy: Arc::clone(&ports.entropy),
        };
        let (log, _) = Log::open(options, log_ports).await.unwrap();
        let snapshots = Snapshots::open(ports.disk, fatal).unwrap();
        let assigned = Belonging::founder(Founding::new([7; 16], 2)).assigned;
        let groups = RaftGroups::new(
            FOUNDER,
            Founding::new([7; 16], 1),
            assigned,
            ReplicaPorts {
                log: log.clone(),
                snapshots,
                offload: ports.offload,
                entropy: ports.entropy,
                carrier: Arc::new(PeerCarrier(PeerLinks::default())),
                timing: Timing::Fast,
                was_unsynced: false,
                started: tokio::time::Instant::now(),
                building: Arc::default(),
                pace: Arc::default(),
            },
        );
        Kept { groups, log }
    }

    pub(super) async fn shard(&self, shard: u16) -> Result<(Arc<Bare>, ProposeShard), StartError> {
        let (state, applied) = self.groups.recover_shard(ShardId(shard)).await?;
        // The tests write any customer to any shard.
        let state = if applied == Position::default() { ShardState::new() } else { state };
        let bare = Arc::new(Bare(Mutex::new((state, applied))));
        let propose = self.groups.shard(ShardId(shard), Arc::clone(&bare) as _);
        propose.leader().wait_for(Option::is_some).await.unwrap();
        Ok((bare, propose))
    }

    pub(super) async fn keep(&self, shard: u16) -> Result<(), String> {
        self.groups.keep(Group::Shard(ShardId(shard))).await
    }
}

pub(super) async fn put(propose: &ProposeShard, number: usize) {
    let attributes = Some(vec![("text".to_owned(), Value::text("x".repeat(100)))]);
    let op =
        ShardOp::PutProfile(PutProfile { tenant: tenant(), customer: customer(number), attributes, segments: None });
    let leader: Leader = propose.leader().borrow().expect("it leads");
    let command = ShardCommand { now: Timestamp(NOON), leader, revision: Revision(0), op, caller: Default::default() };
    let proposed = propose.propose(vec![LoggedCommand::new(command)], leader).await;
    assert!(matches!(proposed, Proposed::Applied(_)), "{proposed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_finds_no_room_costs_nothing() {
    let disk = Arc::new(MemoryDisk::new());
    let node = Kept::on(&disk, LogOptions::default()).await;
    let (bare, propose) = node.shard(0).await.unwrap();
    for round in 0..3 {
        for number in 0..10 {
            put(&propose, round * 10 + number).await;
        }
        disk.set_capacity(Some(0));
        let error = node.keep(0).await.unwrap_err();
        assert!(error.contains("full"), "{error}");
        disk.set_capacity(None);
        if round > 0 {
            node.keep(0).await.unwrap();
        }
    }
    assert_eq!(profiles(&bare), 30);
    node.log.close().await.unwrap();
    assert_eq!(profiles(&Kept::on(&disk, LogOptions::default()).await.shard(0).await.unwrap().0), 30);
}

pub(super) fn profiles(bare: &Bare) -> usize {
    bare.0.lock().unwrap().0.profiles_of(&tenant()).count()
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_ahead_of_its_log_is_gone_on_from_in_memory_only() {
    let disk = Arc::new(MemoryDisk::new());
    let memory = LogOptions { durability: Durability::Memory, ..LogOptions::default() };
    let node = Kept::on(&disk, memory).await;
    let (_, propose) = node.shard(0).await.unwrap();
    for number in 0..10 {
        put(&propose, number).await;
    }
    node.keep(0).await.unwrap();
    disk.cut_power(|_, _| 0);
    let strict = Kept::on(&Arc::new(disk.copy()), LogOptions::default()).await;
    let error = strict.shard(0).await.err().unwrap().to_string();
    assert!(error.contains("a part of the write-ahead log is missing"), "{error}");
    for lives in 0..3 {
        let node = Kept::on(&disk, memory).await;
        let (bare, propose) = node.shard(0).await.unwrap();
        assert_eq!(profiles(&bare), 10 + lives);
        put(&propose, 100 + lives).await;
        // The process ends, the power stays.
        node.log.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_larger_state_takes_its_next_snapshot_later_also_after_a_restart() {
    let disk = Arc::new(MemoryDisk::new());
    let shard = Group::Shard(ShardId(0));
    // The earliest snapshot is due after 2,000 bytes.
    let options = LogOptions { sizes: LogSizes { snapshot: 32_000, ..LogSizes::default() }, ..LogOptions::default() };
    let node = Kept::on(&disk, options).await;
    // The node's 16 groups share that allowance.
    for group in 100..115 {
        node.log.append(GroupId(group), 1, vec![0]).await.unwrap();
    }
    let (_, propose) = node.shard(0).await.unwrap();
    for number in 0..400 {
        put(&propose, number).await;
        assert!(number != 40 || node.groups.is_snapshot_due(shard), "a small state is due early");
    }
    node.keep(0).await.unwrap();
    for number in 0..=40 {
        put(&propose, number).await;
    }
    assert!(!node.groups.is_snapshot_due(shard));
    node.log.close().await.unwrap();
    let node = Kept::on(&disk, options).await;
    let (_, propose) = node.shard(0).await.unwrap();
    put(&propose, 0).await;
    assert!(!node.groups.is_snapshot_due(shard));
}

#[tokio::test(start_paused = true)]
async fn a_group_that_nobody_writes_to_does_not_keep_the_log_for_ever() {
    let disk = Arc::new(MemoryDisk::new());
    let small = LogOptions {
        sizes: LogSizes { segment: 2_000, unpinning: 20_000, ..LogSizes::default() },
        ..LogOptions::default()
    };
    let node = Kept::on(&disk, small).await;
    let (_, propose) = node.shard(0).await.unwrap();
    for number in 0..10 {
        put(&propose, number).await;
        if number % 5 == 4 {
            node.keep(0).await.unwrap();
        }
    }
    let (_, propose) = node.shard(1).await.unwrap();
    for number in 0..300 {
        put(&propose, number).await;
        if number % 100 == 99 {
            node.keep(1).await.unwrap();
        }
    }
    let quiet = Group::Shard(ShardId(0));
    assert!(node.groups.is_snapshot_due(quiet), "{:?}", node.log.status());
    // A newest snapshot that is rotten is not relied upon.
    let newest = files(&disk, "snap-00000000000000000002-").pop().unwrap();
    disk.flip(&newest, 40, 1);
    let before = node.log.bounds(GroupId(2));
    assert!(node.keep(0).await.is_err());
    assert_eq!(node.log.bounds(GroupId(2)), before);
    disk.flip(&newest, 40, 1);
    let segments = node.log.status().segments;
    node.keep(0).await.unwrap();
    assert!(!node.groups.is_snapshot_due(quiet));
    assert!(node.log.status().segments < segments / 2, "{:?}", node.log.status());
    node.log.close().await.unwrap();
    let node = Kept::on(&disk, small).await;
    assert_eq!(profiles(&node.shard(0).await.unwrap().0), 10);
    let (busy, propose) = node.shard(1).await.unwrap();
    assert_eq!(profiles(&busy), 300);
    put(&propose, 300).await;
}
