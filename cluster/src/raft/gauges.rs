//! Gauges of a replica, for monitoring.

use openraft::async_runtime::WatchReceiver;

use crate::raft::Replica;
use crate::types::group::Group;

impl Replica {
    /// Returns the replica's gauges; `None` before it has started.
    pub(crate) fn gauges(&self, group: Group) -> Option<ReplicaGauges> {
        let metrics = self.raft()?.metrics();
        let metrics = metrics.borrow_watched();
        let index = |entry: Option<u64>| entry.unwrap_or(0);
        Some(ReplicaGauges {
            group,
            leads: self.leads().borrow().is_some(),
            term: metrics.current_term,
            last: index(metrics.last_log_index),
            applied: index(metrics.last_applied.map(|last| last.index)),
            snapshot: index(metrics.snapshot.map(|last| last.index)),
        })
    }
}

/// The gauges of a replica that runs on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaGauges {
    /// The replica's group.
    pub group: Group,
    /// True if the replica leads its group.
    pub leads: bool,
    /// The replica's current term.
    pub term: u64,
    /// The index of the last entry in the replica's log.
    pub last: u64,
    /// The index of the last entry that the replica has applied.
    pub applied: u64,
    /// The index of the last entry in the replica's newest snapshot.
    pub snapshot: u64,
}
