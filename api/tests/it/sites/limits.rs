//! Tests of the limits on calls, reservations and room, and of the answers beyond them.

use std::time::Duration;

use futures_util::future::join_all;

use super::*;

/// Returns the number of `count` new visitors, all at once, who get Bike. The others must get Book.
async fn bikes(shop: &Shop, headers: &[(&str, &str)], count: usize) -> usize {
    let replies = join_all((0..count).map(|_| shop.ask(headers, json!({})))).await;
    let names: Vec<_> = replies.iter().map(|reply| name(&reply.json()["slots"]["hero"][0]).to_owned()).collect();
    assert!(names.iter().all(|name| name != "Hello"), "{names:?}");
    names.iter().filter(|name| *name == "Bike").count()
}

async fn budgeted(enforcement: &str, site: Value) -> Shop {
    let caps = json!([{"scope": "global", "limit": 100_000, "enforcement": enforcement}]);
    let limits = json!({"callsPerSecondPerAddress": 0, "reservationsPerHourPerAddress": 5});
    let shop = Shop::open(caps, with(limits, &site)).await;
    // The shards get their first units.
    tokio::time::sleep(Duration::from_secs(2)).await;
    shop
}

#[tokio::test(start_paused = true)]
async fn a_thousand_visitors_of_one_address_are_served_and_reserve_little() {
    let shop = budgeted("strict", json!({})).await;
    let mut reserved = 0;
    for _ in 0..20 {
        reserved += bikes(&shop, &[], 50).await;
    }
    assert_eq!(reserved, 5);
    assert_eq!(shop.node.ok("GET", "/api/v1/offers/Bike/budget", "").await["accounts"][0]["reserved"], 5);
    assert_eq!(shop.ask(&[], json!({})).await.header("proffer-degraded"), "reservations");
    assert_eq!(bikes(&shop, &[("peer", "203.0.113.8")], 1).await, 1);
    assert_eq!(name(&shop.hero(json!({"customer": shop.token("web", json!({})).await})).await), "Bike");
}

#[tokio::test(start_paused = true)]
async fn a_soft_cap_counts_as_a_reservation_and_an_uncapped_offer_does_not() {
    let shop = budgeted("soft", json!({})).await;
    shop.node.ok("PUT", "/api/v1/offers/Bike?wait=all", r#"{"priority": 1}"#).await;
    assert_eq!(bikes(&shop, &[], 20).await, 0);
    shop.node.ok("PUT", "/api/v1/offers/Bike?wait=all", r#"{"priority": 90}"#).await;
    assert_eq!(bikes(&shop, &[], 20).await, 5);
}

#[tokio::test(start_paused = true)]
async fn a_robot_cannot_choose_its_address() {
    let shop = Shop { node: budgeted("strict", json!({})).await.node.behind("10.0.0.0/8") };
    let mut got = [0; 3];
    for number in 0..20 {
        let (forged, appended) = (format!("198.51.100.{number}"), format!("198.51.100.{number}, 203.0.113.9"));
        got[0] += bikes(&shop, &[("X-Forwarded-For", &forged)], 1).await;
        got[1] += bikes(&shop, &[("peer", "10.0.0.1"), ("X-Forwarded-For", &appended)], 1).await;
        got[2] += bikes(&shop, &[("peer", &format!("2001:db8:0:{number:x}::1"))], 1).await;
    }
    assert_eq!((got, shop.metric(r#"faults_total{kind="proxy"}"#).await), ([5; 3], 20));
    assert_eq!(bikes(&shop, &[("peer", "10.0.0.1"), ("X-Forwarded-For", "203.0.113.10")], 1).await, 1);
}

#[tokio::test(start_paused = true)]
async fn behind_an_undeclared_proxy_only_the_sites_limit_applies() {
    let shop = budgeted("strict", json!({"reservationsPerHour": 12})).await;
    assert_eq!(bikes(&shop, &[("peer", "10.0.0.1"), ("X-Forwarded-For", "203.0.113.9")], 20).await, 12);
}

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

async fn set_quotas(shop: &Shop, quotas: &str) {
    let reply = shop.node.call_as(Role::Operator, "PUT", "/cluster/tenants/default/quotas?wait=all", quotas).await;
    assert!(reply.status.is_success(), "{}", reply.json());
}

#[tokio::test(start_paused = true)]
async fn a_site_cannot_lift_the_rate_that_the_operator_gave_its_tenant() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 0, "callsPerSecondPerAddress": 0})).await;
    set_quotas(&shop, r#"{"callsPerSecond": 1}"#).await;
    assert_eq!([name(&shop.hero(json!({})).await), name(&shop.hero(json!({})).await)], ["Bike", "Hello"]);
}

#[tokio::test(start_paused = true)]
async fn visitors_leave_a_quarter_of_the_profiles_to_callers_with_a_key() {
    let shop = Shop::open(json!([{"scope": "profile", "limit": 9}]), json!({"callsPerSecondPerAddress": 0})).await;
    set_quotas(&shop, r#"{"profiles": 40}"#).await;
    for number in 0..100 {
        shop.ask(&[], json!({"visitor": number.to_string()})).await;
    }
    assert_eq!(shop.ask(&[], json!({})).await.header("proffer-degraded"), "room");
    assert_eq!(name(&shop.hero(json!({"visitor": "0"})).await), "Bike");
    for customer in ["bob", "eve", "tim"] {
        shop.node.ok("PUT", &format!("/api/v1/profiles/{customer}"), r#"{"segments": ["new"]}"#).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_from_pages_leaves_the_tenants_rate_to_callers_with_a_key() {
    for site in [json!({"callsPerSecondPerAddress": 2}), json!({"callsPerSecondPerAddress": 0})] {
        let shop = Shop::open(json!([]), site).await;
        set_quotas(&shop, r#"{"callsPerSecond": 20}"#).await;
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
            return assert_eq!(ask(&shop.token("web", json!({})).await, 0).await, None);
        }
    }
    panic!("the claims were never stopped");
}

#[tokio::test(start_paused = true)]
async fn hoarded_tokens_leave_that_quarter_too() {
    let shop = Shop::open(json!([]), json!({"callsPerSecondPerAddress": 0})).await;
    set_quotas(&shop, r#"{"profiles": 40}"#).await;
    for offer in join_all((0..60).map(|_| shop.hero(json!({})))).await {
        shop.report(&offer["token"], "impression").await;
    }
    for customer in ["bob", "eve", "tim"] {
        shop.node.ok("PUT", &format!("/api/v1/profiles/{customer}"), r#"{"segments": ["new"]}"#).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_decision_of_one_call_counts_towards_the_tenants_rate() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 0, "callsPerSecondPerAddress": 0})).await;
    set_quotas(&shop, r#"{"callsPerSecond": 4}"#).await;
    let events =
        |count| json!({"events": vec![json!({"query": {"personalization": {"decisionScopes": ["hero"]}}}); count]});
    shop.post("/ee/v1/interact?configId=stream", events(10)).await;
    assert!(shop.metric(r#"decisions_total{degraded="none"}"#).await <= 4);
    assert_eq!(shop.post("/ee/v1/interact?configId=stream", events(11)).await.pointers(), ["/events"]);
}
