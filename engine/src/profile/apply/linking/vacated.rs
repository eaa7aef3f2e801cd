//! Gives a proposition its reservations back when its implied impression moves to another one.
//!
//! The proposition may still be shown. Without its reservations, a strict cap would let the offer be proposed once too often.

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::CapKey;
use crate::profile::apply::draft::Draft;
use crate::profile::command::{CountEvent, TakeAccount};
use crate::profile::ledger::attribution::Link;
use crate::profile::ledger::offer_facts::{PropositionFact, PropositionId};
use crate::profile::state::{Profile, Reservation};
use crate::profile::store::access::StateReader;

impl<L: StateReader> Draft<'_, L> {
    /// Hands the reservations of the propositions that get an impression to those that lose theirs, because the
    /// impression brings its own units. Returns the reservations that are still missing, for [`Draft::reserve_if_free`].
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

    /// Reserves those of the units that are free.
    pub(super) fn reserve_if_free(&mut self, profile: &mut Profile, missing: Vec<Reservation>) {
        missing.into_iter().for_each(|unit| _ = self.reserve_unit(profile, unit));
    }

    /// Returns the units that waiting propositions lose under the new `links`.
    fn vacated_units(&self, profile: &Profile, links: &[Link]) -> Vec<Reservation> {
        let facts = profile.offer_facts();
        let mut units = Vec::new();
        for link in links {
            let outcome = &facts.outcomes()[link.index];
            if let Some((booked, from)) = outcome.booked().zip(outcome.proposition())
                && link.proposition != Some(from)
                && let Some(left) =
                    facts.proposition(outcome.shown.offer, from).filter(|left| left.is_pending(self.now()))
                && !is_shown(profile, links, from)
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

/// Returns true if the proposition has a reported or an implied impression under these `links`.
fn is_shown(profile: &Profile, links: &[Link], proposition: PropositionId) -> bool {
    let is_impression = |link: &Link| profile.offer_facts().outcomes()[link.index].outcome == IMPRESSION;
    links.iter().any(|link| link.proposition == Some(proposition) && (link.implies_impression || is_impression(link)))
}
