//! The value of uplift (docs/studies.md): a month in which all eligible offers are proposed but to a tenth of the customers, then one
//! offer for each, ranked in several ways; and how often intervals of τ hold the truth, which the generator knows.

mod bank;
mod customers;

use std::collections::BTreeMap;

use proffer_engine::keys::CustomerId;
use proffer_engine::learn::statistics::student_t_quantile;
use proffer_engine::learn::{Effect, Learned, NOTHING, Surfaces, Tallies};
use proffer_engine::model::algorithm::Learner;
use proffer_engine::profile::tallies::strata::{Cohorts, StratumKey};
use proffer_engine::time::DAY_MS;

use bank::{Bank, Ranking, START};
use customers::{Customer, Dice, Kind, OFFERS};

/// Ways to rank, each with the learner of the model that parts customers.
pub const RANKINGS: [(&str, Ranking, &str); 5] = [
    ("P alone", Ranking::Propensity, "x"),
    ("Wu = 0", Ranking::WithoutUplift, "x"),
    ("Wu = 0.5, τ of everybody", Ranking::Everybody, "x"),
    ("Wu = 0.5, T-learner", Ranking::Strata, "t"),
    ("Wu = 0.5, X-learner", Ranking::Strata, "x"),
];
/// The ranking that the others are compared with.
pub const BASELINE: usize = 1;
/// By T- and by X-learner.
pub const LEARNERS: [usize; 2] = [3, 4];

/// Intervals of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage {
    pub intervals: u32,
    /// Of those, with the truth in them.
    pub holding: u32,
    /// Sum of their widths.
    pub width: f64,
}

impl Coverage {
    fn record(&mut self, effect: Effect, truth: f64) {
        self.intervals += 1;
        self.holding += u32::from(effect.interval.lower <= truth && truth <= effect.interval.upper);
        self.width += effect.interval.upper - effect.interval.lower;
    }

    fn add(&mut self, more: &Coverage) {
        self.intervals += more.intervals;
        self.holding += more.holding;
        self.width += more.width;
    }
}

/// The result of one ranking in the second month.
#[derive(Clone, Copy, Debug, Default)]
pub struct Result {
    /// Revenue that there would not have been without offers, expected by the truth, for each 1,000 treated customers.
    pub incremental: f64,
    /// Share of propositions to customers whom they put off, and to those who would buy anyway.
    pub put_off: f64,
    pub anyway: f64,
}

/// One seed.
#[derive(Clone, Debug, Default)]
pub struct Run {
    pub results: [Result; RANKINGS.len()],
    /// Of whole offers, of strata that are known apart by T- and by X-learner.
    pub coverage: [Coverage; 3],
}

/// The results of a month whose truth is known.
struct Month {
    tallies: Tallies,
    /// Sum of true effects, and how many, by offer and stratum.
    truth: BTreeMap<StratumKey, (f64, f64)>,
}

fn id(number: usize) -> CustomerId {
    CustomerId::new(format!("cust_{number}"))
}

/// The first month: each customer comes once, buys or does not, and has from then on what they bought.
fn teach(bank: &mut Bank, customers: &mut [Customer], seed: u64) -> Month {
    let mut truth = BTreeMap::<StratumKey, (f64, f64)>::new();
    let apart = 30 * DAY_MS / customers.len() as i64;
    for (number, customer) in customers.iter_mut().enumerate() {
        let id = id(number);
        let now = START.plus_ms(number as i64 * apart);
        let mut dice = Dice::new(seed, 2, number);
        bank.put(now, &id, customer);
        let (decision, name) = bank.recommend(now, &id, &NOTHING);
        let arm = decision.arm.as_ref().expect("the flow has an experiment");
        let stratum = arm.stratum.expect("its holdout is proposed nothing");
        let proposed: Vec<_> = match arm.control {
            true => decision.ghosts.iter().map(|ghost| ghost.offer).collect(),
            false => decision.propositions.iter().map(|chosen| chosen.offer).collect(),
        };
        for (key, rank) in proposed.into_iter().zip(1..) {
            let offer = (0..OFFERS.len()).find(|offer| bank.offer(*offer) == key).expect("there are no others");
            let place = StratumKey { model: stratum.model, offer: key, stratum: stratum.number };
            let (sum, count) = truth.entry(place).or_default();
            (*sum, *count) = (*sum + customer.kinds[offer].effect(), *count + 1.0);
            let (without, with) = customer.kinds[offer].chances();
            let proposition = (!arm.control).then_some((name, rank));
            if proposition.is_some() {
                bank.respond(now, &id, proposition, offer, "impression");
            }
            if dice.chance(if arm.control { without } else { with }) {
                bank.respond(now, &id, proposition, offer, "conversion");
                customer.has[offer] = true;
            }
        }
        bank.put(now, &id, customer);
    }
    Month { tallies: with_everybody(bank.tallies()), truth }
}

/// Adds what flows would have counted that name no model: the same customers, all in one stratum.
fn with_everybody(mut tallies: Tallies) -> Tallies {
    let mut all = BTreeMap::<StratumKey, Cohorts>::new();
    for (place, cohorts) in &tallies.strata {
        all.entry(StratumKey { model: None, stratum: 0, ..*place }).or_default().add(cohorts);
    }
    tallies.strata.splice(0..0, all);
    tallies
}

/// Counts how often intervals cover the true mean effect on the customers who were asked.
fn cover(month: &Month) -> [Coverage; 3] {
    let mut coverage = [Coverage::default(); 3];
    let strata: Vec<_> = month.tallies.strata.iter().filter(|(place, _)| place.model.is_some()).collect();
    for of_offer in strata.chunk_by(|(one, _), (other, _)| one.offer == other.offer) {
        let Some(surfaces) = Surfaces::new(of_offer.iter().map(|(_, cohorts)| cohorts)) else { continue };
        let mut sum = 0.0;
        let mut count = 0.0;
        for (place, cohorts) in of_offer {
            let of_stratum = month.truth[place];
            (sum, count) = (sum + of_stratum.0, count + of_stratum.1);
            if !Surfaces::is_known_apart(cohorts) {
                // Its interval is that of everybody.
                continue;
            }
            for (learner, coverage) in Learner::ALL.iter().zip(&mut coverage[1..]) {
                coverage.record(surfaces.effect(*learner, cohorts), of_stratum.0 / of_stratum.1);
            }
        }
        coverage[0].record(surfaces.overall(), sum / count);
    }
    coverage
}

/// The second month: one offer for each customer.
fn measure(bank: &mut Bank, customers: &[Customer], ranking: Ranking, learned: &Learned) -> Result {
    let now = START.plus_ms(31 * DAY_MS);
    let mut result = Result::default();
    let mut treated = 0.0;
    let mut proposed = 0.0;
    for (number, customer) in customers.iter().enumerate() {
        let decision = bank.ask(now, &id(number), ranking, 1, learned);
        treated += f64::from(u8::from(decision.arm.is_some_and(|arm| !arm.control)));
        for chosen in &decision.propositions {
            let offer =
                (0..OFFERS.len()).find(|offer| bank.offer(*offer) == chosen.offer).expect("there are no others");
            let kind = customer.kinds[offer];
            proposed += 1.0;
            result.incremental += kind.effect() * OFFERS[offer].revenue;
            result.put_off += f64::from(u8::from(kind == Kind::SleepingDog));
            result.anyway += f64::from(u8::from(kind == Kind::SureThing));
        }
    }
    Result {
        incremental: 1_000.0 * result.incremental / treated,
        put_off: result.put_off / proposed,
        anyway: result.anyway / proposed,
    }
}

/// Both months with so many customers.
pub fn run(seed: u64, customers: usize) -> Run {
    let mut bank = Bank::open();
    let mut customers: Vec<Customer> = (0..customers).map(|number| Customer::draw(seed, number)).collect();
    let month = teach(&mut bank, &mut customers, seed);
    let learned = Learned::new(month.tallies.clone());
    let results = RANKINGS.map(|(_, ranking, learner)| {
        bank.learn_by(learner);
        measure(&mut bank, &customers, ranking, &learned)
    });
    Run { results, coverage: cover(&month) }
}

/// Coverage over all seeds.
pub fn coverage(runs: &[Run]) -> [Coverage; 3] {
    let mut all = [Coverage::default(); 3];
    runs.iter().for_each(|run| all.iter_mut().zip(&run.coverage).for_each(|(all, one)| all.add(one)));
    all
}

/// Mean over seeds, and half of its 95 % interval by Student's t; infinite of one seed.
pub fn mean(runs: &[Run], of: impl Fn(&Run) -> f64) -> (f64, f64) {
    let size = runs.len() as f64;
    let mean = runs.iter().map(&of).sum::<f64>() / size;
    let squares = runs.iter().map(|run| (of(run) - mean) * (of(run) - mean)).sum::<f64>();
    if runs.len() < 2 {
        return (mean, f64::INFINITY);
    }
    (mean, student_t_quantile(0.975, size - 1.0) * (squares / (size - 1.0) / size).sqrt())
}
