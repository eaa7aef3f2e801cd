//! The calls that the Studio makes around a change set: dry runs, filtered lists and an offer's history.

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{assert_refused, launch};
use crate::real_cases::Shop;

/// Returns one member of each item of a list.
async fn listed(shop: &Shop, path: &str, member: &str) -> Value {
    let page = shop.by(Role::Viewer, "GET", path, Value::Null).await.json();
    page["items"].as_array().unwrap_or_else(|| panic!("{page}")).iter().map(|item| item[member].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_dry_run_gives_effects_and_faults_and_stores_nothing() {
    let shop = Shop::open().await;
    let ids = listed(&shop, "change-sets", "id").await;
    let rehearse = async |changes| {
        shop.by(Role::Drafter, "POST", "change-sets?dryRun=true", json!({"name": "Try", "changes": changes})).await
    };
    assert_eq!(rehearse(launch()).await.json()["effects"].as_array().unwrap().len(), 3);
    let field = json!({"name": "rate", "type": "computed", "outputType": "number", "formula": "1 +"});
    let invalid = rehearse(json!([{"kind": "categories", "set": {"name": "Loans", "customFields": [field]}}])).await;
    assert_refused(&invalid, 400, "/changes/0/set/customFields/0/formula");
    assert_eq!(listed(&shop, "change-sets", "id").await, ids);
}

#[tokio::test(start_paused = true)]
async fn lists_are_filtered_by_text_by_offer_and_to_shared_rules() {
    let shop = Shop::open().await;
    shop.publish(launch()).await;
    shop.post(
        "qualification-rules",
        json!({"name": "Adults", "ruleType": "segment_required", "config": {"requiredSegments": ["adult"]}}),
    )
    .await;
    for (query, names) in [
        ("qualification-rules?offerId=B", json!(["Gold"])),
        ("qualification-rules?offerId=A", json!([])),
        ("qualification-rules?offerId=none", json!([])),
        ("qualification-rules?shared=true", json!(["Adults"])),
        ("qualification-rules?text=DUL", json!(["Adults"])),
        ("creatives?offerId=B", json!(["B web"])),
    ] {
        assert_eq!(listed(&shop, query, "name").await, names, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_history_of_an_offer_has_its_deleted_rules_and_direct_writes_but_no_other_offer() {
    let shop = Shop::open().await;
    let set = shop.publish(launch()).await;
    shop.by(Role::Editor, "PUT", "offers/B", json!({"priority": 10})).await;
    shop.by(Role::Editor, "PUT", "offers/A", json!({"priority": 11})).await;
    let deletion = shop.publish(json!([{"kind": "qualification-rules", "id": "Gold", "delete": true}])).await;
    let column = async |member| listed(&shop, "offers/B/history", member).await;
    assert_eq!(column("name").await, json!(["Gold", "B", "Gold", "B web", "B"]));
    assert_eq!(column("action").await, json!(["delete", "update", "create", "create", "create"]));
    assert_eq!(column("changeSetId").await, json!([deletion["id"], null, set["id"], set["id"], set["id"]]));
    assert_eq!(column("before").await[1]["priority"], 90);
}

#[tokio::test(start_paused = true)]
async fn an_empty_change_of_an_offer_makes_two_edits_of_its_rules_conflict() {
    let shop = Shop::open().await;
    shop.publish(launch()).await;
    let touch = json!({"kind": "offers", "id": "B", "set": {}, "revision": shop.get("offers/B").await["revision"]});
    let first = shop.publish(json!([touch, {"kind": "qualification-rules", "id": "Gold", "delete": true}])).await;
    let second = shop.by(Role::Editor, "POST", "change-sets", json!({"name": "Late", "changes": [touch]})).await;
    assert_refused(&second, 409, "was changed after");
    shop.act(Role::Editor, &first, "revert", Value::Null).await;
}
