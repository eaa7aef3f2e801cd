//! Records the outcome of a proposition (`respond`).

use std::sync::Arc;

use crate::budget::message::AccountId;
use crate::catalog::outcomes::{IMPRESSION, REDEMPTION};
use crate::keys::{CapKey, Micros, OfferKey, OptOut, OutcomeKey};
use crate::model::settings::Sentiment;
use crate::primitives::counting::Window;
use crate::profile::apply::draft::{Charge, Draft};
use crate::profile::apply::{Outcome, Refusal, Responded};
use crate::profile::command::trust::Trust;
use crate::profile::command::{CountEvent, Respond, TakeAccount};
use crate::profile::records::{Dimensions, LoggedOutcome, Origin, OutcomeKind, RecordBody, Uncounted};
use crate::profile::state::metrics::Trigger;
use crate::profile::state::{
    Answer, DecisionRecord, Exposure, InteractionHistory, OutcomeRecord, Profile, Reservation,
};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::key_table::KeyKind;
use crate::profile::tallies::evidence::Observation;
use crate::time::{Day, Timestamp};

/// The caps that have counted an outcome, each with the account of its unit.
type Taken = Vec<(CapKey, TakeAccount)>;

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
        if let Some(is_evidence) = respond.proposition.and_then(|shown| self.kept_impression(&id, shown))
            && !was_shown(&profile, respond)
        {
            self.note_answer(&mut profile, respond, IMPRESSION, false, is_evidence);
        }
        let responded = match respond.order.as_deref() {
            Some(order) => self.record_order(&id, &mut profile, respond, order)?,
            None => self.record(&id, &mut profile, respond),
        };
        if let Some(opt_out) = respond.opt_out {
            profile.interactions.get_or_insert_default().bar(opt_out);
        }
        self.keep_answer(KeyKind::Outcome, &id, &respond.idempotency, responded);
        self.store_profile(id, profile);
        Ok(Outcome::Responded(responded))
    }

    /// Counts an outcome without an order, and adds it to the history.
    fn record(&mut self, id: &ProfileId, profile: &mut Profile, respond: &Respond) -> Responded {
        let now = self.now();
        let is_answered = is_repeat(profile, respond);
        let is_revenue = !respond.withheld && respond.outcome != IMPRESSION && respond.sentiment != Sentiment::Negative;
        let value = respond.value.filter(|_| is_revenue).unwrap_or_default().value;
        let revenue = if is_answered { Micros(0) } else { value };
        let mut responded = Responded { repeat: is_answered, ..Responded::default() };
        // A page can repeat an outcome at will, so experiments hear it once for each offer and day.
        let is_heard = respond.provenance.trust == Trust::Key
            || respond.is_first_of_day(profile, now, |answer| answer.outcome == respond.outcome);
        let counts = !is_answered && !respond.withheld;
        let charge = if counts { self.count(id, profile, respond, &mut responded).0 } else { Charge::default() };
        let uncounted =
            if respond.withheld { Some(Uncounted::Holdout) } else { responded.repeat.then_some(Uncounted::Repeat) };
        let logged = charge.on(LoggedOutcome { uncounted, revenue, ..respond.logged(self.origin()) });
        self.log(id, RecordBody::Outcome(Box::new(LoggedOutcome { flags: responded, ..logged })));
        // A held-out customer has acted too, although not because of the offer.
        let is_unprompted = respond.withheld && respond.outcome != IMPRESSION && respond.opt_out.is_none();
        if is_unprompted {
            profile.update_metrics(&respond.metrics, Trigger::Itself, self.now());
        }
        if is_heard {
            self.hear(profile, respond);
        }
        if respond.outcome != IMPRESSION || responded.repeat || responded.over_cap {
            let record =
                OutcomeRecord { over_cap: responded.over_cap, repeat: responded.repeat, ..respond.record(now) };
            profile.interactions.get_or_insert_default().note_outcome(record);
        }
        responded
    }

    /// Counts an outcome in experiments, once per idempotency key. Repeated, late, over-cap and withheld outcomes count
    /// too, so that both arms are treated alike: a held-out customer's outcome is never repeated, late or over a cap.
    /// Impressions do not count, because only treated customers have them.
    pub(super) fn hear(&mut self, profile: &mut Profile, respond: &Respond) {
        if let Some(interactions) = profile.interactions.as_mut().filter(|_| respond.outcome != IMPRESSION) {
            let positive = respond.sentiment == Sentiment::Positive;
            let now = self.now();
            let value = respond.value.unwrap_or_default().value;
            let converted = interactions.experiments.hear(
                respond.offer,
                (respond.outcome, positive),
                respond.provenance,
                value,
                now,
            );
            self.tally(&respond.tenant, converted.into_iter().map(TallyUpdate::Contribution));
        }
    }

    /// Counts the reported or implied impression, and then the outcome itself unless it repeats an order. Returns the
    /// units that the outcome itself has used.
    pub(super) fn count(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        respond: &Respond,
        responded: &mut Responded,
    ) -> (Charge, Taken) {
        let mut own = Default::default();
        let is_impression = respond.outcome == IMPRESSION;
        let observe = |draft: &mut Self, shown, positive| {
            let offer = respond.offer;
            let category = respond.category;
            let feature_bins = respond.feature_bins.clone();
            let source = respond.provenance.source();
            let day = respond.day(draft.now());
            let seen = Observation { offer, category, feature_bins, source, day, shown, positive };
            draft.tally(&id.tenant, [TallyUpdate::Observation(seen)]);
        };
        // A code may come from a flyer or a friend, so its redemption implies no impression.
        if is_impression || respond.outcome != REDEMPTION && !was_shown(profile, respond) {
            let (charge, taken) = self.use_cap_units(profile, respond, CountEvent::Impression, responded);
            if is_impression {
                own = (charge, taken);
            } else {
                let shown = LoggedOutcome::new(
                    self.origin(),
                    OutcomeKind::Reported(IMPRESSION),
                    respond.dimensions(),
                    respond.proposition,
                );
                self.log(id, RecordBody::Outcome(Box::new(charge.on(LoggedOutcome { is_implied: true, ..shown }))));
            }
            let exposure =
                Exposure::new(self.now(), respond.offer, respond.creative, respond.channel, respond.placement);
            profile.expose(exposure.in_category(respond.category));
            if let Some((decision, rank)) = respond.proposition {
                let holds = &mut profile.interactions.get_or_insert_default().policy_holds;
                holds.retain(|hold| (hold.decision, hold.rank) != (decision, rank));
            }
            let is_evidence = respond.evidence
                && respond.proposition.is_some()
                && self.may_count(id, respond.provenance, respond.day(self.now()))
                && respond.is_first_of_day(profile, self.now(), |answer| answer.is_evidence);
            self.note_answer(profile, respond, IMPRESSION, false, is_evidence);
            profile.update_metrics(&respond.metrics, Trigger::Impression(0), self.now());
            if is_evidence {
                observe(self, true, false);
            }
        }
        if responded.repeat {
            return own;
        }
        if !is_impression {
            let positive = respond.sentiment == Sentiment::Positive;
            own = self.use_cap_units(profile, respond, CountEvent::Outcome(respond.outcome), responded);
            // An outcome is evidence exactly if its impression was, so the limits on evidence do not bias the rate.
            if positive
                && !had_good_news(profile, respond)
                && answers(profile, respond).any(|answer| answer.is_evidence)
            {
                observe(self, false, true);
            }
            if !answers(profile, respond).any(|answer| answer.outcome == respond.outcome) {
                self.note_answer(profile, respond, respond.outcome, positive, false);
            }
            if respond.order.is_none() {
                profile.update_metrics(&respond.metrics, Trigger::Itself, self.now());
            }
        }
        if respond.sentiment == Sentiment::Positive {
            profile.interactions.get_or_insert_default().note_positive(respond.offer, self.now());
        }
        own
    }

    /// Confirms the units that the proposition has reserved for `event`, and uses a new unit of each cap that has no
    /// reservation. Reservations for caps of other offers are left to expire.
    fn use_cap_units(
        &mut self,
        profile: &mut Profile,
        respond: &Respond,
        event: CountEvent,
        responded: &mut Responded,
    ) -> (Charge, Taken) {
        let now = self.now();
        let mut charge = Charge::default();
        let mut confirmed = Taken::new();
        // A shop's back end seldom knows the decision. Its order uses a unit that the customer holds for this outcome of the offer.
        let held = || {
            let mut held = profile.interactions.iter().flat_map(|interactions| interactions.reservations.iter());
            let held = held.find(|held| (held.offer, held.count_on) == (respond.offer, event))?;
            (event != CountEvent::Impression).then_some((held.decision, held.rank))
        };
        if let Some((decision, rank)) = respond.proposition.or_else(held) {
            let interactions = profile.interactions.get_or_insert_default();
            let is_counted = |cap| respond.counts.iter().any(|unit| unit.cap == cap);
            let mine = |held: &Reservation| {
                (held.decision, held.rank, held.count_on) == (decision, rank, event) && is_counted(held.cap)
            };
            // A reservation across midnight holds a unit of each period. One is confirmed, the other goes back.
            for unit in interactions.reservations.take(mine).into_iter().rev() {
                match unit.account {
                    TakeAccount::Profile { window, .. } => {
                        interactions.count_use(unit.cap, window_now(respond, unit.cap).unwrap_or(window), now)
                    }
                    TakeAccount::Global { account, .. }
                        if confirmed.iter().any(|(cap, _)| *cap == unit.cap) || self.is_of_another_period(account) =>
                    {
                        self.give_back(unit.account);
                        continue;
                    }
                    TakeAccount::Global { account, amount } => {
                        if let Some(account) = self.account(account) {
                            account.confirm(amount, now);
                        }
                    }
                }
                confirmed.push((unit.cap, unit.account));
            }
        }
        for unit in respond.counts.iter().filter(|unit| unit.count_on == event) {
            if confirmed.iter().any(|(cap, _)| *cap == unit.cap) {
                continue;
            }
            let lapsed = profile.interactions.iter().flat_map(|interactions| &interactions.lapsed);
            charge.is_late |= lapsed
                .filter(|lapsed| Some((lapsed.decision, lapsed.rank)) == respond.proposition)
                .any(|lapsed| lapsed.cap == unit.cap);
            let is_used = self.use_unit(profile, unit);
            charge.is_over_cap |= !is_used;

            // The command does not say whether a profile cap is strict, as caps on impressions are by default.
            let may_exceed = event != CountEvent::Impression || matches!(unit.account, TakeAccount::Global { .. });
            if is_used || may_exceed && self.count_past_limit(profile, unit) {
                confirmed.push((unit.cap, unit.account));
            }
        }
        confirmed.iter().for_each(|(_, account)| charge.add(*account));
        responded.late |= charge.is_late;
        responded.over_cap |= charge.is_over_cap;
        (charge, confirmed)
    }

    fn is_of_another_period(&self, account: AccountId) -> bool {
        self.reader().account(account).is_some_and(|account| !account.span().contains(self.now()))
    }

    /// Remembers that the proposition had this outcome.
    fn note_answer(
        &self,
        profile: &mut Profile,
        respond: &Respond,
        outcome: OutcomeKey,
        positive: bool,
        is_evidence: bool,
    ) {
        let Some((decision, rank)) = respond.proposition else { return };
        let now = self.now();
        let interactions = profile.interactions.get_or_insert_default();
        if !interactions.decisions.iter().any(|record| record.decision == decision) {
            interactions.decisions.push(DecisionRecord {
                decision,
                at: respond.decided_at.unwrap_or(now),
                until: respond.answerable_until.unwrap_or(now),
            });
        }
        let offer = respond.offer;
        let day = respond.day(now);
        interactions.answers.push(Answer { decision, rank, outcome, positive, offer, day, is_evidence });
    }
}

impl Respond {
    /// Returns the day of the decision.
    fn day(&self, now: Timestamp) -> Day {
        Day::of(self.decided_at.unwrap_or(now))
    }

    /// Returns true if `matches` rejects every earlier outcome of the offer's propositions from the same day.
    fn is_first_of_day(&self, profile: &Profile, now: Timestamp, matches: impl Fn(&Answer) -> bool) -> bool {
        profile.interactions.as_ref().is_none_or(|history| history.has_none_on(self.offer, self.day(now), matches))
    }

    pub(super) fn dimensions(&self) -> Dimensions {
        let Respond { offer, category, creative, channel, placement, .. } = *self;
        Dimensions { offer, category, creative, channel, placement }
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
            category: self.category,
            value: self.value,
            client_lag_ms: self.client_time.map_or(0, |sent_at| now.since_ms(sent_at)),
            ..OutcomeRecord::new(now, self.offer, self.outcome)
        }
    }
}

impl InteractionHistory {
    /// Returns true if the last decision that chose the offer withheld it.
    pub(crate) fn has_ghost(&self, offer: OfferKey) -> bool {
        self.ghosts.iter().any(|(ghost, _)| ghost.offer == offer)
    }

    pub(crate) fn bar(&mut self, opt_out: OptOut) {
        if let Err(index) = self.opt_outs.binary_search(&opt_out) {
            self.opt_outs.insert(index, opt_out);
        }
    }
}

/// Returns a profile cap's window at the time of the outcome, which may be later than its window at the decision.
fn window_now(respond: &Respond, cap: CapKey) -> Option<Window> {
    match respond.counts.iter().find(|unit| unit.cap == cap)?.account {
        TakeAccount::Profile { window, .. } => Some(window),
        TakeAccount::Global { .. } => None,
    }
}

fn answers<'a>(profile: &'a Profile, respond: &Respond) -> impl Iterator<Item = &'a Answer> {
    let proposition = respond.proposition;
    let answers = profile.interactions.iter().flat_map(|interactions| &interactions.answers);
    answers.filter(move |answer| Some((answer.decision, answer.rank)) == proposition)
}

/// Returns true if the proposition already had this outcome, or if its outcomes were dropped for lack of room. An
/// outcome without a proposition is never a repeat.
pub(super) fn is_repeat(profile: &Profile, respond: &Respond) -> bool {
    answers(profile, respond).any(|answer| answer.outcome == respond.outcome) || is_forgotten(profile, respond)
}

fn is_forgotten(profile: &Profile, respond: &Respond) -> bool {
    let (Some(interactions), Some((decision, _)), Some(at)) =
        (&profile.interactions, respond.proposition, respond.decided_at)
    else {
        return false;
    };
    at <= interactions.forgotten_until && !interactions.decisions.iter().any(|record| record.decision == decision)
}

fn had_good_news(profile: &Profile, respond: &Respond) -> bool {
    answers(profile, respond).any(|answer| answer.positive)
}

/// Returns true if the proposition already has an impression. Without a proposition, any impression of the offer
/// counts.
fn was_shown(profile: &Profile, respond: &Respond) -> bool {
    match respond.proposition {
        Some(_) => answers(profile, respond).any(|answer| answer.outcome == IMPRESSION),
        None => profile.exposures.iter().any(|seen| seen.offer == respond.offer),
    }
}
