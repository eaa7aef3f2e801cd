//! A tenant's counts, from one shard or summed over several.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::encode;
use crate::keys::{CategoryKey, ModelKey, OfferKey};
use crate::primitives::stable_hash::{GAMMA, mix};
use crate::profile::tallies::counts::{Counter, Counts};
use crate::profile::tallies::evidence::{Evidence, Tally};
use crate::profile::tallies::evidence_rules::FULL_WEIGHT;
use crate::profile::tallies::receptions::Reception;
use crate::profile::tallies::strata::{Cohorts, StratumKey};

/// A tenant's outcome counts: in total, by offer, by category, and by group of similar customers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Tallies {
    /// The tally of all offers together.
    pub all: Tally,
    /// The tally of each offer, sorted by key and without duplicates.
    pub offers: Vec<(OfferKey, Tally)>,
    /// The tally of each category, sorted by key and without duplicates.
    pub categories: Vec<(CategoryKey, Tally)>,
    /// The uplift counts by model, offer and stratum, sorted by key and without duplicates.
    pub strata: Vec<(StratumKey, Cohorts)>,
    /// The counts for online learners and calibration by model, offer and group, sorted and without duplicates.
    pub receptions: Vec<(Reception, Tally)>,
}

impl Tallies {
    /// Returns the rounded tallies of a single shard's evidence. O(offers).
    pub fn of(evidence: &Evidence) -> Self {
        Tallies::weighted(evidence.weighted()).rounded()
    }

    /// Returns the tallies of a shard's [weighted sum](Evidence::weighted), in hundredths. O(offers).
    pub fn weighted(counts: &Counts) -> Self {
        fn list<K: Copy, C: Copy>(map: &BTreeMap<K, C>) -> Vec<(K, C)> {
            map.iter().map(|(key, counter)| (*key, *counter)).collect()
        }
        Tallies {
            all: counts.all,
            offers: list(&counts.offers),
            categories: list(&counts.categories),
            strata: list(&counts.strata),
            receptions: list(&counts.receptions),
        }
    }

    /// Rounds hundredths to whole counts.
    /// Each entry's threshold is a hash of its key, so many small entries keep their overall rate.
    #[must_use]
    pub fn rounded(mut self) -> Self {
        fn whole<C: Counter>(counter: C, seed: u64) -> C {
            let full = u64::from(FULL_WEIGHT);
            // A total is below 0 while the shard that has counted a withdrawn customer is missing.
            let at_least_zero = |sum: u64| sum.cast_signed().max(0).cast_unsigned();
            counter.combine(counter, |sum, _| (at_least_zero(sum) + mix(seed.wrapping_add(GAMMA)) % full) / full)
        }

        fn round<K, C: Counter>(entries: &mut Vec<(K, C)>, seed: impl Fn(&K) -> u64) {
            entries.retain_mut(|(key, counter)| {
                *counter = whole(*counter, seed(key));
                *counter != C::default()
            });
        }

        self.all = whole(self.all, 0);
        round(&mut self.offers, |offer| offer.0.into());
        round(&mut self.categories, |category| category.0.into());
        round(&mut self.strata, |place| xxh3_64(&encode(place)));
        round(&mut self.receptions, |place| xxh3_64(&encode(place)));
        self
    }

    /// Adds up the tallies of several shards. Their order does not change the result. O(entries · log shards).
    pub fn sum<'a>(shards: impl IntoIterator<Item = &'a Tallies>) -> Self {
        let mut sum = Tallies::default();
        for shard in shards {
            sum.all = sum.all.combine(shard.all, u64::wrapping_add);
            sum.offers.extend_from_slice(&shard.offers);
            sum.categories.extend_from_slice(&shard.categories);
            sum.strata.extend_from_slice(&shard.strata);
            sum.receptions.extend_from_slice(&shard.receptions);
        }
        unite(&mut sum.offers);
        unite(&mut sum.categories);
        unite(&mut sum.strata);
        unite(&mut sum.receptions);
        sum
    }

    /// Returns the uplift counts of `model`, or for `None` those of flows without an uplift model. O(log counters).
    pub fn strata_of(&self, model: Option<ModelKey>) -> &[(StratumKey, Cohorts)] {
        let first = self.strata.partition_point(|(place, _)| place.model < model);
        let strata = &self.strata[first..];
        &strata[..strata.partition_point(|(place, _)| place.model == model)]
    }

    /// Returns the counts for this online learner or calibrated model. O(log places).
    pub fn receptions_of(&self, model: ModelKey) -> &[(Reception, Tally)] {
        let first = self.receptions.partition_point(|(place, _)| place.model < model);
        let receptions = &self.receptions[first..];
        &receptions[..receptions.partition_point(|(place, _)| place.model == model)]
    }
}

/// Sorts the entries, and adds up entries with the same key.
fn unite<K: Ord + Copy, C: Counter>(entries: &mut Vec<(K, C)>) {
    // Each shard's are sorted already: the stable sort merges such runs.
    entries.sort_by_key(|(key, _)| *key);
    entries.dedup_by(|later, kept| {
        let is_same = later.0 == kept.0;
        if is_same {
            kept.1 = kept.1.combine(later.1, u64::wrapping_add);
        }
        is_same
    });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::profile::tallies::evidence::Observation;
    use crate::profile::tallies::evidence_rules::Source;
    use crate::profile::tallies::receptions::{FeatureBins, Groups};
    use crate::time::Day;

    fn observations() -> impl Strategy<Value = Vec<(u8, u32, Option<u32>, bool)>> {
        prop::collection::vec((0..4u8, 0..6u32, prop::option::of(0..3u32), any::<bool>()), 0..80)
    }

    proptest! {
        #[test]
        fn what_shards_counted_apart_sums_to_what_one_would_have_counted(seen in observations()) {
            let mut apart = vec![Evidence::default(); 4];
            let mut together = Evidence::default();
            for (shard, offer, category, positive) in seen {
                let category = category.map(CategoryKey);
                let groups = Groups::of([offer as u8 % 2, shard % 2]);
                let feature_bins = (0..offer % 3).map(|model| FeatureBins { model: ModelKey(model), offer: None, groups }).collect();
                let offer = OfferKey(offer);
                let source = Source::Known;
                let day = Day(shard.into());
                // Each was shown, and maybe came to something.
                let one = Observation { offer, category, feature_bins, source, day, shown: true, positive };
                apart[usize::from(shard)].observe(&one);
                together.observe(&one);
            }
            let apart: Vec<Tallies> = apart.iter().map(Tallies::of).collect();
            let sum = Tallies::sum(&apart);
            prop_assert_eq!(&sum, &Tallies::of(&together));
            prop_assert_eq!(&sum, &Tallies::sum(apart.iter().rev()));
        }
    }

    #[test]
    fn entries_of_any_order_and_size_add_up_without_overflow() {
        let full = Tally { shown: u64::MAX, positive: 1 };
        let offers = vec![(OfferKey(9), full), (OfferKey(1), full), (OfferKey(9), full)];
        let strange = Tallies { all: full, offers, ..Tallies::default() };
        let sum = Tallies::sum([&strange, &strange]);
        let expected = |positive: u64| Tally { shown: positive.wrapping_neg(), positive };
        assert_eq!(sum.offers, [(OfferKey(1), expected(2)), (OfferKey(9), expected(4))]);
        assert_eq!(sum.all, expected(2));
        assert!(sum.rounded().offers.iter().all(|(_, tally)| tally.shown == 0));
    }

    #[test]
    fn rounding_keeps_the_rate_of_many_small_entries() {
        let offers = (0..10_000).map(|offer| (OfferKey(offer), Tally { shown: 70, positive: 10 })).collect();
        let rounded = Tallies { offers, ..Tallies::default() }.rounded();
        let mut sum = Tally::default();
        rounded.offers.iter().for_each(|(_, tally)| sum.add_times(*tally, 1));
        assert!(sum.shown.abs_diff(7_000) < 150 && sum.positive.abs_diff(1_000) < 100, "{sum:?}");
        assert!(rounded.offers.iter().all(|(_, tally)| tally.positive <= tally.shown));
    }
}
