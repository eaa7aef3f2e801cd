//! Tests of visitors, claimed ids, customer tokens and consent.

use std::time::Duration;

use super::*;
use crate::node::key_of;

const ANONYMOUS: &str = "Bike for you, friend, in Paris";

async fn content(shop: &Shop, who: Value) -> Value {
    shop.hero(with(json!({"context": {"city": "Paris"}}), &who)).await["content"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_claimed_id_is_a_visitor_apart_from_the_customer() {
    let shop = Shop::plain().await;
    assert_eq!(content(&shop, json!({"customer": "ann"})).await, ANONYMOUS);
    shop.report(&shop.hero(json!({"customer": "ann"})).await["token"], "impression").await;
    assert_eq!((shop.history("ann").await.0, shop.history("visitor:web:ann").await.0), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn only_a_valid_token_of_this_site_puts_the_profile_into_content() {
    let shop = Shop::plain().await;
    let token = shop.token("web", json!({"expiresInSeconds": 60})).await;
    assert_eq!(content(&shop, json!({"customer": token})).await, "Bike for Ann, Ann, in Paris");
    for other in [shop.token("stream", json!({})).await, token[..token.len() - 2].to_owned(), "pfc_ann".to_owned()] {
        assert_eq!(content(&shop, json!({"customer": other})).await, ANONYMOUS);
    }
    shop.node.clock.advance(Duration::from_secs(60));
    assert_eq!(content(&shop, json!({"customer": token})).await, ANONYMOUS);
}

#[tokio::test(start_paused = true)]
async fn a_trusted_claim_gets_offers_impressions_and_clicks_only() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true})).await;
    assert_eq!(content(&shop, json!({"customer": "ann"})).await, ANONYMOUS);
    let offer = shop.hero(json!({"customer": "ann"})).await;
    for outcome in ["impression", "click", "dismiss"] {
        shop.report(&offer["token"], outcome).await;
    }
    shop.get(shop.ads("ann", json!({})).await[0]["events"][0]["url"].as_str().unwrap()).await;
    assert_eq!(shop.history("ann").await, (1, vec!["click".to_owned()]));
    assert_eq!(shop.get("/udb/23/optout/i.gif?userKey=ann").await.status, StatusCode::FORBIDDEN);
    let out = json!({"consent": [{"value": {"general": "out"}}], "identityMap": {"CRM": [{"id": "ann"}]}});
    assert_eq!(shop.post("/ee/v1/privacy/set-consent?configId=stream", out).await.status, StatusCode::OK);
    assert!(shop.opt_outs("ann").await.is_empty());
    // Nor does a claim reach the visitors of another site.
    shop.report(&shop.hero(json!({"customer": "visitor:23:bob"})).await["token"], "impression").await;
    assert_eq!(shop.history("visitor:23:bob").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stranger_cannot_repeat_the_answer_that_a_customer_got() {
    let shop = Shop::open(json!([{"scope": "profile", "limit": 9}]), json!({"trustClaimedIds": true})).await;
    let token = shop.token("web", json!({})).await;
    assert_ne!(content(&shop, json!({"customer": token, "requestId": "1"})).await, ANONYMOUS);
    assert_eq!(content(&shop, json!({"customer": "ann", "requestId": "1"})).await, ANONYMOUS);
}

#[tokio::test(start_paused = true)]
async fn a_profile_needs_a_key_or_a_token_with_profile_access() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true})).await;
    let narrow = shop.token("23", json!({})).await;
    let wide = shop.token("23", json!({"profileAccess": true})).await;
    let calls = [
        ("GET", "/read?"),
        ("POST", "/custom?"),
        ("GET", "/interest/i.gif?interest=tea&"),
        ("GET", "/rt/1/2/i.gif?"),
        ("DELETE", "?"),
    ];
    let call = async |(method, path), user: &str, headers: &[(&str, &str)]| {
        browse(&shop.node, method, &format!("/udb/23{path}userKey={user}"), headers, &json!({"income": 1})).await
    };
    let before = shop.node.counted().await;
    let viewer = key_of(Role::Viewer);
    let channel = key_of(Role::Channel);
    for one in calls {
        assert_eq!(call(one, "ann", &[]).await.status, StatusCode::UNAUTHORIZED);
        assert_eq!(call(one, &narrow, &[]).await.status, StatusCode::FORBIDDEN);
        assert_eq!(call(one, "ann", &[("X-Adzerk-ApiKey", &viewer)]).await.status, StatusCode::FORBIDDEN);
    }
    assert_eq!(shop.node.counted().await, before);
    for one in &calls[1..4] {
        assert!(call(*one, &wide, &[]).await.status.is_success());
    }
    let mut user = call(calls[0], "ann", &[("X-Adzerk-ApiKey", &channel)]).await.json();
    user["interests"].as_array_mut().unwrap().sort_by_key(ToString::to_string);
    assert_eq!(
        (&user["custom"], &user["interests"]),
        (&json!({"name": "Ann", "income": 1}), &json!(["rt-1-2", "tea"]))
    );
    call(calls[4], &wide, &[]).await;
    assert_eq!(shop.node.call("GET", "/api/v1/profiles/ann", "").await.status, StatusCode::NOT_FOUND);
}

#[tokio::test(start_paused = true)]
async fn an_explanation_needs_a_key() {
    let shop = Shop::plain().await;
    let body = json!({"placements": [{"networkId": 23, "adTypes": [5]}]});
    let explain = async |key: &str| browse(&shop.node, "POST", "/api/v2", &[("x-adzerk-explain", key)], &body).await;
    assert_eq!(explain("guess").await.status, StatusCode::UNAUTHORIZED);
    assert_eq!(explain("").await.json().get("explain"), None);
    let options = json!({"apiKey": key_of(Role::Channel), "desiredAd": [1]});
    let results = explain(&options.to_string()).await.json()["explain"]["div0"]["results"].clone();
    assert_eq!([&results[0]["info"], &results[1]["offerName"], &results[1]["phase"]], ["selected", "Book", "rank"]);
}

#[tokio::test(start_paused = true)]
async fn a_visitor_who_signs_in_keeps_the_caps_if_the_site_says_so() {
    for (merges, after) in [(true, "Book"), (false, "Bike")] {
        let site = json!({"mergeOnSignIn": merges, "trustClaimedIds": true});
        let shop = Shop::open(json!([{"scope": "profile", "limit": 1}]), site).await;
        shop.report(&shop.hero(json!({"visitor": "v"})).await["token"], "impression").await;
        assert_eq!(
            name(&shop.hero(json!({"visitor": "v", "customer": "bob"})).await),
            "Bike",
            "a claim merges nothing"
        );
        let token = shop.token("web", json!({})).await;
        assert_eq!(name(&shop.hero(json!({"visitor": "v", "customer": token})).await), after);
    }
}

#[tokio::test(start_paused = true)]
async fn a_visitor_who_signs_in_keeps_the_arm_of_the_experiment() {
    // All visitors of this test share an address, so only the first one is enrolled.
    let shop = Shop::open(json!([]), json!({"mergeOnSignIn": true})).await;
    let experiment = json!({"enabled": true, "key": "spring", "holdoutPercent": 50, "controlGroupAction": "no_offers"});
    let nodes = json!([{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}}]);
    let flow = json!({"key": "shop", "name": "Shop", "draftConfig": {"version": 2, "flowConfig": {"experiment": experiment}, "nodes": nodes}});
    shop.node.create("decision-flows", &flow.to_string()).await;
    shop.node.ok("POST", "/api/v1/decision-flows/shop/publish", "").await;
    shop.node.ok("PUT", "/api/v1/activities/hero?wait=all", r#"{"decisionFlowKey": "shop"}"#).await;
    let mut held_out = 0;
    for number in 0..16 {
        let visitor = format!("v{number}");
        let token = shop.token("web", json!({"customerId": format!("c{number}")})).await;
        let before = shop.hero(json!({"visitor": visitor})).await;
        assert_eq!(shop.hero(json!({"visitor": visitor, "customer": token})).await["offerId"], before["offerId"]);
        held_out += usize::from(before.is_null());
    }
    assert!((1..16).contains(&held_out), "{held_out}");
}

#[tokio::test(start_paused = true)]
async fn a_merged_visitor_neither_reads_nor_opts_out_the_customer() {
    let shop = Shop::plain().await;
    for visitor in ["visitor:web:v", "visitor:23:v"] {
        shop.node.ok("POST", "/api/v1/profiles/ann/merge", &json!({"from": visitor}).to_string()).await;
    }
    assert_eq!(content(&shop, json!({"visitor": "v"})).await, ANONYMOUS);
    assert_eq!(shop.get("/udb/23/optout/i.gif?userKey=v").await.status, StatusCode::OK);
    assert_eq!((shop.opt_outs("ann").await.len(), shop.opt_outs("visitor:23:v").await.len()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn consent_changes_only_the_opt_out_of_the_sites_channel() {
    let shop = Shop::plain().await;
    shop.node.ok("PUT", "/api/v1/profiles/ann/preferences", r#"{"optOuts": [{"scope": "all"}]}"#).await;
    let token = shop.token("stream", json!({})).await;
    for (general, of_ann, of_visitor) in [("out", vec!["all", "channel"], vec!["channel"]), ("in", vec!["all"], vec![])]
    {
        let identities = json!({"CRM": [{"id": token}], "ECID": [{"id": "42"}]});
        let body = json!({"consent": [{"value": {"general": general}}], "identityMap": identities});
        let answer = shop.post("/ee/v1/privacy/set-consent?configId=stream", body).await.json();
        let cookies = &answer["handle"][1]["payload"];
        assert_eq!(
            [&cookies[0]["key"], &cookies[1]["key"]],
            ["kndctr_ABC_AdobeOrg_identity", "kndctr_ABC_AdobeOrg_consent"]
        );
        assert_eq!(cookies[1]["value"], format!("general={general}"));
        let mut stored = shop.opt_outs("ann").await;
        stored.sort();
        assert_eq!(stored, of_ann);
        assert_eq!(shop.opt_outs("visitor:stream:42").await, of_visitor);
    }
}

#[tokio::test(start_paused = true)]
async fn a_customer_token_ends_with_its_key_or_the_sites_token_version() {
    let shop = Shop::plain().await;
    let first = shop.token("web", json!({})).await;
    shop.node.ok("PUT", "/api/v1/sites/Web?wait=all", r#"{"tokenVersion": 1}"#).await;
    let second = shop.token("web", json!({})).await;
    assert_eq!(content(&shop, json!({"customer": first})).await, ANONYMOUS);
    assert_ne!(content(&shop, json!({"customer": second})).await, ANONYMOUS);
    shop.node.revoke(Role::Channel).await;
    assert_eq!(content(&shop, json!({"customer": second})).await, ANONYMOUS);
    assert_eq!(shop.metric(r#"faults_total{kind="customer_token"}"#).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_server_that_opts_out_or_forgets_a_user_reaches_the_visitor_too() {
    let shop = Shop::plain().await;
    let key = key_of(Role::Channel);
    let call = async |method, path| browse(&shop.node, method, path, &[("X-Adzerk-ApiKey", &key)], &Value::Null).await;
    call("GET", "/udb/23/optout/i.gif?userKey=ann").await;
    assert_eq!((shop.ads("ann", json!({})).await, shop.opt_outs("ann").await.len()), (json!([]), 1));
    call("DELETE", "/udb/23?userKey=ann").await;
    for customer in ["ann", "visitor:23:ann"] {
        assert_eq!(shop.export(customer).await["status"], 404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_visitor_can_agree_again_after_the_consent_cookie_has_expired() {
    let shop = Shop::plain().await;
    for (general, stored) in [("out", 1), ("in", 0)] {
        let body = json!({"consent": [{"value": {"general": general}}], "identityMap": {"ECID": [{"id": "42"}]}});
        shop.post("/ee/v1/privacy/set-consent?configId=stream", body).await;
        assert_eq!(shop.opt_outs("visitor:stream:42").await.len(), stored);
    }
}

#[tokio::test(start_paused = true)]
async fn one_customer_merges_only_so_many_visitors_an_hour() {
    let shop = Shop::open(json!([]), json!({"mergeOnSignIn": true})).await;
    let token = shop.token("web", json!({})).await;
    for number in 0..25 {
        shop.hero(json!({"visitor": number.to_string(), "customer": token})).await;
    }
    assert_eq!(shop.export("ann").await["merged"].as_array().unwrap().len(), 20);
}

#[tokio::test(start_paused = true)]
async fn forgetting_a_user_succeeds_if_the_visitor_with_that_key_is_somebody_else() {
    let shop = Shop::plain().await;
    let key = key_of(Role::Channel);
    let call = async |method, path| browse(&shop.node, method, path, &[("X-Adzerk-ApiKey", &key)], &Value::Null).await;
    call("GET", "/udb/23/optout/i.gif?userKey=ann").await;
    shop.node.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "visitor:23:ann"}"#).await;

    assert_eq!(call("DELETE", "/udb/23?userKey=ann").await.status, 204);
    assert_eq!(shop.export("ann").await["status"], 404);
    assert_ne!(shop.export("bob").await["status"], 404);
}
