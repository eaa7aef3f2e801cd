//! `proffer backup`: a cluster is lost, and begins again out of one file.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use proffer_node::client::{Client, Problem};
use reqwest::{Method, StatusCode};
use serde_json::json;
use tokio::time::sleep;

use crate::nodes::{Nodes, eventually, insist, retry};
use crate::process::{BINARY, Node};
use crate::shoppers::{LIMIT, Shoppers};

fn backup(nodes: &Nodes, arguments: &[&str]) -> Output {
    let url = nodes.client(0).target().url.clone();
    Command::new(BINARY).arg("backup").args(arguments).env("PROFFER_URL", url).output().expect("the binary runs")
}

fn output_text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Runs `proffer backup` with the words of `line` in `directory`, and returns its output.
fn run_in(directory: &Path, node: &Node, line: &str) -> String {
    let mut command = Command::new(BINARY);
    command.arg("backup").args(line.split(' ')).current_dir(directory).env("PROFFER_URL", &node.url);
    output_text(&command.output().expect("the binary runs"))
}

#[test]
fn a_failed_download_leaves_no_file() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(None);
    for line in ["create backup --key wrong", "erasures list --key wrong"] {
        assert!(run_in(root.path(), &node, line).contains("401"));
        assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0, "{line}");
    }
}

#[test]
fn keep_deletes_only_the_oldest_backups_of_the_same_cluster_and_only_after_a_success() {
    let root = tempfile::tempdir().unwrap();
    let lost = Node::start(None);
    let node = Node::start(None);
    let create = |node: &Node| {
        let output = run_in(root.path(), node, "create . --keep 2");
        output.split_once("written to ./").unwrap_or_else(|| panic!("{output}")).1.trim().to_owned()
    };
    let [of_lost, _oldest, older, newest] = [&lost, &node, &node, &node].map(create);
    assert!(run_in(root.path(), &node, "create . --keep 1 --key wrong").contains("401"));
    let files = std::fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(files.collect::<BTreeSet<_>>(), BTreeSet::from([of_lost, older, newest]));
}

#[test]
fn a_restore_says_what_it_undoes_and_why_it_refuses_a_directory() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(Some(&root.path().join("live")));
    run_in(root.path(), &node, "create backup");
    for (directory, words) in [
        ("new", &["WARNING: keys that were revoked", "WARNING: emergency exclusions"][..]),
        ("new", &["cannot restore into new: the data directory is not empty"]),
        ("live", &["cannot restore into live: live is in use", "stop the node"]),
    ] {
        let output = run_in(root.path(), &node, &format!("restore backup --data {directory}"));
        assert!(words.iter().all(|words| output.contains(words)), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ops/test-long runs it"]
async fn a_cluster_that_is_lost_begins_again_out_of_a_backup_that_was_taken_under_load() {
    let mut nodes = Nodes::start(3, 4).await;
    let ann = json!({"attributes": {"age": 41}});
    nodes.client(1).put("/profiles/ann", &ann).await.expect("a profile");
    let shoppers = Shoppers::begin(&nodes).await;
    sleep(Duration::from_secs(1)).await;

    let files = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let file = path("cluster.backup");
    let taken = tokio::task::block_in_place(|| backup(&nodes, &["create", &file]));
    assert!(taken.status.success() && output_text(&taken).contains("4 shards"), "{}", output_text(&taken));
    let again = tokio::task::block_in_place(|| backup(&nodes, &["create", &file]));
    assert!(!again.status.success() && output_text(&again).contains("already exists"), "{}", output_text(&again));
    sleep(Duration::from_secs(3)).await;
    println!("{}", shoppers.end(&nodes).await);
    let lost =
        retry(async || nodes.client(2).post("/recommend", &json!({"customerId": "ann", "channel": "web"})).await).await;
    let lost = lost.expect("a decision")["recommendationId"].clone();

    let verified = backup(&nodes, &["verify", &file]);
    assert!(verified.status.success() && output_text(&verified).contains("shard 3"), "{}", output_text(&verified));
    let mut bytes = std::fs::read(&file).expect("it is there");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path("rotten"), bytes).expect("written");
    assert!(!backup(&nodes, &["verify", &path("rotten")]).status.success());

    for number in 0..3 {
        nodes.kill(number);
        nodes.wipe(number);
    }
    let rotten = backup(&nodes, &["restore", &path("rotten"), "--data", &path("nothing")]);
    assert!(!rotten.status.success());
    assert!(!Path::new(&path("nothing")).join("identity").exists(), "what is not whole is no directory of a node");
    let data = nodes.data(0).display().to_string();
    let restored = backup(&nodes, &["restore", &file, "--data", &data]);
    assert!(restored.status.success(), "{}", output_text(&restored));
    nodes.start_all();
    nodes.whole().await;

    let client = nodes.client(2);
    let seen = insist(async || client.get("/profiles/ann").await).await;
    assert_eq!(seen["attributes"], ann["attributes"]);
    let offers = insist(async || client.get("/offers").await).await;
    let sold = offers["items"][0]["id"].as_str().expect("an offer has an id");
    let budget = insist(async || client.get(&format!("/offers/{sold}/budget?consistency=linearizable")).await).await;
    let units =
        ["pool", "inFlight", "free", "reserved", "spent"].map(|place| budget[place].as_u64().expect("a number"));
    assert_eq!(units.iter().sum::<u64>(), LIMIT, "{budget}");
    assert!(units[4] > 0, "some were sold before: {budget}");
    let shown = json!({"customerId": "ann", "recommendationId": lost, "rank": 1, "outcome": "impression", "idempotencyKey": "1"});
    let refused =
        retry(async || client.post("/respond", &shown).await).await.expect_err("it was given in a time that is lost");
    let status = refused.downcast_ref::<Problem>().map(|problem| problem.status);
    assert_eq!(status, Some(StatusCode::GONE), "{refused:#}");
}

#[tokio::test]
async fn after_a_restore_every_personal_code_has_one_owner_and_those_of_the_lost_time_come_last() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(Some(&root.path().join("live")));
    let client = node.client();
    client.post("/offers", &json!({"name": "Gift", "status": "active"})).await.unwrap();
    client.post("/code-pools", &json!({"name": "Gifts", "offerId": "Gift", "kind": "imported"})).await.unwrap();
    let list: String = (0..60).map(|number| format!("GIFT-{number}\n")).collect();
    client.send(Method::POST, "/api/v1/code-pools/Gifts/codes", "text/plain", list.into(), &[]).await.unwrap();
    let code_of = async |client: &Client, customer: u32| {
        let call = json!({"customerId": format!("c{customer}")});
        let answer = insist(async || client.post("/recommend", &call).await).await;
        answer["decisions"][0]["promotion"]["code"].as_str().map(str::to_owned)
    };
    let codes_of = async |node: &Node, customers: Range<u32>| {
        let client = node.client();
        let mut codes = Vec::new();
        for customer in customers {
            // A decision leaves the offer out if its shard does not get a code in time.
            let gets_code = async || {
                let Some(code) = code_of(&client, customer).await else { return false };
                codes.push(code);
                true
            };
            eventually("the customer gets a code", gets_code).await;
        }
        codes
    };
    let kept = codes_of(&node, 0..10).await;
    run_in(root.path(), &node, "create backup");
    let lost = codes_of(&node, 10..13).await;
    run_in(root.path(), &node, "restore backup --data new --shards 3");
    node.kill();

    let node = Node::start(Some(&root.path().join("new")));
    assert_eq!(codes_of(&node, 0..10).await, kept);
    let new = codes_of(&node, 100..150).await;
    assert_eq!(kept.iter().chain(&new).collect::<BTreeSet<_>>().len(), 60);
    let client = node.client();
    for customer in 150..170 {
        assert_eq!(code_of(&client, customer).await, None);
    }
    assert!(!lost.iter().any(|code| new[..10].contains(code)), "{lost:?} {new:?}");
}
