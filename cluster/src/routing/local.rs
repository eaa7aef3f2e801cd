//! Asking what this node leads.

use std::sync::Arc;

use proffer_engine::keys::{OfferKey, ShardId, TenantId};
use proffer_engine::profile::access::{ProfileId, StateReader};
use proffer_engine::profile::command::{Counted, ShardOp};
use proffer_engine::profile::merging::{Merge, MergeStep, Merges, OpenMerge};
use proffer_engine::profile::shard::ShardState;
use proffer_engine::profile::state::Profile;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::{Answer, LeaderClient, Message, Request, Retry, ToMeta, ToShard};
use crate::catalogue::roster::Roster;
use crate::inbox::local_grantor::LocalGrantor;
use crate::inbox::meta::MetaInbox;
use crate::inbox::meta_request::{Enrolled, MetaRequest, Verdict};
use crate::inbox::reply::{answered, of_generation};
use crate::inbox::shard::ShardInbox;
use crate::inbox::shard_request::{Notice, ReadRequest, Reply, ShardRequest, TrafficClass, WriteRequest};
use crate::lease::{Grantor, LeaseHolder};
use crate::ports::disk::Disk;
use crate::ports::offload::{self, Offload};
use crate::raft::groups::Groups;
use crate::routing::consistent_snapshot::ConsistentSnapshots;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::invariants::Violations;
use crate::types::limits::{ATTRIBUTES_PAGE, CUSTOMERS_PAGE, ERASURES_PAGE};
use crate::types::memory::Memory;

use super::failure::Failure;

/// The inboxes of this node.
pub(crate) struct Local {
    pub(crate) shards: Vec<Arc<ShardInbox>>,
    pub(crate) meta: Arc<MetaInbox>,
    pub(crate) offload: Arc<dyn Offload>,
    pub(crate) groups: Arc<dyn Groups>,
    /// The roster as it is applied here.
    pub(crate) roster: watch::Receiver<Arc<Roster>>,
    /// The snapshots taken on this node for backups and not yet fetched.
    pub(crate) snapshots: ConsistentSnapshots,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) lease_holder: Arc<LeaseHolder>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) violations: Arc<Violations>,
}

impl Local {
    pub(crate) fn inbox(&self, shard: ShardId) -> Result<&Arc<ShardInbox>, Error> {
        let inbox = self.shards.get(usize::from(shard.0));
        inbox.ok_or_else(|| Error::NotFound(format!("shard {}", shard.0)))
    }

    /// Returns true if this node's inbox of the group takes requests.
    pub(crate) fn leads(&self, group: Group) -> Result<bool, Error> {
        match group {
            Group::Meta => Ok(self.meta.is_up()),
            Group::Shard(shard) => Ok(self.inbox(shard)?.is_up()),
        }
    }

    /// Asks a shard that is led here.
    pub(crate) async fn shard(&self, shard: ShardId, request: ToShard, deadline: Instant) -> Result<Answer, Error> {
        let inbox = self.inbox(shard)?;
        match request {
            ToShard::Notice { generation, messages, booked } => {
                if !inbox.is_up() {
                    return Err(super::not_led("the shard"));
                }
                let sent = inbox.send(TrafficClass::Own, ShardRequest::Notice(Notice { generation, messages, booked }));
                sent.map(|()| Answer::Heard)
            }
            ToShard::Order(ops) => {
                if !inbox.is_up() {
                    return Err(super::not_led("the shard"));
                }
                let make = |reply| ShardRequest::Write(WriteRequest { ops, deadline: None, reply });
                self.put(inbox, TrafficClass::Own, make, deadline)
                    .await
                    .map(|count: usize| Answer::Applied(count as u64))
            }
            ToShard::Write { tenant, ops } => {
                let make = |reply| ShardRequest::Write(WriteRequest { ops, deadline: Some(deadline), reply });
                let applied: usize = self.put(inbox, TrafficClass::Bulk(tenant), make, deadline).await?;
                Ok(Answer::Applied(applied as u64))
            }
            ToShard::Held { tenant, accounts } => {
                let make = |reply| ShardRequest::Read(ReadRequest::Escrow { accounts, reply });
                self.put(inbox, TrafficClass::Request(tenant), make, deadline).await.map(Answer::Held)
            }
            ToShard::History { tenant, offer } => {
                let lane = TrafficClass::Bulk(tenant.clone());
                let (state, _) =
                    self.put(inbox, lane, |reply| ShardRequest::Read(ReadRequest::State { reply }), deadline).await?;
                let search = move || state.profiles_of(&tenant).any(|(_, profile)| has_seen(profile, offer));
                let found = offload::call(&*self.offload, offload::Pool::Background, search).await;
                found.map(Answer::Seen).map_err(|_lost| Error::Poisonous)
            }
            ToShard::Customers { tenant, segment, part } => {
                let lane = TrafficClass::Bulk(tenant.clone());
                let (state, _) =
                    self.put(inbox, lane, |reply| ShardRequest::Read(ReadRequest::State { reply }), deadline).await?;
                let list = move || state.customers_of(&tenant, segment.as_deref(), part, CUSTOMERS_PAGE);
                let found = offload::call(&*self.offload, offload::Pool::Background, list).await;
                found.map(|(some, next)| Answer::Customers(some, next)).map_err(|_lost| Error::Poisonous)
            }
            ToShard::Seal { tenant, customer, into, merge } => {
                if !inbox.is_up() {
                    return Err(super::not_led("the shard"));
                }
                let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
                let step = Merge { tenant: tenant.clone(), customer, merge, step: MergeStep::Seal { into } };
                let ops = vec![ShardOp::Merge(Box::new(step))];
                let make = |reply| ShardRequest::Write(WriteRequest { ops, deadline: None, reply });
                let _: usize = self.put(inbox, TrafficClass::Own, make, deadline).await?;
                let read = |reply| ShardRequest::Read(ReadRequest::State { reply });
                let (state, _) = self.put(inbox, TrafficClass::Request(tenant), read, deadline).await?;
                // It may have been opened again, or have left, since.
                state.transfer(&id, merge).map(|held| Answer::ProfileTransfer(Box::new(held))).ok_or(Error::Unknown)
            }
            ToShard::Arrival { tenant, customer, merge } => {
                let read = |reply| ShardRequest::Read(ReadRequest::State { reply });
                let (state, _) = self.put(inbox, TrafficClass::Request(tenant.clone()), read, deadline).await?;
                let merges = state.profile(&ProfileId { tenant, customer }).and_then(Profile::merges);
                let arrivals = merges.map_or(&[][..], Merges::arrivals);
                let found = arrivals.iter().find(|arrival| arrival.merge == merge);
                Ok(Answer::Arriving(found.map(|arrival| arrival.arriving)))
            }
            ToShard::Experiment { tenant, experiment, slice, versus } => {
                self.scan(inbox, tenant, deadline, move |state, tenant| {
                    Answer::Experiment(state.experiment(tenant, experiment, slice, versus.as_ref()))
                })
                .await
            }
            ToShard::Attributes { tenant, after } => {
                self.scan(inbox, tenant, deadline, move |state, tenant| {
                    Answer::Attributes(state.count_attributes(tenant, &after, ATTRIBUTES_PAGE))
                })
                .await
            }
            ToShard::KnownNames { tenant, mut names } => {
                let read = |reply| ShardRequest::Read(ReadRequest::State { reply });
                let (state, _) = self.put(inbox, TrafficClass::Request(tenant.clone()), read, deadline).await?;
                names.retain(|name| state.symbols(&tenant).is_some_and(|symbols| symbols.find(name).is_some()));
                Ok(Answer::Names(names))
            }
            ToShard::Usage { tenant } => {
                let read = |reply| ShardRequest::Read(ReadRequest::State { reply });
                let (state, _) = self.put(inbox, TrafficClass::Request(tenant.clone()), read, deadline).await?;
                Ok(Answer::Usage(state.usage(&tenant)))
            }
            ToShard::Erasures { part } => {
                let (some, next) = self.state(shard, deadline).await?.erasures(part, ERASURES_PAGE);
                Ok(Answer::Erasures(some, next))
            }
        }
    }

    /// Counts over all profiles of a shard, on a copy and outside its batch.
    async fn scan(
        &self,
        inbox: &ShardInbox,
        tenant: TenantId,
        deadline: Instant,
        count: impl FnOnce(&ShardState, &TenantId) -> Answer + Send + 'static,
    ) -> Result<Answer, Error> {
        // One at a time: whoever asks again while one goes on, or has given up waiting for it, does not add another.
        let counting = timeout_at(deadline, inbox.begin_to_count()).await.map_err(|_late| Error::Expired)?;
        let lane = TrafficClass::Bulk(tenant.clone());
        let (state, _) =
            self.put(inbox, lane, |reply| ShardRequest::Read(ReadRequest::State { reply }), deadline).await?;
        let count = move || {
            let answer = count(&state, &tenant);
            drop(counting);
            answer
        };
        // A count that nobody waits for goes to its end, and holds its place until then.
        let counted = timeout_at(deadline, offload::call(&*self.offload, offload::Pool::Background, count)).await;
        counted.map_err(|_late| Error::Expired)?.map_err(|_lost| Error::Poisonous)
    }

    /// Merges of profiles that are not over in a shard that is led here.
    pub(crate) async fn open_merges(&self, shard: ShardId, deadline: Instant) -> Result<Vec<OpenMerge>, Error> {
        Ok(self.state(shard, deadline).await?.open_merges())
    }

    /// Returns the committed state of a shard that is led here, shared.
    pub(crate) async fn state(&self, shard: ShardId, deadline: Instant) -> Result<ShardState, Error> {
        let inbox = self.inbox(shard)?;
        if !inbox.is_up() {
            return Err(super::not_led("the shard"));
        }
        let (state, _) = self
            .put(inbox, TrafficClass::Own, |reply| ShardRequest::Read(ReadRequest::State { reply }), deadline)
            .await?;
        Ok(state)
    }

    async fn put<T>(
        &self,
        inbox: &ShardInbox,
        lane: TrafficClass,
        make: impl FnOnce(Reply<T>) -> ShardRequest,
        deadline: Instant,
    ) -> Result<T, Error> {
        let founder = inbox.founder();
        let (reply, answer) = oneshot::channel();
        inbox.send(lane, make(Reply::new(reply)))?;
        let answer = answered(deadline, answer).await?;
        of_generation(inbox, founder).map(|()| answer)
    }

    /// Asks the meta group, if it is led here.
    pub(crate) async fn meta(&self, request: ToMeta, deadline: Instant) -> Result<Answer, Error> {
        match request {
            ToMeta::Report { shard, generation, reports } => {
                if !self.meta.is_up() {
                    return Err(super::not_led("the catalogue"));
                }
                self.inbox(shard)?;
                self.meta.report(shard, generation, reports);
                Ok(Answer::Heard)
            }
            ToMeta::Change(commands) => {
                let (reply, answer) = oneshot::channel();
                self.meta.send(MetaRequest::Change { commands, deadline, reply })?;
                let changed = answered(deadline, answer).await?;
                let told = changed.into_iter().map(|changed| changed.map_err(|error| Failure::from(&error)));
                Ok(Answer::Changed(told.collect()))
            }
            ToMeta::Budget { tenant, offer } => {
                let (reply, answer) = oneshot::channel();
                self.meta.send(MetaRequest::Budget { tenant, offer, reply })?;
                answered(deadline, answer).await.map(Answer::Rows)
            }
            ToMeta::Enroll(info) => {
                let (reply, answer) = oneshot::channel();
                self.meta.send(MetaRequest::Enroll { info, reply })?;
                answered(deadline, answer).await.map(enrolled)
            }
            ToMeta::Replace { disk, given_up } => {
                let (reply, answer) = oneshot::channel();
                self.meta.send(MetaRequest::Replace { disk, given_up, reply })?;
                answered(deadline, answer).await.map(enrolled)
            }
            ToMeta::Able { disk, level } => {
                self.meta.send(MetaRequest::Able { disk, level })?;
                Ok(Answer::Heard)
            }
            ToMeta::Configured(report) => {
                self.meta.send(MetaRequest::Configured(report))?;
                Ok(Answer::Heard)
            }
            ToMeta::Operate(operation) => {
                let (reply, answer) = oneshot::channel();
                self.meta.send(MetaRequest::Operate { operation, reply })?;
                Ok(match answered(deadline, answer).await? {
                    Ok(words) => Answer::Operated(words),
                    Err(reason) => Answer::Barred(reason),
                })
            }
            ToMeta::Renew(renew) => {
                if !self.meta.is_up() {
                    return Err(super::not_led("the catalogue"));
                }
                let granted = LocalGrantor(Arc::clone(&self.meta));
                granted.renew(renew).await.map(Answer::Granted).ok_or_else(|| super::not_led("the catalogue"))
            }
            ToMeta::InForce(report) => {
                LocalGrantor(Arc::clone(&self.meta)).report(report);
                Ok(Answer::Heard)
            }
            ToMeta::Everywhere(revision, tenants) => {
                let (reply, answer) = oneshot::channel();
                self.meta.send(MetaRequest::Everywhere { revision, tenants, reply })?;
                answered(deadline, answer).await.map(|()| Answer::Heard)
            }
            ToMeta::Grants => {
                let (reply, answer) = oneshot::channel();
                self.meta.send(MetaRequest::Grants(reply))?;
                answered(deadline, answer).await.map(Answer::Grants)
            }
        }
    }
}

impl Request for ToShard {
    type Group = ShardId;
    type Answer = Answer;

    fn retry(&self) -> Retry {
        match self {
            ToShard::Notice { .. } => Retry::Never,
            ToShard::Order(_) | ToShard::Write { .. } | ToShard::Seal { .. } => Retry::IfNotApplied,
            ToShard::Held { .. }
            | ToShard::History { .. }
            | ToShard::Customers { .. }
            | ToShard::Experiment { .. }
            | ToShard::Arrival { .. }
            | ToShard::Attributes { .. }
            | ToShard::KnownNames { .. }
            | ToShard::Usage { .. }
            | ToShard::Erasures { .. } => Retry::Read,
        }
    }

    fn waits_for_room(&self) -> bool {
        matches!(self, ToShard::Write { .. } | ToShard::Experiment { .. })
    }

    async fn serve(&self, client: &LeaderClient, shard: ShardId, deadline: Instant) -> Result<Answer, Error> {
        client.local.shard(shard, self.clone(), deadline).await
    }

    fn message(&self, shard: ShardId) -> Message {
        Message::Shard(shard, self.clone())
    }
}

impl Request for ToMeta {
    type Group = Group;
    type Answer = Answer;

    fn retry(&self) -> Retry {
        match self {
            ToMeta::Report { .. } | ToMeta::Configured(_) | ToMeta::Renew(_) | ToMeta::InForce(_) => Retry::Never,
            ToMeta::Change(_) | ToMeta::Replace { .. } | ToMeta::Operate(_) => Retry::IfNotApplied,
            ToMeta::Enroll(_) | ToMeta::Able { .. } => Retry::Idempotent,
            ToMeta::Budget { .. } | ToMeta::Everywhere(..) | ToMeta::Grants => Retry::Read,
        }
    }

    async fn serve(&self, client: &LeaderClient, _: Group, deadline: Instant) -> Result<Answer, Error> {
        client.local.meta(self.clone(), deadline).await
    }

    fn message(&self, _: Group) -> Message {
        Message::Meta(self.clone())
    }
}

fn enrolled(verdict: Verdict<Enrolled>) -> Answer {
    match verdict {
        Ok(Enrolled { node, replica }) => Answer::Enrolled { node, replica },
        Err(reason) => Answer::Barred(reason),
    }
}

/// Whether a profile has an impression or outcome of the offer, also one of which only the count is left.
fn has_seen(profile: &Profile, offer: OfferKey) -> bool {
    let older = profile.interactions.iter().flat_map(|interactions| &interactions.older);
    profile.exposures.iter().any(|seen| seen.offer == offer)
        || profile.outcomes().iter().any(|outcome| outcome.offer == offer)
        || older.into_iter().any(|(counted, _)| *counted == Counted::Offer(offer))
}
