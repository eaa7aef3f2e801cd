//! Propensity (P): the estimated chance that a proposition of an offer has a positive outcome.
//!
//! With n ≥ 1 impressions and k positive outcomes, `P = (k + 10 · prior) / (n + 10)`.
//! The prior is the rate of the offer's category if that has 20 impressions, else the rate of all offers if they have
//! 10, else 0.5. Each of these rates is smoothed toward the next in the same way.

use super::calibration::Calibrations;
use super::index::Index;
use super::online_regression::OnlineRegressions;
use super::uplift::Uplifts;
use super::{Draws, Purpose, Tallies};
use crate::keys::{CategoryKey, OfferKey};
use crate::primitives::score::NEUTRAL_PROPENSITY;
use crate::profile::command::decision::PropensitySource;
use crate::profile::tallies::evidence::Tally;

/// Weight of a prior, as an equivalent number of propositions.
const SMOOTHING: f64 = 10.0;
/// Minimum number of impressions before a category's rate is used as a prior.
const CATEGORY_LEAST: u64 = 20;
/// Minimum number of impressions before the rate of all offers is used as a prior.
const ALL_LEAST: u64 = 10;

/// The statistics of a tenant without any outcomes: every offer has a propensity of 0.5.
pub static NOTHING: Learned = Learned::nothing();

/// An offer's propensity (P), with the source of the estimate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Propensity {
    /// The estimated chance of a positive outcome, strictly between 0 and 1.
    pub value: f64,
    /// The evidence that the estimate is based on.
    pub source: PropensitySource,
}

impl Propensity {
    /// The propensity of an offer without any evidence.
    pub const NEUTRAL: Propensity = Propensity { value: NEUTRAL_PROPENSITY, source: PropensitySource::Default };

    fn learned(tally: Tally, prior: f64, source: PropensitySource) -> Self {
        // More good news than showings are another release's: no reason for a P above 1.
        let positive = tally.positive.min(tally.shown) as f64;
        Propensity { value: (positive + SMOOTHING * prior) / (tally.shown as f64 + SMOOTHING), source }
    }
}

/// Everything learned about a tenant's offers, prepared for deciding. It is immutable: an update replaces it.
#[derive(Clone, Debug)]
pub struct Learned {
    tallies: Tallies,
    offers: Index<Tally>,
    /// The categories with enough impressions to be priors, sorted by key, each with its propensity.
    categories: Vec<(CategoryKey, Propensity)>,
    all: Propensity,
    /// An upper bound on every offer's propensity without a model.
    ceiling: f64,
    calibrations: Calibrations,
    uplifts: Uplifts,
    regressions: OnlineRegressions,
}

/// Compares only the tallies, because all other fields are derived from them.
impl PartialEq for Learned {
    fn eq(&self, other: &Self) -> bool {
        self.tallies == other.tallies
    }
}

impl Default for Learned {
    fn default() -> Self {
        Learned::nothing()
    }
}

impl Learned {
    const fn nothing() -> Self {
        let none = Tally { shown: 0, positive: 0 };
        Learned {
            tallies: Tallies {
                all: none,
                offers: Vec::new(),
                categories: Vec::new(),
                strata: Vec::new(),
                receptions: Vec::new(),
            },
            offers: Index::EMPTY,
            categories: Vec::new(),
            all: Propensity::NEUTRAL,
            ceiling: NEUTRAL_PROPENSITY,
            calibrations: Calibrations::NONE,
            uplifts: Uplifts::NONE,
            regressions: OnlineRegressions::NONE,
        }
    }

    /// Builds the statistics from the summed tallies of all shards. O(entries), plus one fit per learner and offer.
    pub fn new(tallies: Tallies) -> Self {
        let all = match tallies.all.shown {
            ALL_LEAST.. => Propensity::learned(tallies.all, NEUTRAL_PROPENSITY, PropensitySource::Global),
            0..ALL_LEAST => Propensity::NEUTRAL,
        };
        let priors = tallies.categories.iter().filter(|(_, tally)| tally.shown >= CATEGORY_LEAST);
        let categories: Vec<_> = priors
            .map(|(key, tally)| (*key, Propensity::learned(*tally, all.value, PropensitySource::Category)))
            .collect();

        let shown = || tallies.offers.iter().filter(|(_, tally)| tally.shown > 0);
        let highest = categories.iter().fold(all.value, |highest, (_, prior)| highest.max(prior.value));
        let offers = shown().map(|(_, tally)| Propensity::learned(*tally, highest, PropensitySource::Offer).value);
        let ceiling = offers.fold(highest, f64::max);

        let calibrations = Calibrations::new(&tallies.receptions);
        let uplifts = Uplifts::new(&tallies.strata);
        let offers = Index::new(shown().copied());
        let mut learned = Learned {
            offers,
            categories,
            all,
            ceiling,
            calibrations,
            uplifts,
            regressions: OnlineRegressions::NONE,
            tallies,
        };

        let whole = |offer| learned.propensity(offer, None).value;
        learned.regressions = OnlineRegressions::new(&learned.tallies.receptions, whole);
        learned
    }

    /// Returns the tallies from which the statistics were built.
    pub fn tallies(&self) -> &Tallies {
        &self.tallies
    }

    /// Returns true if nothing has been learned, so that every offer has a propensity of 0.5.
    pub fn is_neutral(&self) -> bool {
        self.offers.is_empty() && self.categories.is_empty() && self.all.source == PropensitySource::Default
    }

    /// Returns the uplift of the offers.
    pub fn uplifts(&self) -> &Uplifts {
        &self.uplifts
    }

    /// Returns the online learners' regressions, which estimate each customer group's preference for each offer.
    pub fn regressions(&self) -> &OnlineRegressions {
        &self.regressions
    }

    /// Returns the shifts of calibrated models.
    pub fn calibrations(&self) -> &Calibrations {
        &self.calibrations
    }

    /// Returns the propensity of an offer whose current category is `category`.
    /// Takes two lookups and does not allocate.
    pub fn propensity(&self, offer: OfferKey, category: Option<CategoryKey>) -> Propensity {
        let prior = self.prior(category);
        match self.offers.find(offer) {
            Some(tally) => Propensity::learned(tally, prior.value, PropensitySource::Offer),
            None => prior,
        }
    }

    /// Returns the offer's own tally, and the prior propensity toward which the tally is smoothed.
    pub fn evidence(&self, offer: OfferKey, category: Option<CategoryKey>) -> (Tally, Propensity) {
        (self.offers.find(offer).unwrap_or_default(), self.prior(category))
    }

    /// Samples an offer's propensity from its posterior, `Beta(k + w · prior, n − k + w · (1 − prior))`, where `w` is
    /// `prior_weight`. The same seed gives the same result.
    pub fn draw(&self, prior_weight: f64, offer: OfferKey, category: Option<CategoryKey>, seed: u64) -> f64 {
        let (tally, prior) = self.evidence(offer, category);
        let good = tally.positive.min(tally.shown);
        let a = good as f64 + prior_weight * prior.value;
        let b = (tally.shown - good) as f64 + prior_weight * (1.0 - prior.value);
        Draws::of_offer(seed, Purpose::Posterior, offer).beta(a, b)
    }

    /// Returns the prior of an offer, which does not use the offer's own outcomes.
    fn prior(&self, category: Option<CategoryKey>) -> Propensity {
        self.place(category).map_or(self.all, |place| self.categories[place].1)
    }

    fn place(&self, category: Option<CategoryKey>) -> Option<usize> {
        self.categories.binary_search_by_key(&category?, |(key, _)| *key).ok()
    }

    /// Returns an upper bound on every offer's propensity without a model.
    pub fn ceiling(&self) -> f64 {
        self.ceiling
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tally(positive: u64, shown: u64) -> Tally {
        Tally { shown, positive }
    }

    fn learned(all: Tally, offers: &[(u32, Tally)], categories: &[(u32, Tally)]) -> Learned {
        let offers = offers.iter().map(|(key, tally)| (OfferKey(*key), *tally)).collect();
        let categories = categories.iter().map(|(key, tally)| (CategoryKey(*key), *tally)).collect();
        Learned::new(Tallies { all, offers, categories, ..Tallies::default() })
    }

    fn of(learned: &Learned, offer: u32, category: Option<u32>) -> (f64, PropensitySource) {
        let Propensity { value, source } = learned.propensity(OfferKey(offer), category.map(CategoryKey));
        (value, source)
    }

    #[test]
    fn each_level_takes_over_where_it_has_seen_enough_and_is_smoothed_by_the_next() {
        use PropensitySource::{Category, Default, Global, Offer};
        assert_eq!(of(&NOTHING, 1, Some(1)), (0.5, Default));
        assert!(NOTHING.is_neutral());

        let few = learned(tally(9, 9), &[], &[(1, tally(9, 9))]);
        assert_eq!(of(&few, 1, Some(1)), (0.5, Default), "nine of all are too few");
        assert!(few.is_neutral());

        // Its one proposition counts, smoothed by 0.5: (0 + 5) / 11.
        let first = learned(tally(0, 1), &[(1, tally(0, 1))], &[]);
        assert_eq!(of(&first, 1, None), (5.0 / 11.0, Offer));
        assert_eq!(of(&first, 2, None), (0.5, Default));
        assert!(!first.is_neutral());

        // All: (1 + 5) / 20.
        let ten = learned(tally(1, 10), &[(1, tally(0, 1))], &[(1, tally(1, 19))]);
        assert_eq!(of(&ten, 2, Some(1)), (0.3, Global), "19 of a category are too few");
        assert_eq!(of(&ten, 1, Some(1)), (3.0 / 11.0, Offer));

        // All: (0 + 5) / 40 = 0.125. Category: (9 + 1.25) / 30. Offer: (9 + 10 · that) / 30.
        let category = 10.25 / 30.0;
        let twenty = learned(tally(0, 30), &[(1, tally(9, 20))], &[(1, tally(9, 20))]);
        assert_eq!(of(&twenty, 2, Some(1)), (category, Category));
        assert_eq!(of(&twenty, 2, Some(2)), (0.125, Global), "of another category");
        assert_eq!(of(&twenty, 2, None), (0.125, Global));
        assert_eq!(of(&twenty, 1, Some(1)), ((9.0 + 10.0 * category) / 30.0, Offer));
    }

    #[test]
    fn more_good_news_than_showings_are_no_certainty() {
        let strange = learned(tally(90, 10), &[(1, tally(u64::MAX, 5)), (2, tally(1, 0))], &[]);
        let (value, _) = of(&strange, 1, None);
        assert!(value < 1.0 && value <= strange.ceiling());
        assert_eq!(of(&strange, 2, None).1, PropensitySource::Global, "it was never shown");
    }

    proptest! {
        #[test]
        fn every_tally_is_found_and_the_ceiling_is_above_all(
            offers in prop::collection::btree_map(any::<u32>(), (0..50u64, 0..60u64), 0..300),
            categories in prop::collection::btree_map(0..4u32, (0..50u64, 0..60u64), 0..4),
            all in (0..50u64, 0..60u64),
            others in prop::collection::vec((any::<u32>(), 0..5u32), 50),
        ) {
            let each = |entries: &std::collections::BTreeMap<u32, (u64, u64)>| -> Vec<(u32, Tally)> {
                entries.iter().map(|(key, (positive, shown))| (*key, tally(*positive, *shown))).collect()
            };
            let learned = learned(tally(all.0, all.1), &each(&offers), &each(&categories));
            let asked = offers.keys().map(|key| (*key, *key % 5)).chain(others);
            for (offer, category) in asked {
                let (value, source) = of(&learned, offer, Some(category));
                prop_assert!(value > 0.0 && value < 1.0 && value <= learned.ceiling());
                let is_shown = offers.get(&offer).is_some_and(|(_, shown)| *shown > 0);
                prop_assert_eq!(source == PropensitySource::Offer, is_shown);
                prop_assert!(!learned.is_neutral() || value == NEUTRAL_PROPENSITY);
            }
        }
    }
}
