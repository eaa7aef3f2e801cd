//! `/schemas/{id}/rows`: reads and writes the rows of schemas. All lines are validated before the first is stored. Rows
//! of a customer schema go to the customers' profiles, and rows of a reference schema go to every node.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::catalog::{EntityKind, Op, ReferenceRow, Row, TenantCatalog};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::{CustomerId, SchemaKey};
use proffer_engine::model::Entity;
use proffer_engine::model::schema::{Schema, SchemaEntity};
use proffer_engine::profile::apply::are_values_storable;
use proffer_engine::profile::command::PutRow;
use proffer_engine::value::{Members, Value};

use crate::auth::access::{WRITE, allows, check_imports_customers};
use crate::context::request::{Accepted, HandlerResult, RequestContext};
use crate::gate::wait_everywhere;
use crate::handlers::catalog::entities;
use crate::handlers::catalog::import::whole;
use crate::handlers::catalog::writing::part_written;
use crate::handlers::customers::profiles::TOO_LARGE;
use crate::handlers::pages::PageOf;
use crate::handlers::pausing::run_with_pauses;
use crate::limits::{LISTED_BYTES_MAX, PAGE_MAX};
use crate::problem::Problem;
use crate::response::{at_revision, json_ok, no_content};
use crate::wire::field::{PLACEHOLDER_ID, is_placeholder};
use crate::wire::lines::{self, BadLines, Line};
use crate::wire::value::Json;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Stored {
    rows: usize,
    dry_run: bool,
}

/// Validated rows that are ready to be written.
pub enum Rows {
    /// Rows of a customer schema, one per customer.
    OfCustomers { schema: SchemaKey, rows: Vec<Row>, merge: bool },
    /// Rows of a reference schema, which all customers share.
    Shared {
        /// The schema's id.
        schema: String,
        /// The names of the schema's fields.
        columns: Vec<String>,
        rows: Vec<ReferenceRow>,
    },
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
        bad.into_result().map(|()| (lines, rows))
    })
    .await?;

    if !dry_run {
        write(&ctx, rows, None, &lines).await?;
    }
    Ok(json_ok(&Stored { rows: lines.len(), dry_run }))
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
    let id = ctx.param("id");
    let name = ctx.param("name");
    let catalog = &ctx.view.catalog;
    let schema = find(catalog, id)?;
    let row = catalog.reference_rows(schema.key).and_then(|rows| rows.get(name));
    let row = row.ok_or_else(|| Problem::not_found(format!("row {name:?} of the reference schema {id:?}")))?;
    let columns = schema.body.fields.iter().map(|field| &field.name).zip(row.iter().cloned());
    Ok(json_ok(&Json(&Value::map(columns))))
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

async fn delete_rows(ctx: &RequestContext, name: Option<String>) -> HandlerResult {
    let schema = find(&ctx.view.catalog, ctx.param("id"))?.id.clone();
    let command = ctx.command(Op::DeleteRows { schema, name });
    let changed = ctx.handle().change(command, ctx.deadline).await?;
    wait_everywhere(&ctx.app, Some(ctx.tenant()), changed.revision, ctx.deadline).await?;
    Ok(at_revision(no_content(), changed.revision))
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
    let mut earlier = BTreeMap::new();

    for line in lines {
        pace();
        let value =
            if is_shared && !replace { completed(catalog, schema, line, &mut earlier) } else { line.value.clone() };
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

    Ok(match schema.body.entity_type {
        SchemaEntity::Customer => Rows::OfCustomers { schema: schema.key, rows, merge: !replace },
        SchemaEntity::Reference => {
            let values = |row: Row| row.columns.into_iter().map(|(_, value)| value).collect();
            let rows: Vec<ReferenceRow> = rows.into_iter().map(values).collect();
            catalog.check_reference_rows(schema.key, &rows)?;
            let columns = schema.body.fields.iter().map(|field| field.name.clone()).collect();
            Rows::Shared { schema: schema.id.clone(), columns, rows }
        }
    })
}

/// Returns a line's reference row, with omitted columns filled in from `earlier` lines or else from the stored row.
fn completed<'l>(
    catalog: &TenantCatalog,
    schema: &Entity<SchemaKey, Schema>,
    line: &'l Line,
    earlier: &mut BTreeMap<&'l str, Arc<Members>>,
) -> Value {
    let fields = &schema.body.fields;
    let name = fields
        .iter()
        .find(|field| field.is_unique)
        .and_then(|field| line.members().get(field.name.as_str())?.as_text());
    let Some(name) = name else { return line.value.clone() };

    let row = earlier.entry(name).or_insert_with(|| {
        let stored = catalog.reference_rows(schema.key).and_then(|rows| rows.get(name)).map_or(&[][..], |row| row);
        Arc::new(fields.iter().map(|field| field.name.as_str().into()).zip(stored.iter().cloned()).collect_by_insert())
    });
    Arc::make_mut(row).extend(line.members().clone());
    Value::Map(Arc::clone(row))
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
        Rows::Shared { schema, columns, rows } => {
            let count = rows.len();
            let command = |op| ctx.command(op);
            let written = ctx.handle().put_reference_rows(command, &schema, &columns, rows, ctx.deadline).await;
            let revision = written.map_err(|error| part_written(error, kind, lines))?;
            wait_everywhere(&ctx.app, Some(ctx.tenant()), revision, ctx.deadline).await?;
            Ok(count)
        }
    }
}
