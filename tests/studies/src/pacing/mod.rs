//! The study of pacing: simulated periods with known values, served by the product's engine, ledger and escrow (docs/studies.md).

mod bound;
mod cluster;
mod market;
mod shop;

pub use bound::{dual_bound, optimum};
pub use market::{Day, Market, Men, Visits, small_market};
pub use shop::{Served, Shop};
