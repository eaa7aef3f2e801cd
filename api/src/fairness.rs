//! Divides a node between tenants (docs/limits.md).
//!
//! A tenant that is alone gets everything. Beside another, it runs a few calls at a time at full priority. The rest of its calls
//! get the processor time that is left, and its costly calls are throttled.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use axum::body::HttpBody;
use axum::http::{HeaderMap, header};
use axum::response::Response;
use proffer_cluster::metrics::Counter;
use proffer_cluster::throttle::{Permit, Throttle, Work};
use proffer_engine::catalog::Role;
use proffer_engine::keys::TenantId;
use proffer_engine::model::quotas::TableUse;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::Instrument;

use crate::access::{ADMIN, Home, Route, Weight};
use crate::asked::Asked;
use crate::limits::{
    BATCHES_MAX, BATCHES_PER_TENANT, BODY_BYTES_MAX, BULK_REQUESTS_MAX, BULK_RETRY_AFTER_MS, EDIT_PAUSE,
    FOREGROUND_CALLS_PER_PROCESSOR, HEAVY_CALLS_PER_TENANT, OPEN_CALLS_PER_TENANT, OVERFLOW_CALLS_PER_PROCESSOR,
    SMALL_BODY_BYTES, THROTTLED_BODY_BYTES, TURN_WAIT, UPLOADS_PER_TENANT,
};
use crate::load;
use crate::problem::Problem;

/// A number of places that calls hold.
#[derive(Debug)]
pub struct Pool {
    free: Arc<Semaphore>,
    size: usize,
}

impl Pool {
    fn new(size: usize) -> Self {
        Pool { free: Arc::new(Semaphore::new(size)), size }
    }

    /// Returns the number of places that are held.
    pub fn used(&self) -> usize {
        self.size - self.free.available_permits()
    }

    fn try_take(&self, count: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_many_owned(count.try_into().ok()?).ok()
    }

    async fn take(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.free).acquire_owned().await.expect("nobody closes a pool")
    }
}

/// The places of one tenant.
#[derive(Debug)]
struct Share {
    /// Ordinary calls, from their head to their answer. A large body takes several.
    open: Pool,
    /// Bulk calls, from their head to their answer.
    uploads: Pool,
    /// Bulk calls whose body has arrived.
    bulk: Pool,
    batches: Pool,
    /// Calls at full priority, beside another tenant.
    foreground: Pool,
    /// Further calls, at low priority.
    overflow: Pool,
    /// Calls that always run at low priority.
    heavy: Pool,
    /// Paces catalogue writes. Admins have their own, so that they can revoke the key of a flooding editor.
    edits: [Pool; 2],
    throttle: OnceLock<Arc<Throttle>>,
}

/// The places of a node.
#[derive(Debug)]
pub struct Fairness {
    shares: RwLock<BTreeMap<TenantId, Arc<Share>>>,
    processors: usize,
    /// Bulk calls of tenants whose body has arrived.
    pub bulk: Pool,
    /// Batches and samples.
    pub batches: Pool,
    /// Long calls of operators. No tenant can take these.
    operators: Pool,
    /// Bulk calls that were refused.
    pub bulk_shed: Counter,
    /// Batches that were refused.
    pub batches_shed: Counter,
    /// Other calls that were refused for their tenant's share.
    pub tenant_shed: Counter,
}

/// The places that one call holds. Work that outlives its caller keeps them.
#[derive(Debug)]
pub struct Ticket {
    share: Arc<Share>,
    /// Dropped before the places, so that the next call finds the pause.
    _permit: Option<Permit>,
    places: Vec<OwnedSemaphorePermit>,
    _open: Option<OwnedSemaphorePermit>,
    _load: Option<load::Place>,
    /// The call runs at low priority.
    pub is_background: bool,
}

fn busy(shed: &Counter, what: &str) -> Problem {
    shed.add(1);
    Problem::Busy { message: format!("too many {what} are under way"), retry_after_ms: BULK_RETRY_AFTER_MS }
}

impl Fairness {
    /// The places of a node with so many processors.
    pub fn new(processors: usize) -> Self {
        let (shares, bulk_shed, batches_shed, tenant_shed) = Default::default();
        let [bulk, batches, operators] = [BULK_REQUESTS_MAX, BATCHES_MAX, BULK_REQUESTS_MAX].map(Pool::new);
        Fairness { shares, processors, bulk, batches, operators, bulk_shed, batches_shed, tenant_shed }
    }

    fn share(&self, tenant: &TenantId) -> Arc<Share> {
        if let Some(share) = self.shares.read().unwrap_or_else(PoisonError::into_inner).get(tenant) {
            return Arc::clone(share);
        }
        let share = Share {
            open: Pool::new(OPEN_CALLS_PER_TENANT),
            uploads: Pool::new(UPLOADS_PER_TENANT),
            bulk: Pool::new(BULK_REQUESTS_MAX / 2),
            batches: Pool::new(BATCHES_PER_TENANT),
            foreground: Pool::new(FOREGROUND_CALLS_PER_PROCESSOR * self.processors),
            overflow: Pool::new(OVERFLOW_CALLS_PER_PROCESSOR * self.processors),
            heavy: Pool::new(HEAVY_CALLS_PER_TENANT),
            throttle: OnceLock::new(),
            edits: [1, 1].map(Pool::new),
        };
        Arc::clone(
            self.shares.write().unwrap_or_else(PoisonError::into_inner).entry(tenant.clone()).or_insert(share.into()),
        )
    }

    /// Returns a tenant's use of the places that refuse when they are full.
    pub fn usage(&self, tenant: &TenantId) -> [TableUse; 3] {
        let share = self.share(tenant);
        [("openCalls", &share.open), ("uploads", &share.uploads), ("batches", &share.batches)]
            .map(|(table, pool)| TableUse { table, used: pool.used() as u64, limit: pool.size as u64 })
    }

    /// Admits a call before its body is read. A slow client holds only places of its own tenant.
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
                        .ok_or_else(|| busy(&self.tenant_shed, "calls of this tenant"))?,
                )
            }
        };
        Ok(Ticket { share, places: Vec::new(), _permit: None, _open: open, _load: None, is_background: false })
    }

    /// Waits until a call whose body has arrived may work, and sets its priority.
    pub async fn schedule(&self, ticket: &mut Ticket, route: &Route, asked: &Asked) -> Result<(), Problem> {
        let (share, activity, is_of_customer) =
            (&*ticket.share, asked.handle().activity(), route.home != Home::Anywhere);
        if !route.is_of_tenant() {
            return Ok(());
        }
        let throttle = share.throttle.get_or_init(|| asked.handle().throttle(asked.tenant()));
        if route.weight == Weight::Bulk {
            ticket.is_background = true;
            ticket.places.push(share.bulk.take().await);
            ticket._permit = Some(Box::pin(Arc::clone(throttle).acquire(Work::Bulk)).await);
            ticket.places.push(self.bulk.take().await);
            return Ok(());
        }
        ticket.is_background = asked.body.len() > SMALL_BODY_BYTES || !is_of_customer && !route.authors;
        if is_of_customer {
            throttle.count_call();
        }
        let is_contended =
            if is_of_customer { activity.note(asked.view.number) } else { activity.is_contended(asked.view.number) };
        // A forwarded call has waited at its first node. Two nodes that waited for each other's places would stop.
        if is_contended && asked.came.is_none() {
            if !route.authors && (ticket.is_background || asked.body.len() > THROTTLED_BODY_BYTES) {
                ticket._permit = Some(Box::pin(self.wait(Arc::clone(throttle).acquire(Work::Large))).await?);
            }
            if route.authors {
                let _turn =
                    Box::pin(self.wait(share.edits[usize::from(asked.identity.roles.contains(&Role::Admin))].take()))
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
        ticket._load = is_of_customer.then(|| asked.app.load.take()).transpose()?;
        Ok(())
    }

    /// Throttles a call whose answer is kept for retries. Pass the permit to [`settle`].
    pub async fn throttle_kept(&self, asked: &Asked, route: &Route) -> Result<Option<Permit>, Problem> {
        let is_kept =
            asked.came.is_none() && route.home != Home::Anywhere && asked.headers.contains_key("idempotency-key");
        if !is_kept || !asked.handle().activity().is_contended(asked.view.number) {
            return Ok(None);
        }
        Box::pin(self.wait(asked.handle().throttle(asked.tenant()).acquire(Work::Kept))).await.map(Some)
    }

    async fn wait<T>(&self, turn: impl Future<Output = T>) -> Result<T, Problem> {
        timeout(TURN_WAIT, turn).await.map_err(|_late| busy(&self.tenant_shed, "calls of this tenant"))
    }

    /// Takes the place of a backup.
    pub fn admit_backup(&self) -> Result<impl Send + use<>, Problem> {
        self.operators.try_take(1).ok_or_else(|| busy(&self.batches_shed, "backups"))
    }

    /// Takes the places of a batch or a sample.
    pub fn admit_batch(&self, tenant: &TenantId) -> Result<impl Send + use<>, Problem> {
        self.share(tenant)
            .batches
            .try_take(1)
            .zip(self.batches.try_take(1))
            .ok_or_else(|| busy(&self.batches_shed, "batches"))
    }
}

/// Ends a permit of [`Fairness::throttle_kept`]. Only a large answer earns a pause.
pub fn settle(permit: Option<Permit>, answer: &Result<Response, Problem>) {
    if let Some(permit) = permit
        && !answer.as_ref().is_ok_and(|answer| answer.size_hint().lower() > THROTTLED_BODY_BYTES as u64)
    {
        permit.waive();
    }
}

/// Runs `work` on another runtime. It ends when this is dropped, and its panic is the caller's.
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
