//! The gauges of the write-ahead log.

use crate::storage::log::LogStatus;
use crate::types::metrics::Spread;

/// The gauges of a node's write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogGauges {
    /// The log's size, and whether it can be written.
    pub status: LogStatus,
    /// Bytes that wait to be written.
    pub waiting_bytes: usize,
    /// Bytes written since the node started.
    pub written_bytes: u64,
    /// Time taken to write and sync a batch.
    pub syncs: Spread,
}
