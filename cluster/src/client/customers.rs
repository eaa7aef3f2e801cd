//! Calls about one customer: each is for the leader of the customer's shard.

use std::sync::Arc;

use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::limits::EVENT_STEPS_MAX;
use proffer_engine::profile::command::{PutProfile, Release, ShardOp};
use proffer_engine::profile::measuring::{EventRequest, metric_over_budget};
use proffer_engine::profile::patch::ProfilePatch;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::reply::{answered, of_generation};
use crate::inbox::shard::ShardInbox;
use crate::inbox::shard_request::{
    CustomerEvent, DecideRequest, ReadRequest, RecordRequest, Reply, ShardRequest, TrafficClass, WriteRequest,
};
use crate::requests::{Call, Decided, ProfileView, ProfileWrite, ReleaseRequest, RespondRequest, Responded};
use crate::types::error::Error;
use crate::types::limits::EXCLUDED_TRIES;

impl Handle {
    /// Decides, and takes what is proposed (unless it is a dry run). The answer stands: what it took is committed.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Unknown`] if the deadline passed while its units were being taken.
    pub async fn decide(&self, mut request: Request, mut call: Call) -> Result<Decided, Error> {
        self.leased_for(&request.tenant, call.deadline).await?;
        self.known(&request.tenant)?;
        let shard = self.shard_of(&request.tenant, &request.customer);
        if call.dry_run {
            let lane = TrafficClass::Request(request.tenant.clone());
            let make_request = |reply| ShardRequest::Read(ReadRequest::Inputs { request, reply });
            let inputs = self.ask(shard, call.deadline, lane, make_request).await?;
            let tenant = inputs.request.tenant.clone();
            let decided = Box::pin(self.inner.background.run(&tenant, move || inputs.try_out(&call))).await??;
            shard.meter.tried.add(1);
            return self.leased_for(&tenant, call.deadline).await.map(|()| decided);
        }
        let (mut tries, founder) = (0, shard.founder());
        loop {
            let lane = TrafficClass::Request(request.tenant.clone());
            let make_request = |reply| ShardRequest::Decide(Box::new(DecideRequest::new(request, call, reply)));
            // What the answer that was overtaken took is held still.
            let doubt = |error: Error| if tries > 0 { error.in_doubt() } else { error };
            let mut draft = self.ask(shard, call.deadline, lane, make_request).await.map_err(doubt)?;
            // A node that was stopped meanwhile may not know what has been excluded since; and what was taken is taken.
            self.leased_for(&raw.decided.view.tenant, call.deadline).await.map_err(Error::in_doubt)?;
            of_generation(shard, founder)?;
            match draft.request.take() {
                Some(again) if tries < EXCLUDED_TRIES && self.excludes(&again.tenant, &draft.decided) => {
                    // Excluded since it was decided: decided again, and what was taken for it is given back. A key leads to
                    // the first answer, without the offer.
                    (request, tries) = (*again, tries + 1);
                    call.supersedes = Some(draft.decided.id);
                }
                Some(_) | None => {
                    let (decided, took) = match draft.inputs.as_ref().map(|inputs| inputs.request.tenant.clone()) {
                        Some(tenant) => Box::pin(self.inner.background.run(&tenant, || draft.finish()))
                            .await
                            .map_err(Error::in_doubt)?,
                        None => draft.finish(),
                    };
                    shard.meter.note_decided(&decided, &took);
                    return Ok(decided);
                }
            }
        }
    }

    /// Whether the catalogue now in force excludes an offer that the answer proposes and shows.
    fn excludes(&self, tenant: &TenantId, decided: &Decided) -> bool {
        let Some(newest) = self.inner.views.tenant(tenant) else { return false };
        let shown = |rank: &u16| !decided.excluded.contains_key(rank);
        !Arc::ptr_eq(&newest, &decided.view)
            && (decided.decision.propositions.iter().zip(1..))
                .any(|(proposition, rank)| shown(&rank) && newest.snapshot.is_excluded(proposition.offer))
    }

    /// Records an outcome. `call.idempotency` is required.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn respond(&self, request: RespondRequest, call: Call) -> Result<Responded, Error> {
        self.tell(CustomerEvent::Outcome(request), call).await
    }

    /// Records an event: what the tenant's metrics make of it. Whether it was recorded before under the same key is answered.
    /// `call.idempotency` is required.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn event(&self, request: EventRequest, call: Call) -> Result<bool, Error> {
        if let Some(view) = self.tenant(&request.tenant)
            && let Some(metric) = metric_over_budget(&view.catalog, &request)
        {
            let error = Error::over_budget(&view.catalog, metric, EVENT_STEPS_MAX);
            self.inner.background.count(&request.tenant, &error);
            return Err(error);
        }
        self.tell(CustomerEvent::Event(request), call).await.map(|responded| responded.duplicate)
    }

    async fn tell(&self, told: CustomerEvent, call: Call) -> Result<Responded, Error> {
        self.leased(call.deadline).await?;
        self.known(told.tenant())?;
        if call.idempotency.is_none() {
            return Err(Error::Invalid("what happened needs an idempotency key".to_owned()));
        }
        let shard = self.shard_of(told.tenant(), told.customer());
        let is_outcome = matches!(told, CustomerEvent::Outcome(_));
        let lane = TrafficClass::Request(told.tenant().clone());
        let make_request = |reply| ShardRequest::Respond(Box::new(RecordRequest { told, call, reply, proposed: 0 }));
        let responded = self.ask(shard, call.deadline, lane, make_request).await?;
        if is_outcome {
            shard.meter.note_responded(&responded);
        }
        Ok(responded)
    }

    /// Gives unshown units of a decision back. Harmless when repeated.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn release(&self, request: ReleaseRequest, call: Call) -> Result<(), Error> {
        let ReleaseRequest { tenant, customer, decision, ranks } = request;
        let op = ShardOp::Release(Release { tenant: tenant.clone(), customer: customer.clone(), decision, ranks });
        self.write_one(tenant, customer, op, call.deadline).await
    }

    /// Replaces attributes and segments of a profile. Visible to the next decision once answered.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn put_profile(&self, write: ProfileWrite, deadline: Instant) -> Result<(), Error> {
        let ProfileWrite { tenant, customer, attributes, segments } = write;
        let op = ShardOp::PutProfile(PutProfile {
            tenant: tenant.clone(),
            customer: customer.clone(),
            attributes,
            segments,
        });
        self.write_one(tenant, customer, op, deadline).await
    }

    /// A profile; `None` for a customer never seen, or deleted.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get_profile(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        deadline: Instant,
    ) -> Result<Option<ProfileView>, Error> {
        self.known(tenant)?;
        let shard = self.shard_of(tenant, customer);
        self.ask(shard, deadline, TrafficClass::Request(tenant.clone()), |reply| {
            ShardRequest::Read(ReadRequest::Profile { tenant: tenant.clone(), customer: customer.clone(), reply })
        })
        .await
    }

    /// Removes a profile with all it owns, and other ids that lead to it, which are returned; of such an id that alone. Harmless when
    /// repeated.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn delete_profile(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        deadline: Instant,
    ) -> Result<Vec<CustomerId>, Error> {
        let others = self.forget_merged(tenant, customer, deadline).await?;
        self.list_erasures(tenant, customer, [customer], deadline).await?;
        let op = ShardOp::DeleteProfile { tenant: tenant.clone(), customer: customer.clone() };
        self.write_one(tenant.clone(), customer.clone(), op, deadline).await?;
        Ok(others)
    }

    /// Changes some attributes, segments or opt-outs of a profile. Harmless when repeated.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn patch_profile(
        &self,
        tenant: &TenantId,
        customer: &CustomerId,
        patch: ProfilePatch,
        deadline: Instant,
    ) -> Result<(), Error> {
        let op = ShardOp::PatchProfile { tenant: tenant.clone(), customer: customer.clone(), patch: Box::new(patch) };
        self.write_one(tenant.clone(), customer.clone(), op, deadline).await
    }

    fn shard_of(&self, tenant: &TenantId, customer: &CustomerId) -> &Arc<ShardInbox> {
        &self.inner.shards[usize::from(self.inner.router.shard(tenant, customer).0)]
    }

    async fn ask<T>(
        &self,
        shard: &ShardInbox,
        deadline: Instant,
        lane: TrafficClass,
        make: impl FnOnce(Reply<T>) -> ShardRequest,
    ) -> Result<T, Error> {
        self.open()?;
        let founder = shard.founder();
        let (reply, answer) = oneshot::channel();
        shard.send(lane, make(Reply::new(reply)))?;
        let answer = answered(deadline, answer).await?;
        of_generation(shard, founder).map(|()| answer)
    }

    pub(crate) async fn write_one(
        &self,
        tenant: TenantId,
        customer: CustomerId,
        op: ShardOp,
        deadline: Instant,
    ) -> Result<(), Error> {
        self.known(&tenant)?;
        let shard = self.shard_of(&tenant, &customer);
        self.ask(shard, deadline, TrafficClass::Request(tenant), |reply| {
            ShardRequest::Write(WriteRequest { ops: vec![op], deadline: Some(deadline), reply })
        })
        .await
        .map(|_| ())
    }
}
