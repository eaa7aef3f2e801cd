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

/// The current values of a node's metrics.
#[derive(Clone, Debug)]
pub struct Gauges {
    /// The node's readiness, and the revision in force.
    pub status: Status,
    /// True if the node holds a catalog lease.
    pub is_leased: bool,
    /// Milliseconds by which the node's clock is ahead of cluster time. `None` before its first lease.
    pub clock_ahead_ms: Option<i64>,
    /// The number of groups without a leader, as far as the node knows.
    pub unled: usize,
    /// The number of hash slots that have yet to move to new shards.
    pub slots_to_move: u16,
    /// The number of tenants whose newest catalog cannot be compiled.
    pub broken: usize,
    /// The gauges of the shards that the node leads.
    pub shards: Vec<ShardGauges>,
    /// The number of catalog calls that this node has admitted and not yet answered.
    pub catalog_open: usize,
    /// The number of catalog calls that this node has refused since it started, because its inbox was full.
    pub catalog_shed: u64,
    /// The gauges of the node's replicas.
    pub replicas: Vec<ReplicaGauges>,
    /// The gauges of the node's write-ahead log, if it has one.
    pub log: Option<LogGauges>,
    /// The size of the node's decision log, in bytes.
    pub decision_log_bytes: u64,
    /// The number of records that the decision log has dropped since the node started, because it could not write them.
    pub decision_log_dropped: u64,
    /// The free space on the node's disk, in bytes; `None` if it has no disk or cannot tell.
    pub disk_free_bytes: Option<u64>,
    /// The number of frames received from other nodes since this node started.
    pub frames_received: u64,
    /// The totals over all global caps; `None` unless the node leads the meta group.
    pub holdings: Option<Holdings>,
    /// Each tenant's use of its quotas, by table.
    pub usage: Vec<(TenantId, Vec<TableUse>)>,
    /// The number of calls that exceeded their work budget, for each tenant and rule.
    pub over_budget: Vec<(TenantId, String, u64)>,
}

impl Handle {
    /// Returns this node's call counters for each shard, regardless of which node leads it now.
    pub fn meters(&self) -> impl Iterator<Item = &ShardMeter> {
        self.local().inboxes().map(|(_, inbox)| &inbox.meter)
    }

    /// Returns the violations of invariants that this node has found since it started.
    pub fn violations(&self) -> &Violations {
        &self.local().violations
    }

    /// Returns the node's gauges. O(shards); on the catalog's leader, occasionally O(accounts × shards).
    pub async fn gauges(&self) -> Gauges {
        let inner = &self.inner;
        let local = self.local();
        let holdings = self.holdings().await;
        let usage = self.local_usage().await;
        let shards = local.inboxes().filter(|(_, inbox)| inbox.is_up());

        Gauges {
            status: self.status(),
            is_leased: local.lease_holder.is_held(),
            clock_ahead_ms: local.lease_holder.clock().own_ahead(),
            unled: inner.unled().len(),
            slots_to_move: local.shard_map().slots_to_move(),
            broken: local.views.load().broken.len(),
            shards: shards.map(|(shard, inbox)| inbox.gauges(shard)).collect(),
            catalog_open: local.meta.open_calls(),
            catalog_shed: local.meta.shed.get(),
            replicas: local.groups.replicas(),
            log: local.groups.log(),
            decision_log_bytes: local.log.bytes(),
            decision_log_dropped: local.log.dropped.get(),
            disk_free_bytes: local.disk.free_bytes(),
            frames_received: inner.leader_client.peers.load().as_ref().map_or(0, |peers| peers.frames_received()),
            over_budget: local.background.over_budget(),
            usage,
            holdings,
        }
    }

    /// Returns the totals of all global accounts, if this node leads the meta group and its leader answers promptly.
    async fn holdings(&self) -> Option<Holdings> {
        let deadline = Instant::now() + Duration::from_millis(HOLDINGS_WAIT_MS);
        let answer = self.local().meta.call(MetaRequest::Holdings, deadline).await;
        if let Ok(MetaAnswer::Holdings(holdings)) = answer { Some(holdings) } else { None }
    }
}
