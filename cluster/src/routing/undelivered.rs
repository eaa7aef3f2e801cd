//! Forwards internal requests that wait in a local inbox to the node that leads the group.

use std::sync::Arc;

use proffer_engine::keys::ShardId;
use tokio::sync::Notify;

use super::{LeaderClient, soon};
use crate::inbox::meta_request::MetaRequest;
use crate::inbox::pending::{Pending, Served};
use crate::inbox::shard_request::ShardRequest;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::task;

/// Forwards waiting internal requests to remote leaders, until the task is dropped.
pub(crate) async fn forward_undelivered(leader_client: LeaderClient) {
    let wake_signal = Arc::new(Notify::new());
    let ring = || {
        let wake_signal = Arc::clone(&wake_signal);
        Arc::new(move || wake_signal.notify_one())
    };
    for inbox in &leader_client.local.shards {
        inbox.when_not_led(ring());
    }
    leader_client.local.meta.when_not_led(ring());

    loop {
        wake_signal.notified().await;
        for (shard, inbox) in leader_client.local.inboxes() {
            for pending in inbox.take_internal_unless_led() {
                task::spawn(forward(leader_client.clone(), shard, pending));
            }
        }

        while let Some((shard, generation, reports)) = leader_client.local.meta.take_reports_unless_led() {
            let leader_client = leader_client.clone();
            task::spawn(async move {
                // A shard reports again what it is not told to be booked.
                let _ =
                    leader_client.call(Group::Meta, &MetaRequest::Report { shard, generation, reports }, soon()).await;
            });
        }
    }
}

async fn forward(leader_client: LeaderClient, shard: ShardId, pending: Box<Pending>) {
    let result = if matches!(pending.request, ShardRequest::Write { .. } | ShardRequest::Notice(_)) {
        leader_client.call(shard, &pending.request, soon()).await
    } else {
        // The sender of a read wants this node's own state.
        Err(Error::no_leader("the shard"))
    };
    pending.answer(result.map(Served::Answer));
}
