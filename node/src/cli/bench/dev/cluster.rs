//! `proffer bench cluster`: three real nodes on loopback with synced logs, and clients that call all of them.
//!
//! The baseline is the smallest write on the same path: a profile with one attribute, through HTTP, perhaps another
//! node, and the shard's log on two disks. Decisions that reserve units are reported as a share of that rate. The
//! output also shows the sync latency of this machine's disk.

use std::fmt;
use std::fs::OpenOptions;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use hdrhistogram::Histogram;
use hyper::Method;
use proffer_api::answers::RecommendAnswer;
use proffer_api::answers::cluster::Location;
use proffer_launcher::Entrance;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cli::bench::client::{Asking, Caller, Nodes};
use crate::cli::bench::costs::Scrape;
use crate::cli::bench::{Measured, collect, histogram};
use crate::cli::demo_cluster::Directory;
use crate::client::{Client, typed};
use crate::demo::{generated, propositions};
use crate::limits::CLUSTER_READY_MAX;
use crate::processes::{NodeProcess, addresses, start_all, stop_all, wait_whole};

const NODES: u16 = 3;
const CUSTOMERS: u64 = 20_000;
/// Number of customers whose profiles are read. Even a slow machine has written this many before the reads begin.
const READ: u64 = 500;
const CATALOG_WRITES: usize = 100;
/// Size of the global cap whose last units the clients compete for.
const POOL: u64 = 100;
/// Number of leaders that are killed, one at a time.
const FAILOVERS: usize = 9;
/// Interval between retries of a write while its shard fails over.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// Maximum time for the clients to use up the global cap. No reservation expires within this time.
const RACE_MAX: Duration = Duration::from_secs(60);
const SYNCS: usize = 200;

/// The operation that a client repeats on its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Writes a profile with one attribute.
    Put,
    /// Reads a profile, which does not involve the log.
    Get,
    /// A recommend that reserves a unit.
    Take,
    /// A recommend that reserves a unit, and the impression that confirms it.
    TakeAndRespond,
}

/// The nodes under test and the number of concurrent clients, for all runs.
struct Load {
    nodes: Arc<Nodes>,
    clients: usize,
}

/// One row of the results table.
struct Row {
    label: &'static str,
    run: Measured,
    /// Additional lines that are printed below the row.
    notes: Vec<String>,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |quantile| self.run.latency_us.value_at_quantile(quantile) as f64 / 1e3;
        let p50 = at(0.5);
        let p99 = at(0.99);
        let worst = self.run.latency_us.max() as f64 / 1e3;
        write!(
            f,
            "{:52} {:>9.0} {p50:>8.2} {p99:>8.2} {worst:>8.1} {:>7}",
            self.label, self.run.rate, self.run.errors
        )?;
        self.notes.iter().try_for_each(|note| write!(f, "\n    {note}"))
    }
}

/// Runs `proffer bench cluster`.
///
/// # Errors
/// When a node does not start, or refuses a request.
pub(super) async fn run(offers: usize, shards: u16, clients: usize, seconds: u64) -> anyhow::Result<()> {
    let directory = Directory::new()?;
    let synced = syncs(directory.path())?;

    let mut nodes = Vec::new();
    let addresses = addresses(0, NODES).await?;
    start_all(&mut nodes, &addresses, shards, directory.path()).await?;
    let targets = nodes.iter().map(|node| node.client.target().clone()).collect();
    let load = Load { nodes: Nodes::new(targets, CUSTOMERS), clients };
    let client = nodes.first().context("the benchmark's cluster has no nodes; report this bug")?.client.clone();
    wait_whole(&client, usize::from(NODES), CLUSTER_READY_MAX).await?;

    generated::load(&client, offers).await?;
    let caps = json!([{"scope": "profile", "limit": 1_000, "reservationSeconds": 3_600}]);
    client.post("/channels", &json!({"name": "taking"})).await?;
    let body = json!({"name": "taken", "status": "active", "priority": 100, "businessValue": 100, "caps": caps});
    let taken = client.post("/offers?wait=all", &body).await?;

    let mut out = std::io::stdout().lock();
    let sync = |quantile| synced.value_at_quantile(quantile) as f64 / 1e3;
    writeln!(
        out,
        "{NODES} nodes, {shards} shards, {clients} clients, {offers} offers, {seconds} s each; fdatasync of 4 KiB here: p50 {:.2} ms, p99 {:.2} ms",
        sync(0.5),
        sync(0.99)
    )?;
    writeln!(out, "{:52} {:>9} {:>8} {:>8} {:>8} {:>7}", "run", "per s", "p50 ms", "p99 ms", "max ms", "errors")?;

    drive(&load, Operation::Put, Asking::AnyNode, 1).await?;
    let put = drive(&load, Operation::Put, Asking::AnyNode, seconds).await?;
    writeln!(out, "{put}\n{}", drive(&load, Operation::Get, Asking::AnyNode, seconds).await?)?;
    for operation in [Operation::Take, Operation::TakeAndRespond] {
        for asking in [Asking::AnyNode, Asking::Leader] {
            let row = drive(&load, operation, asking, seconds).await?;
            writeln!(out, "{row}\n    = {:.0} % of the smallest write", 100.0 * row.run.rate / put.run.rate)?;
        }
    }

    let id = taken["id"].as_str().context("the node returned an offer without an id; report this bug")?;
    writeln!(out, "{}", catalog_writes(&client, id).await?)?;
    client.put(&format!("/offers/{id}"), &json!({"name": "taken", "status": "archived"})).await?;
    writeln!(out, "{}", last_units(&client, &load).await?)?;
    writeln!(out, "{}", failovers(&mut nodes, &addresses, directory.path()).await?)?;

    out.flush()?;
    stop_all(nodes).await
}

/// Measures how long the disk under `directory` takes to make 4 KiB durable.
fn syncs(directory: &Path) -> anyhow::Result<Histogram<u64>> {
    let mut file = OpenOptions::new().create(true).append(true).open(directory.join("sync"))?;
    let mut latency = histogram();
    for _ in 0..SYNCS {
        file.write_all(&[7; 4_096])?;
        let started = Instant::now();
        file.sync_data()?;
        latency.saturating_record(started.elapsed().as_micros() as u64);
    }
    Ok(latency)
}

/// Runs one operation on all clients for `seconds`, and returns the measurements.
async fn drive(load: &Load, operation: Operation, asking: Asking, seconds: u64) -> anyhow::Result<Row> {
    let numbers = Arc::new(AtomicU64::new(0));
    let at_leader = Arc::new(AtomicU64::new(0));
    let before = Scrape::of(&load.nodes.targets).await;
    let until = Instant::now() + Duration::from_secs(seconds);
    let started = Instant::now();

    let mut tasks = JoinSet::new();
    for _ in 0..load.clients {
        let numbers = Arc::clone(&numbers);
        let at_leader = Arc::clone(&at_leader);
        let mut caller = Caller::open(&load.nodes, asking).await?;
        tasks.spawn(async move {
            let mut latency = histogram();
            let mut errors = 0_u64;
            while Instant::now() < until {
                let number = numbers.fetch_add(1, Ordering::Relaxed);
                let started = Instant::now();
                errors += u64::from(!perform(&mut caller, operation, number).await?);
                latency.saturating_record(started.elapsed().as_micros() as u64);
            }

            at_leader.fetch_add(caller.at_leader, Ordering::Relaxed);
            anyhow::Ok((latency, errors))
        });
    }

    let run = collect(tasks, started).await?;
    let label = match (operation, asking) {
        (Operation::Put, _) => "smallest write: a profile of one attribute",
        (Operation::Get, _) => "read of that profile, without the log",
        (Operation::Take, Asking::AnyNode) => "recommend that reserves",
        (Operation::TakeAndRespond, Asking::AnyNode) => "recommend that reserves + respond (pairs)",
        (Operation::Take | Operation::TakeAndRespond, Asking::Leader) => "the same, following Proffer-Leader",
    };

    let calls = run.latency_us.len() * if operation == Operation::TakeAndRespond { 2 } else { 1 };
    let notes = vec![
        Scrape::of(&load.nodes.targets).await.costs_since(&before, calls),
        format!("{} % of the calls were asked at their leader", 100 * at_leader.load(Ordering::Relaxed) / calls.max(1)),
    ];
    Ok(Row { label, run, notes })
}

fn customer_id(customer: u64) -> String {
    format!("taker-{customer}")
}

async fn perform(caller: &mut Caller, operation: Operation, number: u64) -> anyhow::Result<bool> {
    let customer = number % if operation == Operation::Get { READ } else { CUSTOMERS };
    let profile = || format!("/profiles/{}", customer_id(customer));
    if operation == Operation::Put {
        let body = json!({"attributes": {"age": number % 90}}).to_string().into_bytes();
        return Ok(caller.send(customer, Method::PUT, &profile(), body).await?.is_some());
    }

    if operation == Operation::Get {
        return Ok(caller.send(customer, Method::GET, &profile(), Vec::new()).await?.is_some());
    }

    let Some(answer) = take(caller, customer).await? else { return Ok(false) };
    let answer = typed(&answer)?;
    if operation == Operation::Take {
        return Ok(proposes(&answer, "taken"));
    }

    let body = json!({"customerId": customer_id(customer), "recommendationId": answer.recommendation_id, "rank": 1,
        "outcome": "impression", "idempotencyKey": format!("{:?}-{number}", caller.asking)});
    Ok(caller.send(customer, Method::POST, "/respond", body.to_string().into_bytes()).await?.is_some())
}

/// Requests a decision for one offer. Returns `None` if the node refuses.
async fn take(caller: &mut Caller, customer: u64) -> anyhow::Result<Option<Value>> {
    let body = json!({"customerId": customer_id(customer), "channel": "taking", "limit": 1}).to_string().into_bytes();
    let answer = caller.send(customer, Method::POST, "/recommend", body).await?;
    Ok(answer.map(|answer| serde_json::from_slice(&answer)).transpose()?)
}

/// Returns true if an answer proposes the offer of this name.
fn proposes(answer: &RecommendAnswer<'_>, offer: &str) -> bool {
    propositions(answer).first().is_some_and(|first| first.offer_name == offer)
}

/// Measures repeated updates of one offer. Each update waits until it is in force on every node.
async fn catalog_writes(client: &Client, offer: &str) -> anyhow::Result<Row> {
    let mut latency_us = histogram();
    let started = Instant::now();
    for number in 0..CATALOG_WRITES {
        let body = json!({"shortDesc": format!("changed {number} times")});
        let started = Instant::now();
        client.put(&format!("/offers/{offer}?wait=all"), &body).await.context("cannot update the benchmark's offer")?;
        latency_us.saturating_record(started.elapsed().as_micros() as u64);
    }
    let run = Measured { rate: CATALOG_WRITES as f64 / started.elapsed().as_secs_f64(), errors: 0, latency_us };
    Ok(Row { label: "catalog write in force on all nodes (one by one)", run, notes: Vec::new() })
}

/// Measures how long all clients take to use up one small global cap, across all shards.
async fn last_units(client: &Client, load: &Load) -> anyhow::Result<String> {
    let cap = json!({"scope": "global", "limit": POOL, "reservationSeconds": 2 * RACE_MAX.as_secs()});
    let body = json!({"name": "scarce", "status": "active", "priority": 100, "businessValue": 100, "caps": [cap]});
    let scarce = client.post("/offers?wait=all", &body).await?;

    let taken = Arc::new(AtomicU64::new(0));
    let asked = Arc::new(AtomicU64::new(0));
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for _ in 0..load.clients {
        let taken = Arc::clone(&taken);
        let asked = Arc::clone(&asked);
        let mut caller = Caller::open(&load.nodes, Asking::AnyNode).await?;
        tasks.spawn(async move {
            while taken.load(Ordering::Relaxed) < POOL && started.elapsed() < RACE_MAX {
                let answer = take(&mut caller, CUSTOMERS + asked.fetch_add(1, Ordering::Relaxed)).await?;
                // Offers that are not scarce take its place where it is not to be had.
                let is_scarce =
                    answer.as_ref().map(typed).transpose()?.is_some_and(|answer| proposes(&answer, "scarce"));
                taken.fetch_add(u64::from(is_scarce), Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
    }

    while let Some(task) = tasks.join_next().await {
        task??;
    }
    let took = started.elapsed();

    let id = scarce["id"].as_str().context("the node returned an offer without an id; report this bug")?;
    let budget = client.get(&format!("/offers/{id}/budget")).await?;
    let ended = client.put(&format!("/offers/{id}"), &json!({"name": "scarce", "status": "archived"})).await?;
    // A revision is the place of its entry in the log of the meta group: between two of them lie the ledger's.
    let revision = |offer: &Value| {
        offer["revision"].as_u64().context("the node returned an offer without a revision; report this bug")
    };
    let commits = revision(&ended)? - revision(&scarce)? - 1;

    let taken = taken.load(Ordering::Relaxed);
    let asked = asked.load(Ordering::Relaxed);
    ensure!(
        taken == POOL,
        "the clients reserved {taken} units in {} s instead of the budget's {POOL}; \
         report this bug with the budget's state: {budget}",
        took.as_secs()
    );
    Ok(format!(
        "last units: {taken} of {POOL} taken in {:.2} s, by {asked} requests; {:.1} meta commits a unit",
        took.as_secs_f64(),
        commits as f64 / taken.max(1) as f64
    ))
}

/// Repeatedly kills the leader of a customer's shard, and measures the time until another node serves the customer.
async fn failovers(
    nodes: &mut Vec<NodeProcess>,
    addresses: &[[SocketAddr; 2]],
    directory: &Path,
) -> anyhow::Result<String> {
    let mut latency_us = histogram();
    for round in 0..FAILOVERS {
        let customer = customer_id(round as u64);
        let client = nodes.first().context("the benchmark's cluster has no nodes; report this bug")?.client.clone();
        let path = format!("/cluster/locate?customerId={customer}");
        let location = client.call(Method::GET, &path, &Value::Null).await?;
        let Location { http_address, .. } = typed(&location)?;
        let leads = |pair: &[SocketAddr; 2]| http_address == Some(pair[0].to_string());
        let leader = addresses
            .iter()
            .position(leads)
            .context("the customer's shard has no leader to kill; run the benchmark again")?;
        let other = nodes[(leader + 1) % nodes.len()].client.clone();

        let started = Instant::now();
        nodes.remove(leader).process.kill().await?;
        let write = json!({"attributes": {"age": round}});
        while let Err(error) = other.put(&format!("/profiles/{customer}"), &write).await {
            ensure!(
                started.elapsed() < CLUSTER_READY_MAX,
                "no node took over {customer} within {CLUSTER_READY_MAX:?} after the leader was killed; \
                 run the benchmark again on an idle machine: {error:#}"
            );
            sleep(RETRY_PAUSE).await;
        }
        latency_us.saturating_record(started.elapsed().as_micros() as u64);

        let [_, peer] = addresses[(leader + 1) % addresses.len()];
        let number = u16::try_from(leader + 1)?;
        nodes.insert(
            leader,
            NodeProcess::start(number, addresses[leader], &Entrance::Joins(peer.to_string()), directory).await?,
        );
        wait_whole(&other, usize::from(NODES), CLUSTER_READY_MAX).await?;
    }

    let ms = |us: u64| us as f64 / 1e3;
    Ok(format!(
        "failover of a shard (SIGKILL of its leader): worst of {FAILOVERS} {:.0} ms, median {:.0} ms",
        ms(latency_us.max()),
        ms(latency_us.value_at_quantile(0.5))
    ))
}
