//! The traces that nodes keep with the decision log, and their summaries (docs/adr/0019, docs/adr/0064).

use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::decide::request::SlotTarget;
use proffer_engine::decide::trace::{Contention, Recorded, Trace};
use proffer_engine::keys::{ChannelKey, CustomerId, FlowKey, OfferKey, Revision};
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::command::decision::EmptyReason;
use proffer_engine::profile::records::{LogRecord, RecordBody};
use proffer_engine::time::Timestamp;

use crate::types::limits::{EXPORTED_TRACE_BYTES_MAX, EXPORTED_TRACES_MAX};

/// A stored trace of one decision.
#[derive(Clone, Debug, Encode, Decode)]
pub struct KeptTrace {
    /// The id of the decision, by which the trace is requested.
    pub decision: DecisionId,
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
    /// Returns the trace in a record of the decision log; `None` for any other record.
    pub(crate) fn of(LogRecord { customer, at, body, .. }: LogRecord) -> Option<Self> {
        let RecordBody::Trace { decision, revision, bytes } = body else { return None };
        Some(KeptTrace { decision, customer: customer?, at, revision, record: bytes })
    }

    /// Returns the trace's id: its decision's id as 16 hexadecimal digits.
    pub fn id(&self) -> String {
        format!("{:016x}", self.decision.0)
    }

    /// Returns a summary of the trace; `None` if its record is empty or unreadable. O(record).
    pub(crate) fn summary(&self) -> Option<TraceSummary> {
        let Recorded { request, decision, contention, .. } = Trace::decode(&self.record).ok()?.recorded;
        Some(TraceSummary {
            id: self.id(),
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
