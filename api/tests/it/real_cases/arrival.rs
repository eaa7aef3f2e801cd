//! The currency, the holdout status and the proposition of an outcome do not depend on the order of arrival.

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

/// Opens a shop that converts yen, with the metrics `spent` and `large`.
async fn shop_with_yen() -> Shop {
    let shop = Shop::open().await;
    shop.put("settings", json!({"reportingCurrency": "EUR", "exchangeRates": {"JPY": 0.005}})).await;

    let metric = |more| with(json!({"outcomes": ["conversion"], "events": ["purchase"]}), more);
    let filters = json!({"combinator": "and", "conditions": [{"field": "value", "operator": "gt", "value": 100}]});
    let metrics = [json!({"name": "spent", "aggregation": "sum"}), json!({"name": "large", "filters": filters})];
    shop.import(json!({"behavioral-metrics": metrics.map(metric)})).await;
    shop
}

/// Returns the field that names a new decision in yen.
async fn decide_in_yen(shop: &Shop) -> Value {
    let decision = shop.post("recommend", json!({"customerId": "ann", "currency": "JPY"})).await;
    json!({"recommendationId": decision["recommendationId"]})
}

fn purchase(order: &str, value: i32) -> Value {
    with(event(order, value), json!({"type": "purchase"}))
}

#[tokio::test(start_paused = true)]
async fn a_value_takes_the_currency_of_a_named_decision_on_every_route_and_in_both_arms() {
    for (percent, arm) in [(0, "treatment"), (100, "control")] {
        let shop = shop_with_yen().await;
        hold_out(&shop, percent).await;
        let named = decide_in_yen(&shop).await;

        shop.report("respond", with(outcome("a", 8_000), named.clone())).await;
        complete_order(&shop, "ann", with(json!({"total": 2_000, "promotion_id": "A"}), named.clone())).await;
        shop.report("respond", with(with(outcome("c", 1), named), json!({"currency": "EUR"}))).await;
        assert_eq!(shop.get("experiments/test/results").await["arms"][arm]["revenue"], 51);
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_names_no_decision_is_in_the_reporting_currency_before_and_after_a_merge() {
    for is_merged_first in [true, false] {
        let shop = shop_with_yen().await;
        decide_in_yen(&shop).await;
        shop.put("profiles/lead", json!({"attributes": {"name": "Ann"}})).await;
        if is_merged_first {
            merge(&shop, "lead").await;
        }

        let report = async |path, body| shop.report(path, with(body, json!({"customerId": "lead"}))).await;
        report("respond", json!({"offerId": "A", "outcome": "conversion", "conversionValue": 200})).await;
        report("respond", outcome("a", 800)).await;
        report("events", purchase("b", 400)).await;
        merge(&shop, "lead").await;

        let metrics = shop.get("profiles/ann").await["metrics"].take();
        assert_eq!(metrics, json!({"spent": 1_400, "large": 3}), "{is_merged_first}");
        assert_eq!(sums(&shop).await[2], 1_000, "{is_merged_first}");
        assert!(shop.get("reports").await["notes"].to_string().contains("counts as EUR"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_report_with_a_currency_sets_that_of_its_order_whichever_report_comes_first() {
    for bare in [("events", purchase("1", 8_000)), ("respond", outcome("1", 8_000))] {
        for is_bare_first in [true, false] {
            let shop = shop_with_yen().await;
            let mut reports = [("respond", with(outcome("1", 8_000), json!({"currency": "JPY"}))), bare.clone()];
            reports.rotate_left(is_bare_first.into());
            for (path, body) in reports {
                shop.node.clock.advance(Duration::from_secs(1));
                shop.report(path, body).await;
            }
            shop.report("respond", outcome("1", -2_000)).await;
            assert_eq!(sums(&shop).await[2], 30, "{}, {is_bare_first}", bare.0);

            let new = shop_with_yen().await;
            new.import(json!({"history": export(&shop).await})).await;
            for shop in [&shop, &new] {
                assert_eq!(shop.get("profiles/ann").await["metrics"]["spent"], 30, "{}, {is_bare_first}", bare.0);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn orders_count_alike_before_and_after_the_outcome_that_brings_their_unstored_decision() {
    for (name, is_named_first) in [("impression", false), ("impression", true), ("click", false), ("click", true)] {
        let shop = shop_with_yen().await;
        shop.put("offers/a", json!({"caps": []})).await;
        let named = with(json!({"customerId": "ann", "rank": 1, "outcome": name}), decide_in_yen(&shop).await);

        for is_named in [is_named_first, !is_named_first] {
            shop.node.clock.advance(Duration::from_secs(1));
            if is_named {
                shop.report("respond", named.clone()).await;
            } else {
                complete_order(&shop, "ann", json!({"total": 200, "products": [{"sku": "A"}]})).await;
                shop.report("respond", outcome("2", 800)).await;
            }
        }
        assert_eq!(sums(&shop).await, [1, 2, 1_000], "{name}, {is_named_first}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_filter_reads_the_value_of_a_redeemed_order_before_and_after_a_merge() {
    let shop = Shop::open().await;
    let pool = json!({"name": "Sale", "offerId": "a", "kind": "shared", "code": "SALE", "terms": {"percent": 20}});
    let filters = json!({"combinator": "and", "conditions": [{"field": "value", "operator": "gt", "value": 100}]});
    let large = json!({"name": "large", "outcomes": ["conversion"], "filters": filters});
    shop.import(json!({"code-pools": [pool], "behavioral-metrics": [large]})).await;

    let cases = [("ann", "ann", 200), ("ann", "lead", 200), ("cart", "ann", 200), ("ann", "old", 50)];
    for (number, (redeemer, buyer, value)) in cases.into_iter().enumerate() {
        let order = number.to_string();
        let checkout = json!({"customerId": redeemer, "code": "SALE", "cartId": order, "orderId": order});
        shop.post("redemptions/redeem", checkout).await;
        shop.report("events", with(purchase(&order, value), json!({"customerId": buyer}))).await;
    }
    for from in ["lead", "cart", "old"] {
        merge(&shop, from).await;
    }
    assert_eq!(shop.get("profiles/ann").await["metrics"]["large"], 3);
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
async fn a_conversion_under_another_id_counts_in_experiments_and_uplift_before_and_after_a_merge() {
    for (is_merged_first, order_id) in [(true, None), (false, None), (true, Some("1")), (false, Some("1"))] {
        for (percent, arm) in [(1, "treatment"), (99, "control")] {
            let shop = Shop::open().await;
            let model = shop.post("algorithm-models", json!({"name": "Plain", "modelType": "thompson_bandit"})).await;
            let uplift = format!("algorithm-models/{}/uplift", model["id"].as_str().unwrap());
            hold_out(&shop, percent).await;
            assert_eq!(shop.recommend("ann").await["meta"]["experiment"]["arm"], arm);

            shop.node.clock.advance(Duration::from_secs(1));
            if is_merged_first {
                merge(&shop, "lead").await;
            }
            let sale = json!({"customerId": "lead", "offerId": "A", "outcome": "conversion", "conversionValue": 80});
            shop.report("respond", with(sale, json!({"orderId": order_id}))).await;
            merge(&shop, "lead").await;

            tokio::time::sleep(Duration::from_secs(5)).await;
            let case = format!("{is_merged_first}, {order_id:?}, {arm}");
            let results = shop.get("experiments/test/results").await;
            assert_eq!(
                [&results["arms"][arm]["converted"], &results["arms"][arm]["revenue"]],
                [1, 80],
                "{case}: {results}"
            );
            assert_eq!(shop.get(&uplift).await["overall"][arm]["converted"], 1, "{case}");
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

    // A retry is the same order.
    shop.put("settings", json!({"keepPropositions": false})).await;
    assert!(is_waiting("ann").await);

    let report = shop.get("reports").await;
    assert_eq!(report["items"][0]["notCounted"]["unproven"], 1, "{report}");
    assert!(report["notes"].to_string().contains("keepPropositions"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn a_listed_product_of_an_uncapped_offer_counts_alike_in_both_arms() {
    for (percent, arm) in [(0, "treatment"), (100, "control")] {
        for is_global in [false, true] {
            let shop = Shop::open().await;
            shop.put("offers/a", json!({"caps": []})).await;
            shop.put("settings", json!({"outcomeWindowDays": 1})).await;
            match is_global {
                true => _ = shop.put("settings", json!({"globalHoldout": {"percent": percent}})).await,
                false => hold_out(&shop, percent).await,
            }

            // Only the control group's second decision is stored, and the first proposition has expired.
            shop.recommend("ann").await;
            shop.travel_to("2026-06-04T12:00:00Z");
            shop.recommend("ann").await;
            complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;

            let key = if is_global { proffer_engine::model::settings::GLOBAL_HOLDOUT } else { "test" };
            for query in ["", "?offerId=A", "?offerId=A&outcome=conversion"] {
                let results = shop.get(&format!("experiments/{key}/results{query}")).await;
                let sums = ["customers", "converted", "revenue"].map(|name| &results["arms"][arm][name]);
                assert_eq!(sums, [1, 1, 80], "{key}{query}: {results}");
            }
        }
    }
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
