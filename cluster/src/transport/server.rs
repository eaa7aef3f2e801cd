//! Accepts incoming connections from other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::connection::converse;
use super::framing::Ended;
use super::greet::receive;
use super::link::Node;
use super::refusals::RefusalLog;
use super::serving::Serving;
use super::{Common, Lane, Service};
use crate::ports::network::{Caller, Proof, Stream};
use crate::types::limits::{PEER_ACCEPT_PAUSE_MS, PEER_CONNECTIONS_MAX, PEER_STRANGERS_MAX};
use crate::types::task;

/// The peers that this node dials, by node id.
pub(super) type Nodes = Mutex<BTreeMap<u64, Arc<Node>>>;

/// Serves incoming connections. Never returns; dropping it ends all of its work.
pub(super) async fn accept(common: Arc<Common>, service: Arc<dyn Service>, nodes: Arc<Nodes>) {
    let strangers = Arc::new(Semaphore::new(PEER_STRANGERS_MAX));
    let mut connections = JoinSet::new();
    let refusals = Arc::new(RefusalLog::default());

    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = common.network.accept() => accepted,
        };
        let Caller { stream, from, proof } = match accepted {
            Ok(caller) => caller,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "could not accept a peer's connection; \
                     the node retries, but check its limit of open files if this persists"
                );
                tokio::time::sleep(Duration::from_millis(PEER_ACCEPT_PAUSE_MS)).await;
                continue;
            }
        };

        let is_full = connections.len() >= PEER_CONNECTIONS_MAX;
        let Ok(stranger) = Arc::clone(&strangers).try_acquire_owned() else {
            refusals.note(
                from,
                "too many connections to the peer port have not finished their handshake; \
                 allow only the cluster's nodes to reach that port",
            );
            continue;
        };
        if is_full {
            refusals.note(
                from,
                "too many connections to the peer port are open; allow only the cluster's nodes to reach that port",
            );
            continue;
        }

        let common = Arc::clone(&common);
        let service = Arc::clone(&service);
        let nodes = Arc::clone(&nodes);
        let refusals = Arc::clone(&refusals);
        task::spawn_in(&mut connections, async move {
            let ended = attend(&common, &service, &nodes, (stream, proof), stranger).await;
            match ended {
                Ended::Refused(_) | Ended::Breach(_) => refusals.note(from, ended),
                _ => tracing::debug!(from, %ended, "a peer's connection ended"),
            }
        });
    }
}

async fn attend<P>(
    common: &Common,
    service: &Arc<dyn Service>,
    nodes: &Nodes,
    (stream, proof): (Stream, Option<Proof>),
    stranger: P,
) -> Ended {
    let met = match receive(common, stream, proof).await {
        Ok(met) => met,
        Err(ended) => return ended,
    };
    drop(stranger);
    if met.hello.lane == Lane::Control
        && let Some(node) = nodes.lock().expect("no holder panics").get(&met.hello.node)
    {
        // It is there, so it is worth dialing again at once.
        node.note_peer_is_up();
    }
    let serving = Serving::new(met.hello.clone(), Arc::clone(service));
    // Also when this future is dropped.
    let _end = End(&serving);
    converse(met, common.config.silence, serving.outbox(), |message, body| serving.hear(message, body)).await
}

struct End<'a>(&'a Serving);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}
