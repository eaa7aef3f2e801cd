//! Forecasts: replays recorded decisions day after day, using up caps along the way (docs/reference/forecast.md).
//!
//! A forecast reads only traces, catalogs and balances, so it counts nothing. The same inputs give the same result.

mod pools;
mod run;
mod visitor;

use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::pools::Balance;
pub use self::run::Outcome;
use self::run::{Run, Visit};
use self::visitor::USUAL_PROPOSITIONS;
pub use self::visitor::Visitor;
use crate::codec;
use crate::decide::analysis::what_if::Under;
use crate::keys::{CapKey, CustomerId, OfferKey};
use crate::limits::{FORECAST_BYTES, FORECAST_DAY_VISITS, FORECAST_EXPLAINED, FORECAST_VISITS};
use crate::profile::store::access::ProfileId;
use crate::time::{DAY_MS, Span, Timestamp};

/// The number of simulated decisions between updates of the pacers.
const VISITS_PER_STEP: u64 = 4;

/// The daily traffic that a forecast simulates.
#[derive(Clone, Debug)]
pub struct Demand {
    /// The sample of recorded decisions that represents all traffic. Must not be empty.
    pub visitors: Arc<[Visitor]>,
    /// The number of real decisions per day.
    pub per_day: u64,
    /// The relative traffic in each of 24 equal parts of a day. All 0 means an even spread.
    pub by_hour: [u64; 24],
    /// The share of a day's customers who came on an earlier day, 0–1.
    pub returning: f64,
}

impl Demand {
    /// Returns the time by which the fraction `share` (0–1) of the decisions of `day` has been made.
    fn instant(&self, day: Span, share: f64) -> Timestamp {
        let by_hour = if self.by_hour == [0; 24] { [1; 24] } else { self.by_hour }.map(|count| count as f64);
        let mut left = share * by_hour.iter().sum::<f64>();
        let mut hours = 0.0;
        for count in by_hour {
            if left < count {
                hours += left / count;
                break;
            }
            (left, hours) = (left - count, hours + 1.0);
        }
        day.from.plus_ms((hours / 24.0 * day.until.since_ms(day.from) as f64) as i64).min(day.until.plus_ms(-1))
    }
}

/// A running forecast of the current catalog and, optionally, a changed catalog.
pub struct Forecast {
    demand: Demand,
    span: Span,
    /// The number of simulated decisions per day. Each stands for `weight` real decisions.
    visits_per_day: u64,
    weight: u64,
    /// The sampling interval: removal reasons are collected for one visit in this many.
    explained_one_in: u64,
    /// The number of simulated decisions (visits) so far. `explained` counts those whose removal reasons were
    /// collected.
    visits: u64,
    explained: u64,
    /// The days simulated so far. The last entry is the current day.
    days: Vec<Span>,
    /// The index of the next visit within the current day.
    next: u64,
    is_done: bool,
    runs: Vec<Run>,
    /// The number of propositions that the catalog changes move between two offers, keyed by `(gainer, loser)`.
    displaced: BTreeMap<(OfferKey, OfferKey), u64>,
}

impl Forecast {
    /// Starts a forecast of `span`. `catalogs` holds the current catalog, then any changed one. O(offers + visitors).
    pub fn new(catalogs: &[Under<'_>], balances: &BTreeMap<CapKey, Balance>, demand: Demand, span: Span) -> Self {
        let length_ms = span.until.since_ms(span.from).unsigned_abs();
        let days = length_ms.div_ceil(DAY_MS.unsigned_abs()).max(1);
        let bytes: usize = demand.visitors.iter().map(|visitor| codec::decoded_size(&visitor.profile)).sum();
        let fitting = (FORECAST_BYTES * demand.visitors.len() / bytes.max(1)).max(1) as u64;
        let size = demand
            .visitors
            .iter()
            .map(Visitor::most_propositions)
            .sum::<u64>()
            .div_ceil(USUAL_PROPOSITIONS * demand.visitors.len().max(1) as u64);

        let max_visits = (FORECAST_VISITS / days).min(FORECAST_DAY_VISITS) / size.max(1);
        let weight = demand.per_day.div_ceil(max_visits.min(fitting).max(1)).max(1);
        let visits_per_day = (demand.per_day + weight / 2) / weight;

        let calendar = catalogs.last().expect("there is a catalog").snapshot.calendar();
        Forecast {
            explained_one_in: (visits_per_day * length_ms / DAY_MS.unsigned_abs() / FORECAST_EXPLAINED).max(1),
            days: vec![calendar.frame(span.from).day],
            runs: catalogs.iter().map(|under| Run::new(*under, balances, weight, span.from)).collect(),
            is_done: demand.visitors.is_empty(),
            demand,
            span,
            visits_per_day,
            weight,
            visits: 0,
            explained: 0,
            next: 0,
            displaced: BTreeMap::new(),
        }
    }

    /// Simulates the next visit or day change; returns false when done. Pass the `catalogs` of [`Forecast::new`].
    pub fn advance(&mut self, catalogs: &[Under<'_>]) -> bool {
        let day = self.days.len() - 1;
        let number = self.next;
        if self.is_done {
            return false;
        }
        if number == self.visits_per_day {
            self.begin_day(catalogs);
            return !self.is_done;
        }

        self.next += 1;
        let now = self.demand.instant(self.days[day], (number as f64 + 0.5) / self.visits_per_day as f64);
        if !self.span.contains(now) {
            return true;
        }

        let visitors = Arc::clone(&self.demand.visitors);
        let (visitor, id) = visitor(&visitors, number);
        let visit = Visit { visitor, id, now, day, seed: xxh3_64_with_seed(&number.to_le_bytes(), day as u64) };

        let last = self.runs.len() - 1;
        let mut answers = Vec::new();
        for (index, (run, under)) in self.runs.iter_mut().zip(catalogs).enumerate() {
            if number.is_multiple_of(VISITS_PER_STEP) {
                run.pools.step(now);
            }
            if index == last && visit.seed.is_multiple_of(self.explained_one_in) {
                run.explain(*under, &visit);
                self.explained += 1;
            }
            answers.push(run.visit(*under, &visit, self.weight));
        }

        self.visits += 1;
        self.note_displaced(&answers[0], &answers[last]);
        true
    }

    /// Records which offers displaced which in one visit, from its propositions `before` and `after` the changes.
    fn note_displaced(&mut self, before: &BTreeMap<OfferKey, u64>, after: &BTreeMap<OfferKey, u64>) {
        let more = |own: &BTreeMap<OfferKey, u64>, other: &BTreeMap<OfferKey, u64>| -> Vec<(OfferKey, u64)> {
            own.iter()
                .map(|(offer, count)| (*offer, count.saturating_sub(other.get(offer).copied().unwrap_or(0))))
                .collect()
        };
        let mut losses = more(before, after);
        for (gainer, mut gained) in more(after, before) {
            for (loser, lost) in &mut losses {
                let moved = gained.min(*lost);
                if moved > 0 {
                    *self.displaced.entry((gainer, *loser)).or_default() += moved;
                    (gained, *lost) = (gained - moved, *lost - moved);
                }
            }
        }
    }

    /// Converts a count of explained visits, as in [`Outcome::lost`], to a count of real decisions.
    pub fn decisions_behind(&self, explained: u64) -> u64 {
        (explained * self.visits).checked_div(self.explained).unwrap_or(0) * self.weight
    }

    fn begin_day(&mut self, catalogs: &[Under<'_>]) {
        let from = self.days[self.days.len() - 1].until;
        self.is_done = from >= self.span.until;
        let Some(last) = catalogs.get(self.runs.len() - 1).filter(|_| !self.is_done) else { return };

        self.days.push(last.snapshot.calendar().frame(from).day);
        self.next = 0;
        for (run, under) in self.runs.iter_mut().zip(catalogs) {
            run.pools.begin_day(*under, from);
        }

        for number in 0..self.visits_per_day {
            let (_, id) = visitor(&self.demand.visitors, number);
            let draw = xxh3_64_with_seed(id.customer.0.as_bytes(), self.days.len() as u64) as f64 / u64::MAX as f64;
            if draw >= self.demand.returning {
                self.runs.iter_mut().for_each(|run| run.forget(&id));
            }
        }
    }

    /// Returns the daily traffic that the forecast simulates.
    pub fn demand(&self) -> &Demand {
        &self.demand
    }

    /// Returns the days simulated so far.
    pub fn days(&self) -> &[Span] {
        &self.days
    }

    /// Returns the number of real decisions that each simulated decision stands for. The forecast's counts grow by this
    /// amount at a time, until a budget runs out.
    pub fn weight(&self) -> u64 {
        self.weight
    }

    /// Returns each offer's forecast under the current catalog.
    pub fn in_force(&self) -> &BTreeMap<OfferKey, Outcome> {
        &self.runs[0].offers
    }

    /// Returns each offer's forecast under the changed catalog, or under the current catalog if there is no change.
    pub fn changed(&self) -> &BTreeMap<OfferKey, Outcome> {
        &self.runs[self.runs.len() - 1].offers
    }

    /// Returns the offers that lose propositions to `offer` under the changed catalog. Each comes with the number of
    /// simulated propositions that it loses to `offer`, minus those that it wins from `offer`.
    pub fn taken_by(&self, offer: OfferKey) -> impl Iterator<Item = (OfferKey, u64)> {
        let own = self.displaced.range((offer, OfferKey(0))..=(offer, OfferKey(u32::MAX)));
        own.filter_map(move |((_, other), count)| {
            let given_back = self.displaced.get(&(*other, offer)).copied().unwrap_or(0);
            (*count > given_back).then(|| (*other, count - given_back))
        })
    }
}

/// Returns the recorded decision to replay for the day's simulated decision `number`, and the customer id to use. Each
/// pass through `visitors` uses new customer ids.
fn visitor(visitors: &[Visitor], number: u64) -> (&Visitor, ProfileId) {
    let count = visitors.len() as u64;
    let visitor = &visitors[(number % count) as usize];
    let pass = number / count;
    let customer = CustomerId::new(format!("{pass} {}", visitor.request.customer.0));
    (visitor, ProfileId { tenant: visitor.request.tenant.clone(), customer })
}
