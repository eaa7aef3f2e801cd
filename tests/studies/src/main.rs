//! Judges the product's learners by the Open Bandit log, and by logs of known truth: docs/studies.md.

use proffer_engine::learn::statistics::{Interval, Share, wilson};
use proffer_studies::off_policy::{ClickRates, Estimate, Learner, Log, Matched, judge, power, replay};

/// Draws by which the chances of a bandit's pages are known: to 1.6 points at most, as a standard error.
const DRAWS: u32 = 1_000;
/// The same where hundreds of logs are judged.
const FEWER_DRAWS: u32 = 200;
/// The learned state is renewed after so many rows: a bandit's chances cost 34,000 draws each time. The product knows within a second.
const RENEWED: usize = 10;
/// The same where hundreds of logs are judged.
const RENEWED_SELDOM: usize = 200;

fn main() {
    let learners = [
        ("uniform", Learner::Uniform),
        ("adaptive propensity", Learner::Propensity),
        ("Thompson sampling", Learner::Thompson { draws: DRAWS }),
        ("frequencies of bts", Learner::Frozen),
    ];
    let log = Log::open_bandit();
    println!(
        "Open Bandit, men: {} rows, {:.2} % clicked. Clicks per 100 impressions, with 95 % intervals.\n",
        log.0.len(),
        100.0 * log.rate()
    );
    println!(
        "| Policy | IPS | self-normalized | gain over uniform | effective rows | clicks with weight | replay: clicks of matched rows |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (name, learner) in learners {
        let judged = judge(&log, learner, RENEWED, 1, None);
        let Matched(matched) = replay(&log, learner, 1);
        println!(
            "| {name} | {} | {} | {} | {:.0} | {} | {} |",
            of(judged.weighted),
            of(judged.normalized),
            of(judged.gain),
            judged.effective_rows,
            judged.clicks,
            share(matched)
        );
    }
    println!("\nLogs of known truth, 34 items, 10,000 rows each; rates spread 20-fold around their mean.\n");
    println!(
        "| Mean rate | Policy | logs | true rate | estimated (IPS) | truth in its interval | shown to be better than uniform |"
    );
    println!("|---|---|---|---|---|---|---|");
    for mean in [0.0046, 0.02, 0.05] {
        let click_rates = ClickRates::new(mean, 20.0, 1);
        for (name, learner, logs) in [
            ("adaptive propensity", Learner::Propensity, 500),
            ("Thompson sampling", Learner::Thompson { draws: FEWER_DRAWS }, 100),
        ] {
            let power = power(&click_rates, learner, 10_000, logs, RENEWED_SELDOM);
            println!(
                "| {:.2} | {name} | {logs} | {:.2} | {:.2} | {:.0} % | {:.0} % |",
                100.0 * mean,
                100.0 * power.truth,
                100.0 * power.estimated,
                100.0 * power.covered,
                100.0 * power.shown
            );
        }
    }
}

fn of(Estimate { rate, interval }: Estimate) -> String {
    format!("{:.2} {}", 100.0 * rate, between(interval))
}

fn between(Interval { lower, upper }: Interval) -> String {
    format!("[{:.2}, {:.2}]", 100.0 * lower, 100.0 * upper)
}

fn share(matched: Share) -> String {
    let interval = matched.rate().map_or(String::new(), |rate| between(wilson(rate, matched.of as f64)));
    format!("{} of {} {interval}", matched.hits, matched.of)
}
