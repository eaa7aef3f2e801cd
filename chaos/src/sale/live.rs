//! Runs a [`Sale`] against real processes, while nodes are killed and shards split.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{GIFT_CODES_PATH, Sale, catalog, gift_codes};
use crate::client::Recorder;
use crate::endurance::Verdict;
use crate::limits::{TRY_MAX, WHOLE_MAX};
use crate::nemesis::{Kind, Nemesis};
use crate::run::{Settings, check_survival, found, run_faults};
use crate::supervisor::DEV_KEY;

/// Runs the sale for as long as `settings` has faults, and then until the last unit is sold.
///
/// # Errors
/// Fails if the cluster cannot be started, or the sale cannot be set up.
pub async fn run(settings: &Settings) -> anyhow::Result<Verdict> {
    let settings = &Settings { kinds: vec![Kind::Kill, Kind::Scale], ..settings.clone() };
    let (cluster, operator) = found(settings).await?;
    let urls = cluster.urls();
    let http = reqwest::Client::builder().no_proxy().build()?;
    let post = |node: usize, path: &str| {
        http.post(format!("{}/api/v1{path}", urls[node % settings.nodes])).header("X-API-Key", DEV_KEY)
    };

    post(0, "/import?wait=all").json(&catalog()).send().await?.error_for_status()?;
    post(0, GIFT_CODES_PATH).body(gift_codes()).send().await?.error_for_status()?;

    let recorder = Arc::new(Recorder::start(&settings.out.join("history.jsonl"))?);
    let (open, _members) = watch::channel(cluster.members());
    let mut nemesis = Nemesis::new(cluster, operator, recorder, settings.seed, open);
    let started_at = Instant::now();
    let calm_since = Cell::new(None);
    let now_ms = || started_at.elapsed().as_millis() as u64;
    let mut sale = Sale::new(settings.seed, 0, settings.faults.as_millis() as u64);

    let shopping = async {
        let mut calls = JoinSet::new();
        let mut turn = 0;
        while !sale.is_over() && calm_since.get().is_none_or(|since: Instant| since.elapsed() < WHOLE_MAX) {
            while let Some(ask) = sale.next_call(now_ms(), calm_since.get().is_some()) {
                turn += 1;
                let sent = post(turn, &ask.path).json(&ask.body).timeout(TRY_MAX).send();
                calls.spawn(async move { (ask, read(sent.await).await) });
            }
            match timeout(Duration::from_millis(5), calls.join_next()).await {
                Ok(Some(Ok((ask, reply)))) => sale.answer(ask, now_ms() + 1, reply),
                _ => sleep(Duration::from_millis(1)).await,
            }
        }
    };

    let injecting = async {
        let result = run_faults(&mut nemesis, settings).await;
        calm_since.set(Some(Instant::now()));
        result
    };
    let ((), (faults, recovery)) = tokio::join!(shopping, injecting);

    let mut violations = sale.violations();
    violations
        .extend(check_survival(&nemesis.cluster, &faults, recovery, settings)?.told.into_iter().map(|told| told.what));
    let lines = faults.iter().map(|fault| format!("* {}", fault.what)).chain([String::new(), sale.summary()]);
    let lines = lines.chain(violations.iter().map(|what| format!("VIOLATION: {what}")));
    Ok(Verdict { text: lines.collect::<Vec<_>>().join("\n"), passed: violations.is_empty() })
}

/// Returns the status and the body of an answer. A call that found no node had no effect, like a 503.
async fn read(sent: reqwest::Result<reqwest::Response>) -> Option<(u16, Value)> {
    match sent {
        Ok(answer) => Some((answer.status().as_u16(), answer.json().await.ok()?)),
        Err(error) => error.is_connect().then_some((503, Value::Null)),
    }
}
