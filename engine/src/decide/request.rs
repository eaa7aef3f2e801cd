//! A channel's request, with every catalog name already resolved to its key.

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::keys::{
    ActivityKey, CapKey, ChannelKey, CreativeKey, CustomerId, FlowKey, OfferKey, OptOut, PlacementKey, TenantId,
};
use crate::model::flow::Arbitration;
use crate::model::settings::currency::Currency;
use crate::profile::command::DecisionId;
use crate::time::Timestamp;
use crate::value::Value;

/// A request for one decision.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Request {
    /// The tenant whose catalog is used.
    pub tenant: TenantId,
    /// The customer to decide for.
    pub customer: CustomerId,
    /// The channel; `None` when the request names no channel (placements and activities bring their own).
    pub channel: Option<ChannelKey>,
    /// The slots to fill, in answer order. Empty: one ranked list without slots.
    pub slots: Vec<SlotRequest>,
    /// The requested flow. `None` tries the activity's flow, the route, the tenant's default, then the base flow.
    pub flow: Option<FlowKey>,
    /// The maximum number of propositions in the answer. `None`: 5 without slots, unbounded with slots.
    pub limit: Option<u32>,
    /// The values that expressions read as `attributes.*`, by name.
    pub attributes: Vec<(Arc<str>, Value)>,
    /// The values that expressions read as `context.*`, by name.
    pub context: Vec<(Arc<str>, Value)>,
    /// Segments that the customer is in for this request, in addition to the profile's segments.
    pub segments: Vec<Arc<str>>,
    /// Offers not to propose.
    pub exclude_offers: Vec<OfferKey>,
    /// Creatives not to show.
    pub exclude_creatives: Vec<CreativeKey>,
    /// The opt-outs of the caller's other ids, such as its browser's. They apply in addition to the profile's own.
    pub opt_outs: Vec<OptOut>,
    /// The scope within which one offer may appear in several slots.
    pub duplicates: Duplicates,
    /// The method that distributes offers among slots; `None` uses the flow's setting.
    pub arbitration: Option<Arbitration>,
    /// The level of detail of the explanation.
    pub explain: Explain,
    /// True if the decision must count exactly the offers left after each step (the funnel). Otherwise the counts may
    /// be left at zero.
    pub counters: bool,
    /// True if placeholders, computed fields and properties must not read the profile, as for an unverified customer.
    pub hides_profile: bool,
    /// Offers that earlier decisions chose for the same answer. Contact policies count them as already chosen.
    pub earlier: Vec<EarlierChoice>,
    /// The global caps that count as exhausted for this request, because the caller has used up its share of them.
    /// Sorted by key.
    pub spared_caps: Vec<CapKey>,
    /// True if the caller may not see personal codes, so that the offers with such codes are left out.
    pub withholds_codes: bool,
    /// The only parts of the profile that rules, flows, policies and models may read; `None`: all.
    pub readable: Option<Box<Readable>>,
}

/// The parts of a profile that a decision may read for an unverified customer id, besides impression metrics.
///
/// Opt-outs, the time zone and the history of impressions and outcomes always apply.
/// A restriction that depends on any other part blocks.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Readable {
    /// The names of the attributes, and of the columns of customer rows, that the decision may read.
    pub attributes: Vec<String>,
    /// The names of the segments that the decision may read.
    pub segments: Vec<String>,
}

/// A proposition of an earlier decision for the same answer. Slots with different contexts need one decision each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EarlierChoice {
    /// The decision that chose the offer.
    pub decision: DecisionId,
    /// The time of the earlier decision.
    pub at: Timestamp,
    /// The chosen offer.
    pub offer: OfferKey,
    /// The creative chosen for the offer.
    pub creative: CreativeKey,
    /// The channel of the offer's slot.
    pub channel: ChannelKey,
    /// The placement of the offer's slot.
    pub placement: PlacementKey,
    /// True if the offer was chosen as a mandatory offer.
    pub mandatory: bool,
}

impl Request {
    /// Returns the currency in `context.currency`, if that is a currency code.
    pub fn currency(&self) -> Option<Currency> {
        let (_, value) = self.context.iter().find(|(name, _)| &**name == "currency")?;
        Currency::parse(value.as_text()?)
    }

    /// Returns a request for one ranked list, with exact counters and nothing else set.
    pub fn new(tenant: TenantId, customer: CustomerId) -> Self {
        Request {
            tenant,
            customer,
            channel: None,
            slots: Vec::new(),
            flow: None,
            limit: None,
            attributes: Vec::new(),
            context: Vec::new(),
            segments: Vec::new(),
            exclude_offers: Vec::new(),
            exclude_creatives: Vec::new(),
            duplicates: Duplicates::Never,
            arbitration: None,
            explain: Explain::Off,
            counters: true,
            hides_profile: false,
            earlier: Vec::new(),
            spared_caps: Vec::new(),
            withholds_codes: false,
            readable: None,
            opt_outs: Vec::new(),
        }
    }
}

/// The scope within which one offer may appear more than once in a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Duplicates {
    /// An offer appears at most once in a response.
    #[default]
    Never,
    /// An offer may repeat in slots of one placement: Adobe's `acrossActivities` without `acrossPlacements`.
    WithinPlacement,
    /// An offer may repeat in any slots.
    Anywhere,
}

impl Duplicates {
    /// Returns true if an offer already chosen for placement `chosen` may not be repeated in placement `here`.
    pub(crate) fn bar(self, chosen: PlacementKey, here: PlacementKey) -> bool {
        match self {
            Duplicates::Never => true,
            Duplicates::WithinPlacement => chosen != here,
            Duplicates::Anywhere => false,
        }
    }
}

/// One slot that a request asks to fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SlotRequest {
    /// The placement or activity to fill.
    pub target: SlotTarget,
    /// The maximum number of propositions in the slot; at least 1.
    pub limit: u32,
}

/// The placement or activity that a slot stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum SlotTarget {
    /// A placement: every general offer competes.
    Placement(PlacementKey),
    /// An activity: the offers of its collection compete, and its fallback offer fills an empty slot.
    Activity(ActivityKey),
}

/// The level of detail of an explanation. Explaining never changes the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Explain {
    /// No explanation.
    Off,
    /// The score factors of each proposition, and the removal reasons of up to `limit` offers.
    Full {
        /// The maximum number of removed offers to list.
        limit: u32,
    },
}
