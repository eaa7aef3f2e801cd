//! After a sign-out, nothing on a browser depends on the customer's profile.

use super::*;
use crate::decision_log::{read, records};
use crate::node::key_of;

/// Opens a shop that merges at sign-in. Only Ann qualifies for Bike.
async fn shop() -> Shop {
    shop_with(json!({"mergeOnSignIn": true})).await
}

async fn shop_with(site: Value) -> Shop {
    let shop = Shop::open(json!([]), site).await;
    let only_ann = json!({"name": "Only Ann", "expression": r#"offer.name != "Bike" || customer.name == "Ann""#});
    shop.node.create("guardrails?wait=all", &only_ann.to_string()).await;
    shop
}

async fn merge(shop: &Shop, visitor: &str) {
    shop.node.ok("POST", "/api/v1/profiles/ann/merge", &json!({"from": visitor}).to_string()).await;
}

async fn is_ann(shop: &Shop, visitor: &str) -> bool {
    shop.export(visitor).await["customerId"] == "ann"
}

#[tokio::test(start_paused = true)]
async fn alloys_logged_out_ends_the_link() {
    let shop = shop().await;
    let token = shop.token("stream", json!({})).await;
    assert_eq!(shop.alloy(&[], json!({"CRM": [{"id": token}]})).await, "Bike");
    assert!(is_ann(&shop, "visitor:stream:42").await);
    let identities = json!({"CRM": [{"id": token, "authenticatedState": "loggedOut"}], "ECID": [{"id": "42"}]});
    shop.post(INTERACT, json!({"events": [{"xdm": {"identityMap": identities}}]})).await;
    assert!(!is_ann(&shop, "visitor:stream:42").await);
    assert_eq!(shop.alloy(&[], json!({})).await, "Book");
    assert_eq!(shop.alloy(&[], json!({"CRM": [{"id": token}]})).await, "Bike");
}

#[tokio::test(start_paused = true)]
async fn a_page_that_only_stops_sending_the_token_is_signed_out_too() {
    let shop = shop().await;
    let before = shop.hero(json!({"visitor": "v"})).await;
    assert_eq!(name(&shop.hero(json!({"visitor": "v", "customer": shop.token("web", json!({})).await})).await), "Bike");
    shop.report(&before["token"], "impression").await;
    let after = shop.hero(json!({"visitor": "v"})).await;
    assert_eq!(name(&after), "Book");
    shop.report(&after["token"], "click").await;
    assert_eq!(shop.history("ann").await, (1, vec![]), "a late outcome from before the sign-in is Ann's");
    assert_eq!(shop.history("visitor:web:v").await.1, ["click"]);

    shop.alloy(&[], json!({"CRM": [{"id": shop.token("stream", json!({})).await}]})).await;
    assert_eq!(shop.alloy(&[], json!({})).await, "Book");
}

#[tokio::test(start_paused = true)]
async fn a_merged_kevel_key_is_a_visitor_again_for_pages_and_for_servers() {
    let shop = shop().await;
    let key = key_of(Role::Channel);
    for visitor in ["visitor:23:v", "visitor:23:pfv_1", "visitor:23:pfv_2", "visitor:23:pfv_3"] {
        merge(&shop, visitor).await;
    }
    assert_eq!(ad_name(&shop.ads("v", json!({})).await[0]), "Book");
    let call = async |method, path, body| browse(&shop.node, method, path, &[("X-Adzerk-ApiKey", &key)], &body).await;
    let request = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "user": {"key": "pfv_1"}});
    assert_eq!(ad_name(&call("POST", "/api/v2", request).await.json()["decisions"]["div0"]), "Book");
    assert_eq!(call("GET", "/udb/23/read?userKey=pfv_2", Value::Null).await.json()["custom"], json!({}));
    call("POST", "/udb/23/custom?userKey=pfv_3", json!({"name": "Eve"})).await;
    assert_eq!(shop.node.ok("GET", "/api/v1/profiles/ann", "").await["attributes"]["name"], "Ann");
}

#[tokio::test(start_paused = true)]
async fn a_second_customer_on_the_browser_gets_nothing_of_the_first() {
    for browses_between in [false, true] {
        let shop = shop().await;
        let ann = shop.token("web", json!({})).await;
        let bob = shop.token("web", json!({"customerId": "bob"})).await;
        shop.report(&shop.hero(json!({"visitor": "v", "customer": ann})).await["token"], "impression").await;
        if browses_between {
            shop.report(&shop.hero(json!({"visitor": "v"})).await["token"], "impression").await;
        }
        assert_eq!(name(&shop.hero(json!({"visitor": "v", "customer": bob})).await), "Book");
        assert_eq!((shop.history("ann").await.0, shop.history("bob").await.0), (1, usize::from(browses_between)));
        assert_eq!(name(&shop.hero(json!({"visitor": "v"})).await), "Book");
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_opt_out_in_the_browser_reaches_a_customer_who_has_opted_in() {
    let shop = shop().await;
    for _ in 0..2 {
        shop.get("/udb/23/optout/i.gif?userKey=v").await;
        merge(&shop, "visitor:23:v").await;
        assert_eq!(shop.opt_outs("ann").await, ["channel"]);
        shop.node.ok("DELETE", "/api/v1/profiles/ann/opt-outs", "").await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_browser_keeps_its_own_opt_out_and_does_not_get_the_customers() {
    let shop = shop().await;
    shop.get("/udb/23/optout/i.gif?userKey=out").await;
    for visitor in ["visitor:23:out", "visitor:23:in"] {
        merge(&shop, visitor).await;
    }
    assert_eq!(shop.ads("out", json!({})).await, json!([]));
    assert_eq!(ad_name(&shop.ads("in", json!({})).await[0]), "Book");
    assert_eq!(shop.opt_outs("ann").await, ["channel"]);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_while_signed_in_holds_after_the_sign_out() {
    let shop = shop().await;
    let token = shop.token("stream", json!({})).await;
    shop.alloy(&[], json!({"CRM": [{"id": token}]})).await;
    let identities = json!({"CRM": [{"id": token}], "ECID": [{"id": "42"}]});
    let out = json!({"consent": [{"value": {"general": "out"}}], "identityMap": identities});
    shop.post("/ee/v1/privacy/set-consent?configId=stream", out).await;
    assert_eq!((shop.alloy(&[], json!({})).await, shop.opt_outs("ann").await.len()), (String::new(), 1));
}

#[tokio::test(start_paused = true)]
async fn a_claimed_id_neither_follows_nor_ends_an_alias() {
    let shop = shop_with(json!({"trustClaimedIds": true, "claimedAttributes": ["name"]})).await;
    merge(&shop, "b1").await;
    assert_eq!(ad_name(&shop.ads("ann", json!({})).await[0]), "Bike");
    assert_eq!(ad_name(&shop.ads("b1", json!({})).await[0]), "Book");
    assert_eq!(shop.alloy(&[], json!({"CRM": [{"id": "b1"}]})).await, "Book");
    let offer = shop.hero(json!({"customer": "b1"})).await;
    shop.report(&offer["token"], "impression").await;
    assert_eq!((name(&offer), shop.history("ann").await.0, shop.history("visitor:web:b1").await.0), ("Book", 0, 1));
    assert!(is_ann(&shop, "b1").await);
}

#[tokio::test(start_paused = true)]
async fn a_claimed_id_keeps_its_opt_out_after_a_merge() {
    let shop = shop_with(json!({"trustClaimedIds": true})).await;
    shop.node.ok("PUT", "/api/v1/profiles/b1/preferences", r#"{"optOuts": [{"scope": "all"}]}"#).await;
    merge(&shop, "b1").await;
    assert_eq!(shop.ads("b1", json!({})).await, json!([]));
}

#[tokio::test(start_paused = true)]
async fn the_browsers_opt_out_holds_beside_any_id_or_token() {
    for site in [json!({}), json!({"mergeOnSignIn": true}), json!({"trustClaimedIds": true})] {
        let shop = shop_with(site).await;
        let token = shop.token("stream", json!({})).await;
        let ann = json!({"CRM": [{"id": token}]});
        let bob = json!({"CRM": [{"id": "bob"}]});
        assert_eq!(shop.alloy(&[], ann.clone()).await, "Bike");
        for (general, expected) in [("out", ["", ""]), ("in", ["Bike", "Book"])] {
            let body = json!({"consent": [{"value": {"general": general}}], "identityMap": {"ECID": [{"id": "42"}]}});
            shop.post("/ee/v1/privacy/set-consent?configId=stream", body).await;
            assert_eq!([shop.alloy(&[], ann.clone()).await, shop.alloy(&[], bob.clone()).await], expected);
        }
        for who in [ann, bob, json!({})] {
            assert_eq!(shop.alloy(&[("Cookie", "kndctr_ABC_AdobeOrg_consent=general=out")], who).await, "");
        }
        shop.node.ok("PUT", "/api/v1/profiles/visitor:web:v/preferences", r#"{"optOuts": [{"scope": "all"}]}"#).await;
        for customer in ["bob".to_owned(), shop.token("web", json!({})).await] {
            assert_eq!(shop.hero(json!({"visitor": "v", "customer": customer})).await, Value::Null);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_keeps_the_customers_of_a_browser_apart_and_an_erasure_follows_a_second_merge() {
    let shop = Shop::open(json!([{"scope": "profile", "limit": 9}]), json!({"mergeOnSignIn": true})).await;
    for customer in ["ann", "bob"] {
        let token = shop.token("web", json!({"customerId": customer})).await;
        for who in [json!({"visitor": "v"}), json!({"visitor": "v", "customer": token})] {
            shop.node.clock.advance(std::time::Duration::from_secs(60));
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
            shop.ask(&[], who).await;
        }
    }
    let merged_into = async |customer: &str| {
        let (found, _) = read(&shop.node, &format!("customerId={customer}"), "").await;
        let of_visitor = found.iter().filter(|record| record["customerId"].as_str().unwrap().starts_with("visitor:"));
        let decisions: std::collections::BTreeSet<_> =
            of_visitor.map(|record| record["decisionId"].to_string()).collect();
        let merges: Vec<_> = found
            .iter()
            .filter(|record| record["type"] == "merge")
            .map(|record| record["customerId"].clone())
            .collect();
        (decisions.len(), merges)
    };
    assert_eq!(
        [merged_into("ann").await, merged_into("bob").await],
        [(1, vec![json!("ann")]), (1, vec![json!("bob")])]
    );

    shop.node.ok("POST", "/api/v1/profiles/robert/merge", r#"{"from": "bob"}"#).await;
    assert_eq!(merged_into("robert").await.0, 1);
    shop.node.ok("DELETE", "/api/v1/profiles/robert", "").await;
    let (left, _) = read(&shop.node, "", "").await;
    let is_anns = |record: &Value| record["time"].as_str() <= Some("2026-06-01T12:02:00.000Z");
    assert!(left.iter().all(|record| record["type"] == "erasure" || is_anns(record)), "{left:?}");
    assert_eq!(merged_into("ann").await.0, 1, "the browser's earlier user keeps her records");

    let listed = shop.node.call_as(Role::Operator, "GET", "/cluster/erasures", "").await.json();
    assert_eq!(listed["items"].as_array().unwrap().len(), 3, "the list keeps the browser's id from coming back too");
}

#[tokio::test(start_paused = true)]
async fn a_page_logs_a_context_value_that_no_rule_reads_if_the_settings_list_it() {
    let shop = Shop::plain().await;
    shop.node.ok("PUT", "/api/v1/settings", r#"{"loggedAttributes": ["context.cart.size"]}"#).await;
    shop.ask(&[], json!({"visitor": "v", "context": {"cart": {"size": 2, "note": "private"}}})).await;
    assert_eq!(read(&shop.node, "", "").await.0[0]["attributes"], json!({"context.cart.size": 2}));
}

#[tokio::test(start_paused = true)]
async fn a_late_outcome_of_an_erased_customer_is_not_recorded_for_the_next_user_of_the_browser() {
    let shop = Shop::open(json!([{"scope": "profile", "limit": 9}]), json!({"mergeOnSignIn": true})).await;
    let token = shop.token("web", json!({"customerId": "ann"})).await;
    let mut shown = Vec::new();
    for who in [json!({"visitor": "v"}), json!({"visitor": "v", "customer": token}), json!({"visitor": "v"})] {
        shown.push(shop.hero(who).await["token"].clone());
        shop.node.clock.advance(std::time::Duration::from_secs(5));
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    }
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    shop.node.clock.advance(std::time::Duration::from_secs(5));
    for token in &shown[..2] {
        shop.report(token, "click").await;
    }
    assert_eq!(records(&shop.node, "outcome").await, Vec::<Value>::new());
}

#[tokio::test(start_paused = true)]
async fn a_server_signs_out_without_erasing_anything() {
    let shop = shop().await;
    shop.ask(&[], json!({"visitor": "v"})).await;
    merge(&shop, "visitor:web:v").await;
    let (before, _) = read(&shop.node, "customerId=ann", "").await;
    assert!(before.iter().any(|record| record["customerId"] == "visitor:web:v"));
    for id in ["visitor:web:v", "visitor:web:v", "ann", "nobody"] {
        assert_eq!(shop.node.call("DELETE", &format!("/api/v1/profiles/{id}/alias"), "").await.status, 204);
    }
    assert!(!is_ann(&shop, "visitor:web:v").await);
    assert_eq!(shop.node.call("GET", "/api/v1/profiles/nobody", "").await.status, 404);
    assert_eq!(read(&shop.node, "customerId=ann", "").await.0, before);
}
