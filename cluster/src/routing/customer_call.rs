//! A client's call about one customer, on its way to the shard's leader and on that leader's node (docs/adr/0046).

use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::analysis::certificate::SAMPLED_SHARE;
use proffer_engine::decide::request::Explain;
use proffer_engine::decide::trace::Trace;
use proffer_engine::keys::{CreativeKey, PlacementKey, Revision, ShardId};
use proffer_engine::limits::PROPOSITIONS_PER_TAKE;
use proffer_engine::profile::command::decision::{Decision, Proposition};
use proffer_engine::profile::records::{LogRecord, RecordBody};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{Instrument, Span};

use super::{LeaderClient, Local, Message, PeerAnswer, Request, Retry, not_led};
use crate::catalog::view::TenantView;
use crate::delivery::Sample;
use crate::inbox::dry_run::{Draft, Inputs};
use crate::inbox::pending::Served;
use crate::inbox::shard::ShardInbox;
use crate::inbox::shard_request::{CustomerEvent, DecideRequest, ShardAnswer, ShardRequest};
use crate::ports::offload::{self, Pool};
use crate::requests::{Call, Decided};
use crate::types::error::Error;
use crate::types::limits::{RETRY_AFTER_START_MS, REVISION_WAIT, TRACE_BYTES_ANSWERED, TURN_WAIT};
use crate::types::task;
use crate::types::throttle::Caller;

/// The explanation mode of a sampled decision, which covers every offer.
const EVERY_OFFER: Explain = Explain::Full { limit: u32::MAX };

/// A customer call on the node that received it from the client.
pub(crate) struct CustomerCall<'a> {
    pub(crate) local: &'a Local,
    /// The tenant's catalog view, at least as new as the view that resolved the names in the request.
    pub(crate) view: &'a TenantView,
    pub(crate) retry: Retry,
    /// Builds the shard request for one attempt.
    pub(crate) request: &'a (dyn Fn() -> ShardRequest + Sync),
}

/// A customer call that one node forwards to the shard leader's node.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct PeerCall {
    /// The minimum catalog revision under which the leader may serve the call.
    pub(crate) revision: Revision,
    /// The context of the call's tracing span, if the call is traced.
    pub(crate) span: Vec<(String, String)>,
    pub(crate) request: ShardRequest,
}

/// The result of a call about one customer.
pub(crate) enum CallResult {
    /// A decision made on this node.
    Decided(Box<Draft>),
    /// A decision made on another node. It carries a catalog revision instead of a catalog view.
    DecidedElsewhere(Box<Decided<Revision>>),
    /// An answer other than a decision, with the catalog revision that resolves the answer's keys.
    Answered(ShardAnswer, Revision),
}

impl TryFrom<PeerAnswer> for CallResult {
    type Error = Error;

    fn try_from(answer: PeerAnswer) -> Result<Self, Error> {
        if let PeerAnswer::Called(answer, revision) = answer {
            return Ok(CallResult::Answered(answer, revision));
        }
        let PeerAnswer::Decided(decided) = answer else { return Err(Error::Unknown) };
        let ranks = 1..=decided.decision.propositions.len();
        let is_sound = *ranks.end() <= PROPOSITIONS_PER_TAKE
            && decided.excluded.keys().all(|rank| ranks.contains(&usize::from(*rank)));
        if is_sound { Ok(CallResult::DecidedElsewhere(decided)) } else { Err(Error::Unknown) }
    }
}

impl Request for CustomerCall<'_> {
    type Group = ShardId;
    type Answer = CallResult;

    fn retry(&self) -> Retry {
        self.retry
    }

    async fn serve(&self, _: &LeaderClient, shard: ShardId, deadline: Instant) -> Result<CallResult, Error> {
        self.local.serve_call(shard, self.view, (self.request)(), deadline).await
    }

    fn message(&self, shard: ShardId) -> Message {
        let span = self.local.spans.get().map(|spans| spans.context()).unwrap_or_default();
        Message::Call(shard, PeerCall { revision: self.view.revision, span, request: (self.request)() })
    }
}

impl PeerCall {
    /// Serves a forwarded call, and returns the answer for the forwarding node.
    pub(crate) async fn serve(
        self,
        client: &LeaderClient,
        shard: ShardId,
        deadline: Instant,
    ) -> Result<PeerAnswer, Error> {
        let PeerCall { revision, span, request } = self;
        let local = &client.local;
        let span = local.spans.get().map_or_else(Span::none, |spans| spans.resume(client.directory.own(), span));
        let serving = async {
            let view = local.catch_up(shard, &request, revision, deadline).await?;
            let _turn = local.wait_for_turn(&view).await?;
            local.serve_call(shard, &view, request, deadline).await
        };
        Ok(match serving.instrument(span).await? {
            CallResult::Decided(draft) => {
                let decided = draft.decided;
                // The peer need not wait for changes that the decision does not show.
                let is_enough = is_unchanged(&decided.decision, &decided.view.catalog, revision);
                let revision = if is_enough { revision } else { decided.view.revision };
                PeerAnswer::Decided(Box::new(decided.with_view(revision)))
            }
            CallResult::DecidedElsewhere(decided) => PeerAnswer::Decided(decided),
            CallResult::Answered(answer, revision) => PeerAnswer::Called(answer, revision),
        })
    }
}

impl Local {
    /// Waits until this node has a catalog lease and the catalog `revision`. Returns the view of the request's tenant.
    async fn catch_up(
        &self,
        shard: ShardId,
        request: &ShardRequest,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Arc<TenantView>, Error> {
        let tenant = request
            .tenant()
            .ok_or_else(|| Error::Invalid("a forwarded call has no tenant; report this as a bug".to_owned()))?;
        if !self.inbox(shard)?.is_up() {
            return Err(Error::no_leader("the customer's shard"));
        }
        let arrival = self.views.wait_until(|views| views.revision_of(tenant) >= revision);
        if timeout_at(deadline.min(Instant::now() + REVISION_WAIT), arrival).await.is_err() {
            return Err(not_led("the shard's leader has not received the latest catalog yet; retry shortly"));
        }
        self.lease_holder.held_for(tenant, deadline).await?;
        self.views.tenant(tenant).ok_or_else(|| Error::UnknownTenant(tenant.to_string()))
    }

    /// Counts a call that a peer has forwarded as activity of its tenant. While another tenant is active, waits until
    /// the tenant's throttle admits the call, and fails with `Error::Overloaded` after `TURN_WAIT`. The caller must
    /// hold the returned guard until the call ends.
    async fn wait_for_turn(&self, view: &TenantView) -> Result<impl Send + use<>, Error> {
        let throttle = self.background.throttle(&view.tenant);
        throttle.switch(view.catalog.quotas().throttled);
        throttle.count_call();
        if !self.background.activity.note(view.number) {
            return Ok(None);
        }
        let turn = timeout(TURN_WAIT, throttle.admit_call(Caller::Peer)).await;
        turn.map_err(|_late| Error::Overloaded { retry_after_ms: RETRY_AFTER_START_MS })
    }

    /// Serves a customer call on a shard that this node leads.
    async fn serve_call(
        &self,
        shard: ShardId,
        view: &TenantView,
        request: ShardRequest,
        deadline: Instant,
    ) -> Result<CallResult, Error> {
        let inbox = self.inbox(shard)?;
        if let ShardRequest::Decide(decide) = request {
            return self.decide(inbox, view, decide, deadline).await.map(CallResult::Decided);
        }
        let is_outcome =
            matches!(&request, ShardRequest::Record(record) if matches!(record.event, CustomerEvent::Outcome(_)));
        let answer = inbox.call(request, deadline).await?.into_answer()?;
        if let (ShardAnswer::Recorded(responded), true) = (&answer, is_outcome) {
            inbox.meter.note_responded(responded);
        }
        let revision = self.views.tenant(&view.tenant).map_or(view.revision, |newest| newest.revision);
        Ok(CallResult::Answered(answer, revision))
    }

    /// Asks the shard for a decision, then does the slow parts outside the shard: dry runs, explanations and traces.
    async fn decide(
        &self,
        inbox: &ShardInbox,
        view: &TenantView,
        mut decide: Arc<DecideRequest>,
        deadline: Instant,
    ) -> Result<Box<Draft>, Error> {
        let call = decide.call;
        let assumed = decide.assumed.clone();
        let tenant = &view.tenant;
        let is_traced = !call.dry_run && self.draw(view.catalog.settings().traced_share());
        if is_traced {
            Arc::make_mut(&mut decide).call.trace = true;
        }

        let is_explained = decide.request.explain != Explain::Off;
        let sample = if call.dry_run { None } else { self.delivery.draw(tenant) };
        let place = if call.dry_run { None } else { self.draw_for_certificate(view) };
        let is_sampled = sample.is_some() || place.is_some();
        if is_sampled && !is_explained {
            // The shard then hands out what the decision has read.
            Arc::make_mut(&mut decide).request.explain = EVERY_OFFER;
        }

        let mut draft = match inbox.call(ShardRequest::Decide(decide), deadline).await? {
            Served::Decision(draft) => draft,
            Served::DryRun(inputs) => {
                Box::pin(self.background.run(tenant, move || inputs.try_out(&call, assumed))).await??
            }
            Served::Answer(_) | Served::State(_) => return Err(Error::Unknown),
        };

        let inputs =
            if is_explained { draft.inputs.as_ref().filter(|_| is_sampled).cloned() } else { draft.inputs.take() };
        if draft.inputs.is_some() {
            draft = Box::pin(self.background.run(tenant, || draft.explain())).await.map_err(Error::in_doubt)?;
        }

        if call.dry_run {
            inbox.meter.tried.add(1);
        } else {
            inbox.meter.note_decided(&draft.decided, &draft.took);
            if !draft.decided.duplicate {
                let Decided { view, at, decision, .. } = &draft.decided;
                self.delivery.note_decided(view, *at, decision, draft.earned);
                inbox.meter.note_absent(view, &draft.absent_features);
                if let Some(inputs) = inputs {
                    self.count_sample(sample, place, inputs, decision.clone());
                }
            }
        }

        if let Some(trace) = &draft.trace {
            draft.decided.trace = self.keep_or_carry(&draft.decided, trace, &call);
        }
        Ok(draft)
    }

    /// Randomly samples a decision for the pacing certificate. Returns a permit to queue the sample, if chosen.
    fn draw_for_certificate(&self, view: &TenantView) -> Option<OwnedSemaphorePermit> {
        let is_drawn = view.snapshot.has_paced_caps() && self.draw(SAMPLED_SHARE);
        is_drawn.then(|| self.delivery.place_for_certificate())?
    }

    /// Analyzes a decision in the background: for delivery statistics if `sample` is set, and for the pacing
    /// certificate if `place` is set. The call does not wait for the analysis.
    fn count_sample(
        &self,
        mut sample: Option<Sample>,
        place: Option<OwnedSemaphorePermit>,
        mut inputs: Box<Inputs>,
        decision: Decision,
    ) {
        inputs.request.explain = EVERY_OFFER;
        let delivery = Arc::clone(&self.delivery);
        let offload = Arc::clone(&self.offload);
        let at = inputs.at.now;
        let count = move || {
            if let Some(missed) = place.as_ref().and_then(|_| inputs.missed(&decision)) {
                delivery.note_missed(&inputs.request.tenant, at, missed);
            }
            if let Some(sample) = &mut sample {
                let decision = &decision;
                delivery.count(sample, at, decision, move || inputs.explain(decision));
            }
            sample
        };
        task::spawn(async move {
            if offload::call(&*offload, Pool::Background, count).await.is_err() {
                tracing::error!(
                    "explaining a sampled decision panicked, so the delivery statistics omit it; report this as a bug"
                );
            }
        });
    }

    /// Returns true with the given probability. A probability of 0 uses no randomness.
    fn draw(&self, probability: f64) -> bool {
        probability > 0.0 && (self.entropy.u64() as f64) < probability * (u64::MAX as f64)
    }

    /// Returns the encoded trace if the call has asked for it and it fits into an answer. Logs it, except such a dry run's.
    fn keep_or_carry(&self, decided: &Decided, trace: &Trace, call: &Call) -> Option<Vec<u8>> {
        let record = trace.encode();
        let request = &trace.recorded.request;
        let is_carried = call.trace && record.len() <= TRACE_BYTES_ANSWERED;
        if !call.dry_run || !is_carried {
            let body = RecordBody::Trace {
                decision: decided.id,
                revision: decided.decision.revision,
                bytes: record.as_slice().into(),
            };
            // A dry run may have decided for another time.
            let at = if call.at.is_some() { self.time().unwrap_or_default() } else { decided.at };
            self.log.push(&LogRecord {
                tenant: request.tenant.clone(),
                customer: Some(request.customer.clone()),
                at,
                body,
            });
        }
        is_carried.then_some(record)
    }
}

/// Returns true if no entity in the decision has changed since `revision`. Always false with an explanation.
pub(crate) fn is_unchanged(decision: &Decision, catalog: &TenantCatalog, revision: Revision) -> bool {
    let last_change = |chosen: &Proposition| {
        let offer = catalog.offers().get(chosen.offer)?;
        let mut last = offer.revision;
        if let Some(category) = &offer.body.category_id {
            last = last.max(catalog.categories().by_id(&category.0)?.revision);
        }
        if let Some(pool) = catalog.pool_of(chosen.offer) {
            last = last.max(pool.revision);
        }
        if chosen.creative != CreativeKey::NONE {
            last = last.max(catalog.creatives().get(chosen.creative)?.revision);
        }
        if chosen.placement != PlacementKey::NONE {
            last = last.max(catalog.placements().get(chosen.placement)?.revision);
        }
        Some(last)
    };

    let is_flow_unchanged = |flow| catalog.flows().get(flow).is_some_and(|flow| flow.revision <= revision);
    decision.explanation.is_none()
        && catalog.stepped_revision() <= revision
        && decision.flow.key.is_none_or(is_flow_unchanged)
        && decision.propositions.iter().all(|chosen| last_change(chosen).is_some_and(|last| last <= revision))
}
