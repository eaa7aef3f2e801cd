//! An opt-out holds from before its entity is created, and after the entity returns.

use std::time::Duration;

use proffer_engine::catalog::Role;
use proffer_engine::keys::{CustomerId, OptOut, TenantId};
use proffer_engine::profile::command::patch::ProfilePatch;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{assert_refused, path};
use crate::real_cases::{Shop, names};

fn lapses(answer: &Value) -> usize {
    answer.to_string().matches("CAN BE CONTACTED AGAIN").count()
}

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
            for (kind, place) in [("offers", 0), ("categories", 1), ("channels", 2)] {
                file[kind][0]["id"] = json!("n1");
                file["opt-outs"][place]["id"] = json!("n1");
                file["opt-outs"][place]["absent"] = json!(true);
            }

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
async fn an_import_is_refused_if_an_opt_out_names_what_only_its_draft_creates() {
    let shop = Shop::open().await;
    shop.require_approval().await;
    let entities = json!({"offers": [{"name": "New", "category": "New"}], "channels": [{"name": "New"}]});

    for has_equal_draft in [false, true] {
        if has_equal_draft {
            assert_eq!(shop.by(Role::Editor, "POST", "import", entities.clone()).await.status, 202);
        }
        let sets = shop.get("change-sets").await;

        for scope in ["offer", "category", "channel"] {
            let mut file = entities.clone();
            file["opt-outs"] = json!([{"customerId": "ann"}, {"customerId": "ann", "scope": scope, "id": "New"}]);
            for path in ["import?dryRun=true", "import"] {
                let reply = shop.by(Role::Editor, "POST", path, file.clone()).await;
                assert_refused(&reply, 400, &format!("cannot name the {scope} \"New\""));
            }
        }
        assert_eq!(shop.get("change-sets").await, sets);
        assert_eq!(shop.by(Role::Admin, "GET", "profiles/ann", Value::Null).await.status, 404);
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_of_a_channel_has_no_effect_until_the_channel_exists() {
    let shop = Shop::open().await;
    shop.post("offers", json!({"name": "New", "status": "active"})).await;
    shop.require_approval().await;
    let opt_out = json!({"customerId": "ann", "scope": "channel", "id": "c9", "absent": true});
    let file = json!({"channels": [{"id": "c9", "name": "fax"}], "opt-outs": [opt_out]});
    let answer = shop.by(Role::Editor, "POST", "import", file).await.json();
    assert!(!names(&shop.post("simulate", json!({"customerId": "ann"})).await).is_empty());

    let approved = shop.approve(&answer["changeSet"]).await;
    shop.act(Role::Admin, &approved, "publish", Value::Null).await;
    assert!(names(&shop.post("simulate", json!({"customerId": "ann"})).await).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_replacement_is_guarded_before_any_opt_out_has_arrived() {
    for kind in ["offers", "categories", "channels"] {
        let shop = Shop::open().await;
        let original = shop.post(kind, json!({"name": "New"})).await;
        let replacement = json!({"kind": kind, "set": {"name": "New"}});

        let deletion = json!({"kind": kind, "id": original["id"], "delete": true});
        let body = json!({"name": "Replace", "changes": [deletion, replacement]});
        assert_eq!(shop.by(Role::Admin, "POST", "change-sets", body).await.pointers(), ["/changes/0/force"]);

        let renaming = json!({"kind": kind, "id": original["id"], "set": {"name": "Old"}});
        let set = shop.publish(json!([renaming, replacement])).await;
        assert_eq!(set["revertible"], false);
        assert_eq!(lapses(&set), 1);

        shop.require_approval().await;
        assert_refused(&shop.try_action(Role::Admin, &set, "revert", Value::Null).await, 409, "without its opt-outs");
    }
}

#[tokio::test(start_paused = true)]
async fn a_channel_that_loses_its_name_warns_about_its_opt_outs() {
    let shop = Shop::open().await;
    let email = shop.post("channels", json!({"name": "email"})).await;
    let fax = shop.post("channels", json!({"name": "fax"})).await;

    let swap = json!({"channels": [{"id": email["id"], "name": "fax"}, {"id": fax["id"], "name": "email"}]});
    for path in ["import?dryRun=true", "import"] {
        assert_eq!(lapses(&shop.post(path, swap.clone()).await), 2, "{path}");
    }
    assert_eq!(lapses(&shop.post("import", swap).await), 0);

    let renaming = json!({"kind": "channels", "id": fax["id"], "set": {"name": "old"}});
    let set = shop.publish(json!([renaming, {"kind": "channels", "set": {"name": "email"}}])).await;
    assert_eq!(lapses(&set["warnings"][0]), 1, "{set}");

    let renamed = shop.put("channels/email", json!({"name": "mail"})).await;
    assert!(renamed["warnings"].to_string().contains("NOT WITH ITS OLD NAME"), "{renamed}");
}

#[tokio::test(start_paused = true)]
async fn a_former_name_needs_an_id_in_an_import_and_warns_elsewhere() {
    let shop = Shop::open().await;
    for kind in ["offers", "categories", "channels"] {
        let original = shop.post(kind, json!({"name": "First"})).await;
        shop.put(&format!("{kind}/First"), json!({"name": "Second"})).await;

        let older = json!({kind: [{"name": "first"}]});
        assert_refused(&shop.by(Role::Admin, "POST", "import", older).await, 400, "former name");
        assert_eq!(lapses(&shop.post("import?dryRun=true", json!({kind: [{"id": "n", "name": "First"}]})).await), 1);
        assert_eq!(lapses(&shop.post("import", json!({kind: [{"id": original["id"], "name": "First"}]})).await), 0);
        assert_eq!(lapses(&shop.post(kind, json!({"name": "Second"})).await), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn offers_that_leave_a_category_get_one_warning() {
    let shop = Shop::open().await;
    shop.post("categories", json!({"name": "Food"})).await;
    for name in ["X", "Y"] {
        shop.post("offers", json!({"name": name, "status": "active", "category": "Wine"})).await;
    }

    let moves = ["X", "Y"].map(|id| json!({"kind": "offers", "id": id, "set": {"category": "Food"}}));
    let set = shop.publish(json!(moves)).await;
    assert_eq!(lapses(&set), 1);
    assert_eq!(lapses(&shop.act(Role::Admin, &set, "revert", Value::Null).await), 1);
    assert_eq!(lapses(&shop.put("offers/X", json!({"category": "Food"})).await), 1);
    assert_eq!(lapses(&shop.put("offers/Y", json!({"category": "Food", "status": "archived"})).await), 1);
}

fn move_to(offer: &str, category: &str) -> Value {
    json!({"kind": "offers", "id": offer, "set": {"category": category}})
}

/// Returns true if an answer warns about the opt-outs of `scope`, which loses these `entities`.
fn warns(answer: &Value, scope: &str, entities: &str) -> bool {
    let warning = format!("{scope} CAN BE CONTACTED AGAIN, because it loses {entities}");
    answer.to_string().replace("\\\"", "").contains(&warning)
}

#[tokio::test(start_paused = true)]
async fn the_move_of_a_draft_warns_because_the_draft_can_go_live() {
    let shop = Shop::open().await;
    shop.post("offers", json!({"name": "Poker", "category": "Bet"})).await;
    let set = shop.draft(Role::Editor, json!([move_to("Poker", "Fun")])).await;
    assert!(warns(&set, "category Bet", "1 offer (Poker)") && set.to_string().contains("NOT LIVE"), "{set}");

    shop.put("offers/Poker", json!({"status": "active"})).await;
    shop.require_approval().await;
    let approved = shop.approve(&set).await;
    let published = shop.act(Role::Editor, &set, "publish", Value::Null).await;
    for answer in [approved, published] {
        assert!(lapses(&answer) == 1 && !answer.to_string().contains("NOT LIVE"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_set_warns_about_the_category_that_an_earlier_scheduled_set_assigns() {
    for is_monday_first in [false, true] {
        let shop = Shop::open().await;
        shop.post("categories", json!({"name": "Bet"})).await;
        shop.post("offers", json!({"name": "Poker", "status": "active", "category": "Fun"})).await;

        let friday = shop.draft(Role::Editor, json!([move_to("Poker", "Bet")])).await;
        let monday = shop.draft(Role::Editor, json!([move_to("Poker", "Fun")])).await;
        let unrelated =
            shop.draft(Role::Editor, json!([{"kind": "offers", "id": "Poker", "set": {"priority": 1}}])).await;
        assert_eq!(lapses(&monday), 0);

        let mut schedules = [(&friday, "2026-06-05"), (&monday, "2026-06-08")];
        schedules.rotate_left(usize::from(is_monday_first));
        for (set, at) in schedules {
            shop.act(Role::Editor, set, "publish", json!({"at": at})).await;
        }
        assert_eq!(lapses(&shop.get(&path(&friday)).await), 1);
        assert_eq!(lapses(&shop.get(&path(&unrelated)).await), 0);

        let mut answers = vec![shop.get(&path(&monday)).await];
        for (set, at) in [(&friday, "2026-06-05T00:00:00Z"), (&monday, "2026-06-08T00:00:00Z")] {
            shop.travel_to(at);
            assert_eq!(shop.after_schedule(set).await["status"], "published");
            answers.push(shop.get(&path(&monday)).await);
        }
        for answer in answers {
            assert!(lapses(&answer) == 1 && warns(&answer, "category Bet", "1 offer (Poker)"), "{answer}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_category_that_offers_leave_is_named_or_counted() {
    let shop = Shop::open().await;
    let offer = |number: usize| json!({"name": format!("O{number}"), "category": format!("C{}", number % 103)});
    shop.import(json!({"offers": (0..104).map(offer).collect::<Vec<_>>()})).await;
    let moves = |numbers: Vec<usize>| numbers.iter().map(|number| move_to(&format!("O{number}"), "Fun")).collect();

    let few = shop.draft(Role::Editor, moves(vec![0, 1, 103])).await;
    assert!(warns(&few, "category C0", "2 offers") && warns(&few, "category C1", "1 offer (O1)"), "{few}");

    let all = shop.draft(Role::Editor, moves((0..104).collect())).await;
    assert_eq!(lapses(&all), 101);
    assert!(all.to_string().contains("other categories (3 more)"), "{}", all["warnings"]);
}

/// Opens a shop in which the activity `News` fills a placement of the channel `mail`, and `Spare` is unused.
async fn shop_with_newsletter() -> Shop {
    let shop = Shop::open().await;
    let creative = |channel: &str| json!({"name": channel, "status": "active", "offerId": "F", "channelId": channel, "content": "F"});
    let placement = |name: &str, channel: &str| json!({"name": name, "channelId": channel});
    shop.import(json!({
        "channels": [{"name": "mail"}, {"name": "fax"}],
        "placements": [placement("Head", "mail"), placement("Foot", "mail"), placement("Spare", "mail"), placement("Page", "fax")],
        "offers": [{"name": "F", "kind": "fallback", "status": "active"}],
        "creatives": [creative("mail"), creative("fax"), {"name": "Ad", "offerId": "A", "channelId": "mail", "content": "A"}],
        "collections": [{"name": "Everything"}],
        "activities": [{"name": "News", "placementId": "Head", "collectionId": "Everything", "fallbackOfferId": "F"}],
    }))
    .await;
    shop
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_moves_a_slot_to_another_channel_and_gets_a_warning() {
    let shop = shop_with_newsletter().await;
    let within = shop.by(Role::Editor, "PUT", "activities/News", json!({"placementId": "Foot"})).await;
    assert!(within.status == 200 && lapses(&within.json()) == 0, "{}", within.json());

    for (kind, name, field, target, lost) in [
        ("placements", "Spare", "channelId", "fax", "1 placement (Spare)"),
        ("activities", "News", "placementId", "Page", "1 activity (News)"),
    ] {
        let entity = format!("{kind}/{name}");
        let patch = json!({field: target});
        assert_refused(&shop.by(Role::Editor, "PUT", &entity, patch.clone()).await, 403, "only an admin may move");

        let set = shop.draft(Role::Editor, json!([{"kind": kind, "id": name, "set": patch}])).await;
        assert_refused(
            &shop.try_action(Role::Editor, &set, "publish", Value::Null).await,
            403,
            "only an admin may move",
        );

        let file = json!({kind: [{"id": shop.get(&entity).await["id"], field: target}]});
        for answer in [set, shop.post("import?dryRun=true", file).await, shop.put(&entity, patch).await] {
            assert!(warns(&answer, "channel mail", lost), "{answer}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_whose_slots_leave_a_channel_gets_a_warning() {
    let shop = shop_with_newsletter().await;
    for (name, placement) in [("Footer", "Foot"), ("Fax", "Page")] {
        let activity =
            json!({"name": name, "placementId": placement, "collectionId": "Everything", "fallbackOfferId": "F"});
        shop.post("activities", activity).await;
    }
    let slots = |activity: &str| json!([{"activityId": activity, "scope": "hero"}]);
    let origins = ["https://shop.example"];
    let site = json!({"name": "Shop", "kind": "proffer", "siteKey": "shop-key", "allowedOrigins": origins, "slots": slots("News")});
    shop.post("sites", site).await;
    assert_eq!(lapses(&shop.put("sites/Shop", json!({"slots": slots("Footer")})).await), 0);

    let patch = json!({"slots": slots("Fax")});
    let set = shop.draft(Role::Admin, json!([{"kind": "sites", "id": "Shop", "set": patch}])).await;
    let file = json!({"sites": [{"name": "Shop", "slots": slots("Fax")}]});
    for answer in [set, shop.post("import?dryRun=true", file).await, shop.put("sites/Shop", patch).await] {
        assert!(warns(&answer, "channel mail", "1 site (Shop)"), "{answer}");
    }

    // A site without slots contacts nobody.
    assert_eq!(lapses(&shop.put("sites/Shop", json!({"slots": []})).await), 0);
    let refilled = shop.put("sites/Shop", json!({"slots": slots("News")})).await;
    assert!(warns(&refilled, "channel fax", "1 site (Shop)"), "{refilled}");

    let renamed = shop.put("sites/Shop", json!({"siteKey": "other-key"})).await;
    assert!(lapses(&renamed) == 0 && renamed["visitorKey"] == "shop-key", "{renamed}");
    assert_refused(&shop.by(Role::Admin, "PUT", "sites/Shop", json!({"visitorKey": "other"})).await, 409, "visitorKey");

    let twin = |key: &str| json!({"name": key, "kind": "proffer", "siteKey": key, "allowedOrigins": origins});
    let heir = json!({"name": "heir", "kind": "proffer", "siteKey": "heir", "allowedOrigins": origins, "visitorKey": "shop-key"});
    let created = shop.post("sites", heir).await;
    assert!(lapses(&created) == 1 && created.to_string().contains("new customer tokens"), "{created}");
    let elsewhere = shop.put("sites/heir", json!({"slots": slots("Fax")})).await;
    assert!(warns(&elsewhere, "channel mail", "1 site (heir)"), "{elsewhere}");
    assert_eq!(lapses(&shop.put("sites/Shop", json!({"description": "Old"})).await), 0);

    let moved = shop.put("sites/heir", json!({"siteKey": "heir2", "slots": slots("News")})).await;
    assert_eq!(lapses(&moved), 1, "{moved}");
    assert_eq!(lapses(&shop.post("sites", twin("stranger")).await), 1);
}

#[tokio::test(start_paused = true)]
async fn a_site_warns_if_it_has_other_visitors_than_an_earlier_site() {
    let shop = shop_with_newsletter().await;
    let site = |key: &str, kind: &str| json!({"name": key, "kind": kind, "siteKey": key});
    assert_eq!(lapses(&shop.post("sites", site("first", "proffer")).await), 0);

    for (key, kind) in [("second", "proffer"), ("3", "kevel")] {
        let set = shop.draft(Role::Admin, json!([{"kind": "sites", "set": site(key, kind)}])).await;
        let dry_run = shop.post("import?dryRun=true", json!({"sites": [site(key, kind)]})).await;
        for answer in [set, dry_run, shop.post("sites", site(key, kind)).await] {
            assert!(lapses(&answer) == 1 && answer.to_string().contains("visitorKey"), "{answer}");
        }
    }

    for (key, origin, warnings) in [
        ("first", "https://*.eu.shop.example", 0),
        ("second", "https://other.example", 0),
        ("second", "https://www.eu.shop.example", 1),
        ("3", "https://*.shop.example", 1),
    ] {
        let answer = shop.put(&format!("sites/{key}"), json!({"allowedOrigins": [origin]})).await;
        assert_eq!(lapses(&answer), warnings, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_site_that_identifies_people_differently_keeps_their_opt_outs_or_warns() {
    let shop = shop_with_newsletter().await;
    let site = |key: &str| json!({"name": key, "kind": "proffer", "siteKey": key, "filterBots": false, "slots": [{"activityId": "News"}]});
    shop.post("sites", site("shop")).await;
    shop.import(json!({"opt-outs": [{"customerId": "visitor:shop:ann", "scope": "channel", "id": "mail"}]})).await;

    assert_eq!(lapses(&shop.put("sites/shop", json!({"trustClaimedIds": true})).await), 0);
    for (customer, offers) in [("ann", 0), ("ben", 1)] {
        let request = json!({"customer": customer, "slots": ["news"]}).to_string();
        let answer = shop.node.ok("POST", "/web/v1/shop/decide", &request).await;
        assert_eq!(answer["slots"]["news"].as_array().unwrap().len(), offers, "{answer}");
    }

    for patch in [json!({"trustClaimedIds": false}), json!({"status": "paused"})] {
        assert_eq!(lapses(&shop.put("sites/shop", patch).await), 1);
    }

    let deletion = json!({"kind": "sites", "id": "shop", "delete": true, "force": true});
    for (key, cause) in [("shop", "anonymous visitors"), ("store", "visitorKey")] {
        let set = shop.draft(Role::Admin, json!([deletion, {"kind": "sites", "set": site(key)}])).await;
        assert!(lapses(&set) == 1 && set.to_string().contains(cause), "{set}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_route_deletes_the_last_site_of_visitors_who_opted_out() {
    for is_erased in [false, true] {
        let shop = shop_with_newsletter().await;
        let site =
            |key: &str| json!({"name": key, "kind": "proffer", "siteKey": key, "slots": [{"activityId": "News"}]});
        let creation = shop.publish(json!([{"kind": "sites", "set": site("shop")}])).await;
        shop.import(json!({"opt-outs": [{"customerId": "visitor:shop:ann", "scope": "channel", "id": "mail"}]})).await;
        if is_erased {
            shop.node.ok("DELETE", "/api/v1/profiles/visitor:shop:ann", "").await;
        }

        assert_refused(&shop.by(Role::Admin, "DELETE", "sites/shop", Value::Null).await, 409, "visitorKey");

        let deletion = json!({"kind": "sites", "id": "shop", "delete": true});
        let set = shop.draft(Role::Admin, json!([deletion, {"kind": "sites", "set": site("store")}])).await;
        assert!(set["warnings"].to_string().contains("PUBLISHING WILL BE REFUSED"), "{set}");
        assert_refused(&shop.try_action(Role::Admin, &set, "publish", Value::Null).await, 409, "visitorKey");

        shop.act(Role::Admin, &creation, "revert", Value::Null).await;
        assert_eq!(shop.get("sites/shop").await["status"], "paused");

        let mut heir = site("store");
        heir["visitorKey"] = json!("shop");
        let set = shop.draft(Role::Admin, json!([deletion, {"kind": "sites", "set": heir}])).await;
        assert!(lapses(&set) == 1 && !set["warnings"].to_string().contains("REFUSED"), "{set}");
        let published = shop.act(Role::Admin, &set, "publish", Value::Null).await;
        for (visitor, offers) in [("ann", 0), ("ben", 1)] {
            let request = json!({"visitor": visitor, "slots": ["news"]}).to_string();
            let answer = shop.node.ok("POST", "/web/v1/store/decide", &request).await;
            assert_eq!(answer["slots"]["news"].as_array().unwrap().len(), offers, "{answer}");
        }

        shop.act(Role::Admin, &published, "revert", Value::Null).await;
        assert_eq!(shop.get("sites/shop").await["visitorKey"], "shop");
    }
}

#[tokio::test(start_paused = true)]
async fn a_prune_replaces_a_site_only_with_its_visitors_and_can_be_reverted() {
    let shop = Shop::open().await;
    let site = |name: &str, key: &str| json!({"name": name, "kind": "proffer", "siteKey": "new", "visitorKey": key});
    let opt_outs = json!([{"customerId": "visitor:old:ann", "scope": "all"}]);
    let imported = shop.post("import", json!({"opt-outs": opt_outs})).await;
    assert!(imported.to_string().contains("no site has the visitorKey"), "{imported}");
    let imported = shop.post("import", json!({"sites": [site("First", "old")], "opt-outs": opt_outs})).await;
    assert!(!imported.to_string().contains("visitorKey"), "{imported}");

    let prune = async |mut file: Value| {
        for kind in ["channels", "offers", "creatives"] {
            file[kind] = shop.get(kind).await["items"].take();
        }
        shop.by(Role::Admin, "POST", "import?prune=true", file).await
    };
    let refused = prune(json!({"sites": [site("Second", "new")]})).await.json();
    assert!(refused["errors"].to_string().contains("visitorKey"), "{refused}");

    let replaced = prune(json!({"sites": [site("Second", "old")]})).await.json();
    shop.act(Role::Admin, &replaced["changeSet"], "revert", Value::Null).await;
    let sites = shop.get("sites").await["items"].take();
    assert!(sites.as_array().unwrap().len() == 1 && sites[0]["name"] == "First", "{sites}");

    shop.node.ok("DELETE", "/api/v1/profiles/visitor:old:ann/opt-outs", "").await;
    assert_refused(&prune(json!({"opt-outs": opt_outs})).await, 409, "prune cannot delete the site");
    assert_eq!(shop.get("opt-outs").await["items"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_site_that_returns_gets_no_warning() {
    let shop = shop_with_newsletter().await;
    shop.post(
        "sites",
        json!({"name": "shop", "kind": "proffer", "siteKey": "shop", "slots": [{"activityId": "News"}]}),
    )
    .await;

    let deletion = shop.publish(json!([{"kind": "sites", "id": "shop", "delete": true}])).await;
    assert_eq!(lapses(&shop.act(Role::Admin, &deletion, "revert", Value::Null).await), 0);

    for key in ["store", "shop"] {
        assert_eq!(lapses(&shop.put("sites/shop", json!({"siteKey": key})).await), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_opt_outs_of_every_id_that_a_page_shows_apply() {
    let shop = shop_with_newsletter().await;
    let site = json!({"name": "shop", "kind": "proffer", "siteKey": "shop", "filterBots": false, "trustClaimedIds": true,
        "slots": [{"activityId": "News"}]});
    shop.post("sites", site).await;
    shop.put("creatives/Ad", json!({"status": "active"})).await;
    for customer in ["visitor:shop:ann", "cy"] {
        shop.import(json!({"opt-outs": [{"customerId": customer, "scope": "offer", "id": "a"}]})).await;
    }

    let token = async |customer: &str| shop.post("sites/shop/customer-tokens", json!({"customerId": customer})).await;
    let revoked = [token("cy").await, token("ben").await];
    assert_eq!(lapses(&shop.put("sites/shop", json!({"tokenVersion": 1})).await), 0);

    for (customer, visitor, is_offered) in [
        (&json!("ben"), "new", true),
        (&json!("ann"), "new", false),
        (&json!("ben"), "ann", false),
        (&revoked[0]["token"], "new", false),
        (&revoked[1]["token"], "new", true),
    ] {
        let request = json!({"customer": customer, "visitor": visitor, "slots": ["news"]}).to_string();
        let answer = shop.node.ok("POST", "/web/v1/shop/decide", &request).await;
        assert_eq!(answer["slots"]["news"][0]["offerId"] == "a", is_offered, "{request}: {answer}");
    }

    // A full profile gets the fallback offer without a decision.
    shop.import(json!({"opt-outs": [{"customerId": "dan", "scope": "offer", "id": "F"}]})).await;
    shop.set_quotas(json!({"factBytes": 1})).await;
    for (customer, offers) in [("ben", 1), ("dan", 0)] {
        let request = json!({"customer": customer, "slots": ["news"]}).to_string();
        let answer = shop.node.ok("POST", "/web/v1/shop/decide", &request).await;
        assert_eq!(answer["slots"]["news"].as_array().unwrap().len(), offers, "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_action_on_a_set_warns_if_it_lets_a_scheduled_set_pass_a_name_on() {
    let shop = shop_with_newsletter().await;
    let rekey = |placement: &str, key: &str| json!([{"kind": "placements", "id": placement, "set": {"key": key}}]);
    let mut sets = Vec::new();
    for (changes, day) in [(rekey("Page", "spare"), 5), (rekey("Page", "back"), 6), (rekey("Spare", "other"), 7)] {
        let set = shop.draft(Role::Editor, changes).await;
        let scheduled = shop.act(Role::Editor, &set, "publish", json!({"at": format!("2026-06-0{day}")})).await;
        assert_eq!(lapses(&scheduled), 0, "{scheduled}");
        sets.push(set);
    }

    let answer = shop.act(Role::Editor, &sets[1], "unschedule", Value::Null).await;
    let cause = format!("({}) is published, because", sets[2]["id"].as_str().unwrap());
    assert!(lapses(&answer) == 1 && answer.to_string().contains(&cause), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn a_write_warns_if_it_lets_a_scheduled_set_pass_a_name_on() {
    let shop = shop_with_newsletter().await;
    let twin = json!({"kind": "placements", "set": {"name": "Twin", "key": "spare", "channelId": "fax"}});
    let later = shop.draft(Role::Editor, json!([twin])).await;
    assert_eq!(lapses(&shop.act(Role::Editor, &later, "publish", json!({"at": "2026-06-08"})).await), 0);
    assert_refused(&shop.by(Role::Editor, "DELETE", "placements/Spare", Value::Null).await, 409, "contacted again");

    let patch = json!({"key": "other"});
    let set = shop.draft(Role::Editor, json!([{"kind": "placements", "id": "Spare", "set": patch}])).await;
    let scheduled = shop.act(Role::Editor, &set, "publish", json!({"at": "2026-06-05"})).await;
    let file = json!({"placements": [{"id": shop.get("placements/Spare").await["id"], "key": "other"}]});

    // A draft also warns about the case in which it comes second.
    for (answer, expected) in [(&set, 2), (&scheduled, 1)] {
        assert!(lapses(answer) == expected && answer.to_string().contains(later["id"].as_str().unwrap()), "{answer}");
    }

    shop.act(Role::Editor, &scheduled, "unschedule", Value::Null).await;
    for answer in [shop.post("import?dryRun=true", file).await, shop.put("placements/Spare", patch).await] {
        assert!(lapses(&answer) == 1 && answer.to_string().contains(later["id"].as_str().unwrap()), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_saved_set_warns_when_its_target_moves_to_another_channel() {
    let shop = shop_with_newsletter().await;
    let change = json!({"kind": "activities", "id": "News", "set": {"placementId": "Spare"}});
    let set = shop.draft(Role::Admin, json!([change])).await;
    assert_eq!(lapses(&set), 0);

    shop.put("placements/Spare", json!({"channelId": "fax"})).await;
    for answer in [shop.get(&path(&set)).await, shop.act(Role::Admin, &set, "publish", Value::Null).await] {
        assert!(lapses(&answer) == 1 && warns(&answer, "channel mail", "1 activity (News)"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_scheduled_set_warns_about_a_name_that_an_earlier_one_frees() {
    let shop = shop_with_newsletter().await;
    let deletion = json!({"kind": "placements", "id": "Spare", "delete": true});
    let twin = json!({"kind": "placements", "set": {"name": "Twin", "key": "spare", "channelId": "fax"}});
    for (change, at, expected) in [(deletion, "2026-06-05", 0), (twin, "2026-06-08", 1)] {
        let set = shop.draft(Role::Editor, json!([change])).await;
        let scheduled = shop.act(Role::Editor, &set, "publish", json!({"at": at})).await;
        assert_eq!(lapses(&scheduled), expected, "{scheduled}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_passes_to_another_channel_gets_a_warning() {
    for (channel, expected) in [("mail", 0), ("fax", 1)] {
        let shop = shop_with_newsletter().await;
        let slot = json!({"name": "Side bar", "key": "side", "channelId": "mail"});
        let slot = shop.post("placements", slot).await;
        shop.put(&format!("placements/{}", slot["id"].as_str().unwrap()), json!({"name": "Older"})).await;
        let heir = json!({"name": "Side bar", "key": "heir", "channelId": channel});
        assert_eq!(lapses(&shop.post("placements", heir).await), expected);

        // The placement keeps a name that differs from its old key only in case.
        shop.put("placements/Spare", json!({"key": "reserve"})).await;
        let heir = json!({"name": "Second heir", "key": "spare", "channelId": channel});
        assert_eq!(lapses(&shop.post("placements", heir).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_offer_that_returns_in_another_category_gets_a_warning() {
    let shop = Shop::open().await;
    let fun = shop.post("categories", json!({"name": "Fun"})).await;
    shop.import(json!({"offers": [{"id": "poker", "name": "Poker", "category": "Bet"}]})).await;
    let mut poker = shop.get("offers/poker").await;
    assert_eq!(shop.by(Role::Admin, "DELETE", "offers/poker", Value::Null).await.status, 204);
    assert_eq!(lapses(&shop.post("import?dryRun=true", json!({"offers": [poker]})).await), 0);

    poker["category"] = fun["name"].clone();
    poker["categoryId"] = fun["id"].clone();
    for path in ["import?dryRun=true", "import"] {
        let answer = shop.post(path, json!({"offers": [poker]})).await;
        assert!(warns(&answer, "category Bet", "1 offer (Poker)"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_passes_to_another_channel_gets_a_warning() {
    let shop = shop_with_newsletter().await;
    for (channel, expected) in [("mail", 0), ("fax", 1)] {
        let deletion = json!({"kind": "placements", "id": "Spare", "delete": true});
        let heir = json!({"kind": "placements", "set": {"name": "Heir", "key": "spare", "channelId": channel}});
        assert_eq!(lapses(&shop.draft(Role::Editor, json!([deletion, heir])).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_returns_on_another_channel_in_a_later_write_gets_a_warning() {
    let shop = shop_with_newsletter().await;
    shop.put("placements/Spare", json!({"key": "other"})).await;
    shop.call("DELETE", "activities/News", Value::Null).await;

    let placement = json!({"name": "Heir", "key": "spare", "channelId": "fax"});
    let answer = shop.post("placements", placement).await;
    assert!(warns(&answer, "channel mail", "1 placement (Heir)"), "{answer}");

    let activity = json!({"name": "News", "placementId": "Page", "collectionId": "Everything", "fallbackOfferId": "F"});
    let answer = shop.post("activities", activity).await;
    assert!(warns(&answer, "channel mail", "1 activity (News)"), "{answer}");
    assert_eq!(lapses(&shop.put("activities/News", json!({"name": "Letter"})).await), 0);
}

#[tokio::test(start_paused = true)]
async fn a_creative_that_leaves_its_offer_or_channel_gets_a_warning() {
    let shop = shop_with_newsletter().await;
    assert_eq!(lapses(&shop.put("creatives/Ad", json!({"name": "mail ad"})).await), 0);

    for (patch, scope) in [(json!({"offerId": "F"}), "offer A"), (json!({"channelId": "fax"}), "channel mail")] {
        let answer = shop.put("creatives/mail%20ad", patch).await;
        assert!(lapses(&answer) == 1 && warns(&answer, scope, "1 creative"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_that_would_always_be_missing_is_reported() {
    let shop = Shop::open().await;
    let key = json!({"name": "customer_id", "dataType": "varchar", "isUnique": true});
    let fields = json!([key, {"name": "risk", "dataType": "varchar"}]);
    shop.post("schemas", json!({"name": "accounts", "entityType": "customer", "fields": fields})).await;
    let config = json!({"attribute": "risk", "operator": "eq", "value": "low", "onMissing": "pass"});
    shop.post("qualification-rules", json!({"name": "Safe", "ruleType": "attribute_condition", "config": config}))
        .await;

    let warnings = shop.put("schemas/accounts", json!({"status": "archived"})).await["warnings"].to_string();
    assert!(warnings.contains("Safe") && warnings.contains("NOT LOADED"), "{warnings}");

    let field = json!({"name": "cc", "type": "computed", "formula": "promotion.code", "outputType": "text"});
    let category = json!({"name": "Sale", "customFields": [field]});
    assert_refused(&shop.by(Role::Admin, "POST", "categories", category).await, 400, "cannot read promotion.code");
}

#[tokio::test(start_paused = true)]
async fn a_draft_and_its_dry_run_warn_about_what_waits_or_will_be_refused() {
    let shop = Shop::open().await;
    shop.post("channels", json!({"name": "fax"})).await;
    shop.import(json!({"opt-outs": [{"customerId": "ann", "scope": "channel", "id": "fax"}]})).await;
    shop.require_approval().await;

    let exclusion = json!({"kind": "offers", "id": "A", "set": {"emergencyExcluded": true}});
    for path in ["change-sets?dryRun=true", "change-sets"] {
        for force in [false, true] {
            let deletion = json!({"kind": "channels", "id": "fax", "delete": true, "force": force});
            let set = shop.post(path, json!({"name": "Stop", "changes": [exclusion, deletion]})).await.to_string();
            assert!(set.contains("NOT IN FORCE"), "{set}");
            assert_eq!(set.contains("WILL BE REFUSED"), !force, "{set}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_channel_with_the_name_of_a_deleted_one_gets_a_warning() {
    let shop = Shop::open().await;
    let file = json!({"channels": [{"name": "letter"}]});
    assert_eq!(lapses(&shop.post("import", file.clone()).await), 0);

    assert_eq!(shop.by(Role::Admin, "DELETE", "channels/letter", Value::Null).await.status, 204);
    assert_eq!(lapses(&shop.post("import", file).await), 1);
}
