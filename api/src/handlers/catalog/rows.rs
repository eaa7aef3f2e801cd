//! `/schemas/{id}/rows`: reads and writes the rows of schemas. All lines are validated before the first is stored. Rows
//! of a customer schema go to the customers' profiles, and rows of a reference schema go to every node,
//! all in one revision.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use proffer_engine::catalog::change_sets::{Change, EncodedChange, SetAction};
use proffer_engine::catalog::{EntityKind, Op, ReferenceRow, Row, TenantCatalog};
use proffer_engine::codec::decoded_size;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::fields::fault::{Faults, abbreviate};
use proffer_engine::keys::{CustomerId, Revision, SchemaKey};
use proffer_engine::limits::CHANGE_PIECE_BYTES;
use proffer_engine::model::Entity;
use proffer_engine::model::schema::{Schema, SchemaEntity};
use proffer_engine::profile::apply::are_values_storable;
use proffer_engine::profile::command::PutRow;
use proffer_engine::value::Value;

use crate::auth::access::{WRITE, allows, check_imports_customers};
use crate::context::request::{Accepted, HandlerResult, RequestContext};
use crate::gate::wait_everywhere;
use crate::handlers::catalog::change_sets::{self, ChangeSetLink};
use crate::handlers::catalog::entities;
use crate::handlers::catalog::import::whole;
use crate::handlers::catalog::writing::part_written;
use crate::handlers::customers::profiles::TOO_LARGE;
use crate::handlers::pages::PageOf;
use crate::handlers::pausing::run_with_pauses;
use crate::limits::{LISTED_BYTES_MAX, PAGE_MAX};
use crate::problem::Problem;
use crate::response::{at_revision, json, json_ok, no_content};
use crate::wire::field::{PLACEHOLDER_ID, is_placeholder};
use crate::wire::lines::{self, BadLines, Line};
use crate::wire::value::Json;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Stored {
    rows: usize,
    dry_run: bool,
    /// Only in a 202 response: the draft that writes the rows once it is approved and published.
    #[serde(skip_serializing_if = "Option::is_none")]
    change_set: Option<ChangeSetLink>,
}

/// A deletion of reference rows that needs approval.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DraftedDeletion {
    /// The draft that deletes the rows once it is approved and published.
    change_set: ChangeSetLink,
}

/// Validated rows that are ready to be written.
pub enum Rows {
    /// Rows of a customer schema, one per customer.
    OfCustomers { schema: SchemaKey, rows: Vec<Row>, merge: bool },
    /// Rows of a reference schema, which all customers share.
    Shared(SharedWrite),
}

/// An atomic write of reference rows.
pub enum SharedWrite {
    /// One command.
    Direct(Op),
    /// A new change set, because the rows need approval or exceed one command.
    Set(SetAction),
}

impl SharedWrite {
    fn of_changes(catalog: &TenantCatalog, schema: &Entity<SchemaKey, Schema>, changes: Vec<EncodedChange>) -> Self {
        let name = format!("Rows of {}", abbreviate(&schema.body.name, 80));
        let changes = changes.into();
        SharedWrite::Set(if catalog.rows_need_approval(&schema.id) {
            SetAction::Propose { name, changes }
        } else {
            SetAction::Apply { name, changes, with_history: Vec::new() }
        })
    }

    /// Makes the write, and waits until every node has it. Returns its revision, and its draft if it needs approval.
    async fn send(self, ctx: &RequestContext) -> Result<(Revision, Option<ChangeSetLink>), Problem> {
        let changed = match self {
            SharedWrite::Direct(op) => ctx.handle().change(ctx.command(op), ctx.deadline).await?,
            SharedWrite::Set(action) => {
                let is_draft = matches!(action, SetAction::Propose { .. });
                let (link, changed) = change_sets::store(ctx, action).await?;
                if is_draft {
                    return Ok((changed.revision, Some(link)));
                }
                changed
            }
        };

        wait_everywhere(&ctx.app, Some(ctx.tenant()), changed.revision, ctx.deadline).await?;
        Ok((changed.revision, None))
    }
}

/// `POST /api/v1/schemas/{id}/rows`: writes rows. By default, a line changes only its own columns. After the response,
/// decisions on every node read the new values.
pub async fn put(ctx: Arc<RequestContext>) -> HandlerResult {
    let dry_run = ctx.query.flag("dryRun")?;
    let schema = schema(&ctx, &ctx.view.catalog, ctx.param("id"))?;
    let (lines, rows) = run_with_pauses(&ctx, move |ctx, pace| {
        let mut bad = BadLines::default();
        let lines = lines::read(ctx.bytes(Accepted::Lines)?, &mut bad, pace);
        let rows = check(&ctx.view.catalog, &schema, &lines, ctx.query.flag("replace")?, &mut bad, pace)?;
        bad.into_result()?;

        if dry_run
            && !lines.is_empty()
            && let Rows::Shared(SharedWrite::Set(draft @ SetAction::Propose { .. })) = &rows
        {
            change_sets::try_storing(ctx, draft.clone(), pace)?;
        }
        Ok((lines, rows))
    })
    .await?;

    let mut stored = Stored { rows: lines.len(), dry_run, change_set: None };
    if dry_run || lines.is_empty() {
        return Ok(json_ok(&stored));
    }
    let Rows::Shared(shared) = rows else {
        return write(&ctx, rows, None, &lines).await.map(|_| json_ok(&stored));
    };

    let (revision, draft) = shared.send(&ctx).await?;
    let status = if draft.is_some() { StatusCode::ACCEPTED } else { StatusCode::OK };
    stored.change_set = draft;
    Ok(at_revision(json(status, &stored), revision))
}

/// A page of the rows of a reference schema.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct RowPage<'a>(PageOf<BTreeMap<&'a str, Json<'a>>>);

/// `GET /api/v1/schemas/{id}/rows?cursor`: lists a page of reference rows, sorted by name. O(rows).
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let catalog = &ctx.view.catalog;
    let after = ctx.query.get("cursor");
    let schema = find(catalog, ctx.param("id"))?;
    if schema.body.entity_type != SchemaEntity::Reference {
        return Err(Problem::invalid(
            "/path/id",
            "is a customer schema, not a reference schema; list its rows with GET /api/v1/profiles",
        ));
    }

    let fields = &schema.body.fields;
    let key = fields.iter().position(|field| field.is_unique).unwrap_or_default();
    let rows = catalog.reference_rows(schema.key).into_iter().flat_map(|rows| rows.iter());
    let mut rows = rows.map(|row| (row.get(key).and_then(Value::as_text), row)).skip_while(|(name, _)| *name <= after);

    let mut items = Vec::new();
    let mut bytes = 0;
    let mut last = None;
    while items.len() < PAGE_MAX
        && bytes < LISTED_BYTES_MAX
        && let Some((name, row)) = rows.next()
    {
        let item: BTreeMap<_, _> =
            fields.iter().map(|field| field.name.as_str()).zip(row.iter().map(Json)).collect_by_insert();
        bytes += serde_json::to_vec(&item).map_or(0, |json| json.len());
        items.push(item);
        last = name;
    }

    Ok(json_ok(&RowPage(PageOf { items, next_cursor: rows.next().and(last).map(str::to_owned) })))
}

/// `GET /api/v1/schemas/{id}/rows/{name}`: returns the reference row whose unique field has the value `name`.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    Ok(json_ok(&Json(&find_row(&ctx.view.catalog, ctx.param("id"), ctx.param("name"))?)))
}

fn find_row(catalog: &TenantCatalog, id: &str, name: &str) -> Result<Value, Problem> {
    let row = catalog.reference_row(&find(catalog, id)?.id, name);
    row.ok_or_else(|| Problem::not_found(format!("row {name:?} of the reference schema {id:?}")))
}

/// `DELETE /api/v1/schemas/{id}/rows/{name}`: deletes a reference row. After the response, no decision reads the row.
pub async fn delete(ctx: Arc<RequestContext>) -> HandlerResult {
    let name = ctx.param("name").to_owned();
    delete_rows(&ctx, Some(name)).await
}

/// `DELETE /api/v1/schemas/{id}/rows`: deletes all rows of a reference schema.
pub async fn delete_all(ctx: Arc<RequestContext>) -> HandlerResult {
    delete_rows(&ctx, None).await
}

async fn delete_rows(ctx: &Arc<RequestContext>, name: Option<String>) -> HandlerResult {
    let catalog = &ctx.view.catalog;
    let schema = find(catalog, ctx.param("id"))?;
    let deletion = if !catalog.rows_need_approval(&schema.id) {
        SharedWrite::Direct(Op::DeleteRows { schema: schema.id.clone(), name })
    } else if let Some(name) = name {
        find_row(catalog, ctx.param("id"), &name)?;
        SharedWrite::of_changes(catalog, &schema, vec![(&Change::of_row(&schema.id, &name, Value::Null)).into()])
    } else if let Some(table) = catalog.reference_rows(schema.key).cloned() {
        run_with_pauses(ctx, move |ctx, pace| {
            let names = table.names().inspect(|_| pace());
            let changes =
                names.map(|name| EncodedChange::from(&Change::of_row(&schema.id, name, Value::Null))).collect();
            Ok(SharedWrite::of_changes(&ctx.view.catalog, &schema, changes))
        })
        .await?
    } else {
        return Ok(at_revision(no_content(), ctx.view.revision));
    };

    let (revision, draft) = deletion.send(ctx).await?;
    let response =
        draft.map_or_else(no_content, |change_set| json(StatusCode::ACCEPTED, &DraftedDeletion { change_set }));
    Ok(at_revision(response, revision))
}

fn find(catalog: &TenantCatalog, id: &str) -> Result<Arc<Entity<SchemaKey, Schema>>, Problem> {
    let schema = catalog.find(EntityKind::Schema, id).and_then(|id| catalog.schemas().by_id(&id));
    schema.cloned().ok_or_else(|| entities::unknown(EntityKind::Schema, id))
}

/// Returns the schema with this id or name, if the caller may write its rows.
pub fn schema(
    ctx: &RequestContext,
    catalog: &TenantCatalog,
    id: &str,
) -> Result<Arc<Entity<SchemaKey, Schema>>, Problem> {
    let schema = find(catalog, id)?;
    if schema.body.entity_type != SchemaEntity::Reference {
        check_imports_customers(&ctx.identity.roles)?;
    } else if !allows(WRITE, &ctx.identity.roles) {
        return Err(Problem::Forbidden(
            "writing the rows of a reference schema needs the role editor or admin".to_owned(),
        ));
    }
    Ok(schema)
}

/// Validates `lines` as rows, and adds the invalid lines to `bad`.
///
/// # Errors
/// A reference schema would exceed its limits.
pub fn check(
    catalog: &TenantCatalog,
    schema: &Entity<SchemaKey, Schema>,
    lines: &[Line],
    replace: bool,
    bad: &mut BadLines,
    pace: &dyn Fn(),
) -> Result<Rows, Problem> {
    let mut rows = Vec::with_capacity(lines.len());
    let is_shared = schema.body.entity_type == SchemaEntity::Reference;
    let key_field = schema.body.unique_field().map_or("", |field| field.name.as_str());
    let mut latest = Latest::new();

    for line in lines {
        pace();
        let complete = is_shared.then(|| completed(catalog, &schema.id, key_field, line, replace, &mut latest));
        let value = complete.flatten().unwrap_or_else(|| line.value.clone());
        match catalog.check_row(schema.key, &value) {
            Ok(row) if !is_shared && is_placeholder(&row.key) => {
                let mut faults = Faults::new();
                let keys = schema.body.fields.iter().filter(|field| field.is_unique);
                keys.for_each(|key| faults.add_at(&key.name, PLACEHOLDER_ID));
                bad.add(line.number, faults.into_vec());
            }
            Ok(mut row) if are_values_storable(&row.columns) => {
                // A customer's shard merges the rest.
                row.columns.retain(|(name, _)| replace || is_shared || line.members().contains_key(name.as_str()));
                rows.push(row);
            }
            Ok(_) => bad.add(line.number, vec![whole(TOO_LARGE)]),
            Err(faults) => bad.add(line.number, faults),
        }
    }

    if !is_shared {
        return Ok(Rows::OfCustomers { schema: schema.key, rows, merge: !replace });
    }

    let values = |row: Row| row.columns.into_iter().map(|(_, value)| value).collect();
    let rows: Vec<ReferenceRow> = rows.into_iter().map(values).collect();
    catalog.check_reference_rows(schema.key, &rows)?;
    if decoded_size(&rows) <= CHANGE_PIECE_BYTES && !catalog.rows_need_approval(&schema.id) {
        let columns = schema.body.fields.iter().map(|field| field.name.clone()).collect();
        return Ok(Rows::Shared(SharedWrite::Direct(Op::PutRows { schema: schema.id.clone(), columns, rows })));
    }

    let latest = latest.into_iter().inspect(|_| pace());
    let changes = latest.map(|(name, (_, row))| EncodedChange::from(&Change::of_row(&schema.id, name, row)));
    Ok(Rows::Shared(SharedWrite::of_changes(catalog, schema, changes.collect())))
}

/// Returns one change for each reference row in `lines`, after the number of its last line. The engine validates them,
/// because the same change set may create or change the schema, whose id is `schema`.
pub(super) fn changes(
    catalog: &TenantCatalog,
    schema: &str,
    key_field: &str,
    lines: &[Line],
    replace: bool,
    bad: &mut BadLines,
) -> Vec<(usize, Change)> {
    let mut latest = Latest::new();
    for line in lines {
        if completed(catalog, schema, key_field, line, replace, &mut latest).is_none() {
            let mut faults = Faults::new();
            faults.add_at(key_field, "is required as text, because it identifies the row");
            bad.add(line.number, faults.into_vec());
        }
    }
    latest.into_iter().map(|(name, (number, row))| (number, Change::of_row(schema, name, row))).collect()
}

/// The number of the last line and the whole row, for each key of the lines so far.
type Latest<'l> = BTreeMap<&'l str, (usize, Value)>;

/// Returns a line's reference row, and adds it to `latest`; `None` if the line has no key.
/// Without `replace`, omitted columns come from earlier lines, or else from the stored row.
fn completed<'l>(
    catalog: &TenantCatalog,
    schema: &str,
    key_field: &str,
    line: &'l Line,
    replace: bool,
    latest: &mut Latest<'l>,
) -> Option<Value> {
    let name = line.members().get(key_field)?.as_text()?;
    let mut row = line.value.clone();
    if !replace
        && let Some(Value::Map(mut members)) =
            latest.remove(name).map(|(_, row)| row).or_else(|| catalog.reference_row(schema, name))
    {
        Arc::make_mut(&mut members).extend(line.members().clone());
        row = Value::Map(members);
    }

    latest.insert(name, (line.number, row.clone()));
    Some(row)
}

/// Writes validated rows, and waits until decisions on every node read them. Returns the number of rows.
pub async fn write(ctx: &RequestContext, rows: Rows, kind: Option<&str>, lines: &[Line]) -> Result<usize, Problem> {
    match rows {
        Rows::OfCustomers { schema, rows, merge } => {
            let rows = rows.into_iter().map(|Row { key, columns }| PutRow {
                tenant: ctx.tenant().clone(),
                customer: CustomerId::new(key),
                schema,
                columns,
                merge,
            });
            let written = ctx.handle().put_rows(ctx.tenant(), rows.collect(), ctx.deadline).await;
            written.map_err(|error| part_written(error, kind, lines))
        }
        Rows::Shared(shared) => shared.send(ctx).await.map(|_| lines.len()),
    }
}
