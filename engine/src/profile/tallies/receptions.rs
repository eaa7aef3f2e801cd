//! A shard's counters for online learners (docs/adr/0026): the response to an offer among customers that a model groups
//! together. A calibrated model groups customers by its own value (docs/adr/0054).

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::keys::{ModelKey, OfferKey};
use crate::limits::{RECEPTION_DAYS, RECEPTIONS_PER_TENANT, RECEPTIONS_SPARE};
use crate::profile::tallies::evidence::Observation;
use crate::time::Day;

/// The offer key of a shared counter. When the table of counters is full, a calibrated model counts all further offers
/// under this key.
pub const OTHER_OFFERS: OfferKey = OfferKey(u32::MAX);

/// A calibrated model's raw prediction for one proposition, rounded so that propositions can be counted by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Level {
    /// The model's [version](crate::model::algorithm::AlgorithmModel::calibrated_version).
    pub version: u16,
    /// The log-odds of the model's uncalibrated prediction, as a whole number of fixed-size steps; see
    /// [`calibration_step`](crate::learn::calibration_step).
    pub step: i8,
}

/// A customer's bin in each feature of a model: one byte each, for at most eight features. A value in no bin gets the
/// index after the last bin. A calibrated model has a [`Level`] instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Groups(u64);

impl Groups {
    /// Packs the customer's bin index in each feature, in feature order.
    /// [`MODEL_STRATA_MAX`](crate::limits::MODEL_STRATA_MAX) ensures that the indexes fit.
    pub fn of(groups: impl IntoIterator<Item = u8>) -> Self {
        let bytes = groups.into_iter().zip((0..u64::BITS).step_by(8));
        Groups(bytes.fold(0, |packed, (group, shift)| packed | u64::from(group.saturating_add(1)) << shift))
    }

    /// Returns the bin index of each feature, in feature order.
    pub fn iter(self) -> impl Iterator<Item = u8> {
        self.0.to_le_bytes().into_iter().take_while(|byte| *byte > 0).map(|byte| byte - 1)
    }

    /// Returns the group in which a calibrated model counts the propositions with this prediction level.
    pub fn of_level(Level { version, step }: Level) -> Self {
        // The first byte is 0 and the second is not, which no list of features gives.
        let [low, high] = version.to_le_bytes();
        Groups(u64::from(u32::from_le_bytes([0, step.abs_diff(i8::MIN).max(1), low, high])))
    }

    /// Returns the rounded prediction that this value holds for a calibrated model; `None` if it holds feature bins.
    pub fn level(self) -> Option<Level> {
        let [0, step @ 1..=u8::MAX, low, high, ..] = self.0.to_le_bytes() else { return None };
        Some(Level { version: u16::from_le_bytes([low, high]), step: i8::MIN.wrapping_add_unsigned(step) })
    }
}

/// The feature bins of a decision's customer in one online learner or calibrated model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FeatureBins {
    /// The key of the model.
    pub model: ModelKey,
    /// The offer that the bins apply to; `None` if they apply to all offers of the decision.
    pub offer: Option<OfferKey>,
    /// The customer's bin in each of the model's features.
    pub groups: Groups,
}

impl FeatureBins {
    /// Returns true if these bins apply to `offer`.
    pub fn is_about(&self, offer: OfferKey) -> bool {
        self.offer.is_none_or(|only| only == offer)
    }
}

/// The key of an online learner's counter. Sorts by model, offer and groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Reception {
    /// The key of the model.
    pub model: ModelKey,
    /// The key of the offer.
    pub offer: OfferKey,
    /// The bin, in each feature, of the customers that the counter covers.
    pub groups: Groups,
}

/// The keys of a tenant's online learning counters in one shard, each with the day of its last impression.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Receptions(BTreeMap<Reception, Day>);

impl Receptions {
    /// Returns the keys of the counters that a proposition adds to (one per model), and the keys that were evicted to
    /// make room. O(log counters), or O(counters) when a new counter finds the table full.
    pub(crate) fn admit(&mut self, seen: &Observation) -> (Vec<Reception>, Vec<Reception>) {
        let mut places = Vec::new();
        let mut evicted = Vec::new();
        for FeatureBins { model, groups, .. } in seen.feature_bins.iter().filter(|bins| bins.is_about(seen.offer)) {
            let mut place = Reception { model: *model, offer: seen.offer, groups: *groups };
            if !(self.0.contains_key(&place) || seen.shown && self.has_room(place, seen.day, &mut evicted)) {
                place.offer = OTHER_OFFERS;
                let has_spare = groups.level().is_some() && self.0.len() < RECEPTIONS_PER_TENANT + RECEPTIONS_SPARE;
                if !(self.0.contains_key(&place) || seen.shown && has_spare) {
                    continue;
                }
            }
            let last_shown = self.0.entry(place).or_default();
            *last_shown = if seen.shown { seen.day.max(*last_shown) } else { *last_shown };
            places.push(place);
        }
        (places, evicted)
    }

    /// Adds the keys of another shard while there is room, so that a click counts here although its impression counted
    /// there.
    pub(crate) fn absorb(&mut self, other: &Receptions) {
        for (place, day) in &other.0 {
            if self.0.len() < RECEPTIONS_PER_TENANT || self.0.contains_key(place) {
                let last_shown = self.0.entry(*place).or_default();
                *last_shown = (*day).max(*last_shown);
            }
        }
    }

    /// Returns true if there is room for the counter `new`. A full table first drops counters that have long been idle,
    /// and those of the model's other versions that were not used today.
    fn has_room(&mut self, new: Reception, day: Day, evicted: &mut Vec<Reception>) -> bool {
        // If the shared counter was used today, the table has already been searched.
        let was_searched = || self.0.get(&Reception { offer: OTHER_OFFERS, ..new }).is_some_and(|last| *last >= day);
        if self.0.len() >= RECEPTIONS_PER_TENANT && !was_searched() {
            let version = |place: &Reception| place.groups.level().map(|level| level.version);
            let idle = self.0.extract_if(.., |place, last_shown| {
                let is_replaced = place.model == new.model && version(place) != version(&new);
                day.since(*last_shown) >= if is_replaced { 1 } else { RECEPTION_DAYS }
            });
            evicted.extend(idle.map(|(place, _)| place));
        }
        self.0.len() < RECEPTIONS_PER_TENANT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::tallies::evidence::Evidence;
    use crate::profile::tallies::evidence_rules::Source;

    #[test]
    fn groups_say_how_many_features_there_are() {
        for groups in [&[][..], &[0], &[63], &[0, 0], &[1, 0, 1, 1, 0, 1], &[0, 254, 0, 0, 7, 0, 0, 1]] {
            assert_eq!(Groups::of(groups.iter().copied()).iter().collect::<Vec<_>>(), groups);
        }
        assert!(Groups::of([0]) != Groups::of([0, 0]) && Groups::of([]) != Groups::of([0]));
    }

    fn seen(offer: u32, day: u16, shown: bool) -> Observation {
        let feature_bins = vec![FeatureBins { model: ModelKey(1), offer: None, groups: Groups::of([0, 2]) }];
        let offer = OfferKey(offer);
        let source = Source::Known;
        let day = Day(day);
        Observation { offer, category: None, feature_bins, source, day, shown, positive: !shown }
    }

    fn tally(evidence: &Evidence, offer: u32) -> Option<(u64, u64)> {
        let found = evidence.weighted().receptions.iter().find(|(place, _)| place.offer == OfferKey(offer));
        found.map(|(_, tally)| (tally.shown / 100, tally.positive / 100))
    }

    #[test]
    fn calibration_shares_a_counter_when_the_table_is_full_and_frees_those_of_replaced_versions() {
        let level = |version| Level { version, step: -83 };
        let scored = |offer, version, day, shown| {
            let groups = Groups::of_level(level(version));
            let bins = |offer| FeatureBins { model: ModelKey(1), offer: Some(OfferKey(offer)), groups };
            Observation { feature_bins: vec![bins(offer), bins(offer + 1)], ..seen(offer, day, shown) }
        };
        let most = RECEPTIONS_PER_TENANT as u32;
        let mut evidence = Evidence::default();
        (0..most + 3).for_each(|offer| evidence.observe(&scored(offer, 7, 100, true)));
        evidence.observe(&scored(most, 7, 100, false));
        assert_eq!([0, most, OTHER_OFFERS.0].map(|offer| tally(&evidence, offer)), [Some((1, 0)), None, Some((3, 1))]);
        evidence.observe(&scored(5, 8, 101, true));
        let left: Vec<_> =
            evidence.weighted().receptions.keys().map(|place| (place.offer.0, place.groups.level())).collect();
        assert_eq!(left, [(5, Some(level(8)))]);
    }

    #[test]
    fn where_there_is_no_room_what_was_not_shown_for_thirty_days_goes_and_nothing_else() {
        let most = RECEPTIONS_PER_TENANT as u32;
        let mut evidence = Evidence::default();
        (0..most).for_each(|offer| evidence.observe(&seen(offer, 100, true)));
        evidence.observe(&seen(0, 100, false));
        evidence.observe(&seen(1, 101, true));
        evidence.observe(&seen(most, 129, true));
        evidence.observe(&seen(most, 129, false));
        assert_eq!((tally(&evidence, most), tally(&evidence, 0)), (None, Some((1, 1))), "29 days are not long");
        // An outcome alone does not keep it: nobody is asked any more.
        evidence.observe(&seen(0, 129, false));
        let restored = evidence.restored();
        assert_eq!(restored, evidence);
        for mut evidence in [evidence, restored] {
            evidence.observe(&seen(most, 130, true));
            let left: Vec<u32> = evidence.weighted().receptions.keys().map(|place| place.offer.0).collect();
            assert_eq!((left, tally(&evidence, 1)), (vec![1, most], Some((2, 0))));
        }
    }
}
