//! Snapshot files: the state of a group up to an index, in chunks, so that no second copy of it is ever in memory.
//!
//! ```text
//! file   = magic "PROFSNAP", length u32, crc u32, header (bincode), chunk*, footer
//! chunk  = length u32 (never 0), crc u32, bytes
//! footer = 0 u32, number of chunks u64, xxh3-128 of everything before it
//! ```
//!
//! A file is written under a temporary name, synced and renamed, and its directory is synced. Only then are older files
//! removed; each group keeps two. The whole file's hash is verified before use. If the newest file is corrupt, it gets
//! the suffix `.bad`, the older one is used, and the caller is told.
//!
//! All calls block: make them on [`Pool::Bulk`](crate::ports::offload::Pool::Bulk).

mod format;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

pub use format::Chunks;
use format::{Hashing, Header};

use crate::ports::disk::{Disk, DiskError};
use crate::ports::fatal::Fatal;
use crate::storage::log::GroupId;
use crate::types::limits::{SNAPSHOT_META_BYTES_MAX, SNAPSHOT_SYNC_BYTES, SNAPSHOTS_KEPT};
use crate::types::remedy::REPLACE_OR_RESTORE;

/// The description of a snapshot file's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The group whose state the snapshot holds.
    pub group: GroupId,
    /// The index of the last log entry included in the snapshot.
    pub last_index: u64,
    /// Metadata that the writer stored alongside the state.
    pub meta: Vec<u8>,
    /// The file's length.
    pub bytes: u64,
}

/// A snapshot whose file has been verified.
#[derive(Debug)]
pub struct Snapshot {
    /// The description of the snapshot.
    pub info: SnapshotInfo,
    /// The snapshot's chunks, read one at a time.
    pub chunks: Chunks,
}

/// A snapshot file that was skipped because it is corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejected {
    /// The file's original name. It now has the suffix `.bad`.
    pub name: String,
    /// A description of the defect.
    pub what: String,
}

impl fmt::Display for Rejected {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.name, self.what)
    }
}

/// The result of loading a group's snapshots.
#[derive(Debug)]
pub struct Loaded {
    /// The newest valid snapshot, if any.
    pub snapshot: Option<Snapshot>,
    /// Newer files that were corrupt. The caller must report them, and its log must reach back to the loaded snapshot.
    pub rejected: Vec<Rejected>,
}

/// The reason why a snapshot could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk failed or is full. Existing snapshots are unaffected.
    #[error("{0}")]
    Disk(#[from] DiskError),
    /// A part of the snapshot exceeds its size limit.
    #[error("cannot save a snapshot: {what} has {bytes} bytes, but the maximum is {bytes_max}; report this as a bug")]
    TooLarge {
        /// The part that is too large.
        what: &'static str,
        /// The size of the part in bytes.
        bytes: usize,
        /// The size limit in bytes.
        bytes_max: usize,
    },
    /// A snapshot file is corrupt.
    #[error("snapshot {name} is corrupt: {what}; {REPLACE_OR_RESTORE}")]
    Corrupt {
        /// The file's name.
        name: String,
        /// A description of the corruption.
        what: String,
    },
}

/// The snapshot files of a disk, which may hold other files too.
#[derive(Clone)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    fatal: Arc<dyn Fatal>,
}

impl fmt::Debug for Snapshots {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Snapshots").finish_non_exhaustive()
    }
}

impl Snapshots {
    /// Opens the snapshot store on a disk, and removes files that a crash left incomplete.
    ///
    /// # Errors
    /// If the disk reports an error.
    pub fn open(disk: Arc<dyn Disk>, fatal: Arc<dyn Fatal>) -> Result<Snapshots, SnapshotError> {
        for name in disk.list()?.iter().filter(|name| name.starts_with("snap-") && name.ends_with(".tmp")) {
            disk.remove(name)?;
        }
        Ok(Snapshots { disk, fatal })
    }

    /// Writes a snapshot durably, and keeps only the group's two newest snapshots. Holds one chunk in memory.
    ///
    /// # Errors
    /// See [`SnapshotError`]. The partial file is removed. A failed sync also terminates the node.
    pub fn write(
        &self,
        group: GroupId,
        last_index: u64,
        meta: &[u8],
        chunks: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<SnapshotInfo, SnapshotError> {
        let mut draft = self.begin(group, last_index, meta)?;
        for chunk in chunks {
            draft.push(&chunk)?;
        }
        draft.keep()
    }

    /// Begins a snapshot whose chunks come one by one. Another draft of the same snapshot is overwritten.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub fn begin(&self, group: GroupId, last_index: u64, meta: &[u8]) -> Result<Draft, SnapshotError> {
        check_size("description", meta.len(), SNAPSHOT_META_BYTES_MAX)?;
        let name = name(group, last_index);
        let temporary = format!("{name}.tmp");
        if self.disk.list()?.contains(&temporary) {
            self.disk.remove(&temporary)?;
        }
        self.disk.create(&temporary)?;
        let header = Header { group: group.0, last_index, meta: meta.to_vec() };
        let mut draft =
            Draft { snapshots: self.clone(), temporary: temporary.clone(), name, header, file: None, unsynced: 0 };
        draft.file = Some(Hashing::begin(Arc::clone(&self.disk), temporary, &draft.header)?);
        Ok(draft)
    }

    /// Verifies the snapshot that ends at `last_index`, and returns its chunks.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] if the file is corrupt, or a disk error.
    pub fn chunks(&self, group: GroupId, last_index: u64) -> Result<Chunks, SnapshotError> {
        self.read(group, last_index).map(|snapshot| snapshot.chunks)
    }

    /// Verifies the snapshot that ends at `last_index`, and returns it.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] if the file is corrupt, or a disk error.
    pub fn read(&self, group: GroupId, last_index: u64) -> Result<Snapshot, SnapshotError> {
        let name = name(group, last_index);
        let (header, chunks, bytes) = format::open(&self.disk, &name)?;
        if (header.group, header.last_index) != (group.0, last_index) {
            let what = format!(
                "the header names replica {} and entry {}, which do not match the file name",
                header.group, header.last_index
            );
            return Err(SnapshotError::Corrupt { name, what });
        }
        Ok(Snapshot { info: SnapshotInfo { group, last_index, meta: header.meta, bytes }, chunks })
    }

    /// Loads a group's newest valid snapshot. The file is read once to verify it, and its chunks again on demand.
    ///
    /// # Errors
    /// If the disk reports an error.
    pub fn load(&self, group: GroupId) -> Result<Loaded, SnapshotError> {
        let mut rejected = Vec::new();
        for last_index in self.kept(group)? {
            match self.read(group, last_index) {
                Ok(snapshot) => return Ok(Loaded { snapshot: Some(snapshot), rejected }),
                Err(SnapshotError::Corrupt { name, what }) => rejected.push(self.set_aside(name, what)?),
                Err(error) => return Err(error),
            }
        }
        Ok(Loaded { snapshot: None, rejected })
    }

    /// Reads a snapshot file once and verifies its checksums.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] if the file is corrupt, or a disk error.
    pub fn verify(&self, group: GroupId, last_index: u64) -> Result<(), SnapshotError> {
        self.chunks(group, last_index).map(|_| ())
    }

    /// Renames a corrupt file, which keeps it for diagnosis but out of use.
    fn set_aside(&self, name: String, what: String) -> Result<Rejected, SnapshotError> {
        self.disk.rename(&name, &format!("{name}.bad"))?;
        self.synced(self.disk.sync_dir())?;
        Ok(Rejected { name, what })
    }

    /// Returns the last log index of each of a group's snapshots, newest first. Purge the log through the second.
    ///
    /// # Errors
    /// If the disk reports an error.
    pub fn kept(&self, group: GroupId) -> Result<Vec<u64>, SnapshotError> {
        let mut kept: Vec<u64> = self.disk.list()?.iter().filter_map(|name| last_index(name, group)).collect();
        kept.sort_unstable_by(|one, other| other.cmp(one));
        Ok(kept)
    }

    /// Removes the snapshots of a group that end before an index.
    ///
    /// # Errors
    /// If the disk reports an error.
    pub fn remove_before(&self, group: GroupId, index: u64) -> Result<(), SnapshotError> {
        for older in self.kept(group)?.into_iter().filter(|last| *last < index) {
            self.disk.remove(&name(group, older))?;
        }
        self.synced(self.disk.sync_dir())
    }

    /// Removes all snapshots of a destroyed group, including corrupt ones.
    ///
    /// # Errors
    /// If the disk reports an error.
    pub fn remove_all(&self, group: GroupId) -> Result<(), SnapshotError> {
        let of_group =
            |name: &&String| last_index(name.trim_end_matches(".bad").trim_end_matches(".tmp"), group).is_some();
        for name in self.disk.list()?.iter().filter(of_group) {
            self.disk.remove(name)?;
        }
        self.synced(self.disk.sync_dir())
    }

    fn synced(&self, sync: Result<(), DiskError>) -> Result<(), SnapshotError> {
        sync.map_err(|error| {
            self.fatal.stop(&format!("cannot sync a snapshot: {error}"));
            SnapshotError::Disk(error)
        })
    }
}

/// A snapshot being written. Dropping it before [`Draft::keep`] removes its file.
pub struct Draft {
    snapshots: Snapshots,
    temporary: String,
    name: String,
    header: Header,
    /// The open file; `None` once the snapshot is complete.
    file: Option<Hashing>,
    /// The bytes of the chunks since the last sync.
    unsynced: usize,
}

impl fmt::Debug for Draft {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Draft").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Draft {
    /// Appends a chunk to the snapshot, unless the chunk is empty.
    ///
    /// # Errors
    /// See [`SnapshotError`]. A failed sync also ends the node.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), SnapshotError> {
        self.file.as_mut().expect("it is not kept yet").push(chunk)?;
        self.unsynced += chunk.len();
        if self.unsynced >= SNAPSHOT_SYNC_BYTES {
            self.snapshots.synced(self.snapshots.disk.sync_data(&self.temporary))?;
            self.unsynced = 0;
        }
        Ok(())
    }

    /// Completes the snapshot durably, and keeps only the group's two newest snapshots.
    ///
    /// # Errors
    /// See [`SnapshotError`]. A sync that fails also ends the node.
    pub fn keep(mut self) -> Result<SnapshotInfo, SnapshotError> {
        let Snapshots { disk, .. } = &self.snapshots;
        let group = GroupId(self.header.group);
        let written = self.file.take().expect("it is kept once").finish();
        let synced = written.and_then(|bytes| self.snapshots.synced(disk.sync_data(&self.temporary)).map(|()| bytes));
        let bytes = synced.inspect_err(|_| self.discard())?;
        disk.rename(&self.temporary, &self.name)?;
        self.snapshots.synced(disk.sync_dir())?;
        for old in self.snapshots.kept(group)?.into_iter().skip(SNAPSHOTS_KEPT) {
            disk.remove(&name(group, old))?;
        }
        let Header { last_index, meta, .. } = self.header.clone();
        Ok(SnapshotInfo { group, last_index, meta, bytes })
    }

    fn discard(&self) {
        // What cannot be removed now is removed at the next start.
        let _left = self.snapshots.disk.remove(&self.temporary);
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if self.file.is_some() {
            self.discard();
        }
    }
}

fn name(group: GroupId, last_index: u64) -> String {
    format!("snap-{:020}-{last_index:020}.snap", group.0)
}

fn last_index(file: &str, group: GroupId) -> Option<u64> {
    let index = file.strip_prefix(&format!("snap-{:020}-", group.0))?.strip_suffix(".snap")?.parse().ok()?;
    (name(group, index) == file).then_some(index)
}

fn check_size(what: &'static str, bytes: usize, bytes_max: usize) -> Result<(), SnapshotError> {
    if bytes <= bytes_max { Ok(()) } else { Err(SnapshotError::TooLarge { what, bytes, bytes_max }) }
}
