//! Outcomes and events: the command that records one.

use proffer_engine::catalog::outcomes::REDEMPTION;
use proffer_engine::codec;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::limits::PROFILE_TRANSFER_BYTES;
use proffer_engine::profile::apply::erasures::{ERASURE_TICK_MS, was_erased_since};
use proffer_engine::profile::apply::retries::is_new_outcome;
use proffer_engine::profile::command::measuring::{EventRequest, measure_event, measure_respond};
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::planning::{self, Plan, plan_respond};
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{Leader, ShardCommand, ShardOp};
use proffer_engine::profile::ledger::facts::OrderReport;
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::left_behind::DecisionOwner;
use proffer_engine::profile::state::merges::Merges;
use proffer_engine::profile::state::view::Instant as Moment;
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;

use crate::catalog::view::TenantView;
use crate::inbox::shard_request::{CustomerEvent, RecordRequest};
use crate::requests::{Call, CallKey, RespondRequest};
use crate::shard::leader::{ShardLeader, Step};
use crate::shard::plan::guarded;
use crate::shard::retry::{idempotency, stored_key};
use crate::types::error::Error;

/// Returns true if the customer, whose id has the keyed hash `digest`, was erased after `at`. `reader` may be ahead of `state`.
pub(super) fn was_erased_after(
    (state, reader): (&ShardState, &impl StateReader),
    tenant: &TenantId,
    digest: u64,
    at: Timestamp,
    trust: Trust,
) -> bool {
    // The log's erasures have exact times, but do not move with their slots, and lack ids that were merged in other shards.
    // The list rounds its times up. So a call with a key passes if the log has an erasure just before it.
    let is_logged_after = |since| state.log().erased.of(digest).any(|(id, _)| since <= id.through);
    let is_just_after = trust == Trust::Key && is_logged_after(at.plus_ms(-ERASURE_TICK_MS));
    is_logged_after(at.plus_ms(1))
        || was_erased_since(reader, tenant, digest, at.plus_ms(if is_just_after { ERASURE_TICK_MS } else { 0 }))
}

/// Returns true if a command with its plans fits in a log record that every replica can decode.
pub(super) fn fits_in_log(command: &ShardCommand) -> bool {
    let bytes = codec::encode(command);
    bytes.len() <= PROFILE_TRANSFER_BYTES && codec::decode::<ShardCommand>("a command", &bytes).is_ok()
}

/// Returns true if a decision that was made at time `at` for `id` belongs to the user before the one who has `profile`.
fn is_of_earlier_user(profile: &Profile, id: &CustomerId, at: Timestamp) -> bool {
    let mut arrivals = profile.merges().into_iter().flat_map(Merges::joined);
    arrivals.any(|arrival| arrival.from == *id && at < arrival.user_since)
}

impl ShardLeader {
    pub(super) fn record(
        &mut self,
        RecordRequest { event, call, erasure_digest }: &RecordRequest,
        leader: Leader,
    ) -> Result<Step, Error> {
        let in_force = self.context.views.load();
        let view = in_force.tenants.get(event.tenant());
        let view = view.ok_or_else(|| Error::UnknownTenant(event.tenant().to_string()))?;
        let key = call
            .idempotency
            .ok_or_else(|| Error::Invalid("an outcome or event requires an idempotency key".to_owned()))?;
        let id = ProfileId { tenant: view.tenant.clone(), customer: event.customer().clone() };

        let key = stored_key(key, leader, self.state.share());

        match event {
            CustomerEvent::Outcome(request) => self.check_decision(&id, *erasure_digest, request, (key, call.trust))?,
            CustomerEvent::Event(EventRequest { at: Some(at), .. })
                if self.was_erased_after(&id, *erasure_digest, *at, call.trust) =>
            {
                return Err(Error::NotFound(
                    "do not send this event again: its customer was erased after the event, so the profile".to_owned(),
                ));
            }
            CustomerEvent::Event(_) => {}
        }

        self.trim(id, view, leader);
        let op = guarded(|| self.plan_event(event, key, call, view));
        if matches!(op, Err(Error::Poisonous)) {
            self.panicked("recording an outcome or event");
        }

        Ok(Step::Record(op?, in_force.revision))
    }

    /// Removes what predates the customer's erasure from a write that has times of its own. Moves past records to the
    /// customer's time zone, and makes room for an imported code.
    pub(super) fn complete_write(&mut self, op: &mut ShardOp, trust: Trust) {
        let identify = |tenant: &TenantId, customer: &CustomerId| {
            let digest = self.state.share().key.digest(tenant, &customer.0);
            (ProfileId { tenant: tenant.clone(), customer: customer.clone() }, digest)
        };
        if let ShardOp::Past(past) = op {
            let (id, digest) = identify(&past.tenant, &past.customer);
            let now = self.log_time();
            if let Some(view) = self.context.views.load().tenants.get(&id.tenant) {
                let own = view.snapshot.customer_calendar(self.overlay.view(&self.state).load(&id).subject());
                let frame = own.as_ref().map_or_else(|| self.caches.of(view, now).2, |own| own.frame(now));
                let calendar = own.as_ref().unwrap_or(view.snapshot.calendar());
                past.records.iter_mut().for_each(|record| record.move_to(calendar, &frame));
            }
            past.records.retain(|record| !self.was_erased_after(&id, digest, record.at, trust));
        } else if let ShardOp::Codes(update) = op {
            let (id, _) = identify(&update.tenant, &update.customer);
            if let Some(view) = self.context.views.tenant(&id.tenant)
                && let Some(profile) = self.overlay.view(&self.state).profile(&id)
            {
                update.removed.extend(profile.ended_codes(&view.catalog));
            }
        } else if let ShardOp::PatchProfile { tenant, customer, patch } = op
            && let Some(at) = patch.as_of
            && let (id, digest) = identify(tenant, customer)
            && self.was_erased_after(&id, digest, at, trust)
        {
            **patch = ProfilePatch::default();
        }
    }

    /// Gives a command the present plans in place of the `assumed` ones that have changed. Returns true if any have.
    pub(super) fn renew_plans(&self, command: &mut ShardCommand, assumed: &[Plan], view: &TenantView) -> bool {
        let Some((tenant, customer)) = command.op.customer().filter(|_| !assumed.is_empty()) else { return false };
        let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
        let reader = self.overlay.view(&self.state);
        let loaded = reader.load(&id);
        let subject = loaded.subject();
        let escrow = reader.escrow(view.number);

        let own = view.snapshot.customer_calendar(subject);
        let frame = own.as_ref().unwrap_or(view.snapshot.calendar()).frame(command.now);
        let at = Moment { now: command.now, frame };

        let renewed = Plan::renew_all(assumed, &view.catalog, (subject.profile, &escrow), &at);
        let has_changed = !renewed.is_empty();
        command.caller.plans.extend(renewed);
        has_changed
    }

    /// Checks that an outcome may count in the profile `id`. `digest` is the keyed hash of the id that the call has named.
    ///
    /// # Errors
    /// The customer was erased since, or the decision has stayed with a person whom the named id no longer leads to.
    fn check_decision(
        &self,
        id: &ProfileId,
        digest: u64,
        request: &RespondRequest,
        (key, trust): (CallKey, Trust),
    ) -> Result<(), Error> {
        if !request.is_bare_opt_out() && self.predates_erasure(id, digest, request, trust) {
            let subject = "do not send this outcome again: its customer was erased after the decision, so the profile";
            return Err(Error::NotFound(subject.to_owned()));
        }

        let reader = self.overlay.view(&self.state);
        let decided = request.proposition.zip(request.decided_at);
        let Some((proposition @ (decision, _), at)) = decided else { return Ok(()) };
        let stored = reader.profile(id);
        let empty = Profile::default();
        let profile = stored.as_deref().unwrap_or(&empty);
        let now = self.log_time();

        // A refund implies no impression. Its order tells where it belongs.
        let refunded = request.order.as_ref().filter(|order| order.refund.is_some());
        let is_linked = profile.check_active(now).is_err();
        let has_moved =
            |order: &OrderReport| profile.merges().is_some_and(|merges| merges.moved_order(&order.id).is_some());

        // The links of a profile that the call has only followed say nothing about the named id.
        let is_named = digest == self.state.share().key.digest(&id.tenant, &id.customer.0);
        let owner = if is_named { profile.owner_of(decision, at, now) } else { DecisionOwner::Current };

        let error = match owner {
            DecisionOwner::Current => {
                let is_known = profile.offer_facts().proposition(request.offer, proposition).is_some();
                let is_earlier = request.decided_for.as_ref().is_some_and(|id| is_of_earlier_user(profile, id, at));
                if is_known || is_linked || refunded.is_some() || !is_earlier {
                    return Ok(());
                }
                Error::LinkEnded
            }
            DecisionOwner::EarlierUser if is_linked && refunded.is_some_and(has_moved) => return Ok(()),
            // An opt-out belongs to the id that it was sent under.
            DecisionOwner::LastPerson(into) if request.opt_out.is_none() => Error::Moved { into },
            DecisionOwner::LastPerson(_) | DecisionOwner::EarlierUser => Error::LinkEnded,
        };

        if is_new_outcome(&reader, id, &idempotency(key, now), trust, now) { Err(error) } else { Ok(()) }
    }

    /// Returns true if the customer was erased after the outcome's decision, or else after the outcome's own time.
    /// Recording the outcome would recreate the profile.
    fn predates_erasure(&self, id: &ProfileId, digest: u64, request: &RespondRequest, trust: Trust) -> bool {
        let decided = request.proposition.zip(request.decided_at);
        let Some(at) = decided.map(|(_, at)| at).or(request.client_time) else { return false };
        // A decision that the profile knows came after the erasure.
        let is_known = |((decision, _), _)| {
            let reader = self.overlay.view(&self.state);
            let profile = reader.profile(id);
            let history = profile.as_ref().and_then(|profile| profile.interactions.as_ref());
            history.is_some_and(|history| history.offers.has_decision(decision))
        };
        self.was_erased_after(id, digest, at, trust) && !decided.is_some_and(is_known)
    }

    fn was_erased_after(&self, id: &ProfileId, digest: u64, at: Timestamp, trust: Trust) -> bool {
        was_erased_after((&self.state, &self.overlay.view(&self.state)), &id.tenant, digest, at, trust)
    }

    /// Returns the operation that records an event and updates metrics.
    fn plan_event(
        &mut self,
        event: &CustomerEvent,
        key: CallKey,
        call: &Call,
        view: &TenantView,
    ) -> Result<ShardOp, Error> {
        let provenance = call.provenance();
        let now = self.log_time();
        let may_be_replay = self.may_be_replay(provenance.trust, view);
        let (_, _, frame) = self.caches.of(view, now);
        let reader = self.overlay.view(&self.state);
        let id = ProfileId { tenant: event.tenant().clone(), customer: event.customer().clone() };
        let loaded = reader.load(&id);
        let subject = loaded.subject();
        let at = view.snapshot.customer_instant(subject, now).unwrap_or(Moment { now, frame });
        let idempotency = idempotency(key, now.plus_ms(view.catalog.quotas().outcome_key_ms()));

        let escrow = reader.escrow(view.number);

        let request = match event {
            CustomerEvent::Event(request) => {
                let mut event = measure_event(&view.catalog, subject.profile, request, idempotency, &at);
                event.order.iter_mut().for_each(|order| order.is_excess = provenance.is_excess);
                event.record_key = call.record_key;
                return Ok(ShardOp::Event(event));
            }
            CustomerEvent::Outcome(request) => request,
        };

        if request.outcome == REDEMPTION {
            return Err(Error::Invalid(
                "a redemption cannot be recorded as an ordinary outcome; use the routes under /api/v1/redemptions"
                    .to_owned(),
            ));
        }
        let word = view.catalog.outcomes().word(request.outcome);
        let Some(outcome) = word.and_then(|word| view.catalog.outcomes().get(word)) else {
            return Err(Error::NotFound(format!("outcome {}", request.outcome)));
        };

        let window_ms = view.catalog.outcome_window_ms();
        let proposition = request.proposition.zip(request.decided_at).map(|((decision, rank), decided_at)| {
            let answerable_until = decided_at.plus_ms(window_ms).max(request.expires_at.unwrap_or_default());
            let evidence = request.evidence && !may_be_replay;
            planning::Proposed { decision, rank, decided_at, answerable_until, evidence }
        });
        let planned = planning::RespondRequest {
            tenant: request.tenant.clone(),
            customer: request.customer.clone(),
            idempotency,
            proposition,
            provenance,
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

        let mut respond = plan_respond(&view.catalog, subject.profile, &escrow, planned, &at);
        respond.order.iter_mut().for_each(|order| order.is_excess = provenance.is_excess);
        respond.record_key = call.record_key;
        respond.has_event_token = request.has_event_token;
        // The opt-out of a held-out customer has the time of its decision.
        respond.is_bare_opt_out = request.is_bare_opt_out() && request.decided_at.is_none();
        Ok(measure_respond(&view.catalog, subject.profile, respond))
    }
}
