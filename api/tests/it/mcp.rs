//! `POST /mcp`: the tools do what their routes do, and no more. `ops/test-long mcp` runs the real clients.

use std::num::NonZeroU32;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use proffer_api::admission::rates::Rates;
use proffer_api::{Config, interface};
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::{Node, Reply, config, key_of};
use crate::real_cases::Shop;

const ADMIN: &str = "admin-key";

async fn send(node: &Node, method: &str, headers: &[(&str, &str)], body: &str) -> Reply {
    let usual =
        [("Host", "here"), ("Content-Type", "application/json"), ("Accept", "application/json, text/event-stream")];
    let request = Request::builder().method(method).uri("/mcp");
    let request = usual.iter().chain(headers).fold(request, |request, (name, value)| request.header(*name, *value));
    node.send(request.body(Body::from(body.to_owned())).unwrap()).await
}

fn message(method: &str, params: Value) -> String {
    json!({"jsonrpc": "2.0", "id": 0, "method": method, "params": params}).to_string()
}

/// Returns the JSON-RPC response to a request.
async fn ask(node: &Node, key: &str, method: &str, params: Value) -> Value {
    let reply = send(node, "POST", &[("X-API-Key", key)], &message(method, params)).await;
    assert_eq!((reply.status, reply.header("content-type")), (StatusCode::OK, "application/json"), "{reply:?}");
    reply.json()
}

/// Calls a tool. Returns its structured content, or the text of its refusal.
async fn call(node: &Node, key: &str, name: &str, arguments: Value) -> Result<Value, String> {
    let result = ask(node, key, "tools/call", json!({"name": name, "arguments": arguments})).await["result"].take();
    let text = result["content"][0]["text"].as_str().unwrap();
    if result["isError"] == true {
        assert_eq!(result.get("structuredContent"), None);
        return Err(text.to_owned());
    }
    assert_eq!(serde_json::from_str::<Value>(text).unwrap(), result["structuredContent"]);
    Ok(result["structuredContent"].clone())
}

async fn tools(node: &Node, key: &str) -> String {
    let listed = ask(node, key, "tools/list", json!({})).await;
    let names = listed["result"]["tools"].as_array().unwrap().iter().map(|tool| tool["name"].as_str().unwrap());
    names.collect::<Vec<_>>().join(" ")
}

#[tokio::test(start_paused = true)]
async fn old_and_new_clients_get_their_version_and_need_no_session() {
    let node = Node::start().await;
    let key = ("X-API-Key", ADMIN);
    for (asked, named) in [("2025-03-26", "2025-03-26"), ("2025-06-18", "2025-06-18"), ("2026-07-28", "2025-11-25")] {
        let params = json!({"protocolVersion": asked, "capabilities": {}, "clientInfo": {"name": "t", "version": "1"}});
        let reply = send(&node, "POST", &[key], &message("initialize", params)).await;
        assert_eq!(reply.json()["result"]["protocolVersion"], named);
        assert!(!reply.headers.contains_key("mcp-session-id"));
    }
    let notified = send(&node, "POST", &[key], r#"{"jsonrpc": "2.0", "method": "notifications/initialized"}"#).await;
    assert_eq!((notified.status, notified.bytes.len()), (StatusCode::ACCEPTED, 0));

    let meta = json!({"io.modelcontextprotocol/protocolVersion": "2026-07-28", "io.modelcontextprotocol/clientCapabilities": {}});
    for method in ["server/discover", "tools/list"] {
        let headers = [key, ("MCP-Protocol-Version", "2026-07-28"), ("Mcp-Method", method)];
        let result =
            send(&node, "POST", &headers, &message(method, json!({"_meta": meta}))).await.json()["result"].take();
        assert_eq!(
            json!([result["resultType"], result["ttlMs"], result["cacheScope"]]),
            json!(["complete", 0, "private"])
        );
        let text = result.to_string();
        assert!(!text.contains(":null") && !text.contains("$ref") && text.len() < 16_000, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_runs_only_if_its_headers_and_its_version_agree_with_it() {
    let node = Node::start().await;
    let version = "MCP-Protocol-Version";
    let method = ("Mcp-Method", "tools/call");
    let name = ("Mcp-Name", "search_offers");
    let new = (version, "2026-07-28");
    for (in_meta, headers, status, code) in [
        (Some(new.1), &[new, method, name][..], 200, None),
        (Some(new.1), &[new, method], 400, Some(-32020)),
        (Some(new.1), &[new, method, name, ("Mcp-Name", "report")], 400, Some(-32020)),
        (Some(new.1), &[method, name], 400, Some(-32020)),
        (None, &[("Mcp-Method", "tools/list")], 400, Some(-32020)),
        (None, &[new, method, name], 400, Some(-32602)),
        (Some("2099-01-01"), &[(version, "2099-01-01"), method, name], 400, Some(-32022)),
    ] {
        let meta = json!({"io.modelcontextprotocol/protocolVersion": in_meta, "io.modelcontextprotocol/clientCapabilities": {}});
        let call = message("tools/call", json!({"name": "search_offers", "_meta": meta}));
        let reply = send(&node, "POST", &[headers, &[("X-API-Key", ADMIN)]].concat(), &call).await;
        assert_eq!((reply.status.as_u16(), reply.json()["error"]["code"].as_i64()), (status, code), "{headers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn strangers_foreign_pages_and_malformed_messages_get_a_problem() {
    let node = Node::start().await;
    let key = ("X-API-Key", ADMIN);
    let list = message("tools/list", json!({}));
    let bearer = format!("Bearer {}", node.reader(Role::Drafter).await);
    let long_number = message("tools/call", json!({"name": "report", "arguments": {"offerId": 7}}))
        .replace('7', "123456789012345678901234");
    for (method, headers, body, status) in [
        ("POST", &[("Authorization", bearer.as_str())][..], &*list, 200),
        ("POST", &[key, ("Origin", "http://localhost:6274")], &list, 200),
        ("POST", &[], &list, 401),
        ("POST", &[("X-API-Key", "wrong")], &list, 401),
        ("POST", &[key, ("X-Tenant-Id", "other")], &list, 403),
        ("POST", &[key, ("Origin", "http://here")], &list, 403),
        ("POST", &[key, ("Origin", "http://localhost.example")], &list, 403),
        ("POST", &[key, ("Origin", "null")], &list, 403),
        ("GET", &[key], "", 405),
        ("DELETE", &[key], "", 405),
        ("POST", &[key], "{", 400),
        ("POST", &[key], "[]", 400),
        ("POST", &[key], &long_number, 400),
        ("POST", &[key], &" ".repeat(300_000), 413),
    ] {
        let reply = send(&node, method, headers, body).await;
        assert_eq!(reply.status, status, "{method} {headers:?}");
        assert_eq!(reply.header("content-type") == "application/problem+json", status != 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_sees_and_calls_only_the_tools_of_its_roles() {
    let node = Node::start().await;
    let drafter = key_of(Role::Drafter);
    let reader = node.reader(Role::Drafter).await;
    assert_eq!(tools(&node, &drafter).await, "search_offers report draft_change_set");
    assert_eq!(
        tools(&node, &reader).await,
        "explain search_offers report count_audience draft_change_set simulate_change_set"
    );
    assert_eq!(tools(&node, &key_of(Role::Channel)).await, "recommend check_code hold_code");
    assert_eq!(tools(&node, &key_of(Role::Monitor)).await, "");

    let refused = call(&node, &drafter, "recommend", json!({"customerId": "ann", "idempotencyKey": "1"})).await;
    assert!(refused.unwrap_err().contains("needs one of: channel, admin"));
    let refused = call(&node, &drafter, "explain", json!({"customerId": "ann", "offerId": "a"})).await;
    assert!(refused.unwrap_err().contains("customer-reader"));
    node.revoke(Role::Drafter).await;
    let reply = send(&node, "POST", &[("X-API-Key", &drafter)], &message("tools/list", json!({}))).await;
    assert_eq!(reply.status, StatusCode::UNAUTHORIZED);
}

#[tokio::test(start_paused = true)]
async fn the_reading_tools_answer_as_their_routes_do() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"attributes": {"age": 30}})).await;
    let tool = async |name, arguments| call(&shop.node, ADMIN, name, arguments).await.unwrap();
    let found = tool("search_offers", json!({"text": "a", "limit": 5, "excluded": null})).await;
    assert_eq!(found, shop.get("offer-search?text=a&limit=5").await);
    assert_eq!(tool("report", json!({"groupBy": "day,offer"})).await, shop.get("reports?groupBy=day,offer").await);
    let explained = tool("explain", json!({"customerId": "ann", "offerId": "A", "channel": "web"})).await;
    assert_eq!(explained, shop.post("why-not?offerId=A", json!({"customerId": "ann", "channel": "web"})).await);
    let rules = json!({"rules": [{"ruleType": "expression", "config": {"expression": "customer.age >= 18"}}]});
    assert_eq!(tool("count_audience", rules).await["count"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_recommend_takes_one_unit_and_one_without_a_key_takes_none() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1})).await;
    let recommend = async |key: Value| {
        call(&shop.node, ADMIN, "recommend", json!({"customerId": "ann", "channel": "web", "idempotencyKey": key}))
            .await
    };
    for key in [Value::Null, json!(""), json!("a\r\nX-Tenant-Id: other")] {
        assert!(recommend(key).await.unwrap_err().contains("\nidempotencyKey: "));
    }
    let first = recommend(json!("1")).await.unwrap();
    assert_eq!(first["decisions"][0]["offerName"], "A");
    assert_eq!(recommend(json!("1")).await.unwrap(), first);
    assert_eq!(recommend(json!("2")).await.unwrap()["decisions"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_repeated_hold_takes_one_unit_and_a_refused_code_is_a_refusal() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 2, "countOn": "redemption"})).await;
    let pool = json!({"name": "Spring", "offerId": "a", "kind": "shared", "code": "SPRING", "terms": {"percent": 20}});
    shop.post("code-pools", pool).await;
    let key = key_of(Role::Channel);
    let tool = async |name: &str, customer: &str, code: &str| {
        call(&shop.node, &key, name, json!({"customerId": customer, "code": code, "cartId": customer})).await
    };
    for (name, customer) in [("check_code", "cy"), ("hold_code", "ann"), ("hold_code", "ann"), ("hold_code", "bob")] {
        assert_eq!(tool(name, customer, "spring").await.unwrap()["terms"]["percent"], 20, "{name} {customer}");
    }
    assert!(tool("hold_code", "cy", "SPRING").await.unwrap_err().contains("usage_limit_reached"));
    assert!(tool("check_code", "cy", "WINTER").await.unwrap_err().starts_with("The code is refused: invalid"));
    let without_cart = call(&shop.node, &key, "hold_code", json!({"customerId": "cy", "code": "SPRING"})).await;
    assert!(without_cart.unwrap_err().contains("cartId"));
}

#[tokio::test(start_paused = true)]
async fn a_draft_that_exceeds_the_size_of_a_result_still_returns_its_id_and_summary() {
    let shop = Shop::open().await;
    let text = "x".repeat(1_000);
    let change = |number| json!({"kind": "offers", "set": {"name": format!("Bulk {number}"), "description": text}});
    let changes: Vec<Value> = (0..150).map(change).collect();

    let set = call(&shop.node, ADMIN, "draft_change_set", json!({"name": "Bulk", "changes": changes})).await.unwrap();
    assert!(set["id"].is_string());
    assert_eq!(json!([set["summary"][0]["created"], set["changes"], set["effects"]]), json!([150, null, null]));
}

#[tokio::test(start_paused = true)]
async fn an_agent_drafts_and_simulates_but_cannot_publish_even_as_an_admin() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"attributes": {"age": 30}})).await;
    let tool = async |name, arguments| call(&shop.node, ADMIN, name, arguments).await;
    let changes = json!([{"kind": "offers", "set": {"name": "B", "status": "active", "priority": 90}},
        {"kind": "offers", "id": "A", "set": {"emergencyExcluded": true}}]);
    let set = tool("draft_change_set", json!({"name": "B for A", "changes": changes})).await.unwrap();
    assert_eq!(json!([set["status"], set["authors"]]), json!(["draft", ["admin"]]));
    let profiles = json!({"request": {"channel": "web", "limit": 1}});
    let report = tool("simulate_change_set", json!({"changes": set["changes"], "profiles": profiles})).await.unwrap();
    assert_eq!(json!([report["decisions"], report["changed"]]), json!([1, 1]));

    for extra in ["publish", "status", "wait", "at", "path"] {
        let refused = tool("draft_change_set", json!({"name": "C", "changes": changes, extra: "all"})).await;
        assert!(refused.unwrap_err().contains(&format!("{extra}: unknown argument")));
    }
    let refused = tool("draft_change_set", json!({"name": "C", "changes": changes, "dryRun": "false&wait=all"})).await;
    assert!(refused.unwrap_err().ends_with("\ndryRun: must be true or false"));
    let approving = json!([{"kind": "change-sets", "id": set["id"], "publish": true}]);
    let refused = tool("draft_change_set", json!({"name": "C", "changes": approving})).await;
    assert!(refused.unwrap_err().contains("changes/0/kind: "));
    let unknown = ask(&shop.node, ADMIN, "tools/call", json!({"name": "publish_change_set"})).await;
    assert_eq!(unknown["error"]["code"], -32602);

    assert_eq!(shop.get("change-sets?status=draft").await["items"].as_array().unwrap().len(), 1);
    assert_eq!(shop.offers_for(json!({})).await, ["A"]);
}

#[tokio::test(start_paused = true)]
async fn a_tool_call_counts_once_toward_the_rate_and_its_refusal_is_a_result() {
    let mut node = Node::start().await;
    let rates = Rates { by_address: None, by_key: NonZeroU32::new(2) };
    node.interface = interface(node.handle.clone(), Config { rates, ..config(&node.clock, 7) });
    for _ in 0..2 {
        call(&node, ADMIN, "search_offers", json!({})).await.unwrap();
    }
    assert!(call(&node, ADMIN, "search_offers", json!({})).await.unwrap_err().contains("Wait a moment"));
    let listed = send(&node, "POST", &[("X-API-Key", ADMIN)], &message("tools/list", json!({}))).await;
    assert_eq!(listed.status, StatusCode::TOO_MANY_REQUESTS);
}
