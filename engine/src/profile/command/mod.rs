//! The commands of a shard. Each carries everything that `apply` needs, including times, limits and calendar spans, so
//! that replicas need neither a clock nor the catalog.

pub mod cap_takes;
pub mod decision;
pub mod handover;
pub mod measuring;
mod merge;
pub mod past;
pub mod patch;
pub mod planning;
pub mod redemption;
pub mod summary;
pub mod table;
pub mod trust;

use std::sync::Arc;

use bincode::{Decode, Encode};

pub use self::merge::{Forward, LeftBehind, Merge, MergeStep, ProfileTransfer, Sharing};
use crate::budget::message::{AccountId, EscrowMessage};
use crate::codec::decoded_size;
use crate::keys::{
    CapKey, CategoryKey, ChannelKey, CreativeKey, CustomerId, Micros, OfferKey, OptOut, OutcomeKey, PlacementKey,
    Revision, SchemaKey, TenantId,
};
use crate::level::Level;
use crate::limits::KEPT_ANSWER_BYTES;
use crate::model::settings::Sentiment;
use crate::model::settings::currency::Amount;
use crate::primitives::counting::Window;
use crate::profile::command::cap_takes::CapTakes;
use crate::profile::command::decision::{Decision, Ghost};
use crate::profile::command::handover::HandoverStep;
use crate::profile::command::past::PastRecords;
use crate::profile::command::patch::ProfilePatch;
use crate::profile::command::redemption::{CodeUpdate, Hold};
use crate::profile::command::table::ProfileTable;
use crate::profile::command::trust::Caller;
use crate::profile::ledger::event_log::EventBody;
use crate::profile::ledger::facts::Order;
use crate::profile::ledger::record_keys::RecordKey;
use crate::profile::records::state::LogUpdate;
use crate::profile::records::{DecisionFacts, Inherited, LoggedSelection};
use crate::profile::slots::{Slot, SlotKey};
use crate::profile::state::merges::MergeId;
use crate::profile::state::metrics::{MetricUpdates, Series};
use crate::profile::state::pages::PageKey;
use crate::profile::tallies::evidence::Upkeep;
use crate::profile::tallies::evidence_rules::Provenance;
use crate::profile::tallies::experiments::Enrollment;
use crate::profile::tallies::receptions::FeatureBins;
use crate::time::{Span, Timestamp};
use crate::value::Value;

/// An entry of a shard's log: an operation, with the leader and the catalog revision that it was planned under.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct ShardCommand {
    /// Cluster time at the proposer. The shard's log time advances to this time, but never goes back.
    pub now: Timestamp,
    /// The leader that planned the command. `apply` refuses the command if another leader wrote it to the log.
    pub leader: Leader,
    /// The catalog revision that the command was decided under. `apply` refuses one older than the shard's fence.
    pub revision: Revision,
    /// The operation to apply.
    pub op: ShardOp,
    /// The caller's trust level, and the evictions that make room for the command.
    pub caller: Caller,
}

/// Identifies a shard's leader by term and replica, because openraft allows two leaders in one term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Leader {
    /// The Raft term.
    pub term: u64,
    /// The id of the leader's replica.
    pub replica: u64,
}

/// The position of a command in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Position {
    /// The leader that wrote the log entry.
    pub leader: Leader,
    /// The index of the log entry.
    pub index: u64,
}

/// The operations that change a shard.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum ShardOp {
    /// Replace the attributes or segments of a profile.
    PutProfile(PutProfile),
    /// Upsert the customer's row of a schema.
    PutRow(PutRow),
    /// Remove a profile except for its opt-outs, and release its reserved units. A merged id is refused.
    DeleteProfile {
        /// The id of the tenant.
        tenant: TenantId,
        /// The id of the customer.
        customer: CustomerId,
        /// The merges into this profile whose aliases have been removed. If the profile has any other merge, the
        /// deletion is refused, because that merge's alias would outlive the profile.
        unlinked: Vec<MergeId>,
    },
    /// Record a decision, and reserve or use its cap units.
    Take(Box<Take>),
    /// Record an outcome.
    Respond(Box<Respond>),
    /// Release the units reserved for propositions that were not shown.
    Release(Release),
    /// Change some attributes, segments or opt-outs.
    PatchProfile {
        /// The id of the tenant.
        tenant: TenantId,
        /// The id of the customer.
        customer: CustomerId,
        /// The change to the profile.
        patch: Box<ProfilePatch>,
    },
    /// Advance log time, which expires reservations and closes the accounts whose period has ended.
    Tick,
    /// Refuse all further commands that were decided under an older catalog revision than this one.
    Fence(Revision),
    /// Update the shard's escrow accounts with the ledger's totals of granted units.
    Escrow {
        /// The shard generation that the totals are for, from 0. A shard of another generation ignores them.
        generation: u64,
        /// The ledger's totals, one message for each account.
        messages: Vec<EscrowMessage>,
    },
    /// Like [`ShardOp::Tick`], but expire only the data that was due by this time. This splits the backlog after a
    /// downtime into several log entries.
    Lapse(Timestamp),
    /// Record a customer event.
    Event(Box<Event>),
    /// Raise the shard's feature level to one that every node supports.
    Level(Level),
    /// A step of a merge of two profiles.
    Merge(Box<Merge>),
    /// Add a customer to the list of erasures.
    ListErasure {
        /// The id of the tenant.
        tenant: TenantId,
        /// A keyed hash of the customer's id.
        digest: u64,
        /// True if the id is a visitor's. Visitors have a separate list, so that they cannot fill the customers' list.
        is_visitor: bool,
        /// For a former alias of the erased customer, the earliest and the latest time at which the alias can have ended.
        alias_end: Option<Span>,
    },
    /// Drop old impressions and outcomes of a profile, for a tenant with a short `historySeconds`.
    TrimHistory {
        /// The id of the tenant.
        tenant: TenantId,
        /// The id of the customer.
        customer: CustomerId,
        /// The age in milliseconds at which impressions and outcomes are dropped.
        age_ms: i64,
    },
    /// Age, reweight or drop a tenant's evidence (the outcome counts used for learning).
    KeepUpEvidence {
        /// The id of the tenant.
        tenant: TenantId,
        /// The change to the tenant's evidence.
        upkeep: Box<Upkeep>,
    },
    /// Move hash slots to or from this shard.
    Handover(Box<HandoverStep>),
    /// Count a part of a spool in the reports, or write an alert.
    Log(Box<LogUpdate>),
    /// Replace the units that a customer holds for the redemption of an offer's code.
    Hold(Box<Hold>),
    /// Add impressions, outcomes and events from another system's history.
    Past(Box<PastRecords>),
    /// Add or remove personal codes of a customer, or skip revoked codes.
    Codes(Box<CodeUpdate>),
    /// Note the slot of the profile that a call under a merged id goes to. `None` removes the note.
    Forward(Box<Forward>, Option<Slot>),
    /// Change the attributes and segments of many customers: of all of them, or of none.
    PatchProfiles(Arc<ProfileTable>),
}

impl ShardOp {
    /// Returns false if the cluster must not retry the operation after an unknown outcome.
    ///
    /// A second copy of a write that overwrites would undo the writes that were acknowledged after the first copy.
    /// Decisions, outcomes, events and holds return true: the leader plans them again from their request.
    pub fn is_repeatable(&self) -> bool {
        match self {
            ShardOp::PutProfile(_) | ShardOp::PutRow(_) | ShardOp::DeleteProfile { .. } | ShardOp::PatchProfiles(_) => {
                false
            }
            ShardOp::PatchProfile { patch, .. } => patch.idempotency.is_some(),
            ShardOp::Merge(merge) => {
                !matches!(merge.step, MergeStep::Expect { .. } | MergeStep::Unlink | MergeStep::Suppress { .. })
            }
            ShardOp::Take(_)
            | ShardOp::Respond(_)
            | ShardOp::Event(_)
            | ShardOp::Hold(_)
            | ShardOp::Release(_)
            | ShardOp::Past(_)
            | ShardOp::Codes(_)
            | ShardOp::Forward(..)
            | ShardOp::ListErasure { .. }
            | ShardOp::TrimHistory { .. }
            | ShardOp::KeepUpEvidence { .. }
            | ShardOp::Tick
            | ShardOp::Lapse(_)
            | ShardOp::Fence(_)
            | ShardOp::Level(_)
            | ShardOp::Escrow { .. }
            | ShardOp::Handover(_)
            | ShardOp::Log(_) => true,
        }
    }

    /// Returns true if the operation can change reports. An imported contact can show that a live order followed an offer.
    pub fn is_reported(&self) -> bool {
        matches!(
            self,
            ShardOp::Take(_) | ShardOp::Respond(_) | ShardOp::Event(_) | ShardOp::Merge(_) | ShardOp::Past(_)
        )
    }

    /// Returns the slot of the customer that the operation is about; `None` for an operation on several, or on the whole shard.
    pub fn slot(&self, key: &SlotKey) -> Option<Slot> {
        if let ShardOp::ListErasure { digest, .. } = self {
            return Some(Slot::of(*digest));
        }
        self.customer().map(|(tenant, customer)| key.slot(tenant, &customer.0))
    }

    /// Returns the customer whose id the operation names.
    pub fn customer(&self) -> Option<(&TenantId, &CustomerId)> {
        Some(match self {
            ShardOp::PutProfile(put) => (&put.tenant, &put.customer),
            ShardOp::PutRow(put) => (&put.tenant, &put.customer),
            ShardOp::Take(take) => (&take.tenant, &take.customer),
            ShardOp::Respond(respond) => (&respond.tenant, &respond.customer),
            ShardOp::Release(release) => (&release.tenant, &release.customer),
            ShardOp::Event(event) => (&event.tenant, &event.customer),
            ShardOp::Merge(merge) => (&merge.tenant, &merge.customer),
            ShardOp::Hold(hold) => (&hold.tenant, &hold.customer),
            ShardOp::Past(past) => (&past.tenant, &past.customer),
            ShardOp::Codes(update) => (&update.tenant, &update.customer),
            ShardOp::Forward(call, _) => (&call.tenant, &call.customer),
            ShardOp::DeleteProfile { tenant, customer, .. }
            | ShardOp::PatchProfile { tenant, customer, .. }
            | ShardOp::TrimHistory { tenant, customer, .. } => (tenant, customer),
            ShardOp::PatchProfiles(_)
            | ShardOp::ListErasure { .. }
            | ShardOp::Tick
            | ShardOp::Lapse(_)
            | ShardOp::Fence(_)
            | ShardOp::Level(_)
            | ShardOp::Escrow { .. }
            | ShardOp::KeepUpEvidence { .. }
            | ShardOp::Log(_)
            | ShardOp::Handover(_) => return None,
        })
    }
}

/// Replaces the attributes or segments of a profile.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PutProfile {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The new attributes, by name; `None` keeps the current ones.
    pub attributes: Option<Vec<(String, Value)>>,
    /// The names of the new segments; `None` keeps the current ones.
    pub segments: Option<Vec<String>>,
}

/// Inserts or replaces a customer's row of a schema.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PutRow {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The schema that the row belongs to.
    pub schema: SchemaKey,
    /// The row's values, by column name.
    pub columns: Vec<(String, Value)>,
    /// True to keep the stored columns that are not given.
    pub merge: bool,
}

/// The id of a decision, unique within its profile. It is derived from the decision's random seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct DecisionId(pub u64);

/// The hashes by which a retry is recognized: 128 bits of the idempotency key, and XXH3-64 of the canonical body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Idempotency {
    /// Hash of the idempotency key.
    pub key: u128,
    /// Hash of the request body.
    pub body: u64,
    /// Time when the key expires.
    pub until: Timestamp,
}

/// A command that records a decision, and reserves or uses all of its cap units atomically.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Take {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The id of the decision.
    pub decision: DecisionId,
    /// The idempotency key of the call, if it has one.
    pub idempotency: Option<Idempotency>,
    /// An earlier decision that this one replaces. The units reserved for its unshown propositions are released.
    pub supersedes: Option<DecisionId>,
    /// The page that the offers are shown on. The take is refused if one of its offers is on that page already.
    pub page: Option<PageKey>,
    /// The propositions in rank order, including those that take no units, because any of them can get an outcome.
    pub propositions: Vec<TakenProposition>,
    /// The propositions that were withheld because the customer is in a holdout group.
    pub ghosts: Vec<Ghost>,
    /// The calendar day in which mandatory offers are counted, and the limit on distinct mandatory offers in that day.
    pub mandatory: Option<(Span, u32)>,
    /// The strict contact policies that `apply` must check again and reserve an impression under.
    pub policies: Vec<PolicyTake>,
    /// Units of soft caps that the decision or its implied impressions use at once. The command succeeds even if such a
    /// cap has no unit left. Each unit comes with the rank of its proposition.
    pub counts: Vec<(u16, CapTake)>,
    /// The end of the window in which the propositions accept outcomes.
    pub answerable_until: Timestamp,
    /// The facts about the decision's caller that determine how the decision counts for learning.
    pub provenance: Provenance,
    /// The customer's feature bins for online learners.
    pub feature_bins: Vec<FeatureBins>,
    /// The answer to return to retries. Present if and only if the call has an idempotency key.
    pub answer: Option<Arc<FirstAnswer>>,
    /// The changes to behavioral metrics, for propositions that count as shown at once.
    pub metrics: MetricUpdates,
    /// The customer's enrollments in the global holdout and in the flow's experiment.
    pub enrollments: Vec<Enrollment>,
    /// The facts that complete the decision's record in the decision log; `None` in simulations that keep no log.
    pub record: Option<DecisionFacts>,
}

/// The answer to a decision with an idempotency key, stored so that a retry gets the same answer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct FirstAnswer {
    /// The complete decision, without its explanation (and without its computed fields, if it is larger than
    /// [`KEPT_ANSWER_BYTES`] with them).
    pub decision: Decision,
    /// True if offers that take units of global caps were left out, because other decisions kept taking the units
    /// first.
    pub contended: bool,
    /// The customer's values of the behavioral metrics that count impressions, from before the decision. A retry reads
    /// these, so that the decision's own impressions cannot make its offers ineligible.
    pub metrics: Vec<Series>,
}

impl FirstAnswer {
    /// Returns the part of `decision` that is kept for retries.
    pub fn of(decision: &Decision, contended: bool, metrics: Vec<Series>) -> Self {
        let mut kept = FirstAnswer { decision: Decision { explanation: None, ..decision.clone() }, contended, metrics };
        if kept.bytes() > KEPT_ANSWER_BYTES {
            kept.decision.propositions.iter_mut().for_each(|proposition| proposition.computed.clear());
        }
        kept
    }

    /// Returns the decoded size of the answer in bytes, which is roughly its size in memory. O(size).
    pub fn bytes(&self) -> usize {
        size_of::<FirstAnswer>() + decoded_size(self)
    }
}

/// One proposition of a [`Take`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct TakenProposition {
    /// The key of the offer.
    pub offer: OfferKey,
    /// The creative, or [`CreativeKey::NONE`].
    pub creative: CreativeKey,
    /// The channel, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The placement, or [`PlacementKey::NONE`].
    pub placement: PlacementKey,
    /// The offer's category at the time of the decision.
    pub category: Option<CategoryKey>,
    /// The offer's score before pacing.
    pub score: f64,
    /// The offer's score after pacing, if that differs from `score`.
    pub paced_score: Option<f64>,
    /// The way in which ranking chose the offer.
    pub selection: LoggedSelection,
    /// True if the offer counts against the daily limit of mandatory offers.
    pub mandatory: bool,
    /// True for a fallback offer, which takes no cap units and is not used for learning.
    pub fallback: bool,
    /// True if the proposition is used for learning. False for fallback and mandatory offers, and held-out customers.
    pub evidence: bool,
    /// True if the channel counts the decision itself as an impression.
    pub implied_impression: bool,
    /// The cap units that the proposition reserves or uses.
    pub takes: CapTakes,
}

/// The claim of one proposition on one cap: a unit, or the action's cost for a money budget.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct CapTake {
    /// The key of the cap.
    pub cap: CapKey,
    /// The account that the unit comes from.
    pub account: TakeAccount,
    /// The event that confirms the reservation, so that the unit counts as used.
    pub count_on: CountEvent,
    /// Time when the reservation expires.
    pub expires_at: Timestamp,
}

/// The event that confirms a reservation, so that its cap unit counts as used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CountEvent {
    /// The unit is used at once, when the decision is made.
    Decision,
    /// The unit is used at the proposition's first impression.
    Impression,
    /// The unit is used at the proposition's first outcome of this type.
    Outcome(OutcomeKey),
}

/// The account that a unit comes from.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub enum TakeAccount {
    /// The counter of a per-customer cap. The unit is refused if used + reserved ≥ limit in the window.
    Profile {
        /// The cap's limit at the time of the decision.
        limit: u64,
        /// The window that the cap counts in.
        window: Window,
    },
    /// The shard's share of a global cap's units.
    Global {
        /// The account, which covers one period.
        account: AccountId,
        /// Units, or micro-units of money.
        amount: u64,
    },
}

impl TakeAccount {
    /// Sets the amount of a global cap's unit to 0, because its account counts it as spent for good.
    pub(crate) fn forfeit(&mut self) {
        if let TakeAccount::Global { amount, .. } = self {
            *amount = 0;
        }
    }

    /// Returns the money that a unit of this account costs: 0 unless the cap is a budget in money.
    pub(crate) fn spend(self) -> Micros {
        match self {
            TakeAccount::Global { amount, .. } if amount > 1 => Micros(i64::try_from(amount).unwrap_or(i64::MAX)),
            TakeAccount::Global { .. } | TakeAccount::Profile { .. } => Micros(0),
        }
    }
}

/// A strict contact policy that `apply` checks again when it records a decision. The check works like a profile cap
/// over the impressions that the policy counts.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PolicyTake {
    /// The rank (from 1) of the proposition that the policy applies to.
    pub rank: u16,
    /// The impressions that the policy counts.
    pub counted: Counted,
    /// The policy's limit. `u64::MAX` if the proposition is exempt (mandatory, or overridden): it counts, but is never
    /// refused.
    pub limit: u64,
    /// The window that the policy counts in.
    pub window: Window,
    /// True for a cooldown, which counts only earlier decisions and not the other propositions of this one.
    pub earlier_only: bool,
    /// Time when the impression that is reserved under the policy expires.
    pub expires_at: Timestamp,
}

/// The impressions of a profile that a policy counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Counted {
    /// All impressions.
    All,
    /// The impressions of one offer.
    Offer(OfferKey),
    /// The impressions of one creative.
    Creative(CreativeKey),
    /// The impressions of the offers in one category.
    Category(CategoryKey),
    /// The impressions on one channel.
    Channel(ChannelKey),
    /// The impressions in one placement.
    Placement(PlacementKey),
}

/// Records an outcome of an offer, such as an impression, a click or a conversion.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Respond {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The idempotency key under which the outcome counts once.
    pub idempotency: Idempotency,
    /// The parts of the place that the caller has not given.
    pub inherited: Inherited,
    /// The decision and the rank (from 1) of the proposition, if the call had a `recommendationId`.
    pub proposition: Option<(DecisionId, u16)>,
    /// The time of the proposition's decision.
    pub decided_at: Option<Timestamp>,
    /// The end of the outcome window, which begins with the named decision, or else now.
    pub answerable_until: Option<Timestamp>,
    /// The key of the offer.
    pub offer: OfferKey,
    /// The creative, or [`CreativeKey::NONE`].
    pub creative: CreativeKey,
    /// The channel, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The placement, or [`PlacementKey::NONE`].
    pub placement: PlacementKey,
    /// The offer's category.
    pub category: Option<CategoryKey>,
    /// The outcome type.
    pub outcome: OutcomeKey,
    /// The outcome's sentiment.
    pub sentiment: Sentiment,
    /// The monetary or other value of the outcome.
    pub value: Option<Amount>,
    /// The order or refund that the call reports, if any.
    pub order: Option<Box<Order>>,
    /// Time of the outcome by the client's clock. It is only stored: all counting uses log time.
    pub client_time: Option<Timestamp>,
    /// True if the outcome is used for learning. False for fallback, mandatory and withheld propositions.
    pub evidence: bool,
    /// The caller who requested the proposition's decision. Without a proposition, the caller who sent the outcome.
    pub provenance: Provenance,
    /// The customer's feature bins for online learners, at the time of the decision.
    pub feature_bins: Vec<FeatureBins>,
    /// One unit of each of the offer's caps that counts this outcome, or the impression that the outcome implies (a
    /// click implies that the offer was shown). Includes caps for which no unit is reserved.
    pub counts: Vec<CapTake>,
    /// The scope to block, if the outcome is an `opt_out`.
    pub opt_out: Option<OptOut>,
    /// True if the offer was withheld from a held-out customer. The outcome is recorded, but implies no impression.
    pub withheld: bool,
    /// True for an opt-out whose decision was refused. It is `withheld` so that it counts nothing, but not by a holdout.
    pub is_bare_opt_out: bool,
    /// True if the outcome came with a site's event token, with which each outcome type counts only once.
    pub has_event_token: bool,
    /// The key by which a line of an import is the same record; `None` if the sender has given no id.
    pub record_key: Option<RecordKey>,
    /// The holdouts by which a merge decides `withheld` again; `None` for an order, and if the sender has left no doubt.
    pub holdouts: Option<Holdouts>,
    /// The changes to behavioral metrics, for the outcome and for the impression that it may imply.
    pub metrics: MetricUpdates,
}

/// The holdouts that can withhold an outcome's offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Holdouts {
    /// Only those that leave a ghost.
    OfFlows,
    /// Also the global holdout.
    All,
}

/// A customer event that is not the outcome of a proposition. Only behavioral metrics and orders record it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Event {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The key under which the event counts once.
    pub idempotency: Idempotency,
    /// See [`Respond::record_key`].
    pub record_key: Option<RecordKey>,
    /// The order or refund that the event reports.
    pub order: Option<Box<Order>>,
    /// The event itself, if it has no order and a metric counts it.
    pub body: Option<EventBody>,
    /// The changes to behavioral metrics.
    pub metrics: MetricUpdates,
    /// The time at which metrics count the event; `None` for log time. A refund always counts at log time.
    pub at: Option<Timestamp>,
}

/// Releases the units reserved for propositions that were not shown.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Release {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The decision whose units are released.
    pub decision: DecisionId,
    /// The ranks (from 1) of the propositions to release. An empty list releases all of them.
    pub ranks: Vec<u16>,
}
