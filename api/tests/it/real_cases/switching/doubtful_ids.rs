//! Two records may be one, and the profile cannot count them as one (docs/adr/0084).
//!
//! Law: the call, import or merge that would bring them together is refused, unless its sender says that they are distinct.

use std::time::Duration;

use axum::http::Request;
use proffer_fuzz::soak_or;
use serde_json::{Value, json};

use super::aged_records::{HISTORY_DAYS, pass};
use super::record_ids::{PURCHASE, VIEW, counts, now, open};
use super::repeats::{DAY, open_site};
use super::{IDS, export};
use crate::real_cases::Shop;
use crate::real_cases::orders::send_order;
use crate::real_cases::refunds::with;

/// A way in which a tenant gets the purchase.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Route {
    Call,
    CallWithOrder,
    /// A tracking SDK's purchase without an `order_id`, whose order has the id of the message.
    Message,
    Line,
    LineWithOrder,
    /// The export of a tenant that has got the call. Each such export comes from a tenant of its own.
    Export,
}

const ROUTES: [Route; 6] =
    [Route::Call, Route::CallWithOrder, Route::Message, Route::Line, Route::LineWithOrder, Route::Export];

/// Sends a call that may be refused with the `status`. Returns true if it was accepted.
async fn attempt(shop: &Shop, path: &str, body: Value, status: u16) -> bool {
    let reply = shop.node.call("POST", &format!("/api/v1/{path}"), &body.to_string()).await;
    assert!(reply.status == 200 || reply.status == status, "{}", reply.json());
    reply.status == 200
}

async fn try_to_merge(shop: &Shop, fields: Value) -> bool {
    attempt(shop, "profiles/ann/merge", with(json!({"from": "lead"}), fields), 409).await
}

/// Lets all ids of the `shops` expire.
async fn age(shops: &[Shop]) {
    pass(shops, (HISTORY_DAYS + HISTORY_DAYS / 4) * DAY);
    for shop in shops {
        for customer in ["ann", "lead"] {
            shop.report("respond", VIEW.fields(customer)).await;
        }
    }
}

/// Returns the history of one customer, as the export of a tenant with this `name`.
async fn export_as(shop: &Shop, name: &str, customer: &str) -> Value {
    let own = export(shop).await.into_iter().filter(|line| line["customerId"] == customer);
    json!({"history": Vec::from_iter(own.map(|line| with(line, json!({"exportedBy": name}))))})
}

/// Sends the purchase from the given `time`. An export comes from the `exporter`. Returns true if it was accepted.
async fn deliver(shop: &Shop, (exporter, name): (&Shop, &str), (route, customer): (Route, &str), time: &str) -> bool {
    let order = match route {
        Route::CallWithOrder | Route::LineWithOrder => json!({"orderId": "7"}),
        Route::Message => json!({"orderId": "m1"}),
        Route::Call | Route::Line | Route::Export => json!({}),
    };

    let (path, body) = match route {
        Route::Call | Route::CallWithOrder | Route::Message => {
            let call = with(PURCHASE.fields(customer), json!({"idempotencyKey": "m1", "timestamp": time}));
            ("events", with(call, order))
        }
        Route::Line | Route::LineWithOrder => {
            ("import", json!({"history": [with(PURCHASE.line(customer, time), order)]}))
        }
        Route::Export => ("import", export_as(exporter, name, customer).await),
    };
    attempt(shop, path, body, 400).await
}

/// Sends the purchase by two routes, for one id or for two ids that are then merged. The ids expire between or after the two.
async fn check(routes: [Route; 2], second_id: &str, is_second_late: bool) {
    let shops = [open().await, open().await, open().await];
    let [shop, first_exporter, second_exporter] = &shops;
    let time = now(shop);
    PURCHASE.send(first_exporter, "ann").await;
    PURCHASE.send(second_exporter, second_id).await;

    assert!(deliver(shop, (first_exporter, "first"), (routes[0], "ann"), &time).await);
    if is_second_late {
        age(&shops).await;
    }
    deliver(shop, (second_exporter, "second"), (routes[1], second_id), &time).await;
    if !is_second_late {
        age(&shops).await;
    }

    try_to_merge(shop, json!({})).await;
    assert_eq!(counts(shop).await[2], 10, "{routes:?} {second_id}, late: {is_second_late}");
}

#[tokio::test(start_paused = true)]
async fn no_record_counts_twice_after_its_id_has_expired() {
    let pairs = ROUTES.into_iter().flat_map(|first| ROUTES.map(|second| [first, second]));

    // An idempotency key belongs to one id and one day, so two calls are two records.
    let is_call = |route: &Route| matches!(route, Route::Call | Route::CallWithOrder | Route::Message);
    let pairs = pairs.filter(|routes| !routes.iter().all(is_call));

    let ways = IDS.into_iter().flat_map(|second_id| [(second_id, false), (second_id, true)]);
    let cases = pairs.flat_map(|routes| ways.clone().map(move |way| (routes, way)));

    // A soak runs all cases.
    let step = if soak_or(1, 0) == 0 { 9 } else { 1 };
    for (routes, (second_id, is_second_late)) in cases.step_by(step) {
        check(routes, second_id, is_second_late).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_merge_shares_its_opt_outs_and_passes_if_its_records_are_distinct() {
    let shops = [open().await];
    let [shop] = &shops;
    PURCHASE.send(shop, "ann").await;
    shop.import(json!({"history": [with(PURCHASE.line("lead", &now(shop)), json!({"id": "other"}))]})).await;
    age(&shops).await;
    shop.import(json!({"opt-outs": [{"customerId": "lead"}]})).await;

    assert!(!try_to_merge(shop, json!({})).await);
    assert_eq!(shop.get("profiles/ann").await["optOuts"].as_array().map(Vec::len), Some(1));

    assert!(try_to_merge(shop, json!({"distinct": true})).await);
    assert_eq!(counts(shop).await, [2, 0, 20]);
}

#[tokio::test(start_paused = true)]
async fn old_ids_merge_if_their_records_have_come_by_one_route_or_at_different_times() {
    for is_imported in [[false, false], [true, true], [true, false]] {
        let shops = [open().await];
        let [shop] = &shops;
        for (customer, is_imported) in ["ann", "lead"].into_iter().zip(is_imported) {
            let line = with(PURCHASE.line(customer, "2026-05-01"), json!({"id": customer}));
            let order = json!({"orderId": (customer == "ann").then_some("7")});
            match is_imported {
                true => shop.import(json!({"history": [line]})).await,
                false => shop.report("events", with(PURCHASE.fields(customer), order)).await,
            };
        }

        age(&shops).await;
        assert!(try_to_merge(shop, json!({})).await, "{is_imported:?}");
        assert_eq!(counts(shop).await, [2, 0, 20]);
    }
}

#[tokio::test(start_paused = true)]
async fn two_ids_with_the_same_expired_line_stay_apart_after_a_move() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    old.import(json!({"history": IDS.map(|customer| PURCHASE.line(customer, "2026-05-01"))})).await;
    age(&shops).await;
    new.import(json!({"history": export(old).await})).await;

    for shop in &shops {
        assert!(!try_to_merge(shop, json!({})).await);
    }
}

#[tokio::test(start_paused = true)]
async fn ids_with_expired_lines_follow_a_merge_of_their_exporter() {
    for is_merged_here_too in [false, true] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        let lines = IDS.map(|customer| with(PURCHASE.line(customer, "2026-05-01"), json!({"id": customer})));
        old.import(json!({"history": lines})).await;
        age(&shops).await;
        new.import(json!({"history": export(old).await})).await;

        pass(&shops, DAY);
        for shop in &shops[..=usize::from(is_merged_here_too)] {
            assert!(try_to_merge(shop, json!({"distinct": true})).await);
        }
        new.import(json!({"history": export(old).await})).await;
        assert!(try_to_merge(new, json!({})).await);
        assert_eq!(counts(new).await[2], 20);
    }
}

#[tokio::test(start_paused = true)]
async fn an_outcome_from_the_time_of_an_expired_line_is_refused_and_a_later_one_counts() {
    let shop = open().await;
    shop.set_quotas(json!({"historySeconds": 60})).await;
    let time = now(&shop);
    shop.import(json!({"history": [VIEW.line("ann", &time)]})).await;
    shop.node.clock.advance(Duration::from_secs(90));

    let view = |key, time| with(VIEW.fields("ann"), json!({"idempotencyKey": key, "timestamp": time}));
    shop.post("respond", view("later", now(&shop))).await;
    let problem = shop.refused("POST", "respond", view("m2", time)).await;
    assert!(problem.contains("distinct"), "{problem}");
    assert_eq!(counts(&shop).await, [2, 0, 0]);
}

/// Sends the view and the purchase as calls without a `timestamp`. Returns whether each was accepted.
async fn send_undated(shop: &Shop) -> [bool; 2] {
    let view = with(VIEW.fields("ann"), json!({"idempotencyKey": "m2"}));
    let purchase = with(PURCHASE.fields("ann"), json!({"idempotencyKey": "m1"}));
    [attempt(shop, "respond", view, 400).await, attempt(shop, "events", purchase, 400).await]
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_time_is_refused_if_it_has_the_id_of_an_expired_line() {
    for route in [Route::Line, Route::Export] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        let file = json!({"history": [VIEW.line("ann", &now(old)), PURCHASE.line("ann", &now(old))]});
        old.import(file.clone()).await;
        new.import(if route == Route::Line { file } else { export_as(old, "old", "ann").await }).await;

        new.set_quotas(json!({"historySeconds": 60})).await;
        for seconds in [90, 3 * 86_400] {
            new.node.clock.advance(Duration::from_secs(seconds));
            assert_eq!(send_undated(new).await, [false, false], "{route:?} {seconds}");
            assert_eq!(counts(new).await, [1, 0, 10]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_ids_of_expired_lines_move_with_their_summaries() {
    for has_receipts in [true, false] {
        let shops = [open().await, open().await, open().await, open().await];
        let [old, new, third, called] = &shops;
        let purchase = with(PURCHASE.line("ann", "2020-05-01"), json!({"orderId": (!has_receipts).then_some("7")}));
        old.import(json!({"history": [VIEW.line("ann", "2020-05-01"), purchase]})).await;
        if !has_receipts {
            age(&shops[..1]).await;
            pass(&shops[1..], (HISTORY_DAYS + HISTORY_DAYS / 4) * DAY);
        }

        let history = export_as(old, "old", "ann").await;
        new.import(history.clone()).await;
        new.import(history.clone()).await;
        third.import(export_as(new, "new", "ann").await).await;
        for shop in [new, third] {
            // A purchase stays a record for as long as it has its receipt, so it can give way to its call.
            assert_eq!(send_undated(shop).await, [false, has_receipts]);
            assert_eq!(counts(shop).await, counts(old).await);
        }

        VIEW.send(called, "ann").await;
        assert!(called.refused("POST", "import", history).await.contains("distinct"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_summarized_id_is_free_once_a_later_export_lacks_it() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    let lines = ["removed", "kept"].map(|id| with(VIEW.line("ann", "2020-05-01"), json!({"id": id})));
    old.import(json!({"history": lines})).await;
    new.import(export_as(old, "old", "ann").await).await;

    pass(&shops, DAY);
    old.import(json!({"history": [with(lines[0].clone(), json!({"deleted": true}))]})).await;
    new.import(export_as(old, "old", "ann").await).await;

    let view = |key| with(VIEW.fields("ann"), json!({"idempotencyKey": key}));
    new.post("respond", view("removed")).await;
    new.refused("POST", "respond", view("kept")).await;
    assert_eq!(counts(new).await, [2, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_late_outcome_expires_with_its_timestamp() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    let time = now(old);
    pass(&shops, 10 * DAY);
    let call = with(VIEW.fields("ann"), json!({"idempotencyKey": "m2", "timestamp": time}));
    old.post("respond", call.clone()).await;

    pass(&shops, (HISTORY_DAYS + HISTORY_DAYS / 4) * DAY);
    old.report("respond", VIEW.fields("ann")).await;
    new.import(export_as(old, "old", "ann").await).await;
    assert!(!attempt(new, "respond", call, 400).await);
    for shop in &shops {
        assert!(!attempt(shop, "import", json!({"history": [VIEW.line("ann", &time)]}), 400).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_key_of_an_expired_exported_call_is_free_again_after_a_day() {
    let [old, new] = [open().await, open().await];
    VIEW.send(&old, "ann").await;
    PURCHASE.send(&old, "ann").await;
    new.import(export_as(&old, "old", "ann").await).await;
    new.set_quotas(json!({"historySeconds": 60})).await;

    new.node.clock.advance(Duration::from_secs(90));
    assert_eq!(send_undated(&new).await, [false, false]);

    new.node.clock.advance(2 * DAY);
    assert_eq!(send_undated(&new).await, [true, true]);
    assert_eq!(counts(&new).await, [2, 0, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_later_call_with_the_id_of_an_expired_line_comes_neither_by_a_merge_nor_in_an_export() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    new.import(json!({"history": [PURCHASE.line("ann", "2026-05-01")]})).await;
    age(&shops).await;

    PURCHASE.send(new, "lead").await;
    assert!(!try_to_merge(new, json!({})).await);

    PURCHASE.send(old, "ann").await;
    assert!(!deliver(new, (old, "old"), (Route::Export, "ann"), "").await);
    assert_eq!(counts(new).await[2], 10);
}

#[tokio::test(start_paused = true)]
async fn a_distinct_line_lets_the_call_of_another_order_pass_after_its_expiry_too() {
    let shops = [open().await];
    let [shop] = &shops;
    let line = with(PURCHASE.line("ann", "2026-05-01"), json!({"orderId": "7", "distinct": true}));
    shop.import(json!({"history": [line]})).await;
    age(&shops).await;

    shop.post("events", with(PURCHASE.fields("ann"), json!({"idempotencyKey": "m1", "orderId": "8"}))).await;
    assert_eq!(counts(shop).await[2], 20);
}

/// Moves Ann to a new tenant, with so many more lines that it cannot keep the details that would undo them. Returns the export.
async fn move_into_a_small_quota(old: &Shop, new: &Shop) -> Value {
    let view = |number| json!({"customerId": "ann", "offerId": "kit", "outcome": "impression", "idempotencyKey": format!("n{number}")});
    for number in 0..200 {
        old.post("respond", view(number)).await;
    }

    let history = export_as(old, "old", "ann").await;
    new.set_quotas(json!({"factBytes": 20_000})).await;
    new.import(history.clone()).await;
    history
}

#[tokio::test(start_paused = true)]
async fn no_copy_of_a_line_counts_after_its_details_were_dropped_for_lack_of_room() {
    for route in [Route::Line, Route::Call] {
        let shops = [open().await, open().await, open().await];
        let [old, new, third] = &shops;
        let time = if route == Route::Line { "2026-05-20".to_owned() } else { now(old) };
        deliver(old, (old, ""), (route, "ann"), &time).await;
        move_into_a_small_quota(old, new).await;
        third.import(export_as(new, "new", "ann").await).await;

        PURCHASE.send(new, "lead").await;
        assert!(!try_to_merge(new, json!({})).await, "{route:?}");
        assert!(!deliver(new, (old, ""), (Route::CallWithOrder, "ann"), &now(new)).await, "{route:?}");

        for shop in [new, third] {
            deliver(shop, (old, ""), (Route::Call, "ann"), &now(shop)).await;
            assert_eq!(counts(shop).await[2], 10, "{route:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_profile_without_the_details_of_its_lines_takes_their_repeats_and_an_opt_out() {
    let [old, new] = [open().await, open().await];
    let line = |order| with(PURCHASE.line("ann", "2026-05-20"), json!({"orderId": order}));
    old.import(json!({"history": [line("7"), line("8")]})).await;
    let opt_out = json!({"customerId": "ann", "offerId": "bike", "outcome": "opt_out", "idempotencyKey": "m3"});
    old.post("respond", opt_out.clone()).await;

    let history = move_into_a_small_quota(&old, &new).await;
    new.import(history).await;
    new.post("respond", opt_out).await;
    assert_eq!(counts(&new).await, counts(&old).await);
    assert_eq!(new.get("profiles/ann").await["optOuts"].as_array().map(Vec::len), Some(1));
}

#[tokio::test(start_paused = true)]
async fn the_id_of_a_line_outlasts_its_details_and_its_record() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    old.import(json!({"history": [VIEW.line("ann", "2026-05-20"), PURCHASE.line("ann", "2026-05-20")]})).await;
    move_into_a_small_quota(old, new).await;
    assert_eq!(send_undated(new).await, [false, false]);

    age(&shops).await;
    assert_eq!(send_undated(new).await, [false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_metric_that_an_outranked_line_has_filled_stays_filled_without_the_details_of_that_line() {
    let [old, new] = [open().await, open().await];
    PURCHASE.send(&old, "ann").await;
    PURCHASE.send(&new, "ann").await;
    new.import(json!({"behavioral-metrics": [{"name": "purchases", "events": ["Order Completed"]}]})).await;
    move_into_a_small_quota(&old, &new).await;

    new.set_quotas(json!({"factBytes": 100_000})).await;
    new.import(json!({"history": [PURCHASE.line("ann", &now(&new))]})).await;
    assert_eq!(new.get("profiles/ann").await["metrics"]["purchases"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_line_and_its_id_expire_together_even_if_the_quota_changes() {
    for days in [[7, HISTORY_DAYS], [HISTORY_DAYS, 7]] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        let time = now(old);
        let file = json!({"history": [PURCHASE.line("ann", &time)]});
        for days in days {
            old.set_quotas(json!({"historySeconds": days * 86_400})).await;
            old.import(file.clone()).await;
        }

        pass(&shops, 8 * DAY);
        old.import(json!({"history": [VIEW.line("ann", &now(old))]})).await;
        deliver(old, (old, ""), (Route::Call, "ann"), &time).await;
        new.import(export_as(old, "old", "ann").await).await;
        attempt(new, "import", file, 400).await;
        for shop in &shops {
            assert_eq!(counts(shop).await, [1, 0, 10], "{days:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_exported_call_is_refused_after_its_line_has_expired_even_without_its_exporter() {
    let shops = [open().await, open().await];
    let [old, new] = &shops;
    new.set_quotas(json!({"historySeconds": 7 * 86_400})).await;
    PURCHASE.send(old, "ann").await;
    new.import(json!({"history": [PURCHASE.line("ann", &now(old))]})).await;
    pass(&shops, 8 * DAY);
    VIEW.send(new, "ann").await;

    let mut history = export_as(old, "old", "ann").await;
    let line = history["history"][0].as_object_mut().unwrap();
    line.retain(|field, _| !field.starts_with("export"));
    assert!(new.refused("POST", "import", history).await.contains("distinct"));
}

/// Sends Ann's purchase from a page. Returns true if it was accepted.
async fn buy_on_page(shop: &Shop, token: &Value, properties: &Value) -> bool {
    let message = json!({"type": "track", "event": "Order Completed", "userId": token, "messageId": "m1"});
    let body = json!({"writeKey": "web", "batch": [with(message, json!({"properties": properties}))]});
    let request = Request::post("/v1/batch").header("Origin", "https://shop.example");
    shop.node.send(request.body(body.to_string().into()).unwrap()).await.json()["rejected"] == json!([])
}

#[tokio::test(start_paused = true)]
async fn a_page_that_has_the_id_of_a_line_is_refused_until_the_line_says_what_it_is() {
    let cases = [("fromPage", 12), ("distinct", 22)].into_iter().flat_map(|flag| [(flag, false), (flag, true)]);
    for ((flag, spent), is_line_first) in cases {
        let shop = open().await;
        let token = open_site(&shop).await;
        let line = PURCHASE.line("ann", "2026-06-01");
        let properties = json!({"total": 12, "order_id": "7"});
        if is_line_first {
            shop.import(json!({"history": [line]})).await;
        }

        assert_eq!(buy_on_page(&shop, &token, &properties).await, !is_line_first);
        assert_eq!(attempt(&shop, "import", json!({"history": [line]}), 400).await, is_line_first);
        assert_eq!(counts(&shop).await, [0, 0, if is_line_first { 10 } else { 12 }]);

        shop.import(json!({"history": [with(line, json!({flag: true}))]})).await;
        assert!(buy_on_page(&shop, &token, &properties).await);
        assert_eq!(counts(&shop).await, [0, 0, spent], "{flag} {is_line_first}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_is_refused_if_its_call_has_another_order_or_none() {
    for (order, has_expired) in [(Some("8"), false), (None, false), (None, true)] {
        let shops = [open().await];
        let [shop] = &shops;
        let time = now(shop);
        shop.import(json!({"history": [json!({"customerId": "ann", "offerId": "bike", "outcome": "impression", "timestamp": time})]}))
            .await;
        send_order(shop, "ann", "m1", json!({"order_id": order, "total": 10, "products": [{"sku": "bike"}]})).await;
        if has_expired {
            age(&shops).await;
        }

        let conversion =
            json!({"customerId": "ann", "offerId": "bike", "outcome": "conversion", "id": "m1", "timestamp": time});
        for line in [conversion, PURCHASE.line("ann", &time)] {
            let history = json!({"history": [with(line, json!({"orderId": "7"}))]});
            assert!(shop.refused("POST", "import", history).await.contains("distinct"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_lowers_no_line_through_an_export() {
    for is_line_first in [false, true] {
        let [old, new] = [open().await, open().await];
        assert!(buy_on_page(&old, &open_site(&old).await, &json!({"total": 4})).await);

        let mut files = [export(&old).await, vec![PURCHASE.line("ann", "2026-06-01")]];
        files.rotate_left(usize::from(is_line_first));
        new.import(json!({"history": files[0]})).await;
        assert!(new.refused("POST", "import", json!({"history": files[1]})).await.contains("page"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_never_stands_for_a_server_in_a_profile_without_the_details_of_its_lines() {
    let [old, new] = [open().await, open().await];
    old.import(json!({"history": [with(PURCHASE.line("ann", &now(&old)), json!({"fromPage": true}))]})).await;
    move_into_a_small_quota(&old, &new).await;

    let call = with(PURCHASE.fields("ann"), json!({"idempotencyKey": "m1"}));
    assert!(new.refused("POST", "events", call).await.contains("another key"));
}

#[tokio::test(start_paused = true)]
async fn each_of_two_exporters_can_repeat_its_summaries() {
    let shops = [open().await, open().await, open().await];
    let [new, exporters @ ..] = &shops;
    for exporter in exporters {
        PURCHASE.send(exporter, "ann").await;
        pass(&shops, 9 * DAY);
    }
    age(&shops).await;

    for (exporter, name) in exporters.iter().zip(["first", "second"]).cycle().take(4) {
        pass(&shops, DAY);
        new.import(export_as(exporter, name, "ann").await).await;
    }
    assert_eq!(counts(new).await[2], 20);
}

#[tokio::test(start_paused = true)]
async fn the_line_of_a_conversion_that_has_waited_needs_its_order_here_and_after_a_move() {
    for is_seen_before_the_move in [false, true] {
        let shops = [open().await, open().await];
        let [old, new] = &shops;
        for shop in &shops {
            shop.import(json!({"behavioral-metrics": [{"name": "converted", "outcomes": ["conversion"]}]})).await;
        }

        let time = now(old);
        let view = json!({"history": [VIEW.line("ann", "2026-05-31")]});
        send_order(old, "ann", "m1", json!({"order_id": "7", "total": 10, "products": [{"sku": "bike"}]})).await;
        if is_seen_before_the_move {
            old.import(view.clone()).await;
        }
        new.import(json!({"history": export(old).await})).await;

        let line =
            json!({"customerId": "ann", "offerId": "bike", "outcome": "conversion", "id": "m1", "timestamp": time});
        for shop in &shops {
            attempt(shop, "import", json!({"history": [line]}), 400).await;
            shop.import(view.clone()).await;
            shop.import(json!({"history": [with(line.clone(), json!({"orderId": "7"}))]})).await;
            assert_eq!(shop.get("profiles/ann").await["metrics"]["converted"], 1, "{is_seen_before_the_move}");
        }
    }
}
