//! A shop sends orders, refunds and redemptions again after their import, and then the lines are removed (docs/adr/0083).
//!
//! Law: without the lines, a customer's metrics and profile caps count what the live calls alone would, apart from impressions.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::Request;
use proffer_fuzz::{Choices, soak};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::{Call, Step, counts, export, lines, open, redeemed, redemption_line, refund_line};
use crate::real_cases::Shop;
use crate::real_cases::refunds::with;

pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// Returns Ann's metrics and the uses of her running caps, apart from impressions. A repeat implies none.
pub(super) async fn order_counts(shop: &Shop) -> (Value, BTreeSet<String>) {
    // A write drops the counters of past periods.
    shop.report("respond", json!({"customerId": "ann", "offerId": "A", "outcome": "click"})).await;

    let (mut metrics, mut caps) = counts(shop).await;
    metrics["views"].take();
    caps.retain(|cap| !cap.contains("impression"));
    (metrics, caps)
}

async fn remove(shop: &Shop, history: &[Value]) {
    let deleted = history.iter().map(|line| with(line.clone(), json!({"deleted": true})));
    shop.import(json!({"history": Vec::from_iter(deleted)})).await;
}

/// Imports the history of the `earlier` steps, runs the `later` ones two days after them, and removes that history.
async fn check(earlier: &[Step], later: &[Step], is_removed_by_export: bool) {
    let shops = [open().await, open().await, open().await, open().await];
    let [old, new, alone, empty] = &shops;
    let pass = |time| shops.iter().for_each(|shop| shop.node.clock.advance(time));
    for step in earlier {
        step.send(old).await;
        pass(Duration::from_secs(1));
    }

    // What waits at the exporter waits as a live fact.
    let mut history = export(old).await;
    history.retain(|line| line["waitsFor"].is_null() && line["empty"].is_null());
    new.import(json!({"history": history})).await;
    pass(2 * DAY);

    for step in later {
        // The import refuses a code whose redemption it has refunded.
        if step.send(new).await["reason"] != "already_applied" {
            step.send(alone).await;
        }
        pass(Duration::from_secs(1));
    }

    let revenue = async || new.get("reports").await["items"][0]["revenue"].as_i64().unwrap_or(0);
    let earned = revenue().await;
    if is_removed_by_export {
        new.import(json!({"history": export(empty).await})).await;
    } else {
        remove(new, &history).await;
    }

    let context = format!("{:#?}\nmove\n{:#?}\nby export: {is_removed_by_export}", lines(earlier), lines(later));
    assert_eq!(order_counts(new).await, order_counts(alone).await, "{context}");

    // Only a coupon that has lost its imported contact can lower the revenue.
    assert!(revenue().await <= earned, "{context}");
    for shop in &shops {
        shop.node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_live_calls_count_as_they_do_alone_once_the_lines_are_removed() {
    for seed in 0..soak(12) {
        let bytes = Vec::from_iter((0..16).flat_map(|part| xxh3_64(format!("{seed} {part}").as_bytes()).to_le_bytes()));
        let mut choices = Choices::new(&bytes);
        let earlier = Vec::from_iter((0..5).map(|_| Step::draw(&mut choices)));

        let mut later = Vec::new();
        for step in &earlier {
            let other = Step::draw(&mut choices);
            later.extend(choices.flag().then_some(Step { total: step.total, ..other }));
            later.extend((choices.below(4) > 0).then_some(*step));
        }

        // A live coupon stays counted if a merge dates its order before its contact. A repeat sees only the merged order.
        for place in (0..later.len()).rev() {
            let step = later[place];
            let is_under_other_id =
                |known: &Step| known.is_purchase() && known.total == step.total && known.customer != step.customer;
            if matches!(step.call, Call::OrderWithCoupon) && later[..place].iter().any(is_under_other_id) {
                later.remove(place);
            }
        }

        let merge = Step { call: Call::Merge, ..earlier[0] };
        later.insert(choices.below(later.len() + 1), merge);
        check(&earlier, &later, choices.flag()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_repeat_outlasts_its_line() {
    let step = |call| Step { call, customer: "ann", offer: "bike", total: 10 };
    let histories: [&[Call]; 7] = [
        &[Call::NamedOrder],
        &[Call::PlainOrder],
        &[Call::Redemption],
        &[Call::NamedOrder, Call::FullRefund],
        &[Call::Redemption, Call::CodeRefund],
        &[Call::Redemption, Call::PlainOrder],
        &[Call::Outcome("click"), Call::OrderWithCoupon],
    ];

    for calls in histories {
        let steps = Vec::from_iter(calls.iter().copied().map(step));
        check(&steps, &steps, false).await;
        check(&steps, &steps[steps.len() - 1..], true).await;
    }

    let [order, redemption] = [Call::NamedOrder, Call::Redemption].map(|call| Step { customer: "lead", ..step(call) });
    check(&[step(Call::NamedOrder)], &[order, redemption, step(Call::Merge)], false).await;
    check(&[step(Call::NamedOrder)], &[redemption, order, step(Call::Merge)], false).await;
}

fn order_line(value: i32) -> Value {
    json!({"customerId": "ann", "timestamp": "2026-05-01", "outcome": "conversion", "offerId": "bike", "orderId": "10",
        "value": value, "reportedBy": "server"})
}

pub(super) async fn spent(shop: &Shop) -> Value {
    counts(shop).await.0["spent"].take()
}

#[tokio::test(start_paused = true)]
async fn a_repeat_keeps_its_own_value_when_its_line_is_corrected_or_removed() {
    let shop = open().await;
    shop.import(json!({"history": [order_line(80)]})).await;
    let imported = order_counts(&shop).await;
    for call in [Call::NamedOrder, Call::Redemption] {
        Step { call, customer: "ann", offer: "bike", total: 10 }.send(&shop).await;
    }

    for (value, expected) in [(50, 50), (5, 10), (80, 80)] {
        shop.import(json!({"history": [order_line(value)]})).await;
        assert_eq!(spent(&shop).await, expected);
    }
    remove(&shop, &[order_line(80)]).await;
    assert_eq!(spent(&shop).await, 10);

    // The order is an old one again as soon as its line is back.
    shop.import(json!({"history": [order_line(80)]})).await;
    let of_orders = |caps: BTreeSet<String>| Vec::from_iter(caps.into_iter().filter(|cap| cap.contains("ordered")));
    assert_eq!(of_orders(order_counts(&shop).await.1), of_orders(imported.1));
}

#[tokio::test(start_paused = true)]
async fn a_code_stays_used_after_the_removal_of_a_line_that_a_checkout_has_repeated() {
    let shop = open().await;
    let cap = json!({"key": "once", "scope": "profile", "limit": 1, "countOn": "redemption"});
    shop.put("offers/bike", json!({"caps": [cap]})).await;
    let redeem = async |total| Step { call: Call::Redemption, customer: "ann", offer: "bike", total }.send(&shop).await;

    shop.import(json!({"history": [redemption_line("ann")]})).await;
    assert_eq!(redeem(10).await["repeat"], true);
    remove(&shop, &[redemption_line("ann")]).await;

    assert_eq!(redeem(100).await["valid"], false);
    assert_eq!(redeem(10).await["repeat"], true);
    assert_eq!(redeemed(&shop).await, 1);
    assert_eq!(shop.get("reports").await["items"][0]["redemptions"].as_u64().unwrap_or(0), 0);
}

#[tokio::test(start_paused = true)]
async fn the_refund_of_a_code_outlasts_the_line_that_it_has_repeated() {
    let shop = open().await;
    shop.import(json!({"history": [redemption_line("ann"), refund_line("ann")]})).await;
    let refund = Step { call: Call::CodeRefund, customer: "ann", offer: "bike", total: 10 };
    assert_eq!(refund.send(&shop).await["repeat"], true);

    remove(&shop, &[refund_line("ann")]).await;
    assert_eq!(redeemed(&shop).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_redemption_ends_no_hold_of_another_cart() {
    let shop = open().await;
    shop.import(json!({"history": [redemption_line("ann")]})).await;
    shop.post("redemptions/hold", json!({"customerId": "ann", "code": "bike", "cartId": "next"})).await;
    let holds = async || shop.get("profiles/ann/export").await["reservations"].take();
    let held = holds().await;
    assert_ne!(held, json!([]));

    Step { call: Call::Redemption, customer: "ann", offer: "bike", total: 10 }.send(&shop).await;
    assert_eq!(holds().await, held);
}

#[tokio::test(start_paused = true)]
async fn an_order_that_comes_again_after_the_removal_of_its_line_counts_in_reports_with_its_code() {
    let shop = open().await;
    let step = |call| Step { call, customer: "ann", offer: "kit", total: 10 };
    shop.import(json!({"history": [order_line(80)]})).await;
    for call in [Call::PlainOrder, Call::Redemption] {
        step(call).send(&shop).await;
    }
    remove(&shop, &[order_line(80)]).await;
    shop.node.clock.advance(2 * DAY);
    let before = order_counts(&shop).await;

    step(Call::PlainOrder).send(&shop).await;
    let report = shop.get("reports").await["items"][0].take();
    assert_eq!([&report["conversions"], &report["revenue"]], [1, 10]);
    assert_eq!(order_counts(&shop).await, before);
}

/// Creates a site that may report orders, and returns Ann's token for it.
pub(super) async fn open_site(shop: &Shop) -> Value {
    shop.activity().await;
    let site = json!({"name": "Web", "kind": "proffer", "siteKey": "web", "slots": [{"activityId": "Start"}],
        "allowedOrigins": ["https://shop.example"], "trackedEvents": [{"event": "Order Completed"}]});
    shop.post("sites", site).await;
    shop.post("sites/Web/customer-tokens", json!({"customerId": "ann"})).await["token"].take()
}

async fn track_from_page(shop: &Shop, token: Value, properties: Value) {
    send_from_page(
        shop,
        json!({"type": "track", "event": "Order Completed", "userId": token, "properties": properties}),
    )
    .await;
}

async fn send_from_page(shop: &Shop, message: Value) {
    let body = json!({"writeKey": "web", "batch": [message]});
    let request = Request::post("/v1/batch").header("Origin", "https://shop.example");
    let reply = shop.node.send(request.body(body.to_string().into()).unwrap()).await;
    assert_eq!(reply.json()["rejected"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_pages_repeat_counts_only_without_its_line() {
    let shop = open().await;
    let token = open_site(&shop).await;
    shop.import(json!({"history": [order_line(80)]})).await;

    track_from_page(&shop, token, json!({"order_id": "10", "total": 95})).await;
    assert_eq!(spent(&shop).await, 80);

    remove(&shop, &[order_line(80)]).await;
    assert_eq!(spent(&shop).await, 95);
}

#[tokio::test(start_paused = true)]
async fn a_refund_that_waits_for_its_order_outlasts_the_line_that_it_has_repeated() {
    let step = |call| Step { call, customer: "ann", offer: "bike", total: 10 };
    for (is_sent_before, is_sent_after, expected) in [(false, false, 10), (true, false, 0), (false, true, 0)] {
        let [old, new] = [open().await, open().await];
        step(Call::FullRefund).send(&old).await;
        let mut history = export(&old).await;
        history.retain(|line| line["empty"].is_null());
        new.node.clock.advance(DAY);

        if is_sent_before {
            step(Call::FullRefund).send(&new).await;
        }
        new.import(json!({"history": history})).await;
        if is_sent_after {
            step(Call::FullRefund).send(&new).await;
        }

        remove(&new, &history).await;
        step(Call::PlainOrder).send(&new).await;
        assert_eq!(spent(&new).await, expected, "before: {is_sent_before}, after: {is_sent_after}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeat_has_the_exchange_rate_of_its_line_only_while_that_stays() {
    let shop = open().await;
    shop.put("settings", json!({"reportingCurrency": "USD", "exchangeRates": {"EUR": 1.1}})).await;
    let history = [with(order_line(100), json!({"currency": "EUR", "convertedValue": 90}))];
    shop.import(json!({"history": history})).await;

    let order = json!({"customerId": "ann", "offerId": "bike", "outcome": "conversion", "orderId": "10"});
    shop.report("respond", with(order, json!({"conversionValue": 100, "currency": "EUR"}))).await;
    assert_eq!(spent(&shop).await, 90);

    remove(&shop, &history).await;
    assert_eq!(spent(&shop).await, 110);
}

#[tokio::test(start_paused = true)]
async fn a_daily_cap_counts_a_live_order_once_its_unmarked_line_from_an_earlier_day_is_removed() {
    let [shop, alone] = [open().await, open().await];
    let history = [with(order_line(10), json!({"timestamp": "2026-06-01T09:00:00Z", "reportedBy": null}))];
    shop.import(json!({"history": history})).await;
    for shop in [&shop, &alone] {
        shop.node.clock.advance(2 * DAY);
        Step { call: Call::NamedOrder, customer: "ann", offer: "bike", total: 10 }.send(shop).await;
    }

    remove(&shop, &history).await;
    assert_eq!(order_counts(&shop).await, order_counts(&alone).await);
}

#[tokio::test(start_paused = true)]
async fn an_order_that_comes_again_after_the_removal_of_its_lines_counts_in_reports_with_its_refund() {
    let shop = open().await;
    let step = |call| Step { call, customer: "ann", offer: "bike", total: 10 };
    let history = [order_line(10), with(order_line(-10), json!({"refundId": "r", "reportedBy": null}))];
    shop.import(json!({"history": history})).await;
    for call in [Call::NamedOrder, Call::FullRefund] {
        assert_eq!(step(call).send(&shop).await["repeat"], true);
    }

    remove(&shop, &history).await;
    step(Call::NamedOrder).send(&shop).await;
    let report = shop.get("reports").await["items"][0].take();
    assert_eq!([&report["conversions"], &report["refunds"], &report["revenue"]], [1, 1, 0]);
}

/// A call, or else an imported line.
type Input = Result<Step, Value>;

#[tokio::test(start_paused = true)]
async fn lines_and_their_live_reports_count_the_same_after_a_move_and_a_refund() {
    let live = |call, offer| Ok(Step { call, customer: "ann", offer, total: 10 });
    let line = |changes| Err(with(order_line(8), changes));
    let marked = || line(json!({}));
    let marked_in_full = || line(json!({"value": 10}));
    let as_lead = |call, offer| Ok(Step { call, customer: "lead", offer, total: 10 });
    let plain_at = |at| line(json!({"reportedBy": null, "timestamp": at}));
    let event = json!({"reportedBy": null, "outcome": null, "type": "Order Completed", "timestamp": "2026-05-01"});

    let histories: [Vec<Input>; 11] = [
        vec![plain_at("2026-05-01"), live(Call::NamedOrder, "bike")],
        vec![plain_at("2026-06-01T09:00:00Z"), live(Call::NamedOrder, "bike")],
        vec![marked(), live(Call::Redemption, "kit"), live(Call::NamedOrder, "bike")],
        vec![marked_in_full(), live(Call::NamedOrder, "kit")],
        vec![marked_in_full(), as_lead(Call::NamedOrder, "kit"), live(Call::Merge, "kit")],
        vec![marked(), live(Call::Redemption, "kit")],
        vec![plain_at("2026-05-01"), live(Call::PlainOrder, "bike")],
        vec![line(event.clone()), live(Call::NamedOrder, "bike")],
        vec![line(event), live(Call::PlainOrder, "bike")],
        vec![live(Call::PlainOrder, "bike"), live(Call::Redemption, "bike")],
        vec![marked(), live(Call::NamedOrder, "bike"), line(json!({"deleted": true}))],
    ];

    // The offer of this order is named only after the move, so a daily cap counts it only on the day of the order.
    let written_to_both = vec![live(Call::PlainOrder, "bike"), marked()];
    let cases = histories.iter().flat_map(|inputs| [(inputs, 1), (inputs, 20)]);
    for (inputs, hours) in cases.chain([(&written_to_both, 1)]) {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        let by_offer = json!({"name": "bought", "events": ["Order Completed"], "groupBy": ["offer"]});
        for shop in &shops {
            shop.post("behavioral-metrics", by_offer.clone()).await;
        }
        for input in inputs {
            shops.iter().for_each(|shop| shop.node.clock.advance(DAY / 24 * hours));
            match input {
                Ok(step) => step.send(old).await,
                Err(line) => old.import(json!({"history": [line]})).await,
            };
        }
        new.import(json!({"history": export(old).await})).await;
        assert_eq!(order_counts(new).await, order_counts(old).await, "{inputs:?}, {hours} hours apart");

        let purchase = json!({"customerId": "ann", "type": "Order Completed", "orderId": "10", "value": 9});
        let refund = |value| json!({"customerId": "ann", "type": "refund", "orderId": "10", "value": value});
        let named = json!({"customerId": "ann", "offerId": "bike", "outcome": "conversion", "orderId": "10", "conversionValue": 10});
        for event in [purchase, named, refund(-3), refund(-7)] {
            for shop in &shops {
                shop.report(if event["type"].is_null() { "respond" } else { "events" }, event.clone()).await;
            }
            assert_eq!(order_counts(new).await, order_counts(old).await, "{inputs:?}, {hours} hours apart, {event}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_that_comes_again_after_the_removal_of_its_line_has_the_larger_value_of_its_repeat() {
    let shop = open().await;
    let order = |value| json!({"customerId": "ann", "offerId": "bike", "outcome": "conversion", "orderId": "10", "conversionValue": value});
    shop.import(json!({"history": [order_line(80)]})).await;
    shop.report("respond", order(120)).await;
    remove(&shop, &[order_line(80)]).await;

    shop.report("respond", order(80)).await;
    let report = shop.get("reports").await["items"][0].take();
    assert_eq!([&report["conversions"], &report["revenue"], &spent(&shop).await], [1, 120, 120]);
}

#[tokio::test(start_paused = true)]
async fn a_further_offer_of_an_exported_order_needs_its_value_and_has_its_time_while_the_line_stays() {
    let shop = open().await;
    let history = [order_line(10)];
    shop.import(json!({"history": history})).await;

    let item = json!({"customerId": "ann", "offerId": "kit", "outcome": "conversion", "orderId": "10", "conversionValue": 4,
        "idempotencyKey": "item"});
    assert!(shop.refused("POST", "respond", item).await.contains("another value"));

    Step { call: Call::NamedOrder, customer: "ann", offer: "kit", total: 10 }.send(&shop).await;
    let counts_today = async || order_counts(&shop).await.1.contains(r#""kit" "ordered-today" 1"#);
    assert!(!counts_today().await);
    remove(&shop, &history).await;
    assert!(counts_today().await);
    shop.import(json!({"history": history})).await;
    assert!(!counts_today().await);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_import_of_an_orders_two_redemptions_takes_no_further_unit() {
    let [old, new] = [open().await, open().await];
    old.import(json!({"history": [redemption_line("lead")]})).await;
    for call in [Call::Redemption, Call::Merge] {
        [&old, &new].iter().for_each(|shop| shop.node.clock.advance(Duration::from_secs(1)));
        Step { call, customer: "ann", offer: "bike", total: 10 }.send(&old).await;
    }

    let history = export(&old).await;
    for _ in 0..2 {
        new.import(json!({"history": history})).await;
        assert_eq!(order_counts(&new).await, order_counts(&old).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_after_a_move_lowers_a_metric_in_which_a_live_event_has_outranked_a_larger_line() {
    let [old, new] = [open().await, open().await];
    let bought = json!({"name": "bought", "aggregation": "sum", "events": ["Order Completed", "purchase"]});
    for shop in [&old, &new] {
        shop.post("behavioral-metrics", bought.clone()).await;
    }

    let event = |name, value| json!({"customerId": "ann", "type": name, "orderId": "10", "value": value});
    let line = with(event("Order Completed", 80), json!({"timestamp": "2026-05-01", "reportedBy": "page"}));
    old.import(json!({"history": [line, order_line(80)]})).await;
    old.report("events", event("purchase", 50)).await;
    new.import(json!({"history": export(&old).await})).await;

    for shop in [&old, &new] {
        shop.report("events", event("refund", -40)).await;
        assert_eq!(order_counts(shop).await.0["bought"], 25);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pages_coupon_takes_no_global_unit_for_an_order_that_the_exporter_has_heard_from_a_page() {
    for (reported_by, expected) in [(json!(null), 1), (json!("page"), 0)] {
        let shop = open().await;
        let token = open_site(&shop).await;
        shop.post("creatives", json!({"name": "kit", "offerId": "kit", "channelId": "web", "status": "active"})).await;
        shop.import(json!({"history": [with(order_line(80), json!({"reportedBy": reported_by}))]})).await;
        shop.post("recommend", json!({"customerId": "ann", "channel": "web", "limit": 9})).await;

        shop.node.clock.advance(Duration::from_secs(1));
        track_from_page(&shop, token, json!({"order_id": "10", "total": 80, "coupon": "kit"})).await;
        assert_eq!(shop.get("offers/kit/budget?consistency=linearizable").await["spent"], expected, "{reported_by}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_coupon_that_waits_again_keeps_its_outcome_window() {
    let step = |call| Step { call, customer: "ann", offer: "kit", total: 10 };
    let [shop, alone] = [open().await, open().await];
    let history = [with(order_line(10), json!({"timestamp": "2026-06-01T12:00:00Z"}))];
    for shop in [&shop, &alone] {
        shop.post("recommend", json!({"customerId": "lead", "channel": "web", "limit": 9})).await;
        step(Call::Outcome("click")).send(shop).await;
        shop.node.clock.advance(Duration::from_secs(1));
    }

    shop.import(json!({"history": history})).await;
    step(Call::OrderWithCoupon).send(&shop).await;
    remove(&shop, &history).await;
    step(Call::PlainOrder).send(&shop).await;
    step(Call::OrderWithCoupon).send(&alone).await;

    // Only an outcome that is still in its window can join the decision of a merged id.
    for shop in [&shop, &alone] {
        shop.node.clock.advance(DAY);
        step(Call::Merge).send(shop).await;

        let rows = shop.get("reports?groupBy=channel").await["items"].take();
        let converted = Vec::from_iter(rows.as_array().unwrap().iter().filter(|row| row["conversions"] == 1));
        assert_eq!(converted[0]["channelId"], shop.get("channels/web").await["id"], "{rows}");
    }
}
