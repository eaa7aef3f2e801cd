//! Spans: the steps of a call, for tracing single calls through the cluster (docs/adr/0037).
//!
//! Where they begin is written at the places themselves, with `tracing`. What becomes of them, and how one node continues what another has
//! begun, is for the composition root to say.

use axum::Router;
use axum::http::HeaderMap;

/// Has calls followed.
pub trait Spans: std::fmt::Debug + Send + Sync {
    /// The router of this node, with a span around each call that it answers, be it a client's or another node's.
    fn around(&self, node: u64, router: Router) -> Router;

    /// Has a call to another node, with these headers, continue the span that it is made in.
    fn hand_on(&self, headers: &mut HeaderMap);
}
