//! The propositions and the live outcomes of a profile, for as long as a further outcome can join them.
//!
//! After the outcome window, only the history of impressions and outcomes and the counters remain.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::catalog::outcomes::IMPRESSION;
use crate::codec;
use crate::collections::SortDyn;
use crate::keys::{CapKey, ChannelKey, CreativeKey, Micros, OfferKey, OutcomeKey};
use crate::limits::UNJOINED_PROPOSITIONS_PER_PROFILE;
use crate::profile::command::trust::Trust;
use crate::profile::command::{CapTake, DecisionId, Holdouts, TakeAccount};
use crate::profile::packed::runs;
use crate::profile::records::{Dimensions, Inherited, Origin, Uncounted};
use crate::profile::state::Exposure;
use crate::profile::state::metrics::Feed;
use crate::profile::state::room::kept;
use crate::time::{Day, SECOND_MS, Timestamp};

/// A decision, and the rank of one of its propositions, from 1.
pub type PropositionId = (DecisionId, u16);

/// A decision has chosen an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PropositionFact {
    /// The id of the decision.
    pub decision: DecisionId,
    /// The rank of the proposition, from 1.
    pub rank: u16,
    /// The offer, its place, and the time of the decision.
    pub shown: Exposure,
    /// The end of the outcome window.
    pub until: Timestamp,
    /// The seconds after the decision for which its reservations wait for an impression.
    pub(crate) pending_seconds: u32,
    /// Orders the propositions and outcomes of one millisecond.
    pub(crate) sequence: u16,
    /// True once an outcome has joined the proposition.
    pub(crate) is_joined: bool,
    pub(crate) evidence: Evidence,
}

/// The outcomes of a proposition that learning has counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Evidence {
    Nothing,
    /// Its impression. A profile has at most one such proposition for each offer and day.
    Impression,
    /// Its impression, and its first positive outcome.
    Success,
}

/// A customer has seen an offer, or has reacted to it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct OutcomeFact {
    /// The offer, its place, and the log time. An order has the time at which its first report arrived.
    pub shown: Exposure,
    /// The outcome type.
    pub outcome: OutcomeKey,
    /// True if the sender named the proposition. Otherwise the link is a cache of the attribution.
    pub is_named: bool,
    /// True if the outcome may join only propositions of its own channel.
    pub(crate) is_bound: bool,
    pub(crate) inherited: Inherited,
    /// True for an impression that its decision has implied, until a view gives it a value.
    pub(crate) awaits_value: bool,
    /// The hash of the outcome's order.
    pub(crate) order: Option<NonZeroU64>,
    /// The end of the outcome window. The fact is dropped earlier together with its proposition.
    pub(crate) until: Timestamp,
    /// `None` if the outcome can never imply an impression.
    pub(crate) implied: Option<Arc<Implied>>,
    /// An encoded [`OwnCount`], which takes a tenth of its decoded size. The pointer is thin, because most outcomes have none.
    own: Option<Arc<Box<[u8]>>>,
    /// Orders the propositions and outcomes of one millisecond.
    sequence: u16,
    decision: DecisionId,
    /// 0 if the outcome has no proposition.
    rank: u16,
}

/// The impression that an outcome implies while no reported impression covers it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Implied {
    pub(crate) origin: Origin,
    /// The revenue of an outcome without an order, which moves with its link. Only outcomes with this part can have any to move.
    pub(crate) revenue: Micros,
    /// The caps that count the impression.
    pub(crate) caps: Vec<CapTake>,
    /// The metrics that count the impression.
    pub(crate) feeds: Vec<Feed>,
    /// Present while the impression counts.
    pub(crate) booked: Option<Booked>,
    /// Present if a merge decides again whether a holdout withheld the outcome's offer.
    pub(crate) review: Option<Box<Review>>,
}

/// The counts that an outcome has added by itself. They are kept so that a later fact can move or withdraw them.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct OwnCount {
    pub(crate) origin: Origin,
    pub(crate) value: Option<Micros>,
    /// The metrics that have counted the outcome.
    pub(crate) feeds: Vec<Feed>,
    /// `None` while the outcome is withheld.
    pub(crate) booked: Option<Booked>,
}

/// The plan of an outcome that names no order and no decision, from which a merge counts it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Review {
    pub(crate) holdouts: Holdouts,
    pub(crate) is_positive: bool,
    /// The caps that count the outcome itself.
    pub(crate) caps: Vec<CapTake>,
}

/// The time and the cap units of a counted outcome or implied impression, which its withdrawal gives back.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Booked {
    pub(crate) at: Timestamp,
    pub(crate) units: Vec<(CapKey, TakeAccount)>,
    pub(crate) uncounted: Option<Uncounted>,
    /// False if only reports and budgets count the impression, because the profile has an imported one in its place.
    pub(crate) is_in_profile: bool,
}

/// The propositions and outcomes of a profile, each oldest first. A clone shares the outcomes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OfferFacts {
    propositions: Vec<PropositionFact>,
    outcomes: SharedOutcomes,
    /// The withheld outcomes that count if a merge shows that the customer had met their offer.
    withheld: SharedOutcomes,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct SharedOutcomes(Option<Arc<Outcomes>>);

#[derive(Clone, Debug, PartialEq)]
struct Outcomes {
    list: Vec<OutcomeFact>,
    bytes: usize,
    due: Timestamp,
}

impl PropositionFact {
    /// Returns a proposition without reservations or outcomes.
    pub(crate) fn new((decision, rank): PropositionId, shown: Exposure, until: Timestamp) -> Self {
        let evidence = Evidence::Nothing;
        PropositionFact { decision, rank, shown, until, pending_seconds: 0, sequence: 0, is_joined: false, evidence }
    }

    /// Returns the decision and the rank.
    pub fn id(&self) -> PropositionId {
        (self.decision, self.rank)
    }

    /// Returns true if the proposition's reservations still wait for an impression at time `at`.
    pub(crate) fn is_pending(&self, at: Timestamp) -> bool {
        at.since_ms(self.shown.at()) < i64::from(self.pending_seconds) * SECOND_MS
    }

    pub(super) fn moment(&self) -> (Timestamp, u16) {
        (self.shown.at(), self.sequence)
    }
}

impl OutcomeFact {
    /// Returns an outcome without an order, which implies no impression.
    pub(crate) fn new(shown: Exposure, outcome: OutcomeKey, named: Option<PropositionId>, until: Timestamp) -> Self {
        let (decision, rank) = named.unwrap_or_default();
        let is_named = named.is_some();
        OutcomeFact {
            shown,
            outcome,
            is_named,
            is_bound: false,
            inherited: Inherited::default(),
            awaits_value: false,
            order: None,
            until,
            implied: None,
            own: None,
            sequence: u16::MAX,
            decision,
            rank,
        }
    }

    /// Returns the proposition that the outcome has named or joined.
    pub fn proposition(&self) -> Option<PropositionId> {
        (self.rank > 0).then_some((self.decision, self.rank))
    }

    /// Binds the outcome to the channel that it names. A page speaks only for its own, but a purchase may follow an offer on any.
    pub(crate) fn bind(&mut self, sender: Trust, has_order: bool) {
        let names_channel = self.shown.channel != ChannelKey::NONE && !self.inherited.channel;
        self.is_bound = sender != Trust::Key || !has_order && names_channel;
    }

    pub(crate) fn link(&mut self, proposition: Option<PropositionId>) {
        (self.decision, self.rank) = proposition.unwrap_or_default();
    }

    /// Returns the booking of the outcome's implied impression; `None` while it implies none.
    pub(crate) fn booked(&self) -> Option<&Booked> {
        self.implied.as_ref()?.booked.as_ref()
    }

    pub(crate) fn review(&self) -> Option<&Review> {
        self.implied.as_ref()?.review.as_deref()
    }

    /// Returns what the outcome has counted by itself; `None` if it names a decision or an order.
    pub(crate) fn own_count(&self) -> Option<OwnCount> {
        codec::decode("an outcome", self.own.as_deref()?).ok()
    }

    /// Returns the occurrences that a move can take back from metrics, each with its time.
    pub(crate) fn occurrences(&self) -> impl Iterator<Item = (Feed, Timestamp)> + use<> {
        let at = self.shown.at();
        self.own_count().into_iter().flat_map(|own| own.feeds).map(move |feed| (feed, at))
    }

    pub(crate) fn set_own_count(&mut self, own: &OwnCount) {
        self.own = Some(Arc::new(codec::encode(own).into()));
    }

    /// Returns true if the outcome is an impression, or implies one.
    pub fn shows_offer(&self) -> bool {
        self.outcome == IMPRESSION || self.booked().is_some()
    }

    pub(super) fn moment(&self) -> (Timestamp, u16) {
        (self.shown.at(), self.sequence)
    }

    fn weight(&self) -> usize {
        let implied = self.implied.as_deref().map_or(0, |implied| {
            let groups = implied.feeds.iter().filter_map(|feed| feed.group.property.as_deref()).map(str::len);
            let units = implied.booked.as_ref().map_or(0, |booked| size_of_val(booked.units.as_slice()));
            size_of::<Implied>()
                + size_of_val(implied.caps.as_slice())
                + size_of_val(implied.feeds.as_slice())
                + groups.sum::<usize>()
                + units
        });
        let own = self.own.as_deref().map_or(0, |bytes| size_of_val(bytes) + bytes.len());
        let review = self.review().map_or(0, |review| size_of::<Review>() + size_of_val(review.caps.as_slice()));
        size_of::<OutcomeFact>() + implied + own + review
    }
}

impl OfferFacts {
    pub(crate) const EMPTY: OfferFacts =
        OfferFacts { propositions: Vec::new(), outcomes: SharedOutcomes(None), withheld: SharedOutcomes(None) };

    /// Returns the propositions, oldest first.
    pub fn propositions(&self) -> &[PropositionFact] {
        &self.propositions
    }

    /// Returns the outcomes, oldest first.
    pub fn outcomes(&self) -> &[OutcomeFact] {
        self.outcomes.list()
    }

    /// Returns the withheld outcomes that a merge can count.
    pub(crate) fn withheld(&self) -> &[OutcomeFact] {
        self.withheld.list()
    }

    /// Changes the withheld outcomes. O(withheld outcomes).
    pub(crate) fn change_withheld(&mut self, change: impl FnOnce(&mut Vec<OutcomeFact>)) {
        self.withheld.change(change);
    }

    /// Returns true if the profile has a proposition of this decision. O(propositions).
    pub fn has_decision(&self, decision: DecisionId) -> bool {
        self.propositions.iter().rev().any(|proposition| proposition.decision == decision)
    }

    pub(crate) fn proposition(&self, offer: OfferKey, id: PropositionId) -> Option<&PropositionFact> {
        self.propositions.iter().rfind(|known| known.id() == id && known.shown.offer == offer)
    }

    /// Returns the place of a proposition; `None` if there is none.
    pub(crate) fn place_of(&self, offer: OfferKey, id: Option<PropositionId>) -> Option<Dimensions> {
        Some(self.proposition(offer, id?)?.shown.into())
    }

    pub(crate) fn proposition_mut(&mut self, offer: OfferKey, id: PropositionId) -> Option<&mut PropositionFact> {
        self.propositions.iter_mut().rfind(|known| known.id() == id && known.shown.offer == offer)
    }

    /// Returns the outcomes of one offer, oldest first.
    pub(crate) fn outcomes_of(&self, offer: OfferKey) -> impl Iterator<Item = &OutcomeFact> {
        self.outcomes().iter().filter(move |outcome| outcome.shown.offer == offer)
    }

    /// Returns true if the order with this hash still has an outcome of the offer.
    pub(crate) fn has_order(&self, offer: OfferKey, order: u64) -> bool {
        self.outcomes_of(offer).any(|outcome| outcome.order == NonZeroU64::new(order))
    }

    /// Returns the propositions of an offer from one day.
    pub(crate) fn propositions_on(&self, offer: OfferKey, day: Day) -> impl Iterator<Item = &PropositionFact> {
        self.propositions.iter().filter(move |known| known.shown.offer == offer && Day::of(known.shown.at()) == day)
    }

    /// Returns true if learning has counted no proposition of the offer from this day.
    pub(crate) fn has_no_evidence(&self, offer: OfferKey, day: Day) -> bool {
        self.propositions_on(offer, day).all(|known| known.evidence == Evidence::Nothing)
    }

    /// Adds the propositions of a decision that is made now, after all known facts.
    pub(crate) fn add_decision(
        &mut self,
        propositions: impl ExactSizeIterator<Item = PropositionFact>,
        now: Timestamp,
    ) {
        let last = self.outcomes().last().filter(|last| last.shown.at() == now);
        let sequence = last.map_or(0, |last| last.sequence.saturating_add(1));

        // A stored profile has no spare capacity. Growing to the exact size saves a second copy when it is stored.
        self.propositions.reserve_exact(propositions.len());
        self.propositions.extend(propositions.map(|proposition| PropositionFact { sequence, ..proposition }));
    }

    /// Adds a proposition that an outcome's token describes, unless the profile has it.
    pub(crate) fn add_proposition(&mut self, proposition: PropositionFact) {
        if self.proposition(proposition.shown.offer, proposition.id()).is_none() {
            let place = self.propositions.partition_point(|known| known.moment() <= proposition.moment());
            self.propositions.insert(place, proposition);
        }
    }

    /// Adds an outcome after all known facts of its millisecond. Returns its index.
    pub(crate) fn add_outcome(&mut self, outcome: OutcomeFact) -> usize {
        if let Some(named) = outcome.proposition().and_then(|id| self.proposition_mut(outcome.shown.offer, id)) {
            named.is_joined = true;
        }

        let at = outcome.shown.at();
        let earlier = &self.propositions[..self.propositions.partition_point(|known| known.shown.at() <= at)];
        let last = earlier.last().filter(|last| last.shown.at() == at);
        let sequence = last.map_or(0, |last| last.sequence);

        let place = self.outcomes().partition_point(|known| known.moment() <= (at, sequence));
        self.change_outcomes(|list| list.insert(place, OutcomeFact { sequence, ..outcome }));
        place
    }

    /// Changes the outcomes, which `change` must leave oldest first. O(outcomes).
    pub(crate) fn change_outcomes(&mut self, change: impl FnOnce(&mut Vec<OutcomeFact>)) {
        self.outcomes.change(change);
    }

    /// Marks the offer's propositions for which `is_joined` returns true.
    pub(crate) fn mark_joined(&mut self, offer: OfferKey, is_joined: impl Fn(PropositionId) -> bool) {
        for proposition in self.propositions.iter_mut().filter(|known| known.shown.offer == offer) {
            proposition.is_joined |= is_joined(proposition.id());
        }
    }

    /// Ends the wait for the impressions of the propositions for which `is_released` returns true.
    pub(crate) fn release(&mut self, is_released: impl Fn(PropositionId) -> bool) {
        for proposition in self.propositions.iter_mut().filter(|known| is_released(known.id())) {
            proposition.pending_seconds = 0;
        }
    }

    /// Adds the facts of another profile. The caller must attribute the outcomes again.
    pub(crate) fn take_in(&mut self, other: OfferFacts) {
        self.change_outcomes(|list| {
            list.extend_from_slice(other.outcomes());
            list.sort_dyn_by_key(OutcomeFact::moment);
        });

        self.change_withheld(|list| list.extend_from_slice(other.withheld()));
        self.propositions.extend(other.propositions);
        self.propositions.sort_dyn_by_key(PropositionFact::moment);
    }

    /// Moves the outcomes of each order to the time that `time_of` returns for the order's hash, if that is earlier.
    pub(crate) fn date_orders(&mut self, time_of: impl Fn(u64) -> Option<Timestamp>) {
        self.change_outcomes(|list| {
            for outcome in list.iter_mut() {
                if let Some(at) = outcome.order.and_then(|order| time_of(order.get())) {
                    outcome.shown = outcome.shown.moved_to(at.min(outcome.shown.at()));
                }
            }
            list.sort_dyn_by_key(OutcomeFact::moment);
        });
    }

    /// Returns the time at which the next fact expires. O(propositions).
    pub(crate) fn due(&self) -> Option<Timestamp> {
        let of_outcomes = self.outcomes.0.iter().chain(&self.withheld.0).map(|outcomes| outcomes.due);
        self.propositions.iter().map(|proposition| proposition.until).chain(of_outcomes).min()
    }

    /// Drops the facts whose outcome window has ended. Returns the outcomes among them; `None` if no fact was due.
    pub(crate) fn lapse(&mut self, now: Timestamp) -> Option<Vec<OutcomeFact>> {
        self.due().filter(|due| *due <= now)?;

        let mut gone = self.drop_propositions(|proposition| proposition.until <= now);
        self.change_outcomes(|list| {
            gone.extend(list.extract_if(.., |outcome| outcome.rank == 0 && outcome.until <= now))
        });
        self.change_withheld(|list| gone.extend(list.extract_if(.., |outcome| outcome.until <= now)));
        Some(gone)
    }

    /// Drops propositions together with their outcomes, which leaves the attribution of all other outcomes unchanged.
    /// Returns those outcomes.
    fn drop_propositions(&mut self, mut goes: impl FnMut(&PropositionFact) -> bool) -> Vec<OutcomeFact> {
        let gone = self.propositions.extract_if(.., |proposition| goes(proposition));
        let joined: BTreeSet<_> = gone.filter(|gone| gone.is_joined).map(|gone| Some(gone.id())).collect();

        let mut outcomes = Vec::new();
        if !joined.is_empty() {
            self.change_outcomes(|list| outcomes.extend(list.extract_if(.., |of| joined.contains(&of.proposition()))));
        }
        outcomes
    }

    /// Drops old propositions without an outcome, if there are many. Returns true if it has dropped any.
    ///
    /// An outcome that names one brings it back. For other outcomes, each offer keeps its newest one on each channel.
    pub(crate) fn drop_superseded(&mut self) -> bool {
        let before = self.propositions.len();
        let unjoined = || self.propositions.iter().rev().filter(|proposition| !proposition.is_joined);
        if before <= UNJOINED_PROPOSITIONS_PER_PROFILE || unjoined().count() <= UNJOINED_PROPOSITIONS_PER_PROFILE {
            return false;
        }

        let mut places = BTreeSet::new();
        let mut superseded = BTreeSet::new();
        for (newer, proposition) in unjoined().enumerate() {
            let is_newest = places.insert((proposition.shown.offer, proposition.shown.channel));
            if !is_newest && newer >= kept(UNJOINED_PROPOSITIONS_PER_PROFILE) {
                superseded.insert(proposition.id());
            }
        }

        self.drop_propositions(|proposition| superseded.contains(&proposition.id()));
        self.propositions.len() < before
    }

    fn outcome_bytes(&self) -> usize {
        self.outcomes.0.iter().chain(&self.withheld.0).map(|outcomes| outcomes.bytes).sum()
    }

    /// Returns the size of the facts in memory, in bytes. O(1).
    pub(crate) fn weight(&self) -> usize {
        size_of_val(self.propositions.as_slice()) + self.outcome_bytes()
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.propositions.shrink_to_fit();
    }
}

impl SharedOutcomes {
    fn list(&self) -> &[OutcomeFact] {
        self.0.as_ref().map_or(&[], |outcomes| &outcomes.list)
    }

    fn change(&mut self, change: impl FnOnce(&mut Vec<OutcomeFact>)) {
        let mut list = self.0.take().map(|outcomes| Arc::unwrap_or_clone(outcomes).list).unwrap_or_default();
        change(&mut list);
        *self = SharedOutcomes::new(list);
    }

    fn new(mut list: Vec<OutcomeFact>) -> Self {
        if list.is_empty() {
            return SharedOutcomes(None);
        }

        // A linked outcome expires with its proposition.
        let unlinked = list.iter().filter(|outcome| outcome.rank == 0);
        let due = unlinked.map(|outcome| outcome.until).min().unwrap_or(Timestamp::FOREVER);
        let bytes = list.iter().map(OutcomeFact::weight).sum();

        list.shrink_to_fit();
        SharedOutcomes(Some(Arc::new(Outcomes { list, bytes, due })))
    }
}

/// The propositions of one decision share their time, and usually their place.
impl Encode for OfferFacts {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let split = |known: &PropositionFact| {
            let PropositionFact { decision, rank, shown, until, pending_seconds, sequence, is_joined, evidence } =
                *known;
            let mut place = shown.in_category(None);
            place.offer = OfferKey::NONE;
            place.creative = CreativeKey::NONE;

            let own = (rank, shown.offer, shown.creative, shown.category(), is_joined, evidence);
            ((decision, place, until, pending_seconds, sequence), own)
        };
        runs::encode(&self.propositions, split, encoder)?;
        self.outcomes.encode(encoder)?;
        self.withheld.encode(encoder)
    }
}

impl<C> Decode<C> for OfferFacts {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let join = |(decision, place, until, pending_seconds, sequence), own| {
            let (rank, offer, creative, category, is_joined, evidence) = own;
            let mut shown = Exposure::in_category(place, category);
            shown.offer = offer;
            shown.creative = creative;
            PropositionFact { decision, rank, shown, until, pending_seconds, sequence, is_joined, evidence }
        };
        let propositions = runs::decode(join, decoder)?;
        Ok(OfferFacts { propositions, outcomes: Decode::decode(decoder)?, withheld: Decode::decode(decoder)? })
    }
}
bincode::impl_borrow_decode!(OfferFacts);

impl Encode for SharedOutcomes {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.list().encode(encoder)
    }
}

impl<C> Decode<C> for SharedOutcomes {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(SharedOutcomes::new(Vec::decode(decoder)?))
    }
}
bincode::impl_borrow_decode!(SharedOutcomes);
