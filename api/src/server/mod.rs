//! Composes the HTTP server: the list of routes, the service around it, and the answers during start-up.

pub(crate) mod interface;
pub mod routes;
pub mod starting;
