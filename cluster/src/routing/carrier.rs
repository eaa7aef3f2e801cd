//! Sends Raft messages to replicas on other nodes.

use std::time::Duration;

use proffer_engine::codec;

use super::PeerLinks;
use crate::ports::BoxFuture;
use crate::raft::{Carrier, RaftAnswer, RaftMessage, ReplicaNode, Unreached};
use crate::transport::{self, Class};

/// The carrier that sends Raft messages over this node's peer links.
pub(crate) struct PeerCarrier(pub(crate) PeerLinks);

impl Carrier for PeerCarrier {
    fn ask(
        &self,
        to: u64,
        host: ReplicaNode,
        message: RaftMessage,
        within: Duration,
    ) -> BoxFuture<'_, Result<RaftAnswer, Unreached>> {
        Box::pin(async move {
            let not_connected = || {
                Unreached::Unreachable(format!(
                    "this node is not connected to replica {to} yet; \
                     the node retries automatically, so no action is needed unless this persists"
                ))
            };
            let peers = self.0.load_full().ok_or_else(not_connected)?;
            let body = codec::encode(&(to, message));
            let answer = peers.ask(host.node, Class::Raft, body, within).await;
            let answer = answer.map_err(|unreached| match unreached {
                transport::Unreached::Unreachable(why) => Unreached::Unreachable(why),
                transport::Unreached::TimedOut => Unreached::TimedOut,
                _ => Unreached::Broken(unreached.to_string()),
            })?;
            codec::decode("a replica's answer", &answer).map_err(|error| Unreached::Broken(error.to_string()))
        })
    }
}
