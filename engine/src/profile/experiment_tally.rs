//! Sums over the customers in each arm of an experiment.

use bincode::{Decode, Encode};

use crate::limits::EXPERIMENT_REVENUE_MAX;
use crate::profile::experiments::{Participation, Reaction, Slice};
use crate::time::Timestamp;

/// Sums over the customers of one arm. They add up in any order, over shards too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ArmTally {
    /// Enrolled.
    pub customers: u64,
    /// Number of enrolled customers later found in the other arm.
    pub moved: u64,
    /// Number of enrolled customers with the queried outcome.
    pub converted: u64,
    /// Total revenue of all customers, in micro-units.
    pub revenue: i128,
    /// Sum of the squares of what each brought.
    pub squares: i128,
}

/// Both arms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ExperimentTally {
    /// The treated customers.
    pub treatment: ArmTally,
    /// The held-out customers.
    pub control: ArmTally,
}

impl ArmTally {
    fn add(&mut self, more: &ArmTally) {
        self.customers = self.customers.saturating_add(more.customers);
        self.moved = self.moved.saturating_add(more.moved);
        self.converted = self.converted.saturating_add(more.converted);
        self.revenue = self.revenue.saturating_add(more.revenue);
        self.squares = self.squares.saturating_add(more.squares);
    }
}

impl ExperimentTally {
    /// Counts a customer of the slice in their arm of the experiment, as of `now`: by any good news and all that was brought, or by one outcome and what that
    /// brought.
    pub(crate) fn count(&mut self, part: &Participation, slice: Slice, now: Timestamp) {
        self.count_in(part.control, part, slice, now);
    }

    /// The same in the arm that is given.
    pub(crate) fn count_in(&mut self, control: bool, part: &Participation, slice: Slice, now: Timestamp) {
        let Slice { offer, outcome } = slice;
        if offer.is_some_and(|offer| !part.began_with(offer, now)) {
            return;
        }
        let is_asked = |reaction: &&Reaction| {
            (offer.is_none() || reaction.offer == offer) && outcome.is_none_or(|asked| reaction.outcome == asked)
        };
        let asked = || part.reactions.iter().filter(is_asked);
        let is_hit = |reaction: &Reaction| outcome.is_some() || reaction.positive;
        let revenue = asked().fold(0_i64, |sum, reaction| sum.saturating_add(reaction.value.0));
        let revenue = i128::from(revenue.clamp(-EXPERIMENT_REVENUE_MAX, EXPERIMENT_REVENUE_MAX));
        let arm = if control { &mut self.control } else { &mut self.treatment };
        arm.add(&ArmTally {
            customers: 1,
            moved: u64::from(part.moved),
            converted: u64::from(asked().any(is_hit)),
            revenue,
            squares: revenue * revenue,
        });
    }

    /// Adds what another shard has counted.
    pub fn add(&mut self, more: &ExperimentTally) {
        self.treatment.add(&more.treatment);
        self.control.add(&more.control);
    }

    /// Returns true if nobody is enrolled.
    pub fn is_empty(&self) -> bool {
        self.treatment.customers == 0 && self.control.customers == 0
    }
}
