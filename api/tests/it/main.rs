//! The HTTP interface against a node in memory, called as a tower service: what a client sees.

#![expect(clippy::unwrap_used, reason = "tests")]

mod access;
mod activities;
mod adobe;
mod api_keys;
mod arbitrary;
mod audit;
mod batch;
mod cluster;
mod conditions;
mod contract;
mod crud;
mod decide;
mod delivery;
mod domain;
mod experiments;
mod export;
mod fields;
mod hierarchy;
mod imports;
mod jwt;
mod learners;
mod learning;
mod merging;
mod metrics;
mod models;
mod node;
mod offers;
mod opt_outs;
mod outcomes;
mod pacing;
mod problems;
mod questions;
mod real_cases;
mod references;
mod remote_leader;
mod retries;
mod scrape;
mod security;
mod sites;
mod tenants;
mod traces;
mod tutorial;
mod uplift;
mod writes;
