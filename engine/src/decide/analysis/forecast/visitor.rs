//! The recorded decisions that a forecast replays.

use crate::decide::request::Request;
use crate::decide::trace::Trace;
use crate::profile::state::Profile;
use crate::profile::store::symbols::Symbols;

/// The number of propositions per answer that the limits on simulated decisions assume. If answers are larger, a
/// forecast simulates fewer decisions.
pub(super) const USUAL_PROPOSITIONS: u64 = 5;

/// A recorded decision with its request and profile, prepared for replay in a forecast.
#[derive(Debug)]
pub struct Visitor {
    pub(super) trace: Trace,
    pub(super) request: Request,
    pub(super) profile: Profile,
    pub(super) symbols: Symbols,
}

impl Visitor {
    /// Prepares `trace` for replay. O(profile).
    pub fn new(trace: Trace) -> Self {
        let (profile, symbols) = trace.customer();
        let mut request = Request { counters: false, ..trace.recorded.request.clone() };
        request.exclude_offers.retain(|offer| !trace.recorded.refused.contains(offer));
        Visitor { request, profile: profile.unwrap_or_default(), symbols, trace }
    }

    /// Returns the maximum number of propositions that the recorded request allows.
    pub(super) fn most_propositions(&self) -> u64 {
        let in_slots = self.request.slots.iter().map(|slot| u64::from(slot.limit)).reduce(|sum, limit| sum + limit);
        in_slots.into_iter().chain(self.request.limit.map(u64::from)).min().unwrap_or(USUAL_PROPOSITIONS)
    }

    /// Returns true if the customer had seen an offer on an earlier day.
    pub fn is_returning(&self) -> bool {
        self.profile.exposures.first_at().is_some_and(|first| first < self.trace.recorded.frame.day.from)
    }
}
