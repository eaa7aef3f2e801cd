//! `POST /mcp`: tools for AI agents, by the Model Context Protocol (docs/adr/0069).
//!
//! The endpoint keeps no session. This file admits a message, `rmcp` speaks the protocol, and each tool call becomes
//! a request to an ordinary route, with the caller's credentials. A tool can therefore do nothing that its route refuses.

mod call;
mod tools;

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{IntoResponse, Response};
use proffer_cluster::catalog::keyring::Identity;
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, Implementation, ListPromptsRequestMethod, ListPromptsResult,
    ListToolsResult, PaginatedRequestParams, ServerCapabilities, ServerConfig,
};
use rmcp::service::RequestContext;
use rmcp::transport::streamable_http_server::session::never::NeverSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use rmcp::{ErrorData, RoleServer, ServerHandler};
use serde_json::json;
use tokio::time::{Instant, timeout, timeout_at};
use tower::util::BoxCloneSyncService;

pub(crate) use self::call::ToolCall;
use self::tools::TOOLS;
use crate::auth::access::{ANY_ROLE, Route, route};
use crate::context::app::App;
use crate::context::request::{HandlerResult, discard, read_body};
use crate::gate::{admit, knows_no_keys, waits_to_be_asked};
use crate::limits::{
    BUSY_PAUSE, DISCARD_TIMEOUT, MCP_BODY_BYTES_MAX, MCP_DEPTH_MAX, SMALL_ANSWER_BYTES, SMALL_BODY_BYTES,
};
use crate::problem::Problem;
use crate::response::{Pause, json_ok};
use crate::wire::value::{self, Json};

/// The path of the endpoint.
pub(crate) const PATH: &str = "/mcp";

/// The route whose rules admit a message. It needs no lease, so that a tool's own route reports an outage, as a result.
const ROUTE: Route = Route { works_without_lease: true, ..route("POST", "/api/v1/whoami", ANY_ROLE) };

const INSTRUCTIONS: &str = "Proffer chooses the best offers for a customer. You can draft changes to its catalog of \
    offers and rules, but only a person can approve and publish them. Your API key's roles determine your tools.";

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
    let (expects, deadline) = (waits_to_be_asked(&parts), Instant::now() + app.config.request_timeout);
    let response = if !parts.headers.get_all(header::ORIGIN).iter().all(|origin| is_loopback(origin.as_bytes())) {
        Problem::Forbidden("only a web page on localhost may call /mcp".to_owned()).into_response()
    } else if parts.method != Method::POST {
        ([(header::ALLOW, "POST")], Problem::MethodNotAllowed).into_response()
    } else {
        let received = match over_rate {
            Some(problem) => Ok(Err(problem)),
            None => timeout_at(deadline, receive(app, &parts.headers, &mut body, deadline)).await,
        };
        match received.unwrap_or(Err(Problem::Timeout)) {
            Ok((caller, message)) => serve(app, api, caller, parts, message).await.into_response(),
            Err(problem @ Problem::Busy { .. }) => refuse_busy(problem, &parts.headers, &mut body).await,
            Err(problem) => problem.into_response(),
        }
    };
    discard(app, expects, &mut body).await;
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
) -> Result<(Arc<Identity>, Bytes), Problem> {
    if knows_no_keys(&app.handle) {
        app.handle.leased(deadline).await?;
    }
    let caller = admit(app, &ROUTE, headers)?;
    let _ticket = app.fairness.admit(&caller.tenant, &ROUTE, headers)?;
    let message = read_body(headers, body, MCP_BODY_BYTES_MAX).await?;
    // The parser of `rmcp` would round a long number, and keep the last of two members with one name.
    value::read_nested(&message, MCP_DEPTH_MAX)?;
    Ok((caller, message))
}

/// Refuses a message that exceeds a limit on load. A small tool call gets the refusal as its result, because clients
/// hide the body of a 429 from the agent.
async fn refuse_busy(problem: Problem, headers: &HeaderMap, body: &mut Body) -> Response {
    let bytes = timeout(DISCARD_TIMEOUT, read_body(headers, body, SMALL_BODY_BYTES)).await;
    let message = bytes.ok().and_then(|bytes| value::read(&bytes.ok()?).ok()).unwrap_or_default();
    let member = |name: &str| message.as_map()?.get(name);
    let mut response = match (member("method").and_then(|method| method.as_text()), member("id")) {
        (Some("tools/call"), Some(id)) => {
            json_ok(&json!({"jsonrpc": "2.0", "id": Json(id), "result": call::refusal(&problem.document())}))
        }
        _ => problem.into_response(),
    };
    response.extensions_mut().insert(Pause(BUSY_PAUSE));
    response
}

/// Answers an admitted message.
async fn serve(app: &App, api: Api, caller: Arc<Identity>, parts: Parts, message: Bytes) -> HandlerResult {
    let server = Server { api, caller: Arc::clone(&caller), headers: parts.headers.clone() };
    let config = StreamableHttpServerConfig::default().with_legacy_session_mode(false).with_json_response(true);
    // A service remembers every tool name that it was asked for, so none outlives its message.
    let sessions = Arc::new(NeverSessionManager::default());
    let service = StreamableHttpService::new(move || Ok(server.clone()), sessions, config.disable_allowed_hosts());
    let response = service.handle(Request::from_parts(parts, Body::from(message))).await.map(Body::new);
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|given| given == "application/json");
    if response.status().is_server_error() {
        Err(Problem::Internal)
    } else if response.status().is_client_error() && !is_json {
        let text = to_bytes(response.into_body(), SMALL_ANSWER_BYTES).await.unwrap_or_default();
        Err(Problem::invalid("", String::from_utf8_lossy(&text)))
    } else if response.size_hint().lower() > SMALL_ANSWER_BYTES as u64 {
        Ok(app.fairness.count_unread(&caller, response).await)
    } else {
        Ok(response)
    }
}

/// The MCP server for one message.
#[derive(Clone)]
struct Server {
    api: Api,
    caller: Arc<Identity>,
    /// The headers of the message, with the caller's credentials.
    headers: HeaderMap,
}

impl ServerHandler for Server {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().build())
            .with_server_info(Implementation::new("proffer", env!("CARGO_PKG_VERSION")))
            .with_instructions(INSTRUCTIONS)
    }

    /// The default is an empty list, which the conformance tests forbid to a server that declares no prompts.
    async fn list_prompts(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListPromptsResult, ErrorData> {
        Err(ErrorData::method_not_found::<ListPromptsRequestMethod>())
    }

    async fn list_tools(
        &self,
        _: Option<PaginatedRequestParams>,
        _: RequestContext<RoleServer>,
    ) -> Result<ListToolsResult, ErrorData> {
        let usable = TOOLS.iter().filter(|tool| tool.route(self.api.routes).permits(&self.caller.roles));
        Ok(ListToolsResult::with_all_items(usable.map(|tool| tool.describe(self.api.routes)).collect()))
    }

    async fn call_tool(
        &self,
        request: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        let unknown = || ErrorData::invalid_params(format!("no tool is named {:?}", request.name), None);
        let tool = TOOLS.iter().find(|tool| tool.name == request.name).ok_or_else(unknown)?;
        let running = call::run(&self.api, tool, request.arguments.unwrap_or_default(), &self.headers);
        let result = context.ct.run_until_cancelled(Box::pin(running)).await;
        result.map(Into::into).ok_or_else(|| ErrorData::internal_error("the client has disconnected", None))
    }
}
