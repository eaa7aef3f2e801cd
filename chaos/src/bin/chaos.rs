//! `proffer-chaos`: faults against real processes. Ends with 1 if anything did not hold, with 2 if it could not be run.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Parser;
use proffer_chaos::endurance::{Verdict, soak, tenants};
use proffer_chaos::nemesis::Kind;
use proffer_chaos::run::{Settings, run};
use proffer_chaos::sale;
use tokio::signal::unix::{SignalKind, signal};

/// Starts a cluster of `proffer` processes with a proxy on every link, loads it, injects faults, heals it, and checks what its clients saw.
#[derive(Debug, Parser)]
#[command(name = "proffer-chaos", version)]
struct Args {
    /// Run a soak test without faults: load one node steadily, and fail if its memory, open files, disk use or p99 latency grow. Linux only.
    #[arg(long, conflicts_with_all = ["tenants", "nemesis", "nodes", "seed", "clients"])]
    soak: bool,
    /// Outcomes per second in a soak test.
    #[arg(long, default_value_t = 2_000, requires = "soak", value_parser = clap::value_parser!(u32).range(4..=100_000))]
    rate: u32,
    /// Seconds that simulate one day in a soak test.
    #[arg(long, default_value_t = 30, requires = "soak", value_parser = clap::value_parser!(u32).range(4..=86_400))]
    day: u32,
    /// Measure how much a hostile tenant slows another tenant on one node, without faults [default: all but unlimited-flood].
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0.., conflicts_with_all = ["nemesis", "nodes", "seed"])]
    tenants: Option<Vec<tenants::Abuse>>,
    /// Have 10,000 carts compete for 1,000 units of a promotion code, while nodes are killed and shards split.
    #[arg(long, conflicts_with_all = ["soak", "tenants", "nemesis", "clients"])]
    sale: bool,
    /// Minutes of fault injection or measurement.
    #[arg(long, default_value_t = 3.0)]
    minutes: f64,
    /// Seed of all random choices [default: a random one].
    #[arg(long)]
    seed: Option<u64>,
    /// Faults to inject.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "kill,pause,partition,restart,wipe,full,corrupt,membership,scale"
    )]
    nemesis: Vec<Kind>,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
    /// Number of shards.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    shards: u16,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=256))]
    clients: u64,
    /// Path of the `proffer` binary [default: in the directory of this binary].
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Upgrade the nodes to this binary, one at a time, between the other faults.
    #[arg(long, value_name = "BINARY", conflicts_with_all = ["soak", "tenants", "sale"])]
    upgrade_to: Option<PathBuf>,
    /// Output directory for the history, the report, and the nodes' data and logs.
    #[arg(long, default_value = "target/chaos")]
    out: PathBuf,
}

impl Args {
    async fn run(&self) -> anyhow::Result<Verdict> {
        let settings = self.settings()?;
        if self.soak {
            return soak::run(&settings, self.rate, self.day).await;
        }
        if let Some(abuses) = &self.tenants {
            return tenants::run(&settings, abuses).await;
        }

        eprintln!("seed {}", settings.seed);
        if self.sale {
            return sale::live::run(&settings).await;
        }

        let report = run(&settings).await?;
        Ok(Verdict {
            text: format!("{}\n{}", report.markdown(), settings.out.join("report.md").display()),
            passed: report.passed,
        })
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let binary = match self.binary.clone() {
            Some(binary) => binary,
            None => std::env::current_exe()?.with_file_name("proffer"),
        };
        if !binary.exists() {
            bail!(
                "there is no {}: build it (cargo build -p proffer-node, with the same profile), or give --binary",
                binary.display()
            );
        }

        let faults = Duration::try_from_secs_f64(self.minutes * 60.0).context("--minutes cannot be waited for")?;
        let mut kinds = self.nemesis.clone();
        kinds.extend(self.upgrade_to.as_ref().map(|_| Kind::Upgrade));
        kinds.sort_unstable();
        kinds.dedup();

        let seed = self.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
        let nodes = usize::from(self.nodes);
        let shards = self.shards;
        let clients = self.clients;
        let upgrade_to = self.upgrade_to.clone();
        let out = self.out.clone();
        Ok(Settings { binary, upgrade_to, out, seed, faults, kinds, nodes, shards, clients })
    }
}

fn main() -> ExitCode {
    match try_main() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("proffer-chaos: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn try_main() -> anyhow::Result<bool> {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        // The nodes end with what holds them.
        tokio::select! {
            biased;
            report = args.run() => report,
            stopped = tokio::signal::ctrl_c() => stopped.map_err(anyhow::Error::from).and_then(|()| bail!("told to stop")),
            _ = terminate.recv() => bail!("told to stop"),
        }
    })?;
    writeln!(std::io::stdout(), "{}", report.text)?;
    Ok(report.passed)
}
