//! Decisions: the checks before a plan, and the step that follows from it.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::budget::message::AccountId;
use proffer_engine::keys::Revision;
use proffer_engine::profile::command::decision::PropositionKind;
use proffer_engine::profile::command::measuring;
use proffer_engine::profile::command::redemption::CodeUpdate;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{Leader, Release, ShardOp, Take};
use proffer_engine::profile::state::view::Instant as Moment;
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::overlay::Sequence;
use tokio::time::Instant;

use crate::catalog::view::TenantView;
use crate::inbox::pending::{Attempts, CallStage, Served};
use crate::inbox::planned::Plan;
use crate::inbox::shard_request::DecideRequest;
use crate::requests::{Call, Decided};
use crate::shard::leader::{ShardLeader, Step, refused};
use crate::shard::plan::{Caches, Params, PlanJob, Planner, guarded};
use crate::shard::retry::{first_call, seed_of, stored_key};
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{BATCH_STEPS_MAX, CODE_WAIT_MS};

impl ShardLeader {
    /// Chooses the offers for a request, and returns what the leader must do next: answer, wait, propose a command, or
    /// move the work to a background thread. If `stage` holds a background thread's result, uses that result unless the
    /// profile or the minute has changed since.
    pub(super) fn decide(
        &mut self,
        decide: &Arc<DecideRequest>,
        attempts: &Attempts,
        stage: CallStage,
        seed: u64,
        leader: Leader,
    ) -> Result<Step, Error> {
        let request = &decide.request;
        let now = self.log_time();
        let in_force = self.context.views.load();
        if in_force.is_held(&request.tenant) {
            // Its view lacks an exclusion that may be acknowledged already. The next review tries again.
            return Ok(Step::Wait(CallStage::AwaitsCatalog(in_force.revision)));
        }

        let view = in_force.tenants.get(&request.tenant);
        let view = view.ok_or_else(|| Error::UnknownTenant(request.tenant.to_string()))?;
        let call = Call {
            idempotency: decide.call.idempotency.map(|key| stored_key(key, leader, self.state.share())),
            is_excess: decide.call.is_excess || self.may_be_replay(decide.call.trust, view),
            ..decide.call
        };

        let id = ProfileId { tenant: request.tenant.clone(), customer: request.customer.clone() };
        if let Some(Err(refusal)) = self.overlay.view(&self.state).profile(&id).map(|profile| profile.check_active(now))
        {
            return after_commit(self.overlay.touched_profile(&id), Err(refused(&refusal)));
        }

        if let Some(earlier) = call.supersedes
            && first_call(&self.overlay.view(&self.state), &id, &call, now).is_none()
        {
            // The earlier units are released first. This decision reads the overlay, and so finds them.
            let tenant = id.tenant.clone();
            let customer = id.customer.clone();
            let release = Release { tenant, customer, decision: earlier, ranks: Vec::new() };
            self.propose_own(ShardOp::Release(release), leader);
        }

        let seed = call.idempotency.map_or(seed, |key| seed_of(&id, key));
        let (binding, scratch, frame) = self.caches.of(view, now);
        let at = Moment { now, frame };
        let budget = view.catalog.quotas().decision_steps;
        let params = Params {
            id,
            call,
            at,
            seed,
            alias_hash: decide.alias_hash,
            learned: self.context.learning.of(&view.tenant),
        };

        let state = &self.state;
        let overlay = &self.overlay;
        let revision = in_force.revision;
        let waits_until = if let CallStage::AwaitsUnits(until) = stage { Some(until) } else { None };
        let planned = if let CallStage::Planned(done) = stage {
            done.is_fresh(overlay.view(state).profile(&params.id).as_deref(), now).then_some((done.plan, done.revision))
        } else {
            scratch.steps = Some(budget.min(BATCH_STEPS_MAX));
            let planner = Planner { request, params: &params, attempts, state, overlay, view, binding, scratch };
            let plan = guarded(|| planner.plan());
            let is_long = matches!(plan, Err(Error::OverBudget { .. })) && budget > BATCH_STEPS_MAX;
            (!is_long).then_some((plan, revision))
        };

        match planned {
            Some((Ok(plan), revision)) => self.carry_out(plan, revision, params, (attempts, waits_until), leader),
            Some((Err(error), _)) => {
                if error == Error::Poisonous {
                    self.panicked("deciding");
                }
                after_commit(self.overlay.touched_profile(&params.id), Err(error))
            }
            None => Ok(Step::Offload(Box::new(PlanJob {
                decide: Arc::clone(decide),
                attempts: attempts.clone(),
                state: state.excerpt(&params.id),
                overlay: overlay.excerpt(&params.id),
                view: Arc::clone(view),
                revision,
                params,
            }))),
        }
    }

    /// Returns the next step of a planned decision: wait for more budget, answer at once, or propose its reservations.
    fn carry_out(
        &mut self,
        Plan { draft, take, missed }: Plan,
        revision: Revision,
        Params { id, call, .. }: Params,
        (attempts, waits_until): (&Attempts, Option<Instant>),
        leader: Leader,
    ) -> Result<Step, Error> {
        self.escrow_client.want(&missed);
        if draft.decided.decision.remarks.budget_limited {
            let awaits_code = !call.trust.is_anonymous() && self.may_get_code(&missed);
            let wait = if awaits_code { Duration::from_millis(CODE_WAIT_MS) } else { self.context.escrow_wait };
            let until = match attempts.waited {
                false => Some(self.now.instant + wait),
                // Codes come in small grants, which earlier calls may take. A call waits for as long as grants arrive.
                true if awaits_code => waits_until.max(self.escrow_client.last_codes(&missed).map(|at| at + wait)),
                true => None,
            };
            if let Some(until) =
                until.filter(|until| self.now.instant < *until && (awaits_code || self.escrow_client.may_have(&missed)))
            {
                self.report_changes();
                return Ok(Step::Wait(CallStage::AwaitsUnits(until)));
            }
            // The answer to a call with an idempotency key is kept, so no retry could get the code. Batches make such calls.
            if awaits_code && call.trust == Trust::Key && call.idempotency.is_some() {
                return Err(Error::unavailable(
                    "a personal promotion code is available, but could not be fetched in time; retry the call",
                ));
            }
        }

        let Some(take) = take else {
            // An answer without offers must pass: the page's fallback offers would ignore an opt-out.
            let Decided { decision, view, duplicate, .. } = &draft.decided;
            let has_offer = || decision.propositions.iter().any(|one| one.kind != PropositionKind::Fallback);
            if !call.dry_run && !duplicate && has_offer() {
                let reader = self.overlay.view(&self.state);
                let room = self.allowance(view).check_room_for_impression(reader, &id, call.trust, self.now.wall);
                room.map_err(|refusal| refused(&refusal))?;
            }

            // A decision that takes nothing writes nothing. It waits only for the commands that it has read.
            let escrow = self.overlay.touched_escrow().filter(|_| !draft.decided.duplicate);
            let read = self.overlay.touched_profile(&id).max(escrow);
            self.note_visit(id, call.trust, leader);
            return after_commit(read.filter(|_| !is(InjectedFault::AnsweredFromOverlay)), Ok(Served::Decision(draft)));
        };

        let catalog = &draft.decided.view.catalog;
        if !catalog.code_pools().is_empty()
            && let Some(update) = CodeUpdate::before(&take, &self.overlay.view(&self.state), catalog)
        {
            return self.update_codes_first(update, leader);
        }

        let op = self.measure_take(take, &id, &draft.decided.view);
        Ok(Step::Take { op, revision, id, draft, supersedes: call.supersedes.is_some() })
    }

    /// Proposes `update`, and decides again: the shard may have skipped its last code.
    fn update_codes_first(&mut self, update: CodeUpdate, leader: Leader) -> Result<Step, Error> {
        let before = self.overlay.last();
        self.propose_own(ShardOp::Codes(Box::new(update)), leader);
        if self.overlay.last() == before {
            return Err(Error::unavailable("the shard could not skip a revoked promotion code; retry the call"));
        }
        Ok(Step::Again)
    }

    /// Returns true if one of the `missed` accounts counts personal codes, and is not sold out.
    fn may_get_code(&self, missed: &[AccountId]) -> bool {
        let reader = self.overlay.view(&self.state);
        missed.iter().filter_map(|id| reader.account(*id)).any(|account| account.may_get_code())
    }

    /// Returns the operation that makes a decision's reservations and updates the behavioral metrics.
    fn measure_take(&self, take: Box<Take>, id: &ProfileId, view: &TenantView) -> ShardOp {
        if view.catalog.metrics().is_empty() {
            return ShardOp::Take(take);
        }
        measuring::measure_take(&view.catalog, self.overlay.view(&self.state).profile(id).as_deref(), take)
    }

    /// Logs a panic and resets the caches, which may be half written.
    pub(super) fn panicked(&mut self, what: &str) {
        tracing::error!(
            shard = self.context.shard.0,
            what,
            "a request caused a panic, and is refused; report this as a bug"
        );
        self.caches = Caches::default();
    }
}

/// Returns the step that answers with `result`, after waiting for the uncommitted command `read`, if any.
pub(super) fn after_commit(read: Option<Sequence>, result: Result<Served, Error>) -> Result<Step, Error> {
    match read {
        Some(read) => Ok(Step::Wait(CallStage::AwaitsCommit(read, Some(result)))),
        None => result.map(Step::Answer),
    }
}
