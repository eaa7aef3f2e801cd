//! Ends the link of a merged id (docs/adr/0079).
//!
//! The ids that were merged into a customer lead to that customer's person only because of the customer's own merge.
//! So when a customer's alias ends, its aliases go back to it, and its devices sign out.

use std::sync::OnceLock;

use futures_util::FutureExt;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::profile::apply::merging::Unmergeable;
use proffer_engine::profile::command::MergeStep;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::state::merges::MergeId;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::client::merging::{Pair, in_batches};
use crate::requests::{Call, Found};
use crate::routing::repeat;
use crate::types::error::Error;

impl Handle {
    /// Unlinks an id from the profile that it was merged into. The id gets an empty profile with its own opt-outs, and
    /// with the aliases that it had before its merge. Does nothing if the id is not linked.
    ///
    /// # Errors
    /// See [`Error`]. A retry completes a call that has failed.
    pub async fn end_alias(&self, tenant: &TenantId, alias: &CustomerId, deadline: Instant) -> Result<(), Error> {
        // The target's record of a visitor expires by itself.
        // An ended alias still names its target, so a retry finds the person.
        let target = if alias.is_visitor() { None } else { self.links(tenant, alias, deadline).await?.0 };
        let person = match target {
            Some(target) => Some(self.find_profile(tenant, &target, deadline).await?),
            None => None,
        };

        self.take_step(tenant, alias, MergeId::default(), MergeStep::Unlink, deadline).await?;
        let Some(person) = person else { return Ok(()) };
        Box::pin(self.take_back_ids(alias, &person, deadline)).await.map_err(Error::in_doubt)
    }

    /// Tells `person` that `alias` has ended, and returns the ids that came with that alias to it.
    async fn take_back_ids(&self, alias: &CustomerId, person: &Found, deadline: Instant) -> Result<(), Error> {
        let tenant = &person.view.tenant;
        let Some(merges) = person.history().map(|history| &history.merges) else { return Ok(()) };
        let records = merges.joined().filter(|arrival| arrival.from == *alias);
        let Some(last) = records.max_by_key(|arrival| (arrival.is_alias, arrival.ended_at, arrival.at)) else {
            return Ok(());
        };

        // Each step names its merge, so an id that has another link by now keeps it.
        let descendants = merges.descendants(last.merge);
        let unlinks = descendants.iter().map(|(arrival, _)| {
            self.take_step(tenant, &arrival.from, arrival.merge, MergeStep::Unlink, deadline).boxed()
        });
        in_batches(unlinks.collect()).await?;
        self.take_step(tenant, &person.customer, last.merge, MergeStep::Unlink, deadline).await?;

        // The deepest ids go first, so that each one comes with the same parent as before.
        let mut children = Vec::new();
        for (arrival, parent) in descendants.into_iter().rev().filter(|(arrival, _)| !arrival.from.is_visitor()) {
            if parent == alias {
                children.push((MergeId(self.local().entropy.u64()), arrival.from.clone()));
            } else {
                unless_merged_elsewhere(
                    self.merge_profiles(tenant, parent, &arrival.from, Call::until(deadline)).await,
                )?;
            }
        }
        if children.is_empty() {
            return Ok(());
        }

        // If this call fails after the next step, the leader of the alias's shard finishes the merges.
        self.take_step(tenant, alias, MergeId::default(), MergeStep::ExpectBack(children.clone()), deadline).await?;
        let merges = children.iter().map(async |(merge, source)| {
            let of = Pair { tenant, source, target: alias, merge: *merge, trust: Trust::Key };
            let in_doubt = OnceLock::new();
            unless_merged_elsewhere(repeat(deadline, || self.finish_merge(of, &in_doubt, deadline)).await.map(drop))
        });
        in_batches(merges.map(FutureExt::boxed).collect()).await.map(drop)
    }
}

/// Accepts that an id was merged into another customer after its link had ended.
fn unless_merged_elsewhere(merged: Result<(), Error>) -> Result<(), Error> {
    match merged {
        Err(Error::Unmergeable(Unmergeable::AlreadyMerged { .. })) => Ok(()),
        merged => merged,
    }
}
