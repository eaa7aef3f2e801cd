//! Calls that are repeated while the node is busy. Every call of an import is safe to repeat.

use std::time::Duration;

use hyper::Method;
use proffer_api::answers::PageOf;
use proffer_api::problem::SAVED_AS_REVISION;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::segment;
use crate::client::{Client, Problem, typed};

const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(super) async fn post(client: &Client, path: &str, content_type: &str, body: Vec<u8>) -> anyhow::Result<Value> {
    let path = format!("/api/v1{path}");
    let answer = retry(|| client.send(Method::POST, &path, content_type, body.clone(), &[])).await;
    let Some(revision) = answer.as_ref().err().and_then(saved_revision) else { return answer };

    // A node that lacks the revision would create the new entities a second time.
    eprintln!("the import is saved as revision {revision}, but a node is behind; its lines may be listed as unchanged");
    let headers = [("X-Min-Catalog-Revision", revision.as_str())];
    retry(|| client.send(Method::POST, &path, content_type, body.clone(), &headers)).await
}

/// Returns the revision of a write that failed only to reach some node in time.
fn saved_revision(error: &anyhow::Error) -> Option<String> {
    let document = error.downcast_ref::<Problem>()?.document().filter(|document| document.outcome == "applied")?;
    let (_, rest) = document.detail.split_once(SAVED_AS_REVISION)?;
    Some(rest.trim_start().chars().take_while(char::is_ascii_digit).collect())
}

/// Fetches all pages of a list endpoint, and returns their items.
pub(super) async fn list<T: DeserializeOwned>(client: &Client, path: &str) -> anyhow::Result<Vec<T>> {
    let mut items = Vec::new();
    for_each(client, path, |item| {
        items.push(item);
        Ok(())
    })
    .await?;
    Ok(items)
}

/// Fetches all pages of a list endpoint, and calls `take` for each item.
pub(in crate::cli) async fn for_each<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    mut take: impl FnMut(T) -> std::io::Result<()>,
) -> anyhow::Result<()> {
    let mut next = path.to_owned();
    loop {
        let page: PageOf<T> = typed(&retry(|| client.get(&next)).await?)?;
        page.items.into_iter().try_for_each(&mut take)?;
        let Some(cursor) = page.next_cursor else { return Ok(()) };
        next = format!("{path}?cursor={}", segment(&cursor));
    }
}

/// Repeats a call for up to two minutes, while the node answers that it may succeed later.
pub(in crate::cli) async fn retry<F: Future<Output = anyhow::Result<Value>>>(
    mut call: impl FnMut() -> F,
) -> anyhow::Result<Value> {
    let deadline = Instant::now() + PATIENCE;
    let mut pause = PAUSE_MIN;
    loop {
        match call().await {
            Err(error) if Instant::now() < deadline && error.downcast_ref().is_some_and(Problem::is_retryable) => {
                if pause < PAUSE_MAX && pause * 2 >= PAUSE_MAX {
                    eprintln!(
                        "the command is trying again for up to {} s, after this error: {error}",
                        PATIENCE.as_secs()
                    );
                }
                sleep(pause).await;
                pause = PAUSE_MAX.min(pause * 2);
            }
            answer => return answer,
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_api::problem::Problem::{Internal, Timeout, Unavailable};
    use proffer_cluster::Outcome;

    use super::*;

    #[test]
    fn only_an_applied_write_names_the_revision_that_its_repetition_needs() {
        for (outcome, expected) in [(Outcome::Applied, Some("42")), (Outcome::Unknown, None)] {
            let message = format!("the change is {SAVED_AS_REVISION} 42, but 1 node is behind");
            let problem = Problem::from(Unavailable { message, retry_after_ms: 1, outcome });
            assert_eq!(saved_revision(&problem.into()).as_deref(), expected);
        }
    }

    #[tokio::test]
    async fn a_call_is_repeated_only_while_the_node_says_it_may_succeed() {
        let mut calls = 0;
        let answer = retry(|| {
            calls += 1;
            let problem = Problem::from(if calls == 1 { Timeout } else { Internal });
            std::future::ready(Err(problem.into()))
        });
        assert!(answer.await.is_err());
        assert_eq!(calls, 2);
    }
}
