//! Groups of replicas in one process, over carriers and disks in memory, on a paused clock.

mod fuzz;

mod conformance;
mod fixture;
mod groups;
mod reconciled;
mod refusals;
