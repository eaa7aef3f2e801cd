//! Middleware for every response, also those that no route made. It adds the request id, a ban on caching, and a problem
//! document in place of a panic.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::admission::rates::Counted;
use crate::auth::key;
use crate::context::app::App;
use crate::gate::unwanted;
use crate::ids::REQUEST_ID;
use crate::problem::Problem;

/// The outermost layer.
pub async fn surround(State(app): State<Arc<App>>, mut request: Request, next: Next) -> Response {
    let id = app.request_ids.take_or_make(request.headers().get(REQUEST_ID));
    key::take_bearer(request.headers_mut());
    let Counted { headers, refused } = app.throttle.count(&request);
    let mut answer = pin!(async {
        let mut response = match refused {
            None => next.run(request).await,
            Some(problem) => unwanted(&app, request, problem).await.into_response(),
        };
        response.headers_mut().extend(headers);
        response
    });
    let caught = poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| answer.as_mut().poll(context))) {
        Ok(Poll::Pending) => Poll::Pending,
        Ok(Poll::Ready(response)) => Poll::Ready(Some(response)),
        Err(_) => Poll::Ready(None),
    });
    let mut response = caught.await.unwrap_or_else(|| {
        app.meters.panics.add(1);
        tracing::error!(request_id = id.to_str().unwrap_or_default(), "a handler panicked");
        Problem::Internal.into_response()
    });
    if response.status().is_server_error() {
        let request_id = id.to_str().unwrap_or_default();
        tracing::warn!(request_id, status = response.status().as_u16(), "failed");
    }
    label(id, &mut response);
    response
}

/// Says which request it answers, and that no cache may keep it: two tenants ask for the same URLs.
pub fn label(id: HeaderValue, response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(REQUEST_ID, id);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}
