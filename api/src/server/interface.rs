//! The service that answers a node's clients: an overload check, then the router. A call that the gate would reject for overload is rejected here
//! more cheaply. At tenfold overload, that is most calls. Even so, rejecting clients that retry at once would leave little time to answer others, so
//! a rejection carries a [`Pause`].

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use axum::Router;
use axum::extract::Request;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::future::RouteFuture;
use futures_util::future::{BoxFuture, Either};
use tokio::time::Instant;
use tower::Service;

use crate::auth::access::Route;
use crate::context::app::App;
use crate::context::request_meters::RouteIndex;
use crate::gate::unwanted;
use crate::ids::REQUEST_ID;
use crate::limits::BUSY_PAUSE;
use crate::response::Pause;
use crate::server::middleware::{label, surround};
use crate::server::routes::{all, routes};

/// The HTTP interface of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Interface {
    app: Arc<App>,
    router: Router,
}

impl Interface {
    /// Puts all routes and the middleware around `app`.
    pub(crate) fn new(app: Arc<App>) -> Self {
        let middleware = from_fn_with_state(Arc::clone(&app), surround);
        let router = all().finish().layer(middleware).with_state(Arc::clone(&app));
        let router = match &app.config.spans {
            Some(spans) => spans.instrument(app.handle.report().node, router),
            None => router,
        };
        Interface { app, router }
    }

    /// The route of a call that is not worth more than a look at its head now.
    fn refuses(&self, request: &Request) -> Option<RouteIndex> {
        /// The customer routes. Routes with a customer in the path are left to the gate.
        static ROUTES: LazyLock<Vec<(&Route, RouteIndex)>> = LazyLock::new(|| {
            let routes = routes().iter().zip((0..).map(RouteIndex));
            routes.filter(|(route, _)| route.is_of_customer && !route.path.contains('{')).collect()
        });
        let is_asked = |route: &Route| request.uri().path() == route.path && request.method().as_str() == route.method;
        let asked = || ROUTES.iter().find(|(route, _)| is_asked(route)).map(|(_, place)| *place);
        self.app.load.is_full().then(asked).flatten()
    }
}

impl Service<Request> for Interface {
    type Response = Response;
    type Error = Infallible;
    type Future = Either<RouteFuture<Infallible>, BoxFuture<'static, Result<Response, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request>::poll_ready(&mut self.router, context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let Some(place) = self.refuses(&request) else { return Either::Left(self.router.call(request)) };
        let (app, begun) = (Arc::clone(&self.app), Instant::now());
        Either::Right(Box::pin(async move {
            let id = app.request_ids.take_or_make(request.headers().get(REQUEST_ID));
            let mut response = unwanted(&app, request, app.load.refuse()).await.into_response();
            label(id, &mut response);
            response.extensions_mut().insert(Pause(BUSY_PAUSE));
            app.meters.requests.note(place, response.status(), begun.elapsed());
            Ok(response)
        }))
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

    #[tokio::test]
    async fn a_node_that_has_too_much_to_do_refuses_customers_and_nobody_else() {
        let app = app(Duration::from_secs(2)).await;
        let interface = Interface::new(Arc::clone(&app));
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
