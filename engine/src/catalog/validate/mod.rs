//! Validation of bodies beyond their shape, with one file per subject.

mod activity;
pub(crate) mod algorithm;
mod category;
mod channel;
mod code_pool;
mod collection;
pub(crate) mod common;
mod creative;
pub(crate) mod flow;
mod guardrail;
mod metric;
pub(crate) mod offer;
mod placement;
mod policy;
pub(crate) mod rule;
mod schema;
pub(crate) mod settings;
pub(crate) mod site;
