//! Compiled rules, filters, guardrails and policies, and the facts that they read.

pub mod checks;
pub mod facts;
pub mod guardrails;
pub mod metrics;
pub mod policies;
pub mod rules;
pub mod screens;
pub(super) mod stress;
