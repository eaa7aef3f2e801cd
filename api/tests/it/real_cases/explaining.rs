//! Answers say what was compared, and what is likely a mistake.

use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use super::{NOTHING, Shop, names};

const WHY: &str = "why-not?customerId=ann&offerId=A";

#[tokio::test(start_paused = true)]
async fn an_explanation_shows_a_customers_value_only_to_who_may_read_profiles() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"attributes": {"unsubscribed": "TRUE"}})).await;
    for config in [
        json!({"attribute": "unsubscribed", "operator": "neq", "value": true}),
        json!({"expression": "customer.unsubscribed != true && offer.priority > 1"}),
    ] {
        shop.rule(config).await;
        let compared = &shop.get(WHY).await["removed"]["compared"][0];
        assert_eq!(compared["inputs"], json!([{"name": "customer.unsubscribed", "type": "text", "value": "TRUE"}]));
        assert!(compared["detail"].to_string().contains("text compared with boolean"));
        let real = shop.post("recommend?explain=true", json!({"customerId": "ann"})).await;
        assert_eq!(real["explanation"]["removed"][0]["compared"][0], *compared);
        for (method, path) in [("GET", WHY), ("POST", "simulate?explain=true")] {
            let seen = shop
                .node
                .call_as(Role::Viewer, method, &format!("/api/v1/{path}"), r#"{"customerId": "ann"}"#)
                .await
                .json()
                .to_string();
            assert!(seen.contains("customer-reader") && !seen.contains("TRUE"), "{seen}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_misspelled_attribute_is_pointed_out() {
    let shop = Shop::open().await;
    shop.put("profiles/ben", json!({"attributes": {"age": 40}})).await;
    let written = shop
        .post("guardrails", json!({"name": "Adult", "expression": "customer.agge > 17 && customer.age < 99"}))
        .await;
    assert_eq!(written["warnings"].as_array().unwrap().len(), 1);
    assert!(written["warnings"].to_string().contains("agge"));
    let why = shop.get(WHY).await;
    assert_eq!(why["warnings"], written["warnings"]);
    assert_eq!(why["summary"][2], "`customer.agge > 17` cannot be checked: customer.agge is missing.");
}

#[tokio::test(start_paused = true)]
async fn a_simulation_can_ask_about_tomorrow_at_nine() {
    let shop = Shop::with_cap(json!({"scope": "global", "limit": 5, "per": "day"})).await;
    shop.put("settings", json!({"timeZone": "Europe/Berlin"})).await;
    shop.put("offers/a", json!({"schedule": {"daysOfWeek": [2], "timeWindow": {"start": "09:00", "end": "10:00"}}}))
        .await;
    let at = |at: &str| json!({"customerId": "ann", "at": at});
    assert_eq!(names(&shop.post("simulate", at("tomorrow-09:00")).await), ["A"]);
    assert_eq!(names(&shop.post("simulate", at("2026-06-02T09:00Z")).await), NOTHING);
    let why = shop.get(&format!("{WHY}&at=tomorrow-08:59")).await;
    assert_eq!(why["at"], "2026-06-02T08:59:00+02:00");
    assert_eq!(why["summary"][1], "It runs only on Tue, 09:00 to 10:00.");
    shop.refused("POST", "simulate", at("soon")).await;
    shop.refused("POST", "recommend", at("tomorrow-09:00")).await;
}

#[tokio::test(start_paused = true)]
async fn names_work_wherever_ids_do() {
    let shop = Shop::open().await;
    shop.activity().await;
    shop.put("offers/A", json!({"name": "Free delivery"})).await;
    assert_eq!(shop.get("offers/Free%20delivery/budget").await, shop.get("offers/a/budget").await);
    assert_eq!(shop.post("decisions", json!({"customerId": "ann", "activities": ["Start"]})).await["count"], 1);
    assert_eq!(shop.post("recommend", json!({"customerId": "ann", "placement": "Top"})).await["count"], 1);
    shop.post("what-if", json!({"changes": [{"kind": "offers", "id": "Free delivery", "set": {"priority": 9}}]})).await;
    shop.put("creatives/banner", json!({"name": "F"})).await;
    assert!(shop.refused("DELETE", "creatives/F", Value::Null).await.contains("more than one creative"));
    let bought = json!({"customerId": "ann", "offerId": "a", "outcome": "purchase", "idempotencyKey": "k"});
    assert!(shop.refused("POST", "respond", bought).await.contains("impression, click, conversion"));
}

#[tokio::test(start_paused = true)]
async fn a_draft_is_reported_as_not_live() {
    let shop = Shop::open().await;
    let mut draft = shop.post("offers", json!({"name": "B"})).await;
    assert!(draft["warnings"].to_string().contains("NOT LIVE"));
    assert_eq!(shop.post("import/offers", json!({"name": "C"})).await["warnings"], draft["warnings"]);
    draft["status"] = json!("active");
    assert_eq!(shop.put("offers/B", draft).await["warnings"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn an_import_makes_no_twin_and_moves_nothing_silently() {
    let shop = Shop::open().await;
    shop.post("import/offers", json!({"name": "Red", "category": "Wine"})).await;
    for line in [json!({"name": "red", "status": "paused"}), json!({"name": "Red", "category": "wine"})] {
        assert!(shop.refused("POST", "import/offers", line).await.contains("differs from an existing"));
    }
    for (offer, moves) in [("Red", false), ("A", true)] {
        let rule = json!({"name": "Adults", "ruleType": "expression", "scope": "offer", "scopeId": offer, "config": {"expression": "true"}});
        assert_eq!(
            shop.post("import/qualification-rules", rule).await.to_string().contains("the import changes its"),
            moves
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_warns_of_the_categories_that_its_offers_create() {
    let shop = Shop::open().await;
    let offers = [("Wine", "Drinks"), ("Beer", "Drnks"), ("Cider", "Drnks")];
    let offers = offers.map(|(name, category)| json!({"name": name, "category": category, "status": "active"}));
    let imported = shop.import(json!({"categories": [{"name": "Drinks"}], "offers": offers})).await;
    let [warning] = &imported["kinds"][1]["warnings"].as_array().unwrap()[..] else { panic!("{imported}") };
    assert!(warning.as_str().unwrap().contains(r#""Drnks" is new"#), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn why_not_says_that_a_fallback_offer_is_stopped() {
    let shop = Shop::open().await;
    shop.import(json!({"offers": [{"name": "F", "kind": "fallback"}]})).await;
    for (status, is_excluded, stage) in
        [("active", false, "fallback"), ("paused", false, "status"), ("active", true, "emergency_exclusion")]
    {
        shop.put("offers/F", json!({"status": status, "emergencyExcluded": is_excluded})).await;
        assert_eq!(shop.get("why-not?customerId=ann&offerId=F").await["removed"]["stage"], stage);
    }
}

#[tokio::test(start_paused = true)]
async fn why_not_names_a_full_profile_exactly_if_it_gets_no_decision() {
    for caps in [json!([]), json!([{"scope": "profile", "limit": 1000}])] {
        let shop = Shop::open().await;
        shop.put("offers/a", json!({"caps": caps})).await;
        shop.set_quotas(json!({"factBytes": 1_000})).await;

        loop {
            let why = shop.get("why-not?customerId=ann&offerId=A").await;
            let reply = shop.node.call("POST", "/api/v1/recommend", r#"{"customerId": "ann"}"#).await;
            assert_eq!(why["proposed"], reply.status.is_success(), "{why}");

            if reply.status == 409 {
                assert_eq!(why["removed"]["stage"], "room");
                assert!(why["summary"].to_string().contains("factBytes"), "{why}");
                break;
            }

            // The reservations of the capped offer fill the profile without any outcome.
            if caps == json!([]) {
                shop.show(&reply.json()).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn why_not_says_that_a_profile_is_too_full_for_pages() {
    let shop = Shop::open().await;
    shop.activity().await;
    shop.post("sites", json!({"name": "Web", "kind": "proffer", "siteKey": "web", "slots": [{"activityId": "Start"}]}))
        .await;
    shop.set_quotas(json!({"factBytes": 1_800})).await;

    for is_full in [false, true] {
        let why = shop.get("why-not?customerId=ann&offerId=A").await;
        assert_eq!(why["proposed"], true);
        assert_eq!(why["summary"].to_string().contains("factBytes"), is_full, "{why}");

        for _ in 0..5 {
            shop.report("respond", json!({"customerId": "ann", "offerId": "A", "outcome": "impression"})).await;
        }
    }
}
