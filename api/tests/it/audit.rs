//! The audit trail names who changed what, and shows every removal of an entry.

use axum::http::StatusCode;
use proffer_api::wire::audit::{SignedHead, verify};
use proffer_api::wire::value::read;
use proffer_engine::catalog::Role;
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use serde_json::{Value, json};

use crate::node::Node;

async fn entries(node: &Node, query: &str) -> Vec<Value> {
    node.ok("GET", &format!("/api/v1/audit{query}"), "").await["items"].as_array().unwrap().clone()
}

#[tokio::test(start_paused = true)]
async fn each_change_says_who_made_it_and_what_was_before() {
    let node = Node::start().await;
    let before = entries(&node, "").await.len();
    let offer = node.create("offers", r#"{"name": "Card", "priority": 40}"#).await;
    let path = format!("/api/v1/offers/{offer}");
    let excluded = node.call_as(Role::Editor, "PUT", &path, r#"{"emergencyExcluded": true}"#).await;
    assert_eq!(excluded.status, StatusCode::OK);
    assert_eq!(node.call("PUT", &path, r#"{"priority": 400}"#).await.status, StatusCode::BAD_REQUEST);
    node.ok("DELETE", &format!("{path}?force=true"), "").await;
    let made = &entries(&node, "").await[before..];
    let told: Vec<_> = made.iter().map(|entry| (&entry["actor"], &entry["keyId"], &entry["action"])).collect();
    let [admin, editor] = ["admin", "editor"].map(|role| (json!(role), json!(format!("key_{role}"))));
    let actions = [(&admin, "create"), (&editor, "update"), (&admin, "delete")].map(|(who, what)| (who, json!(what)));
    let expected: Vec<_> = actions.iter().map(|((name, id), action)| (name, id, action)).collect();
    assert_eq!(told, expected, "what was refused has changed nothing");
    assert!(made.iter().all(|entry| entry["kind"] == "offers" && entry["id"] == json!(offer)), "{made:?}");
    assert_eq!((&made[0]["before"], &made[0]["after"]["priority"]), (&Value::Null, &json!(40)));
    let toggled = (&made[1]["before"]["emergencyExcluded"], &made[1]["after"]["emergencyExcluded"]);
    assert_eq!(toggled, (&json!(false), &json!(true)));
    assert_eq!(made[1]["after"].get("priority"), None, "it stayed");
    assert_eq!((&made[2]["before"]["name"], &made[2]["after"]), (&json!("Card"), &Value::Null));
}

#[tokio::test(start_paused = true)]
async fn an_export_in_pages_is_whole_up_to_the_signed_head() {
    let node = Node::start().await;
    for number in 0..7 {
        node.create("channels", &json!({"name": format!("c{number}")}).to_string()).await;
    }
    let mut lines = Vec::new();
    let mut cursor = json!("0");
    while let Some(at) = cursor.as_str() {
        let page = node.ok("GET", &format!("/api/v1/audit?limit=3&cursor={at}"), "").await;
        lines.extend(page["items"].as_array().unwrap().iter().map(|entry| entry.to_string().into_bytes()));
        cursor = page["nextCursor"].clone();
    }
    let head = node.call("GET", "/api/v1/audit/head", "").await;
    let head = SignedHead::read(&read(&head.bytes).unwrap(), &mut Faults::new()).unwrap();
    assert!(head.is_genuine());
    let whole = verify(lines.iter().map(Vec::as_slice)).unwrap().unwrap();
    assert_eq!((whole.first, whole.last, whole.hash), (1, head.number, head.hash));
    assert_eq!(node.call_as(Role::Editor, "GET", "/api/v1/audit", "").await.status, StatusCode::FORBIDDEN);
    for query in ["?limit=0", "?limit=1001", "?cursor=x", "?since=1"] {
        assert_eq!(node.call("GET", &format!("/api/v1/audit{query}"), "").await.status, StatusCode::BAD_REQUEST);
    }
}
