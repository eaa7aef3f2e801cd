//! The commands of docs/operations/cluster.md that lead from nothing to a cluster, run as they stand there.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::nodes::ALONE;
use crate::process::BINARY;

/// Shell code that ends the nodes that the commands have started, however far they came.
const BEFORE: &str = "set -euo pipefail; trap 'kill $(jobs -p) || true; wait || true' EXIT\n";
/// Shell code that checks the result of the commands.
const AFTER: &str = r#"
test "$(proffer cluster status --output json | grep -o '"isUp": *true' | wc -l)" = 3
curl -sSf --cacert certs/ca.pem -H "Authorization: Bearer $(cat prometheus.key)" https://localhost:7070/metrics > metrics
grep -q proffer_ready metrics
until PROFFER_URL=https://localhost:7072 proffer catalog export > catalog.json; do sleep 1; done
"#;

/// The first block of commands under a heading.
fn commands(document: &str, heading: &str) -> String {
    let (_, section) = document.split_once(&format!("## {heading}\n")).expect("there is such a section");
    let (_, block) = section.split_once("```shell\n").expect("it has commands");
    block.split_once("```").expect("they end").0.to_owned()
}

/// The same at other ports: those of the document are 707 and 717, and the number of the node.
fn elsewhere(script: &str, first: u32) -> String {
    let parts: Vec<String> = script.split("707").map(|part| part.replace("717", &(first + 10).to_string())).collect();
    parts.join(&first.to_string())
}

#[tokio::test]
#[ignore = "slow: ops/test-long runs it"]
async fn the_way_from_nothing_to_a_cluster_with_tls_is_as_the_document_says() {
    let _alone = ALONE.lock().await;
    let document = include_str!("../../../docs/operations/cluster.md");
    // Other ports than the usual ones, which somebody may use. What a node listens at for others lies 100 higher.
    let first = 2_000 + std::process::id() % 1_000;
    let script = elsewhere(&commands(document, "From nothing to a cluster"), first);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let binaries = Path::new(BINARY).parent().expect("it lies in a directory").display();
    let path = std::env::var("PATH").expect("there is one");
    let mut bash = Command::new("timeout");
    bash.current_dir(directory.path()).env("PATH", format!("{binaries}:{path}")).stdin(Stdio::null());
    let ended = bash
        .args(["120", "bash", "-c", &[BEFORE, &script, &elsewhere(AFTER, first)].concat()])
        .output()
        .expect("there is a bash");
    let log = std::fs::read_to_string(directory.path().join("node-0.log")).unwrap_or_default();
    let printed = [&ended.stdout, &ended.stderr].map(|printed| String::from_utf8_lossy(printed).into_owned()).concat();
    assert!(ended.status.success(), "{script}\n{printed}\n{log}");
}
