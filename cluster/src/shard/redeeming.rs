//! Calls about promotion codes on the shard's leader (docs/adr/0068).

use std::time::Duration;

use proffer_engine::budget::message::AccountId;
use proffer_engine::decide::Situation;
use proffer_engine::decide::redemption::Obstacle;
use proffer_engine::profile::command::redemption::{CodeCall, CodeStep, Rejection};
use proffer_engine::profile::state::view::Instant as Moment;
use proffer_engine::profile::store::access::{ProfileId, StateReader};

use crate::inbox::pending::{CallStage, Served};
use crate::inbox::shard_request::{CodeRequest, ShardAnswer};
use crate::shard::deciding::after_commit;
use crate::shard::leader::{ShardLeader, Step, refused};
use crate::shard::plan::guarded;
use crate::types::error::Error;
use crate::types::limits::CODE_WAIT_MS;

impl ShardLeader {
    /// Judges a call about a code, and returns what the leader must do next: answer, wait for a unit, or propose a command.
    pub(super) fn judge_code(&mut self, code: &CodeRequest, stage: CallStage) -> Result<Step, Error> {
        let request = &code.request;
        let now = self.log_time();
        let in_force = self.context.views.load();
        if in_force.is_held(&request.tenant) {
            return Ok(Step::Wait(CallStage::AwaitsCatalog(in_force.revision)));
        }

        let view = in_force.tenants.get(&request.tenant);
        let view = view.ok_or_else(|| Error::UnknownTenant(request.tenant.to_string()))?;
        let id = ProfileId { tenant: request.tenant.clone(), customer: request.customer.clone() };
        let reader = self.overlay.view(&self.state);
        let secret = self.state.share().key;
        let loaded = reader.load(&id);
        let subject = loaded.subject();
        let read = self.overlay.touched_profile(&id);
        if let Some(Err(refusal)) = subject.profile.map(|profile| profile.check_active(now)) {
            return after_commit(read, Err(refused(&refusal)));
        }

        let customer = secret.digest(&id.tenant, &id.customer.0);
        let blocked_until = code.call.blocked_until.max(self.failed_tries.blocked_until(customer, now));
        let call = CodeCall { blocked_until, ..code.call.clone() };

        let (binding, _, frame) = self.caches.of(view, now);
        let escrow = &reader.escrow(view.number);
        let learned = &self.context.learning.of(&view.tenant);
        let at = &Moment { now, frame };
        let situation = Situation { snapshot: &view.snapshot, subject, escrow, learned, request, at };
        let planned = guarded(|| Ok(situation.plan_code(&call, (&view.catalog, &secret), binding)));

        // A merge may have brought another customer's redemption for a moved order, which can be refunded here.
        let is_own_refund = matches!(call.step, CodeStep::Refund(_)) && matches!(planned, Ok(Ok(_)));
        if let Some((profile, order_id)) = subject.profile.zip(call.step.order_id()).filter(|_| !is_own_refund)
            && let Err(refusal) = profile.check_order_is_own(order_id, (&id.tenant, &secret), now, true)
        {
            return after_commit(read, Err(refused(&refusal)));
        }

        let answer = match planned.inspect_err(|_| self.panicked("checking a promotion code"))? {
            Ok((accepted, Some(op))) => return Ok(Step::Code(op, in_force.revision, Box::new(accepted))),
            Ok((accepted, None)) => ShardAnswer::Code(Box::new(Ok(accepted))),
            Err(Obstacle::Rejected(rejection)) => {
                if rejection == Rejection::UnknownCode && blocked_until.is_none() {
                    self.failed_tries.count(customer, now);
                }
                ShardAnswer::Code(Box::new(Err(rejection)))
            }
            Err(Obstacle::Short(shortage)) => {
                let missed: Vec<AccountId> = shortage.accounts.iter().map(|(account, _)| *account).collect();
                match self.await_units(code, &missed, stage) {
                    Some(wait) => return Ok(wait),
                    None => ShardAnswer::Short(shortage),
                }
            }
            Err(Obstacle::CatalogBehind) => {
                return Err(Error::unavailable(
                    "the shard's leader has not received the latest catalog yet; retry shortly",
                ));
            }
            Err(Obstacle::OverBudget(spender)) => return Err(view.over_budget(spender)),
        };

        after_commit(read.max(self.overlay.touched_escrow()), Ok(Served::Answer(answer)))
    }

    /// Asks the ledger for the `missed` accounts. Returns the step that waits for them, unless waiting is useless or over.
    fn await_units(&mut self, code: &CodeRequest, missed: &[AccountId], stage: CallStage) -> Option<Step> {
        if code.call.step == CodeStep::Check {
            return None;
        }

        self.escrow_client.want(missed);
        self.report_changes();
        let until = if let CallStage::AwaitsUnits(until) = stage {
            until
        } else {
            self.now.instant + Duration::from_millis(CODE_WAIT_MS)
        };

        let reader = self.overlay.view(&self.state);
        let may_come = |id: &AccountId| reader.account(*id).is_none_or(|account| !account.is_sold_out());
        let is_worthwhile = code.expects_unit || missed.iter().all(may_come);
        (is_worthwhile && self.now.instant < until).then_some(Step::Wait(CallStage::AwaitsUnits(until)))
    }
}
