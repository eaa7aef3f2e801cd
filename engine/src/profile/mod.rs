//! A shard's profile state, as a pure state machine: commands in, outcomes out.
//!
//! [`apply::apply`] runs a [`command::ShardCommand`] on [`store::access::StateWriter`]: the committed [`store::shard::ShardState`], or the leader's
//! [`store::overlay::Overlay`] of what is proposed and not yet committed. The same code on both, so they agree.
//!
//! Invariant: `apply` and what it calls know no catalog: what they need of it comes in the command. Only [`planning`],
//! which makes commands, does.

pub mod store;
pub mod tallies;
#[cfg(test)]
mod tests;

pub mod apply;
pub mod command;
pub mod state;
