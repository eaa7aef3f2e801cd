//! Foreign origins, forged tokens and bad bodies.

use std::time::Duration;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_foreign_origin_is_refused_and_can_read_nothing() {
    let shop = Shop::open(json!([{"scope": "profile", "limit": 1}]), json!({})).await;
    let before = shop.node.counted().await;
    let body = json!({"slots": ["hero"], "placements": [{"networkId": 23, "adTypes": [5]}]});
    for path in ["/web/v1/web/decide", "/ee/v1/interact?configId=stream", "/api/v2", "/udb/23/custom?userKey=a"] {
        for origin in ["https://shop.example", "http://www.shop.example", "null"] {
            let reply = browse(&shop.node, "POST", path, &[("Origin", origin)], &body).await;
            assert_eq!(reply.status, StatusCode::FORBIDDEN, "{path}");
            assert!(!reply.headers.contains_key("access-control-allow-origin"));
        }
    }
    assert_eq!(shop.node.counted().await, before);
}

#[tokio::test(start_paused = true)]
async fn errors_of_public_routes_have_cors_headers_and_other_routes_none() {
    let shop = Shop::plain().await;
    for (path, body, status) in [
        ("/ee/v1/interact?configId=stream", Value::Null, 400),
        ("/ee/v1/interact", json!({}), 400),
        ("/ee/v1/interact?configId=web", json!({}), 404),
        ("/ee/v1/other", json!({}), 404),
        ("/kevel/23/i.gif", json!({}), 405),
        ("/api/v2", json!({"padding": "x".repeat(128 * 1024)}), 413),
    ] {
        let reply = shop.post(path, body).await;
        assert_eq!(
            (reply.status.as_u16(), reply.header("content-type")),
            (status, "application/problem+json"),
            "{path}"
        );
        assert_eq!(
            [reply.header("access-control-allow-origin"), reply.header("access-control-allow-credentials")],
            [ORIGIN, "true"]
        );
    }
    assert_eq!(shop.post("/kevel/23/i.gif", json!({})).await.header("allow"), "GET");
    for method in ["OPTIONS", "POST"] {
        let reply = browse(&shop.node, method, "/api/v1/decisions", &[], &json!({})).await;
        assert!(reply.status.is_client_error() && !reply.headers.contains_key("access-control-allow-origin"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_reaches_only_the_activities_of_its_site() {
    let shop = Shop::plain().await;
    let id = shop.node.ok("GET", "/api/v1/activities/private", "").await["id"].clone();
    assert_eq!(shop.ask(&[], json!({"slots": ["private", "Private", id]})).await.json()["slots"], json!({}));
    assert_eq!(shop.metric(r#"faults_total{kind="unknown_slot"}"#).await, 3);
}

#[tokio::test(start_paused = true)]
async fn forged_foreign_and_expired_tokens_count_nothing() {
    let shop = Shop::plain().await;
    let own = shop.hero(json!({})).await["token"].clone();
    let ad = shop.ads("v", json!({})).await[1].clone();
    let pixel = ad["impressionUrl"].as_str().unwrap();
    let click = ad["clickUrl"].as_str().unwrap();
    let before = shop.node.counted().await;
    let text = own.as_str().unwrap();
    let foreign = pixel.split_once("e=").unwrap().1;
    for token in [foreign, &text[..text.len() - 1], "", "pfe_", &shop.token("web", json!({})).await] {
        shop.report(&json!(token), "click").await;
    }
    assert_eq!(shop.get(&format!("/kevel/23/i.gif?e={text}")).await.header("content-type"), "image/gif");
    assert_eq!(shop.get(&format!("/kevel/23/r?e={text}")).await.status, StatusCode::NO_CONTENT);
    shop.node.clock.advance(Duration::from_secs(86_400));
    shop.report(&own, "click").await;
    assert_eq!(shop.get(click).await.header("location"), "https://books.example/", "an old link still leads on");
    assert_eq!(shop.node.counted().await, before);
}

#[tokio::test(start_paused = true)]
async fn a_replayed_pixel_counts_once_and_its_value_is_bounded() {
    let shop = Shop::plain().await;
    for (user, values, expected) in
        [("a", ["40", "60"], json!(40)), ("b", ["101", "1"], Value::Null), ("c", ["-5", "NaN"], Value::Null)]
    {
        let ad = shop.ads(user, json!({})).await[0].clone();
        for value in values {
            shop.get(ad["impressionUrl"].as_str().unwrap()).await;
            shop.get(&format!("{}&gmv={value}", ad["events"][0]["url"].as_str().unwrap())).await;
        }
        let customer = format!("visitor:23:{user}");
        assert_eq!(shop.history(&customer).await, (1, vec!["conversion".to_owned()]));
        assert_eq!(shop.export(&customer).await["outcomes"][0]["conversionValue"].as_f64(), expected.as_f64());
    }
}

#[tokio::test(start_paused = true)]
async fn a_click_leads_only_to_the_site_or_where_the_author_wrote() {
    let shop = Shop::plain().await;
    let target = async |rank: usize, placement: Value| {
        let reply = shop.get(shop.ads("v", placement).await[rank]["clickUrl"].as_str().unwrap()).await;
        reply.headers.get("location").map(|location| location.to_str().unwrap().to_owned())
    };
    assert_eq!(target(0, json!({"clickUrl": "/Käse"})).await.unwrap(), "https://www.shop.example/K%C3%A4se");
    assert_eq!(target(1, json!({"properties": {"path": "a b"}})).await.unwrap(), "https://books.example/a%20b");
    for foreign in [
        "https://other.example/",
        "//other.example",
        "https://www.shop.example@other.example",
        "https://www.shop.example.other.example",
    ] {
        assert_eq!(target(0, json!({"clickUrl": foreign})).await, None, "{foreign}");
    }
    shop.node
        .ok(
            "PUT",
            "/api/v1/creatives/Book?wait=all",
            r#"{"content": {"url": "https://books.example{{context.path}}"}}"#,
        )
        .await;
    assert_eq!(target(1, json!({"properties": {"path": ".other.example"}})).await, None);
}

#[tokio::test(start_paused = true)]
async fn what_a_visitor_writes_into_the_context_arrives_escaped() {
    let shop = Shop::plain().await;
    shop.node
        .ok("PUT", "/api/v1/creatives/Book?wait=all", r#"{"contentType": "text", "content": "{{context.city}}"}"#)
        .await;
    let ads = shop.ads("v", json!({"properties": {"city": "<i>"}})).await;
    assert_eq!(
        [&ads[0]["contents"][0]["body"], &ads[1]["contents"][0]["body"]],
        ["Bike for you, friend, in &lt;i&gt;", "&lt;i&gt;"]
    );
}

#[tokio::test(start_paused = true)]
async fn no_member_of_any_type_breaks_a_public_route() {
    /// Returns the JSON pointers of all values in `value`.
    fn pointers(value: &Value, own: &str) -> Vec<String> {
        let members = value.as_object().into_iter().flatten().map(|(name, member)| (name.clone(), member));
        let items = value.as_array().into_iter().flatten().enumerate().map(|(index, item)| (index.to_string(), item));
        members
            .chain(items)
            .flat_map(|(name, inner)| pointers(inner, &format!("{own}/{name}")))
            .chain([own.to_owned()])
            .collect()
    }
    let shop =
        Shop::open(json!([]), json!({"callsPerSecondPerAddress": 0, "trustClaimedIds": true, "mergeOnSignIn": true}))
            .await;
    let identities = json!({"CRM": [{"id": "ann", "primary": true}], "ECID": [{"id": "1"}]});
    let decisioning =
        json!({"propositions": [{"id": "p", "items": [{"id": "i"}]}], "propositionEventType": {"display": 1}});
    let event = json!({"xdm": {"identityMap": identities, "_experience": {"decisioning": decisioning}}, "data": {},
        "query": {"personalization": {"decisionScopes": ["hero"], "surfaces": ["web://a/#hero"]}}});
    let state = json!({"entries": [{"key": "kndctr_ABC_AdobeOrg_identity", "value": "CgEx"}]});
    let placement = json!({"networkId": 23, "divName": "d", "adTypes": [5], "count": 2, "clickUrl": "/", "eventIds": [2], "properties": {}});
    for (path, body) in [
        ("/ee/v1/interact?configId=stream&requestId=1", json!({"events": [event], "meta": {"state": state}})),
        (
            "/ee/v1/privacy/set-consent?configId=stream",
            json!({"consent": [{"standard": "IAB TCF", "value": "x"}], "identityMap": identities}),
        ),
        ("/api/v2", json!({"placements": [placement], "user": {"key": "a"}, "keywords": ["k"]})),
        ("/udb/23/consent", json!({"userKey": "a", "consent": {"gdpr": true}})),
        (
            "/web/v1/web/decide",
            json!({"slots": [{"name": "hero", "limit": 2}], "visitor": "v", "customer": "c", "context": {"a": 1}}),
        ),
    ] {
        for pointer in pointers(&body, "") {
            for odd in [json!(null), json!(-1e300), json!(""), json!("é#".repeat(9_000)), json!([[]]), json!({"": {}})]
            {
                let mut changed = body.clone();
                *changed.pointer_mut(&pointer).unwrap() = odd;
                let reply = shop.post(path, changed).await;
                assert!(!reply.status.is_server_error(), "{path} {pointer}");
                assert!(
                    reply.headers.get("proffer-degraded").is_none_or(|reason| reason != "failure"),
                    "{path} {pointer}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_host_header_is_not_repeated_in_the_answer() {
    let shop = Shop::plain().await;
    let body = json!({"placements": [{"networkId": 23, "adTypes": [5]}]});
    let request = Request::post("/api/v2").header("Host", "a".repeat(2_000)).body(body.to_string().into()).unwrap();
    let reply = shop.node.send(request).await;
    assert!(reply.status.is_success() && reply.bytes.len() < 2_000, "{}", reply.json());
}
