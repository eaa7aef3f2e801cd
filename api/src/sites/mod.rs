//! The routes that browsers call without a key (docs/reference/sites.md, docs/adr/0051).
//!
//! This file is their gate: it finds the site, checks the origin, admits the call for its tenant and adds the CORS headers.
//! `alloy`, `kevel` and `web` translate one protocol each. `visit`, `offers`, `outcomes`, `shares` and `consent` do the work for all three.
//! `tracking` takes the events of Segment's and RudderStack's SDKs, also from servers. `reach` limits the offers that their pages can name.

mod alloy;
mod bots;
mod consent;
mod ignored;
mod json;
mod kevel;
mod offers;
mod outcomes;
mod reach;
mod shares;
mod tracking;
mod visit;
mod web;

use std::pin::pin;
use std::sync::{Arc, OnceLock};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proffer_cluster::catalog::keyring::Identity;
use proffer_cluster::catalog::view::{SiteName, TenantView};
use proffer_engine::model::site::SiteKind;
use proffer_engine::snapshot::logic::facts::NULL;
use proffer_engine::value::Value;
use tokio::time::{Instant, timeout_at};

use self::visit::{Limited, SiteRow, Visit, too_many_calls};
use crate::admission::proxies::{ProxyFault, visitor_address};
use crate::admission::rates::Client;
use crate::admission::sites::Fault;
use crate::auth::access::{CHANNEL, Route, customer};
use crate::context::app::App;
use crate::context::fairness;
use crate::context::request::{HandlerResult, QueryParams, RequestContext, discard, read_body};
use crate::gate::{admit, expects_continue};
use crate::limits::{BUSY_PAUSE, NAME_BYTES_MAX, SITE_BODY_BYTES_MAX, SMALL_ANSWER_BYTES};
use crate::problem::Problem;
use crate::response::{Pause, no_content};
use crate::wire::value;

/// The route whose limits apply to all site calls. A server's API key must have one of this route's roles.
const ROUTE: Route = customer("POST", "/api/v1/decisions", CHANNEL);

/// The header that gives the reason why a response is degraded.
const DEGRADED: HeaderName = HeaderName::from_static("proffer-degraded");

/// Returns true if [`answer`] serves `path`.
pub(crate) fn is_public(path: &str) -> bool {
    path == "/api/v2"
        || ["/ee/", "/kevel/", "/udb/", "/web/"].iter().any(|prefix| path.starts_with(prefix))
        || tracking::has_path(path)
}

/// A public endpoint of a site, by protocol.
enum Endpoint {
    Alloy(alloy::Action),
    Kevel(kevel::Action),
    Tracking(tracking::Action),
    Web(web::Action),
}

impl Endpoint {
    /// Returns the endpoint that a URL names, and the `siteKey` if the URL contains one.
    fn of<'a>(path: &'a str, query: &'a QueryParams) -> Option<(Self, Option<&'a str>)> {
        match path.split('/').skip(1).collect::<Vec<_>>()[..] {
            ref all @ ["v1" | "sourceConfig", ..] => {
                tracking::Action::of(all).map(|(action, key)| (Endpoint::Tracking(action), key))
            }
            ["ee", ref rest @ ..] => Some((Endpoint::Alloy(alloy::Action::of(rest)?), query.get("configId"))),
            ["web", "v1", site_key, action] => Some((Endpoint::Web(web::Action::parse(action)?), Some(site_key))),
            ["kevel", site_key, ref rest @ ..] => Some((Endpoint::Kevel(kevel::Action::of(rest)?), Some(site_key))),
            ref all @ ["udb", network, ..] => Some((Endpoint::Kevel(kevel::Action::of(all)?), Some(network))),
            ref all => Some((Endpoint::Kevel(kevel::Action::of(all)?), None)),
        }
    }

    fn kind(&self) -> SiteKind {
        match self {
            Endpoint::Alloy(_) => SiteKind::Alloy,
            Endpoint::Kevel(_) => SiteKind::Kevel,
            Endpoint::Tracking(_) | Endpoint::Web(_) => SiteKind::Proffer,
        }
    }

    fn method(&self) -> Method {
        match self {
            Endpoint::Kevel(action) => action.method(),
            Endpoint::Tracking(action) => action.method(),
            Endpoint::Alloy(_) | Endpoint::Web(_) => Method::POST,
        }
    }

    /// Returns true if the request is a browser's prefetch or a link preview, rather than a user's action.
    ///
    /// Decisions and impressions of a prerendered page are exempt, because the page does not repeat them when shown.
    fn is_prefetched(&self, headers: &HeaderMap) -> bool {
        let is_impression = matches!(self, Endpoint::Kevel(kevel::Action::Pixel(kevel::Pixel::Impression)));
        let is_of_page = is_impression || self.method() != Method::GET;
        bots::has_purpose(headers, &["prefetch", "preview"])
            && !(is_of_page && bots::has_purpose(headers, &["prerender"]))
    }

    /// Runs the endpoint's handler. `parsed` is the JSON body, if it has already been parsed.
    async fn serve(self, visit: Arc<Visit>, parsed: Option<Value>) -> HandlerResult {
        let body = match parsed {
            Some(body) => body,
            None if self.method() == Method::POST && !matches!(self, Endpoint::Tracking(_)) => {
                value::read(&visit.ctx.body)?
            }
            None => Value::Null,
        };
        match self {
            Endpoint::Alloy(action) => alloy::serve(&visit, action, &body).await,
            Endpoint::Kevel(action) => Box::pin(kevel::serve(&visit, action, &body)).await,
            Endpoint::Tracking(action) => Box::pin(tracking::serve(&visit, action)).await,
            Endpoint::Web(action) => Box::pin(web::serve(&visit, action, &body)).await,
        }
    }
}

/// Answers a call to a public route.
pub(crate) async fn answer(app: &Arc<App>, request: Request) -> Response {
    let over_rate = app.throttle.count(&request).refused;
    let (parts, mut body) = request.into_parts();
    let has_expect_continue = expects_continue(&parts);
    let mut origin = parts.headers.get(header::ORIGIN).cloned();
    let is_tracking = tracking::has_path(parts.uri.path());

    let answered = match over_rate {
        _ if parts.method == Method::OPTIONS => Ok(preflight(&parts.headers)),
        Some(problem) => Err(problem),
        None => pass(app, parts, &mut body, &mut origin).await,
    };
    discard(app, has_expect_continue, &mut body).await;

    let mut response = answered.unwrap_or_else(|problem| refuse(app, is_tracking, problem));
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        response.extensions_mut().insert(Pause(BUSY_PAUSE));
    }
    add_cors(&mut response, origin);
    response
}

/// Counts a refused call, and returns its response. Tracking SDKs expect their own form of errors.
fn refuse(app: &App, is_tracking: bool, problem: Problem) -> Response {
    app.site_meters.faults[Fault::Error as usize].add(1);
    if is_tracking { tracking::refusal(problem) } else { problem.into_response() }
}

/// Adds the CORS headers that let pages from `origin` read the response.
pub(crate) fn add_cors(response: &mut Response, origin: Option<HeaderValue>) {
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Origin"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        headers
            .insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("Retry-After, Proffer-Degraded"));
    }
}

/// Answers a CORS preflight, for any origin. Kevel's preflights name no site, so only the actual call is checked.
fn preflight(asked: &HeaderMap) -> Response {
    let mut response = no_content();
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, DELETE"));
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("7200"));
    if let Some(names) = asked.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

/// Checks a call, and passes it to its endpoint. Clears `origin` if that origin may not read the response.
async fn pass(app: &Arc<App>, parts: Parts, body: &mut Body, origin: &mut Option<HeaderValue>) -> HandlerResult {
    let deadline = Instant::now() + app.config.request_timeout;
    let path = parts.uri.path();
    let query = QueryParams::read(&parts.uri)?;
    let (endpoint, site_key) = Endpoint::of(path, &query).ok_or_else(|| Problem::not_found(path))?;

    let is_head = parts.method == Method::HEAD && endpoint.method() == Method::GET;
    if parts.method != endpoint.method() && !is_head {
        let allowed = [(header::ALLOW, endpoint.method().to_string())];
        let problem = Problem::MethodNotAllowed(endpoint.method().to_string());
        return Ok((allowed, refuse(app, tracking::has_path(path), problem)).into_response());
    }

    if let Endpoint::Tracking(action) = endpoint {
        let named = (action, site_key.map(str::to_owned));
        return Box::pin(tracking::pass(app, named, (parts, query), body, origin)).await;
    }

    let reading = timeout_at(deadline, read_body(&parts.headers, body, SITE_BODY_BYTES_MAX));
    let body = reading.await.map_err(|_late| Problem::Timeout)??;
    // Kevel's decision request names its site, and says whether to filter bots.
    let parsed = matches!(endpoint, Endpoint::Kevel(kevel::Action::Decide)).then(|| value::read(&body)).transpose()?;
    let asked = parsed.as_ref().unwrap_or(&NULL);

    let found = match (site_key, endpoint.kind()) {
        (Some(site_key), kind) => find_site(app, site_key, kind, deadline).await?,
        (None, SiteKind::Kevel) => find_site(app, &kevel::network(asked)?, SiteKind::Kevel, deadline).await?,
        (None, SiteKind::Alloy | SiteKind::Proffer) => {
            let message = "is required; set it (datastreamId in Adobe's Web SDK) to the siteKey of your site, which \
                           GET /api/v1/sites lists";
            return Err(Problem::invalid("/query/configId", message));
        }
    };
    enter(app, endpoint, found, Received { parts, query, body, parsed, deadline }, origin).await
}

/// A request whose body has been read.
struct Received {
    parts: Parts,
    query: QueryParams,
    body: Bytes,
    /// The body as JSON, if it has already been parsed.
    parsed: Option<Value>,
    deadline: Instant,
}

impl Received {
    /// Returns the request's context, and its parsed body.
    fn into_context(
        self,
        app: &Arc<App>,
        identity: Arc<Identity>,
        view: Arc<TenantView>,
    ) -> (RequestContext, Option<Value>) {
        let Received { parts: Parts { headers, .. }, query, body, parsed, deadline } = self;
        let app = Arc::clone(app);
        let path = Vec::new();
        let customer = OnceLock::new();
        (RequestContext { app, identity, view, deadline, path, query, headers, body, ticket: None, customer }, parsed)
    }
}

/// Checks a call against its site's hosts, origins and limits, and runs its endpoint.
async fn enter(
    app: &Arc<App>,
    endpoint: Endpoint,
    (view, site): (Arc<TenantView>, Arc<SiteRow>),
    received: Received,
    origin: &mut Option<HeaderValue>,
) -> HandlerResult {
    let parts = &received.parts;
    let deadline = received.deadline;
    let asked = received.parsed.as_ref().unwrap_or(&NULL);

    check_host(app, &view, &site, &parts.headers)?;
    // A pixel needs no origin: its token is the proof, and mail programs fire it from anywhere.
    let is_pixel = matches!(endpoint, Endpoint::Kevel(kevel::Action::Pixel(_)));
    let foreign =
        origin.take_if(|origin| !origin.to_str().is_ok_and(|text| site.body.allows_origin(text))).filter(|_| !is_pixel);

    let key = (endpoint.kind() == SiteKind::Kevel).then(|| kevel::api_key(&parts.headers)).flatten();
    let filters_bots = site.body.filter_bots && kevel::bot_filtering(asked).unwrap_or(key.is_none() || is_pixel);
    let is_bot = parts.method == Method::HEAD
        || filters_bots && (bots::is_bot(&parts.headers) || endpoint.is_prefetched(&parts.headers));

    let holder = match key {
        // A pixel counts without a key too, so a bad key is no error there.
        Some(key) if is_pixel => Box::pin(key_holder(app, &view, key, deadline)).await.ok(),
        Some(key) => Some(Box::pin(key_holder(app, &view, key, deadline)).await?),
        None => None,
    };
    let identity = holder.unwrap_or_else(|| Arc::new(Identity::anonymous(view.tenant.clone())));

    let peer = parts.extensions.get::<Client>();
    let (address, proxy_fault) =
        peer.map(|peer| visitor_address(&app.config.trusted_proxies, peer.0, &parts.headers)).unzip();
    let (ctx, parsed) = received.into_context(app, identity, view);
    let mut visit = Visit { ctx, site, address, is_bot, admitted: Ok(()), degraded: OnceLock::new() };

    if let Some(foreign) = foreign {
        let shown = foreign.to_str().ok().filter(|text| text.len() <= NAME_BYTES_MAX).unwrap_or("(unreadable)");
        visit.warn(
            "origin",
            format_args!("refused the origin {shown:?}; if it is yours, add it to the site's allowedOrigins"),
        );
        return Err(Problem::Forbidden(format!(
            "the origin {foreign:?} is not allowed; add it to the site's allowedOrigins"
        )));
    }

    if let Some((proxy, fault)) = address.zip(proxy_fault.flatten()).filter(|_| !visit.has_key()) {
        let advice = fault.advice(proxy);
        visit.note(Fault::Proxy, format_args!("{advice}"));
        // A stranger on the internet must not be able to fail the health check.
        if fault != ProxyFault::Foreign {
            visit.ctx.handle().post_notice(advice);
        }
    }

    // The site's limits come first, so that a robot's refused calls cost its tenant nothing.
    visit.admitted = match visit.take(Limited::Calls) {
        Some(_) => take_share(&mut visit.ctx).await,
        None => Err(too_many_calls()),
    };

    let visit = Arc::new(visit);
    let mut response = run(&visit.ctx, endpoint.serve(Arc::clone(&visit), parsed)).await?;
    if let Some(reason) = visit.degraded.get() {
        response.headers_mut().insert(DEGRADED, HeaderValue::from_static(reason.as_str()));
    }
    Ok(response)
}

async fn find_site(
    app: &App,
    site_key: &str,
    kind: SiteKind,
    deadline: Instant,
) -> Result<(Arc<TenantView>, Arc<SiteRow>), Problem> {
    let find = || {
        let view = app.handle.tenant_of_site(SiteName::Key, site_key)?;
        let site = Arc::clone(view.catalog.site(site_key).filter(|site| site.body.kind == kind)?);
        Some((view, site))
    };
    if let Some(found) = find() {
        return Ok(found);
    }
    // A node without a lease may not know the site yet.
    Box::pin(app.handle.leased(deadline)).await?;
    find().ok_or_else(|| {
        Problem::NotFound(format!(
            "a site of kind {} with this siteKey does not exist; use a siteKey of that kind from GET /api/v1/sites, \
             or create the site",
            kind.as_str()
        ))
    })
}

/// Checks the `Host` header against the site's hosts. A site that lists none accepts any host that no other tenant has.
fn check_host(app: &App, view: &TenantView, site: &SiteRow, headers: &HeaderMap) -> Result<(), Problem> {
    let unknown = || {
        let message = "no site with this siteKey serves the host in the request's Host header; call a host from the \
                       site's hosts, or add your own host there";
        Problem::NotFound(message.to_owned())
    };
    let authority = headers.get(header::HOST).map(|host| Authority::try_from(host.as_bytes()));
    let authority = authority.transpose().map_err(|_| unknown())?;
    let host = authority.as_ref().map_or("", Authority::host).trim_end_matches('.').to_ascii_lowercase();
    let is_allowed = match site.body.hosts.is_empty() {
        true => app.handle.tenant_of_site(SiteName::Host, &host).is_none_or(|owner| owner.tenant == view.tenant),
        false => site.body.hosts.contains(&host),
    };
    is_allowed.then_some(()).ok_or_else(unknown)
}

/// Returns the identity of a server's API key. The key must belong to the site's tenant.
async fn key_holder(
    app: &App,
    view: &TenantView,
    key: HeaderValue,
    deadline: Instant,
) -> Result<Arc<Identity>, Problem> {
    app.handle.leased(deadline).await?;
    let shown = HeaderMap::from_iter([(HeaderName::from_static("x-api-key"), key)]);
    match admit(app, &ROUTE, &shown) {
        Ok(holder) if holder.tenant == view.tenant => Ok(holder),
        Ok(_) | Err(Problem::Unauthenticated(_)) => Err(Problem::Unauthenticated(
            "the SDK's apiKey must be a valid Proffer API key of the site's tenant; create one with `proffer keys \
             create NAME --role channel`",
        )),
        Err(problem) => Err(problem),
    }
}

/// Takes the call's concurrency permits from its tenant's share of the node, as for any authenticated route.
async fn take_share(ctx: &mut RequestContext) -> Result<(), Problem> {
    let mut ticket = ctx.app.fairness.admit(ctx.tenant(), &ROUTE, &ctx.headers)?;
    ctx.app.fairness.schedule(&mut ticket, &ROUTE, ctx).await?;
    ctx.ticket = Some(Arc::new(ticket));
    Ok(())
}

/// Runs an endpoint's work at its tenant's priority, and charges the processor time to the tenant.
async fn run(ctx: &RequestContext, work: impl Future<Output = HandlerResult> + Send + 'static) -> HandlerResult {
    let app = &ctx.app;
    let ticket = ctx.ticket.as_ref();
    let background = app.config.background.as_ref().filter(|_| ticket.is_none_or(|ticket| ticket.is_background));
    let mut response = match (background, ticket.and_then(|ticket| ticket.meter(app))) {
        (Some(runtime), _) => Box::pin(fairness::run_on(runtime, work)).await?,
        (None, Some(meter)) => meter.charge(pin!(work)).await?,
        (None, None) => work.await?,
    };
    if response.size_hint().exact().is_some_and(|bytes| bytes > SMALL_ANSWER_BYTES as u64) {
        response = Box::pin(app.fairness.count_unread(&ctx.identity, response)).await;
    }
    Ok(response)
}
