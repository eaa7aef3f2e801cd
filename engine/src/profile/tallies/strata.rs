//! A shard's counters for uplift (docs/adr/0024): the customers of each stratum to whom an offer was proposed or from
//! whom it was withheld, and their outcomes.

use bincode::{Decode, Encode};

use crate::keys::{ModelKey, OfferKey, OutcomeKey};
use crate::profile::records::Origin;
use crate::profile::tallies::counts::Counter;
use crate::profile::tallies::evidence_rules::Source;
use crate::profile::tallies::phases::Phase;
use crate::time::Day;

/// A group of customers that an uplift model treats as alike, and the outcome that the model measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Stratum {
    /// The model that defines the strata. `None` for flows without an uplift model, which put all customers in stratum
    /// 0.
    pub model: Option<ModelKey>,
    /// The number of the stratum, from 0.
    pub number: u8,
    /// The outcome type that counts as a conversion.
    pub outcome: OutcomeKey,
}

/// The key of an uplift counter. Sorts by model, offer and stratum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct StratumKey {
    /// The model that defines the strata.
    pub model: Option<ModelKey>,
    /// The key of the offer.
    pub offer: OfferKey,
    /// The number of the stratum.
    pub stratum: u8,
}

/// The customers of one arm in one stratum, and how many of them converted.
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

/// The treated and control cohorts of one offer in one stratum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Cohorts {
    /// The customers to whom the offer was proposed.
    pub treated: Cohort,
    /// The customers from whom the offer was withheld.
    pub control: Cohort,
}

/// One customer's enrollment or conversion, to be added to an uplift counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contribution {
    /// The key of the counter.
    pub place: StratumKey,
    /// True if the customer is in the control arm.
    pub control: bool,
    /// The share that was held out when the customer was enrolled.
    pub phase: Phase,
    /// The source of the decision that enrolled the customer.
    pub source: Source,
    /// The day of the decision that enrolled the customer.
    pub day: Day,
    /// The change to the counter.
    pub change: Change,
}

/// The origins of the reports that a conversion rests on, sorted. It counts for as long as one of them is not dropped.
pub type Support = Box<[Origin]>;

/// A change to an uplift counter. What it takes back may have been counted on another shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The customer was enrolled.
    Enrollment,
    /// The customer has turned out to be a person who was enrolled earlier.
    Withdrawal,
    /// The customer's conversion has other reports now. An empty list stands for no conversion.
    Conversion {
        /// The origins under which the conversion has counted so far.
        former: Support,
        /// The origins under which it counts from now on.
        origins: Support,
    },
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

    /// Returns the effective number of customers, (Σw)²/Σw² rounded down (L. Kish, *Survey Sampling*, 1965). With equal
    /// weights above 0, it is `customers`.
    pub fn size(&self) -> u64 {
        let size = u128::from(self.weights).pow(2).checked_div(self.squared_weights.into()).unwrap_or(0);
        size.min(self.customers.into()) as u64
    }

    /// Returns the weighted share of customers who reached the outcome; `None` if no customer has a weight.
    pub fn rate(&self) -> Option<f64> {
        (self.weights > 0).then(|| self.converted_weights.min(self.weights) as f64 / self.weights as f64)
    }
}

impl Cohorts {
    /// Adds the treated and control cohorts of `more`.
    pub fn add(&mut self, more: &Cohorts) {
        *self = self.combine(*more, u64::saturating_add);
    }
}

impl Counter for Cohorts {
    fn combine(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        let arm = |own: Cohort, other: Cohort| Cohort {
            customers: with(own.customers, other.customers),
            converted: with(own.converted, other.converted),
            weights: with(own.weights, other.weights),
            converted_weights: with(own.converted_weights, other.converted_weights),
            squared_weights: with(own.squared_weights, other.squared_weights),
        };
        Cohorts { treated: arm(self.treated, other.treated), control: arm(self.control, other.control) }
    }
}

impl Contribution {
    /// Returns true if the change is about a conversion.
    pub(crate) fn is_conversion(&self) -> bool {
        matches!(self.change, Change::Conversion { .. })
    }

    /// Returns the amounts that this enrollment or conversion adds to its uplift counter.
    pub(crate) fn cohorts(&self) -> Cohorts {
        let converted = self.is_conversion();
        let own = Cohort::new((!converted).into(), converted.into(), self.phase.weight(self.control));
        let (treated, control) = if self.control { (Cohort::default(), own) } else { (own, Cohort::default()) };
        Cohorts { treated, control }
    }
}
