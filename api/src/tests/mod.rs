//! Tests that span the modules of this crate.

mod fuzz;
