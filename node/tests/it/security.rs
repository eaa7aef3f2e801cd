//! The findings of the security review that need a real process (docs/security.md).

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use reqwest::Method;
use serde_json::{Value, json};

use crate::nodes::eventually;
use crate::process::{BINARY, Node};

/// Starts a node under the usual umask.
fn serve(data: &Path, options: &[&str]) -> Node {
    let mut command = Command::new("sh");
    command.args(["-c", r#"umask 022 && exec "$0" "$@""#, BINARY, "serve", "--dev", "--shards", "2"]);
    command.args(["--listen", "127.0.0.1:0", "--data"]).arg(data).args(options);
    Node::spawn(command)
}

/// Runs a command in `directory`, and returns its output.
fn run(directory: &Path, url: &str, line: &str) -> String {
    let output = Command::new(BINARY)
        .args(line.split(' '))
        .current_dir(directory)
        .env("PROFFER_URL", url)
        .output()
        .expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

async fn add(node: &Node, customer: &str) -> anyhow::Result<Value> {
    node.client()
        .put(&format!("/profiles/{customer}"), &json!({"attributes": {"mail": format!("{customer}@example.com")}}))
        .await
}

async fn erase(node: &Node, customer: &str) {
    node.client()
        .call(Method::DELETE, &format!("/api/v1/profiles/{customer}"), &Value::Null)
        .await
        .expect("it is erased");
}

#[test]
fn only_its_owner_can_read_a_data_directory() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    assert!(serve(&data, &[]).terminate());
    for path in std::fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path()).chain([data]) {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    }
}

#[tokio::test]
async fn an_erased_customer_leaves_the_disk_of_a_quiet_node() {
    let data = tempfile::tempdir().unwrap();
    let is_in = |extension: &str| {
        let files = std::fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path());
        let mut contents = files
            .filter(|path| path.to_string_lossy().ends_with(extension))
            .filter_map(|path| std::fs::read(path).ok());
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains("forget-me"))
    };
    let node = serve(data.path(), &["--erase-within", "4"]);
    for customer in ["forget-me", "ben"] {
        add(&node, customer).await.unwrap();
    }
    assert!(is_in(".log"), "a compressed entry would hide the customer from this test");
    eventually("a snapshot holds the customer", async || is_in(".snap")).await;
    erase(&node, "forget-me").await;
    eventually("no file holds the customer", async || !is_in("")).await;
    node.kill();
    serve(data.path(), &[]).client().get("/profiles/ben").await.unwrap();
}

#[tokio::test]
async fn a_restore_leaves_out_the_customers_who_were_erased_since() {
    let root = tempfile::tempdir().unwrap();
    let node = serve(&root.path().join("old"), &[]);
    let proffer = |line| run(root.path(), &node.url, line);
    for customer in ["ann", "visitor", "ben"] {
        add(&node, customer).await.unwrap();
    }
    proffer("backup create backup");
    node.client().post("/profiles/ann/merge", &json!({"from": "visitor"})).await.unwrap();
    erase(&node, "ann").await;
    assert!(proffer("backup restore backup --data careless").contains("WARNING: customers"));
    assert!(proffer("backup erasures list").starts_with("2 erasures"));
    // Neither a wrong file name nor the restored cluster, which knows no erasure, loses anything.
    assert!(proffer("backup erasures backup").contains("is not a valid list"));
    let careless = serve(&root.path().join("careless"), &[]);
    assert!(run(root.path(), &careless.url, "backup erasures list").starts_with("0 erasures"));
    assert!(proffer("backup restore backup --data new --erasures list").contains("2 erased profiles"));
    let restored = serve(&root.path().join("new"), &[]);
    for (customer, is_there) in [("ann", false), ("visitor", false), ("ben", true)] {
        assert_eq!(restored.client().get(&format!("/profiles/{customer}")).await.is_ok(), is_there, "{customer}");
    }
}

#[tokio::test]
async fn a_restore_and_an_import_replay_exported_opt_outs_but_bring_no_erased_customer_back() {
    let root = tempfile::tempdir().unwrap();
    let node = serve(&root.path().join("old"), &[]);
    let client = node.client();
    let proffer = |line| run(root.path(), &node.url, line);
    let opt_out = async |customer: &str, channel: &str| {
        let body = json!({"optOuts": [{"scope": "channel", "id": channel}]});
        client.put(&format!("/profiles/{customer}/preferences"), &body).await.unwrap();
    };
    let count = async |node: &Node, customer: &str| {
        node.client().get(&format!("/profiles/{customer}/preferences")).await.unwrap()["optOuts"]
            .as_array()
            .unwrap()
            .len()
    };
    client.post("/channels?wait=all", &json!({"name": "mail"})).await.unwrap();
    add(&node, "ann").await.unwrap();
    proffer("backup create backup");
    let sms = client.post("/channels?wait=all", &json!({"name": "sms"})).await.unwrap();
    for (customer, channel) in [("ann", "mail"), ("visitor:shop:v", "mail"), ("ben", "mail"), ("eve", "sms")] {
        opt_out(customer, channel).await;
    }
    assert_eq!(proffer("export opt-outs opt-outs.ndjson"), "opt-outs.ndjson: opt-outs written: 4\n");
    assert_eq!(root.path().join("opt-outs.ndjson").metadata().unwrap().permissions().mode() & 0o077, 0);
    erase(&node, "ben").await;
    proffer("backup erasures list");
    // An export that fails keeps the last one.
    assert!(proffer("export opt-outs opt-outs.ndjson --key wrong").contains("error"));
    assert!(
        proffer("backup restore backup --data new --opt-outs list")
            .contains("list:1: this line is not an exported opt-out")
    );
    assert!(proffer("backup restore backup --data careless").contains("WARNING: opt-outs since this backup are lost"));

    let output = proffer("backup restore backup --data new --erasures list --opt-outs opt-outs.ndjson");
    assert!(
        output.contains("3 opt-outs were replayed, and 1 of erased") && output.contains("opt-outs name 1 channels"),
        "{output}"
    );
    let restored = serve(&root.path().join("new"), &[]);
    for (customer, expected) in [("ann", 1), ("visitor:shop:v", 1), ("ben", 1)] {
        assert_eq!(count(&restored, customer).await, expected, "{customer}");
    }
    assert!(restored.client().get("/profiles/ann").await.unwrap()["attributes"]["mail"].is_string());
    let usage = restored.client().get("/usage").await.unwrap();
    let mut tables = usage["items"].as_array().unwrap().iter();
    // The fullest of the two shards stands for both.
    assert_eq!(tables.find(|item| item["table"] == "visitorOptOuts").unwrap()["used"], 2);

    let catalog = json!({"channels": [{"id": sms["id"], "name": "sms"}]});
    restored.client().post("/import?wait=all", &catalog).await.unwrap();
    assert_eq!(count(&restored, "eve").await, 1);

    let file = root.path().join("opt-outs.ndjson");
    let of_newer_tenant = std::fs::read_to_string(&file).unwrap().replace("\"default\"", "\"newer\"");
    std::fs::write(file, of_newer_tenant).unwrap();
    let output = proffer("backup restore backup --data partial --opt-outs opt-outs.ndjson");
    assert!(output.contains("WARNING: 4 opt-outs name a tenant"), "{output}");

    // The restored cluster's first export replaces the file, so the restore names a copy.
    run(root.path(), &restored.url, "export opt-outs opt-outs.ndjson");
    let again = proffer("backup restore backup --data again --opt-outs opt-outs.ndjson");
    assert!(again.contains("an earlier restore left opt-outs in"), "{again}");
    let copy = output.split(' ').find_map(|word| word.lines().next()?.strip_suffix("opt-outs.ndjson.")).unwrap();
    let output = run(root.path(), &restored.url, &format!("import {copy}opt-outs.ndjson"));
    assert!(output.contains("opt-outs written: 4"), "{output}");
    assert!(restored.client().get("/profiles/ben").await.is_err());
    assert_eq!(run(root.path(), &restored.url, "export opt-outs").lines().count(), 4);
}

#[test]
fn a_restore_with_an_empty_export_of_opt_outs_does_not_ask_for_one() {
    let root = tempfile::tempdir().unwrap();
    let node = serve(&root.path().join("old"), &[]);
    let proffer = |line| run(root.path(), &node.url, line);
    proffer("backup create backup");
    proffer("export opt-outs opt-outs.ndjson");
    let output = proffer("backup restore backup --data new --opt-outs opt-outs.ndjson");
    assert!(output.contains("the export is empty") && !output.contains("--opt-outs"), "{output}");
}

#[tokio::test]
async fn a_node_that_is_low_on_memory_takes_no_more_data_and_still_erases() {
    let data = tempfile::tempdir().unwrap();
    add(&serve(data.path(), &[]), "ann").await.unwrap();
    let node = serve(data.path(), &["--memory-limit", "1"]);
    let is_refused = async || {
        erase(&node, "ben").await;
        add(&node, "ben").await.is_err_and(|error| error.to_string().contains("low on memory"))
    };
    eventually("a new customer is refused", is_refused).await;
    add(&node, "ann").await.unwrap();
    erase(&node, "ann").await;
    let output = run(data.path(), &node.url, "cluster doctor");
    assert!(output.contains("n1: low on memory"), "{output}");
}

#[test]
fn a_key_comes_from_a_file_and_a_public_file_is_warned_of() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(None);
    let file = root.path().join("key");
    std::fs::write(&file, "proffer-dev-key\n").unwrap();
    for (mode, warns) in [(0o644, true), (0o600, false)] {
        std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
        let output = run(root.path(), &node.url, "keys list --key wrong --key-file key");
        assert!(output.contains("admin") && output.contains("chmod") == warns, "{output}");
    }
}

fn status_of(node: &Node, headers: &str) -> String {
    let mut stream = TcpStream::connect(node.url.trim_start_matches("http://")).expect("it listens");
    stream.write_all(format!("GET /livez HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).expect("the head is taken");
    let mut line = [0; 12];
    stream.read_exact(&mut line).expect("it answers");
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[test]
fn a_stranger_gets_little_memory_for_a_head() {
    let node = Node::start(None);
    assert_eq!(
        [16_000, 70_000].map(|bytes| status_of(&node, &format!("Host: x\r\nX-Long: {}", "x".repeat(bytes)))),
        ["200", "431"]
    );
}

#[test]
fn a_request_needs_one_host_and_no_coding_but_chunks() {
    let node = Node::start(None);
    for headers in ["Accept: */*", "Host: x\r\nHost: y", "Host: x\r\nTransfer-Encoding: gzip, chunked"] {
        assert_eq!(status_of(&node, headers), "400", "{headers}");
    }
}
