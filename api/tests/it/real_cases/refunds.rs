//! Refunds and currencies.

use std::time::Duration;

use proffer_fuzz::{Choices, soak};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

use super::orders::export;
use super::{NOTHING, Shop, names};

/// Opens a shop whose offer has these caps, an experiment without a holdout, and metrics of orders by both routes.
async fn shop(caps: Value) -> Shop {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"caps": caps})).await;
    shop.flow(json!([]), json!({"experiment": {"enabled": true, "key": "test", "holdoutPercent": 0}})).await;
    for (name, aggregation) in [("spent", "sum"), ("orders", "count"), ("mean", "avg"), ("least", "min")] {
        let metric = json!({"name": name, "aggregation": aggregation, "outcomes": ["conversion"], "events": ["buy"]});
        shop.post("behavioral-metrics", metric).await;
    }
    shop
}

/// One conversion for each customer, and `limit` in all. `more` is added to both caps.
fn caps(limit: u64, more: Value) -> Value {
    [("profile", 1), ("global", limit)]
        .map(|(scope, limit)| with(json!({"scope": scope, "limit": limit, "countOn": "conversion"}), more.clone()))
        .into()
}

pub(super) fn with(mut body: Value, more: Value) -> Value {
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    body
}

pub(super) fn outcome(order: &str, value: impl Into<Value>) -> Value {
    json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": order, "conversionValue": value.into()})
}

pub(super) fn event(order: &str, value: impl Into<Value>) -> Value {
    json!({"customerId": "ann", "type": "buy", "orderId": order, "value": value.into()})
}

/// Proposes the offer to a customer, who orders for 80. Returns the outcome's body.
async fn buy(shop: &Shop, customer: &str, order: &str) -> Value {
    let answer = shop.recommend(customer).await;
    assert_eq!(names(&answer), ["A"], "{customer}");
    let more = json!({"customerId": customer, "recommendationId": answer["recommendationId"]});
    let body = with(outcome(order, 80), more);
    assert_eq!(shop.report("respond", body.clone()).await["overCap"], false);
    body
}

async fn spent(shop: &Shop) -> Value {
    shop.get("offers/a/budget?consistency=linearizable").await["spent"].clone()
}

async fn metrics(shop: &Shop) -> Value {
    shop.get("profiles/ann").await["metrics"].clone()
}

async fn revenue(shop: &Shop) -> Value {
    shop.get("experiments/test/results").await["arms"]["treatment"]["revenue"].clone()
}

/// Waits until a returned unit has reached the customer's shard.
async fn until_offered(shop: &Shop, customer: &str) {
    for _ in 0..400 {
        if names(&shop.recommend(customer).await) == ["A"] {
            return;
        }
        // A shard keeps the units that it used in the last second.
        shop.node.clock.advance(Duration::from_millis(100));
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    panic!("{customer} never gets the offer");
}

#[tokio::test(start_paused = true)]
async fn a_full_refund_returns_the_units_once_and_a_partial_one_only_lowers_the_value() {
    let strict = json!({"enforcement": "strict"});
    let rolling = json!({"enforcement": "strict", "per": {"hours": 24}});
    for more in [json!({}), json!({"per": "day"}), strict, rolling] {
        let shop = shop(caps(100, more.clone())).await;
        buy(&shop, "bob", "1000").await;
        buy(&shop, "ann", "1001").await;
        shop.report("respond", outcome("1001", -30)).await;
        assert_eq!((spent(&shop).await, revenue(&shop).await), (json!(2), json!(130)), "{more}");
        assert_eq!(names(&shop.simulate("ann").await), NOTHING, "{more}");

        assert_eq!(shop.report("respond", outcome("1001", -50)).await["repeat"], false);
        assert_eq!(shop.report("respond", outcome("1001", -80)).await["repeat"], true);
        assert_eq!(shop.report("respond", outcome("1001", 80)).await["repeat"], true, "a nightly job");
        assert_eq!((spent(&shop).await, revenue(&shop).await), (json!(1), json!(80)), "{more}");
        assert_eq!(metrics(&shop).await, json!({"spent": 0, "orders": 0, "mean": null, "least": null}));
        assert_eq!(names(&shop.simulate("ann").await), ["A"], "{more}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_refunds_an_order_that_came_as_an_outcome_and_counts_under_its_own_type() {
    let shop = shop(caps(100, json!({}))).await;
    for (name, aggregation, events) in
        [("net", "sum", json!(["refund"])), ("returns", "count", json!(["refund"])), ("back", "sum", json!(["refund"]))]
    {
        let outcomes = if name == "net" { json!(["conversion"]) } else { json!([]) };
        let metric = json!({"name": name, "aggregation": aggregation, "events": events, "outcomes": outcomes});
        shop.post("behavioral-metrics", metric).await;
    }
    buy(&shop, "ann", "1001").await;
    shop.report("events", with(event("1001", -30), json!({"type": "refund"}))).await;
    shop.report("events", json!({"customerId": "ann", "type": "refund", "orderId": "1001", "refundId": "rest"})).await;
    let now = metrics(&shop).await;
    assert_eq!([&now["net"], &now["returns"], &now["back"], &now["orders"]], [0, 2, -80, 0]);
    assert_eq!((spent(&shop).await, revenue(&shop).await), (json!(0), json!(0)));
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn a_cap_or_a_budget_can_keep_the_unit_and_impressions_stay_spent() {
    let kept = shop(caps(100, json!({"returnOnRefund": false}))).await;
    let shown = shop(caps(100, json!({"countOn": "impression"}))).await;
    for shop in [kept, shown] {
        buy(&shop, "ann", "1001").await;
        shop.report("respond", outcome("1001", -80)).await;
        assert_eq!((spent(&shop).await, revenue(&shop).await), (json!(1), json!(0)));
        assert_eq!(names(&shop.simulate("ann").await), NOTHING);
    }
    for (is_returned, left) in [(true, 0.0), (false, 2.5)] {
        let shop = shop(json!([])).await;
        let budget = json!({"maxDailyBudget": 100, "costPerAction": 2.5, "countOn": "conversion", "returnOnRefund": is_returned});
        shop.put("offers/a", json!({"budget": budget})).await;
        buy(&shop, "ann", "1001").await;
        shop.report("events", event("1001", -80)).await;
        assert_eq!(spent(&shop).await.as_f64(), Some(left));
    }
}

#[tokio::test(start_paused = true)]
async fn equal_refunds_add_up_unless_they_share_an_id_or_a_key_and_never_exceed_the_order() {
    for (route, body) in [("respond", outcome as fn(&'static str, i32) -> Value), ("events", event)] {
        let shop = shop(json!([])).await;
        shop.recommend("ann").await;
        shop.report(route, body("1", 50)).await;
        shop.report(route, body("1", -10)).await;
        shop.report(route, body("1", -10)).await;
        assert_eq!(metrics(&shop).await["spent"], 30, "{route}");
        assert_eq!(revenue(&shop).await, if route == "respond" { 30 } else { 0 });

        let named = with(body("1", -5), json!({"refundId": "re_1"}));
        shop.report(route, named.clone()).await;
        assert_eq!(shop.report(route, named).await["repeat"], true);
        let keyed = with(body("1", -5), json!({"idempotencyKey": "once"}));
        shop.post(route, keyed.clone()).await;
        assert_eq!(shop.post(route, keyed.clone()).await["duplicate"], true);
        shop.travel_to("2026-06-20T12:00Z");
        assert_eq!(shop.post(route, keyed).await["repeat"], true, "the order remembers the key");
        assert_eq!(metrics(&shop).await["spent"], 20, "{route}");

        let excess = with(body("1", -500), json!({"idempotencyKey": "excess"}));
        for _ in 0..2 {
            assert_eq!(shop.post(route, excess.clone()).await["exceedsOrder"], true);
        }
        assert_eq!(metrics(&shop).await, json!({"spent": 0, "orders": 0, "mean": null, "least": null}));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shop_that_reports_everything_by_both_routes_refunds_once() {
    let shop = shop(caps(100, json!({}))).await;
    buy(&shop, "ann", "1").await;
    shop.report("events", event("1", 80)).await;
    shop.report("respond", outcome("1", -40)).await;
    assert_eq!(shop.report("events", event("1", -40)).await["repeat"], true);
    assert_eq!([revenue(&shop).await, metrics(&shop).await["spent"].clone(), spent(&shop).await], [40, 40, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_refund_is_no_evidence_and_no_conversion_for_a_policy_or_a_later_cap() {
    let shop = shop(json!([])).await;
    let policy = json!({"name": "Rest", "ruleType": "outcome_based",
        "config": {"outcomes": ["conversion"], "lookbackDays": 7, "action": "suppress_offer"}});
    shop.post("contact-policies", policy).await;
    let order = buy(&shop, "ann", "1").await;
    shop.travel_to("2026-06-10T12:00Z");
    // The shop names the newest recommendation, which has had no outcome yet.
    let newest = shop.recommend("ann").await["recommendationId"].clone();
    shop.report("respond", with(order, json!({"conversionValue": -80, "recommendationId": newest}))).await;
    let export = shop.get("profiles/ann/export").await;
    assert_eq!(export["exposures"].as_array().unwrap().len(), 1);
    assert_eq!(export["lastPositiveOutcomes"][0]["at"].as_str().map(|at| &at[..10]), Some("2026-06-01"));
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);
    for (is_returned, offers) in [(true, &["A"][..]), (false, &[])] {
        let cap = json!({"scope": "profile", "limit": 1, "countOn": "conversion", "returnOnRefund": is_returned});
        shop.put("offers/a", json!({"caps": [cap], "restart": true})).await;
        assert_eq!(names(&shop.simulate("ann").await), offers);
    }
}

#[tokio::test(start_paused = true)]
async fn a_unit_stays_spent_while_another_order_stands_and_a_new_order_takes_a_unit_again() {
    let shop = shop(caps(100, json!({}))).await;
    let first = buy(&shop, "ann", "1").await;
    let order = |id: &str, value: i32| with(first.clone(), json!({"orderId": id, "conversionValue": value}));
    for (id, value, standing) in [("2", 20, 2), ("1", -80, 1), ("2", -20, 0), ("3", 10, 1)] {
        shop.report("respond", order(id, value)).await;
        assert_eq!(names(&shop.simulate("ann").await).is_empty(), standing > 0, "{id}: {value}");
        assert_eq!(spent(&shop).await, standing, "{id}: {value}");
    }
    assert_eq!(shop.report("respond", outcome("4", 10)).await["overCap"], true);
    shop.report("respond", outcome("3", -10)).await;
    assert_eq!((names(&shop.simulate("ann").await).len(), spent(&shop).await), (0, json!(1)));
}

#[tokio::test(start_paused = true)]
async fn a_refund_changes_the_period_of_its_order_and_no_later_one() {
    for per in [json!("day"), json!({"hours": 24})] {
        let shop = shop(caps(100, json!({"per": per}))).await;
        let metric = json!({"name": "lately", "aggregation": "sum", "outcomes": ["conversion"], "per": per});
        shop.post("behavioral-metrics", metric).await;
        buy(&shop, "ann", "1").await;
        shop.travel_to("2026-06-02T14:00Z");
        until_offered(&shop, "ann").await;
        buy(&shop, "ann", "2").await;
        shop.report("respond", outcome("1", -80)).await;
        let now = metrics(&shop).await;
        assert_eq!([&now["lately"], &now["spent"], &spent(&shop).await], [80, 80, 1], "{per}");
        assert_eq!(names(&shop.simulate("ann").await), NOTHING, "{per}");
        shop.report("respond", outcome("2", -30)).await;
        assert_eq!(metrics(&shop).await["lately"], 50, "{per}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_unit_is_sold_again_after_a_refund_on_any_shard_that_the_order_was_merged_to() {
    for enforcement in ["strict", "soft"] {
        let shop = shop(caps(1, json!({"enforcement": enforcement}))).await;
        let mut has_crossed = false;
        for turn in 0..6 {
            let guest = format!("guest-{turn}");
            let member = format!("member-{turn}");
            until_offered(&shop, &guest).await;
            let order = with(outcome("1", 80), json!({"customerId": guest}));
            assert_eq!(shop.report("respond", order).await["overCap"], false);
            assert_eq!(spent(&shop).await, 1);
            shop.post(&format!("profiles/{member}/merge"), json!({"from": guest})).await;
            shop.report("events", with(event("1", -80), json!({"customerId": member}))).await;
            assert_eq!(spent(&shop).await, 0, "{enforcement}, turn {turn}");
            let shards = shop.get("offers/a/budget?consistency=linearizable").await["shards"].clone();
            has_crossed |= shards.as_array().unwrap().iter().any(|shard| shard["spent"] == -1);
        }
        assert!(has_crossed, "no order moved to another shard");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_that_does_not_fit_its_order_is_refused_and_changes_nothing() {
    let shop = shop(caps(100, json!({}))).await;
    shop.report("respond", outcome("free", Value::Null)).await;
    let before = shop.get("profiles/ann/export").await;
    for (route, body, pointer) in [
        ("respond", outcome("free", -80), "/orderId"),
        ("respond", with(outcome("", -80), json!({"orderId": null})), "/orderId"),
        ("events", with(event("", -80), json!({"orderId": null, "refundId": "1"})), "/orderId"),
        ("respond", with(outcome("free", Value::Null), json!({"refundId": "1"})), "/conversionValue"),
        ("events", with(event("free", Value::Null), json!({"refundId": "1"})), "/value"),
        ("respond", with(outcome("free", 80), json!({"refundId": "1"})), "/conversionValue"),
        ("respond", with(outcome("free", -80), json!({"outcome": "impression"})), "/outcome"),
    ] {
        let problem = shop.refused("POST", route, with(body, json!({"idempotencyKey": "k"}))).await;
        assert!(problem.contains(&format!("\"{pointer}\"")), "{problem}");
    }
    let after = shop.get("profiles/ann/export").await;
    assert_eq!(with(before, json!({"exportedAt": 0})), with(after, json!({"exportedAt": 0})));
    shop.report(
        "respond",
        json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": "free", "refundId": "1"}),
    )
    .await;
    assert_eq!(spent(&shop).await, 0);
}

#[tokio::test(start_paused = true)]
async fn amounts_are_converted_and_kept_and_a_refund_uses_the_rate_of_its_order() {
    for (route, body) in [("respond", outcome as fn(&'static str, i32) -> Value), ("events", event)] {
        let shop = shop(json!([])).await;
        shop.recommend("ann").await;
        let money = |order, value, currency: &str| with(body(order, value), json!({"currency": currency}));
        let refused = async |body: Value| shop.refused("POST", route, with(body, json!({"idempotencyKey": "k"}))).await;
        assert!(refused(money("1", 50, "EUR")).await.contains("set reportingCurrency"));
        shop.put("settings", json!({"reportingCurrency": "EUR", "exchangeRates": {"JPY": 0.0062}})).await;
        assert!(refused(money("1", 50, "USD")).await.contains("USD has no exchange rate"));
        assert!(refused(money("1", 50, "€")).await.contains("\"/currency\""));

        shop.report(route, money("1", 50, "eur")).await;
        shop.report(route, money("2", 8_000, "JPY")).await;
        assert_eq!(metrics(&shop).await["spent"], 99.6);
        let export = shop.get("profiles/ann/export").await;
        assert_eq!(export["orders"][1]["original"], json!({"value": 8_000, "currency": "JPY"}));
        if route == "respond" {
            assert_eq!(revenue(&shop).await, 99.6);
            assert_eq!(export["outcomes"][1]["original"], export["orders"][1]["original"]);
        }

        shop.put("settings", json!({"exchangeRates": {"JPY": 0.01}})).await;
        assert!(refused(money("2", -10, "EUR")).await.contains("must be JPY"));
        shop.report(route, money("2", -1_000, "JPY")).await;
        assert_eq!(metrics(&shop).await["spent"], 93.4);
        shop.report(route, body("2", -7_000)).await;
        assert_eq!(metrics(&shop).await["spent"], 50);

        let details = if route == "respond" { "outcomeDetails" } else { "properties" };
        shop.report(route, with(body("3", 100), json!({details: {"currency": "JPY"}}))).await;
        assert_eq!(metrics(&shop).await["spent"], 51);
    }
}

#[tokio::test(start_paused = true)]
async fn settings_refuse_bad_rates_and_a_silent_change_of_the_reporting_currency() {
    let shop = Shop::open().await;
    assert!(shop.refused("PUT", "settings", json!({"exchangeRates": {"JPY": 1}})).await.contains("/exchangeRates"));
    shop.put("settings", json!({"reportingCurrency": "EUR"})).await;
    for (body, pointer) in [
        (json!({"reportingCurrency": "USD"}), "/reportingCurrency"),
        (json!({"exchangeRates": {"JPY": 0}}), "/exchangeRates/JPY"),
        (json!({"exchangeRates": {"yen": 1}}), "/exchangeRates/yen"),
        (json!({"exchangeRates": {"EUR": 2}}), "/exchangeRates/EUR"),
    ] {
        assert!(shop.refused("PUT", "settings", body).await.contains(pointer), "{pointer}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_without_a_decision_gets_a_unit_of_a_strict_cap_and_uses_the_customers_reservation() {
    let shop = shop(caps(3, json!({"enforcement": "strict"}))).await;
    let order = with(outcome("1", 80), json!({"customerId": "bob"}));
    assert_eq!(shop.report("respond", order).await["overCap"], false, "no shard had a unit yet");
    until_offered(&shop, "ann").await;
    assert_eq!(shop.report("respond", outcome("1", 80)).await["overCap"], false);
    let budget = shop.get("offers/a/budget?consistency=linearizable").await;
    assert_eq!([&budget["spent"], &budget["reserved"]], [2, 0]);
}

#[tokio::test(start_paused = true)]
async fn an_order_that_both_profiles_of_a_merge_have_counted_counts_once() {
    for (refunded, left, units) in [(None, 80, 1), (Some(-30), 50, 1), (Some(-80), 0, 0)] {
        let shop = shop(caps(100, json!({}))).await;
        buy(&shop, "ann", "1").await;
        let guest = buy(&shop, "visitor", "1").await;
        if let Some(value) = refunded {
            shop.report("respond", with(guest, json!({"conversionValue": value}))).await;
        }
        shop.post("profiles/ann/merge", json!({"from": "visitor"})).await;
        let now = metrics(&shop).await;
        assert_eq!(
            [&now["spent"], &now["orders"], &revenue(&shop).await, &spent(&shop).await],
            [left, units, left, units]
        );
        shop.report("events", event("1", -80)).await;
        assert_eq!([&metrics(&shop).await["spent"], &revenue(&shop).await, &spent(&shop).await], [0, 0, 0]);
        assert_eq!(names(&shop.simulate("ann").await), ["A"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_higher_total_raises_an_experiments_revenue_even_after_a_refund() {
    let shop = shop(json!([])).await;
    buy(&shop, "ann", "1001").await;
    for (total, expected) in [(100, 100), (90, 100), (-30, 70), (200, 170)] {
        shop.report("respond", outcome("1001", total)).await;
        assert_eq!([&revenue(&shop).await, &metrics(&shop).await["spent"]], [expected; 2], "{total}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_offers_of_one_order_must_agree_on_its_value() {
    let shop = shop(json!([])).await;
    shop.post("offers", json!({"name": "B", "status": "active"})).await;
    shop.report("respond", outcome("1", 30)).await;
    let item = with(outcome("1", 70), json!({"offerId": "B", "idempotencyKey": "k"}));
    assert!(shop.refused("POST", "respond", item).await.contains("the order's total"));
    shop.report("respond", with(outcome("1", 30), json!({"offerId": "B"}))).await;
    assert_eq!(metrics(&shop).await["spent"], 30);
}

#[tokio::test(start_paused = true)]
async fn a_refund_lowers_a_property_by_its_own_number_and_never_below_the_orders() {
    let shop = shop(json!([])).await;
    let metric = json!({"name": "items", "aggregation": "sum", "events": ["buy"], "field": "properties.items"});
    shop.post("behavioral-metrics", metric).await;
    for (order, value, items, expected) in
        [("1", 80, 4, 4), ("2", 20, 3, 7), ("1", -10, -1, 6), ("1", -10, -9, 3), ("2", -20, 0, 0)]
    {
        shop.report("events", with(event(order, value), json!({"properties": {"items": items}}))).await;
        assert_eq!(metrics(&shop).await["items"], expected);
    }
    let positive = shop.report("events", with(event("1", 10), json!({"type": "Order Refunded"}))).await;
    assert!(positive["warnings"].to_string().contains("refunded nothing"));
}

#[tokio::test(start_paused = true)]
async fn orders_without_a_decision_get_every_unit_of_a_strict_cap() {
    let shop = shop(caps(5, json!({"enforcement": "strict"}))).await;
    for number in 0..7 {
        let order = with(outcome("1", 80), json!({"customerId": format!("c{number}")}));
        assert_eq!(shop.report("respond", order).await["overCap"], number >= 5, "order {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_soft_cap_counts_past_its_limit_so_one_refund_does_not_reopen_it() {
    let shop = shop(caps(2, json!({}))).await;
    for customer in ["ann", "bob", "cat", "dan"] {
        shop.report("respond", with(outcome("1", 80), json!({"customerId": customer}))).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    assert_eq!(spent(&shop).await, 4);

    shop.report("respond", outcome("1", -80)).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(spent(&shop).await, 3);
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_profile_cap_counts_past_its_limit() {
    let cap = |limit: u64| json!({"scope": "profile", "limit": limit, "countOn": "conversion"});
    let shop = Shop::with_cap(cap(1)).await;
    shop.report("respond", outcome("1", 80)).await;
    assert_eq!(shop.report("respond", outcome("2", 80)).await["overCap"], true);

    shop.put("offers/a", json!({"caps": [cap(2)]})).await;
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);

    shop.report("respond", outcome("1", -80)).await;
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn a_started_checkout_neither_converts_nor_raises_the_revenue() {
    let shop = shop(json!([])).await;
    shop.recommend("ann").await;
    shop.report("events", with(event("1", 120), json!({"type": "Checkout Started"}))).await;
    assert_eq!(shop.get("experiments/test/results").await["arms"]["treatment"]["converted"], 0);

    for (value, expected) in [(80, 80), (-120, 0)] {
        shop.report("respond", outcome("1", value)).await;
        assert_eq!(revenue(&shop).await, expected);
        assert_eq!(shop.get("reports?groupBy=offer").await["items"][0]["revenue"], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_answer_says_that_a_refund_is_waiting_for_its_order() {
    let shop = shop(json!([])).await;
    shop.report("respond", outcome("1", 80)).await;

    for (order, expected) in [("typo", json!(true)), ("1", Value::Null)] {
        assert_eq!(shop.report("respond", outcome(order, -5)).await["waitingForOrder"], expected);
        assert_eq!(shop.report("events", event(order, -5)).await["waitingForOrder"], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_with_an_order_has_the_limit_of_a_conversion() {
    let shop = Shop::open().await;
    let order = with(event("1", 1e10), json!({"idempotencyKey": "huge"}));
    assert!(shop.refused("POST", "events", order).await.contains("/value"));
}

#[tokio::test(start_paused = true)]
async fn an_equal_refund_by_another_route_is_a_copy_unless_both_have_an_id() {
    let ids = [json!({}), json!({"refundId": "a"}), json!({"refundId": "b"})];
    for (first, second, expected) in [(0, 0, 70), (0, 1, 70), (1, 0, 70), (1, 2, 40)] {
        let old = shop(json!([])).await;
        old.report("respond", outcome("1", 100)).await;
        old.report("respond", with(outcome("1", -30), ids[first].clone())).await;
        old.report("events", with(event("1", -30), with(json!({"type": "refund"}), ids[second].clone()))).await;
        assert_eq!(old.get("reports").await["items"][0]["revenue"], expected, "{first}, {second}");

        let new = shop(json!([])).await;
        new.import(json!({"history": export(&old).await})).await;
        assert_eq!([&metrics(&old).await["spent"], &metrics(&new).await["spent"]], [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_routes_of_a_refund_may_split_it_differently_and_a_move_keeps_the_result() {
    let cases: [(&[(&str, i32)], i32); 5] = [
        (&[("conversion", 60), ("refund", 30), ("refund", 30)], 40),
        (&[("conversion", 20), ("buy", 20), ("buy", 10)], 70),
        (&[("conversion", 30), ("buy", 10), ("buy", 20), ("refund", 30)], 70),
        (&[("conversion", 30), ("conversion", 30), ("refund", 30)], 40),
        (&[("conversion", 30), ("refund", 20)], 50),
    ];
    let send = async |shop: &Shop, &(name, value): &(&str, i32), key: usize| {
        let key = json!({"idempotencyKey": format!("refund {key}")});
        match name {
            "conversion" => shop.post("respond", with(outcome("1", -value), key)).await,
            _ => shop.post("events", with(event("1", -value), with(key, json!({"type": name})))).await,
        }
    };

    for (refunds, expected) in cases {
        for (before, after) in [refunds.len() - 1, refunds.len()].map(|moved| refunds.split_at(moved)) {
            let old = shop(json!([])).await;
            old.report("respond", outcome("1", 100)).await;
            old.report("events", event("1", 100)).await;
            for (key, refund) in before.iter().enumerate() {
                send(&old, refund, key).await;
            }

            let new = shop(json!([])).await;
            new.import(json!({"history": export(&old).await})).await;

            for shop in [&old, &new] {
                if let Some(refund) = after.first() {
                    send(shop, refund, before.len()).await;
                }
                assert_eq!(metrics(shop).await["spent"], expected, "{before:?}, {after:?}");
            }
            assert_eq!(old.get("reports").await["items"][0]["revenue"], expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_further_refund_adds_only_itself_however_two_routes_have_split_the_earlier_ones() {
    let shop = shop(json!([])).await;
    let mut total = 0;
    for seed in 0..soak(20) {
        let bytes = [0, 1].map(|part| xxh3_128(format!("{seed} {part}").as_bytes()).to_le_bytes()).concat();
        let mut choices = Choices::new(&bytes);
        let order = seed.to_string();
        let refund = async |is_event: bool, amount: usize| match is_event {
            true => shop.report("events", with(event(&order, -(amount as i64)), json!({"type": "refund"}))).await,
            false => shop.report("respond", outcome(&order, -(amount as i64))).await,
        };
        shop.report("respond", outcome(&order, 100)).await;

        // Each route reports 6 in all.
        let mut rests = [6, 6];
        while rests != [0, 0] {
            let is_event = rests[0] == 0 || rests[1] > 0 && choices.flag();
            let rest = &mut rests[usize::from(is_event)];
            let amount = 1 + choices.below(*rest);
            *rest -= amount;
            refund(is_event, amount).await;
        }
        total += 94;
        assert_eq!(metrics(&shop).await["spent"], total, "seed {seed}");

        for amount in 1..=6 {
            let is_event = choices.flag();
            total -= amount;
            assert_ne!(refund(is_event, amount).await["repeat"], true, "seed {seed}");
            assert_eq!(metrics(&shop).await["spent"], total, "seed {seed}");
            assert_eq!(refund(!is_event, amount).await["repeat"], true, "seed {seed}");
        }
        assert_eq!(shop.get("reports").await["items"][0]["revenue"], total, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_negative_number_of_points_refunds_no_order() {
    let shop = shop(json!([])).await;
    let typed = |name, order, value: i32| {
        with(event(order, value), json!({"type": name, "idempotencyKey": format!("{order} {value}")}))
    };
    shop.post("events", typed("points", "1", 500)).await;
    shop.refused("POST", "events", typed("points", "1", -200)).await;

    shop.report("respond", outcome("1", 100)).await;
    for name in ["points", "points returned"] {
        assert!(shop.refused("POST", "events", typed(name, "1", -200)).await.contains("refundId"));

        let line = with(event("1", -20), json!({"type": name, "id": "p", "timestamp": "2026-05-01"}));
        assert!(shop.refused("POST", "import", json!({"history": [line]})).await.contains("refundId"));
    }
    assert_eq!(metrics(&shop).await["spent"], 100);

    shop.post("events", with(typed("credit note", "1", -30), json!({"refundId": "r"}))).await;
    shop.post("events", typed("return", "1", -20)).await;
    assert_eq!(metrics(&shop).await["spent"], 50);
}

#[tokio::test(start_paused = true)]
async fn a_cancellation_that_comes_again_after_a_move_keeps_its_turn() {
    let shops = [shop(json!([])).await, shop(json!([])).await];
    let [old, new] = &shops;
    let pass_second = || shops.iter().for_each(|shop| shop.node.clock.advance(Duration::from_secs(1)));
    for shop in &shops {
        shop.post("behavioral-metrics", json!({"name": "refunded", "aggregation": "sum", "events": ["refund"]})).await;
    }

    let cancel = |customer| json!({"customerId": customer, "type": "refund", "orderId": "1", "refundId": "all"});
    old.report("events", with(event("1", 100), json!({"type": "purchase"}))).await;
    old.report("events", cancel("ann")).await;
    pass_second();
    new.import(json!({"history": export(old).await})).await;

    for shop in &shops {
        shop.report("respond", with(outcome("1", 100), json!({"customerId": "lead"}))).await;
        shop.report("respond", with(outcome("1", -70), json!({"customerId": "lead", "refundId": "part"}))).await;
        pass_second();
        shop.report("events", cancel("lead")).await;
        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
        assert_eq!(shop.get("profiles/ann").await["metrics"]["refunded"], -100);
    }
}
