//! Operator queries and operations on the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::ShardId;
use tokio::time::Instant;

use crate::catalog::roster::{Members, Roster};
use crate::client::handle::Handle;
use crate::inbox::meta_request::MetaRequest;
use crate::requests::{ClusterReport, GroupReport, NodeReport, Operation, Progress, RecoveryReport};
use crate::routing::{PeerAnswer, ToLeader, ToRecover};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::PROGRESS_MS;
use crate::types::task::join_all;

impl Handle {
    /// Returns the id of this node.
    pub fn node(&self) -> u64 {
        self.inner.leader_client.directory.own()
    }

    /// Returns this node's copy of the roster, which lists the cluster's nodes and replicas.
    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.local().roster.borrow())
    }

    /// Returns the nodes, groups and leaders, as far as this node knows them. O(nodes × groups).
    pub fn report(&self) -> ClusterReport {
        let inner = &self.inner;
        let roster = self.roster();
        let directory = &inner.leader_client.directory;
        let own = directory.own();
        let leads = directory.counts();
        let peers = inner.leader_client.peers.load_full();

        let nodes = roster.nodes().map(|(node, record)| NodeReport {
            node,
            peer_address: record.info.peer_address.clone(),
            http_address: record.info.http_address.clone(),
            zone: record.info.zone.clone(),
            standing: record.standing,
            is_up: node == own || peers.as_ref().is_some_and(|peers| peers.is_up(node)),
            can_write: directory.can_write(node),
            leads: leads.get(&node).copied().unwrap_or(0),
            replicas: roster.replicas_of(node).count(),
            feature_level: roster.able(node).max(roster.level()).0,
        });

        let slots = self.local().shard_map().counts();
        let groups = roster.groups().map(|(group, record)| {
            let leader = inner.leader_client.leader(group);
            let old: BTreeSet<u64> = record.now.voters.difference(&record.meant().voters).copied().collect();
            let kept = roster.nodes_of(&record.meant().voters);
            GroupReport {
                shard: match group {
                    Group::Meta => None,
                    Group::Shard(shard) => Some(shard),
                },
                leader: leader.map(|(node, _)| node),
                term: leader.map_or(0, |(_, term)| term),
                slots: match group {
                    Group::Meta => 0,
                    Group::Shard(shard) => slots.get(usize::from(shard.0)).copied().unwrap_or(0),
                },
                voters: roster.nodes_of(&record.now.voters).into_iter().collect(),
                learners: roster.nodes_of(&record.now.learners).into_iter().collect(),
                renewing: roster.nodes_of(&old).intersection(&kept).copied().collect(),
                target: record.target.as_ref().map(|target| by_node(&roster, target)),
                recovery: roster.recovery(group).map(|recovery| RecoveryReport {
                    generation: recovery.of.generation,
                    by: recovery.of.by.clone(),
                    at: recovery.at,
                }),
            }
        });

        ClusterReport {
            cluster: inner.founding.cluster_id(),
            node: own,
            meta_leader: directory.leader(Group::Meta).map(|(node, _)| node),
            nodes: nodes.collect(),
            groups: groups.collect(),
        }
    }

    /// Asks the leader of each group for the progress of its replicas. A group whose leader does not answer in time is left out.
    pub async fn progress(&self) -> BTreeMap<Group, Progress> {
        let ask = |group: Group| async move {
            let deadline = Instant::now() + Duration::from_millis(PROGRESS_MS);
            let answer = self.inner.leader_client.call(group, &ToLeader::Progress, deadline).await;
            if let Ok(PeerAnswer::Progress(progress)) = answer { Some((group, progress)) } else { None }
        };
        // The meta group goes first: a move that it calls finished has added its replicas before their lag is read.
        let meta = ask(Group::Meta).await;
        let shards: Vec<_> = self.local().shard_map().all().map(|shard| ask(Group::Shard(shard))).collect();
        join_all(shards).await.into_iter().chain([meta]).flatten().collect_by_insert()
    }

    /// Performs an operator's request. Returns a description of the effect, or the reason for a refusal. Long
    /// operations continue in the background; [`Handle::report`] shows their progress.
    ///
    /// # Errors
    /// The operation was not performed, or its outcome is unknown.
    pub async fn operate(&self, operation: Operation, deadline: Instant) -> Result<Result<String, String>, Error> {
        if let Operation::Remove { node, reduce_redundancy } = operation
            && self.roster().node(node).is_some()
        {
            self.prepare_log_for_removal(node, !reduce_redundancy, deadline).await?;
        }
        self.inner.leader_client.call(Group::Meta, &MetaRequest::Operate(operation), deadline).await?.into_verdict()
    }

    /// Recovers a shard that permanently lost its majority, from its most up-to-date surviving replica. Data that only the lost replicas had is lost.
    /// Without `accept_loss` nothing is done, and the refusal describes the possible loss. `by` is the requester, for the record.
    ///
    /// # Errors
    /// The recovery was not performed, or its outcome is unknown; [`Error::NotLed`] if the catalog has no majority
    /// either.
    pub async fn recover(
        &self,
        shard: ShardId,
        accept_loss: bool,
        by: String,
        deadline: Instant,
    ) -> Result<Result<String, String>, Error> {
        self.inner.leader_client.recover(ToRecover { shard, accept_loss, by }, deadline).await?.into_verdict()
    }

    /// Transfers this node's leaderships to up-to-date replicas, where there are any. The node keeps answering calls.
    pub async fn step_down(&self) {
        if let Some(step_down) = &self.inner.step_down {
            step_down.everything().await;
        }
    }
}

fn by_node(roster: &Roster, members: &Members) -> (Vec<u64>, Vec<u64>) {
    let nodes = |replicas| roster.nodes_of(replicas).into_iter().collect();
    (nodes(&members.voters), nodes(&members.learners))
}
