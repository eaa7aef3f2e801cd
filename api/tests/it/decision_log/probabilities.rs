//! A logged probability is the frequency with which ranking makes that choice.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::records;
use crate::node::{Node, in_batches};

fn customers() -> u32 {
    proffer_fuzz::soak(375)
}

/// Decides two of `offers` for many customers under a model. Returns the two records of each decision.
async fn decide_many(offers: Value, model: Value, mut score: Value) -> Vec<Value> {
    let node = Node::start().await;
    score["modelKey"] = json!("m");
    let nodes = json!([{"id": "a", "type": "inventory", "phase": 1, "position": 0, "config": {}},
        {"id": "b", "type": "score", "phase": 2, "position": 1, "config": score}]);
    let catalog = json!({"channels": [{"name": "web"}], "offers": offers, "algorithm-models": [model],
        "decision-flows": [{"key": "f", "name": "f", "draftConfig": {"version": 2, "nodes": nodes}}]});
    node.ok("POST", "/api/v1/import?publish", &catalog.to_string()).await;
    let decisions = (0..customers()).map(async |number| {
        let body = json!({"customerId": format!("c{number}"), "channel": "web", "limit": 2, "decisionFlowKey": "f"});
        node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
    });
    in_batches(decisions).await;
    records(&node, "proposition").await
}

/// Checks that each ranking has one logged probability, and occurs that often within four standard deviations.
fn assert_calibrated(records: &[Value], rankings_min: usize) {
    let mut rankings = BTreeMap::<_, Vec<f64>>::new();
    for pair in records.chunks(2) {
        let names = [0, 1].map(|rank| pair[rank]["offerName"].as_str().unwrap());
        rankings
            .entry(names)
            .or_default()
            .push(pair.iter().map(|pick| pick["probability"].as_f64().unwrap()).product());
    }
    assert!(rankings.len() >= rankings_min, "{:?}", rankings.keys());
    for (names, logged) in &rankings {
        let probability = logged[0];
        let expected = logged[0] * f64::from(customers());
        assert!(logged.iter().all(|other| (other - probability).abs() < 1e-9), "{names:?}");
        let deviation = (logged.len() as f64 - expected).abs();
        assert!(
            deviation <= 4.0 * (expected * (1.0 - probability)).sqrt() + 1.0,
            "{names:?}: {} of {expected}",
            logged.len()
        );
    }
    let total: f64 = rankings.values().map(|logged| logged[0]).sum();
    assert!((0.99..1.000_001).contains(&total), "the probabilities add up to {total}");
}

fn offers(priorities_and_splits: &[(u32, u32)]) -> Value {
    let offer = |(number, (priority, split))| json!({"name": format!("O{number}"), "status": "active", "priority": priority, "split": split});
    priorities_and_splits.iter().copied().enumerate().map(offer).collect()
}

fn greedy(epsilon: f64) -> Value {
    json!({"name": "m", "modelType": "epsilon_greedy", "config": {"epsilon": epsilon}})
}

#[tokio::test(start_paused = true)]
async fn ties_have_the_shares_of_their_splits() {
    assert_calibrated(
        &decide_many(
            offers(&[(90, 6), (90, 3), (90, 1), (10, 1)]),
            greedy(0.0),
            json!({"method": "priority_weighted"}),
        )
        .await,
        6,
    );
}

#[tokio::test(start_paused = true)]
async fn epsilon_greedy_mixes_the_greedy_ranking_with_an_explored_one() {
    let offers = offers(&[(90, 3), (90, 1), (60, 1), (30, 1)]);
    let formula = json!({"method": "formula", "formula": {"propensityWeight": 0.4, "emphasisWeight": 0.6}});
    for score in [json!({"method": "propensity"}), formula] {
        assert_calibrated(&decide_many(offers.clone(), greedy(0.5), score).await, 8);
    }
}

#[tokio::test(start_paused = true)]
async fn a_score_node_explores_whatever_its_model() {
    let offers = offers(&[(90, 3), (90, 1), (60, 1), (30, 1)]);
    for (model, method) in [(greedy(0.0), "priority_weighted"), (greedy(0.5), "propensity")] {
        assert_calibrated(&decide_many(offers.clone(), model, json!({"method": method, "epsilon": 0.4})).await, 12);
    }
}
