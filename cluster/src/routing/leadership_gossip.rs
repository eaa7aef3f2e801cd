//! Announces to every node which groups this one leads: at once when that changes, and again a few times a second.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{LeaderClient, Message};
use crate::raft::groups::RaftGroups;
use crate::routing::directory::LeadershipGossip;
use crate::types::limits::{GOSSIP_INTERVAL_MS, GOSSIP_POLL_MS};

/// Announces which groups this node leads. `boots` is the node's boot count. Runs forever: stop it by dropping its task.
pub(crate) async fn gossip_leadership(leader_client: LeaderClient, groups: Arc<RaftGroups>, boots: u64) {
    let own = leader_client.directory.own();
    let mut last_sent = None;
    let mut sent_at = Instant::now();
    let mut sequence = 0;

    loop {
        let state = (groups.led(), groups.can_write());
        let is_news = last_sent.as_ref() != Some(&state);
        let (claims, can_write) = state;
        if is_news || sent_at.elapsed() >= Duration::from_millis(GOSSIP_INTERVAL_MS) {
            sequence += 1;
            let claim = LeadershipGossip {
                node: own,
                version: (boots, sequence),
                leads: claims.clone(),
                takes_leads: leader_client.directory.takes_leads(),
                can_write,
                in_force: leader_client.local.views.revision(),
                age_ms: 0,
            };

            leader_client.directory.hear(own, claim.clone());
            leader_client.directory.lose_silent();
            let gossip = [claim].into_iter().chain(leader_client.directory.gossip_to_relay()).collect();
            leader_client.tell_all(&Message::Leading(gossip), Duration::from_millis(GOSSIP_INTERVAL_MS));
            (last_sent, sent_at) = (Some((claims, can_write)), Instant::now());
        }

        tokio::time::sleep(Duration::from_millis(GOSSIP_POLL_MS)).await;
    }
}
