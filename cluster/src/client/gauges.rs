//! The node's current gauges.

use std::time::Duration;

use proffer_engine::budget::holdings::Holdings;
use proffer_engine::keys::TenantId;
use proffer_engine::model::settings::quotas::TableUse;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::meter::ShardMeter;
use crate::inbox::shard::ShardGauges;
use crate::raft::gauges::ReplicaGauges;
use crate::requests::Status;
use crate::storage::log::gauges::LogGauges;
use crate::types::invariants::Violations;
use crate::types::limits::HOLDINGS_WAIT_MS;

/// The gauges of a node.
#[derive(Clone, Debug)]
pub struct Gauges {
    /// The node's readiness, and the revision in force.
    pub status: Status,
    /// True if it holds a catalog lease.
    pub is_leased: bool,
    /// Milliseconds by which the node's clock is ahead of cluster time. `None` before its first lease.
    pub clock_ahead_ms: Option<i64>,
    /// Groups that nobody leads, as far as it knows.
    pub unled: usize,
    /// Tenants whose newest catalog cannot be compiled.
    pub broken: usize,
    /// The shards that it leads.
    pub shards: Vec<ShardGauges>,
    /// Calls to the catalog that are admitted here and not answered.
    pub catalog_open: usize,
    /// Calls to the catalog that were refused here because too much waited, since the node started.
    pub catalog_shed: u64,
    /// Its replicas of groups.
    pub replicas: Vec<ReplicaGauges>,
    /// Its log, if it has one.
    pub log: Option<LogGauges>,
    /// Free space on its disk, in bytes; `None` if it has no disk or cannot tell.
    pub disk_free_bytes: Option<u64>,
    /// Frames that it has received from other nodes since it started.
    pub frames_received: u64,
    /// The global accounts, if it leads the catalog.
    pub holdings: Option<Holdings>,
    /// Each tenant's use of its tables.
    pub usage: Vec<(TenantId, Vec<TableUse>)>,
    /// Tenant, rule and number of calls that exceeded their work budget.
    pub over_budget: Vec<(TenantId, String, u64)>,
}

impl Handle {
    /// Returns this node's call counters for each shard, regardless of which node leads it now.
    pub fn meters(&self) -> impl Iterator<Item = &ShardMeter> {
        self.inner.shards.iter().map(|inbox| &inbox.meter)
    }

    /// Returns the violations of invariants that this node has found since it started.
    pub fn violations(&self) -> &Violations {
        &self.inner.leader_client.local.violations
    }

    /// Returns the node's gauges. O(shards); on the catalog's leader, occasionally O(accounts × shards).
    pub async fn gauges(&self) -> Gauges {
        let (inner, holdings) = (&self.inner, self.holdings().await);
        let usage = self.local_usage().await;
        let shards = inner.router.all().zip(&inner.shards).filter(|(_, inbox)| inbox.is_up());
        Gauges {
            status: self.status(),
            is_leased: inner.lease_holder.is_held(),
            clock_ahead_ms: inner.lease_holder.clock().own_ahead(),
            unled: inner.unled().len(),
            broken: inner.views.load().broken.len(),
            shards: shards.map(|(shard, inbox)| inbox.gauges(shard)).collect(),
            catalog_open: inner.meta.open_calls(),
            catalog_shed: inner.meta.shed.get(),
            replicas: inner.groups.replicas(),
            log: inner.groups.log(),
            disk_free_bytes: inner.leader_client.local.disk.free_bytes(),
            frames_received: inner.leader_client.peers.load().as_ref().map_or(0, |peers| peers.frames_received()),
            over_budget: inner.background.over_budget(),
            usage,
            holdings,
        }
    }

    /// The global accounts all together, if the catalog is led here by somebody who answers soon: one who waits for the log does not.
    async fn holdings(&self) -> Option<Holdings> {
        let deadline = Instant::now() + Duration::from_millis(HOLDINGS_WAIT_MS);
        let answer = self.inner.meta.call(MetaRequest::Holdings, deadline).await;
        if let Ok(MetaAnswer::Holdings(holdings)) = answer { Some(holdings) } else { None }
    }
}
