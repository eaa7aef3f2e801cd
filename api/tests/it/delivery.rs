//! Tests of the routes that the console reads: delivery, troubles, the search for offers, the caller, and dry runs with assumed attributes.

use std::time::Duration;

use axum::http::StatusCode;
use proffer_cluster::ports::testing::MemoryNetwork;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::node::Node;

/// Bike needs an income of 50. It outscores Book, which outscores Pen. Nobody qualifies for Lounge. Returns the id of Bike.
async fn shop(node: &Node) -> String {
    let bike = node.create("offers", r#"{"name": "Bike", "status": "active", "priority": 90}"#).await;
    node.create("offers", r#"{"name": "Book", "status": "active", "priority": 50}"#).await;
    node.create("offers", r#"{"name": "Pen", "status": "active", "priority": 10}"#).await;
    node.create("offers", r#"{"name": "Lounge", "status": "active", "eligibility": {"requiredSegments": ["vip"]}}"#)
        .await;
    let rule = json!({"name": "Income", "ruleType": "attribute_condition", "scope": "offer", "scopeId": bike,
                      "config": {"attribute": "income", "operator": "gte", "value": 50}});
    node.ok("POST", "/api/v1/qualification-rules?wait=all", &rule.to_string()).await;
    bike
}

/// Decides for `count` customers, slowly enough for each to be a sample. Every fourth has the income.
async fn visit(node: &Node, count: usize) {
    for number in 0..count {
        let profile = json!({"attributes": {"income": if number % 4 == 0 { 60 } else { 40 }}});
        node.ok("PUT", &format!("/api/v1/profiles/c{number}"), &profile.to_string()).await;
        let body = json!({"customerId": format!("c{number}"), "limit": 1, "explain": number % 8 == 1});
        let answer = node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        assert_eq!(answer["explanation"].is_null(), number % 8 != 1, "a sample's explanation stays on the node");
        sleep(Duration::from_millis(110)).await;
    }
}

async fn troubles(node: &Node) -> Value {
    let found = node.ok("GET", "/api/v1/troubles", "").await;
    let items = found["items"].as_array().unwrap().iter();
    items.map(|item| json!([item["kind"], item["offerName"], item["reason"]["stage"]])).collect()
}

#[tokio::test(start_paused = true)]
async fn delivery_adds_up_the_decisions_of_all_nodes_and_names_a_missing_one() {
    let network = MemoryNetwork::new();
    let hosts = ["first:1", "second:1"];
    let nodes = Node::cluster(&network, hosts).await;
    sleep(Duration::from_secs(3)).await;
    let path = format!("/api/v1/offers/{}/delivery", shop(&nodes[0]).await);
    visit(&nodes[1], 60).await;
    nodes[0].ok("POST", "/api/v1/simulate", r#"{"customerId": "c0"}"#).await;
    for node in &nodes {
        let delivery = node.ok("GET", &path, "").await;
        for window in ["hour", "day", "week"].map(|window| &delivery[window]) {
            let counts = ["sample", "decisions", "candidate", "proposed"].map(|count| &window[count]);
            assert_eq!(counts, [60, 60, 60, 15], "a dry run does not count: {window}");
            let series = window["series"].as_array().unwrap().iter();
            assert_eq!(series.map(|bucket| bucket["proposed"].as_u64().unwrap()).sum::<u64>(), 15);
            let [reason] = &window["reasons"].as_array().unwrap()[..] else { panic!("{window}") };
            assert_eq!(
                json!([reason["stage"], reason["detail"], reason["share"]]),
                json!(["qualification", "Income", 0.75])
            );
        }
        assert!(delivery["lastProposedAt"].is_string());
        let expected = json!([["neverQualifies", "Lounge", "eligibility"], ["neverChosen", "Pen", "rank"]]);
        assert_eq!(troubles(node).await, expected);
    }
    network.cut(hosts[0], hosts[1]);
    assert_eq!(nodes[0].ok("GET", &path, "").await["unreachableNodes"], json!(["n2"]));
    assert_eq!(troubles(&nodes[0]).await, json!([]), "the other node may have proposed them");
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_sampled_and_an_offer_that_the_sample_missed_is_no_trouble() {
    let node = Node::start().await;
    let path = format!("/api/v1/offers/{}/delivery", shop(&node).await);
    visit(&node, 60).await;
    for number in 0..400 {
        let segments = if number == 399 { json!(["vip"]) } else { json!([]) };
        let body = json!({"customerId": "new", "segments": segments, "excludeOffers": ["Book"], "limit": 1});
        node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
    }
    sleep(Duration::from_millis(100)).await;
    let hour = node.ok("GET", &path, "").await["hour"].take();
    let [sample, decisions] = ["sample", "decisions"].map(|count| hour[count].as_u64().unwrap());
    assert!((70..120).contains(&sample) && (250..900).contains(&decisions), "{sample} stand for {decisions}");
    assert_eq!(troubles(&node).await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_missing_creative_is_a_trouble_but_a_creative_for_a_quiet_channel_is_not() {
    let node = Node::start().await;
    let web = node.create("channels", r#"{"name": "web"}"#).await;
    let kiosk = node.create("channels", r#"{"name": "kiosk"}"#).await;
    node.create("placements", &json!({"name": "hero", "channelId": web}).to_string()).await;
    for (name, channel, status) in [("Bike", &web, "active"), ("Book", &kiosk, "active"), ("Pen", &web, "draft")] {
        let offer = node.create("offers", &json!({"name": name, "status": "active"}).to_string()).await;
        let creative = json!({"name": name, "offerId": offer, "channelId": channel, "status": status, "content": name});
        node.create("creatives", &creative.to_string()).await;
    }

    for number in 0..60 {
        let body = json!({"customerId": format!("c{number}"), "channel": "web", "placements": ["hero"]});
        node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        sleep(Duration::from_millis(110)).await;
    }

    assert_eq!(troubles(&node).await, json!([["neverQualifies", "Pen", "creative"]]));
}

#[tokio::test(start_paused = true)]
async fn stopped_offers_and_spent_budgets_are_troubles_and_paused_offers_are_not() {
    let node = Node::start().await;
    let cap = json!([{"scope": "global", "limit": 1, "countOn": "decision"}]);
    let gift = node.create("offers", &json!({"name": "Gift", "status": "active", "caps": cap}).to_string()).await;
    node.create("offers", r#"{"name": "Wrong price", "status": "active", "emergencyExcluded": true}"#).await;
    node.create("offers", r#"{"name": "Later", "status": "paused", "emergencyExcluded": true}"#).await;
    assert_eq!(node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann"}"#).await["count"], 1);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(troubles(&node).await, json!([["stopped", "Wrong price", null], ["budgetSpent", "Gift", null]]));
    let first = node.ok("GET", "/api/v1/troubles?limit=1", "").await;
    assert_eq!((first["items"].as_array().unwrap().len(), &first["total"]), (1, &json!(2)));
    let budget = &node.ok("GET", &format!("/api/v1/offers/{gift}/delivery"), "").await["budgets"][0];
    assert_eq!(json!([budget["limit"], budget["spent"], budget["pace"]]), json!([1, 1, "spent"]));
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_assumes_attributes_and_stores_none() {
    let node = Node::start().await;
    shop(&node).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"income": 70}}"#).await;
    for (customer, assume, is_proposed) in [
        ("ann", json!({}), true),
        ("ann", json!({"income": 10}), false),
        ("ann", json!({"income": null}), false),
        ("new", json!({"income": 50}), true),
    ] {
        let body = json!({"customerId": customer, "assume": assume}).to_string();
        assert_eq!(node.ok("POST", "/api/v1/why-not?offerId=Bike", &body).await["proposed"], is_proposed, "{body}");
        let best = &node.ok("POST", "/api/v1/simulate", &body).await["decisions"][0]["offerName"];
        assert_eq!(best == "Bike", is_proposed, "{body}");
    }
    assert_eq!(node.ok("GET", "/api/v1/profiles/ann", "").await["attributes"], json!({"income": 70}));
    assert_eq!(node.call("GET", "/api/v1/profiles/new", "").await.status, StatusCode::NOT_FOUND);
    let real = node.call("POST", "/api/v1/recommend", r#"{"customerId": "ann", "assume": {"income": 1}}"#).await;
    assert_eq!(real.pointers(), ["/assume"]);
}

#[tokio::test(start_paused = true)]
async fn the_search_ignores_case_and_puts_the_exact_name_first() {
    let node = Node::start().await;
    for body in [
        r#"{"name": "Öl"}"#,
        r#"{"name": "Olivenöl", "status": "active", "emergencyExcluded": true}"#,
        r#"{"name": "Leinöl"}"#,
        r#"{"name": "Essig"}"#,
    ] {
        node.create("offers", body).await;
    }
    for (query, names, total) in [
        ("text=%C3%96l", json!(["Öl", "Olivenöl", "Leinöl"]), 3),
        ("limit=2", json!(["Olivenöl", "Essig"]), 4),
        ("excluded=true", json!(["Olivenöl"]), 1),
    ] {
        let found = node.ok("GET", &format!("/api/v1/offer-search?{query}"), "").await;
        let listed: Value = found["items"].as_array().unwrap().iter().map(|item| item["name"].clone()).collect();
        assert_eq!((listed, &found["total"]), (names, &json!(total)), "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_key_learns_its_own_roles() {
    let node = Node::start().await;
    let caller = node.call_as(Role::Operator, "GET", "/api/v1/whoami", "").await.json();
    assert_eq!(json!([caller["roles"], caller["tenant"], caller["timeZone"]]), json!([["operator"], "default", "UTC"]));
}
