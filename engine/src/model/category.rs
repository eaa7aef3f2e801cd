//! Categories and sub-categories, and the custom-field schema a category gives its offers.

use crate::fields::record::{choice, record};
use crate::model::{Ref, Status};

record! {
    /// A top-level group of offers, such as a line of business.
    pub struct Category {
        /// Display name, unique in the tenant, 1–255 characters.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Icon name for a user interface.
        pub icon: String => "icon" = String::new(),
        /// Color name for a user interface.
        pub color: String => "color" = "blue".to_owned(),
        /// Offers are proposed only while their category is active.
        pub status: Status => "status" = Status::Active,
        /// Display order.
        pub ordinal: u32 => "ordinal" = 0,
        /// The custom fields that the category's offers have, at most 500.
        pub custom_fields: Vec<CustomField> => "customFields" = Vec::new(),
    }
}

record! {
    /// One custom field of a category's offers.
    pub struct CustomField {
        /// The field's unique name: letters, digits and underscores, not starting with a digit. Reserved words such as
        /// `customer` and `true` are not allowed.
        pub name: String => "name",
        /// Display label.
        pub label: String => "label" = String::new(),
        /// The type of the field's values.
        pub field_type: CustomFieldType => "type",
        /// Requires a value from every offer that is not a draft.
        pub required: bool => "required" = false,
        /// For a `select` field, the allowed values.
        pub options: Vec<String> => "options" = Vec::new(),
        /// For a `computed` field, the expression that gives its value.
        pub formula: Option<String> => "formula" = None,
        /// For a `computed` field, the type of the formula's result.
        pub output_type: Option<OutputType> => "outputType" = None,
    }
}

choice! {
    /// Types of custom fields.
    pub enum CustomFieldType {
        /// Any string.
        Text => "text",
        /// Any finite number.
        Number => "number",
        /// One of the values listed in the field's `options`.
        Select => "select",
        /// true or false.
        Boolean => "boolean",
        /// ISO 8601 date or date-time.
        Date => "date",
        /// A value that a formula computes for each customer at decision time.
        Computed => "computed",
    }
}

choice! {
    /// The result type of a computed field; a result of another type is null.
    pub enum OutputType {
        /// A number.
        Number => "number",
        /// Text.
        Text => "text",
    }
}

record! {
    /// A group of offers within a category.
    pub struct SubCategory {
        /// Display name, unique in the category.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// The category that the sub-category belongs to.
        pub category_id: Ref => "categoryId",
        /// Offers are proposed only while their sub-category is active.
        pub status: Status => "status" = Status::Active,
        /// The sub-category's display order within its category.
        pub ordinal: u32 => "ordinal" = 0,
    }
}
