//! Sample catalogs for the demos. Each is loaded through the public HTTP API.

use anyhow::Context;
use hyper::Method;
use proffer_api::answers::{Entry, Opaque, PageOf, RecommendAnswer, StandardEntry};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::client::{Client, Problem, typed};
use crate::limits::{LOAD_PATIENCE, LOAD_PAUSE};

pub mod coffee;
pub mod generated;
pub mod history;
pub mod open_bandit;
pub mod shop;
pub mod visitors;

/// Creates an entity and returns its id. After an attempt with an unknown outcome, which is common during elections,
/// the function searches for the entity by name before trying again.
async fn create(client: &Client, collection: &str, body: Value) -> anyhow::Result<String> {
    let mut is_in_doubt = false;
    let create = async || {
        if is_in_doubt && let Some(id) = find(client, collection, &body).await? {
            return Ok(id);
        }
        let created = client.post(&format!("/{collection}"), &body).await;
        is_in_doubt |= created.as_ref().is_err_and(|error| error.downcast_ref().is_some_and(Problem::is_in_doubt));
        created?["id"]
            .as_str()
            .map(str::to_owned)
            .with_context(|| format!("POST /{collection} returned no id; report this bug"))
    };
    retrying(create).await.with_context(|| format!("cannot add the sample entity {body} to {collection}"))
}

/// Returns the id of the entity that has the same name as `body`.
async fn find(client: &Client, collection: &str, body: &Value) -> anyhow::Result<Option<String>> {
    let page: PageOf<Opaque> = typed(&client.get(&format!("/{collection}?limit=1000")).await?)?;
    let found = page.items.iter().map(|Opaque(entity)| entity).find(|entity| entity["name"] == body["name"]);
    Ok(found.and_then(|entity| entity["id"].as_str()).map(str::to_owned))
}

/// Repeats a call while its error is temporary, for [`LOAD_PATIENCE`] at most.
async fn retrying<T>(mut call: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + LOAD_PATIENCE;
    loop {
        match call().await {
            Err(error) if Instant::now() < deadline && error.downcast_ref().is_some_and(Problem::is_temporary) => {
                sleep(LOAD_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

/// Imports many entities or profiles of one kind, as NDJSON calls of bounded size.
async fn import(client: &Client, kind: &str, lines: &[Value]) -> anyhow::Result<()> {
    let path = format!("/api/v1/import/{kind}");
    for chunk in lines.chunks(2_000) {
        let body: String = chunk.iter().map(|line| format!("{line}\n")).collect();
        retrying(async || client.send(Method::POST, &path, "application/x-ndjson", body.clone().into(), &[]).await)
            .await?;
    }
    Ok(())
}

/// Publishes the decision flow with this id or key.
async fn publish(client: &Client, flow: &str) -> anyhow::Result<()> {
    retrying(async || client.post("/decision-flows/publish", &json!({"id": flow})).await).await.map(drop)
}

/// Returns the proposed offers of a decision. Skips compact entries, which no sample flow produces.
pub(crate) fn propositions<'a>(answer: &'a RecommendAnswer<'_>) -> Vec<&'a StandardEntry<'a>> {
    let standard = answer.decisions.iter().filter_map(|entry| match entry {
        Entry::Standard(entry) => Some(entry),
        Entry::Compact(_) => None,
    });
    standard.collect()
}

/// Records an outcome for one proposition of an answer.
async fn respond(
    client: &Client,
    answer: &RecommendAnswer<'_>,
    rank: usize,
    outcome: &str,
    key: &str,
) -> anyhow::Result<Value> {
    let body = json!({
        "customerId": answer.customer_id,
        "recommendationId": answer.recommendation_id,
        "rank": rank,
        "outcome": outcome,
        "idempotencyKey": key,
    });
    client.post("/respond", &body).await
}
