//! Hands this node's leaderships to healthier nodes when it may not decide, its catalog is behind, its clock is wrong, its disk is full,
//! or it is about to end (docs/adr/0013, docs/adr/0059).

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::keys::Revision;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::actors::root::Supervisor;
use crate::lease::LeaseHolder;
use crate::raft::groups::RaftGroups;
use crate::raft::{HandOver, Replica};
use crate::routing::directory::Directory;
use crate::types::group::Group;
use crate::types::limits::{
    FENCE_LACKING_MS, HAND_OVER_RETRY_MS, REVISION_LACKING_MS, STEP_DOWN_AFTER_MS, STEP_DOWN_MS_MAX, STEP_DOWN_POLL_MS,
};
use crate::types::task;

/// A catalog revision that this node knows of but has not applied, and the time since when. This happens when the node
/// is cut off from the catalog's leader and gets its lease through another node.
#[derive(Default)]
struct Lacking(Option<(Revision, Instant)>);

impl Lacking {
    /// Returns the revision that has been missing for at least `patience`.
    fn observe(&mut self, named: Revision, in_force: Revision, patience: Duration) -> Option<Revision> {
        let known = self.0.take().filter(|(lacked, _)| *lacked > in_force);
        self.0 = known.or_else(|| (named > in_force).then(|| (named, Instant::now())));
        self.0.filter(|(_, since)| since.elapsed() >= patience).map(|(lacked, _)| lacked)
    }
}

/// Transfers this node's leaderships to other nodes when this node cannot serve as leader.
#[derive(Clone)]
pub(crate) struct StepDown {
    pub(crate) lease_holder: Arc<LeaseHolder>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) groups: Arc<RaftGroups>,
    pub(crate) supervisor: Supervisor,
}

impl StepDown {
    /// Checks this node's health periodically, until the task is dropped.
    pub(crate) async fn run(self) {
        let mut fence = Lacking::default();
        let mut newest = Lacking::default();
        let mut transfers = JoinSet::new();
        let mut was_full = false;

        loop {
            tokio::time::sleep(Duration::from_millis(STEP_DOWN_POLL_MS)).await;
            let lost = self.lease_holder.lost_for();
            let (fenced, named, in_force) = self.lease_holder.named();
            let lacks = [(&mut fence, fenced, FENCE_LACKING_MS), (&mut newest, named, REVISION_LACKING_MS)].map(
                |(lacking, named, ms)| {
                    let lacked = lacking.observe(named, in_force, Duration::from_millis(ms));
                    // What nobody else has, nobody else is better for.
                    lacked.is_some_and(|revision| self.directory.is_in_force_elsewhere(revision))
                },
            );
            let is_unleased = lost.is_some_and(|lost| lost >= Duration::from_millis(STEP_DOWN_AFTER_MS));
            let is_unfit = is_unleased || lacks.contains(&true);
            self.directory.is_unfit(is_unfit);

            let is_full = !self.groups.can_write();
            match (std::mem::replace(&mut was_full, is_full), is_full) {
                (false, true) => tracing::error!(
                    "the disk is full, so this node cannot write; \
                     enlarge the volume, or free space outside the data directory"
                ),
                (true, false) => tracing::info!("the disk has space again"),
                (true, true) | (false, false) => {}
            }

            while transfers.try_join_next().is_some() {}
            for group in self.groups.led().into_keys() {
                let is_wrong = group == Group::Meta && self.lease_holder.clock().off_by().is_some();
                if is_unfit || is_wrong || is_full {
                    let node = self.clone();
                    task::spawn_in(&mut transfers, async move {
                        // When all nodes start together none has a lease yet, and none could lead better.
                        let has_heir = node.hand_over(group).await;
                        if (has_heir && is_unfit) || is_wrong {
                            let reason = if is_wrong {
                                "its clock differs from the majority's; fix its time synchronization"
                            } else if is_unleased {
                                "it has lost contact with the catalog's leader; check its network and load"
                            } else {
                                "its catalog lags behind the other nodes'; check its load if this repeats"
                            };
                            tracing::warn!(%group, "this node tries to give up a leadership, because {reason}");
                        }
                    });
                    // Transfers run one at a time, because many elections at once would add to an overload. On a full disk a transfer
                    // returns only when there is space, so none waits for another there.
                    if self.groups.can_write() {
                        let _ = timeout(Duration::from_millis(STEP_DOWN_MS_MAX), transfers.join_next()).await;
                    }
                }
            }
        }
    }

    /// Tries for a limited time to transfer all of this node's leaderships, before a shutdown.
    pub(crate) async fn everything(&self) {
        self.directory.take_leads(false);
        let until = Instant::now() + Duration::from_millis(STEP_DOWN_MS_MAX);
        while Instant::now() < until {
            let mut is_left = false;
            for group in self.groups.led().into_keys() {
                is_left |= timeout_at(until, self.hand_over(group)).await.unwrap_or(false);
            }
            if !is_left {
                return;
            }
            tokio::time::sleep(Duration::from_millis(HAND_OVER_RETRY_MS)).await;
        }
    }

    /// Transfers a group's leadership to a voter whose node accepts leaderships. Returns false if there is none.
    async fn hand_over(&self, group: Group) -> bool {
        let Some(replica) = self.groups.replica(group) else { return false };
        let Some(heir) = self.heir(&replica) else { return false };
        tracing::info!(%group, heir, "this node transfers its leadership");
        match replica.hand_over(heir).await {
            Ok(()) | Err(HandOver::NotLeading | HandOver::Behind) => {}
            Err(HandOver::Stuck) => self.supervisor.restart(group),
        }
        true
    }

    fn heir(&self, replica: &Replica) -> Option<u64> {
        let members = replica.members()?;
        let takes = |voter: &u64| {
            let node = members.nodes.get(voter).map(|host| host.node);
            *voter != replica.id() && node.is_some_and(|node| self.directory.can_lead(node))
        };
        let candidates = members.voters.iter().copied().filter(takes);
        if !self.groups.can_write() && 2 * candidates.clone().count() <= members.voters.len() {
            // This replica cannot record a vote. Without it no successor is elected, and the group would lose its reads too.
            return None;
        }
        candidates.min_by_key(|voter| members.behind.get(voter).copied().unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_revision_is_lacking_from_when_it_was_named_and_not_from_the_next_one() {
        let ms = Duration::from_millis;
        let mut lacking = Lacking::default();
        assert_eq!(lacking.observe(Revision(3), Revision(3), ms(500)), None);
        assert_eq!(lacking.observe(Revision(4), Revision(3), ms(500)), None);
        tokio::time::advance(ms(300)).await;
        assert_eq!(lacking.observe(Revision(5), Revision(3), ms(500)), None);
        tokio::time::advance(ms(200)).await;
        assert_eq!(lacking.observe(Revision(6), Revision(3), ms(500)), Some(Revision(4)));
        assert_eq!(lacking.observe(Revision(6), Revision(4), ms(500)), None, "it goes on, if always a little behind");
        tokio::time::advance(ms(499)).await;
        assert_eq!(lacking.observe(Revision(6), Revision(6), ms(500)), None);
    }
}
