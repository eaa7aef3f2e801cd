//! Keeps the reservations and policy holds of propositions in step with their impressions.
//!
//! Law "Waiting": until they expire, a proposition has its reservations and policy holds exactly while it has no impression.
//! An impression that names no proposition can move to another one. The first may then still be shown, and without
//! its reservations a strict cap or policy would let the offer be proposed once too often.

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{CapKey, OfferKey};
use crate::profile::apply::Responded;
use crate::profile::apply::draft::{Charge, Draft};
use crate::profile::apply::linking::{Joined, Labels, Spare};
use crate::profile::apply::respond::Taken;
use crate::profile::command::planning::Occurrence;
use crate::profile::command::{CapTake, CountEvent, TakeAccount};
use crate::profile::ledger::attribution::Link;
use crate::profile::ledger::facts::{OrderFacts, Unit, UnitState};
use crate::profile::ledger::offer_facts::{Booked, OutcomeFact, OwnCount, PropositionFact, PropositionId};
use crate::profile::records::{LoggedOutcome, OutcomeKind, Uncounted};
use crate::profile::state::{InteractionHistory, PolicyHold, Profile, Reservation};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

impl<L: StateReader> Draft<'_, L> {
    /// Hands the reservations of the propositions that get an impression to those that lose theirs, because the
    /// impression brings its own units. Returns the reservations that are still missing, for [`Draft::finish_join`].
    pub(super) fn swap_reservations(&self, profile: &mut Profile, links: &[Link]) -> Vec<Reservation> {
        let mut missing = Vec::new();
        for wanted in self.vacated_units(profile, links) {
            let is_equal = |held: &Reservation| (held.cap, held.account) == (wanted.cap, wanted.account);
            let is_unneeded = |held: &Reservation| {
                held.count_on == CountEvent::Impression && is_shown(profile, links, (held.decision, held.rank))
            };
            let mut all = profile.interactions.iter().flat_map(|history| history.reservations.iter());
            let Some(given) = all.find(|held| is_equal(held) && is_unneeded(held)).copied() else {
                missing.push(wanted);
                continue;
            };

            let reservations = &mut profile.interactions.get_or_insert_default().reservations;
            for _ in reservations.take(|held| *held == given) {
                reservations.insert(wanted);
            }
        }
        missing
    }

    /// Returns the units that no impression has taken over, and renews the reservations that are still missing.
    pub(in crate::profile::apply) fn finish_join(&mut self, profile: &mut Profile, joined: &mut Joined) {
        self.return_spare(std::mem::take(&mut joined.spare));

        for unit in std::mem::take(&mut joined.missing) {
            if let TakeAccount::Global { account, amount } = unit.account {
                let reported = self.reader().account(account).map_or(0, |before| before.returned());
                self.account(account).into_iter().for_each(|held| held.cancel_return(amount, reported));
            }
            self.reserve_unit(profile, unit);
        }
    }

    /// Frees the units that a proposition has reserved for an `event` that joins it late, and returns their reservations.
    /// Without a proposition, the event has asked for units of its own.
    fn end_awaiting(&mut self, profile: &mut Profile, event: CountEvent, joined: PropositionId) -> Vec<Reservation> {
        let is_awaiting = |held: &Reservation| held.count_on == event && (held.decision, held.rank) == joined;
        let freed = profile.interactions.get_or_insert_default().reservations.take(is_awaiting);
        freed.iter().for_each(|held| self.give_back(held.account));
        freed
    }

    /// Returns the unit of a reservation that `fits`: one that was just `freed`, or else one of the profile, which it frees.
    fn free_unit(
        &mut self,
        profile: &mut Profile,
        freed: &[Reservation],
        fits: impl Fn(&Reservation) -> bool,
    ) -> Option<TakeAccount> {
        if let Some(own) = freed.iter().find(|held| fits(held)) {
            return Some(own.account);
        }

        let reservations = &mut profile.interactions.get_or_insert_default().reservations;
        let other = *reservations.iter().find(|held| fits(held))?;
        reservations.take(|held| *held == other).iter().for_each(|held| self.give_back(held.account));
        Some(other.account)
    }

    /// Ends the wait for an `outcome` without an order that has `joined` its first proposition under the new `links`.
    /// If a global cap had no unit for the outcome, it takes a reserved one, and counts in the reports from then on.
    pub(super) fn join_late(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        outcome: &mut OutcomeFact,
        (joined, links): (PropositionId, &[Link]),
    ) {
        let Some(mut own) = outcome.own_count() else { return };
        let occurrence = Occurrence::new(outcome.shown.into(), outcome.outcome, own.value);
        let event = occurrence.event();
        let freed = self.end_awaiting(profile, event, joined);
        let Some(booked) = own.booked.as_mut().filter(|booked| booked.is_over_cap) else { return };

        // A purchase may use the unit of any proposition. An impression must leave those of the waiting ones.
        let all = freed.iter().chain(profile.interactions.iter().flat_map(|history| history.reservations.iter()));
        let is_usable = |held: &&Reservation| {
            (held.offer, held.count_on) == (outcome.shown.offer, event)
                && booked.units.iter().all(|(cap, _)| *cap != held.cap)
                && self.is_global_at(held.account, booked.at)
                && (event != CountEvent::Impression || is_shown(profile, links, (held.decision, held.rank)))
        };
        let usable = Vec::from_iter(all.filter(is_usable).copied());
        if usable.is_empty() {
            return;
        }

        let mut units = Taken::new();
        for planned @ CapTake { cap, .. } in self.current_plan(occurrence, &[], &[]).caps {
            let Some(account) = self.free_unit(profile, &freed, |held| held.cap == cap && usable.contains(held)) else {
                continue;
            };
            let mut unit =
                Unit::idle(outcome.shown.offer, &CapTake { account, ..planned }, booked.at, own.origin.source);
            if self.take_idle_unit(profile.interactions.get_or_insert_default(), &mut unit).is_some() {
                units.push((cap, account));
            }
        }

        let record = LoggedOutcome::new(own.origin, OutcomeKind::Reported(outcome.outcome), outcome.shown.into(), None);
        self.add_units(id, booked, units, record);
        outcome.set_own_count(&own);
    }

    /// Gives the units that a merge has freed to the offer's impressions for which their caps had none. Otherwise a view
    /// past the cap could replace a counted impression, and the cap would have a unit for one more.
    pub(super) fn pass_spare_on(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        offer: OfferKey,
        joined: &mut Joined,
    ) {
        // A proposition that waits again comes first.
        let mut kept = Vec::new();
        for wanted in &joined.missing {
            kept.extend(
                joined.spare.iter().position(|unit| unit.cap == wanted.cap).map(|place| joined.spare.remove(place)),
            );
        }

        let mut changes = Vec::new();
        for (index, outcome) in profile.offer_facts().indexed_outcomes_of(offer) {
            if !joined.spare.is_empty() {
                changes.extend(self.take_spare(id, outcome, &mut joined.spare).map(|changed| (index, Some(changed))));
            }
        }
        profile.interactions.get_or_insert_default().offers.outcomes.replace(changes);
        joined.spare.append(&mut kept);
    }

    /// Returns the outcome with the `spare` units that its impression lacks; `None` if it lacks none of them.
    fn take_spare(&mut self, id: &ProfileId, outcome: &OutcomeFact, spare: &mut Vec<Spare>) -> Option<OutcomeFact> {
        let mut booked = outcome.booked_impression().filter(|booked| booked.is_over_cap)?;
        let is_lacking = |unit: &Spare| booked.units.iter().all(|(cap, _)| *cap != unit.cap);
        spare.iter().find(|unit| is_lacking(unit))?;

        let mut units = Taken::new();
        for planned in self.current_plan(Occurrence::new(outcome.shown.into(), IMPRESSION, None), &[], &[]).caps {
            let fits = |unit: &Spare| {
                unit.cap == planned.cap && is_lacking(unit) && self.is_global_at(unit.account, booked.at)
            };
            units.extend(spare.iter().position(fits).map(|place| (planned.cap, spare.remove(place).account)));
        }

        let own = outcome.own_count().filter(|_| outcome.outcome == IMPRESSION);
        let origin = own.as_ref().map(|own| own.origin).or(outcome.implied.as_ref().map(|implied| implied.origin))?;
        let record = LoggedOutcome::new(origin, OutcomeKind::Reported(IMPRESSION), outcome.shown.into(), None);
        self.add_units(id, &mut booked, units, LoggedOutcome { is_implied: own.is_none(), ..record });

        let mut changed = outcome.clone();
        match own {
            Some(own) => changed.set_own_count(&OwnCount { booked: Some(booked), ..own }),
            None => changed.set_booked(Some(booked)),
        }
        Some(changed)
    }

    /// Adds spent units of global caps to a booking, and logs their cost. If the reports have not counted the occurrence,
    /// `record` counts it. It has no revenue and no proposition, because the reports and the labels have those already.
    fn add_units(&mut self, id: &ProfileId, booked: &mut Booked, units: Taken, record: LoggedOutcome) {
        if units.is_empty() {
            return;
        }

        let mut charge = Charge::default();
        units.iter().for_each(|(_, account)| charge.add(*account));
        booked.units.extend(units);

        let kind = if booked.uncounted.take().is_some() { record.kind } else { OutcomeKind::Correction };
        self.log_outcomes(id, vec![charge.on(LoggedOutcome { day: self.day, kind, ..record })], Responded::default());
    }

    /// Like [`Draft::join_late`], for the claim of the order's fact at `index`. The caller books the order.
    pub(super) fn join_claim_late(
        &mut self,
        profile: &mut Profile,
        (order, index): (&mut OrderFacts, usize),
        joined: PropositionId,
    ) {
        let Some(claim) = &mut order.facts[index].claim else { return };
        let freed = self.end_awaiting(profile, CountEvent::Outcome(claim.outcome), joined);

        for unit in
            order.units.iter_mut().filter(|unit| unit.state == UnitState::Refused && unit.offer == claim.shown.offer)
        {
            let is_global = self.is_global_at(unit.account, unit.at);
            if self.free_unit(profile, &freed, |held| is_global && held.account == unit.account).is_some() {
                unit.state = UnitState::Idle;
                claim.uncounted.take_if(|reason| *reason == Uncounted::OverCap);
            }
        }
    }

    /// Returns true for a unit of a global cap whose period includes the time `at`.
    fn is_global_at(&self, unit: TakeAccount, at: Timestamp) -> bool {
        let TakeAccount::Global { account, .. } = unit else { return false };
        self.reader().account(account).is_some_and(|held| held.span().contains(at))
    }

    /// Returns the units that waiting propositions lose under the new `links`.
    fn vacated_units(&self, profile: &Profile, links: &[Link]) -> Vec<Reservation> {
        let facts = profile.offer_facts();
        let mut units = Vec::new();
        for link in links {
            let outcome = &facts.outcomes()[link.index];
            if let Some(from) = outcome.proposition().filter(|from| link.proposition != Some(*from))
                && let Some(left) =
                    facts.proposition(outcome.shown.offer, from).filter(|left| left.is_pending(self.now()))
                && !is_shown(profile, links, from)
                && let Some(booked) = outcome.booked_impression()
            {
                units.extend(booked.units.iter().filter_map(|unit| self.reservation_for(left, *unit)));
            }
        }
        units
    }

    /// Returns the reservation of a unit until its proposition stops waiting; `None` for a soft global cap or a past period.
    fn reservation_for(&self, left: &PropositionFact, (cap, account): (CapKey, TakeAccount)) -> Option<Reservation> {
        let mut expires_at = left.pending_until();
        if let TakeAccount::Global { account, .. } = account {
            let strict = self.reader().account(account).filter(|held| held.left().is_none())?;
            expires_at = expires_at.min(strict.span().until);
        }

        (self.now() < expires_at).then_some(Reservation {
            decision: left.decision,
            rank: left.rank,
            cap,
            offer: left.shown.offer,
            placement: left.shown.placement(),
            account,
            count_on: CountEvent::Impression,
            expires_at,
        })
    }
}

impl OutcomeFact {
    /// Returns the booking of the impression that the outcome reports or implies; `None` if it has none that can move.
    fn booked_impression(&self) -> Option<Booked> {
        if self.outcome == IMPRESSION { self.own_count()?.booked } else { self.booked().cloned() }
    }
}

impl InteractionHistory {
    /// Returns the policy holds of the propositions that have no impression. They may have expired.
    pub fn waiting_policy_holds(&self) -> impl Iterator<Item = &PolicyHold> {
        self.policy_holds.iter().filter(|hold| !hold.is_suspended)
    }

    /// Suspends and resumes policy holds as an offer's labels change from `before` to `after`.
    /// Drops those of the proposition that an impression has `named`, because that impression never moves.
    pub(super) fn update_policy_holds(&mut self, before: &Labels, after: &Labels, named: Option<PropositionId>) {
        self.policy_holds.retain(|hold| Some((hold.decision, hold.rank)) != named);

        for hold in &mut self.policy_holds {
            let shown = ((hold.decision, hold.rank), IMPRESSION);
            if before.contains_key(&shown) || after.contains_key(&shown) {
                hold.is_suspended = after.contains_key(&shown);
            }
        }
    }
}

/// Returns true if the proposition has a reported or an implied impression under these `links`.
fn is_shown(profile: &Profile, links: &[Link], proposition: PropositionId) -> bool {
    let is_impression = |link: &Link| profile.offer_facts().outcomes()[link.index].outcome == IMPRESSION;
    links.iter().any(|link| link.proposition == Some(proposition) && (link.implies_impression || is_impression(link)))
}
