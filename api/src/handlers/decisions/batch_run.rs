//! Decisions for many customers. Each is made like a single request, on the leader of its customer's shard. The consumer of the run decides what to
//! do with the answers.

use std::collections::VecDeque;
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use proffer_cluster::requests::Listing;
use proffer_cluster::types::throttle::Work;
use proffer_engine::keys::CustomerId;
use proffer_engine::profile::apply::visitors::Visitors;
use proffer_engine::value::{Members, Value};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::auth::access::{self, Route};
use crate::context::request::{QueryParams, RequestContext, tenant_view};
use crate::gate::admit;
use crate::handlers::decisions::recommend;
use crate::handlers::lines::body_of;
use crate::limits::{BATCH_COPIES_IN_FLIGHT, BATCH_IN_FLIGHT, BATCH_RETRY, BATCH_TRIES, BATCH_UNAVAILABLE_MAX};
use crate::problem::Problem;
use crate::wire::resolve::{Slots, resolve};
use crate::wire::value::Json;

/// The customers of a batch and the request to make for each.
pub(super) struct BatchSpec {
    ctx: Arc<RequestContext>,
    /// The batch's id, from which the idempotency key of each decision is derived.
    id: String,
    segment: Option<Arc<str>>,
    include_visitors: bool,
    request: Members,
    /// The route whose roles each decision of the batch requires.
    route: &'static Route,
    slots: Slots,
    /// Number of concurrent decisions.
    in_flight: usize,
    /// Maximum number of customers to decide for; `None` means all.
    sample_size: Option<u64>,
}

/// The decision request that a batch makes for each customer.
pub(super) struct RequestTemplate<'a> {
    /// The body of `recommend` or `decisions`, without `customerId`.
    pub(super) request: &'a Value,
    /// The JSON pointer to `request` in the batch's body, for error messages.
    pub(super) pointer: &'a str,
    /// True if the decisions reserve and record nothing.
    pub(super) dry_run: bool,
}

impl BatchSpec {
    /// Describes a batch for all customers, or for those in one segment.
    ///
    /// # Errors
    /// The request is invalid, or the caller may not make it.
    pub(super) fn new(
        ctx: &RequestContext,
        id: String,
        segment: Option<Arc<str>>,
        include_visitors: bool,
        template: &RequestTemplate<'_>,
    ) -> Result<Self, Problem> {
        let RequestTemplate { request, pointer, dry_run } = *template;
        let Value::Map(request) = request else {
            let message = format!("must be an object, not {}", request.kind());
            return Err(Problem::invalid(pointer, message));
        };
        for (member, why) in [
            ("customerId", "must be left out, because it is set for each selected customer"),
            ("supersedes", "must be left out, because it refers to a single customer's decision"),
        ] {
            if request.contains_key(member) {
                return Err(Problem::invalid(&format!("{pointer}/{member}"), why));
            }
        }

        let (route, slots) = match (dry_run, request.contains_key("activities")) {
            (true, _) => (&recommend::SIMULATE, Slots::Any),
            (false, true) => (&recommend::DECISIONS, Slots::Activities),
            (false, false) => (&recommend::RECOMMEND, Slots::Placements),
        };
        if let access::Access::Roles(roles) = route.access
            && !access::allows(route.access, &ctx.identity.roles)
        {
            let roles = roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(", ");
            let message =
                format!("this request calls {} for each customer, which needs one of the roles: {roles}", route.path);
            return Err(Problem::Forbidden(message));
        }

        let copies = dry_run || request.get("explain") == Some(&Value::Bool(true));
        let in_flight = if copies { BATCH_COPIES_IN_FLIGHT } else { BATCH_IN_FLIGHT };
        // The places of the call and its body are not held for as long as this takes.
        let ctx = Arc::new(RequestContext { body: Bytes::new(), ticket: None, ..ctx.clone() });
        let spec = BatchSpec {
            id,
            segment,
            include_visitors,
            request: (**request).clone(),
            route,
            slots,
            in_flight,
            ctx,
            sample_size: None,
        };

        let value = spec.body_for(&CustomerId::new("-"));
        let readable = recommend::read(&value, slots, &spec.ctx);
        let resolved = readable.and_then(|body| resolve(&body, slots, &spec.ctx.view));
        resolved.map_err(|problem| problem.map_pointers(|inner| format!("{pointer}{inner}")))?;
        Ok(spec)
    }

    /// Limits the batch to a deterministic pseudo-random sample of `sample_size` customers, and traces each decision.
    pub(super) fn sampled(mut self, sample_size: u64) -> Self {
        self.sample_size = Some(sample_size);
        self.request.insert(Arc::from("trace"), Value::Bool(true));
        self
    }

    fn body_for(&self, customer: &CustomerId) -> Value {
        let mut body = self.request.clone();
        body.insert(Arc::from("customerId"), Value::Text(Arc::clone(&customer.0)));
        Value::Map(Arc::new(body))
    }

    /// Builds the request for one customer. Authorizes the caller again, because a key may be revoked during a batch.
    fn call(&self, customer: &CustomerId) -> Result<RequestContext, Problem> {
        let key = xxh3_128(format!("{}\0{}", self.id, customer.0).as_bytes());
        let key = HeaderValue::try_from(format!("batch-{key:032x}")).expect("it is hexadecimal");
        let mut headers = self.ctx.headers.clone();
        headers.insert("idempotency-key", key);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));

        let identity = admit(&self.ctx.app, self.route, &headers)?;
        let body = serde_json::to_vec(&Json(&self.body_for(customer))).expect("values can be written");
        Ok(RequestContext {
            view: tenant_view(&self.ctx.app, &identity)?,
            identity,
            deadline: Instant::now() + self.ctx.app.config.request_timeout,
            query: QueryParams::default(),
            headers,
            body: Bytes::from(body),
            ..(*self.ctx).clone()
        })
    }

    /// Makes one attempt to decide for a customer.
    async fn attempt(&self, customer: &CustomerId) -> CustomerResult {
        let call = match self.call(customer) {
            Ok(call) => call,
            Err(problem) => return CustomerResult::Fatal(problem),
        };

        let deadline = call.deadline;
        let answered = recommend::answer(Arc::new(call), self.slots, self.slots == Slots::Any);
        let answered = timeout_at(deadline, answered).await.unwrap_or(Err(Problem::Timeout));
        let response = answered.unwrap_or_else(Problem::into_response);

        let status = response.status();
        let body = body_of(response).await;
        match status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => CustomerResult::Unavailable(body),
            _ if status.is_success() => CustomerResult::Decided(body),
            _ => CustomerResult::Failed(body),
        }
    }

    /// Decides for one customer, and retries after temporary failures.
    async fn decide(self: Arc<Self>, customer: CustomerId) -> (CustomerId, CustomerResult) {
        let _permit = self.ctx.handle().throttle(self.ctx.tenant()).acquire(Work::Batch).await;
        let is_temporary = |outcome: &CustomerResult| match outcome {
            CustomerResult::Fatal(problem) => problem.retryable(),
            _ => matches!(outcome, CustomerResult::Unavailable(_)),
        };
        let outcome = with_retries(|| self.attempt(&customer), is_temporary).await;
        (customer, outcome)
    }

    /// Returns the next page of customers, and the cursor of the page after it.
    async fn list(&self, at: Listing) -> Result<(Vec<CustomerId>, Option<Listing>), Problem> {
        let ctx = &self.ctx;
        let segment = self.segment.as_deref();
        let attempt = move || async move {
            let deadline = Instant::now() + ctx.app.config.request_timeout;
            let visitors = Visitors::current_if(self.include_visitors);
            let listed = ctx.handle().customers(ctx.tenant(), segment, visitors, at, deadline).await;
            listed.map_err(Problem::from)
        };
        with_retries(attempt, |listed| listed.as_ref().is_err_and(Problem::retryable)).await
    }
}

/// Repeats `attempt` with growing pauses while it fails temporarily, at most [`BATCH_TRIES`] times in all.
async fn with_retries<T, F: Future<Output = T>>(attempt: impl Fn() -> F, is_temporary: fn(&T) -> bool) -> T {
    for tries in 1..BATCH_TRIES {
        let result = attempt().await;
        if !is_temporary(&result) {
            return result;
        }
        sleep(BATCH_RETRY * tries).await;
    }
    attempt().await
}

/// The result of one customer's decision in a batch, with the response body.
enum CustomerResult {
    Decided(Bytes),
    Failed(Bytes),
    /// The decision failed temporarily, with status 429 or 503.
    Unavailable(Bytes),
    /// A failure that would repeat for every other customer, so the batch must end.
    Fatal(Problem),
}

/// The progress of a batch run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Progress {
    /// Number of customers who got a decision.
    pub(super) decided: u64,
    /// Number of customers whose decision failed.
    pub(super) failed: u64,
    /// Fraction of the batch's work that has been started, from 0 to 1.
    pub(super) share: f64,
}

/// The next step of a batch run.
pub(super) enum Step {
    /// A periodic progress report.
    Progress(Progress),
    /// The body of one customer's answer.
    Decided(CustomerId, Bytes),
    /// The problem document of a failed decision. The customer is `None` after a panic.
    Failed(Option<CustomerId>, Bytes),
    /// The last step of a complete batch.
    Done(Progress),
}

/// A batch run in progress. Dropping it cancels the decisions in flight.
pub(super) struct BatchRun {
    spec: Arc<BatchSpec>,
    /// One listing of customers for each range of slots on a shard. They take turns, which spreads the load evenly.
    listings: VecDeque<Listing>,

    waiting: VecDeque<CustomerId>,
    deciding: JoinSet<(CustomerId, CustomerResult)>,
    started: u64,
    decided: u64,
    failed: u64,
    /// Number of consecutive customers whose decision failed with status 429 or 503.
    unavailable: u32,
    /// Number of customers between two progress reports.
    stride: u64,
    /// Number of customers answered at the last progress report.
    reported: u64,
    is_over: bool,
}

impl BatchRun {
    /// Creates a run that has not started yet.
    pub(super) fn new(spec: BatchSpec, stride: u64) -> Self {
        let listings = VecDeque::from(spec.ctx.handle().listings());
        BatchRun {
            spec: Arc::new(spec),

            listings,
            waiting: VecDeque::new(),
            deciding: JoinSet::new(),
            started: 0,
            decided: 0,
            failed: 0,
            unavailable: 0,
            stride,
            reported: 0,
            is_over: false,
        }
    }

    /// Returns the next step, or `None` after the last. An error ends the run early.
    pub(super) async fn next(&mut self) -> Result<Option<Step>, Problem> {
        if self.is_over {
            return Ok(None);
        }
        if self.decided + self.failed >= self.reported + self.stride {
            self.reported = self.decided + self.failed;
            return Ok(Some(Step::Progress(self.progress())));
        }

        let sample_size = self.spec.sample_size.unwrap_or(u64::MAX);
        while self.waiting.is_empty()
            && self.started < sample_size
            && let Some(at) = self.listings.pop_front()
        {
            let (mut customers, next) = self.spec.list(at).await.map_err(|problem| self.break_off(problem))?;
            if self.spec.sample_size.is_some() {
                // Each slot is listed by id: its first ones are the oldest customers, or all of one kind.
                customers.sort_by_cached_key(|customer| xxh3_64(customer.0.as_bytes()));
            }
            self.waiting.extend(customers);
            self.listings.extend(next);
        }

        let ctx = &self.spec.ctx;
        let in_flight = if ctx.handle().activity().is_contended(ctx.view.number) { 1 } else { self.spec.in_flight };
        while self.deciding.len() < in_flight
            && self.started < sample_size
            && let Some(customer) = self.waiting.pop_front()
        {
            self.started += 1;
            self.deciding.spawn(Arc::clone(&self.spec).decide(customer));
        }

        let Some(joined) = self.deciding.join_next().await else {
            self.is_over = true;
            return Ok(Some(Step::Done(Progress { share: 1.0, ..self.progress() })));
        };
        let Ok((customer, outcome)) = joined else {
            self.spec.ctx.app.meters.panics.add(1);
            self.failed += 1;
            return Ok(Some(Step::Failed(None, body_of(Problem::Internal.into_response()).await)));
        };

        self.unavailable = if matches!(outcome, CustomerResult::Unavailable(_)) { self.unavailable + 1 } else { 0 };
        match outcome {
            CustomerResult::Decided(answer) => {
                self.decided += 1;
                Ok(Some(Step::Decided(customer, answer)))
            }
            CustomerResult::Fatal(problem) => Err(self.break_off(problem)),
            CustomerResult::Unavailable(_) if self.unavailable == BATCH_UNAVAILABLE_MAX => {
                Err(self.break_off(Problem::Timeout))
            }
            CustomerResult::Failed(problem) | CustomerResult::Unavailable(problem) => {
                self.failed += 1;
                Ok(Some(Step::Failed(Some(customer), problem)))
            }
        }
    }

    fn break_off(&mut self, problem: Problem) -> Problem {
        self.is_over = true;
        self.deciding.abort_all();
        problem
    }

    fn progress(&self) -> Progress {
        let BatchRun { decided, failed, .. } = *self;
        let listed = 1.0 - self.listings.iter().map(|at| at.remaining()).sum::<f64>();
        let sampled = self.spec.sample_size.map_or(0.0, |sample_size| self.started as f64 / sample_size as f64);
        Progress { decided, failed, share: listed.max(sampled) }
    }
}
