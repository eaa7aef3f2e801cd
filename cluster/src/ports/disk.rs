//! A disk: one flat directory of named files.

use crate::types::limits::FILE_NAME_BYTES_MAX;
use crate::types::remedy::{self, REPLACE_OR_RESTORE};

/// Files in one flat directory that is used by this process alone.
///
/// The interface is synchronous and may block: code that runs on async threads calls it through
/// [`Offload`](super::offload::Offload), in steps whose borders are the moments at which a crash makes a difference.
///
/// Contract:
/// * What a call wrote is seen by every later call at once (the page cache). It outlives the *process*.
/// * It outlives a *power cut* only once synced: a file's bytes and length by [`Disk::sync_data`] on that file, its name (a
///   creation, a rename, a removal) by [`Disk::sync_dir`]. What is not synced may be kept, lost or kept in part, and a part
///   need not be a prefix: bytes in the middle may be missing while later ones are there.
/// * A power cut or a failed call never harms bytes that were synced before and not rewritten since; a disk that rots does, and
///   readers tell by checksums.
/// * A failed [`Disk::append`] may leave any prefix of its bytes at the end of the file; the caller truncates.
/// * A failed sync says nothing about what reached the disk, and the next sync may claim success for bytes that were lost: the
///   caller ends the node ([`Fatal`](super::fatal::Fatal)) and never tries again.
/// * Calls on different files may run at the same time, and so may reads of one file's older bytes and appends to it; other
///   calls on one file are ordered by the caller.
///
/// A simulated disk lives outside its host and keeps two versions of everything, written and synced, as
/// [`MemoryDisk`](super::memory_disk::MemoryDisk) does. All its calls return at once; the time that a sync takes is the
/// delay that the simulated `Offload` draws before the step that syncs, so `pending` bytes become `synced` after a drawn delay
/// without the port being asynchronous. A process crash drops the host's runtime and keeps the written version; a power cut
/// goes back to the synced one, with a drawn part of the rest.
pub trait Disk: Send + Sync + 'static {
    /// Creates an empty file. Fails with [`DiskError::Exists`] if the name is taken.
    fn create(&self, name: &str) -> Result<(), DiskError>;

    /// Writes at the end of a file.
    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError>;

    /// As [`Disk::append`], for a file that is synced after every few bytes.
    ///
    /// The disk may write zeros ahead of the file's end, so that later syncs need not write a new length. This process never sees them.
    /// The next one finds them at the end of the file, unless [`Disk::truncate`] has cut them off.
    fn append_padded(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.append(name, bytes)
    }

    /// Returns a file's length in bytes.
    fn len(&self, name: &str) -> Result<u64, DiskError>;

    /// Reads from `offset` into `buffer`. Returns the number of bytes read, which is short only at the end of the file.
    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;

    /// Truncates a file to `len` bytes, which must not exceed its length.
    fn truncate(&self, name: &str, len: u64) -> Result<(), DiskError>;

    /// Syncs a file's contents and length, and returns when they are durable.
    fn sync_data(&self, name: &str) -> Result<(), DiskError>;

    /// Renames a file atomically, replacing any file named `to`.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file.
    fn remove(&self, name: &str) -> Result<(), DiskError>;

    /// Says that a file will not be used soon, so that the disk need not keep it open. The file must be synced, and must
    /// have no padding.
    fn close(&self, _name: &str) {}

    /// Syncs the directory, and returns when all file creations, renames and removals are durable.
    fn sync_dir(&self) -> Result<(), DiskError>;

    /// Returns the names of all files, in ascending order.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    /// Returns the free disk space in bytes; `None` if it is unknown.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// The error of a failed disk call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// There is no such file.
    #[error(
        "the file {name} is missing from the data directory; if this persists, the directory is damaged: \
         {REPLACE_OR_RESTORE}"
    )]
    NotFound {
        /// The file's name.
        name: String,
    },
    /// A file with this name already exists.
    #[error(
        "the file {name} already exists in the data directory; \
         check that no other program writes there, and otherwise report this as a bug"
    )]
    Exists {
        /// The file's name.
        name: String,
    },
    /// The disk (or a quota) is full.
    #[error(
        "the disk is full, so {name} cannot be written; enlarge the volume, or free space outside the data directory"
    )]
    Full {
        /// The file that was written.
        name: String,
    },
    /// The file name is not valid (see [`check_name`]).
    #[error("{name:?} is not a valid name for a data file; report this as a bug")]
    Name {
        /// The invalid name.
        name: String,
    },
    /// Any other I/O error.
    #[error(
        "cannot {operation} {name}: {}",
        remedy::or_default(.reason, "check the disk for errors, and that the data directory is writable")
    )]
    Io {
        /// The attempted operation, as a verb.
        operation: &'static str,
        /// The file's name.
        name: String,
        /// The system's error message.
        reason: String,
    },
}

/// Validates a file name: 1 to 100 characters of `a-z 0-9 . -`, not starting with a dot. Such a name is legal on every
/// file system, and is never a path.
///
/// # Errors
/// [`DiskError::Name`].
pub fn check_name(name: &str) -> Result<(), DiskError> {
    let legal = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'.' || byte == b'-';
    if (1..=FILE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(legal) && !name.starts_with('.') {
        Ok(())
    } else {
        Err(DiskError::Name { name: name.to_owned() })
    }
}

/// Durably replaces a file, or creates it. A crash leaves the old or the new contents, and perhaps the file `NAME.tmp`.
///
/// # Errors
/// If the disk fails.
pub fn replace_file(disk: &dyn Disk, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let temporary = format!("{name}.tmp");
    let _absent = disk.remove(&temporary);
    let written =
        disk.create(&temporary).and_then(|()| disk.append(&temporary, bytes)).and_then(|()| disk.sync_data(&temporary));
    written.and_then(|()| disk.rename(&temporary, name)).inspect_err(|_| drop(disk.remove(&temporary)))?;
    disk.close(name);
    disk.sync_dir()
}

/// Reads a whole file of at most `bytes_max` bytes.
///
/// # Errors
/// If the disk fails. [`DiskError::Io`] if the file is too long; no memory is allocated then.
pub fn read_all(disk: &dyn Disk, name: &str, bytes_max: u64) -> Result<Vec<u8>, DiskError> {
    let mut bytes = Vec::new();
    read_all_into(disk, name, bytes_max, &mut bytes).map(|()| bytes)
}

/// Reads a whole file like [`read_all`], but reuses the buffer `bytes`. Allocating costs more than the read.
///
/// # Errors
/// As [`read_all`].
pub fn read_all_into(disk: &dyn Disk, name: &str, bytes_max: u64, bytes: &mut Vec<u8>) -> Result<(), DiskError> {
    let failed = |reason: String| DiskError::Io { operation: "read", name: name.to_owned(), reason };
    let len = disk.len(name)?;
    if len > bytes_max {
        return Err(failed(format!(
            "the file has {len} bytes, but the maximum is {bytes_max}, so it is damaged; {REPLACE_OR_RESTORE}"
        )));
    }

    let len = usize::try_from(len).map_err(|error| failed(error.to_string()))?;
    if len > bytes.capacity() {
        // Files of one kind differ a little in size.
        *bytes = vec![0; len + len / 16];
    }
    bytes.resize(len, 0);

    let read = disk.read_at(name, 0, bytes)?;
    bytes.truncate(read);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_are_paths_or_hidden_are_refused() {
        for name in ["", ".", "..", ".lock", "a/b", "a\\b", "A", "ä", "a b", &"x".repeat(101)] {
            assert_eq!(check_name(name), Err(DiskError::Name { name: name.to_owned() }), "{name:?}");
        }
        for name in ["a", "wal-00000000000000000001.log", &"x".repeat(100)] {
            assert_eq!(check_name(name), Ok(()), "{name:?}");
        }
    }
}
