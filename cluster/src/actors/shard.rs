//! The actor of a shard. It feeds the leader with calls, the time and seeds, and performs the leader's effects.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::level::Level;
use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::{Leader, Position};
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::shard::ShardState;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::actors::check_level;
use crate::actors::log_adapter::{LogAdapter, LogMsg};
use crate::actors::timer::Alarm;
use crate::decision_log::{DecisionLog, ShardLog};
use crate::inbox::background::Background;
use crate::inbox::meta::MetaInbox;
use crate::inbox::pending::{CallStage, Pending};
use crate::inbox::shard::{ShardInbox, not_led};
use crate::inbox::shard_request::ShardRequest;
use crate::learning::Posting;
use crate::ports::clock::Clock;
use crate::ports::entropy::Entropy;
use crate::ports::propose::{Proposed, ReplayTime};
use crate::raft::groups::{Groups, ProposeShard};
use crate::shard::leader::{Context, Effect, Now, ShardLeader};
use crate::shard::plan::PlanJob;
use crate::types::config::Reads;
use crate::types::invariants::{Violation, Violations};
use crate::types::limits::{BATCH_REQUESTS_MAX, CONFIRM_MS_MAX, EVIDENCE_REVIEW_DELAY, GATHER_ROUNDS, LEASE_RETRY_MS};
use crate::types::task;

/// Messages of a shard's actor.
pub(crate) enum ShardMsg {
    /// A call is waiting in the inbox, or is ready to resume.
    Work,
    /// A message from the log.
    Log(LogMsg<ShardState>),
    /// The result of proposing the current log entry.
    Proposed(Proposed<Outcome>),
    /// The actor's timer has fired.
    Ring,
    /// A new catalog revision is in force on this node.
    CatalogChanged,
    /// The result of asking a quorum whether this replica is still the given leader.
    Confirmed(Leader, bool),
    /// Asks whether the actor has no work in progress.
    IsIdle(oneshot::Sender<bool>),
}

/// The actor that runs one shard's state machine and leader.
pub(crate) struct ShardActor;

/// The dependencies that a shard's actor gets from its node.
#[derive(Clone)]
pub(crate) struct ShardContext {
    pub(crate) leader: Context,
    pub(crate) inbox: Arc<ShardInbox>,
    pub(crate) meta: Arc<MetaInbox>,
    pub(crate) background: Arc<Background>,
    pub(crate) log: Arc<DecisionLog>,
    pub(crate) violations: Arc<Violations>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    /// The mechanism that keeps reads linearizable.
    pub(crate) reads: Reads,
    /// The highest feature level that this node supports.
    pub(crate) can: Level,
}

impl ShardContext {
    fn now(&self) -> Now {
        Now { instant: Instant::now(), wall: self.clock.wall() }
    }

    /// Records a violated invariant, and returns the error that stops the actor. The actor then restarts from disk.
    fn violated(&self, violation: Violation) -> ActorProcessingErr {
        let error = violation.to_string().into();
        self.violations.record(violation);
        error
    }

    fn perform(&self, effect: Effect) {
        match effect {
            Effect::Answer(pending, result) => {
                if let (ShardRequest::Decide(decide), Err(error)) = (&pending.request, &result) {
                    self.background.count(&decide.request.tenant, error);
                }
                pending.answer(result);
            }
            Effect::Report { generation, reports } => self.meta.report(self.leader.shard, generation, reports),
            Effect::Offload(pending, job) => self.offload(pending, job),
            Effect::Contended { is_for_cap: true } => self.inbox.meter.outrun_for_cap.add(1),
            Effect::Contended { is_for_cap: false } => self.inbox.meter.outrun_for_policy.add(1),
            Effect::Evicted(count) => self.inbox.meter.evicted.add(count as u64),
        }
    }

    /// Plans a decision on a background thread, then queues the call again with its plan.
    fn offload(&self, mut pending: Box<Pending>, job: Box<PlanJob>) {
        let background = Arc::clone(&self.background);
        let inbox = Arc::clone(&self.inbox);
        let tenant = job.tenant().clone();
        let plan = move || {
            (!pending.is_abandoned()).then(|| {
                pending.stage = CallStage::Planned(Box::new(job.run()));
                pending
            })
        };
        task::spawn(async move {
            if let Ok(Some(pending)) = background.run(&tenant, plan).await {
                inbox.resume(tenant, pending);
            }
        });
    }
}

/// The start arguments of a shard actor.
pub(crate) struct ShardStart {
    pub(crate) context: ShardContext,
    pub(crate) groups: Arc<dyn Groups>,
    pub(crate) state: ShardState,
    pub(crate) applied: Position,
}

/// The state of a shard actor.
pub(crate) struct ShardBody {
    leader: ShardLeader,
    context: ShardContext,
    propose: ProposeShard,
    proposals: JoinSet<()>,
    alarm: Alarm,
    posting: Posting,
    records: ShardLog,
    replay_time: ReplayTime,
    /// True while a quorum is being asked to confirm this replica's leadership.
    confirming: bool,
    /// True if this replica held the read lease at its last batch.
    may_read: bool,
    /// True if the actor has sent itself a `Work` message that is still in the mailbox.
    is_work_queued: bool,
}

impl Actor for ShardActor {
    type Msg = ShardMsg;
    type State = ShardBody;
    type Arguments = ShardStart;

    async fn pre_start(&self, myself: ActorRef<ShardMsg>, start: ShardStart) -> Result<ShardBody, ActorProcessingErr> {
        let ShardStart { context, groups, state, applied } = start;
        let replay_time = ReplayTime::default();
        let records = context.log.of_shard(context.leader.shard);
        records.begin_after(applied, state.log_time());

        let adapter = Arc::new(LogAdapter {
            actor: myself.clone(),
            records: Some(records.clone()),
            wrap: ShardMsg::Log,
            replay_time: replay_time.clone(),
        });
        let propose = groups.shard(context.leader.shard, Arc::clone(&adapter) as _);

        let mut proposals = JoinSet::new();
        let leads = propose.leader();
        task::spawn_in(&mut proposals, async move { adapter.follow(leads).await });

        let mut revisions = context.leader.views.watch();
        let actor = myself.clone();
        task::spawn_in(&mut proposals, async move {
            while revisions.changed().await.is_ok() && actor.cast(ShardMsg::CatalogChanged).is_ok() {
                tokio::time::sleep(EVIDENCE_REVIEW_DELAY).await;
            }
        });

        let leader = ShardLeader::new(context.leader.clone(), state, applied, context.now());
        let (alarm, posting) = Default::default();
        let mut body = ShardBody {
            leader,
            context,
            propose,
            proposals,
            alarm,
            posting,
            records,
            replay_time,
            confirming: false,
            may_read: false,
            is_work_queued: false,
        };
        body.publish_state()?;
        Ok(body)
    }

    async fn handle(
        &self,
        myself: ActorRef<ShardMsg>,
        message: ShardMsg,
        body: &mut ShardBody,
    ) -> Result<(), ActorProcessingErr> {
        if matches!(message, ShardMsg::Work) && body.leader.has_entry_in_flight() {
            // A write could not be proposed now anyway. The calls that are about to arrive cost less as one batch.
            tokio::task::yield_now().await;
        }

        let now = body.context.now();
        body.leader.set_time(now);
        let violated = |violation| body.context.violated(violation);

        match message {
            ShardMsg::Work => body.is_work_queued = false,
            ShardMsg::Log(LogMsg::Apply { position, commands, reply }) => {
                let outcomes = body.leader.apply(position, &commands).map_err(violated)?;
                let records = body.leader.take_records();
                body.records.append(position, body.leader.state().log_time(), &records);
                body.replay_time.add(now.instant.elapsed() + body.leader.take_overlay_time());
                body.publish_state()?;
                // The proposer may have gone. The entry is applied all the same.
                let _ = reply.send(outcomes);
            }
            ShardMsg::Proposed(proposed) => {
                body.leader.proposed(proposed).map_err(violated)?;
                // The port may know of a newer leader than the result does.
                let leader = *body.propose.leader().borrow();
                body.set_leadership(leader, &myself);
            }
            ShardMsg::Log(LogMsg::Leads(leader)) => body.set_leadership(leader, &myself),
            ShardMsg::CatalogChanged => body.leader.review_evidence_soon(),
            ShardMsg::Ring => {
                body.alarm.rang();
                if body.posting.due().is_some_and(|due| due <= Instant::now()) {
                    body.publish_state()?;
                }
                body.leader.wake();
            }
            ShardMsg::Confirmed(leader, is_leader) => {
                body.confirming = false;
                if is_leader && *body.propose.leader().borrow() == Some(leader) {
                    for _ in 0..body.leader.ready().len() {
                        let Some(pending) = body.leader.ready().pop_front() else { break };
                        body.begin(pending);
                    }
                }
            }
            ShardMsg::Log(LogMsg::Share(reply)) => {
                let _ = reply.send(body.leader.state().clone());
                return Ok(());
            }
            ShardMsg::Log(LogMsg::Install { state, position, reply }) => {
                body.leader.install(*state, position).map_err(violated)?;
                body.records.begin_after(position, body.leader.state().log_time());
                body.publish_state()?;
                let _ = reply.send(());
            }
            ShardMsg::Log(LogMsg::Abandon(reason)) => return Err(reason.into()),
            ShardMsg::IsIdle(reply) => {
                let _ = reply.send(body.leader.is_idle() && body.context.inbox.waiting() == 0);
                return Ok(());
            }
        }

        let mut started = now.instant;
        body.run_batch(&myself);
        // Before the actor closes an entry, it lets the ready tasks run. Their calls then share the entry and its syncs.
        for _ in 0..GATHER_ROUNDS {
            if !body.leader.can_add_to_next_entry() {
                break;
            }
            body.note_busy(started);
            tokio::task::yield_now().await;
            started = Instant::now();
            body.run_batch(&myself);
        }

        body.finish_turn(&myself);
        body.note_busy(started);
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<ShardMsg>, body: &mut ShardBody) -> Result<(), ActorProcessingErr> {
        body.context.inbox.close();
        Ok(())
    }
}

impl ShardBody {
    /// Publishes the gauges and tallies of the committed state. Fails if the state is at a feature level that this release does not support.
    fn publish_state(&mut self) -> Result<(), ActorProcessingErr> {
        let state = self.leader.state();
        let Context { shard, learning, .. } = &self.context.leader;
        self.posting.publish(*shard, state, learning);
        self.context.inbox.note(state);
        check_level(state.level(), self.context.can)
    }

    fn perform_effects(&mut self) {
        self.leader.effects().for_each(|effect| self.context.perform(effect));
    }

    /// Starts one call and performs its effects. While several tenants are active, charges the CPU time to the tenant.
    fn begin(&mut self, pending: Box<Pending>) {
        let ShardContext { background, clock, entropy, .. } = &self.context;
        let request = &pending.request;
        let now = self.context.now();
        let commands = request.command_count();
        // Bulk writes and scans have their own pauses.
        let payer = request.tenant().filter(|_| !request.is_bulk() && background.activity.is_shared());
        let charge = payer.map(|tenant| (background.throttle(tenant), clock.thread_time()));
        let seed = if request.needs_seed() { entropy.u64() } else { 0 };

        self.leader.set_time(now);
        self.leader.begin(pending, seed);
        self.perform_effects();

        if let Some((throttle, started)) = charge {
            throttle.charge(self.context.clock.thread_time().saturating_sub(started));
        }
        self.context.inbox.observe(commands, now.instant.elapsed());
    }

    /// Starts a batch of calls. While the log is backed up, calls stay in the inbox, whose limits then apply.
    fn begin_some(&mut self) {
        if self.leader.is_held_up() {
            return;
        }

        self.fill_batch();
        self.leader.prefetch_ready();
        for _ in 0..BATCH_REQUESTS_MAX {
            if self.leader.is_held_up() {
                break;
            }
            let Some(pending) = self.leader.ready().pop_front() else { break };
            self.begin(pending);
        }
    }

    /// Moves calls from the inbox to the leader's ready calls, until those are a full batch.
    fn fill_batch(&mut self) {
        let ready = self.leader.ready();
        let room = BATCH_REQUESTS_MAX.saturating_sub(ready.len());
        ready.extend(std::iter::from_fn(|| self.context.inbox.next()).take(room));
    }

    /// Handles a change of leadership. The inbox is open only while this replica leads.
    fn set_leadership(&mut self, leader: Option<Leader>, myself: &ActorRef<ShardMsg>) {
        self.leader.set_leadership(leader);
        match (leader, self.context.inbox.is_open()) {
            (Some(leader), false) => {
                // The inbox's waker sends the first `Work`.
                self.is_work_queued = true;
                let woken = myself.clone();
                self.context.inbox.open(leader.replica, Arc::new(move || drop(woken.cast(ShardMsg::Work))));
            }
            (None, true) => {
                self.context.inbox.close();
                self.context.inbox.turn_away().for_each(|pending| pending.answer(Err(not_led())));
            }
            (Some(_), true) | (None, false) => {}
        }
    }

    /// Takes a batch of calls from the inbox, and asks a quorum to confirm this replica's leadership for that batch.
    fn confirm(&mut self, myself: &ActorRef<ShardMsg>) {
        let Some(leader) = *self.propose.leader().borrow() else { return };
        if self.confirming || self.leader.is_held_up() {
            return;
        }

        self.fill_batch();
        if self.leader.ready().is_empty() {
            return;
        }

        self.confirming = true;
        while self.proposals.try_join_next().is_some() {}
        let propose = Arc::clone(&self.propose);
        let myself = myself.clone();
        task::spawn_in(&mut self.proposals, async move {
            let patience = Duration::from_millis(CONFIRM_MS_MAX);
            let is_leader = tokio::time::timeout(patience, propose.confirm()).await.unwrap_or(false);
            if !is_leader {
                tokio::time::sleep(Duration::from_millis(LEASE_RETRY_MS)).await;
            }
            let _ = myself.cast(ShardMsg::Confirmed(leader, is_leader));
        });
    }

    fn note_busy(&self, since: Instant) {
        self.context.inbox.meter.busy_us.add(since.elapsed().as_micros() as u64);
    }

    /// Starts a batch of calls, if this replica may read its state.
    fn run_batch(&mut self, myself: &ActorRef<ShardMsg>) {
        self.perform_effects();
        // The lease is checked before the state is read, so the state is at least as new as the check.
        self.may_read = match self.context.reads {
            Reads::Lease => self.leader.leads() && self.propose.may_read(),
            Reads::Quorum => {
                self.confirm(myself);
                false
            }
        };
        if self.may_read {
            self.begin_some();
        }
    }

    /// Proposes the queued commands, and arranges the actor's next wake-up.
    fn finish_turn(&mut self, myself: &ActorRef<ShardMsg>) {
        if let Some(reason) = self.propose.stuck() {
            self.leader.refuse_queued(&reason);
        }

        if let Some((commands, leader)) = self.leader.next_entry() {
            self.context.inbox.meter.entries.add(1);
            self.context.inbox.meter.commands.add(commands.len() as u64);
            while self.proposals.try_join_next().is_some() {}
            let propose = Arc::clone(&self.propose);
            let myself = myself.clone();
            task::spawn_in(&mut self.proposals, async move {
                let proposed = propose.propose(commands, leader).await;
                // An actor that is gone recovers from the log what it does not hear here.
                let _ = myself.cast(ShardMsg::Proposed(proposed));
            });
        }
        self.perform_effects();

        // From here on, a new call wakes the actor again.
        let has_more = self.context.inbox.rearm() || !self.leader.ready().is_empty();
        if has_more && !self.is_work_queued && self.may_read && !self.leader.is_held_up() {
            self.is_work_queued = true;
            let _ = myself.cast(ShardMsg::Work);
        }

        let ring = myself.clone();
        let lacks_lease = !self.may_read && self.context.reads == Reads::Lease && self.leader.leads();
        let again = lacks_lease.then(|| Instant::now() + Duration::from_millis(LEASE_RETRY_MS));
        let next = [self.leader.next_timer(), self.posting.due(), again].into_iter().flatten().min();
        self.alarm.set(next, move || drop(ring.cast(ShardMsg::Ring)));
    }
}
