//! Problem documents (RFC 9457). One enum lists every error of the HTTP interface.
//!
//! Invariant: no response with a status of 400 or more leaves this crate without a problem document.

use std::borrow::Cow;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proffer_cluster::{Error, Outcome};
use proffer_engine::catalog::Refusal;
use proffer_engine::fields::fault::{Fault, Faults};
use proffer_engine::profile::ledger::contribution::OrderError;
use serde::{Deserialize, Serialize};

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq)]
pub enum Problem {
    /// The body is not JSON, or breaks a limit of its shape.
    Malformed {
        /// The line of the error in the body, counted from 1.
        line: usize,
        /// The column of the error in its line, counted from 1.
        column: usize,
        /// Description of the error at that position.
        message: String,
    },
    /// The body, the query or a header is invalid. Holds every fault that was found.
    Invalid(Vec<Fault>),
    /// Some lines of a bulk body are invalid, so nothing was stored.
    InvalidLines {
        /// The first invalid lines, each with its errors.
        lines: Vec<BadLine>,
        /// Total number of invalid lines.
        count: usize,
        /// The faults that belong to no line, such as a deletion that a prune cannot make.
        others: Vec<Fault>,
    },
    /// The request has no valid API key or token. Holds the reason.
    Unauthenticated(&'static str),
    /// The caller's roles do not allow the request.
    Forbidden(String),
    /// The route or the entity does not exist.
    NotFound(String),
    /// The route exists, but not with this method. Holds the allowed methods, separated by commas.
    MethodNotAllowed(String),
    /// The request is valid, but conflicts with the stored state.
    Conflict {
        /// Description of the conflict.
        message: String,
        /// The fields of the body that cause the conflict, if any.
        faults: Vec<Fault>,
    },
    /// The tenant has reached a storage quota, and retrying later will not help.
    QuotaExceeded(String),
    /// The request needs more evaluation steps than its work budget allows.
    OverBudget(String),
    /// The idempotency key was already used with a different request body.
    KeyReused,
    /// The `recommendationId` has expired; nothing was recorded. Holds the cause and the remedy.
    Expired(&'static str),
    /// The entity's revision differs from the one in `If-Match`.
    RevisionMismatch(String),
    /// The body exceeds the route's size limit.
    TooLarge {
        /// The route's maximum body size, in bytes.
        limit: usize,
    },
    /// The route does not accept the body's content type.
    UnsupportedMediaType {
        /// The header that names the unsupported format.
        header: &'static str,
        /// The accepted values of the header.
        accepted: &'static str,
    },
    /// The node is overloaded, or the caller exceeded a limit.
    Busy {
        /// Description of the resource that is full.
        message: String,
        /// Suggested delay before a retry, in milliseconds.
        retry_after_ms: u64,
    },
    /// The node temporarily cannot handle the request.
    Unavailable {
        /// The reason why the node is unavailable.
        message: String,
        /// Suggested delay before a retry, in milliseconds.
        retry_after_ms: u64,
        /// The effect of the failed call: applied, not applied or unknown.
        outcome: Outcome,
    },
    /// Only a part of a bulk write was applied.
    Partial {
        /// The error that stopped the write. It determines the status, and whether a retry may succeed.
        cause: Box<Problem>,
        /// Number of items known to be applied.
        applied: usize,
        /// Number of items in the request.
        asked: usize,
        /// The first refused lines, each with its errors.
        lines: Vec<BadLine>,
        /// The parts of an import that were stored completely, such as its opt-outs.
        stored: Vec<String>,
    },
    /// The request exceeded its time limit.
    Timeout,
    /// The response is too large to be sent from one node to another.
    AnswerTooLarge,
    /// A bug in Proffer.
    Internal,
}

/// An invalid line of a bulk body, with its errors.
#[derive(Clone, Debug, PartialEq, schemars::JsonSchema, Serialize, Deserialize)]
pub struct BadLine {
    /// The entity kind of the line, if the body contains several kinds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The line number, counted from 1.
    pub line: usize,
    /// The errors in the line.
    pub errors: Vec<FaultDocument>,
}

/// One validation error, with its location in the request.
#[derive(Clone, Debug, PartialEq, schemars::JsonSchema, Serialize, Deserialize)]
pub struct FaultDocument {
    /// JSON pointer (RFC 6901) to the error in the body. It starts with `/query` or `/headers` for errors there.
    pub pointer: String,
    /// A sentence that describes the error.
    pub detail: String,
}

impl From<Fault> for FaultDocument {
    fn from(fault: Fault) -> Self {
        FaultDocument { pointer: fault.pointer, detail: fault.message }
    }
}

impl Problem {
    /// Builds a validation problem with a single fault at `pointer`.
    pub fn invalid(pointer: &str, message: impl Into<String>) -> Self {
        Problem::Invalid(vec![Fault { pointer: pointer.to_owned(), message: message.into() }])
    }

    /// Succeeds if `faults` is empty.
    pub(crate) fn check(faults: Faults) -> Result<(), Self> {
        if faults.is_empty() { Ok(()) } else { Err(Problem::Invalid(faults.into_vec())) }
    }

    /// Replaces the JSON pointer of each fault of a validation problem. Other problems stay as they are.
    pub(crate) fn map_pointers(self, moved: impl Fn(&str) -> String) -> Self {
        let Problem::Invalid(faults) = self else { return self };
        Problem::Invalid(faults.into_iter().map(|fault| Fault { pointer: moved(&fault.pointer), ..fault }).collect())
    }

    /// Builds a 404 for a missing entity or route.
    pub fn not_found(what: impl std::fmt::Display) -> Self {
        Problem::NotFound(format!("{what} does not exist"))
    }

    /// Returns the problem for a path that matches no route.
    pub fn unknown_route(path: &str) -> Self {
        Problem::NotFound(format!("the route {path} does not exist; /api/v1/docs lists the API's routes"))
    }

    /// Converts the problem to a list of faults, to report it for one line of a bulk body.
    pub fn into_faults(self) -> Vec<Fault> {
        let detail = self.detail();
        if let Problem::Invalid(faults) | Problem::Conflict { faults, .. } = self
            && !faults.is_empty()
        {
            return faults;
        }
        vec![Fault { pointer: String::new(), message: detail }]
    }

    /// Returns the problem's HTTP status.
    pub fn status(&self) -> StatusCode {
        match self {
            Problem::Malformed { .. } | Problem::Invalid(_) | Problem::InvalidLines { .. } => StatusCode::BAD_REQUEST,
            Problem::Unauthenticated(_) => StatusCode::UNAUTHORIZED,
            Problem::Forbidden(_) => StatusCode::FORBIDDEN,
            Problem::NotFound(_) => StatusCode::NOT_FOUND,
            Problem::MethodNotAllowed(_) => StatusCode::METHOD_NOT_ALLOWED,
            Problem::Conflict { .. } | Problem::KeyReused | Problem::QuotaExceeded(_) => StatusCode::CONFLICT,
            Problem::OverBudget(_) => StatusCode::UNPROCESSABLE_ENTITY,
            Problem::Expired(_) => StatusCode::GONE,
            Problem::RevisionMismatch(_) => StatusCode::PRECONDITION_FAILED,
            Problem::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Problem::UnsupportedMediaType { .. } => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Problem::Busy { .. } => StatusCode::TOO_MANY_REQUESTS,
            Problem::Unavailable { .. } | Problem::Timeout => StatusCode::SERVICE_UNAVAILABLE,
            Problem::Partial { cause, .. } => cause.status(),
            Problem::Internal | Problem::AnswerTooLarge => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// Returns the problem's type, as the last segment of its stable URI, and the title of that type.
    fn type_and_title(&self) -> (&'static str, &'static str) {
        match self {
            Problem::Malformed { .. } => ("malformed-json", "Malformed JSON"),
            Problem::Invalid(_) => ("invalid", "Invalid request"),
            Problem::InvalidLines { .. } => ("invalid-lines", "Invalid lines"),
            Problem::Unauthenticated(_) => ("unauthenticated", "Unauthorized"),
            Problem::Forbidden(_) => ("forbidden", "Forbidden"),
            Problem::NotFound(_) => ("not-found", "Not found"),
            Problem::MethodNotAllowed(_) => ("method-not-allowed", "Method not allowed"),
            Problem::Conflict { .. } => ("conflict", "Conflict"),
            Problem::QuotaExceeded(_) => ("quota-exceeded", "Quota exceeded"),
            Problem::OverBudget(_) => ("work-budget-exceeded", "Work budget exceeded"),
            Problem::KeyReused => ("idempotency-key-reused", "Idempotency key reused"),
            Problem::Expired(_) => ("expired", "Recommendation expired"),
            Problem::RevisionMismatch(_) => ("revision-mismatch", "Revision mismatch"),
            Problem::TooLarge { .. } => ("too-large", "Request body too large"),
            Problem::UnsupportedMediaType { .. } => ("unsupported-media-type", "Unsupported media type"),
            Problem::Busy { .. } => ("busy", "Too many requests"),
            Problem::Unavailable { .. } => ("unavailable", "Service unavailable"),
            Problem::Partial { .. } => ("partially-applied", "Partially applied"),
            Problem::Timeout => ("timeout", "Timeout"),
            Problem::AnswerTooLarge => ("answer-too-large", "Response too large"),
            Problem::Internal => ("internal", "Internal server error"),
        }
    }

    /// Returns a sentence that describes this occurrence of the problem.
    pub fn detail(&self) -> String {
        match self {
            Problem::Malformed { line, column, message } => {
                format!("cannot parse the JSON: {message} (line {line}, column {column})")
            }
            Problem::Invalid(faults) => match faults.as_slice() {
                [only] => only.to_string(),
                [first, ..] => format!("{} errors; the first: {first}", faults.len()),
                [] => "the request is invalid".to_owned(),
            },
            Problem::InvalidLines { lines, count, others } => {
                let first = lines.first().and_then(|bad| {
                    let FaultDocument { pointer, detail: message } = bad.errors.first()?.clone();
                    Some(format!("; the first: line {}: {}", bad.line, Fault { pointer, message }))
                });
                let noun = if *count == 1 { "line" } else { "lines" };
                format!(
                    "nothing was stored because of {count} invalid {noun} ({} listed){}{}",
                    lines.len(),
                    first.unwrap_or_default(),
                    others.first().map(|other| format!("; also, {}", other.message)).unwrap_or_default()
                )
            }
            Problem::Unauthenticated(why) => (*why).to_owned(),
            Problem::OverBudget(message) => format!("{message} (nothing was reserved)"),
            Problem::QuotaExceeded(message)
            | Problem::Forbidden(message)
            | Problem::NotFound(message)
            | Problem::RevisionMismatch(message) => message.clone(),
            Problem::MethodNotAllowed(allowed) => {
                format!("this route does not support the request's HTTP method; it allows {allowed}")
            }
            Problem::Conflict { message, .. } => message.clone(),
            Problem::KeyReused => {
                "the idempotency key was already used for a different request; use a new key for each new request"
                    .to_owned()
            }
            Problem::Expired(reason) => format!("nothing was recorded, because {reason}"),
            Problem::TooLarge { limit } => {
                format!("the request body exceeds this route's limit of {limit} bytes; send less data per request")
            }
            Problem::UnsupportedMediaType { header, accepted } => {
                format!("the body's format is not supported; the header {header} must be {accepted}")
            }
            Problem::Busy { message, .. } | Problem::Unavailable { message, .. } => message.clone(),
            Problem::Partial { cause, applied, asked, stored, .. } => {
                let rest = match cause.retryable() {
                    true => "a retry of the whole request applies the rest",
                    false => "once that is resolved, send the request again to apply the rest",
                };
                let detail = format!("{applied} of {asked} applied: {} ({rest})", cause.detail());
                if stored.is_empty() { detail } else { format!("{detail}; stored completely: {}", stored.join(", ")) }
            }
            Problem::Timeout => "the request timed out, and may or may not have taken effect; retry it, with the same \
                idempotency key if it had one"
                .to_owned(),
            Problem::AnswerTooLarge => {
                "the request took effect, but its response is too large to forward between nodes; request less data, \
                 or call the node that leads the customer's shard"
                    .to_owned()
            }
            Problem::Internal => "the request failed because of a bug in Proffer; report it with the response's \
                X-Request-Id header and the node's log"
                .to_owned(),
        }
    }

    /// Returns the cause and the remedy of a server error for the log, unless the cause is unavailability.
    fn failure_advice(&self) -> Option<&'static str> {
        match self {
            Problem::Partial { cause, .. } => cause.failure_advice(),
            Problem::Timeout => {
                Some("it timed out, and the caller can retry; if this repeats, run `proffer cluster doctor`")
            }
            Problem::AnswerTooLarge => {
                Some("its response was too large to forward between nodes; have the caller request less data")
            }
            Problem::Internal => Some("this is a bug in Proffer; report it with the node's log"),
            _ => None,
        }
    }

    /// Returns the effect of the failed request: applied, not applied or unknown.
    pub fn outcome(&self) -> Outcome {
        match self {
            Problem::Unavailable { outcome, .. } => *outcome,
            Problem::Partial { applied: 0, cause, .. } => cause.outcome(),
            Problem::AnswerTooLarge => Outcome::Applied,
            Problem::Partial { .. } => Outcome::Unknown,
            _ if self.status().is_client_error() => Outcome::NotApplied,
            _ => Outcome::Unknown,
        }
    }

    /// Returns the suggested delay before a retry, in milliseconds; `None` if a retry cannot succeed or is needless.
    pub fn retry_after_ms(&self) -> Option<u64> {
        match self {
            Problem::Unavailable { outcome: Outcome::Applied, .. } => None,
            Problem::Busy { retry_after_ms, .. } | Problem::Unavailable { retry_after_ms, .. } => Some(*retry_after_ms),
            Problem::Partial { cause, .. } => cause.retry_after_ms(),
            Problem::Timeout => Some(1_000),
            _ => None,
        }
    }

    /// Returns true if the same request may succeed later.
    pub fn retryable(&self) -> bool {
        self.retry_after_ms().is_some()
    }

    /// Returns the body of the response.
    pub fn document(&self) -> Document {
        let (name, title) = self.type_and_title();
        let mut document = Document {
            type_uri: format!("/problems/{name}"),
            title: title.into(),
            status: self.status().as_u16(),
            detail: self.detail(),
            retryable: self.retryable(),
            outcome: match self.outcome() {
                Outcome::Applied => "applied".into(),
                Outcome::NotApplied => "notApplied".into(),
                Outcome::Unknown => "unknown".into(),
            },
            errors: Vec::new(),
            lines: Vec::new(),
            line: None,
            column: None,
            applied: None,
        };

        match self {
            Problem::Malformed { line, column, .. } => {
                document.line = Some(*line);
                document.column = Some(*column);
            }
            Problem::Invalid(faults) | Problem::Conflict { faults, .. } => {
                document.errors = faults.iter().cloned().map(FaultDocument::from).collect();
            }
            Problem::InvalidLines { lines, others, .. } => {
                document.lines = lines.clone();
                document.errors = others.iter().cloned().map(FaultDocument::from).collect();
            }
            Problem::Partial { applied, lines, .. } => {
                document.applied = Some(*applied);
                document.lines = lines.clone();
            }
            _ => {}
        }
        document
    }
}

/// An error response, as a problem document (RFC 9457).
#[derive(schemars::JsonSchema, Serialize, Deserialize)]
#[schemars(rename = "Problem")]
pub struct Document {
    #[serde(rename = "type")]
    type_uri: String,
    pub(crate) title: Cow<'static, str>,
    status: u16,
    /// A sentence about this occurrence of the problem.
    pub detail: String,
    /// True if the same request may succeed later.
    pub retryable: bool,
    /// The effect of the request: `applied`, `notApplied` or `unknown`.
    #[schemars(extend("enum" = ["applied", "notApplied", "unknown"]))]
    pub outcome: Cow<'static, str>,
    /// The validation errors of the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<FaultDocument>,
    /// The refused lines of a bulk body.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lines: Vec<BadLine>,
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    column: Option<usize>,
    /// Number of items of a bulk write that are known to be applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<usize>,
}

/// A response extension for the log line of a server error: its cause and its remedy.
#[derive(Clone)]
pub(crate) struct FailureAdvice(pub(crate) &'static str);

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.document()).expect("a document of strings and numbers can be written");
        let mut response = (self.status(), Body::from(body)).into_response();
        if let Some(advice) = self.failure_advice() {
            response.extensions_mut().insert(FailureAdvice(advice));
        }

        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(ms) = self.retry_after_ms() {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1_000).max(1)));
        }

        if matches!(self, Problem::Unauthenticated(_)) {
            headers.insert(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("ApiKey realm=\"proffer\", Bearer realm=\"proffer\""),
            );
        }
        response
    }
}

/// Returns the cause in a message, without the remedy that follows its semicolon.
pub(crate) fn without_remedy(message: &str) -> &str {
    message.split_once("; ").map_or(message, |(cause, _)| cause)
}

/// Describes an error for the log. Replaces the advice to retry, because an operator cannot repeat a visitor's call.
pub(crate) fn for_operator(error: &Error) -> String {
    let message = error.to_string();
    let cause = without_remedy(&message);
    match error {
        Error::Moved { .. } => "the profile was merged into another one; have the site use the new id".to_owned(),
        Error::KeysFull => format!("{cause}; this ends by itself when older keys expire"),
        Error::QuotaExceeded(_) => message,
        _ if error.retryable() => format!("{cause}; if this repeats, run `proffer cluster doctor`"),
        _ => message,
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Invalid(faults) => Problem::Invalid(faults),
            Refusal::Forbidden(message) => Problem::Forbidden(message),
            Refusal::NotFound(what) => Problem::not_found(what),
            Refusal::Conflict { message, faults } => Problem::Conflict { message, faults },
            mismatch @ Refusal::RevisionMismatch { .. } => Problem::RevisionMismatch(mismatch.to_string()),
            passing @ (Refusal::Busy | Refusal::Stale) => Problem::Unavailable {
                message: passing.to_string(),
                retry_after_ms: 1_000,
                outcome: Outcome::NotApplied,
            },
        }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        let retry = error.retry_after_ms().unwrap_or(1_000);
        let outcome = error.outcome();

        match error {
            Error::Refused(refusal) => refusal.into(),
            Error::UnknownTenant(_) => Problem::Forbidden(message),
            Error::NotFound(_) | Error::LinkEnded => Problem::NotFound(message),
            Error::Invalid(message) => Problem::invalid("", message),
            Error::Order(OrderError::OtherCurrency(_)) => Problem::invalid("/currency", message),
            Error::Order(_) => Problem::invalid("/orderId", message),
            Error::OverBudget { .. } => Problem::OverBudget(message),
            Error::AnswerTooLarge => Problem::AnswerTooLarge,
            Error::KeyReused => Problem::KeyReused,
            Error::QuotaExceeded(table) if !table.expires() => Problem::QuotaExceeded(message),
            Error::ProfileFull => Problem::QuotaExceeded(message),
            Error::KeysFull | Error::QuotaExceeded(_) => Problem::Busy { message, retry_after_ms: retry },
            Error::Overloaded { retry_after_ms } => Problem::Busy { message, retry_after_ms },
            Error::Unavailable { .. }
            | Error::NotLed { .. }
            | Error::WrongShard { .. }
            | Error::Forwarded { .. }
            | Error::Expired
            | Error::Unknown => Problem::Unavailable { message, retry_after_ms: retry, outcome },
            Error::Partial { applied, asked, cause, .. } => Problem::Partial {
                cause: Box::new((*cause).into()),
                applied,
                asked,
                lines: Vec::new(),
                stored: Vec::new(),
            },
            Error::Moved { .. } | Error::Unmergeable(_) => Problem::Conflict { message, faults: Vec::new() },
            Error::Poisonous => {
                tracing::error!("a write was rejected because applying it caused a panic; report this bug");
                Problem::Internal
            }
        }
    }
}
