//! `GET /decision-flows/{id}/diff`: what differs between two versions of a flow, or a version and the draft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::FlowKey;
use proffer_engine::value::Value;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::catalog::entities;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::value::Json;

/// The differences between two versions of a flow.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Diff<'a> {
    from: &'a str,
    to: &'a str,
    changes: Vec<Change<'a>>,
}

/// A difference between two flow versions. For list items with an id, `pointer` holds the id instead of an index.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "FlowChange")]
struct Change<'a> {
    pointer: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<Json<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<Json<'a>>,
}

/// `GET /decision-flows/{id}/diff?from&to`: compares two flow versions, each given as a number or `draft`.
pub async fn diff(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &*ctx.view.catalog;
    let id = ctx.param("id");
    let flow = catalog.find(EntityKind::Flow, id).and_then(|id| catalog.flows().key_of(&id));
    let flow = flow.ok_or_else(|| entities::unknown(EntityKind::Flow, id))?;

    let side = |name: &'static str| {
        let pointer = format!("/query/{name}");
        let which = ctx
            .query
            .get(name)
            .ok_or_else(|| Problem::invalid(&pointer, "is required; give a version number or \"draft\""))?;
        let found = config(catalog, flow, which);
        let why = || {
            Problem::invalid(&pointer, format!("must be a version number of the flow or \"draft\", but is {which:?}"))
        };
        found.map(|found| (which, found)).ok_or_else(why)
    };
    let (from, before) = side("from")?;
    let (to, after) = side("to")?;

    let mut changes = Vec::new();
    compare("", Some(before), Some(after), &mut changes);
    Ok(json_ok(&Diff { from, to, changes }))
}

/// Returns the configuration of a flow's published version, or of its draft.
fn config<'a>(catalog: &'a TenantCatalog, flow: FlowKey, which: &str) -> Option<&'a Value> {
    if which == "draft" {
        return catalog.flows().get(flow).map(|row| &row.body.draft_config);
    }
    let number: u32 = which.parse().ok()?;
    catalog.flow_versions(flow).iter().find(|version| version.number == number).map(|version| &version.source)
}

fn compare<'a>(at: &str, before: Option<&'a Value>, after: Option<&'a Value>, changes: &mut Vec<Change<'a>>) {
    if before == after {
        return;
    }
    let parts = before.and_then(parts).zip(after.and_then(parts));
    let Some((old, new)) = parts else {
        changes.push(Change { pointer: at.to_owned(), before: before.map(Json), after: after.map(Json) });
        return;
    };

    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let pointer = format!("{at}/{}", name.replace('~', "~0").replace('/', "~1"));
        compare(&pointer, old.get(name).copied(), new.get(name).copied(), changes);
    }
}

/// Returns an object's fields by name, or a list's items by id. Returns `None` for a list without unique ids.
fn parts(value: &Value) -> Option<BTreeMap<&str, &Value>> {
    match value {
        Value::Map(members) => Some(members.iter().map(|(name, value)| (&**name, value)).collect_by_insert()),
        Value::List(items) => {
            let named = items.iter().filter_map(|item| Some((item.as_map()?.get("id")?.as_text()?, item)));
            let named: BTreeMap<&str, &Value> = named.collect_by_insert();
            (!items.is_empty() && named.len() == items.len()).then_some(named)
        }
        _ => None,
    }
}
