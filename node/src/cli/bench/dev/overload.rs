//! `proffer bench overload`: what a node still does while far more is asked of it than it can.
//!
//! Each call is a page of thirty placements with five offers each, so that a tenfold load can be made here at all. The node has a processor to itself. First
//! clients ask again as soon as they are answered: that finds the peak. Then calls start on schedule, whether or not earlier ones are back, at
//! twice that rate; later at ten times the peak. What counts is what comes back in time: *goodput*. Customers who have seen more cost more, and
//! machines change their pace: the peak is found anew before and after each overload, and the middle one of several rounds is what is said.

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

/// Placements of a page.
const TILES: usize = 30;
/// Offers in each.
const OFFERS: usize = 5;
/// Clients that find the peak.
const CLIENTS: usize = 32;
/// After this nobody waits for an answer any more.
const PATIENCE: Duration = Duration::from_millis(500);
/// A call for which no connection was free for so long is not made: its client has given up.
const SLIP: Duration = Duration::from_millis(20);
/// The overloads, each as a multiple of the peak rate and a number of connections. A connection pauses after a rejected call, so more connections
/// mean that more calls are made and rejected.
const OVERLOADS: [(u64, usize); 3] = [(2, 256), (10, 256), (10, 800)];
/// Number of rounds for each overload.
const ROUNDS: usize = 5;
/// The load after an overload, in percent of the peak: as much as is served under good conditions.
const AFTERWARDS: u64 = 70;
/// Maximum time after an overload until that load must be fully answered again.
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// The results of the calls of one run.
struct Outcome {
    seconds: f64,
    good: u64,
    refused: u64,
    /// Unanswered in time, or not at all.
    late: u64,
    /// Never made.
    unsent: u64,
    /// Latency of the good calls, in microseconds.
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
        let (good, refused, late, unsent) = (rate(self.good), rate(self.refused), rate(self.late), rate(self.unsent));
        write!(
            f,
            "{wanted:>9.0} {good:>9.0} {refused:>9.0} {late:>9.0} {unsent:>9.0} {:>8.1} {:>8.1}",
            at(0.5),
            at(0.99)
        )
    }
}

/// Runs the command on a node of its own with so many offers.
///
/// # Errors
/// The node does not start, or refuses what it is given.
pub(super) async fn run(offers: usize, seconds: u64) -> anyhow::Result<()> {
    let node = OwnNode::start(offers).await?;
    let body = page(&Client::new(node.target.clone())?).await?;
    keep_apart(&node)?;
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
        let (mut shares, mut recoveries) = (Vec::new(), Vec::new());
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
        let (least, middle, most) = (shares[0], shares[ROUNDS / 2], shares[ROUNDS - 1]);
        writeln!(out, "    goodput = {middle:.0} % of the peak ({least:.0} to {most:.0} %)")?;
        match recoveries.into_iter().collect::<Option<Vec<_>>>().and_then(|all| all.into_iter().max()) {
            Some(longest) => {
                writeln!(out, "    {AFTERWARDS} % of the peak is answered again after {longest:.1?} at most")?
            }
            None => writeln!(out, "    {AFTERWARDS} % of the peak is not answered again within {RECOVERY_MAX:?}")?,
        }
    }
    out.flush()?;
    node.stop().await
}

/// Pins the node to the first processor, and the client to the other processors.
fn keep_apart(node: &OwnNode) -> anyhow::Result<()> {
    let threads = |process: u32| std::fs::read_dir(format!("/proc/{process}/task"));
    let [mut first, mut others] = [CpuSet::new(), sched_getaffinity(None)?];
    first.set(0);
    others.unset(0);
    ensure!(others.count() > 0, "this needs a second processor");
    for (process, processors) in [(node.process.pid(), first), (std::process::id(), others)] {
        for thread in threads(process)? {
            let id = thread?.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
            sched_setaffinity(id, &processors)?;
        }
    }
    Ok(())
}

/// Authors a page, and gives the call that asks for it.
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
    move |number, begun| begun + Duration::from_nanos(number * 1_000_000_000 / rate)
}

/// `connections` that each take the next call when they have their answer, for so many seconds. `start` says when a call is due, by its number and
/// the beginning: latency counts from there.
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
    let (numbers, begun) = (Arc::new(AtomicU64::new(0)), Instant::now());
    let until = begun + Duration::from_secs(seconds);
    let mut tasks = JoinSet::new();
    for mut connection in open {
        let (numbers, start, target, body) = (Arc::clone(&numbers), start.clone(), target.clone(), body.to_owned());
        tasks.spawn(async move {
            let mut seen = Outcome { seconds: 0.0, good: 0, refused: 0, late: 0, unsent: 0, latency_us: histogram() };
            loop {
                let number = numbers.fetch_add(1, Ordering::Relaxed);
                let due = start(number, begun);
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
                    Ok(Err(_)) | Err(_) => {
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

/// Measures the time from the end of an overload, which has just ended, until a sustainable load is fully answered again; `None` if it takes too
/// long.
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
