//! Transport between nodes: requests and answers over links that reconnect automatically.
//!
//! [`Peers::ask`] sends a request, and a [`Service`] answers it. The requesting side dials one connection for each of
//! two lanes: *control* for small, urgent messages and *bulk* for the rest. Each lane sends Raft messages first,
//! internal requests next and client calls last. Any message may be lost: a broken link fails its in-flight requests.
//!
//! `wire` defines the bytes, `framing` moves frames, `greet` is the handshake, and `registry` tracks who is connected.
//! `connection` runs a connection, with an `outbox` of unsent frames. `link` and `requests` are the client side,
//! `server` and `serving` the server side. `load` limits the in-flight requests on both.
//!
//! Invariants: no input from a peer causes a panic or takes memory beyond `limits`. Time comes only from `tokio::time`,
//! and randomness only from the entropy port. All tasks end with their [`Peers`].

mod connection;
mod framing;
mod greet;
mod link;
mod load;
mod outbox;
pub mod refusals;
mod registry;
mod requests;
mod server;
mod serving;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bincode::{Decode, Encode};
use tokio::task::AbortHandle;

use crate::ports::BoxFuture;
use crate::ports::entropy::Entropy;
use crate::ports::network::Network;
use crate::types::limits::{
    PEER_ABOUT_BYTES_MAX, PEER_ADDRESS_BYTES_MAX, PEER_BULK_FRAME_BYTES_MAX, PEER_CONTROL_FRAME_BYTES_MAX,
    PEER_FRAME_OVERHEAD_BYTES,
};
use crate::types::metrics::Counter;
use crate::types::task;
use crate::types::timing::Timing;
use link::Node;
use registry::Registry;
use requests::deadline;
use server::Nodes;

/// The purpose of a request, which determines its priority under load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Class {
    /// Raft messages, which are never refused as busy.
    Raft,
    /// The cluster's internal requests: fences, totals, budgets.
    Own,
    /// Clients' calls about customers, on their way to the leader.
    Call,
}

impl Class {
    const COUNT: usize = 3;
}

/// One of the two connections in each direction between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Lane {
    /// The lane for small frames, so that no large frame delays a heartbeat. It is always connected.
    Control,
    /// The lane for large frames. It is dialed on demand.
    Bulk,
}

impl Lane {
    const fn frame_bytes_max(self) -> usize {
        match self {
            Lane::Control => PEER_CONTROL_FRAME_BYTES_MAX,
            Lane::Bulk => PEER_BULK_FRAME_BYTES_MAX,
        }
    }

    /// Returns the maximum size of a request or answer body on this lane, in bytes.
    pub const fn body_bytes_max(self) -> usize {
        self.frame_bytes_max() - PEER_FRAME_OVERHEAD_BYTES
    }

    /// Returns the lane that carries a body of `bytes`.
    pub const fn of(bytes: usize) -> Lane {
        if bytes <= Lane::Control.body_bytes_max() { Lane::Control } else { Lane::Bulk }
    }
}

/// The self-description that a process sends at the start of each connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The lowest protocol version that the sender supports.
    pub lowest: u16,
    /// The highest protocol version that the sender supports.
    pub highest: u16,
    /// The sender's cluster id; `None` if it has not joined a cluster.
    pub cluster: Option<u128>,
    /// The sender's node id; 0 if it has none yet.
    pub node: u64,
    /// The id of the sender's disk.
    pub disk: u128,
    /// The number of times that a node has started on the sender's disk.
    pub boots: u64,
    /// A random number drawn at startup. It tells processes apart even if they run on copies of one disk.
    pub nonce: u64,
    /// The lane that this connection serves.
    pub lane: Lane,
    /// The address on which the process listens for other nodes.
    pub address: String,
    /// The sender's description of itself, from [`PeerAdmission::about`]. At most 16 KiB.
    pub about: Vec<u8>,
}

/// A node's identity in the cluster, and its connection timeouts.
#[derive(Clone, Debug)]
pub struct PeersConfig {
    /// The cluster id; `None` until the node has joined.
    pub cluster: Option<u128>,
    /// This node's id; 0 until it has one.
    pub node: u64,
    /// The id of this node's disk.
    pub disk: u128,
    /// The number of starts on this disk, including the current one.
    pub boots: u64,
    /// The address on which this node listens for other nodes.
    pub address: String,
    /// The time without incoming data after which a connection is closed: twice the longest election timeout.
    pub silence: Duration,
    /// The timeout for establishing a connection, including the handshake.
    pub dial_within: Duration,
    /// The first delay before redialing. It doubles with each failure.
    pub back_off_min: Duration,
    /// The longest delay before redialing.
    pub back_off_max: Duration,
}

impl PeersConfig {
    /// Creates a configuration with the timeouts of the `fast` timing profile.
    pub fn new(cluster: Option<u128>, node: u64, disk: u128, boots: u64, address: &str) -> Self {
        PeersConfig {
            cluster,
            node,
            disk,
            boots,
            address: address.to_owned(),
            silence: 2 * Timing::Fast.longest_election(),
            dial_within: Duration::from_millis(500),
            back_off_min: Duration::from_millis(10),
            back_off_max: Duration::from_secs(1),
        }
    }

    /// Replaces the timeouts with those of another timing profile.
    pub fn with(self, timing: Timing) -> Self {
        PeersConfig { silence: 2 * timing.longest_election(), ..self }
    }
}

/// Decides which peers may connect. Both sides of a connection apply it.
pub trait PeerAdmission: Send + Sync + 'static {
    /// Returns the description of this node to send to others. Called for each connection. Anything beyond 16 KiB is cut off.
    fn about(&self) -> Vec<u8>;

    /// Verifies the identity claimed in `hello`, after the version and cluster checks. Must not block. This is the only
    /// check of a process that has not joined yet (node 0). `is_met` is true if the process was admitted before.
    ///
    /// # Errors
    /// The reason for the refusal, which both sides log.
    fn judge(&self, hello: &Hello, is_met: bool) -> Result<(), String>;

    /// Receives the reason why a connection that this node dialed was refused, by either side. Must not block.
    fn refused(&self, _reason: &str) {}
}

/// An incoming request from another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The request's class.
    pub class: Class,
    /// The lane on which the request arrived. The answer must fit into it ([`Lane::body_bytes_max`]).
    pub lane: Lane,
    /// Time that the sender waits for the answer.
    pub within: Duration,
    /// The request's payload.
    pub body: Vec<u8>,
}

/// Handles requests from other nodes.
pub trait Service: Send + Sync + 'static {
    /// Handles a request from the process `from`. The future is dropped on timeout, on cancellation, or when the
    /// connection ends. The caller sees a panic as [`Unreached::Broken`].
    fn serve(&self, from: &Hello, request: Request) -> BoxFuture<'static, Vec<u8>>;
}

/// The reason why a request got no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreached {
    /// There is no connection, so the request was not sent. An immediate retry will not help.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// One of the two nodes has too many requests in flight. The request was not started.
    #[error("too many requests to the peer are in progress; retry shortly")]
    Busy,
    /// The request is larger than a frame, and was not sent.
    #[error("the request has {bytes} bytes, but the maximum between nodes is {max}; send a smaller request")]
    TooLarge {
        /// The size of the request in bytes.
        bytes: usize,
        /// The lane's size limit in bytes.
        max: usize,
    },
    /// The request was handled, but its answer does not fit into a frame of the lane.
    #[error("the peer's answer exceeds the size limit between nodes; ask for less data")]
    AnswerTooLarge,
    /// The connection broke. The request may or may not have been handled.
    #[error("{0}")]
    Broken(String),
    /// The request timed out. It may or may not have been handled.
    #[error("the peer did not answer in time; check its load and the network if this persists")]
    TimedOut,
}

/// The status of the control link to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// True if the link is connected.
    pub is_up: bool,
    /// Number of times that the link has connected.
    pub times: u64,
}

/// The state shared by all parts of the transport.
struct Common {
    config: PeersConfig,
    nonce: u64,
    network: Arc<dyn Network>,
    entropy: Arc<dyn Entropy>,
    peer_admission: Arc<dyn PeerAdmission>,
    registry: Arc<Registry>,
    frames_received: Arc<Counter>,
}

impl Common {
    fn new(
        config: PeersConfig,
        network: Arc<dyn Network>,
        entropy: Arc<dyn Entropy>,
        peer_admission: Arc<dyn PeerAdmission>,
    ) -> Self {
        let nonce = entropy.u64();
        Common {
            config,
            nonce,
            network,
            entropy,
            peer_admission,
            registry: Arc::default(),
            frames_received: Arc::default(),
        }
    }

    fn hello(&self, lane: Lane) -> Hello {
        let PeersConfig { cluster, node, disk, boots, ref address, .. } = self.config;
        let mut address = address.clone();
        address.truncate(address.floor_char_boundary(PEER_ADDRESS_BYTES_MAX));
        let mut about = self.peer_admission.about();
        about.truncate(PEER_ABOUT_BYTES_MAX);
        let (lowest, highest) = wire::PROTOCOLS;
        Hello { lowest, highest, cluster, node, disk, boots, nonce: self.nonce, lane, address, about }
    }
}

/// A node's connections to the other nodes. Dropping this value closes them all.
pub struct Peers {
    common: Arc<Common>,
    nodes: Arc<Nodes>,
    server: AbortHandle,
}

impl Peers {
    /// Starts accepting connections. Must be called within a tokio runtime.
    pub fn start(
        config: PeersConfig,
        network: Arc<dyn Network>,
        entropy: Arc<dyn Entropy>,
        peer_admission: Arc<dyn PeerAdmission>,
        service: Arc<dyn Service>,
    ) -> Peers {
        let common = Arc::new(Common::new(config, network, entropy, peer_admission));
        let nodes: Arc<Nodes> = Arc::new(Mutex::new(BTreeMap::new()));
        let server = task::spawn(server::accept(Arc::clone(&common), service, Arc::clone(&nodes)));
        Peers { common, nodes, server: server.abort_handle() }
    }

    /// Sends a request to a node, on the lane that suits the body's size. Dropping the future cancels it on both nodes.
    ///
    /// # Errors
    /// See [`Unreached`]. After `Broken` or `TimedOut`, the request may or may not have been handled.
    pub async fn ask(&self, node: u64, class: Class, body: Vec<u8>, within: Duration) -> Result<Vec<u8>, Unreached> {
        self.ask_on(node, Lane::of(body.len()), class, body, within).await
    }

    /// Sends a request on the given lane. Use the bulk lane for a small request that is not urgent or has a large
    /// answer.
    ///
    /// # Errors
    /// As [`Peers::ask`].
    pub async fn ask_on(
        &self,
        node: u64,
        lane: Lane,
        class: Class,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<Vec<u8>, Unreached> {
        let deadline = deadline(within);
        let bytes = body.len();
        let max = lane.body_bytes_max();
        if bytes > max {
            return Err(Unreached::TooLarge { bytes, max });
        }
        let known = self.known(node).ok_or_else(|| Unreached::Unreachable(link::NO_ADDRESS.to_owned()))?;
        let requests = known.requests(lane, deadline).await?;
        requests.ask(class, body, deadline).await
    }

    /// Sets a node's address and keeps its control link up from now on. A changed address closes the node's connections.
    pub fn set_route(&self, node: u64, address: &str) {
        self.node(node).set_route(address);
    }

    /// Returns the ids of the nodes that have a route.
    pub fn nodes(&self) -> Vec<u64> {
        self.nodes.lock().expect("no holder panics").keys().copied().collect()
    }

    /// Returns the number of frames that other nodes have sent to this one, without handshakes.
    pub fn frames_received(&self) -> u64 {
        self.common.frames_received.get()
    }

    /// Closes the connections to and from a node. If that node still runs, it redials and must pass admission again.
    pub fn forget(&self, node: u64) {
        let forgotten = self.nodes.lock().expect("no holder panics").remove(&node);
        drop(forgotten);
        self.common.registry.disconnect(node);
    }

    /// Returns true if the control link to a node is up.
    pub fn is_up(&self, node: u64) -> bool {
        self.known(node).is_some_and(|known| known.standing.borrow().is_up)
    }

    fn known(&self, node: u64) -> Option<Arc<Node>> {
        self.nodes.lock().expect("no holder panics").get(&node).cloned()
    }

    fn node(&self, node: u64) -> Arc<Node> {
        let mut nodes = self.nodes.lock().expect("no holder panics");
        Arc::clone(nodes.entry(node).or_insert_with(|| Arc::new(Node::new(&self.common, node))))
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        self.server.abort();
        let nodes = std::mem::take(&mut *self.nodes.lock().expect("no holder panics"));
        drop(nodes);
    }
}

/// Sends a request to the node at `address` without being a peer. A node that has no id and no cluster yet uses this to ask to join.
///
/// # Errors
/// As [`Peers::ask`].
pub async fn ask_address(
    config: PeersConfig,
    network: Arc<dyn Network>,
    entropy: Arc<dyn Entropy>,
    peer_admission: Arc<dyn PeerAdmission>,
    address: &str,
    body: Vec<u8>,
    within: Duration,
) -> Result<Vec<u8>, Unreached> {
    let bytes = body.len();
    let max = Lane::Bulk.body_bytes_max();
    if bytes > max {
        return Err(Unreached::TooLarge { bytes, max });
    }
    let common = Common::new(config, network, entropy, peer_admission);
    link::ask_address(&common, address, Class::Own, body, deadline(within)).await
}
