//! Divides a node's capacity between tenants (docs/reference/limits.md).
//!
//! A tenant that is alone may use all of it. While another tenant is active, only a few of its calls run at full
//! priority. The rest get the processor time that is left, and costly calls are throttled.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use proffer_cluster::Outcome;
use proffer_cluster::catalog::keyring::Identity;
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::types::limits::TURN_WAIT;
use proffer_cluster::types::metrics::Counter;
use proffer_cluster::types::per_tenant::PerTenant;
use proffer_cluster::types::throttle::{Caller, Permit, Throttle, Work};
use proffer_engine::catalog::Role;
use proffer_engine::keys::TenantId;
use proffer_engine::model::settings::quotas::TableUse;
use serde_json::{Deserializer, Value};
use tokio::runtime::Handle;
use tokio::sync::{Mutex as Queue, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;

use crate::admission::load;
use crate::auth::access::{ADMIN, Route, Weight};
use crate::context::app::App;
use crate::context::request::RequestContext;
use crate::context::unread::Unread;
use crate::limits::{
    BATCHES_MAX, BATCHES_PER_TENANT, BODY_BYTES_MAX, BULK_REQUESTS_MAX, BULK_RETRY_AFTER_MS, DISCARD_TIME_PER_MIB,
    EDIT_PAUSE, FOREGROUND_CALLS_PER_PROCESSOR, HEAVY_CALLS_PER_TENANT, OPEN_CALLS_PER_TENANT,
    OVERFLOW_CALLS_PER_PROCESSOR, RETRYING_CALLS_PER_TENANT, SMALL_BODY_BYTES, UPLOADS_PER_TENANT,
};
use crate::problem::Problem;

/// A semaphore that limits the number of concurrent calls.
#[derive(Debug)]
pub struct Pool {
    free: Arc<Semaphore>,
    size: usize,
}

impl Pool {
    fn new(size: usize) -> Self {
        Pool { free: Arc::new(Semaphore::new(size)), size }
    }

    /// Returns the number of permits in use.
    pub fn used(&self) -> usize {
        self.size - self.free.available_permits()
    }

    fn is_full(&self) -> bool {
        self.free.available_permits() == 0
    }

    fn try_take(&self, count: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_many_owned(count.try_into().ok()?).ok()
    }

    async fn take(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.free).acquire_owned().await.expect("nobody closes a pool")
    }
}

/// One tenant's concurrency limits on this node.
#[derive(Debug)]
struct Share {
    /// Permits for ordinary calls, held from the request headers to the response. A large body takes several.
    open: Pool,
    /// Permits for bulk calls, held from the request headers to the response.
    uploads: Pool,
    /// Permits for the tenant's bulk calls whose body has arrived.
    bulk: Pool,
    throttled_bulk: Arc<Queue<()>>,
    batches: Pool,
    /// Permits for calls from sites whose outcomes could not be stored in time, and that the node retries in the
    /// background.
    retrying: Pool,
    /// Permits for site opt-outs that the node retries in the background.
    retrying_opt_outs: Pool,
    /// Permits for calls that run at full priority while another tenant is active.
    foreground: Pool,
    /// Permits for calls beyond `foreground`, which run at low priority.
    overflow: Pool,
    /// Permits for heavy calls, such as those with a large body, which always run at low priority.
    heavy: Pool,
    /// Permits that pace catalog writes. Admins have a separate permit, so they can revoke a flooding editor's key.
    edits: [Pool; 2],
    unread: Unread,
    /// Unread response bytes of anonymous callers. The separate limit keeps them from crowding out callers with a key.
    unread_by_pages: Unread,
    throttle: OnceLock<Arc<Throttle>>,
    /// The time at which the tenant's `callsPerSecond` quota is fully replenished (generic cell rate algorithm).
    rate_fits_at: Mutex<Instant>,
}

impl Share {
    /// Counts a call against the quota `callsPerSecond`, which allows a burst of one second's calls. Returns the time
    /// to wait if the call is refused.
    ///
    /// An anonymous call is admitted only while half of the burst is unused, so callers with a key have priority.
    fn count_against(&self, rate: u32, is_anonymous: bool) -> Result<(), Duration> {
        let second = Duration::from_secs(1);
        let now = Instant::now();
        let mut fits_at = self.rate_fits_at.lock().unwrap_or_else(PoisonError::into_inner);
        let next = now.max(*fits_at) + second / rate;
        if next > now + second {
            return Err(next - now - second);
        }
        if is_anonymous && *fits_at > now + second / 2 {
            return Err(second / 2);
        }
        *fits_at = next;
        Ok(())
    }
}

/// The concurrency limits of a node, and of each tenant on it.
#[derive(Debug)]
pub struct Fairness {
    shares: PerTenant<Share>,
    processors: usize,
    /// Permits for all tenants' bulk calls whose body has arrived.
    pub bulk: Pool,
    /// Permits for batches, including those that sample customers for a what-if.
    pub batches: Pool,
    /// Permits for long-running operator calls, such as backups. Tenants cannot use these permits.
    operators: Pool,
    /// A lock that lets only one refused upload at a time have its body read and discarded, which limits the cost to
    /// the node.
    discards: Queue<()>,
    /// Number of refused bulk calls.
    pub bulk_shed: Counter,
    /// Number of refused batches.
    pub batches_shed: Counter,
    /// Number of ordinary calls refused because their tenant exceeded its share of the node.
    pub tenant_shed: Counter,
}

/// The concurrency permits of one call. Background work that outlives the call keeps holding them.
#[derive(Debug)]
pub struct Ticket {
    share: Arc<Share>,
    /// The permit from the tenant's throttle. This field is dropped before the others, so that the next call already
    /// sees the pause that this call has earned.
    _permit: Option<Permit>,
    /// The queue lock of a call that had to wait for its turn.
    turn: Option<OwnedMutexGuard<()>>,
    places: Vec<OwnedSemaphorePermit>,
    _open: Option<OwnedSemaphorePermit>,
    _load: Option<load::LoadPermit>,
    /// True if the call runs at low priority.
    pub is_background: bool,
    /// True if the call's processor time is charged to its tenant.
    is_metered: bool,
}

impl Ticket {
    /// Returns true if the call may have waited in a queue.
    pub fn may_have_waited(&self) -> bool {
        self.is_background || self.turn.is_some()
    }

    /// Returns a meter if the call's processor time is charged to its tenant.
    pub fn meter(&self, app: &App) -> Option<Meter> {
        let throttle = Arc::clone(self.share.throttle.get().filter(|_| self.is_metered)?);
        Some(Meter { throttle, clock: Arc::clone(&app.config.clock) })
    }
}

/// Charges processor time to a tenant.
pub struct Meter {
    throttle: Arc<Throttle>,
    clock: Arc<dyn Clock>,
}

impl Meter {
    /// Runs `work`, and charges the processor time of each poll to the tenant.
    pub fn charge<F: Future + Unpin>(self, mut work: F) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let started_at = self.clock.thread_time();
            let polled = Pin::new(&mut work).poll(context);
            self.throttle.charge(self.clock.thread_time().saturating_sub(started_at));
            polled
        })
    }
}

fn busy(shed: &Counter, what: &str) -> Problem {
    shed.add(1);
    Problem::Busy {
        message: format!("too many {what} are in progress on this node; retry when one has finished"),
        retry_after_ms: BULK_RETRY_AFTER_MS,
    }
}

impl Fairness {
    /// Creates the limits for a node with the given number of processors.
    pub fn new(processors: usize) -> Self {
        let (shares, discards, bulk_shed, batches_shed, tenant_shed) = Default::default();
        let [bulk, batches, operators] = [BULK_REQUESTS_MAX, BATCHES_MAX, BULK_REQUESTS_MAX].map(Pool::new);
        Fairness { shares, processors, bulk, batches, operators, discards, bulk_shed, batches_shed, tenant_shed }
    }

    fn share(&self, tenant: &TenantId) -> Arc<Share> {
        self.shares.get_or_insert_with(tenant, || Share {
            open: Pool::new(OPEN_CALLS_PER_TENANT),
            uploads: Pool::new(UPLOADS_PER_TENANT),
            bulk: Pool::new(BULK_REQUESTS_MAX / 2),
            throttled_bulk: Arc::default(),
            batches: Pool::new(BATCHES_PER_TENANT),
            retrying: Pool::new(RETRYING_CALLS_PER_TENANT),
            retrying_opt_outs: Pool::new(RETRYING_CALLS_PER_TENANT),
            foreground: Pool::new(FOREGROUND_CALLS_PER_PROCESSOR * self.processors),
            overflow: Pool::new(OVERFLOW_CALLS_PER_PROCESSOR * self.processors),
            heavy: Pool::new(HEAVY_CALLS_PER_TENANT),
            throttle: OnceLock::new(),
            rate_fits_at: Mutex::new(Instant::now()),
            edits: [1, 1].map(Pool::new),
            unread: Unread::default(),
            unread_by_pages: Unread::default(),
        })
    }

    /// Returns a tenant's usage and limit for each of: open calls, uploads, batches, and response bytes that clients
    /// have not read.
    pub fn usage(&self, tenant: &TenantId) -> [TableUse; 4] {
        let share = self.share(tenant);
        let [open, uploads, batches] =
            [("openCalls", &share.open), ("uploads", &share.uploads), ("batches", &share.batches)]
                .map(|(table, pool)| TableUse { table, used: pool.used() as u64, limit: pool.size as u64 });
        [open, uploads, batches, share.unread.usage()]
    }

    /// Counts a buffered response toward the tenant's limit on response bytes that clients have not read, until the
    /// response is sent. Returns a 503 instead if the limit is reached. The limit is checked after the call, because
    /// many calls could pass an earlier check before any has a response.
    pub async fn count_unread(&self, caller: &Identity, answer: Response) -> Response {
        let (parts, body) = answer.into_parts();
        let Ok(bytes) = to_bytes(body, usize::MAX).await else { return Problem::Internal.into_response() };
        let share = self.share(&caller.tenant);
        let unread = if caller.is_anonymous() { &share.unread_by_pages } else { &share.unread };
        let Some(held) = unread.hold(bytes) else {
            self.tenant_shed.add(1);
            let message = "the response was dropped, because this tenant's clients have left too many large responses \
                unread (quota unreadBytes); read or close them, then retry"
                .to_owned();
            return Problem::Unavailable { message, retry_after_ms: BULK_RETRY_AFTER_MS, outcome: Outcome::Unknown }
                .into_response();
        };
        Response::from_parts(parts, Body::from(held))
    }

    /// Admits a call before its body is read. A slow client holds only permits of its own tenant.
    pub fn admit(&self, tenant: &TenantId, route: &Route, headers: &HeaderMap) -> Result<Ticket, Problem> {
        let share = self.share(tenant);
        let open = match route.weight {
            Weight::Bulk => {
                let pool = if route.is_of_tenant() { &share.uploads } else { &self.operators };
                Some(pool.try_take(1).ok_or_else(|| busy(&self.bulk_shed, "bulk requests"))?)
            }
            // A key that fills its tenant's places must not keep anybody from revoking it.
            Weight::Ordinary if !route.is_of_tenant() || route.method == "DELETE" && route.access == ADMIN => None,
            Weight::Ordinary => {
                let declared =
                    headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
                let bytes = if headers.contains_key(header::TRANSFER_ENCODING) {
                    BODY_BYTES_MAX
                } else {
                    declared.unwrap_or(0)
                };
                Some(
                    share
                        .open
                        .try_take(1 + bytes.min(BODY_BYTES_MAX) / SMALL_BODY_BYTES)
                        .ok_or_else(|| busy(&self.tenant_shed, "calls from this tenant"))?,
                )
            }
        };
        Ok(Ticket {
            share,
            places: Vec::new(),
            _permit: None,
            turn: None,
            _open: open,
            _load: None,
            is_background: false,
            is_metered: false,
        })
    }

    /// Waits for the turn of a call whose body has arrived, and sets the call's priority.
    pub async fn schedule(&self, ticket: &mut Ticket, route: &Route, ctx: &RequestContext) -> Result<(), Problem> {
        let share = &*ticket.share;
        let activity = ctx.handle().activity();
        let is_of_customer = route.is_of_customer;
        if !route.is_of_tenant() {
            return Ok(());
        }

        let throttle = share.throttle.get_or_init(|| ctx.handle().throttle(ctx.tenant()));
        let quotas = ctx.view.catalog.quotas();
        throttle.switch(quotas.throttled);

        if route.weight == Weight::Bulk && !is_urgent(route, ctx) {
            let is_throttled = || activity.is_contended(ctx.view.number) && quotas.throttled;
            let awaits_turn = is_throttled() && share.throttled_bulk.try_lock().is_err();
            if awaits_turn || share.bulk.is_full() || self.bulk.is_full() {
                refuse_large_exclusion(route, ctx)?;
            }

            ticket.is_background = true;
            ticket.places.push(share.bulk.take().await);
            if is_throttled() {
                // A throttled import takes long. One at a time leaves the node's other places to other tenants.
                ticket.turn = Some(Arc::clone(&share.throttled_bulk).lock_owned().await);
            }
            ticket._permit = Some(Box::pin(Arc::clone(throttle).acquire(Work::Bulk)).await);
            ticket.places.push(self.bulk.take().await);
            return Ok(());
        }

        ticket.is_background = ctx.body.len() > SMALL_BODY_BYTES || !is_of_customer && !route.writes_catalog;
        if is_of_customer {
            self.count_call(share, ctx)?;
            throttle.count_call();
        }

        let is_contended =
            if is_of_customer { activity.note(ctx.view.number) } else { activity.is_contended(ctx.view.number) };
        if is_contended && is_of_customer && !ticket.is_background {
            ticket.is_metered = true;
            ticket.turn = Box::pin(self.wait(throttle.admit_call(Caller::Client))).await?;
        }

        if is_contended {
            if !route.writes_catalog && ticket.is_background {
                ticket._permit = Some(Box::pin(self.wait(Arc::clone(throttle).acquire(Work::Large))).await?);
            }
            if route.writes_catalog {
                let _turn =
                    Box::pin(self.wait(share.edits[usize::from(ctx.identity.roles.contains(&Role::Admin))].take()))
                        .await?;
                Box::pin(sleep(EDIT_PAUSE)).await;
            } else if ticket.is_background {
                ticket.places.push(Box::pin(self.wait(share.heavy.take())).await?);
            } else if let Some(place) = share.foreground.try_take(1) {
                ticket.places.push(place);
            } else {
                ticket.is_background = true;
                ticket.places.push(Box::pin(self.wait(share.overflow.take())).await?);
            }
        }

        // Operators and authors get in above all when too much is asked.
        ticket._load = is_of_customer.then(|| ctx.app.load.take()).transpose()?;
        Ok(())
    }

    /// Counts an additional decision of an already admitted call against the tenant's `callsPerSecond` quota.
    pub fn count_further_call(&self, ctx: &RequestContext) -> Result<(), Problem> {
        self.count_call(&self.share(ctx.tenant()), ctx)
    }

    fn count_call(&self, share: &Share, ctx: &RequestContext) -> Result<(), Problem> {
        let rate = ctx.view.catalog.quotas().calls_per_second;
        if rate == 0 {
            return Ok(());
        }
        share.count_against(rate, ctx.identity.is_anonymous()).map_err(|wait| {
            self.tenant_shed.add(1);
            let message = format!(
                "the tenant exceeded its quota callsPerSecond, which allows {rate} per second on this node; retry at \
                 a lower rate, or ask an operator to raise the quota"
            );
            Problem::Busy { message, retry_after_ms: u64::from(wait.subsec_millis()) + 1_000 * wait.as_secs() + 1 }
        })
    }

    /// Pauses before the next MiB of a refused upload is discarded. Uploads take turns, which limits their cost.
    pub async fn pace_discard(&self) {
        let _turn = self.discards.lock().await;
        sleep(DISCARD_TIME_PER_MIB).await;
    }

    async fn wait<T>(&self, turn: impl Future<Output = T>) -> Result<T, Problem> {
        timeout(TURN_WAIT, turn).await.map_err(|_late| {
            self.tenant_shed.add(1);
            let message = "this tenant's calls exceed its share of the node while other tenants are busy; retry at a \
                lower rate"
                .to_owned();
            Problem::Busy { message, retry_after_ms: BULK_RETRY_AFTER_MS }
        })
    }

    /// Takes a permit to retry a site call's outcomes in the background.
    pub fn admit_retries(&self, tenant: &TenantId) -> Option<impl Send + use<>> {
        self.share(tenant).retrying.try_take(1)
    }

    /// Takes a permit to retry an opt-out in the background.
    pub fn admit_opt_out_retries(&self, tenant: &TenantId) -> Option<impl Send + use<>> {
        self.share(tenant).retrying_opt_outs.try_take(1)
    }

    /// Takes a permit to stream a backup.
    pub fn admit_backup(&self) -> Result<impl Send + use<>, Problem> {
        self.operators.try_take(1).ok_or_else(|| busy(&self.batches_shed, "backups"))
    }

    /// Takes the tenant's and the node's permits to run a batch.
    pub fn admit_batch(&self, tenant: &TenantId) -> Result<impl Send + use<>, Problem> {
        self.share(tenant)
            .batches
            .try_take(1)
            .zip(self.batches.try_take(1))
            .ok_or_else(|| busy(&self.batches_shed, "batches"))
    }
}

/// Runs `work` on another runtime. Dropping the future cancels the work, and a panic propagates to the caller.
pub async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = Result<T, Problem>> + Send + 'static,
) -> Result<T, Problem> {
    let mut task = JoinSet::new();
    task.spawn_on(work.in_current_span(), runtime);
    match task.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(ended)) if ended.is_panic() => std::panic::resume_unwind(ended.into_panic()),
        Some(Err(_)) | None => Err(Problem::Timeout),
    }
}

/// Returns true for an import or a change set of ordinary size that only excludes offers. It waits for no bulk call.
fn is_urgent(route: &Route, ctx: &RequestContext) -> bool {
    may_only_exclude(route, ctx)
        && ctx.body.len() <= BODY_BYTES_MAX
        && std::str::from_utf8(&ctx.body).is_ok_and(has_only_exclusions)
}

fn may_only_exclude(route: &Route, ctx: &RequestContext) -> bool {
    route.writes_catalog && ctx.query.get("prune").is_none()
}

/// Refuses exclusions that are too large to overtake bulk calls. The error is not retryable, because retries would hide it.
fn refuse_large_exclusion(route: &Route, ctx: &RequestContext) -> Result<(), Problem> {
    if may_only_exclude(route, ctx) && ctx.body.len() > BODY_BYTES_MAX && starts_with_exclusions(&ctx.body) {
        let message = format!(
            "no offer was excluded, because a body of this size would wait for other bulk requests; \
             send only the exclusions, in requests of at most {} MiB, which do not wait",
            BODY_BYTES_MAX >> 20
        );
        return Err(Problem::Conflict { message, faults: Vec::new() });
    }
    Ok(())
}

/// Reads only the start of `body`, because a call without a bulk permit has no memory for parsing all of it.
fn starts_with_exclusions(body: &[u8]) -> bool {
    let start = String::from_utf8_lossy(&body[..body.len().min(SMALL_BODY_BYTES)]);
    let Some((items, _)) = start.rsplit_once('}') else { return false };

    // The last brace ends a line, an item of a list, or the `set` of a change.
    ["}", "}]}", "}}]}"].iter().any(|end| has_only_exclusions(&format!("{items}{end}")))
}

fn has_only_exclusions(body: &str) -> bool {
    let mut lines = Deserializer::from_str(body).into_iter::<Value>();
    body.contains("emergencyExcluded") && lines.all(|line| line.as_ref().is_ok_and(only_excludes))
}

fn only_excludes(value: &Value) -> bool {
    let Some(fields) = value.as_object() else {
        return value.as_array().is_some_and(|items| items.iter().all(only_excludes));
    };

    let mut others = fields.iter().filter(|(name, _)| !["id", "name", "kind", "revision"].contains(&name.as_str()));
    let Some((name, value)) = others.next().filter(|_| others.next().is_none()) else { return false };
    match name.as_str() {
        "emergencyExcluded" => value.as_bool() == Some(true),
        "offers" | "changes" | "set" => only_excludes(value),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{has_only_exclusions, starts_with_exclusions};

    #[test]
    fn the_start_of_a_body_shows_its_exclusions() {
        for start in ["{X}\n{", r#"{"offers": [{X}, {"id"#, r#"{"changes": [{"set": {X}, "id"#] {
            for excludes in [true, false] {
                let body = start.replace('X', &format!(r#""emergencyExcluded": {excludes}"#));
                assert_eq!(starts_with_exclusions(body.as_bytes()), excludes, "{body}");
            }
        }
    }

    #[test]
    fn only_a_body_of_exclusions_overtakes_bulk_calls() {
        let with = |body: &str, fields: &str| has_only_exclusions(&body.replace('X', fields));
        for body in ["{X}\n{X}\n", r#"{"offers": [{"id": "a", X}]}"#, r#"{"name": "Stop", "changes": [{"set": {X}}]}"#]
        {
            assert!(with(body, r#""emergencyExcluded": true"#), "{body}");
            assert!(!with(body, r#""emergencyExcluded": false"#), "{body}");
            assert!(!with(body, r#""emergencyExcluded": true, "priority": 1"#), "{body}");
        }
    }
}
