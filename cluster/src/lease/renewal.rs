//! The background task that keeps a node's catalog lease renewed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use proffer_engine::keys::{Revision, TenantId};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::{ClusterClock, Grantor, Lease, Renew, Report};
use crate::catalog::view::Views;
use crate::ports::clock::Clock;
use crate::types::error::{Error, REMOVED};
use crate::types::limits::{
    COMPILE_WAIT, LEADER_POLL_MS, LEASE_ANSWER_MS, LEASE_ASK_AGAIN_MS, LEASE_RENEW_MS, LEASE_WAIT_MS,
    RETRY_AFTER_BUSY_MS,
};

/// Holds this node's catalog lease and keeps it renewed.
pub(crate) struct LeaseHolder {
    lease: Lease,
    views: Arc<Views>,
    own: Arc<dyn Clock>,
    clock: Arc<ClusterClock>,
    /// The newest committed revision seen in a grant.
    named: AtomicU64,
    /// Signals that a caller is waiting for a lease.
    wanted: Notify,
    /// A peer has refused this node because it was removed from the cluster. The node never gets a lease again.
    removed: AtomicBool,
}

impl LeaseHolder {
    /// Creates a holder without a lease, for a node with the clock `own` that decides under `views`.
    pub(crate) fn new(own: Arc<dyn Clock>, views: Arc<Views>) -> Self {
        LeaseHolder {
            lease: Lease::new(Arc::clone(&own)),
            views,
            clock: Arc::new(ClusterClock::new(Arc::clone(&own))),
            own,
            named: AtomicU64::new(0),
            wanted: Notify::new(),
            removed: AtomicBool::new(false),
        }
    }

    /// Returns the clock that shows cluster time.
    pub(crate) fn clock(&self) -> &Arc<ClusterClock> {
        &self.clock
    }

    /// Returns true if the node may decide and authenticate under its current catalog revision.
    pub(crate) fn is_held(&self) -> bool {
        self.lease.is_held(self.views.revision())
    }

    /// Returns how long the node has been without a lease; `None` while it holds one.
    pub(crate) fn lost_for(&self) -> Option<Duration> {
        self.lease.lost_for()
    }

    /// Returns three catalog revisions: the minimum allowed (the fence), the newest known, and the one in force here.
    pub(crate) fn named(&self) -> (Revision, Revision, Revision) {
        (self.lease.fence(), Revision(self.named.load(Ordering::Relaxed)), self.views.revision())
    }

    /// Returns at once if the lease is held. Otherwise requests a lease and waits briefly for it.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no lease is granted in time.
    pub(crate) async fn held(&self, deadline: Instant) -> Result<(), Error> {
        if self.is_held() {
            return Ok(());
        }
        let until = deadline.min(Instant::now() + Duration::from_millis(LEASE_WAIT_MS));
        while !self.is_held() {
            if Instant::now() >= until {
                return Err(self.refusal());
            }
            // If there is one, and it is the catalog that is behind, asking for another does not help.
            if self.lost_for().is_some() {
                self.wanted.notify_one();
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Waits briefly for the lease, and then until the tenant's compiled catalog includes all emergency exclusions.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the lease or the exclusion does not arrive in time.
    pub(crate) async fn held_for(&self, tenant: &TenantId, deadline: Instant) -> Result<(), Error> {
        if self.views.read(|views| self.lease.is_held(views.revision) && !views.is_held(tenant)) {
            return Ok(());
        }

        // The wait ends a little early, so that the caller still learns that nothing was begun.
        let until = (deadline - Duration::from_millis(LEADER_POLL_MS)).min(Instant::now() + COMPILE_WAIT);
        loop {
            // The lease comes first: the views read afterward have its fence.
            self.held(deadline).await?;
            if !self.views.read(|views| views.is_held(tenant)) {
                return Ok(());
            }
            if Box::pin(timeout_at(until, self.views.wait_until(|views| !views.is_held(tenant)))).await.is_err() {
                let reason = "the tenant's latest catalog is still being compiled; retry shortly".to_owned();
                return Err(Error::Unavailable { reason, retry_after_ms: RETRY_AFTER_BUSY_MS });
            }
        }
    }

    /// Records that this node was removed from the cluster. Returns true the first time.
    pub(crate) fn note_removed(&self) -> bool {
        !self.removed.swap(true, Ordering::Relaxed)
    }

    /// Returns true if this node has learned that it was removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Returns the error for calls made while the node has no lease.
    pub(crate) fn refusal(&self) -> Error {
        let reason = match self.lost_for() {
            _ if self.is_removed() => format!("this node {REMOVED}"),
            Some(lost) => format!(
                "no catalog lease for {} ms, because this node has lost contact with the catalog's leader; \
                 retry on another node, and check that a majority of the nodes is up and connected",
                lost.as_millis()
            ),
            None => "no catalog lease, because this node's catalog is out of date; retry shortly, or on another node"
                .to_owned(),
        };
        Error::Unavailable { reason, retry_after_ms: RETRY_AFTER_BUSY_MS }
    }

    /// Renews the lease, and reports each revision as it comes into force. Runs until the future is dropped.
    pub(crate) async fn keep(&self, node: u64, boots: u64, grantor: Arc<dyn Grantor>) {
        tokio::join!(self.renew(node, boots, &*grantor), self.tell(node, boots, &*grantor));
    }

    async fn renew(&self, node: u64, boots: u64, grantor: &dyn Grantor) {
        loop {
            let started = Instant::now();
            let is_granted = self.renew_once(node, boots, grantor).await;
            let pause = |ms| started + Duration::from_millis(ms);
            // However many want it, one asks no sooner than after this.
            tokio::time::sleep_until(pause(if is_granted { 1 } else { LEASE_ASK_AGAIN_MS })).await;
            if is_granted {
                let next = tokio::time::sleep_until(pause(LEASE_RENEW_MS));
                tokio::select! {
                    biased;
                    () = self.wanted.notified() => {}
                    () = next => {}
                }
            }
        }
    }

    async fn renew_once(&self, node: u64, boots: u64, grantor: &dyn Grantor) -> bool {
        let asked_at = self.lease.before_asking();
        let report = self.report(node, boots);
        let renew = Renew { report, wall: self.own.wall(), known: self.clock.known() };
        let answer = timeout(Duration::from_millis(LEASE_ANSWER_MS), grantor.renew(renew)).await;
        let Ok(Some(grant)) = answer else { return false };
        // In this order: whoever sees that there is a lease knows what time it is.
        self.clock.granted(asked_at, grant);
        self.lease.granted(asked_at, grant);
        self.views.expect(grant.revision);
        self.named.fetch_max(grant.revision.0, Ordering::Relaxed);
        true
    }

    async fn tell(&self, node: u64, boots: u64, grantor: &dyn Grantor) {
        let mut newest = self.views.watch();
        while newest.changed().await.is_ok() {
            grantor.report(self.report(node, boots));
        }
    }

    fn report(&self, node: u64, boots: u64) -> Report {
        self.views.read(|views| Report {
            node,
            boots,
            in_force: views.revision,
            compiled: views.compiled,
            lagging: views.lagging_set,
        })
    }
}
