//! # proffer-cluster
//!
//! Shards, catalog replication and escrow transfers behind ports. [`start()`] recovers a node and returns its [`Handle`].
//!
//! Each module imports only those above it in this table (`tests/it/layers.rs`).
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`types`] | configuration, errors, group ids, limits, timing, shard hashing, counters, fault-injection points |
//! | [`ports`] | clock, disk, entropy, network, offload, propose; a disk in memory; test doubles and conformance suites |
//! | [`storage`] | write-ahead log, snapshots, node identity file |
//! | [`catalog`] | the replicated catalog state, cluster roster, placement planner, compiled views |
//! | [`requests`] | the requests and results of the [`Handle`] |
//! | [`traces`] | kept traces and their summaries |
//! | `decision_log` | this node's records on disk |
//! | [`delivery`] | the sample of decisions that says why offers are not chosen |
//! | `learning` | merged tallies |
//! | [`raft`] | replicas, log store, state-machine adapter |
//! | [`transport`] | connections between nodes |
//! | `lease` | catalog leases |
//! | [`inbox`] | admission and queues in front of shard and catalog leaders |
//! | `shard` | the shard leader: decide, apply, escrow client |
//! | `meta` | the catalog leader: writes, membership coordinator, lease granter |
//! | `actors` | the actors that run both kinds of leader |
//! | [`routing`] | finding leaders, sending requests, retries |
//! | [`membership`] | joining, peer admission, reconciliation, replica repair |
//! | [`client`] | the [`Handle`] that `api` sees |
//! | [`maintenance`] | backup, doctor, forced recovery |
//! | `node` | start-up and background tasks |
//!
//! Invariants: nothing here opens a socket or a file but through [`ports`]; only `actors` names ractor; state changes only in
//! the engine's `apply`, of entries that came out of a log.

mod actors;
#[deny(clippy::wildcard_enum_match_arm)]
pub mod catalog;
pub mod client;
mod decision_log;
pub mod delivery;
#[cfg(test)]
mod fuzz;
pub mod inbox;
mod learning;
mod lease;
pub mod maintenance;
pub mod membership;
mod meta;
mod node;
pub mod ports;
#[deny(clippy::wildcard_enum_match_arm)]
pub mod raft;
pub mod requests;
pub mod routing;
#[cfg(test)]
#[path = "../tests/scenarios/mod.rs"]
mod scenarios;
#[deny(clippy::wildcard_enum_match_arm)]
mod shard;
pub mod storage;
pub mod traces;
pub mod transport;
pub mod types;

pub use catalog::view::TenantView;
pub use client::handle::Handle;
pub use inbox::shard_request::Notice;
pub use maintenance::force_recover::begin_alone;
pub use node::start::{launch, start};
pub use ports::Ports;
pub use raft::LOG_FILTER;
pub use shard::escrow_client::EscrowClient;
pub use types::config::{Begin, Config, Reads};
pub use types::error::{Error, Outcome, StartError};
pub use types::timing::Timing;
