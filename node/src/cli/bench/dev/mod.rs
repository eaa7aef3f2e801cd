//! Benchmarks for developers of Proffer. Only a build with the feature `dev-benches` has them.

mod cluster;
mod overload;

use proffer_cluster::types::limits::SHARDS_MAX;

use crate::cli::bench::up_to;
use crate::compose::default_shards;
use crate::limits::{BENCH_CLIENTS_MAX, BENCH_OFFERS_MAX, BENCH_SECONDS_MAX};

#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(super) enum Bench {
    /// Benchmark a new three-node cluster on this machine.
    ///
    /// Measures writes, decisions that take units, and catalog changes.
    Cluster {
        /// Number of offers.
        #[arg(long, default_value_t = 10_000, value_parser = up_to::<usize>(BENCH_OFFERS_MAX))]
        offers: usize,
        /// Number of shards. Fewer shards give larger log entries.
        #[arg(long, default_value_t = default_shards(), value_parser = up_to::<u16>(SHARDS_MAX.into()))]
        shards: u16,
        /// Number of concurrent clients.
        #[arg(long, default_value_t = 64, value_parser = up_to::<usize>(BENCH_CLIENTS_MAX))]
        clients: usize,
        /// Duration of each run in seconds.
        #[arg(long, default_value_t = 5, value_parser = up_to::<u64>(BENCH_SECONDS_MAX))]
        seconds: u64,
    },
    /// Measure how much an overloaded node still serves.
    ///
    /// Loads an in-memory node with two and ten times its capacity.
    Overload {
        /// Number of offers.
        #[arg(long, default_value_t = 50_000, value_parser = up_to::<usize>(BENCH_OFFERS_MAX))]
        offers: usize,
        /// Duration of each run in seconds.
        #[arg(long, default_value_t = 5, value_parser = up_to::<u64>(BENCH_SECONDS_MAX))]
        seconds: u64,
    },
}

impl Bench {
    pub(super) async fn run(self) -> anyhow::Result<()> {
        match self {
            Bench::Cluster { offers, shards, clients, seconds } => cluster::run(offers, shards, clients, seconds).await,
            Bench::Overload { offers, seconds } => overload::run(offers, seconds).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    #[test]
    fn a_cluster_has_more_clients_by_default() {
        let clients = |line: &str| {
            let Command::Bench(args) = Cli::parse_from(line.split(' ')).command else { panic!("{line}") };
            if let Some(Bench::Cluster { clients, .. }) = args.dev { clients } else { args.clients }
        };
        let lines = ["proffer bench", "proffer bench cluster", "proffer bench cluster --clients 256"];
        assert_eq!(lines.map(clients), [16, 64, 256]);
    }
}
