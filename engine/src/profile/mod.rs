//! A shard's profile state, as a pure state machine: commands in, outcomes out.
//!
//! [`apply::apply`] runs a [`command::ShardCommand`] on [`access::StateWriter`]: the committed [`shard::ShardState`], or the leader's
//! [`overlay::Overlay`] of what is proposed and not yet committed. The same code on both, so they agree.
//!
//! Invariant: `apply` and what it calls know no catalog: what they need of it comes in the command. Only [`planning`],
//! which makes commands, does.

pub mod access;
pub mod apply;
pub mod attributes;
pub mod backfill;
pub mod bucketing;
pub mod by_cap;
mod caps;
mod combining;
pub mod command;
pub mod counts;
pub mod decision;
mod departed;
mod draft;
pub mod erasures;
pub mod evidence;
pub mod evidence_rules;
pub mod experiment_tally;
pub mod experiments;
mod generation;
pub mod key_table;
pub mod keyed;
mod lapse;
pub mod measured;
pub mod measuring;
pub mod merging;
pub mod metrics;
pub mod opt_outs;
pub mod orders;
pub mod overlay;
pub mod pages;
pub mod patch;
pub mod phases;
pub mod planning;
pub mod receptions;
pub mod refunds;
pub mod respond;
mod retries;
mod room;
pub mod shard;
pub mod state;
pub mod stored;
pub mod strata;
pub mod survey;
pub mod symbols;
mod take;
pub mod trust;
pub mod usage;
pub mod view;
pub mod visitors;
mod weight;
pub mod whole;

#[cfg(test)]
mod counting;
#[cfg(test)]
mod experimenting;
#[cfg(test)]
mod fullness;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod interleavings;
#[cfg(test)]
mod merged;
#[cfg(test)]
mod scenarios;
