//! `POST /mcp`: tools for AI agents, by the Model Context Protocol (docs/adr/0069).
//!
//! The endpoint keeps no session. This file admits a message, `protocol` reads it, and each tool call becomes
//! a request to an ordinary route, with the caller's credentials. A tool can therefore do nothing that its route refuses.

mod call;
mod protocol;
mod tools;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use proffer_cluster::catalog::keyring::Identity;
use serde_json::json;
use tokio::time::{Instant, timeout, timeout_at};
use tower::util::BoxCloneSyncService;

pub(crate) use self::call::ToolCall;
use self::protocol::{Action, Failure, Message, uncached};
use self::tools::TOOLS;
use crate::auth::access::{ANY_ROLE, Route, route};
use crate::context::app::App;
use crate::context::request::{discard, read_body};
use crate::gate::{admit, expects_continue, knows_no_keys};
use crate::limits::{
    BUSY_PAUSE, DISCARD_TIMEOUT, MCP_BODY_BYTES_MAX, MCP_DEPTH_MAX, SMALL_ANSWER_BYTES, SMALL_BODY_BYTES,
};
use crate::problem::Problem;
use crate::response::Pause;
use crate::wire::value::{self, Json};

/// The path of the endpoint.
pub(crate) const PATH: &str = "/mcp";

/// The route whose rules admit a message. It needs no lease, so that a tool's own route reports an outage, as a result.
const ROUTE: Route = Route { works_without_lease: true, ..route("POST", "/api/v1/whoami", ANY_ROLE) };

/// The HTTP API that the tools call.
#[derive(Clone)]
pub(crate) struct Api {
    /// Answers a request as the node answers its clients.
    pub(crate) service: BoxCloneSyncService<Request, Response, Infallible>,
    /// The routes of `service`.
    pub(crate) routes: &'static [Route],
}

/// Answers a request to [`PATH`]. `over_rate` is the refusal of the client's rate limit, if there is one.
pub(crate) async fn answer(app: &App, api: Api, request: Request, over_rate: Option<Problem>) -> Response {
    let (parts, mut body) = request.into_parts();
    let has_expect_continue = expects_continue(&parts);
    let deadline = Instant::now() + app.config.request_timeout;
    let response = if !parts.headers.get_all(header::ORIGIN).iter().all(|origin| is_loopback(origin.as_bytes())) {
        Problem::Forbidden(
            "only a web page on localhost may call /mcp; use an MCP client that sends no Origin header".to_owned(),
        )
        .into_response()
    } else if parts.method != Method::POST {
        ([(header::ALLOW, "POST")], Problem::MethodNotAllowed("POST".to_owned())).into_response()
    } else {
        let received = match over_rate {
            Some(problem) => Ok(Err(problem)),
            None => timeout_at(deadline, receive(app, &parts.headers, &mut body, deadline)).await,
        };
        match received.unwrap_or(Err(Problem::Timeout)) {
            Ok((caller, Some(message))) => serve(app, &api, &caller, &parts.headers, message).await,
            Ok((_, None)) => StatusCode::ACCEPTED.into_response(),
            Err(problem @ Problem::Busy { .. }) => refuse_busy(problem, &parts.headers, &mut body).await,
            Err(problem) => problem.into_response(),
        }
    };
    discard(app, has_expect_continue, &mut body).await;
    response
}

/// Returns true if `origin` is a page on the browser's own machine. Comparing it with `Host` would not stop DNS rebinding.
fn is_loopback(origin: &[u8]) -> bool {
    Uri::try_from(origin).is_ok_and(|origin| matches!(origin.host(), Some("localhost" | "127.0.0.1" | "[::1]")))
}

/// Authenticates the caller, and reads the message within the tenant's share of the node.
async fn receive(
    app: &App,
    headers: &HeaderMap,
    body: &mut Body,
    deadline: Instant,
) -> Result<(Arc<Identity>, Option<Message>), Problem> {
    if knows_no_keys(&app.handle) {
        app.handle.leased(deadline).await?;
    }
    let caller = admit(app, &ROUTE, headers)?;
    let _ticket = app.fairness.admit(&caller.tenant, &ROUTE, headers)?;
    Ok((caller, read(&read_body(headers, body, MCP_BODY_BYTES_MAX).await?)?))
}

/// Reads a message; `None` if it needs no answer.
fn read(bytes: &[u8]) -> Result<Option<Message>, Problem> {
    // `serde_json` alone would round a long number, and keep the last of two fields with one name.
    Message::read(json!(Json(&value::read_nested(bytes, MCP_DEPTH_MAX)?)))
}

/// Refuses a message that exceeds a limit on load. A small tool call gets the refusal as its result, because clients
/// hide the body of a 429 from the agent.
async fn refuse_busy(problem: Problem, headers: &HeaderMap, body: &mut Body) -> Response {
    let bytes = timeout(DISCARD_TIMEOUT, read_body(headers, body, SMALL_BODY_BYTES)).await;
    let mut response = match bytes.ok().and_then(|bytes| read(&bytes.ok()?).ok()?).filter(Message::is_tool_call) {
        Some(message) => message.answer(Ok(call::refusal(&problem.document()))),
        None => problem.into_response(),
    };
    response.extensions_mut().insert(Pause(BUSY_PAUSE));
    response
}

/// Answers an admitted message.
async fn serve(app: &App, api: &Api, caller: &Arc<Identity>, headers: &HeaderMap, message: Message) -> Response {
    let result = match message.action(headers) {
        Ok(Action::Answer(result)) => Ok(result),
        Ok(Action::ListTools) => {
            let usable = TOOLS.iter().filter(|tool| tool.route(api.routes).permits(&caller.roles));
            Ok(uncached(json!({"tools": usable.map(|tool| tool.describe(api.routes)).collect::<Vec<_>>()})))
        }
        Ok(Action::CallTool { name, arguments }) => match TOOLS.iter().find(|tool| tool.name == name) {
            Some(tool) => Ok(Box::pin(call::run(api, tool, arguments, headers)).await),
            None => Err(Failure::invalid_params(&format!(
                "no tool is named {name:?}; call tools/list for the available tools"
            ))),
        },
        Err(failure) => Err(failure),
    };
    let response = message.answer(result);
    if response.size_hint().lower() > SMALL_ANSWER_BYTES as u64 {
        return app.fairness.count_unread(caller, response).await;
    }
    response
}
