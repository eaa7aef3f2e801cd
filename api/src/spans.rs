//! Spans: the steps of a call, for tracing single calls through the cluster (docs/adr/0037).
//!
//! Where they begin is written at the places themselves, with `tracing`. What becomes of them, and how one node continues what another has
//! begun, is for the composition root to say.

use axum::Router;
use proffer_cluster::ports::spans::SpanPropagator;

/// Has calls followed.
pub trait Spans: SpanPropagator + std::fmt::Debug {
    /// Returns the router of this node, with a span around each call that it answers.
    /// A server error carries that span in its extensions, so that its log line names the trace.
    fn instrument(&self, node: u64, router: Router) -> Router;
}
