//! This crate has no code. Its `Cargo.toml` gives each dependency the same features in all development builds.
