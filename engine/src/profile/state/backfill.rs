//! Counts for a profile cap that was added or changed while its offer was live: "1 a day" becomes "1 a week", and
//! today's impression counts.

use std::collections::BTreeSet;

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{CapKey, OfferKey, PlacementKey};
use crate::primitives::counting::Window;
use crate::profile::command::{CountEvent, Counted};
use crate::profile::state::Profile;
use crate::time::Timestamp;

/// A profile cap that was added or changed after its offer went live. Earlier uses are counted from the history.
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
}

impl Backfill {
    /// Counts the uses in `window` that are in the profile's history but not in the cap's counter. O(history).
    pub fn uses(&self, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        let in_history = match self.count_on {
            // Caps on decisions, and on the outcomes of one placement, change only with a restart.
            CountEvent::Decision => 0,
            CountEvent::Impression => self.impressions(profile, window, now),
            CountEvent::Outcome(_) if self.placement.is_some() => 0,
            CountEvent::Outcome(outcome) => {
                let records =
                    profile.outcomes().iter().filter(|record| (record.offer, record.outcome) == (self.offer, outcome));
                records
                    .filter(|record| !record.repeat && !record.withheld && window.contains(record.at, now))
                    .filter(|record| !(record.refunded && self.return_on_refund))
                    .count() as u64
            }
        };
        in_history.saturating_sub(profile.cap_confirmed(self.cap, window, now))
    }

    /// Counts all confirmed uses in `window`: those in the cap's counter, and the earlier ones. O(history).
    pub fn total(&self, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        profile.cap_confirmed(self.cap, window, now) + self.uses(profile, window, now)
    }

    fn impressions(&self, profile: &Profile, window: Window, now: Timestamp) -> u64 {
        let kept = profile.exposures.iter().filter(|seen| {
            seen.offer == self.offer
                && self.placement.is_none_or(|only| only == seen.placement())
                && window.contains(seen.at(), now)
        });
        let totals = profile
            .interactions
            .iter()
            .filter(|interactions| self.placement.is_none() && window.contains(interactions.older_until, now));
        let older = totals.map(|interactions| interactions.older(Counted::Offer(self.offer)));
        kept.count() as u64 + older.map(u64::from).sum::<u64>()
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
