//! Distributed tracing with OpenTelemetry: a sampled call becomes a tree of spans across nodes (docs/adr/0037).
//!
//! Invariant: a span has the route, node, stage, duration and status, and no client data but the W3C Trace Context.
//!
//! This module samples calls and propagates their context between nodes. `exporter` sends the spans to the collector.

pub mod exporter;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{MatchedPath, Request};
use axum::http::Uri;
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use axum::routing::MethodFilter;
use opentelemetry::Context;
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{Status, TraceContextExt, Tracer};
use opentelemetry_http::HeaderExtractor;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use proffer_api::spans::Spans;
use proffer_cluster::ports::entropy::Entropy;
use proffer_cluster::ports::spans::SpanPropagator;
use tracing::field::Empty;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Instrument, Metadata, Span, Subscriber, error_span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::registry::LookupSpan;

use crate::adapters::entropy::SystemEntropy;
use crate::log::{self, LogFormat};
use crate::spans::exporter::OtlpExporter;

/// The tracing options of a node.
#[derive(Debug, clap::Args)]
pub struct SpansArgs {
    /// OpenTelemetry collector that receives the spans of calls, by OTLP over HTTP: `http://127.0.0.1:4318`.
    #[arg(long, value_name = "URL", value_parser = traces_at)]
    pub otlp: Option<Uri>,
    /// Share of calls to trace, from 0 to 1. Calls with a sampled `traceparent` are always traced.
    #[arg(long, value_name = "SHARE", default_value = "0.01", value_parser = share)]
    pub otlp_sample: f64,
}

impl SpansArgs {
    /// Returns the sampler of calls, if a collector is configured.
    pub fn following(&self) -> Option<Arc<dyn Spans>> {
        self.otlp.as_ref().map(|_| Arc::new(CallSampler { share: self.otlp_sample }) as Arc<dyn Spans>)
    }
}

/// Returns the URL at which a collector accepts spans.
fn traces_at(collector: &str) -> Result<Uri, String> {
    let is_url = collector.starts_with("http://") || collector.starts_with("https://");
    let place = format!("{}/v1/traces", collector.trim_end_matches('/')).parse();
    place.ok().filter(|_| is_url).ok_or_else(|| "must be a URL: http://HOST:PORT".to_owned())
}

fn share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "must be a number from 0 to 1".to_owned())
}

/// Starts logging, and exports spans to the collector at `traces`.
///
/// # Errors
/// When the exporter cannot be created.
///
/// # Panics
/// If logging has already started.
pub fn start(format: LogFormat, traces: &Uri) -> anyhow::Result<OtlpExporter> {
    let (tracer, exporter) = exporter::start(traces)?;
    log::start_with(format, layer(tracer));
    Ok(exporter)
}

/// Returns the layer that passes spans to `tracer`.
fn layer<S, T>(tracer: T) -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    T: Tracer<Span: Send + Sync> + Send + Sync + 'static,
{
    let spans = tracing_opentelemetry::layer().with_tracer(tracer);
    let spans = spans.with_location(false).with_threads(false).with_target(false).with_tracked_inactivity(false);
    // Events are left to the log: what they say of whom is not for others.
    let is_ours = |span: &Metadata<'_>| span.is_span() && span.target().starts_with("proffer_");
    // Of a call that is not followed there is no span, and so there is to be none of its parts.
    let is_traced = dynamic_filter_fn(move |span, context| {
        is_ours(span) && (span.name() == REQUEST || context.lookup_current().is_some())
    });
    let is_traced = is_traced.with_max_level_hint(LevelFilter::DEBUG);
    spans.with_filter(
        is_traced.with_callsite_filter(
            move |span| {
                if is_ours(span) { Interest::sometimes() } else { Interest::never() }
            },
        ),
    )
}

/// Name of a request's root span.
const REQUEST: &str = "request";

/// A sampler that traces every call with a sampled `traceparent` header, and a share of the calls without the header.
#[derive(Clone, Copy, Debug)]
struct CallSampler {
    /// The share, from 0 to 1, of the calls without a trace context that are sampled.
    share: f64,
}

impl Spans for CallSampler {
    fn instrument(&self, node: u64, router: Router) -> Router {
        let following = *self;
        router.layer(from_fn(move |request: Request, next: Next| async move {
            let Some(span) = following.span(node, &request) else { return next.run(request).await };
            let mut response: Response = next.run(request).instrument(span.clone()).await;
            span.set_attribute("http.response.status_code", i64::from(response.status().as_u16()));
            if response.status().is_server_error() {
                span.set_status(Status::error(""));
                response.extensions_mut().insert(span);
            }
            response
        }))
    }
}

impl SpanPropagator for CallSampler {
    fn context(&self) -> Vec<(String, String)> {
        let mut headers = HashMap::new();
        TraceContextPropagator::new().inject(&mut headers);
        headers.into_iter().collect()
    }

    fn resume(&self, node: u64, context: Vec<(String, String)>) -> Span {
        let before = TraceContextPropagator::new().extract(&HashMap::<_, _>::from_iter(context));
        // The node that the client asked has drawn for it.
        if before.span().span_context().is_sampled() { server_span("serve", node, before) } else { Span::none() }
    }
}

impl CallSampler {
    /// Returns the span of a request, if the request is sampled.
    fn span(self, node: u64, request: &Request) -> Option<Span> {
        let before = TraceContextPropagator::new().extract(&HeaderExtractor(request.headers()));
        let is_traced = match before.span().span_context() {
            known if known.is_valid() => known.is_sampled(),
            _ => self.draw(),
        };
        // Anything can be sent as a path or a method: only what a route takes is repeated.
        let method = request.method();
        let is_known = is_traced && MethodFilter::try_from(method.clone()).is_ok();
        let route = request.extensions().get::<MatchedPath>().filter(|_| is_known)?.as_str();
        let span = server_span(&format!("{method} {route}"), node, before);
        span.set_attribute("http.request.method", method.to_string());
        span.set_attribute("http.route", route.to_owned());
        Some(span)
    }

    fn draw(self) -> bool {
        self.share > 0.0 && (SystemEntropy.u64() as f64) < self.share * u64::MAX as f64
    }
}

/// Returns the topmost span of a call on this node.
fn server_span(name: &str, node: u64, parent: Context) -> Span {
    // Of the highest level, so that every line of the log has it, with these fields; attributes are for the collector alone.
    let span = error_span!(REQUEST, trace_id = Empty, otel.name = name, otel.kind = "server");
    span.set_attribute("node", format!("n{node}"));
    // It has not begun: that it can be told where it belongs is certain.
    let _ = span.set_parent(parent);
    let trace_id = span.context().span().span_context().trace_id();
    span.record("trace_id", trace_id.to_string());
    span
}
