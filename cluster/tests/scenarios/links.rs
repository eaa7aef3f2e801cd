//! One link is cut and every node lives: what two nodes cannot say to each other goes through the third.

use std::time::Duration;

use proffer_engine::catalog::Op;
use proffer_engine::value::Value;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, address, age, put};
use super::fixture::*;
use crate::client::handle::Handle;
use crate::requests::{Call, LeaderLocation};
use crate::types::error::Error;

/// The nodes of a cluster of three by what they are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parts {
    /// Leads the catalog.
    pub(super) leader: usize,
    /// Leads a shard, that of this customer.
    pub(super) far: usize,
    pub(super) customer: usize,
    /// Hears both.
    pub(super) between: usize,
}

impl Cluster {
    /// As [`Cluster::parts`], once each node leads one shard and all nodes know it.
    pub(super) async fn parts_at_rest(&self) -> Parts {
        let leads_one = |node: &Handle| node.local().shards.iter().filter(|inbox| inbox.is_up()).count() == 1;
        let spread = timeout(Duration::from_secs(60), async {
            while !self.nodes.iter().all(leads_one) {
                sleep(Duration::from_millis(50)).await;
            }
        });
        spread.await.expect("leaderships are spread");
        sleep(Duration::from_millis(500)).await;
        self.parts().await
    }

    /// Waits until leaderships are spread: a node that does not lead the catalog leads a shard.
    async fn parts(&self) -> Parts {
        let spread = timeout(Duration::from_secs(60), async {
            loop {
                let leader = self.catalog_leader().await;
                let far = 1 + leader % 3;
                let led =
                    (0..40).find(|number| self.node(far).place(&tenant(), &customer(*number)) == LeaderLocation::Here);
                if let Some(customer) = led {
                    let between = (1..=3).find(|node| ![leader, far].contains(node)).unwrap();
                    return Parts { leader, far, customer, between };
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
        spread.await.expect("it comes to lead a shard")
    }
}

async fn proposes(cluster: &Cluster, entry: usize, number: usize) -> Result<bool, Error> {
    let decided = cluster.at(entry, async |node| decide(node, number).await).await;
    decided.map(|decided| !decided.decision.propositions.is_empty())
}

#[tokio::test(start_paused = true)]
async fn a_link_that_is_cut_between_two_leaders_costs_no_call_no_unit_and_no_exclusion() {
    let cluster = Cluster::of("one-link", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    change(cluster.node(1), offer("one", 50, vec![global_cap(3)])).await;
    let revision = cluster.node(1).revision();
    for node in &cluster.nodes {
        node.wait_for_revision(&tenant(), revision, soon()).await.unwrap();
    }
    let parts = cluster.parts().await;
    cluster.network.cut(&address(parts.leader), &address(parts.far));
    // Longer than anybody believes what was said before.
    sleep(Duration::from_secs(3)).await;
    for number in 0..12 {
        for entry in 1..=3 {
            let started = Instant::now();
            let value = (number * 3 + entry) as f64;
            cluster.at(entry, async |node| put(node, number, value).await).await.unwrap();
            let seen = cluster.at(entry, async |node| age(node, number).await).await.unwrap();
            assert_eq!(seen, Some(Value::Number(value)));
            assert!(started.elapsed() < Duration::from_millis(500), "node {entry}: {:?}, {parts:?}", started.elapsed());
        }
    }
    let started = Instant::now();
    let mut sold = 0;
    while sold < 3 {
        // At the shard whose leader has no way to the catalog's, and at all others.
        for number in [parts.customer].into_iter().chain(100..110) {
            sold += usize::from(proposes(&cluster, 1 + number % 3, number).await.unwrap());
        }
        assert!(started.elapsed() < Duration::from_secs(10), "the last unit is not sold: {sold}");
        sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(sold, 3);
    change(cluster.node(1), update("one", object([("caps", Value::list([]))]))).await;
    for entry in [parts.leader, parts.far, parts.between] {
        let started = Instant::now();
        change(cluster.node(entry), update("one", object([("emergencyExcluded", Value::Bool(true))]))).await;
        // A lease without it has to run out, and a node that cannot follow waits a little for what it was told is in force.
        assert!(
            started.elapsed() < Duration::from_millis(3_000),
            "through {entry}: {:?}, {parts:?}",
            started.elapsed()
        );
        for number in 0..12 {
            for node in &cluster.nodes {
                let decided = decide(node, number).await;
                assert!(!decided.is_ok_and(|decided| !decided.decision.propositions.is_empty()), "{parts:?}");
            }
        }
        let changed = update("one", object([("emergencyExcluded", Value::Bool(false))]));
        change(cluster.node(parts.leader), changed).await;
    }
    // What cannot follow the catalog leads no more, and everybody is answered by who can.
    sleep(Duration::from_secs(5)).await;
    assert_ne!(cluster.node(parts.far).place(&tenant(), &customer(parts.customer)), LeaderLocation::Here, "{parts:?}");
    for number in 0..12 {
        // The far node has no lease, so it admits no client.
        for entry in [parts.leader, parts.between] {
            let started = Instant::now();
            assert_eq!(proposes(&cluster, entry, number).await, Ok(true), "customer {number} at {entry}, {parts:?}");
            assert!(started.elapsed() < Duration::from_millis(500), "node {entry}: {:?}", started.elapsed());
        }
    }
    cluster.network.heal(&address(parts.leader), &address(parts.far));
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.node(parts.far).revision(), cluster.node(parts.leader).revision());
}

#[tokio::test(start_paused = true)]
async fn a_call_goes_through_a_third_node_once_and_to_nobody_who_is_gone() {
    let cluster = Cluster::of("relay", 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    let Parts { leader, far, customer: number, between } = cluster.parts_at_rest().await;
    let there = LeaderLocation::At(cluster.node(far).report().node);
    let place = || cluster.node(between).place(&tenant(), &customer(number));
    cluster.network.cut(&address(between), &address(far));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(place(), there);
    put(cluster.node(between), number, 7.0).await.unwrap();
    assert_eq!(age(cluster.node(far), number).await, Ok(Some(Value::Number(7.0))), "through the node that hears both");
    cluster.network.cut(&address(leader), &address(far));
    sleep(Duration::from_millis(10)).await;
    assert_eq!(place(), there);
    let decided = decide_once(cluster.node(between), number, Call::until(soon())).await;
    assert!(matches!(decided, Err(Error::NotLed { .. })), "the relay neither waits nor asks another");
    sleep(Duration::from_millis(700)).await;
    assert_ne!(place(), there, "nobody hears it any more");
}
