//! The plan of a paced account: the share of its units that should be used by each instant.

use bincode::{Decode, Encode};

use crate::budget::worth::Worth;
use crate::limits::PLAN_SLICES_MAX;
use crate::time::{Span, Timestamp};

/// The average weight of one time slice of a plan.
const WEIGHT: u32 = 1 << 20;
/// When a plan learns, 1/`EVEN_PARTS` of the total weight is spread evenly over the time slices, so that a slice with
/// little weight can recover.
const EVEN_PARTS: i128 = 32;
/// The influence of the old plan on the next period's plan, relative to the influence of one period's actual usage.
const INERTIA: i128 = 4;
/// Learning rate: a slice whose price was above average by 10 % of the mean score gains `GAIN` × 10 % of weight.
const GAIN: i128 = 2;

/// The times at which a paced account can be spent. The meta leader computes it, because that needs a calendar.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Timetable {
    /// The period that the plan divides into equal slices. It begins at midnight.
    pub period: Span,
    /// The span from the offer's first opening to its last closing. Empty if the offer stays closed.
    pub open: Span,
    /// For each slice, the percentage of its time within `open` in which the offer is open.
    pub open_percent: Vec<u8>,
    /// True if each period learns its plan from the one before.
    pub learns: bool,
    /// True if spending must be even, so that the account may run only slightly ahead of its plan.
    pub is_even: bool,
}

impl Timetable {
    /// Returns true if the timetable is valid: its spans are in order, and its number of slices is within the limit.
    pub fn is_sound(&self) -> bool {
        let period = self.period;
        let open = self.open;
        (1..=PLAN_SLICES_MAX).contains(&self.open_percent.len())
            && period.until.0.checked_sub(period.from.0).is_some_and(|length| length > 0)
            && [period.from, open.from, open.until, period.until].is_sorted()
    }
}

/// One slice of a period, usually an hour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Slice {
    /// The slice's learned share of the units, relative to the other slices.
    weight: u32,
    /// The sum of `weight` × the percentage of time that the offer is open, over all slices up to and including this
    /// one.
    through: u64,
    /// The amount used in this slice. Released reservations can make it negative.
    used: i64,
    /// The milliseconds of this slice for which a pacing price has been recorded.
    booked_ms: u64,
    /// The mean pacing price of a unit over the recorded milliseconds.
    worth: Worth,
}

/// A timetable with a weight for each slice, and the recorded usage from which the next period learns.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Plan {
    pub(super) timetable: Timetable,
    slices: Vec<Slice>,
}

impl Plan {
    /// Creates a plan that spends evenly over the open hours.
    pub(super) fn straight(timetable: Timetable) -> Self {
        Plan::weighted(std::iter::repeat_n(WEIGHT, timetable.open_percent.len()), timetable)
    }

    fn weighted(weights: impl Iterator<Item = u32>, timetable: Timetable) -> Self {
        let slice = |weight| Slice { weight, ..Slice::default() };
        let mut plan = Plan { slices: weights.map(slice).collect(), timetable };
        plan.sum_up();
        plan
    }

    fn sum_up(&mut self) {
        let mut through = 0;
        for (slice, percent) in self.slices.iter_mut().zip(&self.timetable.open_percent) {
            through += u64::from(slice.weight) * u64::from(*percent);
            slice.through = through;
        }
    }

    /// Switches to an edited timetable. A learning plan keeps its weights if the slices are the same.
    pub(super) fn follow(&mut self, timetable: Timetable) {
        if timetable.period != self.timetable.period || timetable.open_percent.len() != self.slices.len() {
            *self = Plan::straight(timetable);
            return;
        }
        if !timetable.learns {
            self.slices.iter_mut().for_each(|slice| slice.weight = WEIGHT);
        }
        self.timetable = timetable;
        self.sum_up();
    }

    pub(super) fn is_sound(&self) -> bool {
        let mut summed = self.clone();
        let fits = self.timetable.is_sound() && self.slices.len() == self.timetable.open_percent.len();
        fits && {
            summed.sum_up();
            summed == *self
        }
    }

    /// Returns the index of the slice that contains `at`, and the fraction of that slice that has passed, multiplied by
    /// the period's length in milliseconds.
    fn locate(&self, at: Timestamp) -> (usize, i128) {
        let Span { from, until } = self.timetable.period;
        let length = i128::from(until.since_ms(from));
        let count = self.slices.len();
        let scaled = i128::from(at.clamp(from, until).since_ms(from)) * count as i128;
        let index = ((scaled / length) as usize).min(count - 1);
        (index, scaled - index as i128 * length)
    }

    /// Returns the first instant of the slice `index`. If `index` is the number of slices, returns the end of the
    /// period.
    fn start_of(&self, index: usize) -> Timestamp {
        let Span { from, until } = self.timetable.period;
        let into = (until.since_ms(from) as u128 * index as u128).div_ceil(self.slices.len() as u128);
        from.plus_ms(into as i64)
    }

    /// Returns the weight that the plan has accumulated by `at`. The scale is arbitrary: the difference between two
    /// instants is proportional to the units planned between them. O(1).
    pub(super) fn height(&self, at: Timestamp) -> i128 {
        let Timetable { period, open, .. } = self.timetable;
        let (index, progress) = self.locate(at.clamp(open.from, open.until));
        let before = index.checked_sub(1).map_or(0, |earlier| self.slices[earlier].through);
        let rise = i128::from(self.slices[index].through - before);
        i128::from(before) + rise * progress / i128::from(period.until.since_ms(period.from))
    }

    /// Returns the plan's remaining weight, from an instant to the end of the period.
    pub(super) fn rest(&self, at: Timestamp) -> i128 {
        self.height(Timestamp::FOREVER) - self.height(at)
    }

    /// Records the pacing price during `span`, and the amount `used` at the span's end. O(slices in `span`).
    pub(super) fn book(&mut self, span: Span, worth: Worth, used: i64) {
        let first = self.locate(span.from).0;
        let last = self.locate(span.until).0;
        for index in first..=last {
            let from = span.from.max(self.start_of(index));
            let until = span.until.min(self.start_of(index + 1));
            let slice = &mut self.slices[index];
            let ms = until.since_ms(from).max(0).unsigned_abs();
            slice.booked_ms = slice.booked_ms.saturating_add(ms);
            slice.worth = super::blend(slice.worth, worth, ms, slice.booked_ms);
        }
        self.slices[last].used = self.slices[last].used.saturating_add(used);
    }

    /// Returns the start of the slice `back` slices before the one that contains `at`, and the amount used since then.
    pub(super) fn recent(&self, at: Timestamp, back: usize) -> (Timestamp, i64) {
        let first = self.locate(at).0.saturating_sub(back);
        (self.start_of(first), self.slices[first..].iter().fold(0, |sum, slice| slice.used.saturating_add(sum)))
    }

    /// Returns the end of each slice up to `now`, with the amount used after that end. The last slice ends at `now`.
    pub(super) fn history(&self, now: Timestamp) -> impl Iterator<Item = (Timestamp, i64)> {
        let mut later = self.recent(now, self.slices.len()).1;
        self.slices[..=self.locate(now).0].iter().enumerate().map(move |(index, slice)| {
            later = later.saturating_sub(slice.used);
            (self.start_of(index + 1).min(now), later)
        })
    }

    /// Returns the mean pacing price of the recorded slices within `span`, weighted by their shares of the plan.
    pub(super) fn mean_worth(&self, span: Span) -> Option<Worth> {
        let within = self.locate(span.from).0..=self.locate(span.until.plus_ms(-1)).0;
        let weighted = within.filter(|index| self.slices[*index].booked_ms > 0).map(|index| {
            let share = i128::from(self.slices[index].weight) * i128::from(self.timetable.open_percent[index]);
            (share, share * i128::from(self.slices[index].worth.0))
        });
        let (shares, sum) = weighted.fold((0, 0), |(shares, sum), (share, part)| (shares + share, sum + part));
        (shares > 0).then(|| Worth((sum / shares) as i64))
    }

    /// Returns the pacing plan for the next period, learned from this one, and the price to start with if any prices
    /// were recorded. The weight of each time slice moves toward the slice's actual share of usage, and rises if its
    /// price was above average. `watched` is the part of this period whose usage was recorded. O(slices).
    pub(super) fn learn(&self, next: Timetable, watched: Span, mean_score: Worth, limit: u64) -> (Plan, Option<Worth>) {
        let mean = self.mean_worth(self.timetable.period);
        if !next.learns || next.open_percent.len() != self.slices.len() {
            return (Plan::straight(next), mean);
        }

        let open = self.timetable.open;
        let whole = self.rest(self.timetable.open.from);
        let scale = i128::from(mean_score.0.max(1));
        let mut learned = self.clone();
        let mut raw = Vec::new();
        for (index, (slice, percent)) in self.slices.iter().zip(&self.timetable.open_percent).enumerate() {
            let from = self.start_of(index);
            let until = self.start_of(index + 1);
            if *percent == 0 || slice.booked_ms == 0 || !open.overlaps(&Span { from, until }) {
                continue;
            }
            let old = i128::from(slice.weight);
            let by_use = match watched.from.max(open.from) <= from && until <= watched.until.min(open.until) {
                true => {
                    i128::from(slice.used.max(0)).min(limit.into()) * whole
                        / (i128::from(*percent) * i128::from(limit.max(1)))
                }
                false => old,
            };
            let above_mean = i128::from(slice.worth.0) - i128::from(mean.unwrap_or(slice.worth).0);
            raw.push((
                index,
                (by_use + INERTIA * old) * (scale + GAIN * above_mean).clamp(scale / 2, scale * 2) / scale,
            ));
        }

        // The slices that learn keep their total weight. The others stay as they are.
        let before: i128 = raw.iter().map(|(index, _)| i128::from(self.slices[*index].weight)).sum();
        let after = raw.iter().map(|(_, weight)| weight).sum::<i128>().max(1);
        let count = raw.len() as i128;
        for (index, weight) in raw {
            let weight = ((EVEN_PARTS - 1) * weight * before / after + before / count) / EVEN_PARTS;
            learned.slices[index].weight = u32::try_from(weight.max(1)).unwrap_or(u32::MAX);
        }

        let weights = learned.slices.iter().map(|slice| slice.weight);
        (Plan::weighted(weights, next), learned.mean_worth(self.timetable.period))
    }
}
