//! Calls about one customer: each is for the leader of the customer's shard.

use std::sync::Arc;

use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::limits::EVENT_STEPS_MAX;
use proffer_engine::profile::command::{PutProfile, Release, ShardOp};
use proffer_engine::profile::measuring::{EventRequest, metric_over_budget};
use proffer_engine::profile::patch::ProfilePatch;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::pending::Served;
use crate::inbox::reply::of_generation;
use crate::inbox::shard::ShardInbox;
use crate::inbox::shard_request::{
    CustomerEvent, DecideRequest, RecordRequest, ShardAnswer, ShardRequest, TrafficClass,
};
use crate::requests::{Call, Decided, ProfileView, ProfileWrite, ReleaseRequest, RespondRequest, Responded};
use crate::types::error::Error;
use crate::types::limits::EXCLUDED_TRIES;

impl Handle {
    /// Decides, and takes what is proposed (unless it is a dry run). The answer stands: what it took is committed.
    ///
    /// # Errors
    /// See [`Error`]; [`Error::Unknown`] if the deadline passed while its units were being taken.
    pub async fn decide(&self, request: Request, call: Call) -> Result<Decided, Error> {
        self.leased_for(&request.tenant, call.deadline).await?;
        self.known(&request.tenant)?;
        let shard = self.shard_of(&request.tenant, &request.customer);
        let mut decide = Arc::new(DecideRequest { request, call });
        let (mut tries, founder) = (0, shard.founder());
        loop {
            // What the answer that was overtaken took is held still.
            let doubt = |error: Error| if tries > 0 { error.in_doubt() } else { error };
            let served = self.call_shard(shard, ShardRequest::Decide(Arc::clone(&decide)), call.deadline).await;
            let tenant = &decide.request.tenant;
            let draft = match served.map_err(doubt)? {
                Served::Decision(draft) => draft,
                Served::DryRun(inputs) => {
                    let decided = Box::pin(self.inner.background.run(tenant, move || inputs.try_out(&call))).await??;
                    shard.meter.tried.add(1);
                    return self.leased_for(tenant, call.deadline).await.map(|()| decided);
                }
                Served::Answer(_) | Served::State(_) => return Err(Error::Unknown),
            };
            // A node that was stopped meanwhile may not know what has been excluded since; and what was taken is taken.
            self.leased_for(tenant, call.deadline).await.map_err(Error::in_doubt)?;
            of_generation(shard, founder)?;
            if tries < EXCLUDED_TRIES && self.excludes(tenant, &draft.decided) {
                // Excluded since it was decided: decided again, and what was taken for it is given back. A key leads to
                // the first answer, without the offer.
                Arc::make_mut(&mut decide).call.supersedes = Some(draft.decided.id);
                tries += 1;
                continue;
            }
            let (decided, took) = if draft.inputs.is_some() {
                Box::pin(self.inner.background.run(tenant, || draft.finish())).await.map_err(Error::in_doubt)?
            } else {
                draft.finish()
            };
            shard.meter.note_decided(&decided, &took);
            return Ok(decided);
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
        self.record(CustomerEvent::Outcome(request), call).await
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
        self.record(CustomerEvent::Event(request), call).await.map(|responded| responded.duplicate)
    }

    async fn record(&self, event: CustomerEvent, call: Call) -> Result<Responded, Error> {
        self.leased(call.deadline).await?;
        self.known(event.tenant())?;
        if call.idempotency.is_none() {
            return Err(Error::Invalid("what happened needs an idempotency key".to_owned()));
        }
        let shard = self.shard_of(event.tenant(), event.customer());
        let is_outcome = matches!(event, CustomerEvent::Outcome(_));
        let request = ShardRequest::Record(Arc::new(RecordRequest { event, call }));
        let answer = self.call_shard(shard, request, call.deadline).await?.into_answer()?;
        let ShardAnswer::Recorded(responded) = answer else { return Err(Error::Unknown) };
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
        let request = ShardRequest::Profile { tenant: tenant.clone(), customer: customer.clone() };
        let answer = self.call_shard(shard, request, deadline).await?.into_answer()?;
        if let ShardAnswer::Profile(profile) = answer {
            Ok(profile.map(|profile| *profile))
        } else {
            Err(Error::Unknown)
        }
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

    async fn call_shard(&self, shard: &ShardInbox, request: ShardRequest, deadline: Instant) -> Result<Served, Error> {
        self.open()?;
        shard.call(request, deadline).await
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
        let request = ShardRequest::Write { class: TrafficClass::Interactive(tenant), ops: vec![op] };
        self.call_shard(shard, request, deadline).await.map(drop)
    }
}
