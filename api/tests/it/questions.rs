//! Whatever is asked of what would be or what was, nothing is counted, held or written by it.

use std::sync::LazyLock;
use std::time::Duration;

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::node::{Counted, Node, PausedRuntime};
use crate::traces::shop;

/// A shop with customers who have a history, and what it has counted of them.
struct Shop {
    node: Node,
    offers: Vec<String>,
    /// Traces of what was decided.
    records: Vec<Value>,
    /// Changes that can be made together.
    changes: Vec<Value>,
    counted: Counted,
}

static RUNTIME: LazyLock<PausedRuntime> = LazyLock::new(PausedRuntime::new);
static SHOP: LazyLock<Shop> = LazyLock::new(|| RUNTIME.block_on(open()));

async fn open() -> Shop {
    let node = shop().await;
    let strict = json!({"name": "held", "ruleType": "customer_total_cap", "priority": 10,
        "config": {"maxTotal": 40, "periodType": "daily", "enforcement": "strict"}});
    node.create("contact-policies", &strict.to_string()).await;
    let flow = |key: &str, flow_config: Value| {
        json!({"key": key, "name": key, "draftConfig": {"version": 2, "flowConfig": flow_config, "nodes": [
            {"id": "i", "type": "inventory", "phase": 1, "position": 0, "config": {}},
            {"id": "c", "type": "contact_policy", "phase": 1, "position": 1, "config": {}}]}})
    };
    let mut flows = Vec::new();
    let holdout = json!({"experiment": {"enabled": true, "holdoutPercent": 50}});
    for body in [flow("plain", json!({})), flow("trial", holdout)] {
        let id = node.create("decision-flows", &body.to_string()).await;
        node.ok("POST", &format!("/api/v1/decision-flows/{id}/publish"), "").await;
        flows.push(id);
    }
    let mut records = Vec::new();
    for turn in 0..24 {
        let customer = format!("c{}", turn % 6);
        if turn < 6 {
            let segments = if turn % 2 == 0 { json!(["even"]) } else { json!([]) };
            let body = json!({"attributes": {"age": 20 + 5 * turn}, "segments": segments});
            node.ok("PUT", &format!("/api/v1/profiles/{customer}"), &body.to_string()).await;
        }
        let body = json!({"customerId": customer, "channel": if turn % 3 == 0 { "kiosk" } else { "web" }, "trace": true,
            "decisionFlowKey": if turn % 4 == 0 { "trial" } else { "plain" }, "limit": 1 + turn % 3});
        let answer = node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        records.push(answer["meta"]["trace"]["record"].clone());
        if let Some(first) = answer["decisions"].get(0).filter(|_| turn % 2 == 0) {
            let respond = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": first["rank"],
                "outcome": "click", "idempotencyKey": turn.to_string()});
            node.ok("POST", "/api/v1/respond", &respond.to_string()).await;
        }
    }
    let offers = node.ok("GET", "/api/v1/offers", "").await;
    let offers = offers["items"].as_array().unwrap().iter().map(|offer| offer["id"].as_str().unwrap().to_owned());
    let offers: Vec<String> = offers.collect();
    let cap = json!([{"scope": "global", "limit": 3, "per": "day"}]);
    let changes = vec![
        json!({"kind": "offers", "id": offers[1], "set": {"status": "paused"}}),
        json!({"kind": "offers", "id": offers[2], "set": {"priority": 100, "caps": []}}),
        json!({"kind": "offers", "id": offers[4], "delete": true}),
        json!({"kind": "offers", "set": {"name": "New", "status": "active", "category": "x", "priority": 99, "caps": cap}}),
        json!({"kind": "contact-policies", "set": {"name": "seldom", "ruleType": "cooldown", "config": {"cooldownHours": 1}}}),
        json!({"kind": "decision-flows", "id": flows[0], "publish": true,
            "set": {"draftConfig": flow("plain", json!({}))["draftConfig"]}}),
    ];
    let counted = node.counted().await;
    Shop { node, offers, records, changes, counted }
}

/// Method, path with query, body.
type Question = (&'static str, String, Value);

/// Generates the request of a decision, without its customer.
fn requests() -> impl Strategy<Value = Value> {
    let flow = prop::sample::select(vec![Value::Null, json!("plain"), json!("trial")]);
    let segments = prop::sample::subsequence(vec!["even", "s", "vip"], 0..=3);
    let channel = prop::sample::select(vec!["web", "kiosk"]);
    (channel, flow, segments, 1..=8_u32, any::<[bool; 3]>(), 0..9_u32).prop_map(
        |(channel, flow, segments, limit, [explain, debug, trace], weather)| {
            json!({"channel": channel, "decisionFlowKey": flow, "segments": segments, "limit": limit, "explain": explain,
                "debug": debug, "trace": trace, "context": {"weather": weather}})
        },
    )
}

fn customers() -> impl Strategy<Value = String> {
    (0..8_u32).prop_map(|number| format!("c{number}"))
}

fn segments() -> impl Strategy<Value = Value> {
    prop::sample::select(vec![Value::Null, json!("even"), json!("nobody")])
}

/// Generates changes, and the flow that would decide.
fn changes() -> impl Strategy<Value = Value> {
    let flow = prop::sample::select(vec![Value::Null, json!("plain"), json!("trial")]);
    (prop::sample::subsequence(SHOP.changes.clone(), 0..=SHOP.changes.len()), flow)
        .prop_map(|(changes, flow)| json!({"changes": changes, "decisionFlowKey": flow}))
}

fn questions() -> impl Strategy<Value = Question> {
    let simulate = (customers(), requests()).prop_map(|(customer, mut body)| {
        body["customerId"] = json!(customer);
        ("POST", "/api/v1/simulate".to_owned(), body)
    });
    let why_not = (customers(), prop::sample::select(SHOP.offers.clone()), any::<bool>()).prop_map(
        |(customer, offer, is_kiosk)| {
            let channel = if is_kiosk { "kiosk" } else { "web" };
            let path = format!("/api/v1/why-not?customerId={customer}&offerId={offer}&channel={channel}");
            ("GET", path, Value::Null)
        },
    );
    let replay = prop::sample::select(SHOP.records.clone())
        .prop_map(|record| ("POST", "/api/v1/replay".to_owned(), json!({"trace": record})));
    let recorded = (prop::sample::subsequence(SHOP.records.clone(), 1..=SHOP.records.len()), changes());
    let recorded = recorded.prop_map(|(records, mut body)| {
        body["traces"] = json!(records);
        ("POST", "/api/v1/what-if".to_owned(), body)
    });
    let sampled = (segments(), 1..20_u32, requests(), changes()).prop_map(|(segment, limit, request, mut body)| {
        body["profiles"] = json!({"segment": segment, "limit": limit, "request": request});
        ("POST", "/api/v1/what-if".to_owned(), body)
    });
    let batch = (segments(), requests()).prop_map(|(segment, request)| {
        let body = json!({"segment": segment, "request": request, "dryRun": true});
        ("POST", "/api/v1/batch-decisions".to_owned(), body)
    });
    prop_oneof![simulate, why_not, replay, recorded, sampled, batch]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(40, 12)))]

    #[test]
    fn no_question_moves_a_counter((method, path, body) in questions()) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = RUNTIME.block_on(SHOP.node.call(method, &path, &body));
        let text = String::from_utf8_lossy(&reply.bytes);
        prop_assert!(reply.status.is_success(), "{path}: {text}");
        prop_assert!(!text.contains(r#"{"type":"problem""#) && !text.contains(r#"{"type":"brokenOff""#), "{text}");
        // A write in the background would count too.
        RUNTIME.block_on(async { tokio::time::sleep(Duration::from_millis(50)).await });
        prop_assert_eq!(&RUNTIME.block_on(SHOP.node.counted()), &SHOP.counted);
    }
}
