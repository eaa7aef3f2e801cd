//! The export and the erasure of one person's data.

use axum::http::StatusCode;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::Node;

async fn shop() -> (Node, String, String) {
    let node = Node::start().await;
    let web = node.create("channels", r#"{"name": "web"}"#).await;
    let caps = json!([{"key": "mine", "scope": "profile", "limit": 3, "per": "day"},
        {"key": "all", "scope": "global", "limit": 1, "per": "lifetime"}]);
    let offer = json!({"name": "A", "status": "active", "category": "Cards", "priority": 90, "caps": caps});
    let offer = node.create("offers", &offer.to_string()).await;
    node.create("behavioral-metrics", r#"{"name": "views", "events": ["view"], "groupBy": ["offer"]}"#).await;
    let flow = json!({"key": "spring", "name": "spring", "draftConfig": {"version": 2,
        "flowConfig": {"experiment": {"enabled": true, "holdoutPercent": 0}}, "nodes": [
            {"id": "a", "type": "inventory", "phase": 1, "position": 0, "config": {}}]}});
    let flow = node.create("decision-flows", &flow.to_string()).await;
    node.ok("POST", &format!("/api/v1/decision-flows/{flow}/publish"), "").await;
    (node, web, offer)
}

async fn recommend(node: &Node, customer: &str) -> Value {
    let body = json!({"customerId": customer, "channel": "web", "decisionFlowKey": "spring", "trace": true});
    node.ok("POST", "/api/v1/recommend", &body.to_string()).await
}

async fn export(node: &Node, customer: &str) -> Value {
    node.ok("GET", &format!("/api/v1/profiles/{customer}/export"), "").await
}

#[tokio::test(start_paused = true)]
async fn an_export_has_everything_that_calls_left_behind_in_the_names_of_the_api() {
    let (node, web, offer) = shop().await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"age": 41}, "segments": ["vip"]}"#).await;
    let first = recommend(&node, "ann").await;
    assert_eq!(first["count"], 1, "{first}");
    let held = export(&node, "ann").await;
    let reservations = held["reservations"].as_array().unwrap();
    let scopes: Vec<_> = reservations.iter().map(|one| (&one["scope"], &one["key"], &one["countOn"])).collect();
    let [mine, all, impression] = ["mine", "all", "impression"].map(Value::from);
    let [profile, global] = ["profile", "global"].map(Value::from);
    assert_eq!(scopes, [(&profile, &mine, &impression), (&global, &all, &impression)]);
    assert_eq!((&held["exposures"], &held["caps"]), (&json!([]), &json!([])));

    let answer = json!({"customerId": "ann", "recommendationId": first["recommendationId"], "rank": 1, "outcome": "click",
        "conversionValue": 2.5, "idempotencyKey": "secret-1", "timestamp": "2026-06-01T14:00:59.5+02:00"});
    node.ok("POST", "/api/v1/respond", &answer.to_string()).await;
    let view = json!({"customerId": "ann", "type": "view", "offerId": offer, "idempotencyKey": "secret-2"});
    node.ok("POST", "/api/v1/events", &view.to_string()).await;
    let no = json!({"customerId": "ann", "offerId": offer, "outcome": "opt_out", "idempotencyKey": "secret-3",
        "outcomeDetails": {"scope": "category"}});
    node.ok("POST", "/api/v1/respond", &no.to_string()).await;

    let whole = export(&node, "ann").await;
    assert_eq!((&whole["attributes"], &whole["segments"]), (&json!({"age": 41}), &json!(["vip"])));
    let at = "2026-06-01T12:00:00Z";
    let shown = json!([{"at": at, "offerId": offer, "channelId": web, "categoryId": "cat_cards", "times": 1}]);
    assert_eq!(whole["exposures"], shown);
    let counts = json!([{"scope": "global", "id": null, "times": 1}, {"scope": "category", "id": "cat_cards", "times": 1},
        {"scope": "channel", "id": web, "times": 1}]);
    assert_eq!(whole["contactCounts"], counts);
    assert_eq!(whole["reservations"], json!([]), "used");
    let cap = &whole["caps"][0];
    assert_eq!((&cap["key"], &cap["offerId"], &cap["used"]), (&mine, &json!(offer), &json!(1)));
    assert_eq!(whole["outcomes"][0]["outcome"], "click");
    assert_eq!(whole["outcomes"][0]["conversionValue"], 2.5);
    assert_eq!(whole["outcomes"][0]["at"], at);
    assert_eq!(whole["outcomes"][0]["timestamp"], "2026-06-01T12:00:59.5Z", "by the client's clock");
    assert_eq!(
        (&whole["outcomes"][1]["outcome"], &whole["outcomes"][1]["timestamp"]),
        (&json!("opt_out"), &Value::Null)
    );
    assert_eq!(whole["optOuts"], json!([{"scope": "category", "id": "cat_cards"}]));
    assert_eq!(whole["lastPositiveOutcomes"], json!([{"at": at, "offerId": offer}]));
    let outcomes = json!([{"rank": 1, "outcome": "impression"}, {"rank": 1, "outcome": "click"}, {"rank": 1, "outcome": "opt_out"}]);
    assert_eq!(whole["decisions"][0]["outcomes"], outcomes);
    assert_eq!(whole["idempotencyKeys"], json!([]), "keys of outcomes are no part of a profile");
    assert_eq!(whole["metrics"], json!({"views": [{"offerId": offer, "value": 1}]}));
    assert_eq!(whole["metricSeries"][0]["tallies"][0]["count"], 1);
    let experiment = &whole["experiments"][0];
    assert_eq!((&experiment["experimentKey"], &experiment["arm"]), (&json!("spring"), &json!("treatment")));
    assert_eq!(experiment["outcomes"][0]["conversionValue"], 2.5);
    assert!(!whole.to_string().contains("secret"), "keys are hashes");

    let reply = node.call_as(Role::Viewer, "GET", "/api/v1/profiles/ann/export", "").await;
    assert_eq!(reply.status, StatusCode::FORBIDDEN, "as the profile itself");
    assert_eq!(node.call("GET", "/api/v1/profiles/nobody/export", "").await.status, StatusCode::NOT_FOUND);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_leaves_hashes_of_answered_outcomes_and_gives_back_what_was_held() {
    let (node, _, _) = shop().await;
    node.ok("PUT", "/api/v1/settings", r#"{"tracePercent": 100}"#).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"age": 41}, "segments": ["vip"]}"#).await;
    assert_eq!(recommend(&node, "ann").await["count"], 1);
    let event = json!({"customerId": "ann", "type": "view", "idempotencyKey": "1"});
    node.ok("POST", "/api/v1/events", &event.to_string()).await;
    assert_eq!(export(&node, "ann").await["traces"].as_array().unwrap().len(), 1);
    assert_eq!(recommend(&node, "ann").await["count"], 0, "the last unit is held");

    node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    assert_eq!(node.call("GET", "/api/v1/profiles/ann", "").await.status, StatusCode::NOT_FOUND);
    assert_eq!(node.call("GET", "/api/v1/profiles/ann/export", "").await.status, StatusCode::NOT_FOUND);
    assert_eq!(node.ok("POST", "/api/v1/events", &event.to_string()).await["duplicate"], true);
    assert_eq!(recommend(&node, "ann").await["count"], 1, "it went back");
}
