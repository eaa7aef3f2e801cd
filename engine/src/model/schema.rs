//! Schemas: the shape of rows that customers bring (entity type customer) or all nodes share (reference).

use crate::fields::record::{choice, record};
use crate::model::Status;

record! {
    /// A table's shape.
    pub struct Schema {
        /// Unique in the tenant.
        pub name: String => "name",
        /// Display name.
        pub display_name: String => "displayName" = String::new(),
        /// Free text.
        pub description: String => "description" = String::new(),
        /// Only active schemas are enriched from.
        pub status: Status => "status" = Status::Active,
        /// Columns; exactly one is unique.
        pub fields: Vec<SchemaField> => "fields",
        /// The kind of entity that the rows describe.
        pub entity_type: SchemaEntity => "entityType" = SchemaEntity::Customer,
    }
}

record! {
    /// A column.
    pub struct SchemaField {
        /// Name, unique in the schema.
        pub name: String => "name",
        /// The column's data type.
        pub data_type: DataType => "dataType",
        /// The key of the row.
        pub is_unique: bool => "isUnique" = false,
        /// True if null is allowed.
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
        /// Anything.
        Json => "json",
    }
}

choice! {
    /// The kind of entity that a schema's rows describe.
    pub enum SchemaEntity {
        /// One row per customer, in the customer's shard.
        Customer => "customer",
        /// Rows on all nodes, ≤ 100,000.
        Reference => "reference",
    }
}
