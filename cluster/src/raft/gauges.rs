//! Gauges of a replica, for monitoring.

use openraft::async_runtime::WatchReceiver;

use crate::raft::Replica;
use crate::types::group::Group;

impl Replica {
    /// `None` before it has begun.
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

/// A replica that runs here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaGauges {
    /// The replica's group.
    pub group: Group,
    /// True if it leads.
    pub leads: bool,
    /// In which term it is.
    pub term: u64,
    /// Index of the last entry in its log.
    pub last: u64,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    /// Index of the last entry in its newest snapshot.
    pub snapshot: u64,
}
