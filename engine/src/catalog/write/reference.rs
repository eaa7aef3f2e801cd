//! Writes of reference rows. All customers share them, so they are part of the catalog on every node.

use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::{Changed, Refusal, Touched, shown};
use crate::catalog::rows::check_value;
use crate::catalog::tables::reference::{ReferenceRow, ReferenceTable};
use crate::catalog::tenant::TenantCatalog;
use crate::fields::fault::Faults;
use crate::keys::SchemaKey;
use crate::model::Entity;
use crate::model::schema::{Schema, SchemaEntity};
use crate::value::Value;
use crate::{codec, limits};

impl TenantCatalog {
    /// Returns the rows of a reference schema; `None` if it has no rows or is a customer schema.
    pub fn reference_rows(&self, schema: SchemaKey) -> Option<&ReferenceTable> {
        self.reference.get(&schema)
    }

    /// Returns the row `name` of the reference schema `id`, as an object.
    pub fn reference_row(&self, id: &str, name: &str) -> Option<Value> {
        let schema = self.schemas.by_id(id)?;
        let row = self.reference_rows(schema.key)?.get(name)?;
        Some(Value::map(schema.body.fields.iter().map(|field| &field.name).zip(row.iter().cloned())))
    }

    /// Checks whether `rows` can be inserted into a reference schema, replacing rows with the same key. O(rows · log
    /// n).
    ///
    /// # Errors
    /// Fails if a row is invalid, or if the rows would exceed the limit on their number or size.
    pub fn check_reference_rows(&self, schema: SchemaKey, rows: &[ReferenceRow]) -> Result<(), Refusal> {
        self.with_rows(schema, rows).map(drop)
    }

    /// Returns a copy of the schema's table with `rows` inserted. O(rows · log n), because unchanged chunks are shared.
    fn with_rows(&self, schema: SchemaKey, rows: &[ReferenceRow]) -> Result<ReferenceTable, Refusal> {
        let schema = self.schemas.get(schema).ok_or_else(|| Refusal::NotFound("the schema".to_owned()))?;
        check_shared(schema)?;
        let key = schema.body.fields.iter().position(|field| field.is_unique).expect("every schema has a unique field");

        let mut faults = Faults::new();
        faults.each(rows, |row, faults| check(&schema.body, row, faults));
        Refusal::from_findings(faults, Faults::new())?;

        let mut table = self.reference.get(&schema.key).cloned().unwrap_or_else(|| ReferenceTable::new(key));
        let others: usize = self.reference.values().map(ReferenceTable::bytes).sum::<usize>() - table.bytes();
        rows.iter().for_each(|row| table.put(row.clone()));
        check_limits(table.len(), others + table.bytes())?;
        Ok(table)
    }
}

/// Refuses a write that leaves its schema with this many `rows`, and the tenant with this many `bytes` of rows.
fn check_limits(rows: usize, bytes: usize) -> Result<(), Refusal> {
    let max = limits::REFERENCE_ROWS_MAX;
    if rows > max {
        return Err(Refusal::conflict(format!(
            "the reference schema would exceed its limit of {max} rows; delete rows, or send fewer"
        )));
    }

    let max = limits::REFERENCE_BYTES_MAX;
    if bytes > max {
        let max = max / 1_024 / 1_024;
        return Err(Refusal::conflict(format!(
            "the tenant's reference rows would exceed their limit of {max} MiB; delete rows, or send fewer"
        )));
    }
    Ok(())
}

fn check(schema: &Schema, row: &ReferenceRow, faults: &mut Faults) {
    if row.len() > schema.fields.len() {
        faults.add("has more values than the schema has fields");
    }
    for (field, value) in schema.fields.iter().zip(row.iter()) {
        faults.within(&field.name, |faults| check_value(schema, field, value, faults));
    }
    if schema.fields[row.len().min(schema.fields.len())..].iter().any(|field| field.is_unique) {
        faults.add("has no value for the schema's unique field");
    }
    if codec::encoded_len(row) > limits::ATTRIBUTE_BYTES {
        faults.add(format!("must be at most {} bytes in size", limits::ATTRIBUTE_BYTES));
    }
}

fn check_shared(schema: &Entity<SchemaKey, Schema>) -> Result<(), Refusal> {
    match schema.body.entity_type {
        SchemaEntity::Reference => Ok(()),
        SchemaEntity::Customer => Err(Refusal::conflict(
            "this operation needs a reference schema, but the schema has entityType customer; \
             change its rows through the customers' profiles",
        )),
    }
}

fn schema_of<'t>(tenant: &'t TenantCatalog, id: &str) -> Result<&'t Entity<SchemaKey, Schema>, Refusal> {
    let schema = tenant.schemas.by_id(id).ok_or_else(|| Refusal::not_found(EntityKind::Schema, id))?;
    check_shared(schema)?;
    Ok(schema)
}

fn changed(id: &str) -> Changed {
    Changed { kind: Some(EntityKind::Schema), ..Changed::plain(id, vec![Touched::Rows]) }
}

/// Inserts or replaces rows atomically. Their values are in the order of `columns`.
pub(crate) fn put_rows(
    tenant: &mut TenantCatalog,
    id: &str,
    columns: &[String],
    rows: &[ReferenceRow],
) -> Result<Changed, Refusal> {
    let schema = schema_of(tenant, id)?;
    let fields = schema.body.fields.iter().map(|field| &field.name);
    if columns.len() > schema.body.fields.len() || !columns.iter().eq(fields.take(columns.len())) {
        return Err(Refusal::conflict(
            "the fields of the schema have changed since the rows were checked; send the rows again",
        ));
    }
    let key = schema.key;
    let table = tenant.with_rows(key, rows)?;
    if !table.is_empty() {
        tenant.reference.insert(key, table);
    }
    Ok(changed(id))
}

/// Inserts or replaces the row `name`, which is given as an object. It does not copy the table, as [`put_rows`] must.
pub(crate) fn put_row(tenant: &mut TenantCatalog, id: &str, name: &str, row: &Value) -> Result<Changed, Refusal> {
    let Entity { key, body, .. } = schema_of(tenant, id)?;
    let schema = *key;
    let unique = body.fields.iter().position(|field| field.is_unique).expect("every schema has a unique field");
    let checked = tenant.check_row(schema, row).map_err(Refusal::Invalid)?;
    let row: ReferenceRow = checked.columns.into_iter().map(|(_, value)| value).collect();

    let mut faults = Faults::new();
    check(body, &row, &mut faults);
    if checked.key != name {
        faults.add_at(&body.fields[unique].name, format!("must be {:?}, the row that the change names", shown(name)));
    }
    Refusal::from_findings(faults, Faults::new())?;

    let table = tenant.reference_rows(schema);
    let old = table.and_then(|table| table.get(name));
    let rows = table.map_or(0, ReferenceTable::len) + usize::from(old.is_none());
    let bytes: usize = tenant.reference.values().map(ReferenceTable::bytes).sum();
    check_limits(rows, bytes + codec::decoded_size(&row) - old.map_or(0, codec::decoded_size))?;

    tenant.reference.entry(schema).or_insert_with(|| ReferenceTable::new(unique)).put(row);
    Ok(changed(id))
}

/// Deletes the row of this name, or all rows.
pub(crate) fn delete_rows(tenant: &mut TenantCatalog, id: &str, name: Option<&str>) -> Result<Changed, Refusal> {
    let key = schema_of(tenant, id)?.key;
    let missing = || Refusal::NotFound(format!("row {:?}", shown(name.unwrap_or_default())));
    match (name, tenant.reference.get_mut(&key)) {
        (Some(name), Some(table)) => {
            if !table.remove(name) {
                return Err(missing());
            }
            if table.is_empty() {
                tenant.reference.remove(&key);
            }
        }
        (Some(_), None) => return Err(missing()),
        (None, _) => drop(tenant.reference.remove(&key)),
    }
    Ok(changed(id))
}
