//! The shares that tenants have of a node.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;

use axum::body::{Body, Bytes};
use axum::http::Request;
use futures_util::{FutureExt, stream};
use serde_json::{Value, json};
use tokio::task::unconstrained;

use super::{ADMIN, assert_refused};
use crate::node::Reply;
use crate::real_cases::Shop;

/// Begins calls whose body never arrives.
fn stall<'a>(
    shop: &'a Shop,
    path: &str,
    count: usize,
    bytes: usize,
) -> Vec<Pin<Box<impl Future<Output = Reply> + use<'a>>>> {
    let begin = |_| {
        let request =
            Request::post(format!("/api/v1/{path}")).header("X-API-Key", ADMIN).header("Content-Length", bytes);
        let body = Body::from_stream(stream::pending::<Result<Bytes, Infallible>>());
        let mut call = Box::pin(unconstrained(shop.node.send(request.body(body).unwrap())));
        assert!(call.as_mut().now_or_never().is_none());
        call
    };
    (0..count).map(begin).collect()
}

#[tokio::test]
async fn slow_uploads_take_the_places_of_neither_another_tenant_nor_the_doctor() {
    let shop = Shop::open().await;
    let (other, line) = (shop.neighbour().await, json!({"customerId": "ann"}));
    let _slow = stall(&shop, "import/profiles", 4, 100);
    assert_eq!(shop.attempt(ADMIN, "POST", "import/profiles", line.clone()).await.status, 429);
    assert_eq!(shop.attempt(&other, "POST", "import/profiles", line).await.status, 200);
    shop.operate("GET", "doctor", Value::Null).await;
}

#[tokio::test]
async fn large_bodies_fill_only_their_tenants_share_and_their_key_can_be_revoked() {
    let shop = Shop::open().await;
    let (other, ann) = (shop.neighbour().await, json!({"customerId": "ann"}));
    let slow = stall(&shop, "recommend", 64, 1024 * 1024 - 1);
    assert_refused(&shop.attempt(ADMIN, "POST", "recommend", ann.clone()).await, 429, "of this tenant");
    assert_eq!(shop.attempt(&other, "POST", "recommend", ann.clone()).await.status, 200);
    shop.call("DELETE", "api-keys/key_channel", Value::Null).await;
    drop(slow);
    shop.post("recommend", ann).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_only_wait_are_no_load() {
    let shop = Shop::open().await;
    let _waiting = stall(&shop, "recommend", 150, 100);
    // Timers fire late, as they do on a busy node.
    for _ in 0..4 {
        tokio::time::advance(std::time::Duration::from_millis(30)).await;
    }
    shop.recommend("ann").await;
}

#[tokio::test]
async fn a_bulk_body_is_refused_before_its_values_fill_memory() {
    let shop = Shop::open().await;
    let line = format!("{}\n", json!({"customerId": "ann", "attributes": {"a": vec![json!({}); 1_000]}}));
    assert_refused(&shop.node.call("POST", "/api/v1/import/profiles?dryRun", &line.repeat(300)).await, 400, "in parts");
    let text = format!("{}\n", json!({"customerId": "ann", "attributes": {"a": "\"{".repeat(1_000)}}));
    shop.node.ok("POST", "/api/v1/import/profiles?dryRun", &text.repeat(600)).await;
}
