//! A shard's profile state, as a pure state machine: commands in, outcomes out.
//!
//! [`apply::apply`] runs a [`command::ShardCommand`] on the committed [`store::shard::ShardState`]. The leader runs
//! proposed commands on its [`store::overlay::Overlay`]. Both use the same code, so they agree.
//!
//! Invariant: `apply` never reads the catalog. The leader puts everything that `apply` needs into the command, in
//! [`command::planning`] and [`command::measuring`].

pub mod store;
pub mod tallies;
#[cfg(test)]
mod tests;

pub mod apply;
pub mod command;
pub mod ledger;
pub mod packed;
pub mod records;
pub mod slots;
pub mod state;
