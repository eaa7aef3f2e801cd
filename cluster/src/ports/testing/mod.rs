//! Test doubles for the ports, and the conformance suites that every adapter must pass.
//!
//! The simulator and the tests of other crates enable the feature `testing`. The default build leaves this module out.

pub mod disk_conformance;
pub mod hostile_propose;
mod inline_offload;
mod manual_clock;
mod memory_network;
pub mod memory_propose;
pub mod network_conformance;
pub mod offload_conformance;
pub mod pipe;
pub mod propose_conformance;
mod recorded_fatal;
mod seeded_entropy;

pub use inline_offload::InlineOffload;
pub use manual_clock::ManualClock;
pub use memory_network::{MemoryHost, MemoryNetwork};
pub use recorded_fatal::RecordedFatal;
pub use seeded_entropy::SeededEntropy;
