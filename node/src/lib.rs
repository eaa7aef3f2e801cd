//! The `proffer` binary's parts: composition root, command line, adapters to the real world, sample data.

pub mod adapters;
mod bind;
pub mod cli;
pub mod client;
pub mod compose;
pub mod demo;
mod descriptors;
pub mod discovery;
pub mod first_key;
pub mod jwks;
pub mod limits;
mod listen;
pub mod log;
mod memory;
pub mod processes;
mod secrets;
#[cfg(feature = "otel")]
pub mod spans;
pub mod tls;
