//! Calls without a key flood each table. Calls with a key must still pass.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::collections::BTreeSet;

use super::tracking::visitors_order;
use super::visitors::{opt_out, used};
use super::*;
use crate::node::{in_batches, key_of};

/// A way to write without a key.
#[derive(Clone, Copy, Debug)]
enum Flood {
    NewVisitors,
    OneVisitor,
    ClaimedNewIds,
    ClaimedCustomer,
    OneToken,
    NewTokens,
    SignIns,
    AlloyVisitors,
    AlloyOptOuts,
    KevelVisitors,
    KevelOptOuts,
    KevelConsentByToken,
    KevelAttributes,
    KevelInterests,
    KevelRetargeting,
    KevelErasures,
    PixelsOfAServer,
    TrackedOrders,
}

/// Each table with a quota that a flood reaches soon.
const TABLES: [(&str, u64); 13] = [
    ("profiles", 32),
    ("profileBytes", 100_000),
    ("names", 16),
    ("decisionKeyBytes", 40_000),
    ("outcomeKeys", 16),
    ("eventKeys", 16),
    ("erasures", 16),
    ("visitors", 8),
    ("visitorBytes", 20_000),
    ("visitorHistoryBytes", 60_000),
    ("visitorOptOuts", 8),
    ("visitorErasures", 8),
    ("siteOutcomeKeys", 16),
];

impl Flood {
    /// Sends call `number` of the flood. Any answer is acceptable.
    async fn send(self, shop: &Shop, number: usize) {
        let id = format!("u{number}");
        let web = async |who: Value| {
            let offer = shop.hero(with(who, &json!({"requestId": id}))).await;
            let events = ["impression", "click"].map(|outcome| json!({"token": offer["token"], "outcome": outcome}));
            shop.post("/web/v1/web/events", json!({"events": events})).await;
        };
        let user = async |method: &str, call: &str, customer: &str, body: Value| {
            let token = shop.token("23", json!({"customerId": customer, "profileAccess": true})).await;
            let reply = browse(&shop.node, method, &format!("/udb/23{call}userKey={token}"), &[], &body).await;
            assert!(matches!(reply.status.as_u16(), 200 | 204 | 400 | 409 | 429), "{self:?}: {reply:?}");
        };
        match self {
            Flood::NewVisitors => web(json!({})).await,
            Flood::OneVisitor => web(json!({"visitor": "v"})).await,
            Flood::ClaimedNewIds => web(json!({"customer": id})).await,
            Flood::ClaimedCustomer => web(json!({"customer": "ann"})).await,
            Flood::OneToken => web(json!({"customer": shop.token("web", json!({})).await})).await,
            Flood::NewTokens => web(json!({"customer": shop.token("web", json!({"customerId": id})).await})).await,
            Flood::SignIns => {
                web(json!({"visitor": id})).await;
                let token = shop.token("web", json!({"customerId": format!("c{}", number / 10)})).await;
                shop.hero(json!({"visitor": id, "customer": token})).await;
            }
            Flood::AlloyVisitors => {
                let events = json!({"events": [{"query": {"personalization": {"decisionScopes": ["hero"]}}}]});
                shop.post(&format!("{INTERACT}&requestId={id}"), events).await;
            }
            Flood::AlloyOptOuts => {
                let out = json!({"consent": [{"value": {"general": "out"}}]});
                shop.post("/ee/v1/privacy/set-consent?configId=stream", out).await;
            }
            Flood::KevelVisitors => {
                let ads = shop.ads(&format!("pfv_{id}"), json!({})).await;
                shop.get(ads[0]["impressionUrl"].as_str().unwrap()).await;
            }
            Flood::KevelOptOuts => drop(opt_out(shop, &format!("pfv_{id}")).await),
            Flood::KevelConsentByToken => user("POST", "/consent?", &id, json!({"consent": {"gdpr": false}})).await,
            Flood::KevelAttributes => user("POST", "/custom?", "ann", json!({&id: "x".repeat(1_000)})).await,
            Flood::KevelInterests => user("GET", &format!("/interest/i.gif?interest={id}&"), &id, Value::Null).await,
            Flood::KevelRetargeting => user("GET", &format!("/rt/1/{}/i.gif?", number % 40), "ann", Value::Null).await,
            Flood::KevelErasures => user("DELETE", "/?", &id, Value::Null).await,
            Flood::TrackedOrders => {
                let write_key = format!("Basic {}", STANDARD.encode("web:"));
                let body = json!({"batch": [visitors_order(&id)]});
                browse(&shop.node, "POST", "/v1/b", &[("Authorization", &write_key)], &body).await;
            }
            Flood::PixelsOfAServer => {
                let request = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "user": {"key": "pfv_1"}});
                let key = key_of(Role::Channel);
                let ads = browse(&shop.node, "POST", "/api/v2", &[("X-Adzerk-ApiKey", &key)], &request).await.json();
                shop.get(ads["decisions"]["div0"]["clickUrl"].as_str().unwrap()).await;
            }
        }
    }
}

/// Makes every kind of call that writes to a shard, for a known customer, a new one and two visitors.
async fn assert_calls_with_a_key_pass(shop: &Shop, case: &str) {
    let call = async |method: &str, path: &str, body: Value| {
        let request = Request::builder().method(method).uri(format!("/api/v1/{path}"));
        let request = request.header("X-API-Key", key_of(Role::Admin)).header("Content-Type", "application/json");
        let request =
            if path == "recommend" || method == "PATCH" { request.header("Idempotency-Key", "k") } else { request };
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        let reply = shop.node.send(request.body(body).unwrap()).await;
        assert!(reply.status.is_success(), "{case}: {method} {path}: {}", reply.json());
    };
    for customer in ["ann", "new", "visitor:web:v", "visitor:web:new"] {
        call("PATCH", &format!("profiles/{customer}"), json!({"attributes": {"note": "x".repeat(500)}})).await;
        call("POST", "recommend", json!({"customerId": customer, "channel": "web"})).await;
        let report = json!({"customerId": customer, "idempotencyKey": "k"});
        call("POST", "respond", with(json!({"offerId": "Bike", "outcome": "conversion"}), &report)).await;
        call("POST", "events", with(json!({"type": "view"}), &report)).await;
        call("PUT", &format!("profiles/{customer}/preferences"), json!({"optOuts": [{"scope": "all"}]})).await;
    }
    call("POST", "profiles/ann/merge", json!({"from": "visitor:web:new"})).await;
    for customer in ["new", "visitor:web:v"] {
        call("DELETE", &format!("profiles/{customer}"), Value::Null).await;
    }
}

async fn open() -> Shop {
    let site = json!({"trustClaimedIds": true, "mergeOnSignIn": true, "callsPerSecond": 0, "callsPerSecondPerAddress": 0,
        "trackedEvents": [{"event": "Order Completed", "maxValue": 100}]});
    Shop::open(json!([{"scope": "profile", "limit": 100_000}]), site).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long sites runs it"]
async fn no_flood_of_any_table_makes_a_call_with_a_key_fail() {
    use Flood::*;
    let floods = [
        NewVisitors,
        OneVisitor,
        ClaimedNewIds,
        ClaimedCustomer,
        OneToken,
        NewTokens,
        SignIns,
        AlloyVisitors,
        AlloyOptOuts,
        KevelVisitors,
        KevelOptOuts,
        KevelConsentByToken,
        KevelAttributes,
        KevelInterests,
        KevelRetargeting,
        KevelErasures,
        PixelsOfAServer,
        TrackedOrders,
    ];
    let mut filled = BTreeSet::new();
    for (flood, (table, quota)) in floods.into_iter().flat_map(|flood| TABLES.map(|table| (flood, table))) {
        let shop = open().await;
        let case = format!("{flood:?} against {table}");
        // A history outlasts the eviction of its visitor.
        let visitors = if table == "visitorHistoryBytes" { 4 } else { 1_000_000 };
        shop.set_quotas(with(json!({"visitors": visitors}), &json!({table: quota}))).await;

        // The flood ends when 12 calls in a row have added nothing: they were refused, or evicted as much as they added.
        let mut most = used(&shop, table).await;
        for round in 0.. {
            for number in 0..12 {
                flood.send(&shop, round * 12 + number).await;
            }
            let now = used(&shop, table).await;
            // Only the server's own decisions, which have a key, may use the reserve.
            assert!(now <= quota || matches!(flood, PixelsOfAServer), "{case}: {now} of {quota} are used");
            if now <= most || now > quota {
                break;
            }
            most = now;
        }
        filled.extend((most > quota / 2).then_some(table));

        // In that case, it is the server's own decisions that have filled the table.
        if !matches!((flood, table), (PixelsOfAServer, "visitorHistoryBytes")) {
            assert_calls_with_a_key_pass(&shop, &case).await;
        }
        shop.node.stop().await;
    }
    let unreached: Vec<_> = TABLES.iter().map(|(table, _)| *table).filter(|table| !filled.contains(table)).collect();
    assert_eq!(unreached, ["outcomeKeys", "eventKeys", "visitorErasures"], "no call without a key writes to these");
}

#[tokio::test(start_paused = true)]
async fn a_token_fills_at_most_half_of_its_customers_attributes() {
    let shop = open().await;
    let token = shop.token("23", json!({"profileAccess": true})).await;
    let hundred =
        |round: usize| Value::Object((0..100).map(|number| (format!("a{round}_{number}"), json!(1))).collect());
    let mut stored = 0;
    for round in 0..10 {
        stored +=
            usize::from(shop.post(&format!("/udb/23/custom?userKey={token}"), hundred(round)).await.status == 204);
    }
    assert_eq!(stored, 4);
    shop.node.ok("PATCH", "/api/v1/profiles/ann", &json!({"attributes": hundred(10)}).to_string()).await;
}

#[tokio::test(start_paused = true)]
async fn names_count_toward_the_half_that_a_token_may_fill() {
    let shop = open().await;
    let token = shop.token("23", json!({"profileAccess": true})).await;
    let ten_kilobytes =
        |round: usize| Value::Object((0..50).map(|number| (format!("{round}{number:0>190}"), json!(1))).collect());
    let mut stored = 0;
    for round in 0..7 {
        stored += usize::from(
            shop.post(&format!("/udb/23/custom?userKey={token}"), ten_kilobytes(round)).await.status == 204,
        );
    }
    assert_eq!(stored, 3);
    shop.node.ok("PATCH", "/api/v1/profiles/ann", &json!({"attributes": ten_kilobytes(7)}).to_string()).await;
}

#[tokio::test(start_paused = true)]
async fn pages_stop_taking_memory_before_calls_with_a_key_do() {
    let shop = open().await;
    shop.node.handle.memory().set(85, 100);
    for flood in [Flood::NewTokens, Flood::KevelInterests, Flood::KevelConsentByToken, Flood::OneToken] {
        flood.send(&shop, 0).await;
    }
    let usage =
        [used(&shop, "profiles").await, used(&shop, "siteOutcomeKeys").await, used(&shop, "decisionKeyBytes").await];
    assert_eq!(usage, [2, 0, 0], "one of two shards has Ann, and nothing else");
    assert_calls_with_a_key_pass(&shop, "memory").await;
}

#[tokio::test(start_paused = true)]
async fn a_pixel_with_a_key_keeps_its_key_when_pages_have_filled_their_table() {
    let shop = open().await;
    let key = key_of(Role::Channel);
    shop.set_quotas(json!({"siteOutcomeKeys": 0})).await;
    let request = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "user": {"key": "ann"}});
    let ads = browse(&shop.node, "POST", "/api/v2", &[("X-Adzerk-ApiKey", &key)], &request).await.json();
    let pixel = ads["decisions"]["div0"]["impressionUrl"].as_str().unwrap().trim_start_matches("http://offers.example");
    for (key, is_kept) in [("wrong", false), (key.as_str(), true)] {
        assert_eq!(browse(&shop.node, "GET", pixel, &[("X-Adzerk-ApiKey", key)], &Value::Null).await.status, 200);
        assert_eq!((shop.history("ann").await.0, used(&shop, "outcomeKeys").await > 0), (1, is_kept));
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_repeats_a_pages_pixel_adds_nothing_to_an_experiment_although_the_key_had_no_room() {
    let shop = open().await;
    let key = key_of(Role::Channel);
    shop.set_quotas(json!({"siteOutcomeKeys": 0})).await;
    shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"globalHoldout": {"percent": 0}}"#).await;

    let request = json!({"placements": [{"networkId": 23, "adTypes": [5], "eventIds": [2]}], "user": {"key": "ann"}});
    let ads = browse(&shop.node, "POST", "/api/v2", &[("X-Adzerk-ApiKey", &key)], &request).await.json();
    let pixel = ads["decisions"]["div0"]["events"][0]["url"].as_str().unwrap();
    let pixel = format!("{}&override=80", pixel.trim_start_matches("http://offers.example"));
    shop.get(&pixel).await;
    browse(&shop.node, "GET", &pixel, &[("X-Adzerk-ApiKey", &key)], &Value::Null).await;

    let results = shop.node.ok("GET", "/api/v1/experiments/global-holdout/results", "").await;
    assert_eq!(results["arms"]["treatment"]["revenue"], 80);
}

#[tokio::test(start_paused = true)]
async fn the_pixels_of_a_servers_decisions_for_visitors_count_as_long_as_those_decisions_pass() {
    let shop = open().await;
    shop.set_quotas(json!({"visitorHistoryBytes": 6_000})).await;
    let key = key_of(Role::Channel);

    let mut shown = 0;
    for _ in 0..40 {
        let request = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "user": {"key": "pfv_1"}});
        let ads = browse(&shop.node, "POST", "/api/v2", &[("X-Adzerk-ApiKey", &key)], &request).await.json();
        let ad = &ads["decisions"]["div0"];
        if !ad.is_null() && !ad["contents"].to_string().contains("Hello") {
            shop.get(ad["impressionUrl"].as_str().unwrap()).await;
            shown += 1;
        }
    }
    assert!((10..40).contains(&shown), "{shown}");
    assert_eq!(shop.history("visitor:23:pfv_1").await.0, shown);
}

#[tokio::test(start_paused = true)]
async fn a_page_that_collects_decisions_can_report_all_their_impressions_and_leaves_room_for_servers() {
    let shop = open().await;
    shop.set_quotas(json!({"visitorHistoryBytes": 30_000})).await;

    let mut tokens = Vec::new();
    for number in 0..300 {
        let offer = shop.hero(json!({"visitor": (number % 12).to_string()})).await;
        tokens.extend((name(&offer) == "Bike").then(|| offer["token"].clone()));
    }
    assert!((40..200).contains(&tokens.len()), "{}", tokens.len());

    for token in &tokens {
        shop.report(token, "impression").await;
    }
    for token in &tokens {
        let events = ["click", "dismiss"].map(|outcome| json!({"token": token, "outcome": outcome}));
        shop.post("/web/v1/web/events", json!({"events": events})).await;
    }
    assert!(used(&shop, "visitorHistoryBytes").await <= 30_000 / 8 * 7);
    assert_calls_with_a_key_pass(&shop, "collected decisions").await;
}

#[tokio::test(start_paused = true)]
async fn sign_ins_need_no_room_among_the_histories_and_their_links_take_none() {
    let shop = open().await;
    shop.hero(json!({"visitor": "known"})).await;
    shop.set_quotas(json!({"visitorHistoryBytes": 0})).await;

    for visitor in ["new", "known"] {
        let offer = shop.hero(json!({"visitor": visitor, "customer": shop.token("web", json!({})).await})).await;
        assert_eq!(name(&offer), "Bike");
    }
    let merged = shop.node.ok("GET", "/api/v1/profiles/ann", "").await["mergedIds"].take();
    assert_eq!((merged.as_array().unwrap().len(), used(&shop, "visitorHistoryBytes").await), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_sign_in_does_not_block_a_merge_with_a_key() {
    let shop = open().await;
    let sign_in = async |visitor: &str, customer: &str| {
        let token = shop.token("web", json!({"customerId": customer})).await;
        shop.hero(json!({"visitor": visitor, "customer": token})).await;
    };
    let leads_to = async |id: &str| shop.node.call("GET", &format!("/api/v1/profiles/{id}"), "").await.json();
    for visitor in ["phone", "shared"] {
        shop.report(&shop.hero(json!({"visitor": visitor})).await["token"], "impression").await;
        sign_in(visitor, "ann").await;
    }
    shop.hero(json!({"visitor": "shared"})).await;
    sign_in("shared", "cat").await;

    shop.node.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "ann"}"#).await;
    assert_eq!(shop.history("bob").await.0, 2);
    assert_eq!(leads_to("ann").await["customerId"], "bob");
    assert_eq!(leads_to("visitor:web:phone").await["customerId"], "bob");
    assert_eq!(leads_to("visitor:web:shared").await["customerId"], "cat");
}

#[tokio::test(start_paused = true)]
async fn a_page_gets_no_offer_whose_impression_has_no_room() {
    for (quotas, memory, customer) in
        [(json!({}), 85, "ann"), (json!({"profileBytes": 2_000}), 0, "ann"), (json!({"profiles": 2}), 0, "new")]
    {
        let shop = Shop::open(json!([{"scope": "profile", "limit": 1, "enforcement": "soft"}]), json!({})).await;
        let who = json!({"customer": shop.token("web", json!({"customerId": customer})).await});
        assert_eq!(name(&shop.hero(who.clone()).await), "Bike");
        shop.set_quotas(quotas).await;
        shop.node.handle.memory().set(memory, 100);
        assert_eq!(shop.ask(&[], who).await.headers["proffer-degraded"], "room");
        assert_eq!(name(&shop.hero(json!({"visitor": "v"})).await) == "Bike", memory == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_customer_who_opted_out_gets_no_fallback_when_pages_have_no_room() {
    let shop = Shop::plain().await;
    shop.node.ok("PUT", "/api/v1/profiles/ann/preferences", r#"{"optOuts": [{"scope": "all"}]}"#).await;
    shop.node.handle.memory().set(85, 100);
    assert_eq!(shop.hero(json!({"customer": shop.token("web", json!({})).await})).await, Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_customer_with_hundreds_of_merged_ids_can_be_erased() {
    let shop = Shop::plain().await;
    let merges = (0..600).map(async |number| {
        shop.node.ok("POST", "/api/v1/profiles/ann/merge", &json!({"from": format!("id{number}")}).to_string()).await;
    });
    in_batches(merges).await;
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    assert_eq!(used(&shop, "profiles").await, 0);
}

#[tokio::test(start_paused = true)]
async fn sign_ins_neither_block_an_erasure_nor_fill_the_list_of_erased_customers() {
    let shop = open().await;
    shop.set_quotas(json!({"erasures": 2, "visitorErasures": 2})).await;
    for number in 0..16 {
        shop.hero(json!({"visitor": number.to_string(), "customer": shop.token("web", json!({})).await})).await;
    }
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    assert_eq!((used(&shop, "profiles").await, used(&shop, "visitors").await), (0, 0));
    assert!(used(&shop, "erasures").await <= 2 && used(&shop, "visitorErasures").await > 0);
}
