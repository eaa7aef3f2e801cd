//! Orders and refunds count the same in any order of arrival, after a merge, and after a move (docs/adr/0079).

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::refunds::{event, outcome, with};
use super::{NOTHING, Shop, names};
use crate::node::{in_batches, key_of};

/// Opens a shop whose offer has these caps, with the metrics `spent` and `most`.
async fn shop(caps: Value) -> Shop {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"caps": caps})).await;
    for (name, aggregation) in [("spent", "sum"), ("most", "max")] {
        let metric = json!({"name": name, "aggregation": aggregation, "outcomes": ["conversion"], "events": ["buy"]});
        shop.post("behavioral-metrics", metric).await;
    }
    shop
}

fn cap(scope: &str, limit: u32) -> Value {
    json!({"scope": scope, "limit": limit, "countOn": "conversion", "enforcement": "strict"})
}

fn line(order: impl Into<Value>, value: i32) -> Value {
    json!({"customerId": "ann", "timestamp": "2026-05-01", "outcome": "conversion", "offerId": "A",
        "orderId": order.into(), "value": value})
}

async fn metrics(shop: &Shop) -> Value {
    shop.get("profiles/ann").await["metrics"].clone()
}

async fn units(shop: &Shop) -> Value {
    shop.get("offers/a/budget?consistency=linearizable").await["spent"].clone()
}

/// Returns the offer's conversions, refunds and revenue.
async fn sums(shop: &Shop) -> [Value; 3] {
    let report = shop.get("reports?groupBy=offer").await;
    ["conversions", "refunds", "revenue"].map(|name| report["items"][0][name].clone())
}

async fn import(shop: &Shop, lines: &[Value]) {
    for some in lines.chunks(500) {
        shop.import(json!({"history": some})).await;
    }
}

/// Returns Ann's history, as `proffer export profiles --history` writes it in another cluster.
pub(super) async fn export(shop: &Shop) -> Vec<Value> {
    let mut page = shop.get("profiles?history=true").await;
    while page["items"][0].is_null() {
        page = shop.get(&format!("profiles?history=true&cursor={}", page["nextCursor"].as_str().unwrap())).await;
    }

    let numbered = page["items"][0]["history"].as_array().unwrap().iter().zip(1_u32..);
    let more = |number| json!({"customerId": "ann", "occurrence": number, "exportedBy": "another cluster"});
    numbered.map(|(line, number)| with(line.clone(), more(number))).collect()
}

async fn assert_full(shop: &Shop, path: &str, body: Value) {
    let reply = shop.node.call("POST", &format!("/api/v1/{path}"), &body.to_string()).await;
    assert!(reply.status == 409 && reply.json().to_string().contains("factBytes"), "{path}: {}", reply.json());
}

/// Sends Order Completed for the order `1` as a server with Segment's SDK does, and returns the answer.
pub(super) async fn complete_order(shop: &Shop, customer: &str, properties: Value) -> Value {
    send_order(shop, customer, customer, with(json!({"order_id": "1"}), properties)).await
}

/// Like [`complete_order`], for any order and under a fresh `messageId`.
pub(super) async fn track(shop: &Shop, customer: &str, properties: Value) -> Value {
    send_order(shop, customer, &shop.fresh_key(), properties).await
}

pub(super) async fn send_order(shop: &Shop, customer: &str, id: &str, properties: Value) -> Value {
    let message = json!({"type": "track", "event": "Order Completed", "userId": customer, "messageId": id, "properties": properties});
    let credentials = STANDARD.encode(format!("{}:", key_of(Role::Channel)));
    let request = Request::post("/v1/batch").header("Authorization", format!("Basic {credentials}"));

    let reply = shop.node.send(request.body(Body::from(json!({"batch": [message]}).to_string())).unwrap()).await;
    assert_eq!(reply.json()["rejected"], json!([]));
    reply.json()
}

#[tokio::test(start_paused = true)]
async fn nine_hundred_orders_that_are_reported_twice_count_once() {
    let shop = shop(json!([])).await;
    for _ in 0..2 {
        in_batches((0..900).map(|order| shop.report("respond", outcome(&order.to_string(), 10)))).await;
        assert_eq!(sums(&shop).await, [900, 0, 9_000]);
    }

    shop.report("events", event("0", -10)).await;
    assert_eq!(metrics(&shop).await["spent"], 8_990);
}

#[tokio::test(start_paused = true)]
async fn a_sum_of_41_000_survives_a_move_with_and_without_order_ids() {
    for has_ids in [true, false] {
        let old = shop(json!([])).await;
        let numbered = |number: u32| with(line(has_ids.then(|| number.to_string()), 10), json!({"occurrence": number}));
        import(&old, &(1..=4_100).map(numbered).collect::<Vec<_>>()).await;

        let new = shop(json!([])).await;
        import(&new, &export(&old).await).await;
        assert_eq!(metrics(&new).await, json!({"spent": 41_000, "most": 10}), "{has_ids}");
    }
}

#[tokio::test(start_paused = true)]
async fn each_of_4_100_hourly_records_keeps_its_time_and_value_for_exports_and_later_caps() {
    let start: jiff::Timestamp = "2026-06-01T12:00:00Z".parse().unwrap();
    let hour = |number: i32| start - jiff::SignedDuration::from_hours(number.into());
    let time_and_value = |line: &Value| (line["timestamp"].as_str().unwrap()[..19].to_owned(), line["value"].clone());

    for outcome in ["conversion", "impression"] {
        let shop = shop(json!([])).await;
        let record = |number| {
            json!({"customerId": "ann", "offerId": "A", "outcome": outcome, "timestamp": hour(number).to_string(),
                "value": (outcome == "conversion").then_some(number)})
        };
        let lines: Vec<Value> = (1..=4_100).rev().map(record).collect();
        import(&shop, &lines).await;
        assert!(export(&shop).await.iter().map(time_and_value).eq(lines.iter().map(time_and_value)), "{outcome}");

        for (limit, offers) in [(23, 0), (24, 1)] {
            let cap = json!({"scope": "profile", "limit": limit, "per": {"hours": 24}, "countOn": outcome});
            shop.put("offers/a", json!({"caps": [cap]})).await;
            assert_eq!(names(&shop.simulate("ann").await).len(), offers, "{outcome} {limit}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_profile_with_megabytes_of_history_can_be_merged() {
    let shop = shop(json!([])).await;
    let has_text = json!({"conditions": [{"field": "properties.text", "operator": "neq", "value": ""}]});
    shop.post("behavioral-metrics", json!({"name": "visits", "events": ["visit"], "filters": has_text})).await;

    let large = with(visit(json!({"text": "x".repeat(8_000)})), json!({"customerId": "lead"}));
    in_batches((0..250).map(|_| shop.report("events", large.clone()))).await;
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
    assert_eq!(metrics(&shop).await["visits"], 250);
}

#[tokio::test(start_paused = true)]
async fn a_profile_above_a_lowered_quota_takes_only_repeats_refunds_opt_outs_and_its_erasure() {
    let shop = shop(json!([cap("profile", 9)])).await;
    shop.report("respond", outcome("1", 80)).await;
    shop.set_quotas(json!({"factBytes": 1})).await;

    assert_full(&shop, "respond", with(outcome("2", 10), json!({"idempotencyKey": "new"}))).await;
    assert_full(&shop, "recommend", json!({"customerId": "ann"})).await;
    assert_full(&shop, "import", json!({"history": [line("3", 10)]})).await;

    shop.report("respond", outcome("1", 80)).await;
    shop.report("respond", outcome("1", -30)).await;
    assert_eq!(sums(&shop).await, [1, 1, 50]);

    import(&shop, &[with(line("1", -5), json!({"refundId": "r"}))]).await;
    assert_eq!(metrics(&shop).await["spent"], 45);

    shop.report("respond", json!({"customerId": "ann", "offerId": "A", "outcome": "opt_out"})).await;
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);
    assert_eq!(shop.node.call("DELETE", "/api/v1/profiles/ann", "").await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn a_move_keeps_refunds_events_properties_and_exchange_rates() {
    let old = shop(json!([])).await;
    let new = shop(json!([])).await;
    for (shop, rate) in [(&old, 0.01), (&new, 0.02)] {
        let items = json!({"name": "items", "aggregation": "sum", "events": ["buy"], "field": "properties.items"});
        shop.post("behavioral-metrics", items).await;
        shop.put("settings", json!({"reportingCurrency": "EUR", "exchangeRates": {"JPY": rate}})).await;
    }

    for value in [100, -60] {
        old.report("respond", outcome("1", value)).await;
        old.report("events", event("1", value)).await;
    }
    old.report("events", with(event("2", 5_000), json!({"currency": "JPY", "properties": {"items": 3}}))).await;
    old.report("events", event("canceled", 500)).await;
    old.report("events", json!({"customerId": "ann", "type": "refund", "orderId": "canceled", "refundId": "all"}))
        .await;

    let mut lines = export(&old).await;
    for _ in 0..2 {
        import(&new, &lines).await;
        lines.reverse();
    }

    for shop in [&old, &new] {
        assert_eq!(metrics(shop).await, json!({"spent": 90, "most": 50, "items": 3}));
        shop.report("events", event("2", -2_000)).await;
        assert_eq!(metrics(shop).await, json!({"spent": 70, "most": 40, "items": 3}));
    }
}

#[tokio::test(start_paused = true)]
async fn two_orders_from_one_proposition_both_survive_a_move() {
    let old = shop(json!([cap("profile", 2)])).await;
    let named = json!({"recommendationId": old.recommend("ann").await["recommendationId"]});
    for order in ["1", "2"] {
        old.report("respond", with(outcome(order, 50), named.clone())).await;
    }

    let new = shop(json!([cap("profile", 2)])).await;
    import(&new, &export(&old).await).await;
    assert_eq!(metrics(&new).await["spent"], 100);
    assert_eq!(names(&new.simulate("ann").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_refund_that_overtakes_its_order_waits_for_it() {
    for (refund, left, taken) in [(-30, 50, 1), (-80, 0, 0)] {
        let shop = shop(json!([cap("global", 100)])).await;
        shop.report("events", event("1", refund)).await;
        assert_eq!(metrics(&shop).await["spent"], 0);

        shop.report("respond", outcome("1", 80)).await;
        assert_eq!(metrics(&shop).await["spent"], left);
        assert_eq!(sums(&shop).await, [1, 1, left]);
        assert_eq!(units(&shop).await, taken);
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_keeps_one_order_and_each_of_its_refunds_once() {
    let shop = shop(json!([cap("global", 100)])).await;
    for (customer, refund) in [("ann", -30), ("lead", -20)] {
        for (value, id) in [(100, None), (refund, Some(customer)), (-5, Some("both"))] {
            shop.report("respond", with(outcome("1", value), json!({"customerId": customer, "refundId": id}))).await;
        }
    }

    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
    assert_eq!(metrics(&shop).await, json!({"spent": 45, "most": 45}));
    assert_eq!(sums(&shop).await, [1, 3, 45]);
    assert_eq!(units(&shop).await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_imported_order_and_its_live_report_use_a_cap_once_and_a_refund_frees_it() {
    let shop = shop(json!([cap("profile", 2), cap("global", 100)])).await;
    import(&shop, &[line("1", 80)]).await;
    shop.report("respond", outcome("1", 70)).await;
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);

    import(&shop, &[line("2", 20)]).await;
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);

    shop.report("events", event("2", -20)).await;
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);
    assert_eq!(metrics(&shop).await["spent"], 70);
    assert_eq!(sums(&shop).await, [1, 0, 70]);
    assert_eq!(units(&shop).await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_import_corrects_an_order_and_refuses_lines_that_disagree() {
    let shop = shop(json!([])).await;
    import(&shop, &[line("1", 8_000), line("2", 20)]).await;
    import(&shop, &[line("1", 80)]).await;

    let problem = shop.refused("POST", "import", json!({"history": [line("3", 5), line("3", 195)]})).await;
    assert!(problem.contains("differs from line 1"), "{problem}");
    assert_eq!(metrics(&shop).await, json!({"spent": 100, "most": 80}));
}

#[tokio::test(start_paused = true)]
async fn an_order_counts_in_both_arms_although_only_the_treated_have_the_coupon() {
    let shop = Shop::open().await;
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "shared", "code": "SPRING"})).await;
    shop.flow(json!([]), json!({"experiment": {"enabled": true, "key": "test", "holdoutPercent": 50}})).await;

    let mut customers = [0, 0];
    let quotas = [57, 63];
    for number in 0..200 {
        let customer = format!("c{number}");
        let arm = usize::from(names(&shop.simulate(&customer).await).is_empty());
        if customers[arm] == quotas[arm] {
            continue;
        }

        let is_held_out = names(&shop.recommend(&customer).await).is_empty();
        customers[usize::from(is_held_out)] += 1;
        if customers[usize::from(is_held_out)] % 3 == 0 {
            let order = if is_held_out { json!({"total": 100}) } else { json!({"total": 80, "coupon": "SPRING"}) };
            complete_order(&shop, &customer, order).await;
        }
    }

    for query in ["outcome=conversion", "offerId=a"] {
        let results = shop.get(&format!("experiments/test/results?{query}")).await;
        for (arm, buyers, total) in [("treatment", 19, 80), ("control", 21, 100)] {
            let arm = &results["arms"][arm];
            assert_eq!([&arm["converted"], &arm["revenue"]], [buyers, buyers * total], "{query}");
        }

        let cents = |number: &Value| number.as_f64().map(|number| (number * 100.0).round() as i64);
        let difference = &results["incrementalRevenuePerCustomer"]["value"];
        let verdict = [&results["test"]["p"], &results["sequential"]["p"], difference];
        assert_eq!(verdict.map(cents), [100, 100, -667].map(Some), "{results}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_converts_the_offer_whose_code_it_has_redeemed() {
    let shop = Shop::open().await;
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "shared", "code": "SPRING"})).await;
    shop.post("redemptions/redeem", json!({"customerId": "ann", "code": "SPRING", "cartId": "1", "orderId": "1"}))
        .await;

    complete_order(&shop, "ann", json!({"total": 80})).await;
    assert_eq!(sums(&shop).await, [1, 0, 80]);
}

#[tokio::test(start_paused = true)]
async fn a_shipping_event_does_not_lower_an_imported_total() {
    let shop = shop(json!([])).await;
    import(&shop, &[line("1", 80)]).await;
    shop.report("events", with(event("1", 5), json!({"type": "shipped"}))).await;
    assert_eq!(metrics(&shop).await["spent"], 80);

    shop.report("events", event("1", -30)).await;
    assert_eq!(metrics(&shop).await["spent"], 50);
}

fn visit(properties: Value) -> Value {
    json!({"customerId": "ann", "type": "visit", "value": 5, "properties": properties})
}

#[tokio::test(start_paused = true)]
async fn the_metrics_of_events_survive_two_moves() {
    let mut lines = Vec::new();
    for moves in 0..3 {
        let shop = Shop::open().await;
        let by_page = json!({"name": "pages", "events": ["visit"], "groupBy": ["properties.page"]});
        let today = json!({"name": "today", "aggregation": "sum", "events": ["visit"], "per": "day"});
        shop.import(json!({"behavioral-metrics": [by_page, today]})).await;

        if moves == 0 {
            let yesterday = with(visit(json!({"page": "home"})), json!({"timestamp": "2026-05-31T09:00:00Z"}));
            for event in [visit(json!({"page": "home", "secret": 1})), visit(json!({"page": "cart"})), yesterday] {
                shop.report("events", event).await;
            }
            shop.report("events", visit(json!({"page": "cart"}))).await;
        }
        for _ in 0..2 {
            import(&shop, &lines).await;
        }

        let numbers = metrics(&shop).await;
        assert_eq!(numbers["today"], 15, "after {moves} moves");
        assert_eq!(numbers["pages"], json!([{"property": "cart", "value": 2}, {"property": "home", "value": 2}]));

        let stored = shop.get("profiles/ann/export").await["events"].clone();
        assert!(stored.as_array().unwrap().len() == 4 && !stored.to_string().contains("secret"), "{stored}");
        lines = export(&shop).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_profile_that_is_full_of_events_refuses_more_until_they_leave_their_window() {
    let shop = shop(json!([])).await;
    let has_text = json!({"conditions": [{"field": "properties.text", "operator": "neq", "value": ""}]});
    shop.post("behavioral-metrics", json!({"name": "visits", "events": ["visit"], "per": "day", "filters": has_text}))
        .await;

    let large = visit(json!({"text": "x".repeat(8_000)}));
    shop.set_quotas(json!({"factBytes": 88_000})).await;
    in_batches((0..5).map(|_| shop.report("events", large.clone()))).await;
    assert_full(&shop, "events", with(large.clone(), json!({"idempotencyKey": "last"}))).await;
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);

    shop.set_quotas(json!({"factBytes": 44_000})).await;
    assert_full(&shop, "recommend", json!({"customerId": "ann"})).await;

    shop.report("respond", outcome("1", 80)).await;
    assert_eq!(metrics(&shop).await, json!({"visits": 5, "spent": 80, "most": 80}));

    // By now, the day of the events has ended in every time zone.
    shop.travel_to("2026-06-02T14:00:00Z");
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);
    shop.report("events", large).await;
    assert_eq!(shop.get("profiles/ann/export").await["events"].as_array().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_refund_lowers_a_maximum_to_a_value_without_an_order_or_to_an_expired_order() {
    let shop = shop(json!([])).await;
    shop.report("events", json!({"customerId": "ann", "type": "buy", "value": 30})).await;
    for (order, value, most) in [("1", 100, 100), ("1", -100, 30), ("2", 50, 50)] {
        shop.report("respond", outcome(order, value)).await;
        assert_eq!(metrics(&shop).await["most"], most);
    }

    shop.travel_to("2027-08-01T00:00:00Z");
    for (order, value, most) in [("3", 90, 90), ("3", -20, 70), ("3", -70, 50)] {
        shop.report("respond", outcome(order, value)).await;
        assert_eq!(metrics(&shop).await["most"], most);
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_takes_the_currency_of_its_decision_or_else_the_report_has_a_note() {
    let converting = json!({"reportingCurrency": "EUR", "exchangeRates": {"JPY": 0.005}});
    for (settings, revenue, note) in [(json!({}), 8_050, "without converting"), (converting, 90, "counts as EUR")] {
        let shop = shop(json!([])).await;
        shop.put("settings", settings).await;

        for (currency, value) in [("EUR", 50), ("JPY", 8_000)] {
            assert_eq!(shop.get("reports").await["notes"], json!([]));
            let decision = shop.post("recommend", json!({"customerId": "ann", "currency": currency})).await;
            let named = json!({"recommendationId": decision["recommendationId"]});
            shop.report("respond", with(outcome(currency, value), named)).await;
        }

        let report = shop.get("reports").await;
        assert_eq!(report["items"][0]["revenue"], revenue);
        assert!(report["notes"][0].as_str().unwrap().contains(note), "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_is_refused_if_the_currency_of_its_decision_has_no_rate() {
    let shop = shop(json!([])).await;
    shop.put("settings", json!({"reportingCurrency": "EUR"})).await;
    let decision = shop.post("recommend", json!({"customerId": "ann", "currency": "CHF"})).await;

    let named = json!({"recommendationId": decision["recommendationId"], "idempotencyKey": "1"});
    let refusal = shop.refused("POST", "respond", with(outcome("1", 20), named.clone())).await;
    assert!(refusal.contains("the decision's currency CHF"), "{refusal}");

    shop.post("respond", with(with(outcome("1", 20), named), json!({"currency": "EUR"}))).await;
    assert_eq!(sums(&shop).await, [1, 0, 20]);
}

#[tokio::test(start_paused = true)]
async fn a_cap_that_is_added_later_counts_no_withheld_outcome() {
    for (withheld, offers) in [(true, 1), (false, 0)] {
        let shop = shop(json!([])).await;
        import(&shop, &[with(line("1", 80), json!({"withheld": withheld}))]).await;
        shop.put("offers/a", json!({"caps": [cap("profile", 1)]})).await;
        assert_eq!(names(&shop.simulate("ann").await).len(), offers);
    }
}

async fn shop_with_dollars(rate: f64) -> Shop {
    let shop = shop(json!([])).await;
    shop.put("settings", json!({"reportingCurrency": "EUR", "exchangeRates": {"USD": rate}})).await;
    shop
}

#[tokio::test(start_paused = true)]
async fn a_refund_in_the_wrong_currency_can_be_sent_again_and_cannot_be_imported() {
    let shop = shop_with_dollars(0.5).await;
    let refund = |currency: &str, id: &str| json!({"currency": currency, "refundId": id});
    for id in ["r", "never corrected"] {
        shop.report("events", with(event("1", -30), refund("EUR", id))).await;
    }
    shop.report("respond", with(outcome("1", 100), json!({"currency": "USD"}))).await;

    let answer = shop.report("events", with(event("1", -60), refund("USD", "r"))).await;
    assert_ne!(answer["repeat"], true);
    assert_eq!(metrics(&shop).await["spent"], 20);

    let file = json!({"history": [with(line("1", -20), refund("EUR", "s"))]});
    let reply = shop.node.call("POST", "/api/v1/import", &file.to_string()).await;
    assert!(reply.status.is_client_error() && reply.json().to_string().contains("must be USD"), "{}", reply.json());

    let new = shop_with_dollars(0.5).await;
    import(&new, &export(&shop).await).await;
    assert_eq!(metrics(&new).await["spent"], 20);
}

#[tokio::test(start_paused = true)]
async fn a_repeat_of_a_moved_order_keeps_its_exchange_rate() {
    let order = with(outcome("1", 100), json!({"currency": "USD"}));
    let old = shop_with_dollars(0.5).await;
    old.report("respond", order.clone()).await;

    for rate in [0.1, 0.9] {
        let new = shop_with_dollars(rate).await;
        import(&new, &export(&old).await).await;
        new.report("respond", order.clone()).await;
        assert_eq!(metrics(&new).await["spent"], 50, "{rate}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_without_an_id_counts_once_as_an_outcome_and_as_a_refund_event() {
    for (is_event_first, of_event, expected) in [(true, -30, 70), (false, -30, 70), (false, -20, 50)] {
        let shop = shop(json!([])).await;
        shop.post("behavioral-metrics", json!({"name": "refunds", "events": ["refund"]})).await;
        shop.report("respond", outcome("1", 100)).await;
        shop.report("events", event("1", 100)).await;

        let mut refunds =
            [("respond", outcome("1", -30)), ("events", with(event("1", of_event), json!({"type": "refund"})))];
        refunds.rotate_left(usize::from(is_event_first));
        for (route, refund) in refunds {
            shop.report(route, refund).await;
        }

        assert_eq!(metrics(&shop).await, json!({"most": expected, "refunds": 1, "spent": expected}));
        assert_eq!(shop.get("reports").await["items"][0]["revenue"], expected);
    }
}
