//! A shard's storage: the committed state, the leader's overlay, and their encoding.

pub mod access;
pub mod attributes;
mod experiments;
pub mod key_table;
pub mod overlay;
pub mod shard;
pub mod stored;
pub mod survey;
pub mod symbols;
pub mod usage;
