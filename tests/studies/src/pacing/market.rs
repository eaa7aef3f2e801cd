//! Markets with known values: budgets, and the visits of each period.

use std::f64::consts::TAU;

use proffer_engine::time::{DAY_MS, Period};

use super::bound::replay;
use crate::off_policy::{ITEMS, read};

const VISITS: &str = include_str!("../../../../node/data/open-bandit-men/visits.csv");
/// For each offer: the rank of its budget, and its values in the 12 segments, in thousandths.
const FIRST_SHOP: &str = include_str!("first_shop.csv");

/// The offers of a shop.
#[derive(Clone, Debug)]
pub struct Market {
    /// The period of its budgets.
    pub period: Period,
    /// Each offer's units in a period, if it has a budget.
    pub budgets: Vec<Option<u64>>,
    /// The offers in one answer, at most.
    pub slots: usize,
    /// The times that a customer may get one offer in a period, if that is limited.
    pub per_customer: Option<u64>,
}

/// The visits of one period, in order.
#[derive(Clone, Debug, Default)]
pub struct Visits {
    /// Milliseconds since the start of the period.
    pub times: Vec<i64>,
    /// The customer of each.
    pub customers: Vec<u64>,
    /// The value of each offer in each.
    pub values: Vec<Vec<f64>>,
}

/// SplitMix64 (Steele, Lea and Flood, 2014).
pub(super) struct Dice(pub(super) u64);

impl Dice {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Uniform in (0, 1].
    pub(super) fn share(&mut self) -> f64 {
        ((self.next() >> 11) + 1) as f64 / (1u64 << 53) as f64
    }

    /// The exp of a normal number, which comes from Box and Muller's transform.
    fn log_normal(&mut self, deviation: f64) -> f64 {
        libm::exp(deviation * libm::sqrt(-2.0 * libm::log(self.share())) * libm::cos(TAU * self.share()))
    }
}

/// A synthetic shop. Its 12 segments like different offers, and 45 of its 50 offers have budgets, of 20 to 20,000 units in 200,000 visits.
/// Traffic peaks at 10 and 20 o'clock, and evenings are worth half as much again.
#[derive(Clone, Debug)]
pub struct Day {
    /// Its budgets.
    pub market: Market,
    visits: usize,
    by_segment: Vec<Vec<f64>>,
}

impl Day {
    /// Draws a shop with about this many visits a day.
    pub fn new(shop: u64, visits: usize, slots: usize) -> Self {
        let mut dice = Dice(shop);
        let liked: Vec<f64> = (0..50).map(|offer| dice.log_normal(0.5) * if offer < 45 { 1.0 } else { 0.5 }).collect();
        let by_segment = (0..12).map(|_| liked.iter().map(|all| all * dice.log_normal(0.5)).collect()).collect();
        let mut ranks: Vec<usize> = (0..45).collect();
        ranks.sort_by_cached_key(|_| dice.next());
        Day::of(by_segment, &ranks, visits, slots)
    }

    /// Returns the shop for which the goals of pacing were set.
    pub fn first(visits: usize, slots: usize) -> Self {
        let offers: Vec<[usize; 13]> = read(FIRST_SHOP).collect();
        let by_segment =
            (1..=12).map(|segment| offers.iter().map(|offer| offer[segment] as f64 / 1e3).collect()).collect();
        Day::of(by_segment, &offers[..45].iter().map(|offer| offer[0]).collect::<Vec<_>>(), visits, slots)
    }

    /// `ranks` orders the first 45 offers by the size of their budgets.
    fn of(by_segment: Vec<Vec<f64>>, ranks: &[usize], visits: usize, slots: usize) -> Self {
        let size = |rank: usize| 20.0 * libm::pow(1e3, rank as f64 / 44.0) * (slots * visits) as f64 / 2e5;
        let mut budgets: Vec<_> = ranks.iter().map(|rank| Some((size(*rank) as u64).max(5))).collect();
        budgets.resize(50, None);
        Day { market: Market { period: Period::Day, budgets, slots, per_customer: None }, visits, by_segment }
    }

    /// Draws a day. From noon on, its traffic is `afternoon` times the usual. With `customers`, that many share the visits.
    pub fn visits(&self, seed: u64, afternoon: f64, customers: Option<u64>) -> Visits {
        let bell = |hour: f64, peak: f64, width: f64| libm::exp(-((hour - peak) / width) * ((hour - peak) / width));
        let traffic = |hour: f64| 0.15 + bell(hour, 10.0, 2.5) + 1.3 * bell(hour, 20.0, 2.0);
        let mean = (0..1_440).map(|minute| traffic(f64::from(minute) / 60.0)).sum::<f64>() / 1_440.0;
        // A Poisson process at the highest rate, thinned.
        let highest = 1.5 * afternoon.max(1.0);
        let mut dice = Dice(seed.wrapping_mul(0x1234_5679));
        let mut hour = 0.0;
        let mut visits = Visits::default();
        loop {
            hour -= libm::log(dice.share()) * 24.0 * mean / (highest * self.visits as f64);
            if hour >= 24.0 {
                return visits;
            }
            if dice.share() * highest > traffic(hour) * if hour < 12.0 { 1.0 } else { afternoon } {
                continue;
            }
            let customer = customers.map_or(dice.next(), |customers| seed * customers + dice.next() % customers);
            let mut taste = Dice(Dice(customer).next());
            let evening = 1.0 + 0.5 / (1.0 + libm::exp(34.0 - 2.0 * hour));
            let segment = &self.by_segment[(customer % 12) as usize];
            visits.values.push(segment.iter().map(|value| value * taste.log_normal(0.3) * evening).collect());
            visits.times.push((hour / 24.0 * DAY_MS as f64) as i64);
            visits.customers.push(customer);
        }
    }
}

/// The men's campaign of the Open Bandit Dataset: 10,000 visits a week.
///
/// An item's value is its click rate times four effects of the visitor's features. Each rate is smoothed by 300 impressions.
#[derive(Clone, Debug)]
pub struct Men(Visits);

impl Men {
    /// Reads the logs of both policies for the values, and takes the visits of the uniform one.
    pub fn read() -> Self {
        let rows: Vec<[usize; 8]> = read(VISITS).collect();
        let rate = |wanted: &dyn Fn(&[usize; 8]) -> bool, prior: f64| {
            let (shown, clicks) =
                rows.iter().filter(|row| wanted(row)).fold((0, 0), |(shown, clicks), row| (shown + 1, clicks + row[3]));
            (clicks as f64 + 300.0 * prior) / (f64::from(shown) + 300.0)
        };
        let all = rows.iter().map(|row| row[3]).sum::<usize>() as f64 / rows.len() as f64;
        let levels = rows.iter().flat_map(|row| &row[4..]).max().map_or(0, |level| level + 1);
        let of_item = |item: usize| {
            let own = rate(&|row| row[2] == item, all);
            let effects = |feature| {
                (0..levels).map(|level| rate(&|row| row[2] == item && row[feature] == level, own) / own).collect()
            };
            (own, [4, 5, 6, 7].map(effects))
        };
        let items: Vec<(f64, [Vec<f64>; 4])> = (0..ITEMS).map(of_item).collect();
        let mut visits = Visits::default();
        for row in rows.iter().filter(|row| row[0] == 0) {
            let value = |(own, effects): &(f64, [Vec<f64>; 4])| {
                own * (0..4).map(|feature| effects[feature][row[4 + feature]]).product::<f64>()
            };
            visits.values.push(items.iter().map(value).collect());
            visits.times.push(row[1] as i64 * 1_000);
        }
        Men(visits)
    }

    /// Gives each item this share of the units that it would take without a budget. An item that would take none has no budget.
    pub fn market(&self, slots: usize, share: f64) -> Market {
        let (used, _) = replay(&self.0, &[0.0; ITEMS], slots);
        let budgets = used.iter().map(|used| (*used > 0).then(|| ((*used as f64 * share) as u64).max(1))).collect();
        Market { period: Period::Week, budgets, slots, per_customer: None }
    }

    /// Draws a week from the logged visits, with replacement.
    pub fn visits(&self, seed: u64) -> Visits {
        let mut dice = Dice(seed);
        let count = self.0.times.len();
        let mut drawn: Vec<usize> = (0..count).map(|_| dice.next() as usize % count).collect();
        drawn.sort_unstable_by_key(|visit| self.0.times[*visit]);
        Visits {
            times: drawn.iter().map(|visit| self.0.times[*visit]).collect(),
            customers: drawn.iter().map(|_| dice.next()).collect(),
            values: drawn.iter().map(|visit| self.0.values[*visit].clone()).collect(),
        }
    }
}

/// Draws a shop of five offers that a solver can handle, and two of its days. Every third has caps per customer.
pub fn small_market(seed: u64, visits: usize) -> (Market, [Visits; 2]) {
    let mut dice = Dice(!seed);
    let slots = 1 + seed as usize % 2;
    let mut budgets: Vec<_> = (0..4).map(|_| Some((visits as f64 * 0.3 * dice.share()) as u64 + 1)).collect();
    budgets.push(None);
    let per_customer = seed.is_multiple_of(3).then_some(2);
    let day = Day::new(seed, visits, slots);
    let days = [1, 2].map(|number| {
        let mut drawn = day.visits(2 * seed + number, 0.5 + dice.share(), per_customer.map(|_| visits as u64 / 3));
        // Four offers with a budget, and a lesser one without.
        drawn.values.iter_mut().for_each(|values| *values = values[41..46].to_vec());
        drawn
    });
    (Market { period: Period::Day, budgets, slots, per_customer }, days)
}
