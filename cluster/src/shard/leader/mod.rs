//! The leader of a shard. It decides on the committed state and the overlay, proposes commands, and answers once they have committed.
//!
//! The leader awaits nothing and sends nothing. Its actor gives it the time, seeds, calls and the log's results.
//! The actor then collects [`ShardLeader::effects`], [`ShardLeader::next_entry`] and [`ShardLeader::next_timer`].
//!
//! ```text
//! inbox, ready ──▶ begin ──┬─▶ queued ──▶ in flight ──┬─▶ answer
//!          ▲               └─▶ waiting ───────────────┤
//!          └──────────────────── again ───────────────┘
//! ```

mod entry;
mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::profile::apply::{Outcome, apply_logged};
use proffer_engine::profile::command::handover::HandoverStep;
use proffer_engine::profile::command::redemption::Accepted;
use proffer_engine::profile::command::{Leader, Position, ShardOp};
use proffer_engine::profile::records::LogRecord;
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::overlay::Overlay;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::{Day, Timestamp};
use tokio::time::{Duration, Instant};

use self::entry::{EntryStage, Proposal};
use crate::catalog::view::Views;
use crate::inbox::dry_run::Draft;
use crate::inbox::pending::{CallStage, Pending, Served};
use crate::inbox::shard::not_led;
use crate::inbox::shard_request::{Notice, ShardAnswer, ShardRequest};
use crate::learning::Learning;
use crate::shard::escrow_client::EscrowClient;
use crate::shard::plan::{Caches, PlanJob};
use crate::shard::reading::look_up;
use crate::types::error::Error;
use crate::types::failed_tries::FailedTries;
use crate::types::fault_injection::{InjectedFault, free_lent_units, is};
use crate::types::group::Group;
use crate::types::invariants::{Invariant, Violation};
use crate::types::limits::{
    BATCH_REQUESTS_MAX, BULK_TURN, BULK_WAIT_MS, EVIDENCE_REVIEW_DELAY, EVIDENCE_REVIEW_INTERVAL, EVIDENCE_TRIM_PAUSE,
    LOG_HEAD_TICK_MS, QUEUED_BYTES_MAX, TICK_DUE_MAX, TICK_INTERVAL,
};
use crate::types::memory::Memory;
use crate::types::metrics::Stage;
use crate::types::shard_command::Command;
use crate::types::timing::Timing;

pub(super) use self::entry::refused;

/// The node-wide state and settings that a shard's leader reads.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) shard: ShardId,

    pub(crate) memory: Arc<Memory>,
    pub(crate) views: Arc<Views>,
    pub(crate) learning: Arc<Learning>,
    /// The election timeouts of the cluster's Raft groups.
    pub(crate) timing: Timing,
    /// See [`crate::Config::escrow_wait`].
    pub(crate) escrow_wait: Duration,
}

/// The current time, by the monotonic clock and by the cluster's clock.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub(crate) instant: Instant,
    /// The current cluster time.
    pub(crate) wall: Timestamp,
}

/// An action that the leader leaves to its actor.
pub(crate) enum Effect {
    /// Answer a call.
    Answer(Box<Pending>, Result<Served, Error>),
    /// Send the shard's budget totals to the ledger.
    Report { generation: u64, reports: Vec<EscrowReport> },
    /// Plan a long decision on a background thread, then queue its call again.
    Offload(Box<Pending>, Box<PlanJob>),
    /// Count a decision that lost a race with a concurrent decision. The race was for a cap's unit if `is_for_cap` is
    /// true, and otherwise for an impression that a contact policy allows.
    Contended { is_for_cap: bool },
    /// Count this number of evicted visitor profiles.
    Evicted(usize),
}

/// The next step of a call that the leader has started.
pub(super) enum Step {
    /// Start the call again, because the leader has changed what it has read.
    Again,
    Answer(Served),
    Wait(CallStage),
    Offload(Box<PlanJob>),
    /// Propose the operation that records an event under this revision of the catalog.
    Record(ShardOp, Revision),
    /// Propose the operation that holds, redeems or refunds a code under this revision of the catalog, and then answer.
    Code(ShardOp, Revision, Box<Accepted>),
    /// Propose the operation that makes a decision's reservations.
    Take {
        op: ShardOp,
        revision: Revision,
        id: ProfileId,
        draft: Box<Draft>,
        supersedes: bool,
    },
}

/// One shard's state machine and its leader.
pub(crate) struct ShardLeader {
    pub(super) context: Context,
    pub(super) now: Now,
    pub(super) state: ShardState,
    applied: Position,
    /// The time when something in the shard's state next expires.
    due: Option<Timestamp>,
    pub(super) overlay: Overlay,
    /// True from the commit of an entry that bypassed the overlay until the overlay is rebuilt. No call may start meanwhile.
    is_overlay_stale: bool,
    /// The time that commands have taken in the overlay since the last [`ShardLeader::take_overlay_time`].
    overlay_time: Duration,
    /// This replica's id and Raft term; `None` while the replica does not lead.
    leader: Option<Leader>,
    /// The time when this replica lost leadership, if it did.
    lost_at: Option<Instant>,
    /// The calls to start or restart before any new call from the inbox.
    ready: VecDeque<Box<Pending>>,
    /// The calls that wait for budget units, for a newer catalog, or for the commit of a write that they have read.
    #[expect(clippy::vec_box, reason = "a call keeps its box from queue to queue")]
    waiting: Vec<Box<Pending>>,
    /// The commands that wait to be proposed to the log.
    queued: VecDeque<Proposal>,
    queued_bytes: usize,
    /// The commands of the proposed log entry that awaits its result. There is at most one such entry.
    in_flight: Vec<Proposal>,
    in_flight_stage: EntryStage,
    effects: Vec<Effect>,
    /// The records of the applied entries, until the actor takes them for the decision log.
    records: Vec<LogRecord>,
    pub(super) caches: Caches,
    pub(super) escrow_client: EscrowClient,
    pub(super) failed_tries: FailedTries,
    tick_pending: bool,
    /// The earliest time for the next tick, the command that expires data. Set after a tick or a failed upkeep command.
    quiet_until: Instant,
    /// The last time that this leader proposed to drop old evidence.
    evidence_trimmed: Option<Instant>,
    /// The time of the next check for tenants whose evidence must be aged or reweighted
    /// ([`ShardLeader::review_evidence`]).
    evidence_review: Option<Instant>,
}

impl ShardLeader {
    /// Creates the state machine from recovered state. `applied` is the position of the last applied entry.
    pub(crate) fn new(context: Context, state: ShardState, applied: Position, now: Now) -> Self {
        ShardLeader {
            context,
            now,
            due: state.next_due(),
            state,
            applied,
            overlay: Overlay::new(),
            is_overlay_stale: false,
            overlay_time: Duration::ZERO,
            leader: None,
            lost_at: None,
            ready: VecDeque::new(),
            waiting: Vec::new(),
            queued: VecDeque::new(),
            queued_bytes: 0,
            in_flight: Vec::new(),
            in_flight_stage: EntryStage::Applied,
            effects: Vec::new(),
            records: Vec::new(),
            caches: Caches::default(),
            escrow_client: EscrowClient::new(now.instant),
            failed_tries: FailedTries::default(),
            tick_pending: false,
            quiet_until: now.instant,
            evidence_trimmed: None,
            evidence_review: None,
        }
    }

    /// Sets the current time, which all later calls on the leader use.
    pub(crate) fn set_time(&mut self, now: Now) {
        self.now = now;
    }

    /// Removes and returns the actions that the actor has yet to perform, in order.
    pub(crate) fn effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..)
    }

    /// Removes and returns the records of the entries that were applied since the last call.
    pub(crate) fn take_records(&mut self) -> Vec<LogRecord> {
        std::mem::take(&mut self.records)
    }

    /// Returns the committed state.
    pub(crate) fn state(&self) -> &ShardState {
        &self.state
    }

    /// Returns the time that commands have taken in the overlay since the last call. Their commit does not run them again.
    pub(crate) fn take_overlay_time(&mut self) -> Duration {
        std::mem::take(&mut self.overlay_time)
    }

    /// Returns true if this replica leads.
    pub(crate) fn leads(&self) -> bool {
        self.leader.is_some()
    }

    /// Returns true if no new call may start, because this replica does not lead, too many commands are queued, or
    /// the overlay must be rebuilt first.
    pub(crate) fn is_held_up(&self) -> bool {
        self.leader.is_none() || self.queued_bytes >= QUEUED_BYTES_MAX || self.is_overlay_stale
    }

    /// Returns true if no call is under way.
    pub(crate) fn is_idle(&self) -> bool {
        let awaits_commit = self.waiting.iter().any(|pending| matches!(pending.stage, CallStage::AwaitsCommit(..)));
        self.in_flight.is_empty() && self.queued.is_empty() && self.ready.is_empty() && !awaits_commit
    }

    /// Returns the queue of calls to start or restart before any new call from the inbox.
    pub(crate) fn ready(&mut self) -> &mut VecDeque<Box<Pending>> {
        &mut self.ready
    }

    /// Brings the profiles of the [ready](ShardLeader::ready) calls into the processor's cache, if there are several.
    pub(crate) fn prefetch_ready(&self) {
        if self.ready.len() > 1 {
            let batch = self.ready.iter().take(BATCH_REQUESTS_MAX);
            self.state.prefetch_all(batch.filter_map(|pending| pending.request.customer()));
        }
    }

    /// Starts or restarts a call. Only a request that [needs a seed](ShardRequest::needs_seed) reads `seed`.
    pub(crate) fn begin(&mut self, mut pending: Box<Pending>, seed: u64) {
        let Some(leader) = self.leader else { return self.answer(pending, Err(not_led())) };
        if self.is_overlay_stale {
            return self.ready.push_back(pending);
        }

        pending.time(Stage::Decide);
        if pending.deadline.is_some_and(|deadline| deadline <= self.now.instant) {
            return self.answer(pending, Err(Error::Expired));
        }
        if !pending.request.fits(self.state.share()) && !is(InjectedFault::StaleRouteAccepted) {
            return self.answer(pending, Err(Error::WrongShard { epoch: self.state.share().epoch }));
        }

        if let Some((tenant, customer)) = pending.request.customer() {
            self.state.open(tenant, customer);
        }

        let stage = std::mem::take(&mut pending.stage);
        let step = match &mut pending.request {
            ShardRequest::Decide(decide) if decide.call.dry_run => self.copy_inputs(&decide.request, seed),
            ShardRequest::Decide(decide) => self.decide(decide, &pending.attempts, stage, seed, leader),
            ShardRequest::Record(record) => self.record(record, leader),
            ShardRequest::Code(code) => self.judge_code(code, stage),
            ShardRequest::Profile { tenant, customer } => self.read_profile(tenant, customer),
            ShardRequest::Write { ops, .. } => return self.write(std::mem::take(ops), pending, leader),
            ShardRequest::Notice(notice) => Ok(self.receive(std::mem::take(notice), leader)),
            ShardRequest::Lookup(tenant, lookup) => look_up(&self.state, tenant, lookup, self.now.wall).map(Step::from),
            ShardRequest::Handover(offset) => Ok(self.read_handover(*offset)),
            ShardRequest::LogHead { generation, erased_from, ticks } => {
                if *ticks {
                    self.advance_log_time();
                }
                Ok(self.read_log_head(self.applied, *generation, *erased_from))
            }
            ShardRequest::Scan(..) | ShardRequest::State => {
                Ok(Step::Answer(Served::State(Box::new(self.state.clone()))))
            }
        };

        match step {
            Err(error) => self.answer(pending, Err(error)),
            Ok(Step::Answer(served)) => self.answer(pending, Ok(served)),
            Ok(Step::Wait(stage)) => self.wait(pending, stage),
            Ok(Step::Again) => self.ready.push_front(pending),
            Ok(Step::Offload(job)) => self.effects.push(Effect::Offload(pending, job)),
            Ok(Step::Record(op, revision)) => self.apply_and_queue(pending, op, revision, false, leader),
            Ok(Step::Code(op, revision, accepted)) => {
                pending.stage = CallStage::Accepted(accepted);
                self.apply_and_queue(pending, op, revision, false, leader);
            }
            Ok(Step::Take { op, revision, id, draft, supersedes }) => {
                let view = Arc::clone(&draft.decided.view);
                pending.stage = CallStage::Proposed(Some(draft));
                // The old units do not go without the new ones being taken.
                self.apply_and_queue(pending, op, revision, supersedes, leader);
                self.trim(id, &view, leader);
                // A tick that shares this entry needs none of its own a moment later.
                if self.quiet_until > self.now.instant {
                    self.tick(TICK_INTERVAL / 2);
                }
            }
        }
    }

    /// Proposes each operation of a write. A bulk write that takes long gets its remaining operations back as overloaded.
    fn write(&mut self, ops: Vec<ShardOp>, mut pending: Box<Pending>, leader: Leader) {
        // A write that has begun does not expire.
        pending.deadline = None;
        let revision = self.context.views.revision();
        match <[ShardOp; 1]>::try_from(ops) {
            Ok([mut op]) => {
                self.complete_write(&mut op, pending.request.trust());
                if let ShardOp::Handover(step) = &mut op
                    && let HandoverStep::Pack { slots, .. } = &mut **step
                {
                    *slots = self.state.slots_per_parcel(*slots);
                }
                self.apply_and_queue(pending, op, revision, false, leader);
            }
            Err(ops) if ops.is_empty() => self.answer(pending, Ok(Served::Answer(ShardAnswer::Applied(0)))),
            Err(ops) => {
                let until = pending.request.is_bulk().then(|| Instant::now() + BULK_TURN);
                let mut is_turn_over = false;
                for (part, mut op) in pending.split(ops.len()).zip(ops) {
                    if is_turn_over {
                        self.answer(part, Err(Error::Overloaded { retry_after_ms: BULK_WAIT_MS }));
                    } else {
                        self.complete_write(&mut op, part.request.trust());
                        self.apply_and_queue(part, op, revision, false, leader);
                        is_turn_over = until.is_some_and(|until| until <= Instant::now());
                    }
                }
            }
        }
    }

    /// Proposes to the log the budget totals in a ledger notice that are new to the shard.
    fn receive(&mut self, notice: Notice, leader: Leader) -> Step {
        if notice.generation == self.state.generation() {
            let news = self.escrow_client.receive(&self.overlay.view(&self.state), notice);
            self.escrow_client.note_codes(&self.overlay.view(&self.state), &news, self.now.instant);
            if !news.is_empty() {
                self.propose_own(ShardOp::Escrow { generation: self.state.generation(), messages: news }, leader);
            }
            self.report_changes();
            self.resume_if_idle();
        }
        ShardAnswer::Noted.into()
    }

    /// Applies a committed entry, and returns the outcome of each command.
    pub(crate) fn apply(&mut self, position: Position, commands: &[Command]) -> Result<Vec<Outcome>, Violation> {
        let fence = self.state.fence();
        let tenants = self.state.tenants().len();
        self.check_growth("the applied index", self.applied.index + 1, position.index)?;

        let is_ours =
            self.in_flight.iter().map(|proposal| Arc::as_ptr(&proposal.command)).eq(commands.iter().map(Arc::as_ptr));
        let is_prepared =
            is_ours && self.in_flight_stage == EntryStage::Prepared && self.leader == Some(position.leader);
        self.state.prefetch_all(commands.iter().filter_map(|command| command.op.customer()));
        let outcomes = if is_prepared && self.overlay.can_commit() && !commands.iter().any(is_handover) {
            self.commit_in_flight()
        } else {
            self.is_overlay_stale = true;
            commands.iter().map(|command| self.run(position, command)).collect()
        };
        self.check_growth("the shard's minimum catalog revision", fence.0, self.state.fence().0)?;

        (self.applied, self.due) = (position, self.state.next_due());
        if self.state.tenants().len() > tenants {
            self.review_evidence_soon();
        }
        if commands.iter().any(is_handover) || !is_ours && self.leads() {
            // Reserved units may have come or gone, or an earlier attempt may have refunded units.
            self.escrow_client.report_all(&self.state);
        }

        if is_ours {
            self.in_flight_stage = EntryStage::Applied;
            self.escrow_client.note_urgent(self.in_flight.iter().flat_map(|proposal| &proposal.urgent).copied());
        } else {
            // The overlay was built on the state before this entry.
            self.start_over();
        }

        if self.leads() {
            self.report_changes();
            self.give_back();
        }
        Ok(outcomes)
    }

    /// Runs a committed command whose writes the overlay does not have.
    fn run(&mut self, position: Position, command: &Command) -> Outcome {
        self.escrow_client.note(&self.state, command);
        if is(InjectedFault::EscrowPerNode) && !self.leads() && matches!(command.op, ShardOp::Escrow { .. }) {
            return Outcome::Done;
        }
        let before = (is(InjectedFault::EscrowCountedTwice) && is_handover(command)).then(|| self.state.clone());
        let outcome = apply_logged(&mut self.state, position, command, &mut self.records);
        before.inspect(|before| free_lent_units(before, &mut self.state));
        outcome
    }

    /// Replaces the state with a snapshot from another replica.
    pub(crate) fn install(&mut self, state: ShardState, applied: Position) -> Result<(), Violation> {
        self.check_growth("the applied index", self.applied.index, applied.index)?;
        self.check_growth("the shard's minimum catalog revision", self.state.fence().0, state.fence().0)?;
        (self.due, self.state, self.applied) = (state.next_due(), state, applied);
        self.escrow_client = EscrowClient::new(self.now.instant);
        self.start_over();
        Ok(())
    }

    fn check_growth(&self, what: &str, least: u64, next: u64) -> Result<(), Violation> {
        if next < least {
            Err(self.violation(format!("{what} must be at least {least}, but is {next}")))
        } else {
            Ok(())
        }
    }

    /// Returns the error for a violated log invariant. The leader must not be used afterward.
    fn violation(&self, details: String) -> Violation {
        Violation { invariant: Invariant::Log, group: Group::Shard(self.context.shard), details }
    }

    /// Records that this replica has gained leadership, or lost it (`None`).
    pub(crate) fn set_leadership(&mut self, leader: Option<Leader>) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.lost_at = leader.is_none().then_some(self.now.instant);
        self.tick_pending = false;
        self.review_evidence_soon();
        self.start_over();
        match leader {
            Some(_) => self.escrow_client.report_all(&self.state),
            None => self.refuse_unless_leading(),
        }
    }

    /// Returns the time when [`ShardLeader::wake`] next has work.
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        if !self.leads() {
            return self.doubted_at();
        }
        let tick = self.due.filter(|_| !self.tick_pending).map(|due| {
            let ms = due.since_ms(self.log_time()).clamp(0, 60_000);
            self.quiet_until.max(self.now.instant + Duration::from_millis(ms.unsigned_abs()))
        });
        [tick, self.escrow_client.next_timer(), self.next_review(), self.evidence_review].into_iter().flatten().min()
    }

    /// Performs the scheduled work that is due: timeouts, expiry, evidence upkeep and reports to the ledger.
    pub(crate) fn wake(&mut self) {
        let now = self.now.instant;
        if !self.leads() {
            if self.doubted_at().is_some_and(|at| at <= now) {
                self.doubt_in_flight();
            }
            return;
        }
        self.review_waiting();
        self.tick(Duration::ZERO);
        if self.evidence_review.is_some_and(|at| at <= now) {
            self.review_evidence();
        }
        if let Some(reports) = self.escrow_client.round(&self.state, now) {
            self.report(reports);
            self.give_back();
        }
    }

    /// Schedules [`ShardLeader::review_evidence`], because the catalog or the shard's tenants may have changed.
    pub(crate) fn review_evidence_soon(&mut self) {
        let soon = self.now.instant + EVIDENCE_REVIEW_DELAY;
        self.evidence_review = (self.state.tenants().len() > 0).then(|| self.evidence_review.unwrap_or(soon).min(soon));
    }

    /// Queues an update of each tenant's learning evidence, if a day has passed or its evidence rules have changed.
    fn review_evidence(&mut self) {
        let in_force = self.context.views.load();
        let today = Day::of(self.log_time());
        let due = self.state.evidence_by_tenant().filter_map(|(tenant, evidence)| {
            let upkeep = evidence.due(&in_force.tenants.get(tenant)?.catalog, today)?;
            Some(ShardOp::KeepUpEvidence { tenant: tenant.clone(), upkeep: Box::new(upkeep) })
        });
        let due: Vec<_> = due.collect();
        // The log may not take an upkeep, so the next review comes sooner after one.
        let pause = if due.is_empty() { EVIDENCE_REVIEW_INTERVAL } else { EVIDENCE_TRIM_PAUSE };
        self.evidence_review = Some(self.now.instant + pause);
        due.into_iter().for_each(|op| self.queue_own(op));
    }

    /// Queues a tick, the command that removes expired data, if one is due. `early` shortens the pause between ticks.
    fn tick(&mut self, early: Duration) {
        let now = self.now.instant;
        if !self.tick_pending && self.quiet_until <= now + early && self.due.is_some_and(|due| due <= self.log_time()) {
            self.tick_pending = true;
            // After a downtime much is due at once. It lapses in parts.
            let part = self.state.due_in_part(TICK_DUE_MAX, self.log_time());
            self.quiet_until = if part.is_none() { now + TICK_INTERVAL } else { now };
            self.queue_own(part.map_or(ShardOp::Tick, ShardOp::Lapse));
        }
    }

    /// Queues a command that only advances log time, if no command has done that lately.
    fn advance_log_time(&mut self) {
        if !self.tick_pending && self.now.wall.since_ms(self.overlay.view(&self.state).log_time()) >= LOG_HEAD_TICK_MS {
            self.tick_pending = true;
            self.queue_own(ShardOp::Lapse(Timestamp(i64::MIN)));
        }
    }

    /// Returns cluster time, but never less than the time of the last command.
    pub(super) fn log_time(&self) -> Timestamp {
        self.now.wall.max(self.overlay.view(&self.state).log_time())
    }

    /// Reports returned budget units, and requests for more, to the ledger.
    pub(super) fn report_changes(&mut self) {
        let reports = self.escrow_client.reports(&self.state);
        self.report(reports);
    }

    fn report(&mut self, reports: Vec<EscrowReport>) {
        if !reports.is_empty() {
            self.effects.push(Effect::Report { generation: self.state.generation(), reports });
        }
    }

    /// Returns newly freed budget units to the ledger, for accounts that the ledger has recalled.
    fn give_back(&mut self) {
        if let Some(op) = self.escrow_client.give_back_again(&self.state) {
            self.queue_own(op);
        }
    }

    /// Queues an operation without a caller for the next batch.
    fn queue_own(&mut self, op: ShardOp) {
        let mut pending = Pending::of_leader();
        pending.request = ShardRequest::internal_write(vec![op]);
        self.ready.push_back(pending);
    }
}

fn is_handover(command: &Command) -> bool {
    matches!(command.op, ShardOp::Handover(_))
}

impl From<ShardAnswer> for Step {
    fn from(answer: ShardAnswer) -> Self {
        Step::Answer(Served::Answer(answer))
    }
}
