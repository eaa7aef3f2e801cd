//! Plain types that all other folders use: configuration, errors, group ids, limits, timing, shard hashing, counters and
//! fault-injection points.

pub mod activity;
pub mod config;
pub mod error;
pub(crate) mod failed_tries;
pub mod fault_injection;
pub mod format;
pub mod founding;
pub mod group;
pub mod invariants;
pub mod limits;
pub(crate) mod memory;
pub mod metrics;
pub mod per_tenant;
pub(crate) mod remedy;
pub(crate) mod shard_command;
pub mod sharding;
pub mod task;
pub mod throttle;
pub(crate) mod timing;
