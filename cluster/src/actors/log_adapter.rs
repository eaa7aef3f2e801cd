//! Connects a group's log to its actor. Each call of the log becomes a message, so that the actor alone touches the state.

use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::{Leader, Position};
use proffer_engine::profile::store::shard::ShardState;
use ractor::{ActorRef, Message};
use tokio::sync::{oneshot, watch};

use crate::catalog::command::{self, MetaOutcome};
use crate::catalog::state::MetaState;
use crate::decision_log::ShardLog;
use crate::ports::BoxFuture;
use crate::ports::propose::{
    Captured, Encoding, Gone, InstallError, Machine, Pieces, ReplayTime, Replicated, StoredPieces,
};
use crate::types::shard_command;

/// The replicated state of a group.
pub(crate) trait GroupState: Captured + Sized + 'static {
    /// A command in the group's log.
    type Command: Send;
    /// The result of applying a command.
    type Outcome: Send;

    /// Decodes the state from the pieces of a snapshot.
    fn decode(pieces: &mut dyn Iterator<Item = Vec<u8>>) -> Result<Self, String>;
}

impl GroupState for ShardState {
    type Command = shard_command::Command;
    type Outcome = Outcome;

    fn decode(pieces: &mut dyn Iterator<Item = Vec<u8>>) -> Result<Self, String> {
        Self::decode_chunks(pieces).map_err(|error| error.to_string())
    }
}

impl Captured for MetaState {
    fn encode(&self) -> Encoding<'_> {
        Box::new(self.encode_chunks())
    }
}

impl GroupState for MetaState {
    type Command = command::Command;
    type Outcome = MetaOutcome;

    fn decode(pieces: &mut dyn Iterator<Item = Vec<u8>>) -> Result<Self, String> {
        Self::decode_chunks(pieces).map_err(|error| error.to_string())
    }
}

/// A message from a group's log to its actor.
pub(crate) enum LogMsg<S: GroupState> {
    /// Apply a committed entry.
    Apply { position: Position, commands: Vec<S::Command>, reply: oneshot::Sender<Vec<S::Outcome>> },
    /// The replica has gained leadership, or lost it (`None`).
    Leads(Option<Leader>),
    /// Reply with a cheap copy of the committed state.
    Share(oneshot::Sender<S>),
    /// Replace the state with a snapshot from another replica.
    Install { state: Box<S>, position: Position, reply: oneshot::Sender<()> },
    /// The log has ended, so the actor must end too.
    Abandon(String),
}

/// Adapts an actor to the state machine interface that a group's log calls.
pub(super) struct LogAdapter<S: GroupState, M> {
    pub(super) actor: ActorRef<M>,
    /// Wraps a log message in the actor's message type.
    pub(super) wrap: fn(LogMsg<S>) -> M,
    pub(super) replay_time: ReplayTime,
    /// The stream of a shard's records; `None` for the meta group.
    pub(super) records: Option<ShardLog>,
}

impl<S: GroupState, M: Message> LogAdapter<S, M> {
    /// Tells the actor of the current leadership and of every change, until the actor or the log ends.
    pub(super) async fn follow(&self, mut leads: watch::Receiver<Option<Leader>>) {
        loop {
            let leader = *leads.borrow_and_update();
            if self.send(LogMsg::Leads(leader)).is_err() || leads.changed().await.is_err() {
                break;
            }
        }
    }

    fn send(&self, message: LogMsg<S>) -> Result<(), Gone> {
        self.actor.cast((self.wrap)(message)).map_err(|_| Gone)
    }

    async fn ask<T>(&self, message: impl FnOnce(oneshot::Sender<T>) -> LogMsg<S>) -> Result<T, Gone> {
        let (reply, answer) = oneshot::channel();
        self.send(message(reply))?;
        answer.await.map_err(|_| Gone)
    }
}

impl<S: GroupState, M: Message> Machine<S::Command, S::Outcome> for LogAdapter<S, M> {
    fn apply(&self, position: Position, commands: Vec<S::Command>) -> BoxFuture<'_, Result<Vec<S::Outcome>, Gone>> {
        Box::pin(self.ask(move |reply| LogMsg::Apply { position, commands, reply }))
    }
}

impl<S: GroupState, M: Message> Replicated<S::Command, S::Outcome> for LogAdapter<S, M> {
    fn share(&self) -> BoxFuture<'_, Result<Pieces, Gone>> {
        Box::pin(async move { Ok(Box::new(self.ask(LogMsg::Share).await?) as Pieces) })
    }

    fn install(&self, position: Position, pieces: StoredPieces) -> BoxFuture<'_, Result<(), InstallError>> {
        Box::pin(async move {
            let state = Box::new(pieces.read(S::decode).await?.map_err(InstallError::Unreadable)?);
            Ok(self.ask(|reply| LogMsg::Install { state, position, reply }).await?)
        })
    }

    fn prepare_snapshot(&self, position: Position) -> BoxFuture<'static, ()> {
        self.records.as_ref().map_or_else(|| Box::pin(async {}) as _, |records| records.sync_through(position))
    }

    fn abandon(&self, reason: &str) {
        let _ = self.send(LogMsg::Abandon(reason.to_owned()));
    }

    fn replay_time(&self) -> ReplayTime {
        self.replay_time.clone()
    }
}
