//! Streamed responses: NDJSON lines, or the chunks of a file.

use std::convert::Infallible;
use std::future::Future;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream::unfold;
use http_body_util::BodyExt;
use proffer_cluster::types::task;
use proffer_engine::keys::CustomerId;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::limits::{BATCH_LINES_WAITING, BATCH_STALLED, SMALL_ANSWER_BYTES};
use crate::problem::{Document, Problem};

/// A source of the lines of a streamed response. Dropping the source cancels its work.
pub(super) trait Lines: Send + 'static {
    /// Returns the next line, or `None` after the last. A problem ends the stream with a `brokenOff` line.
    fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>, Problem>> + Send;
}

/// Streams `lines` as NDJSON. `place` is a concurrency permit, held until the client has read all or disconnects.
pub(super) fn stream(lines: impl Lines, place: impl Send + 'static) -> Response {
    stream_as("application/x-ndjson", lines, place)
}

/// Streams `lines` like [`stream`], with another content type.
pub(super) fn stream_as(content_type: &'static str, lines: impl Lines, place: impl Send + 'static) -> Response {
    let (sender, receiver) = mpsc::channel(BATCH_LINES_WAITING);
    task::spawn(drive(lines, sender));
    let received = unfold((receiver, place), async |(mut receiver, place)| {
        let line = receiver.recv().await?;
        Some((Ok::<_, Infallible>(line), (receiver, place)))
    });
    let mut response = Response::new(Body::from_stream(Box::pin(received)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

async fn drive(mut lines: impl Lines, sender: mpsc::Sender<Bytes>) {
    let mut is_broken_off = false;
    while !is_broken_off {
        let next = tokio::select! {
            biased;
            () = sender.closed() => return,
            next = lines.next() => next,
        };
        is_broken_off = next.is_err();
        let line = match next {
            Ok(Some(line)) => line,
            Ok(None) => return,
            Err(problem) => line_with("brokenOff", None, "problem", &body_of(problem.into_response()).await),
        };

        // A large line waits until the queue is empty, so the queue holds at most one.
        let room = if line.len() > SMALL_ANSWER_BYTES { BATCH_LINES_WAITING } else { 1 };
        let Ok(Ok(mut permits)) = timeout(BATCH_STALLED, sender.reserve_many(room)).await else { return };
        if let Some(permit) = permits.next() {
            permit.send(line);
        }
    }
}

/// Serializes a value as one NDJSON line.
pub(super) fn line(value: &impl Serialize) -> Bytes {
    let mut bytes = serde_json::to_vec(value).expect("lines can be written");
    bytes.push(b'\n');
    bytes.into()
}

/// Builds an NDJSON line of the given type around JSON that is already serialized.
pub(super) fn line_with(kind: &str, customer: Option<&CustomerId>, member: &str, written: &[u8]) -> Bytes {
    let customer = customer.map(|customer| serde_json::to_string(&*customer.0).expect("text can be written"));
    let customer = customer.map_or(String::new(), |customer| format!(r#","customerId":{customer}"#));
    let head = format!(r#"{{"type":"{kind}"{customer},"{member}":"#);
    [head.as_bytes(), written, b"}\n"].concat().into()
}

/// Returns the schema of a stream's lines: any of `own`, or a line that wraps a decision or a problem document.
pub(super) fn line_schema(own: &[Schema], generator: &mut SchemaGenerator) -> Schema {
    let with_written = json_schema!({
        "type": "object",
        "required": ["type"],
        "properties": {
            "type": {"enum": ["decision", "problem", "brokenOff"]},
            "customerId": {"type": "string"},
            "answer": {"type": "object", "description": "The response to the decision request for this customer."},
            "problem": generator.subschema_for::<Document>(),
        },
        "additionalProperties": false,
    });
    let all = [own, &[with_written]].concat();
    json_schema!({"anyOf": all})
}

/// Returns the body of a response that this node built in memory.
pub(super) async fn body_of(written: Response) -> Bytes {
    written.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Large lines without end, and their number so far.
    struct Large(Arc<AtomicUsize>);

    impl Lines for Large {
        async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(Some(vec![0; SMALL_ANSWER_BYTES + 1].into()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_stream_holds_few_large_lines_and_keeps_its_place() {
        let made = Arc::new(AtomicUsize::new(0));
        let place = Arc::new(());
        let mut body = stream(Large(Arc::clone(&made)), Arc::clone(&place)).into_body();
        for _ in 0..3 {
            body.frame().await.unwrap().unwrap();
        }
        tokio::time::sleep(2 * BATCH_STALLED).await;
        assert_eq!((made.load(Ordering::Relaxed), Arc::strong_count(&place)), (3 + 2, 2));
        drop(body);
        assert_eq!(Arc::strong_count(&place), 1);
    }
}
