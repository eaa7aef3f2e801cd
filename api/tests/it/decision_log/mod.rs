//! The decision log and the reports, as a client reads them.

mod probabilities;
mod reports;

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::Node;

/// Channels `web` and `kiosk`. `Card` has a budget and wins; `Loan` takes nothing.
async fn bank() -> Node {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    node.create("channels", r#"{"name": "kiosk", "impressionMode": "implicit"}"#).await;
    let budget = json!({"maxDailyBudget": 100, "costPerAction": 0.25});
    node.create("offers", &json!({"name": "Card", "status": "active", "priority": 90, "budget": budget}).to_string())
        .await;
    node.create("offers", r#"{"name": "Loan", "status": "active", "priority": 50}"#).await;
    node
}

/// Decides until the answer has `count` offers, because a budget's first units need a moment to reach a shard.
async fn decide(node: &Node, body: Value, count: u64) -> Value {
    loop {
        if node.ok("POST", "/api/v1/simulate", &body.to_string()).await["count"] == count {
            return node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn recommend(node: &Node, customer: &str) -> Value {
    decide(node, json!({"customerId": customer, "channel": "web"}), 2).await
}

/// Reports an outcome of an answer's first offer. `body` has the outcome and its key.
async fn respond(node: &Node, answer: &Value, mut body: Value) -> Value {
    body["customerId"] = answer["customerId"].clone();
    (body["recommendationId"], body["rank"]) = (answer["recommendationId"].clone(), json!(1));
    node.ok("POST", "/api/v1/respond", &body.to_string()).await
}

/// Reads from `cursor` to the first empty page. Returns the records except watermarks, and the last cursor.
pub async fn read(node: &Node, query: &str, cursor: &str) -> (Vec<Value>, String) {
    let mut records = Vec::new();
    let mut cursor = cursor.to_owned();
    loop {
        let page = node.ok("GET", &format!("/api/v1/decision-log?cursor={cursor}&{query}"), "").await;
        page["nextCursor"].as_str().unwrap().clone_into(&mut cursor);
        let items = page["items"].as_array().unwrap();
        if items.is_empty() {
            return (records, cursor);
        }
        records.extend(items.iter().filter(|item| item["type"] != "watermark").cloned());
    }
}

pub async fn records(node: &Node, kind: &str) -> Vec<Value> {
    read(node, "", "").await.0.into_iter().filter(|record| record["type"] == kind).collect()
}

/// Returns some members of each record.
pub fn columns(records: &[Value], names: &[&str]) -> Value {
    records.iter().map(|record| names.iter().map(|name| record[name].clone()).collect::<Value>()).collect()
}

#[tokio::test(start_paused = true)]
async fn each_offer_of_a_decision_is_a_record_with_the_id_that_the_caller_got() {
    let node = bank().await;
    node.ok("PUT", "/api/v1/settings", r#"{"loggedAttributes": ["customer.tier", "context.page"]}"#).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"tier": "gold", "age": 40}}"#).await;
    let committed = decide(&node, json!({"customerId": "ann", "channel": "web", "context": {"page": 7}}), 2).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"tier": "lead"}}"#).await;
    let spooled = decide(&node, json!({"customerId": "bob", "channel": "web", "excludeOffers": ["Card"]}), 1).await;
    let empty =
        decide(&node, json!({"customerId": "cy", "channel": "web", "excludeOffers": ["Card", "Loan"]}), 0).await;

    let mut found = records(&node, "proposition").await;
    found.sort_by_key(|record| record["customerId"].to_string());
    let attributes = json!({"customer.tier": "gold", "context.page": 7});
    assert_eq!(
        columns(
            &found,
            &["customerId", "recommendationId", "rank", "offerName", "channel", "kind", "probability", "attributes"]
        ),
        json!([
            ["ann", committed["recommendationId"], 1, "Card", "web", "regular", 1.0, attributes],
            ["ann", committed["recommendationId"], 2, "Loan", "web", "regular", 1.0, attributes],
            ["bob", spooled["recommendationId"], 1, "Loan", "web", "regular", 1.0, {}],
            ["cy", empty["recommendationId"], null, null, "web", "empty", 1.0, {}],
        ])
    );
}

#[tokio::test(start_paused = true)]
async fn a_decision_has_the_same_records_whether_or_not_it_commits() {
    let node = Node::start().await;
    let offer = |name| json!({"name": name, "status": "active", "category": "Cards", "priority": 30});
    let catalog = json!({"channels": [{"name": "web"}], "offers": [offer("A"), offer("B")]});
    node.ok("POST", "/api/v1/import", &catalog.to_string()).await;
    // Only a page makes this decision commit.
    for (customer, page) in [("spooled", Value::Null), ("committed", json!("home"))] {
        decide(&node, json!({"customerId": customer, "channel": "web", "pageKey": page}), 2).await;
    }
    let found = records(&node, "proposition").await;
    let names = ["rank", "kind", "score", "probability", "propensity", "categoryId", "channel", "catalogRevision"];
    assert!(names.iter().all(|name| !found[0][name].is_null()), "{}", found[0]);
    assert_eq!(columns(&found[..2], &names), columns(&found[2..], &names));
    assert_eq!(columns(&found[..2], &["probability"]), json!([[0.5], [1.0]]));
}

#[tokio::test(start_paused = true)]
async fn outcomes_join_their_proposition_and_a_retry_leaves_no_record() {
    let node = bank().await;
    let answer = recommend(&node, "ann").await;
    for (outcome, key) in [("click", "a"), ("click", "a"), ("click", "b")] {
        respond(&node, &answer, json!({"outcome": outcome, "idempotencyKey": key})).await;
    }
    let order = json!({"outcome": "conversion", "idempotencyKey": "c", "orderId": "o1", "conversionValue": 40.5,
        "timestamp": "2026-06-01T12:01:00Z"});
    respond(&node, &answer, order).await;
    respond(
        &node,
        &answer,
        json!({"outcome": "conversion", "idempotencyKey": "d", "orderId": "o1", "conversionValue": -10}),
    )
    .await;

    let id = &records(&node, "proposition").await[0]["decisionId"];
    let found = records(&node, "outcome").await;
    assert!(found.iter().all(|outcome| outcome["decisionId"] == *id && outcome["rank"] == 1), "{found:?}");
    assert_eq!(
        columns(
            &found,
            &["outcome", "implied", "notCountedReason", "orderId", "value", "revenue", "spend", "clientTime"]
        ),
        json!([
            ["impression", true, null, null, null, 0, 0.25, null],
            ["click", false, null, null, null, 0, 0, null],
            ["click", false, "repeat", null, null, 0, 0, null],
            ["conversion", false, null, "o1", 40.5, 40.5, 0, "2026-06-01T12:01:00.000Z"],
            ["refund", false, null, "o1", -10, -10, 0, null],
        ])
    );
}

#[tokio::test(start_paused = true)]
async fn pages_of_any_size_have_each_record_once_and_an_empty_page_keeps_its_cursor() {
    let node = bank().await;
    for customer in ["a", "b", "c", "d"] {
        recommend(&node, customer).await;
        decide(&node, json!({"customerId": customer, "channel": "web", "excludeOffers": ["Card"]}), 1).await;
    }
    let ids = |records: &[Value]| records.iter().map(|record| record["id"].to_string()).collect::<BTreeSet<_>>();
    let (all, end) = read(&node, "", "").await;
    assert_eq!(ids(&all).len(), 12);
    for limit in [1, 2, 5] {
        let (paged, _) = read(&node, &format!("limit={limit}"), "").await;
        assert_eq!((paged.len(), ids(&paged)), (12, ids(&all)), "limit {limit}");
    }
    let answer = recommend(&node, "e").await;
    let release = json!({"customerId": "e", "recommendationId": answer["recommendationId"]});
    node.ok("POST", "/api/v1/release", &release.to_string()).await;
    let (new, _) = read(&node, "", &end).await;
    assert_eq!(
        columns(&new, &["type", "customerId"]),
        json!([["proposition", "e"], ["proposition", "e"], ["release", "e"]])
    );
    assert_eq!(read(&node, "from=2026-06-02", "").await.0, [] as [Value; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_foreign_cursor_and_other_bad_parameters_are_refused() {
    let node = bank().await;
    let (_, cursor) = read(&node, "", "").await;
    let (_, of_ann) = read(&node, "customerId=ann", "").await;
    let trace = node.ok("POST", "/api/v1/recommend?trace=true", r#"{"customerId": "c", "channel": "web"}"#).await;
    let trace = trace["meta"]["trace"]["record"].as_str().unwrap();
    for query in
        [&format!("cursor={}", &cursor[1..]), &format!("cursor={of_ann}"), &format!("cursor={trace}"), "cursor=%00"]
    {
        assert_eq!(
            node.call("GET", &format!("/api/v1/decision-log?{query}"), "").await.pointers(),
            ["/query/cursor"],
            "{query}"
        );
    }
    for (name, value) in [("limit", "0"), ("limit", "10001"), ("from", "soon"), ("customerId", "")] {
        let reply = node.call("GET", &format!("/api/v1/decision-log?{name}={value}"), "").await;
        assert_eq!(reply.pointers(), [format!("/query/{name}")]);
    }
    for role in [Role::Channel, Role::Viewer, Role::Editor] {
        assert_eq!(node.call_as(role, "GET", "/api/v1/decision-log", "").await.status, StatusCode::FORBIDDEN);
    }
}

#[tokio::test(start_paused = true)]
async fn an_erased_customer_vanishes_with_merged_ids_and_the_sums_stay() {
    let node = bank().await;
    for customer in ["visitor", "ann", "bob"] {
        let answer = recommend(&node, customer).await;
        respond(&node, &answer, json!({"outcome": "impression", "idempotencyKey": "k"})).await;
        decide(&node, json!({"customerId": customer, "channel": "web", "excludeOffers": ["Card"]}), 1).await;
    }
    node.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "visitor"}"#).await;
    let by_alias = recommend(&node, "visitor").await;
    let (of_ann, _) = read(&node, "customerId=ann", "").await;
    assert_eq!(of_ann.len(), 11, "{of_ann:?}");
    assert!(of_ann.iter().any(|record| record["recommendationId"] == by_alias["recommendationId"]));
    assert_eq!(columns(&records(&node, "merge").await, &["fromCustomerId", "customerId"]), json!([["visitor", "ann"]]));
    let report = node.ok("GET", "/api/v1/reports", "").await;

    node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    let (erasures, rest): (Vec<_>, Vec<_>) =
        read(&node, "", "").await.0.into_iter().partition(|record| record["type"] == "erasure");
    assert!(rest.len() == 4 && rest.iter().all(|record| record["customerId"] == "bob"), "{rest:?}");
    let hashes =
        |records: &[Value]| records.iter().map(|record| record["customerHash"].to_string()).collect::<BTreeSet<_>>();
    assert_eq!(hashes(&erasures), hashes(&of_ann));
    assert_eq!(node.ok("GET", "/api/v1/reports", "").await, report);

    node.clock.advance(Duration::from_secs(1));
    recommend(&node, "ann").await;
    assert_eq!(read(&node, "customerId=ann", "").await.0.len(), 2, "a customer who comes back is logged again");
}

#[tokio::test(start_paused = true)]
async fn an_erasure_keeps_the_records_of_a_shared_devices_other_users() {
    const DEVICE: &str = "visitor:web:tablet";
    for erased in ["ann", "ben", "cy", DEVICE] {
        let node = bank().await;
        let mut kept = BTreeSet::new();
        for user in ["ann", "ben", "ann", "cy", DEVICE] {
            node.clock.advance(Duration::from_secs(1));
            let answer = recommend(&node, DEVICE).await;
            if user != erased {
                kept.insert(answer["recommendationId"].to_string());
            }

            node.clock.advance(Duration::from_secs(1));
            if user != DEVICE {
                node.ok("POST", &format!("/api/v1/profiles/{user}/merge"), &json!({"from": DEVICE}).to_string()).await;
                node.ok("DELETE", &format!("/api/v1/profiles/{DEVICE}/alias"), "").await;
            }
        }

        node.ok("DELETE", &format!("/api/v1/profiles/{erased}"), "").await;

        let left = records(&node, "proposition").await;
        let left: BTreeSet<_> = left.iter().map(|record| record["recommendationId"].to_string()).collect();
        assert_eq!(left, kept, "{erased}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_spent_budget_raises_one_alert() {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "kiosk", "impressionMode": "implicit"}"#).await;
    node.create("offers", r#"{"name": "Gift", "status": "active", "caps": [{"scope": "global", "limit": 1}]}"#).await;
    while node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann", "channel": "kiosk"}"#).await["count"] != 1 {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_secs(20)).await;
    let found = records(&node, "alert").await;
    assert_eq!(columns(&found, &["alert", "offerName", "limit", "spent"]), json!([["budgetSpent", "Gift", 1, 1]]));
}

#[tokio::test(start_paused = true)]
async fn a_late_outcome_of_an_erased_customer_is_refused_under_every_id() {
    let node = bank().await;
    let merge = async |from: &str, into: &str| {
        node.ok("POST", &format!("/api/v1/profiles/{into}/merge"), &json!({"from": from}).to_string()).await;
    };
    let erase = async |id: &str| {
        node.clock.advance(Duration::from_millis(10));
        node.ok("DELETE", &format!("/api/v1/profiles/{id}"), "").await;
    };
    let click = async |id: &str, answer: &Value| {
        let body = json!({"customerId": id, "recommendationId": answer["recommendationId"], "rank": 1, "outcome": "click", "idempotencyKey": "k"});
        node.call("POST", "/api/v1/respond", &body.to_string()).await.status
    };

    let just_before = recommend(&node, "eve").await;
    erase("eve").await;
    assert_eq!(click("eve", &just_before).await, StatusCode::NOT_FOUND);

    let of_browser = recommend(&node, "shared").await;
    merge("shared", "ann").await;
    node.ok("DELETE", "/api/v1/profiles/shared/alias", "").await;
    merge("shared", "bob").await;
    erase("ann").await;
    assert_eq!(click("bob", &of_browser).await, StatusCode::NOT_FOUND);
}

#[tokio::test(start_paused = true)]
async fn an_erasure_covers_the_whole_link_of_a_device_that_was_merged_again() {
    let node = bank().await;
    for user in ["ann", "ben", "cy"] {
        node.ok("POST", &format!("/api/v1/profiles/{user}/merge"), r#"{"from": "visitor:web:v"}"#).await;
        node.clock.advance(Duration::from_secs(3_600));
    }
    node.ok("DELETE", "/api/v1/profiles/ann", "").await;

    let erasures = records(&node, "erasure").await;
    let ends_with_link = |record: &Value| record["until"].as_str().unwrap().starts_with("2026-06-01T13:00");
    assert!(erasures.iter().any(ends_with_link), "{erasures:?}");
}
