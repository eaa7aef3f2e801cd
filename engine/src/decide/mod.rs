//! The decision: which offers, for this customer, here, now.
//!
//! [`decide`] is the fast evaluation, [`take_of`] what it takes. One stage a file, in the order they are applied:
//! `slots`, `candidates`, `qualify`, `suppress`, `contact`, `mandatory`, `rank`, `ties`, `pacing`, `compute`, `explain`, `effects`. Of what calls
//! them, `pools` finds what survives, `filling` chooses from it slot by slot, `sharing` for all slots at once, and `kernel` is the whole.

pub mod analysis;

mod candidates;
mod compute;
mod contact;
mod context;
mod effects;
pub mod explain;
pub mod filling;
pub mod holdout;
mod kernel;
mod pools;
mod qualify;
mod rank;
pub mod request;
mod retry;
mod screen;
mod slots;
mod suppress;
pub mod trace;
pub mod variant;

pub use analysis::situation::Situation;
pub use context::{Scratch, StrataRead, TauRead};
pub use effects::{Taking, enrollments_of, take_of};
pub use kernel::decide;
