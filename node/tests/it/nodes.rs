//! A cluster of `proffer serve` processes on loopback, each of which can be killed, stopped and started again.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use proffer_chaos::client::Endpoints;
use proffer_launcher::{Entrance, Process, ReservedPort, cluster_node};
use proffer_node::client::{Client, Problem, Target};
use proffer_node::processes::wait_whole;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, sleep};

use crate::process::{BINARY, Node};

/// Longest time for a cluster to become whole, or to answer, on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// Most nodes of such a cluster.
const NODES_MAX: u16 = 5;

/// Elections want a core: one cluster at a time.
pub static ALONE: Mutex<()> = Mutex::const_new(());

/// The processes of a cluster under test.
/// Nodes are numbered from 0; the first has founded the cluster.
pub struct Nodes {
    // The processes end before their data goes and another cluster begins.
    running: Vec<Option<Node>>,
    addresses: Vec<[SocketAddr; 2]>,
    shards: u16,
    /// Further options for all nodes.
    options: &'static [&'static str],
    directory: TempDir,
    _ports: Vec<[ReservedPort; 2]>,
    _alone: MutexGuard<'static, ()>,
}

impl Nodes {
    /// So many nodes with so many shards. It returns when no shard moves any more.
    pub async fn start(count: usize, shards: u16) -> Nodes {
        Nodes::with(count, shards, &[]).await
    }

    /// As [`Nodes::start`], each with these options.
    pub async fn with(count: usize, shards: u16, options: &'static [&'static str]) -> Nodes {
        let _alone = ALONE.lock().await;
        let directory = tempfile::tempdir().expect("a temporary directory");
        let reserve = || ReservedPort::new().expect("there are free ports");
        let _ports: Vec<_> = (0..NODES_MAX).map(|_| [reserve(), reserve()]).collect();
        let addresses = _ports.iter().map(|[listen, peer]| [listen.address, peer.address]).collect();
        let mut nodes = Nodes { running: Vec::new(), addresses, shards, options, directory, _ports, _alone };
        for _ in 0..count {
            nodes.add();
        }
        even(&nodes).await;
        nodes
    }

    /// One more node; returns once it serves. Its number.
    pub fn add(&mut self) -> usize {
        let number = self.running.len();
        self.running.push(None);
        self.start_again(number);
        number
    }

    /// Starts a node that was killed, on what its disk holds.
    pub fn start_again(&mut self, number: usize) {
        // Tests of faults need the real time limit of requests, which `Node::spawn` would raise.
        let process = Process::spawn(self.command(number), None).expect("the binary runs");
        self.running[number] = Some(Node::listening(process));
    }

    /// Starts all nodes that were killed, side by side: one of them alone may have to wait for the others.
    pub fn start_all(&mut self) {
        let gone: Vec<_> = (0..self.running.len()).filter(|number| self.running[*number].is_none()).collect();
        let starting: Vec<_> =
            gone.iter().map(|number| Process::spawn(self.command(*number), None).expect("the binary runs")).collect();
        for (number, starting) in gone.into_iter().zip(starting) {
            self.running[number] = Some(Node::listening(starting));
        }
    }

    /// Returns the data directory of a node.
    pub fn data(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("n{number}"))
    }

    /// Returns the remarks in a node's `/readyz?verbose`.
    pub async fn remarks(&self, number: usize) -> Vec<String> {
        let request =
            reqwest::Client::new().get(self.url(number) + "/readyz?verbose").header("X-API-Key", "proffer-dev-key");
        let response: Value = request.send().await.expect("it runs").json().await.expect("it answers in JSON");
        let remarks = response["details"]["remarks"].as_array().cloned().unwrap_or_default();
        remarks.iter().map(|remark| remark.as_str().unwrap_or_default().to_owned()).collect()
    }

    /// Returns the command that starts a node.
    pub fn command(&self, number: usize) -> Command {
        let entrance = match number {
            0 => Entrance::Founds { shards: self.shards },
            _ => Entrance::Joins(self.addresses[0][1].to_string()),
        };
        let mut command = cluster_node(BINARY, self.addresses[number], &self.data(number), &entrance);
        command.args(self.options);
        command
    }

    /// Nodes that are started from now on are told this besides.
    pub fn tell(&mut self, options: &'static [&'static str]) {
        self.options = options;
    }

    /// SIGKILL.
    pub fn kill(&mut self, number: usize) {
        self.running[number].take().expect("it runs").kill();
    }

    /// The disk of a node that was killed is gone.
    pub fn wipe(&self, number: usize) {
        std::fs::remove_dir_all(self.data(number)).expect("it is there");
    }

    /// SIGTERM, and whether it ended well.
    pub fn terminate(&mut self, number: usize) -> bool {
        self.running[number].take().expect("it runs").terminate()
    }

    /// Sends a signal to a running node.
    pub fn signal(&mut self, number: usize, signal: Signal) {
        self.running[number].as_mut().expect("it runs").process.signal(signal).expect("it is ours");
    }

    /// A client of a node, whether it runs or not.
    pub fn client(&self, number: usize) -> Client {
        Client::new(Target::dev(self.url(number))).expect("a client can be built")
    }

    /// Returns the endpoints for retrying clients, and the list of the nodes that they call: at first those that run.
    pub fn endpoints(&self) -> (Arc<Endpoints>, watch::Sender<Vec<usize>>) {
        let (called, open) = watch::channel(self.running());
        let urls = (0..self.addresses.len()).map(|number| self.url(number)).collect();
        (Arc::new(Endpoints { urls, open }), called)
    }

    pub fn url(&self, number: usize) -> String {
        format!("http://{}", self.addresses[number][0])
    }

    /// The numbers of the nodes that run.
    pub fn running(&self) -> Vec<usize> {
        (0..self.running.len()).filter(|number| self.running[*number].is_some()).collect()
    }

    /// A node that runs, and is another.
    pub fn other(&self, than: usize) -> usize {
        self.running().into_iter().find(|number| *number != than).expect("another runs")
    }

    /// Waits until all that run say that they are whole; answers with the cluster's status.
    pub async fn whole(&self) -> Value {
        let running = self.running();
        let mut status = Value::Null;
        for number in &running {
            let whole = wait_whole(&self.client(*number), running.len(), PATIENCE).await;
            status = whole.expect("the cluster becomes whole");
        }
        status
    }

    /// Returns a node's answer to `/cluster/…`.
    pub async fn cluster(&self, number: usize, path: &str) -> Value {
        let client = self.client(number);
        insist(async || client.call(Method::GET, path, &Value::Null).await).await
    }

    /// Returns the node that listens at an address.
    pub fn at(&self, http_address: &Value) -> Option<usize> {
        self.addresses.iter().position(|[listen, _]| *http_address == listen.to_string())
    }

    /// The node that has an id (like `n3`) in the cluster's status.
    pub fn named(&self, status: &Value, id: &Value) -> Option<usize> {
        let node = status["nodes"].as_array()?.iter().find(|node| node["node"] == *id)?;
        self.at(&node["httpAddress"])
    }

    /// Returns the node that leads the customer's shard, as the first one sees it.
    pub async fn leader(&self, customer: &str) -> usize {
        let path = format!("/cluster/locate?customerId={customer}");
        self.found(&path, |location| self.at(&location["httpAddress"])).await
    }

    /// Returns the node that leads the catalog, as one that runs sees it.
    pub async fn meta_leader(&self) -> usize {
        self.found("/cluster/status", |status| self.named(status, &status["metaLeader"])).await
    }

    async fn found(&self, path: &str, find: impl Fn(&Value) -> Option<usize>) -> usize {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let response = self.cluster(self.running()[0], path).await;
            if let Some(number) = find(&response) {
                return number;
            }
            assert!(Instant::now() < deadline, "nobody leads: {response}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Replicas of shards and leaderships of shards by node.
pub fn spread(status: &Value, shards: &Value) -> BTreeMap<String, [usize; 2]> {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let mut spread: BTreeMap<_, _> =
        nodes.filter_map(|node| Some((node["node"].as_str()?.to_owned(), [0; 2]))).collect();
    let mut count = |node: &Value, which: usize| {
        if let Some(counts) = node.as_str().and_then(|node| spread.get_mut(node)) {
            counts[which] += 1;
        }
    };
    for shard in shards["shards"].as_array().into_iter().flatten().filter(|shard| shard["shard"] != "meta") {
        let members = [&shard["voters"], &shard["learners"]];
        members.into_iter().flat_map(|members| members.as_array()).flatten().for_each(|node| count(node, 0));
        count(&shard["leader"], 1);
    }
    spread
}

fn is_even(spread: &BTreeMap<String, [usize; 2]>) -> bool {
    [0, 1].into_iter().all(|which| {
        let counts = || spread.values().map(|counts| counts[which]);
        counts().max().unwrap_or(0) - counts().min().unwrap_or(0) <= 1
    })
}

/// Waits until all shards have their voters and nothing else, nothing moves, and all is spread evenly.
pub async fn even(nodes: &Nodes) -> BTreeMap<String, [usize; 2]> {
    let wanted = if nodes.running().len() < 3 { 1 } else { 3 };
    let deadline = Instant::now() + PATIENCE;
    loop {
        let status = nodes.whole().await;
        let shards = nodes.cluster(nodes.running()[0], "/cluster/shards").await;
        let is_stable = |shard: &Value| {
            let is_meta = shard["shard"] == "meta";
            shard["target"].is_null()
                && (is_meta || shard["voters"].as_array().is_some_and(|voters| voters.len() == wanted))
        };
        let spread = spread(&status, &shards);
        // Of two nodes, one leads everything.
        let is_spread = wanted == 1 || is_even(&spread);
        if shards["shards"].as_array().is_some_and(|shards| shards.iter().all(is_stable)) && is_spread {
            return spread;
        }
        assert!(Instant::now() < deadline, "not even: {spread:?} {shards}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Waits until `holds` returns true, for [`PATIENCE`] at most.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Asks until the cluster has found who answers.
pub async fn insist<T>(ask: impl AsyncFnMut() -> anyhow::Result<T>) -> T {
    retry(ask).await.unwrap_or_else(|error| panic!("{error:#}"))
}

/// Repeats a call while its error is temporary, for [`PATIENCE`] at most. Returns the last result.
pub async fn retry<T>(mut ask: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let result = ask().await;
        let problem = result.as_ref().err().and_then(anyhow::Error::downcast_ref);
        if !problem.is_some_and(Problem::is_temporary) || Instant::now() >= deadline {
            return result;
        }
        sleep(Duration::from_millis(10)).await;
    }
}
