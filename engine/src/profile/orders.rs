//! Orders that were counted. A confirmation page that is opened twice reports one order twice, under two idempotency keys.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::catalog::TenantCatalog;
use crate::codec::encode;
use crate::keys::{MetricKey, Micros, OfferKey, OutcomeKey};
use crate::profile::experiments::ExperimentId;
use crate::profile::metrics::Group;
use crate::time::{DAY_MS, Timestamp};

/// An order, or in a profile the mark that one counter has counted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Order {
    /// XXH3-64 of the `orderId`; in a mark, of the counter too.
    pub hash: u64,
    /// The end of the outcome window.
    pub until: Timestamp,
}

/// A place where an order counts once.
#[derive(Encode)]
pub(crate) enum Counter<'a> {
    /// Caps and evidence of an offer.
    Offer(OfferKey, OutcomeKey),
    /// Revenue of an experiment.
    Experiment(ExperimentId, OutcomeKey),
    /// One group of a metric.
    Metric(MetricKey, &'a Group),
}

impl Order {
    /// The order `id`, reported at `now`. A negative `value` is a refund: each amount counts as another order.
    pub(crate) fn new(catalog: &TenantCatalog, id: &str, value: Option<Micros>, now: Timestamp) -> Self {
        let until = now.plus_ms(i64::from(catalog.settings().outcome_window_days) * DAY_MS);
        let refund = value.map_or(0, |value| value.0.min(0).unsigned_abs());
        Order { hash: xxh3_64_with_seed(id.as_bytes(), refund), until }
    }

    /// Marks the order as counted by `counter`. Returns false if it was already. O(marks).
    pub(crate) fn count_once(self, counter: &Counter<'_>, marks: &mut Vec<Order>) -> bool {
        let hash = xxh3_64_with_seed(&encode(counter), self.hash);
        let is_new = !marks.iter().any(|mark| mark.hash == hash);
        if is_new {
            marks.push(Order { hash, ..self });
        }
        is_new
    }
}
