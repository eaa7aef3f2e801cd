//! Runs simulated clusters: one seed with its story, or many with what they covered, or one planted fault after the other.

mod batch;
mod chance;
mod output;

use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use proffer_cluster::types::fault_injection::{CAN_INJECT, InjectedFault, inject};
use proffer_tests::run::{Plan, Scenario, run};
use proffer_tests::sim::trace::{Keep, Trace};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::batch::Runs;

/// A run asks for memory all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A whole cluster in one process, under a seed: the same seed is the same run.
#[derive(Debug, Parser)]
struct Arguments {
    /// Runs one seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Runs many, each in a process of its own: A..B, without B.
    #[arg(long, value_parser = range)]
    seeds: Option<Range<u64>>,
    /// Simulated seconds in which things go wrong.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// The same in steps, of a millisecond each.
    #[arg(long, conflicts_with = "seconds")]
    steps: Option<u64>,
    /// Nodes at the beginning, in place of a drawn number.
    #[arg(long)]
    nodes: Option<usize>,
    /// Runs a flash sale in place of the usual clients: 10,000 carts compete for 1,000 units of a promotion code.
    #[arg(long)]
    sale: bool,
    /// Runs large change sets in place of the usual clients: imports, schedules, approvals and reverts.
    #[arg(long, conflicts_with = "sale")]
    change_sets: bool,
    /// File for the trace of one seed: leaders, network cuts, requests and responses. The trace goes to standard output if this is omitted or is -.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// The story tells of each piece that crossed the network, too.
    #[arg(long)]
    bytes: bool,
    /// Processes at a time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Looks for each planted fault until a seed finds it, in so many seeds at most. Takes a build with the feature `planted`.
    #[arg(long, num_args = 0..=1, default_missing_value = "500")]
    planted: Option<u64>,
    /// This fault only, or in the run of one seed.
    #[arg(long, value_parser = fault)]
    bug: Option<InjectedFault>,
    /// File that saves the result of each seed of a batch as it finishes. The same batch reads the results back when it is restarted.
    #[arg(long)]
    kept: Option<PathBuf>,
    /// Ends with the first violation.
    #[arg(long)]
    first: bool,
    /// One line of JSON in place of words.
    #[arg(long, hide = true)]
    json: bool,
}

const UNPLANTABLE: &str = "nothing can be planted in this build: it takes --features proffer-cluster/planted";

fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("it looks like 1..100")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| error.to_string());
    Ok(number(from)?..number(to)?)
}

fn fault(text: &str) -> Result<InjectedFault, String> {
    let known = InjectedFault::ALL.into_iter().find(|bug| format!("{bug:?}").eq_ignore_ascii_case(text));
    known.ok_or_else(|| format!("one of {:?}", InjectedFault::ALL))
}

fn main() -> anyhow::Result<ExitCode> {
    let arguments = Arguments::parse();
    let scenario = match (arguments.sale, arguments.change_sets) {
        (true, _) => Scenario::Sale,
        (false, true) => Scenario::ChangeSets,
        (false, false) => Scenario::Usual,
    };
    let runs = Runs {
        steps: arguments.steps.unwrap_or(arguments.seconds * 1_000),
        nodes: arguments.nodes,
        jobs: arguments.jobs,
        scenario,
    };
    if let Some(seeds) = arguments.planted {
        // Each run would end at once, and that looks as if it had found something.
        anyhow::ensure!(CAN_INJECT, UNPLANTABLE);
        return runs.find_faults(arguments.bug, seeds, arguments.kept);
    }
    if let Some(seeds) = arguments.seeds {
        return runs.many(seeds, arguments.kept);
    }
    let filter: Targets = std::env::var("RUST_LOG").as_deref().unwrap_or("off").parse()?;
    let output = tracing_subscriber::fmt::layer().without_time().with_writer(std::io::stderr);
    tracing_subscriber::registry().with(filter).with(output).init();
    if let Some(bug) = arguments.bug {
        anyhow::ensure!(CAN_INJECT, UNPLANTABLE);
        inject(bug);
    }
    let keep = match arguments.bytes {
        _ if arguments.json && arguments.trace.is_none() => Keep::Hash,
        false => Keep::Story,
        true => Keep::Bytes,
    };
    let trace = Trace::new(keep);
    let plan = Plan {
        seed: arguments.seed,
        faults_ms: runs.steps,
        nodes: arguments.nodes,
        scenario,
        ends_at_first: arguments.first,
    };
    let report = run(plan, trace.clone());
    let mut output = std::io::stdout().lock();
    // Who reads only the beginning has read enough.
    let mut say = |what: &str| drop(writeln!(output, "{what}"));
    match arguments.trace.filter(|path| path.as_os_str() != "-") {
        Some(path) => std::fs::write(&path, trace.lines().join("\n"))
            .with_context(|| format!("cannot write {}", path.display()))?,
        None => trace.lines().iter().for_each(|line| say(line)),
    }
    say(&if arguments.json { output::as_json(&report).to_string() } else { output::in_words(&report) });
    Ok(if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
