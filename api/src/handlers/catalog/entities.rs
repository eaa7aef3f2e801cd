//! Create, read, update, delete and list: the same for every kind of entity.

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use proffer_cluster::requests::Changed;
use proffer_engine::catalog::change_sets::Subject;
use proffer_engine::catalog::write::probes::CustomerReads;
use proffer_engine::catalog::{Catalog, EntityKind, FROM_EXPORT, Op, TenantCatalog};
use proffer_engine::keys::Revision;
use proffer_engine::value::Value;

use crate::auth::access::{self, Content, READ, Route, Takes, WRITE, route, write};
use crate::auth::tags;
use crate::context::request::{HandlerResult, RequestContext};
use crate::gate::Routes;
use crate::handlers::catalog::lists;
use crate::handlers::{schedules, warnings};
use crate::ids::entity_id;
use crate::problem::Problem;
use crate::response::{at_revision, json, no_content};
use crate::wire::resolve::id_of;
use crate::wire::value::Json;

/// Adds the seven routes of an entity kind. `all` is the path of the list, and `one` the path of a single entity.
pub fn serve(routes: Routes, kind: EntityKind, all: &'static str, one: &'static str) -> Routes {
    let writers = if kind == EntityKind::Site { access::ADMIN } else { WRITE };
    let updating = |path| updated(Route { access: writers, ..access::update(path) }, kind);
    routes
        .tag(tags::entities(kind))
        .on(listed(route("GET", all, READ), kind), move |ctx| list(ctx, kind))
        .on(created(write("POST", all, writers), kind), move |ctx| create(ctx, kind))
        .on(id_in_body(updating(all)), move |ctx| update(ctx, kind))
        .on(id_in_query(deleted(write("DELETE", all, writers))), move |ctx| delete_named(ctx, kind))
        .on(found(route("GET", one, READ), kind), move |ctx| get(ctx, kind))
        .on(updating(one), move |ctx| update(ctx, kind))
        .on(deleted(write("DELETE", one, writers)), move |ctx| delete(ctx, kind))
}

/// Describes the route that lists entities of `kind`.
pub const fn listed(route: Route, kind: EntityKind) -> Route {
    route
        .summary("List {many}")
        .description(
            "Returns a page of {many}, by default oldest first. Pass `nextCursor` as `cursor` for the next page.",
        )
        .query(lists::parameters(kind))
        .answers(&[200], Content::Entities(kind))
}

/// Describes the route that returns one entity of `kind`.
pub const fn found(route: Route, kind: EntityKind) -> Route {
    route
        .summary("Get {one}")
        .description("Returns {one} by id or name. The `ETag` header holds its revision.")
        .answers(&[200], Content::Entity(kind))
}

/// Describes the route that creates an entity of `kind`.
pub const fn created(route: Route, kind: EntityKind) -> Route {
    route
        .summary("Create {one}")
        .description("Creates {one}, and returns it with its new id and revision.")
        .request(Takes::Entity(kind))
        .answers(&[201], Content::Entity(kind))
}

/// Describes the route that updates an entity of `kind`.
pub const fn updated(route: Route, kind: EntityKind) -> Route {
    let route = route.summary("Update {one}").request(Takes::Changes(kind));
    if matches!(kind, EntityKind::Offer) {
        let description = "Changes the fields that you send. `null` resets a field to its default. Returns 202 if you \
                           lowered a limit below the amount that is already in use.";
        return route.description(description).answers(&[200, 202], Content::Entity(kind));
    }
    route
        .description("Changes the fields that you send. `null` resets a field to its default.")
        .answers(&[200], Content::Entity(kind))
}

/// Turns an update route into its variant without an id in the path.
pub const fn id_in_body(update: Route) -> Route {
    update.summary("Update {one} (id in body)")
}

/// Turns a delete route into its variant without an id in the path.
pub const fn id_in_query(delete: Route) -> Route {
    delete.summary("Delete {one} (id in query)").query(&["id", "force", "dryRun"]).needs(&["id"])
}

/// Describes the route that deletes an entity.
pub const fn deleted(route: Route) -> Route {
    route
        .summary("Delete {one}")
        .description(
            "Deletes {one}. Returns 409 if something still depends on it. `force=true` also removes the rules and \
             policies that are scoped to it.",
        )
        .query(&["force", "dryRun"])
        .naming_failing_sets()
}

async fn create(ctx: Arc<RequestContext>, kind: EntityKind) -> HandlerResult {
    let body = ctx.json()?;
    change(&ctx, kind, StatusCode::CREATED, Op::Create { kind, id: new_id(&ctx, kind), body }).await
}

/// Returns the id for a new entity. It is empty for a category, whose id the catalog derives from the name.
pub fn new_id(ctx: &RequestContext, kind: EntityKind) -> String {
    if kind == EntityKind::Category {
        return String::new();
    }
    entity_id(kind.id_prefix(), ctx.now(), &*ctx.app.config.entropy)
}

async fn update(ctx: Arc<RequestContext>, kind: EntityKind) -> HandlerResult {
    let patch = ctx.json()?;
    let id = id_of(&ctx.view.catalog, kind, &id_of_write(ctx.param("id"), &patch)?)?;
    let expected = if_match(&ctx.headers)?;
    change(&ctx, kind, StatusCode::OK, Op::Update { kind, id, patch, expected }).await
}

async fn get(ctx: Arc<RequestContext>, kind: EntityKind) -> HandlerResult {
    let id = ctx.param("id");
    let entity = ctx.view.catalog.get(kind, id).ok_or_else(|| unknown(kind, id))?;
    Ok(entity_response(StatusCode::OK, &entity))
}

async fn delete_named(ctx: Arc<RequestContext>, kind: EntityKind) -> HandlerResult {
    let id = ctx
        .query
        .get("id")
        .ok_or_else(|| Problem::invalid("/query/id", "is required; give the id of the entity to delete"))?;
    delete_one(&ctx, kind, id_of(&ctx.view.catalog, kind, id)?).await
}

async fn delete(ctx: Arc<RequestContext>, kind: EntityKind) -> HandlerResult {
    let id = ctx.param("id").to_owned();
    delete_one(&ctx, kind, id).await
}

/// Deletes an entity; `?dryRun` only validates. Checks for customer history first, unless an admin forces the deletion.
pub async fn delete_one(ctx: &RequestContext, kind: EntityKind, id: String) -> HandlerResult {
    let force = ctx.query.flag("force")?;
    let dry_run = ctx.query.flag("dryRun")?;
    let catalog = &ctx.view.catalog;

    // Anybody who may delete an offer may force that past its outcomes, but only an admin past its opt-outs.
    let subject = Subject::Entity(kind, id.clone());
    let is_forced_by_admin = force && ctx.actor().admin;
    let has_history =
        !is_forced_by_admin && ctx.handle().has_history_of(&ctx.view, &subject, force, ctx.deadline).await?;
    let op = Op::Delete { kind, id, force, has_history };
    let depth = schedules::depth_for_deletion(kind);

    if dry_run {
        catalog.admit(&op)?;
        let mut copy = Catalog::of_tenant(ctx.tenant().clone(), TenantCatalog::clone(catalog));
        copy.rehearse(Revision(ctx.view.revision.0 + 1), &ctx.command(op))?;
        let mut response = at_revision(no_content(), ctx.view.revision);
        if let Some(after) = copy.tenant(ctx.tenant()).filter(|after| after.has_schedule()) {
            let failing = schedules::failing_at_depth(ctx, &Arc::new(after.clone()), depth).await;
            response = schedules::with_header(response, failing);
        }
        return Ok(response);
    }

    let command = ctx.command(op);
    let changed = ctx.handle().change(command, ctx.deadline).await?;
    let failing = schedules::failing_after_at_depth(ctx, changed.revision, depth).await;
    Ok(schedules::with_header(at_revision(no_content(), changed.revision), failing))
}

async fn list(ctx: Arc<RequestContext>, kind: EntityKind) -> HandlerResult {
    lists::page(&ctx, kind, ctx.query.get("categoryId")).await
}

/// Refuses the body at `pointer` if it has the mark by which an import skips checks.
pub(super) fn check_unmarked(body: &Value, pointer: &str) -> Result<(), Problem> {
    if body.as_map().is_some_and(|fields| fields.contains_key(FROM_EXPORT)) {
        return Err(Problem::invalid(&format!("{pointer}/{FROM_EXPORT}"), "is reserved for imports; remove it"));
    }
    Ok(())
}

/// Applies a catalog change, and responds with the changed entity.
pub async fn change(ctx: &RequestContext, kind: EntityKind, status: StatusCode, op: Op) -> HandlerResult {
    let sent =
        if let Op::Create { body, .. } | Op::Update { patch: body, .. } = &op { body.clone() } else { Value::Null };
    check_unmarked(&sent, "")?;

    let is_urgent = op.revoked().is_some();
    let changed = ctx.handle().change(ctx.command(op), ctx.deadline).await?;
    let hurried = is_urgent.then(|| warnings::hurried(ctx));
    let ctx = hurried.as_ref().unwrap_or(ctx);

    let in_force = ctx.handle().revision_of(ctx.tenant());
    let view = ctx.handle().tenant(ctx.tenant());

    let mut entity = None;
    if let Some(view) = view {
        let mut found = view.catalog.warnings(kind, &changed.id, &sent, ctx.now());
        found.extend(view.catalog.restart_warnings(&ctx.view.catalog, kind, &changed.id));
        found.extend(view.catalog.opt_out_warnings(&ctx.view.catalog, kind, &changed.id));
        for (kind, id) in &changed.change.also {
            found.extend(view.catalog.opt_out_warnings(&ctx.view.catalog, *kind, id));
        }

        let mut reads = CustomerReads::default();
        reads.add(&view.catalog, kind, &changed.id, &sent);
        found.extend(warnings::of_reads(ctx, &reads).await);
        found.extend(warnings::of_work(ctx, kind, std::slice::from_ref(&changed.id)).await);
        found.extend(schedules::warnings(schedules::failing_in(ctx, &view.catalog).await));
        entity = view.catalog.get(kind, &changed.id).map(|entity| warnings::attach(entity, found));
    }

    Ok(describe_changed(&changed, in_force, entity, status))
}

/// Builds the response to a committed change. The body has only `id` and `revision` if the entity was since deleted, or
/// if this node has not applied the change yet.
pub(super) fn describe_changed(
    changed: &Changed,
    in_force: Revision,
    entity: Option<Value>,
    status: StatusCode,
) -> Response {
    let mut entity = entity.filter(|_| in_force >= changed.revision).unwrap_or_else(|| {
        let revision = Value::Number(changed.revision.0 as f64);
        Value::map([("id", Value::text(&changed.id)), ("revision", revision)])
    });

    // The amount by which shards still exceed a lowered limit.
    if changed.over_by > 0 {
        entity = entity.merge_patch(&Value::map([("overBy", Value::Number(changed.over_by as f64))]));
    }

    let status = if changed.over_by > 0 { StatusCode::ACCEPTED } else { status };
    at_revision(entity_response(status, &entity), changed.revision)
}

/// Returns the 404 for an entity that does not exist.
pub fn unknown(kind: EntityKind, id: &str) -> Problem {
    Problem::not_found(format!("{} {id:?}", kind.noun()))
}

/// Responds with an entity, and its revision as the `ETag`.
pub fn entity_response(status: StatusCode, entity: &Value) -> Response {
    let mut response = json(status, &Json(entity));
    let revision = entity.as_map().and_then(|members| members.get("revision")?.as_number());
    if let Some(revision) = revision {
        let tag = HeaderValue::from_str(&format!("\"{revision}\"")).expect("a number in quotes is visible");
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

/// Returns the id of the entity to update, from the path or the body. If both have one, they must agree.
pub fn id_of_write(path: &str, body: &Value) -> Result<String, Problem> {
    let member = body.as_map().and_then(|members| members.get("id"));
    match (path, member) {
        ("", None) => Err(Problem::invalid("/id", "is required, either in the body or in the URL path")),
        (path, None) => Ok(path.to_owned()),
        (path, Some(Value::Text(id))) if path.is_empty() || path == &**id => Ok(id.to_string()),
        (_, Some(Value::Text(_))) => Err(Problem::invalid("/id", "must match the id in the URL path, or be left out")),
        (_, Some(other)) => Err(Problem::invalid("/id", format!("must be a string, not {}", other.kind()))),
    }
}

/// Returns the revision that `If-Match` requires; `None` if the header is absent or `*`.
pub fn if_match(headers: &HeaderMap) -> Result<Option<Revision>, Problem> {
    let Some(given) = headers.get(header::IF_MATCH) else { return Ok(None) };
    let text = given.to_str().unwrap_or("").trim();
    if text == "*" {
        return Ok(None);
    }
    let revision = text.trim_matches('"').parse().map(Revision);
    revision.map(Some).map_err(|_| {
        Problem::invalid("/headers/If-Match", "must be a revision number, as in the ETag header of an earlier response")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed() -> Changed {
        let change = proffer_engine::catalog::Changed {
            id: "chn_1".to_owned(),
            kind: Some(EntityKind::Channel),
            also: Vec::new(),
            effect: Vec::new(),
            excludes: false,
            open: None,
        };
        Changed { revision: Revision(7), id: "chn_1".to_owned(), change, over_by: 0 }
    }

    #[test]
    fn a_change_that_was_made_is_told_as_made_though_the_entity_is_gone_again() {
        let answer = describe_changed(&changed(), Revision(9), None, StatusCode::CREATED);
        assert_eq!(answer.status(), StatusCode::CREATED);
        assert_eq!(
            (&answer.headers()["etag"], &answer.headers()["x-catalog-revision"]),
            (&"\"7\"".parse().unwrap(), &"7".parse().unwrap())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_not_answered_with_what_was_before_it() {
        let before =
            Value::map([("id", Value::text("chn_1")), ("name", Value::text("old")), ("revision", Value::Number(5.0))]);
        let body_at = async |in_force: u64| {
            let answer = describe_changed(&changed(), Revision(in_force), Some(before.clone()), StatusCode::OK);
            let body = axum::body::to_bytes(answer.into_body(), 1_000).await.unwrap();
            String::from_utf8(body.to_vec()).unwrap()
        };
        assert!(body_at(7).await.contains("old"));
        assert_eq!(body_at(6).await, r#"{"id":"chn_1","revision":7}"#);
    }
}
