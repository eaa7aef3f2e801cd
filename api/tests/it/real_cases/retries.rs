//! A repeated call never answers with what may not be shown now.

use axum::body::Body;
use axum::http::Request;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{NOTHING, Shop, names};
use crate::node::{Reply, key_of};

pub(super) async fn try_keyed(shop: &Shop, method: &str, path: &str, body: &Value) -> Reply {
    let request = Request::builder()
        .method(method)
        .uri(format!("/api/v1/{path}"))
        .header("X-API-Key", key_of(Role::Admin))
        .header("Idempotency-Key", "m");
    shop.node.send(request.body(Body::from(body.to_string())).unwrap()).await
}

pub(super) async fn keyed(shop: &Shop, method: &str, path: &str, body: &Value) -> Reply {
    let reply = try_keyed(shop, method, path, body).await;
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply
}

async fn mail(shop: &Shop) -> Value {
    keyed(shop, "POST", "recommend", &json!({"customerId": "ben", "channel": "web", "limit": 1})).await.json()
}

async fn opt_out(shop: &Shop) {
    shop.report(
        "respond",
        json!({"customerId": "ben", "offerId": "A", "outcome": "opt_out", "outcomeDetails": {"scope": "all"}}),
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_keeps_the_offer_that_has_used_the_last_unit_of_the_day_in_the_customers_time_zone() {
    for count_on in ["decision", "impression"] {
        let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1, "per": "day", "countOn": count_on})).await;
        shop.put("settings", json!({"customerTimeZoneAttribute": "zone"})).await;

        for _ in 0..2 {
            assert_eq!(names(&mail(&shop).await), ["A"], "{count_on}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_mailing_skips_who_opted_out_meanwhile() {
    let shop = Shop::open().await;
    assert_eq!(names(&mail(&shop).await), ["A"]);
    opt_out(&shop).await;
    let again = mail(&shop).await;
    assert_eq!(names(&again), NOTHING);
    assert_eq!(again["meta"]["withdrawn"][0]["stage"], "opt_out");
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_checked_by_every_stage_and_nothing_steps_in() {
    let quiet = json!({"name": "Quiet", "ruleType": "time_window", "config": {"allowedDays": [0]}});
    for (stage, change) in [
        ("status", json!({"offers": [{"name": "A", "status": "paused"}]})),
        ("status", json!({"channels": [{"name": "web", "status": "paused"}]})),
        ("schedule", json!({"offers": [{"name": "A", "schedule": {"endDate": "2026-05-31"}}]})),
        ("creative", json!({"creatives": [{"name": "old", "status": "paused"}]})),
        ("qualification", json!({"profiles": [{"customerId": "ben", "attributes": {"consent": false}}]})),
        ("guardrail", json!({"guardrails": [{"name": "Adults", "expression": "customer.age >= 18"}]})),
        ("contact_policy", json!({"contact-policies": [quiet]})),
    ] {
        let shop = Shop::open().await;
        shop.creative("old", "Old").await;
        shop.rule(json!({"attribute": "consent", "operator": "eq", "value": true, "onMissing": "pass"})).await;
        let first = mail(&shop).await;
        shop.creative("new", "New").await;
        shop.post("offers", json!({"name": "B", "status": "active", "priority": 99})).await;
        assert_eq!(mail(&shop).await, first);
        shop.import(change).await;
        let again = mail(&shop).await;
        assert_eq!((&again["count"], &again["meta"]["withdrawn"][0]["stage"]), (&json!(0), &json!(stage)));
    }
}

#[tokio::test(start_paused = true)]
async fn batches_and_adobes_shape_check_their_retries_too() {
    let adobe = json!({"xdm:propositionRequests": [{"xdm:activityId": "home", "xdm:placementId": "hero"}],
        "xdm:profiles": [{"xdm:identityMap": {"crm": [{"xdm:id": "ben"}]}}]});
    for (path, body) in [("adobe/decisions", adobe), ("batch-decisions", json!({"request": {"channel": "web"}}))] {
        let shop = Shop::open().await;
        shop.activity().await;
        shop.put("profiles/ben", json!({"segments": ["all"]})).await;
        let answer = async || String::from_utf8(keyed(&shop, "POST", path, &body).await.bytes).unwrap();
        assert!(answer().await.contains("rank"));
        opt_out(&shop).await;
        let again = answer().await;
        assert!(!again.contains("rank") && again.contains("opt_out"), "{again}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_does_not_bar_its_own_retry() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1})).await;
    shop.import(json!({
        "channels": [{"name": "web", "impressionMode": "implicit"}],
        "behavioral-metrics": [{"name": "mails", "outcomes": ["impression"]}],
        "contact-policies": [{"name": "Pause", "ruleType": "cooldown", "config": {"cooldownHours": 1}}],
    }))
    .await;
    shop.rule(json!({"expression": "metric.mails == 0"})).await;
    let first = mail(&shop).await;
    assert_eq!(names(&first), ["A"]);
    assert_eq!(mail(&shop).await, first);
}

#[tokio::test(start_paused = true)]
async fn a_retry_does_not_show_a_unit_that_another_call_took_since() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1, "reservationSeconds": 30})).await;
    mail(&shop).await;
    shop.travel_to("2026-06-01T12:01Z");
    assert_eq!(names(&mail(&shop).await), NOTHING, "its reservation has lapsed");
    assert_eq!(names(&shop.recommend("ben").await), ["A"]);
    assert_eq!(names(&mail(&shop).await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_released_answer_is_not_repeated_past_a_strict_policy() {
    let shop = Shop::open().await;
    shop.post(
        "contact-policies",
        json!({"name": "Pause", "ruleType": "cooldown", "config": {"enforcement": "strict", "cooldownHours": 1}}),
    )
    .await;
    let first = mail(&shop).await;
    assert_eq!(mail(&shop).await, first);
    shop.post("release", json!({"customerId": "ben", "recommendationId": first["recommendationId"]})).await;
    let second = shop.recommend("ben").await;
    assert_eq!(names(&mail(&shop).await), NOTHING, "the second call holds the unit");
    shop.show(&second).await;
    assert_eq!(names(&mail(&shop).await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_retried_opt_in_does_not_undo_a_later_opt_out() {
    let shop = Shop::open().await;
    let opt_in = json!({"optIn": [{"scope": "all"}]});
    keyed(&shop, "PATCH", "profiles/ben/preferences", &opt_in).await;
    opt_out(&shop).await;
    keyed(&shop, "PATCH", "profiles/ben/preferences", &opt_in).await;
    assert_eq!(names(&mail(&shop).await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_retry_does_not_put_an_offer_on_its_page_twice() {
    let shop = Shop::open().await;
    let slot = json!({"customerId": "ben", "pageKey": "view"});
    shop.put("offers/a", json!({"caps": []})).await;
    let first = keyed(&shop, "POST", "recommend", &slot).await.json();
    assert_eq!(keyed(&shop, "POST", "recommend", &slot).await.json(), first);
    shop.post("release", json!({"customerId": "ben", "recommendationId": first["recommendationId"]})).await;
    assert_eq!(names(&shop.post("recommend", slot.clone()).await), ["A"]);
    assert_eq!(names(&keyed(&shop, "POST", "recommend", &slot).await.json()), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_late_retry_of_lifting_all_opt_outs_lifts_no_later_one() {
    let shop = Shop::open().await;
    let lift = async || {
        let request = Request::delete("/api/v1/profiles/ann/opt-outs").header("X-API-Key", key_of(Role::Admin));
        let request = request.header("Idempotency-Key", "lift").body(Body::empty()).unwrap();
        assert_eq!(shop.node.send(request).await.status, 204);
    };
    lift().await;
    shop.put("profiles/ann/preferences", json!({"optOuts": [{"scope": "all"}]})).await;
    lift().await;
    assert_eq!(shop.recommend("ann").await["count"], 0);
}
