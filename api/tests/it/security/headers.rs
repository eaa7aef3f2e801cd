//! Headers of requests and answers.

use axum::body::Body;
use axum::http::Request;
use serde_json::json;

use super::{ADMIN, assert_refused};
use crate::node::Reply;
use crate::real_cases::Shop;

async fn get(shop: &Shop, path: &str, headers: &[(&str, &str)]) -> Reply {
    let request = headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
    shop.node.send(request.body(Body::empty()).unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn no_cache_may_keep_an_answer() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"segments": ["s"]})).await;
    for path in ["profiles/ann", "profiles/ann/export", "profiles/nobody", "traces", "offers"] {
        assert_eq!(shop.attempt(ADMIN, "GET", path, json!(null)).await.header("cache-control"), "no-store");
    }
}

#[tokio::test(start_paused = true)]
async fn the_page_runs_only_its_own_script_and_cannot_be_framed() {
    let page = get(&Shop::open().await, "/api/v1/docs", &[]).await;
    assert!(page.header("content-security-policy").contains("frame-ancestors 'none'; script-src 'sha256-"));
    assert_eq!(page.header("x-content-type-options"), "nosniff");
}

#[tokio::test(start_paused = true)]
async fn two_keys_are_refused() {
    let reply = get(&Shop::open().await, "/api/v1/offers", &[("X-API-Key", ADMIN), ("X-API-Key", "viewer-key")]).await;
    assert_refused(&reply, 400, "must appear only once");
}

#[tokio::test(start_paused = true)]
async fn the_scheme_bearer_has_no_case() {
    let shop = Shop::open().await;
    let bearer = format!("bearer {}", shop.neighbor().await);
    assert_eq!(get(&shop, "/api/v1/offers", &[("Authorization", &bearer)]).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn strangers_learn_neither_reasons_nor_the_revision() {
    let shop = Shop::open().await;
    for path in ["/readyz?verbose", "/api/v1/offers", "/nowhere"] {
        let reply = get(&shop, path, &[]).await;
        assert!(reply.json()["details"].is_null() && !reply.headers.contains_key("x-catalog-revision"), "{path}");
    }
    assert_eq!(get(&shop, "/readyz?verbose", &[("X-API-Key", "operator-key")]).await.json()["details"]["shards"], 2);
}

#[tokio::test(start_paused = true)]
async fn only_a_caller_who_may_ask_about_a_customer_learns_the_names_of_nodes() {
    let shop = Shop::open().await;
    shop.put("profiles/ann", json!({"segments": ["s"]})).await;
    let names = async |path: &str, headers: &[(&str, &str)]| {
        get(&shop, path, headers).await.headers.keys().filter(|name| name.as_str().starts_with("proffer-")).count()
    };
    assert_eq!(names("/api/v1/profiles/ann", &[("X-API-Key", ADMIN)]).await, 2);
    for headers in [&[][..], &[("X-API-Key", "wrong")], &[("X-API-Key", "viewer-key")]] {
        assert_eq!(names("/api/v1/profiles/ann", headers).await, 0, "{headers:?}");
    }
    for path in ["/livez", "/readyz", "/api/v1/docs", "/nowhere"] {
        assert_eq!((names(path, &[]).await, names(path, &[("X-API-Key", ADMIN)]).await), (0, 0), "{path}");
    }
}
