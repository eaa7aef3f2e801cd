//! Exports spans to a collector. No call waits for the collector: spans that do not fit into the queue are dropped,
//! counted, and reported in the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use axum::http::{Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use opentelemetry::Context;
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    Sampler, SdkTracer, SdkTracerProvider, Span, SpanData, SpanExporter as _, SpanProcessor,
};
use proffer_cluster::types::task;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::client::{self, Http};
use crate::limits::{
    SPANS_ANSWER_BYTES_MAX, SPANS_FLUSH_MAX, SPANS_LOST_REMIND, SPANS_PAUSE, SPANS_SEND_MAX, SPANS_WAITING_MAX,
};

/// The background task that sends spans to a collector. Finishing or dropping this handle ends the task.
#[derive(Debug)]
pub struct OtlpExporter {
    finish: oneshot::Sender<()>,
    ended: JoinHandle<()>,
}

impl OtlpExporter {
    /// Sends the remaining spans, within a timeout.
    pub async fn finish(self) {
        // It ends by itself in no other way.
        let _ = self.finish.send(());
        if timeout(SPANS_FLUSH_MAX, self.ended).await.is_err() {
            tracing::warn!(
                "the last tracing spans did not reach the collector before shutdown; check the collector at --otlp"
            );
        }
    }
}

/// Starts the export to the collector at `traces`. Returns the tracer whose spans are exported, and the exporter.
pub(super) fn start(traces: &Uri) -> anyhow::Result<(SdkTracer, OtlpExporter)> {
    let exporter = SpanExporter::builder().with_http().with_http_client(Connections(client::http(None)?));
    let mut exporter = exporter.with_endpoint(traces.to_string()).build()?;
    let resource = Resource::builder().with_service_name("proffer").build();
    exporter.set_resource(&resource);
    let (sender, waiting) = mpsc::channel(SPANS_WAITING_MAX);
    let lost = Arc::<AtomicU64>::default();
    let (finish, finished) = oneshot::channel();
    let ended = task::spawn(export_batches(exporter, waiting, Arc::clone(&lost), finished));
    let provider = SdkTracerProvider::builder().with_resource(resource).with_span_processor(Queue { sender, lost });
    // What is not to be told of is no span.
    let tracer = provider.with_sampler(Sampler::AlwaysOn).build().tracer("proffer");
    Ok((tracer, OtlpExporter { finish, ended }))
}

async fn export_batches(
    exporter: SpanExporter,
    mut waiting: mpsc::Receiver<SpanData>,
    lost: Arc<AtomicU64>,
    mut finished: oneshot::Receiver<()>,
) {
    let mut last_warning: Option<Instant> = None;
    loop {
        let is_last = timeout(SPANS_PAUSE, &mut finished).await.is_ok();
        let batch: Vec<_> = std::iter::from_fn(|| waiting.try_recv().ok()).take(SPANS_WAITING_MAX).collect();
        let count = batch.len() as u64;
        if count > 0 && !matches!(timeout(SPANS_SEND_MAX, exporter.export(batch)).await, Ok(Ok(()))) {
            lost.fetch_add(count, Ordering::Relaxed);
        }

        let is_time = is_last || last_warning.is_none_or(|last_warning| last_warning.elapsed() >= SPANS_LOST_REMIND);
        if is_time && lost.load(Ordering::Relaxed) > 0 {
            tracing::warn!(
                lost = lost.swap(0, Ordering::Relaxed),
                "tracing spans did not reach the collector; check that the collector at --otlp is running and accepts \
                 OTLP over HTTP; if it does, it cannot keep up, so lower --otlp-sample"
            );
            last_warning = Some(Instant::now());
        }

        if is_last {
            return;
        }
    }
}

/// The queue of spans waiting for export.
#[derive(Debug)]
struct Queue {
    sender: mpsc::Sender<SpanData>,
    lost: Arc<AtomicU64>,
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if self.sender.try_send(span).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// The HTTP client for the collector.
#[derive(Debug)]
struct Connections(Http);

#[async_trait]
impl HttpClient for Connections {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (head, body) = self.0.request(request.map(Full::new)).await?.into_parts();
        let body = Limited::new(body, SPANS_ANSWER_BYTES_MAX).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}
