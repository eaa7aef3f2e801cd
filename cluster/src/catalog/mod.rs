//! The state that the meta group replicates (catalog, ledger and roster), the placement planner, and the views compiled from it.

pub mod command;
pub(crate) mod compile;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod generations;
pub mod keyring;
pub mod period_opening;
pub mod placement;
pub mod planner;
pub mod roster;
pub mod state;
mod stored;
pub mod view;
