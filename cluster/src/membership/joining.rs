//! Joins a disk that belongs to no cluster to a cluster, as a new node. The newcomer asks any node, which asks the meta group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use proffer_engine::catalog::WELL_KNOWN_KEY;
use proffer_engine::codec;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::level::Level;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::catalog::roster::change::too_old;
use crate::catalog::roster::{NodeInfo, Roster};
use crate::catalog::view::Views;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::membership::stale_disk_check::StaleDiskCheck;
use crate::ports::entropy::Entropy;
use crate::ports::network::Network;
use crate::raft::groups::RaftGroups;
use crate::routing::LeaderClient;
use crate::storage::identity::{Belonging, Reach};
use crate::transport::{Hello, PeerAdmission, PeersConfig, ask_address};
use crate::types::error::StartError;
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::limits::{DELIVERY_MS, JOIN_MS_MAX, JOIN_RETRY_MS, PEER_START_GRACE_MS};
use crate::types::remedy;
use crate::types::timing::Timing;

/// The request of a node that asks to join the cluster.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Newcomer {
    pub(crate) info: NodeInfo,
    /// The highest feature level that the joining node supports.
    pub(crate) can: Level,
    /// The joining node's timing settings: how long it waits for a leader.
    pub(crate) timing: Timing,
    /// True if the joining node expects the cluster to accept the well-known API key; `None` if either is fine.
    pub(crate) is_open: Option<bool>,
}

/// The reply to a joining node.
#[derive(Debug, PartialEq, Encode, Decode)]
pub(crate) enum Reply {
    Admitted(Admitted),
    /// The node is refused permanently, for the given reason.
    Barred(String),
    /// The node cannot join now, and should try again.
    Later(String),
}

#[derive(Debug, PartialEq, Encode, Decode)]
pub(crate) struct Admitted {
    founding: Founding,
    node: u64,
    /// The id of the new node's replica of the meta group.
    replica: u64,
    /// The addresses of the other nodes, by node id.
    peers: BTreeMap<u64, String>,
    /// The replica progress that the answering node knows. The new node needs it to detect a peer with a stale disk.
    seen: BTreeMap<u64, Reach>,
}

/// Handles the join requests of new nodes.
pub(crate) struct Admission {
    pub(crate) leader_client: LeaderClient,
    pub(crate) views: Arc<Views>,
    pub(crate) founding: Founding,
    pub(crate) roster: watch::Receiver<Arc<Roster>>,
    /// The timing settings of the cluster's nodes.
    pub(crate) timing: Timing,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) stale_disk_check: Arc<StaleDiskCheck>,
}

impl Admission {
    /// Returns true if the cluster accepts the well-known API key; `None` if it has no keys yet. O(keys).
    fn is_open(&self) -> Option<bool> {
        let tenants = self.views.tenants();
        let catalogs: Vec<_> = tenants.iter().filter_map(|tenant| self.views.newest(tenant)).collect();
        let mut keys = catalogs.iter().flat_map(|catalog| catalog.api_keys()).peekable();
        keys.peek()?;
        Some(keys.any(|key| key.id == WELL_KNOWN_KEY))
    }

    /// Answers an encoded join request.
    pub(crate) async fn answer(&self, body: &[u8], deadline: Instant) -> Vec<u8> {
        let reply = match codec::decode("a request to join", body) {
            Ok(newcomer) => self.admit(newcomer, deadline).await,
            Err(error) => Reply::Barred(remedy::or_default(&error, SAME_RELEASE)),
        };
        codec::encode(&reply)
    }

    async fn admit(&self, Newcomer { info, can, timing, is_open }: Newcomer, deadline: Instant) -> Reply {
        let level = self.roster.borrow().level();
        if can < level {
            return Reply::Barred(too_old("the joining node", can, level));
        }
        if timing != self.timing {
            return Reply::Barred(self.timing.unlike(timing));
        }

        // Before it is a node: one that found out later and left would be missed by those that stay.
        match (is_open, self.is_open()) {
            (Some(_), None) => {
                return Reply::Later(
                    "the cluster has no API key yet; wait for its first node to finish starting".to_owned(),
                );
            }
            (Some(false), Some(true)) => return Reply::Barred(OPEN.to_owned()),
            (Some(true), Some(false)) => return Reply::Barred(CLOSED.to_owned()),
            _ => {}
        }

        match self.leader_client.call(Group::Meta, &MetaRequest::Enroll(info), deadline).await {
            Ok(MetaAnswer::Enrolled { node, replica }) => {
                let roster = self.roster.borrow();
                let others = roster.nodes().filter(|(other, _)| *other != node);
                let peers = others.map(|(other, record)| (other, record.info.peer_address.clone())).collect_by_insert();
                let seen = self.stale_disk_check.seen().into_iter().chain(self.groups.reaches()).collect_by_insert();
                Reply::Admitted(Admitted { founding: self.founding, node, replica, peers, seen })
            }
            Ok(MetaAnswer::Barred(reason)) => Reply::Barred(reason),
            Ok(answer) => Reply::Later(format!(
                "the catalog's leader sent an unexpected answer to a join request: {answer:?}; report this as a bug"
            )),
            Err(error) => Reply::Later(error.to_string()),
        }
    }
}

/// The remedy for a join request or answer that cannot be decoded.
const SAME_RELEASE: &str = "start the joining node with the release that the cluster runs";

/// The refusal for a node without `--dev` that asks to join a cluster that accepts the well-known key.
const OPEN: &str = "this cluster accepts the well-known key of --dev; \
                    start the node with --dev, or with --admin-key-file FILE to disable that key";
/// The refusal for a node with `--dev` that asks to join a cluster with its own API keys.
const CLOSED: &str =
    "this cluster has its own API keys, and --dev would open it to everybody; start the node without --dev";

/// The peer admission of a node that has not joined yet, and so has no roster to check peers against.
struct Stranger;

impl PeerAdmission for Stranger {
    fn about(&self) -> Vec<u8> {
        Vec::new()
    }

    fn judge(&self, _: &Hello, _: bool) -> Result<(), String> {
        Ok(())
    }
}

/// Joins the cluster by asking the nodes at `addresses` in turn. Also returns the replica progress that they know.
///
/// # Errors
/// If the cluster refuses the node, or no node admits it within a minute.
pub(crate) async fn join(
    addresses: &[String],
    newcomer: Newcomer,
    network: Arc<dyn Network>,
    entropy: Arc<dyn Entropy>,
) -> Result<(Belonging, BTreeMap<u64, Reach>), StartError> {
    let until = Instant::now() + Duration::from_millis(JOIN_MS_MAX);
    let failed = |reason: String| StartError::Join { reason };
    let info = newcomer.info.clone();
    let timing = newcomer.timing;
    let body = codec::encode(&newcomer);

    let mut last = String::new();
    let mut warn_at = Some(Instant::now() + Duration::from_millis(PEER_START_GRACE_MS));
    while Instant::now() < until {
        for address in addresses {
            let config = PeersConfig::new(None, 0, info.disk, info.boots, &info.peer_address).with(timing);
            let network = Arc::clone(&network);
            let entropy = Arc::clone(&entropy);
            let within = Duration::from_millis(DELIVERY_MS);
            let asked = ask_address(config, network, entropy, Arc::new(Stranger), address, body.clone(), within).await;
            let reply = match asked {
                Ok(reply) => codec::decode("the answer to a request to join", &reply)
                    .map_err(|error| failed(remedy::or_default(&error, SAME_RELEASE)))?,
                Err(unreached) => Reply::Later(remedy::or_default(
                    &unreached,
                    "check that the nodes in --join or --nodes are up and reachable",
                )),
            };

            match reply {
                Reply::Admitted(Admitted { founding, node, replica, peers, seen }) => {
                    tracing::info!(node, "joined the cluster");
                    let belonging = Belonging {
                        founding,
                        node,
                        assigned: [(Group::Meta, replica)].into(),
                        left: BTreeMap::new(),
                        leaving: BTreeSet::new(),
                        peers,
                    };
                    return Ok((belonging, seen));
                }
                Reply::Barred(reason) => return Err(failed(format!("the node at {address} refused: {reason}"))),
                Reply::Later(reason) => {
                    tracing::info!(
                        %address,
                        %reason,
                        "not admitted to the cluster yet, and the node keeps trying"
                    );
                    last = format!("{address}: {reason}");
                }
            }
        }

        if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            tracing::warn!(last, "this node has not joined yet, and keeps trying");
        }
        tokio::time::sleep(Duration::from_millis(JOIN_RETRY_MS)).await;
    }

    Err(failed(format!(
        "no node admitted this node within {} s, and the last attempt failed at {last}",
        JOIN_MS_MAX / 1_000
    )))
}

/// Reports this start of the node and its addresses, retrying until the cluster has recorded them.
pub(crate) async fn enroll(leader_client: LeaderClient, info: NodeInfo) {
    loop {
        let deadline = Instant::now() + Duration::from_millis(DELIVERY_MS);
        match leader_client.call(Group::Meta, &MetaRequest::Enroll(info.clone()), deadline).await {
            Ok(MetaAnswer::Barred(reason)) => {
                tracing::error!(
                    %reason,
                    "the cluster refused to readmit this node after its restart"
                )
            }
            Ok(_) => return,
            Err(error) => {
                tracing::debug!(
                    %error,
                    "the cluster has not registered this node's start yet; \
                     the node retries automatically, so no action is needed unless this persists"
                )
            }
        }
        tokio::time::sleep(Duration::from_millis(JOIN_RETRY_MS)).await;
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::profile::command::Leader;

    use super::*;

    #[test]
    fn bytes_of_protocol_1() {
        let text = |text: &str| text.to_owned();
        let info = NodeInfo { disk: 1, boots: 2, peer_address: text("p"), http_address: text("h"), zone: text("z") };
        let request = Newcomer { info, can: Level(3), timing: Timing::Slow, is_open: Some(true) };
        let bytes = [1, 2, 1, b'p', 1, b'h', 1, b'z', 3, 1, 1, 1];
        assert_eq!(codec::encode(&request), bytes);
        assert_eq!(codec::decode::<Newcomer>("request", &bytes).unwrap(), request);
        let founding = Founding::new([9; 16], 16);
        let seen = [(5, Reach { vote: Leader { term: 6, replica: 7 }, last: None })].into();
        let admitted = Admitted { founding, node: 3, replica: 11, peers: [(1, text("p"))].into(), seen };
        let welcome = [&[0][..], &[9; 16], &[16, 0, 3, 11, 1, 1, 1, b'p', 1, 5, 6, 7, 0]].concat();
        let replies: [(Reply, &[u8]); 3] = [
            (Reply::Admitted(admitted), &welcome),
            (Reply::Barred(text("no")), &[1, 2, b'n', b'o']),
            (Reply::Later(text("no")), &[2, 2, b'n', b'o']),
        ];
        for (reply, bytes) in replies {
            assert_eq!(codec::encode(&reply), bytes, "{reply:?}");
            assert_eq!(codec::decode::<Reply>("reply", bytes).unwrap(), reply);
        }
    }
}
