//! Access to a node's disk while the node is not running.

use std::sync::Arc;

use crate::ports::Ports;
use crate::raft::ReplicaPorts;
use crate::routing::{PeerCarrier, PeerLinks};
use crate::storage::log::{Log, LogOptions};
use crate::types::error::StartError;
use crate::types::remedy;
use crate::types::timing::Timing;

pub(crate) fn disk_error(reason: impl ToString) -> StartError {
    StartError::recovery("the data directory", reason)
}

/// Returns the error for stored replicas that cannot be read.
pub(crate) fn unreadable(reason: impl std::fmt::Display) -> StartError {
    let advice = "use another node's data directory, or restore a backup with `proffer backup restore`";
    disk_error(remedy::for_damage(&reason, advice))
}

/// Opens the log and snapshots for offline access to replicas. `log` identifies the expected log, if one is known.
///
/// # Errors
/// The log or the snapshots cannot be read.
pub(crate) async fn replicas_of(
    ports: &Ports,
    log: Option<u64>,
    was_unsynced: bool,
) -> Result<ReplicaPorts, StartError> {
    let options = LogOptions { expected: log, ..LogOptions::default() };
    let (log, _) = Log::open(options, ports.into()).await.map_err(unreadable)?;
    let carrier = Arc::new(PeerCarrier(PeerLinks::default()));
    ReplicaPorts::open(ports, log, carrier, Timing::Fast, was_unsynced).await.map_err(disk_error)
}
