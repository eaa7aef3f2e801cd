//! Joins the outcomes of one offer to its propositions, and says which of them imply an impression (docs/adr/0079).
//!
//! The result depends only on the facts and their times. So a late impression or a merge gives the same numbers as if
//! the facts had always been there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{ChannelKey, OfferKey};
use crate::profile::ledger::offer_facts::{OfferFacts, OutcomeFact, PropositionFact, PropositionId};
use crate::profile::packed::impressions::Impressions;
use crate::profile::state::Exposure;

/// The attribution of one outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    /// The outcome's index in [`OfferFacts::outcomes`].
    pub(crate) index: usize,
    pub(crate) proposition: Option<PropositionId>,
    /// True if the outcome stands for an impression that nobody has reported.
    pub(crate) implies_impression: bool,
    /// True if another outcome says the same or more about the same order, so that this one can be dropped.
    pub(crate) is_superseded: bool,
}

/// Returns the attribution of each outcome of `offer`, oldest first. `history` is the profile's list of impressions.
/// O(facts in the chunks that have the offer · log).
pub(crate) fn attribute(facts: &OfferFacts, offer: OfferKey, history: &Impressions) -> Vec<Link> {
    let links = facts.indexed_outcomes_of(offer).map(|(index, outcome)| Link {
        index,
        proposition: outcome.proposition().filter(|_| outcome.is_named),
        implies_impression: false,
        is_superseded: false,
    });

    let mut work = Attribution { facts, offer, links: links.collect(), shown: BTreeSet::new() };
    work.supersede();
    work.join();
    work.imply(history);
    work.links
}

impl OfferFacts {
    /// Returns the proposition that `outcome` would join.
    pub(crate) fn proposition_for(&self, outcome: OutcomeFact) -> Option<PropositionFact> {
        let offer = outcome.shown.offer;
        self.propositions_of(offer).next()?;

        let mut trial = self.clone();
        let index = trial.add_outcome(outcome);
        let link = attribute(&trial, offer, &Impressions::default()).into_iter().find(|link| link.index == index)?;
        self.proposition(offer, link.proposition?).copied()
    }
}

struct Attribution<'a> {
    facts: &'a OfferFacts,
    offer: OfferKey,
    links: Vec<Link>,
    shown: Shown,
}

/// The propositions with a reported impression. `None` stands for an impression without a proposition.
type Shown = BTreeSet<Option<PropositionId>>;

/// A rule that chooses the proposition of an outcome. It must get the outcomes oldest first.
type Choice<'a> = fn(&mut Candidates<'a>, &OutcomeFact, &Shown) -> Option<PropositionId>;

/// The propositions that the outcomes of one channel may join.
#[derive(Default)]
struct Candidates<'a> {
    /// Those that came after the last outcome, oldest first.
    upcoming: VecDeque<&'a PropositionFact>,
    /// Earlier ones that may still wait for an impression, oldest first.
    pending: VecDeque<&'a PropositionFact>,
    /// Earlier ones that no longer wait, oldest first.
    overdue: Vec<PropositionId>,
    latest: Option<PropositionId>,
    latest_shown: Option<PropositionId>,
}

impl<'a> Candidates<'a> {
    /// Returns the offer's propositions on `channel`, or else on any channel.
    fn new(facts: &'a OfferFacts, offer: OfferKey, channel: Option<ChannelKey>) -> Self {
        let fits = |shown: &Exposure| channel.is_none_or(|own| [own, ChannelKey::NONE].contains(&shown.channel));
        let upcoming = facts.propositions_of(offer).filter(|known| fits(&known.shown));
        Candidates { upcoming: upcoming.collect(), ..Candidates::default() }
    }

    fn next_before(&mut self, outcome: &OutcomeFact) -> Option<&'a PropositionFact> {
        self.upcoming.pop_front_if(|next| next.moment() <= outcome.moment())
    }

    /// An impression joins the oldest earlier proposition that still waits for one, or else the latest without one.
    fn for_impression(&mut self, impression: &OutcomeFact, shown: &Shown) -> Option<PropositionId> {
        while let Some(next) = self.next_before(impression) {
            self.pending.push_back(next);
        }

        let is_unshown = |proposition: &PropositionId| !shown.contains(&Some(*proposition));
        while let Some(oldest) = self.pending.pop_front() {
            if oldest.is_pending(impression.shown.at()) && is_unshown(&oldest.id()) {
                return Some(oldest.id());
            }
            self.overdue.push(oldest.id());
        }
        std::iter::from_fn(|| self.overdue.pop()).find(is_unshown)
    }

    /// Any other outcome joins the latest earlier proposition that was shown, or else the latest one.
    fn for_reaction(&mut self, reaction: &OutcomeFact, shown: &Shown) -> Option<PropositionId> {
        while let Some(next) = self.next_before(reaction) {
            self.latest = Some(next.id());
            if shown.contains(&self.latest) {
                self.latest_shown = self.latest;
            }
        }
        self.latest_shown.or(self.latest)
    }
}

impl<'a> Attribution<'a> {
    fn outcome(&self, link: &Link) -> &'a OutcomeFact {
        &self.facts.outcomes()[link.index]
    }

    /// Leaves each order one outcome of a type for each proposition that it names. If it names none, it keeps the first
    /// outcome that can imply an impression, or else the first.
    fn supersede(&mut self) {
        let mut of_orders: Vec<(usize, &OutcomeFact)> =
            self.links.iter().map(|link| self.outcome(link)).enumerate().filter(|(_, of)| of.order.is_some()).collect();
        of_orders
            .sort_by_key(|(_, outcome)| (!outcome.is_named, outcome.booked().is_none(), outcome.implied.is_none()));

        let mut named_by_order = BTreeMap::<_, BTreeSet<_>>::new();
        for (place, outcome) in of_orders {
            let link = &mut self.links[place];
            let named = named_by_order.entry((outcome.order, outcome.outcome)).or_default();
            link.is_superseded = !outcome.is_named && !named.is_empty() || !named.insert(link.proposition);
        }
    }

    /// Links the outcomes that name no proposition, oldest first. Impressions come first, because reactions prefer shown ones.
    fn join(&mut self) {
        let mut impressions = Vec::new();
        let mut reactions = Vec::new();
        let mut answered = Vec::new();
        for (place, link) in self.links.iter().enumerate().filter(|(_, link)| !link.is_superseded) {
            let outcome = &self.facts.outcomes()[link.index];
            match (outcome.is_named, outcome.outcome == IMPRESSION) {
                (true, true) => _ = self.shown.insert(link.proposition),
                (true, false) if outcome.implied.is_some() => answered.push(link.proposition),
                (true, false) => {}
                (false, true) => impressions.push(place),
                (false, false) => reactions.push(place),
            }
        }

        self.join_each(&impressions, Candidates::for_impression);

        // A reaction that names its proposition proves that it was shown, although its impression is still to be implied.
        answered.retain(|proposition| self.shown.insert(*proposition));
        self.join_each(&reactions, Candidates::for_reaction);
        answered.iter().for_each(|proposition| _ = self.shown.remove(proposition));
    }

    fn join_each(&mut self, places: &[usize], choose: Choice<'a>) {
        let mut by_channel = BTreeMap::new();
        for &place in places {
            let outcome = self.outcome(&self.links[place]);
            let channel = outcome.is_bound.then_some(outcome.shown.channel);
            let candidates =
                by_channel.entry(channel).or_insert_with(|| Candidates::new(self.facts, self.offer, channel));

            let proposition = choose(candidates, outcome, &self.shown);
            self.links[place].proposition = proposition;
            if outcome.outcome == IMPRESSION {
                self.shown.insert(proposition);
            }
        }
    }

    /// Returns true if the offer had a live impression before an `outcome`.
    fn was_shown_before(&self, outcome: &OutcomeFact, history: &Impressions) -> bool {
        history.of_offer(self.offer).any(|seen| !seen.is_imported() && seen.at() < outcome.shown.at())
    }

    /// One outcome of each proposition without a reported impression implies one. So does one of the outcomes without a
    /// proposition, unless the offer was shown before the first of them.
    fn imply(&mut self, history: &Impressions) {
        let can_imply = |link: &Link| !link.is_superseded && self.outcome(link).implied.is_some();
        let mut places: Vec<usize> = (0..self.links.len()).filter(|place| can_imply(&self.links[*place])).collect();

        let first_unlinked = places.iter().map(|place| &self.links[*place]).find(|link| link.proposition.is_none());
        if first_unlinked.is_some_and(|link| self.was_shown_before(self.outcome(link), history)) {
            self.shown.insert(None);
        }

        // An impression that counts already stays with its outcome.
        places.sort_by_key(|place| self.outcome(&self.links[*place]).booked().is_none());
        for place in places {
            let link = &mut self.links[place];
            link.implies_impression = self.shown.insert(link.proposition);
        }
    }
}
