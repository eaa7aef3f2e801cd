//! The behavioral metrics of one profile, stored so that each metric's window can be read at any time.
//!
//! A series holds the counts of one metric for one group. A lifetime window is one tally, and any other window
//! is a list of occurrences. A tally has a count, sum, minimum and maximum, so it serves every aggregation.
//! Sums are whole micro-units, so the order of events does not change them.

mod occurrences;

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::keys::{CategoryKey, ChannelKey, MetricKey, Micros, OfferKey};
use crate::model::metric::Aggregation;
use crate::primitives::counting::Window;
use crate::profile::ledger::record_keys::MetricVersion;
use crate::time::Timestamp;
use crate::value::Value;

pub use occurrences::Occurrences;

/// The group that a metric counts an occurrence in. All fields are `None` for a metric without `groupBy`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Group {
    /// The offer, if grouped by offer.
    pub offer: Option<OfferKey>,
    /// The offer's category, if grouped by category.
    pub category: Option<CategoryKey>,
    /// The channel, if grouped by channel.
    pub channel: Option<ChannelKey>,
    /// The value of an event property, if grouped by one.
    pub property: Option<Box<str>>,
}

/// The changes that a command makes to the customer's behavioral metrics, as planned by the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct MetricUpdates {
    /// The occurrences to count.
    pub feeds: Vec<Feed>,
    /// Metrics that were deleted from the catalog, and that the profile still has series of.
    pub deleted: Vec<MetricKey>,
}

/// An update of one metric by one event or outcome, with everything that `apply` needs to know about the metric.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Feed {
    /// The part of the command that triggers this metric update.
    pub trigger: Trigger,
    /// The key of the metric.
    pub metric: MetricKey,
    /// The version of the metric's definition. A new version restarts the count.
    pub generation: u32,
    /// The metric's group that is updated.
    pub group: Group,
    /// The number that is aggregated; 0 for a count.
    pub number: Micros,
    /// True if the number is the occurrence's `value`, which a refund lowers.
    pub is_value: bool,
    /// The window in which the metric keeps occurrences.
    pub window: Window,
}

impl Feed {
    pub(crate) fn version(&self) -> MetricVersion {
        (self.metric, self.generation)
    }

    /// Returns the metric, the version of its definition, and the group.
    pub(crate) fn series(&self) -> (MetricKey, u32, &Group) {
        (self.metric, self.generation, &self.group)
    }
}

/// The part of a command that triggers a metric update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Trigger {
    /// The metric is updated when the proposition with this rank gets an implied impression. In a `respond` call, the
    /// rank is 0.
    Impression(u16),
    /// The metric is updated when the outcome or event itself is counted.
    Itself,
}

/// The count, sum, minimum and maximum of a set of numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Tally {
    /// Number of values.
    pub count: u64,
    /// The sum of the values, in micro-units.
    pub sum: i128,
    /// The smallest value.
    pub least: Micros,
    /// The largest value.
    pub most: Micros,
    /// The smallest and the largest of the values that no later fact can change. The others are in the stored facts.
    pub settled: Option<(Micros, Micros)>,
}

/// Returns the smallest range that holds two ranges of values.
fn spanning(one: Option<(Micros, Micros)>, other: Option<(Micros, Micros)>) -> Option<(Micros, Micros)> {
    one.into_iter().chain(other).reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)))
}

impl Tally {
    /// Returns the tally of one number.
    pub fn of(number: Micros) -> Self {
        Tally { count: 1, sum: i128::from(number.0), least: number, most: number, settled: None }
    }

    fn settle(&mut self, number: Micros) {
        self.settled = spanning(self.settled, Some((number, number)));
    }

    /// Removes some of the numbers. Returns true if the minimum or the maximum may now be out of date.
    fn remove(&mut self, part: Tally) -> bool {
        self.count = self.count.saturating_sub(part.count);
        self.sum = self.sum.saturating_sub(part.sum);
        self.count > 0 && self.least != self.most && (part.least == self.least || part.most == self.most)
    }

    pub(crate) fn with(self, other: Tally) -> Self {
        Tally {
            count: self.count.saturating_add(other.count),
            sum: self.sum.saturating_add(other.sum),
            least: self.least.min(other.least),
            most: self.most.max(other.most),
            settled: spanning(self.settled, other.settled),
        }
    }
}

/// Returns the value of an aggregation over a tally. Means are rounded to the micro-unit, halves away from 0. Without a
/// tally, count and sum are 0 and everything else is null.
pub fn aggregate(aggregation: Aggregation, tally: Option<Tally>) -> Value {
    let units = |micros: i128| Value::Number(micros as f64 / 1e6);
    match (aggregation, tally) {
        (Aggregation::Count, tally) => Value::Number(tally.map_or(0, |tally| tally.count) as f64),
        (Aggregation::Sum, tally) => units(tally.map_or(0, |tally| tally.sum)),
        (Aggregation::Avg | Aggregation::Min | Aggregation::Max, None) => Value::Null,
        (Aggregation::Avg, Some(tally)) => {
            let count = i128::from(tally.count);
            let size = tally.sum.saturating_abs();
            let rounded = size / count + i128::from(size % count >= count - size % count);
            units(rounded * tally.sum.signum())
        }
        (Aggregation::Min, Some(tally)) => units(i128::from(tally.least.0)),
        (Aggregation::Max, Some(tally)) => units(i128::from(tally.most.0)),
    }
}

/// The stored values of one behavioral metric for one metric group.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Series {
    /// The key of the metric.
    pub metric: MetricKey,
    /// The group that the series counts.
    pub group: Group,
    /// The version of the metric's definition that was counted.
    pub generation: u32,
    /// The tallies, in the form that the metric's window needs.
    pub kept: Kept,
}

/// The tallies of a series, in the form that its window needs.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Kept {
    /// The lifetime tally.
    Ever(Tally),
    /// The numbers of a rolling or calendar window.
    Recent(Recent),
}

/// The numbers of a window with their times, so that it can be read in any time zone.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Recent {
    /// The milliseconds for which numbers are kept. The metric's window may be shorter.
    ms: i64,
    /// The single numbers.
    pub occurrences: Occurrences,
    /// The imported totals of several numbers.
    pub totals: Vec<(Timestamp, Tally)>,
}

impl Recent {
    /// Returns the tally of each number and each total, with its time.
    pub fn tallies(&self) -> impl Iterator<Item = (Timestamp, Tally)> {
        let single = self.occurrences.iter().map(|(at, number)| (at, Tally::of(number)));
        single.chain(self.totals.iter().copied())
    }

    fn add(&mut self, tally: Tally, at: Timestamp) {
        if tally.count == 1 {
            self.occurrences.insert((at, tally.least));
        } else {
            self.totals.insert(self.totals.partition_point(|(known, _)| *known <= at), (at, tally));
        }
    }

    fn remove(&mut self, tally: Tally, at: Timestamp) {
        if tally.count == 1 {
            self.occurrences.remove((at, tally.least));
        } else if let Some(place) = self.totals.iter().position(|known| *known == (at, tally)) {
            self.totals.remove(place);
        }
    }

    fn is_empty(&self) -> bool {
        self.occurrences.is_empty() && self.totals.is_empty()
    }

    /// Returns the latest time whose numbers are no longer kept at `now`.
    fn horizon(&self, now: Timestamp) -> Timestamp {
        now.plus_ms(self.ms.saturating_neg())
    }
}

impl Kept {
    /// Starts a series with a tally.
    fn of(window: Window, tally: Tally, at: Timestamp) -> Self {
        let Some(ms) = window.length_ms() else { return Kept::Ever(tally) };
        let mut recent = Recent { ms, ..Recent::default() };
        recent.add(tally, at);
        Kept::Recent(recent)
    }

    /// Adds a tally. Returns false if the series is for another kind of window.
    fn add(&mut self, window: Window, tally: Tally, at: Timestamp) -> bool {
        match (self, window.length_ms()) {
            (Kept::Ever(all), None) => *all = all.with(tally),
            (Kept::Recent(recent), Some(ms)) => {
                recent.ms = ms.min(recent.ms);
                recent.add(tally, at);
            }
            (Kept::Ever(_), Some(_)) | (Kept::Recent(_), None) => return false,
        }
        true
    }

    /// Adds the tallies of the same series from another profile.
    fn take_in(&mut self, other: Kept) {
        match (self, other) {
            (Kept::Ever(all), Kept::Ever(more)) => *all = all.with(more),
            (Kept::Recent(recent), Kept::Recent(more)) => {
                recent.ms = more.ms.min(recent.ms);
                recent.occurrences.take_in(&more.occurrences);
                more.totals.into_iter().for_each(|(at, tally)| recent.add(tally, at));
            }
            (Kept::Ever(_) | Kept::Recent(_), _) => {}
        }
    }

    /// Returns the tally of a lifetime window.
    fn tally_mut(&mut self) -> Option<&mut Tally> {
        match self {
            Kept::Ever(tally) => Some(tally),
            Kept::Recent(_) => None,
        }
    }

    /// Returns the tally of `window` at `now`.
    fn at(&self, window: Window, now: Timestamp) -> Option<Tally> {
        let recent = match self {
            Kept::Ever(all) => return Some(*all),
            Kept::Recent(recent) => recent,
        };
        let start = match window {
            Window::Lifetime => recent.horizon(now),
            Window::Calendar(span) => span.from.plus_ms(-1),
            Window::Rolling { ms } => now.plus_ms(ms.saturating_neg()),
        };

        let totals = recent.totals.iter().filter(|(at, _)| start < *at).map(|(_, tally)| *tally);
        totals.chain(recent.occurrences.tally_after(start)).reduce(Tally::with)
    }

    fn has_expired_part(&self, now: Timestamp) -> bool {
        let Kept::Recent(recent) = self else { return false };
        let oldest = recent.occurrences.iter().next().map(|(at, _)| at);
        oldest.into_iter().chain(recent.totals.first().map(|(at, _)| *at)).min() <= Some(recent.horizon(now))
    }

    /// Drops the tallies that have left the window. Returns false if none remain.
    fn lapse(&mut self, now: Timestamp) -> bool {
        let Kept::Recent(recent) = self else { return true };
        let horizon = recent.horizon(now);
        recent.occurrences.keep_after(horizon);
        recent.totals.retain(|(at, _)| horizon < *at);
        !recent.is_empty()
    }

    fn is_sound(&self) -> bool {
        match self {
            Kept::Ever(all) => all.count > 0,
            Kept::Recent(recent) => recent.totals.iter().all(|(_, tally)| tally.count > 0),
        }
    }
}

/// All series of a profile, sorted by metric and group. A clone shares them.
#[derive(Clone, Debug, Default)]
pub struct Metrics(Option<Arc<Vec<Series>>>);

impl PartialEq for Metrics {
    fn eq(&self, other: &Self) -> bool {
        self.series() == other.series()
    }
}

impl Encode for Metrics {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.series().encode(encoder)
    }
}

impl<C> Decode<C> for Metrics {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let series = Vec::<Series>::decode(decoder)?;
        let is_sound = series.iter().all(|series| series.kept.is_sound())
            && series.windows(2).all(|pair| key(&pair[0]) < key(&pair[1]));
        let shared = (!series.is_empty()).then(|| Arc::new(series));
        if is_sound { Ok(Metrics(shared)) } else { Err(DecodeError::Other("inconsistent metric series")) }
    }
}
bincode::impl_borrow_decode!(Metrics);

impl Metrics {
    /// Returns all series, sorted by metric and group.
    pub fn series(&self) -> &[Series] {
        self.0.as_ref().map_or(&[], |series| series.as_slice())
    }

    fn series_mut(&mut self) -> &mut Vec<Series> {
        Arc::make_mut(self.0.get_or_insert_default())
    }

    /// Returns the tally of one group of `metric`, over the metric's window at `now`. Returns `None` if nothing was
    /// counted in the window under this version (`generation`) of the metric's definition. O(log series + chunks).
    /// `window` may be shorter than the time that the series keeps.
    pub fn tally(
        &self,
        metric: MetricKey,
        generation: u32,
        group: &GroupRef<'_>,
        now: Timestamp,
        window: Window,
    ) -> Option<Tally> {
        let place = self
            .series()
            .binary_search_by(|series| (series.metric, GroupRef::of(&series.group)).cmp(&(metric, *group)));
        let series = &self.series()[place.ok()?];
        (series.generation == generation).then(|| series.kept.at(window, now)).flatten()
    }

    /// Adds one event or outcome to the stored values (series) of the metric and group that `feed` names. Ignores an
    /// update for an outdated version of the metric. `now` can be any time in the metric's window. O(series + chunks).
    pub(crate) fn feed(&mut self, feed: &Feed, now: Timestamp) {
        let mut tally = Tally::of(feed.number);
        tally.settle(feed.number);
        self.add(feed, tally, now);
    }

    /// Like [`Metrics::feed`], for an occurrence that a later fact may change, such as that of an order.
    pub(crate) fn feed_unsettled(&mut self, feed: &Feed, now: Timestamp) {
        self.add(feed, Tally::of(feed.number), now);
    }

    /// Adds a tally to the series that `feed` names.
    pub(crate) fn add(&mut self, feed: &Feed, tally: Tally, now: Timestamp) {
        if !self.adopt_generation(feed.metric, feed.generation) {
            return;
        }
        match self.series().binary_search_by(|series| key(series).cmp(&(feed.metric, &feed.group))) {
            Ok(place) => {
                let series = &mut self.series_mut()[place];
                if !series.kept.add(feed.window, tally, now) {
                    series.kept = Kept::of(feed.window, tally, now);
                }
            }
            Err(place) => {
                let Feed { metric, generation, ref group, window, .. } = *feed;
                let kept = Kept::of(window, tally, now);
                self.series_mut().insert(place, Series { metric, group: group.clone(), generation, kept });
            }
        }
    }

    /// Returns the place of the series that `feed` names.
    fn find(&self, feed: &Feed) -> Option<usize> {
        let place = self.series().binary_search_by(|series| key(series).cmp(&(feed.metric, &feed.group))).ok()?;
        (self.series()[place].generation == feed.generation).then_some(place)
    }

    /// Notes that an occurrence can no longer change.
    pub(crate) fn settle(&mut self, feed: &Feed) {
        if let Some(place) = self.find(feed)
            && let Some(tally) = self.series_mut()[place].kept.tally_mut()
        {
            tally.settle(feed.number);
        }
    }

    /// Drops the series that were counted under earlier versions (generations) of the metric's definition. Returns
    /// false, and drops nothing, if a series has a later version.
    fn adopt_generation(&mut self, metric: MetricKey, generation: u32) -> bool {
        let is_outdated = self.series().iter().any(|series| series.metric == metric && series.generation > generation);
        if !is_outdated {
            self.series_mut().retain(|series| series.metric != metric || series.generation == generation);
        }
        !is_outdated
    }

    /// Undoes a [`Metrics::feed`] at time `at`, which must still be in the window. Returns true if the series'
    /// minimum or maximum may now be out of date. O(series + chunks).
    pub(crate) fn retract(&mut self, feed: &Feed, at: Timestamp) -> bool {
        self.subtract(feed, Tally::of(feed.number), at)
    }

    /// Like [`Metrics::retract`], for a [`Metrics::add`].
    pub(crate) fn subtract(&mut self, feed: &Feed, part: Tally, at: Timestamp) -> bool {
        let Some(place) = self.find(feed) else { return false };

        let (has_lost_extreme, is_empty) = match &mut self.series_mut()[place].kept {
            Kept::Ever(tally) => (tally.remove(part), tally.count == 0),
            Kept::Recent(recent) => {
                recent.remove(part, at);
                (false, recent.is_empty())
            }
        };

        if is_empty {
            self.series_mut().remove(place);
        }
        has_lost_extreme
    }

    /// Computes all minimums and maximums again, from the settled values and the occurrences of all stored orders.
    pub(crate) fn restore_extremes(&mut self, of_orders: impl Iterator<Item = Feed>) {
        let mut ranges = BTreeMap::new();
        for feed in of_orders {
            let Some(place) = self.find(&feed) else { continue };
            let range = ranges.entry(place).or_default();
            *range = spanning(*range, Some((feed.number, feed.number)));
        }

        for (place, series) in self.series_mut().iter_mut().enumerate() {
            let Some(tally) = series.kept.tally_mut() else { continue };
            let of_orders = ranges.get(&place).copied().flatten();
            if let Some(range) = spanning(tally.settled, of_orders) {
                (tally.least, tally.most) = range;
            }
        }
    }

    /// Adds the series of another profile of the same person. Their expired tallies must already be removed.
    pub(crate) fn take_in(&mut self, other: Metrics) {
        for series in other.series().iter().cloned() {
            if !self.adopt_generation(series.metric, series.generation) {
                continue;
            }
            match self.series().binary_search_by(|known| key(known).cmp(&key(&series))) {
                Ok(place) => self.series_mut()[place].kept.take_in(series.kept),
                Err(place) => self.series_mut().insert(place, series),
            }
        }
    }

    /// Returns the values at `now` of the series that `is_wanted` selects. Each is copied as a series with one tally
    /// that never expires.
    pub(crate) fn frozen(
        &self,
        now: Timestamp,
        window_of: impl Fn(MetricKey) -> Option<Window>,
        is_wanted: impl Fn(&Series) -> bool,
    ) -> Vec<Series> {
        let freeze = |series: &Series| {
            let tally = series.kept.at(window_of(series.metric)?, now)?;
            Some(Series { kept: Kept::Ever(tally), group: series.group.clone(), ..*series })
        };
        self.series().iter().filter(|series| is_wanted(series)).filter_map(freeze).collect()
    }

    /// Resets the behavioral metrics in `metrics` to the earlier values in `frozen`, which [`Metrics::frozen`]
    /// returned. Other metrics keep their values.
    pub(crate) fn rewind(&mut self, metrics: &[MetricKey], frozen: &[Series]) {
        self.forget(metrics);
        self.series_mut().extend(frozen.iter().filter(|series| metrics.contains(&series.metric)).cloned());
        self.series_mut().sort_by(|left, right| key(left).cmp(&key(right)));
    }

    /// Drops the series of deleted metrics.
    pub(crate) fn forget(&mut self, gone: &[MetricKey]) {
        if !gone.is_empty() {
            self.series_mut().retain(|series| !gone.contains(&series.metric));
        }
    }

    /// Drops the tallies that have left their windows.
    pub(crate) fn lapse(&mut self, now: Timestamp) {
        if self.series().iter().any(|series| series.kept.has_expired_part(now)) {
            self.series_mut().retain_mut(|series| series.kept.lapse(now));
        }
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.0.take_if(|series| series.is_empty());
        if let Some(series) = self.0.as_mut().and_then(Arc::get_mut) {
            series.shrink_to_fit();
        }
    }

    /// Returns an upper bound on the decoded size of all series, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let beyond = |series: &Series| {
            let occurrences = match &series.kept {
                Kept::Ever(_) => 0,
                Kept::Recent(recent) => recent.occurrences.weight() + size_of_val(&*recent.totals),
            };
            occurrences + series.group.property.as_ref().map_or(0, |name| name.len())
        };
        size_of_val(self.series()) + self.series().iter().map(beyond).sum::<usize>()
    }
}

fn key(series: &Series) -> (MetricKey, &Group) {
    (series.metric, &series.group)
}

/// A borrowed [`Group`], for lookups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupRef<'a> {
    /// The offer, if grouped by offer.
    pub offer: Option<OfferKey>,
    /// The offer's category, if grouped by category.
    pub category: Option<CategoryKey>,
    /// The channel, if grouped by channel.
    pub channel: Option<ChannelKey>,
    /// The value of an event property, if grouped by one.
    pub property: Option<&'a str>,
}

impl<'a> GroupRef<'a> {
    /// Borrows `group` as a lookup key, without copying its property value.
    pub fn of(group: &'a Group) -> Self {
        let Group { offer, category, channel, property } = group;
        GroupRef { offer: *offer, category: *category, channel: *channel, property: property.as_deref() }
    }
}
