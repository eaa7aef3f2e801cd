//! Outcomes, orders and redemptions join what the profile knows, in any order of arrival (docs/adr/0079).

use std::time::Duration;

use proffer_fuzz::{Choices, soak};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::orders::complete_order;
use super::refunds::{event, outcome, with};
use super::{NOTHING, Shop, names};
use crate::decision_log::{columns, records};

fn unnamed(customer: &str, outcome: &str) -> Value {
    json!({"customerId": customer, "offerId": "A", "outcome": outcome})
}

/// Returns these columns of the offer's report.
async fn report<const N: usize>(shop: &Shop, names: [&str; N]) -> [Value; N] {
    let report = shop.get("reports?groupBy=offer").await;
    names.map(|name| report["items"][0][name].clone())
}

/// Opens a shop whose offer has a budget that pays 1 for each `paid` outcome.
async fn shop_with_budget(paid: &str) -> Shop {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"budget": {"maxDailyBudget": 100, "costPerAction": 1, "countOn": paid}})).await;
    await_account(&shop, "2026-06-01").await;
    shop
}

/// Waits until the offer's daily cap has opened its account for `day`.
async fn await_account(shop: &Shop, day: &str) {
    let is_of_day = |account: &Value| account["from"].as_str().is_some_and(|from| from.starts_with(day));
    let wait = async {
        loop {
            let budget = shop.get("offers/a/budget?consistency=linearizable").await;
            if budget["accounts"].as_array().unwrap().iter().any(is_of_day) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait).await.expect("the account opens");
}

/// Returns the customer's first decision with an offer. A shard may first have to get a unit from the ledger.
async fn await_offer(shop: &Shop, customer: &str) -> Value {
    for _ in 0..20 {
        let decision = shop.recommend(customer).await;
        if !names(&decision).is_empty() {
            return decision;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    panic!("{customer} gets no offer");
}

async fn spent(shop: &Shop) -> Value {
    shop.get("offers/a/budget?consistency=linearizable").await["spent"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_click_that_overtakes_its_view_costs_one_impression() {
    for decisions in 0..3 {
        let shop = shop_with_budget("impression").await;
        for _ in 0..decisions {
            shop.recommend("ann").await;
        }

        shop.report("respond", unnamed("ann", "click")).await;
        shop.report("respond", unnamed("ann", "impression")).await;

        assert_eq!(report(&shop, ["impressions", "clicks", "spend"]).await, [1, 1, 1], "{decisions} decisions");
        assert_eq!(spent(&shop).await, 1);
        assert_eq!(shop.get("profiles/ann/export").await["caps"][0]["used"], 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_conversion_joins_the_proposition_that_was_clicked_and_not_a_later_one() {
    for order in [[0, 1], [1, 0]] {
        let shop = shop_with_budget("impression").await;
        let clicked = shop.recommend("ann").await;
        shop.recommend("ann").await;

        let click = json!({"customerId": "ann", "recommendationId": clicked["recommendationId"], "rank": 1, "outcome": "click"});
        let outcomes = [click, unnamed("ann", "conversion")];
        for index in order {
            shop.report("respond", outcomes[index].clone()).await;
        }

        assert_eq!(report(&shop, ["impressions", "clicks", "conversions", "spend"]).await, [1, 1, 1, 1], "{order:?}");
        assert_eq!(spent(&shop).await, 1, "{order:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_proposition_keeps_its_reservation_when_a_conversion_moves_to_an_earlier_one() {
    for (scope, late) in
        [("profile", "click"), ("profile", "impression"), ("global", "click"), ("global", "impression")]
    {
        let shop = Shop::open().await;
        shop.put("offers/a", json!({"caps": [{"scope": scope, "limit": 2, "per": "day"}]})).await;
        if scope == "global" {
            await_account(&shop, "2026-06-01").await;
        }
        let [first, second] = [shop.recommend("ann").await, shop.recommend("ann").await];
        let naming = |decision: &Value, outcome: &str| json!({"customerId": "ann", "recommendationId": decision["recommendationId"], "rank": 1, "outcome": outcome});

        shop.report("respond", unnamed("ann", "conversion")).await;
        shop.report("respond", naming(&first, late)).await;

        assert_eq!(shop.recommend("ann").await["count"], 0, "{scope}, {late}");
        shop.report("respond", naming(&second, "impression")).await;
        assert_eq!(report(&shop, ["impressions", "conversions"]).await, [2, 1], "{scope}, {late}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_proposition_keeps_its_reservation_when_its_order_names_an_earlier_one() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"caps": [{"scope": "global", "limit": 2, "per": "day"}]})).await;
    await_account(&shop, "2026-06-01").await;
    let first = shop.recommend("ann").await;
    shop.recommend("ann").await;

    let order = with(unnamed("ann", "conversion"), json!({"orderId": "1"}));
    shop.report("respond", order.clone()).await;
    shop.report("respond", with(order, json!({"recommendationId": first["recommendationId"], "rank": 1}))).await;

    let budget = shop.get("offers/a/budget?consistency=linearizable").await;
    assert_eq!([&budget["spent"], &budget["reserved"]], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_order_that_a_merge_brings_to_a_proposition_takes_one_unit() {
    for scope in ["profile", "global"] {
        let cap = json!({"scope": scope, "limit": 2, "countOn": "conversion", "enforcement": "strict"});
        let shop = Shop::with_cap(cap).await;
        tokio::time::sleep(Duration::from_secs(2)).await;

        assert_eq!(names(&shop.recommend("ann").await), ["A"]);
        shop.node.clock.advance(Duration::from_secs(1));
        shop.report("respond", with(unnamed("old", "conversion"), json!({"orderId": "1"}))).await;
        shop.post("profiles/ann/merge", json!({"from": "old"})).await;

        assert_eq!(shop.get("profiles/ann/export").await["reservations"], json!([]), "{scope}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outcome_that_found_no_unit_gets_the_one_that_its_proposition_has_reserved() {
    let order = json!({"orderId": "1", "conversionValue": 30});
    let cases =
        [("conversion", order, 30), ("conversion", json!({"conversionValue": 30}), 30), ("impression", json!({}), 0)];
    for (paid, details, revenue) in cases {
        let shop = Shop::open().await;
        let cap = json!({"scope": "global", "limit": 1, "per": "day", "countOn": paid, "enforcement": "strict"});
        let budget = json!({"maxDailyBudget": 2, "costPerAction": 2});
        let (limit, units, spend) = match paid {
            "impression" => (json!({"budget": budget}), 2, 2),
            _ => (json!({"caps": [cap]}), 1, 0),
        };
        shop.put("offers/a", limit).await;
        await_account(&shop, "2026-06-01").await;
        assert_eq!(names(&shop.recommend("ann").await), ["A"]);

        shop.node.clock.advance(Duration::from_secs(1));
        let answer = shop.report("respond", with(unnamed("old", paid), details.clone())).await;
        assert_eq!(answer["overCap"], true, "{details}");
        shop.post("profiles/ann/merge", json!({"from": "old"})).await;

        assert_eq!(spent(&shop).await, units, "{details}");
        assert_eq!(report(&shop, [&format!("{paid}s"), "spend", "revenue"]).await, [1, spend, revenue], "{details}");
        assert_eq!(names(&shop.recommend("ann").await), NOTHING, "{details}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outcome_that_found_no_unit_gets_one_when_a_merge_shifts_the_other_outcomes() {
    for (paid, has_order) in [("impression", false), ("conversion", false), ("conversion", true)] {
        let shop = Shop::open().await;
        let cap = json!({"scope": "global", "limit": 2, "per": "day", "countOn": paid, "enforcement": "strict"});
        shop.put("offers/a", json!({"caps": [cap]})).await;
        await_account(&shop, "2026-06-01").await;
        for _ in 0..2 {
            await_offer(&shop, "ann").await;
        }

        for customer in ["old", "ann"] {
            shop.node.clock.advance(Duration::from_secs(1));
            let order = if has_order { json!({"orderId": customer}) } else { json!({}) };
            shop.report("respond", with(unnamed(customer, paid), order)).await;
        }
        shop.post("profiles/ann/merge", json!({"from": "old"})).await;

        assert_eq!(spent(&shop).await, 2, "{paid}, {has_order}");
        assert_eq!(report(&shop, [&format!("{paid}s")]).await, [2], "{paid}, {has_order}");
    }
}

/// Two ids of one person react to one proposition. Whichever of them the cap has counted, one impression is left.
#[tokio::test(start_paused = true)]
async fn a_merge_leaves_one_unit_spent_for_one_impression() {
    let periods = [json!("day"), json!({"hours": 5})];
    for (per, limit) in periods.iter().flat_map(|per| [(per, 1), (per, 2)]) {
        for (second, into) in ["impression", "click"].into_iter().flat_map(|second| [(second, "ann"), (second, "old")])
        {
            let shop = Shop::with_cap(json!({"scope": "global", "limit": limit, "per": per})).await;
            await_offer(&shop, "ann").await;
            shop.report("respond", unnamed("ann", "click")).await;

            // A shard gives up its spare units only after it has used none for a while.
            shop.node.clock.advance(Duration::from_secs(3));
            let outcome = with(unnamed("old", second), json!({"idempotencyKey": "second"})).to_string();
            shop.node.call("POST", "/api/v1/respond", &outcome).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            shop.node.ok("POST", "/api/v1/respond", &outcome).await;

            let from = if into == "ann" { "old" } else { "ann" };
            shop.post(&format!("profiles/{into}/merge"), json!({"from": from})).await;

            let [impressions] = report(&shop, ["impressions"]).await;
            assert_eq!([impressions, spent(&shop).await], [1, 1], "{limit} per {per}, {second}, into {into}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_freed_unit_does_not_pay_for_an_impression_from_before_its_budget() {
    let shop = Shop::open().await;
    shop.report("respond", unnamed("old", "impression")).await;
    shop.put("offers/a", json!({"budget": {"maxDailyBudget": 100, "costPerAction": 1}})).await;
    await_account(&shop, "2026-06-01").await;
    let before = spent(&shop).await;

    shop.report("respond", unnamed("ann", "click")).await;
    shop.post("profiles/ann/merge", json!({"from": "old"})).await;

    assert_eq!(spent(&shop).await, before);
    assert_eq!(report(&shop, ["impressions", "spend"]).await, [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_reservation_of_the_last_unit_follows_a_merge() {
    for window in ["calendar", "rolling"] {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 1, "per": "day", "window": window})).await;
        let decision = await_offer(&shop, "old").await;

        for (from, into) in [("old", "ann"), ("ann", "ben"), ("ben", "cy")] {
            shop.post(&format!("profiles/{into}/merge"), json!({"from": from})).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert_eq!(names(&shop.recommend(from).await), NOTHING, "{window}, {from}");
            assert_eq!(names(&shop.recommend("dan").await), NOTHING, "{window}, {from}");
        }

        let answer = shop.show(&decision).await;
        assert!(answer["late"] != true && answer["overCap"] != true, "{answer}");
        assert_eq!(spent(&shop).await, 1);
    }
}

/// The law "Waiting". Three propositions have reserved all that a limit allows, so no mix of outcomes and merges may free a unit.
#[tokio::test(start_paused = true)]
async fn a_strict_limit_counts_each_proposition_once_wherever_its_outcomes_move() {
    for seed in 0..soak(60) {
        let bytes = Vec::from_iter((0..64).map(|index| xxh3_64(format!("{seed} {index}").as_bytes()) as u8));
        let mut choices = Choices::new(&bytes);
        let shop = Shop::open().await;
        limit_to_four(&shop, seed % 3).await;

        let ids = ["ann", "old"];
        let mut decisions = Vec::new();
        for _ in 0..3 {
            shop.node.clock.advance(Duration::from_secs(1));
            let customer = *choices.pick(&ids);
            decisions.push((customer, shop.recommend(customer).await));
        }

        // Each proposition is viewed at most once, so that no impression is left without one.
        let mut unseen = decisions.clone();
        let merges_at = choices.below(5);
        let mut story = Vec::new();
        for turn in 0..5 {
            shop.node.clock.advance(Duration::from_secs(1));
            if turn == merges_at {
                shop.post("profiles/ann/merge", json!({"from": "old"})).await;
            }

            let is_view = !unseen.is_empty() && choices.below(3) == 0;
            let (customer, decision) =
                if is_view { unseen.remove(choices.below(unseen.len())) } else { choices.pick(&decisions).clone() };
            let mut outcome = unnamed(customer, if is_view { "impression" } else { "click" });
            if choices.below(2) == 0 {
                outcome = with(outcome, json!({"recommendationId": decision["recommendationId"], "rank": 1}));
            }
            story.push(outcome.clone());
            shop.report("respond", outcome).await;
        }

        // The free unit may be at another shard, which gives it up only after a decision has asked for it.
        let mut proposed = 0;
        for _ in 0..3 {
            tokio::time::sleep(Duration::from_secs(2)).await;
            proposed += names(&shop.recommend("ann").await).len();
        }
        assert_eq!(proposed, 1, "seed {seed}, merge at {merges_at}: {story:#?}");
    }
}

/// Allows four impressions, by a profile cap, a global cap or a contact policy.
async fn limit_to_four(shop: &Shop, kind: u32) {
    let caps = ["profile", "global"].get(kind as usize).map(|scope| json!({"scope": scope, "limit": 4, "per": "day"}));
    shop.put("offers/a", json!({"caps": Vec::from_iter(caps)})).await;
    if kind == 1 {
        await_account(shop, "2026-06-01").await;
    } else if kind == 2 {
        let policy =
            json!({"name": "Four", "ruleType": "frequency_cap", "config": {"maxPerDay": 4, "enforcement": "strict"}});
        shop.post("contact-policies", policy).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_withdraws_the_impression_that_the_other_id_has_reported() {
    let shop = shop_with_budget("impression").await;
    shop.report("respond", unnamed("lead", "impression")).await;
    shop.report("respond", unnamed("ann", "click")).await;
    assert_eq!(report(&shop, ["impressions", "spend"]).await, [2, 2]);

    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
    assert_eq!(report(&shop, ["impressions", "spend"]).await, [1, 1]);
    assert_eq!(spent(&shop).await, 1);
    assert_eq!(shop.get("profiles/ann/export").await["exposures"].as_array().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_merged_click_uses_the_last_unit_that_the_other_id_has_reserved() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 1})).await;
    while names(&shop.recommend("ann").await).is_empty() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    shop.report("respond", unnamed("lead", "click")).await;
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
    shop.report("respond", unnamed("ann", "impression")).await;

    assert_eq!(report(&shop, ["impressions"]).await, [1]);
    assert_eq!(spent(&shop).await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_orders_revenue_and_refunds_follow_it_to_the_proposition_that_a_merge_finds() {
    let shop = Shop::open().await;
    shop.recommend("ann").await;
    shop.report("respond", with(outcome("1", 100), json!({"customerId": "lead"}))).await;
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
    shop.report("events", with(event("1", -30), json!({"type": "refund"}))).await;

    let outcomes = records(&shop.node, "outcome").await;
    let revenue = |is_linked: bool| -> i64 {
        let own = outcomes.iter().filter(|record| record["decisionId"].is_null() != is_linked);
        own.map(|record| record["revenue"].as_i64().unwrap()).sum()
    };
    assert_eq!([revenue(true), revenue(false)], [70, 0]);
    assert_eq!(report(&shop, ["impressions", "conversions", "refunds", "revenue"]).await, [1, 1, 1, 70]);
}

#[tokio::test(start_paused = true)]
async fn an_outcome_without_a_decision_gets_its_label_its_channel_and_its_reservation() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1})).await;
    shop.recommend("ann").await;

    assert_eq!(shop.report("respond", unnamed("ann", "impression")).await["overCap"], false);
    shop.report("respond", unnamed("ann", "click")).await;

    let place = ["decisionId", "rank", "channel"];
    let proposed = columns(&records(&shop.node, "proposition").await, &place)[0].clone();
    assert!(!proposed[0].is_null());
    assert_eq!(columns(&records(&shop.node, "outcome").await, &place), json!([proposed, proposed]));
}

#[tokio::test(start_paused = true)]
async fn a_view_joins_the_decision_that_still_waits_and_not_one_that_was_never_shown() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1, "reservationSeconds": 60})).await;
    shop.recommend("ann").await;
    shop.travel_to("2026-06-01T13:00:00Z");
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);

    let answer = shop.report("respond", unnamed("ann", "impression")).await;
    assert_eq!([&answer["late"], &answer["overCap"]], [false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_redemption_and_its_order_convert_once_whichever_comes_first() {
    for (is_order_first, buyer) in [(false, "ann"), (true, "ann"), (false, "lead")] {
        let shop = shop_with_budget("conversion").await;
        shop.post(
            "code-pools",
            json!({"name": "Sale", "offerId": "a", "kind": "shared", "code": "SALE", "terms": {"percent": 20}}),
        )
        .await;
        let filters = json!({"conditions": [{"field": "value", "operator": "gt", "value": 100}]});
        shop.post("behavioral-metrics", json!({"name": "large", "outcomes": ["conversion"], "filters": filters})).await;
        shop.post("behavioral-metrics", json!({"name": "spent", "aggregation": "sum", "outcomes": ["conversion"]}))
            .await;

        let redemption = json!({"customerId": "ann", "code": "SALE", "cartId": "1", "orderId": "1"});
        let order = with(event("1", 80), json!({"customerId": buyer, "type": "purchase"}));
        if is_order_first {
            shop.report("events", order.clone()).await;
        }
        shop.post("redemptions/redeem", redemption).await;
        shop.report("events", order).await;
        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

        let sums = ["redemptions", "conversions", "revenue", "spend", "impressions"];
        assert_eq!(report(&shop, sums).await, [1, 1, 80, 1, 0], "{is_order_first}, {buyer}");
        assert_eq!(shop.get("profiles/ann").await["metrics"], json!({"large": 0, "spent": 80}));

        shop.report("events", with(event("1", -80), json!({"type": "refund"}))).await;
        assert_eq!(report(&shop, ["revenue", "spend"]).await, [0, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_product_converts_once_a_merge_shows_that_the_buyer_had_seen_its_offer() {
    let shop = Shop::open().await;
    shop.report("respond", unnamed("lead", "impression")).await;
    complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;
    assert_eq!(report(&shop, ["conversions"]).await, [0]);

    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
    assert_eq!(report(&shop, ["impressions", "conversions", "revenue"]).await, [1, 1, 80]);
}

#[tokio::test(start_paused = true)]
async fn a_product_converts_when_an_earlier_view_arrives_but_not_after_a_later_one() {
    for (seen_at, conversions) in [("2026-06-01T11:00:00Z", 1), ("2026-06-01T12:30:00Z", 0)] {
        let shop = Shop::open().await;
        complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;

        shop.travel_to("2026-06-01T13:00:00Z");
        shop.report("respond", with(unnamed("ann", "impression"), json!({"timestamp": seen_at}))).await;
        assert_eq!(report(&shop, ["impressions", "conversions"]).await, [1, conversions]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_with_more_points_than_its_order_has_money_leaves_a_full_refund_full() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1, "countOn": "conversion"})).await;
    shop.post("behavioral-metrics", json!({"name": "points", "aggregation": "sum", "events": ["Points Earned"]})).await;

    shop.report("respond", outcome("1", 80)).await;
    shop.report("events", with(event("1", 800), json!({"type": "Points Earned"}))).await;
    assert_eq!(shop.get("profiles/ann").await["metrics"]["points"], 800);
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);

    shop.report("respond", outcome("1", -80)).await;
    assert_eq!(report(&shop, ["revenue"]).await, [0]);
    assert_eq!(shop.get("profiles/ann").await["metrics"]["points"], 0);
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn a_refund_of_yesterdays_order_does_not_pay_for_an_order_past_todays_cap() {
    let shop = Shop::with_cap(
        json!({"scope": "global", "limit": 1, "per": "day", "countOn": "conversion", "enforcement": "strict"}),
    )
    .await;
    await_account(&shop, "2026-06-01").await;
    shop.report("respond", outcome("1", 80)).await;

    shop.travel_to("2026-06-02T12:00:00Z");
    await_account(&shop, "2026-06-02").await;
    assert_eq!(shop.report("respond", outcome("2", 80)).await["overCap"], false);
    assert_eq!(shop.report("respond", outcome("3", 80)).await["overCap"], true);

    // The third order stands, so it takes the unit of the second.
    shop.report("respond", outcome("1", -80)).await;
    shop.report("respond", outcome("2", -80)).await;
    assert_eq!(spent(&shop).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_metric_remembers_the_first_of_many_groups() {
    let shop = Shop::open().await;
    shop.post("behavioral-metrics", json!({"name": "bought", "events": ["buy"], "groupBy": ["properties.sku"]})).await;
    shop.rule(json!({"expression": "metric.bought.sku0 == 0"})).await;

    let line = |sku| json!({"customerId": "ann", "timestamp": "2026-05-01", "type": "buy", "properties": {"sku": format!("sku{sku}")}});
    shop.import(json!({"history": (0..300).map(line).collect::<Vec<_>>()})).await;

    assert_eq!(names(&shop.simulate("ann").await), NOTHING);
    assert_eq!(names(&shop.simulate("ben").await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn a_line_with_an_id_is_corrected_by_a_later_file_and_must_agree_within_one() {
    let shop = Shop::open().await;
    for (name, aggregation) in [("spent", "sum"), ("most", "max")] {
        let metric = json!({"name": name, "aggregation": aggregation, "outcomes": ["conversion"], "events": ["buy"]});
        shop.post("behavioral-metrics", metric).await;
    }

    let line = |id: &str, value: i32| json!({"customerId": "ann", "timestamp": "2026-05-01", "id": id, "value": value});
    let conversion = |value| with(line("1", value), json!({"outcome": "conversion", "offerId": "A"}));
    let purchase = |value| with(line("2", value), json!({"type": "buy"}));
    shop.import(json!({"history": [conversion(8_000), purchase(5)]})).await;
    shop.import(json!({"history": [conversion(80), purchase(-5)]})).await;
    assert_eq!(shop.get("profiles/ann").await["metrics"], json!({"spent": 75, "most": 80}));

    let refusal = shop.refused("POST", "import", json!({"history": [conversion(1), conversion(2)]})).await;
    assert!(refusal.contains("has the same id"), "{refusal}");
}
