//! Validates rows against their schema.

use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::fields::fault::{Fault, Faults};
use crate::fields::moment::Moment;
use crate::fields::record::{Field, MAX_SAFE_INTEGER};
use crate::keys::SchemaKey;
use crate::model::schema::{DataType, Schema, SchemaEntity, SchemaField};
use crate::value::Value;

/// A row that fits its schema.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The value of the unique column: a customer id, or the lookup key of a reference row.
    pub key: String,
    /// The name and value of each column, in the schema's order. Omitted values are null.
    pub columns: Vec<(String, Value)>,
}

/// Maximum length of a customer id or a reference row's key, in bytes.
const KEY_BYTES_MAX: usize = 256;

impl TenantCatalog {
    /// Validates a row, given as `{column: value}`, against its schema. O(columns · log columns).
    ///
    /// # Errors
    /// Returns every fault found, each with a JSON pointer into the row.
    pub fn check_row(&self, schema: SchemaKey, row: &Value) -> Result<Row, Vec<Fault>> {
        let mut faults = Faults::new();
        let Some(schema) = self.schemas().get(schema) else {
            faults.add("the schema does not exist");
            return Err(faults.into_vec());
        };
        let Value::Map(members) = row else {
            faults.add(format!("must be an object, not {}", row.kind()));
            return Err(faults.into_vec());
        };

        let schema = &schema.body;
        let fields = &schema.fields;
        for name in members.keys() {
            if !fields.iter().any(|field| *field.name == **name) {
                faults.add_at(&shown(name), "is not a field of the schema; remove it, or add it to the schema");
            }
        }

        let mut key = None;
        let mut columns = Vec::with_capacity(fields.len());
        for field in fields {
            let value = members.get(field.name.as_str()).cloned().unwrap_or(Value::Null);
            faults.within(&field.name, |faults| {
                check_value(schema, field, &value, faults);
                if field.is_unique {
                    key = value.as_text().map(str::to_owned);
                }
            });
            columns.push((field.name.clone(), value));
        }

        match key {
            Some(key) if faults.is_empty() => Ok(Row { key, columns }),
            Some(_) | None => Err(faults.into_vec()),
        }
    }
}

/// Checks the value of one column.
pub(crate) fn check_value(schema: &Schema, field: &SchemaField, value: &Value, faults: &mut Faults) {
    check_column(field, value, faults);
    if !field.is_unique {
        return;
    }
    if value.as_text().is_some_and(|key| !(1..=KEY_BYTES_MAX).contains(&key.len())) {
        faults.add(format!("must be 1 to {KEY_BYTES_MAX} bytes long"));
    } else if value.is_null() {
        faults.add(match schema.entity_type {
            SchemaEntity::Customer => "is required, because it identifies the customer",
            SchemaEntity::Reference => "is required, because it identifies the row",
        });
    }
}

fn check_column(field: &SchemaField, value: &Value, faults: &mut Faults) {
    if value.is_null() {
        if !field.is_nullable && !field.is_unique {
            faults.add("must not be null");
        }
        return;
    }
    match field.data_type {
        DataType::Varchar | DataType::Text => text::check_text(value, faults),
        DataType::Integer | DataType::Bigint => {
            if let Some(number) = f64::read(value, faults)
                && (number.fract() != 0.0 || number.abs() > MAX_SAFE_INTEGER)
            {
                faults.add("must be a whole number");
            }
        }
        DataType::Decimal | DataType::Float => drop(f64::read(value, faults)),
        DataType::Boolean => drop(bool::read(value, faults)),
        DataType::Date | DataType::Timestamp => drop(Moment::read(value, faults)),
        DataType::Json => {
            if let Err(refusal) = text::check_body(value) {
                faults.add(refusal.to_string());
            }
        }
    }
}
