//! Answers that are streamed as they come: a line of JSON each, or the parts of a file.

use std::convert::Infallible;
use std::future::Future;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::Response;
use futures_util::stream::unfold;
use http_body_util::BodyExt;
use proffer_engine::keys::CustomerId;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::limits::{BATCH_LINES_WAITING, BATCH_STALLED};
use crate::problem::Document;

/// A source of lines.
pub(super) trait Lines: Send + 'static {
    /// The next one; `None` after the last. What is under way ends when this is dropped.
    fn next(&mut self) -> impl Future<Output = Option<Bytes>> + Send;
}

/// Answers with `lines`, to their end or until nobody takes them. `place` is held as long.
pub(super) fn stream(lines: impl Lines, place: impl Send + 'static) -> Response {
    stream_as("application/x-ndjson", lines, place)
}

/// The same, of another type than lines of JSON.
pub(super) fn stream_as(content_type: &'static str, lines: impl Lines, place: impl Send + 'static) -> Response {
    let (sender, receiver) = mpsc::channel(BATCH_LINES_WAITING);
    tokio::spawn(async move {
        drive(lines, sender).await;
        drop(place);
    });
    let received = unfold(receiver, async |mut receiver| {
        let line = receiver.recv().await?;
        Some((Ok::<_, Infallible>(line), receiver))
    });
    let mut response = Response::new(Body::from_stream(Box::pin(received)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

async fn drive(mut lines: impl Lines, sender: mpsc::Sender<Bytes>) {
    loop {
        let line = tokio::select! {
            biased;
            () = sender.closed() => return,
            line = lines.next() => line,
        };
        let Some(line) = line else { return };
        if !matches!(timeout(BATCH_STALLED, sender.send(line)).await, Ok(Ok(()))) {
            return;
        }
    }
}

/// A line of its own.
pub(super) fn line(word: &impl Serialize) -> Bytes {
    let mut bytes = serde_json::to_vec(word).expect("words can be written");
    bytes.push(b'\n');
    bytes.into()
}

/// A line of this type with JSON that is written already.
pub(super) fn line_with(kind: &str, customer: Option<&CustomerId>, member: &str, written: &[u8]) -> Bytes {
    let customer = customer.map(|customer| serde_json::to_string(&*customer.0).expect("text can be written"));
    let customer = customer.map_or(String::new(), |customer| format!(r#","customerId":{customer}"#));
    let head = format!(r#"{{"type":"{kind}"{customer},"{member}":"#);
    [head.as_bytes(), written, b"}\n"].concat().into()
}

/// Returns the schema of streamed lines: one of `own`, or a line that wraps a response written elsewhere.
pub(super) fn line_schema(own: &[Schema], generator: &mut SchemaGenerator) -> Schema {
    let with_written = json_schema!({
        "type": "object",
        "required": ["type"],
        "properties": {
            "type": {"enum": ["decision", "problem", "brokenOff"]},
            "customerId": {"type": "string"},
            "answer": {"type": "object", "description": "As that customer's call would be answered."},
            "problem": generator.subschema_for::<Document>(),
        },
        "additionalProperties": false,
    });
    let all = [own, &[with_written]].concat();
    json_schema!({"anyOf": all})
}

/// Returns the body of a node's response, which is entirely in memory.
pub(super) async fn body_of(written: Response) -> Bytes {
    written.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default()
}
