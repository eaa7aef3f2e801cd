//! One customer's profile: attributes, impressions and interactions. A profile holds only what this customer has seen
//! or done, so a decision's cost follows the customer's history and not the size of the catalog.
//!
//! Fatigue, recency and every contact policy read the one [`Profile::exposures`] history (docs/adr/0007): there is no
//! second counter that could disagree with it.

pub mod backfill;
mod bucketing;
pub mod by_cap;
pub(super) mod caps;
pub mod codes;
pub(super) mod combining;
mod given_opt_outs;
pub mod keyed;
pub(super) mod lapse;
pub mod left_behind;
pub mod merges;
pub mod metrics;
pub mod pages;
mod queries;
pub(super) mod room;
pub mod suppression;
pub mod view;
pub(super) mod weight;
pub mod write_times;

use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::catalog::outcomes::REDEMPTION;
use crate::keys::{
    CapKey, CategoryKey, ChannelKey, CreativeKey, CustomerId, Micros, OfferKey, OptOut, OutcomeKey, PlacementKey,
    SchemaKey, Symbol,
};
use crate::model::settings::currency::Amount;
use crate::profile::command::decision::Ghost;
use crate::profile::command::trust::NameHash;
use crate::profile::command::{CountEvent, Counted, DecisionId, TakeAccount};
use crate::profile::ledger::event_log::EventLog;
use crate::profile::ledger::expired_keys::ExpiredKeys;
use crate::profile::ledger::expired_orders::ExpiredOrders;
use crate::profile::ledger::fact_set::FactSet;
use crate::profile::ledger::offer_facts::OfferFacts;
use crate::profile::ledger::receipts::Receipts;
use crate::profile::ledger::record_keys::CallKeys;
use crate::profile::packed::derived::Derived;
use crate::profile::packed::fact_list::{Fact, FactList, Marks, Summary};
use crate::profile::packed::impressions::Impressions;
use crate::profile::packed::runs;
use crate::profile::packed::shared_list::SharedList;
use crate::profile::packed::sparse::sparse_encoding;
use crate::profile::packed::values::Values;
use crate::profile::records::Dimensions;
use crate::profile::state::by_cap::{ByCap, OfCap};
use crate::profile::state::codes::{CodeHold, PersonalCode};
use crate::profile::state::keyed::KeyedCalls;
use crate::profile::state::merges::Merges;
use crate::profile::state::metrics::Metrics;
use crate::profile::state::pages::PageOffer;
use crate::profile::state::write_times::WriteTime;
use crate::profile::tallies::experiments::{ExperimentId, Experiments};
use crate::time::{Span, Timestamp};

/// Everything that a shard stores about one customer or visitor.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Profile {
    /// The customer's attributes (`customer.*` in expressions).
    pub attributes: Values,
    /// The customer's segments, sorted by symbol.
    pub segments: Box<[Symbol]>,
    /// Rows by schema, sorted by schema.
    pub rows: Vec<(SchemaKey, Values)>,
    /// Impressions, oldest first.
    pub exposures: Impressions,
    /// Outcomes, reservations and all other history. Most profiles have none.
    pub interactions: Option<Box<InteractionHistory>>,
    /// The last visit and expiry of a visitor; `None` for a customer.
    pub visitor: Option<Box<Visitor>>,
    /// The latest time at which an attribute was written that has no entry in [`InteractionHistory::write_times`].
    /// Without such a write, it is the time of the call that created the customer, or else 0.
    pub written_at: Timestamp,
}

/// The part of a profile that only a visitor has.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Visitor {
    /// Time of the last recorded visit.
    pub last_visit: Timestamp,
    /// The time at which the visitor is dropped for being idle; `None` once it has been dropped.
    pub(crate) until: Option<Timestamp>,
    /// The time before which a history with counts is not deleted. Opt-outs are kept longer.
    pub(crate) history_until: Timestamp,
    /// The attribute that had customers' time zones at the last visit. It stays with the history.
    pub(crate) zone_attribute: Option<NameHash>,
    /// The visitor's opt-outs, stored here to save memory while the profile has no interaction history.
    pub(crate) opt_outs: Box<[OptOut]>,
}

/// One confirmed impression, in 20 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Exposure {
    /// The offer that was shown.
    pub offer: OfferKey,
    /// The creative, or [`CreativeKey::NONE`].
    pub creative: CreativeKey,
    /// The channel, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The category (16 bits), placement (21 bits), the mark of an import (1 bit) and time (42 bits), lowest bits first.
    packed: [u16; 5],
}

const PLACEMENT_NONE: u128 = (1 << 21) - 1;
const IMPORTED: u128 = 1 << 37;
const TIME_SHIFT: u32 = 38;
const CATEGORY_NONE: u128 = u16::MAX as u128;
const TIME_MAX: i64 = (1 << 42) - 1;

impl Exposure {
    /// Returns an impression at `at` (1970 to 2109). Only a tenant's first 2,097,151 placements fit; later ones are
    /// stored as [`PlacementKey::NONE`].
    pub fn new(
        at: Timestamp,
        offer: OfferKey,
        creative: CreativeKey,
        channel: ChannelKey,
        placement: PlacementKey,
    ) -> Self {
        let at = at.0.clamp(0, TIME_MAX) as u128;
        let placement = u128::from(placement.0).min(PLACEMENT_NONE);
        Exposure { offer, creative, channel, packed: [0; 5] }.pack(at << TIME_SHIFT | placement << 16 | CATEGORY_NONE)
    }

    /// Returns this impression with its category set. Only a tenant's first 65,535 categories fit.
    #[must_use]
    pub fn in_category(mut self, category: Option<CategoryKey>) -> Self {
        self.packed[0] = category.and_then(|category| u16::try_from(category.0).ok()).unwrap_or(u16::MAX);
        self
    }

    /// Returns this impression at another time.
    pub(crate) fn moved_to(self, at: Timestamp) -> Self {
        let at = at.0.clamp(0, TIME_MAX) as u128;
        self.pack(at << TIME_SHIFT | self.unpack() & ((1 << TIME_SHIFT) - 1))
    }

    /// Returns this impression as one from another system's history.
    pub(crate) fn imported(self) -> Self {
        self.pack(self.unpack() | IMPORTED)
    }

    /// Reverses [`Exposure::imported`].
    pub(crate) fn without_import_mark(self) -> Self {
        self.pack(self.unpack() & !IMPORTED)
    }

    pub(crate) fn is_imported(&self) -> bool {
        self.unpack() & IMPORTED != 0
    }

    /// Returns true if the impressions differ at most in their times.
    pub(crate) fn is_like(&self, other: &Exposure) -> bool {
        self.offer == other.offer && self.moved_to(other.at()) == *other
    }

    /// Returns the parts of the impression that never change: all but its category.
    pub(crate) fn identity(&self) -> (Timestamp, OfferKey, CreativeKey, ChannelKey, PlacementKey) {
        (self.at(), self.offer, self.creative, self.channel, self.placement())
    }

    /// Returns the time of the exposure.
    pub fn at(&self) -> Timestamp {
        Timestamp((self.unpack() >> TIME_SHIFT) as i64)
    }

    /// Returns the placement, or [`PlacementKey::NONE`].
    pub fn placement(&self) -> PlacementKey {
        match self.unpack() >> 16 & PLACEMENT_NONE {
            PLACEMENT_NONE => PlacementKey::NONE,
            placement => PlacementKey(placement as u32),
        }
    }

    /// Returns the offer's category at its latest impression. A change of category also moves earlier impressions.
    pub fn category(&self) -> Option<CategoryKey> {
        match self.unpack() & CATEGORY_NONE {
            CATEGORY_NONE => None,
            category => Some(CategoryKey(category as u32)),
        }
    }

    fn unpack(&self) -> u128 {
        self.packed.iter().rev().fold(0, |bits, part| bits << 16 | u128::from(*part))
    }

    fn pack(mut self, bits: u128) -> Self {
        for (index, part) in self.packed.iter_mut().enumerate() {
            *part = (bits >> (16 * index)) as u16;
        }
        self
    }
}

/// The bytes that hold the mark of an import and the time in an encoded [`Exposure`].
const MARKED_TIME_BYTES: usize = 6;

/// Each key is written as its successor, so that `NONE` becomes 0, which takes one byte.
impl Encode for Exposure {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        for key in [self.offer.0, self.creative.0, self.placement().0] {
            key.wrapping_add(1).encode(encoder)?;
        }
        for key in [self.channel.0, self.packed[0]] {
            key.wrapping_add(1).encode(encoder)?;
        }

        let marked_time = self.at().0 << 1 | i64::from(self.is_imported());
        encoder.writer().write(&marked_time.to_le_bytes()[..MARKED_TIME_BYTES])
    }
}

impl<C> Decode<C> for Exposure {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut key = || u32::decode(decoder).map(|successor| successor.wrapping_sub(1));
        let offer = OfferKey(key()?);
        let creative = CreativeKey(key()?);
        let placement = PlacementKey(key()?);
        let channel = ChannelKey(u16::decode(decoder)?.wrapping_sub(1));
        let category = u16::decode(decoder)?.wrapping_sub(1);

        let mut bytes = [0; size_of::<i64>()];
        decoder.reader().read(&mut bytes[..MARKED_TIME_BYTES])?;
        let marked_time = i64::from_le_bytes(bytes);

        let mut seen = Exposure::new(Timestamp(marked_time >> 1), offer, creative, channel, placement);
        seen.packed[0] = category;
        Ok(if marked_time & 1 == 1 { seen.imported() } else { seen })
    }
}
bincode::impl_borrow_decode!(Exposure);

/// The state of a profile other than attributes and exposures.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InteractionHistory {
    /// Totals of the impressions that have left the history by age, sorted by what they count for.
    pub older: Vec<(Counted, u32)>,
    /// The time of the latest impression in `older`. All impressions in `older` are treated as having this time.
    pub older_until: Timestamp,
    /// The impressions that were reported with a value, each with that value, oldest first.
    pub impression_values: SharedList<(Exposure, Micros)>,
    /// Outcomes other than impressions, oldest first.
    pub outcomes: SharedList<OutcomeRecord>,
    /// The confirmed uses of profile caps, one entry for each cap.
    pub cap_uses: ByCap<CapUse>,
    /// Cap units reserved for propositions whose counted event has not happened yet.
    pub reservations: ByCap<Reservation>,
    /// Pending impressions that are reserved under strict contact policies.
    pub policy_holds: Vec<PolicyHold>,
    /// The customer's opt-outs, sorted.
    pub opt_outs: Vec<OptOut>,
    /// Distinct mandatory offers proposed on a day.
    pub mandatory: Option<(Span, Vec<OfferKey>)>,
    /// The time of each offer's last positive outcome, sorted by offer. Earlier impressions cause no fatigue.
    pub answered: SharedList<(OfferKey, Timestamp)>,
    /// The offers withheld from a held-out customer, each with the time when it was first withheld.
    pub ghosts: Vec<(Ghost, Timestamp)>,
    /// The propositions and outcomes that are still in their outcome window.
    pub offers: OfferFacts,
    /// Reservations that expired or were released, oldest first. A later outcome for such a reservation is marked late.
    pub lapsed: FactList<Lapsed>,
    /// The stored answers of decisions with an idempotency key.
    pub keyed: KeyedCalls,
    /// The offers proposed for each `pageKey`, oldest first.
    pub pages: Vec<PageOffer>,
    /// The reports and refunds of the customer's orders.
    pub orders: FactSet,
    /// The orders that have left `orders` by age.
    pub expired_orders: ExpiredOrders,
    /// The events without an order that a metric counts.
    pub events: EventLog,
    /// The keys of the live calls, by which their lines are recognized.
    pub call_keys: CallKeys,
    /// The periods of the records whose keys have aged.
    pub expired_keys: Option<Box<ExpiredKeys>>,
    /// The customer's earlier ids that seed the assignment to experiment arms and creative variants.
    pub bucketing_ids: Vec<BucketingId>,
    /// The counts of the behavioral metrics.
    pub metrics: Metrics,
    /// The customer's enrollments and outcomes in experiments.
    pub experiments: Experiments,
    /// The merges that this profile is the source or target of.
    pub merges: Merges,
    /// The customer's personal promotion codes, oldest first.
    pub codes: Vec<PersonalCode>,
    /// The holds of the customer's carts on promotion codes.
    pub code_holds: Vec<CodeHold>,
    /// The receipts of the records that were imported from another system's history.
    pub receipts: Receipts,
    /// The last writes of single attributes, sorted by name. Empty until the profile's first dated write.
    pub write_times: Vec<WriteTime>,
    /// The earliest expiry time in this history, as of the last command.
    pub(crate) due: Derived<Option<Timestamp>>,
}

sparse_encoding!(InteractionHistory {
    offers,
    reservations,
    cap_uses,
    lapsed,
    outcomes,
    answered,
    receipts,
    call_keys,
    older,
    older_until,
    impression_values,
    policy_holds,
    opt_outs,
    mandatory,
    ghosts,
    keyed,
    pages,
    orders,
    events,
    bucketing_ids,
    metrics,
    experiments,
    merges,
    codes,
    code_holds,
    write_times,
    expired_orders,
    expired_keys,
    due,
});

/// An outcome that is not an impression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OutcomeRecord {
    /// Time of the outcome.
    pub at: Timestamp,
    /// The key of the offer.
    pub offer: OfferKey,
    /// The offer's category at the time of the outcome.
    pub category: Option<CategoryKey>,
    /// The channel, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The placement, or [`PlacementKey::NONE`].
    pub placement: PlacementKey,
    /// The outcome type.
    pub outcome: OutcomeKey,
    /// The monetary or other value of the outcome.
    pub value: Option<Amount>,
    /// Milliseconds before `at` that the outcome happened by the client's clock; 0 if the client gave the same time or
    /// none.
    pub client_lag_ms: i64,
    /// True if a cap had no unit left, so that the outcome did not count against it.
    pub over_cap: bool,
    /// True if the proposition already had an outcome of this type.
    pub repeat: bool,
    /// The number of repeats that this record stands for; 1 for any other outcome.
    pub times: u32,
    /// True if the outcome's order was refunded in full.
    pub refunded: bool,
    /// True if the record is derived from the facts of an order.
    pub has_order: bool,
    /// True if a holdout kept the offer from the customer, so that no cap counts the outcome.
    pub withheld: bool,
}

impl OutcomeRecord {
    /// Returns the record of one outcome that counts, without a value.
    pub fn new(at: Timestamp, shown: Dimensions, outcome: OutcomeKey) -> Self {
        OutcomeRecord {
            at,
            offer: shown.offer,
            category: shown.category,
            channel: shown.channel,
            placement: shown.placement,
            outcome,
            value: None,
            client_lag_ms: 0,
            over_cap: false,
            repeat: false,
            times: 1,
            refunded: false,
            has_order: false,
            withheld: false,
        }
    }
}

/// Confirmed use of one profile cap.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CapUse {
    /// The key of the cap.
    pub cap: CapKey,
    /// The cap's confirmed uses: a count, or a list of times for a rolling window.
    pub used: Used,
}

/// The confirmed uses of a profile cap, in the form that its window needs.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Used {
    /// The number of uses ever.
    Lifetime(u64),
    /// The number of uses in one calendar period. The next period starts at 0.
    Calendar(Span, u64),
    /// The times of the recent uses in a rolling window, oldest first.
    Rolling(Vec<Timestamp>),
}

/// A cap unit reserved for a proposition.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Reservation {
    /// The decision that the proposition belongs to.
    pub decision: DecisionId,
    /// The rank of the proposition, from 1.
    pub rank: u16,
    /// The key of the cap.
    pub cap: CapKey,
    /// The cap's offer.
    pub offer: OfferKey,
    /// The placement that the offer was proposed for.
    pub placement: PlacementKey,
    /// The account that the unit comes from.
    pub account: TakeAccount,
    /// The event that turns the reservation into use.
    pub count_on: CountEvent,
    /// Time when the reservation expires.
    pub expires_at: Timestamp,
}

impl Reservation {
    /// Returns true if a cart holds the unit for a redemption. `decision` is then a hash of the cart's id, and `rank` is 0.
    pub fn is_hold(&self) -> bool {
        self.count_on == CountEvent::Outcome(REDEMPTION)
    }
}

impl OfCap for CapUse {
    fn cap(&self) -> CapKey {
        self.cap
    }

    fn encode_list<E: Encoder>(list: &[Self], encoder: &mut E) -> Result<(), EncodeError> {
        list.encode(encoder)
    }

    fn decode_list<D: Decoder>(decoder: &mut D) -> Result<Vec<Self>, DecodeError> {
        Vec::decode(decoder)
    }
}

impl OfCap for Reservation {
    fn cap(&self) -> CapKey {
        self.cap
    }

    fn encode_list<E: Encoder>(list: &[Self], encoder: &mut E) -> Result<(), EncodeError> {
        let split = |&Reservation { decision, rank, cap, offer, placement, account, count_on, expires_at }: &Self| {
            ((decision, placement, account, count_on, expires_at), (rank, cap, offer))
        };
        runs::encode(list.len(), list.iter(), split, encoder)
    }

    fn decode_list<D: Decoder>(decoder: &mut D) -> Result<Vec<Self>, DecodeError> {
        let join = |(decision, placement, account, count_on, expires_at), (rank, cap, offer)| Reservation {
            decision,
            rank,
            cap,
            offer,
            placement,
            account,
            count_on,
            expires_at,
        };
        runs::decode(join, decoder)
    }
}

/// A reservation under a strict contact policy. It counts as an impression until the offer is shown or the hold
/// expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PolicyHold {
    /// The decision that the proposition belongs to.
    pub decision: DecisionId,
    /// The rank of the proposition, from 1.
    pub rank: u16,
    /// The set of impressions that the policy counts, such as those of one offer or one channel.
    pub counted: Counted,
    /// Time when the hold expires.
    pub expires_at: Timestamp,
    /// True while an impression counts in place of the hold. The hold stays, because that impression can still move.
    pub is_suspended: bool,
}

/// A reservation that expired or was released before its cap unit was used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Lapsed {
    /// The id of the decision.
    pub decision: DecisionId,
    /// The rank of the proposition, from 1.
    pub rank: u16,
    /// The key of the cap.
    pub cap: CapKey,
}

impl Fact for Lapsed {
    fn summary(&self) -> Summary {
        Summary { marks: Marks::of_decision(self.decision), due: Timestamp::FOREVER, bytes: size_of::<Lapsed>() }
    }
}

/// The id that seeds a customer's random assignments: an earlier id after a merge, or the id of a visitor who got an
/// arm without being enrolled.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BucketingId {
    /// The experiment that the id applies to; `None` for the choice of creatives and challengers.
    pub experiment: Option<ExperimentId>,
    /// The id that seeds the assignments.
    pub id: CustomerId,
    /// The time when the id was assigned an arm without being enrolled; `None` if the id was enrolled.
    pub unenrolled_at: Option<Timestamp>,
}
