//! Commands: applied speculatively, collected into entries, proposed one entry at a time, and begun again where the log did not take them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use proffer_engine::codec;
use proffer_engine::keys::Revision;
use proffer_engine::profile::access::{ProfileId, StateReader};
use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::{Leader, Position, ShardCommand, ShardCommandV1, ShardOp};
use proffer_engine::profile::overlay::Sequence;
use proffer_engine::profile::usage::Allowance;
use tokio::time::{Duration, Instant};

use super::ShardLeader;
use crate::catalogue::view::TenantView;
use crate::inbox::shard_request::ShardRequest;
use crate::ports::propose::{Proposed, Reason};
use crate::shard::work::{Answer, Origin, PendingCommand, Work};
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{
    ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, ENTRY_OVERHEAD_BYTES, EVIDENCE_TRIM_PAUSE, OWN_RETRY_MS, PROPOSE_TRIES,
    RETRY_AFTER_START_MS,
};
use crate::types::shard_command::Command;

impl ShardLeader {
    /// The next entry to propose, if none is under way.
    pub(crate) fn next_entry(&mut self) -> Option<(Vec<Command>, Leader)> {
        let leader = self.leader?;
        if !self.in_flight.is_empty() || self.queued.is_empty() {
            return None;
        }
        let mut bytes = 0;
        let mut joined = false;
        while let Some(pending_command) = self.queued.front() {
            let partner = self.queued.get(1).filter(|_| pending_command.joined).map_or(0, |partner| partner.bytes);
            let fits =
                bytes + pending_command.bytes + partner <= ENTRY_BYTES_MAX && self.in_flight.len() < ENTRY_COMMANDS_MAX;
            if !fits && !joined && !self.in_flight.is_empty() {
                break;
            }
            (bytes, joined) = (bytes + pending_command.bytes, pending_command.joined);
            self.in_flight.extend(self.queued.pop_front());
        }
        self.queued_bytes -= bytes;
        if is(InjectedFault::AcknowledgedBeforeCommit) {
            self.answer_in_flight();
        }
        Some((self.in_flight.iter().map(|pending_command| Arc::clone(&pending_command.command)).collect(), leader))
    }

    /// Answers everybody whose entry is under way with the speculative outcome.
    pub(super) fn answer_in_flight(&mut self) {
        let take = |pending_command: &mut PendingCommand| {
            (std::mem::replace(&mut pending_command.origin, Origin::Doubted), pending_command.expected.clone())
        };
        for (origin, expected) in self.in_flight.iter_mut().map(take).collect::<Vec<_>>() {
            self.answer_applied_command(origin, expected);
        }
    }

    /// The log takes nothing: what was formed is refused, rather than kept waiting behind an entry that does not end.
    pub(crate) fn refuse_queued(&mut self, reason: &str) {
        let formed = std::mem::take(&mut self.queued);
        if formed.is_empty() {
            return;
        }
        self.not_applied(formed, reason);
    }

    /// The log wrote nothing of these commands and never will.
    pub(super) fn not_applied(&mut self, pending_commands: impl IntoIterator<Item = PendingCommand>, reason: &str) {
        let error = Error::Unavailable { reason: reason.to_owned(), retry_after_ms: RETRY_AFTER_START_MS };
        for pending_command in pending_commands {
            self.fail(pending_command.origin, &error);
        }
        self.start_over();
    }

    /// Handles the result of proposing the in-flight entry.
    pub(crate) fn proposed(&mut self, proposed: Proposed<Outcome>) {
        let pending_commands = std::mem::take(&mut self.in_flight);
        match proposed {
            Proposed::Applied(committed) => {
                let as_speculated = pending_commands
                    .iter()
                    .zip(&committed.results)
                    .all(|(pending_command, result)| pending_command.expected == *result);
                let through = pending_commands.last().map(|pending_command| pending_command.sequence);
                for (pending_command, outcome) in pending_commands.into_iter().zip(committed.results) {
                    self.answer_applied_command(pending_command.origin, outcome);
                }
                match through {
                    Some(through) if as_speculated => {
                        self.overlay.commit(through);
                        self.release(through);
                    }
                    Some(_) | None => self.start_over(),
                }
            }
            // What was queued on top of these commands is begun again after them.
            Proposed::Refused(Reason::NotLeader(leader)) => {
                self.back_off();
                self.follow(leader);
                self.start_over();
                self.retry(pending_commands);
                self.hand_back_unless_led();
            }
            Proposed::NotApplied(reason) => {
                tracing::warn!(shard = self.context.shard.0, %reason, "an entry was not applied");
                self.not_applied(pending_commands, &reason);
            }
            Proposed::Unknown => {
                let mut again = Vec::new();
                for mut pending_command in pending_commands {
                    if pending_command.origin.may_be_repeated() {
                        pending_command.origin.doubt();
                        again.push(pending_command);
                    } else {
                        self.fail(pending_command.origin, &Error::Unknown);
                    }
                }
                self.start_over();
                self.retry(again);
                self.hand_back_unless_led();
            }
        }
    }

    pub(in crate::shard) fn write(&mut self, op: ShardOp, origin: Origin, leader: Leader) {
        let command = self.command(op, self.context.views.load().revision, leader);
        match self.apply_speculatively(&command, leader) {
            Ok((_, Outcome::Refused(refusal))) => self.reconsider(origin, &command, refusal),
            Ok((sequence, outcome)) => self.enqueue(sequence, command, outcome, origin),
            Err(error) => self.fail(origin, &error),
        }
    }

    /// Drops old data that a call about the profile `id` comes across.
    pub(in crate::shard) fn trim(&mut self, id: ProfileId, view: &TenantView, leader: Leader) {
        self.trim_history(id, view, leader);
        self.trim_evidence(view, leader);
    }

    /// Drops history that the tenant keeps no longer. It waits until an eighth is due, so few calls pay for it.
    fn trim_history(&mut self, id: ProfileId, view: &TenantView, leader: Leader) {
        let (look, age_ms) = (self.overlay.view(&self.state), view.catalog.quotas().history_ms());
        let start = look.profile(&id).and_then(|profile| profile.history_start());
        if start.is_some_and(|start| self.now().since_ms(start) > age_ms + age_ms / 8) {
            self.write(ShardOp::TrimHistory { tenant: id.tenant, customer: id.customer, age_ms }, Origin::Own, leader);
        }
    }

    /// Drops the evidence of deleted offers and categories, once there is much of it.
    fn trim_evidence(&mut self, view: &TenantView, leader: Leader) {
        if self.evidence_trimmed.is_none_or(|at| at.elapsed() >= EVIDENCE_TRIM_PAUSE)
            && let Some(deleted) =
                self.state.evidence(&view.tenant).and_then(|evidence| evidence.surplus(&view.catalog))
        {
            self.evidence_trimmed = Some(Instant::now());
            let op = ShardOp::ForgetEvidence { tenant: view.tenant.clone(), deleted: Box::new(deleted) };
            self.write(op, Origin::Own, leader);
        }
    }

    pub(in crate::shard) fn command(&self, op: ShardOp, revision: Revision, leader: Leader) -> Command {
        let revision = if is(InjectedFault::FenceSkipped) { Revision(u64::MAX) } else { revision };
        Arc::new(ShardCommand::V1(ShardCommandV1 { now: self.now(), leader, revision, op }))
    }

    /// Runs the command on what is pending, as `apply` will. One that panics must never enter the log.
    pub(in crate::shard) fn apply_speculatively(
        &mut self,
        command: &Command,
        leader: Leader,
    ) -> Result<(Sequence, Outcome), Error> {
        let position = Position { leader, index: self.applied.index };
        let (ShardCommand::V1(ShardCommandV1 { op, .. }), in_force) = (&**command, self.context.views.load());
        let allowance = op.growth().and_then(|(tenant, priority)| {
            let quotas = in_force.tenants.get(tenant)?.catalog.quotas();
            Some(Allowance {
                tenant,
                priority,
                quotas,
                shards: self.context.shards,
                is_memory_low: self.context.memory.is_low(),
            })
        });
        let ran =
            catch_unwind(AssertUnwindSafe(|| self.overlay.apply_within(&self.state, position, command, allowance)));
        ran.map_err(|_| {
            tracing::error!(shard = self.context.shard.0, command = ?command, "applying a command panics; it is refused");
            // The overlay may be half written.
            self.start_over();
            Error::Poisonous
        })
    }

    pub(in crate::shard) fn enqueue(
        &mut self,
        sequence: Sequence,
        command: Command,
        expected: Outcome,
        origin: Origin,
    ) {
        let bytes = codec::encode(&*command).len() + ENTRY_OVERHEAD_BYTES;
        self.queued_bytes += bytes;
        self.queued.push_back(PendingCommand { sequence, command, bytes, expected, origin, joined: false });
    }

    /// Puts the next queued command into the same entry as the last queued one.
    pub(in crate::shard) fn join_last(&mut self) {
        if let Some(last) = self.queued.back_mut() {
            last.joined = true;
        }
    }

    /// Drops everything pending. What is in the log's hands stays there; what was only formed, and answers that read it, are
    /// begun again.
    pub(super) fn start_over(&mut self) {
        self.overlay.clear();
        // The names that only the overlay knew are taken back: their numbers will mean others.
        self.frames.forget_names();
        self.queued_bytes = 0;
        let mut again: VecDeque<Work> = VecDeque::new();
        for pending_command in std::mem::take(&mut self.queued) {
            again.extend(pending_command.origin.into_work(&pending_command.command));
        }
        for waiter in std::mem::take(&mut self.waiting) {
            again.push_back(match waiter.answer {
                Answer::Decide(request, _) => Work::ShardRequest(ShardRequest::Decide(request)),
                Answer::Read(read) => Work::ShardRequest(ShardRequest::Read(read)),
                Answer::Refused(work, _) => work,
            });
        }
        again.append(&mut self.redo);
        self.redo = again;
        // What is in flight may still be applied: go on from there.
        let Some(leader) = self.leader else { return };
        for pending_command in &mut self.in_flight {
            let position = Position { leader, index: self.applied.index };
            let overlay = &mut self.overlay;
            let state = &self.state;
            if let Ok((sequence, outcome)) =
                catch_unwind(AssertUnwindSafe(|| overlay.apply(state, position, &pending_command.command)))
            {
                pending_command.sequence = sequence;
                pending_command.expected = outcome;
            }
        }
    }

    /// Begins commands again that the log did not take.
    pub(super) fn retry(&mut self, pending_commands: Vec<PendingCommand>) {
        let mut again = VecDeque::new();
        for mut pending_command in pending_commands {
            let ShardCommand::V1(ShardCommandV1 { op, .. }) = &*pending_command.command;
            let tries = pending_command.origin.count_try();
            if matches!(op, ShardOp::Tick | ShardOp::Lapse(_)) {
                // It falls due again.
                self.tick_pending = false;
            } else if tries > PROPOSE_TRIES {
                let reason = "the shard's leader keeps changing".to_owned();
                self.fail(pending_command.origin, &Error::Unavailable { reason, retry_after_ms: RETRY_AFTER_START_MS });
            } else {
                again.extend(pending_command.origin.into_work(&pending_command.command));
            }
        }
        again.append(&mut self.redo);
        self.redo = again;
    }

    /// Answers the caller that waits for an applied command.
    pub(super) fn answer_applied_command(&mut self, origin: Origin, outcome: Outcome) {
        match (origin, outcome) {
            (Origin::Decide(request, draft), outcome) => self.answer_applied_decision(request, draft, outcome),
            (Origin::Respond(request), outcome) => self.answer_applied_outcome(request, outcome),
            (Origin::Write(tally), Outcome::Refused(refusal)) => {
                tally.refused(crate::shard::deciding::refused(&refusal))
            }
            (Origin::Write(tally), _) => tally.applied(),
            (Origin::Own, Outcome::Refused(refusal)) => {
                tracing::warn!(shard = self.context.shard.0, %refusal, "the cluster's own command was refused");
                self.own_failed();
            }
            (Origin::Doubted, _) => {}
            (Origin::Own, _) => {
                self.tick_pending = false;
                if self.escrow_client.is_settled() {
                    self.unpark(|_| true);
                }
            }
        }
    }

    /// Handles the failure of an internal command. The command is retried after a delay: an immediate retry would hit the same obstacle (a full disk)
    /// again, forever.
    pub(super) fn own_failed(&mut self) {
        self.tick_pending = false;
        self.back_off();
    }

    pub(super) fn back_off(&mut self) {
        self.quiet_until = Instant::now() + Duration::from_millis(OWN_RETRY_MS);
    }

    /// `apply` refused a command, speculatively or from the log.
    pub(in crate::shard) fn reconsider(
        &mut self,
        origin: Origin,
        command: &Command,
        refusal: proffer_engine::profile::apply::Refusal,
    ) {
        use proffer_engine::profile::apply::Refusal;
        let origin = match (origin, &refusal) {
            (Origin::Decide(mut request, _), Refusal::CapRefused { offers, caps }) => {
                self.context.inbox.meter.note_outrun(!caps.is_empty());
                request.masked.extend(offers);
                request.contended = request.contended.saturating_add(1);
                self.redo.push_front(Work::ShardRequest(ShardRequest::Decide(request)));
                return;
            }
            (origin, _) => origin,
        };
        match refusal {
            Refusal::Fenced { need } if need > self.context.views.revision() => {
                self.behind.extend(origin.into_work(command).map(|work| (need, work)));
            }
            Refusal::Fenced { .. } | Refusal::WrongLeader | Refusal::DecisionRepeated => {
                let mut origin = origin;
                if origin.count_try() > PROPOSE_TRIES {
                    let reason = "the shard's leader keeps changing".to_owned();
                    self.fail(origin, &Error::Unavailable { reason, retry_after_ms: RETRY_AFTER_START_MS });
                } else if let Some(work) = origin.into_work(command) {
                    self.redo.push_front(work);
                }
            }
            Refusal::CapRefused { .. }
            | Refusal::IdempotencyConflict
            | Refusal::KeyTableFull
            | Refusal::QuotaExceeded(_)
            | Refusal::MemoryLow
            | Refusal::ProfileTooLarge
            | Refusal::Malformed(_)
            | Refusal::Moving
            | Refusal::Moved { .. }
            | Refusal::Unmergeable(_) => {
                let error = crate::shard::deciding::refused(&refusal);
                let until = (!self.overlay.is_empty()).then(|| self.overlay.last());
                if let Some(work) = origin.into_work(command) {
                    self.refuse_when(until, work, error);
                }
            }
        }
    }
}
