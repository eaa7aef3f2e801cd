//! Caps, pages, orders and experiments count what people would count.

use std::time::Duration;

use serde_json::{Value, json};

use super::{NOTHING, Shop, names};

fn once_per(per: &str) -> Value {
    json!({"scope": "profile", "limit": 1, "per": per})
}

#[tokio::test(start_paused = true)]
async fn an_impression_after_midnight_counts_for_the_new_day() {
    let shop = Shop::with_cap(once_per("day")).await;
    shop.travel_to("2026-06-01T23:59Z");
    let reserved = shop.recommend("ann").await;
    shop.travel_to("2026-06-02T00:01Z");
    assert_eq!(names(&shop.recommend("ann").await), NOTHING, "the reservation is open");
    assert_eq!(shop.show(&reserved).await["overCap"], false);
    shop.travel_to("2026-06-02T12:00Z");
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);
    shop.travel_to("2026-06-03T00:00Z");
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);
}

/// Returns the reserved and the spent units of the second day's account.
async fn second_day(shop: &Shop) -> [u64; 2] {
    let budget = shop.get("offers/a/budget").await;
    let account = budget["accounts"].as_array().unwrap().last().unwrap();
    ["reserved", "spent"]
        .map(|state| account["shards"].as_array().unwrap().iter().map(|shard| shard[state].as_u64().unwrap()).sum())
}

#[tokio::test(start_paused = true)]
async fn a_daily_budget_holds_room_on_both_sides_of_midnight() {
    let shop = Shop::open().await;
    shop.travel_to("2026-06-01T23:55Z");
    shop.put("offers/a", json!({"caps": [{"scope": "global", "limit": 100, "per": "day"}]})).await;
    // The units of a new cap reach the shard a moment later.
    let reserve = async || loop {
        let answer = shop.recommend("ann").await;
        if answer["count"] == 1 {
            return answer;
        }
    };
    let both = tokio::time::timeout(Duration::from_secs(30), async { (reserve().await, reserve().await) });
    let (early, late) = both.await.unwrap();
    assert_eq!(second_day(&shop).await, [2, 0]);
    shop.show(&early).await;
    assert_eq!(second_day(&shop).await, [1, 0]);
    shop.travel_to("2026-06-02T00:01Z");
    shop.show(&late).await;
    assert_eq!(second_day(&shop).await, [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_tightened_cap_counts_what_was_shown_before() {
    let shop = Shop::with_cap(once_per("day")).await;
    shop.show(&shop.recommend("ann").await).await;
    let open = shop.recommend("ben").await;
    shop.put("offers/a", json!({"caps": [once_per("week")]})).await;
    for customer in ["ann", "ben"] {
        assert_eq!(names(&shop.recommend(customer).await), NOTHING, "{customer}");
    }
    assert_eq!(shop.show(&open).await["overCap"], false);

    // Nothing counts twice: each has had one of two.
    shop.put("offers/a", json!({"caps": [{"scope": "profile", "limit": 2, "per": "week"}]})).await;
    for customer in ["ann", "ben"] {
        shop.show(&shop.recommend(customer).await).await;
        assert_eq!(names(&shop.recommend(customer).await), NOTHING, "{customer}");
    }
    shop.travel_to("2026-06-08T00:00Z");
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn days_and_quiet_hours_are_the_customers_own() {
    let shop = Shop::with_cap(once_per("day")).await;
    shop.put("settings", json!({"customerTimeZoneAttribute": "zone"})).await;
    shop.put("profiles/aiko", json!({"attributes": {"zone": "Asia/Tokyo"}})).await;
    assert!(
        shop.refused("PATCH", "profiles/aiko", json!({"attributes": {"zone": "Tokio"}}))
            .await
            .contains("/attributes/zone")
    );
    for customer in ["aiko", "ann"] {
        shop.show(&shop.recommend(customer).await).await;
    }
    shop.travel_to("2026-06-01T15:00Z");
    assert_eq!(names(&shop.simulate("aiko").await), ["A"], "it is midnight in Tokyo");
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);
    shop.post(
        "contact-policies",
        json!({"name": "Day", "ruleType": "time_window", "config": {"start": "08:00", "end": "20:00"}}),
    )
    .await;
    assert_eq!(names(&shop.simulate("aiko").await), NOTHING);
    assert_eq!(names(&shop.simulate("ben").await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn two_slots_of_one_page_get_different_offers() {
    let shop = Shop::open().await;
    shop.post("offers", json!({"name": "B", "status": "active", "priority": 99})).await;
    let slot = |page: &str| shop.post("recommend", json!({"customerId": "ann", "limit": 1, "pageKey": page}));
    let (top, side) = tokio::join!(slot("view-1"), slot("view-1"));
    assert!(names(&top) != names(&side) && top["count"] == 1 && side["count"] == 1);
    assert_eq!(names(&slot("view-1").await), NOTHING);
    assert_eq!(names(&slot("view-2").await), ["B"]);
    shop.post("release", json!({"customerId": "ann", "recommendationId": side["recommendationId"]})).await;
    assert_eq!(names(&slot("view-1").await), names(&side));
    shop.travel_to("2026-06-01T12:31Z");
    assert_eq!(names(&slot("view-1").await), ["B"]);
}

async fn experiment(shop: &Shop, percent: u8) {
    shop.flow(json!([]), json!({"experiment": {"enabled": true, "key": "test", "holdoutPercent": percent}})).await;
}

#[tokio::test(start_paused = true)]
async fn an_order_page_that_is_opened_twice_counts_its_revenue_once() {
    let shop = Shop::open().await;
    experiment(&shop, 0).await;
    shop.post(
        "behavioral-metrics",
        json!({"name": "spent", "aggregation": "sum", "outcomes": ["conversion"], "events": ["buy"]}),
    )
    .await;
    let id = shop.recommend("ann").await["recommendationId"].clone();
    for (order, value) in [("1001", 80), ("1001", 80), ("1002", 30), ("1002", -4), ("1002", -6)] {
        let conversion = json!({"customerId": "ann", "recommendationId": id, "rank": 1, "outcome": "conversion",
            "conversionValue": value, "outcomeDetails": {"orderId": order}});
        shop.report("respond", conversion).await;
    }
    assert_eq!(shop.get("experiments/test/results").await["arms"]["treatment"]["revenue"], 100);
    let again = json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": "1001"});
    assert_eq!(shop.report("respond", again).await["repeat"], true);

    // An order is kept for 400 days.
    let event = json!({"customerId": "ann", "type": "buy", "value": 80, "orderId": "1001"});
    shop.travel_to("2027-07-05T12:00Z");
    shop.report("events", event.clone()).await;
    shop.travel_to("2027-07-07T12:00Z");
    let late = super::refunds::with(event, json!({"idempotencyKey": "late"}));
    assert!(shop.refused("POST", "events", late).await.contains("expired"));
    assert_eq!(shop.get("profiles/ann").await["metrics"]["spent"], 100);
}

#[tokio::test(start_paused = true)]
async fn a_visitor_keeps_arm_and_variant_after_signing_in() {
    let shop = Shop::open().await;
    experiment(&shop, 50).await;
    for id in ["red", "green"] {
        shop.creative(id, id).await;
    }
    let seen = async |customer: &str| {
        let answer = shop.recommend(customer).await;
        (answer["meta"]["experiment"]["arm"].clone(), answer["decisions"][0]["creativeId"].clone())
    };
    for number in 0..12 {
        let user = format!("user-{number}");
        let first = seen(&format!("phone-{number}")).await;
        shop.node.clock.advance(Duration::from_secs(1));
        seen(&format!("laptop-{number}")).await;
        for device in ["phone", "laptop"] {
            shop.post(&format!("profiles/{user}/merge"), json!({"from": format!("{device}-{number}")})).await;
            assert_eq!(seen(&user).await, first, "{user} on the {device}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_global_holdout_gets_nothing_and_joins_no_other_experiment() {
    let shop = Shop::open().await;
    let faults = shop.refused("PUT", "settings", json!({"globalHoldout": {"percent": 101, "windowDays": 0}})).await;
    assert!(faults.contains("/globalHoldout/percent") && faults.contains("/globalHoldout/windowDays"));
    shop.put("settings", json!({"globalHoldout": {"percent": 40}})).await;
    experiment(&shop, 0).await;
    let mut held_out = 0;
    for customer in (0..30).map(|number| number.to_string()) {
        let answer = shop.recommend(&customer).await;
        assert_eq!(answer["meta"]["empty"] == "holdout", answer["count"] == 0);
        held_out += u32::from(answer["count"] == 0);
        shop.report("respond", json!({"customerId": customer, "offerId": "A", "outcome": "conversion"})).await;
    }
    assert!((5..20).contains(&held_out));
    for (key, control) in [("global-holdout", held_out), ("test", 0)] {
        let arms = &shop.get(&format!("experiments/{key}/results")).await["arms"];
        assert_eq!(
            [&arms["control"]["converted"], &arms["treatment"]["converted"]],
            [&json!(control), &json!(30 - held_out)]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn each_impression_on_the_page_of_one_order_counts() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 4})).await;
    for outcome in ["impression", "impression", "conversion", "conversion"] {
        let id = shop.recommend("ann").await["recommendationId"].clone();
        shop.report(
            "respond",
            json!({"customerId": "ann", "recommendationId": id, "rank": 1, "outcome": outcome, "orderId": "1"}),
        )
        .await;
    }
    shop.travel_to("2026-06-01T13:00Z");
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_changed_cap_of_a_placement_counts_what_is_reserved_there() {
    let shop = Shop::open().await;
    shop.activity().await;
    for (per, count) in [("day", 1), ("week", 0)] {
        shop.put("offers/a", json!({"caps": [{"scope": "profile", "limit": 1, "per": per, "placementId": "Top"}]}))
            .await;
        assert_eq!(shop.post("recommend", json!({"customerId": "ann", "placement": "Top"})).await["count"], count);
    }
}

#[tokio::test(start_paused = true)]
async fn the_slots_of_a_page_withhold_different_offers() {
    let shop = Shop::open().await;
    shop.post("offers", json!({"name": "B", "status": "active", "priority": 1})).await;
    experiment(&shop, 50).await;
    for customer in ["a", "b", "c", "d", "e", "f", "g", "h"].repeat(2) {
        shop.post("recommend", json!({"customerId": customer, "limit": 1, "pageKey": "view"})).await;
        shop.report("respond", json!({"customerId": customer, "offerId": "B", "outcome": "conversion"})).await;
    }
    let arms = &shop.get("experiments/test/results").await["arms"];
    assert_eq!([arms["control"]["rate"].as_f64(), arms["treatment"]["rate"].as_f64()], [Some(1.0); 2]);
}

#[tokio::test(start_paused = true)]
async fn the_global_holdout_counts_the_purchase_of_any_offer() {
    let shop = Shop::open().await;
    shop.put("settings", json!({"globalHoldout": {"percent": 50}})).await;
    shop.recommend("ann").await;
    shop.post("offers", json!({"name": "B", "status": "active"})).await;
    shop.report("respond", json!({"customerId": "ann", "offerId": "B", "outcome": "conversion"})).await;
    let part = &shop.get("profiles/ann/export").await["experiments"][0];
    assert_eq!(part["experimentKey"], "global-holdout");
    assert_eq!(
        shop.get("experiments/global-holdout/results").await["arms"][part["arm"].as_str().unwrap()]["converted"],
        1
    );
}

#[tokio::test(start_paused = true)]
async fn an_export_shows_the_uses_that_a_new_cap_counts_from_the_history() {
    let shop = Shop::open().await;
    let view = json!({"customerId": "ann", "offerId": "A", "outcome": "impression"});
    shop.put("settings", json!({"customerTimeZoneAttribute": "zone"})).await;
    shop.put("profiles/ann", json!({"attributes": {"zone": "Pacific/Auckland"}})).await;
    shop.put("offers/a", json!({"caps": []})).await;

    // Ann's day began at 12:00 UTC.
    shop.import(json!({"history": [{"customerId": "ann", "offerId": "A", "outcome": "impression", "timestamp": "2026-06-01T11:00:00Z"}]})).await;
    shop.report("respond", view.clone()).await;

    let cap = |key, per| json!({"key": key, "scope": "profile", "limit": 3, "per": per});
    let caps = [cap("ever", json!("lifetime")), cap("daily", json!("day")), cap("recent", json!({"hours": 5}))];
    shop.put("offers/a", json!({"caps": caps})).await;

    let used = async || {
        let caps = shop.get("profiles/ann/export").await["caps"].take();
        let of = |key| caps.as_array().unwrap().iter().find(|cap| cap["key"] == key).map(|cap| cap["used"].clone());
        json!(["ever", "daily", "recent"].map(of))
    };
    assert_eq!(used().await, json!([2, 1, 2]));

    shop.report("respond", view).await;
    assert_eq!(used().await, json!([3, 2, 3]));
    assert!(names(&shop.simulate("ann").await).is_empty());
}
