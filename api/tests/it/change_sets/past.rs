//! A changed cap or metric starts from its past (docs/adr/0079). The customers are spread over two shards.

use jiff::civil::date;
use proffer_fuzz::{Choices, soak};

use super::laws::random_bytes;
use super::*;
use crate::node::PausedRuntime;

fn global_cap(limit: u64, per: &str, event: &str, enforcement: &str) -> Value {
    json!({"scope": "global", "limit": limit, "per": per, "countOn": event, "enforcement": enforcement})
}

/// Lets the ledger and the shards exchange their totals.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(3)).await;
}

impl Shop {
    async fn set_cap(&self, cap: Value) {
        self.put("offers/a", json!({"caps": [cap]})).await;
    }

    async fn settle_at(&self, instant: &str) {
        self.travel_to(instant);
        self.put("offers/a", json!({"description": instant})).await;
        settle().await;
    }

    async fn spent_units(&self) -> Value {
        self.get("offers/a/budget?consistency=linearizable").await["spent"].take()
    }

    /// Shows the offer to as many of eight customers as get it, and returns their number.
    async fn sell_out(&self) -> usize {
        let mut shown = 0;
        for customer in 0..8 {
            let answer = self.recommend(&format!("c{customer}")).await;
            if !names(&answer).is_empty() {
                self.show(&answer).await;
                shown += 1;
            }
            settle().await;
        }
        shown
    }

    /// Reports an order, or its refund.
    async fn numbered_order(&self, number: usize, value: i32) {
        let body = json!({"customerId": format!("c{number}"), "offerId": "a", "outcome": "conversion",
            "orderId": number.to_string(), "conversionValue": value});
        self.report("respond", body).await;
    }

    /// Reports a refunded order again with a larger total, as an event that names no offer.
    async fn revive_order(&self, number: usize, total: i32) {
        let body = json!({"customerId": format!("c{number}"), "type": "purchase", "orderId": number.to_string(), "value": total});
        self.report("events", body).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_used_up_cap_stays_used_up_in_another_period() {
    for event in ["impression", "decision"] {
        let shop = Shop::with_cap(global_cap(3, "day", event, "strict")).await;
        assert_eq!(shop.sell_out().await, 3);

        for per in ["week", "month", "lifetime", "day"] {
            shop.set_cap(global_cap(3, per, event, "strict")).await;
            assert_eq!(shop.sell_out().await, 0, "{per}");
        }

        shop.settle_at("2026-06-02T12:00:00Z").await;
        for (limit, per, left) in [(5, "week", 2), (3, "day", 1), (7, "lifetime", 1)] {
            shop.set_cap(global_cap(limit, per, event, "strict")).await;
            assert_eq!(shop.sell_out().await, left, "{per}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reservation_across_midnight_counts_once_in_the_new_period() {
    let shop = Shop::with_cap(global_cap(3, "day", "impression", "strict")).await;
    shop.settle_at("2026-06-01T23:59:50Z").await;
    let pending = shop.recommend("ann").await;

    shop.set_cap(global_cap(3, "week", "impression", "strict")).await;
    assert_eq!(shop.sell_out().await, 2);

    shop.show(&pending).await;
    shop.settle_at("2026-06-02T12:00:00Z").await;
    assert_eq!(shop.spent_units().await, 3);
    assert_eq!(shop.sell_out().await, 0);

    shop.settle_at("2026-06-08T12:00:00Z").await;
    assert_eq!(shop.sell_out().await, 3);
}

#[tokio::test(start_paused = true)]
async fn an_order_that_stands_again_counts_on_its_own_day() {
    for per in ["day", "week"] {
        let shop = Shop::with_cap(global_cap(3, per, "conversion", "strict")).await;
        settle().await;
        shop.numbered_order(1, 10).await;
        shop.numbered_order(1, -10).await;

        shop.settle_at("2026-06-02T12:00:00Z").await;
        shop.revive_order(1, 20).await;
        for (then, spent) in [("month", 1), ("day", 0), ("lifetime", 1)] {
            shop.set_cap(global_cap(3, then, "conversion", "strict")).await;
            settle().await;
            assert_eq!(shop.spent_units().await, spent, "{per}, then {then}");
        }
    }
}

/// Mixes orders, refunds, larger totals, merges, days and changes of the period, and compares the count with a list of the orders.
async fn check_periods(mut choices: Choices<'_>) {
    let enforcement = *choices.pick(&["strict", "soft"]);
    let mut per = "day";
    let shop = Shop::open().await;
    shop.put("settings", json!({"timeZone": "Asia/Kathmandu"})).await;
    shop.set_cap(global_cap(1000, per, "conversion", enforcement)).await;

    let mut today = date(2026, 6, 1);
    let mut orders = Vec::new();
    let mut refunded = Vec::new();
    let mut totals = std::collections::BTreeMap::new();
    for step in 0..60 {
        let action = choices.below(10);
        eprintln!("step {step}: action {action} on {today}, per {per}");
        match action {
            0 => {
                today += jiff::Span::new().days(*choices.pick(&[1, 1, 1, 2, 5, 26]));
                shop.settle_at(&format!("{today}T{}:00+05:45", choices.pick(&["00:01", "12:00", "23:30"]))).await;
            }
            1 | 2 => {
                per = *choices.pick(&["day", "week", "month", "lifetime"]);
                let edit = shop.set_cap(global_cap(1000, per, "conversion", enforcement));
                let delay = choices.below(30);
                let order = async {
                    for _ in 0..delay {
                        tokio::task::yield_now().await;
                    }
                    shop.numbered_order(step, 10).await;
                };
                tokio::join!(edit, order);
                orders.push((step, today));
            }
            3 | 4 if !orders.is_empty() => {
                let (number, day) = orders.swap_remove(choices.below(orders.len()));
                if choices.below(2) == 0 && !totals.contains_key(&number) {
                    shop.post(&format!("profiles/m{step}/merge"), json!({"from": format!("c{number}")})).await;
                }
                shop.numbered_order(number, -10).await;
                refunded.push((number, day));
            }
            5 if !refunded.is_empty() => {
                let (number, day) = refunded.swap_remove(choices.below(refunded.len()));
                let total = totals.entry(number).or_insert(10);
                *total += 10;
                shop.revive_order(number, *total).await;
                orders.push((number, day));
            }
            _ => {
                shop.numbered_order(step, 10).await;
                orders.push((step, today));
            }
        }

        let first_day = match per {
            "day" => today,
            "week" => today - jiff::Span::new().days(today.weekday().to_monday_zero_offset()),
            "month" => today.first_of_month(),
            _ => date(2026, 1, 1),
        };
        let expected = orders.iter().filter(|(_, day)| *day >= first_day).count();
        assert_eq!(shop.spent_units().await, expected, "step {step}: {enforcement}, {per}, {today}, {orders:?}");
    }
}

#[test]
fn a_global_cap_counts_the_standing_orders_of_its_present_period() {
    for seed in 0..soak(3) {
        let bytes = random_bytes("periods", seed);
        PausedRuntime::new().block_on(check_periods(Choices::new(&bytes)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_metric_keeps_its_past_under_another_aggregation_or_a_shorter_window() {
    let shop = Shop::open().await;
    let metric = json!({"id": "m", "name": "m", "aggregation": "sum", "events": ["buy"], "per": {"hours": 100}});
    shop.import(json!({"behavioral-metrics": [metric]})).await;
    let buy = |order: &str, value: i32| json!({"customerId": "ann", "type": "buy", "orderId": order, "value": value});
    for (day, value) in [("2", 90), ("3", 20), ("4", 10)] {
        shop.travel_to(&format!("2026-06-0{day}T12:00:00Z"));
        shop.report("events", buy(day, value)).await;
    }

    for (patch, expected) in [
        (json!({"aggregation": "avg"}), 40),
        (json!({"aggregation": "max"}), 90),
        (json!({"per": {"hours": 30}}), 20),
        (json!({"aggregation": "sum"}), 30),
    ] {
        shop.put("behavioral-metrics/m", patch).await;
        assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], expected);
    }

    for (order, value, expected) in [("5", 1, 31), ("2", -40, 31), ("3", -5, 26)] {
        let mut event = buy(order, value);
        if value < 0 {
            event["refundId"] = json!("part");
        }
        shop.report("events", event).await;
        assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], expected);
    }

    // The events of the longest window stay, and refunds still reach them.
    shop.put("behavioral-metrics/m", json!({"per": {"hours": 100}})).await;
    assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], 76);

    for patch in [json!({"per": {"hours": 101}}), json!({"aggregation": "count"})] {
        assert_refused(&shop.by(Role::Admin, "PUT", "behavioral-metrics/m", patch).await, 409, "would restart");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shortened_window_counts_late_and_imported_events_again_after_its_revert() {
    let shop = Shop::open().await;
    shop.import(json!({"behavioral-metrics": [{"id": "m", "name": "m", "events": ["buy"], "per": {"hours": 100}}]}))
        .await;
    let buy = json!({"customerId": "ann", "type": "buy"});
    shop.report("events", buy.clone()).await;

    let set = shop.publish(json!([{"kind": "behavioral-metrics", "id": "m", "set": {"per": {"hours": 1}}}])).await;
    shop.travel_to("2026-06-03T12:00:00Z");
    shop.report("events", buy).await;
    shop.import(json!({"history": [{"customerId": "ann", "type": "buy", "timestamp": "2026-06-02T12:00:00Z"}]})).await;
    assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], 1);

    let copy = Shop::open().await;
    copy.import(json!({"behavioral-metrics": [shop.get("behavioral-metrics/m").await]})).await;
    copy.put("behavioral-metrics/m", json!({"per": {"hours": 100}})).await;

    shop.act(Role::Admin, &set, "revert", Value::Null).await;
    assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], 3);

    let lowered = shop.put("behavioral-metrics/m", json!({"per": {"hours": 1}, "keptHours": 1, "restart": true})).await;
    assert!(lowered["warnings"].to_string().contains("discarded"), "{lowered}");
    let longer = shop.by(Role::Admin, "PUT", "behavioral-metrics/m", json!({"keptHours": 2})).await;
    assert_refused(&longer, 409, "would restart");
}

#[tokio::test(start_paused = true)]
async fn no_route_discards_the_events_of_a_metric_without_a_restart() {
    let shop = Shop::open().await;
    shop.import(json!({"behavioral-metrics": [{"id": "m", "name": "m", "events": ["buy"], "per": {"hours": 24}}]}))
        .await;
    let file = json!({"behavioral-metrics": [shop.get("behavioral-metrics/m").await]});

    let longer = json!({"per": {"hours": 720}, "restart": true});
    let set = shop.publish(json!([{"kind": "behavioral-metrics", "id": "m", "set": longer}])).await;
    shop.report("events", json!({"customerId": "ann", "type": "buy"})).await;
    shop.travel_to("2026-06-05T12:00:00Z");

    let shorter = json!({"per": {"hours": 24}, "keptHours": 24});
    let draft = json!({"name": "Shorter", "changes": [{"kind": "behavioral-metrics", "id": "m", "set": shorter}]});
    for refused in [
        shop.by(Role::Admin, "PUT", "behavioral-metrics/m", shorter).await,
        shop.by(Role::Admin, "POST", "import", file).await,
        shop.by(Role::Admin, "POST", "change-sets", draft).await,
        shop.try_action(Role::Admin, &set, "revert", Value::Null).await,
    ] {
        assert!(refused.json().to_string().contains("would discard"), "{}", refused.json());
    }
    assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], 1);

    let archived = shop.put("behavioral-metrics/m", json!({"status": "archived"})).await;
    assert!(archived["warnings"].to_string().contains("stops counting"), "{archived}");
}

#[tokio::test(start_paused = true)]
async fn a_write_warns_if_it_ends_a_count_that_its_inverse_could_not_get_back() {
    let cap = |per: &str| json!({"scope": "profile", "limit": 2, "per": per, "countOn": "conversion"});
    for (old, new, warns) in [
        (cap("lifetime"), json!([cap("week")]), true),
        (cap("lifetime"), json!([]), true),
        (cap("lifetime"), json!([{"scope": "global", "limit": 5}]), true),
        (cap("week"), json!([cap("day")]), false),
        (cap("week"), json!([]), false),
    ] {
        let shop = Shop::with_cap(old.clone()).await;
        let set = shop.draft(Role::Editor, json!([{"kind": "offers", "id": "a", "set": {"caps": new}}])).await;
        let file = json!({"offers": [{"id": "a", "caps": new}]});
        for answer in
            [set, shop.post("import?dryRun=true", file).await, shop.put("offers/a", json!({"caps": new})).await]
        {
            assert_eq!(answer.to_string().contains("stops counting"), warns, "{answer}");
        }

        let undone = shop.by(Role::Admin, "PUT", "offers/a", json!({"caps": [old]})).await;
        assert_eq!(undone.status == 409, warns);
    }
}

#[tokio::test(start_paused = true)]
async fn a_crowded_rolling_metric_is_exact() {
    let shop = Shop::open().await;
    shop.post("behavioral-metrics", json!({"name": "m", "events": ["visit"], "per": {"hours": 24}})).await;
    for _ in 0..200 {
        shop.node.clock.advance(Duration::from_secs(1));
        shop.report("events", json!({"customerId": "ann", "type": "visit"})).await;
    }

    shop.travel_to("2026-06-02T12:00:50.500Z");
    assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], 150);
}

#[tokio::test(start_paused = true)]
async fn a_profile_cap_needs_a_restart_where_the_history_lacks_its_past() {
    for (event, placement) in [("decision", None), ("click", Some("Top")), ("impression", None)] {
        let shop = Shop::open().await;
        shop.activity().await;
        let cap = |per| json!({"scope": "profile", "limit": 1, "per": per, "countOn": event, "placementId": placement});
        shop.set_cap(cap("day")).await;
        if event == "impression" {
            let path = "/cluster/tenants/default/quotas?wait=all";
            shop.node.call_as(Role::Operator, "PUT", path, r#"{"historySeconds": 200000}"#).await;
        }

        assert_refused(&shop.by(Role::Admin, "PUT", "offers/a", json!({"caps": [cap("week")]})).await, 409, "restart");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_cap_on_decisions_counts_no_impression() {
    let shop = Shop::open().await;
    shop.set_cap(json!({"scope": "profile", "limit": 1, "countOn": "decision"})).await;

    shop.report("respond", json!({"customerId": "ann", "offerId": "a", "outcome": "impression"})).await;
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);
    assert!(names(&shop.recommend("ann").await).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_raised_history_covers_a_longer_cap_only_once_it_has_grown() {
    let shop = Shop::open().await;
    let cap = |per| json!({"scope": "profile", "limit": 1, "per": per});
    shop.set_cap(cap("day")).await;
    for seconds in [200_000, 2_000_000, 3_000_000] {
        let body = json!({"historySeconds": seconds}).to_string();
        shop.node.call_as(Role::Operator, "PUT", "/cluster/tenants/default/quotas?wait=all", &body).await;
    }
    assert_refused(&shop.by(Role::Admin, "PUT", "offers/a", json!({"caps": [cap("week")]})).await, 409, "restart");

    shop.travel_to("2026-06-07T12:00:00Z");
    shop.set_cap(cap("week")).await;
}

#[tokio::test(start_paused = true)]
async fn a_forecast_refuses_a_new_period_of_a_running_global_cap() {
    let shop = Shop::open().await;
    shop.set_cap(global_cap(5, "day", "impression", "strict")).await;
    settle().await;
    shop.sell_out().await;

    for (per, status) in [("day", 200), ("week", 400)] {
        let change =
            json!({"kind": "offers", "id": "a", "set": {"caps": [global_cap(9, per, "impression", "strict")]}});
        let body = json!({"until": "2026-06-03", "decisionsPerDay": 10, "profiles": {"request": {"channel": "web"}}, "changes": [change]});
        let reply = shop.by(Role::Admin, "POST", "forecast", body).await;
        assert_eq!(reply.status, status, "{}", String::from_utf8_lossy(&reply.bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn a_set_warns_if_it_deletes_an_offer_whose_count_cannot_return() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 2, "countOn": "decision"})).await;
    let set = shop.draft(Role::Admin, json!([{"kind": "offers", "id": "a", "delete": true, "force": true}])).await;
    assert!(set["warnings"].to_string().contains("stops counting"), "{set}");
}

#[tokio::test(start_paused = true)]
async fn a_channel_keeps_its_name_while_that_decides_what_a_metric_counts() {
    let shop = Shop::open().await;
    let filters =
        |name: &str| json!({"conditions": [{"conditions": [{"field": "channel", "operator": "eq", "value": name}]}]});
    shop.import(json!({
        "channels": [{"id": "c1", "name": "kiosk"}, {"id": "c2", "name": "fax"}],
        "behavioral-metrics": [{"id": "m", "name": "m", "events": ["buy"], "filters": filters("kiosk")}],
    }))
    .await;

    let rename = json!({"name": "terminal"});
    assert_refused(&shop.by(Role::Admin, "PUT", "channels/c1", rename.clone()).await, 409, "would count other events");
    let file = json!({"channels": [{"id": "c1", "name": "fax"}, {"id": "c2", "name": "kiosk"}]});
    let swapped = shop.by(Role::Admin, "POST", "import", file).await.json();
    assert!(swapped["lines"].to_string().contains("would count other events"), "{swapped}");
    shop.put("channels/c2", json!({"name": "telex"})).await;
    let outdated = json!({"name": "faxed", "events": ["buy"], "filters": filters("fax")});
    assert_refused(&shop.by(Role::Admin, "POST", "behavioral-metrics", outdated).await, 400, "no channel is named");

    let metric = json!({"filters": filters("terminal"), "restart": true});
    let changes = [("channels", "c1", rename), ("behavioral-metrics", "m", metric)];
    shop.publish(json!(changes.map(|(kind, id, set)| json!({"kind": kind, "id": id, "set": set})))).await;
    shop.report("events", json!({"customerId": "ann", "type": "buy", "channel": "terminal"})).await;
    assert_eq!(shop.get("profiles/ann").await["metrics"]["m"], 1);
}
