//! `--nodes`: an empty node finds out whether to join a cluster or to found one.
//!
//! docs/adr/0072 shows why these rules never found a second cluster.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use anyhow::ensure;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proffer_cluster::ports::network::Stream;
use proffer_cluster::ports::offload::{self, Pool};
use proffer_cluster::storage::identity;
use proffer_cluster::transport::{Hello, PeerAdmission, PeersConfig, ask_address};
use proffer_cluster::types::task::join_all;
use proffer_cluster::{Begin, Ports};
use proffer_engine::collections::SortDyn;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{
    ACCEPT_PAUSE, DISCOVERY_ANSWER_BYTES_MAX, DISCOVERY_ANSWER_MAX, DISCOVERY_PAUSE, DISCOVERY_REMIND,
    PEER_HANDSHAKES_MAX,
};

/// The settings that all nodes of a cluster share, from which an empty node decides how to begin.
#[derive(Debug)]
pub struct Discovery {
    /// The advertised peer addresses of all nodes, as `host:port`. Only the first may found the cluster.
    pub nodes: Vec<String>,
    /// Number of shards of a new cluster.
    pub shards: u16,
}

/// The JSON document that an empty node sends to each caller while it waits.
#[derive(Debug, Serialize, Deserialize)]
struct Waiting {
    address: String,
    nodes: Vec<String>,
    /// A random id. A process that has stopped waiting never sends it again.
    process: u64,
}

/// The state of another listed node.
#[derive(Debug, PartialEq)]
enum Found {
    Member,
    Empty {
        process: u64,
    },
    /// The node may have data. Holds the reason for the log.
    Unknown(String),
}

impl Discovery {
    /// Returns how the node at the peer address `own` begins. An empty node waits, without a timeout, until it finds a
    /// member of the cluster or may found one.
    ///
    /// # Errors
    /// When the node is empty and not listed.
    pub(crate) async fn begin(&self, own: &str, ports: &Ports) -> anyhow::Result<Begin> {
        let disk = Arc::clone(&ports.disk);
        let entropy = Arc::clone(&ports.entropy);
        // This counts one more start of the disk, which is harmless: the count only has to rise.
        let identity = offload::call(&*ports.offload, Pool::Bulk, move || identity::start(&*disk, &*entropy)).await;
        // A disk that cannot be read is not empty. The launch reports its error.
        if !matches!(identity, Ok(Ok(identity)) if identity.cluster.is_none()) {
            return Ok(Begin::Neither);
        }

        ensure!(
            self.nodes.iter().any(|node| node == own),
            "--nodes does not list this node's peer address, {own}; \
             add it to the list of every node. With the Helm chart, raise `replicas`"
        );

        let waiting = Waiting { address: own.to_owned(), nodes: self.nodes.clone(), process: ports.entropy.u64() };
        let answer = serde_json::to_vec(&waiting)?;
        // The answers end with this statement, so no caller hears "empty" from a node that has begun to join.
        tokio::select! {
            biased;
            begin = self.decide(own, ports) => Ok(begin),
            never = answer_callers(&answer, ports) => match never {},
        }
    }

    /// Asks all other nodes, round after round, until their answers allow this node to join or to found.
    async fn decide(&self, own: &str, ports: &Ports) -> Begin {
        let others: Vec<&String> = self.nodes.iter().filter(|node| *node != own).collect();
        let is_first = self.nodes.first().is_some_and(|first| first == own);
        let mut previous = Vec::new();
        let mut remind_at = Instant::now() + DISCOVERY_ANSWER_MAX;

        loop {
            let round = join_all(others.iter().map(|node| self.ask(node, own, ports))).await;
            let mut answers: Vec<_> = others.iter().copied().zip(&round).collect();
            if round.contains(&Found::Member) {
                answers.sort_dyn_by_key(|(_, found)| **found != Found::Member);
                return Begin::Join(answers.into_iter().map(|(node, _)| node.clone()).collect());
            }

            let unknown = answers.into_iter().filter_map(|(node, found)| match found {
                Found::Unknown(reason) => Some(format!("{node}: {reason}")),
                Found::Member | Found::Empty { .. } => None,
            });
            let unknown: Vec<_> = unknown.collect();
            // In a single round, data could move from a node that is yet to answer to one that has answered.
            if is_first && unknown.is_empty() && round == previous {
                tracing::info!("all listed nodes are empty, so this node creates a new cluster");
                return Begin::Bootstrap { shards: self.shards };
            }

            if !unknown.is_empty() && Instant::now() >= remind_at {
                tracing::warn!(
                    ?unknown,
                    "this node is empty, and waits for nodes that may have data; it continues once every node in \
                     --nodes is running, reachable and has the same list; `unknown` names the nodes to fix"
                );
                remind_at = Instant::now() + DISCOVERY_REMIND;
            }

            previous = round;
            sleep(DISCOVERY_PAUSE).await;
        }
    }

    /// Finds out the state of the node at `address`.
    async fn ask(&self, address: &str, own: &str, ports: &Ports) -> Found {
        if let Ok(Ok(waiting)) = timeout(DISCOVERY_ANSWER_MAX, read_answer(address, ports)).await {
            return if waiting.address != address {
                Found::Unknown(format!(
                    "the node at this address advertises itself as {}; \
                     correct --nodes or that node's advertised address",
                    waiting.address
                ))
            } else if waiting.nodes != self.nodes {
                Found::Unknown(
                    "that node has a different --nodes list; restart the node that has the old list".to_owned(),
                )
            } else {
                Found::Empty { process: waiting.process }
            };
        }
        // Only a member answers a request to join. An empty request is refused, and changes nothing.
        let config = PeersConfig::new(None, 0, ports.entropy.u64().into(), 1, own);
        let network = Arc::clone(&ports.network);
        let entropy = Arc::clone(&ports.entropy);
        match ask_address(config, network, entropy, Arc::new(AnyPeer), address, Vec::new(), DISCOVERY_ANSWER_MAX).await
        {
            Ok(_) => Found::Member,
            Err(unreached) => Found::Unknown(unreached.to_string()),
        }
    }
}

/// Reads the answer of a waiting node. Fails for a member, which closes a connection on which nothing is sent.
async fn read_answer(address: &str, ports: &Ports) -> io::Result<Waiting> {
    let mut stream = ports.network.dial(address).await?;
    let mut answer = Vec::new();
    stream.shutdown().await?;
    stream.take(DISCOVERY_ANSWER_BYTES_MAX).read_to_end(&mut answer).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// Sends `answer` to every caller on the peer port, until the future is dropped.
async fn answer_callers(answer: &[u8], ports: &Ports) -> Infallible {
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = open.next() => {}
            accepted = ports.network.accept(), if open.len() < PEER_HANDSHAKES_MAX => match accepted {
                Ok(caller) => open.push(timeout(DISCOVERY_ANSWER_MAX, send_answer(caller.stream, answer))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

async fn send_answer(mut stream: Stream, answer: &[u8]) -> io::Result<u64> {
    stream.write_all(answer).await?;
    stream.shutdown().await?;
    // Closing a connection with unread bytes resets it, which could discard the answer.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

/// The peer admission of a node that has no roster yet.
struct AnyPeer;

impl PeerAdmission for AnyPeer {
    fn about(&self) -> Vec<u8> {
        Vec::new()
    }

    fn judge(&self, _: &Hello, _: bool) -> Result<(), String> {
        Ok(())
    }
}
