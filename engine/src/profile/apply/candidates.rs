//! Counts an order for an offer that only its redemption, a coupon or a product points to (docs/adr/0079).
//!
//! Such a claim waits in the order's facts until the facts support it, whichever of them arrives last.

use std::num::NonZeroU64;

use crate::keys::{Micros, OfferKey};
use crate::profile::apply::Responded;
use crate::profile::apply::booking::Change;
use crate::profile::apply::draft::Draft;
use crate::profile::command::trust::Trust;
use crate::profile::ledger::facts::{Basis, Candidate, Claim, Fact, OrderFacts, Source};
use crate::profile::ledger::offer_facts::{Implied, OutcomeFact};
use crate::profile::records::{Origin, Uncounted};
use crate::profile::state::metrics::Trigger;
use crate::profile::state::{Exposure, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

impl<L: StateReader> Draft<'_, L> {
    /// Turns the order's supported candidates into reports, with their cap units and links. `seen` is an offer that the
    /// customer has seen before the order, by the sender's clock. Returns the money that each claim has cost its budget.
    pub(super) fn accept_candidates(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        order: &mut OrderFacts,
        seen: Option<OfferKey>,
    ) -> Vec<(Claim, Micros)> {
        let Some(at) = order.received_at else { return Vec::new() };
        let has_server = order.leading_report().is_some_and(|report| report.source == Source::Server);
        let is_supported = |candidate: &mut Candidate| match candidate.claim.basis {
            Basis::Redemption(_) => has_server,
            Basis::Named | Basis::Mention => {
                let is_seen = seen == Some(candidate.claim.shown.offer) && candidate.claim.origin.source == Trust::Key;
                is_seen || profile.knows(candidate.outcome(0, at), candidate.claim.origin.source)
            }
        };

        let supported: Vec<Candidate> = order.candidates.extract_if(.., is_supported).collect();
        supported.into_iter().filter_map(|candidate| self.accept(id, profile, order, candidate, at)).collect()
    }

    fn accept(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        order: &mut OrderFacts,
        candidate: Candidate,
        at: Timestamp,
    ) -> Option<(Claim, Micros)> {
        let mut claim = Claim { origin: Origin { day: self.day, ..candidate.claim.origin }, ..candidate.claim };
        let offer = claim.shown.offer;
        let known = order.strengthen_claim(&claim);
        if known.map_or_else(|| profile.was_withheld(offer, at), |known| known.is_withheld()) {
            claim.uncounted = Some(Uncounted::Holdout);
        }

        let mut answer = Responded::default();
        let is_open = known.is_none() || profile.offer_facts().has_order(offer, order.hash);
        if !claim.is_withheld() && is_open {
            let proposition = profile.offer_facts().proposition_for(candidate.outcome(0, at));
            proposition.into_iter().for_each(|proposition| claim.shown.inherit(proposition.shown.into()));

            // A code may come from a flyer or a friend, so its order implies no impression.
            let mut outcome = candidate.outcome(order.hash, at);
            outcome.shown = claim.shown.at(at);
            if claim.basis == Basis::Mention {
                outcome.implied = Some(Implied::new(claim.origin, &candidate.caps, &candidate.feeds));
            }

            let joined = self.add_outcome(id, profile, outcome, &mut answer);
            self.return_spare(joined.spare);
            claim.proposition = joined.proposition;
        }

        let mut spend = Micros(0);
        if known.is_some() {
            claim.uncounted.get_or_insert(Uncounted::Repeat);
        } else if !claim.is_withheld() {
            let caps: Vec<_> = candidate.caps.iter().map(|unit| self.in_current_period(*unit)).collect();
            let cost = self.charge_claim(profile, order, (&caps, &candidate.kept_caps), &mut claim, &mut answer);
            order.units.extend(cost.units);
            spend = cost.spend;
        }

        let report = order.leading_report()?;
        let mut message = candidate.message;
        message.amount = message.amount.or(report.message.amount);

        let feeds = candidate.feeds.into_iter().filter(|feed| feed.trigger == Trigger::Itself).collect();
        order.add(Fact { source: claim.origin.source.into(), at: report.at, message, claim: Some(claim), feeds });
        Some((claim, spend))
    }

    /// Accepts the mentions of an offer in the orders that have arrived since the customer saw it, at `seen_at`.
    pub(super) fn confirm_mentions(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        offer: OfferKey,
        seen_at: Timestamp,
    ) {
        let history = profile.interactions.as_deref();
        let waiting: Vec<OrderFacts> = history.into_iter().flat_map(|of| of.orders.waiting_since(seen_at)).collect();

        for before in waiting {
            let mut after = before.clone();
            let spend = self.accept_candidates(id, profile, &mut after, Some(offer));
            if after != before {
                let history = profile.interactions.get_or_insert_default();
                let (records, _) = self.book(history, vec![Change { before: vec![before], after, spend }]);
                self.log_outcomes(id, records, Responded::default());
            }
        }
    }
}

impl Candidate {
    /// Returns the claim as an outcome of the order with this hash. A hash of 0 stands for no order.
    fn outcome(&self, order: u64, at: Timestamp) -> OutcomeFact {
        let mut outcome = OutcomeFact::new(self.claim.shown.at(at), self.claim.outcome, None, self.until);
        outcome.order = NonZeroU64::new(order);
        outcome.bind(self.claim.origin.source, true);
        outcome
    }
}

impl Profile {
    /// Returns true if the customer has met the offer before the `outcome`. A page's own view proves nothing, so its
    /// claim needs a proposition.
    fn knows(&self, outcome: OutcomeFact, trust: Trust) -> bool {
        let offer = outcome.shown.offer;
        let at = outcome.shown.at();
        let facts = self.offer_facts();

        // The impression that another order has implied is only a guess.
        let of_orders = facts.outcomes_of(offer).filter(|known| known.order.is_some());
        let guessed: Vec<Timestamp> = of_orders.filter_map(|known| Some(known.booked()?.at)).collect();
        let is_earlier = |seen: &Exposure| seen.offer == offer && seen.at() <= at;
        let has_met = self.exposures.iter().any(|seen| is_earlier(seen) && !guessed.contains(&seen.at()))
            || facts.outcomes().iter().any(|known| known.order.is_none() && is_earlier(&known.shown));

        trust == Trust::Key && has_met || self.was_withheld(offer, at) || facts.proposition_for(outcome).is_some()
    }
}
