//! Test doubles for the ports, and the conformance suites that every adapter must pass.
//!
//! Other crates enable the feature `testing` in their dev-dependencies. The default build leaves this module out.

pub mod disk_conformance;
pub mod hostile_propose;
pub mod memory_propose;
pub mod network_conformance;
pub mod offload_conformance;
pub mod propose_conformance;
