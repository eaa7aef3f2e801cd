//! Records customer events, and updates behavioral metrics for events, outcomes and impressions.

use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Outcome, Refusal, Responded};
use crate::profile::command::Event;
use crate::profile::command::trust::Trust;
use crate::profile::state::metrics::{Feed, MetricUpdates, Trigger};
use crate::profile::state::orders::{Counter, Entry, Order};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::KeyKind;
use crate::time::Timestamp;

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn record_event(&mut self, event: &Event) -> Result<Outcome, Refusal> {
        let id = ProfileId { tenant: event.tenant.clone(), customer: event.customer.clone() };
        if let Some(first) = self.first_answer(KeyKind::Event, &id, &event.idempotency)? {
            return Ok(Outcome::Responded(first));
        }
        let mut profile = self.open_active(&id)?;
        let mut answer = Responded::default();
        let at = event.at.map_or(self.now(), |at| at.min(self.now()));
        match event.order.as_deref() {
            Some(order @ Order { refund: Some(refund), .. }) => {
                let history = profile.interactions.get_or_insert_default();
                answer = self.refund(&id, history, (order, refund), &event.metrics.feeds, None)?.answer;
            }
            Some(order) => {
                let record = profile.interactions.get_or_insert_default().orders.open(order, self.now());
                record.is_confirmed |= self.trust == Trust::Key;
                profile.update_metrics(&event.metrics, Trigger::Itself, Some(order), at);
            }
            None => profile.update_metrics(&event.metrics, Trigger::Itself, None, at),
        }
        self.keep_answer(KeyKind::Event, &id, &event.idempotency, answer);
        self.store_profile(id, profile);
        Ok(Outcome::Responded(answer))
    }
}

impl Profile {
    /// Applies the metric updates with this `trigger`, and drops deleted metrics. Each metric counts an `order` once,
    /// with its largest value.
    pub(crate) fn update_metrics(
        &mut self,
        updates: &MetricUpdates,
        trigger: Trigger,
        order: Option<&Order>,
        now: Timestamp,
    ) {
        if updates.feeds.is_empty() && updates.deleted.is_empty() {
            return;
        }
        let InteractionHistory { metrics, orders, .. } = &mut **self.interactions.get_or_insert_default();
        metrics.forget(&updates.deleted);
        let mut record = order.map(|order| orders.open(order, now));
        for feed in updates.feeds.iter().filter(|feed| feed.trigger == trigger) {
            let Some(record) = &mut record else {
                metrics.feed(feed, now);
                continue;
            };
            let entry = Entry { counter: feed.counter(), source: None, at: now, value: feed.number };
            if let Some(net) = record.count_once(entry) {
                metrics.feed(&Feed { number: net, ..feed.clone() }, now);
            } else if let Some((at, more)) = record.raise(&entry)
                && let Some(tally) = metrics.tally_at((feed.metric, feed.generation, feed.group.digest()), at, now)
            {
                tally.raise(more, feed.number);
            }
        }
    }
}

impl Feed {
    /// Returns the counter that identifies this metric and group in an order's record.
    pub(crate) fn counter(&self) -> Counter {
        Counter::Metric {
            metric: self.metric,
            generation: self.generation,
            group: self.group.digest(),
            is_value: self.is_value,
        }
    }
}
