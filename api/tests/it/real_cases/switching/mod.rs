//! A shop moves to another cluster in the middle of its orders (docs/adr/0083).
//!
//! Law: whatever comes after the move, a customer's orders and impressions count in metrics and profile caps as they do without a move.
//! An order is in the reports of the cluster that has heard of it first.

mod aged_records;
mod doubtful_ids;
mod expired_orders;
mod record_ids;
mod repeats;

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_cluster::ports::clock::Clock;
use proffer_fuzz::{Choices, soak};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::Shop;
use super::orders::track;
use super::refunds::with;
use crate::ledger::all_items;

const IDS: [&str; 2] = ["ann", "lead"];
const OFFERS: [&str; 2] = ["bike", "kit"];
/// The total of each order. Each has a digit of its own in the revenue.
const TOTALS: [i64; 3] = [1, 10, 100];

#[derive(Clone, Copy, Debug)]
enum Call {
    Outcome(&'static str),
    NamedOrder,
    OrderWithCoupon,
    PlainOrder,
    FullRefund,
    Redemption,
    CodeRefund,
    Merge,
}

#[derive(Clone, Copy, Debug)]
struct Step {
    call: Call,
    customer: &'static str,
    offer: &'static str,
    total: i64,
}

impl Step {
    fn draw(choices: &mut Choices<'_>) -> Step {
        let calls = [
            Call::Outcome("impression"),
            Call::Outcome("click"),
            Call::NamedOrder,
            Call::OrderWithCoupon,
            Call::OrderWithCoupon,
            Call::PlainOrder,
            Call::FullRefund,
            Call::Redemption,
            Call::Redemption,
            Call::CodeRefund,
        ];
        let customer = choices.pick::<&str>(&IDS);
        Step {
            call: *choices.pick(&calls),
            customer,
            offer: choices.pick::<&str>(&OFFERS),
            total: *choices.pick(&TOTALS),
        }
    }

    fn is_purchase(self) -> bool {
        matches!(self.call, Call::NamedOrder | Call::OrderWithCoupon | Call::PlainOrder)
    }

    /// Sends the call, and returns its answer.
    async fn send(self, shop: &Shop) -> Value {
        let Step { customer, offer, total, .. } = self;
        let order = total.to_string();
        let outcome = |name| json!({"customerId": customer, "offerId": offer, "outcome": name});
        let purchase = json!({"order_id": order, "total": total});
        let checkout = async |step: &str| {
            let body = json!({"customerId": customer, "code": offer, "cartId": order, "orderId": order});
            shop.node.call("POST", &format!("/api/v1/redemptions/{step}"), &body.to_string()).await.json()
        };

        match self.call {
            Call::Outcome(name) => shop.report("respond", outcome(name)).await,
            Call::NamedOrder => {
                shop.report("respond", with(outcome("conversion"), json!({"orderId": order, "conversionValue": total})))
                    .await
            }
            Call::OrderWithCoupon => track(shop, customer, with(purchase, json!({"coupon": offer}))).await,
            Call::PlainOrder => track(shop, customer, purchase).await,
            Call::FullRefund => {
                shop.report(
                    "events",
                    json!({"customerId": customer, "type": "refund", "orderId": order, "refundId": "r"}),
                )
                .await
            }
            // A refund without a redemption is refused, and so is a redemption after its refund.
            Call::Redemption => checkout("redeem").await,
            Call::CodeRefund => checkout("refund").await,
            Call::Merge => shop.post("profiles/ann/merge", json!({"from": "lead"})).await,
        }
    }
}

async fn open() -> Shop {
    let shop = Shop::open().await;
    let cap = |key, scope, returns| json!({"key": key, "scope": scope, "limit": 99, "countOn": "conversion", "returnOnRefund": returns});
    let counting = |event| json!({"key": event, "scope": "profile", "limit": 99, "countOn": event});
    let caps = [
        cap("standing", "profile", true),
        cap("all", "profile", false),
        cap("global", "global", false),
        counting("impression"),
        with(counting("redemption"), json!({"key": "returned", "returnOnRefund": true})),
        with(counting("redemption"), json!({"key": "kept", "returnOnRefund": false})),
        with(counting("conversion"), json!({"key": "ordered-today", "per": "day"})),
        with(
            counting("conversion"),
            json!({"key": "ordered-lately", "per": "day", "window": "rolling", "returnOnRefund": true}),
        ),
        with(counting("redemption"), json!({"key": "redeemed-today", "per": "day"})),
    ];
    let metrics = [
        json!({"name": "views", "outcomes": ["impression"]}),
        json!({"name": "redeemed", "outcomes": ["redemption"]}),
        json!({"name": "converted", "aggregation": "sum", "outcomes": ["conversion"], "groupBy": ["offer"]}),
        json!({"name": "spent", "aggregation": "sum", "outcomes": ["conversion"], "events": ["Order Completed"]}),
        json!({"name": "recent", "outcomes": ["conversion", "redemption"], "groupBy": ["offer"], "per": {"hours": 24}}),
    ];

    let offers = OFFERS.map(|id| json!({"id": id, "name": id, "status": "active", "caps": caps}));
    let pools = OFFERS.map(|id| json!({"name": id, "offerId": id, "kind": "shared", "code": id}));
    let profiles = IDS.map(|id| json!({"customerId": id}));
    shop.import(json!({"offers": offers, "code-pools": pools, "behavioral-metrics": metrics, "profiles": profiles}))
        .await;
    shop
}

async fn export(shop: &Shop) -> Vec<Value> {
    let mut lines = Vec::new();
    for profile in all_items(&shop.node, "profiles?history=true&").await {
        let own = json!({"customerId": profile["customerId"]});
        let lists =
            ["history", "emptyHistories", "movedOrders"].into_iter().filter_map(|list| profile[list].as_array());
        for line in lists.flatten() {
            lines.push(with(with(own.clone(), line.clone()), json!({"exportedBy": "another cluster"})));
        }
    }
    lines
}

/// Returns Ann's metrics, and the uses of her profile caps.
async fn counts(shop: &Shop) -> (Value, BTreeSet<String>) {
    let stored = shop.get("profiles/ann/export").await;

    // A rolling counter keeps its old uses until the next one comes.
    let start = jiff::Timestamp::from_millisecond(shop.node.clock.wall().0 - 86_400_000).unwrap();
    let is_running = |cap: &Value| cap["usedAt"][0].as_str().is_none_or(|at| start < at.parse().unwrap());
    let used = stored["caps"].as_array().unwrap().iter().filter(|cap| cap["used"] != 0 && is_running(cap));
    let caps = used.map(|cap| format!("{} {} {}", cap["offerId"], cap["key"], cap["used"]));
    (shop.get("profiles/ann").await["metrics"].clone(), caps.collect())
}

/// Returns the totals of the orders whose revenue is in the reports.
async fn earning_orders(shop: &Shop) -> BTreeSet<i64> {
    let revenue = shop.get("reports").await["items"][0]["revenue"].as_i64().unwrap_or(0);
    assert!(TOTALS.iter().all(|total| revenue / total % 10 <= 1), "an order counts twice in {revenue}");
    TOTALS.into_iter().filter(|total| revenue / total % 10 == 1).collect()
}

/// Runs the steps without a move, and with an export before the step at `cut`. Its import comes `delay` steps later.
async fn check(steps: &[Step], cut: usize, delay: usize) {
    let shops = [open().await, open().await, open().await];
    let [unmoved, old, new] = &shops;
    let pass_second = || shops.iter().for_each(|shop| shop.node.clock.advance(Duration::from_secs(1)));

    let mut history = Vec::new();
    for (place, step) in steps.iter().enumerate() {
        if place == cut {
            history = export(old).await;
        }
        if place == cut + delay {
            new.import(json!({"history": history})).await;
            let repeated = new.import(json!({"history": history})).await;
            assert_eq!(repeated["kinds"][0]["unchanged"], history.len());
        }
        pass_second();
        step.send(unmoved).await;
        step.send(if place < cut { old } else { new }).await;
    }

    let context = format!("{:#?}\nmove\n{:#?}", lines(&steps[..cut]), lines(&steps[cut..]));
    // A repeated import changes no count.
    new.import(json!({"history": history})).await;
    let earlier = BTreeSet::from_iter(steps[..cut].iter().filter(|step| step.is_purchase()).map(|step| step.total));
    let mut compared = [counts(new).await, counts(unmoved).await];

    // An exported order implies no further impression, even if it names a further offer.
    if steps[cut..].iter().any(|step| matches!(step.call, Call::NamedOrder) && earlier.contains(&step.total)) {
        for (metrics, caps) in &mut compared {
            metrics["views"].take();
            caps.retain(|cap| !cap.contains("impression"));
        }
    }
    assert_eq!(compared[0], compared[1], "{context}");

    let later = &earning_orders(unmoved).await - &earlier;
    assert_eq!(earning_orders(new).await, later, "{context}");

    // Only the new orders have conversions there, and each has a unit.
    let conversions = new.get("reports").await["items"][0]["conversions"].as_u64().unwrap_or(0);
    let mut units = 0;
    for offer in OFFERS {
        units += new.get(&format!("offers/{offer}/budget?consistency=linearizable")).await["spent"].as_u64().unwrap();
    }
    let new_orders = TOTALS.len() - earlier.len();
    assert!(
        units == conversions && conversions as usize <= new_orders * OFFERS.len(),
        "{units}, {conversions}: {context}"
    );

    for shop in &shops {
        shop.node.stop().await;
    }
}

fn lines(steps: &[Step]) -> Vec<String> {
    steps.iter().map(|Step { call, customer, offer, total }| format!("{customer} {call:?} {offer} {total}")).collect()
}

#[tokio::test(start_paused = true)]
async fn orders_count_the_same_wherever_a_move_interrupts_them() {
    for seed in 0..soak(12) {
        let bytes = Vec::from_iter((0..16).flat_map(|part| xxh3_64(format!("{seed} {part}").as_bytes()).to_le_bytes()));
        let mut choices = Choices::new(&bytes);
        let mut steps = Vec::from_iter((0..8).map(|_| Step::draw(&mut choices)));

        let merge = Step { call: Call::Merge, ..steps[0] };
        steps.insert(steps.len() - choices.below(4), merge);
        check(&steps, 2 + choices.below(5), 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_claims_implied_impressions_and_repeats_under_another_id_outlast_a_move() {
    let step = |customer, call| Step { call, customer, offer: "bike", total: 10 };
    let merge = step("ann", Call::Merge);

    check(&[step("lead", Call::Outcome("impression")), step("ann", Call::OrderWithCoupon), merge], 2, 0).await;
    let [click, view] = ["click", "impression"].map(|name| step("lead", Call::Outcome(name)));
    check(&[click, view, merge], 1, 0).await;
    check(&[click, step("ann", Call::NamedOrder), merge], 2, 0).await;
    check(&[step("lead", Call::Redemption), step("ann", Call::Redemption), merge], 1, 0).await;
    check(&[click, step("ann", Call::OrderWithCoupon), view, merge], 3, 0).await;
    check(&[step("ann", Call::Redemption), step("ann", Call::PlainOrder), merge], 1, 0).await;
    check(&[step("ann", Call::PlainOrder), step("ann", Call::Redemption), merge], 1, 0).await;
    check(&[step("ann", Call::NamedOrder), step("lead", Call::NamedOrder), merge], 1, 0).await;
    check(&[step("lead", Call::NamedOrder), step("ann", Call::NamedOrder), merge], 1, 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_redemption_or_refund_counts_in_reports_if_its_order_comes_before_the_import() {
    let step = |call| Step { call, customer: "ann", offer: "bike", total: 10 };
    check(&[step(Call::Redemption), step(Call::PlainOrder), step(Call::Merge)], 1, 1).await;
    check(&[step(Call::FullRefund), step(Call::NamedOrder), step(Call::Merge)], 1, 1).await;
}

#[tokio::test(start_paused = true)]
async fn an_impression_that_an_order_has_implied_is_no_contact_after_a_move_however_old_it_is() {
    for days in [1, 100] {
        let [old, new] = [open().await, open().await];
        for (call, total) in [(Call::NamedOrder, 1), (Call::OrderWithCoupon, 10)] {
            Step { call, customer: "ann", offer: "bike", total }.send(&old).await;
            old.node.clock.advance(Duration::from_secs(1));
        }
        for shop in [&old, &new] {
            shop.node.clock.advance(Duration::from_secs(days * 86_400));
        }

        // A write drops the outcomes that have aged.
        old.put("profiles/ann", json!({"segments": ["a"]})).await;
        new.import(json!({"history": export(&old).await})).await;
        assert_eq!(counts(&new).await, counts(&old).await, "after {days} days");
    }
}

#[tokio::test(start_paused = true)]
async fn the_refund_of_a_code_undoes_the_same_redemptions_wherever_a_move_interrupts_them() {
    let step = |customer, call| Step { call, customer, offer: "bike", total: 10 };
    let [of_ann, of_lead] = IDS.map(|id| step(id, Call::Redemption));
    let [refund, lead_refund] = IDS.map(|id| step(id, Call::CodeRefund));
    let merge = step("ann", Call::Merge);

    for steps in
        [[of_ann, of_lead, lead_refund, merge], [of_ann, refund, of_lead, merge], [of_ann, of_lead, merge, refund]]
    {
        for cut in 1..steps.len() {
            check(&steps, cut, 0).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_redemption_that_was_written_to_both_clusters_under_an_alias_counts_once() {
    let [old, new] = [open().await, open().await];
    let step = |call| Step { call, customer: "lead", offer: "bike", total: 10 };
    step(Call::Merge).send(&old).await;
    for shop in [&old, &new] {
        step(Call::Redemption).send(shop).await;
        shop.node.clock.advance(Duration::from_secs(1));
    }

    new.import(json!({"history": export(&old).await})).await;
    assert_eq!(counts(&new).await, counts(&old).await);
}

/// Returns a history line with a redemption for order 10.
fn redemption_line(customer: &str) -> Value {
    json!({"customerId": customer, "timestamp": "2026-05-30", "outcome": "redemption", "offerId": "bike", "orderId": "10"})
}

fn refund_line(customer: &str) -> Value {
    with(redemption_line(customer), json!({"timestamp": "2026-05-31", "refundId": "r", "value": -1}))
}

#[tokio::test(start_paused = true)]
async fn an_imported_refund_undoes_its_redemption_under_whichever_of_two_merged_ids_they_came() {
    let single = open().await;
    single.import(json!({"history": [redemption_line("ann"), refund_line("ann")]})).await;
    assert_eq!(redeemed(&single).await, 0);

    for (redeemers, refunded) in [(&IDS[..1], "lead"), (&IDS[1..], "ann"), (&IDS[..], "lead"), (&IDS[..], "ann")] {
        let shop = open().await;
        let lines = redeemers.iter().map(|id| redemption_line(id)).chain([refund_line(refunded)]);
        shop.import(json!({"history": Vec::from_iter(lines)})).await;

        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
        assert_eq!(counts(&shop).await, counts(&single).await, "redeemed by {redeemers:?}, refunded by {refunded}");
    }
}

/// Returns a shop in which Ann has an imported redemption for order 10, and a later live one from a merge.
async fn with_two_redemptions() -> Shop {
    let shop = open().await;
    shop.import(json!({"history": [redemption_line("ann")]})).await;
    for call in [Call::Redemption, Call::Merge] {
        shop.node.clock.advance(Duration::from_secs(1));
        Step { call, customer: "lead", offer: "bike", total: 10 }.send(&shop).await;
    }
    assert_eq!(redeemed(&shop).await, 2);
    shop
}

#[tokio::test(start_paused = true)]
async fn an_export_has_a_refunded_import_of_a_redemption_beside_a_merged_live_one() {
    let [old, new] = [with_two_redemptions().await, open().await];
    Step { call: Call::CodeRefund, customer: "ann", offer: "bike", total: 10 }.send(&old).await;
    let history = export(&old).await;
    let redemptions = history.iter().filter(|line| line["outcome"] == "redemption" && line["refundId"].is_null());
    assert_eq!(redemptions.count(), 2, "{history:#?}");

    new.node.clock.advance(Duration::from_secs(2));
    new.import(json!({"history": history})).await;
    assert_eq!(counts(&new).await, counts(&old).await);
}

async fn redeemed(shop: &Shop) -> Value {
    counts(shop).await.0["redeemed"].take()
}

#[tokio::test(start_paused = true)]
async fn an_imported_redemption_beside_a_merged_live_one_can_be_corrected_refunded_and_removed() {
    let shop = with_two_redemptions().await;
    let [redemption, refund] = [redemption_line("ann"), refund_line("ann")];
    let changed = |line: &Value, change| with(line.clone(), change);
    let changes = [
        (changed(&redemption, json!({"timestamp": "2026-05-29"})), 2),
        (refund.clone(), 1),
        (changed(&redemption, json!({"timestamp": "2026-05-28"})), 1),
        (changed(&refund, json!({"timestamp": "2026-05-30"})), 1),
        (changed(&refund, json!({"deleted": true})), 2),
        (changed(&redemption, json!({"deleted": true})), 1),
    ];

    for (line, expected) in changes {
        shop.import(json!({"history": [line]})).await;
        assert_eq!(redeemed(&shop).await, expected, "after {line}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_imported_refund_finds_its_redemption_in_any_order_of_merges() {
    for merged in [["lead", "cat"], ["cat", "lead"]] {
        let shop = open().await;
        shop.import(json!({"history": [redemption_line("ann"), refund_line("lead")]})).await;
        shop.node.clock.advance(Duration::from_secs(1));
        Step { call: Call::Redemption, customer: "cat", offer: "bike", total: 10 }.send(&shop).await;

        for from in merged {
            shop.post("profiles/ann/merge", json!({"from": from})).await;
        }
        assert_eq!(redeemed(&shop).await, 1, "merged {merged:?}");

        shop.import(json!({"history": [redemption_line("ann"), refund_line("lead")]})).await;
        assert_eq!(redeemed(&shop).await, 1, "imported again after {merged:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_refunds_of_two_redeemers_outlast_their_merge_and_a_repeated_import() {
    let [old, new] = [open().await, open().await];
    for customer in IDS {
        for call in [Call::Redemption, Call::CodeRefund] {
            Step { call, customer, offer: "bike", total: 10 }.send(&old).await;
            [&old, &new].iter().for_each(|shop| shop.node.clock.advance(Duration::from_secs(1)));
        }
    }

    let history = export(&old).await;
    new.import(json!({"history": history})).await;
    new.post("profiles/ann/merge", json!({"from": "lead"})).await;
    let repeated = new.import(json!({"history": history})).await;
    assert_eq!(repeated["kinds"][0]["unchanged"], history.len());
    assert_eq!(redeemed(&new).await, 0);
}

/// Runs the steps of a switch. Those before the `trial` export, and the one at `missed`, reach only the old cluster.
async fn check_trial(steps: &[Step], trial: usize, missed: Option<usize>, is_reversed: bool) {
    let [old, new] = [open().await, open().await];
    for (place, step) in steps.iter().enumerate() {
        if place == trial {
            new.import(json!({"history": export(&old).await})).await;
        }
        [&old, &new].iter().for_each(|shop| shop.node.clock.advance(Duration::from_secs(1)));
        step.send(&old).await;
        if place >= trial && missed != Some(place) {
            step.send(&new).await;
        }
    }

    let mut history = export(&old).await;
    history.sort_by_key(|line| (line["customerId"] == "ann") != is_reversed);
    for lines in history.chunk_by(|one, other| one["customerId"] == other["customerId"]) {
        new.import(json!({"history": lines})).await;
    }

    let context = format!("{:#?}, trial at {trial}, missed {missed:?}, reversed: {is_reversed}", lines(steps));
    assert_eq!(counts(&new).await, counts(&old).await, "{context}");
    for shop in [old, new] {
        shop.node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_final_export_gives_its_redemptions_to_a_cluster_that_has_had_a_trial_and_live_calls() {
    let step = |customer, call| Step { call, customer, offer: "bike", total: 10 };
    let [of_ann, of_lead] = IDS.map(|id| step(id, Call::Redemption));
    let [refund, lead_refund] = IDS.map(|id| step(id, Call::CodeRefund));
    let merge = step("ann", Call::Merge);

    let histories: [&[Step]; 5] = [
        &[of_lead, of_ann, merge],
        &[of_ann, refund, of_lead, merge],
        &[of_ann, of_lead, lead_refund, merge],
        &[of_lead, of_ann, merge, refund],
        &[merge, of_lead, refund],
    ];
    for steps in histories {
        for trial in 0..=steps.len() {
            for missed in (trial..steps.len()).map(Some).chain([None]) {
                check_trial(steps, trial, missed, trial % 2 == 0).await;
            }
            check_trial(steps, trial, None, trial % 2 == 1).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_imported_refund_undoes_a_live_redemption_in_the_profile_and_a_live_one_in_the_reports() {
    let shop = open().await;
    let step = |customer, call| Step { call, customer, offer: "bike", total: 10 };
    let counted = async || (redeemed(&shop).await, shop.get("reports").await["items"][0]["redemptions"].take());
    step("ann", Call::Merge).send(&shop).await;
    step("lead", Call::Redemption).send(&shop).await;

    shop.import(json!({"history": [redemption_line("ann")]})).await;
    assert_eq!(counted().await, (json!(1), json!(1)));
    shop.import(json!({"history": [refund_line("ann")]})).await;
    assert_eq!(counted().await, (json!(0), json!(1)));
    step("ann", Call::CodeRefund).send(&shop).await;
    assert_eq!(counted().await, (json!(0), json!(0)));
}

#[tokio::test(start_paused = true)]
async fn a_live_refund_stays_with_an_imported_redemption_that_is_corrected_under_a_merged_id() {
    let shop = open().await;
    shop.import(json!({"history": [redemption_line("lead")]})).await;
    for call in [Call::CodeRefund, Call::Merge] {
        Step { call, customer: "lead", offer: "bike", total: 10 }.send(&shop).await;
    }

    shop.import(json!({"history": [with(redemption_line("ann"), json!({"timestamp": "2026-05-29"}))]})).await;
    assert_eq!(redeemed(&shop).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_imported_redemption_is_the_same_as_an_earlier_live_one_under_another_id() {
    let step = |customer, call| Step { call, customer, offer: "bike", total: 10 };
    let old = open().await;
    step("lead", Call::Redemption).send(&old).await;
    step("ann", Call::Merge).send(&old).await;

    for history in [export(&old).await, vec![redemption_line("lead")]] {
        for customer in IDS {
            let new = open().await;
            step(customer, Call::Redemption).send(&new).await;
            new.node.clock.advance(Duration::from_secs(1));

            for _ in 0..2 {
                new.import(json!({"history": history})).await;
                step("ann", Call::Merge).send(&new).await;
                assert_eq!(counts(&new).await, counts(&old).await, "live under {customer}: {history:#?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_imported_refund_under_a_third_id_undoes_the_redemptions_of_all_merged_ids() {
    let shop = open().await;
    for customer in ["lead", "cat"] {
        Step { call: Call::Redemption, customer, offer: "bike", total: 10 }.send(&shop).await;
        shop.post("profiles/ann/merge", json!({"from": customer})).await;
    }
    assert_eq!(redeemed(&shop).await, 2);

    shop.import(json!({"history": [refund_line("ann")]})).await;
    assert_eq!(redeemed(&shop).await, 0);
}
