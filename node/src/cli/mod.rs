//! The command line, with one module for each command.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::client::Target;
use crate::log::LogFormat;

pub mod audit;
pub mod backup;
pub mod bench;
pub mod budgets;
pub mod catalog;
pub mod certs;
pub mod cluster;
pub mod codes;
pub mod compare;
pub mod config;
pub mod decide;
pub mod demo;
pub mod demo_cluster;
pub mod export;
pub mod help;
pub mod import;
pub mod keys;
pub mod manual;
pub mod models;
pub mod recover_meta;
pub mod replay;
pub mod report;
pub mod serve;
pub mod table;

/// The first line of `proffer --help`.
const ABOUT: &str = "Proffer is an offer decisioning server: ask it over HTTP for a customer's best offer.";

/// Returns the text that `proffer` prints without arguments.
pub fn welcome() -> String {
    format!(
        "{ABOUT}

  proffer demo            Start a node with sample data and explain its decisions
  proffer demo-cluster    Start three nodes with sample data; kill one, ask another
  proffer serve --dev     Start an empty node for your own offers

`proffer help` lists all commands.
"
    )
}

/// Parses an address to listen on.
fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().map_err(|_syntax| "must be HOST:PORT with an IP address as the host, such as 127.0.0.1:7080")
}

/// The arguments of `proffer`.
#[derive(Debug, Parser)]
#[command(name = "proffer", version, about = ABOUT)]
pub struct Cli {
    /// Format of the log on stderr.
    #[arg(
        long,
        global = true,
        value_enum,
        default_value = "pretty",
        env = "PROFFER_LOG_FORMAT",
        value_name = "FORMAT"
    )]
    // After a command's own options, and before --help, which has the position 999.
    #[arg(display_order = 998)]
    pub log_format: LogFormat,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The top-level commands of `proffer`. The module [`help`] has their groups and examples.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node, alone or as part of a cluster.
    Serve(serve::ServeArgs),
    /// Import offers, profiles and other data from CSV or JSON files.
    Import(import::ImportArgs),
    /// Export the decision log, training data, profiles or opt-outs.
    Export(export::ExportArgs),
    /// Export the catalog, compare it with a file, or apply a file.
    Catalog(catalog::CatalogArgs),
    /// Import, export, look up and revoke personal promotion codes.
    Codes(codes::CodesArgs),
    /// Import a LightGBM or XGBoost model.
    Model(models::ModelArgs),
    /// Estimate from the decision log what a model or flow would have earned.
    Evaluate(models::evaluate::EvaluateArgs),
    /// Get a customer's best offers from a running node.
    Decide(decide::DecideArgs),
    /// Compare Proffer's decisions with those of another system.
    ///
    /// Replays the other system's requests as dry runs, and groups the differences by reason.
    Compare(compare::CompareArgs),
    /// Show paced and exhausted budgets, worst first.
    Budgets(budgets::BudgetsArgs),
    /// Show propositions, outcomes, revenue and spend for a period.
    Report(report::ReportArgs),
    /// Repeat a traced decision and check that the result is the same.
    Replay(replay::ReplayArgs),
    /// Start a node with sample data and explain its decisions.
    Demo(demo::DemoArgs),
    /// Start a cluster with sample data on this machine.
    DemoCluster(demo_cluster::DemoClusterArgs),
    /// Inspect a running cluster and change its membership.
    Cluster(cluster::ClusterArgs),
    /// Check whether a node is ready to serve.
    ///
    /// Exits with status 0 if the node is ready, and with 1 if not. Use it for health checks in containers. It needs no API key.
    Ready(Target),
    /// Create, list, rotate and revoke API keys.
    Keys(keys::KeysArgs),
    /// Export and verify the audit trail.
    Audit(audit::AuditArgs),
    /// Back up a cluster to a file, or restore a backup as a new cluster.
    Backup(backup::BackupArgs),
    /// Check or show the options of a node.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Create TLS certificates for the nodes.
    ///
    /// The certificates protect connections between nodes and from clients.
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    /// Rebuild a cluster from one stopped node's disk.
    ///
    /// Use this command only after the meta group has permanently lost its majority.
    RecoverMeta(recover_meta::RecoverMetaArgs),
    /// Print a shell completion script.
    Completions {
        /// Shell to generate completions for.
        shell: clap_complete::Shell,
    },
    /// Write the man pages, one per command, into a directory.
    Man {
        /// Output directory. It is created if missing.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
    /// Send HTTP load to a running node and print latencies.
    Bench(bench::BenchArgs),
    /// Run the minimal HTTP server that `bench` uses as its baseline.
    #[command(hide = true)]
    Ceiling {
        /// JSON body to return for every request.
        answer: String,
    },
}
