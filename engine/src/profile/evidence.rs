//! A shard's counters for learning: propositions shown, and those with a positive outcome.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::catalog::TenantCatalog;
use crate::keys::{CategoryKey, OfferKey};
use crate::limits::{EVIDENCE_FORGOTTEN_MAX, EVIDENCE_SLACK};
use crate::profile::receptions::{FeatureBins, Reception, Receptions};
use crate::profile::strata::{Cohorts, Contribution, Strata, StratumKey};
use crate::time::Timestamp;

/// n and k.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Tally {
    /// Propositions with a first impression.
    pub shown: u64,
    /// Number of those propositions with a first positive outcome.
    pub positive: u64,
}

impl Tally {
    /// Returns the number of observations in the tally.
    pub fn count(&self) -> u64 {
        self.shown.saturating_add(self.positive)
    }

    /// Counts one observation.
    pub(super) fn see(&mut self, seen: &Observation) {
        self.shown += u64::from(seen.shown);
        self.positive += u64::from(seen.positive);
    }
}

/// A tenant's counters in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    offers: BTreeMap<OfferKey, Tally>,
    categories: BTreeMap<CategoryKey, Tally>,
    all: Tally,
    strata: Strata,
    receptions: Receptions,
}

/// The contribution of one proposition to the counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The offer.
    pub offer: OfferKey,
    /// In which category.
    pub category: Option<CategoryKey>,
    /// The customer, as online learners saw them when it was made.
    pub feature_bins: Vec<FeatureBins>,
    /// Log time.
    pub at: Timestamp,
    /// Its first impression.
    pub shown: bool,
    /// Its first positive outcome.
    pub positive: bool,
}

/// Keys of offers and categories that were deleted.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Deleted {
    offers: Vec<OfferKey>,
    categories: Vec<CategoryKey>,
}

impl Evidence {
    /// Returns deleted keys once there are over twice as many counters as `catalog` has offers and categories. O(1) until then.
    pub fn surplus(&self, catalog: &TenantCatalog) -> Option<Deleted> {
        let (offers, categories) = (catalog.offers(), catalog.categories());
        if self.offers.len() + self.categories.len() <= 2 * (offers.len() + categories.len()) + EVIDENCE_SLACK {
            return None;
        }
        let most = EVIDENCE_FORGOTTEN_MAX;
        Some(Deleted {
            offers: self.offers.keys().copied().filter(|key| offers.was_deleted(*key)).take(most).collect(),
            categories: self.categories.keys().copied().filter(|key| categories.was_deleted(*key)).take(most).collect(),
        })
    }

    /// Drops counters. The sum over all offers keeps what they counted.
    pub(super) fn forget(&mut self, deleted: &Deleted) {
        for offer in &deleted.offers {
            self.offers.remove(offer);
        }
        for category in &deleted.categories {
            self.categories.remove(category);
        }
    }

    /// Counts one observation.
    pub fn observe(&mut self, seen: &Observation) {
        self.offers.entry(seen.offer).or_default().see(seen);
        if let Some(category) = seen.category {
            self.categories.entry(category).or_default().see(seen);
        }
        self.all.see(seen);
        self.receptions.observe(seen);
    }

    /// Counts one customer of an experiment.
    pub fn try_out(&mut self, seen: &Contribution) {
        self.strata.observe(seen);
    }

    /// Returns the counters for uplift.
    pub fn strata(&self) -> &Strata {
        &self.strata
    }

    /// Returns the counters for online learners.
    pub fn receptions(&self) -> &Receptions {
        &self.receptions
    }

    /// Returns the number of observations counted. Observations counted for online learners are counted here too.
    pub fn count(&self) -> u64 {
        self.all.count().saturating_add(self.strata.count())
    }

    /// An offer's counters.
    pub fn offer(&self, offer: OfferKey) -> Tally {
        self.offers.get(&offer).copied().unwrap_or_default()
    }

    /// A category's counters.
    pub fn category(&self, category: CategoryKey) -> Tally {
        self.categories.get(&category).copied().unwrap_or_default()
    }

    /// All offers' together.
    pub fn all(&self) -> Tally {
        self.all
    }

    /// The counters as they are stored.
    pub(super) fn parts(&self) -> (&BTreeMap<OfferKey, Tally>, &BTreeMap<CategoryKey, Tally>) {
        (&self.offers, &self.categories)
    }

    /// Counters that were stored; `all` is their sum over everything.
    pub(super) fn of_all(all: Tally) -> Self {
        Evidence { all, ..Evidence::default() }
    }

    /// Adds stored counters for uplift.
    pub(super) fn add_strata(&mut self, stored: Vec<(StratumKey, Cohorts)>) {
        self.strata.restore(stored);
    }

    /// Adds stored counters for online learners.
    pub(super) fn add_receptions(&mut self, stored: Vec<(Reception, Tally, i64)>) {
        self.receptions.restore(stored);
    }

    /// Adds stored counters of offers.
    pub(super) fn add_offers(&mut self, tallies: Vec<(OfferKey, Tally)>) {
        self.offers.extend(tallies);
    }

    /// Adds stored counters of categories.
    pub(super) fn add_categories(&mut self, tallies: Vec<(CategoryKey, Tally)>) {
        self.categories.extend(tallies);
    }

    /// Counters by offer.
    pub fn offers(&self) -> impl Iterator<Item = (OfferKey, Tally)> + '_ {
        self.offers.iter().map(|(offer, tally)| (*offer, *tally))
    }

    /// Counters by category.
    pub fn categories(&self) -> impl Iterator<Item = (CategoryKey, Tally)> + '_ {
        self.categories.iter().map(|(category, tally)| (*category, *tally))
    }
}
