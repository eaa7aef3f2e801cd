//! Continues the spans of a call on another node (docs/adr/0037).

use tracing::Span;

/// Carries the context of a span from the node that a client asked to the shard's leader. The context is opaque to the cluster.
pub trait SpanPropagator: Send + Sync {
    /// Returns the context of the current span, or nothing if the call is not followed.
    fn context(&self) -> Vec<(String, String)>;

    /// Returns a span on `node` below the span that `context` came from. An unreadable context gives no span.
    fn resume(&self, node: u64, context: Vec<(String, String)>) -> Span;
}
