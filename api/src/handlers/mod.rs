//! The handlers, one file for each resource. Each folder declares its own routes; the files beside them are shared helpers.

pub(crate) mod admin;
pub(crate) mod catalog;
pub(crate) mod customers;
pub(crate) mod decisions;
pub(crate) mod insights;
mod lines;
pub(crate) mod lookup;
pub(crate) mod pages;
mod pausing;
mod schedules;
pub(crate) mod warnings;
