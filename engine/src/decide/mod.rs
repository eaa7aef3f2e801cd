//! The decision pipeline: chooses the offers for one customer and one request.
//!
//! [`decide`] (in `kernel`) makes a decision, and [`take_of`] (in `effects`) builds the command that records it.
//!
//! Each module uses only those before it in this table. The files of each subfolder have an order too, in which
//! `mod.rs` comes last. `tests/it/layers.rs` checks both.
//!
//! | Step | Modules | Responsibility |
//! |---|---|---|
//! | Inputs | [`request`], `context` | what a decision reads, and the buffers that it reuses |
//! | Route | [`holdout`], `slots` | the experiment group, the flow and the slots to fill |
//! | Qualify | `qualify`, `screen` | rules, filters and guardrails |
//! | Match | [`variant`], `candidates` | the offers that have content for a slot, and the creative that each shows |
//! | Limit | `suppress`, `contact` | opt-outs, caps and contact policies |
//! | Rank | `pools`, `rank` | the offers that survive, and their order |
//! | Fill | `explain`, [`filling`] | the reasons and score factors to report, and the picks of each slot |
//! | Answer | `degraded`, `compute` | the flag for models that could not score, and computed fields |
//! | Record | `effects`, `logging` | the units that a decision takes, and its record in the decision log |
//! | Run | `kernel` | one decision, through all the steps above |
//! | Reuse | [`trace`], `situation`, `retry`, [`redemption`], [`analysis`] | replays, checks of single offers, and simulations |

pub mod analysis;
mod candidates;
mod compute;
mod contact;
mod context;
mod degraded;
mod effects;
mod explain;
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
mod situation;
mod slots;
mod suppress;
pub mod trace;
pub mod variant;

pub use context::{Scratch, StrataRead, TauRead};
pub use effects::{Taking, enrollments_of, take_of};
pub use kernel::decide;
pub use situation::Situation;
