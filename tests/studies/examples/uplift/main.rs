//! Prints the table of docs/studies.md: what ranking by uplift is worth, and how far its intervals can be trusted.
//!
//! `cargo run --release -p proffer-studies --example uplift [customers] [seeds]`

// As the test of it does.
#[path = "study.rs"]
mod study;

use study::{BASELINE, LEARNERS, RANKINGS, Run, coverage, mean};

fn main() {
    let mut numbers =
        std::env::args().skip(1).map(|word| word.parse::<usize>().expect("customers and seeds are numbers"));
    let customers = numbers.next().unwrap_or(50_000);
    let seeds = numbers.next().unwrap_or(20) as u64;
    let runs: Vec<Run> = (1..=seeds).map(|seed| study::run(seed, customers)).collect();
    println!(
        "{customers} customers, {seeds} seeds; incremental revenue for each 1,000 treated customers, by the truth\n"
    );
    println!(
        "| Ranked by | incremental revenue | more than Wu = 0 (95 %) | more than P alone (95 %) | put off | would buy anyway |"
    );
    println!("|---|---|---|---|---|---|");
    for (place, (name, ..)) in RANKINGS.iter().enumerate() {
        let than = |other: usize| {
            let (more, half) = mean(&runs, |run| run.results[place].incremental - run.results[other].incremental);
            if place == other { "–".to_owned() } else { format!("{more:+.0} ± {half:.0}") }
        };
        let (worth, _) = mean(&runs, |run| run.results[place].incremental);
        let (put_off, _) = mean(&runs, |run| run.results[place].put_off * 100.0);
        let (anyway, _) = mean(&runs, |run| run.results[place].anyway * 100.0);
        println!("| {name} | {worth:.0} | {} | {} | {put_off:.1} % | {anyway:.1} % |", than(BASELINE), than(0));
    }
    let [by_t, by_x] = LEARNERS;
    let (more, half) = mean(&runs, |run| run.results[by_t].incremental - run.results[by_x].incremental);
    println!("\nThe T-learner earns {more:+.0} ± {half:.0} more than the X-learner.");
    println!("\n| 95 % intervals of τ | how many | hold the truth | mean width |");
    println!("|---|---|---|---|");
    for (name, of) in ["whole offers", "strata, T-learner", "strata, X-learner"].iter().zip(coverage(&runs)) {
        let holding = 100.0 * f64::from(of.holding) / f64::from(of.intervals);
        println!("| {name} | {} | {holding:.1} % | {:.3} |", of.intervals, of.width / f64::from(of.intervals));
    }
}
