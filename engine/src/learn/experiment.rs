//! Results of an experiment, which compare the outcomes of treated and held-out customers.
//!
//! Each customer counts once, however many propositions they got, with the sum of their revenue.
//! Arms are compared within each phase, and the phases are then averaged (docs/adr/0053).

use super::statistics::{
    AlwaysValid, Interval, MeanDifference, Sample, Share, Test, always_valid, stratum_weight, two_proportions, welch,
    wilson,
};
use crate::profile::tallies::experiment_tally::{ArmTally, ExperimentTally};

impl ArmTally {
    fn share(&self) -> Share {
        Share { hits: self.converted.min(self.customers), of: self.customers }
    }

    /// Returns the sample of revenue per customer, in units, or `None` if there are no customers.
    fn sample(&self) -> Option<Sample> {
        let size = i128::from(self.customers);
        let whole = self.revenue.checked_div_euclid(size)?;
        let rest = self.revenue.checked_rem_euclid(size)?;
        // Deviations from the whole part of the mean are squared exactly; what is left of the mean is small.
        let around = self.squares.saturating_sub(whole.saturating_mul(self.revenue.saturating_add(rest)));
        let rest = rest as f64;
        let deviations = (around as f64 - rest * rest / size as f64).max(0.0);
        let variance = if self.customers < 2 { 0.0 } else { deviations / (size - 1) as f64 / 1e12 };
        Some(Sample { size: self.customers, mean: self.revenue as f64 / size as f64 / 1e6, variance })
    }
}

impl ExperimentTally {
    /// Returns the weight of a phase with these arms; 0 if an arm is empty.
    pub fn weight(&self) -> f64 {
        stratum_weight(self.treatment.customers, self.control.customers)
    }
}

/// The results of one arm of an experiment. Money is in currency units. Both arms use the same phase weights.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ArmResult {
    /// The arm's counts, summed over all phases.
    pub tally: ArmTally,
    /// Share of customers with the outcome; `None` without customers.
    pub rate: Option<f64>,
    /// The rate's Wilson 95 % interval, for the effective sample size (L. Kish, *Survey Sampling*, 1965).
    pub interval: Option<Interval>,
    /// Average revenue per customer.
    pub revenue: Option<f64>,
}

impl ArmResult {
    /// Returns the unweighted averages of one arm.
    pub fn of(tally: ArmTally) -> Self {
        let rate = tally.share().rate();
        let interval = rate.map(|rate| wilson(rate, tally.customers as f64));
        ArmResult { tally, rate, interval, revenue: tally.sample().map(|sample| sample.mean) }
    }

    /// Returns one arm's averages, weighted over `phases`. Without phases, returns the unweighted averages of `tally`.
    fn weighted(tally: ArmTally, phases: &[ExperimentTally], arm: fn(&ExperimentTally) -> ArmTally) -> Self {
        if phases.is_empty() {
            return ArmResult::of(tally);
        }

        let total: f64 = phases.iter().map(ExperimentTally::weight).sum();
        let mut rate = 0.0;
        let mut revenue = 0.0;
        let mut squares = 0.0;
        for phase in phases {
            let weight = phase.weight();
            let arm = arm(phase);
            rate += weight * arm.share().rate().unwrap_or(0.0);
            revenue += weight * arm.sample().map_or(0.0, |sample| sample.mean);
            squares += weight * weight / arm.customers as f64;
        }

        let rate = rate / total;
        let interval = Some(wilson(rate, total * total / squares));
        ArmResult { tally, rate: Some(rate), interval, revenue: Some(revenue / total) }
    }
}

/// The comparison of an experiment's treatment and control arms. A statistic is `None` where it is undefined.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ExperimentResult {
    /// The counts and outcome rate of the treatment arm: the customers who could get offers.
    pub treatment: ArmResult,
    /// The counts and outcome rate of the control arm: the customers from whom offers were withheld.
    pub control: ArmResult,
    /// The outcome rate of the treated customers minus that of the held-out customers.
    pub absolute_lift: Option<f64>,
    /// The absolute lift divided by the outcome rate of the held-out customers.
    pub relative_lift: Option<f64>,
    /// The z-test, which is valid for a single look at a sample size fixed in advance.
    pub test: Option<Test>,
    /// The sequential test, which stays valid however often the results are read.
    pub always_valid: Option<AlwaysValid>,
    /// Revenue per treated customer minus revenue per held-out customer.
    pub incremental: Option<MeanDifference>,
}

impl ExperimentResult {
    /// Computes the result from each phase's totals. A phase with an empty arm adds only to the arms' tallies.
    pub fn of(phases: &[ExperimentTally]) -> Self {
        let all = ExperimentTally::sum(phases);
        let phases: Vec<_> = phases.iter().copied().filter(|phase| phase.weight() > 0.0).collect();
        let treated = ArmResult::weighted(all.treatment, &phases, |phase| phase.treatment);
        let held = ArmResult::weighted(all.control, &phases, |phase| phase.control);
        let rates = treated.rate.zip(held.rate).filter(|_| !phases.is_empty());
        let absolute_lift = rates.map(|(treated, held)| treated - held);
        let shares: Vec<_> = phases.iter().map(|phase| [phase.treatment.share(), phase.control.share()]).collect();

        // A single customer shows no variance, so that of the whole arm stands in.
        let sample = |arm: &ArmTally, whole: &ArmTally| {
            let variance = if arm.customers < 2 { whole } else { arm }.sample()?.variance;
            Some(Sample { variance, ..arm.sample()? })
        };
        let samples = |phase: &ExperimentTally| {
            Some([sample(&phase.treatment, &all.treatment)?, sample(&phase.control, &all.control)?])
        };

        ExperimentResult {
            treatment: treated,
            control: held,
            absolute_lift,
            relative_lift: absolute_lift.zip(held.rate.filter(|rate| *rate > 0.0)).map(|(lift, rate)| lift / rate),
            test: two_proportions(&shares),
            always_valid: always_valid(&shares),
            incremental: welch(&phases.iter().filter_map(samples).collect::<Vec<_>>()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::keys::{Micros, OfferKey, OutcomeKey};
    use crate::limits::EXPERIMENT_REVENUE_MAX;
    use crate::profile::tallies::experiments::{ExperimentId, Opened, Participation, Reaction, Slice};
    use crate::profile::tallies::phases::Phase;
    use crate::time::Timestamp;

    const ALL: Slice = Slice { offer: None, outcome: None, source: None };

    fn by(outcome: u16) -> Slice {
        Slice { outcome: Some(OutcomeKey(outcome)), ..ALL }
    }

    fn customer(control: bool, reactions: &[(u16, bool, i64)]) -> Participation {
        let of = |(outcome, positive, value): &(u16, bool, i64)| Reaction {
            offer: OfferKey(u32::from(*outcome)),
            outcome: OutcomeKey(*outcome),
            origin: Default::default(),
            positive: *positive,
            times: 1,
            value: Micros(*value),
        };
        let reactions = reactions.iter().map(of).collect();
        let opened = |offer, first| Opened { offer: OfferKey(offer), days: 1, first, at: Timestamp(5) };
        let windows = vec![opened(1, true), opened(2, true), opened(4, false)];
        Participation {
            experiment: ExperimentId::of("e"),
            control,
            phase: Phase(5_000),
            sides: Box::default(),
            moved: false,
            stratum: None,
            source: Default::default(),
            currencies: Default::default(),
            windows,
            reactions,
            conversions: Box::default(),
        }
    }

    fn arm(converted: u64, customers: u64) -> ArmTally {
        ArmTally { customers, converted, ..ArmTally::default() }
    }

    #[test]
    fn the_reference_of_the_domain_is_what_a_result_says() {
        let found = ExperimentResult::of(&[ExperimentTally { treatment: arm(540, 9_000), control: arm(40, 1_000) }]);
        let rounded = |number: f64| libm::round(number * 1e6) / 1e6;
        let test = found.test.unwrap();
        assert_eq!((rounded(test.z), rounded(test.p)), (2.566_917, 0.010_261));
        let interval = |arm: ArmResult| arm.interval.map(|of| (rounded(of.lower), rounded(of.upper)));
        assert_eq!(interval(found.treatment), Some((0.055_279, 0.065_097)));
        assert_eq!(interval(found.control), Some((0.029_511, 0.054_010)));
        assert_eq!((found.absolute_lift.map(rounded), found.relative_lift.map(rounded)), (Some(0.02), Some(0.5)));
        // Nobody brought anything: no difference, and nothing that varies.
        assert_eq!(found.incremental, Some(MeanDifference { value: 0.0, interval: None }));
        let always = found.always_valid.unwrap();
        assert!(always.p > test.p && always.interval.lower < 0.02 && always.interval.upper > 0.02, "{always:?}");
    }

    /// A phase in which each buyer spends 10. Each arm is given as buyers and customers.
    fn phase(treated: (u64, u64), held: (u64, u64)) -> ExperimentTally {
        let of = |(buyers, customers): (u64, u64)| {
            let revenue = i128::from(buyers) * 10_000_000;
            ArmTally { revenue, squares: revenue * 10_000_000, ..arm(buyers, customers) }
        };
        ExperimentTally { treatment: of(treated), control: of(held) }
    }

    #[test]
    fn a_large_lift_wins_the_sequential_test_and_so_does_a_small_one_in_a_large_sample() {
        let found = ExperimentResult::of(&[phase((165, 608), (13, 253))]);
        let test = found.test.unwrap();
        let always = found.always_valid.unwrap();
        assert!((test.z - 7.26).abs() < 0.01 && always.p < 1e-7, "{test:?} {always:?}");
        assert!(
            (always.interval.lower - 0.125).abs() < 0.001 && (always.interval.upper - 0.315).abs() < 0.001,
            "{always:?}"
        );
        // A tenth of a point, at z = 4.9.
        let always = ExperimentResult::of(&[phase((5_500, 500_000), (5_000, 500_000))]).always_valid.unwrap();
        assert!(always.p < 0.001 && always.interval.lower > 0.0, "{always:?}");
    }

    #[test]
    fn a_sale_under_a_smaller_holdout_makes_no_winner() {
        let phases = [phase((20, 200), (20, 200)), phase((180, 360), (20, 40))];
        assert!(ExperimentResult::of(&[ExperimentTally::sum(&phases)]).test.unwrap().p < 1e-6, "pooled, it would");
        let found = ExperimentResult::of(&phases);
        assert_eq!((found.absolute_lift, found.test.unwrap().p, found.always_valid.unwrap().p), (Some(0.0), 1.0, 1.0));
        assert_eq!((found.incremental.unwrap().value, found.treatment.revenue), (0.0, found.control.revenue));
        // The weights are 100 and 36.
        assert!((found.treatment.rate.unwrap() - 28.0 / 136.0).abs() < 1e-12);
        assert_eq!((found.treatment.tally.converted, found.treatment.tally.customers), (200, 560));
    }

    #[test]
    fn revenue_is_compared_within_phases() {
        // The differences are 1 and 2, with weights of 100 and 36. The variances of the four means are 16/199, 9/199, 21/359 and 25/39.
        let found = ExperimentResult::of(&[phase((40, 200), (20, 200)), phase((252, 360), (20, 40))]);
        let MeanDifference { value, interval } = found.incremental.unwrap();
        let (interval, degrees) = interval.unwrap();
        let variance = (1e4 * 25.0 / 199.0 + 1_296.0 * (21.0 / 359.0 + 25.0 / 39.0)) / (136.0 * 136.0);
        assert!((value - 172.0 / 136.0).abs() < 1e-12 && (degrees - 212.5).abs() < 0.5, "{value} {degrees}");
        assert!(((interval.upper - value) / libm::sqrt(variance) - 1.9712).abs() < 1e-3, "{interval:?}");
        let with_one = ExperimentResult::of(&[phase((40, 200), (20, 200)), phase((3, 9), (1, 1))]);
        assert!(with_one.incremental.unwrap().interval.is_some(), "the first customer of a new phase hides nothing");
    }

    #[test]
    fn a_phase_with_an_empty_arm_changes_no_comparison() {
        let both = phase((30, 200), (20, 200));
        let nobody_held = phase((900, 1_000), (0, 0));
        let all_held = phase((0, 0), (1, 50));
        let alone = ExperimentResult::of(&[both]);
        let found = ExperimentResult::of(&[nobody_held, both, all_held]);
        let compared =
            |of: ExperimentResult| (of.absolute_lift, of.relative_lift, of.test, of.always_valid, of.incremental);
        assert_eq!((compared(found), found.treatment.rate), (compared(alone), Some(0.15)));
        assert_eq!(compared(ExperimentResult::of(&[nobody_held, all_held])), (None, None, None, None, None));
    }

    #[test]
    fn empty_and_one_sided_arms_have_what_is_defined_and_nothing_else() {
        let nobody = ExperimentResult::of(&[ExperimentTally::default()]);
        assert_eq!((nobody.treatment.rate, nobody.treatment.interval, nobody.treatment.revenue), (None, None, None));
        assert_eq!(
            (nobody.absolute_lift, nobody.test, nobody.always_valid, nobody.incremental),
            (None, None, None, None)
        );
        let treated = ExperimentResult::of(&[ExperimentTally { treatment: arm(3, 9), control: arm(0, 0) }]);
        assert_eq!((treated.treatment.rate, treated.control.rate), (Some(1.0 / 3.0), None));
        assert_eq!((treated.absolute_lift, treated.relative_lift, treated.test), (None, None, None));
        let lift = ExperimentResult::of(&[ExperimentTally { treatment: arm(3, 9), control: arm(0, 5) }]);
        assert_eq!((lift.absolute_lift, lift.relative_lift), (Some(1.0 / 3.0), None), "nothing to compare with");
        assert!(lift.test.is_some());
    }

    #[test]
    fn a_customer_converts_once_by_good_news_and_revenue_adds_up_or_by_the_outcome_asked_about() {
        let mut any = ExperimentTally::default();
        let mut bought = ExperimentTally::default();
        let customers = [
            customer(false, &[(1, true, 0), (2, true, 3_000_000)]),
            customer(false, &[(4, false, -500_000)]),
            customer(true, &[(2, true, 1_000_000)]),
            customer(true, &[]),
        ];
        for part in &customers {
            any.count(part, ALL, Timestamp(0));
            bought.count(part, by(2), Timestamp(0));
        }
        let sums = |arm: &ArmTally| (arm.customers, arm.converted, arm.revenue);
        assert_eq!((sums(&any.treatment), sums(&any.control)), ((2, 1, 2_500_000), (2, 1, 1_000_000)));
        assert_eq!((sums(&bought.treatment), sums(&bought.control)), ((2, 1, 3_000_000), (2, 1, 1_000_000)));
        let mut bad = ExperimentTally::default();
        bad.count(&customers[1], by(4), Timestamp(0));
        assert_eq!(sums(&bad.treatment), (1, 1, -500_000), "what is asked about need not be good");
    }

    #[test]
    fn a_slice_has_who_began_with_the_offer_and_what_came_of_it_alone() {
        let sliced = |offer, outcome: Option<u16>| {
            let mut tally = ExperimentTally::default();
            let slice = Slice { offer: Some(OfferKey(offer)), outcome: outcome.map(OutcomeKey), source: None };
            tally.count(&customer(false, &[(1, true, 10), (2, false, 200), (4, true, 4_000)]), slice, Timestamp(0));
            (tally.treatment.customers, tally.treatment.converted, tally.treatment.revenue)
        };
        assert_eq!((sliced(1, None), sliced(2, None)), ((1, 1, 10), (1, 0, 200)));
        assert_eq!((sliced(2, Some(2)), sliced(2, Some(1))), ((1, 1, 200), (1, 0, 0)));
        assert_eq!((sliced(4, None), sliced(7, None)), ((0, 0, 0), (0, 0, 0)), "proposed later, and never");
    }

    #[test]
    fn a_fortune_counts_up_to_its_limit() {
        let mut tally = ExperimentTally::default();
        tally.count(&customer(false, &[(1, true, i64::MAX), (2, true, i64::MAX)]), ALL, Timestamp(0));
        tally.count(&customer(false, &[(1, true, i64::MIN)]), ALL, Timestamp(0));
        let limit = i128::from(EXPERIMENT_REVENUE_MAX);
        assert_eq!((tally.treatment.revenue, tally.treatment.squares), (0, 2 * limit * limit));
    }

    proptest! {
        #[test]
        fn means_and_variances_are_those_of_the_numbers_themselves(
            base in -1_000_000_000..1_000_000_000_i64,
            numbers in prop::collection::vec(-5_000_000..5_000_000_i64, 2..60),
        ) {
            let mut tally = ExperimentTally::default();
            let mut apart = [ExperimentTally::default(); 3];
            for (index, number) in numbers.iter().enumerate() {
                tally.count(&customer(true, &[(1, true, base + number)]), ALL, Timestamp(0));
                apart[index % 3].count(&customer(true, &[(1, true, base + number)]), ALL, Timestamp(0));
            }
            let mut sum = ExperimentTally::default();
            apart.iter().rev().for_each(|shard| sum.add(shard));
            prop_assert_eq!(sum, tally);
            // Two passes over the numbers, less what they have in common.
            let size = numbers.len() as f64;
            let mean = numbers.iter().map(|number| *number as f64).sum::<f64>() / size;
            let squares = numbers.iter().map(|number| (*number as f64 - mean) * (*number as f64 - mean)).sum::<f64>();
            let variance = squares / (size - 1.0) / 1e12;
            let sample = tally.control.sample().unwrap();
            prop_assert!((sample.mean - (base as f64 + mean) / 1e6).abs() < 1e-9, "{}", sample.mean);
            prop_assert!((sample.variance - variance).abs() <= 1e-9 * variance.max(1e-9), "{} {}", sample.variance, variance);
        }
    }
}
