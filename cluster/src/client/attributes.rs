//! The attributes of a tenant's profiles, over all shards.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use proffer_engine::keys::TenantId;
use proffer_engine::profile::attributes::AttributeCounts;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::shard_request::{Lookup, Scan, ShardAnswer, ShardRequest};
use crate::types::error::Error;
use crate::types::limits::ATTRIBUTES_PAGE;

impl Handle {
    /// Counts the types of a page of attributes whose names sort after `after`. Also returns true if more may follow. O(profiles).
    ///
    /// # Errors
    /// A shard does not answer in time.
    pub async fn attributes(
        &self,
        tenant: &TenantId,
        after: &str,
        deadline: Instant,
    ) -> Result<(AttributeCounts, bool), Error> {
        let mut all = AttributeCounts::new();
        for answer in self
            .ask_all(ShardRequest::Scan(Scan::Attributes { tenant: tenant.clone(), after: after.to_owned() }), deadline)
            .await?
        {
            let ShardAnswer::Attributes(counts) = answer else { return Err(Error::Unknown) };
            for (name, types) in counts {
                let total = all.entry(name).or_default();
                types.into_iter().for_each(|(of_type, count)| *total.entry(of_type).or_default() += count);
            }
        }
        let has_more = all.len() >= ATTRIBUTES_PAGE;
        Ok((all.into_iter().take(ATTRIBUTES_PAGE).collect(), has_more))
    }

    /// Returns those of the first few hundred `names` that no profile has. O(shards · names).
    ///
    /// # Errors
    /// A shard does not answer in time.
    pub async fn unknown_attributes(
        &self,
        tenant: &TenantId,
        names: BTreeSet<String>,
        deadline: Instant,
    ) -> Result<Vec<String>, Error> {
        let mut names: Vec<String> = names.into_iter().take(ATTRIBUTES_PAGE).collect();
        for answer in
            self.ask_all(ShardRequest::Lookup(tenant.clone(), Lookup::KnownNames(names.clone())), deadline).await?
        {
            let ShardAnswer::Names(known) = answer else { return Err(Error::Unknown) };
            names.retain(|name| known.binary_search(name).is_err());
        }
        Ok(names)
    }

    pub(crate) async fn ask_all(&self, request: ShardRequest, deadline: Instant) -> Result<Vec<ShardAnswer>, Error> {
        try_join_all(self.inner.router.all().map(|shard| self.inner.leader_client.call(shard, &request, deadline)))
            .await
    }
}
