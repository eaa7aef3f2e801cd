//! Continues the spans of a call on another node (docs/adr/0037).

use tracing::Span;

/// Propagates a tracing span from the node that received a call to the shard's leader. The context is opaque here.
pub trait SpanPropagator: Send + Sync {
    /// Returns the context of the current span, which is empty if the call is not traced.
    fn context(&self) -> Vec<(String, String)>;

    /// Returns a span on `node` whose parent is given by `context`; a disabled span if the context is invalid.
    fn resume(&self, node: u64, context: Vec<(String, String)>) -> Span;
}
