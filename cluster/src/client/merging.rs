//! Drives the merge of two profiles through its steps (docs/adr/0023).
//!
//! The next step follows from the state of the two shards, so a driver may stop anywhere and several may run at once.
//! The node that received the request drives the merge, and each shard's leader resumes the open merges in its state.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::{CustomerId, OptOut, TenantId};
use proffer_engine::limits::MERGED_MS;
use proffer_engine::profile::apply::Refusal;
use proffer_engine::profile::apply::merging::{OpenMerge, Unmergeable};
use proffer_engine::profile::command::patch::{ProfilePatch, SetPatch};
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{Merge, MergeStep, ProfileTransfer, ShardOp};
use proffer_engine::profile::state::merges::{Arrival, Arriving, Leaving, MergeId, Merges};
use proffer_engine::profile::state::suppression::ErasedOrder;
use proffer_engine::time::{Span, Timestamp};
use tokio::time::{Instant, sleep};

use crate::client::handle::{Handle, Inner};
use crate::inbox::shard_request::{Lookup, ShardAnswer, ShardRequest, TrafficClass};
use crate::requests::{Call, Found};
use crate::routing::{FailedStep, LeaderClient, repeat, soon};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{GENERATION_GRACE_MS, MERGES_AT_ONCE, MERGES_ROUND_MS, MOVES_MAX};

/// Drives merges of profiles from step to step.
pub(crate) struct Merging {
    pub(crate) leader_client: LeaderClient,
}

/// Identifies one merge and its two profiles.
#[derive(Clone, Copy)]
pub(crate) struct Pair<'a> {
    pub(crate) tenant: &'a TenantId,
    pub(crate) source: &'a CustomerId,
    pub(crate) target: &'a CustomerId,
    pub(crate) merge: MergeId,
    /// The trust level of the call that began the merge.
    pub(crate) trust: Trust,
}

impl<'a> Pair<'a> {
    fn of(tenant: &'a TenantId, target: &'a CustomerId, arrival: &'a Arrival) -> Self {
        Pair { tenant, source: &arrival.from, target, merge: arrival.merge, trust: arrival.trust }
    }
}

impl Merging {
    /// Applies one merge step to a profile, at the leader of the profile's shard.
    pub(crate) async fn step(
        &self,
        of: Pair<'_>,
        at: &CustomerId,
        step: MergeStep,
        deadline: Instant,
    ) -> Result<(), Error> {
        let merge = Merge { tenant: of.tenant.clone(), customer: at.clone(), merge: of.merge, step };
        // A seal may create its source, so it needs the caller's room.
        let is_keyless_seal = matches!(merge.step, MergeStep::Seal { .. }) && of.trust != Trust::Key;
        let class = if is_keyless_seal {
            TrafficClass::Interactive(of.tenant.clone(), of.trust)
        } else {
            TrafficClass::Internal
        };
        let write = ShardRequest::Write { class, ops: vec![ShardOp::Merge(Box::new(merge))] };
        let answer =
            self.leader_client.call_slot(self.leader_client.local.slot(of.tenant, at), &write, deadline).await?;
        if let ShardAnswer::Applied(_) = answer { Ok(()) } else { Err(Error::Unknown) }
    }

    /// Freezes the source profile of a merge and copies its contents to the target. Aborts a merge that cannot succeed.
    /// Returns the merges that the target inherits.
    async fn bring(&self, of: Pair<'_>, has_parent: bool, deadline: Instant) -> Result<Vec<Arrival>, Error> {
        let receive = |transfer: Box<ProfileTransfer>| async move {
            if let Some(history) = transfer.interactions.as_deref().filter(|_| has_parent) {
                Box::pin(self.tell_parents_of_merge(of, history, deadline)).await?;
            }

            let inherited = transfer.arrivals.clone();
            self.step(of, of.target, MergeStep::Receive(transfer), deadline).await?;
            Ok(inherited)
        };
        let moved = self.seal(of, deadline).and_then(receive).await;
        if moved.as_ref().is_err_and(|error| !error.retryable()) {
            self.step(of, of.target, MergeStep::Abandon, deadline).await?;
            if !matches!(moved, Err(Error::Moved { .. })) {
                // It may be sealed. If this fails, its shard's leader opens it a little later.
                let _ = self.resume_merge(of, deadline).await;
            }
        }
        match moved {
            // It came by an earlier merge.
            Err(Error::Moved { into }) if into == *of.target => Ok(Vec::new()),
            Err(Error::Moved { into }) => {
                Err(Error::Unmergeable(Unmergeable::AlreadyMerged { from: of.source.clone(), into }))
            }
            Err(Error::Invalid(_)) => Err(Error::Unmergeable(Unmergeable::TooLarge)),
            moved => moved,
        }
    }

    /// Freezes the source profile of a merge, and returns its contents once the ledger knows of its loans.
    pub(crate) async fn seal(&self, of: Pair<'_>, deadline: Instant) -> Result<Box<ProfileTransfer>, Error> {
        self.step(of, of.source, MergeStep::Seal { into: of.target.clone() }, deadline).await?;
        let request =
            ShardRequest::Lookup(of.tenant.clone(), Lookup::Transfer { customer: of.source.clone(), merge: of.merge });
        let client = &self.leader_client;
        let slot = client.local.slot(of.tenant, of.source);

        loop {
            let shard = client.local.owner(slot);
            let answer = client.call_slot(slot, &request, deadline).await?;
            let ShardAnswer::Transfer(transfer) = answer else { return Err(Error::Unknown) };

            let recovery = self.recovery_of_target(of).filter(|end| transfer.sealed_at <= *end);
            if let Some(end) = recovery.filter(|_| !transfer.units.loans.is_empty()) {
                self.step(of, of.source, MergeStep::ForfeitLoans(end), deadline).await?;
                continue;
            }

            // If the slot has moved, either shard may have answered.
            if client.local.owner(slot) == shard {
                client.book_loans(shard, &transfer.lent, deadline).await?;
                return Ok(transfer);
            }
        }
    }

    /// Returns the time until which lost replicas of the target's shard may have acted; `None` if it had no forced recovery.
    fn recovery_of_target(&self, of: Pair<'_>) -> Option<Timestamp> {
        let local = &self.leader_client.local;
        let shard = local.owner(local.slot(of.tenant, of.target));
        local.roster.borrow().recovery(Group::Shard(shard)).map(|recovery| recovery.at.plus_ms(GENERATION_GRACE_MS))
    }

    /// Completes a merge: redirects the ids that lead to the source, removes the source, then notifies the target.
    async fn part(&self, of: Pair<'_>, inherited: Vec<Arrival>, deadline: Instant) -> Result<(), Error> {
        let redirects = inherited.iter().map(|arrival| {
            let step = MergeStep::Redirect { from: of.source.clone(), into: of.target.clone() };
            self.step(Pair::of(of.tenant, of.target, arrival), &arrival.from, step, deadline).boxed()
        });
        in_batches(redirects.collect()).await?;

        self.step(of, of.source, MergeStep::Leave, deadline).await?;
        self.step(of, of.target, MergeStep::Settle, deadline).await
    }

    /// Resolves a frozen source profile: reopens it if its merge was aborted, and removes it if the merge is complete.
    async fn resume_merge(&self, of: Pair<'_>, deadline: Instant) -> Result<(), Error> {
        let tenant = of.tenant.clone();
        let customer = of.target.clone();
        let merge = of.merge;
        let request = ShardRequest::Lookup(tenant, Lookup::Arrival { customer, merge });
        let answer = self
            .leader_client
            .call_slot(self.leader_client.local.slot(of.tenant, of.target), &request, deadline)
            .await?;
        let ShardAnswer::Arriving(arriving) = answer else { return Err(Error::Unknown) };

        match arriving {
            None => {
                if let Some(end) = self.recovery_of_target(of) {
                    self.step(of, of.source, MergeStep::ForfeitLoans(end), deadline).await?;
                }
                self.step(of, of.source, MergeStep::Reopen, deadline).await
            }
            Some(Arriving::Settled) => self.step(of, of.source, MergeStep::Leave, deadline).await,
            // Whoever leads the target's shard goes on with it.
            Some(Arriving::Expected | Arriving::Received) => Ok(()),
        }
    }

    /// Resumes the open merges of the shards that this node leads. Runs until its task is dropped.
    pub(crate) async fn run(self) {
        let key = |of: &OpenMerge| (of.merge, of.arriving.is_some());
        let mut seen = BTreeSet::new();
        let mut turn = 0;
        let merging = &self;
        // Each for itself: one that asks a shard that nobody leads holds up no other.
        let mut going = FuturesUnordered::new();
        let mut driven = BTreeSet::new();

        loop {
            let mut round = pin!(sleep(Duration::from_millis(MERGES_ROUND_MS)));
            loop {
                tokio::select! {
                    () = &mut round => break,
                    Some(over) = going.next() => driven.remove(&over),
                };
            }

            let mut open = Vec::new();
            for (shard, inbox) in self.leader_client.local.inboxes() {
                if inbox.is_merging()
                    && let Ok(state) = self.leader_client.local.state(shard, soon()).await
                {
                    open.extend(state.open_merges());
                }
            }

            let found: BTreeSet<_> = open.iter().map(key).collect_by_insert();
            // What was not there a round ago is being driven by whoever began it.
            open.retain(|of| seen.contains(&key(of)) && !driven.contains(&key(of)));
            seen = found;
            if !open.is_empty() {
                // Where there are more than can be gone on with, all have their turn.
                let first = turn % open.len();
                open.rotate_left(first);
                open.truncate(MERGES_AT_ONCE.saturating_sub(driven.len()));
                turn = turn.wrapping_add(open.len());
                driven.extend(open.iter().map(key));
                going.extend(open.into_iter().map(|of| async move {
                    merging.resume(&of).await;
                    key(&of)
                }));
            }
        }
    }

    async fn resume(&self, open: &OpenMerge) {
        let OpenMerge { id, merge, other, arriving, trust, .. } = open;
        let tenant = &id.tenant;
        let merge = *merge;
        let trust = *trust;
        let arrives = Pair { tenant, source: other, target: &id.customer, merge, trust };

        let resumed = match arriving {
            Some(Arriving::Expected) => {
                self.bring(arrives, open.has_parent, soon())
                    .and_then(|inherited| self.part(arrives, inherited, soon()))
                    .await
            }
            Some(Arriving::Received | Arriving::Settled) => self.part(arrives, open.inherited.clone(), soon()).await,
            None => {
                let leaves = Pair { tenant, source: &id.customer, target: other, merge, trust };
                self.resume_merge(leaves, soon()).await
            }
        };

        if let Err(error) = resumed {
            tracing::debug!(
                %error,
                "could not finish a merge of two profiles; \
                 the node retries automatically, so no action is needed unless this persists"
            );
        }
    }
}

impl Handle {
    /// Merges the profile `from` into another profile, which then represents both. All of their ids lead to it.
    /// Returns once the target has all the data. Idempotent.
    ///
    /// A merge that is refused for lack of room still copies the opt-outs, because both ids belong to one person.
    ///
    /// # Errors
    /// [`Error::Unmergeable`] if the profiles cannot be merged; [`Error::Moved`] if the target is a visitor who
    /// is linked to another profile.
    pub async fn merge_profiles(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        from: &CustomerId,
        call: Call,
    ) -> Result<(), Error> {
        let merged = self.merge_following_aliases(tenant, customer, from, call).await;
        if merged.as_ref().is_err_and(still_shares_opt_outs) {
            Box::pin(self.copy_opt_outs(tenant, customer, from, call)).await?;
        }
        merged
    }

    /// Gives each profile of a refused merge the opt-outs of the other. A visitor gets none, because people share devices.
    async fn copy_opt_outs(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        from: &CustomerId,
        call: Call,
    ) -> Result<(), Error> {
        let target = self.find_profile(tenant, customer, call.deadline).await?;
        if from.is_visitor() {
            self.end_other_link(tenant, from, &target.customer, call.deadline).await?;
        }

        // The opt-outs behind an alias may be those of a third person.
        let source = self.find_profile(tenant, from, call.deadline).await?;
        if source.customer != *from {
            return Ok(());
        }

        let mut directions = vec![(&source, &target)];
        if !from.is_visitor() {
            directions.push((&target, &source));
        }

        let mut copied = Vec::new();
        for (giver, taker) in &directions {
            let add = self.opt_outs_for(giver, taker);
            if !add.is_empty() {
                copied.extend_from_slice(&add);
                let opt_outs = SetPatch { add, ..SetPatch::default() };
                self.patch_profile(tenant, &taker.customer, ProfilePatch { opt_outs, ..ProfilePatch::default() }, call)
                    .await?;
            }
        }
        if copied.is_empty() {
            return Ok(());
        }

        for (giver, taker) in directions {
            let step = MergeStep::NoteGiven { person: taker.customer.clone(), opt_outs: copied.clone() };
            self.take_step(tenant, &giver.customer, MergeId::default(), step, call.deadline).await?;
        }
        Ok(())
    }

    /// Returns the opt-outs of `giver` that `taker` has not received from that id yet.
    fn opt_outs_for(&self, giver: &Found, taker: &Found) -> Vec<OptOut> {
        let aliases = taker.history().into_iter().flat_map(|history| history.merges.aliases());
        let digest = |id: &CustomerId| self.local().slot_key.digest(&taker.view.tenant, &id.0);
        let ids = Vec::from_iter(aliases.chain([&taker.customer]).map(digest));
        giver.history().map(|history| history.opt_outs_for(&ids)).unwrap_or_default()
    }

    /// Applies one merge step to the profile with exactly the id `at`, as part of a caller's request.
    pub(super) async fn take_step(
        &self,
        tenant: &TenantId,
        at: &CustomerId,
        merge: MergeId,
        step: MergeStep,
        deadline: Instant,
    ) -> Result<(), Error> {
        let merge = Merge { tenant: tenant.clone(), customer: at.clone(), merge, step };
        self.write_one(tenant, at, ShardOp::Merge(Box::new(merge)), Call::until(deadline)).await
    }

    /// Merges `from` into `customer`, or into the profile that `customer` is an alias of.
    async fn merge_following_aliases(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        from: &CustomerId,
        call: Call,
    ) -> Result<(), Error> {
        repeat(call.deadline, || async {
            let mut target = customer.clone();
            for _ in 0..=MOVES_MAX {
                match self.try_to_merge(tenant, (&target, customer), from, call).await {
                    // People share devices, so a visitor's link must not decide which customers become one.
                    Err(FailedStep::AtMostOnce(Error::Moved { into })) if !target.is_visitor() => {
                        if into == *from {
                            return Ok(());
                        }
                        target = into;
                    }
                    Err(FailedStep::Repeatable(Error::Unmergeable(Unmergeable::Busy))) => break,
                    Err(FailedStep::Repeatable(Error::Unmergeable(_)))
                        if from.is_visitor() && self.end_other_link(tenant, from, &target, call.deadline).await? => {}
                    result => return result,
                }
            }
            Err(FailedStep::Repeatable(Error::NotLed { reason: Refusal::Moving.to_string() }))
        })
        .await
    }

    /// Ends a visitor's link to any profile other than `target`. Returns false if there is no such link.
    async fn end_other_link(
        &self,
        tenant: &TenantId,
        visitor: &CustomerId,
        target: &CustomerId,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let person = self.find_profile(tenant, visitor, deadline).await?.customer;
        if person == *visitor || person == *target {
            return Ok(false);
        }
        self.end_alias(tenant, visitor, deadline).await.map(|()| true)
    }

    /// Returns the customer that `id` was merged into, if any, and the merges that `id` knows of.
    pub(super) async fn links(
        &self,
        tenant: &TenantId,
        id: &CustomerId,
        deadline: Instant,
    ) -> Result<(Option<CustomerId>, Merges), Error> {
        let profile = match self.get_profile(tenant, id, deadline).await {
            Err(Error::Moved { into }) => return Ok((Some(into), Merges::default())),
            profile => profile?,
        };
        let merges = profile.and_then(|profile| profile.interactions).unwrap_or_default().merges;
        Ok((merges.away().map(|away| away.into.clone()), merges))
    }

    /// Merges `from` into `customer`, whom the caller has `named` by that id or by an alias.
    async fn try_to_merge(
        &self,
        tenant: &TenantId,
        (customer, named): (&CustomerId, &CustomerId),
        from: &CustomerId,
        call @ Call { deadline, .. }: Call,
    ) -> Result<(), FailedStep> {
        loop {
            let merge = MergeId(self.local().entropy.u64());
            let through = (named != customer).then(|| named.clone());
            let step = MergeStep::Expect { from: from.clone(), through, is_distinct: call.is_distinct };
            let expect = Box::new(Merge { tenant: tenant.clone(), customer: customer.clone(), merge, step });
            // A second merge could undo a sign-out. So the call never starts over after an unknown outcome.
            self.write_one(tenant, customer, ShardOp::Merge(expect), call).await.map_err(FailedStep::AtMostOnce)?;

            let of = Pair { tenant, source: from, target: customer, merge, trust: call.trust };
            let in_doubt = OnceLock::new();
            match repeat(deadline, || self.finish_merge(of, &in_doubt, deadline)).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                // The merge stays open, and the leader of the target's shard resumes it.
                Err(error) if error.retryable() && !matches!(error, Error::QuotaExceeded(_)) => {
                    return Err(FailedStep::AtMostOnce(Error::Unknown));
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Completes this merge, or another call's open merge of the same profiles. Returns false if the target knows neither.
    ///
    /// `in_doubt` keeps the id of the merge that an earlier attempt may have completed.
    async fn finish_merge(
        &self,
        of: Pair<'_>,
        in_doubt: &OnceLock<MergeId>,
        deadline: Instant,
    ) -> Result<bool, FailedStep> {
        let (_, merges) = self.links(of.tenant, of.target, deadline).await?;
        let merge = in_doubt.get().copied().unwrap_or(of.merge);
        let is_same = |arrival: &&Arrival| {
            arrival.merge == merge || (arrival.from == *of.source && arrival.arriving != Arriving::Settled)
        };
        let Some(arrival) = merges.arrivals().iter().find(is_same) else {
            // The merge was abandoned, or an erasure has removed it.
            return if in_doubt.get().is_some() { Err(FailedStep::AtMostOnce(Error::Unknown)) } else { Ok(false) };
        };

        let merging = self.inner.merging();
        let of = Pair { merge: arrival.merge, ..of };
        let mut inherited = merges.inherited(of.merge);
        if arrival.arriving == Arriving::Expected {
            let brought = merging.bring(of, arrival.parent.is_some(), deadline).await;
            if brought == Err(Error::Unknown) {
                in_doubt.get_or_init(|| of.merge);
            }
            inherited = brought?;
        }

        if let Err(error) = merging.part(of, inherited, deadline).await {
            tracing::debug!(
                %error,
                "the source profile of a merge is still locked; \
                 the cluster finishes the merge in the background, so no action is needed"
            );
        }
        Ok(true)
    }

    /// Returns bounds on the time when a merged id stopped being an alias of `target`; `None` if it still is one.
    async fn alias_end(
        &self,
        tenant: &TenantId,
        target: &CustomerId,
        arrival: &Arrival,
        deadline: Instant,
    ) -> Result<Option<Span>, Error> {
        let (into, merges) = self.links(tenant, &arrival.from, deadline).await?;
        if into.as_ref() != Some(target) {
            let noted = Span { from: arrival.ended_at, until: arrival.ended_at };
            return Ok(Some(if arrival.ended_at > Timestamp(0) { noted } else { longest_alias(arrival.at) }));
        }
        let Some(&Leaving::Unlinked { at, .. }) = merges.away().map(|away| &away.leaving) else { return Ok(None) };
        Ok(Some(Span { from: at, until: at }))
    }

    /// Erases aliases of a person, and keeps the person's opt-outs and orders under their hashes.
    pub(super) async fn suppress_aliases(
        &self,
        person: &Found,
        aliases: &[CustomerId],
        deadline: Instant,
    ) -> Result<(), Error> {
        let merging = &self.inner.merging();
        let tenant = &person.view.tenant;
        let target = &person.customer;
        let opt_outs = person.opt_outs().to_vec();
        let orders = person.orders_after_erasure();
        let step = MergeStep::Suppress { person: target.clone(), opt_outs, orders };

        let steps = aliases.iter().map(|source| {
            let of = Pair { tenant, source, target, merge: MergeId::default(), trust: Trust::Key };
            let step = &step;
            // The step is copied only when its batch starts, because it can be large.
            async move { merging.step(of, source, step.clone(), deadline).await }.boxed()
        });
        in_batches(steps.collect()).await.map(drop)
    }

    /// Lists the erasure of all of a person's ids, and removes every link but the aliases.
    /// Returns the merges into the profile, and those aliases.
    ///
    /// # Errors
    /// See [`Error`]. After a failure, some visitors may still be linked to this person.
    pub(super) async fn forget_merged(
        &self,
        person: &Found,
        call @ Call { deadline, .. }: Call,
    ) -> Result<(Vec<MergeId>, Vec<CustomerId>), Error> {
        let tenant = &person.view.tenant;
        let customer = &person.customer;
        let merges = person.history().map(|history| history.merges.clone()).unwrap_or_default();
        let into = merges.away().map(|away| away.into.clone());
        let merging = &self.inner.merging();
        let arrivals = merges.arrivals().to_vec();
        let mut own = match &into {
            Some(target) => self.links(tenant, target, deadline).await?.1.arrivals().to_vec(),
            None => Vec::new(),
        };
        own.retain(|arrival| arrival.from == *customer);
        check_settled(&own).and(check_settled(&arrivals))?;

        let inherited = person.orders_after_erasure().into_iter().filter_map(ErasedOrder::for_device);
        let orders: Vec<_> = inherited.collect();

        let forgotten = arrivals.iter().map(async |arrival| {
            let alias_end = self.alias_end(tenant, customer, arrival, deadline).await?;
            let hash = self.customer_hash(tenant, &arrival.from);
            match self.list_erased_hash(tenant, hash, arrival.from.is_visitor(), alias_end, call).await {
                // Anybody with a token can merge visitors into a customer. They must not block the customer's erasure.
                Err(Error::QuotaExceeded(_)) if arrival.from.is_visitor() => {}
                listed => listed?,
            }

            if alias_end.is_none() && !arrival.from.is_visitor() {
                return Ok(Some(arrival.from.clone()));
            }
            let of = Pair::of(tenant, customer, arrival);
            if alias_end.is_none() && !orders.is_empty() {
                let step =
                    MergeStep::Suppress { person: customer.clone(), opt_outs: Vec::new(), orders: orders.clone() };
                merging.step(of, of.source, step, deadline).await?;
            }
            merging.step(of, of.source, MergeStep::Forget, deadline).await.map(|()| None)
        });
        let aliases = in_batches(forgotten.map(FutureExt::boxed).collect()).await?;

        // Of an id whose record is gone, only the hash is left. Most such ids are visitors.
        let direct: Vec<u64> = arrivals.iter().map(|arrival| self.customer_hash(tenant, &arrival.from)).collect();
        let indirect = merges.former_ids().iter().filter(|id| !direct.contains(&id.hash)).map(async |id| {
            match self.list_erased_hash(tenant, id.hash, true, Some(longest_alias(id.through)), call).await {
                Err(Error::QuotaExceeded(_)) => Ok(()),
                listed => listed,
            }
        });
        in_batches(indirect.map(FutureExt::boxed).collect()).await?;

        // A full list must refuse the erasure while the target can still end the alias.
        self.list_erasure(tenant, customer, call).await?;
        for (target, arrival) in into.iter().cycle().zip(&own) {
            merging.step(Pair::of(tenant, target, arrival), target, MergeStep::Forget, deadline).await?;
        }
        Ok((arrivals.iter().map(|arrival| arrival.merge).collect(), aliases.into_iter().flatten().collect()))
    }
}

/// Returns true if a refused merge still shows that both ids are one person: a profile, a quota or the node's memory is full,
/// or an erased order or an import is in the way.
fn still_shares_opt_outs(error: &Error) -> bool {
    match error {
        Error::Unmergeable(reason) => match reason {
            Unmergeable::TooLarge
            | Unmergeable::TooMany
            | Unmergeable::ChangesErasedOrder(_)
            | Unmergeable::OrderErasedTwice
            | Unmergeable::OrderExpired
            | Unmergeable::RefusedExport(_)
            | Unmergeable::CopiesDiffer
            | Unmergeable::KeyExpired => true,
            Unmergeable::Itself
            | Unmergeable::Busy
            | Unmergeable::GivenUp
            | Unmergeable::IntoVisitor
            | Unmergeable::AlreadyMerged { .. } => false,
        },
        Error::Unavailable { reason, .. } => *reason == Refusal::MemoryLow.to_string(),
        // A page gets `Invalid` once it has used up its share of the target's links.
        other => matches!(other, Error::QuotaExceeded(_) | Error::Invalid(_)),
    }
}

/// Returns the time in which a link has ended whose record has not expired yet.
fn longest_alias(merged_at: Timestamp) -> Span {
    Span { from: merged_at, until: merged_at.plus_ms(MERGED_MS) }
}

/// Runs calls to shards a few at a time, because all at once could overflow a shard's inbox. The results are in no useful order.
///
/// # Errors
/// The first error of a call. Later batches do not run.
pub async fn in_batches<T>(mut calls: Vec<BoxFuture<'_, Result<T, Error>>>) -> Result<Vec<T>, Error> {
    const BATCH: usize = 64;
    let mut results = Vec::new();
    while !calls.is_empty() {
        results.extend(try_join_all(calls.split_off(calls.len().saturating_sub(BATCH))).await?);
    }
    Ok(results)
}

/// Returns a retryable error unless all the given merges are complete.
fn check_settled(arrivals: &[Arrival]) -> Result<(), Error> {
    match arrivals.iter().all(|arrival| arrival.arriving == Arriving::Settled) {
        true => Ok(()),
        false => Err(Error::NotLed { reason: Refusal::Moving.to_string() }),
    }
}

impl Inner {
    pub(crate) fn merging(&self) -> Merging {
        Merging { leader_client: self.leader_client.clone() }
    }
}
