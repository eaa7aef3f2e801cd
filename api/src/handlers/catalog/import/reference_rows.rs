//! Turns the rows of reference schemas into changes. The same import may create or change their schemas.

use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::model::schema::SchemaEntity;
use proffer_engine::value::Value;

use super::body::Kind;
use super::plan::{Entry, Plan, Purpose};
use crate::handlers::catalog::rows;
use crate::wire::lines::Line;

/// The batch of one reference schema.
pub(super) struct ReferenceRows {
    pub(super) batch: usize,
    /// The id of the schema.
    pub(super) schema: String,
}

impl Plan {
    /// Returns the id and the unique field of the schema that `kind` names, if it is a reference schema after the import.
    pub(super) fn reference_schema(&self, live: &TenantCatalog, kind: &Kind) -> Option<(String, String)> {
        let Kind::Rows(name) = kind else { return None };
        let line_of = |id: &str| self.entities(EntityKind::Schema).find(|schema| schema.id == id);
        let named = || self.entities(EntityKind::Schema).find(|schema| schema.text("name") == Some(name.as_str()));
        let id = line_of(name).or_else(named).map(|schema| schema.id.clone());
        let id = id.or_else(|| live.find(EntityKind::Schema, name))?;

        let stored = live.get(EntityKind::Schema, &id).unwrap_or_default();
        let line = line_of(&id);
        let field = |name: &str| line.and_then(|line| line.field(name)).or_else(|| stored.as_map()?.get(name)).cloned();
        if field("entityType")?.as_text() != Some(SchemaEntity::Reference.as_str()) {
            return None;
        }

        let columns = field("fields")?;
        let mut columns = columns.as_list()?.iter().filter_map(Value::as_map);
        let key = columns.find(|column| column.get("isUnique") == Some(&Value::Bool(true)))?;
        Some((id, key.get("name")?.as_text()?.to_owned()))
    }

    pub(super) fn add_reference_rows(
        &mut self,
        live: &TenantCatalog,
        of: ReferenceRows,
        key_field: &str,
        lines: &[Line],
    ) {
        let replace = self.replace;
        for (line, change) in rows::changes(live, &of.schema, key_field, lines, replace, self.bad_of(of.batch)) {
            self.entries.push(Entry::new(change, of.batch, line, Purpose::Row));
        }
        self.reference_rows.push(of);
    }
}
