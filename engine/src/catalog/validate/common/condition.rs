//! Validates conditions of the form `attribute operator value`: the value's shape, and its type if that is known.

use crate::catalog::tenant::TenantCatalog;
use crate::catalog::value_kind::{Kind, is_moment};
use crate::expr::operator::Operator;
use crate::fields::fault::Faults;
use crate::limits;
use crate::model::schema::SchemaEntity;
use crate::value::Value;

/// Returns the name and value kind of each column of each schema.
pub(crate) fn columns(tenant: &TenantCatalog) -> impl Iterator<Item = (&str, Kind)> {
    tenant.schemas().iter().flat_map(|schema| {
        schema.body.fields.iter().map(move |field| {
            let kind = match schema.body.entity_type {
                SchemaEntity::Customer => Kind::of_column(field.data_type),
                SchemaEntity::Reference => Kind::Any,
            };
            (field.name.as_str(), kind)
        })
    })
}

/// Returns the kind of an offer's field: a built-in field, or else a custom field of any category.
/// With `allows_stale`, a custom field may have had any kind.
pub(crate) fn kind_of_offer_field(tenant: &TenantCatalog, field: &str, allows_stale: bool) -> Option<Kind> {
    match field {
        "id" | "name" | "description" | "status" | "kind" | "categoryId" | "category" | "subCategoryId"
        | "productType" | "shortDesc" => Some(Kind::Text),
        "priority" | "businessValue" | "margin" | "revenueValue" => Some(Kind::Number),
        "mandatory" => Some(Kind::Boolean),
        "tags" | "preferredSegments" | "formerNames" => Some(Kind::Texts),
        _ if allows_stale => Some(Kind::Any),
        _ => tenant.index.kinds_of_field(field).reduce(Kind::join),
    }
}

/// Checks that `value` suits `operator` and the attribute's type `kind`. Decisions never convert between types.
pub(crate) fn check(operator: Operator, value: &Value, kind: Kind, faults: &mut Faults) {
    if operator == Operator::Eq && value.as_text() == Some("") {
        faults.add_at(
            "value",
            "must not be an empty string, which counts as missing; \
             use the operator not_exists, or is_null in a filter",
        );
    }

    let is_mixed = |items: &[Value]| items.iter().any(|item| item.kind() != items[0].kind());
    if operator == Operator::NotIn && kind == Kind::Any && value.as_list().is_some_and(is_mixed) {
        faults.add_at(
            "value",
            "must contain values of one type, because types are not converted and no customer would match",
        );
    }

    match operator {
        Operator::Exists | Operator::NotExists => {
            if !value.is_null() {
                faults.add_at("value", format!("must be omitted for the operator {}", operator.as_str()));
            }
        }
        Operator::Eq | Operator::Neq => faults.within("value", |faults| check_scalar(value, kind, faults)),
        Operator::Gt | Operator::Gte | Operator::Lt | Operator::Lte => {
            check_ordered(operator, kind, faults);
            faults.within("value", |faults| check_bound(value, kind, faults));
        }
        Operator::In | Operator::NotIn | Operator::AnyOf | Operator::AllOf => {
            faults.within("value", |faults| check_members(value, kind, faults))
        }
        Operator::Contains | Operator::NotContains => match kind {
            Kind::Number | Kind::Boolean | Kind::Moment => faults.add_at(
                "operator",
                "applies only to a string or a list, and the compared field is neither; choose another operator",
            ),
            Kind::Text | Kind::Texts => faults.within("value", |faults| check_scalar(value, Kind::Text, faults)),
            Kind::Any => faults.within("value", |faults| check_scalar(value, Kind::Any, faults)),
        },
        Operator::StartsWith | Operator::EndsWith => {
            if !matches!(kind, Kind::Text | Kind::Texts | Kind::Any) {
                faults.add_at(
                    "operator",
                    "applies only to a string, and the compared field has another type; choose another operator",
                );
            }
            faults.within("value", |faults| check_scalar(value, Kind::Text, faults));
        }
        Operator::Between => {
            check_ordered(operator, kind, faults);
            faults.within("value", |faults| check_interval(value, kind, faults));
        }
    }
}

fn check_ordered(operator: Operator, kind: Kind, faults: &mut Faults) {
    if matches!(kind, Kind::Boolean | Kind::Texts) {
        faults.add_at(
            "operator",
            format!("{} does not apply to {}; choose another operator", operator.as_str(), kind.word()),
        );
    }
}

fn check_scalar(value: &Value, kind: Kind, faults: &mut Faults) {
    if !matches!(value, Value::Bool(_) | Value::Number(_) | Value::Text(_)) {
        faults.add(format!("must be a string, number or boolean, not {}", value.kind()));
    } else if !kind.admits(value) {
        faults.add(format!("must be {} for this field and operator, because types are not converted", kind.word()));
    } else if value.as_text().is_some_and(|text| text.chars().count() > limits::TEXT_CHARS_MAX) {
        faults.add(format!("must have at most {} characters", limits::TEXT_CHARS_MAX));
    }
}

/// Checks that the bound of a comparison is a number or an ISO 8601 date.
fn check_bound(value: &Value, kind: Kind, faults: &mut Faults) {
    match kind {
        Kind::Number | Kind::Moment => check_scalar(value, kind, faults),
        Kind::Text | Kind::Any | Kind::Boolean | Kind::Texts => {
            if value.as_number().is_none() && !is_moment(value) {
                faults.add("must be a number or an ISO 8601 date or date-time");
            } else if kind == Kind::Text && value.as_number().is_some() {
                faults.add(
                    "must be an ISO 8601 date or date-time, because a string attribute cannot be compared with a \
                     number",
                );
            }
        }
    }
}

fn check_members(value: &Value, kind: Kind, faults: &mut Faults) {
    let Some(items) = value.as_list() else {
        faults.add(format!("must be a list, not {}", value.kind()));
        return;
    };
    if items.is_empty() {
        faults.add("must not be empty");
    }
    if items.len() > limits::LIST_ITEMS_MAX {
        faults.add(format!("must have at most {} items", limits::LIST_ITEMS_MAX));
        return;
    }
    faults.each(items, |item, faults| check_scalar(item, kind, faults));
}

fn check_interval(value: &Value, kind: Kind, faults: &mut Faults) {
    let Some([low, high]) = value.as_list() else {
        faults.add("must be a list of two values: the lower bound and the upper bound");
        return;
    };
    faults.within("0", |faults| check_bound(low, kind, faults));
    faults.within("1", |faults| check_bound(high, kind, faults));
    match (low.as_number(), high.as_number()) {
        (Some(low), Some(high)) => {
            if low > high {
                faults.add("has a lower bound that is greater than its upper bound; swap them");
            }
        }
        (None, None) => {}
        (Some(_), None) | (None, Some(_)) => {
            faults.add("must have two bounds of the same type: two numbers or two dates")
        }
    }
}
