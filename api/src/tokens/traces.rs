//! Traces in the hands of clients, and those that this node keeps: the last ones it made, as many as there is room for.
//!
//! Layout before base64url: format (1 byte), [`Trace`] by `engine`, MAC: a trace is replayed only where it is known to be one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_engine::decide::trace::Trace;
use proffer_engine::keys::{CustomerId, Revision, TenantId};
use proffer_engine::model::quotas::TableUse;
use proffer_engine::time::Timestamp;

use crate::limits::{TRACE_BYTES_KEPT, TRACES_KEPT};
use crate::tokens::recommendation::TokenKeys;

const FORMAT: u8 = 1;

/// The text of a trace.
pub fn seal(keys: &TokenKeys, trace: &Trace) -> String {
    let mut bytes = vec![FORMAT];
    bytes.extend(trace.encode());
    URL_SAFE_NO_PAD.encode(keys.seal_bytes(&bytes))
}

/// The trace of a text; `None` for one that no node of this cluster made.
pub fn open(keys: &TokenKeys, text: &str) -> Option<Trace> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim()).ok()?;
    let (format, trace) = keys.open_bytes(&bytes)?.split_first()?;
    (*format == FORMAT).then(|| Trace::decode(trace).ok())?
}

/// A trace that is kept.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The id by which the trace is requested.
    pub id: String,
    /// The tenant that owns the trace.
    pub tenant: TenantId,
    /// The customer of the decision.
    pub customer: CustomerId,
    /// Time of the decision.
    pub at: Timestamp,
    /// Under which catalogue.
    pub revision: Revision,
    /// The trace.
    pub text: Arc<str>,
}

/// The traces of a node, oldest first. Gone when it stops.
#[derive(Debug, Default)]
pub struct Traces {
    by_tenant: Mutex<BTreeMap<TenantId, Ring>>,
}

#[derive(Debug, Default)]
struct Ring {
    kept: VecDeque<Kept>,
    bytes: usize,
}

impl Traces {
    /// Keeps one more. Where there is no room, the tenant that has most loses its oldest. O(tenants with traces).
    pub fn keep(&self, trace: Kept) {
        let mut rings = self.lock();
        let own = rings.entry(trace.tenant.clone()).or_default();
        own.bytes += trace.text.len();
        own.kept.push_back(trace);
        let limits: [(fn(&Ring) -> usize, usize); 2] =
            [(|ring| ring.bytes, TRACE_BYTES_KEPT), (|ring| ring.kept.len(), TRACES_KEPT)];
        for (size, most) in limits {
            while rings.values().map(size).sum::<usize>() > most
                && let Some(largest) = rings.values_mut().max_by_key(|ring| size(ring))
            {
                largest.bytes -= largest.kept.pop_front().map_or(0, |oldest| oldest.text.len());
            }
        }
        rings.retain(|_, ring| !ring.kept.is_empty());
    }

    /// Forgets those about a customer.
    pub fn forget(&self, tenant: &TenantId, customer: &CustomerId) {
        if let Some(ring) = self.lock().get_mut(tenant) {
            ring.kept.retain(|trace| trace.customer != *customer);
            ring.bytes = ring.kept.iter().map(|trace| trace.text.len()).sum();
        }
    }

    /// Returns a tenant's traces, newest first.
    pub fn of(&self, tenant: &TenantId) -> Vec<Kept> {
        self.lock().get(tenant).into_iter().flat_map(|ring| ring.kept.iter().rev().cloned()).collect()
    }

    /// Returns the number that a tenant has.
    pub fn usage(&self, tenant: &TenantId) -> TableUse {
        TableUse {
            table: "traces",
            used: self.lock().get(tenant).map_or(0, |ring| ring.kept.len() as u64),
            limit: TRACES_KEPT as u64,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TenantId, Ring>> {
        self.by_tenant.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(id: usize, bytes: usize) -> Kept {
        Kept {
            id: id.to_string(),
            tenant: TenantId::new(if id.is_multiple_of(2) { "even" } else { "odd" }),
            customer: CustomerId::new("c"),
            at: Timestamp(id as i64),
            revision: Revision(1),
            text: "x".repeat(bytes).into(),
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
}
