//! The decision pipeline: chooses the offers for one customer and one request.
//!
//! [`decide`] (in `kernel`) makes a decision, and [`take_of`] (in `effects`) builds the command that records it.
//! The stages are `slots`, `candidates`, `qualify`, `screen`, `suppress`, `contact`, `rank`, `filling`, `compute` and
//! `explain`. `pools` collects the offers that survive to be ranked. `retry`, `trace` and `analysis` reuse the stages.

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
mod logging;
mod pools;
mod qualify;
mod rank;
pub mod redemption;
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
