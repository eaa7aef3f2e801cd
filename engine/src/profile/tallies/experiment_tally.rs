//! Sums over the customers in each arm and phase of an experiment.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::limits::EXPERIMENT_REVENUE_MAX;
use crate::model::settings::currency::Currencies;
use crate::profile::tallies::experiments::{Participation, Reaction, Slice};
use crate::profile::tallies::phases::{Contest, Phase};
use crate::time::Timestamp;

/// Totals over the customers in one arm of an experiment. The totals of shards can be added in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ArmTally {
    /// Number of enrolled customers.
    pub customers: u64,
    /// Number of enrolled customers later found in the other arm.
    pub moved: u64,
    /// Number of enrolled customers with the queried outcome.
    pub converted: u64,
    /// Total revenue of all customers, in micro-units.
    pub revenue: i128,
    /// Sum of the squares of each customer's revenue.
    pub squares: i128,
}

/// The sums of the treatment and control arms of an experiment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ExperimentTally {
    /// The treated customers.
    pub treatment: ArmTally,
    /// The held-out customers.
    pub control: ArmTally,
}

/// Totals over the customers who were enrolled in one phase of an experiment, that is, under one holdout share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PhaseTally {
    /// The sums of the treatment and control arms.
    pub arms: ExperimentTally,
    /// Time of the first enrollment.
    pub first: Timestamp,
    /// Time of the last enrollment.
    pub last: Timestamp,
    /// The currencies that the customers' decisions have named.
    pub currencies: Currencies,
}

/// The totals of an experiment, by phase (holdout share). There are at most 10,001 phases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PhasedTally(pub BTreeMap<Phase, PhaseTally>);

impl PhasedTally {
    /// Counts a customer in the phase of their enrollment. With a `contest`, the challenger's side is the treatment
    /// arm. Held-out customers then do not count.
    pub(crate) fn count(&mut self, part: &Participation, slice: Slice, contest: Option<Contest>, now: Timestamp) {
        let mut arms = ExperimentTally::default();
        let phase = match contest.map(|contest| part.side(contest)) {
            None => {
                arms.count(part, slice, now);
                part.phase
            }
            Some(Some(side)) if !part.control => {
                arms.count_in(!side.challenged, part.moved || side.moved, part, slice, now);
                side.phase
            }
            Some(_) => return,
        };
        if let Some(at) = part.began().filter(|_| !arms.is_empty()) {
            self.add_to(phase, &PhaseTally { arms, first: at, last: at, currencies: part.currencies });
        }
    }

    pub(crate) fn add_to(&mut self, phase: Phase, more: &PhaseTally) {
        self.0.entry(phase).and_modify(|known| known.add(more)).or_insert(*more);
    }

    /// Adds the sums of another shard.
    pub fn add(&mut self, more: &PhasedTally) {
        more.0.iter().for_each(|(phase, tally)| self.add_to(*phase, tally));
    }

    /// Returns the arms of each phase, by ascending share.
    pub fn arms(&self) -> Vec<ExperimentTally> {
        self.0.values().map(|phase| phase.arms).collect()
    }
}

impl PhaseTally {
    pub(crate) fn add(&mut self, more: &PhaseTally) {
        self.arms.add(&more.arms);
        self.currencies = self.currencies.with(more.currencies);
        (self.first, self.last) = (self.first.min(more.first), self.last.max(more.last));
    }
}

impl ArmTally {
    /// Returns the totals without `part`, which they must include.
    pub(super) fn minus(self, part: ArmTally) -> ArmTally {
        ArmTally {
            customers: self.customers - part.customers,
            moved: self.moved - part.moved,
            converted: self.converted - part.converted,
            revenue: self.revenue - part.revenue,
            squares: self.squares - part.squares,
        }
    }

    fn add(&mut self, more: &ArmTally) {
        self.customers = self.customers.saturating_add(more.customers);
        self.moved = self.moved.saturating_add(more.moved);
        self.converted = self.converted.saturating_add(more.converted);
        self.revenue = self.revenue.saturating_add(more.revenue);
        self.squares = self.squares.saturating_add(more.squares);
    }
}

impl ExperimentTally {
    /// Counts a customer in their arm, if the slice covers them at `now`. Any positive outcome is a conversion, unless
    /// the slice names one outcome type.
    pub(crate) fn count(&mut self, part: &Participation, slice: Slice, now: Timestamp) {
        self.count_in(part.control, part.moved, part, slice, now);
    }

    /// Counts a customer in the given arm, if the slice covers them at `now`.
    fn count_in(&mut self, control: bool, moved: bool, part: &Participation, slice: Slice, now: Timestamp) {
        let Slice { offer, outcome, .. } = slice;
        if offer.is_some_and(|offer| !part.began_with(offer, now)) {
            return;
        }
        let asked = || part.reactions.iter().filter(|reaction| slice.covers(reaction));
        let is_hit = |reaction: &Reaction| outcome.is_some() || reaction.positive;
        let revenue = asked().fold(0_i64, |sum, reaction| sum.saturating_add(reaction.value.0));
        let revenue = i128::from(revenue.clamp(-EXPERIMENT_REVENUE_MAX, EXPERIMENT_REVENUE_MAX));
        let arm = if control { &mut self.control } else { &mut self.treatment };
        arm.add(&ArmTally {
            customers: 1,
            moved: u64::from(moved),
            converted: u64::from(asked().any(is_hit)),
            revenue,
            squares: revenue * revenue,
        });
    }

    /// Adds the sums of another shard.
    pub fn add(&mut self, more: &ExperimentTally) {
        self.treatment.add(&more.treatment);
        self.control.add(&more.control);
    }

    /// Returns the totals over several phases. The arms' rates are not comparable if the holdout shares differ.
    pub fn sum(phases: &[ExperimentTally]) -> Self {
        let mut sum = ExperimentTally::default();
        phases.iter().for_each(|phase| sum.add(phase));
        sum
    }

    /// Returns true if nobody is enrolled.
    pub fn is_empty(&self) -> bool {
        self.treatment.customers == 0 && self.control.customers == 0
    }
}
