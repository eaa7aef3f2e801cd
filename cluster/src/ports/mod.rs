//! The interfaces to the outside world: time, randomness, disks, networks and threads. Each is a small trait whose doc comment is its contract.
//!
//! `node` brings the real adapters, the simulator its own; tests use the doubles in `testing`.
//! Timers are no port: `tokio::time` is used directly, since a simulation controls it.

pub mod clock;
pub mod disk;
pub mod entropy;
pub mod fatal;
pub mod memory_disk;
pub mod network;
pub mod offload;
pub mod propose;
pub mod spans;
pub mod testing;

use std::sync::Arc;

pub use futures_util::future::BoxFuture;

use crate::ports::clock::Clock;
use crate::ports::disk::Disk;
use crate::ports::entropy::Entropy;
use crate::ports::fatal::Fatal;
use crate::ports::network::Network;
use crate::ports::offload::Offload;

/// The interfaces to the outside world that a node needs.
#[derive(Clone)]
pub struct Ports {
    /// Stores the log and the snapshots.
    pub disk: Arc<dyn Disk>,
    /// Runs blocking and long work.
    pub offload: Arc<dyn Offload>,
    /// Provides wall time, boot time and processor time.
    pub clock: Arc<dyn Clock>,
    /// Provides randomness for ids, secrets and seeds.
    pub entropy: Arc<dyn Entropy>,
    /// Connects to other nodes.
    pub network: Arc<dyn Network>,
    /// Terminates the node after an unrecoverable fault.
    pub fatal: Arc<dyn Fatal>,
}

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ports").finish_non_exhaustive()
    }
}
