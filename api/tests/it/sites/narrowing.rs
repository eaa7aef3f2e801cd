//! A request member that narrows the choice is honored or refused.

use super::*;

/// Opens a shop in which Bike is for the place `europe`, Book is for `asia`, and any other place takes both.
async fn shop() -> Shop {
    let shop = Shop::open(json!([{"scope": "profile", "limit": 9}]), json!({"callsPerSecondPerAddress": 0})).await;
    let expression =
        r#"(offer.name != "Bike" || context.place != "asia") && (offer.name != "Book" || context.place != "europe")"#;
    shop.node.create("guardrails?wait=all", &json!({"name": "Place", "expression": expression}).to_string()).await;
    shop
}

/// Asks for one placement in each place, and returns the offers' names.
async fn in_places(shop: &Shop, user: &str, places: &[&str]) -> Vec<String> {
    let placements = places.iter().map(|place| json!({"adTypes": [5], "properties": {"place": place}}));
    let body = json!({"placements": placements.collect::<Vec<_>>(), "user": {"key": user}});
    let ads = shop.post("/kevel/23/api/v2", body).await.json()["decisions"].clone();
    (0..places.len()).map(|index| ad_name(&ads[format!("div{index}")]).to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn each_placement_has_its_own_context() {
    let shop = shop().await;
    assert_eq!(in_places(&shop, "a", &["asia", "europe"]).await, ["Book", "Bike"]);
    assert_eq!(in_places(&shop, "b", &["europe", "asia"]).await, ["Bike", "Book"]);
    let placements = json!([{"adTypes": [5], "properties": {"place": "asia", "city": "Kyoto"}}, {"adTypes": [5], "properties": {"place": "europe"}}]);
    let answer = shop.post("/kevel/23/api/v2", json!({"placements": placements})).await.json();
    assert_eq!(answer["decisions"]["div1"]["contents"][0]["body"], "Bike for you, friend, in town");
}

#[tokio::test(start_paused = true)]
async fn placements_with_different_contexts_repeat_only_the_fallback() {
    let shop = shop().await;
    assert_eq!(in_places(&shop, "v", &["moon", "mars", "venus", "pluto"]).await, ["Bike", "Book", "Hello", "Hello"]);
    assert_eq!(shop.export("visitor:23:v").await["reservations"].as_array().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn properties_that_nothing_reads_cost_no_second_decision() {
    let shop = shop().await;
    let placements = [1, 2].map(|row| json!({"adTypes": [5], "properties": {"place": "moon", "row": row}}));
    shop.post("/kevel/23/api/v2", json!({"placements": placements})).await;
    assert_eq!(shop.metric(r#"decisions_total{degraded="none"}"#).await, 1);
}

#[tokio::test(start_paused = true)]
async fn contact_policies_count_each_placements_offer_once() {
    let total = |most: u32, enforcement| json!({"ruleType": "customer_total_cap", "config": {"maxTotal": most, "periodType": "daily", "enforcement": enforcement}});
    let exclusive =
        json!({"ruleType": "mutual_exclusion", "config": {"offerIds": ["Bike", "Book"], "lookbackDays": 1}});
    for (policy, mode, second) in [
        (exclusive, "explicit", "Hello"),
        (total(1, "soft"), "explicit", "Hello"),
        (total(2, "strict"), "explicit", "Book"),
        (total(2, "soft"), "implicit", "Book"),
    ] {
        let shop = shop().await;
        shop.node.create("contact-policies", &with(json!({"name": "Policy"}), &policy).to_string()).await;
        shop.node.ok("PUT", "/api/v1/channels/web?wait=all", &json!({"impressionMode": mode}).to_string()).await;
        assert_eq!(in_places(&shop, "v", &["europe", "asia"]).await, ["Bike", second], "{policy} {mode}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_placements_of_an_atomic_channel_need_one_context() {
    let shop = shop().await;
    shop.node.ok("PUT", "/api/v1/channels/web?wait=all", r#"{"couplingMode": "atomic"}"#).await;
    assert_eq!(in_places(&shop, "v", &["moon", "moon"]).await, ["Bike", "Book"]);
    let placements = ["asia", "europe"].map(|place| json!({"adTypes": [5], "properties": {"place": place}}));
    let refused = shop.post("/kevel/23/api/v2", json!({"placements": placements})).await;
    assert_eq!(refused.pointers(), ["/placements/1/properties"]);
}

#[tokio::test(start_paused = true)]
async fn what_proffer_cannot_honor_is_refused_and_takes_nothing() {
    let shop = shop().await;
    let before = shop.node.counted().await;
    let plain = json!({"networkId": 23, "divName": "a", "adTypes": [5]});
    let of_placement = json!({"adId": 7, "flightId": 7, "campaignId": 7, "adQuery": {"size": {"in": ["XL"]}}, "floorPrice": 1.5, "floorCpc": 1,
        "contentKeys": {"article": "1"}, "overrides": {"flights": {}}, "skipSelection": true, "properties": "asia", "networkId": 24, "divName": "a"});
    for (member, value) in of_placement.as_object().unwrap() {
        let second = with(json!({"adTypes": [5]}), &json!({member: value}));
        let refused = shop.post("/api/v2", json!({"placements": [plain, second]})).await;
        assert_eq!(refused.pointers(), [format!("/placements/1/{member}")]);
    }
    for (more, pointer) in [
        (json!({"radius": 5}), "/radius"),
        (json!({"consent": {"GDPR": false}}), "/consent/GDPR"),
        (json!({"user": {"key": "v", "optOut": true}}), "/user/optOut"),
        (json!({"user": "v"}), "/user"),
        (json!({"placements": [with(plain.clone(), &json!({"count": 0}))]}), "/placements/0/count"),
        (json!({"placements": [with(plain.clone(), &json!({"count": -1}))]}), "/placements/0/count"),
        (json!({"isMobile": true}), "/isMobile"),
        (json!({"blockedAdvertisers": [1]}), "/blockedAdvertisers"),
        (json!({"blockedCreatives": Vec::from_iter(1..=1_001)}), "/blockedCreatives"),
        (json!({"consent": {"gdpr": "false"}}), "/consent/gdpr"),
        (json!({"consent": {"gdprConsentRequired": true}}), "/consent/gdprConsentRequired"),
    ] {
        assert_eq!(shop.post("/api/v2", with(json!({"placements": [plain]}), &more)).await.pointers(), [pointer]);
    }
    assert_eq!(
        shop.post("/web/v1/web/decide", json!({"slots": ["hero"], "context": "asia"})).await.pointers(),
        ["/context"]
    );
    assert_eq!(shop.node.counted().await, before);
    let unset = json!({"adId": null, "floorPrice": 0, "skipSelection": false, "overrides": {}, "proportionality": true,
        "properties": {"place": "europe"}});
    assert_eq!(ad_name(&shop.ads("v", unset).await[0]), "Bike");
}

#[tokio::test(start_paused = true)]
async fn kevel_honors_the_search_term_notrack_and_a_blocked_fallback() {
    let shop = Shop::plain().await;
    let rule = json!({"name": "Search", "expression": "offer.name == context.searchTerm"});
    shop.node.create("guardrails?wait=all", &rule.to_string()).await;
    let ask = async |more: Value| {
        let body = with(json!({"placements": [{"networkId": 23, "adTypes": [5]}], "searchTerm": "Book"}), &more);
        shop.post("/api/v2", body).await.json()["decisions"]["div0"].clone()
    };
    let untracked = ask(json!({"notrack": true})).await;
    assert_eq!([ad_name(&ask(json!({})).await), ad_name(&untracked)], ["Book", "Hello"]);
    assert_eq!(ask(json!({"notrack": true, "blockedCreatives": [untracked["creativeId"]]})).await, Value::Null);
}

#[tokio::test(start_paused = true)]
async fn alloy_gets_no_content_item_of_a_schema_that_it_did_not_list() {
    let shop = Shop::plain().await;
    for (schema, count) in [("html", 1), ("json", 0)] {
        let schemas = [format!("https://ns.adobe.com/personalization/{schema}-content-item")];
        let event = json!({"query": {"personalization": {"decisionScopes": ["hero"], "schemas": schemas}}});
        let answer = shop.post(INTERACT, json!({"events": [event]})).await.json();
        assert_eq!(answer["handle"][1]["payload"].as_array().unwrap().len(), count);
    }
}
