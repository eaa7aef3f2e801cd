//! A shard's counters for online learners (docs/adr/0026): the response to an offer among customers that a model groups together.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::keys::{ModelKey, OfferKey};
use crate::limits::{RECEPTION_DAYS, RECEPTIONS_PER_TENANT};
use crate::profile::evidence::{Observation, Tally};
use crate::time::DAY_MS;

/// In which group each feature of a model puts a customer: the place of a bin, or after the last one where the value is in none. A byte for each feature of
/// at most eight, so that it says how many there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Groups(u64);

impl Groups {
    /// By feature, in order. [`MODEL_STRATA_MAX`](crate::limits::MODEL_STRATA_MAX) allows no more features than fit, and no more groups of one.
    pub fn of(groups: impl IntoIterator<Item = u8>) -> Self {
        let bytes = groups.into_iter().zip((0..u64::BITS).step_by(8));
        Groups(bytes.fold(0, |packed, (group, shift)| packed | u64::from(group.saturating_add(1)) << shift))
    }

    /// By feature, in order.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        self.0.to_le_bytes().into_iter().take_while(|byte| *byte > 0).map(|byte| byte - 1)
    }
}

/// The customer of a decision as an online learner sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FeatureBins {
    /// The online learner.
    pub model: ModelKey,
    /// The customer's group in each of the learner's features.
    pub groups: Groups,
}

/// The key of a counter; sorts ascending by model, offer, groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Reception {
    /// For which learner.
    pub model: ModelKey,
    /// The offer.
    pub offer: OfferKey,
    /// The customers' group in each feature.
    pub groups: Groups,
}

/// A tenant's counters in one shard, each with the day on which the offer was last shown there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receptions(BTreeMap<Reception, (Tally, i64)>);

impl Receptions {
    /// Counts what one proposition adds, for each learner that it teaches. O(log places); O(places) for a new one where there is no room.
    pub(super) fn observe(&mut self, seen: &Observation) {
        let day = seen.at.0.div_euclid(DAY_MS);
        for FeatureBins { model, groups } in &seen.feature_bins {
            let place = Reception { model: *model, offer: seen.offer, groups: *groups };
            let has_place = self.0.contains_key(&place) || seen.shown && self.has_room(day);
            if !has_place {
                continue;
            }
            let (tally, last_shown) = self.0.entry(place).or_default();
            tally.see(seen);
            *last_shown = if seen.shown { day } else { *last_shown };
        }
    }

    /// Returns true if there is room for another place, once those are gone that nothing was shown in for long.
    fn has_room(&mut self, day: i64) -> bool {
        if self.0.len() >= RECEPTIONS_PER_TENANT {
            self.0.retain(|_, (_, last_shown)| day - *last_shown < RECEPTION_DAYS);
        }
        self.0.len() < RECEPTIONS_PER_TENANT
    }

    /// The counters as they are stored.
    pub(super) fn stored(&self) -> Vec<(Reception, Tally, i64)> {
        self.0.iter().map(|(place, (tally, last_shown))| (*place, *tally, *last_shown)).collect()
    }

    /// Adds stored counters.
    pub(super) fn restore(&mut self, stored: Vec<(Reception, Tally, i64)>) {
        self.0.extend(stored.into_iter().map(|(place, tally, last_shown)| (place, (tally, last_shown))));
    }

    /// Counters by place.
    pub fn iter(&self) -> impl Iterator<Item = (Reception, Tally)> + '_ {
        self.0.iter().map(|(place, (tally, _))| (*place, *tally))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Timestamp;

    #[test]
    fn groups_say_how_many_features_there_are() {
        for groups in [&[][..], &[0], &[63], &[0, 0], &[1, 0, 1, 1, 0, 1], &[0, 254, 0, 0, 7, 0, 0, 1]] {
            assert_eq!(Groups::of(groups.iter().copied()).iter().collect::<Vec<_>>(), groups);
        }
        assert!(Groups::of([0]) != Groups::of([0, 0]) && Groups::of([]) != Groups::of([0]));
    }

    fn seen(offer: u32, day: i64, shown: bool) -> Observation {
        let feature_bins = vec![FeatureBins { model: ModelKey(1), groups: Groups::of([0, 2]) }];
        let (offer, at) = (OfferKey(offer), Timestamp(day * DAY_MS + 5));
        Observation { offer, category: None, feature_bins, at, shown, positive: !shown }
    }

    fn tally(receptions: &Receptions, offer: u32) -> Option<(u64, u64)> {
        let found = receptions.iter().find(|(place, _)| place.offer == OfferKey(offer));
        found.map(|(_, tally)| (tally.shown, tally.positive))
    }

    #[test]
    fn where_there_is_no_room_what_was_not_shown_for_thirty_days_goes_and_nothing_else() {
        let most = RECEPTIONS_PER_TENANT as u32;
        let mut receptions = Receptions::default();
        (0..most).for_each(|offer| receptions.observe(&seen(offer, 100, true)));
        receptions.observe(&seen(0, 100, false));
        receptions.observe(&seen(1, 101, true));
        receptions.observe(&seen(most, 129, true));
        receptions.observe(&seen(most, 129, false));
        assert_eq!((tally(&receptions, most), tally(&receptions, 0)), (None, Some((1, 1))), "29 days are not long");
        // An outcome alone does not keep it: nobody is asked any more.
        receptions.observe(&seen(0, 129, false));
        let mut restored = Receptions::default();
        restored.restore(receptions.stored());
        assert_eq!(restored, receptions);
        for mut receptions in [receptions, restored] {
            receptions.observe(&seen(most, 130, true));
            let left: Vec<u32> = receptions.iter().map(|(place, _)| place.offer.0).collect();
            assert_eq!((left, tally(&receptions, 1)), (vec![1, most], Some((2, 0))));
        }
    }
}
