//! Two tenants on one cluster: what one has does not exist for the other.

use axum::http::StatusCode;
use proffer_api::auth::access::Access;
use proffer_api::server::routes::routes;
use proffer_api::wire::value::read;
use proffer_engine::catalog::{EntityKind, Op, Role};
use serde_json::json;

use crate::node::{Node, Reply, key_of};

/// One of each kind that the engine's fixture lacks.
const MORE: &str = r#"{"kind":"guardrails","id":"grd_adults","body":{"name":"adults","expression":"customer.age > 17"}}
{"kind":"behavioral-metrics","id":"met_visits","body":{"name":"visits","events":["visit"]}}
{"kind":"algorithm-models","id":"mdl_bandit","body":{"name":"bandit","modelType":"thompson_bandit","config":{}}}"#;

/// Ids of the first tenant, by the part of the path that they follow.
const IDS: &[(&str, &str)] = &[
    ("categories", "cat_loans"),
    ("sub-categories", "sub_house"),
    ("offers", "o1"),
    ("creatives", "c1"),
    ("channels", "chn_web"),
    ("placements", "plc_hero"),
    ("collections", "col_all"),
    ("activities", "act_hero"),
    ("qualification-rules", "r1"),
    ("contact-policies", "p1"),
    ("schemas", "sch_customer"),
    ("rows", "ann"),
    ("decision-flows", "flow_base"),
    ("guardrails", "grd_adults"),
    ("behavioral-metrics", "met_visits"),
    ("algorithm-models", "mdl_bandit"),
    ("api-keys", "key_viewer"),
    ("experiments", "base"),
    ("profiles", "ann"),
];

/// Ids that nobody ever had, for one part of a path after the other.
const GHOSTS: [&str; 2] = ["ghost-7", "ghost-8"];

/// A node with a furnished tenant, and the key of an administrator of another one.
async fn two_tenants() -> (Node, String) {
    let node = Node::start().await;
    let fixture = include_str!("../../../engine/tests/golden/catalog_fixture.ndjson");
    for line in fixture.lines().chain(MORE.lines()) {
        let line = read(line.as_bytes()).unwrap();
        let member = |name: &str| line.as_map().unwrap().get(name).cloned().unwrap();
        let kind = EntityKind::parse(member("kind").as_text().unwrap()).unwrap();
        let id = member("id").as_text().unwrap().to_owned();
        node.author(Op::Create { kind, id, body: member("body") }).await;
    }
    node.author(Op::PublishFlow { id: "flow_base".to_owned() }).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"age": 41}}"#).await;
    node.ok("PUT", "/api/v1/settings", r#"{"tracePercent": 100}"#).await;
    node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann", "decisionFlowKey": "base"}"#).await;
    let made = node.call_as(Role::Operator, "POST", "/cluster/tenants", r#"{"tenant": "other"}"#).await;
    assert_eq!(made.status, StatusCode::CREATED, "{made:?}");
    let body = r#"{"name": "first", "roles": ["admin"]}"#;
    let made = node.call_as(Role::Operator, "POST", "/cluster/tenants/other/api-keys", body).await;
    let key = made.json()["key"].as_str().unwrap().to_owned();
    (node, key)
}

fn text(reply: &Reply) -> String {
    String::from_utf8(reply.bytes.clone()).unwrap()
}

/// Everything that a tenant's administrator can list.
async fn everything(node: &Node, key: &str) -> Vec<String> {
    let lists = routes()
        .iter()
        .filter(|route| route.method == "GET" && route.access != Access::Open)
        .filter(|route| route.path.starts_with("/api/v1/") && !route.path.contains('{'));
    let mut found = Vec::new();
    for route in lists {
        let answer = text(&node.call_with(key, "GET", route.path, "").await);
        // The log's cursor moves with the records of any tenant, and a page of profiles ends with its time.
        found.push(answer.split("nextCursor").next().unwrap().to_owned());
    }
    found
}

#[tokio::test(start_paused = true)]
async fn an_id_of_another_tenant_is_answered_like_one_that_never_was() {
    let (node, other) = two_tenants().await;
    let admin = key_of(Role::Admin);
    let set = json!({"name": "Rename", "changes": [{"kind": "offers", "id": "o1", "set": {"name": "New"}}]});
    let set = node.ok("POST", "/api/v1/change-sets", &set.to_string()).await;
    let before = everything(&node, &admin).await;
    let profile = text(&node.call("GET", "/api/v1/profiles/ann", "").await);
    let trace = node.ok("GET", "/api/v1/traces", "").await["items"][0]["id"].as_str().unwrap().to_owned();
    let of_part = |part: &str| match part {
        "traces" => &trace,
        "change-sets" => set["id"].as_str().unwrap(),
        _ => IDS.iter().find(|(of, _)| *of == part).map_or("none", |(_, id)| id),
    };
    let mut count = 0;
    let mut found = Vec::new();
    for route in routes() {
        if !route.path.starts_with("/api/v1/") || !route.path.contains('{') || route.path.contains("{kind}") {
            continue;
        }
        let mut theirs = route.path.to_owned();
        let mut nobodys = route.path.to_owned();
        let mut ids = Vec::new();
        let mut kind = "";
        for part in route.path.split('/') {
            if part.starts_with('{') {
                let id = of_part(kind);
                let ghost = GHOSTS[ids.len()];
                theirs = theirs.replace(part, id);
                nobodys = nobodys.replace(part, ghost);
                ids.push((id, ghost));
            }
            kind = part;
        }
        let (body, query) = match route.path.rsplit('/').next() {
            Some("rollback") => (r#"{"version": 1}"#, ""),
            Some("sub-categories") => (r#"{"name": "x", "id": "sub_house"}"#, ""),
            Some("approve") => (r#"{"hash": "0"}"#, ""),
            Some("diff") => ("", "?from=draft&to=draft"),
            Some(_) | None => ("{}", ""),
        };
        let reply = node.call_with(&other, route.method, &format!("{theirs}{query}"), body).await;
        let ghost = node.call_with(&other, route.method, &format!("{nobodys}{query}"), body).await;
        let expected = ids.iter().fold(text(&ghost), |text, (id, ghost)| text.replace(ghost, id));
        assert_eq!((reply.status, text(&reply)), (ghost.status, expected), "{} {theirs}", route.method);
        count += 1;
        if reply.status != StatusCode::NOT_FOUND {
            found.push(format!("{} {}: {}", route.method, route.path, reply.status.as_u16()));
        }
    }
    assert!(count > 60, "{count}");
    // Customers come into being by being named: these are the caller's own.
    let own = [
        "PUT /api/v1/profiles/{customerId}: 200",
        "PATCH /api/v1/profiles/{customerId}: 200",
        "GET /api/v1/profiles/{customerId}/preferences: 200",
        "PUT /api/v1/profiles/{customerId}/preferences: 400",
        "PATCH /api/v1/profiles/{customerId}/preferences: 200",
        "DELETE /api/v1/profiles/{customerId}: 204",
        "DELETE /api/v1/profiles/{customerId}/opt-outs: 204",
        "DELETE /api/v1/profiles/{customerId}/traces: 204",
        "DELETE /api/v1/profiles/{customerId}/alias: 204",
        "POST /api/v1/profiles/{customerId}/merge: 400",
    ];
    assert_eq!(found, own);
    let whole = node.ok("GET", &format!("/api/v1/traces/{trace}"), "").await["trace"].clone();
    let theirs = node.call_with(&other, "POST", "/api/v1/replay", &json!({"trace": whole}).to_string()).await;
    let nobodys = node.call_with(&other, "POST", "/api/v1/replay", r#"{"trace": "x"}"#).await;
    assert_eq!((theirs.status, text(&theirs)), (StatusCode::BAD_REQUEST, text(&nobodys)));
    assert_eq!(everything(&node, &admin).await, before, "nothing of it was touched");
    assert_eq!(text(&node.call("GET", "/api/v1/profiles/ann", "").await), profile);
}

#[tokio::test(start_paused = true)]
async fn a_reference_to_something_of_another_tenant_refers_to_nothing() {
    let (node, other) = two_tenants().await;
    for (method, path, body, id) in [
        ("DELETE", "/api/v1/offers?id=ID", "", "o1"),
        ("PUT", "/api/v1/offers", r#"{"id": "ID"}"#, "o1"),
        ("POST", "/api/v1/creatives", r#"{"name": "x", "offerId": "ID", "channelId": "web"}"#, "o1"),
        ("POST", "/api/v1/placements", r#"{"name": "x", "channelId": "ID"}"#, "chn_web"),
        ("POST", "/api/v1/decision-flows/publish", r#"{"id": "ID"}"#, "flow_base"),
        ("GET", "/api/v1/why-not?customerId=ann&offerId=ID", "", "o1"),
        ("POST", "/api/v1/recommend", r#"{"customerId": "ann", "channel": "ID"}"#, "web"),
        ("POST", "/api/v1/recommend", r#"{"customerId": "ann", "excludeOffers": ["ID"]}"#, "o1"),
        ("POST", "/api/v1/recommend", r#"{"customerId": "ann", "decisionFlowKey": "ID"}"#, "base"),
        ("POST", "/api/v1/decisions", r#"{"customerId": "ann", "activities": ["ID"]}"#, "act_hero"),
        (
            "POST",
            "/api/v1/respond",
            r#"{"customerId": "ann", "offerId": "ID", "outcome": "click", "idempotencyKey": "k"}"#,
            "o1",
        ),
    ] {
        let ask =
            async |id: &str| node.call_with(&other, method, &path.replace("ID", id), &body.replace("ID", id)).await;
        let reply = ask(id).await;
        let ghost = ask(GHOSTS[0]).await;
        assert!(reply.status.is_client_error(), "{method} {path} {body}: {reply:?}");
        assert_eq!(
            (reply.status, text(&reply)),
            (ghost.status, text(&ghost).replace(GHOSTS[0], id)),
            "{method} {path}"
        );
    }
    let decided = node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann", "channel": "web"}"#).await;
    let shown = json!({"customerId": "ann", "recommendationId": decided["recommendationId"], "rank": 1,
        "outcome": "click", "idempotencyKey": "k"});
    let reply = node.call_with(&other, "POST", "/api/v1/respond", &shown.to_string()).await;
    assert_eq!(reply.pointers(), ["/recommendationId"], "{reply:?}");
}

#[tokio::test(start_paused = true)]
async fn lists_of_a_tenant_hold_nothing_of_another() {
    let (node, other) = two_tenants().await;
    let marks = ["cat_loans", "Home hero", "One on web", "adults", "visits", "bandit", "key_admin"];
    let is_marked = |lists: &[String], mark: &str| lists.iter().any(|list| list.contains(mark));
    let own = everything(&node, &key_of(Role::Admin)).await;
    let theirs = everything(&node, &other).await;
    for mark in marks {
        assert!(is_marked(&own, mark) && !is_marked(&theirs, mark), "{mark}");
    }
    let listed = node.call_as(Role::Operator, "GET", "/cluster/tenants", "").await.json();
    let names: Vec<_> = listed["items"].as_array().unwrap().iter().map(|item| item["tenant"].clone()).collect();
    assert_eq!(names, ["default", "other"]);
    let again = node.call_as(Role::Operator, "POST", "/cluster/tenants", r#"{"tenant": "other"}"#).await;
    assert_eq!(again.status, StatusCode::CONFLICT);
    let wrong = node.call_as(Role::Operator, "POST", "/cluster/tenants", r#"{"tenant": "Ötzi"}"#).await;
    assert_eq!(wrong.pointers(), ["/tenant"]);
    let nobody = node
        .call_as(Role::Operator, "POST", "/cluster/tenants/none/api-keys", r#"{"name": "x", "roles": ["admin"]}"#)
        .await;
    assert_eq!(nobody.status, StatusCode::NOT_FOUND);
}
