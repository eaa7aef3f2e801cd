//! Exports opt-outs, and keeps an export from bringing erased customers back (docs/adr/0058).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::keys::{CustomerId, OptOut, TenantId};
use proffer_engine::profile::apply::erasures::Erasure;
use proffer_engine::profile::apply::opt_outs::StoredOptOut;
use proffer_engine::profile::command::Sharing;
use proffer_engine::profile::slots::{Slot, SlotKey};
use proffer_engine::time::Timestamp;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::shard_request::{Lookup, Scan, ShardAnswer, ShardRequest};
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
    /// The customers with whom the id shares the opt-out. Each has a line too, unless they have lifted it.
    pub sharing: Sharing,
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
    /// Each opt-out, with its id, and the customers with whom that id shares it.
    pub opt_outs: Vec<(CustomerId, OptOut, Sharing)>,
    /// Cluster time just before the shard was read.
    pub exported_at: Timestamp,
    /// The position of the next page; `None` after the last.
    pub next: Option<Listing>,
}

/// A customer who shares an opt-out with a merged id.
struct Receiver {
    id: CustomerId,
    /// The customer that `id` leads to now.
    person: CustomerId,
    /// The opt-outs of that customer that it shares with nobody else. A line without `givenTo` would make it forget them.
    opt_outs: Vec<OptOut>,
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

    /// Returns `sharing` without the ids that were erased since its export.
    pub fn without_erased(&self, exported_at: Timestamp, tenant: &TenantId, sharing: &Sharing) -> Sharing {
        sharing.filter_map(|id| self.after(exported_at, tenant, id).is_none().then(|| id.clone()))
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
        let (stored, next) = self.scan_page(Scan::OptOuts { tenant: tenant.clone() }, at, read, deadline).await?;

        let digests = BTreeSet::from_iter(stored.iter().flat_map(|one| one.sharing.customers()).copied());
        let mut receivers = BTreeMap::new();
        for some in Vec::from_iter(digests).chunks(ALIASES_READ_AT_ONCE) {
            let reads = Vec::from_iter(some.iter().map(|digest| self.receiver(tenant, *digest, deadline)));
            receivers.extend(some.iter().copied().zip(try_join_all(reads).await?));
        }

        // A receiver's own shard may have been read before the merge, so its opt-out is listed here too.
        let view = self.known(tenant)?;
        let current = |opt_out| view.catalog.successors().current(opt_out);
        let mut of_receivers = Vec::new();
        let mut opt_outs = Vec::new();
        for StoredOptOut { customer, opt_out, sharing } in stored {
            let known = sharing.filter_map(|digest| receivers.get(digest)?.as_ref());
            let has_it = |receiver: &&&Receiver| receiver.opt_outs.iter().any(|own| current(*own) == current(opt_out));
            let holders = known.given_to.iter().filter(has_it);
            of_receivers.extend(holders.map(|one| (one.person.clone(), opt_out, Sharing::default())));
            opt_outs.push((customer, opt_out, known.filter_map(|one| Some(one.id.clone()))));
        }

        opt_outs.append(&mut of_receivers);
        Ok(ListedOptOuts { opt_outs, exported_at, next })
    }

    /// Reads the customer whose id has the keyed hash `digest`; `None` if that id is erased or has no profile.
    async fn receiver(&self, tenant: &TenantId, digest: u64, deadline: Instant) -> Result<Option<Receiver>, Error> {
        let request = ShardRequest::Lookup(tenant.clone(), Lookup::Customer(digest));
        let answer = self.inner.leader_client.call_slot(Slot::of(digest), &request, deadline).await?;
        let ShardAnswer::Customers(mut ids, _) = answer else { return Err(Error::Unknown) };
        let Some(id) = ids.pop() else { return Ok(None) };

        let found = self.find_profile(tenant, &id, deadline).await?;
        let mut opt_outs = found.opt_outs().to_vec();
        if let Some(history) = found.history() {
            opt_outs.retain(|opt_out| history.merges.sharing_of(*opt_out) == Sharing::default());
        }
        Ok(Some(Receiver { id, opt_outs, person: found.customer }))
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
