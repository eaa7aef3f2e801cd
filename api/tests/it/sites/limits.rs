//! Tests of the limits on calls and room, and of the answers beyond them.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_call_over_the_rate_gets_the_fallback_and_costs_others_nothing() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 4, "callsPerSecondPerAddress": 2})).await;
    let mut replies = Vec::new();
    for peer in ["203.0.113.1"; 6].into_iter().chain(["203.0.113.2", "203.0.113.3", "203.0.113.4"]) {
        replies.push(shop.ask(&[("peer", peer)], json!({"visitor": "v"})).await);
    }
    let offers: Vec<_> = replies.iter().map(|reply| reply.json()["slots"]["hero"][0].clone()).collect();
    assert_eq!(
        offers.iter().map(name).collect::<Vec<_>>().join(" "),
        "Bike Bike Hello Hello Hello Hello Bike Bike Hello"
    );
    assert_eq!((replies[2].header("proffer-degraded"), &offers[2]["fallback"]), ("rate", &json!(true)));
    // Outcomes have a rate of their own, and the fallback's token counts nothing.
    shop.report(&offers[0]["token"], "impression").await;
    shop.report(&offers[2]["token"], "click").await;
    assert_eq!(shop.history("visitor:web:v").await, (1, vec![]));
}

#[tokio::test(start_paused = true)]
async fn the_fallback_obeys_an_emergency_exclusion() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 1})).await;
    shop.node.ok("PUT", "/api/v1/offers/Hello?wait=all", r#"{"emergencyExcluded": true}"#).await;
    assert_eq!(name(&shop.hero(json!({})).await), "Bike");
    assert_eq!(shop.hero(json!({})).await, Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_site_cannot_lift_the_rate_that_the_operator_gave_its_tenant() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 0, "callsPerSecondPerAddress": 0})).await;
    shop.set_quotas(json!({"callsPerSecond": 1})).await;
    assert_eq!([name(&shop.hero(json!({})).await), name(&shop.hero(json!({})).await)], ["Bike", "Hello"]);
}

#[tokio::test(start_paused = true)]
async fn a_flood_from_pages_leaves_the_tenants_rate_to_callers_with_a_key() {
    for site in [json!({"callsPerSecondPerAddress": 2}), json!({"callsPerSecondPerAddress": 0})] {
        let shop = Shop::open(json!([]), site).await;
        shop.set_quotas(json!({"callsPerSecond": 20})).await;
        for _ in 0..50 {
            shop.post("/web/v1/web/events", json!({"events": []})).await;
        }
        for _ in 0..9 {
            shop.node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann"}"#).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn claims_leave_a_customer_room_for_the_retries_of_their_own_calls() {
    let site = json!({"trustClaimedIds": true, "callsPerSecondPerAddress": 0});
    let shop = Shop::open(json!([{"scope": "profile", "limit": 100_000}]), site).await;
    let ask = async |customer: &str, number: usize| {
        let body =
            json!({"customer": customer, "requestId": number.to_string(), "context": {"city": "x".repeat(1_000)}});
        shop.ask(&[], body).await.headers.get("proffer-degraded").cloned()
    };
    for number in 0..4_096 {
        if let Some(reason) = ask("ann", number).await {
            assert_eq!(reason, "room");
            let request = Request::post("/api/v1/recommend").header("X-API-Key", crate::node::key_of(Role::Channel));
            let request = request.header("Idempotency-Key", "k").body(Body::from(r#"{"customerId": "ann"}"#));
            return assert_eq!(shop.node.send(request.unwrap()).await.status, 200);
        }
    }
    panic!("the claims were never stopped");
}

#[tokio::test(start_paused = true)]
async fn each_decision_of_one_call_counts_toward_the_tenants_rate() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 0, "callsPerSecondPerAddress": 0})).await;
    shop.set_quotas(json!({"callsPerSecond": 4})).await;
    let events =
        |count| json!({"events": vec![json!({"query": {"personalization": {"decisionScopes": ["hero"]}}}); count]});
    shop.post("/ee/v1/interact?configId=stream", events(10)).await;
    assert!(shop.metric(r#"decisions_total{degraded="none"}"#).await <= 4);
    assert_eq!(shop.post("/ee/v1/interact?configId=stream", events(11)).await.pointers(), ["/events"]);
}
