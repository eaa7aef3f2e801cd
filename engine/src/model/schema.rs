//! Schemas: the columns of customer rows and of reference rows.

use crate::fields::record::{choice, record};
use crate::model::Status;

record! {
    /// The definition of a table whose rows flows can load.
    pub struct Schema {
        /// The table's name, unique in the tenant.
        pub name: String => "name",
        /// Display name.
        pub display_name: String => "displayName" = String::new(),
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Flows load rows only from active schemas.
        pub status: Status => "status" = Status::Active,
        /// The table's columns. Exactly one must be unique.
        pub fields: Vec<SchemaField> => "fields",
        /// The kind of entity that the rows describe.
        pub entity_type: SchemaEntity => "entityType" = SchemaEntity::Customer,
        /// Lets editors write the reference rows directly while your tenant requires approval. Only an admin may change it.
        pub approval_exempt: bool => "approvalExempt" = false,
    }
}

record! {
    /// A column of a schema.
    pub struct SchemaField {
        /// The column's name, unique in the schema.
        pub name: String => "name",
        /// The column's data type.
        pub data_type: DataType => "dataType",
        /// Marks the column whose value identifies a row.
        pub is_unique: bool => "isUnique" = false,
        /// Allows null values in the column.
        pub is_nullable: bool => "isNullable" = true,
    }
}

choice! {
    /// The data type of a column.
    pub enum DataType {
        /// Text.
        Varchar => "varchar",
        /// Text.
        Text => "text",
        /// Whole number.
        Integer => "integer",
        /// Whole number.
        Bigint => "bigint",
        /// Number.
        Decimal => "decimal",
        /// Number.
        Float => "float",
        /// true or false.
        Boolean => "boolean",
        /// ISO date.
        Date => "date",
        /// ISO date-time.
        Timestamp => "timestamp",
        /// Any JSON value.
        Json => "json",
    }
}

choice! {
    /// The kind of entity that a schema's rows describe.
    pub enum SchemaEntity {
        /// The table has one row per customer, stored with the customer's profile.
        Customer => "customer",
        /// Up to 100,000 rows that all customers share, kept on every node.
        Reference => "reference",
    }
}
