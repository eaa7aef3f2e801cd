//! # proffer-api
//!
//! The HTTP interface of a node: [`interface()`] puts it in front of a [`proffer_cluster::Handle`]. It parses requests and reports every
//! fault, checks who may call what, resolves names to keys and back, and renders answers and problem documents. It decides nothing and
//! stores nothing.
//!
//! Each module imports only those above it in this table (`tests/it/layers.rs`).
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`limits`], [`problem`], [`ids`], [`response`], [`spans`] | what all others use |
//! | [`wire`] | readers and writers of bodies; names resolved to keys |
//! | [`tokens`] | recommendation ids, idempotency keys, traces |
//! | [`auth`] | API keys, JWTs, and the roles that each route needs |
//! | [`admission`] | limits on connections, rates and load |
//! | [`context`] | the node's shared state, the admitted request, each tenant's share of the node |
//! | `gate` | authenticates, admits and times a call before its handler runs |
//! | `handlers` | one folder for each subject, with its routes |
//! | [`answers`] | the types of the answers that the command line reads |
//! | `sites` | the routes that browsers call without a key |
//! | `metrics`, `openapi` | the Prometheus page and the OpenAPI document |
//! | `mcp` | tools for AI agents, each of which calls a route |
//! | [`server`] | the list of routes and the service around it |
//!
//! Invariants: no response of 400 or more without a problem document, except the JSON-RPC errors of MCP; no route without
//! a declared role; no panic leaves a handler; nothing here knows of actors, Raft or files.

pub mod admission;
pub mod answers;
pub mod auth;
pub mod context;
mod gate;
mod handlers;
pub mod ids;
pub mod limits;
mod mcp;
mod metrics;
mod openapi;
pub mod problem;
pub mod response;
pub mod server;
mod sites;
pub mod spans;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod wire;

use std::sync::Arc;

use proffer_cluster::Handle;

use crate::context::app::App;
use crate::server::routes::routes;

pub use context::config::{CertificateExpiries, Config};
pub use server::interface::Interface;

/// Returns the HTTP interface of a node.
pub fn interface(handle: Handle, config: Config) -> Interface {
    if let Some(spans) = &config.spans {
        handle.propagate_spans(Arc::clone(spans) as _);
    }
    Interface::new(Arc::new(App::new(handle, config, routes())), server::routes::all())
}
