//! Obtains a node's catalog lease: locally if the node leads the meta group, otherwise from the leader, directly or through any node that can reach
//! it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::{LeaderClient, Message, Recipient};
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::lease::{Grant, Grantor, Renew, Report};
use crate::ports::BoxFuture;
use crate::requests::LeaderLocation;
use crate::types::group::Group;
use crate::types::limits::LEASE_ANSWER_MS;
use crate::types::task;

/// Gets this node's lease from the meta leader: locally, directly or through a relay.
pub(crate) struct NearestGrantor {
    leader_client: LeaderClient,
    /// A counter that rotates through the relay nodes, so that a failing relay is not asked twice in a row.
    relays: AtomicUsize,
}

impl NearestGrantor {
    /// Creates the grantor for the node that owns `leader_client`.
    pub(crate) fn new(leader_client: LeaderClient) -> Self {
        NearestGrantor { leader_client, relays: AtomicUsize::new(0) }
    }

    /// Returns the next node to relay a lease renewal; `None` if this node is the meta leader or is connected to it.
    fn relay(&self) -> Option<u64> {
        let peers = self.leader_client.peers.load_full()?;
        match self.leader_client.locate(Group::Meta).ok()? {
            LeaderLocation::Here => None,
            LeaderLocation::At(leader) if peers.is_up(leader) => None,
            LeaderLocation::At(_) | LeaderLocation::Nowhere => {
                let linked: Vec<u64> = peers.nodes().into_iter().filter(|node| peers.is_up(*node)).collect();
                Some(linked[self.relays.fetch_add(1, Ordering::Relaxed).checked_rem(linked.len())?])
            }
        }
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_millis(LEASE_ANSWER_MS)
    }
}

impl Grantor for NearestGrantor {
    fn renew(&self, renew: Renew) -> BoxFuture<'_, Option<Grant>> {
        Box::pin(async move {
            let client = &self.leader_client;
            let request = MetaRequest::Renew(renew);
            let answer = match self.relay() {
                None => client.call(Group::Meta, &request, Self::soon()).await.ok()?,
                Some(relay) => {
                    let to = Recipient::Leader(Group::Meta);
                    let message = Message::Meta(request);
                    client.ask_through(relay, to, &message, Self::soon()).await.ok()?.try_into().ok()?
                }
            };
            let MetaAnswer::Granted(grant) = answer else { return None };
            Some(grant)
        })
    }

    fn report(&self, report: Report) {
        let leader_client = self.leader_client.clone();
        task::spawn(async move {
            // The next renewal says it again.
            let _ = leader_client.call(Group::Meta, &MetaRequest::InForce(report), Self::soon()).await;
        });
    }
}
