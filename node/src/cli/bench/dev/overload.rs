//! `proffer bench overload`: measures how much a node still serves under far more load than it can handle.
//!
//! The node has one processor to itself. Each call fills a page of thirty placements with five offers each, which is
//! expensive enough for this machine to generate a tenfold load. A closed loop first finds the peak rate. Calls then
//! start on a fixed schedule, at two and at ten times the peak. The result is *goodput*: the rate of answers that
//! arrive in time. Customers get more expensive as their history grows, so the peak is measured again around each
//! overload, and the median of several rounds is reported.

use std::fmt;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use hdrhistogram::Histogram;
use hyper::{Method, StatusCode};
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::cli::bench::client::Connection;
use crate::cli::bench::{OwnNode, histogram};
use crate::client::{Client, Target};

/// Number of placements on a page.
const TILES: usize = 30;
/// Number of offers in each placement.
const OFFERS: usize = 5;
/// Number of clients that measure the peak rate.
const CLIENTS: usize = 32;
/// Timeout of one request of the overload benchmark.
const PATIENCE: Duration = Duration::from_millis(500);
/// Maximum time that a call waits for a free connection before it is dropped and counted as unsent.
const SLIP: Duration = Duration::from_millis(20);
/// The overload scenarios, each as a multiple of the peak rate and a number of connections. A connection pauses after a
/// rejected call, so more connections mean that more calls are made and rejected.
const OVERLOADS: [(u64, usize); 3] = [(2, 256), (10, 256), (10, 800)];
/// Number of rounds for each overload.
const ROUNDS: usize = 5;
/// The load that tests recovery after an overload, in percent of the peak rate.
const AFTERWARDS: u64 = 70;
/// Maximum time after an overload until the recovery load must be fully answered.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// The results of the calls of one run.
struct Outcome {
    seconds: f64,
    good: u64,
    refused: u64,
    /// Number of calls that timed out or failed.
    late: u64,
    /// Number of calls that were dropped for lack of a free connection.
    unsent: u64,
    /// Latency of the calls that succeeded in time, in microseconds.
    latency_us: Histogram<u64>,
}

impl Outcome {
    fn goodput(&self) -> f64 {
        self.good as f64 / self.seconds
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |quantile| self.latency_us.value_at_quantile(quantile) as f64 / 1e3;
        let rate = |count: u64| count as f64 / self.seconds;
        let wanted = rate(self.good + self.refused + self.late + self.unsent);
        let good = rate(self.good);
        let refused = rate(self.refused);
        let late = rate(self.late);
        let unsent = rate(self.unsent);
        write!(
            f,
            "{wanted:>9.0} {good:>9.0} {refused:>9.0} {late:>9.0} {unsent:>9.0} {:>8.1} {:>8.1}",
            at(0.5),
            at(0.99)
        )
    }
}

/// Starts a node with `offers` offers, and runs the benchmark on it.
///
/// # Errors
/// When the node does not start, or refuses the catalog.
pub(super) async fn run(offers: usize, seconds: u64) -> anyhow::Result<()> {
    let node = OwnNode::start(offers).await?;
    let body = page(&Client::new(node.target.clone())?).await?;
    pin_to_cores(&node)?;
    let target = &node.target;
    drive(target, &body, CLIENTS, 1, |_, _| Instant::now()).await?;

    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "{offers} offers, {TILES} placements of {OFFERS} a call, answers count within {PATIENCE:?}, {seconds} s each"
    )?;
    let head = ["good/s", "refused/s", "late/s", "unsent/s"].map(|name| format!("{name:>9}")).join(" ");
    writeln!(out, "{:28} {:>9} {head} {:>8} {:>8}", "load", "wanted/s", "p50 ms", "p99 ms")?;

    for (times, connections) in OVERLOADS {
        let mut before = drive(target, &body, CLIENTS, seconds, |_, _| Instant::now()).await?;
        writeln!(out, "{:28} {before}", "peak")?;
        let mut shares = Vec::new();
        let mut recoveries = Vec::new();
        for _ in 0..ROUNDS {
            let peak = before.goodput();
            let over =
                drive(target, &body, connections, seconds, on_schedule(((peak * times as f64) as u64).max(1))).await?;
            writeln!(out, "{:28} {over}", format!("{times} × the peak, {connections} conn."))?;

            recoveries.push(recovery(target, &body, (peak * AFTERWARDS as f64 / 100.0) as u64).await?);
            before = drive(target, &body, CLIENTS, seconds, |_, _| Instant::now()).await?;
            writeln!(out, "{:28} {before}", "peak")?;
            shares.push(200.0 * over.goodput() / (peak + before.goodput()));
        }

        shares.sort_by(f64::total_cmp);
        let lowest = shares[0];
        let median = shares[ROUNDS / 2];
        let highest = shares[ROUNDS - 1];
        writeln!(out, "    goodput = {median:.0} % of the peak ({lowest:.0} to {highest:.0} %)")?;
        match recoveries.into_iter().collect::<Option<Vec<_>>>().and_then(|all| all.into_iter().max()) {
            Some(longest) => {
                writeln!(out, "    {AFTERWARDS} % of the peak is answered again after {longest:.1?} at most")?
            }
            None => writeln!(out, "    {AFTERWARDS} % of the peak is not answered again within {RECOVERY_MAX:?}")?,
        }
    }

    out.flush()?;
    node.process.kill().await
}

/// Pins the node to the first processor, and the client to the other processors.
fn pin_to_cores(node: &OwnNode) -> anyhow::Result<()> {
    let threads = |process: u32| std::fs::read_dir(format!("/proc/{process}/task"));
    let [mut first, mut others] = [CpuSet::new(), sched_getaffinity(None)?];
    first.set(0);
    others.unset(0);
    ensure!(others.count() > 0, "`proffer bench overload` needs a machine with at least 2 cores");
    for (process, processors) in [(node.process.pid(), first), (std::process::id(), others)] {
        for thread in threads(process)? {
            let id = thread?.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
            sched_setaffinity(id, &processors)?;
        }
    }
    Ok(())
}

/// Creates the activities of a page, and returns the body template that requests it.
async fn page(client: &Client) -> anyhow::Result<String> {
    let keys: Vec<String> = (0..TILES).map(|number| format!("tile-{number}")).collect();
    let activity = |key: &String| json!({"name": key, "key": key, "collectionId": "everything", "placementId": "tile", "fallbackOfferId": "fallback"});
    let authored = json!({
        "placements": [{"name": "tile", "channelId": "web"}],
        "collections": [{"name": "everything"}],
        "offers": [{"name": "fallback", "kind": "fallback", "status": "active"}],
        "creatives": [{
            "name": "fallback", "offerId": "fallback", "channelId": "web", "placementId": "tile", "status": "active", "content": "-",
        }],
        "activities": keys.iter().map(activity).collect::<Vec<Value>>(),
    });
    client.post("/import?wait=all", &authored).await?;

    let asked: Vec<Value> = keys.iter().map(|key| json!({"activity": key, "limit": OFFERS})).collect();
    let body = json!({"customerId": "member-{n}", "activities": asked}).to_string();
    client.post("/decisions", &serde_json::from_str(&body.replace("{n}", "0"))?).await?;
    Ok(body)
}

/// Returns a schedule that spaces calls evenly, at the given number per second.
fn on_schedule(rate: u64) -> impl Fn(u64, Instant) -> Instant + Clone + Send + 'static {
    move |number, started| started + Duration::from_nanos(number * 1_000_000_000 / rate)
}

/// Sends calls over `connections` connections for `seconds`. `start` returns the due time of a call, given its number
/// and the start of the run. Latency counts from the due time.
async fn drive(
    target: &Target,
    body: &str,
    connections: usize,
    seconds: u64,
    start: impl Fn(u64, Instant) -> Instant + Clone + Send + 'static,
) -> anyhow::Result<Outcome> {
    let mut open = Vec::with_capacity(connections);
    for _ in 0..connections {
        open.push(Connection::open(target).await?);
    }

    let numbers = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    let until = started + Duration::from_secs(seconds);
    let mut tasks = JoinSet::new();
    for mut connection in open {
        let numbers = Arc::clone(&numbers);
        let start = start.clone();
        let target = target.clone();
        let body = body.to_owned();
        tasks.spawn(async move {
            let mut seen = Outcome { seconds: 0.0, good: 0, refused: 0, late: 0, unsent: 0, latency_us: histogram() };
            loop {
                let number = numbers.fetch_add(1, Ordering::Relaxed);
                let due = start(number, started);
                if due >= until {
                    return anyhow::Ok(seen);
                }

                sleep_until(due).await;
                if due.elapsed() > SLIP {
                    seen.unsent += 1;
                    continue;
                }

                let call = body.replace("{n}", &(number % 1_000).to_string()).into_bytes();
                match timeout(PATIENCE, connection.send(&target, Method::POST, "/decisions", call)).await {
                    Ok(Ok(answer)) if answer.status() == StatusCode::OK => {
                        seen.good += 1;
                        seen.latency_us.saturating_record(due.elapsed().as_micros() as u64);
                    }
                    Ok(Ok(_)) => seen.refused += 1,
                    _ => {
                        seen.late += 1;
                        connection = Connection::open(&target).await?;
                    }
                }
            }
        });
    }

    let mut all = Outcome { seconds: seconds as f64, good: 0, refused: 0, late: 0, unsent: 0, latency_us: histogram() };
    while let Some(seen) = tasks.join_next().await {
        let seen = seen??;
        all.good += seen.good;
        all.refused += seen.refused;
        all.late += seen.late;
        all.unsent += seen.unsent;
        all.latency_us.add(seen.latency_us)?;
    }
    Ok(all)
}

/// Measures the time from the end of an overload until the node again answers 99 % of `rate` calls per second.
/// Returns `None` after [`RECOVERY_MAX`].
async fn recovery(target: &Target, body: &str, rate: u64) -> anyhow::Result<Option<Duration>> {
    let ended = Instant::now();
    while ended.elapsed() < RECOVERY_MAX {
        let step = drive(target, body, CLIENTS * 2, 1, on_schedule(rate.max(1))).await?;
        if step.good * 100 >= (step.good + step.refused + step.late + step.unsent) * 99 {
            // The second that was good is not part of it.
            return Ok(Some(ended.elapsed().saturating_sub(Duration::from_secs(1))));
        }
    }
    Ok(None)
}
