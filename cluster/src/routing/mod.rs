//! Routes requests to the node that leads a group, or to a given node. Raft's messages only pass through.
//!
//! * `call` is the one loop that finds a leader and retries.
//! * `customer_call` is a client's call about one customer, and `large_answers` keeps results that do not fit the control lane.
//! * `message` holds the requests and answers between nodes.
//! * `directory` knows who leads each group, and `leadership_gossip` announces what this node leads.
//! * `local` serves requests for the groups that this node leads, and `node_request` those of backups, health checks and recoveries.
//! * `undelivered` forwards what waits in a local inbox for a remote leader.
//! * `carrier` carries Raft's messages, `grantor` fetches this node's lease, and `learning` fetches tallies.
//! * `consistent_snapshot` keeps a group's state until a backup has fetched it.

mod call;
mod carrier;
pub(crate) mod consistent_snapshot;
mod customer_call;
pub(crate) mod directory;
mod grantor;
mod large_answers;
mod leadership_gossip;
pub(crate) mod learning;
mod loans;
mod local;
pub mod message;
mod node_request;
#[cfg(test)]
mod tests;
mod undelivered;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use proffer_engine::codec;
use proffer_engine::profile::command::ShardOp;
use tokio::time::Instant;

use crate::delivery::DeliveryQuery;
use crate::inbox::meta_request::MetaRequest;
use crate::inbox::shard_request::{Lookup, Scan, ShardRequest, TrafficClass};
use crate::routing::directory::Directory;
use crate::transport::{Class, Lane, Peers, Unreached};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::DELIVERY_MS;
use crate::types::task;

pub(crate) use call::{FailedStep, Request, Retry, pause_before_rerouting, repeat};
pub(crate) use carrier::PeerCarrier;
pub(crate) use customer_call::{CallResult, CustomerCall, PeerCall, is_unchanged};
pub(crate) use grantor::NearestGrantor;
pub(crate) use leadership_gossip::gossip_leadership;
pub(crate) use learning::learn_from_others;
pub(crate) use local::Local;
pub(crate) use message::{Message, PeerAnswer, Recipient, ToRecover};
pub(crate) use node_request::{ToLeader, ToNode};
pub(crate) use undelivered::forward_undelivered;

/// The connections to the other nodes. Empty until this node connects to its peers.
pub(crate) type PeerLinks = Arc<ArcSwapOption<Peers>>;

/// A client that sends requests to the leader of a Raft group, on this node or another.
#[derive(Clone)]
pub(crate) struct LeaderClient {
    pub(crate) local: Arc<Local>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) peers: PeerLinks,
}

impl LeaderClient {
    /// Returns a node that can relay messages to `node`; `None` if no relay is needed or known.
    fn go_between(&self, peers: &Peers, node: u64) -> Option<u64> {
        if peers.is_up(node) {
            return None;
        }
        self.directory.way_to(node).filter(|third| peers.is_up(*third))
    }

    /// Returns the node that leads a group, if it is another node and seems reachable.
    pub(crate) fn leader_elsewhere(&self, group: Group) -> Option<u64> {
        let (node, _) = self.leader(group).filter(|(node, _)| *node != self.directory.own())?;
        let is_linked = self.peers.load().as_ref().is_some_and(|peers| peers.is_up(node));
        (is_linked || self.directory.is_fresh(node)).then_some(node)
    }

    /// Returns the node id and term of a group's leader. Ignores a leader from before a forced recovery.
    pub(crate) fn leader(&self, group: Group) -> Option<(u64, u64)> {
        let Group::Shard(shard) = group else { return self.directory.leader(group) };
        let inbox = self.local.inbox(shard).ok()?;
        self.directory.leader(group).filter(|(_, term)| *term > inbox.term_floor() || inbox.term_floor() == 0)
    }

    /// Sends a message to another node, and returns the answer. A large answer takes a second request.
    async fn ask(&self, node: u64, message: &Message, deadline: Instant) -> Result<PeerAnswer, Error> {
        let answer = self.deliver(node, message, deadline).await?;
        let PeerAnswer::Kept(number) = answer else { return Ok(answer) };
        self.deliver(node, &Message::Fetch(number), deadline).await.map_err(Error::in_doubt)
    }

    /// Sends a message to another node, through a relay if there is no link to it.
    async fn deliver(&self, node: u64, message: &Message, deadline: Instant) -> Result<PeerAnswer, Error> {
        if let Some(relay) = self.peers.load_full().and_then(|peers| self.go_between(&peers, node)) {
            return self.ask_through(relay, Recipient::Node(node), message, deadline).await;
        }
        self.send(node, way_of(message), message, deadline).await
    }

    /// Sends a message to its recipient through the node `relay`.
    async fn ask_through(
        &self,
        relay: u64,
        to: Recipient,
        message: &Message,
        deadline: Instant,
    ) -> Result<PeerAnswer, Error> {
        self.send(relay, way_of(message), &Message::Relay { to, message: codec::encode(message) }, deadline).await
    }

    async fn send(
        &self,
        node: u64,
        way: (Lane, Class),
        message: &Message,
        deadline: Instant,
    ) -> Result<PeerAnswer, Error> {
        let answer = self.pass_on(node, way, codec::encode(message), deadline).await?;
        message::decode_answer(&answer)
    }

    /// Sends an encoded message to another node, and returns the encoded answer.
    pub(crate) async fn pass_on(
        &self,
        node: u64,
        (lane, class): (Lane, Class),
        body: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        let Some(peers) = self.peers.load_full() else {
            return Err(not_led("this node is not connected to other nodes yet; retry shortly"));
        };
        // A large message takes the bulk lane, whatever its kind.
        let lane = lane.max(Lane::of(body.len()));
        let answer = peers.ask_on(node, lane, class, body, left(deadline)?).await;
        answer.map_err(failed)
    }

    /// Sends a message to all other nodes, without waiting for answers.
    pub(crate) fn tell_all(&self, message: &Message, within: Duration) {
        let Some(peers) = self.peers.load_full() else { return };
        let body = codec::encode(message);
        for node in peers.nodes() {
            let peers = Arc::clone(&peers);
            let body = body.clone();
            task::spawn(async move {
                // Safe to lose: it is said again.
                let _ = peers.ask_on(node, Lane::Control, Class::Own, body, within).await;
            });
        }
    }
}

/// Chooses a message's lane and class. Messages that move a lot of data take the bulk lane, so that they do not delay calls.
fn way_of(message: &Message) -> (Lane, Class) {
    match message {
        Message::Call(..) => (Lane::Control, Class::Call),
        Message::Shard(_, ShardRequest::Write { ops, .. }) if matches!(ops[..], [ShardOp::Handover(_)]) => {
            (Lane::Bulk, Class::Own)
        }
        Message::Fetch(_)
        | Message::Node(
            ToNode::ExportTraces { .. }
            | ToNode::ReadLog(_)
            | ToNode::FindTraces { .. }
            | ToNode::Days(_)
            | ToNode::Delivery(DeliveryQuery { offer: None, .. }),
        ) => (Lane::Bulk, Class::Call),
        // What a profile holds does not fit between heartbeats.
        Message::Shard(
            _,
            ShardRequest::Write { class: TrafficClass::Bulk(_), .. }
            | ShardRequest::Lookup(_, Lookup::Transfer { .. })
            | ShardRequest::Scan(Scan::Report { .. } | Scan::History { .. }, _)
            | ShardRequest::Handover(_),
        )
        | Message::Meta(
            MetaRequest::Change(_) | MetaRequest::Budget { .. } | MetaRequest::Grants | MetaRequest::Spending(_),
        )
        | Message::Node(ToNode::Fetch { .. } | ToNode::LogSegment { .. }) => (Lane::Bulk, Class::Own),
        _ => (Lane::Control, Class::Own),
    }
}

/// Returns the deadline for an internal request that starts now.
pub(crate) fn soon() -> Instant {
    Instant::now() + Duration::from_millis(DELIVERY_MS)
}

fn left(deadline: Instant) -> Result<Duration, Error> {
    let within = deadline.saturating_duration_since(Instant::now());
    if within < Duration::from_millis(1) { Err(Error::Expired) } else { Ok(within) }
}

fn failed(unreached: Unreached) -> Error {
    match unreached {
        Unreached::Unreachable(_) => {
            not_led("the leader's node is unreachable; retry, and check `proffer cluster status` if this persists")
        }
        Unreached::Busy => not_led("too many calls are being forwarded to the leader's node; retry shortly"),
        Unreached::TooLarge { bytes, max } => Error::Invalid(format!(
            "the request has {bytes} bytes, but at most {max} can be forwarded to another node; send a smaller request"
        )),
        Unreached::AnswerTooLarge | Unreached::Broken(_) | Unreached::TimedOut => Error::Unknown,
    }
}

pub(crate) fn not_led(reason: &str) -> Error {
    Error::NotLed { reason: reason.to_owned() }
}
