//! Offers compiled into columns, bitsets and indexes.

pub mod block;
pub mod columns;
pub(super) mod compile;
pub(super) mod derive;
pub mod predicates;
pub mod rule_columns;
pub mod schedule;
pub(crate) mod stock;
