//! Explanations: the score factors of proposed offers, and the removal reason of every other offer. Explaining never
//! changes the decision.

mod factors;
mod reasons;

pub(crate) use factors::{factors, unscored};
pub(crate) use reasons::{Reasons, explain_slot, reason, unavailable};
