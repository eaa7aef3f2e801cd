//! The requests and results of the cluster handle.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use proffer_engine::budget::pacing::Pacer;
use proffer_engine::decide::explain::comparisons::Comparison;
use proffer_engine::keys::{
    CapKey, ChannelKey, CreativeKey, CustomerId, OfferKey, OutcomeKey, PlacementKey, Revision, SchemaKey, ShardId,
    TenantId,
};
use proffer_engine::model::settings::currency::Amount;
use proffer_engine::profile::command::decision::{Decision, RemovalReason};
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{DecisionId, OptOut, Position};
use proffer_engine::profile::state::orders::OrderReport;
use proffer_engine::profile::state::pages::PageKey;
use proffer_engine::profile::state::{Exposure, InteractionHistory};
use proffer_engine::profile::store::shard::CHUNKS;
use proffer_engine::profile::tallies::evidence_rules::Provenance;
use proffer_engine::profile::tallies::experiment_tally::PhasedTally;
use proffer_engine::profile::tallies::receptions::FeatureBins;
use proffer_engine::time::{Span, Timestamp};
use proffer_engine::value::Value;
use tokio::time::Instant;

use crate::catalog::roster::NodeStanding;
use crate::catalog::view::TenantView;
use crate::types::group::Group;

/// Identifies a retried call: a 128-bit hash of the caller's key, XXH3-64 of the canonical body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CallKey {
    /// Hash of the key.
    pub key: u128,
    /// Hash of the body.
    pub body: u64,
}

/// The options of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// Time when the caller stops waiting.
    pub deadline: Instant,
    /// The idempotency key. Calls with the same key take effect only once.
    pub idempotency: Option<CallKey>,
    /// An earlier decision of the same customer whose unshown units are given back in the same batch.
    pub supersedes: Option<DecisionId>,
    /// Decide, but record and take nothing.
    pub dry_run: bool,
    /// Records the decision's inputs, so that the decision can be replayed.
    pub trace: bool,
    /// The page or visit. Calls that share it get different offers.
    pub page: Option<PageKey>,
    /// The time that a dry run simulates; `None` for the current time.
    pub at: Option<Timestamp>,
    /// The only offer that a dry run explains.
    pub focus: Option<OfferKey>,
    /// The caller's proof of identity.
    pub trust: Trust,
    /// See [`Provenance::is_excess`].
    pub is_excess: bool,
    /// A dry run leaves out the offers that have a cap.
    pub spares_budgets: bool,
    /// If the customer's id is an alias, a decision ends the alias instead of following it.
    pub ends_alias: bool,
}

impl Call {
    /// Returns the default options with the given deadline.
    pub fn until(deadline: Instant) -> Self {
        Call {
            deadline,
            idempotency: None,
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
        }
    }

    /// Returns the caller, as far as evidence depends on it.
    pub(crate) fn provenance(&self) -> Provenance {
        Provenance { trust: self.trust, is_excess: self.is_excess }
    }
}

// The deadline travels beside a request, and the leader reads only that one. Only the calling node reads `ends_alias`.
impl Encode for Call {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Call {
            deadline: _,
            idempotency,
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
        } = self;
        (idempotency, supersedes, dry_run, trace, page, at, focus, trust, is_excess, spares_budgets).encode(encoder)
    }
}

impl<C> Decode<C> for Call {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (idempotency, supersedes, dry_run, trace, page, at, focus, trust, is_excess, spares_budgets) =
            Decode::decode(decoder)?;
        Ok(Call {
            deadline: Instant::now(),
            idempotency,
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
        })
    }
}
bincode::impl_borrow_decode!(Call);

/// The cluster as a node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterReport {
    /// The cluster's id.
    pub cluster: u128,
    /// The id of the reporting node.
    pub node: u64,
    /// The node that leads the catalog.
    pub meta_leader: Option<u64>,
    /// All nodes, by id.
    pub nodes: Vec<NodeReport>,
    /// The meta group, then the shards by number.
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
    /// Nodes of one zone fail together.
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
}

/// A group's members, by node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// The shard; `None` for the meta group.
    pub shard: Option<ShardId>,
    /// The node that leads, if one is known to.
    pub leader: Option<u64>,
    /// The leader's Raft term.
    pub term: u64,
    /// Nodes that vote.
    pub voters: Vec<u64>,
    /// Nodes that receive everything and do not vote.
    pub learners: Vec<u64>,
    /// The voters whose replica was given up and is being replaced by a new one. They do not vote at the moment.
    pub renewing: Vec<u64>,
    /// The intended voters and learners, while they differ from the current ones.
    pub target: Option<(Vec<u64>, Vec<u64>)>,
    /// The forced recovery that created the group's current generation, if there was one.
    pub recovery: Option<RecoveryReport>,
}

/// The progress of a group's replicas, as reported by its leader.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Progress {
    /// The number of log entries that the replica on each node lacks; `None` for a replica that does not answer.
    pub lags: BTreeMap<u64, Option<u64>>,
    /// The groups whose members or leader have yet to change. Only the meta group's leader, which plans the moves, lists any.
    pub moving: Vec<Group>,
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
    /// The last entry that is applied.
    pub position: Position,
    /// Index of the last entry that its log holds, or held before a snapshot took its place.
    pub log_end: u64,
    /// Number of times that another replica's snapshot has replaced this replica's state since it was started.
    pub installs: u64,
    /// The term in which it leads, if it does.
    pub leads_in_term: Option<u64>,
    /// The state in its stored form: of a shard `ShardState::decode_chunks` reads it, of the meta group `MetaState::decode_chunks`.
    pub pieces: Vec<Vec<u8>>,
}

/// The node that answers calls about a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLocation {
    /// On this node.
    Here,
    /// On the given node, as far as this node knows.
    At(u64),
    /// The customer's shard has no known leader.
    Nowhere,
}

/// The reason why a decision is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Degraded {
    /// Other decisions took the last units three times in a row, so offers that need units of global caps were left
    /// out.
    Contention,
}

/// A decision with the cluster's metadata. In messages between nodes, a revision replaces the catalog view.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Decided<View = Arc<TenantView>> {
    /// The decision.
    pub decision: Decision,
    /// The decision's id in the profile. A decision that takes no units has an id too.
    pub id: DecisionId,
    /// Log time of the decision.
    pub at: Timestamp,
    /// The seed of the decision's random draws. The same seed and inputs give an identical decision.
    pub seed: u64,
    /// True if the idempotency key was seen before. The original decision is returned, without its explanation.
    pub duplicate: bool,
    /// Ranks (from 1) of a repeated answer's propositions that may not be shown now, with the reasons. The others keep their ranks.
    pub excluded: BTreeMap<u16, RemovalReason>,
    /// The values that were compared, for offers that the explanation lists as removed.
    pub comparisons: BTreeMap<OfferKey, Vec<Comparison>>,
    /// The reason why the decision is degraded, if it is.
    pub degraded: Option<Degraded>,
    /// The catalog used for the decision (for a duplicate, the newest one), or one that agrees on all that it shows.
    pub view: View,
    /// Expiry time of each proposition's reserved units; `None` for propositions that reserve none.
    pub expires: Vec<Option<Timestamp>>,
    /// The encoded trace, if one was requested and an answer can carry it. A duplicate has none, because it was not decided again.
    pub trace: Option<Vec<u8>>,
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
            trace: None,
        }
    }

    /// Returns the same decision with another form of its view.
    pub(crate) fn with_view<Other>(self, view: Other) -> Decided<Other> {
        let Decided { decision, id, at, seed, duplicate, excluded, comparisons, degraded, expires, trace, view: _ } =
            self;
        Decided { decision, id, at, seed, duplicate, excluded, comparisons, degraded, view, expires, trace }
    }
}

/// The progress of listing a shard's customers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listing {
    pub(crate) shard: ShardId,
    pub(crate) part: u16,
}

impl Listing {
    /// Returns the fraction of the shard that has been listed, from 0 to 1.
    pub fn share(self) -> f64 {
        f64::from(self.part) / CHUNKS as f64
    }

    /// Returns the position as the cursor of a page.
    pub fn cursor(self) -> String {
        format!("{}.{}", self.shard.0, self.part)
    }
}

/// An outcome, with names resolved by the caller.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct RespondRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer who responded.
    pub customer: CustomerId,
    /// The proposition answered, when a `recommendationId` was given: decision and rank from 1.
    pub proposition: Option<(DecisionId, u16)>,
    /// Time when that decision was made. Given together with the proposition, or neither is given.
    pub decided_at: Option<Timestamp>,
    /// The offer that was shown.
    pub offer: OfferKey,
    /// The creative that was shown, or `NONE`.
    pub creative: CreativeKey,
    /// Channel, or NONE.
    pub channel: ChannelKey,
    /// Placement, or NONE.
    pub placement: PlacementKey,
    /// The outcome that occurred.
    pub outcome: OutcomeKey,
    /// Money or value of a conversion.
    pub value: Option<Amount>,
    /// The order or refund that it reports.
    pub order: Option<OrderReport>,
    /// Time of the outcome by the client's clock. It is only stored.
    pub client_time: Option<Timestamp>,
    /// True if the outcome is evidence for learning. False for fallback, mandatory and held-out propositions.
    pub evidence: bool,
    /// The customer, as online learners saw them when that decision was made.
    pub feature_bins: Vec<FeatureBins>,
    /// The scope of an `opt_out`; `None` with any other outcome.
    pub opt_out: Option<OptOut>,
    /// The offer was withheld from a held-out customer: the outcome is recorded, and nothing is counted as shown.
    pub withheld: bool,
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
    /// The refund asked for more than was left of its order, and counted only the rest.
    pub exceeds_order: bool,
}

/// A profile as it is read.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ProfileView {
    /// `customer.*`, in no order.
    pub attributes: Vec<(Arc<str>, Value)>,
    /// Segments, by name.
    pub segments: Vec<Arc<str>>,
    /// Rows by schema.
    pub rows: Vec<(SchemaKey, Vec<(Arc<str>, Value)>)>,
    /// Impressions, oldest first.
    pub exposures: Vec<Exposure>,
    /// Outcomes, opt-outs, reservations, keys.
    pub interactions: Option<Box<InteractionHistory>>,
    /// The last recorded visit of a visitor; `None` for a customer.
    pub last_visit: Option<Timestamp>,
}

/// The result of looking for a customer's profile.
#[derive(Clone, Debug)]
pub struct Found {
    /// The profile's id. It differs from the customer's if that profile was merged into another.
    pub customer: CustomerId,
    /// The profile; `None` for a customer never seen, or deleted.
    pub profile: Option<ProfileView>,
    /// A view that names the keys in the profile. On a node that lags, it may lack new ones, but never those of opt-outs.
    pub view: Arc<TenantView>,
}

/// An accepted change to the catalog; the snapshot of its revision is in force.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Changed {
    /// Revision that holds it.
    pub revision: Revision,
    /// Id of the entity written.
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

/// The global accounts of an offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BudgetReport {
    /// One per open account: cap by cap, earlier periods first.
    pub accounts: Vec<AccountReport>,
}

/// One global cap in one period: `pool + in flight + Σ shards (free + reserved + spent) = limit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountReport {
    /// The cap.
    pub cap: CapKey,
    /// The period's ordinal number.
    pub ordinal: u32,
    /// The period.
    pub span: Span,
    /// Limit in force, in units or micro-units of money.
    pub limit: u64,
    /// Units not granted to any shard; negative if the limit was lowered below the granted units. For a soft cap, the
    /// remainder of the limit; negative if the cap was overshot.
    pub pool: i64,
    /// Granted or returned, not yet seen by the receiver.
    pub in_flight: u64,
    /// The holdings of each shard. Shards that hold nothing are omitted.
    pub shards: Vec<ShardReport>,
    /// The account's pacing state, if the cap is paced.
    pub pacer: Option<Pacer>,
}

/// The use of one global cap in one period, in units or micro-units of money.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Spending {
    /// The cap.
    pub cap: CapKey,
    /// The period.
    pub span: Span,
    /// The limit in force.
    pub limit: u64,
    /// The confirmed units of all shards.
    pub spent: u64,
    /// The confirmed and reserved units of all shards.
    pub used: u64,
    /// The pacing state, if the cap is paced.
    pub pacer: Option<Pacer>,
}

/// The answers of all nodes to one question.
#[derive(Clone, Debug)]
pub struct Gathered<T> {
    /// The answers, each with its node.
    pub answers: Vec<(u64, T)>,
    /// The nodes that did not answer in time.
    pub unreachable: Vec<u64>,
}

/// One shard's holdings in an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardReport {
    /// The shard.
    pub shard: ShardId,
    /// Units that decisions may still take.
    pub free: u64,
    /// Units held for propositions that are not shown yet.
    pub reserved: u64,
    /// Confirmed units, net of refunds. Negative if the shard has refunded orders that other shards counted.
    pub spent: i128,
    /// Log time of this report.
    pub as_of: Timestamp,
}

/// The node's readiness, with the reasons if it cannot decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// True if the node can make decisions.
    pub ready: bool,
    /// The problems that prevent readiness; empty when ready.
    pub reasons: Vec<String>,
    /// Notices for the operator that do not block anything: the durability guarantee, and the replicas that are being replaced.
    pub remarks: Vec<String>,
    /// Newest catalog revision in force here.
    pub revision: Revision,
    /// Number of shards.
    pub shards: u16,
}

/// An operator's request to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Operation {
    /// Moves a node's leaderships, then its replicas, to other nodes that can take them.
    Drain {
        /// The node to drain.
        node: u64,
    },
    /// Stops draining a node, so that it can hold replicas and lead again.
    Undrain {
        /// The node to stop draining.
        node: u64,
    },
    /// Removes a node permanently.
    Remove {
        /// The node to remove.
        node: u64,
        /// Allows the removal even if it leaves shards with fewer replicas.
        reduce_redundancy: bool,
    },
    /// Makes a node the leader of a group, for as long as the node is fit to lead.
    Transfer {
        /// The group whose leadership moves.
        group: Group,
        /// The node that becomes the leader.
        node: u64,
    },
    /// Spreads leaderships evenly again, including manually transferred ones.
    Rebalance,
}
