//! A revert restores what a set has changed, and loses no count, opt-out or exclusion.

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{assert_refused, launch, path, update_a};
use crate::node::Node;
use crate::real_cases::Shop;

fn deletion(kind: &str, id: &str) -> Value {
    json!({"kind": kind, "id": id, "delete": true})
}

fn creation(kind: &str, id: &str, mut body: Value) -> Value {
    body["name"] = json!(id);
    json!({"kind": kind, "id": id, "create": true, "set": body})
}

/// Returns changes whose entities and settings need each other. The first two create nothing.
fn linked_catalog() -> Vec<Value> {
    let inventory = json!({"id": "i", "type": "inventory", "phase": 1, "position": 0});
    let cap = json!({"scope": "profile", "limit": 3, "countOn": "liked"});
    vec![
        json!({"kind": "settings", "set": {"outcomes": [{"key": "liked", "sentiment": "positive"}], "defaultFlowKey": "main"}}),
        json!({"kind": "decision-flows", "id": "main", "publish": true}),
        creation("decision-flows", "main", json!({"key": "main", "draftConfig": {"version": 2, "nodes": [inventory]}})),
        creation("channels", "mail", json!({})),
        creation("placements", "top", json!({"channelId": "mail"})),
        creation("offers", "capped", json!({"status": "active", "caps": [cap]})),
        creation("offers", "hello", json!({"status": "active", "kind": "fallback"})),
        creation(
            "creatives",
            "tile",
            json!({"status": "active", "offerId": "hello", "channelId": "mail", "content": "Hi"}),
        ),
        creation("collections", "all", json!({})),
        creation(
            "activities",
            "home",
            json!({"placementId": "top", "collectionId": "all", "fallbackOfferId": "hello"}),
        ),
        creation("sites", "shop", json!({"kind": "proffer", "siteKey": "shop", "tokenVersion": 2})),
    ]
}

impl Shop {
    async fn revert_with_approval(&self, set: &Value) {
        let approved = self.approve(&self.revert(set).await).await;
        self.act(Role::Admin, &approved, "publish", Value::Null).await;
    }

    async fn revert(&self, set: &Value) -> Value {
        self.act(Role::Admin, set, "revert", Value::Null).await
    }

    /// Returns an entity or the settings without the members that every write changes.
    async fn body(&self, path: &str) -> Value {
        let mut body = self.get(path).await;
        body.as_object_mut().unwrap().retain(|name, _| {
            !["lastNumericIds", "numericId", "revision", "createdAt", "updatedAt", "publishedAt"].contains(&&**name)
        });
        body
    }
}

#[tokio::test(start_paused = true)]
async fn sets_are_reverted_in_reverse_order_down_to_nested_members() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"budget": {"maxDailyBudget": 10, "costPerAction": 1}})).await;
    let before = [shop.body("offers/a").await, shop.body("settings").await];
    let first = shop
        .publish(update_a(
            json!({"priority": 1, "tags": ["sale"], "budget": {"maxDailyBudget": 20, "maxImpressions": 90}, "restart": true}),
        ))
        .await;
    let second =
        shop.publish(json!([update_a(json!({"priority": 2}))[0], {"kind": "settings", "set": {"maxSlots": 3}}])).await;
    assert_refused(&shop.try_action(Role::Admin, &first, "revert", Value::Null).await, 409, r#"the offer "A""#);

    let inverse = shop.revert(&second).await;
    assert_eq!([&inverse["status"], &inverse["reverts"]], [&json!("published"), &second["id"]]);
    shop.revert(&first).await;
    assert_eq!([shop.body("offers/a").await, shop.body("settings").await], before);
    assert_eq!(shop.get(&path(&second)).await["revertedBy"], inverse["id"]);
    assert_eq!(shop.try_action(Role::Admin, &second, "revert", Value::Null).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn an_unseen_launch_is_deleted_and_a_seen_one_is_paused_with_its_rule() {
    let shop = Shop::open().await;
    shop.revert(&shop.publish(launch()).await).await;
    assert_eq!(shop.by(Role::Viewer, "GET", "offers/B", Value::Null).await.status, 404);

    let set = shop.publish(launch()).await;
    shop.wait_for("B").await;
    shop.show(&shop.recommend("ann").await).await;
    shop.revert(&set).await;
    assert_eq!(
        [&shop.get("offers/B").await["status"], &shop.get("qualification-rules/Gold").await["status"]],
        ["paused", "active"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_revert_deletes_nothing_that_others_have_built_on() {
    let shop = Shop::open().await;
    let set = shop.publish(json!([{"kind": "categories", "set": {"name": "Gifts"}}])).await;
    shop.put("offers/a", json!({"categoryId": "Gifts"})).await;
    shop.revert(&set).await;
    assert_eq!(shop.get("offers/a").await["categoryId"], "cat_gifts");
}

#[tokio::test(start_paused = true)]
async fn a_revert_lifts_no_exclusion() {
    let shop = Shop::open().await;
    let excluded = async || shop.get("offers/a").await["emergencyExcluded"] == true;
    let earlier = shop.publish(update_a(json!({"priority": 1}))).await;
    let excluding = shop.publish(update_a(json!({"emergencyExcluded": true}))).await;
    assert_refused(&shop.try_action(Role::Admin, &excluding, "revert", Value::Null).await, 409, "never lifts");
    shop.revert(&earlier).await;
    assert!(excluded().await);

    let lifting = shop.publish(update_a(json!({"emergencyExcluded": false}))).await;
    let both = shop.publish(update_a(json!({"priority": 2, "emergencyExcluded": true}))).await;
    shop.revert(&both).await;
    assert!(excluded().await);
    shop.put("offers/a", json!({"emergencyExcluded": false})).await;
    let inverse = shop.revert(&lifting).await;
    assert!(!inverse["warnings"].to_string().contains("cannot be reverted"), "{inverse}");
    assert!(excluded().await);
}

#[tokio::test(start_paused = true)]
async fn a_set_says_beforehand_if_it_discards_data_for_good() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 5000})).await;
    shop.post("behavioral-metrics", json!({"name": "visits", "events": ["visit"]})).await;
    shop.post("code-pools", json!({"name": "Codes", "offerId": "A", "kind": "generated"})).await;

    for (changes, reason) in [
        (json!([{"kind": "behavioral-metrics", "id": "visits", "delete": true, "force": true}]), "counts are gone"),
        (json!([{"kind": "code-pools", "id": "Codes", "delete": true, "force": true}]), "codes are gone"),
        (json!([{"kind": "offers", "id": "A", "delete": true, "force": true}]), "opt-outs"),
    ] {
        let set = shop.publish(changes).await;
        assert!(set["revertible"] == false && set["warnings"].to_string().contains(reason), "{set}");
        assert_refused(&shop.try_action(Role::Admin, &set, "revert", Value::Null).await, 409, reason);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_rule_returns_and_an_activated_draft_is_paused() {
    let shop = Shop::open().await;
    shop.rule(json!({"expression": "customer.age > 17"})).await;
    shop.post("offers", json!({"name": "Draft"})).await;
    let rule = shop.body("qualification-rules/Rule").await;
    let changes = json!([{"kind": "qualification-rules", "id": "Rule", "delete": true}, {"kind": "offers", "id": "Draft", "set": {"status": "active"}}]);
    shop.revert(&shop.publish(changes).await).await;
    assert_eq!(shop.body("qualification-rules/Rule").await, rule);
    assert_eq!(shop.get("offers/Draft").await["status"], "paused");
}

#[tokio::test(start_paused = true)]
async fn a_published_flow_returns_to_its_version_and_its_status() {
    let shop = Shop::open().await;
    shop.flow(json!([]), json!({})).await;
    shop.put("settings", json!({"defaultFlowKey": null})).await;
    let mut draft = shop.put("decision-flows/main", json!({"status": "paused"})).await["draftConfig"].clone();
    let original = draft.clone();
    draft["nodes"][0]["id"] = json!("other");
    shop.revert(
        &shop
            .publish(json!([{"kind": "decision-flows", "id": "main", "set": {"draftConfig": draft}, "publish": true}]))
            .await,
    )
    .await;
    let flow = shop.get("decision-flows/main").await;
    assert_eq!([&flow["status"], &flow["draftConfig"]], [&json!("paused"), &original]);
    assert_eq!(shop.get("decision-flows/main/versions").await["items"][2]["draftConfig"], original);
}

#[tokio::test(start_paused = true)]
async fn a_revert_waits_for_approval_like_any_other_set() {
    let shop = Shop::open().await;
    let set = shop.publish(launch()).await;
    shop.require_approval().await;
    let inverse = shop.revert(&set).await;
    assert_eq!([&inverse["status"], &shop.get("offers/B").await["status"]], ["inReview", "active"]);
    shop.wait_for("B").await;
    shop.show(&shop.recommend("ann").await).await;
    shop.act(Role::Editor, &shop.approve(&inverse).await, "publish", Value::Null).await;
    assert_eq!([&shop.get(&path(&set)).await["status"], &shop.get("offers/B").await["status"]], ["reverted", "paused"]);
}

#[tokio::test(start_paused = true)]
async fn a_launch_is_reverted_after_one_of_its_rules_was_deleted_and_came_back() {
    let shop = Shop::open().await;
    let set = shop.publish(launch()).await;
    shop.revert(&shop.publish(json!([{"kind": "qualification-rules", "id": "Gold", "delete": true}])).await).await;
    shop.revert(&set).await;
    assert_eq!(shop.get("qualification-rules").await["items"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn the_largest_launch_is_reverted() {
    let shop = Shop::open().await;
    let offers =
        (0..100).map(|number| json!({"kind": "offers", "set": {"name": format!("O{number}"), "status": "active"}}));
    shop.revert(&shop.publish(offers.collect()).await).await;
    assert_eq!(shop.get("offers?status=active").await["items"].as_array().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_cap_that_is_removed_and_added_again_shows_as_a_restart() {
    let cap = json!({"scope": "global", "limit": 1});
    let shop = Shop::with_cap(cap.clone()).await;
    let changes = json!([update_a(json!({"caps": []}))[0], update_a(json!({"caps": [cap], "restart": true}))[0]]);
    let set = shop.draft(Role::Editor, changes).await;
    assert!(set["warnings"][0].as_str().unwrap().starts_with(r#"the offer "A" (a): its cap"#), "{set}");
}

#[tokio::test(start_paused = true)]
async fn a_revert_that_pauses_also_pauses_a_rule_that_reaches_beyond_the_new_offer() {
    for other in [json!({"scope": "channel", "scopeId": "web"}), json!({"scope": "segment", "scopeId": "vip"})] {
        let shop = Shop::open().await;
        let mut changes = launch();
        changes[2]["set"] = json!({"name": "Gold", "ruleType": "segment_required", "config": {"requiredSegments": ["gold"]},
            "scopes": [{"scope": "offer", "scopeId": "B"}, other]});
        let set = shop.publish(changes).await;
        shop.require_approval().await;
        let inverse = shop.revert(&set).await;
        let paused: Vec<_> = inverse["effects"].as_array().unwrap().iter().map(|effect| &effect["name"]).collect();
        assert_eq!(paused, ["Gold", "B"], "{other}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_that_came_back_and_was_renamed_is_a_conflict_for_the_revert() {
    let shop = Shop::open().await;
    let set =
        shop.publish(json!([{"kind": "guardrails", "set": {"name": "G", "expression": "offer.margin >= 0"}}])).await;
    shop.revert(&shop.publish(json!([{"kind": "guardrails", "id": "G", "delete": true}])).await).await;
    shop.publish(json!([{"kind": "guardrails", "id": "G", "set": {"name": "H"}}])).await;
    assert_refused(&shop.try_action(Role::Admin, &set, "revert", Value::Null).await, 409, "was changed or deleted");
}

#[tokio::test(start_paused = true)]
async fn an_excluded_offer_keeps_its_former_names_until_the_exclusion_is_lifted() {
    let shop = Shop::open().await;
    shop.post("offers", json!({"name": "Other"})).await;
    let similar = shop.post("offers", json!({"name": "a "})).await;
    shop.put("offers/a", json!({"name": "Stopped", "emergencyExcluded": true})).await;
    assert_eq!(shop.put("offers/a", json!({"formerNames": []})).await["formerNames"], json!(["A"]));
    shop.put("offers", json!({"id": similar["id"], "priority": 1})).await;

    for (method, path, body) in [
        ("POST", "offers", json!({"name": " a"})),
        ("PUT", "offers/Other", json!({"name": "A"})),
        ("POST", "import", json!({"offers": [{"name": "A", "status": "active"}]})),
        ("POST", "change-sets", json!({"name": "Copy", "changes": [{"kind": "offers", "set": {"name": "A"}}]})),
    ] {
        let reply = shop.by(Role::Admin, method, path, body).await;
        assert!(reply.status.is_client_error() && reply.json().to_string().contains("former name"), "{path}");
    }

    let other_cluster = Node::start().await;
    other_cluster.ok("POST", "/api/v1/import", &json!({"offers": [shop.get("offers/a").await]}).to_string()).await;
    assert_refused(&other_cluster.call("POST", "/api/v1/offers", r#"{"name": "A"}"#).await, 409, "former name");

    assert_eq!(shop.put("offers/a", json!({"emergencyExcluded": false})).await["formerNames"], json!([]));
    shop.put("offers/Other", json!({"name": "A"})).await;
}

#[tokio::test(start_paused = true)]
async fn the_revert_of_a_lifted_exclusion_restores_the_former_names() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"name": "Stopped", "emergencyExcluded": true})).await;

    let lift = json!({"kind": "offers", "id": "a", "set": {"emergencyExcluded": false}});
    for changes in [json!([lift]), json!([{"kind": "offers", "set": {"name": "A"}}, lift])] {
        shop.revert(&shop.publish(changes).await).await;
        assert_eq!(shop.get("offers/a").await["formerNames"], json!(["A"]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_list_of_former_names_stops_a_rename_but_no_revert() {
    let shop = Shop::open().await;
    let names: Vec<_> = (0..15).map(|number| format!("Old {number}")).collect();
    shop.put("offers/a", json!({"emergencyExcluded": true, "formerNames": names})).await;
    let renaming = shop.publish(update_a(json!({"name": "B"}))).await;
    assert_refused(&shop.by(Role::Admin, "PUT", "offers/a", json!({"name": "C"})).await, 409, "16 former names");

    shop.revert(&renaming).await;
    let offer = shop.put("offers/a", json!({"emergencyExcluded": true, "formerNames": ["One more"]})).await;
    assert_eq!([&offer["name"], &offer["formerNames"][0]], ["A", "B"]);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_catalog_returns_under_its_ids_and_a_new_one_is_paused() {
    let shop = Shop::open().await;
    let changes = linked_catalog();
    let created = shop.publish(json!(changes)).await;

    let mut pruning = vec![json!({"kind": "settings", "set": {"outcomes": [], "defaultFlowKey": null}})];
    let mut bodies = vec![("settings".to_owned(), shop.body("settings").await)];
    for change in &changes[2..] {
        let [kind, id] = ["kind", "id"].map(|name| change[name].as_str().unwrap());
        let path = format!("{kind}/{id}");
        bodies.push((path.clone(), shop.body(&path).await));
        pruning.push(deletion(kind, id));
    }

    let pruned = shop.publish(pruning.into()).await;
    shop.act(Role::Admin, &pruned, "revert?restart=true", Value::Null).await;
    for (path, body) in bodies {
        assert_eq!(shop.body(&path).await, body);
    }

    shop.require_approval().await;
    shop.revert_with_approval(&created).await;
    for path in ["offers/capped", "activities/home", "decision-flows/main", "sites/shop"] {
        assert_eq!(shop.get(path).await["status"], "paused", "{path}");
    }
    assert!(shop.get("settings").await["defaultFlowKey"].is_null());
}

#[tokio::test(start_paused = true)]
async fn only_an_unedited_revert_uses_a_deleted_id_and_only_once() {
    let shop = Shop::open().await;
    let set = shop.publish(json!([deletion("offers", "a")])).await;
    shop.require_approval().await;

    let spare = shop.approve(&shop.revert(&set).await).await;
    let edit = shop.by(Role::Admin, "PUT", &path(&spare), json!({"name": "Edited"})).await;
    assert_refused(&edit, 409, "belonged to a deleted entity");

    shop.revert_with_approval(&set).await;
    assert_eq!(shop.get("offers/a").await["name"], "A");

    shop.put("settings", json!({"requireApproval": false})).await;
    shop.publish(json!([deletion("offers", "a")])).await;
    let late = shop.try_action(Role::Admin, &spare, "publish", Value::Null).await;
    assert_refused(&late, 409, "belonged to a deleted entity");
}

#[tokio::test(start_paused = true)]
async fn one_way_edits_are_reverted() {
    let shop = Shop::open().await;
    let policy = json!({"ruleType": "frequency_cap", "config": {"maxPerDay": 3}});
    shop.publish(json!([creation("collections", "all", json!({})), creation("contact-policies", "daily", policy)]))
        .await;

    for (kind, id, set) in [
        ("offers", "a", json!({"status": "archived"})),
        ("collections", "all", json!({"anyOf": ["sale"]})),
        ("contact-policies", "daily", json!({"scopes": [{"scope": "offer", "scopeId": "a"}]})),
        ("contact-policies", "daily", json!({"ruleType": "allow_override", "config": {"requiredSegments": ["vip"]}})),
    ] {
        let path = format!("{kind}/{id}");
        let before = shop.body(&path).await;
        shop.revert(&shop.publish(json!([{"kind": kind, "id": id, "set": set}])).await).await;
        assert_eq!(shop.body(&path).await, before);
    }
}

#[tokio::test(start_paused = true)]
async fn swapped_names_return_and_later_exclusions_stay() {
    for excluded in ["offers/a", "offers/other", "offers/new"] {
        let shop = Shop::open().await;
        shop.import(json!({"offers": [{"id": "other", "name": "Other"}]})).await;
        let changes = json!([
            {"kind": "offers", "id": "a", "set": {"name": "Other"}},
            {"kind": "offers", "id": "other", "set": {"name": "A"}},
            creation("offers", "new", json!({"status": "active"})),
        ]);
        let set = shop.publish(changes).await;
        shop.put(excluded, json!({"emergencyExcluded": true})).await;

        shop.revert(&set).await;
        assert_eq!(shop.get(excluded).await["emergencyExcluded"], true);
        for (path, name) in [("offers/a", "A"), ("offers/other", "Other")] {
            assert_eq!(shop.put(path, json!({"priority": 1})).await["name"], name);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_revert_under_approval_deletes_what_no_customer_can_see() {
    let shop = Shop::open().await;
    let set = shop.publish(json!([creation("offers", "draft", json!({}))])).await;
    shop.require_approval().await;
    shop.revert_with_approval(&set).await;
    assert_eq!(shop.by(Role::Viewer, "GET", "offers/draft", Value::Null).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_revert_keeps_the_entities_that_may_have_data_of_customers() {
    let shop = Shop::open().await;
    let fields = json!([{"name": "code", "dataType": "text", "isUnique": true}]);
    let changes = json!([
        creation("schemas", "crm", json!({"fields": fields})),
        creation("behavioral-metrics", "visits", json!({"events": ["visit"]})),
        creation("offers", "unseen", json!({})),
    ]);
    let set = shop.publish(changes).await;

    shop.revert(&set).await;
    assert_eq!(shop.get("schemas/crm").await["status"], "paused");
    assert_eq!(shop.get("behavioral-metrics/visits").await["status"], "paused");
    assert_eq!(shop.by(Role::Viewer, "GET", "offers/unseen", Value::Null).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_revert_deletes_a_reference_schema_only_with_its_own_rows() {
    let shop = Shop::open().await;
    let schema = json!({"entityType": "reference", "fields": [{"name": "code", "dataType": "text", "isUnique": true}]});
    let row = |id: &str, code: &str| json!({"kind": "rows", "id": id, "row": code, "set": {"code": code}});
    let unused = shop.publish(json!([creation("schemas", "unused", schema.clone()), row("unused", "own")])).await;
    shop.revert(&unused).await;
    assert_eq!(shop.by(Role::Viewer, "GET", "schemas/unused", Value::Null).await.status, 404);

    let used = shop.publish(json!([creation("schemas", "used", schema), row("used", "own")])).await;
    shop.publish(json!([row("used", "later")])).await;
    shop.revert(&used).await;
    shop.get("schemas/used/rows/later").await;
}

#[tokio::test(start_paused = true)]
async fn an_export_restarts_no_budget_that_a_revert_has_deleted() {
    let shop = Shop::open().await;
    let set = shop.publish(launch()).await;
    let file = json!({"offers": [shop.get("offers/B").await]});
    shop.revert(&set).await;

    assert_refused(&shop.by(Role::Admin, "POST", "import", file).await, 400, "would restart");
}

#[tokio::test(start_paused = true)]
async fn deleted_creatives_return_to_the_customers_who_saw_them() {
    let shop = Shop::open().await;
    shop.creative("first", "1").await;
    shop.creative("second", "2").await;
    for path in ["creatives/first", "creatives/second"] {
        shop.put(path, json!({"split": 0})).await;
    }
    let shown = async || shop.recommend("ann").await["decisions"][0]["creative"]["content"].take();
    let number = async |id: &str| shop.get(&format!("creatives/{id}")).await["numericId"].as_u64().unwrap();

    let file = json!({"channels": [{"name": "web"}], "offers": [{"name": "A"}]});
    let pruned = shop.post("import?prune=true", file).await;
    shop.revert(&pruned["changeSet"]).await;
    assert!(number("first").await < number("second").await);

    let set = shop.publish(json!([deletion("creatives", "first")])).await;
    shop.revert(&set).await;
    assert_eq!(shown().await, "1");
}

#[tokio::test(start_paused = true)]
async fn a_revert_counts_all_its_restarts_and_shows_each_in_its_effects() {
    // A set that is published at once looks for other warnings only in its first 1,000 writes.
    for (needs_approval, count) in [(true, 12), (false, 1_002)] {
        let shop = Shop::open().await;
        let file = |budget: Value| {
            let offer = |number| json!({"name": format!("O{number}"), "status": "active", "budget": budget});
            json!({"offers": (0..count).map(offer).collect::<Vec<_>>()})
        };
        shop.import(file(json!({"maxImpressions": 1}))).await;
        let lifted = shop.import(file(Value::Null)).await["changeSet"].take();
        if needs_approval {
            shop.require_approval().await;
        }

        let mut inverse = shop.act(Role::Admin, &lifted, "revert?restart=true", Value::Null).await;
        if needs_approval {
            assert!(inverse["warnings"].to_string().contains("in all, 12 offers"), "{inverse}");
            inverse = shop.act(Role::Admin, &shop.approve(&inverse).await, "publish", Value::Null).await;
        }
        assert!(
            inverse["warnings"].to_string().contains(&format!("in all, {count} offers")),
            "{}",
            inverse["warnings"]
        );

        let mut shown = 0;
        let mut query = Some(String::new());
        while let Some(cursor) = query {
            let page = shop.get(&format!("{}/effects?limit=100{cursor}", path(&inverse))).await;
            shown +=
                page["items"].as_array().unwrap().iter().filter(|effect| effect["restarts"][0].is_string()).count();
            query = page["nextCursor"].as_str().map(|cursor| format!("&cursor={cursor}"));
        }
        assert_eq!(shown, count);
    }
}

#[tokio::test(start_paused = true)]
async fn a_prune_is_reverted_as_one_and_hands_out_a_budget_again_only_on_request() {
    for needs_approval in [false, true] {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 5000})).await;
        shop.post("offers", json!({"name": "Plain", "status": "active"})).await;
        let expected = shop.body("offers/a").await;

        let pruned = shop.post("import?prune=true", json!({"channels": [{"name": "web"}]})).await["changeSet"].take();
        if needs_approval {
            shop.require_approval().await;
        }
        assert_refused(&shop.try_action(Role::Admin, &pruned, "revert", Value::Null).await, 409, "would restart");

        let inverse = shop.act(Role::Admin, &pruned, "revert?restart=true", Value::Null).await;
        assert!(inverse["warnings"].to_string().contains("does not count all earlier events"), "{inverse}");
        if needs_approval {
            shop.act(Role::Admin, &shop.approve(&inverse).await, "publish", Value::Null).await;
        }

        assert_eq!(shop.get("offers/Plain").await["status"], "active");
        assert_eq!(shop.body("offers/a").await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_cap_returns_without_its_count_only_with_a_restart() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 5000})).await;
    let before = shop.body("offers/a").await;
    let set = shop.publish(update_a(json!({"caps": []}))).await;
    assert_eq!(shop.try_action(Role::Admin, &set, "revert", Value::Null).await.pointers(), ["/changes/0/set/restart"]);

    shop.act(Role::Admin, &set, "revert?restart=true", Value::Null).await;
    assert_eq!(shop.body("offers/a").await, before);
}

#[tokio::test(start_paused = true)]
async fn a_restored_entity_keeps_its_position_in_lists_and_decisions() {
    let shop = Shop::open().await;
    shop.show(&shop.recommend("ann").await).await;

    for (kind, body) in [
        ("placements", json!({"channelId": "web"})),
        ("qualification-rules", json!({"ruleType": "segment_required", "config": {"requiredSegments": ["gold"]}})),
        ("contact-policies", json!({"ruleType": "cooldown", "config": {"cooldownHours": 48}})),
        ("guardrails", json!({"expression": "offer.name != 'A'"})),
    ] {
        shop.publish(json!([creation(kind, "old", body.clone()), creation(kind, "new", body)])).await;
        shop.revert(&shop.publish(json!([deletion(kind, "old")])).await).await;

        let first = shop.get(&format!("{kind}?limit=1")).await;
        let second = shop.get(&format!("{kind}?limit=1&cursor={}", first["nextCursor"].as_str().unwrap())).await;
        assert_eq!([&first["items"][0]["id"], &second["items"][0]["id"]], ["old", "new"], "{kind}");

        if kind != "placements" {
            let why = shop.get("why-not?customerId=ann&offerId=A&channel=web").await;
            assert_eq!(why["removed"]["ruleId"], "old", "{why}");
        }

        shop.publish(json!([deletion(kind, "old"), deletion(kind, "new")])).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_revert_makes_no_id_equal_to_another_name() {
    for (changes, later, words) in [
        (json!([deletion("offers", "a")]), json!({"id": "new", "name": "a"}), "is the name of another offer"),
        (update_a(json!({"name": "Old"})), json!({"id": "A", "name": "New"}), "is the id of another offer"),
    ] {
        let shop = Shop::open().await;
        let set = shop.publish(changes).await;
        shop.import(json!({"offers": [later]})).await;
        assert_refused(&shop.try_action(Role::Admin, &set, "revert", Value::Null).await, 409, words);
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_successor_gives_up_a_name_that_returns_as_an_id() {
    let shop = Shop::open().await;
    let successor = json!({"kind": "offers", "id": "new", "create": true, "set": {"name": "a", "status": "active"}});
    let set = shop.publish(json!([deletion("offers", "a"), successor])).await;
    shop.require_approval().await;

    shop.revert_with_approval(&set).await;
    assert_eq!([&shop.get("offers/a").await["name"], &shop.get("offers/new").await["name"]], ["A", "a (new)"]);
}

#[tokio::test(start_paused = true)]
async fn only_a_direct_call_deletes_an_empty_schema_or_metric_without_force() {
    let shop = Shop::open().await;
    let schema = json!({"fields": [{"name": "customerId", "dataType": "text", "isUnique": true}]});
    shop.publish(json!([creation("schemas", "crm", schema)])).await;
    let file = json!({"channels": [{"name": "web"}], "offers": [{"name": "A"}]});
    shop.post("behavioral-metrics", json!({"name": "views", "outcomes": ["impression"]})).await;

    let set = json!({"name": "Delete", "changes": [deletion("schemas", "crm")]});
    shop.require_approval().await;
    for path in ["schemas/crm", "schemas/crm?dryRun"] {
        assert_refused(&shop.by(Role::Admin, "DELETE", path, Value::Null).await, 403, "/api/v1/change-sets");
    }
    let reply = shop.by(Role::Admin, "POST", "change-sets", set).await;
    assert_refused(&reply, 409, "in a change set, with");
    assert_eq!(reply.pointers(), ["/changes/0/force"]);
    shop.put("settings", json!({"requireApproval": false})).await;

    let reply = shop.by(Role::Admin, "POST", "import?prune=true", file).await;
    assert_refused(&reply, 409, "--discard-data");
    assert_eq!(reply.pointers().len(), 2);

    assert_eq!(shop.by(Role::Editor, "DELETE", "behavioral-metrics/views", Value::Null).await.status, 204);

    shop.post("schemas/crm/rows", json!({"customerId": "ann"})).await;
    assert_refused(&shop.by(Role::Editor, "DELETE", "schemas/crm", Value::Null).await, 409, "remove its rows");
    assert_eq!(shop.by(Role::Editor, "DELETE", "schemas/crm?force=true", Value::Null).await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn an_archived_offer_with_a_global_cap_blocks_neither_a_revert_nor_an_older_file() {
    for by_file in [false, true] {
        let shop = Shop::with_cap(json!({"scope": "global", "limit": 5000})).await;
        let before = shop.get("offers/a").await;
        let bad = shop.post("import", json!({"offers": [{"id": "a", "status": "archived", "priority": 99}]})).await;

        let answer = if by_file {
            shop.post("import", json!({"offers": [before]})).await
        } else {
            shop.revert(&bad["changeSet"]).await
        };
        assert_eq!(answer.to_string().contains("stays archived"), by_file, "{answer}");

        let after = shop.get("offers/a").await;
        let status = if by_file { "archived" } else { "active" };
        assert_eq!([&after["status"], &after["priority"]], [&json!(status), &before["priority"]]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_rule_still_reads_a_metric_that_a_revert_has_paused() {
    let shop = Shop::open().await;
    let metric = creation("behavioral-metrics", "visits", json!({"events": ["visit"]}));
    let set = shop.publish(json!([metric, {"kind": "offers", "id": "a", "set": {"priority": 7}}])).await;

    let config = json!({"attribute": "metric.visits", "operator": "lt", "value": 1});
    shop.post("qualification-rules", json!({"name": "New", "ruleType": "attribute_condition", "config": config})).await;

    shop.act(Role::Admin, &set, "revert", Value::Null).await;
    assert_eq!(shop.get("behavioral-metrics/visits").await["status"], "paused");

    let answer = shop.post("simulate", json!({"customerId": "ann", "channel": "web"})).await;
    assert_eq!(answer["decisions"][0]["offerId"], "a");
}
