//! The answers to clients that write their request to the end before they read the answer, or that ask for nothing.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

use crate::nodes::PATIENCE;
use crate::process::{BINARY, Node};

/// Writes head and body, then reads to the end.
fn ask(node: &Node, head: &str, body: &[u8]) -> String {
    let mut stream =
        TcpStream::connect(node.url.strip_prefix("http://").expect("an http address")).expect("it listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
    stream.write_all(format!("{head}\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes()).expect("the head is taken");
    stream.write_all(body).expect("the body is taken");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("the answer is read");
    answer
}

fn chunked(body: &[u8]) -> Vec<u8> {
    let mut chunks = Vec::new();
    for chunk in body.chunks(64 * 1024) {
        chunks.extend(format!("{:x}\r\n", chunk.len()).into_bytes());
        chunks.extend_from_slice(chunk);
        chunks.extend(b"\r\n");
    }
    chunks.extend(b"0\r\n\r\n");
    chunks
}

#[test]
fn a_refusal_is_read_by_who_is_still_writing_a_large_body() {
    let node = Node::start(None);
    let body = vec![b' '; 20 * 1024 * 1024];
    let length = format!("Content-Length: {}", body.len());
    let key = "X-API-Key: proffer-dev-key";
    for (status, kind, head) in [
        (413, "too-large", format!("POST /api/v1/offers HTTP/1.1\r\n{key}\r\n{length}")),
        (401, "unauthenticated", format!("POST /api/v1/offers HTTP/1.1\r\n{length}")),
        (404, "not-found", format!("POST /nowhere HTTP/1.1\r\n{key}\r\n{length}")),
        (405, "method-not-allowed", format!("PATCH /api/v1/offers HTTP/1.1\r\n{key}\r\n{length}")),
    ] {
        let answer = ask(&node, &head, &body);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
        assert!(answer.contains("application/problem+json") && answer.contains(kind), "{answer}");
    }
    let head = format!("POST /api/v1/offers HTTP/1.1\r\n{key}\r\nTransfer-Encoding: chunked");
    let answer = ask(&node, &head, &chunked(&body));
    assert!(answer.starts_with("HTTP/1.1 413 ") && answer.contains("too-large"), "{answer}");
}

#[test]
fn who_asks_before_it_sends_a_large_body_is_refused_without_it() {
    let node = Node::start(None);
    let head = "POST /api/v1/offers HTTP/1.1\r\nX-API-Key: proffer-dev-key\r\nExpect: 100-continue\r\nContent-Length: 99999999";
    let answer = ask(&node, head, b"");
    assert!(answer.starts_with("HTTP/1.1 413 "), "{answer}");
}

#[test]
fn a_request_with_two_lengths_hides_no_other() {
    let node = Node::start(None);
    let address = node.url.strip_prefix("http://").expect("an http address");
    // By its length the body is all that follows; by its chunks it ends at once, and another request follows.
    let body = "0\r\n\r\nGET /livez HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let length = format!("Content-Length: {}", body.len());
    for lengths in [["Transfer-Encoding: chunked", &length], [&length, "Transfer-Encoding: chunked"]] {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout can be set");
        let request = format!("POST /nowhere HTTP/1.1\r\nHost: x\r\n{}\r\n\r\n{body}", lengths.join("\r\n"));
        stream.write_all(request.as_bytes()).expect("the request is taken");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("the connection ends");
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{answer}");
    }
}

/// One client opens what it can, at a node that may have few files open.
#[test]
fn idle_connections_take_neither_the_files_of_the_log_nor_the_places_of_others() {
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard_limit, maximum: hard_limit })
        .expect("a process may have what it may have");
    let data = tempfile::tempdir().expect("a directory can be made");
    let mut command = Command::new("sh");
    command.args([
        "-c",
        "ulimit -n 1024 && exec \"$0\" \"$@\"",
        BINARY,
        "serve",
        "--dev",
        "--listen",
        "127.0.0.1:0",
        "--data",
    ]);
    command.arg(data.path());
    let node = Node::spawn(command);
    let address: SocketAddr = node.url.strip_prefix("http://").expect("an http address").parse().expect("an address");
    let idle: Vec<_> = (0..1_100).map(|_| TcpStream::connect(address).expect("it listens")).collect();
    let files = std::fs::read_dir(format!("/proc/{}/fd", node.process.pid())).expect("it runs").count();
    assert!(files < 700, "{files} files are open");
    let other = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be made");
    let answer = other.block_on(async {
        let socket = TcpSocket::new_v4().expect("a socket can be made");
        socket.bind("127.0.0.2:0".parse().expect("an address")).expect("it is this machine's");
        let mut stream = socket.connect(address).await.expect("there is a place");
        let head = "PUT /api/v1/profiles/ann HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-API-Key: proffer-dev-key";
        stream.write_all(format!("{head}\r\nContent-Length: 2\r\n\r\n{{}}").as_bytes()).await.expect("it reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("it answers");
        answer
    });
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    drop(idle);
}
