//! `/categories/{id}/sub-categories[/{subId}]`: entities below their parent.

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::value::Value;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::catalog::entities::{change, delete_one, entity_response, id_of_write, if_match, unknown};
use crate::handlers::catalog::lists::page;
use crate::handlers::lookup::in_path;
use crate::ids::entity_id;
use crate::problem::Problem;

const KIND: EntityKind = EntityKind::SubCategory;

/// Returns the id of the category that the path names.
fn parent(ctx: &RequestContext) -> Result<String, Problem> {
    Ok(in_path(ctx, ctx.view.catalog.categories(), EntityKind::Category.noun())?.id.clone())
}

/// Returns the id of the parent's sub-category that has this id or name.
fn child(ctx: &RequestContext, parent: &str, reference: &str) -> Result<String, Problem> {
    let children = || ctx.view.catalog.sub_categories().iter().filter(|row| row.body.category_id.0 == parent);
    let found =
        children().find(|row| row.id == reference).or_else(|| children().find(|row| row.body.name == reference));
    found.map(|row| row.id.clone()).ok_or_else(|| unknown(KIND, reference))
}

/// Lists the sub-categories of a category.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let parent = parent(&ctx)?;
    page(&ctx, KIND, Some(&parent)).await
}

/// Returns one sub-category.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let id = &child(&ctx, &parent(&ctx)?, ctx.param("subId"))?;
    let entity = ctx.view.catalog.get(KIND, id).ok_or_else(|| unknown(KIND, id))?;
    Ok(entity_response(StatusCode::OK, &entity))
}

/// Creates a sub-category in the category that the path names.
pub async fn create(ctx: Arc<RequestContext>) -> HandlerResult {
    let parent = parent(&ctx)?;
    let body = with_parent(&parent, ctx.json()?)?;
    let id = entity_id(KIND.id_prefix(), ctx.now(), &*ctx.app.config.entropy);
    change(&ctx, KIND, StatusCode::CREATED, Op::Create { kind: KIND, id, body }).await
}

/// Updates a sub-category. It cannot move to another category.
pub async fn update(ctx: Arc<RequestContext>) -> HandlerResult {
    let parent = parent(&ctx)?;
    let patch = with_parent(&parent, ctx.json()?)?;
    let named = match ctx.param("subId") {
        "" => String::new(),
        reference => child(&ctx, &parent, reference)?,
    };
    let id = child(&ctx, &parent, &id_of_write(&named, &patch)?)?;
    let expected = if_match(&ctx.headers)?;
    change(&ctx, KIND, StatusCode::OK, Op::Update { kind: KIND, id, patch, expected }).await
}

/// Deletes the sub-category that the path or `?id=` names.
pub async fn delete(ctx: Arc<RequestContext>) -> HandlerResult {
    let parent = parent(&ctx)?;
    let id = match ctx.param("subId") {
        "" => ctx.query.get("id").ok_or_else(|| Problem::invalid("/query/id", "is required"))?.to_owned(),
        id => id.to_owned(),
    };
    let id = child(&ctx, &parent, &id)?;
    delete_one(&ctx, KIND, id).await
}

/// Adds the parent category to a body. Refuses a body that names another category.
fn with_parent(parent: &str, body: Value) -> Result<Value, Problem> {
    let Some(members) = body.as_map() else {
        return Err(Problem::invalid("", format!("must be an object, not {}", body.kind())));
    };
    match members.get("categoryId") {
        None | Some(Value::Null) => {}
        Some(given) if given.as_text() == Some(parent) => {}
        Some(_) => {
            return Err(Problem::invalid(
                "/categoryId",
                "must match the category's id in the URL path, or be left out",
            ));
        }
    }
    let mut members = members.clone();
    members.insert("categoryId".into(), Value::text(parent));
    Ok(Value::Map(members.into()))
}
