//! The meta leader's work on the roster: it admits nodes, records the reports of groups, carries out operator requests, and runs the planner.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::catalog::command::{MetaOp, MetaOutcome};
use crate::catalog::planner;
use crate::catalog::roster::{Configured, GroupRecord, NodeInfo, NodeStanding, Recover, Roster};
use crate::inbox::meta::MetaReply;
use crate::inbox::meta_request::MetaAnswer;
use crate::meta::failure_detector::{FailureDetector, Heartbeats};
use crate::requests::Operation;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{NODE_GONE_MS, PLANNER_ROUND_MS};

/// The node state that the membership coordinator shares: the node's identity, heartbeats and roster.
#[derive(Clone)]
pub(crate) struct Whereabouts {
    /// This node's description of itself.
    pub(crate) info: NodeInfo,
    /// The record of the heartbeats that this node has received from other nodes.
    pub(crate) heartbeats: Arc<Heartbeats>,
    /// The roster as applied on this node, regardless of which node leads.
    pub(crate) roster: watch::Sender<Arc<Roster>>,
    /// The log index of the published roster.
    pub(crate) published: Arc<AtomicU64>,
}

impl Whereabouts {
    /// Creates the state of the node that `info` describes, as it is at startup: without heartbeats, and with an empty
    /// roster.
    pub(crate) fn of(info: NodeInfo) -> Self {
        Whereabouts {
            info,
            heartbeats: Arc::default(),
            roster: watch::Sender::new(Arc::default()),
            published: Arc::default(),
        }
    }
}

/// The requester that waits for a roster command.
pub(super) enum PendingMembershipChange {
    /// A waiting caller, and the answer to send if the command has no result of its own.
    Caller(MetaReply, MetaAnswer),
    /// The meta leader itself.
    Own,
}

/// A request about the roster that is not proposed yet.
pub(super) enum Queued {
    Op(MetaOp),
    Report(Configured),
    Operate(Operation),
    Recover(Recover),
}

/// The part of the meta leader that maintains the roster.
pub(super) struct MembershipCoordinator {
    context: Whereabouts,
    asked: VecDeque<(Queued, MetaReply)>,
    failure_detector: FailureDetector,
    next_round: Instant,
    /// The last roster that needed no planning, with the nodes that were silent and unreachable at that time.
    settled: Option<(Arc<Roster>, [BTreeSet<u64>; 2])>,
    /// The time at which the feature level rises, if all nodes stay up until then.
    rises_at: Option<Instant>,
    /// True if the roster refused to register this run of the node. The registration is not proposed again.
    is_barred: bool,
}

impl MembershipCoordinator {
    pub(super) fn new(context: Whereabouts, roster: &Arc<Roster>, applied: u64) -> Self {
        let coordinator = MembershipCoordinator {
            context,
            asked: VecDeque::new(),
            failure_detector: FailureDetector::default(),
            next_round: Instant::now(),
            settled: None,
            rises_at: None,
            is_barred: false,
        };
        coordinator.publish(roster, applied);
        coordinator
    }

    /// Publishes the applied roster to the node, if it changed. An older roster from a recovering actor is ignored.
    pub(super) fn publish(&self, roster: &Arc<Roster>, applied: u64) {
        if self.context.published.fetch_max(applied, Ordering::SeqCst) > applied {
            return;
        }
        self.context.roster.send_if_modified(|known| {
            let is_news = !Arc::ptr_eq(known, roster);
            if is_news {
                *known = Arc::clone(roster);
            }
            is_news
        });
    }

    /// Restarts failure detection, because this replica has become the leader.
    pub(super) fn lead(&mut self) {
        self.failure_detector = FailureDetector::default();
        (self.settled, self.rises_at) = (None, None);
    }

    /// Queues a request for the next entry.
    pub(super) fn queue(&mut self, request: Queued, reply: MetaReply) {
        self.asked.push_back((request, reply));
    }

    /// Returns true if a queued request has not been proposed yet.
    pub(super) fn has_requests(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Returns the time of the planner's next periodic run, which detects silent nodes. Returns `None` for a single
    /// node whose feature level is current.
    pub(super) fn next_round(&self, roster: &Roster) -> Option<Instant> {
        (roster.nodes().count() > 1 || roster.level() < roster.able_all()).then_some(self.next_round)
    }

    /// Returns the command that registers this run of the node in the roster, if the roster does not know the run yet.
    pub(super) fn own_enrollment(&self, roster: &Roster) -> Option<MetaOp> {
        let info = &self.context.info;
        let is_known = roster.knows_start(info.disk, info.boots);
        let is_own = roster.nodes().next().is_none() || roster.node_of_disk(info.disk).is_some();
        (!self.is_barred && !is_known && is_own).then(|| MetaOp::Enroll(info.clone()))
    }

    /// Returns the next request as commands that go into one entry. A request that needs no command is answered at once.
    pub(super) fn next_request(&mut self, roster: &Roster) -> Option<Vec<(MetaOp, PendingMembershipChange)>> {
        let (request, reply) = self.asked.pop_front()?;
        if let Queued::Op(MetaOp::Enroll(info)) = &request
            && let Some(node) = planner::live_member_at(roster, info, &self.failure_detector.gone())
        {
            let address = &info.peer_address;
            reply.send(Err(Error::Invalid(format!(
                "node n{node} is still up at {address}; give the new node its own address with --advertise-peer"
            ))));
            return Some(Vec::new());
        }

        let planned = match request {
            Queued::Op(op) => Ok((MetaAnswer::Noted, vec![op])),
            Queued::Report(report) => {
                let is_news = roster.group(report.group).is_some_and(|record| is_news(record, &report));
                Ok((MetaAnswer::Noted, is_news.then_some(MetaOp::Configured(report)).into_iter().collect()))
            }
            Queued::Recover(recover) => roster.check_recover(&recover).map(|node| {
                let Recover { group, generation, .. } = &recover;
                let effect = format!("{group} is recovered on node n{node}, as generation {generation}");
                (MetaAnswer::Operated(effect), vec![MetaOp::Recover(recover)])
            }),
            Queued::Operate(operation) => {
                self.commands_of(operation, roster).map(|(effect, ops)| (MetaAnswer::Operated(effect), ops))
            }
        };

        let (answer, mut ops) = planned.unwrap_or_else(|reason| (MetaAnswer::Barred(reason), Vec::new()));
        let Some(last) = ops.pop() else {
            reply.send(Ok(answer));
            return Some(Vec::new());
        };
        let own = ops.into_iter().map(|op| (op, PendingMembershipChange::Own));
        Some(own.chain([(last, PendingMembershipChange::Caller(reply, answer))]).collect())
    }

    fn commands_of(&self, operation: Operation, roster: &Roster) -> Result<(String, Vec<MetaOp>), String> {
        let gone = self.failure_detector.gone();
        let stand = |node, standing| match roster.node(node) {
            Some(record) if record.standing != standing => vec![MetaOp::SetStanding { node, standing }],
            Some(_) | None => Vec::new(),
        };
        match operation {
            Operation::Drain { node } => {
                let message = planner::check_drain(roster, node, &gone)?;
                Ok((message, stand(node, NodeStanding::Draining)))
            }
            Operation::Undrain { node } => {
                let record = roster
                    .node(node)
                    .ok_or_else(|| format!("node n{node} does not exist; `proffer cluster status` lists the nodes"))?;
                if record.standing == NodeStanding::Removing {
                    return Err(format!(
                        "node n{node} is being removed, which cannot be undone; \
                         to join again, start it on an empty data directory"
                    ));
                }
                Ok((format!("node n{node} is up"), stand(node, NodeStanding::Up)))
            }
            Operation::Remove { node, reduce_redundancy } => {
                let message = planner::check_removal(roster, node, &gone, reduce_redundancy)?;
                Ok((message, stand(node, NodeStanding::Removing)))
            }
            Operation::Transfer { group, node } => {
                planner::check_transfer(roster, group, node, &gone)?;
                let record = roster
                    .group(group)
                    .ok_or_else(|| format!("{group} does not exist; `proffer cluster shards` lists the shards"))?;
                let transfer = led_by(roster, group, record, Some(node), true);
                Ok((format!("transferring the leadership of {group} to node n{node}"), vec![transfer]))
            }
            Operation::Scale { shards } => {
                let message = format!(
                    "scaling from {} to {shards} shards: `proffer cluster wait` returns when it is done",
                    roster.shards()
                );
                Ok((message, vec![planner::scale(roster, shards, &gone)?]))
            }
            Operation::Autoscale { max_shards } => {
                let message = match max_shards {
                    0 => "automatic scaling is off".to_owned(),
                    _ if max_shards <= roster.shards() => {
                        format!(
                            "automatic scaling adds no more shards, because the cluster already has {}",
                            roster.shards()
                        )
                    }
                    _ => format!("the cluster adds shards by itself, up to {max_shards}"),
                };
                Ok((message, vec![MetaOp::Autoscale(max_shards)]))
            }
            Operation::Rebalance => {
                let pinned = roster.groups().filter(|(_, record)| record.pinned);
                let free = |(group, record): (Group, &GroupRecord)| led_by(roster, group, record, record.leader, false);
                let ops: Vec<MetaOp> = pinned.map(free).collect();
                Ok((planner::outlook(roster, &self.failure_detector.silent(&self.context.heartbeats)), ops))
            }
        }
    }

    /// Runs the placement planner if its interval has passed, and returns the roster commands that it asks for.
    pub(super) fn plan(&mut self, roster: &Arc<Roster>, now: Instant) -> Vec<MetaOp> {
        if now < self.next_round {
            return Vec::new();
        }
        self.next_round = now + Duration::from_millis(PLANNER_ROUND_MS);

        let own = roster.node_of_disk(self.context.info.disk);
        let others = roster.nodes().map(|(node, _)| node).filter(|node| Some(*node) != own);
        self.failure_detector.observe(&self.context.heartbeats, others, now);
        let absent = [self.failure_detector.silent(&self.context.heartbeats), self.failure_detector.gone()];

        // A node that is down may be on its way back to the older release. A new leader needs time to notice that it is.
        let can_rise = roster.able_all() > roster.level() && absent[1].is_empty();
        self.rises_at = can_rise.then(|| self.rises_at.unwrap_or(now + Duration::from_millis(2 * NODE_GONE_MS)));
        if self.rises_at.take_if(|at| *at <= now).is_some() {
            return vec![MetaOp::Level(roster.able_all())];
        }

        let is_settled =
            self.settled.as_ref().is_some_and(|(known, before)| Arc::ptr_eq(known, roster) && *before == absent);
        if is_settled {
            return Vec::new();
        }

        let [silent, gone] = &absent;
        if let Some((old, new)) = planner::replaceable(roster, gone) {
            tracing::warn!(
                old,
                new,
                "removing a dead node, because a new node has joined at its address; no action is needed"
            );
            return vec![MetaOp::SetStanding { node: old, standing: NodeStanding::Removing }];
        }

        let ops = planner::next(roster, &planner::avoided(roster, silent.clone(), gone));
        if ops.is_empty() {
            self.settled = Some((Arc::clone(roster), absent));
        }
        ops
    }

    /// Handles the outcome of a command.
    pub(super) fn handle_outcome(&mut self, change: PendingMembershipChange, outcome: MetaOutcome) {
        if let MetaOutcome::Barred(reason) = &outcome {
            tracing::debug!(reason, "a change of the cluster's membership was refused");
        }
        let PendingMembershipChange::Caller(reply, answer) = change else { return };
        reply.send(match outcome {
            MetaOutcome::Notices(_) => Ok(answer),
            MetaOutcome::Enrolled { node, replica } => Ok(MetaAnswer::Enrolled { node, replica }),
            MetaOutcome::Barred(reason) => Ok(MetaAnswer::Barred(reason)),
            MetaOutcome::Changed(_) | MetaOutcome::Refused(_) | MetaOutcome::WrongLeader => Err(Error::Unknown),
        });
    }

    /// Records and logs that the roster refused to register this run of the node.
    pub(super) fn barred(&mut self, reason: &str) {
        tracing::error!(reason, "the cluster refused to register this start of the node");
        self.is_barred = true;
    }

    /// Fails the queued requests, because another replica leads now.
    pub(super) fn hand_back(&mut self, error: &Error) {
        self.asked.drain(..).for_each(|(_, reply)| reply.send(Err(error.clone())));
    }
}

impl PendingMembershipChange {
    /// Sends `error` to the waiting caller, if there is one. The command was not applied, or its result is unknown.
    pub(super) fn fail(self, error: &Error) {
        if let PendingMembershipChange::Caller(reply, _) = self {
            reply.send(Err(error.clone()));
        }
    }
}

fn is_news(record: &GroupRecord, report: &Configured) -> bool {
    record.at < Some(report.at) || record.heard < report.targets
}

/// Returns the command that keeps a group's members and changes its intended leader.
fn led_by(roster: &Roster, group: Group, record: &GroupRecord, leader: Option<u64>, pinned: bool) -> MetaOp {
    let voters = roster.nodes_of(&record.meant().voters);
    let learners = roster.nodes_of(&record.meant().learners);
    MetaOp::Retarget { group, voters, learners, leader, pinned }
}
