//! Serves requests for the groups that this node leads.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use proffer_engine::keys::{CustomerId, ShardId, TenantId};
use proffer_engine::profile::slots::{Slot, SlotKey};
use proffer_engine::profile::state::merges::LoggedId;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::{LeaderClient, Message, Request, Retry};
use crate::catalog::roster::Roster;
use crate::catalog::view::Views;
use crate::decision_log::DecisionLog;
use crate::decision_log::reading::{RecordFilter, TraceRead, WantedTraces};
use crate::delivery::Delivery;
use crate::inbox::background::Background;
use crate::inbox::meta::MetaInbox;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::shard::ShardInbox;
use crate::inbox::shard_request::{Lookup, Portion, Scan, ShardAnswer, ShardRequest, TrafficClass};
use crate::lease::LeaseHolder;
use crate::ports::disk::Disk;
use crate::ports::entropy::Entropy;
use crate::ports::offload::{self, Offload};
use crate::ports::spans::SpanPropagator;
use crate::raft::groups::Groups;
use crate::routing::consistent_snapshot::ConsistentSnapshots;
use crate::routing::large_answers::LargeAnswers;
use crate::shard::reading::run_scan;
use crate::traces::KeptTrace;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::invariants::Violations;
use crate::types::limits::NOTICE_LIFE;
use crate::types::memory::Memory;
use crate::types::sharding::ShardMap;

/// This node's inboxes, and the other local state that serves routed requests.
pub(crate) struct Local {
    /// The inbox of every shard that the cluster may ever have.
    pub(crate) shards: Vec<Arc<ShardInbox>>,
    /// The key that maps customers to hash slots.
    pub(crate) slot_key: SlotKey,
    /// The shard map that the cluster was founded with.
    pub(crate) first_map: Arc<ShardMap>,
    pub(crate) meta: Arc<MetaInbox>,
    pub(crate) offload: Arc<dyn Offload>,
    pub(crate) groups: Arc<dyn Groups>,
    /// This node's copy of the roster, which lists the cluster's nodes and replicas.
    pub(crate) roster: watch::Receiver<Arc<Roster>>,
    /// The snapshots taken on this node for backups and not yet fetched.
    pub(crate) snapshots: ConsistentSnapshots,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) lease_holder: Arc<LeaseHolder>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) violations: Arc<Violations>,
    pub(crate) views: Arc<Views>,
    pub(crate) background: Arc<Background>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// This node's part of the decision log.
    pub(crate) log: Arc<DecisionLog>,
    /// The delivery statistics of the decisions that this node made.
    pub(crate) delivery: Arc<Delivery>,
    /// The configured Studio URL. See [`Config::console_url`](crate::types::config::Config::console_url).
    pub(crate) console_url: Option<String>,
    pub(crate) large_answers: LargeAnswers,
    /// The last notice for the operator that the HTTP interface posted, with its time.
    pub(crate) notice: ArcSwapOption<(String, Instant)>,
    /// Propagates tracing spans between nodes. It is set only if this node traces calls.
    pub(crate) spans: OnceLock<Arc<dyn SpanPropagator>>,
}

impl Local {
    /// Returns the current notice for the operator, unless it has expired.
    pub(crate) fn current_notice(&self) -> Option<String> {
        let notice = self.notice.load_full()?;
        (notice.1.elapsed() < NOTICE_LIFE).then(|| notice.0.clone())
    }

    /// Returns this node's copy of the shard map. It may be out of date, in which case a shard refuses the call.
    pub(crate) fn shard_map(&self) -> Arc<ShardMap> {
        Arc::clone(self.roster.borrow().scaled().unwrap_or(&self.first_map))
    }

    /// Returns the shard that holds a slot, by this node's copy of the shard map.
    pub(crate) fn owner(&self, slot: Slot) -> ShardId {
        self.roster.borrow().scaled().unwrap_or(&self.first_map).owner(slot)
    }

    /// Returns cluster time; `None` before this node's first catalog lease.
    pub(crate) fn time(&self) -> Option<Timestamp> {
        self.lease_holder.clock().known()
    }

    /// Returns this node's newest `limit` traces of a tenant: those of `customers` or of one `decision`, if given.
    pub(crate) async fn read_traces(
        &self,
        tenant: &TenantId,
        customers: Vec<LoggedId>,
        wanted: Option<WantedTraces>,
        limit: usize,
    ) -> Result<Vec<KeptTrace>, Error> {
        let log = Arc::clone(&self.log);
        let since = self.time().map_or(Timestamp(0), |now| self.log.kept_since(now));
        let filter = RecordFilter { tenant: Some(tenant.clone()), customers, since };
        let removed = self.roster.borrow().removed().map(|(node, _)| node).collect();
        let request = TraceRead { filter, wanted, limit, removed };
        self.background.run(tenant, move || log.traces(&request)).await
    }

    /// Waits until the reports include every record that is in this node's spool now.
    pub(crate) async fn wait_for_fold(&self, deadline: Instant) -> Result<(), Error> {
        let end = self.log.spool_end();
        let mut folded = self.log.folded.subscribe();
        if *folded.borrow() < end {
            self.log.wants_fold.notify_one();
        }
        timeout_at(deadline, folded.wait_for(|folded| *folded >= end)).await.map(drop).map_err(|_late| Error::Expired)
    }

    /// Returns a customer's hash slot.
    pub(crate) fn slot(&self, tenant: &TenantId, customer: &CustomerId) -> Slot {
        self.slot_key.slot(tenant, &customer.0)
    }

    /// Returns the inboxes of the shards that this node knows of.
    pub(crate) fn inboxes(&self) -> impl Iterator<Item = (ShardId, &Arc<ShardInbox>)> {
        self.shard_map().all().zip(&self.shards)
    }

    /// Fails with [`Error::NotFound`] unless this node knows of the shard.
    pub(crate) fn check_shard(&self, shard: ShardId) -> Result<(), Error> {
        if shard.0 < self.shard_map().shards() { Ok(()) } else { Err(Error::NotFound(format!("shard {}", shard.0))) }
    }

    pub(crate) fn inbox(&self, shard: ShardId) -> Result<&Arc<ShardInbox>, Error> {
        let inbox = self.shards.get(usize::from(shard.0));
        inbox.ok_or_else(|| Error::NotFound(format!("shard {}", shard.0)))
    }

    /// Returns true if this node leads the group and accepts its requests.
    pub(crate) fn leads(&self, group: Group) -> Result<bool, Error> {
        match group {
            Group::Meta => Ok(self.meta.is_up()),
            Group::Shard(shard) => Ok(self.inbox(shard)?.is_up()),
        }
    }

    /// Serves a request to a shard that this node leads.
    pub(crate) async fn shard(
        &self,
        shard: ShardId,
        request: ShardRequest,
        deadline: Instant,
    ) -> Result<ShardAnswer, Error> {
        let inbox = self.inbox(shard)?;
        match request {
            ShardRequest::Scan(scan, portion) => self.scan(inbox, scan, portion, deadline).await,
            ShardRequest::Decide(_) | ShardRequest::State => Err(Error::Invalid(
                "a shard received an internal request of the wrong kind; report this as a bug".to_owned(),
            )),
            _ => inbox.call(request, deadline).await?.into_answer(),
        }
    }

    /// Runs a scan on a background thread, on a copy of the shard's committed state.
    async fn scan(
        &self,
        inbox: &ShardInbox,
        scan: Scan,
        portion: Portion,
        deadline: Instant,
    ) -> Result<ShardAnswer, Error> {
        // Sums over all profiles run one at a time. A sum keeps its turn to its end, even if its caller has gone.
        let counting = if matches!(
            scan,
            Scan::Experiment { .. }
                | Scan::Attributes { .. }
                | Scan::Survey { .. }
                | Scan::Audience { .. }
                | Scan::Values { .. }
                | Scan::CodeOwners { .. }
        ) {
            Some(timeout_at(deadline, inbox.begin_to_count()).await.map_err(|_late| Error::Expired)?)
        } else {
            None
        };

        let mut state = inbox.call(ShardRequest::Scan(scan.clone(), portion.clone()), deadline).await?.into_state()?;
        // `caller` is dropped when the call ends, also by its deadline.
        let caller = Arc::new(());
        let views = self.views.load();
        let waiting = Arc::downgrade(&caller);
        let run = move || {
            let _counting = counting;
            state.narrow(&portion.slots, portion.with_departed);
            run_scan(&state, scan, &views, &|| waiting.strong_count() > 0)
        };

        let answer = timeout_at(deadline, offload::call(&*self.offload, offload::Pool::Background, run)).await;
        answer.map_err(|_late| Error::Expired)?.map_err(|_lost| Error::Poisonous)
    }

    /// Returns a cheap copy of the committed state of a shard that this node leads.
    pub(crate) async fn state(&self, shard: ShardId, deadline: Instant) -> Result<ShardState, Error> {
        self.inbox(shard)?.call(ShardRequest::State, deadline).await?.into_state()
    }

    /// Serves a request to the meta group. Fails unless this node leads the group.
    pub(crate) async fn meta(&self, request: MetaRequest, deadline: Instant) -> Result<MetaAnswer, Error> {
        if let MetaRequest::Report { shard, .. } = request {
            // The ledger would grant units to a shard that does not exist.
            self.check_shard(shard)?;
        }
        self.meta.call(request, deadline).await
    }
}

impl Request for ShardRequest {
    type Group = ShardId;
    type Answer = ShardAnswer;

    fn retry(&self) -> Retry {
        match self {
            ShardRequest::Notice(_) | ShardRequest::State => Retry::Never,
            ShardRequest::Decide(_) | ShardRequest::Record(_) | ShardRequest::Code(_) | ShardRequest::Write { .. } => {
                Retry::IfNotApplied
            }
            // Its outcome stays unknown once the source has left. The merge then has to read its progress again.
            ShardRequest::Lookup(_, Lookup::Transfer { .. }) => Retry::IfNotApplied,
            ShardRequest::Profile { .. }
            | ShardRequest::Lookup(..)
            | ShardRequest::Scan(..)
            | ShardRequest::LogHead { .. }
            | ShardRequest::Handover(_) => Retry::Read,
        }
    }

    fn waits_for_room(&self) -> bool {
        matches!(
            self,
            ShardRequest::Write { class: TrafficClass::Bulk(_), .. }
                | ShardRequest::Scan(Scan::Experiment { .. } | Scan::Report { .. }, _)
        )
    }

    async fn serve(&self, client: &LeaderClient, shard: ShardId, deadline: Instant) -> Result<ShardAnswer, Error> {
        client.local.shard(shard, self.clone(), deadline).await
    }

    fn message(&self, shard: ShardId) -> Message {
        Message::Shard(shard, self.clone())
    }
}

impl Request for MetaRequest {
    type Group = Group;
    type Answer = MetaAnswer;

    fn retry(&self) -> Retry {
        match self {
            MetaRequest::Report { .. }
            | MetaRequest::Configured(_)
            | MetaRequest::Renew(_)
            | MetaRequest::InForce(_) => Retry::Never,
            MetaRequest::Enroll(_) | MetaRequest::Able { .. } | MetaRequest::Lend(..) => Retry::Idempotent,
            MetaRequest::Budget { .. }
            | MetaRequest::Everywhere(..)
            | MetaRequest::Grants
            | MetaRequest::Spending(_)
            | MetaRequest::Holdings
            | MetaRequest::Over(_) => Retry::Read,
            _ => Retry::IfNotApplied,
        }
    }

    async fn serve(&self, client: &LeaderClient, _: Group, deadline: Instant) -> Result<MetaAnswer, Error> {
        client.local.meta(self.clone(), deadline).await
    }

    fn message(&self, _: Group) -> Message {
        Message::Meta(self.clone())
    }
}
