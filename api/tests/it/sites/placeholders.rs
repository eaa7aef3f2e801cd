//! The text of a missing value never names a person.

use super::*;
use crate::node::key_of;

const PLACEHOLDERS: [&str; 16] = [
    "undefined",
    "null",
    "[object Object]",
    "NaN",
    "None",
    "ANONYMOUS",
    "00000000-0000-0000-0000-000000000000",
    " ",
    "\"null\"",
    "{{user.id}}",
    "\u{a0}\u{3000}\u{200b}",
    "[object HTMLInputElement]",
    "[object%20Object]",
    "%22null%22",
    "“null”",
    "{00000000-0000-0000-0000-000000000000}",
];

/// Opens a shop in which each person gets Bike once, and which would believe and merge any id.
async fn shop() -> Shop {
    let site = json!({"trustClaimedIds": true, "mergeOnSignIn": true, "callsPerSecondPerAddress": 0});
    Shop::open(json!([{"scope": "profile", "limit": 1}]), site).await
}

#[tokio::test(start_paused = true)]
async fn two_kevel_visitors_with_a_placeholder_are_two_people() {
    let shop = shop().await;
    for (key, second) in PLACEHOLDERS.map(|key| (key, "Bike")).into_iter().chain([("0", "Book"), ("nullah", "Book")]) {
        for expected in ["Bike", second] {
            assert_eq!(ad_name(&shop.ads(key, json!({})).await[0]), expected, "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_id_of_the_other_protocols_takes_a_placeholder() {
    let shop = shop().await;
    for id in PLACEHOLDERS.iter().flat_map(|id| [id, id]) {
        for member in ["visitor", "customer", "requestId"] {
            let answer = shop.ask(&[], json!({member: id})).await.json();
            assert_eq!(name(&answer["slots"]["hero"][0]), "Bike", "{member} {id}");
            assert_eq!(shop.hero(json!({"visitor": answer["visitor"]})).await["content"]["title"], "Book");
        }
        let event = json!({"xdm": {"identityMap": {"CRM": [{"id": id, "primary": true}], "ECID": [{"id": id}]}},
            "query": {"personalization": {"decisionScopes": ["hero"]}}});
        let answer = shop.post(&format!("{INTERACT}&requestId=undefined"), json!({"events": [event]})).await.json();
        assert_eq!(name(&answer["handle"][1]["payload"][0]["items"][0]["data"]), "Bike", "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_placeholder_is_never_merged_at_sign_in() {
    let shop = shop().await;
    shop.hero(json!({"visitor": "undefined", "customer": shop.token("web", json!({})).await})).await;
    let identities = json!({"CRM": [{"id": shop.token("stream", json!({})).await}], "ECID": [{"id": "null"}]});
    shop.post(INTERACT, json!({"events": [{"xdm": {"identityMap": identities}}]})).await;
    assert_eq!(shop.export("ann").await["merged"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn with_a_key_a_placeholder_is_refused_on_every_route_that_decides_or_writes() {
    let shop = shop().await;
    let key = key_of(Role::Channel);
    let schema = json!({"name": "crm", "entityType": "customer", "fields": [{"name": "id", "dataType": "varchar", "isUnique": true}]});
    shop.node.create("schemas", &schema.to_string()).await;
    let before = shop.node.counted().await;
    let named = |more: Value| with(json!({"customerId": "Undefined"}), &more);
    let adobe = json!({"xdm:propositionRequests": [{"xdm:activityId": "hero", "xdm:placementId": "Hero"}],
        "xdm:profiles": [{"xdm:identityMap": {"CRM": [{"xdm:id": "null"}]}}]});
    for (method, path, body, pointer) in [
        ("POST", "recommend", named(json!({})), "/customerId"),
        ("POST", "simulate", named(json!({})), "/customerId"),
        ("POST", "decisions", named(json!({"activities": ["hero"]})), "/customerId"),
        (
            "POST",
            "respond",
            named(json!({"offerId": "Bike", "outcome": "click", "idempotencyKey": "1"})),
            "/customerId",
        ),
        ("POST", "events", named(json!({"type": "login", "idempotencyKey": "1"})), "/customerId"),
        ("POST", "sites/web/customer-tokens", named(json!({})), "/customerId"),
        ("POST", "adobe/decisions", adobe, "/xdm:profiles/0/xdm:identityMap/CRM/0/xdm:id"),
        ("PUT", "profiles/null", json!({"segments": ["a"]}), "/path/customerId"),
        ("PATCH", "profiles/%5Bobject%20Object%5D", json!({"segments": ["a"]}), "/path/customerId"),
        ("PUT", "profiles/None/preferences", json!({"optOuts": [{"scope": "all"}]}), "/path/customerId"),
        ("POST", "profiles/null/merge", json!({"from": "ann"}), "/path/customerId"),
        ("POST", "profiles/ann/merge", json!({"from": "undefined"}), "/from"),
        ("POST", "import/profiles", named(json!({})), "/customerId"),
        ("POST", "import/opt-outs", named(json!({"scope": "all"})), "/customerId"),
        ("POST", "schemas/crm/rows", json!({"id": "nan"}), "/id"),
    ] {
        let reply = shop.node.call(method, &format!("/api/v1/{path}"), &body.to_string()).await;
        let problem = reply.json().to_string();
        let is_named = problem.contains(&format!(r#""pointer":"{pointer}""#)) && problem.contains("placeholder");
        assert!(reply.status == StatusCode::BAD_REQUEST && is_named, "{path}: {problem}");
    }
    let decide = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "user": {"key": "undefined"}});
    for (method, path, body, pointer) in [
        ("POST", "/api/v2", decide, "/user/key"),
        ("GET", "/udb/23/optout/i.gif?userKey=null", Value::Null, "/query/userKey"),
        ("GET", "/udb/23/read?userKey=undefined", Value::Null, "/query/userKey"),
        ("DELETE", "/udb/23?userKey=undefined", Value::Null, "/query/userKey"),
        ("POST", "/udb/23/consent", json!({"userKey": "None", "consent": {"gdpr": false}}), "/userKey"),
    ] {
        assert_eq!(browse(&shop.node, method, path, &[("X-Adzerk-ApiKey", &key)], &body).await.pointers(), [pointer]);
    }
    assert_eq!(shop.get("/udb/23/optout/i.gif?userKey=undefined").await.status, StatusCode::BAD_REQUEST);
    assert_eq!(shop.node.counted().await, before);
    assert_eq!(shop.node.call("DELETE", "/api/v1/profiles/null", "").await.status, StatusCode::NO_CONTENT);
    shop.node.ok("POST", "/api/v1/recommend", r#"{"customerId": "0"}"#).await;
}
