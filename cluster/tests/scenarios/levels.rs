//! Releases that differ in what they can: none does with an entry what another does not.

use std::sync::Arc;
use std::time::Duration;

use proffer_engine::catalog::Op;
use proffer_engine::level::Level;
use proffer_engine::value::Value;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, address, age, put};
use super::fixture::*;
use crate::maintenance::backup::{ArchiveError, check};
use crate::maintenance::force_recover::begin_alone;
use crate::ports::testing::RecordedFatal;
use crate::storage::identity;
use crate::storage::log::GroupId;
use crate::storage::snapshots::Snapshots;
use crate::types::group::Group;
use crate::types::limits::NODE_GONE_MS;

const NEWER: Level = Level(Level::NEWEST.0 + 1);
/// A leader raises the level after twice [`NODE_GONE_MS`]. The rest is room for its start and election.
const TIME_TO_RISE: Duration = Duration::from_millis(4 * NODE_GONE_MS);

impl Cluster {
    async fn at_level(&self, level: Level) {
        let reached = timeout(Duration::from_secs(30), async {
            while !self.nodes.iter().all(|node| node.roster().level() == level) {
                sleep(Duration::from_millis(50)).await;
            }
        });
        assert!(reached.await.is_ok(), "{:?}", self.nodes.iter().map(|node| node.roster().level()).collect::<Vec<_>>());
    }
}

#[tokio::test(start_paused = true)]
async fn the_level_is_raised_when_the_last_node_is_upgraded_and_no_older_one_is_let_in_again() {
    let mut cluster = Cluster::of("levels", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    cluster.config.level = NEWER;
    for number in 1..=3 {
        assert!(cluster.nodes.iter().all(|node| node.roster().level() == Level::NEWEST));
        cluster.crash(number, true).await;
        cluster.revive(number).await;
        cluster.at(number, async |node| put(node, 1, number as f64).await).await.unwrap();
        sleep(Duration::from_secs(3)).await;
    }
    cluster.at_level(NEWER).await;
    let seen = cluster.at(3, async |node| age(node, 1).await).await.unwrap();
    assert_eq!(seen, Some(Value::Number(3.0)));
    let mut backup = cluster.node(1).back_up().await.unwrap();
    let mut file = Vec::new();
    while let Some(bytes) = backup.next().await.unwrap() {
        file.extend(bytes);
    }
    assert!(matches!(check(&file[..]), Err(ArchiveError::Newer(level)) if level == NEWER));

    cluster.config.level = Level::NEWEST;
    cluster.crash(3, true).await;
    let refusal = cluster.begin(3, address(3)).await.unwrap_err().to_string();
    assert!(refusal.contains("feature level 2") && refusal.contains("upgrade it"), "{refusal}");
    let (ports, _) = ports(Arc::clone(&cluster.disks[2]) as _, 1);
    let refusal = begin_alone(ports, true, "test".to_owned()).await.unwrap_err().to_string();
    assert!(refusal.contains("feature level 2"), "{refusal}");

    // A crash can come before the node has noted the level.
    let mut unnoted = identity::peek(cluster.disk(3));
    unnoted.notes.level = Level::NEWEST;
    identity::remember(cluster.disk(3), &unnoted).unwrap();
    let older = cluster.begin(3, address(3)).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    assert!(!older.status().ready);
    let own = older.report().node;
    let is_out = |number: usize| cluster.node(number).report().nodes.iter().any(|node| node.node == own && !node.is_up);
    assert!(is_out(1) && is_out(2));
    older.shutdown().await;
    cluster.config.level = NEWER;
    cluster.revive(3).await;
    cluster.wait_for_placement(3).await;
}

#[tokio::test(start_paused = true)]
async fn the_level_does_not_rise_while_an_upgraded_node_is_down_for_its_rollback() {
    let mut cluster = Cluster::of("rollback", 3).await;
    cluster.config.level = NEWER;
    cluster.crash(3, true).await;
    cluster.revive(3).await;
    sleep(Duration::from_secs(3)).await;
    for number in [3, 1, 2] {
        cluster.crash(number, true).await;
    }
    for number in [1, 2] {
        cluster.nodes[number - 1] = cluster.begin(number, address(number)).await.unwrap();
    }
    sleep(TIME_TO_RISE).await;
    assert_eq!(cluster.node(1).roster().able_all(), NEWER);

    cluster.config.level = Level::NEWEST;
    cluster.revive(3).await;
    sleep(TIME_TO_RISE).await;
    assert!(cluster.nodes.iter().all(|node| node.status().ready && node.roster().level() == Level::NEWEST));
}

#[tokio::test(start_paused = true)]
async fn an_intact_snapshot_that_cannot_be_decoded_stops_the_start_and_costs_no_replica() {
    let mut cluster = Cluster::of("undecodable", 3).await;
    cluster.node(3).shutdown().await;
    let assigned = |cluster: &Cluster| identity::peek(cluster.disk(3)).cluster.unwrap().assigned;
    let before = assigned(&cluster);
    let snapshots = Snapshots::open(Arc::clone(&cluster.disks[2]) as _, Arc::new(RecordedFatal::default())).unwrap();
    let info = snapshots.load(GroupId(before[&Group::Meta])).unwrap().snapshot.unwrap().info;
    snapshots.remove_all(info.group).unwrap();
    snapshots.write(info.group, info.last_index, &info.meta, [vec![255, 2]]).unwrap();

    let refusal = cluster.begin(3, address(3)).await.unwrap_err().to_string();
    assert!(refusal.contains("a newer release wrote it"), "{refusal}");
    assert_eq!(assigned(&cluster), before);
}
