//! Metrics, profile caps and contact counts survive a move, also when their facts have left the history (docs/adr/0079).

use std::time::Duration;

use proffer_cluster::ports::clock::Clock;
use proffer_fuzz::{Choices, soak};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::orders::{complete_order, export};
use super::refunds::{event, outcome, with};
use super::{NOTHING, Shop, names};

const DAY: Duration = Duration::from_secs(86_400);
const CATEGORIES: [&str; 2] = ["old", "new"];

/// Opens a shop whose history is shorter than the windows of its caps and metrics.
async fn shop() -> Shop {
    let shop = Shop::open().await;
    let mut caps = Vec::new();
    for event in ["decision", "impression", "click", "conversion"] {
        for per in [json!("lifetime"), json!("month"), json!({"hours": 720})] {
            caps.push(json!({"scope": "profile", "limit": 500, "per": per, "countOn": event}));
        }
    }
    let offers = ["b", "c"].map(|id| json!({"id": id, "name": id, "status": "active", "caps": caps}));
    let categories = CATEGORIES.map(|id| json!({"id": id, "name": id}));

    let metric = |name: &str, more: Value| {
        let selected = json!({"name": name, "outcomes": ["impression", "click", "conversion"], "events": ["buy"]});
        with(selected, more)
    };
    let metrics = [
        metric("times", json!({})),
        metric("spent", json!({"aggregation": "sum"})),
        metric("least", json!({"aggregation": "min"})),
        metric("mean", json!({"aggregation": "avg", "per": "month"})),
        metric("recent", json!({"aggregation": "sum", "per": {"hours": 720}})),
        metric("byOffer", json!({"aggregation": "max", "groupBy": ["offer"]})),
        metric("byCategory", json!({"aggregation": "sum", "groupBy": ["category"]})),
        metric("bySku", json!({"outcomes": [], "groupBy": ["properties.sku"]})),
    ];

    shop.import(json!({"categories": categories, "offers": offers, "behavioral-metrics": metrics})).await;
    shop.put("profiles/ann", json!({"segments": []})).await;
    shop
}

/// Returns Ann's metrics, contact counts, and uses of each cap.
async fn counts(shop: &Shop) -> Value {
    let stored = shop.get("profiles/ann/export").await;
    let used = stored["caps"].as_array().unwrap().iter().filter(|cap| cap["used"] != 0);
    let caps = used.map(|cap| (format!("{} {}", cap["offerId"], cap["key"]), cap["used"].clone()));
    let caps: serde_json::Map<_, _> = caps.filter(|(name, _)| !name.contains("720h")).collect();

    let channels = stored["contactCounts"].as_array().unwrap().iter().map(|count| &count["times"]);
    json!([shop.get("profiles/ann").await["metrics"], Vec::from_iter(channels), caps])
}

/// Reports a random fact about Ann.
async fn act(shop: &Shop, choices: &mut Choices<'_>) {
    let offer = *choices.pick(&["b", "c"]);
    let value = 1 + choices.below(90);
    let order = choices.below(1_000_000).to_string();
    let outcome = json!({"customerId": "ann", "offerId": offer});

    let (path, body) = match choices.below(8) {
        0 => {
            let answer = shop.post("recommend", json!({"customerId": "ann", "channel": "web", "limit": 3})).await;
            (
                "respond",
                json!({"customerId": "ann", "recommendationId": answer["recommendationId"], "rank": 1, "outcome": "impression"}),
            )
        }
        1 => ("events", json!({"customerId": "ann", "type": "buy", "value": value, "properties": {"sku": offer}})),
        2 => ("events", json!({"customerId": "ann", "type": "buy", "value": value, "orderId": order})),
        3 => ("respond", with(outcome, json!({"outcome": "conversion", "conversionValue": value, "orderId": order}))),
        4 => ("respond", with(outcome, json!({"outcome": "conversion", "conversionValue": value}))),
        5 => ("respond", with(outcome, json!({"outcome": "click"}))),
        6 => (
            "events",
            with(outcome, json!({"type": "buy", "value": value, "orderId": choices.flag().then_some(order)})),
        ),
        _ => ("respond", with(outcome, json!({"outcome": "impression", "conversionValue": value}))),
    };

    shop.report(path, body).await;
}

#[tokio::test(start_paused = true)]
async fn every_count_survives_each_of_several_moves_whatever_has_aged() {
    for seed in 0..soak(3) {
        let bytes =
            Vec::from_iter((0..256).flat_map(|index| xxh3_64(format!("{seed} {index}").as_bytes()).to_le_bytes()));
        let mut choices = Choices::new(&bytes);
        let old = shop().await;
        let new = shop().await;
        old.set_quotas(json!({"historySeconds": 10 * 86_400})).await;

        for round in 0..4 {
            for _ in 0..6 {
                let days = *choices.pick(&[0, 1, 1, 3, 12]);
                [&old, &new].iter().for_each(|shop| shop.node.clock.advance(DAY * days + Duration::from_secs(1)));
                act(&old, &mut choices).await;
            }

            // The new metric lacks the records so far, and their offer may have left its category.
            let offer = format!("offers/{}", choices.pick(&["b", "c"]));
            let category = json!({"categoryId": choices.pick(&CATEGORIES)});
            let metric = json!({"name": format!("late{round}"), "aggregation": "sum", "outcomes": ["conversion"], "events": ["buy"]});
            for shop in [&old, &new] {
                shop.put(&offer, category.clone()).await;
                shop.post("behavioral-metrics", metric.clone()).await;
            }

            let mut lines = export(&old).await;
            if choices.flag() {
                lines.reverse();
            }
            for _ in 0..2 {
                new.import(json!({"history": lines})).await;
                assert_eq!(counts(&new).await, counts(&old).await, "seed {seed}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lifetime_cap_and_a_lifetime_policy_still_block_after_a_move() {
    let once = json!({"scope": "profile", "limit": 1, "countOn": "conversion"});
    let policy =
        json!({"name": "Once", "ruleType": "customer_total_cap", "config": {"maxTotal": 1, "periodType": "alltime"}});

    for outcome in ["conversion", "impression"] {
        let old = Shop::with_cap(once.clone()).await;
        let new = Shop::with_cap(once.clone()).await;
        new.post("contact-policies", policy.clone()).await;

        let line = json!({"customerId": "ann", "timestamp": "2024-01-01", "offerId": "A", "outcome": outcome});
        old.import(json!({"history": [line]})).await;
        new.import(json!({"history": export(&old).await})).await;
        assert_eq!(names(&new.recommend("ann").await), NOTHING, "{outcome}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_metric_keeps_the_outcomes_of_a_deleted_offer_and_opt_outs_in_a_move() {
    let old = Shop::open().await;
    let new = Shop::open().await;
    for shop in [&old, &new] {
        shop.post("behavioral-metrics", json!({"name": "answers", "outcomes": ["click", "opt_out"]})).await;
    }

    old.import(json!({"offers": [{"id": "gone", "name": "Gone", "status": "active"}]})).await;
    for (offer, outcome) in [("gone", "click"), ("a", "opt_out")] {
        old.report("respond", json!({"customerId": "ann", "offerId": offer, "outcome": outcome})).await;
    }
    old.put("offers/gone", json!({"status": "archived"})).await;
    old.node.ok("DELETE", "/api/v1/offers/gone?force=true", "").await;

    new.import(json!({"history": export(&old).await})).await;
    assert_eq!(new.get("profiles/ann").await["metrics"]["answers"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_policy_counts_the_impressions_of_a_deleted_offer_after_two_moves() {
    let shops = [Shop::open().await, Shop::open().await, Shop::open().await];
    shops[0].import(json!({"offers": [{"id": "gone", "name": "Gone", "status": "active"}]})).await;
    shops[0].report("respond", json!({"customerId": "ann", "offerId": "gone", "outcome": "impression"})).await;
    shops[0].put("offers/gone", json!({"status": "archived"})).await;
    shops[0].node.ok("DELETE", "/api/v1/offers/gone?force=true", "").await;

    let policy =
        json!({"name": "Once", "ruleType": "customer_total_cap", "config": {"maxTotal": 1, "periodType": "daily"}});
    shops[2].post("contact-policies", policy).await;
    for [old, new] in shops.array_windows() {
        new.import(json!({"history": export(old).await})).await;
    }

    assert_eq!(names(&shops[2].recommend("ann").await), NOTHING);
    shops[2].travel_to("2026-06-03T00:00:00Z");
    assert_eq!(names(&shops[2].recommend("ann").await), ["A"]);
}

#[tokio::test(start_paused = true)]
async fn a_record_counts_once_in_a_move_after_its_offer_has_changed_its_category() {
    let records = [
        ("respond", json!({"outcome": "impression"})),
        ("respond", json!({"outcome": "dismiss"})),
        ("respond", json!({"outcome": "dismiss", "orderId": "1"})),
        ("events", json!({"type": "buy"})),
        ("events", json!({"type": "buy", "orderId": "1"})),
    ];
    for (path, record) in records {
        let old = Shop::open().await;
        let new = Shop::open().await;
        let outcomes = Vec::from_iter(record["outcome"].as_str());
        let metric = json!({"name": "m", "outcomes": outcomes, "events": ["buy"], "groupBy": ["category"]});
        for shop in [&old, &new] {
            let categories = CATEGORIES.map(|id| json!({"id": id, "name": id}));
            shop.import(json!({"categories": categories, "behavioral-metrics": [metric]})).await;
        }

        old.put("offers/a", json!({"categoryId": "old"})).await;
        old.report(path, with(json!({"customerId": "ann", "offerId": "A"}), record.clone())).await;
        for shop in [&old, &new] {
            shop.put("offers/a", json!({"categoryId": "new"})).await;
        }

        new.import(json!({"history": export(&old).await})).await;
        let counted = &new.get("profiles/ann").await["metrics"]["m"];
        assert_eq!(*counted, json!([{"categoryId": "old", "value": 1}]), "{record}");
    }
}

fn summary(summary: Value) -> Value {
    json!({"customerId": "ann", "timestamp": "2026-06-01T09:00:00Z", "summary": summary})
}

#[tokio::test(start_paused = true)]
async fn a_summary_counts_once_and_can_be_removed() {
    let shop = shop().await;
    shop.report("events", json!({"customerId": "ann", "type": "buy", "value": 50})).await;
    let before = counts(&shop).await;

    let summaries = [
        json!({"metric": "least", "count": 3, "sum": 90, "min": 10, "max": 60}),
        json!({"metric": "bySku", "property": "bike", "count": 2}),
        json!({"offerId": "b", "cap": "profile-lifetime-click", "count": 7}),
        json!({"count": 12}),
    ];
    for line in summaries.map(summary) {
        shop.import(json!({"history": [line]})).await;
        assert_eq!(shop.import(json!({"history": [line]})).await["kinds"][0]["unchanged"], 1);
        assert_ne!(counts(&shop).await, before, "{line}");

        shop.import(json!({"history": [with(line.clone(), json!({"deleted": true}))]})).await;
        assert_eq!(counts(&shop).await, before, "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_summary_replaces_the_earlier_one_of_its_customer() {
    for id in [json!({}), json!({"id": "total"})] {
        let shop = shop().await;
        let total = |customer: &str, sum: u32| {
            let line = summary(json!({"metric": "spent", "count": 12, "sum": sum, "min": 20, "max": 150}));
            with(with(line, id.clone()), json!({"customerId": customer}))
        };
        shop.import(json!({"history": [total("ann", 900), total("lead", 900)]})).await;
        shop.import(json!({"history": [total("ann", 950)]})).await;
        assert_eq!(counts(&shop).await[0]["spent"], 950);

        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
        shop.import(json!({"history": [total("lead", 800)]})).await;
        assert_eq!(counts(&shop).await[0]["spent"], 1_750);

        let problem = shop.refused("POST", "import", json!({"history": [total("ann", 500), total("ann", 600)]})).await;
        assert!(problem.contains("differs from line"), "{problem}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_summary_that_does_not_fit_its_metric_or_cap_is_refused() {
    let shop = shop().await;
    let cases = [
        (json!({"metric": "spent", "count": 3}), "/summary/sum"),
        (json!({"metric": "least", "count": 3, "sum": 90}), "/summary/min"),
        (json!({"metric": "recent", "count": 3, "sum": 90}), "/summary/count"),
        (json!({"metric": "bySku", "count": 3}), "/summary/property"),
        (json!({"metric": "times", "offerId": "b", "count": 3}), "/summary/offerId"),
        (json!({"metric": "nothing", "count": 3}), "/summary/metric"),
        (json!({"offerId": "b", "cap": "nothing", "count": 3}), "/summary/cap"),
        (json!({"offerId": "b", "channel": "web", "count": 3}), "/summary/channel"),
        (json!({"count": 0}), "/summary/count"),
    ];
    for (line, pointer) in cases {
        let problem = shop.refused("POST", "import", json!({"history": [summary(line)]})).await;
        assert!(problem.contains(pointer), "{pointer}: {problem}");
    }

    let in_yen = with(summary(json!({"metric": "spent", "count": 1, "sum": 8_000})), json!({"currency": "JPY"}));
    assert!(shop.refused("POST", "import", json!({"history": [in_yen]})).await.contains("/summary"));
}

#[tokio::test(start_paused = true)]
async fn a_moved_order_counts_in_the_same_periods_and_can_still_be_refunded() {
    for (bought_on, is_deleted) in [("2026-05-30", false), ("2026-04-01", false), ("2026-06-01", true)] {
        let shops = [shop().await, shop().await, shop().await];
        for shop in &shops {
            let today = json!({"name": "today", "aggregation": "sum", "per": "day", "outcomes": ["conversion"], "events": ["buy"]});
            shop.post("behavioral-metrics", today).await;
        }

        shops[0].import(json!({"offers": [{"id": "own", "name": "Own", "status": "active"}]})).await;
        let offer = json!({"offerId": if is_deleted { "own" } else { "b" }});
        if !is_deleted {
            shops[0].import(json!({"history": [with(event("1", 10), json!({"timestamp": bought_on}))]})).await;
        }
        shops[0].report("respond", with(outcome("1", 10), offer)).await;
        shops[0].put("offers/own", json!({"status": "archived"})).await;
        shops[0].node.ok("DELETE", "/api/v1/offers/own?force=true", "").await;

        for [old, new] in shops.array_windows() {
            new.import(json!({"history": export(old).await})).await;
        }
        for (refund, expected) in [(-3, 7), (-7, 0)] {
            for shop in &shops {
                shop.report("events", with(event("1", refund), json!({"type": "refund"}))).await;
                let metrics = counts(shop).await[0].take();
                assert_eq!([&metrics["today"], &metrics["recent"], &metrics["spent"]], [expected; 3], "{bought_on}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_that_does_not_fit_one_group_of_a_metric_stays_in_its_other_group_after_a_move() {
    let metric = json!({"name": "spent", "outcomes": ["conversion"], "aggregation": "sum", "groupBy": ["offer"]});
    let [old, new] = [Shop::open().await, Shop::open().await];
    for shop in [&old, &new] {
        shop.import(json!({"offers": [{"id": "b", "name": "B", "status": "active"}]})).await;
    }

    // The metric lacks the first conversion, but the export cannot tell that from its value.
    old.report("respond", json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "conversionValue": 60}))
        .await;
    for shop in [&old, &new] {
        shop.post("behavioral-metrics", metric.clone()).await;
    }
    let total = json!({"metric": "spent", "offerId": "A", "count": 1, "sum": 90});
    old.import(json!({"history": [{"customerId": "ann", "timestamp": "2026-05-01", "summary": total}]})).await;
    for offer in ["A", "B"] {
        old.report("respond", with(outcome("1", 50), json!({"offerId": offer}))).await;
    }

    new.import(json!({"history": export(&old).await})).await;
    assert_eq!(new.get("profiles/ann").await["metrics"], old.get("profiles/ann").await["metrics"]);
}

/// Returns the impressions, the conversions, the revenue, and the used units of the global cap of `A`.
async fn totals(shop: &Shop) -> Value {
    let report = shop.get("reports").await;
    let budget = shop.get("offers/a/budget?consistency=linearizable").await;
    let sum = |column| report["items"][0][column].as_f64().unwrap_or(0.0);
    json!([sum("impressions"), sum("conversions"), sum("revenue"), budget["spent"]])
}

#[tokio::test(start_paused = true)]
async fn an_order_that_is_reported_again_after_a_move_is_a_repeat() {
    let open = async || {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 9, "countOn": "conversion"})).await;
        let week = json!({"name": "week", "aggregation": "sum", "outcomes": ["conversion"], "per": {"hours": 168}});
        shop.post("behavioral-metrics", week).await;
        shop
    };
    let order = |id: &str, value: i32| json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": id, "conversionValue": value});
    let refund = |id: &str, value: i32| with(order("1", value), json!({"refundId": id}));
    let week = async |shop: &Shop| shop.get("profiles/ann").await["metrics"]["week"].clone();

    let old = open().await;
    old.report("respond", order("1", 148)).await;
    old.report("respond", refund("a", -48)).await;

    // The mark must outlast a further move.
    let between = open().await;
    between.import(json!({"history": export(&old).await})).await;
    let new = open().await;
    new.import(json!({"history": export(&between).await})).await;
    new.node.clock.advance(4 * DAY);

    for report in [order("1", 148), refund("a", -48)] {
        assert_eq!(new.report("respond", report).await["repeat"], true);
    }
    assert_eq!(week(&new).await, 100);
    assert_eq!(export(&new).await.len(), 3, "a repeat is not stored");

    // A correction and a further refund still reach the profile.
    assert_eq!(new.report("respond", order("1", 150)).await["repeat"], true);
    assert_eq!(new.report("respond", order("1", 148)).await["repeat"], true);
    assert_eq!(new.report("respond", refund("b", -10)).await["repeat"], false);
    assert_eq!(week(&new).await, 92);
    assert_eq!(totals(&new).await, json!([0.0, 0.0, 0.0, 0]));

    // The order keeps its time, and a new order counts.
    new.node.clock.advance(4 * DAY);
    assert_eq!(new.report("respond", order("2", 30)).await["repeat"], false);
    assert_eq!(week(&new).await, 30);
    assert_eq!(totals(&new).await, json!([1.0, 1.0, 30.0, 1]));
}

/// Returns the line of an order for the offer `A` that a server has reported to the old system a month ago.
fn counted_order() -> Value {
    json!({"customerId": "ann", "timestamp": "2026-05-01T09:00:00Z", "outcome": "conversion", "offerId": "A",
        "orderId": "1", "value": 80, "reportedBy": "server"})
}

#[tokio::test(start_paused = true)]
async fn an_exported_order_keeps_its_time_and_its_revenue_when_it_comes_by_another_route_or_for_another_offer() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 9, "countOn": "conversion"})).await;
    shop.post("offers", json!({"id": "b", "name": "B", "status": "active"})).await;
    let metric = |name, outcomes: &[&str]| json!({"name": name, "outcomes": outcomes, "events": ["Order Completed"], "per": {"hours": 48}});
    shop.import(json!({"behavioral-metrics": [metric("events", &[]), metric("orders", &["conversion"])]})).await;
    shop.post("behavioral-metrics", json!({"name": "conversions", "outcomes": ["conversion"], "per": {"hours": 48}}))
        .await;
    shop.import(json!({"history": [counted_order()]})).await;

    complete_order(&shop, "ann", json!({"total": 80, "promotion_id": "A"})).await;
    assert_eq!(totals(&shop).await, json!([0.0, 0.0, 0.0, 0]));

    let other =
        json!({"customerId": "ann", "offerId": "B", "outcome": "conversion", "orderId": "1", "conversionValue": 80});
    shop.report("respond", other).await;
    assert_eq!(totals(&shop).await, json!([0.0, 0.0, 0.0, 0]));
    assert_eq!(shop.get("profiles/ann").await["metrics"], json!({"events": 0, "orders": 0, "conversions": 0}));

    // The further offer does not keep an imported refund from being a repeat.
    let refund = json!({"customerId": "ann", "type": "refund", "orderId": "1", "refundId": "r", "value": -30});
    shop.import(json!({"history": [with(refund.clone(), json!({"timestamp": "2026-05-02T09:00:00Z"}))]})).await;
    assert_eq!(shop.report("events", refund).await["repeat"], true);
    assert_eq!(shop.get("reports").await["items"][0]["refunds"].as_u64().unwrap_or(0), 0);

    let without_id = with(counted_order(), json!({"orderId": null}));
    assert!(shop.refused("POST", "import", json!({"history": [without_id]})).await.contains("reportedBy"));
}

#[tokio::test(start_paused = true)]
async fn a_servers_order_counts_in_full_unless_a_servers_marked_line_has_come_first_and_stays() {
    let order =
        json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": "1", "conversionValue": 80});
    let open = async || Shop::with_cap(json!({"scope": "global", "limit": 9, "countOn": "conversion"})).await;

    let late = open().await;
    late.report("respond", order.clone()).await;
    late.import(json!({"history": [counted_order()]})).await;

    let of_page = open().await;
    of_page.import(json!({"history": [with(counted_order(), json!({"reportedBy": "page"}))]})).await;

    let removed = open().await;
    removed.import(json!({"history": [counted_order()]})).await;
    removed.report("respond", order.clone()).await;
    removed.import(json!({"history": [with(counted_order(), json!({"deleted": true}))]})).await;

    for shop in [late, of_page, removed] {
        shop.report("respond", order.clone()).await;
        assert_eq!(totals(&shop).await, json!([1.0, 1.0, 80.0, 1]));
    }
}

#[tokio::test(start_paused = true)]
async fn the_coupon_of_an_exported_order_uses_a_profile_cap_while_an_earlier_contact_is_known() {
    for (seen_at, expected) in [("2026-05-01T08:00:00Z", NOTHING.to_vec()), ("2026-05-01T10:00:00Z", vec!["A"])] {
        let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1, "countOn": "conversion"})).await;
        shop.post("code-pools", json!({"name": "Spring", "offerId": "A", "kind": "shared", "code": "SPRING"})).await;
        let purchase = with(counted_order(), json!({"outcome": null, "offerId": null, "type": "Order Completed"}));
        let view =
            json!({"customerId": "lead", "timestamp": seen_at, "outcome": "impression", "offerId": "A", "id": "v"});
        shop.import(json!({"history": [purchase, view]})).await;

        complete_order(&shop, "ann", json!({"total": 80, "coupon": "SPRING"})).await;
        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
        assert_eq!(names(&shop.simulate("ann").await), expected);
        assert_eq!(shop.get("reports").await["items"][0]["conversions"].as_u64().unwrap_or(0), 0);

        shop.import(json!({"history": [with(view, json!({"deleted": true}))]})).await;
        assert_eq!(names(&shop.simulate("ann").await), ["A"]);
    }
}

#[tokio::test(start_paused = true)]
async fn another_outcome_of_an_exported_order_counts_in_reports_and_gets_only_revenue_that_none_has_got() {
    for (value, revenue) in [(Value::Null, 80.0), (json!(80), 0.0)] {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 9, "countOn": "conversion"})).await;
        shop.import(json!({"history": [with(counted_order(), json!({"outcome": "click", "value": value}))]})).await;
        shop.node.clock.advance(DAY);

        let order = json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": "1", "conversionValue": 80});
        shop.report("respond", order).await;
        assert_eq!(totals(&shop).await, json!([1.0, 1.0, revenue, 1]));

        shop.import(json!({"history": [with(counted_order(), json!({"outcome": "click", "value": 70}))]})).await;
        assert_eq!(totals(&shop).await, json!([1.0, 1.0, revenue, 1]), "a correction changes no report");
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_keeps_an_order_in_the_reports_that_came_live_before_its_marked_line() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 9, "countOn": "conversion"})).await;
    let order =
        json!({"customerId": "lead", "offerId": "A", "outcome": "conversion", "orderId": "1", "conversionValue": 80});
    shop.report("respond", order).await;
    shop.node.clock.advance(DAY);
    shop.import(json!({"history": [counted_order()]})).await;

    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;
    assert_eq!(totals(&shop).await, json!([1.0, 1.0, 80.0, 1]));
}

#[tokio::test(start_paused = true)]
async fn a_refund_that_lowers_a_report_is_no_repeat_even_if_an_import_has_refunded_its_order() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 9, "countOn": "conversion"})).await;
    let order = json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": "1"});
    shop.report("respond", with(order.clone(), json!({"conversionValue": 80}))).await;
    let line = with(order.clone(), json!({"timestamp": "2026-06-01T11:00:00Z", "value": -80, "refundId": "a"}));
    shop.import(json!({"history": [line]})).await;

    let refund = with(order, json!({"conversionValue": -80, "refundId": "b"}));
    assert_eq!(shop.report("respond", refund.clone()).await["repeat"], false);
    assert_eq!(shop.report("respond", refund).await["repeat"], true);
    assert_eq!(totals(&shop).await, json!([1.0, 1.0, 0.0, 0]));
}

/// Opens a shop whose customers have their own time zones. Its offer has a daily cap on impressions, and one on orders.
async fn shop_with_zones() -> Shop {
    let shop = Shop::open().await;
    let cap = |event| json!({"key": event, "scope": "profile", "limit": 500, "per": "day", "countOn": event});
    shop.put("offers/a", json!({"caps": [cap("impression"), cap("conversion")]})).await;
    shop.put("settings", json!({"customerTimeZoneAttribute": "zone"})).await;
    shop
}

#[tokio::test(start_paused = true)]
async fn a_daily_cap_counts_the_same_after_a_move_whatever_zones_the_customer_has_had() {
    const ZONES: [&str; 4] = ["UTC", "Asia/Karachi", "Pacific/Auckland", "America/Denver"];
    let uses = async |shop: &Shop| {
        let stored = shop.get("profiles/ann/export").await;
        let now = jiff::Timestamp::from_millisecond(shop.node.clock.wall().0).unwrap();
        let is_running = |cap: &Value| now < cap["until"].as_str().unwrap().parse().unwrap();
        let used = stored["caps"].as_array().unwrap().iter().filter(|cap| cap["used"] != 0 && is_running(cap));
        Vec::from_iter(used.map(|cap| format!("{} {}", cap["key"], cap["used"])))
    };

    for seed in 0..soak(12) {
        let bytes = Vec::from_iter((0..16).flat_map(|part| xxh3_64(format!("{seed} {part}").as_bytes()).to_le_bytes()));
        let mut choices = Choices::new(&bytes);
        let shops = [shop_with_zones().await, shop_with_zones().await];
        let [old, new] = &shops;
        let pass_hours = |hours| shops.iter().for_each(|shop| shop.node.clock.advance(DAY / 24 * hours as u32));
        let order = |id: usize| json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": id.to_string()});

        for id in 0..4 {
            let impression = json!({"customerId": "ann", "offerId": "A", "outcome": "impression"});
            old.report("respond", if choices.flag() { impression } else { order(id) }).await;
            pass_hours(choices.below(5));

            let zone = json!({"attributes": {"zone": choices.pick(&ZONES)}});
            for shop in &shops {
                shop.put("profiles/ann", zone.clone()).await;
            }
        }
        new.import(json!({"history": export(old).await})).await;

        for step in 0..12 {
            assert_eq!(uses(new).await, uses(old).await, "seed {seed}, step {step}");
            let report =
                if choices.flag() { order(step + 4) } else { with(order(choices.below(4)), json!({"refundId": "a"})) };
            for shop in &shops {
                shop.report("respond", report.clone()).await;
            }
            pass_hours(choices.below(5));
        }
    }
}

/// Returns the uses of Ann's daily cap on orders.
async fn orders_today(shop: &Shop) -> Value {
    let stored = shop.get("profiles/ann/export").await;
    let mut caps = stored["caps"].as_array().unwrap().iter();
    caps.find(|cap| cap["key"] == "conversion").unwrap()["used"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_daily_cap_counts_the_orders_of_the_present_day_after_the_tenant_has_changed_its_zone() {
    let shop = Shop::with_cap(
        json!({"key": "conversion", "scope": "profile", "limit": 2, "per": "day", "countOn": "conversion"}),
    )
    .await;
    let order = |id| json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": id});
    shop.travel_to("2026-06-01T23:00:00Z");
    shop.report("respond", order("1")).await;

    shop.put("settings", json!({"timeZone": "Asia/Karachi"})).await;
    shop.travel_to("2026-06-02T01:00:00Z");
    shop.report("respond", order("2")).await;
    assert_eq!(names(&shop.simulate("ann").await), NOTHING);

    shop.report("respond", with(order("1"), json!({"refundId": "a"}))).await;
    assert_eq!(orders_today(&shop).await, 1);

    // The counter still has the second order, which lies before the day in this zone.
    shop.put("settings", json!({"timeZone": "America/Noronha"})).await;
    shop.travel_to("2026-06-02T03:00:00Z");
    assert_eq!(orders_today(&shop).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_refund_frees_a_unit_that_was_reserved_in_a_former_zone() {
    let shop = shop_with_zones().await;
    shop.travel_to("2026-06-01T22:00:00Z");
    let answer = shop.recommend("ann").await;
    shop.put("profiles/ann", json!({"attributes": {"zone": "Asia/Karachi"}})).await;

    let order = json!({"customerId": "ann", "offerId": "A", "outcome": "conversion", "orderId": "1"});
    shop.report("respond", with(order.clone(), json!({"recommendationId": answer["recommendationId"]}))).await;
    assert_eq!(orders_today(&shop).await, 1);
    shop.report("respond", with(order, json!({"refundId": "a"}))).await;
    assert_eq!(orders_today(&shop).await, 0);
}
