//! Keys are made, told once, replaced, expire and are revoked.

use std::time::Duration;

use axum::http::StatusCode;
use proffer_cluster::types::group::Group;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::{Node, key_of};

const KEYS: &str = "/api/v1/api-keys";
const HOUR: Duration = Duration::from_secs(3_600);

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text")).to_owned()
}

/// Makes a viewer's key: its id, and the key.
async fn viewer(node: &Node, expires_at: Option<&str>) -> (String, String) {
    let body = json!({"name": "report", "roles": ["viewer"], "expiresAt": expires_at});
    let made = node.ok("POST", KEYS, &body.to_string()).await;
    (text(&made["id"]), text(&made["key"]))
}

async fn rotate(node: &Node, id: &str, body: &str) -> String {
    let rotated = node.ok("POST", &format!("{KEYS}/{id}/rotate"), body).await;
    assert_eq!(rotated["id"], id);
    text(&rotated["key"])
}

async fn lets_in(node: &Node, key: &str) -> bool {
    let status = node.call_with(key, "GET", "/api/v1/offers", "").await.status;
    assert!([StatusCode::OK, StatusCode::UNAUTHORIZED].contains(&status), "{status}");
    status == StatusCode::OK
}

#[tokio::test(start_paused = true)]
async fn a_key_is_told_once_and_never_stored() {
    let node = Node::start().await;
    let made = node.call("POST", KEYS, r#"{"name": "report", "roles": ["viewer", "channel"]}"#).await;
    assert_eq!((made.status, made.header("cache-control")), (StatusCode::CREATED, "no-store"));
    let id = text(&made.json()["id"]);
    let key = text(&made.json()["key"]);
    assert!(key.starts_with(&format!("pfr_{id}_")) && lets_in(&node, &key).await);
    let listed = node.ok("GET", &format!("{KEYS}/{id}"), "").await;
    assert_eq!((&listed["name"], &listed["roles"]), (&json!("report"), &json!(["viewer", "channel"])));
    assert_eq!((&listed["expiresAt"], &listed["earlierUntil"]), (&Value::Null, &Value::Null));
    let all = node.call("GET", KEYS, "").await;
    assert!(all.json()["items"].as_array().unwrap().contains(&listed), "{all:?}");
    let secret = key.rsplit('_').next().unwrap().as_bytes();
    let is_in = |bytes: &[u8]| bytes.windows(secret.len()).any(|window| window == secret);
    assert!(is_in(&made.bytes) && !is_in(&all.bytes));
    assert!(!node.stored(Group::Meta).await.iter().any(|piece| is_in(piece)));
}

#[tokio::test(start_paused = true)]
async fn the_secret_before_works_as_long_as_a_rotation_says() {
    let node = Node::start().await;
    let (id, first) = viewer(&node, None).await;
    let second = rotate(&node, &id, r#"{"overlapSeconds": 7200}"#).await;
    node.clock.advance(HOUR);
    assert!(lets_in(&node, &first).await && lets_in(&node, &second).await);
    node.clock.advance(HOUR);
    assert!(!lets_in(&node, &first).await && lets_in(&node, &second).await);
    let third = rotate(&node, &id, "").await;
    assert!(lets_in(&node, &second).await, "a day, unless told");
    let last = rotate(&node, &id, r#"{"overlapSeconds": 0}"#).await;
    assert!(!lets_in(&node, &second).await && !lets_in(&node, &third).await && lets_in(&node, &last).await);
}

#[tokio::test(start_paused = true)]
async fn an_expired_key_lets_nobody_in() {
    let node = Node::start().await;
    let (id, key) = viewer(&node, Some("2026-06-01T13:00:00Z")).await;
    assert_eq!(node.ok("GET", &format!("{KEYS}/{id}"), "").await["expiresAt"], "2026-06-01T13:00:00Z");
    assert!(lets_in(&node, &key).await);
    node.clock.advance(HOUR);
    assert!(!lets_in(&node, &key).await);
    let again = node.call("POST", &format!("{KEYS}/{id}/rotate"), "").await;
    assert_eq!((again.status, again.pointers()), (StatusCode::BAD_REQUEST, vec!["/expiresAt".to_owned()]));
    let renewed = rotate(&node, &id, r#"{"expiresAt": "2026-07-01"}"#).await;
    assert!(lets_in(&node, &renewed).await && !lets_in(&node, &key).await);
}

#[tokio::test(start_paused = true)]
async fn a_revoked_key_lets_nobody_in_and_the_last_administrator_stays() {
    let node = Node::start().await;
    let (id, key) = viewer(&node, None).await;
    let path = format!("{KEYS}/{id}");
    assert_eq!(node.call("DELETE", &path, "").await.status, StatusCode::NO_CONTENT);
    assert!(!lets_in(&node, &key).await);
    assert_eq!(node.call("DELETE", &path, "").await.status, StatusCode::NOT_FOUND);
    let last = node.call("DELETE", &format!("{KEYS}/key_admin"), "").await;
    assert_eq!(last.status, StatusCode::CONFLICT, "{last:?}");
    assert!(lets_in(&node, &key_of(Role::Admin)).await);
}

#[tokio::test(start_paused = true)]
async fn administrators_of_a_tenant_make_themselves_no_operators() {
    let node = Node::start().await;
    let operator = format!("{KEYS}/key_operator");
    for (method, path, body) in [
        ("POST", KEYS, r#"{"name": "x", "roles": ["viewer", "operator"]}"#),
        ("POST", &format!("{operator}/rotate"), "{}"),
        ("DELETE", &operator, ""),
    ] {
        assert_eq!(node.call(method, path, body).await.status, StatusCode::FORBIDDEN, "{method} {path}");
    }
    let body = r#"{"name": "x", "roles": ["operator"]}"#;
    let made = node.call_as(Role::Operator, "POST", "/cluster/tenants/default/api-keys", body).await;
    let key = text(&made.json()["key"]);
    assert_eq!(node.call_with(&key, "GET", "/cluster/status", "").await.status, StatusCode::OK);
    let body = r#"{"name": "x", "roles": ["viewer"]}"#;
    let made = node.call_as(Role::Operator, "POST", "/cluster/tenants/default/api-keys", body).await;
    assert_eq!(made.status, StatusCode::FORBIDDEN, "nor do operators let themselves into a tenant");
}

#[tokio::test(start_paused = true)]
async fn what_is_wrong_with_a_key_is_told() {
    let node = Node::start().await;
    let before = node.ok("GET", KEYS, "").await;
    for (path, body, pointers) in [
        ("", r#"{"name": "", "roles": [], "expiresAt": "2020-01-01"}"#, &["/expiresAt", "/name", "/roles"][..]),
        ("", r#"{"roles": ["king"], "expiresAt": "soon", "x": 1}"#, &["/expiresAt", "/name", "/roles/0", "/x"]),
        ("/key_viewer/rotate", r#"{"overlapSeconds": 99999999}"#, &["/overlapSeconds"]),
        ("/key_viewer/rotate", r#"{"expiresAt": "2020-01-01"}"#, &["/expiresAt"]),
    ] {
        let reply = node.call("POST", &format!("{KEYS}{path}"), body).await;
        let mut found = reply.pointers();
        found.sort();
        assert_eq!(
            (reply.status, &found[..]),
            (StatusCode::BAD_REQUEST, &pointers.iter().map(ToString::to_string).collect::<Vec<_>>()[..]),
            "{body}"
        );
    }
    assert_eq!(node.ok("GET", KEYS, "").await, before);
    let (_, key) = viewer(&node, None).await;
    let cut = node.call_with(&key[..key.len() - 1], "GET", "/api/v1/offers", "").await;
    assert_eq!(cut.status, StatusCode::UNAUTHORIZED);
    assert!(text(&cut.json()["detail"]).contains("incomplete or mistyped"), "{cut:?}");
}
