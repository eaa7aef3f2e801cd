//! The health check of a cluster: finds problems that no call or single node reveals (docs/adr/0039).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use proffer_engine::budget::holdings::{Grants, Unseen};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::ShardId;
use tokio::time::{Instant, sleep_until};

use crate::client::handle::Handle;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::requests::{ClusterReport, GroupReport};
use crate::routing::message::Condition;
use crate::routing::{PeerAnswer, ToLeader, ToNode};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{CLOCK_OFF_MS, COMPARE_MS, COMPARED_AT_ONCE, CONDITION_MS, DISK_LOW_BYTES, STRANDED_MS};
use crate::types::task::join_all;

/// The observations of a health check. [`Diagnosis::findings`] lists the problems in them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// The condition of each node; `None` for a node that did not answer.
    pub nodes: BTreeMap<u64, Option<Condition>>,
    /// The result of comparing the replicas of each Raft group.
    pub groups: Vec<Comparison>,
    /// The units of global caps that no decision can use, by shard; `None` if the catalog's leader did not answer.
    pub stranded: Option<Vec<Stranded>>,
    /// A warning for each paced offer whose scores differ so much between flows that one flow rarely gets the offer.
    pub unlike_flows: Vec<String>,
}

/// A comparison of a group's replicas: the hashes of their states at the same log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The group that is compared.
    pub group: Group,
    /// The log index at which the replicas were compared; `None` if no entry could be written.
    pub index: Option<u64>,
    /// The hash of each node's replica state; `None` for a node that did not answer in time.
    pub hashes: BTreeMap<u64, Option<u128>>,
}

/// The part of global caps that was granted to one shard but that no decision can use. It is measured in actions: the
/// number of counted events, such as impressions, that the units would pay for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stranded {
    /// The shard that the units were granted to.
    pub shard: ShardId,
    /// The number of counted events, such as impressions, that the stranded units would pay for.
    pub actions: u64,
    /// True if the shard holds the units but has no leader; false if the ledger's grant has not reached the shard.
    pub is_unled: bool,
}

impl Comparison {
    /// Returns the nodes whose state differs from the majority's, or all nodes if no state has a majority.
    pub fn deviating(&self) -> BTreeSet<u64> {
        let known: BTreeMap<u64, u128> =
            self.hashes.iter().filter_map(|(node, hash)| Some((*node, (*hash)?))).collect_by_insert();
        let holders = |hash: &u128| known.values().filter(|other| *other == hash).count();
        known.iter().filter(|(_, hash)| holders(hash) * 2 <= known.len()).map(|(node, _)| *node).collect()
    }
}

impl Diagnosis {
    /// Returns the problems found, one sentence each.
    pub fn findings(&self) -> Vec<String> {
        let mut findings = Vec::new();
        for (node, condition) in &self.nodes {
            let Some(condition) = condition else {
                findings.push(format!("n{node} does not answer; check that the node is running and reachable"));
                continue;
            };
            findings.extend(condition.trouble.iter().map(|trouble| format!("n{node}: {trouble}")));
            if let Some(ahead) = condition.clock_ahead_ms.filter(|ahead| ahead.abs() > CLOCK_OFF_MS) {
                let offset = ahead.unsigned_abs();
                let direction = if ahead < 0 { "behind" } else { "ahead of" };
                findings.push(format!(
                    "the clock of n{node} is {offset} ms {direction} cluster time; fix its time synchronization"
                ));
            }
            if let Some(free) = condition.free_bytes.filter(|free| *free < DISK_LOW_BYTES) {
                findings.push(format!(
                    "the disk of n{node} has {} MiB left; enlarge the volume, or free space outside the data directory",
                    free >> 20
                ));
            }
        }

        for comparison in &self.groups {
            let group = comparison.group.in_words();
            let Comparison { index, hashes, .. } = comparison;
            let Some(index) = index else {
                findings.push(format!(
                    "{group} cannot be written; start the nodes that `proffer cluster status` shows as down, and free \
                     space on those with a full disk"
                ));
                continue;
            };

            let deviating = comparison.deviating().into_iter();
            findings.extend(deviating.map(|node| {
                format!(
                    "n{node} differs from the other replicas of {group} after entry {index}; start that node on an \
                     empty data directory with --join or --nodes, and report this as a bug"
                )
            }));
            // A node that answers nothing is named once.
            let silent = hashes.iter().filter(|(node, hash)| hash.is_none() && self.nodes.get(node) != Some(&None));
            findings.extend(silent.map(|(node, _)| {
                format!("n{node} did not reach entry {index} of {group} in time; run `proffer cluster doctor` again")
            }));
        }

        findings.extend(self.unlike_flows.iter().cloned());
        let Some(stranded) = &self.stranded else {
            findings.push(
                "global caps were not checked, because the catalog's leader does not answer; \
                 check that a majority of the nodes is up"
                    .to_owned(),
            );
            return findings;
        };
        findings.extend(stranded.iter().map(|Stranded { shard, actions, is_unled }| {
            let group = Group::Shard(*shard).in_words();
            match is_unled {
                true => format!(
                    "{actions} actions of global caps are stranded in {group}, which has no leader; \
                     start its stopped nodes to make them usable again"
                ),
                false => format!(
                    "{actions} actions of global caps were granted to {group} but have not arrived; \
                     check its leader's load and network, and report this if it persists"
                ),
            }
        }));
        findings
    }
}

impl Handle {
    /// Checks every node's condition, compares the replicas of every group, and looks for stranded units. Costs as much
    /// as a snapshot of every replica. Never fails: anything that cannot be checked is reported as a finding.
    pub async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        let started = Instant::now();
        let report = self.report();
        let before = self.grants(deadline).await;

        let nodes = report.nodes.iter().map(|node| async move {
            let deadline = deadline.min(started + Duration::from_millis(CONDITION_MS));
            let answer = self.inner.leader_client.call_node(node.node, ToNode::Condition, deadline).await;
            let condition = match answer {
                Ok(PeerAnswer::Condition(condition)) => Some(condition),
                Ok(_) | Err(_) => None,
            };
            (node.node, condition)
        });
        let nodes: BTreeMap<u64, Option<Condition>> = join_all(nodes).await.into_iter().collect_by_insert();

        let compared: Vec<_> = report.groups.iter().map(|group| self.compare(group, &nodes, deadline)).collect();
        let groups = stream::iter(compared).buffered(COMPARED_AT_ONCE).collect().await;
        let unlike_flows = self.unlike_flows(deadline).await;

        sleep_until(started + Duration::from_millis(STRANDED_MS)).await;
        let stranded =
            before.zip(self.grants(deadline).await).map(|(before, after)| stranded(&report, &before, &after));
        Diagnosis { nodes, groups, stranded, unlike_flows }
    }

    async fn grants(&self, deadline: Instant) -> Option<Grants> {
        let deadline = deadline.min(Instant::now() + Duration::from_millis(CONDITION_MS));
        match self.inner.leader_client.call(Group::Meta, &MetaRequest::Grants, deadline).await {
            Ok(MetaAnswer::Grants(grants)) => Some(grants),
            Ok(_) | Err(_) => None,
        }
    }

    async fn compare(
        &self,
        report: &GroupReport,
        nodes: &BTreeMap<u64, Option<Condition>>,
        deadline: Instant,
    ) -> Comparison {
        let leader_client = &self.inner.leader_client;
        let group = report.shard.map_or(Group::Meta, Group::Shard);
        let deadline = deadline.min(Instant::now() + Duration::from_millis(COMPARE_MS));
        let mark = match leader_client.call(group, &ToLeader::Mark, deadline).await {
            Ok(PeerAnswer::Marked(mark)) => mark,
            Ok(_) | Err(_) => return Comparison { group, index: None, hashes: BTreeMap::new() },
        };

        let members = report.voters.iter().chain(&report.learners).copied().collect::<BTreeSet<u64>>();
        let hashes = members.into_iter().map(|node| async move {
            let answers = nodes.get(&node).is_some_and(Option::is_some);
            let hash = match answers {
                true => leader_client.call_node(node, ToNode::Hash { group, mark }, deadline).await,
                false => Err(Error::Expired),
            };
            let hash = match hash {
                Ok(PeerAnswer::Hash(hash)) => Some(hash),
                Ok(_) | Err(_) => None,
            };
            (node, hash)
        });

        Comparison { group, index: Some(mark.index), hashes: join_all(hashes).await.into_iter().collect_by_insert() }
    }
}

/// Returns the stranded units: the grants that their shard had not confirmed in either reading of the ledger (`before`
/// and `after`), and the units held by shards without a leader.
fn stranded(report: &ClusterReport, before: &Grants, after: &Grants) -> Vec<Stranded> {
    let unled: BTreeSet<ShardId> =
        report.groups.iter().filter(|group| group.leader.is_none()).filter_map(|group| group.shard).collect();
    let leaderless = after.with.iter().filter(|(shard, actions)| unled.contains(*shard) && **actions > 0);
    let mut found: Vec<_> =
        leaderless.map(|(shard, actions)| Stranded { shard: *shard, actions: *actions, is_unled: true }).collect();

    let mut under_way: BTreeMap<ShardId, u64> = BTreeMap::new();
    let is_old = |grant: &&Unseen| {
        let same = |earlier: &Unseen| {
            (earlier.account, earlier.shard, earlier.granted) == (grant.account, grant.shard, grant.granted)
        };
        !unled.contains(&grant.shard) && before.unseen.iter().any(same)
    };
    for grant in after.unseen.iter().filter(is_old) {
        *under_way.entry(grant.shard).or_default() += grant.actions;
    }

    found.extend(under_way.into_iter().map(|(shard, actions)| Stranded { shard, actions, is_unled: false }));
    found
}

#[cfg(test)]
mod tests {
    use proffer_engine::budget::message::AccountId;
    use proffer_engine::keys::CapKey;

    use super::*;

    const WELL: Condition = Condition { clock_ahead_ms: Some(-3), free_bytes: None, trouble: Vec::new() };
    const GROUP: Group = Group::Shard(ShardId(3));

    fn compared(hashes: &[Option<u128>]) -> Comparison {
        Comparison { group: GROUP, index: Some(9), hashes: (1..).zip(hashes.iter().copied()).collect() }
    }

    #[test]
    fn whoever_holds_something_else_than_most_is_told_apart() {
        for (hashes, deviating) in [
            (&[Some(7), Some(7), Some(7)][..], &[][..]),
            (&[Some(7), Some(8), Some(7)], &[2]),
            (&[Some(7), Some(8), None], &[1, 2]),
            (&[Some(7), None, None], &[]),
            (&[Some(7), Some(8), Some(9)], &[1, 2, 3]),
        ] {
            assert_eq!(compared(hashes).deviating(), deviating.iter().copied().collect(), "{hashes:?}");
        }
    }

    #[test]
    fn a_cluster_that_is_well_has_no_findings_and_each_ill_one() {
        let nodes = BTreeMap::from([(1, Some(WELL)), (2, Some(WELL)), (3, Some(WELL))]);
        let well = Diagnosis {
            nodes,
            groups: vec![compared(&[Some(7); 3])],
            stranded: Some(Vec::new()),
            unlike_flows: Vec::new(),
        };
        assert_eq!(well.findings(), [""; 0]);
        let mut ill = well;
        let trouble = vec!["the disk is full".to_owned()];
        ill.nodes.insert(1, Some(Condition { clock_ahead_ms: Some(-1_001), free_bytes: Some(5 << 20), trouble }));
        ill.nodes.insert(4, None);
        ill.groups = vec![
            compared(&[Some(7), Some(8), Some(7)]),
            Comparison { hashes: [(2, None), (4, None)].into(), ..compared(&[]) },
            Comparison { group: Group::Meta, index: None, hashes: BTreeMap::new() },
        ];
        ill.groups[1].group = Group::Shard(ShardId(5));
        let stranded = |is_unled| Stranded { shard: ShardId(3), actions: 12, is_unled };
        ill.stranded = Some(vec![stranded(true), stranded(false)]);
        assert_eq!(
            ill.findings(),
            [
                "n1: the disk is full",
                "the clock of n1 is 1001 ms behind cluster time; fix its time synchronization",
                "the disk of n1 has 5 MiB left; enlarge the volume, or free space outside the data directory",
                "n4 does not answer; check that the node is running and reachable",
                "n2 differs from the other replicas of shard 3 after entry 9; start that node on an empty data \
                 directory with --join or --nodes, and report this as a bug",
                "n2 did not reach entry 9 of shard 5 in time; run `proffer cluster doctor` again",
                "the catalog cannot be written; start the nodes that `proffer cluster status` shows as down, and free \
                 space on those with a full disk",
                "12 actions of global caps are stranded in shard 3, which has no leader; \
                 start its stopped nodes to make them usable again",
                "12 actions of global caps were granted to shard 3 but have not arrived; \
                 check its leader's load and network, and report this if it persists",
            ]
        );
    }

    #[test]
    fn units_are_stranded_if_they_were_on_their_way_before_or_nobody_leads_where_they_are() {
        let group = |shard, leader| GroupReport {
            shard: Some(ShardId(shard)),
            leader,
            term: 1,
            slots: 1,
            voters: Vec::new(),
            learners: Vec::new(),
            renewing: Vec::new(),
            target: None,
            recovery: None,
        };
        let groups = vec![group(0, Some(1)), group(1, None)];
        let report = ClusterReport { cluster: 1, node: 1, meta_leader: None, nodes: Vec::new(), groups };
        let unseen = |cap, shard, granted| Unseen {
            account: AccountId { tenant: 1, cap: CapKey(cap), ordinal: 0 },
            shard: ShardId(shard),
            granted,
            actions: 10,
        };
        let before =
            Grants { with: BTreeMap::new(), unseen: vec![unseen(1, 0, 10), unseen(2, 0, 10), unseen(1, 1, 10)] };
        let with = BTreeMap::from([(ShardId(0), 40), (ShardId(1), 15)]);
        let after = Grants { with, unseen: vec![unseen(1, 0, 10), unseen(2, 0, 20), unseen(1, 1, 10)] };
        assert_eq!(
            stranded(&report, &before, &after),
            [
                Stranded { shard: ShardId(1), actions: 15, is_unled: true },
                Stranded { shard: ShardId(0), actions: 10, is_unled: false }
            ]
        );
    }
}
