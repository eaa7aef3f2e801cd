//! A disk's identity and boot count. They are used to detect a wiped disk, a duplicated disk or an older copy of one.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use proffer_engine::codec::{self, DecodeError};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::ShardId;
use proffer_engine::level::Level;
use proffer_engine::profile::command::{Leader, Position};

use crate::ports::disk::{Disk, DiskError, read_all};
use crate::ports::entropy::Entropy;
use crate::types::format::{FORMAT, MIGRATION};
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::limits::SHARDS_MAX;
use crate::types::remedy::REPLACE_OR_RESTORE;

const NAME: &str = "identity";
const TEMPORARY: &str = "identity.tmp";
/// The empty file that marks a disk as an older copy.
const STALE: &str = "stale";
const BYTES_MAX: u64 = 1_024 * 1_024;
/// The size of the checksum that starts the identity file. One format byte and the identity follow.
const CRC_BYTES: usize = 4;

/// A disk's identity after a start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct DiskIdentity {
    /// A unique random id, drawn when the disk was first used.
    pub disk_id: u128,
    /// The number of starts on this disk, including the current one. It is synced at startup, so it never repeats.
    pub boots: u64,
    /// The id of the write-ahead log on this disk, once one exists.
    pub log: Option<u64>,
    /// The disk's cluster membership, once it has founded or joined a cluster.
    pub cluster: Option<Belonging>,
    /// Facts that the next start needs to decide which replicas are safe to run.
    pub notes: Notes,
}

/// Notes that one run of a node leaves for the next, so that no replica votes after forgetting its promises.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Notes {
    /// Acknowledged writes may not have been synced. Replicas that share a group with others then start over under new ids.
    pub unsynced: bool,
    /// The groups that had no other voter at the last check. This disk holds their only copy.
    pub alone: BTreeSet<Group>,
    /// The last reported progress of the replicas on other nodes, by replica id.
    pub seen: BTreeMap<u64, Reach>,
    /// The highest feature level that this node has seen in its cluster. An older release does not start on this disk.
    pub level: Level,
}

/// A replica's progress: the state that is durable on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Reach {
    /// The latest leader that the replica has voted for or followed. One term can have several leaders.
    pub vote: Leader,
    /// The position of the replica's last log entry.
    pub last: Option<Position>,
}

/// A disk's membership in its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Belonging {
    /// The parameters fixed when the cluster was created.
    pub founding: Founding,
    /// The id of the node that owns this disk.
    pub node: u64,
    /// The ids of the replicas assigned to this disk, by group.
    pub assigned: BTreeMap<Group, u64>,
    /// For each group, the newest replica removed from this disk. A stale roster cannot restart that replica or an
    /// older one.
    pub left: BTreeMap<Group, u64>,
    /// Removed replicas whose data may still be on this disk.
    pub leaving: BTreeSet<u64>,
    /// The other nodes and their last known addresses. They are contacted when nothing else is known.
    pub peers: BTreeMap<u64, String>,
}

impl Belonging {
    /// Returns the membership of a cluster's founding node, which holds the first replica of every group.
    pub fn founder(founding: Founding) -> Self {
        Belonging {
            founding,
            node: FOUNDER,
            assigned: first_replicas(founding.shards).collect_by_insert(),
            left: BTreeMap::new(),
            leaving: BTreeSet::new(),
            peers: BTreeMap::new(),
        }
    }
}

/// The id of the node that founds a cluster. Later nodes get higher ids.
pub const FOUNDER: u64 = 1;

/// The founder's replica of the meta group.
pub const FIRST_REPLICA: u64 = 1;

/// The highest id of a group's first replica. Replicas placed later take their ids from log indices, and are higher.
pub const FIRST_REPLICAS: u64 = FIRST_REPLICA + SHARDS_MAX as u64;

/// Returns the first replica of each group, for a new cluster with `shards` shards.
pub fn first_replicas(shards: u16) -> impl Iterator<Item = (Group, u64)> {
    std::iter::once(Group::Meta).chain((0..shards).map(ShardId).map(Group::Shard)).zip(FIRST_REPLICA..)
}

/// The reason why a disk's identity cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The disk failed.
    #[error("cannot read or write the identity file: {0}")]
    Disk(#[from] DiskError),
    /// The offloaded disk operation was lost.
    #[error("cannot read or write the identity file: {0}")]
    Lost(String),
    /// The identity file is corrupt.
    #[error("the file {NAME} is corrupt; {REPLACE_OR_RESTORE}")]
    Corrupt,
    /// The identity file is from another release or another program.
    #[error(
        "the file {NAME} cannot be read: {0}; start the release that wrote this data directory; if the release has \
         not changed, the file is damaged: {REPLACE_OR_RESTORE}"
    )]
    Unreadable(#[from] DecodeError),
    /// An older build wrote the data directory. Holds its format number. Nothing was changed.
    #[error("the data has format {0}, and this build reads format {FORMAT}. Nothing was changed. {MIGRATION}")]
    Older(u8),
    /// A newer build wrote the data directory. Holds its format number. Nothing was changed.
    #[error("the data has format {0}, and this build reads format {FORMAT}: start the newer build that wrote it")]
    Newer(u8),
    /// The directory holds data but no identity file.
    #[error(
        "the file {NAME} is missing, but the data directory contains {0}; correct --data if it is wrong, or else the \
         directory is damaged: {REPLACE_OR_RESTORE}"
    )]
    Missing(String),
    /// Another node has seen a newer state of this disk.
    #[error(
        "this data directory is an older copy, and would undo acknowledged writes; start the node on an empty \
         directory, with --join or --nodes. If all newer data is permanently lost, delete the file `{STALE}` to use \
         this copy"
    )]
    Stale,
}

/// Increments the disk's boot count, and assigns an id to a new disk. Blocks. Call this before any other disk access.
///
/// # Errors
/// See [`IdentityError`]; the disk must then not be used.
pub fn start(disk: &dyn Disk, entropy: &dyn Entropy) -> Result<DiskIdentity, IdentityError> {
    let names = disk.list()?;
    if names.iter().any(|name| name == STALE) {
        return Err(IdentityError::Stale);
    }
    let identity = if names.iter().any(|name| name == NAME) {
        let last = read(disk)?;
        DiskIdentity { boots: last.boots + 1, ..last }
    } else if let Some(data) = names.iter().find(|name| *name != TEMPORARY) {
        return Err(IdentityError::Missing(data.clone()));
    } else {
        let disk_id = u128::from(entropy.u64()) << 64 | u128::from(entropy.u64());
        DiskIdentity { disk_id, boots: 1, ..DiskIdentity::default() }
    };
    remember(disk, &identity)?;
    Ok(identity)
}

/// Durably marks the disk as an older copy, so that [`start`] refuses it. Blocks.
pub(crate) fn mark_stale(disk: &dyn Disk) -> Result<(), DiskError> {
    disk.create(STALE)?;
    disk.sync_dir()
}

/// Durably writes the identity file, which records the disk's write-ahead log and cluster. Blocking.
///
/// # Errors
/// If the disk reports an error.
pub fn remember(disk: &dyn Disk, identity: &DiskIdentity) -> Result<(), IdentityError> {
    let encoded = codec::encode_stored("the data directory's identity", &(FORMAT, identity.clone()));
    let crc = crc32c::crc32c(&encoded).to_le_bytes();
    match disk.create(TEMPORARY) {
        // A crash or a full disk has interrupted an earlier write.
        Err(DiskError::Exists { .. }) => disk.remove(TEMPORARY).and_then(|()| disk.create(TEMPORARY))?,
        created => created?,
    }
    disk.append(TEMPORARY, &[&crc[..], &encoded].concat())?;
    disk.sync_data(TEMPORARY)?;
    disk.rename(TEMPORARY, NAME)?;
    disk.sync_dir()?;
    Ok(())
}

/// Reads a disk's identity without counting a start; `None` if the disk was never initialized. Blocking.
///
/// # Errors
/// See [`IdentityError`].
pub(crate) fn read_if_present(disk: &dyn Disk) -> Result<Option<DiskIdentity>, IdentityError> {
    if !disk.list()?.iter().any(|name| name == NAME) {
        return Ok(None);
    }
    read(disk).map(Some)
}

/// Reads a disk's identity without counting a start.
#[cfg(test)]
pub(crate) fn peek(disk: &dyn Disk) -> DiskIdentity {
    read(disk).expect("it was started")
}

fn read(disk: &dyn Disk) -> Result<DiskIdentity, IdentityError> {
    let bytes = read_all(disk, NAME, BYTES_MAX)?;
    let (crc, encoded) = bytes.split_at_checked(CRC_BYTES).ok_or(IdentityError::Corrupt)?;
    if crc != crc32c::crc32c(encoded).to_le_bytes() {
        return Err(IdentityError::Corrupt);
    }
    match encoded {
        [FORMAT, identity @ ..] => Ok(codec::decode("the data directory's identity", identity)?),
        [format @ ..FORMAT, ..] => Err(IdentityError::Older(*format)),
        [format, ..] => Err(IdentityError::Newer(*format)),
        [] => Err(IdentityError::Corrupt),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::memory_disk::MemoryDisk;
    use crate::ports::testing::SeededEntropy;

    #[test]
    fn golden_bytes() {
        let founding = Founding::new([9; 16], 1);
        let cluster = Some(Belonging { peers: [(2, "b".to_owned())].into(), ..Belonging::founder(founding) });
        let last = Some(Position { leader: Leader { term: 4, replica: 5 }, index: 6 });
        let seen = [(7, Reach { vote: Leader { term: 8, replica: 9 }, last })].into();
        let notes = Notes { unsynced: true, alone: [Group::Meta].into(), seen, level: Level(2) };
        let identity = DiskIdentity { disk_id: 0x0102, boots: 7, log: None, cluster, notes };
        let disk = MemoryDisk::new();
        remember(&disk, &identity).unwrap();
        let belongs = [1, 2, 0, 1, 1, 0, 2, 0, 0, 1, 2, 1, b'b'];
        let noted = [1, 1, 0, 1, 7, 8, 9, 1, 4, 5, 6, 2];
        let golden = [&[FORMAT, 251, 2, 1, 7, 0, 1][..], &[9; 16], &[1, 0], &belongs, &noted].concat();
        assert_eq!(read_all(&disk, NAME, BYTES_MAX).unwrap()[CRC_BYTES..], golden);
        assert_eq!(peek(&disk), identity);
    }

    #[test]
    fn log_and_cluster_are_remembered_from_start_to_start() {
        let disk = MemoryDisk::new();
        let entropy = SeededEntropy::new(1);
        let first = start(&disk, &entropy).unwrap();
        assert_eq!(first.log, None);
        let cluster = Some(Belonging::founder(Founding::new([7; 16], 16)));
        let known = DiskIdentity { log: Some(77), cluster, ..first };
        remember(&disk, &known).unwrap();
        disk.cut_power(|_, _| 0);
        for boots in 2..4 {
            assert_eq!(start(&disk, &entropy).unwrap(), DiskIdentity { boots, ..known.clone() });
        }
    }

    #[test]
    fn another_format_is_refused_untouched_with_the_remedy() {
        for (format, remedy) in [(0, "catalog export"), (FORMAT - 1, "proffer import"), (FORMAT + 1, "newer build")] {
            let disk = MemoryDisk::new();
            let encoded = codec::encode(&(format, DiskIdentity::default()));
            let bytes = [&crc32c::crc32c(&encoded).to_le_bytes()[..], &encoded].concat();
            disk.create(NAME).unwrap();
            disk.append(NAME, &bytes).unwrap();
            let error = start(&disk, &SeededEntropy::new(1)).unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
            assert_eq!(read_all(&disk, NAME, BYTES_MAX).unwrap(), bytes);
        }
    }

    #[test]
    fn the_id_stays_and_every_start_counts_even_if_the_power_goes() {
        let disk = MemoryDisk::new();
        let entropy = SeededEntropy::new(1);
        let first = start(&disk, &entropy).unwrap();
        assert_eq!(first.boots, 1);
        for boots in 2..5 {
            disk.cut_power(|_, _| 0);
            assert_eq!(start(&disk, &entropy).unwrap(), DiskIdentity { boots, ..first.clone() });
        }
        assert_ne!(start(&MemoryDisk::new(), &entropy).unwrap().disk_id, first.disk_id);
    }

    #[test]
    fn a_power_cut_anywhere_in_a_start_leaves_the_identity_whole() {
        for calls in 0..5 {
            for torn in [0, 3, usize::MAX] {
                let disk = MemoryDisk::new();
                let entropy = SeededEntropy::new(1);
                let first = start(&disk, &entropy).unwrap();
                disk.fail_after(calls);
                start(&disk, &entropy).unwrap_err();
                disk.cut_power(|_, unsynced| unsynced.min(torn));
                assert_eq!(start(&disk, &entropy).unwrap(), DiskIdentity { boots: 2, ..first });
            }
        }
    }

    #[test]
    fn every_write_to_a_full_disk_names_the_full_disk_and_the_first_one_with_space_succeeds() {
        let disk = MemoryDisk::new();
        let identity = DiskIdentity { log: Some(7), ..start(&disk, &SeededEntropy::new(1)).unwrap() };
        disk.set_capacity(Some(0));
        for _ in 0..3 {
            let error = remember(&disk, &identity).unwrap_err().to_string();
            assert!(error.contains("the disk is full"), "{error}");
        }
        disk.set_capacity(None);
        remember(&disk, &identity).unwrap();
        assert_eq!(peek(&disk), identity);
    }

    #[test]
    fn a_corrupt_or_missing_identity_is_refused() {
        let disk = MemoryDisk::new();
        start(&disk, &SeededEntropy::new(1)).unwrap();
        disk.flip(NAME, 9, 1);
        assert!(matches!(start(&disk, &SeededEntropy::new(1)), Err(IdentityError::Corrupt)));
        disk.create("wal-00000000000000000001.log").unwrap();
        disk.remove(NAME).unwrap();
        let error = start(&disk, &SeededEntropy::new(1)).unwrap_err();
        assert!(error.to_string().contains("missing, but the data directory contains wal-"), "{error}");
    }
}
