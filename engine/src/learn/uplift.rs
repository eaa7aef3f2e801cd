//! The uplift of offers (docs/adr/0024). τ is the difference in outcomes between customers who are proposed an offer
//! and customers from whom it is withheld. A T-learner and an X-learner estimate it over strata of customers.
//!
//! Sizes and rates are the weighted ones of [`Cohort`], so a change of the holdout share does not bias τ
//! (docs/adr/0053). The estimates depend only on sums, so the order of customers and their shards do not change them.

use std::collections::BTreeMap;

use super::index::Index;
use super::statistics::{Interval, NORMAL_975};
use crate::collections::SortDyn;
use crate::keys::{ModelKey, OfferKey};
use crate::model::algorithm::Learner;
use crate::profile::tallies::strata::{Cohort, Cohorts, StratumKey};

/// Minimum number of customers in each arm for an uplift estimate of an offer or a stratum.
/// With fewer, chance could remove an offer, and a removed offer gathers no more evidence.
pub const LEAST: u64 = 100;
/// Weight of an offer's overall rate within a stratum, as an equivalent number of customers.
const SMOOTHING: f64 = 10.0;
/// An effect whose whole interval is within ± this value counts as no effect.
const NEGLIGIBLE: f64 = 0.01;

/// The effect of an offer on a set of customers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Effect {
    /// The change that the offer causes in the probability of the outcome.
    pub tau: f64,
    /// The effect's 95 % confidence interval.
    pub interval: Interval,
}

/// A class of customers, by how an offer changes their behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bucket {
    /// The offer makes these customers more likely to convert.
    Persuadable,
    /// These customers convert with or without the offer.
    SureThing,
    /// These customers rarely convert, and the offer does not help.
    LostCause,
    /// These customers tend to convert on their own, and the offer puts them off.
    SleepingDog,
    /// The evidence is too weak to classify these customers.
    Uncertain,
}

impl Effect {
    fn new(tau: f64, variance: f64) -> Self {
        let half = NORMAL_975 * libm::sqrt(variance);
        Effect { tau, interval: Interval { lower: (tau - half).max(-1.0), upper: (tau + half).min(1.0) } }
    }

    /// Classifies a set of customers by the offer's effect. `control` is their outcome rate without the offer, and
    /// `mean` is the outcome rate of all customers without the offer.
    pub fn bucket(&self, control: f64, mean: f64) -> Bucket {
        let Interval { lower, upper } = self.interval;
        let by_themselves = control >= mean;
        if lower > 0.0 {
            Bucket::Persuadable
        } else if upper < 0.0 {
            if by_themselves { Bucket::SleepingDog } else { Bucket::LostCause }
        } else if lower >= -NEGLIGIBLE && upper <= NEGLIGIBLE {
            if by_themselves { Bucket::SureThing } else { Bucket::LostCause }
        } else {
            Bucket::Uncertain
        }
    }
}

/// Returns the variance of one customer's yes-or-no outcome at this rate.
fn variance(rate: f64) -> f64 {
    rate * (1.0 - rate)
}

/// The treated or the control customers of one offer.
#[derive(Clone, Copy, Debug)]
struct Arm {
    customers: f64,
    /// The arm's outcome rate, smoothed by one added success and one added failure, so that it is never 0 or 1.
    rate: f64,
}

impl Arm {
    fn new(cohort: Cohort) -> Self {
        let (customers, hits) = sizes(cohort);
        Arm { customers, rate: (hits + 1.0) / (customers + 2.0) }
    }

    /// Returns the expected outcome rate of one stratum in this arm, smoothed toward the arm's overall rate.
    fn response(&self, cohort: Cohort) -> f64 {
        let (size, hits) = sizes(cohort);
        (hits + SMOOTHING * self.rate) / (size + SMOOTHING)
    }
}

/// Returns the effective number of customers, and how many of them reached the outcome at the weighted rate.
fn sizes(cohort: Cohort) -> (f64, f64) {
    let size = cohort.size() as f64;
    (size, size * cohort.rate().unwrap_or(0.0))
}

/// The uplift estimates for one offer.
#[derive(Clone, Copy, Debug)]
pub struct Surfaces {
    treated: Arm,
    control: Arm,
    /// The variance of the effect between strata (A in docs/adr/0024).
    spread: f64,
    /// The mean imputed effects of the treated and of the control customers.
    imputed: (f64, f64),
}

impl Surfaces {
    /// Builds the estimates from an offer's sorted strata; `None` if an arm has under [`LEAST`] customers. O(strata).
    pub fn new<'s>(strata: impl Iterator<Item = &'s Cohorts> + Clone) -> Option<Self> {
        let mut total = Cohorts::default();
        strata.clone().for_each(|cohorts| total.add(cohorts));
        if !Surfaces::is_known_apart(&total) {
            return None;
        }

        let treated = Arm::new(total.treated);
        let control = Arm::new(total.control);
        let mut surfaces = Surfaces { treated, control, spread: NEGLIGIBLE * NEGLIGIBLE, imputed: (0.0, 0.0) };
        surfaces.spread = surfaces.spread.max(surfaces.between(strata.clone()));

        let mut sums = (0.0, 0.0);
        let mut sizes = (0.0, 0.0);
        for cohorts in strata {
            let (one, other) = surfaces.impute(cohorts);
            sums = (sums.0 + one, sums.1 + other);
            sizes = (sizes.0 + cohorts.treated.size() as f64, sizes.1 + cohorts.control.size() as f64);
        }

        surfaces.imputed = (sums.0 / f64::max(sizes.0, 1.0), sums.1 / f64::max(sizes.1, 1.0));
        Some(surfaces)
    }

    /// Returns the inverse sampling variance of the difference between a stratum's arms, or 0 if an arm is empty.
    fn precision(&self, cohorts: &Cohorts) -> f64 {
        let treated = cohorts.treated.size() as f64;
        let control = cohorts.control.size() as f64;
        if treated == 0.0 || control == 0.0 {
            return 0.0;
        }
        let of = |arm: &Arm, cohort| variance(arm.response(cohort));
        let sum = of(&self.treated, cohorts.treated) * control + of(&self.control, cohorts.control) * treated;
        treated * control / sum
    }

    /// Returns the variance of effects between strata in excess of sampling noise (DerSimonian and Laird, Controlled
    /// Clinical Trials 7, 1986, p. 183). It is negative if noise alone would explain more.
    fn between<'s>(&self, strata: impl Iterator<Item = &'s Cohorts> + Clone) -> f64 {
        let filled = strata.map(|cohorts| (cohorts, self.precision(cohorts))).filter(|(_, weight)| *weight > 0.0);
        let effects = filled.map(|(Cohorts { treated, control }, weight)| {
            let rate = |cohort: &Cohort| {
                let (size, hits) = sizes(*cohort);
                hits / size
            };
            (weight, rate(treated) - rate(control))
        });

        let mut count = 0.0;
        let mut sum = 0.0;
        let mut squares = 0.0;
        let mut mean = 0.0;
        for (weight, effect) in effects.clone() {
            count += 1.0;
            sum += weight;
            squares += weight * weight;
            mean += weight * effect;
        }

        if count < 2.0 {
            return 0.0;
        }

        mean /= sum;
        let apart = effects.fold(0.0, |apart, (weight, effect)| apart + weight * (effect - mean) * (effect - mean));
        (apart - (count - 1.0)) / (sum - squares / sum)
    }

    /// Returns the sums of a stratum's imputed effects. For treated customers, that is their outcomes minus the
    /// expectation without the offer. For control customers, it is the expectation with the offer minus their outcomes.
    fn impute(&self, cohorts: &Cohorts) -> (f64, f64) {
        let (treated, hits) = sizes(cohorts.treated);
        let (control, misses) = sizes(cohorts.control);
        let with = self.treated.response(cohorts.treated);
        let without = self.control.response(cohorts.control);
        (hits - treated * without, control * with - misses)
    }

    /// Returns the offer's effect on all customers together.
    pub fn overall(&self) -> Effect {
        let of = |arm: &Arm| variance(arm.rate) / (arm.customers + 3.0);
        Effect::new(self.treated.rate - self.control.rate, of(&self.treated) + of(&self.control))
    }

    /// Returns true if each arm of a stratum has at least [`LEAST`] customers, so that the stratum gets its own
    /// estimate.
    pub fn is_known_apart(cohorts: &Cohorts) -> bool {
        cohorts.treated.size().min(cohorts.control.size()) >= LEAST
    }

    /// Returns the offer's effect on a stratum, or on all customers while an arm of the stratum has fewer than
    /// [`LEAST`] customers. The interval reflects the sampling error of the difference between the arms. It ignores the
    /// gain from shrinkage, because the variation between strata is itself poorly known.
    pub fn effect(&self, learner: Learner, cohorts: &Cohorts) -> Effect {
        if !Surfaces::is_known_apart(cohorts) {
            return self.overall();
        }
        let of = |arm: &Arm, cohort: Cohort| {
            let response = arm.response(cohort);
            (response, variance(response) / (cohort.size() as f64 + SMOOTHING + 1.0))
        };
        let with = of(&self.treated, cohorts.treated);
        let without = of(&self.control, cohorts.control);
        let tau = match learner {
            Learner::T => with.0 - without.0,
            Learner::X => self.by_imputation(cohorts),
        };
        Effect::new(tau, with.1 + without.1)
    }

    fn by_imputation(&self, cohorts: &Cohorts) -> f64 {
        let sums = self.impute(cohorts);
        // A ridge regression on strata: the mean of all counts as σ²/A customers.
        let regress = |arm: &Arm, cohort: Cohort, sum: f64, mean: f64| {
            let weight = variance(arm.response(cohort)) / self.spread;
            (sum + weight * mean) / (cohort.size() as f64 + weight)
        };
        let of_treated = regress(&self.treated, cohorts.treated, sums.0, self.imputed.0);
        let of_control = regress(&self.control, cohorts.control, sums.1, self.imputed.1);
        let share = self.treated.customers / (self.treated.customers + self.control.customers);
        share * of_control + (1.0 - share) * of_treated
    }
}

/// The uplift (τ) of each offer, for the customers in one stratum of one model.
#[derive(Clone, Debug)]
struct Column {
    by_offer: Index<f64>,
    highest: f64,
    /// The offers with a negative uplift, the most negative first.
    harmful: Vec<(f64, OfferKey)>,
}

impl Column {
    fn new(taus: &[(OfferKey, f64)]) -> Self {
        let mut harmful: Vec<_> =
            taus.iter().filter(|(_, tau)| *tau < 0.0).map(|(offer, tau)| (*tau, *offer)).collect();
        harmful.sort_dyn_by(|left, right| left.0.total_cmp(&right.0).then(left.1.cmp(&right.1)));
        Column {
            by_offer: Index::new(taus.iter().copied()),
            highest: taus.iter().fold(0.0, |highest, (_, tau)| highest.max(*tau)),
            harmful,
        }
    }
}

/// The key of an uplift column: model, learner and stratum. A stratum of `None` stands for all customers.
type Of = (Option<ModelKey>, Learner, Option<u8>);

/// The uplift estimates (τ) by model, learner, stratum and offer.
#[derive(Clone, Debug)]
pub struct Uplifts(Vec<(Of, Column)>);

impl Uplifts {
    pub(super) const NONE: Self = Uplifts(Vec::new());

    /// Builds the uplifts from the counts, which are ordered by key. O(places · log strata).
    pub(super) fn new(strata: &[(StratumKey, Cohorts)]) -> Self {
        let mut columns = BTreeMap::<Of, Vec<(OfferKey, f64)>>::new();
        for of_offer in strata.chunk_by(|(one, _), (other, _)| (one.model, one.offer) == (other.model, other.offer)) {
            let Some(surfaces) = Surfaces::new(of_offer.iter().map(|(_, cohorts)| cohorts)) else { continue };
            let StratumKey { model, offer, .. } = of_offer[0].0;
            for learner in Learner::ALL.iter().copied() {
                let overall = surfaces.overall().tau;
                columns.entry((model, learner, None)).or_default().push((offer, overall));
                for (place, cohorts) in of_offer {
                    let tau = surfaces.effect(learner, cohorts).tau;
                    columns.entry((model, learner, Some(place.stratum))).or_default().push((offer, tau));
                }
            }
        }
        Uplifts(columns.into_iter().map(|(of, taus)| (of, Column::new(&taus))).collect())
    }

    /// Returns true if there are no estimates, so that every uplift is 0.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the uplift of offers for customers of a stratum. O(log strata).
    pub fn of(&self, model: Option<ModelKey>, learner: Learner, stratum: u8) -> Uplift<'_> {
        let find = |stratum| {
            let place = self.0.binary_search_by_key(&(model, learner, stratum), |(of, _)| *of);
            place.ok().map(|place| &self.0[place].1)
        };
        Uplift([find(Some(stratum)), find(None)])
    }
}

/// The uplift of each offer for one customer. The estimates come from the customer's stratum, or from all customers
/// while the stratum has too few observations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Uplift<'a>([Option<&'a Column>; 2]);

impl Uplift<'_> {
    /// Returns true if there are no estimates, so that every offer's uplift is 0.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0[1].is_none()
    }

    /// Returns an offer's uplift (τ), or 0 if there is no estimate. Takes at most two lookups.
    #[inline]
    pub fn tau(&self, offer: OfferKey) -> f64 {
        self.0.iter().flatten().find_map(|column| column.by_offer.find(offer)).unwrap_or(0.0)
    }

    /// Returns an upper bound on every offer's uplift. The bound is at least 0.
    pub fn highest(&self) -> f64 {
        self.0.iter().flatten().fold(0.0, |highest, column| highest.max(column.highest))
    }

    /// Returns the offers whose uplift is negative and at most `tau`. The list may include other offers too.
    pub fn harmful(&self, tau: f64) -> impl Iterator<Item = OfferKey> {
        let columns = self.0.iter().flatten();
        columns.flat_map(move |column| {
            column.harmful.iter().take_while(move |(of, _)| *of <= tau).map(|(_, offer)| *offer)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::learn::{Learned, Tallies};
    use crate::profile::tallies::evidence::Evidence;
    use crate::profile::tallies::phases::Phase;
    use crate::profile::tallies::strata::{Change, Contribution};

    fn cohorts(treated: (u64, u64), control: (u64, u64)) -> Cohorts {
        let cohort = |(converted, customers)| Cohort::new(customers, converted, 1);
        Cohorts { treated: cohort(treated), control: cohort(control) }
    }

    fn close(found: f64, expected: f64) -> bool {
        (found - expected).abs() < 5e-10
    }

    fn ends(effect: Effect) -> [f64; 3] {
        [effect.tau, effect.interval.lower, effect.interval.upper]
    }

    /// Two strata: among the first the offer helps, among the second it does harm.
    fn unlike() -> [Cohorts; 2] {
        [cohorts((180, 900), (10, 100)), cohorts((90, 900), (30, 100))]
    }

    /// Worked out apart, customer by customer with fractions, from the definitions in docs/adr/0024.
    #[test]
    fn both_learners_and_their_intervals_of_a_worked_example() {
        let surfaces = Surfaces::new(unlike().iter()).unwrap();
        let expected = [
            (Learner::T, 0, [0.090_093_882_118, 0.026_500_393_841, 0.153_687_370_396]),
            (Learner::T, 1, [-0.190_625_398_601, -0.277_367_532_609, -0.103_883_264_593]),
            (Learner::X, 0, [0.095_559_539_088, 0.031_966_050_810, 0.159_153_027_366]),
            (Learner::X, 1, [-0.192_472_997_677, -0.279_215_131_685, -0.105_730_863_669]),
        ];
        for (learner, stratum, numbers) in expected {
            let found = ends(surfaces.effect(learner, &unlike()[stratum]));
            let is_close = found.iter().zip(numbers).all(|(found, expected)| close(*found, expected));
            assert!(is_close, "{learner:?} {stratum}: {found:?}, expected {numbers:?}");
        }
        let [tau, lower, upper] = ends(surfaces.overall());
        assert!(close(tau, -0.052_581_839_760) && close(lower, -0.110_318_642_564) && close(upper, 0.005_154_963_044));
        assert!(close(surfaces.spread, 0.043_342_072_272));
    }

    #[test]
    fn where_strata_differ_by_no_more_than_chance_the_x_learner_leaves_them_nearly_alike() {
        // 10 % against 4 %, but in the last stratum two of a hundred came to it without the offer.
        let alike =
            [cohorts((900, 9_000), (40, 1_000)), cohorts((900, 9_000), (40, 1_000)), cohorts((90, 900), (2, 100))];
        let surfaces = Surfaces::new(alike.iter()).unwrap();
        let taus = |learner| alike.map(|cohorts| surfaces.effect(learner, &cohorts).tau);
        let by_response = taus(Learner::T);
        let by_imputation = taus(Learner::X);
        assert!(by_response[2] > 0.075, "{by_response:?}");
        assert!(by_imputation.iter().all(|tau| (0.055..0.075).contains(tau)), "{by_imputation:?}");
    }

    #[test]
    fn fewer_than_a_hundred_in_an_arm_are_no_estimate() {
        let few = [cohorts((10, 900), (5, 50)), cohorts((10, 900), (5, 49))];
        assert!(Surfaces::new(few.iter()).is_none());
        let enough = [few[0], cohorts((10, 900), (5, 50))];
        assert!(Surfaces::new(enough.iter()).is_some());
        assert!(Surfaces::new([cohorts((5, 99), (10, 900))].iter()).is_none());
        assert!(Surfaces::new([].iter()).is_none());
    }

    /// The outcome occurred for 189 of 1,890 treated customers and for 20 of 203 others. This gives rates of 190 in 1,892 and 21 in 205.
    #[test]
    fn strata_without_a_hundred_in_each_arm_have_the_offers_effect_on_everybody() {
        let whole = cohorts((90, 900), (17, 193));
        let tiny = cohorts((9, 90), (3, 10));
        let empty = cohorts((90, 900), (0, 0));
        let surfaces = Surfaces::new([whole, tiny, empty].iter()).unwrap();
        let tau = 190.0 / 1_892.0 - 21.0 / 205.0;
        for learner in Learner::ALL {
            for few in [tiny, empty, cohorts((1, 99), (50, 5_000)), cohorts((500, 5_000), (50, 99))] {
                let [found, lower, upper] = ends(surfaces.effect(*learner, &few));
                assert!(close(found, tau), "{learner:?} {few:?}: {found}");
                assert!(lower < -0.03 && upper > 0.03, "{learner:?} {few:?}: {lower} {upper}");
            }
            assert!(!close(surfaces.effect(*learner, &whole).tau, tau), "of enough customers it is their own");
        }
        // By chance three of ten bought without it: the offer is not taken from those who are like them.
        let place = |stratum| StratumKey { model: None, offer: OfferKey(1), stratum };
        let uplifts = Uplifts::new(&[(place(0), whole), (place(1), tiny), (place(2), empty)]);
        for stratum in [1, 2, 3] {
            assert!(close(uplifts.of(None, Learner::T, stratum).tau(OfferKey(1)), tau));
        }
    }

    #[test]
    fn a_sale_under_a_smaller_holdout_is_no_uplift_and_customers_without_a_control_group_do_not_count() {
        let mut all = Cohorts::default();
        // Holdout in percent, and buyers in ten. The offer has no effect.
        for (percent, buyers) in [(50, 1), (10, 5), (0, 9)] {
            let cohort = |customers: u64, control| {
                Cohort::new(customers, customers * buyers / 10, Phase::of(percent as f64).weight(control))
            };
            all.add(&Cohorts { treated: cohort(40 * (100 - percent), false), control: cohort(40 * percent, true) });
        }
        // Treatment: (2,000 · 0.5 + 3,600 · 0.1)² / (2,000 · 0.25 + 3,600 · 0.01). Control: (2,000 · 0.5 + 400 · 0.9)² / (2,000 · 0.25 + 400 · 0.81).
        assert_eq!((all.treated.size(), all.control.size()), (3_450, 2_244));
        let surfaces = Surfaces::new([all].iter()).unwrap();
        for effect in [surfaces.overall(), surfaces.effect(Learner::T, &all), surfaces.effect(Learner::X, &all)] {
            assert!(effect.tau.abs() < 1e-3, "{effect:?}");
        }
    }

    #[test]
    fn buckets_are_those_of_the_domain() {
        use Bucket::{LostCause, Persuadable, SleepingDog, SureThing, Uncertain};
        let effect = |lower, upper| Effect { tau: 0.0, interval: Interval { lower, upper } };
        for (lower, upper, by_themselves, others) in [
            (0.001, 0.4, Persuadable, Persuadable),
            (-0.4, -0.001, SleepingDog, LostCause),
            (-0.01, 0.01, SureThing, LostCause),
            (-0.005, 0.0, SureThing, LostCause),
            (-0.011, 0.01, Uncertain, Uncertain),
            (0.0, 0.011, Uncertain, Uncertain),
        ] {
            let effect = effect(lower, upper);
            assert_eq!((effect.bucket(0.2, 0.2), effect.bucket(0.19, 0.2)), (by_themselves, others), "{effect:?}");
        }
    }

    fn seen() -> impl Strategy<Value = Vec<(usize, Contribution)>> {
        let one = (0..3_usize, any::<bool>(), 0..3_u32, 0..4_u8, any::<bool>(), any::<bool>()).prop_map(
            |(shard, named, offer, stratum, control, converted)| {
                let place = StratumKey { model: named.then_some(ModelKey(7)), offer: OfferKey(offer), stratum };
                let phase = Phase(5_000 - 1_000 * shard as u16);
                let (source, day, origin) = Default::default();
                let conversion = Change::Conversion { former: Box::default(), origins: [origin].into() };
                let change = if converted { conversion } else { Change::Enrollment };
                (shard, Contribution { place, control, phase, source, day, change })
            },
        );
        prop::collection::vec(one, 0..60)
    }

    /// Returns the learned statistics after `shards` shards have counted each of these observations `times` times.
    fn learned(seen: &[(usize, Contribution)], shards: usize, times: usize) -> Learned {
        let mut counted = vec![Evidence::default(); shards];
        for (shard, seen) in seen {
            // Whoever comes to the outcome had joined.
            let joined = Contribution { change: Change::Enrollment, ..seen.clone() };
            for _ in 0..times {
                counted[shard % shards].try_out(&joined);
                if seen.is_conversion() {
                    counted[shard % shards].try_out(seen);
                }
            }
        }
        let tallies: Vec<Tallies> = counted.iter().map(Tallies::of).collect();
        Learned::new(Tallies::sum(&tallies))
    }

    proptest! {
        #[test]
        fn the_same_customers_in_any_order_and_in_any_shards_are_the_same_tau(seen in seen()) {
            let together = learned(&seen, 1, 40);
            let mut turned = seen.clone();
            turned.reverse();
            let apart = learned(&turned, 3, 40);
            prop_assert_eq!(apart.tallies(), together.tallies());
            for (model, offer, stratum) in (0..2).flat_map(|model| (0..3).flat_map(move |offer| (0..5).map(move |stratum| (model, offer, stratum)))) {
                let model = (model == 1).then_some(ModelKey(7));
                for learner in Learner::ALL {
                    let of = |learned: &Learned| learned.uplifts().of(model, *learner, stratum).tau(OfferKey(offer)).to_bits();
                    prop_assert_eq!(of(&apart), of(&together));
                }
            }
        }

        #[test]
        fn every_table_has_what_the_surfaces_say_and_its_bounds_hold(seen in seen()) {
            let learned = learned(&seen, 2, 40);
            for stratum in 0..5 {
                for learner in Learner::ALL {
                    let uplift = learned.uplifts().of(None, *learner, stratum);
                    for offer in (0..3).map(OfferKey) {
                        let of_offer: Vec<_> = learned.tallies().strata.iter()
                            .filter(|(place, _)| place.model.is_none() && place.offer == offer).collect();
                        let surfaces = Surfaces::new(of_offer.iter().map(|(_, cohorts)| cohorts));
                        let own = of_offer.iter().find(|(place, _)| place.stratum == stratum);
                        let expected = surfaces.map_or(0.0, |surfaces| match own {
                            Some((_, cohorts)) => surfaces.effect(*learner, cohorts).tau,
                            None => surfaces.overall().tau,
                        });
                        let tau = uplift.tau(offer);
                        prop_assert_eq!(tau, expected);
                        prop_assert!((-1.0..=1.0).contains(&tau) && tau <= uplift.highest());
                        prop_assert!(tau >= 0.0 || uplift.harmful(tau).any(|harmful| harmful == offer));
                        prop_assert!(!uplift.is_empty() || tau == 0.0);
                    }
                }
            }
        }
    }

    #[test]
    fn more_who_came_to_it_than_there_are_and_absurd_numbers_leave_tau_a_number() {
        for strange in [cohorts((u64::MAX, 100), (0, 100)), cohorts((u64::MAX, u64::MAX), (u64::MAX, u64::MAX))] {
            let surfaces = Surfaces::new([strange, strange].iter()).unwrap();
            for learner in Learner::ALL {
                let [tau, lower, upper] = ends(surfaces.effect(*learner, &strange));
                assert!(tau.abs() <= 1.0 && lower <= tau && tau <= upper, "{tau} {lower} {upper}");
            }
        }
    }
}
