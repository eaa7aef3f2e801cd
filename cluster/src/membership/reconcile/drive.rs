//! The reconciliation loop of one replica, which performs membership steps while the replica leads.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::profile::command::{Leader, Position};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;

use super::step::{CaughtUp, NextAction, next_step};
use crate::catalog::roster::{Configured, Roster};
use crate::raft::{HandOver, Replica, Step};
use crate::types::group::Group;
use crate::types::limits::{
    CATCH_UP_MS_MAX, HAND_OVER_RETRY_MS, HAND_OVER_TRIES, RECONCILE_IDLE_MS, RECONCILE_MS, REPORT_AGAIN_MS,
};

/// Identifies this run of the node's process, by the id of its disk and the number of times that the node has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnStart {
    pub(crate) disk: u128,
    pub(crate) boots: u64,
}

/// The resources of the node that the membership reconciliation loop needs.
#[derive(Clone)]
pub(crate) struct Context {
    /// Identifies this run of the node. A roster that does not record this run yet may be stale, so the loop does not
    /// act on it.
    pub(crate) own: OwnStart,
    /// The roster as applied on this node.
    pub(crate) roster: watch::Receiver<Arc<Roster>>,
    /// Sends the group's configuration to the meta leader. A lost report is sent again.
    pub(crate) report: Arc<dyn Fn(Configured) + Send + Sync>,
    /// Returns true if a node is healthy enough to lead, as far as this node knows.
    pub(crate) is_fit: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    /// Called when the replica is stuck in a leadership transfer and must be restarted.
    pub(crate) is_stuck: Arc<dyn Fn(Group) + Send + Sync>,
    /// Limits the number of this node's groups that bring new replicas up to date at a time.
    pub(crate) bulk: Arc<Semaphore>,
}

/// Changes a Raft group's membership, step by step, to the one that the roster assigns, while this replica leads the
/// group. Returns when the replica stops, or is stuck in a leadership transfer.
pub(crate) async fn run(replica: Arc<Replica>, group: Group, mut context: Context) {
    let mut leads = replica.leads();
    let weak = Arc::downgrade(&replica);
    drop(replica);

    let mut drive = Drive { group, caught_up: CaughtUp::default(), filling: None, reported: None };
    loop {
        let Some(replica) = weak.upgrade().filter(|replica| !replica.is_over()) else { return };
        let leader = *leads.borrow_and_update();
        let roster = Arc::clone(&context.roster.borrow_and_update());
        let pause = match leader {
            Some(leader) if roster.knows_start(context.own.disk, context.own.boots) => {
                match drive.reconcile_once(&replica, leader, &roster, &context).await {
                    Ok(pause) => pause,
                    Err(Stuck) => {
                        (context.is_stuck)(group);
                        return;
                    }
                }
            }
            Some(_) | None => {
                drive.filling = None;
                RECONCILE_IDLE_MS
            }
        };

        drop(replica);
        tokio::select! {
            biased;
            changed = leads.changed() => if changed.is_err() { return },
            changed = context.roster.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(Duration::from_millis(pause)) => {}
        }
    }
}

struct Stuck;

/// The state that one loop keeps between its rounds.
struct Drive {
    group: Group,
    caught_up: CaughtUp,
    /// The permit from [`Context::bulk`] that the group holds while it brings new replicas up to date, and the time
    /// when it was acquired.
    filling: Option<(OwnedSemaphorePermit, Instant)>,
    /// The last membership report sent to the meta leader: its log position, its `targets`, and the time of sending.
    reported: Option<(Position, u64, Instant)>,
}

impl Drive {
    /// Checks the group once and performs the next step. Returns the delay until the next check, in milliseconds.
    async fn reconcile_once(
        &mut self,
        replica: &Replica,
        leader: Leader,
        roster: &Roster,
        context: &Context,
    ) -> Result<u64, Stuck> {
        let Some(members) = replica.members() else { return Ok(RECONCILE_MS) };
        self.caught_up.observe(&members);

        let patience = Duration::from_millis(CATCH_UP_MS_MAX);
        let doing = next_step(leader.replica, self.group, &members, roster, &self.caught_up, &*context.is_fit);
        if doing != NextAction::Wait || self.filling.as_ref().is_some_and(|(_, since)| since.elapsed() > patience) {
            // They have it, or somebody else shall have a turn.
            self.filling = None;
        }

        match doing {
            NextAction::Nothing => Ok(RECONCILE_IDLE_MS),
            NextAction::Wait => Ok(RECONCILE_MS),
            NextAction::Step(step) => {
                // Without its replica of the meta group a node does not hear of any other: that one waits for nobody.
                if let Step::AddLearners(_) = step
                    && self.group != Group::Meta
                {
                    let Ok(permit) = Arc::clone(&context.bulk).try_acquire_owned() else { return Ok(RECONCILE_MS) };
                    self.filling = Some((permit, Instant::now()));
                }

                tracing::info!(group = %self.group, ?step, "changing the group's membership");
                match replica.change_members(step, leader, members.at).await {
                    Ok(()) => Ok(0),
                    Err(error) => {
                        tracing::debug!(
                            group = %self.group,
                            %error,
                            "could not change the group's membership; \
                             the node retries automatically, so no action is needed unless this persists"
                        );
                        Ok(RECONCILE_MS)
                    }
                }
            }
            NextAction::HandOver(to) => hand_over(replica, self.group, to).await,
            NextAction::Report(report) => {
                let is_reported = self.reported.is_some_and(|(at, targets, when)| {
                    (at, targets) == (report.at, report.targets)
                        && when.elapsed() < Duration::from_millis(REPORT_AGAIN_MS)
                });
                if !is_reported {
                    self.reported = Some((report.at, report.targets, Instant::now()));
                    (context.report)(report);
                }
                Ok(RECONCILE_MS)
            }
        }
    }
}

/// Transfers leadership to `to`. It retries for a while, because under load the target is rarely fully caught up.
async fn hand_over(replica: &Replica, group: Group, to: u64) -> Result<u64, Stuck> {
    for _ in 0..HAND_OVER_TRIES {
        match replica.hand_over(to).await {
            Ok(()) => {
                tracing::info!(%group, to, "transferred the leadership to another replica");
                return Ok(RECONCILE_MS);
            }
            Err(HandOver::NotLeading) => return Ok(RECONCILE_MS),
            Err(HandOver::Behind) => tokio::time::sleep(Duration::from_millis(HAND_OVER_RETRY_MS)).await,
            Err(HandOver::Stuck) => {
                tracing::warn!(
                    %group,
                    to,
                    "a leadership transfer did not finish; the node restarts its replica automatically, so act only \
                     if this repeats: check the nodes' load and network"
                );
                return Err(Stuck);
            }
        }
    }
    Ok(RECONCILE_IDLE_MS)
}
