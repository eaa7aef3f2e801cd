//! Tests of paced budgets, their certificate and the forecast, over HTTP.

use std::time::Duration;

use axum::http::StatusCode;
use futures_util::future::join_all;
use proffer_cluster::ports::testing::MemoryNetwork;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::node::{Node, in_batches};

const HOUR: Duration = Duration::from_secs(3_600);

/// The flow `value` scores Coupon by the request's `keen`, and the flow `tiny` by a hundredth of it. News always scores 0.1.
async fn shop(node: &Node, limit: u64, pacing: &str) -> String {
    let cap = json!({"key": "daily", "scope": "global", "limit": limit, "per": "day", "countOn": "decision", "pacing": pacing});
    let coupon = node.create("offers", &json!({"name": "Coupon", "status": "active", "caps": [cap]}).to_string()).await;
    node.create("offers", r#"{"name": "News", "status": "active"}"#).await;
    for (key, scale) in [("value", 1.0), ("tiny", 0.01)] {
        let formula = format!("{scale} * (offer.name == 'Coupon' ? attributes.keen : 0.1)");
        let nodes = json!([{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}},
            {"id": "score", "type": "score", "phase": 2, "position": 1, "config": {"method": "expression", "formula": formula}}]);
        node.create(
            "decision-flows",
            &json!({"key": key, "name": key, "draftConfig": {"version": 2, "nodes": nodes}}).to_string(),
        )
        .await;
        node.ok("POST", &format!("/api/v1/decision-flows/{key}/publish?wait=all"), "").await;
    }
    coupon
}

fn request(number: u64, keen: f64) -> Value {
    json!({"customerId": format!("c{number}"), "decisionFlowKey": "value", "limit": 1, "attributes": {"keen": keen}})
}

async fn pass(node: &Node, time: Duration) {
    node.clock.advance(time);
    sleep(Duration::from_millis(1_100)).await;
}

/// Sends ten customers, as keen as 0.15 to 1.05, every 6 minutes. Returns how keen those were who got Coupon.
async fn visit(node: &Node, hours: u64) -> Vec<f64> {
    let mut takers = Vec::new();
    for turn in 0..hours * 10 {
        let visits = (0..10).map(async |number| {
            let keen = 0.15 + (number * 3 % 10) as f64 / 10.0;
            let answer = node.ok("POST", "/api/v1/recommend", &request(turn * 10 + number, keen).to_string()).await;
            (answer["decisions"][0]["offerName"] == "Coupon").then_some(keen)
        });
        takers.extend(join_all(visits).await.into_iter().flatten());
        pass(node, HOUR / 10).await;
    }
    takers
}

async fn budgets(node: &Node) -> Value {
    sleep(Duration::from_secs(3)).await;
    node.ok("GET", "/api/v1/budgets", "").await
}

async fn forecast(node: &Node, body: Value) -> Value {
    let reply = node.call("POST", "/api/v1/forecast", &body.to_string()).await;
    assert_eq!(reply.status, StatusCode::OK, "{}", String::from_utf8_lossy(&reply.bytes));
    let lines: Vec<Value> =
        serde_json::Deserializer::from_slice(&reply.bytes).into_iter().map(Result::unwrap).collect();
    assert_eq!(lines[0]["type"], "progress");
    lines.last().unwrap().clone()
}

fn named<'a>(report: &'a Value, name: &str) -> &'a Value {
    report["offers"]
        .as_array()
        .unwrap()
        .iter()
        .find(|offer| offer["offerName"] == name)
        .unwrap_or_else(|| panic!("{report}"))
}

/// Serves the second half of a day on two nodes, and checks the budget and its certificate.
async fn serve_first_day() -> [Node; 2] {
    let nodes = Node::quiet_cluster(&MemoryNetwork::new(), ["first:1", "second:1"]).await;
    sleep(Duration::from_secs(3)).await;
    let node = &nodes[1];
    node.ok("PUT", "/api/v1/settings", r#"{"tracePercent": 100}"#).await;
    let coupon = shop(node, 240, "value").await;
    let takers = visit(node, 6).await;
    assert!(takers[80..].iter().all(|keen| *keen > 0.7), "{takers:?}");
    let evening = budgets(node).await;
    let item = &evening["items"][0];
    assert_eq!(
        json!([item["state"], item["used"], item["planned"], evening["yesterday"]]),
        json!(["onPlan", takers.len(), 120, null])
    );
    assert!((0.6..0.95).contains(&item["unitWorth"].as_f64().unwrap()), "{item}");
    let pacing = &node.ok("GET", &format!("/api/v1/offers/{coupon}/budget"), "").await["accounts"][0]["pacing"];
    assert_eq!((&pacing["unitWorth"], &pacing["history"][3]["planned"]), (&item["unitWorth"], &json!(60)));

    let rest = visit(node, 6).await;
    assert!((235..=240).contains(&(takers.len() + rest.len())), "{} + {}", takers.len(), rest.len());
    let morning = budgets(node).await;
    assert!(morning["items"][0]["unitWorth"].as_f64().unwrap() > 0.5, "the new day begins with a worth: {morning}");
    assert_eq!(json!([morning["yesterday"]["decisions"], morning["yesterday"]["atLeast"]]), json!([1_200, true]));
    let earned = takers.iter().chain(&rest).map(|keen| keen - 0.1).sum::<f64>() + 120.0;
    assert!((morning["yesterday"]["earned"].as_f64().unwrap() - earned).abs() < 1e-6, "{earned}: {morning}");
    nodes
}

#[tokio::test(start_paused = true)]
async fn a_paced_budget_is_certified_the_day_after() {
    let node = Node::start().await;
    pass(&node, 11 * HOUR).await;
    shop(&node, 40, "value").await;

    // A certificate needs a sample, and only one decision in a hundred is sampled.
    let calls = (100..600).map(async |number| {
        node.ok("POST", "/api/v1/recommend", &request(number, 0.05).to_string()).await;
    });
    in_batches(calls).await;
    let takers = visit(&node, 1).await;

    let yesterday = &budgets(&node).await["yesterday"];
    assert_eq!(json!([yesterday["decisions"], yesterday["atLeast"]]), json!([600, true]));
    let earned = takers.iter().map(|keen| keen - 0.1).sum::<f64>() + 60.0;
    assert!((yesterday["earned"].as_f64().unwrap() - earned).abs() < 1e-6, "{earned}: {yesterday}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_whole_paced_day_earns_nearly_its_bound_and_predicts_the_next() {
    let nodes = serve_first_day().await;
    visit(&nodes[1], 24).await;
    let yesterday = &budgets(&nodes[0]).await["yesterday"];
    assert!(
        yesterday["atLeast"] == false && (0.95..=1.0).contains(&yesterday["share"].as_f64().unwrap()),
        "{yesterday}"
    );
    let report = forecast(&nodes[0], json!({"until": "tomorrow"})).await;
    assert_eq!(report["assumptions"]["decisionsPerDay"], 2_400);
    let coupon = named(&report, "Coupon");
    assert!(
        coupon["deliveredByDay"].as_array().unwrap().iter().all(|count| (230..=240).contains(&count.as_u64().unwrap())),
        "{coupon}"
    );
    assert_eq!((&coupon["lost"][0]["stage"], &report["yesterday"]["delivered"]), (&json!("paced"), &json!(2_400)));
    assert!(coupon["yesterday"]["offPercent"].as_f64().unwrap() < 10.0, "{coupon}");
}

#[tokio::test(start_paused = true)]
async fn a_paced_score_is_explained_and_replayed_and_ends_with_its_cap() {
    let node = Node::start().await;
    let coupon = shop(&node, 240, "value").await;
    visit(&node, 3).await;
    // The price follows the last jump of the clock within a few seconds.
    sleep(Duration::from_secs(5)).await;
    let worth = budgets(&node).await["items"][0]["unitWorth"].as_f64().unwrap();
    let with = |keen, member: &str| {
        let mut body = request(1, keen);
        body[member] = json!(true);
        body.to_string()
    };
    let won = node.ok("POST", "/api/v1/simulate", &with(2.0, "explain")).await;
    let pacing = &won["decisions"][0]["explanation"]["rankingScores"]["pacing"];
    assert_eq!(json!([pacing["cap"], pacing["before"], pacing["unitWorth"]]), json!(["daily", 2, worth]));
    assert!((won["decisions"][0]["score"].as_f64().unwrap() + worth - 2.0).abs() < 2e-6);
    for keen in [worth + 0.05, 0.05] {
        let lost = node.ok("POST", &format!("/api/v1/why-not?offerId={coupon}"), &request(1, keen).to_string()).await;
        assert_eq!(lost["removed"]["stage"], "paced");
        let counted = if keen > worth { "so 0.05 counted." } else { "so nothing counted." };
        assert!(lost["summary"][2].as_str().unwrap().ends_with(counted), "{lost}");
    }
    let trace = node.ok("POST", "/api/v1/recommend", &with(2.0, "trace")).await["meta"]["trace"].clone();

    let score = async || {
        node.ok("POST", "/api/v1/simulate", &request(1, 2.0).to_string()).await["decisions"][0]["score"].clone()
    };
    for pacing in ["asap", "value"] {
        let cap = json!({"key": "daily", "scope": "global", "limit": 240, "per": "day", "countOn": "decision", "pacing": pacing});
        node.ok("PUT", &format!("/api/v1/offers/{coupon}"), &json!({"caps": [cap]}).to_string()).await;
        assert_eq!(score().await, 2, "{pacing}");
        visit(&node, 1).await;
        assert_eq!(score().await == 2, pacing == "asap");
    }
    let replayed = node.ok("POST", "/api/v1/replay", &json!({"trace": trace["record"]}).to_string()).await;
    assert_eq!(replayed["same"], true, "{replayed}");
}

#[tokio::test(start_paused = true)]
async fn a_burst_cannot_empty_a_paced_budget_and_a_silent_afternoon_is_told() {
    let node = Node::start().await;
    let coupon = shop(&node, 400, "value").await;
    for number in 0..400 {
        node.ok("POST", "/api/v1/recommend", &request(number, 1.0).to_string()).await;
    }
    let used = budgets(&node).await["items"][0]["used"].as_u64().unwrap();
    assert!((100..=150).contains(&used), "{used}");
    let held = node.ok("POST", &format!("/api/v1/why-not?offerId={coupon}"), &request(1, 9.0).to_string()).await;
    assert_eq!(json!([held["removed"]["stage"], held["removed"]["pacing"]["unitWorth"]]), json!(["paced", null]));
    for _ in 0..70 {
        pass(&node, HOUR / 10).await;
    }
    let item = &budgets(&node).await["items"][0];
    assert_eq!(json!([item["state"], item["leftOver"], item["lastsUntil"]]), json!(["staysUnused", 400 - used, null]));
    let page = String::from_utf8(node.call_as(Role::Operator, "GET", "/metrics", "").await.bytes.to_vec()).unwrap();
    assert!(page.contains("proffer_paced_budgets{state=\"stays_unused\"} 1"), "{page}");
}

#[tokio::test(start_paused = true)]
async fn the_lead_holds_against_released_units_and_stops_no_late_impression() {
    let node = Node::start().await;
    let cap = json!({"scope": "global", "limit": 400, "per": "day", "pacing": "even"});
    let offer = node.create("offers", &json!({"name": "Coupon", "status": "active", "caps": [cap]}).to_string()).await;
    let mut released = Vec::new();
    for _ in 0..5 {
        let mut proposed = Vec::new();
        for number in 0..60 {
            let answer =
                node.ok("POST", "/api/v1/recommend", &json!({"customerId": format!("c{number}")}).to_string()).await;
            let named = json!({"customerId": answer["customerId"], "recommendationId": answer["recommendationId"]});
            proposed.extend((answer["count"] == 1).then_some(named));
        }
        assert!((20..=30).contains(&proposed.len()), "{} with a lead of 20", proposed.len());
        for named in &proposed {
            node.ok("POST", "/api/v1/release", &named.to_string()).await;
        }
        released.extend(proposed);
        pass(&node, Duration::from_secs(3)).await;
        pass(&node, Duration::from_secs(3)).await;
    }
    for (number, mut body) in released.iter().cloned().enumerate() {
        (body["rank"], body["outcome"], body["idempotencyKey"]) =
            (json!(1), json!("impression"), json!(number.to_string()));
        assert_eq!(node.ok("POST", "/api/v1/respond", &body.to_string()).await["overCap"], false, "{number}");
        sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(node.ok("GET", &format!("/api/v1/offers/{offer}/budget"), "").await["spent"], released.len());
}

#[tokio::test(start_paused = true)]
async fn a_budget_that_begins_in_the_last_hour_passes_its_worth_on_at_midnight() {
    let node = Node::start().await;
    pass(&node, 11 * HOUR + HOUR / 10).await;
    shop(&node, 40, "value").await;
    visit(&node, 1).await;
    let item = &budgets(&node).await["items"][0];
    assert!(item["unitWorth"].as_f64().unwrap() > 0.2 && item["used"].as_u64().unwrap() < 10, "{item}");
}

#[tokio::test(start_paused = true)]
async fn the_plan_follows_the_offers_hours_and_status() {
    let node = Node::start().await;
    let path = format!("/api/v1/offers/{}", shop(&node, 400, "even").await);
    node.ok("PUT", &path, r#"{"schedule": {"timeWindow": {"start": "13:30", "end": "17:30"}}}"#).await;
    for (hours, planned) in [(1, 0), (1, 50), (3, 350), (1, 400)] {
        pass(&node, hours * HOUR).await;
        let item = &budgets(&node).await["items"][0];
        assert_eq!(json!([item["planned"], item["endsAt"]]), json!([planned, "2026-06-01T17:30:00Z"]));
    }
    node.ok("PUT", "/api/v1/settings", r#"{"timeZone": "America/New_York"}"#).await;
    pass(&node, Duration::from_secs(5)).await;
    assert_eq!(budgets(&node).await["items"][0]["endsAt"], "2026-06-01T21:30:00Z");
    node.ok("PUT", &path, r#"{"emergencyExcluded": true}"#).await;
    assert_eq!(budgets(&node).await["total"], 0, "a stopped offer leaves nothing to judge");
}

#[tokio::test(start_paused = true)]
async fn the_doctor_names_flows_whose_scores_differ_tenfold_on_one_budget() {
    let node = Node::start().await;
    shop(&node, 100, "value").await;
    visit(&node, 1).await;
    assert_eq!(node.call_as(Role::Operator, "GET", "/cluster/doctor", "").await.json()["findings"], json!([]));
    for number in 0..12 {
        let body = json!({"customerId": format!("c{number}"), "decisionFlowKey": "tiny", "attributes": {"keen": 0.6}});
        node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        sleep(Duration::from_secs(1)).await;
    }
    let findings = node.call_as(Role::Operator, "GET", "/cluster/doctor", "").await.json()["findings"].to_string();
    assert!(findings.contains(r#"in the flow \"value\" but 0.006 in the flow \"tiny\""#), "{findings}");
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_paced_is_refused_with_the_way_out() {
    let node = Node::start().await;
    let cap = |more: Value| {
        let mut cap = json!({"scope": "global", "limit": 9, "per": "day", "pacing": "value"});
        cap.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        json!({"caps": [cap]})
    };
    let budget =
        |members: &str| serde_json::from_str(&format!(r#"{{"budget": {{"pacing": "even"{members}}}}}"#)).unwrap();
    for (mut body, way_out) in [
        (cap(json!({"scope": "profile"})), "set scope to global"),
        (cap(json!({"enforcement": "soft"})), "set enforcement to strict"),
        (cap(json!({"countOn": "click"})), "set enforcement to strict"),
        (cap(json!({"window": "rolling"})), "window to calendar"),
        (cap(json!({"per": {"hours": 6}})), "set per to day"),
        (cap(json!({"per": "lifetime"})), "set schedule.endDate"),
        (budget(""), "set maxDailyBudget"),
        (budget(r#", "maxImpressions": 9"#), "set schedule.endDate"),
        (budget(r#", "maxDailyBudget": 9, "costPerAction": 1, "countOn": "click""#), "set countOn to impression"),
    ] {
        body["name"] = json!("Coupon");
        let reply = node.call("POST", "/api/v1/offers", &body.to_string()).await;
        let pointer = if body["caps"].is_null() { "/budget/pacing" } else { "/caps/0/pacing" };
        assert_eq!((reply.status, reply.pointers()), (StatusCode::BAD_REQUEST, vec![pointer.to_owned()]), "{body}");
        assert!(reply.json().to_string().contains(way_out), "{}", reply.json());
    }
}

#[tokio::test(start_paused = true)]
async fn a_forecast_carries_budgets_and_caps_from_decision_to_decision_and_counts_nothing() {
    let node = Node::start().await;
    let scarce = r#"{"name": "Bike", "status": "active", "priority": 90, "caps": [{"scope": "global", "limit": 150}]}"#;
    let bike = node.create("offers", scarce).await;
    let once = r#"{"name": "Book", "status": "active", "priority": 50, "caps": [{"scope": "profile", "limit": 1}]}"#;
    node.create("offers", once).await;
    node.create("offers", r#"{"name": "Pen", "status": "active", "priority": 10}"#).await;
    for number in 0..20 {
        node.ok("PUT", &format!("/api/v1/profiles/c{number}"), r#"{"attributes": {"age": 30}}"#).await;
    }
    let ask = |returning: u8, changes: Value| json!({"until": "2026-06-05", "profiles": {"request": {"limit": 1}}, "decisionsPerDay": 100, "returningPercent": returning, "changes": changes});
    let by_day =
        |report: &Value| json!(["Bike", "Book", "Pen"].map(|name| named(report, name)["deliveredByDay"].clone()));
    let loyal = forecast(&node, ask(100, json!([]))).await;
    assert_eq!(by_day(&loyal), json!([[50, 100, 0, 0, 0], [0, 0, 100, 0, 0], [0, 0, 0, 100, 100]]));
    assert!(named(&loyal, "Bike")["exhaustedAt"].as_str().unwrap().starts_with("2026-06-02T23:5"), "{loyal}");
    let reasons = ["Bike", "Pen"].map(|name| named(&loyal, name)["lost"][0]["stage"].clone());
    assert_eq!(
        json!([reasons, loyal["days"][4], loyal["yesterday"]]),
        json!([["global_cap", "rank"], "2026-06-05", null])
    );

    let raised = json!([{"kind": "offers", "id": "Bike", "set": {"caps": [{"scope": "global", "limit": 220}]}}]);
    let strangers = forecast(&node, ask(0, raised)).await;
    assert_eq!(by_day(&strangers), json!([[50, 100, 70, 0, 0], [0, 0, 30, 100, 100], [0, 0, 0, 0, 0]]));
    let moved = named(&strangers, "Bike");
    let taken = &moved["takenFrom"][0];
    assert_eq!(
        json!([moved["deliveredWithoutChanges"], taken["offerName"], taken["propositions"]]),
        json!([150, "Book", 70])
    );

    let mut large = ask(0, json!([]));
    large["decisionsPerDay"] = json!(70_000_000);
    large["until"] = json!("today");
    let large = forecast(&node, large).await;
    assert_eq!(json!([large["assumptions"]["weight"], named(&large, "Bike")["delivered"]]), json!([7_000, 150]));
    let all: u64 = ["Bike", "Book", "Pen"].iter().map(|name| named(&large, name)["delivered"].as_u64().unwrap()).sum();
    assert_eq!(all, 35_000_000, "who finds Bike gone gets the next best");
    assert!(named(&large, "Pen")["lost"][0]["decisions"].as_u64().unwrap() <= all);
    assert_eq!(node.ok("GET", &format!("/api/v1/offers/{bike}/budget"), "").await["spent"], 0);

    for (body, pointer) in [
        (json!({"until": "2026-05-01"}), "/until"),
        (json!({"until": "2027-05-01"}), "/until"),
        (json!({"until": "soon"}), "/until"),
        (json!({"until": "today"}), "/traces"),
        (json!({"until": "today", "profiles": {"request": {}}}), "/decisionsPerDay"),
        (json!({"until": "today", "profiles": {"request": {}, "limit": 1_001}}), "/profiles/limit"),
    ] {
        assert_eq!(node.call("POST", "/api/v1/forecast", &body.to_string()).await.pointers(), [pointer], "{body}");
    }
}
