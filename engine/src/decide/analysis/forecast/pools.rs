//! The global caps of a forecast: one pool for each cap, in place of ledger and escrow.

use std::collections::{BTreeMap, VecDeque};

use crate::budget::pacing::{Pacer, Size};
use crate::budget::worth::{Quote, Scored, Worth};
use crate::catalog::CapDefinition;
use crate::catalog::periods::{period_of, terms_of, timetable_of};
use crate::decide::analysis::what_if::{Under, is_taken};
use crate::keys::{CapKey, OfferKey};
use crate::model::offer::CapScope;
use crate::profile::command::decision::Proposition;
use crate::profile::state::view::{EscrowView, Free};
use crate::time::{Span, Timestamp};

/// A rolling cap's initial usage is released in this many equal parts.
const COOLING_PARTS: u64 = 24;
/// The minimum number of batches that a paced budget is divided into. A simulated decision uses units in batches.
const PACED_UNITS_MIN: u64 = 1_000;

/// The state of a global cap at the start of a forecast.
#[derive(Clone, Debug)]
pub struct Balance {
    /// The reserved and spent amount of the current period.
    pub used: u64,
    /// The cap's pacer, if the cap is paced. A pacer of another period only seeds the new period's pacer.
    pub pacer: Option<Pacer>,
}

struct Pool {
    offer: OfferKey,
    span: Span,
    limit: u64,
    /// True if a decision only asks whether anything is left: for a soft cap, and for a cap on redemptions.
    is_unreserved: bool,
    used: u64,
    /// The window of a rolling cap in milliseconds, or 0. `cooling` lists when each used amount is released.
    cooling_ms: i64,
    cooling: VecDeque<(Timestamp, u64)>,
    pacer: Option<Pacer>,
}

impl Pool {
    fn left(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

pub(super) struct Pools {
    by_cap: BTreeMap<CapKey, Pool>,
    /// The number of real decisions that a simulated one stands for.
    weight: u64,
}

impl Pools {
    /// Creates a pool for each global cap's period that contains `now`. O(offers).
    pub(super) fn new(under: Under<'_>, balances: &BTreeMap<CapKey, Balance>, weight: u64, now: Timestamp) -> Self {
        let mut pools = Pools { by_cap: BTreeMap::new(), weight };
        pools.open(under, now, |cap, _| balances.get(&cap).cloned());
        pools
    }

    /// Opens the next period of each cap whose period is over. O(offers).
    pub(super) fn begin_day(&mut self, under: Under<'_>, now: Timestamp) {
        self.open(under, now, |_, ended| Some(Balance { used: 0, pacer: ended?.pacer }));
    }

    fn open(&mut self, under: Under<'_>, now: Timestamp, balance: impl Fn(CapKey, Option<Pool>) -> Option<Balance>) {
        let calendar = under.snapshot.calendar();
        for offer in under.catalog.offers().iter() {
            for cap in under.catalog.caps(offer.key).iter().filter(|cap| cap.scope == CapScope::Global) {
                if self.by_cap.get(&cap.cap).is_some_and(|pool| pool.span.contains(now)) {
                    continue;
                }

                let ended = self.by_cap.remove(&cap.cap);
                let Balance { used, pacer } = balance(cap.cap, ended).unwrap_or(Balance { used: 0, pacer: None });
                let span = period_of(cap).map_or(Span::ALWAYS, |period| calendar.span_at(period, now));
                let batch = (cap.limit / cap.cost / PACED_UNITS_MIN).clamp(1, self.weight);
                let terms = terms_of(cap, span);
                let size = Size { limit: cap.limit, unit: cap.cost * batch };

                let pacer =
                    timetable_of(calendar, offer, cap, span, pacer.as_ref(), now).map(|timetable| match pacer {
                        Some(mut running)
                            if running.timetable().period == timetable.period && running.stepped_at() <= now =>
                        {
                            running.follow(size, &timetable, now);
                            running
                        }
                        Some(other) => other.successor(size, timetable, now).having_used(used),
                        None => Pacer::new(size, timetable, used, now),
                    });

                let part = |number: u64| {
                    let amount = used / COOLING_PARTS + u64::from(number <= used % COOLING_PARTS);
                    (now.plus_ms(terms.cooling_ms / COOLING_PARTS as i64 * number as i64), amount)
                };
                let cooling = (1..=COOLING_PARTS).filter(|_| terms.cooling_ms > 0).map(part).collect();

                let offer = offer.key;
                let limit = cap.limit;
                let cooling_ms = terms.cooling_ms;
                let is_unreserved = terms.soft || cap.count_on.is_redemption();
                self.by_cap
                    .insert(cap.cap, Pool { offer, span, limit, is_unreserved, used, cooling_ms, cooling, pacer });
            }
        }
    }

    /// Releases amounts that have left their rolling window, and updates the pacers. O(caps).
    pub(super) fn step(&mut self, now: Timestamp) {
        for pool in self.by_cap.values_mut() {
            while let Some((_, amount)) = pool.cooling.pop_front_if(|(due, _)| *due <= now) {
                pool.used -= amount;
            }
            if let Some(pacer) = &mut pool.pacer {
                pacer.step(now);
            }
        }
    }

    fn caps_of<'c>(under: Under<'c>, chosen: &Proposition) -> impl Iterator<Item = &'c CapDefinition> {
        let all = under.catalog.caps(chosen.offer).iter();
        all.filter(|cap| cap.scope == CapScope::Global && is_taken(cap, chosen))
    }

    /// Returns how many times the caps can pay for a proposition. With `pays`, the pacers' allowances apply too.
    pub(super) fn room(&self, under: Under<'_>, chosen: &Proposition, pays: bool, now: Timestamp) -> u64 {
        let room = |cap: &CapDefinition| {
            let pool = self.by_cap.get(&cap.cap)?;
            let allowance = pool.pacer.as_ref().filter(|_| pays).map_or(u64::MAX, |pacer| pacer.allowance(now));
            Some(pool.left().min(allowance) / cap.cost)
        };
        Self::caps_of(under, chosen).filter_map(room).min().unwrap_or(u64::MAX)
    }

    /// Deducts a proposition's units `count` times. `score` is its score before pacing. Returns true if a cap ran out.
    pub(super) fn take(
        &mut self,
        under: Under<'_>,
        chosen: &Proposition,
        count: u64,
        score: Option<f64>,
        now: Timestamp,
    ) -> bool {
        let mut were_last = false;
        for cap in Self::caps_of(under, chosen) {
            let Some(pool) = self.by_cap.get_mut(&cap.cap) else { continue };
            pool.used += count * cap.cost;
            were_last |= pool.left() < cap.cost;
            if pool.cooling_ms > 0 {
                pool.cooling.push_back((now.plus_ms(pool.cooling_ms), count * cap.cost));
            }
            let Some(pacer) = &mut pool.pacer else { continue };
            pacer.note_used(pool.used, now);
            if let Some(score) = score {
                pacer.note_scores(Scored::default(), Scored { units: 1, sum: Worth::of(score).0.into() });
            }
        }
        were_last
    }

    /// Returns the offers that have an exhausted global cap.
    pub(super) fn exhausted<'s>(&'s self, under: Under<'s>) -> impl Iterator<Item = OfferKey> + 's {
        let is_short = move |(key, pool): &(&CapKey, &Pool)| {
            let cap = under.catalog.caps(pool.offer).iter().find(|cap| cap.cap == **key);
            cap.is_some_and(|cap| pool.used.saturating_add(cap.cost) > pool.limit)
        };
        self.by_cap.iter().filter(is_short).map(|(_, pool)| pool.offer)
    }
}

impl EscrowView for Pools {
    fn free(&self, cap: CapKey, _: Timestamp) -> Option<Free> {
        let pool = self.by_cap.get(&cap)?;
        let left = pool.left();
        let Quote { worth, .. } = pool.pacer.as_ref().map(Pacer::quote).unwrap_or_default();
        Some(Free { amount: left, left: pool.is_unreserved.then_some(left), worth, ..Free::unlimited(cap) })
    }
}
