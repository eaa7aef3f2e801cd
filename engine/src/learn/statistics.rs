//! The statistics of comparing two groups: intervals, tests and the distributions behind them, with `libm` alone, so that every node
//! gives the same bytes.
//!
//! Sources are named where they are used. DLMF: NIST Digital Library of Mathematical Functions. A&S: Abramowitz and Stegun,
//! *Handbook of Mathematical Functions*, 1964.

use std::f64::consts::SQRT_2;

/// 0.975 quantile of the standard normal distribution.
pub const NORMAL_975: f64 = 1.959_963_984_540_054;
/// From this many degrees of freedom on, quantiles of Student's t use a series expansion, with an error below 1e-13.
const MANY_DEGREES: f64 = 1_000.0;
/// The smallest divisor in the continued fraction of the incomplete beta function. It prevents division by zero.
const TINY: f64 = 1e-300;
/// Maximum number of terms of the continued fraction. Up to [`MANY_DEGREES`], a few dozen are enough.
const TERMS_MAX: u32 = 1_000;
/// Maximum number of bisection steps. More steps cannot narrow an interval of `f64` further.
const HALVINGS: u32 = 1_100;

/// The parameter ρ of the normal mixture in [`always_valid`]. It stands for log odds ratios with a standard deviation
/// of 1/√ρ, at any base rate. It is fixed, because the test is invalid if ρ depends on the data.
const MIXTURE: f64 = 10.0;

/// A closed interval of numbers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Interval {
    /// The interval's lower bound.
    pub lower: f64,
    /// The interval's upper bound.
    pub upper: f64,
}

/// A proportion: a number of hits out of a total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The number of successes, at most `of`.
    pub hits: u64,
    /// The number of trials.
    pub of: u64,
}

/// Size, mean and variance of a sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// Number of values in the sample.
    pub size: u64,
    /// The mean of the sample's values.
    pub mean: f64,
    /// The sample variance: the sum of squared deviations from the mean, divided by `size − 1`.
    pub variance: f64,
}

/// The result of a z-test: the statistic and its p-value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Test {
    /// The test statistic, which is standard normal if the groups do not differ.
    pub z: f64,
    /// The two-sided p-value.
    pub p: f64,
}

/// The difference between the means of two samples.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MeanDifference {
    /// The first mean minus the second.
    pub value: f64,
    /// The 95 % interval and its degrees of freedom. `None` without variance, or if a sample has fewer than two values.
    pub interval: Option<(Interval, f64)>,
}

/// A test result that stays valid when it is checked after every observation.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AlwaysValid {
    /// The always-valid p-value. If there is no difference, the probability that it is ever α or less is at most α.
    pub p: f64,
    /// A 95 % confidence interval that holds for all looks at the data together.
    pub interval: Interval,
}

impl Share {
    /// Returns the success rate, or `None` if there are no trials.
    pub fn rate(self) -> Option<f64> {
        (self.of > 0).then(|| self.hits.min(self.of) as f64 / self.of as f64)
    }

    /// Returns the rate and the number of trials after adding `added` successes and as many failures.
    /// The smoothing keeps a few equal observations from looking certain.
    fn smoothed(self, added: f64) -> (f64, f64) {
        let size = self.of as f64 + 2.0 * added;
        ((self.hits.min(self.of) as f64 + added) / size, size)
    }

    fn cautious_variance(self, added: f64) -> f64 {
        let (rate, size) = self.smoothed(added);
        rate * (1.0 - rate) / size
    }
}

/// Returns Wilson's 95 % interval of a rate in a sample whose `size` is above 0 (E. B. Wilson, JASA 22, 1927, p. 209).
pub fn wilson(rate: f64, size: f64) -> Interval {
    let square = NORMAL_975 * NORMAL_975;
    let middle = rate + square / (2.0 * size);
    let half = NORMAL_975 * libm::sqrt(rate * (1.0 - rate) / size + square / (4.0 * size * size));
    let scale = 1.0 + square / size;
    // Rounding must not leave the rate outside.
    let lower = (middle - half) / scale;
    let upper = (middle + half) / scale;
    Interval { lower: lower.clamp(0.0, rate), upper: upper.clamp(rate, 1.0) }
}

/// Returns a stratum's weight n₁n₂/(n₁ + n₂) from its two group sizes (W. G. Cochran, Biometrics 10, 1954).
pub fn stratum_weight(first: u64, second: u64) -> f64 {
    first as f64 * second as f64 / (first as f64 + second as f64).max(1.0)
}

/// Returns the weight, the difference of rates and the groups of each stratum in which neither group is empty.
fn compared(strata: &[[Share; 2]]) -> impl Iterator<Item = (f64, f64, [Share; 2])> {
    strata.iter().filter_map(|&[first, second]| {
        Some((stratum_weight(first.of, second.of), first.rate()? - second.rate()?, [first, second]))
    })
}

/// Returns a conservative variance of the difference of two rates, for the sequential test. Neither group may be empty.
/// The result is at least the pooled variance, because a small group without successes would understate its own.
/// The `strata` share one added success and one added failure.
fn cautious_variance(first: Share, second: Share, strata: usize) -> f64 {
    let added = 1.0 / strata as f64;
    let both = Share { hits: first.hits.saturating_add(second.hits), of: first.of.saturating_add(second.of) };
    let (pooled, _) = both.smoothed(added);
    let of_one_rate = pooled * (1.0 - pooled) * (1.0 / first.of as f64 + 1.0 / second.of as f64);
    (first.cautious_variance(added) + second.cautious_variance(added))
        .max(of_one_rate * unbiased(both.of as f64, strata))
}

/// Returns Mantel and Haenszel's variance correction n/(n − 1) for a stratum of `size`. Without it, many small strata
/// understate the variance. Returns 1 for a single stratum, as in the usual z-test.
fn unbiased(size: f64, strata: usize) -> f64 {
    if strata > 1 { size / (size - 1.0) } else { 1.0 }
}

/// Compares two rates over strata (Mantel–Haenszel test, 1959, without continuity correction). With one stratum, this
/// is the pooled z-test. Returns `None` if every stratum has an empty group or no variation in outcomes.
pub fn two_proportions(strata: &[[Share; 2]]) -> Option<Test> {
    let count = compared(strata).count();
    let mut sum = 0.0;
    let mut variance = 0.0;
    for (weight, difference, [first, second]) in compared(strata) {
        let size = first.of as f64 + second.of as f64;
        let pooled = (first.hits.min(first.of) as f64 + second.hits.min(second.of) as f64) / size;
        sum += weight * difference;
        variance += weight * pooled * (1.0 - pooled) * unbiased(size, count);
    }
    let z = sum / libm::sqrt(variance);
    (variance > 0.0).then(|| Test { z, p: two_sided(z) })
}

/// Returns the probability that a standard normal variable is at least as far from 0 as `z`.
pub fn two_sided(z: f64) -> f64 {
    libm::erfc(libm::fabs(z) / SQRT_2)
}

/// Returns the difference of two means over strata, weighted by [`stratum_weight`], with a 95 % interval (Welch, 1947)
/// and its degrees of freedom (Satterthwaite, 1946). For a sample of one value, the caller must supply a variance.
/// Returns `None` if every stratum has an empty sample.
pub fn welch(strata: &[[Sample; 2]]) -> Option<MeanDifference> {
    let weight = |[first, second]: &[Sample; 2]| stratum_weight(first.size, second.size);
    let total = Some(strata.iter().map(weight).sum::<f64>()).filter(|total| *total > 0.0)?;
    let weighted = || strata.iter().map(|pair| (weight(pair) / total, pair)).filter(|(weight, _)| *weight > 0.0);
    let value = weighted().fold(0.0, |sum, (weight, [first, second])| sum + weight * (first.mean - second.mean));

    let parts = || {
        weighted().flat_map(|(weight, pair)| pair.map(|of| (weight * weight * of.variance / of.size as f64, of.size)))
    };
    let sum: f64 = parts().map(|(part, _)| part).sum();
    let is_single = |group: usize| weighted().map(|(_, pair)| u128::from(pair[group].size)).sum::<u128>() < 2;
    if is_single(0) || is_single(1) || !(sum > 0.0 && sum.is_finite()) {
        return Some(MeanDifference { value, interval: None });
    }

    // Shares of the sum, so that the squares of tiny variances do not vanish.
    let degrees = 1.0 / parts().map(|(part, size)| (part / sum) * (part / sum) / (size - 1).max(1) as f64).sum::<f64>();
    let half = student_t_quantile(0.975, degrees) * libm::sqrt(sum);
    Some(MeanDifference { value, interval: Some((Interval { lower: value - half, upper: value + half }, degrees)) })
}

/// Returns an always-valid p-value and 95 % interval for a difference of rates; `None` if nothing can be compared.
///
/// Let S be the sum of the strata's differences, weighted by [`stratum_weight`], and V its estimated variance. Without a difference,
/// √(ρ/(V + ρ)) · exp(S²/(2(V + ρ))) is a martingale, and p is its inverse. This is the two-sided normal mixture of H. Robbins (Ann. Math. Statist. 41, 1970)
/// in the form of S. R. Howard, A. Ramdas, J. McAuliffe and J. Sekhon (*Time-uniform, nonparametric, nonasymptotic confidence sequences*, Ann. Statist. 49,
/// 2021). It assumes that S is about normal.
pub fn always_valid(strata: &[[Share; 2]]) -> Option<AlwaysValid> {
    let count = compared(strata).count();
    let mut total = 0.0;
    let mut sum = 0.0;
    let mut spread = MIXTURE;
    for (weight, difference, [first, second]) in compared(strata) {
        total += weight;
        sum += weight * difference;
        spread += weight * weight * cautious_variance(first, second, count);
    }

    let growth = libm::log(spread / MIXTURE);
    let p = libm::exp(0.5 * (growth - sum * sum / spread)).min(1.0);
    let half = libm::sqrt(spread * (growth - 2.0 * libm::log(0.05)));
    let interval = Interval { lower: ((sum - half) / total).max(-1.0), upper: ((sum + half) / total).min(1.0) };
    (total > 0.0).then_some(AlwaysValid { p, interval })
}

/// Returns I_x(a, b), the regularized incomplete beta function, by its continued fraction (DLMF 8.17.22).
/// It uses the method of W. J. Lentz (Applied Optics 15, 1976), as modified by I. J. Thompson and A. R. Barnett (J.
/// Comput. Phys. 64, 1986). Valid for a, b > 0 up to about `MANY_DEGREES`. `x` is clamped to [0, 1].
pub fn incomplete_beta(x: f64, a: f64, b: f64) -> f64 {
    if x <= 0.0 {
        return 0.0;
    }
    if x >= 1.0 {
        return 1.0;
    }
    if x > (a + 1.0) / (a + b + 2.0) {
        // The fraction converges fast on the other side (DLMF 8.17.4).
        return 1.0 - front(1.0 - x, b, a) * fraction(1.0 - x, b, a) / b;
    }
    front(x, a, b) * fraction(x, a, b) / a
}

/// Returns x^a (1 − x)^b / B(a, b), the factor in front of the continued fraction.
fn front(x: f64, a: f64, b: f64) -> f64 {
    let log_beta = libm::lgamma(a) + libm::lgamma(b) - libm::lgamma(a + b);
    libm::exp(a * libm::log(x) + b * libm::log1p(-x) - log_beta)
}

fn fraction(x: f64, a: f64, b: f64) -> f64 {
    let apart = |number: f64| if libm::fabs(number) < TINY { TINY } else { number };
    let mut c = 1.0;
    let mut d = 1.0 / apart(1.0 - (a + b) * x / (a + 1.0));
    let mut value = d;
    for term in 1..=TERMS_MAX {
        let m = f64::from(term);
        let even = m * (b - m) * x / ((a + 2.0 * m - 1.0) * (a + 2.0 * m));
        let odd = -(a + m) * (a + b + m) * x / ((a + 2.0 * m) * (a + 2.0 * m + 1.0));
        let mut change = 1.0;
        for coefficient in [even, odd] {
            d = 1.0 / apart(1.0 + coefficient * d);
            c = apart(1.0 + coefficient / c);
            change = c * d;
            value *= change;
        }
        if libm::fabs(change - 1.0) < 1e-16 {
            break;
        }
    }
    value
}

/// Returns the probability that Student's t with `degrees` of freedom exceeds `t` ≥ 0 (A&S 26.7.1).
fn student_t_above(t: f64, degrees: f64) -> f64 {
    0.5 * incomplete_beta(degrees / (degrees + t * t), degrees / 2.0, 0.5)
}

/// Returns the `p` quantile of Student's t with `degrees` ≥ 1 of freedom, for `p` from 0.5 to 0.999.
/// Uses bisection, or a series expansion (A&S 26.7.5) if `p` is 0.975 and there are many degrees.
pub fn student_t_quantile(p: f64, degrees: f64) -> f64 {
    if degrees >= MANY_DEGREES && p == 0.975 {
        return expanded(NORMAL_975, degrees);
    }

    let above = 1.0 - p;
    let mut low = 0.0;
    let mut high = 1.0;
    while student_t_above(high, degrees) > above && high < 1e9 {
        high *= 2.0;
    }

    for _ in 0..HALVINGS {
        let middle = low + (high - low) / 2.0;
        if middle <= low || middle >= high {
            break;
        }
        if student_t_above(middle, degrees) > above {
            low = middle;
        } else {
            high = middle;
        }
    }
    high
}

/// Returns a quantile of Student's t from the normal quantile `z`, by a series expansion (A&S 26.7.5).
fn expanded(z: f64, degrees: f64) -> f64 {
    let square = z * z;
    // Polynomials in z², after z.
    let one = (square + 1.0) / 4.0;
    let two = ((5.0 * square + 16.0) * square + 3.0) / 96.0;
    let three = (((3.0 * square + 19.0) * square + 17.0) * square - 15.0) / 384.0;
    let four = ((((79.0 * square + 776.0) * square + 1_482.0) * square - 1_920.0) * square - 945.0) / 92_160.0;
    z * (1.0 + (one + (two + (three + four / degrees) / degrees) / degrees) / degrees)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(hits: u64, of: u64) -> Share {
        Share { hits, of }
    }

    fn welch(first: Sample, second: Sample) -> MeanDifference {
        super::welch(&[[first, second]]).unwrap()
    }

    fn close(found: f64, expected: f64, within: f64) -> bool {
        libm::fabs(found - expected) <= within
    }

    #[test]
    fn the_reference_of_the_domain() {
        let treated = share(540, 9_000);
        let held = share(40, 1_000);
        let Test { z, p } = two_proportions(&[[treated, held]]).unwrap();
        assert!(close(z, 2.566_917, 5e-7) && close(p, 0.010_261, 5e-7), "{z} {p}");
        for (of, lower, upper) in [(treated, 0.055_279, 0.065_097), (held, 0.029_511, 0.054_010)] {
            let found = wilson(of.rate().unwrap(), of.of as f64);
            assert!(close(found.lower, lower, 5e-7) && close(found.upper, upper, 5e-7), "{found:?}");
        }
        let back = two_proportions(&[[held, treated]]).unwrap();
        assert_eq!((back.z, back.p), (-z, p), "two-sided, and signed");
    }

    /// Admissions of men and women in six departments at Berkeley (P. J. Bickel et al., Science 187, 1975). Pooled, men seem favored.
    #[test]
    fn the_stratified_test_gives_the_known_statistic_of_the_berkeley_admissions() {
        let men = [(512, 825), (353, 560), (120, 325), (138, 417), (53, 191), (22, 373)];
        let women = [(89, 108), (17, 25), (202, 593), (131, 375), (94, 393), (24, 341)];
        let strata: Vec<_> = men.into_iter().zip(women).map(|(m, w)| [share(m.0, m.1), share(w.0, w.1)]).collect();
        let Test { z, p } = two_proportions(&strata).unwrap();
        assert!(z < 0.0 && close(z * z, 1.5246, 5e-5) && close(p, 0.2169, 5e-5), "{z} {p}");
        assert!(always_valid(&[[share(1_198, 2_691), share(557, 1_835)]]).unwrap().p < 1e-9);
        assert!(always_valid(&strata).unwrap().p > 0.99);
    }

    #[test]
    fn nothing_and_all_alike_have_no_test_and_rates_stay_between_0_and_1() {
        assert_eq!(two_proportions(&[[share(0, 0), share(1, 2)]]), None);
        assert_eq!(two_proportions(&[[share(0, 5), share(0, 9)]]), None);
        assert_eq!(two_proportions(&[[share(5, 5), share(9, 9)]]), None);
        assert_eq!(share(0, 0).rate(), None);
        // Zero of n: z²/(n + z²) is the upper end.
        let none = wilson(0.0, 10.0);
        assert!(none.lower == 0.0 && close(none.upper, 0.277_532_800, 1e-9), "{none:?}");
        let all = wilson(1.0, 10.0);
        assert!(all.upper == 1.0 && close(all.lower, 1.0 - 0.277_532_800, 1e-9), "{all:?}");
    }

    #[test]
    fn quantiles_of_t_are_those_of_the_printed_tables() {
        // Degrees of freedom, 0.95, 0.975 and 0.995: any statistics textbook's table.
        let table = [
            (1.0, 6.314, 12.706, 63.657),
            (2.0, 2.920, 4.303, 9.925),
            (3.0, 2.353, 3.182, 5.841),
            (5.0, 2.015, 2.571, 4.032),
            (10.0, 1.812, 2.228, 3.169),
            (20.0, 1.725, 2.086, 2.845),
            (30.0, 1.697, 2.042, 2.750),
            (60.0, 1.671, 2.000, 2.660),
            (120.0, 1.658, 1.980, 2.617),
        ];
        for (degrees, of_95, of_975, of_995) in table {
            for (p, expected) in [(0.95, of_95), (0.975, of_975), (0.995, of_995)] {
                let found = student_t_quantile(p, degrees);
                assert!(close(found, expected, 5.1e-4), "{p} {degrees}: {found}");
            }
        }
    }

    #[test]
    fn quantiles_of_t_are_exact_where_they_have_a_formula() {
        // One degree: tan(π (p − ½)). Two: (2p − 1) √(2 / (4p (1 − p))).
        let one = libm::tan(std::f64::consts::PI * 0.475);
        let two = 0.95 * libm::sqrt(2.0 / (4.0 * 0.975 * 0.025));
        assert!(close(student_t_quantile(0.975, 1.0), one, 1e-11), "{one}");
        assert!(close(student_t_quantile(0.975, 2.0), two, 1e-13), "{two}");
    }

    #[test]
    fn the_expansion_for_many_degrees_goes_on_where_halving_ends_and_falls_to_the_normal_quantile() {
        let halved = student_t_quantile(0.975, MANY_DEGREES - 1e-9);
        let expanded = student_t_quantile(0.975, MANY_DEGREES);
        assert!(close(halved, expanded, 1e-11), "{halved} {expanded}");
        assert!(close(expanded, 1.962_339_080_826_409, 1e-11), "{expanded}");
        assert_eq!(student_t_quantile(0.975, 1e300), NORMAL_975);
        let mut last = f64::INFINITY;
        for degrees in (1..3_000).step_by(7) {
            let next = student_t_quantile(0.975, f64::from(degrees));
            assert!(next < last && next > NORMAL_975, "{degrees}: {next} after {last}");
            last = next;
        }
    }

    #[test]
    fn the_incomplete_beta_function_has_its_known_values() {
        // I_x(a, 1) = x^a, I_x(1, b) = 1 − (1 − x)^b, I_½(a, a) = ½; I_x(2, 3) = 6x² − 8x³ + 3x⁴.
        for x in [0.01, 0.2, 0.5, 0.77, 0.999] {
            assert!(close(incomplete_beta(x, 3.5, 1.0), libm::pow(x, 3.5), 1e-14), "{x}");
            assert!(close(incomplete_beta(x, 1.0, 7.0), 1.0 - libm::pow(1.0 - x, 7.0), 1e-14), "{x}");
            let square = x * x;
            let cube = x * x * x;
            assert!(
                close(incomplete_beta(x, 2.0, 3.0), 6.0 * square - 8.0 * cube + 3.0 * square * square, 1e-14),
                "{x}"
            );
        }
        for a in [0.5, 4.0, 300.0] {
            assert!(close(incomplete_beta(0.5, a, a), 0.5, 1e-12), "{a}");
        }
        assert_eq!((incomplete_beta(-1.0, 2.0, 2.0), incomplete_beta(2.0, 2.0, 2.0)), (0.0, 1.0));
    }

    #[test]
    fn welchs_interval_of_a_worked_example() {
        let first = Sample { size: 16, mean: 20.0, variance: 4.0 };
        let second = Sample { size: 9, mean: 17.0, variance: 16.0 };
        // 4/16 + 16/9 = 2.027778; its square / (0.0625/15 + 3.160494/8) = 10.299575.
        let MeanDifference { value, interval } = welch(first, second);
        let (Interval { lower, upper }, degrees) = interval.unwrap();
        let sum = 0.25 + 16.0 / 9.0;
        assert!(value == 3.0 && close(degrees, 10.299_574_8, 1e-6), "{degrees}");
        assert!(close(lower + upper, 6.0, 1e-12));
        let half = (upper - lower) / 2.0;
        assert!(close(half / libm::sqrt(sum), 2.219_385_4, 1e-6));
        // Equal sizes and variances: the degrees of the pooled test, 2 (n − 1); t of 18 is 2.101.
        let one = Sample { size: 10, mean: 1.0, variance: 2.0 };
        let (interval, degrees) = welch(one, Sample { mean: 0.0, ..one }).interval.unwrap();
        assert!(close(degrees, 18.0, 1e-9));
        assert!(close(interval.upper, 1.0 + 2.101 * libm::sqrt(0.4), 1e-3), "{interval:?}");
    }

    #[test]
    fn welch_has_no_interval_of_what_does_not_vary_or_is_one_number() {
        let one = Sample { size: 10, mean: 1.0, variance: 0.0 };
        assert_eq!(welch(one, Sample { mean: 0.5, ..one }), MeanDifference { value: 0.5, interval: None });
        let single = Sample { size: 1, mean: 3.0, variance: 0.0 };
        assert_eq!(welch(single, Sample { variance: 2.0, ..one }).interval, None);
        // One that does not vary against one that does: the degrees are the other's.
        let (_, degrees) = welch(one, Sample { size: 7, mean: 0.0, variance: 2.0 }).interval.unwrap();
        assert!(close(degrees, 6.0, 1e-12));
        assert!(welch(Sample { variance: 1e-200, ..one }, Sample { variance: 1e-200, ..one }).interval.is_some());
    }
}
