//! Asking what this node leads.

use std::sync::Arc;

use proffer_engine::keys::ShardId;
use proffer_engine::profile::merging::OpenMerge;
use proffer_engine::profile::shard::ShardState;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::{Answer, LeaderClient, Message, Request, Retry, ToMeta};
use crate::catalogue::roster::Roster;
use crate::inbox::local_grantor::LocalGrantor;
use crate::inbox::meta::MetaInbox;
use crate::inbox::meta_request::{Enrolled, MetaRequest, Verdict};
use crate::inbox::reply::answered;
use crate::inbox::shard::ShardInbox;
use crate::inbox::shard_request::{Scan, ShardAnswer, ShardRequest, TrafficClass};
use crate::lease::{Grantor, LeaseHolder};
use crate::ports::disk::Disk;
use crate::ports::offload::{self, Offload};
use crate::raft::groups::Groups;
use crate::routing::consistent_snapshot::ConsistentSnapshots;
use crate::shard::reading::run_scan;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::invariants::Violations;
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

    /// Serves a request to a shard that is led here.
    pub(crate) async fn shard(
        &self,
        shard: ShardId,
        request: ShardRequest,
        deadline: Instant,
    ) -> Result<ShardAnswer, Error> {
        let inbox = self.inbox(shard)?;
        match request {
            ShardRequest::Scan(scan) => self.scan(inbox, scan, deadline).await,
            ShardRequest::Decide(_) | ShardRequest::State => {
                Err(Error::Invalid("only the leader's own node makes this request".to_owned()))
            }
            ShardRequest::Record(_)
            | ShardRequest::Profile { .. }
            | ShardRequest::Write { .. }
            | ShardRequest::Notice(_)
            | ShardRequest::Lookup(..) => inbox.call(request, deadline).await?.into_answer(),
        }
    }

    /// Runs a scan on a background thread, on the state that the leader shares.
    async fn scan(&self, inbox: &ShardInbox, scan: Scan, deadline: Instant) -> Result<ShardAnswer, Error> {
        // Sums over all profiles run one at a time. A sum keeps its turn to its end, even if its caller has gone.
        let counting = if matches!(scan, Scan::Experiment { .. } | Scan::Attributes { .. }) {
            Some(timeout_at(deadline, inbox.begin_to_count()).await.map_err(|_late| Error::Expired)?)
        } else {
            None
        };
        let state = inbox.call(ShardRequest::Scan(scan.clone()), deadline).await?.into_state()?;
        let run = move || {
            let _counting = counting;
            run_scan(&state, scan)
        };
        let answer = timeout_at(deadline, offload::call(&*self.offload, offload::Pool::Background, run)).await;
        answer.map_err(|_late| Error::Expired)?.map_err(|_lost| Error::Poisonous)
    }

    /// Merges of profiles that are not over in a shard that is led here.
    pub(crate) async fn open_merges(&self, shard: ShardId, deadline: Instant) -> Result<Vec<OpenMerge>, Error> {
        Ok(self.state(shard, deadline).await?.open_merges())
    }

    /// Returns the committed state of a shard that is led here, shared.
    pub(crate) async fn state(&self, shard: ShardId, deadline: Instant) -> Result<ShardState, Error> {
        self.inbox(shard)?.call(ShardRequest::State, deadline).await?.into_state()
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

impl Request for ShardRequest {
    type Group = ShardId;
    type Answer = ShardAnswer;

    fn retry(&self) -> Retry {
        match self {
            ShardRequest::Notice(_) | ShardRequest::State => Retry::Never,
            ShardRequest::Decide(_) | ShardRequest::Record(_) | ShardRequest::Write { .. } => Retry::IfNotApplied,
            ShardRequest::Profile { .. } | ShardRequest::Lookup(..) | ShardRequest::Scan(_) => Retry::Read,
        }
    }

    fn waits_for_room(&self) -> bool {
        matches!(
            self,
            ShardRequest::Write { class: TrafficClass::Bulk(_), .. } | ShardRequest::Scan(Scan::Experiment { .. })
        )
    }

    async fn serve(&self, client: &LeaderClient, shard: ShardId, deadline: Instant) -> Result<ShardAnswer, Error> {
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
