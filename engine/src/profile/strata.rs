//! A shard's counters for uplift (docs/adr/0024): the customers of each stratum to whom an offer was proposed or from whom it was withheld, and their
//! outcomes.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::keys::{ModelKey, OfferKey, OutcomeKey};
use crate::limits::STRATA_PER_TENANT;
use crate::profile::phases::Phase;

/// Customers who are alike to a model, and what it looks out for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Stratum {
    /// The model that defines the strata; `None`: flows that name no model, where all customers are in the first stratum.
    pub model: Option<ModelKey>,
    /// Its number, from 0.
    pub number: u8,
    /// The outcome that counts.
    pub outcome: OutcomeKey,
}

/// The key of a counter; sorts ascending by model, offer, stratum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct StratumKey {
    /// The model that defines the strata.
    pub model: Option<ModelKey>,
    /// The offer.
    pub offer: OfferKey,
    /// In which stratum.
    pub stratum: u8,
}

/// Customers, and how many of them came to the outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Cohort {
    /// Number of customers.
    pub customers: u64,
    /// Number of customers who reached the outcome.
    pub converted: u64,
    /// Sum of the customers' weights ([`Phase::weight`]).
    pub weights: u64,
    /// Sum of the weights of those who reached the outcome.
    pub converted_weights: u64,
    /// Sum of the squares of the customers' weights.
    pub squared_weights: u64,
}

/// Both arms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Cohorts {
    /// The customers to whom the offer was proposed.
    pub treated: Cohort,
    /// The customers from whom the offer was withheld.
    pub control: Cohort,
}

/// The contribution of one customer to the counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contribution {
    /// The key of the counter.
    pub place: StratumKey,
    /// In which arm.
    pub control: bool,
    /// The share that was held out when the customer was enrolled.
    pub phase: Phase,
    /// They came to the outcome; else: they joined.
    pub converted: bool,
}

impl Cohort {
    /// Returns a cohort whose customers all have the same weight.
    pub fn new(customers: u64, converted: u64, weight: u16) -> Self {
        let weight = u64::from(weight);
        Cohort {
            customers,
            converted,
            weights: customers.saturating_mul(weight),
            converted_weights: converted.saturating_mul(weight),
            squared_weights: customers.saturating_mul(weight * weight),
        }
    }

    /// Returns the effective number of customers, (Σw)²/Σw² rounded down (L. Kish, *Survey Sampling*, 1965). With equal weights above 0, it is `customers`.
    pub fn size(&self) -> u64 {
        let size = u128::from(self.weights).pow(2).checked_div(self.squared_weights.into()).unwrap_or(0);
        size.min(self.customers.into()) as u64
    }

    /// Returns the weighted share of customers who reached the outcome; `None` if no customer has a weight.
    pub fn rate(&self) -> Option<f64> {
        (self.weights > 0).then(|| self.converted_weights.min(self.weights) as f64 / self.weights as f64)
    }

    /// Adds another one's numbers.
    pub fn add(&mut self, more: &Cohort) {
        self.customers = self.customers.saturating_add(more.customers);
        self.converted = self.converted.saturating_add(more.converted);
        self.weights = self.weights.saturating_add(more.weights);
        self.converted_weights = self.converted_weights.saturating_add(more.converted_weights);
        self.squared_weights = self.squared_weights.saturating_add(more.squared_weights);
    }
}

impl Cohorts {
    /// Adds both arms of another one.
    pub fn add(&mut self, more: &Cohorts) {
        self.treated.add(&more.treated);
        self.control.add(&more.control);
    }

    /// Returns the number of observations in both cohorts.
    pub fn count(&self) -> u64 {
        let of = |cohort: &Cohort| cohort.customers.saturating_add(cohort.converted);
        of(&self.treated).saturating_add(of(&self.control))
    }
}

/// A tenant's counters in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Strata {
    by_key: BTreeMap<StratumKey, Cohorts>,
    count: u64,
}

impl Strata {
    /// Counts one customer. Where there is no room for another place, nobody is counted there, in neither arm. O(log places).
    pub(super) fn observe(&mut self, seen: &Contribution) {
        let is_room = !seen.converted && self.by_key.len() < STRATA_PER_TENANT;
        let cohorts = match is_room {
            true => self.by_key.entry(seen.place).or_default(),
            false => match self.by_key.get_mut(&seen.place) {
                Some(cohorts) => cohorts,
                None => return,
            },
        };
        let cohort = if seen.control { &mut cohorts.control } else { &mut cohorts.treated };
        cohort.add(&Cohort::new((!seen.converted).into(), seen.converted.into(), seen.phase.weight(seen.control)));
        self.count += 1;
    }

    /// Adds stored counters.
    pub(super) fn restore(&mut self, stored: Vec<(StratumKey, Cohorts)>) {
        self.count = stored.iter().fold(self.count, |sum, (_, cohorts)| sum.saturating_add(cohorts.count()));
        self.by_key.extend(stored);
    }

    /// Returns the number of observations counted.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Counters by place.
    pub fn iter(&self) -> impl Iterator<Item = (StratumKey, Cohorts)> + '_ {
        self.by_key.iter().map(|(place, cohorts)| (*place, *cohorts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_room_for_another_place_nobody_is_counted_there() {
        let seen = |offer: u32, converted| Contribution {
            place: StratumKey { model: None, offer: OfferKey(offer), stratum: 0 },
            control: false,
            phase: Phase(7),
            converted,
        };
        let mut strata = Strata::default();
        (0..STRATA_PER_TENANT as u32 + 1).for_each(|offer| strata.observe(&seen(offer, false)));
        let last = STRATA_PER_TENANT as u32;
        strata.observe(&seen(last, true));
        strata.observe(&seen(0, true));
        strata.observe(&seen(0, false));
        assert_eq!(strata.count(), u64::from(last) + 2);
        let found: Vec<_> = strata.iter().collect();
        assert_eq!((found.len(), found[0].1.treated), (STRATA_PER_TENANT, Cohort::new(2, 1, 7)));
        let mut restored = Strata::default();
        restored.restore(found);
        assert_eq!(restored, strata);
    }
}
