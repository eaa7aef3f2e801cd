//! A cluster is examined while it works, and when a part of it is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_engine::catalog::Op;
use tokio::time::Instant;

use super::cluster::{Cluster, put};
use super::world::*;
use crate::maintenance::doctor::Comparison;

fn later() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

#[tokio::test(start_paused = true)]
async fn replicas_are_compared_while_calls_go_on_and_a_node_that_is_gone_is_told_of() {
    let mut cluster = Cluster::of("examined", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    let changed = change(cluster.node(1), offer("one", 50, vec![global_cap(60)])).await;
    for node in &cluster.nodes {
        node.wait_for_revision(changed.revision, soon()).await.unwrap();
    }
    let working = async {
        for number in 0..40 {
            cluster.at(1 + number % 3, number, async |node| put(node, number, 40.0).await).await.unwrap();
            cluster.at(1 + number % 3, number, async |node| decide(node, number).await).await.unwrap();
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
    assert!(findings.contains(&format!("n{gone} does not answer")), "{findings:?}");
    assert!(!findings.iter().any(|finding| finding.contains("something else")), "{findings:?}");
}
