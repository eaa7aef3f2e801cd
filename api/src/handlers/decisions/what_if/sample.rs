//! What-if analysis over current customer profiles, using dry-run decisions. Streams progress lines, then the report.

use std::sync::Arc;

use axum::body::Bytes;
use axum::response::Response;
use proffer_engine::decide::analysis::what_if::Comparison;
use proffer_engine::decide::trace::Trace;
use proffer_engine::record;
use proffer_engine::value::Value;
use schemars::{Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::report::Report;
use super::variant::Variant;
use crate::context::app::App;
use crate::context::request::RequestContext;
use crate::handlers::decisions::batch_run::{BatchRun, BatchSpec, RequestTemplate, Step};
use crate::handlers::lines::{self, Lines, line, stream};
use crate::handlers::pausing::offloaded;
use crate::limits::{WHAT_IF_PROFILES, WHAT_IF_PROFILES_PROGRESS, WHAT_IF_TRACES_AT_ONCE};
use crate::problem::Problem;
use crate::tokens::traces;
use crate::wire::batch::Word;
use crate::wire::field::Name;

record! {
    /// A sample of customers, and the request to make for each.
    pub struct Sample {
        /// Selects the customers in this segment. If omitted, all customers.
        pub segment: Option<Name> => "segment" = None,
        /// Also selects the visitors of sites.
        pub include_visitors: bool => "includeVisitors" = false,
        /// Maximum number of customers in the sample.
        pub limit: u32 => "limit" = WHAT_IF_PROFILES,
        /// The request to make for each customer, as in `batch-decisions`.
        pub request: Value => "request",
    }
}

impl Sample {
    /// Validates the sample against the maximum size `max_size`, and returns the batch of dry runs that draws it.
    pub(super) fn spec(&self, ctx: &RequestContext, max_size: u32) -> Result<BatchSpec, Problem> {
        if !(1..=max_size).contains(&self.limit) {
            let message = format!("must be from 1 to {max_size}");
            return Err(Problem::invalid("/profiles/limit", message));
        }
        let segment = self.segment.as_ref().map(|segment| Arc::clone(&segment.0));
        let template = RequestTemplate { request: &self.request, pointer: "/profiles/request", dry_run: true };
        let spec = BatchSpec::new(ctx, String::new(), segment, self.include_visitors, &template)?;
        Ok(spec.sampled(u64::from(self.limit)))
    }
}

/// Streams the what-if comparison for the customers of `spec`.
///
/// # Errors
/// Too many batches are running.
pub(super) fn answer(ctx: &Arc<RequestContext>, spec: BatchSpec, variant: Variant) -> Result<Response, Problem> {
    let permit = ctx.app.fairness.admit_batch(ctx.tenant())?;
    let sampling = Sampling {
        app: Arc::clone(&ctx.app),
        variant: Arc::new(variant),
        batch_run: BatchRun::new(spec, WHAT_IF_PROFILES_PROGRESS),
        waiting: Vec::new(),
        found: Comparison::default(),
    };
    Ok(stream(sampling, permit))
}

struct Sampling {
    app: Arc<App>,
    variant: Arc<Variant>,
    batch_run: BatchRun,
    /// Traces of the decisions that are not compared yet.
    waiting: Vec<Trace>,
    found: Comparison,
}

/// Returns the schema of the response lines.
pub(in crate::handlers::decisions) fn line_schema(generator: &mut SchemaGenerator) -> Schema {
    let own = [generator.subschema_for::<Word<'_>>(), generator.subschema_for::<Last<'_>>()];
    lines::line_schema(&own, generator)
}

/// The last line of the stream, with the report.
#[derive(schemars::JsonSchema, Serialize)]
struct Last<'a> {
    r#type: &'static str,
    /// Number of customers whose decision failed, or whose trace was too large for a response.
    failed: u64,
    #[serde(flatten)]
    report: &'a Report,
}

impl Lines for Sampling {
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        while let Some(step) = self.batch_run.next().await? {
            match step {
                Step::Progress(progress) => return Ok(Some(line(&Word::from(progress)))),
                Step::Decided(_, answer) => {
                    self.waiting.extend(trace_in(&self.app, &answer));
                    if self.waiting.len() >= WHAT_IF_TRACES_AT_ONCE {
                        self.compare().await?;
                    }
                }
                Step::Failed(..) => {}
                Step::Done(progress) => {
                    self.compare().await?;
                    let failed = progress.decided + progress.failed - self.found.decisions;
                    let report = self.variant.report(&self.found);
                    return Ok(Some(line(&Last { r#type: "report", failed, report: &report })));
                }
            }
        }
        Ok(None)
    }
}

impl Sampling {
    /// Decides the waiting traces with and without the changes, and adds the results to the comparison.
    async fn compare(&mut self) -> Result<(), Problem> {
        let traces = std::mem::take(&mut self.waiting);
        let variant = Arc::clone(&self.variant);
        let mut found = std::mem::take(&mut self.found);
        let compared = offloaded(&self.app, move || {
            variant.compare(&traces, &mut found);
            found
        });
        self.found = compared.await?;
        Ok(())
    }
}

/// Returns the trace in the response body of a dry run.
pub(super) fn trace_in(app: &App, answer: &[u8]) -> Option<Trace> {
    #[derive(Deserialize)]
    struct TracedResponse {
        meta: Meta,
    }
    #[derive(Deserialize)]
    struct Meta {
        trace: Record,
    }
    #[derive(Deserialize)]
    struct Record {
        record: Option<String>,
    }
    traces::open(&app.config.token_keys, &serde_json::from_slice::<TracedResponse>(answer).ok()?.meta.trace.record?)
}
