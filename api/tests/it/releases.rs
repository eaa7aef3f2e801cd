//! The upgrade promise: this build reads the data directory and the backup of each release (docs/adr/0073).
//!
//! A folder in `tests/releases` has both, and the answers that the release itself gave just after writing them.
//! [`record_this_release`] makes such a folder from the scripts beside it.
//!
//! The promise starts with 0.2.0, so 0.1.0 is read only while it has this build's format number.
//! After that, `node/tests/it/older_builds.rs` checks that its data is refused.

use std::collections::BTreeMap;
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proffer_api::admission::rates::Client;
use proffer_cluster::maintenance::backup::restore;
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::ports::disk::{Disk, read_all};
use proffer_cluster::ports::memory_disk::MemoryDisk;
use proffer_cluster::ports::testing::{ManualClock, MemoryNetwork};
use proffer_cluster::types::format::FORMAT;
use proffer_engine::catalog::{EntityKind, Role};
use proffer_engine::time::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::node::{Node, Reply, key_of, ports};

/// The contents of `answers.json`.
#[derive(Deserialize)]
struct Recording {
    /// The time of the answers, in milliseconds since 1970.
    time: i64,
    calls: Vec<Call>,
}

/// A request, and the parts of its answer that must not change.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Call {
    key: String,
    method: String,
    path: String,
    body: String,
    idempotency_key: Option<String>,
    /// False if the answer depends on data that a backup lacks.
    is_in_backup: bool,
    status: u16,
    /// The values in the answer, by JSON pointer.
    answer: BTreeMap<String, Value>,
}

impl Call {
    async fn send(&self, node: &Node) -> Reply {
        let request = Request::builder().method(&*self.method).uri(&self.path);
        let request = match self.path.split('/').nth(1) {
            Some("v1") => {
                request.header("Authorization", format!("Basic {}", STANDARD.encode(format!("{}:", self.key))))
            }
            Some("web") => request.header("Origin", "https://shop.example").header("Host", "offers.example"),
            Some("cluster") => request.header("X-API-Key", key_of(Role::Operator)),
            _ => request.header("X-API-Key", &self.key),
        };
        let request = self.idempotency_key.iter().fold(request, |request, key| request.header("Idempotency-Key", key));
        let (content_type, body) = if self.body.starts_with("--part") {
            ("multipart/form-data; boundary=part", self.body.replace('\n', "\r\n"))
        } else {
            ("application/json", self.body.clone())
        };
        let request = request.header("Content-Type", content_type).extension(Client([203, 0, 113, 7].into()));
        node.send(request.body(Body::from(body)).unwrap()).await
    }
}

fn json_of(reply: &Reply) -> Value {
    serde_json::from_slice(&reply.bytes).unwrap_or_else(|_| String::from_utf8_lossy(&reply.bytes).into())
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases")
}

/// Returns the folder of each version whose data this build must read.
fn releases() -> Vec<PathBuf> {
    let unreleased = folder().join("0.1.0");
    // The format number follows a checksum of four bytes.
    let is_readable = fs::read(unreleased.join("data/identity")).unwrap()[4] == FORMAT;
    let folders = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    folders.filter(|path| is_readable || *path != unreleased).collect()
}

fn read_recording(release: &Path) -> Recording {
    serde_json::from_slice(&fs::read(release.join("answers.json")).unwrap()).unwrap()
}

/// Lets background work finish: the ledger, the decision log and moves between shards.
async fn settle(node: &Node) {
    for _ in 0..10 {
        node.clock.advance(Duration::from_secs(1));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Lists where `found` differs from `expected`. A later release may add members to an object.
fn differences(place: &str, expected: &Value, found: &Value) -> Vec<String> {
    match (expected, found) {
        (Value::Object(members), Value::Object(_)) => members
            .iter()
            .flat_map(|(name, value)| differences(&format!("{place}/{name}"), value, &found[name]))
            .collect(),
        (Value::Array(items), Value::Array(others)) if items.len() == others.len() => {
            (0..items.len()).flat_map(|at| differences(&format!("{place}/{at}"), &items[at], &others[at])).collect()
        }
        _ if expected == found => Vec::new(),
        _ => vec![format!("{place}: {found}, not {expected}")],
    }
}

async fn assert_same_answers(disk: Arc<MemoryDisk>, time: i64, calls: impl Iterator<Item = &Call>) {
    let start = async {
        let node = Node::resume(disk, Timestamp(time)).await;
        settle(&node).await;
        node
    };
    let node =
        tokio::time::timeout(Duration::from_secs(120), start).await.expect("the node can read the release's data");
    let mut faults = Vec::new();
    for call in calls {
        let reply = call.send(&node).await;
        let place = format!("{} {} ", call.method, call.path);
        let found = json_of(&reply);
        faults.extend(differences(&place, &call.status.into(), &reply.status.as_u16().into()));
        for (pointer, expected) in &call.answer {
            faults.extend(differences(
                &(place.clone() + pointer),
                expected,
                found.pointer(pointer).unwrap_or(&Value::Null),
            ));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

async fn assert_directory_is_read(release: &Path) {
    let recording = read_recording(release);
    let disk = Arc::new(MemoryDisk::new());
    for file in fs::read_dir(release.join("data")).unwrap().map(Result::unwrap) {
        let name = file.file_name().into_string().unwrap();
        disk.create(&name).and_then(|()| disk.append(&name, &fs::read(file.path()).unwrap())).unwrap();
    }
    assert_same_answers(disk, recording.time, recording.calls.iter()).await;
}

async fn assert_backup_is_restored(release: &Path) {
    let recording = read_recording(release);
    let disk = Arc::new(MemoryDisk::new());
    let clock = Arc::new(ManualClock::new(Timestamp(recording.time)));
    let backup = Cursor::new(fs::read(release.join("backup")).unwrap());
    restore(ports(&disk, &clock, &MemoryNetwork::new(), "restoring"), backup, None, Vec::new(), None).await.unwrap();
    assert_same_answers(disk, recording.time, recording.calls.iter().filter(|call| call.is_in_backup)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_starts_on_the_data_directory_of_each_release() {
    for release in releases() {
        assert_directory_is_read(&release).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_backup_of_each_release_is_restored() {
    for release in releases() {
        assert_backup_is_restored(&release).await;
    }
}

/// Keeps the scripts and the checks working, even while no committed folder has this build's format.
#[tokio::test(start_paused = true)]
async fn this_build_reads_its_own_recording() {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("recording-{}", std::process::id()));
    // A failed run with the same process id may have left the folder behind.
    let _ = fs::remove_dir_all(&path);
    record(&path).await;
    assert_directory_is_read(&path).await;
    assert_backup_is_restored(&path).await;
    fs::remove_dir_all(&path).unwrap();
}

#[test]
fn the_script_of_the_next_release_creates_every_kind_of_entity() {
    let script = fs::read_to_string(folder().join("state.http")).unwrap();
    let missing: Vec<_> = EntityKind::ALL.iter().filter(|kind| !script.contains(kind.as_str())).collect();
    assert!(missing.is_empty(), "state.http creates no {missing:?}");
}

/// A tenant's run through the scripts.
struct Script {
    /// The answers that a step has named, and the tenant's id as `tenant`.
    named: Value,
}

impl Script {
    /// Replaces each `<name/pointer>` by that part of a named answer.
    fn fill(&self, text: &str) -> String {
        let mut pieces = text.split('<');
        let first = pieces.next().unwrap().to_owned();
        pieces.fold(first, |filled, piece| {
            let (pointer, rest) = piece.split_once('>').unwrap();
            let value = self.named.pointer(&format!("/{pointer}")).unwrap_or_else(|| panic!("no answer has {pointer}"));
            filled + value.as_str().unwrap() + rest
        })
    }

    /// Runs the steps of a script, whose first lines explain their form.
    async fn run(&mut self, node: &Node, file: &str) -> Vec<Call> {
        let script = fs::read_to_string(folder().join(file)).unwrap();
        let mut calls = Vec::new();
        let lines: Vec<&str> = script.lines().filter(|line| !line.starts_with('#')).collect();
        for step in
            lines.chunk_by(|_, next| next.is_empty() || next.starts_with(' ')).filter(|step| !step[0].is_empty())
        {
            let head = self.fill(step[0]);
            let [method, path, options @ ..] = &head.split(' ').collect::<Vec<_>>()[..] else {
                settle(node).await;
                continue;
            };
            let option = |name| options.iter().find_map(|option| option.strip_prefix(name));
            let mut call = Call {
                key: self.named["key"]["key"].as_str().unwrap_or_default().to_owned(),
                method: (*method).to_owned(),
                path: if path.starts_with('/') { (*path).to_owned() } else { format!("/api/v1/{path}") },
                body: self.fill(step[1..].iter().map(|line| line.trim()).collect::<Vec<_>>().join("\n").trim()),
                idempotency_key: option("key=").map(str::to_owned),
                is_in_backup: !options.contains(&"not-in-backup"),
                ..Call::default()
            };
            let reply = call.send(node).await;
            let answer = json_of(&reply);
            call.status = reply.status.as_u16();
            assert!(reply.status.is_success() || options.contains(&"fails"), "{head}: {answer}");
            let mut pointers: Vec<&str> = options.iter().copied().filter(|option| option.starts_with('/')).collect();
            pointers.extend(pointers.is_empty().then_some(""));
            let part = |pointer: &str| answer.pointer(pointer).unwrap_or_else(|| panic!("{head}: {answer}")).clone();
            call.answer = pointers.into_iter().map(|pointer| (pointer.to_owned(), part(pointer))).collect();
            if let Some(name) = option("as=") {
                self.named[name] = answer;
            }
            calls.push(call);
        }
        calls
    }
}

/// Writes the folder of this version.
#[tokio::test(start_paused = true)]
#[ignore = "run by hand, once for each release (CONTRIBUTING.md)"]
async fn record_this_release() {
    let version = env!("CARGO_PKG_VERSION");
    assert!(!version.contains('-'), "{version} is a development version: set the version of the release first");
    let path = folder().join(version);
    assert!(!path.exists(), "{} exists, and the data of a release never changes", path.display());
    record(&path).await;
}

/// Runs the scripts, and writes a folder. One tenant's state is in snapshots, and another's only in the write-ahead log.
async fn record(path: &Path) {
    let [mut first, mut second] =
        ["snapshot", "log"].map(|tenant| Script { named: serde_json::json!({"tenant": tenant}) });
    let node = Node::start().await;
    first.run(&node, "state.http").await;
    node.stop().await;
    let node = Node::resume(Arc::clone(&node.disk), node.clock.wall()).await;
    second.run(&node, "state.http").await;
    assert!(node.call_as(Role::Operator, "POST", "/cluster/scale", r#"{"shards": 3}"#).await.status.is_success());
    // Delivery statistics are saved once a minute.
    for _ in 0..7 {
        settle(&node).await;
    }

    let backup = node.call_as(Role::Operator, "GET", "/cluster/backup", "").await.bytes;
    let disk = node.disk.copy();
    let time = node.clock.wall().0;
    settle(&node).await;
    let calls = [first.run(&node, "questions.http").await, second.run(&node, "questions.http").await].concat();
    node.stop().await;

    fs::create_dir_all(path.join("data")).unwrap();
    for name in disk.list().unwrap() {
        fs::write(path.join("data").join(&name), read_all(&disk, &name, u64::MAX).unwrap()).unwrap();
    }
    fs::write(path.join("backup"), backup).unwrap();
    let lines: Vec<String> = calls.iter().map(|call| serde_json::to_string(call).unwrap()).collect();
    fs::write(path.join("answers.json"), format!("{{\"time\": {time}, \"calls\": [\n{}\n]}}\n", lines.join(",\n")))
        .unwrap();
}
