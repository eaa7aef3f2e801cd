//! Logs whose truth is known: what the learners gain where there is something to gain, and what the estimates see of it.

use proffer_engine::keys::OfferKey;
use proffer_engine::learn::{Draws, Purpose};

use super::judge::judge;
use super::learner::{Chances, Learner};
use super::log::{ITEMS, Log, POSITIONS, Row};

/// The click rate of each item at each position.
#[derive(Clone, Debug, PartialEq)]
pub struct ClickRates {
    rates: Chances,
}

impl ClickRates {
    /// Items whose rates are on average `mean`, the best `spread` times as often clicked as the worst, evenly on a logarithmic scale; the second
    /// position earns nine tenths of the first, the third eight. Which item is how good follows from `seed`.
    pub fn new(mean: f64, spread: f64, seed: u64) -> Self {
        let mut order: Vec<usize> = (0..ITEMS).collect();
        let drawn = |item: &usize| Draws::of_offer(seed, Purpose::Explored, OfferKey(*item as u32)).uniform();
        order.sort_by(|one, other| drawn(one).total_cmp(&drawn(other)));
        let mut appeal = [0.0; ITEMS];
        for (place, item) in order.into_iter().enumerate() {
            appeal[item] = spread.powf(place as f64 / (ITEMS - 1) as f64);
        }
        let factors: [f64; POSITIONS] = std::array::from_fn(|position| 1.0 - position as f64 / 10.0);
        let scale = mean / (appeal.iter().sum::<f64>() / ITEMS as f64 * factors.iter().sum::<f64>() / POSITIONS as f64);
        ClickRates { rates: factors.map(|factor| appeal.map(|appeal| (appeal * factor * scale).min(1.0))) }
    }

    /// So many impressions of items drawn evenly.
    pub fn log(&self, rows: usize, seed: u64) -> Log {
        let row = |number: usize| {
            let mut draws = Draws::of_offer(seed, Purpose::Explored, OfferKey(number as u32));
            let position = (draws.uniform() * POSITIONS as f64) as usize;
            let item = (draws.uniform() * ITEMS as f64) as usize;
            Row { item, position, clicked: draws.uniform() < self.rates[position][item] }
        };
        Log((0..rows).map(row).collect())
    }
}

/// The estimates of a policy's value from many logs with the same click rates.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Power {
    /// Its true value, on average.
    pub truth: f64,
    /// The same by inverse propensity scoring.
    pub estimated: f64,
    /// Share of logs whose interval has the truth of that log in it.
    pub covered: f64,
    /// Share of logs that show it to be better than drawing evenly: the gain's interval is above 0.
    pub shown: f64,
}

/// Judges a policy on `logs` logs of so many rows.
pub fn power(click_rates: &ClickRates, learner: Learner, rows: usize, logs: u64, renewed: usize) -> Power {
    let mut sum = Power { truth: 0.0, estimated: 0.0, covered: 0.0, shown: 0.0 };
    for seed in 0..logs {
        let judged = judge(&click_rates.log(rows, seed), learner, renewed, seed, Some(&click_rates.rates));
        let truth = judged.truth.expect("it was given");
        let interval = judged.weighted.interval;
        sum.truth += truth;
        sum.estimated += judged.weighted.rate;
        sum.covered += f64::from(u8::from(interval.lower <= truth && truth <= interval.upper));
        sum.shown += f64::from(u8::from(judged.gain.interval.lower > 0.0));
    }
    let logs = logs as f64;
    Power {
        truth: sum.truth / logs,
        estimated: sum.estimated / logs,
        covered: sum.covered / logs,
        shown: sum.shown / logs,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_spread_around_their_mean_and_logs_follow_them() {
        let click_rates = ClickRates::new(0.05, 20.0, 1);
        let mean = click_rates.rates.iter().flatten().sum::<f64>() / (ITEMS * POSITIONS) as f64;
        let (least, most) =
            click_rates.rates[0].iter().fold((1.0_f64, 0.0_f64), |(l, m), rate| (l.min(*rate), m.max(*rate)));
        assert!((mean - 0.05).abs() < 1e-12 && (most / least - 20.0).abs() < 1e-9);
        // Standard error 0.0007.
        let rate = click_rates.log(100_000, 2).rate();
        assert!((rate - 0.05).abs() < 0.003, "{rate}");
        assert_eq!(click_rates.log(50, 2), click_rates.log(50, 2));
        assert_ne!(click_rates.log(50, 2), click_rates.log(50, 3));
    }

    #[test]
    fn where_there_is_much_to_gain_both_learners_gain_it_and_the_estimates_cover_it() {
        let click_rates = ClickRates::new(0.05, 20.0, 1);
        for learner in [Learner::Propensity, Learner::Thompson { draws: 40 }] {
            let power = power(&click_rates, learner, 6_000, 30, 500);
            assert!(power.truth > 1.5 * 0.05, "{learner:?}: {power:?}");
            assert!(power.covered >= 0.8, "{learner:?}: {power:?}");
            assert!((power.estimated / power.truth - 1.0).abs() < 0.15, "{learner:?}: {power:?}");
        }
    }

    #[test]
    fn where_there_is_nothing_to_gain_none_is_shown() {
        let click_rates = ClickRates::new(0.05, 1.0, 1);
        let power = power(&click_rates, Learner::Propensity, 6_000, 60, 500);
        assert!(power.shown <= 0.1, "{power:?}");
    }
}
