//! The ledger of a customer's orders (docs/adr/0079).
//!
//! A profile stores what was reported ([`facts`]) in a [`fact_set::FactSet`]. One pure function says what the facts of
//! an order count ([`contribution`]). Counters are a cache of that, which `apply/booking.rs` keeps up to date.

pub mod contribution;
pub mod fact_set;
pub mod facts;
