//! The handle: the interface of the cluster for `api` and `node`. Calls about one customer lie in `customers`, those about many in `bulk`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::keys::{CustomerId, OfferKey, Revision, ShardId, TenantId};
use proffer_engine::learn::Learned;
use proffer_engine::time::{Span, Timestamp};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::catalog::keyring::Identity;
use crate::catalog::view::{CatalogAt, SiteName, TenantSet, TenantView};
use crate::client::Checkouts;
use crate::client::accounts::Sides;
use crate::client::change_sets::keep_schedules;
use crate::client::readiness::Startup;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::shard_request::{Lookup, ShardAnswer, ShardRequest};
use crate::learning::Learning;
use crate::membership::step_down::StepDown;
use crate::ports::spans::SpanPropagator;
use crate::requests::{BudgetReport, Examined, LeaderLocation};
use crate::routing::{LeaderClient, Local, pause_before_rerouting};
use crate::types::error::Error;
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::limits::BUDGET_READS_MAX;
use crate::types::task::{self, join_all};

/// A shared handle to a running node. The node runs until [`Handle::shutdown`] is called.
#[derive(Clone)]
pub struct Handle {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) learning: Arc<Learning>,
    pub(crate) leader_client: LeaderClient,
    /// The parameters that the cluster was created with.
    pub(crate) founding: Founding,
    /// Hands this node's leaderships to other nodes; `None` if the node runs without peers.
    pub(crate) step_down: Option<StepDown>,
    /// The tasks that run beside the actors for the lifetime of the node.
    pub(crate) tasks: Mutex<JoinSet<()>>,
    pub(crate) checkouts: Checkouts,
    pub(crate) startup: Startup,
    /// True once shutdown has begun and no more calls are admitted.
    pub(crate) closing: AtomicBool,
    /// Tells the supervisor to drain, and signals when it has finished.
    pub(crate) drain: watch::Sender<bool>,
    pub(crate) drained: watch::Receiver<bool>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("node", &self.node()).finish_non_exhaustive()
    }
}

impl Inner {
    /// Returns the groups that have no known leader. A new shard does not count until it has slots.
    pub(crate) fn unled(&self) -> Vec<Group> {
        let all = std::iter::once(Group::Meta).chain(self.leader_client.local.shard_map().holders().map(Group::Shard));
        all.filter(|group| self.leader_client.locate(*group) == Ok(LeaderLocation::Nowhere)).collect()
    }
}

impl Handle {
    pub(crate) fn new(inner: Inner) -> Self {
        let inner = Arc::new(inner);
        task::spawn_in(&mut inner.tasks.lock().expect("no holder panics"), keep_schedules(Arc::downgrade(&inner)));
        Handle { inner }
    }

    /// Returns this node's inboxes and other local state.
    pub(crate) fn local(&self) -> &Local {
        &self.inner.leader_client.local
    }

    /// Returns a tenant's current catalog view; `None` for an unknown tenant. Call once per request. O(log tenants).
    pub fn tenant(&self, tenant: &TenantId) -> Option<Arc<TenantView>> {
        self.local().views.tenant(tenant)
    }

    /// Returns a tenant's latest authored catalog, even if this release cannot decide with it. O(tenants).
    pub fn authored(&self, tenant: &TenantId) -> Option<Arc<TenantCatalog>> {
        self.local().views.newest(tenant)
    }

    /// Returns this node's statistics on the responses to a tenant's offers, over all shards. They are at most about a second old. O(log tenants).
    pub fn learned(&self, tenant: &TenantId) -> Arc<Learned> {
        self.inner.learning.of(tenant)
    }

    /// Returns the ids of all tenants.
    pub fn tenants(&self) -> Vec<TenantId> {
        self.local().views.tenants()
    }

    /// Returns the cluster's random secret, which is the same on every node and never changes.
    pub fn secret(&self) -> [u8; 16] {
        self.inner.founding.secret
    }

    /// Returns the time span whose changes were lost in a restore from a backup; `None` if there was no restore.
    pub fn lost_time(&self) -> Option<Span> {
        self.inner.founding.restored.map(|restored| restored.lost)
    }

    /// Waits briefly until this node holds a catalog lease. Every exclusion and key revocation acknowledged before the
    /// call is then enforced here.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no lease is granted in time.
    pub async fn leased(&self, deadline: Instant) -> Result<(), Error> {
        self.local().lease_holder.held(deadline).await
    }

    /// As [`Handle::leased`], and also waits until the tenant's view includes all emergency exclusions.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the wait is too long.
    pub async fn leased_for(&self, tenant: &TenantId, deadline: Instant) -> Result<(), Error> {
        self.local().lease_holder.held_for(tenant, deadline).await
    }

    /// Returns cluster time. A node learns cluster time from its first catalog lease.
    ///
    /// # Errors
    /// [`Error::Unavailable`] before the first lease.
    pub fn time(&self) -> Result<Timestamp, Error> {
        self.local().lease_holder.clock().known().ok_or_else(|| self.local().lease_holder.refusal())
    }

    /// Returns cluster time, if this node holds a catalog lease.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without a catalog lease.
    pub fn leased_time(&self) -> Result<Timestamp, Error> {
        if self.local().lease_holder.is_held() { self.time() } else { Err(self.local().lease_holder.refusal()) }
    }

    /// Returns the holder of the API key whose secret has this MAC, unless the key has expired.
    ///
    /// # Errors
    /// [`Error::Unavailable`] without a catalog lease, because this node may have missed a revocation.
    pub fn verify_api_key(&self, mac: &[u8; 32]) -> Result<Option<Arc<Identity>>, Error> {
        // In this order: what was revoked before it is looked up is not in what is looked up.
        let now = self.leased_time()?;
        let identity = self.local().views.identity(mac);
        Ok(identity.filter(|identity| now < identity.until))
    }

    /// As [`Handle::verify_api_key`], but works without a lease, so the key may have been revoked. Use it only for
    /// routes that show no tenant data and are needed when the node is cut off.
    pub fn last_known_api_key(&self, mac: &[u8; 32]) -> Option<Arc<Identity>> {
        let identity = self.local().views.identity(mac);
        identity.filter(|identity| !self.time().is_ok_and(|now| now >= identity.until))
    }

    /// Returns the view of the tenant that has a site with this name. Needs no catalog lease.
    pub fn tenant_of_site(&self, kind: SiteName, name: &str) -> Option<Arc<TenantView>> {
        self.local().views.of_site(kind, name)
    }

    /// Shows `text` in this node's status and in the cluster's health check for ten minutes, in place of any earlier notice.
    pub fn post_notice(&self, text: String) {
        self.local().notice.store(Some(Arc::new((text, Instant::now()))));
    }

    /// Returns the notice that was posted on this node, unless it has expired.
    pub fn notice(&self) -> Option<String> {
        self.local().current_notice()
    }

    /// Returns a tenant's catalog at `revision`; `None` if that revision cannot be reconstructed.
    pub fn catalog_at(&self, tenant: &TenantId, revision: Revision) -> Option<CatalogAt> {
        self.local().views.at(tenant, revision)
    }

    /// Returns the newest catalog revision applied on this node. A tenant's compiled view may be older.
    pub fn revision(&self) -> Revision {
        self.local().views.revision()
    }

    /// Returns the newest revision whose changes are all included in a tenant's view on this node.
    pub fn revision_of(&self, tenant: &TenantId) -> Revision {
        self.local().views.read(|views| views.revision_of(tenant))
    }

    /// Returns the node that leads a customer's shard. The result is only a hint, because leaders change. O(nodes).
    pub fn place(&self, tenant: &TenantId, customer: &CustomerId) -> LeaderLocation {
        self.inner.leader_client.locate(self.shard_number(tenant, customer).into()).unwrap_or(LeaderLocation::Nowhere)
    }

    /// Returns the ids of all other nodes that this node knows.
    pub fn other_nodes(&self) -> Vec<u64> {
        self.inner.leader_client.peers.load().as_ref().map_or(Vec::new(), |peers| peers.nodes())
    }

    /// Sets the propagator that carries tracing spans between nodes. Only the first call has an effect.
    pub fn propagate_spans(&self, spans: Arc<dyn SpanPropagator>) {
        let _ = self.local().spans.set(spans);
    }

    /// Waits until a tenant's view on this node includes all changes up to `revision`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] past the deadline.
    pub async fn wait_for_revision(
        &self,
        tenant: &TenantId,
        revision: Revision,
        deadline: Instant,
    ) -> Result<(), Error> {
        let reached = self.local().views.wait_until(|views| views.revision_of(tenant) >= revision);
        timeout_at(deadline, reached).await.map_err(|_late| {
            Error::unavailable(format!("catalog revision {revision} has not reached this node yet; retry shortly"))
        })
    }

    /// Waits until [`Handle::revision`] is newer than `revision`.
    pub async fn revision_passes(&self, revision: Revision) {
        self.local().views.wait_until(|views| views.revision > revision).await;
    }

    /// Waits until `revision` is in force on every node that may decide, for `tenant` or, if `None`, for all tenants.
    ///
    /// # Errors
    /// [`Error::NotLed`] if nobody leads the catalog, [`Error::Unavailable`] past the deadline.
    pub async fn wait_everywhere(
        &self,
        tenant: Option<&TenantId>,
        revision: Revision,
        deadline: Instant,
    ) -> Result<(), Error> {
        let tenants =
            tenant.and_then(|tenant| self.tenant(tenant)).map_or(TenantSet::ALL, |view| TenantSet::of([view.number]));
        self.open()?;
        match self.inner.leader_client.call(Group::Meta, &MetaRequest::Everywhere(revision, tenants), deadline).await {
            Ok(_) => Ok(()),
            Err(Error::Unknown | Error::Expired) => Err(Error::unavailable(format!(
                "catalog revision {revision} is stored, but has not reached every node yet; \
                 check `proffer cluster status` if this persists"
            ))),
            Err(error) => Err(error),
        }
    }

    /// Returns the state of an offer's global caps, from the ledger and all shard leaders. A shard whose totals are
    /// inconsistent with the ledger's is read again.
    ///
    /// An unreachable shard is represented by its last report, unless `linearizable` is set.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if units move faster than they can be read, or if a last report is from before a handover;
    /// and see [`Error`].
    pub async fn budget(
        &self,
        tenant: &TenantId,
        offer: OfferKey,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<BudgetReport, Error> {
        Ok(self.read_sides(tenant, offer, linearizable, deadline).await?.report())
    }

    /// Reads the ledger's and the shards' records of an offer's accounts, so that they agree with each other.
    pub(super) async fn read_sides(
        &self,
        tenant: &TenantId,
        offer: OfferKey,
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Sides, Error> {
        self.known(tenant)?;
        let now = Instant::now();
        let patience = if linearizable { deadline } else { now + deadline.saturating_duration_since(now) / 2 };
        loop {
            match self.read_budget(tenant, offer, linearizable, (patience, deadline)).await {
                Err(refusal @ Error::WrongShard { .. }) => pause_before_rerouting(refusal, deadline).await?,
                sides => return sides,
            }
        }
    }

    /// Makes one attempt of [`Handle::budget`]. Fails with [`Error::WrongShard`] if slots move meanwhile. After
    /// `settled_by`, a shard whose slots are moving counts as unreachable.
    async fn read_budget(
        &self,
        tenant: &TenantId,
        offer: OfferKey,
        linearizable: bool,
        (settled_by, deadline): (Instant, Instant),
    ) -> Result<Sides, Error> {
        let mut sides = Sides::default();
        let map = self.local().shard_map();
        let holders: BTreeSet<ShardId> = map.holders().collect();
        let mut torn = holders.clone();
        let mut has_unreachable = false;

        for _ in 0..BUDGET_READS_MAX {
            let request = MetaRequest::Budget { tenant: tenant.clone(), offer };
            if let MetaAnswer::Rows(rows) = self.inner.leader_client.call(Group::Meta, &request, deadline).await? {
                sides.ledger = rows;
            }
            if sides.put_others_reported(&holders) {
                // An earlier answer of a donor could be from before its handover.
                torn.clone_from(&holders);
            }

            let accounts: Vec<_> = sides.ledger.iter().map(|row| row.account).collect();
            // There is to be time for another read after a shard that does not answer.
            let now = Instant::now();
            let patience = if linearizable { deadline } else { now + deadline.saturating_duration_since(now) / 2 };
            let asks = torn.into_iter().map(|shard| {
                let request = ShardRequest::Lookup(tenant.clone(), Lookup::Held(accounts.clone(), map.slots_of(shard)));
                async move { (shard, self.inner.leader_client.call(shard, &request, patience).await) }
            });

            for (shard, answer) in join_all(asks).await {
                match answer {
                    Ok(ShardAnswer::Held(held)) => sides.put(shard, held),
                    Err(refusal @ Error::WrongShard { .. }) if Instant::now() < settled_by => return Err(refusal),
                    Err(error) if !linearizable && error.retryable() => {
                        sides.put_reported(shard);
                        has_unreachable = true;
                    }
                    Ok(_) => {}
                    Err(error) => return Err(error),
                }
            }

            torn = sides.torn();
            if has_unreachable && sides.straddles_handover() {
                return Err(Error::unavailable(
                    "the budget cannot be totaled, because a shard is unreachable after scaling; retry shortly",
                ));
            }
            if torn.is_empty() {
                return Ok(sides);
            }
        }

        Err(Error::unavailable("the budget is changing too fast to read a consistent total; retry the call"))
    }

    /// Returns the state of this node's replica of a group, leader or not; `None` if none runs here. O(state), on a
    /// copy.
    pub async fn examine(&self, group: Group) -> Option<Examined> {
        self.local().groups.examine(group).await
    }

    /// Returns the groups, with their terms, for which this node holds a read lease. No two nodes hold one group's
    /// lease at the same time. O(groups).
    pub fn answers_reads(&self) -> Vec<(Group, u64)> {
        self.local().groups.answers_reads()
    }

    /// Stops admitting calls, finishes those in progress, writes snapshots and statistics, and closes the logs. Idempotent.
    pub async fn shutdown(&self) {
        self.inner.closing.store(true, Ordering::Release);
        self.inner.drain.send_replace(true);
        let mut drained = self.inner.drained.clone();
        // An error means that the supervisor is gone: then there is nothing left to wait for.
        let _ = drained.wait_for(|drained| *drained).await;
        self.inner.leader_client.peers.store(None);
        self.inner.tasks.lock().expect("no holder panics").abort_all();
        let Local { log, delivery, disk, .. } = self.local();
        let delivery = Arc::clone(delivery);
        let disk = Arc::clone(disk);
        let _lost = log.run_blocking(move |_| delivery.save(&*disk)).await;
        log.close(self.local().time()).await;
    }

    /// Returns the shard that stores a customer's profile, by this node's copy of the shard map.
    pub fn shard_number(&self, tenant: &TenantId, customer: &CustomerId) -> ShardId {
        self.local().owner(self.local().slot(tenant, customer))
    }

    pub(crate) fn open(&self) -> Result<(), Error> {
        if self.inner.closing.load(Ordering::Acquire) {
            return Err(Error::unavailable("the node is shutting down; retry on another node"));
        }
        Ok(())
    }

    /// Returns a tenant's catalog view. Fails if the tenant is unknown or the node is shutting down.
    pub(crate) fn known(&self, tenant: &TenantId) -> Result<Arc<TenantView>, Error> {
        self.open()?;
        self.tenant(tenant).ok_or_else(|| Error::UnknownTenant(tenant.to_string()))
    }
}
