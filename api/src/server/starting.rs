//! The HTTP interface of a node that is still recovering: the process lives, but decides nothing yet.

use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use proffer_cluster::ports::entropy::Entropy;
use proffer_cluster::{Handle, Outcome};

use crate::auth::access::{MONITOR, allows};
use crate::auth::key::Pepper;
use crate::context::request::QueryParams;
use crate::gate::knows_no_keys;
use crate::handlers::admin::probes;
use crate::ids::request_id;
use crate::limits::STARTING_RETRY_AFTER_MS;
use crate::problem::Problem;
use crate::response::add_common_headers;
use crate::sites;

/// Answers requests while a node starts, until [`crate::interface()`] takes over.
pub struct Starting {
    /// The source of request ids.
    entropy: Arc<dyn Entropy>,
    /// The handle to the cluster, once this node has joined it.
    handle: OnceLock<Handle>,
}

impl Starting {
    /// Creates the interface of a node that has no cluster yet.
    pub fn new(entropy: Arc<dyn Entropy>) -> Self {
        Starting { entropy, handle: OnceLock::new() }
    }

    /// Supplies the cluster's handle, so that `/readyz?verbose` can say what the cluster is waiting for.
    pub fn know(&self, handle: Handle) {
        // A node has one, and learns of it once.
        let _ = self.handle.set(handle);
    }

    /// Answers `/livez` with 200, `/readyz` with 503 and the reasons, and any other request with a problem.
    pub fn answer(&self, request: &Request) -> Response {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let response = match request.uri().path() {
            "/livez" if is_read => probes::alive(),
            "/readyz" if is_read => self.not_ready(request).unwrap_or_else(Problem::into_response),
            // Without CORS headers, a browser's SDK would not retry.
            path if sites::is_public(path) => {
                let mut response = recovering().into_response();
                sites::add_cors(&mut response, request.headers().get(axum::http::header::ORIGIN).cloned());
                response
            }
            _ => recovering().into_response(),
        };
        self.finish(request, response)
    }

    /// Adds the request id and the other common headers to a response that was built outside the router.
    pub fn finish(&self, request: &Request, response: impl IntoResponse) -> Response {
        let mut response = response.into_response();
        add_common_headers(&mut response, request_id(request.headers(), &*self.entropy));
        response
    }

    fn not_ready(&self, request: &Request) -> Result<Response, Problem> {
        let verbose = QueryParams::read(request.uri())?.flag("verbose")?;
        let details = verbose.then(|| {
            let status = self
                .handle
                .get()
                .filter(|handle| knows_no_keys(handle) || is_monitor(handle, request))
                .map(Handle::status);
            probes::Details::unready(REASON, status)
        });
        Ok(probes::health(StatusCode::SERVICE_UNAVAILABLE, "notReady", details))
    }
}

fn is_monitor(handle: &Handle, request: &Request) -> bool {
    let mac = request.headers().get("x-api-key").map(|key| Pepper::of_cluster(&handle.secret()).mac(key.as_bytes()));
    mac.and_then(|mac| handle.last_known_api_key(&mac)).is_some_and(|holder| allows(MONITOR, &holder.roles))
}

const REASON: &str = "the node is recovering";

fn recovering() -> Problem {
    Problem::Unavailable {
        message: format!("{REASON} after a start; retry shortly, or call another node"),
        retry_after_ms: STARTING_RETRY_AFTER_MS,
        outcome: Outcome::NotApplied,
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use http_body_util::BodyExt;
    use proffer_cluster::ports::testing::SeededEntropy;

    use super::*;

    async fn ask(method: Method, path: &str) -> (StatusCode, String, Response<()>) {
        let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
        let (parts, body) = Starting::new(Arc::new(SeededEntropy::new(1))).answer(&request).into_parts();
        let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
        (parts.status, text, Response::from_parts(parts, ()))
    }

    #[test]
    fn a_page_can_read_that_the_node_is_recovering() {
        for (path, is_readable) in [("/ee/v1/interact", true), ("/api/v1/decisions", false)] {
            let request = Request::post(path).header("Origin", "https://shop.example").body(Body::empty()).unwrap();
            let response = Starting::new(Arc::new(SeededEntropy::new(1))).answer(&request);
            assert_eq!(response.headers().contains_key("access-control-allow-origin"), is_readable);
        }
    }

    #[tokio::test]
    async fn a_recovering_node_lives_is_not_ready_and_says_why() {
        assert_eq!(ask(Method::GET, "/livez").await.0, StatusCode::OK);
        let (status, text, _) = ask(Method::GET, "/readyz?verbose").await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(text.contains("notReady") && text.contains(REASON), "{text}");
        assert!(!ask(Method::GET, "/readyz").await.1.contains(REASON));
    }

    #[tokio::test]
    async fn whatever_else_is_asked_of_a_recovering_node_may_be_asked_again() {
        for method in [Method::GET, Method::POST] {
            let (status, text, response) = ask(method, "/api/v1/recommend").await;
            assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
            assert!(text.contains("notApplied"), "{text}");
            let headers = response.headers();
            assert_eq!(headers["content-type"], "application/problem+json");
            assert_eq!(headers["retry-after"], "1");
            assert!(headers.contains_key("x-request-id") && !headers.contains_key("x-catalog-revision"));
        }
    }
}
