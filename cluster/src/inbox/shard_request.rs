//! The requests to a shard's leader, and its answers. Both are plain data: the same value crosses the network and waits in the inbox.

use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::catalog::write::probes::Probe;
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, OfferKey, TenantId};
use proffer_engine::profile::apply::erasures::Erasure;
use proffer_engine::profile::command::measuring::EventRequest;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{OptOut, ProfileTransfer, ShardOp};
use proffer_engine::profile::state::merges::{Arriving, MergeId};
use proffer_engine::profile::store::attributes::AttributeCounts;
use proffer_engine::profile::store::survey::Survey;
use proffer_engine::profile::store::usage::Usage;
use proffer_engine::profile::tallies::evidence::PeriodTally;
use proffer_engine::profile::tallies::experiment_tally::PhasedTally;
use proffer_engine::profile::tallies::experiments::{ExperimentId, Slice};
use proffer_engine::profile::tallies::phases::Contest;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;

use crate::requests::{Call, ProfileView, RespondRequest, Responded};

/// A request to the leader of a shard.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum ShardRequest {
    /// Makes a decision, or prepares a dry run.
    Decide(Arc<DecideRequest>),
    /// Records an outcome or an event.
    Record(Arc<RecordRequest>),
    /// Reads a profile, once all changes to it have committed.
    Profile { tenant: TenantId, customer: CustomerId },
    /// Applies commands that need no catalog, in order.
    Write { class: TrafficClass, ops: Vec<ShardOp> },
    /// Delivers the ledger's totals. Safe to lose.
    Notice(Notice),
    /// Performs a short read of the committed state, on the shard's actor.
    Lookup(TenantId, Lookup),
    /// Performs a long read of the committed state, on a background thread.
    Scan(Scan),
    /// Shares the committed state with a task on the leader's own node.
    State,
}

impl ShardRequest {
    /// Returns an internal write, such as a fence, a recall or a step of a merge.
    pub(crate) fn internal_write(ops: Vec<ShardOp>) -> Self {
        ShardRequest::Write { class: TrafficClass::Internal, ops }
    }

    /// Returns the tenant in whose queue the request waits. Internal requests have none.
    pub(crate) fn tenant(&self) -> Option<&TenantId> {
        match self {
            ShardRequest::Decide(decide) => Some(&decide.request.tenant),
            ShardRequest::Record(record) => Some(record.event.tenant()),
            ShardRequest::Profile { tenant, .. }
            | ShardRequest::Write {
                class: TrafficClass::Interactive(tenant, _) | TrafficClass::Bulk(tenant), ..
            }
            | ShardRequest::Lookup(tenant, _)
            | ShardRequest::Scan(
                Scan::History { tenant, .. }
                | Scan::Customers { tenant, .. }
                | Scan::Experiment { tenant, .. }
                | Scan::Attributes { tenant, .. }
                | Scan::Survey { tenant, .. }
                | Scan::OptOuts { tenant, .. },
            ) => Some(tenant),
            ShardRequest::Write { class: TrafficClass::Internal, .. }
            | ShardRequest::Notice(_)
            | ShardRequest::Scan(Scan::Erasures { .. })
            | ShardRequest::State => None,
        }
    }

    /// Returns the trust level of the caller.
    pub(crate) fn trust(&self) -> Trust {
        match self {
            ShardRequest::Decide(decide) => decide.call.trust,
            ShardRequest::Record(record) => record.call.trust,
            ShardRequest::Write { class: TrafficClass::Interactive(_, trust), .. } => *trust,
            ShardRequest::Write { .. }
            | ShardRequest::Profile { .. }
            | ShardRequest::Notice(_)
            | ShardRequest::Lookup(..)
            | ShardRequest::Scan(_)
            | ShardRequest::State => Trust::Key,
        }
    }

    /// Returns true if the request may use only the bulk share of the inbox.
    pub(crate) fn is_bulk(&self) -> bool {
        matches!(self, ShardRequest::Write { class: TrafficClass::Bulk(_), .. } | ShardRequest::Scan(_))
    }

    /// Returns the size of the request, as a number of commands of about equal cost.
    pub(crate) fn command_count(&self) -> usize {
        if let ShardRequest::Write { ops, .. } = self { ops.len().max(1) } else { 1 }
    }

    /// Returns true if the request needs a random seed. A decision with an idempotency key derives its seed from the key.
    pub(crate) fn needs_seed(&self) -> bool {
        matches!(self, ShardRequest::Decide(decide) if decide.call.dry_run || decide.call.idempotency.is_none())
    }

    /// Returns true if applying the request twice does no harm: it carries an idempotency key, or names its result.
    pub(crate) fn is_idempotent(&self) -> bool {
        !matches!(self, ShardRequest::Decide(decide) if decide.call.idempotency.is_none())
    }
}

/// The share of a shard's capacity that a write uses.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum TrafficClass {
    /// An internal write of the cluster. It goes first, and is never refused.
    Internal,
    /// A tenant's write to one profile, with the trust level of its caller.
    Interactive(TenantId, Trust),
    /// A part of a tenant's bulk write.
    Bulk(TenantId),
}

/// A decision to make.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct DecideRequest {
    pub(crate) request: Request,
    pub(crate) call: Call,
    /// Attributes that a dry run sets in its copy of the profile. Null removes one.
    pub(crate) assumed: Vec<(String, Value)>,
}

/// An outcome or event to record.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct RecordRequest {
    pub(crate) event: CustomerEvent,
    pub(crate) call: Call,
    /// The hash under which an erasure of the customer is listed.
    pub(crate) erasure_digest: u64,
}

/// An outcome or event of a customer.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum CustomerEvent {
    /// A customer's reaction to an offer.
    Outcome(RespondRequest),
    /// Any other event, which behavioral metrics may count.
    Event(EventRequest),
}

impl CustomerEvent {
    /// Returns the tenant whose catalog determines what the event counts for.
    pub(crate) fn tenant(&self) -> &TenantId {
        match self {
            CustomerEvent::Outcome(request) => &request.tenant,
            CustomerEvent::Event(request) => &request.tenant,
        }
    }

    /// Returns the customer that the event is about.
    pub(crate) fn customer(&self) -> &CustomerId {
        match self {
            CustomerEvent::Outcome(request) => &request.customer,
            CustomerEvent::Event(request) => &request.customer,
        }
    }
}

/// A notice from the ledger to a shard.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Notice {
    /// The generation of the shard that the notice is for.
    pub generation: u64,
    /// The totals of some accounts.
    pub messages: Vec<EscrowMessage>,
    /// The shard's reports that this notice acknowledges. The ledger has recorded them.
    pub booked: Vec<EscrowReport>,
}

/// A short read of one tenant's data.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Lookup {
    /// The shard's escrow in these accounts. Accounts unknown to the shard are left out.
    Held(Vec<AccountId>),
    /// The contents of a profile that is sealed for a merge.
    Transfer { customer: CustomerId, merge: MergeId },
    /// The progress of a merge into this profile.
    Arrival { customer: CustomerId, merge: MergeId },
    /// Finds which of these attribute names at least one profile has.
    KnownNames(Vec<String>),
    /// The tenant's use of the tables.
    Usage,
    /// The evidence of one offer or of all, by period.
    Evidence(Option<OfferKey>),
}

/// A long read.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Scan {
    /// Checks whether any id has this opt-out. With `counts_outcomes`, an impression or outcome of the scope's offer counts too.
    History { tenant: TenantId, scope: OptOut, counts_outcomes: bool },
    /// Lists the shard's customers, part by part.
    Customers { tenant: TenantId, segment: Option<String>, include_visitors: bool, part: u16 },
    /// Sums the results of an experiment, or of a slice of it. With two models, the results cover those that the models score.
    Experiment { tenant: TenantId, experiment: ExperimentId, slice: Slice, contest: Option<Contest> },
    /// Counts the types of a page of attributes.
    Attributes { tenant: TenantId, after: String },
    /// Lists the erasures of all tenants from `since` on, part by part.
    Erasures { part: u8, since: Timestamp },
    /// Looks for attributes, values and segments, for at most `steps`.
    Survey { tenant: TenantId, probes: Vec<Probe>, steps: u32 },
    /// Lists the tenant's opt-outs, part by part.
    OptOuts { tenant: TenantId, part: u16 },
}

/// The answer to a [`ShardRequest`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum ShardAnswer {
    /// The outcome or event is recorded.
    Recorded(Responded),
    /// The profile, if there is one.
    Profile(Option<Box<ProfileView>>),
    /// The number of commands applied.
    Applied(usize),
    /// The notice has arrived.
    Noted,
    /// The shard's escrow.
    Held(Vec<Held>),
    /// The contents of a sealed profile.
    Transfer(Box<ProfileTransfer>),
    /// The progress of the merge; `None` if the merge is unknown.
    Arriving(Option<Arriving>),
    /// The names that are known.
    Names(Vec<String>),
    /// A tenant's use of the tables.
    Usage(Usage),
    /// True if a profile has seen the offer.
    Seen(bool),
    /// A page of customers, and the part of the shard where the next page starts.
    Customers(Vec<CustomerId>, Option<u16>),
    /// The results of an experiment.
    Experiment(PhasedTally),
    /// A page of attributes.
    Attributes(AttributeCounts),
    /// A page of erasures, and the part where the next page starts.
    Erasures(Vec<Erasure>, Option<u8>),
    /// The result of a search of the profiles.
    Survey(Survey),
    /// A page of opt-outs, and the part of the shard where the next page starts.
    OptOuts(Vec<(CustomerId, OptOut)>, Option<u16>),
    /// A tenant's evidence by period.
    Evidence(Vec<PeriodTally>),
}

/// A shard's escrow for one account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Held {
    pub(crate) account: AccountId,
    pub(crate) granted_seen: u64,
    pub(crate) returned: u64,
    pub(crate) minted: u64,
    pub(crate) free: u64,
    pub(crate) reserved: u64,
    pub(crate) spent: i128,
    pub(crate) as_of: Timestamp,
}
