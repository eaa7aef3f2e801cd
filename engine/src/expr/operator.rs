//! The operators of conditions, and what a missing attribute means.

use crate::fields::record::choice;

choice! {
    /// Operators of conditions.
    pub enum Operator {
        /// Equal.
        Eq => "eq",
        /// Not equal.
        Neq => "neq",
        /// Greater.
        Gt => "gt",
        /// Greater or equal.
        Gte => "gte",
        /// Less.
        Lt => "lt",
        /// Less or equal.
        Lte => "lte",
        /// One of a list.
        In => "in",
        /// None of a list.
        NotIn => "not_in",
        /// Substring, or member of a list.
        Contains => "contains",
        /// Prefix of a string.
        StartsWith => "starts_with",
        /// Present and not null.
        Exists => "exists",
        /// Missing or null.
        NotExists => "not_exists",
        /// Inclusive range `[low, high]`.
        Between => "between",
        /// Neither a substring nor a member of a list.
        NotContains => "not_contains",
        /// Suffix of a string.
        EndsWith => "ends_with",
        /// A list has at least one of these values. The same as `in`.
        AnyOf => "any_of",
        /// A list has all of these values.
        AllOf => "all_of",
    }
}

choice! {
    /// The behavior of a condition when its attribute is missing.
    pub enum OnMissing {
        /// A missing attribute fails the condition, even with `neq` and `not_in`.
        Fail => "fail",
        /// A missing attribute passes the condition.
        Pass => "pass",
    }
}
