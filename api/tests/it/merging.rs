//! Two ids of one person: everything counts for both, and the old one goes on working.

use std::time::Duration;

use axum::http::StatusCode;
use serde_json::{Value, json};

use crate::node::Node;

async fn shop() -> Node {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    let caps = json!([{"scope": "profile", "limit": 2, "per": "lifetime"}]);
    let offer = json!({"name": "A", "status": "active", "priority": 90, "caps": caps});
    node.create("offers", &offer.to_string()).await;
    node.create("offers", r#"{"name": "B", "status": "active", "priority": 50}"#).await;
    node
}

async fn recommend(node: &Node, customer: &str) -> Value {
    let body = json!({"customerId": customer, "channel": "web", "limit": 1});
    node.ok("POST", "/api/v1/recommend", &body.to_string()).await
}

fn respond(customer: &str, answer: &Value, key: &str) -> String {
    json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": 1, "outcome": "impression",
        "idempotencyKey": key})
    .to_string()
}

async fn merge(node: &Node, into: &str, from: &str) -> crate::node::Reply {
    let body = json!({"from": from}).to_string();
    node.call("POST", &format!("/api/v1/profiles/{into}/merge"), &body).await
}

#[tokio::test(start_paused = true)]
async fn after_a_merge_both_ids_are_one_customer_and_what_was_decided_before_can_be_answered_by_either() {
    let node = shop().await;
    // Whichever shards they are in: two of them are in each.
    for number in 0..4 {
        let old = format!("anonymous-{number}");
        let new = format!("ann-{number}");
        node.ok("PUT", &format!("/api/v1/profiles/{old}"), r#"{"attributes": {"device": "x", "age": 1}}"#).await;
        node.ok("PUT", &format!("/api/v1/profiles/{new}"), r#"{"attributes": {"age": 41}}"#).await;
        let first = recommend(&node, &old).await;
        let second = recommend(&node, &old).await;
        let shown = respond(&old, &first, "1");
        let later = respond(&old, &second, "2");
        node.ok("POST", "/api/v1/respond", &shown).await;

        let merged = merge(&node, &new, &old).await;
        assert_eq!(merged.status, StatusCode::OK, "{merged:?}");
        assert_eq!(merged.json()["attributes"], json!({"age": 41, "device": "x"}));
        assert_eq!(merged.json()["exposures"]["count"], 1);
        assert_eq!(merge(&node, &new, &old).await.status, StatusCode::OK, "again");

        let retry = node.ok("POST", "/api/v1/respond", &shown).await;
        assert_eq!(retry["duplicate"], true, "{retry}");
        let told = node.ok("POST", "/api/v1/respond", &later).await;
        assert_eq!(
            (&told["duplicate"], &told["repeat"], &told["overCap"]),
            (&json!(false), &json!(false), &json!(false))
        );
        // By the new id, with what was decided for the old one; the key is new to it.
        let repeat = node.ok("POST", "/api/v1/respond", &respond(&new, &second, "1")).await;
        assert_eq!((&repeat["duplicate"], &repeat["repeat"]), (&json!(false), &json!(true)), "{repeat}");
        for id in [&old, &new] {
            let answer = recommend(&node, id).await;
            assert_eq!(answer["decisions"][0]["offerName"], "B", "A was shown twice: {answer}");
            assert_eq!(answer["customerId"], json!(id));
            node.ok(
                "POST",
                "/api/v1/release",
                &json!({"customerId": new, "recommendationId": answer["recommendationId"]}).to_string(),
            )
            .await;
            let profile = node.ok("GET", &format!("/api/v1/profiles/{id}"), "").await;
            assert_eq!((&profile["customerId"], &profile["exposures"]["count"]), (&json!(new), &json!(2)));
        }
        let export = node.ok("GET", &format!("/api/v1/profiles/{old}/export"), "").await;
        assert_eq!(export["merged"][0]["customerId"], json!(old));
        let event = json!({"customerId": old, "type": "view", "idempotencyKey": "1"}).to_string();
        assert_eq!(node.ok("POST", "/api/v1/events", &event).await["duplicate"], false);
        node.ok("GET", &format!("/api/v1/why-not?customerId={old}&offerId=A&channel=web"), "").await;
    }
    node.clock.advance(Duration::from_secs(31 * 24 * 3_600));
    assert_eq!(recommend(&node, "anonymous-0").await["decisions"][0]["offerName"], "B", "an alias does not expire");
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_merged_is_a_conflict_that_says_why_and_changes_nothing() {
    let node = shop().await;
    for customer in ["a", "b", "c"] {
        node.ok("PUT", &format!("/api/v1/profiles/{customer}"), r#"{"attributes": {"age": 41}}"#).await;
    }
    assert_eq!(merge(&node, "b", "a").await.status, StatusCode::OK);
    let refused = [("c", "c", "into itself"), ("c", "a", "already"), ("visitor:web:v", "c", "into a visitor")];
    for (into, from, why) in refused {
        let reply = merge(&node, into, from).await;
        assert_eq!(reply.status, StatusCode::CONFLICT, "{from} into {into}: {reply:?}");
        let detail = reply.json()["detail"].as_str().unwrap().to_owned();
        assert!(detail.contains(why), "{from} into {into}: {detail}");
    }
    let profile = node.ok("GET", "/api/v1/profiles/c/export", "").await;
    assert_eq!(profile["merged"], json!([]));
    let reply = node.call("POST", "/api/v1/profiles/c/merge", r#"{"form": "a"}"#).await;
    assert_eq!(
        (reply.status, reply.pointers()),
        (StatusCode::BAD_REQUEST, vec!["/form".to_owned(), "/from".to_owned()])
    );

    // An alias erases the whole person.
    assert_eq!(node.call("DELETE", "/api/v1/profiles/a", "").await.status, StatusCode::NO_CONTENT);
    for customer in ["a", "b"] {
        assert_eq!(node.call("GET", &format!("/api/v1/profiles/{customer}"), "").await.status, StatusCode::NOT_FOUND);
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_has_the_traces_of_both_ids_and_none_of_who_was_given_the_old_one_later() {
    let node = shop().await;
    node.ok("PUT", "/api/v1/settings", r#"{"tracePercent": 100}"#).await;
    let traces = async || {
        let export = node.ok("GET", "/api/v1/profiles/ann/export", "").await;
        export["traces"].as_array().unwrap().len()
    };
    recommend(&node, "visitor").await;
    recommend(&node, "ann").await;
    assert_eq!(traces().await, 1);
    assert_eq!(merge(&node, "ann", "visitor").await.status, StatusCode::OK);
    assert_eq!(traces().await, 2);
    node.ok("DELETE", "/api/v1/profiles/visitor/alias", "").await;
    assert_eq!(node.call("DELETE", "/api/v1/profiles/visitor", "").await.status, StatusCode::NO_CONTENT);
    assert_eq!(traces().await, 1, "those under an id go with it");
    node.clock.advance(Duration::from_secs(1));
    recommend(&node, "visitor").await;
    assert_eq!(traces().await, 1, "that is somebody else");
    recommend(&node, "phone").await;
    assert_eq!(merge(&node, "ann", "phone").await.status, StatusCode::OK);
    assert_eq!(traces().await, 2);
    assert_eq!(node.call("DELETE", "/api/v1/profiles/ann/traces", "").await.status, StatusCode::NO_CONTENT);
    assert_eq!(traces().await, 0, "also those from before a merge");
}
