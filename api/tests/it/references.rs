//! Rows that all customers share, from their schema to the decision.

use axum::http::StatusCode;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::Node;

const SCHEMA: &str = r#"{"name": "cities", "entityType": "reference", "fields": [
    {"name": "city", "dataType": "varchar", "isUnique": true}, {"name": "income", "dataType": "integer", "isNullable": false},
    {"name": "region", "dataType": "text"}]}"#;
const ROWS: &str = "/api/v1/schemas/cities/rows";

/// Offers `Rich` and `Any`; the former for cities of high income, by a flow that loads the customer's city.
async fn shop() -> Node {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    node.create("schemas", SCHEMA).await;
    node.create("offers", r#"{"name": "Rich", "status": "active"}"#).await;
    node.create("offers", r#"{"name": "Any", "status": "active", "priority": 10}"#).await;
    let rule = json!({"name": "income", "ruleType": "attribute_condition", "scope": "offer", "scopeId": "Rich",
        "config": {"attribute": "city.income", "operator": "gte", "value": 30000}});
    node.create("qualification-rules", &rule.to_string()).await;
    let step = |position: u8, kind: &str, config: Value| json!({"id": kind, "type": kind, "phase": 1, "position": position, "config": config});
    let sources = json!({"sources": [{"schemaId": "cities", "lookupKey": "home", "prefix": "city"}]});
    let flow = json!({"key": "main", "name": "main", "draftConfig": {"version": 2, "nodes": [
        step(0, "inventory", json!({})), step(1, "enrich", sources), step(2, "qualify", json!({"mode": "all"}))]}});
    node.create("decision-flows", &flow.to_string()).await;
    node.ok("POST", "/api/v1/decision-flows/main/publish", "").await;
    node.ok("PUT", "/api/v1/settings", r#"{"defaultFlowKey": "main"}"#).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"home": "Bonn"}}"#).await;
    node
}

async fn offered(node: &Node) -> (Vec<String>, Value) {
    let answer =
        node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann", "channel": "web", "trace": true}"#).await;
    let names = answer["decisions"].as_array().unwrap().iter().map(|one| one["offerName"].as_str().unwrap().to_owned());
    (names.collect(), answer["meta"]["trace"]["record"].clone())
}

#[tokio::test(start_paused = true)]
async fn a_reference_row_decides_for_whom_an_attribute_names_it_and_replays_as_it_was() {
    let node = shop().await;
    let mut records = Vec::new();
    let rows =
        |income: u32| format!("{{\"city\": \"Bonn\", \"income\": {income}}}\n{{\"city\": \"Jena\", \"income\": 1}}\n");
    for (income, names) in [(None, &["Any"][..]), (Some(40_000), &["Rich", "Any"]), (Some(20_000), &["Any"])] {
        if let Some(income) = income {
            assert_eq!(node.ok("POST", ROWS, &rows(income)).await, json!({"rows": 2, "dryRun": false}));
            assert_eq!(
                node.ok("GET", &format!("{ROWS}/Bonn"), "").await,
                json!({"city": "Bonn", "income": income, "region": null})
            );
        }
        let (offered, record) = offered(&node).await;
        assert_eq!(offered, names);
        records.push((record, names.len()));
    }
    for (record, count) in &records {
        let again = node.ok("POST", "/api/v1/replay", &json!({"trace": record}).to_string()).await;
        assert_eq!((&again["same"], again["offers"].as_array().unwrap().len()), (&json!(true), *count));
    }
    node.ok("POST", ROWS, &rows(50_000)).await;
    assert_eq!(offered(&node).await.0, ["Rich", "Any"]);
    assert_eq!(node.call("DELETE", &format!("{ROWS}/Bonn"), "").await.status, StatusCode::NO_CONTENT);
    assert_eq!(offered(&node).await.0, ["Any"]);
    for (method, path) in [("GET", format!("{ROWS}/Bonn")), ("DELETE", format!("{ROWS}/Bonn"))] {
        assert_eq!(node.call(method, &path, "").await.status, StatusCode::NOT_FOUND);
    }
}

#[tokio::test(start_paused = true)]
async fn one_bad_reference_row_keeps_all_from_being_stored() {
    let node = shop().await;
    let bad = "{\"city\": \"Bonn\", \"income\": 1}\n{\"city\": \"Jena\"}\n{\"income\": 1}\n{\"city\": \"Ulm\", \"income\": 1, \"x\": 1}\n";
    let reply = node.call("POST", ROWS, bad).await;
    let lines: Vec<_> = reply.json()["lines"].as_array().unwrap().iter().map(|line| line["line"].clone()).collect();
    assert_eq!((reply.status, lines), (StatusCode::BAD_REQUEST, vec![json!(2), json!(3), json!(4)]));
    let lines: String = (0..100_001).map(|number| format!("{{\"city\": \"c{number}\", \"income\": 1}}\n")).collect();
    let reply = node.call("POST", ROWS, &lines).await;
    assert_eq!(reply.status, StatusCode::CONFLICT);
    assert!(reply.json()["detail"].as_str().unwrap().contains("limit of 100000 rows"), "{reply:?}");
    let good = "{\"city\": \"Bonn\", \"income\": 1}\n";
    assert_eq!(node.call_as(Role::Channel, "POST", ROWS, good).await.status, StatusCode::FORBIDDEN);
    node.ok("POST", &format!("{ROWS}?dryRun=true"), good).await;
    assert_eq!(node.call("GET", &format!("{ROWS}/Bonn"), "").await.status, StatusCode::NOT_FOUND, "nothing was stored");
}

#[tokio::test(start_paused = true)]
async fn a_reference_schema_keeps_its_shape_while_it_has_rows_and_takes_them_with_it() {
    let node = shop().await;
    node.ok("POST", ROWS, "{\"city\": \"Bonn\", \"income\": 1}\n").await;
    let schema = "/api/v1/schemas/cities";
    let id = node.ok("GET", "/api/v1/schemas", "").await["items"][0]["id"].as_str().unwrap().to_owned();
    let path = format!("/api/v1/schemas/{id}");
    let mut fields = serde_json::from_str::<Value>(SCHEMA).unwrap()["fields"].as_array().unwrap().clone();
    fields.swap(1, 2);
    let swapped = json!({"fields": fields}).to_string();
    let refused = node.call("PUT", &path, &swapped).await;
    assert_eq!((refused.status, refused.pointers()), (StatusCode::CONFLICT, vec!["/fields".to_owned()]));
    let refused = node.call("PUT", &path, r#"{"entityType": "customer"}"#).await;
    assert_eq!(refused.pointers(), ["/entityType"]);
    fields.swap(1, 2);
    fields.push(json!({"name": "later", "dataType": "boolean"}));
    node.ok("PUT", &path, &json!({"fields": fields}).to_string()).await;
    assert_eq!(node.ok("GET", &format!("{ROWS}/Bonn"), "").await, json!({"city": "Bonn", "income": 1, "region": null}));
    assert_eq!(node.call("DELETE", &format!("{schema}/rows"), "").await.status, StatusCode::NO_CONTENT);
    node.ok("PUT", &path, &swapped).await;
    assert_eq!(node.call("DELETE", &path, "").await.status, StatusCode::CONFLICT, "a flow loads it");
}
