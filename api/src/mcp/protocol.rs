//! The JSON-RPC messages of a server that has only tools, and no sessions (modelcontextprotocol.io/specification).
//!
//! Until version 2025-11-25, a client begins with `initialize`. From 2026-07-28 on, each request names its version in
//! `params._meta`, and repeats its version, method and tool in headers.

use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde_json::{Map, Value, json};

use crate::problem::Problem;
use crate::response::json_ok;

/// The versions that begin with `initialize`, oldest first.
const WITH_HANDSHAKE: [&str; 3] = ["2025-03-26", "2025-06-18", "2025-11-25"];
const STATELESS: &str = "2026-07-28";
const VERSION_HEADER: &str = "MCP-Protocol-Version";
const META_VERSION: &str = "io.modelcontextprotocol/protocolVersion";
const META_CAPABILITIES: &str = "io.modelcontextprotocol/clientCapabilities";

const METHOD_NOT_FOUND: i32 = -32601;
const INVALID_PARAMS: i32 = -32602;
const HEADER_MISMATCH: i32 = -32020;
const UNSUPPORTED_VERSION: i32 = -32022;

const INSTRUCTIONS: &str = "Proffer chooses the best offers for a customer. You can draft changes to its catalog of \
    offers and rules, but only a person can approve and publish them. Your API key's roles determine your tools.";

/// A message that needs an answer.
pub(super) struct Message {
    id: Value,
    method: String,
    params: Value,
}

/// The action that a message asks for.
pub(super) enum Action {
    /// Send this result.
    Answer(Value),
    ListTools,
    CallTool {
        name: String,
        arguments: Map<String, Value>,
    },
}

/// A JSON-RPC error, with its HTTP status.
pub(super) struct Failure(StatusCode, Value);

impl Failure {
    fn new(status: StatusCode, code: i32, message: &str) -> Self {
        Failure(status, json!({"code": code, "message": message}))
    }

    pub(super) fn invalid_params(message: &str) -> Self {
        Failure::new(StatusCode::OK, INVALID_PARAMS, message)
    }
}

impl Message {
    /// Reads a JSON-RPC message. Returns `None` for a notification or a response, which get no answer.
    ///
    /// # Errors
    /// The value is no JSON-RPC message.
    pub(super) fn read(mut value: Value) -> Result<Option<Self>, Problem> {
        if value["jsonrpc"] != "2.0" {
            return Err(Problem::invalid("", "the body must be a single JSON-RPC 2.0 message"));
        }
        let is_response = value.get("result").or(value.get("error")).is_some();
        match (value.get("id").cloned(), value["method"].take()) {
            (Some(id @ (Value::String(_) | Value::Number(_))), Value::String(method)) => {
                Ok(Some(Message { id, method, params: value["params"].take() }))
            }
            (None, Value::String(_)) => Ok(None),
            (_, Value::Null) if is_response => Ok(None),
            _ => Err(Problem::invalid(
                "",
                "the JSON-RPC message must have a method, and its id must be a string or a number",
            )),
        }
    }

    pub(super) fn is_tool_call(&self) -> bool {
        self.method == "tools/call"
    }

    /// Checks the message's version and headers, and returns what it asks for.
    pub(super) fn action(&self, headers: &HeaderMap) -> Result<Action, Failure> {
        let is_stateless = self.is_stateless(headers)?;
        let server = json!({"name": "proffer", "version": env!("CARGO_PKG_VERSION")});
        let mut about = json!({"capabilities": {"tools": {}}, "instructions": INSTRUCTIONS});

        Ok(match (&*self.method, is_stateless) {
            ("initialize", false) => {
                let asked = WITH_HANDSHAKE.iter().find(|version| self.params["protocolVersion"] == **version);
                (about["protocolVersion"], about["serverInfo"]) = (json!(asked.or(WITH_HANDSHAKE.last())), server);
                Action::Answer(about)
            }
            ("server/discover", true) => {
                about["supportedVersions"] = supported_versions();
                about["_meta"] = json!({"io.modelcontextprotocol/serverInfo": server});
                Action::Answer(uncached(about))
            }
            ("ping", false) => Action::Answer(json!({})),
            // The conformance tests ask every server for these lists.
            ("resources/list", _) => Action::Answer(uncached(json!({"resources": []}))),
            ("resources/templates/list", _) => Action::Answer(uncached(json!({"resourceTemplates": []}))),
            ("tools/list", _) => Action::ListTools,
            ("tools/call", _) => match (self.params["name"].as_str(), &self.params["arguments"]) {
                (Some(name), arguments @ (Value::Null | Value::Object(_))) => Action::CallTool {
                    name: name.to_owned(),
                    arguments: arguments.as_object().cloned().unwrap_or_default(),
                },
                _ => {
                    return Err(Failure::invalid_params(
                        "tools/call requires a string in params.name and an object in params.arguments",
                    ));
                }
            },
            (method, _) => {
                let status = if is_stateless { StatusCode::NOT_FOUND } else { StatusCode::OK };
                return Err(Failure::new(
                    status,
                    METHOD_NOT_FOUND,
                    &format!("the method {method:?} is not supported; use tools/list and tools/call"),
                ));
            }
        })
    }

    /// Returns true if the message has the version without a handshake. Fails if its headers contradict it, because a
    /// gateway may have admitted the message by its headers.
    fn is_stateless(&self, headers: &HeaderMap) -> Result<bool, Failure> {
        let meta = &self.params["_meta"];
        let bad = StatusCode::BAD_REQUEST;

        let check = |header: &str, expected: &str, is_required: bool| {
            let is_missing = is_required && !headers.contains_key(header);
            match is_missing || headers.get_all(header).iter().any(|given| given != expected) {
                true => Err(Failure::new(bad, HEADER_MISMATCH, &format!("the header {header} must be {expected:?}"))),
                false => Ok(()),
            }
        };

        let in_header = headers.get(VERSION_HEADER).map(|given| String::from_utf8_lossy(given.as_bytes()));
        let in_meta = meta[META_VERSION].as_str();
        in_meta.map_or(Ok(()), |version| check(VERSION_HEADER, version, true))?;
        let is_stateless = in_header.as_deref() == Some(STATELESS);

        // `initialize` negotiates its own version.
        let is_unknown = |given: &&str| !is_stateless && !WITH_HANDSHAKE.contains(given) && self.method != "initialize";
        if let Some(requested) = in_header.as_deref().filter(is_unknown) {
            let mut failure = Failure::new(
                bad,
                UNSUPPORTED_VERSION,
                "this MCP protocol version is not supported; use a version from data.supported",
            );
            failure.1["data"] = json!({"requested": requested, "supported": supported_versions()});
            return Err(failure);
        }

        if is_stateless && (in_meta.is_none() || !meta[META_CAPABILITIES].is_object()) {
            let message = format!("params._meta must contain {META_VERSION} and {META_CAPABILITIES}");
            return Err(Failure::new(bad, INVALID_PARAMS, &message));
        }

        check("Mcp-Method", &self.method, is_stateless)?;
        let tool = self.params["name"].as_str().filter(|_| self.is_tool_call());
        tool.map_or(Ok(()), |name| check("Mcp-Name", name, is_stateless))?;
        Ok(is_stateless)
    }

    /// Builds the response to the message.
    pub(super) fn answer(&self, result: Result<Value, Failure>) -> Response {
        let (status, member, content) = match result {
            Ok(result) => (StatusCode::OK, "result", result),
            Err(Failure(status, error)) => (status, "error", error),
        };
        let mut response = json_ok(&json!({"jsonrpc": "2.0", "id": self.id, member: content}));
        *response.status_mut() = status;
        response
    }
}

fn supported_versions() -> Value {
    WITH_HANDSHAKE.into_iter().chain([STATELESS]).collect()
}

/// Marks a result as complete and not to be cached, because it depends on the caller's key. Older clients ignore the marks.
pub(super) fn uncached(mut result: Value) -> Value {
    (result["resultType"], result["ttlMs"], result["cacheScope"]) = (json!("complete"), json!(0), json!("private"));
    result
}
