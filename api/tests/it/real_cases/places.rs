//! An outcome that names no decision counts in the place of the proposition that it joins, whenever it finds that one.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_fuzz::{Choices, soak};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::Shop;
use super::orders::{complete_order, export};
use super::refunds::with;

const CHANNELS: [&str; 2] = ["web", "app"];
const OUTCOMES: [&str; 3] = ["impression", "click", "conversion"];

/// Opens a shop with a placement on each channel. Metrics group by channel, and each placement has its own caps.
async fn shop() -> Shop {
    let shop = Shop::open().await;
    let placements =
        CHANNELS.map(|id| json!({"id": format!("{id}-top"), "name": format!("Top of {id}"), "channelId": id}));
    let creatives =
        CHANNELS.map(|id| json!({"id": id, "name": id, "offerId": "A", "channelId": id, "status": "active"}));

    let mut caps = Vec::new();
    let mut metrics =
        vec![json!({"name": "spent", "aggregation": "sum", "outcomes": ["conversion"], "groupBy": ["channel"]})];
    metrics.push(with(metrics[0].clone(), json!({"name": "most", "aggregation": "max"})));
    for outcome in OUTCOMES {
        let cap = |id| json!({"scope": "profile", "limit": 99, "countOn": outcome, "placementId": format!("{id}-top"), "enforcement": "soft"});
        caps.extend(CHANNELS.map(cap));
        metrics.push(json!({"name": outcome, "outcomes": [outcome], "groupBy": ["channel"]}));
    }

    let budget = json!({"maxDailyBudget": 100_000, "costPerAction": 2});
    let offer = json!({"id": "a", "name": "A", "caps": caps, "budget": budget, "restart": true});
    shop.import(json!({"channels": [{"name": "app"}], "placements": placements, "creatives": creatives,
        "offers": [offer], "behavioral-metrics": metrics}))
        .await;
    shop.put("settings", json!({"keepPropositions": true})).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    shop
}

async fn decide(shop: &Shop, customer: &str, channel: &str) -> Value {
    shop.node.clock.advance(Duration::from_secs(1));
    let request = json!({"customerId": customer, "channel": channel, "placement": format!("{channel}-top")});
    let answer = shop.post("recommend", request).await;
    assert_eq!(answer["count"], 1, "{answer}");
    answer
}

async fn report(shop: &Shop, customer: &str, outcome: Value) {
    shop.node.clock.advance(Duration::from_secs(1));
    shop.report("respond", with(json!({"customerId": customer, "offerId": "A"}), outcome)).await;
}

/// Returns the numbers that depend on a place and are not 0: report rows, and Ann's metrics, caps and exported records.
async fn numbers(shop: &Shop) -> BTreeMap<String, f64> {
    let mut numbers = BTreeMap::<String, f64>::new();
    let mut add = |name: String, number: &Value| *numbers.entry(name).or_default() += number.as_f64().unwrap();

    for row in shop.get("reports?groupBy=creative,placement").await["items"].as_array().unwrap() {
        for column in ["impressions", "clicks", "conversions", "refunds", "revenue", "spend"] {
            add(format!("{column} of {} in {}", row["creativeId"], row["placementId"]), &row[column]);
        }
    }

    let stored = shop.get("profiles/ann/export").await;
    let web = shop.get("placements/web-top").await["channelId"].take();
    let channel = |id: &Value| if id.is_null() { "none" } else { CHANNELS[usize::from(*id != web)] };
    for (name, groups) in stored["metrics"].as_object().unwrap() {
        for group in groups.as_array().unwrap() {
            add(format!("metric {name} on {}", channel(&group["channelId"])), &group["value"]);
        }
    }
    for cap in stored["caps"].as_array().unwrap() {
        add(format!("cap {}", cap["key"]), &cap["used"]);
    }
    for line in export(shop).await.iter().filter(|line| line["orderId"].is_null()) {
        add(format!("exported {} in {}", line["outcome"], line["placementId"]), &json!(1));
    }

    numbers.retain(|_, number| *number != 0.0);
    numbers
}

/// Sends a random history under two ids, which are merged before or after it.
async fn numbers_of_history(seed: u32, is_merged_first: bool) -> BTreeMap<String, f64> {
    let bytes = Vec::from_iter((0..64).flat_map(|index| xxh3_64(format!("{seed} {index}").as_bytes()).to_le_bytes()));
    let mut choices = Choices::new(&bytes);
    let shop = shop().await;
    let merge = async || shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

    decide(&shop, "ann", "web").await;
    if is_merged_first {
        merge().await;
    }

    for step in 0..10 {
        let customer = *choices.pick(&["ann", "lead"]);
        let sale = json!({"outcome": "conversion", "conversionValue": 10 + step});
        match choices.below(7) {
            0 | 1 => _ = decide(&shop, customer, choices.pick::<&str>(&CHANNELS)).await,
            2 => report(&shop, customer, json!({"outcome": "impression"})).await,
            3 => report(&shop, customer, json!({"outcome": "click"})).await,
            4 => report(&shop, customer, sale).await,
            _ => {
                let order = with(sale, json!({"orderId": step.to_string()}));
                report(&shop, customer, order.clone()).await;
                if choices.flag() {
                    report(&shop, customer, with(order, json!({"conversionValue": -3, "refundId": "r"}))).await;
                }
            }
        }
    }

    merge().await;
    numbers(&shop).await
}

#[tokio::test(start_paused = true)]
async fn each_place_has_the_same_numbers_whether_two_ids_are_merged_first_or_last() {
    for seed in 0..soak(8) {
        assert_eq!(numbers_of_history(seed, false).await, numbers_of_history(seed, true).await, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_view_moves_a_click_and_an_order_to_its_place() {
    let mut results = Vec::new();
    for is_view_late in [false, true] {
        let shop = shop().await;
        let seen = decide(&shop, "ann", "web").await;
        decide(&shop, "ann", "app").await;
        if !is_view_late {
            shop.show(&seen).await;
        }

        report(&shop, "ann", json!({"outcome": "click"})).await;
        complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;
        if is_view_late {
            shop.show(&seen).await;
        }
        results.push(numbers(&shop).await);
    }

    assert_eq!(results[1], results[0]);
    assert_eq!(results[1]["metric spent on web"], 80.0);
}

#[tokio::test(start_paused = true)]
async fn an_order_has_the_place_of_the_decision_that_any_of_its_reports_names() {
    for is_named_first in [false, true] {
        let shop = shop().await;
        let seen = decide(&shop, "ann", "web").await;
        decide(&shop, "ann", "app").await;

        let order = json!({"outcome": "conversion", "conversionValue": 80, "orderId": "1"});
        let mut reports = [order.clone(), with(order, json!({"recommendationId": seen["recommendationId"]}))];
        if is_named_first {
            reports.reverse();
        }
        for order in reports {
            report(&shop, "ann", order).await;
        }

        let numbers = numbers(&shop).await;
        assert!(numbers.keys().all(|name| !name.contains("app")), "{numbers:?}");
        assert_eq!(numbers["metric spent on web"], 80.0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_order_uses_the_unit_that_its_new_proposition_has_reserved() {
    let shop = shop().await;
    let cap = |id| json!({"scope": "profile", "limit": 2, "countOn": "conversion", "placementId": id, "enforcement": "strict"});
    shop.put("offers/a", json!({"caps": [cap("web-top"), cap("app-top")]})).await;

    let seen = decide(&shop, "ann", "web").await;
    decide(&shop, "ann", "app").await;
    report(&shop, "ann", json!({"outcome": "conversion", "conversionValue": 80, "orderId": "1"})).await;
    shop.show(&seen).await;

    // The proposition in the app may still be shown, so it has the unit for its impression again.
    let export = shop.get("profiles/ann/export").await;
    let events = Vec::from_iter(export["reservations"].as_array().unwrap().iter().map(|held| &held["countOn"]));
    assert_eq!(events, ["impression"]);
    decide(&shop, "ann", "web").await;
}

#[tokio::test(start_paused = true)]
async fn a_proposition_keeps_the_last_unit_of_its_placement_when_its_impression_moves_away() {
    let shop = shop().await;
    let cap = json!({"scope": "global", "limit": 1, "placementId": "app-top", "enforcement": "strict"});
    shop.put("offers/a", json!({"caps": [cap], "restart": true})).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    let seen = decide(&shop, "ann", "web").await;
    let waiting = decide(&shop, "ann", "app").await;
    report(&shop, "ann", json!({"outcome": "click"})).await;
    shop.show(&seen).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    let other = shop.post("recommend", json!({"customerId": "ben", "channel": "app", "placement": "app-top"})).await;
    assert_eq!(other["count"], 0);
    shop.show(&waiting).await;
    assert_eq!(shop.get("reports?groupBy=offer").await["items"][0]["impressions"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_view_moves_the_impression_that_it_confirms_to_the_caps_of_its_own_placement() {
    let shop = shop().await;
    let side = json!({"id": "side", "name": "Side", "offerId": "A", "channelId": "web", "placementId": "web-side"});
    shop.import(json!({"placements": [{"id": "web-side", "name": "Side", "channelId": "web"}], "creatives": [side]}))
        .await;

    decide(&shop, "ann", "web").await;
    report(&shop, "ann", json!({"outcome": "click"})).await;
    report(&shop, "ann", json!({"outcome": "impression", "creativeId": "side"})).await;

    let numbers = numbers(&shop).await;
    assert!(numbers.keys().all(|name| !(name.contains("impression") && name.contains("web-top"))), "{numbers:?}");
}

#[tokio::test(start_paused = true)]
async fn a_view_takes_its_value_along_when_it_moves() {
    let shop = shop().await;
    let best = json!({"name": "best", "aggregation": "max", "outcomes": ["impression"], "groupBy": ["channel"]});
    shop.post("behavioral-metrics", best).await;

    decide(&shop, "lead", "app").await;
    for (channel, value) in [("web", 90), ("web", 10)] {
        decide(&shop, "ann", channel).await;
        report(&shop, "ann", json!({"outcome": "impression", "conversionValue": value})).await;
    }
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

    let numbers = numbers(&shop).await;
    assert_eq!([numbers["metric impression on app"], numbers["metric impression on web"]], [1.0, 1.0]);
    assert_eq!(numbers["metric best on app"] + numbers["metric best on web"], 100.0, "{numbers:?}");
}

#[tokio::test(start_paused = true)]
async fn a_merge_moves_hundreds_of_outcomes_with_different_values() {
    let shop = shop().await;
    decide(&shop, "ann", "web").await;
    decide(&shop, "lead", "app").await;
    for value in 1..=300 {
        report(&shop, "ann", json!({"outcome": "conversion", "conversionValue": value})).await;
    }
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

    let numbers = numbers(&shop).await;
    assert_eq!((numbers["metric spent on app"], numbers.get("metric spent on web")), (45_150.0, None));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_merge_that_would_move_more_than_a_log_record_holds_changes_nothing() {
    let shop = shop().await;
    let metric = |number| json!({"name": format!("m{number}"), "aggregation": "sum", "outcomes": ["conversion"], "groupBy": ["channel"]});
    shop.import(json!({"behavioral-metrics": Vec::from_iter((0..90).map(metric))})).await;

    decide(&shop, "ann", "web").await;
    decide(&shop, "lead", "app").await;
    for value in 1..=1_300 {
        report(&shop, "ann", json!({"outcome": "conversion", "conversionValue": value})).await;
    }

    let before = shop.get("profiles/ann").await;
    let reply = shop.node.call("POST", "/api/v1/profiles/ann/merge", r#"{"from": "lead"}"#).await;
    assert_eq!(reply.status, 409, "{}", reply.json());
    assert_eq!(shop.get("profiles/ann").await, before);
    decide(&shop, "lead", "app").await;
}
