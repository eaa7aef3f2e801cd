//! Keeps what an id needs after its link has ended, and ends links (docs/adr/0079).
//!
//! The ids that were merged into a customer lead to that customer's person only because of the customer's own merge.
//! So when a customer's alias ends, its aliases go back to it, and its devices sign out. That customer is their *parent*.
//! Meanwhile, the parent remembers the opt-outs, opt-ins and orders under those ids as its own.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proffer_engine::keys::{CustomerId, OptOut, TenantId};
use proffer_engine::profile::apply::merging::Unmergeable;
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{LeftBehind, Merge, MergeStep, ShardOp, Sharing};
use proffer_engine::profile::state::InteractionHistory;
use proffer_engine::profile::state::left_behind::DecisionOwner;
use proffer_engine::profile::state::merges::{Arrival, MergeId, Merges, MovedOrder};
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::client::merging::{Merging, Pair, in_batches};
use crate::inbox::shard_request::{Lookup, ShardAnswer, ShardRequest};
use crate::requests::{Call, Found, RespondRequest};
use crate::types::error::Error;
use crate::types::limits::MOVES_MAX;

impl Merging {
    /// Returns the aliases through which the source leads to the target.
    async fn parents(&self, of: Pair<'_>, deadline: Instant) -> Result<Vec<CustomerId>, Error> {
        let client = &self.leader_client;
        let lookup = Lookup::Parents { customer: of.target.clone(), of: of.source.clone() };
        let request = ShardRequest::Lookup(of.tenant.clone(), lookup);
        let answer = client.call_slot(client.local.slot(of.tenant, of.target), &request, deadline).await?;
        if let ShardAnswer::Customers(parents, _) = answer { Ok(parents) } else { Err(Error::Unknown) }
    }

    /// Has the source's parents remember the opt-outs and orders that a merge brings to the target.
    pub(super) async fn tell_parents_of_merge(
        &self,
        of: Pair<'_>,
        history: &InteractionHistory,
        deadline: Instant,
    ) -> Result<(), Error> {
        for parent in self.parents(of, deadline).await? {
            let left = LeftBehind::of_merged(history, self.leader_client.local.slot_key.digest(of.tenant, &parent.0));

            // A page can invent orders at will, and an order in the parent's way must not stop the merge.
            let left = if of.trust == Trust::Key { left } else { left.without_orders() };
            let remember =
                |left| self.step(of, &parent, MergeStep::Remember { into: of.target.clone(), left }, deadline);
            match remember(left.clone()).await {
                Err(Error::Order(_)) => remember(left.without_orders()).await?,
                Err(Error::Moved { .. }) => continue,
                remembered => remembered?,
            }
            self.step(of, of.source, MergeStep::NoteParent(parent), deadline).await?;
        }
        Ok(())
    }
}

impl Handle {
    /// Refuses an outcome whose decision was made for another id, if that id may have left the customer before.
    /// A device does not report the end of its link, so only its own profile knows.
    pub(super) async fn check_owner(&self, request: &RespondRequest, deadline: Instant) -> Result<(), Error> {
        let RespondRequest { tenant, customer, proposition, decided_at, decided_for, order, .. } = request;
        let (Some((decision, _)), Some(at), Some(id)) = (*proposition, *decided_at, decided_for) else { return Ok(()) };
        // A refund implies no impression. Its order tells where it belongs.
        if order.as_ref().is_some_and(|order| order.refund.is_some()) {
            return Ok(());
        }

        let person = self.find_profile(tenant, customer, deadline).await?;
        let arrivals = || person.history().into_iter().flat_map(|history| history.merges.joined());
        let is_known = person.history().is_some_and(|history| history.offers.has_decision(decision));
        let has_arrived = arrivals().any(|arrival| arrival.from == *id && at < arrival.at);
        if person.customer == *id || is_known || has_arrived {
            return Ok(());
        }

        let now = self.time()?;
        let other = self.find_profile(tenant, id, deadline).await?;
        let unlinked = other.profile.as_ref().filter(|_| other.customer == *id);
        let owner = match unlinked.map(|profile| profile.history().owner_of(decision, at, now)) {
            Some(DecisionOwner::LastPerson(into)) => into,
            Some(DecisionOwner::Current | DecisionOwner::EarlierUser) | None => other.customer,
        };
        if owner == person.customer || arrivals().any(|arrival| arrival.is_alias && arrival.from == owner) {
            return Ok(());
        }

        Err(Error::NotFound(format!(
            "send this outcome with the id {:?}, or without the recommendationId: the decision was made for that id, \
             whose link to this customer has ended, so under this customer's id the proposition",
            id.0
        )))
    }

    /// Has a merged id and its parents note the opt-outs and orders that a call under it is about to store in the profile `into`.
    /// Returns the profile that the call must go to, which a concurrent call may have changed.
    ///
    /// # Errors
    /// [`Error::Order`] if an earlier user of one of those ids has one of the orders; and see [`Error`].
    pub(super) async fn remember(
        &self,
        tenant: &TenantId,
        id: &CustomerId,
        into: &CustomerId,
        left: &LeftBehind,
        deadline: Instant,
    ) -> Result<CustomerId, Error> {
        let of = Pair { tenant, source: id, target: into, merge: MergeId::default(), trust: Trust::Key };
        let into = self.remember_at(of, id, left, deadline).await?;

        let of = Pair { target: &into, ..of };
        let mut child = id.clone();
        for parent in self.inner.merging().parents(of, deadline).await? {
            self.remember_at(of, &parent, left, deadline).await?;
            if !left.opt_outs.is_empty() {
                let given = MergeStep::NoteGiven { person: parent.clone(), opt_outs: left.opt_outs.clone() };
                self.take_step(tenant, &child, of.merge, given, deadline).await?;
            }
            child = parent;
        }
        Ok(into)
    }

    /// Has the id `at` remember `left`. Returns the profile that it leads to, which a concurrent call may have changed.
    async fn remember_at(
        &self,
        of: Pair<'_>,
        at: &CustomerId,
        left: &LeftBehind,
        deadline: Instant,
    ) -> Result<CustomerId, Error> {
        let mut into = of.target.clone();
        for _ in 0..=MOVES_MAX {
            let step = MergeStep::Remember { into: into.clone(), left: left.clone() };
            match self.take_step(of.tenant, at, of.merge, step, deadline).await {
                Err(Error::Moved { into: current }) => into = current,
                remembered => return remembered.map(|()| into),
            }
        }
        Err(Error::Unknown)
    }

    /// Returns the orders that went to other profiles through the links of `id`; none unless it leads to `person`.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn moved_orders(
        &self,
        tenant: &TenantId,
        (id, person): (&CustomerId, &CustomerId),
        deadline: Instant,
    ) -> Result<Vec<MovedOrder>, Error> {
        let lookup = Lookup::MovedOrders { customer: id.clone(), into: person.clone() };
        let request = ShardRequest::Lookup(tenant.clone(), lookup);
        let answer = self.inner.leader_client.call_slot(self.local().slot(tenant, id), &request, deadline).await?;
        if let ShardAnswer::MovedOrders(orders) = answer { Ok(orders) } else { Err(Error::Unknown) }
    }

    /// Has `id` remember the opt-outs and orders that it has shared with other customers in the tenant that it was exported
    /// from. The receivers get none of them. An inherited opt-out also goes to its origin, and an alias passes it on to its
    /// person. Idempotent.
    ///
    /// # Errors
    /// [`Error::Moved`] if the id has opt-outs of its own and leads to another customer; and see [`Error`].
    pub async fn import_left_behind(
        &self,
        tenant: &TenantId,
        (id, sharing): (&CustomerId, Sharing),
        left: LeftBehind,
        deadline: Instant,
    ) -> Result<(), Error> {
        let origin = sharing.inherited_from.clone();
        let step = MergeStep::Import { sharing, left };

        // A merge does not pass an inherited opt-out back, so its origin gets it now, in case that line is missing.
        for holder in origin.iter().chain([id]) {
            match self.take_step(tenant, holder, MergeId::default(), step.clone(), deadline).await {
                Err(Error::Moved { into }) if origin.is_some() => {
                    self.take_step(tenant, &into, MergeId::default(), step.clone(), deadline).await?
                }
                imported => imported?,
            }
        }
        Ok(())
    }

    /// Stores the opt-outs of an erased id under its keyed hash. Returns false, and stores nothing, if the id is in use again.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn suppress_erased(
        &self,
        tenant: &TenantId,
        id: &CustomerId,
        opt_outs: &[OptOut],
        deadline: Instant,
    ) -> Result<bool, Error> {
        if self.find_profile(tenant, id, deadline).await?.exists() {
            return Ok(false);
        }

        let step = MergeStep::Suppress { person: id.clone(), opt_outs: opt_outs.to_vec(), orders: Vec::new() };
        match self.take_step(tenant, id, MergeId::default(), step, deadline).await {
            Err(Error::Moved { .. }) => Ok(false),
            stored => stored.map(|()| true),
        }
    }

    /// Lifts the opt-outs that an alias and its parents keep, after `patch` was accepted under the alias `id`.
    /// `before` is the profile that `id` led to before that write, because its links may have changed meanwhile.
    pub(super) async fn lift_copies(
        &self,
        tenant: &TenantId,
        (id, before): (&CustomerId, &Found),
        patch: &ProfilePatch,
        call @ Call { deadline, .. }: Call,
    ) -> Result<(), Error> {
        let after = self.find_profile(tenant, id, deadline).await?;
        if before.customer == *id && after.customer == *id {
            return Ok(());
        }
        let histories = [before, &after].into_iter().filter_map(Found::history);
        let parents = BTreeSet::from_iter(histories.flat_map(|history| history.merges.parents_of(id)));

        // The write has gone to one of the two profiles.
        let mut kept = after.opt_outs().to_vec();
        if before.customer != after.customer {
            let earlier = self.find_profile(tenant, &before.customer, deadline).await?;
            kept.retain(|opt_out| earlier.opt_outs().contains(opt_out));
        }

        kept.extend(&patch.opt_outs.add);
        let kept = after.view.catalog.with_earlier_scopes(&kept);
        let lift = |completes| MergeStep::OptIn { patch: patch.opt_outs.clone(), kept: kept.clone(), completes };

        for parent in parents {
            self.take_step(tenant, &parent, MergeId::default(), lift(None), deadline).await?;
        }

        // The caller's trust level selects the table of its key.
        let step = lift(patch.idempotency);
        let last = Merge { tenant: tenant.clone(), customer: id.clone(), merge: MergeId::default(), step };
        self.write_one(tenant, id, ShardOp::Merge(Box::new(last)), call).await
    }

    /// Unlinks an id from the profile that it was merged into. The id gets an empty profile with its own opt-outs, and
    /// with the aliases that it had before its merge. Does nothing if the id is not linked.
    ///
    /// # Errors
    /// Any error of [`Handle::merge_profiles`] for those aliases. A retry within a day completes a call that has failed.
    pub async fn end_alias(&self, tenant: &TenantId, alias: &CustomerId, deadline: Instant) -> Result<(), Error> {
        // The target's record of a visitor expires by itself.
        if alias.is_visitor() {
            return self.take_step(tenant, alias, MergeId::default(), MergeStep::Unlink, deadline).await;
        }

        // An ended alias still names its target, so a retry finds the person.
        let (target, own) = self.links(tenant, alias, deadline).await?;
        let Some(target) = target.as_ref().or(own.returning()) else { return Ok(()) };
        let person = self.find_profile(tenant, target, deadline).await?;
        let merges = person.history().map(|history| history.merges.clone()).unwrap_or_default();

        let ended = Box::pin(self.leave_person(tenant, alias, (&person.customer, &merges), deadline)).await;
        let may_be_partial = |error: &Error| error.retryable() && !matches!(error, Error::QuotaExceeded(_));
        ended.map_err(|error| if may_be_partial(&error) { error.in_doubt() } else { error })
    }

    /// Ends the links of `alias` and of the ids that came with it to `person`, and merges those ids as they were before.
    async fn leave_person(
        &self,
        tenant: &TenantId,
        alias: &CustomerId,
        (person, merges): (&CustomerId, &Merges),
        deadline: Instant,
    ) -> Result<(), Error> {
        let step_at = |id, merge, step| self.take_step(tenant, id, merge, step, deadline);
        let records = merges.joined().filter(|arrival| arrival.from == *alias);
        let Some(last) = records.max_by_key(|arrival| (arrival.is_alias, arrival.ended_at, arrival.at)) else {
            step_at(alias, MergeId::default(), MergeStep::Unlink).await?;
            return step_at(alias, MergeId::default(), MergeStep::NoteReturn(None)).await;
        };

        step_at(alias, MergeId::default(), MergeStep::NoteReturn(Some(person.clone()))).await?;
        step_at(alias, MergeId::default(), MergeStep::Unlink).await?;
        let first = merges.descendants(last.merge);
        self.take_back(tenant, alias, &first, deadline).await?;
        step_at(person, last.merge, MergeStep::Unlink).await?;

        // Until that step, further ids could come through the alias.
        let found = self.find_profile(tenant, person, deadline).await?;
        let mut late = found.history().map(|history| history.merges.descendants(last.merge)).unwrap_or_default();
        late.retain(|(arrival, _)| first.iter().all(|(known, _)| known.merge != arrival.merge));
        self.take_back(tenant, alias, &late, deadline).await?;
        step_at(alias, MergeId::default(), MergeStep::NoteReturn(None)).await
    }

    /// Moves the customer ids among `links` to `alias`, each through its parent. Ends the other links, also after a failure.
    async fn take_back(
        &self,
        tenant: &TenantId,
        alias: &CustomerId,
        links: &[(&Arrival, &CustomerId)],
        deadline: Instant,
    ) -> Result<(), Error> {
        let of_customers = Vec::from_iter(links.iter().filter(|(link, _)| !link.from.is_visitor()));
        let mut moved = Ok(());
        for siblings in of_customers.chunk_by(|(_, one), (_, next)| one == next) {
            let merges =
                siblings.iter().map(|&&(link, parent)| self.merge_back(tenant, (alias, parent), link, deadline));
            let results = in_batches(merges.map(|merge| merge.map(Ok).boxed()).collect()).await?;
            moved = results.into_iter().fold(moved, Result::and);
        }

        // Each step names its merge, so an id that has another link by now keeps it.
        let unlinks =
            links.iter().map(|(link, _)| self.take_step(tenant, &link.from, link.merge, MergeStep::Unlink, deadline));
        in_batches(unlinks.map(FutureExt::boxed).collect()).await?;
        moved
    }

    /// Merges the source of `link` into `parent`, which leads to `alias`. Does nothing if the source no longer has that link.
    fn merge_back<'a>(
        &'a self,
        tenant: &'a TenantId,
        (alias, parent): (&'a CustomerId, &'a CustomerId),
        link: &'a Arrival,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let allow = MergeStep::NoteReturn(Some(alias.clone()));
            match self.take_step(tenant, &link.from, link.merge, allow, deadline).await {
                Err(Error::Unmergeable(Unmergeable::GivenUp)) => return Ok(()),
                allowed => allowed?,
            }

            match self.merge_profiles(tenant, parent, &link.from, Call::until(deadline)).await {
                Err(Error::Unmergeable(Unmergeable::AlreadyMerged { .. })) => Ok(()),
                merged => merged,
            }
        })
    }
}
