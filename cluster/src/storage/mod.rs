//! The data directory: write-ahead log, snapshots and the node's identity file.

pub(crate) mod compression;
pub mod identity;
pub(crate) mod identity_store;
pub mod log;
pub mod snapshots;
