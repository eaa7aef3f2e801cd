//! Operations on decision flows beyond reading and writing: publish, list versions, roll back.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::record;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::catalog::entities;
use crate::response::json_ok;
use crate::wire::field::Name;
use crate::wire::resolve::id_of;
use crate::wire::value::Json;

record! {
    /// A request to publish a flow's draft.
    pub struct Publish {
        /// Id, key or name of the flow.
        pub id: Name => "id",
    }
}

record! {
    /// A request to roll a flow back to an earlier version.
    pub struct RollBack {
        /// Number of the flow version to restore.
        pub version: u32 => "version",
    }
}

/// `POST /decision-flows/publish`: publishes the draft of the flow that the body names.
pub async fn publish_named(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: Publish = typed(&ctx.json()?)?;
    let id = id_of(&ctx.view.catalog, EntityKind::Flow, &body.id.0)?;
    entities::change(&ctx, EntityKind::Flow, StatusCode::OK, Op::PublishFlow { id }).await
}

/// `POST /decision-flows/{id}/publish`: publishes the flow's draft as its next version.
pub async fn publish(ctx: Arc<RequestContext>) -> HandlerResult {
    let id = ctx.param("id").to_owned();
    entities::change(&ctx, EntityKind::Flow, StatusCode::OK, Op::PublishFlow { id }).await
}

/// `POST /decision-flows/{id}/rollback`: publishes an earlier version of the flow again, as its newest version.
pub async fn roll_back(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: RollBack = typed(&ctx.json()?)?;
    let op = Op::RollbackFlow { id: ctx.param("id").to_owned(), version: body.version };
    entities::change(&ctx, EntityKind::Flow, StatusCode::OK, op).await
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Versions<'a> {
    items: Json<'a>,
    next_cursor: Option<&'a str>,
}

/// `GET /decision-flows/{id}/versions`: lists the flow's published versions, oldest first.
pub async fn versions(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &*ctx.view.catalog;
    let id = ctx.param("id");
    let flow = catalog.find(EntityKind::Flow, id);
    let versions = flow.and_then(|id| catalog.versions_value(&id));
    let versions = versions.ok_or_else(|| entities::unknown(EntityKind::Flow, id))?;
    Ok(json_ok(&Versions { items: Json(&versions), next_cursor: None }))
}
