//! A shard: profiles and escrow as one state machine, and the loop of its leader.

mod deciding;
pub(crate) mod escrow_client;
pub(crate) mod leader;
mod plan;
mod retry;
mod tally;
mod work;
