//! `proffer`: one binary, the whole system.

use std::io::Write;
use std::process::ExitCode;

use clap::ArgMatches;
use proffer_node::cli::{
    Cli, Command, audit, backup, bench, budgets, catalog, certs, cluster, codes, compare, config, decide, demo,
    demo_cluster, export, import, keys, manual, models, recover_meta, replay, report, serve, welcome,
};
use proffer_node::client::Client;
use proffer_node::log;
#[cfg(feature = "otel")]
use proffer_node::spans;

/// jemalloc's own threads return free memory to the system, also while the node is idle (docs/adr/0080).
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> ExitCode {
    log::install_panic_hook();

    if std::env::args_os().len() <= 1 {
        return std::io::stdout().write_all(welcome().as_bytes()).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let (cli, matches) = config::parse(std::env::args_os().collect()).unwrap_or_else(|error| error.exit());
    match run(cli, &matches).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(cli: Cli, matches: &ArgMatches) -> anyhow::Result<()> {
    #[cfg(feature = "otel")]
    if let Command::Serve(args) = &cli.command
        && let Some(collector) = &args.spans.otlp
    {
        let exporter = spans::start(cli.log_format, collector)?;
        let served = serve::run(args).await;
        exporter.finish().await;
        return served;
    }

    log::start(cli.log_format);
    match cli.command {
        Command::Serve(args) => serve::run(&args).await,
        Command::Import(args) => import::run(args).await,
        Command::Export(args) => export::run(args).await,
        Command::Catalog(args) => catalog::run(args).await,
        Command::Budgets(args) => budgets::run(args).await,
        Command::Report(args) => report::run(args).await,
        Command::Decide(args) => decide::run(args).await,
        Command::Compare(args) => compare::run(args).await,
        Command::Model(args) => models::run(args).await,
        Command::Evaluate(args) => models::evaluate::run(args).await,
        Command::Replay(args) => replay::run(args).await,
        Command::Demo(args) => demo::run(args).await,
        Command::DemoCluster(args) => demo_cluster::run(args).await,
        Command::Cluster(args) => cluster::run(args).await,
        Command::Ready(target) => Client::new(target)?.check_ready().await,
        Command::Codes(args) => codes::run(args).await,
        Command::Keys(args) => keys::run(args).await,
        Command::Audit(args) => audit::run(args).await,
        Command::Backup(args) => backup::run(args).await,
        Command::Config(command) => config::run(command, matches),
        Command::Certs(command) => certs::run(command),
        Command::RecoverMeta(args) => recover_meta::run(args).await,
        Command::Completions { shell } => manual::print_completions(shell),
        Command::Man { directory } => manual::write_pages(&directory),
        Command::Bench(args) => bench::run(args).await,
        Command::Ceiling { answer } => bench::serve_ceiling(&answer).await,
    }
}
