//! Fetches from other nodes the shard tallies that this node lacks (docs/adr/0020).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{LeaderClient, Message, PeerAnswer};
use crate::learning::Learning;
use crate::transport::{Class, Lane};
use crate::types::limits::{DELIVERY_MS, LEARN_ASK_MS, LEARN_BULK_BYTES_MAX, LEARN_CONTROL_BYTES_MAX};
use crate::types::task::join_all;

/// Fetches new shard tallies from all other nodes a few times a second, until the task is dropped.
pub(crate) async fn learn_from_others(leader_client: LeaderClient, learning: Arc<Learning>) {
    loop {
        tokio::time::sleep(Duration::from_millis(LEARN_ASK_MS)).await;
        let nodes = leader_client.peers.load().as_ref().map_or_else(Vec::new, |peers| peers.nodes());
        // What one of them answers late keeps nobody from asking the others again for long.
        join_all(nodes.into_iter().map(|node| learn_from(&leader_client, &learning, node))).await;
    }
}

/// Fetches new shard tallies from one node. Tallies too large for the control lane come on the bulk lane.
async fn learn_from(leader_client: &LeaderClient, learning: &Learning, node: u64) {
    for (lane, within) in [(Lane::Control, LEARN_ASK_MS), (Lane::Bulk, DELIVERY_MS)] {
        let deadline = Instant::now() + Duration::from_millis(within);
        let message = Message::Learn(learning.marks());
        // Safe to lose: it is asked again.
        let Ok(PeerAnswer::Learned(counts, has_more)) =
            leader_client.send(node, (lane, Class::Own), &message, deadline).await
        else {
            return;
        };
        learning.hear(counts);
        if !has_more {
            return;
        }
    }
}

/// Returns the maximum size of an answer on a lane, in bytes.
pub(crate) fn room_on(lane: Lane) -> usize {
    match lane {
        Lane::Control => LEARN_CONTROL_BYTES_MAX,
        Lane::Bulk => LEARN_BULK_BYTES_MAX,
    }
}
