//! Counts the heap allocations of one node for each `recommend`, from the socket to the synced log and back.
//!
//! Run `cargo bench -p proffer-node --bench allocations`. The client is in the same process, and allocates nothing for a call.

use std::alloc::System;
use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, ensure};
use proffer_node::compose::{Composition, Node};
use serde_json::{Value, json};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const OFFERS: usize = 1_000;
/// The calls that are sent together, each on its own connection.
const CONNECTIONS: usize = 32;
const CALLS: usize = 100 * CONNECTIONS;

fn main() -> anyhow::Result<()> {
    let cap = json!({"scope": "profile", "limit": 1_000_000, "per": "day"});
    eprintln!("{:16}{:>14}{:>16}{:>10}", "for each call", "allocations", "reallocations", "bytes");
    measure("takes nothing", &json!([]))?;
    measure("reserves", &json!([cap]))
}

fn measure(name: &str, caps: &Value) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let folder = tempfile::tempdir()?;
    let composition =
        Composition { data: Some(folder.path().to_owned()), ..Composition::alone("127.0.0.1:0".parse()?) };
    let node = runtime.block_on(Node::start(composition))?;
    let connect = |_| TcpStream::connect(node.url.trim_start_matches("http://"));
    let mut streams = (0..CONNECTIONS).map(connect).collect::<Result<Vec<_>, _>>()?;
    let mut buffer = vec![0; 1 << 16];
    streams[0].write_all(&post("/api/v1/import", &catalog(caps)))?;
    read_answer(&mut streams[0], &mut buffer)?;

    let call =
        |number| post("/api/v1/recommend", &json!({"customerId": format!("c{number}"), "channel": "web", "limit": 3}));
    let calls: Vec<_> = (0..CALLS).map(call).collect();
    let mut call_all = || -> anyhow::Result<()> {
        for together in calls.chunks(CONNECTIONS) {
            streams.iter_mut().zip(together).try_for_each(|(stream, call)| stream.write_all(call))?;
            streams.iter_mut().try_for_each(|stream| read_answer(stream, &mut buffer))?;
        }
        Ok(())
    };
    // The first pass creates the profiles and fills the caches.
    call_all()?;
    let region = Region::new(ALLOCATOR);
    call_all()?;
    let counted = region.change();
    let [allocations, reallocations, bytes] =
        [counted.allocations, counted.reallocations, counted.bytes_allocated].map(|total| total as f64 / CALLS as f64);
    eprintln!("{name:16}{allocations:14.1}{reallocations:16.1}{bytes:10.0}");
    drop(streams);
    runtime.block_on(node.stop())
}

fn catalog(caps: &Value) -> Value {
    let offer =
        |n: usize| json!({"name": format!("o{n}"), "status": "active", "priority": 1 + 7 * n % 99, "caps": caps});
    let creative = |n: usize| {
        let name = format!("o{n}");
        let content = json!({"title": format!("Offer {n}")});
        json!({"name": name, "offerId": name, "channelId": "web", "status": "active", "contentType": "json", "content": content})
    };
    let (offers, creatives): (Vec<_>, Vec<_>) = (0..OFFERS).map(|n| (offer(n), creative(n))).unzip();
    json!({"channels": [{"name": "web"}], "offers": offers, "creatives": creatives})
}

fn post(path: &str, body: &Value) -> Vec<u8> {
    let headers = "Host: bench\r\nX-API-Key: proffer-dev-key\r\nContent-Type: application/json";
    let body = body.to_string();
    format!("POST {path} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Reads one response, and checks that its status is 200.
fn read_answer(stream: &mut TcpStream, buffer: &mut [u8]) -> anyhow::Result<()> {
    let mut filled = 0;
    loop {
        let read = stream.read(&mut buffer[filled..])?;
        ensure!(read > 0, "the node closed the connection");
        filled += read;
        let Some((head, body)) = str::from_utf8(&buffer[..filled])?.split_once("\r\n\r\n") else { continue };
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no content-length")?;
        if body.len() >= length.parse()? {
            ensure!(head.starts_with("HTTP/1.1 200"), "the node answered {body}");
            return Ok(());
        }
    }
}
