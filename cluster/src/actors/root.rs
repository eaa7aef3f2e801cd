//! The supervisor. It starts the node's actors, restarts a failed one from snapshot and log, ends the process if one
//! keeps failing, and drains them at shutdown.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::profile::command::Position;
use proffer_engine::profile::store::shard::ShardState;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::actors::log_adapter::LogMsg;
use crate::actors::meta::{MetaActor, MetaMsg, MetaStart};
use crate::actors::shard::{ShardActor, ShardContext, ShardMsg, ShardStart};
use crate::catalog::state::MetaState;
use crate::meta::leader::Context as MetaContext;
use crate::ports::fatal::Fatal;
use crate::ports::offload::Offload;
use crate::raft::groups::Groups;
use crate::types::error::StartError;
use crate::types::group::Group;
use crate::types::limits::{
    ACTOR_BACK_OFF_MS, ACTOR_DEATHS_MAX, ACTOR_DEATHS_WITHIN_MS, DRAIN_MS_MAX, DRAIN_POLL_MS, SNAPSHOT_ROUND_MS,
};
use crate::types::remedy;
use crate::types::task;

/// Messages of the supervisor.
pub(crate) enum RootMsg {
    /// Start a group's actor with its recovered state.
    Revive(Box<Recovered>),
    /// Stop the actor of a group that is no longer assigned to this node. Its replica has already stopped.
    Unhost(Group, oneshot::Sender<()>),
    /// Asks for a copy of the meta group's state.
    ShareMeta(oneshot::Sender<MetaState>),
    /// Restart a replica that is permanently stuck, together with its actor.
    Restart(Group),
    /// Check whether snapshots are due.
    Round,
    /// Finish the work in progress, write snapshots and close the log.
    Drain,
}

/// A group's state as recovered from disk, with the position of its last applied entry.
pub(crate) enum Recovered {
    Meta(MetaState, Position),
    Shard(ShardContext, Box<ShardState>, Position),
}

impl Recovered {
    fn group(&self) -> Group {
        match self {
            Recovered::Meta(..) => Group::Meta,
            Recovered::Shard(context, ..) => Group::Shard(context.leader.shard),
        }
    }
}

/// The actor that supervises the actors of all groups on this node.
pub(crate) struct Root;

/// The start arguments of the root actor.
pub(crate) struct RootStart {
    pub(crate) node: String,
    pub(crate) groups: Arc<dyn Groups>,
    pub(crate) offload: Arc<dyn Offload>,
    pub(crate) fatal: Arc<dyn Fatal>,
    pub(crate) meta: MetaContext,
    pub(crate) shards: Vec<ShardContext>,
    pub(crate) drained: watch::Sender<bool>,
}

/// The state of the root actor.
pub(crate) struct RootBody {
    start: RootStart,
    meta: Option<ActorRef<MetaMsg>>,
    shards: BTreeMap<Group, ActorRef<ShardMsg>>,
    /// The group of each actor.
    groups: HashMap<ActorId, Group>,
    deaths: BTreeMap<Group, Vec<Instant>>,
    draining: bool,
    generation: u64,
}

/// A handle for sending requests to the supervisor.
#[derive(Clone)]
pub(crate) struct Supervisor {
    root: ActorRef<RootMsg>,
    /// The node resources that each shard's actor needs.
    shards: Arc<Vec<ShardContext>>,
}

impl Supervisor {
    /// Recovers a group that was newly assigned to this node, and starts its actor.
    ///
    /// # Errors
    /// If the group's stored data cannot be read.
    pub(crate) async fn host(&self, group: Group, groups: &dyn Groups) -> Result<(), StartError> {
        let recovered = recover(group, groups, &self.shards).await?;
        let _ = self.root.cast(RootMsg::Revive(Box::new(recovered)));
        Ok(())
    }

    /// Stops the actor of a group that is no longer assigned to this node. Its replica must have stopped.
    pub(crate) async fn unhost(&self, group: Group) {
        let (done, ended) = oneshot::channel();
        let _ = self.root.cast(RootMsg::Unhost(group, done));
        // An error means that the supervisor is gone, and all actors with it.
        let _ = ended.await;
    }

    /// Returns the meta group's state as applied on this node; `None` if it is not available.
    pub(crate) async fn catalog(&self) -> Option<MetaState> {
        let (reply, answer) = oneshot::channel();
        let _ = self.root.cast(RootMsg::ShareMeta(reply));
        // An error means that its actor is gone, and comes again.
        answer.await.ok()
    }

    /// Restarts a group's replica and its actor.
    pub(crate) fn restart(&self, group: Group) {
        let _ = self.root.cast(RootMsg::Restart(group));
    }

    /// Finishes the work in progress, writes snapshots and closes the log.
    pub(crate) fn drain(&self) {
        let _ = self.root.cast(RootMsg::Drain);
    }
}

/// Reads a group's state from snapshot and log.
pub(crate) async fn recover(
    group: Group,
    groups: &dyn Groups,
    shards: &[ShardContext],
) -> Result<Recovered, StartError> {
    match group {
        Group::Meta => groups.recover_meta().await.map(|(state, at)| Recovered::Meta(state, at)),
        Group::Shard(shard) => {
            let context = shards.get(usize::from(shard.0)).cloned();
            let context = context.ok_or_else(|| StartError::Recovery {
                what: group.to_string(),
                reason: "the shard number is out of range; report this as a bug".to_owned(),
            })?;
            let (state, at) = groups.recover_shard(shard).await?;
            Ok(Recovered::Shard(context, Box::new(state), at))
        }
    }
}

/// Starts the supervisor, and an actor for each recovered group.
pub(crate) async fn spawn(start: RootStart, recovered: Vec<Recovered>) -> Result<Supervisor, StartError> {
    let shards = Arc::new(start.shards.clone());
    let name = format!("{}/root", start.node);
    let (root, _) = Actor::spawn(Some(name), Root, (start, recovered)).await.map_err(|error| StartError::Spawn {
        what: "this node's replicas".to_owned(),
        reason: remedy::or_default(&error, remedy::REPORT_IF_REPEATED),
    })?;
    Ok(Supervisor { root, shards })
}

impl Actor for Root {
    type Msg = RootMsg;
    type State = RootBody;
    type Arguments = (RootStart, Vec<Recovered>);

    async fn pre_start(
        &self,
        myself: ActorRef<RootMsg>,
        (start, recovered): (RootStart, Vec<Recovered>),
    ) -> Result<RootBody, ActorProcessingErr> {
        let mut body = RootBody {
            start,
            meta: None,
            shards: BTreeMap::new(),
            groups: HashMap::new(),
            deaths: BTreeMap::new(),
            draining: false,
            generation: 0,
        };
        for recovered in recovered {
            body.revive(myself.get_cell(), recovered).await?;
        }
        next_round(myself);
        Ok(body)
    }

    async fn handle(
        &self,
        myself: ActorRef<RootMsg>,
        message: RootMsg,
        body: &mut RootBody,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RootMsg::Revive(recovered) => {
                // What was recovered may have left this node meanwhile, or be here already.
                let group = recovered.group();
                let groups = &body.start.groups;
                if !body.draining
                    && groups.holds(group)
                    && !body.hosts(group)
                    && let Err(error) = body.revive(myself.get_cell(), *recovered).await
                {
                    body.start.fatal.stop(&format!(
                        "could not start the replica of {group}: {}",
                        remedy::or_default(&error, remedy::REPORT_IF_REPEATED)
                    ));
                }
            }
            RootMsg::Unhost(group, done) => {
                body.dismiss(group).await;
                let _ = done.send(());
            }
            RootMsg::ShareMeta(reply) => {
                if let Some(meta) = &body.meta {
                    let _ = meta.cast(MetaMsg::Log(LogMsg::Share(reply)));
                }
            }
            RootMsg::Restart(group) => {
                if !body.draining && body.hosts(group) {
                    body.dismiss(group).await;
                    body.recover(group, Duration::ZERO, myself);
                }
            }
            RootMsg::Round => {
                let due = body.all().filter(|group| body.start.groups.is_snapshot_due(*group)).collect::<Vec<_>>();
                let keep = body.keep(due);
                task::spawn(async move {
                    keep.await;
                    next_round(myself);
                });
            }
            RootMsg::Drain => {
                body.draining = true;
                body.drain().await;
                body.start.drained.send_replace(true);
                myself.stop(None);
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<RootMsg>,
        event: SupervisionEvent,
        body: &mut RootBody,
    ) -> Result<(), ActorProcessingErr> {
        let (who, why) = match event {
            SupervisionEvent::ActorTerminated(who, _, why) => (
                who,
                why.unwrap_or_else(|| {
                    "the replica's task ended without an error, which is a bug; report it with the node's log"
                        .to_owned()
                }),
            ),
            SupervisionEvent::ActorFailed(who, why) => (who, why.to_string()),
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => return Ok(()),
        };
        let Some(group) = body.groups.remove(&who.get_id()) else { return Ok(()) };
        if body.draining {
            return Ok(());
        }
        body.died(group, &why, myself);
        Ok(())
    }
}

fn next_round(root: ActorRef<RootMsg>) {
    task::spawn(async move {
        tokio::time::sleep(Duration::from_millis(SNAPSHOT_ROUND_MS)).await;
        let _ = root.cast(RootMsg::Round);
    });
}

impl RootBody {
    async fn revive(&mut self, myself: ActorCell, recovered: Recovered) -> Result<(), ActorProcessingErr> {
        self.generation += 1;
        let name = |group: Group| Some(format!("{}/{group}/{}", self.start.node, self.generation));
        let groups = Arc::clone(&self.start.groups);
        match recovered {
            Recovered::Meta(state, applied) => {
                let offload = Arc::clone(&self.start.offload);
                let fatal = Arc::clone(&self.start.fatal);
                let context = self.start.meta.clone();
                let start = MetaStart { context, groups, offload, fatal, state, applied };
                let (actor, _) = Actor::spawn_linked(name(Group::Meta), MetaActor, start, myself).await?;
                self.groups.insert(actor.get_id(), Group::Meta);
                self.meta = Some(actor);
            }
            Recovered::Shard(context, state, applied) => {
                let group = Group::Shard(context.leader.shard);
                let start = ShardStart { context, groups, state: *state, applied };
                let (actor, _) = Actor::spawn_linked(name(group), ShardActor, start, myself).await?;
                self.groups.insert(actor.get_id(), group);
                self.shards.insert(group, actor);
            }
        }
        Ok(())
    }

    /// Restarts a failed actor, with a growing delay. Too many failures end the process.
    fn died(&mut self, group: Group, why: &str, myself: ActorRef<RootMsg>) {
        let why = remedy::or_default(&why, remedy::REPORT_IF_REPEATED);
        tracing::error!(
            %group,
            why,
            "a replica failed; the node restarts it, but aborts after {ACTOR_DEATHS_MAX} failures within a minute"
        );
        self.close_inbox(group);
        self.forget(group);
        if !self.start.groups.holds(group) {
            return;
        }

        let now = Instant::now();
        let deaths = self.deaths.entry(group).or_default();
        deaths.retain(|at| now.duration_since(*at) < Duration::from_millis(ACTOR_DEATHS_WITHIN_MS));
        deaths.push(now);
        let count = deaths.len();
        if count >= ACTOR_DEATHS_MAX {
            self.start.fatal.stop(&format!("the replica of {group} failed {count} times within a minute: {why}"));
            return;
        }

        let back_off = Duration::from_millis(ACTOR_BACK_OFF_MS << (count - 1));
        self.recover(group, back_off, myself);
    }

    /// Stops a group's actor, if there is one, without treating that as a failure.
    async fn dismiss(&mut self, group: Group) {
        if let Some(cell) = self.forget(group) {
            self.groups.remove(&cell.get_id());
            // One that does not stop in time is left to itself: its log feeds it no more.
            let _ = cell.stop_and_wait(None, Some(Duration::from_millis(DRAIN_MS_MAX))).await;
        }
        self.close_inbox(group);
    }

    fn close_inbox(&self, group: Group) {
        match group {
            Group::Meta => self.start.meta.inbox.close(),
            Group::Shard(shard) => self.start.shards[usize::from(shard.0)].inbox.close(),
        }
    }

    /// Removes a group's actor from the hosted actors, and returns it.
    fn forget(&mut self, group: Group) -> Option<ActorCell> {
        match group {
            Group::Meta => self.meta.take().map(|actor| actor.get_cell()),
            Group::Shard(_) => self.shards.remove(&group).map(|actor| actor.get_cell()),
        }
    }

    fn hosts(&self, group: Group) -> bool {
        self.all().any(|hosted| hosted == group)
    }

    /// Waits for `back_off`, recovers a group's state from snapshot and log, and has its actor started.
    fn recover(&self, group: Group, back_off: Duration, myself: ActorRef<RootMsg>) {
        let groups = Arc::clone(&self.start.groups);
        let fatal = Arc::clone(&self.start.fatal);
        let left = Arc::clone(&self.start.groups);
        let shards = self.start.shards.clone();
        let recovery = task::spawn(async move {
            tokio::time::sleep(back_off).await;
            recover(group, &*groups, &shards).await
        });
        task::spawn(async move {
            match recovery.await {
                Ok(Ok(recovered)) => drop(myself.cast(RootMsg::Revive(Box::new(recovered)))),
                Ok(Err(_)) if !left.holds(group) => {}
                Ok(Err(error)) if left.give_up(group, &error).await => {}
                Ok(Err(error)) => fatal.stop(&error.to_string()),
                // What cannot be read now cannot be read after a back-off either.
                Err(panicked) => {
                    fatal.stop(&format!("could not recover {group} from its log: {panicked}; report this as a bug"))
                }
            }
        });
    }

    fn all(&self) -> impl Iterator<Item = Group> + '_ {
        self.meta.iter().map(|_| Group::Meta).chain(self.shards.keys().copied())
    }

    /// Writes a snapshot of each group in `due`, one at a time.
    fn keep(&self, due: Vec<Group>) -> impl Future<Output = ()> + Send + use<> {
        let groups = Arc::clone(&self.start.groups);
        async move {
            for group in due {
                if let Err(error) = groups.keep(group).await {
                    tracing::error!(
                        %group,
                        error = remedy::or_default(&error, remedy::REPORT_IF_REPEATED),
                        "could not save a snapshot, so the write-ahead log keeps growing"
                    );
                }
            }
        }
    }

    async fn drain(&self) {
        let until = Instant::now() + Duration::from_millis(DRAIN_MS_MAX);
        while Instant::now() < until && !self.is_idle().await {
            tokio::time::sleep(Duration::from_millis(DRAIN_POLL_MS)).await;
        }

        self.keep(self.all().collect()).await;
        // First the logs, then the machines under them: a log that lost its machine would say so.
        self.start.groups.close().await;

        let patience = Some(Duration::from_millis(DRAIN_MS_MAX));
        for shard in self.shards.values() {
            // One that does not stop in time is dropped with the runtime.
            let _ = shard.stop_and_wait(None, patience).await;
        }
        if let Some(meta) = &self.meta {
            let _ = meta.stop_and_wait(None, patience).await;
        }
    }

    async fn is_idle(&self) -> bool {
        for shard in self.shards.values() {
            let (reply, answer) = oneshot::channel();
            if shard.cast(ShardMsg::IsIdle(reply)).is_ok() && !answer.await.unwrap_or(true) {
                return false;
            }
        }
        let Some(meta) = &self.meta else { return true };
        let (reply, answer) = oneshot::channel();
        meta.cast(MetaMsg::IsIdle(reply)).is_err() || answer.await.unwrap_or(true)
    }
}
