//! Routes the cluster's own requests to the node that leads a group, or to a given node. Raft's messages only pass through.
//!
//! * `message` holds the requests and answers between nodes, and `failure` their errors.
//! * `directory` knows who leads each group, and `leadership_gossip` announces what this node leads.
//! * `local` serves requests for the groups that this node leads, and `node_request` those that any node serves.
//! * `undelivered` forwards what waits in a local inbox for a remote leader.
//! * `carrier` carries Raft's messages, `grantor` fetches this node's lease, and `learning` fetches tallies.
//! * `consistent_snapshot` keeps a group's state until a backup has fetched it.

mod carrier;
pub(crate) mod consistent_snapshot;
pub(crate) mod directory;
mod failure;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
mod grantor;
mod leadership_gossip;
pub(crate) mod learning;
mod local;
pub mod message;
mod node_request;
mod undelivered;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use proffer_engine::codec;
use proffer_engine::keys::ShardId;
use tokio::time::{Instant, timeout_at};

use crate::requests::Forwarded;
use crate::routing::consistent_snapshot::ToBackup;
use crate::routing::directory::Directory;
use crate::transport::{Class, Lane, Peers, Unreached};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::PLACE_LOOK_MS;
use crate::types::task;

pub(crate) use carrier::PeerCarrier;
pub(crate) use grantor::NearestGrantor;
pub(crate) use leadership_gossip::gossip_leadership;
pub(crate) use learning::learn_from_others;
pub(crate) use local::Local;
pub(crate) use message::{Answer, Message, ToMeta, ToRecover, ToShard};
pub(crate) use node_request::NodeRequest;
pub(crate) use undelivered::forward_undelivered;

/// The ways to the other nodes, once there are any.
pub(crate) type PeerLinks = Arc<ArcSwapOption<Peers>>;

/// The handler of calls that other nodes forward.
#[derive(Default)]
enum Answerer {
    /// The node has not opened yet.
    #[default]
    None,
    Open(Arc<dyn Forwarded>),
    /// The node has ended.
    Closed,
}

/// Sends a request to the node that leads a group, which may be this one.
#[derive(Clone)]
pub(crate) struct LeaderClient {
    pub(crate) local: Arc<Local>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) ways: PeerLinks,
    /// The handler of forwarded calls. It calls this node and therefore owns its leader client, so a node drops the handler when it shuts down.
    answerer: Arc<Mutex<Answerer>>,
}

impl LeaderClient {
    /// Between the inboxes of this node and those of others.
    pub(crate) fn new(local: Arc<Local>, directory: Arc<Directory>, ways: PeerLinks) -> Self {
        LeaderClient { local, directory, ways, answerer: Arc::default() }
    }

    /// Calls that other nodes forward are answered by this from now on; only the first one is taken.
    pub(crate) fn answer_with(&self, answerer: Arc<dyn Forwarded>) {
        let mut answerer_slot = self.lock_answerer();
        // The node has one HTTP interface, and it opens once.
        if let Answerer::None = *answerer_slot {
            *answerer_slot = Answerer::Open(answerer);
        }
    }

    /// Nothing that others forward is answered any more.
    pub(crate) fn close(&self) {
        let closed = std::mem::replace(&mut *self.lock_answerer(), Answerer::Closed);
        // It may be the last that holds what owns this.
        drop(closed);
        self.ways.store(None);
    }

    fn lock_answerer(&self) -> MutexGuard<'_, Answerer> {
        self.answerer.lock().expect("no holder panics")
    }

    /// Returns the handler of forwarded calls, once the node has opened.
    pub(crate) async fn answerer(&self) -> Arc<dyn Forwarded> {
        loop {
            if let Answerer::Open(answerer) = &*self.lock_answerer() {
                return Arc::clone(answerer);
            }
            tokio::time::sleep(Duration::from_millis(PLACE_LOOK_MS)).await;
        }
    }

    /// Has another node answer a call; through a third one if there is no way to it. One that came from another node already goes no
    /// more ways about: nodes without a link to the leader would only hand it to each other.
    pub(crate) async fn forward(
        &self,
        node: u64,
        lane: Lane,
        call: Vec<u8>,
        came: bool,
        deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        let Some(peers) = self.ways.load_full() else { return Err(not_led("this node knows no others")) };
        let node = if came { node } else { self.go_between(&peers, node).unwrap_or(node) };
        let within = left(deadline)?;
        peers.ask_on(node, lane, Class::Call, call, within).await.map_err(|unreached| failed(unreached, "the call"))
    }

    /// A node that seems to have a way to one to which there is none from here.
    fn go_between(&self, peers: &Peers, node: u64) -> Option<u64> {
        if peers.is_up(node) {
            return None;
        }
        self.directory.way_to(node).filter(|third| peers.is_up(*third))
    }

    /// The node that leads a group, if it is another, and one that can be reached as far as is known.
    pub(crate) fn leader_elsewhere(&self, group: Group) -> Option<u64> {
        let (node, _) = self.leader(group).filter(|(node, _)| *node != self.directory.own())?;
        let is_linked = self.ways.load().as_ref().is_some_and(|peers| peers.is_up(node));
        (is_linked || self.directory.is_fresh(node)).then_some(node)
    }

    /// Asks a shard, wherever it is led, until the deadline.
    ///
    /// # Errors
    /// See [`Error`].
    pub(crate) async fn shard(&self, shard: ShardId, request: ToShard, deadline: Instant) -> Result<Answer, Error> {
        self.local.inbox(shard)?;
        loop {
            let mut changes = self.directory.watch();
            let answer = self.shard_once(shard, request.clone(), deadline).await;
            if !self.is_worth_another(&answer, &mut changes, deadline).await {
                return answer;
            }
        }
    }

    /// Asks a shard once, where it seems to be led.
    pub(crate) async fn shard_once(
        &self,
        shard: ShardId,
        request: ToShard,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        if self.local.inbox(shard)?.is_up() {
            return self.local.shard(shard, request, deadline).await;
        }
        match self.leader_elsewhere(Group::Shard(shard)) {
            Some(node) => self.ask(node, &Message::Shard(shard, request), deadline).await,
            None => Err(not_led("the shard")),
        }
    }

    /// Asks the meta group, wherever it is led, until the deadline.
    ///
    /// # Errors
    /// See [`Error`].
    pub(crate) async fn meta(&self, request: ToMeta, deadline: Instant) -> Result<Answer, Error> {
        loop {
            let mut changes = self.directory.watch();
            let answer = self.meta_once(request.clone(), deadline).await;
            if !self.is_worth_another(&answer, &mut changes, deadline).await {
                return answer;
            }
        }
    }

    /// Asks the meta group once, where it seems to be led.
    pub(crate) async fn meta_once(&self, request: ToMeta, deadline: Instant) -> Result<Answer, Error> {
        if self.local.meta.is_up() {
            return self.local.meta(request, deadline).await;
        }
        match self.leader_elsewhere(Group::Meta) {
            Some(node) => self.ask(node, &Message::Meta(request), deadline).await,
            None => Err(not_led("the catalogue")),
        }
    }

    /// Waits a little for another leader if nobody that leads was found: nothing was done then.
    pub(crate) async fn is_worth_another(
        &self,
        answer: &Result<Answer, Error>,
        changes: &mut tokio::sync::watch::Receiver<u64>,
        deadline: Instant,
    ) -> bool {
        if !matches!(answer, Err(Error::NotLed { .. })) {
            return false;
        }
        let look = Instant::now() + Duration::from_millis(PLACE_LOOK_MS);
        if look >= deadline {
            return false;
        }
        // Inboxes open and close without a word to the directory: it is looked again in any case.
        let _ = timeout_at(look, changes.changed()).await;
        true
    }

    /// Asks another node; through a third one if there is no way to it.
    pub(crate) async fn ask(&self, node: u64, message: &Message, deadline: Instant) -> Result<Answer, Error> {
        let third = self.ways.load_full().and_then(|peers| self.go_between(&peers, node));
        let Some(third) = third else { return self.ask_directly(node, message, deadline).await };
        let body = codec::encode(message);
        let lane = lane_of(message, body.len());
        let passed = self.send(third, lane, &Message::Pass { to: node, message: body }, deadline).await?;
        let Answer::Passed(answer) = passed else { return Err(Error::Unknown) };
        message::decode_answer(&answer)
    }

    /// Asks another node, if there is a way to it.
    pub(crate) async fn ask_directly(&self, node: u64, message: &Message, deadline: Instant) -> Result<Answer, Error> {
        self.send(node, lane_of(message, codec::encode(message).len()), message, deadline).await
    }

    async fn send(&self, node: u64, lane: Lane, message: &Message, deadline: Instant) -> Result<Answer, Error> {
        let answer = self.pass_on(node, lane, codec::encode(message), deadline).await?;
        message::decode_answer(&answer)
    }

    /// Takes the bytes of a message to another node, and its answer back.
    pub(crate) async fn pass_on(
        &self,
        node: u64,
        lane: Lane,
        body: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        let Some(peers) = self.ways.load_full() else { return Err(not_led("this node knows no others")) };
        // Between two lanes' largest, what is said around it counts.
        let lane = lane.max(Lane::of(body.len()));
        let answer = peers.ask_on(node, lane, Class::Own, body, left(deadline)?).await;
        answer.map_err(|unreached| failed(unreached, "the request"))
    }

    /// Tells all other nodes, and does not wait for them.
    pub(crate) fn tell_all(&self, message: &Message, within: Duration) {
        let Some(peers) = self.ways.load_full() else { return };
        let body = codec::encode(message);
        for node in peers.nodes() {
            let (peers, body) = (Arc::clone(&peers), body.clone());
            task::spawn(async move {
                // Safe to lose: it is said again.
                let _ = peers.ask_on(node, Lane::Control, Class::Own, body, within).await;
            });
        }
    }
}

/// Chooses a message's lane. Messages that move a lot of data take the bulk lane, so that they do not delay calls.
fn lane_of(message: &Message, bytes: usize) -> Lane {
    match message {
        // What a profile holds does not fit between heartbeats.
        Message::Shard(_, ToShard::Write { .. } | ToShard::Seal { .. })
        | Message::Meta(ToMeta::Change(_) | ToMeta::Budget { .. } | ToMeta::Grants)
        | Message::Backup(ToBackup::Fetch { .. }) => Lane::Bulk,
        Message::Shard(_, _)
        | Message::Meta(_)
        | Message::Leading(_)
        | Message::Pass { .. }
        | Message::ReplicaSurvey(_)
        | Message::Recover(_)
        | Message::Reached(_)
        | Message::Backup(ToBackup::Hold { .. } | ToBackup::Cut { .. })
        | Message::Doctor(_)
        | Message::Learn(_) => Lane::of(bytes),
    }
}

fn left(deadline: Instant) -> Result<Duration, Error> {
    let within = deadline.saturating_duration_since(Instant::now());
    if within < Duration::from_millis(1) { Err(Error::Expired) } else { Ok(within) }
}

fn failed(unreached: Unreached, what: &str) -> Error {
    match unreached {
        Unreached::Unreachable(_) | Unreached::Busy => not_led("the node that leads cannot be reached"),
        Unreached::TooLarge { bytes, max } => {
            Error::Invalid(format!("{what} of {bytes} bytes cannot be sent to another node: at most {max}"))
        }
        Unreached::AnswerTooLarge | Unreached::Broken(_) | Unreached::TimedOut => Error::Unknown,
    }
}

pub(crate) fn not_led(reason: &str) -> Error {
    Error::NotLed { reason: reason.to_owned() }
}
