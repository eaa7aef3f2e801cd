//! Whole catalogs in one call, and rows.

use axum::http::StatusCode;
use serde_json::{Value, json};

use crate::node::Node;

const SCHEMA: &str = r#"{"name": "customer", "fields": [{"name": "customer_id", "dataType": "varchar", "isUnique": true},
    {"name": "tenure", "dataType": "integer"}]}"#;

#[tokio::test(start_paused = true)]
async fn a_dry_run_of_rows_validates_and_stores_nothing() {
    let node = Node::start().await;
    node.create("schemas", SCHEMA).await;
    let path = "/api/v1/schemas/customer/rows";
    let good = "{\"customer_id\": \"c\", \"tenure\": 3}\n";
    assert_eq!(node.ok("POST", &format!("{path}?dryRun=true"), good).await, json!({"rows": 1, "dryRun": true}));
    assert_eq!(node.call("GET", "/api/v1/profiles/c", "").await.status, StatusCode::NOT_FOUND);
    let bad = node.call("POST", &format!("{path}?dryRun=true"), "{\"tenure\": 3}\n").await;
    assert_eq!((bad.status, &bad.json()["lines"][0]["line"]), (StatusCode::BAD_REQUEST, &json!(1)));
    assert_eq!(node.ok("POST", &format!("{path}?dryRun=false"), good).await, json!({"rows": 1, "dryRun": false}));
    assert_eq!(node.ok("GET", "/api/v1/profiles/c", "").await["rows"]["customer"]["tenure"], 3);
}

/// Each kind refers to others by name; in alphabetical order none could be written.
fn catalog() -> Value {
    let schema: Value = serde_json::from_str(SCHEMA).unwrap();
    json!({
        "activities": [{"name": "Top", "collectionId": "All", "placementId": "hero", "fallbackOfferId": "Last"}],
        "categories": [{"name": "Cards"}],
        "channels": [{"name": "web"}],
        "collections": [{"name": "All", "offerIds": ["A"]}],
        "contact-policies": [{"name": "p", "ruleType": "mutual_exclusion", "scope": "category", "scopeId": "Cards",
            "config": {"offerIds": ["A", "B"], "lookbackDays": 3}}],
        "creatives": [{"name": "A", "offerId": "A", "channelId": "web", "placementId": "hero", "status": "active", "contentType": "json", "content": {"t": 1}},
            {"name": "L", "offerId": "Last", "channelId": "web", "placementId": "hero", "status": "active", "contentType": "json", "content": {"t": 1}}],
        "decision-flows": [{"key": "f", "name": "f", "draftConfig": {"version": 2, "nodes": [
            {"id": "i", "type": "inventory", "phase": 1, "position": 0, "config": {}}]}}],
        "offers": [{"name": "A", "status": "active", "categoryId": "Cards"}, {"name": "B", "status": "active", "categoryId": "Cards"},
            {"name": "Last", "kind": "fallback", "status": "active"}],
        "placements": [{"name": "hero", "channelId": "web"}],
        "profiles": [{"customerId": "ann", "attributes": {"age": 41}}],
        "qualification-rules": [{"name": "r", "ruleType": "attribute_condition", "scope": "offer", "scopeId": "A",
            "config": {"attribute": "age", "operator": "gte", "value": 18}}],
        "rows:customer": [{"customer_id": "ann", "tenure": 36}],
        "schemas": [schema],
    })
}

#[tokio::test(start_paused = true)]
async fn kinds_that_refer_to_each_other_are_validated_and_written_together() {
    let node = Node::start().await;
    let body = catalog().to_string();
    let dry = node.ok("POST", "/api/v1/import?dryRun=true", &body).await;
    assert_eq!(dry["dryRun"], true);
    assert_eq!(node.ok("GET", "/api/v1/offers", "").await["items"], json!([]), "a dry run stores nothing");
    let counts = |answer: &Value, member: &str| -> u64 {
        answer["kinds"].as_array().unwrap().iter().map(|kind| kind[member].as_u64().unwrap()).sum()
    };
    let first = node.ok("POST", "/api/v1/import", &body).await;
    assert_eq!((counts(&first, "created"), counts(&first, "updated")), (14, 2));
    let again = node.ok("POST", "/api/v1/import", &body).await;
    assert_eq!((counts(&again, "created"), counts(&again, "updated")), (0, 16), "a rerun is harmless");
    assert_eq!(node.ok("GET", "/api/v1/profiles/ann", "").await["rows"]["customer"]["tenure"], 36);
    let answer = node.ok("POST", "/api/v1/decisions", r#"{"customerId": "ann", "activities": ["top"]}"#).await;
    assert_eq!(answer["decisions"][0]["offerName"], "A");
}

#[tokio::test(start_paused = true)]
async fn a_fault_in_one_kind_keeps_all_from_being_written_and_is_told_by_kind_and_line() {
    let node = Node::start().await;
    let mut body = catalog();
    body["offers"][1]["priority"] = json!(101);
    body["creatives"][0]["offerId"] = json!("nothing of that name");
    body["rows:customer"][0]["tenure"] = json!("long");
    body["offers"].as_array_mut().unwrap().push(json!({"name": "A"}));
    let reply = node.call("POST", "/api/v1/import", &body.to_string()).await;
    assert_eq!(reply.status, StatusCode::BAD_REQUEST);
    let problem = reply.json();
    let mut named: Vec<_> = problem["lines"]
        .as_array()
        .unwrap()
        .iter()
        .map(|bad| (bad["kind"].as_str().unwrap(), bad["line"].as_u64().unwrap()))
        .collect();
    named.sort_unstable();
    assert!(named.contains(&("offers", 2)) && named.contains(&("offers", 4)), "{named:?}");
    assert!(named.contains(&("creatives", 1)) && named.contains(&("rows:customer", 1)), "{named:?}");
    assert_eq!(node.ok("GET", "/api/v1/channels", "").await["items"], json!([]), "nothing was stored");
    assert_eq!(node.call("GET", "/api/v1/profiles/ann", "").await.status, StatusCode::NOT_FOUND);
    let unknown = node.call("POST", "/api/v1/import", r#"{"planets": []}"#).await;
    assert_eq!((unknown.status, unknown.pointers()), (StatusCode::BAD_REQUEST, vec!["/planets".to_owned()]));
    let no_list = node.call("POST", "/api/v1/import", r#"{"offers": {}}"#).await;
    assert_eq!((no_list.status, no_list.pointers()), (StatusCode::BAD_REQUEST, vec!["/offers".to_owned()]));
}

/// Returns the entities of these kinds as the body of an import.
pub async fn export(node: &Node, kinds: &[&str]) -> Value {
    let mut export = json!({});
    for kind in kinds {
        export[kind] = node.ok("GET", &format!("/api/v1/{kind}"), "").await["items"].take();
        for entity in export[kind].as_array_mut().unwrap() {
            if *kind == "decision-flows" && entity["status"] == "active" {
                entity.as_object_mut().unwrap().remove("status");
            }
        }
    }
    export
}

/// Imports the entities of these kinds into an empty node, as `proffer catalog export` and `apply --publish` do.
async fn copy(node: &Node, kinds: &[&str]) -> Node {
    let export = export(node, kinds).await;
    let copy = Node::start().await;
    copy.ok("POST", "/api/v1/import?replace=true&publish=true", &export.to_string()).await;
    copy
}

#[tokio::test(start_paused = true)]
async fn an_exported_rule_stays_with_its_renamed_category() {
    let node = Node::start().await;
    node.ok("POST", "/api/v1/import", &catalog().to_string()).await;
    node.ok("PUT", "/api/v1/qualification-rules/r", r#"{"scope": "category", "scopeId": "Cards"}"#).await;
    node.ok("PUT", "/api/v1/categories/Cards", r#"{"name": "Credit"}"#).await;
    node.create("categories", r#"{"name": "Cards"}"#).await;
    let copy = copy(&node, &["categories", "qualification-rules"]).await;
    let rule = copy.ok("GET", "/api/v1/qualification-rules/r", "").await;
    let path = format!("/api/v1/categories/{}", rule["scopeId"].as_str().unwrap());
    assert_eq!(copy.ok("GET", &path, "").await["name"], "Credit");
    assert_eq!(copy.create("categories", r#"{"name": "Cards!"}"#).await, "cat_cards_3");
}

#[tokio::test(start_paused = true)]
async fn an_export_imports_in_the_state_that_later_changes_left() {
    let node = Node::start().await;
    let inventory = json!({"id": "i", "type": "inventory", "phase": 1, "position": 0});
    let call = json!({"id": "c", "type": "call_flow", "phase": 1, "position": 1, "config": {"flowKey": "paused"}});
    let flow =
        |key: &str, nodes: Value| json!({"key": key, "name": key, "draftConfig": {"version": 2, "nodes": nodes}});
    let names = ["Deleted", "Retyped", "Stricter"];
    let body = json!({
        "categories": names.map(|name| json!({"name": name, "customFields": [{"name": "p", "type": "number"}]})),
        "offers": names.map(|name| json!({"name": name, "status": "active", "category": name, "customFields": {"p": 1}})),
        "decision-flows": [flow("caller", json!([inventory, call])), flow("paused", json!([inventory])),
            flow("archived", json!([inventory]))],
    });
    node.ok("POST", "/api/v1/import?publish=true", &body.to_string()).await;
    node.create("decision-flows", &flow("unfinished", json!([])).to_string()).await;
    node.create("decision-flows", r#"{"key": "empty", "name": "empty", "status": "paused"}"#).await;
    node.create("offers", r#"{"name": "Old"}"#).await;
    for (path, patch) in [
        ("offers/Old", r#"{"status": "archived"}"#),
        ("categories/Retyped", r#"{"customFields": [{"name": "p", "type": "text"}]}"#),
        ("categories/Stricter", r#"{"customFields": [{"name": "q", "type": "text", "required": true}]}"#),
        ("decision-flows/paused", r#"{"status": "paused"}"#),
        ("decision-flows/archived", r#"{"status": "archived"}"#),
    ] {
        node.ok("PUT", &format!("/api/v1/{path}"), patch).await;
    }
    node.call("DELETE", "/api/v1/categories/Deleted?force=true", "").await;
    let copy = copy(&node, &["categories", "offers", "decision-flows"]).await;
    for path in ["/api/v1/offers", "/api/v1/decision-flows"] {
        let states = async |node: &Node| -> Vec<Value> {
            let state = |one: &Value| json!([one["id"], one["status"], one["categoryId"], one["customFields"]]);
            node.ok("GET", path, "").await["items"].as_array().unwrap().iter().map(state).collect()
        };
        assert_eq!(states(&copy).await, states(&node).await);
    }
    let written = copy.ok("PUT", "/api/v1/offers/Retyped", "{}").await;
    assert!(written["warnings"][0].as_str().unwrap().contains("/customFields/p"), "{written}");
    let typo = r#"{"id": "new", "name": "New", "category": "Retyped", "customFields": {"pp": "x"}}"#;
    assert_eq!(copy.call("POST", "/api/v1/import/offers", typo).await.status, StatusCode::BAD_REQUEST);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_schema_is_reported_instead_of_its_absence() {
    let node = Node::start().await;
    let mut body = catalog();
    body["schemas"][0]["fields"][1]["dataType"] = json!("huge");
    let reply = node.call("POST", "/api/v1/import", &body.to_string()).await;
    assert_eq!((reply.status, &reply.json()["lines"][0]["kind"]), (StatusCode::BAD_REQUEST, &json!("schemas")));
}

/// Lines that the reader of flat profiles takes, and lines that it must leave to the general reader.
fn profile_lines() -> Vec<String> {
    let with_attributes = [
        r#"{"b": 1, "a": -2.5, "ab": true, "text": "é \"x\"\n", "gone": null, "zero": -0.0, "empty": ""}"#,
        r#"{"zone": "Europe/Berlin"}"#,
        r#"{"zone": "Berlin"}"#,
        r#"{"zone": 1}"#,
        r#"{"zone": ""}"#,
        r#"{"a": 1, "b": 2, "a": 3}"#,
        r#"{"a": 1, "\u0061": 3}"#,
        r#"{"": 1}"#,
        r#"{"a": [1], "b": {"c": null}}"#,
        r#"{"a": 9007199254740993}"#,
        r#"{"a": 1e300}"#,
        "{}",
        "null",
        "[]",
    ];
    let many =
        |count: usize, suffix: &str| (0..count).map(|n| format!("\"{n}\"{suffix}")).collect::<Vec<_>>().join(",");
    let others = [
        r#""segments": ["b", "a", "B"]"#.to_owned(),
        r#""segments": []"#.to_owned(),
        r#""segments": null"#.to_owned(),
        r#""segments": [""]"#.to_owned(),
        r#""removeSegments": ["old"]"#.to_owned(),
        r#""segments": [], "segments": []"#.to_owned(),
        r#""unknown": 1"#.to_owned(),
        format!(r#""segments": [{}]"#, many(1_001, "")),
        format!(r#""attributes": {{{}}}"#, many(1_001, ":1")),
        format!(r#""attributes": {{"{}": 1}}"#, "n".repeat(257)),
        format!(r#""attributes": {{"a": "{}"}}"#, "x".repeat(70_000)),
    ];
    let members = with_attributes.map(|attributes| format!(r#""attributes": {attributes}"#)).into_iter().chain(others);
    let ids = [String::new(), "null".to_owned(), "c".repeat(257)].map(|id| format!(r#"{{"customerId": "{id}"}}"#));
    let lines = members.map(|members| format!(r#"{{"customerId": "ann", {members}}}"#));
    lines.chain(ids).chain([r#"["ann"]"#.to_owned()]).collect()
}

#[tokio::test(start_paused = true)]
async fn both_readers_of_profile_lines_give_the_same_result() {
    let node = Node::start().await;
    node.ok("PUT", "/api/v1/settings", r#"{"customerTimeZoneAttribute": "zone"}"#).await;
    for line in profile_lines() {
        for query in ["", "?replace=true", "?dryRun=true"] {
            let mut results = Vec::new();
            // Only the general reader takes a line that starts with a space.
            for body in [line.clone(), format!(" {line}")] {
                node.ok(
                    "PUT",
                    "/api/v1/profiles/ann",
                    r#"{"attributes": {"gone": 1, "kept": 2}, "segments": ["old"]}"#,
                )
                .await;
                let status = node.call("POST", &format!("/api/v1/import/profiles{query}"), &body).await.status;
                let profile = node.call("GET", "/api/v1/profiles/ann", "").await.json();
                results.push((status, profile["attributes"].clone(), profile["segments"].clone()));
            }
            assert_eq!(results[0], results[1], "{query} {line:.200}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_that_replaces_keeps_the_nulls_inside_objects() {
    let node = Node::start().await;
    let line = r#"{"customerId": "ann", "attributes": {"address": {"floor": null}}}"#;
    for (query, address) in [("", json!({})), ("?replace=true", json!({"floor": null}))] {
        node.ok("POST", &format!("/api/v1/import/profiles{query}"), line).await;
        assert_eq!(node.ok("GET", "/api/v1/profiles/ann", "").await["attributes"]["address"], address);
    }
}

#[tokio::test(start_paused = true)]
async fn imported_profiles_and_reference_rows_are_listed() {
    let node = Node::start().await;
    let fields = json!([{"name": "id", "dataType": "text", "isUnique": true}]);
    let body = json!({
        "settings": {"timeZone": "Asia/Tokyo"},
        "schemas": [{"name": "crm", "fields": fields}, {"name": "stores", "entityType": "reference", "fields": fields}],
        "profiles": [{"customerId": "ann", "attributes": {"age": 41}, "segments": ["vip"]}],
        "rows:crm": [{"id": "ann"}],
        "rows:stores": [{"id": "b"}, {"id": "a"}],
    });
    node.ok("POST", "/api/v1/import", &body.to_string()).await;
    let mut profiles = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(query) = cursor {
        let page = node.ok("GET", &format!("/api/v1/profiles{query}"), "").await;
        profiles.extend(page["items"].as_array().unwrap().clone());
        cursor = page["nextCursor"].as_str().map(|next| format!("?cursor={next}"));
    }
    let ann = json!({"customerId": "ann", "visitor": false, "attributes": {"age": 41}, "segments": ["vip"],
        "rows": {"crm": {"id": "ann"}}});
    assert_eq!(profiles, [ann]);
    let rows = node.ok("GET", "/api/v1/schemas/stores/rows?cursor=a", "").await;
    assert_eq!(rows, json!({"items": [{"id": "b"}], "nextCursor": null}));
    for path in ["profiles?cursor=4096", "profiles?cursor=0-z", "schemas/crm/rows"] {
        assert_eq!(node.call("GET", &format!("/api/v1/{path}"), "").await.status, 400, "{path}");
    }
}

/// A shard writes plain lines as a table. Any of these lines makes it write them one by one, with the same result.
#[tokio::test(start_paused = true)]
async fn the_last_line_of_a_person_wins_beside_lists_repeated_ids_and_merged_ids() {
    let line = |customer: &str, tier: Value| json!({"customerId": customer, "attributes": {"tier": tier}});
    let special_lines = [
        vec![line("ann", json!("last"))],
        vec![line("ann", json!(["a list"])), line("ann", json!("last"))],
        vec![line("ann", json!("first")), line("bob", json!(["a list"])), line("ann", json!("last"))],
        vec![line("ann", json!("first")), line("ann", json!("last"))],
        vec![line("ann", json!("first")), line("former", json!("last"))],
        vec![line("former", json!("first")), line("ann", json!("last"))],
    ];

    for special in special_lines {
        let node = Node::start().await;
        node.ok("PUT", "/api/v1/profiles/former", r#"{"attributes": {"age": 30}}"#).await;
        node.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "former"}"#).await;
        let plain = |number| line(&format!("c{number}"), json!("gold"));
        let lines = Vec::from_iter((0..20).map(plain).chain(special.clone()).chain((20..40).map(plain)));

        let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let answer = node.ok("POST", "/api/v1/import/profiles", &body).await;

        assert_eq!(answer["updated"], lines.len(), "{special:?}");
        let ann = node.ok("GET", "/api/v1/profiles/ann", "").await;
        assert_eq!(ann["attributes"], json!({"age": 30, "tier": "last"}), "{special:?}");
        for number in 0..40 {
            let other = node.ok("GET", &format!("/api/v1/profiles/c{number}"), "").await;
            assert_eq!(other["attributes"], json!({"tier": "gold"}), "{special:?}");
        }
    }
}
