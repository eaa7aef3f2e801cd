//! Gives groups the members that the roster intends (docs/adr/0012). Each group's leader makes one step at a time, and
//! a step applies only to the configuration that it was planned for.
//!
//! `step` chooses the next step without side effects. `drive` performs the steps for one replica while it leads.

mod drive;
mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::actors::root::Supervisor;
use crate::catalog::roster::{Configured, Roster};
use crate::inbox::meta_request::MetaRequest;
use crate::raft::groups::RaftGroups;
use crate::routing::LeaderClient;
use crate::types::group::Group;
use crate::types::limits::{DELIVERY_MS, FILLING_MAX, RECONCILE_MS, SETTLED_MS};
use crate::types::task;
pub(crate) use drive::{Context, OwnStart, run};
pub use step::{CaughtUp, NextAction, next_step};

/// Keeps the membership of each Raft group that this node leads in line with the roster, with one reconciliation loop
/// per group.
pub(crate) struct Reconcile {
    pub(crate) own: OwnStart,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) roster: watch::Receiver<Arc<Roster>>,
    pub(crate) leader_client: LeaderClient,
    pub(crate) supervisor: Supervisor,
}

/// The task of one replica's loop. Dropping this value stops the task.
struct Driving(JoinHandle<()>);

impl Drop for Driving {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Reconcile {
    /// Starts a task for each Raft group that this node leads, which moves the group toward the membership that the
    /// roster assigns. Never returns; dropping the future stops all of these tasks.
    pub(crate) async fn run(self) {
        let settled: Arc<Mutex<BTreeSet<u64>>> = Arc::default();
        let context = self.context(&settled);
        let mut driven: BTreeMap<Group, Driving> = BTreeMap::new();
        let mut heard: BTreeMap<u64, Instant> = BTreeMap::new();
        loop {
            *settled.lock().expect("no holder panics") = self.find_steady_nodes(&mut heard);
            driven.retain(|_, driving| !driving.0.is_finished());
            for group in self.groups.led().into_keys() {
                if let Some(replica) = self.groups.replica(group) {
                    driven.entry(group).or_insert_with(|| Driving(task::spawn(run(replica, group, context.clone()))));
                }
            }
            tokio::time::sleep(Duration::from_millis(RECONCILE_MS)).await;
        }
    }

    fn context(&self, settled: &Arc<Mutex<BTreeSet<u64>>>) -> Context {
        let leader_client = self.leader_client.clone();
        let supervisor = self.supervisor.clone();
        let settled = Arc::clone(settled);
        Context {
            own: self.own,
            roster: self.roster.clone(),
            report: Arc::new(move |report| drop(task::spawn(tell(leader_client.clone(), report)))),
            is_fit: Arc::new(move |node| settled.lock().expect("no holder panics").contains(&node)),
            is_stuck: Arc::new(move |group| supervisor.restart(group)),
            bulk: Arc::new(Semaphore::new(FILLING_MAX)),
        }
    }

    /// Returns the nodes that have been reachable and willing to lead, without interruption, for a minimum time.
    fn find_steady_nodes(&self, heard: &mut BTreeMap<u64, Instant>) -> BTreeSet<u64> {
        let directory = &self.leader_client.directory;
        let now: BTreeSet<u64> = directory.nodes().into_iter().filter(|node| directory.can_lead(*node)).collect();
        heard.retain(|node, _| now.contains(node));
        for node in now {
            heard.entry(node).or_insert_with(Instant::now);
        }
        let patience = Duration::from_millis(SETTLED_MS);
        heard.iter().filter(|(_, since)| since.elapsed() >= patience).map(|(node, _)| *node).collect()
    }
}

/// Reports a group's membership to the meta leader. A failure is only logged, because the group's loop repeats the
/// report until the roster reflects it.
async fn tell(leader_client: LeaderClient, report: Configured) {
    let deadline = Instant::now() + Duration::from_millis(DELIVERY_MS);
    if let Err(error) = leader_client.call(Group::Meta, &MetaRequest::Configured(report), deadline).await {
        tracing::debug!(
            %error,
            "could not report a group's membership; \
             the node retries automatically, so no action is needed unless this persists"
        );
    }
}
