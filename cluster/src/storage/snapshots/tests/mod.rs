//! Tests of the snapshot store.

mod fuzz;

use proptest::prelude::*;

use super::*;
use crate::ports::memory_disk::MemoryDisk;
use crate::ports::testing::RecordedFatal;
use crate::types::limits::SNAPSHOT_CHUNK_BYTES_MAX;

const G: GroupId = GroupId(3);

fn snapshots() -> (Arc<MemoryDisk>, Arc<RecordedFatal>, Snapshots) {
    let disk = Arc::new(MemoryDisk::new());
    let fatal = Arc::new(RecordedFatal::default());
    let snapshots = Snapshots::open(Arc::clone(&disk) as Arc<dyn Disk>, Arc::clone(&fatal) as Arc<dyn Fatal>);
    (disk, fatal, snapshots.unwrap())
}

fn state(of: u8) -> Vec<Vec<u8>> {
    (1..5).map(|length| vec![of; length * 10]).collect()
}

/// Index and chunks of what is loaded.
fn loaded(snapshots: &Snapshots) -> Option<(u64, Vec<Vec<u8>>)> {
    let snapshot = snapshots.load(G).unwrap().snapshot?;
    Some((snapshot.info.last_index, snapshot.chunks.collect::<Result<_, _>>().unwrap()))
}

#[test]
fn the_newest_is_loaded_and_two_are_kept() {
    let (disk, fatal, snapshots) = snapshots();
    assert_eq!(loaded(&snapshots), None);
    for index in [10, 20, 30] {
        let info = snapshots.write(G, index, b"meta", state(index as u8)).unwrap();
        assert_eq!(info.meta, b"meta");
        assert_eq!(loaded(&snapshots), Some((index, state(index as u8))));
    }
    snapshots.write(GroupId(33), 5, b"", state(1)).unwrap();
    assert_eq!(snapshots.kept(G).unwrap(), [30, 20]);
    disk.cut_power(|_, _| 0);
    assert_eq!(loaded(&snapshots), Some((30, state(30))));
    snapshots.remove_all(G).unwrap();
    assert_eq!(loaded(&snapshots), None);
    assert_eq!(disk.list().unwrap().len(), 1, "the other group's stays");
    assert_eq!(fatal.reasons(), [""; 0]);
}

#[test]
fn every_flipped_bit_of_the_newest_leads_to_the_older_one_and_is_reported() {
    let (disk, _, snapshots) = snapshots();
    snapshots.write(G, 10, b"old", state(1)).unwrap();
    let bytes = snapshots.write(G, 20, b"new", state(2)).unwrap().bytes;
    for bit in 0..bytes as usize * 8 {
        let copy = Arc::new(disk.copy());
        copy.flip(&name(G, 20), bit / 8, 1 << (bit % 8));
        let rotten = Snapshots { disk: Arc::clone(&copy) as Arc<dyn Disk>, ..snapshots.clone() };
        let loaded = rotten.load(G).unwrap();
        assert_eq!(loaded.snapshot.unwrap().info.last_index, 10, "bit {bit}");
        assert_eq!(loaded.rejected.len(), 1);
        assert_eq!(rotten.kept(G).unwrap(), [10], "the corrupt one counts no more");
    }
}

#[test]
fn nothing_sound_is_said_to_be_so() {
    let (disk, _, snapshots) = snapshots();
    snapshots.write(G, 10, b"", state(1)).unwrap();
    snapshots.verify(G, 10).unwrap();
    disk.truncate(&name(G, 10), 50).unwrap();
    assert!(matches!(snapshots.verify(G, 10), Err(SnapshotError::Corrupt { .. })));
    let loaded = snapshots.load(G).unwrap();
    assert!(loaded.snapshot.is_none());
    assert_eq!(loaded.rejected.len(), 1);
}

#[test]
fn a_power_cut_at_every_disk_call_leaves_the_old_or_the_new() {
    let mut finished = false;
    for calls in 0..40 {
        for torn in [0, 7, usize::MAX] {
            let (disk, _, snapshots) = snapshots();
            snapshots.write(G, 10, b"", state(1)).unwrap();
            snapshots.write(G, 20, b"", state(2)).unwrap();
            disk.fail_after(calls);
            let written = snapshots.write(G, 30, b"", state(3)).is_ok();
            finished |= written;
            disk.cut_power(|_, unsynced| unsynced.min(torn));
            let snapshots = Snapshots::open(disk, Arc::new(RecordedFatal::default())).unwrap();
            let found = loaded(&snapshots).unwrap();
            assert!(found == (30, state(3)) || (!written && found == (20, state(2))), "after {calls} calls");
        }
    }
    assert!(finished, "the last cuts came after the end");
}

#[test]
fn a_full_disk_costs_nothing_and_a_failed_sync_the_node() {
    let (disk, fatal, snapshots) = snapshots();
    snapshots.write(G, 10, b"", state(1)).unwrap();
    disk.set_capacity(Some(300));
    let error = snapshots.write(G, 20, b"", state(2)).unwrap_err();
    assert!(matches!(error, SnapshotError::Disk(DiskError::Full { .. })), "{error}");
    assert_eq!((disk.list().unwrap(), fatal.reasons().len()), (vec![name(G, 10)], 0));
    disk.set_capacity(None);
    disk.fail_sync_after(0);
    snapshots.write(G, 20, b"", state(2)).unwrap_err();
    assert_eq!(fatal.reasons().len(), 1);
}

#[test]
fn a_large_snapshot_is_synced_while_it_is_written() {
    let (disk, _, snapshots) = snapshots();
    let mut draft = snapshots.begin(G, 10, b"").unwrap();
    let file = format!("{}.tmp", name(G, 10));
    let before = disk.syncs();
    for _ in 0..5 {
        draft.push(&vec![1; SNAPSHOT_SYNC_BYTES / 2]).unwrap();
        assert!(disk.len(&file).unwrap() < (disk.synced_len(&file) + SNAPSHOT_SYNC_BYTES) as u64);
    }
    assert_eq!(disk.syncs() - before, 2);
}

#[test]
fn what_is_too_large_is_refused() {
    let (disk, _, snapshots) = snapshots();
    let meta = vec![0; SNAPSHOT_META_BYTES_MAX + 1];
    assert!(matches!(snapshots.write(G, 1, &meta, []), Err(SnapshotError::TooLarge { .. })));
    let chunk = vec![0; SNAPSHOT_CHUNK_BYTES_MAX + 1];
    assert!(matches!(snapshots.write(G, 1, &[], [chunk]), Err(SnapshotError::TooLarge { .. })));
    assert_eq!(disk.list().unwrap(), [""; 0]);
}

proptest! {
    #[test]
    fn arbitrary_files_are_rejected_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), magic: bool) {
        let (disk, _, snapshots) = snapshots();
        disk.create(&name(G, 1)).unwrap();
        let magic: &[u8] = if magic { b"PROFSNAP" } else { b"" };
        disk.append(&name(G, 1), &[magic, &bytes].concat()).unwrap();
        let loaded = snapshots.load(G).unwrap();
        prop_assert!(loaded.snapshot.is_none() && loaded.rejected.len() == 1);
    }

    #[test]
    fn any_chunks_come_back(chunks in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..2_000), 0..20)) {
        let (_, _, snapshots) = snapshots();
        snapshots.write(G, 4, b"", chunks.clone()).unwrap();
        prop_assert_eq!(loaded(&snapshots), Some((4, chunks)));
    }
}
