//! Nodes that all start with the same `--nodes` found one cluster, and never a second one (docs/adr/0072).

use std::io::Write;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use proffer_launcher::{Process, ReservedPort, log_tail};
use proffer_node::client::{Client, Target};
use proffer_node::processes::wait_whole;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::nodes::{ALONE, PATIENCE, eventually, insist};
use crate::process::BINARY;

/// The addresses and directories of three nodes.
struct Machines {
    ports: [[ReservedPort; 2]; 3],
    root: TempDir,
}

impl Machines {
    fn new() -> Self {
        let reserve = || ReservedPort::new().expect("there are free ports");
        let ports = std::array::from_fn(|_| [reserve(), reserve()]);
        Machines { ports, root: tempfile::tempdir().expect("a temporary directory") }
    }

    fn peers(&self, count: usize) -> Vec<String> {
        self.ports[..count].iter().map(|[_, peer]| peer.address.to_string()).collect()
    }

    fn data(&self, number: usize) -> PathBuf {
        self.root.path().join(number.to_string())
    }

    fn log(&self, number: usize) -> PathBuf {
        self.data(number).with_extension("log")
    }

    /// Returns the command of a node whose list has the first `listed` nodes.
    fn command(&self, number: usize, listed: usize) -> Command {
        let [listen, peer] = self.ports[number].each_ref().map(|port| port.address.to_string());
        let mut command = Command::new(BINARY);
        command.args(["serve", "--dev", "--shards", "1", "--listen", &listen, "--peer", &peer]);
        command.args(["--nodes", &self.peers(listed).join(","), "--data"]).arg(self.data(number));
        command
    }

    fn start(&self, number: usize, listed: usize) -> Process {
        std::fs::write(self.log(number), "").expect("the directory is ours");
        Process::spawn(self.command(number, listed), Some(&self.log(number))).expect("the binary runs")
    }

    fn is_ready(&self, number: usize) -> bool {
        let url = format!("http://{}", self.ports[number][0].address);
        Command::new(BINARY).args(["ready", "--url", &url]).output().expect("the binary runs").status.success()
    }

    async fn await_log(&self, number: usize, words: &str) {
        let deadline = Instant::now() + PATIENCE;
        while !log_tail(&self.log(number)).contains(words) {
            assert!(Instant::now() < deadline, "{words:?} is not in: {}", log_tail(&self.log(number)));
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn client(node: &Process) -> Client {
    Client::new(Target::dev(node.listening(PATIENCE).await.expect("the node starts"))).expect("the URL is valid")
}

#[tokio::test]
async fn a_first_node_that_lost_its_data_waits_for_the_others_and_joins_them() {
    let _alone = ALONE.lock().await;
    let machines = Machines::new();
    let nodes = [0, 1, 2].map(|number| machines.start(number, 3));
    let first = client(&nodes[0]).await;
    wait_whole(&first, 3, PATIENCE).await.unwrap();
    let catalog = json!({"categories": [{"name": "Before the loss"}]});
    insist(async || first.post("/import", &catalog).await).await;
    drop(nodes);

    std::fs::remove_dir_all(machines.data(0)).unwrap();
    let first = machines.start(0, 3);
    machines.await_log(0, "waits for nodes that may have data").await;
    assert!(!machines.is_ready(0));

    let _others = [1, 2].map(|number| machines.start(number, 3));
    let first = client(&first).await;
    wait_whole(&first, 3, PATIENCE).await.unwrap();
    let categories = insist(async || first.get("/categories").await).await;
    assert!(categories.to_string().contains("Before the loss"));
    eventually("the first node is ready", async || machines.is_ready(0)).await;
}

#[tokio::test]
async fn empty_nodes_found_nothing_while_one_node_is_silent_or_has_another_list() {
    let machines = Machines::new();
    let mut nodes = [machines.start(0, 3), machines.start(1, 3)];
    for number in [0, 1] {
        machines.await_log(number, &machines.peers(3)[2]).await;
        assert!(!machines.is_ready(number));
    }
    // In a container, the node is process 1, which ignores a signal that it does not handle.
    nodes[0].signal(Signal::TERM).unwrap();
    machines.await_log(0, "stop signal during startup").await;

    let [first, _second] = nodes;
    drop(first);
    let _first = machines.start(0, 2);
    machines.await_log(0, "has a different --nodes list").await;
    assert!(!machines.is_ready(0));

    let unlisted = machines.start(2, 2).listening(PATIENCE).await.unwrap_err();
    assert!(unlisted.to_string().contains("--nodes does not list this node"), "{unlisted}");
}

#[tokio::test]
async fn only_the_same_answer_of_the_right_node_in_two_rounds_lets_the_first_node_found() {
    let machines = Machines::new();
    let nodes = machines.peers(2);
    let second = TcpListener::bind(&nodes[1]).unwrap();
    second.set_nonblocking(true).unwrap();
    let first = machines.start(0, 2);
    let answer = async |address: &str, process: u64| {
        let deadline = Instant::now() + PATIENCE;
        let mut stream = loop {
            match second.accept() {
                Ok((stream, _)) => break stream,
                Err(_) => sleep(Duration::from_millis(10)).await,
            }
            assert!(Instant::now() < deadline, "the first node asks no more");
        };
        let waiting: Value = json!({"address": address, "nodes": nodes, "process": process});
        stream.write_all(waiting.to_string().as_bytes()).unwrap();
    };
    // Each call shows that the answers before it were not enough.
    for (address, process) in [(0, 1), (0, 1), (1, 2), (1, 3), (1, 5)] {
        answer(&nodes[address], process).await;
    }
    let repeat = async {
        loop {
            answer(&nodes[1], 5).await;
        }
    };
    tokio::select! {
        listening = first.listening(PATIENCE) => drop(listening.unwrap()),
        () = repeat => {}
    }
}

#[tokio::test]
async fn a_single_listed_node_founds_and_tells_systemd_when_it_is_ready() {
    let machines = Machines::new();
    let path = machines.root.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let next_message = || {
        let mut message = [0; 64];
        let length = systemd.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    let mut command = machines.command(0, 1);
    command.env("NOTIFY_SOCKET", &path);
    let mut node = Process::spawn(command, None).unwrap();
    assert_eq!(next_message(), "READY=1\n");
    assert!(machines.is_ready(0));
    node.signal(Signal::TERM).unwrap();
    assert_eq!(next_message(), "STOPPING=1\n");
}
