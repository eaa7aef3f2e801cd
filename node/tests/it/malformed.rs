//! Requests from hostile or broken clients.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use proffer_cluster::ports::entropy::Entropy;
use proffer_cluster::ports::testing::SeededEntropy;

use crate::process::Node;

/// Sent unless `PROFFER_MALFORMED` says how many.
const REQUESTS: usize = 4_000;
const CLIENTS: usize = 4;
/// A leak of a kilobyte a request is ten times as much in a run of a hundred thousand.
const GROWTH_KB_MAX: u64 = 64 * 1_024;

const BODIES: [&str; 6] = [
    r#"{"customerId": "ann", "channel": "web"}"#,
    r#"{"customerId": "ann", "customerId": "bob"}"#,
    r#"{"customerId": 1e999}"#,
    "{\"customerId\": \"\u{0}\"}",
    "[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[",
    "",
];

/// A request with something wrong: in its head, in what it says of its body, or anywhere, by flipped and missing bytes.
fn malformed(entropy: &SeededEntropy) -> Vec<u8> {
    let below = |count: usize| usize::try_from(entropy.u64() % count as u64).expect("it is less than a usize");
    let body = BODIES[below(BODIES.len())];
    let length = match below(4) {
        0 => "Content-Length: 99999999999999999999".to_owned(),
        1 => format!("Content-Length: {}\r\nTransfer-Encoding: chunked", body.len()),
        2 => format!("Content-Length: {}", body.len().saturating_sub(below(9))),
        _ => format!("Content-Length: {}", body.len()),
    };
    let path = ["/api/v1/recommend", "/api/v1/offers/%ff", "/api/v1/offers?limit=-1", "//", "*"][below(5)];
    let filler = "x".repeat(below(3) * 30_000);
    let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nX-API-Key: proffer-dev-key\r\nX-Filler: {filler}\r\n");
    let mut bytes = format!("{head}Content-Type: application/json\r\n{length}\r\n\r\n{body}").into_bytes();
    for _ in 0..below(6) {
        let place = below(bytes.len());
        bytes[place] ^= 1 << below(8);
    }
    if below(3) == 0 {
        bytes.truncate(below(bytes.len()));
    }
    bytes
}

fn send(address: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout can be set");
    // It may have heard enough before the end: then writing or reading fails, as it should.
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(std::net::Shutdown::Write);
    let _ = stream.read_to_end(&mut Vec::new());
}

fn memory_kb(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.process.pid())).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("Linux tells it");
    line.trim().trim_end_matches(" kB").parse().expect("it is a number")
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn whatever_strangers_send_the_node_goes_on_and_keeps_none_of_it() {
    let requests = std::env::var("PROFFER_MALFORMED").map_or(REQUESTS, |count| count.parse().expect("a number"));
    let node = Node::start(None);
    let address = node.url.strip_prefix("http://").expect("an http address");
    let send_all = |requests: usize, seed: u64| {
        std::thread::scope(|scope| {
            for client in 0..CLIENTS {
                let entropy = SeededEntropy::new(seed + client as u64);
                scope.spawn(move || (0..requests / CLIENTS).for_each(|_| send(address, &malformed(&entropy))));
            }
        });
    };
    send_all(REQUESTS / 4, 1);
    let before = memory_kb(&node);
    send_all(requests, 100);
    let after = memory_kb(&node);
    assert!(after < before + GROWTH_KB_MAX, "{requests} requests left {before} kB at {after} kB");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    let metrics = runtime.block_on(async {
        let asked = reqwest::Client::new().get(format!("{}/metrics", node.url)).header("X-API-Key", "proffer-dev-key");
        asked.send().await.expect("the node serves").text().await.expect("it is text")
    });
    assert!(metrics.lines().any(|line| line == "proffer_http_panics_total 0"), "{metrics}");
    assert!(metrics.lines().any(|line| line == "proffer_ready 1"), "{metrics}");
    assert!(node.terminate(), "it ends well");
}
