//! Policies: which item stands at which position, given what was learned until then.

use proffer_engine::keys::{CategoryKey, OfferKey};
use proffer_engine::learn::{Draws, Learned, Purpose, Tallies};
use proffer_engine::profile::tallies::evidence::{Evidence, Observation};
use proffer_engine::profile::tallies::evidence_rules::Source;
use proffer_engine::time::Day;

use super::log::{ITEMS, POSITIONS, Row, bernoulli_thompson};

/// The chance of each item at each position.
pub type Chances = [[f64; ITEMS]; POSITIONS];

/// The weight of the prior in a model of type `thompson_bandit`, unless its author says otherwise.
const PRIOR_WEIGHT: f64 = 10.0;

/// A policy.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Learner {
    /// Draws evenly, as the log did.
    Uniform,
    /// The product's adaptive propensity: the items of highest P, best first. Unlike the product, it breaks ties by age.
    Propensity,
    /// A model of type `thompson_bandit`: the same by a P that each decision draws. Chances are shares of so many draws.
    Thompson {
        /// The number of draws.
        draws: u32,
    },
    /// Learns nothing: shows items as often as the campaign's own Thompson sampling did at each position.
    Frozen,
}

/// The product's tallies, with every item of one category.
#[derive(Clone, Debug, Default)]
pub(super) struct Memory(Evidence);

const CATEGORY: CategoryKey = CategoryKey(0);

impl Memory {
    /// Counts an impression, and a click if there was one.
    pub(super) fn observe(&mut self, row: &Row) {
        let offer = OfferKey(row.item as u32);
        let category = Some(CATEGORY);
        let feature_bins = Vec::new();
        let source = Source::Known;
        let day = Day(0);
        self.0.observe(&Observation { offer, category, feature_bins, source, day, shown: true, positive: row.clicked });
    }

    /// Returns the learned state that decisions read.
    pub(super) fn learned(&self) -> Learned {
        Learned::new(Tallies::of(&self.0))
    }
}

impl Learner {
    /// The items that one decision shows, by position: `seed` is the decision's.
    pub(super) fn page(self, learned: &Learned, seed: u64) -> [usize; POSITIONS] {
        let offer = |item: usize| OfferKey(item as u32);
        match self {
            Learner::Uniform => best(|item| Draws::of_offer(seed, Purpose::Explored, offer(item)).uniform()),
            Learner::Propensity => best(|item| learned.propensity(offer(item), Some(CATEGORY)).value),
            Learner::Thompson { .. } => best(|item| learned.draw(PRIOR_WEIGHT, offer(item), Some(CATEGORY), seed)),
            Learner::Frozen => {
                let (shown, _) = bernoulli_thompson();
                std::array::from_fn(|position| {
                    let drawn = Draws::of_offer(seed, Purpose::Explored, offer(position)).uniform();
                    let mut left = drawn * shown[position].iter().sum::<u64>() as f64;
                    let is_drawn = |times: &u64| {
                        left -= *times as f64;
                        left < 0.0
                    };
                    shown[position].iter().position(is_drawn).unwrap_or(ITEMS - 1)
                })
            }
        }
    }

    /// The chance of each item at each position for who has learned this; `seed` begins the draws.
    pub(super) fn chances(self, learned: &Learned, seed: u64) -> Chances {
        match self {
            Learner::Uniform => [[1.0 / ITEMS as f64; ITEMS]; POSITIONS],
            Learner::Propensity => shares(1, |_| self.page(learned, seed)),
            Learner::Thompson { draws } => shares(draws, |draw| self.page(learned, seed.wrapping_add(u64::from(draw)))),
            Learner::Frozen => {
                let (shown, _) = bernoulli_thompson();
                shown.map(|times| {
                    let all = times.iter().sum::<u64>() as f64;
                    times.map(|times| times as f64 / all)
                })
            }
        }
    }
}

/// The items of the highest values, best first; of equal ones the first.
fn best(value: impl Fn(usize) -> f64) -> [usize; POSITIONS] {
    let mut items = [usize::MAX; POSITIONS];
    let mut values = [f64::NEG_INFINITY; POSITIONS];
    for item in 0..ITEMS {
        let value = value(item);
        let Some(place) = values.iter().position(|known| value > *known) else { continue };
        items[place..].rotate_right(1);
        values[place..].rotate_right(1);
        (items[place], values[place]) = (item, value);
    }
    items
}

fn shares(pages: u32, page: impl Fn(u32) -> [usize; POSITIONS]) -> Chances {
    let mut counts = [[0_u32; ITEMS]; POSITIONS];
    for number in 0..pages {
        for (position, item) in page(number).into_iter().enumerate() {
            counts[position][item] += 1;
        }
    }
    counts.map(|counts| counts.map(|count| f64::from(count) / f64::from(pages)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_stand_in_order_and_of_equal_ones_the_first() {
        let values: Vec<f64> = (0..ITEMS).map(|item| [0.5, 0.2, 0.5, 0.9][item % 4]).collect();
        assert_eq!(best(|item| values[item]), [3, 7, 11]);
        assert_eq!(best(|item| if item == 5 { 1.0 } else { 0.5 }), [5, 0, 1]);
    }

    #[test]
    fn every_position_shows_one_item_and_a_page_none_twice() {
        let mut memory = Memory::default();
        (0..600).for_each(|n| memory.observe(&Row { item: n % ITEMS, position: n % POSITIONS, clicked: n % 7 == 0 }));
        let learned = memory.learned();
        for learner in [Learner::Uniform, Learner::Propensity, Learner::Thompson { draws: 50 }, Learner::Frozen] {
            for chances in learner.chances(&learned, 3) {
                assert!((chances.iter().sum::<f64>() - 1.0).abs() < 1e-12, "{learner:?}");
            }
            let [first, second, third] = learner.page(&learned, 3);
            assert!(learner == Learner::Frozen || (first != second && second != third && first != third));
        }
    }
}
