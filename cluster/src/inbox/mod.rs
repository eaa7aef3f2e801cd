//! Admission and queues in front of the leaders of shards and of the catalog, and the requests that wait in them.

pub(crate) mod background;
pub(crate) mod dry_run;
pub(crate) mod meta;
pub(crate) mod meta_request;
pub mod meter;
pub(crate) mod pending;
pub(crate) mod planned;
pub(crate) mod reply;
pub mod shard;
pub(crate) mod shard_request;
mod wake_signal;
