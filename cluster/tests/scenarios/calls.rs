//! Calls about a customer at a node that does not lead the shard: catalogs that differ, relays, and the tenant's activity.

use std::time::Duration;

use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::profile::command::decision::RemovalReason;
use proffer_engine::value::Value;
use tokio::time::sleep;

use super::cluster::{Cluster, address};
use super::fixture::*;
use super::links::Parts;
use crate::requests::{Call, Decided};
use crate::routing::{CallResult, PeerAnswer};
use crate::types::error::Error;

/// Starts three nodes with one offer. `far` leads the customer's shard, `leader` the catalog, and `between` neither.
pub(super) async fn open(name: &'static str) -> (Cluster, Parts) {
    let cluster = Cluster::of(name, 3).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    change(cluster.node(1), offer("one", 50, vec![profile_cap(9)])).await;
    let parts = cluster.parts_at_rest().await;
    (cluster, parts)
}

/// Returns the ids and priorities of the offers that a decision shows, as its view has them.
pub(super) fn shown(decided: &Decided) -> Vec<(&str, u8)> {
    let ranked = decided.decision.propositions.iter().zip(1..);
    let shown = ranked.filter(|(_, rank)| !decided.excluded.contains_key(rank));
    let offers = shown.map(|(chosen, _)| decided.view.catalog.offers().get(chosen.offer).expect("the view has it"));
    offers.map(|offer| (offer.id.as_str(), offer.body.priority.0)).collect()
}

pub(super) fn priority(priority: f64) -> Value {
    object([("priority", Value::Number(priority))])
}

#[tokio::test(start_paused = true)]
async fn leader_waits_for_the_catalog_of_the_asked_node() {
    let (cluster, Parts { leader, far, customer, between }) = open("leader-lags").await;
    cluster.network.slow(&address(leader), &address(far), Duration::from_millis(40));
    let revision = change(cluster.node(between), offer("two", 90, Vec::new())).await.revision;
    assert!(cluster.node(far).revision() < revision);
    assert_eq!(shown(&decide(cluster.node(between), customer).await.unwrap()), [("two", 90)]);
}

#[tokio::test(start_paused = true)]
async fn asked_node_waits_for_the_catalog_of_the_decision() {
    let (cluster, Parts { leader, far, customer, between }) = open("asker-lags").await;
    cluster.network.slow(&address(leader), &address(between), Duration::from_millis(40));
    let revision = change(cluster.node(far), offer("two", 90, Vec::new())).await.revision;
    assert!(cluster.node(between).revision() < revision);
    assert_eq!(shown(&decide(cluster.node(between), customer).await.unwrap()), [("two", 90)]);
}

#[tokio::test(start_paused = true)]
async fn asked_node_waits_for_no_change_that_the_decision_does_not_show() {
    let (cluster, Parts { leader, far, customer, between }) = open("asker-goes-on").await;
    cluster.network.slow(&address(leader), &address(between), Duration::from_millis(40));
    let revision = change(cluster.node(far), offer("two", 10, Vec::new())).await.revision;
    assert_eq!(shown(&decide(cluster.node(between), customer).await.unwrap()), [("one", 50)]);
    assert!(cluster.node(between).revision() < revision);
}

#[tokio::test(start_paused = true)]
async fn decision_is_rendered_with_its_offer_as_it_was() {
    let (_, node) = super::node::with_tenant("rendered", 1).await;
    change(&node, offer("one", 50, Vec::new())).await;
    let before = node.tenant(&tenant()).unwrap();
    let revision = change(&node, update("one", priority(60.0))).await.revision;
    let decided = decide(&node, 1).await.unwrap().with_view(revision);
    let rendered = async || decided.clone().with_view(node.view_of(&decided, &before, soon()).await.unwrap());

    let unrelated = change(&node, offer("two", 10, Vec::new())).await.revision;
    assert_eq!(rendered().await.view.revision, unrelated, "nothing is rebuilt");
    change(&node, update("one", priority(70.0))).await;
    assert_eq!(shown(&rendered().await), [("one", 60)]);
    let delete = Op::Delete { kind: EntityKind::Offer, id: "one".to_owned(), force: true, has_history: false };
    change(&node, command(delete)).await;
    assert_eq!(shown(&rendered().await), [("one", 60)]);
}

#[tokio::test(start_paused = true)]
async fn offer_excluded_while_its_decision_travels_is_not_shown() {
    let (cluster, Parts { leader, far, customer: number, between }) = open("overtaken").await;
    cluster.network.slow(&address(far), &address(between), Duration::from_millis(60));
    let exclude = |is_excluded| update("one", object([("emergencyExcluded", Value::Bool(is_excluded))]));
    for (call, replays) in [(Call::until as fn(_) -> _, false), (|_| keyed(5), true)] {
        let (decided, _) = tokio::join!(cluster.node(between).decide(request(customer(number)), call(soon())), async {
            sleep(Duration::from_millis(10)).await;
            change(cluster.node(leader), exclude(true)).await
        });
        let decided = decided.unwrap();
        assert_eq!((shown(&decided), decided.duplicate), (Vec::new(), replays));
        change(cluster.node(between), exclude(false)).await;
    }
    let meter = &cluster.node(far).local().shards
        [usize::from(cluster.node(far).shard_number(&tenant(), &customer(number)).0)]
    .meter;
    assert_eq!(meter.regular.get(), 2, "the leader proposed it both times");
}

#[tokio::test(start_paused = true)]
async fn leader_counts_a_peers_call_as_activity_of_its_tenant() {
    let (cluster, Parts { far, customer, between, .. }) = open("noticed").await;
    let activity = cluster.node(far).activity();
    let number = cluster.node(far).tenant(&tenant()).unwrap().number;
    assert!(!activity.is_active());
    decide(cluster.node(between), customer).await.unwrap();
    assert!(activity.is_contended(number + 1) && !activity.is_contended(number));
}

#[tokio::test(start_paused = true)]
async fn result_that_withdraws_a_rank_it_lacks_is_refused() {
    let (_, node) = super::node::with_tenant("ranks", 1).await;
    change(&node, offer("one", 50, Vec::new())).await;
    let decided = decide(&node, 1).await.unwrap().with_view(node.revision());
    for (rank, expected) in [(0, Some(Error::Unknown)), (1, None), (2, Some(Error::Unknown))] {
        let decided = Decided { excluded: [(rank, RemovalReason::Status)].into(), ..decided.clone() };
        assert_eq!(CallResult::try_from(PeerAnswer::Decided(Box::new(decided))).err(), expected, "rank {rank}");
    }
}
