//! Keeps this node and its replicas in step with the roster: joining, peer admission, reconciliation and replica repair.

pub(crate) mod autoscale;
pub(crate) mod hosting;
pub(crate) mod joining;
pub(crate) mod peer_admission;
pub mod reconcile;
pub(crate) mod replica_repair;
pub(crate) mod scaling;
mod shard_recovery;
pub(crate) mod stale_disk_check;
pub(crate) mod step_down;
