//! Uplift through the router: a holdout teaches it, decisions read it, and it is shown.

use std::time::Duration;

use axum::http::StatusCode;
use serde_json::{Value, json};

use crate::node::Node;

/// A flow that scores like this.
async fn publish(node: &Node, key: &str, settings: Value, score: Value) {
    let flow = json!({"key": key, "name": key, "draftConfig": {"version": 2, "flowConfig": settings, "nodes": [
        {"id": "a", "type": "inventory", "phase": 1, "position": 0, "config": {}},
        {"id": "b", "type": "score", "phase": 2, "position": 1, "config": score}]}});
    let id = node.create("decision-flows", &flow.to_string()).await;
    node.ok("POST", &format!("/api/v1/decision-flows/{id}/publish"), "").await;
}

async fn recommend(node: &Node, flow: &str, customer: &str, kind: &str) -> Value {
    let body = json!({"customerId": customer, "channel": "web", "decisionFlowKey": flow, "attributes": {"kind": kind},
        "explain": true, "trace": true});
    node.ok("POST", "/api/v1/recommend", &body.to_string()).await
}

fn names(answer: &Value) -> Vec<&str> {
    answer["decisions"].as_array().unwrap().iter().map(|one| one["offerName"].as_str().unwrap()).collect()
}

/// Returns the learned state once so many customers were counted with each of two offers, and so many who bought.
async fn learned(node: &Node, model: &str, customers: u64, bought: u64) -> Value {
    let path = format!("/api/v1/algorithm-models/{model}/uplift");
    for _ in 0..250 {
        let found = node.ok("GET", &path, "").await;
        let count = |what: &str| -> u64 {
            ["treatment", "control"].iter().map(|arm| found["overall"][arm][what].as_u64().unwrap()).sum()
        };
        if (count("customers"), count("converted")) == (2 * customers, bought) {
            return found;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("not known within five seconds: {}", node.ok("GET", &path, "").await);
}

#[tokio::test(start_paused = true)]
async fn a_holdout_teaches_what_offers_change_and_the_next_decisions_rank_by_it() {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    for (name, priority) in [("A", 50), ("B", 60)] {
        node.create("offers", &json!({"name": name, "status": "active", "priority": priority}).to_string()).await;
    }
    let config =
        json!({"learner": "t", "features": [{"expression": "attributes.kind", "bins": [{"values": ["moved"]}]}]});
    let model = json!({"name": "who", "modelType": "uplift", "config": config});
    let model = node.create("algorithm-models", &model.to_string()).await;
    let experiment = json!({"experiment": {"enabled": true, "holdoutPercent": 50}});
    publish(&node, "teach", experiment, json!({"upliftModelKey": "who"})).await;
    let weights = json!({"emphasisWeight": 1, "upliftWeight": 0.5});
    let score = json!({"method": "formula", "formula": weights, "upliftModelKey": "who"});
    publish(&node, "sell", json!({}), score).await;
    assert_eq!(names(&recommend(&node, "sell", "new", "moved").await), ["B", "A"], "nothing is known: by priority");

    // A moves some to buy it, and keeps others from it who would. It takes a hundred of each kind in each arm.
    let mut customers = 0;
    let mut buyers = 0;
    let mut arms = [0; 4];
    while arms.iter().any(|arm| *arm < 100) {
        let number = customers;
        customers += 1;
        let customer = format!("c{number}");
        let kind = if number % 2 == 0 { "moved" } else { "put off" };
        let answer = recommend(&node, "teach", &customer, kind).await;
        let is_control = answer["meta"]["experiment"]["arm"] == "control";
        arms[2 * usize::from(is_control) + usize::from(kind == "moved")] += 1;
        if is_control != (kind == "moved") {
            buyers += 1;
            for key in ["1", "2"] {
                let bought =
                    json!({"customerId": customer, "offerId": "A", "outcome": "conversion", "idempotencyKey": key});
                node.ok("POST", "/api/v1/respond", &bought.to_string()).await;
            }
        }
    }
    let found = learned(&node, &model, customers, buyers).await;
    assert_eq!((&found["learner"], &found["outcome"]), (&json!("t"), &json!("conversion")));
    assert_eq!(found["roomLeft"], json!(8_192 - 4));
    let [a, b] = [&found["offers"][0], &found["offers"][1]];
    assert_eq!((&a["offerName"], &b["offerName"]), (&json!("A"), &json!("B")));
    for (stratum, bins, treated, control, bucket) in
        [(0, json!([0]), 1.0, 0.0, "persuadable"), (1, json!([null]), 0.0, 1.0, "sleeping_dog")]
    {
        let stratum = &a["strata"][stratum];
        let rate = |arm: &str| stratum[arm]["rate"].as_f64().unwrap();
        assert_eq!((&stratum["bins"], rate("treatment"), rate("control")), (&bins, treated, control));
        assert_eq!(stratum["bucket"], bucket, "{stratum}");
        let [tau, lower, upper] =
            ["/tau", "/interval/lower", "/interval/upper"].map(|at| stratum.pointer(at).unwrap().as_f64().unwrap());
        assert!((tau - (treated - control)).abs() < 0.2 && lower <= tau && tau <= upper, "{stratum}");
    }
    assert_eq!(b["treatment"]["converted"], json!(0));

    let moved = recommend(&node, "sell", "newer", "moved").await;
    assert_eq!(names(&moved), ["A", "B"]);
    let scores = &moved["decisions"][0]["explanation"]["rankingScores"];
    assert_eq!((&scores["tau"], &scores["uplift"]), (&a["strata"][0]["tau"], &json!(2)));
    let put_off = recommend(&node, "sell", "newer", "put off").await;
    assert_eq!(names(&put_off), ["B"], "A would do them harm");
    let replayed = json!({"trace": moved["meta"]["trace"]["record"]}).to_string();
    assert_eq!(node.ok("POST", "/api/v1/replay", &replayed).await["same"], json!(true));

    let only = node.ok("GET", &format!("/api/v1/algorithm-models/{model}/uplift?offerId=B"), "").await;
    assert_eq!(only["offers"], json!([b]));
    let first = node.ok("GET", &format!("/api/v1/algorithm-models/{model}/uplift?limit=1"), "").await;
    assert_eq!((&first["offers"], &first["nextCursor"]), (&json!([a]), &a["offerId"]));
    let next =
        format!("/api/v1/algorithm-models/{model}/uplift?limit=1&cursor={}", first["nextCursor"].as_str().unwrap());
    let next = node.ok("GET", &next, "").await;
    assert_eq!((&next["offers"], &next["nextCursor"]), (&json!([b]), &Value::Null));
}

#[tokio::test(start_paused = true)]
async fn a_model_without_uplift_shows_what_flows_without_a_model_learned_and_bad_questions_say_why() {
    let node = Node::start().await;
    let model = node.create("algorithm-models", r#"{"name": "any", "modelType": "thompson_bandit"}"#).await;
    let path = format!("/api/v1/algorithm-models/{model}/uplift");
    let found = node.ok("GET", &path, "").await;
    let nobody = json!({"customers": 0, "converted": 0, "rate": null});
    let overall = json!({"tau": null, "interval": null, "bucket": "uncertain", "treatment": nobody, "control": nobody});
    assert_eq!((&found["overall"], &found["offers"], &found["leastCustomers"]), (&overall, &json!([]), &json!(100)));
    for (query, pointer) in [
        ("limit=0", "/query/limit"),
        ("offerId=x", "/query/offerId"),
        ("cursor=x", "/query/cursor"),
        ("x=1", "/query/x"),
    ] {
        let reply = node.call("GET", &format!("{path}?{query}"), "").await;
        assert_eq!((reply.status, reply.pointers()), (StatusCode::BAD_REQUEST, vec![pointer.to_owned()]));
    }
    assert_eq!(node.call("GET", "/api/v1/algorithm-models/none/uplift", "").await.status, StatusCode::NOT_FOUND);
}

#[tokio::test(start_paused = true)]
async fn a_person_whose_two_ids_were_enrolled_counts_once_after_their_merge() {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    for name in ["A", "B"] {
        node.create("offers", &json!({"name": name, "status": "active"}).to_string()).await;
    }
    let config = json!({"learner": "t", "features": [{"expression": "attributes.kind", "bins": [{"values": ["x"]}]}]});
    let model = json!({"name": "who", "modelType": "uplift", "config": config});
    let model = node.create("algorithm-models", &model.to_string()).await;
    let experiment = json!({"experiment": {"enabled": true, "holdoutPercent": 50}});
    publish(&node, "teach", experiment, json!({"upliftModelKey": "who"})).await;

    // The persons buy under no id, under either one, or under both. An order counts for both offers.
    for person in 0..16 {
        for (id, buys) in [(format!("guest{person}"), person & 1 == 1), (format!("c{person}"), person & 2 == 2)] {
            node.clock.advance(Duration::from_secs(1));
            recommend(&node, "teach", &id, "x").await;
            if buys {
                let order = (person & 4 == 4).then_some(&id);
                let bought = json!({"customerId": id, "offerId": "A", "outcome": "conversion", "orderId": order, "idempotencyKey": "1"});
                node.ok("POST", "/api/v1/respond", &bought.to_string()).await;
            }
        }
    }
    learned(&node, &model, 32, 24).await;

    for person in 0..16 {
        let from = json!({"from": format!("guest{person}")});
        node.ok("POST", &format!("/api/v1/profiles/c{person}/merge"), &from.to_string()).await;
    }
    learned(&node, &model, 16, 18).await;
}
