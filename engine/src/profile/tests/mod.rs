//! Tests of a shard's state machine as a whole.

mod counting;
mod experimenting;
mod fullness;
mod fuzz;
mod golden;
mod interleavings;
mod merged;
mod scenarios;
mod tables;
mod weights;
