//! The law "Person" of docs/adr/0079: all ids of a person act alike, and only an opt-in lifts an opt-out.

mod decisions;
mod dropped;
mod model;
mod once_per_id;
mod undoing;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_engine::catalog::Role;
use proffer_engine::limits::MERGES_PER_PROFILE;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::refunds::{event, outcome, with};
use super::{NOTHING, Shop, names};
use crate::decision_log;
use crate::ledger::all_items;
use crate::node::key_of;

/// Gives each idempotency key of [`try_order`], and each visitor who evicts others, a number of its own.
static KEYS: AtomicUsize = AtomicUsize::new(0);

async fn status(shop: &Shop, method: &str, path: &str, body: Value) -> u16 {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    shop.node.call(method, &format!("/api/v1/{path}"), &body).await.status.as_u16()
}

async fn merge(shop: &Shop, from: &str, into: &str) -> u16 {
    status(shop, "POST", &format!("profiles/{into}/merge"), json!({"from": from})).await
}

/// Moves the clock, and lets the shards expire what is due.
async fn wait_days(shop: &Shop, days: u64) {
    shop.node.clock.advance(Duration::from_secs(days * 86_400));
    tokio::time::sleep(Duration::from_secs(60)).await;
}

async fn opt_out(shop: &Shop, id: &str) {
    shop.call("PATCH", &format!("profiles/{id}/preferences"), json!({"optOut": [{"scope": "all"}]})).await;
}

#[tokio::test(start_paused = true)]
async fn an_erased_person_who_returns_under_any_id_is_still_opted_out() {
    let shop = Shop::open().await;
    shop.put("profiles/old", json!({"attributes": {"email": "ann@example.com"}})).await;
    for id in ["old", "older", "visitor:web:v"] {
        assert_eq!(merge(&shop, id, "ann").await, 200);
    }
    opt_out(&shop, "ann").await;

    assert_eq!(status(&shop, "DELETE", "profiles/visitor:web:v", Value::Null).await, 409);
    assert_eq!(status(&shop, "DELETE", "profiles/old", Value::Null).await, 204);
    assert_eq!(names(&shop.simulate("visitor:web:v").await), ["A"]);

    for id in ["ann", "old", "older"] {
        assert_eq!(status(&shop, "GET", &format!("profiles/{id}"), Value::Null).await, 404);
        assert_eq!(names(&shop.simulate(id).await), NOTHING);

        shop.report("respond", json!({"customerId": id, "offerId": "A", "outcome": "conversion"})).await;
        assert_eq!(shop.get(&format!("profiles/{id}")).await["attributes"], json!({}));
        assert_eq!(names(&shop.recommend(id).await), NOTHING);
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_follows_a_chain_of_merges() {
    let shop = Shop::open().await;
    let ids = ["visitor:web:guest", "lead", "b", "c", "d", "customer"];
    opt_out(&shop, "lead").await;
    for pair in ids.windows(2) {
        assert_eq!(merge(&shop, pair[0], pair[1]).await, 200);
    }

    for id in ids {
        assert_eq!(shop.get(&format!("profiles/{id}")).await["customerId"], "customer");
        assert_eq!(names(&shop.recommend(id).await), NOTHING);
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_imported_line_wins_under_any_id_of_a_person() {
    let shop = Shop::open().await;
    assert_eq!(merge(&shop, "old", "ann").await, 200);

    for ids in [["old", "ann"], ["ann", "old"]] {
        let profiles = ids.map(|id| json!({"customerId": id, "attributes": {"source": id}}));
        shop.import(json!({"profiles": profiles})).await;
        assert_eq!(shop.get("profiles/ann").await["attributes"]["source"], ids[1]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_admins_removal_of_a_suppression_is_audited_without_the_id() {
    let shop = Shop::open().await;
    opt_out(&shop, "ann").await;
    for path in ["profiles/ann", "profiles/ann/opt-outs", "profiles/ann/opt-outs"] {
        assert_eq!(status(&shop, "DELETE", path, Value::Null).await, 204);
    }

    let audit = shop.get("audit?limit=100").await;
    let removals = audit["items"].as_array().unwrap().iter().filter(|entry| entry["kind"] == "suppressions");
    assert_eq!(removals.map(|entry| entry["id"].as_str()).collect::<Vec<_>>(), [Some("")]);
}

#[tokio::test(start_paused = true)]
async fn a_merge_that_is_refused_for_its_size_still_copies_the_opt_outs() {
    let shop = Shop::open().await;
    for id in ["lead", "ann", "old", "ben", "visitor:web:v", "visitor:web:w", "cy"] {
        shop.put(&format!("profiles/{id}"), json!({"attributes": {id.replace(':', "_"): "x".repeat(40_000)}})).await;
    }
    for id in ["lead", "ben", "visitor:web:v"] {
        opt_out(&shop, id).await;
    }

    for (from, into) in [("lead", "ann"), ("old", "ben"), ("visitor:web:v", "cy"), ("visitor:web:w", "ben")] {
        let body = json!({"from": from}).to_string();
        let reply = shop.node.call("POST", &format!("/api/v1/profiles/{into}/merge"), &body).await;
        assert_eq!(reply.status, 409);
        assert!(reply.json().to_string().contains("send opt-outs to both ids"), "{}", reply.json());
    }

    for id in ["ann", "old", "cy"] {
        assert_eq!(names(&shop.simulate(id).await), NOTHING, "{id}");
    }
    assert_eq!(names(&shop.simulate("visitor:web:w").await), ["A"], "other people may use the device");
}

#[tokio::test(start_paused = true)]
async fn a_merge_that_is_refused_for_too_many_ids_copies_no_opt_out_of_a_third_person() {
    let shop = Shop::open().await;
    for number in 0..MERGES_PER_PROFILE {
        assert_eq!(merge(&shop, &format!("alias-{number}"), "ann").await, 200);
    }
    assert_eq!(merge(&shop, "old", "ben").await, 200);
    opt_out(&shop, "ben").await;
    opt_out(&shop, "lead").await;

    assert_eq!(merge(&shop, "old", "ann").await, 409);
    assert_eq!(merge(&shop, "lead", "visitor:web:v").await, 409);
    for id in ["ann", "visitor:web:v"] {
        assert_eq!(names(&shop.simulate(id).await), ["A"], "{id}");
    }

    assert_eq!(merge(&shop, "lead", "alias-0").await, 409);
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_retry_under_a_merged_id_counts_once_wherever_that_id_leads_by_then() {
    for (id, method, path, body) in [
        ("lead", "POST", "profiles/bob/merge", json!({"from": "ann"})),
        ("lead", "DELETE", "profiles/ann", Value::Null),
        ("lead", "DELETE", "profiles/lead/alias", Value::Null),
        ("visitor:1", "POST", "profiles/bob/merge", json!({"from": "visitor:1"})),
    ] {
        let shop = Shop::open().await;
        shop.post("behavioral-metrics", json!({"name": "gifts", "events": ["gift"]})).await;
        merge(&shop, id, "ann").await;
        let click = json!({"customerId": id, "offerId": "A", "outcome": "click", "idempotencyKey": "1"});
        let gift = json!({"customerId": id, "type": "gift", "idempotencyKey": "1"});

        for is_retry in [false, true] {
            assert_eq!(shop.post("respond", click.clone()).await["duplicate"], is_retry, "{path}");
            assert_eq!(shop.post("events", gift.clone()).await["duplicate"], is_retry, "{path}");
            if !is_retry {
                assert!(status(&shop, method, path, body.clone()).await < 300, "{path}");
            }
        }
        assert_eq!(shop.get("reports").await["items"][0]["clicks"], 1, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_decision_under_an_alias_is_repeated_after_a_further_merge() {
    let shop = Shop::open().await;
    let decide = async |id: &str| {
        let body = Body::from(json!({"customerId": id}).to_string());
        let request = Request::post("/api/v1/recommend").header("X-API-Key", key_of(Role::Channel));
        let request = request.header("Content-Type", "application/json").header("Idempotency-Key", "1");
        let reply = shop.node.send(request.body(body).unwrap()).await;
        assert_eq!(reply.status, 200, "{}", reply.json());
        reply.json()["recommendationId"].take()
    };

    let before_merge = decide("old").await;
    merge(&shop, "old", "ann").await;
    merge(&shop, "lead", "ann").await;
    let under_alias = decide("lead").await;

    merge(&shop, "ann", "bob").await;
    assert_eq!([decide("old").await, decide("lead").await], [before_merge, under_alias]);
}

#[tokio::test(start_paused = true)]
async fn an_erasure_covers_the_last_day_of_a_device_link_that_has_expired() {
    let shop = Shop::open().await;
    let logged = async || {
        tokio::time::sleep(Duration::from_secs(15)).await;
        let (records, _) = decision_log::read(&shop.node, "", "").await;
        let is_personal = |record: &&Value| record["type"] != "erasure" && !record["customerId"].is_null();
        records.iter().filter(is_personal).map(|record| record["type"].to_string()).collect::<BTreeSet<_>>()
    };
    merge(&shop, "visitor::1", "ann").await;

    shop.travel_to("2026-07-01T11:00:00Z");
    shop.show(&shop.recommend("visitor::1").await).await;
    let message = json!({"type": "track", "event": "Order Completed", "anonymousId": "1", "messageId": "1",
        "properties": {"order_id": "1", "total": "$5"}});
    let credentials = STANDARD.encode(format!("{}:", key_of(Role::Channel)));
    let request = Request::post("/v1/batch").header("Authorization", format!("Basic {credentials}"));
    shop.node.send(request.body(Body::from(json!({"batch": [message]}).to_string())).unwrap()).await;

    shop.travel_to("2026-07-05T12:00:00Z");
    let kinds = logged().await;
    assert!(
        ["proposition", "outcome", "rejection"].iter().all(|kind| kinds.contains(&format!("{kind:?}"))),
        "{kinds:?}"
    );
    assert!(status(&shop, "DELETE", "profiles/ann", Value::Null).await < 300);
    assert_eq!(logged().await, BTreeSet::new());
}

/// Reports the conversion of an order, or its refund if `value` is negative.
async fn order(shop: &Shop, id: &str, order: &str, value: i32) -> Value {
    let body =
        json!({"customerId": id, "offerId": "A", "outcome": "conversion", "orderId": order, "conversionValue": value});
    shop.report("respond", body).await
}

/// Like [`order`], but returns the problem if the call is refused.
async fn try_order(shop: &Shop, id: &str, order: &str, value: i32) -> Value {
    let key = format!("k{}", KEYS.fetch_add(1, Ordering::Relaxed));
    let body = json!({"customerId": id, "offerId": "A", "outcome": "conversion", "orderId": order, "conversionValue": value,
        "idempotencyKey": key});
    shop.node.call("POST", "/api/v1/respond", &body.to_string()).await.json()
}

fn is_refused_as_moved(answer: &Value) -> bool {
    answer["status"] == 400 && answer.to_string().contains("send it with that customer's id")
}

fn is_refused_as_erased(answer: &Value) -> bool {
    answer["status"] == 400 && answer.to_string().contains("was erased")
}

/// Returns the conversions and the revenue in the offer's report, and the spent units of its global cap.
async fn totals(shop: &Shop) -> Value {
    let report = shop.get("reports?groupBy=offer").await;
    let budget = shop.get("offers/a/budget?consistency=linearizable").await;
    json!([report["items"][0]["conversions"], report["items"][0]["revenue"], budget["spent"]])
}

#[tokio::test(start_paused = true)]
async fn an_order_that_is_reported_again_after_an_erasure_counts_once() {
    let cap = json!({"scope": "global", "limit": 100, "countOn": "conversion", "enforcement": "strict"});
    let shop = Shop::with_cap(cap).await;
    shop.post("behavioral-metrics", json!({"name": "spent", "aggregation": "sum", "events": ["purchase"]})).await;
    order(&shop, "old", "1", 80).await;
    assert_eq!(merge(&shop, "visitor:web:v", "old").await, 200);
    assert_eq!(merge(&shop, "old", "ann").await, 200);
    opt_out(&shop, "ann").await;
    assert_eq!(status(&shop, "DELETE", "profiles/ann", Value::Null).await, 204);

    // The erasure also hides the records of its own millisecond.
    shop.travel_to("2026-06-01T12:01:00Z");
    for id in ["ann", "old", "visitor:web:v"] {
        assert_eq!(order(&shop, id, "1", 80).await["repeat"], true);
        shop.report("events", json!({"customerId": id, "type": "purchase", "orderId": "1", "value": 80})).await;

        assert!(is_refused_as_erased(&try_order(&shop, id, "1", -30).await));
        let event = json!({"customerId": id, "type": "refund", "orderId": "1", "value": -30, "idempotencyKey": "r"});
        assert!(shop.refused("POST", "events", event).await.contains("was erased"));
        assert_eq!(status(&shop, "GET", &format!("profiles/{id}"), Value::Null).await, 404);
    }
    assert_eq!(totals(&shop).await, json!([1, 80, 1]));

    let log = shop.get("decision-log?customerId=ann").await;
    let outcomes = log["items"].as_array().unwrap().iter().filter(|record| record["type"] == "outcome");
    let reasons: Vec<_> = outcomes.map(|record| &record["notCountedReason"]).collect();
    assert_eq!(reasons, ["ignored"], "{log}");

    // The hash outlasts a new order, a merge and a second erasure.
    order(&shop, "ann", "2", 5).await;
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);
    assert_eq!(merge(&shop, "ann", "new").await, 200);
    assert_eq!(order(&shop, "new", "1", 80).await["repeat"], true);

    assert_eq!(status(&shop, "DELETE", "profiles/new", Value::Null).await, 204);
    for id in ["1", "2"] {
        assert_eq!(order(&shop, "new", id, 80).await["repeat"], true);
    }
    assert_eq!(totals(&shop).await, json!([2, 85, 2]));
}

#[tokio::test(start_paused = true)]
async fn an_erased_order_that_another_id_brings_by_a_merge_counts_once() {
    for (from, into) in [("lead", "ann"), ("ann", "lead")] {
        let cap = json!({"scope": "global", "limit": 100, "countOn": "conversion", "returnOnRefund": false});
        let shop = Shop::with_cap(cap).await;
        for id in ["ann", "lead"] {
            order(&shop, id, "1", 80).await;
        }
        order(&shop, "lead", "2", 5).await;
        assert_eq!(status(&shop, "DELETE", "profiles/ann", Value::Null).await, 204);

        shop.travel_to("2026-06-01T12:01:00Z");
        assert_eq!(merge(&shop, from, into).await, 200);
        assert_eq!(order(&shop, into, "1", 80).await["repeat"], true);
        assert_eq!(totals(&shop).await, json!([2, 85, 2]), "{from}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_that_brings_a_new_refund_of_an_erased_order_is_refused_and_shares_the_opt_outs() {
    // A partial refund, a full one, one of another amount, and one that still waits for its order.
    let reports: [&[i32]; 4] = [&[100, -30], &[100, -100], &[80, -30], &[-30]];
    for (values, (from, into)) in
        reports.into_iter().flat_map(|values| [(values, ("lead", "ann")), (values, ("ann", "lead"))])
    {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 100, "countOn": "conversion"})).await;
        order(&shop, "ann", "1", 100).await;
        for value in values {
            order(&shop, "lead", "1", *value).await;
        }
        opt_out(&shop, if from == "lead" { "ann" } else { "lead" }).await;
        assert_eq!(status(&shop, "DELETE", "profiles/ann", Value::Null).await, 204);
        let before = totals(&shop).await;

        let path = format!("/api/v1/profiles/{into}/merge");
        let reply = shop.node.call("POST", &path, &json!({"from": from}).to_string()).await;
        assert_eq!(reply.status, 409, "{values:?} from {from}");
        let refusal = reply.json().to_string();
        let side = if from == "lead" { "source" } else { "target" };
        assert!(refusal.contains(&format!("delete the {side} profile")), "{values:?}: {refusal}");
        assert_eq!(status(&shop, "GET", "profiles/ann", Value::Null).await, 404, "{from}");
        assert_eq!(totals(&shop).await, before);
        for id in ["ann", "lead"] {
            assert_eq!(names(&shop.recommend(id).await), NOTHING);
        }

        // The error's advice works.
        assert_eq!(status(&shop, "DELETE", "profiles/lead", Value::Null).await, 204);
        assert_eq!(totals(&shop).await, before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_of_two_ids_that_were_each_erased_with_the_same_order_is_refused_and_shares_the_opt_outs() {
    for (from, into) in [("lead", "ann"), ("ann", "lead"), ("lead", "alias")] {
        let shop = Shop::open().await;
        assert_eq!(merge(&shop, "alias", "ann").await, 200);
        for id in ["ann", "lead"] {
            order(&shop, id, "1", 100).await;
        }
        opt_out(&shop, "lead").await;
        for id in ["ann", "lead"] {
            assert_eq!(status(&shop, "DELETE", &format!("profiles/{id}"), Value::Null).await, 204);
        }

        let path = format!("/api/v1/profiles/{into}/merge");
        let reply = shop.node.call("POST", &path, &json!({"from": from}).to_string()).await;
        assert_eq!(reply.status, 409, "{from} into {into}");
        assert!(reply.json().to_string().contains("the same order for both ids"));
        for id in [from, into] {
            assert_eq!(status(&shop, "GET", &format!("profiles/{id}"), Value::Null).await, 404);
            assert_eq!(names(&shop.recommend(id).await), NOTHING);
        }

        // An alias has its person's order, which was counted once.
        assert_eq!(merge(&shop, "alias", "ann").await, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn an_erased_id_that_was_merged_and_unlinked_counts_its_order_and_its_redemption_once() {
    for id in ["lead", "visitor:web:tablet"] {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 9, "countOn": "redemption"})).await;
        shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "shared", "code": "SAVE"})).await;
        let checkout = json!({"customerId": id, "code": "SAVE", "cartId": "2", "orderId": "2"});
        order(&shop, id, "1", 100).await;
        assert_eq!(shop.post("redemptions/redeem", checkout.clone()).await["valid"], true);
        let before = totals(&shop).await;

        assert_eq!(status(&shop, "DELETE", &format!("profiles/{id}"), Value::Null).await, 204);
        assert_eq!(merge(&shop, id, "ann").await, 200);
        assert_eq!(status(&shop, "DELETE", &format!("profiles/{id}/alias"), Value::Null).await, 204);

        let answer = try_order(&shop, id, "1", 100).await;
        assert!(answer["repeat"] == true || is_refused_as_moved(&answer), "{id}: {answer}");
        status(&shop, "POST", "redemptions/redeem", checkout).await;
        assert_eq!(totals(&shop).await, before, "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_repeats_no_refund_that_the_erased_order_had() {
    for refunds in [&[][..], &[20, 10]] {
        let shop = Shop::open().await;
        for (id, refunds) in [("ann", &[10, 20][..]), ("lead", refunds)] {
            order(&shop, id, "1", 100).await;
            for value in refunds {
                let refund = json!({"customerId": id, "refundId": value.to_string()});
                shop.report("respond", with(outcome("1", -value), refund)).await;
            }
        }
        assert_eq!(status(&shop, "DELETE", "profiles/ann", Value::Null).await, 204);

        assert_eq!(merge(&shop, "lead", "ann").await, 200);
        assert_eq!(totals(&shop).await, json!([1, 70, null]));
    }
}

#[tokio::test(start_paused = true)]
async fn an_erased_redemption_is_a_repeat_and_cannot_be_refunded() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 1, "countOn": "redemption"})).await;
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "shared", "code": "ONCE"})).await;
    let checkout = json!({"customerId": "ann", "code": "ONCE", "cartId": "1", "orderId": "1"});
    assert_eq!(shop.post("redemptions/redeem", checkout.clone()).await["valid"], true);
    assert_eq!(status(&shop, "DELETE", "profiles/ann", Value::Null).await, 204);

    assert_eq!(shop.post("redemptions/redeem", checkout.clone()).await["repeat"], true);
    let refund = shop.post("redemptions/refund", checkout).await;
    assert!(refund["message"].as_str().unwrap().contains("was erased"), "{refund}");
}

#[tokio::test(start_paused = true)]
async fn a_merge_keeps_a_conversion_that_the_erased_id_has_never_had() {
    let shop = Shop::open().await;
    shop.report("events", event("1", 100)).await;
    order(&shop, "lead", "1", 100).await;
    assert_eq!(status(&shop, "DELETE", "profiles/ann", Value::Null).await, 204);

    assert_eq!(merge(&shop, "lead", "ann").await, 200);
    order(&shop, "ann", "1", -30).await;
    assert_eq!(totals(&shop).await, json!([1, 70, null]));
}

#[tokio::test(start_paused = true)]
async fn an_import_does_not_bring_an_erased_order_back() {
    let shop = Shop::open().await;
    order(&shop, "ann", "1", 80).await;
    assert_eq!(status(&shop, "DELETE", "profiles/ann", Value::Null).await, 204);

    shop.travel_to("2026-06-03T12:00:00Z");
    for (id, expected) in [("1", 404), ("2", 200)] {
        let line = json!({"customerId": "ann", "timestamp": "2026-06-02", "outcome": "conversion", "offerId": "A",
            "orderId": id, "value": 80});
        shop.import(json!({"history": [line]})).await;
        assert_eq!(status(&shop, "GET", "profiles/ann", Value::Null).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_without_an_id_that_both_ids_have_reported_counts_once_after_their_merge() {
    let shop = Shop::open().await;
    for (id, values) in [("ann", &[100, -30][..]), ("old", &[100, -30, -30, -5]), ("older", &[100, -30])] {
        for value in values {
            order(&shop, id, "1", *value).await;
        }
    }

    for id in ["old", "older"] {
        assert_eq!(merge(&shop, id, "ann").await, 200);
    }
    assert_eq!(totals(&shop).await, json!([1, 35, null]));
}

#[tokio::test(start_paused = true)]
async fn an_order_stays_with_its_customer_after_a_sign_out() {
    for (guest, is_merged_first) in [("visitor:web:v", false), ("visitor:web:v", true), ("key", false), ("key", true)] {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 100, "countOn": "conversion"})).await;
        shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "shared", "code": "SALE"})).await;
        let redemption = json!({"customerId": guest, "code": "SALE", "cartId": "1", "orderId": "1"});
        let redemptions = async || shop.get("reports?groupBy=offer").await["items"][0]["redemptions"].take();
        if is_merged_first {
            assert_eq!(merge(&shop, guest, "lead").await, 200);
        }

        shop.post("redemptions/redeem", redemption.clone()).await;
        order(&shop, guest, "1", 100).await;
        assert_eq!(merge(&shop, guest, "lead").await, 200);
        assert_eq!(status(&shop, "DELETE", &format!("profiles/{guest}/alias"), Value::Null).await, 204);
        assert_eq!(merge(&shop, "lead", "ann").await, 200);

        assert_eq!(order(&shop, guest, "1", 100).await["repeat"], true);
        assert!(order(&shop, guest, "1", -30).await["waitingForOrder"].is_null());
        let event = json!({"customerId": guest, "type": "refund", "orderId": "1", "refundId": "r", "value": -20});
        shop.report("events", event).await;
        shop.post("redemptions/redeem", redemption.clone()).await;
        assert_eq!(totals(&shop).await, json!([1, 50, 1]));
        assert_eq!(redemptions().await, 1);
        shop.post("redemptions/refund", redemption).await;
        assert_eq!(redemptions().await.as_i64().unwrap_or(0), 0);

        // The next user's link must not take the order along, and neither may an import.
        let line = json!({"customerId": guest, "offerId": "A", "outcome": "conversion", "orderId": "1",
            "timestamp": "2026-05-01T12:00:00Z"});
        assert!(status(&shop, "POST", "import/history", line.clone()).await >= 400);
        assert_eq!(merge(&shop, guest, "ben").await, 200);
        assert!(status(&shop, "POST", "import/history", line).await >= 400);
        assert!(is_refused_as_moved(&try_order(&shop, guest, "1", 100).await));
        assert_eq!(totals(&shop).await, json!([1, 50, 1]));
    }
}

pub fn random_bytes(seed: u32) -> Vec<u8> {
    (0..128).flat_map(|index| xxh3_64(format!("{seed} {index}").as_bytes()).to_le_bytes()).collect()
}

#[tokio::test(start_paused = true)]
async fn an_export_names_who_has_received_the_opt_outs_of_merged_ids() {
    let shop = Shop::open().await;
    let of_offer = json!({"scope": "offer", "id": "a"});
    for id in ["lead", "visitor:web:tablet"] {
        shop.call("PATCH", &format!("profiles/{id}/preferences"), json!({"optOut": [{"scope": "all"}, of_offer]}))
            .await;
        shop.post("profiles/ann/merge", json!({"from": id})).await;
    }
    shop.call("PATCH", "profiles/ann/preferences", json!({"optIn": [{"scope": "all"}]})).await;

    let lines = all_items(&shop.node, "opt-outs?").await;
    let ids = |scope: &str, given_to: Value| {
        let of_scope = lines.iter().filter(|line| line["scope"] == scope && line["givenTo"] == given_to);
        BTreeSet::from_iter(of_scope.map(|line| line["customerId"].as_str().unwrap()))
    };

    assert_eq!(ids("all", Value::Null), [].into());
    assert_eq!(ids("all", json!(["ann"])), ["lead", "visitor:web:tablet"].into());
    assert!(ids("offer", Value::Null).contains("ann"));
    assert!(ids("offer", json!(["ann"])).contains("visitor:web:tablet"));
}
