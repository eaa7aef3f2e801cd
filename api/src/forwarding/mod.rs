//! Calls about one customer are answered by the node that leads the customer's shard, whichever node is asked.
//!
//! A handler says whom its call is about (`RequestContext::require_leader`). Where another node leads, the call goes there **whole** and its answer
//! comes back as bytes: a decision is rendered where it was made. The node that was asked (the *entry*) waits while nobody leads,
//! and asks again after a link broke if the call may be repeated. A node in between does neither: it answers at once that it
//! does not lead, or passes the call on if it knows who does and it has been forwarded once only.
//!
//! [`wire`] holds the bytes that travel, and [`crate::server::answering`] is the other end.

pub mod wire;

use std::future::Future;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{HeaderName, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use proffer_cluster::transport::Lane;
use proffer_cluster::{Error, Outcome};
use proffer_engine::keys::{CustomerId, Revision};
use tokio::time::{Instant, sleep_until};
use tracing::{Instrument, debug_span};

use crate::auth::access::{Affinity, RetryPolicy, Route, Weight};
use crate::context::handler_error::HandlerError;
use crate::context::request::RequestContext;
use crate::forwarding::wire::{ForwardedAnswer, ForwardedCall, response};
use crate::ids::REQUEST_ID;
use crate::limits::{FORWARDS_MAX, LAST_WORD, LOOK_AGAIN, LOST_RETRY_AFTER_MS, MOVES_MAX};
use crate::problem::Problem;
use crate::wire::forwarded::Reroute;

/// Headers of a call that the node which answers it needs, and those by which it is followed (W3C Trace Context), also if this node follows none.
/// What else a client sends changes no answer.
static HEADERS: [HeaderName; 8] = [
    HeaderName::from_static("x-api-key"),
    header::AUTHORIZATION,
    HeaderName::from_static("x-tenant-id"),
    HeaderName::from_static("idempotency-key"),
    REQUEST_ID,
    header::CONTENT_TYPE,
    HeaderName::from_static("traceparent"),
    HeaderName::from_static("tracestate"),
];

/// The result of sending a call to another node.
enum Sent {
    /// This, and nothing is left to do.
    Answered(Response),
    /// Nothing: it does not lead, or cannot be reached.
    NotLed(String),
    /// It is not known.
    Lost,
    /// Nothing: it is to be asked about this customer.
    Moved(CustomerId),
}

/// Has the call answered: here, or where its customer's shard is led.
///
/// # Errors
/// What the client is told.
pub async fn answer<F>(
    ctx: RequestContext,
    route: &Route,
    handler: impl Fn(Arc<RequestContext>) -> F,
) -> Result<Response, Problem>
where
    F: Future<Output = Result<Response, HandlerError>>,
{
    let mut ctx = Arc::new(ctx);
    let mut doubt = Doubt { repeat: None, in_doubt: false };
    let mut moves = 0;
    loop {
        let answered = handler(Arc::clone(&ctx)).await;
        // Only who has read the body knows whether it has a key.
        doubt.repeat = may_repeat(route.affinity, &ctx);
        let sent = match answered {
            Ok(response) => Sent::Answered(response),
            Err(HandlerError::Problem(problem)) if is_lost(&problem) => Sent::Lost,
            Err(HandlerError::Problem(problem)) => return Err(doubt.judge(problem)),
            Err(HandlerError::NotLed(reason)) => Sent::NotLed(reason),
            Err(HandlerError::Moved(into)) => Sent::Moved(into),
            Err(HandlerError::Elsewhere(node)) => {
                let span = debug_span!("forward", otel.kind = "client", to = %format_args!("n{node}"));
                send(&ctx, node).instrument(span).await.map_err(|problem| doubt.judge(problem))?
            }
        };
        if ctx.forwarded_from.is_some() {
            return Ok(pass_back(sent));
        }
        let reason = match sent {
            Sent::Answered(response) => return doubt.judge_response(response),
            Sent::NotLed(reason) => reason,
            Sent::Lost => doubt.lose()?,
            Sent::Moved(into) => {
                moves += 1;
                if moves > MOVES_MAX {
                    return Err(doubt.judge(Error::Moved { into }.into()));
                }
                let again = ctx.renewed().map_err(|problem| doubt.judge(problem))?;
                ctx = Arc::new(RequestContext { moved: Some(into), ..again });
                continue;
            }
        };
        let again = match route.weight {
            Weight::Ordinary => look_again(&ctx, &reason).await,
            // It is cut by shard, and each part waits for itself.
            Weight::Bulk => Err(not_led(reason)),
        };
        ctx = Arc::new(again.map_err(|problem| doubt.judge(problem))?);
    }
}

/// Waits until the call may be answered elsewhere than where it was sent, for as long as its client waits.
async fn look_again(ctx: &RequestContext, reason: &str) -> Result<RequestContext, Problem> {
    let (begin, last) = (Instant::now(), ctx.deadline.checked_sub(LAST_WORD).unwrap_or(ctx.deadline));
    if begin < last {
        if let Some((customer, was)) = ctx.about.get() {
            ctx.app.leaders.place_changes(ctx.tenant(), customer, *was, last).await;
        }
        // A hint that flutters must not keep a core busy.
        sleep_until(last.min(begin + LOOK_AGAIN)).await;
        if Instant::now() < last {
            return ctx.renewed();
        }
    }
    Err(not_led(reason.to_owned()))
}

fn not_led(reason: String) -> Problem {
    Error::NotLed { reason }.into()
}

/// Builds the response of an intermediate node to the previous node. The previous node waits and retries; this one does not.
fn pass_back(sent: Sent) -> Response {
    let (problem, reroute) = match sent {
        Sent::Answered(response) => return response,
        Sent::NotLed(reason) => (not_led(reason.clone()), Reroute::NotLed(reason)),
        Sent::Lost => (lost(), Reroute::Lost),
        Sent::Moved(into) => (Error::Moved { into: into.clone() }.into(), Reroute::Moved(into)),
    };
    let mut response = problem.into_response();
    response.extensions_mut().insert(reroute);
    response
}

async fn send(ctx: &RequestContext, node: u64) -> Result<Sent, Problem> {
    let forwards = ctx.forwarded_from.as_ref().map_or(0, |forwarded_from| forwarded_from.forwards);
    if forwards >= FORWARDS_MAX {
        return Ok(Sent::NotLed(format!("the call was forwarded {forwards} times, and node n{node} leads")));
    }
    let target = ctx.uri.path_and_query().map(|target| target.clone().into()).unwrap_or_default();
    let call = ForwardedCall {
        forwards: forwards + 1,
        body: ctx.body.clone(),
        moved: ctx.moved.clone(),
        ..call_of(ctx, ctx.method.clone(), target)
    };
    let call = call.encode().map_err(|too_large| Problem::invalid("", too_large.to_string()))?;
    let (leaders, forwarded_from) = (&ctx.app.leaders, ctx.forwarded_from.is_some());
    let mut answer = match leaders.forward(node, Lane::of(call.len()), call, forwarded_from, ctx.deadline).await {
        // So a node answers that cannot ask its router yet.
        Ok(bytes) if bytes.is_empty() => return Ok(Sent::NotLed(format!("node n{node} is starting"))),
        Ok(bytes) => ForwardedAnswer::decode(bytes),
        Err(Error::NotLed { reason }) => return Ok(Sent::NotLed(format!("node n{node}: {reason}"))),
        Err(Error::Unknown) => return Ok(Sent::Lost),
        Err(error) => return Err(error.into()),
    };
    if let Ok(ForwardedAnswer::Kept(number)) = answer {
        let fetched = leaders.forward(node, Lane::Bulk, wire::fetch(number), forwarded_from, ctx.deadline).await;
        answer = fetched.map_or(Ok(ForwardedAnswer::Lost), ForwardedAnswer::decode);
    }
    Ok(match answer {
        Ok(ForwardedAnswer::Answered { status, headers, body }) => Sent::Answered(response(status, headers, body)),
        Ok(ForwardedAnswer::NotLed(reason)) => Sent::NotLed(format!("node n{node}: {reason}")),
        Ok(ForwardedAnswer::Lost | ForwardedAnswer::Kept(_)) => Sent::Lost,
        Ok(ForwardedAnswer::Moved(into)) => Sent::Moved(into),
        Ok(ForwardedAnswer::TooLarge) => return Err(Problem::AnswerTooLarge),
        Err(unreadable) => {
            tracing::error!(node, %unreadable, "cannot read the answer of another node");
            Sent::Lost
        }
    })
}

/// A call of the same caller that goes no further than where it is sent.
fn call_of(ctx: &RequestContext, method: Method, target: Uri) -> ForwardedCall {
    let headers = HEADERS.iter().filter_map(|name| Some((name.clone(), ctx.headers.get(name)?.clone())));
    let mut headers = headers.collect();
    if let Some(spans) = &ctx.app.config.spans {
        spans.hand_on(&mut headers);
    }
    ForwardedCall {
        forwards: FORWARDS_MAX,
        least_revision: ctx.least_revision.unwrap_or(Revision(0)).max(ctx.view.revision),
        method,
        target,
        headers,
        body: Bytes::new(),
        moved: None,
    }
}

/// Has another node do something on behalf of the same caller, of which it is enough to have tried it.
pub async fn tell(ctx: &RequestContext, node: u64, method: Method, target: Uri, deadline: Instant) {
    let Ok(call) = call_of(ctx, method, target).encode() else { return };
    let told = ctx.app.leaders.forward(node, Lane::of(call.len()), call, true, deadline).await;
    if let Err(error) = told {
        tracing::info!(node, %error, "another node was not told");
    }
}

/// Whether an earlier attempt may have taken effect.
struct Doubt {
    repeat: Option<RetryPolicy>,
    in_doubt: bool,
}

impl Doubt {
    /// An attempt was lost.
    ///
    /// # Errors
    /// There must be no other.
    fn lose(&mut self) -> Result<String, Problem> {
        let repeat = self.repeat.ok_or_else(lost)?;
        self.in_doubt |= repeat != RetryPolicy::Read;
        Ok("the node that leads was lost".to_owned())
    }

    /// Interprets a failure in the light of earlier attempts.
    fn judge(&self, problem: Problem) -> Problem {
        if self.in_doubt && problem.retryable() && problem.outcome() == Outcome::NotApplied { lost() } else { problem }
    }

    /// The same of one that another node wrote.
    fn judge_response(&self, response: Response) -> Result<Response, Problem> {
        let again_later = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE];
        if self.in_doubt && again_later.contains(&response.status()) { Err(lost()) } else { Ok(response) }
    }
}

fn may_repeat(affinity: Affinity, ctx: &RequestContext) -> Option<RetryPolicy> {
    let is_keyed = ctx.headers.contains_key("idempotency-key") || ctx.keyed.get().is_some();
    match affinity {
        Affinity::Anywhere => None,
        Affinity::Customer(RetryPolicy::Keyed) if !is_keyed => None,
        Affinity::Customer(repeat) => Some(repeat),
    }
}

fn is_lost(problem: &Problem) -> bool {
    matches!(problem, Problem::Unavailable { outcome: Outcome::Unknown, .. })
}

fn lost() -> Problem {
    Problem::Unavailable {
        message: Error::Unknown.to_string(),
        retry_after_ms: LOST_RETRY_AFTER_MS,
        outcome: Outcome::Unknown,
    }
}
