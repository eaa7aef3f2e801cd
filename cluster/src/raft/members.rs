//! Changes a group's membership one step at a time. A step applies only to the configuration that it was planned for.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _, Precondition};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::profile::command::{Leader, Position};
use tokio::time::{Instant, sleep};

use super::replica::Replica;
use super::stored::log_id_of;
use super::types::{LogId, ReplicaNode, leader_id, position_of};
use crate::types::limits::{LAG_POLL_MS, LAG_WAIT_MS};

/// A group's membership configuration, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// Position of this membership configuration in the log.
    pub at: Option<Position>,
    /// True if the configuration is committed.
    pub is_committed: bool,
    /// True during a membership change, while two sets of voters are in force.
    pub is_joint: bool,
    /// The voters of both the old and the new configuration.
    pub voters: BTreeSet<u64>,
    /// The voters after the membership change completes.
    pub next_voters: BTreeSet<u64>,
    /// All members, with their nodes.
    pub nodes: BTreeMap<u64, ReplicaNode>,
    /// Number of entries that each member lacks, as far as this leader knows. Includes only members that answered within the longest election
    /// timeout.
    pub behind: BTreeMap<u64, u64>,
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add learners: members that receive all entries but do not vote.
    AddLearners(BTreeMap<u64, ReplicaNode>),
    /// Make exactly these members the voters, through a joint configuration. Other voters become learners.
    SetVoters(BTreeSet<u64>),
    /// Remove learners from the group.
    Remove(BTreeSet<u64>),
}

/// The reason why a membership step failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StepError {
    /// Nothing changed, because the leader or the configuration changed after the step was planned.
    #[error("the group's leader or members changed after this step was planned: {0}")]
    Overtaken(String),
    /// The group refused the step.
    #[error("{0}")]
    Refused(String),
    /// The step may have taken effect, or may still do so.
    #[error(
        "the membership change was interrupted, and may or may not have taken effect; \
         the leader checks and continues it, so no action is needed"
    )]
    Unknown,
}

impl Replica {
    /// Starts the log of a new group with its first `voters`, each a replica and its node. Every voter does this, so that
    /// any majority can elect a leader. Does nothing once the replica has a log or has voted.
    pub(crate) async fn found(&self, voters: impl Iterator<Item = (u64, u64)>) {
        let voters: BTreeMap<_, _> = voters.map(|(replica, node)| (replica, ReplicaNode { node })).collect_by_insert();
        if let Some(raft) = self.raft()
            && let Err(error) = raft.initialize(voters).await
        {
            tracing::debug!(replica = self.id, %error, "the group is already initialized");
        }
    }

    /// Returns the current configuration, if this replica leads.
    pub(crate) fn members(&self) -> Option<Members> {
        let raft = self.raft()?;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        let replication = metrics.replication.as_ref()?;
        let answered = metrics.heartbeat.as_ref()?;

        let last = metrics.last_log_index.unwrap_or(0);
        let within = self.ports.timing.longest_election();
        let is_reachable = |replica: &u64| {
            let sent = answered.get(replica).and_then(Option::as_ref);
            *replica == self.id || sent.is_some_and(|sent| sent.elapsed() < within)
        };
        let lacks = |matching: &Option<LogId>| matching.map_or(last + 1, |id| last.saturating_sub(id.index));

        Some(Members {
            at: stored.log_id().as_ref().map(position_of),
            is_committed: metrics.committed_membership_config.log_id() == stored.log_id(),
            is_joint: stored.get_joint_config().len() > 1,
            voters: stored.voter_ids().collect(),
            next_voters: stored.get_joint_config().last().cloned().unwrap_or_default(),
            nodes: stored.nodes().map(|(replica, host)| (*replica, *host)).collect_by_insert(),
            behind: replication
                .iter()
                .filter(|(replica, _)| is_reachable(replica))
                .map(|(replica, matching)| (*replica, lacks(matching)))
                .collect_by_insert(),
        })
    }

    /// Returns, by node, how many of the log's present entries each member lacks, if this replica leads. Entries that are in flight get
    /// [`LAG_WAIT_MS`] to arrive, so a member that keeps up has a lag of 0 under any load. A member that does not answer has `None`.
    pub(crate) async fn lags(&self) -> Option<BTreeMap<u64, Option<u64>>> {
        let end = self.log_end()?;
        let until = Instant::now() + Duration::from_millis(LAG_WAIT_MS);
        loop {
            let members = self.members()?;
            let newer = self.log_end()?.saturating_sub(end);
            let lag = |replica| members.behind.get(replica).map(|behind: &u64| behind.saturating_sub(newer));
            let lags: BTreeMap<_, _> =
                members.nodes.iter().map(|(replica, host)| (host.node, lag(replica))).collect_by_insert();
            if lags.values().flatten().all(|lag| *lag == 0) || Instant::now() >= until {
                return Some(lags);
            }
            sleep(Duration::from_millis(LAG_POLL_MS)).await;
        }
    }

    /// Performs one step and waits for its commit, if `leader` still leads and the configuration is still at
    /// `expected`.
    ///
    /// # Errors
    /// See [`StepError`].
    pub(crate) async fn change_members(
        &self,
        step: Step,
        leader: Leader,
        expected: Option<Position>,
    ) -> Result<(), StepError> {
        let raft = self.raft().ok_or_else(|| StepError::Overtaken("the replica is starting".to_owned()))?;
        let (change, retain) = match step {
            Step::AddLearners(nodes) => (ChangeMembers::AddNodes(nodes), true),
            Step::SetVoters(voters) => (ChangeMembers::ReplaceAllVoters(voters), true),
            Step::Remove(learners) => (ChangeMembers::RemoveNodes(learners), true),
        };
        let guards = [
            Precondition::CommittedLeaderId { committed_leader_id: leader_id(leader) },
            Precondition::LastMembershipLogId { last_membership_log_id: expected.map(log_id_of) },
        ];

        match raft.change_membership_if(change, retain, guards).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(error))) => {
                Err(StepError::Overtaken(error.to_string()))
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(error))) => {
                Err(StepError::Overtaken(error.to_string()))
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(StepError::Refused(error.to_string()))
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) | RaftError::Fatal(_)) => {
                Err(StepError::Unknown)
            }
        }
    }
}
