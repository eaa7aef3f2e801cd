//! The shares that tenants have of a node.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::Request;
use futures_util::{FutureExt, stream};
use serde_json::{Value, json};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};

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

#[tokio::test(start_paused = true)]
async fn slow_uploads_take_the_places_of_neither_another_tenant_nor_the_doctor() {
    let shop = Shop::open().await;
    let other = shop.neighbor().await;
    let line = json!({"customerId": "ann"});
    let _slow = stall(&shop, "import/profiles", 4, 100);
    assert_eq!(shop.attempt(ADMIN, "POST", "import/profiles", line.clone()).await.status, 429);
    assert_eq!(shop.attempt(&other, "POST", "import/profiles", line).await.status, 200);
    shop.operate("GET", "doctor", Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn large_bodies_fill_only_their_tenants_share_and_their_key_can_be_revoked() {
    let shop = Shop::open().await;
    let other = shop.neighbor().await;
    let ann = json!({"customerId": "ann"});
    let slow = stall(&shop, "recommend", 64, 1024 * 1024 - 1);
    assert_refused(&shop.attempt(ADMIN, "POST", "recommend", ann.clone()).await, 429, "from this tenant");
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
        tokio::time::advance(Duration::from_millis(30)).await;
    }
    shop.recommend("ann").await;
}

#[tokio::test(start_paused = true)]
async fn a_bulk_body_is_refused_before_its_values_fill_memory() {
    let shop = Shop::open().await;
    let line = format!("{}\n", json!({"customerId": "ann", "attributes": {"a": vec![json!({}); 1_000]}}));
    assert_refused(&shop.node.call("POST", "/api/v1/import/profiles?dryRun", &line.repeat(300)).await, 400, "in parts");
    let text = format!("{}\n", json!({"customerId": "ann", "attributes": {"a": "\"{".repeat(1_000)}}));
    shop.node.ok("POST", "/api/v1/import/profiles?dryRun", &text.repeat(600)).await;
}

#[tokio::test(start_paused = true)]
async fn lines_of_entities_need_to_fit_in_memory_only_one_at_a_time() {
    let shop = Shop::open().await;
    let path = "/api/v1/import/offers?dryRun";
    let line = format!("{}\n", "{".repeat(100_000));
    assert_refused(&shop.node.call("POST", path, &line.repeat(3)).await, 400, "3 invalid lines");
    assert_refused(&shop.node.call("POST", path, &"{".repeat(300_000)).await, 400, "in parts");
}

/// Returns the time that `work` takes while the tenant of `key` calls every 5 ms.
async fn time_beside(shop: &Shop, key: &str, work: impl Future) -> Duration {
    let call = async || {
        let reply = shop.attempt(key, "GET", "profiles/nobody", Value::Null).await;
        assert_eq!(reply.status, 404);
    };
    call().await;
    let begun = Instant::now();
    let traffic = async {
        for _ in 0..10_000 {
            call().await;
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        biased;
        _ = work => begun.elapsed(),
        () = traffic => panic!("the work never ends"),
    }
}

#[tokio::test(start_paused = true)]
async fn small_calls_that_take_much_processor_time_pause_unless_the_tenant_is_trusted() {
    let shop = Shop::open().await;
    let other = shop.neighbor().await;
    // Only this tenant's calls are slow.
    let calls = async || {
        for _ in 0..16 {
            shop.node.clock.set_thread_step(Duration::from_millis(20));
            shop.recommend("ann").await;
            shop.node.clock.set_thread_step(Duration::ZERO);
            sleep(Duration::from_millis(20)).await;
        }
    };
    let throttled = time_beside(&shop, &other, calls()).await;
    shop.set_quotas(json!({"throttled": false})).await;
    let trusted = time_beside(&shop, &other, calls()).await;
    assert!(throttled > trusted * 2, "{throttled:?} and {trusted:?}");
}

#[tokio::test(start_paused = true)]
async fn the_rate_of_a_tenant_holds_over_all_its_keys_and_for_no_other_tenant() {
    let shop = Shop::open().await;
    let other = shop.neighbor().await;
    let ann = json!({"customerId": "ann"});
    shop.set_quotas(json!({"callsPerSecond": 2})).await;
    for key in [ADMIN, "channel-key"] {
        assert_eq!(shop.attempt(key, "POST", "recommend", ann.clone()).await.status, 200);
    }
    assert_refused(&shop.attempt(ADMIN, "POST", "recommend", ann.clone()).await, 429, "callsPerSecond");
    assert_eq!(shop.attempt(&other, "POST", "recommend", ann.clone()).await.status, 200);
    shop.get("offers").await;
    sleep(Duration::from_millis(500)).await;
    shop.post("recommend", ann).await;
}

#[tokio::test(start_paused = true)]
async fn refused_uploads_are_read_slowly_while_customers_are_served() {
    let shop = Shop::open().await;
    let refuse = async || {
        let begun = Instant::now();
        let frame = Ok::<_, Infallible>(Bytes::from(vec![b' '; 1 << 20]));
        let body = Body::from_stream(stream::iter(vec![frame; 10]));
        assert_eq!(shop.node.send(Request::post("/api/v1/import").body(body).unwrap()).await.status, 401);
        begun.elapsed()
    };
    assert_eq!(refuse().await, Duration::ZERO);
    shop.recommend("ann").await;
    let (_, second) = tokio::join!(refuse(), refuse());
    assert!(second >= Duration::from_millis(340), "they share one rate: {second:?}");
}

/// Returns a body with 300 offers of 4 KB, which an import sends in about ten pieces.
fn many_offers(priority: u8) -> Value {
    let offer = |number| {
        let id = format!("o{number}");
        let description = "x".repeat(4_000);
        json!({"id": id, "name": id, "description": description, "priority": priority, "emergencyExcluded": false})
    };
    json!({"offers": (0..300).map(offer).collect::<Vec<_>>()})
}

#[tokio::test(start_paused = true)]
async fn a_throttled_import_lifts_no_later_exclusion_and_ends_with_its_key() {
    let shop = Shop::open().await;
    shop.import(many_offers(1)).await;
    let other = shop.neighbor().await;
    for (priority, method, path, status) in [(2, "PUT", "offers/o299", 200), (3, "DELETE", "api-keys/key_editor", 503)]
    {
        let before = shop.node.handle.revision();
        let import = shop.attempt("editor-key", "POST", "import", many_offers(priority));
        let stop = async {
            shop.node.handle.revision_passes(before).await;
            let body = if method == "PUT" { json!({"emergencyExcluded": true}) } else { Value::Null };
            shop.call(method, path, body).await;
        };
        time_beside(&shop, &other, async { assert_eq!(tokio::join!(import, stop).0.status, status) }).await;
        let last = shop.get("offers/o299").await;
        assert_eq!((&last["priority"], &last["emergencyExcluded"]), (&json!(2), &json!(true)));
        assert_eq!(shop.get("offers/o0").await["priority"], 2);
    }
}
