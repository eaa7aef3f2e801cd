//! Routes the cluster's own requests to the node that leads a group, or to a given node. Raft's messages only pass through.
//!
//! * `call` is the one loop that finds a leader and retries.
//! * `message` holds the requests and answers between nodes.
//! * `directory` knows who leads each group, and `leadership_gossip` announces what this node leads.
//! * `local` serves requests for the groups that this node leads, and `node_request` those of backups, health checks and recoveries.
//! * `undelivered` forwards what waits in a local inbox for a remote leader.
//! * `carrier` carries Raft's messages, `grantor` fetches this node's lease, and `learning` fetches tallies.
//! * `consistent_snapshot` keeps a group's state until a backup has fetched it.

mod call;
mod carrier;
pub(crate) mod consistent_snapshot;
pub(crate) mod directory;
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
use tokio::time::Instant;

use crate::inbox::meta_request::MetaRequest;
use crate::inbox::shard_request::{Lookup, ShardRequest, TrafficClass};
use crate::requests::Forwarded;
use crate::routing::directory::Directory;
use crate::transport::{Class, Lane, Peers, Unreached};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::PLACE_LOOK_MS;
use crate::types::task;

pub(crate) use call::{Request, Retry};
pub(crate) use carrier::PeerCarrier;
pub(crate) use grantor::NearestGrantor;
pub(crate) use leadership_gossip::gossip_leadership;
pub(crate) use learning::learn_from_others;
pub(crate) use local::Local;
pub(crate) use message::{Answer, Message, Recipient, ToRecover};
pub(crate) use node_request::{ToLeader, ToNode};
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

    /// Returns a group's leader and term, unless it belongs to a lost generation.
    pub(crate) fn leader(&self, group: Group) -> Option<(u64, u64)> {
        let Group::Shard(shard) = group else { return self.directory.leader(group) };
        let inbox = self.local.inbox(shard).ok()?;
        self.directory.leader(group).filter(|(_, term)| *term > inbox.term_floor() || inbox.term_floor() == 0)
    }

    /// Sends a message to another node, through a relay if there is no link to it.
    async fn ask(&self, node: u64, message: &Message, deadline: Instant) -> Result<Answer, Error> {
        if let Some(relay) = self.ways.load_full().and_then(|peers| self.go_between(&peers, node)) {
            return self.ask_through(relay, Recipient::Node(node), message, deadline).await;
        }
        self.send(node, lane_of(message), message, deadline).await
    }

    /// Asks `relay` to pass a message on.
    async fn ask_through(
        &self,
        relay: u64,
        to: Recipient,
        message: &Message,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        self.send(relay, lane_of(message), &Message::Relay { to, message: codec::encode(message) }, deadline).await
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
        // A large message takes the bulk lane, whatever its kind.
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
fn lane_of(message: &Message) -> Lane {
    match message {
        // What a profile holds does not fit between heartbeats.
        Message::Shard(
            _,
            ShardRequest::Write { class: TrafficClass::Bulk(_), .. } | ShardRequest::Lookup(_, Lookup::Transfer { .. }),
        )
        | Message::Meta(MetaRequest::Change(_) | MetaRequest::Budget { .. } | MetaRequest::Grants)
        | Message::Node(ToNode::Fetch { .. }) => Lane::Bulk,
        Message::Shard(_, _)
        | Message::Meta(_)
        | Message::Leading(_)
        | Message::Relay { .. }
        | Message::Recover(_)
        | Message::Reached(_)
        | Message::Leader(..)
        | Message::Node(_)
        | Message::Learn(_) => Lane::Control,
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
