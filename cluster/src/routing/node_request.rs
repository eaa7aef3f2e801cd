//! The requests of backups, health checks, recoveries, kept traces and samples. They concern a node or its replicas, so they pass no inbox.

use std::ops::Range;
use std::sync::Arc;

use bincode::{Decode, Encode};
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::profile::command::Position;
use proffer_engine::profile::records::LogOffset;
use proffer_engine::profile::state::merges::LoggedId;
use proffer_engine::time::Timestamp;
use tokio::time::Instant;

use super::message::Condition;
use super::{LeaderClient, Message, PeerAnswer, Request, Retry};
use crate::catalog::planner;
use crate::decision_log::Stream;
use crate::decision_log::reading::{StreamRead, WantedTraces};
use crate::delivery::DeliveryQuery;
use crate::requests::Progress;
use crate::traces::{KeptTrace, limit_export};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{EXPORTED_TRACES_MAX, LISTED_TRACES_MAX};

/// A request to the leader of any Raft group. `backup` is the random id of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ToLeader {
    /// Hold back shard reports and handovers until the meta group's state is captured. Only the meta leader serves this.
    Hold { backup: u64 },
    /// Capture the group's current state for a backup.
    Cut { backup: u64 },
    /// Write a mark into the group's log: an entry after which replicas hash their state for comparison.
    Mark,
    /// Report the lag of the group's replicas.
    Progress,
}

/// A request to a specific node, whether or not it leads a group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum ToNode {
    /// Report the node's health.
    Condition,
    /// Return the hash of a replica's state at the log position `mark`.
    Hash { group: Group, mark: Position },
    /// Return the pieces of a state that was captured for a backup, starting at the index `from`.
    Fetch { backup: u64, group: Group, from: u64 },
    /// Report the state of the node's replica of a group, for a forced recovery.
    Survey(Group),
    /// Return the traces of a profile with these ids.
    ExportTraces { tenant: TenantId, customers: Vec<LoggedId> },
    /// Delete the traces of the given customers.
    ForgetTraces { tenant: TenantId, customers: Vec<CustomerId> },
    /// Summarize the newest traces of a tenant.
    ListTraces(TenantId),
    /// Return the trace of a decision.
    FindTraces { tenant: TenantId, wanted: WantedTraces },
    /// Return the node's delivery statistics: the results of sampled decisions, by offer.
    Delivery(DeliveryQuery),
    /// Return the node's daily decision counts for a tenant.
    Days(TenantId),
    /// Return the URL of the node's Studio.
    Console,
    /// Return the next records of one of the node's streams in the decision log.
    ReadLog(StreamRead),
    /// Return the newest segment of a stream that fills one of the sender's holes, and reaches the time `since`.
    LogSegment { stream: Stream, holes: Vec<Range<LogOffset>>, since: Timestamp },
    /// Count the node's spool in the reports, and answer when that is done.
    FoldSpool,
    /// Report whether the node still copies records from other nodes.
    IsCopyingLog,
    /// Count the node's spool in the reports, and list the streams that only this node has.
    UnreplicatedLog,
    /// Copy the streams that only the node with this id has. The answer tells whether there is more to copy.
    InheritLog(u64),
}

impl Request for ToLeader {
    type Group = Group;
    type Answer = PeerAnswer;

    fn retry(&self) -> Retry {
        if *self == ToLeader::Progress { Retry::Never } else { Retry::IfNotApplied }
    }

    async fn serve(&self, client: &LeaderClient, group: Group, _deadline: Instant) -> Result<PeerAnswer, Error> {
        let local = &client.local;
        let not_led = || Error::no_leader(&group.in_words());
        if !local.leads(group)? {
            return Err(not_led());
        }

        match *self {
            ToLeader::Hold { backup } => {
                local.meta.hold_reports(backup, local.groups.term(Group::Meta).ok_or_else(not_led)?);
                Ok(PeerAnswer::Heard)
            }
            ToLeader::Cut { backup } => {
                let cut = local.groups.take_consistent_snapshot(group).await.ok_or_else(not_led)?;
                // Reports are booked again only after the ledger was cut.
                if group == Group::Meta && !local.meta.let_reports_go(backup, cut.term) {
                    return Err(Error::unavailable(
                        "the backup took too long, or the catalog's leader changed; take the backup again",
                    ));
                }
                local.snapshots.keep(backup, group, cut.pieces);
                Ok(PeerAnswer::Cut { node: client.directory.own(), position: cut.position })
            }
            ToLeader::Mark => local.groups.mark(group).await.map(PeerAnswer::Marked).ok_or_else(not_led),
            ToLeader::Progress => {
                // Read before the lags: a move that ends in between must not hide a replica that the lags leave out.
                let roster = Arc::clone(&local.roster.borrow());
                let leader = |group| client.leader(group).map(|(node, _)| node);
                let moving = if group == Group::Meta { planner::pending(&roster, leader) } else { Vec::new() };
                let slots_to_move =
                    roster.scaled().filter(|_| group == Group::Meta).map_or(0, |map| map.slots_to_move());
                let lags = local.groups.lags(group).await.ok_or_else(not_led)?;
                Ok(PeerAnswer::Progress(Progress { lags, moving, slots_to_move }))
            }
        }
    }

    fn message(&self, group: Group) -> Message {
        Message::Leader(group, *self)
    }
}

impl ToNode {
    /// Serves the request on this node.
    pub(crate) async fn serve(self, client: &LeaderClient, deadline: Instant) -> Result<PeerAnswer, Error> {
        let local = &client.local;
        match self {
            ToNode::Condition => {
                let lease = (!local.lease_holder.is_held()).then(|| local.lease_holder.refusal().to_string());
                let trouble = local.groups.trouble().into_iter().chain(lease).chain(local.memory.trouble());
                Ok(PeerAnswer::Condition(Condition {
                    clock_ahead_ms: local.lease_holder.clock().own_ahead(),
                    free_bytes: local.disk.free_bytes(),
                    trouble: trouble.chain(local.current_notice()).chain(local.violations.findings()).collect(),
                }))
            }
            ToNode::Hash { group, mark } => {
                local.groups.hash_at(group, mark, deadline).await.map(PeerAnswer::Hash).ok_or(Error::Expired)
            }
            ToNode::Fetch { backup, group, from } => {
                let (pieces, left) = local.snapshots.fetch(&*local.offload, (backup, group), from).await?;
                Ok(PeerAnswer::Pieces(pieces, left))
            }
            ToNode::Survey(group) => Ok(PeerAnswer::ReplicaSurvey(local.groups.survey_replica(group))),
            ToNode::ExportTraces { tenant, customers } => Ok(PeerAnswer::Traces(limit_export(
                local.read_traces(&tenant, customers, None, EXPORTED_TRACES_MAX).await?,
            ))),
            ToNode::ForgetTraces { tenant, customers } => {
                let forgotten = local.log.run_blocking(move |log| log.forget_traces(&tenant, &customers)).await?;
                forgotten.map(|()| PeerAnswer::Heard).map_err(|error| Error::unavailable(error.to_string()))
            }
            ToNode::ListTraces(tenant) => {
                let kept = local.read_traces(&tenant, Vec::new(), None, LISTED_TRACES_MAX).await?;
                let summarize = move || kept.iter().filter_map(KeptTrace::summary).collect();
                local.background.run(&tenant, summarize).await.map(PeerAnswer::TraceSummaries)
            }
            ToNode::FindTraces { tenant, wanted } => {
                let limit = wanted.decisions.len();
                local.read_traces(&tenant, Vec::new(), Some(wanted), limit).await.map(PeerAnswer::Traces)
            }
            ToNode::ReadLog(request) => {
                let log = Arc::clone(&local.log);
                let now = local.time();
                let tenant = request.filter.tenant.clone().ok_or_else(|| {
                    Error::Invalid("a request to read the decision log has no tenant; report this as a bug".to_owned())
                })?;
                let answer = local.background.run(&tenant, move || log.read(&request, now)).await?;
                Ok(PeerAnswer::Log(answer, local.views.revision()))
            }
            ToNode::LogSegment { stream, holes, since } => local
                .log
                .run_blocking(move |log| log.segment_for(stream, &holes, since))
                .await
                .map(PeerAnswer::LogSegment),
            ToNode::FoldSpool => local.wait_for_fold(deadline).await.map(|()| PeerAnswer::Heard),
            ToNode::IsCopyingLog => Ok(PeerAnswer::IsCopyingLog(local.log.is_copying())),
            ToNode::UnreplicatedLog => {
                local.time().into_iter().for_each(|now| local.log.mark_time(now));
                // A node that cannot fold has its records copied all the same, and the reports mark its days.
                local.wait_for_fold(Instant::now() + deadline.saturating_duration_since(Instant::now()) / 4).await.ok();
                Ok(PeerAnswer::UnreplicatedLog(local.log.unreplicated()))
            }
            ToNode::InheritLog(node) => {
                Ok(PeerAnswer::IsCopyingLog(!Box::pin(client.inherit_log(node, deadline)).await?))
            }
            ToNode::Days(tenant) => {
                let delivery = Arc::clone(&local.delivery);
                let own = tenant.clone();
                local.background.run(&tenant, move || delivery.days(&own)).await.map(PeerAnswer::Days)
            }
            ToNode::Delivery(query) => {
                let delivery = Arc::clone(&local.delivery);
                let tenant = query.tenant.clone();
                local.background.run(&tenant, move || delivery.read(&query)).await.map(PeerAnswer::Delivery)
            }
            ToNode::Console => Ok(PeerAnswer::Console(local.console_url.clone())),
        }
    }
}

impl LeaderClient {
    /// Sends a request to a node, which may be this one. Makes one attempt.
    pub(crate) async fn call_node(&self, node: u64, request: ToNode, deadline: Instant) -> Result<PeerAnswer, Error> {
        if node == self.directory.own() {
            return request.serve(self, deadline).await;
        }
        self.ask(node, &Message::Node(request), deadline).await
    }
}
