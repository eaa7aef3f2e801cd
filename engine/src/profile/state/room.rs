//! Bounds the parts of a profile that are no facts, such as reservations and the counters of caps.
//!
//! A cap without room for a counter has no unit. Facts are never dropped for room: `apply/fact_quota.rs` refuses new ones.

use crate::keys::{CapKey, Micros, OfferKey, OptOut};
use crate::limits::{INTERACTIONS_PER_PROFILE, ROLLING_TIMES_PER_PROFILE};
use crate::primitives::counting::Window;
use crate::profile::state::{Exposure, InteractionHistory, OutcomeRecord, Profile, Used};
use crate::time::Timestamp;

/// Returns the length that a full list is trimmed to: three quarters of its limit, so that trims are rare.
pub(crate) const fn kept(limit: usize) -> usize {
    limit / 4 * 3
}

/// Drops the oldest items of a list that is sorted by time, if it is over its limit.
fn drop_oldest<T>(list: &mut Vec<T>, limit: usize) {
    if list.len() > limit {
        list.drain(..list.len() - kept(limit));
    }
}

impl Profile {
    /// Trims each list of the profile that exceeds its limit. O(1) if no list does.
    pub(crate) fn make_room(&mut self) {
        self.prune_write_times();
        let Some(interactions) = self.interactions.as_mut() else { return };
        if interactions.offers.drop_superseded() {
            interactions.prune_lapsed();
        }
        if interactions.lapsed.len() > INTERACTIONS_PER_PROFILE {
            interactions.lapsed.rewrite(|list| drop_oldest(list, INTERACTIONS_PER_PROFILE));
        }
        if interactions.opt_outs.len() > INTERACTIONS_PER_PROFILE {
            // An opt-out is never refused, and this one covers all the others.
            interactions.opt_outs = vec![OptOut::All];
            interactions.merges.forget_given(|_| true);
        }
        drop_oldest(&mut interactions.pages, INTERACTIONS_PER_PROFILE);
        if interactions.answered.len() > INTERACTIONS_PER_PROFILE {
            self.prune_answered();
        }
    }

    /// Removes one live impression.
    pub(crate) fn retract_exposure(&mut self, gone: Exposure) {
        self.exposures.remove(gone.at(), |seen| seen.identity() == gone.identity());
    }
}

impl InteractionHistory {
    /// Keeps the value of an impression, so that an export can print it.
    pub(crate) fn note_impression_value(&mut self, seen: Exposure, value: Option<Micros>) {
        let Some(value) = value else { return };
        let place = self.impression_values.partition_point(|(known, _)| known.at() <= seen.at());
        self.impression_values.insert(place, (seen, value));
    }

    /// Undoes [`InteractionHistory::note_impression_value`].
    pub(crate) fn retract_impression_value(&mut self, seen: Exposure, value: Option<Micros>) {
        let Some(value) = value else { return };
        if let Some(place) = self.impression_values.iter().position(|known| *known == (seen, value)) {
            self.impression_values.remove(place);
        }
    }

    /// Adds an outcome after all that are not newer.
    pub(crate) fn insert_outcome(&mut self, outcome: OutcomeRecord) {
        let place = self.outcomes.partition_point(|known| known.at <= outcome.at);
        self.outcomes.insert(place, outcome);
    }

    /// Removes one outcome.
    pub(crate) fn retract_outcome(&mut self, outcome: &OutcomeRecord) {
        if let Some(place) = self.outcomes.iter().position(|known| known == outcome) {
            self.outcomes.remove(place);
        }
    }

    /// Appends an outcome. A repeat is merged with the earlier repeats of its kind.
    pub(crate) fn note_outcome(&mut self, outcome: OutcomeRecord) {
        let same = |known: &OutcomeRecord| known.kind() == outcome.kind();
        let earlier = if outcome.repeat { self.outcomes.iter().position(same) } else { None };
        let outcome = earlier.map_or(outcome, |index| outcome.after(&self.outcomes.remove(index)));
        self.outcomes.push(outcome);
    }

    /// Records the time of a positive outcome, unless the offer has a later one.
    pub(crate) fn note_positive(&mut self, offer: OfferKey, at: Timestamp) {
        match self.answered.binary_search_by_key(&offer, |(known, _)| *known) {
            Ok(index) => self.answered[index].1 = at.max(self.answered[index].1),
            Err(index) => self.answered.insert(index, (offer, at)),
        }
    }

    /// Returns true if the profile has room to count another use of `cap`, leaving room for each reservation to become
    /// a use.
    pub(crate) fn can_count(&self, cap: CapKey, window: Window) -> bool {
        let held = self.reservations.len();
        let known = !self.cap_uses.of(cap).is_empty();
        (known || self.cap_uses.len() + held < INTERACTIONS_PER_PROFILE)
            && match window {
                Window::Rolling { .. } => self.rolling_times() + held < ROLLING_TIMES_PER_PROFILE,
                Window::Lifetime | Window::Calendar(_) => true,
            }
    }

    /// Returns the number of timestamps that all rolling caps store.
    pub(crate) fn rolling_times(&self) -> usize {
        let times = self.cap_uses.iter().map(|use_of| match &use_of.used {
            Used::Rolling(times) => times.len(),
            Used::Lifetime(_) | Used::Calendar(..) => 0,
        });
        times.sum()
    }

    /// Returns true if the profile has room for another reservation.
    pub(crate) fn can_hold(&self) -> bool {
        self.reservations.len() < INTERACTIONS_PER_PROFILE
    }

    /// Returns true if the profile has room for another policy hold.
    pub(crate) fn can_hold_for_policy(&self) -> bool {
        self.policy_holds.len() < INTERACTIONS_PER_PROFILE
    }
}

impl OutcomeRecord {
    /// Returns the fields that must be equal for two repeats to be merged into one record.
    fn kind(&self) -> impl Ord + use<> {
        let currency = self.value.and_then(|amount| amount.currency);
        (self.offer, self.category, self.outcome, self.over_cap, self.repeat, self.has_order, self.withheld, currency)
    }

    /// Returns this record merged with an earlier record of the same kind.
    fn after(mut self, earlier: &OutcomeRecord) -> Self {
        self.times = self.times.saturating_add(earlier.times);
        self.value = match (self.value, earlier.value) {
            (Some(value), Some(before)) => Some(value.plus(before)),
            (value, before) => value.or(before),
        };
        self
    }
}
