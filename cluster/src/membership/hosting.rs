//! Keeps a node's replicas in line with the roster: starts replicas that are placed here, destroys those that have left, and maintains the routes to
//! the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::level::Level;
use proffer_engine::profile::store::shard::ShardState;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::actors::root::Supervisor;
use crate::catalog::roster::{GroupRecord, Roster};
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::raft::groups::{Groups, RaftGroups};
use crate::routing::LeaderClient;
use crate::storage::identity::{Belonging, DiskIdentity, FIRST_REPLICAS};
use crate::storage::identity_store::NodeIdentityStore;
use crate::transport::Peers;
use crate::types::group::Group;
use crate::types::limits::{DELIVERY_MS, GENERATION_GRACE_MS, HANDOVER_RETRY_MS, HOSTING_RETRY_MS, HOSTING_ROUND_MS};
use crate::types::remedy;

/// Starts and destroys this node's replicas as the roster says.
pub(crate) struct Hosting {
    pub(crate) node: u64,
    pub(crate) identity_store: Arc<NodeIdentityStore>,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) supervisor: Supervisor,
    pub(crate) peers: Arc<Peers>,
    pub(crate) leader_client: LeaderClient,
    /// The highest feature level that this node supports.
    pub(crate) can: Level,
    /// The groups assigned to this node whose replicas could not be started.
    pub(crate) unstarted: BTreeSet<Group>,
}

impl Hosting {
    /// Follows changes of the roster until the task is dropped.
    pub(crate) async fn run(mut self, mut roster: watch::Receiver<Arc<Roster>>) {
        loop {
            let newest = Arc::clone(&roster.borrow_and_update());
            let patience = match self.follow(&newest).await {
                Ok(patience) => patience,
                Err(reason) => {
                    tracing::error!(
                        reason = remedy::or_default(&reason, remedy::REPORT_IF_REPEATED),
                        "could not start or remove the replicas that the cluster assigned to this node, and the node \
                         keeps trying"
                    );
                    HOSTING_RETRY_MS
                }
            };
            if let Ok(Err(_)) = tokio::time::timeout(Duration::from_millis(patience), roster.changed()).await {
                return;
            }
        }
    }

    /// Applies the roster to this node. Returns the delay in milliseconds until the next check, even without a change.
    async fn follow(&mut self, roster: &Roster) -> Result<u64, String> {
        let noted =
            self.identity_store.change(|identity| identity.notes.level = identity.notes.level.max(roster.level()));
        noted.await.map_err(|error| error.to_string())?;

        let identity = self.identity_store.identity().await;
        if !self.groups.holds(Group::Meta) && !self.replace(&identity).await? {
            return Ok(HOSTING_RETRY_MS);
        }
        if !roster.knows_start(identity.disk_id, identity.boots) {
            // It may be older than what this node has done already: what it places here may have been, and have been destroyed; and
            // where it says that others are, they may not be any more.
            return Ok(HOSTING_ROUND_MS);
        }

        self.keep_links(roster).await?;
        let recovered = self.begin_generations(roster).await;
        let mut patience = HOSTING_ROUND_MS;
        if roster.able(self.node) != self.can {
            let ask = MetaRequest::Able { disk: identity.disk_id, level: self.can };
            if let Err(error) =
                self.leader_client.call(Group::Meta, &ask, Instant::now() + Duration::from_millis(DELIVERY_MS)).await
            {
                tracing::debug!(
                    %error,
                    "could not report this node's feature level; \
                     the node retries automatically, so no action is needed unless this persists"
                );
            }
            patience = HOSTING_RETRY_MS;
        }

        for (group, replica) in self.groups.assigned() {
            if roster.has_left(replica) {
                self.leave(group, replica).await?;
            }
        }

        let belonging = self.identity_store.identity().await.cluster;
        let (leaving, left) = belonging.map(|belonging| (belonging.leaving, belonging.left)).unwrap_or_default();
        // What was given up and is a member still may be all that is left of its group.
        for replica in leaving.into_iter().filter(|replica| roster.has_left(*replica)) {
            self.groups.destroy(replica).await?;
            self.change_belonging(|belonging| {
                belonging.leaving.remove(&replica);
            })
            .await?;
        }

        for group in std::mem::take(&mut self.unstarted) {
            self.begin(group).await?;
        }
        let assigned = self.groups.assigned();
        for (replica, group) in roster.replicas_of(self.node) {
            let is_new = !assigned.contains_key(&group) && left.get(&group).is_none_or(|newest| *newest < replica);
            // Without what the survivor left it would begin empty, and call that the state of the group.
            let is_founder = roster.recovery(group).is_some_and(|recovery| recovery.founder == replica);
            if is_new && !is_founder {
                self.take_in(group, replica).await?;
            }
        }

        self.note_alone(roster).await?;
        if self.found_groups(roster).await {
            patience = HANDOVER_RETRY_MS;
        }
        if roster.given_up(self.node, &left).next().is_some() && !self.replace(&identity).await? {
            return recovered.map(|()| HOSTING_RETRY_MS);
        }
        recovered.map(|()| patience)
    }

    /// Requests replacements for the replicas that were given up. A new meta replica starts at once, because the node
    /// learns of the others through it. Returns false if no answer has arrived yet.
    async fn replace(&mut self, identity: &DiskIdentity) -> Result<bool, String> {
        let left = identity.cluster.as_ref().map(|belonging| belonging.left.clone()).unwrap_or_default();
        let newest = left.get(&Group::Meta).copied();
        let ask = MetaRequest::Replace { disk: identity.disk_id, given_up: left };
        match self.leader_client.call(Group::Meta, &ask, Instant::now() + Duration::from_millis(DELIVERY_MS)).await {
            Ok(MetaAnswer::Enrolled { replica, .. }) => {
                if !self.groups.holds(Group::Meta) && newest.is_none_or(|newest| newest < replica) {
                    self.take_in(Group::Meta, replica).await?;
                }
                Ok(true)
            }
            Ok(MetaAnswer::Barred(reason)) => {
                Err(format!("the cluster refused to replace this node's discarded replicas: {reason}"))
            }
            Ok(_) => Err("the catalog's leader sent an unexpected answer to a request for new replicas; \
                          report this as a bug"
                .to_owned()),
            Err(error) => {
                tracing::debug!(
                    %error,
                    "could not report this node's removed replicas; \
                     the node retries automatically, so no action is needed unless this persists"
                );
                Ok(false)
            }
        }
    }

    /// Starts the logs of the shards that scaling has added. Returns true if a replica here is not ready for that yet.
    async fn found_groups(&self, roster: &Roster) -> bool {
        let mut is_waiting = false;
        for (group, id) in self.groups.assigned() {
            let is_new = |record: &&GroupRecord| record.at.is_none() && record.now.voters.contains(&id);
            let Some(record) = roster.group(group).filter(is_new) else { continue };
            if id <= FIRST_REPLICAS || roster.recovery(group).is_some() {
                continue;
            }
            match self.groups.replica(group).filter(|replica| replica.survey_replica().is_some()) {
                Some(replica) => {
                    replica.found(record.now.voters.iter().filter_map(|id| Some((*id, roster.node_of(*id)?)))).await
                }
                None => is_waiting = true,
            }
        }
        is_waiting
    }

    /// Records on disk which groups have their only voter here, so that a later start never discards those replicas.
    async fn note_alone(&self, roster: &Roster) -> Result<(), String> {
        let is_alone = |(group, replica): &(Group, u64)| {
            roster.group(*group).is_some_and(|record| record.now.voters.iter().eq([replica]))
        };
        let alone: BTreeSet<Group> =
            self.groups.assigned().into_iter().filter(is_alone).map(|(group, _)| group).collect();
        let noted = self.identity_store.change(|identity| identity.notes.alone = alone).await;
        noted.map_err(|error| error.to_string())
    }

    /// Completes the forced recovery of shards whose surviving replica is on this node (docs/adr/0012). The old replica
    /// stays intact until the identity file names the new one, which is complete by then.
    async fn begin_generations(&mut self, roster: &Roster) -> Result<(), String> {
        for (group, recovery) in roster.recoveries() {
            let (Group::Shard(shard), survivor, heir) = (group, recovery.of.survivor, recovery.founder) else {
                continue;
            };
            let held = self
                .identity_store
                .identity()
                .await
                .cluster
                .and_then(|belonging| belonging.assigned.get(&group).copied());
            if roster.node_of(heir) != Some(self.node) || held != Some(survivor) {
                continue;
            }

            tracing::warn!(
                %group,
                survivor,
                heir,
                by = recovery.of.by,
                "force-recovering a shard from this node's replica, as an operator requested; \
                 check the result with `proffer cluster shards`"
            );
            self.groups.unassign(group).await;
            self.supervisor.unhost(group).await;
            self.unstarted.remove(&group);

            let catalog = self
                .supervisor
                .catalog()
                .await
                .ok_or("this node's replica of the catalog is restarting; no action is needed")?;
            if catalog.roster().recovery(group) != Some(recovery) {
                // What is applied here was read from the disk anew, and is older than what was heard before.
                return Err(format!(
                    "this node's catalog has not caught up with the forced recovery of {group} yet; no action is \
                     needed"
                ));
            }

            let spent_by = catalog.log_time().max(recovery.at).plus_ms(GENERATION_GRACE_MS);
            let amend_state = |state: &mut ShardState| {
                let fence = catalog.fence();
                let expected = catalog.shard_map().expected_of(shard);
                state.force_recover(&expected, recovery.of.generation, (catalog.ledger(), shard), fence, spent_by);
            };
            self.groups.force_recover_shard(shard, (survivor, heir), recovery.term_floor(), amend_state).await?;

            self.change_belonging(|belonging| {
                belonging.retire(group, survivor);
                belonging.assigned.insert(group, heir);
            })
            .await?;
            self.groups.assign(group, heir);
            self.begin(group).await?;
        }
        Ok(())
    }

    /// Updates the addresses of the other nodes, and stores them on disk for the next start.
    async fn keep_links(&self, roster: &Roster) -> Result<(), String> {
        let others = roster.nodes().filter(|(node, _)| *node != self.node);
        let addresses: BTreeMap<u64, String> = others
            .filter(|(_, record)| !record.info.peer_address.is_empty())
            // One that was started elsewhere since has said so itself.
            .filter(|(node, record)| self.leader_client.directory.heard_boots(*node) <= record.info.boots)
            .map(|(node, record)| (node, record.info.peer_address.clone()))
            .collect_by_insert();
        for (node, address) in &addresses {
            self.peers.set_route(*node, address);
        }
        for (node, _) in roster.removed() {
            self.peers.forget(node);
        }
        self.change_belonging(|belonging| {
            belonging.peers.retain(|node, _| roster.node(*node).is_some());
            belonging.peers.extend(addresses);
        })
        .await
    }

    /// Removes a replica that has left its group. The removal is made durable first, so that its remains never run
    /// again.
    async fn leave(&mut self, group: Group, replica: u64) -> Result<(), String> {
        tracing::info!(%group, replica, "removing a replica from this node");
        self.change_belonging(|belonging| belonging.retire(group, replica)).await?;
        self.unstarted.remove(&group);
        self.groups.unassign(group).await;
        self.supervisor.unhost(group).await;
        Ok(())
    }

    async fn take_in(&mut self, group: Group, replica: u64) -> Result<(), String> {
        tracing::info!(%group, replica, "starting a replica on this node");
        self.change_belonging(|belonging| {
            belonging.assigned.insert(group, replica);
        })
        .await?;
        self.groups.assign(group, replica);
        self.begin(group).await
    }

    async fn begin(&mut self, group: Group) -> Result<(), String> {
        let recovered = self.supervisor.host(group, &*self.groups).await;
        recovered.map_err(|error| {
            self.unstarted.insert(group);
            error.to_string()
        })
    }

    async fn change_belonging(&self, change: impl FnOnce(&mut Belonging)) -> Result<(), String> {
        self.identity_store.change_belonging(change).await.map_err(|error| error.to_string())
    }
}
