//! `GET` and `PUT /settings`, `GET /tags`.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_engine::catalog::Op;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::catalog::entities::{check_unmarked, entity_response, if_match};
use crate::handlers::pages::{PageOf, limit};
use crate::handlers::{schedules, warnings};
use crate::response::{at_revision, json_ok};

/// `GET /settings`: returns the tenant's settings.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    Ok(entity_response(StatusCode::OK, &ctx.view.catalog.settings_value()))
}

/// `PUT /settings`: replaces each setting that the body has. Null resets a setting to its default.
pub async fn put(ctx: Arc<RequestContext>) -> HandlerResult {
    let patch = ctx.json()?;
    check_unmarked(&patch, "")?;

    let op = Op::UpdateSettings { patch, expected: if_match(&ctx.headers)? };
    let changed = ctx.handle().change(ctx.command(op), ctx.deadline).await?;
    // Tenants stay; were this one gone, the change would still have been made.
    let view = ctx.handle().tenant(ctx.tenant()).unwrap_or_else(|| Arc::clone(&ctx.view));
    let mut found = warnings::of_names(&ctx, view.catalog.settings().zone_attribute().into_iter().collect()).await;
    found.extend(schedules::warnings(schedules::failing_after(&ctx, changed.revision).await));
    let settings = warnings::attach(view.catalog.settings_value(), found);
    Ok(at_revision(entity_response(StatusCode::OK, &settings), changed.revision))
}

/// A page of the tags that offers have.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Tags<'a>(PageOf<Tag<'a>>);

#[derive(schemars::JsonSchema, serde::Serialize)]
struct Tag<'a> {
    name: &'a str,
    offers: usize,
}

/// `GET /tags?limit&cursor`: lists a page of the tags that offers have, sorted by name.
pub async fn tags(ctx: Arc<RequestContext>) -> HandlerResult {
    let limit = limit(&ctx)?;
    let after = ctx.query.get("cursor");
    let mut tags = ctx.view.catalog.tags().skip_while(|(name, _)| after.is_some_and(|after| *name <= after));
    let items: Vec<_> = tags.by_ref().take(limit).map(|(name, offers)| Tag { name, offers }).collect();
    let next_cursor = tags.next().and(items.last()).map(|last| last.name.to_owned());
    Ok(json_ok(&Tags(PageOf { items, next_cursor })))
}
