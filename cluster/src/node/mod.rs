//! Starts a node and its background tasks, and answers its peers.

mod peer_service;
pub(crate) mod start;
