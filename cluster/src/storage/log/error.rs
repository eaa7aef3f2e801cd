//! Errors of the log, classified by what the caller must do.

use std::fmt;

use super::{GroupId, recover};
use crate::ports::disk::DiskError;
use crate::ports::offload::Lost;
use crate::types::remedy::REPLACE_OR_RESTORE;

/// Synced bytes of the log that were damaged afterward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The number `N` of the segment file `wal-N.log`.
    pub segment: u64,
    /// Offset within the segment.
    pub offset: u64,
    /// The group whose entries are affected; `None` if that is unknown, which affects all groups of the node.
    pub group: Option<GroupId>,
    /// A description of the corruption.
    pub what: String,
}

impl fmt::Display for Corruption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} at offset {}: {}", recover::segment_name(self.segment), self.offset, self.what)
    }
}

/// The reason why a log cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    #[error("cannot open the write-ahead log: {0}")]
    Disk(#[from] DiskError),
    /// Synced data is corrupt. Nothing was changed on the disk.
    #[error("the write-ahead log is corrupt, and has lost acknowledged entries: {}; {REPLACE_OR_RESTORE}", list(.0))]
    Corrupt(Vec<Corruption>),
    /// A segment has a format version from a later release.
    #[error(
        "segment {segment} of the write-ahead log has the unknown format version {version}; start the newer release \
         that wrote it; if the release has not changed, the file is damaged: {REPLACE_OR_RESTORE}"
    )]
    Version {
        /// The segment's number.
        segment: u64,
        /// The segment's format version.
        version: u32,
    },
    /// A segment has a record kind from a later release.
    #[error(
        "segment {segment} of the write-ahead log has a record of the unknown kind {kind}; start the newer release \
         that wrote it; if the release has not changed, the file is damaged: {REPLACE_OR_RESTORE}"
    )]
    Kind {
        /// The segment's number.
        segment: u64,
        /// The record's kind.
        kind: u8,
    },
    /// The disk's write-ahead log is missing or was replaced. Nothing was changed on the disk.
    #[error(
        "the write-ahead log is missing: expected the files of log {expected:016x}, {}; {REPLACE_OR_RESTORE}",
        .found.map_or("but found none".to_owned(), |found| format!("but found those of log {found:016x}"))
    )]
    Missing {
        /// The id of the log that the disk should hold.
        expected: u64,
        /// The id of the log that was found, if any.
        found: Option<u64>,
    },
    /// The thread that was reading the log ended without a result.
    #[error("cannot open the write-ahead log: {0}")]
    Lost(#[from] Lost),
}

fn list(corruptions: &[Corruption]) -> String {
    corruptions.iter().map(Corruption::to_string).collect::<Vec<_>>().join(", and ")
}

/// The reason why a log operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The disk is full. Reads still work, and writes resume when there is space.
    #[error(
        "the disk is full, so the write-ahead log accepts no writes; \
         enlarge the volume, or free space outside the data directory"
    )]
    Full,
    /// The index does not continue the group's entries.
    #[error("the write-ahead log expected entry {expected} of replica {group}, but got {got}; report this as a bug")]
    OutOfOrder {
        /// The group that was written to.
        group: GroupId,
        /// The expected index; for a truncation, the lowest one allowed.
        expected: u64,
        /// The index in the request.
        got: u64,
    },
    /// The data exceeds the size limit of a record or batch.
    #[error("a write of {bytes} bytes exceeds the write-ahead log's limit of {bytes_max}; report this as a bug")]
    TooLarge {
        /// The size of the data in bytes.
        bytes: usize,
        /// The size limit in bytes.
        bytes_max: usize,
    },
    /// The log already holds the maximum number of groups.
    #[error("the write-ahead log already has the maximum of {0} replicas; report this as a bug")]
    TooManyGroups(usize),
    /// The group's entries are corrupt. It accepts no writes until it is destroyed.
    #[error("the write-ahead log of replica {0} is corrupt; {REPLACE_OR_RESTORE}")]
    Locked(GroupId),
    /// The log was closed before the request.
    #[error("the write-ahead log is closed, because the node is shutting down; no action is needed")]
    Closed,
    /// The log failed and ends the node. Whether the entry is durable is unknown.
    #[error("the write-ahead log has failed, and the node must be restarted: {0}")]
    Failed(String),
    /// The requested entry was purged, truncated or never written.
    #[error("the write-ahead log of replica {group} has no entry {index}; report this as a bug if it repeats")]
    NoEntry {
        /// The group that was read.
        group: GroupId,
        /// The index of the missing entry.
        index: u64,
    },
    /// A stored entry is corrupt.
    #[error("the write-ahead log is corrupt: {0}; {REPLACE_OR_RESTORE}")]
    Corrupt(Corruption),
    /// A read failed.
    #[error("cannot read the write-ahead log: {0}")]
    Read(DiskError),
    /// The reading thread ended without a result.
    #[error("cannot read the write-ahead log: {0}")]
    Lost(#[from] Lost),
}
