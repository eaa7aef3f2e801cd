//! Exports opt-outs, and keeps an export from bringing erased customers back (docs/adr/0058).

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::keys::{CustomerId, OptOut, TenantId};
use proffer_engine::profile::apply::erasures::Erasure;
use proffer_engine::profile::apply::opt_outs::StoredOptOut;
use proffer_engine::profile::slots::SlotKey;
use proffer_engine::time::Timestamp;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::shard_request::{Scan, ShardAnswer};
use crate::requests::Listing;
use crate::types::error::Error;
use crate::types::limits::{ALIASES_READ_AT_ONCE, ERASURE_SLACK_MS};

/// One line of an export of opt-outs.
#[derive(Clone, Debug)]
pub struct ExportedOptOut {
    /// The tenant that the opt-out was exported from.
    pub tenant: TenantId,
    /// The id of the customer, visitor or alias that opted out.
    pub customer: CustomerId,
    /// The kind and id of the channel, category or offer; `None` for an opt-out of everything.
    pub target: Option<(EntityKind, String)>,
    /// True if the customer whom the id was merged into has lifted the opt-out, so that only the id itself keeps it.
    pub is_lifted: bool,
    /// Cluster time just before the customer's shard was read.
    pub exported_at: Timestamp,
}

impl ExportedOptOut {
    /// Returns the opt-out with its target resolved in `catalog`; `None` if the catalog has no key for its id.
    pub(crate) fn resolve(&self, catalog: &TenantCatalog) -> Option<OptOut> {
        match &self.target {
            None => Some(OptOut::All),
            Some((kind, id)) => catalog.scopes_of(*kind, id).first().copied(),
        }
    }
}

/// One page of a tenant's opt-outs. It covers at most one shard, so it may be empty.
pub struct ListedOptOuts {
    /// Each opt-out, with the id that made it. [`StoredOptOut::given_to`] is set only if that customer has lifted it.
    pub opt_outs: Vec<StoredOptOut>,
    /// Cluster time just before the shard was read.
    pub exported_at: Timestamp,
    /// The position of the next page; `None` after the last.
    pub next: Option<Listing>,
}

/// The time of each erased customer's last erasure.
pub struct LastErasures {
    key: SlotKey,
    times: BTreeMap<u64, Timestamp>,
}

impl LastErasures {
    pub(crate) fn new(key: SlotKey) -> Self {
        LastErasures { key, times: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, erasures: impl IntoIterator<Item = Erasure>) {
        for Erasure { digest, at, .. } in erasures {
            self.times.entry(digest).and_modify(|last| *last = at.max(*last)).or_insert(at);
        }
    }

    /// Returns the time of the customer's erasure if it may be later than `exported_at`. An earlier erasure is ignored.
    pub fn after(&self, exported_at: Timestamp, tenant: &TenantId, customer: &CustomerId) -> Option<Timestamp> {
        let digest = self.key.digest(tenant, &customer.0);
        let at = *self.times.get(&digest)?;
        (at.plus_ms(ERASURE_SLACK_MS) >= exported_at).then_some(at)
    }
}

impl Handle {
    /// Returns a page of a tenant's opt-outs. Right after an erasure, the first page waits up to eight seconds.
    ///
    /// # Errors
    /// The shard does not answer in time.
    pub async fn opt_outs(&self, tenant: &TenantId, at: Listing, deadline: Instant) -> Result<ListedOptOuts, Error> {
        self.known(tenant)?;
        if at == Listing::WHOLE {
            self.wait_for_recent_erasures(deadline).await?;
        }

        let exported_at = self.time()?;
        let read = |answer| if let ShardAnswer::OptOuts(page, next) = answer { Some((page, next)) } else { None };
        let (mut opt_outs, next) = self.scan_page(Scan::OptOuts { tenant: tenant.clone() }, at, read, deadline).await?;

        let of_ids = opt_outs.chunk_by_mut(|one, next| one.customer == next.customer);
        let mut of_linked = Vec::from_iter(of_ids.filter(|of_id| of_id.iter().any(|one| one.given_to.is_some())));
        for some in of_linked.chunks_mut(ALIASES_READ_AT_ONCE) {
            let reads = Vec::from_iter(some.iter_mut().map(|of_id| self.keep_lifters(tenant, of_id, deadline)));
            try_join_all(reads).await?;
        }
        Ok(ListedOptOuts { opt_outs, exported_at, next })
    }

    /// Clears the receiver of each of one id's opt-outs that this receiver still has.
    async fn keep_lifters(
        &self,
        tenant: &TenantId,
        of_id: &mut [StoredOptOut],
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(person) = of_id.iter().find_map(|one| one.given_to.as_ref()) else { return Ok(()) };
        let found = self.find_profile(tenant, person, deadline).await?;

        let successors = found.view.catalog.successors();
        for one in of_id.iter_mut().filter(|one| found.opt_outs().contains(&successors.current(one.opt_out))) {
            one.given_to = None;
        }
        Ok(())
    }

    /// Returns the erasures that may have come after an export at `exported_at`.
    ///
    /// # Errors
    /// A shard does not answer in time.
    pub async fn erasures_after(&self, exported_at: Timestamp, deadline: Instant) -> Result<LastErasures, Error> {
        let mut last = LastErasures::new(self.local().slot_key);
        last.add(self.erasures(exported_at.plus_ms(-ERASURE_SLACK_MS), deadline).await?.erasures);
        Ok(last)
    }
}
