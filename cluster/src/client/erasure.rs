//! Makes erased data leave the disk, and lists erased customers for a restore (docs/security.md).

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::profile::apply::erasures::{ERASURE_TICK_MS, Erasure};
use proffer_engine::profile::command::ShardOp;
use proffer_engine::profile::slots::Slot;
use proffer_engine::time::{Span, Timestamp};
use tokio::time::{Instant, sleep};

use crate::client::customers::write_request;
use crate::client::handle::Handle;
use crate::inbox::shard_request::{Lookup, Scan, ShardAnswer, ShardRequest};
use crate::raft::groups::RaftGroups;
use crate::requests::{Call, Listing};
use crate::routing::{CustomerCall, Retry};
use crate::types::error::Error;
use crate::types::limits::{ERASURE_SLACK_MS, FIRST_SCRUB_S, GATHER_TIMEOUT};
use crate::types::remedy;

/// The number of times per erasure period that a node rewrites its snapshots. Two rounds replace both snapshots,
/// a third covers entries that were not yet applied in the first round, and the fourth is a time margin.
const ROUNDS: u32 = 4;
/// The margin for differences in cluster time between the nodes that serve the pages of one export, in milliseconds.
const CLOCK_MARGIN_MS: i64 = 1_000;

/// Replaces all of the node's log segments and snapshots at least once in every period of `within`.
pub(crate) async fn scrub(groups: Arc<RaftGroups>, within: Duration) {
    // A node that is restarted often must get its rounds too.
    sleep((within / ROUNDS).min(Duration::from_secs(FIRST_SCRUB_S))).await;
    loop {
        let next = sleep(within / ROUNDS);
        if let Err(error) = groups.roll_log().await {
            tracing::error!(
                %error,
                "could not start a new segment of the write-ahead log, so erased data stays on the disk until a later \
                 attempt succeeds"
            );
        }
        for group in groups.assigned().into_keys() {
            if let Some(replica) = groups.replica(group)
                && let Err(error) = replica.scrub().await
            {
                tracing::error!(
                    %group,
                    error = remedy::or_default(&error, remedy::REPORT_IF_REPEATED),
                    "could not save a snapshot, so erased data stays on the disk until a later attempt succeeds"
                );
            }
        }
        next.await;
    }
}

impl Handle {
    /// Returns the recorded customer erasures of all tenants at or after `since`, in no particular order.
    ///
    /// # Errors
    /// If a shard does not answer in time.
    pub async fn erasures(&self, since: Timestamp, deadline: Instant) -> Result<ErasureList, Error> {
        let read = |answer| if let ShardAnswer::Erasures(page, next) = answer { Some((page, next)) } else { None };
        let mut all = Vec::new();
        let mut next = Some(Listing::WHOLE);
        while let Some(at) = next {
            let (page, rest) = self.scan_page(Scan::Erasures { since }, at, read, deadline).await?;
            all.extend(page);
            next = rest;
        }
        Ok(ErasureList { key_id: self.local().slot_key.fingerprint(), erasures: all })
    }

    /// Waits until a restore can tell that all erasures so far came first. Call this before a backup or an export.
    ///
    /// An erasure is listed before it runs, with a rounded time, so a restore also applies erasures from shortly before
    /// its data was read. Without this wait, it would drop data that was stored after such an erasure.
    /// The wait takes at most eight seconds, and later erasures do not extend it.
    ///
    /// # Errors
    /// If a shard does not answer in time.
    pub(crate) async fn wait_for_recent_erasures(&self, deadline: Instant) -> Result<(), Error> {
        let window_ms = ERASURE_SLACK_MS + CLOCK_MARGIN_MS;
        let recent = self.erasures(self.time()?.plus_ms(-window_ms), deadline).await?;
        let Some(last) = recent.erasures.iter().map(|erasure| erasure.at).max() else { return Ok(()) };

        let remaining_ms = last.plus_ms(window_ms).since_ms(self.time()?).clamp(0, window_ms + ERASURE_TICK_MS);
        sleep(Duration::from_millis(remaining_ms.unsigned_abs())).await;
        Ok(())
    }

    /// Records a customer's erasure in the customer's shard, so that late outcomes cannot recreate the profile.
    ///
    /// Fails if the list of erasures is full, because a restore would bring an unrecorded customer back.
    pub(crate) async fn list_erasure(&self, tenant: &TenantId, id: &CustomerId, call: Call) -> Result<(), Error> {
        self.list_erased_hash(tenant, self.customer_hash(tenant, id), id.is_visitor(), None, call).await
    }

    /// As [`Handle::list_erasure`], for the id with the keyed hash `digest`.
    /// For a former alias of the erased customer, `alias_end` bounds the time when the alias ended.
    pub(crate) async fn list_erased_hash(
        &self,
        tenant: &TenantId,
        digest: u64,
        is_visitor: bool,
        alias_end: Option<Span>,
        call: Call,
    ) -> Result<(), Error> {
        let client = &self.inner.leader_client;
        let view = &*self.known(tenant)?;
        let request = &|| {
            write_request(
                tenant,
                ShardOp::ListErasure { tenant: tenant.clone(), digest, is_visitor, alias_end },
                call.trust,
            )
        };
        let write = CustomerCall { local: &client.local, view, retry: Retry::Idempotent, request };
        client.call_slot(Slot::of(digest), &write, call.deadline).await.map(drop)
    }

    /// Returns true if the id's own shard knows of an erasure after the time `at`.
    ///
    /// # Errors
    /// See [`Error`]: if the shard cannot answer in time.
    pub async fn predates_erasure(
        &self,
        tenant: &TenantId,
        id: &CustomerId,
        at: Timestamp,
        Call { trust, deadline, .. }: Call,
    ) -> Result<bool, Error> {
        let request = ShardRequest::Lookup(tenant.clone(), Lookup::Erasure { customer: id.clone(), at, trust });
        let answer = self.inner.leader_client.call_slot(self.local().slot(tenant, id), &request, deadline).await?;
        if let ShardAnswer::Seen(is_erased) = answer { Ok(is_erased) } else { Err(Error::Unknown) }
    }

    /// Returns true if the id was erased after the time `at`, as far as the shards that answer by the deadline know.
    pub async fn was_erased_after(&self, tenant: &TenantId, id: &CustomerId, at: Timestamp, deadline: Instant) -> bool {
        self.inner.leader_client.fetch_erasures(deadline.min(Instant::now() + GATHER_TIMEOUT)).await;
        let erased = self.local().log.erasures().set.clone();
        erased.of(self.customer_hash(tenant, id)).any(|(_, erased_at)| at < erased_at)
    }
}

/// The erasures of a cluster, as `GET /cluster/erasures` listed them.
#[derive(Clone, Debug)]
pub struct ErasureList {
    /// Identifies the key that hashed the customer ids. A restored cluster has the same key as its original.
    pub key_id: u64,
    /// All recorded erasures. A restore applies the erasures that happened after its backup.
    pub erasures: Vec<Erasure>,
}
