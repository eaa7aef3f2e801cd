//! A set is validated by its end state, with the readers of everything that it changes.

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::assert_refused;
use crate::real_cases::Shop;

fn create(kind: &str, id: &str, set: Value) -> Value {
    json!({"kind": kind, "id": id, "create": true, "set": set})
}

fn update(kind: &str, id: &str, set: Value) -> Value {
    json!({"kind": kind, "id": id, "set": set})
}

/// Checks that a set is refused with a message that has `words`.
async fn assert_conflict(shop: &Shop, changes: Value, words: &str) {
    let reply = shop.by(Role::Admin, "POST", "change-sets", json!({"name": "Part", "changes": changes})).await;
    assert_refused(&reply, 409, words);
}

/// Checks that `change` is refused alone, and accepted with `remedy` in either order. Then publishes both.
async fn assert_needs(shop: &Shop, change: Value, remedy: Value, words: &str) {
    assert_conflict(shop, json!([change]), words).await;
    shop.draft(Role::Admin, json!([remedy, change])).await;
    shop.publish(json!([change, remedy])).await;
}

/// Returns a shop whose creative `banner` shows the field `fee` of the category `Cards`.
async fn shop_with_fee() -> Shop {
    let shop = Shop::open().await;
    shop.post("categories", json!({"name": "Cards", "customFields": [{"name": "fee", "type": "number"}]})).await;
    shop.put("offers/a", json!({"categoryId": "Cards"})).await;
    shop.creative("banner", "{{fee|free}}").await;
    shop
}

#[tokio::test(start_paused = true)]
async fn a_custom_field_is_renamed_together_with_its_reader() {
    let shop = shop_with_fee().await;
    let rename = update("categories", "Cards", json!({"customFields": [{"name": "price", "type": "number"}]}));
    let show = update("creatives", "banner", json!({"content": "{{price|free}}"}));
    assert_needs(&shop, rename, show, r#"the creative "banner" (banner) would become invalid at /content"#).await;

    let remove = update("categories", "Cards", json!({"customFields": []}));
    assert_needs(&shop, remove, update("creatives", "banner", json!({"status": "archived"})), "price").await;
}

#[tokio::test(start_paused = true)]
async fn a_column_is_removed_only_together_with_the_rule_that_reads_it() {
    let shop = Shop::open().await;
    let key = json!({"name": "id", "dataType": "text", "isUnique": true});
    shop.post("schemas", json!({"name": "crm", "fields": [key, {"name": "age", "dataType": "integer"}]})).await;
    let config = json!({"attribute": "age", "operator": "gt", "value": 17});
    shop.post("qualification-rules", json!({"name": "Adults", "ruleType": "attribute_condition", "config": config}))
        .await;

    let remove = update("schemas", "crm", json!({"fields": [key]}));
    let archive = update("qualification-rules", "Adults", json!({"status": "archived"}));
    assert_needs(&shop, remove, archive, r#"no schema has the column "customer.age""#).await;
}

#[tokio::test(start_paused = true)]
async fn a_column_is_removed_only_together_with_the_training_feature_that_reads_it() {
    let shop = Shop::open().await;
    let key = json!({"name": "id", "dataType": "text", "isUnique": true});
    shop.post("schemas", json!({"name": "crm", "fields": [key, {"name": "age", "dataType": "integer"}]})).await;
    shop.put("settings", json!({"trainingData": {"features": ["customer.age"]}})).await;
    assert_refused(&shop.by(Role::Admin, "PUT", "schemas/crm", json!({"fields": [key]})).await, 409, "trainingData");

    let remove = update("schemas", "crm", json!({"fields": [key]}));
    let unset = json!({"kind": "settings", "set": {"trainingData": null}});
    assert_needs(&shop, remove, unset, r#"no schema has the column "customer.age""#).await;
}

#[tokio::test(start_paused = true)]
async fn readers_other_than_creatives_block_the_deletion_of_a_category() {
    let shop = shop_with_fee().await;
    let delete = async || shop.by(Role::Admin, "DELETE", "categories/Cards?force=true", Value::Null).await;
    shop.post("guardrails", json!({"name": "Cheap", "expression": "offer.fee < 9"})).await;
    assert_refused(&delete().await, 409, r#"the guardrail "Cheap""#);

    shop.put("guardrails/Cheap", json!({"status": "archived"})).await;
    shop.put("settings", json!({"trainingData": {"features": ["offer.fee"]}})).await;
    assert_refused(&delete().await, 409, "trainingData");

    shop.put("settings", json!({"trainingData": null})).await;
    assert_eq!(delete().await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn a_flow_changes_together_with_its_schema_and_its_readers() {
    let schema = |key: &str| json!({"name": "crm", "fields": [{"name": key, "dataType": "text", "isUnique": true}]});
    let publish = |key: &str, prefix: &str| {
        let sources = json!([{"schemaId": "crm", "lookupKey": key, "prefix": prefix}]);
        let nodes = json!([{"id": "i", "type": "inventory", "phase": 1, "position": 0},
            {"id": "e", "type": "enrich", "phase": 1, "position": 1, "config": {"sources": sources}}]);
        let set = json!({"draftConfig": {"version": 2, "nodes": nodes}});
        json!({"kind": "decision-flows", "id": "main", "publish": true, "set": set})
    };

    let shop = Shop::open().await;
    shop.post("schemas", schema("id")).await;
    shop.post("decision-flows", json!({"key": "main", "name": "main"})).await;
    shop.publish(json!([publish("id", "row")])).await;
    assert_needs(&shop, update("schemas", "crm", schema("code")), publish("code", "row"), "unique field").await;

    shop.creative("banner", "{{row.code|none}}").await;
    let show = update("creatives", "banner", json!({"content": "{{crm.code|none}}"}));
    assert_needs(&shop, publish("code", "crm"), show, r#"unknown prefix "row""#).await;
}

#[tokio::test(start_paused = true)]
async fn two_entities_swap_a_unique_value() {
    let shop = shop_with_fee().await;
    shop.activity().await;
    shop.post("offers", json!({"name": "B"})).await;

    for (kind, field, mut body) in [
        ("placements", "key", json!({"channelId": "web"})),
        ("activities", "key", json!({"placementId": "Top", "collectionId": "All", "fallbackOfferId": "F"})),
        ("sub-categories", "name", json!({"categoryId": "Cards"})),
        ("code-pools", "code", json!({"kind": "shared"})),
        ("sites", "siteKey", json!({"kind": "proffer"})),
    ] {
        for (id, value, offer) in [("one", "summer", "A"), ("two", "winter", "B")] {
            body["name"] = json!(id);
            body[field] = json!(value);
            if kind == "code-pools" {
                body["offerId"] = json!(offer);
            }
            shop.publish(json!([create(kind, id, body.clone())])).await;
        }

        let take = |id: &str, value: &str| update(kind, id, json!({field: value}));
        assert_needs(&shop, take("one", "winter"), take("two", "summer"), "choose a different").await;
        assert_conflict(&shop, json!([take("one", "summer")]), "choose a different").await;
        assert_conflict(&shop, json!([take("two", "winter")]), "choose a different").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_placement_changes_together_with_its_creatives() {
    let shop = Shop::open().await;
    shop.post("channels", json!({"name": "app"})).await;
    shop.creative("banner", "A").await;

    let placement = create("placements", "side", json!({"name": "Side", "channelId": "web", "contentTypes": ["html"]}));
    let place = update("creatives", "banner", json!({"placementId": "side", "contentType": "html"}));
    let retype = update("placements", "side", json!({"contentTypes": ["image"]}));
    assert_conflict(&shop, json!([placement, place, retype]), "the creative banner").await;

    shop.publish(json!([placement, place])).await;
    let follow = update("creatives", "banner", json!({"contentType": "image"}));
    assert_needs(&shop, retype, follow, "the creative banner").await;

    let to_app = |kind: &str, id: &str| update(kind, id, json!({"channelId": "app"}));
    assert_needs(&shop, to_app("placements", "side"), to_app("creatives", "banner"), "cannot move").await;
}

#[tokio::test(start_paused = true)]
async fn an_activity_has_a_fallback_creative_at_the_end() {
    let shop = Shop::open().await;
    shop.activity().await;
    shop.put("creatives/F", json!({"contentType": "html"})).await;
    shop.put("placements/Top", json!({"contentTypes": ["html"]})).await;

    let retype = update("placements", "Top", json!({"contentTypes": ["image"]}));
    let creative = |content_type: &str| update("creatives", "F", json!({"contentType": content_type}));
    assert_conflict(&shop, json!([retype, creative("video")]), "fallback offer").await;
    assert_needs(&shop, retype, creative("image"), "fallback offer").await;

    shop.post("placements", json!({"name": "Side", "channelId": "web"})).await;
    shop.put("creatives/F", json!({"placementId": "Top"})).await;
    let to_side = |kind: &str, id: &str| update(kind, id, json!({"placementId": "Side"}));
    assert_needs(&shop, to_side("creatives", "F"), to_side("activities", "Start"), "fallback offer").await;
}

#[tokio::test(start_paused = true)]
async fn a_sub_category_moves_together_with_its_offers() {
    let shop = Shop::open().await;
    shop.import(json!({"categories": [{"name": "Cards"}, {"name": "Loans"}]})).await;
    shop.post("categories/Cards/sub-categories", json!({"name": "Gold"})).await;
    shop.put("offers/a", json!({"categoryId": "Cards", "subCategoryId": "Gold"})).await;

    let to_loans = |kind: &str, id: &str| update(kind, id, json!({"categoryId": "Loans"}));
    assert_needs(&shop, to_loans("sub-categories", "Gold"), to_loans("offers", "a"), "cannot move").await;
}

#[tokio::test(start_paused = true)]
async fn a_category_and_its_sub_category_come_and_go_in_any_order() {
    let shop = Shop::open().await;
    let changes = json!([
        create("sub-categories", "gold", json!({"name": "Gold", "categoryId": "cards"})),
        create("categories", "cards", json!({"name": "Cards"})),
    ]);
    shop.post("what-if", json!({"changes": changes})).await;
    shop.publish(changes).await;

    let delete = |kind: &str, id: &str| json!({"kind": kind, "id": id, "delete": true, "force": true});
    shop.publish(json!([delete("categories", "cards"), delete("sub-categories", "gold")])).await;
}

#[tokio::test(start_paused = true)]
async fn a_stale_reader_leaves_the_archive_only_with_its_correction() {
    let shop = shop_with_fee().await;
    shop.put("creatives/banner", json!({"status": "archived"})).await;
    shop.put("categories/Cards", json!({"customFields": []})).await;

    let reply = shop.by(Role::Admin, "PUT", "creatives/banner", json!({"status": "active"})).await;
    assert_eq!(reply.pointers(), ["/content"]);
    shop.put("creatives/banner", json!({"status": "active", "content": "Free"})).await;
}

#[tokio::test(start_paused = true)]
async fn an_export_unarchives_a_stale_creative_under_approval() {
    let shop = shop_with_fee().await;
    let file = json!({"creatives": [shop.get("creatives/banner").await]});
    shop.put("creatives/banner", json!({"status": "archived"})).await;
    shop.put("categories/Cards", json!({"customFields": []})).await;
    shop.require_approval().await;

    let reply = shop.by(Role::Admin, "POST", "import?replace=true", file).await;
    assert_eq!(reply.status, 202, "{}", reply.json());
    let set = shop.approve(&reply.json()["changeSet"]).await;
    shop.act(Role::Admin, &set, "publish", Value::Null).await;
    assert_eq!(shop.get("creatives/banner").await["status"], "active");
}

#[tokio::test(start_paused = true)]
async fn a_deletion_names_its_blockers_and_discards_no_later_exclusion() {
    let shop = shop_with_fee().await;
    let delete = |force: bool| json!({"kind": "offers", "id": "a", "delete": true, "force": force});
    assert_conflict(&shop, json!([delete(false)]), r#"the creative "banner" (banner) refers to the offer "A" (a)"#)
        .await;

    let changes = json!([delete(true), create("offers", "new", json!({"name": "A", "status": "active"}))]);
    // The second exclusion only repeats the first.
    for _ in 0..2 {
        let set = shop.draft(Role::Admin, changes.clone()).await;
        shop.put("offers/a", json!({"emergencyExcluded": true})).await;
        assert_refused(&shop.try_action(Role::Admin, &set, "publish", Value::Null).await, 409, "exclusion comes first");
    }

    shop.publish(changes).await;
}

#[tokio::test(start_paused = true)]
async fn a_repeated_warning_names_only_its_first_entities() {
    let shop = shop_with_fee().await;
    let changes = (0..30).map(|number| json!({"kind": "offers", "set": {"name": format!("Draft {number}")}}));
    let warnings = shop.draft(Role::Admin, changes.collect()).await["warnings"].to_string();
    assert_eq!(warnings.matches("NOT LIVE").count(), 11, "{warnings}");
    assert!(warnings.contains("further entities"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn a_name_cannot_return_after_the_same_set_has_made_it_an_id() {
    let shop = Shop::open().await;
    let rename = |name: &str| update("offers", "a", json!({"name": name}));
    let changes = json!([rename("Away"), create("offers", "A", json!({"name": "Other"})), rename("A")]);
    assert_conflict(&shop, changes, "is the id of another offer").await;
}

#[tokio::test(start_paused = true)]
async fn a_pool_whose_code_a_creative_shows_can_only_be_replaced() {
    let shop = Shop::open().await;
    shop.post("code-pools", json!({"name": "Old", "offerId": "A", "kind": "shared", "code": "SALE"})).await;
    shop.creative("banner", "Use {{promotion.code}}").await;
    assert_refused(&shop.by(Role::Admin, "DELETE", "code-pools/Old", Value::Null).await, 409, "no code pool");

    let successor = json!({"kind": "code-pools", "set": {"name": "New", "offerId": "A", "kind": "generated"}});
    shop.publish(json!([{"kind": "code-pools", "id": "Old", "delete": true}, successor])).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_cannot_clear_only_one_field_of_its_category() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"category": "Shoes"})).await;

    let whole = shop.get("offers/a").await;
    let partial = json!({"name": "A", "category": "Shoes", "categoryId": whole["categoryId"]});
    for body in [whole, partial] {
        for field in ["category", "categoryId"] {
            let mut line = body.clone();
            line[field] = Value::Null;
            assert_refused(&shop.by(Role::Admin, "POST", "import", json!({"offers": [line]})).await, 400, "only one");
            assert_refused(&shop.by(Role::Admin, "PUT", "offers/a", line).await, 400, "only one");
        }
        assert_eq!(shop.put("offers/a", body).await["category"], "Shoes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_that_has_an_id_as_its_name_renames_nothing() {
    let shop = Shop::open().await;
    shop.import(json!({"offers": [{"name": "a", "priority": 7}]})).await;

    let offer = shop.get("offers/a").await;
    assert_eq!((&offer["name"], &offer["priority"]), (&json!("A"), &json!(7)));
}

#[tokio::test(start_paused = true)]
async fn a_revert_only_pauses_a_pool_that_a_newer_creative_shows_and_warns_about_it() {
    let shop = Shop::open().await;
    let pool = json!({"name": "Sale", "offerId": "A", "kind": "shared", "code": "SALE"});
    let set = shop.publish(json!([{"kind": "code-pools", "set": pool}])).await;
    shop.creative("banner", "Use {{promotion.code}}").await;

    let inverse = shop.act(Role::Admin, &set, "revert", Value::Null).await;
    assert!(inverse["warnings"].to_string().contains("no active code pool"), "{inverse}");
    assert_eq!(shop.get("code-pools/Sale").await["status"], "paused");
}
