//! The ledger of a customer (docs/adr/0079).
//!
//! A profile stores the reports of its orders ([`facts`]) in a [`fact_set::FactSet`], its other events in an
//! [`event_log`], and its recent propositions and outcomes in [`offer_facts`]. The facts without an order are known by their
//! [`record_keys`]. Two pure functions read the facts: [`contribution`] says what those of an order count,
//! and `attribution` joins outcomes to propositions. Counters and links are a cache of that, which `apply/booking.rs`
//! and `apply/linking/` keep up to date.

pub(crate) mod attribution;
pub mod contribution;
mod counted_elsewhere;
pub mod event_log;
pub mod expired_keys;
pub mod expired_orders;
pub mod fact_set;
pub mod facts;
pub mod offer_facts;
pub mod readings;
pub mod receipts;
pub mod record_keys;
mod refunds;
mod repeats;
