//! `proffer demo-cluster` as whoever tries it out sees it.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use proffer_node::client::{Client, Target};
use proffer_node::processes::wait_whole;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::time::Instant;

use crate::nodes::{ALONE, PATIENCE};
use crate::process::{BINARY, PATIENT, children};

/// Ends the demo, and with it its nodes, when dropped.
struct Demo(Child);

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

fn is_served(url: &str) -> bool {
    TcpStream::connect(url.strip_prefix("http://").expect("an http address")).is_ok()
}

/// Returns a `--port` for three nodes below the ephemeral range, where no other test takes a port while the nodes start.
fn free_first_port() -> u16 {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let has_room = |first: &u16| (*first..first + 3).all(|port| is_free(port) && is_free(port + 100));
    // Test runs on one machine begin their search at different ports.
    let start = 20_000 + (std::process::id() % 1_000) as u16 * 10;
    (start..32_000).find(has_room).expect("there are free ports")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_demo_cluster_survives_a_node_says_which_and_takes_the_others_with_it() {
    check_demo_cluster(&["--shards", "2"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn the_demo_cluster_works_with_its_default_number_of_shards() {
    check_demo_cluster(&[]).await;
}

async fn check_demo_cluster(options: &[&str]) {
    let _alone = ALONE.lock().await;
    let mut command = Command::new(BINARY);
    command.args(["demo-cluster", "--nodes", "3", "--port", &free_first_port().to_string()]).args(options);
    command.envs([PATIENT]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut demo = Demo(command.spawn().expect("the binary runs"));
    let mut urls = Vec::new();
    let mut directory = None;
    // Both pipes stay open to the end: a demo that cannot write its next line ends.
    let mut stdout = BufReader::new(demo.0.stdout.take().expect("stdout is piped"));
    for line in (&mut stdout).lines() {
        let line = line.expect("stdout is text");
        let words: Vec<_> = line.split_whitespace().collect();
        if let ["curl", "-s", url, ..] = words[..] {
            urls.push(url.strip_suffix("/api/v1/recommend").expect("it asks for a decision").to_owned());
        }
        if let Some((_, rest)) = line.split_once("Data and logs: ") {
            directory = rest.split_once(". ").map(|(path, _)| path.to_owned());
            break;
        }
    }
    assert_eq!(urls.len(), 3, "one for each node");
    let directory = std::path::PathBuf::from(directory.expect("it says where its data lies"));
    assert!(directory.is_dir());
    let client = Client::new(Target::dev(urls[0].clone())).expect("a client can be built");
    let status = wait_whole(&client, 3, PATIENCE).await.expect("the cluster is whole");
    assert_eq!([0, 1, 2].map(|number| &status["nodes"][number]["node"]), ["n1", "n2", "n3"]);
    let nodes = children(&demo.0);
    assert_eq!(nodes.len(), 3);
    kill_process(nodes[2], Signal::KILL).expect("it runs");
    let mut output = String::new();
    let mut stderr = BufReader::new(demo.0.stderr.take().expect("stderr is piped"));
    stderr.read_line(&mut output).expect("stderr is text");
    let gone = urls.iter().find(|url| output.contains(*url)).unwrap_or_else(|| panic!("{output:?} of {urls:?}"));
    let left = urls.iter().find(|url| *url != gone).expect("two are left");
    let target = Target::dev(left.clone());
    let client = Client::new(target).expect("a client can be built");
    let deadline = Instant::now() + PATIENCE;
    for number in 0..20 {
        let body = json!({"customerId": format!("member-{number}"), "channel": "web", "decisionFlowKey": "rewards"});
        while let Err(error) = client.post("/recommend", &body).await {
            assert!(Instant::now() < deadline, "{error:#}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    kill_process(Pid::from_child(&demo.0), Signal::TERM).expect("it runs");
    assert!(demo.0.wait().expect("it is ours").success());
    assert!(!urls.iter().any(|url| is_served(url)), "nodes outlive it");
    assert!(!directory.exists(), "its data is removed");
}
