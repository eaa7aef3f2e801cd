//! The requests and results of the cluster handle.

mod operation;

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use proffer_engine::budget::pacing::Pacer;
use proffer_engine::decide::analysis::comparisons::Comparison;
use proffer_engine::keys::{
    CapKey, ChannelKey, CreativeKey, CustomerId, Micros, OfferKey, OptOut, OutcomeKey, PlacementKey, Revision,
    SchemaKey, ShardId, TenantId,
};
use proffer_engine::model::settings::currency::Amount;
use proffer_engine::profile::apply;
use proffer_engine::profile::command::decision::{Decision, RemovalReason};
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{DecisionId, Position};
use proffer_engine::profile::ledger::facts::OrderReport;
use proffer_engine::profile::ledger::record_keys::RecordKey;
use proffer_engine::profile::packed::impressions::Impressions;
use proffer_engine::profile::records::LoggedDecision;
use proffer_engine::profile::slots::{SLOTS, Slot};
use proffer_engine::profile::state::codes::PersonalCode;
use proffer_engine::profile::state::pages::PageKey;
use proffer_engine::profile::state::suppression::ErasedOrder;
use proffer_engine::profile::state::{Exposure, InteractionHistory, Profile};
use proffer_engine::profile::tallies::evidence_rules::Provenance;
use proffer_engine::profile::tallies::experiment_tally::PhasedTally;
use proffer_engine::profile::tallies::receptions::FeatureBins;
use proffer_engine::time::{Span, Timestamp};
use proffer_engine::value::Value;
use tokio::time::Instant;

pub use self::operation::Operation;
use crate::catalog::roster::NodeStanding;
use crate::catalog::view::TenantView;
use crate::types::group::Group;

/// The idempotency key of a call, with a hash of the request body that detects a reused key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CallKey {
    /// A 128-bit hash of the caller's idempotency key.
    pub key: u128,
    /// The XXH3-64 hash of the canonical request body.
    pub body: u64,
}

/// The options of a call about one customer, such as a decision or an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// Time when the caller stops waiting.
    pub deadline: Instant,
    /// The idempotency key. Calls with the same key take effect only once.
    pub idempotency: Option<CallKey>,
    /// For an outcome or an event: the key by which a line of an import is the same record.
    pub record_key: Option<RecordKey>,
    /// An earlier decision for the same customer that this call replaces. Its reservations are released.
    pub supersedes: Option<DecisionId>,
    /// True for a dry run, which decides but records nothing and uses no budget.
    pub dry_run: bool,
    /// True to record the decision's inputs, so that the decision can be replayed.
    pub trace: bool,
    /// The key of the page view or visit. Calls with the same key get different offers.
    pub page: Option<PageKey>,
    /// The time that a dry run simulates; `None` for the current time.
    pub at: Option<Timestamp>,
    /// Limits a dry run's explanation of removed offers to this offer.
    pub focus: Option<OfferKey>,
    /// The trust level of the caller, which depends on its credentials.
    pub trust: Trust,
    /// See [`Provenance::is_excess`].
    pub is_excess: bool,
    /// True if a dry run leaves out the offers that have a cap.
    pub spares_budgets: bool,
    /// True if a decision for a merged customer id unlinks the id, instead of using the merged profile.
    pub ends_alias: bool,
    /// For a merge: true if the caller says that the two profiles have no record in common whose key has aged.
    pub is_distinct: bool,
}

impl Call {
    /// Returns the default options with the given deadline.
    pub fn until(deadline: Instant) -> Self {
        Call {
            deadline,
            idempotency: None,
            record_key: None,
            supersedes: None,
            dry_run: false,
            trace: false,
            page: None,
            at: None,
            focus: None,
            trust: Trust::Key,
            is_excess: false,
            spares_budgets: false,
            ends_alias: false,
            is_distinct: false,
        }
    }

    /// Returns the facts about the caller that determine whether the call counts as evidence for learning.
    pub(crate) fn provenance(&self) -> Provenance {
        Provenance { trust: self.trust, is_excess: self.is_excess }
    }
}

// The deadline travels beside a request, and the leader reads only that one. Only the calling node reads the skipped flags.
impl Encode for Call {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Call {
            deadline: _,
            idempotency,
            record_key,
            supersedes,
            dry_run,
            trace,
            page,
            at,
            focus,
            trust,
            is_excess,
            spares_budgets,
            ends_alias: _,
            is_distinct: _,
        } = self;
        (idempotency, record_key).encode(encoder)?;
        (supersedes, dry_run, trace, page, at, focus, trust, is_excess, spares_budgets).encode(encoder)
    }
}

impl<C> Decode<C> for Call {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (idempotency, record_key) = Decode::decode(decoder)?;
        let (supersedes, dry_run, trace, page, at, focus, trust, is_excess, spares_budgets) = Decode::decode(decoder)?;
        Ok(Call {
            deadline: Instant::now(),
            idempotency,
            record_key,
            supersedes,
            dry_run,
            trace,
            page,
            at,
            focus,
            trust,
            is_excess,
            spares_budgets,
            ends_alias: false,
            is_distinct: false,
        })
    }
}
bincode::impl_borrow_decode!(Call);

/// The nodes and Raft groups of the cluster, as known to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterReport {
    /// The cluster's id.
    pub cluster: u128,
    /// The id of the reporting node.
    pub node: u64,
    /// The id of the node that leads the catalog's Raft group, if known.
    pub meta_leader: Option<u64>,
    /// All nodes, sorted by id.
    pub nodes: Vec<NodeReport>,
    /// All Raft groups: first the meta group, then the shards by number.
    pub groups: Vec<GroupReport>,
}

/// One node in a cluster report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    /// The node's id.
    pub node: u64,
    /// The address at which other nodes reach this node.
    pub peer_address: String,
    /// The address of the node's HTTP interface.
    pub http_address: String,
    /// The node's failure zone. Nodes in one zone may fail together.
    pub zone: String,
    /// The intended state of the node.
    pub standing: NodeStanding,
    /// True if the reporting node has a connection to this node.
    pub is_up: bool,
    /// False while the node announces that its disk is full.
    pub can_write: bool,
    /// Number of groups that the node leads.
    pub leads: usize,
    /// Number of replicas that the node holds or is meant to hold.
    pub replicas: usize,
    /// The highest feature level that the node has reported since its last start, and at least the cluster's.
    pub feature_level: u32,
}

/// One Raft group in a cluster report, with its members as node ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// The shard that the group replicates; `None` for the meta group.
    pub shard: Option<ShardId>,
    /// The id of the node that leads the group; `None` if no leader is known.
    pub leader: Option<u64>,
    /// The leader's Raft term.
    pub term: u64,
    /// The ids of the nodes whose replicas vote.
    pub voters: Vec<u64>,
    /// The ids of the nodes whose replicas receive the log but do not vote.
    pub learners: Vec<u64>,
    /// The ids of the voting nodes whose abandoned replica is being replaced. These nodes cannot vote yet.
    pub renewing: Vec<u64>,
    /// The intended voters and learners, while they differ from the current ones.
    pub target: Option<(Vec<u64>, Vec<u64>)>,
    /// The number of hash slots that the shard owns; 0 for the meta group.
    pub slots: u16,
    /// The forced recovery that created the group's current generation, if there was one.
    pub recovery: Option<RecoveryReport>,
}

/// The progress of a group's replicas, as reported by its leader.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Progress {
    /// The number of log entries that the replica on each node lacks; `None` for a replica that does not answer.
    pub lags: BTreeMap<u64, Option<u64>>,
    /// The groups whose members or leader have yet to change. Empty except in the meta leader's report.
    pub moving: Vec<Group>,
    /// The number of hash slots that have yet to move to new shards. 0 except in the meta leader's report.
    pub slots_to_move: u16,
}

/// A forced recovery: the group was re-created because its majority was permanently lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Number of times that the group was re-created.
    pub generation: u64,
    /// The requester of the last recovery.
    pub by: String,
    /// Time of the last recovery, in cluster time.
    pub at: Timestamp,
}

/// A replica's state, for comparing replicas. Two replicas of one group at the same position hold the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Examined {
    /// The replica's id.
    pub replica: u64,
    /// Time when the replica was started. A node restarts a replica from its on-disk state if its actor died, or if no other replica took over the
    /// leadership that it gave up. Between restarts a replica never moves backwards.
    pub began: Instant,
    /// The position of the last log entry that the replica has applied.
    pub position: Position,
    /// Index of the last entry in the replica's log, including entries that a snapshot has replaced.
    pub log_end: u64,
    /// Number of times that another replica's snapshot has replaced this replica's state since it was started.
    pub installs: u64,
    /// The Raft term in which the replica leads; `None` if it does not lead.
    pub leads_in_term: Option<u64>,
    /// The encoded state, as `ShardState::decode_chunks` or `MetaState::decode_chunks` reads it.
    pub pieces: Vec<Vec<u8>>,
}

/// The node that answers calls about a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLocation {
    /// This node leads the customer's shard.
    Here,
    /// The node with this id leads the customer's shard, as far as this node knows.
    At(u64),
    /// The customer's shard has no known leader.
    Nowhere,
}

/// The reason why a decision is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Degraded {
    /// Concurrent decisions took the remaining budget three times in a row, so offers with global caps were left
    /// out.
    Contention,
    /// The profile has no room for the decision, so a real call is refused. Only a dry run about one offer finds this.
    NoRoom,
    /// Like [`Degraded::NoRoom`], but only for the calls of web pages.
    NoRoomForPages,
}

/// A decision with the cluster's metadata. In messages between nodes, a revision replaces the catalog view.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Decided<View = Arc<TenantView>> {
    /// The engine's result: the proposed offers and any explanation.
    pub decision: Decision,
    /// The id of the decision. Every decision has an id, even if it reserves nothing.
    pub id: DecisionId,
    /// Time of the decision, by the clock of the shard's log.
    pub at: Timestamp,
    /// The seed of the decision's random draws. The same seed and inputs give an identical decision.
    pub seed: u64,
    /// True if the idempotency key was seen before. The original decision is returned, without its explanation.
    pub duplicate: bool,
    /// For a duplicate, the ranks (from 1) of the propositions that may no longer be shown, with the reasons.
    pub excluded: BTreeMap<u16, RemovalReason>,
    /// For each removed offer in the explanation, the values that its rules compared.
    pub comparisons: BTreeMap<OfferKey, Vec<Comparison>>,
    /// The reason why the decision is degraded; `None` for a normal decision.
    pub degraded: Option<Degraded>,
    /// The catalog that the decision used, or an equivalent revision. For a duplicate, the newest catalog.
    pub view: View,
    /// Expiry time of each proposition's reserved units; `None` for propositions that reserve none.
    pub expires: Vec<Option<Timestamp>>,
    /// The encoded trace, if it was requested and fits into an answer. A duplicate has no trace.
    pub trace: Option<Vec<u8>>,
    /// The customer's personal codes for the proposed offers, oldest first.
    pub(crate) codes: Vec<PersonalCode>,
    /// The decision's record, if no shard has committed it. The node that answers the client logs it.
    pub(crate) uncommitted: Option<Box<LoggedDecision>>,
}

impl<View> Decided<View> {
    /// Returns a first answer that is not degraded, and has no expiry times, comparisons or trace.
    pub(crate) fn new(decision: Decision, id: DecisionId, at: Timestamp, seed: u64, view: View) -> Self {
        Decided {
            decision,
            id,
            at,
            seed,
            duplicate: false,
            excluded: BTreeMap::new(),
            comparisons: BTreeMap::new(),
            degraded: None,
            view,
            expires: Vec::new(),
            codes: Vec::new(),
            trace: None,
            uncommitted: None,
        }
    }

    /// Returns the same decision with its `view` field replaced.
    pub(crate) fn with_view<Other>(self, view: Other) -> Decided<Other> {
        let Decided {
            decision,
            id,
            at,
            seed,
            duplicate,
            excluded,
            comparisons,
            degraded,
            expires,
            trace,
            codes,
            uncommitted,
            view: _,
        } = self;
        Decided {
            decision,
            id,
            at,
            seed,
            duplicate,
            excluded,
            comparisons,
            degraded,
            view,
            expires,
            trace,
            codes,
            uncommitted,
        }
    }
}

/// The rest of a paged listing: a range of hash slots. It stays valid while slots move between shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listing {
    pub(crate) next: Slot,
    pub(crate) end: u16,
}

impl Listing {
    /// The listing of all slots.
    pub const WHOLE: Listing = Listing { next: Slot(0), end: SLOTS };

    /// Parses a [cursor](Listing::cursor); `None` if it is not valid.
    pub fn parse(cursor: &str) -> Option<Listing> {
        cursor.parse().ok().filter(|next| *next < SLOTS).map(|next| Listing { next: Slot(next), ..Listing::WHOLE })
    }

    /// Returns the fraction of all slots that this listing has yet to read, from 0 to 1.
    pub fn remaining(self) -> f64 {
        f64::from(self.end - self.next.0) / f64::from(SLOTS)
    }

    /// Returns the position in a listing of all slots as a pagination cursor.
    pub fn cursor(self) -> String {
        self.next.0.to_string()
    }
}

/// A request to record an outcome. The caller has already resolved names to catalog keys.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct RespondRequest {
    /// The id of the customer's tenant.
    pub tenant: TenantId,
    /// The customer who responded.
    pub customer: CustomerId,
    /// The decision id and rank (from 1) of the proposition, if the caller gave a `recommendationId`.
    pub proposition: Option<(DecisionId, u16)>,
    /// Time of the proposition's decision. Set if and only if `proposition` is set.
    pub decided_at: Option<Timestamp>,
    /// The expiry of the token that has named the proposition. The outcome window may have been shortened since its decision.
    pub expires_at: Option<Timestamp>,
    /// The id that the proposition's decision was made for. That is `customer`, or an id that was merged into its profile.
    pub decided_for: Option<CustomerId>,
    /// True if the outcome came with a site's event token, with which each outcome type counts only once.
    pub has_event_token: bool,
    /// The offer that was shown.
    pub offer: OfferKey,
    /// The creative that was shown, or `NONE`.
    pub creative: CreativeKey,
    /// The channel in which the offer was shown, or `NONE`.
    pub channel: ChannelKey,
    /// The placement in which the offer was shown, or `NONE`.
    pub placement: PlacementKey,
    /// The outcome that occurred.
    pub outcome: OutcomeKey,
    /// The monetary value of a conversion.
    pub value: Option<Amount>,
    /// The order or refund that the outcome reports.
    pub order: Option<OrderReport>,
    /// Time of the outcome by the client's clock. The time is stored, but affects nothing.
    pub client_time: Option<Timestamp>,
    /// True if the outcome is evidence for learning. False for fallback, mandatory and held-out propositions.
    pub evidence: bool,
    /// The customer's features for online learners, at the time of the decision.
    pub feature_bins: Vec<FeatureBins>,
    /// The scope of an `opt_out`; `None` with any other outcome.
    pub opt_out: Option<OptOut>,
    /// True if the offer was withheld from a holdout customer. The outcome then implies no impression.
    pub withheld: bool,
}

impl RespondRequest {
    /// Returns the outcome's opt-out without its decision and without an implied impression; `None` if it has none.
    pub(crate) fn bare_opt_out(&self) -> Option<Box<Self>> {
        self.opt_out
            .map(|_| Box::new(RespondRequest { proposition: None, decided_at: None, withheld: true, ..self.clone() }))
    }

    /// Returns true for a result of [`RespondRequest::bare_opt_out`].
    pub(crate) fn is_bare_opt_out(&self) -> bool {
        self.opt_out.is_some() && self.proposition.is_none() && self.withheld
    }
}

/// The result of recording an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Responded {
    /// True if this call stored the outcome.
    pub recorded: bool,
    /// True if the idempotency key was seen before. The original result is returned.
    pub duplicate: bool,
    /// True if the outcome arrived after the reservation had expired.
    pub late: bool,
    /// True if the proposition already had this outcome. The repeat is stored but not counted.
    pub repeat: bool,
    /// True if the outcome exceeds a cap. The outcome is stored but not counted.
    pub over_cap: bool,
    /// True if a refund exceeded the remaining value of its order. Only the remaining value was counted.
    pub exceeds_order: bool,
}

impl From<apply::Responded> for Responded {
    fn from(apply::Responded { duplicate, late, repeat, over_cap, exceeds_order }: apply::Responded) -> Self {
        Responded { recorded: true, duplicate, late, repeat, over_cap, exceeds_order }
    }
}

/// A copy of a customer's profile, with attribute and segment names as text.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ProfileView {
    /// The `customer.*` attributes as names and values, in no particular order.
    pub attributes: Vec<(Arc<str>, Value)>,
    /// The names of the customer's segments, sorted.
    pub segments: Vec<Arc<str>>,
    /// The customer's row of each schema, as column names and values.
    pub rows: Vec<(SchemaKey, Vec<(Arc<str>, Value)>)>,
    /// The customer's impressions, oldest first.
    pub exposures: Impressions,
    /// The customer's outcomes, opt-outs, reservations and idempotency keys.
    pub interactions: Option<Box<InteractionHistory>>,
    /// Time of an anonymous visitor's last recorded visit; `None` for a known customer.
    pub last_visit: Option<Timestamp>,
    /// True for a visitor who has expired or was evicted, and has not returned since.
    pub is_dropped: bool,
}

impl ProfileView {
    /// Returns a profile with only the customer's impressions and interactions, to ask it for counts. O(history).
    pub fn history(&self) -> Profile {
        let exposures = self.exposures.clone();
        Profile { exposures, interactions: self.interactions.clone(), ..Profile::default() }
    }

    /// Returns the customer's impressions, oldest first, each with the value that it was reported with.
    pub fn impressions(&self) -> impl Iterator<Item = (Exposure, Option<Micros>)> {
        let values = self.interactions.iter().flat_map(|history| history.values_of(&self.exposures));
        self.exposures.iter().zip(values.chain(std::iter::repeat(None)))
    }
}

/// The result of looking for a customer's profile.
#[derive(Clone, Debug)]
pub struct Found {
    /// The id of the profile. It differs from the requested id if that profile was merged into another.
    pub customer: CustomerId,
    /// The profile; `None` for a customer never seen, or erased without opt-outs and orders.
    pub profile: Option<ProfileView>,
    /// The catalog that names the profile's keys. On a lagging node it may lack new entities, but no opt-out target.
    pub view: Arc<TenantView>,
}

impl Found {
    /// Returns true if there is a profile, and not only the suppression of an erased id.
    pub fn exists(&self) -> bool {
        self.profile.is_some() && !self.history().is_some_and(|history| history.merges.is_erased())
    }

    /// Returns the opt-outs that apply to the id.
    pub fn opt_outs(&self) -> &[OptOut] {
        self.history().map_or(&[], |history| &history.opt_outs)
    }

    /// Returns true if a merge has given any of the id's opt-outs to a customer.
    pub fn has_given_opt_outs(&self) -> bool {
        self.history().is_some_and(|history| history.merges.has_given_opt_outs())
    }

    /// Returns the orders that the person's ids keep after an erasure, sorted by hash.
    pub(crate) fn orders_after_erasure(&self) -> Vec<ErasedOrder> {
        let mut orders = self.history().map(|history| history.orders_after_erasure(&self.customer)).unwrap_or_default();
        orders.sort_unstable_by_key(|order| order.hash);
        orders
    }

    pub(crate) fn history(&self) -> Option<&InteractionHistory> {
        self.profile.as_ref()?.interactions.as_deref()
    }
}

/// An accepted change to the catalog, which is already in force.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Changed {
    /// The catalog revision that contains the change.
    pub revision: Revision,
    /// The id of the entity that was written.
    pub id: String,
    /// The effect of the change.
    pub change: proffer_engine::catalog::Changed,
    /// Units that shards still hold in excess of a lowered global cap; 0 if the new limit is fully in force.
    pub over_by: u64,
}

/// The results of an experiment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExperimentReport {
    /// The tally of each phase, over all reachable shards.
    pub tally: PhasedTally,
    /// The shards that could not be reached, in ascending order. The tally omits their customers.
    pub unreachable: Vec<ShardId>,
}

/// The state of an offer's global caps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BudgetReport {
    /// One report for each cap and open period, sorted by cap and then by period.
    pub accounts: Vec<AccountReport>,
}

/// One global cap in one period: `pool + in flight + Σ shards (free + reserved + spent) = limit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountReport {
    /// The key of the global cap.
    pub cap: CapKey,
    /// The sequence number of the cap's period.
    pub ordinal: u32,
    /// The start and end of the cap's period.
    pub span: Span,
    /// The cap's current limit, as a count or in millionths of the currency.
    pub limit: u64,
    /// Units not granted to any shard; negative if the limit was lowered below the granted units. For a soft cap, the
    /// remainder of the limit; negative if the cap was overshot.
    pub pool: i64,
    /// Units in transit between the ledger and the shards: granted or returned, but not yet received.
    pub in_flight: u64,
    /// The holdings of each shard. Shards that hold nothing are omitted.
    pub shards: Vec<ShardReport>,
    /// The numbers of the personal codes that were given out or skipped, in ascending order.
    pub spent_numbers: Vec<std::ops::Range<u64>>,
    /// The account's pacing state, if the cap is paced.
    pub pacer: Option<Pacer>,
}

/// The use of one global cap in one period, in units or micro-units of money.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Spending {
    /// The key of the global cap.
    pub cap: CapKey,
    /// The start and end of the cap's period.
    pub span: Span,
    /// The cap's current limit.
    pub limit: u64,
    /// The confirmed units of all shards.
    pub spent: u64,
    /// The confirmed and reserved units of all shards.
    pub used: u64,
    /// The pacing state, if the cap is paced.
    pub pacer: Option<Pacer>,
}

/// The answers of all nodes to one request.
#[derive(Clone, Debug)]
pub struct Gathered<T> {
    /// The answers, each with the id of the node that gave it.
    pub answers: Vec<(u64, T)>,
    /// The nodes that did not answer in time.
    pub unreachable: Vec<u64>,
}

/// One shard's share of a global cap in one period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardReport {
    /// The id of the shard.
    pub shard: ShardId,
    /// Units that decisions may still take.
    pub free: u64,
    /// Units held for propositions that are not shown yet.
    pub reserved: u64,
    /// Confirmed units, net of refunds. Negative if the shard has refunded orders that other shards counted.
    pub spent: i128,
    /// Time of this report, by the clock of the shard's log.
    pub as_of: Timestamp,
}

/// The node's readiness, with the reasons if it cannot decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// True if the node can serve every call: it has no fault, every group has a leader, and every catalog compiles.
    pub ready: bool,
    /// True if the node has started and has no fault of its own, so a load balancer should call it. `/readyz` reports this.
    pub takes_traffic: bool,
    /// The problems that prevent readiness; empty when ready.
    pub reasons: Vec<String>,
    /// Notices for the operator that do not block anything: the durability guarantee, and the replicas that are being replaced.
    pub remarks: Vec<String>,
    /// The newest catalog revision in force on this node.
    pub revision: Revision,
    /// Number of shards.
    pub shards: u16,
}
