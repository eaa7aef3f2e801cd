//! The online learner: estimates how much each group of customers favors an offer (docs/adr/0026).
//! It is a logistic regression of the offer's outcomes on the groups that the learner's features define.
//!
//! The fit depends only on sums, so the order of outcomes and their distribution over shards do not change it.

use smallvec::SmallVec;

use super::index::{Entry, Index};
use crate::keys::{ModelKey, OfferKey};
use crate::profile::tallies::evidence::Tally;
use crate::profile::tallies::receptions::{Groups, Reception};

/// Strength of the ridge (L2) penalty that pulls the regression's weights toward 0. Equivalent to a normal prior with a
/// standard deviation of ½ on each weight, in log-odds.
const RIDGE: f64 = 4.0;
/// Maximum number of Newton steps in one fit. Valid counts need only a few.
const STEPS: usize = 50;
/// Maximum number of times a step that overshoots is halved.
const HALVINGS: usize = 30;
/// A fit stops after a step that improves the loss by less than this. The remaining error is about its square.
const GAIN_LEAST: f64 = 1e-4;

/// Returns the propensity `whole`, shifted by `offset` in log-odds.
pub fn shift_log_odds(whole: f64, offset: f64) -> f64 {
    1.0 / (1.0 + libm::exp(-(log_odds(whole) + offset)))
}

pub(super) fn log_odds(probability: f64) -> f64 {
    libm::log(probability / (1.0 - probability))
}

/// Returns the softplus function, ln(1 + e^x).
fn softplus(x: f64) -> f64 {
    x.max(0.0) + libm::log1p(libm::exp(-libm::fabs(x)))
}

/// A group of customers: those whose value of one feature falls into one bin. Holds the index of the feature and the
/// index of the bin, both from 0.
type FeatureGroup = (u8, u8);

fn groups_of(groups: Groups) -> impl Iterator<Item = FeatureGroup> {
    (0..).zip(groups.iter())
}

/// A logistic regression for one offer: the amount that each feature bin adds to the log-odds of a positive outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Regression {
    /// The intercept, followed by the weight of each feature bin in `groups`.
    weights: Vec<f64>,
    /// The feature bins that had at least one customer, in ascending order.
    groups: Vec<FeatureGroup>,
}

/// The counts of the customers who share the same bin in every feature: the indexes of their weights, their
/// impressions, and their positive outcomes.
struct Row {
    weights: SmallVec<usize, 9>,
    shown: f64,
    positive: f64,
}

impl Regression {
    /// Fits the regression to one offer's counts, sorted by key. `whole` is the offer's propensity over all customers.
    /// O(steps · (rows · features² + groups³)), and less if one feature has many groups.
    pub fn fit(whole: f64, counted: &[(Reception, Tally)]) -> Self {
        let mut groups: Vec<FeatureGroup> = counted.iter().flat_map(|(place, _)| groups_of(place.groups)).collect();
        groups.sort_unstable();
        groups.dedup();
        let place = |group| groups.binary_search(&group).map_or(0, |place| place + 1);
        let rows = counted.iter().map(|(reception, tally)| Row {
            weights: std::iter::once(0).chain(groups_of(reception.groups).map(place)).collect(),
            shown: tally.shown as f64,
            // More good news than showings are another release's.
            positive: tally.positive.min(tally.shown) as f64,
        });
        let rows: Vec<Row> = rows.collect();
        let problem = Problem { offset: log_odds(whole), rows: &rows, size: groups.len() + 1 };
        Regression { weights: problem.solve(), groups }
    }

    /// Returns the intercept: the contribution to the log-odds that all customers share.
    pub fn everybody(&self) -> f64 {
        self.weights[0]
    }

    /// Returns the log-odds contribution of the bin `group` of one feature, or 0 if the bin had no customers.
    pub fn of(&self, feature: u8, group: u8) -> f64 {
        self.groups.binary_search(&(feature, group)).map_or(0.0, |place| self.weights[place + 1])
    }

    /// Returns the total contribution to the log-odds for a customer with these feature bins.
    pub fn offset(&self, groups: Groups) -> f64 {
        groups_of(groups).fold(self.everybody(), |sum, (feature, group)| sum + self.of(feature, group))
    }
}

/// The objective to minimize: `Σ (shown · ln(1 + e^z) − positive · z) + RIDGE/2 · Σ w²`, `z = offset + Σ w`.
struct Problem<'a> {
    offset: f64,
    rows: &'a [Row],
    size: usize,
}

impl Problem<'_> {
    fn log_odds(&self, row: &Row, weights: &[f64]) -> f64 {
        row.weights.iter().fold(self.offset, |sum, place| sum + weights[*place])
    }

    fn loss(&self, weights: &[f64]) -> f64 {
        let held = weights.iter().fold(0.0, |sum, weight| sum + weight * weight);
        self.rows.iter().fold(RIDGE / 2.0 * held, |sum, row| {
            let z = self.log_odds(row, weights);
            sum + (row.shown * softplus(z) - row.positive * z)
        })
    }

    /// Returns the weights that minimize the loss, by Newton's method. A step that would raise the loss is halved.
    fn solve(&self) -> Vec<f64> {
        let size = self.size;
        let mut weights = vec![0.0; size];
        let mut loss = self.loss(&weights);
        let mut curvature = vec![0.0; size * size];

        for _ in 0..STEPS {
            let mut slope: Vec<f64> = weights.iter().map(|weight| RIDGE * weight).collect();
            curvature.fill(0.0);
            (0..size).for_each(|place| curvature[place * size + place] = RIDGE);
            for row in self.rows {
                let p = 1.0 / (1.0 + libm::exp(-self.log_odds(row, &weights)));
                let miss = row.shown * p - row.positive;
                let variance = row.shown * p * (1.0 - p);
                for one in &row.weights {
                    slope[*one] += miss;
                    row.weights.iter().for_each(|other| curvature[one * size + other] += variance);
                }
            }

            let step = newton(&mut curvature, &slope);
            let gain = slope.iter().zip(&step).fold(0.0, |sum, (slope, step)| sum + slope * step);
            let mut share = 1.0;
            let taken = (0..HALVINGS).find_map(|_| {
                let next: Vec<f64> = weights.iter().zip(&step).map(|(weight, step)| weight - share * step).collect();
                let left = self.loss(&next);
                let is_better = left <= loss - 1e-4 * share * gain;
                share /= 2.0;
                is_better.then_some((next, left))
            });

            // None: what is left to gain is less than sums are exact to.
            let Some((next, left)) = taken else { break };
            (weights, loss) = (next, left);
            if gain < GAIN_LEAST {
                break;
            }
        }

        weights
    }
}

/// Solves `curvature · step = slope` by Cholesky factorization, which overwrites `curvature`.
/// Skips zero entries, which are common because the groups of one feature share no customers.
fn newton(curvature: &mut [f64], slope: &[f64]) -> Vec<f64> {
    let size = slope.len();
    let mut step = slope.to_vec();
    // From the last to the first: everybody shares the first weight, and would tie all others together.
    for pivot in (0..size).rev() {
        // The ridge is in every direction: less is a rounding error.
        let root = libm::sqrt(curvature[pivot * size + pivot].max(RIDGE));
        curvature[pivot * size + pivot] = root;
        let tied: SmallVec<usize, 64> = (0..pivot).filter(|other| curvature[pivot * size + other] != 0.0).collect();
        tied.iter().for_each(|other| curvature[pivot * size + other] /= root);
        for one in &tied {
            for other in &tied {
                curvature[one * size + other] -= curvature[pivot * size + one] * curvature[pivot * size + other];
            }
        }
        step[pivot] /= root;
        tied.iter().for_each(|other| step[*other] -= curvature[pivot * size + other] * step[pivot]);
    }
    for place in 0..size {
        let known = (0..place).fold(step[place], |sum, other| sum - curvature[place * size + other] * step[other]);
        step[place] = known / curvature[place * size + place];
    }
    step
}

impl Entry for u32 {
    const FREE: Self = u32::MAX;

    fn is_free(&self) -> bool {
        *self == u32::MAX
    }
}

/// The regressions of one learner, prepared for deciding.
#[derive(Clone, Debug)]
struct Table {
    /// The feature bins that occur in the regression of any offer, sorted.
    groups: Vec<FeatureGroup>,
    /// Maps an offer to its row of `weights`.
    by_offer: Index<u32>,
    /// One row per offer: the intercept, followed by the weight of each feature bin in `groups`.
    weights: Vec<f64>,
}

impl Table {
    fn new(counted: &[(Reception, Tally)], whole: impl Fn(OfferKey) -> f64) -> Self {
        let by_offer = counted.chunk_by(|(one, _), (other, _)| one.offer == other.offer);
        let fitted: Vec<(OfferKey, Regression)> = by_offer
            .map(|counted| {
                let offer = counted[0].0.offer;
                (offer, Regression::fit(whole(offer), counted))
            })
            .collect();

        let mut groups: Vec<FeatureGroup> =
            fitted.iter().flat_map(|(_, of_offer)| of_offer.groups.iter().copied()).collect();
        groups.sort_unstable();
        groups.dedup();

        let weights = fitted.iter().flat_map(|(_, of_offer)| {
            let of_groups = groups.iter().map(|(feature, group)| of_offer.of(*feature, *group));
            std::iter::once(of_offer.everybody()).chain(of_groups)
        });
        let weights = weights.collect();
        let by_offer = Index::new(fitted.iter().zip(0..).map(|((offer, _), row)| (*offer, row)));
        Table { groups, by_offer, weights }
    }

    /// Returns an offer's row of weights, or `None` if the offer has no regression.
    #[inline]
    fn row(&self, offer: OfferKey) -> Option<&[f64]> {
        let width = self.groups.len() + 1;
        let begin = self.by_offer.find(offer)? as usize * width;
        Some(&self.weights[begin..begin + width])
    }
}

/// The regressions that online learners fit to all counts, by model.
#[derive(Clone, Debug)]
pub struct OnlineRegressions(Vec<(ModelKey, Table)>);

impl OnlineRegressions {
    pub(super) const NONE: Self = OnlineRegressions(Vec::new());

    /// Fits the regressions to counts sorted by key. `whole` returns an offer's propensity over all customers.
    pub(super) fn new(counted: &[(Reception, Tally)], whole: impl Fn(OfferKey) -> f64) -> Self {
        let by_model = counted.chunk_by(|(one, _), (other, _)| one.model == other.model);
        let by_model = by_model.filter(|counted| counted[0].0.groups.level().is_none());
        OnlineRegressions(by_model.map(|counted| (counted[0].0.model, Table::new(counted, &whole))).collect())
    }

    /// Returns a learner's regression for one offer, or `None` if the offer has no outcomes yet. O(groups).
    pub fn regression(&self, model: ModelKey, offer: OfferKey) -> Option<Regression> {
        let place = self.0.binary_search_by_key(&model, |(key, _)| *key).ok()?;
        let table = &self.0[place].1;
        Some(Regression { weights: table.row(offer)?.to_vec(), groups: table.groups.clone() })
    }

    /// Returns the shifts of log-odds that `model` predicts for a customer with these feature bins. O(log bins).
    pub fn of(&self, model: ModelKey, groups: Groups) -> FeatureEffects<'_> {
        let Ok(place) = self.0.binary_search_by_key(&model, |(key, _)| *key) else { return FeatureEffects::default() };
        let table = &self.0[place].1;
        let known = groups_of(groups).filter_map(|group| table.groups.binary_search(&group).ok());
        FeatureEffects { table: Some(table), places: known.map(|place| place + 1).collect() }
    }
}

/// The shifts of log-odds, by offer, that an online learner predicts from one customer's features.
#[derive(Clone, Debug, Default)]
pub struct FeatureEffects<'a> {
    table: Option<&'a Table>,
    places: SmallVec<usize, 8>,
}

impl FeatureEffects<'_> {
    /// Returns the shift of an offer's log-odds for this customer, or `None` if the offer has no counts yet.
    /// O(features).
    #[inline]
    pub fn toward(&self, offer: OfferKey) -> Option<f64> {
        let weights = self.table?.row(offer)?;
        Some(self.places.iter().fold(weights[0], |sum, place| sum + weights[*place]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::learn::{Learned, Tallies};
    use crate::profile::tallies::evidence::{Evidence, Observation};
    use crate::profile::tallies::receptions::FeatureBins;
    use crate::time::Day;

    const OFFER: OfferKey = OfferKey(7);

    fn counted(groups: &[u8], shown: u64, positive: u64) -> (Reception, Tally) {
        let groups = Groups::of(groups.iter().copied());
        (Reception { model: ModelKey(1), offer: OFFER, groups }, Tally { shown, positive })
    }

    /// The contribution of each group of three features to base log-odds of −3, which is a P of 0.047.
    const TRUTH: [&[f64]; 3] = [&[0.0, 1.5, -0.5], &[0.0, 0.8], &[-1.0, 0.0, 0.3, 0.6]];

    fn truth(groups: &[u8]) -> f64 {
        let log_odds = groups.iter().zip(TRUTH).fold(-3.0, |sum, (group, adds)| sum + adds[usize::from(*group)]);
        1.0 / (1.0 + libm::exp(-log_odds))
    }

    /// Every way to be in a group of each feature.
    fn ways() -> Vec<Vec<u8>> {
        let more = |ways: Vec<Vec<u8>>, adds: &[f64]| {
            let longer = |way: &Vec<u8>| {
                let way = way.clone();
                (0..adds.len() as u8).map(move |group| [&way[..], &[group]].concat()).collect::<Vec<_>>()
            };
            ways.iter().flat_map(longer).collect()
        };
        TRUTH.into_iter().fold(vec![Vec::new()], more)
    }

    #[test]
    fn known_coefficients_are_found_and_hold_for_groups_that_nobody_was_in_together() {
        let shown = |way: &[u8]| 50_000 * (1 + u64::from(way[0]) + 3 * u64::from(way[2]));
        let seen = |way: &Vec<u8>| {
            let shown = shown(way);
            counted(way, shown, libm::round(truth(way) * shown as f64) as u64)
        };
        let unseen = [vec![1, 1, 3], vec![0, 0, 0], vec![2, 1, 1]];
        let mut known: Vec<_> = ways().iter().filter(|way| !unseen.contains(way)).map(seen).collect();
        known.sort_unstable_by_key(|(place, _)| *place);
        let whole = 0.2;
        let found = Regression::fit(whole, &known);
        for way in ways() {
            let p = shift_log_odds(whole, found.offset(Groups::of(way.iter().copied())));
            assert!((p / truth(&way) - 1.0).abs() < 0.01, "{way:?}: {p}, not {}", truth(&way));
        }
        for (feature, adds) in (0..).zip(TRUTH) {
            for (group, adds_more) in (0..).zip(adds) {
                let differs = found.of(feature, group) - found.of(feature, 0);
                assert!((differs - (adds_more - adds[0])).abs() < 0.01, "{feature} {group}: {differs}");
            }
        }
        assert_eq!((found.of(3, 0), found.of(0, 3)), (0.0, 0.0), "of what nobody was in nothing is known");
    }

    #[test]
    fn little_evidence_changes_little_and_none_nothing() {
        let p = |counted: &[(Reception, Tally)], groups: &[u8]| {
            shift_log_odds(0.05, Regression::fit(0.05, counted).offset(Groups::of(groups.iter().copied())))
        };
        assert!((p(&[], &[0]) - 0.05).abs() < 1e-15);
        let one = p(&[counted(&[0], 1, 1)], &[0]);
        assert!((0.06..0.1).contains(&one), "{one}");
        let others = p(&[counted(&[0], 1, 1)], &[1]);
        assert!(0.05 < others && others < one, "{others}");
        let none = p(&[counted(&[0], 20, 0)], &[0]);
        assert!((0.03..0.05).contains(&none), "{none}");
        let many = p(&[counted(&[0], 2_000, 400), counted(&[1], 2_000, 0)], &[0]);
        assert!((0.18..0.2).contains(&many), "{many}");
        let never = p(&[counted(&[0], 2_000, 400), counted(&[1], 2_000, 0)], &[1]);
        assert!(never < 0.006, "{never}");
    }

    #[test]
    fn absurd_sums_give_a_number() {
        let huge = u64::MAX;
        let strange = [counted(&[0], huge, huge), counted(&[0, 1], 5, huge), counted(&[0, 254], huge, 0)];
        for whole in [1e-9, 0.5, 1.0 - 1e-9, 1.0] {
            let found = Regression::fit(whole, &strange);
            for groups in [&[0][..], &[0, 1], &[0, 254], &[3, 3, 3, 3]] {
                let p = shift_log_odds(whole, found.offset(Groups::of(groups.iter().copied())));
                assert!((0.0..=1.0).contains(&p), "{whole} {groups:?}: {p}");
            }
        }
    }

    /// Shard, model, offer, groups, whether it came to something.
    type Seen = (usize, u32, u32, [u8; 2], bool);

    fn seen() -> impl Strategy<Value = Vec<Seen>> {
        prop::collection::vec((0..3_usize, 0..2_u32, 0..4_u32, [0..3_u8, 0..2_u8], any::<bool>()), 0..90)
    }

    fn learned(seen: &[Seen], shards: usize) -> Learned {
        let mut counted = vec![Evidence::default(); shards];
        for (shard, model, offer, groups, positive) in seen {
            let feature_bins = FeatureBins { model: ModelKey(*model), offer: None, groups: Groups::of(*groups) };
            counted[shard % shards].observe(&Observation {
                offer: OfferKey(*offer),
                category: None,
                feature_bins: vec![feature_bins],
                source: Default::default(),
                day: Day(0),
                shown: true,
                positive: *positive,
            });
        }
        let tallies: Vec<Tallies> = counted.iter().map(Tallies::of).collect();
        Learned::new(Tallies::sum(&tallies))
    }

    proptest! {
        #[test]
        fn the_same_outcomes_in_any_order_and_in_any_shards_are_the_same_to_the_bit(seen in seen()) {
            let together = learned(&seen, 1);
            let mut turned = seen.clone();
            turned.reverse();
            let apart = learned(&turned, 3);
            for (model, offer, one, other) in (0..2).flat_map(|model| (0..4).flat_map(move |offer| (0..4).flat_map(move |one| (0..3).map(move |other| (model, offer, one, other))))) {
                let model = ModelKey(model);
                let offer = OfferKey(offer);
                let groups = Groups::of([one, other]);
                let toward = |learned: &Learned| learned.regressions().of(model, groups).toward(offer).map(f64::to_bits);
                prop_assert_eq!(toward(&apart), toward(&together));
                // The table has what the regression says.
                let of_offer: Vec<_> = together.tallies().receptions_of(model).iter().filter(|(place, _)| place.offer == offer).copied().collect();
                let whole = together.propensity(offer, None).value;
                let fitted = (!of_offer.is_empty()).then(|| Regression::fit(whole, &of_offer).offset(groups));
                prop_assert_eq!(toward(&together), fitted.map(f64::to_bits));
                let stored = together.regressions().regression(model, offer).map(|stored| stored.offset(groups));
                prop_assert_eq!(stored.map(f64::to_bits), fitted.map(f64::to_bits));
            }
        }

        #[test]
        fn nothing_near_a_fit_is_better(seen in seen(), whole in 0.001..0.999_f64) {
            let learned = learned(&seen, 1);
            for counted in learned.tallies().receptions.chunk_by(|(one, _), (other, _)| (one.model, one.offer) == (other.model, other.offer)) {
                let found = Regression::fit(whole, counted);
                let loss = |found: &Regression| {
                    let of_rows = counted.iter().map(|(place, tally)| {
                        let z = log_odds(whole) + found.offset(place.groups);
                        tally.shown as f64 * softplus(z) - tally.positive as f64 * z
                    });
                    of_rows.sum::<f64>() + RIDGE / 2.0 * found.weights.iter().map(|weight| weight * weight).sum::<f64>()
                };
                for place in 0..found.weights.len() {
                    for by in [-1e-3, 1e-3] {
                        let mut moved = found.clone();
                        moved.weights[place] += by;
                        prop_assert!(loss(&moved) > loss(&found), "{found:?} {place}");
                    }
                }
            }
        }
    }
}
