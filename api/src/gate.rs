//! The gate in front of every handler. It authenticates the caller, checks roles, waits for the requested catalog
//! revision, and enforces a time limit.

mod caller;

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{MatchedPath, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures_util::future::BoxFuture;
use proffer_cluster::{Handle, Outcome};
use proffer_engine::catalog::{EntityKind, Role};
use proffer_engine::keys::{Revision, TenantId};
use tokio::time::{Instant, timeout, timeout_at};

pub(crate) use self::caller::admit;
use crate::auth::access::{self, Access, DRAFT, LOAD, MONITOR, Route, Takes, Weight};
use crate::auth::tags::Tag;
use crate::context::app::App;
use crate::context::fairness;
use crate::context::request::{HandlerResult, QueryParams, RequestContext, discard, read_body, tenant_view};
use crate::context::request_meters::RouteIndex;
use crate::limits::{
    AUTHOR_PATIENCE, BODY_BYTES_MAX, BULK_BODY_BYTES_MAX, BULK_BUSY_PAUSE, BULK_TIMEOUT, BUSY_PAUSE,
    CATALOG_BODY_BYTES_MAX, IMPORT_TIMEOUT, KEY_CHECK_FRESH, LAST_WORD, LOST_RETRY_AFTER_MS, MODEL_FORM_BYTES_MAX,
    PARSED_BYTES_MAX, SMALL_ANSWER_BYTES,
};
use crate::problem::Problem;
use crate::response::{CATALOG_REVISION, FailedRoute, Pause};
use crate::wire::resolve;
use crate::wire::value::fits_when_parsed;

/// A handler of any route.
type Handler = dyn Fn(Arc<RequestContext>) -> BoxFuture<'static, HandlerResult> + Send + Sync;

/// The decoded parameters of a path; `None` if a parameter is not UTF-8.
type PathParams = Option<Vec<(String, String)>>;

/// Headers that a request may have only once. Otherwise a proxy and this node might trust different values.
const SINGLE_HEADERS: [&str; 4] = ["X-API-Key", "Authorization", "X-Tenant-Id", "Idempotency-Key"];

/// A builder that collects routes with their handlers.
#[derive(Default)]
pub struct Routes {
    router: Router<Arc<App>>,
    /// The served routes, in order.
    pub declared: Vec<Route>,
    /// The customer routes without path parameters. They get most of the traffic, so they bypass the router.
    pub(crate) hot: Vec<Arc<Gated>>,
    /// The API reference section of the routes that are added next.
    tag: Option<Tag>,
}

impl Routes {
    /// Puts the routes that follow into a section of the API reference.
    pub fn tag(self, tag: Tag) -> Self {
        Routes { tag: Some(tag), ..self }
    }

    fn declare(&mut self, mut route: Route) {
        route.contract.tag = self.tag;
        self.declared.push(route);
    }

    /// Adds a route whose calls are authenticated, admitted and time-limited before `handler` runs.
    ///
    /// # Panics
    /// If the route is already served.
    pub fn on<F>(self, route: Route, handler: impl Fn(Arc<RequestContext>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = HandlerResult> + Send + 'static,
    {
        self.add_gated(route, Box::new(move |ctx| Box::pin(handler(ctx))))
    }

    /// Adds a route with a boxed handler. This function is not generic, so the gate is compiled once for all routes.
    fn add_gated(mut self, route: Route, handler: Box<Handler>) -> Self {
        let as_ordinary = Route { weight: Weight::Ordinary, ..route };
        let gated = Arc::new(Gated { route, as_ordinary, index: RouteIndex(self.declared.len()), handler });
        self.declare(route);
        if route.is_of_customer && !route.path.contains('{') {
            self.hot.push(Arc::clone(&gated));
        }
        let serve = move |State(app): State<Arc<App>>, path: Result<RawPathParams, RawPathParamsRejection>, request| {
            let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
            let path = path.ok().map(|path| path.iter().map(owned).collect());
            async move { gated.answer(&app, path, request).await }
        };
        self.router = self.router.route(route.path, on(filter(&route), serve));
        self
    }

    /// Adds a route that anybody may call, without authentication or admission checks.
    ///
    /// # Panics
    /// If the route is already served.
    pub fn open<F>(
        mut self,
        route: Route,
        handler: impl Fn(Arc<App>, QueryParams) -> F + Clone + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Response, Problem>> + Send,
    {
        assert!(route.access == Access::Open, "an open route must not require a key");
        self.declare(route);
        let open = move |State(app): State<Arc<App>>, request: Request| {
            let handler = handler.clone();
            async move {
                let mut query = QueryParams::read(request.uri())?;
                query.only(route.contract.query)?;
                // Reasons name tenants and nodes.
                let monitoring = Route { access: MONITOR, works_without_lease: true, ..route };
                if query.flag("verbose") == Ok(true)
                    && !knows_no_keys(&app.handle)
                    && admit(&app, &monitoring, request.headers()).is_err()
                {
                    query.take("verbose");
                }
                handler(app, query).await
            }
        };
        self.router = self.router.route(route.path, on(filter(&route), open));
        self
    }

    /// Returns the router. It answers unknown paths and methods with a problem document.
    pub fn finish(self) -> Router<Arc<App>> {
        let declared: Arc<[Route]> = self.declared.into();
        self.router
            .fallback(|State(app): State<Arc<App>>, request: Request| async move {
                let problem = Problem::unknown_route(request.uri().path());
                unwanted(&app, request, problem).await
            })
            .method_not_allowed_fallback(move |State(app): State<Arc<App>>, request: Request| {
                let path = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
                let methods: Vec<&str> =
                    declared.iter().filter(|route| route.path == path).map(|route| route.method).collect();
                let problem = Problem::MethodNotAllowed(methods.join(", "));
                async move { unwanted(&app, request, problem).await }
            })
    }
}

/// A route with its handler.
pub(crate) struct Gated {
    pub(crate) route: Route,
    /// The route for a call with a small change set.
    as_ordinary: Route,
    pub(crate) index: RouteIndex,
    handler: Box<Handler>,
}

impl Gated {
    fn route_for(&self, is_small_set: bool) -> &Route {
        if is_small_set { &self.as_ordinary } else { &self.route }
    }

    /// Authenticates and admits a request, runs the route's handler, and returns the response.
    pub(crate) async fn answer(self: &Arc<Self>, app: &Arc<App>, path: PathParams, request: Request) -> Response {
        let (parts, mut body) = request.into_parts();
        let is_small_set = self.route.runs_change_set && has_ordinary_size(&parts.headers, &body);
        let route = self.route_for(is_small_set);
        let started_at = Instant::now();
        let deadline = started_at + time_limit(app, route);
        let has_expect_continue = expects_continue(&parts);
        let mut caller = None;

        let answering = async {
            let mut ctx = pass(app, route, deadline, path, parts, &mut body).await?;
            let everywhere = route.writes_catalog && is_everywhere(&mut ctx.query)?;
            ctx.query.only(route.contract.query)?;

            let identity = &*caller.insert(Arc::clone(&ctx.identity));
            let is_background = ctx.ticket.as_ref().is_some_and(|ticket| ticket.is_background);
            let mut answer = match app.config.background.as_ref().filter(|_| is_background) {
                Some(runtime) => {
                    let gated = Arc::clone(self);
                    let task = async move { work(ctx, gated.route_for(is_small_set), &*gated.handler).await };
                    fairness::run_on(runtime, Box::pin(task)).await?
                }
                None => work(ctx, route, &*self.handler).await?,
            };

            // A refusal has no revision, because it may go to a stranger.
            if answer.status().is_success() {
                let in_force = || app.handle.revision_of(&identity.tenant).0.into();
                answer.headers_mut().entry(CATALOG_REVISION).or_insert_with(in_force);
            }

            if everywhere && let Some(revision) = revision_of(&answer) {
                // Operators write to other tenants.
                let tenant = (!is_for_operators(route)).then_some(&identity.tenant);
                wait_everywhere(app, tenant, revision, deadline).await?;
            }
            Ok(answer)
        };

        let answered = timeout_at(deadline, answering).await.unwrap_or(Err(Problem::Timeout));
        discard(app, has_expect_continue, &mut body).await;
        let mut response = finish(route, answered);

        // A stream has no exact size, and bounds itself.
        let is_large = response.size_hint().exact().is_some_and(|bytes| bytes > SMALL_ANSWER_BYTES as u64);
        if let Some(caller) = caller.filter(|_| is_large && route.is_of_tenant()) {
            response = Box::pin(app.fairness.count_unread(&caller, response)).await;
        }

        app.meters.requests.note(self.index, response.status(), started_at.elapsed());
        response
    }
}

/// Returns true if the caller may send a whole catalog to the route, which then limits its own memory.
fn takes_catalog(route: &Route, path: &[(String, String)], roles: &[Role]) -> bool {
    let names_entities = path.iter().any(|(name, value)| name == "kind" && EntityKind::parse(value).is_some());
    let takes = &route.contract.takes;
    (matches!(takes, Takes::Catalog) || matches!(takes, Takes::Lines) && names_entities) && access::allows(DRAFT, roles)
}

async fn work(ctx: RequestContext, route: &Route, handler: &Handler) -> Result<Response, Problem> {
    if route.weight == Weight::Bulk {
        let is_parsed_whole = !matches!(route.contract.takes, Takes::ModelForm | Takes::Text)
            && !takes_catalog(route, &ctx.path, &ctx.identity.roles);
        if is_parsed_whole && !fits_when_parsed(&ctx.body, PARSED_BYTES_MAX) {
            return Err(Problem::invalid(
                "",
                format!(
                    "the body needs more than {} MiB of memory to parse; send it in parts, as `proffer import` does",
                    PARSED_BYTES_MAX >> 20
                ),
            ));
        }
        return Box::pin(answer_until_revoked(ctx, route, handler)).await;
    }

    let meter = ctx.ticket.as_ref().and_then(|ticket| ticket.meter(&ctx.app));
    let ctx = Arc::new(ctx);
    let answer = handler(Arc::clone(&ctx));
    let mut response = match meter {
        Some(meter) => meter.charge(answer).await?,
        None => answer.await?,
    };

    ctx.name_leader(response.headers_mut());
    Ok(response)
}

/// Runs the handler of a bulk call, which can take minutes. Stops early if the caller's key or token becomes invalid.
async fn answer_until_revoked(ctx: RequestContext, route: &Route, handler: &Handler) -> Result<Response, Problem> {
    let app = Arc::clone(&ctx.app);
    let headers = ctx.headers.clone();
    let revoked = async {
        loop {
            let checked_under = app.handle.revision();
            if admit(&app, route, &headers).is_err_and(|problem| !problem.retryable()) {
                break;
            }
            app.handle.revision_passes(checked_under).await;
        }
    };
    tokio::select! {
        biased;
        () = revoked => Err(Problem::Unavailable {
            message: "the API key or token was revoked or expired during the call, which may be partly applied; retry \
                with a valid key or token".to_owned(),
            retry_after_ms: LOST_RETRY_AFTER_MS,
            outcome: Outcome::Unknown,
        }),
        answer = handler(Arc::new(ctx)) => answer,
    }
}

/// Converts a handler's result to a response. A 429 also gets a [`Pause`], which delays the connection's next call.
fn finish(route: &Route, answered: Result<Response, Problem>) -> Response {
    let mut response = answered.unwrap_or_else(Problem::into_response);
    if response.status().is_server_error() {
        response.extensions_mut().insert(FailedRoute(format!("{} {}", route.method, route.path)));
    } else if response.status() == StatusCode::TOO_MANY_REQUESTS {
        response.extensions_mut().insert(Pause(if route.weight == Weight::Bulk {
            BULK_BUSY_PAUSE
        } else {
            BUSY_PAUSE
        }));
    }
    response
}

/// Discards the body of a request that is refused before any route handles it, and returns `problem`.
pub async fn unwanted(app: &App, request: Request, problem: Problem) -> Problem {
    let (parts, mut body) = request.into_parts();
    discard(app, expects_continue(&parts), &mut body).await;
    problem
}

/// Returns true if the client waits for `100 Continue` before it sends its body.
pub(crate) fn expects_continue(parts: &Parts) -> bool {
    parts.headers.contains_key(header::EXPECT)
}

/// Returns true if the body is known to fit the limit of an ordinary call.
fn has_ordinary_size(headers: &HeaderMap, body: &Body) -> bool {
    let declared = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    declared.or(body.size_hint().upper()).is_some_and(|bytes| bytes <= BODY_BYTES_MAX as u64)
}

fn filter(route: &Route) -> MethodFilter {
    let method = Method::from_bytes(route.method.as_bytes()).ok().and_then(|method| method.try_into().ok());
    method.expect("routes have standard methods only")
}

fn time_limit(app: &App, route: &Route) -> Duration {
    match route.weight {
        Weight::Ordinary if route.runs_change_set => IMPORT_TIMEOUT,
        Weight::Ordinary if route.writes_catalog => app.config.request_timeout * AUTHOR_PATIENCE,
        Weight::Ordinary => app.config.request_timeout,
        Weight::Bulk if route.access == LOAD || route.writes_catalog => IMPORT_TIMEOUT,
        Weight::Bulk => BULK_TIMEOUT,
    }
}

async fn pass(
    app: &Arc<App>,
    route: &Route,
    deadline: Instant,
    path: PathParams,
    parts: Parts,
    body: &mut Body,
) -> Result<RequestContext, Problem> {
    if !route.works_without_lease {
        app.handle.leased(deadline).await?;
    }

    let checked_at = Instant::now();
    let checked_under = app.handle.revision();
    let caller = admit(app, route, &parts.headers)?;

    if parts.headers.len() > parts.headers.keys_len()
        && let Some(name) = SINGLE_HEADERS.into_iter().find(|name| parts.headers.get_all(*name).iter().nth(1).is_some())
    {
        return Err(Problem::invalid(&format!("/headers/{name}"), "must appear only once"));
    }

    let mut ticket = app.fairness.admit(&caller.tenant, route, &parts.headers)?;
    if !route.conditional && parts.headers.contains_key(header::IF_MATCH) {
        let message = "is supported only for PUT of entities, change sets and settings; remove the header to make \
            this call without a revision check";
        return Err(Problem::invalid("/headers/If-Match", message));
    }

    let is_catalog_post = route.writes_catalog && route.method == "POST";
    if is_catalog_post && parts.headers.contains_key("idempotency-key") {
        let message = "is not supported for catalog writes; remove the header, and check whether a call took effect \
            before you retry it";
        return Err(Problem::invalid("/headers/Idempotency-Key", message));
    }

    let mut path = path.ok_or_else(|| Problem::invalid("/path", "must be valid UTF-8 after percent-decoding"))?;
    let query = QueryParams::read(&parts.uri)?;

    if let Some(revision) = least_revision(&parts.headers)? {
        app.handle.wait_for_revision(&caller.tenant, revision, deadline).await?;
    }
    // Writes and operators show no offer, and are needed to repair a tenant that is held.
    if !route.works_without_lease && !route.writes_catalog && !is_for_operators(route) {
        app.handle.leased_for(&caller.tenant, deadline).await?;
    }

    let body = match route.weight {
        Weight::Ordinary => read_body(&parts.headers, body, BODY_BYTES_MAX).await?,
        Weight::Bulk => {
            let limit = if matches!(route.contract.takes, Takes::ModelForm) {
                MODEL_FORM_BYTES_MAX
            } else if takes_catalog(route, &path, &caller.roles) {
                CATALOG_BODY_BYTES_MAX
            } else {
                BULK_BODY_BYTES_MAX
            };
            Box::pin(timeout(BULK_TIMEOUT, read_body(&parts.headers, body, limit)))
                .await
                .map_err(|_late| Problem::Timeout)??
        }
    };

    // The key may have been revoked or have expired while the body arrived.
    let is_fresh = app.handle.revision() == checked_under && checked_at.elapsed() < KEY_CHECK_FRESH;
    let identity = if is_fresh { caller } else { admit(app, route, &parts.headers)? };
    let view = tenant_view(app, &identity)?;

    if let Some((_, reference)) = path.iter_mut().find(|(name, _)| name == "id")
        && let Some(kind) = access::kind_at(route.path)
    {
        *reference = resolve::id_of(&view.catalog, kind, reference)?;
    }

    let mut ctx = RequestContext {
        app: Arc::clone(app),
        identity,
        view,
        deadline,
        path,
        query,
        headers: parts.headers,
        body,
        ticket: None,
        customer: OnceLock::new(),
    };

    ctx.app.fairness.schedule(&mut ticket, route, &ctx).await?;
    if ticket.may_have_waited() {
        // Its key and its catalog have to be those of now.
        ctx.view = tenant_view(&ctx.app, &*admit(&ctx.app, route, &ctx.headers)?)?;
    }
    ctx.ticket = Some(Arc::new(ticket));
    Ok(ctx)
}

/// Returns true if the query has `wait=all`: the response must wait until the write is in force on every node.
fn is_everywhere(query: &mut QueryParams) -> Result<bool, Problem> {
    match query.take("wait").as_deref() {
        None => Ok(false),
        Some("all") => Ok(true),
        Some(_) => Err(Problem::invalid("/query/wait", "must be \"all\" or be omitted")),
    }
}

fn is_for_operators(route: &Route) -> bool {
    route.path.starts_with("/cluster/")
}

/// Returns the catalog revision in the response to a write.
fn revision_of(written: &Response) -> Option<Revision> {
    written.headers().get(CATALOG_REVISION)?.to_str().ok()?.parse().ok().map(Revision)
}

/// Waits until `revision` is in force on every node that makes decisions.
pub async fn wait_everywhere(
    app: &App,
    tenant: Option<&TenantId>,
    revision: Revision,
    deadline: Instant,
) -> Result<(), Problem> {
    let last = deadline.checked_sub(LAST_WORD).unwrap_or(deadline);
    let waited = timeout_at(last, app.handle.wait_everywhere(tenant, revision, last)).await;
    if matches!(waited, Ok(Ok(()))) {
        return Ok(());
    }
    Err(Problem::Unavailable {
        message: format!(
            "the change is saved as revision {revision}, but is not yet in force on every node; \
             the remaining nodes catch up automatically, so do not send the change again"
        ),
        retry_after_ms: LOST_RETRY_AFTER_MS,
        outcome: Outcome::Applied,
    })
}

fn least_revision(headers: &HeaderMap) -> Result<Option<Revision>, Problem> {
    let Some(given) = headers.get("x-min-catalog-revision") else { return Ok(None) };
    let revision = given.to_str().ok().and_then(|text| text.parse().ok()).map(Revision);
    let fault = || {
        Problem::invalid(
            "/headers/X-Min-Catalog-Revision",
            "must be a whole number, as in the X-Catalog-Revision header of an earlier response",
        )
    };
    revision.map(Some).ok_or_else(fault)
}

/// Returns true while the node has no catalog, such as after a restart without a quorum. The node cannot check API
/// keys then, so it shows every caller why it is not ready. These reasons name no tenant.
pub(crate) fn knows_no_keys(handle: &Handle) -> bool {
    handle.revision().0 == 0
}

#[cfg(test)]
pub(crate) mod tests {
    use proffer_cluster::catalog::keyring::Identity;
    use proffer_cluster::ports::memory_disk::MemoryDisk;
    use proffer_cluster::ports::testing::{InlineOffload, ManualClock, MemoryNetwork, RecordedFatal, SeededEntropy};
    use proffer_cluster::types::config::Durability;
    use proffer_cluster::{Ports, start};
    use proffer_engine::catalog::{Actor, Command, NewApiKey, Op, Role};
    use proffer_engine::keys::TenantId;
    use proffer_engine::time::Timestamp;
    use tower::ServiceExt;

    use super::*;
    use crate::auth::access::{READ, bulk, route};
    use crate::auth::key::Pepper;
    use crate::context::config::Config;
    use crate::limits::{UNREAD_BYTES_PER_TENANT, UPLOADS_PER_TENANT};
    use crate::server::interface::Interface;
    use crate::tokens::recommendation::{TokenKey, TokenKeys};

    pub(crate) async fn app(request_timeout: Duration) -> Arc<App> {
        let clock = Arc::new(ManualClock::new(Timestamp(1)));
        let entropy = Arc::new(SeededEntropy::new(1));
        let ports = Ports {
            disk: Arc::new(MemoryDisk::new()),
            offload: Arc::new(InlineOffload),
            clock: clock.clone(),
            entropy: entropy.clone(),
            network: Arc::new(MemoryNetwork::new().host("here")),
            fatal: Arc::new(RecordedFatal::default()),
        };
        // Actors of all tests in a process share one registry of names.
        static NODES: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
        let node = format!("routes-{}", NODES.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
        let config =
            proffer_cluster::Config { durability: Durability::Memory, ..proffer_cluster::Config::founding(&node, 1) };
        let handle = start(config, ports).await.unwrap();
        while !handle.status().ready {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let tenant = TenantId::new("default");
        let actor = Actor::system("test");
        let key = Op::CreateApiKey(NewApiKey {
            id: "key".to_owned(),
            name: "key".to_owned(),
            roles: vec![Role::Viewer, Role::Editor, Role::CustomerReader],
            mac: Pepper::of_cluster(&handle.secret()).mac(b"key"),
            expires_at: Timestamp::FOREVER,
            is_from_file: false,
        });
        for op in [Op::CreateTenant, key] {
            let command = Command { tenant: tenant.clone(), actor: actor.clone(), at: Timestamp(1), op };
            let deadline = Instant::now() + Duration::from_secs(5);
            handle.change(command, deadline).await.unwrap();
        }
        let keys = TokenKeys::new(TokenKey::new(1, &[0; 32]), Vec::new());
        let config = Config { request_timeout, ..Config::new(clock, entropy, Arc::new(InlineOffload), keys) };
        Arc::new(App::new(handle, config, crate::server::routes::routes()))
    }

    async fn call(app: &Arc<App>, routes: Routes) -> Response {
        let request = Request::builder().uri("/api/v1/tags").header("X-API-Key", "key");
        Interface::new(Arc::clone(app), routes).answer(request.body(Body::empty()).unwrap()).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_is_counted_and_answered_with_a_problem() {
        let app = app(Duration::from_secs(2)).await;
        let routes = Routes::default().on(route("GET", "/api/v1/tags", READ), |_| async { panic!("on purpose") });
        let response = call(&app, routes).await;
        assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(response.headers()["content-type"], "application/problem+json");
        assert!(response.headers().contains_key("x-request-id"));
        assert_eq!(app.meters.panics.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_handler_that_takes_too_long_is_answered_with_a_problem() {
        let app = app(Duration::from_millis(20)).await;
        let routes = Routes::default().on(route("GET", "/api/v1/tags", READ), |_| std::future::pending());
        let response = call(&app, routes).await;
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()["content-type"], "application/problem+json");
        assert_eq!(response.headers()["retry-after"], "1");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_has_not_reached_every_node_is_applied_and_not_retryable() {
        let app = app(Duration::from_secs(2)).await;
        let deadline = Instant::now() + Duration::from_secs(1);
        let problem = wait_everywhere(&app, None, Revision(1_000_000), deadline).await.unwrap_err();
        assert_eq!((problem.outcome(), problem.retryable()), (Outcome::Applied, false));
    }

    #[tokio::test(start_paused = true)]
    async fn unread_answers_fill_only_their_tenants_share_and_small_ones_still_pass() {
        let app = app(Duration::from_secs(10)).await;
        let ask = async |bytes: usize| {
            let handler = move |_| async move { Ok(vec![0_u8; bytes].into_response()) };
            call(&app, Routes::default().on(route("GET", "/api/v1/tags", READ), handler)).await
        };
        let large = UNREAD_BYTES_PER_TENANT / 2;
        let first = ask(large).await;
        let second = ask(large).await;
        assert_eq!([first.status(), second.status()], [StatusCode::OK; 2]);
        // A connection keeps the bytes and drops the body.
        let unwritten = axum::body::to_bytes(second.into_body(), usize::MAX).await.unwrap();
        assert_eq!(ask(large).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(ask(SMALL_ANSWER_BYTES).await.status(), StatusCode::OK);
        for (tenant, roles) in [("other", vec![Role::Viewer]), ("default", Vec::new())] {
            let other = Identity { roles, ..Identity::anonymous(TenantId::new(tenant)) };
            assert_eq!(
                app.fairness.count_unread(&other, vec![0_u8; large].into_response()).await.status(),
                StatusCode::OK
            );
        }
        drop(unwritten);
        assert_eq!(ask(large).await.status(), StatusCode::OK);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_exclusion_is_refused_only_if_it_would_wait_for_other_imports() {
        let app = app(Duration::from_secs(3)).await;
        let import = async |delay: u64, excludes: bool| {
            let route = Route { writes_catalog: true, ..bulk("POST", "/api/v1/import", LOAD) };
            let routes = Routes::default().on(route, |ctx| async move {
                tokio::time::sleep(Duration::from_secs(3)).await;
                assert!(ctx.ticket.is_some());
                Ok(StatusCode::NO_CONTENT.into_response())
            });
            let router = routes.router.with_state(Arc::clone(&app));

            let padding = " ".repeat(BODY_BYTES_MAX);
            let body = format!(r#"{{"offers": [{{"id": "a", "emergencyExcluded": {excludes}}}{padding}]}}"#);
            let request = Request::builder().method("POST").uri(route.path).header("X-API-Key", "key");

            tokio::time::sleep(Duration::from_secs(delay)).await;
            router.oneshot(request.body(Body::from(body)).unwrap()).await.unwrap().status().as_u16()
        };

        let statuses = tokio::join!(import(0, false), import(0, true), import(1, true), import(2, false));
        assert_eq!(statuses, (204, 204, 409, 204));
    }

    #[tokio::test(start_paused = true)]
    async fn bulk_requests_beyond_the_places_are_refused_before_their_body_is_read_and_leave_theirs_when_done() {
        let app = app(Duration::from_secs(3)).await;
        let answer = |length: usize| {
            let routes = Routes::default().on(bulk("POST", "/api/v1/import", LOAD), |ctx| async move {
                assert!(ctx.ticket.is_some());
                Ok(StatusCode::NO_CONTENT.into_response())
            });
            let router = routes.router.with_state(Arc::clone(&app));
            let request = Request::builder().method("POST").uri("/api/v1/import").header("X-API-Key", "key");
            router.oneshot(request.header("Content-Length", length).body(Body::empty()).unwrap())
        };
        let under_way: Vec<_> = (0..UPLOADS_PER_TENANT)
            .map(|_| {
                app.fairness
                    .admit(&TenantId::new("default"), &bulk("POST", "/api/v1/import", LOAD), &HeaderMap::new())
                    .unwrap()
            })
            .collect();
        let too_large = BULK_BODY_BYTES_MAX + 1;
        let refused = answer(too_large).await.unwrap();
        assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(refused.headers()["retry-after"], "1");

        for (length, status) in [(BODY_BYTES_MAX, 204), (BODY_BYTES_MAX + 1, 429)] {
            let route = bulk("POST", "/api/v1/change-sets", crate::auth::access::WRITE).running_change_set();
            let routes = Routes::default().on(route, |_| async {
                tokio::time::sleep(Duration::from_secs(10)).await;
                Ok(StatusCode::NO_CONTENT.into_response())
            });
            let request = Request::builder()
                .method("POST")
                .uri(route.path)
                .header("X-API-Key", "key")
                .header("Content-Length", length);
            let answer = routes.router.with_state(Arc::clone(&app)).oneshot(request.body(Body::empty()).unwrap());
            assert_eq!(answer.await.unwrap().status().as_u16(), status);
        }

        drop(under_way);
        for _ in 0..2 * UPLOADS_PER_TENANT {
            assert_eq!(answer(0).await.unwrap().status(), StatusCode::NO_CONTENT);
            assert_eq!(answer(too_large).await.unwrap().status(), StatusCode::PAYLOAD_TOO_LARGE);
        }
    }
}
