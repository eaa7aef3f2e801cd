//! Which nodes a load balancer calls, and when a rollout may go on (docs/adr/0075).

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::catalog::Op;
use proffer_engine::keys::ShardId;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, address, put};
use super::fixture::*;
use crate::catalog::planner;
use crate::catalog::view::InForce;
use crate::client::handle::Handle;
use crate::ports::memory_disk::MemoryDisk;

/// Waits until a condition holds for a node.
async fn until(node: &Handle, holds: impl Fn(&Handle) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holds(node) {
        assert!(Instant::now() < deadline, "{:?}\n{:#?}", node.status(), node.report());
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until no replica or leadership has to move, and all nodes are ready.
async fn settle(cluster: &Cluster) {
    let is_settled = |node: &Handle| {
        let leader = |group| node.inner.leader_client.leader(group).map(|(leader, _)| leader);
        node.status().ready && planner::pending(&node.roster(), leader).is_empty()
    };
    for node in &cluster.nodes {
        until(node, is_settled).await;
    }
}

#[tokio::test(start_paused = true)]
async fn with_two_of_five_nodes_killed_the_others_take_traffic_and_serve_the_shards_that_have_a_leader() {
    let mut cluster = Cluster::sharded("two-of-five", 5, 5).await;
    settle(&cluster).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;

    // Kill two voters of one shard. The catalog's leader stays, so that no lease lapses.
    let groups = cluster.node(1).report().groups;
    let voters = |shard: ShardId| groups.iter().find(|group| group.shard == Some(shard)).unwrap().voters.clone();
    let catalog_leader = cluster.node(cluster.catalog_leader().await).node();
    let killed: Vec<u64> = voters(ShardId(0)).into_iter().filter(|node| *node != catalog_leader).take(2).collect();
    let mut survivors = Vec::new();
    for number in 1..=5 {
        if killed.contains(&cluster.node(number).node()) {
            cluster.crash(number, true).await;
        } else {
            survivors.push(number);
        }
    }

    for _ in 0..50 {
        sleep(Duration::from_millis(100)).await;
        for &number in &survivors {
            let status = cluster.node(number).status();
            assert!(status.takes_traffic, "{status:?}");
        }
    }

    let has_majority = |shard: &ShardId| !killed.iter().all(|node| voters(*shard).contains(node));
    let led: Vec<ShardId> = (0..5).map(ShardId).filter(has_majority).collect();
    assert!(!led.is_empty(), "{groups:#?}");
    for &number in &survivors {
        let node = cluster.node(number);
        until(node, |node| node.status().reasons.iter().any(|reason| reason.starts_with("no leader for shard 0;")))
            .await;
        let status = node.status();
        assert!(status.takes_traffic && !status.ready, "{status:?}");
        for &shard in &led {
            let id = (0..1_000).find(|id| node.shard_number(&tenant(), &customer(*id)) == shard).unwrap();
            cluster.at(number, async |node| put(node, id, 40.0).await).await.unwrap();
        }
    }

    // A node that restarts during the outage returns to the load balancer too.
    cluster.crash(survivors[2], true).await;
    cluster.revive(survivors[2]).await;
    until(cluster.node(survivors[2]), |node| node.status().takes_traffic).await;
}

#[tokio::test(start_paused = true)]
async fn a_replacement_takes_no_traffic_while_the_lost_node_has_a_vote() {
    let mut cluster = Cluster::of("replacement", 3).await;
    settle(&cluster).await;
    let lost = cluster.node(3).node();
    cluster.crash(3, true).await;
    cluster.disks[2] = Arc::new(MemoryDisk::new());

    let replacement = cluster.start(3, address(3)).await;
    until(&replacement, |node| node.status().takes_traffic).await;

    let groups = cluster.node(cluster.catalog_leader().await).report().groups;
    assert!(groups.iter().all(|group| !group.voters.contains(&lost)), "{groups:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_catalog_that_stops_compiling_is_reported_and_the_node_still_takes_traffic() {
    let cluster = Cluster::of("broken-catalog", 1).await;
    let node = cluster.node(1);
    change(node, command(Op::CreateTenant)).await;
    settle(&cluster).await;

    let views = &node.local().views;
    let broken = [(tenant(), views.newest(&tenant()).unwrap())].into();
    views.swap(InForce { revision: views.revision(), broken, ..InForce::default() }).unwrap();

    let status = node.status();
    assert!(status.takes_traffic && !status.ready, "{status:?}");
    assert!(status.reasons[0].contains("acme"), "{status:?}");
}
