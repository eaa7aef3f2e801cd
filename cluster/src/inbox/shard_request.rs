//! The requests to a shard's leader, and its answers. Both are plain data: the same value crosses the network and waits in the inbox.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::loans::LentTotals;
use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::catalog::write::probes::Probe;
use proffer_engine::decide::analysis::audience::{AudienceCount, AudienceRule};
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, MetricKey, OfferKey, OptOut, Revision, SchemaKey, TenantId};
use proffer_engine::profile::apply::erasures::Erasure;
use proffer_engine::profile::apply::opt_outs::StoredOptOut;
use proffer_engine::profile::apply::redemptions::{CodeOwner, OwnerSearch};
use proffer_engine::profile::apply::visitors::Visitors;
use proffer_engine::profile::command::Forward;
use proffer_engine::profile::command::handover::ParcelPart;
use proffer_engine::profile::command::measuring::EventRequest;
use proffer_engine::profile::command::redemption::{CodeCall, Shortage, Verdict};
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{ProfileTransfer, ShardOp};
use proffer_engine::profile::records::LogOffset;
use proffer_engine::profile::records::dropped::Drops;
use proffer_engine::profile::records::report::ReportPage;
use proffer_engine::profile::records::state::Spools;
use proffer_engine::profile::slots::{Share, Slot, Slots};
use proffer_engine::profile::state::merges::{Arriving, LoggedId, MergeId, MovedOrder};
use proffer_engine::profile::store::attributes::{AttributeCounts, ValueCounts};
use proffer_engine::profile::store::survey::Survey;
use proffer_engine::profile::store::usage::Usage;
use proffer_engine::profile::tallies::evidence::PeriodTally;
use proffer_engine::profile::tallies::experiment_tally::PhasedTally;
use proffer_engine::profile::tallies::experiments::{ExperimentId, Slice};
use proffer_engine::profile::tallies::phases::Contest;
use proffer_engine::time::{Day, Timestamp};
use proffer_engine::value::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::requests::{Call, ProfileView, RespondRequest, Responded};

/// A request to the leader of a shard.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum ShardRequest {
    /// Makes a decision, or prepares a dry run.
    Decide(Arc<DecideRequest>),
    /// Records an outcome or an event.
    Record(Arc<RecordRequest>),
    /// Checks, holds, redeems, releases or refunds a promotion code.
    Code(Arc<CodeRequest>),
    /// Reads a profile, once all changes to it have committed.
    Profile { tenant: TenantId, customer: CustomerId },
    /// Applies commands that need no catalog, in order.
    Write { class: TrafficClass, ops: Vec<ShardOp> },
    /// Delivers budget totals from the ledger. The request is safe to lose.
    Notice(Notice),
    /// Performs a short read of the committed state, on the shard's actor.
    Lookup(TenantId, Lookup),
    /// Performs a long read of the committed state, on a background thread.
    Scan(Scan, Portion),
    /// Returns a copy of the committed state. Only tasks on the leader's own node may send this request.
    State,
    /// Reads the progress of the current handover, with the part of the outgoing parcel that starts at this byte.
    Handover(u64),
    /// Reads the end of the shard's stream in the decision log, and its erasures from a time and hash on. With `ticks`, an
    /// idle shard also advances its log time.
    LogHead { generation: u64, erased_from: (Timestamp, LoggedId), ticks: bool },
}

impl ShardRequest {
    /// Returns a write that the cluster makes itself, such as a budget recall or a step of a profile merge.
    pub(crate) fn internal_write(ops: Vec<ShardOp>) -> Self {
        ShardRequest::Write { class: TrafficClass::Internal, ops }
    }

    /// Returns the tenant in whose queue the request waits. Internal requests have none.
    pub(crate) fn tenant(&self) -> Option<&TenantId> {
        match self {
            ShardRequest::Decide(decide) => Some(&decide.request.tenant),
            ShardRequest::Record(record) => Some(record.event.tenant()),
            ShardRequest::Code(code) => Some(&code.request.tenant),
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
                | Scan::Report { tenant, .. }
                | Scan::Audience { tenant, .. }
                | Scan::Values { tenant, .. }
                | Scan::CodeOwners { tenant, .. }
                | Scan::OptOuts { tenant, .. },
                _,
            ) => Some(tenant),
            ShardRequest::Write { class: TrafficClass::Internal, .. }
            | ShardRequest::Notice(_)
            | ShardRequest::Scan(Scan::Erasures { .. }, _)
            | ShardRequest::Handover(_)
            | ShardRequest::LogHead { .. }
            | ShardRequest::State => None,
        }
    }

    /// Returns true if a shard with this share may serve the request. Each operation of a write is checked when it is
    /// applied.
    pub(crate) fn fits(&self, share: &Share) -> bool {
        let holds = |tenant, customer: &CustomerId| share.slots.contains(share.key.slot(tenant, &customer.0));
        match self {
            ShardRequest::Decide(decide) => holds(&decide.request.tenant, &decide.request.customer),
            ShardRequest::Record(record) => holds(record.event.tenant(), record.event.customer()),
            ShardRequest::Code(code) => holds(&code.request.tenant, &code.request.customer),
            ShardRequest::Profile { tenant, customer }
            | ShardRequest::Lookup(
                tenant,
                Lookup::Transfer { customer, .. }
                | Lookup::Arrival { customer, .. }
                | Lookup::Parents { customer, .. }
                | Lookup::MovedOrders { customer, .. }
                | Lookup::Erasure { customer, .. },
            ) => holds(tenant, customer),
            ShardRequest::Lookup(_, Lookup::Customer(digest)) => share.slots.contains(Slot::of(*digest)),
            ShardRequest::Lookup(_, Lookup::Forwarded { slot, .. }) => share.slots.contains(*slot),
            ShardRequest::Scan(_, portion) => share.slots.covers(&portion.slots),
            ShardRequest::Lookup(_, Lookup::Held(_, expected)) => *expected == share.slots,
            ShardRequest::Lookup(_, Lookup::KnownNames(_) | Lookup::Usage | Lookup::Evidence(_))
            | ShardRequest::Write { .. }
            | ShardRequest::Notice(_)
            | ShardRequest::Handover(_)
            | ShardRequest::LogHead { .. }
            | ShardRequest::State => true,
        }
    }

    /// Returns the customer of a decision, an outcome or a code, whose profile the leader reads before it writes.
    pub(crate) fn customer(&self) -> Option<(&TenantId, &CustomerId)> {
        match self {
            ShardRequest::Decide(decide) => Some((&decide.request.tenant, &decide.request.customer)),
            ShardRequest::Record(record) => Some((record.event.tenant(), record.event.customer())),
            ShardRequest::Code(code) => Some((&code.request.tenant, &code.request.customer)),
            _ => None,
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
            | ShardRequest::Code(_)
            | ShardRequest::Notice(_)
            | ShardRequest::Lookup(..)
            | ShardRequest::Scan(..)
            | ShardRequest::Handover(_)
            | ShardRequest::LogHead { .. }
            | ShardRequest::State => Trust::Key,
        }
    }

    /// Returns true if the request may use only the bulk share of the inbox.
    pub(crate) fn is_bulk(&self) -> bool {
        matches!(self, ShardRequest::Write { class: TrafficClass::Bulk(_), .. } | ShardRequest::Scan(..))
    }

    /// Returns the size of the request, as a number of commands of about equal cost.
    pub(crate) fn command_count(&self) -> usize {
        let ShardRequest::Write { ops, .. } = self else { return 1 };
        let of_op = |op: &ShardOp| if let ShardOp::PatchProfiles(table) = op { table.rows.len() } else { 1 };
        ops.iter().map(of_op).sum::<usize>().max(1)
    }

    /// Returns true if the request needs a random seed. A decision with an idempotency key derives its seed from the key.
    pub(crate) fn needs_seed(&self) -> bool {
        matches!(self, ShardRequest::Decide(decide) if decide.call.dry_run || decide.call.idempotency.is_none())
    }

    /// Returns false for a decision without an idempotency key, which is unsafe to apply twice. For the commands of a
    /// write, see [`ShardOp::is_repeatable`].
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

/// A request for a decision, with the options of its call.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct DecideRequest {
    pub(crate) request: Request,
    pub(crate) call: Call,
    /// Attributes that a dry run sets in its copy of the profile. A null value removes the attribute.
    pub(crate) assumed: Vec<(String, Value)>,
    /// XXH3-128 of the customer id in the call, if the request has followed that id to another profile.
    pub(crate) alias_hash: Option<u128>,
}

/// A call about a promotion code.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct CodeRequest {
    /// The customer, and the facts that the offer's rules read.
    pub(crate) request: Request,
    pub(crate) call: CodeCall,
    /// True if the caller has found a free unit elsewhere, so that the shard should wait even if it knows the cap as sold out.
    pub(crate) expects_unit: bool,
}

/// An outcome or event to record.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct RecordRequest {
    pub(crate) event: CustomerEvent,
    pub(crate) call: Call,
    /// The hash of the customer's id, for lookup in the shard's list of erased customers.
    pub(crate) erasure_digest: u64,
}

/// An outcome or event of a customer.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum CustomerEvent {
    /// A customer's reaction to an offer.
    Outcome(RespondRequest),
    /// An event that is not about an offer. Behavioral metrics may count it.
    Event(EventRequest),
}

impl CustomerEvent {
    /// Returns the tenant that the event belongs to.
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
    /// The generation (number of forced recoveries) of the recipient shard. Any other generation ignores the notice.
    pub generation: u64,
    /// The ledger's totals for the shard, one message for each budget account.
    pub messages: Vec<EscrowMessage>,
    /// The shard's reports that this notice acknowledges. The ledger has recorded them.
    pub booked: Vec<EscrowReport>,
    /// The accounts of the messages that have a free unit in the pool or, by its last report, in another shard.
    pub available: Vec<AccountId>,
}

/// A short read of one tenant's data.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Lookup {
    /// Reads the shard's share of the given budget accounts. Accounts unknown to the shard are left out.
    ///
    /// The shard must hold exactly the given slots, so that moving reservations are not missed or read twice.
    Held(Vec<AccountId>, Slots),
    /// Reads the contents of a profile that is frozen as the source of a merge.
    Transfer { customer: CustomerId, merge: MergeId },
    /// Reads the progress of a merge into the given profile.
    Arrival { customer: CustomerId, merge: MergeId },
    /// Finds which of these attribute names at least one profile has.
    KnownNames(Vec<String>),
    /// Reads the tenant's use of its quotas on this shard.
    Usage,
    /// Reads the learning evidence of one offer, or of all offers, by period.
    Evidence(Option<OfferKey>),
    /// Finds whether the customer was erased after the time `at`.
    Erasure { customer: CustomerId, at: Timestamp, trust: Trust },
    /// Finds the answer to a call that was forwarded to a profile in `slot`. Without one, the answer is `Seen(false)`.
    Forwarded { call: Box<Forward>, slot: Slot, trust: Trust },
    /// Lists the aliases through which the id `of` leads to the given profile.
    Parents { customer: CustomerId, of: CustomerId },
    /// Lists the orders that went to other profiles through the links of an id, if that id leads to `into`.
    MovedOrders { customer: CustomerId, into: CustomerId },
    /// Finds the id that has this keyed hash, unless it is erased.
    Customer(u64),
}

/// The part of a shard that a scan reads.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Portion {
    /// The slots to read. The shard refuses the scan unless it holds all of them.
    pub(crate) slots: Slots,
    /// True to also read the experiment results of the shard's departed visitors, which belong to no slot.
    pub(crate) with_departed: bool,
}

/// A shard's progress in the current handover.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct HandoverProgress {
    pub(crate) generation: u64,
    /// The epoch of the last handover that changed the shard's slots.
    pub(crate) epoch: u64,
    /// The requested part of the outgoing parcel, if there is such a parcel.
    pub(crate) part: Option<ParcelPart>,
    pub(crate) lent: LentTotals,
}

/// A long read of a shard's state, which runs on a background thread.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Scan {
    /// Finds the scopes in which a profile has data.
    History { tenant: TenantId, scopes: Vec<HistoryScope> },
    /// Lists a page of the tenant's customers.
    Customers { tenant: TenantId, segment: Option<String>, visitors: Visitors },
    /// Sums the results of an experiment, or of a slice of it. `contest` compares a challenger model with the rest.
    Experiment { tenant: TenantId, experiment: ExperimentId, slice: Slice, contest: Option<Contest>, drops: Box<Drops> },
    /// Counts the value types of each attribute, for a page of attribute names that sort after `after`.
    Attributes { tenant: TenantId, after: String },
    /// Lists a page of all tenants' customer erasures at or after `since`.
    Erasures { since: Timestamp },
    /// Searches profiles for the attributes, values and segments in `probes`, within `steps` steps of work.
    Survey { tenant: TenantId, probes: Vec<Probe>, steps: u32 },
    /// Lists a page of the tenant's opt-outs.
    OptOuts { tenant: TenantId },
    /// Reads a page of the tenant's report rows, from the block with the number `first` on.
    Report { tenant: TenantId, days: RangeInclusive<Day>, first: u64 },
    /// Counts the customers who pass `rules` at the time `now`, under the catalog at `revision` or a later one.
    Audience { tenant: TenantId, revision: Revision, rules: Vec<AudienceRule>, include_visitors: bool, now: Timestamp },
    /// Counts the most frequent values of an attribute, or the segments, in a sample of the tenant's customers.
    Values { tenant: TenantId, attribute: Option<String> },
    /// Finds the customers who have some personal codes.
    CodeOwners { tenant: TenantId, search: OwnerSearch },
}

/// The data in profiles that stops the deletion of an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum HistoryScope {
    /// An opt-out. With `true`, having seen its offer counts too.
    OptOut(OptOut, bool),
    /// A row of a customer schema.
    Rows(SchemaKey),
    /// A count of a behavioral metric.
    Counts(MetricKey),
    /// Any impression or outcome, from which a model may have learned.
    AnyOffer,
    /// An opt-out of a visitor, by the hash of the `visitorKey`.
    Visitors(u64),
    /// An opt-out of an erased id. Nobody can tell whether that id was a visitor's.
    Erased(OptOut),
}

impl HistoryScope {
    /// Returns the scope of the opt-outs of the visitors under `visitor_key`.
    pub(crate) fn of_visitors(visitor_key: &str) -> Self {
        HistoryScope::Visitors(xxh3_64(visitor_key.as_bytes()))
    }
}

/// The answer to a [`ShardRequest`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) enum ShardAnswer {
    /// The outcome or event is recorded.
    Recorded(Responded),
    /// The requested profile; `None` if it does not exist.
    Profile(Option<Box<ProfileView>>),
    /// The number of commands applied. A command with past records counts as the number of those that were new.
    Applied(usize),
    /// The shard has received the ledger's notice.
    Noted,
    /// The shard's share of each requested budget account.
    Held(Vec<Held>),
    /// The contents of a profile that is frozen as the source of a merge.
    Transfer(Box<ProfileTransfer>),
    /// The progress of the merge; `None` if the merge is unknown.
    Arriving(Option<Arriving>),
    /// The requested attribute names that at least one profile has.
    Names(Vec<String>),
    /// A tenant's use of its quotas on this shard, and the number of slots that the shard holds.
    Usage(Usage, u16),
    /// The answer to [`Lookup::Erasure`].
    Seen(bool),
    /// A page of customers, and the slot where the next page starts.
    Customers(Vec<CustomerId>, Option<Slot>),
    /// The results of an experiment.
    Experiment(PhasedTally),
    /// The counts of value types for a page of attributes.
    Attributes(AttributeCounts),
    /// A page of erasures, and the slot where the next page starts.
    Erasures(Vec<Erasure>, Option<Slot>),
    /// The result of a search of the profiles.
    Survey(Survey),
    /// A page of opt-outs, and the slot where the next page starts.
    OptOuts(Vec<StoredOptOut>, Option<Slot>),
    /// A tenant's learning evidence, by period.
    Evidence(Vec<PeriodTally>),
    /// The shard's progress in the current handover.
    Handover(Box<HandoverProgress>),
    /// The end of the shard's stream in the decision log.
    LogHead(Box<LogHead>),
    /// A page of report rows.
    Report(ReportPage),
    /// The size of an audience; `None` if the node's catalog is older than the request's, or refuses its rules.
    Audience(Option<AudienceCount>),
    /// The most frequent values in a sample.
    Values(ValueCounts),
    /// The answer to a call about a promotion code.
    Code(Box<Verdict>),
    /// The code is valid, but the shard lacks a unit for it.
    Short(Box<Shortage>),
    /// The places of the first scopes that [`Scan::History`] has found.
    History(Vec<u32>),
    /// The owners that [`Scan::CodeOwners`] has found.
    CodeOwners(Vec<CodeOwner>),
    /// The orders that an id remembers from its links.
    MovedOrders(Vec<MovedOrder>),
}

/// The facts that a reader of the decision log needs from a shard's leader.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct LogHead {
    /// The position after the last committed entry.
    pub(crate) end: LogOffset,
    /// The shard's log time. No later record is older.
    pub(crate) time: Timestamp,
    pub(crate) generation: u64,
    /// The epoch of the last handover that changed the shard's slots.
    pub(crate) epoch: u64,
    /// The leader's catalog revision, which knows every key in the shard's records.
    pub(crate) revision: Revision,
    /// The requested erasures as time and id, in that order.
    pub(crate) erased: Vec<(Timestamp, LoggedId)>,
    pub(crate) spools: Arc<Spools>,
}

/// A shard's share of one global cap in one period.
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
    pub(crate) net_loans: i128,
}
