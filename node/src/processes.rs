//! A cluster of real processes of this binary on loopback, for trying Proffer out.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use hyper::Method;
use proffer_api::answers::cluster::Status;
use proffer_launcher::{Entrance, Process, cluster_node};
use rustix::process::Signal;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::cli::config::without_variables;
use crate::client::{Client, Target, typed};
use crate::limits::{CLUSTER_POLL, CLUSTER_READY_MAX, CLUSTER_STOP_MAX};

/// A node in a process of its own.
#[derive(Debug)]
pub struct NodeProcess {
    /// The node's process.
    pub process: Process,
    /// An HTTP client for the node.
    pub client: Client,
}

impl NodeProcess {
    /// Starts node `number` at its client and peer addresses, with its data and log in `directory`.
    ///
    /// # Errors
    /// When the node does not start.
    pub async fn start(
        number: u16,
        addresses: [SocketAddr; 2],
        entrance: &Entrance,
        directory: &Path,
    ) -> anyhow::Result<NodeProcess> {
        let data = directory.join(format!("node-{number}"));
        let mut command = cluster_node(std::env::current_exe()?, addresses, &data, entrance);
        without_variables(&mut command);
        let process = Process::spawn(command, Some(&data.with_extension("log")))?;
        let url = process
            .listening(CLUSTER_READY_MAX)
            .await
            .with_context(|| format!("cannot start the node at {}", addresses[0]))?;
        Ok(NodeProcess { process, client: Client::new(Target::dev(url))? })
    }

    /// Returns the URL at which the node listens.
    pub fn url(&self) -> &str {
        &self.client.target().url
    }
}

/// Starts a cluster with one node at each pair of `addresses`. Adds each started node to `nodes`, even on failure.
pub(crate) async fn start_all(
    nodes: &mut Vec<NodeProcess>,
    addresses: &[[SocketAddr; 2]],
    shards: u16,
    directory: &Path,
) -> anyhow::Result<()> {
    let mut entrance = Entrance::Founds { shards };
    for (number, pair) in (1..).zip(addresses) {
        nodes.push(NodeProcess::start(number, *pair, &entrance, directory).await?);
        entrance = Entrance::Joins(addresses[0][1].to_string());
    }
    Ok(())
}

/// Asks all nodes to stop, and kills those that take too long.
///
/// # Errors
/// When a process cannot be signaled or waited for.
pub async fn stop_all(mut nodes: Vec<NodeProcess>) -> anyhow::Result<()> {
    for node in &mut nodes {
        node.process.signal(Signal::TERM)?;
    }
    for node in nodes {
        node.process.wait(CLUSTER_STOP_MAX).await?;
    }
    Ok(())
}

/// Returns a client and a peer address on loopback for each of `count` nodes. Client ports count up from `first`, and
/// peer ports are 100 higher. If `first` is 0, any free ports are used.
///
/// # Errors
/// When the ports are not available.
pub async fn addresses(first: u16, count: u16) -> anyhow::Result<Vec<[SocketAddr; 2]>> {
    let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    if first > 0 {
        let port = |offset: u16| {
            first.checked_add(offset).context("the nodes would need ports above 65535; choose a lower --port")
        };
        return (0..count).map(|number| Ok([local(port(number)?), local(port(number + 100)?)])).collect();
    }
    // Held until all are drawn, so that they differ.
    let mut held = Vec::new();
    for _ in 0..2 * count {
        held.push(TcpListener::bind(local(0)).await?);
    }
    let drawn = held.iter().map(TcpListener::local_addr).collect::<Result<Vec<_>, _>>()?;
    Ok(drawn.as_chunks().0.to_vec())
}

/// Waits until the cluster has `nodes` nodes, all up, with a leader for every group and a node to spare if it has at
/// least three. Returns the cluster's status.
///
/// # Errors
/// When the cluster is not healthy within `patience`.
pub async fn wait_whole(client: &Client, nodes: usize, patience: Duration) -> anyhow::Result<Value> {
    let deadline = Instant::now() + patience;
    loop {
        let status = client.call(Method::GET, "/cluster/status", &Value::Null).await;
        if let Ok(status) = &status
            && is_whole(&typed(status)?, nodes)
        {
            return Ok(status.clone());
        }
        if Instant::now() > deadline {
            let unhealthy =
                format!("the cluster is not healthy after {patience:?} (run the command again on a less busy machine)");
            match status {
                Ok(status) => bail!("{unhealthy}: {status}"),
                Err(error) => return Err(error.context(unhealthy)),
            }
        }
        sleep(CLUSTER_POLL).await;
    }
}

fn is_whole(status: &Status, nodes: usize) -> bool {
    let are_all_up = status.nodes.len() == nodes && status.nodes.iter().all(|node| node.is_up);
    status.is_ready && are_all_up && (nodes < 3 || status.redundancy != "none")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn every_node_has_two_ports_of_its_own() {
        let fixed = addresses(7070, 2).await.unwrap();
        assert_eq!(format!("{fixed:?}"), "[[127.0.0.1:7070, 127.0.0.1:7170], [127.0.0.1:7071, 127.0.0.1:7171]]");
        let free: std::collections::BTreeSet<_> = addresses(0, 9).await.unwrap().into_iter().flatten().collect();
        assert_eq!(free.len(), 18);
        assert!(addresses(65_500, 2).await.is_err());
    }

    #[test]
    fn a_cluster_is_whole_when_all_are_up_and_one_may_be_lost() {
        let status = |up: &[bool], redundancy: &str, ready: bool| {
            let node = |up| {
                json!({"node": "n1", "peerAddress": "", "httpAddress": "", "zone": "", "standing": "up",
                "isUp": up, "canWrite": true, "featureLevel": 1, "leads": 0, "replicas": 0})
            };
            let nodes: Vec<_> = up.iter().map(node).collect();
            typed::<Status>(&json!({"cluster": "", "node": "n1", "isReady": ready, "reasons": [], "catalogRevision": 0,
                "featureLevel": 1, "shards": 1, "slotsToMove": 0, "redundancy": redundancy, "nodes": nodes}))
            .unwrap()
        };
        assert!(is_whole(&status(&[true; 3], "one node", true), 3));
        assert!(is_whole(&status(&[true; 2], "none", true), 2));
        for bad in [
            status(&[true; 3], "none", true),
            status(&[true; 3], "one node", false),
            status(&[true, true, false], "one node", true),
            status(&[true; 2], "one node", true),
            status(&[], "none", false),
        ] {
            assert!(!is_whole(&bad, 3), "{}", json!(bad));
        }
    }
}
