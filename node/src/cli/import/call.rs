//! Calls that are repeated while the node is busy. Every call of an import is safe to repeat.

use std::time::Duration;

use hyper::Method;
use proffer_api::answers::PageOf;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::segment;
use crate::client::{Client, Problem, typed};

const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(super) async fn post(client: &Client, path: &str, content_type: &str, body: Vec<u8>) -> anyhow::Result<Value> {
    Ok(post_with_attempts(client, path, content_type, body).await?.0)
}

/// Like [`post`], and also returns the number of calls that were needed.
pub(super) async fn post_with_attempts(
    client: &Client,
    path: &str,
    content_type: &str,
    body: Vec<u8>,
) -> anyhow::Result<(Value, u32)> {
    let path = format!("/api/v1{path}");
    let mut attempts = 0;
    let answer = retry(|| {
        attempts += 1;
        client.send(Method::POST, &path, content_type, body.clone(), &[])
    });
    Ok((answer.await?, attempts))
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

/// Repeats a call for up to two minutes, while the node answers that it may succeed later, or that a node is behind.
pub(in crate::cli) async fn retry<F: Future<Output = anyhow::Result<Value>>>(
    mut call: impl FnMut() -> F,
) -> anyhow::Result<Value> {
    let deadline = Instant::now() + PATIENCE;
    let mut pause = PAUSE_MIN;
    loop {
        match call().await {
            Err(error) if Instant::now() < deadline && error.downcast_ref().is_some_and(Problem::is_temporary) => {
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
    use proffer_api::problem::Problem::{Internal, Timeout};

    use super::*;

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
