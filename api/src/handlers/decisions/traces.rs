//! `POST /replay`, `GET /traces`: decisions again, from what they read.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_cluster::ports::offload::{self, Pool};
use proffer_cluster::traces::KeptTrace;
use proffer_engine::calendar::iso;
use proffer_engine::record;
use xxhash_rust::xxh3::xxh3_128;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::limits::PAGE_TRACES_MAX;
use crate::problem::Problem;
use crate::response::json;
use crate::tokens::traces;

record! {
    /// A trace to decide again.
    pub struct Replay {
        /// As an answer, or `GET /traces/{id}`, gave it.
        pub trace: String => "trace",
    }
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Replayed<'a> {
    same: bool,
    customer_id: &'a str,
    decided_at: String,
    seed: String,
    revision: u64,
    offers: Vec<&'a str>,
    /// XXH3-128 of the decision's bytes.
    recorded: String,
    replayed: String,
    difference: Option<Difference>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "ReplayedDifference")]
struct Difference {
    path: String,
    recorded: String,
    replayed: String,
}

/// `POST /api/v1/replay`: decides again what a trace holds, under the catalogue of then.
pub async fn replay(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: Replay = typed(&ctx.json()?)?;
    let foreign = || Problem::invalid("/trace", "is no trace that this cluster made");
    let trace = traces::open(&ctx.app.config.token_keys, &body.trace).ok_or_else(foreign)?;
    if trace.recorded.request.tenant != *ctx.tenant() {
        return Err(foreign());
    }
    let revision = trace.recorded.revision;
    let gone = || Problem::Conflict {
        message: format!("the catalogue of revision {revision} is no longer kept: too much has changed since"),
        faults: Vec::new(),
    };
    let then = match ctx.handle().catalogue_at(ctx.tenant(), revision) {
        Some(then) => then,
        None => {
            ctx.handle().wait_for_revision(ctx.tenant(), revision, ctx.deadline).await?;
            ctx.handle().catalogue_at(ctx.tenant(), revision).ok_or_else(gone)?
        }
    };
    let offload = Arc::clone(&ctx.app.config.offload);
    let working = offload::call(&*offload, Pool::Background, move || {
        let (catalog, snapshot) = then.open()?;
        let again = trace.replay(&snapshot);
        let difference = trace.difference(&again);
        Some((trace, again, difference, catalog))
    });
    let replayed = working.await.map_err(|lost| {
        tracing::error!(%lost, "a decision could not be replayed");
        Problem::Internal
    })?;
    let (trace, again, difference, catalog) = replayed.ok_or_else(gone)?;
    let hash = |decision| format!("{:032x}", xxh3_128(&proffer_engine::codec::encode(decision)));
    let propositions = again.propositions.iter();
    let offers = propositions.filter_map(|proposed| catalog.offers().get(proposed.offer));
    let answer = Replayed {
        same: difference.is_none(),
        customer_id: &trace.recorded.request.customer.0,
        decided_at: iso(trace.recorded.now),
        seed: format!("{:016x}", trace.recorded.seed),
        revision: revision.0,
        offers: offers.map(|offer| offer.id.as_str()).collect(),
        recorded: hash(&trace.recorded.decision),
        replayed: hash(&again),
        difference: difference.map(|at| Difference { path: at.path, recorded: at.recorded, replayed: at.replayed }),
    };
    Ok(json(StatusCode::OK, &answer))
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "KeptTrace")]
#[serde(rename_all = "camelCase")]
pub(super) struct Entry<'a> {
    id: &'a str,
    customer_id: &'a str,
    decided_at: String,
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace: Option<String>,
}

impl<'a> Entry<'a> {
    fn of(kept: &'a KeptTrace) -> Self {
        Entry {
            id: &kept.id,
            customer_id: &kept.customer.0,
            decided_at: iso(kept.at),
            revision: kept.revision.0,
            trace: None,
        }
    }
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "KeptTraces")]
pub(super) struct List<'a> {
    items: Vec<Entry<'a>>,
}

/// `GET /api/v1/traces`: those that this node keeps, newest first.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let kept = ctx.handle().traces().of(ctx.tenant());
    let items = kept.iter().take(PAGE_TRACES_MAX).map(Entry::of).collect();
    Ok(json(StatusCode::OK, &List { items }))
}

/// `GET /api/v1/traces/{id}`.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let id = ctx.param("id");
    let kept = ctx.handle().traces().of(ctx.tenant()).into_iter().find(|kept| kept.id == id);
    let kept = kept.ok_or_else(|| Problem::not_found(format!("trace {id:?} on this node")))?;
    let trace = Some(traces::seal(&ctx.app.config.token_keys, &kept.record));
    Ok(json(StatusCode::OK, &Entry { trace, ..Entry::of(&kept) }))
}
