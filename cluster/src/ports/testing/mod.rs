//! Test doubles for the ports, and the conformance suites that every adapter must pass.
//!
//! The module is always compiled, so that the product and its tests share one build.
//! No product code uses it, so the linker leaves it out of the binary.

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
