//! Commands of a shard: everything `apply` needs, times, limits and calendar spans included, so that replicas need neither
//! clock nor catalog.

pub mod decision;
pub mod measuring;
pub mod patch;
pub mod planning;
pub mod trust;

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::budget::message::{AccountId, EscrowMessage};
use crate::codec::decoded_size;
use crate::keys::{
    CapKey, CategoryKey, ChannelKey, CreativeKey, CustomerId, OfferKey, OutcomeKey, PlacementKey, Revision, SchemaKey,
    TenantId,
};
use crate::level::Level;
use crate::limits::KEPT_ANSWER_BYTES;
use crate::model::settings::Sentiment;
use crate::model::settings::currency::Amount;
use crate::primitives::counting::Window;
use crate::profile::command::decision::{Decision, Ghost};
use crate::profile::command::patch::ProfilePatch;
use crate::profile::command::trust::Caller;
use crate::profile::state::merges::MergeId;
use crate::profile::state::metrics::{MetricUpdates, Series};
use crate::profile::state::orders::Order;
use crate::profile::state::pages::PageKey;
use crate::profile::state::{Exposures, InteractionHistory, Reservation};
use crate::profile::tallies::evidence::Upkeep;
use crate::profile::tallies::evidence_rules::Provenance;
use crate::profile::tallies::experiments::Enrollment;
use crate::profile::tallies::receptions::FeatureBins;
use crate::time::{Span, Timestamp};
use crate::value::Value;

/// A log entry of a shard: an operation, with the authority under which it was decided.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct ShardCommand {
    /// Cluster time at the proposer. Log time becomes the maximum of it and the last.
    pub now: Timestamp,
    /// Leader that decided it; `apply` refuses another's. Opaque here: compared for equality with the position's.
    pub leader: Leader,
    /// Catalog revision it was decided under; `apply` refuses one older than the shard's fence.
    pub revision: Revision,
    /// The operation.
    pub op: ShardOp,
    /// The caller.
    pub caller: Caller,
}

/// Whole leader id of a shard: term *and* replica (two leaders in one term are legal in openraft).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Leader {
    /// Term.
    pub term: u64,
    /// Replica.
    pub replica: u64,
}

/// The position of a command in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Position {
    /// Leader that wrote it.
    pub leader: Leader,
    /// Index.
    pub index: u64,
}

/// The commands.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum ShardOp {
    /// Replace attributes and segments of a profile; `None` leaves that part alone.
    PutProfile(PutProfile),
    /// Upsert the customer's row of a schema.
    PutRow(PutRow),
    /// Remove a profile with all it owns.
    DeleteProfile {
        /// The tenant.
        tenant: TenantId,
        /// The customer.
        customer: CustomerId,
        /// The merges into it whose old ids no longer lead here. If it has another, the deletion is refused: that id would outlive it.
        unlinked: Vec<MergeId>,
    },
    /// Take what a decision proposed.
    Take(Box<Take>),
    /// Record an outcome.
    Respond(Box<Respond>),
    /// Give unshown units back.
    Release(Release),
    /// Change some attributes, segments or opt-outs.
    PatchProfile {
        /// The tenant.
        tenant: TenantId,
        /// The customer.
        customer: CustomerId,
        /// The change.
        patch: Box<ProfilePatch>,
    },
    /// Advance log time: expire reservations, close accounts.
    Tick,
    /// Refuse what was decided under an older revision.
    Fence(Revision),
    /// Apply the ledger's totals to the shard's escrow accounts.
    Escrow {
        /// The shard generation that the totals are for, from 0. A shard of another generation ignores them.
        generation: u64,
        /// The totals.
        messages: Vec<EscrowMessage>,
    },
    /// As [`ShardOp::Tick`], but only for what has fallen due by this instant: after a downtime, one entry does not do it all.
    Lapse(Timestamp),
    /// Record a customer event.
    Event(Box<Event>),
    /// Commands are applied as from this feature level on; every node can it.
    Level(Level),
    /// A step of a merge of two profiles.
    Merge(Box<Merge>),
    /// Add a customer to the list of erasures.
    ListErasure {
        /// The tenant.
        tenant: TenantId,
        /// A keyed hash of the customer's id.
        digest: u64,
        /// True if a visitor is erased. Visitors have a list of their own, so that they cannot fill that of customers.
        is_visitor: bool,
    },
    /// Drop old impressions and outcomes of a profile, for a tenant with a short `historySeconds`.
    TrimHistory {
        /// The tenant.
        tenant: TenantId,
        /// The customer.
        customer: CustomerId,
        /// The age from which they go.
        age_ms: i64,
    },
    /// Age, weight or drop evidence.
    KeepUpEvidence {
        /// Its tenant.
        tenant: TenantId,
        /// The change.
        upkeep: Box<Upkeep>,
    },
}

/// See [`ShardOp::PutProfile`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PutProfile {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// By name.
    pub attributes: Option<Vec<(String, Value)>>,
    /// By name.
    pub segments: Option<Vec<String>>,
}

/// See [`ShardOp::PutRow`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PutRow {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// Table.
    pub schema: SchemaKey,
    /// Column name → value.
    pub columns: Vec<(String, Value)>,
    /// Keeps the columns that are not given.
    pub merge: bool,
}

/// Identifies a decision within its profile: drawn from the decision's seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct DecisionId(pub u64);

/// Two hashes that make a keyed call recognizable: 128 bits of the idempotency key, XXH3-64 of the canonical body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Idempotency {
    /// Hash of the key.
    pub key: u128,
    /// Hash of the body.
    pub body: u64,
    /// Time when the key expires.
    pub until: Timestamp,
}

/// The units that a decision takes: applied atomically.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Take {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// The decision.
    pub decision: DecisionId,
    /// Key of a retry.
    pub idempotency: Option<Idempotency>,
    /// An earlier decision whose unshown units are given back in the same turn.
    pub supersedes: Option<DecisionId>,
    /// The page that the offers go on. One that is there already is refused.
    pub page: Option<PageKey>,
    /// The propositions, by rank from 1. Those that take nothing are there too (they may be answered).
    pub propositions: Vec<TakenProposition>,
    /// The withheld propositions.
    pub ghosts: Vec<Ghost>,
    /// The calendar day in which mandatory offers are counted, and at most how many distinct ones.
    pub mandatory: Option<(Span, u32)>,
    /// Strict contact policies to re-check and hold.
    pub policies: Vec<PolicyTake>,
    /// Units of soft caps that count at once, on the decision or on an impression it implies: used as far as they are free,
    /// and no reason to refuse.
    pub counts: Vec<CapTake>,
    /// Until when the propositions may be answered.
    pub answerable_until: Timestamp,
    /// The caller of the decision.
    pub provenance: Provenance,
    /// The customer, as online learners see them.
    pub feature_bins: Vec<FeatureBins>,
    /// With an idempotency key: what a retry is answered.
    pub answer: Option<Arc<FirstAnswer>>,
    /// The changes to behavioral metrics, for propositions that count as shown at once.
    pub metrics: MetricUpdates,
    /// The customer's enrollments in the global holdout and in the flow's experiment.
    pub enrollments: Vec<Enrollment>,
}

/// The answer to a keyed decision, kept so that a retry gets all of it again.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct FirstAnswer {
    /// The complete decision, without its explanation (and without its computed fields, if it is larger than [`KEPT_ANSWER_BYTES`] with them).
    pub decision: Decision,
    /// True if offers that take units of global caps were left out, because other decisions kept taking the units first.
    pub contended: bool,
    /// Metrics of impressions before the decision: its own impressions must not bar its retry.
    pub metrics: Vec<Series>,
}

impl FirstAnswer {
    /// Keeps of `decision` what a retry is to get.
    pub fn of(decision: &Decision, contended: bool, metrics: Vec<Series>) -> Self {
        let mut kept = FirstAnswer { decision: Decision { explanation: None, ..decision.clone() }, contended, metrics };
        if kept.bytes() > KEPT_ANSWER_BYTES {
            kept.decision.propositions.iter_mut().for_each(|proposition| proposition.computed.clear());
        }
        kept
    }

    /// Bytes that reading it will claim, roughly those it takes in memory. O(its parts).
    pub fn bytes(&self) -> usize {
        size_of::<FirstAnswer>() + decoded_size(self)
    }
}

/// One proposition of a [`Take`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct TakenProposition {
    /// The offer.
    pub offer: OfferKey,
    /// Content, or NONE.
    pub creative: CreativeKey,
    /// Channel, or NONE.
    pub channel: ChannelKey,
    /// Placement, or NONE.
    pub placement: PlacementKey,
    /// Category at decision time.
    pub category: Option<CategoryKey>,
    /// Its score before pacing.
    pub score: f64,
    /// Counts against the mandatory limit.
    pub mandatory: bool,
    /// Fallback offers take nothing and are no evidence.
    pub fallback: bool,
    /// True if it is evidence for learning: not fallback, mandatory or for a held-out customer.
    pub evidence: bool,
    /// The channel counts a decision as shown.
    pub implied_impression: bool,
    /// Units.
    pub takes: Vec<CapTake>,
}

/// One unit (or price) of one cap.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct CapTake {
    /// The cap.
    pub cap: CapKey,
    /// The account that the unit comes from.
    pub account: TakeAccount,
    /// The event that turns the reservation into use.
    pub count_on: CountEvent,
    /// Time when the reservation expires.
    pub expires_at: Timestamp,
}

/// The event that turns a reservation into use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CountEvent {
    /// The decision itself: used at once.
    Decision,
    /// The first impression.
    Impression,
    /// The first outcome of this type.
    Outcome(OutcomeKey),
}

/// The account that a unit comes from.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub enum TakeAccount {
    /// The profile's own counter: refused when used + reserved ≥ limit in the window.
    Profile {
        /// Limit in force when it was decided.
        limit: u64,
        /// Window that counts.
        window: Window,
    },
    /// The shard's escrow of a global account.
    Global {
        /// The account, which covers one period.
        account: AccountId,
        /// Units, or micro-units of money.
        amount: u64,
    },
}

/// A strict contact policy's units: counted like a profile cap over what the policy counts.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PolicyTake {
    /// Rank (from 1) of the proposition it guards.
    pub rank: u16,
    /// The impressions that the policy counts.
    pub counted: Counted,
    /// Limit; `u64::MAX`: the proposition passes the policy by (an override, or mandatory): it counts and is not refused.
    pub limit: u64,
    /// Window.
    pub window: Window,
    /// Looks at earlier answers only (a cooldown), not at the other propositions of this one.
    pub earlier_only: bool,
    /// Time when the hold expires.
    pub expires_at: Timestamp,
}

/// The impressions of a profile that a policy counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Counted {
    /// All.
    All,
    /// One offer's.
    Offer(OfferKey),
    /// One creative's.
    Creative(CreativeKey),
    /// One category's.
    Category(CategoryKey),
    /// One channel's.
    Channel(ChannelKey),
    /// One placement's.
    Placement(PlacementKey),
}

/// See [`ShardOp::Respond`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Respond {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// Required: counts once.
    pub idempotency: Idempotency,
    /// The proposition answered, when a `recommendationId` was given: decision and rank from 1.
    pub proposition: Option<(DecisionId, u16)>,
    /// Time of that decision.
    pub decided_at: Option<Timestamp>,
    /// Until when its propositions may be answered.
    pub answerable_until: Option<Timestamp>,
    /// The offer.
    pub offer: OfferKey,
    /// Content, or NONE.
    pub creative: CreativeKey,
    /// Channel, or NONE.
    pub channel: ChannelKey,
    /// Placement, or NONE.
    pub placement: PlacementKey,
    /// Category.
    pub category: Option<CategoryKey>,
    /// The outcome type.
    pub outcome: OutcomeKey,
    /// The outcome's sentiment.
    pub sentiment: Sentiment,
    /// Money or value of a conversion.
    pub value: Option<Amount>,
    /// The order or refund that it reports.
    pub order: Option<Box<Order>>,
    /// Time of the outcome by the client's clock. It is only stored: all counting uses log time.
    pub client_time: Option<Timestamp>,
    /// True if it is evidence for learning (not for fallback, mandatory, held-out propositions).
    pub evidence: bool,
    /// The caller of the proposition's decision, or else of the outcome.
    pub provenance: Provenance,
    /// The customer, as online learners saw them when it was decided.
    pub feature_bins: Vec<FeatureBins>,
    /// The caps of the offer that this outcome (or the impression it implies) counts on, reservation or not.
    pub counts: Vec<CapTake>,
    /// For `opt_out`.
    pub opt_out: Option<OptOut>,
    /// It was withheld from a held-out customer, who did it all the same: recorded, but nobody was shown anything.
    pub withheld: bool,
    /// The changes to behavioral metrics, for the outcome and for the impression that it may imply.
    pub metrics: MetricUpdates,
}

/// A customer event that is not the outcome of a proposition. Only behavioral metrics and orders record it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Event {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// The key under which the event counts once.
    pub idempotency: Idempotency,
    /// The order or refund that the event reports.
    pub order: Option<Box<Order>>,
    /// The changes to behavioral metrics.
    pub metrics: MetricUpdates,
}

/// The scope that an opt-out blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum OptOut {
    /// The offer.
    Offer(OfferKey),
    /// All offers of a category.
    Category(CategoryKey),
    /// Everything on a channel.
    Channel(ChannelKey),
    /// Everything.
    All,
}

/// See [`ShardOp::Release`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Release {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// The decision whose units are released.
    pub decision: DecisionId,
    /// The ranks to release (from 1); empty = all.
    pub ranks: Vec<u16>,
}

/// One step of a merge, at one of the two profiles.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Merge {
    /// The tenant.
    pub tenant: TenantId,
    /// The profile that the step is taken at.
    pub customer: CustomerId,
    /// The id of the merge.
    pub merge: MergeId,
    /// The step to take.
    pub step: MergeStep,
}

/// See docs/adr/0023.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum MergeStep {
    /// At the target: this profile will be added.
    Expect {
        /// The source.
        from: CustomerId,
    },
    /// At the source: nothing is done to it any more.
    Seal {
        /// The target.
        into: CustomerId,
    },
    /// At the target: here is what the source held.
    Receive(Box<ProfileTransfer>),
    /// At the source: the target has everything.
    Leave,
    /// At the target: the source has left.
    Settle,
    /// At the target: it cannot be.
    Abandon,
    /// At the source: the target does not know of it.
    Reopen,
    /// At either profile: the record of this merge goes, if the merge is complete. The source's id then no longer leads to the target.
    Forget,
    /// At the source: the alias ends. The id is an empty profile again, with the opt-outs that it had. The default id stands for any merge.
    Unlink,
}

/// The contents of a profile, in a form that another shard can read.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ProfileTransfer {
    /// By name.
    pub attributes: Vec<(String, Value)>,
    /// By name.
    pub segments: Vec<String>,
    /// By schema, columns by name.
    pub rows: Vec<(SchemaKey, Vec<(String, Value)>)>,
    /// Impressions, oldest first.
    pub exposures: Exposures,
    /// The interaction history, without the merge state.
    pub interactions: Option<Box<InteractionHistory>>,
    /// The reservations of global caps that the profile held before it was sealed.
    pub held: Vec<Reservation>,
}
