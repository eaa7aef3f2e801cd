//! Arrival times, which order tied offers (docs/adr/0054-ties-and-calibration.md).
//!
//! For each customer, every offer key has an independent, exponentially distributed time with mean 1. The times are the first arrivals of a
//! Poisson process. So one offer's time takes a few hashes, and the earliest of many offers are found without visiting the others.

use std::ops::{ControlFlow, RangeInclusive};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::keys::{CustomerId, OfferKey, TenantId};
use crate::primitives::stable_hash::GAMMA;

/// Number of low bits of a random number that choose an offer key within a cell (a range of offer keys). The high bits
/// choose the time.
const KEY_BITS: u32 = 14;
/// The number 1 in the fixed-point scale of a [`Point`]: 2^64.
const ONE: f64 = (1u128 << 64) as f64;
/// The constant by which the random number generator wyrand (Wang Yi, 2019) advances its state. The generators of
/// adjacent ranges of offer keys (cells) start this far apart.
const WYRAND_STEP: u64 = 0xA076_1D64_78BD_642F;

/// Returns wyrand's output for a state. It takes less than half the instructions of SplitMix64.
#[inline(always)]
fn wyrand(state: u64) -> u64 {
    let product = u128::from(state) * u128::from(state ^ 0xE703_7ED1_A0B4_28DB);
    (product >> 64) as u64 ^ product as u64
}

/// A time interval of the random process that gives offers their arrival times. A round divides the offer keys into
/// ranges (cells), sized so that each has one arrival in the round on average.
#[derive(Clone, Copy, Debug)]
pub struct Round {
    /// Base-2 logarithm of the number of offer keys in a cell. The round lasts 2^−bits.
    bits: u32,
    start: f64,
}

impl Round {
    const fn new(bits: u32) -> Self {
        // The sum of the earlier rounds' lengths, each a quarter of the next.
        let earlier = ((1u32 << (KEY_BITS - bits)) - 1) / 3;
        Round { bits, start: earlier as f64 / (1u32 << KEY_BITS) as f64 }
    }

    /// Returns the numbers of this round's cells (ranges of offer keys) that contain `keys`.
    pub fn cells(self, keys: &RangeInclusive<OfferKey>) -> RangeInclusive<u32> {
        keys.start().0 >> self.bits..=keys.end().0 >> self.bits
    }

    /// Converts a point within this round to an arrival time.
    pub fn time(self, point: Point) -> f64 {
        self.start - libm::log(point.0 as f64 / ONE) / f64::from(1u32 << self.bits)
    }

    /// Returns the time at which the round ends.
    pub fn end(self) -> f64 {
        self.start + 1.0 / f64::from(1u32 << self.bits)
    }
}

/// A point in time within a round, stored as a product of uniform numbers in units of 2^−64.
/// Points can be compared without computing a logarithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point(u64);

impl Point {
    /// The start of a round.
    pub const START: Point = Point(u64::MAX);
    /// The point at which the total elapsed time is about twice that at the start of the round.
    pub const DOUBLED: Point = Point((0.7 * ONE) as u64);
    /// The end of a round. A point is a product of uniform random numbers, and a round has no more arrivals once that
    /// product is below 1/e (Knuth's Poisson sampler).
    pub const END: Point = Point((ONE / std::f64::consts::E) as u64);

    /// Returns true if this point is earlier than another of the same round.
    pub fn is_before(self, other: Point) -> bool {
        self.0 > other.0
    }

    /// Returns a number by which the points of a round sort, earliest first.
    pub fn order(self) -> u64 {
        !self.0
    }

    /// Returns the next arrival after this point, given a random number.
    #[inline(always)]
    fn then(self, random: u64) -> Point {
        Point(((u128::from(self.0) * u128::from(random)) >> 64) as u64)
    }
}

/// The rounds of the arrival process, earliest first.
pub const ROUNDS: [Round; 7] =
    [Round::new(14), Round::new(12), Round::new(10), Round::new(8), Round::new(6), Round::new(4), Round::new(2)];
/// The final, unbounded round after [`ROUNDS`]. Each offer key is its own cell, and only its first arrival is drawn.
const REST: Round = Round::new(0);

/// The arrival times of all offers for one customer, which order tied offers.
#[derive(Clone, Copy, Debug)]
pub struct Arrivals(u64);

impl Arrivals {
    /// Returns a customer's arrival times. They depend only on the tenant's id and the customer's id.
    pub fn of(tenant: &TenantId, customer: &CustomerId) -> Self {
        Arrivals(xxh3_64_with_seed(customer.0.as_bytes(), xxh3_64(tenant.0.as_bytes())))
    }

    /// Returns the random generator's first state for a cell. Adding `GAMMA` gives the cell's next state.
    #[inline(always)]
    fn state(self, round: Round, cell: u32) -> u64 {
        let of_round = self.0.wrapping_add((u64::from(round.bits) << 32).wrapping_mul(GAMMA));
        of_round.wrapping_add(u64::from(cell).wrapping_mul(WYRAND_STEP))
    }

    /// Calls `visit` with the offer key and the point of each arrival in one cell (range of offer keys) before `until`,
    /// earliest first. A key may occur more than once, and may belong to no offer.
    #[inline(always)]
    pub fn in_cell<T>(
        self,
        (round, cell): (Round, u32),
        until: Point,
        mut visit: impl FnMut(OfferKey, Point) -> ControlFlow<T>,
    ) -> ControlFlow<T> {
        let mut state = self.state(round, cell);
        let mut random = wyrand(state);
        let mut point = Point(random);
        while point.is_before(until) {
            visit(OfferKey(cell << round.bits | random as u32 & ((1 << round.bits) - 1)), point)?;
            state = state.wrapping_add(GAMMA);
            random = wyrand(state);
            point = point.then(random);
        }
        ControlFlow::Continue(())
    }

    /// Returns an offer's first arrival time. To save work, a time after `latest` may be returned as infinity.
    pub fn time(self, offer: OfferKey, latest: f64) -> f64 {
        let find = |key, point| if key == offer { ControlFlow::Break(point) } else { ControlFlow::Continue(()) };
        for round in &ROUNDS {
            if round.start > latest {
                return f64::INFINITY;
            }
            if let ControlFlow::Break(first) = self.in_cell((*round, offer.0 >> round.bits), Point::END, find) {
                return round.time(first);
            }
        }
        REST.time(Point(wyrand(self.state(REST, offer.0)).max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn customers(count: u32) -> impl Iterator<Item = Arrivals> {
        (0..count).map(|number| Arrivals::of(&TenantId::new("t"), &CustomerId::new(format!("c{number}"))))
    }

    #[test]
    fn times_are_exponential_in_every_round() {
        let times = customers(200).flat_map(|of| (0..1_000).map(move |key| of.time(OfferKey(key * 37), f64::INFINITY)));
        let times: Vec<f64> = times.collect();
        for before in [0.000_2, 0.001, 0.004, 0.015, 0.06, 0.25, 0.5, 1.0, 4.0] {
            let expected = times.len() as f64 * (1.0 - libm::exp(-before));
            let found = times.iter().filter(|time| **time < before).count() as f64;
            assert!((found - expected).abs() < 4.0 * expected.sqrt(), "{found} before {before}, not {expected}");
        }
    }

    #[test]
    fn neighboring_and_distant_keys_are_first_equally_often() {
        let keys = [0, 1, 2, 3, 4, 64, 16_384, u32::MAX].map(OfferKey);
        let mut wins = [0_u32; 8];
        for arrivals in customers(24_000) {
            let times = keys.map(|key| arrivals.time(key, f64::INFINITY));
            wins[(0..8).min_by(|left, right| times[*left].total_cmp(&times[*right])).unwrap()] += 1;
        }
        assert!(wins.iter().all(|wins| wins.abs_diff(3_000) < 200), "{wins:?}");
    }
}
