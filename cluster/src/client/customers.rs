//! Calls about one customer. Any node takes them, and the leader of the customer's shard serves them (docs/adr/0046).

use std::sync::Arc;

use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, Revision, TenantId};
use proffer_engine::limits::EVENT_STEPS_MAX;
use proffer_engine::profile::apply::merging::key_scope;
use proffer_engine::profile::command::measuring::{EventRequest, metric_over_budget};
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{Forward, Idempotency, LeftBehind, PutProfile, Release, ShardOp};
use proffer_engine::profile::records::{LogRecord, RecordBody};
use proffer_engine::profile::store::key_table::KeyKind;
use proffer_engine::value::Value;
use tokio::time::Instant;

use crate::catalog::view::{CatalogAt, TenantView};
use crate::client::handle::Handle;
use crate::inbox::shard_request::{
    CustomerEvent, DecideRequest, Lookup, RecordRequest, ShardAnswer, ShardRequest, TrafficClass,
};
use crate::requests::{Call, CallKey, Decided, Found, ProfileView, RespondRequest, Responded};
use crate::routing::{CallResult, CustomerCall, FailedStep, Retry, is_unchanged, repeat};
use crate::types::error::Error;
use crate::types::limits::{EXCLUDED_TRIES, MOVES_MAX, REVISION_WAIT};

/// Builds the shard request for one attempt of a call, given the customer's current id.
type MakeRequest<'a> = &'a (dyn Fn(&CustomerId) -> ShardRequest + Sync);

impl Handle {
    /// Makes a decision. Except in a dry run, reserves the offers' caps and budgets, and waits for the commit.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Unknown`] if the deadline passed while its units were being taken.
    pub fn decide(&self, request: Request, call: Call) -> impl Future<Output = Result<Decided, Error>> {
        self.decide_assuming(request, call, Vec::new())
    }

    /// As [`Handle::decide`]. A dry run reads the profile as if it had the `assumed` attributes; null removes one.
    ///
    /// # Errors
    /// As [`Handle::decide`], and [`Error::Invalid`] if the assumed attributes do not fit into the profile.
    pub async fn decide_assuming(
        &self,
        mut request: Request,
        call: Call,
        assumed: Vec<(String, Value)>,
    ) -> Result<Decided, Error> {
        request.withholds_codes = call.trust.is_anonymous();
        self.leased_for(&request.tenant, call.deadline).await?;
        let view = self.known(&request.tenant)?;

        let retry = match (call.dry_run, call.idempotency) {
            (true, _) => Retry::Read,
            (false, Some(_)) => Retry::Idempotent,
            (false, None) => Retry::IfNotApplied,
        };
        // Once the shard has decided, its units are taken, whatever fails afterward.
        let doubt = |error: Error| if call.dry_run { error } else { error.in_doubt() };

        let mut decide = Arc::new(DecideRequest { request, call, assumed, alias_hash: None });
        let mut tries = 0;
        let local = self.local();
        let slot = self.local().slot(&view.tenant, &decide.request.customer);
        let shard = local.owner(slot);
        let revision = self.revision();
        let founder = local.inbox(shard)?.founder();

        loop {
            let request = |customer: &CustomerId| ShardRequest::Decide(decide_for(&decide, customer));
            let customer = &decide.request.customer;
            let called = match call.ends_alias {
                true => self.call_ending_alias(&view, customer, retry, &request, call.deadline).await,
                false => {
                    self.call_following_merges(&view, (customer, LeftBehind::NOTHING), retry, &request, call.deadline)
                        .await
                }
            };
            let (customer, result) = called.map_err(|error| if tries > 0 { doubt(error) } else { error })?;

            let mut decided = match result {
                CallResult::Decided(draft) => draft.decided,
                CallResult::DecidedElsewhere(decided) => {
                    let view = Box::pin(self.view_of(&decided, &view, call.deadline)).await.map_err(doubt)?;
                    decided.with_view(view)
                }
                CallResult::Answered(..) => return Err(Error::Unknown),
            };

            // A node that was stopped meanwhile may not know what has been excluded or recovered since.
            self.leased_for(&view.tenant, call.deadline).await.map_err(doubt)?;
            local.inbox(shard)?.check_generation(founder)?;
            // If the slot has moved meanwhile, its new shard may have decided, and been force-recovered since.
            let owner = local.owner(slot);
            if owner != shard
                && self.roster().recovery(owner.into()).is_some_and(|recovery| recovery.revision > revision)
            {
                return Err(Error::Unknown);
            }

            if tries == EXCLUDED_TRIES || !self.excludes(&decided) {
                if let Some(decision) = decided.uncommitted.take() {
                    let at = decided.at;
                    let day = view.snapshot.calendar().day_at(decided.at);
                    let body = RecordBody::Decision { day, source: call.trust, decision, spend: Vec::new() };
                    self.log(&LogRecord { tenant: view.tenant.clone(), customer: Some(customer), at, body });
                }
                if !decided.codes.is_empty() || !decided.view.catalog.code_pools().is_empty() {
                    Box::pin(self.add_codes(&mut decided, &call)).await.map_err(doubt)?;
                }
                return Ok(decided);
            }

            // The next decision gives the units of this one back. A key leads to the first answer, without the offer.
            Arc::make_mut(&mut decide).call.supersedes = Some(decided.id);
            tries += 1;
        }
    }

    /// Returns a catalog view that can render another node's decision. `before` is the view at the start of the call.
    /// Fails with [`Error::Unknown`] if the decision's catalog is gone.
    pub(crate) async fn view_of(
        &self,
        decided: &Decided<Revision>,
        before: &Arc<TenantView>,
        deadline: Instant,
    ) -> Result<Arc<TenantView>, Error> {
        let tenant = &before.tenant;
        let revision = decided.view;
        let mut view = self.view_since(before, revision, deadline).await?;
        if view.catalog.stepped_revision() > revision {
            view = self.local().views.replaced(tenant).filter(|old| old.revision >= revision).unwrap_or(view);
        }
        if view.revision == revision
            || view.revision > revision && is_unchanged(&decided.decision, &view.catalog, revision)
        {
            return Ok(view);
        }

        let past = CatalogAt::of(Arc::clone(&view), revision).ok_or(Error::Unknown)?;
        let (catalog, snapshot) =
            self.local().background.run(tenant, move || past.open()).await?.ok_or(Error::Unknown)?;
        Ok(Arc::new(TenantView::new(tenant.clone(), view.number, revision, catalog, snapshot)))
    }

    /// Returns `view` if it includes `revision`. Otherwise waits for a newer view of the same tenant.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the revision does not arrive in time.
    pub async fn view_since(
        &self,
        view: &Arc<TenantView>,
        revision: Revision,
        deadline: Instant,
    ) -> Result<Arc<TenantView>, Error> {
        if view.revision >= revision {
            return Ok(Arc::clone(view));
        }
        self.wait_for_revision(&view.tenant, revision, deadline).await?;
        self.known(&view.tenant)
    }

    /// Returns true if the catalog now in force excludes an offer that the answer shows.
    fn excludes(&self, decided: &Decided) -> bool {
        let Some(newest) = self.tenant(&decided.view.tenant) else { return false };
        let shown = |rank: &u16| !decided.excluded.contains_key(rank);
        newest.revision != decided.decision.revision
            && (decided.decision.propositions.iter().zip(1..))
                .any(|(proposition, rank)| shown(&rank) && newest.snapshot.is_excluded(proposition.offer))
    }

    /// Records an outcome. `call.idempotency` is required.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn respond(&self, request: RespondRequest, call: Call) -> Result<Responded, Error> {
        let opt_out = request.bare_opt_out();
        let is_of_other_id = request.decided_for.as_ref().is_some_and(|id| *id != request.customer);
        let checked = if is_of_other_id { Box::pin(self.check_owner(&request, call.deadline)).await } else { Ok(()) };
        let recorded = match checked {
            Ok(()) => self.record(CustomerEvent::Outcome(request), call).await,
            Err(error) => Err(error),
        };

        match (recorded, opt_out) {
            // An opt-out is always stored, also if its decision was erased or has stayed with another person.
            (Err(Error::NotFound(_) | Error::LinkEnded), Some(bare)) => {
                Box::pin(self.record(CustomerEvent::Outcome(*bare), call)).await
            }
            (recorded, _) => recorded,
        }
    }

    /// Records an event in the tenant's behavioral metrics. `call.idempotency` is required.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn event(&self, request: EventRequest, call: Call) -> Result<Responded, Error> {
        if let Some(view) = self.tenant(&request.tenant)
            && let Some(metric) = metric_over_budget(&view.catalog, &request)
        {
            let error = Error::over_budget(&view.catalog, metric, EVENT_STEPS_MAX);
            self.local().background.count(&request.tenant, &error);
            return Err(error);
        }
        self.record(CustomerEvent::Event(request), call).await
    }

    async fn record(&self, event: CustomerEvent, call: Call) -> Result<Responded, Error> {
        self.leased(call.deadline).await?;
        let view = self.known(event.tenant())?;
        let Some(CallKey { key, body }) = call.idempotency else {
            return Err(Error::Invalid("an outcome or event requires an idempotency key".to_owned()));
        };

        let (kind, order, opt_out) = match &event {
            CustomerEvent::Outcome(request) => (KeyKind::Outcome, &request.order, request.opt_out),
            CustomerEvent::Event(request) => (KeyKind::Event, &request.order, None),
        };
        let now = self.time()?;
        let mut left = LeftBehind::default();
        left.opt_outs.extend(opt_out);
        // A page can invent orders at will.
        if let Some(order) = order.as_ref().filter(|_| call.trust == Trust::Key) {
            left.add_order(&order.id, now.plus_ms(view.catalog.quotas().history_ms()));
        }

        let until = now.plus_ms(view.catalog.quotas().outcome_key_ms());
        let keyed = Forward {
            tenant: view.tenant.clone(),
            customer: event.customer().clone(),
            kind,
            idempotency: Idempotency { key, body, until },
            is_urgent: opt_out.is_some() || order.as_ref().is_some_and(|order| order.refund.is_some()),
        };

        let erasure_digest = self.local().slot_key.digest(event.tenant(), &event.customer().0);
        let record = Arc::new(RecordRequest { event, call, erasure_digest });
        let request = |customer: &CustomerId| ShardRequest::Record(record_for(&record, &keyed, customer));
        let answer = self.call_once(&view, (&keyed, &left), &request, call).await?;
        if let ShardAnswer::Recorded(responded) = answer { Ok(responded) } else { Err(Error::Unknown) }
    }

    /// Releases the caps and budgets that a decision reserved for offers that were not shown. Idempotent.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn release(&self, release: Release, call: Call) -> Result<(), Error> {
        let op = |tenant, customer| ShardOp::Release(Release { tenant, customer, ..release.clone() });
        self.write_following_merges(&release.tenant, &release.customer, &op, call).await.map(drop)
    }

    /// Replaces a profile's attributes and segments. Returns the profile's id, which a merge may have changed.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn put_profile(&self, write: &PutProfile, deadline: Instant) -> Result<CustomerId, Error> {
        let op = |tenant, customer| ShardOp::PutProfile(PutProfile { tenant, customer, ..write.clone() });
        self.write_following_merges(&write.tenant, &write.customer, &op, Call::until(deadline)).await
    }

    /// Changes some attributes, segments or opt-outs of a profile. People share devices, so a visitor's id lifts no
    /// opt-out of the profile that it is linked to.
    ///
    /// # Errors
    /// [`Error::Moved`] if such a patch only lifts opt-outs; and see [`Error`].
    pub async fn patch_profile(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        patch: ProfilePatch,
        call: Call,
    ) -> Result<(), Error> {
        if customer.is_visitor() || !patch.opt_outs.has_removals() {
            return self.write_patch(tenant, customer, &patch, call).await;
        }

        // An alias loses its own opt-outs last, so that a refused call lifts nothing.
        let before = self.find_profile(tenant, customer, call.deadline).await?;
        self.write_patch(tenant, customer, &patch, call).await?;
        let lifted = Box::pin(self.lift_copies(tenant, (customer, &before), &patch, call));
        lifted.await.map_err(Error::in_doubt)
    }

    async fn write_patch(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        patch: &ProfilePatch,
        call: Call,
    ) -> Result<(), Error> {
        let op = |tenant, id: CustomerId| {
            let mut patch = Box::new(patch.clone());
            if customer.is_visitor() && id != *customer {
                patch.opt_outs.clear = false;
                patch.opt_outs.remove.clear();
            }
            patch.idempotency = patch.idempotency.map(|key| key.forwarded(customer, &id));
            ShardOp::PatchProfile { tenant, customer: id, patch }
        };

        let only_lifts = patch.opt_outs.add.is_empty() && patch.opt_outs.has_removals();
        if customer.is_visitor() && only_lifts {
            return self.write_one(tenant, customer, op(tenant.clone(), customer.clone()), call).await;
        }
        let Some(idempotency) = patch.idempotency else {
            return self.write_following_merges(tenant, customer, &op, call).await.map(drop);
        };

        let is_urgent = !patch.opt_outs.add.is_empty();
        let keyed = Forward {
            tenant: tenant.clone(),
            customer: customer.clone(),
            kind: KeyKind::Event,
            idempotency,
            is_urgent,
        };
        let request = |id: &CustomerId| write_request(tenant, op(tenant.clone(), id.clone()), call.trust);
        let left = LeftBehind::of(&op(tenant.clone(), customer.clone()));
        self.call_once(&*self.known(tenant)?, (&keyed, &left), &request, call).await.map(drop)
    }

    /// Returns the profile of a customer, or the profile that it was merged into.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn find_profile(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        deadline: Instant,
    ) -> Result<Found, Error> {
        let view = self.known(tenant)?;
        let request = |id: &CustomerId| ShardRequest::Profile { tenant: tenant.clone(), customer: id.clone() };
        let (customer, result) =
            self.call_following_merges(&view, (customer, LeftBehind::NOTHING), Retry::Read, &request, deadline).await?;
        let CallResult::Answered(ShardAnswer::Profile(profile), revision) = result else { return Err(Error::Unknown) };
        let view = match self.view_since(&view, revision, deadline.min(Instant::now() + REVISION_WAIT)).await {
            Ok(newer) => newer,
            // A node that lags shows new keys without their names. But an opt-out must not go missing.
            Err(_) if profile.iter().flat_map(|profile| &profile.interactions).all(|of| of.opt_outs.is_empty()) => view,
            Err(_) => self.view_since(&view, revision, deadline).await?,
        };

        let mut profile = profile.map(|profile| *profile);
        if let Some(history) = profile.as_mut().and_then(|profile| profile.interactions.as_mut()) {
            history.opt_outs.iter_mut().for_each(|stored| *stored = view.catalog.successors().current(*stored));
            history.opt_outs.sort_unstable();
            history.opt_outs.dedup();
        }
        Ok(Found { customer, profile, view })
    }

    /// Returns the profile with exactly this id; `None` for a customer never seen, or deleted.
    ///
    /// # Errors
    /// [`Error::Moved`] if the profile was merged into another; and see [`Error`].
    pub(crate) async fn get_profile(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        deadline: Instant,
    ) -> Result<Option<ProfileView>, Error> {
        let request = |id: &CustomerId| ShardRequest::Profile { tenant: tenant.clone(), customer: id.clone() };
        let result = self.call(&*self.known(tenant)?, customer, Retry::Read, &request, deadline).await?;
        let CallResult::Answered(ShardAnswer::Profile(profile), _) = result else { return Err(Error::Unknown) };
        Ok(profile.map(|profile| *profile))
    }

    /// Erases the person with the id `named`, under all of their ids. Their records and traces vanish from the decision
    /// log, and their opt-outs and the hashes of their orders stay as suppressions. Idempotent.
    ///
    /// # Errors
    /// [`Error::Moved`] for a visitor who is linked to another profile, because people share devices; and see [`Error`].
    pub async fn delete_profile(
        &self,
        tenant: &TenantId,
        named: &CustomerId,
        call @ Call { deadline, trust, .. }: Call,
    ) -> Result<(), Error> {
        // A merge may begin or end between these steps. The shard then refuses the last one, and the first has to find the new id.
        let erase = || async {
            let person = self.find_profile(tenant, named, deadline).await?;
            if named.is_visitor() && person.customer != *named {
                return Err(FailedStep::from(Error::Moved { into: person.customer }));
            }

            let (unlinked, aliases) = self.forget_merged(&person, call).await?;
            // The named alias goes last, so that a retry of a failed call still finds the person.
            let others: Vec<_> = aliases.into_iter().filter(|alias| alias != named).collect();
            self.suppress_aliases(&person, &others, deadline).await?;

            let op = ShardOp::DeleteProfile { tenant: tenant.clone(), customer: person.customer.clone(), unlinked };
            let request = |_: &CustomerId| write_request(tenant, op.clone(), trust);
            let deleted = self.call(&person.view, &person.customer, Retry::Never, &request, deadline).await;
            deleted.map_err(FailedStep::AtMostOnce)?;
            Ok((person, others))
        };
        let (person, mut aliases) = repeat(deadline, erase).await?;
        if aliases.is_empty() && person.customer == *named {
            return Ok(());
        }

        // An opt-out or an order may have arrived during the erasure.
        let erased = self.find_profile(tenant, &person.customer, deadline).await.map_err(Error::in_doubt)?;
        if erased.opt_outs() == person.opt_outs() && erased.orders_after_erasure() == person.orders_after_erasure() {
            aliases.clear();
        }
        if person.customer != *named {
            aliases.push(named.clone());
        }
        let erased = Found { customer: person.customer, ..erased };
        self.suppress_aliases(&erased, &aliases, deadline).await.map_err(Error::in_doubt)
    }

    /// Applies a command to the profile with exactly this id, without following merges.
    pub(crate) async fn write_one(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        op: ShardOp,
        Call { deadline, trust, .. }: Call,
    ) -> Result<(), Error> {
        let request = |_: &CustomerId| write_request(tenant, op.clone(), trust);
        self.call(&*self.known(tenant)?, customer, Retry::of(&op), &request, deadline).await.map(drop)
    }

    /// Applies a command to a customer's profile, following merges. Returns the id of the final profile.
    async fn write_following_merges(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        op: &(dyn Fn(TenantId, CustomerId) -> ShardOp + Sync),
        Call { deadline, trust, .. }: Call,
    ) -> Result<CustomerId, Error> {
        let request = |id: &CustomerId| write_request(tenant, op(tenant.clone(), id.clone()), trust);
        let first = op(tenant.clone(), customer.clone());
        let named = (customer, &LeftBehind::of(&first));
        Ok(self.call_following_merges(&*self.known(tenant)?, named, Retry::of(&first), &request, deadline).await?.0)
    }

    /// As [`Handle::call`], but follows a profile that was merged into another. Returns the id that answered, with the result.
    /// Before the call leaves the `named` id, that id remembers `left`.
    pub(super) async fn call_following_merges(
        &self,
        view: &TenantView,
        (named, left): (&CustomerId, &LeftBehind),
        retry: Retry,
        request: MakeRequest<'_>,
        deadline: Instant,
    ) -> Result<(CustomerId, CallResult), Error> {
        let mut customer = named.clone();
        let mut moves = 0;
        let mut in_doubt = false;
        loop {
            match self.call(view, &customer, retry, request, deadline).await {
                Err(Error::Moved { mut into }) if moves < MOVES_MAX => {
                    if customer == *named && left != LeftBehind::NOTHING {
                        let remembered = Box::pin(self.remember(&view.tenant, named, &into, left, deadline)).await;
                        into = remembered.map_err(|error| if in_doubt { error.in_doubt() } else { error })?;
                    }
                    customer = into;
                    moves += 1;
                }
                // After a lost attempt, a move is reported as an unknown outcome. A second call finds it, and keeps the doubt.
                Err(Error::Unknown) if retry == Retry::Idempotent && !in_doubt && Instant::now() < deadline => {
                    in_doubt = true
                }
                Err(error) if in_doubt && error.retryable() => return Err(error.in_doubt()),
                result => return result.map(|result| (customer, result)),
            }
        }
    }

    /// As [`Handle::call_following_merges`], for a call whose key is stored in a key table. Before the call follows a merge,
    /// the named id notes where it goes. So a retry finds the key after that id has begun to lead elsewhere.
    async fn call_once(
        &self,
        view: &TenantView,
        (keyed, left): (&Forward, &LeftBehind),
        request: MakeRequest<'_>,
        call @ Call { deadline, trust, .. }: Call,
    ) -> Result<ShardAnswer, Error> {
        let mut customer = keyed.customer.clone();
        let mut moves = 0;
        let mut in_doubt = false;
        let doubt = |error: Error, in_doubt: bool| if in_doubt && error.retryable() { error.in_doubt() } else { error };

        loop {
            let slot = match self.call(view, &customer, Retry::Idempotent, request, deadline).await {
                Ok(CallResult::Answered(answer, _)) => return Ok(answer),
                Ok(CallResult::Decided(_) | CallResult::DecidedElsewhere(_)) => return Err(Error::Unknown),
                Err(Error::Moved { mut into }) if moves < MOVES_MAX => {
                    if customer == keyed.customer && left != LeftBehind::NOTHING {
                        let remembered = Box::pin(self.remember(&view.tenant, &customer, &into, left, deadline)).await;
                        into = remembered.map_err(|error| doubt(error, in_doubt))?;
                    }
                    customer = into;
                    Some(self.local().slot(&view.tenant, &customer))
                }
                Err(Error::Forwarded { slot }) if moves < MOVES_MAX => {
                    let lookup = Lookup::Forwarded { call: Box::new(keyed.clone()), slot, trust };
                    let lookup = ShardRequest::Lookup(view.tenant.clone(), lookup);
                    let answer = Box::pin(self.inner.leader_client.call_slot(slot, &lookup, deadline)).await;
                    if let answer @ ShardAnswer::Recorded(_) = answer.map_err(|error| doubt(error, true))? {
                        return Ok(answer);
                    }
                    None
                }
                Err(Error::Unknown) if !in_doubt && Instant::now() < deadline => {
                    in_doubt = true;
                    continue;
                }
                Err(error) => return Err(doubt(error, in_doubt)),
            };

            moves += 1;
            let note = ShardOp::Forward(Box::new(keyed.clone()), slot);
            let noted = Box::pin(self.write_one(&view.tenant, &keyed.customer, note, call)).await;
            noted.map_err(|error| doubt(error, in_doubt))?;
        }
    }

    /// As [`Handle::call_following_merges`], but ends an alias instead of following it. The answer is always about `named`.
    async fn call_ending_alias(
        &self,
        view: &TenantView,
        named: &CustomerId,
        retry: Retry,
        request: MakeRequest<'_>,
        deadline: Instant,
    ) -> Result<(CustomerId, CallResult), Error> {
        let mut is_first = true;
        loop {
            match self.call(view, named, retry, request, deadline).await {
                Err(Error::Moved { .. }) if is_first => Box::pin(self.end_alias(&view.tenant, named, deadline)).await?,
                result => return result.map(|result| (named.clone(), result)),
            }
            is_first = false;
        }
    }

    /// Sends a request to the leader of a customer's shard.
    async fn call(
        &self,
        view: &TenantView,
        customer: &CustomerId,
        retry: Retry,
        request: MakeRequest<'_>,
        deadline: Instant,
    ) -> Result<CallResult, Error> {
        let client = &self.inner.leader_client;
        let call = CustomerCall { local: &client.local, view, retry, request: &|| request(customer) };
        client.call_slot(client.local.slot(&view.tenant, customer), &call, deadline).await
    }
}

pub(super) fn write_request(tenant: &TenantId, op: ShardOp, trust: Trust) -> ShardRequest {
    ShardRequest::Write { class: TrafficClass::Interactive(tenant.clone(), trust), ops: vec![op] }
}

/// Readdresses a decision request to `customer`. The idempotency key stays scoped to the original id.
fn decide_for(decide: &Arc<DecideRequest>, customer: &CustomerId) -> Arc<DecideRequest> {
    let named = &decide.request.customer;
    let mut decide = Arc::clone(decide);
    if named != customer {
        let DecideRequest { request, call, alias_hash, .. } = Arc::make_mut(&mut decide);
        *alias_hash = Some(key_scope(named));
        request.customer = customer.clone();
        call.idempotency = call.idempotency.map(|key| CallKey { key: key.key ^ key_scope(named), ..key });
    }
    decide
}

/// Readdresses an outcome or event to `customer`. The idempotency key stays scoped to the original id.
fn record_for(record: &Arc<RecordRequest>, keyed: &Forward, customer: &CustomerId) -> Arc<RecordRequest> {
    let mut record = Arc::clone(record);
    if keyed.customer != *customer {
        let Idempotency { key, body, .. } = keyed.idempotency.forwarded(&keyed.customer, customer);
        Arc::make_mut(&mut record).call.idempotency = Some(CallKey { key, body });
        match &mut Arc::make_mut(&mut record).event {
            CustomerEvent::Outcome(request) => request.customer = customer.clone(),
            CustomerEvent::Event(request) => request.customer = customer.clone(),
        }
    }
    record
}
