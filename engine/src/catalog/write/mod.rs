//! The code that changes the catalog, and the checks that apply to every kind of entity.

pub(super) mod apply;
pub(super) mod audit;
pub(super) mod codes;
pub(super) mod compile_cost;
pub(super) mod delete;
pub(super) mod mandatory;
pub(super) mod model_files;
pub(super) mod numeric_ids;
pub mod probes;
pub(super) mod publish;
pub(super) mod quotas;
pub(crate) mod readers;
pub(super) mod reference;
pub(super) mod restarts;
pub(super) mod revocations;
pub(super) mod spenders;
pub(super) mod stale;
pub(super) mod tenancy;
pub(super) mod warnings;
