//! `POST /batch-decisions`: decides for a segment or for all customers and streams the answers, one per line. Caps are as exact as in single
//! decisions. Closing the connection stops the batch.

use std::sync::Arc;

use axum::body::Bytes;
use schemars::{Schema, SchemaGenerator};
use tokio::time::Instant;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::batch_run::{BatchRun, BatchSpec, Progress, RequestTemplate, Step};
use crate::handlers::lines::{self, Lines, line, line_with, stream};
use crate::limits::BATCH_LINES_PROGRESS;
use crate::problem::Problem;
use crate::tokens::idempotency;
use crate::wire::batch::{BatchDecisions, Word};

/// `POST /api/v1/batch-decisions`: decides for many customers, and streams the results as NDJSON.
pub async fn decide(ctx: Arc<RequestContext>) -> HandlerResult {
    let value = ctx.json()?;
    let permit = ctx.app.fairness.admit_batch(ctx.tenant())?;
    let body: BatchDecisions = typed(&value)?;
    let id = match idempotency::header(&ctx.headers)? {
        Some(key) => key.to_owned(),
        None => format!("{:016x}{:016x}", ctx.app.config.entropy.u64(), ctx.app.config.entropy.u64()),
    };
    let template = RequestTemplate { request: &body.request, pointer: "/request", dry_run: body.dry_run };
    let spec =
        BatchSpec::new(&ctx, id.clone(), body.segment.map(|segment| segment.0), body.include_visitors, &template)?;
    Ok(stream(Batch { id, batch_run: BatchRun::new(spec, BATCH_LINES_PROGRESS), started_at: None }, permit))
}

/// Returns the schema of the response lines.
pub(super) fn line_schema(generator: &mut SchemaGenerator) -> Schema {
    let own = [generator.subschema_for::<Word<'_>>()];
    lines::line_schema(&own, generator)
}

/// A running batch, as a source of response lines.
struct Batch {
    id: String,
    batch_run: BatchRun,
    started_at: Option<Instant>,
}

impl Lines for Batch {
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        let Some(started_at) = self.started_at else {
            self.started_at = Some(Instant::now());
            return Ok(Some(line(&Word::Begin { batch_id: &self.id })));
        };
        Ok(self.batch_run.next().await?.map(|step| match step {
            Step::Progress(progress) => line(&Word::from(progress)),
            Step::Decided(customer, answer) => line_with("decision", Some(&customer), "answer", &answer),
            Step::Failed(customer, problem) => line_with("problem", customer.as_ref(), "problem", &problem),
            Step::Done(Progress { decided, failed, .. }) => {
                let profiles = decided + failed;
                let seconds = started_at.elapsed().as_secs_f64();
                let profiles_per_second = if seconds > 0.0 { profiles as f64 / seconds } else { 0.0 };
                line(&Word::Done { profiles, decided, failed, seconds, profiles_per_second })
            }
        }))
    }
}

impl From<Progress> for Word<'_> {
    fn from(Progress { decided, failed, share }: Progress) -> Self {
        Word::Progress { profiles: decided + failed, decided, failed, share }
    }
}
