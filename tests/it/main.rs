//! Tests of the whole product, one file a subject.

mod builds;
mod coverage;
mod imports;
mod layers;
mod packages;
mod sick_nodes;
mod simulation;
mod style;
