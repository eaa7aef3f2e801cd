//! Global caps as escrow: every unit of a limit is at any moment in exactly one place, the ledger's pool, a
//! message in flight, or a shard's free, reserved and spent units. Arithmetic only, no messages.

#[cfg(test)]
mod tests;

pub mod escrow;
pub mod holdings;
pub mod ledger;
pub mod message;
pub mod pacing;
pub mod worth;
