//! The actor of the meta group.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use proffer_engine::level::Level;
use proffer_engine::profile::command::{Leader, Position};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::actors::acknowledge::acknowledge;
use crate::actors::check_level;
use crate::actors::fences::Fences;
use crate::actors::log_adapter::{LogAdapter, LogMsg};
use crate::actors::timer::Alarm;
use crate::catalog::command::{MetaOp, MetaOutcome};
use crate::catalog::compile::Compiled;
use crate::catalog::state::MetaState;
use crate::meta::leader::{Context, MetaLeader};
use crate::ports::fatal::Fatal;
use crate::ports::offload::{self, Lost, Offload, Pool};
use crate::ports::propose::{Proposed, ReplayTime};
use crate::raft::groups::{Groups, ProposeMeta};
use crate::types::limits::ESCROW_MESSAGES_MAX;
use crate::types::task;

/// Messages of the meta group's actor.
pub(crate) enum MetaMsg {
    /// A request is waiting in the inbox.
    Work,
    /// A message from the log.
    Log(LogMsg<MetaState>),
    /// The result of proposing the current log entry.
    Proposed(Proposed<MetaOutcome>),
    /// The compile of a tenant's catalog has finished.
    Compiled(Box<Compiled>),
    /// The actor's timer has fired.
    Ring,
    /// Asks whether the actor has no work in progress.
    IsIdle(oneshot::Sender<bool>),
}

/// The actor that runs the meta group's state machine and leader.
pub(crate) struct MetaActor;

/// The start arguments of the meta actor.
pub(crate) struct MetaStart {
    pub(crate) context: Context,
    pub(crate) groups: Arc<dyn Groups>,
    pub(crate) offload: Arc<dyn Offload>,
    pub(crate) fatal: Arc<dyn Fatal>,
    pub(crate) state: MetaState,
    pub(crate) applied: Position,
}

/// The state of the meta actor.
pub(crate) struct MetaBody {
    /// The meta leader; `None` only while one of its steps runs on another thread.
    leader: Option<Box<MetaLeader>>,
    context: Context,
    propose: ProposeMeta,
    offload: Arc<dyn Offload>,
    fatal: Arc<dyn Fatal>,
    tasks: JoinSet<()>,
    fences: Fences,
    alarm: Alarm,
    replay_time: ReplayTime,
    /// True if the actor has sent itself a `Work` message that is still in the mailbox.
    is_work_queued: bool,
}

impl Actor for MetaActor {
    type Msg = MetaMsg;
    type State = MetaBody;
    type Arguments = MetaStart;

    async fn pre_start(&self, myself: ActorRef<MetaMsg>, start: MetaStart) -> Result<MetaBody, ActorProcessingErr> {
        let MetaStart { context, groups, offload, fatal, state, applied } = start;
        let replay_time = ReplayTime::default();
        let adapter = Arc::new(LogAdapter {
            records: None,
            actor: myself.clone(),
            wrap: MetaMsg::Log,
            replay_time: replay_time.clone(),
        });
        let propose = groups.meta(Arc::clone(&adapter) as _);

        let mut tasks = JoinSet::new();
        let leads = propose.leader();
        task::spawn_in(&mut tasks, async move { adapter.follow(leads).await });

        let views = Arc::clone(&context.views);
        let waker = myself.clone();
        task::spawn_in(&mut tasks, async move {
            // Once it is known how far the catalog goes, what is recovered may be worth compiling.
            views.known().await;
            let _ = waker.cast(MetaMsg::Work);
        });

        let fences = Fences::new(&context, &mut tasks);
        let leader = MetaLeader::new(context.clone(), state, applied);
        check_level(leader.level(), context.can)?;

        let granter = Arc::clone(leader.lease_granter());
        let inbox = Arc::clone(&context.inbox);
        let granting = granter.run(inbox, Arc::clone(&propose), Arc::clone(&context.lease_holder));
        let actor = myself.clone();
        task::spawn_in(&mut tasks, async move {
            // Only a panic ends it. The actor's successor starts another.
            let _panic = AssertUnwindSafe(granting).catch_unwind().await;
            let _ = actor.cast(MetaMsg::Log(LogMsg::Abandon(
                "the task that grants catalog leases panicked; report this as a bug".to_owned(),
            )));
        });

        Ok(MetaBody {
            leader: Some(Box::new(leader)),
            context,
            propose,
            offload,
            fatal,
            tasks,
            fences,
            alarm: Alarm::default(),
            replay_time,
            is_work_queued: false,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<MetaMsg>,
        message: MetaMsg,
        body: &mut MetaBody,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            MetaMsg::Work => body.is_work_queued = false,
            MetaMsg::Log(LogMsg::Apply { position, commands, reply }) => {
                let opens_many = |op: &MetaOp| matches!(op, MetaOp::Open(open) if open.len() >= ESCROW_MESSAGES_MAX);
                let is_long = commands.iter().any(|command| command.is_change() || opens_many(&command.op));
                let apply = move |leader: &mut MetaLeader| {
                    let started = Instant::now();
                    (leader.apply(position, &commands), started.elapsed())
                };
                let (outcomes, took) = body.run_step(is_long, apply).await?;
                body.replay_time.add(took);
                check_level(body.leader().level(), body.context.can)?;
                // Whoever proposed may have gone; the entry is applied all the same.
                let _ = reply.send(outcomes);
            }
            MetaMsg::Proposed(proposed) => {
                body.leader().proposed(proposed);
                // What the answer said of the leader may be older than what the port says by now.
                let leader = *body.propose.leader().borrow();
                body.set_leadership(leader, &myself);
            }
            MetaMsg::Log(LogMsg::Leads(leader)) => body.set_leadership(leader, &myself),
            MetaMsg::Compiled(compiled) => body.leader().compiled(*compiled),
            MetaMsg::Ring => body.alarm.rang(),
            MetaMsg::Log(LogMsg::Share(reply)) => {
                let _ = reply.send(body.leader().share());
                return Ok(());
            }
            MetaMsg::Log(LogMsg::Install { state, position, reply }) => {
                body.leader().install(*state, position);
                check_level(body.leader().level(), body.context.can)?;
                let _ = reply.send(());
            }
            MetaMsg::Log(LogMsg::Abandon(reason)) => return Err(reason.into()),
            MetaMsg::IsIdle(reply) => {
                let _ = reply.send(body.leader().is_idle());
                return Ok(());
            }
        }
        Ok(body.run_batch(&myself).await?)
    }

    async fn post_stop(&self, _: ActorRef<MetaMsg>, body: &mut MetaBody) -> Result<(), ActorProcessingErr> {
        body.context.inbox.close();
        Ok(())
    }
}

impl MetaBody {
    fn leader(&mut self) -> &mut MetaLeader {
        self.leader.as_mut().expect("the actor ends if a step does not return it")
    }

    /// Runs a step of the meta leader. A long step runs on another thread, so that it delays no decisions or leases.
    async fn run_step<T: Send + 'static>(
        &mut self,
        is_long: bool,
        step: impl FnOnce(&mut MetaLeader) -> T + Send + 'static,
    ) -> Result<T, Lost> {
        let Some(mut leader) = self.leader.take_if(|_| is_long) else { return Ok(step(self.leader())) };
        let (result, leader) =
            offload::call(&*self.offload, Pool::Catalog, move || (step(&mut leader), leader)).await?;
        self.leader = Some(leader);
        Ok(result)
    }

    /// Handles a change of leadership. The inbox is open only while this replica leads.
    fn set_leadership(&mut self, leader: Option<Leader>, myself: &ActorRef<MetaMsg>) {
        self.leader().set_leadership(leader);
        match (leader, self.context.inbox.is_up()) {
            (Some(_), false) => {
                let woken = myself.clone();
                let granter = Arc::downgrade(self.leader().lease_granter());
                let wake_granter = move || granter.upgrade().iter().for_each(|granter| granter.wake());
                self.context.inbox.open(Arc::new(move || drop(woken.cast(MetaMsg::Work))), Arc::new(wake_granter));
            }
            (None, true) => {
                self.context.inbox.close();
                self.leader().turn_away();
            }
            (Some(_), true) | (None, false) => {}
        }
    }

    fn start_compiles(&mut self, myself: &ActorRef<MetaMsg>) {
        for compile in self.leader().next_compiles() {
            let throttle = self.context.background.throttle(compile.tenant());
            let clock = Arc::clone(&self.context.clock);
            let run = move || {
                let started = clock.thread_time();
                (compile.run(), clock.thread_time().saturating_sub(started))
            };

            let offload = Arc::clone(&self.offload);
            let fatal = Arc::clone(&self.fatal);
            let myself = myself.clone();
            task::spawn_in(&mut self.tasks, async move {
                match offload::call(&*offload, Pool::Bulk, run).await {
                    Ok((compiled, time)) => {
                        throttle.charge_edit(time);
                        let masked = compiled.with_masks();
                        let _ = myself.cast(MetaMsg::Compiled(Box::new(compiled)));
                        // The next compile, which may be for an emergency exclusion, does not wait for the masks.
                        if let Some(snapshot) = masked {
                            // The job ends early once it alone holds the snapshot: a newer one has replaced it.
                            let fill = move || snapshot.fill_masks(|| Arc::strong_count(&snapshot) > 1);
                            let _filled = offload::call(&*offload, Pool::Background, fill).await;
                        }
                    }
                    // The compiler has panicked: no later catalog can be put in force.
                    Err(error) => fatal.stop(&format!("could not compile the catalog: {error}")),
                }
            });
        }
    }

    async fn run_batch(&mut self, myself: &ActorRef<MetaMsg>) -> Result<(), Lost> {
        while self.tasks.try_join_next().is_some() {}
        self.start_compiles(myself);
        self.leader().admit_calls();
        let is_long = self.leader().has_changes_to_check();
        if is_long {
            // Finished changes do not wait for the next check.
            self.acknowledge();
        }

        if let Some((commands, leader)) = self.run_step(is_long, MetaLeader::next_entry).await? {
            let propose = Arc::clone(&self.propose);
            let myself = myself.clone();
            task::spawn_in(&mut self.tasks, async move {
                let proposed = propose.propose(commands, leader).await;
                let _ = myself.cast(MetaMsg::Proposed(proposed));
            });
        }

        if self.leader().wants_a_batch() && !self.is_work_queued {
            self.is_work_queued = true;
            let _ = myself.cast(MetaMsg::Work);
        }

        self.acknowledge();
        let ring = myself.clone();
        let next = self.leader().next_timer();
        self.alarm.set(next, move || drop(ring.cast(MetaMsg::Ring)));
        Ok(())
    }

    /// Tells the shards of the newest exclusion, and starts to answer the calls whose catalog changes are in force.
    fn acknowledge(&mut self) {
        let shards = self.leader().shards();
        if let Some(fence) = self.leader().fence_to_tell() {
            let level = self.leader().level();
            self.fences.raise(fence, level, shards);
        }
        for ready in self.leader().acknowledgments() {
            // Its exclusion is committed, also if another leads by now.
            ready.fence.into_iter().for_each(|fence| self.fences.raise(fence, Level::FIRST, shards));
            task::spawn_in(&mut self.tasks, acknowledge(self.context.clone(), ready));
        }
    }
}
