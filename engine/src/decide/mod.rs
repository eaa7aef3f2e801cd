//! The decision: which offers, for this customer, here, now.
//!
//! [`decide`] is the fast evaluation, [`take_of`] what it takes. One stage a file, in the order they are applied:
//! `slots`, `candidates`, `qualify`, `suppress`, `contact`, `mandatory`, `rank`, `ties`, `pacing`, `compute`, `explain`, `effects`. Of what calls
//! them, `pools` finds what survives, `filling` chooses from it slot by slot, `sharing` for all slots at once, and `kernel` is the whole.

pub mod assignment;
mod candidates;
mod case;
pub mod certificate;
pub mod comparisons;
mod compute;
mod contact;
mod degraded;
mod effects;
pub(crate) mod explain;
mod filling;
pub mod forecast;
mod funnel;
pub mod holdout;
mod kernel;
mod mandatory;
mod pacing;
mod pools;
mod qualify;
mod rank;
pub mod request;
mod retry;
mod screen;
mod sharing;
mod situation;
mod slots;
mod suppress;
mod ties;
pub mod trace;
pub mod variant;
pub mod what_if;

pub use case::{Scratch, StrataRead, TauRead};
pub use effects::{Taking, enrollments_of, take_of};
pub use kernel::decide;
pub use situation::Situation;
