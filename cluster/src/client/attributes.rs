//! The attributes of a tenant's profiles, over all shards.

use std::collections::BTreeSet;

use proffer_engine::catalog::write::probes::Probe;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::decide::analysis::audience::{AudienceCount, AudienceRule};
use proffer_engine::keys::TenantId;
use proffer_engine::profile::store::attributes::{AttributeCounts, ValueCounts};
use proffer_engine::profile::store::survey::Survey;
use tokio::time::{Instant, timeout_at};

use crate::catalog::view::TenantView;
use crate::client::handle::Handle;
use crate::inbox::shard_request::{Lookup, Portion, Scan, ShardAnswer, ShardRequest};
use crate::types::error::Error;
use crate::types::limits::{ATTRIBUTES_PAGE, SURVEY_STEPS};
use crate::types::task::join_all;

impl Handle {
    /// Returns the type counts of a page of attributes named after `after`, and true if more may follow. O(profiles).
    ///
    /// # Errors
    /// If a shard does not answer in time.
    pub async fn attributes(
        &self,
        tenant: &TenantId,
        after: &str,
        deadline: Instant,
    ) -> Result<(AttributeCounts, bool), Error> {
        let mut all = AttributeCounts::new();
        let scan = Scan::Attributes { tenant: tenant.clone(), after: after.to_owned() };
        for (_, answer) in self.scan_all(scan, deadline).await {
            let ShardAnswer::Attributes(counts) = answer? else { return Err(Error::Unknown) };
            for (name, types) in counts {
                let total = all.entry(name).or_default();
                types.into_iter().for_each(|(of_type, count)| *total.entry(of_type).or_default() += count);
            }
        }
        let has_more = all.len() >= ATTRIBUTES_PAGE;
        Ok((all.into_iter().take(ATTRIBUTES_PAGE).collect_by_insert(), has_more))
    }

    /// Counts the values of an attribute, or without one the segments, in a sample of each shard's customers.
    ///
    /// # Errors
    /// If a shard does not answer in time.
    pub async fn attribute_values(
        &self,
        tenant: &TenantId,
        attribute: Option<&str>,
        deadline: Instant,
    ) -> Result<ValueCounts, Error> {
        let mut all = ValueCounts::new();
        let scan = Scan::Values { tenant: tenant.clone(), attribute: attribute.map(str::to_owned) };
        for (_, answer) in self.scan_all(scan, deadline).await {
            let ShardAnswer::Values(counts) = answer? else { return Err(Error::Unknown) };
            counts.into_iter().for_each(|(value, count)| *all.entry(value).or_default() += count);
        }
        Ok(all)
    }

    /// Counts the stored customers who pass `rules`, which must be valid in `view`. O(profiles · rules).
    ///
    /// # Errors
    /// If a shard does not answer in time, or its node has another catalog for the moment.
    pub async fn count_audience(
        &self,
        view: &TenantView,
        rules: Vec<AudienceRule>,
        include_visitors: bool,
        deadline: Instant,
    ) -> Result<AudienceCount, Error> {
        let tenant = view.tenant.clone();
        let revision = view.revision;
        let now = self.time()?;
        let mut all = AudienceCount::default();
        for (_, answer) in
            self.scan_all(Scan::Audience { tenant, revision, rules, include_visitors, now }, deadline).await
        {
            let ShardAnswer::Audience(count) = answer? else { return Err(Error::Unknown) };
            all.add(&count.ok_or_else(|| {
                Error::unavailable("the catalog changed while the audience was counted; retry the call")
            })?);
        }
        Ok(all)
    }

    /// Returns the attribute names that no profile has. Checks only the first few hundred `names`. O(shards · names).
    ///
    /// Returns none if slots have moved meanwhile, because their profiles may have been on no shard that answered.
    ///
    /// # Errors
    /// If a shard does not answer in time.
    pub async fn unknown_attributes(
        &self,
        tenant: &TenantId,
        names: BTreeSet<String>,
        deadline: Instant,
    ) -> Result<Vec<String>, Error> {
        let mut names: Vec<String> = names.into_iter().take(ATTRIBUTES_PAGE).collect();
        let request = ShardRequest::Lookup(tenant.clone(), Lookup::KnownNames(names.clone()));
        let before = self.local().shard_map();
        for answer in self.ask_all(request, deadline).await? {
            let ShardAnswer::Names(known) = answer else { return Err(Error::Unknown) };
            names.retain(|name| known.binary_search(name).is_err());
        }
        let is_settled = before.slots_to_move() == 0 && before == self.local().shard_map();
        Ok(if is_settled { names } else { Vec::new() })
    }

    /// Searches profiles for the attributes, values and segments in `probes`, within a work limit and `deadline`.
    ///
    /// The result is incomplete if a shard has no known leader, answers late, or is handing slots over.
    pub async fn survey(&self, tenant: &TenantId, probes: &[Probe], deadline: Instant) -> Survey {
        let client = &self.inner.leader_client;
        let map = &self.local().shard_map();
        let steps = SURVEY_STEPS / u32::from(map.shards());
        let surveys = map.holders().map(|shard| async move {
            let scan = Scan::Survey { tenant: tenant.clone(), probes: probes.to_vec(), steps };
            let request = &ShardRequest::Scan(scan, Portion { slots: map.slots_of(shard), with_departed: false });
            if client.leader(shard.into()).is_some()
                && let Ok(Ok(ShardAnswer::Survey(survey))) =
                    timeout_at(deadline, client.call(shard, request, deadline)).await
            {
                return survey;
            }
            Survey::unanswered(probes.len())
        });
        join_all(surveys).await.into_iter().reduce(Survey::merged).unwrap_or_default()
    }
}
