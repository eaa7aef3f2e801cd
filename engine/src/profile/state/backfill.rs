//! Counts the uses of a profile cap that its counter lacks, from the customer's history.
//!
//! A cap that was added to a live offer lacks the earlier uses. A calendar cap lacks those whose period has ended in the
//! customer's former time zone, or in that of a merged profile.

use std::collections::BTreeSet;

use crate::catalog::caps::CapDefinition;
use crate::catalog::outcomes::IMPRESSION;
use crate::catalog::tenant::TenantCatalog;
use crate::keys::{CapKey, OfferKey, PlacementKey};
use crate::model::offer::{CapPer, CapScope};
use crate::primitives::counting::{Window, rolling_length};
use crate::profile::command::planning::counted_event;
use crate::profile::command::{CountEvent, Counted};
use crate::profile::state::{Exposure, Profile};
use crate::time::Timestamp;

/// A profile cap whose counter may lack some uses.
#[derive(Clone, Copy, Debug)]
pub struct Backfill {
    /// The key of the cap.
    pub cap: CapKey,
    /// The offer that the cap belongs to.
    pub offer: OfferKey,
    /// The placement that the cap is limited to, if any.
    pub placement: Option<PlacementKey>,
    /// The event that the cap counts.
    pub count_on: CountEvent,
    /// True if fully refunded orders do not count.
    pub return_on_refund: bool,
    /// True for a calendar cap of a tenant whose periods [may shift](TenantCatalog::may_shift_periods).
    pub follows_zone: bool,
    /// True if the cap was added to a live offer.
    pub is_added: bool,
}

impl Backfill {
    /// Returns `None` if the counter of the offer's cap has all uses.
    pub fn of(catalog: &TenantCatalog, offer: OfferKey, cap: &CapDefinition) -> Option<Self> {
        let is_calendar = cap.per != CapPer::Lifetime && rolling_length(cap.per, cap.window).is_none();
        let follows_zone = catalog.may_shift_periods() && is_calendar && cap.scope == CapScope::Profile;

        let count_on = counted_event(catalog, cap).filter(|_| cap.is_backfilled || follows_zone)?;
        let CapDefinition { cap, placement, return_on_refund, is_backfilled: is_added, .. } = *cap;
        Some(Backfill { cap, offer, placement, count_on, return_on_refund, follows_zone, is_added })
    }

    /// Returns false for a cap on decisions or on the outcomes of one placement, which starts at 0 when it is added.
    pub(crate) fn reads_history(&self) -> bool {
        match self.count_on {
            CountEvent::Decision => self.follows_zone,
            CountEvent::Impression => true,
            CountEvent::Outcome(_) => self.follows_zone || self.placement.is_none(),
        }
    }

    fn counts(&self, offer: OfferKey, placement: PlacementKey) -> bool {
        offer == self.offer && self.placement.is_none_or(|only| only == placement)
    }

    /// Counts the uses in `window` that are in the profile's history but not in the cap's counter. O(history).
    pub fn uses(&self, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        self.uses_with(|| self.impressions(profile, window, now), profile, window, now)
    }

    /// Like [`Backfill::uses`], for a caller who can count the `listed` impressions that the cap applies to.
    /// O(log history + facts in the window).
    pub(crate) fn uses_with(
        &self,
        listed: impl FnOnce() -> u64,
        profile: &Profile,
        window: Window,
        now: Timestamp,
    ) -> u64 {
        if !self.reads_history() {
            return 0;
        }

        self.in_history(listed, profile, window, now).saturating_sub(profile.cap_confirmed(self.cap, window, now))
    }

    /// Returns true if the history has a use in `window`. O(history).
    pub(crate) fn has_history(&self, profile: &Profile, window: Window, now: Timestamp) -> bool {
        self.in_history(|| self.impressions(profile, window, now), profile, window, now) > 0
    }

    fn impressions(&self, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        profile.exposures.count(window, now, |seen: &Exposure| self.counts(seen.offer, seen.placement()))
    }

    fn in_history(&self, listed: impl FnOnce() -> u64, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        match self.count_on {
            CountEvent::Decision => {
                let proposed = profile.offer_facts().propositions_of(self.offer).map(|known| known.shown);
                proposed
                    .filter(|shown| self.counts(shown.offer, shown.placement()) && window.contains(shown.at(), now))
                    .count() as u64
            }
            CountEvent::Impression => listed() + self.old_impressions(profile, window, now),

            CountEvent::Outcome(outcome) => {
                let recent = window.skip_earlier(profile.outcomes(), |record| record.at, now);
                let records = recent
                    .iter()
                    .filter(|record| record.outcome == outcome && self.counts(record.offer, record.placement));
                records
                    .filter(|record| !record.repeat && !record.withheld && window.contains(record.at, now))
                    .filter(|record| !(record.refunded && self.return_on_refund))
                    .count() as u64
            }
        }
    }

    /// Counts all confirmed uses in `window`: those in the cap's counter, and the earlier ones. O(history).
    pub fn total(&self, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        profile.cap_confirmed(self.cap, window, now) + self.uses(profile, window, now)
    }

    fn old_impressions(&self, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        let totals = profile.interactions.iter().filter(|interactions| {
            self.is_added && self.placement.is_none() && window.contains(interactions.older_until, now)
        });
        let older = totals.map(|interactions| interactions.older(Counted::Offer(self.offer)));
        older.map(u64::from).sum()
    }

    /// Counts the offer's pending propositions that were reserved before this cap existed. O(reservations + outcomes).
    pub fn reservations(&self, profile: &Profile, now: Timestamp) -> u64 {
        let Some(interactions) = &profile.interactions else { return 0 };
        let live = interactions
            .reservations
            .iter()
            .filter(|held| (held.offer, held.count_on) == (self.offer, self.count_on) && now < held.expires_at)
            .filter(|held| self.placement.is_none_or(|only| only == held.placement));
        let mut open: BTreeSet<_> = live.map(|held| (held.decision, held.rank)).collect();
        let awaited = if let CountEvent::Outcome(outcome) = self.count_on { outcome } else { IMPRESSION };
        let of_offer = interactions.offers.outcomes_of(self.offer);
        let answered =
            of_offer.filter(|known| known.outcome == awaited || awaited == IMPRESSION && known.shows_offer());
        let answered = answered.filter_map(|known| known.proposition());
        for counted in
            answered.chain(interactions.reservations.of(self.cap).iter().map(|held| (held.decision, held.rank)))
        {
            open.remove(&counted);
        }
        open.len() as u64
    }
}
