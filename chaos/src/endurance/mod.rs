//! Runs without faults against one node. [`soak`] looks for growth. [`tenants`] measures what one tenant can cost another.

pub mod soak;
pub mod tenants;

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::run::Settings;
use crate::supervisor::{Cluster, DEV_KEY, Started};

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The report, in Markdown.
    pub text: String,
    /// Everything held.
    pub passed: bool,
}

/// A client with one key.
#[derive(Clone, Debug)]
struct Caller {
    http: reqwest::Client,
    url: String,
    key: String,
}

impl Caller {
    fn new(url: &str, key: &str) -> anyhow::Result<Self> {
        let http = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(70)).build()?;
        Ok(Caller { http, url: url.to_owned(), key: key.to_owned() })
    }

    /// Begins a call. A path without a leading slash is below `/api/v1`.
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let base = if path.starts_with('/') { "" } else { "/api/v1/" };
        self.http.request(method, format!("{}{base}{path}", self.url)).header("X-API-Key", &self.key)
    }

    async fn post(&self, path: &str, body: Value) -> anyhow::Result<Value> {
        send(self.request(Method::POST, path).json(&body)).await
    }

    /// Makes the offers `o0`, `o1` … Each has a cap that is never reached, so every decision writes.
    async fn add_offers(&self, count: usize) -> anyhow::Result<()> {
        self.post("import", offers(count, 0)).await.map(drop)
    }
}

/// The body of an import. Each `edition` changes every offer.
fn offers(count: usize, edition: usize) -> Value {
    let caps = json!([{"scope": "profile", "limit": 1_000}]);
    let offer = |number| {
        let id = format!("o{number}");
        let priority = 1 + (number + edition) % 100;
        json!({"id": id, "name": id, "status": "active", "priority": priority, "caps": caps})
    };
    json!({"offers": (0..count).map(offer).collect::<Vec<_>>()})
}

/// Makes a call that must succeed. An empty answer is `null`.
async fn send(request: RequestBuilder) -> anyhow::Result<Value> {
    let answer = request.send().await?;
    let status = answer.status();
    let text = answer.text().await?;
    ensure!(status.is_success(), "{status}: {text}");
    if text.is_empty() { Ok(Value::Null) } else { serde_json::from_str(&text).context("the answer is no JSON") }
}

/// Starts a node on an empty disk. The caller has every role in the tenant `default`.
async fn start(settings: &Settings, options: &[&str]) -> anyhow::Result<(Cluster, Caller)> {
    let mut cluster = Cluster::new(&settings.binary, &settings.out.join("endurance"), settings.shards).await?;
    if cluster.data(0).exists() {
        cluster.wipe(0)?;
    }
    cluster.start_with(0, options)?;
    if let Started::Refused(last_output) = cluster.started(0).await? {
        bail!("the node did not start:\n{last_output}");
    }
    let caller = Caller::new(&cluster.urls()[0], DEV_KEY)?;
    Ok((cluster, caller))
}

/// Returns the 99th percentile in milliseconds; infinity if nothing was answered.
fn p99_ms(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times.get(times.len() * 99 / 100).map_or(f64::INFINITY, |time| time.as_secs_f64() * 1e3)
}
