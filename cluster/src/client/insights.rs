//! Cluster-wide queries for reports: samples, budgets and consoles.

use proffer_engine::collections::SortDyn;
use proffer_engine::keys::{OfferKey, TenantId};
use proffer_engine::profile::tallies::counts::Counter;
use proffer_engine::profile::tallies::evidence::PeriodTally;
use tokio::time::{Instant, timeout_at};

use crate::client::handle::Handle;
use crate::delivery::{DaysReport, DeliveryQuery, DeliveryReport};
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::shard_request::{Lookup, ShardAnswer, ShardRequest};
use crate::requests::{Gathered, Spending};
use crate::routing::{PeerAnswer, ToNode};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::GATHER_TIMEOUT;
use crate::types::task::join_all;

impl Handle {
    /// Returns each node's delivery statistics: the results of sampled decisions, by offer.
    pub async fn delivery(&self, query: DeliveryQuery, deadline: Instant) -> Gathered<DeliveryReport> {
        let read = |answer| if let PeerAnswer::Delivery(report) = answer { Some(report) } else { None };
        self.gather(ToNode::Delivery(query), read, deadline).await
    }

    /// Returns each node's daily decision counts for a tenant.
    pub async fn days(&self, tenant: &TenantId, deadline: Instant) -> Gathered<DaysReport> {
        let read = |answer| if let PeerAnswer::Days(days) = answer { Some(days) } else { None };
        self.gather(ToNode::Days(tenant.clone()), read, deadline).await
    }

    /// Returns the URL of each node's Studio, if it serves one.
    pub async fn consoles(&self, deadline: Instant) -> Gathered<Option<String>> {
        let read = |answer| if let PeerAnswer::Console(url) = answer { Some(url) } else { None };
        self.gather(ToNode::Console, read, deadline).await
    }

    /// Returns the last reported use of a tenant's global caps, now and in the last two days, sorted by cap.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn spending(&self, tenant: &TenantId, deadline: Instant) -> Result<Vec<Spending>, Error> {
        // The long deadline of a bulk call must not be spent on waiting for a leader.
        let deadline = deadline.min(Instant::now() + 2 * GATHER_TIMEOUT);
        let answer =
            self.inner.leader_client.call(Group::Meta, &MetaRequest::Spending(tenant.clone()), deadline).await?;
        if let MetaAnswer::Spending(accounts) = answer { Ok(accounts) } else { Err(Error::Unknown) }
    }

    /// Returns the learning evidence of one offer, or of all offers, sorted by source, weight and day.
    ///
    /// # Errors
    /// A shard does not answer in time.
    pub async fn evidence(
        &self,
        tenant: &TenantId,
        offer: Option<OfferKey>,
        deadline: Instant,
    ) -> Result<Vec<PeriodTally>, Error> {
        let mut periods = Vec::new();
        for answer in self.ask_all(ShardRequest::Lookup(tenant.clone(), Lookup::Evidence(offer)), deadline).await? {
            let ShardAnswer::Evidence(of_shard) = answer else { return Err(Error::Unknown) };
            periods.extend(of_shard);
        }
        // Shards have evidence of different days, so their months overlap without being equal.
        periods.sort_dyn_by_key(|period| (period.source, period.weight, period.from));
        periods.dedup_by(|later, kept| {
            let overlaps = (later.source, later.weight) == (kept.source, kept.weight) && later.from <= kept.to;
            if overlaps {
                kept.to = kept.to.max(later.to);
                kept.tally.add_times(later.tally, 1);
            }
            overlaps
        });
        Ok(periods)
    }

    /// Sends a request to every node, including this node, and waits at most [`GATHER_TIMEOUT`] for the answers.
    pub(super) async fn gather<T>(
        &self,
        request: ToNode,
        read: fn(PeerAnswer) -> Option<T>,
        deadline: Instant,
    ) -> Gathered<T> {
        self.gather_until(request, read, deadline.min(Instant::now() + GATHER_TIMEOUT)).await
    }

    /// As [`Handle::gather`], but waits for the answers until `patience`.
    pub(super) async fn gather_until<T>(
        &self,
        request: ToNode,
        read: fn(PeerAnswer) -> Option<T>,
        patience: Instant,
    ) -> Gathered<T> {
        let client = &self.inner.leader_client;
        let mut nodes = self.other_nodes();
        nodes.push(client.directory.own());
        nodes.sort_unstable();
        let asked = nodes.iter().map(|node| timeout_at(patience, client.call_node(*node, request.clone(), patience)));
        let mut gathered = Gathered { answers: Vec::new(), unreachable: Vec::new() };
        for (node, answer) in nodes.iter().zip(join_all(asked).await) {
            match answer.ok().and_then(Result::ok).and_then(read) {
                Some(answer) => gathered.answers.push((*node, answer)),
                None => gathered.unreachable.push(*node),
            }
        }
        gathered
    }
}
