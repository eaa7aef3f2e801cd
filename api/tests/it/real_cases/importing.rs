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
    let (set, writes) = trail["items"].as_array().unwrap().split_last().unwrap();
    assert!(writes.iter().all(|entry| entry["revision"] == set["revision"]), "{trail}");
    writes.iter().map(|entry| json!([entry["kind"], entry["after"]["status"]])).collect()
}

#[tokio::test(start_paused = true)]
async fn an_offer_and_its_rule_are_written_once_and_in_one_revision() {
    let shop = Shop::open().await;
    for (name, status) in [("B", json!("active")), ("A", Value::Null)] {
        let offer = json!({"name": name, "status": "active", "priority": 7});
        let kinds = json!({"offers": [offer], "qualification-rules": rule_for("offer", name)});
        assert_eq!(writes_of(&shop, kinds.clone()).await, json!([["offers", status], ["qualification-rules", status]]));
        assert_eq!(shop.import(kinds).await["changeSet"], Value::Null);
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_about_a_merged_id_is_written_to_the_merged_profile() {
    let shop = Shop::open().await;
    shop.post("profiles/ann/merge", json!({"from": "old"})).await;

    let profiles = ["new", "old"].map(|id| json!({"customerId": id, "segments": ["minor"]}));
    shop.import(json!({"offers": [{"name": "A", "priority": 7}], "profiles": profiles})).await;
    assert_eq!(shop.get("profiles/ann").await["segments"], json!(["minor"]));
}

#[tokio::test(start_paused = true)]
async fn pruning_deletes_a_namesake_and_keeps_a_category_that_a_line_names() {
    let shop = Shop::open().await;
    shop.import(json!({"offers": [{"id": "b", "name": "B", "category": "Wine"}]})).await;
    shop.post("import?prune", json!({"offers": [{"id": "b", "name": "A", "category": "Wine"}]})).await;

    let offers = shop.get("offers").await["items"].take();
    assert_eq!(json!([offers[0]["id"], offers[0]["categoryId"], offers[1]]), json!(["b", "cat_wine", null]));
}

#[tokio::test(start_paused = true)]
async fn only_an_import_marks_a_write_as_exported() {
    let shop = Shop::open().await;
    let mark = json!({"$fromExport": true});
    let set = json!({"name": "Marked", "changes": [{"kind": "offers", "id": "a", "set": mark}]});
    for (method, path, body) in [("PUT", "settings", &mark), ("PUT", "offers/a", &mark), ("POST", "change-sets", &set)]
    {
        let problem = shop.refused(method, path, body.clone()).await;
        assert!(problem.contains("reserved for imports"), "{problem}");
    }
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

#[tokio::test(start_paused = true)]
async fn a_mistyped_flag_is_refused_even_if_the_body_does_not_need_it() {
    let refusal = Shop::open().await.refused("POST", "import?skipErased=maybe", json!({})).await;
    assert!(refusal.contains("/query/skipErased"), "{refusal}");
}
