//! Compiled behavioral metrics, and their values for a customer and an offer. A request computes only the metrics
//! that compiled expressions read.

use std::sync::Arc;

use crate::catalog::TenantCatalog;
use crate::catalog::caps::effective_window;
use crate::keys::{CategoryKey, ChannelKey, MetricKey, OfferKey};
use crate::model::metric::{Aggregation, Dimension};
use crate::model::offer::{CapPer, CapWindow};
use crate::model::{Entity, metric::BehavioralMetric};
use crate::primitives::counting::{Window, cap_window};
use crate::profile::state::Profile;
use crate::profile::state::metrics::{GroupRef, aggregate};
use crate::profile::state::view::Instant;
use crate::time::CalendarFrame;
use crate::value::Value;

/// A behavioral metric that is not archived.
#[derive(Clone, Debug)]
pub struct Metric {
    pub(crate) key: MetricKey,
    per: CapPer,
    window: CapWindow,
    generation: u32,
    aggregation: Aggregation,
    by_offer: bool,
    by_category: bool,
    by_channel: bool,
}

impl Metric {
    /// Returns the metric's window. `frame` gives the customer's current day, week and month.
    pub(crate) fn window_in(&self, frame: &CalendarFrame) -> Window {
        cap_window(self.per, self.window, frame)
    }
}

/// A reference from a compiled expression to a metric, or to one group of a metric.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reading {
    /// The key of the metric.
    pub metric: MetricKey,
    /// The property value that selects the group, if the metric is grouped by a property.
    pub property: Option<Arc<str>>,
}

/// Compiles the metrics of a catalog that are not archived, sorted by key.
pub(crate) fn compile(catalog: &TenantCatalog) -> Box<[Metric]> {
    let compile = |row: &Arc<Entity<MetricKey, BehavioralMetric>>| {
        let by = |dimension: &Dimension| row.body.group_by.contains(dimension);
        Metric {
            key: row.key,
            per: row.body.per,
            window: effective_window(row.body.per, row.body.window),
            generation: row.body.generation,
            aggregation: row.body.aggregation,
            by_offer: by(&Dimension::Offer),
            by_category: by(&Dimension::Category),
            by_channel: by(&Dimension::Channel),
        }
    };
    catalog.metrics().iter().filter(|row| row.body.is_counting()).map(compile).collect()
}

/// Returns the metrics that count impressions and nothing else.
pub(crate) fn of_impressions(catalog: &TenantCatalog) -> Vec<MetricKey> {
    catalog.metrics().iter().filter(|row| row.body.counts_only_impressions()).map(|row| row.key).collect()
}

/// The context in which a request reads metrics, including the profile and the time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measures<'a> {
    pub(crate) metrics: &'a [Metric],
    pub(crate) profile: Option<&'a Profile>,
    /// The metrics that may be read from the profile; `None` allows all. Other metrics read as for a new customer.
    pub(crate) readable: Option<&'a [MetricKey]>,
    pub(crate) channel: Option<ChannelKey>,
    /// The time of the request, with the customer's calendar; `None` only without a profile.
    pub(crate) at: Option<&'a Instant>,
}

impl Measures<'_> {
    /// Returns true if the request may not read `metric` from the profile.
    pub(crate) fn hides(&self, metric: MetricKey) -> bool {
        self.readable.is_some_and(|keys| !keys.contains(&metric))
    }

    /// Returns the value of a metric for the offer `candidate`, or null if the metric is archived.
    /// O(log metrics + log series + chunks).
    pub(crate) fn value(&self, reading: &Reading, candidate: Option<(OfferKey, Option<CategoryKey>)>) -> Value {
        let Ok(place) = self.metrics.binary_search_by_key(&reading.metric, |metric| metric.key) else {
            return Value::Null;
        };
        let metric = &self.metrics[place];
        let group = GroupRef {
            offer: candidate.map(|(offer, _)| offer).filter(|_| metric.by_offer),
            category: candidate.and_then(|(_, category)| category).filter(|_| metric.by_category),
            channel: self.channel.filter(|_| metric.by_channel),
            property: reading.property.as_deref(),
        };
        // Nothing is counted under no category or no channel.
        let known = self.profile.and_then(Profile::metrics).filter(|_| !self.hides(metric.key));
        let tally = known.zip(self.at).and_then(|(known, at)| {
            known.tally(metric.key, metric.generation, &group, at.now, metric.window_in(&at.frame))
        });
        aggregate(metric.aggregation, tally)
    }
}
