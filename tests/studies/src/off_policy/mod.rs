//! Off-policy evaluation: a policy's earnings, estimated from a log that another one made.
//!
//! The log is the men's campaign of the Open Bandit Dataset (data and license: `node/data/open-bandit-men`): a page of three positions, 34 items,
//! each shown at a position by an even draw, clicked or not. Map: `log` reads it, `learner` says which item the product would show there,
//! `judge` what that is worth, `synthetic` makes logs whose truth is known.

mod judge;
mod learner;
mod log;
mod synthetic;

pub use judge::{Estimate, Judgment, Matched, judge, replay};
pub use learner::{Chances, Learner};
pub(crate) use log::read;
pub use log::{ITEMS, Log, POSITIONS, Row};
pub use synthetic::{ClickRates, Power, power};
