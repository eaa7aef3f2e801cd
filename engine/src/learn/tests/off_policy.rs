//! The intervals of off-policy estimates, on simulated logs whose true value is known.

use crate::learn::off_policy::{Estimate, Log, Row};
use crate::learn::{Draws, Purpose};

/// A shop with two kinds of customer. The log shows offer 0, and explores with `epsilon`.
struct Shop {
    offers: usize,
    epsilon: f64,
    decisions: usize,
    /// The rate of the offer that suits the customer. Others have a third of it.
    rate: f64,
    /// True if a success earns an exponentially distributed amount with mean 1, instead of 1.
    is_revenue: bool,
}

impl Shop {
    /// Simulates a log, with the weights of a candidate that shows each customer the offer that suits them.
    fn log(&self, seed: u64) -> Vec<Row> {
        let mut draws = Draws::of_decision(seed, Purpose::Explores);
        let offers = self.offers as f64;
        let row = |_| {
            let suits = usize::from(draws.uniform() < 0.7);
            let shown = if draws.uniform() < self.epsilon { (draws.uniform() * offers) as usize } else { 0 };
            let logged = self.epsilon / offers + if shown == 0 { 1.0 - self.epsilon } else { 0.0 };
            let rate = if shown == suits { self.rate } else { self.rate / 3.0 };
            let amount = if self.is_revenue { -libm::log(draws.uniform()) } else { 1.0 };
            let reward = if draws.uniform() < rate { amount } else { 0.0 };
            // The reward model is a third too low.
            Row {
                weight: f64::from(shown == suits) / logged,
                reward,
                predicted: rate / 1.5,
                predicted_for_candidate: self.rate / 1.5,
            }
        };
        (0..self.decisions).map(row).collect()
    }
}

#[test]
fn the_interval_holds_the_true_value_in_93_percent_of_500_logs() {
    for shop in [
        Shop { offers: 5, epsilon: 0.2, decisions: 2_000, rate: 0.3, is_revenue: false },
        Shop { offers: 10, epsilon: 0.1, decisions: 5_000, rate: 0.1, is_revenue: false },
        Shop { offers: 4, epsilon: 0.5, decisions: 2_000, rate: 0.03, is_revenue: false },
        Shop { offers: 4, epsilon: 0.4, decisions: 2_000, rate: 0.2, is_revenue: true },
    ] {
        let mut held = [0; 2];
        let mut width = 0.0;
        let mut refused = 0;
        for seed in 0..500 {
            let rows = shop.log(seed);
            for (held, Estimate { interval, .. }) in
                held.iter_mut().zip([Log(&rows).self_normalized(), Log(&rows).doubly_robust()])
            {
                *held += u32::from((interval.lower..=interval.upper).contains(&shop.rate));
                width += (interval.upper - interval.lower) / 1_000.0;
            }
            refused += u32::from(Log(&rows).lacks_overlap());
        }
        eprintln!("{} offers, rate {}: held {held:?}, width {width:.3}, refused {refused}", shop.offers, shop.rate);
        // An interval that always holds the value is too wide.
        assert!(held.iter().all(|held| (465..=497).contains(held)) && refused <= 5);
    }
}

#[test]
fn a_candidate_that_picks_what_the_log_never_could_lacks_overlap() {
    // The log breaks a tie between two offers, and a tenth of the candidate's picks are a third offer.
    let rows: Vec<Row> =
        (0..10_000).map(|row| Row { weight: if row % 20 < 9 { 2.0 } else { 0.0 }, ..Row::default() }).collect();
    assert!(Log(&rows).lacks_overlap());
    assert_eq!((Log(&rows).overlap(), Log(&rows).effective_size()), (0.9, 4_500.0));
}
