//! The state that the meta group replicates (catalog, ledger and roster), the placement planner, and the views compiled from it.

pub mod command;
pub(crate) mod compile;
pub mod keyring;
pub mod period_opening;
pub mod placement;
pub mod planner;
pub mod roster;
pub mod state;
mod stored;
#[cfg(test)]
mod tests;
pub mod view;
