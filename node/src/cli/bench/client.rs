//! The clients of `proffer bench`: bare HTTP/1.1 connections, and the choice of the node that leads a customer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use anyhow::Context;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use hyper::header::HeaderName;
use hyper::{HeaderMap, Method, Response};
use hyper_util::rt::TokioIo;
use proffer_api::response::{LEADER, NODE};
use proffer_api::wire::node::NodeName;
use tokio::net::TcpStream;

use crate::client::Target;
use crate::limits::BENCH_LEADERS_MAX;

/// One HTTP/1.1 keep-alive connection to a node.
pub(crate) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    authority: String,
}

impl Connection {
    /// Opens a connection to the target.
    pub(crate) async fn open(target: &Target) -> anyhow::Result<Self> {
        let authority = target
            .url
            .strip_prefix("http://")
            .context("`proffer bench` does not support TLS; use a URL that starts with http://")?;
        let authority = authority.trim_end_matches('/').to_owned();
        let stream = TcpStream::connect(&authority)
            .await
            .with_context(|| format!("cannot reach {authority} (check that a node is running there)"))?;
        stream.set_nodelay(true)?;
        let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Connection { sender, authority })
    }

    /// Sends a JSON body under `/api/v1`, and returns the whole answer.
    pub(crate) async fn send(
        &mut self,
        target: &Target,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<Response<Bytes>> {
        let mut request = hyper::Request::builder()
            .method(method)
            .uri(format!("/api/v1{path}"))
            .header("Host", &self.authority)
            .header("X-API-Key", &target.key)
            .header("Content-Type", "application/json");
        if let Some(tenant) = &target.tenant {
            request = request.header("X-Tenant-Id", tenant);
        }
        let request = request.body(Full::new(Bytes::from(body)))?;
        self.sender.ready().await?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }
}

/// Placeholder for an unknown node id. No real node has this id.
const UNKNOWN: u64 = 0;

/// The nodes under test, and the leader of each customer as learned from responses. Shared by all clients.
pub(crate) struct Nodes {
    pub(crate) targets: Vec<Target>,
    /// The id of the node that last responded at each target URL.
    ids: Vec<AtomicU64>,
    /// The id of each customer's leader, indexed by customer number. Customers beyond the limit share entries.
    leaders: Vec<AtomicU64>,
    /// Number of clients opened so far. Clients are assigned to the targets round-robin.
    clients: AtomicUsize,
}

impl Nodes {
    /// Creates the shared state for customer numbers below `customers`. `targets` must not be empty.
    pub(crate) fn new(targets: Vec<Target>, customers: u64) -> Arc<Self> {
        let ids = targets.iter().map(|_| AtomicU64::new(UNKNOWN)).collect();
        let leaders = (0..customers.clamp(1, BENCH_LEADERS_MAX)).map(|_| AtomicU64::new(UNKNOWN)).collect();
        Arc::new(Nodes { targets, ids, leaders, clients: AtomicUsize::new(0) })
    }

    fn leader(&self, customer: u64) -> &AtomicU64 {
        &self.leaders[(customer % self.leaders.len() as u64) as usize]
    }

    /// Returns the index of the target that leads the customer's shard, if that is known.
    fn find_leader(&self, customer: u64) -> Option<usize> {
        let leader = self.leader(customer).load(Ordering::Relaxed);
        self.ids.iter().position(|id| leader != UNKNOWN && id.load(Ordering::Relaxed) == leader)
    }

    /// Records the responding node and the customer's leader from the headers. An error response clears the leader.
    fn learn(&self, target: usize, customer: u64, headers: &HeaderMap) {
        let id = |header: HeaderName| Some(NodeName::parse(headers.get(header)?.to_str().ok()?)?.0);
        if let Some(node) = id(NODE) {
            self.ids[target].store(node, Ordering::Relaxed);
        }
        self.leader(customer).store(id(LEADER).unwrap_or(UNKNOWN), Ordering::Relaxed);
    }
}

/// The rule by which a client picks the node for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asking {
    /// The client sends every call to the one node that it was assigned, whichever node leads the customer's shard.
    /// This models a load balancer.
    #[cfg(any(test, feature = "dev-benches"))]
    AnyNode,
    /// The client calls the leader of the customer's shard if it knows that node, and otherwise the node that it was
    /// assigned.
    Leader,
}

/// A client that makes one call at a time. It learns the customers' leaders from the answers.
pub(crate) struct Caller {
    nodes: Arc<Nodes>,
    pub(crate) asking: Asking,
    /// Index of the client's assigned target.
    own: usize,
    /// One connection for each target that the client has called.
    connections: Vec<Option<Connection>>,
    /// Number of calls that went directly to the customer's leader.
    pub(crate) at_leader: u64,
}

impl Caller {
    /// Creates a client, and connects it to the next target in round-robin order.
    pub(crate) async fn open(nodes: &Arc<Nodes>, asking: Asking) -> anyhow::Result<Self> {
        let own = nodes.clients.fetch_add(1, Ordering::Relaxed) % nodes.targets.len();
        let mut connections: Vec<_> = nodes.targets.iter().map(|_| None).collect();
        connections[own] = Some(Connection::open(&nodes.targets[own]).await?);
        Ok(Caller { nodes: Arc::clone(nodes), asking, own, connections, at_leader: 0 })
    }

    /// Sends a request for the customer with this number. Returns the response body, or `None` for an error status.
    pub(crate) async fn send(
        &mut self,
        customer: u64,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> anyhow::Result<Option<Bytes>> {
        let at = self.nodes.find_leader(customer).filter(|_| self.asking == Asking::Leader).unwrap_or(self.own);
        let target = &self.nodes.targets[at];
        let connection = match &mut self.connections[at] {
            Some(connection) if !connection.sender.is_closed() => connection,
            // A node closes a connection that is idle for long.
            place => place.insert(Connection::open(target).await?),
        };
        let answer = connection.send(target, method, path, body).await?;
        self.nodes.learn(at, customer, answer.headers());
        self.at_leader += u64::from(self.nodes.find_leader(customer) == Some(at));
        Ok(answer.status().is_success().then(|| answer.into_body()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(node: &str, leader: &str) -> HeaderMap {
        HeaderMap::from_iter([(NODE, node.parse().unwrap()), (LEADER, leader.parse().unwrap())])
    }

    #[test]
    fn a_leader_is_found_only_at_a_target_that_has_answered_under_its_name() {
        let nodes = Nodes::new(vec![Target::dev(String::new()); 2], 10);
        assert_eq!(nodes.find_leader(3), None);
        nodes.learn(0, 3, &named("n5", "n7"));
        assert_eq!(nodes.find_leader(3), None);
        nodes.learn(1, 4, &named("n7", "n5"));
        assert_eq!([3, 4, 5].map(|customer| nodes.find_leader(customer)), [Some(1), Some(0), None]);
        nodes.learn(1, 3, &HeaderMap::new());
        assert_eq!(nodes.find_leader(3), None, "the call was refused");
    }
}
