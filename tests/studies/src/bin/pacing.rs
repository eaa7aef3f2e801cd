//! Prints the tables of the pacing study (docs/studies.md). Arguments choose among `men`, `day`, `shops`, `certificate` and `picture`.

use proffer_engine::model::offer::Pacing;
use proffer_engine::time::{DAY_MS, HOUR_MS, Timestamp};
use proffer_studies::pacing::{Day, Market, Men, Served, Shop, Visits, dual_bound, optimum, small_market};

/// The periods that a shop has served before the one that counts.
const LEARNING: u64 = 3;
/// The visits of the synthetic day.
const VISITS: usize = 100_000;

const HEAD: &str = "| first come, first served | paced, first period | paced, fourth period | left over | units over a cap | quotes a budget and hour |\n|---|--:|--:|--:|--:|--:|--:|";

fn main() {
    let mut wanted: Vec<String> = std::env::args().skip(1).collect();
    if wanted.is_empty() {
        wanted = ["men", "day", "shops", "certificate"].map(str::to_owned).to_vec();
    }
    for table in wanted {
        match table.as_str() {
            "men" => men(),
            "day" => day(),
            "shops" => shops(),
            "certificate" => certificate(),
            "picture" => picture(),
            other => panic!("there is no table {other:?}"),
        }
    }
}

/// Serves the periods before, and then `last`. Returns the first and the last period.
fn learn(market: &Market, before: &dyn Fn(u64) -> Visits, last: &Visits) -> (Served, Served) {
    let mut shop = Shop::open(market, Pacing::Value);
    let earlier: Vec<Served> = (1..=LEARNING).map(|seed| shop.serve(&before(seed))).collect();
    let mut last = shop.serve(last);
    last.over += earlier.iter().map(|served| served.over).sum::<u64>();
    (earlier[0].clone(), last)
}

fn row(name: &str, market: &Market, before: &dyn Fn(u64) -> Visits, last: &Visits) {
    let (first, paced) = learn(market, before, last);
    let asap = Shop::open(market, Pacing::Asap).serve(last);
    let bound = dual_bound(market, last) / 100.0;
    let first_bound = dual_bound(market, &before(1)) / 100.0;
    let budgets = || {
        market
            .budgets
            .iter()
            .zip(&paced.times)
            .zip(&asap.times)
            .filter_map(|((budget, paced), asap)| Some(((*budget)?, paced, asap)))
    };
    // Only budgets that bind without pacing can be left over because of it.
    let binding = || budgets().filter(|(budget, _, asap)| asap.len() as u64 == *budget);
    let (left, all) =
        binding().fold((0, 0), |(left, all), (budget, paced, _)| (left + budget - paced.len() as u64, all + budget));
    let hours = (last.times.last().unwrap_or(&0) / DAY_MS + 1) * 24;
    println!(
        "| {name} | {:.1} | {:.1} | {:.2} | {:.1} % | {} | {:.1} |",
        asap.earned / bound,
        first.earned / first_bound,
        paced.earned / bound,
        100.0 * left as f64 / all.max(1) as f64,
        paced.over + asap.over,
        paced.quotes as f64 / budgets().count() as f64 / hours as f64
    );
}

fn men() {
    println!("| Men's campaign, % of the bound {HEAD}");
    let men = Men::read();
    for (slots, percent) in [1, 3].into_iter().flat_map(|slots| [20, 50, 80].map(|percent| (slots, percent))) {
        let market = men.market(slots, f64::from(percent) / 100.0);
        row(
            &format!("{slots} at a time, budgets of {percent} %"),
            &market,
            &|seed| men.visits(seed),
            &men.visits(LEARNING + 1),
        );
    }
}

fn day() {
    println!("| Synthetic day, % of the bound {HEAD}");
    let day = Day::first(VISITS, 1);
    let usual = |seed| day.visits(seed, 1.0, None);
    for (name, afternoon) in [
        ("as usual", 1.0),
        ("half the traffic from noon", 0.5),
        ("twice the traffic from noon", 2.0),
        ("hardly any traffic from noon", 0.02),
    ] {
        row(name, &day.market, &usual, &day.visits(LEARNING + 1, afternoon, None));
    }
    let last = usual(LEARNING + 1);
    let unlimited = Shop::open(&Market { budgets: vec![None; 50], ..day.market.clone() }, Pacing::Asap).serve(&last);
    let plenty = day
        .market
        .budgets
        .iter()
        .zip(&unlimited.times)
        .map(|(budget, times)| budget.map(|_| (times.len() as u64 * 6 / 5).max(5)));
    row(
        "nothing binds: budgets of 1.2 × demand",
        &Market { budgets: plenty.collect(), ..day.market.clone() },
        &usual,
        &last,
    );
    let three = Day::first(VISITS / 10, 3);
    let returning = |seed| three.visits(seed, 1.0, Some(VISITS as u64 / 50));
    row(
        "3 at a time, 2 a customer (loose bound)",
        &Market { per_customer: Some(2), ..three.market.clone() },
        &returning,
        &returning(LEARNING + 1),
    );
}

fn shops() {
    println!("| Twelve other shops, % of the bound {HEAD}");
    for shop in 1_000..1_012 {
        let day = Day::new(shop, VISITS / 2, 1 + shop as usize % 3);
        let visits = |seed| day.visits(shop * 10 + seed, 1.0, None);
        row(&format!("shop {shop}, {} at a time", day.market.slots), &day.market, &visits, &visits(LEARNING + 1));
    }
}

fn certificate() {
    let mut holds = 0;
    let mut covers = 0;
    let mut reaches = 0;
    let mut slack = Vec::new();
    let mut widths = Vec::new();
    for seed in 0..100 {
        let (market, [before, visits]) = small_market(seed, 1_000);
        let mut shop = Shop::open(&market, Pacing::Value);
        shop.serve(&before);
        shop.certifies = true;
        let [whole, sampled] = shop.serve(&visits).certificates;
        let optimum = optimum(&market, &visits);
        let whole = whole.expect("every decision was a sample");
        holds += u32::from(whole.at_most >= optimum * (1.0 - 1e-9));
        covers +=
            u32::from(sampled.is_some_and(|sampled| (sampled.at_most - whole.at_most).abs() <= sampled.plus_minus));
        reaches += u32::from(sampled.is_some_and(|sampled| sampled.at_most + sampled.plus_minus >= optimum));
        slack.extend((!whole.is_loose).then_some(100.0 * (whole.at_most / optimum - 1.0)));
        widths.extend(sampled.map(|sampled| 100.0 * sampled.plus_minus / sampled.at_most));
    }
    let median = |mut all: Vec<f64>| {
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    };
    println!("| Certificate, 100 days of about 1,000 visits | |\n|---|--:|");
    println!("| Days whose bound from all decisions is at least the solver's optimum | {holds} |");
    println!("| Its median distance from the optimum, where it is not marked as loose | {:.1} % |", median(slack));
    println!("| Days whose interval from 1 % of the decisions covers that bound | {covers} |");
    println!("| Days whose interval reaches the optimum | {reaches} |");
    println!("| Median half width of the interval | {:.0} % |", median(widths));
    let day = Day::first(VISITS, 1);
    let mut shop = Shop::open(&day.market, Pacing::Value);
    (1..=LEARNING).for_each(|seed| drop(shop.serve(&day.visits(seed, 1.0, None))));
    shop.certifies = true;
    let [whole, sampled] =
        shop.serve(&day.visits(LEARNING + 1, 1.0, None)).certificates.map(|found| found.expect("there are samples"));
    let [whole_share, share] = [whole, sampled].map(|found| 100.0 * found.earned / found.at_most);
    println!("| The synthetic day, certified from all decisions | {whole_share:.1} % |");
    println!("| The same from 1 % | {share:.1} ± {:.1} % |", share * sampled.plus_minus / sampled.at_most);
}

/// Prints an SVG of one budget over the synthetic day: that of the offer which ends first without pacing, of those with 1,000 units or more.
fn picture() {
    let day = Day::first(VISITS, 1);
    let last = day.visits(LEARNING + 1, 1.0, None);
    let (_, paced) = learn(&day.market, &|seed| day.visits(seed, 1.0, None), &last);
    let asap = Shop::open(&day.market, Pacing::Asap).serve(&last);
    let large = day
        .market
        .budgets
        .iter()
        .enumerate()
        .filter_map(|(offer, budget)| Some((offer, budget.filter(|budget| *budget >= 1_000)?)));
    let spent = large.filter(|(offer, budget)| asap.times[*offer].len() as u64 == *budget);
    let (offer, budget) = spent.min_by_key(|(offer, _)| asap.times[*offer].last()).expect("a large budget binds");
    let pacer = paced.pacers[offer].as_ref().expect("it is paced");
    let line = |style: &str, used: &dyn Fn(i64) -> u64| {
        let point = |quarter: i64| {
            format!(
                "{:.0},{:.0}",
                50.0 + 6.25 * quarter as f64,
                230.0 - 190.0 * used(quarter * HOUR_MS / 4) as f64 / budget as f64
            )
        };
        println!(r#"<polyline fill="none" {style} points="{}"/>"#, (0..=96).map(point).collect::<Vec<_>>().join(" "));
    };
    let label =
        |x: i64, y: i64, color: &str, text: &str| println!(r#"<text x="{x}" y="{y}" fill="{color}">{text}</text>"#);
    let by = |served: &Served, ms: i64| served.times[offer].partition_point(|time| *time < ms) as u64;
    let bound: f64 = dual_bound(&day.market, &last) / 100.0;
    let start: Timestamp = pacer.timetable().period.from;
    println!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 680 260" font-family="sans-serif" font-size="13">"#
    );
    println!(r##"<rect width="680" height="260" fill="#fff"/><path d="M50 40V230H650" fill="none" stroke="#888"/>"##);
    line(r##"stroke="#b3541e" stroke-width="2""##, &|ms| by(&asap, ms));
    line(r##"stroke="#1f62b0" stroke-width="2""##, &|ms| by(&paced, ms));
    line(r##"stroke="#222" stroke-dasharray="4 4""##, &|ms| pacer.planned(start.plus_ms(ms)));
    label(
        50,
        20,
        "#222",
        "Units used of one budget on a simulated day. The dashed line is the plan that it has learned.",
    );
    label(8, 44, "#555", &budget.to_string());
    (0..=4).for_each(|part| label(34 + 150 * part, 248, "#555", &format!("{:02}:00", 6 * part)));
    label(285, 60, "#b3541e", &format!("asap: the shop earns {:.0} % of the best possible", asap.earned / bound));
    label(470, 215, "#1f62b0", &format!("value: it earns {:.0} %", paced.earned / bound));
    println!("</svg>");
}
