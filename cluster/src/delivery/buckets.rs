//! Sums of samples by offer and fate, in buckets of time.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use bincode::{Decode, Encode};
use proffer_engine::keys::OfferKey;
use proffer_engine::profile::command::decision::RemovalReason;
use proffer_engine::time::{DAY_MS, HOUR_MS, Timestamp};

use crate::types::limits::{DELIVERY_COUNTS_PER_OFFER, DELIVERY_COUNTS_SPARE};

/// The result of one decision for one offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Fate {
    /// The offer was proposed.
    Proposed,
    /// The offer would have been proposed, but the customer is in a holdout group.
    Withheld,
    /// The offer was removed. Holds the reason from the first step that removed it.
    Removed(RemovalReason),
    /// The offer was removed by a rule, cap or policy that the bucket had no room to count separately.
    Other,
}

impl Fate {
    /// Returns true if the offer was removed by a specific rule, filter, guardrail, cap or policy.
    fn names_a_rule(self) -> bool {
        use RemovalReason::{Filter, GlobalCap, Guardrail, Paced, Policy, ProfileCap, Rule};
        matches!(
            self,
            Fate::Removed(Rule(_) | Filter { .. } | Guardrail(_) | ProfileCap(_) | GlobalCap(_) | Paced(_) | Policy(_))
        )
    }
}

/// A number of sampled decisions, and the estimated number of decisions that they represent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub struct Count {
    /// The number of sampled decisions.
    pub samples: u32,
    /// The estimated number of all decisions: the sum of the samples' weights.
    pub decisions: f32,
}

impl AddAssign for Count {
    fn add_assign(&mut self, other: Count) {
        self.samples = self.samples.saturating_add(other.samples);
        self.decisions += other.decisions;
    }
}

/// A time window that ends now. It consists of whole buckets, so it can be up to one bucket longer than its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Window {
    /// The last hour, in buckets of 10 minutes.
    Hour,
    /// The last day, in buckets of 4 hours.
    Day,
    /// The last week, in buckets of a day that start at midnight UTC.
    Week,
}

impl Window {
    /// Returns the length of a bucket, in milliseconds.
    pub fn bucket_ms(self) -> i64 {
        match self {
            Window::Hour => HOUR_MS / 6,
            Window::Day => 4 * HOUR_MS,
            Window::Week => DAY_MS,
        }
    }

    /// Returns the start of the bucket that holds `at`.
    pub fn bucket_start(self, at: Timestamp) -> Timestamp {
        at.plus_ms(-at.0.rem_euclid(self.bucket_ms()))
    }

    /// Returns the start of the oldest bucket.
    pub fn start(self, now: Timestamp) -> Timestamp {
        self.bucket_start(now.plus_ms(match self {
            Window::Hour => -HOUR_MS,
            Window::Day => -DAY_MS,
            Window::Week => -7 * DAY_MS,
        }))
    }
}

/// The counts of the decisions sampled in one interval of time.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Bucket {
    /// The window that the bucket belongs to.
    pub window: Window,
    /// The time of the bucket's first sample.
    pub since: Timestamp,
    /// The count of all samples in the bucket.
    pub total: Count,
    /// The count for each offer and result, sorted by both. Each pair appears once.
    pub counts: Vec<((OfferKey, Fate), Count)>,
}

impl Bucket {
    /// Returns the sum of buckets of the same window; `None` if `buckets` is empty. O(counts · log).
    pub fn sum<'a>(buckets: impl IntoIterator<Item = &'a Bucket>) -> Option<Bucket> {
        let mut buckets = buckets.into_iter();
        let mut sum = buckets.next()?.clone();
        for bucket in buckets {
            sum.since = sum.since.min(bucket.since);
            sum.total += bucket.total;
            sum.counts.extend(&bucket.counts);
            sum.sort_and_merge();
        }
        Some(sum)
    }

    /// Returns the counts of one offer. O(log counts).
    pub fn of(&self, offer: OfferKey) -> &[((OfferKey, Fate), Count)] {
        let from = self.counts.partition_point(|((key, _), _)| *key < offer);
        let length = self.counts[from..].partition_point(|((key, _), _)| *key == offer);
        &self.counts[from..from + length]
    }

    /// Returns a copy of the bucket with only the counts of `offer`.
    pub(super) fn only(&self, offer: OfferKey) -> Bucket {
        Bucket { counts: self.of(offer).to_vec(), ..*self }
    }

    fn add(&mut self, count: Count, fates: &[(OfferKey, Fate)]) {
        self.total += count;
        let known = self.counts.len();
        let room = DELIVERY_COUNTS_PER_OFFER * fates.len() + DELIVERY_COUNTS_SPARE;
        for &(offer, fate) in fates {
            let find = |fate| self.counts[..known].binary_search_by_key(&(offer, fate), |(key, _)| *key);
            let (fate, found) = match find(fate) {
                Err(_) if known >= room && fate.names_a_rule() => (Fate::Other, find(Fate::Other)),
                found => (fate, found),
            };
            match found {
                Ok(index) => self.counts[index].1 += count,
                Err(_) => self.counts.push(((offer, fate), count)),
            }
        }
        if self.counts.len() > known {
            self.sort_and_merge();
            self.counts.shrink_to_fit();
        }
    }

    /// Sorts the counts and adds up equal keys. The counts are two sorted runs, so the sort takes linear time.
    fn sort_and_merge(&mut self) {
        self.counts.sort_by_key(|(key, _)| *key);
        self.counts.dedup_by(|later, earlier| {
            let is_same = later.0 == earlier.0;
            if is_same {
                earlier.1 += later.1;
            }
            is_same
        });
    }
}

/// One tenant's buckets of sampled decisions, by window and start time. There are at most 22.
#[derive(Default)]
pub(super) struct History(BTreeMap<(Window, Timestamp), Bucket>);

impl History {
    /// Counts a sample in each window, and drops expired buckets. `fates` must be sorted, with each offer once.
    pub(super) fn add(&mut self, at: Timestamp, weight: u32, fates: &[(OfferKey, Fate)]) {
        self.0.retain(|(window, start), _| *start >= window.start(at));
        for window in [Window::Hour, Window::Day, Window::Week] {
            let empty = || Bucket { window, since: at, total: Count::default(), counts: Vec::new() };
            let bucket = self.0.entry((window, window.bucket_start(at))).or_insert_with(empty);
            bucket.add(Count { samples: 1, decisions: weight as f32 }, fates);
        }
    }

    /// Returns all buckets, for saving.
    pub(super) fn all(&self) -> impl Iterator<Item = &Bucket> {
        self.0.values()
    }

    /// Adds a saved bucket, or further counts of the same bucket.
    pub(super) fn restore(&mut self, saved: Bucket) {
        let key = (saved.window, saved.window.bucket_start(saved.since));
        self.0.entry(key).or_insert_with(|| Bucket { counts: Vec::new(), ..saved }).counts.extend(saved.counts);
    }

    /// Returns the buckets of the windows that end at `now`.
    pub(super) fn buckets(&self, now: Timestamp) -> impl Iterator<Item = &Bucket> {
        self.0.iter().filter(move |((window, start), _)| *start >= window.start(now)).map(|(_, bucket)| bucket)
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::RuleKey;

    use super::*;

    const OUTSCORED: Fate = Fate::Removed(RemovalReason::Outscored);

    fn sum(history: &History, window: Window, now: Timestamp) -> Option<Bucket> {
        Bucket::sum(history.buckets(now).filter(|bucket| bucket.window == window))
    }

    #[test]
    fn samples_add_up_by_offer_and_fate_with_their_weights() {
        let mut history = History::default();
        history.add(Timestamp(5), 1, &[(OfferKey(1), Fate::Proposed), (OfferKey(2), OUTSCORED)]);
        history.add(Timestamp(HOUR_MS / 2), 8, &[(OfferKey(1), OUTSCORED), (OfferKey(2), OUTSCORED)]);
        let hour = sum(&history, Window::Hour, Timestamp(HOUR_MS)).unwrap();
        let count = |samples, decisions| Count { samples, decisions };
        assert_eq!((hour.since, hour.total), (Timestamp(5), count(2, 9.0)));
        let first = [((OfferKey(1), Fate::Proposed), count(1, 1.0)), ((OfferKey(1), OUTSCORED), count(1, 8.0))];
        assert_eq!(hour.of(OfferKey(1)), first);
        assert_eq!(hour.of(OfferKey(2)), [((OfferKey(2), OUTSCORED), count(2, 9.0))]);
        assert_eq!(hour.of(OfferKey(3)), []);
    }

    #[test]
    fn each_window_forgets_what_lies_before_it() {
        let mut history = History::default();
        let end = 30 * DAY_MS;
        (0..=end).step_by(600_000).for_each(|at| history.add(Timestamp(at), 1, &[]));
        assert_eq!(history.0.len(), 22);
        let samples = |window, now| sum(&history, window, Timestamp(now)).map(|sum| sum.total.samples);
        assert_eq!([Window::Hour, Window::Day, Window::Week].map(|w| samples(w, end)), [7, 145, 1_009].map(Some));
        assert_eq!(samples(Window::Hour, end + 2 * HOUR_MS), None, "also when no sample comes");
    }

    #[test]
    fn a_full_bucket_counts_new_reasons_as_other_and_loses_no_sample() {
        let mut history = History::default();
        let offer = OfferKey(1);
        let rules = 2 * DELIVERY_COUNTS_SPARE as u32;
        for rule in 0..rules {
            history.add(Timestamp(0), 1, &[(offer, Fate::Removed(RemovalReason::Rule(RuleKey(rule))))]);
        }
        history.add(Timestamp(0), 1, &[(offer, Fate::Proposed)]);
        let hour = sum(&history, Window::Hour, Timestamp(0)).unwrap();
        assert_eq!(hour.counts.len(), DELIVERY_COUNTS_PER_OFFER + DELIVERY_COUNTS_SPARE + 2);
        assert_eq!(hour.counts.iter().map(|(_, count)| count.samples).sum::<u32>(), rules + 1);
        assert_eq!(hour.counts[0].0, (offer, Fate::Proposed));
    }
}
