//! Counters for learning. Tables of them can be added and subtracted.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::keys::{CategoryKey, OfferKey};
use crate::profile::records::dropped::Drops;
use crate::profile::tallies::evidence::Tally;
use crate::profile::tallies::receptions::Reception;
use crate::profile::tallies::strata::{Cohorts, StratumKey, Support};

/// A group of sums that can be added and subtracted together.
pub trait Counter: Copy + Default + PartialEq {
    /// Applies `with` to each pair of corresponding sums in `self` and `other`.
    #[must_use]
    fn combine(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self;

    /// Adds `other` multiplied by `times`, which may be negative. A shard can take back what another has counted, so its
    /// sums wrap around below 0, and only the total over all shards is a count.
    fn add_times(&mut self, other: Self, times: i64) {
        *self = self.combine(other, |own, more| own.wrapping_add_signed(more.cast_signed().wrapping_mul(times)));
    }
}

impl Counter for Tally {
    fn combine(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Tally { shown: with(self.shown, other.shown), positive: with(self.positive, other.positive) }
    }
}

/// All counters of one period, or a weighted sum of periods. The maps hold no zeros.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counts {
    /// The sum over all offers, deleted ones included.
    pub all: Tally,
    /// The tally of each offer.
    pub offers: BTreeMap<OfferKey, Tally>,
    /// The tally of each category.
    pub categories: BTreeMap<CategoryKey, Tally>,
    /// The uplift counters, by model, offer and stratum.
    pub strata: BTreeMap<StratumKey, Cohorts>,
    /// The conversions that `strata` lacks, by their origins, so that their days can be dropped. Empty in a weighted sum.
    pub(crate) conversions: BTreeMap<(StratumKey, Support), Cohorts>,
    /// The tallies for online learners and calibration, by model, offer and feature groups.
    pub receptions: BTreeMap<Reception, Tally>,
}

/// Adds `counter` multiplied by `times` to the entry of `key`, and removes an entry that becomes zero.
pub(crate) fn add_at<K: Ord + Clone, C: Counter>(map: &mut BTreeMap<K, C>, key: K, counter: C, times: i64) {
    let own = map.entry(key.clone()).or_default();
    own.add_times(counter, times);
    if *own == C::default() {
        map.remove(&key);
    }
}

fn add<K: Ord + Clone, C: Counter>(own: &mut BTreeMap<K, C>, more: &BTreeMap<K, C>, times: i64) {
    more.iter().for_each(|(key, counter)| add_at(own, key.clone(), *counter, times));
}

/// Returns true if `drops` leaves one of a conversion's origins.
pub(crate) fn is_supported(support: &Support, drops: &Drops) -> bool {
    support.iter().any(|origin| !drops.covers(*origin))
}

impl Counts {
    /// Adds the counts of another period. O(entries of `other` · log).
    pub(crate) fn add(&mut self, other: &Counts) {
        self.add_sums(other, 1);
        add(&mut self.conversions, &other.conversions, 1);
    }

    /// Adds a `period` to this weighted sum, without the conversions that `drops` covers. `weight` may be negative.
    pub(crate) fn add_weighted(&mut self, period: &Counts, weight: i64, drops: &Drops) {
        if weight == 0 {
            return;
        }

        self.add_sums(period, weight);
        for ((place, _), cohorts) in period.conversions.iter().filter(|((_, support), _)| is_supported(support, drops))
        {
            add_at(&mut self.strata, *place, *cohorts, weight);
        }
    }

    fn add_sums(&mut self, other: &Counts, times: i64) {
        self.all.add_times(other.all, times);
        add(&mut self.offers, &other.offers, times);
        add(&mut self.categories, &other.categories, times);
        add(&mut self.strata, &other.strata, times);
        add(&mut self.receptions, &other.receptions, times);
    }

    /// Drops the origins of the conversions that `drops` does not cover, to save room.
    pub(crate) fn forget_origins(&mut self, drops: &Drops) {
        for ((place, _), cohorts) in self.conversions.extract_if(.., |(_, support), _| is_supported(support, drops)) {
            add_at(&mut self.strata, place, cohorts, 1);
        }
    }

    /// Returns the keys of the uplift counters, some of them several times.
    pub(crate) fn places(&self) -> impl Iterator<Item = StratumKey> {
        self.strata.keys().copied().chain(self.conversions.keys().map(|(place, _)| *place))
    }

    /// Returns the number of entries in the maps. A conversion has one for each origin.
    pub(crate) fn entries(&self) -> usize {
        let conversions: usize = self.conversions.keys().map(|(_, support)| support.len()).sum();
        self.offers.len() + self.categories.len() + self.strata.len() + conversions + self.receptions.len()
    }

    /// Splits the counts into one or more parts that add up to the whole, with at most `most` entries in each map.
    /// Only the origins of a part's last conversion can exceed that number.
    pub(crate) fn split(&self, most: usize) -> impl Iterator<Item = Counts> {
        let mut offers = self.offers.iter();
        let mut categories = self.categories.iter();
        let mut strata = self.strata.iter();
        let mut conversions = self.conversions.iter();
        let mut receptions = self.receptions.iter();
        let mut all = Some(self.all);
        std::iter::from_fn(move || {
            let is_first = all.is_some();
            let mut origins = 0;
            let next_conversion = || {
                let (key, cohorts) = (origins < most).then(|| conversions.next())??;
                origins += key.1.len();
                Some((key.clone(), *cohorts))
            };

            let part = Counts {
                all: all.take().unwrap_or_default(),
                offers: offers.by_ref().take(most).map(|(key, tally)| (*key, *tally)).collect(),
                categories: categories.by_ref().take(most).map(|(key, tally)| (*key, *tally)).collect(),
                strata: strata.by_ref().take(most).map(|(key, cohorts)| (*key, *cohorts)).collect(),
                conversions: std::iter::from_fn(next_conversion).collect(),
                receptions: receptions.by_ref().take(most).map(|(key, tally)| (*key, *tally)).collect(),
            };
            (is_first || part.entries() > 0).then_some(part)
        })
    }
}
