//! `GET /traces` and `POST /replay`: lists traced decisions, and repeats them from their recorded inputs.

use std::cmp::Reverse;
use std::sync::Arc;

use proffer_cluster::requests::Gathered;
use proffer_cluster::traces::TraceSummary;
use proffer_cluster::types::limits::LISTED_TRACES_MAX;
use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::collections::SortDyn;
use proffer_engine::decide::request::SlotTarget;
use proffer_engine::profile::command::DecisionId;
use proffer_engine::record;
use proffer_engine::time::{Span, Timestamp};
use xxhash_rust::xxh3::xxh3_128;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::pausing::offloaded;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::traces;
use crate::wire::answer::{Words, empty_reason};
use crate::wire::node::NodeName;

/// The error message for a trace whose signature is invalid, or that belongs to another tenant.
pub(super) const INVALID_TRACE: &str =
    "is not a trace that this cluster signed for your tenant; send a decision's meta.trace.record unchanged";

record! {
    /// A request to replay a traced decision.
    pub struct Replay {
        /// The signed trace, from `meta.trace.record` of a decision or from `GET /traces/{id}`.
        pub trace: String => "trace",
    }
}

/// The result of replaying a decision.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replayed<'a> {
    /// True if the replayed decision is byte for byte the same as the recorded decision.
    pub same: bool,
    /// Id of the customer.
    pub customer_id: &'a str,
    /// Time of the recorded decision.
    pub decided_at: String,
    seed: String,
    /// Catalog revision of the recorded decision.
    pub revision: u64,
    offers: Vec<&'a str>,
    /// XXH3-128 hash of the recorded decision.
    pub recorded: String,
    /// XXH3-128 hash of the replayed decision.
    pub replayed: String,
    /// The first difference between the recorded and the replayed decision; null if they are the same.
    pub difference: Option<Difference>,
}

/// A value that differs between a replayed decision and the recorded decision.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "ReplayedDifference")]
pub struct Difference {
    /// Path of the value that differs.
    pub path: String,
    /// The value in the recorded decision.
    pub recorded: String,
    /// The value in the replayed decision.
    pub replayed: String,
}

/// `POST /api/v1/replay`: repeats a traced decision under the catalog revision that it used.
pub async fn replay(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: Replay = typed(&ctx.json()?)?;
    let foreign = || Problem::invalid("/trace", INVALID_TRACE);
    let trace = traces::open(&ctx.app.config.token_keys, &body.trace).ok_or_else(foreign)?;
    if trace.recorded.request.tenant != *ctx.tenant() {
        return Err(foreign());
    }

    let revision = trace.recorded.revision;
    let gone = || Problem::Conflict {
        message: format!(
            "the decision used catalog revision {revision}, which is no longer kept; replay a more recent decision"
        ),
        faults: Vec::new(),
    };
    let past_catalog = match ctx.handle().catalog_at(ctx.tenant(), revision) {
        Some(past_catalog) => past_catalog,
        None => {
            ctx.handle().wait_for_revision(ctx.tenant(), revision, ctx.deadline).await?;
            ctx.handle().catalog_at(ctx.tenant(), revision).ok_or_else(gone)?
        }
    };

    let task = offloaded(&ctx.app, move || {
        let (catalog, snapshot) = past_catalog.open()?;
        let replayed_decision = trace.replay(&snapshot);
        let difference = trace.difference(&replayed_decision);
        Some((trace, replayed_decision, difference, catalog))
    });
    let (trace, replayed_decision, difference, catalog) = task.await?.ok_or_else(gone)?;

    let hash = |decision| format!("{:032x}", xxh3_128(&proffer_engine::codec::encode(decision)));
    let propositions = replayed_decision.propositions.iter();
    let offers = propositions.filter_map(|proposed| catalog.offers().id_of(proposed.offer));
    let answer = Replayed {
        same: difference.is_none(),
        customer_id: &trace.recorded.request.customer.0,
        decided_at: iso(trace.recorded.now),
        seed: format!("{:016x}", trace.recorded.seed),
        revision: revision.0,
        offers: offers.collect(),
        recorded: hash(&trace.recorded.decision),
        replayed: hash(&replayed_decision),
        difference: difference.map(|at| Difference { path: at.path, recorded: at.recorded, replayed: at.replayed }),
    };
    Ok(json_ok(&answer))
}

/// A decision trace that a node keeps with its decision log.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "KeptTrace")]
#[serde(rename_all = "camelCase")]
pub struct Entry<'a> {
    id: &'a str,
    customer_id: &'a str,
    decided_at: String,
    revision: u64,
    /// The signed trace, which `POST /replay` and `POST /what-if` accept.
    pub trace: String,
}

/// A summary of a traced decision. Names come from the current catalog, and are null for deleted entities.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedTrace<'a> {
    id: &'a str,
    customer_id: &'a str,
    decided_at: String,
    revision: u64,
    /// The node that made the decision and holds the trace.
    node: NodeName,
    channel: Option<&'a str>,
    decision_flow_key: Option<&'a str>,
    /// The placements that the request named.
    placements: Vec<Option<&'a str>>,
    /// The activities that the request named.
    activities: Vec<Option<&'a str>>,
    /// The names of the proposed offers, by rank.
    offers: Vec<Option<&'a str>>,
    /// The reason why the answer, or one of its slots, is empty.
    empty: Option<&'static str>,
    budget_limited: bool,
    /// True if a model could not score, or if the decision kept losing cap units to concurrent decisions.
    degraded: bool,
}

impl<'a> ListedTrace<'a> {
    fn new(catalog: &'a TenantCatalog, node: u64, summary: &'a TraceSummary) -> Self {
        let mut placements = Vec::new();
        let mut activities = Vec::new();
        for slot in &summary.slots {
            match *slot {
                SlotTarget::Placement(key) => {
                    placements.push(catalog.placements().get(key).and_then(|row| row.body.key.as_deref()))
                }
                SlotTarget::Activity(key) => {
                    activities.push(catalog.activities().get(key).and_then(|row| row.body.key.as_deref()))
                }
            }
        }

        ListedTrace {
            id: &summary.id,
            customer_id: &summary.customer.0,
            decided_at: iso(summary.at),
            revision: summary.revision.0,
            node: NodeName(node),
            channel: summary.channel.and_then(|channel| Words { catalog, compact: false }.channel(channel)),
            decision_flow_key: summary.flow.and_then(|flow| Some(catalog.flows().get(flow)?.body.key.as_str())),
            placements,
            activities,
            offers: summary.offers.iter().map(|offer| Some(catalog.offers().get(*offer)?.body.name.as_str())).collect(),
            empty: summary.empty.map(empty_reason),
            budget_limited: summary.is_budget_limited,
            degraded: summary.is_degraded,
        }
    }
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "KeptTraces")]
#[serde(rename_all = "camelCase")]
pub(super) struct List<'a> {
    items: Vec<ListedTrace<'a>>,
    /// Nodes that did not answer. Their traces are missing.
    unreachable_nodes: Vec<NodeName>,
}

/// `GET /api/v1/traces`: lists the newest traces of all nodes, newest first.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let Gathered { answers, unreachable } = ctx.handle().list_traces(ctx.tenant(), ctx.deadline).await;
    let mut all: Vec<_> =
        answers.iter().flat_map(|(node, kept)| kept.iter().map(move |summary| (*node, summary))).collect();
    all.sort_dyn_by_key(|(_, summary)| Reverse(summary.at));
    let newest = all.into_iter().take(LISTED_TRACES_MAX);
    let items = newest.map(|(node, summary)| ListedTrace::new(&ctx.view.catalog, node, summary)).collect();
    Ok(json_ok(&List { items, unreachable_nodes: unreachable.into_iter().map(NodeName).collect() }))
}

/// Returns the decision that a trace's id stands for.
pub(super) fn decision_id(id: &str) -> Option<DecisionId> {
    u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 16).map(DecisionId)
}

/// `GET /api/v1/traces/{id}`: returns a trace from the node that holds it.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let id = ctx.param("id");
    let decisions = decision_id(id).into_iter().collect();
    let ever = Span { from: Timestamp(0), until: Timestamp::FOREVER };
    let kept = ctx.handle().find_traces(ctx.tenant(), decisions, ever, ctx.deadline).await?.pop();
    let kept = kept.ok_or_else(|| {
        Problem::NotFound(format!("trace {id:?} does not exist; GET /api/v1/traces lists the newest traces"))
    })?;

    let entry = Entry {
        id: &kept.id(),
        customer_id: &kept.customer.0,
        decided_at: iso(kept.at),
        revision: kept.revision.0,
        trace: traces::seal(&ctx.app.config.token_keys, &kept.record),
    };
    Ok(json_ok(&entry))
}
