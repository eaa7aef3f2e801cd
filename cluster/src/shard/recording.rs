//! Outcomes and events: the command that records one.

use proffer_engine::profile::access::{ProfileId, StateReader};
use proffer_engine::profile::command::{Leader, ShardOp};
use proffer_engine::profile::measuring::{measure_event, measure_respond};
use proffer_engine::profile::planning::{self, plan_respond};
use proffer_engine::profile::view::Instant as Moment;

use crate::catalogue::view::TenantView;
use crate::inbox::shard_request::{CustomerEvent, RecordRequest};
use crate::requests::CallKey;
use crate::shard::leader::{ShardLeader, Step};
use crate::shard::plan::guarded;
use crate::shard::retry::{idempotency, stored_key};
use crate::types::error::Error;

impl ShardLeader {
    pub(super) fn record(
        &mut self,
        RecordRequest { event, call }: &RecordRequest,
        leader: Leader,
    ) -> Result<Step, Error> {
        let in_force = self.context.views.load();
        let view = in_force.tenants.get(event.tenant());
        let view = view.ok_or_else(|| Error::UnknownTenant(event.tenant().to_string()))?;
        let key =
            call.idempotency.ok_or_else(|| Error::Invalid("what happened needs an idempotency key".to_owned()))?;
        let id = ProfileId { tenant: view.tenant.clone(), customer: event.customer().clone() };
        // A decision that took nothing has stored no profile, so its outcome is the first to need room.
        if call.is_anonymous && self.overlay.view(&self.state).profile(&id).is_none() {
            self.check_anonymous_room(view, &id)?;
        }
        self.trim(id, view, leader);
        let op = guarded(|| self.plan_event(event, stored_key(key, leader), view));
        if matches!(op, Err(Error::Poisonous)) {
            self.panicked("planning what happened");
        }
        Ok(Step::Record(op?, in_force.revision))
    }

    /// Returns the operation that records the event, with its changes to behavioural metrics.
    fn plan_event(&mut self, event: &CustomerEvent, key: CallKey, view: &TenantView) -> Result<ShardOp, Error> {
        let now = self.log_time();
        let (_, _, frame) = self.caches.of(view, now);
        let reader = self.overlay.view(&self.state);
        let id = ProfileId { tenant: event.tenant().clone(), customer: event.customer().clone() };
        let subject = reader.subject(&id);
        let at = view.snapshot.customer_instant(subject, now).unwrap_or(Moment { now, frame });
        let idempotency = idempotency(key, now.plus_ms(view.catalog.quotas().outcome_key_ms()));
        let request = match event {
            CustomerEvent::Event(request) => {
                return Ok(measure_event(&view.catalog, subject.profile, request, idempotency, &at));
            }
            CustomerEvent::Outcome(request) => request,
        };
        let word = view.catalog.outcomes().word(request.outcome);
        let Some(outcome) = word.and_then(|word| view.catalog.outcomes().get(word)) else {
            return Err(Error::NotFound(format!("outcome {}", request.outcome)));
        };
        let window_ms = view.catalog.outcome_window_ms();
        let proposition = request.proposition.zip(request.decided_at).map(|((decision, rank), decided_at)| {
            let answerable_until = decided_at.plus_ms(window_ms);
            planning::Proposed { decision, rank, decided_at, answerable_until, evidence: request.evidence }
        });
        let planned = planning::RespondRequest {
            tenant: request.tenant.clone(),
            customer: request.customer.clone(),
            idempotency,
            proposition,
            feature_bins: request.feature_bins.clone(),
            offer: request.offer,
            creative: request.creative,
            channel: request.channel,
            placement: request.placement,
            outcome: request.outcome,
            sentiment: outcome.sentiment,
            value: request.value,
            order: request.order.clone(),
            client_time: request.client_time,
            opt_out: request.opt_out,
            withheld: request.withheld,
        };
        let respond = plan_respond(&view.catalog, subject.profile, &reader.escrow(view.number), planned, &at);
        Ok(measure_respond(&view.catalog, subject.profile, respond, &at))
    }
}
