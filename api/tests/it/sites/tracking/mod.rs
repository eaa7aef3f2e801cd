//! The routes of Segment's and RudderStack's SDKs (docs/adr/0070). `ops/test-long tracking` runs the real SDKs against them.

mod drops;
mod ignored;
mod journeys;
mod purchases;
mod reach;
mod sources;

use std::io::Write;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_cluster::ports::testing::MemoryNetwork;
use proffer_engine::catalog::Role;
use proffer_engine::keys::ShardId;
use serde_json::{Value, json};

use super::{Shop, browse, with};
use crate::node::{Node, Reply, key_of};

const ALL_ACCEPTED: [&str; 0] = [];

fn message(kind: &str, user: &str, more: Value) -> Value {
    static IDS: AtomicU32 = AtomicU32::new(0);
    with(json!({"type": kind, "userId": user, "messageId": format!("m{}", IDS.fetch_add(1, Ordering::Relaxed))}), &more)
}

fn track(user: &str, event: &str, properties: Value) -> Value {
    message("track", user, json!({"event": event, "properties": properties}))
}

pub(super) fn visitors_order(visitor: &str) -> Value {
    json!({"type": "track", "event": "Order Completed", "anonymousId": visitor, "messageId": visitor,
        "properties": {"order_id": "1", "total": 80}})
}

/// Returns an `identify` from this minute before now.
fn identify(user: &str, minute: u8, traits: Value) -> Value {
    message("identify", user, json!({"traits": traits, "timestamp": format!("2026-06-01T11:{minute:02}:00Z")}))
}

fn basic(key: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{key}:")))
}

fn reasons(reply: &Reply) -> Vec<String> {
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply.json()["rejected"].as_array().unwrap().iter().map(|one| one["reason"].as_str().unwrap().to_owned()).collect()
}

impl Shop {
    /// Starts a shop with the metric `spent`. Its sites list the trait `color` and the shop events.
    async fn tracking(bike_caps: Value) -> Shop {
        let events = ["Order Completed", "Order Refunded", "Promotion Viewed", "Promotion Clicked"];
        let events = events.map(|event| json!({"event": event, "maxValue": 100}));
        let shop =
            Shop::open(bike_caps, json!({"traits": ["color"], "trackedEvents": events, "mergeOnSignIn": true})).await;
        let metric = json!({"name": "spent", "aggregation": "sum", "events": ["Order Completed", "Donated"]});
        shop.node.ok("POST", "/api/v1/behavioral-metrics?wait=all", &metric.to_string()).await;
        shop
    }

    async fn send_bytes(&self, key: &str, headers: &[(&str, &str)], body: Vec<u8>) -> Reply {
        let request = Request::post("/v1/batch").header("Authorization", basic(key));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        self.node.send(request.body(Body::from(body)).unwrap()).await
    }

    /// Sends a batch as a server, and returns the reasons of the rejected messages.
    async fn as_server(&self, batch: &[Value]) -> Vec<String> {
        reasons(&self.send_bytes(&key_of(Role::Channel), &[], json!({"batch": batch}).to_string().into()).await)
    }

    async fn as_page(&self, batch: &[Value]) -> Vec<String> {
        reasons(
            &browse(&self.node, "POST", "/v1/b", &[("Authorization", &basic("web"))], &json!({"batch": batch})).await,
        )
    }

    async fn profile(&self, customer: &str) -> Value {
        self.node.call("GET", &format!("/api/v1/profiles/{customer}"), "").await.json()
    }

    async fn recommends(&self, customer: &str) -> Value {
        let request = json!({"customerId": customer, "channel": "web", "limit": 1}).to_string();
        self.node.ok("POST", "/api/v1/recommend", &request).await["decisions"][0]["offerName"].clone()
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_identify_overwrites_no_newer_value_but_adds_the_others() {
    let shop = Shop::tracking(json!([])).await;
    let newer = identify("bob", 30, json!({"plan": "pro", "city": null}));
    let older = identify("bob", 10, json!({"plan": "free", "city": "Bonn", "age": 30}));
    assert_eq!([shop.as_server(&[newer]).await, shop.as_server(&[older]).await], [ALL_ACCEPTED; 2]);
    assert_eq!(shop.profile("bob").await["attributes"], json!({"plan": "pro", "age": 30}));

    shop.node.ok("PATCH", "/api/v1/profiles/bob", r#"{"attributes": {"plan": "team"}}"#).await;
    let late = ["ann", "bob"].map(|user| identify(user, 40, json!({"name": "Old", "plan": "trial", "age": 31})));
    assert_eq!(shop.as_server(&late).await, ALL_ACCEPTED);
    assert_eq!(shop.profile("ann").await["attributes"], json!({"name": "Ann", "plan": "trial", "age": 31}));
    assert_eq!(shop.profile("bob").await["attributes"], json!({"name": "Old", "plan": "team", "age": 31}));

    shop.node.ok("POST", "/api/v1/profiles/cy/merge", r#"{"from": "bob"}"#).await;
    shop.as_server(&[identify("cy", 35, json!({"age": 1})), identify("cy", 45, json!({"name": "New"}))]).await;
    assert_eq!(shop.profile("cy").await["attributes"], json!({"name": "New", "plan": "team", "age": 31}));
}

#[tokio::test(start_paused = true)]
async fn a_late_message_restores_no_erased_customer_and_none_of_the_merged_ids() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;
    let merged = [0, 1].map(|shard| shop.node.customer_in(ShardId(shard)));
    for id in &merged {
        shop.node.ok("POST", "/api/v1/profiles/ann/merge", &json!({"from": id}).to_string()).await;
    }
    let just_before = json!({"timestamp": "2026-06-01T12:00:00.100Z"});
    shop.node.clock.advance(Duration::from_millis(200));
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    let alias = |user| message("alias", user, json!({"previousId": "browser"}));
    let signs_in = message("identify", &token, json!({"anonymousId": "other", "traits": {"color": "red"}}));
    shop.as_page(&[alias(&token), signs_in].map(|message| with(message, &just_before))).await;
    for id in ["ann", &merged[0], &merged[1]] {
        let viewed = track(id, "Promotion Viewed", json!({"promotion_id": "Bike"}));
        let late =
            [viewed, track(id, "Donated", json!({"value": 1})), identify(id, 0, json!({"name": "Ann"})), alias(id)];
        shop.as_server(&late.map(|message| with(message, &just_before))).await;
        assert_eq!(shop.profile(id).await["status"], 404, "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pages_alias_merges_again_after_a_sign_out_and_is_rejected_beyond_the_limit() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;
    let alias = |browser: usize| message("alias", &token, json!({"previousId": browser.to_string()}));

    for _ in 0..2 {
        assert_eq!(shop.as_page(&[alias(0)]).await, ALL_ACCEPTED);
        assert_eq!(shop.profile("visitor:web:0").await["customerId"], "ann");
        shop.hero(json!({"visitor": "0"})).await;
    }

    let rejected = shop.as_page(&Vec::from_iter((1..20).map(alias))).await;
    assert!(rejected.len() == 1 && rejected[0].contains("within an hour"), "{rejected:?}");
}

#[tokio::test(start_paused = true)]
async fn a_late_message_does_not_follow_an_erased_id_into_a_merge() {
    let shop = Shop::tracking(json!([])).await;
    let [erased, other] = [0, 1].map(|shard| shop.node.customer_in(ShardId(shard)));
    shop.node.ok("DELETE", &format!("/api/v1/profiles/{erased}"), "").await;
    shop.node.clock.advance(Duration::from_secs(5));
    shop.node.ok("PATCH", &format!("/api/v1/profiles/{erased}"), r#"{"segments": ["new"]}"#).await;
    shop.node.ok("POST", &format!("/api/v1/profiles/{other}/merge"), &json!({"from": erased}).to_string()).await;
    let donated = with(track(&erased, "Donated", json!({"value": 1})), &json!({"timestamp": "2026-06-01T11:00:00Z"}));
    assert_eq!(shop.as_server(&[identify(&erased, 0, json!({"name": "Old"})), donated]).await.len(), 2);
    let profile = shop.profile(&other).await;
    assert_eq!([&profile["attributes"], &profile["metrics"]["spent"]], [&json!({}), &json!(0)]);
}

#[tokio::test(start_paused = true)]
async fn a_token_from_before_an_erasure_writes_nothing_back_and_a_new_one_works_at_once() {
    let shop = Shop::tracking(json!([])).await;
    let old = shop.token("Web", json!({})).await;
    let of_kevel = shop.token("23", json!({"profileAccess": true})).await;
    shop.as_page(&[track("browser", "Order Completed", json!({"order_id": 2, "total": 5}))]).await;
    shop.node.clock.advance(Duration::from_millis(200));
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    shop.node.clock.advance(Duration::from_millis(200));
    let new = shop.token("Web", json!({})).await;
    shop.node.clock.advance(Duration::from_secs(60));
    let remembered = |token| message("identify", token, json!({"anonymousId": "browser", "traits": {"color": "red"}}));
    let order = track(&old, "Order Completed", json!({"order_id": 1, "total": 9}));
    let reasons = shop.as_page(&[remembered(&old), order]).await;
    assert_eq!(reasons.iter().filter(|reason| reason.contains("erased")).count(), 2, "{reasons:?}");
    let custom = format!("/udb/23/custom?userKey={of_kevel}");
    let key = key_of(Role::Admin);
    let relayed = Request::post(&custom).header("X-Adzerk-ApiKey", &key).body(Body::from(r#"{"color": "red"}"#));
    for reply in [shop.post(&custom, json!({"color": "red"})).await, shop.node.send(relayed.unwrap()).await] {
        assert!(reply.json().to_string().contains("erased"), "{}", reply.json());
    }
    assert_eq!(shop.profile("ann").await["status"], 404);

    assert_eq!(shop.as_page(&[remembered(&new)]).await, ALL_ACCEPTED);
    let ann = shop.profile("ann").await;
    assert_eq!([&ann["attributes"], &ann["metrics"]["spent"]], [&json!({"color": "red"}), &json!(5)]);

    let forget = browse(&shop.node, "DELETE", &format!("/udb/23?userKey={of_kevel}"), &[], &Value::Null).await;
    assert_eq!(forget.status, 404);
    assert_eq!(shop.profile("ann").await, ann);

    for (is_given, status) in [(false, 204), (true, 404)] {
        let consent = json!({"userKey": of_kevel, "consent": {"gdpr": is_given}});
        assert_eq!(shop.post("/udb/23/consent", consent).await.status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn an_alias_takes_the_opt_out_of_a_lead_that_has_a_guest_to_the_customer() {
    let shop = Shop::tracking(json!([])).await;
    shop.node.ok("POST", "/api/v1/profiles/lead/merge", r#"{"from": "shopper"}"#).await;
    shop.node.ok("PATCH", "/api/v1/profiles/lead/preferences", r#"{"optOut": [{"scope": "all"}]}"#).await;

    let alias = message("alias", "ann", json!({"previousId": "lead", "context": {"previousIdType": "userId"}}));
    assert_eq!(shop.as_server(&[alias]).await, ALL_ACCEPTED);

    assert_eq!(shop.profile("shopper").await["customerId"], "ann");
    assert_eq!(shop.opt_outs("ann").await, ["all"]);
}

#[tokio::test(start_paused = true)]
async fn a_late_alias_merges_no_visitor_who_was_erased_after_it() {
    let shop = Shop::tracking(json!([])).await;
    shop.node.ok("DELETE", "/api/v1/profiles/visitor::browser", "").await;
    shop.node.clock.advance(Duration::from_secs(5));
    shop.as_server(&[with(track("", "Donated", json!({"value": 3})), &json!({"anonymousId": "browser"}))]).await;
    let alias = message("alias", "ann", json!({"previousId": "browser", "timestamp": "2026-06-01T11:00:00Z"}));
    assert!(shop.as_server(&[alias]).await[0].contains("erased"));
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 0);
}

#[tokio::test(start_paused = true)]
async fn bad_messages_cost_no_good_one_and_are_counted_and_logged() {
    let shop = Shop::tracking(json!([])).await;
    let good = track("ann", "Donated", json!({"value": "2.5", "ratio": "@", "text": "x".repeat(40_000)}));
    let bad = [
        with(track("ann", "Donated", json!({})), &json!({"userId": "undefined"})),
        with(track("ann", "Donated", json!({})), &json!({"timestamp": "today"})),
        track("ann", "Donated", json!({"card": 12_345_678_901_234_567_891_u64})),
        track("ann", "Promotion Viewed", json!({"promotion_id": "Car"})),
        track("ann", "Order Completed", json!({"order_id": 1, "total": "$5"})),
        track("ann", "Order Refunded", json!({"order_id": "never", "total": 0})),
        message("dance", "ann", json!({})),
    ];
    let batch = [&bad[..], &[good.clone(), good, message("page", "ann", json!({}))]].concat();
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(json!({"batch": batch}).to_string().replace(r#""@""#, "NaN").as_bytes()).unwrap();
    let reply =
        shop.send_bytes(&key_of(Role::Channel), &[("Content-Encoding", "gzip")], packed.finish().unwrap()).await;
    assert_eq!(reasons(&reply).len(), bad.len());
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 2.5);

    let page = String::from_utf8(shop.node.call_as(Role::Monitor, "GET", "/metrics", "").await.bytes).unwrap();
    assert!(page.contains(r#"proffer_tracking_events_total{result="rejected"} 7"#));
    let ids = |items: &mut dyn Iterator<Item = &Value>| {
        items.map(|one| one["messageId"].to_string()).collect::<std::collections::BTreeSet<_>>()
    };
    for _ in 0..500 {
        let log = shop.node.ok("GET", "/api/v1/decision-log", "").await;
        if ids(&mut log["items"].as_array().unwrap().iter().filter(|item| item["type"] == "rejection"))
            == ids(&mut bad.iter())
        {
            let refund =
                log["items"].as_array().unwrap().iter().find(|item| item["event"] == "Order Refunded").unwrap();
            return assert_eq!([&refund["customerId"], &refund["orderId"]], ["ann", "never"]);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the log lacks a rejection");
}

#[tokio::test(start_paused = true)]
async fn a_refused_request_has_a_code_and_a_message() {
    let shop = Shop::tracking(json!([])).await;
    let channel = key_of(Role::Channel);
    let viewer = key_of(Role::Viewer);
    for (key, headers, body, status) in [
        ("nobody", &[][..], "{\"batch\": []}", 401),
        (&*viewer, &[], "{\"batch\": []}", 403),
        (&*channel, &[("Origin", super::ORIGIN)], "{\"batch\": []}", 403),
        ("web", &[("Origin", "https://other.example")], "{\"batch\": []}", 403),
        (&*channel, &[], "[]", 400),
        (&*channel, &[("Content-Encoding", "gzip")], "{}", 400),
    ] {
        let reply = shop.send_bytes(key, headers, body.into()).await;
        assert_eq!(reply.status, status, "{key} {body}");
        assert!(reply.json()["code"].is_string() && reply.json()["message"].is_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_viewed_promotion_uses_the_unit_that_its_decision_reserved() {
    let shop = Shop::tracking(json!([{"scope": "profile", "limit": 2, "reservationSeconds": 60}])).await;
    assert_eq!([shop.recommends("ann").await, shop.recommends("ann").await], ["Bike", "Bike"]);
    let views = [(); 2].map(|()| [track("ann", "Promotion Viewed", json!({"promotion_id": "Bike"}))]);
    for _ in 0..2 {
        tokio::join!(shop.as_server(&views[0]), shop.as_server(&views[1]));
    }
    assert_eq!(shop.as_server(&[track("ann", "Clicked Promotion", json!({"id": "Bike"}))]).await, ALL_ACCEPTED);
    shop.node.clock.advance(Duration::from_secs(120));
    let export = shop.export("ann").await;
    assert_eq!((export["exposures"].as_array().unwrap().len(), &export["reservations"]), (2, &json!([])));
    assert_eq!(shop.recommends("ann").await, "Book");
}

#[tokio::test(start_paused = true)]
async fn an_order_converts_only_offers_that_led_to_it_and_its_refunds_lower_every_sum() {
    let shop = Shop::tracking(json!([])).await;
    let products = json!([{"sku": "Bike", "price": 20, "quantity": 2}, {"product_id": "Book", "price": 10}]);
    let order = track("ann", "Order Completed", json!({"order_id": 7, "total": 50, "products": products}));
    let viewed = track("ann", "Promotion Viewed", json!({"promotion_id": "Bike", "creative": "Bike"}));
    assert_eq!(shop.as_server(&[viewed, order.clone(), order]).await, ALL_ACCEPTED);
    assert_eq!(shop.history("ann").await, (1, vec!["conversion".to_owned()]));
    for (event, properties, rest) in [
        ("Order Refunded", json!({"order_id": "7", "products": [{"price": "20"}]}), 30),
        ("Order Refunded", json!({"order_id": 7, "total": 5}), 25),
        ("Order Cancelled", json!({"order_id": 7, "total": 1}), 0),
    ] {
        let refund = track("ann", event, properties);
        assert_eq!(shop.as_server(&[refund.clone(), refund]).await, ALL_ACCEPTED);
        assert_eq!(shop.profile("ann").await["metrics"]["spent"], rest);
        let report = shop.node.ok("GET", "/api/v1/reports?groupBy=offer", "").await;
        assert_eq!(report["items"][0]["revenue"], rest, "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_anonymous_id_names_no_customer_and_an_alias_merges_it() {
    let shop = Shop::tracking(json!([])).await;
    let anonymous = |id| with(track("", "Donated", json!({"value": 3})), &json!({"anonymousId": id}));
    let alias = |previous: Value| message("alias", "bob", json!({"previousId": previous}));
    let batch = [
        anonymous("ann"),
        alias(json!("ann")),
        track("7", "Donated", json!({"value": 4})),
        alias(json!(7)),
        alias(json!("bob")),
    ];
    for _ in 0..2 {
        assert_eq!(shop.as_server(&batch).await, ALL_ACCEPTED);
    }
    let ann = shop.profile("ann").await;
    let bob = shop.profile("bob").await;
    assert_eq!(
        [&ann["customerId"], &ann["metrics"]["spent"], &bob["metrics"]["spent"]],
        [&json!("ann"), &json!(0), &json!(7)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_page_without_a_token_reaches_only_a_visitor_and_only_what_its_site_lists() {
    let shop = Shop::tracking(json!([{"scope": "global", "limit": 100}])).await;
    let order = |total: i32| track("ann", "Order Completed", json!({"order_id": "o", "total": total}));
    assert_eq!(
        shop.as_page(&[identify("ann", 0, json!({"color": "red", "name": "Eve"})), order(60)]).await,
        ALL_ACCEPTED
    );
    for (refused, reason) in [
        (message("alias", "ann", json!({"previousId": "eve"})), "an alias needs"),
        (track("ann", "Order Refunded", json!({"order_id": "o"})), "a refund needs"),
        (order(-5), "a refund needs"),
        (order(101), "maxValue"),
        (track("ann", "Donated", json!({"value": 1})), "trackedEvents"),
        (track("ann", "Promotion Viewed", json!({"promotion_id": "Bike"})), "was not proposed"),
        (track("ann", "Promotion Clicked", json!({"promotion_id": "Bike"})), "was not proposed"),
    ] {
        assert!(shop.as_page(&[refused]).await[0].contains(reason), "{reason}");
    }
    let visitor = shop.profile("visitor:web:ann").await;
    let ann = shop.profile("ann").await;
    assert_eq!([&visitor["attributes"], &visitor["metrics"]["spent"]], [&json!({"color": "red"}), &json!(60)]);
    assert_eq!([&ann["attributes"], &ann["metrics"]["spent"]], [&json!({"name": "Ann"}), &json!(0)]);

    shop.hero(json!({"visitor": "eve"})).await;
    let events = ["Promotion Viewed", "Promotion Clicked", "Promotion Clicked"];
    assert_eq!(
        shop.as_page(&events.map(|event| track("eve", event, json!({"promotion_id": "Bike"})))).await,
        ALL_ACCEPTED
    );
    assert_eq!(shop.history("visitor:web:eve").await, (1, vec!["click".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn a_page_with_a_token_merges_its_visitor_and_overwrites_no_value_of_a_server() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;
    let order = json!({"order_id": "o", "total": 9});
    let alias = message("alias", &token, json!({"previousId": "browser"}));
    let traits = identify(&token, 50, json!({"color": "red", "income": 9}));
    assert_eq!(shop.as_page(&[track("browser", "Order Completed", order), alias, traits]).await, ALL_ACCEPTED);
    let ann = shop.profile("ann").await;
    assert_eq!([&ann["attributes"], &ann["metrics"]["spent"]], [&json!({"name": "Ann", "color": "red"}), &json!(9)]);

    shop.as_server(&[identify("ann", 40, json!({"color": "blue"}))]).await;
    // The next person at this browser has the same anonymous id.
    let next = track("browser", "Order Completed", json!({"order_id": "p", "total": 1}));
    assert_eq!(shop.as_page(&[identify(&token, 59, json!({"color": "red"})), next]).await, ALL_ACCEPTED);
    let ann = shop.profile("ann").await;
    assert_eq!([&ann["attributes"]["color"], &ann["metrics"]["spent"]], [&json!("blue"), &json!(9)]);

    let negative = track(&token, "Order Completed", json!({"order_id": "o", "total": -9}));
    assert_eq!(shop.as_page(&[negative]).await.len(), 1);
    assert_eq!(shop.as_page(&[track(&token, "Order Refunded", json!({"order_id": "o"}))]).await, ALL_ACCEPTED);
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 0);
}

#[tokio::test(start_paused = true)]
async fn a_refund_follows_its_order_and_an_unreadable_amount_refunds_nothing() {
    let shop = Shop::tracking(json!([])).await;
    let at = |minute: u8, message| with(message, &json!({"timestamp": format!("2026-06-01T11:{minute}:00Z")}));
    let refund = |amount: Value| track("ann", "Order Refunded", with(json!({"order_id": 1}), &amount));
    let order = track("ann", "Order Completed", json!({"order_id": 1, "total": 100}));
    assert_eq!(shop.as_server(&[at(59, refund(json!({"total": 30}))), at(55, order)]).await, ALL_ACCEPTED);
    let undated =
        ["Order Refunded", "Order Completed"].map(|event| track("ann", event, json!({"order_id": 2, "total": 5})));
    assert_eq!(shop.as_server(&undated).await, ALL_ACCEPTED);
    for amount in
        [json!({"total": null}), json!({"total": 0}), json!({"amount_refunded": 20}), json!({"products": null})]
    {
        assert!(shop.as_server(&[refund(amount)]).await[0].starts_with("/properties/total"));
    }
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 70);
    assert_eq!(shop.as_server(&[refund(json!({"shipping_method": "post"}))]).await, ALL_ACCEPTED);
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 0);
}

#[tokio::test(start_paused = true)]
async fn an_order_counts_with_its_largest_total_whoever_reports_it_first() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;
    let order = |user, total: u32| track(user, "Order Completed", json!({"order_id": 1, "total": total}));
    assert_eq!(shop.as_page(&[order(&token, 0)]).await, ALL_ACCEPTED);
    for (message, spent) in [
        (order("ann", 120), 120),
        (order("ann", 100), 120),
        (track("ann", "Order Refunded", json!({"order_id": 1, "total": 110})), 10),
        (order("ann", 500), 390),
    ] {
        assert_eq!(shop.as_server(&[message]).await, ALL_ACCEPTED);
        assert_eq!(shop.profile("ann").await["metrics"]["spent"], spent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_takes_only_its_share_of_a_soft_cap_and_reaches_no_draft() {
    let shop = Shop::tracking(json!([{"scope": "global", "limit": 100, "enforcement": "soft"}])).await;
    let viewed = |offer| track("eve", "Promotion Viewed", json!({"promotion_id": offer}));
    assert_eq!(shop.as_page(&[(); 15].map(|()| viewed("Bike"))).await.len(), 5);

    shop.node.ok("POST", "/api/v1/offers?wait=all", r#"{"name": "Secret", "status": "draft"}"#).await;
    let reasons = shop.as_page(&[viewed("Secret"), viewed("Nothing")]).await;
    assert_eq!(reasons[0], reasons[1]);
    let order = track("eve", "Order Completed", json!({"order_id": 1, "total": 9, "promotion_id": "Book"}));
    assert!(shop.as_page(&[order]).await[0].contains("was not proposed"));
}

#[tokio::test(start_paused = true)]
async fn the_opt_out_of_a_browser_holds_whoever_is_signed_in() {
    let shop = Shop::tracking(json!([])).await;
    let opt_out = json!({"opt-outs": [{"customerId": "visitor:web:shy", "scope": "channel", "id": "web"}]});
    shop.node.ok("POST", "/api/v1/import", &opt_out.to_string()).await;
    let token = shop.token("Web", json!({})).await;
    for user in [&token, "other", "signed-out"] {
        if user == "signed-out" {
            shop.as_page(&[message("identify", &token, json!({"anonymousId": "shy"}))]).await;
        }
        let order = track(user, "Order Completed", json!({"order_id": 1, "total": 9}));
        assert_eq!(shop.as_page(&[with(order, &json!({"anonymousId": "shy"}))]).await, ALL_ACCEPTED);
    }
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 0);
    for visitor in ["visitor:web:other", "visitor:web:signed-out"] {
        assert_eq!(shop.profile(visitor).await["status"], 404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_must_retry_a_message_whose_key_has_no_room_and_it_then_counts_once() {
    for (keys, memory) in [(0, 0), (1_000, 85)] {
        let shop = Shop::tracking(json!([{"scope": "profile", "limit": 9}])).await;
        // Only Eve's impression uses a reservation.
        shop.node.ok("POST", "/api/v1/recommend", r#"{"customerId": "visitor:web:eve", "channel": "web"}"#).await;
        let messages = [("eve", "Promotion Viewed"), ("joe", "Promotion Viewed"), ("sam", "Promotion Clicked")]
            .map(|(user, event)| track(user, event, json!({"promotion_id": "Bike"})));
        let others =
            [track("sam", "Order Completed", json!({"total": 9})), identify("sam", 1, json!({"color": "red"}))];

        for (keys, memory, status) in [(keys, memory, 429), (1_000, 0, 200), (keys, memory, 200)] {
            shop.set_quotas(json!({"siteOutcomeKeys": keys})).await;
            shop.node.handle.memory().set(memory, 100);
            for message in messages.iter().chain(&others) {
                let body = json!({"writeKey": "web", "batch": [message]});
                assert_eq!(browse(&shop.node, "POST", "/v1/b", &[], &body).await.status, status, "{message}");
            }
        }
        for visitor in ["visitor:web:eve", "visitor:web:joe", "visitor:web:sam"] {
            assert_eq!(shop.history(visitor).await.0, 1, "{visitor}");
        }
        assert_eq!(shop.profile("visitor:web:sam").await["metrics"]["spent"], 9);
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_profile_refuses_new_orders_and_accepts_repeats_and_refunds() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;

    // A profile keeps the properties that a metric reads, so each order takes just under 10 KiB.
    let metric =
        json!({"name": "notes", "aggregation": "sum", "events": ["Order Completed"], "field": "properties.note"});
    shop.node.ok("POST", "/api/v1/behavioral-metrics?wait=all", &metric.to_string()).await;
    let note = vec!["x".repeat(249); 40];
    let order = |user: &str, id: u32| track(user, "Order Completed", json!({"order_id": id, "total": 1, "note": note}));

    shop.set_quotas(json!({"factBytes": 130_000})).await;
    for id in 1..=7 {
        assert_eq!(shop.as_page(&[order(&token, 100 + id)]).await.len(), usize::from(id > 6), "{id}");
    }
    let sign_in = message("alias", &token, json!({"previousId": "v"}));
    assert_eq!(shop.as_page(&[order("v", 200), sign_in]).await.len(), 1);

    for id in 1..=6 {
        assert_eq!(shop.as_server(&[order("ann", id)]).await, ALL_ACCEPTED, "{id}");
    }
    assert!(shop.as_server(&[order("ann", 7)]).await.concat().contains("factBytes"));

    let refund = track("ann", "Order Refunded", json!({"order_id": 2}));
    assert_eq!(shop.as_server(&[order("ann", 1), refund]).await, ALL_ACCEPTED);
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 6 + 6 - 1);
}

#[tokio::test(start_paused = true)]
async fn a_page_neither_raises_nor_refunds_the_order_of_a_server() {
    let shop = Shop::tracking(json!([])).await;
    let token = shop.token("Web", json!({})).await;
    let order = |user: &str, total: u32| track(user, "Order Completed", json!({"order_id": 1, "total": total}));
    let refund = || track(&token, "Order Refunded", json!({"order_id": 1}));

    assert_eq!(shop.as_page(&[order(&token, 100), refund()]).await, ALL_ACCEPTED);
    assert_eq!(shop.as_server(&[order("ann", 20)]).await, ALL_ACCEPTED);
    assert!(shop.as_page(&[refund()]).await.concat().contains("a server has reported"));
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 20);
}

#[tokio::test(start_paused = true)]
async fn retries_finish_a_batch_that_takes_longer_than_its_time_limit() {
    let network = MemoryNetwork::new();
    let [first, second] = Node::quiet_cluster(&network, ["one:1", "two:1"]).await;
    let metric = json!({"name": "spent", "aggregation": "sum", "events": ["Order Completed"]});
    first.ok("POST", "/api/v1/behavioral-metrics?wait=all", &metric.to_string()).await;
    network.slow("one:1", "two:1", Duration::from_millis(50));
    let shop = Shop { node: second };

    // An order with an unknown offer counts, and is rejected in part.
    for (user, offer, rejections) in [("ann", Value::Null, 0), ("bob", json!("Unknown"), 200)] {
        let order = |_| track(user, "Order Completed", json!({"total": 1, "promotion_id": offer}));
        let without_id = json!({"type": "alias", "userId": "joe", "previousId": "joe"});
        let batch: Vec<_> = [without_id].into_iter().chain((0..200).map(order)).collect();
        let body = json!({"batch": batch}).to_string();
        let send = async || shop.send_bytes(&key_of(Role::Channel), &[], body.clone().into()).await;
        let mut reply = send().await;
        assert_eq!(reply.status, 503);
        let error = reply.json();
        let stored = shop.profile(user).await["metrics"]["spent"].as_u64().unwrap();
        let (applied, _) = error["message"].as_str().unwrap().split_once(" of 201 applied: ").unwrap();
        // The count includes the alias. The last stored order may have had no answer in time.
        let expected = if rejections == 0 { stored..=stored + 1 } else { 1..=1 };
        assert!(expected.contains(&applied.parse::<u64>().unwrap()), "{stored} stored: {error}");
        for _ in 0..4 {
            if reply.status == 503 {
                reply = send().await;
            }
        }
        assert_eq!(reasons(&reply).len(), rejections);
        assert_eq!(shop.profile(user).await["metrics"]["spent"], 200);
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_in_an_older_form_counts_once_and_can_be_refunded() {
    let shop = Shop::tracking(json!([])).await;
    for properties in [
        json!({"orderId": "E-1", "total": "49.00"}),
        json!({"id": 2, "revenue": 49}),
        json!({"Order ID": "E-3", "id": 2, "Total": 49}),
    ] {
        for (event, spent) in [("Order Completed", 49), ("Order Completed", 49), ("refundedOrder", 0)] {
            assert_eq!(shop.as_server(&[track("ann", event, properties.clone())]).await, ALL_ACCEPTED);
            assert_eq!(shop.profile("ann").await["metrics"]["spent"], spent, "{event}: {properties}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn promotions_and_products_in_older_forms_name_their_offer() {
    let shop = Shop::tracking(json!([])).await;
    let messages = [
        track("ann", "Viewed Promotion", json!({"promotionId": "Bike"})),
        track("ann", "Completed Order", json!({"orderId": 1, "total": 10, "products": [{"id": "Bike"}]})),
        track("ann", "Completed Order", json!({"orderId": 2, "total": 20, "products": [{"productId": "Bike"}]})),
    ];
    assert_eq!(shop.as_server(&messages).await, ALL_ACCEPTED);

    let report = shop.node.ok("GET", "/api/v1/reports?offerId=Bike", "").await;
    assert_eq!(report["items"][0]["revenue"], 30);
}

#[tokio::test(start_paused = true)]
async fn a_servers_identify_without_traits_creates_the_customer() {
    let shop = Shop::tracking(json!([])).await;
    assert_eq!(shop.as_server(&[identify("ben", 0, json!({}))]).await, ALL_ACCEPTED);
    assert_eq!(shop.profile("ben").await["attributes"], json!({}));
}

#[tokio::test(start_paused = true)]
async fn a_servers_anonymous_id_names_the_visitor_of_the_named_or_only_site() {
    let shop = Shop::tracking(json!([])).await;
    let donation = || with(track("", "Donated", json!({"value": 40})), &json!({"anonymousId": "ann"}));
    assert_eq!(shop.as_server(&[with(donation(), &json!({"context": {"siteKey": "web"}}))]).await, ALL_ACCEPTED);

    let sites = shop.node.ok("GET", "/api/v1/sites", "").await;
    for site in sites["items"].as_array().unwrap().iter().filter(|site| site["siteKey"] != "web") {
        shop.node.ok("DELETE", &format!("/api/v1/sites/{}?wait=all", site["id"].as_str().unwrap()), "").await;
    }
    assert_eq!(shop.as_server(&[donation()]).await, ALL_ACCEPTED);
    assert_eq!(shop.profile("visitor:web:ann").await["metrics"]["spent"], 80);

    let alias = message("alias", "bob", json!({"previousId": "ann"}));
    assert!(shop.as_server(&[alias]).await[0].contains("both a customer and a visitor"));

    let alias = message("alias", "bob", json!({"previousId": "ann", "context": {"previousIdType": "userId"}}));
    assert_eq!(shop.as_server(&[alias]).await, ALL_ACCEPTED);
    assert_eq!(shop.profile("ann").await["customerId"], "bob");
}

#[tokio::test(start_paused = true)]
async fn the_answer_lists_a_refund_that_is_waiting_for_its_order() {
    let shop = Shop::tracking(json!([])).await;
    let refund = track("ann", "Order Refunded", json!({"order_id": "typo"}));

    let reply = shop.send_bytes(&key_of(Role::Channel), &[], json!({"batch": [&refund]}).to_string().into()).await;
    assert_eq!(reply.json()["waiting"][0]["messageId"], refund["messageId"]);
}

#[tokio::test(start_paused = true)]
async fn only_a_servers_purchase_lowers_the_total_of_a_page() {
    let shop = Shop::tracking(json!([])).await;
    assert_eq!(shop.as_page(&[visitors_order("v")]).await, ALL_ACCEPTED);

    for (event, value, spent) in [("Shipped", 5, 80), ("Donated", 2, 80), ("Order Completed", 70, 70)] {
        let body = json!({"customerId": "visitor:web:v", "type": event, "orderId": "1", "value": value, "idempotencyKey": value.to_string()});
        shop.node.ok("POST", "/api/v1/events", &body.to_string()).await;
        assert_eq!(shop.profile("visitor:web:v").await["metrics"]["spent"], spent, "{event}");
    }
}
