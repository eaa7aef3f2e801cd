//! The node's status, and the faults that take it out of a load balancer (docs/adr/0075).

use std::sync::atomic::{AtomicBool, Ordering};

use crate::catalog::roster::{NodeStanding, Roster};
use crate::client::handle::Handle;
use crate::requests::Status;
use crate::storage::identity::FOUNDER;
use crate::types::error::REMOVED;
use crate::types::group::Group;

/// The startup progress of this process. Neither flag is ever cleared.
#[derive(Default)]
pub(crate) struct Startup {
    /// True once [`Handle::wait_until_started`] has returned.
    is_over: AtomicBool,
    /// True once the started node has seen a leader for every group while every catalog compiled.
    is_proven: AtomicBool,
}

impl Handle {
    /// Returns the node's readiness, with the reasons if it cannot serve every call.
    pub fn status(&self) -> Status {
        let local = self.local();
        let roster = self.roster();
        let own = self.node();
        let unled = self.inner.unled();
        let broken = self.broken_catalogs();

        let mut reasons = Vec::new();
        if self.inner.closing.load(Ordering::Acquire) {
            reasons.push("shutting down; send requests to another node".to_owned());
        }
        reasons.extend(local.groups.trouble());
        if !local.lease_holder.is_held() {
            reasons.push(local.lease_holder.refusal().to_string());
        }
        reasons.extend(joining_faults(&roster, own));
        if roster.node(own).is_some_and(|record| record.standing == NodeStanding::Removing) {
            reasons.insert(0, "this node is being removed from the cluster; send requests to another node".to_owned());
        }

        let is_removed = local.lease_holder.is_removed() || roster.removed().any(|(node, _)| node == own);
        let has_own_fault = is_removed || !reasons.is_empty();
        let has_started_well = self.check_startup(&unled, &broken);

        reasons.extend(
            unled
                .into_iter()
                .map(|group| format!("no leader for {}; check that a majority of its nodes is up", group.in_words())),
        );
        reasons.extend(broken);
        if is_removed {
            // The other reasons follow from the removal, and would suggest a lost majority.
            reasons = vec![format!("this node {REMOVED}")];
        }

        let mut remarks = local.groups.remarks();
        remarks.extend(local.memory.trouble());
        Status {
            ready: reasons.is_empty(),
            takes_traffic: has_started_well && !has_own_fault,
            reasons,
            remarks,
            revision: local.views.revision(),
            shards: local.shard_map().shards(),
        }
    }

    /// Records that the node has started.
    pub(crate) fn finish_startup(&self) {
        self.inner.startup.is_over.store(true, Ordering::Release);
        self.check_startup(&self.inner.unled(), &self.broken_catalogs());
    }

    /// Returns false while the node starts, or has a fault that its start may have caused, so that a rollout waits.
    /// Remembers the first check that finds no fault: later faults are not due to the start.
    fn check_startup(&self, unled: &[Group], broken: &[String]) -> bool {
        let startup = &self.inner.startup;
        if !startup.is_over.load(Ordering::Acquire) {
            return false;
        }
        if unled.is_empty() && broken.is_empty() {
            startup.is_proven.store(true, Ordering::Release);
        }
        if startup.is_proven.load(Ordering::Acquire) {
            return true;
        }
        broken.is_empty() && unled.iter().all(|group| self.lacks_majority(*group))
    }

    /// Returns true if too few voters of a group are connected and able to write to elect a leader.
    fn lacks_majority(&self, group: Group) -> bool {
        let roster = self.roster();
        let Some(record) = roster.group(group) else { return false };
        let client = &self.inner.leader_client;
        let peers = client.peers.load_full();
        let is_up = |node: u64| node == self.node() || peers.as_ref().is_some_and(|peers| peers.is_up(node));
        let voters = roster.nodes_of(&record.now.voters);
        let live = voters.iter().filter(|node| is_up(**node) && client.directory.can_write(**node)).count();
        live <= voters.len() / 2
    }

    /// Returns a reason for each tenant whose newest catalog does not compile.
    fn broken_catalogs(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        for (tenant, catalog) in &self.local().views.load().broken {
            let revision = catalog.revision();
            reasons.push(format!(
                "the catalog of tenant {tenant} at revision {revision} cannot be compiled; \
                 undo the tenant's last change, and report this bug"
            ));
        }
        reasons
    }
}

/// Returns the reasons why the node `own` has not finished joining.
///
/// Until the votes of a replaced node have moved, stopping another node would cost a majority.
fn joining_faults(roster: &Roster, own: u64) -> Vec<String> {
    // One log entry admits a node and names its predecessor. The catalog can be current before that entry is applied.
    if own != FOUNDER && roster.node(own).is_none() {
        return vec!["this node has not loaded the cluster's membership yet; wait for it to catch up".to_owned()];
    }
    let has_votes = |node: u64| roster.groups().any(|(_, group)| roster.nodes_of(&group.now.voters).contains(&node));
    let replaced = roster.successions().filter(|(old, new)| *new == own && has_votes(*old));
    replaced
        .map(|(old, _)| {
            format!("this node is still taking over the replicas of n{old}; wait before you stop another node")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::roster::NodeInfo;

    fn at_same_address(disk: u128) -> NodeInfo {
        let peer_address = "host:1".to_owned();
        NodeInfo { disk, boots: 1, peer_address, http_address: "host:2".to_owned(), zone: String::new() }
    }

    #[test]
    fn a_replacement_is_not_ready_before_or_after_it_applies_its_admission() {
        let mut roster = Roster::default();
        roster.enroll(&at_same_address(1), 1, 1).unwrap();
        let before = roster.clone();
        let (own, _) = roster.enroll(&at_same_address(2), 1, 10).unwrap();

        assert_eq!(
            joining_faults(&Roster::default(), own),
            ["this node has not loaded the cluster's membership yet; wait for it to catch up"]
        );
        assert_eq!(
            joining_faults(&before, own),
            ["this node has not loaded the cluster's membership yet; wait for it to catch up"]
        );
        assert_eq!(
            joining_faults(&roster, own),
            ["this node is still taking over the replicas of n1; wait before you stop another node"]
        );
    }
}
