//! One record arrives as a live call, as a line with the call's key as its `id`, and in exports (docs/adr/0084).
//!
//! Law: whatever the order of calls, imports and merges, each id counts once. The reference is the set of the ids that were sent.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_cluster::ports::clock::Clock;
use proffer_fuzz::{Choices, soak_or};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::aged_records::{HISTORY_DAYS, pass};
use super::repeats::DAY;
use super::{IDS, export};
use crate::real_cases::Shop;
use crate::real_cases::orders::send_order;
use crate::real_cases::refunds::with;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    View,
    Click,
    Purchase,
    /// A purchase that comes as a message of a tracking SDK.
    Message,
}

const KINDS: [Kind; 4] = [Kind::View, Kind::Click, Kind::Purchase, Kind::Message];

/// A record without an order. Its number gives it an id, and a digit of its own in the sum of the purchases.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    number: u32,
    kind: Kind,
}

impl Record {
    fn id(self) -> String {
        format!("m{}", self.number)
    }

    fn value(self) -> i64 {
        10_i64.pow(self.number)
    }

    pub(super) fn fields(self, customer: &str) -> Value {
        match self.kind {
            Kind::View => json!({"customerId": customer, "offerId": "bike", "outcome": "impression"}),
            Kind::Click => json!({"customerId": customer, "offerId": "kit", "outcome": "click"}),
            Kind::Purchase | Kind::Message => {
                json!({"customerId": customer, "type": "Order Completed", "value": self.value()})
            }
        }
    }

    pub(super) fn line(self, customer: &str, time: &str) -> Value {
        with(self.fields(customer), json!({"id": self.id(), "timestamp": time}))
    }

    pub(super) async fn send(self, shop: &Shop, customer: &str) {
        let body = with(self.fields(customer), json!({"idempotencyKey": self.id()}));
        match self.kind {
            Kind::View | Kind::Click => shop.post("respond", body).await,
            Kind::Purchase => shop.post("events", body).await,
            Kind::Message => send_order(shop, customer, &self.id(), json!({"total": self.value()})).await,
        };
    }
}

pub(super) const PURCHASE: Record = Record { number: 1, kind: Kind::Purchase };
pub(super) const VIEW: Record = Record { number: 2, kind: Kind::View };

pub(super) async fn open() -> Shop {
    let shop = Shop::open().await;
    let offer = |id, event| json!({"id": id, "name": id, "status": "active", "caps": [{"scope": "profile", "limit": 99, "countOn": event}]});
    let metrics = [
        json!({"name": "clicks", "outcomes": ["click"]}),
        json!({"name": "spent", "aggregation": "sum", "events": ["Order Completed"]}),
    ];
    let offers = [offer("bike", "impression"), offer("kit", "click")];
    let profiles = IDS.map(|id| json!({"customerId": id}));
    shop.import(json!({"offers": offers, "behavioral-metrics": metrics, "profiles": profiles})).await;
    shop
}

pub(super) fn now(shop: &Shop) -> String {
    jiff::Timestamp::from_millisecond(shop.node.clock.wall().0).unwrap().to_string()
}

/// Returns Ann's views of the bike, her clicks, and the sum of her purchases.
pub(super) async fn counts(shop: &Shop) -> [i64; 3] {
    let stored = shop.get("profiles/ann/export").await;
    let used = |offer| {
        let cap = stored["caps"].as_array().unwrap().iter().find(|cap| cap["offerId"] == offer);
        cap.map_or(0, |cap| cap["used"].as_i64().unwrap())
    };

    let metrics = &shop.get("profiles/ann").await["metrics"];
    assert_eq!(metrics["clicks"].as_i64().unwrap_or(0), used("kit"));
    [used("bike"), used("kit"), metrics["spent"].as_i64().unwrap_or(0)]
}

fn expected(records: &[Record], sent: &BTreeSet<u32>) -> [i64; 3] {
    let of = |kinds: &'static [Kind]| {
        records.iter().filter(move |record| sent.contains(&record.number) && kinds.contains(&record.kind))
    };
    let spent = of(&[Kind::Purchase, Kind::Message]).map(|record| record.value()).sum();
    [of(&[Kind::View]).count() as i64, of(&[Kind::Click]).count() as i64, spent]
}

async fn merge(shop: &Shop) {
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
}

/// Sends records to an old and a new tenant in random ways, and moves the old one's history to the new one at times.
async fn check(choices: &mut Choices<'_>) {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    let start = now(old);
    let records = Vec::from_iter((0..4).map(|number| Record { number, kind: *choices.pick(&KINDS) }));

    let mut sent = [BTreeSet::new(), BTreeSet::new()];
    let mut called = BTreeSet::new();
    let mut steps = Vec::new();
    for _ in 0..12 {
        let record = *choices.pick(&records);
        let customer = *choices.pick(&IDS);
        let targets: &[usize] = choices.pick(&[&[0][..], &[1], &[0, 1]]);
        let step = *choices.pick(&["call", "call", "line", "line", "export", "merge", "wait"]);
        steps.push((step, record, customer, targets));

        pass(&shops, Duration::from_secs(1));
        match step {
            "call" if called.insert(record.number) => {
                for &target in targets {
                    record.send(&shops[target], customer).await;
                    sent[target].insert(record.number);
                }
            }
            "line" => {
                for &target in targets {
                    shops[target].import(json!({"history": [record.line(customer, &start)]})).await;
                    sent[target].insert(record.number);
                }
            }
            "export" => {
                new.import(json!({"history": export(old).await})).await;
                sent[1] = &sent[0] | &sent[1];
            }
            "merge" => merge(&shops[targets[0]]).await,
            _ => pass(&shops, 2 * DAY),
        }
    }

    for (shop, sent) in shops.iter().zip(&sent) {
        merge(shop).await;
        assert_eq!(counts(shop).await, expected(&records, sent), "{steps:?}");
    }

    pass(&shops, Duration::from_secs(1));
    new.import(json!({"history": export(old).await})).await;
    assert_eq!(counts(new).await, expected(&records, &(&sent[0] | &sent[1])), "after the last export: {steps:?}");
}

#[tokio::test(start_paused = true)]
async fn each_id_counts_once_however_its_record_arrives() {
    for seed in 0..soak_or(60, 8) {
        let bytes = Vec::from_iter((0..128_u32).map(|place| xxh3_64(format!("{seed} {place}").as_bytes()) as u8));
        check(&mut Choices::new(&bytes)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_outranks_the_line_with_its_key_in_either_order() {
    for (is_line_first, order) in [(false, None), (true, None), (false, Some("7")), (true, Some("7"))] {
        let shop = open().await;
        let line = with(PURCHASE.line("ann", "2026-06-01"), json!({"value": 12}));
        if is_line_first {
            shop.import(json!({"history": [line]})).await;
        }
        shop.post("events", with(PURCHASE.fields("ann"), json!({"orderId": order, "idempotencyKey": "m1"}))).await;

        for line in
            [line.clone(), with(line.clone(), json!({"value": 13})), with(line.clone(), json!({"deleted": true}))]
        {
            shop.import(json!({"history": [line]})).await;
            assert_eq!(counts(&shop).await, [0, 0, 10]);
        }

        // The key moves with an export.
        let other = open().await;
        other.import(json!({"history": export(&shop).await})).await;
        other.import(json!({"history": [line]})).await;
        assert_eq!(counts(&other).await, [0, 0, 10]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_imported_order_never_gives_way_to_a_copy_without_its_order() {
    let shop = open().await;
    let history = |customer| json!({"history": [with(PURCHASE.line(customer, "2026-06-01"), json!({"orderId": "7"}))]});
    let call = |customer| with(PURCHASE.fields(customer), json!({"idempotencyKey": "m1"}));
    shop.import(history("ann")).await;
    shop.post("events", call("lead")).await;

    assert!(shop.refused("POST", "events", call("ann")).await.contains("orderId"));
    assert!(shop.refused("POST", "import", history("lead")).await.contains("orderId"));
    let merge = shop.node.call("POST", "/api/v1/profiles/ann/merge", r#"{"from": "lead"}"#).await;
    assert_eq!(merge.status, 409, "{}", merge.json());

    // A message without an `order_id` reports an order under its own id.
    Record { kind: Kind::Message, ..PURCHASE }.send(&shop, "bob").await;
    assert!(shop.refused("POST", "import", history("bob")).await.contains("orderId"));
    assert_eq!(counts(&shop).await, [0, 0, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_line_counts_again_once_the_copy_that_has_outranked_it_is_removed() {
    let [old, new] = [open().await, open().await];
    PURCHASE.send(&old, "ann").await;
    let exported = export(&old).await;
    let removal = Vec::from_iter(exported.iter().map(|line| with(line.clone(), json!({"deleted": true}))));
    let file = vec![PURCHASE.line("ann", "2026-06-01")];

    for (history, spent) in [(&file, 10), (&exported, 10), (&removal, 0), (&file, 10)] {
        new.import(json!({"history": history})).await;
        assert_eq!(counts(&new).await, [0, 0, spent]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_gets_the_cap_unit_of_its_line_and_counts_in_reports() {
    let shop = open().await;
    shop.import(json!({"offers": [{"id": "bike", "name": "bike", "status": "active", "caps": [{"scope": "profile", "limit": 1}]}]}))
        .await;
    shop.import(json!({"history": [VIEW.line("ann", &now(&shop))]})).await;

    let answer = shop.post("respond", with(VIEW.fields("ann"), json!({"idempotencyKey": "m2"}))).await;
    assert_eq!(answer["overCap"], false);
    assert_eq!(counts(&shop).await, [1, 0, 0]);
    assert_eq!(shop.get("reports").await["items"][0]["impressions"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_used_again_after_its_expiry_names_another_record_in_an_export() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    for shop in [old, old, new] {
        PURCHASE.send(shop, "ann").await;
        pass(&shops, 7 * DAY);
    }

    new.import(json!({"history": export(old).await})).await;
    assert_eq!(counts(new).await, [0, 0, 30]);
}

#[tokio::test(start_paused = true)]
async fn a_file_corrects_and_removes_its_records_after_a_move_but_no_live_call() {
    for (is_live, has_file) in [(false, false), (false, true), (true, true)] {
        let [old, new] = [open().await, open().await];
        let line = PURCHASE.line("ann", "2026-05-01");
        old.import(json!({"history": [line]})).await;
        if is_live {
            PURCHASE.send(&old, "ann").await;
        }
        if has_file {
            new.import(json!({"history": [line]})).await;
        }
        new.import(json!({"history": export(&old).await})).await;

        for (change, spent) in [(json!({"value": 20}), 20), (json!({"value": 20}), 20), (json!({"deleted": true}), 0)] {
            new.import(json!({"history": [with(line.clone(), change)]})).await;
            assert_eq!(counts(&new).await, [0, 0, if is_live { 10 } else { spent }]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_corrects_and_removes_its_orders_after_a_move() {
    for has_file in [false, true] {
        let [old, new] = [open().await, open().await];
        let line = with(PURCHASE.line("ann", "2026-05-01"), json!({"orderId": "7"}));
        old.import(json!({"history": [line]})).await;
        if has_file {
            new.import(json!({"history": [line]})).await;
        }

        for (change, spent) in [(json!({}), 10), (json!({"value": 4}), 4), (json!({"deleted": true}), 0)] {
            pass(std::slice::from_ref(&old), Duration::from_secs(1));
            new.import(json!({"history": export(&old).await})).await;
            new.import(json!({"history": [with(line.clone(), change)]})).await;
            assert_eq!(counts(&new).await, [0, 0, spent]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_counts_once_even_if_its_call_and_its_line_differ_in_their_refund_id() {
    let refund = |id| with(PURCHASE.fields("ann"), json!({"orderId": "7", "value": -3, "refundId": id}));
    // A tracking SDK's refund has its `messageId` as the default.
    let refund_ids = [(Some("r"), None), (None, Some("r")), (Some("m2"), Some("r"))];
    for ((of_call, of_line), is_line_first) in refund_ids.into_iter().flat_map(|ids| [(ids, false), (ids, true)]) {
        let [old, new] = [open().await, open().await];
        let file = json!({"history": [with(refund(of_line), json!({"id": "m2", "timestamp": now(&old)}))]});
        old.report("events", with(PURCHASE.fields("ann"), json!({"orderId": "7"}))).await;
        if is_line_first {
            for shop in [&old, &new] {
                shop.import(file.clone()).await;
            }
        }

        old.post("events", with(refund(of_call), json!({"idempotencyKey": "m2"}))).await;
        new.import(json!({"history": export(&old).await})).await;
        for shop in [&old, &new] {
            shop.import(file.clone()).await;
            assert_eq!(counts(shop).await, [0, 0, 7], "{of_call:?} {is_line_first}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_fills_only_the_metrics_that_its_call_has_not_met() {
    for customer in IDS {
        let shop = open().await;
        let ticket = json!({"customerId": customer, "type": "ticket"});
        shop.post("events", with(ticket.clone(), json!({"idempotencyKey": "m0"}))).await;
        PURCHASE.send(&shop, customer).await;

        let later =
            json!([{"name": "tickets", "events": ["ticket"]}, {"name": "bought", "events": ["Order Completed"]}]);
        shop.import(json!({"behavioral-metrics": later})).await;
        let time = now(&shop);
        let lines = [with(ticket, json!({"id": "m0", "timestamp": time})), PURCHASE.line("ann", &time)];
        shop.import(json!({"history": lines})).await;
        merge(&shop).await;
        shop.import(json!({"history": lines})).await;

        let other = open().await;
        other.import(json!({"behavioral-metrics": later})).await;
        other.import(json!({"history": export(&shop).await})).await;
        other.import(json!({"history": lines})).await;
        for shop in [&shop, &other] {
            let metrics = &shop.get("profiles/ann").await["metrics"];
            assert_eq!(["tickets", "bought", "spent"].map(|name| metrics[name].as_i64()), [1, 1, 10].map(Some));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lines_and_summaries_are_refused_if_they_may_repeat_a_call_that_has_aged() {
    let shops = [open().await, open().await, open().await];
    let [old, new, empty] = &shops;
    let line = PURCHASE.line("ann", &now(old));
    for shop in [old, new] {
        PURCHASE.send(shop, "ann").await;
    }
    new.import(json!({"history": [line]})).await;
    pass(&shops, (HISTORY_DAYS + HISTORY_DAYS / 4) * DAY);
    for shop in [old, new] {
        VIEW.send(shop, "ann").await;
    }

    let history = export(old).await;
    let problem = new.refused("POST", "import", json!({"history": history})).await;
    assert!(problem.contains("expiredIds"), "{problem}");
    new.import(json!({"history": [line]})).await;
    assert_eq!(counts(new).await, [1, 0, 10]);

    empty.import(json!({"history": history})).await;
    let earlier = Record { number: 0, ..PURCHASE }.line("ann", "2026-05-01");
    let distinct = |line: &Value| with(line.clone(), json!({"distinct": true}));
    for shop in [old, empty] {
        let problem = shop.refused("POST", "import", json!({"history": [line]})).await;
        assert!(problem.contains("distinct"), "{problem}");
        shop.import(json!({"history": [earlier, with(distinct(&line), json!({"id": "other", "value": 100}))]})).await;
        assert_eq!(counts(shop).await, [1, 0, 111]);
    }

    new.import(json!({"history": Vec::from_iter(history.iter().map(distinct))})).await;
    assert_eq!(counts(new).await, [1, 0, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_merge_is_refused_if_the_import_of_a_line_would_have_been_after_it() {
    let shop = open().await;
    let line = PURCHASE.line("lead", &now(&shop));
    PURCHASE.send(&shop, "ann").await;
    shop.node.clock.advance((HISTORY_DAYS + HISTORY_DAYS / 4) * DAY);
    VIEW.send(&shop, "ann").await;
    shop.import(json!({"history": [line]})).await;

    let refused = shop.node.call("POST", "/api/v1/profiles/ann/merge", r#"{"from": "lead"}"#).await;
    assert_eq!(refused.status, 409, "{}", refused.json());
    shop.import(json!({"history": [with(line, json!({"deleted": true}))]})).await;
    merge(&shop).await;
    assert_eq!(counts(&shop).await, [1, 0, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_both_tenants_have_imported_counts_once_after_it_has_aged() {
    let shops = [open().await, open().await, open().await];
    let [old, early, late] = &shops;
    let file = json!({"history": [PURCHASE.line("ann", &now(old))]});
    for shop in &shops {
        shop.import(file.clone()).await;
    }
    pass(&shops, 100 * DAY);
    early.import(json!({"history": export(old).await})).await;

    // The receipt of the file has aged, and that of the export has not.
    pass(&shops, (HISTORY_DAYS - 40) * DAY);
    for shop in &shops {
        VIEW.send(shop, "ann").await;
    }
    early.import(file).await;
    assert_eq!(counts(early).await, [1, 0, 10]);

    assert!(late.refused("POST", "import", json!({"history": export(old).await})).await.contains("expiredIds"));
}

#[tokio::test(start_paused = true)]
async fn a_click_that_two_tenants_have_got_implies_one_impression() {
    for is_export_first in [false, true] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        let click = json!({"customerId": "ann", "offerId": "bike", "outcome": "click", "idempotencyKey": "m1"});
        old.post("respond", click.clone()).await;
        if is_export_first {
            new.import(json!({"history": export(old).await})).await;
        }
        new.post("respond", click).await;

        for days in [0, 200] {
            pass(&shops, days * DAY + Duration::from_secs(1));
            new.import(json!({"history": export(old).await})).await;
            assert_eq!(new.get("profiles/ann/export").await["exposures"].as_array().unwrap().len(), 1);
        }
    }
}
