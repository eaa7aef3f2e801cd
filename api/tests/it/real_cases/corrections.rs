//! An imported fact can be corrected or removed, and a later export replaces an earlier one (docs/adr/0079).

use std::time::Duration;

use axum::http::Request;
use serde_json::{Value, json};

use super::orders::{complete_order, export};
use super::refunds::{outcome, with};
use super::{NOTHING, Shop, names};
use crate::ledger::all_items;

/// Opens a shop whose offer closes for a week after one impression, click or conversion.
async fn shop() -> Shop {
    let shop = Shop::open().await;
    let outcomes = ["impression", "click", "conversion"];
    let caps =
        outcomes.map(|on| json!({"key": on, "scope": "profile", "limit": 1, "per": {"hours": 168}, "countOn": on}));
    shop.put("offers/a", json!({"caps": caps})).await;

    let metric =
        |name, aggregation| json!({"name": name, "aggregation": aggregation, "outcomes": outcomes, "events": ["buy"]});
    let metrics = [metric("times", "count"), metric("spent", "sum"), metric("most", "max")];
    shop.import(json!({"behavioral-metrics": metrics, "profiles": [{"customerId": "ann", "segments": []}]})).await;
    shop
}

fn line(more: Value) -> Value {
    with(json!({"customerId": "ann", "timestamp": "2026-05-31T09:00:00Z", "offerId": "A", "value": 80}), more)
}

fn deleted(line: &Value) -> Value {
    with(line.clone(), json!({"deleted": true}))
}

/// Returns a line of each kind with each of these identities.
fn lines(identities: &[Value]) -> Vec<Value> {
    let kinds = [json!({"outcome": "impression"}), json!({"outcome": "conversion"}), json!({"type": "buy"})];
    identities.iter().flat_map(|id| kinds.clone().map(|kind| line(with(kind, id.clone())))).collect()
}

/// Imports a line, and returns true if it has changed the profile.
async fn changes(shop: &Shop, line: &Value) -> bool {
    shop.import(json!({"history": [line]})).await["kinds"][0]["unchanged"] == 0
}

/// Returns Ann's metrics, the numbers of her stored facts, and her offers.
async fn state(shop: &Shop) -> Value {
    let stored = shop.get("profiles/ann/export").await;
    let counts = ["exposures", "outcomes", "events", "orders"].map(|list| stored[list].as_array().unwrap().len());
    json!([shop.get("profiles/ann").await["metrics"], counts, names(&shop.simulate("ann").await)])
}

#[tokio::test(start_paused = true)]
async fn a_removed_line_of_any_kind_leaves_no_count() {
    let shop = shop().await;
    let policy =
        json!({"name": "Once", "ruleType": "customer_total_cap", "config": {"maxTotal": 1, "periodType": "alltime"}});
    shop.post("contact-policies", policy).await;
    changes(&shop, &line(json!({"type": "buy", "value": 5}))).await;
    let before = state(&shop).await;

    for line in lines(&[json!({}), json!({"id": "1"}), json!({"orderId": "1"}), json!({"timestamp": "2020-01-01"})]) {
        for _ in 0..2 {
            assert!(changes(&shop, &line).await, "{line}");
            assert_ne!(state(&shop).await, before, "{line}");

            assert!(changes(&shop, &deleted(&line)).await, "{line}");
            assert!(!changes(&shop, &deleted(&line)).await, "{line}");
            assert_eq!(state(&shop).await, before, "{line}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrected_line_counts_as_if_it_had_come_first() {
    let shop = shop().await;
    for wrong in lines(&[json!({"id": "1"}), json!({"orderId": "1"})]) {
        let withheld = (wrong["outcome"] == "conversion").then(|| json!({"withheld": true}));
        for change in [json!({"timestamp": "2026-04-01"}), json!({"value": 8})].into_iter().chain(withheld) {
            let right = with(wrong.clone(), change);
            changes(&shop, &right).await;
            let expected = state(&shop).await;

            assert!(changes(&shop, &wrong).await && changes(&shop, &right).await, "{right}");
            assert_eq!(state(&shop).await, expected, "{right}");
            changes(&shop, &deleted(&right)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_keeps_the_other_facts_of_its_order() {
    let shop = shop().await;
    let order = line(json!({"outcome": "conversion", "orderId": "1"}));
    let refund = with(order.clone(), json!({"refundId": "r", "value": -80}));
    changes(&shop, &order).await;
    let ordered = state(&shop).await;

    assert!(changes(&shop, &refund).await && changes(&shop, &deleted(&refund)).await);
    assert_eq!(state(&shop).await, ordered);

    let cap =
        json!({"key": "conversion", "scope": "profile", "limit": 1, "per": {"hours": 168}, "countOn": "conversion"});
    shop.put("offers/a", json!({"caps": [cap]})).await;
    shop.report("respond", outcome("1", 70)).await;
    changes(&shop, &deleted(&order)).await;

    // The week of the live report ends later than that of the line.
    shop.travel_to("2026-06-08T00:00:00Z");
    assert_eq!(state(&shop).await[0]["spent"], 70);
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_change_that_cannot_be_made_is_refused() {
    let shop = shop().await;
    let seen = line(json!({"outcome": "impression", "id": "1"}));
    let others = [with(seen.clone(), json!({"channel": "web"})), deleted(&seen)];
    for other in &others {
        let problem = shop.refused("POST", "import", json!({"history": [seen, other]})).await;
        assert!(problem.contains("differs from line 1"), "{problem}");
    }

    changes(&shop, &seen).await;
    shop.travel_to("2028-01-01T00:00:00Z");
    assert!(!changes(&shop, &seen).await);
    for other in &others {
        let problem = shop.refused("POST", "import", json!({"history": [other]})).await;
        assert!(problem.contains("historySeconds"), "{problem}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_import_stores_what_a_new_metric_needs_of_an_event() {
    let shop = Shop::open().await;
    let visit = line(json!({"type": "visit", "properties": {"page": "home"}}));
    for more in
        [json!({"name": "recent", "per": {"hours": 48}}), json!({"name": "pages", "groupBy": ["properties.page"]})]
    {
        shop.post("behavioral-metrics", with(json!({"events": ["visit"]}), more)).await;
        changes(&shop, &visit).await;
    }

    shop.travel_to("2026-07-01T00:00:00Z");
    shop.recommend("ann").await;
    let lines = export(&shop).await;
    assert_eq!(Vec::from_iter(lines.iter().map(|line| &line["properties"])), [&visit["properties"]]);
}

#[tokio::test(start_paused = true)]
async fn a_later_export_replaces_an_earlier_one() {
    let old = shop().await;
    let new = shop().await;
    let report =
        async |name| old.report("respond", json!({"customerId": "ann", "offerId": "A", "outcome": name})).await;
    report("click").await;
    old.report("events", json!({"customerId": "ann", "type": "buy", "orderId": "1", "value": 5})).await;
    let first = export(&old).await;

    // The reported impression takes the place of the one that the click has implied.
    old.travel_to("2026-06-01T13:00:00Z");
    new.travel_to("2026-06-01T14:00:00Z");
    report("impression").await;
    let second = export(&old).await;
    let is_recent = |line: &&Value| line["timestamp"].as_str() > Some("2026-06-01T12:30");
    let recent =
        second.iter().filter(is_recent).map(|line| with(line.clone(), json!({"exportedAt": "2026-06-01T13:30:00Z"})));

    new.import(json!({"history": first})).await;
    for lines in [&second, &first, &recent.collect(), &second] {
        new.import(json!({"history": lines})).await;
        assert_eq!(state(&new).await, state(&old).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_with_an_id_counts_once_after_a_merge() {
    let shop = shop().await;
    let before = state(&shop).await;
    for (number, line) in lines(&[json!({"id": "1"})]).iter().enumerate() {
        changes(&shop, line).await;
        let once = state(&shop).await;

        let lead = format!("lead{number}");
        changes(&shop, &with(line.clone(), json!({"customerId": lead}))).await;
        shop.post("profiles/ann/merge", json!({"from": lead})).await;
        assert_eq!(state(&shop).await, once, "{line}");

        changes(&shop, &deleted(line)).await;
        assert_eq!(state(&shop).await, before, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn fatigue_returns_when_the_outcome_that_ended_it_is_removed() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"fatigue": {"halfLifeHours": 100, "strength": 2}})).await;
    for (day, outcome) in [(27, "impression"), (28, "click"), (29, "impression")] {
        changes(&shop, &line(json!({"outcome": outcome, "timestamp": format!("2026-05-{day}")}))).await;
    }
    let score = async || shop.simulate("ann").await["decisions"][0]["score"].as_f64().unwrap();
    let tired = score().await;

    for line in [json!({"outcome": "click"}), json!({"outcome": "conversion", "orderId": "1"})].map(line) {
        changes(&shop, &line).await;
        assert!(score().await > 1.1 * tired);

        changes(&shop, &deleted(&line)).await;
        assert!((score().await / tired - 1.0).abs() < 0.001);
    }
}

#[tokio::test(start_paused = true)]
async fn an_export_of_one_kind_keeps_the_other_kinds() {
    let old = shop().await;
    let new = shop().await;
    old.import(json!({"history": lines(&[json!({})])})).await;
    let all = export(&old).await;
    new.import(json!({"history": all})).await;
    let before = state(&new).await;

    for line in all {
        changes(&new, &with(line, json!({"exportedAt": "2026-06-01T13:30:00Z"}))).await;
        assert_eq!(state(&new).await, before);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mention_converts_only_while_an_impression_supports_it() {
    let shop = shop().await;
    let sum = async |name| shop.get("reports").await["items"][0][name].as_i64().unwrap_or(0);
    let sums = async || [sum("conversions").await, sum("revenue").await];
    let [first, second] = ["1", "2"].map(|id| line(json!({"outcome": "impression", "id": id})));
    complete_order(&shop, "ann", json!({"total": 80, "products": [{"sku": "A"}]})).await;
    let before = state(&shop).await;

    for line in [&first, &second, &deleted(&first)] {
        changes(&shop, line).await;
        assert_eq!(sums().await, [1, 80]);
    }
    changes(&shop, &deleted(&second)).await;
    assert_eq!(sums().await, [0, 0]);
    assert_eq!(state(&shop).await, before);

    // A live view that arrives late supports the order for good.
    changes(&shop, &first).await;
    shop.travel_to("2026-06-01T12:05:00Z");
    let view =
        json!({"customerId": "ann", "offerId": "A", "outcome": "impression", "timestamp": "2026-06-01T11:59:00Z"});
    shop.report("respond", view).await;
    changes(&shop, &deleted(&first)).await;
    assert_eq!(sums().await, [1, 80]);
}

#[tokio::test(start_paused = true)]
async fn a_mention_that_two_ids_share_keeps_the_better_support() {
    for (importer, viewer) in [("ann", "lead"), ("lead", "ann")] {
        let shop = shop().await;
        let seen = line(json!({"customerId": importer, "outcome": "impression", "id": "1"}));
        changes(&shop, &seen).await;
        for customer in [importer, viewer] {
            complete_order(&shop, customer, json!({"total": 80, "products": [{"sku": "A"}]})).await;
        }

        shop.travel_to("2026-06-01T12:05:00Z");
        let view =
            json!({"customerId": viewer, "offerId": "A", "outcome": "impression", "timestamp": "2026-06-01T11:59:00Z"});
        shop.report("respond", view).await;
        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

        assert!(changes(&shop, &deleted(&seen)).await);
        let sums = shop.get("reports").await["items"][0].take();
        assert_eq!([&sums["conversions"], &sums["revenue"]], [1, 80], "{importer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_keeps_the_value_of_each_impression() {
    let old = Shop::open().await;
    let new = Shop::open().await;
    let paid = json!({"name": "paid", "aggregation": "sum", "outcomes": ["impression"], "groupBy": ["channel"]});
    for shop in [&old, &new] {
        shop.post("behavioral-metrics", paid.clone()).await;
        shop.creative("banner", "A").await;
    }

    // The lines have the same time and offer, and only some have a value.
    let seen = line(json!({"outcome": "impression", "channel": "web"}));
    let unpaid = with(seen.clone(), json!({"value": null}));
    let elsewhere = with(unpaid.clone(), json!({"channel": null}));
    let wrong = with(seen.clone(), json!({"value": 500}));
    old.import(json!({"history": [elsewhere, wrong, unpaid, seen, deleted(&wrong)]})).await;

    let live = json!({"customerId": "lead", "creativeId": "banner", "outcome": "impression", "conversionValue": 7});
    old.report("respond", live).await;
    old.post("profiles/ann/merge", json!({"from": "lead"})).await;

    new.import(json!({"history": export(&old).await})).await;
    for shop in [&old, &new] {
        let stored = shop.get("profiles/ann/export").await;
        assert_eq!(stored["metrics"]["paid"][0]["value"], 87);

        let values = stored["exposures"].as_array().unwrap().iter().map(|seen| seen["value"].as_i64().unwrap_or(0));
        assert_eq!(values.sum::<i64>(), 87);
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_keeps_the_channel_and_the_placement_of_each_outcome() {
    let shops = [Shop::open().await, Shop::open().await, Shop::open().await];
    for shop in &shops {
        shop.import(json!({"placements": [{"id": "top", "name": "Top", "channelId": "web"}]})).await;
        let on_top =
            json!({"combinator": "and", "conditions": [{"field": "placementId", "operator": "eq", "value": "top"}]});
        shop.import(json!({
            "creatives": [{"name": "B", "offerId": "A", "channelId": "web", "placementId": "top", "status": "active"}],
            "behavioral-metrics": [
                {"name": "clicks", "outcomes": ["click"], "groupBy": ["channel"]},
                {"name": "on_top", "outcomes": ["click"], "filters": on_top},
            ],
        }))
        .await;
    }

    shops[0].report("respond", json!({"customerId": "ann", "creativeId": "B", "outcome": "click"})).await;
    changes(&shops[0], &line(json!({"outcome": "click", "channel": "web"}))).await;
    changes(&shops[0], &line(json!({"outcome": "click"}))).await;

    for [old, new] in [[&shops[0], &shops[1]], [&shops[1], &shops[2]]] {
        new.import(json!({"history": export(old).await})).await;
        let metrics = new.get("profiles/ann").await["metrics"].take();
        assert_eq!([&metrics["clicks"][0]["value"], &metrics["on_top"]], [2, 1]);
    }
}

/// Returns Ann's history as it is exported at a later time. As in the command line, only equal records get numbers above 1.
async fn export_at(time: &str, [old, new]: [&Shop; 2]) -> Vec<Value> {
    old.travel_to(time);
    new.travel_to(time);

    let lines = export(old).await;
    let content = |line: &Value| with(line.clone(), json!({"occurrence": null, "exportPosition": null}));
    let contents = Vec::from_iter(lines.iter().map(content));
    let occurrence = |index: usize| contents[..=index].iter().filter(|other| **other == contents[index]).count();
    lines.into_iter().enumerate().map(|(index, line)| with(line, json!({"occurrence": occurrence(index)}))).collect()
}

#[tokio::test(start_paused = true)]
async fn a_complete_export_removes_each_record_that_it_lacks() {
    let old = shop().await;
    let new = shop().await;
    let removed = lines(&[json!({"timestamp": "2026-05-01"}), json!({"orderId": "1"})]);
    old.import(json!({"history": removed})).await;
    changes(&old, &line(json!({"outcome": "click"}))).await;
    let first = export_at("2026-06-01T13:00:00Z", [&old, &new]).await;
    new.import(json!({"history": first})).await;

    old.import(json!({"history": Vec::from_iter(removed.iter().map(deleted))})).await;
    changes(&old, &line(json!({"outcome": "click", "value": 5}))).await;

    // A customer's lines can arrive in several calls, and in any order.
    for line in export_at("2026-06-01T14:00:00Z", [&old, &new]).await.iter().rev().chain(&first) {
        changes(&new, line).await;
    }
    assert_eq!(state(&new).await, state(&old).await);
}

/// Returns the lines of all customers, as they are exported at a later time. No two records may be equal.
async fn export_all_at(time: &str, [old, new]: [&Shop; 2]) -> Vec<Value> {
    old.travel_to(time);
    new.travel_to(time);

    let mut lines = Vec::new();
    for profile in all_items(&old.node, "profiles?history=true&").await {
        let own = json!({"customerId": profile["customerId"]});
        let listed = ["history", "emptyHistories"].into_iter().filter_map(|list| profile[list].as_array()).flatten();
        lines
            .extend(listed.map(|line| with(with(own.clone(), line.clone()), json!({"exportedBy": "another cluster"}))));
    }
    lines
}

#[tokio::test(start_paused = true)]
async fn a_later_export_removes_the_records_of_a_customer_who_has_none_left() {
    let old = shop().await;
    let new = shop().await;
    let removed = lines(&[json!({}), json!({"orderId": "1"})]);
    old.import(json!({"history": removed})).await;
    let first = export_all_at("2026-06-01T13:00:00Z", [&old, &new]).await;
    new.import(json!({"history": first})).await;

    old.import(json!({"history": Vec::from_iter(removed.iter().map(deleted))})).await;
    let second = export_all_at("2026-06-01T14:00:00Z", [&old, &new]).await;
    assert!(changes(&new, &second[0]).await);
    assert_eq!(state(&new).await, state(&old).await);

    for lines in [&first, &second] {
        new.import(json!({"history": lines})).await;
        assert_eq!(state(&new).await, state(&old).await);
    }
}

#[tokio::test(start_paused = true)]
async fn the_records_of_an_id_that_is_merged_between_two_exports_count_once() {
    for (is_merged_first, is_reversed) in [(true, true), (true, false), (false, true), (false, false)] {
        let old = shop().await;
        let new = shop().await;
        let merge = async |shop: &Shop| shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

        let of_lead = [json!({"customerId": "lead", "value": 5}), json!({"customerId": "lead", "orderId": "1"})];
        old.import(json!({"history": ([lines(&of_lead), lines(&[json!({"value": 7})])].concat())})).await;
        new.import(json!({"history": export_all_at("2026-06-01T13:00:00Z", [&old, &new]).await})).await;

        old.travel_to("2026-06-01T13:30:00Z");
        merge(&old).await;
        if is_merged_first {
            merge(&new).await;
        }

        let mut second = export_all_at("2026-06-01T14:00:00Z", [&old, &new]).await;
        if is_reversed {
            second.reverse();
        }
        new.import(json!({"history": second})).await;
        merge(&new).await;
        assert_eq!(state(&new).await, state(&old).await, "{is_merged_first}, {is_reversed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_filtered_export_removes_no_record_that_the_exporter_still_has() {
    let old = shop().await;
    let new = shop().await;
    for shop in [&old, &new] {
        shop.post("offers", json!({"id": "b", "name": "B"})).await;
    }

    let places = [json!({}), json!({"offerId": "B"}), json!({"channel": "web"})];
    let wrong = line(json!({"outcome": "impression", "value": 1}));
    old.import(json!({"history": lines(&places)})).await;
    changes(&old, &wrong).await;
    new.import(json!({"history": export_at("2026-06-01T13:00:00Z", [&old, &new]).await})).await;
    changes(&old, &deleted(&wrong)).await;

    for (hour, field, value) in [(14, "offerId", "a"), (15, "offerId", "b"), (16, "channel", "web")] {
        let mut filtered = export_at(&format!("2026-06-01T{hour}:00:00Z"), [&old, &new]).await;
        filtered.retain(|line| line[field] == value);

        new.import(json!({"history": filtered})).await;
        assert_eq!(state(&new).await, state(&old).await, "{value}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_export_keeps_the_records_that_have_aged_at_the_exporter() {
    let old = shop().await;
    let new = shop().await;
    old.set_quotas(json!({"historySeconds": 40 * 86_400})).await;
    old.report("respond", outcome("1", 80)).await;
    old.travel_to("2026-06-20T00:00:00Z");
    old.report("respond", outcome("1", -30)).await;
    new.import(json!({"history": export_at("2026-06-21T00:00:00Z", [&old, &new]).await})).await;

    // The order has expired with its refund, which is younger than the history.
    old.travel_to("2026-07-20T00:00:00Z");
    old.report("events", json!({"customerId": "ann", "type": "buy", "value": 5})).await;
    new.import(json!({"history": export_at("2026-07-21T00:00:00Z", [&old, &new]).await})).await;
    assert_eq!(state(&new).await[0], state(&old).await[0]);
}

#[tokio::test(start_paused = true)]
async fn a_large_profile_moves_once_and_still_gets_decisions() {
    let old = shop().await;
    let new = shop().await;
    for shop in [&old, &new] {
        shop.set_quotas(json!({"factBytes": 23_000})).await;
        shop.put("settings", json!({"outcomeWindowDays": 1})).await;
        shop.put("offers/a", json!({"caps": []})).await;
    }

    // After its outcome window, an impression takes far less room than its receipt.
    let view = json!({"customerId": "ann", "offerId": "A", "outcome": "impression"});
    for day in 2..22 {
        for _ in 0..20 {
            old.node.clock.advance(Duration::from_secs(1));
            old.report("respond", view.clone()).await;
        }
        old.travel_to(&format!("2026-06-{day:02}T13:00:00Z"));
    }

    let first = export_at("2026-06-24T00:00:00Z", [&old, &new]).await;
    for _ in 0..2 {
        new.import(json!({"history": first})).await;
        assert_eq!(state(&new).await, state(&old).await);
    }
    for shop in [&old, &new] {
        assert_eq!(names(&shop.recommend("ann").await), ["A"]);
    }

    // Without receipts, only newer lines are known to be new.
    old.report("respond", view).await;
    let second = export_at("2026-06-25T00:00:00Z", [&old, &new]).await;
    for line in [&second[0], &deleted(&first[0])] {
        let reply = new.node.call("POST", "/api/v1/import", &json!({"history": [line]}).to_string()).await;
        assert!(reply.status == 400 && reply.json().to_string().contains("factBytes"), "{}", reply.json());
    }
    changes(&new, second.last().unwrap()).await;
    assert_eq!(state(&new).await, state(&old).await);
}

#[tokio::test(start_paused = true)]
async fn receipts_of_a_move_cost_no_decision_of_a_page() {
    for caps in [json!([]), json!([{"scope": "profile", "limit": 1000}])] {
        let old = Shop::open().await;
        let new = Shop::open().await;
        for shop in [&old, &new] {
            shop.set_quotas(json!({"factBytes": 12_000})).await;
            shop.put("settings", json!({"outcomeWindowDays": 1})).await;
            shop.put("offers/a", json!({"caps": caps})).await;
            shop.activity().await;

            let slots = json!([{"activityId": "Start"}]);
            let site = json!({"name": "Web", "kind": "proffer", "siteKey": "web", "slots": slots,
                "allowedOrigins": ["https://shop.example"]});
            shop.post("sites", site).await;
        }

        for day in 2..6 {
            for _ in 0..18 {
                old.node.clock.advance(Duration::from_secs(1));
                old.report("respond", json!({"customerId": "ann", "offerId": "A", "outcome": "impression"})).await;
            }
            old.travel_to(&format!("2026-06-{day:02}T13:00:00Z"));
        }
        let lines = export_at("2026-06-10T00:00:00Z", [&old, &new]).await;
        new.import(json!({"history": lines})).await;

        for (shop, name) in [(&old, "old"), (&new, "new")] {
            let token = shop.post("sites/Web/customer-tokens", json!({"customerId": "ann"})).await["token"].take();
            let body = json!({"slots": ["home"], "customer": token});
            let request = Request::post("/web/v1/web/decide").header("Origin", "https://shop.example");
            let answer = shop.node.send(request.body(body.to_string().into()).unwrap()).await.json();
            assert_eq!(answer["slots"]["home"][0]["content"], "A", "{name}, {caps}: {answer}");
        }

        // A repeat of the file still counts nothing.
        new.import(json!({"history": lines})).await;
        assert_eq!(new.get("profiles/ann/export").await["exposures"].as_array().unwrap().len(), 72);
    }
}

#[tokio::test(start_paused = true)]
async fn each_of_two_merged_ids_removes_only_its_own_copy_of_an_equal_line() {
    for ids in [["ann", "lead"], ["lead", "ann"]] {
        let shop = shop().await;
        let lines = ids.map(|id| line(json!({"customerId": id, "type": "buy"})));
        shop.import(json!({"history": lines})).await;
        shop.post("profiles/between/merge", json!({"from": "lead"})).await;
        shop.post("profiles/ann/merge", json!({"from": "between"})).await;

        let steps = [(deleted(&lines[0]), 1), (lines[0].clone(), 2), (deleted(&lines[1]), 1), (deleted(&lines[0]), 0)];
        for (line, expected) in steps {
            assert!(changes(&shop, &line).await, "{line}");
            assert!(!changes(&shop, &line).await, "{line}");
            assert_eq!(state(&shop).await[0]["times"], expected, "{line}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_trial_export_after_the_final_one_revives_no_record() {
    let old = shop().await;
    let new = shop().await;
    let removed = line(json!({"type": "buy"}));
    old.import(json!({"history": [removed, line(json!({"customerId": "lead", "type": "buy", "id": "1"}))]})).await;
    let trial = export_all_at("2026-06-01T13:00:00Z", [&old, &new]).await;

    old.travel_to("2026-06-01T13:30:00Z");
    old.post("profiles/cem/merge", json!({"from": "lead"})).await;
    changes(&old, &deleted(&removed)).await;
    changes(&old, &deleted(&line(json!({"customerId": "lead", "type": "buy", "id": "1"})))).await;

    for lines in [export_all_at("2026-06-01T14:00:00Z", [&old, &new]).await, trial] {
        new.import(json!({"history": lines})).await;
    }
    assert_eq!(state(&new).await, state(&old).await);
    assert_eq!(new.get("profiles/lead").await["metrics"]["times"], 0);
}

#[tokio::test(start_paused = true)]
async fn an_alias_still_leads_to_its_customer_after_a_move() {
    let old = shop().await;
    let new = shop().await;
    changes(&old, &line(json!({"customerId": "lead", "outcome": "click"}))).await;
    for from in ["lead", "visitor:web:v"] {
        old.post("profiles/ann/merge", json!({"from": from})).await;
    }

    let lines = export_all_at("2026-06-01T13:00:00Z", [&old, &new]).await;
    for _ in 0..2 {
        new.import(json!({"history": lines})).await;
        assert_eq!(names(&new.simulate("lead").await), NOTHING);
        assert_eq!(state(&new).await, state(&old).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_merge_can_still_be_repaired_after_a_move() {
    let [old, new] = [Shop::open().await, Shop::open().await];
    for (from, into) in [("card", "lead"), ("lead", "ann"), ("ann", "ben")] {
        old.post(&format!("profiles/{into}/merge"), json!({"from": from})).await;
    }
    let lines = export_all_at("2026-06-01T13:00:00Z", [&old, &new]).await;
    new.import(json!({"history": lines})).await;
    assert_eq!(new.get("profiles/card").await["customerId"], "ben");

    new.node.ok("DELETE", "/api/v1/profiles/ann/alias", "").await;
    assert_eq!(new.get("profiles/card").await["customerId"], "ann");
}

#[tokio::test(start_paused = true)]
async fn an_import_follows_a_chain_of_aliases_and_restores_none_that_has_ended() {
    let old = shop().await;
    let new = shop().await;
    let mut lines = Vec::new();
    for (from, into, time) in [("first", "second", "2026-06-01T13:00:00Z"), ("second", "ann", "2026-06-01T14:00:00Z")] {
        old.post(&format!("profiles/{into}/merge"), json!({"from": from})).await;
        lines = export_all_at(time, [&old, &new]).await;
        new.import(json!({"history": lines})).await;
    }
    assert_eq!(new.get("profiles/first").await["customerId"], "ann");

    new.travel_to("2026-06-01T15:00:00Z");
    new.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    new.put("profiles/second", json!({"attributes": {"isNew": true}})).await;
    new.import(json!({"history": lines})).await;
    assert_eq!(new.get("profiles/second").await["customerId"], "second");
    assert_eq!(new.node.call("GET", "/api/v1/profiles/ann", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_servers_report_replaces_the_details_of_an_imported_order() {
    let old = shop().await;
    let new = shop().await;
    let is_acme = json!({"conditions": [{"field": "properties.brand", "operator": "eq", "value": "acme"}]});
    let metrics = json!([
        {"name": "byBrand", "events": ["buy"], "groupBy": ["properties.brand"]},
        {"name": "ofAcme", "events": ["buy"], "filters": is_acme},
    ]);
    for shop in [&old, &new] {
        shop.import(json!({"behavioral-metrics": metrics})).await;
    }

    changes(&old, &line(json!({"type": "buy", "orderId": "1", "properties": {"brand": "acme"}}))).await;
    let report =
        json!({"customerId": "ann", "type": "buy", "orderId": "1", "value": 80, "properties": {"brand": "bolt"}});
    old.report("events", report).await;
    new.import(json!({"history": export(&old).await})).await;

    for shop in [&old, &new] {
        let metrics = state(shop).await[0].take();
        assert_eq!((metrics["byBrand"].as_array().unwrap().len(), &metrics["ofAcme"]), (1, &json!(0)), "{metrics}");
    }
}

/// Returns impressions of Ann that have only a time and an offer, a second apart, and not in order.
fn plain_impressions(count: usize) -> Vec<Value> {
    let line = |second: usize| {
        let timestamp = format!("2026-05-31T09:{:02}:{:02}Z", second / 60, second % 60);
        json!({"customerId": "ann", "timestamp": timestamp, "offerId": "A", "outcome": "impression"})
    };
    (0..count).map(|index| line(index * 7 % count)).collect()
}

#[tokio::test(start_paused = true)]
async fn many_plain_impressions_count_once_through_a_removal_a_merge_and_aging() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 9})).await;
    let count = async || shop.get("profiles/ann").await["exposures"]["count"].clone();
    let of_ann = plain_impressions(300);
    let of_ben = Vec::from_iter(of_ann.iter().map(|line| with(line.clone(), json!({"customerId": "ben"}))));
    for lines in [&of_ann, &of_ann, &of_ben] {
        shop.import(json!({"history": lines})).await;
    }
    assert_eq!(count().await, 300);

    shop.post("profiles/ann/merge", json!({"from": "ben"})).await;
    for lines in [&of_ann, &of_ben] {
        shop.import(json!({"history": lines})).await;
        assert!(changes(&shop, &deleted(&lines[150])).await);
    }
    assert_eq!(count().await, 598);

    // The impressions become totals, and their receipts become hashes.
    shop.set_quotas(json!({"historySeconds": 86_400})).await;
    shop.travel_to("2026-06-05T12:00:00Z");
    assert!(changes(&shop, &of_ann[150]).await);
    assert_eq!(count().await, 0);
    assert!(!changes(&shop, &of_ann[151]).await && !changes(&shop, &of_ben[151]).await);
}

#[tokio::test(start_paused = true)]
async fn the_quota_counts_plain_impressions_as_large_as_a_merge_can_make_them() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 9})).await;
    shop.set_quotas(json!({"factBytes": 65_536})).await;

    let body = json!({"history": plain_impressions(1_000)}).to_string();
    let reply = shop.node.call("POST", "/api/v1/import", &body).await;
    assert!(reply.json().to_string().contains("factBytes"), "{}", reply.json());
}
