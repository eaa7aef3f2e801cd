//! `GET /attributes`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;

use crate::context::request::{HandlerResult, RequestContext};
use crate::response::json;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Attributes {
    items: Vec<Attribute>,
    next_cursor: Option<String>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct Attribute {
    name: String,
    /// Number of profiles that have the attribute, by type: text, date, number, boolean, list or object.
    types: BTreeMap<&'static str, u64>,
}

/// Lists a page of attributes by name. It reads every profile.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let after = ctx.query.get("cursor").unwrap_or_default();
    let (counts, has_more) = ctx.handle().attributes(ctx.tenant(), after, ctx.deadline).await?;
    let next_cursor = counts.keys().next_back().filter(|_| has_more).cloned();
    let items = counts.into_iter().map(|(name, types)| Attribute {
        name,
        types: types.into_iter().map(|(of_type, count)| (of_type.as_str(), count)).collect(),
    });
    Ok(json(StatusCode::OK, &Attributes { items: items.collect(), next_cursor }))
}
