//! Imports that write offers together with what restricts them.

use serde_json::{Value, json};

use super::Shop;

fn rule_for(scope: &str, name: &str) -> Value {
    json!([{"name": "VIPs", "ruleType": "segment_required", "scope": scope, "scopeId": name, "config": {"requiredSegments": ["vip"]}}])
}

/// Imports, and returns the kind of each write with the status that it set.
async fn writes_of(shop: &Shop, kinds: Value) -> Value {
    let head = shop.get("audit/head").await["number"].clone();
    shop.import(kinds).await;
    let trail = shop.get(&format!("audit?cursor={head}")).await;
    trail["items"].as_array().unwrap().iter().map(|entry| json!([entry["kind"], entry["after"]["status"]])).collect()
}

#[tokio::test(start_paused = true)]
async fn a_new_offer_becomes_active_after_its_rule_is_written() {
    let shop = Shop::open().await;
    let kinds = json!({"offers": [{"name": "B", "status": "active"}], "qualification-rules": rule_for("offer", "B")});
    let expected = json!([["offers", "draft"], ["qualification-rules", "active"], ["offers", "active"]]);
    assert_eq!(writes_of(&shop, kinds.clone()).await, expected);
    assert_eq!(writes_of(&shop, kinds).await, json!([]));
    assert_eq!(
        writes_of(&shop, json!({"offers": [{"name": "C", "status": "active"}]})).await,
        json!([["offers", "active"]])
    );
}

#[tokio::test(start_paused = true)]
async fn every_other_way_of_going_live_waits_for_the_rule_too() {
    let creative = json!({"name": "B", "offerId": "A", "channelId": "web", "status": "active"});
    for (kind, before, line, interim) in [
        ("offers", json!([{"name": "A", "status": "paused"}]), json!({"name": "A", "status": "active"}), Value::Null),
        (
            "categories",
            json!([{"name": "C", "status": "paused"}]),
            json!({"name": "C", "status": "active"}),
            Value::Null,
        ),
        ("creatives", json!([]), creative, json!("draft")),
        (
            "offers",
            json!([{"name": "A", "schedule": {"startDate": "2999-01-01"}}]),
            json!({"name": "A", "schedule": {"startDate": null}}),
            json!("paused"),
        ),
    ] {
        let shop = Shop::open().await;
        shop.import(json!({kind: before})).await;
        let writes = writes_of(&shop, json!({kind: [line], "qualification-rules": rule_for("segment", "new")})).await;
        assert_eq!(writes, json!([[kind, interim], ["qualification-rules", "active"], [kind, "active"]]), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_live_offer_pauses_only_while_it_changes_together_with_its_rule() {
    let paused = json!([["offers", "paused"], ["qualification-rules", "active"], ["offers", "active"]]);
    for (line, rule, expected) in [
        (json!({"name": "A", "shortDesc": "Half price"}), rule_for("offer", "A"), paused.clone()),
        (json!({"name": "A", "categoryId": "Wine"}), rule_for("category", "Wine"), paused),
        (
            json!({"name": "A", "priority": 1}),
            rule_for("category", "Wine"),
            json!([["offers", null], ["qualification-rules", "active"]]),
        ),
    ] {
        let shop = Shop::open().await;
        shop.import(json!({"categories": [{"name": "Wine"}]})).await;
        assert_eq!(writes_of(&shop, json!({"offers": [line], "qualification-rules": rule})).await, expected, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_that_fails_halfway_leaves_its_offer_inactive() {
    let shop = Shop::open().await;
    shop.import(
        json!({"profiles": [{"customerId": "ann", "segments": ["a"]}, {"customerId": "old", "segments": ["a"]}]}),
    )
    .await;
    shop.post("profiles/ann/merge", json!({"from": "old"})).await;
    let kinds = json!({"offers": [{"name": "B", "status": "active"}], "profiles": [{"customerId": "old", "segments": ["minor"]}]});
    assert_ne!(shop.node.call("POST", "/api/v1/import", &kinds.to_string()).await.status, 200);
    assert_eq!(shop.get("offers/B").await["status"], "draft");
}

#[tokio::test(start_paused = true)]
async fn one_field_of_a_creatives_content_leaves_the_others() {
    let shop = Shop::open().await;
    let content = json!({"text": "Old", "image": "a.png"});
    shop.import(json!({"creatives": [{"name": "B", "offerId": "A", "channelId": "web", "content": content}]})).await;
    let kinds = json!({"creatives": [{"name": "B", "content": {"text": "New"}}]});
    shop.import(kinds.clone()).await;
    assert_eq!(shop.get("creatives/B").await["content"], json!({"text": "New", "image": "a.png"}));
    shop.post("import?replace=true", kinds).await;
    assert_eq!(shop.get("creatives/B").await["content"], json!({"text": "New"}));
}

#[tokio::test(start_paused = true)]
async fn a_bad_value_of_publish_is_refused_also_without_a_flow() {
    let problem = Shop::open().await.refused("POST", "import?publish=maybe", json!({})).await;
    assert!(problem.contains("/query/publish"), "{problem}");
}
