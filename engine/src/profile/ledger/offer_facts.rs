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
use crate::profile::packed::fact_list::{Fact, FactList, Marks, Summary};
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
    /// True if a cap had no unit left. A cap that was added later has no unit here either, but has counted its past.
    pub(crate) is_over_cap: bool,
    /// False if only reports and budgets count the impression, because the profile has an imported one in its place.
    pub(crate) is_in_profile: bool,
}

/// The propositions and outcomes of a profile, each oldest first. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OfferFacts {
    propositions: FactList<PropositionFact>,
    pub(crate) outcomes: FactList<OutcomeFact>,
    /// The withheld outcomes that count if a merge shows that the customer had met their offer.
    pub(crate) withheld: FactList<OutcomeFact>,
}

impl Fact for PropositionFact {
    fn summary(&self) -> Summary {
        Summary { marks: Marks::of(self.shown.offer, self.decision), due: self.until, bytes: size_of::<Self>() }
    }
}

impl Fact for OutcomeFact {
    fn summary(&self) -> Summary {
        // A linked outcome expires with its proposition.
        let due = if self.rank == 0 { self.until } else { Timestamp::FOREVER };
        Summary { marks: Marks::of_offer(self.shown.offer), due, bytes: self.weight() }
    }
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
        at < self.pending_until()
    }

    /// Returns the time at which the proposition's reservations stop waiting for an impression.
    pub(crate) fn pending_until(&self) -> Timestamp {
        self.shown.at().plus_ms(i64::from(self.pending_seconds) * SECOND_MS)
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

    /// Returns the units that the outcome and its implied impression have spent, each with the time at which it counts.
    pub(crate) fn spent_units(&self) -> impl Iterator<Item = (TakeAccount, Timestamp)> + use<> {
        let bookings = self.booked().cloned().into_iter().chain(self.own_count().and_then(|own| own.booked));
        bookings.flat_map(|booked| booked.units.into_iter().map(move |(_, account)| (account, booked.at)))
    }

    /// Empties the units of global caps in the outcome's bookings, so that a withdrawal returns nothing.
    pub(crate) fn forfeit_units(&mut self) {
        let forfeit = |booked: &mut Booked| booked.units.iter_mut().for_each(|(_, unit)| unit.forfeit());
        if let Some(implied) = &mut self.implied {
            Arc::make_mut(implied).booked.iter_mut().for_each(forfeit);
        }
        if let Some(mut own) = self.own_count() {
            own.booked.iter_mut().for_each(forfeit);
            self.set_own_count(&own);
        }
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
        OfferFacts { propositions: FactList::EMPTY, outcomes: FactList::EMPTY, withheld: FactList::EMPTY };

    /// Returns the propositions, oldest first.
    pub fn propositions(&self) -> &FactList<PropositionFact> {
        &self.propositions
    }

    /// Returns the outcomes, oldest first.
    pub fn outcomes(&self) -> &FactList<OutcomeFact> {
        &self.outcomes
    }

    /// Returns the outcomes, and then the withheld outcomes.
    pub(crate) fn all_outcomes(&self) -> impl Iterator<Item = &OutcomeFact> {
        self.outcomes.iter().chain(self.withheld.iter())
    }

    /// Returns true if the profile has a proposition of this decision.
    pub fn has_decision(&self, decision: DecisionId) -> bool {
        self.propositions.candidates(Marks::of_decision(decision)).rev().any(|(_, known)| known.decision == decision)
    }

    /// Returns a proposition with its index.
    fn find(&self, offer: OfferKey, id: PropositionId) -> Option<(usize, &PropositionFact)> {
        let mut candidates = self.propositions.candidates(Marks::of(offer, id.0));
        candidates.rfind(|(_, known)| known.id() == id && known.shown.offer == offer)
    }

    /// Returns the offer's proposition with this id.
    pub fn proposition(&self, offer: OfferKey, id: PropositionId) -> Option<&PropositionFact> {
        self.find(offer, id).map(|(_, proposition)| proposition)
    }

    /// Returns the place of a proposition; `None` if there is none.
    pub(crate) fn place_of(&self, offer: OfferKey, id: Option<PropositionId>) -> Option<Dimensions> {
        Some(self.proposition(offer, id?)?.shown.into())
    }

    /// Records which outcomes of a proposition learning has counted.
    pub(crate) fn note_evidence(&mut self, offer: OfferKey, id: PropositionId, evidence: Evidence) {
        if let Some((index, _)) = self.find(offer, id) {
            self.propositions.update(index, |proposition| proposition.evidence = evidence);
        }
    }

    /// Returns the propositions of one offer, oldest first.
    pub(crate) fn propositions_of(&self, offer: OfferKey) -> impl Iterator<Item = &PropositionFact> {
        let candidates = self.propositions.candidates(Marks::of_offer(offer)).map(|(_, known)| known);
        candidates.filter(move |known| known.shown.offer == offer)
    }

    /// Returns the channels on which `offer` was proposed, oldest first.
    pub fn proposed_channels(&self, offer: OfferKey) -> Vec<ChannelKey> {
        self.propositions_of(offer).map(|known| known.shown.channel).collect()
    }

    /// Returns the outcomes of one offer, oldest first, each with its index.
    pub(crate) fn indexed_outcomes_of(&self, offer: OfferKey) -> impl Iterator<Item = (usize, &OutcomeFact)> {
        self.outcomes.candidates(Marks::of_offer(offer)).filter(move |(_, known)| known.shown.offer == offer)
    }

    /// Returns the outcomes of one offer, oldest first.
    pub(crate) fn outcomes_of(&self, offer: OfferKey) -> impl Iterator<Item = &OutcomeFact> {
        self.indexed_outcomes_of(offer).map(|(_, outcome)| outcome)
    }

    /// Returns true if the order with this hash still has an outcome of the offer.
    pub(crate) fn has_order(&self, offer: OfferKey, order: u64) -> bool {
        self.outcomes_of(offer).any(|outcome| outcome.order == NonZeroU64::new(order))
    }

    /// Returns the propositions of an offer from one day.
    pub(crate) fn propositions_on(&self, offer: OfferKey, day: Day) -> impl Iterator<Item = &PropositionFact> {
        self.propositions_of(offer).filter(move |known| Day::of(known.shown.at()) == day)
    }

    /// Returns true if learning has counted no proposition of the offer from this day.
    pub(crate) fn has_no_evidence(&self, offer: OfferKey, day: Day) -> bool {
        self.propositions_on(offer, day).all(|known| known.evidence == Evidence::Nothing)
    }

    /// Adds the propositions of a decision that is made now, after all known facts.
    pub(crate) fn add_decision(&mut self, propositions: impl Iterator<Item = PropositionFact>, now: Timestamp) {
        let last = self.outcomes.last().filter(|last| last.shown.at() == now);
        let sequence = last.map_or(0, |last| last.sequence.saturating_add(1));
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
        if let Some((index, _)) = outcome.proposition().and_then(|id| self.find(outcome.shown.offer, id)) {
            self.propositions.update(index, |named| named.is_joined = true);
        }

        let at = outcome.shown.at();
        let earlier = self.propositions.partition_point(|known| known.shown.at() <= at);
        let last = earlier.checked_sub(1).map(|last| &self.propositions[last]).filter(|last| last.shown.at() == at);
        let sequence = last.map_or(0, |last| last.sequence);

        let place = self.outcomes.partition_point(|known| known.moment() <= (at, sequence));
        self.outcomes.insert(place, OutcomeFact { sequence, ..outcome });
        place
    }

    /// Marks the offer's propositions for which `is_joined` returns true.
    pub(crate) fn mark_joined(&mut self, offer: OfferKey, is_joined: impl Fn(PropositionId) -> bool) {
        let candidates = self.propositions.candidates(Marks::of_offer(offer));
        let joined =
            candidates.filter(|(_, known)| known.shown.offer == offer && !known.is_joined && is_joined(known.id()));
        let changes = joined.map(|(index, known)| (index, Some(PropositionFact { is_joined: true, ..*known })));
        self.propositions.replace(changes.collect());
    }

    /// Ends the wait for the impressions of a decision's propositions whose ranks `is_released` selects.
    pub(crate) fn release(&mut self, decision: DecisionId, is_released: impl Fn(u16) -> bool) {
        let candidates = self.propositions.candidates(Marks::of_decision(decision));
        let released = candidates.filter(|(_, known)| known.decision == decision && is_released(known.rank));
        let changes = released.map(|(index, known)| (index, Some(PropositionFact { pending_seconds: 0, ..*known })));
        self.propositions.replace(changes.collect());
    }

    /// Removes a decision's propositions from a copy of a profile. Their outcomes stay.
    pub(crate) fn remove_propositions(&mut self, decision: DecisionId) {
        let candidates = self.propositions.candidates(Marks::of_decision(decision));
        let removals = candidates.filter(|(_, known)| known.decision == decision).map(|(index, _)| (index, None));
        self.propositions.replace(removals.collect());
    }

    /// Adds the facts of another profile. The caller must attribute the outcomes again.
    pub(crate) fn take_in(&mut self, other: &OfferFacts) {
        self.outcomes.rewrite(|list| {
            list.extend(other.outcomes.iter().cloned());
            list.sort_dyn_by_key(OutcomeFact::moment);
        });

        self.withheld.extend(other.withheld.iter().cloned());
        self.propositions.rewrite(|list| {
            list.extend(other.propositions.iter());
            list.sort_dyn_by_key(PropositionFact::moment);
        });
    }

    /// Moves the outcomes of each order to the time that `time_of` returns for the order's hash, if that is earlier.
    pub(crate) fn date_orders(&mut self, time_of: impl Fn(u64) -> Option<Timestamp>) {
        self.outcomes.rewrite(|list| {
            for outcome in list.iter_mut() {
                if let Some(at) = outcome.order.and_then(|order| time_of(order.get())) {
                    outcome.shown = outcome.shown.moved_to(at.min(outcome.shown.at()));
                }
            }
            list.sort_dyn_by_key(OutcomeFact::moment);
        });
    }

    fn summaries(&self) -> [Summary; 3] {
        [self.propositions.summary(), self.outcomes.summary(), self.withheld.summary()]
    }

    /// Returns the time at which the next fact expires; `None` if there are no facts. O(1).
    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.summaries().into_iter().filter(|summary| summary.bytes > 0).map(|summary| summary.due).min()
    }

    /// Returns the time at which the last proposition, or the last `selected` outcome without one, expires. O(facts).
    pub(crate) fn last_expiry(&self, selected: impl Fn(&OutcomeFact) -> bool) -> Option<Timestamp> {
        let unlinked = self.all_outcomes().filter(|known| known.proposition().is_none() && selected(known));
        self.propositions.iter().map(|known| known.until).chain(unlinked.map(|known| known.until)).max()
    }

    /// Drops the facts whose outcome window has ended. Returns the outcomes among them; `None` if no fact was due.
    pub(crate) fn lapse(&mut self, now: Timestamp) -> Option<Vec<OutcomeFact>> {
        self.due().filter(|due| *due <= now)?;

        let mut gone = self.drop_propositions(|proposition| proposition.until <= now);
        gone.extend(self.outcomes.extract(|outcome| outcome.rank == 0 && outcome.until <= now));
        gone.extend(self.withheld.extract(|outcome| outcome.until <= now));
        Some(gone)
    }

    /// Drops propositions together with their outcomes, which leaves the attribution of all other outcomes unchanged.
    /// Returns those outcomes.
    fn drop_propositions(&mut self, goes: impl Fn(&PropositionFact) -> bool) -> Vec<OutcomeFact> {
        let gone = self.propositions.extract(goes).into_iter();
        let joined: BTreeSet<_> = gone.filter(|gone| gone.is_joined).map(|gone| Some(gone.id())).collect();
        if joined.is_empty() { Vec::new() } else { self.outcomes.extract(|of| joined.contains(&of.proposition())) }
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

    /// Returns the size of the facts in memory, in bytes. O(1).
    pub(crate) fn weight(&self) -> usize {
        self.summaries().into_iter().map(|summary| summary.bytes).sum()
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
        runs::encode(self.propositions.len(), self.propositions.iter(), split, encoder)?;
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
        let propositions = runs::decode(join, decoder)?.into();
        let (outcomes, withheld) = Decode::decode(decoder)?;
        Ok(OfferFacts { propositions, outcomes, withheld })
    }
}
bincode::impl_borrow_decode!(OfferFacts);
