//! Crawlers, link scanners, prefetches and `HEAD` count nothing.

use std::time::Duration;

use super::*;
use crate::node::key_of;

const GOOGLEBOT: [(&str, &str); 1] =
    [("User-Agent", "Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)")];

async fn shop(site: Value) -> Shop {
    Shop::open(json!([{"scope": "profile", "limit": 9}]), site).await
}

async fn fetch(shop: &Shop, method: &str, url: &Value, headers: &[(&str, &str)]) -> Reply {
    let path = url.as_str().unwrap().trim_start_matches("http://offers.example");
    browse(&shop.node, method, path, headers, &Value::Null).await
}

#[tokio::test(start_paused = true)]
async fn a_scanner_or_a_prefetch_is_redirected_and_only_the_persons_click_counts() {
    let shop = shop(json!({})).await;
    let target = format!("{ORIGIN}/sale");
    let ad = shop.ads("v", json!({"clickUrl": target})).await[0].clone();
    let before = shop.node.counted().await;
    for (method, header) in [
        ("HEAD", ("Accept", "*/*")),
        ("GET", GOOGLEBOT[0]),
        ("GET", ("Sec-Purpose", "prefetch")),
        ("GET", ("Purpose", "prefetch")),
        ("GET", ("X-Moz", "prefetch")),
        ("GET", ("X-Purpose", "preview")),
    ] {
        let reply = fetch(&shop, method, &ad["clickUrl"], &[header]).await;
        assert_eq!((reply.status, reply.header("location")), (StatusCode::FOUND, &*target), "{header:?}");
        for url in [&ad["impressionUrl"], &ad["events"][0]["url"], &json!("/udb/23/optout/i.gif?userKey=v")] {
            assert_eq!(fetch(&shop, method, url, &[header]).await.status, StatusCode::OK);
        }
    }
    let prerender = [("Sec-Purpose", "prefetch;prerender")];
    let speculative = fetch(&shop, "GET", &ad["clickUrl"], &[prerender[0], ("Sec-Fetch-Mode", "navigate")]).await;
    assert_eq!(speculative.status, StatusCode::FORBIDDEN, "after a redirect, the real click would never arrive");
    assert_eq!(shop.node.counted().await, before);
    fetch(&shop, "GET", &ad["impressionUrl"], &prerender).await;
    fetch(&shop, "GET", &ad["clickUrl"], &[]).await;
    assert_eq!(shop.history("visitor:23:v").await, (1, vec!["click".to_owned()]));
    let row = &shop.node.ok("GET", "/api/v1/reports", "").await["items"][0];
    assert_eq!((&row["clicks"], &row["notCounted"]["bot"]), (&json!(1), &json!(18)), "{row}");
}

#[tokio::test(start_paused = true)]
async fn a_crawler_gets_only_uncapped_offers_and_leaves_no_trace_in_any_protocol() {
    for (scope, enforcement) in [("profile", "strict"), ("global", "strict"), ("global", "soft")] {
        let caps = json!([{"scope": scope, "limit": 1_000, "enforcement": enforcement}]);
        let shop = Shop::open(caps, json!({"mergeOnSignIn": true})).await;
        shop.node.ok("PUT", "/api/v1/channels/web?wait=all", r#"{"impressionMode": "implicit"}"#).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let token = shop.token("web", json!({})).await;
        let before = shop.node.counted().await;
        for who in [json!({"visitor": "v", "requestId": "1"}), json!({"visitor": "v", "customer": token})] {
            let reply = shop.ask(&GOOGLEBOT, who).await;
            let offer = &reply.json()["slots"]["hero"][0];
            assert_eq!((name(offer), reply.header("proffer-degraded")), ("Book", "bot"));
            shop.report(&offer["token"], "click").await;
        }
        assert_eq!(shop.alloy(&GOOGLEBOT, json!({})).await, "Book");
        let out = json!({"consent": [{"value": {"general": "out"}}]});
        browse(&shop.node, "POST", "/ee/v1/privacy/set-consent?configId=stream", &GOOGLEBOT, &out).await;
        assert_eq!(kevel(&shop, &GOOGLEBOT, Value::Null).await, "Book");
        assert_eq!(shop.node.counted().await, before);
        assert_eq!(name(&shop.hero(json!({})).await), "Bike");
    }
}

async fn kevel(shop: &Shop, headers: &[(&str, &str)], filters: Value) -> String {
    let body = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "enableBotFiltering": filters});
    ad_name(&browse(&shop.node, "POST", "/api/v2", headers, &body).await.json()["decisions"]["div0"]).to_owned()
}

#[tokio::test(start_paused = true)]
async fn enable_bot_filtering_overrides_the_default_of_pages_and_of_servers() {
    let shop = shop(json!({})).await;
    let key = key_of(Role::Channel);
    let server = [GOOGLEBOT[0], ("X-Adzerk-ApiKey", &key)];
    assert_eq!(kevel(&shop, &server, Value::Null).await, "Bike");
    assert_eq!(kevel(&shop, &server, json!(true)).await, "Book");
    assert_eq!(kevel(&shop, &GOOGLEBOT, json!(false)).await, "Bike");
    assert_eq!(kevel(&shop, &[], json!(true)).await, "Bike");
}

#[tokio::test(start_paused = true)]
async fn a_site_can_count_bots_but_never_a_head() {
    let shop = shop(json!({"filterBots": false})).await;
    assert_eq!(kevel(&shop, &GOOGLEBOT, json!(true)).await, "Bike");
    let ad = shop.ads("v", json!({})).await[0].clone();
    fetch(&shop, "HEAD", &ad["clickUrl"], &[]).await;
    fetch(&shop, "GET", &ad["impressionUrl"], &GOOGLEBOT).await;
    assert_eq!(shop.history("visitor:23:v").await, (1, vec![]));
}

#[tokio::test(start_paused = true)]
async fn libraries_headless_browsers_mail_proxies_and_odd_phones_are_people() {
    let shop = shop(json!({})).await;
    let android = |device: &str, app: &str| {
        format!(
            "Mozilla/5.0 (Linux; Android 15; {device}) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/142.0.0.0 Mobile Safari/537.36{app}"
        )
    };
    let people = [
        "curl/8.5.0",
        "python-requests/2.32.3",
        "okhttp/4.12.0",
        "node-fetch/1.0 (+https://github.com/bitinn/node-fetch)",
        "OpenAPI-Generator/1.0.0/python",
        "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) HeadlessChrome/142.0.0.0 Safari/537.36",
        "Mozilla/5.0 (Windows NT 5.1; rv:11.0) Gecko Firefox/11.0 (via ggpht.com GoogleImageProxy)",
        &android("CUBOT_P80", ""),
        &android("Yeti Build/yeti-user", ""),
        &android("CPH2557 Build/AP3A.240617.008; wv", " WhatsApp/2.25"),
    ];
    let bots = [
        "facebookexternalhit/1.1",
        "Slackbot-LinkExpanding 1.0",
        "WhatsApp/2.23.20.0",
        "Mozilla/5.0 (compatible; heritrix/3.4.0)",
        "Apache Nutch/1.19",
        "Yeti/1.1",
        "Google-Safety",
        "Iframely/1.3.1 (+https://iframely.com/docs/about)",
        "http.rb/5.1.1 (Mastodon/4.2.0; +https://social.example/)",
        "ChatGPT-User/1.0",
        "Claude-User/1.0",
        "Perplexity-User/1.0",
        "Barracuda Sentinel (EE)",
        "Mozilla/5.0 (Windows NT 6.1; WOW64) SkypeUriPreview Preview/0.5",
        "Mozilla/5.0 (compatible; Unheard-of/1.0; +https://unheard.example)",
        &android("Nexus 5X", " (compatible; GoogleOther)"),
        &android("K", " Bytespider"),
    ];
    for (agents, expected) in [(&people[..], "Bike"), (&bots[..], "Book")] {
        for agent in agents {
            let answer = shop.ask(&[("User-Agent", agent)], json!({})).await.json();
            assert_eq!(name(&answer["slots"]["hero"][0]), expected, "{agent}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_prefetched_decision_reserves_nothing_and_a_prerendered_page_decides_as_usual() {
    let shop = shop(json!({})).await;
    let before = shop.node.counted().await;
    for header in ["Sec-Purpose", "Purpose", "X-Purpose", "X-Moz"] {
        let prefetch = [(header, "prefetch")];
        assert_eq!(name(&shop.ask(&prefetch, json!({})).await.json()["slots"]["hero"][0]), "Book");
        assert_eq!([shop.alloy(&prefetch, json!({})).await, kevel(&shop, &prefetch, Value::Null).await], ["Book"; 2]);
    }
    assert_eq!(shop.node.counted().await, before);
    let prerender = [("Sec-Purpose", "prefetch;prerender"), ("Purpose", "prefetch")];
    assert_eq!([shop.alloy(&prerender, json!({})).await, kevel(&shop, &prerender, Value::Null).await], ["Bike"; 2]);
}
