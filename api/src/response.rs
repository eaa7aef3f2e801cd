//! Builds responses, and defines their headers and extensions.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proffer_engine::keys::Revision;
use schemars::generate::SchemaGenerator;
use schemars::{JsonSchema, Schema};
use serde::Serialize;

use crate::ids::REQUEST_ID;

/// Initial size of a response buffer. It fits a decision with a few propositions.
const USUAL_ANSWER_BYTES: usize = 2_048;
/// Initial capacity of a response's header map. It fits the headers that the gate and the interface add.
const USUAL_ANSWER_HEADERS: usize = 8;

/// Builds a JSON response.
pub(crate) fn json(status: StatusCode, body: &impl Serialize) -> Response {
    let mut bytes = Vec::with_capacity(USUAL_ANSWER_BYTES);
    serde_json::to_writer(&mut bytes, body).expect("answers can be written");
    let mut response = Response::new(Body::from(bytes));
    *response.status_mut() = status;
    response.headers_mut().reserve(USUAL_ANSWER_HEADERS);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Builds a JSON response with status 200.
pub(crate) fn json_ok(body: &impl Serialize) -> Response {
    json(StatusCode::OK, body)
}

/// Builds a response whose content type a browser must not guess.
pub(crate) fn with_content_type(body: Body, content_type: &'static str) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Builds an empty response with status 204.
pub(crate) fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

/// Adds the request id and `Cache-Control: no-store`. Responses must not be cached, because tenants share URLs.
pub(crate) fn add_common_headers(response: &mut Response, request_id: HeaderValue) {
    let headers = response.headers_mut();
    headers.insert(REQUEST_ID, request_id);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Sets `X-Catalog-Revision` to the catalog revision that a write created.
pub(crate) fn at_revision(mut response: Response, revision: Revision) -> Response {
    response.headers_mut().insert(CATALOG_REVISION, HeaderValue::from(revision.0));
    response
}

/// The header with the catalog revision that a write created or, for other calls, the revision in force.
pub const CATALOG_REVISION: HeaderName = HeaderName::from_static("x-catalog-revision");

/// The header with the ids of the scheduled change sets that will fail, or with [`UNCHECKED`].
pub const FAILING_CHANGE_SETS: HeaderName = HeaderName::from_static("x-failing-change-sets");

/// The value of [`FAILING_CHANGE_SETS`] if the schedule could not be checked in time.
pub const UNCHECKED: &str = "unchecked";

/// The header that names the leader of the customer's shard. Calling that node saves a hop.
pub const LEADER: HeaderName = HeaderName::from_static("proffer-leader");

/// The header that names the answering node. From it, a client learns which of its URLs reaches a [`LEADER`].
pub const NODE: HeaderName = HeaderName::from_static("proffer-node");

/// A response extension that tells the listener to delay the connection's next request by this duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause(pub Duration);

/// A response extension for the log line of a server error: the method and the path pattern of its route.
#[derive(Clone, Debug)]
pub(crate) struct FailedRoute(pub(crate) String);

/// Returns the schema of a response type.
pub fn schema_of<T: JsonSchema + ?Sized>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}
