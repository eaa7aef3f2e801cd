//! `POST /what-if`: what decisions would be under a changed catalog, or by another flow. Nothing is written and nothing counted.

pub(super) mod forecast;
mod report;
mod sample;
mod variant;

use std::sync::Arc;

use proffer_engine::catalog::{EntityKind, Op, TenantCatalog};
use proffer_engine::decide::analysis::what_if::Comparison;
use proffer_engine::decide::trace::Trace;
use proffer_engine::fields::fault::Faults;
use proffer_engine::record;
use proffer_engine::value::Value;

use self::sample::Sample;
use self::variant::Variant;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::pausing::offloaded;
use crate::limits::{WHAT_IF_CHANGES_MAX, WHAT_IF_PROFILES_MAX, WHAT_IF_TRACES_MAX};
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

record! {
    /// A catalog change to simulate. It is not stored.
    pub struct Change {
        /// The entity's kind as it appears in paths, such as `offers`.
        pub kind: String => "kind",
        /// Id of the entity. Omit it for a new entity.
        pub id: Option<String> => "id" = None,
        /// The members to change, or the whole body of a new entity.
        pub set: Value => "set" = Value::Null,
        /// Simulates a forced deletion of the entity.
        pub delete: bool => "delete" = false,
        /// Flows only: simulates publishing the flow's draft.
        pub publish: bool => "publish" = false,
    }
}

/// `POST /api/v1/what-if`: compares decisions with and without changes to the catalog.
pub async fn what_if(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: WhatIf = typed(&ctx.json()?)?;
    let ops = read_changes(&ctx.view.catalog, &body.changes)?;
    let flow = body.decision_flow_key.map(|key| key.0);
    if let Some(profiles) = &body.profiles {
        if !body.traces.is_empty() {
            return Err(Problem::invalid("/profiles", "give traces or profiles, not both"));
        }
        let spec = profiles.spec(&ctx, WHAT_IF_PROFILES_MAX)?;
        let trying = Arc::clone(&ctx);
        let variant = offloaded(&ctx.app, move || Variant::new(&trying, ops, flow.as_deref())).await??;
        return sample::answer(&ctx, spec, variant);
    }
    let traces = read_traces(&ctx, &body.traces).await?;
    let trying = Arc::clone(&ctx);
    let report = offloaded(&ctx.app, move || {
        let variant = Variant::new(&trying, ops, flow.as_deref())?;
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
                faults.add_at(&index.to_string(), "is no trace that this cluster made");
            }),
        }
    }
    Problem::check(faults).map(|()| read)
}

fn read_changes(catalog: &TenantCatalog, changes: &[Change]) -> Result<Vec<Op>, Problem> {
    let mut faults = Faults::new();
    let mut ops = Vec::new();
    if changes.len() > WHAT_IF_CHANGES_MAX {
        return Err(Problem::invalid("/changes", format!("must have at most {WHAT_IF_CHANGES_MAX} items")));
    }
    faults.within("changes", |faults| {
        for (index, change) in changes.iter().enumerate() {
            faults.within(&index.to_string(), |faults| read_change(catalog, index, change, &mut ops, faults));
        }
    });
    Problem::check(faults).map(|()| ops)
}

fn read_change(catalog: &TenantCatalog, index: usize, change: &Change, ops: &mut Vec<Op>, faults: &mut Faults) {
    let Some(kind) = EntityKind::parse(&change.kind) else {
        faults.add_at("kind", "is no kind of entity");
        return;
    };
    let is_set = !change.set.is_null();
    let id = change.id.as_ref().map(|named| catalog.find(kind, named).unwrap_or_else(|| named.clone()));
    match (&id, change.delete) {
        (None, _) if !is_set || change.delete => faults.add_at("id", "is required, or set for a new one"),
        (Some(_), false) if !is_set && !change.publish => faults.add_at("set", "is required, or delete, or publish"),
        (Some(_), true) if is_set || change.publish => faults.add_at("delete", "leaves nothing to change"),
        (Some(id), true) => ops.push(Op::Delete { kind, id: id.clone(), force: true, has_history: false }),
        (id, false | true) => {
            let new = format!("what-if-{index}");
            let body = || change.set.clone();
            match id {
                Some(id) if is_set => {
                    ops.push(Op::Update { kind, id: id.clone(), patch: body(), expected: None });
                }
                Some(_) => {}
                None => ops.push(Op::Create { kind, id: new.clone(), body: body() }),
            }
            if change.publish {
                ops.push(Op::PublishFlow { id: id.clone().unwrap_or(new) });
            }
        }
    }
    if change.publish && kind != EntityKind::Flow {
        faults.add_at("publish", "is for decision flows");
    }
}
