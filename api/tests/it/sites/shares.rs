//! Tests of the shares of global caps that an address and a site's anonymous callers may take.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);
const NEIGHBOR: [(&str, &str); 1] = [("peer", "203.0.113.8")];

/// Returns the offers of those among `count` new visitors, all at once, who get Bike. The others must get Book.
async fn bike_offers(shop: &Shop, headers: &[(&str, &str)], count: usize) -> Vec<Value> {
    let replies = join_all((0..count).map(|_| shop.ask(headers, json!({})))).await;
    let mut offers: Vec<_> = replies.iter().map(|reply| reply.json()["slots"]["hero"][0].clone()).collect();
    assert!(offers.iter().all(|offer| name(offer) != "Hello"), "{offers:?}");
    offers.retain(|offer| name(offer) == "Bike");
    offers
}

/// Returns how often one address gets Bike in four bursts of calls. Shards get new units between the bursts.
async fn bikes(shop: &Shop, headers: &[(&str, &str)], burst: usize) -> usize {
    let mut count = 0;
    for _ in 0..4 {
        count += bike_offers(shop, headers, burst).await.len();
        sleep(Duration::from_millis(500)).await;
    }
    count
}

/// Opens a shop whose Bike has a global cap with the members of `cap`.
async fn budgeted(cap: Value, site: Value) -> Shop {
    let caps = json!([with(json!({"scope": "global"}), &cap)]);
    let shop = Shop::open(caps, with(json!({"callsPerSecondPerAddress": 0}), &site)).await;
    pass(&shop, Duration::ZERO).await;
    shop
}

/// Lets `time` pass, and the shards get their units.
async fn pass(shop: &Shop, time: Duration) {
    shop.node.clock.advance(time);
    sleep(Duration::from_secs(3)).await;
}

async fn account(shop: &Shop) -> Value {
    shop.node.ok("GET", "/api/v1/offers/Bike/budget", "").await["accounts"][0].clone()
}

async fn first_recommended(shop: &Shop) -> Value {
    let answer = shop.node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann", "limit": 1}"#).await;
    answer["decisions"][0]["offerName"].clone()
}

#[tokio::test(start_paused = true)]
async fn one_address_takes_a_tenth_of_a_cap_at_all_sites_together() {
    let shop = budgeted(json!({"limit": 500}), json!({})).await;
    shop.node.ok("PUT", "/api/v1/offers/Book?wait=all", r#"{"caps": [{"scope": "global", "limit": 100000}]}"#).await;
    pass(&shop, Duration::ZERO).await;
    assert_eq!(bikes(&shop, &[], 30).await, 50);
    assert_eq!(account(&shop).await["reserved"], 50);
    assert_eq!(shop.ask(&[], json!({})).await.header("proffer-degraded"), "address_share");
    assert_eq!(
        (shop.alloy(&[], json!({})).await.as_str(), ad_name(&shop.ads("v", json!({})).await[0])),
        ("Book", "Book")
    );

    assert_eq!(bike_offers(&shop, &NEIGHBOR, 1).await.len(), 1);
    assert_eq!(name(&shop.hero(json!({"customer": shop.token("web", json!({})).await})).await), "Bike");
    assert_eq!(first_recommended(&shop).await, "Bike");
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_cap_gives_a_share_in_each_of_its_windows() {
    // The cap, and the units of one address at noon, 13 hours later, and another 15 hours later.
    for (cap, expected) in [
        (json!({"limit": 20}), [5, 0, 0]),
        (json!({"limit": 100, "enforcement": "soft"}), [10, 0, 0]),
        (json!({"limit": 100, "per": "day", "countOn": "decision"}), [10, 10, 0]),
        (json!({"limit": 100, "per": "day", "window": "rolling"}), [10, 0, 10]),
        (json!({"limit": 100, "countOn": "click", "enforcement": "strict"}), [10, 10, 10]),
    ] {
        let shop = budgeted(cap.clone(), json!({})).await;
        let mut taken = Vec::new();
        for hours in [0, 13, 15] {
            pass(&shop, hours * HOUR).await;
            taken.push(bikes(&shop, &[], 12).await);
        }
        assert_eq!(taken, expected, "{cap}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_budget_of_money_is_shared_by_what_its_actions_cost() {
    let shop = budgeted(json!({"limit": 100_000}), json!({})).await;
    let budget =
        r#"{"budget": {"maxDailyBudget": 50, "costPerAction": 0.25, "countOn": "impression"}, "restart": true}"#;
    shop.node.ok("PUT", "/api/v1/offers/Bike?wait=all", budget).await;
    pass(&shop, Duration::ZERO).await;
    assert_eq!(bikes(&shop, &[], 30).await, 20);
}

#[tokio::test(start_paused = true)]
async fn hoarded_tokens_spend_only_a_share_of_a_cap_on_clicks() {
    let shop = budgeted(json!({"limit": 100, "countOn": "click"}), json!({})).await;
    let mut hoard = Vec::new();
    for _ in 0..40 {
        hoard.extend(bike_offers(&shop, &[], 1).await);
    }
    assert_eq!(hoard.len(), 40, "a proposition is no click");
    for offer in &hoard {
        shop.report(&offer["token"], "click").await;
        shop.report(&offer["token"], "click").await;
    }
    assert_eq!(account(&shop).await["spent"], 10);
    assert_eq!((bike_offers(&shop, &[], 1).await.len(), bike_offers(&shop, &NEIGHBOR, 1).await.len()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_retry_keeps_its_offer_and_a_dropped_call_still_counts() {
    let shop = budgeted(json!({"limit": 50, "countOn": "decision"}), json!({})).await;
    for _ in 0..3 {
        assert_eq!(name(&shop.hero(json!({"requestId": "first"})).await), "Bike");
    }
    for _ in 0..20 {
        // The caller closes its connection before the answer.
        _ = shop.ask(&[], json!({})).now_or_never();
        sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(account(&shop).await["spent"], 5);
    assert_eq!(name(&shop.hero(json!({"requestId": "first"})).await), "Bike");
}

#[tokio::test(start_paused = true)]
async fn one_address_cannot_price_a_paced_offer_out() {
    let cap = json!({"limit": 1_000, "per": "day", "pacing": "value"});
    let mut outcomes = Vec::new();
    for site in [json!({"capPercentPerAddress": 100}), json!({})] {
        let shop = budgeted(cap.clone(), site).await;
        let mut taken = 0;
        for _ in 0..30 {
            taken += bike_offers(&shop, &[], 4).await.len();
            shop.node.clock.advance(Duration::from_secs(2));
            sleep(Duration::from_millis(1_100)).await;
        }
        let worth = shop.node.ok("GET", "/api/v1/budgets", "").await["items"][0]["unitWorth"].as_f64().unwrap();
        let offer = first_recommended(&shop).await;
        pass(&shop, 2 * HOUR).await;
        outcomes.push((taken, worth, offer, bikes(&shop, &[], 12).await));
    }
    let [unbounded, (taken, worth, offer, later)] = &outcomes[..] else { unreachable!() };
    assert_eq!(unbounded.2, "Book", "{outcomes:?}");
    assert!((*taken, *later) == (5, 5) && *worth < 0.1 && offer == "Bike", "{outcomes:?}");
}

#[tokio::test(start_paused = true)]
async fn a_site_bounds_all_its_anonymous_callers_together() {
    let shop = budgeted(json!({"limit": 200}), json!({"capPercentAnonymous": 15})).await;
    let mut taken = 0;
    for _ in 0..3 {
        let peers: Vec<_> = (0..40).map(|number| format!("198.51.100.{number}")).collect();
        let calls = peers.iter().map(async |peer| bike_offers(&shop, &[("peer", peer)], 1).await.len());
        taken += join_all(calls).await.iter().sum::<usize>();
    }
    assert_eq!(taken, 30);
    assert_eq!(shop.ask(&[], json!({})).await.header("proffer-degraded"), "site_share");
    assert_eq!(shop.alloy(&[], json!({})).await, "Bike", "another site has its own share");
    assert_eq!(name(&shop.hero(json!({"customer": shop.token("web", json!({})).await})).await), "Bike");
    let refused =
        shop.node.call("PUT", "/api/v1/sites/Web", r#"{"capPercentAnonymous": 0, "capPercentPerAddress": 101}"#).await;
    assert_eq!(refused.pointers(), ["/capPercentPerAddress", "/capPercentAnonymous"]);
}

#[tokio::test(start_paused = true)]
async fn a_robot_cannot_choose_its_address() {
    let shop = Shop {
        node: budgeted(json!({"limit": 5_000}), json!({"capPercentPerAddress": 0.1})).await.node.behind("10.0.0.0/8"),
    };
    let mut got = [0; 3];
    for number in 0..20 {
        let forged = format!("198.51.100.{number}");
        let appended = format!("198.51.100.{number}, 203.0.113.9");
        got[0] += bike_offers(&shop, &[("X-Forwarded-For", &forged)], 1).await.len();
        got[1] += bike_offers(&shop, &[("peer", "10.0.0.1"), ("X-Forwarded-For", &appended)], 1).await.len();
        got[2] += bike_offers(&shop, &[("peer", &format!("2001:db8:0:{number:x}::1"))], 1).await.len();
    }
    assert_eq!((got, shop.metric(r#"faults_total{kind="proxy"}"#).await), ([5; 3], 20));
    assert_eq!(bike_offers(&shop, &[("peer", "10.0.0.1"), ("X-Forwarded-For", "203.0.113.10")], 1).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_undeclared_proxy_is_one_address_and_the_operator_is_told() {
    let shop = budgeted(json!({"limit": 500}), json!({})).await;
    let advice = async || {
        let mut found = Vec::new();
        for (path, member) in [("/cluster/doctor", "findings"), ("/cluster/status", "notice")] {
            let answer = shop.node.call_as(Role::Operator, "GET", path, "").await.json();
            found.push(answer[member].to_string().contains("--trusted-proxies 10.0.0.1"));
        }
        found
    };
    assert_eq!(advice().await, [false; 2]);
    let mut taken = 0;
    for number in 0..100 {
        taken += bike_offers(&shop, &[("peer", "10.0.0.1"), ("X-Forwarded-For", &format!("198.51.100.{number}"))], 1)
            .await
            .len();
    }
    // A stranger's header does not replace the advice.
    shop.ask(&[("X-Forwarded-For", "198.51.100.1")], json!({})).await;
    assert_eq!((taken, advice().await), (50, vec![true; 2]));
    tokio::time::advance(Duration::from_secs(601)).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(advice().await, [false; 2]);
}
