//! The spans that a collector gets for a call that one node takes and another answers, and nodes whose collector is not there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::routing::post;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value as AnyValue;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use reqwest::Method;
use serde_json::json;

use crate::nodes::{Nodes, insist};
use crate::process::{BINARY, Node};

#[path = "it/nodes.rs"]
#[expect(dead_code, reason = "other tests need the rest of it")]
mod nodes;
#[path = "it/process.rs"]
#[expect(dead_code, reason = "other tests need the rest of it")]
mod process;

/// The header of a caller in trace `ab…` and span `cd…`.
const TRACEPARENT: (&str, &str) = ("traceparent", "00-abababababababababababababababab-cdcdcdcdcdcdcdcd-01");

/// Takes what it is told of over OTLP/HTTP.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Bytes>>>);

impl Collector {
    /// One that listens, and its URL.
    async fn listen() -> (Collector, String) {
        let collector = Collector::default();
        let received = collector.clone();
        let take = async move |body: Bytes| received.0.lock().expect("no holder panics").push(body);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("there are free ports");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let router = Router::new().route("/v1/traces", post(take));
        tokio::spawn(async move { axum::serve(listener, router).await });
        (collector, url)
    }

    /// All bytes of it.
    fn received(&self) -> Vec<u8> {
        self.0.lock().expect("no holder panics").concat()
    }

    /// Spans by their id.
    fn spans(&self) -> BTreeMap<Vec<u8>, Span> {
        let received = self.0.lock().expect("no holder panics").clone();
        let received = received.into_iter().map(|body| ExportTraceServiceRequest::decode(body).expect("it is of OTLP"));
        let spans = received
            .flat_map(|received| received.resource_spans)
            .flat_map(|received| received.scope_spans)
            .flat_map(|received| received.spans);
        spans.map(|span| (span.span_id.clone(), span)).collect()
    }
}

fn attribute(span: &Span, name: &str) -> String {
    let value = span.attributes.iter().find(|attribute| attribute.key == name).and_then(|found| found.value.clone());
    match value.and_then(|value| value.value) {
        Some(AnyValue::StringValue(text)) => text,
        other => format!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_another_node_answers_is_one_trace_with_spans_of_both() {
    let (collector, url) = Collector::listen().await;
    let options = vec!["--otlp", url.leak(), "--otlp-sample", "0"].leak();
    let mut cluster = Nodes::with(2, 4, options).await;
    let import = json!({
        "channels": [{"name": "web"}],
        "offers": [{"name": "rare", "status": "active", "caps": [{"scope": "profile", "limit": 3}]}],
    });
    insist(async || cluster.client(0).post("/import?wait=all", &import).await).await;
    let customer = "nobody-else";
    let leader = cluster.leader(customer).await;
    let asked = cluster.client(cluster.other(leader));
    let body = serde_json::to_vec(&json!({"customerId": customer, "channel": "web"})).unwrap();
    let headers = [TRACEPARENT, ("Idempotency-Key", "once")];
    let call = async || asked.send(Method::POST, "/api/v1/recommend", "application/json", body.clone(), &headers).await;
    assert_eq!(insist(call).await["count"], 1);
    // What still waits is sent before they end.
    assert!(cluster.terminate(0) && cluster.terminate(1));

    let spans = collector.spans();
    assert!(spans.values().all(|span| span.trace_id == [0xab; 16]), "no other call is followed: {spans:?}");
    let mut span = spans.values().find(|span| span.name == "commit").expect("what was taken was committed");
    let answering = span.parent_span_id.clone();
    let mut way = Vec::new();
    while let Some(above) = spans.get(&span.parent_span_id) {
        way.push((above.name.as_str(), attribute(above, "node"), attribute(above, "http.response.status_code")));
        span = above;
    }
    assert_eq!(span.parent_span_id, [0xcd; 8]);
    let [(answered, there, _), (forwarded, ..), (taken, here, _)] = &way[..] else { panic!("{way:?}") };
    assert_eq!([*answered, *forwarded, *taken], ["serve", "forward", "POST /api/v1/recommend"]);
    assert!(there != here && there.starts_with('n') && here.starts_with('n'), "{way:?}");
    assert!(way[2].2.contains("200"), "{way:?}");
    let stages = spans.values().filter(|span| span.parent_span_id == answering).map(|span| span.name.as_str());
    assert_eq!(stages.collect::<BTreeSet<_>>(), BTreeSet::from(["commit", "decide", "queue"]));
    for secret in [customer, "proffer-dev-key", "once", "rare"] {
        assert!(
            !collector.received().windows(secret.len()).any(|bytes| bytes == secret.as_bytes()),
            "{secret} is told"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_collector_that_is_gone_or_silent_stops_no_node() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let gone = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    for collector in [silent.local_addr().unwrap(), gone] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut command = Command::new("sh");
        let line = format!("exec {BINARY} serve --dev --ephemeral --listen 127.0.0.1:0 2> {}", log.path().display());
        command.args(["-c", &format!("{line} --otlp http://{collector} --otlp-sample 1")]);
        let node = Node::spawn(command);
        let client = node.client();
        for number in 0..100 {
            let profile = json!({"attributes": {"number": number}});
            insist(async || client.put(&format!("/profiles/c{number}"), &profile).await).await;
        }
        let in_vain = [TRACEPARENT, ("X-Min-Catalog-Revision", "1000000")];
        let refused = client.send(Method::GET, "/api/v1/offers", "application/json", Vec::new(), &in_vain).await;
        assert!(refused.is_err());
        assert!(node.terminate());
        let log_text = std::fs::read_to_string(log.path()).unwrap();
        assert!(log_text.contains("did not reach the collector"), "{log_text}");
        let failed =
            log_text.lines().find(|line| line.contains("failed")).expect("the log tells of a call that failed");
        assert!(failed.contains(&"ab".repeat(16)) && failed.contains("GET /api/v1/offers"), "{failed}");
    }
}
