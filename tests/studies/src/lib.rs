//! Studies of how the product learns, on data that it did not collect. docs/studies.md has their results.
//!
//! They judge the product's own code, driven as pure functions.

pub mod off_policy;
pub mod pacing;
