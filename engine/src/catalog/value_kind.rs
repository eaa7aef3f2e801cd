//! The type of an attribute's values, as far as schemas and custom fields declare it.

use crate::calendar::IsoDate;
use crate::model::category::{CustomField, CustomFieldType, OutputType};
use crate::model::schema::DataType;
use crate::value::Value;

/// The known type of an attribute's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Number,
    Text,
    Boolean,
    /// ISO dates and date-times, as text.
    Moment,
    /// A list of texts.
    Texts,
    /// The type is unknown, or any type is allowed.
    Any,
}

impl Kind {
    /// The kind that sorts first, for range queries.
    pub(crate) const FIRST: Kind = Kind::Number;

    /// Returns the kind of a category's custom field.
    pub(crate) fn of_field(field: &CustomField) -> Self {
        match (field.field_type, field.output_type) {
            (CustomFieldType::Number, _) | (CustomFieldType::Computed, Some(OutputType::Number)) => Kind::Number,
            (CustomFieldType::Text | CustomFieldType::Select, _)
            | (CustomFieldType::Computed, Some(OutputType::Text) | None) => Kind::Text,
            (CustomFieldType::Boolean, _) => Kind::Boolean,
            (CustomFieldType::Date, _) => Kind::Moment,
        }
    }

    pub(crate) fn of_column(data_type: DataType) -> Self {
        match data_type {
            DataType::Varchar | DataType::Text => Kind::Text,
            DataType::Integer | DataType::Bigint | DataType::Decimal | DataType::Float => Kind::Number,
            DataType::Boolean => Kind::Boolean,
            DataType::Date | DataType::Timestamp => Kind::Moment,
            DataType::Json => Kind::Any,
        }
    }

    /// Returns the kind of an attribute that has values of both kinds.
    pub(crate) fn join(self, other: Kind) -> Self {
        if self == other { self } else { Kind::Any }
    }

    pub(crate) fn admits(self, value: &Value) -> bool {
        match self {
            Kind::Number => value.as_number().is_some(),
            Kind::Text | Kind::Texts => value.as_text().is_some(),
            Kind::Boolean => matches!(value, Value::Bool(_)),
            Kind::Moment => is_moment(value),
            Kind::Any => true,
        }
    }

    /// Returns true if a value may be a string.
    pub(crate) fn may_be_text(self) -> bool {
        match self {
            Kind::Text | Kind::Texts | Kind::Moment | Kind::Any => true,
            Kind::Number | Kind::Boolean => false,
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Kind::Number => "a number",
            Kind::Text => "a string",
            Kind::Boolean => "a boolean",
            Kind::Moment => "an ISO 8601 date or date-time",
            Kind::Texts => "a list of strings",
            Kind::Any => "any value",
        }
    }
}

pub(crate) fn is_moment(value: &Value) -> bool {
    value.as_text().and_then(IsoDate::parse).is_some()
}
