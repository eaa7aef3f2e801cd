//! Counts an order for an offer that only its redemption, a coupon or a product points to (docs/adr/0079).
//!
//! Such a claim waits in the order's facts until the facts support it, whichever of them arrives last.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use crate::catalog::outcomes::CONVERSION;
use crate::keys::{Micros, OfferKey};
use crate::model::settings::GLOBAL_HOLDOUT;
use crate::profile::apply::Responded;
use crate::profile::apply::booking::Change;
use crate::profile::apply::draft::Draft;
use crate::profile::command::planning::{Occurrence, Plan};
use crate::profile::command::trust::Trust;
use crate::profile::command::{CapTake, CountEvent};
use crate::profile::ledger::facts::{Basis, Candidate, Claim, Fact, OrderFacts, Source};
use crate::profile::ledger::offer_facts::{Implied, OfferFacts, OutcomeFact, PropositionFact};
use crate::profile::records::{Dimensions, Origin, Uncounted};
use crate::profile::state::metrics::Trigger;
use crate::profile::state::{Exposure, OutcomeRecord, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::tallies::experiments::{ExperimentId, Participation};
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
        let Some(at) = order.arrived_at() else { return Vec::new() };
        let is_unreported = order.unreported_purchase().is_some();
        let has_server = is_unreported || order.leading_report().is_some_and(|report| report.source == Source::Server);
        let has_live_support = |profile: &Profile, candidate: &Candidate| match candidate.claim.basis {
            Basis::Redemption(_) => has_server,
            Basis::Named | Basis::Mention => {
                let is_seen = seen == Some(candidate.claim.shown.offer) && candidate.claim.origin.source == Trust::Key;
                is_seen || profile.knows(candidate.outcome(0, at), candidate.claim.origin.source)
            }
        };
        order.provisional.retain(|candidate| !has_live_support(profile, candidate));

        let outranks_pages = is_unreported || order.exported_report(CONVERSION, Source::Anonymous).is_some();
        let is_supported = |candidate: &mut Candidate| {
            let is_outranked = outranks_pages && candidate.claim.origin.source != Trust::Key;
            let has_imported_support = || !candidate.is_redemption() && profile.has_imported_support(candidate, at);
            !is_outranked && (has_live_support(profile, candidate) || has_imported_support())
        };
        let supported: Vec<Candidate> = order.candidates.extract_if(.., is_supported).collect();

        let accept = |mut candidate: Candidate| {
            let live = order.strengthen_claim(&candidate.claim);
            let mut known = if is_unreported { order.servers_claim_like(&candidate.claim) } else { live };

            // A code that was used before the holdout converts, even if another report names the holdout's decision.
            // Only the exporter knows the holdouts of an exported order.
            if candidate.is_redemption() && !candidate.was_withheld(profile, at) {
                candidate.claim.uncounted = None;
                known = known.filter(|known| is_unreported || !known.is_withheld());
            }
            if !has_live_support(profile, &candidate) {
                order.note_provisional(profile, &candidate, live.and(known));
            }

            if known.map_or_else(|| candidate.was_withheld(profile, at), |known| known.is_withheld()) {
                candidate.claim.uncounted = Some(Uncounted::Holdout);
            }
            if known.is_none() && candidate.claim.is_withheld() {
                order.add_withheld(candidate.clone());
            }
            self.accept(id, profile, order, candidate, known)
        };
        supported.into_iter().filter_map(accept).collect()
    }

    /// Decides again which of the order's offers a holdout had withheld, with the facts of both merged profiles.
    /// Returns the money that each claim that counts now has cost its budget.
    pub(super) fn review_holdouts(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        order: &mut OrderFacts,
    ) -> Vec<(Claim, Micros)> {
        let Some(at) = order.received_at else { return Vec::new() };
        let is_withheld =
            |report: &Fact, offer| profile.was_withheld(offer, report.message.is_under_global_holdout, at);
        let claims =
            order.reports().filter(|report| report.is_live()).filter_map(|report| Some((report, report.claim?)));
        let wrong = claims.filter(|(report, claim)| !claim.is_withheld() && is_withheld(report, claim.shown.offer));
        for offer in wrong.map(|(_, claim)| claim.shown.offer).collect::<BTreeSet<_>>() {
            self.withhold(id, profile, order, offer);
        }

        let has_met = |candidate: &mut Candidate| {
            !candidate.was_withheld(profile, at)
                && (profile.knows(candidate.outcome(0, at), candidate.claim.origin.source)
                    || profile.has_imported_support(candidate, at))
        };
        let met: Vec<Candidate> = order.withheld.extract_if(.., has_met).collect();
        let accept = |mut candidate: Candidate| {
            candidate.claim.uncounted = None;
            let known = order.strengthen_claim(&candidate.claim).filter(|known| !known.is_withheld());
            self.accept(id, profile, order, candidate, known)
        };
        met.into_iter().filter_map(accept).collect()
    }

    /// Marks the order's conversion of `offer` as withheld, unless a named proposition or another outcome shows a contact.
    fn withhold(&mut self, id: &ProfileId, profile: &mut Profile, order: &mut OrderFacts, offer: OfferKey) {
        let is_own =
            |outcome: &OutcomeFact| outcome.shown.offer == offer && outcome.order == NonZeroU64::new(order.hash);
        let outcomes = profile.offer_facts().outcomes();
        let Some(index) = outcomes.iter().position(is_own) else { return };
        if outcomes.iter().any(|outcome| is_own(outcome) && (outcome.is_named || outcome.outcome != CONVERSION)) {
            return;
        }

        let OutcomeFact { implied, until, .. } = self.remove_outcome(id, profile, index);
        let units: BTreeMap<_, _> =
            order.units.iter().filter(|unit| unit.offer == offer).map(|unit| (unit.cap, *unit)).collect();
        let count_on = CountEvent::Outcome(CONVERSION);
        let caps =
            units.values().map(|unit| CapTake { cap: unit.cap, account: unit.account, count_on, expires_at: unit.at });

        for report in order.facts.iter_mut().filter(|fact| fact.is_live() && fact.message.refund.is_none()) {
            let Some(claim) = report.claim.as_mut().filter(|claim| claim.shown.offer == offer) else { continue };
            *claim = Claim { uncounted: Some(Uncounted::Holdout), proposition: None, is_over_cap: false, ..*claim };

            order.withheld.push(Candidate {
                claim: *claim,
                caps: caps.clone().chain(implied.iter().flat_map(|implied| implied.caps.clone())).collect(),
                message: report.message.clone(),
                kept_caps: units.values().filter(|unit| unit.is_kept).map(|unit| unit.cap).collect(),
                feeds: report.feeds.iter().chain(implied.iter().flat_map(|implied| &implied.feeds)).cloned().collect(),
                until,
            });
        }
    }

    /// Turns a candidate into a report. `known` is the claim that it repeats.
    fn accept(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        order: &mut OrderFacts,
        candidate: Candidate,
        known: Option<Claim>,
    ) -> Option<(Claim, Micros)> {
        let at = order.arrived_at()?;
        let is_unreported = order.unreported_purchase().is_some();
        let mut claim = Claim { origin: Origin { day: self.day, ..candidate.claim.origin }, ..candidate.claim };
        let offer = claim.shown.offer;

        let mut answer = Responded::default();
        let is_open = known.is_none() || profile.offer_facts().has_order(offer, order.hash);
        if !claim.is_withheld() && is_open && !is_unreported {
            let proposition = profile.offer_facts().proposition_for(candidate.outcome(0, at));
            let proposed = proposition.map(|proposition| proposition.shown.into());
            (claim.shown, claim.inherited) = claim.shown.linked(claim.inherited, proposed);

            // A code may come from a flyer or a friend, so its order implies no impression.
            let mut outcome = candidate.outcome(order.hash, at);
            outcome.shown = claim.shown.at(at);
            outcome.inherited = claim.inherited;
            if !candidate.is_redemption() {
                outcome.implied = Some(Implied::new(claim.origin, &candidate.caps, &candidate.feeds));
            }

            let mut joined = self.add_outcome(id, profile, outcome, &mut answer);
            self.finish_join(profile, &mut joined);
            claim.proposition = joined.proposition;
        }

        let follows_order = candidate.is_redemption();
        let mut message = candidate.message;
        let value = if follows_order { order.balance().amount } else { message.amount };

        // A repeat must keep nothing of a line, which can be corrected or removed.
        let reported_at = if is_unreported {
            message.answerable_until = candidate.until;
            order.repeated_purchase().map_or(self.now(), |purchase| purchase.at)
        } else {
            let report = order.leading_report()?;
            message.take_missing_amount(&report.message);
            report.at
        };

        let occurrence = Occurrence {
            shown: claim.shown,
            outcome: claim.outcome,
            value: value.map(|amount| amount.value),
            follows_order,
        };
        let own_feeds = Vec::from_iter(candidate.feeds.into_iter().filter(|feed| feed.trigger == Trigger::Itself));
        let Plan { mut caps, mut kept_caps, feeds, .. } = self.current_plan(occurrence, &candidate.caps, &own_feeds);
        kept_caps.extend(candidate.kept_caps);
        caps.retain(|planned| !is_unreported || planned.is_of_profile());
        let ordered_at = if is_unreported { at } else { reported_at };
        caps.retain(|planned| planned.counts_order_from(ordered_at, self.now()));

        let mut spend = Micros(0);
        if known.is_some() {
            claim.uncounted.get_or_insert(Uncounted::Repeat);
        } else if !claim.is_withheld() {
            let cost = self.charge_claim(profile, order, (&caps, &kept_caps), &mut claim, &mut answer);
            order.units.extend(cost.units);
            spend = cost.spend;
        }

        let fact = Fact { source: claim.origin.source.into(), at: reported_at, message, claim: Some(claim), feeds };
        if is_unreported {
            order.add_repeat(fact);
        } else {
            order.add(fact);
        }
        Some((claim, spend))
    }

    /// Accepts the mentions of an offer in the orders that have arrived since the customer saw it, at `seen_at`.
    pub(super) fn confirm_mentions(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        offer: OfferKey,
        seen_at: Timestamp,
        is_live: bool,
    ) {
        let history = profile.interactions.as_deref();
        let waiting: Vec<OrderFacts> = history.into_iter().flat_map(|of| of.orders.waiting_since(seen_at)).collect();

        let awaits_offer = |order: &OrderFacts| {
            order.candidates.iter().chain(&order.provisional).any(|known| known.claim.shown.offer == offer)
        };
        for before in waiting.into_iter().filter(awaits_offer) {
            let mut after = before.clone();
            let spend = self.accept_candidates(id, profile, &mut after, is_live.then_some(offer));
            if after != before {
                let history = profile.interactions.get_or_insert_default();
                let records = self.book(history, vec![Change { before: vec![before], after, spend }]);
                self.log_outcomes(id, records, Responded::default());
            }
        }
    }

    /// Withdraws the provisional mentions whose imported contacts are gone. Returns their offers.
    pub(super) fn withdraw_mentions(&mut self, id: &ProfileId, profile: &mut Profile) -> BTreeSet<OfferKey> {
        let mut offers = BTreeSet::new();
        let mut changes = Vec::new();
        let waiting = Vec::from_iter(profile.interactions.get_or_insert_default().orders.waiting_since(Timestamp(0)));
        for before in waiting {
            let at = before.arrived_at().unwrap_or_default();
            let mut after = before.clone();
            let lost =
                Vec::from_iter(after.provisional.extract_if(.., |known| !profile.has_imported_support(known, at)));
            if lost.is_empty() {
                continue;
            }

            for mention in lost {
                offers.insert(mention.claim.shown.offer);
                self.withdraw_mention(id, profile, &mut after, mention);
            }
            changes.push(Change { before: vec![before], after, spend: Vec::new() });
        }

        let records = self.book(profile.interactions.get_or_insert_default(), changes);
        self.log_outcomes(id, records, Responded::default());

        // Without the impression, a holdout may have withheld the offer.
        offers.iter().for_each(|offer| self.confirm_mentions(id, profile, *offer, Timestamp(0), false));
        self.follow_links(id, profile);
        offers
    }

    /// Lets a mention wait again. A redemption of the same offer keeps the conversion, but implies no impression.
    fn withdraw_mention(&mut self, id: &ProfileId, profile: &mut Profile, order: &mut OrderFacts, mention: Candidate) {
        let is_same = |claim: &Claim| claim.subject() == mention.claim.subject();
        // A line always names its offer, and so does its repeat. Any other claim was accepted.
        let is_own = |fact: &Fact| {
            let claim = fact.claim.filter(|claim| is_same(claim) && fact.message.refund.is_none());
            claim.is_some_and(|claim| fact.is_live() || claim.basis != Basis::Named)
        };
        let own = order.facts.iter().filter(|fact| is_own(fact));
        let basis = own.filter_map(|fact| Some(fact.claim?.basis)).min();
        if basis == Some(Basis::Named) {
            return;
        }

        let index = profile.offer_facts().outcomes().position(|known| mention.is_outcome(known, order.hash));
        let removed = index.map(|index| self.remove_outcome(id, profile, index));
        if basis == Some(Basis::Mention) {
            order.facts.retain(|fact| !is_own(fact));
        } else if let Some(mut outcome) = removed {
            outcome.implied = None;
            let mut joined = self.add_outcome(id, profile, outcome, &mut Responded::default());
            self.finish_join(profile, &mut joined);
        }
        order.add_candidate(mention);
    }
}

impl OrderFacts {
    /// Ends the provisional state of each mention that `other`, a merged profile's version of the order, counts without
    /// an import. `facts` must have the outcomes of both profiles, and must not be attributed again yet.
    pub(super) fn confirm_by(&mut self, other: &OrderFacts, facts: &OfferFacts) {
        self.provisional.retain(|mention| {
            let is_same = |claim: &Claim| claim.subject() == mention.claim.subject() && !claim.is_withheld();
            if other.provisional.iter().any(|known| known.claim.subject() == mention.claim.subject()) {
                return true;
            }

            // A redemption hides a mention's basis. But only with a mention can its outcome imply an impression.
            let implying =
                facts.outcomes().iter().filter(|of| mention.is_outcome(of, other.hash) && of.implied.is_some());
            match other.live_claims().filter(is_same).map(|claim| claim.basis).min() {
                Some(Basis::Named | Basis::Mention) => false,
                Some(Basis::Redemption(_)) => implying.count() < 2,
                None => true,
            }
        });
    }

    /// Keeps a mention that only imports support, unless the `known` claim that it repeats has better support.
    fn note_provisional(&mut self, profile: &Profile, mention: &Candidate, known: Option<Claim>) {
        let is_repeat = self.provisional.extract_if(.., |of| of.claim.subject() == mention.claim.subject()).count() > 0;
        let mut outcomes = profile.offer_facts().outcomes().iter();
        let is_only_redeemed = known.is_some_and(|known| matches!(known.basis, Basis::Redemption(_)))
            && outcomes.any(|of| mention.is_outcome(of, self.hash) && of.implied.is_none() && !of.is_named);

        if known.is_none() || is_repeat || is_only_redeemed {
            self.provisional.push(mention.clone());
        }
    }
}

impl Candidate {
    fn was_withheld(&self, profile: &Profile, at: Timestamp) -> bool {
        profile.was_withheld(self.claim.shown.offer, self.message.is_under_global_holdout, at)
    }

    /// Returns true if `known` is this claim's outcome for the order with this hash.
    fn is_outcome(&self, known: &OutcomeFact, order: u64) -> bool {
        (known.shown.offer, known.outcome) == self.claim.subject() && known.order == NonZeroU64::new(order)
    }

    /// Returns the claim as an outcome of the order with this hash. A hash of 0 stands for no order.
    fn outcome(&self, order: u64, at: Timestamp) -> OutcomeFact {
        let mut outcome = OutcomeFact::new(self.claim.shown.at(at), self.claim.outcome, None, self.until);
        outcome.order = NonZeroU64::new(order);
        outcome.inherited = self.claim.inherited;
        outcome.bind(self.claim.origin.source, true);
        outcome
    }
}

impl Profile {
    /// Returns true if a holdout had withheld the offer by time `at`, and the customer had not met it by then.
    /// An offer that `is_under_global_holdout` needs no ghost, because that holdout withholds all such offers.
    pub(crate) fn was_withheld(&self, offer: OfferKey, is_under_global_holdout: bool, at: Timestamp) -> bool {
        let Some(history) = &self.interactions else { return false };
        let ghosts = history.ghosts.iter().filter(|(ghost, _)| ghost.offer == offer).map(|(_, since)| *since);
        let part = history.experiments.participation(ExperimentId::of(GLOBAL_HOLDOUT), at);
        let held_out = part.filter(|part| is_under_global_holdout && part.control && !part.moved);
        let Some(since) = ghosts.chain(held_out.and_then(Participation::began)).find(|since| *since <= at) else {
            return false;
        };

        let facts = self.offer_facts();
        let is_earlier = |seen: &Exposure| seen.offer == offer && seen.at() <= at;
        let is_current = |known: &PropositionFact, at| since < known.shown.at() || known.is_pending(at);
        let is_proposed = facts.propositions().iter().any(|known| is_earlier(&known.shown) && is_current(known, at));

        // An outcome under another id has implied an impression only because that id did not know of the holdout.
        // An order from before the holdout shows no contact either, unless it has joined a proposition.
        let is_guess = |known: &&OutcomeFact| match known.proposition().and_then(|id| facts.proposition(offer, id)) {
            Some(joined) => since <= known.shown.at() && !is_current(joined, known.shown.at()),
            None => since <= known.shown.at() || known.order.is_some(),
        };
        let unnamed = facts.outcomes_of(offer).filter(|known| !known.is_named);
        let implied = unnamed.filter(is_guess).filter_map(OutcomeFact::booked);
        let guessed = implied.filter(|booked| booked.is_in_profile && booked.at <= at).count();

        // So is the impression that an exported order has implied.
        let has_reacted = || {
            history
                .outcomes
                .iter()
                .any(|known| known.offer == offer && known.at <= at && known.is_exported() && !known.withheld)
        };
        let imported = self.guesses().iter().filter(|guess| guess.offer == offer && guess.at <= at && !has_reacted());
        !is_proposed && self.exposures.of_offer(offer).filter(is_earlier).nth(guessed + imported.count()).is_none()
    }

    /// Returns the claims of `order` that an export prints as waiting. It leaves out one that an importer would accept
    /// at once, because an aged outcome no longer shows that the earlier impression was a guess.
    pub fn waiting_claims<'a>(&'a self, order: &'a OrderFacts) -> impl Iterator<Item = &'a Candidate> {
        let has_contact = |waiting: &Candidate, at| self.knows(waiting.outcome(0, at), Trust::Key);
        order.waiting_claims().filter(move |waiting| {
            !order.arrived_at().is_some_and(|at| !waiting.is_redemption() && has_contact(waiting, at))
        })
    }

    /// Returns true if a server makes the claim, and imported history shows a contact with its offer by time `at`.
    /// O(orders + outcomes).
    fn has_imported_support(&self, candidate: &Candidate, at: Timestamp) -> bool {
        let Claim { shown: Dimensions { offer, .. }, origin, .. } = candidate.claim;
        let Some(history) = self.interactions.as_ref().filter(|_| origin.source == Trust::Key) else { return false };
        let outcomes =
            || history.outcomes.iter().filter(|known| known.offer == offer && known.at <= at && !known.withheld);

        // An imported outcome with an `id` is stored as an order without one.
        let is_contact = |report: &Fact| {
            report.at <= at && report.claim.is_some_and(|claim| claim.shown.offer == offer && !claim.is_withheld())
        };
        let has_identified =
            || history.orders.iter().any(|order| order.id.is_empty() && order.reports().any(is_contact));

        self.has_imported_impression(offer, at)
            || outcomes().any(OutcomeRecord::is_exported)
            || outcomes().next().is_some() && has_identified()
    }

    /// Returns true if an imported impression of the offer came by time `at`. A guess of the exporter does not count.
    pub(super) fn has_imported_impression(&self, offer: OfferKey, at: Timestamp) -> bool {
        let is_guess =
            |seen: Exposure| self.guesses().iter().any(|guess| (guess.offer, guess.at) == (offer, seen.at()));
        self.exposures.of_offer(offer).any(|seen| seen.is_imported() && seen.at() <= at && !is_guess(seen))
    }

    /// Returns true if live facts show a contact with the offer before the `outcome`. A page's own view proves nothing, so its
    /// claim needs a proposition.
    pub(super) fn knows(&self, outcome: OutcomeFact, trust: Trust) -> bool {
        let offer = outcome.shown.offer;
        let at = outcome.shown.at();
        let facts = self.offer_facts();

        // The impression that another order has implied is only a guess.
        let of_orders = facts.outcomes_of(offer).filter(|known| known.order.is_some());
        let guessed: BTreeSet<Timestamp> = of_orders.filter_map(|known| Some(known.booked()?.at)).collect();
        let is_earlier = |seen: &Exposure| seen.offer == offer && seen.at() <= at;
        let has_met = self
            .exposures
            .of_offer(offer)
            .any(|seen| is_earlier(&seen) && !seen.is_imported() && !guessed.contains(&seen.at()))
            || facts.outcomes().iter().any(|known| known.order.is_none() && is_earlier(&known.shown));

        trust == Trust::Key && has_met
            || self.was_withheld(offer, false, at)
            || facts.proposition_for(outcome).is_some()
    }
}
