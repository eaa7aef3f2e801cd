//! A node's bounded store of the traces of its most recent decisions (docs/adr/0019).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bincode::{Decode, Encode};
use proffer_engine::decide::request::SlotTarget;
use proffer_engine::decide::trace::{Contention, Recorded, Trace};
use proffer_engine::keys::{ChannelKey, CustomerId, FlowKey, OfferKey, Revision, TenantId};
use proffer_engine::model::settings::quotas::TableUse;
use proffer_engine::profile::command::decision::EmptyReason;
use proffer_engine::time::Timestamp;

use crate::types::limits::{EXPORTED_TRACE_BYTES_MAX, EXPORTED_TRACES_MAX, TRACE_BYTES_KEPT, TRACES_KEPT};
use crate::types::per_tenant::PerTenant;

/// A stored trace of one decision.
#[derive(Clone, Debug, Encode, Decode)]
pub struct KeptTrace {
    /// The id by which the trace is requested.
    pub id: String,
    /// The tenant that owns the trace.
    pub tenant: TenantId,
    /// The customer of the decision.
    pub customer: CustomerId,
    /// Time of the decision.
    pub at: Timestamp,
    /// The revision of the catalog that the decision used.
    pub revision: Revision,
    /// The encoded trace. Empty if an export has exceeded its size limit.
    pub record: Arc<[u8]>,
}

/// A summary of a traced decision.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TraceSummary {
    /// The trace's id.
    pub id: String,
    /// The customer of the decision.
    pub customer: CustomerId,
    /// Time of the decision.
    pub at: Timestamp,
    /// The revision of the catalog that the decision used.
    pub revision: Revision,
    /// The channel that the request named.
    pub channel: Option<ChannelKey>,
    /// The flow that made the decision; `None` for the base flow.
    pub flow: Option<FlowKey>,
    /// The slots that the request named.
    pub slots: Vec<SlotTarget>,
    /// The proposed offers, by rank.
    pub offers: Vec<OfferKey>,
    /// The reason why the first empty slot, or the whole answer, has no offer.
    pub empty: Option<EmptyReason>,
    /// True if an offer was skipped because none of its budget was available.
    pub is_budget_limited: bool,
    /// True if a model could not score, or concurrent decisions kept taking the remaining budget.
    pub is_degraded: bool,
}

impl KeptTrace {
    /// Returns a summary of the trace; `None` if its record is empty or unreadable. O(record).
    pub(crate) fn summary(&self) -> Option<TraceSummary> {
        let Recorded { request, decision, contention, .. } = Trace::decode(&self.record).ok()?.recorded;
        Some(TraceSummary {
            id: self.id.clone(),
            customer: self.customer.clone(),
            at: self.at,
            revision: self.revision,
            channel: request.channel,
            flow: decision.flow.key,
            slots: request.slots.iter().map(|slot| slot.target).collect(),
            offers: decision.propositions.iter().map(|chosen| chosen.offer).collect(),
            empty: decision.slots.iter().find_map(|slot| slot.empty).or(decision.empty),
            is_budget_limited: decision.remarks.budget_limited,
            is_degraded: decision.remarks.degraded || contention != Contention::None,
        })
    }
}

/// The traces of a node, oldest first. They are held in memory and lost when the node stops.
#[derive(Debug, Default)]
pub struct Traces {
    by_tenant: PerTenant<Mutex<VecDeque<KeptTrace>>>,
    /// The size of each tenant's traces. A writer locks this map first, and holds it while it changes any traces.
    sizes: Mutex<BTreeMap<TenantId, Size>>,
}

#[derive(Debug, Default)]
struct Size {
    traces: usize,
    bytes: usize,
}

impl Traces {
    /// Stores a trace. If the node has no room, the tenant that uses the most loses its oldest trace. O(tenants).
    pub(crate) fn keep(&self, trace: KeptTrace) {
        let mut sizes = lock(&self.sizes);
        let size = sizes.entry(trace.tenant.clone()).or_default();
        *size = Size { traces: size.traces + 1, bytes: size.bytes + trace.record.len() };
        let own = self.by_tenant.get_or_insert_with(&trace.tenant, Mutex::default);
        lock(&own).push_back(trace);
        let limits: [(fn(&Size) -> usize, usize); 2] =
            [(|size| size.bytes, TRACE_BYTES_KEPT), (|size| size.traces, TRACES_KEPT)];
        for (measure, most) in limits {
            while sizes.values().map(measure).sum::<usize>() > most
                && let Some((largest, size)) = sizes.iter_mut().max_by_key(|(_, size)| measure(size))
                && let Some(oldest) = self.by_tenant.get(largest).and_then(|kept| lock(&kept).pop_front())
            {
                *size = Size { traces: size.traces - 1, bytes: size.bytes - oldest.record.len() };
            }
        }
    }

    /// Deletes the traces of the given customers.
    pub(crate) fn forget(&self, tenant: &TenantId, customers: &[CustomerId]) {
        if let Some(size) = lock(&self.sizes).get_mut(tenant)
            && let Some(kept) = self.by_tenant.get(tenant)
        {
            let mut kept = lock(&kept);
            kept.retain(|trace| !customers.contains(&trace.customer));
            *size = Size { traces: kept.len(), bytes: kept.iter().map(|trace| trace.record.len()).sum() };
        }
    }

    /// Returns a tenant's traces, newest first.
    pub fn of(&self, tenant: &TenantId) -> Vec<KeptTrace> {
        self.by_tenant.get(tenant).map_or_else(Vec::new, |kept| lock(&kept).iter().rev().cloned().collect())
    }

    /// Returns each customer's newest traces up to a time, within the limits of an export.
    pub(crate) fn export(&self, tenant: &TenantId, customers: &[(CustomerId, Timestamp)]) -> Vec<KeptTrace> {
        let mut traces = self.of(tenant);
        traces.retain(|trace| customers.iter().any(|(id, until)| *id == trace.customer && trace.at <= *until));
        Traces::limit_export(traces)
    }

    /// Keeps the first [`EXPORTED_TRACES_MAX`] traces, and empties the records past [`EXPORTED_TRACE_BYTES_MAX`].
    pub(crate) fn limit_export(mut traces: Vec<KeptTrace>) -> Vec<KeptTrace> {
        traces.truncate(EXPORTED_TRACES_MAX);
        let mut bytes = 0;
        for trace in &mut traces {
            bytes += trace.record.len();
            if bytes > EXPORTED_TRACE_BYTES_MAX {
                trace.record = Arc::default();
            }
        }
        traces
    }

    /// Returns the number of traces stored for a tenant, with the limit.
    pub fn usage(&self, tenant: &TenantId) -> TableUse {
        TableUse {
            table: "traces",
            used: self.by_tenant.get(tenant).map_or(0, |kept| lock(&kept).len() as u64),
            limit: TRACES_KEPT as u64,
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(id: usize, bytes: usize) -> KeptTrace {
        KeptTrace {
            id: id.to_string(),
            tenant: TenantId::new(if id.is_multiple_of(2) { "even" } else { "odd" }),
            customer: CustomerId::new("c"),
            at: Timestamp(id as i64),
            revision: Revision(1),
            record: vec![0; bytes].into(),
        }
    }

    #[test]
    fn the_oldest_go_where_there_are_too_many_or_they_are_too_large() {
        let traces = Traces::default();
        (0..TRACES_KEPT + 10).for_each(|id| traces.keep(kept(id, 10)));
        let (even, odd) = (traces.of(&TenantId::new("even")), traces.of(&TenantId::new("odd")));
        assert_eq!(even.len() + odd.len(), TRACES_KEPT);
        assert_eq!(even.last().map(|oldest| oldest.id.as_str()), Some("10"));
        assert!(even.is_sorted_by(|newer, older| newer.at > older.at));
        (0..3).for_each(|id| traces.keep(kept(2 * id, TRACE_BYTES_KEPT / 2 - 10)));
        assert_eq!(
            ["even", "odd"].map(|tenant| traces.of(&TenantId::new(tenant)).len()),
            [1, TRACES_KEPT / 2],
            "each loses only its own"
        );
        traces.keep(kept(1, TRACE_BYTES_KEPT + 1));
        assert!(traces.of(&TenantId::new("odd")).is_empty(), "one that is larger than all there is room for");
    }

    #[test]
    fn forgotten_traces_free_their_room() {
        let traces = Traces::default();
        traces.keep(kept(0, TRACE_BYTES_KEPT / 2));
        traces.forget(&TenantId::new("even"), &[CustomerId::new("c")]);
        traces.keep(kept(1, TRACE_BYTES_KEPT));
        assert_eq!(["even", "odd"].map(|tenant| traces.of(&TenantId::new(tenant)).len()), [0, 1]);
    }
}
