//! The path of a shard command: it is applied to the overlay, packed into an entry and proposed. If the log does not
//! accept the entry, the call is retried.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use proffer_engine::budget::message::AccountId;
use proffer_engine::codec;
use proffer_engine::keys::Revision;
use proffer_engine::profile::apply::usage::Allowance;
use proffer_engine::profile::apply::{Outcome, Refusal, Took};
use proffer_engine::profile::command::trust::{Caller, Trust};
use proffer_engine::profile::command::{Leader, Position, ShardCommand, ShardOp};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::overlay::Sequence;
use tokio::time::Instant;

use super::{Effect, ShardLeader};
use crate::catalog::view::TenantView;
use crate::inbox::pending::{CallStage, Pending, Served};
use crate::inbox::shard_request::{ShardAnswer, ShardRequest, TrafficClass};
use crate::ports::propose::Proposed;
use crate::shard::recording::fits_in_log;
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::invariants::Violation;
use crate::types::limits::{
    ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, ENTRY_OVERHEAD_BYTES, EVIDENCE_TRIM_PAUSE, PROPOSE_TRIES, RETRY_AFTER_BUSY_MS,
};
use crate::types::metrics::Stage;
use crate::types::shard_command::{Command, LoggedCommand};

/// A shard command that is queued for the log or awaits its commit.
pub(super) struct Proposal {
    pub(super) command: Command,
    /// The call that waits for the command; `None` if the call was answered before the commit.
    pub(super) pending: Option<Box<Pending>>,
    sequence: Sequence,
    /// The command's expected outcome, from applying it to the overlay of uncommitted changes.
    expected: Outcome,
    /// The accounts that the ledger must hear of as soon as the command has committed.
    pub(super) urgent: Vec<AccountId>,
    bytes: usize,
    /// True if the command must be in the same entry as the next one.
    joined: bool,
}

/// The result of running a command on the overlay.
enum Speculation {
    /// The overlay has the command, unless it was refused. The list is for [`Proposal::urgent`].
    Ran((Sequence, Outcome), Vec<AccountId>),
    /// The command would mark a fact as over a global cap that may have room, so the overlay does not have it.
    LacksUnits,
    /// The command would move more stored facts than one log record can describe.
    TooLarge,
}

/// The state of the proposed entry's writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryStage {
    /// The overlay has the writes as they were proposed, so the commit can take them from there.
    Prepared,
    /// The overlay was rebuilt since the proposal, so the commit must run the commands again.
    Rerun,
    /// The committed state has the writes.
    Applied,
}

impl Proposal {
    /// Returns the command's call, reset for another attempt.
    fn into_call(self) -> Option<Box<Pending>> {
        self.pending.map(|pending| rewind(pending, &self.command))
    }
}

/// Resets a call for another attempt. A write gets its operation back from `command`.
fn rewind(mut pending: Box<Pending>, command: &ShardCommand) -> Box<Pending> {
    if let ShardRequest::Write { ops, .. } = &mut pending.request {
        ops.push(command.op.clone());
    }
    pending.stage = CallStage::Ready;
    pending
}

impl ShardLeader {
    /// Applies an operation to the overlay and queues it for the log, in the previous command's entry if `joins`.
    pub(super) fn apply_and_queue(
        &mut self,
        mut pending: Box<Pending>,
        op: ShardOp,
        revision: Revision,
        joins: bool,
        leader: Leader,
    ) {
        let revision = if is(InjectedFault::FenceSkipped) { Revision(u64::MAX) } else { revision };
        let caller = Caller { trust: pending.request.trust(), ..Caller::default() };
        let mut command = ShardCommand { now: self.log_time(), leader, revision, op, caller };

        // `begin` has opened the profile of any other call.
        if let Some((tenant, customer)) = command.op.customer().filter(|_| pending.request.customer().is_none()) {
            self.state.open(tenant, customer);
        }

        let started = Instant::now();
        match self.apply_speculatively(&mut command, leader) {
            Err(error) => self.answer(pending, Err(error)),
            Ok(Speculation::TooLarge) => self.reconsider(rewind(pending, &command), Refusal::ProfileTooLarge),
            Ok(Speculation::LacksUnits) => self.await_grant(rewind(pending, &command), &command.op, leader),
            Ok(Speculation::Ran((_, Outcome::Refused(refusal)), _)) => {
                self.reconsider(rewind(pending, &command), refusal)
            }
            Ok(Speculation::Ran((sequence, expected), urgent)) => {
                self.overlay_time += started.elapsed();
                if let Some(last) = self.queued.back_mut() {
                    last.joined = joins;
                }
                pending.time(Stage::Commit);
                let pending = Some(pending);
                let command = LoggedCommand::new(command);
                let bytes = codec::encoded_len(&*command) + ENTRY_OVERHEAD_BYTES;
                self.queued_bytes += bytes;
                self.queued.push_back(Proposal { command, pending, sequence, expected, urgent, bytes, joined: false });
            }
        }
    }

    /// Proposes an operation that no caller waits for.
    pub(in crate::shard) fn propose_own(&mut self, op: ShardOp, leader: Leader) {
        self.apply_and_queue(Pending::of_leader(), op, self.context.views.revision(), false, leader);
    }

    /// Records the visit of a visitor whose decision writes nothing, unless the last recorded visit is recent.
    pub(in crate::shard) fn note_visit(&mut self, id: ProfileId, trust: Trust, leader: Leader) {
        // Only such a call can be a visit. Others skip the lookup.
        let may_be_visit = trust.is_anonymous() || id.customer.is_visitor();
        let is_due = || self.overlay.view(&self.state).profile(&id).is_some_and(|of| of.is_visit_due(self.log_time()));
        if may_be_visit && is_due() {
            let mut pending = Pending::of_leader();
            let class = TrafficClass::Interactive(id.tenant.clone(), trust);
            pending.request = ShardRequest::Write { class, ops: Vec::new() };
            let op = ShardOp::PatchProfile { tenant: id.tenant, customer: id.customer, patch: Box::default() };
            self.apply_and_queue(pending, op, self.context.views.revision(), false, leader);
        }
    }

    /// Returns the quotas and the memory pressure that limit a tenant's writes to this shard.
    pub(in crate::shard) fn allowance<'a>(&self, view: &'a TenantView) -> Allowance<'a> {
        let slots = self.state.share().quota_slots();
        let pressure = self.context.memory.pressure();
        Allowance::new(&view.catalog, view.snapshot.zone_attribute(), view.snapshot.longest_window_ms, slots, pressure)
    }

    /// Returns true if an anonymous call could be an undetected replay, and so must not count as evidence for learning.
    pub(in crate::shard) fn may_be_replay(&self, trust: Trust, view: &TenantView) -> bool {
        trust.is_anonymous()
            && !self.allowance(view).has_room_for_site_keys(self.overlay.view(&self.state), &view.tenant)
    }

    /// Applies a command to the overlay of uncommitted changes. A command that panics never enters the log.
    fn apply_speculatively(&mut self, command: &mut ShardCommand, leader: Leader) -> Result<Speculation, Error> {
        let position = Position { leader, index: self.applied.index };
        let in_force = self.context.views.load();
        let view = command.op.growth().and_then(|(tenant, _)| in_force.tenants.get(tenant));
        let allowance = view.map(|view| self.allowance(view));
        if let Some(view) = view.filter(|_| command.op.is_reported()) {
            command.caller.day = view.snapshot.calendar().day_at(command.now);
            command.caller.report_bytes = Some(view.catalog.quotas().report_bytes);
        }

        let ran = catch_unwind(AssertUnwindSafe(|| {
            let Some((view, allowance)) = view.zip(allowance) else {
                return Speculation::Ran(self.overlay.apply(&self.state, position, command), Vec::new());
            };

            let mut trial = self.overlay.try_within(&self.state, position, command, allowance);
            while self.renew_plans(command, trial.assumed_plans(), view) {
                if !fits_in_log(command) {
                    return Speculation::TooLarge;
                }
                trial = self.overlay.try_within(&self.state, position, command, allowance);
            }

            let reader = self.overlay.view(&self.state);
            if self.escrow_client.expects_units(trial.lacking(), &reader, &view.catalog, command.now) {
                return Speculation::LacksUnits;
            }

            let urgent = trial.urgent().to_vec();
            Speculation::Ran(self.overlay.accept(&self.state, trial), urgent)
        }));
        ran.map_err(|_| {
            tracing::error!(
                shard = self.context.shard.0,
                "applying a write to a shard panicked, so the write is refused; report this as a bug"
            );
            // The overlay may be half written.
            self.start_over();
            Error::Poisonous
        })
    }

    /// Proposes to drop the expired history of the profile `id`, and the tenant's evidence of deleted offers, if due.
    pub(in crate::shard) fn trim(&mut self, id: ProfileId, view: &TenantView, leader: Leader) {
        // History is dropped once an eighth of it is due, so that few calls pay for it.
        let reader = self.overlay.view(&self.state);
        let age_ms = view.catalog.quotas().history_ms();
        let start = reader.profile(&id).and_then(|profile| profile.history_start());
        if start.is_some_and(|start| self.log_time().since_ms(start) > age_ms + age_ms / 8) {
            self.propose_own(ShardOp::TrimHistory { tenant: id.tenant, customer: id.customer, age_ms }, leader);
        }
        // The evidence of deleted offers and categories is dropped once there is much of it.
        if self.evidence_trimmed.is_none_or(|at| self.now.instant - at >= EVIDENCE_TRIM_PAUSE)
            && let Some(upkeep) = self.state.evidence(&view.tenant).and_then(|evidence| evidence.surplus(&view.catalog))
        {
            self.evidence_trimmed = Some(self.now.instant);
            let op = ShardOp::KeepUpEvidence { tenant: view.tenant.clone(), upkeep: Box::new(upkeep) };
            self.propose_own(op, leader);
        }
    }

    /// Returns true if an entry is ready to be proposed, and has room for more commands.
    pub(crate) fn can_add_to_next_entry(&self) -> bool {
        self.in_flight.is_empty() && !self.queued.is_empty() && self.queued_bytes < ENTRY_BYTES_MAX
    }

    /// Returns true if an entry awaits its commit, so that no new command can be proposed yet.
    pub(crate) fn has_entry_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns the next log entry to propose; `None` if nothing is queued or an earlier entry awaits its commit.
    pub(crate) fn next_entry(&mut self) -> Option<(Vec<Command>, Leader)> {
        let leader = self.leader?;
        if !self.in_flight.is_empty() || self.queued.is_empty() {
            return None;
        }

        let mut bytes = 0;
        let mut joined = false;
        while let Some(next) = self.queued.front() {
            let partner = self.queued.get(1).filter(|_| next.joined).map_or(0, |partner| partner.bytes);
            let fits = bytes + next.bytes + partner <= ENTRY_BYTES_MAX && self.in_flight.len() < ENTRY_COMMANDS_MAX;
            if !fits && !joined && !self.in_flight.is_empty() {
                break;
            }
            (bytes, joined) = (bytes + next.bytes, next.joined);
            self.in_flight.extend(self.queued.pop_front());
        }

        self.queued_bytes -= bytes;
        self.in_flight_stage = EntryStage::Prepared;
        if is(InjectedFault::AcknowledgedBeforeCommit) {
            for index in 0..self.in_flight.len() {
                let Proposal { command, pending, expected, .. } = &mut self.in_flight[index];
                let pending = pending.take();
                let command = Arc::clone(command);
                let expected = expected.clone();
                self.finish(pending, &command, expected);
            }
        }

        Some((self.in_flight.iter().map(|proposal| Arc::clone(&proposal.command)).collect(), leader))
    }

    /// Moves the writes of the proposed entry from the overlay to the committed state, and returns its outcomes.
    pub(super) fn commit_in_flight(&mut self) -> Vec<Outcome> {
        let mut proposals = self.in_flight.iter();
        let escrow_client = &mut self.escrow_client;
        let through = self.in_flight.last().map(|last| last.sequence).unwrap_or_default();
        self.records = self.overlay.commit(&mut self.state, through, |state| {
            proposals.next().inspect(|proposal| escrow_client.note(state, &proposal.command));
        });
        self.in_flight.iter().map(|proposal| proposal.expected.clone()).collect()
    }

    /// Handles the log's result for the entry that was last proposed.
    pub(crate) fn proposed(&mut self, proposed: Proposed<Outcome>) -> Result<(), Violation> {
        let entry = std::mem::take(&mut self.in_flight);
        match proposed {
            Proposed::Applied(committed) if committed.results.len() != entry.len() => {
                let commands = entry.len();
                let outcomes = committed.results.len();
                return Err(self.violation(format!("a log entry with {commands} commands produced {outcomes} results")));
            }
            Proposed::Applied(committed) => {
                let is_current = self.in_flight_stage == EntryStage::Applied && !self.is_overlay_stale;
                let through = entry.last().map(|proposal| proposal.sequence).filter(|_| is_current);
                for (proposal, outcome) in entry.into_iter().zip(committed.results) {
                    self.finish(proposal.pending, &proposal.command, outcome);
                }
                match through {
                    Some(through) => self.release(through),
                    None => self.start_over(),
                }
            }
            Proposed::Refused(leader) => {
                self.back_off();
                self.set_leadership(leader);
                self.retry_entry(entry);
            }
            Proposed::NotApplied(reason) => {
                tracing::warn!(
                    shard = self.context.shard.0,
                    %reason,
                    "could not commit a write to a shard, so the write had no effect and can be retried"
                );
                self.fail_all(entry, &reason);
            }
            Proposed::Unknown => {
                let mut entry = entry;
                for Proposal { pending, command, .. } in &mut entry {
                    pending.iter_mut().for_each(|pending| pending.attempts.in_doubt = true);
                    let may_retry = |pending: &Pending| command.op.is_repeatable() && pending.request.is_idempotent();
                    if let Some(pending) = pending.take_if(|pending| !may_retry(pending)) {
                        self.answer(pending, Err(Error::Unknown));
                    }
                }
                self.retry_entry(entry);
            }
        }

        self.refuse_unless_leading();
        Ok(())
    }

    /// Fails the queued calls, so that they do not wait behind an entry that the log cannot write.
    pub(crate) fn refuse_queued(&mut self, reason: &str) {
        if !self.queued.is_empty() {
            let queued = std::mem::take(&mut self.queued);
            self.fail_all(queued, reason);
        }
    }

    /// Fails the calls of commands that the log has not written and never will.
    fn fail_all(&mut self, proposals: impl IntoIterator<Item = Proposal>, reason: &str) {
        for pending in proposals.into_iter().filter_map(|proposal| proposal.pending) {
            self.answer(pending, Err(Error::unavailable(reason)));
        }
        self.start_over();
    }

    /// Answers a call whose command has been applied, or retries the call if the outcome requires it.
    fn finish(&mut self, pending: Option<Box<Pending>>, command: &ShardCommand, outcome: Outcome) {
        let ShardCommand { caller, .. } = command;
        if let Some(evictions) = caller.evictions.as_ref().filter(|_| !matches!(outcome, Outcome::Refused(_))) {
            self.effects.push(Effect::Evicted(evictions.visitors.len()));
        }

        let Some(mut pending) = pending else { return };
        let result = match (&pending.request, std::mem::take(&mut pending.stage), outcome) {
            (ShardRequest::Write { .. }, _, Outcome::Refused(refusal)) => {
                if !pending.has_caller() && !matches!(refusal, Refusal::WrongShard { .. }) {
                    tracing::warn!(
                        shard = self.context.shard.0,
                        %refusal,
                        "a shard refused an internal write; report this as a bug if it repeats"
                    );
                }
                Err(refused(&refusal))
            }
            (ShardRequest::Write { .. }, _, Outcome::Imported { records }) => {
                Ok(Served::Answer(ShardAnswer::Applied(records as usize)))
            }
            (ShardRequest::Write { .. }, ..) => Ok(Served::Answer(ShardAnswer::Applied(1))),
            (.., Outcome::Refused(refusal)) => return self.reconsider(rewind(pending, command), refusal),
            // Another call with the same key came first. From the start, this one is a retry.
            (.., Outcome::Took(Took { first_answer: Some(_), .. })) => return self.ready.push_back(pending),
            (_, CallStage::Proposed(Some(mut draft)), outcome) => {
                if let Outcome::Took(Took { decision, at, codes, .. }) = outcome {
                    (draft.decided.id, draft.decided.at, draft.decided.codes) = (decision, at, codes);
                }
                Ok(Served::Decision(draft))
            }
            (_, CallStage::Accepted(accepted), _) => Ok(Served::Answer(ShardAnswer::Code(Box::new(Ok(*accepted))))),
            (.., Outcome::Responded(responded)) => Ok(Served::Answer(ShardAnswer::Recorded(responded.into()))),
            (.., Outcome::Took(_) | Outcome::Released { .. } | Outcome::Imported { .. } | Outcome::Done) => {
                Err(Error::Unknown)
            }
        };

        self.answer(pending, result);
    }

    /// Retries, delays or fails a call whose command was refused, before or after its commit.
    fn reconsider(&mut self, mut pending: Box<Pending>, refusal: Refusal) {
        if let (ShardRequest::Decide(_), Refusal::CapRefused { offers, caps }) = (&pending.request, &refusal) {
            self.effects.push(Effect::Contended { is_for_cap: !caps.is_empty() });
            pending.attempts.masked.extend(offers);
            pending.attempts.contended = pending.attempts.contended.saturating_add(1);
            self.ready.push_front(pending);
        } else if let Refusal::Fenced { need } = refusal
            && need > self.context.views.revision()
        {
            self.wait(pending, CallStage::AwaitsCatalog(need));
        } else if matches!(refusal, Refusal::Fenced { .. } | Refusal::WrongLeader | Refusal::DecisionRepeated) {
            self.retry(pending);
        } else if self.overlay.is_empty() {
            self.answer(pending, Err(refused(&refusal)));
        } else {
            self.wait(pending, CallStage::AwaitsCommit(self.overlay.last(), Some(Err(refused(&refusal)))));
        }
    }

    /// Retries a call ahead of all others, unless it has used up its attempts.
    fn retry(&mut self, mut pending: Box<Pending>) {
        pending.attempts.proposed += 1;
        if pending.attempts.proposed > PROPOSE_TRIES {
            self.answer(
                pending,
                Err(Error::unavailable(
                    "the shard's leader keeps changing; retry, and check the nodes' load and network if this persists",
                )),
            );
        } else {
            self.ready.push_front(pending);
        }
    }

    /// Retries the calls of an entry that the log did not accept, ahead of the calls that were queued later.
    fn retry_entry(&mut self, entry: Vec<Proposal>) {
        self.start_over();
        for proposal in entry.into_iter().rev() {
            let is_tick = matches!(proposal.command.op, ShardOp::Tick | ShardOp::Lapse(_));
            match proposal.into_call() {
                // A tick falls due again by itself.
                Some(pending) if is_tick && !pending.has_caller() => self.tick_pending = false,
                Some(pending) => self.retry(pending),
                None => {}
            }
        }
    }

    /// Rebuilds the overlay of uncommitted changes from the proposed entry. Restarts all calls that depended on it.
    pub(super) fn start_over(&mut self) {
        self.overlay.clear();
        self.is_overlay_stale = false;
        // Names that only the overlay knew lose their numbers.
        self.caches.forget_names();
        self.queued_bytes = 0;

        let readers = self.waiting.extract_if(.., |pending| matches!(pending.stage, CallStage::AwaitsCommit(..)));
        let again = self.queued.drain(..).filter_map(Proposal::into_call).chain(readers);
        self.ready = again.chain(self.ready.drain(..)).collect();

        if self.in_flight_stage == EntryStage::Applied {
            return;
        }
        self.in_flight_stage = EntryStage::Rerun;
        let Some(leader) = self.leader else { return };
        let position = Position { leader, index: self.applied.index };
        for proposal in &mut self.in_flight {
            let ran = catch_unwind(AssertUnwindSafe(|| self.overlay.apply(&self.state, position, &proposal.command)));
            if let Ok(ran) = ran {
                (proposal.sequence, proposal.expected) = ran;
            }
        }
    }
}

/// Converts a command's final refusal to the error that the caller gets.
pub(in crate::shard) fn refused(refusal: &Refusal) -> Error {
    match refusal {
        Refusal::IdempotencyConflict => Error::KeyReused,
        Refusal::KeyTableFull => Error::KeysFull,
        Refusal::WrongLeader | Refusal::Fenced { .. } | Refusal::CapRefused { .. } | Refusal::DecisionRepeated => {
            Error::Unavailable { reason: refusal.to_string(), retry_after_ms: RETRY_AFTER_BUSY_MS }
        }
        Refusal::QuotaExceeded(table) => Error::QuotaExceeded(*table),
        Refusal::ProfileFull => Error::ProfileFull,
        Refusal::MemoryLow => Error::unavailable(refusal.to_string()),
        Refusal::ProfileTooLarge
        | Refusal::ImportExpired
        | Refusal::ExportForgotten
        | Refusal::ExportExpired
        | Refusal::OrderInSummary(_)
        | Refusal::ExpiredOrderInSummary
        | Refusal::OrderExpired(_)
        | Refusal::RefundOfExpiredOrder(_)
        | Refusal::OrderOfOneCopy
        | Refusal::CopyOfPage
        | Refusal::WaitingCopy
        | Refusal::BackdatedCall
        | Refusal::RepeatsOldLine
        | Refusal::KeyExpired
        | Refusal::KeyInSummary
        | Refusal::NeedsSingleRows
        | Refusal::TooManyCodes
        | Refusal::Malformed(_)
        | Refusal::NotProposed
        | Refusal::NotReserved => Error::Invalid(refusal.to_string()),
        // A move is over in a moment. A caller that waits for a leader also waits for this.
        Refusal::Moving => Error::NotLed { reason: refusal.to_string() },
        Refusal::WrongShard { epoch } => Error::WrongShard { epoch: *epoch },
        Refusal::Moved { into } => Error::Moved { into: into.clone() },
        Refusal::Forwarded { slot } => Error::Forwarded { slot: *slot },
        Refusal::Order(why) => Error::Order(*why),
        Refusal::Unmergeable(why) => Error::Unmergeable(why.clone()),
    }
}
