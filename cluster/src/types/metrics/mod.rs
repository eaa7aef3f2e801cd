//! What operators watch: counted while calls are answered ([`ShardMeter`]), or looked at when somebody asks ([`Gauges`]). What it is
//! called, and how it is written, is the business of the layer above.
//!
//! Invariant: nothing here is read by whatever decides. (What tenants count of their customers are *behavioural* metrics:
//! `engine/src/profile/metrics.rs`.)

mod histogram;
mod stage_timer;

pub use histogram::{Counter, Histogram, Spread};
pub use stage_timer::Stage;
pub(crate) use stage_timer::{StageTimer, Times};
