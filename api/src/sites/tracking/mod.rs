//! The routes of Segment's and RudderStack's SDKs, for servers and pages (docs/reference/tracking.md, docs/adr/0070).
//!
//! This file identifies the sender. `body` reads the messages, `messages` applies them, and `shop` maps shop events to outcomes.

mod body;
mod messages;
mod older_forms;
mod shop;

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_cluster::catalog::view::SiteName;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use self::messages::Sender;
use crate::context::app::App;
use crate::context::request::{HandlerResult, QueryParams, read_body, tenant_view};
use crate::gate::admit;
use crate::limits::{SITE_BODY_BYTES_MAX, TRACKING_BODY_BYTES_MAX, TRACKING_TIMEOUT};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::sites::visit::Visit;
use crate::sites::{Endpoint, ROUTE, Received, enter, run, take_share};

/// The endpoint that a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Takes a list of messages.
    Batch,
    /// Takes one message of this type.
    Single(&'static str),
    /// Returns the settings that Segment's browser SDK loads first.
    SegmentSettings,
    /// Returns the settings that RudderStack's browser SDK loads first.
    RudderSettings,
}

impl Action {
    /// Returns the endpoint that the segments of a path name, and the write key if the path has one.
    pub(super) fn of<'a>(path: &[&'a str]) -> Option<(Self, Option<&'a str>)> {
        const TYPES: [&str; 6] = ["track", "identify", "page", "screen", "group", "alias"];
        Some(match *path {
            ["sourceConfig"] | ["sourceConfig", ""] => (Action::RudderSettings, None),
            ["v1", "projects", key, "settings"] => (Action::SegmentSettings, Some(key)),
            ["v1", "batch" | "b"] => (Action::Batch, None),
            // Segment's browser SDK sends only the first letter.
            ["v1", name] => (Action::Single(TYPES.into_iter().find(|own| *own == name || own[..1] == *name)?), None),
            _ => return None,
        })
    }

    pub(super) fn method(self) -> Method {
        if matches!(self, Action::Batch | Action::Single(_)) { Method::POST } else { Method::GET }
    }
}

/// Returns true if `path` belongs to these routes.
pub(super) fn has_path(path: &str) -> bool {
    path.starts_with("/v1/") || path.starts_with("/sourceConfig")
}

/// Answers with an error in the form that the SDKs expect. RudderStack's Python SDK takes any other for a network fault.
pub(super) fn refusal(problem: Problem) -> Response {
    let error = json!({"code": problem.document().title, "message": problem.detail()});
    let (mut parts, _) = problem.into_response().into_parts();
    parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    parts.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(parts, error.to_string().into())
}

/// Identifies the sender by its write key, and passes the call on. Clears `origin` if that origin may not read the response.
pub(super) async fn pass(
    app: &Arc<App>,
    (action, key_in_path): (Action, Option<String>),
    (parts, query): (Parts, QueryParams),
    body: &mut Body,
    origin: &mut Option<HeaderValue>,
) -> HandlerResult {
    let deadline = Instant::now() + TRACKING_TIMEOUT;
    app.handle.leased(deadline).await?;

    let key = key_in_path.or_else(|| basic_user(&parts.headers)).or_else(|| query.get("writeKey").map(str::to_owned));
    // Only a server that has shown its key may send a large body.
    let is_server = key.as_deref().is_some_and(|key| admit(app, &ROUTE, &as_api_key(key)).is_ok());
    let limit = if is_server { TRACKING_BODY_BYTES_MAX } else { SITE_BODY_BYTES_MAX };

    let body =
        timeout_at(deadline, read_body(&parts.headers, body, limit)).await.map_err(|_late| Problem::Timeout)??;
    let key = key.or_else(|| body::write_key(&body)).unwrap_or_default();

    let received = Received { parts, query, body, parsed: None, deadline };
    match admit(app, &ROUTE, &as_api_key(&key)) {
        Ok(_) if origin.take().is_some() || action.method() == Method::GET => Err(Problem::Forbidden(
            "an API key must stay on your servers; in a page, use the site's siteKey as the write key".to_owned(),
        )),
        Ok(identity) => {
            let view = tenant_view(app, &identity)?;
            let mut ctx = received.into_context(app, identity, view).0;
            take_share(&mut ctx).await?;
            let ctx = Arc::new(ctx);
            let own = Arc::clone(&ctx);
            run(&ctx, async move { Sender { ctx: &own, page: None }.receive(action).await }).await
        }
        Err(Problem::Unauthenticated(_)) => {
            let view = app.handle.tenant_of_site(SiteName::Key, &key);
            let found = view.and_then(|view| Some((Arc::clone(view.catalog.site(&key)?), view)));
            let unknown = Problem::Unauthenticated(
                "the write key is unknown; use a valid API key on a server, or the site's siteKey in a page, and send \
                 it as writeKey or as the user name of Basic authentication",
            );
            let (site, view) = found.ok_or(unknown)?;
            enter(app, Endpoint::Tracking(action), (view, site), received, origin).await
        }
        Err(problem) => Err(problem),
    }
}

/// Returns the user name of the request's Basic credentials.
fn basic_user(headers: &HeaderMap) -> Option<String> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some(String::from_utf8(decoded).ok()?.split(':').next()?.to_owned())
}

fn as_api_key(key: &str) -> HeaderMap {
    let value = HeaderValue::from_maybe_shared(Bytes::from(key.to_owned())).ok();
    value.into_iter().map(|value| (HeaderName::from_static("x-api-key"), value)).collect()
}

/// Answers a page's call.
pub(super) async fn serve(visit: &Visit, action: Action) -> HandlerResult {
    let site = &visit.site;
    let origin = visit.own_origin();
    match action {
        Action::SegmentSettings => {
            let (protocol, host) = origin.split_once("://").unwrap_or_default();
            let own = json!({"apiKey": site.body.site_key, "apiHost": format!("{host}/v1"), "protocol": protocol});
            // Without a sample rate of 0, the SDK reports its usage to Segment's own host.
            Ok(json_ok(&json!({"integrations": {"Segment.io": own}, "metrics": {"sampleRate": 0}})))
        }
        Action::RudderSettings => {
            let key = &site.body.site_key;
            let source =
                json!({"id": key, "name": key, "enabled": true, "workspaceId": key, "config": {}, "destinations": []});
            Ok(json_ok(&json!({"source": source})))
        }
        Action::Batch | Action::Single(_) => {
            visit.admitted.clone()?;
            Sender { ctx: &visit.ctx, page: Some(visit) }.receive(action).await
        }
    }
}
