//! Fills slots with mandatory offers, then with the best allowed offers, or with a fallback offer if none is left.
//!
//! Each module uses only those before it: `mandatory` finds the offers that go first, `state` holds the picks so far,
//! `exploring` ranks a share of the decisions at random, and `picking` fills slots one by one. `assignment` is the
//! solver with which `sharing` fills all slots at once. `probability` gives the chance of each pick.

pub mod assignment;
mod exploring;
pub(super) mod mandatory;
mod picking;
mod probability;
mod sharing;
mod state;

pub(crate) use state::{Filled, Filling, Pick};
