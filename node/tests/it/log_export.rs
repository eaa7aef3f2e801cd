//! The decision log of real processes: what outlives a restart or a removal, and how `proffer export log` resumes.

use std::path::Path;
use std::process::{Command, Output};

use proffer_node::client::Client;
use serde_json::{Value, json};

use crate::nodes::{Nodes, eventually, insist};
use crate::process::{BINARY, Node};

async fn add_offer(client: &Client) {
    let catalog = json!({"channels": [{"name": "web"}], "offers": [{"name": "Tea \"green\",\n", "status": "active"}]});
    insist(async || client.post("/import?wait=all", &catalog).await).await;
    insist(async || client.put("/settings?wait=all", &json!({"tracePercent": 100})).await).await;
}

async fn recommend(client: &Client, customer: &str) -> Value {
    insist(async || client.post("/recommend", &json!({"customerId": customer, "channel": "web"})).await).await
}

pub fn run(url: &str, folder: &Path, line: &str) -> Output {
    let mut command = Command::new(BINARY);
    command.args(line.split(' ')).env("PROFFER_URL", url).current_dir(folder);
    tokio::task::block_in_place(|| command.output()).expect("the binary runs")
}

/// Runs a command that must succeed, and returns the JSON lines that it has printed.
pub fn printed(url: &str, folder: &Path, line: &str) -> Vec<Value> {
    let output = run(url, folder, line);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::Deserializer::from_slice(&output.stdout).into_iter().map_while(Result::ok).collect()
}

pub fn refusal(url: &str, folder: &Path, line: &str) -> String {
    let output = run(url, folder, line);
    assert!(!output.status.success(), "{line} has succeeded");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

async fn assert_replays(client: &Client, record: &Value) {
    let path = format!("/traces/{}", record["traceId"].as_str().expect("every decision is traced"));
    let kept = insist(async || client.get(&path).await).await;
    let replayed = client.post("/replay", &json!({"trace": kept["trace"]})).await.expect("the trace is replayed");
    assert_eq!(replayed["same"], true, "{replayed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_traces_and_delivery_statistics_outlive_a_restart() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let node = Node::start(Some(data.path()));
    add_offer(&node.client()).await;
    let answer = recommend(&node.client(), "ann").await;
    let path = format!("/offers/{}/delivery", answer["decisions"][0]["offerId"].as_str().expect("an offer"));
    let proposed = async |client: Client| anyhow::Ok(client.get(&path).await?["week"]["proposed"].clone());
    eventually("the decision is explained", async || proposed(node.client()).await.is_ok_and(|count| count == 1)).await;
    let export = |node: &Node| printed(&node.url, data.path(), "export log --types proposition,gap");
    let before = export(&node);
    assert!(node.terminate());

    let node = Node::start(Some(data.path()));
    assert_eq!(insist(async || proposed(node.client()).await).await, 1);
    assert_eq!(export(&node), before);
    assert_replays(&node.client(), &before[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_keeps_its_position_and_refuses_to_continue_another_one() {
    let node = Node::start(None);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let url = &node.url;
    let folder = folder.path();
    add_offer(&node.client()).await;
    let stream = "export log --cursor-file cursor --types proposition";
    assert!(printed(url, folder, stream).is_empty());
    recommend(&node.client(), "ann").await;
    // The empty run has fixed the start.
    assert_eq!(printed(url, folder, &format!("{stream} --from 2100-01-01"))[0]["customerId"], "ann");
    assert!(printed(url, folder, stream).is_empty());
    assert!(refusal(url, folder, "export log --cursor-file cursor").contains("--types proposition"));

    printed(url, folder, "export log --to lake");
    std::fs::remove_dir_all(folder.join("lake/_manifests")).expect("the export has manifests");
    assert!(refusal(url, folder, "export log --to lake").contains("files without a manifest"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn removed_nodes_leave_their_records_and_traces_behind() {
    let mut nodes = Nodes::start(3, 2).await;
    let folder = tempfile::tempdir().expect("a temporary directory");
    add_offer(&nodes.client(0)).await;
    for number in 0..30 {
        recommend(&nodes.client(number % 3), &format!("c{number}")).await;
    }
    let url = nodes.url(0);
    let client = nodes.client(0);
    let export = || printed(&url, folder.path(), "export log --types proposition");
    let by_id = |mut records: Vec<Value>| {
        records.sort_by_key(|record| record["id"].to_string());
        records
    };
    let before = by_id(export());
    assert_eq!(before.len(), 30);
    // The newest node inherits from the second, and then passes both logs on.
    for number in [1, 2] {
        let name = nodes.cluster(number, "/cluster/status").await["node"].as_str().expect("a name").to_owned();
        printed(&url, folder.path(), &format!("cluster drain {name}"));
        printed(&url, folder.path(), &format!("cluster remove {name} --reduce-redundancy"));
        printed(&url, folder.path(), "cluster wait --timeout 60");
        nodes.kill(number);
        assert_eq!(by_id(export()), before);
    }
    assert!(nodes.terminate(0));
    nodes.start_again(0);
    insist(async || client.get("/decision-log").await).await;
    assert_eq!(by_id(export()), before);
    for record in &before {
        assert_replays(&client, record).await;
    }
    insist(async || client.call(reqwest::Method::DELETE, "/api/v1/profiles/c1", &Value::Null).await).await;
    assert_eq!(export().len(), 29);
}
