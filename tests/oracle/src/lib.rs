//! The naive evaluation: walks every offer through every stage, for every slot, straight over the authored catalog.
//!
//! This is the executable form of the documented semantics. It has no index, no cache and no early stop, and
//! it shares nothing with the kernel but the leaf functions beside it, the expression language, and what learns of customers who are alike
//! (`learn/uplift.rs` and `learn/online_regression.rs`, which worked examples check instead): the two look up apart who is meant. The kernel must give
//! the same [`Decision`] (tests/oracle/tests/kernel_equals_oracle). When the two disagree, the documents decide which is wrong.

mod answer;
mod calibration;
mod case;
mod choice;
mod creatives;
mod flow;
mod hidden;
mod learners;
pub mod ledger;
mod limits;
mod metrics;
mod models;
mod policies;
pub mod policy_limits;
mod propensity;
mod rules;
mod scoring;
mod slots;
mod stages;
mod ties;
mod trees;
mod uplift;

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::request::Request;
use proffer_engine::learn::Tallies;
use proffer_engine::profile::command::decision::Decision;
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::view::{EscrowView, Instant, Subject};

/// Decides `request`; draws derive from `seed`. O(slots · offers · (rules + policies) · history).
pub fn decide(
    catalog: &TenantCatalog,
    subject: Subject<'_>,
    escrow: &dyn EscrowView,
    tallies: &Tallies,
    request: &Request,
    at: &Instant,
    seed: u64,
) -> Decision {
    let stranger = Profile::default();
    let profile = subject.profile.unwrap_or(&stranger);
    let case = case::Case::new(catalog, profile, subject.symbols, escrow, tallies, request, *at, seed);
    answer::answer(&case)
}
