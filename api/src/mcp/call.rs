//! Turns a tool call into a request to the tool's route, and the response into the tool's result.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proffer_engine::fields::fault::Faults;
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use tower::ServiceExt;

use super::Api;
use super::tools::{IDEMPOTENCY_KEY, Tool};
use crate::auth::access::Route;
use crate::limits::{BULK_TIMEOUT, MCP_RESULT_BYTES_MAX};
use crate::problem::{Document, Problem};
use crate::wire::value::Opaque;

/// The only headers of a message that reach a route.
const FORWARDED: [&str; 7] = [
    "x-api-key",
    "authorization",
    "x-tenant-id",
    "x-request-id",
    "x-min-catalog-revision",
    "traceparent",
    "tracestate",
];

/// The largest response that a tool reads. That of a change set repeats the arguments, and adds their effects.
const RESPONSE_BYTES_MAX: usize = 4 * MCP_RESULT_BYTES_MAX;

/// A request extension that marks the request of a tool. The client's rate limits have already counted its message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ToolCall;

/// Calls the tool's route with the credentials in `headers`. Every failure is a result that the agent can read.
pub(super) async fn run(api: &Api, tool: &Tool, arguments: Map<String, Value>, headers: &HeaderMap) -> Value {
    let calling = async {
        let request = request_of(tool, tool.route(api.routes), arguments, headers)?;
        let Ok(response) = api.service.clone().oneshot(request).await;
        timeout(BULK_TIMEOUT, result_of(response)).await.unwrap_or(Err(Problem::Timeout))
    };
    calling.await.unwrap_or_else(|problem| refusal(&problem.document()))
}

/// Builds a route's request. The method and the path are constants: arguments reach only the query, the body and the key.
fn request_of(
    tool: &Tool,
    route: &Route,
    arguments: Map<String, Value>,
    headers: &HeaderMap,
) -> Result<Request, Problem> {
    let mut request = Request::builder().method(route.method).extension(ToolCall);
    let mut query = Vec::new();
    let mut members = Map::new();
    let mut faults = Faults::new();

    if route.contract.keyed {
        match arguments.get(IDEMPOTENCY_KEY).and_then(Value::as_str).map(HeaderValue::from_str) {
            Some(Ok(key)) => request = request.header("idempotency-key", key),
            _ => faults.add_at(
                IDEMPOTENCY_KEY,
                "is required, and must be a string of printable characters, such as a new UUID",
            ),
        }
    }

    for (name, value) in arguments {
        if !tool.arguments.contains(&name.as_str()) {
            faults.add_at(&name, format!("unknown argument; this tool accepts {}", tool.arguments.join(", ")));
        } else if value.is_null() || name == IDEMPOTENCY_KEY {
            continue;
        } else if !route.contract.query.contains(&name.as_str()) {
            members.insert(name, value);
        } else if value.is_array() || value.is_object() {
            faults.add_at(&name, "must be a string, a number or a boolean");
        } else {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            query.push(format!("{name}={}", utf8_percent_encode(&text, NON_ALPHANUMERIC)));
        }
    }
    Problem::check(faults)?;

    for name in FORWARDED {
        request = headers.get_all(name).iter().fold(request, |request, value| request.header(name, value));
    }
    let body = if route.method == "GET" { String::new() } else { Value::Object(members).to_string() };
    let request = request.uri(format!("{}?{}", route.path, query.join("&"))).header(header::CONTENT_LENGTH, body.len());
    request.body(Body::from(body)).map_err(|_| Problem::invalid("", "an argument is too long for a URL; shorten it"))
}

/// Reads a route's response. Of a stream of lines only the last counts, which is the report or the problem.
async fn result_of(response: Response) -> Result<Value, Problem> {
    let is_success = response.status().is_success();
    let too_large = || {
        let ending = if is_success { "succeeded" } else { "failed" };
        error(format!("The call {ending}, but its result exceeds {MCP_RESULT_BYTES_MAX} bytes. Request less data."))
    };
    let Ok(bytes) = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await else {
        return Ok(too_large());
    };

    let last = bytes.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    let Opaque(mut answer) = serde_json::from_slice(last).map_err(|_| Problem::Internal)?;

    if bytes.len() > MCP_RESULT_BYTES_MAX {
        // A change set is stored by now, so the agent needs its id and summary.
        if answer.get("changeCount").is_some() {
            answer["changes"] = Value::Null;
            answer["effects"] = Value::Null;
        }
        if answer.to_string().len() > MCP_RESULT_BYTES_MAX {
            return Ok(too_large());
        }
    }

    // The routes of codes refuse with status 200.
    if answer["valid"] == false {
        let [reason, message] = ["reason", "message"].map(|name| answer[name].as_str().unwrap_or_default());
        return Ok(error(format!("The code is refused: {reason}\n{message}")));
    }

    let problem = match (is_success, answer["type"] == "brokenOff") {
        (true, false) => return Ok(success(&answer)),
        (true, true) => answer["problem"].take(),
        (false, _) => answer,
    };
    Ok(refusal(&serde_json::from_value(problem).map_err(|_| Problem::Internal)?))
}

/// Describes a problem to an agent: each faulty argument, and whether to repeat the call.
pub(super) fn refusal(problem: &Document) -> Value {
    let mut lines = vec![problem.title.to_string()];
    if problem.errors.is_empty() {
        lines.push(problem.detail.clone());
    }
    for fault in &problem.errors {
        let pointer = fault.pointer.strip_prefix("/query").unwrap_or(&fault.pointer);
        let argument = if pointer == "/headers/Idempotency-Key" { IDEMPOTENCY_KEY } else { pointer };
        lines.push(
            format!("{}: {}", argument.trim_start_matches('/'), fault.detail).trim_start_matches(": ").to_owned(),
        );
    }
    let is_applied = problem.outcome == "applied";
    if is_applied {
        lines.push("The call took effect.".to_owned());
    } else if problem.outcome != "notApplied" {
        lines.push("The call may have taken effect.".to_owned());
    }
    if problem.retryable && !is_applied {
        lines.push("Wait a moment, then repeat the call with the same arguments.".to_owned());
    }
    error(lines.join("\n"))
}

/// Builds a result that has the answer twice: as data, and as text for clients that read only that.
fn success(answer: &Value) -> Value {
    let content = json!([{"type": "text", "text": answer.to_string()}]);
    json!({"resultType": "complete", "content": content, "structuredContent": answer, "isError": false})
}

/// Builds a failed result. It has no `structuredContent`, with which some clients throw and lose the text.
fn error(text: String) -> Value {
    json!({"resultType": "complete", "content": [{"type": "text", "text": text}], "isError": true})
}
