//! The real implementations of the ports of `cluster`: clock, disk, network and others.

pub mod clock;
pub mod disk;
pub mod entropy;
pub mod fatal;
pub mod network;
pub mod offload;
pub mod tls_network;
