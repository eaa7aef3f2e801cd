//! What remains of a link after it has ended: opt-ins hold, and the ids of one person stay together.

use std::time::Duration;

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{is_refused_as_moved, merge, opt_out, order, status, try_order, wait_days};
use crate::ledger::all_items;
use crate::real_cases::refunds::with;
use crate::real_cases::retries::{keyed, try_keyed};
use crate::real_cases::{Shop, names};

pub(super) const DEVICE: &str = "visitor:web:v";

pub(super) async fn delete(shop: &Shop, path: &str) {
    assert_eq!(status(shop, "DELETE", &format!("profiles/{path}"), Value::Null).await, 204, "{path}");
}

pub(super) async fn link(shop: &Shop, from: &str, into: &str) {
    assert_eq!(merge(shop, from, into).await, 200, "{from} into {into}");
}

pub(super) async fn is_out(shop: &Shop, id: &str) -> bool {
    names(&shop.simulate(id).await).is_empty()
}

/// Reports the order `1`, and returns true unless it is a repeat or has moved.
async fn counts_order(shop: &Shop, id: &str) -> bool {
    let answer = try_order(shop, id, "1", 100).await;
    answer["repeat"] != true && !is_refused_as_moved(&answer)
}

pub(super) async fn set_quota(shop: &Shop, name: &str, limit: u64) {
    let body = json!({name: limit}).to_string();
    let reply = shop.node.call_as(Role::Operator, "PUT", "/cluster/tenants/default/quotas?wait=all", &body).await;
    assert!(reply.status.is_success());
}

pub(super) async fn person_of(shop: &Shop, id: &str) -> String {
    let profile = shop.node.call("GET", &format!("/api/v1/profiles/{id}"), "").await.json();
    profile["customerId"].as_str().unwrap_or(id).to_owned()
}

/// Returns a shop in which Ann has lifted an opt-out that she got from her device.
async fn after_opt_in() -> Shop {
    let shop = Shop::open().await;
    opt_out(&shop, DEVICE).await;
    link(&shop, DEVICE, "ann").await;
    assert!(is_out(&shop, "ann").await);
    delete(&shop, "ann/opt-outs").await;
    shop
}

#[tokio::test(start_paused = true)]
async fn a_device_gives_its_opt_out_to_each_user_once() {
    let shop = after_opt_in().await;
    link(&shop, DEVICE, "ben").await;
    assert!(is_out(&shop, "ben").await);
    delete(&shop, "ben").await;
    assert!(is_out(&shop, DEVICE).await);

    link(&shop, DEVICE, "ann").await;
    assert!(!is_out(&shop, "ann").await);

    link(&shop, DEVICE, "cy").await;
    link(&shop, "ann", "ann-2").await;
    link(&shop, DEVICE, "ann-2").await;
    assert!(!is_out(&shop, "ann-2").await);
}

#[tokio::test(start_paused = true)]
async fn an_opt_in_outlasts_the_link_and_the_profile_of_the_device() {
    let shop = after_opt_in().await;
    for _ in 0..4 {
        shop.node.clock.advance(Duration::from_secs(90 * 24 * 3600));
        tokio::time::sleep(Duration::from_secs(15)).await;
    }

    assert!(is_out(&shop, DEVICE).await);
    link(&shop, DEVICE, "ann").await;
    assert!(!is_out(&shop, "ann").await);
}

#[tokio::test(start_paused = true)]
async fn a_new_opt_out_on_the_device_reaches_a_user_who_has_opted_in() {
    for user in [None, Some("ben")] {
        let shop = after_opt_in().await;
        match user {
            None => delete(&shop, &format!("{DEVICE}/alias")).await,
            Some(user) => link(&shop, DEVICE, user).await,
        }

        opt_out(&shop, DEVICE).await;
        link(&shop, DEVICE, "ann").await;
        assert!(is_out(&shop, "ann").await, "{user:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_of_another_scope_does_not_bring_the_lifted_one_back() {
    let shop = after_opt_in().await;
    delete(&shop, &format!("{DEVICE}/alias")).await;
    let patch = json!({"optOut": [{"scope": "offer", "id": "a"}]});
    shop.call("PATCH", &format!("profiles/{DEVICE}/preferences"), patch).await;
    link(&shop, DEVICE, "ann").await;

    let preferences = shop.get("profiles/ann/preferences").await;
    let scopes = Vec::from_iter(preferences["optOuts"].as_array().unwrap().iter().map(|opt_out| &opt_out["scope"]));
    assert_eq!(scopes, ["offer"]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_merge_copies_an_opt_out_once() {
    for (from, opts_out, opts_in) in [(DEVICE, DEVICE, "ann"), ("lead", "lead", "ann"), ("lead", "ann", "lead")] {
        let shop = Shop::open().await;
        for (id, attribute) in [(from, "first"), ("ann", "second")] {
            shop.put(&format!("profiles/{id}"), json!({"attributes": {attribute: "x".repeat(40_000)}})).await;
        }
        opt_out(&shop, opts_out).await;
        assert_eq!(merge(&shop, from, "ann").await, 409);
        assert!(is_out(&shop, opts_in).await);

        delete(&shop, &format!("{opts_in}/opt-outs")).await;
        assert_eq!(merge(&shop, from, "ann").await, 409);
        assert!(!is_out(&shop, opts_in).await, "{opts_in}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_merge_into_an_alias_copies_an_opt_out_to_its_person() {
    let shop = Shop::open().await;
    for (id, attribute) in [("old", "first"), ("ann", "second")] {
        shop.put(&format!("profiles/{id}"), json!({"attributes": {attribute: "x".repeat(40_000)}})).await;
    }
    link(&shop, "lead", "ann").await;
    opt_out(&shop, "old").await;

    assert_eq!(merge(&shop, "old", "lead").await, 409);

    assert!(is_out(&shop, "ann").await);
}

#[tokio::test(start_paused = true)]
async fn an_opt_in_under_an_alias_holds_after_the_alias_has_ended() {
    let shop = Shop::open().await;
    opt_out(&shop, "lead").await;
    link(&shop, "lead", "ann").await;
    delete(&shop, "lead/opt-outs").await;

    delete(&shop, "lead/alias").await;
    assert!(!is_out(&shop, "lead").await);
}

#[tokio::test(start_paused = true)]
async fn a_refused_opt_in_under_an_alias_lifts_nothing() {
    let shop = Shop::open().await;
    opt_out(&shop, "lead").await;
    link(&shop, "lead", "ann").await;
    set_quota(&shop, "eventKeys", 0).await;

    let refused = try_keyed(&shop, "PATCH", "profiles/lead/preferences", &json!({"optIn": [{"scope": "all"}]})).await;
    assert_eq!(refused.status, 429);

    delete(&shop, "lead/alias").await;
    assert!(is_out(&shop, "lead").await);
}

#[tokio::test(start_paused = true)]
async fn a_retried_opt_in_under_an_alias_does_not_lift_its_later_opt_out() {
    let shop = Shop::open().await;
    link(&shop, "lead", "ann").await;
    let opt_in = json!({"optIn": [{"scope": "all"}]});

    keyed(&shop, "PATCH", "profiles/lead/preferences", &opt_in).await;
    opt_out(&shop, "lead").await;
    keyed(&shop, "PATCH", "profiles/lead/preferences", &opt_in).await;

    delete(&shop, "lead/alias").await;
    assert!(is_out(&shop, "lead").await);
}

#[tokio::test(start_paused = true)]
async fn a_retry_completes_an_opt_in_that_was_interrupted_before_its_alias_ended() {
    let opt_in = json!({"optIn": [{"scope": "all"}]});
    for (ended, writes) in ["lead", "ann"].into_iter().flat_map(|id| (0..8).map(move |writes| (id, writes))) {
        let shop = after_wrong_merge("lead", true).await;
        opt_out(&shop, "lead").await;

        tokio::select! {
            biased;
            () = write_elsewhere(&shop, writes) => {}
            _ = keyed(&shop, "PATCH", "profiles/lead/preferences", &opt_in) => {}
        }
        delete(&shop, &format!("{ended}/alias")).await;
        keyed(&shop, "PATCH", "profiles/lead/preferences", &opt_in).await;

        assert!(!is_out(&shop, "lead").await, "{ended}, after {writes} writes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_of_a_completed_opt_in_lifts_nothing_after_its_alias_has_ended() {
    let shop = Shop::open().await;
    link(&shop, "lead", "ann").await;
    let opt_in = json!({"optIn": [{"scope": "all"}]});

    for _ in 0..2 {
        keyed(&shop, "PATCH", "profiles/lead/preferences", &opt_in).await;
    }
    delete(&shop, "lead/alias").await;
    opt_out(&shop, "lead").await;
    keyed(&shop, "PATCH", "profiles/lead/preferences", &opt_in).await;

    assert!(is_out(&shop, "lead").await);
}

#[tokio::test(start_paused = true)]
async fn ending_an_alias_takes_back_the_ids_that_came_with_it() {
    let shop = Shop::open().await;
    shop.put("profiles/ben", json!({"attributes": {"city": "Bonn"}})).await;
    for (from, into) in [("buyer", "lead"), ("lead", "ann"), ("card", "ann"), ("ben-old", "ben")] {
        link(&shop, from, into).await;
    }

    // The merges into Ann are older than the record of an ended link.
    shop.node.clock.advance(Duration::from_secs(40 * 24 * 3600));
    link(&shop, DEVICE, "ann").await;
    link(&shop, "ann", "ben").await;
    opt_out(&shop, "card").await;
    for _ in 0..2 {
        delete(&shop, "ann/alias").await;
    }

    let persons = [("buyer", "ann"), ("lead", "ann"), ("card", "ann"), (DEVICE, DEVICE), ("ben-old", "ben")];
    for (id, person) in persons {
        assert_eq!(person_of(&shop, id).await, person, "{id}");
    }
    assert!(is_out(&shop, "ann").await, "the opt-out under her card is hers");

    delete(&shop, "lead/alias").await;
    assert_eq!(person_of(&shop, "buyer").await, "lead");

    for id in ["buyer", "card"] {
        delete(&shop, id).await;
    }
    assert_eq!(shop.get("profiles/ben").await["attributes"]["city"], "Bonn");
}

#[tokio::test(start_paused = true)]
async fn an_id_whose_own_alias_has_ended_is_not_taken_back() {
    let shop = Shop::open().await;
    for (from, into) in [("buyer", "lead"), ("lead", "ann"), ("ann", "ben")] {
        link(&shop, from, into).await;
    }

    delete(&shop, "lead/alias").await;
    delete(&shop, "ann/alias").await;
    assert_eq!([person_of(&shop, "buyer").await, person_of(&shop, "lead").await], ["lead", "lead"]);
}

#[tokio::test(start_paused = true)]
async fn a_retry_takes_back_the_aliases_that_a_full_quota_has_refused() {
    let shop = Shop::open().await;
    for (from, into) in [("lead", "ann"), ("ann", "ben")] {
        link(&shop, from, into).await;
    }

    set_quota(&shop, "profileBytes", 1).await;
    assert_eq!(status(&shop, "DELETE", "profiles/ann/alias", Value::Null).await, 409);
    assert_eq!(person_of(&shop, "lead").await, "lead");

    // A sign-in makes Ann's id forget its link.
    set_quota(&shop, "profileBytes", 1 << 30).await;
    link(&shop, DEVICE, "ann").await;
    delete(&shop, "ann/alias").await;
    assert_eq!(person_of(&shop, "lead").await, "ann");
}

#[tokio::test(start_paused = true)]
async fn the_opt_out_of_an_id_whose_alias_has_ended_long_ago_is_exported_under_that_id() {
    let shop = Shop::open().await;
    link(&shop, "lead", "ann").await;
    delete(&shop, "lead/alias").await;
    wait_days(&shop, 31).await;

    opt_out(&shop, "lead").await;
    assert_eq!(all_items(&shop.node, "opt-outs?").await[0]["customerId"], "lead");
}

/// Returns a shop in which Ann was wrongly merged into Ben, and `id` into Ann before or after that.
async fn after_wrong_merge(id: &str, is_before: bool) -> Shop {
    let shop = Shop::open().await;
    let mut merges = [("ann", "ben"), (id, "ann")];
    if is_before {
        merges.reverse();
    }
    for (from, into) in merges {
        link(&shop, from, into).await;
    }
    shop
}

#[tokio::test(start_paused = true)]
async fn calls_under_her_other_ids_during_a_wrong_merge_still_hold_for_a_customer() {
    for (id, is_before) in [(DEVICE, true), (DEVICE, false), ("lead", true), ("lead", false)] {
        let shop = after_wrong_merge(id, is_before).await;
        opt_out(&shop, id).await;
        order(&shop, id, "1", 100).await;
        delete(&shop, "ann/alias").await;

        assert_ne!(person_of(&shop, id).await, "ben");
        assert!(is_out(&shop, "ann").await, "{id}");
        assert!(!counts_order(&shop, "ann").await, "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_in_during_a_wrong_merge_holds_under_either_of_her_ids() {
    for (opts_out, opts_in) in [("lead", "ann"), ("ann", "lead"), ("lead", "lead")] {
        let shop = after_wrong_merge("lead", true).await;
        opt_out(&shop, opts_out).await;
        delete(&shop, &format!("{opts_in}/opt-outs")).await;
        delete(&shop, "ann/alias").await;
        assert!(!is_out(&shop, "ann").await, "{opts_out}, {opts_in}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sign_in_during_a_wrong_merge_gives_a_customer_the_opt_outs_and_orders_of_the_device() {
    let shop = after_wrong_merge("lead", true).await;
    opt_out(&shop, DEVICE).await;
    order(&shop, DEVICE, "1", 100).await;
    link(&shop, DEVICE, "ann").await;
    delete(&shop, "ann/alias").await;

    assert!(is_out(&shop, "ann").await);
    assert!(!counts_order(&shop, "ann").await);
}

#[tokio::test(start_paused = true)]
async fn an_id_that_was_merged_into_the_person_again_stays_there() {
    let shop = after_wrong_merge("lead", true).await;
    link(&shop, "lead", "ben").await;
    delete(&shop, "ann/alias").await;
    assert_eq!(person_of(&shop, "lead").await, "ben");
}

#[tokio::test(start_paused = true)]
async fn a_wrong_merge_does_not_pass_an_opt_in_on() {
    let shop = after_opt_in().await;
    link(&shop, "ann", "ben").await;
    delete(&shop, "ann/alias").await;
    link(&shop, DEVICE, "ben").await;
    assert!(is_out(&shop, "ben").await);
}

/// Takes as long as this many writes do.
async fn write_elsewhere(shop: &Shop, writes: usize) {
    for _ in 0..writes {
        opt_out(shop, "cy").await;
    }
}

/// Ends Ann's alias, and makes `call` meanwhile, after this many other writes.
async fn during_repair(shop: &Shop, writes: usize, call: impl Future<Output = ()>) {
    let delayed = async {
        write_elsewhere(shop, writes).await;
        call.await;
    };
    tokio::join!(delete(shop, "ann/alias"), delayed);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_races_with_the_end_of_an_alias_reaches_the_right_person() {
    for writes in 0..14 {
        let shop = after_wrong_merge("lead", true).await;
        opt_out(&shop, "lead").await;
        during_repair(&shop, writes, delete(&shop, "lead/opt-outs")).await;
        assert!(!is_out(&shop, "ann").await, "the opt-in after {writes} writes is lost");

        let shop = after_wrong_merge("lead", true).await;
        during_repair(&shop, writes, async { _ = merge(&shop, "card", "lead").await }).await;
        assert_ne!(person_of(&shop, "card").await, "ben", "after {writes} writes");

        let shop = after_wrong_merge("lead", true).await;
        during_repair(&shop, writes, async { _ = order(&shop, "lead", "1", 100).await }).await;
        assert!(!counts_order(&shop, "ann").await, "the order after {writes} writes counts twice");
    }
}

/// Exports the history and the opt-outs, and imports them into a new cluster in this order of files.
async fn move_tenant(shop: &Shop, files: [&str; 2]) -> Shop {
    let mut history = Vec::new();
    for profile in all_items(&shop.node, "profiles?history=true&").await {
        let lines = |name: &str| profile[name].as_array().cloned().unwrap_or_default();
        let own = lines("history").into_iter().map(|line| with(line, json!({"customerId": profile["customerId"]})));
        history.extend(own.chain(lines("emptyHistories")).chain(lines("movedOrders")));
    }
    let lines = json!({"history": history, "opt-outs": all_items(&shop.node, "opt-outs?").await});

    // The exporter's number and secret would be those of the first tenant of any other test cluster.
    let text = lines.to_string().replace("\"exportedBy\":\"", "\"exportedBy\":\"other ");
    let lines: Value = serde_json::from_str(&text).unwrap();

    let moved = Shop::open().await;
    for is_repeat in [false, true] {
        for file in files {
            let answer = moved.import(json!({file: lines[file]})).await;
            if file == "history" {
                assert_eq!(answer["kinds"][0]["unchanged"] == history.len(), is_repeat, "{answer}");
            }
        }
    }
    moved
}

#[tokio::test(start_paused = true)]
async fn a_merged_id_keeps_the_opt_out_that_its_person_has_lifted_after_a_move() {
    for files in [["history", "opt-outs"], ["opt-outs", "history"]] {
        let shop = Shop::open().await;
        for id in ["lead", DEVICE] {
            opt_out(&shop, id).await;
            link(&shop, id, "ann").await;
        }
        delete(&shop, "ann/opt-outs").await;

        let shop = move_tenant(&shop, files).await;
        assert!(is_out(&shop, DEVICE).await);
        link(&shop, DEVICE, "ann").await;
        assert!(!is_out(&shop, "lead").await, "{files:?}");

        delete(&shop, "lead/alias").await;
        assert_eq!([is_out(&shop, "lead").await, is_out(&shop, "ann").await], [true, false], "{files:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_in_holds_after_two_moves_of_a_customer_without_data() {
    for days in [0, 31] {
        let shop = Shop::open().await;
        opt_out(&shop, DEVICE).await;
        link(&shop, DEVICE, "ann").await;
        delete(&shop, "ann/opt-outs").await;
        wait_days(&shop, days).await;

        let files = ["opt-outs"; 2];
        let shop = move_tenant(&move_tenant(&shop, files).await, files).await;
        assert!(is_out(&shop, DEVICE).await);
        link(&shop, DEVICE, "ann").await;
        assert!(!is_out(&shop, "ann").await, "after {days} days");
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_in_holds_after_a_move_of_a_customer_whose_alias_has_ended_long_ago() {
    let shop = after_opt_in().await;
    delete(&shop, &format!("{DEVICE}/alias")).await;
    link(&shop, "ann", "ben").await;
    delete(&shop, "ann/alias").await;
    wait_days(&shop, 31).await;

    let shop = move_tenant(&shop, ["opt-outs"; 2]).await;
    link(&shop, DEVICE, "ann").await;
    assert!(!is_out(&shop, "ann").await);
}

#[tokio::test(start_paused = true)]
async fn an_import_stores_its_opt_outs_and_lists_the_line_whose_receiver_has_no_room() {
    let shop = Shop::open().await;
    set_quota(&shop, "profiles", 0).await;
    let line = json!({"customerId": DEVICE, "givenTo": ["ann"]});
    let lines = format!("{line}\n{}", json!({"customerId": "visitor:web:other"}));
    let refused = shop.node.call("POST", "/api/v1/import/opt-outs", &lines).await;
    assert_eq!(refused.status, 409);

    // `proffer import` goes on with the rest of a file only if the answer accounts for every line.
    let problem = refused.json();
    assert_eq!([&problem["applied"], &problem["lines"][0]["line"]], [1, 1]);
    assert!(is_out(&shop, DEVICE).await);
    assert!(is_out(&shop, "visitor:web:other").await);

    set_quota(&shop, "profiles", 1 << 20).await;
    shop.post("import/opt-outs", line).await;
    assert_eq!(all_items(&shop.node, "opt-outs?").await[0]["givenTo"], json!(["ann"]));
}

#[tokio::test(start_paused = true)]
async fn a_later_export_tells_that_a_person_has_not_received_the_latest_opt_out() {
    for receivers in [["ann", "ben"], ["ben", "ann"]] {
        let shop = Shop::open().await;
        for receiver in receivers {
            shop.post("import/opt-outs", json!({"customerId": DEVICE, "givenTo": [receiver]})).await;
        }

        link(&shop, DEVICE, "ann").await;
        assert!(is_out(&shop, "ann").await, "{receivers:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_inherited_opt_out_does_not_return_to_the_person_who_has_lifted_it() {
    let shop = Shop::open().await;
    opt_out(&shop, "ann").await;
    link(&shop, "lead", "ann").await;

    let shop = move_tenant(&shop, ["opt-outs"; 2]).await;
    delete(&shop, "ann/opt-outs").await;
    link(&shop, "lead", "ann").await;
    assert!(!is_out(&shop, "ann").await);
}

/// Returns a shop in which `card` leads to Ben through Ann, and these ids have opted out.
async fn with_chain(opted_out: &[&str]) -> Shop {
    let shop = after_wrong_merge("card", true).await;
    for id in opted_out {
        opt_out(&shop, id).await;
    }
    shop
}

/// Ends the aliases of [`with_chain`], and returns which ids are opted out after each end.
async fn opt_outs_while_unlinking(shop: &Shop) -> Vec<bool> {
    let mut found = Vec::new();
    for ended in ["ann", "card"] {
        delete(shop, &format!("{ended}/alias")).await;
        for id in ["card", "ann", "ben"] {
            found.push(is_out(shop, id).await);
        }
    }
    found
}

#[tokio::test(start_paused = true)]
async fn a_move_does_not_change_which_id_owns_an_opt_out() {
    for files in [["history", "opt-outs"], ["opt-outs", "history"]] {
        for opted_out in [&["ben"][..], &["ann"], &["card"], &["card", "ben"]] {
            let shop = with_chain(opted_out).await;
            let moved = move_tenant(&move_tenant(&shop, files).await, files).await;

            let expected = opt_outs_while_unlinking(&shop).await;
            assert_eq!(opt_outs_while_unlinking(&moved).await, expected, "{files:?}, {opted_out:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_alias_whose_merge_is_not_imported_has_its_persons_opt_out() {
    let shop = with_chain(&["ben"]).await;
    let moved = move_tenant(&shop, ["opt-outs"; 2]).await;
    let moved = move_tenant(&moved, ["opt-outs"; 2]).await;
    assert!(is_out(&moved, "card").await);

    // It stays with an id that opts out by itself, and with one that was merged into another customer.
    opt_out(&moved, "ann").await;
    for (from, into) in [("ann", "ben"), ("card", "dan")] {
        link(&moved, from, into).await;
        delete(&moved, &format!("{from}/alias")).await;
    }
    assert_eq!([is_out(&moved, "ann").await, is_out(&moved, "card").await], [true, true]);
}

#[tokio::test(start_paused = true)]
async fn the_line_of_an_alias_opts_its_person_out() {
    let shop = with_chain(&["ben"]).await;
    let mut lines = all_items(&shop.node, "opt-outs?").await;
    lines.retain(|line| line["customerId"] == "card");

    let other = with_chain(&[]).await;
    other.import(json!({"opt-outs": lines})).await;
    assert!(is_out(&other, "card").await);

    let unmerged = Shop::open().await;
    unmerged.import(json!({"opt-outs": lines})).await;
    link(&unmerged, "card", "ben").await;
    assert!(is_out(&unmerged, "card").await);
}

#[tokio::test(start_paused = true)]
async fn a_move_keeps_the_opt_in_of_a_customer_who_was_wrongly_merged_with_an_opted_out_one() {
    let shop = Shop::open().await;
    opt_out(&shop, "lead").await;
    for (from, into) in [("lead", "ann"), ("card", "ann"), ("ann", "ben")] {
        link(&shop, from, into).await;
    }
    delete(&shop, "ann/alias").await;
    delete(&shop, "ben/opt-outs").await;

    for files in [["history", "opt-outs"], ["opt-outs", "history"]] {
        let moved = move_tenant(&shop, files).await;
        link(&moved, "ann", "ben").await;
        assert!(!is_out(&moved, "ben").await, "{files:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_device_gives_its_opt_out_to_each_user_once_through_two_moves() {
    let mut shop = after_opt_in().await;
    link(&shop, "ann", "ben").await;
    link(&shop, DEVICE, "cy").await;
    for _ in 0..2 {
        shop = move_tenant(&shop, ["history", "opt-outs"]).await;
    }

    assert!(is_out(&shop, "cy").await);
    delete(&shop, "cy/opt-outs").await;
    for (user, is_new) in [("ben", false), ("cy", false), ("dan", true)] {
        link(&shop, DEVICE, user).await;
        assert_eq!(is_out(&shop, user).await, is_new, "{user}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_order_does_not_count_again_under_its_id_after_a_move() {
    for (id, ends_before) in [("lead", true), ("lead", false), (DEVICE, true), (DEVICE, false)] {
        let shop = Shop::open().await;
        order(&shop, id, "1", 100).await;
        link(&shop, id, "ann").await;
        if ends_before {
            delete(&shop, &format!("{id}/alias")).await;
        }

        let shop = move_tenant(&shop, ["history", "opt-outs"]).await;
        delete(&shop, &format!("{id}/alias")).await;
        try_order(&shop, id, "1", 100).await;

        let own = all_items(&shop.node, &format!("profiles?history=true&customerId={id}&")).await;
        assert!(own.iter().all(|profile| profile["history"].is_null()), "{id}, {ends_before}: {own:?}");
    }
}
