//! Validates schemas.

use std::collections::BTreeSet;

use crate::catalog::entity::{Authored, Context, Findings};
use crate::catalog::kinds::EntityKind;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::collections::CollectByInsert;
use crate::keys::SchemaKey;
use crate::limits;
use crate::model::schema::{DataType, Schema, SchemaEntity, SchemaField};
use crate::value::Value;

impl Authored for Schema {
    const ROWS_MAX: usize = limits::ROWS_PER_PROFILE;
    const UNIQUE_NAME: bool = true;

    fn stand_in() -> Value {
        let field = Value::map([
            ("name", Value::text("id")),
            ("dataType", Value::text("varchar")),
            ("isUnique", Value::Bool(true)),
        ]);
        Value::map([("name", Value::text("-")), ("fields", Value::list([field]))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        text::check_length("displayName", &self.display_name, limits::NAME_CHARS_MAX, faults);

        text::check_count("fields", &self.fields, limits::SCHEMA_FIELDS_MAX, faults);
        let mut seen = BTreeSet::new();
        faults.each_in("fields", &self.fields, |field, faults| {
            if !text::is_column_name(&field.name) {
                faults.add_at(
                    "name",
                    format!(
                        "must be 1 to {} bytes long, without control characters or leading or trailing spaces",
                        limits::WORD_CHARS_MAX
                    ),
                );
            } else if !seen.insert(&field.name) {
                faults.add_at("name", "is a duplicate; list each value only once");
            }
            if field.is_unique && !matches!(field.data_type, DataType::Varchar | DataType::Text) {
                faults.add_at(
                    "dataType",
                    "must be varchar or text for the unique field, which identifies a customer or a row",
                );
            }
        });
        if self.fields.iter().filter(|field| field.is_unique).count() != 1 {
            faults.add_at("fields", "must have exactly one field with isUnique set to true");
        }

        let was_exempt = context.before.is_some_and(|before| before.body.approval_exempt);
        if self.approval_exempt != was_exempt && !context.actor.admin {
            findings.forbidden = Some("only an admin may change approvalExempt of a schema".to_owned());
        }

        self.check_rows(context, findings);
        self.check_enrichments(context, findings);
    }

    fn update_dependents(tenant: &mut TenantCatalog, key: SchemaKey, _before: Option<&Self>, after: Option<&Self>) {
        if after.is_none() {
            tenant.reference.remove(&key);
        }
    }
}

impl Schema {
    /// Returns the unique column, whose value identifies a reference row or a customer.
    pub fn unique_field(&self) -> Option<&SchemaField> {
        self.fields.iter().find(|field| field.is_unique)
    }

    /// Checks that a schema's entity type never changes. Reference rows are stored by position, so while any exist,
    /// fields may only be appended.
    fn check_rows(&self, context: &Context<'_, Self>, findings: &mut Findings) {
        let Some(before) = context.before else { return };
        if before.body.entity_type != self.entity_type {
            findings
                .conflicts
                .add_at("entityType", "the entityType of a schema cannot be changed; create another schema");
        }
        if context.tenant.reference.contains_key(&before.key) {
            let is_same = |(index, old): (usize, &SchemaField)| {
                let same = |new: &SchemaField| {
                    (&new.name, new.data_type, new.is_unique) == (&old.name, old.data_type, old.is_unique)
                };
                self.fields.get(index).is_some_and(same)
            };
            if !before.body.fields.iter().enumerate().all(is_same) {
                let message = "the existing fields of a schema cannot be changed while it has rows; \
                               add new fields at the end, or delete the rows first";
                findings.conflicts.add_at("fields", message);
            }
        }
    }

    /// Refuses the removal of a column that a published flow loads. O(fields + size of the flows that use the schema).
    fn check_enrichments(&self, context: &Context<'_, Self>, findings: &mut Findings) {
        let Some(before) = context.before else { return };
        let tenant = context.tenant;
        let names: BTreeSet<&String> = self.fields.iter().map(|field| &field.name).collect_by_insert();
        let unique_field = self.unique_field();
        for user in tenant.index.users_of_kind(EntityRef::new(EntityKind::Schema, before.key), EntityKind::Flow) {
            let Some(version) = tenant.current_version(user.key()) else { continue };
            for source in version.config.enrich_sources().filter(|source| source.schema_id.0 == before.id) {
                let unique = before.body.entity_type == SchemaEntity::Reference
                    || unique_field.is_some_and(|field| field.name == source.lookup_key);
                let gone = source.fields.iter().find(|name| !names.contains(name));
                if !unique {
                    let message = format!(
                        "a published flow looks up rows by {:?}, which must stay the unique field; \
                         remove the schema from that flow and publish it first",
                        source.lookup_key
                    );
                    findings.dependent.add_at("fields", message);
                }
                if let Some(name) = gone {
                    findings.dependent.add_at(
                        "fields",
                        format!(
                            "a published flow loads the field {name:?}; \
                             keep the field, or first publish the flow without it"
                        ),
                    );
                }
            }
        }
    }
}
