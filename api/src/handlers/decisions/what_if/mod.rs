//! `POST /what-if`: what decisions would be under a changed catalog, or by another flow. Nothing is written and nothing counted.

pub(crate) mod counterfactuals;
pub(super) mod forecast;
mod report;
mod sample;
mod variant;

use std::sync::Arc;

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::change_sets::Change;
use proffer_engine::decide::analysis::what_if::Comparison;
use proffer_engine::decide::trace::Trace;
use proffer_engine::fields::fault::Faults;
use proffer_engine::limits::CHANGES_MAX;
use proffer_engine::record;

use self::sample::Sample;
use self::variant::Variant;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::traces::INVALID_TRACE;
use crate::handlers::pausing::offloaded;
use crate::limits::{WHAT_IF_PROFILES_MAX, WHAT_IF_TRACES_MAX};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::traces;
use crate::wire::field::Name;

pub(super) use self::report::Report;
pub(super) use self::sample::line_schema;

record! {
    /// A request to compare decisions with and without changes to the catalog.
    pub struct WhatIf {
        /// Signed traces of the decisions to compare. Defaults to this node's newest 1,000 traces.
        pub traces: Vec<String> => "traces" = Vec::new(),
        /// A sample of current customers to decide for instead of traces.
        pub profiles: Option<Sample> => "profiles" = None,
        /// The changes to simulate, in this order.
        pub changes: Vec<Change> => "changes" = Vec::new(),
        /// Key of the flow that decides under the changes. It overrides the flow of the original requests.
        pub decision_flow_key: Option<Name> => "decisionFlowKey" = None,
    }
}

/// `POST /api/v1/what-if`: compares decisions with and without changes to the catalog.
pub async fn what_if(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: WhatIf = typed(&ctx.json()?)?;
    let changes = read_changes(&ctx.view.catalog, &body.changes)?;
    let flow = body.decision_flow_key.map(|key| key.0);

    if let Some(profiles) = &body.profiles {
        if !body.traces.is_empty() {
            return Err(Problem::invalid("/profiles", "cannot be combined with traces; send only one of the two"));
        }
        let spec = profiles.spec(&ctx, WHAT_IF_PROFILES_MAX)?;
        let task_ctx = Arc::clone(&ctx);
        let variant = offloaded(&ctx.app, move || Variant::new(&task_ctx, changes, flow.as_deref())).await??;
        return sample::answer(&ctx, spec, variant);
    }

    let traces = read_traces(&ctx, &body.traces).await?;
    let task_ctx = Arc::clone(&ctx);
    let report = offloaded(&ctx.app, move || {
        let variant = Variant::new(&task_ctx, changes, flow.as_deref())?;
        let mut found = Comparison::default();
        variant.compare(&traces, &mut found);
        Ok::<_, Problem>(variant.report(&found))
    });
    Ok(json_ok(&report.await??))
}

async fn read_traces(ctx: &RequestContext, texts: &[String]) -> Result<Vec<Trace>, Problem> {
    let keys = &ctx.app.config.token_keys;
    if texts.is_empty() {
        let kept = ctx.handle().own_traces(ctx.tenant(), WHAT_IF_TRACES_MAX, ctx.deadline).await?;
        return Ok(kept.iter().filter_map(|kept| Trace::decode(&kept.record).ok()).collect());
    }
    if texts.len() > WHAT_IF_TRACES_MAX {
        return Err(Problem::invalid("/traces", format!("must have at most {WHAT_IF_TRACES_MAX} items")));
    }

    let mut faults = Faults::new();
    let mut read = Vec::with_capacity(texts.len());
    for (index, text) in texts.iter().enumerate() {
        match traces::open(keys, text).filter(|trace| trace.recorded.request.tenant == *ctx.tenant()) {
            Some(trace) => read.push(trace),
            None => faults.within("traces", |faults| {
                faults.add_at(&index.to_string(), INVALID_TRACE);
            }),
        }
    }
    Problem::check(faults).map(|()| read)
}

fn read_changes(catalog: &TenantCatalog, changes: &[Change]) -> Result<Vec<Change>, Problem> {
    let mut faults = Faults::new();
    let mut read = Vec::new();
    if changes.len() > CHANGES_MAX {
        return Err(Problem::invalid("/changes", format!("must have at most {CHANGES_MAX} items")));
    }

    faults.within("changes", |faults| {
        for (index, change) in changes.iter().enumerate() {
            let mut change = Change { force: change.delete, revision: None, ..change.clone() };
            change.name_new_entity(|_| format!("what-if-{index}"));
            faults.within(&index.to_string(), |faults| change.subject(catalog, faults));
            read.push(change);
        }
    });
    Problem::check(faults).map(|()| read)
}
