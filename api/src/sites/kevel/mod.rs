//! The routes that Kevel's decision SDK calls (docs/reference/sites.md, docs/reference/sdk-behaviors.md).

mod decisions;
mod pixels;
mod request;
mod users;

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Method};
use proffer_engine::value::Value;

pub(super) use self::pixels::Pixel;
use self::users::UserCall;
use crate::context::request::HandlerResult;
use crate::problem::Problem;
use crate::sites::json::Lenient;
use crate::sites::visit::Visit;
use crate::wire::value;

/// The header in which the SDK sends an API key to ask for an explanation.
const EXPLAIN: &str = "x-adzerk-explain";

/// The Kevel endpoint that the path names, after an optional prefix `/kevel/{siteKey}`.
pub(super) enum Action {
    Decide,
    Pixel(Pixel),
    User(UserCall),
}

impl Action {
    pub(super) fn of(parts: &[&str]) -> Option<Self> {
        match parts {
            ["api", "v2"] => Some(Action::Decide),
            ["udb", _network, call @ ..] => UserCall::of(call).map(Action::User),
            [name] => Pixel::parse(name).map(Action::Pixel),
            _ => None,
        }
    }

    pub(super) fn method(&self) -> Method {
        match self {
            Action::Decide => Method::POST,
            Action::Pixel(_) => Method::GET,
            Action::User(call) => call.method(),
        }
    }
}

/// Returns the API key that Kevel's server SDK sends, either as a plain header value or inside a JSON header value.
pub(super) fn api_key(headers: &HeaderMap) -> Option<HeaderValue> {
    let names = ["x-adzerk-apikey", "x-kevel-apikey", EXPLAIN];
    let shown = names.into_iter().find_map(|name| headers.get(name).filter(|key| !key.is_empty()))?;
    let inner = value::read(shown.as_bytes()).ok().and_then(|options| options.at("apiKey").as_text()?.parse().ok());
    inner.or_else(|| Some(shown.clone()))
}

/// Returns the `networkId` of a Kevel decision request. Proffer uses it as the `siteKey`.
pub(super) fn network(body: &Value) -> Result<Arc<str>, Problem> {
    let mut networks = body.at("placements").items().iter().filter_map(|placement| placement.at("networkId").as_id());
    let advice = "is required, unless the SDK's host ends with /kevel/{siteKey}; set it to the siteKey of your site, \
                  which GET /api/v1/sites lists";
    networks.next().ok_or_else(|| Problem::invalid("/placements/0/networkId", advice))
}

/// Returns a decision request's `enableBotFiltering`. The SDKs set it in a browser, and clear it on a server.
pub(super) fn bot_filtering(body: &Value) -> Option<bool> {
    if let Value::Bool(is_enabled) = body.at("enableBotFiltering") { Some(*is_enabled) } else { None }
}

pub(super) async fn serve(visit: &Visit, action: Action, body: &Value) -> HandlerResult {
    match action {
        Action::Decide => decisions::decide(visit, body).await,
        Action::Pixel(pixel) => pixels::fire(visit, pixel).await,
        Action::User(call) => users::serve(visit, call, body).await,
    }
}
