//! The work budget of a decision.

use futures_util::future::join_all;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{ADMIN, assert_refused};
use crate::real_cases::{Shop, names};

const UNSEEN: &str = "!contains(attributes.seen, offer.name)";

/// Adds offers that rank below `A`.
async fn with_offers(shop: Shop, count: usize) -> Shop {
    let offers: Vec<_> =
        (0..count).map(|number| json!({"name": format!("w{number}"), "status": "active", "priority": 1})).collect();
    shop.import(json!({"offers": offers})).await;
    shop
}

fn seen(value: impl Into<Value>) -> Value {
    json!({"customerId": "ann", "attributes": {"seen": value.into()}})
}

fn words(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("w{number}")).collect()
}

#[tokio::test(start_paused = true)]
async fn lists_and_texts_of_a_request_are_bounded() {
    let shop = Shop::open().await;
    for value in [json!(words(1_001)), json!({"inner": [words(1_001)]}), json!("x".repeat(8_193))] {
        assert_refused(&shop.attempt(ADMIN, "POST", "recommend", seen(value)).await, 400, "/attributes/seen");
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_offers_are_looked_up_in_a_thousand_words_within_25_000_steps() {
    let shop = with_offers(Shop::open().await, 1_000).await;
    shop.post("guardrails", json!({"name": "Unseen", "expression": UNSEEN})).await;
    shop.set_quotas(json!({"decisionSteps": 25_000})).await;
    assert_eq!(names(&shop.post("recommend", seen(words(1_000))).await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn a_costly_rule_is_named_to_its_author_its_caller_and_in_a_metric() {
    let costly = vec![UNSEEN; 30].join(" && ");
    let request_only = vec!["size(attributes.seen) > 0"; 60].join(" && ");
    for (kind, body) in [
        ("guardrails", json!({"name": "Costly", "expression": costly})),
        ("guardrails", json!({"name": "Costly", "expression": costly, "mode": "soft"})),
        ("qualification-rules", json!({"name": "Costly", "ruleType": "expression", "config": {"expression": costly}})),
        (
            "qualification-rules",
            json!({"name": "Costly", "ruleType": "expression", "scope": "offer", "scopeId": "A", "config": {"expression": request_only}}),
        ),
    ] {
        let shop = with_offers(Shop::open().await, 10).await;
        shop.set_quotas(json!({"decisionSteps": 50_000})).await;
        let cheap =
            shop.post("guardrails", json!({"name": "Cheap", "expression": "attributes.seen != offer.name"})).await;
        assert_eq!(cheap["warnings"], Value::Null);
        let written = shop.post(kind, body).await;
        assert!(written["warnings"].to_string().contains("work budget"), "{written}");
        let before = shop.node.counted().await;
        for path in ["recommend", "simulate", "simulate?explain=true"] {
            assert_refused(&shop.attempt(ADMIN, "POST", path, seen("x".repeat(8_000))).await, 422, "Costly");
        }
        assert_eq!(shop.node.counted().await, before);
        let metrics = String::from_utf8(shop.node.call_as(Role::Operator, "GET", "/metrics", "").await.bytes).unwrap();
        assert!(metrics.contains(&format!(r#"exceeded_total{{tenant="default",rule={}}} 1"#, written["id"])));
        assert_eq!(shop.post("recommend", seen("x")).await["count"], 5);
    }
}

#[tokio::test(start_paused = true)]
async fn a_regular_expression_pays_for_its_size_times_the_text() {
    let shop = Shop::open().await;
    let config = json!({"conditions": [{"field": "attributes.seen", "operator": "regex", "value": "x{1,500}"}]});
    shop.flow(json!([{"id": "f", "type": "filter", "phase": 1, "position": 1, "config": config}]), json!({})).await;
    assert_refused(&shop.attempt(ADMIN, "POST", "recommend", seen("x".repeat(8_000))).await, 422, "Main");
    assert_eq!(names(&shop.post("recommend", seen("x")).await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn filters_of_metrics_have_a_budget_for_each_event() {
    let shop = Shop::open().await;
    let filters = json!({"conditions": [{"field": "properties.skus", "operator": "in", "value": words(1_000)}]});
    shop.post(
        "behavioral-metrics",
        json!({"name": "baskets", "aggregation": "count", "events": ["paid"], "filters": filters}),
    )
    .await;
    let event = |count| json!({"customerId": "ann", "type": "paid", "idempotencyKey": "1", "properties": {"skus": words(count)}});
    assert_refused(&shop.attempt(ADMIN, "POST", "events", event(1_000)).await, 422, "baskets");
    shop.post("events", event(20)).await;
}

#[tokio::test(start_paused = true)]
async fn long_decisions_that_race_outside_the_turn_keep_caps_exactly() {
    for scope in ["profile", "global"] {
        let shop = with_offers(Shop::with_cap(json!({"scope": scope, "limit": 3})).await, 40).await;
        shop.post("guardrails", json!({"name": "Unseen", "expression": UNSEEN})).await;
        // Each takes 41 × 1,000 steps, twice as many as a turn allows.
        let ask = || shop.post("recommend", seen("x".repeat(8_000)));
        let mut answers = join_all((0..12).map(|_| ask())).await;
        for _ in 0..6 {
            answers.push(ask().await);
        }
        assert_eq!(answers.iter().filter(|answer| names(answer)[0] == "A").count(), 3, "{scope}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_flow_has_few_regular_expressions() {
    let shop = Shop::open().await;
    for (count, status) in [(16, 200), (17, 400)] {
        let conditions = vec![json!({"field": "name", "operator": "regex", "value": "a"}); count];
        let nodes = json!([
            {"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}},
            {"id": "few", "type": "filter", "phase": 1, "position": 1, "config": {"conditions": conditions}},
        ]);
        let key = format!("f{count}");
        shop.post("decision-flows", json!({"key": key, "name": key, "draftConfig": {"version": 2, "nodes": nodes}}))
            .await;
        let reply = shop.attempt(ADMIN, "POST", &format!("decision-flows/{key}/publish"), json!({})).await;
        assert_eq!(reply.status, status, "{}", reply.json());
    }
}
