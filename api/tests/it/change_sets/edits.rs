//! Counts belong to what they count: the law "Edits" of docs/adr/0079, and its known cases.

use proffer_engine::limits::CHANGE_SET_WARNINGS_MAX;
use proffer_fuzz::{Choices, soak};

use super::laws::random_bytes;
use super::*;
use crate::node::PausedRuntime;

impl Shop {
    async fn add_spent_metric(&self) {
        let metric = json!({"id": "m", "name": "spent", "aggregation": "sum", "outcomes": ["conversion", "click"]});
        self.import(json!({"behavioral-metrics": [metric]})).await;
    }

    /// Reports an order of Ann for the offer `a`, or its refund.
    async fn convert(&self, order: usize, value: i32) {
        let body = json!({"customerId": "ann", "offerId": "a", "outcome": "conversion",
            "orderId": order.to_string(), "conversionValue": value});
        self.report("respond", body).await;
    }

    async fn spent_metric(&self) -> Value {
        self.get("profiles/ann").await["metrics"]["spent"].take()
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_metric_keeps_counting() {
    let shop = Shop::open().await;
    shop.add_spent_metric().await;
    shop.convert(1, 900).await;

    shop.put("behavioral-metrics/m", json!({"status": "paused"})).await;
    shop.convert(2, 50).await;
    assert_eq!(shop.spent_metric().await, Value::Null);

    shop.put("behavioral-metrics/m", json!({"status": "active", "outcomes": ["click", "conversion"]})).await;
    assert_eq!(shop.spent_metric().await, 950);
}

#[tokio::test(start_paused = true)]
async fn a_changed_or_returning_metric_needs_a_restart() {
    let shop = Shop::open().await;
    shop.add_spent_metric().await;
    shop.convert(1, 900).await;

    shop.put("behavioral-metrics/m", json!({"restart": true})).await;
    assert_eq!(shop.spent_metric().await, 900, "the flag alone resets nothing");
    shop.put("behavioral-metrics/m", json!({"per": "day", "restart": true})).await;
    assert_eq!(shop.spent_metric().await, 0);

    shop.node.ok("DELETE", "/api/v1/behavioral-metrics/m?force=true", "").await;
    let mut metric = json!({"name": "spent", "events": ["buy"]});
    assert_refused(&shop.by(Role::Admin, "POST", "behavioral-metrics", metric.clone()).await, 409, "would restart");
    metric["restart"] = json!(true);
    shop.post("behavioral-metrics", metric).await;
}

#[tokio::test(start_paused = true)]
async fn a_first_global_cap_on_a_live_offer_warns_once() {
    let shop = Shop::open().await;

    for is_new in [true, false] {
        let answer = shop.put("offers/a", json!({"caps": [daily_cap()]})).await;
        assert_eq!(answer["warnings"].to_string().contains("does not count all earlier events"), is_new);
    }
}

#[tokio::test(start_paused = true)]
async fn a_budget_changes_its_event_only_with_a_restart() {
    let shop = Shop::open().await;
    let budget = |event: &str| json!({"budget": {"maxDailyBudget": 5, "costPerAction": 5, "countOn": event}});
    shop.put("offers/a", budget("conversion")).await;

    assert_refused(&shop.by(Role::Admin, "PUT", "offers/a", budget("click")).await, 409, "would restart");
}

#[tokio::test(start_paused = true)]
async fn restarts_are_counted_beyond_the_limit_of_warnings() {
    let shop = Shop::open().await;
    let mut offers = Vec::new();
    let mut changes = Vec::new();
    for number in 0..=CHANGE_SET_WARNINGS_MAX {
        let id = format!("o{number}");
        let cap = json!({"key": id, "scope": "global", "limit": 100});
        offers.push(json!({"id": id, "name": id, "status": "active"}));
        changes.push(json!({"kind": "offers", "id": id, "set": {"caps": [cap]}}));
    }
    shop.import(json!({"offers": offers})).await;

    let set = shop.draft(Role::Editor, json!(changes)).await;
    assert!(set["warnings"].to_string().contains("in all, 501 offers"), "{set}");
}

#[tokio::test(start_paused = true)]
async fn an_archived_metric_collects_nothing_and_returns_only_with_a_restart() {
    let shop = Shop::open().await;
    shop.add_spent_metric().await;
    shop.convert(1, 900).await;

    shop.put("behavioral-metrics/m", json!({"status": "archived"})).await;
    let before = shop.get("profiles/ann/export").await["metricSeries"].take();
    shop.convert(2, 7).await;
    assert!(before.is_array());
    assert_eq!(shop.get("profiles/ann/export").await["metricSeries"], before);

    let reply = shop.by(Role::Admin, "PUT", "behavioral-metrics/m", json!({"status": "paused"})).await;
    assert_refused(&reply, 409, "would restart");

    shop.put("behavioral-metrics/m", json!({"status": "active", "restart": true})).await;
    shop.convert(3, 50).await;
    assert_eq!(shop.spent_metric().await, 50);
}

/// Returns a rule, a policy and a guardrail, each with its kind. Each hides all offers once `spent` is 500 or more.
fn readers_of_spent() -> [(&'static str, Value); 3] {
    let condition = |operator: &str| {
        let config = json!({"metric": "spent", "operator": operator, "value": 500});
        json!({"name": "Reader", "ruleType": "metric_condition", "config": config})
    };
    let guardrail = json!({"name": "Reader", "mode": "hard", "expression": "metric.spent < 500"});
    [("qualification-rules", condition("lt")), ("contact-policies", condition("gte")), ("guardrails", guardrail)]
}

#[tokio::test(start_paused = true)]
async fn no_status_of_a_metric_changes_what_its_readers_decide() {
    for (kind, reader) in readers_of_spent() {
        let shop = Shop::open().await;
        shop.add_spent_metric().await;
        shop.convert(1, 900).await;
        shop.post(kind, reader).await;

        for (status, expected) in [("active", 200), ("paused", 200), ("draft", 200), ("archived", 409)] {
            let reply = shop.by(Role::Admin, "PUT", "behavioral-metrics/m", json!({"status": status})).await;
            assert_eq!(reply.status, expected, "{kind}, {status}: {}", reply.json());

            for (customer, is_served) in [("ann", false), ("ben", true)] {
                let answer = shop.post("simulate", json!({"customerId": customer, "channel": "web"})).await;
                assert_eq!(answer["count"] != 0, is_served, "{kind}, {status}, {customer}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_metric_is_archived_only_with_its_readers_and_gets_no_new_one() {
    for (kind, reader) in readers_of_spent() {
        let shop = Shop::open().await;
        shop.add_spent_metric().await;
        shop.post(kind, reader.clone()).await;

        let file = json!({"behavioral-metrics": [{"id": "m", "status": "archived"}]});
        assert_refused(&shop.by(Role::Admin, "POST", "import", file).await, 400, "is archived");

        let archive = |kind: &str, id: &str| json!({"kind": kind, "id": id, "set": {"status": "archived"}});
        shop.publish(json!([archive("behavioral-metrics", "m"), archive(kind, "Reader")])).await;

        let path = format!("{kind}/Reader");
        shop.post("import", json!({kind: [shop.get(&path).await]})).await;
        assert_refused(&shop.by(Role::Admin, "PUT", &path, json!({"status": "active"})).await, 400, "is archived");

        shop.node.ok("DELETE", &format!("/api/v1/{path}"), "").await;
        assert_refused(&shop.by(Role::Admin, "POST", kind, reader).await, 400, "is archived");
    }
}

#[tokio::test(start_paused = true)]
async fn a_revert_warns_about_a_reader_whose_metric_is_archived_by_now() {
    for (kind, reader) in readers_of_spent() {
        let shop = Shop::open().await;
        shop.add_spent_metric().await;
        shop.post(kind, reader).await;
        let deletion = shop.publish(json!([{"kind": kind, "id": "Reader", "delete": true}])).await;
        shop.put("behavioral-metrics/m", json!({"status": "archived"})).await;

        let revert = shop.act(Role::Admin, &deletion, "revert", Value::Null).await.to_string();
        assert!(revert.contains("DOES NOT MATCH THE CATALOG") && revert.contains("is archived"), "{kind}: {revert}");
    }
}

fn daily_cap() -> Value {
    json!({"scope": "global", "limit": 1000, "per": "day", "countOn": "conversion"})
}

/// Returns edits of one field: the entity's kind and id, the field and its value. The first eleven are always accepted.
fn edits() -> Vec<(&'static str, &'static str, &'static str, Value)> {
    let offer = |field, value| ("offers", "a", field, value);
    let metric = |field, value| ("behavioral-metrics", "m", field, value);
    let cap = |field: &str, value| {
        let mut cap = daily_cap();
        cap[field] = value;
        offer("caps", json!([cap]))
    };

    vec![
        offer("name", json!("Renamed")),
        offer("status", json!("paused")),
        offer("status", json!("archived")),
        cap("key", json!("renamed")),
        cap("limit", json!(1)),
        cap("per", json!("week")),
        cap("per", json!("lifetime")),
        metric("status", json!("paused")),
        metric("description", json!("Revenue")),
        metric("outcomes", json!(["click", "conversion"])),
        metric("aggregation", json!("max")),
        metric("outcomes", json!(["click"])),
        metric("aggregation", json!("count")),
        metric("per", json!("week")),
        offer("caps", json!([])),
        cap("window", json!("rolling")),
        cap("scope", json!("profile")),
        cap("countOn", json!("click")),
        cap("returnOnRefund", json!(false)),
    ]
}

/// The routes that write an entity.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Route {
    Entity,
    Import,
    ChangeSet,
}

/// Returns the answer to an accepted write. Only a restart may be the reason for a refusal.
fn accepted(reply: &Reply) -> Option<Value> {
    let answer = reply.json();
    assert!(reply.status.is_success() || answer.to_string().contains("would restart"), "{answer}");
    reply.status.is_success().then_some(answer)
}

async fn try_edit(shop: &Shop, route: Route, kind: &str, id: &str, mut patch: Value) -> Option<Value> {
    eprintln!("{route:?}: {kind} {patch}");
    match route {
        Route::Entity => accepted(&shop.by(Role::Admin, "PUT", &format!("{kind}/{id}"), patch).await),
        Route::Import => {
            patch["id"] = json!(id);
            accepted(&shop.by(Role::Admin, "POST", "import", json!({kind: [patch]})).await)
        }
        Route::ChangeSet => {
            let body = json!({"name": "Edit", "changes": [{"kind": kind, "id": id, "set": patch}]});
            let set = accepted(&shop.by(Role::Admin, "POST", "change-sets", body).await)?;
            accepted(&shop.try_action(Role::Admin, &set, "publish", Value::Null).await)
        }
    }
}

/// Makes and undoes every edit, in a random order and by random routes, while orders and refunds arrive.
async fn check_edits(mut choices: Choices<'_>) {
    let shop = Shop::with_cap(daily_cap()).await;
    shop.add_spent_metric().await;
    let mut pending: Vec<_> = edits().into_iter().enumerate().collect();
    let mut orders = 0;
    let mut orders_before_restart = 0;

    while !pending.is_empty() {
        let (number, (kind, id, field, value)) = pending.swap_remove(choices.below(pending.len()));
        let original = shop.get(&format!("{kind}/{id}")).await[field].take();

        // Only a revert takes an offer out of the archive.
        let drawn = *choices.pick(&[Route::Entity, Route::Import, Route::ChangeSet]);
        let route = if value == "archived" { Route::ChangeSet } else { drawn };
        let edited = try_edit(&shop, route, kind, id, json!({field: value})).await;

        shop.node.clock.advance(Duration::from_millis(10));
        shop.convert(number, 10).await;
        if choices.below(4) == 0 {
            shop.convert(number, -10).await;
        } else {
            orders += 1;
        }

        let undone = match &edited {
            None => None,
            Some(set) if route == Route::ChangeSet => {
                accepted(&shop.try_action(Role::Admin, set, "revert", Value::Null).await)
            }
            Some(_) => try_edit(&shop, route, kind, id, json!({field: original})).await,
        };
        assert_eq!(undone.is_some(), number < 11);
        if edited.is_some() && undone.is_none() {
            shop.put("offers/a", json!({"caps": [daily_cap()], "restart": true})).await;
            orders_before_restart = orders;
            // The shards learn of the new account.
            tokio::time::sleep(Duration::from_secs(2)).await;
        }

        let budget = shop.get("offers/a/budget?consistency=linearizable").await;
        assert_eq!(budget["spent"], orders - orders_before_restart);
        assert_eq!(shop.spent_metric().await, 10 * orders);
    }
}

#[test]
fn an_edit_and_its_inverse_are_refused_or_change_no_count() {
    for seed in 0..soak(2) {
        let bytes = random_bytes("edits", seed);
        PausedRuntime::new().block_on(check_edits(Choices::new(&bytes)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_saved_restart_has_a_warning_even_while_its_offer_is_a_draft() {
    let shop = Shop::open().await;
    shop.import(json!({"offers": [{"id": "new", "name": "New", "status": "draft"}]})).await;

    let changes = json!([{"kind": "offers", "id": "new", "set": {"caps": [daily_cap()], "restart": true}}]);
    let set = shop.draft(Role::Editor, changes).await;
    assert!(set["warnings"].to_string().contains("publishing may reset"), "{set}");
}
