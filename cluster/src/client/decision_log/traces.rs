//! Finds the traces that the nodes keep with their logs. A trace stays on the node that made the decision.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use proffer_engine::collections::SortDyn;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::profile::command::DecisionId;
use proffer_engine::time::{Span, Timestamp};
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::decision_log::reading::WantedTraces;
use crate::requests::{Found, Gathered};
use crate::routing::{PeerAnswer, ToNode};
use crate::traces::{KeptTrace, TraceSummary, limit_export};
use crate::types::error::Error;
use crate::types::limits::GATHER_TIMEOUT;

/// The time that a node has to search all of its traces.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

impl Handle {
    /// Returns a test that is true if a customer's trace from a time may be shown. It is false for erased customers,
    /// and for the customers of a shard that cannot say whom it has erased.
    async fn visibility(&self, tenant: &TenantId, deadline: Instant) -> impl Fn(&CustomerId, Timestamp) -> bool {
        let silent = self.inner.leader_client.fetch_erasures(deadline.min(Instant::now() + GATHER_TIMEOUT)).await;
        let erased = self.local().log.erasures().set.clone();
        move |customer, at| {
            !erased.hides(self.customer_hash(tenant, customer), at)
                && !silent.contains(&self.shard_number(tenant, customer))
        }
    }

    /// Returns each node's newest traces of a tenant.
    pub async fn list_traces(&self, tenant: &TenantId, deadline: Instant) -> Gathered<Vec<TraceSummary>> {
        let is_visible = self.visibility(tenant, deadline).await;
        let read = |answer| if let PeerAnswer::TraceSummaries(summaries) = answer { Some(summaries) } else { None };
        let mut gathered = self.gather(ToNode::ListTraces(tenant.clone()), read, deadline).await;
        gathered.answers.iter_mut().for_each(|(_, own)| own.retain(|trace| is_visible(&trace.customer, trace.at)));
        gathered
    }

    /// Looks up the traces of decisions on every node. `span` covers the times of those decisions. Traces that no node
    /// keeps are left out.
    ///
    /// # Errors
    /// A retryable error if only a node that does not answer can have one of the traces.
    pub async fn find_traces(
        &self,
        tenant: &TenantId,
        mut decisions: BTreeSet<DecisionId>,
        span: Span,
        deadline: Instant,
    ) -> Result<Vec<KeptTrace>, Error> {
        let mut all = Vec::new();
        // A node's answer has a size limit, so the search repeats while it finds more.
        while !decisions.is_empty() {
            let wanted = WantedTraces { decisions: decisions.clone(), span };
            let (mut traces, silent) =
                self.search_traces(tenant, ToNode::FindTraces { tenant: tenant.clone(), wanted }, deadline).await;
            traces.retain(|trace| decisions.remove(&trace.decision));
            match silent.first() {
                _ if !traces.is_empty() => all.extend(traces),
                Some(node) => {
                    return Err(Error::unavailable(format!(
                        "node n{node} may have the trace, but does not answer; retry when that node is up"
                    )));
                }
                None => break,
            }
        }
        Ok(all)
    }

    /// Returns a profile's newest traces from all nodes that answer.
    pub async fn traces_of(&self, found: &Found, deadline: Instant) -> Vec<KeptTrace> {
        let tenant = &found.view.tenant;
        let customers = self.logged_ids(found);
        let (mut traces, _) =
            self.search_traces(tenant, ToNode::ExportTraces { tenant: tenant.clone(), customers }, deadline).await;
        traces.sort_dyn_by_key(|trace| Reverse(trace.at));
        limit_export(traces)
    }

    /// Returns the traces that the nodes have found, and the nodes that did not answer.
    async fn search_traces(&self, tenant: &TenantId, request: ToNode, deadline: Instant) -> (Vec<KeptTrace>, Vec<u64>) {
        let is_visible = self.visibility(tenant, deadline).await;
        let read = |answer| if let PeerAnswer::Traces(traces) = answer { Some(traces) } else { None };
        let patience = SEARCH_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 2);
        let Gathered { answers, unreachable } = self.gather_until(request, read, Instant::now() + patience).await;
        let traces = answers.into_iter().flat_map(|(_, traces)| traces);
        (traces.filter(|trace| is_visible(&trace.customer, trace.at)).collect(), unreachable)
    }

    /// Returns the newest `limit` traces of a tenant that this node keeps, newest first.
    ///
    /// # Errors
    /// If reading them panicked.
    pub async fn own_traces(
        &self,
        tenant: &TenantId,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<KeptTrace>, Error> {
        let is_visible = self.visibility(tenant, deadline).await;
        let mut traces = self.local().read_traces(tenant, Vec::new(), None, limit).await?;
        traces.retain(|trace| is_visible(&trace.customer, trace.at));
        Ok(traces)
    }

    /// Deletes the given customers' traces on all reachable nodes, because any former shard leader may have some.
    pub async fn forget_traces(&self, tenant: &TenantId, ids: &[CustomerId], deadline: Instant) {
        let forget = ToNode::ForgetTraces { tenant: tenant.clone(), customers: ids.to_vec() };
        let nodes = self.gather(forget, Some, deadline).await.unreachable;
        if !nodes.is_empty() {
            tracing::info!(
                ?nodes,
                "some nodes did not confirm that they deleted a customer's traces; check that these nodes are up"
            );
        }
    }
}
