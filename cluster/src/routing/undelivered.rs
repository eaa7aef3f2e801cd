//! Forwards the cluster's own requests that wait in a local inbox to the node that leads the group.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::keys::ShardId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Answer, LeaderClient, ToMeta, ToShard};
use crate::inbox::shard_request::{Notice, ShardRequest, WriteRequest};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::DELIVERY_MS;
use crate::types::task;

/// Runs for ever: stop it by dropping its task.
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
        for (inbox, shard) in leader_client.local.shards.iter().zip((0..).map(ShardId)) {
            for request in inbox.take_own_unless_led() {
                task::spawn(bring(leader_client.clone(), shard, request));
            }
        }
        while let Some((shard, generation, reports)) = leader_client.local.meta.take_reports_unless_led() {
            let leader_client = leader_client.clone();
            task::spawn(async move {
                // A shard reports again what it is not told to be booked.
                let _ = leader_client.call(Group::Meta, &ToMeta::Report { shard, generation, reports }, soon()).await;
            });
        }
    }
}

async fn bring(leader_client: LeaderClient, shard: ShardId, request: ShardRequest) {
    match request {
        ShardRequest::Notice(notice) => {
            let Notice { generation, messages, booked } = notice;
            let told = ToShard::Notice { generation, messages, booked };
            // The ledger tells again what a shard does not confirm.
            let _ = leader_client.call(shard, &told, soon()).await;
        }
        ShardRequest::Write(WriteRequest { ops, reply, .. }) => {
            let done = leader_client.call(shard, &ToShard::Order(ops), soon()).await;
            reply.send(match done {
                Ok(Answer::Applied(count)) => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
                Ok(_) => Err(Error::Unknown),
                Err(error) => Err(error),
            });
        }
        request @ (ShardRequest::Decide(_) | ShardRequest::Respond(_) | ShardRequest::Read(_)) => {
            request.fail(Error::NotLed { reason: "the shard".to_owned() });
        }
    }
}

fn soon() -> Instant {
    Instant::now() + Duration::from_millis(DELIVERY_MS)
}
