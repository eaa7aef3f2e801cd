//! Counters over a shard's customers, for learning and for experiments.

pub mod counts;
pub(super) mod departed;
pub mod evidence;
pub mod evidence_rules;
pub mod experiment_tally;
pub mod experiments;
pub mod phases;
pub mod receptions;
pub mod strata;
