//! From three nodes to five and back under load, and restarts of all one after the other: nobody is refused for longer than their deadline, the shards
//! are spread evenly each time, and nothing that was acknowledged is lost.

use std::time::Duration;

use proffer_launcher::Process;
use reqwest::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::nodes::{Nodes, PATIENCE, even, insist, spread};
use crate::shoppers::Shoppers;

const SHARDS: u16 = 8;

/// Waits for what a node says of the cluster.
async fn until(nodes: &Nodes, number: usize, what: &str, condition: impl Fn(&Value, &Value) -> bool) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let status = nodes.cluster(number, "/cluster/status").await;
        let shards = nodes.cluster(number, "/cluster/shards").await;
        if condition(&status, &shards) {
            return;
        }
        assert!(Instant::now() < deadline, "{what}: {status} {shards}");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn id_of(nodes: &Nodes, number: usize) -> String {
    let status = nodes.cluster(number, "/cluster/status").await;
    status["node"].as_str().expect("a node has an id").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_cluster_grows_from_three_to_five_and_shrinks_again_and_no_call_fails() {
    let mut nodes = Nodes::start(3, SHARDS).await;
    let shoppers = Shoppers::begin(&nodes).await;
    sleep(Duration::from_secs(1)).await;

    let started = Instant::now();
    for _ in 0..2 {
        let number = tokio::task::block_in_place(|| nodes.add());
        shoppers.hear_of(number);
    }
    let evenly = even(&nodes).await;
    println!("3 to 5 nodes after {:?}: replicas and leaderships {evenly:?}", started.elapsed());
    assert_eq!(evenly.len(), 5, "{evenly:?}");
    sleep(Duration::from_secs(1)).await;

    // The founder, and one that has just come.
    let started = Instant::now();
    let leaving = [0, 3];
    let stays = 1;
    let mut ids = Vec::new();
    for number in leaving {
        let id = id_of(&nodes, number).await;
        let client = nodes.client(stays);
        let path = format!("/cluster/nodes/{id}/drain");
        insist(async || client.call(Method::POST, &path, &Value::Null).await).await;
        ids.push(id);
    }
    until(&nodes, stays, "not drained", |status, shards| {
        let spread = spread(status, shards);
        ids.iter().all(|id| spread[id] == [0, 0])
    })
    .await;
    println!("two nodes are drained after {:?}", started.elapsed());
    for (number, id) in leaving.into_iter().zip(&ids) {
        let client = nodes.client(stays);
        let path = format!("/cluster/nodes/{id}/remove");
        insist(async || client.call(Method::POST, &path, &Value::Null).await).await;
        until(&nodes, stays, "not removed", |status, _| {
            status["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node["node"] != **id))
        })
        .await;
        // Clients hear of it only once it has gone.
        shoppers.warn_of(number);
        assert!(tokio::task::block_in_place(|| nodes.terminate(number)), "{id} ends well");
        sleep(Duration::from_millis(300)).await;
        shoppers.forget(number);
    }
    let evenly = even(&nodes).await;
    println!("5 to 3 nodes after {:?}: replicas and leaderships {evenly:?}", started.elapsed());
    assert_eq!(evenly.len(), 3, "{evenly:?}");
    sleep(Duration::from_secs(1)).await;

    println!("{}", shoppers.end(&nodes).await);
}

/// Stops a node under load, and starts it again with these options.
async fn restart(nodes: &mut Nodes, shoppers: &Shoppers, number: usize, options: &'static [&'static str]) {
    shoppers.warn_of(number);
    nodes.tell(options);
    assert!(tokio::task::block_in_place(|| nodes.terminate(number)), "it ends well");
    tokio::task::block_in_place(|| nodes.start_again(number));
    nodes.whole().await;
    shoppers.hear_of(number);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_rolling_upgrade_fails_no_call_and_keeps_the_older_release_out() {
    // Only a build with debug assertions can pose as a newer release. In others this is a rolling restart.
    const NEWER: &[&str] = if cfg!(debug_assertions) { &["--pose-as-next-release"] } else { &[] };
    let mut nodes = Nodes::start(3, SHARDS).await;
    let shoppers = Shoppers::begin(&nodes).await;
    // The first node may go back while the others are older still.
    for (number, options) in [(0, NEWER), (0, &[]), (0, NEWER), (1, NEWER), (2, NEWER)] {
        sleep(Duration::from_secs(1)).await;
        restart(&mut nodes, &shoppers, number, options).await;
    }
    sleep(Duration::from_secs(1)).await;
    println!("{}", shoppers.end(&nodes).await);
    if !cfg!(debug_assertions) {
        return;
    }

    // The level rises some seconds after the last restart.
    let deadline = Instant::now() + PATIENCE;
    while nodes.cluster(2, "/cluster/status").await["featureLevel"] != 2 {
        assert!(Instant::now() < deadline, "the level does not rise");
        sleep(Duration::from_millis(100)).await;
    }
    nodes.kill(2);
    nodes.tell(&[]);
    let log = tempfile::NamedTempFile::new().expect("a temporary file");
    let older = Process::spawn(nodes.command(2), Some(log.path())).expect("it runs");
    let mut log_text = String::new();
    let deadline = Instant::now() + PATIENCE;
    while !log_text.contains("feature level 2") && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
        log_text = std::fs::read_to_string(log.path()).expect("it is text");
    }
    drop(older);
    assert!(log_text.contains("feature level 2") && log_text.contains("upgrade it"), "{log_text}");
    nodes.tell(NEWER);
    nodes.start_again(2);
    nodes.whole().await;
}
