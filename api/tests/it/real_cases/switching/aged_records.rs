//! An export meets records that have aged, at the exporter or here (docs/adr/0083).
//!
//! Law: such an import neither loses a live call nor counts a record twice. Where it cannot tell, it is refused.

use std::time::Duration;

use serde_json::{Value, json};

use super::repeats::{DAY, order_counts, spent};
use super::{Call, Step, export, open};
use crate::real_cases::Shop;
use crate::real_cases::refunds::with;

pub(super) const HISTORY_DAYS: u32 = 400;

fn step(call: Call) -> Step {
    Step { call, customer: "ann", offer: "bike", total: 10 }
}

pub(super) fn pass(shops: &[Shop], time: Duration) {
    shops.iter().for_each(|shop| shop.node.clock.advance(time));
}

pub(super) async fn send_order(shop: &Shop, customer: &str, value: i32) {
    let order = json!({"customerId": customer, "offerId": "bike", "outcome": "conversion", "orderId": "10", "conversionValue": value});
    shop.report("respond", order).await;
}

fn without_summaries(mut history: Vec<Value>) -> Vec<Value> {
    history.retain(|line| line["summary"].is_null() && line["empty"].is_null());
    history
}

/// A call about order 10.
#[derive(Clone, Copy, Debug)]
enum Later {
    Step(Step),
    LargerValue,
    PartialRefund,
}

impl Later {
    async fn send(self, shop: &Shop) {
        match self {
            Later::Step(step) => _ = step.send(shop).await,
            Later::LargerValue => send_order(shop, "ann", 12).await,
            Later::PartialRefund => {
                let refund =
                    json!({"customerId": "ann", "type": "refund", "orderId": "10", "refundId": "part", "value": -3});
                shop.report("events", refund).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_summary_replaces_an_order_only_if_no_live_call_has_added_to_it() {
    let cases = [
        (Later::Step(step(Call::NamedOrder)), false),
        (Later::LargerValue, true),
        (Later::PartialRefund, true),
        (Later::Step(step(Call::FullRefund)), true),
        (Later::Step(Step { offer: "kit", ..step(Call::NamedOrder) }), true),
    ];

    for ((call, is_refused), is_sent_to_both) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        step(Call::NamedOrder).send(old).await;
        pass(&shops, (HISTORY_DAYS - 1) * DAY);
        new.import(json!({"history": export(old).await})).await;

        call.send(new).await;
        if is_sent_to_both {
            call.send(old).await;
        }
        pass(&shops, 2 * DAY);
        let expected = order_counts(new).await;

        // A write drops the order that has expired.
        order_counts(old).await;
        let mut history = export(old).await;
        assert!(history.iter().all(|line| line["orderId"].is_null()), "{history:#?}");
        if is_refused {
            let problem = new.refused("POST", "import", json!({"history": history})).await;
            assert!(problem.contains("order \\\"10\\\"") && problem.contains("summaries"), "{problem}");
            history = without_summaries(history);
        }

        new.import(json!({"history": history})).await;
        assert_eq!(order_counts(new).await, expected, "{call:?}, sent to both: {is_sent_to_both}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_export_without_summaries_leaves_an_aged_order_to_which_a_live_call_has_added() {
    let shops = [Shop::open().await, open().await];
    let [old, new] = &shops;
    let event = |name, value| json!({"customerId": "ann", "type": name, "orderId": "10", "value": value});
    old.report("events", event("Order Completed", 80)).await;
    pass(&shops, (HISTORY_DAYS - 1) * DAY);
    new.import(json!({"history": export(old).await})).await;
    new.report("events", event("refund", -30)).await;

    // The exporter has no metric that counts the order.
    pass(&shops, 2 * DAY);
    old.report("respond", json!({"customerId": "ann", "offerId": "A", "outcome": "click"})).await;
    let history = export(old).await;
    assert!(history.iter().all(|line| line["orderId"].is_null() && line["summary"].is_null()), "{history:#?}");

    new.import(json!({"history": history})).await;
    assert_eq!(spent(new).await, 50);
}

#[tokio::test(start_paused = true)]
async fn the_merge_of_an_id_is_refused_if_a_summary_may_have_its_changed_order() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    send_order(old, "lead", 80).await;
    pass(&shops, (HISTORY_DAYS - 1) * DAY);
    new.import(json!({"history": export(old).await})).await;
    send_order(new, "lead", 120).await;

    pass(&shops, 2 * DAY);
    step(Call::Merge).send(old).await;
    order_counts(old).await;
    let problem = new.refused("POST", "import", json!({"history": export(old).await})).await;
    assert!(problem.contains("order \\\"10\\\""), "{problem}");
    assert_eq!(new.get("profiles/lead").await["metrics"]["spent"], 120);
}

#[tokio::test(start_paused = true)]
async fn a_later_export_is_refused_once_the_records_of_an_earlier_one_can_no_longer_be_removed() {
    for (call, days) in
        [(Call::NamedOrder, 7), (Call::NamedOrder, HISTORY_DAYS), (Call::Outcome("impression"), HISTORY_DAYS)]
    {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        new.set_quotas(json!({"historySeconds": days * 86_400})).await;
        step(call).send(old).await;
        let trial = export(old).await;
        new.import(json!({"history": trial})).await;

        Later::PartialRefund.send(old).await;
        pass(&shops, (days + 1) * DAY);
        old.report("events", json!({"customerId": "ann", "type": "Order Completed", "orderId": "new", "value": 5}))
            .await;

        // The first write drops what has expired.
        for _ in 0..2 {
            let expected = order_counts(new).await;
            let problem = new.refused("POST", "import", json!({"history": export(old).await})).await;
            assert!(problem.contains("historySeconds"), "{problem}");

            // The earlier file still adds nothing.
            new.import(json!({"history": trial})).await;
            assert_eq!(order_counts(new).await, expected, "{call:?}, {days} days");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_line_of_an_expired_order_adds_nothing_although_a_later_event_has_named_that_order() {
    let shop = open().await;
    let history = [
        json!({"customerId": "ann", "timestamp": "2026-05-01", "type": "Order Completed", "orderId": "10", "value": 80}),
    ];
    shop.import(json!({"history": history})).await;
    shop.node.clock.advance((HISTORY_DAYS + 1) * DAY);
    shop.report("events", json!({"customerId": "ann", "type": "shipped", "orderId": "10"})).await;

    shop.import(json!({"history": history})).await;
    assert_eq!(spent(&shop).await, 80);
}

#[tokio::test(start_paused = true)]
async fn a_summary_is_refused_if_it_may_count_an_order_that_was_sent_to_both_clusters() {
    for call in [Call::NamedOrder, Call::Redemption] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        old.set_quotas(json!({"historySeconds": 7 * 86_400})).await;
        for shop in &shops {
            step(call).send(shop).await;
        }
        pass(&shops, 8 * DAY);
        let expected = order_counts(old).await;

        let history = export(old).await;
        assert!(new.refused("POST", "import", json!({"history": history})).await.contains("order \\\"10\\\""));
        new.import(json!({"history": without_summaries(history)})).await;
        assert_eq!(order_counts(new).await, expected, "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_refusal_of_one_customer_keeps_no_other_line_or_alias_out() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    old.set_quotas(json!({"historySeconds": 7 * 86_400})).await;
    for shop in &shops {
        send_order(shop, "cem", 80).await;
    }
    pass(&shops, 8 * DAY);
    old.report("respond", json!({"customerId": "cem", "offerId": "A", "outcome": "click"})).await;
    send_order(old, "lead", 5).await;
    step(Call::Merge).send(old).await;

    // A line without a record comes first, and must not shift the numbers of the refused lines.
    let mut history = export(old).await;
    history.sort_by_key(|line| !line["movedOrders"].is_array());
    assert!(history[0]["movedOrders"].is_array(), "{history:#?}");
    let body = json!({"history": history}).to_string();
    let problem = new.node.call("POST", "/api/v1/import", &body).await.json();

    // `proffer import` goes on only if all other lines were applied.
    let refused = Vec::from_iter((1..=history.len()).filter(|number| history[number - 1]["customerId"] == "cem"));
    let listed = Vec::from_iter(problem["lines"].as_array().into_iter().flatten().map(|bad| &bad["line"]));
    assert_eq!(json!(listed), json!(refused), "{problem}");
    assert_eq!(problem["applied"], history.len() - refused.len(), "{problem}");
    assert_eq!(new.get("profiles/lead").await["metrics"]["spent"], 5);
}

#[tokio::test(start_paused = true)]
async fn a_summary_is_refused_if_the_records_of_a_merged_id_can_no_longer_be_removed() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    send_order(old, "lead", 80).await;
    new.import(json!({"history": export(old).await})).await;
    for shop in &shops {
        shop.node.clock.advance(DAY);
        step(Call::Merge).send(shop).await;
        shop.node.clock.advance(HISTORY_DAYS * DAY);
        order_counts(shop).await;
    }

    new.refused("POST", "import", json!({"history": export(old).await})).await;
    assert_eq!(spent(new).await, 80);
}

#[tokio::test(start_paused = true)]
async fn the_summary_of_another_tenant_adds_to_an_order_that_a_live_call_has_changed() {
    let shops = [open().await, open().await, open().await];
    let [old, other, new] = &shops;
    send_order(old, "ann", 80).await;
    Step { total: 5, ..step(Call::NamedOrder) }.send(other).await;
    pass(&shops, (HISTORY_DAYS - 1) * DAY);
    new.import(json!({"history": export(old).await})).await;
    Later::PartialRefund.send(new).await;

    pass(&shops, 2 * DAY);
    order_counts(other).await;
    let fields = json!({"exportedBy": "a third cluster", "distinct": true});
    let history = Vec::from_iter(export(other).await.into_iter().map(|line| with(line, fields.clone())));
    new.import(json!({"history": history})).await;
    assert_eq!(spent(new).await, 82);
}
