//! Pacing: it adjusts the worth of one unit of a budget, so that the units go to the best customers of the period
//! (docs/reference/pacing.md).
//!
//! The worth is the dual variable of the budget, and [`Pacer::step`] is a step of dual descent (Balseiro, Lu and
//! Mirrokni, 2020). The worth rises while the account runs ahead of its plan, and falls while it lags.
//! All state is in integers.

mod outlook;
mod plan;
#[cfg(test)]
mod tests;

use bincode::{Decode, Encode};

pub use self::outlook::{Outlook, Verdict};
use self::plan::Plan;
pub use self::plan::Timetable;
use crate::budget::worth::{Quote, Scored, Worth};
use crate::time::{DAY_MS, Span, Timestamp};

/// One unit, in the fixed-point scale that a pacing step uses.
const UNIT: i128 = 1 << 16;
/// Minimum planned amount, in [`UNIT`] parts, before an idle account takes a pacing step. Less would round to zero.
const DUE_MIN: i128 = UNIT / 16;
/// Lower bound on the number of units of a burst that one pacing step may take into account.
const BURST_UNITS: i128 = 4;
/// Approximate number of recent units that the moving average of scores covers.
const MEAN_UNITS: u64 = 64;
/// Outlier bound: a score counts as at most this multiple of the mean. A score this many times lower halves the mean.
const OUTLIER_FACTOR: i64 = 16;
/// Shards get a new quote when the pacing price has moved by the mean score divided by this number.
const QUOTE_STEPS: i64 = 64;

/// An account's limit and the cost of one action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Size {
    /// The limit, in units or micro-units of money.
    pub limit: u64,
    /// The amount that one action takes, at least 1.
    pub unit: u64,
}

impl Size {
    /// Returns the square root of the number of actions, at least 1.
    fn root(self) -> u64 {
        (self.limit / self.unit).isqrt().max(1)
    }
}

/// The amount that an account had used at a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Mark {
    at: Timestamp,
    used: u64,
}

/// The pacing state of one account.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Pacer {
    size: Size,
    plan: Plan,
    /// Time and usage at the start of pacing, or at its last edit. The plan spreads the amount that was left then.
    began: Mark,
    /// Time and usage at the last pacing step.
    stepped: Mark,
    /// The reserved and spent amount, by the shards' last reports.
    used: u64,
    /// The time at which the last unit was used, while none is left.
    used_up_at: Option<Timestamp>,
    worth: Worth,
    /// The mean score of recent units, before pacing. Each change of the pacing price is proportional to this mean.
    mean_score: Worth,
    /// The number of units in `mean_score`, up to [`MEAN_UNITS`].
    mean_units: u64,
    quote: Quote,
    /// The start of the day to which [`Quote::morning`] applies.
    morning_at: Timestamp,
    /// The span from the start of pacing to the end of that day, which has no morning price. Empty in later periods.
    first_day: Span,
    /// True if the previous period had no scores yet when this period was opened, so that learning must be repeated.
    is_provisional: bool,
}

/// Moves a mean by `part / whole` of the way to `value`.
fn blend(mean: Worth, value: Worth, part: u64, whole: u64) -> Worth {
    let whole = i128::from(whole.max(part).max(1));
    let mean = i128::from(mean.0);
    let value = i128::from(value.0);
    Worth(((mean * (whole - i128::from(part)) + value * i128::from(part)) / whole) as i64)
}

impl Pacer {
    /// Creates a pacer with a price of 0 and an even plan. `used` is the amount already used. The timetable must be
    /// valid.
    pub fn new(size: Size, timetable: Timetable, used: u64, now: Timestamp) -> Self {
        let began = Mark { at: now.max(timetable.period.from), used };
        let morning_at = day_start(timetable.period, began.at);
        Pacer {
            size,
            morning_at,
            began,
            stepped: began,
            used,
            used_up_at: None,
            worth: Worth::ZERO,
            mean_score: Worth::ZERO,
            mean_units: 0,
            quote: Quote::default(),
            is_provisional: false,
            first_day: Span { from: began.at, until: morning_at.plus_ms(DAY_MS).min(timetable.period.until) },
            plan: Plan::straight(timetable),
        }
    }

    /// Returns the pacer of the next period, with what this one has learned by `now`. O(slices).
    #[must_use]
    pub fn successor(&self, size: Size, timetable: Timetable, now: Timestamp) -> Self {
        let mut books = self.plan.clone();
        // The rest of the period is expected to be like the present.
        books.book(Span { from: self.stepped.at, until: Timestamp::FOREVER }, self.worth, 0);
        let watched = Span { from: self.began.at, until: now };
        let (plan, worth) = books.learn(timetable.clone(), watched, self.mean_score, self.size.limit);
        let worth = worth.unwrap_or(self.worth);
        Pacer {
            plan,
            worth,
            mean_score: self.mean_score,
            is_provisional: self.mean_score == Worth::ZERO && now < timetable.period.from,
            quote: Quote { number: 0, worth, morning: worth },
            first_day: Span { from: timetable.period.from, until: timetable.period.from },
            ..Pacer::new(size, timetable, 0, now)
        }
    }

    /// Returns this pacer with `used` as the amount already used at its start.
    #[must_use]
    pub(crate) fn having_used(self, used: u64) -> Self {
        let began = Mark { used, ..self.began };
        Pacer { began, stepped: began, used, ..self }
    }

    /// Returns true if this pacer is provisional and its period has begun, so that [`Pacer::successor`] must rebuild
    /// it.
    pub(crate) fn must_learn_again(&self, now: Timestamp) -> bool {
        self.is_provisional && self.plan.timetable.period.contains(now)
    }

    /// Returns the time of the last step.
    pub(crate) fn stepped_at(&self) -> Timestamp {
        self.stepped.at
    }

    /// Applies an edit. If the size or the timetable has changed, the plan restarts with the remaining amount.
    /// The timetable must be valid.
    pub fn follow(&mut self, size: Size, timetable: &Timetable, now: Timestamp) {
        if (size, timetable) != (self.size, &self.plan.timetable) {
            self.size = size;
            self.began = Mark { at: now.max(timetable.period.from), used: self.used };
            self.stepped = self.began;
            self.plan.follow(timetable.clone());
            self.note_used(self.used, now);
        }
    }

    /// Returns true if the pacer's state is consistent. Used to validate decoded bytes.
    pub fn is_sound(&self) -> bool {
        self.size.unit > 0 && self.plan.is_sound()
    }

    /// Returns the pacing price that shards must apply.
    pub fn quote(&self) -> Quote {
        self.quote
    }

    /// Returns the times at which the account can be spent.
    pub fn timetable(&self) -> &Timetable {
        &self.plan.timetable
    }

    /// Returns true if pacing began during `day`, so that the day had no pacing price at its start.
    pub fn began_in(&self, day: Span) -> bool {
        self.first_day.from < self.first_day.until && self.first_day.overlaps(&day)
    }

    /// Records the amount that all shards have reserved or spent.
    /// The quote changes at once if the account reaches its maximum lead over the plan, or falls back from it.
    pub fn note_used(&mut self, used: u64, now: Timestamp) {
        self.used = used;
        let is_used_up = used.saturating_add(self.size.unit) > self.size.limit;
        self.used_up_at = is_used_up.then(|| self.used_up_at.unwrap_or(now));
        if self.is_held(now) != (self.quote.worth == Worth::HELD) {
            self.update_quote(self.quote.morning, now);
        }
    }

    /// Updates the quote if the price has moved enough, or sets it to [`Worth::HELD`] if the account is too far ahead
    /// of its plan. Returns true if the quote has changed.
    fn update_quote(&mut self, morning: Worth, now: Timestamp) -> bool {
        let has_moved = self.worth.0.abs_diff(self.quote.worth.0) >= (self.mean_score.0 / QUOTE_STEPS).unsigned_abs();
        let worth = match self.is_held(now) {
            true => Worth::HELD,
            false if has_moved || self.worth == Worth::ZERO => self.worth,
            false => self.quote.worth,
        };
        let has_changed = (worth, morning) != (self.quote.worth, self.quote.morning);
        self.quote = Quote { number: self.quote.number.saturating_add(has_changed.into()), worth, morning };
        has_changed
    }

    /// Notes the scores of the units that one shard has taken between two reports. A late report changes nothing.
    pub fn note_scores(&mut self, before: Scored, after: Scored) {
        let units = after.units.saturating_sub(before.units);
        let Some(mean) = after.sum.checked_sub(before.sum).and_then(|sum| sum.checked_div(units.into())) else {
            return;
        };
        self.mean_units = self.mean_units.saturating_add(units).min(MEAN_UNITS);
        let mean = Worth(mean.clamp(0, i64::MAX.into()) as i64);
        self.mean_score = match self.mean_score.0 {
            0 => mean,
            // The scale of scores has fallen, or outliers have raised the mean.
            known if mean.0 < known / OUTLIER_FACTOR => Worth(known / 2),
            known => {
                blend(self.mean_score, mean.min(Worth(known.saturating_mul(OUTLIER_FACTOR))), units, self.mean_units)
            }
        };
    }

    /// Returns true if [`Pacer::step`] has work at `now`. O(1).
    pub fn needs_step(&self, now: Timestamp) -> bool {
        let period = self.plan.timetable.period;
        period.contains(now)
            && now > self.stepped.at
            && (self.used != self.stepped.used
                || self.worth > Worth::ZERO && self.due(now) >= DUE_MIN
                || self.quote.worth == Worth::HELD && !self.is_held(now)
                || self.is_new_day(now))
    }

    /// Returns true if a new day of the period has begun. The extra hour of a 25-hour day is not a new day.
    fn is_new_day(&self, now: Timestamp) -> bool {
        let start = day_start(self.plan.timetable.period, now);
        start > self.morning_at && self.plan.timetable.period.until.since_ms(start) > DAY_MS / 2
    }

    /// Returns the units that the plan allows since the last step, in [`UNIT`] parts: `left × Δplan / rest of the plan`.
    fn due(&self, now: Timestamp) -> i128 {
        let left = i128::from(self.size.limit.saturating_sub(self.stepped.used) / self.size.unit) * UNIT;
        let rest = self.plan.rest(self.stepped.at);
        (left * (rest - self.plan.rest(now))).checked_div(rest).unwrap_or(0)
    }

    /// Moves the price by `mean score / (2 √budget)` for each unit off plan. Returns true if the quote has changed.
    pub fn step(&mut self, now: Timestamp) -> bool {
        if !self.needs_step(now) {
            return false;
        }

        let root = i128::from(self.size.root());
        let amount = i128::from(self.used) - i128::from(self.stepped.used);
        let units = amount * UNIT / i128::from(self.size.unit);
        let max_ahead = (root * UNIT / 8).max(BURST_UNITS * UNIT);
        // Use that is held at the lead says nothing of the demand, except that it is too high.
        let ahead = match amount > 0 && self.worth < self.mean_score && self.is_at_its_lead(now) {
            true => max_ahead,
            // Returned units count in full. Otherwise reserving slowly and releasing at once would drive the worth up for nothing.
            false => (units.max(0) - self.due(now)).clamp(-max_ahead, max_ahead) + units.min(0),
        };
        let change = i128::from(self.mean_score.0).saturating_mul(ahead).div_euclid(2 * root * UNIT);

        let amount = amount.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        self.plan.book(Span { from: self.stepped.at, until: now }, self.worth, amount);
        // Units that pay no worth, as those of a holdout, would drive it up without end.
        let highest = self.mean_score.plus(self.mean_score).max(self.worth);
        self.worth = Worth((i128::from(self.worth.0) + change).clamp(0, highest.0.max(0).into()) as i64);
        self.stepped = Mark { at: now, used: self.used };

        let mut morning = self.quote.morning;
        if self.is_new_day(now) {
            self.morning_at = day_start(self.plan.timetable.period, now);
            let yesterday = Span { from: self.morning_at.plus_ms(-DAY_MS), until: self.morning_at };
            morning = self.plan.mean_worth(yesterday).unwrap_or(self.worth);
        }
        self.update_quote(morning, now)
    }

    /// Returns the amount that the plan keeps for the time after `now`.
    fn planned_for_later(&self, now: Timestamp) -> u64 {
        let amount = i128::from(self.size.limit.saturating_sub(self.began.used));
        let whole = self.plan.rest(self.began.at);
        (amount * self.plan.rest(now.max(self.began.at))).checked_div(whole).unwrap_or(0) as u64
    }

    /// Returns the amount that may not be used yet.
    fn held_back(&self, now: Timestamp) -> u64 {
        let later = self.planned_for_later(now);
        let root = self.size.root().saturating_mul(self.size.unit);
        if self.plan.timetable.is_even {
            later.saturating_sub(root.max(self.size.limit / 48))
        } else {
            (later - later / 4).saturating_sub(root.saturating_mul(2))
        }
    }

    /// Returns the amount that may still be used at `now`. This bounds a burst of traffic before the price has risen.
    pub fn allowance(&self, now: Timestamp) -> u64 {
        self.size.limit.saturating_sub(self.used).saturating_sub(self.held_back(now))
    }

    /// Returns true if units are left, but none may be used yet.
    fn is_held(&self, now: Timestamp) -> bool {
        self.used_up_at.is_none() && self.allowance(now) < self.size.unit && self.held_back(now) > 0
    }

    fn is_at_its_lead(&self, now: Timestamp) -> bool {
        self.held_back(now) > 0 && self.allowance(now) / self.size.unit <= self.size.root() / 4
    }
}

/// Returns the start of the 24-hour interval that contains `at`, counting intervals from the start of `period`.
fn day_start(period: Span, at: Timestamp) -> Timestamp {
    at.plus_ms(-at.since_ms(period.from).rem_euclid(DAY_MS))
}
