//! Counters, histograms and stage timers for operators. `inbox::meter` counts a shard's calls with them, `client::gauges` reads the
//! node's state on demand, and `api` names and formats both.
//!
//! Invariant: nothing here is read by whatever decides. (What tenants count of their customers are *behavioral* metrics:
//! `engine/src/profile/state/metrics.rs`.)

mod histogram;
mod stage_timer;

pub use histogram::{Counter, Histogram, Spread};
pub use stage_timer::Stage;
pub(crate) use stage_timer::{StageTimer, Times};
