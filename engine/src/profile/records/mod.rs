//! The records of the decision log, and the shard state that belongs to them (docs/adr/0064).
//!
//! A command puts its records into its writes, so every replica derives the same records. `report` sums them, and
//! `state` holds what the readers of the log need from a shard.

pub mod dropped;
pub mod report;
pub mod state;

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::outcomes::{CLICK, CONVERSION, IMPRESSION, REDEMPTION};
use crate::fields::record::choice;
use crate::keys::{
    CategoryKey, ChannelKey, CreativeKey, CustomerId, FlowKey, Micros, ModelKey, OfferKey, OutcomeKey, PlacementKey,
    Revision, TenantId,
};
use crate::model::settings::currency::{Amount, Currencies, Currency};
use crate::profile::apply::Responded;
use crate::profile::command::decision::{EmptyReason, Ghost, PropositionKind};
use crate::profile::command::trust::Trust;
use crate::profile::command::{DecisionId, Position};
use crate::profile::records::report::{ReportKey, ReportSums};
use crate::profile::state::Exposure;
use crate::profile::state::merges::LoggedId;
use crate::profile::tallies::receptions::FeatureBins;
use crate::time::{Day, Span, Timestamp};
use crate::value::Value;

/// A position in a stream of the decision log. Positions of one stream only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LogOffset {
    /// The Raft term in a shard's stream. In a node's own stream, a number that rises with each start of the node.
    pub term: u64,
    /// The Raft index, or the number of a record since the node started.
    pub index: u64,
    /// The number of an item within the entry, from 0. See [`LogRecord::items`].
    pub item: u32,
}

impl LogOffset {
    /// Returns the first position after a Raft entry.
    pub fn after(entry: Position) -> Self {
        if entry.index == 0 {
            return LogOffset::default();
        }
        LogOffset { term: entry.leader.term, index: entry.index + 1, item: 0 }
    }
}

/// One stored record of the decision log.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct LogRecord {
    /// The tenant that owns the record. Empty for a gap, which concerns all tenants.
    pub tenant: TenantId,
    /// The id of the customer's profile, if the record is about a customer.
    pub customer: Option<CustomerId>,
    /// The time of the decision, or the log time of the command.
    pub at: Timestamp,
    /// The content of the record.
    pub body: RecordBody,
}

/// The content of a [`LogRecord`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum RecordBody {
    /// A decision, with all of its propositions.
    Decision {
        /// The day of the decision in the tenant's time zone.
        day: Day,
        /// The caller that asked for the decision.
        source: Trust,
        /// The decision itself.
        decision: Box<LoggedDecision>,
        /// The money that the decision took from budgets at once, by rank. Ranks that took none are left out.
        spend: Vec<(u16, Micros)>,
    },
    /// An outcome, a refund or a correction.
    Outcome(Box<LoggedOutcome>),
    /// Reserved units of a decision were released.
    Release {
        /// The id of the decision.
        decision: DecisionId,
        /// The ranks that the caller named. An empty list stands for all propositions that were not shown.
        ranks: Vec<u16>,
        /// The number of released reservations.
        units: u32,
    },
    /// The profile with this id was merged into the record's customer.
    Merge(CustomerId),
    /// The person who had this id during this time was erased.
    Erasure(LoggedId),
    /// A budget is spent or at risk.
    Alert(Box<BudgetAlert>),
    /// A node may have lost records from this time.
    Gap(Span),
    /// The trace of a decision.
    Trace {
        /// The id of the decision.
        decision: DecisionId,
        /// The catalog revision that the decision used.
        revision: Revision,
        /// The encoded trace.
        bytes: Arc<[u8]>,
    },
    /// A message from a tracking SDK was rejected.
    Rejected(Box<RejectedEvent>),
}

/// A message from a tracking SDK that was rejected, in whole or in part (docs/adr/0070).
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct RejectedEvent {
    /// The message's `messageId`, or a random id if it has none.
    pub message_id: String,
    /// The name of a `track` message's event, or else the type of the message.
    pub event: Option<String>,
    /// The `order_id` of a server's message.
    pub order: Option<String>,
    /// The reason, as a sentence.
    pub reason: String,
}

/// A decision, as the log keeps it.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct LoggedDecision {
    /// The id of the decision.
    pub id: DecisionId,
    /// The proposed offers, in rank order.
    pub propositions: Vec<LoggedProposition>,
    /// The offers that were withheld from a held-out customer.
    pub ghosts: Vec<Ghost>,
    /// The customer's feature bins. The `recommendationId` contains them.
    pub feature_bins: Vec<FeatureBins>,
    /// The other facts about the decision.
    pub facts: DecisionFacts,
}

/// The part of a [`LoggedDecision`] that only the decision log needs. A [`Take`](crate::profile::command::Take) has the rest.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct DecisionFacts {
    /// The catalog revision that the decision used.
    pub revision: Revision,
    /// The flow that decided, and its version; `None` for the base flow.
    pub flow: Option<(FlowKey, u32)>,
    /// The key of the customer's experiment, with true if the customer is held out.
    pub arm: Option<(String, bool)>,
    /// Seconds for which the propositions accept outcomes.
    pub window_seconds: u32,
    /// XXH3-128 of the customer id in the call, if that id was an alias. The `recommendationId` depends on it.
    pub alias_hash: Option<u128>,
    /// The channel that the request named.
    pub channel: Option<ChannelKey>,
    /// The currency that the request named. The `recommendationId` contains it.
    pub currency: Option<Currency>,
    /// The reason why the first empty slot, or the whole answer, has no offer.
    pub empty: Option<EmptyReason>,
    /// The values of the tenant's `loggedAttributes` at the time of the decision. Missing values are left out.
    pub attributes: Vec<(Arc<str>, Value)>,
    /// The values of the features in the tenant's `trainingData`, if it lists any.
    pub features: Option<Box<LoggedFeatures>>,
    /// True if the decision was traced.
    pub is_traced: bool,
}

/// The features of a decision, as its models read them. A missing value is null.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct LoggedFeatures {
    /// The expression and value of each feature that is the same for all offers.
    pub of_request: Vec<(Arc<str>, Value)>,
    /// The expressions of the other features.
    pub offer_expressions: Vec<Arc<str>>,
    /// The values of those features for each proposed offer. In a very large answer, the last offers are left out.
    pub of_offers: Vec<(OfferKey, Vec<Value>)>,
}

impl LoggedFeatures {
    /// Returns each expression with its value for `offer`; `None` if the offer was left out.
    pub fn of(&self, offer: OfferKey) -> Option<impl Iterator<Item = (&str, &Value)>> {
        let (_, values) = self.of_offers.iter().find(|(own, _)| *own == offer)?;
        let of_request = self.of_request.iter().map(|(expression, value)| (&**expression, value));
        Some(of_request.chain(self.offer_expressions.iter().map(|expression| &**expression).zip(values)))
    }
}

/// One offer of a [`LoggedDecision`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct LoggedProposition {
    /// The offer, and where it is shown.
    pub dimensions: Dimensions,
    /// The reason why the offer is in the answer.
    pub kind: PropositionKind,
    /// The score after pacing.
    pub score: f64,
    /// The way in which ranking chose the offer.
    pub selection: LoggedSelection,
}

/// The facts about the choice of an offer that off-policy evaluation needs.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct LoggedSelection {
    /// The chance that the offer gets its rank, given the offers before it. `None` if it has no closed form.
    pub probability: Option<f64>,
    /// The propensity that ranking read. `None` for mandatory and fallback offers.
    pub propensity: Option<f64>,
    /// The model that gave the propensity.
    pub model: Option<ModelKey>,
}

impl LoggedSelection {
    /// The selection of a mandatory or fallback offer, which is not ranked.
    pub const CERTAIN: LoggedSelection = LoggedSelection { probability: Some(1.0), propensity: None, model: None };
    /// The selection in a decision that is not logged.
    pub const UNKNOWN: LoggedSelection = LoggedSelection { probability: None, propensity: None, model: None };
}

/// An offer and the place where it is shown. Reports group by these keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Dimensions {
    /// The key of the offer.
    pub offer: OfferKey,
    /// The offer's category at the time of the record.
    pub category: Option<CategoryKey>,
    /// The creative, or [`CreativeKey::NONE`].
    pub creative: CreativeKey,
    /// The channel, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The placement, or [`PlacementKey::NONE`].
    pub placement: PlacementKey,
}

impl Dimensions {
    /// Returns an impression of the offer in this place.
    pub(crate) fn at(self, at: Timestamp) -> Exposure {
        Exposure::new(at, self.offer, self.creative, self.channel, self.placement).in_category(self.category)
    }

    /// Drops the `inherited` parts of the place, and takes the unknown ones from a proposition, unless that was for another
    /// channel. Returns the new place, and the parts that the sender has not given.
    pub(crate) fn linked(mut self, inherited: Inherited, proposed: Option<Dimensions>) -> (Dimensions, Inherited) {
        let open = Inherited {
            channel: inherited.channel || self.channel == ChannelKey::NONE,
            creative: inherited.creative || self.creative == CreativeKey::NONE,
            placement: inherited.placement || self.placement == PlacementKey::NONE,
        };
        let proposed = proposed.filter(|proposed| open.channel || proposed.channel == self.channel);

        if open.channel {
            self.channel = proposed.map_or(ChannelKey::NONE, |proposed| proposed.channel);
        }
        if open.creative {
            self.creative = proposed.map_or(CreativeKey::NONE, |proposed| proposed.creative);
        }
        if open.placement {
            self.placement = proposed.map_or(PlacementKey::NONE, |proposed| proposed.placement);
        }
        (self, open)
    }
}

/// The parts of an outcome's place that come from its proposition, and so change with its link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Inherited {
    pub(crate) channel: bool,
    creative: bool,
    placement: bool,
}

impl From<Exposure> for Dimensions {
    fn from(shown: Exposure) -> Self {
        let Exposure { offer, creative, channel, .. } = shown;
        Dimensions { offer, category: shown.category(), creative, channel, placement: shown.placement() }
    }
}

/// The source that reported an outcome, and the day on which it did. The refunds and corrections of an order have the
/// origin of the report that they change, whoever sends them and whenever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Origin {
    /// The caller.
    pub source: Trust,
    /// The day in the tenant's time zone.
    pub day: Day,
}

/// An outcome, as the log keeps it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct LoggedOutcome {
    /// The day on which the outcome arrived, in the tenant's time zone.
    pub day: Day,
    /// The report that the record counts or changes.
    pub origin: Origin,
    /// The type of the outcome.
    pub kind: OutcomeKind,
    /// The offer, and where it was shown.
    pub dimensions: Dimensions,
    /// The decision and the rank, if the outcome has named or joined a proposition.
    pub proposition: Option<(DecisionId, u16)>,
    /// Time of the outcome by the client's clock.
    pub client_time: Option<Timestamp>,
    /// The value that the caller sent. For a refund, the negative part of the order that it refunded.
    pub value: Option<Amount>,
    /// The `orderId` that the caller sent.
    pub order: Option<Arc<str>>,
    /// The flags of the answer.
    pub flags: Responded,
    /// True for an impression that a decision or another outcome implied.
    pub is_implied: bool,
    /// The reason why reports do not count the outcome; `None` if they do.
    pub uncounted: Option<Uncounted>,
    /// The limit that kept `value` out of the revenue, if one did.
    pub ignored_by: Option<ValueLimit>,
    /// The change of revenue, in the reporting currency. An order's value counts for only one of its offers.
    pub revenue: Micros,
    /// The change of the money that the offer's budget has spent.
    pub spend: Micros,
}

impl LoggedOutcome {
    /// Returns a counted outcome on the day of its origin, without a value, an order or flags.
    pub fn new(
        origin: Origin,
        kind: OutcomeKind,
        dimensions: Dimensions,
        proposition: Option<(DecisionId, u16)>,
    ) -> Self {
        LoggedOutcome {
            day: origin.day,
            origin,
            kind,
            dimensions,
            proposition,
            client_time: None,
            value: None,
            order: None,
            flags: Responded::default(),
            is_implied: false,
            uncounted: None,
            ignored_by: None,
            revenue: Micros(0),
            spend: Micros(0),
        }
    }
}

/// The type of a [`LoggedOutcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OutcomeKind {
    /// A reported or implied outcome of this type.
    Reported(OutcomeKey),
    /// A refund of an order.
    Refund,
    /// A later report or a merge changed the revenue or the spend of an order.
    Correction,
    /// A refund of the redemption of a promotion code.
    RedemptionRefund,
    /// A conversion no longer counts, because two merged profiles had reported its order, or no longer counts for its
    /// source, because a more trusted one has reported it too.
    WithdrawnConversion,
    /// A refund no longer counts, for example because two merged profiles had both reported it.
    WithdrawnRefund,
    /// An implied impression no longer counts, because a reported one has replaced it. Or an impression has changed its place.
    WithdrawnImpression,
    /// An earlier outcome of this type now belongs to the record's proposition. It counts nothing again.
    Linked(OutcomeKey),
    /// The record's proposition no longer has an outcome of this type, because a later fact has moved it to another one.
    Unlinked(OutcomeKey),
    /// The value of a page's outcome was ignored. The outcome itself has a record of its own.
    IgnoredValue,
    /// A click no longer counts, because a merge has shown that a holdout withheld its offer. Or it has changed its place.
    WithdrawnClick,
}

impl OutcomeKind {
    /// Returns the type of the record that takes back an outcome. Reports count no other outcomes than these three.
    pub(crate) fn withdrawal_of(outcome: OutcomeKey) -> Self {
        match outcome {
            IMPRESSION => OutcomeKind::WithdrawnImpression,
            CLICK => OutcomeKind::WithdrawnClick,
            CONVERSION => OutcomeKind::WithdrawnConversion,
            _ => OutcomeKind::Correction,
        }
    }
}

choice! {
    /// A limit of a site that can keep the value of a page's outcome out of the revenue.
    pub enum ValueLimit {
        /// The value was not from 0 to the event's `maxValue`.
        MaxValue => "maxValue",
        /// The caller had used up its share of one of the offer's global caps.
        CapShare => "capShare",
        /// Pages had reported too many orders for the person on that day.
        OrdersPerDay => "ordersPerDay",
    }
}

choice! {
    /// The reason why reports do not count an outcome.
    pub enum Uncounted {
        /// The proposition or the order already had this outcome.
        Repeat => "repeat",
        /// A cap had no unit left.
        OverCap => "overCap",
        /// The offer was withheld from a held-out customer.
        Holdout => "holdout",
        /// A web page sent the outcome after its token had expired.
        Expired => "expired",
        /// A bot sent the outcome.
        Bot => "bot",
        /// The sender lacked the consent, the proof of identity or the share of a cap that the outcome needs. Or a refund
        /// was for an order that no offer led to. Or the order was erased with its customer. Or an opt-out was
        /// stored without its decision, which was refused.
        Ignored => "ignored",
        /// An order listed an offer whose decisions are not kept, and the profile knew of no contact with that offer.
        Unproven => "unproven",
    }
}

/// A warning about a global cap. Amounts are units, or micro-units of money.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BudgetAlert {
    /// The condition of the cap.
    pub kind: AlertKind,
    /// The offer that has the cap.
    pub offer: OfferKey,
    /// The key by which the offer names the cap.
    pub cap: String,
    /// True if the amounts are money.
    pub is_money: bool,
    /// The cap's limit.
    pub limit: u64,
    /// The amount that is spent in the current period.
    pub spent: u64,
}

choice! {
    /// The condition of a budget that an alert reports.
    pub enum AlertKind {
        /// The rest of the budget cannot pay for one action.
        Spent => "budgetSpent",
        /// At least 90 % of the budget is spent.
        Low => "budgetLow",
        /// A paced budget will run out hours early.
        EndsEarly => "budgetEndsEarly",
        /// A tenth or more of a paced budget will be left over.
        StaysUnused => "budgetStaysUnused",
    }
}

impl LogRecord {
    /// Returns the number of items that a reader gets for the record. A decision has one for each offer, and one more
    /// if it has no offer or withheld any.
    pub fn items(&self) -> u32 {
        let RecordBody::Decision { decision, .. } = &self.body else { return 1 };
        let LoggedDecision { propositions, ghosts, .. } = &**decision;
        propositions.len() as u32 + u32::from(propositions.is_empty() || !ghosts.is_empty())
    }

    /// Calls `add` with the record's part of each report row.
    pub fn sum(&self, mut add: impl FnMut(ReportKey, ReportSums)) {
        if let RecordBody::Decision { day, source, decision, spend } = &self.body {
            let origin = Origin { source: *source, day: *day };
            let mut spend = spend.iter().peekable();
            for (LoggedProposition { dimensions, kind, .. }, rank) in decision.propositions.iter().zip(1..) {
                let spend = spend.next_if(|(of, _)| *of == rank).map_or(0, |(_, spend)| spend.0);
                let fallbacks = u64::from(*kind == PropositionKind::Fallback);
                let currencies = decision.facts.currency.map_or(Currencies::None, Currencies::One);
                let sums = ReportSums { proposed: 1, fallbacks, spend, currencies, ..ReportSums::default() };
                add((*day, *dimensions, origin), sums);
            }
        } else if let RecordBody::Outcome(outcome) = &self.body {
            let mut sums = ReportSums { revenue: outcome.revenue.0, spend: outcome.spend.0, ..ReportSums::default() };
            match (outcome.uncounted, outcome.kind) {
                (Some(reason), _) => sums.uncounted[reason as usize] = 1,
                (None, OutcomeKind::Reported(IMPRESSION)) => sums.impressions = 1,
                (None, OutcomeKind::Reported(CLICK)) => sums.clicks = 1,
                (None, OutcomeKind::Reported(CONVERSION)) => sums.conversions = 1,
                (None, OutcomeKind::Reported(REDEMPTION)) => sums.redemptions = 1,
                (None, OutcomeKind::RedemptionRefund) => sums.redemptions = -1,
                (None, OutcomeKind::Refund) => sums.refunds = 1,
                (None, OutcomeKind::WithdrawnConversion) => sums.conversions = -1,
                (None, OutcomeKind::WithdrawnClick) => sums.clicks = -1,
                (None, OutcomeKind::WithdrawnRefund) => sums.refunds = -1,
                (None, OutcomeKind::WithdrawnImpression) => sums.impressions = -1,
                (None, OutcomeKind::Linked(_) | OutcomeKind::Unlinked(_)) => return,
                (None, OutcomeKind::Reported(_) | OutcomeKind::Correction | OutcomeKind::IgnoredValue) => {}
            }

            // A negative value must not hide the others.
            if let Some((limit, amount)) = outcome.ignored_by.zip(outcome.value) {
                sums.ignored_value[limit as usize] = amount.value.0.saturating_abs();
            }
            add((outcome.day, outcome.dimensions, outcome.origin), sums);
        }
    }
}
