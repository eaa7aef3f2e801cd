//! A revert restores what a set has changed, and loses no count, opt-out or exclusion.

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{assert_refused, launch, path, update_a};
use crate::real_cases::Shop;

impl Shop {
    async fn revert(&self, set: &Value) -> Value {
        self.act(Role::Admin, set, "revert", Value::Null).await
    }

    /// Returns an entity or the settings without the members that every write changes.
    async fn body(&self, path: &str) -> Value {
        let mut body = self.get(path).await;
        body.as_object_mut()
            .unwrap()
            .retain(|name, _| !["id", "numericId", "revision", "createdAt", "updatedAt"].contains(&&**name));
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
            json!({"priority": 1, "tags": ["sale"], "budget": {"maxDailyBudget": 20, "maxImpressions": 90}}),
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
    shop.revert(&lifting).await;
    assert!(excluded().await);
}

#[tokio::test(start_paused = true)]
async fn a_set_says_beforehand_if_a_revert_would_restart_a_count() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 5000})).await;
    shop.post("behavioral-metrics", json!({"name": "visits", "events": ["visit"]})).await;
    for (changes, reason) in [
        (update_a(json!({"caps": []})), "restart its count"),
        (json!([{"kind": "behavioral-metrics", "id": "visits", "set": {"events": ["login"]}}]), "counts are gone"),
        (update_a(json!({"status": "archived"})), "archived"),
        (json!([{"kind": "offers", "id": "A", "delete": true}]), "deletion cannot be undone"),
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
async fn a_cap_that_is_removed_and_added_again_shows_as_a_new_cap() {
    let cap = json!({"scope": "global", "limit": 1});
    let shop = Shop::with_cap(cap.clone()).await;
    let set =
        shop.draft(Role::Editor, json!([update_a(json!({"caps": []}))[0], update_a(json!({"caps": [cap]}))[0]])).await;
    assert_eq!(
        [&set["effects"][0]["newCaps"], &set["revertible"]],
        [&json!(["global-lifetime-impression"]), &json!(false)]
    );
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
