//! The startup configuration of a node.

use std::time::Duration;

use proffer_engine::level::Level;

use crate::types::error::StartError;
use crate::types::limits::{
    ERASE_WITHIN_S, ESCROW_WAIT_MS, LOG_BYTES_BEFORE_SNAPSHOT, LOG_BYTES_BEFORE_UNPINNING, LOG_SEGMENT_BYTES,
    SHARDS_MAX,
};
use crate::types::timing::Timing;

/// A node's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The way to initialize an empty disk. Ignored if the disk already belongs to a cluster.
    pub begin: Begin,
    /// The durability that an acknowledgment guarantees.
    pub durability: Durability,
    /// The size limits of the write-ahead log. Only the simulator lowers them, so that snapshots replace logs within a
    /// one-minute run.
    pub log: LogSizes,
    /// The limits of the decision log on this node.
    pub decision_log: LogRetention,
    /// Maximum time that erased data stays in this node's logs and snapshots.
    pub erase_within: Duration,
    /// The mechanism that keeps reads at a leader linearizable.
    pub reads: Reads,
    /// The timeouts that determine how fast the cluster detects a failed node. They are the same on all nodes.
    pub timing: Timing,
    /// Maximum time that a decision waits for budget units from the ledger. It then goes on without those offers.
    pub escrow_wait: Duration,
    /// True if the cluster must accept the well-known API key of `--dev`, false if it must not. The node refuses to
    /// join a cluster with the other setting. `None` accepts both.
    pub is_open: Option<bool>,
    /// The highest feature level that this node supports.
    pub level: Level,
    /// The node's name, which is part of its actors' names. It must be unique in the process.
    pub node: String,
    /// The address at which other nodes reach this node.
    pub peer_address: String,
    /// The address of this node's HTTP interface, given to callers that ask where a node is.
    pub http_address: String,
    /// The URL of this node's Studio, if it serves one.
    pub console_url: Option<String>,
    /// The node's failure zone. The replicas of a shard are spread across zones.
    pub zone: String,
}

/// The mechanism that keeps reads at a shard's leader linearizable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// Relies on a recent acknowledgment by a quorum. Adds no latency, but assumes that clocks run at similar rates.
    #[default]
    Lease,
    /// Confirms leadership with a quorum after each batch of reads arrives. Adds a round trip, but needs no clock.
    Quorum,
}

/// The way to initialize an empty disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Creates a new cluster of one node.
    Bootstrap {
        /// Number of shards, from 1 to 256.
        shards: u16,
    },
    /// Joins an existing cluster through any of these node addresses.
    Join(Vec<String>),
    /// Neither creates nor joins a cluster. The node fails to start if its disk is empty.
    Neither,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            begin: Begin::Bootstrap { shards: 16 },
            durability: Durability::Fsync,
            log: LogSizes::default(),
            decision_log: LogRetention::default(),
            erase_within: Duration::from_secs(ERASE_WITHIN_S),
            reads: Reads::Lease,
            timing: Timing::Fast,
            escrow_wait: Duration::from_millis(ESCROW_WAIT_MS),
            is_open: None,
            level: Level::NEWEST,
            node: "n1".to_owned(),
            peer_address: "127.0.0.1:7170".to_owned(),
            http_address: "127.0.0.1:7070".to_owned(),
            console_url: None,
            zone: String::new(),
        }
    }
}

impl Config {
    /// Returns the configuration of a node named `node` that creates a cluster with `shards` shards.
    pub fn founding(node: &str, shards: u16) -> Self {
        Config { begin: Begin::Bootstrap { shards }, node: node.to_owned(), ..Config::default() }
    }

    /// Validates the configuration.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        match &self.begin {
            Begin::Bootstrap { shards } if !(1..=SHARDS_MAX).contains(shards) => {
                Err(StartError::Config(format!("--shards must be from 1 to {SHARDS_MAX}, but is {shards}")))
            }
            Begin::Join(addresses) if addresses.is_empty() => Err(StartError::Config(
                "--join requires the peer address of at least one node of the cluster".to_owned(),
            )),
            Begin::Bootstrap { .. } | Begin::Join(_) | Begin::Neither => Ok(()),
        }
    }
}

/// The durability that an acknowledgment guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Acknowledged entries are synced to disk, and survive a power failure.
    Fsync,
    /// Acknowledged entries survive a process crash, but not a power failure. Raft votes are still synced.
    Memory,
}

/// The limits of a node's decision log. The node drops its oldest records at either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRetention {
    /// The size of all of the log's files, in bytes.
    pub bytes: u64,
    /// The age of a record, from 1 to [`LOG_DAYS_MAX`](proffer_engine::limits::LOG_DAYS_MAX) days.
    pub days: u16,
}

impl LogRetention {
    /// The default of a node without a disk.
    pub const IN_MEMORY: LogRetention = LogRetention { bytes: 256 << 20, days: 7 };
}

impl Default for LogRetention {
    fn default() -> Self {
        LogRetention { bytes: 4 << 30, ..LogRetention::IN_MEMORY }
    }
}

/// The size limits of the write-ahead log, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSizes {
    /// Target size of a log segment. A batch that would exceed this size starts a new segment.
    pub segment: u64,
    /// Number of bytes that all groups together may append to the log before small snapshots are due.
    pub snapshot: u64,
    /// Total log size above which each group with entries in the oldest segment takes a snapshot, so that the segment
    /// can be deleted.
    pub unpinning: u64,
}

impl Default for LogSizes {
    fn default() -> Self {
        LogSizes {
            segment: LOG_SEGMENT_BYTES,
            snapshot: LOG_BYTES_BEFORE_SNAPSHOT,
            unpinning: LOG_BYTES_BEFORE_UNPINNING,
        }
    }
}
