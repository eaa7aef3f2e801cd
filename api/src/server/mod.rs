//! Composes the HTTP server: the list of routes, the middleware around it, and the answers during start-up.

pub(crate) mod interface;
pub(crate) mod middleware;
pub mod routes;
pub mod starting;
