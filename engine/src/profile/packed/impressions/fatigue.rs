//! Fatigue as a decayed sum: Σ 2^(-age / half-life) over an offer's impressions (docs/adr/0007).
//!
//! The sum over the sealed impressions is taken once, at the time of the newest of them. A reader decays it to its own time.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{Impressions, Sealed};
use crate::keys::OfferKey;
use crate::profile::state::Exposure;
use crate::time::Timestamp;

/// After this many half-lives, an impression no longer changes a sum of 1 in an `f64`, so sums leave it out.
const HALF_LIVES_MAX: f64 = f64::MANTISSA_DIGITS as f64;

/// The sums that readers have needed, sorted by offer. No result depends on which they are, so they are not stored.
#[derive(Debug, Default)]
pub(super) struct DecayedSums(Mutex<Vec<DecayedSum>>);

#[derive(Clone, Copy, Debug)]
struct DecayedSum {
    offer: OfferKey,
    half_life_ms: f64,
    /// The sum has only the impressions after this time.
    after: Timestamp,
    sum: f64,
}

/// Returns the weight of an impression of the age `age_ms`. One from the future weighs 1.
fn decay(age_ms: i64, half_life_ms: f64) -> f64 {
    libm::exp2(-(age_ms.max(0) as f64) / half_life_ms)
}

/// Returns the greatest age that a sum includes, in milliseconds.
fn reach_ms(half_life_ms: f64) -> i64 {
    (half_life_ms * HALF_LIVES_MAX) as i64
}

impl Impressions {
    /// Returns the sum of `2^(-age / half_life_ms)` over the impressions of `offer` after the time `after(offer)`.
    /// O(log offers + open impressions), apart from the first call after a chunk has changed.
    pub fn fatigue(
        &self,
        offer: OfferKey,
        half_life_ms: f64,
        after: impl Fn(OfferKey) -> Timestamp,
        now: Timestamp,
    ) -> f64 {
        let own_after = after(offer);
        let is_counted = |seen: &Exposure| seen.offer == offer && seen.at() > own_after;
        let weight = |seen: Exposure| decay(now.since_ms(seen.at()), half_life_ms);
        let of_open: f64 = self.open.iter().copied().filter(is_counted).map(weight).sum();

        match self.sealed.as_deref().filter(|sealed| sealed.last_at > own_after) {
            None => of_open,
            // A merge can bring impressions from a clock that is ahead.
            Some(sealed) if now < sealed.last_at => self.of_offer(offer).filter(is_counted).map(weight).sum(),
            Some(sealed) => {
                let sum = sealed.decayed_sum((offer, own_after), half_life_ms, &after);
                of_open + sum * decay(now.since_ms(sealed.last_at), half_life_ms)
            }
        }
    }
}

impl Sealed {
    fn decayed_sum(
        &self,
        (offer, own_after): (OfferKey, Timestamp),
        half_life_ms: f64,
        after: &dyn Fn(OfferKey) -> Timestamp,
    ) -> f64 {
        let mut sums = self.sums.lock();
        if sums.is_empty() {
            // Most offers have the tenant's half-life, so one pass serves them all.
            *sums = self.add_up(self.kinds().map(|kind| kind.last.offer), half_life_ms, after);
        }

        let Ok(place) = sums.binary_search_by_key(&offer, |known| known.offer) else { return 0.0 };
        if sums[place].half_life_ms != half_life_ms || sums[place].after != own_after {
            sums[place] = self.add_up([offer].into_iter(), half_life_ms, after)[0];
        }
        sums[place].sum
    }

    /// Returns the sum of each of the `offers`, sorted by offer. O(kinds · log + impressions within reach).
    fn add_up(
        &self,
        offers: impl Iterator<Item = OfferKey>,
        half_life_ms: f64,
        after: &dyn Fn(OfferKey) -> Timestamp,
    ) -> Vec<DecayedSum> {
        let mut by_offer = BTreeMap::new();
        by_offer.extend(offers.map(|offer| (offer, DecayedSum { offer, half_life_ms, after: after(offer), sum: 0.0 })));
        let mut sums = Vec::from_iter(by_offer.into_values());

        let place_of = |offer| sums.binary_search_by_key(&offer, |known| known.offer).ok();
        let places = Vec::from_iter(self.kinds.iter().map(|kind| place_of(kind.as_ref()?.last.offer)));

        let anchor = self.last_at;
        for row in self.rows_since(anchor.plus_ms(-reach_ms(half_life_ms))) {
            if let Some(known) = places[row.kind].map(|place| &mut sums[place]).filter(|known| row.at > known.after) {
                known.sum += decay(anchor.since_ms(row.at), half_life_ms);
            }
        }
        sums
    }
}

impl DecayedSums {
    fn lock(&self) -> MutexGuard<'_, Vec<DecayedSum>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops the sums if any of them includes impressions of the age `age_ms`. So aging usually keeps them.
    pub(super) fn forget_reaching(&mut self, age_ms: i64) {
        let mut sums = self.lock();
        if sums.iter().any(|known| age_ms <= reach_ms(known.half_life_ms)) {
            *sums = Vec::new();
        }
    }
}

impl Clone for DecayedSums {
    fn clone(&self) -> Self {
        DecayedSums(Mutex::new(self.lock().clone()))
    }
}
