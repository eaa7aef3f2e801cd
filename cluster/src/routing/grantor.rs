//! Obtains a node's catalogue lease: locally if the node leads the meta group, otherwise from the leader, directly or through any node that can reach
//! it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::{Answer, LeaderClient, Message, ToMeta};
use crate::lease::{Grant, Grantor, Renew, Report};
use crate::ports::propose::Pending;
use crate::types::group::Group;
use crate::types::limits::LEASE_ANSWER_MS;
use crate::types::task;

/// Gets this node's lease from the meta leader: locally, directly or through a relay.
pub(crate) struct NearestGrantor {
    leader_client: LeaderClient,
    /// Counts relays: one that has no way to the leader either is not asked twice in a row.
    relays: AtomicUsize,
}

impl NearestGrantor {
    /// Creates the grantor for the node that owns `leader_client`.
    pub(crate) fn new(leader_client: LeaderClient) -> Self {
        NearestGrantor { leader_client, relays: AtomicUsize::new(0) }
    }

    fn soon() -> Instant {
        Instant::now() + Duration::from_millis(LEASE_ANSWER_MS)
    }
}

impl Grantor for NearestGrantor {
    fn renew(&self, renew: Renew) -> Pending<'_, Option<Grant>> {
        Box::pin(async move {
            let (leader_client, deadline) = (&self.leader_client, Self::soon());
            let answer = if leader_client.local.meta.is_up() {
                leader_client.local.meta(ToMeta::Renew { renew, relayed: true }, deadline).await
            } else {
                let message = Message::Meta(ToMeta::Renew { renew, relayed: false });
                let leader = leader_client.leader_elsewhere(Group::Meta);
                let peers = leader_client.ways.load_full()?;
                let direct = leader.filter(|node| peers.is_up(*node));
                let relay = || {
                    let up: Vec<u64> = peers.nodes().into_iter().filter(|node| peers.is_up(*node)).collect();
                    let turn = self.relays.fetch_add(1, Ordering::Relaxed).checked_rem(up.len())?;
                    Some(up[turn])
                };
                // Who cannot reach the leader, or does not know it, asks somebody who may.
                leader_client.ask_directly(direct.or_else(relay)?, &message, deadline).await
            };
            let Ok(Answer::Granted(grant)) = answer else { return None };
            Some(grant)
        })
    }

    fn report(&self, report: Report) {
        let leader_client = self.leader_client.clone();
        task::spawn(async move {
            // The next renewal says it again.
            let _ = leader_client.meta_once(ToMeta::InForce(report), Self::soon()).await;
        });
    }
}
