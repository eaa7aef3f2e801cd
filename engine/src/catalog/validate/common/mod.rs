//! Checks that several kinds of entity share.

pub(crate) mod condition;
pub(crate) mod filter;
pub(crate) mod formula;
pub(crate) mod lookups;
pub(crate) mod metric;
pub(crate) mod scope;
pub(crate) mod text;
