//! # proffer-engine
//!
//! The pure decision engine. Each module imports only those above it in this table (`tests/it/layers.rs`).
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`collections`], [`time`], [`keys`], [`limits`], [`level`], [`codec`], [`value`] | what all others use |
//! | [`fields`] | readers, writers and shapes of authored records |
//! | [`forest`] | boosted trees, lowered from LightGBM's and XGBoost's files |
//! | [`calendar`] | a tenant's days, weeks and months |
//! | [`expr`] | the expression language and conditions |
//! | [`model`] | the entities that people author |
//! | [`primitives`] | scores, windows, opening hours, stable draws |
//! | [`budget`] | ledger and escrow: the arithmetic of global caps |
//! | [`catalog`] | the authored state machine |
//! | [`profile`] | a shard's state machine: profiles, caps, outcomes, stored decisions |
//! | [`learn`] | propensities, uplift and results of experiments, from the tallies of all shards |
//! | [`snapshot`] | the catalog, compiled for deciding |
//! | [`decide`] | one decision |
//!
//! Invariant: nothing here knows of tokio, clocks, randomness, files or sockets. Time, ids and seeds are arguments; maps
//! iterate in a fixed order; the same input gives the same bytes.

#[deny(clippy::wildcard_enum_match_arm)]
pub mod budget;
pub mod calendar;
pub mod catalog;
#[deny(clippy::wildcard_enum_match_arm)]
pub mod codec;
pub mod collections;
pub mod decide;
pub mod expr;
pub mod fields;
pub mod forest;
pub mod keys;
pub mod learn;
pub mod level;
pub mod limits;
pub mod model;
pub mod primitives;
#[deny(clippy::wildcard_enum_match_arm)]
pub mod profile;
pub mod snapshot;
pub mod time;
pub mod value;
