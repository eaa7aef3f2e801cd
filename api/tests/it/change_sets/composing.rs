//! Scheduled sets compose, and none fails silently (docs/adr/0077).

use std::collections::BTreeMap;

use proffer_engine::catalog::Role;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{assert_refused, launch, path, update_a};
use crate::node::{PausedRuntime, Reply};
use crate::real_cases::Shop;

/// Days of June 2026.
const FRIDAY: usize = 5;
const MONDAY: usize = 8;

/// The kind, entity and pointer of each number that the tests assign. All start at 20.
const FIELDS: [(&str, &str, &str); 4] = [
    ("code-pools", "Sale", "/terms/percent"),
    ("offers", "A", "/priority"),
    ("offers", "A", "/businessValue"),
    ("offers", "C", "/priority"),
];

/// Returns the change that assigns `value` to one of [`FIELDS`].
fn assignment(field: usize, value: u64) -> Value {
    let (kind, id, pointer) = FIELDS[field];
    let set = pointer[1..].rsplit('/').fold(json!(value), |inner, name| json!({name: inner}));
    json!({"kind": kind, "id": id, "set": set})
}

fn discount(percent: u64) -> Value {
    json!([assignment(0, percent)])
}

fn midnight(day: usize) -> String {
    format!("2026-06-{day:02}T00:00:00Z")
}

fn id_of(set: &Value) -> &str {
    set["id"].as_str().unwrap()
}

async fn open_sale() -> Shop {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"priority": 20, "businessValue": 20})).await;
    shop.post("offers", json!({"name": "C", "priority": 20})).await;
    let pool = json!({"name": "Sale", "offerId": "A", "kind": "shared", "code": "SALE", "terms": {"percent": 20}});
    shop.post("code-pools", pool).await;
    shop
}

/// Returns the live values of [`FIELDS`].
async fn values(shop: &Shop) -> Vec<u64> {
    let mut values = Vec::new();
    for (kind, id, pointer) in FIELDS {
        values.push(shop.get(&format!("{kind}/{id}")).await.pointer(pointer).unwrap().as_u64().unwrap());
    }
    values
}

async fn try_schedule(shop: &Shop, set: &Value, day: usize) -> Reply {
    shop.try_action(Role::Editor, set, "publish", json!({"at": midnight(day)})).await
}

/// Drafts and schedules a set, with an approval if the tenant requires one.
async fn schedule(shop: &Shop, changes: Value, day: usize) -> Value {
    let set = shop.draft(Role::Drafter, changes).await;
    if shop.get("settings").await["requireApproval"] == true {
        shop.approve(&set).await;
    }
    let reply = try_schedule(shop, &set, day).await;
    assert_eq!(reply.status, 200, "{}", reply.json());
    reply.json()
}

async fn assert_published_on(shop: &Shop, set: &Value, day: usize) {
    shop.travel_to(&midnight(day));
    let set = shop.after_schedule(set).await;
    assert_eq!(set["status"], "published", "{}", set["problem"]);
}

#[tokio::test(start_paused = true)]
async fn a_discount_that_starts_on_friday_ends_on_monday() {
    for needs_approval in [false, true] {
        for order in [[(FRIDAY, 40), (MONDAY, 20)], [(MONDAY, 20), (FRIDAY, 40)]] {
            let shop = open_sale().await;
            shop.put("settings", json!({"requireApproval": needs_approval})).await;
            let mut sets = Vec::new();
            for (day, percent) in order {
                sets.push((day, percent, schedule(&shop, discount(percent), day).await));
            }

            sets.sort_by_key(|(day, ..)| *day);
            for (day, percent, set) in sets {
                assert_published_on(&shop, &set, day).await;
                assert_eq!(values(&shop).await[0], percent);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_publication_that_would_break_a_schedule_is_refused() {
    let shop = open_sale().await;
    let friday = schedule(&shop, discount(40), FRIDAY).await;
    let urgent = shop.draft(Role::Editor, discount(30)).await;
    assert_refused(&shop.try_action(Role::Editor, &urgent, "publish", Value::Null).await, 409, id_of(&friday));
    assert_eq!(try_schedule(&shop, &urgent, FRIDAY).await.status, 409);
    assert_eq!(values(&shop).await[0], 20);

    // The remedy in the refusal works.
    assert_eq!(try_schedule(&shop, &urgent, FRIDAY - 1).await.status, 200);
    shop.act(Role::Editor, &urgent, "publish", Value::Null).await;
    assert_published_on(&shop, &friday, FRIDAY).await;
}

#[tokio::test(start_paused = true)]
async fn a_direct_write_that_breaks_a_schedule_names_it_and_is_not_overwritten() {
    let shop = open_sale().await;
    let friday = schedule(&shop, discount(40), FRIDAY).await;
    let monday = schedule(&shop, discount(20), MONDAY).await;
    assert_published_on(&shop, &friday, FRIDAY).await;

    let pool = shop.put("code-pools/Sale", json!({"terms": {"percent": 30}})).await;
    assert!(pool["warnings"].to_string().contains(id_of(&monday)), "{pool}");
    shop.travel_to(&midnight(MONDAY));
    assert_eq!(shop.after_schedule(&monday).await["status"], "suspended");
    assert_eq!(values(&shop).await[0], 30);
}

async fn follow_up(shop: &Shop, earlier: &Value, changes: Value) -> Value {
    shop.post("change-sets", json!({"name": "Next", "after": earlier["id"], "changes": changes})).await
}

async fn failing_ids(shop: &Shop) -> Vec<String> {
    let troubles = shop.get("troubles").await;
    troubles["failingChangeSets"].as_array().unwrap().iter().map(|set| id_of(set).to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_write_of_other_fields_is_no_conflict_and_an_exclusion_stays() {
    let shop = open_sale().await;
    let set = schedule(&shop, update_a(json!({"priority": 1, "emergencyExcluded": false})), FRIDAY).await;
    let offer = shop.put("offers/a", json!({"shortDesc": "Edited", "emergencyExcluded": true})).await;
    assert!(!offer.to_string().contains(id_of(&set)), "{offer}");

    assert_published_on(&shop, &set, FRIDAY).await;
    let offer = shop.get("offers/a").await;
    assert_eq!(json!([offer["priority"], offer["shortDesc"], offer["emergencyExcluded"]]), json!([1, "Edited", true]));
}

#[tokio::test(start_paused = true)]
async fn a_review_shows_the_target_and_a_revert_restores_what_was_really_replaced() {
    let shop = open_sale().await;
    let friday = schedule(&shop, discount(40), FRIDAY).await;
    let monday = schedule(&shop, discount(20), MONDAY).await;
    assert_eq!(monday["effects"][0]["after"]["terms"]["percent"], 20);
    assert!(monday["warnings"].to_string().contains("both set terms"), "{monday}");

    assert_published_on(&shop, &monday, MONDAY).await;
    let published = shop.get(&path(&monday)).await;
    assert_eq!([&published["hash"], &published["revertible"]], [&monday["hash"], &json!(true)]);
    for (set, percent) in [(monday, 40), (friday, 20)] {
        shop.act(Role::Editor, &set, "revert", Value::Null).await;
        assert_eq!(values(&shop).await[0], percent);
    }
}

#[tokio::test(start_paused = true)]
async fn a_discount_can_be_reverted_before_its_scheduled_end() {
    let shop = open_sale().await;
    let friday = schedule(&shop, discount(40), FRIDAY).await;
    let monday = schedule(&shop, discount(20), MONDAY).await;
    assert_published_on(&shop, &friday, FRIDAY).await;
    shop.act(Role::Editor, &friday, "revert", Value::Null).await;
    assert_published_on(&shop, &monday, MONDAY).await;
}

#[tokio::test(start_paused = true)]
async fn a_drafter_cannot_end_a_schedule_without_an_alert() {
    let shop = open_sale().await;
    let set = schedule(&shop, discount(40), FRIDAY).await;
    let discard = async || shop.by(Role::Drafter, "DELETE", &path(&set), Value::Null).await;
    let is_alerting = async || {
        let page = String::from_utf8(shop.node.call_as(Role::Operator, "GET", "/metrics", "").await.bytes).unwrap();
        page.contains(r#"proffer_change_sets{tenant="default",state="suspended"} 1"#)
    };
    assert_refused(&discard().await, 409, "unschedule");

    assert_eq!(shop.by(Role::Drafter, "PUT", &path(&set), json!({"name": "New"})).await.json()["status"], "suspended");
    assert_eq!(shop.act(Role::Drafter, &set, "submit", Value::Null).await["status"], "inReview");
    assert_refused(&discard().await, 409, "unschedule");
    assert!(is_alerting().await);

    shop.act(Role::Editor, &set, "unschedule", Value::Null).await;
    assert!(!is_alerting().await);
    assert_eq!(discard().await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn a_set_whose_meaning_an_earlier_set_changes_must_build_on_that_set() {
    let pool = |terms: Value| json!({"kind": "code-pools", "id": "Sale", "set": {"terms": terms}});
    let creative = |set: Value| json!({"kind": "creatives", "id": "B web", "set": set});
    let no_rule = json!({"kind": "qualification-rules", "id": "Gold", "delete": true});
    for (first, second, reason) in [
        (pool(json!({"amount": 500})), pool(json!({"currency": "EUR"})), "field terms"),
        (creative(json!({"offerId": "A"})), creative(json!({"content": "New"})), "field offerId"),
        (no_rule, json!({"kind": "offers", "id": "B", "set": {"priority": 99}}), "its rule"),
    ] {
        let shop = open_sale().await;
        shop.publish(launch()).await;
        shop.put("code-pools/Sale", json!({"terms": {"percent": null, "amount": 5, "currency": "JPY"}})).await;
        let friday = schedule(&shop, json!([first]), FRIDAY).await;
        let unaware = shop.draft(Role::Editor, json!([second])).await;
        assert_refused(&try_schedule(&shop, &unaware, MONDAY).await, 409, reason);

        let monday = follow_up(&shop, &friday, json!([second])).await;
        assert_eq!(try_schedule(&shop, &monday, MONDAY).await.status, 200);
        assert_published_on(&shop, &monday, MONDAY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_changes_a_new_offer_and_never_comes_first() {
    let shop = open_sale().await;
    shop.require_approval().await;
    let friday = schedule(&shop, launch(), FRIDAY).await;
    let monday = follow_up(&shop, &friday, json!([{"kind": "offers", "id": "B", "set": {"status": "paused"}}])).await;
    shop.approve(&monday).await;
    assert_refused(&try_schedule(&shop, &monday, FRIDAY - 1).await, 409, id_of(&friday));
    assert_eq!(try_schedule(&shop, &monday, MONDAY).await.status, 200);
    assert_refused(&shop.try_action(Role::Editor, &friday, "unschedule", Value::Null).await, 409, id_of(&monday));

    assert_published_on(&shop, &monday, MONDAY).await;
    assert_eq!(shop.get("offers/B").await["status"], "paused");
}

#[tokio::test(start_paused = true)]
async fn a_schedule_neither_refuses_nor_lifts_a_later_exclusion() {
    let shop = open_sale().await;
    let lifting = schedule(&shop, update_a(json!({"emergencyExcluded": null})), MONDAY).await;
    let exclusion = schedule(&shop, update_a(json!({"emergencyExcluded": true})), FRIDAY).await;
    assert!(exclusion["warnings"].to_string().contains("will fail"), "{exclusion}");

    shop.travel_to(&midnight(MONDAY));
    assert_eq!(shop.after_schedule(&lifting).await["status"], "suspended");
    assert_eq!(shop.get("offers/a").await["emergencyExcluded"], true);
}

#[tokio::test(start_paused = true)]
async fn a_flow_is_published_on_friday_and_rolled_back_on_monday() {
    let shop = Shop::open().await;
    shop.flow(json!([]), json!({})).await;
    let original = shop.get("decision-flows/main").await["draftConfig"].clone();
    let mut draft = original.clone();
    draft["nodes"][0]["id"] = json!("other");

    let change = json!({"kind": "decision-flows", "id": "main", "set": {"draftConfig": draft}, "publish": true});
    schedule(&shop, json!([change]), FRIDAY).await;
    let monday = schedule(&shop, json!([{"kind": "decision-flows", "id": "main", "version": 1}]), MONDAY).await;
    assert_published_on(&shop, &monday, MONDAY).await;
    assert_eq!(shop.get("decision-flows/main/versions").await["items"][2]["draftConfig"], original);
}

#[tokio::test(start_paused = true)]
async fn a_key_cannot_schedule_a_set_beyond_its_expiry() {
    let shop = open_sale().await;
    let key = shop.post("api-keys", json!({"name": "Temp", "roles": ["editor"], "expiresAt": midnight(FRIDAY)})).await;
    let url = format!("/api/v1/{}/publish", path(&shop.draft(Role::Editor, discount(40)).await));
    let body = json!({"at": midnight(MONDAY)}).to_string();
    assert_refused(&shop.node.call_with(key["key"].as_str().unwrap(), "POST", &url, &body).await, 409, "expired");
}

#[tokio::test(start_paused = true)]
async fn imports_settings_deletions_and_revocations_name_the_sets_that_they_break() {
    let import = json!({"offers": [{"name": "C", "priority": 30}]});
    for (method, url, body) in [
        ("POST", "import?dryRun", import.clone()),
        ("POST", "import", import),
        ("PUT", "settings", json!({"requireApproval": true})),
        ("DELETE", "offers/C?dryRun", Value::Null),
        ("DELETE", "offers/C", Value::Null),
        ("DELETE", "api-keys/key_drafter", Value::Null),
    ] {
        let shop = open_sale().await;
        let set = schedule(&shop, json!([assignment(3, 40)]), FRIDAY).await;
        let reply = shop.by(Role::Admin, method, url, body).await;
        if method == "DELETE" {
            assert_eq!(reply.header("x-failing-change-sets"), id_of(&set), "{url}");
        } else {
            let warning = format!("({}) will fail", id_of(&set));
            assert!(reply.status == 200 && reply.json().to_string().contains(&warning), "{url}");
        }
        assert_eq!(failing_ids(&shop).await.is_empty(), url.ends_with("dryRun"), "{url}");
    }
}

/// Makes calls on four sets, each given by its kind, its set and a number. Then runs the clock out.
async fn check_no_silent_failure(steps: Vec<(u8, usize, usize)>) {
    let shop = open_sale().await;
    let mut sets = Vec::new();
    for (field, value, day) in [(0, 40, 2), (0, 20, 3), (1, 40, 3), (1, 30, 4)] {
        sets.push(schedule(&shop, json!([assignment(field, value)]), day).await);
    }

    let mut is_canceled = [false; 4];
    let mut failing = Vec::<String>::new();
    for (kind, index, number) in steps {
        let set = &sets[index];
        let before = shop.get("change-sets").await;
        let value = number as u64 * 10;
        let reply = match kind {
            0 => shop.try_action(Role::Editor, set, "unschedule", Value::Null).await,
            1 => shop.try_action(Role::Editor, set, "publish", Value::Null).await,
            2 => shop.try_action(Role::Editor, set, "revert", Value::Null).await,
            3 => shop.try_action(Role::Approver, set, "reject", Value::Null).await,
            4 => shop.try_action(Role::Drafter, set, "submit", Value::Null).await,
            5 => shop.by(Role::Drafter, "PUT", &path(set), json!({"changes": discount(value)})).await,
            6 => shop.by(Role::Editor, "PUT", "offers/a", json!({"priority": value})).await,
            7 => shop.by(Role::Editor, "PUT", "code-pools/Sale", json!({"terms": {"percent": value}})).await,
            _ => try_schedule(&shop, set, number).await,
        };
        if reply.status != 200 {
            assert_eq!(reply.status, 409, "{}", reply.json());
            assert_eq!(shop.get("change-sets").await, before);
        } else if kind == 0 || kind > 7 {
            is_canceled[index] = kind == 0;
        }

        let known = std::mem::replace(&mut failing, failing_ids(&shop).await);
        for id in failing.iter().filter(|id| !known.contains(*id)) {
            assert!(matches!(kind, 3 | 6 | 7), "the call was not refused");
            assert!(reply.json()["warnings"].to_string().contains(&format!("({id}) will fail")), "{}", reply.json());
        }
    }

    for set in &mut sets {
        *set = shop.get(&path(set)).await;
    }
    shop.travel_to(&midnight(MONDAY));
    for (set, is_canceled) in sets.iter().zip(is_canceled) {
        let last = shop.after_schedule(set).await;
        assert_eq!(last["hash"], set["hash"]);
        assert!(is_canceled || last["published"].is_object() || last["suspension"].is_string(), "{last}");
        if set["status"] == "scheduled" {
            assert_eq!(last["status"] == "suspended", failing.iter().any(|id| id == id_of(set)), "{last}");
        }
    }
}

/// Schedules each list of assignments for its day. The clock then jumps over the first `missed` days, as in an outage.
async fn check_composition(contents: Vec<Vec<(usize, u64)>>, days: Vec<usize>, missed: usize) {
    let shop = open_sale().await;
    let mut sets = Vec::new();
    let mut has_end = false;
    for (content, day) in contents.into_iter().zip(days) {
        let changes = content.iter().map(|(field, tens)| assignment(*field, tens * 10)).collect();
        let set = shop.draft(Role::Drafter, changes).await;
        let reply = try_schedule(&shop, &set, day).await;
        has_end |= BTreeMap::from_iter(content.iter().copied()).values().all(|tens| *tens == 2);

        if reply.status == 200 {
            sets.push((day, content, set));
        } else {
            // Only a set that restores the initial values can come too early.
            assert!(has_end, "{}", reply.json());
            assert_refused(&reply, 409, "changes nothing yet");
        }
    }
    sets.sort_by_key(|(day, ..)| *day);

    let mut expected = [20; FIELDS.len()];
    for (index, (day, content, _)) in sets.iter().enumerate() {
        for (field, tens) in content {
            expected[*field] = tens * 10;
        }
        if index < missed.min(sets.len() - 1) {
            continue;
        }
        shop.travel_to(&midnight(*day));
        for (_, _, set) in &sets[..=index] {
            assert_eq!(shop.after_schedule(set).await["status"], "published");
        }
        assert_eq!(values(&shop).await, expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: proffer_fuzz::soak_or(12, 3), max_shrink_iters: 30, ..ProptestConfig::default()
    })]

    #[test]
    fn schedules_give_the_catalog_that_their_changes_give_in_order_of_time(
        contents in vec(vec((0..FIELDS.len(), 2..5_u64), 1..3), 2..6),
        days in Just(vec![2_usize, 3, 4, 5, 6]).prop_shuffle(),
        missed in 0..4_usize,
    ) {
        PausedRuntime::new().block_on(check_composition(contents, days, missed));
    }

    #[test]
    fn exactly_the_sets_that_were_reported_fail(steps in vec((0..11_u8, 0..4_usize, 2..5_usize), 1..16)) {
        PausedRuntime::new().block_on(check_no_silent_failure(steps));
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_of_a_suspended_set_breaks_no_schedule() {
    check_no_silent_failure(vec![(7, 0, 4), (3, 2, 2), (5, 2, 2)]).await;
}

#[tokio::test(start_paused = true)]
async fn two_edits_of_an_offer_cannot_each_remove_the_rule_that_the_other_keeps() {
    let shop = Shop::open().await;
    let config = json!({"expression": "customer.age > 17"});
    for name in ["First", "Second"] {
        let rule = json!({"name": name, "ruleType": "expression", "scope": "offer", "scopeId": "A", "config": config});
        shop.post("qualification-rules", rule).await;
    }

    // The Studio's form always sends a change of the offer, which may be empty.
    let removal = |rule| json!([update_a(json!({}))[0], {"kind": "qualification-rules", "id": rule, "delete": true}]);
    let second = shop.draft(Role::Editor, removal("Second")).await;
    shop.publish(removal("First")).await;
    assert_refused(&shop.try_action(Role::Editor, &second, "publish", Value::Null).await, 409, "no longer apply");
}

#[tokio::test(start_paused = true)]
async fn a_follow_up_is_published_only_on_top_of_the_content_that_it_was_reviewed_with() {
    for cause in ["no longer exists", "was edited", "was reverted"] {
        let shop = open_sale().await;
        let earlier = shop.draft(Role::Editor, update_a(json!({"priority": 1}))).await;
        let later = follow_up(&shop, &earlier, discount(90)).await;

        if cause == "was edited" {
            shop.put(&path(&earlier), json!({"changes": update_a(json!({"priority": 2}))})).await;
        }
        if cause == "no longer exists" {
            assert_eq!(shop.by(Role::Editor, "DELETE", &path(&earlier), Value::Null).await.status, 204);
        } else {
            shop.act(Role::Editor, &earlier, "publish", Value::Null).await;
        }
        if cause == "was reverted" {
            shop.act(Role::Editor, &earlier, "revert", Value::Null).await;
        }
        assert_refused(&shop.try_action(Role::Admin, &later, "publish", Value::Null).await, 409, cause);

        let saved = shop.put(&path(&later), json!({"name": "Next"})).await;
        assert_ne!(saved["hash"], later["hash"]);
        shop.act(Role::Admin, &saved, "publish", Value::Null).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_discount_cannot_be_scheduled_before_its_start() {
    for [(first_day, first), (second_day, second)] in [[(MONDAY, 40), (FRIDAY, 20)], [(FRIDAY, 20), (MONDAY, 40)]] {
        let shop = open_sale().await;
        schedule(&shop, discount(first), first_day).await;
        let set = shop.draft(Role::Editor, discount(second)).await;
        assert_refused(&try_schedule(&shop, &set, second_day).await, 409, "changes nothing yet");
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_discount_is_not_used_up_before_its_start() {
    let shop = open_sale().await;
    let friday = schedule(&shop, discount(40), FRIDAY).await;
    let monday = schedule(&shop, discount(20), MONDAY).await;
    assert_refused(&shop.try_action(Role::Editor, &monday, "publish", Value::Null).await, 409, id_of(&friday));

    shop.act(Role::Approver, &friday, "reject", json!({"comment": "Not yet"})).await;
    shop.travel_to(&midnight(MONDAY));
    assert_eq!(shop.after_schedule(&monday).await["status"], "suspended");
}
