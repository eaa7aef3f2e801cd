//! Makes the plan of a decision: its answer and what it takes. A short one is made in the shard's batch, a long one on a copy (docs/adr/0043).

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use proffer_engine::decide::request::{Explain, Request};
use proffer_engine::decide::trace::{Contention, Noting, Read, Trace};
use proffer_engine::decide::{Scratch, Taking, decide, enrolments_of, take_of};
use proffer_engine::keys::Revision;
use proffer_engine::learn::Learned;
use proffer_engine::profile::access::{ProfileId, StateReader};
use proffer_engine::profile::overlay::Overlay;
use proffer_engine::profile::shard::ShardState;
use proffer_engine::profile::view::{EscrowView, Instant as Moment};
use proffer_engine::snapshot::Binding;
use proffer_engine::time::Timestamp;

use crate::catalogue::view::TenantView;
use crate::inbox::dry_run::{Draft, Inputs};
use crate::inbox::planned::{Offloaded, Plan, Searched, offers_on_page};
use crate::inbox::shard_request::{DecideRequest, ShardRequest};
use crate::requests::{Decided, Degraded};
use crate::shard::deciding::{decision_id, expiries, idempotency, seed_of};
use crate::shard::leader::ShardLeader;
use crate::types::error::Error;
use crate::types::limits::CONTENTION_TRIES;
use crate::types::metrics::Times;
use crate::types::task;

/// The inputs and buffers of one plan.
pub(super) struct Planner<'a> {
    pub(super) incoming: &'a DecideRequest,
    pub(super) id: &'a ProfileId,
    pub(super) state: &'a ShardState,
    pub(super) overlay: &'a Overlay,
    pub(super) view: &'a Arc<TenantView>,
    pub(super) learned: Arc<Learned>,
    pub(super) at: Moment,
    pub(super) seed: u64,
    pub(super) binding: &'a mut Binding,
    pub(super) scratch: &'a mut Scratch,
}

impl ShardLeader {
    /// Returns a planner over the shard's own state, with a budget of `steps`.
    pub(super) fn planner<'a>(
        &'a mut self,
        incoming: &'a DecideRequest,
        id: &'a ProfileId,
        view: &'a Arc<TenantView>,
        now: Timestamp,
        steps: u32,
    ) -> Planner<'a> {
        let seed = incoming.call.idempotency.map_or_else(|| self.context.entropy.u64(), |key| seed_of(id, key));
        let (binding, scratch, frame) = self.frames.workbench(view, now);
        scratch.steps = Some(steps);
        let (learned, at) = (self.context.learning.of(&view.tenant), Moment { now, frame });
        Planner { incoming, id, state: &self.state, overlay: &self.overlay, view, learned, at, seed, binding, scratch }
    }

    /// Plans on a background thread with the tenant's whole budget. The call then queues again, with its plan.
    pub(super) fn offload(
        &mut self,
        mut incoming: Box<DecideRequest>,
        id: ProfileId,
        view: Arc<TenantView>,
        revision: Revision,
    ) {
        let Planner { state, overlay, learned, at, seed, .. } = self.planner(&incoming, &id, &view, self.now(), 0);
        let (state, overlay, tenant) = (state.excerpt(&id), overlay.clone(), id.tenant.clone());
        let work = move || {
            if incoming.reply.is_abandoned() {
                return None;
            }
            let (binding, scratch) = (&mut Binding::new(), &mut Scratch::new());
            let planner = Planner {
                incoming: &incoming,
                id: &id,
                state: &state,
                overlay: &overlay,
                view: &view,
                learned,
                at,
                seed,
                binding,
                scratch,
            };
            let plan = guarded(|| planner.plan());
            let profile = overlay.view(&state).profile(&id).cloned();
            incoming.offloaded = Some(Box::new(Offloaded { plan, revision, profile, at: at.now }));
            Some(incoming)
        };
        let (background, inbox) = (Arc::clone(&self.context.background), Arc::clone(&self.context.inbox));
        task::spawn(async move {
            if let Ok(Some(incoming)) = background.run(&tenant, work).await {
                inbox.resume(tenant, ShardRequest::Decide(incoming));
            }
        });
    }
}

/// Turns a panic into an error. It then costs one answer, and not the shard.
pub(super) fn guarded(plan: impl FnOnce() -> Result<Plan, Error>) -> Result<Plan, Error> {
    catch_unwind(AssertUnwindSafe(plan)).unwrap_or(Err(Error::Poisonous))
}

impl Planner<'_> {
    /// Repeats the first answer to the call's key, or decides.
    ///
    /// # Errors
    /// The key came with another body, or the budget is exceeded.
    pub(super) fn plan(mut self) -> Result<Plan, Error> {
        match self.repeat() {
            Some(draft) => Ok(Plan { draft: draft?, take: None, enrolments: Vec::new(), missed: Vec::new() }),
            None => self.decide(),
        }
    }

    fn decide(self) -> Result<Plan, Error> {
        let Planner { incoming, id, state, overlay, view, learned, at, seed, binding, scratch } = self;
        let now = at.now;
        let barren = incoming.contended >= CONTENTION_TRIES;
        let mut request = incoming.request.clone();
        let explain = std::mem::replace(&mut request.explain, Explain::Off);
        request.exclude_offers.extend(&incoming.masked);

        let look = overlay.view(state);
        request.exclude_offers.extend(offers_on_page(&look, id, &incoming.call, now));

        let escrow = Searched::new(&look, view.number, barren);
        let noting = Noting::new(&escrow);
        let seen: &dyn EscrowView = if incoming.call.trace { &noting } else { &escrow };
        let mut decision =
            decide(&view.snapshot, look.subject(id), binding, seen, &learned, &request, &at, seed, scratch);
        if let Some(spender) = decision.remarks.over_budget {
            return Err(view.over_budget(spender));
        }
        let noted = noting.into_seen();
        let missed = if barren { Vec::new() } else { escrow.missed.into_inner() };
        // Whatever still takes units lost three times: it is left out. What is refused even so waits for a policy or the
        // mandatory limit: then only what takes nothing at all is left, and that no one refuses.
        let contention = match (barren, incoming.contended > CONTENTION_TRIES) {
            (false, _) => Contention::None,
            (true, false) => Contention::Units,
            (true, true) => Contention::Everything,
        };
        contention.withhold(&mut decision);
        let trace = incoming.call.trace.then(|| {
            let (refused, learned) = (incoming.masked.clone(), Arc::clone(&learned));
            let (rows, strata) = (scratch.take_rows(), scratch.strata());
            let read = Read { at, seed, escrow: noted, refused, contention, learned, rows, strata };
            Box::new(Trace::new(look.subject(id), &request, read, &decision))
        });

        let decision_id = decision_id(seed, now, incoming.proposed);
        let held = look.escrow(view.number);
        let enrolments = enrolments_of(&view.snapshot, look.profile(id), &request, &decision, &at);
        let taking = Taking {
            decision: decision_id,
            idempotency: incoming
                .call
                .idempotency
                .map(|key| idempotency(key, now.plus_ms(view.catalog.quotas().decision_key_ms()))),
            supersedes: incoming.call.supersedes,
            contended: barren,
            enrols: !enrolments.is_empty(),
            page: incoming.call.page,
        };
        let take = take_of(&view.snapshot, look.subject(id), binding, &held, &request, &decision, &at, taking);
        let inputs = (explain != Explain::Off).then(|| {
            let (state, overlay) = (state.excerpt(id), overlay.clone());
            let request = Request { explain, ..request };
            let masked = incoming.masked.clone();
            let view = Arc::clone(view);
            Box::new(Inputs { state, overlay, view, learned, request, at, seed, masked, barren, present: None })
        });
        let draft = Draft {
            decided: Decided {
                expires: expiries(view, &decision),
                id: decision_id,
                at: now,
                seed,
                duplicate: false,
                excluded: BTreeMap::new(),
                comparisons: BTreeMap::new(),
                degraded: barren.then_some(Degraded::Contention),
                view: Arc::clone(view),
                decision,
                trace,
            },
            inputs,
            request: None,
            took: Times::default(),
        };
        Ok(Plan { draft: Box::new(draft), take: take.map(Box::new), enrolments, missed })
    }
}
