//! Compiled rules, filters, guardrails and policies, and the facts that they read.

pub(crate) mod evaluate;
pub mod facts;
pub mod guardrails;
pub(crate) mod lower;
pub mod metrics;
pub mod policies;
pub(crate) mod predicate;
pub mod rules;
pub mod screens;
pub(super) mod stress;
