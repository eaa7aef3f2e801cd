//! Distributed tracing of single calls through the cluster (docs/adr/0037).
//!
//! The code opens its spans with `tracing`. The composition root decides how spans are exported, and how they propagate
//! between nodes.

use axum::Router;
use proffer_cluster::ports::spans::SpanPropagator;

/// Adds distributed tracing spans to a node's calls.
pub trait Spans: SpanPropagator + std::fmt::Debug {
    /// Returns the router of this node, with a span around each call that it answers.
    /// A server error carries that span in its extensions, so that its log line names the trace.
    fn instrument(&self, node: u64, router: Router) -> Router;
}
