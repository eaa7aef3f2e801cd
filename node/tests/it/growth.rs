//! From three nodes to five and back under load, and restarts of all one after the other: nobody is refused for longer than their deadline, the shards
//! are spread evenly each time, and nothing that was acknowledged is lost.

use std::process::Stdio;
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::nodes::{Nodes, PATIENCE, even, insist, spread};
use crate::shoppers::Shoppers;

const SHARDS: u16 = 8;

/// Waits for what a node says of the cluster.
async fn until(nodes: &Nodes, number: usize, what: &str, is_so: impl Fn(&Value, &Value) -> bool) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let status = nodes.cluster(number, "/cluster/status").await;
        let shards = nodes.cluster(number, "/cluster/shards").await;
        if is_so(&status, &shards) {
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

    let begun = Instant::now();
    for _ in 0..2 {
        let number = tokio::task::block_in_place(|| nodes.add());
        shoppers.hear_of(number);
    }
    let evenly = even(&nodes).await;
    println!("3 to 5 nodes after {:?}: replicas and leaderships {evenly:?}", begun.elapsed());
    assert_eq!(evenly.len(), 5, "{evenly:?}");
    sleep(Duration::from_secs(1)).await;

    // The founder, and one that has just come.
    let begun = Instant::now();
    let (leaving, stays) = ([0, 3], 1);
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
    println!("two nodes are drained after {:?}", begun.elapsed());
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
    println!("5 to 3 nodes after {:?}: replicas and leaderships {evenly:?}", begun.elapsed());
    assert_eq!(evenly.len(), 3, "{evenly:?}");
    sleep(Duration::from_secs(1)).await;

    println!("{}", shoppers.end(&nodes).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn nodes_are_restarted_one_after_the_other_and_no_call_fails() {
    let mut nodes = Nodes::start(3, SHARDS).await;
    let shoppers = Shoppers::begin(&nodes).await;
    for number in nodes.running() {
        sleep(Duration::from_secs(1)).await;
        let begun = Instant::now();
        shoppers.warn_of(number);
        assert!(tokio::task::block_in_place(|| nodes.terminate(number)), "it ends well");
        tokio::task::block_in_place(|| nodes.start_again(number));
        nodes.whole().await;
        shoppers.hear_of(number);
        println!("node {number} was back after {:?}", begun.elapsed());
    }
    sleep(Duration::from_secs(1)).await;
    println!("{}", shoppers.end(&nodes).await);
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_newer_release_takes_the_place_of_an_older_one_node_by_node_and_keeps_it_out_from_then_on() {
    const NEWER: &[&str] = &["--level", "2"];
    let mut nodes = Nodes::start(3, SHARDS).await;
    let shoppers = Shoppers::begin(&nodes).await;
    for number in nodes.running() {
        shoppers.warn_of(number);
        nodes.tell(NEWER);
        assert!(tokio::task::block_in_place(|| nodes.terminate(number)), "it ends well");
        tokio::task::block_in_place(|| nodes.start_again(number));
        nodes.whole().await;
        shoppers.hear_of(number);
        if number == 0 {
            // The others are older still: it can be gone back.
            nodes.tell(&[]);
            shoppers.warn_of(number);
            assert!(tokio::task::block_in_place(|| nodes.terminate(number)), "it ends well");
            tokio::task::block_in_place(|| nodes.start_again(number));
            nodes.whole().await;
            nodes.tell(NEWER);
            assert!(tokio::task::block_in_place(|| nodes.terminate(number)), "it ends well");
            tokio::task::block_in_place(|| nodes.start_again(number));
            nodes.whole().await;
            shoppers.hear_of(number);
        }
    }
    println!("{}", shoppers.end(&nodes).await);

    nodes.kill(2);
    nodes.tell(&[]);
    let log = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut older = nodes.command(2);
    let mut older = older.stdout(Stdio::null()).stderr(log.reopen().expect("it is there")).spawn().expect("it runs");
    let (mut said, deadline) = (String::new(), Instant::now() + PATIENCE);
    while !said.contains("feature level 2") && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
        said = std::fs::read_to_string(log.path()).expect("it is text");
    }
    older.kill().and_then(|()| older.wait()).expect("it is ours");
    assert!(said.contains("feature level 2") && said.contains("upgrade it"), "{said}");
    nodes.tell(NEWER);
    nodes.start_again(2);
    nodes.whole().await;
}
