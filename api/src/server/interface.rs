//! The service that answers a node's clients. It wraps the router with what every response needs, also one that no route made:
//! the overload check, the clients' rate limits, the request id, and a problem document in place of a panic.

use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tower::Service;
use tower::util::BoxCloneSyncService;
use tracing::Span;

use crate::admission::rates::Counted;
use crate::auth::key;
use crate::context::app::App;
use crate::context::request_meters::RouteIndex;
use crate::gate::{Gated, Routes, unwanted};
use crate::ids::request_id;
use crate::limits::{BUSY_PAUSE, OUTCOME_RETRY_PAUSE};
use crate::problem::{FailureAdvice, Problem};
use crate::response::{FailedRoute, Pause, add_common_headers};
use crate::server::routes::routes;
use crate::{mcp, sites};

/// The HTTP interface of a node. Cheap to clone.
#[derive(Clone)]
pub struct Interface {
    app: Arc<App>,
    router: Router,
    hot: Arc<[Arc<Gated>]>,
}

impl Interface {
    /// Serves `routes` with the state `app`.
    pub(crate) fn new(app: Arc<App>, routes: Routes) -> Self {
        let hot = routes.hot.as_slice().into();
        let router = routes.finish().with_state(Arc::clone(&app));
        let router = match &app.config.spans {
            Some(spans) => spans.instrument(app.handle.report().node, router),
            None => router,
        };
        Interface { app, router, hot }
    }

    /// Waits until the outcomes and opt-outs that sites reported are stored. A node calls this last when it shuts down.
    ///
    /// Returns the numbers of outcomes and of opt-outs that are still not stored at `until`.
    pub async fn finish_site_writes(&self, until: Instant) -> [usize; 2] {
        let meters = &self.app.site_meters;
        loop {
            let pending = [meters.pending_outcomes.count(), meters.pending_opt_outs.count()];
            if pending == [0, 0] || Instant::now() >= until {
                return pending;
            }
            sleep(OUTCOME_RETRY_PAUSE).await;
        }
    }

    /// Answers a request.
    pub async fn answer(&self, request: Request) -> Response {
        let id = request_id(request.headers(), &*self.app.config.entropy);
        let shown = || id.to_str().unwrap_or_default();

        let mut answer = pin!(self.route(request));
        let caught = poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| answer.as_mut().poll(context))) {
            Ok(polled) => polled.map(Some),
            Err(_panic) => Poll::Ready(None),
        });
        let mut response = caught.await.unwrap_or_else(|| {
            self.app.meters.panics.add(1);
            tracing::error!(
                request_id = shown(),
                "a handler panicked, so the request failed with status 500; report this bug"
            );
            Problem::Internal.into_response()
        });

        if response.status().is_server_error() {
            let span = response.extensions_mut().remove().unwrap_or_else(Span::none);
            let route = response.extensions_mut().remove().map(|FailedRoute(route)| route);
            let advice = response.extensions_mut().remove().map_or(
                "a part of the cluster was temporarily unavailable; if this repeats, run `proffer cluster doctor` to \
                 find the node or shard",
                |FailureAdvice(advice)| advice,
            );
            span.in_scope(|| {
                tracing::warn!(
                    request_id = shown(),
                    route,
                    status = response.status().as_u16(),
                    "a request failed with a server error: {advice}"
                )
            });
        }

        add_common_headers(&mut response, id);
        response
    }

    /// Passes a request to its route, unless the node is overloaded or the client exceeds its rate.
    async fn route(&self, mut request: Request) -> Response {
        let path = request.uri().path();
        let method = request.method().as_str();
        let hot = self.hot.iter().find(|gated| gated.route.path == path && gated.route.method == method);
        if hot.is_none() && sites::is_public(path) {
            return Box::pin(sites::answer(&self.app, request)).await;
        }

        // At tenfold overload the gate would refuse most calls. That is cheaper here.
        if let Some(gated) = hot.filter(|_| self.app.load.is_full()) {
            return Box::pin(self.shed(gated.index, request)).await;
        }

        key::take_bearer(request.headers_mut());
        let is_counted = request.extensions().get::<mcp::ToolCall>().is_some();
        let Counted { headers, refused } =
            if is_counted { Counted::default() } else { self.app.throttle.count(&request) };

        // The spans of a call begin in the router.
        let mut response = match (refused, hot.filter(|_| self.app.config.spans.is_none())) {
            (refused, None) if request.uri().path() == mcp::PATH => {
                let api = mcp::Api { service: BoxCloneSyncService::new(self.clone()), routes: routes() };
                Box::pin(mcp::answer(&self.app, api, request, refused)).await
            }
            (Some(problem), _) => Box::pin(unwanted(&self.app, request, problem)).await.into_response(),
            (None, Some(gated)) => Box::pin(gated.answer(&self.app, Some(Vec::new()), request)).await,
            // A router is always ready.
            (None, None) => self.router.clone().call(request).await.unwrap_or_else(|never| match never {}),
        };

        response.headers_mut().extend(headers);
        response
    }

    /// Answers 429 and pauses the connection, so that clients that retry immediately cannot starve other clients.
    async fn shed(&self, route: RouteIndex, request: Request) -> Response {
        let started_at = Instant::now();
        let mut response = unwanted(&self.app, request, self.app.load.refuse()).await.into_response();
        response.extensions_mut().insert(Pause(BUSY_PAUSE));
        self.app.meters.requests.note(route, response.status(), started_at.elapsed());
        response
    }
}

impl Service<Request> for Interface {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let interface = self.clone();
        Box::pin(async move { Ok(interface.answer(request).await) })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::Body;
    use axum::http::StatusCode;
    use http_body_util::BodyExt;
    use serde_json::Value;
    use tower::ServiceExt;

    use super::*;
    use crate::admission::load::tests::overwhelm;
    use crate::gate::tests::app;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_has_too_much_to_do_refuses_customers_and_nobody_else() {
        let app = app(Duration::from_secs(2)).await;
        let interface = Interface::new(Arc::clone(&app), crate::server::routes::all());
        let ask = async |method: &str, path: &str| {
            let request = Request::builder().method(method).uri(path).header("X-API-Key", "key");
            interface.clone().oneshot(request.body(Body::from("{}")).unwrap()).await.unwrap()
        };
        let places = overwhelm(&app.load);
        // One before the router, one at its gate.
        let pause = Some(&Pause(BUSY_PAUSE));
        for (method, path) in [("POST", "/api/v1/decisions"), ("GET", "/api/v1/profiles/ann")] {
            let refused = ask(method, path).await;
            assert_eq!(refused.extensions().get(), pause);
            assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS, "{path}");
            assert_eq!(refused.headers()["retry-after"], "1");
            assert!(!refused.headers().contains_key("x-catalog-revision"), "the caller may be a stranger");
            assert!(["x-request-id", "cache-control"].iter().all(|name| refused.headers().contains_key(*name)));
            let problem: Value =
                serde_json::from_slice(&refused.into_body().collect().await.unwrap().to_bytes()).unwrap();
            assert_eq!(problem["type"], "/problems/busy");
        }
        assert_eq!(ask("GET", "/api/v1/tags").await.status(), StatusCode::OK);
        assert_eq!(ask("GET", "/api/v1/decisions").await.status(), StatusCode::METHOD_NOT_ALLOWED);
        let refused = app.meters.requests.answered().filter(|(_, status, _)| *status == "429");
        assert_eq!(refused.map(|(_, _, count)| count).collect::<Vec<_>>(), [1, 1]);
        assert_eq!(app.load.shed.get(), 2);
        drop(places);
        assert_ne!(ask("POST", "/api/v1/decisions").await.status(), StatusCode::TOO_MANY_REQUESTS);
    }
}
