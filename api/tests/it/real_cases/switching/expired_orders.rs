//! An import meets orders that have expired here, also through a merge (docs/adr/0083).
//!
//! Law: whatever the order of imports and merges, an import counts no order of a person twice. It may be refused.

use proffer_api::limits::EXPIRED_ORDERS_PER_LINE;
use proffer_fuzz::{Choices, soak};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::aged_records::{HISTORY_DAYS, pass, send_order};
use super::repeats::{DAY, order_counts, spent};
use super::{Call, IDS, Step, export, open};
use crate::real_cases::Shop;
use crate::real_cases::refunds::with;

const WEEK_SECONDS: u32 = 7 * 86_400;

fn line(customer: &str, order: &str, date: &str) -> Value {
    json!({"customerId": customer, "timestamp": date, "type": "Order Completed", "orderId": order, "value": 80})
}

fn refund_line(customer: &str) -> Value {
    json!({"customerId": customer, "timestamp": "2026-06-02", "offerId": "bike", "outcome": "conversion",
        "orderId": "10", "refundId": "r", "value": -30})
}

/// Returns an event of the same order that no metric counts.
fn shipping_line(customer: &str) -> Value {
    json!({"customerId": customer, "timestamp": "2026-06-02", "type": "shipped", "orderId": "10"})
}

/// Returns two tenants that have each counted Ann's order live, before it expired.
async fn shops_with_an_expired_order() -> [Shop; 2] {
    let shops = [open().await, open().await];
    for shop in &shops {
        send_order(shop, "ann", 80).await;
    }
    pass(&shops, (HISTORY_DAYS + 1) * DAY);
    order_counts(&shops[0]).await;
    shops
}

async fn merge(shop: &Shop) {
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
}

async fn refused_merge(shop: &Shop, (from, into): (&str, &str)) -> String {
    let body = json!({"from": from}).to_string();
    let answer = shop.node.call("POST", &format!("/api/v1/profiles/{into}/merge"), &body).await.json();
    assert_eq!(answer["status"], 409, "{answer}");
    answer.to_string()
}

/// Returns the lines that remove those of a customer's `history`.
fn removal(history: &[Value], customer: &str) -> Vec<Value> {
    let own = history.iter().filter(|line| line["customerId"] == customer && line["movedOrders"].is_null());
    own.map(|line| with(line.clone(), json!({"deleted": true}))).collect()
}

#[tokio::test(start_paused = true)]
async fn the_line_of_an_order_that_has_expired_here_is_refused() {
    for call in [Call::NamedOrder, Call::PlainOrder, Call::Redemption] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        new.set_quotas(json!({"historySeconds": WEEK_SECONDS})).await;
        for shop in &shops {
            Step { call, customer: "ann", offer: "bike", total: 10 }.send(shop).await;
        }
        pass(&shops, 8 * DAY);
        let expected = order_counts(new).await;

        let problem = new.refused("POST", "import", json!({"history": export(old).await})).await;
        assert!(problem.contains("order \\\"10\\\"") && problem.contains("expired"), "{problem}");
        assert_eq!(order_counts(new).await, expected, "{call:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_order_keeps_out_only_the_lines_that_may_count_it_again() {
    let shop = open().await;
    shop.set_quotas(json!({"historySeconds": WEEK_SECONDS})).await;
    send_order(&shop, "ann", 80).await;
    shop.node.clock.advance(30 * DAY);
    shop.report("events", json!({"customerId": "ann", "type": "shipped", "orderId": "10"})).await;
    shop.refused("POST", "import", json!({"history": [line("ann", "10", "2026-05-01")]})).await;

    shop.import(json!({"history": [line("ann", "11", "2026-05-01"), line("lead", "10", "2026-05-01")]})).await;
    assert_eq!(spent(&shop).await, 160);
    assert_eq!(shop.get("profiles/ann/export").await["expiredOrders"][0]["reportedAt"], "2026-06-01T12:00:00Z");
}

#[tokio::test(start_paused = true)]
async fn an_imported_refund_is_refused_if_it_cannot_lower_its_order_any_more() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    send_order(old, "ann", 80).await;
    pass(&shops, (HISTORY_DAYS + 1) * DAY);
    order_counts(old).await;
    new.import(json!({"history": export(old).await})).await;

    // The order has expired in one tenant, and is in a summary in the other.
    let refund = refund_line("ann");
    for shop in &shops {
        shop.report("events", json!({"customerId": "ann", "type": "shipped", "orderId": "10"})).await;
        let problem = shop.refused("POST", "import", json!({"history": [refund]})).await;
        assert!(problem.contains("refunds the order \\\"10\\\""), "{problem}");
        assert_eq!(spent(shop).await, 80);
    }
}

#[tokio::test(start_paused = true)]
async fn a_live_report_or_refund_of_an_order_that_counts_without_its_facts_is_refused() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    send_order(old, "ann", 80).await;
    pass(&shops, (HISTORY_DAYS + 1) * DAY);
    let expected = order_counts(old).await;
    new.import(json!({"history": export(old).await})).await;

    let call = json!({"customerId": "ann", "orderId": "10", "idempotencyKey": "again"});
    let event = with(call.clone(), json!({"type": "Order Completed", "value": 80}));
    let outcome = with(call, json!({"offerId": "bike", "outcome": "conversion", "conversionValue": 80}));
    let refund = with(outcome.clone(), json!({"refundId": "r", "conversionValue": -30}));
    for shop in &shops {
        for (path, body) in [("events", &event), ("respond", &outcome), ("respond", &refund)] {
            let problem = shop.refused("POST", path, body.clone()).await;
            assert!(problem.contains("/orderId") && problem.contains("expired"), "{problem}");
        }
        assert_eq!(order_counts(shop).await, expected);

        shop.post("events", with(event.clone(), json!({"orderId": "11"}))).await;
        assert_eq!(spent(shop).await, 160);
    }
}

#[tokio::test(start_paused = true)]
async fn an_imported_refund_keeps_out_its_expired_order_until_a_summary_takes_its_place() {
    for customer in IDS {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        send_order(old, "ann", 80).await;
        pass(&shops, (HISTORY_DAYS + 1) * DAY);
        order_counts(old).await;

        let refund = [shipping_line(customer), refund_line(customer)];
        let history = json!({"history": export(old).await});
        new.import(json!({"history": refund})).await;
        assert_eq!(attempt(new, "import", history.clone()).await, customer == "lead");
        if customer == "lead" {
            refused_merge(new, ("lead", "ann")).await;
        }

        new.import(json!({"history": removal(&refund, customer)})).await;
        new.import(history).await;
        let summary = json!({"metric": "spent", "count": 1, "sum": -30});
        let line = json!({"customerId": customer, "id": "r", "timestamp": "2026-06-02", "summary": summary});
        new.import(json!({"history": [line]})).await;
        merge(new).await;
        assert_eq!(spent(new).await, 50, "{customer}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_exported_summary_is_refused_without_its_orders() {
    let [old, new] = &shops_with_an_expired_order().await;
    for field in ["expiredOrders", "exportPosition"] {
        let mut history = export(old).await;
        for line in &mut history {
            line.as_object_mut().unwrap().remove(field);
        }
        let problem = new.refused("POST", "import", json!({"history": history})).await;
        assert!(problem.contains(field) && problem.contains("is required"), "{problem}");
        assert_eq!(spent(new).await, 80);
    }
}

#[tokio::test(start_paused = true)]
async fn a_summary_with_too_many_orders_keeps_out_the_oldest_by_their_time() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    let orders = 0..=EXPIRED_ORDERS_PER_LINE;
    let date = |order| if order == 0 { "2026-01-01" } else { "2026-05-01" };
    let history = Vec::from_iter(orders.map(|order| line("ann", &order.to_string(), date(order))));
    old.import(json!({"history": history})).await;
    pass(&shops, (HISTORY_DAYS + 1) * DAY);
    order_counts(old).await;
    new.import(json!({"history": export(old).await})).await;

    let late_refund = with(refund_line("ann"), json!({"orderId": "0"}));
    for known in [&history[0], &history[EXPIRED_ORDERS_PER_LINE], &late_refund] {
        new.refused("POST", "import", json!({"history": [known]})).await;
    }
    new.import(json!({"history": [line("ann", "other", "2026-02-01")]})).await;
    assert_eq!(spent(new).await, 80 * (history.len() + 1));
}

#[tokio::test(start_paused = true)]
async fn a_summary_is_refused_if_it_may_count_a_live_order_that_has_expired_here() {
    let [old, new] = &shops_with_an_expired_order().await;
    let problem = new.refused("POST", "import", json!({"history": export(old).await})).await;
    assert!(problem.contains("summaries"), "{problem}");
    assert_eq!(spent(new).await, 80);
}

#[tokio::test(start_paused = true)]
async fn a_merge_is_refused_while_one_id_has_the_line_of_an_order_that_has_expired_at_the_other() {
    let shop = open().await;
    send_order(&shop, "lead", 80).await;
    shop.node.clock.advance((HISTORY_DAYS + 1) * DAY);
    let history = [line("ann", "10", "2026-06-01")];
    shop.import(json!({"history": history})).await;

    for ids in [("lead", "ann"), ("ann", "lead")] {
        assert!(refused_merge(&shop, ids).await.contains("has expired"));
    }

    shop.import(json!({"history": removal(&history, "ann")})).await;
    merge(&shop).await;
    assert_eq!(spent(&shop).await, 80);

    // The target now remembers the order.
    shop.refused("POST", "import", json!({"history": history})).await;
}

#[tokio::test(start_paused = true)]
async fn a_merge_is_refused_if_an_imported_order_has_expired_that_the_other_id_has_counted_live() {
    let shop = open().await;
    shop.import(json!({"history": [line("ann", "10", "2026-06-01")]})).await;
    shop.node.clock.advance(100 * DAY);
    send_order(&shop, "lead", 80).await;

    // The line expires first, and then the live report.
    for days in [HISTORY_DAYS - 99, 100] {
        shop.node.clock.advance(days * DAY);
        refused_merge(&shop, ("lead", "ann")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_of_another_file_does_not_hide_a_live_order_from_a_summary() {
    for days in [8, HISTORY_DAYS + 1] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        old.set_quotas(json!({"historySeconds": WEEK_SECONDS})).await;
        for shop in &shops {
            send_order(shop, "ann", 80).await;
        }
        new.import(json!({"history": [line("ann", "10", "2026-06-01")]})).await;

        pass(&shops, days * DAY);
        order_counts(old).await;
        new.refused("POST", "import", json!({"history": export(old).await})).await;
        assert_eq!(spent(new).await, 80);
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_is_refused_while_one_id_has_the_export_that_the_other_has_refused() {
    for has_expired in [true, false] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        let shorter = if has_expired { new } else { old };
        shorter.set_quotas(json!({"historySeconds": WEEK_SECONDS})).await;
        send_order(old, "lead", 80).await;
        new.import(json!({"history": export(old).await})).await;
        for shop in &shops {
            send_order(shop, "lead", 120).await;
        }

        pass(&shops, 8 * DAY);
        merge(old).await;
        order_counts(old).await;
        let history = export(old).await;
        new.refused("POST", "import", json!({"history": history})).await;
        assert_eq!(spent(new).await, 120);

        new.post("profiles/cem/merge", json!({"from": "lead"})).await;
        for ids in [("cem", "ann"), ("ann", "cem")] {
            assert!(refused_merge(new, ids).await.contains("deleted"));
        }

        new.import(json!({"history": removal(&history, "ann")})).await;
        new.post("profiles/ann/merge", json!({"from": "cem"})).await;
        assert_eq!(spent(new).await, 120, "expired: {has_expired}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_summary_knows_its_orders_whenever_and_under_whichever_id_they_have_arrived_here() {
    for (customer, is_imported) in [("ann", false), ("ann", true), ("lead", false), ("lead", true)] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        old.set_quotas(json!({"historySeconds": WEEK_SECONDS})).await;
        send_order(old, "ann", 80).await;
        pass(&shops, 6 * DAY);
        match is_imported {
            true => _ = new.import(json!({"history": [line(customer, "10", "2026-06-06")]})).await,
            false => send_order(new, customer, 80).await,
        }

        pass(&shops, 2 * DAY);
        order_counts(old).await;
        old.set_quotas(json!({"historySeconds": HISTORY_DAYS * 86_400})).await;
        assert_eq!(attempt(new, "import", json!({"history": export(old).await})).await, customer == "lead");
        assert_eq!(attempt(new, "profiles/ann/merge", json!({"from": "lead"})).await, customer == "ann");
        assert_eq!(spent(new).await, 80, "{customer}, imported: {is_imported}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_orders_of_a_summary_stay_known_through_a_further_move() {
    let shops = [open().await, open().await, open().await];
    let [first, second, third] = &shops;
    send_order(first, "ann", 80).await;
    pass(&shops, (HISTORY_DAYS + 1) * DAY);
    order_counts(first).await;
    second.import(json!({"history": export(first).await})).await;
    third.import(json!({"history": export(second).await})).await;

    for shop in [second, third] {
        shop.refused("POST", "import", json!({"history": [line("ann", "10", "2026-06-01")]})).await;
        assert_eq!(spent(shop).await, 80);
    }
}

#[tokio::test(start_paused = true)]
async fn the_summary_of_one_id_and_the_line_of_another_do_not_count_an_order_twice() {
    for is_merged_first in [false, true] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        send_order(old, "ann", 80).await;
        pass(&shops, 100 * DAY);
        send_order(old, "lead", 80).await;
        pass(&shops, (HISTORY_DAYS - 99) * DAY);
        order_counts(old).await;
        refused_merge(old, ("lead", "ann")).await;

        if is_merged_first {
            merge(new).await;
        }
        assert_eq!(attempt(new, "import", json!({"history": export(old).await})).await, !is_merged_first);
        assert_eq!(attempt(new, "profiles/ann/merge", json!({"from": "lead"})).await, is_merged_first);
        assert_eq!(spent(new).await, 80);
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_tenant_moves_with_a_trial_in_which_it_merges_summarized_ids() {
    for is_merged_here_too in [false, true] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        send_order(old, "lead", 80).await;
        pass(&shops, 2 * DAY);
        Step { call: Call::NamedOrder, customer: "lead", offer: "bike", total: 1 }.send(old).await;
        pass(&shops, (HISTORY_DAYS - 1) * DAY);
        old.report("respond", json!({"customerId": "lead", "offerId": "A", "outcome": "click"})).await;
        let trial = export(old).await;
        new.import(json!({"history": trial})).await;

        // The second order expires during the trial.
        pass(&shops, 2 * DAY);
        for shop in &shops[..=usize::from(is_merged_here_too)] {
            merge(shop).await;
        }
        let last = export(old).await;
        for history in [&last, &trial, &last] {
            new.import(json!({"history": history})).await;
            assert_eq!(spent(new).await, 81, "merged here too: {is_merged_here_too}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_order_that_counts_nowhere_refuses_no_merge() {
    let shop = Shop::open().await;
    for customer in IDS {
        shop.report("respond", json!({"customerId": customer, "offerId": "A", "outcome": "click", "orderId": "10"}))
            .await;
    }
    shop.node.clock.advance((HISTORY_DAYS + 1) * DAY);
    merge(&shop).await;
}

#[tokio::test(start_paused = true)]
async fn the_customers_of_one_export_can_be_merged_after_it_has_expired() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    send_order(old, "visit", 80).await;
    old.post("profiles/ann/merge", json!({"from": "visit"})).await;
    pass(&shops, DAY);
    Step { call: Call::NamedOrder, customer: "lead", offer: "bike", total: 1 }.send(old).await;
    new.import(json!({"history": export(old).await})).await;

    pass(&shops, 2 * HISTORY_DAYS * DAY);
    order_counts(new).await;
    merge(new).await;
    assert_eq!(spent(new).await, 81);
}

/// Sends a call that may be refused.
async fn attempt(shop: &Shop, path: &str, body: Value) -> bool {
    let answer = shop.node.call("POST", &format!("/api/v1/{path}"), &body.to_string()).await.json();
    let status = answer["status"].as_u64();
    assert!(matches!(status, None | Some(400 | 409)), "{answer}");
    status.is_none()
}

/// Runs a long trial, in which each order is one digit of the sum. No digit may be above 1, or lack a live order.
async fn check_trial(choices: &mut Choices<'_>) {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    let mut steps = Vec::new();
    for shop in &shops {
        let days = *choices.pick(&[7, 14, HISTORY_DAYS]);
        shop.set_quotas(json!({"historySeconds": days * 86_400})).await;
        steps.push(format!("history of {days} days"));
    }

    let mut totals = (0..7).map(|digit| 10_i64.pow(digit));
    let mut live = Vec::new();
    for _ in 0..14 {
        let days = *choices.pick(&[1, 1, 1, 8]);
        pass(&shops, days * DAY);

        let step = match choices.below(10) {
            0..4 => {
                let Some(total) = totals.next() else { continue };
                let step = Step { call: Call::NamedOrder, customer: "ann", offer: "bike", total };
                let receivers = choices.pick(&[0..2, 0..2, 0..1, 1..2]).clone();

                // An order may reach the second tenant a day later, and under the person's other id.
                for shop in &shops[receivers.clone()] {
                    Step { customer: choices.pick::<&str>(&IDS), ..step }.send(shop).await;
                    pass(&shops, u32::from(choices.flag()) * DAY);
                }
                live.extend(receivers.contains(&1).then_some(total));
                format!("order {total} to {receivers:?}")
            }
            4..8 => format!("import: {}", attempt(new, "import", json!({"history": export(old).await})).await),
            number => {
                let is_merged = attempt(&shops[number - 8], "profiles/ann/merge", json!({"from": "lead"})).await;
                format!("merge at {}: {is_merged}", number - 8)
            }
        };
        steps.push(format!("after {days} days, {step}"));
    }
    attempt(new, "profiles/ann/merge", json!({"from": "lead"})).await;

    let mut sums = Vec::new();
    for id in IDS {
        sums.push(new.get(&format!("profiles/{id}")).await["metrics"]["spent"].as_i64().unwrap_or_default());
    }
    let is_doubled = sums.iter().any(|sum| sum.to_string().chars().any(|digit| digit > '1'));
    let is_lost = live.iter().any(|total| sums.iter().all(|sum| sum / total % 10 == 0));
    assert!(!is_doubled && !is_lost, "{sums:?} after {steps:#?}");
}

#[tokio::test(start_paused = true)]
async fn no_order_of_a_long_trial_is_lost_or_counts_twice() {
    for seed in 0..soak(12) {
        let bytes = Vec::from_iter((0..16).flat_map(|part| xxh3_64(format!("{seed} {part}").as_bytes()).to_le_bytes()));
        println!("seed {seed}");
        check_trial(&mut Choices::new(&bytes)).await;
    }
}
