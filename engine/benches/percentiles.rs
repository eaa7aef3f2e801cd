//! Percentiles of a decision (criterion gives means): one row for each workload. Words after `--` select rows by
//! what they print, the environment's `DECISIONS` says how many decisions a row makes (a profiler wants more).

#![expect(clippy::disallowed_methods, reason = "a bench measures real time")]

#[path = "budgets.rs"]
mod budgets;
#[path = "workload.rs"]
mod workload;

use std::time::Instant as Clock;

use hdrhistogram::Histogram;
use proffer_engine::decide::request::{Explain, Request};
use proffer_engine::decide::{Scratch, decide};
use proffer_engine::keys::{CustomerId, OfferKey};
use proffer_engine::learn::{Learned, NOTHING, Tallies};
use proffer_engine::model::offer::Pacing;
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::view::Subject;
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::overlay::Overlay;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::profile::tallies::evidence::Tally;
use proffer_engine::snapshot::{Binding, Snapshot};

use workload::{Extra, Workload};

/// Decisions a row, unless the environment says otherwise.
const DECISIONS: usize = 20_000;
/// Longer decisions count as this long.
const LONGEST_NS: u64 = 1_000_000_000;
/// Customers they are for, in turn.
const CUSTOMERS: u64 = 256;

/// A line of the table.
struct Row {
    name: &'static str,
    offers: usize,
    extra: Extra,
    ask: fn(&Workload) -> Request,
    /// Customers without attributes, for whom no condition holds.
    strangers: bool,
    /// Each offer has been shown and answered, one more often than another.
    learned: bool,
    /// p50 to reach, µs.
    target: Option<f64>,
}

/// Rows over the same catalog follow each other.
const ROWS: [Row; 30] = [
    row("wide slot", 1_000, Workload::wide, None),
    row("30 activities, dedup", 1_000, Workload::thirty, None),
    row("wide slot", 10_000, Workload::wide, Some(6.0)),
    row("wide slot, no counters", 10_000, uncounted, None),
    row("wide slot, explained", 10_000, explained, None),
    Row { learned: true, ..row("wide slot, P learned", 10_000, Workload::wide, None) },
    row("narrow slot", 10_000, Workload::narrow, None),
    Row { strangers: true, ..row("nobody eligible", 10_000, Workload::wide, Some(8.0)) },
    row("30 activities, dedup", 10_000, Workload::thirty, Some(40.0)),
    row("30 activities, dedup, no counters", 10_000, thirty_uncounted, None),
    Row {
        extra: Extra::Budgets(Pacing::Asap),
        ..row("wide slot, best 1,000 with budgets", 10_000, Workload::wide, None)
    },
    Row { extra: Extra::Budgets(Pacing::Value), ..row("wide slot, best 1,000 paced", 10_000, Workload::wide, None) },
    Row {
        extra: Extra::Expressions,
        ..row("10 % with an expression over offer.*", 10_000, Workload::wide, Some(60.0))
    },
    Row { extra: Extra::Expressions, ..row("the same, no counters", 10_000, uncounted, None) },
    Row { extra: Extra::Models, ..row("logistic model of 20 features", 10_000, apart, Some(300.0)) },
    Row { extra: Extra::Models, ..row("the same, of customer times offer", 10_000, crossed, None) },
    Row { extra: Extra::Models, ..row("the model, every offer scored", 10_000, every_apart, None) },
    Row { extra: Extra::Models, learned: true, ..row("Thompson", 10_000, thompson, Some(1_200.0)) },
    Row { extra: Extra::Models, learned: true, ..row("Thompson, every offer drawn", 10_000, every_thompson, None) },
    Row { extra: Extra::Alike, ..row("wide slot, offers alike", 10_000, Workload::wide, None) },
    Row { extra: Extra::Alike, ..row("30 activities, offers alike", 10_000, Workload::thirty, None) },
    row("wide slot", 100_000, Workload::wide, Some(35.0)),
    row("wide slot, no counters", 100_000, uncounted, None),
    Row { learned: true, ..row("wide slot, P learned", 100_000, Workload::wide, None) },
    row("narrow slot", 100_000, Workload::narrow, None),
    Row { strangers: true, ..row("nobody eligible", 100_000, Workload::wide, None) },
    row("30 activities, dedup", 100_000, Workload::thirty, None),
    row("30 activities, dedup, no counters", 100_000, thirty_uncounted, None),
    Row { extra: Extra::Alike, ..row("wide slot, offers alike", 100_000, Workload::wide, None) },
    Row { extra: Extra::Alike, ..row("30 activities, offers alike", 100_000, Workload::thirty, None) },
];

const fn row(name: &'static str, offers: usize, ask: fn(&Workload) -> Request, target: Option<f64>) -> Row {
    Row { name, offers, extra: Extra::Nothing, ask, strangers: false, learned: false, target }
}

fn uncounted(load: &Workload) -> Request {
    Request { counters: false, ..load.wide() }
}

fn thirty_uncounted(load: &Workload) -> Request {
    Request { counters: false, ..load.thirty() }
}

fn apart(load: &Workload) -> Request {
    load.wide_by("apart")
}

fn crossed(load: &Workload) -> Request {
    load.wide_by("crossed")
}

fn every_apart(load: &Workload) -> Request {
    load.every_by("every-apart")
}

fn thompson(load: &Workload) -> Request {
    load.wide_by("thompson")
}

fn every_thompson(load: &Workload) -> Request {
    load.every_by("every-thompson")
}

fn explained(load: &Workload) -> Request {
    Request { explain: Explain::Full { limit: 100 }, ..load.wide() }
}

/// 100 to 10,000 propositions of each offer, of which 1 to 8 in a hundred came to something.
fn evidence(load: &Workload) -> Learned {
    let tally = |offer: OfferKey| {
        let drawn = u64::from(offer.0.wrapping_mul(0x9E37_79B1) >> 8);
        let shown = 100 + drawn % 9_900;
        Tally { shown, positive: shown * (1 + drawn / 9_900 % 8) / 100 }
    };
    let offers: Vec<_> = load.tenant_catalog().offers().iter().map(|offer| (offer.key, tally(offer.key))).collect();
    let add = |sum: Tally, (_, tally): &(OfferKey, Tally)| Tally {
        shown: sum.shown + tally.shown,
        positive: sum.positive + tally.positive,
    };
    let all = offers.iter().fold(Tally::default(), add);
    Learned::new(Tallies { all, offers, ..Tallies::default() })
}

/// A catalog and whom to decide for.
struct Bench {
    load: Workload,
    snapshot: Snapshot,
    customers: Vec<Profile>,
    strangers: Vec<Profile>,
    /// A shard with the accounts of the budgets.
    shard: ShardState,
}

impl Bench {
    fn new(offers: usize, extra: Extra) -> Self {
        let mut load = Workload::new(offers, extra);
        let shard =
            if let Extra::Budgets(pacing) = extra { budgets::add(&mut load, pacing) } else { ShardState::new() };
        let snapshot = Snapshot::compile(&load.tenant, load.tenant_catalog(), load.revision());
        let customers = (0..CUSTOMERS).map(|seed| load.profile(seed)).collect();
        let strangers = (0..CUSTOMERS).map(|seed| load.stranger(seed)).collect();
        Bench { load, snapshot, customers, strangers, shard }
    }

    fn measure(&self, row: &Row, decisions: usize) {
        let mut binding = Binding::new();
        let mut scratch = Scratch::new();
        let at = self.load.at();
        let mut times = Histogram::<u64>::new_with_bounds(1, LONGEST_NS, 3).expect("the bounds are in order");
        // The order of tied offers depends on the customer's id.
        let request = |number| Request { customer: CustomerId::new(format!("c{number}")), ..(row.ask)(&self.load) };
        let requests: Vec<Request> = (0..CUSTOMERS).map(request).collect();
        let customers = if row.strangers { &self.strangers } else { &self.customers };
        let evidence = row.learned.then(|| evidence(&self.load));
        let learned = evidence.as_ref().unwrap_or(&NOTHING);
        // As on a shard's leader, with nothing uncommitted.
        let overlay = Overlay::new();
        let reader = overlay.view(&self.shard);
        let escrow = reader.escrow(0);
        let mut last = None;
        let mut run = |times: &mut Histogram<u64>| {
            for (customer, request) in customers.iter().zip(&requests).cycle().take(decisions) {
                let subject = Subject { profile: Some(customer), symbols: &self.load.symbols };
                let start = Clock::now();
                let decision =
                    decide(&self.snapshot, subject, &mut binding, &escrow, learned, request, &at, 0, &mut scratch);
                times.saturating_record(start.elapsed().as_nanos() as u64);
                last = Some(decision);
            }
        };
        // The first run warms up: caches fill, and the allocator is done with what making the catalog left behind.
        run(&mut times);
        times.reset();
        instrument("on");
        measured(&mut || run(&mut times));
        instrument("off");
        let us = |quantile: f64| times.value_at_quantile(quantile) as f64 / 1e3;
        let target = row.target.map_or(String::new(), |target| format!("≤ {target}"));
        let answered = last.map_or(0, |decision| decision.propositions.len());
        eprintln!(
            "| {:<38} | {:>7} | {:>7.2} | {:>7.2} | {:>7.2} | {target:>6} | {answered:>8} |",
            row.name,
            row.offers,
            us(0.5),
            us(0.9),
            us(0.99),
        );
    }
}

/// Switches callgrind on or off, if `CALLGRIND` is set. Building a catalog under it would take minutes.
fn instrument(state: &str) {
    if std::env::var_os("CALLGRIND").is_some() {
        let arguments = ["-i", state, &std::process::id().to_string()];
        std::process::Command::new("callgrind_control").args(arguments).output().expect("valgrind is installed");
    }
}

/// Marks the run that counts. `tests/bench/compare` has callgrind count the instructions inside this function.
#[inline(never)]
fn measured(run: &mut dyn FnMut()) {
    run();
    // Prevents a tail call, which would leave the function before the work is done.
    std::hint::black_box(());
}

fn main() {
    let decisions = std::env::var("DECISIONS").ok().map(|number| number.parse().expect("DECISIONS is a number"));
    let words: Vec<String> = std::env::args().skip(1).filter(|word| !word.starts_with("--")).collect();
    let wanted = |row: &&Row| words.iter().all(|word| format!("{}, {} offers", row.name, row.offers).contains(word));
    eprintln!("| decide, µs                             |  offers |     p50 |     p90 |     p99 | target | answered |");
    eprintln!("|---|--:|--:|--:|--:|--:|--:|");
    let mut bench: Option<(usize, Extra, Bench)> = None;
    for row in ROWS.iter().filter(wanted) {
        let kept = bench.take().filter(|(offers, extra, _)| (*offers, *extra) == (row.offers, row.extra));
        let (_, _, at_hand) =
            bench.insert(kept.unwrap_or_else(|| (row.offers, row.extra, Bench::new(row.offers, row.extra))));
        at_hand.measure(row, decisions.unwrap_or(DECISIONS));
    }
}
