//! The leader of a shard. It turns calls into commands, and committed commands into answers.
//!
//! * `leader` holds the state and the queues, and returns effects for its actor to perform.
//! * `deciding`, `recording` and `reading` handle one kind of request each.
//! * `plan` runs the engine for a decision, and `retry` repeats the answer to a known idempotency key.
//! * `escrow_client` exchanges units of global caps with the ledger.

mod deciding;
pub(crate) mod escrow_client;
pub(crate) mod leader;
pub(crate) mod plan;
pub(crate) mod reading;
mod recording;
mod redeeming;
mod retry;
