//! Reports: their sums, their days and their CSV.

use std::time::Duration;

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{bank, columns, decide, recommend, respond};
use crate::node::Node;

async fn report(node: &Node, query: &str, names: &[&str]) -> Value {
    let reply = node.call_as(Role::Viewer, "GET", &format!("/api/v1/reports?{query}"), "").await;
    columns(reply.json()["items"].as_array().unwrap(), names)
}

#[tokio::test(start_paused = true)]
async fn sums_are_exact_at_once_and_spend_is_that_of_the_budget() {
    let node = bank().await;
    let answer = recommend(&node, "ann").await;
    for (outcome, key) in [("impression", "a"), ("impression", "b"), ("click", "c")] {
        respond(&node, &answer, json!({"outcome": outcome, "idempotencyKey": key})).await;
    }
    for (key, value) in [("d", 0.3), ("e", -0.1)] {
        respond(
            &node,
            &answer,
            json!({"outcome": "conversion", "idempotencyKey": key, "orderId": "o", "conversionValue": value}),
        )
        .await;
    }
    decide(&node, json!({"customerId": "bob", "channel": "kiosk"}), 2).await;
    decide(&node, json!({"customerId": "bob", "channel": "web", "excludeOffers": ["Card"]}), 1).await;

    let sums = [
        "offerName",
        "proposed",
        "impressions",
        "clicks",
        "conversions",
        "refunds",
        "revenue",
        "spend",
        "clickRate",
        "incomplete",
    ];
    let expected = json!([["Card", 2, 2, 1, 1, 1, 0.2, 0.5, 0.5, false], ["Loan", 3, 1, 0, 0, 0, 0, 0, 0, false]]);
    assert_eq!(report(&node, "groupBy=offer", &sums).await, expected);
    assert_eq!(report(&node, "groupBy=channel", &["channel", "proposed"]).await, json!([["web", 3], ["kiosk", 2]]));
    assert_eq!(report(&node, "offerId=Loan", &["proposed", "impressions"]).await, json!([[3, 1]]));
    assert_eq!(report(&node, "", &["notCounted"]).await[0][0]["repeat"], 1);
    let path = format!(
        "/api/v1/offers/{}/budget?consistency=linearizable",
        answer["decisions"][0]["offerId"].as_str().unwrap()
    );
    assert_eq!(node.ok("GET", &path, "").await["spent"], 0.5);
}

#[tokio::test(start_paused = true)]
async fn days_are_those_of_the_tenants_zone_and_a_deleted_offer_keeps_its_id() {
    let node = Node::start().await;
    node.ok("PUT", "/api/v1/settings", r#"{"timeZone": "Asia/Tokyo"}"#).await;
    node.create("channels", r#"{"name": "web"}"#).await;
    let offer = node.create("offers", r#"{"name": "Loan", "status": "active"}"#).await;
    // The clock starts at 21:00 in Tokyo.
    for hours in [0, 2, 2] {
        node.clock.advance(Duration::from_hours(hours));
        decide(&node, json!({"customerId": "ann", "channel": "web"}), 1).await;
    }
    node.ok("DELETE", &format!("/api/v1/offers/{offer}"), "").await;
    let names = ["day", "offerId", "offerName", "proposed"];
    let expected = json!([["2026-06-01", offer, null, 2], ["2026-06-02", offer, null, 1]]);
    assert_eq!(report(&node, "groupBy=day,offer", &names).await, expected);
    assert_eq!(report(&node, "from=2026-06-01&to=2026-06-01", &["proposed"]).await, json!([[2]]));
}

#[tokio::test(start_paused = true)]
async fn csv_has_a_name_for_each_column_and_no_formula() {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    node.create("offers", r#"{"id": "o", "name": "=1+1, free", "status": "active"}"#).await;
    decide(&node, json!({"customerId": "ann", "channel": "web"}), 1).await;
    let query = "groupBy=day,offer,category,creative,channel,placement,source";
    let reply = node.call("GET", &format!("/api/v1/reports?{query}&format=csv"), "").await;
    let mut reader = csv::Reader::from_reader(&reply.bytes[..]);
    let header = reader.headers().unwrap().clone();
    let row = reader.records().next().unwrap().unwrap();
    let json = &node.ok("GET", &format!("/api/v1/reports?{query}"), "").await["items"][0];
    for (name, cell) in header.iter().zip(&row).filter(|column| *column != ("notes", "")) {
        let expected = match json.pointer(&format!("/{}", name.replace('.', "/"))).unwrap() {
            _ if name == "offerName" => "'=1+1, free".to_owned(),
            Value::String(text) => text.clone(),
            Value::Null => String::new(),
            other => other.to_string(),
        };
        assert_eq!(cell, expected, "{name}");
    }
    for (name, value) in [
        ("groupBy", "week"),
        ("from", "2026-6-1"),
        ("from", "2026-07-01"),
        ("format", "xml"),
        ("source", "page"),
        ("siteId", "none"),
    ] {
        let reply = node.call("GET", &format!("/api/v1/reports?{name}={value}"), "").await;
        assert_eq!(reply.pointers(), [format!("/query/{name}")]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_for_a_withheld_offer_spends_nothing_until_the_offer_is_proposed() {
    let node = bank().await;
    let flow = json!({"key": "test", "name": "Test", "draftConfig": {"version": 2,
        "flowConfig": {"experiment": {"enabled": true, "holdoutPercent": 100}},
        "nodes": [{"id": "offers", "type": "inventory", "phase": 1, "position": 0, "config": {}}]}});
    node.create("decision-flows", &flow.to_string()).await;
    node.ok("POST", "/api/v1/decision-flows/test/publish", "").await;
    recommend(&node, "bob").await;
    decide(&node, json!({"customerId": "ann", "channel": "web", "decisionFlowKey": "test"}), 0).await;
    let order = async |offer: &str, key: &str| {
        let body = json!({"customerId": "ann", "offerId": offer, "outcome": "conversion", "conversionValue": 50, "idempotencyKey": key});
        node.ok("POST", "/api/v1/respond", &body.to_string()).await;
    };
    let sums = async || report(&node, "groupBy=offer", &["impressions", "conversions", "revenue", "spend"]).await;
    order("Card", "a").await;
    order("Loan", "b").await;
    assert_eq!(sums().await, json!([[0, 0, 0, 0], [0, 0, 0, 0]]));
    assert_eq!(report(&node, "", &["notCounted"]).await[0][0]["holdout"], 2);

    // Loan takes nothing, so only its ghost makes this decision commit.
    decide(&node, json!({"customerId": "ann", "channel": "web", "excludeOffers": ["Card"]}), 1).await;
    order("Loan", "c").await;
    assert_eq!(sums().await, json!([[0, 0, 0, 0], [1, 1, 50, 0]]));
}

#[tokio::test(start_paused = true)]
async fn an_order_in_the_global_holdout_stays_out_of_reports_and_hides_no_real_one() {
    let node = bank().await;
    let order = async |customer: &str, offer: &str, id: &str, value: i64, key: &str| {
        let body = json!({"customerId": customer, "offerId": offer, "outcome": "conversion", "orderId": id,
            "conversionValue": value, "idempotencyKey": key});
        node.ok("POST", "/api/v1/respond", &body.to_string()).await;
    };
    let sums = async || report(&node, "", &["conversions", "refunds", "revenue", "spend"]).await[0].clone();
    let before = recommend(&node, "cem").await;
    recommend(&node, "treated").await;
    node.ok("PUT", "/api/v1/settings", r#"{"globalHoldout": {"percent": 100}}"#).await;
    node.clock.advance(Duration::from_secs(1));
    for customer in ["ann", "visitor"] {
        node.ok("POST", "/api/v1/recommend", &json!({"customerId": customer, "excludeOffers": ["Card"]}).to_string())
            .await;
    }
    // Only Loan was withheld, but the holdout keeps every offer from them.
    order("ann", "Card", "early", 50, "a").await;
    order("visitor", "Card", "twice", 100, "b").await;
    assert_eq!(sums().await, json!([0, 0, 0, 0]));

    node.ok("PUT", "/api/v1/settings", r#"{"globalHoldout": null}"#).await;
    let later = recommend(&node, "ann").await;
    order("ann", "Card", "early", 50, "c").await;
    let body = json!({"customerId": "ann", "recommendationId": later["recommendationId"], "rank": 2, "outcome": "conversion",
        "orderId": "early", "conversionValue": 50, "idempotencyKey": "another offer"});
    node.ok("POST", "/api/v1/respond", &body.to_string()).await;
    assert_eq!(sums().await, json!([0, 0, 0, 0]));

    order("treated", "Card", "twice", 100, "d").await;
    node.ok("POST", "/api/v1/profiles/treated/merge", r#"{"from": "visitor"}"#).await;
    order("treated", "Card", "twice", -30, "e").await;
    assert_eq!(sums().await, json!([1, 1, 70, 0.25]));

    // The shop reports an order twice, and only the second report names the proposition from before the holdout.
    node.ok("PUT", "/api/v1/settings", r#"{"globalHoldout": {"percent": 100}}"#).await;
    node.ok("POST", "/api/v1/recommend", r#"{"customerId": "cem"}"#).await;
    order("cem", "Loan", "late", 5, "f").await;
    let body = json!({"customerId": "cem", "recommendationId": before["recommendationId"], "rank": 2, "outcome": "conversion",
    "orderId": "late", "conversionValue": 5, "idempotencyKey": "g"});
    assert_eq!(sums().await, json!([1, 1, 70, 0.25]));
    node.ok("POST", "/api/v1/respond", &body.to_string()).await;
    assert_eq!(sums().await, json!([2, 1, 75, 0.25]));
}
