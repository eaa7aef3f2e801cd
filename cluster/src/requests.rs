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
    /// Counts once under this key.
    pub idempotency: Option<CallKey>,
    /// An earlier decision of the same customer whose unshown units are given back in the same batch.
    pub supersedes: Option<DecisionId>,
    /// Decide, but record and take nothing.
    pub dry_run: bool,
    /// Note what is read, so that it can be decided again.
    pub trace: bool,
    /// The page or visit. Calls that share it get different offers.
    pub page: Option<PageKey>,
    /// The instant of a dry run, if it is not now.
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
    /// A plain call.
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
    /// Its id.
    pub cluster: u128,
    /// The node that says so.
    pub node: u64,
    /// The node that leads the catalog.
    pub meta_leader: Option<u64>,
    /// All nodes, by id.
    pub nodes: Vec<NodeReport>,
    /// The meta group, then the shards by number.
    pub groups: Vec<GroupReport>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    /// Its id.
    pub node: u64,
    /// The address at which other nodes reach this node.
    pub peer_address: String,
    /// The address of the node's HTTP interface.
    pub http_address: String,
    /// Nodes of one zone fail together.
    pub zone: String,
    /// The intended state of the node.
    pub standing: NodeStanding,
    /// True if the node that says so has a connection to it.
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
    /// In which term.
    pub term: u64,
    /// Nodes that vote.
    pub voters: Vec<u64>,
    /// Nodes that receive everything and do not vote.
    pub learners: Vec<u64>,
    /// The voters whose replica was given up and is being replaced by a new one. They do not vote at the moment.
    pub renewing: Vec<u64>,
    /// Voters and learners as they are meant to be, while they are not.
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
    /// On this one, as far as is known.
    At(u64),
    /// The customer's shard has no known leader.
    Nowhere,
}

/// The reason why a decision is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Degraded {
    /// Others took the last units three times in a row: what takes units of global caps was left out.
    Contention,
}

/// A decision with what the cluster knows of it. Between nodes, a revision stands for its view.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Decided<View = Arc<TenantView>> {
    /// The decision.
    pub decision: Decision,
    /// Its id in the profile, also when nothing was taken.
    pub id: DecisionId,
    /// Log time of the decision.
    pub at: Timestamp,
    /// The seed of its random draws: with it, the same inputs give the same bytes.
    pub seed: u64,
    /// An idempotency key was seen before: this is the decision of then, without its explanation.
    pub duplicate: bool,
    /// Ranks (from 1) of a repeated answer's propositions that may not be shown now, with the reasons. The others keep their ranks.
    pub excluded: BTreeMap<u16, RemovalReason>,
    /// The values that were compared, for offers that the explanation lists as removed.
    pub comparisons: BTreeMap<OfferKey, Vec<Comparison>>,
    /// Less than it could have been.
    pub degraded: Option<Degraded>,
    /// The catalog it was decided under (of a duplicate: the newest one), or another in which all that it shows is the same.
    pub view: View,
    /// Expiry time of each proposition's reserved units; `None` for propositions that reserve none.
    pub expires: Vec<Option<Timestamp>>,
    /// The encoded trace, if one was requested and an answer can carry it. A duplicate has none, because it was not decided again.
    pub trace: Option<Vec<u8>>,
}

impl<View> Decided<View> {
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
    /// Its content, or NONE.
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
    /// True if it is evidence for learning (not for fallback, mandatory and held-out propositions).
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
    /// Stored now.
    pub recorded: bool,
    /// The idempotency key was seen before: this is the answer of then.
    pub duplicate: bool,
    /// After the reservation had lapsed.
    pub late: bool,
    /// This outcome had come for this proposition already: stored, uncounted.
    pub repeat: bool,
    /// Past a limit: stored, uncounted.
    pub over_cap: bool,
    /// The refund asked for more than was left of its order, and counted only the rest.
    pub exceeds_order: bool,
}

/// Units to give back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReleaseRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// The decision to release.
    pub decision: DecisionId,
    /// The ranks to release (starting at 1); empty means all.
    pub ranks: Vec<u16>,
}

/// A write of a customer's attributes and segments. `None` leaves that part unchanged.
#[derive(Clone, Debug, PartialEq)]
pub struct ProfileWrite {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// `customer.*`, replaced whole.
    pub attributes: Option<Vec<(String, Value)>>,
    /// Replaced whole.
    pub segments: Option<Vec<String>>,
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

/// One customer's row of a schema.
#[derive(Clone, Debug, PartialEq)]
pub struct CustomerRow {
    /// The customer.
    pub customer: CustomerId,
    /// Column name → value.
    pub columns: Vec<(String, Value)>,
    /// Keeps the columns that are not given.
    pub merge: bool,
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
    /// Units by which a lowered global cap is exceeded by what shards still hold; 0 = the new limit is in force whole.
    pub over_by: u64,
}

/// The results of an experiment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExperimentReport {
    /// The tally of each phase, over all reachable shards.
    pub tally: PhasedTally,
    /// Shards that could not: what their customers did is not in the tally. Ascending.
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
    /// Not granted to any shard. Negative after the limit was lowered below what is granted; of a soft cap, what is left of the
    /// limit, negative by what it was overshot.
    pub pool: i64,
    /// Granted or returned, not yet seen by the receiver.
    pub in_flight: u64,
    /// The holdings of each shard. Shards that hold nothing are omitted.
    pub shards: Vec<ShardReport>,
    /// Its pacing state, if it is paced.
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
    /// The same with the reserved units.
    pub used: u64,
    /// Its pacing state, if it is paced.
    pub pacer: Option<Pacer>,
}

/// The answers of all nodes to one question.
#[derive(Clone, Debug)]
pub struct Gathered<T> {
    /// The answers, each with its node.
    pub answers: Vec<(u64, T)>,
    /// The nodes that gave none in time.
    pub unreachable: Vec<u64>,
}

/// One shard's holdings in an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardReport {
    /// The shard.
    pub shard: ShardId,
    /// May be taken.
    pub free: u64,
    /// Held for propositions not yet shown.
    pub reserved: u64,
    /// Confirmed, net of refunds. Negative if the shard has refunded orders that other shards counted.
    pub spent: i128,
    /// Log time of this report.
    pub as_of: Timestamp,
}

/// The node's readiness, with the reasons if it cannot decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// True if it can.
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
    /// A node gives up its leaderships, then its replicas, if there is an elsewhere.
    Drain {
        /// The node to drain.
        node: u64,
    },
    /// A node that is being drained holds replicas and leads again.
    Undrain {
        /// The node to stop draining.
        node: u64,
    },
    /// A node goes for good.
    Remove {
        /// The node to remove.
        node: u64,
        /// Shards may have fewer replicas than now.
        reduce_redundancy: bool,
    },
    /// A node leads a group from now on, as long as it is fit to.
    Transfer {
        /// The group whose leadership moves.
        group: Group,
        /// The node that becomes the leader.
        node: u64,
    },
    /// Leaderships are leveled again, those too that were transferred.
    Rebalance,
}
