//! Imports of another system's history, and events with a past time (docs/adr/0071). Now is Monday, 2026-06-01T12:00Z.

use serde_json::{Value, json};

use super::{NOTHING, Shop, names};

fn seen(customer: &str, timestamp: &str) -> Value {
    json!({"customerId": customer, "timestamp": timestamp, "outcome": "impression", "offerId": "A", "channel": "web"})
}

fn bought(timestamp: &str, value: u32) -> Value {
    json!({"customerId": "ann", "timestamp": timestamp, "type": "purchase", "value": value})
}

impl Shop {
    async fn is_offered_to(&self, customer: &str) -> bool {
        names(&self.simulate(customer).await) != NOTHING
    }

    async fn add_spending_metrics(&self) {
        let metric = |name, per: Value| json!({"name": name, "aggregation": "sum", "events": ["purchase"], "per": per});
        let metrics = [
            metric("ever", json!("lifetime")),
            metric("month", json!("month")),
            metric("recent", json!({"hours": 72})),
        ];
        self.import(json!({"behavioral-metrics": metrics})).await;
    }

    async fn spending(&self) -> [u64; 3] {
        let profile = self.get("profiles/ann").await;
        ["ever", "month", "recent"].map(|name| profile["metrics"][name].as_u64().unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn a_customer_who_reached_a_weekly_cap_is_capped_until_the_oldest_impression_leaves_it() {
    for count_on in ["impression", "decision"] {
        let cap = json!({"scope": "profile", "limit": 2, "per": "week", "window": "rolling", "countOn": count_on});
        let shop = Shop::with_cap(cap).await;
        let of_ann = ["2026-05-31T09:00:00Z", "2026-05-26T09:00:00Z"].map(|at| seen("ann", at));
        let of_bob = ["2026-05-31T09:00:00Z", "2026-05-24T09:00:00Z"].map(|at| seen("bob", at));
        for _ in 0..2 {
            shop.import(json!({"history": ([&of_ann[..], &of_bob[..]].concat())})).await;
        }
        assert_eq!([shop.is_offered_to("ann").await, shop.is_offered_to("bob").await], [false, true]);
        shop.travel_to("2026-06-02T09:00:01Z");
        shop.recommend("cy").await;
        assert!(shop.is_offered_to("ann").await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_calendar_cap_counts_the_day_of_the_customers_time_zone() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1, "per": "day"})).await;
    shop.put("settings", json!({"customerTimeZoneAttribute": "zone"})).await;
    let profile = |customer, zone| json!({"customerId": customer, "attributes": {"zone": zone}});
    let profiles = [profile("ann", "Asia/Tokyo"), profile("bob", "America/New_York"), profile("cy", "America/Denver")];
    let history = [seen("ann", "2026-05-31T16:00:00Z"), seen("bob", "2026-06-01T03:00:00Z"), seen("cy", "2026-06-01")];
    shop.import(json!({"profiles": profiles, "history": history})).await;
    // It is already June 2 in Auckland.
    let profiles = ["di", "ed"].map(|customer| profile(customer, "Pacific/Auckland"));
    shop.import(json!({"profiles": profiles, "history": [seen("di", "2026-06-01"), seen("ed", "2026-06-02")]})).await;
    for (customer, is_offered) in [("ann", false), ("bob", true), ("cy", false), ("di", true), ("ed", false)] {
        assert_eq!(shop.is_offered_to(customer).await, is_offered, "{customer}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_counts_in_policies_and_outcome_caps_but_in_no_budget_report_or_log() {
    let shop = Shop::open().await;
    let caps = json!([{"scope": "global", "limit": 1, "enforcement": "soft"}, {"scope": "profile", "limit": 1, "countOn": "conversion"}]);
    let policy = json!({"name": "Rest", "ruleType": "cooldown", "config": {"cooldownHours": 48}});
    let converted =
        json!({"customerId": "cy", "timestamp": "2023-01-01", "outcome": "conversion", "offerId": "A", "value": 5});
    let history = [seen("ann", "2026-05-31"), seen("ann", "2026-04-01"), seen("bob", "2026-05-29"), converted];
    shop.import(json!({"offers": [{"id": "a", "caps": caps}], "contact-policies": [policy], "history": history})).await;
    assert_eq!(shop.get("reports?from=2026-05-01").await["items"], json!([]));
    assert!(shop.get("decision-log").await["items"].as_array().unwrap().iter().all(|item| item["type"] == "watermark"));
    for (customer, is_offered) in [("ann", false), ("cy", false), ("bob", true)] {
        assert_eq!(shop.is_offered_to(customer).await, is_offered, "{customer}");
    }
    let exposures = &shop.get("profiles/ann/export").await["exposures"];
    assert!(exposures[0]["at"].as_str().unwrap() < exposures[1]["at"].as_str().unwrap(), "{exposures}");
}

#[tokio::test(start_paused = true)]
async fn metrics_count_past_events_at_their_own_time_whether_imported_or_live() {
    let events =
        [bought("2026-06-01T08:00:00Z", 1), bought("2025-01-01T00:00:00Z", 100), bought("2026-05-30T00:00:00Z", 10)];
    for is_live in [false, true] {
        let shop = Shop::open().await;
        let skipped = shop.import(json!({"history": events})).await;
        assert!(skipped.to_string().contains("its lines are skipped"), "{skipped}");
        shop.add_spending_metrics().await;
        for event in &events {
            match is_live {
                true => shop.report("events", event.clone()).await,
                false => shop.import(json!({"history": [event, event]})).await,
            };
        }
        assert_eq!(shop.spending().await, [111, 1, 11]);
        shop.travel_to("2026-06-02T00:00:01Z");
        assert_eq!(shop.spending().await, [111, 1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_lowers_an_order_that_was_reported_late() {
    let shop = Shop::open().await;
    shop.add_spending_metrics().await;
    let mut late = bought("2026-05-30T00:00:00Z", 10);
    late["orderId"] = "late".into();
    for event in [
        bought("2026-06-01T08:00:00Z", 1),
        late,
        json!({"customerId": "ann", "type": "purchase", "orderId": "late", "value": -4}),
    ] {
        shop.report("events", event).await;
    }
    assert_eq!(shop.spending().await, [7, 1, 7]);
    shop.travel_to("2026-06-02T00:00:01Z");
    assert_eq!(shop.spending().await, [7, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_second_import_restores_no_erased_customer() {
    let shop = Shop::open().await;
    let history = json!({"history": [seen("ann", "2026-05-31")]});
    shop.import(history.clone()).await;
    shop.call("DELETE", "profiles/ann", Value::Null).await;
    shop.import(history).await;
    let late = json!({"customerId": "ann", "type": "purchase", "orderId": "1", "timestamp": "2026-05-31T00:00:00Z", "idempotencyKey": "1"});
    assert_eq!(shop.node.call("POST", "/api/v1/events", &late.to_string()).await.status, 404);
    assert_eq!(shop.node.call("GET", "/api/v1/profiles/ann", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_bad_line_is_named_and_nothing_is_written() {
    let shop = Shop::open().await;
    for (change, pointer) in [
        (json!({"timestamp": "2026-06-02"}), "/timestamp"),
        (json!({"timestamp": "yesterday"}), "/timestamp"),
        (json!({"outcome": "opt_out"}), "/outcome"),
        (json!({"type": "purchase"}), "/outcome"),
        (json!({"offerId": null}), "/offerId"),
        (json!({"orderId": "1", "value": -5}), "/value"),
        (json!({"channel": "fax"}), "/channel"),
    ] {
        let mut bad = seen("ann", "2026-05-31");
        bad.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let body = json!({"history": [seen("ann", "2026-05-30"), bad]}).to_string();
        let refusal = shop.node.call("POST", "/api/v1/import", &body).await.json();
        assert_eq!(
            [&refusal["lines"][0]["line"], &refusal["lines"][0]["errors"][0]["pointer"]],
            [&json!(2), &json!(pointer)]
        );
    }
    assert_eq!(shop.node.call("GET", "/api/v1/profiles/ann", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_second_import_fills_new_and_changed_metrics_and_reports_the_lines_that_add_nothing() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 2})).await;
    shop.add_spending_metrics().await;
    let history = json!({"history": [bought("2026-06-01T09:00:00Z", 5), seen("ann", "2026-05-31")]});
    let unchanged = async || shop.import(history.clone()).await["kinds"][0]["unchanged"].clone();
    assert_eq!([unchanged().await, unchanged().await], [0, 2]);

    shop.put("behavioral-metrics/recent", json!({"per": {"hours": 96}, "restart": true})).await;
    shop.import(json!({"behavioral-metrics": [{"name": "views", "outcomes": ["impression"]}]})).await;
    assert_eq!([unchanged().await, unchanged().await], [0, 2]);
    assert_eq!((shop.spending().await, &shop.get("profiles/ann").await["metrics"]["views"]), ([5; 3], &json!(1)));
    assert!(shop.is_offered_to("ann").await, "the cap has counted the impression once");
}

#[tokio::test(start_paused = true)]
async fn an_imported_order_counts_once_beside_its_live_report_and_can_be_refunded() {
    let shop = Shop::open().await;
    shop.add_spending_metrics().await;
    let order = json!({"customerId": "ann", "type": "purchase", "orderId": "A1", "value": 60, "timestamp": "2026-05-31T09:00:00Z"});
    shop.import(json!({"history": [order, bought("2026-05-30", 1)]})).await;
    shop.report("events", order).await;
    assert_eq!(shop.spending().await, [61, 0, 61]);
    shop.report("events", json!({"customerId": "ann", "type": "refund", "orderId": "A1", "value": -20})).await;
    assert_eq!(shop.spending().await, [41, 0, 41]);
}

#[tokio::test(start_paused = true)]
async fn the_history_of_a_merged_id_reaches_the_merged_profile() {
    let shop = Shop::open().await;
    shop.post("profiles/bob/merge", json!({"from": "old"})).await;
    let lines =
        ["ann", "ann", "old", "old", "cy"].iter().zip(10..).map(|(id, day)| seen(id, &format!("2026-05-{day}")));
    let answer = shop.import(json!({"history": lines.collect::<Vec<_>>()})).await;
    assert_eq!(answer["kinds"][0]["unchanged"], 0);
    assert_eq!(shop.get("profiles/bob").await["exposures"]["count"], 2);
}

#[tokio::test(start_paused = true)]
async fn a_merge_does_not_make_records_new() {
    let shop = Shop::open().await;
    shop.add_spending_metrics().await;
    let history = |customer| {
        let line = |member: &str, value| json!({"customerId": customer, "type": "purchase", member: "7", "value": value, "timestamp": "2026-06-01"});
        json!({"history": [line("orderId", 10), line("orderId", 10), line("id", 1), seen(customer, "2026-05-31")]})
    };
    shop.import(history("old")).await;
    shop.post("profiles/ann/merge", json!({"from": "old"})).await;
    assert_eq!(shop.import(history("ann")).await["kinds"][0]["unchanged"], 4);
    assert_eq!(shop.spending().await, [11; 3]);
    shop.report("events", json!({"customerId": "ann", "type": "refund", "orderId": "7", "value": -10})).await;
    assert_eq!(shop.spending().await, [1; 3]);
}

#[tokio::test(start_paused = true)]
async fn lines_of_ndjson_are_counted_by_what_they_add_and_a_dry_run_adds_nothing() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1})).await;
    let body = format!("{}\n{}\n", seen("ann", "2026-05-31"), bought("2026-05-31", 1));
    for (query, unchanged, is_offered) in [("?dryRun", 1, true), ("", 1, false), ("", 2, false)] {
        let answer = shop.node.ok("POST", &format!("/api/v1/import/history{query}"), &body).await;
        assert_eq!([&answer["lines"], &answer["unchanged"]], [2, unchanged], "{answer}");
        assert!(answer["warnings"][0].as_str().unwrap().ends_with("its lines are skipped"));
        assert_eq!(shop.is_offered_to("ann").await, is_offered);
    }
}

#[tokio::test(start_paused = true)]
async fn a_merge_counts_the_day_of_the_customers_time_zone() {
    for merged_at in ["2026-06-01T23:30:00Z", "2026-06-02T00:30:00Z"] {
        let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1, "per": "day"})).await;
        shop.put("settings", json!({"customerTimeZoneAttribute": "zone"})).await;
        shop.put("profiles/ann", json!({"attributes": {"zone": "America/Los_Angeles"}})).await;
        shop.post("behavioral-metrics", json!({"name": "today", "events": ["visit"], "per": "day"})).await;

        // The lead has no zone, so its day ends at midnight in UTC. Ann's ends seven hours later.
        shop.travel_to("2026-06-01T23:00:00Z");
        shop.show(&shop.recommend("lead").await).await;
        shop.report("events", json!({"customerId": "lead", "type": "visit"})).await;
        shop.travel_to(merged_at);
        shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

        shop.travel_to("2026-06-02T06:00:00Z");
        assert_eq!(names(&shop.simulate("ann").await), NOTHING, "{merged_at}");
        assert_eq!(shop.get("profiles/ann").await["metrics"]["today"], 1, "{merged_at}");

        shop.travel_to("2026-06-02T07:00:00Z");
        assert_eq!(names(&shop.simulate("ann").await), ["A"]);
        assert_eq!(shop.get("profiles/ann").await["metrics"]["today"], 0);
    }
}

#[tokio::test(start_paused = true)]
async fn old_totals_fill_no_daily_cap_of_a_customer_with_a_time_zone() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 3, "per": "day"})).await;
    shop.put("settings", json!({"customerTimeZoneAttribute": "zone"})).await;
    let old = json!({"customerId": "ann", "timestamp": "2024-01-01", "summary": {"offerId": "A", "count": 50}});
    let recent = json!({"customerId": "ann", "timestamp": "2026-06-01T09:00:00Z", "summary": {"count": 1}});

    shop.import(json!({"history": [old, recent]})).await;
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);
}
