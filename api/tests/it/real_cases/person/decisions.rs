//! A decision stays with the profile that has it: an outcome reaches that profile, or is refused.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};

use super::undoing::{DEVICE, delete, is_out, link, person_of, set_quota};
use super::{KEYS, status, wait_days};
use crate::real_cases::Shop;
use crate::real_cases::refunds::with;

/// Returns a shop in which a device has seen an offer before or after it signed in as Ann, and a click on that offer.
async fn after_view_and_sign_in(is_signed_in: bool) -> (Shop, Value) {
    let shop = Shop::open().await;
    if is_signed_in {
        link(&shop, DEVICE, "ann").await;
    }
    shop.node.clock.advance(Duration::from_secs(2));
    let decision = shop.recommend(DEVICE).await;
    shop.show(&decision).await;
    link(&shop, DEVICE, "ann").await;
    shop.node.clock.advance(Duration::from_millis(1));

    let token = &decision["recommendationId"];
    (shop, json!({"customerId": DEVICE, "recommendationId": token, "rank": 1, "outcome": "click"}))
}

/// Returns the offer's report since the start of the test.
pub(super) async fn report(shop: &Shop) -> Value {
    shop.get("reports?groupBy=offer&from=2026-06-01").await["items"][0].take()
}

async fn impressions_and_clicks(shop: &Shop) -> [Value; 2] {
    let report = report(shop).await;
    ["impressions", "clicks"].map(|name| report[name].clone())
}

#[tokio::test(start_paused = true)]
async fn an_outcome_after_a_sign_out_reaches_the_person_who_has_its_decision() {
    for (is_signed_in, sign_ins) in (0..3).flat_map(|sign_ins| [(false, sign_ins), (true, sign_ins)]) {
        let (shop, click) = after_view_and_sign_in(is_signed_in).await;
        delete(&shop, &format!("{DEVICE}/alias")).await;
        if sign_ins > 0 {
            link(&shop, DEVICE, "ann").await;
        }
        if sign_ins > 1 {
            delete(&shop, &format!("{DEVICE}/alias")).await;
        }

        let keyed = with(click.clone(), json!({"idempotencyKey": "click"}));
        shop.post("respond", keyed.clone()).await;
        assert_eq!(shop.post("respond", keyed).await["duplicate"], true);
        assert_eq!(shop.report("respond", with(click, json!({"customerId": "ann"}))).await["repeat"], true);
        assert_eq!(impressions_and_clicks(&shop).await, [1, 1], "{is_signed_in}, {sign_ins} further sign-ins");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_user_of_a_device_gets_no_outcome_of_an_earlier_decision_but_its_opt_out() {
    for (is_signed_in, next) in
        ["sign-in", "sign-out", "arrival"].into_iter().flat_map(|next| [(false, next), (true, next)])
    {
        let (shop, click) = after_view_and_sign_in(is_signed_in).await;
        let first = with(click.clone(), json!({"idempotencyKey": "first"}));
        shop.post("respond", first.clone()).await;
        link(&shop, DEVICE, "ben").await;
        if next != "sign-in" {
            delete(&shop, &format!("{DEVICE}/alias")).await;
        }
        if next == "arrival" {
            link(&shop, "visitor:web:other", DEVICE).await;
        }

        assert_eq!(shop.post("respond", first).await["duplicate"], true);
        let second = with(click.clone(), json!({"idempotencyKey": "second"}));
        assert_eq!(status(&shop, "POST", "respond", second.clone()).await, 404);
        assert_eq!(status(&shop, "POST", "respond", with(second, json!({"customerId": "ben"}))).await, 404);

        shop.report("respond", with(click, json!({"outcome": "opt_out", "outcomeDetails": {"scope": "all"}}))).await;
        assert!(is_out(&shop, DEVICE).await);
        assert_eq!(impressions_and_clicks(&shop).await, [1, 1], "{is_signed_in}, {next}");
        let not_counted = report(&shop).await["notCounted"].take();
        assert!(not_counted["ignored"] == 1 && not_counted["holdout"].as_u64().unwrap_or(0) == 0, "{not_counted}");

        // A new decision belongs to the id's present user.
        delete(&shop, &format!("{}/opt-outs", person_of(&shop, DEVICE).await)).await;
        shop.show(&shop.recommend(DEVICE).await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_decision_stays_with_its_person_however_long_the_link_has_lasted() {
    let cases = [("lead", 40, 0), ("lead", 40, 60), (DEVICE, 29, 2), (DEVICE, 29, 30), (DEVICE, 29, 40)];

    for ((id, linked_days, later_days), next) in
        cases.into_iter().flat_map(|case| ["nobody", "arrival", "sign-in"].map(|next| (case, next)))
    {
        let shop = Shop::open().await;
        link(&shop, id, "ann").await;
        wait_days(&shop, linked_days).await;
        let decision = shop.recommend(id).await;
        shop.show(&decision).await;

        // A device's link ends by its expiry.
        shop.node.clock.advance(Duration::from_secs(1));
        if id != DEVICE {
            delete(&shop, "lead/alias").await;
        }
        wait_days(&shop, later_days).await;

        match next {
            "arrival" => link(&shop, "visitor:web:other", id).await,
            "sign-in" => link(&shop, id, "ben").await,
            _ => {}
        }

        let token = &decision["recommendationId"];
        let click = json!({"customerId": id, "recommendationId": token, "rank": 1, "outcome": "click"});
        let click = with(click, json!({"idempotencyKey": "click"}));
        assert_eq!(status(&shop, "POST", "respond", click).await, 404, "{id}, {later_days} days later, {next}");

        // A new decision belongs to the id's present user.
        shop.show(&shop.recommend(id).await).await;
    }
}

/// Returns an outcome of the device for the first offer of a decision.
pub(super) fn outcome_of(decision: &Value, outcome: &str, key: &str) -> Value {
    let token = &decision["recommendationId"];
    json!({"customerId": DEVICE, "recommendationId": token, "rank": 1, "outcome": outcome, "idempotencyKey": key})
}

#[tokio::test(start_paused = true)]
async fn the_decision_of_an_expired_visitor_implies_no_second_impression() {
    for next in ["nobody", "visit", "sign-in"] {
        let shop = Shop::open().await;
        let decision = shop.recommend(DEVICE).await;
        shop.show(&decision).await;
        wait_days(&shop, 31).await;

        match next {
            "visit" => drop(shop.put(&format!("profiles/{DEVICE}"), json!({"attributes": {"a": 1}})).await),
            "sign-in" => link(&shop, DEVICE, "ann").await,
            _ => {}
        }
        shop.post("respond", outcome_of(&decision, "click", "1")).await;

        let opt_out = with(outcome_of(&decision, "opt_out", "2"), json!({"outcomeDetails": {"scope": "all"}}));
        shop.post("respond", opt_out).await;
        assert!(is_out(&shop, DEVICE).await);
        assert_eq!(impressions_and_clicks(&shop).await, [1, 1], "{next}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_visitors_late_outcome_implies_its_first_impression() {
    let shop = Shop::open().await;
    shop.show(&shop.recommend(DEVICE).await).await;
    wait_days(&shop, 2).await;
    let unseen = shop.recommend(DEVICE).await;
    wait_days(&shop, 40).await;

    shop.post("respond", outcome_of(&unseen, "click", "1")).await;
    assert_eq!(impressions_and_clicks(&shop).await, [2, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_expired_visitors_order_counts_once_and_can_be_refunded_with_its_decision() {
    for signs_in in [false, true] {
        let shop = Shop::open().await;
        let decision = shop.recommend(DEVICE).await;
        let order =
            |key| with(outcome_of(&decision, "conversion", key), json!({"orderId": "1", "conversionValue": 50}));
        shop.post("respond", order("first")).await;
        wait_days(&shop, 31).await;
        if signs_in {
            link(&shop, DEVICE, "ann").await;
        }

        assert_eq!(shop.post("respond", order("second")).await["repeat"], true);
        shop.post("respond", with(order("refund"), json!({"refundId": "r", "conversionValue": -20}))).await;
        let report = report(&shop).await;
        assert_eq!([&report["impressions"], &report["conversions"], &report["revenue"]], [1.0, 1.0, 30.0]);
    }
}

/// Evicts the device by filling the table of visitors with other ones.
pub(super) async fn evict(shop: &Shop) {
    shop.put(&format!("profiles/{DEVICE}"), json!({"attributes": {"mark": 1}})).await;
    shop.node.clock.advance(Duration::from_secs(1));
    set_quota(shop, "visitors", 4).await;
    for _ in 0..60 {
        let other = KEYS.fetch_add(1, Ordering::Relaxed);
        shop.put(&format!("profiles/visitor:web:{other}"), json!({"attributes": {"a": 1}})).await;
    }

    // A device with a history keeps a profile.
    let rest = shop.node.call("GET", &format!("/api/v1/profiles/{DEVICE}"), "").await.json();
    assert_eq!(rest["attributes"]["mark"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn a_sign_in_does_not_make_a_dropped_visitors_impression_count_again() {
    for (is_evicted, days) in [(true, 0), (true, 2), (false, 31)] {
        let shop = Shop::open().await;
        let decision = shop.recommend(DEVICE).await;
        shop.show(&decision).await;
        if is_evicted {
            evict(&shop).await;
        }
        wait_days(&shop, days).await;
        link(&shop, DEVICE, "ann").await;
        link(&shop, "ann", "ben").await;

        for (id, outcome) in [DEVICE, "ann", "ben"].into_iter().flat_map(|id| [(id, "impression"), (id, "click")]) {
            shop.report("respond", with(outcome_of(&decision, outcome, outcome), json!({"customerId": id}))).await;
        }

        let opt_out = with(outcome_of(&decision, "opt_out", "out"), json!({"outcomeDetails": {"scope": "all"}}));
        shop.post("respond", opt_out).await;
        assert!(is_out(&shop, "ben").await);
        assert_eq!(impressions_and_clicks(&shop).await, [1, 1], "after {days} days");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sign_in_after_an_eviction_keeps_the_decisions_that_nobody_has_forgotten() {
    let shop = Shop::open().await;
    let own = shop.recommend("ann").await;
    let restored = shop.recommend(DEVICE).await;
    shop.show(&restored).await;
    evict(&shop).await;

    shop.post("respond", outcome_of(&restored, "impression", "1")).await;
    shop.node.clock.advance(Duration::from_secs(10));
    let later = shop.recommend(DEVICE).await;
    link(&shop, DEVICE, "ann").await;

    shop.post("respond", outcome_of(&restored, "click", "2")).await;
    shop.post("respond", outcome_of(&later, "click", "3")).await;
    shop.post("respond", with(outcome_of(&own, "click", "4"), json!({"customerId": "ann"}))).await;
    assert_eq!(impressions_and_clicks(&shop).await, [3, 3]);
}

#[tokio::test(start_paused = true)]
async fn an_outcome_is_still_a_repeat_after_an_eviction() {
    let shop = Shop::open().await;
    let decision = shop.recommend(DEVICE).await;
    let conversion = |key| with(outcome_of(&decision, "conversion", key), json!({"conversionValue": 50}));
    shop.post("respond", conversion("1")).await;

    evict(&shop).await;
    assert_eq!(shop.post("respond", outcome_of(&decision, "click", "2")).await["repeat"], false);
    assert_eq!(shop.post("respond", conversion("3")).await["repeat"], true);
    evict(&shop).await;
    assert_eq!(shop.post("respond", outcome_of(&decision, "click", "4")).await["repeat"], true);
    assert_eq!(shop.post("respond", conversion("5")).await["repeat"], true);

    let report = report(&shop).await;
    let counts = ["impressions", "clicks", "conversions", "revenue"].map(|name| report[name].clone());
    assert_eq!(counts, [1.0, 1.0, 1.0, 50.0]);
}

#[tokio::test(start_paused = true)]
async fn an_evicted_visitor_takes_all_its_outcomes_to_a_sign_in() {
    let shop = Shop::open().await;
    let decision = shop.recommend(DEVICE).await;
    let conversion = |key, fields| with(outcome_of(&decision, "conversion", key), fields);
    shop.post("respond", outcome_of(&decision, "click", "1")).await;
    shop.post("respond", conversion("2", json!({"orderId": "a", "conversionValue": 50}))).await;
    evict(&shop).await;

    shop.post("respond", outcome_of(&decision, "impression", "3")).await;
    link(&shop, DEVICE, "ann").await;
    assert_eq!(shop.post("respond", outcome_of(&decision, "click", "4")).await["repeat"], true);
    for (key, order) in [("5", json!({})), ("6", json!({"orderId": "a"}))] {
        let body = conversion(key, with(order, json!({"conversionValue": 50})));
        assert_eq!(shop.post("respond", body).await["repeat"], true, "{key}");
    }

    shop.post("respond", conversion("7", json!({"orderId": "b", "conversionValue": 7}))).await;
    shop.post("respond", conversion("8", json!({"orderId": "a", "refundId": "r", "conversionValue": -20}))).await;
    let report = report(&shop).await;
    let counts = ["impressions", "clicks", "conversions", "revenue"].map(|name| report[name].clone());
    assert_eq!(counts, [1.0, 1.0, 2.0, 37.0]);
}

#[tokio::test(start_paused = true)]
async fn a_refund_after_an_eviction_and_a_sign_in_does_not_make_the_impression_count_again() {
    let shop = Shop::open().await;
    let decision = shop.recommend(DEVICE).await;
    let order = |key| with(outcome_of(&decision, "conversion", key), json!({"orderId": "1", "conversionValue": 50}));
    shop.post("respond", order("first")).await;
    evict(&shop).await;
    link(&shop, DEVICE, "ann").await;

    shop.post("respond", with(order("refund"), json!({"refundId": "r", "conversionValue": -20}))).await;
    shop.post("respond", outcome_of(&decision, "click", "click")).await;
    assert_eq!(impressions_and_clicks(&shop).await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_full_table_refuses_a_visitors_new_outcomes_and_forgets_none() {
    for (is_evicted, signs_in) in [(true, false), (true, true), (false, false), (false, true)] {
        let shop = Shop::open().await;
        let decision = shop.recommend(DEVICE).await;
        shop.post("respond", outcome_of(&decision, "click", "1")).await;
        set_quota(&shop, "visitorHistoryBytes", 0).await;

        if is_evicted {
            evict(&shop).await
        } else {
            wait_days(&shop, 31).await
        }

        let again = outcome_of(&decision, "click", "2");
        if signs_in {
            link(&shop, DEVICE, "ann").await;
        } else {
            let refusal = shop.node.call("POST", "/api/v1/respond", &again.to_string()).await;
            assert!(refusal.status == 409 && refusal.json().to_string().contains("visitorHistoryBytes"), "{refusal:?}");
            set_quota(&shop, "visitorHistoryBytes", 100_000).await;
        }

        assert_eq!(shop.post("respond", again).await["repeat"], true);
        assert_eq!(impressions_and_clicks(&shop).await, [1, 1], "{is_evicted}, {signs_in}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_table_of_visitors_histories_accepts_a_refund() {
    let shop = Shop::open().await;
    let decision = shop.recommend(DEVICE).await;
    let order = |key| with(outcome_of(&decision, "conversion", key), json!({"orderId": "1", "conversionValue": 50}));
    shop.post("respond", order("first")).await;
    set_quota(&shop, "visitorHistoryBytes", 0).await;
    wait_days(&shop, 31).await;

    shop.post("respond", with(order("refund"), json!({"refundId": "r", "conversionValue": -20}))).await;
    assert_eq!(report(&shop).await["revenue"], 30);
}

#[tokio::test(start_paused = true)]
async fn a_device_that_reaches_its_earlier_user_through_another_customer_brings_its_dropped_outcomes() {
    let shop = Shop::open().await;
    link(&shop, DEVICE, "ann").await;
    delete(&shop, &format!("{DEVICE}/alias")).await;
    shop.node.clock.advance(Duration::from_secs(120));
    let decision = shop.recommend(DEVICE).await;
    shop.post("respond", outcome_of(&decision, "click", "1")).await;
    evict(&shop).await;

    link(&shop, DEVICE, "ben").await;
    link(&shop, "ben", "ann").await;
    assert_eq!(shop.post("respond", outcome_of(&decision, "click", "2")).await["repeat"], true);
    assert_eq!(impressions_and_clicks(&shop).await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_shorter_outcome_window_does_not_make_an_earlier_decisions_outcome_count_again() {
    let shop = Shop::open().await;
    shop.import(json!({"offers": [{"id": "a", "name": "A", "status": "active", "caps": []}]})).await;
    let decision = shop.recommend("ann").await;
    shop.put("settings?wait=all", json!({"outcomeWindowDays": 1})).await;

    for key in ["1", "2", "3"] {
        shop.post("respond", with(outcome_of(&decision, "click", key), json!({"customerId": "ann"}))).await;
        wait_days(&shop, 3).await;
    }
    assert_eq!(impressions_and_clicks(&shop).await, [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_decision_from_after_the_end_of_a_link_is_not_the_former_persons() {
    for (id, next) in [DEVICE, "lead"].into_iter().flat_map(|id| [(id, "nobody"), (id, "ben")]) {
        let shop = Shop::open().await;
        link(&shop, id, "ann").await;
        shop.node.clock.advance(Duration::from_secs(1));
        delete(&shop, &format!("{id}/alias")).await;
        shop.node.clock.advance(Duration::from_secs(1));

        let decision = shop.recommend(id).await;
        shop.show(&decision).await;
        if next == "ben" {
            link(&shop, id, "ben").await;
        }

        let of_ann = |outcome| with(outcome_of(&decision, outcome, outcome), json!({"customerId": "ann"}));
        assert_eq!(status(&shop, "POST", "respond", of_ann("click")).await, 404, "{id}, {next}");
        shop.post("respond", with(of_ann("opt_out"), json!({"outcomeDetails": {"scope": "all"}}))).await;
        assert!(is_out(&shop, "ann").await);
        assert_eq!(impressions_and_clicks(&shop).await, [1, 0], "{id}, {next}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_person_can_answer_an_unrecorded_decision_of_a_device_from_before_its_sign_out() {
    let shop = Shop::open().await;
    shop.import(json!({"offers": [{"id": "a", "name": "A", "status": "active", "caps": []}]})).await;
    let pause = || shop.node.clock.advance(Duration::from_secs(1));

    let before = shop.recommend(DEVICE).await;
    pause();
    link(&shop, DEVICE, "ann").await;
    pause();
    let during = [shop.recommend(DEVICE).await, shop.recommend(DEVICE).await];
    let click = |decision, key| with(outcome_of(decision, "click", key), json!({"customerId": "ann"}));
    shop.post("respond", click(&during[0], "1")).await;

    pause();
    delete(&shop, &format!("{DEVICE}/alias")).await;
    shop.post("respond", click(&during[1], "2")).await;
    shop.post("respond", click(&before, "3")).await;
    assert_eq!(impressions_and_clicks(&shop).await, [3, 3]);
}
