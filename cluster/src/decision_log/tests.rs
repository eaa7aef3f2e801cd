//! One node's log on a disk that loses power, rots and fills up.

use std::sync::Arc;

use proffer_engine::keys::{CustomerId, ShardId, TenantId};
use proffer_engine::profile::command::{DecisionId, Leader, Position};
use proffer_engine::profile::records::{LogOffset, LogRecord, RecordBody};
use proffer_engine::profile::slots::SlotKey;
use proffer_engine::profile::state::merges::LoggedId;
use proffer_engine::time::{DAY_MS, Span, Timestamp};

use super::frame::frames;
use super::reading::{RecordFilter, StreamAnswer, StreamRead};
use super::{DecisionLog, Stream};
use crate::ports::Ports;
use crate::ports::disk::{Disk, read_all};
use crate::ports::memory_disk::MemoryDisk;
use crate::ports::testing::{InlineOffload, ManualClock, MemoryNetwork, RecordedFatal, SeededEntropy};
use crate::types::config::LogRetention;

const SHARD: ShardId = ShardId(0);
/// Segments close at 1 KiB.
const SMALL: LogRetention = LogRetention { bytes: 64 << 10, days: 7 };

fn open(disk: &Arc<MemoryDisk>) -> Arc<DecisionLog> {
    let ports = Ports {
        disk: disk.clone(),
        offload: Arc::new(InlineOffload),
        clock: Arc::new(ManualClock::new(Timestamp(0))),
        entropy: Arc::new(SeededEntropy::new(1)),
        network: Arc::new(MemoryNetwork::new().host("n1:1")),
        fatal: Arc::new(RecordedFatal::default()),
    };
    Arc::new(DecisionLog::recover(ports, SlotKey::default(), SMALL).unwrap())
}

/// Returns a record whose time and decision are `number`.
fn record(number: u64) -> LogRecord {
    let customer = Some(CustomerId::new(if number.is_multiple_of(2) { "even-customer" } else { "odd-customer" }));
    let body = RecordBody::Release { decision: DecisionId(number), ranks: Vec::new(), units: 1 };
    LogRecord { tenant: TenantId::new("t"), customer, at: Timestamp(number as i64), body }
}

fn entry(index: u64) -> Position {
    Position { leader: Leader { term: 1, ..Leader::default() }, index }
}

/// Applies entries with one record each, and writes each as a block.
fn apply(log: &Arc<DecisionLog>, indexes: std::ops::RangeInclusive<u64>) {
    let shard = log.of_shard(SHARD);
    shard.begin_after(entry(indexes.start() - 1), Timestamp(0));
    for index in indexes {
        shard.append(entry(index), record(index).at, &[record(index)]);
        log.flush(&shard.stream).unwrap();
    }
}

/// Reads a whole stream. Returns its records, and the number of ranges that the node lacks.
fn read(log: &DecisionLog, stream: Stream) -> (Vec<LogRecord>, usize) {
    let filter = RecordFilter { tenant: None, customers: Vec::new(), since: Timestamp(0) };
    let mut request = StreamRead { stream, from: LogOffset::default(), filter, items: 7 };
    let mut records = Vec::new();
    let mut holes = 0;
    loop {
        match log.read(&request, None) {
            StreamAnswer::Found(chunk) => {
                records.extend(frames(&chunk.frames).map(|(frame, _)| frame.record(&TenantId::new("t")).unwrap()));
                request.from = chunk.next;
                if chunk.is_end {
                    return (records, holes);
                }
            }
            StreamAnswer::Missing(next, _) => (request.from, holes) = (next, holes + 1),
            StreamAnswer::NotYet => return (records, holes),
        }
    }
}

fn whole(last: u64) -> (Vec<LogRecord>, usize) {
    ((1..=last).map(record).collect(), 0)
}

#[test]
fn a_replay_after_a_torn_write_restores_each_record_once() {
    for kept in 0..120 {
        let disk = Arc::new(MemoryDisk::new());
        apply(&open(&disk), 1..=50);
        disk.cut_power(|_, _| kept);
        let log = open(&disk);
        apply(&log, 1..=60);
        assert_eq!(read(&log, Stream::Shard(SHARD)), whole(60), "{kept} bytes of the end survived");
    }
}

#[tokio::test]
async fn a_spool_has_a_gap_after_a_crash_and_none_after_a_stop() {
    let disk = Arc::new(MemoryDisk::new());
    let log = open(&disk);
    log.begin().await.unwrap();
    log.push(&record(1));
    log.close(None).await;
    let log = open(&disk);
    log.begin().await.unwrap();
    log.push(&record(2));
    assert_eq!(read(&log, Stream::Spool), whole(2));
    log.push(&record(3));
    disk.cut_power(|_, _| 0);
    let log = open(&disk);
    log.push(&record(9));
    let bodies: Vec<_> = read(&log, Stream::Spool).0.into_iter().map(|record| record.body).collect();
    let gap = RecordBody::Gap(Span { from: Timestamp(2), until: Timestamp(9) });
    assert_eq!(bodies, [record(1).body, record(2).body, gap, record(9).body]);
}

#[test]
fn a_damaged_segment_and_a_skipped_range_are_holes_that_another_node_fills() {
    let disk = Arc::new(MemoryDisk::new());
    let other = open(&Arc::default());
    let log = open(&disk);
    apply(&other, 1..=100);
    apply(&log, 1..=40);
    apply(&log, 71..=100);
    disk.flip(disk.list().unwrap().iter().find(|name| name.starts_with("records-s0-0-0")).unwrap(), 200, 1);
    assert_eq!(read(&log, Stream::Shard(SHARD)).1, 2);
    while let Some((from, bytes)) =
        other.segment_for(Stream::Shard(SHARD), &log.holes(Stream::Shard(SHARD)), Timestamp(0))
    {
        log.adopt(Stream::Shard(SHARD), from, &bytes).unwrap();
    }
    assert_eq!(read(&log, Stream::Shard(SHARD)), whole(100));
}

#[test]
fn the_oldest_records_go_by_size_by_age_and_for_other_files() {
    let disk = Arc::new(MemoryDisk::new());
    let log = open(&disk);
    let oldest = || {
        let (records, holes) = read(&log, Stream::Shard(SHARD));
        assert_eq!((records.last(), holes), (Some(&record(2_000)), 1));
        records[0].at.0
    };
    apply(&log, 1..=2_000);
    log.trim(None);
    assert!(log.bytes() <= SMALL.bytes && log.bytes() > SMALL.bytes / 10 * 9);
    log.trim(Some(Timestamp(7 * DAY_MS + 1_500)));
    assert!((1_450..=1_500).contains(&oldest()));

    disk.set_capacity(Some(log.bytes()));
    let yielding = log.yielding_disk();
    yielding.create("raft").unwrap();
    yielding.append("raft", &[7; 10_000]).unwrap();
    assert!(read_all(&*disk, "raft", u64::MAX).unwrap() == [7; 10_000] && oldest() > 1_600);
}

#[test]
fn a_scrub_removes_an_erased_customer_from_every_file_and_leaves_no_hole() {
    let disk = Arc::new(MemoryDisk::new());
    let log = open(&disk);
    apply(&log, 1..=100);
    log.push(&record(1));
    let is_on_disk = || {
        let mut files = disk.list().unwrap().into_iter().map(|name| read_all(&*disk, &name, u64::MAX).unwrap());
        files.any(|bytes| String::from_utf8_lossy(&bytes).contains("odd-customer"))
    };
    assert!(is_on_disk());
    let hash = log.key.digest(&TenantId::new("t"), "odd-customer");
    log.erasures().set.insert(Timestamp(100), LoggedId { hash, after: Timestamp(-1), through: Timestamp(100) });
    log.erasures().version += 1;
    log.scrub().unwrap();
    disk.cut_power(|_, _| 0);
    assert!(!is_on_disk());
    assert_eq!(read(&open(&disk), Stream::Shard(SHARD)), ((1..=50).map(|half| record(2 * half)).collect(), 0));
}
