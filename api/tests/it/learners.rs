//! Online learners through the router: what customers buy ranks offers for those who are like them, is shown, and replays as it was.

use std::time::Duration;

use axum::http::StatusCode;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::Node;

/// Offers A (the higher priority) and B, ranked by a learner that tells sporty customers from others.
async fn shop() -> (Node, String) {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    node.create("channels", r#"{"name": "kiosk", "impressionMode": "implicit"}"#).await;
    for (name, priority) in [("A", 90), ("B", 50)] {
        node.create("offers", &json!({"name": name, "status": "active", "priority": priority}).to_string()).await;
    }
    let config = json!({"features": [{"expression": "customer.kind", "bins": [{"values": ["sporty"]}]}]});
    let model = json!({"name": "who likes what", "modelType": "online_learner", "config": config});
    let model = node.create("algorithm-models", &model.to_string()).await;
    let flow = json!({"key": "liked", "name": "liked", "draftConfig": {"version": 2, "nodes": [
        {"id": "a", "type": "inventory", "phase": 1, "position": 0, "config": {}},
        {"id": "b", "type": "score", "phase": 2, "position": 1,
            "config": {"method": "propensity", "modelKey": "who-likes-what"}}]}});
    let id = node.create("decision-flows", &flow.to_string()).await;
    node.ok("POST", &format!("/api/v1/decision-flows/{id}/publish"), "").await;
    node.ok("PUT", "/api/v1/settings", r#"{"defaultFlowKey": "liked"}"#).await;
    (node, model)
}

async fn is(node: &Node, customer: &str, kind: &str) {
    let profile = json!({"attributes": {"kind": kind}}).to_string();
    node.ok("PUT", &format!("/api/v1/profiles/{customer}"), &profile).await;
}

async fn recommend(node: &Node, customer: &str, channel: &str, kind: &str) -> Value {
    is(node, customer, kind).await;
    let body = json!({"customerId": customer, "channel": channel, "explain": true, "trace": true});
    node.ok("POST", "/api/v1/recommend", &body.to_string()).await
}

fn names(answer: &Value) -> Vec<&str> {
    answer["decisions"].as_array().unwrap().iter().map(|one| one["offerName"].as_str().unwrap()).collect()
}

async fn respond(node: &Node, customer: &str, answer: &Value, offer: &str, outcome: &str) {
    let body = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "offerId": offer,
        "outcome": outcome, "idempotencyKey": format!("{offer} {outcome}")});
    node.ok("POST", "/api/v1/respond", &body.to_string()).await;
}

/// Returns the learned state once so many propositions were counted, and so many that came to something.
async fn learned(node: &Node, model: &str, shown: u64, positive: u64) -> Value {
    let path = format!("/api/v1/algorithm-models/{model}/learned");
    for _ in 0..250 {
        let found = node.ok("GET", &path, "").await;
        if (&found["shown"], &found["positive"]) == (&json!(shown), &json!(positive)) {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("not known within five seconds: {}", node.ok("GET", &path, "").await);
}

#[tokio::test(start_paused = true)]
async fn what_some_customers_buy_is_proposed_first_to_others_like_them() {
    let (node, model) = shop().await;
    let before = recommend(&node, "new", "web", "sporty").await;
    assert_eq!(names(&before), ["A", "B"], "nothing is known: by priority");
    // The kiosk shows what is decided, at once; on the web each impression is told.
    for number in 0..40 {
        let customer = format!("c{number}");
        let is_sporty = number % 2 == 0;
        let (kind, bought) = if is_sporty { ("sporty", "B") } else { ("at ease", "A") };
        let channel = if number < 20 { "web" } else { "kiosk" };
        let answer = recommend(&node, &customer, channel, kind).await;
        if channel == "web" {
            respond(&node, &customer, &answer, "A", "impression").await;
            respond(&node, &customer, &answer, "B", "impression").await;
        }
        // It counts what somebody was like when they were asked; and good news once.
        is(&node, &customer, if is_sporty { "at ease" } else { "sporty" }).await;
        respond(&node, &customer, &answer, bought, "conversion").await;
        respond(&node, &customer, &answer, bought, "click").await;
    }
    let found = learned(&node, &model, 80, 40).await;
    let [a, b] = [&found["offers"][0], &found["offers"][1]];
    assert_eq!((&found["roomLeft"], &a["offerName"], &b["offerName"]), (&json!(8_192 - 4), &json!("A"), &json!("B")));
    for (offer, of_sporty, of_others) in [(a, 0, 20), (b, 20, 0)] {
        let counted: Vec<_> =
            offer["groups"].as_array().unwrap().iter().map(|one| json!([one["bins"], one["positive"]])).collect();
        assert_eq!(counted, [json!([[0], of_sporty]), json!([[null], of_others])]);
        assert_eq!(offer["propensity"], json!(0.5), "half of all bought it");
        let weight = |group: usize| offer["weights"]["features"][0][group].as_f64().unwrap();
        assert_eq!(weight(0) > weight(1), of_sporty > of_others, "{offer}");
    }

    let sporty = recommend(&node, "newer", "web", "sporty").await;
    assert_eq!(names(&sporty), ["B", "A"]);
    assert_eq!(names(&recommend(&node, "newer", "web", "at ease").await), ["A", "B"]);
    let scores = &sporty["decisions"][0]["explanation"]["rankingScores"];
    assert_eq!((&scores["propensitySource"], &scores["model"]), (&json!("model"), &json!("who-likes-what")));
    assert_eq!(scores["propensity"], b["groups"][0]["propensity"]);
    for answer in [&before, &sporty] {
        let trace = json!({"trace": answer["meta"]["trace"]["record"]}).to_string();
        assert_eq!(node.ok("POST", "/api/v1/replay", &trace).await["same"], json!(true));
    }

    let path = format!("/api/v1/algorithm-models/{model}");
    let only = node.ok("GET", &format!("{path}/learned?offerId=B"), "").await;
    assert_eq!(only["offers"], json!([b]));
    let first = node.ok("GET", &format!("{path}/learned?limit=1"), "").await;
    assert_eq!((&first["offers"], &first["nextCursor"]), (&json!([a]), &a["offerId"]));
    let changed = node
        .call(
            "PUT",
            &path,
            r#"{"config": {"features": [{"expression": "customer.kind", "bins": [{"values": ["x"]}]}]}}"#,
        )
        .await;
    assert_eq!((changed.status, changed.pointers()), (StatusCode::CONFLICT, vec!["/config".to_owned()]));
    node.ok("PUT", &path, r#"{"status": "paused"}"#).await;
    let paused = recommend(&node, "newest", "web", "sporty").await;
    assert_eq!((names(&paused), &paused["meta"]["degradedScoring"]), (vec!["A", "B"], &json!(true)));
}

#[tokio::test(start_paused = true)]
async fn what_a_learner_knows_is_shown_to_who_may_read_and_of_no_other_model() {
    let (node, model) = shop().await;
    let path = format!("/api/v1/algorithm-models/{model}/learned");
    let nothing =
        json!({"modelId": model, "roomLeft": 8_192, "shown": 0, "positive": 0, "offers": [], "nextCursor": null});
    assert_eq!(node.ok("GET", &path, "").await, nothing);
    assert_eq!(node.call_as(Role::Channel, "GET", &path, "").await.status, StatusCode::FORBIDDEN);
    let bad = node.call("GET", &format!("{path}?limit=x"), "").await;
    assert_eq!((bad.status, bad.pointers()), (StatusCode::BAD_REQUEST, vec!["/query/limit".to_owned()]));
    let other = node.create("algorithm-models", r#"{"name": "any", "modelType": "thompson_bandit"}"#).await;
    for id in [other.as_str(), "none"] {
        let found = node.call("GET", &format!("/api/v1/algorithm-models/{id}/learned"), "").await;
        assert_eq!(found.status, StatusCode::NOT_FOUND);
    }
}
