//! The [`Handle`](handle::Handle) that `api` and `node` call, with one file for each subject.

mod accounts;
mod aliases;
mod attributes;
mod bulk;
pub(crate) mod change_sets;
mod customers;
pub mod decision_log;
pub mod erasure;
mod experiments;
pub mod gauges;
pub mod handle;
mod insights;
pub(crate) mod merging;
mod operations;
pub mod opt_outs;
mod readiness;
pub mod redemptions;
mod scanning;
mod transactions;
pub mod usage;

pub use merging::in_batches;
pub(crate) use redemptions::Checkouts;
