//! The wire formats, retries, and a cluster that fails.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_cluster::ports::testing::MemoryNetwork;
use proffer_cluster::requests::LeaderLocation;
use proffer_engine::keys::{CustomerId, TenantId};
use tokio::time::sleep;

use super::*;

/// Returns the propositions for these scopes, of the visitor with this ECID.
async fn propositions(shop: &Shop, ecid: &str, scopes: Value) -> Value {
    let event = json!({"query": {"personalization": {"decisionScopes": scopes}}});
    let body = json!({"events": [event], "xdm": {"identityMap": {"ECID": [{"id": ecid}]}}});
    shop.post(INTERACT, body).await.json()["handle"][1]["payload"].clone()
}

fn offer_scope(count: u32) -> String {
    STANDARD.encode(json!({"xdm:activityId": "hero", "xdm:placementId": "theirs", "xdm:itemCount": count}).to_string())
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_scope_gets_the_items_that_its_page_reads() {
    let shop = Shop::plain().await;
    for (scope, schemas) in [
        ("hero", "html-content-item"),
        ("web://www.shop.example/cart#hero", "html-content-item"),
        ("__view__", "dom-action dom-action"),
        (&offer_scope(2), "content-component-html content-component-json"),
    ] {
        let answer = propositions(&shop, "1", json!(["unknown", scope, "web://www.shop.example/"])).await;
        let [proposition] = &answer.as_array().unwrap()[..] else { panic!("{answer}") };
        let items = proposition["items"].as_array().unwrap().iter();
        let found: Vec<_> = items.map(|item| item["schema"].as_str().unwrap().rsplit('/').next().unwrap()).collect();
        assert_eq!((proposition["scope"].as_str().unwrap(), &*found.join(" ")), (scope, schemas));
    }
}

#[tokio::test(start_paused = true)]
async fn a_notification_counts_its_tokens_or_its_items_or_everything() {
    let shop = Shop::plain().await;
    for (ecid, expected) in [("1", 1), ("2", 1), ("3", 2)] {
        let whole = propositions(&shop, ecid, json!([offer_scope(2)])).await[0].clone();
        let told = match ecid {
            "1" => {
                json!({"propositions": [whole], "propositionAction": {"tokens": whole["items"][1]["characteristics"]["tokens"]}})
            }
            "2" => json!({"propositions": [{"id": whole["id"], "items": [{"id": whole["items"][1]["id"]}]}]}),
            _ => json!({"propositions": [{"id": whole["id"]}]}),
        };
        // A beacon is at most this large.
        let xdm = json!({"eventType": "decisioning.propositionDisplay", "_experience": {"decisioning": told}, "more": "x".repeat(62_000)});
        let reply = shop.post("/ee/v1/collect?configId=stream", json!({"events": [{"xdm": xdm}]})).await;
        assert_eq!(
            (reply.status, shop.history(&format!("visitor:stream:{ecid}")).await.0),
            (StatusCode::NO_CONTENT, expected)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_visitors_retry_is_the_same_visitor_and_takes_one_unit() {
    let shop = Shop::open(json!([{"scope": "global", "limit": 1_000}]), json!({})).await;
    sleep(Duration::from_secs(2)).await;
    let body = json!({"events": [{"query": {"personalization": {"decisionScopes": ["hero"]}}}]});
    let mut ids = Vec::new();
    for request in ["a", "a", "a", "b"] {
        let answer = shop.post(&format!("{INTERACT}&requestId={request}"), body.clone()).await.json();
        ids.push(answer["handle"][0]["payload"][0]["id"].as_str().unwrap().to_owned());
    }
    assert!(ids[0].len() == 38 && ids[0] == ids[2] && ids[0] != ids[3], "{ids:?}");
    assert_eq!(shop.node.ok("GET", "/api/v1/offers/Bike/budget", "").await["accounts"][0]["reserved"], 2);
}

#[tokio::test(start_paused = true)]
async fn the_identity_cookie_is_read_from_the_header_and_set_only_once() {
    let shop = Shop::plain().await;
    let first = shop.post("/ee/v1/identity/acquire?configId=stream", json!({})).await.json()["handle"].clone();
    let stored = first[1]["payload"][0]["value"].as_str().unwrap().replace('=', "%3D");
    let cookie = format!("other=Käse; kndctr_ABC_AdobeOrg_identity={stored}");
    let again = browse(&shop.node, "POST", INTERACT, &[("Cookie", &cookie)], &json!({"events": [{}]})).await.json();
    assert_eq!(again["handle"], json!([first[0]]));
}

#[tokio::test(start_paused = true)]
async fn kevel_placements_get_their_own_ads_or_null() {
    let shop = Shop::plain().await;
    let placements = json!([{"adTypes": [9]}, {"adTypes": ["5"], "divName": null, "networkId": null}, {"adTypes": [5], "divName": "side", "count": 3}]);
    let answer = shop.post("/kevel/23/api/v2", json!({"placements": placements})).await.json();
    let ads = &answer["decisions"];
    assert_eq!((&ads["div0"], &ads["div1"]["contents"][0]["type"]), (&Value::Null, &json!("html")));
    assert_eq!(
        (ads["side"].as_array().unwrap().len(), &ads["side"][0]["contents"][0]["data"]["customData"]["title"]),
        (1, &json!("Book"))
    );
    shop.get(ads["div1"]["impressionUrl"].as_str().unwrap()).await;
    assert_eq!(shop.history(&format!("visitor:23:{}", answer["user"]["key"].as_str().unwrap())).await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn without_its_shard_a_page_is_answered_and_its_impression_waits() {
    let network = MemoryNetwork::new();
    let hosts = ["first:1", "second:1"];
    let [first, second] = Node::cluster(&network, hosts).await;
    first.ok("POST", "/api/v1/import?wait=all", &catalog(&json!([]), &json!({})).to_string()).await;
    sleep(Duration::from_secs(3)).await;
    let is_here =
        first.handle.place(&TenantId::new("default"), &CustomerId::new("visitor:web:v")) == LeaderLocation::Here;
    let (shop, _leader) = if is_here { (Shop { node: second }, first) } else { (Shop { node: first }, second) };
    let offer = shop.hero(json!({"visitor": "v"})).await;
    network.cut(hosts[0], hosts[1]);
    let report =
        shop.post("/web/v1/web/events", json!({"events": [{"token": offer["token"], "outcome": "impression"}]}));
    let (reported, failed) = tokio::join!(report, shop.ask(&[], json!({"visitor": "v"})));
    assert_eq!(reported.status, 503);
    let finish =
        |seconds| shop.node.interface.finish_site_writes(tokio::time::Instant::now() + Duration::from_secs(seconds));
    assert_eq!(finish(1).await, [1, 0]);
    assert_eq!(failed.header("proffer-degraded"), "failure");
    sleep(Duration::from_secs(5)).await;
    network.heal(hosts[0], hosts[1]);
    assert_eq!(finish(10).await, [0, 0]);
    assert_eq!(shop.history("visitor:web:v").await.0, 1);
    shop.report(&offer["token"], "impression").await;
    assert_eq!(shop.history("visitor:web:v").await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn rules_and_templates_read_the_nested_members_of_an_event() {
    let shop = Shop::plain().await;
    let rule = json!({"name": "Cart", "expression": r#"contains(context.xdm.web.webPageDetails.URL, "/cart")"#});
    shop.node.create("guardrails", &rule.to_string()).await;
    shop.node.ok("PUT", "/api/v1/creatives/Bike?wait=all", r#"{"content": "{{context.data.cart.size}} bikes"}"#).await;
    for (path, expected) in [("/cart", "2 bikes"), ("/", "Hello &lt;all&gt;")] {
        let event = json!({"xdm": {"web": {"webPageDetails": {"URL": format!("{ORIGIN}{path}")}}}, "data": {"cart": {"size": 2}},
            "query": {"personalization": {"decisionScopes": ["hero"]}}});
        let answer = shop.post(INTERACT, json!({"events": [event]})).await.json();
        assert_eq!(answer["handle"][1]["payload"][0]["items"][0]["data"]["content"], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn one_activity_fills_two_placements_with_different_offers() {
    let scope = |placement| STANDARD.encode(json!({"activityId": "hero", "placementId": placement}).to_string());
    let answer = propositions(&Shop::plain().await, "1", json!([scope("a"), scope("b"), scope("a"), "hero"])).await;
    assert_eq!(answer.as_array().unwrap().len(), 2);
    assert_ne!(answer[0]["items"][0]["id"], answer[1]["items"][0]["id"]);
}

#[tokio::test(start_paused = true)]
async fn an_image_arrives_as_an_image() {
    let shop = Shop::plain().await;
    shop.node
        .ok("PUT", "/api/v1/creatives/Bike?wait=all", r#"{"contentType": "image/png", "content": "/a.png?b&c"}"#)
        .await;
    let html = r#"<img src="/a.png?b&amp;c" alt="">"#;
    let ad = shop.ads("v", json!({})).await[0]["contents"][0].clone();
    assert_eq!([&ad["body"], &ad["data"]["imageUrl"]], [html, "/a.png?b&c"]);
    assert_eq!(propositions(&shop, "1", json!(["hero"])).await[0]["items"][0]["data"]["content"], html);
    assert_eq!(
        propositions(&shop, "1", json!([offer_scope(1)])).await[0]["items"][0]["data"]["deliveryURL"],
        "/a.png?b&c"
    );
}

#[tokio::test(start_paused = true)]
async fn kevel_honors_blocked_creatives_and_a_refused_consent() {
    let shop = Shop::open(json!([{"scope": "profile", "limit": 9}]), json!({})).await;
    let ask = async |more: Value| {
        let body = with(json!({"placements": [{"networkId": 23, "adTypes": [5]}]}), &more);
        shop.post("/api/v2", body).await.json()["decisions"]["div0"].clone()
    };
    let other = ask(json!({"blockedCreatives": [ask(json!({})).await["creativeId"]]})).await;
    assert_eq!(other["contents"][0]["data"]["title"], "Book");
    let before = shop.node.counted().await;
    let impersonal = ask(json!({"consent": {"gdpr": false}})).await;
    shop.get(impersonal["impressionUrl"].as_str().unwrap()).await;
    assert_eq!((&impersonal["contents"][0]["body"], shop.node.counted().await), (&json!("Hello &lt;all&gt;"), before));
}

#[tokio::test(start_paused = true)]
async fn plain_text_with_markup_is_escaped_for_pages_that_insert_every_offer_as_html() {
    let shop = Shop::plain().await;
    let text = json!({"contentType": "text", "content": "Bike for {{context.xdm.name|<you>}}"});
    shop.node.ok("PUT", "/api/v1/creatives/Bike?wait=all", &text.to_string()).await;
    let data = propositions(&shop, "1", json!([offer_scope(1)])).await[0]["items"][0]["data"].clone();
    assert_eq!([&data["format"], &data["content"]], ["text/html", "Bike for &lt;you&gt;"]);
}

#[tokio::test(start_paused = true)]
async fn a_click_redirects_while_its_cap_has_no_account_and_counts_later() {
    let cap = json!({"scope": "global", "limit": 1000, "per": "day", "countOn": "click", "enforcement": "strict"});
    let shop = Shop::open(json!([cap]), json!({})).await;
    sleep(Duration::from_secs(2)).await;
    let ad = shop.ads("v", json!({"clickUrl": "https://www.shop.example/bike"})).await[0].take();
    assert_eq!(ad_name(&ad), "Bike");

    // The ledger has not opened the new day yet.
    shop.node.clock.advance(Duration::from_hours(13));
    let started = tokio::time::Instant::now();
    assert_eq!(shop.get(ad["clickUrl"].as_str().unwrap()).await.status, StatusCode::FOUND);
    assert!(started.elapsed() < Duration::from_secs(1));

    sleep(Duration::from_secs(5)).await;
    let row = shop.node.ok("GET", "/api/v1/reports", "").await["items"][0].take();
    assert_eq!([&row["clicks"], &row["notCounted"]["overCap"]], [1, 0], "{row}");
}
