//! The decision log of the whole cluster (docs/adr/0064).
//!
//! `pages` reads it by cursor, `reports` sums it, and `traces` finds the kept traces. `upkeep` and `alerts` are the
//! tasks that each node runs for it.

mod alerts;
pub mod pages;
pub mod reports;
mod traces;
pub(crate) mod upkeep;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::{CustomerId, ShardId, TenantId};
use proffer_engine::profile::records::state::Folded;
use proffer_engine::profile::records::{LogOffset, LogRecord};
use proffer_engine::profile::state::merges::LoggedId;
use proffer_engine::time::{Span, Timestamp};
use tokio::time::{Instant, timeout_at};

use crate::catalog::roster::NodeStanding;
use crate::client::handle::Handle;
use crate::inbox::shard_request::{LogHead, ShardAnswer, ShardRequest};
use crate::requests::Found;
use crate::routing::{LeaderClient, PeerAnswer, ToNode, pause_before_rerouting};
use crate::types::error::Error;
use crate::types::limits::LOG_HEAD_ERASURES;
use crate::types::sharding::ShardMap;
use crate::types::task::join_all;

/// The words in the error of a removal that has to wait.
pub const STILL_COPYING: &str = "is still copying the decision log";
/// The shard that keeps the sums of the nodes' spools, and writes the alerts. Every cluster has it.
const FIRST_SHARD: ShardId = ShardId(0);
/// The position of a removed node's spool, once its gap is recorded.
const ENDED: LogOffset = LogOffset { term: u64::MAX, index: 0, item: 0 };

/// Returns the time in which a removed node may have spooled records that no report has. `folded` is `None` for a node
/// that was lost before its first fold.
fn uncounted_end(folded: Option<&Folded>, now: Timestamp) -> Span {
    let Some(&Folded { next, through }) = folded else { return Span { from: now, until: now } };
    let silence_ms = if next == ENDED { 0 } else { 2 * upkeep::MARK_INTERVAL.as_millis() as i64 };
    Span { from: through, until: through.plus_ms(silence_ms).min(now).max(through) }
}

impl LeaderClient {
    /// Asks a shard's leader for the end of its stream, and adds the shard's new erasures to this node's copy. With
    /// `ticks`, an idle shard advances its log time, so that a later watermark can pass.
    async fn log_head(&self, shard: ShardId, ticks: bool, deadline: Instant) -> Result<LogHead, Error> {
        loop {
            let (generation, erased_from) = self.local.log.erasures().fetched.get(&shard).copied().unwrap_or_default();
            let request = ShardRequest::LogHead { generation, erased_from, ticks };
            let ShardAnswer::LogHead(head) = self.call(shard, &request, deadline).await? else {
                return Err(Error::Unknown);
            };

            let mut erasures = self.local.log.erasures();
            for (at, id) in &head.erased {
                erasures.version += u64::from(erasures.set.insert(*at, *id));
            }

            let rest = head.erased.last().copied().filter(|_| head.erased.len() == LOG_HEAD_ERASURES);
            let fetched = erasures.fetched.entry(shard).or_default();
            *fetched = (head.generation, rest.unwrap_or((head.time, LoggedId::default()))).max(*fetched);
            if rest.is_none() {
                return Ok(*head);
            }
        }
    }

    /// Returns the head of each shard of `map`; `None` if slots have moved since, perhaps to a shard that `map` lacks.
    async fn log_heads_of(
        &self,
        map: &ShardMap,
        ticks: bool,
        deadline: Instant,
    ) -> Result<Option<BTreeMap<ShardId, LogHead>>, Error> {
        let ask = |shard| async move { Ok::<_, Error>((shard, self.log_head(shard, ticks, deadline).await?)) };
        let heads: BTreeMap<_, _> = try_join_all(map.holders().map(ask)).await?.into_iter().collect_by_insert();
        match heads.values().map(|head| head.epoch).max().filter(|epoch| *epoch > map.epoch()) {
            Some(epoch) => pause_before_rerouting(Error::WrongShard { epoch }, deadline).await.map(|()| None),
            None => Ok(Some(heads)),
        }
    }

    /// Fetches the new erasures of all shards that answer by the deadline. Returns the other shards.
    pub(super) async fn fetch_erasures(&self, deadline: Instant) -> BTreeSet<ShardId> {
        let ask = |shard| async move { self.log_head(shard, false, deadline).await.err().map(|_| shard) };
        join_all(self.local.shard_map().holders().map(ask)).await.into_iter().flatten().collect()
    }
}

impl Handle {
    /// Logs a record that no shard commits, such as the fallback offers of a web page. It may be lost in a crash.
    pub fn log(&self, record: &LogRecord) {
        self.local().log.push(record);
    }

    /// Returns the keyed hash by which the decision log names a customer.
    pub fn customer_hash(&self, tenant: &TenantId, customer: &CustomerId) -> u64 {
        self.local().slot_key.digest(tenant, &customer.0)
    }

    /// Returns the ids under which the log has a profile's records.
    fn logged_ids(&self, found: &Found) -> Vec<LoggedId> {
        let interactions = found.profile.iter().flat_map(|profile| &profile.interactions);
        let hash = self.customer_hash(&found.view.tenant, &found.customer);
        let own = LoggedId { hash, after: Timestamp(0), through: Timestamp::FOREVER };
        interactions.flat_map(|history| history.merges.former_ids()).copied().chain([own]).collect()
    }

    /// Keeps the records that would leave the cluster with a node: the newest other node copies its spool and its traces,
    /// unless it is down. With `keeps_replicas`, no new replica may still be copying its shard's records.
    ///
    /// # Errors
    /// A retryable error while a copy is under way. The next call continues the copy.
    pub(super) async fn prepare_log_for_removal(
        &self,
        leaving: u64,
        keeps_replicas: bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        let wait =
            |node, what| Error::unavailable(format!("n{node} {STILL_COPYING} of {what}; retry the removal shortly"));
        let read = |answer| if let PeerAnswer::IsCopyingLog(is_copying) = answer { Some(is_copying) } else { None };
        let answers = self.gather(ToNode::IsCopyingLog, read, deadline).await.answers;
        if let Some((node, _)) = answers.iter().find(|(_, is_copying)| keeps_replicas && *is_copying) {
            return Err(wait(*node, "its new replicas".to_owned()));
        }

        let roster = self.roster();
        let reachable = || answers.iter().map(|(node, _)| *node);
        let stays = |node| roster.node(node).is_some_and(|record| record.standing == NodeStanding::Up);
        let heir = reachable().filter(|node| *node != leaving).max_by_key(|node| (stays(*node), *node));
        let Some(heir) = heir.filter(|_| reachable().any(|node| node == leaving)) else { return Ok(()) };

        let patience = Instant::now() + deadline.saturating_duration_since(Instant::now()) * 3 / 4;
        let asked = self.inner.leader_client.call_node(heir, ToNode::InheritLog(leaving), patience);
        match timeout_at(patience, asked).await {
            Ok(Ok(PeerAnswer::IsCopyingLog(false))) => Ok(()),
            Ok(_) | Err(_) => Err(wait(heir, format!("n{leaving}"))),
        }
    }
}
