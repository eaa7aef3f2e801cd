//! Change sets: drafting, publishing and scheduling.

mod addresses;
mod approval;
mod catalogs;
mod composing;
mod consent;
mod data;
mod edits;
mod end_state;
mod importing;
mod large;
pub mod laws;
mod past;
mod reverting;
mod studio;

use std::time::Duration;

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::node::{Reply, key_of};
use crate::real_cases::{Shop, names};

/// The changes that launch the offer `B` for gold customers.
fn launch() -> Value {
    let gold = json!({"attribute": "tier", "operator": "eq", "value": "gold"});
    json!([
        {"kind": "offers", "set": {"name": "B", "status": "active", "priority": 90, "caps": [{"scope": "global", "limit": 5000}]}},
        {"kind": "creatives", "set": {"name": "B web", "status": "active", "offerId": "B", "channelId": "web", "content": "B"}},
        {"kind": "qualification-rules", "set": {"name": "Gold", "ruleType": "attribute_condition", "scope": "offer", "scopeId": "B", "config": gold}},
    ])
}

fn update_a(set: Value) -> Value {
    json!([{"kind": "offers", "id": "A", "set": set}])
}

fn path(set: &Value) -> String {
    format!("change-sets/{}", set["id"].as_str().unwrap())
}

/// Checks the status of a refusal, and that its message has these words.
#[track_caller]
fn assert_refused(reply: &Reply, status: u16, words: &str) {
    let problem = reply.json().to_string().replace("\\\"", "\"");
    assert!(reply.status == status && problem.contains(words), "{} {problem}", reply.status);
}

impl Shop {
    async fn by(&self, role: Role, method: &str, path: &str, body: Value) -> Reply {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.node.call_as(role, method, &format!("/api/v1/{path}"), &body).await
    }

    async fn draft(&self, role: Role, changes: Value) -> Value {
        let reply = self.by(role, "POST", "change-sets", json!({"name": "Launch", "changes": changes})).await;
        assert_eq!(reply.status, 201, "{}", reply.json());
        reply.json()
    }

    async fn try_action(&self, role: Role, set: &Value, action: &str, body: Value) -> Reply {
        self.by(role, "POST", &format!("{}/{action}", path(set)), body).await
    }

    async fn act(&self, role: Role, set: &Value, action: &str, body: Value) -> Value {
        let reply = self.try_action(role, set, action, body).await;
        assert_eq!(reply.status, 200, "{action}: {}", reply.json());
        reply.json()
    }

    async fn publish(&self, changes: Value) -> Value {
        self.act(Role::Admin, &self.draft(Role::Admin, changes).await, "publish", Value::Null).await
    }

    /// Waits until a set is no longer scheduled.
    async fn after_schedule(&self, set: &Value) -> Value {
        for _ in 0..60 {
            let set = self.get(&path(set)).await;
            if set["status"] != "scheduled" {
                return set;
            }
            // Each read rehearses all schedules, and the node looks for due sets only once a second.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        panic!("the set stays scheduled");
    }

    /// Waits until a gold customer gets `offer`. A budget's first units need a moment to reach a shard.
    async fn wait_for(&self, offer: &str) {
        for _ in 0..3_000 {
            if self.offers_for(json!({"tier": "gold"})).await.iter().any(|name| name == offer) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("{offer} is never proposed");
    }
}

#[tokio::test(start_paused = true)]
async fn a_set_changes_nothing_until_it_is_published_as_one_revision() {
    let shop = Shop::open().await;
    let set = shop.draft(Role::Drafter, launch()).await;
    assert_eq!((&set["status"], set["hash"].as_str().unwrap().len()), (&json!("draft"), 64));
    assert_eq!(set["effects"][2]["after"]["scopeId"], set["changes"][0]["id"]);
    assert_eq!(shop.by(Role::Viewer, "GET", "offers/B", Value::Null).await.status, 404);
    assert_eq!(shop.try_action(Role::Drafter, &set, "publish", Value::Null).await.status, 403);

    let published = shop.act(Role::Editor, &set, "publish", Value::Null).await;
    assert_eq!([&published["status"], &published["published"]["by"]], ["published", "editor"]);
    for entity in ["offers/B", "creatives/B%20web", "qualification-rules/Gold"] {
        assert_eq!(shop.get(entity).await["revision"], published["publishedRevision"]);
    }
    shop.wait_for("B").await;
    assert!(!shop.offers_for(json!({"tier": "lead"})).await.contains(&"B".to_owned()));
    assert_refused(&shop.try_action(Role::Editor, &set, "publish", Value::Null).await, 409, "already published");
    assert_eq!(shop.by(Role::Admin, "DELETE", &path(&set), Value::Null).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn a_set_creates_every_entity_of_the_fixture_at_a_later_time() {
    let shop = Shop::open().await;
    shop.node.call("DELETE", "/api/v1/channels/web", "").await;
    let fixture = include_str!("../../../../engine/tests/golden/catalog_fixture.ndjson").lines();
    let lines = fixture.map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mut changes: Vec<_> = lines
        .map(|line| json!({"kind": line["kind"], "id": line["id"], "create": true, "set": line["body"]}))
        .collect();
    changes.push(json!({"kind": "decision-flows", "id": "flow_base", "publish": true}));
    changes.push(json!({"kind": "behavioral-metrics", "set": {"name": "visits", "events": ["visit"]}}));
    changes.push(json!({"kind": "categories", "set": {"name": "Gifts"}}));
    let set = shop.draft(Role::Admin, changes.into()).await;
    shop.travel_to("2026-06-03T12:00:00Z");
    shop.act(Role::Admin, &set, "publish", Value::Null).await;
    assert_eq!(shop.get("categories/Gifts").await["id"], "cat_gifts");
    shop.act(Role::Admin, &set, "revert", Value::Null).await;
    assert_eq!(shop.get("offers").await["items"].as_array().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_change_is_refused_at_its_member_and_nothing_is_stored() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"emergencyExcluded": true})).await;
    let sets = shop.get("change-sets").await;
    for (change, pointer) in [
        (json!({"kind": "offers", "id": "A", "set": {"priority": 101}}), "set/priority"),
        (
            json!({"kind": "offers", "id": "A", "set": {"priority": 1, "emergencyExcluded": false}}),
            "set/emergencyExcluded",
        ),
        (json!({"kind": "offers", "id": "nobody", "set": {"priority": 1}}), "id"),
        (json!({"kind": "offers", "id": "A", "publish": true}), "publish"),
        (json!({"kind": "offers", "id": "A", "delete": true, "set": {}}), "delete"),
        (json!({"kind": "coupons", "set": {}}), "kind"),
        (json!({"kind": "settings", "set": {"requireApproval": true}}), "set/requireApproval"),
    ] {
        let body = json!({"name": "Bad", "changes": [launch()[0], change]});
        assert_eq!(
            shop.by(Role::Admin, "POST", "change-sets", body).await.pointers(),
            [format!("/changes/1/{pointer}")]
        );
    }
    assert_eq!(shop.get("change-sets").await, sets);
}

#[tokio::test(start_paused = true)]
async fn a_later_write_is_a_conflict_that_names_the_entity_and_applies_nothing() {
    let shop = Shop::open().await;
    let set = shop.draft(Role::Editor, json!([launch()[0], update_a(json!({"priority": 1}))[0]])).await;
    shop.put("offers/a", json!({"priority": 2})).await;
    assert_refused(&shop.try_action(Role::Editor, &set, "publish", Value::Null).await, 409, r#"the offer "A" (a)"#);
    assert_eq!(shop.by(Role::Viewer, "GET", "offers/B", Value::Null).await.status, 404);
    // Sending back what was read does not hide the conflict. Leaving out the revision does.
    assert_refused(&shop.by(Role::Editor, "PUT", &path(&set), set.clone()).await, 409, r#"the offer "A""#);
    shop.put(&path(&set), json!({"changes": update_a(json!({"priority": 1}))})).await;
    shop.act(Role::Editor, &set, "publish", Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn a_set_whose_meaning_has_changed_is_a_conflict() {
    let shop = Shop::open().await;
    shop.publish(launch()).await;
    let rule = json!({"name": "Adults", "ruleType": "expression", "scope": "offer", "scopeId": "A", "config": {"expression": "customer.age > 17"}});
    let by_name = shop.draft(Role::Editor, json!([{"kind": "qualification-rules", "set": rule}])).await;
    let without_rule = shop.draft(Role::Editor, json!([{"kind": "offers", "id": "B", "set": {"priority": 99}}])).await;
    shop.put("offers/a", json!({"name": "Old"})).await;
    shop.post("offers", json!({"name": "A"})).await;
    shop.node.call("DELETE", "/api/v1/qualification-rules/Gold", "").await;
    assert_refused(&shop.try_action(Role::Editor, &by_name, "publish", Value::Null).await, 409, "Adults");
    assert_refused(&shop.try_action(Role::Editor, &without_rule, "publish", Value::Null).await, 409, r#"offer "B""#);
}

#[tokio::test(start_paused = true)]
async fn a_deletion_in_a_set_respects_opt_outs() {
    let shop = Shop::open().await;
    let set = shop.draft(Role::Admin, json!([{"kind": "offers", "id": "A", "delete": true, "force": true}])).await;
    let unforced = shop.draft(Role::Admin, json!([{"kind": "offers", "id": "A", "delete": true}])).await;

    shop.call("PATCH", "profiles/ann/preferences", json!({"optOut": [{"scope": "offer", "id": "A"}]})).await;
    assert_refused(&shop.try_action(Role::Admin, &unforced, "publish", Value::Null).await, 409, "opt-outs");
    assert_refused(&shop.try_action(Role::Editor, &set, "publish", Value::Null).await, 409, "opt-outs");
    shop.act(Role::Admin, &set, "publish", Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn a_scheduled_set_is_published_at_its_time_or_suspended() {
    let shop = Shop::open().await;
    let sets = [
        shop.draft(Role::Editor, launch()).await,
        shop.draft(Role::Editor, update_a(json!({"priority": 1}))).await,
        shop.draft(Role::Editor, json!([{"kind": "channels", "set": {"name": "app"}}])).await,
    ];
    let past = shop.try_action(Role::Editor, &sets[0], "publish", json!({"at": "2026-05-31"})).await;
    assert_eq!(past.pointers(), ["/at"]);
    shop.put("settings", json!({"timeZone": "Europe/Paris"})).await;
    for set in &sets {
        let scheduled = shop.act(Role::Editor, set, "publish", json!({"at": "2026-06-08"})).await;
        assert_eq!([&scheduled["status"], &scheduled["publishAt"]], ["scheduled", "2026-06-07T22:00:00Z"]);
    }
    shop.put("offers/a", json!({"priority": 2})).await;
    shop.act(Role::Editor, &sets[2], "unschedule", Value::Null).await;
    assert_eq!(shop.get("change-sets?status=scheduled").await["items"].as_array().unwrap().len(), 2);

    shop.travel_to("2026-06-07T22:00:00Z");
    assert_eq!(shop.after_schedule(&sets[0]).await["published"]["by"], "editor");
    let suspended = shop.after_schedule(&sets[1]).await;
    assert_eq!(suspended["status"], "suspended");
    assert_eq!(shop.get("troubles").await["suspendedChangeSets"][0]["problem"], suspended["problem"]);
    assert_eq!(shop.get("offers/a").await["priority"], 2);
    assert_eq!(shop.get(&path(&sets[2])).await["status"], "draft");
    shop.wait_for("B").await;

    let repaired = shop.put(&path(&sets[1]), json!({"changes": update_a(json!({"priority": 1}))})).await;
    assert_eq!(repaired["status"], "suspended");
    assert!(repaired["problem"].as_str().unwrap().contains("and then edited"), "{repaired}");
}

#[tokio::test(start_paused = true)]
async fn two_people_who_edit_one_set_get_a_conflict() {
    let shop = Shop::open().await;
    let set = shop.draft(Role::Editor, launch()).await;
    shop.put(&path(&set), json!({"name": "Renamed"})).await;
    let request = axum::http::Request::put(format!("/api/v1/{}", path(&set)))
        .header("x-api-key", key_of(Role::Editor))
        .header("content-type", "application/json")
        .header("if-match", set["revision"].to_string());
    assert_eq!(shop.node.send(request.body(set.to_string().into()).unwrap()).await.status, 412);
    assert_refused(&shop.try_action(Role::Editor, &set, "publish", json!({"hash": set["hash"]})).await, 409, "hash");
}

#[tokio::test(start_paused = true)]
async fn a_drafter_can_neither_fill_the_quota_nor_push_out_history() {
    let shop = Shop::open().await;
    shop.operate("PUT", "tenants/default/quotas", json!({"changeSetBytes": 256 << 10})).await;
    let trace =
        shop.post("simulate", json!({"customerId": "ann", "trace": true})).await["meta"]["trace"]["record"].clone();
    let audit = shop.get("audit").await;
    let set = shop.draft(Role::Drafter, launch()).await;
    shop.draft(Role::Drafter, launch()).await;
    let third = shop.by(Role::Drafter, "POST", "change-sets", json!({"name": "More", "changes": launch()})).await;
    assert_refused(&third, 409, "changeSetBytes");
    let others = shop.draft(Role::Editor, launch()).await;
    assert_eq!(shop.by(Role::Drafter, "DELETE", &path(&others), Value::Null).await.status, 403);
    // Each step of the history is a stored record.
    let count_records = async || shop.node.meta_state().await.catalog().records().count();
    let records = count_records().await;
    for _ in 0..3 {
        assert_eq!(shop.by(Role::Drafter, "PUT", &path(&set), json!({})).await.status, 200);
    }
    assert_eq!(count_records().await, records);
    assert_eq!(shop.get("audit").await, audit);
    shop.put("offers/a", json!({"status": "paused"})).await;
    assert_eq!(shop.post("replay", json!({"trace": trace})).await["same"], true);

    for priority in 1..=10 {
        shop.publish(update_a(json!({"priority": priority}))).await;
    }
    assert_eq!(shop.get("change-sets?status=published").await["items"].as_array().unwrap().len(), 8);
    assert!(names(&shop.simulate("ann").await).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_set_may_need_the_work_of_several_steps() {
    let shop = Shop::open().await;
    shop.flow(json!([]), json!({})).await;
    let changes = vec![json!({"kind": "decision-flows", "id": "main", "publish": true}); 9];
    assert_eq!(shop.publish(changes.into()).await["status"], "published");
}
