//! Builds the next entry from its commands, in a defined order, and handles its result.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::budget::ledger::AccountState;
use proffer_engine::calendar::Calendar;
use proffer_engine::codec;
use proffer_engine::keys::Revision;
use proffer_engine::profile::command::Leader;
use proffer_engine::time::Timestamp;
use tokio::time::Instant;

use super::MetaLeader;
use crate::catalog::command::{Command, MetaCommand, MetaOp, MetaOutcome};
use crate::catalog::period_opening::to_open;
use crate::meta::job::{CommandOrigin, Space};
use crate::meta::membership_coordinator::PendingMembershipChange;
use crate::ports::propose::Proposed;
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{
    ENTRY_BYTES_MAX, ENTRY_CHECK_TIME, ENTRY_COMMANDS_MAX, ENTRY_OVERHEAD_BYTES, ESCROW_MESSAGES_MAX, LEDGER_ROUND_MS,
    OWN_RETRY_MS, RETRY_AFTER_START_MS,
};

impl MetaLeader {
    /// Admits the calls in the inbox, unless a log entry is in flight. Read-only calls are answered at once.
    pub(crate) fn admit_calls(&mut self) {
        while self.may_propose()
            && let Some(admitted) = self.context.inbox.next_call()
        {
            self.begin(admitted);
        }
    }

    /// Returns true if [`MetaLeader::next_entry`] would check a tenant's change now, which can take long.
    pub(crate) fn has_changes_to_check(&self) -> bool {
        self.may_propose() && !(self.urgent.is_empty() && self.open.is_empty())
    }

    fn may_propose(&self) -> bool {
        self.leader.is_some() && self.in_flight.is_empty()
    }

    /// Returns the next log entry to propose; `None` if an entry is in flight or no command is waiting.
    pub(crate) fn next_entry(&mut self) -> Option<(Vec<Command>, Leader)> {
        let leader = self.leader.filter(|_| self.may_propose())?;
        self.build_entry(leader);
        self.is_inbox_unread = self.context.inbox.rearm();
        if self.in_flight.is_empty() {
            return None;
        }
        if is(InjectedFault::AddBeforeSubtract) {
            self.tell_in_flight(leader);
        }
        Some((self.in_flight.iter().map(|(command, _)| Arc::clone(command)).collect(), leader))
    }

    /// Returns true if work is left for another batch although no entry is in flight. A batch tries at most one entry.
    pub(crate) fn wants_a_batch(&self) -> bool {
        // No call can proceed before the founding entry. If that entry fails, the timer starts the next attempt.
        let is_founded = self.state.founding().is_some();
        is_founded && self.may_propose() && (self.is_inbox_unread || self.has_unproposed())
    }

    pub(super) fn build_entry(&mut self, leader: Leader) {
        let now = self.now();
        if self.state.founding().is_none() {
            if Instant::now() < self.quiet_until {
                return;
            }
            // Nothing else can be applied before it but who founds.
            let mut space = Space::new(ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX);
            self.enqueue(MetaOp::Found(self.context.founding), CommandOrigin::Own, now, leader, &mut space);
            if let Some(op) = self.coordinator.own_enrollment(self.state.roster()) {
                self.enqueue(op, CommandOrigin::OwnStart, now, leader, &mut space);
            }
            return;
        }

        let mut space = Space::new(ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX);
        self.tried_for = self.applied.index + 1;
        while space.is_left()
            && let Some(job) = self.urgent.pop_front()
        {
            self.enqueue_job(job, now, leader, &mut space);
        }
        let urgent = std::mem::take(&mut self.behind);

        // Nothing paces exclusions, so they must not use up the others' time.
        space.time = ENTRY_CHECK_TIME;
        self.enqueue_own(now, leader, &mut space);
        self.enqueue_roster(now, leader, &mut space);
        while space.is_left()
            && let Some(job) = self.open.pop_front()
        {
            self.enqueue_job(job, now, leader, &mut space);
        }

        self.urgent.extend(urgent);
        // They go first in the next entry, or a stream of edits would keep a change set waiting.
        self.behind.drain(..).rev().for_each(|job| self.open.push_front(job));
    }

    pub(super) fn has_unproposed(&self) -> bool {
        !self.urgent.is_empty() || !self.open.is_empty() || self.coordinator.has_requests()
    }

    /// Handles the result of the entry in flight.
    pub(crate) fn proposed(&mut self, proposed: Proposed<MetaOutcome>) {
        let parts = std::mem::take(&mut self.in_flight);
        match proposed {
            Proposed::Applied(committed) => {
                let revision = Revision(committed.position.index);
                for ((_, part), outcome) in parts.into_iter().zip(committed.results) {
                    self.handle_outcome(part, outcome, revision);
                }
                return;
            }
            Proposed::Refused(leader) => {
                self.back_off();
                for (command, part) in parts.into_iter().rev() {
                    self.retry(&command, part);
                }
                self.set_leadership(leader);
                if self.leader.is_none() {
                    // It may have been lost before the refusal came: then what is begun again has nobody to begin it.
                    self.hand_back();
                }
            }
            Proposed::NotApplied(reason) => {
                tracing::warn!(
                    %reason,
                    "could not commit a write to the catalog, so the write had no effect and can be retried"
                );
                self.back_off();
                let retry_after_ms = RETRY_AFTER_START_MS;
                self.fail_all(parts, &Error::Unavailable { reason, retry_after_ms });
            }
            Proposed::Unknown => self.fail_all(parts, &Error::Unknown),
        }
        self.tried = self.state.catalog().clone();
    }

    pub(super) fn back_off(&mut self) {
        self.quiet_until = Instant::now() + Duration::from_millis(OWN_RETRY_MS);
    }

    /// Adds the leader's own commands to the entry: shard reports, periods that begin or end, and pacing steps.
    pub(super) fn enqueue_own(&mut self, now: Timestamp, leader: Leader, space: &mut Space) {
        let is_quiet = Instant::now() < self.quiet_until;
        while space.is_left()
            && let Some((shard, generation, reports)) = self.context.inbox.next_reports()
        {
            // While the log takes nothing, reports are let go: the shards report again.
            if !is_quiet {
                let part = CommandOrigin::Settle(shard, reports.clone());
                self.enqueue(MetaOp::Settle { generation, shard, reports }, part, now, leader, space);
            }
        }

        let due = if is_quiet { Vec::new() } else { self.period_openings.due(now) };
        let mut open = Vec::new();
        for (tenant, offer) in due {
            // With the exclusions that stand earlier in this entry.
            let Some(catalog) = self.tried.tenant(&tenant) else { continue };
            let Some(number) = self.state.number(&tenant) else { continue };
            let calendar = Calendar::of(catalog.settings());
            open.extend(to_open(catalog, &calendar, number, offer, self.state.ledger(), now));
            if open.len() >= ESCROW_MESSAGES_MAX {
                break;
            }
        }
        if !open.is_empty() {
            self.enqueue(MetaOp::Open(open), CommandOrigin::Open { job: None }, now, leader, space);
        }

        if self.last_round.elapsed() >= Duration::from_millis(LEDGER_ROUND_MS) {
            self.last_round = Instant::now();
            self.tell_again();
            let over = |state: AccountState, until: Timestamp| state == AccountState::Open && until <= now;
            let mut accounts = self.state.ledger().accounts();
            let ended = accounts.any(|(_, account)| over(account.state(), account.span().until));
            drop(accounts);
            if ended && !is_quiet {
                self.enqueue(MetaOp::EndPeriods, CommandOrigin::Own, now, leader, space);
            }
            if !is_quiet && self.state.ledger().needs_step(now) {
                self.enqueue(MetaOp::Pace, CommandOrigin::Own, now, leader, space);
            }
        }
    }

    /// Adds the commands about nodes, replicas and groups to the entry: first the requested ones, then the planner's.
    pub(super) fn enqueue_roster(&mut self, now: Timestamp, leader: Leader, space: &mut Space) {
        let roster = Arc::clone(self.state.roster());
        let is_quiet = Instant::now() < self.quiet_until;
        if let Some(op) = self.coordinator.own_enrollment(&roster).filter(|_| !is_quiet) {
            self.enqueue(op, CommandOrigin::OwnStart, now, leader, space);
        }
        while space.is_left()
            && let Some(commands) = self.coordinator.next_request(&roster)
        {
            let is_report = commands.iter().all(|(op, _)| matches!(op, MetaOp::Configured(_) | MetaOp::Lend(..)));
            for (op, change) in commands {
                self.enqueue(op, CommandOrigin::Roster(change), now, leader, space);
            }
            // Further commands wait for the next entry, because `roster` lacks this change. A target that is planned
            // without a node that has just joined would drop that node's replica.
            if !is_report {
                return;
            }
        }
        if !is_quiet && space.is_left() {
            for op in self.coordinator.plan(&roster, Instant::now()) {
                self.enqueue(op, CommandOrigin::Roster(PendingMembershipChange::Own), now, leader, space);
            }
        }
    }

    pub(super) fn enqueue(
        &mut self,
        op: MetaOp,
        part: CommandOrigin,
        now: Timestamp,
        leader: Leader,
        space: &mut Space,
    ) {
        let command = Arc::new(MetaCommand { now, leader, op });
        space.take(codec::encoded_len(&*command) + ENTRY_OVERHEAD_BYTES);
        self.in_flight.push((command, part));
    }
}
