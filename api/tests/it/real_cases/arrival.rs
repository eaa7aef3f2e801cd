//! An order gets its currency, its holdout status and its proposition from what is known about its customer.

use std::time::Duration;

use serde_json::{Value, json};

use super::Shop;
use super::orders::{complete_order, export};
use super::refunds::{event, outcome, with};
use crate::decision_log::records;

async fn hold_out(shop: &Shop, percent: u8) {
    let experiment =
        json!({"enabled": true, "key": "test", "holdoutPercent": percent, "controlGroupAction": "no_offers"});
    shop.flow(json!([]), json!({"experiment": experiment})).await;
}

async fn sums(shop: &Shop) -> [Value; 3] {
    let report = shop.get("reports").await;
    ["impressions", "conversions", "revenue"].map(|name| report["items"][0][name].clone())
}

async fn merge(shop: &Shop, from: &str) {
    shop.node.clock.advance(Duration::from_secs(1));
    shop.post("profiles/ann/merge", json!({"from": from})).await;
}

async fn decide_in_yen(shop: &Shop) -> Value {
    shop.put("settings", json!({"reportingCurrency": "EUR", "exchangeRates": {"JPY": 0.005}})).await;
    shop.post("recommend", json!({"customerId": "ann", "currency": "JPY"})).await
}

#[tokio::test(start_paused = true)]
async fn a_value_takes_the_currency_of_an_unnamed_decision_on_every_route_and_in_both_arms() {
    for (percent, arm) in [(0, "treatment"), (100, "control")] {
        let shop = Shop::open().await;
        hold_out(&shop, percent).await;
        decide_in_yen(&shop).await;

        shop.put("settings", json!({"purchaseEvents": ["buy"]})).await;
        shop.report("respond", outcome("a", 8_000)).await;
        shop.report("events", event("b", 4_000)).await;
        complete_order(&shop, "ann", json!({"total": 2_000, "products": [{"sku": "A"}]})).await;
        shop.report("respond", with(outcome("c", 1), json!({"currency": "EUR"}))).await;
        assert_eq!(shop.get("experiments/test/results").await["arms"][arm]["revenue"], 71);
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_gets_the_same_currency_whether_it_comes_before_or_after_a_merge() {
    for (percent, arm) in [(0, "treatment"), (100, "control")] {
        for is_merged_first in [true, false] {
            let shop = Shop::open().await;
            hold_out(&shop, percent).await;
            let spent =
                json!({"name": "spent", "aggregation": "sum", "outcomes": ["conversion"], "events": ["purchase"]});
            shop.post("behavioral-metrics", spent).await;
            shop.put("settings", json!({"reportingCurrency": "EUR", "exchangeRates": {"JPY": 0.005}})).await;
            let report = async |path, body| shop.report(path, with(body, json!({"customerId": "lead"}))).await;
            let purchase = |order, value| with(event(order, value), json!({"type": "purchase"}));

            report("events", purchase("before the decision", 1_000)).await;
            shop.node.clock.advance(Duration::from_secs(1));
            decide_in_yen(&shop).await;
            if is_merged_first {
                merge(&shop, "lead").await;
            }

            report("respond", outcome("a", 8_000)).await;
            report("respond", outcome("a", -2_000)).await;
            report("events", purchase("b", 4_000)).await;
            report("respond", with(outcome("c", 1), json!({"currency": "EUR"}))).await;
            merge(&shop, "lead").await;

            let case = format!("{arm}, {is_merged_first}");
            assert_eq!(shop.get("experiments/test/results").await["arms"][arm]["revenue"], 51, "{case}");
            assert_eq!(shop.get("profiles/ann").await["metrics"]["spent"], 1_051, "{case}");
            assert_eq!(sums(&shop).await[2].as_i64().unwrap_or(0), if percent == 0 { 31 } else { 0 }, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_named_impression_brings_the_currency_of_a_decision_that_was_not_stored() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"caps": []})).await;
    shop.show(&decide_in_yen(&shop).await).await;

    shop.report("respond", outcome("1", 8_000)).await;
    assert_eq!(sums(&shop).await, [1, 1, 40]);
}

#[tokio::test(start_paused = true)]
async fn a_view_adds_its_value_once_to_the_impression_that_a_click_or_a_channel_has_implied() {
    let open = async |mode: &str| {
        let shop = Shop::open().await;
        shop.put("channels/web", json!({"impressionMode": mode})).await;
        shop.creative("banner", "A").await;

        let having =
            |operator: &str| json!({"combinator": "and", "conditions": [{"field": "value", "operator": operator}]});
        let metrics = [
            json!({"name": "views"}),
            json!({"name": "paid", "aggregation": "sum"}),
            json!({"name": "priced", "filters": having("is_not_null")}),
            json!({"name": "free", "filters": having("is_null")}),
        ];
        let metrics = metrics.map(|metric| with(metric, json!({"outcomes": ["impression"]})));
        shop.import(json!({"behavioral-metrics": metrics})).await;
        shop
    };

    for mode in ["explicit", "implicit"] {
        for outcomes in [["impression", "click", "impression"], ["click", "impression", "impression"]] {
            let old = open(mode).await;
            let id = old.recommend("ann").await["recommendationId"].take();
            for outcome in outcomes {
                let value = if outcome == "click" { 1 } else { 7 };
                let body = json!({"customerId": "ann", "rank": 1, "outcome": outcome, "conversionValue": value});
                old.node.clock.advance(Duration::from_secs(1));
                old.report("respond", with(body, json!({"recommendationId": id}))).await;
            }

            let new = open(mode).await;
            new.import(json!({"history": export(&old).await})).await;
            for shop in [&old, &new] {
                let metrics = shop.get("profiles/ann").await["metrics"].take();
                assert_eq!(metrics, json!({"views": 1, "paid": 7, "priced": 1, "free": 0}), "{mode}, {outcomes:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn experiments_and_csv_note_mixed_currencies() {
    let shop = Shop::open().await;
    hold_out(&shop, 0).await;

    for (currency, is_mixed) in [("EUR", false), ("JPY", true)] {
        shop.post("recommend", json!({"customerId": currency, "currency": currency})).await;
        shop.report("respond", with(outcome("1", 50), json!({"customerId": currency}))).await;

        let notes = shop.get("experiments/test/results").await["notes"].to_string();
        let csv = shop.node.call("GET", "/api/v1/reports?format=csv", "").await;
        for text in [notes, String::from_utf8_lossy(&csv.bytes).into_owned()] {
            assert_eq!(text.contains("several currencies"), is_mixed, "{text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_conversion_is_withheld_whether_it_comes_before_or_after_a_merge() {
    for (is_merged_first, order) in [(true, Some("1")), (false, Some("1")), (true, None), (false, None)] {
        let shop = Shop::with_cap(json!({"scope": "profile", "limit": 9, "countOn": "conversion"})).await;
        let used = async || shop.get("profiles/ann/export").await["caps"][0]["used"].as_u64().unwrap_or(0);
        shop.report("respond", json!({"customerId": "viewer", "offerId": "A", "outcome": "impression"})).await;
        hold_out(&shop, 100).await;
        shop.recommend("ann").await;

        shop.put("profiles/lead", json!({"attributes": {"name": "Ann"}})).await;
        if is_merged_first {
            merge(&shop, "lead").await;
        }
        let mut conversion = with(outcome("1", 80), json!({"customerId": "lead"}));
        conversion.as_object_mut().unwrap().retain(|name, _| name != "orderId" || order.is_some());
        shop.report("respond", conversion).await;
        merge(&shop, "lead").await;
        assert_eq!(sums(&shop).await, [1, 0, 0], "{is_merged_first}, {order:?}");
        assert_eq!(used().await, 0);

        // A third id had seen the offer before the order.
        merge(&shop, "viewer").await;
        assert_eq!(sums(&shop).await, [1, 1, 80], "{is_merged_first}, {order:?}");
        assert_eq!(used().await, 1);
        if order.is_some() {
            assert_eq!(shop.get("experiments/test/results").await["arms"]["control"]["revenue"], 80);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_revenue_of_any_outcome_follows_its_link() {
    for more in [json!({}), json!({"outcome": "click", "orderId": "1"})] {
        let shop = Shop::open().await;
        shop.recommend("ann").await;
        let body = json!({"customerId": "lead", "offerId": "A", "outcome": "conversion", "conversionValue": 80});
        shop.report("respond", with(body, more)).await;

        let before = shop.get("reports").await;
        merge(&shop, "lead").await;
        assert_eq!(shop.get("reports").await, before);

        let outcomes = records(&shop.node, "outcome").await;
        let linked = outcomes.iter().filter(|record| !record["decisionId"].is_null());
        assert_eq!(linked.map(|record| record["revenue"].as_i64().unwrap()).sum::<i64>(), 80);
    }
}

#[tokio::test(start_paused = true)]
async fn a_product_of_an_uncapped_proposition_converts_if_the_tenant_keeps_propositions() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"caps": []})).await;
    shop.put("settings", json!({"keepPropositions": true})).await;
    shop.recommend("ann").await;

    complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;
    assert_eq!(sums(&shop).await, [1, 1, 80]);
}

#[tokio::test(start_paused = true)]
async fn answer_and_log_name_a_product_whose_proposition_may_not_have_been_kept() {
    let shop = Shop::open().await;
    let is_waiting = async |customer| {
        let answer = complete_order(&shop, customer, json!({"total": 80, "products": [{"sku": "A"}]})).await;
        answer["waiting"].to_string().contains("keepPropositions")
    };
    assert!(!is_waiting("capped").await);

    shop.put("offers/a", json!({"caps": []})).await;
    shop.show(&shop.recommend("shown").await).await;
    assert!(!is_waiting("shown").await);

    shop.recommend("ann").await;
    assert!(is_waiting("ann").await);

    shop.put("settings", json!({"keepPropositions": true})).await;
    assert!(!is_waiting("kept").await);

    let logged = records(&shop.node, "rejection").await;
    assert_eq!(Vec::from_iter(logged.iter().map(|record| &record["customerId"])), ["ann"]);
}

#[tokio::test(start_paused = true)]
async fn a_shops_own_purchase_event_completes_a_redemption() {
    let shop = Shop::open().await;
    shop.put("settings", json!({"purchaseEvents": ["buy"]})).await;
    let pool = json!({"name": "Sale", "offerId": "a", "kind": "shared", "code": "SALE", "terms": {"percent": 20}});
    shop.post("code-pools", pool).await;
    shop.post("redemptions/redeem", json!({"customerId": "ann", "code": "SALE", "cartId": "1", "orderId": "1"})).await;

    for (name, value, expected) in [("begin_checkout", 120, [0, 0, 0]), ("buy", 90, [0, 1, 90])] {
        shop.report("events", with(event("1", value), json!({"type": name}))).await;
        assert_eq!(sums(&shop).await, expected, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_global_holdout_withholds_an_order_without_a_ghost_before_and_after_a_merge() {
    for is_merged_first in [true, false] {
        let shop = Shop::open().await;
        shop.put("settings", json!({"globalHoldout": {"percent": 100}})).await;
        shop.recommend("ann").await;
        shop.post("offers", json!({"name": "B", "status": "active"})).await;

        shop.put("profiles/lead", json!({"attributes": {"name": "Ann"}})).await;
        if is_merged_first {
            merge(&shop, "lead").await;
        }
        shop.report("respond", with(outcome("1", 80), json!({"customerId": "lead", "offerId": "B"}))).await;
        merge(&shop, "lead").await;

        for row in shop.get("reports").await["items"].as_array().unwrap() {
            assert_eq!(["impressions", "conversions", "revenue"].map(|name| row[name].clone()), [0, 0, 0]);
        }
    }
}
