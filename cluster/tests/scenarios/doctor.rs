//! A cluster is examined while it works, and when a part of it is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_engine::budget::escrow::{EscrowAccount, EscrowReport};
use proffer_engine::catalog::Op;
use proffer_engine::keys::ShardId;
use proffer_engine::time::Timestamp;
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, put};
use super::fixture::*;
use crate::catalog::state::MetaState;
use crate::maintenance::doctor::Comparison;
use crate::types::group::Group;
use crate::types::invariants::Invariant;

fn later() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[tokio::test(start_paused = true)]
async fn replicas_are_compared_while_calls_go_on_and_a_node_that_is_gone_is_told_of() {
    let mut cluster = Cluster::of("examined", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    let changed = change(cluster.node(1), offer("one", 50, vec![global_cap(60)])).await;
    for node in &cluster.nodes {
        node.wait_for_revision(&tenant(), changed.revision, soon()).await.unwrap();
    }
    let working = async {
        for number in 0..40 {
            cluster.at(1 + number % 3, async |node| put(node, number, 40.0).await).await.unwrap();
            cluster.at(1 + number % 3, async |node| decide(node, number).await).await.unwrap();
        }
    };
    let (diagnosis, ()) = tokio::join!(cluster.node(2).diagnose(later()), working);
    assert_eq!(diagnosis.findings(), [""; 0], "{diagnosis:#?}");
    assert_eq!((diagnosis.nodes.len(), diagnosis.groups.len()), (3, 4));
    let hashes = |comparison: &Comparison| -> BTreeSet<u128> {
        let all = comparison.hashes.values().map(|hash| hash.expect("every replica was compared"));
        assert_eq!(all.len(), 3, "{comparison:?}");
        all.collect()
    };
    let second = cluster.node(3).diagnose(later()).await;
    assert_eq!(second.findings(), [""; 0], "{second:#?}");
    for (before, after) in diagnosis.groups.iter().zip(&second.groups).skip(1) {
        assert_eq!((before.group, hashes(before).len(), hashes(after).len()), (after.group, 1, 1));
        assert_ne!(hashes(before), hashes(after), "they were compared by what they hold");
    }

    let gone = cluster.node(3).report().node;
    cluster.crash(3, false).await;
    let findings = cluster.node(1).diagnose(later()).await.findings();
    assert!(
        findings.contains(&format!("n{gone} does not answer; check that the node is running and reachable")),
        "{findings:?}"
    );
    assert!(!findings.iter().any(|finding| finding.contains("differs from the other replicas")), "{findings:?}");
}

#[tokio::test(start_paused = true)]
async fn units_that_were_never_granted_are_found_and_leave_the_pool() {
    let cluster = Cluster::of("audited", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    change(cluster.node(1), offer("one", 50, vec![global_cap(600)])).await;
    let leader = cluster.node(cluster.catalog_leader().await);
    let meta =
        async || MetaState::decode_chunks(leader.examine(Group::Meta).await.unwrap().pieces.into_iter()).unwrap();
    let before = meta().await;
    let (id, pool) = before.ledger().accounts().map(|(id, account)| (id, account.pool())).next().unwrap();
    let sound = EscrowAccount::open(&before.message(id, ShardId(1)).unwrap(), Timestamp(0)).report(id, Timestamp(0));
    let surplus = EscrowReport { granted_seen: sound.granted_seen + 7, free: sound.free + 7, ..sound };
    leader.local().meta.report(ShardId(1), 0, vec![surplus]);

    sleep(Duration::from_millis(100)).await;
    let audited = meta().await.ledger().account(id).unwrap().clone();
    assert_eq!((audited.pool(), audited.grant_size(3, Timestamp(0))), (pool - 7, 0));
    let findings = cluster.node(2).diagnose(later()).await.findings();
    let found = "the ledger invariant is violated in shard 1: the shard has budget units that the ledger never granted";
    assert_eq!(findings.iter().map(|finding| finding.contains(found)).collect::<Vec<_>>(), [true; 3], "{findings:?}");
    assert!(cluster.nodes.iter().all(|node| node.violations().count(Invariant::Ledger) == 1));

    sleep(Duration::from_secs(3)).await;
    assert!(meta().await.ledger().account(id).unwrap().grant_size(3, Timestamp(0)) > 0, "all shards have reported");
}
