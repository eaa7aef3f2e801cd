//! `proffer demo-cluster`: starts a cluster of processes with sample data, and keeps it running for experiments.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;
use tokio::time::sleep;

use crate::bind;
use crate::cli::{cluster, demo, serve};
use crate::client::typed;
use crate::demo::{coffee, visitors};
use crate::first_key::DEV_KEY;
use crate::limits::{CLUSTER_NODES_MAX, CLUSTER_POLL, CLUSTER_READY_MAX};
use crate::processes::{NodeProcess, addresses, start_all, stop_all, wait_whole};

/// The number of shards, so that each node leads several.
const SHARDS: u16 = 16;

/// Arguments of `proffer demo-cluster`.
#[derive(Debug, clap::Args)]
pub struct DemoClusterArgs {
    /// Number of nodes, 1 to 9.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(CLUSTER_NODES_MAX)))]
    nodes: u16,
    /// HTTP port of the first node. The other nodes use the next ports, and each peer port is 100 higher. 0 picks free ports.
    #[arg(long, default_value_t = 7070)]
    port: u16,
    /// Number of shards. Tests use fewer, because the heartbeats of many groups overload a debug build on a busy machine.
    #[arg(long, hide = true, default_value_t = SHARDS)]
    shards: u16,
}

/// Runs `proffer demo-cluster`.
///
/// # Errors
/// When a node does not start, or the cluster does not become healthy or refuses the sample data.
pub async fn run(args: DemoClusterArgs) -> anyhow::Result<()> {
    let directory = Directory::new()?;
    let mut nodes = Vec::new();
    let running = async {
        show(&args, directory.path(), &mut nodes).await?;
        let visitors = visitors::run(nodes.iter().map(|node| node.client.clone()).collect());
        tokio::select! {
            biased;
            watched = watch(&mut nodes) => watched,
            () = visitors => Ok(()),
        }
    };
    let shown = tokio::select! {
        biased;
        stopped = serve::stop_signal() => stopped,
        ended = running => ended,
    };
    stop_all(nodes).await?;
    shown
}

/// Starts the nodes, loads the sample data through the last node, and prints commands to try.
async fn show(args: &DemoClusterArgs, directory: &Path, nodes: &mut Vec<NodeProcess>) -> anyhow::Result<()> {
    let addresses = addresses(args.port, args.nodes).await?;
    // A node would name its own options, which this command does not have.
    for address in addresses.iter().flatten() {
        std::net::TcpListener::bind(address).map_err(|error| bind::explain(&error, *address, "--port PORT"))?;
    }

    start_all(nodes, &addresses, args.shards, directory).await?;
    let last = nodes.last().context("--nodes must be at least 1")?;
    let client = last.client.clone();
    wait_whole(&client, nodes.len(), CLUSTER_READY_MAX).await?;

    let members = coffee::members();
    coffee::load(&client, &members).await?;
    visitors::prepare(&client).await?;

    let status = client.call(hyper::Method::GET, "/cluster/status", &serde_json::Value::Null).await?;
    let customer = members
        .first()
        .and_then(|member| member["customerId"].as_str())
        .context("the demo has no customers; report this as a bug")?;
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", cluster::status(&typed(&status)?))?;
    writeln!(
        out,
        "10 offers, {} members, loaded through {}. Ask any node.\nThey share the caps: an offer drops out on all of them when its cap is reached.\n",
        members.len(),
        last.url()
    )?;

    for node in &*nodes {
        writeln!(
            out,
            "  curl -s {}/api/v1/recommend -H 'X-API-Key: {DEV_KEY}' \\\n    -H 'Content-Type: application/json' \\\n    -d '{}'",
            node.url(),
            coffee::request(customer, "web")
        )?;
    }

    writeln!(out, "\nKill a node and ask another:\n")?;
    for node in &*nodes {
        writeln!(out, "  kill -9 {}    # {}", node.process.pid(), node.url())?;
    }

    writeln!(out, "\nData and logs: {}. Ctrl-C ends it.", directory.display())?;
    writeln!(out, "Watch it with `proffer cluster status --url {}`.", last.url())?;
    Ok(demo::invite(nodes[0].url())?)
}

/// Reports each node that exits. Fails when no node is left.
async fn watch(nodes: &mut Vec<NodeProcess>) -> anyhow::Result<()> {
    while !nodes.is_empty() {
        let mut left = Vec::new();
        for mut node in nodes.drain(..) {
            match node.process.ended()? {
                Some(status) => eprintln!(
                    "the node at {} has ended: {status}. Its log ends with:\n{}",
                    node.url(),
                    node.process.log_tail()
                ),
                None => left.push(node),
            }
        }
        *nodes = left;
        sleep(CLUSTER_POLL).await;
    }
    anyhow::bail!("all nodes of the demo have stopped; run the command again to start a new cluster")
}

/// A temporary directory, removed when dropped.
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn new() -> anyhow::Result<Self> {
        let path = std::env::temp_dir().join(format!("proffer-demo-cluster-{}", std::process::id()));
        std::fs::create_dir_all(&path).with_context(|| format!("cannot create the directory {}", path.display()))?;
        Ok(Directory(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "cannot remove the demo's data; delete its directory by hand");
        }
    }
}
