//! The leader's loop: decide on committed state with everything pending over it, propose what is taken,
//! answer what has committed.
//!
//! Knows neither actors nor logs: it is handed asks, entries and what became of proposals, and says what to propose next. It
//! awaits nothing.

mod entry;
mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;

use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::level::Level;
use proffer_engine::profile::access::StateReader;
use proffer_engine::profile::apply::{Outcome, apply};
use proffer_engine::profile::command::{Leader, Position, ShardCommand, ShardCommandV1, ShardOp};
use proffer_engine::profile::overlay::Overlay;
use proffer_engine::profile::shard::ShardState;
use proffer_engine::time::Timestamp;
use tokio::time::{Duration, Instant};

use crate::catalogue::view::Views;
use crate::inbox::background::Background;
use crate::inbox::meta::MetaInbox;
use crate::inbox::shard::ShardInbox;
use crate::inbox::shard_request::{DecideRequest, ShardRequest, WriteRequest};
use crate::learning::{Learning, Posting};
use crate::ports::clock::Clock;
use crate::ports::entropy::Entropy;
use crate::shard::deciding::Frames;
use crate::shard::escrow_client::EscrowClient;
use crate::shard::tally::Tally;
use crate::shard::work::{Origin, PendingCommand, Waiter, Work};
use crate::types::config::Reads;
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{BATCH_REQUESTS_MAX, BEHIND_MS, QUEUED_BYTES_MAX, TICK_DUE_MAX, WAITERS_SWEEP_MS};
use crate::types::memory::Memory;
use crate::types::shard_command::Command;
use crate::types::timing::Timing;

/// The dependencies that a leader gets from its node.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) shard: ShardId,
    /// The number of shards in the cluster.
    pub(crate) shards: u16,
    pub(crate) memory: Arc<Memory>,
    pub(crate) background: Arc<Background>,
    pub(crate) inbox: Arc<ShardInbox>,
    pub(crate) views: Arc<Views>,
    pub(crate) learning: Arc<Learning>,
    pub(crate) meta: Arc<MetaInbox>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The mechanism that keeps reads linearizable.
    pub(crate) reads: Reads,
    /// The timeouts for which replicas wait for a leader.
    pub(crate) timing: Timing,
    /// The highest feature level that this node can.
    pub(crate) can: Level,
}

/// One shard's state machine and its leader.
pub(crate) struct ShardLeader {
    pub(super) context: Context,
    pub(super) state: ShardState,
    applied: Position,
    /// Time when the state next has time-driven work.
    due: Option<Timestamp>,
    pub(super) overlay: Overlay,
    leader: Option<Leader>,
    /// Time when it lost leadership, if it did.
    lost_at: Option<Instant>,
    /// Proposed and not answered, in order: at most one entry.
    in_flight: Vec<PendingCommand>,
    /// The next entry.
    queued: VecDeque<PendingCommand>,
    queued_bytes: usize,
    /// Answers that read what is not committed yet, in order.
    waiting: VecDeque<Waiter>,
    /// To be done before anything new is.
    redo: VecDeque<Work>,
    /// Decisions that wait for units, each until its instant.
    parked: Vec<(Instant, DecideRequest)>,
    /// Calls that wait for a newer catalogue.
    behind: Vec<(Revision, Work)>,
    pub(super) frames: Frames,
    pub(super) escrow_client: EscrowClient,
    tick_pending: bool,
    /// The log did not take what the cluster itself wanted: it is not asked for a tick again before.
    quiet_until: Instant,
    posting: Posting,
    /// The last time that it proposed to drop evidence.
    evidence_trimmed: Option<Instant>,
}

impl ShardLeader {
    /// Takes over recovered state whose last entry is `applied`.
    pub(crate) fn new(context: Context, state: ShardState, applied: Position) -> Self {
        let escrow_client = EscrowClient::new(context.shard);
        let mut posting = Posting::default();
        posting.look(context.shard, &state, &context.learning);
        context.inbox.note(&state);
        ShardLeader {
            context,
            due: state.next_due(),
            state,
            applied,
            overlay: Overlay::new(),
            leader: None,
            lost_at: None,
            in_flight: Vec::new(),
            queued: VecDeque::new(),
            queued_bytes: 0,
            waiting: VecDeque::new(),
            redo: VecDeque::new(),
            parked: Vec::new(),
            behind: Vec::new(),
            frames: Frames::default(),
            escrow_client,
            tick_pending: false,
            quiet_until: Instant::now(),
            posting,
            evidence_trimmed: None,
        }
    }

    /// The committed state, shared: O(chunks). And the entry it stands at.
    pub(crate) fn share(&self) -> (ShardState, Position) {
        (self.state.clone(), self.applied)
    }

    /// Applies a committed entry. Returns the results to the caller that feeds the log.
    pub(crate) fn apply(&mut self, position: Position, commands: &[Command]) -> Vec<Outcome> {
        let ours = self.in_flight.len() == commands.len()
            && self
                .in_flight
                .iter()
                .zip(commands)
                .all(|(pending_command, command)| Arc::ptr_eq(&pending_command.command, command));
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            self.escrow_client.note(&self.state, command);
            let is_kept = !is(InjectedFault::EscrowPerNode) || self.leader.is_some() || !is_escrow(command);
            outcomes.push(if is_kept { apply(&mut self.state, position, command) } else { Outcome::Done });
        }
        (self.applied, self.due) = (position, self.state.next_due());
        self.publish_evidence();
        if !ours {
            // Somebody else's entry: what was applied speculatively to the state before it need not come true.
            self.start_over();
        }
        if self.leader.is_some() {
            self.escrow_client.send(&self.state, &self.context.meta);
            self.redo.extend(self.escrow_client.give_back_again(&self.state).map(Work::Own));
        }
        outcomes
    }

    /// Takes a state from elsewhere in place of its own, which lacks too much to be fed one entry after the other.
    pub(crate) fn install(&mut self, state: ShardState, applied: Position) {
        (self.due, self.state, self.applied) = (state.next_due(), state, applied);
        self.escrow_client = EscrowClient::new(self.context.shard);
        self.publish_evidence();
        self.start_over();
    }

    fn publish_evidence(&mut self) {
        self.posting.look(self.context.shard, &self.state, &self.context.learning);
        self.context.inbox.note(&self.state);
    }

    /// Whether this replica leads.
    pub(crate) fn leads(&self) -> bool {
        self.leader.is_some()
    }

    /// This replica leads, or does not.
    pub(crate) fn follow(&mut self, leader: Option<Leader>) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.lost_at = leader.is_none().then(Instant::now);
        self.tick_pending = false;
        self.start_over();
        match leader {
            Some(_) => self.escrow_client.report_all(&self.state),
            // What it was asked as a leader is another's to answer now: nothing of it was done, or it is in the log.
            None => self.hand_back_unless_led(),
        }
    }

    /// Does some of what waits. `true`: there is more.
    pub(crate) fn work(&mut self) -> bool {
        let Some(leader) = self.leader else { return false };
        for _ in 0..BATCH_REQUESTS_MAX {
            if self.queued_bytes >= QUEUED_BYTES_MAX {
                // The log is slower than the callers: they wait in the inbox, where they are counted.
                return false;
            }
            let Some(work) = self.redo.pop_front().or_else(|| self.context.inbox.next().map(Work::ShardRequest)) else {
                break;
            };
            let begun = Instant::now();
            let commands = match &work {
                Work::ShardRequest(request) => request.command_count(),
                Work::Op(..) | Work::Own(_) => 1,
            };
            self.perform_and_charge(work, leader);
            self.context.inbox.observe(commands, begun.elapsed());
        }
        !self.redo.is_empty() || self.context.inbox.waiting() > 0
    }

    /// The feature level that this replica has applied: it must not go on at one that its release cannot.
    pub(crate) fn level(&self) -> Level {
        self.state.level()
    }

    /// Takes what waits in the inbox in, to be done when it is confirmed that this replica leads: what comes later is not covered by that.
    /// Whether there is anything.
    pub(crate) fn stage(&mut self) -> bool {
        if self.is_held_up() {
            return false;
        }
        while self.redo.len() < BATCH_REQUESTS_MAX
            && let Some(request) = self.context.inbox.next()
        {
            self.redo.push_back(Work::ShardRequest(request));
        }
        !self.redo.is_empty()
    }

    /// Does what was taken in.
    pub(crate) fn work_staged(&mut self) {
        for _ in 0..self.redo.len() {
            let (Some(leader), Some(work)) = (self.leader, self.redo.pop_front()) else { return };
            self.perform_and_charge(work, leader);
        }
    }

    /// Returns the time when time-driven work is next due.
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        if self.leader.is_none() {
            return self.doubted_at().into_iter().chain(self.posting.due()).min();
        }
        let parked = self.parked.iter().map(|(until, _)| *until).min();
        let due = self.due.filter(|_| !self.tick_pending).map(|due| {
            let ms = due.since_ms(self.now()).clamp(0, 60_000);
            self.quiet_until.max(Instant::now() + Duration::from_millis(ms.unsigned_abs()))
        });
        let swept = (!self.waiting.is_empty()).then(|| Instant::now() + Duration::from_millis(WAITERS_SWEEP_MS));
        let asked = self.escrow_client.next_timer().into_iter().chain(self.posting.due());
        let behind = (!self.behind.is_empty()).then(|| Instant::now() + Duration::from_millis(BEHIND_MS));
        parked.into_iter().chain(due).chain(asked).chain(behind).chain(swept).min()
    }

    /// Time has passed.
    pub(crate) fn wake(&mut self) {
        if self.posting.due().is_some_and(|due| due <= Instant::now()) {
            self.publish_evidence();
        }
        if self.leader.is_none() {
            if self.doubted_at().is_some_and(|at| at <= Instant::now()) {
                self.doubt_in_flight();
            }
            return;
        }
        let now = Instant::now();
        self.unpark(|until| until <= now);
        // Whoever has stopped waiting makes room.
        self.waiting.retain(|waiter| !waiter.answer.is_abandoned());
        self.behind.retain(|(_, work)| !work.is_abandoned());
        if !self.tick_pending && self.quiet_until <= now && self.due.is_some_and(|due| due <= self.now()) {
            self.tick_pending = true;
            // After a downtime much is due at once: the next part when this one is done.
            let part = self.state.due_in_part(TICK_DUE_MAX, self.now());
            self.redo.push_back(Work::Own(part.map_or(ShardOp::Tick, ShardOp::Lapse)));
        }
        if self.escrow_client.round(&self.state, &self.context.meta, now) {
            self.redo.extend(self.escrow_client.give_back_again(&self.state).map(Work::Own));
        }
        let newest = self.context.views.revision();
        let ready = |(need, _): &mut (Revision, Work)| *need <= newest;
        let caught_up: Vec<_> = self.behind.extract_if(.., ready).map(|(_, work)| work).collect();
        self.redo.extend(caught_up);
    }

    /// Whether nothing more can be begun until the log answers, or until somebody leads.
    pub(crate) fn is_held_up(&self) -> bool {
        self.leader.is_none() || self.queued_bytes >= QUEUED_BYTES_MAX
    }

    /// Whether nothing is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
            && self.queued.is_empty()
            && self.redo.is_empty()
            && self.waiting.is_empty()
            && self.context.inbox.waiting() == 0
    }

    /// Returns the number of finished answers that wait for the log.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Cluster time, as log time has it.
    pub(super) fn now(&self) -> Timestamp {
        self.context.clock.wall().max(self.overlay.view(&self.state).log_time())
    }

    /// Does `work`. While tenants share the node, its processor time goes to its tenant's throttle.
    fn perform_and_charge(&mut self, work: Work, leader: Leader) {
        if let Work::ShardRequest(request) = &work
            && self.context.background.activity.is_shared()
            && let Some(tenant) = request.payer()
        {
            let (throttle, begun) = (self.context.background.throttle(tenant), self.context.clock.thread_time());
            self.perform(work, leader);
            throttle.charge(self.context.clock.thread_time().saturating_sub(begun));
        } else {
            self.perform(work, leader);
        }
    }

    fn perform(&mut self, work: Work, leader: Leader) {
        match work {
            Work::ShardRequest(ShardRequest::Decide(request)) => self.decide(request, leader),
            Work::ShardRequest(ShardRequest::Respond(request)) => self.respond(request, leader),
            Work::ShardRequest(ShardRequest::Write(WriteRequest { ops, deadline, reply })) => {
                if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                    reply.send(Err(Error::Expired));
                    return;
                }
                let tallies = Tally::of_each(ops.len(), reply);
                for (op, tally) in ops.into_iter().zip(tallies) {
                    self.write(op, Origin::Write(tally), leader);
                }
            }
            Work::ShardRequest(ShardRequest::Read(read)) => self.read(read),
            Work::ShardRequest(ShardRequest::Notice(notice)) if notice.generation != self.state.generation() => {}
            Work::ShardRequest(ShardRequest::Notice(notice)) => {
                let told = self.escrow_client.hear(&self.overlay.view(&self.state), notice);
                if !told.is_empty() {
                    self.write(ShardOp::escrow(self.state.generation(), told), Origin::Own, leader);
                }
                if self.escrow_client.is_settled() {
                    self.unpark(|_| true);
                }
            }
            Work::Op(op, tally) => self.write(op, Origin::Write(tally), leader),
            Work::Own(op) => self.write(op, Origin::Own, leader),
        }
    }
}

/// Whether a command is what the ledger said.
fn is_escrow(command: &Command) -> bool {
    let ShardCommand::V1(ShardCommandV1 { op, .. }) = &**command;
    matches!(op, ShardOp::Escrow(_) | ShardOp::EscrowOf { .. })
}
