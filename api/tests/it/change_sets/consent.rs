//! An opt-out holds from before its entity is created, and after the entity returns.

use std::time::Duration;

use proffer_engine::catalog::Role;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::profile::command::OptOut;
use proffer_engine::profile::command::patch::ProfilePatch;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::assert_refused;
use crate::real_cases::{Shop, names};

async fn gets_new(shop: &Shop, customer: &str, channel: &str) -> bool {
    let answer = shop.post("simulate", json!({"customerId": customer, "channel": channel, "limit": 9})).await;
    names(&answer).iter().any(|name| name == "New")
}

#[tokio::test(start_paused = true)]
async fn opt_outs_of_new_entities_are_stored_before_the_set_and_can_be_lifted() {
    let scopes = ["offer", "category", "channel"];
    for needs_approval in [false, true] {
        let shop = Shop::open().await;
        let mut file = json!({
            "offers": [{"name": "New", "status": "active", "category": "New"}],
            "channels": [{"name": "New"}],
            "opt-outs": scopes.map(|scope| json!({"customerId": scope, "scope": scope, "id": "New"})),
        });
        if needs_approval {
            shop.require_approval().await;
            file["categories"] = json!([{"name": "New"}]);
            let answer = shop.by(Role::Editor, "POST", "import", file.clone()).await.json();
            let approved = shop.approve(&answer["changeSet"]).await;
            shop.act(Role::Admin, &approved, "publish", Value::Null).await;
        } else {
            shop.import(file.clone()).await;
            assert_refused(&shop.by(Role::Admin, "DELETE", "channels/New", Value::Null).await, 409, "opt-outs");
        }
        assert_eq!(shop.get("offers/New").await["numericId"], 2);
        for scope in scopes {
            assert!(!gets_new(&shop, scope, "New").await, "{scope}");
        }

        shop.import(json!({"opt-outs": file["opt-outs"]})).await;
        for scope in scopes {
            let path = format!("profiles/{scope}/preferences");
            assert_eq!(shop.get(&path).await["optOuts"].as_array().unwrap().len(), 1);
            shop.call("PATCH", &path, json!({"optIn": [{"scope": scope, "id": "New"}]})).await;
            assert!(gets_new(&shop, scope, "New").await, "{scope}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_that_a_deletion_has_missed_holds_when_the_offer_returns() {
    let tenant = TenantId::new("default");
    for is_revert in [false, true] {
        let shop = Shop::open().await;
        let exported = shop.post("offers", json!({"name": "New", "status": "active"})).await;
        let key = shop.node.handle.tenant(&tenant).unwrap().catalog.offers().by_name("New").unwrap().key;
        let set = shop.publish(json!([{"kind": "offers", "id": "New", "delete": true}])).await;

        let mut patch = ProfilePatch::default();
        patch.opt_outs.add.push(OptOut::Offer(key));
        let deadline = Instant::now() + Duration::from_secs(5);
        shop.node.handle.patch_profiles(&tenant, vec![(CustomerId::new("ann"), patch)], deadline).await.unwrap();

        // A preference center saves what it has read, which lacks the deleted offer.
        let shown = shop.get("profiles/ann/preferences").await;
        shop.call("PUT", "profiles/ann/preferences", shown).await;

        if is_revert {
            assert!(shop.try_action(Role::Admin, &set, "revert", Value::Null).await.status.is_success());
        } else {
            shop.import(json!({"offers": [exported]})).await;
        }
        assert!(!gets_new(&shop, "ann", "web").await && gets_new(&shop, "bob", "web").await);
        assert_eq!(shop.get("profiles/ann/preferences").await["optOuts"][0]["id"], exported["id"]);
    }
}

#[tokio::test(start_paused = true)]
async fn opt_outs_of_several_imports_hold_whichever_draft_is_approved() {
    let shop = Shop::open().await;
    shop.require_approval().await;

    let mut drafts = Vec::new();
    for (customer, priority) in [("ann", 1), ("bob", 1), ("cy", 2)] {
        let file = json!({
            "offers": [{"name": "New", "status": "active", "priority": priority}],
            "opt-outs": [{"customerId": customer, "scope": "offer", "id": "New"}],
        });
        drafts.push(shop.by(Role::Editor, "POST", "import", file).await.json()["changeSet"].take());
    }

    let approved = shop.approve(&drafts[0]).await;
    shop.act(Role::Admin, &approved, "publish", Value::Null).await;
    for customer in ["ann", "bob", "cy", "dee"] {
        assert_eq!(gets_new(&shop, customer, "web").await, customer == "dee", "{customer}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_reuses_only_a_draft_in_which_its_opt_outs_hold() {
    for scope in ["offer", "category"] {
        let shop = Shop::open().await;
        shop.require_approval().await;
        let offer = json!({"name": "New", "status": "active", "category": "New"});
        let by_hand = shop.draft(Role::Editor, json!([{"kind": "offers", "set": offer}])).await;
        shop.act(Role::Editor, &by_hand, "submit", Value::Null).await;

        let mut drafts = Vec::new();
        for customer in ["ann", "bob"] {
            let file = json!({"offers": [offer], "opt-outs": [{"customerId": customer, "scope": scope, "id": "New"}]});
            drafts.push(shop.by(Role::Editor, "POST", "import", file).await.json()["changeSet"].take());
        }
        assert_ne!(drafts[0]["id"], by_hand["id"], "{scope}");
        assert_eq!(drafts[0]["id"], drafts[1]["id"], "{scope}");

        let approved = shop.approve(&drafts[1]).await;
        shop.act(Role::Admin, &approved, "publish", Value::Null).await;
        for customer in ["ann", "bob", "cy"] {
            assert_eq!(gets_new(&shop, customer, "web").await, customer == "cy", "{scope}, {customer}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_of_a_channel_has_no_effect_until_the_channel_exists() {
    let shop = Shop::open().await;
    shop.post("offers", json!({"name": "New", "status": "active"})).await;
    shop.require_approval().await;
    let opt_out = json!({"customerId": "ann", "scope": "channel", "id": "fax"});
    let file = json!({"channels": [{"name": "fax"}], "opt-outs": [opt_out]});
    let answer = shop.by(Role::Editor, "POST", "import", file).await.json();
    assert!(!names(&shop.post("simulate", json!({"customerId": "ann"})).await).is_empty());

    let approved = shop.approve(&answer["changeSet"]).await;
    shop.act(Role::Admin, &approved, "publish", Value::Null).await;
    assert!(names(&shop.post("simulate", json!({"customerId": "ann"})).await).is_empty());
}
