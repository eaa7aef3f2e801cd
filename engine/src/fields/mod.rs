//! Reads, writes and describes the fields of authored records, and reports every fault with its JSON pointer.

pub mod fault;
pub mod moment;
pub mod record;
pub mod shape;
pub(crate) mod tagged;
