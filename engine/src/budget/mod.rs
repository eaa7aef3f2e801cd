//! The arithmetic of global caps, which are held in escrow. At any moment, each unit of a limit is in exactly one
//! place: the ledger's pool, a message in flight, or a shard. This module sends no messages itself.

#[cfg(test)]
mod tests;

mod daily;
pub mod escrow;
pub mod holdings;
pub mod ledger;
pub mod loans;
pub mod message;
pub mod pacing;
pub mod worth;
