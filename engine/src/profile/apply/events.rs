//! Records customer events, and updates behavioral metrics for events, outcomes and impressions.

use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Outcome, Refusal, Responded};
use crate::profile::command::Event;
use crate::profile::ledger::event_log::EventFact;
use crate::profile::state::Profile;
use crate::profile::state::metrics::{MetricUpdates, Trigger};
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
            Some(order) if self.repeats_erased_order(&profile, order)? => {}
            Some(order) => {
                self.check_order_is_own(&id, &profile, order)?;
                let fact = order.fact(self.trust.into(), at, None, &event.metrics.feeds);
                let recorded = self.record_fact(&id, &mut profile, order, &fact, Default::default())?;
                profile.interactions.get_or_insert_default().metrics.forget(&event.metrics.deleted);

                answer = recorded.answer;
                self.log_outcomes(&id, recorded.records, answer);
            }
            None => {
                let fact = |body| EventFact::new(self.trust.into(), at, body, &event.metrics.feeds, at);
                if let Some(fact) = event.body.as_ref().and_then(fact) {
                    profile.interactions.get_or_insert_default().events.push(&fact);
                }
                profile.update_metrics(&event.metrics, Trigger::Itself, at);
            }
        }
        self.keep_answer(KeyKind::Event, &id, &event.idempotency, answer);
        self.store_profile(id, profile);
        Ok(Outcome::Responded(answer))
    }
}

impl Profile {
    /// Applies the metric updates with this `trigger`, and drops deleted metrics.
    pub(crate) fn update_metrics(&mut self, updates: &MetricUpdates, trigger: Trigger, now: Timestamp) {
        if updates.feeds.is_empty() && updates.deleted.is_empty() {
            return;
        }

        let metrics = &mut self.interactions.get_or_insert_default().metrics;
        metrics.forget(&updates.deleted);
        for feed in updates.feeds.iter().filter(|feed| feed.trigger == trigger) {
            metrics.feed(feed, now);
        }
    }
}
