//! `proffer bench`: full and half load on a node, beside the ceiling of this machine's HTTP stack.
//!
//! Full load: every client asks again as soon as it is answered; latencies are corrected for the requests that a stalled client
//! would have sent meanwhile. Half load: requests start on a fixed schedule, whether or not earlier ones are back, and latency
//! counts from the scheduled start. In both a stall shows in every request it delayed (no coordinated omission). The ceiling
//! is an axum handler in a process of its own that parses the same request and serializes an answer of the same size; both
//! are asked by the same bare HTTP/1.1 connections, one per client and node.

mod client;
mod costs;
#[cfg(any(test, feature = "dev-benches"))]
mod dev;

use std::fmt;
use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use axum::Router;
use axum::routing::post;
use clap::builder::RangedU64ValueParser;
use hdrhistogram::Histogram;
use hyper::Method;
use proffer_api::admission::connections::Connections;
use proffer_launcher::{Process, single_node};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cli::bench::client::{Asking, Caller, Nodes};
use crate::cli::bench::costs::Scrape;
use crate::cli::config::without_variables;
use crate::cli::serve::stop_signal;
use crate::client::{Client, Target};
use crate::demo::generated;
use crate::limits::{
    BENCH_CLIENTS_MAX, BENCH_OFFERS_MAX, BENCH_RATE_MAX, BENCH_SECONDS_MAX, CLUSTER_READY_MAX, CONNECTIONS_MAX,
};
use crate::listen::{self, Server};

/// Arguments of `proffer bench`.
#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArgs {
    #[cfg(any(test, feature = "dev-benches"))]
    #[command(subcommand)]
    dev: Option<dev::Bench>,
    /// Start an in-memory node with this many offers, and benchmark it instead of the node at --url.
    #[arg(long, value_name = "NUMBER", value_parser = up_to::<usize>(BENCH_OFFERS_MAX))]
    offers: Option<usize>,
    /// Requests per second at half load. Default: half of the rate that the node reached at full load.
    #[arg(long, value_parser = up_to::<u64>(BENCH_RATE_MAX))]
    rate: Option<u64>,
    /// Duration of each run in seconds.
    #[arg(long, default_value_t = 5, value_parser = up_to::<u64>(BENCH_SECONDS_MAX))]
    seconds: u64,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 16, value_parser = up_to::<usize>(BENCH_CLIENTS_MAX))]
    clients: usize,
    /// Request body template. An `n` in braces is replaced by a number below `--customers`.
    #[arg(long, default_value = r#"{"customerId":"member-{n}","channel":"web","limit":5}"#)]
    body: String,
    /// Number of distinct customers.
    #[arg(long, default_value_t = 1_000, value_parser = RangedU64ValueParser::<u64>::new().range(1..))]
    customers: u64,
    /// Request path under /api/v1.
    #[arg(long, default_value = "/recommend")]
    path: String,
    /// Base URL of another node of the cluster at --url; repeat it for each. Calls go to the customer's leader, and costs count all these nodes.
    #[arg(long = "node", value_name = "URL", conflicts_with = "offers")]
    nodes: Vec<String>,
    #[command(flatten)]
    target: Target,
}

/// The throughput, error count and latencies of one benchmark run.
struct Measured {
    rate: f64,
    errors: u64,
    latency_us: Histogram<u64>,
}

/// Returns a parser for whole numbers from 1 to `max`.
fn up_to<T: TryFrom<u64>>(max: u64) -> RangedU64ValueParser<T> {
    RangedU64ValueParser::new().range(1..=max)
}

/// Highest latency that the histogram records, in microseconds.
const LATENCY_US_MAX: u64 = 60_000_000;

fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(LATENCY_US_MAX, 3).expect("bounds are valid")
}

impl Measured {
    /// Corrects for coordinated omission: adds the requests that stalled clients would have sent at their usual pace.
    fn corrected(self, clients: usize) -> Measured {
        let pace_us = clients as f64 * 1e6 / self.rate.max(1.0);
        Measured { latency_us: self.latency_us.clone_correct(pace_us.max(1.0) as u64), ..self }
    }
}

/// Runs `proffer bench`: measures the node and a minimal HTTP server (the ceiling) at full load, then at half load.
///
/// # Errors
/// When the node cannot be reached or refuses the body.
pub async fn run(args: BenchArgs) -> anyhow::Result<()> {
    tokio::select! {
        biased;
        // The processes that it has started end with it.
        stopped = stop_signal() => stopped.and_then(|()| bail!("the benchmark was interrupted by a signal")),
        measured = measure(args) => measured,
    }
}

async fn measure(args: BenchArgs) -> anyhow::Result<()> {
    #[cfg(any(test, feature = "dev-benches"))]
    if let Some(bench) = args.dev {
        return bench.run().await;
    }
    let sample = serde_json::from_slice(&body(&args, 0))
        .context("--body must be valid JSON after {n} is replaced with a number")?;

    let own = match args.offers {
        Some(offers) => Some(OwnNode::start(offers).await?),
        None => None,
    };
    let target = own.as_ref().map_or(args.target.clone(), |own| own.target.clone());
    let client = Client::new(target)?;
    let args = BenchArgs { target: client.target().clone(), ..args };

    let sample = client.post(&args.path, &sample).await?;
    let answer = serde_json::to_string(&sample)?;

    let mut ceiling_process = tokio::process::Command::new(std::env::current_exe()?)
        .args(["ceiling", &answer])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let stdout =
        ceiling_process.stdout.take().context("the baseline server's output was not captured; report this bug")?;
    let ceiling_url = BufReader::new(stdout)
        .lines()
        .next_line()
        .await?
        .context("the benchmark's baseline server exited during startup; see its error above")?;

    let at = |url: &String| Target { url: url.clone(), ..args.target.clone() };
    let ceiling = Nodes::new(vec![at(&ceiling_url)], args.customers);
    let nodes = Nodes::new([&args.target.url].into_iter().chain(&args.nodes).map(at).collect(), args.customers);

    closed_loop(&ceiling, &args, 1).await?;
    closed_loop(&nodes, &args, 1).await?;
    let full_ceiling = closed_loop(&ceiling, &args, args.seconds).await?;
    let before = Scrape::of(&nodes.targets).await;
    let full_node = closed_loop(&nodes, &args, args.seconds).await?;
    let costs = Scrape::of(&nodes.targets).await.costs_since(&before, full_node.latency_us.len());

    let rate = args.rate.unwrap_or((full_node.rate / 2.0) as u64).max(1);
    let half_ceiling = open_loop(&ceiling, &args, rate).await?;
    let half_node = open_loop(&nodes, &args, rate).await?;
    ceiling_process.kill().await?;

    let runs = Runs {
        full: [full_ceiling.corrected(args.clients), full_node.corrected(args.clients)],
        half: [half_ceiling, half_node],
        rate,
    };
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "{} clients, {} s each, body of {} B, answer of {} B, latencies in µs",
        args.clients,
        args.seconds,
        args.body.len(),
        answer.len()
    )?;
    writeln!(out, "{runs}full load: {costs}")?;

    if let Some(own) = own {
        own.process.kill().await?;
    }
    Ok(())
}

/// The results of all runs. Each pair holds the result of the baseline server (the ceiling), then the node's result.
struct Runs {
    full: [Measured; 2],
    half: [Measured; 2],
    /// Target rate at half load, in requests per second.
    rate: u64,
}

impl fmt::Display for Runs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [full_ceiling, full_node] = &self.full;
        let [half_ceiling, half_node] = &self.half;
        let half = format!("half load, {}/s", self.rate);
        writeln!(
            f,
            "{:34} {:>10} {:>8} {:>8} {:>8} {:>8} {:>8}",
            "run", "req/s", "p50", "p99", "p99.9", "max", "errors"
        )?;

        for (load, who, run) in [
            ("full load", "ceiling", full_ceiling),
            ("full load", "node", full_node),
            (&half, "ceiling", half_ceiling),
            (&half, "node", half_node),
        ] {
            let at = |quantile| run.latency_us.value_at_quantile(quantile);
            writeln!(
                f,
                "{:34} {:>10.0} {:>8} {:>8} {:>8} {:>8} {:>8}",
                format!("{load}: {who}"),
                run.rate,
                at(0.5),
                at(0.99),
                at(0.999),
                run.latency_us.max(),
                run.errors
            )?;
        }

        let times = |quantile| {
            let of = |run: &Measured| run.latency_us.value_at_quantile(quantile).max(1) as f64;
            of(half_node) / of(half_ceiling)
        };
        writeln!(f, "full load: node / ceiling = {:.0} % of the requests", 100.0 * full_node.rate / full_ceiling.rate)?;
        writeln!(f, "half load: node / ceiling = {:.2} × p50, {:.2} × p99", times(0.5), times(0.99))
    }
}

/// A node in a process of its own, with a generated catalog.
struct OwnNode {
    process: Process,
    target: Target,
}

impl OwnNode {
    async fn start(offers: usize) -> anyhow::Result<Self> {
        let mut command = single_node(std::env::current_exe()?, None);
        without_variables(&mut command);
        let process = Process::spawn(command, None)?;
        let target = Target::dev(process.listening(CLUSTER_READY_MAX).await?);
        generated::load(&Client::new(target.clone())?, offers).await?;
        Ok(OwnNode { process, target })
    }
}

/// Runs the baseline HTTP server, which returns `answer` to every request, until killed. Prints the server's URL.
///
/// # Errors
/// When no port is free, or `answer` is not JSON.
pub async fn serve_ceiling(answer: &str) -> anyhow::Result<()> {
    let answer: Arc<Value> = Arc::new(serde_json::from_str(answer)?);
    let handler = move |axum::Json(request): axum::Json<Value>| {
        let answer = Arc::clone(&answer);
        async move {
            // The parsed request must not be optimized away.
            std::hint::black_box(&request);
            let bytes = serde_json::to_vec(&*answer).expect("a JSON value serializes");
            ([("content-type", "application/json")], bytes)
        }
    };

    let router = Router::new().route("/api/v1/{*path}", post(handler));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    writeln!(std::io::stdout(), "http://{}", listener.local_addr()?)?;
    // Accepted as the node's are, so that only what answers differs.
    let Server { drain: _never, ended } =
        listen::serve(listener, None, Arc::new(Connections::new(CONNECTIONS_MAX)), router);
    Ok(ended.await?)
}

fn body(args: &BenchArgs, number: u64) -> Vec<u8> {
    args.body.replace("{n}", &(number % args.customers.max(1)).to_string()).into_bytes()
}

/// Measures the highest rate: each client sends its next request as soon as it has an answer.
async fn closed_loop(nodes: &Arc<Nodes>, args: &BenchArgs, seconds: u64) -> anyhow::Result<Measured> {
    let numbers = Arc::new(AtomicU64::new(0));
    run_workers(nodes, args, args.clients, move |begin| {
        let number = numbers.fetch_add(1, Ordering::Relaxed);
        (begin.elapsed() < Duration::from_secs(seconds)).then(|| (number, Instant::now()))
    })
    .await
}

/// Measures latency at a fixed rate. Latency counts from the scheduled start of each request.
async fn open_loop(nodes: &Arc<Nodes>, args: &BenchArgs, rate: u64) -> anyhow::Result<Measured> {
    let total = rate * args.seconds;
    let next = Arc::new(AtomicU64::new(0));
    // More workers than clients, so that the schedule is kept while some wait.
    run_workers(nodes, args, args.clients * 4, move |begin| {
        let number = next.fetch_add(1, Ordering::Relaxed);
        (number < total).then(|| (number, begin + Duration::from_nanos(number * 1_000_000_000 / rate)))
    })
    .await
}

/// Runs `workers` clients. `schedule` returns the number and start time of the next request, or `None` to stop.
async fn run_workers(
    nodes: &Arc<Nodes>,
    args: &BenchArgs,
    workers: usize,
    schedule: impl Fn(Instant) -> Option<(u64, Instant)> + Clone + Send + 'static,
) -> anyhow::Result<Measured> {
    let mut callers = Vec::with_capacity(workers);
    for _ in 0..workers {
        callers.push(Caller::open(nodes, Asking::Leader).await?);
    }

    let begin = Instant::now();
    let mut tasks = JoinSet::new();
    for mut caller in callers {
        let args = args.clone();
        let schedule = schedule.clone();
        tasks.spawn(async move {
            let mut latency = histogram();
            let mut errors = 0;
            while let Some((number, start)) = schedule(begin) {
                // A timer rounds up to the next millisecond, which would hold a client at full load to 1,000 calls a second.
                if start > Instant::now() {
                    tokio::time::sleep_until(start).await;
                }

                let answer =
                    caller.send(number % args.customers, Method::POST, &args.path, body(&args, number)).await?;
                errors += u64::from(answer.is_none());
                latency.saturating_record(start.elapsed().as_micros() as u64);
            }
            anyhow::Ok((latency, errors))
        });
    }

    collect(tasks, begin).await
}

/// Waits for the clients of a run, and adds up their latencies and numbers of errors.
async fn collect(
    mut clients: JoinSet<anyhow::Result<(Histogram<u64>, u64)>>,
    begin: Instant,
) -> anyhow::Result<Measured> {
    let mut latency_us = histogram();
    let mut errors = 0;
    while let Some(client) = clients.join_next().await {
        let (latency, failed) = client??;
        latency_us.add(latency).context("cannot merge the clients' latency histograms; report this bug")?;
        errors += failed;
    }
    Ok(Measured { rate: latency_us.len() as f64 / begin.elapsed().as_secs_f64(), errors, latency_us })
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::json;

    use super::*;

    #[test]
    fn rates_and_counts_that_mean_nothing_are_refused_by_name() {
        use clap::CommandFactory;
        for (option, value) in [
            ("--rate", "0"),
            ("--rate", "18446744073709551615"),
            ("--rate", "-5"),
            ("--seconds", "0"),
            ("--seconds", "100000"),
            ("--clients", "0"),
            ("--customers", "0"),
            ("--offers", "0"),
        ] {
            let given = format!("{option}={value}");
            let refused = crate::cli::Cli::command().try_get_matches_from(["proffer", "bench", &given]);
            let output = refused.expect_err(&given).to_string();
            assert!(output.contains(option) && output.contains(value), "{output}");
        }
    }

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    #[test]
    fn the_template_numbers_customers_within_bounds() {
        let args = Line::parse_from(["bench", "--body", r#"{"customerId":"c{n}"}"#, "--customers", "10"]).args;
        assert_eq!(body(&args, 23), br#"{"customerId":"c3"}"#);
        assert_eq!(serde_json::from_slice::<Value>(&body(&args, 5)).unwrap(), json!({"customerId": "c5"}));
    }

    fn measured(rate: f64, latencies_us: &[u64]) -> Measured {
        let mut latency_us = histogram();
        for latency in latencies_us {
            latency_us.saturating_record(*latency);
        }
        Measured { rate, errors: 0, latency_us }
    }

    #[test]
    fn latencies_are_kept_to_three_digits_and_no_stall_is_cut_off() {
        let run = measured(1.0, &[1, 1_500, 5_000_000, 2 * LATENCY_US_MAX]);
        let recorded: Vec<u64> = run.latency_us.iter_recorded().map(|at| at.value_iterated_to()).collect();
        let near = |value: u64, wanted: u64| value.abs_diff(wanted) * 500 <= wanted;
        assert!(near(recorded[1], 1_500) && near(recorded[2], 5_000_000), "{recorded:?}");
        assert!(recorded[0] == 1 && recorded[3] >= LATENCY_US_MAX, "{recorded:?}");
    }

    #[test]
    fn a_stall_of_a_closed_loop_counts_for_every_request_it_held_up() {
        // Two clients at 1,000 requests a second: one each 2 ms.
        let run = measured(1_000.0, &[[1_000; 99].as_slice(), &[200_000]].concat()).corrected(2);
        assert_eq!(run.latency_us.len(), 99 + 100);
        assert!(run.latency_us.value_at_quantile(0.9) > 100_000);
    }

    #[test]
    fn the_table_has_both_loads_and_their_ratios() {
        let runs = Runs {
            full: [measured(4_000.0, &[100]), measured(1_000.0, &[400])],
            half: [measured(500.0, &[100]), measured(500.0, &[150])],
            rate: 500,
        };
        let table = runs.to_string();
        assert!(table.contains("full load: node / ceiling = 25 % of the requests"), "{table}");
        assert!(table.contains("half load: node / ceiling = 1.50 × p50, 1.50 × p99"), "{table}");
        assert_eq!(table.lines().count(), 7);
    }
}
