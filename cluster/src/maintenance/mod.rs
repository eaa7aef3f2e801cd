//! Backups, health checks and forced recovery.

pub mod backup;
pub mod doctor;
pub(crate) mod force_recover;
mod offline;
mod unlike_flows;
