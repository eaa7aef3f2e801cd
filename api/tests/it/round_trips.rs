//! An export imports into an empty node and means the same there, whatever writes came before it.

use serde_json::{Value, json};

use crate::imports::export;
use crate::node::Node;

const IMPORT: &str = "/api/v1/import?replace=true&publish=true&wait=all";
const KINDS: [&str; 12] = [
    "channels",
    "placements",
    "categories",
    "schemas",
    "offers",
    "creatives",
    "qualification-rules",
    "guardrails",
    "behavioral-metrics",
    "algorithm-models",
    "decision-flows",
    "sites",
];

/// A catalog whose entities read custom fields, a column and a custom outcome.
const CATALOG: &str = r#"{
    "settings": {"outcomes": [{"key": "liked", "sentiment": "positive"}], "trainingData": {"features": ["offer.p"]},
        "defaultFlowKey": "main", "routes": [{"channelId": "web", "placementId": "top", "decisionFlowKey": "main"}]},
    "channels": [{"name": "web"}, {"name": "mail"}],
    "placements": [{"name": "top", "channelId": "web"}],
    "categories": [{"name": "Other"}, {"name": "C", "customFields": [{"name": "p", "type": "number"},
        {"name": "twice", "type": "computed", "outputType": "number", "formula": "p * 2"}]}],
    "schemas": [{"name": "S", "fields": [{"name": "id", "dataType": "text", "isUnique": true},
        {"name": "age", "dataType": "integer"}]}],
    "offers": [{"name": "A", "status": "active", "categoryId": "C", "customFields": {"p": 1}}],
    "creatives": [{"name": "Banner", "offerId": "A", "channelId": "web", "status": "active", "content": "{{p|none}}",
        "personalization": ["p"]}],
    "qualification-rules": [
        {"name": "Formula", "ruleType": "expression", "config": {"expression": "p > 0"}},
        {"name": "Field", "ruleType": "offer_attribute", "config": {"field": "p", "operator": "gt", "value": 0}},
        {"name": "Age", "ruleType": "attribute_condition", "config": {"attribute": "age", "operator": "gt", "value": 17}}],
    "guardrails": [{"name": "Guard", "expression": "offer.p > 0"}],
    "behavioral-metrics": [{"name": "likes", "outcomes": ["liked"]}],
    "algorithm-models": [{"name": "Lift", "modelType": "uplift", "config": {"outcome": "liked"}}],
    "sites": [{"name": "Ads", "kind": "kevel", "siteKey": "23", "events": [{"id": 2, "outcome": "liked"}]}],
    "decision-flows": [
        {"key": "main", "name": "main", "draftConfig": {"version": 2, "nodes": [
            {"id": "i", "type": "inventory", "phase": 1, "position": 0},
            {"id": "e", "type": "enrich", "phase": 1, "position": 1,
                "config": {"sources": [{"schemaId": "S", "lookupKey": "id", "prefix": "row"}]}},
            {"id": "c", "type": "call_flow", "phase": 1, "position": 2, "config": {"flowKey": "called"}}]}},
        {"key": "called", "name": "called", "draftConfig": {"version": 2, "nodes": [
            {"id": "i", "type": "inventory", "phase": 1, "position": 0},
            {"id": "f", "type": "filter", "phase": 1, "position": 1, "config": {"conditions": [
                {"field": "p", "operator": "gt", "value": 0}, {"field": "customer.age", "operator": "gt", "value": 17}]}},
            {"id": "s", "type": "score", "phase": 2, "position": 2, "config": {"upliftModelKey": "lift"}},
            {"id": "c", "type": "compute", "phase": 3, "position": 3, "config": {"fields": ["twice"]}}]}}]
}"#;

async fn source() -> Node {
    let node = Node::start().await;
    node.ok("POST", IMPORT, CATALOG).await;
    node
}

/// Returns the catalog with its settings, without times and revisions.
async fn file_of(node: &Node) -> Value {
    let strip = |entity: &mut Value| {
        for field in ["createdAt", "updatedAt", "publishedAt", "revision"] {
            entity.as_object_mut().unwrap().remove(field);
        }
    };

    let mut file = export(node, &KINDS).await;
    for kind in KINDS {
        file[kind].as_array_mut().unwrap().iter_mut().for_each(strip);
    }
    file["settings"] = node.ok("GET", "/api/v1/settings", "").await;
    strip(&mut file["settings"]);
    file
}

async fn decisions(node: &Node) -> Vec<Value> {
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"age": 41}}"#).await;
    let answer = node.ok("POST", "/api/v1/simulate", r#"{"customerId": "ann", "channel": "web"}"#).await;
    let decisions = answer["decisions"].as_array().unwrap();
    decisions.iter().map(|one| json!([one["offerId"], one["creative"]["content"]])).collect()
}

/// Makes one write, and checks that a copy equals the source.
async fn assert_round_trip(method: &str, path: &str, body: &str) {
    let source = source().await;
    source.ok(method, &format!("/api/v1/{path}"), body).await;
    assert_copy(&source, path, &[]).await;
}

/// Checks that an update is refused because it breaks one of the readers in `stale`, and that an export which already
/// has the update imports all the same. Returns a node with that export.
async fn assert_only_imported(path: &str, body: &str, stale: &[&str]) -> Node {
    let source = source().await;
    let mut file = file_of(&source).await;
    let reply = source.call("PUT", &format!("/api/v1/{path}"), body).await;
    let problem = reply.json().to_string().replace("\\\"", "'");
    assert!(reply.status == 409 && stale.iter().any(|name| problem.contains(&format!("'{name}'"))), "{problem}");
    assert_eq!(file_of(&source).await, file, "{path}");

    let entity = match path.split_once('/') {
        Some((kind, name)) => file[kind].as_array_mut().unwrap().iter_mut().find(|one| one["name"] == name).unwrap(),
        None => &mut file[path],
    };
    let patch: serde_json::Map<String, Value> = serde_json::from_str(body).unwrap();
    entity.as_object_mut().unwrap().extend(patch);

    let node = Node::start().await;
    node.ok("POST", IMPORT, &file.to_string()).await;
    assert_copy(&node, path, stale).await;
    node
}

/// Checks that a copy equals `source`. The import must warn about exactly the names in `stale`.
async fn assert_copy(source: &Node, path: &str, stale: &[&str]) {
    let file = file_of(source).await;

    let copy = Node::start().await;
    let answer = copy.ok("POST", IMPORT, &file.to_string()).await;
    assert_eq!(file_of(&copy).await, file, "{path}");
    assert_eq!(decisions(&copy).await, decisions(source).await, "{path}");
    copy.ok("POST", IMPORT, &file.to_string()).await;

    let warnings = answer["kinds"].as_array().unwrap().iter().filter_map(|kind| kind["warnings"].as_array()).flatten();
    let warnings = warnings.filter_map(Value::as_str).filter(|warning| warning.contains("is imported as it is"));
    let names: Vec<&str> = warnings.filter_map(|warning| warning.split('"').nth(1)).collect();
    assert_eq!(names, stale, "{path}");
}

#[tokio::test(start_paused = true)]
async fn readers_of_a_removed_custom_field_are_imported() {
    let stale = ["Banner", "Field", "Formula", "Guard", "called", "trainingData"];
    let node = assert_only_imported("categories/C", r#"{"customFields": []}"#, &stale).await;
    assert_eq!(node.call("POST", "/api/v1/decision-flows/called/publish", "").await.status, 400);

    for reader in ["creatives/Banner", "qualification-rules/Field", "guardrails/Guard"] {
        node.ok("PUT", &format!("/api/v1/{reader}"), r#"{"status": "paused"}"#).await;
    }
    node.ok("DELETE", "/api/v1/categories/C?force=true", "").await;
    assert_copy(&node, "categories/C", &stale).await;
}

#[tokio::test(start_paused = true)]
async fn the_creative_of_an_offer_that_left_its_category_is_imported() {
    assert_only_imported("offers/A", r#"{"categoryId": null, "category": null}"#, &["Banner"]).await;

    let moved = r#"{"categoryId": "cat_other", "category": "Other", "customFields": {}}"#;
    assert_only_imported("offers/A", moved, &["Banner"]).await;
}

#[tokio::test(start_paused = true)]
async fn readers_of_a_retyped_field_or_column_are_imported() {
    let category = r#"{"customFields": [{"name": "p", "type": "text"}]}"#;
    assert_only_imported("categories/C", category, &["Field", "called"]).await;

    let schema = r#"{"fields": [{"name": "id", "dataType": "text", "isUnique": true},
        {"name": "age", "dataType": "text"}]}"#;
    assert_only_imported("schemas/S", schema, &["Age", "called"]).await;
}

#[tokio::test(start_paused = true)]
async fn users_of_a_removed_outcome_are_imported() {
    let node = assert_only_imported("settings", r#"{"outcomes": []}"#, &["likes", "Lift", "Ads"]).await;

    // The faults that these readers already have block nothing.
    node.ok("PUT", "/api/v1/settings", r#"{"outcomes": [{"key": "shared"}]}"#).await;
    node.ok("PUT", "/api/v1/settings", r#"{"outcomes": []}"#).await;
}

#[tokio::test(start_paused = true)]
async fn a_creative_is_imported_before_the_flow_that_loads_its_rows() {
    assert_round_trip("PUT", "creatives/Banner", r#"{"content": "{{row.age|none}}"}"#).await;
}

#[tokio::test(start_paused = true)]
async fn a_called_flow_is_published_with_any_status() {
    assert_round_trip("PUT", "decision-flows/called", r#"{"status": "archived"}"#).await;
    assert_round_trip("PUT", "decision-flows/called", r#"{"status": "draft"}"#).await;
}

#[tokio::test(start_paused = true)]
async fn a_routed_placement_cannot_move_to_another_channel() {
    let node = source().await;
    assert_eq!(node.call("PUT", "/api/v1/placements/top", r#"{"channelId": "mail"}"#).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_field_is_refused_unless_the_entity_is_new_and_exported() {
    let node = source().await;
    let mut edited = node.ok("GET", "/api/v1/guardrails/Guard", "").await;
    edited["name"] = json!("Typo");
    edited["expression"] = json!("offer.pp > 0");
    let partial = json!({"id": "new", "name": "Typo", "expression": "offer.pp > 0"});
    for (path, body) in [("guardrails", &edited), ("import/guardrails", &edited), ("import/guardrails", &partial)] {
        assert_eq!(node.call("POST", &format!("/api/v1/{path}"), &body.to_string()).await.status, 400, "{path} {body}");
    }
}

#[tokio::test(start_paused = true)]
async fn entities_that_share_a_name_stay_separate() {
    assert_round_trip("POST", "creatives", r#"{"name": "Banner", "offerId": "A", "channelId": "mail"}"#).await;

    let rule = r#"{"name": "Age", "ruleType": "expression", "config": {"expression": "customer.age < 99"}}"#;
    assert_round_trip("POST", "qualification-rules", rule).await;
}

#[tokio::test(start_paused = true)]
async fn two_lines_with_ids_never_update_the_same_entity() {
    let line = |id: &str, name: &str, number: u32| json!({"id": id, "numericId": number, "name": name, "offerId": "A", "channelId": "web"});
    let cases = [
        ([line("b", "Twin", 9), line("a", "Twin", 8)], json!([["old", 2], ["a", 8], ["b", 9]])),
        ([line("a", "Twin", 8), line("old", "Twin", 2)], json!([["old", 2], ["a", 8]])),
        ([line("a", "Twin", 8), line("old", "Renamed", 2)], json!([["old", 2], ["a", 8]])),
    ];

    for (lines, expected) in cases {
        let node = source().await;
        node.ok("POST", IMPORT, &json!({"creatives": [line("old", "Twin", 2)]}).to_string()).await;
        for _ in 0..2 {
            node.ok("POST", IMPORT, &json!({"creatives": lines}).to_string()).await;
            let page = node.ok("GET", "/api/v1/creatives", "").await;
            let added = page["items"].as_array().unwrap().iter().skip(1);
            assert_eq!(added.map(|one| json!([one["id"], one["numericId"]])).collect::<Value>(), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_flow_calls_an_archived_flow_that_lost_its_model() {
    let node = source().await;
    node.ok("PUT", "/api/v1/decision-flows/called", r#"{"status": "archived"}"#).await;
    assert_eq!(node.call("DELETE", "/api/v1/algorithm-models/Lift", "").await.status, 409);

    let calling = node.ok("GET", "/api/v1/decision-flows/main", "").await["draftConfig"].take();
    let alone = json!({"version": 2, "nodes": [calling["nodes"][0]]});
    let file = |config: &Value| json!({"decision-flows": [{"key": "main", "draftConfig": config}]}).to_string();
    node.ok("POST", IMPORT, &file(&alone)).await;
    node.ok("DELETE", "/api/v1/algorithm-models/Lift", "").await;
    assert_eq!(node.call("POST", IMPORT, &file(&calling)).await.status, 400);

    node.create("algorithm-models", r#"{"name": "Lift", "modelType": "thompson_bandit"}"#).await;
    assert_eq!(node.call("POST", IMPORT, &file(&calling)).await.status, 400);
    assert_eq!(node.call("PUT", "/api/v1/decision-flows/called", r#"{"status": "active"}"#).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn the_number_of_a_deleted_creative_is_imported() {
    assert_round_trip("DELETE", "creatives/Banner?force=true", "").await;
}
