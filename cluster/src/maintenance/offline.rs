//! Access to a node's disk while the node is not running.

use std::sync::Arc;

use crate::ports::Ports;
use crate::ports::offload::{self, Pool};
use crate::raft::ReplicaPorts;
use crate::routing::{PeerCarrier, PeerLinks};
use crate::storage::log::{Log, LogOptions, LogPorts};
use crate::storage::snapshots::Snapshots;
use crate::types::error::StartError;
use crate::types::timing::Timing;

pub(crate) fn unread(reason: impl ToString) -> StartError {
    StartError::Recovery { what: "what lies on the disk".to_owned(), reason: reason.to_string() }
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
    let log_ports = LogPorts {
        disk: Arc::clone(&ports.disk),
        offload: Arc::clone(&ports.offload),
        fatal: Arc::clone(&ports.fatal),
        entropy: Arc::clone(&ports.entropy),
    };
    let options = LogOptions { expected: log, ..LogOptions::default() };
    let (log, _) = Log::open(options, log_ports).await.map_err(unread)?;
    let (disk, fatal) = (Arc::clone(&ports.disk), Arc::clone(&ports.fatal));
    let snapshots = offload::call(&*ports.offload, Pool::Bulk, move || Snapshots::open(disk, fatal)).await;
    Ok(ReplicaPorts {
        log,
        snapshots: snapshots.map_err(unread)?.map_err(unread)?,
        offload: Arc::clone(&ports.offload),
        entropy: Arc::clone(&ports.entropy),
        carrier: Arc::new(PeerCarrier(PeerLinks::default())),
        timing: Timing::Fast,
        was_unsynced,
        started: tokio::time::Instant::now(),
        building: Arc::default(),
        pace: Arc::default(),
    })
}
