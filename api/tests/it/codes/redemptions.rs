//! The five calls of a checkout.

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_engine::catalog::Role;
use proffer_engine::keys::ShardId;

use super::*;
use crate::node::key_of;

#[tokio::test(start_paused = true)]
async fn viewers_take_no_unit_and_a_sold_out_offer_is_not_proposed() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    shop.creative("banner", "Use {{promotion.code}}").await;
    for customer in ["a", "b", "c", "d", "e", "f"] {
        let entry = &shop.recommend(customer).await["decisions"][0];
        assert_eq!((&entry["creative"]["content"], &entry["expiresAt"]), (&json!("Use SPRING"), &Value::Null));
        assert_eq!(entry["promotion"], json!({"code": "SPRING", "terms": {"percent": 20}}));
    }
    assert_eq!(shop.try_to("hold", "ann", "a").await, VALID);
    shop.await_proposed(false).await;
    assert_eq!(shop.try_to("release", "ann", "a").await, VALID);
    shop.await_proposed(true).await;
    assert_eq!(shop.try_to("redeem", "ann", "a").await, VALID);
    shop.await_proposed(false).await;
    shop.put("offers/A", json!({"caps": [cap("global", 2)]})).await;
    shop.await_proposed(true).await;
}

#[tokio::test(start_paused = true)]
async fn a_unit_that_one_shard_has_freed_is_found_by_the_other_at_once() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    let [ann, bob] = [0, 1].map(|shard| shop.node.customer_in(ShardId(shard)));
    for (buyer, other) in [(&ann, &bob), (&bob, &ann), (&ann, &bob)] {
        assert_eq!([shop.try_to("hold", buyer, "1").await, shop.try_to("check", other, "2").await], [VALID, LIMIT]);
        assert_eq!([shop.try_to("release", buyer, "1").await, shop.try_to("check", other, "2").await], [VALID; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_hold_takes_a_unit_of_every_limit_or_of_none() {
    let daily = json!({"scope": "global", "limit": 1, "per": "day", "countOn": "redemption"});
    let shop = shop("shared", json!([cap("global", 2), daily])).await;
    assert_eq!([shop.try_to("redeem", "ann", "a").await, shop.try_to("hold", "bob", "b").await], [VALID, LIMIT]);
    shop.travel_to("2026-06-02T23:55:00Z");
    assert_eq!(shop.code("hold", "cat", "c", Value::Null).await["expiresAt"], "2026-06-03T00:00:00Z");
}

#[tokio::test(start_paused = true)]
async fn the_release_of_an_old_cart_leaves_the_new_carts_hold() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    for (step, cart) in [("hold", "old"), ("hold", "new"), ("release", "old")] {
        assert_eq!(shop.try_to(step, "ann", cart).await, VALID);
    }
    assert_eq!(shop.try_to("hold", "bob", "b").await, LIMIT);
}

#[tokio::test(start_paused = true)]
async fn a_refund_returns_the_units_once_and_only_those_of_its_code() {
    let mut once = cap("profile", 1);
    once["returnOnRefund"] = false.into();
    let shop = shop("shared", json!([cap("global", 1), once])).await;
    shop.post("offers", json!({"name": "B", "status": "active", "caps": [cap("global", 1)]})).await;
    shop.post("code-pools", json!({"name": "Q", "offerId": "B", "kind": "shared", "code": "OTHER"})).await;
    assert_eq!(shop.try_to("refund", "ann", "a").await, "invalid");
    assert_eq!(shop.try_to("redeem", "ann", "a").await, VALID);
    assert_eq!(verdict(&shop.code("redeem", "ann", "a", json!({"code": "OTHER"})).await), VALID);

    assert_eq!([shop.try_to("refund", "ann", "a").await, shop.try_to("refund", "ann", "a").await], [VALID; 2]);
    assert_eq!(
        [shop.try_to("redeem", "ann", "a").await, shop.try_to("redeem", "ann", "b").await],
        ["already_applied", LIMIT]
    );
    assert_eq!([shop.try_to("redeem", "bob", "b").await, shop.try_to("redeem", "cat", "c").await], [VALID, LIMIT]);
    assert_eq!(shop.check("bob", "OTHER").await, LIMIT);
}

#[tokio::test(start_paused = true)]
async fn a_merge_of_profiles_with_one_order_id_frees_no_unit_and_one_refund_frees_both() {
    let shop = shop("shared", json!([cap("global", 2)])).await;
    for customer in ["ann", "bob"] {
        assert_eq!(shop.try_to("redeem", customer, "order-1").await, VALID);
    }
    shop.post("profiles/ann/merge", json!({"from": "bob"})).await;
    assert_eq!(shop.code("redeem", "ann", "order-1", Value::Null).await["repeat"], true);
    assert_eq!(shop.try_to("redeem", "dan", "d").await, LIMIT);

    assert_eq!(shop.try_to("refund", "ann", "order-1").await, VALID);
    assert_eq!(shop.get("offers/a/budget?consistency=linearizable").await["spent"], 0);
    assert_eq!(shop.get("reports?groupBy=offer").await["items"][0]["redemptions"], 0);
}

#[tokio::test(start_paused = true)]
async fn a_guest_who_signs_in_keeps_the_last_unit() {
    for target in [0, 1].map(proffer_engine::keys::ShardId) {
        let shop = shop("shared", json!([cap("global", 2), cap("profile", 1)])).await;
        let customer = shop.node.customer_in(target);
        for (guest, cart) in [("guest-1", "a"), ("guest-2", "b")] {
            assert_eq!(shop.try_to("hold", guest, cart).await, VALID);
        }
        shop.post(&format!("profiles/{customer}/merge"), json!({"from": "guest-1"})).await;
        shop.post("profiles/lee/merge", json!({"from": "guest-2"})).await;
        assert_eq!(shop.try_to("hold", "rival", "r").await, LIMIT);
        assert_eq!(shop.try_to("redeem", &customer, "a").await, VALID);

        assert_eq!(shop.try_to("release", "lee", "b").await, VALID);
        assert_eq!([shop.try_to("redeem", "rival", "r").await, shop.try_to("hold", "lee", "b").await], [VALID, LIMIT]);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_merge_releasing_one_cart_keeps_the_hold_of_the_other() {
    let shop = shop("shared", json!([cap("global", 2), cap("profile", 1)])).await;
    assert_eq!([shop.try_to("hold", "guest-1", "new").await, shop.try_to("hold", "ann", "old").await], [VALID, VALID]);
    shop.post("profiles/ann/merge", json!({"from": "guest-1"})).await;
    assert_eq!(shop.try_to("release", "ann", "old").await, VALID);
    assert_eq!([shop.try_to("hold", "bob", "b").await, shop.try_to("hold", "cy", "c").await], [VALID, LIMIT]);
    assert_eq!(shop.try_to("redeem", "ann", "new").await, VALID);
}

#[tokio::test(start_paused = true)]
async fn a_forecast_delivers_no_offer_that_is_sold_out() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    shop.put("profiles/bob", json!({"attributes": {"age": 30}})).await;
    let body = json!({"profiles": {"request": {"channel": "web"}}, "until": "tomorrow", "decisionsPerDay": 20});
    let is_lost = async || {
        tokio::time::sleep(Duration::from_secs(15)).await;
        let lines = shop.node.call("POST", "/api/v1/forecast", &body.to_string()).await;
        String::from_utf8_lossy(&lines.bytes).contains(r#""delivered":0,"#)
    };
    assert!(!is_lost().await);
    assert_eq!(shop.try_to("redeem", "ann", "a").await, VALID);
    assert!(is_lost().await);
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_proposes_an_imported_pool_until_its_last_code_is_given() {
    let shop = shop("imported", json!([])).await;
    shop.node.ok("POST", "/api/v1/code-pools/P/codes", "FILM-1").await;
    let is_proposed = async |customer: &str| {
        tokio::time::sleep(Duration::from_secs(15)).await;
        shop.post("simulate", json!({"customerId": customer, "channel": "web"})).await["count"] == 1
    };
    for shard in [0, 1].map(proffer_engine::keys::ShardId) {
        assert!(is_proposed(&shop.node.customer_in(shard)).await);
    }
    assert!(shop.shown("ann").await.is_some());
    assert!(!is_proposed("bob").await);
}

#[tokio::test(start_paused = true)]
async fn eligibility_schedule_and_exclusion_apply_but_limits_on_showing_do_not() {
    let shop = shop("shared", json!([cap("global", 9), {"scope": "profile", "limit": 1}])).await;
    shop.post("qualification-rules", json!({"name": "Fresh", "ruleType": "recency_check", "config": {"minDays": 7}}))
        .await;
    shop.show(&shop.recommend("ann").await).await;
    assert_eq!((shop.shown("ann").await, shop.try_to("hold", "ann", "a").await.as_str()), (None, VALID));

    shop.rule(json!({"expression": "context.country == \"DE\""})).await;
    assert_eq!(shop.try_to("redeem", "ann", "b").await, "user_ineligible");
    let in_germany = async |step| verdict(&shop.code(step, "ann", "a", json!({"context": {"country": "DE"}})).await);
    for (path, change, expected) in [
        ("offers/A", json!({"eligibility": {"requiredSegments": ["vip"]}}), "user_ineligible"),
        ("offers/A", json!({"eligibility": null, "schedule": {"startDate": "2026-07-01"}}), "invalid"),
        ("offers/A", json!({"schedule": {"startDate": null, "endDate": "2026-05-01"}}), "expired"),
        ("offers/A", json!({"schedule": null, "status": "paused"}), "expired"),
        ("offers/A", json!({"status": "active"}), VALID),
        ("code-pools/P", json!({"status": "paused"}), "expired"),
        ("code-pools/P", json!({"status": "active"}), VALID),
        ("offers/A", json!({"emergencyExcluded": true}), "expired"),
    ] {
        in_germany("release").await;
        shop.put(path, change.clone()).await;
        assert_eq!([in_germany("check").await, in_germany("hold").await], [expected; 2], "{change}");
    }
    assert_eq!([in_germany("redeem").await, in_germany("release").await], ["expired", VALID]);
}

#[tokio::test(start_paused = true)]
async fn a_simulation_counts_no_redemption_for_a_viewer() {
    let shop = shop("shared", json!([])).await;
    shop.put("profiles/ann", json!({"attributes": {"age": 30}})).await;
    let caps = json!([cap("global", 9), {"scope": "global", "limit": 9}]);
    let changes = json!([{"kind": "offers", "id": "A", "set": {"caps": caps}}]);
    let body = json!({"changes": changes, "profiles": {"request": {"channel": "web"}}});
    let lines = shop.node.call("POST", "/api/v1/what-if", &body.to_string()).await;
    let lines = String::from_utf8_lossy(&lines.bytes);
    assert!(lines.contains("global-lifetime-impression") && !lines.contains("global-lifetime-redemption"), "{lines}");
}

#[tokio::test(start_paused = true)]
async fn a_simulation_counts_no_second_personal_code_for_a_customer() {
    let shop = shop("generated", json!([])).await;
    shop.put("profiles/ann", json!({"attributes": {"age": 30}})).await;
    let body = json!({"changes": [{"kind": "offers", "id": "A", "set": {"priority": 9}}], "profiles": {"request": {"channel": "web"}}});
    let takes_code = async || {
        let lines = shop.node.call("POST", "/api/v1/what-if", &body.to_string()).await;
        String::from_utf8_lossy(&lines.bytes).contains("codePool.codes")
    };
    assert!(takes_code().await);
    while shop.shown("ann").await.is_none() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!takes_code().await);
}

#[tokio::test(start_paused = true)]
async fn a_subtotal_is_checked_against_the_minimum() {
    let shop = shop("shared", json!([])).await;
    let terms = json!({"amount": 9.99, "minimum": 50, "currency": "EUR"});
    shop.put("code-pools/P", json!({"terms": {"percent": null, "amount": 9.99}})).await;
    shop.put("code-pools/P", json!({"terms": {"minimum": 50, "currency": "EUR"}})).await;
    assert_eq!(verdict(&shop.code("hold", "ann", "a", json!({"subtotal": 49.99})).await), "minimum_not_met");
    assert_eq!(
        shop.code("hold", "ann", "a", json!({"subtotal": 50})).await,
        json!({"valid": true, "offerId": "a", "terms": terms, "expiresAt": "2026-06-01T12:15:00Z"})
    );
}

#[tokio::test(start_paused = true)]
async fn wrong_codes_block_their_customer_and_their_cart_but_no_hold_and_nobody_else() {
    let shop = shop("shared", json!([cap("global", 9)])).await;
    assert_eq!(shop.try_to("hold", "ann", "a").await, VALID);
    for (number, code) in ["", " ", "ß", "SPRING2", &"x".repeat(9_000)].repeat(2).into_iter().enumerate() {
        for (customer, cart) in
            [("ann", &*number.to_string()), ("eve", &*format!("e{number}")), (&*format!("v{number}"), "shared")]
        {
            assert_eq!(verdict(&shop.code("check", customer, cart, json!({"code": code})).await), "invalid");
        }
    }
    for (step, customer, cart) in [("check", "eve", "new"), ("release", "eve", "new"), ("hold", "new", "shared")] {
        let answer = shop.code(step, customer, cart, Value::Null).await;
        assert_eq!((verdict(&answer).as_str(), &answer["retryAfterSeconds"]), ("user_ineligible", &json!(600)));
    }
    assert_eq!([shop.try_to("redeem", "ann", "a").await, shop.check("bob", " Spring ").await], [VALID; 2]);
    shop.travel_to("2026-06-01T12:10:01Z");
    assert_eq!(shop.try_to("check", "eve", "shared").await, VALID);
}

#[tokio::test(start_paused = true)]
async fn a_malformed_call_is_a_400_and_only_these_routes_record_a_redemption() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    let call = json!({"customerId": "ann", "code": "SPRING", "cartId": "a"});
    assert!(shop.refused("POST", "redemptions/redeem", call.clone()).await.contains("/orderId"));
    assert!(
        shop.refused("POST", "redemptions/hold", json!({"customerId": "ann", "code": 1})).await.contains("/cartId")
    );
    assert_eq!(
        shop.node.call_as(Role::Editor, "POST", "/api/v1/redemptions/hold", &call.to_string()).await.status,
        403
    );
    let outcome = json!({"customerId": "ann", "offerId": "A", "outcome": "redemption", "idempotencyKey": "k"});
    assert!(shop.refused("POST", "respond", outcome).await.contains("redemptions/redeem"));
    for (member, value) in [("enforcement", "soft"), ("pacing", "even")] {
        let caps = json!([{"scope": "global", "limit": 1, "per": "day", "countOn": "redemption", member: value}]);
        assert!(shop.refused("PUT", "offers/A", json!({"caps": caps})).await.contains(member));
    }
}

#[tokio::test(start_paused = true)]
async fn a_redemption_is_logged_and_reported_once_without_an_impression() {
    let shop = shop("shared", json!([cap("global", 9)])).await;
    for step in ["hold", "redeem", "redeem", "refund", "refund"] {
        assert_eq!(shop.try_to(step, "ann", "order-1").await, VALID);
    }
    let log = shop.get("decision-log").await;
    let logged = log["items"].as_array().unwrap().iter().filter(|item| item["type"] == "outcome");
    let logged = logged.map(|item| json!([item["outcome"], item["orderId"]]));
    assert_eq!(logged.collect::<Vec<_>>(), [json!(["redemption", "order-1"]), json!(["refund", "order-1"])]);
    for customer in ["bob", "cy"] {
        shop.try_to("redeem", customer, customer).await;
    }
    let row = &shop.get("reports?groupBy=offer").await["items"][0];
    assert_eq!(["redemptions", "refunds", "impressions", "conversions"].map(|sum| &row[sum]), [2, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_subtotal_of_null_does_not_skip_the_minimum() {
    let shop = shop("shared", json!([])).await;
    let cart = json!({"customerId": "ann", "code": "SPRING", "cartId": "1", "subtotal": null});
    assert!(shop.refused("POST", "redemptions/check", cart).await.contains("/subtotal"));
}

#[tokio::test(start_paused = true)]
async fn a_used_up_limit_stays_used_up_under_a_new_name() {
    let mut limit = cap("global", 1);
    let shop = shop("shared", json!([limit])).await;
    assert_eq!(shop.try_to("redeem", "ann", "a").await, VALID);

    limit["key"] = json!("total");
    shop.import(json!({"offers": [{"id": "a", "caps": [limit]}]})).await;
    assert_eq!(shop.try_to("redeem", "bob", "b").await, LIMIT);
}

#[tokio::test(start_paused = true)]
async fn a_redemption_keeps_its_terms_and_its_code() {
    let shop = shop("shared", json!([cap("global", 1)])).await;
    assert_eq!(shop.try_to("redeem", "ann", "a").await, VALID);
    shop.put("code-pools/P", json!({"code": "SUMMER", "terms": {"percent": 50}})).await;

    for code in ["SPRING", "SUMMER"] {
        let retry = shop.code("redeem", "ann", "a", json!({"code": code})).await;
        assert_eq!([&retry["repeat"], &retry["terms"]["percent"]], [&json!(true), &json!(20)]);
    }
    assert_eq!(shop.try_to("redeem", "ann", "other").await, "invalid");

    assert_eq!(shop.try_to("refund", "ann", "a").await, VALID);
    assert_eq!(shop.get("offers/a/budget?consistency=linearizable").await["spent"], 0);
}

#[tokio::test(start_paused = true)]
async fn a_hold_keeps_its_terms_until_it_expires_or_its_offer_is_excluded() {
    for caps in [json!([]), json!([cap("global", 9)])] {
        let shop = shop("shared", caps).await;
        shop.put("offers/A", json!({"schedule": {"endDate": "2026-06-01T12:00:08Z"}})).await;
        for customer in ["lead", "bob"] {
            assert_eq!(shop.try_to("hold", customer, customer).await, VALID);
        }
        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

        shop.travel_to("2026-06-01T12:00:10Z");
        shop.put("code-pools/P", json!({"terms": {"percent": 5}})).await;
        shop.rule(json!({"expression": "customer.age > 17"})).await;
        assert_eq!(shop.try_to("redeem", "ann", "other").await, "expired");
        assert_eq!(shop.try_to("hold", "ann", "lead").await, "expired");
        assert_eq!(shop.code("redeem", "ann", "lead", Value::Null).await["terms"]["percent"], 20);
        assert_eq!(verdict(&shop.code("redeem", "ann", "lead", json!({"orderId": "second"})).await), "expired");

        shop.put("offers/A", json!({"emergencyExcluded": true})).await;
        assert_eq!(shop.try_to("redeem", "bob", "bob").await, "expired");
        shop.put("offers/A", json!({"emergencyExcluded": false})).await;
        assert_eq!(shop.try_to("check", "bob", "bob").await, VALID);

        shop.travel_to("2026-06-01T12:16:00Z");
        assert_eq!(shop.try_to("redeem", "bob", "bob").await, "expired");
    }
}

#[tokio::test(start_paused = true)]
async fn a_held_cart_whose_items_change_must_pass_the_rules_again() {
    let shop = shop("shared", json!([])).await;
    shop.rule(json!({"expression": "context.bikes > 0"})).await;

    for (step, bikes, expected) in [("hold", 1, VALID), ("redeem", 0, "user_ineligible"), ("redeem", 2, VALID)] {
        let answer = shop.code(step, "ann", "a", json!({"context": {"bikes": bikes}})).await;
        assert_eq!(verdict(&answer), expected, "{step} {bikes}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_from_before_a_merge_frees_no_unit_of_the_other_profiles() {
    let shop = shop("shared", json!([cap("global", 3)])).await;
    for (step, customer) in [("redeem", "ann"), ("redeem", "bob"), ("redeem", "cy"), ("refund", "cy")] {
        assert_eq!(shop.try_to(step, customer, "order-1").await, VALID);
    }
    for source in ["ann", "bob"] {
        shop.post("profiles/cy/merge", json!({"from": source})).await;
    }

    for (step, standing) in [("redeem", 2), ("refund", 0), ("refund", 0)] {
        assert_eq!(shop.try_to(step, "cy", "order-1").await, VALID);
        assert_eq!(shop.get("offers/a/budget?consistency=linearizable").await["spent"], standing);
        assert_eq!(shop.get("reports?groupBy=offer").await["items"][0]["redemptions"], standing);
    }
}

#[tokio::test(start_paused = true)]
async fn two_holds_do_not_make_two_first_orders() {
    let shop = shop("shared", json!([])).await;
    shop.post("offers", json!({"name": "B", "status": "active"})).await;
    shop.post("code-pools", json!({"name": "Q", "offerId": "B", "kind": "shared", "code": "OTHER"})).await;
    shop.post("behavioral-metrics", json!({"name": "orders", "aggregation": "count", "events": ["buy"]})).await;
    shop.rule(json!({"expression": "metric.orders == 0"})).await;

    let second_cart = async |step| verdict(&shop.code(step, "ann", "b", json!({"code": "OTHER"})).await);
    assert_eq!([shop.try_to("hold", "ann", "a").await, second_cart("hold").await], [VALID; 2]);

    shop.report("events", json!({"customerId": "ann", "type": "buy", "orderId": "a", "value": 80})).await;
    assert_eq!(shop.try_to("redeem", "ann", "a").await, VALID);
    assert_eq!(second_cart("redeem").await, "user_ineligible");
}

#[tokio::test(start_paused = true)]
async fn an_erasure_ends_a_hold() {
    let shop = shop("shared", json!([])).await;
    assert_eq!(shop.try_to("hold", "ann", "a").await, VALID);
    shop.put("offers/A", json!({"status": "paused"})).await;

    assert!(shop.node.call("DELETE", "/api/v1/profiles/ann", "").await.status.is_success());
    assert_eq!(shop.try_to("redeem", "ann", "a").await, "expired");
}

#[tokio::test(start_paused = true)]
async fn a_canceled_order_is_no_first_order_but_a_partly_refunded_one_is() {
    let shop = shop("shared", json!([cap("profile", 1)])).await;
    shop.post("behavioral-metrics", json!({"name": "orders", "aggregation": "count", "events": ["Order Completed"]}))
        .await;
    shop.rule(json!({"expression": "metric.orders == 0"})).await;
    let orders_after = async |event: &str, total: u32| {
        let message = json!({"type": "track", "event": event, "userId": "ann", "messageId": event,
            "properties": {"order_id": "first", "total": total}});
        let credentials = STANDARD.encode(format!("{}:", key_of(Role::Channel)));
        let request = Request::post("/v1/batch").header("Authorization", format!("Basic {credentials}"));

        let reply = shop.node.send(request.body(Body::from(json!({"batch": [message]}).to_string())).unwrap()).await;
        assert_eq!(reply.json()["rejected"], json!([]));
        shop.get("profiles/ann").await["metrics"]["orders"].clone()
    };

    assert_eq!(shop.try_to("redeem", "ann", "first").await, VALID);
    assert_eq!(orders_after("Order Completed", 80).await, 1);
    assert_eq!(orders_after("Order Refunded", 30).await, 1);
    assert_eq!(shop.try_to("check", "ann", "second").await, "user_ineligible");

    assert_eq!(orders_after("Order Cancelled", 80).await, 0);
    assert_eq!(shop.try_to("refund", "ann", "first").await, VALID);
    assert_eq!(shop.try_to("redeem", "ann", "second").await, VALID);
}

#[tokio::test(start_paused = true)]
async fn an_erasure_does_not_revive_a_refunded_redemption() {
    let shop = shop("shared", json!([])).await;
    for step in ["redeem", "refund"] {
        assert_eq!(shop.try_to(step, "ann", "a").await, VALID);
    }

    assert!(shop.node.call("DELETE", "/api/v1/profiles/ann", "").await.status.is_success());
    assert_eq!(shop.try_to("redeem", "ann", "a").await, "already_applied");
    assert_eq!(shop.try_to("redeem", "ann", "b").await, VALID);
}
