//! Custom fields: a category's schema of them, and an offer's values for it.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::{formula, text};
use crate::collections::CollectByInsert;
use crate::fields::fault::{Fault, Faults};
use crate::fields::moment::Moment;
use crate::fields::record::Field;
use crate::limits;
use crate::model::category::{CustomField, CustomFieldType};
use crate::model::offer::Offer;
use crate::model::{Entity, Status};
use crate::value::Value;

/// Reserved words of the expression language, which cannot name a custom field.
const RESERVED: [&str; 9] = ["customer", "attributes", "context", "metric", "offer", "true", "false", "null", "in"];

/// Checks a category's schema: names, types, formulas, cycles.
pub(crate) fn check_schema(tenant: &TenantCatalog, fields: &[CustomField], faults: &mut Faults) {
    faults.within("customFields", |faults| {
        if fields.len() > limits::CUSTOM_FIELDS_MAX {
            faults.add(format!("must have at most {} items", limits::CUSTOM_FIELDS_MAX));
            return;
        }
        let mut seen = BTreeSet::new();
        faults.each(fields, |field, faults| {
            if !text::is_identifier(&field.name) {
                faults.add_at(
                    "name",
                    "must contain only letters, digits and underscores, and must not start with a digit",
                );
            } else if RESERVED.contains(&field.name.as_str()) {
                faults
                    .add_at("name", format!("{:?} is a reserved word in expressions; choose another name", field.name));
            } else if !seen.insert(&field.name) {
                faults.add_at("name", "is a duplicate; list each value only once");
            }
            text::check_length("label", &field.label, limits::NAME_CHARS_MAX, faults);
            check_type(field, faults);
        });
        formula::check_fields(tenant, fields, faults);
    });
}

fn check_type(field: &CustomField, faults: &mut Faults) {
    if field.field_type == CustomFieldType::Select {
        text::check_words("options", &field.options, limits::LIST_ITEMS_MAX, faults);
        text::check_distinct("options", &field.options, faults);
        if field.options.is_empty() {
            faults.add_at("options", "is required for a field of type select");
        }
    } else if !field.options.is_empty() {
        faults.add_at("options", "is allowed only for a field of type select");
    }
    let computed = field.field_type == CustomFieldType::Computed;
    if computed {
        if field.formula.as_ref().is_none_or(|formula| formula.trim().is_empty()) {
            faults.add_at("formula", "is required for a computed field");
        }
        if field.output_type.is_none() {
            faults.add_at("outputType", "is required for a computed field; use number or text");
        }
        if field.required {
            faults.add_at("required", "must be false for a computed field");
        }
    } else {
        if field.formula.is_some() {
            faults.add_at("formula", "is allowed only for a computed field");
        }
        if field.output_type.is_some() {
            faults.add_at("outputType", "is allowed only for a computed field");
        }
    }
}

/// Checks an offer's custom field values against its category's fields. An offer without a category may keep the
/// values from a deleted category, but may not add or change any.
pub(crate) fn check_values<K>(
    offer: &Offer,
    schema: Option<&[CustomField]>,
    before: Option<&Entity<K, Offer>>,
    faults: &mut Faults,
) {
    faults.within("customFields", |faults| {
        let Some(schema) = schema else {
            for (name, value) in &offer.custom_fields {
                if before.is_none_or(|row| row.body.custom_fields.get(name) != Some(value)) {
                    faults.add_at(
                        name,
                        "cannot be set, because the offer has no category; \
                         choose a category that defines this custom field",
                    );
                }
            }
            return;
        };
        let by_name: BTreeMap<&String, &CustomField> =
            schema.iter().map(|field| (&field.name, field)).collect_by_insert();
        for (name, value) in &offer.custom_fields {
            match by_name.get(name) {
                None => faults.add_at(
                    name,
                    "is not a custom field of the offer's category; remove it, or add it to the category",
                ),
                Some(field) => faults.within(name, |faults| check_value(field, value, faults)),
            }
        }
        if matches!(offer.status, Status::Active | Status::Paused) {
            for field in schema.iter().filter(|field| field.required) {
                if offer.custom_fields.get(&field.name).is_none_or(Value::is_null) {
                    faults.add_at(&field.name, "is required unless the offer is a draft");
                }
            }
        }
    });
}

/// Checks that some category could have an exported offer's values. The offer's own may have changed since they were set.
pub(crate) fn check_exported_values(offer: &Offer, faults: &mut Faults) {
    faults.within("customFields", |faults| {
        if offer.custom_fields.len() > limits::CUSTOM_FIELDS_MAX {
            return faults.add(format!("must have at most {} values", limits::CUSTOM_FIELDS_MAX));
        }
        for (name, value) in &offer.custom_fields {
            if !text::is_identifier(name) {
                faults.add_at(
                    name,
                    "is not a valid name for a custom field; \
                     use letters, digits and underscores, and do not start with a digit",
                );
            } else if !matches!(value, Value::Null | Value::Bool(_) | Value::Number(_)) {
                faults.within(name, |faults| text::check_text(value, faults));
            }
        }
    });
}

impl TenantCatalog {
    /// Returns the first fault in the custom values of a stored offer, whose category may have changed or been deleted.
    pub fn custom_value_fault(&self, offer: &Offer) -> Option<Fault> {
        let category = offer.category_id.as_ref().and_then(|id| self.categories.by_id(&id.0));
        let mut faults = Faults::new();
        check_values::<()>(offer, category.map(|row| &*row.body.custom_fields), None, &mut faults);
        faults.into_vec().into_iter().next()
    }
}

fn check_value(field: &CustomField, value: &Value, faults: &mut Faults) {
    match field.field_type {
        CustomFieldType::Computed => faults.add("is computed and cannot be set"),
        _ if value.is_null() => {}
        CustomFieldType::Text => text::check_text(value, faults),
        CustomFieldType::Number => _ = f64::read(value, faults),
        CustomFieldType::Boolean => _ = bool::read(value, faults),
        CustomFieldType::Date => _ = Moment::read(value, faults),
        CustomFieldType::Select => {
            let chosen = value.as_text();
            if !chosen.is_some_and(|chosen| field.options.iter().any(|option| option == chosen)) {
                let options = field.options.join(", ");
                faults.add(format!("must be one of {}", shown(&options)));
            }
        }
    }
}
