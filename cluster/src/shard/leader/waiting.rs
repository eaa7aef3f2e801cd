//! The calls that wait: for units, for a newer catalog, for a commit or for a leader.

use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::{Leader, ShardOp};
use proffer_engine::profile::store::overlay::Sequence;
use tokio::time::{Duration, Instant};

use super::{Effect, ShardLeader};
use crate::inbox::pending::{CallStage, Pending, Served};
use crate::inbox::shard::not_led;
use crate::types::error::Error;
use crate::types::limits::{BEHIND_MS, OUTCOME_WAIT_MS, OWN_RETRY_MS, WAITERS_SWEEP_MS};
use crate::types::metrics::Stage;

impl ShardLeader {
    /// Ends a call, and queues its result for the caller if it has one.
    pub(super) fn answer(&mut self, pending: Box<Pending>, result: Result<Served, Error>) {
        if pending.has_caller() {
            return self.effects.push(Effect::Answer(pending, result));
        }
        self.tick_pending = false;
        match result {
            Ok(_) => self.resume_if_idle(),
            Err(_) => self.back_off(),
        }
    }

    /// Delays the next expiry command, because an immediate retry would hit the same obstacle, such as a full disk.
    pub(super) fn back_off(&mut self) {
        self.quiet_until = self.now.instant + Duration::from_millis(OWN_RETRY_MS);
    }

    pub(super) fn wait(&mut self, mut pending: Box<Pending>, stage: CallStage) {
        if matches!(stage, CallStage::AwaitsUnits(_)) {
            pending.attempts.waited = true;
            pending.time(Stage::Units);
        } else {
            pending.time(Stage::Commit);
        }
        pending.stage = stage;
        self.waiting.push(pending);
    }

    /// Lets a call wait whose operation lacks a unit of a global cap, or fails the call once its time is up.
    /// A grant can be gone before the call resumes, so the call may wait several times.
    pub(super) fn await_grant(&mut self, mut pending: Box<Pending>, op: &ShardOp, leader: Leader) {
        self.report_changes();
        if pending.attempts.units_until.is_none() {
            self.store_opt_out(op, leader);
        }

        let until =
            *pending.attempts.units_until.get_or_insert(self.now.instant + Duration::from_millis(OUTCOME_WAIT_MS));
        if self.now.instant < until {
            return self.wait(pending, CallStage::AwaitsUnits(until));
        }

        let reason = "an offer's global cap cannot give out a unit now, so nothing was counted; retry the same request, \
                      and check that every shard has a quorum if this persists";
        self.answer(pending, Err(Error::unavailable(reason)));
    }

    /// Proposes the opt-out of an outcome by itself, because it must not wait for a unit.
    fn store_opt_out(&mut self, op: &ShardOp, leader: Leader) {
        let ShardOp::Respond(respond) = op else { return };
        let Some(opt_out) = respond.opt_out else { return };

        let mut patch = Box::<ProfilePatch>::default();
        patch.opt_outs.add.push(opt_out);
        let op = ShardOp::PatchProfile { tenant: respond.tenant.clone(), customer: respond.customer.clone(), patch };
        self.propose_own(op, leader);
    }

    /// Resumes the waiting calls whose stage satisfies `is_over`.
    fn resume(&mut self, is_over: impl Fn(&CallStage) -> bool) {
        self.ready.extend(self.waiting.extract_if(.., |pending| is_over(&pending.stage)));
    }

    /// Resumes the calls that wait for budget units, if the ledger has answered all requests.
    pub(super) fn resume_if_idle(&mut self) {
        if self.escrow_client.is_idle() {
            self.resume(|stage| matches!(stage, CallStage::AwaitsUnits(_)));
        }
    }

    /// Returns the time for the next [`ShardLeader::review_waiting`].
    pub(super) fn next_review(&self) -> Option<Instant> {
        let [soon, later] = [BEHIND_MS, WAITERS_SWEEP_MS].map(|ms| self.now.instant + Duration::from_millis(ms));
        let review_at = |stage: &CallStage| match stage {
            CallStage::AwaitsUnits(until) => *until,
            CallStage::AwaitsCatalog(_) => soon,
            CallStage::Ready
            | CallStage::Planned(_)
            | CallStage::AwaitsCommit(..)
            | CallStage::Proposed(_)
            | CallStage::Accepted(_) => later,
        };
        self.waiting.iter().map(|pending| review_at(&pending.stage)).min()
    }

    /// Resumes the calls whose wait is over, and drops those whose callers have gone.
    pub(super) fn review_waiting(&mut self) {
        let now = self.now.instant;
        let revision = self.context.views.revision();
        self.waiting.retain(|pending| !pending.is_abandoned());
        self.resume(|stage| matches!(stage, CallStage::AwaitsUnits(until) if *until <= now));
        self.resume(|stage| matches!(stage, CallStage::AwaitsCatalog(need) if *need <= revision));
    }

    /// Answers or restarts the calls that waited for the commit of commands up to `through`.
    pub(super) fn release(&mut self, through: Sequence) {
        let has_committed =
            |pending: &mut Box<Pending>| matches!(pending.stage, CallStage::AwaitsCommit(read, _) if read <= through);
        for mut pending in self.waiting.extract_if(.., has_committed).collect::<Vec<_>>() {
            if let CallStage::AwaitsCommit(_, Some(result)) = std::mem::take(&mut pending.stage) {
                self.answer(pending, result);
            } else {
                self.begin(pending, 0);
            }
        }
    }

    /// Returns the time when uncommitted calls fail after a loss of leadership, since their result may never arrive.
    pub(super) fn doubted_at(&self) -> Option<Instant> {
        let mut calls = self.in_flight.iter().filter_map(|proposal| proposal.pending.as_ref());
        let lost_at = self.lost_at.filter(|_| calls.any(|pending| pending.has_caller()));
        lost_at.map(|lost_at| lost_at + self.context.timing.longest_election())
    }

    /// Fails the calls of the proposed entry with an unknown outcome. Their commands may still be applied.
    pub(super) fn doubt_in_flight(&mut self) {
        let calls = self.in_flight.iter_mut().filter_map(|proposal| proposal.pending.take_if(|call| call.has_caller()));
        self.effects.extend(calls.map(|pending| Effect::Answer(pending, Err(Error::Unknown))));
    }

    /// Refuses all calls that are not yet proposed to the log, if this replica does not lead.
    pub(super) fn refuse_unless_leading(&mut self) {
        if !self.leads() {
            self.resume(|_| true);
            while let Some(pending) = self.ready.pop_front() {
                self.answer(pending, Err(not_led()));
            }
        }
    }
}
