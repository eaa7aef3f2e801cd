//! Outcomes count on every channel, under the names that a tenant gives them.

use serde_json::{Value, json};

use crate::node::Node;

/// Channels `web` and `email`, and an offer that one customer may meet once: `per` is counted.
async fn capped(per: &str) -> Node {
    let node = Node::start().await;
    node.ok("PUT", "/api/v1/settings", r#"{"outcomes": [{"key": "opened", "sentiment": "positive"}]}"#).await;
    for channel in ["web", "email"] {
        node.create("channels", &json!({"name": channel}).to_string()).await;
    }
    let caps = json!([{"scope": "profile", "limit": 1, "countOn": per}]);
    node.create("offers", &json!({"name": "Card", "status": "active", "caps": caps}).to_string()).await;
    node
}

async fn recommend(node: &Node, channel: &str) -> Value {
    node.ok("POST", "/api/v1/recommend", &json!({"customerId": "ann", "channel": channel}).to_string()).await
}

async fn respond(node: &Node, answer: &Value, outcome: &str) {
    let body = json!({"customerId": "ann", "recommendationId": answer["recommendationId"], "rank": 1,
        "outcome": outcome, "idempotencyKey": outcome});
    node.ok("POST", "/api/v1/respond", &body.to_string()).await;
}

#[tokio::test(start_paused = true)]
async fn an_impression_on_one_channel_bars_the_offer_on_the_others() {
    let node = capped("impression").await;
    respond(&node, &recommend(&node, "email").await, "impression").await;
    assert_eq!(recommend(&node, "web").await["decisions"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn an_outcome_of_the_tenants_own_is_taken_and_counted() {
    let node = capped("opened").await;
    let answer = recommend(&node, "email").await;
    let unknown = json!({"customerId": "ann", "recommendationId": answer["recommendationId"], "rank": 1,
        "outcome": "heard", "idempotencyKey": "k"});
    assert_eq!(node.call("POST", "/api/v1/respond", &unknown.to_string()).await.pointers(), ["/outcome"]);
    respond(&node, &answer, "opened").await;
    assert_eq!(recommend(&node, "web").await["decisions"], json!([]));
}
