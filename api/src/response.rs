//! Builds responses, and names what they carry beside a body.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use proffer_engine::keys::Revision;
use schemars::generate::SchemaGenerator;
use schemars::{JsonSchema, Schema};
use serde::Serialize;

use crate::ids::REQUEST_ID;

/// Room for a decision with a few propositions, so that its buffer need not grow.
const USUAL_ANSWER_BYTES: usize = 2_048;
/// Room for the headers that the gate and the interface add to such an answer.
const USUAL_ANSWER_HEADERS: usize = 8;

/// A JSON response.
pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    let mut bytes = Vec::with_capacity(USUAL_ANSWER_BYTES);
    serde_json::to_writer(&mut bytes, body).expect("answers can be written");
    let mut response = Response::new(Body::from(bytes));
    *response.status_mut() = status;
    response.headers_mut().reserve(USUAL_ANSWER_HEADERS);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// 204.
pub(crate) fn no_content() -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Adds the headers of every response: the request id, and a ban on caching, because two tenants ask for the same URLs.
pub(crate) fn add_common_headers(response: &mut Response, request_id: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(REQUEST_ID, request_id);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Says which revision holds what was written.
pub(crate) fn at_revision(mut response: Response, revision: Revision) -> Response {
    response.headers_mut().insert(CATALOG_REVISION, HeaderValue::from(revision.0));
    response
}

/// The catalog revision in force when the request was answered, or the one that a write made.
pub const CATALOG_REVISION: HeaderName = HeaderName::from_static("x-catalog-revision");

/// The node that leads the shard of the call's customer. A call at that node saves a hop.
pub const LEADER: HeaderName = HeaderName::from_static("proffer-leader");

/// The node that answers. With it, a client learns which of its URLs reaches a [`LEADER`].
pub const NODE: HeaderName = HeaderName::from_static("proffer-node");

/// A response extension for the owner of the client's connection: the next call on that connection must wait this long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause(pub Duration);

/// A response extension for the log line of a server error: the method and the path pattern of its route.
#[derive(Clone, Debug)]
pub(crate) struct FailedRoute(pub(crate) String);

/// Returns the schema of a response type.
pub fn schema_of<T: JsonSchema + ?Sized>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}
