//! Counters and histograms of durations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets with an upper bound. The bounds double from 1 µs to 8.4 s.
const BOUNDED: usize = 24;
/// Number of buckets: the bounded ones, plus one for longer durations.
const BUCKETS: usize = BOUNDED + 1;

/// A monotonic counter that starts at 0 when the node starts.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count` to the counter.
    pub fn add(&self, count: u64) {
        if count > 0 {
            self.0.fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram of durations. Recording a duration costs two additions and never blocks.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [Counter; BUCKETS],
    sum_ns: Counter,
}

impl Histogram {
    /// Records one duration.
    pub fn note(&self, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.buckets[bucket_of(nanos)].add(1);
        self.sum_ns.add(nanos);
    }

    /// Returns the counts recorded so far.
    pub fn spread(&self) -> Spread {
        Spread { buckets: self.buckets.each_ref().map(Counter::get), sum_ns: self.sum_ns.get() }
    }
}

/// Returns the index of the first bucket whose upper bound is at least `nanos`.
fn bucket_of(nanos: u64) -> usize {
    let micros = nanos.div_ceil(1_000).max(1);
    ((micros - 1).checked_ilog2().map_or(0, |log| log + 1) as usize).min(BOUNDED)
}

/// The counts recorded by histograms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spread {
    buckets: [u64; BUCKETS],
    sum_ns: u64,
}

impl Spread {
    /// Returns the sum of these counts and `other`.
    #[must_use]
    pub fn and(mut self, other: Spread) -> Spread {
        for (sum, count) in self.buckets.iter_mut().zip(other.buckets) {
            *sum += count;
        }
        self.sum_ns = self.sum_ns.wrapping_add(other.sum_ns);
        self
    }

    /// Returns the number of recorded durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the sum of the recorded durations, in seconds.
    pub fn seconds(&self) -> f64 {
        self.sum_ns as f64 / 1e9
    }

    /// Returns each bucket's upper bound in seconds and its count. The counts are not cumulative.
    pub fn buckets(&self) -> [(f64, u64); BUCKETS] {
        std::array::from_fn(|bucket| {
            let bound = if bucket < BOUNDED { (1_u64 << bucket) as f64 / 1e6 } else { f64::INFINITY };
            (bound, self.buckets[bucket])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_falls_into_the_first_bucket_that_holds_it() {
        let bound_of = |took| {
            let histogram = Histogram::default();
            histogram.note(took);
            let counted = histogram.spread().buckets().into_iter().find(|(_, count)| *count == 1);
            counted.map(|(bound, _)| bound).unwrap()
        };
        for (nanos, bound) in [
            (0, 1e-6),
            (1_000, 1e-6),
            (1_001, 2e-6),
            (2_000, 2e-6),
            (2_001, 4e-6),
            (1_000_000, 1.024e-3),
            (8_388_608_000, 8.388608),
            (8_388_608_001, f64::INFINITY),
            (u64::MAX, f64::INFINITY),
        ] {
            assert_eq!(bound_of(Duration::from_nanos(nanos)), bound, "{nanos} ns");
        }
    }

    #[test]
    fn what_two_have_counted_adds_up() {
        let one = Histogram::default();
        let other = Histogram::default();
        one.note(Duration::from_millis(500));
        one.note(Duration::from_micros(3));
        other.note(Duration::from_millis(499));
        let both = one.spread().and(other.spread());
        assert_eq!((both.count(), both.seconds()), (3, 0.999_003));
        assert_eq!(both.buckets().iter().map(|(_, count)| count).max(), Some(&2));
    }
}
