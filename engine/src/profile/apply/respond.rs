//! Records the outcome of an offer (`respond`).

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use crate::budget::message::AccountId;
use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{CapKey, Micros, OfferKey};
use crate::model::settings::Sentiment;
use crate::profile::apply::draft::{Charge, Draft};
use crate::profile::apply::fact_quota::Write;
use crate::profile::apply::linking::places::Move;
use crate::profile::apply::linking::{Joined, Spare};
use crate::profile::apply::{Outcome, Refusal, Responded};
use crate::profile::command::planning::Occurrence;
use crate::profile::command::trust::Trust;
use crate::profile::command::{CapTake, CountEvent, Respond, TakeAccount};
use crate::profile::ledger::facts::Claim;
use crate::profile::ledger::offer_facts::{
    Evidence, Implied, OutcomeFact, OwnCount, PropositionFact, PropositionId, Review,
};
use crate::profile::ledger::record_keys::{KeyedCall, Mark, OrderRole, PAGE_DELAY_MAX_MS, SAME_CALL_MS};
use crate::profile::records::{Dimensions, LoggedOutcome, Origin, OutcomeKind, RecordBody, Uncounted};
use crate::profile::state::metrics::{Feed, Trigger};
use crate::profile::state::{Exposure, InteractionHistory, OutcomeRecord, Profile, Reservation};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::key_table::KeyKind;
use crate::profile::tallies::evidence::Observation;
use crate::profile::tallies::experiments::{Experiments, Heard};
use crate::time::{Day, Timestamp};

/// The caps that have counted an outcome, each with the account of its unit.
pub(super) type Taken = Vec<(CapKey, TakeAccount)>;

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn respond(&mut self, respond: &Respond) -> Result<Outcome, Refusal> {
        if respond.proposition.is_some_and(|(_, rank)| rank == 0) {
            return Err(Refusal::Malformed("the rank of a proposition must be 1 or greater".to_owned()));
        }

        let id = ProfileId { tenant: respond.tenant.clone(), customer: respond.customer.clone() };
        if let Some(first) = self.first_answer(KeyKind::Outcome, &id, &respond.idempotency)? {
            return Ok(Outcome::Responded(first));
        }

        let mut profile = self.open_active(&id)?;
        if let Some((key, at)) = respond.record_key.zip(respond.client_time).filter(|_| respond.opt_out.is_none()) {
            profile.check_backdated_call(key, respond.order.as_deref(), at, self.now())?;
        }

        let is_unknown =
            |named: &PropositionFact| profile.offer_facts().proposition(respond.offer, named.id()).is_none();
        let brought = respond.named_proposition(self.now()).filter(is_unknown);

        let responded = match respond.order.as_deref() {
            Some(order) => self.record_order(&id, &mut profile, respond, order)?,
            None if respond.opt_out.is_some() && !self.has_room(&profile, Write::Reversal) => {
                self.log_only(&id, respond)
            }
            None if profile.has_forgotten_line(respond.record_key, self.now(), self.trust) => {
                Responded { duplicate: true, ..Responded::default() }
            }
            None => self.record(&id, &mut profile, respond)?,
        };

        // Orders may have waited for a decision that was not stored.
        if let Some(proposition) = brought {
            self.confirm_mentions(&id, &mut profile, respond.offer, proposition.shown.at(), false);
        }
        self.follow_links(&id, &mut profile);

        if let Some(opt_out) = respond.opt_out {
            profile.interactions.get_or_insert_default().bar(opt_out);
        }

        self.keep_answer(KeyKind::Outcome, &id, &respond.idempotency, responded);
        self.store_profile(id, profile);
        Ok(Outcome::Responded(responded))
    }

    /// Logs an outcome without adding it to the facts, because its opt-out must hold even in a full profile.
    fn log_only(&mut self, id: &ProfileId, respond: &Respond) -> Responded {
        self.log(id, RecordBody::Outcome(Box::new(respond.logged(self.origin()))));
        Responded::default()
    }

    /// Counts an outcome without an order, and adds it to the history.
    fn record(&mut self, id: &ProfileId, profile: &mut Profile, respond: &Respond) -> Result<Responded, Refusal> {
        let now = self.now();
        let repeat = is_repeat(profile, respond) || self.is_repeated_by_page(profile, respond);
        let mut answer = Responded { repeat, ..Responded::default() };

        // A page can repeat an outcome at will, so experiments hear it once for each offer and day.
        // A server can repeat a page's pixel whose key had no room.
        let is_heard = match respond.provenance.trust {
            Trust::Key => !(repeat && respond.has_event_token),
            Trust::Token(_) | Trust::Anonymous(_) => respond.is_first_of_day(profile, now),
        };

        // A page's repeats must take no room. The line comes out first, so that the call gets its cap units.
        let has_key = !repeat || self.trust == Trust::Key;
        let trust = self.trust;
        let call_at = |at| respond.keyed_call(at, trust).filter(|_| has_key);
        self.withdraw_lines_of(profile, call_at(now).as_ref())?;

        // A repeat, and a view that confirms an implied impression, belong to an earlier record.
        let mut recorded_at = now;
        if repeat {
            let first = named_outcomes(profile, respond).find(|known| known.outcome == respond.outcome);
            recorded_at = first.map_or(now, |first| first.shown.at());
        }

        let mut logged = respond.logged(self.origin());
        let mut charge = Charge::default();
        if !repeat && !respond.withheld {
            // This comes first, so that a view gets the units of the guess that it replaces.
            self.replace_guess(profile, respond);

            let joined = self.join(id, profile, respond, now, &mut answer)?;
            logged.proposition = joined.proposition;
            answer.repeat = joined.confirmed.is_some();
            recorded_at = joined.confirmed.as_ref().map_or(now, |(implied, _)| implied.at());
            charge = self.count(id, profile, respond, joined, &mut answer);
        } else if repeat && respond.outcome == IMPRESSION && respond.value.is_some() {
            profile.confirm_decisions_impression(respond, now);
        } else if !repeat && respond.holdouts.is_some() {
            let fact = respond.implying_fact(self.origin(), now);
            profile.interactions.get_or_insert_default().offers.withheld.push(fact);
        }

        profile.interactions.get_or_insert_default().note_call(call_at(recorded_at));

        if respond.is_bare_opt_out {
            logged.uncounted = Some(Uncounted::Ignored);
        } else if respond.withheld || answer.repeat {
            logged.uncounted = Some(if respond.withheld { Uncounted::Holdout } else { Uncounted::Repeat });
        } else {
            logged.revenue = respond.revenue();
        }
        self.log(id, RecordBody::Outcome(Box::new(LoggedOutcome { flags: answer, ..charge.on(logged) })));

        // A held-out customer has acted too, although not because of the offer.
        if respond.withheld && respond.outcome != IMPRESSION && respond.opt_out.is_none() {
            profile.measure_outcome(respond, !repeat, now);
        }
        if is_heard {
            self.hear(profile, respond);
        }

        if respond.outcome != IMPRESSION || answer.repeat || answer.over_cap {
            let record = OutcomeRecord { over_cap: answer.over_cap, repeat: answer.repeat, ..respond.record(now) };
            profile.interactions.get_or_insert_default().note_outcome(record);
        }

        // A purchase can overtake the view that led to it.
        if let Some(seen_at) = respond.client_time.filter(|_| respond.outcome == IMPRESSION) {
            self.confirm_mentions(id, profile, respond.offer, seen_at, true);
        }
        Ok(answer)
    }

    /// Withdraws an imported guess, if `respond` is a view of its offer that joins no proposition.
    fn replace_guess(&mut self, profile: &mut Profile, respond: &Respond) {
        let now = self.now();
        let open = profile.guesses().iter().find(|guess| guess.offer == respond.offer && now < guess.until);
        let Some(&guess) = open.filter(|_| respond.outcome == IMPRESSION && respond.proposition.is_none()) else {
            return;
        };

        if profile.offer_facts().proposition_for(respond.fact(self.origin(), now)).is_none() {
            self.withdraw_guesses(profile, [guess]);
        }
    }

    /// Returns true for a page's click without a token, or its view that finds no proposition, after another such
    /// outcome of the offer on the same day. Keys cannot tell, because each id of a person has its own.
    fn is_repeated_by_page(&self, profile: &Profile, respond: &Respond) -> bool {
        if !self.needs_proof(respond) {
            return false;
        }

        let now = self.now();
        let facts = profile.offer_facts();
        let is_alike =
            |known: &&OutcomeFact| known.outcome == respond.outcome && Day::of(known.shown.at()) == Day::of(now);
        let mut earlier = facts.outcomes_of(respond.offer).filter(is_alike);

        if respond.outcome != IMPRESSION {
            let mut unnamed = earlier.filter(|known| !known.is_named).filter_map(|known| known.implied.as_ref());
            return unnamed.any(|implied| implied.origin.source != Trust::Key);
        }

        earlier.any(|known| known.proposition().is_none())
            && facts.proposition_for(respond.fact(self.origin(), now)).is_none()
    }

    /// Returns true for an outcome that a page reports without a token, so that anybody may have invented it.
    fn needs_proof(&self, respond: &Respond) -> bool {
        self.trust != Trust::Key && respond.proposition.is_none() && respond.opt_out.is_none()
    }

    /// Adds the outcome to the facts at time `at`, counts the impression that it implies, and tells learning of it.
    ///
    /// # Errors
    /// A page reports an outcome that needs a proposition or a reservation, and the profile has none.
    pub(super) fn join(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        respond: &Respond,
        at: Timestamp,
        answer: &mut Responded,
    ) -> Result<Joined, Refusal> {
        let named = respond.named_proposition(self.now());
        let history = profile.interactions.get_or_insert_default();
        history.metrics.forget(&respond.metrics.deleted);
        named.into_iter().for_each(|named| history.offers.add_proposition(named));

        let known = named.and_then(|named| history.offers.proposition(respond.offer, named.id()));
        let is_first = known.is_some_and(|known| !known.is_joined);
        let reservations = self.needs_proof(respond).then(|| history.reservations.to_vec());

        // An impression that names its proposition keeps it, so later outcomes of that proposition never imply one.
        let is_shown =
            respond.outcome == IMPRESSION || named_outcomes(profile, respond).any(|known| known.outcome == IMPRESSION);

        // An old exported line may have counted the implied impression already.
        let implied = respond.keyed_implied(self.now()).filter(|_| !is_shown);
        let is_shown = is_shown || implied.as_ref().is_some_and(|implied| profile.has_old_line_of(implied));
        let fact = if is_shown { respond.fact(self.origin(), at) } else { respond.implying_fact(self.origin(), at) };

        let implied = implied.filter(|_| !is_shown && !answer.repeat);
        let has_line = self.withdraw_lines_of(profile, implied.as_ref())?;
        let joined = self.add_outcome(id, profile, fact, answer);
        profile.interactions.get_or_insert_default().note_call(implied.filter(|_| has_line || joined.has_implied));

        if let Some(reservations) = reservations {
            if respond.order.is_some() && joined.proposition.is_none() && !answer.repeat {
                return Err(Refusal::NotProposed);
            }
            self.check_reserved(respond, &joined, &reservations)?;
        }

        self.learn(id, profile, respond, is_first);
        Ok(joined)
    }

    /// A page's impression needs a reservation of each strict global cap. A soft cap reserves nothing, so the sender's
    /// share bounds a reported impression, and an implied one needs a proposition.
    fn check_reserved(&self, respond: &Respond, joined: &Joined, reservations: &[Reservation]) -> Result<(), Refusal> {
        let is_reported = respond.outcome == IMPRESSION && joined.confirmed.is_none();
        let lacks_unit = |unit: &CapTake| {
            let TakeAccount::Global { account, .. } = unit.account else { return false };
            let is_own = |held: &Reservation| Some((held.decision, held.rank)) == joined.proposition;
            match self.reader().account(account).is_some_and(|held| held.left().is_some()) {
                true => joined.has_implied && joined.proposition.is_none(),
                false => !reservations.iter().any(|held| held.cap == unit.cap && is_own(held)),
            }
        };

        let mut caps = respond.counts.iter().filter(|unit| unit.count_on == CountEvent::Impression);
        if (is_reported || joined.has_implied) && caps.any(lacks_unit) { Err(Refusal::NotReserved) } else { Ok(()) }
    }

    /// Counts the first outcome of a named proposition as its impression, and its first positive outcome as a success.
    /// An outcome is evidence exactly if its impression was, so the limits on evidence do not bias the rate.
    fn learn(&mut self, id: &ProfileId, profile: &mut Profile, respond: &Respond, is_first: bool) {
        let Some(named) = respond.proposition else { return };
        let day = respond.day(self.now());
        let facts = &mut profile.interactions.get_or_insert_default().offers;
        let is_evidence = is_first
            && respond.evidence
            && self.may_count(id, respond.provenance, day)
            && facts.has_no_evidence(respond.offer, day);
        let Some(before) = facts.proposition(respond.offer, named).map(|known| known.evidence) else { return };

        let mut observe = |shown, positive| {
            let Respond { offer, category, .. } = *respond;
            let feature_bins = respond.feature_bins.clone();
            let source = respond.provenance.source();
            let seen = Observation { offer, category, feature_bins, source, day, shown, positive };
            self.tally(&id.tenant, [TallyUpdate::Observation(seen)]);
        };

        if is_evidence {
            facts.note_evidence(respond.offer, named, Evidence::Impression);
            observe(true, false);
        }

        let is_success = respond.sentiment == Sentiment::Positive && respond.outcome != IMPRESSION;
        if is_success && (is_evidence || before == Evidence::Impression) {
            facts.note_evidence(respond.offer, named, Evidence::Success);
            observe(false, true);
        }
    }

    /// Counts a joined outcome without an order in caps, metrics and fatigue, unless it only confirms an implied impression.
    fn count(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        respond: &Respond,
        mut joined: Joined,
        answer: &mut Responded,
    ) -> Charge {
        let now = self.now();
        let mut origin = self.origin();
        let mut charge = Charge::default();
        let units;
        let booked = if respond.outcome != IMPRESSION {
            let subject = (respond.offer, joined.proposition, CountEvent::Outcome(respond.outcome));
            (charge, units) = self.use_cap_units(profile, &respond.counts, subject, &mut Vec::new(), answer);
            profile.measure_outcome(respond, true, now);
            Some(charge.booked(now, units))
        } else if let Some((seen, implied)) = &joined.confirmed {
            profile.confirm_impression(*seen, &implied.feeds, respond, now);

            origin = implied.origin;
            let from = Occurrence::new((*seen).into(), IMPRESSION, None);
            let moved = Move { from, to: respond.dimensions(), origin, revenue: Micros(0), is_implied: true };
            let mut booked = implied.booked.clone();
            booked.iter_mut().for_each(|booked| self.move_booking(id, profile, moved, (booked, joined.proposition)));
            booked
        } else {
            let shown = joined.newly_shown.or(joined.proposition);
            let subject = (respond.offer, shown, CountEvent::Impression);
            (charge, units) = self.use_cap_units(profile, &respond.counts, subject, &mut joined.spare, answer);

            let seen = respond.dimensions().at(now);
            let value = respond.value.map(|amount| amount.value);
            profile.expose(seen);
            profile.measure_outcome(respond, true, now);
            profile.interactions.get_or_insert_default().note_impression_value(seen, value);
            Some(charge.booked(now, units))
        };

        if respond.proposition.is_none() {
            profile.book_new_outcome(origin, booked);
        }
        self.finish_join(profile, &mut joined);

        if respond.sentiment == Sentiment::Positive && joined.confirmed.is_none() {
            profile.interactions.get_or_insert_default().note_positive(respond.offer, now);
        }
        charge
    }

    /// Counts an outcome in experiments, once per idempotency key. Repeated, late, over-cap and withheld outcomes count
    /// too, so that both arms are treated alike: a held-out customer's outcome is never repeated, late or over a cap.
    /// Impressions do not count, because only treated customers have them.
    pub(super) fn hear(&mut self, profile: &mut Profile, respond: &Respond) {
        if let Some(interactions) = profile.interactions.as_mut().filter(|_| respond.outcome != IMPRESSION) {
            let heard = Heard {
                offer: respond.offer,
                outcome: respond.outcome,
                positive: respond.sentiment == Sentiment::Positive,
                value: respond.value.unwrap_or_default().value,
                provenance: respond.provenance,
                origin: self.origin(),
                at: self.now(),
            };
            let converted = interactions.experiments.hear(heard, &Experiments::default());
            self.tally(&respond.tenant, converted.into_iter().map(TallyUpdate::Contribution));
        }
    }

    /// Takes one unit of each of the `caps` that count `event`: the one that the proposition has reserved, or else a
    /// `spare` one, or else a new one.
    pub(super) fn use_cap_units(
        &mut self,
        profile: &mut Profile,
        caps: &[CapTake],
        (offer, proposition, event): (OfferKey, Option<PropositionId>, CountEvent),
        spare: &mut Vec<Spare>,
        answer: &mut Responded,
    ) -> (Charge, Taken) {
        let history = profile.interactions.get_or_insert_default();
        let mut taken = self.confirm_reservations(history, caps, (offer, proposition, event));

        let mut charge = Charge::default();
        for unit in caps.iter().filter(|unit| unit.count_on == event) {
            if taken.iter().any(|(cap, _)| *cap == unit.cap) {
                continue;
            }
            if let Some(place) = spare.iter().position(|spare| spare.cap == unit.cap) {
                taken.push((unit.cap, spare.remove(place).account));
                continue;
            }

            let history = profile.interactions.get_or_insert_default();
            charge.is_late |= proposition.is_some_and(|own| history.lapsed_caps(own).any(|cap| cap == unit.cap));

            let is_used = self.use_unit(profile, unit);
            charge.is_over_cap |= !is_used;
            self.note_demand(offer, unit.account, is_used);

            // The command does not say whether a profile cap is strict, as caps on impressions are by default.
            let may_exceed = event != CountEvent::Impression || matches!(unit.account, TakeAccount::Global { .. });
            if is_used || may_exceed && self.count_past_limit(profile, unit) {
                taken.push((unit.cap, unit.account));
            }
        }

        taken.iter().for_each(|(_, account)| charge.add(*account));
        answer.late |= charge.is_late;
        answer.over_cap |= charge.is_over_cap;
        (charge, taken)
    }

    /// Turns the units that a proposition has reserved of `caps` for `event` into uses.
    fn confirm_reservations(
        &mut self,
        history: &mut InteractionHistory,
        caps: &[CapTake],
        (offer, proposition, event): (OfferKey, Option<PropositionId>, CountEvent),
    ) -> Taken {
        let now = self.now();
        let planned = |cap| caps.iter().find(|unit| unit.cap == cap).map(|unit| unit.account);
        let is_usable = |held: &Reservation| held.count_on == event && planned(held.cap).is_some();

        // A purchase may follow an earlier proposition than the one that holds its unit.
        let holders = history.reservations.iter().filter(|held| is_usable(held) && held.offer == offer);
        let holders: Vec<PropositionId> = holders.map(|held| (held.decision, held.rank)).collect();
        let any_holder = holders.first().copied().filter(|_| event != CountEvent::Impression);
        let Some(holder) = proposition.filter(|own| holders.contains(own)).or(any_holder) else { return Taken::new() };

        let mut taken = Taken::new();
        let is_own = |held: &Reservation| (held.decision, held.rank) == holder && is_usable(held);
        for mut held in history.reservations.take(is_own).into_iter().rev() {
            match (held.account, planned(held.cap)) {
                // The outcome may fall into a later window than its decision.
                (TakeAccount::Profile { limit, .. }, Some(TakeAccount::Profile { window, .. }))
                | (TakeAccount::Profile { limit, window }, Some(TakeAccount::Global { .. }) | None) => {
                    history.count_use(held.cap, window, now);
                    held.account = TakeAccount::Profile { limit, window };
                }
                // A reservation across midnight holds a unit of each period. One is confirmed, and the other goes back.
                (TakeAccount::Global { account, .. }, _)
                    if taken.iter().any(|(cap, _)| *cap == held.cap) || self.is_of_another_period(account) =>
                {
                    self.give_back(held.account);
                    continue;
                }
                (TakeAccount::Global { account, amount }, _) => {
                    if let Some(account) = self.account(account) {
                        account.confirm(amount, now);
                    }
                }
            }
            taken.push((held.cap, held.account));
        }
        taken
    }

    fn is_of_another_period(&self, account: AccountId) -> bool {
        self.reader().account(account).is_some_and(|account| !account.span().contains(self.now()))
    }
}

impl Profile {
    /// Counts an outcome without an order in metrics. If it `is_stored` and names no decision, it may still change its group.
    fn measure_outcome(&mut self, respond: &Respond, is_stored: bool, now: Timestamp) {
        if !is_stored || !respond.may_move() {
            return self.update_metrics(&respond.metrics, Trigger::Itself, now);
        }

        let metrics = &mut self.interactions.get_or_insert_default().metrics;
        metrics.forget(&respond.metrics.deleted);
        respond.own_feeds().for_each(|feed| metrics.feed_unsettled(feed, now));
    }

    /// Gives an implied impression the place and the value of the `view` that confirms it. It keeps its time and its units.
    /// `counted` are the metrics that have counted it so far.
    fn confirm_impression(&mut self, implied: Exposure, counted: &[Feed], view: &Respond, now: Timestamp) {
        let at = implied.at();
        let seen = view.dimensions().at(at);
        if seen.identity() != implied.identity() {
            self.retract_exposure(implied);
            self.expose(seen);
        }

        let history = self.interactions.get_or_insert_default();
        history.note_impression_value(seen, view.value.map(|amount| amount.value));

        let is_lost = |feed: &&Feed| view.own_feeds().all(|own| own.series() != feed.series());
        for feed in counted.iter().filter(is_lost).filter(|feed| feed.window.contains(at, now)) {
            history.metrics.retract(feed, at);
        }

        let is_gained = |feed: &&Feed| counted.iter().all(|known| known.series() != feed.series());
        for feed in view.own_feeds().filter(is_gained).filter(|feed| feed.window.contains(at, now)) {
            match view.may_move() {
                true => history.metrics.feed_unsettled(feed, at),
                false => history.metrics.feed(feed, at),
            }
        }
    }

    /// Gives the value of `view` to the impression that its decision has implied, unless that has one.
    fn confirm_decisions_impression(&mut self, view: &Respond, now: Timestamp) {
        let facts = &mut self.interactions.get_or_insert_default().offers;
        let is_meant = |known: &OutcomeFact| {
            known.awaits_value && known.shown.offer == view.offer && known.proposition() == view.proposition
        };
        let Some(index) = facts.outcomes().position(is_meant) else { return };

        let implied = facts.outcomes()[index].shown;
        facts.outcomes.update(index, |outcome| outcome.awaits_value = false);

        let counted = view.metrics.feeds.iter().filter(|feed| feed.trigger != Trigger::Itself);
        self.confirm_impression(implied, &Vec::from_iter(counted.cloned()), view, now);
    }
}

impl Implied {
    /// Returns the impression that an outcome with these caps and metrics can imply.
    pub(super) fn new(origin: Origin, caps: &[CapTake], feeds: &[Feed]) -> Arc<Self> {
        let caps = caps.iter().filter(|unit| unit.count_on == CountEvent::Impression).copied().collect();
        let feeds = feeds.iter().filter(|feed| feed.trigger != Trigger::Itself).cloned().collect();
        Arc::new(Implied { origin, revenue: Micros(0), caps, feeds, booked: None, review: None })
    }
}

impl Respond {
    /// Returns the revenue of the outcome itself. That of an order follows from the order's facts.
    fn revenue(&self) -> Micros {
        let earns = self.order.is_none() && self.outcome != IMPRESSION && self.sentiment != Sentiment::Negative;
        self.value.filter(|_| earns).unwrap_or_default().value
    }

    /// Returns the key of the call, whose record has the time `at`; `None` for an opt-out, which no line can repeat.
    pub(super) fn keyed_call(&self, at: Timestamp, trust: Trust) -> Option<KeyedCall> {
        let key = self.record_key.filter(|_| self.opt_out.is_none())?;
        let mark = match self.order.as_deref() {
            None => Mark::of_outcome(at, self.outcome, self.offer, self.value.map(|amount| amount.value)),
            Some(order) => Mark::of_fact(order.hash, Some(self.claim()), order.message.refund.as_ref()),
        };

        let delay_max = if trust == Trust::Key { i64::MAX } else { PAGE_DELAY_MAX_MS };
        let is_late = |sent_at: &Timestamp| (SAME_CALL_MS..=delay_max).contains(&at.since_ms(*sent_at));
        Some(KeyedCall {
            role: OrderRole::of(Some(key), self.order.as_deref()),
            is_of_page: trust != Trust::Key && self.outcome != IMPRESSION,
            sent_at: self.client_time.filter(is_late),
            ..KeyedCall::new(key, at, mark, self.own_feeds())
        })
    }

    /// Returns the key of the impression that the outcome implies at the time `at`. Another cluster implies it too, if it gets the call.
    fn keyed_implied(&self, at: Timestamp) -> Option<KeyedCall> {
        let feeds = self.metrics.feeds.iter().filter(|feed| feed.trigger != Trigger::Itself);
        Some(KeyedCall::new(self.record_key?.of_implied(), at, Mark::of_implied(at, self.offer), feeds))
    }

    /// Returns true if the outcome names no decision and no order, so that its own count follows its link.
    fn may_move(&self) -> bool {
        self.proposition.is_none() && self.order.is_none()
    }

    /// Returns the metrics that count the outcome itself.
    fn own_feeds(&self) -> impl Iterator<Item = &Feed> {
        self.metrics.feeds.iter().filter(|feed| feed.trigger == Trigger::Itself)
    }

    /// Returns the day of the decision.
    fn day(&self, now: Timestamp) -> Day {
        Day::of(self.decided_at.unwrap_or(now))
    }

    /// Returns true if no proposition of the offer from the day of the decision has had this outcome.
    fn is_first_of_day(&self, profile: &Profile, now: Timestamp) -> bool {
        let facts = profile.offer_facts();
        let propositions = facts.propositions_on(self.offer, self.day(now));
        let propositions: BTreeSet<_> = propositions.map(|proposition| Some(proposition.id())).collect();
        let mut same = facts.outcomes_of(self.offer).filter(|known| known.outcome == self.outcome);
        !same.any(|known| propositions.contains(&known.proposition()))
    }

    pub(crate) fn dimensions(&self) -> Dimensions {
        let Respond { offer, category, creative, channel, placement, .. } = *self;
        Dimensions { offer, category, creative, channel, placement }
    }

    /// Returns the proposition that the outcome's token describes.
    fn named_proposition(&self, now: Timestamp) -> Option<PropositionFact> {
        let shown = self.dimensions().at(self.decided_at.map_or(now, |at| at.min(now)));
        Some(PropositionFact::new(self.proposition?, shown, self.answerable_until.unwrap_or(now)))
    }

    /// Returns the outcome as a fact at time `at`, without its implied impression.
    fn fact(&self, origin: Origin, at: Timestamp) -> OutcomeFact {
        let until = self.answerable_until.unwrap_or(at);
        let mut fact = OutcomeFact::new(self.dimensions().at(at), self.outcome, self.proposition, until);
        fact.order = self.order.as_ref().and_then(|order| NonZeroU64::new(order.hash));
        fact.inherited = self.inherited;
        fact.bind(origin.source, self.order.is_some());

        if self.may_move() {
            let value = self.value.map(|amount| amount.value);
            fact.set_own_count(&OwnCount { origin, value, feeds: self.own_feeds().cloned().collect(), booked: None });
        }
        fact
    }

    /// Returns the claim that the outcome makes about its order, without its origin and its proposition.
    pub(crate) fn claim(&self) -> Claim {
        let claim = Claim::new(self.dimensions(), self.outcome, self.sentiment);
        Claim { inherited: self.inherited, client_time: self.client_time, ..claim }
    }

    /// Returns the outcome as a fact at time `at`, with the impression that it can imply.
    fn implying_fact(&self, origin: Origin, at: Timestamp) -> OutcomeFact {
        let review = self.holdouts.map(|holdouts| {
            let caps = self.counts.iter().filter(|unit| unit.count_on != CountEvent::Impression).copied().collect();
            Box::new(Review { holdouts, is_positive: self.sentiment == Sentiment::Positive, caps })
        });

        let mut implied = Implied::new(origin, &self.counts, &self.metrics.feeds);
        Arc::make_mut(&mut implied).revenue = self.revenue();
        Arc::make_mut(&mut implied).review = review;

        let mut fact = self.fact(origin, at);
        fact.implied = Some(implied);
        fact
    }

    /// Returns the outcome's record for the decision log, as far as the command tells it.
    pub(super) fn logged(&self, origin: Origin) -> LoggedOutcome {
        let outcome =
            LoggedOutcome::new(origin, OutcomeKind::Reported(self.outcome), self.dimensions(), self.proposition);
        let order = self.order.as_ref().map(|order| Arc::clone(&order.id));
        LoggedOutcome { client_time: self.client_time, value: self.value, order, ..outcome }
    }

    fn record(&self, now: Timestamp) -> OutcomeRecord {
        OutcomeRecord {
            value: self.value,
            withheld: self.withheld,
            client_lag_ms: self.client_time.map_or(0, |sent_at| now.since_ms(sent_at)),
            ..OutcomeRecord::new(now, self.dimensions(), self.outcome)
        }
    }
}

impl InteractionHistory {
    /// Returns true if the last decision that chose the offer withheld it.
    pub fn has_ghost(&self, offer: OfferKey) -> bool {
        self.ghosts.iter().any(|(ghost, _)| ghost.offer == offer)
    }
}

/// Returns the earlier outcomes that name the same proposition.
pub(super) fn named_outcomes<'a>(profile: &'a Profile, respond: &Respond) -> impl Iterator<Item = &'a OutcomeFact> {
    let proposition = respond.proposition;
    let of_offer = profile.offer_facts().outcomes_of(respond.offer);
    of_offer.filter(move |known| known.is_named && known.proposition() == proposition)
}

/// Returns true if the named proposition already had this outcome. An outcome that names no proposition is never a repeat.
pub(super) fn is_repeat(profile: &Profile, respond: &Respond) -> bool {
    named_outcomes(profile, respond).any(|known| known.outcome == respond.outcome)
}
