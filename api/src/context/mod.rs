//! The context of a handler: the node's shared state, the admitted request, and each tenant's share of the node.

pub(crate) mod app;
pub mod config;
pub(crate) mod fairness;
pub(crate) mod request;
pub(crate) mod request_meters;
pub(crate) mod unfinished;
mod unread;
