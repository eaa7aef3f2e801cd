//! Keeps links, implied impressions and withheld outcomes equal to the attribution of the facts (docs/adr/0079).

pub(super) mod places;
mod waiting;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{CapKey, Micros, OfferKey, OutcomeKey};
use crate::profile::apply::Responded;
use crate::profile::apply::booking::Change;
use crate::profile::apply::draft::Draft;
use crate::profile::command::planning::{Occurrence, Plan};
use crate::profile::command::trust::Trust;
use crate::profile::command::{CapTake, CountEvent, Holdouts, TakeAccount};
use crate::profile::ledger::attribution::{Link, attribute};
use crate::profile::ledger::offer_facts::{Booked, Implied, OutcomeFact, OwnCount, PropositionId};
use crate::profile::records::{Dimensions, LoggedOutcome, Origin, OutcomeKind, RecordBody, Uncounted};
use crate::profile::state::metrics::Feed;
use crate::profile::state::{Exposure, InteractionHistory, Profile, Reservation};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

/// A unit of a global cap that a withdrawn impression has freed. The next impression takes it over, because a returned
/// unit goes back to the pool, and the shard may have no other.
pub(super) struct Spare {
    pub(super) cap: CapKey,
    pub(super) account: TakeAccount,
    spent_at: Timestamp,
}

/// The effect of a new outcome on the attribution of its offer. The caller must hand it to [`Draft::finish_join`].
#[derive(Default)]
pub(super) struct Joined {
    /// The proposition that the outcome has named or joined.
    pub(super) proposition: Option<PropositionId>,
    /// The proposition that has its first impression now. It can be another one, if an earlier impression has moved on.
    pub(super) newly_shown: Option<PropositionId>,
    /// The impression that the outcome confirms, with its metrics, if another outcome of its proposition has implied one.
    pub(super) confirmed: Option<(Exposure, Arc<Implied>)>,
    /// True if the outcome has implied an impression.
    pub(super) has_implied: bool,
    /// The units that a new impression may take over. [`Draft::finish_join`] returns the rest.
    pub(super) spare: Vec<Spare>,
    /// The reservations of the propositions that have lost their impression, which [`Draft::finish_join`] renews.
    missing: Vec<Reservation>,
}

/// The outcome types that each proposition has, with the place of one such outcome. They are the training labels.
type Labels = BTreeMap<(PropositionId, OutcomeKey), Exposure>;

impl<L: StateReader> Draft<'_, L> {
    /// Adds an outcome to the facts, and books what that changes for the other outcomes of its offer. The caller counts
    /// and logs the outcome itself. `answer` gets the flags of an implied impression.
    pub(super) fn add_outcome(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        outcome: OutcomeFact,
        answer: &mut Responded,
    ) -> Joined {
        let offer = outcome.shown.offer;
        let facts = &mut profile.interactions.get_or_insert_default().offers;
        let before = labels(facts.outcomes_of(offer));
        let own = facts.add_outcome(outcome);
        self.relink(id, profile, offer, (before, Some(own)), answer)
    }

    /// Removes an outcome with its implied impression, and books what that changes for the other outcomes of its offer.
    pub(super) fn remove_outcome(&mut self, id: &ProfileId, profile: &mut Profile, index: usize) -> OutcomeFact {
        let mut outcome = profile.offer_facts().outcomes()[index].clone();
        let offer = outcome.shown.offer;
        let before = labels(profile.offer_facts().outcomes_of(offer));

        let mut spare = Vec::new();
        self.withdraw(id, profile, &mut outcome, &mut spare);
        self.return_spare(spare);

        profile.interactions.get_or_insert_default().offers.outcomes.replace(vec![(index, None)]);
        let mut joined = self.relink(id, profile, offer, (before, None), &mut Responded::default());
        self.finish_join(profile, &mut joined);
        outcome
    }

    /// Attributes the outcomes of each offer again, after a merge. O(offers · facts).
    pub(super) fn relink_all(&mut self, id: &ProfileId, profile: &mut Profile) {
        // Outcomes that name their proposition can meet only the other profile's orders.
        let movable = profile.offer_facts().outcomes().iter().filter(|of| !of.is_named || of.order.is_some());
        let offers: BTreeSet<OfferKey> = movable.map(|outcome| outcome.shown.offer).collect();

        for offer in offers {
            let before = labels(profile.offer_facts().outcomes_of(offer));
            let mut joined = self.relink(id, profile, offer, (before, None), &mut Responded::default());

            // The other profile has counted these impressions already.
            let after = labels(profile.offer_facts().outcomes_of(offer));
            let is_shown = |held: &Reservation| {
                held.count_on == CountEvent::Impression && after.contains_key(&((held.decision, held.rank), IMPRESSION))
            };
            for held in profile.interactions.get_or_insert_default().reservations.take(is_shown) {
                self.give_back(held.account);
            }
            self.pass_spare_on(id, profile, offer, &mut joined);
            self.finish_join(profile, &mut joined);
        }
    }

    /// Books the difference between the stored links and the attribution. `own` is the index of a new outcome.
    fn relink(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        offer: OfferKey,
        (before, own): (Labels, Option<usize>),
        answer: &mut Responded,
    ) -> Joined {
        let links = attribute(profile.offer_facts(), offer, &profile.exposures);
        let missing = self.swap_reservations(profile, &links);

        let stored = profile.offer_facts().outcomes();
        let own_link = links.iter().find(|link| Some(link.index) == own);
        let own_type = own.map(|own| stored[own].outcome);
        let mut joined =
            Joined { proposition: own_link.and_then(|link| link.proposition), missing, ..Joined::default() };
        let is_final = own.is_some_and(|own| stored[own].is_named && stored[own].outcome == IMPRESSION);

        let is_stale = |link: &&Link| {
            let outcome = &stored[link.index];
            link.proposition != outcome.proposition() || link.implies_impression || outcome.booked().is_some()
        };
        let mut changed: Vec<_> =
            links.iter().filter(is_stale).map(|link| (link, stored[link.index].clone())).collect();

        let has_moved = |link: &&Link| link.is_superseded || link.proposition != stored[link.index].proposition();
        let moved = links.iter().filter(has_moved).filter(|link| link.is_superseded || Some(link.index) != own);
        self.moved_orders.extend(moved.filter_map(|link| stored[link.index].order).map(NonZeroU64::get));

        // Withdrawals come first, so that their units are free for the new impressions.
        changed.sort_by_key(|(link, _)| link.implies_impression);
        let mut logged = BTreeSet::from_iter(joined.proposition.zip(own_type));
        for (link, outcome) in &mut changed {
            if Some(link.index) != own && link.proposition != outcome.proposition() {
                self.move_revenue(id, outcome, link.proposition);
            }

            let is_confirmed = own_type == Some(IMPRESSION)
                && joined.proposition.is_some()
                && outcome.booked().is_some()
                && outcome.proposition() == joined.proposition;
            if is_confirmed {
                let seen = outcome.booked().map(|booked| outcome.shown.moved_to(booked.at));
                joined.confirmed = seen.zip(outcome.implied.clone());
                outcome.set_booked(None);
            }

            self.withdraw_stale(id, profile, outcome, link, &mut joined.spare);
            if Some(link.index) != own && link.proposition != outcome.proposition() {
                self.move_outcome(id, profile, outcome, link.proposition);
                if let (None, Some(first)) = (outcome.proposition(), link.proposition) {
                    self.join_late(id, profile, outcome, (first, &links));
                }
            }
            outcome.link(link.proposition);

            if link.implies_impression && self.count_implied(id, profile, outcome, (&mut joined.spare, answer)) {
                logged.extend(link.proposition.map(|proposition| (proposition, IMPRESSION)));
                joined.has_implied |= Some(link.index) == own;
            }
        }

        let history = profile.interactions.get_or_insert_default();
        let facts = &mut history.offers;
        changed.retain(|(link, outcome)| !link.is_superseded && facts.outcomes[link.index] != *outcome);
        let updates = changed.into_iter().map(|(link, outcome)| (link.index, Some(outcome)));
        let removals = links.iter().filter(|link| link.is_superseded).map(|link| (link.index, None));
        facts.outcomes.replace(updates.chain(removals).collect());

        let after = labels(facts.outcomes_of(offer));
        let has_label = |id| after.range((id, OutcomeKey(0))..=(id, OutcomeKey(u16::MAX))).next().is_some();
        facts.mark_joined(offer, has_label);
        history.update_policy_holds(&before, &after, joined.proposition.filter(|_| is_final));

        let gained = || after.iter().filter(|(label, _)| !before.contains_key(label));
        joined.newly_shown = gained().find(|((_, outcome), _)| *outcome == IMPRESSION).map(|((shown, _), _)| *shown);

        let lost = before.iter().filter(|(label, _)| !after.contains_key(label));
        self.log_labels(id, lost, OutcomeKind::Unlinked);
        self.log_labels(id, gained().filter(|(label, _)| !logged.contains(label)), OutcomeKind::Linked);
        joined
    }

    /// Moves the revenue of an outcome without an order to its new proposition.
    fn move_revenue(&mut self, id: &ProfileId, outcome: &OutcomeFact, to: Option<PropositionId>) {
        let Some(implied) = outcome.implied.as_ref().filter(|implied| implied.revenue.0 != 0) else { return };

        let changes = [(outcome.proposition(), Micros(implied.revenue.0.saturating_neg())), (to, implied.revenue)];
        let records = changes.map(|(proposition, revenue)| {
            let record = LoggedOutcome::new(implied.origin, OutcomeKind::Correction, outcome.shown.into(), proposition);
            LoggedOutcome { day: self.day, revenue, ..record }
        });
        self.log_outcomes(id, records.into(), Responded::default());
    }

    /// Moves the claims of the orders whose links have changed, so that their place, revenue and refunds follow the label.
    pub(super) fn follow_links(&mut self, id: &ProfileId, profile: &mut Profile) {
        self.drop_passing_unlinks(profile);

        let mut changes = Vec::new();
        for hash in std::mem::take(&mut self.moved_orders) {
            let Some(before) = profile.order(hash) else { continue };
            let mut after = before.clone();
            for (index, report) in before.facts.iter().enumerate() {
                let is_live_report = report.is_live() && report.message.refund.is_none();
                let Some(claim) = report.claim.filter(|claim| is_live_report && !claim.is_withheld()) else { continue };

                let is_own = |own: &&OutcomeFact| {
                    own.order == NonZeroU64::new(before.hash) && (own.shown.offer, own.outcome) == claim.subject()
                };
                let link = profile.offer_facts().outcomes().iter().find(is_own).map(OutcomeFact::proposition);
                let Some(link) = link else { continue };
                self.move_claim(id, profile, (&mut after, index), link);
                if let (None, Some(first)) = (claim.proposition, link) {
                    self.join_claim_late(profile, (&mut after, index), first);
                }
            }

            if after != before {
                changes.push(Change { before: vec![before], after, spend: Vec::new() });
            }
        }

        if !changes.is_empty() {
            let records = self.book(profile.interactions.get_or_insert_default(), changes);
            self.log_outcomes(id, records, Responded::default());
        }
    }

    /// Drops the command's `unlinked` records of labels that it has restored since. Readers cannot order the records of one instant.
    fn drop_passing_unlinks(&mut self, profile: &Profile) {
        let current = LazyCell::new(|| labels(profile.offer_facts().outcomes().iter()));
        self.writes.records.retain(|record| {
            let RecordBody::Outcome(logged) = &record.body else { return true };
            let OutcomeKind::Unlinked(outcome) = logged.kind else { return true };
            logged.proposition.is_none_or(|proposition| !current.contains_key(&(proposition, outcome)))
        });
    }

    fn log_labels<'l>(
        &mut self,
        id: &ProfileId,
        labels: impl Iterator<Item = (&'l (PropositionId, OutcomeKey), &'l Exposure)>,
        kind: fn(OutcomeKey) -> OutcomeKind,
    ) {
        for (&(proposition, outcome), shown) in labels {
            let record = LoggedOutcome::new(self.origin(), kind(outcome), Dimensions::from(*shown), Some(proposition));
            self.log_outcomes(id, vec![record], Responded::default());
        }
    }

    /// Withdraws an outcome's implied impression, unless it can stay as it is under the new `link`.
    fn withdraw_stale(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        outcome: &mut OutcomeFact,
        link: &Link,
        spare: &mut Vec<Spare>,
    ) {
        let is_in_profile = profile.counts_implied(outcome.shown.offer, link.proposition);

        // An impression that moves to a proposition with reservations is counted again, so that it uses them.
        let has_units = |history: &InteractionHistory| {
            history.reservations.iter().any(|held| held.awaits_impression_of(link.proposition))
        };
        let finds_units =
            link.proposition != outcome.proposition() && profile.interactions.as_deref().is_some_and(has_units);

        let stays =
            |booked: &Booked| link.implies_impression && !finds_units && (booked.is_in_profile || !is_in_profile);
        if !outcome.booked().is_none_or(stays) {
            self.withdraw(id, profile, outcome, spare);
        } else if !is_in_profile {
            profile.uncount_implied(outcome, self.now());
        }
    }

    /// Counts the impression that an outcome implies. Returns false if it counts already.
    fn count_implied(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        outcome: &mut OutcomeFact,
        (spare, answer): (&mut Vec<Spare>, &mut Responded),
    ) -> bool {
        let shown = outcome.shown;
        let proposition = outcome.proposition();
        let implied = outcome.implied.as_mut().filter(|implied| implied.booked.is_none());
        let Some(implied) = implied.map(Arc::make_mut) else { return false };

        let plan = self.current_plan(Occurrence::new(shown.into(), IMPRESSION, None), &implied.caps, &implied.feeds);
        implied.caps.clone_from(&plan.caps);
        implied.feeds = plan.feeds;

        let is_in_profile = profile.counts_implied(shown.offer, proposition);
        let mut caps = plan.caps;
        caps.retain(|unit| is_in_profile || matches!(unit.account, TakeAccount::Global { .. }));

        let subject = (shown.offer, proposition, CountEvent::Impression);
        let (charge, units) = self.use_cap_units(profile, &caps, subject, spare, answer);
        if is_in_profile {
            profile.expose(shown.moved_to(self.now()));
            let metrics = &mut profile.interactions.get_or_insert_default().metrics;
            implied.feeds.iter().for_each(|feed| metrics.feed(feed, self.now()));
        }
        implied.booked = Some(Booked { is_in_profile, ..charge.booked(self.now(), units) });

        let origin = implied.origin;
        let record = charge.on(self.implied_record(outcome, origin, OutcomeKind::Reported(IMPRESSION)));
        let flags = record.flags;
        self.log_outcomes(id, vec![record], flags);
        true
    }

    /// Undoes an implied impression. The units of global caps go to `spare`, unless their period has ended.
    fn withdraw(&mut self, id: &ProfileId, profile: &mut Profile, outcome: &mut OutcomeFact, spare: &mut Vec<Spare>) {
        let now = self.now();
        profile.uncount_implied(outcome, now);
        let Some(implied) = outcome.implied.clone() else { return };
        let Some(booked) = &implied.booked else { return };

        let mut spend = 0_i64;
        for &(cap, account) in &booked.units {
            let TakeAccount::Global { account: id, amount } = account else { continue };
            let counting = self.reader().account(self.account_counting(id, booked.at));
            if counting.is_some_and(|held| held.span().contains(now) && held.span().contains(booked.at)) {
                spend = spend.saturating_sub(account.spend().0);
                spare.push(Spare { cap, account, spent_at: booked.at });
            } else {
                let amount = self.refund_units(id, amount, booked.at);
                spend = spend.saturating_sub(TakeAccount::Global { account: id, amount }.spend().0);
            }
        }

        if booked.uncounted.is_none() {
            let record = self.implied_record(outcome, implied.origin, OutcomeKind::WithdrawnImpression);
            self.log_outcomes(id, vec![LoggedOutcome { spend: Micros(spend), ..record }], Responded::default());
        }
        outcome.set_booked(None);
    }

    fn implied_record(&self, outcome: &OutcomeFact, origin: Origin, kind: OutcomeKind) -> LoggedOutcome {
        let record = LoggedOutcome::new(origin, kind, outcome.shown.into(), outcome.proposition());
        LoggedOutcome { day: self.day, is_implied: true, ..record }
    }

    /// Returns the units that no impression has taken over.
    fn return_spare(&mut self, spare: Vec<Spare>) {
        for unit in spare {
            if let TakeAccount::Global { account, amount } = unit.account {
                self.refund_units(account, amount, unit.spent_at);
            }
        }
    }

    /// Returns the caps and the metrics that count a stored fact now. Unless the command has them, they are those that the
    /// fact has stored, which the leader then compares with the catalog.
    pub(super) fn current_plan(&mut self, occurrence: Occurrence, caps: &[CapTake], feeds: &[Feed]) -> Plan {
        if let Some(plan) = self.plans.get(&occurrence) {
            return plan.clone();
        }

        let of_event = caps.iter().filter(|unit| unit.count_on == occurrence.event());
        let caps = of_event.map(|unit| self.in_current_period(*unit)).collect();
        let assumed = Plan { occurrence, caps, kept_caps: Vec::new(), feeds: feeds.to_vec() };
        self.writes.assumed_plans.push(assumed.clone());
        assumed
    }

    /// Moves a unit that was planned earlier to its global cap's current account.
    fn in_current_period(&self, unit: CapTake) -> CapTake {
        let TakeAccount::Global { account, amount } = unit.account else { return unit };
        let current = self.reader().current_account(account.tenant, unit.cap, self.now());
        let account = current.map_or(account, |(current, _)| current);
        CapTake { account: TakeAccount::Global { account, amount }, ..unit }
    }
}

impl<L: StateReader> Draft<'_, L> {
    /// Withdraws the outcomes that the facts of both profiles show as withheld, and counts those whose offer the customer
    /// had met. Metrics and experiments count an outcome without an order either way.
    /// O(outcomes · facts) in a profile with a holdout.
    pub(super) fn review_outcomes(&mut self, id: &ProfileId, profile: &mut Profile) {
        let is_wrong = |profile: &Profile| profile.offer_facts().outcomes().position(|of| profile.withholds(of));
        while let Some(index) = is_wrong(profile) {
            self.withhold_outcome(id, profile, index);
        }

        let (met, still_withheld): (Vec<_>, Vec<_>) =
            profile.offer_facts().withheld.iter().cloned().partition(|outcome| profile.had_met(outcome));
        profile.interactions.get_or_insert_default().offers.withheld = still_withheld.into();
        for outcome in met {
            self.count_withheld(id, profile, outcome);
        }
    }

    fn withhold_outcome(&mut self, id: &ProfileId, profile: &mut Profile, index: usize) {
        let mut outcome = self.remove_outcome(id, profile, index);
        let history = profile.interactions.get_or_insert_default();

        if let Some(mut own) = outcome.own_count()
            && let Some(booked) = own.booked.take()
        {
            outcome.set_own_count(&own);
            let returned =
                booked.units.iter().map(|(cap, account)| self.return_unit(history, *cap, *account, booked.at));
            let spend = Micros(returned.fold(0, |sum: i64, money| sum.saturating_sub(money.0)));
            if booked.uncounted.is_none() {
                self.log_withdrawal(id, &outcome, spend);
            }
        }

        history.mark_outcome(&outcome, true, false);
        self.move_outcome(id, profile, &mut outcome, None);
        outcome.link(None);
        profile.interactions.get_or_insert_default().offers.withheld.push(outcome);
    }

    fn log_withdrawal(&mut self, id: &ProfileId, outcome: &OutcomeFact, spend: Micros) {
        let kind = OutcomeKind::withdrawal_of(outcome.outcome);
        let Some(counted) = self.record_of(outcome) else { return };

        let withdrawal =
            LoggedOutcome { kind, revenue: Micros(counted.revenue.0.saturating_neg()), spend, ..counted.clone() };
        let withheld =
            LoggedOutcome { proposition: None, uncounted: Some(Uncounted::Holdout), revenue: Micros(0), ..counted };
        self.log_outcomes(id, vec![withdrawal, withheld], Responded::default());
    }

    fn count_withheld(&mut self, id: &ProfileId, profile: &mut Profile, mut outcome: OutcomeFact) {
        let Some(review) = outcome.review().cloned() else { return };
        let proposition = profile.offer_facts().proposition_for(outcome.clone());
        self.move_outcome(id, profile, &mut outcome, proposition.map(|proposition| proposition.id()));

        let mut answer = Responded::default();
        let mut joined = self.add_outcome(id, profile, outcome.clone(), &mut answer);
        outcome.link(joined.proposition);
        self.finish_join(profile, &mut joined);

        let Some(own) = outcome.own_count() else { return };
        let occurrence = Occurrence::new(outcome.shown.into(), outcome.outcome, own.value);
        let caps = self.current_plan(occurrence, &review.caps, &own.feeds).caps;
        let subject = (outcome.shown.offer, joined.proposition, occurrence.event());
        let (charge, units) = self.use_cap_units(profile, &caps, subject, &mut Vec::new(), &mut answer);
        profile.book_new_outcome(own.origin, Some(charge.booked(self.now(), units)));

        let history = profile.interactions.get_or_insert_default();
        history.mark_outcome(&outcome, false, answer.over_cap);
        if review.is_positive {
            history.note_positive(outcome.shown.offer, outcome.shown.at());
        }

        let record = self.record_of(&outcome).map(|record| charge.on(record));
        self.log_outcomes(id, Vec::from_iter(record), answer);
    }

    /// Returns the record that counts the outcome today.
    fn record_of(&self, outcome: &OutcomeFact) -> Option<LoggedOutcome> {
        let implied = outcome.implied.as_ref()?;
        let kind = OutcomeKind::Reported(outcome.outcome);
        let record = LoggedOutcome::new(implied.origin, kind, outcome.shown.into(), outcome.proposition());
        Some(LoggedOutcome { day: self.day, revenue: implied.revenue, ..record })
    }
}

impl Profile {
    /// Notes the report row and the cost of the unnamed outcome that was just added, which is the only one that lacks them.
    pub(super) fn book_new_outcome(&mut self, origin: Origin, booked: Option<Booked>) {
        let outcomes = &mut self.interactions.get_or_insert_default().offers.outcomes;
        let newest_first = (0..outcomes.len()).rev().zip(outcomes.iter().rev());
        let unbooked = newest_first
            .filter_map(|(index, outcome)| Some((index, outcome.own_count()?)))
            .find(|(_, own)| own.booked.is_none());
        if let Some((index, own)) = unbooked {
            outcomes.update(index, |outcome| outcome.set_own_count(&OwnCount { origin, booked, ..own }));
        }
    }

    /// Returns false if an imported impression replaces the one that an outcome with this link implies.
    fn counts_implied(&self, offer: OfferKey, link: Option<PropositionId>) -> bool {
        link.is_some() || !self.has_imported(offer)
    }

    fn has_imported(&self, offer: OfferKey) -> bool {
        self.exposures.kinds().any(|kind| kind.last.offer == offer && kind.last.is_imported())
    }

    /// Returns true if a holdout had withheld the offer of an outcome that a merge may review.
    fn withholds(&self, outcome: &OutcomeFact) -> bool {
        outcome.review().is_some_and(|review| {
            self.was_withheld(outcome.shown.offer, review.holdouts == Holdouts::All, outcome.shown.at())
        })
    }

    /// Returns true if the facts show a contact with the offer before a withheld outcome.
    fn had_met(&self, outcome: &OutcomeFact) -> bool {
        let Some(source) = outcome.implied.as_ref().map(|implied| implied.origin.source) else { return false };
        let is_imported =
            || source == Trust::Key && self.has_imported_impression(outcome.shown.offer, outcome.shown.at());
        !self.withholds(outcome) && (self.knows(outcome.clone(), source) || is_imported())
    }
}

impl InteractionHistory {
    /// Changes the flags of the outcome's entry in the history.
    fn mark_outcome(&mut self, outcome: &OutcomeFact, withheld: bool, over_cap: bool) {
        let identity = (outcome.shown.at(), outcome.shown.offer, outcome.outcome);
        let mut alike = self.outcomes.iter_mut().filter(|known| (known.at, known.offer, known.outcome) == identity);
        if let Some(record) = alike.find(|known| !known.has_order && !known.repeat && known.withheld != withheld) {
            record.withheld = withheld;
            record.over_cap = over_cap;
        }
    }
}

impl Reservation {
    fn awaits_impression_of(&self, proposition: Option<PropositionId>) -> bool {
        self.count_on == CountEvent::Impression && Some((self.decision, self.rank)) == proposition
    }
}

impl OutcomeFact {
    fn set_booked(&mut self, booked: Option<Booked>) {
        if let Some(implied) = &mut self.implied {
            Arc::make_mut(implied).booked = booked;
        }
    }
}

impl Profile {
    /// Takes an outcome's implied impression out of the history, the metrics and the profile caps.
    fn uncount_implied(&mut self, outcome: &mut OutcomeFact, now: Timestamp) {
        let Some(implied) = outcome.implied.as_mut().map(Arc::make_mut) else { return };
        let Some(booked) = implied.booked.as_mut().filter(|booked| booked.is_in_profile) else { return };
        booked.is_in_profile = false;
        self.retract_exposure(outcome.shown.moved_to(booked.at));

        let history = self.interactions.get_or_insert_default();
        for feed in implied.feeds.iter().filter(|feed| feed.window.contains(booked.at, now)) {
            history.metrics.retract(feed, booked.at);
        }
        for (cap, _) in booked.units.extract_if(.., |(_, account)| matches!(account, TakeAccount::Profile { .. })) {
            history.uncount_use(cap, booked.at);
        }
    }

    /// Lets an imported impression replace the one that an outcome without a proposition has implied. Reports and budgets
    /// see no imported history, so they keep the implied one.
    pub(super) fn replace_implied(&mut self, offer: OfferKey, now: Timestamp) {
        let is_replaced = |outcome: &OutcomeFact| {
            outcome.shown.offer == offer
                && outcome.proposition().is_none()
                && outcome.booked().is_some_and(|booked| booked.is_in_profile)
        };
        let Some(index) = self.offer_facts().outcomes().position(is_replaced) else { return };

        let mut outcome = self.offer_facts().outcomes()[index].clone();
        self.uncount_implied(&mut outcome, now);
        self.interactions.get_or_insert_default().offers.outcomes.update(index, |stored| *stored = outcome);
    }

    /// Undoes [`Profile::replace_implied`], once the offer has no imported impression left.
    pub(super) fn restore_implied(&mut self, offer: OfferKey, now: Timestamp) {
        let is_replaced = |outcome: &OutcomeFact| {
            outcome.shown.offer == offer && outcome.booked().is_some_and(|booked| !booked.is_in_profile)
        };
        let Some(index) = self.offer_facts().outcomes().position(is_replaced) else { return };
        if self.has_imported(offer) {
            return;
        }

        let mut outcome = self.offer_facts().outcomes()[index].clone();
        let Some(Implied { caps, feeds, booked: Some(booked), .. }) = outcome.implied.as_mut().map(Arc::make_mut)
        else {
            return;
        };
        booked.is_in_profile = true;
        self.expose(outcome.shown.moved_to(booked.at));

        let history = self.interactions.get_or_insert_default();
        for feed in feeds.iter().filter(|feed| feed.window.contains(booked.at, now)) {
            history.metrics.feed(feed, booked.at);
        }
        for unit in caps.iter().filter(|unit| unit.count_on == CountEvent::Impression) {
            if let TakeAccount::Profile { window, .. } = unit.account
                && window.still_counts(booked.at, now)
                && history.can_count(unit.cap, window)
            {
                history.count_use(unit.cap, window, booked.at);
                booked.units.push((unit.cap, unit.account));
            }
        }
        history.offers.outcomes.update(index, |stored| *stored = outcome);
    }
}

fn labels<'a>(outcomes: impl Iterator<Item = &'a OutcomeFact>) -> Labels {
    let mut labels = Labels::new();
    for outcome in outcomes {
        let Some(proposition) = outcome.proposition() else { continue };
        labels.insert((proposition, outcome.outcome), outcome.shown);
        if outcome.shows_offer() {
            labels.insert((proposition, IMPRESSION), outcome.shown);
        }
    }
    labels
}
