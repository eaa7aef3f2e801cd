//! Sends the newest fence and the cluster's feature level to every shard, until the shard has received them. There is one task for each shard,
//! regardless of the number of exclusions and of the callers that still wait for them.

use std::time::Duration;

use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::level::Level;
use proffer_engine::profile::command::ShardOp;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::acknowledge::order;
use crate::meta::leader::Context;
use crate::types::limits::TELL_SHARDS_AGAIN_MS;
use crate::types::task;

/// Sends every shard the cluster's feature level and the fence: the oldest catalog revision still allowed.
pub(super) struct Fences {
    newest: watch::Sender<News>,
}

/// The fence (the oldest catalog revision still allowed) and the feature level that all shards must know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct News {
    fence: Revision,
    level: Level,
    /// The number of shards.
    shards: u16,
}

impl Fences {
    /// Spawns one task for each possible shard into `tasks`. The tasks are idle until [`Fences::raise`] is called.
    pub(super) fn new(context: &Context, tasks: &mut JoinSet<()>) -> Self {
        let fences = Fences { newest: watch::Sender::new(News::default()) };
        for shard in 0..context.shards.len() {
            task::spawn_in(tasks, tell(context.clone(), shard, fences.newest.subscribe()));
        }
        fences
    }

    /// Sends shards a fence and a feature level, if either is new. The fence must be committed and in force here.
    pub(super) fn raise(&self, fence: Revision, level: Level, shards: u16) {
        self.newest.send_if_modified(|newest| {
            let raised = News {
                fence: fence.max(newest.fence),
                level: level.max(newest.level),
                shards: shards.max(newest.shards),
            };
            std::mem::replace(newest, raised) != raised
        });
    }
}

async fn tell(context: Context, shard: usize, mut newest: watch::Receiver<News>) {
    let id = ShardId(u16::try_from(shard).expect("at most 65,535 shards"));
    let mut known = News::default();
    loop {
        let Ok(news) = newest
            .wait_for(|newest| id.0 < newest.shards && (newest.fence, newest.level) != (known.fence, known.level))
            .await
            .map(|news| *news)
        else {
            return;
        };
        let fence = (news.fence > known.fence).then_some(ShardOp::Fence(news.fence));
        let level = (news.level > known.level).then_some(ShardOp::Level(news.level));
        if matches!(order(&context, id, fence.into_iter().chain(level).collect()).await, Ok(Ok(_))) {
            known = news;
        } else {
            tokio::time::sleep(Duration::from_millis(TELL_SHARDS_AGAIN_MS)).await;
        }
    }
}
