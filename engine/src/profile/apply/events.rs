//! Records customer events, and updates behavioral metrics for events, outcomes and impressions.

use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Outcome, Refusal, Responded};
use crate::profile::command::Event;
use crate::profile::command::trust::Trust;
use crate::profile::ledger::event_log::EventFact;
use crate::profile::ledger::facts::Order;
use crate::profile::ledger::record_keys::{KeyedCall, Mark, OrderRole};
use crate::profile::packed::timed_log::Timed;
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
        if let Some(key) = event.record_key {
            profile.check_backdated_call(key, event.order.as_deref(), at, self.now())?;
        }

        match event.order.as_deref() {
            Some(order) if self.repeats_erased_order(&profile, order)? => {}
            Some(order) => answer = self.record_order_event(&id, &mut profile, (event, order), at)?,
            None if profile.has_forgotten_line(event.record_key, at, self.trust) => answer.duplicate = true,
            None => self.record_plain_event(&mut profile, event, at)?,
        }
        self.keep_answer(KeyKind::Event, &id, &event.idempotency, answer);
        self.store_profile(id, profile);
        Ok(Outcome::Responded(answer))
    }

    fn record_order_event(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (event, order): (&Event, &Order),
        at: Timestamp,
    ) -> Result<Responded, Refusal> {
        self.check_order_is_own(id, profile, order)?;
        let fact = order.fact(self.trust.into(), at, None, &event.metrics.feeds);
        if fact.is_outcome() || !fact.feeds.is_empty() || order.is_refund() {
            profile.check_order_is_open(order, at)?;
        }

        let mark = Mark::of_fact(order.hash, None, order.message.refund.as_ref());
        let call = event.record_key.map(|key| KeyedCall::new(key, at, mark, &event.metrics.feeds));
        let is_of_page = self.trust != Trust::Key;
        let call = call.map(|call| KeyedCall { role: OrderRole::of(Some(call.key), Some(order)), is_of_page, ..call });
        let has_line = self.withdraw_lines_of(profile, call.as_ref())?;

        let recorded = self.record_fact(id, profile, order, &fact, Default::default())?;
        let history = profile.interactions.get_or_insert_default();
        history.metrics.forget(&event.metrics.deleted);
        history.note_call(call.filter(|_| has_line || recorded.is_new));

        self.log_outcomes(id, recorded.records, recorded.answer);
        Ok(recorded.answer)
    }

    fn record_plain_event(&mut self, profile: &mut Profile, event: &Event, at: Timestamp) -> Result<(), Refusal> {
        let feeds = &event.metrics.feeds;
        if let Some(fact) = event.body.as_ref().and_then(|body| EventFact::new(self.trust.into(), at, body, feeds, at))
        {
            let call = event.record_key.map(|key| KeyedCall::new(key, at, Mark::of_event(at, &fact.body), feeds));
            let is_of_page = self.trust != Trust::Key;
            let call = call.map(|call| KeyedCall { until: fact.until(), is_of_page, ..call });
            self.withdraw_lines_of(profile, call.as_ref())?;

            let history = profile.interactions.get_or_insert_default();
            history.events.push(&fact);
            history.note_call(call);
        }

        profile.update_metrics(&event.metrics, Trigger::Itself, at);
        Ok(())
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
