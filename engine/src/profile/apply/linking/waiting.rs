//! Keeps the reservations and policy holds of propositions in step with their impressions.
//!
//! Law "Waiting": until they expire, a proposition has its reservations and policy holds exactly while it has no impression.
//! An impression that names no proposition can move to another one. The first may then still be shown, and without
//! its reservations a strict cap or policy would let the offer be proposed once too often.

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::CapKey;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::linking::{Joined, Labels};
use crate::profile::command::{CountEvent, TakeAccount};
use crate::profile::ledger::attribution::Link;
use crate::profile::ledger::offer_facts::{Booked, OutcomeFact, PropositionFact, PropositionId};
use crate::profile::state::{InteractionHistory, PolicyHold, Profile, Reservation};
use crate::profile::store::access::StateReader;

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

    /// Frees the units that a proposition has reserved for an `outcome` that joins it late. Without a proposition, the
    /// outcome has taken units of its own.
    pub(super) fn end_awaiting(&mut self, profile: &mut Profile, outcome: &OutcomeFact, joined: Option<PropositionId>) {
        if outcome.proposition().is_some() {
            return;
        }

        let event = CountEvent::Outcome(outcome.outcome);
        let is_awaiting = |held: &Reservation| held.count_on == event && Some((held.decision, held.rank)) == joined;
        for held in profile.interactions.get_or_insert_default().reservations.take(is_awaiting) {
            self.give_back(held.account);
        }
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
