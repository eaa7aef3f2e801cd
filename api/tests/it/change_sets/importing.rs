//! An import is one change set, which is validated by its end state.

use std::collections::BTreeSet;

use proffer_engine::catalog::Role;
use proffer_fuzz::Choices;
use serde_json::{Value, json};

use super::catalogs::{APPLY, Export, all_items, node_with, node_with_every_kind, text};
use super::{assert_refused, path, update_a};
use crate::real_cases::{NOTHING, Shop, names};

/// Returns an import of the active offers `O0`, `O1` and so on.
fn offers(count: usize, priority: u32) -> Value {
    let offer = |number: usize| json!({"name": format!("O{number}"), "status": "active", "priority": priority});
    json!({"offers": Value::from_iter((0..count).map(offer))})
}

async fn stored_offers(shop: &Shop) -> Vec<Value> {
    all_items(&shop.node, "offers?limit=1000").await
}

/// Imports as a drafter, and returns the stored draft.
async fn draft_by_import(shop: &Shop, file: Value) -> Value {
    let reply = shop.by(Role::Drafter, "POST", "import", file).await;
    let answer = reply.json();
    assert_eq!(reply.status, 202, "{answer}");

    let link = &answer["changeSet"];
    assert_eq!(link["status"], "inReview");
    assert!(text(link, "url").contains(text(link, "id")), "{link}");

    let set = shop.get(&path(link)).await;
    assert_eq!(set["hash"], link["hash"]);
    set
}

#[tokio::test(start_paused = true)]
async fn an_offer_stays_live_if_its_import_fails_on_a_profile() {
    let shop = Shop::open().await;
    let file = |priority: u32, age: u32, customer: &str| {
        json!({
            "offers": [{"name": "A", "priority": priority}],
            "qualification-rules": [{"name": "Age", "ruleType": "attribute_condition", "scope": "offer",
                "scopeId": "A", "config": {"attribute": "age", "operator": "gt", "value": age}}],
            "profiles": [{"customerId": customer, "attributes": {"age": 20}}],
        })
    };
    shop.import(file(10, 17, "ann")).await;
    let before = shop.get("offers/a").await;

    for url in ["import", "import?dryRun=true"] {
        assert_refused(&shop.by(Role::Admin, "POST", url, file(90, 30, "")).await, 400, "customerId");
        assert_eq!(shop.get("offers/a").await, before);
        assert_eq!(names(&shop.simulate("ann").await), ["A"]);
    }

    shop.import(file(90, 30, "ann")).await;
    assert_eq!(shop.get("offers/a").await["priority"], 90);
    assert_eq!(shop.offers_for(json!({"age": 20})).await, NOTHING);
    assert_eq!(shop.offers_for(json!({"age": 31})).await, ["A"]);
}

#[tokio::test(start_paused = true)]
async fn an_import_of_150_offers_is_one_set_to_approve() {
    let shop = Shop::open().await;
    shop.require_approval().await;

    let dry_run = shop.by(Role::Drafter, "POST", "import?dryRun=true", offers(150, 1)).await;
    assert_eq!(dry_run.status, 200, "{}", dry_run.json());
    assert_eq!(dry_run.json()["kinds"][0]["created"], 150);
    assert!(dry_run.json()["changeSet"].is_null());

    let set = draft_by_import(&shop, offers(150, 1)).await;
    assert_eq!(all_items(&shop.node, "change-sets?status=inReview").await.len(), 1);
    assert!(shop.try_action(Role::Editor, &set, "publish", Value::Null).await.status.is_client_error());
    assert_eq!(stored_offers(&shop).await.len(), 1);

    shop.approve(&set).await;
    shop.act(Role::Editor, &set, "publish", Value::Null).await;
    assert_eq!(all_items(&shop.node, "offers?status=active&limit=1000").await.len(), 151);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_import_returns_its_draft_until_the_file_or_the_entities_change() {
    let shop = Shop::open().await;
    shop.require_approval().await;
    let file = |priority: u32| json!({"offers": [{"name": "A", "priority": priority}, {"name": "B"}, {"name": "C"}]});

    let set = draft_by_import(&shop, file(1)).await;
    assert_eq!(set["name"], "Import: add 2 offers, edit 1 offer");
    assert_eq!(draft_by_import(&shop, file(1)).await["id"], set["id"]);
    assert_ne!(draft_by_import(&shop, file(2)).await["id"], set["id"]);

    shop.put("offers/a", json!({"emergencyExcluded": true})).await;
    assert_ne!(draft_by_import(&shop, file(1)).await["id"], set["id"]);
}

#[tokio::test(start_paused = true)]
async fn a_custom_field_can_be_removed_only_together_with_its_reader() {
    let node = node_with_every_kind().await;
    let before = Export::of(&node).await;

    let reply = node.call("PUT", "/api/v1/categories/loans", r#"{"customFields": []}"#).await;
    assert_refused(&reply, 409, "Banner");
    Export::of(&node).await.assert_equals(&before);

    let file = json!({
        "categories": [{"id": "loans", "customFields": []}],
        "offers": [{"id": "a", "customFields": {}}],
        "creatives": [{"id": "banner", "content": "Plain", "personalization": []}],
    });
    node.ok("POST", "/api/v1/import?replace=true", &file.to_string()).await;
    assert_eq!(node.ok("GET", "/api/v1/categories/loans", "").await["customFields"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn an_export_applies_after_an_attempt_to_archive_a_called_flow() {
    let node = node_with_every_kind().await;
    let reply = node.call("PUT", "/api/v1/decision-flows/called", r#"{"status": "archived"}"#).await;
    assert!(reply.status == 200 || reply.status == 409, "{}", reply.json());

    let export = Export::of(&node).await;
    let copy = node_with(&export.shuffled(&mut Choices::new(&[]))).await;
    Export::of(&copy).await.assert_equals(&export);
}

#[tokio::test(start_paused = true)]
async fn an_import_swaps_two_names_and_its_revert_swaps_them_back() {
    let shop = Shop::open().await;
    shop.import(json!({"offers": [{"id": "x", "name": "Bike"}, {"id": "y", "name": "Car"}]})).await;

    let answer = shop.import(json!({"offers": [{"id": "x", "name": "Car"}, {"id": "y", "name": "Bike"}]})).await;
    assert_eq!(shop.get("offers/Car").await["id"], "x");
    assert_eq!(shop.get("offers/Bike").await["id"], "y");

    shop.act(Role::Admin, &answer["changeSet"], "revert", Value::Null).await;
    assert_eq!(shop.get("offers/Car").await["id"], "y");
    assert_eq!(shop.get("offers/Bike").await["id"], "x");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_large_import_is_reviewed_in_pages_published_beside_other_writes_and_reverted() {
    let shop = Shop::open().await;
    shop.import(offers(8, 10)).await;
    shop.require_approval().await;

    let set = draft_by_import(&shop, offers(600, 90)).await;
    assert_eq!(set["summary"], json!([{"kind": "offers", "created": 592, "updated": 8, "deleted": 0}]));
    assert_eq!(set["changeCount"], 600);
    assert_eq!(set["effectCount"], 600);
    assert_eq!(set["effects"].as_array().unwrap().len(), 100);

    for list in ["effects", "changes"] {
        let url = format!("{}/{list}?limit=250", path(&set));
        assert_eq!(shop.get(&url).await["items"].as_array().unwrap().len(), 250);

        let items = all_items(&shop.node, &url).await;
        let ids: BTreeSet<_> = items.iter().map(|item| text(item, "id")).collect();
        assert_eq!([items.len(), ids.len()], [600, 600], "{list}");
    }
    assert_eq!(shop.get(&format!("{}/effects?kind=creatives", path(&set))).await["items"], json!([]));

    shop.approve(&set).await;
    assert_eq!(stored_offers(&shop).await.len(), 9);

    // An ordinary edit is possible only without approval. The writes repeat, so that they arrive at different steps.
    shop.put("settings", json!({"requireApproval": false})).await;
    let excluding = async {
        for number in 0..8 {
            shop.put(&format!("offers/O{number}"), json!({"emergencyExcluded": true})).await;
        }
    };
    let editing = async {
        for _ in 0..8 {
            let priority = shop.get("offers/a").await["priority"].as_u64().unwrap();
            shop.put("offers/a", json!({"priority": priority + 1})).await;
        }
    };
    tokio::join!(shop.act(Role::Editor, &set, "publish", Value::Null), excluding, editing);
    assert_imported_beside_other_writes(&shop, 600, 90).await;

    shop.act(Role::Admin, &set, "revert", Value::Null).await;
    assert_imported_beside_other_writes(&shop, 8, 10).await;
}

/// Checks the imported offers, and that none of the eight exclusions and eight edits is lost.
async fn assert_imported_beside_other_writes(shop: &Shop, count: usize, priority: u32) {
    let mut imported = stored_offers(shop).await;
    imported.retain(|offer| offer["id"] != "a");
    assert_eq!(imported.len(), count);
    assert!(imported.iter().all(|offer| offer["priority"] == priority && offer["status"] == "active"));

    assert_eq!(imported.iter().filter(|offer| offer["emergencyExcluded"] == true).count(), 8);
    assert_eq!(shop.get("offers/a").await["priority"], 50 + 8);
}

#[tokio::test(start_paused = true)]
async fn an_export_applies_to_a_copy_that_missed_steps_or_deleted_an_entity() {
    let source = node_with_every_kind().await;
    let copy = node_with_every_kind().await;
    copy.ok("PUT", "/api/v1/decision-flows/called", r#"{"status": "paused"}"#).await;
    copy.ok("DELETE", "/api/v1/guardrails/guard", "").await;
    for (entity, patch) in [
        ("offers/c", r#"{"status": "active"}"#),
        ("offers/c", r#"{"status": "paused"}"#),
        ("creatives/banner", r#"{"content": "Plain", "personalization": []}"#),
        ("offers/a", r#"{"customFields": {"rate": 4}}"#),
        ("offers/a", r#"{"categoryId": null}"#),
    ] {
        source.ok("PUT", &format!("/api/v1/{entity}"), patch).await;
    }

    let mut typo = copy.ok("GET", "/api/v1/offers/a", "").await;
    typo["customFields"] = json!({"ratte": 4});
    assert_refused(&copy.call("POST", APPLY, &json!({"offers": [typo]}).to_string()).await, 400, "ratte");

    let export = Export::of(&source).await;
    let answer = copy.ok("POST", APPLY, &export.shuffled(&mut Choices::new(&[])).to_string()).await;
    assert!(answer.to_string().contains("was deleted, and is created again"), "{answer}");
    Export::of(&copy).await.assert_equals(&export);
}

#[tokio::test(start_paused = true)]
async fn an_export_does_not_bring_back_an_excluded_offer_that_was_deleted() {
    let node = node_with_every_kind().await;
    let file = json!({"offers": [node.ok("POST", "/api/v1/offers", r#"{"name": "Recalled"}"#).await]});
    let path = format!("/api/v1/offers/{}", file["offers"][0]["id"].as_str().unwrap());
    node.ok("PUT", &path, r#"{"emergencyExcluded": true}"#).await;
    node.ok("DELETE", &format!("{path}?force=true"), "").await;

    assert_refused(&node.call("POST", "/api/v1/import", &file.to_string()).await, 400, "deleted entity");
}

#[tokio::test(start_paused = true)]
async fn a_creation_that_waits_for_a_later_change_keeps_its_numeric_id() {
    let shop = Shop::open().await;
    let offer = |id: &str, number: u32, category: Option<&str>| {
        let set = json!({"id": id, "name": id, "numericId": number, "categoryId": category});
        json!({"kind": "offers", "id": id, "create": true, "set": set})
    };
    let category = json!({"kind": "categories", "set": {"name": "Late"}});
    shop.publish(json!([offer("x", 5, Some("Late")), offer("y", 9, None), category])).await;

    assert_eq!(shop.get("offers/x").await["numericId"], 5);
    assert_eq!(shop.get("offers/y").await["numericId"], 9);
}

#[tokio::test(start_paused = true)]
async fn an_import_whose_draft_has_no_room_stores_nothing_as_its_dry_run_predicts() {
    let shop = Shop::open().await;
    let editor = shop.node.reader(Role::Editor).await;
    shop.operate("PUT", "tenants/default/quotas", json!({"changeSetBytes": 256 << 10})).await;
    shop.require_approval().await;
    for priority in [2, 3, 3] {
        draft_by_import(&shop, offers(1, priority)).await;
    }

    for url in ["import?dryRun=true", "import"] {
        assert_refused(&shop.by(Role::Drafter, "POST", url, offers(1, 1)).await, 409, "changeSetBytes");
    }

    let import = async |file: Value| shop.node.call_with(&editor, "POST", "/api/v1/import", &file.to_string()).await;
    for priority in [2, 3] {
        assert!(import(offers(1, priority)).await.status.is_success());
    }
    let file = json!({"offers": [{"name": "New"}], "profiles": [{"customerId": "ann", "attributes": {"age": 30}}]});
    assert_refused(&import(file).await, 409, "changeSetBytes");
    assert_eq!(shop.by(Role::Admin, "GET", "profiles/ann", Value::Null).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn an_import_that_repeats_an_exclusion_stops_an_approved_lift() {
    let shop = Shop::open().await;
    shop.require_approval().await;
    shop.put("offers/a", json!({"emergencyExcluded": true})).await;

    let line = json!({"name": "A", "emergencyExcluded": true});
    for (lines, status) in [(json!([line]), 200), (json!([line, {"name": "New"}]), 202)] {
        let lift = shop.draft(Role::Editor, update_a(json!({"emergencyExcluded": false}))).await;
        shop.approve(&lift).await;

        let reply = shop.by(Role::Editor, "POST", "import", json!({"offers": lines})).await;
        assert_eq!(reply.status.as_u16(), status);
        assert_eq!(shop.try_action(Role::Editor, &lift, "publish", Value::Null).await.status, 409);
    }
}

#[tokio::test(start_paused = true)]
async fn a_line_warns_of_the_scheduled_set_that_will_change_its_entity() {
    let shop = Shop::open().await;
    let set = shop.draft(Role::Editor, update_a(json!({"priority": 90}))).await;
    shop.act(Role::Editor, &set, "publish", json!({"at": "2026-06-05"})).await;

    for description in ["", "Edited"] {
        let answer = shop.import(json!({"offers": [{"name": "A", "priority": 50, "description": description}]})).await;
        let warnings = answer["kinds"][0]["warnings"].to_string();
        assert!(warnings.contains(text(&set, "id")) && warnings.contains("schedule that set"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_restarts_a_count_only_on_request_and_names_it() {
    let shop = Shop::open().await;
    let cap = |per: &str| json!({"key": per, "per": per, "window": "rolling", "scope": "global", "limit": 1});
    let file = |per: &str| json!({"offers": [{"name": "A", "caps": [cap(per)]}]});
    shop.import(file("day")).await;

    for url in ["import?dryRun=true", "import?dryRun=false"] {
        assert_refused(&shop.by(Role::Admin, "POST", url, file("week")).await, 400, "the cap week would restart");

        let warnings =
            shop.post(&format!("{url}&restart=true"), file("week")).await["kinds"][0]["warnings"].to_string();
        assert!(warnings.contains("its cap week does not count all earlier events"), "{warnings}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_offer_that_lost_its_cap_before_its_deletion_returns_only_with_a_restart() {
    let shop = Shop::open().await;
    let caps = json!([{"scope": "global", "limit": 1}]);
    shop.import(json!({"offers": [{"id": "x", "name": "X", "status": "active", "caps": caps}]})).await;
    let mut file = json!({"offers": [shop.get("offers/x").await]});
    shop.put("offers/x", json!({"caps": []})).await;
    shop.publish(json!([{"kind": "offers", "id": "x", "delete": true}])).await;

    assert_refused(&shop.by(Role::Admin, "POST", "import", file.clone()).await, 400, "would restart");

    for (field, harmless) in [("status", json!("draft")), ("caps", json!([]))] {
        let mut offer = file["offers"][0].clone();
        offer.as_object_mut().unwrap().remove("numericId");
        let original = std::mem::replace(&mut offer[field], harmless);
        let changes = json!([
            {"kind": "offers", "id": "x", "create": true, "set": offer},
            {"kind": "offers", "id": "x", "set": {field: original}},
        ]);

        let reply = shop.by(Role::Admin, "POST", "change-sets", json!({"name": "Return", "changes": changes})).await;
        assert_refused(&reply, 409, "would restart");
    }

    file["offers"][0]["restart"] = json!(true);
    shop.import(file).await;
    assert_eq!(shop.get("offers/x").await["status"], "active");
}

#[tokio::test(start_paused = true)]
async fn a_line_that_only_excludes_or_revokes_creates_nothing() {
    let shop = Shop::open().await;
    for field in ["id", "name"] {
        let body = json!({"offers": [{field: "Typo", "emergencyExcluded": true}]});
        assert_refused(&shop.by(Role::Editor, "POST", "import", body).await, 400, "cannot exclude \"Typo\"");

        let body = json!({"sites": [{field: "Typo", "trustClaimedIds": false}]});
        assert_refused(&shop.by(Role::Admin, "POST", "import", body).await, 400, "no site has this id or name");
    }
}

#[tokio::test(start_paused = true)]
async fn an_id_cannot_capture_the_name_of_another_offer_or_category() {
    let shop = Shop::open().await;
    for kind in ["offers", "categories"] {
        shop.import(json!({kind: [{"id": "first", "name": "gold"}, {"id": "second", "name": "second"}]})).await;
        for (id, name, words) in
            [("gold", "Other", "is the name of"), ("new", "first", "is the id of"), ("second", "first", "is the id of")]
        {
            let body = json!({kind: [{"id": id, "name": name}]});
            assert_refused(&shop.by(Role::Editor, "POST", "import", body).await, 400, words);
        }

        shop.import(json!({kind: [{"id": "gold", "name": "Other"}, {"id": "first", "name": "Old"}]})).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_reference_to_a_line_that_matched_by_name_explains_the_clash() {
    let shop = Shop::open().await;
    let creative = json!({"name": "Banner", "offerId": "a", "channelId": "theirs"});
    let body = json!({"channels": [{"id": "theirs", "name": "web"}], "creatives": [creative]});
    assert_refused(&shop.by(Role::Editor, "POST", "import", body).await, 400, "already has the channel \"web\"");
}

#[tokio::test(start_paused = true)]
async fn an_export_cannot_bring_an_id_that_is_another_name() {
    let shop = Shop::open().await;
    let exported = shop.get("offers/a").await;
    let [first, second] = [("first", "gold"), ("gold", "Other")].map(|(id, name)| {
        let mut line = exported.clone();
        line["id"] = json!(id);
        line["name"] = json!(name);
        line
    });

    for lines in [json!([first, second]), json!([second, first])] {
        let reply = shop.by(Role::Admin, "POST", "import", json!({"offers": lines})).await;
        assert_refused(&reply, 400, "of another offer");
    }
}

#[tokio::test(start_paused = true)]
async fn profiles_follow_a_draft_and_an_error_names_what_was_stored() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"attributes": {"age": 30}})).await;
    shop.operate("PUT", "tenants/default/quotas", json!({"profiles": 0})).await;
    shop.require_approval().await;

    let mut file = offers(1, 1);
    file["profiles"] = json!([{"customerId": "bob", "attributes": {"age": 30}}]);
    file["opt-outs"] = json!([{"customerId": "ann"}]);
    let reply = shop.by(Role::Admin, "POST", "import", file).await;
    assert_refused(&reply, 409, "stored completely: opt-outs, the change set");
}

#[tokio::test(start_paused = true)]
async fn a_line_without_a_status_warns_that_its_entity_stays_paused() {
    let shop = Shop::open().await;
    shop.put("channels/web", json!({"status": "paused"})).await;

    let answer = shop.post("import", json!({"channels": [{"name": "web"}]})).await;
    assert!(answer.to_string().contains("STAYS PAUSED"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn lines_that_only_an_admin_may_change_do_not_stop_an_import_that_leaves_them_alone() {
    let shop = Shop::open().await;
    let mandatory = json!({"name": "Notice", "status": "active", "mandatory": true, "mandatoryReason": "Law",
        "mandatoryApprovedBy": "Legal", "mandatoryExpiresAt": "2027-01-01T00:00:00Z"});
    shop.import(json!({"offers": [mandatory], "sites": [{"name": "Shop", "kind": "proffer", "siteKey": "shop"}]}))
        .await;

    let site = shop.get("sites/Shop").await;
    let mut file = Export::of(&shop.node).await.shuffled(&mut Choices::new(&[]));
    let diff = shop.by(Role::Drafter, "POST", "import?dryRun=true&prune=true", file.clone()).await;
    assert_eq!(diff.status, 200, "{}", diff.json());

    file["offers"].as_array_mut().unwrap().push(json!({"name": "Added"}));
    let applied = shop.by(Role::Editor, "POST", "import?replace=true&prune=true", file.clone()).await;
    assert_eq!(applied.status, 200, "{}", applied.json());
    assert_eq!(shop.get("offers/Added").await["name"], "Added");

    let distrust = json!({"sites": [{"name": "Shop", "trustClaimedIds": false}]});
    assert_eq!(shop.by(Role::Editor, "POST", "import", distrust).await.status, 200);

    let restated = json!({"kind": "sites", "id": "Shop", "set": {"filterBots": true}});
    let set =
        shop.draft(Role::Editor, json!([restated, {"kind": "offers", "id": "Added", "set": {"priority": 7}}])).await;
    let published = shop.act(Role::Editor, &set, "publish", Value::Null).await;
    shop.act(Role::Editor, &published, "revert", Value::Null).await;
    assert_eq!(shop.get("sites/Shop").await, site);

    file["sites"][0]["filterBots"] = json!(false);
    let refused = shop.by(Role::Editor, "POST", "import", file).await.json();
    assert!(refused.to_string().contains("only an admin"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_rename_warns_if_a_rule_compares_such_names() {
    let shop = Shop::open().await;
    shop.import(json!({"categories": [{"id": "wine", "name": "Wine"}]})).await;
    assert!(shop.put("categories/wine", json!({"name": "Wines"})).await["warnings"].is_null());

    shop.post("guardrails", json!({"name": "No wine", "expression": "offer.category != 'Wines'"})).await;
    let renamed = shop.put("categories/wine", json!({"name": "Drinks"})).await;
    assert!(renamed["warnings"].to_string().contains("offer.category"), "{renamed}");
}
