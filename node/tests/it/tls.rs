//! A cluster that speaks TLS to clients and among its nodes, by the commands of docs/operations/tls.md.

use std::path::Path;
use std::process::{Command, Output};

use proffer_launcher::ReservedPort;
use proffer_node::client::{Client, Target};
use proffer_node::processes::wait_whole;
use proffer_node::tls::Pair;

use crate::nodes::{ALONE, PATIENCE};
use crate::process::{BINARY, Node};

fn run(directory: &Path, arguments: &[&str]) -> Output {
    let output = Command::new(BINARY).args(arguments).current_dir(directory).output().expect("the binary runs");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

#[tokio::test]
async fn nodes_with_certificates_find_each_other_and_clients_that_trust_them() {
    let _alone = ALONE.lock().await;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let directory = directory.path();
    std::fs::write(directory.join("admin.key"), run(directory, &["keys", "draw"]).stdout).expect("written");
    run(directory, &["certs", "init", "node-1", "node-2"]);
    let listen = [[(); 2]; 2].map(|pair| pair.map(|()| ReservedPort::new().expect("there are free ports")));
    let start = |number: usize, more: &[&str]| {
        let [http, peer] = listen[number - 1].each_ref().map(|port| port.address.to_string());
        let [data, certificate, key] =
            ["data-N", "certs/node-N.pem", "certs/node-N-key.pem"].map(|name| name.replace('N', &number.to_string()));
        let mut command = Command::new(BINARY);
        command.current_dir(directory).args(["serve", "--listen", &http, "--peer", &peer, "--data", &data]);
        command.args(["--tls-cert", &certificate, "--tls-key", &key]);
        command.args(["--peer-cert", &certificate, "--peer-key", &key, "--peer-ca", "certs/ca.pem"]).args(more);
        Node::spawn(command)
    };
    let first = start(1, &["--bootstrap", "--admin-key-file", "admin.key"]);
    let second = start(2, &["--join", &listen[0][1].address.to_string()]);
    assert!(first.url.starts_with("https://"), "{}", first.url);
    let key = std::fs::read_to_string(directory.join("admin.key")).expect("it was written").trim().to_owned();
    let target = Target { key, ca: Some(directory.join("certs/ca.pem")), ..Target::dev(second.url.clone()) };
    wait_whole(&Client::new(target.clone()).expect("a client"), 2, PATIENCE).await.expect("both are up");
    let mut metrics = Vec::new();
    Client::new(target.clone()).expect("a client").download("/metrics", &mut metrics).await.expect("a scrape");
    let metrics = String::from_utf8(metrics).expect("text");
    let pair = Pair { certificate: directory.join("certs/node-2.pem"), key: directory.join("certs/node-2-key.pem") };
    for listener in ["clients", "peers"] {
        let expiry = pair.expiry().expect("a certificate");
        let row = format!("proffer_certificate_expiry_timestamp_seconds{{listener=\"{listener}\"}} {expiry}\n");
        assert!(metrics.contains(&row), "{row}");
    }

    run(directory, &["certs", "init", "--out", "other", "node-1"]);
    let plain = Node::start(None);
    let nobody = ReservedPort::new().expect("there are free ports");
    for (mistaken, hint) in [
        (Target { ca: None, ..target.clone() }, "--ca"),
        (Target { ca: Some(directory.join("other/ca.pem")), ..target.clone() }, "--ca"),
        (Target { url: target.url.replace("https", "http"), ..target.clone() }, "use https://"),
        (Target { url: plain.url.replace("http", "https"), ..target.clone() }, "try http://"),
        (Target { url: format!("https://{}", nobody.address), ..target.clone() }, "start a node there"),
    ] {
        let error = Client::new(mistaken).expect("a client").get("/offers").await.expect_err("it is a mistake");
        assert!(error.to_string().contains(hint), "{hint}: {error:#}");
    }
}
